//! A client may do only what its permissions allow, and no front-end may be able to forget the check. So
//! every public method of the broker that reads or changes data of the cluster begins with a check from this
//! module. A test compares the list of these methods with the source. The *catalogue* below is the replicated
//! metadata of the cluster, which has the users and the rules.
//!
//! 1. The node itself and the principals in `access.admins` may do everything. Checking their calls costs one
//!    comparison, and one lookup if they have a certificate.
//! 2. An observer may only describe. A front-end is an observer until it opens the session of a client.
//! 3. Every other caller needs a rule in the catalogue that allows the call, and no rule that denies it. The
//!    context of a connection keeps the rules for its principal, roles and address ([`super::rules`]). It
//!    selects them again when rules or roles change. So a check allocates nothing, and stays fast with
//!    thousands of rules.
//!
//! The audit log is the exception: not even an administrator may change its records, and a rule allows reading
//! it only if the rule has its whole name (`super::auditing`).
//!
//! Each node regularly confirms with a majority that its catalogue is current ([`Confirmation`]). A node
//! without a confirmation since its start, or for 10 s, is *cut off* and may not know the newest users and
//! rules. It allows nothing that needs a rule, and asks the client to retry. As soon as a confirmation is late,
//! a node also replaces each denial with a request to retry, because clients give up after a denial.
//!
//! | needs | on | calls |
//! |---|---|---|
//! | `read` | the channel | fetch, verify, chains, set a cursor |
//! | `write` | the channel | produce; `write` on at least one channel also allows getting a producer id |
//! | `create` | the channel or the cluster | create channels |
//! | `delete` | the channel | delete the channel or its records |
//! | `alter` | the channel | add partitions |
//! | `describe` | the channel | see its metadata, offsets and cursors |
//! | `alter-configs`, `describe-configs` | the channel; for defaults and quotas, the cluster | change, or see, settings and quotas |
//! | `read`, `describe`, `delete` | the consumer group | in this order: join it and commit offsets; see it; delete it |
//! | `describe` | the cluster | see nodes, users, rules and certificates |
//! | `alter` | the cluster | change nodes, users, rules and certificates, and everything inside of consumer groups |

use std::sync::Arc;

use tidelog_consensus::core::ProposeError;
use tidelog_engine::seeded;
use tidelog_messages::access::{Attributes, Effect, Operation, Principal, Resource, ResourceKind, Roles};
use tidelog_node::runtime::Confirmation;
use tidelog_state::audit::is_audit_log;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{self, CertificateId, GroupId, LogId};

use super::Context;
use super::rules::Caller;
use crate::error::{BrokerError, not_ready};
use crate::fairness::{Budget, LimitUsage, Share, StoredAmount};
use crate::place;

impl Context {
    /// The client whose permissions limit the calls. `None` for the node itself and administrators.
    pub const fn limited_client(&self) -> Option<&Principal> {
        match &self.caller {
            Caller::Limited { principal, .. } => Some(principal),
            Caller::Unlimited | Caller::Observer => None,
        }
    }

    /// Whether this is the context of [`Broker::observer`](crate::Broker::observer).
    pub(crate) const fn is_observer(&self) -> bool {
        matches!(self.caller, Caller::Observer)
    }

    /// Whether `access.admins` names this principal.
    pub fn is_admin(&self, principal: &Principal) -> bool {
        self.shared.admins.iter().any(|admin| admin.covers(principal))
    }

    /// The roles of the client. An administrator has none, because no rule concerns it.
    pub fn roles(&self) -> Roles {
        match &self.caller {
            Caller::Limited { own, .. } => own.lock().attributes.roles.clone(),
            Caller::Unlimited | Caller::Observer => Roles::new(),
        }
    }

    /// Replaces the roles of the client, from its next check on. It keeps its locks, sessions and transactions.
    pub fn set_roles(&self, roles: Roles) {
        if let Caller::Limited { own, .. } = &self.caller {
            own.lock().set_roles(roles);
        }
    }

