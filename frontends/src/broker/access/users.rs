//! Users and permissions: lists and changes for administrators.
//!
//! Each change is one entry in the meta group. Other nodes apply it within moments, or stop to serve within
//! 10 s. Open connections have the new permissions from then on. Those of a removed user, or with an old
//! password, end.

use tidelog_consensus::entry::{AccessChange, MetaCommand};
use tidelog_consensus::outcome::{Outcome, Refusal};
use tidelog_tls::scram;
use tidelog_wire::access::{Acl, InvalidAccess, Operation, Principal};
use tidelog_wire::protocol::{AccessRequest, Answer};

use crate::broker::{Broker, BrokerError};

impl Broker {
    /// Lists or changes users and permissions. Changes are durable on a quorum on return. Only the
    /// leader of the meta group makes them, and any node lists.
    ///
    /// # Errors
    /// [`BrokerError`]. Except for
    /// [`ProposeError::MayHaveCommitted`](tidelog_consensus::core::ProposeError::MayHaveCommitted),
    /// nothing was changed, and a change may be repeated.
    pub(crate) async fn access(&self, request: AccessRequest) -> Result<Answer, BrokerError> {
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
                let catalogue = self.open()?.catalogue();
                let acls = catalogue.acls().iter().map(|((principal, resource), operations)| Acl {
                    principal: principal.clone(),
                    resource: resource.clone(),
                    operations: operations.clone(),
                });
                return Ok(Answer::Acls(acls.collect()));
            }
            AccessRequest::SetUser { name, keys } => {
                let (name, cluster) = (named(name)?, self.attached()?.identity().cluster);
                if !scram::has_usual_salt(&keys, cluster, &name) {
                    let reason = "the keys of the password have another salt or other iterations than this node \
                                  expects: use a client of the same version";
                    return Err(BrokerError::InvalidRequest { reason: reason.to_owned() });
                }
                AccessChange::SetUser { name, keys: *keys }
            }
            AccessRequest::RemoveUser { name } => AccessChange::RemoveUser { name: named(name)? },
            AccessRequest::Allow(acl) => AccessChange::Allow(checked(acl)?),
            AccessRequest::Withdraw(acl) => AccessChange::Withdraw(checked(acl)?),
        };
        self.check_cluster(Operation::Alter)?;
        match self.meta(self.known(MetaCommand::ChangeAccess(change))?).await? {
            Outcome::Noted => Ok(Answer::Done),
            // All nodes know the command, so the meta group adopts its apply version within moments.
            Outcome::Refused(Refusal::ApplyVersionTooLow { .. }) => {
                Err(BrokerError::NotReady { what: "the meta group".to_owned() })
            }
            Outcome::Refused(refusal) => Err((&refusal).into()),
            outcome => Err(BrokerError::unexpected(&outcome)),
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
