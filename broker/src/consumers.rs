//! The stored part of consumer groups: which node coordinates a group, and its committed offsets.
//!
//! The leader of the raft group that stores a consumer group coordinates it. So it knows the offsets,
//! and no second election is needed. Consensus decides which raft group that is
//! ([`Catalogue::consumer_home`]).
//!
//! The members are known only to the coordinator in the Kafka front-end. The requests of tools come
//! through other front-ends, so the broker passes them on ([`ConsumerCoordinator`]).
//!
//! The coordinator uses the node's own broker, and checks the permissions of its clients itself
//! ([`Broker::check`]). On the broker of a client, its calls need the permission to change the cluster.
//!
//! Not here: the members themselves (`crate::kafka::groups`).

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use tidelog_consensus::apply::{Catalogue, ConsumerState};
use tidelog_consensus::core::ProposeError;
use tidelog_consensus::entry::{Command, ConsumerCommand, METADATA_BYTES_MAX};
use tidelog_consensus::outcome::{Outcome, Refusal};
use tidelog_consensus::runtime::NodeHandle;
use tidelog_wire::access::{Operation, ResourceKind};
use tidelog_wire::ids::{GroupId, LogId, NodeId, Term};
use tidelog_wire::protocol::{Answer, ConsumerRequest, OFFSETS_PER_REQUEST_MAX};

use super::{Broker, BrokerError, Later, place, read_barrier};

/// The raft group that stores a consumer group, and the term in which this node leads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConsumerHome {
    /// The raft group.
    pub group: GroupId,
    /// The term in which this node leads it.
    pub term: Term,
}

/// Knows the members of the consumer groups that this node coordinates.
pub trait ConsumerCoordinator: Send + Sync {
    /// Carries out a request of a tool. This node leads `home`, which stores the consumer group.
    fn answer(
        self: Arc<Self>,
        home: ConsumerHome,
        request: ConsumerRequest,
    ) -> Later<Result<Answer, BrokerError>>;
}

impl Broker {
    /// Passes requests of tools about consumer groups to `coordinator` from now on. A second call
    /// changes nothing.
    pub fn attach_coordinator(&self, coordinator: Weak<dyn ConsumerCoordinator>) {
        if self.shared.coordinator.set(coordinator).is_err() {
            tracing::warn!("a broker was given a coordinator of consumer groups twice");
        }
    }

    /// Carries out a request of a tool about consumer groups.
    ///
    /// # Errors
    /// [`BrokerError`]: only the coordinator of a consumer group answers;
    /// [`BrokerError::ConsumersActive`]: its offsets cannot be changed now.
    pub async fn consumers(&self, request: ConsumerRequest) -> Result<Answer, BrokerError> {
        self.check_request(&request)?;
        let home = match &request {
            ConsumerRequest::List { stored_by } => {
                let handle = self.open()?;
                if !handle.catalogue().consumer_homes().any(|home| home == *stored_by) {
                    return Ok(Answer::ConsumerGroups(Vec::new()));
                }
                self.led_home(handle, *stored_by)?
            }
            ConsumerRequest::SetOffsets { name, offsets } => {
                self.check_logs_exist(offsets.iter().map(|(log, _)| *log))?;
                self.home_of(name)?
            }
            ConsumerRequest::AddCommits { name, commits } => {
                if commits.iter().any(|commit| commit.metadata.len() > METADATA_BYTES_MAX) {
                    let reason = format!("the metadata of a commit has more than {METADATA_BYTES_MAX} bytes");
                    return Err(BrokerError::InvalidRequest { reason });
                }
                self.check_logs_exist(commits.iter().map(|commit| commit.log))?;
                self.home_of(name)?
            }
            ConsumerRequest::Describe { name } | ConsumerRequest::Delete { name } => self.home_of(name)?,
        };
        let Some(coordinator) = self.shared.coordinator.get().and_then(Weak::upgrade) else {
            let reason = format!(
                "node {} serves no Kafka clients: set `kafka.listen` on every node",
                self.shared.node
            );
            return Err(BrokerError::InvalidRequest { reason });
        };
        let mut answer = coordinator.answer(home, request).await?;
        if let Answer::ConsumerGroups(groups) = &mut answer {
            groups.retain(|group| self.may_see_group(&group.name));
        }
        Ok(answer)
    }

    /// Checks the logs for which a request has offsets, and their number.
    fn check_logs_exist(&self, mut logs: impl ExactSizeIterator<Item = LogId>) -> Result<(), BrokerError> {
        if logs.len() > OFFSETS_PER_REQUEST_MAX {
            let reason = format!("{} offsets, at most {OFFSETS_PER_REQUEST_MAX} are allowed", logs.len());
            return Err(BrokerError::InvalidRequest { reason });
        }
        let catalogue = self.open()?.catalogue();
        logs.try_for_each(|log| place::group_of(&catalogue, log).map(drop))
    }

    fn check_request(&self, request: &ConsumerRequest) -> Result<(), BrokerError> {
        let check = |operation, name: &str| self.check(operation, ResourceKind::ConsumerGroup, name);
        match request {
            // The list leaves out the groups that the client may not see.
            ConsumerRequest::List { .. } => self.check_lists(),
            ConsumerRequest::Describe { name } => check(Operation::Describe, name),
            ConsumerRequest::Delete { name } => check(Operation::Delete, name),
            ConsumerRequest::SetOffsets { name, offsets } => {
                check(Operation::Read, name)?;
                offsets.iter().try_for_each(|(log, _)| self.check_log(Operation::Read, *log))
            }
            ConsumerRequest::AddCommits { name, commits } => {
                check(Operation::Read, name)?;
                commits.iter().try_for_each(|commit| self.check_log(Operation::Read, commit.log))
            }
        }
    }