    /// The limited client, with as much of its roles and address as decides about the rules of `catalogue`.
    pub(crate) fn client_in(&self, catalogue: &Catalogue) -> Option<(Principal, Attributes)> {
        let Caller::Limited { principal, own } = &self.caller else { return None };
        let mut own = own.lock();
        own.follow(catalogue.acls(), principal);
        Some((principal.clone(), own.decisive.clone()))
    }

    /// Takes `amount` of a budget for resources without an owner. Each counts for the clients with the permission `owning`
    /// on it.
    /// `sizes` has what each name uses, and their sum is not above `at_most`.
    pub(crate) fn admit_stored<'a>(
        &self,
        budget: &Arc<Budget>,
        owning: Operation,
        kind: ResourceKind,
        amount: u64,
        at_most: u64,
        sizes: impl Iterator<Item = (&'a str, u64)>,
    ) -> Result<Option<Share>, LimitUsage> {
        let Some(client) = self.limited_client().filter(|_| amount > 0) else { return Ok(None) };
        let add = |StoredAmount { own, all }, (name, size)| {
            let is_own = self.may(owning, kind, name);
            StoredAmount { own: if is_own { own + size } else { own }, all: all + size }
        };
        budget.admit(client, amount, at_most, || sizes.fold(StoredAmount::default(), add)).map(Some)
    }

    /// Whether this node has not confirmed its catalogue since its start, or for too long. It may then
    /// know removed users and old passwords, so nobody can log in.
    pub fn is_cut_off(&self) -> bool {
        self.confirmation() == Confirmation::Missing
    }

    /// Completes once [`Context::is_cut_off`].
    pub async fn cut_off(&self) {
        if let Ok(handle) = self.attached() {
            handle.cut_off().await;
        }
    }

    pub(crate) fn confirmation(&self) -> Confirmation {
        self.attached().map_or(Confirmation::Missing, |handle| handle.confirmation())
    }

    /// Checks a permission. The methods of the broker do this themselves. A front-end only needs it for
    /// what it answers without them.
    ///
    /// # Errors
    /// [`BrokerError::Denied`]; [`BrokerError::NotReady`] if this node may not know all rules yet.
    pub fn check(&self, operation: Operation, kind: ResourceKind, name: &str) -> Result<(), BrokerError> {
        let allowed = self.allows(operation, kind, Some(name))?;
        self.deny_unless(allowed, operation, kind, Some(name), || {
            Resource { kind, name: name.to_owned() }.to_string()
        })
    }

    /// Whether a permission exists. For lists, which leave out what the client may not see.
    pub fn may(&self, operation: Operation, kind: ResourceKind, name: &str) -> bool {
        self.allows(operation, kind, Some(name)).unwrap_or(false)
    }

    /// Returns the `message` of an error with the names of the channels that the client may describe. Other
    /// channels keep their generation. A front-end calls this just before it sends the message to the client.
    #[must_use]
    pub fn with_channel_names(&self, message: &str) -> String {
        let Some(handle) = self.handle() else { return message.to_owned() };
        let catalogue = handle.catalogue();
        ids::with_channel_names(message, |generation| {
            let name = catalogue.name_of(generation)?;
            self.may(Operation::Describe, ResourceKind::Channel, name).then_some(name)
        })
    }

    /// Whether the client may create this channel. A rule for the cluster is enough, unless one for the channel denies it.
    pub(crate) fn may_create(&self, name: &str) -> bool {
        let create = Operation::Create;
        let kind = ResourceKind::Channel;
        self.may(create, kind, name)
            || self.may(create, ResourceKind::Cluster, "") && !self.is_denied(create, kind, name)
    }

    /// Whether a denial is among the rules that the last check has selected.
    fn is_denied(&self, operation: Operation, kind: ResourceKind, name: &str) -> bool {
        matches!(&self.caller, Caller::Limited { own, .. } if own.lock().deny(operation, kind, name))
    }

