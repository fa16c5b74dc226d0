//! Users and permissions: lists and changes for administrators.
//!
//! Each change is one entry in the meta group. Other nodes apply it within moments, or stop to serve within
//! 10 s. Open connections have the new permissions from then on. Those of a removed user, or with an old
//! password, end.

use std::sync::Arc;

use tidelog_consensus::apply::Catalogue;
use tidelog_consensus::entry::{AccessChange, MetaCommand};
use tidelog_consensus::outcome::Outcome;
use tidelog_tls::scram;
use tidelog_wire::access::{Acl, InvalidAccess, Operation, Principal, UserKeys};
use tidelog_wire::protocol::{AccessRequest, Answer};

use crate::{Broker, BrokerError};

impl Broker {
    /// Lists or changes users and permissions. Changes are durable on a quorum on return. Only the
    /// leader of the meta group makes them, and any node lists.
    ///
    /// # Errors
    /// [`BrokerError`]. Except for
    /// [`ProposeError::MayHaveCommitted`](tidelog_consensus::core::ProposeError::MayHaveCommitted),
    /// nothing was changed, and a change may be repeated.
    pub async fn access(&self, request: AccessRequest) -> Result<Answer, BrokerError> {
        let change = match request {
            AccessRequest::Users => {
                self.check_cluster(Operation::Describe)?;
                self.catch_up_catalogue().await;
                let catalogue = self.open()?.catalogue();
                return Ok(Answer::Users(catalogue.users().map(str::to_owned).collect()));
            }
            AccessRequest::Acls => {
                self.check_cluster(Operation::Describe)?;
                self.catch_up_catalogue().await;
                return Ok(Answer::Acls(self.open()?.catalogue().rules().collect()));
            }
            AccessRequest::SaltCluster => {
                let catalogue = self.newest_users().await?;
                let own = self.attached()?.identity().cluster;
                return Ok(Answer::SaltCluster(catalogue.salt_cluster().unwrap_or(own)));
            }
            AccessRequest::SetUser { name, keys } => {
                self.check_keys(&name, &keys).await?;
                AccessChange::SetUser { name: named(name)?, keys: *keys }
            }
            AccessRequest::AddUser { name, keys } => {
                self.check_keys(&name, &keys).await?;
                match self.open()?.catalogue().user(&name) {
                    Some(known) if *known == *keys => return Ok(Answer::Done),
                    Some(_) => return Err(BrokerError::UserExists { name }),
                    None => AccessChange::SetUser { name: named(name)?, keys: *keys },
                }
            }
            AccessRequest::RemoveUser { name } => AccessChange::RemoveUser { name: named(name)? },
            AccessRequest::Allow(acl) => AccessChange::Allow(checked(acl)?),
            AccessRequest::Withdraw(acl) => AccessChange::Withdraw(checked(acl)?),
        };
        self.check_cluster(Operation::Alter)?;
        match self.meta(MetaCommand::ChangeAccess(change)).await? {
            Outcome::Noted => Ok(Answer::Done),
            Outcome::Refused(refusal) => Err((&refusal).into()),
            outcome => Err(BrokerError::unexpected(&outcome)),
        }
    }

    /// The catalogue with all users that were acknowledged before the call, for a client that may change
    /// them.
    async fn newest_users(&self) -> Result<Arc<Catalogue>, BrokerError> {
        self.check_cluster(Operation::Alter)?;
        if !self.catch_up_catalogue().await {
            return Err(BrokerError::NotReady { what: "the meta group".to_owned() });
        }
        Ok(self.open()?.catalogue())
    }

    /// Refuses keys by which a login would show that the user exists. The first user may have the salt of
    /// any cluster, because all other names then follow it.
    async fn check_keys(&self, name: &str, keys: &UserKeys) -> Result<(), BrokerError> {
        let catalogue = self.newest_users().await?;
        let Some(found) = keys.salt_cluster().filter(|found| scram::has_usual_salt(keys, *found, name))
        else {
            let reason = "the keys of the password have another salt or other iterations than this node \
                          expects: use a client of the same version";
            return Err(BrokerError::InvalidRequest { reason: reason.to_owned() });
        };
        match catalogue.salt_cluster() {
            Some(expected) if expected != found => {
                Err(BrokerError::OtherSalt { name: name.to_owned(), found, expected })
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// A raft entry cannot hold a longer name.
fn named(name: String) -> Result<String, BrokerError> {
    if Principal::is_name(&name) { Ok(name) } else { Err(invalid(InvalidAccess::Principal)) }
}

fn checked(acl: Acl) -> Result<Acl, BrokerError> {
    match (acl.principal.is_valid_in_rule(), acl.resource.is_valid_in_rule()) {
        (false, _) => Err(invalid(InvalidAccess::Principal)),
        (true, false) => Err(invalid(InvalidAccess::Resource)),
        (true, true) => Ok(acl),
    }
}

fn invalid(error: InvalidAccess) -> BrokerError {
    BrokerError::InvalidRequest { reason: error.to_string() }
}
