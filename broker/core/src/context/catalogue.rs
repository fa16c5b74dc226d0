//! The *catalogue* is the metadata of the cluster, which the meta group replicates. This node's copy may be
//! old, and the cluster must record who changes the catalogue. This module gives features a current catalogue,
//! and changes it in the name of the caller.
//!
//! A change carries its *cause*: the principal and the address of the caller. So one raft entry stores both the
//! change and its *event*, the line that tells operators who did what. A trim or a change of a consumer group
//! belongs to another raft group, so its event is stored after the change (`super::auditing`).

use std::sync::Arc;
use std::time::Duration;

use tidelog_consensus::core::ProposeError;
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::EventKind;
use tidelog_state::command::{Command, MetaCommand};
use tidelog_state::machine::Catalogue;
use tidelog_state::mirrors::MirrorChange;
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::GroupId;

use super::Context;
use crate::effects::Deadline;
use crate::error::{BrokerError, not_ready};

/// Longest wait of [`ClusterAdmin::members`](crate::ClusterAdmin::members) for a majority of the meta group.
pub(crate) const CURRENT_MAX: Duration = Duration::from_secs(1);

impl Context {
    /// Completes once this node knows all changes of channels that were committed before the call.
    /// Gives up after a moment if the meta group has no leader, and returns `false`. The last known
    /// state is then the best answer.
    pub async fn catch_up_catalogue(&self) -> bool {
        match self.open() {
            Ok(handle) => handle.confirm_catalogue(CURRENT_MAX.min(self.shared.limits.request)).await,
            Err(_) => false,
        }
    }

    /// The catalogue with all changes that were acknowledged before the call, for a client that has the permission
    /// `operation` on the cluster.
    pub(crate) async fn confirmed_catalogue(
        &self,
        operation: Operation,
    ) -> Result<Arc<Catalogue>, BrokerError> {
        self.check_cluster(operation)?;
        if !self.catch_up_catalogue().await {
            return Err(not_ready!("the meta group"));
        }
        Ok(self.open()?.catalogue())
    }

    /// Changes the catalogue, from any node. A refusal of the whole command is an error.
    pub(crate) async fn change_catalogue(&self, command: MetaCommand) -> Result<Outcome, BrokerError> {
        let handle = self.open()?;
        if command.makes_events() {
            self.admit_changes(changes_in(&command)).await?;
        }

        self.confirm_certificate().await?;
        let command = command.caused_by(self.cause(handle));
        match handle.change_catalogue(command, self.retry_time()).await? {
            Outcome::Refused(refusal) => Err((&refusal).into()),
            outcome => Ok(outcome),
        }
    }

    /// Changes the mirror with this name and id, from any node. A refusal of the whole change is an error.
    pub async fn change_mirror(
        &self,
        name: &str,
        id: u64,
        change: MirrorChange,
    ) -> Result<Outcome, BrokerError> {
        self.check_cluster(Operation::Alter)?;
        self.change_catalogue(MetaCommand::ChangeMirror {
            name: name.to_owned(),
            id,
            change: Box::new(change),
        })
        .await
    }

    /// How long a change waits for the meta group. The client waits as long as a request may take, and should get
    /// the reason of a failure.
    pub(crate) fn retry_time(&self) -> Duration {
        self.shared.limits.request / 2
    }

    /// Proposes a change of members or of access to the meta group. Fails unless this node leads it: the checks
    /// before such a change need the leader's view.
    pub(crate) async fn meta(&self, command: MetaCommand) -> Result<Outcome, BrokerError> {
        let handle = self.open()?;
        self.check_leads(handle, GroupId::META)?;
        self.confirm_certificate().await?;
        let command = command.caused_by(self.cause(handle));
        Ok(handle.submit(GroupId::META, Command::Meta(command), self.shared.limits.request).await?)
    }

    /// As [`Context::meta`], for a command that has no result. Its refusal is an error.
    pub(crate) async fn commit_meta(&self, command: MetaCommand) -> Result<(), BrokerError> {
        match self.meta(command).await? {
            Outcome::Noted => Ok(()),
            outcome => Err(BrokerError::of_refusal(&outcome)),
        }
    }

    /// Waits until `done` holds for the catalogue on this node. The change is committed already, so
    /// no error may say that nothing was done.
    pub(crate) async fn until(
        &self,
        deadline: Deadline,
        done: impl Fn(&Catalogue) -> bool,
    ) -> Result<(), BrokerError> {
        let mut catalogue = self.attached()?.watch_catalogue();
        let reached = async { catalogue.wait_for(|catalogue| done(catalogue)).await.is_ok() };
        let reached = tokio::select! {
            // A completed change is a success, also on a node that stops.
            biased;
            reached = self.shared.effects.timeout_at(deadline, reached) => reached.unwrap_or(false),
            () = self.stopped() => false,
        };
        let unknown = ProposeError::MayHaveCommitted { group: GroupId::META };
        if reached { Ok(()) } else { Err(unknown.into()) }
    }

    /// The name of the client in events. `None` for the node itself.
    pub(crate) fn actor(&self) -> Option<String> {
        // The holder of a node's certificate is a client without a principal.
        let of_node = || self.certificate.map(|_| "client:node".to_owned());
        self.principal.as_ref().map(ToString::to_string).or_else(of_node)
    }

    /// Notes an event that the client has caused.
    pub(crate) fn note_event(&self, kind: EventKind, text: impl AsRef<str>) {
        if let Ok(handle) = self.attached() {
            handle.note_request(kind, self.cause(handle), text.as_ref());
        }
    }
}

/// Each channel of a command counts as a change.
const fn changes_in(command: &MetaCommand) -> usize {
    match command {
        MetaCommand::CreateChannels { channels, .. } => channels.len(),
        MetaCommand::DeleteChannels(generations) => generations.len(),
        _ => 1,
    }
}