    /// As [`Context::may`], for a principal in whose name the node works while no client is there. A user without a password
    /// may have any role, so each denial for a role counts. A client may have any address, so each denial for a range does.
    pub(crate) fn may_unattended(&self, operation: Operation, channel: &str) -> bool {
        let kind = ResourceKind::Channel;
        let Ok(catalogue) = self.attached().map(|handle| handle.catalogue()) else { return false };
        let is_denied = self.limited_client().is_some_and(|client| {
            let may_have_roles = matches!(client, Principal::User(name) if catalogue.user(name).is_none());
            let mut denials = catalogue.acls().iter().filter(|(key, listed)| {
                key.effect == Effect::Deny
                    && key.resource.covers(kind, channel)
                    && listed.contains(&operation)
            });
            denials.any(|(key, _)| {
                let mut anywhere = key.clone();
                anywhere.from = None;
                // A role has no address, and only an administrator can name one.
                !matches!(client, Principal::Role(_)) && anywhere.holds_for(client, &Attributes::default())
                    || may_have_roles && matches!(key.principal, Principal::Role(_))
            })
        });
        !is_denied && self.may(operation, kind, channel)
    }

    pub(crate) fn check_cluster(&self, operation: Operation) -> Result<(), BrokerError> {
        self.check(operation, ResourceKind::Cluster, "")
    }

    pub(crate) fn check_channel(&self, operation: Operation, name: &str) -> Result<(), BrokerError> {
        self.check(operation, ResourceKind::Channel, name)
    }

    /// Checks a permission for the channel of `log`. The error names the channel only if the client may
    /// see it.
    ///
    /// This node may not know a new channel yet, and forgets deleted ones. A client with the permission
    /// for any channel learns that: it must retry a new one, whose name the next step might already know. For all others,
    /// such a log does not differ from an existing one.
    pub(crate) fn check_log(&self, operation: Operation, log: LogId) -> Result<(), BrokerError> {
        if matches!(self.caller, Caller::Unlimited) && !is_audit_log(log.generation) {
            self.check_administrator(operation)?;
        } else {
            self.check_channel_of(operation, log)?;
        }
        self.note_access(operation, log.generation);
        Ok(())
    }

    fn check_channel_of(&self, operation: Operation, log: LogId) -> Result<(), BrokerError> {
        let kind = ResourceKind::Channel;
        let catalogue = self.attached()?.catalogue();
        let name = catalogue.name_of(log.generation);
        let allowed = self.allows(operation, kind, name)?;
        if allowed && name.is_none() && !catalogue.was_minted(log.generation) {
            return Err(place::unknown(&catalogue, log));
        }

        self.deny_unless(allowed, operation, kind, name, || {
            match name.filter(|name| self.may(Operation::Describe, kind, name)) {
                Some(name) => Resource { kind, name: name.to_owned() }.to_string(),
                None => format!("{log:#}"),
            }
        })
    }

    /// Whether the client may write to any channel. If not, it has no use for large buffers or threads.
    pub fn may_write(&self) -> bool {
        self.allows(Operation::Write, ResourceKind::Channel, None).unwrap_or(false)
    }

    /// Checks the permission to write to any channel. A producer id is of no use without it. Also
    /// fails until the cluster has its origin, because earlier ids would be the same in every cluster.
    pub(crate) fn check_producer(&self) -> Result<(), BrokerError> {
        let allowed = self.allows(Operation::Write, ResourceKind::Channel, None)?;
        self.deny_unless(allowed, Operation::Write, ResourceKind::Cluster, None, || {
            "any channel".to_owned()
        })?;
        self.attached()?;
        self.origin().map(drop).ok_or_else(|| ProposeError::NoLeader { group: GroupId::META }.into())
    }

    /// Fails for clients with limits if this node may not know all rules yet. Lists would be incomplete.
    pub(crate) fn check_lists(&self) -> Result<(), BrokerError> {
        self.check_certificate()?;
        match &self.caller {
            Caller::Unlimited | Caller::Observer => Ok(()),
            Caller::Limited { .. } => self.access_catalogue().map(drop),
        }
    }

    /// Whether the client may do this with the resource, or without a `name`, with any of this kind.
    fn allows(
        &self,
        operation: Operation,
        kind: ResourceKind,
        name: Option<&str>,
    ) -> Result<bool, BrokerError> {
        let is_audit_log =
            kind == ResourceKind::Channel && name.is_some_and(|name| self.names_audit_log(name));
        Ok(self.rules_allow(operation, kind, name)? && (!is_audit_log || self.may_use_audit_log(operation)))
    }

