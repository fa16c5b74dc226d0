//! Administrators need to list and change users, permissions and quotas while clients are connected.
//!
//! Each change is one entry in the meta group. A node that cannot reach a majority may miss the entry, so it
//! stops serving clients other than administrators within 10 s. Once a node has applied the entry, its open
//! connections have the new permissions. The node closes the connections of a removed user, and the connections
//! that used an old password.

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_messages::access::{Acl, InvalidAccess, Operation, Principal, UserKeys};
use tidelog_messages::protocol::{AccessRequest, Answer, ArchivedAccess};
use tidelog_messages::quotas::{Entity, QuotaChange, Rates};
use tidelog_node::keys::KeysError;
use tidelog_state::access::AccessChange;
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::Catalogue;
use tidelog_state::outcome::Refusal;
use tidelog_state::versions::{DENIALS_VERSION, GENESIS_VERSION};
use tidelog_tls::scram::{self, ScramHash, ScramKeys};

use super::Access;
use super::certificates::check_note;
use crate::error::BrokerError;

/// How long a change of a password waits for its key, while encryption is being enabled.
const KEY_WAIT: Duration = Duration::from_secs(2);

impl Access<'_> {
    /// Lists or changes users, permissions and quotas. Changes are durable on a quorum on return. Only the
    /// leader of the meta group makes them, and any node lists.
    ///
    /// # Errors
    /// [`BrokerError`]. Except for
    /// [`ProposeError::MayHaveCommitted`](tidelog_consensus::core::ProposeError::MayHaveCommitted),
    /// nothing was changed, and a change may be repeated.
    pub async fn answer(self, request: AccessRequest) -> Result<Answer, BrokerError> {
        let change = match request {
            AccessRequest::Users => {
                self.context.check_cluster(Operation::Describe)?;
                self.context.catch_up_catalogue().await;
                let catalogue = self.context.open()?.catalogue();
                return Ok(Answer::Users(catalogue.users().map(str::to_owned).collect()));
            }
            AccessRequest::Acls => {
                self.context.check_cluster(Operation::Describe)?;
                self.context.catch_up_catalogue().await;
                return Ok(Answer::Acls(self.context.open()?.catalogue().rules().collect()));
            }
            AccessRequest::SaltCluster => {
                let catalogue = self.context.confirmed_catalogue(Operation::Alter).await?;
                let own = self.context.attached()?.identity().cluster;
                return Ok(Answer::SaltCluster(catalogue.salt_cluster().unwrap_or(own)));
            }
            AccessRequest::SetUser { name, keys } => {
                self.check_keys(&name, &keys).await?;
                AccessChange::SetUser { name: named(name)?, keys: *keys }
            }
            AccessRequest::ChangeKeys { name, changes } => {
                AccessChange::ChangeKeys { name: named(name)?, changes: *changes }
            }
            AccessRequest::AddUser { name, keys } => {
                // A restore also brings the users whose salt one of Kafka's tools has chosen.
                check_salt(&*self.context.confirmed_catalogue(Operation::Alter).await?, &name, &keys)?;
                match self.has_password(&self.context.open()?.catalogue(), &name, &keys)? {
                    Some(true) => return Ok(Answer::Done),
                    Some(false) => return Err(BrokerError::UserExists { name }),
                    None => AccessChange::SetUser { name: named(name)?, keys: *keys },
                }
            }
            AccessRequest::RemoveUser { name } => AccessChange::RemoveUser { name: named(name)? },
            AccessRequest::Revoke { id, revocation, force } => {
                return self.revoke(id, revocation, force).await;
            }
            AccessRequest::Reinstate { id } => {
                self.context.check_cluster(Operation::Alter)?;
                let _turn = self.revocation_turn().await?;
                return self.propose_access(AccessChange::Reinstate { id }).await;
            }
            AccessRequest::CheckToken(token) => return self.check_token(&token.0).await,
            AccessRequest::TokenPrefixes => return self.token_prefixes(),
            AccessRequest::Revocations => return self.revocations().await,
            AccessRequest::Certificates => {
                return Ok(Answer::Certificates(Box::new(self.certificate_status()?)));
            }
            AccessRequest::Quotas => return self.quotas().await.map(Answer::Quotas),
            AccessRequest::ChangeQuota { change, dry_run } => {
                return self.change_quota(*change, dry_run).await;
            }
            AccessRequest::Restore(item) => return Box::pin(self.restore_access(*item)).await,
            AccessRequest::Allow(acl) => AccessChange::Allow(self.checked(acl).await?),
            AccessRequest::Withdraw(acl) => AccessChange::Withdraw(self.checked(acl).await?),
        };
        self.context.check_cluster(Operation::Alter)?;
        self.propose_access(change).await
    }

    /// Restores a rule, quota, user or revocation from the archive, with the same checks as for creating it.
    /// Apply decides whether an item that an administrator has removed stays removed.
    async fn restore_access(self, item: ArchivedAccess) -> Result<Answer, BrokerError> {
        let catalogue = self.context.confirmed_catalogue(Operation::Alter).await?;
        let mut turn = None;
        match &item {
            ArchivedAccess::Rule(rule) => drop(self.checked(rule.clone()).await?),
            ArchivedAccess::Quota { entity, rates } => {
                self.change_quota(QuotaChange::set(entity.clone(), *rates), true).await?;
            }
            _ if catalogue.keeps_removed(&item) => return Ok(Answer::StaysRemoved),
            ArchivedAccess::User { name, keys } => {
                let name = named(name.clone())?;
                check_salt(&catalogue, &name, keys)?;
                if self.has_password(&catalogue, &name, keys)? == Some(false) {
                    return Err(BrokerError::UserExists { name });
                }
            }
            ArchivedAccess::Revocation { id, revocation } => {
                check_note(revocation)?;
                turn = Some(self.revocation_turn().await?);
                self.check_revocation(*id).await?;
            }
        }

        let answer = if catalogue.keeps_removed(&item) { Answer::StaysRemoved } else { Answer::Done };
        self.propose_access(AccessChange::Restore(item)).await?;
        drop(turn);
        Ok(answer)
    }

    /// Checks a rule, and that all nodes have its apply version.
    async fn checked(self, rule: Acl) -> Result<Acl, BrokerError> {
        rule.check().map_err(invalid)?;
        let is_supported = rule.key().is_plain() || self.context.open()?.catalogue().knows_denials();
        if !is_supported && !self.context.confirmed_catalogue(Operation::Alter).await?.knows_denials() {
            return Err((&Refusal::UpgradeIncomplete {
                supported: GENESIS_VERSION,
                needed: DENIALS_VERSION,
            })
                .into());
        }
        Ok(rule)
    }

    /// Whether the user has these keys, if it exists. The stored keys and the given keys may be encrypted
    /// differently, so both are decrypted first.
    fn has_password(
        self,
        catalogue: &Catalogue,
        name: &str,
        keys: &UserKeys,
    ) -> Result<Option<bool>, BrokerError> {
        let handle = self.context.attached()?;
        let open =
            |keys: &UserKeys| handle.keyring().open_user(catalogue, name, keys).map_err(KeysError::from);
        let keys = open(keys)?;
        Ok(catalogue.user(name).map(open).transpose()?.map(|known| known == keys))
    }

    pub(super) async fn propose_access(self, mut change: AccessChange) -> Result<Answer, BrokerError> {
        Box::pin(self.context.attached()?.keyring().seal_access(&mut change, KEY_WAIT)).await?;
        self.context.commit_meta(MetaCommand::ChangeAccess(change)).await.map(|()| Answer::Done)
    }

    /// All rules. Fails if this node cannot confirm that it has the newest ones.
    pub async fn rules(self) -> Result<Vec<Acl>, BrokerError> {
        Ok(self.context.confirmed_catalogue(Operation::Describe).await?.rules().collect())
    }

    /// All quotas, ascending by entity. Fails if this node cannot confirm that it has the newest ones.
    pub async fn quotas(self) -> Result<Vec<(Entity, Rates)>, BrokerError> {
        let catalogue = self.context.confirmed_catalogue(Operation::DescribeConfigs).await?;
        Ok(catalogue.quotas().iter().map(|(entity, rates)| (entity.clone(), *rates)).collect())
    }

    /// The node checks the change itself, because a dry run proposes nothing.
    async fn change_quota(self, change: QuotaChange, dry_run: bool) -> Result<Answer, BrokerError> {
        let catalogue = self.context.confirmed_catalogue(Operation::AlterConfigs).await?;
        catalogue.check_quota(&change).map_err(|refusal| BrokerError::from(&refusal))?;
        if dry_run { Ok(Answer::Done) } else { self.propose_access(AccessChange::ChangeQuota(change)).await }
    }

    /// The hash functions for which each user has a password, with its iterations. Fails if this node cannot confirm
    /// that it has the newest users.
    pub async fn mechanisms(self) -> Result<BTreeMap<String, Vec<(ScramHash, u32)>>, BrokerError> {
        let catalogue = self.context.confirmed_catalogue(Operation::Describe).await?;
        let users = catalogue.user_keys().map(|(name, keys)| {
            let of = |hash| Some((hash, ScramKeys::of_user(keys, hash)?.iterations.get()));
            (name.to_owned(), [ScramHash::Sha256, ScramHash::Sha512].into_iter().filter_map(of).collect())
        });
        Ok(users.collect())
    }

    /// Refuses keys by which a login would show that the user exists. The first user may have the salt of
    /// any cluster, because all other names then follow it.
    async fn check_keys(self, name: &str, keys: &UserKeys) -> Result<(), BrokerError> {
        let catalogue = self.context.confirmed_catalogue(Operation::Alter).await?;
        if !scram::salt_cluster(keys, name).is_some_and(|found| scram::has_usual_salt(keys, found, name)) {
            let reason = "the keys of the password have another salt or other iterations than this node \
                          expects: use a client of the same version";
            return Err(BrokerError::InvalidRequest { reason: reason.to_owned() });
        }
        check_salt(&catalogue, name, keys)
    }
}

/// Refuses keys with the salt of another cluster than that of the users in `catalogue`.
fn check_salt(catalogue: &Catalogue, name: &str, keys: &UserKeys) -> Result<(), BrokerError> {
    match (scram::salt_cluster(keys, name), catalogue.salt_cluster()) {
        (Some(found), Some(expected)) if found != expected => {
            Err(BrokerError::OtherSalt { name: name.to_owned(), found, expected })
        }
        _ => Ok(()),
    }
}

/// A raft entry cannot hold a longer name.
fn named(name: String) -> Result<String, BrokerError> {
    if Principal::is_name(&name) { Ok(name) } else { Err(invalid(InvalidAccess::Principal)) }
}

fn invalid(error: InvalidAccess) -> BrokerError {
    BrokerError::InvalidRequest { reason: error.to_string() }
}
