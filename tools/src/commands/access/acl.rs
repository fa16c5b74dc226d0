//! `tidelog acl`: what clients may do.
//!
//! A rule allows or denies a principal operations on a resource. Rules that differ only in their operations are merged.
//! Denials have a list of their own, because a script that ignores new fields would take them for allowances.

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tidelog_client::Client;
use tidelog_messages::access::{Acl, AddressRange, Effect, Operation, Operations, Principal, Resource};

use crate::error::{CliError, Result};
use crate::output::{Output, row, table};

/// The commands for permissions.
#[derive(Debug, Subcommand)]
pub(crate) enum Permission {
    /// Allows a client further operations on a resource. With `--deny`, forbids these operations instead.
    Add(Rule),
    /// Lists all permissions.
    List,
    /// Takes operations out of a rule; `all` removes the whole rule.
    Remove(Rule),
}

/// A rule on the command line.
#[derive(Debug, Args)]
pub(crate) struct Rule {
    /// The client: `user:NAME`, `role:NAME` (in a token), `client:NAME` (the holder of a certificate) or `anonymous`. `user:*`
    /// stands for all users.
    principal: Principal,
    /// A list such as `read,write`, or `all`. Operations: read, write, create, delete, alter, describe,
    /// alter-configs, describe-configs. `read` and `write` include `describe`.
    #[arg(value_parser = Operation::parse_list)]
    operations: Operations,
    /// `channel:NAME`, `group:NAME` (a consumer group), `transaction:NAME` (a transactional id) or
    /// `cluster`. A name that ends with `*` matches all names with that prefix.
    resource: Resource,
    /// The rule denies exactly these operations, whatever other rules allow. `access.admins` are exempt.
    #[arg(long)]
    deny: bool,
    /// The rule holds only for clients at this IP address, or in a network such as `10.0.0.0/8`.
    #[arg(long, value_name = "ADDRESSES")]
    from: Option<AddressRange>,
}

/// The table has the effects and ranges only if a rule needs them.
fn list(acls: &[Acl], output: &Output) {
    let text = if acls.iter().all(|acl| acl.effect == Effect::Allow && acl.from.is_none()) {
        let cells = |acl: &Acl| row(&[&acl.principal, &Operation::list_text(&acl.operations), &acl.resource]);
        table(&["principal", "operations", "resource"], acls.iter().map(cells))
    } else {
        let cells = |acl: &Acl| {
            let from = acl.from.map_or_else(|| "anywhere".to_owned(), |range| range.to_string());
            row(&[
                &acl.effect.name(),
                &acl.principal,
                &Operation::list_text(&acl.operations),
                &acl.resource,
                &from,
            ])
        };
        table(&["effect", "principal", "operations", "resource", "from"], acls.iter().map(cells))
    };
    let with = |effect| acls.iter().filter(|acl| acl.effect == effect).map(json).collect::<Vec<_>>();
    output.show(&text, &json!({ "acls": with(Effect::Allow), "denials": with(Effect::Deny) }));
}

fn names(acl: &Acl) -> Vec<&'static str> {
    acl.operations.iter().copied().map(Operation::name).collect()
}

fn json(acl: &Acl) -> Value {
    let principal = acl.principal.to_string();
    let resource = acl.resource.to_string();
    let fields =
        [("principal", json!(principal)), ("operations", json!(names(acl))), ("resource", json!(resource))];
    fields.into_iter().chain(acl.from.map(|range| ("from", json!(range.to_string())))).collect()
}

/// Prints a rule after a change. The warning says why it may have no effect.
fn show(acl: &Acl, warning: Option<&str>, output: &Output) {
    output.show_with_warning(&acl.to_string(), json(acl), warning);
}

pub(crate) async fn run(command: Permission, client: &Client, output: &Output) -> Result<()> {
    match command {
        Permission::Add(rule) => {
            let acl = rule.acl();
            client.admin().add_rule(acl.clone()).await?;
            let warning = warning(client, &acl).await?;
            show(&present(client, acl).await?, warning.as_deref(), output);
        }
        Permission::List => list(&client.admin().acls().await?, output),
        Permission::Remove(rule) => {
            let acl = rule.acl();
            // The removal of a missing rule succeeds, so that the client can repeat it.
            if present(client, acl.clone()).await?.operations.is_empty() {
                return Err(CliError::NoRule { rule: Box::new(acl.key()) });
            }
            client.admin().withdraw(acl.clone()).await?;
            show(&present(client, acl).await?, None, output);
        }
    }
    Ok(())
}

impl Rule {
    fn acl(self) -> Acl {
        let Self { principal, operations, resource, deny, from } = self;
        Acl { principal, resource, operations, effect: if deny { Effect::Deny } else { Effect::Allow }, from }
    }
}

/// The rule with the key of `acl`, as the cluster has it now.
async fn present(client: &Client, acl: Acl) -> Result<Acl> {
    let is_same = |known: &Acl| known.key() == acl.key();
    let known = client.admin().acls().await?.into_iter().find(is_same);
    Ok(known.unwrap_or_else(|| Acl { operations: Operations::new(), ..acl }))
}

/// A warning if another rule or the configuration wins, or if the user does not exist, for example because of a typing error.
async fn warning(client: &Client, acl: &Acl) -> Result<Option<String>> {
    let wins = |other: &Acl| {
        (acl.effect, other.effect) == (Effect::Allow, Effect::Deny)
            && (other.from.is_none() || other.from == acl.from)
            && other.principal.covers(&acl.principal)
            && other.resource.covers(acl.resource.kind, &acl.resource.name)
            && !other.operations.is_disjoint(&acl.operations)
    };

    if let Some(denial) = client.admin().acls().await?.into_iter().find(wins) {
        return Ok(Some(format!("the rule `{denial}` wins: lift it with `tidelog acl remove`")));
    }
    if acl.effect == Effect::Deny && matches!(acl.principal, Principal::Anonymous | Principal::Client(_)) {
        return Ok(Some(
            "no denial holds for `access.admins`, which are `anonymous` and `client:*` by default".to_owned(),
        ));
    }

    let Principal::User(name) = &acl.principal else { return Ok(None) };
    if name.ends_with('*') || client.admin().users().await?.contains(name) {
        return Ok(None);
    }
    Ok(Some(format!(
        "there is no user {name} yet: add it with `tidelog user set {name}`, unless it logs in with a token"
    )))
}