    fn rules_allow(
        &self,
        operation: Operation,
        kind: ResourceKind,
        name: Option<&str>,
    ) -> Result<bool, BrokerError> {
        let Caller::Limited { principal, own } = &self.caller else {
            let only_describes = matches!(operation, Operation::Describe | Operation::DescribeConfigs);
            return self.check_administrator(operation).map(|()| only_describes || !self.is_observer());
        };
        self.check_certificate()?;
        let catalogue = self.access_catalogue()?;
        let mut own = own.lock();
        own.follow(catalogue.acls(), principal);
        Ok(own.allow(operation, kind, name))
    }

    /// An administrator needs no rule, but a node that is cut off may lack the revocation of its certificate.
    fn check_administrator(&self, operation: Operation) -> Result<(), BrokerError> {
        self.check_certificate()?;
        let must_confirm = !self.shared.limits.admins_when_cut_off && self.certificate.is_some();
        if must_confirm && operation != Operation::Describe && self.is_cut_off() {
            Err(unconfirmed())
        } else {
            Ok(())
        }
    }

    /// Returns the error for a client that is not `allowed` something, and logs it. `resource` names it for the client,
    /// which may not be allowed to learn its `name`.
    fn deny_unless(
        &self,
        allowed: bool,
        operation: Operation,
        kind: ResourceKind,
        name: Option<&str>,
        resource: impl FnOnce() -> String,
    ) -> Result<(), BrokerError> {
        match &self.caller {
            Caller::Limited { principal, .. } if !allowed => {
                if self.confirmation() != Confirmation::Recent {
                    return Err(unconfirmed());
                }

                self.shared.counts.denied.inc();
                let principal = principal.clone();
                let resource = resource();
                let named = name.map(|name| Resource { kind, name: name.to_owned() }.to_string());
                let is_denied = name.is_some_and(|name| self.is_denied(operation, kind, name));
                self.log_denial(operation, named.as_ref().unwrap_or(&resource), is_denied);
                Err(BrokerError::Denied { principal, operation, kind, resource })
            }
            Caller::Observer if !allowed => Err(BrokerError::Denied {
                principal: Principal::Anonymous,
                operation,
                kind,
                resource: resource(),
            }),
            Caller::Unlimited if !allowed => Err(self.protect_audit_log()),
            Caller::Limited { .. } | Caller::Unlimited | Caller::Observer => Ok(()),
        }
    }

    /// Returns the error for a change of the audit log, and logs it.
    pub(crate) fn protect_audit_log(&self) -> BrokerError {
        self.log_refusal(&BrokerError::AuditLogProtected.to_string());
        BrokerError::AuditLogProtected
    }

    /// The catalogue, for decisions about access. Fails while this node is cut off.
    pub(crate) fn access_catalogue(&self) -> Result<Arc<Catalogue>, BrokerError> {
        let handle = self.attached()?;
        if seeded!(ServeWhileCutOff) {
            return Ok(handle.catalogue());
        }
        if self.is_cut_off() { Err(unconfirmed()) } else { Ok(handle.catalogue()) }
    }

    /// Whether this node knows that the certificate is revoked.
    pub fn is_revoked(&self, id: CertificateId) -> bool {
        self.shared.handle.get().is_some_and(|handle| handle.catalogue().revoked().contains_key(&id))
    }

    /// Fails if the caller's certificate is revoked.
    pub(crate) fn check_certificate(&self) -> Result<(), BrokerError> {
        match self.certificate {
            Some(id) if self.is_revoked(id) => Err(BrokerError::Revoked { id }),
            Some(_) | None => Ok(()),
        }
    }

    /// For a change of the catalogue. A node that is cut off, or has just started, may lack a revocation. The other
    /// nodes would accept its proposal, so it must catch up first.
    pub(crate) async fn confirm_certificate(&self) -> Result<(), BrokerError> {
        if self.certificate.is_some() && self.is_cut_off() && !self.catch_up_catalogue().await {
            return Err(ProposeError::NoLeader { group: GroupId::META }.into());
        }
        self.check_certificate()
    }
}

fn unconfirmed() -> BrokerError {
    not_ready!("the list of users and permissions, which this node cannot confirm with a majority,")
}
