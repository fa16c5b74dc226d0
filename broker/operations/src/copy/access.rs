//! Restores users, permissions, quotas and revoked certificates.
//!
//! A restore must not give anybody access by accident, not even if it fails halfway, and must not undo later
//! changes unless the operator asks for that. So these rules hold:
//!
//! - Revocations come first. The new cluster may trust the same authorities, and no revoked certificate may
//!   get its permissions back.
//! - Denials come next. If a denial fails, no allowance is restored. No user is restored either, because an
//!   existing rule may cover that user. Restored rules add to the existing rules.
//! - Users get the password keys that they had, so their passwords work. An existing user keeps the current
//!   password, because somebody may have changed it since the backup.
//! - An existing rate of a quota stays too. Quotas come after the records, because they would also limit the
//!   client that copies the records.
//! - An item that somebody has removed since an earlier restore stays removed, unless the operator sets
//!   `undo_removals`. The cluster remembers such removals, and the result names each item that stays removed.
//!
//! Not here: why all salts of a cluster must belong together (`tidelog_tls::scram`).

use serde::Serialize;
use tidelog_messages::access::Effect;
use tidelog_messages::protocol::{AccessRequest, ArchivedAccess, NodeState, Request, RequestError, typed};
use tidelog_messages::quotas::{QuotaChange, Quotas, Rates};
use tidelog_state::machine::Catalogue;

use crate::client::AdminClient;
use crate::error::{OperationError, Result};

/// The users, permissions, quotas and revocations that a restore has set.
#[derive(Debug, Default, Serialize)]
pub struct RestoredAccess {
    /// Users that have their archived password now.
    pub users: usize,
    /// Archived rules that are in effect now.
    pub rules: usize,
    /// Archived revocations that are in effect now.
    pub revocations: usize,
    /// Archived quotas that are in effect now.
    pub quotas: usize,
    /// Each revocation, user, rule and quota that the cluster refused, with the reason.
    pub failed_access: Vec<String>,
    /// Each revocation, user, rule and quota that somebody has removed since an earlier restore, as a whole or
    /// in part.
    pub removed_access: Vec<String>,
}

impl RestoredAccess {
    /// Restores `item`. Returns whether all of it is in effect, and notes the reason otherwise.
    async fn restore(
        &mut self,
        client: &AdminClient,
        undo_removals: bool,
        item: ArchivedAccess,
    ) -> Result<bool> {
        let name = name_of(&item);
        let mut restored = client.call(typed::restore_access(item.clone())).await;
        let is_left_out =
            restored.as_ref().map_or_else(|error| error.refusal().is_some(), |is_whole| !is_whole);
        if is_left_out && undo_removals {
            restored = add(client, item).await.map(|()| true);
        }

        match restored {
            Ok(true) => return Ok(true),
            Ok(false) => self.removed_access.push(name),
            Err(error) => self.failed_access.push(format!("{name}: {}", why_refused(error)?)),
        }
        Ok(false)
    }
}

/// The message of the node that has refused a request. Any other error ends the restore.
fn why_refused(error: RequestError) -> Result<String> {
    let why = error.refusal().map(|reply| reply.message.clone());
    why.ok_or_else(|| error.into())
}

fn name_of(item: &ArchivedAccess) -> String {
    match item {
        ArchivedAccess::User { name, .. } => format!("user {name}"),
        ArchivedAccess::Rule(rule) if !rule.key().is_plain() => rule.key().to_string(),
        ArchivedAccess::Rule(rule) => format!("permissions of {} for {}", rule.principal, rule.resource),
        ArchivedAccess::Revocation { id, .. } => format!("revocation of certificate {id}"),
        ArchivedAccess::Quota { entity, .. } => format!("quota of {entity}"),
    }
}

/// Adds `item` as an administrator would by hand.
async fn add(client: &AdminClient, item: ArchivedAccess) -> Result<(), RequestError> {
    let request = match item {
        ArchivedAccess::User { name, keys } => AccessRequest::AddUser { name, keys: Box::new(keys) },
        ArchivedAccess::Rule(rule) => AccessRequest::Allow(rule),
        ArchivedAccess::Revocation { id, revocation } => {
            AccessRequest::Revoke { id, revocation, force: false }
        }
        ArchivedAccess::Quota { entity, rates } => {
            AccessRequest::ChangeQuota { change: Box::new(QuotaChange::set(entity, rates)), dry_run: false }
        }
    };
    client.change(Request::Access(request)).await
}