    /// Whether a list shows this consumer group to the client. As in Kafka, the permission to see the
    /// cluster is enough.
    pub fn may_see_group(&self, name: &str) -> bool {
        self.may(Operation::Describe, ResourceKind::Cluster, "")
            || self.may(Operation::Describe, ResourceKind::ConsumerGroup, name)
    }

    /// The node that coordinates the consumer group `name`.
    pub fn consumer_coordinator(&self, name: &str) -> Result<NodeId, BrokerError> {
        self.check(Operation::Describe, ResourceKind::ConsumerGroup, name)?;
        let handle = self.open()?;
        let catalogue = handle.catalogue();
        let group = home_of(&catalogue, name)?;
        let leader = match handle.status(group) {
            Some(_) => handle.reported_leader(group),
            // As in `Broker::add_expected_leaders`.
            None => place::expected_leaders(handle).remove(&group),
        };
        leader.ok_or_else(|| ProposeError::NoLeader { group }.into())
    }

    /// The home of the consumer group `name`, which this node must lead.
    ///
    /// # Errors
    /// - [`ProposeError::NotLeader`], [`ProposeError::NoLeader`]: this is not the coordinator.
    /// - [`BrokerError::NotReady`]: it will be the coordinator shortly.
    pub fn consumer_home(&self, name: &str) -> Result<ConsumerHome, BrokerError> {
        self.check_cluster(Operation::Alter)?;
        self.home_of(name)
    }

    fn home_of(&self, name: &str) -> Result<ConsumerHome, BrokerError> {
        let handle = self.open()?;
        self.led_home(handle, home_of(&handle.catalogue(), name)?)
    }

    /// The home in `group`, which this node must lead.
    fn led_home(&self, handle: &NodeHandle, group: GroupId) -> Result<ConsumerHome, BrokerError> {
        self.check_leads(handle, group)?;
        let status = handle.status(group).filter(|status| status.serves);
        let status = status.ok_or_else(|| BrokerError::NotReady { what: format!("group {group}") })?;
        Ok(ConsumerHome { group, term: status.term })
    }

    /// All homes that this node leads.
    pub fn consumer_homes(&self) -> BTreeSet<ConsumerHome> {
        let handle = self.check_cluster(Operation::Alter).and_then(|()| self.open());
        let Ok(handle) = handle else { return BTreeSet::new() };
        let homes: BTreeSet<GroupId> = handle.catalogue().consumer_homes().collect();
        let statuses = handle.group_status();
        let led = statuses.iter().filter(|status| status.serves && homes.contains(&status.group));
        led.map(|status| ConsumerHome { group: status.group, term: status.term }).collect()
    }

    /// The catalogue as applied here. It tells which topics the logs of committed offsets have.
    pub fn consumer_catalogue(&self) -> Result<Arc<Catalogue>, BrokerError> {
        self.check_cluster(Operation::Alter)?;
        Ok(self.open()?.catalogue())
    }

    /// Returns what `read` returns for the consumer groups of `home`, as applied here. Changes that
    /// are under way are not included.
    pub fn read_applied_consumers<T>(
        &self,
        home: ConsumerHome,
        read: impl FnOnce(&ConsumerState) -> T,
    ) -> Result<T, BrokerError> {
        self.check_cluster(Operation::Alter)?;
        let group = home.group;
        let groups = self.open()?.consumer_groups(group);
        Ok(groups.ok_or_else(|| BrokerError::NotReady { what: format!("group {group}") })?.read(read))
    }

    /// As [`Broker::read_applied_consumers`], after every change that was acknowledged before the
    /// call.
    pub async fn read_consumers<T>(
        &self,
        home: ConsumerHome,
        read: impl FnOnce(&ConsumerState) -> T,
    ) -> Result<T, BrokerError> {
        read_barrier(self.open()?, home.group, self.shared.limits.request).await?;
        self.read_applied_consumers(home, read)
    }

    /// Proposes a change of consumer groups before it returns. The future waits for the result: a
    /// refusal, or nothing.
    ///
    /// The future fails with [`BrokerError`]. Except for [`ProposeError::MayHaveCommitted`], nothing
    /// was changed.
    pub fn change_consumers(
        &self,
        home: ConsumerHome,
        command: ConsumerCommand,
    ) -> Later<Result<Result<(), Refusal>, BrokerError>> {
        let (group, within) = (home.group, self.shared.limits.request);
        let command = Command::Consumers(command);
        let handle = self.check_cluster(Operation::Alter).and_then(|()| self.open());
        let proposed = handle.map(|handle| handle.submit(group, command, within));
        Box::pin(async move {
            match proposed?.await? {
                Outcome::ConsumersChanged => Ok(Ok(())),
                Outcome::Refused(refusal) => Ok(Err(refusal)),
                outcome => Err(BrokerError::unexpected(&outcome)),
            }
        })
    }
}

fn home_of(catalogue: &Catalogue, name: &str) -> Result<GroupId, BrokerError> {
    let lost = || BrokerError::NotReady { what: format!("a raft group for consumer group `{name}`") };
    catalogue.consumer_home(name).ok_or_else(lost)
}
