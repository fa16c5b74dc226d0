//! Warns of rules such as `user:*`. With an OIDC provider, they also allow something to everybody who gets a token.

use std::time::Duration;

use tidelog_client::{Client, ClientError};
use tidelog_messages::access::{Acl, Effect, Principal};

use super::report::Report;

/// Longest wait for the prefix and the rules.
const ANSWER_MAX: Duration = Duration::from_secs(3);

pub(super) async fn check(client: &Client, report: &mut Report) {
    match tokio::time::timeout(ANSWER_MAX, Box::pin(wide_rules(client))).await {
        Ok(Ok(rules)) => report.notes.extend(rules.first().map(|Acl { principal, resource, .. }| {
            format!(
                "the rule for {principal} on {resource} also covers every token of the OIDC provider (such rules: {}): \
                 if that is too many people, name users or roles instead",
                rules.len()
            )
        })),
        Ok(Err(_)) | Err(_) => report.skip("rules that cover every token, because no node has listed them"),
    }
}

/// A rule that names the whole prefix is meant for tokens.
async fn wide_rules(client: &Client) -> Result<Vec<Acl>, ClientError> {
    let prefixes = client.admin().token_prefixes().await?;
    if prefixes.is_empty() {
        return Ok(Vec::new());
    }

    let covers_issuer =
        |start: &str| prefixes.iter().any(|prefix| prefix.starts_with(start) && prefix != start);
    let is_wide = |name: &str| name == "*" || name.strip_suffix('*').is_some_and(covers_issuer);
    let mut rules = client.admin().acls().await?;
    rules.retain(|rule| {
        rule.effect == Effect::Allow && matches!(&rule.principal, Principal::User(name) if is_wide(name))
    });
    Ok(rules)
}