/// Refuses a restore whose revocations would cut off a node of this cluster.
///
/// # Errors
/// Also if a node does not answer, because its certificate is then unknown.
pub(crate) async fn check_revocations(client: &AdminClient, catalogue: &Catalogue) -> Result<()> {
    if catalogue.revoked().is_empty() {
        return Ok(());
    }

    let mut nodes = Vec::new();
    for member in
        client.call(typed::cluster()).await?.nodes.iter().filter(|member| member.state != NodeState::Removed)
    {
        let status = client.call_node(member.info.node, typed::certificates()).await?;
        if status.own.iter().any(|own| catalogue.revoked().contains_key(&own.id)) {
            nodes.push(format!("node {}", status.node));
        }
    }
    if nodes.is_empty() { Ok(()) } else { Err(OperationError::RevokedInBackup { nodes: nodes.join(", ") }) }
}

/// Restores the users and permissions of `catalogue`. A repeated call changes nothing, and returns the same.
///
/// # Errors
/// The cluster does not answer. A refusal is not an error: the result names it.
pub(crate) async fn restore_access(
    client: &AdminClient,
    undo_removals: bool,
    catalogue: &Catalogue,
) -> Result<RestoredAccess> {
    let mut restored = RestoredAccess::default();
    for (id, revocation) in catalogue.revoked().iter() {
        let item = ArchivedAccess::Revocation { id: *id, revocation: revocation.clone() };
        restored.revocations += usize::from(restored.restore(client, undo_removals, item).await?);
    }

    let are_all_revoked = restored.failed_access.is_empty();
    let rules =
        |effect| catalogue.rules().filter(move |rule| rule.effect == effect).map(ArchivedAccess::Rule);
    let failed_before = restored.failed_access.len();
    for denial in rules(Effect::Deny) {
        restored.rules += usize::from(restored.restore(client, undo_removals, denial).await?);
    }

    if restored.failed_access.len() > failed_before {
        restored
            .failed_access
            .push("all users and allowances: they wait until every denial is restored".to_owned());
        return Ok(restored);
    }

    for (name, keys) in catalogue.user_keys() {
        let item = ArchivedAccess::User { name: name.to_owned(), keys: keys.clone() };
        restored.users += usize::from(restored.restore(client, undo_removals, item).await?);
    }

    for rule in rules(Effect::Allow) {
        if !are_all_revoked {
            restored
                .failed_access
                .push(format!("{}: they wait until every revocation is restored", name_of(&rule)));
        } else if restored.restore(client, undo_removals, rule).await? {
            restored.rules += 1;
        }
    }
    Ok(restored)
}

/// Restores the rates of `quotas` that the cluster lacks. A repeated call changes nothing, and returns the same.
///
/// # Errors
/// The cluster does not answer.
pub(crate) async fn restore_quotas(
    client: &AdminClient,
    undo_removals: bool,
    quotas: &Quotas,
) -> Result<RestoredAccess> {
    let mut restored = RestoredAccess::default();
    if quotas.is_empty() {
        return Ok(restored);
    }

    let existing: Quotas = match client.call(typed::quotas()).await {
        Ok(existing) => existing.into_iter().collect(),
        Err(error) => {
            restored.failed_access.push(format!("quotas: {}", why_refused(error)?));
            return Ok(restored);
        }
    };

    for (entity, archived) in quotas {
        let known = existing.get(entity).copied().unwrap_or_default();
        let rates = Rates {
            produce: archived.produce.map(|rate| known.produce.unwrap_or(rate)),
            consume: archived.consume.map(|rate| known.consume.unwrap_or(rate)),
        };
        let item = ArchivedAccess::Quota { entity: entity.clone(), rates };

        match restored.restore(client, undo_removals, item.clone()).await? {
            true if rates == *archived => restored.quotas += 1,
            true => {
                restored.failed_access.push(format!("{}: the cluster keeps its other rate", name_of(&item)));
            }
            false => {}
        }
    }
    Ok(restored)
}
