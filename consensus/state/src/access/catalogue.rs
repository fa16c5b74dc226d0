//! Stores and changes users, their permissions, quotas, and revoked certificates. The broker reads them here.
//!
//! A change may be repeated. Rules that differ only in their operations are merged, so a repeated change has
//! no effect.
//!
//! A login must not reveal whether a user exists. A SCRAM login shows the client the salt of the password.
//! For an unknown name, the node makes up a salt that looks like a real one. Each salt shows which cluster
//! has made it, so a user with the salt of a second cluster would stand out as real. So the salts of all
//! users must belong to one cluster. The salts that Kafka's tools choose belong to no cluster.
//!
//! Not here: checking a request against the permissions (the broker).

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_messages::access::{Acl, Effect, OperationBits, Operations, Principal, RuleKey, UserKeys};
use tidelog_messages::quotas::{QUOTAS_MAX, QuotaChange, Quotas, Rates};
use tidelog_tls::scram;
use tidelog_wire::certificates::{REVOCATIONS_MAX, Revocation, Revocations};
use tidelog_wire::fields::{FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{CertificateId, ClusterId};

use super::command::AccessChange;
use crate::command::items;
use crate::keys::has_valid_sizes;
use crate::machine::catalogue::{Catalogue, count};
use crate::outcome::{Outcome, Refusal};
use crate::versions::{DENIALS_VERSION, QUOTAS_VERSION};

/// Maximum number of users.
pub const USERS_MAX: u32 = 10_000;
/// Maximum number of rules. One answer of the native protocol has space for all of them.
pub const ACLS_MAX: u32 = 10_000;

/// The operations of each rule.
pub type Acls = BTreeMap<RuleKey, Operations>;

/// Writes the rules as a list, in the order of their keys.
pub(crate) fn write_acls(out: &mut FieldWriter, acls: &Acls) {
    out.each(acls.iter(), items(ACLS_MAX), |out, (key, operations)| {
        out.put(key).put(&OperationBits(operations.clone()));
    });
}

/// Reads what [`write_acls`] has written.
pub(crate) fn read_acls(from: &mut FieldReader<'_>, field: &'static str) -> Result<Acls, MalformedField> {
    let stored: BTreeMap<RuleKey, OperationBits> = from.map(field, items(ACLS_MAX))?;
    Ok(stored.into_iter().map(|(key, OperationBits(operations))| (key, operations)).collect())
}

impl Catalogue {
    /// What the cluster stores of a user's password. `None` if there is no such user.
    #[must_use]
    pub fn user(&self, name: &str) -> Option<&UserKeys> {
        self.users.get(name)
    }

    /// What the cluster stores of the passwords of all users, by name.
    pub fn user_keys(&self) -> impl Iterator<Item = (&str, &UserKeys)> {
        self.users.iter().map(|(name, keys)| (name.as_str(), keys))
    }

    /// The cluster to which the salts of all users belong. After a restore, that is the cluster of the
    /// backup. `None` while no user has the salt of a cluster.
    #[must_use]
    pub fn salt_cluster(&self) -> Option<ClusterId> {
        self.user_keys().find_map(|(name, keys)| scram::salt_cluster(keys, name))
    }

    /// All rules.
    pub fn rules(&self) -> impl Iterator<Item = Acl> {
        self.acls.iter().map(|(key, operations)| key.with(operations.clone()))
    }

    /// Whether all nodes know denials, roles and ranges. If such a rule exists already, nodes that have not
    /// registered yet count as knowing them.
    #[must_use]
    pub fn knows_denials(&self) -> bool {
        self.version_known() >= DENIALS_VERSION || !self.acls.keys().all(RuleKey::is_plain)
    }

    /// The names of all users, in order.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        self.users.keys().map(String::as_str)
    }

    /// All rules. The `Arc` stays the same until a rule changes, so callers can cache by it.
    #[must_use]
    pub const fn acls(&self) -> &Arc<Acls> {
        &self.acls
    }

    fn set_user(&mut self, name: String, keys: UserKeys) -> Result<(), Refusal> {
        check_user(&name, &keys)?;
        self.check_sealed(&keys)?;
        let is_other = |found| self.salt_cluster().is_some_and(|known| known != found);
        if scram::salt_cluster(&keys, &name).is_some_and(is_other) {
            let problem = "the salt belongs to another cluster than those of the other users".to_owned();
            return Err(Refusal::InvalidAccess { problem });
        }
        if count(self.users.len()) >= USERS_MAX && !self.users.contains_key(&name) {
            return Err(Refusal::TooMuchAccess { what: "users".to_owned(), max: USERS_MAX });
        }

        Arc::make_mut(&mut self.users).insert(name, keys);
        Ok(())
    }

    /// The revoked certificates. It is the same value until one is added or removed.
    #[must_use]
    pub const fn revoked(&self) -> &Arc<Revocations> {
        &self.revoked
    }

    fn revoke(&mut self, id: CertificateId, revocation: Revocation) -> Result<(), Refusal> {
        if !revocation.is_valid() {
            return Err(Refusal::InvalidAccess { problem: "the note is not one short line".to_owned() });
        }
        if self.revoked.contains_key(&id) {
            return Ok(());
        }

        // No revocation is ever dropped for another one: its certificate would work again.
        if count(self.revoked.len()) >= REVOCATIONS_MAX {
            return Err(Refusal::TooMuchAccess {
                what: "revoked certificates".to_owned(),
                max: REVOCATIONS_MAX,
            });
        }

        Arc::make_mut(&mut self.revoked).insert(id, revocation);
        Ok(())
    }

    /// All quotas.
    #[must_use]
    pub fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    /// Says whether the cluster would accept a change of a quota now.
    ///
    /// # Errors
    /// The refusal that the change would get.
    pub fn check_quota(&self, change: &QuotaChange) -> Result<(), Refusal> {
        let supported = self.version_known();
        if supported < QUOTAS_VERSION {
            return Err(Refusal::UpgradeIncomplete { supported, needed: QUOTAS_VERSION });
        }
        self.rates_after(change).map(drop)
    }

    fn rates_after(&self, change: &QuotaChange) -> Result<Rates, Refusal> {
        change.check().map_err(|error| Refusal::InvalidAccess { problem: error.to_string() })?;
        let before = self.quotas.get(&change.entity).copied();
        let after = change.applied_to(before.unwrap_or_default());
        if before.is_none() && !after.is_empty() && count(self.quotas.len()) >= QUOTAS_MAX {
            return Err(Refusal::TooMuchAccess { what: "quotas".to_owned(), max: QUOTAS_MAX });
        }
        Ok(after)
    }

    fn change_quota(&mut self, change: QuotaChange) -> Result<(), Refusal> {
        let rates = self.rates_after(&change)?;
        let quotas = Arc::make_mut(&mut self.quotas);
        if rates.is_empty() {
            quotas.remove(&change.entity);
        } else {
            quotas.insert(change.entity, rates);
        }
        Ok(())
    }

    pub(crate) fn add_rule(&mut self, acl: Acl) -> Result<(), Refusal> {
        check_acl(&acl)?;
        let rule = acl.key();
        if count(self.acls.len()) >= ACLS_MAX && !self.acls.contains_key(&rule) {
            return Err(Refusal::TooMuchAccess { what: "rules".to_owned(), max: ACLS_MAX });
        }
        Arc::make_mut(&mut self.acls).entry(rule).or_default().extend(acl.operations);
        Ok(())
    }

    pub(crate) fn change_access(&mut self, change: AccessChange) -> Result<Outcome, Refusal> {
        let removed = self.tombstones_of(&change);
        match change {
            AccessChange::Restore(item) => self.restore_access(item)?,
            AccessChange::SetUser { name, keys } => self.set_user(name, keys)?,
            AccessChange::ChangeKeys { name, changes } => {
                let keys = self.user(&name).cloned().unwrap_or_default().changed(changes);
                if keys.iter().next().is_some() {
                    self.set_user(name, keys)?;
                } else if self.users.contains_key(&name) {
                    Arc::make_mut(&mut self.users).remove(&name);
                }
            }
            AccessChange::RemoveUser { name } => {
                if self.users.contains_key(&name) {
                    Arc::make_mut(&mut self.users).remove(&name);
                }
                // The next user of this name must not inherit allowances. A token or a certificate may have the name, so denials stay.
                let user = Principal::User(name);
                let stays = |key: &RuleKey| key.principal != user || key.effect == Effect::Deny;
                if !self.acls.keys().all(stays) {
                    Arc::make_mut(&mut self.acls).retain(|key, _| stays(key));
                }
            }
            AccessChange::ChangeQuota(change) => self.change_quota(change)?,
            AccessChange::Revoke { id, revocation } => self.revoke(id, revocation)?,
            AccessChange::Reinstate { id } => {
                if self.revoked.contains_key(&id) {
                    Arc::make_mut(&mut self.revoked).remove(&id);
                }
            }
            AccessChange::Allow(acl) => {
                self.add_rule(acl.clone())?;
                self.take_over_rule(&acl);
            }
            AccessChange::Copy { mirror, rule } => self.copy_rule(&mirror, rule)?,
            AccessChange::Withdraw(acl) => {
                let rule = acl.key();
                if self.acls.contains_key(&rule) {
                    let acls = Arc::make_mut(&mut self.acls);
                    let left = acls.remove(&rule).unwrap_or_default();
                    let left: Operations = left.difference(&acl.operations).copied().collect();
                    if !left.is_empty() {
                        acls.insert(rule, left);
                    }
                }
            }
        }

        if let Some(tombstones) = &mut self.tombstones {
            tombstones.add(removed);
        }
        Ok(Outcome::Noted)
    }
}

/// Checks a user. Nodes check names and keys before, with better messages.
pub(crate) fn check_user(name: &str, keys: &UserKeys) -> Result<(), Refusal> {
    if !Principal::is_name(name) {
        return Err(Refusal::InvalidAccess { problem: "the name of the user is not allowed".to_owned() });
    }
    if !has_valid_sizes(keys) {
        return Err(Refusal::InvalidAccess {
            problem: "the keys of the password have wrong sizes".to_owned(),
        });
    }
    Ok(())
}

/// Checks a rule.
pub(crate) fn check_acl(acl: &Acl) -> Result<(), Refusal> {
    if acl.check().is_ok() && !acl.operations.is_empty() {
        return Ok(());
    }
    Err(Refusal::InvalidAccess {
        problem: "the rule has a name or a range that is not allowed, or no operation".to_owned(),
    })
}
