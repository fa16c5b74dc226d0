//! Users, permissions, quotas and revoked certificates in a restore.
//!
//! Users get the keys that they had, so their passwords work. A user that exists keeps the password, because
//! somebody may have changed it since the backup. Rules only allow, so they add to the existing ones.
//!
//! Revocations come first. The new cluster may trust the same authorities, and no revoked certificate may get its
//! permissions back.
//!
//! A rate of a quota that exists stays, as a password does. Quotas come after the records, because they also hold for
//! the client that copies those.
//!
//! Not here: why all salts of a cluster must belong together (`tidelog_tls::scram`).

use serde::Serialize;
use tidelog_client::{Client, ClientError};
use tidelog_consensus::apply::Catalogue;
use tidelog_wire::protocol::NodeState;
use tidelog_wire::quotas::{QuotaChange, Quotas, Rates};

use crate::error::{CliError, Result};
use crate::output::printable;

/// The result of [`restore_access`].
#[derive(Debug, Default, Serialize)]
pub(in crate::commands) struct RestoredAccess {
    /// Users that have their archived password now.
    pub(in crate::commands) users: usize,
    /// Archived rules that are in effect now.
    pub(in crate::commands) rules: usize,
    /// Archived revocations that are in effect now.
    pub(in crate::commands) revocations: usize,
    /// Archived quotas that are in effect now.
    pub(in crate::commands) quotas: usize,
    /// Each revocation, user, rule and quota that the cluster refused, with the reason.
    pub(in crate::commands) failed_access: Vec<String>,
}

/// Refuses a restore whose revocations would cut off a node of this cluster.
///
/// # Errors
/// Also if a node does not answer, because its certificate is then unknown.
pub(in crate::commands) async fn check_revocations(client: &Client, catalogue: &Catalogue) -> Result<()> {
    if catalogue.revoked().is_empty() {
        return Ok(());
    }
    let mut nodes = Vec::new();
    for member in client.cluster().await?.nodes.iter().filter(|member| member.state != NodeState::Removed) {
        let status = client.certificates(member.info.node).await?;
        if status.own.iter().any(|own| catalogue.revoked().contains_key(&own.id)) {
            nodes.push(format!("node {}", status.node));
        }
    }
    if nodes.is_empty() { Ok(()) } else { Err(CliError::RevokedInBackup { nodes: nodes.join(", ") }) }
}

/// Restores the users and permissions of `catalogue`. A repeated call changes nothing, and returns the same.
///
/// # Errors
/// The cluster does not answer. A refusal is not an error: the result names it.
pub(in crate::commands) async fn restore_access(
    client: &Client,
    catalogue: &Catalogue,
) -> Result<RestoredAccess> {
    let mut restored = RestoredAccess::default();
    for (id, revocation) in catalogue.revoked().iter() {
        match refusal(client.revoke(*id, revocation.clone(), false).await)? {
            None => restored.revocations += 1,
            Some(reason) => restored.failed_access.push(format!("revocation of certificate {id}: {reason}")),
        }
    }
    let are_all_revoked = restored.failed_access.is_empty();
    for (name, keys) in catalogue.user_keys() {
        match refusal(client.add_user(name, keys.clone()).await)? {
            None => restored.users += 1,
            Some(reason) => restored.failed_access.push(format!("user {name}: {reason}")),
        }
    }
    for acl in catalogue.rules() {
        let rule = format!("permissions of {} for {}", acl.principal, acl.resource);
        let withheld = || Some("they wait until every revocation is restored".to_owned());
        match if are_all_revoked { refusal(client.allow(acl).await)? } else { withheld() } {
            None => restored.rules += 1,
            Some(reason) => restored.failed_access.push(format!("{rule}: {reason}")),
        }
    }
    Ok(restored)
}

/// Restores the rates of `quotas` that the cluster lacks. Returns the number of restored quotas, and why each of the
/// others is not. A repeated call changes nothing, and returns the same.
///
/// # Errors
/// The cluster does not answer.
pub(in crate::commands) async fn restore_quotas(
    client: &Client,
    quotas: &Quotas,
) -> Result<(usize, Vec<String>)> {
    if quotas.is_empty() {
        return Ok((0, Vec::new()));
    }
    let existing: Quotas = match client.quotas().await {
        Ok(existing) => existing.into_iter().collect(),
        Err(ClientError::Refused { reply, .. }) => {
            return Ok((0, vec![format!("quotas: {}", reply.message)]));
        }
        Err(error) => return Err(error.into()),
    };
    let mut failed = Vec::new();
    for (entity, archived) in quotas {
        let known = existing.get(entity).copied().unwrap_or_default();
        let rates = Rates {
            produce: known.produce.or(archived.produce),
            consume: known.consume.or(archived.consume),
        };
        let mut problem = None;
        if rates != known {
            problem = refusal(client.change_quota(QuotaChange::set(entity.clone(), rates)).await)?;
        }
        let is_other = QuotaChange::set(entity.clone(), *archived).applied_to(rates) != rates;
        let problem = problem.or_else(|| is_other.then(|| "the cluster keeps its other rate".to_owned()));
        failed
            .extend(problem.map(|problem| format!("quota of {}: {problem}", printable(&entity.to_string()))));
    }
    Ok((quotas.len() - failed.len(), failed))
}

/// The reason of the node, if it refused a change.
fn refusal(changed: Result<(), ClientError>) -> Result<Option<String>> {
    match changed {
        Ok(()) => Ok(None),
        Err(ClientError::Refused { reply, .. }) => Ok(Some(reply.message)),
        Err(error) => Err(error.into()),
    }
}
