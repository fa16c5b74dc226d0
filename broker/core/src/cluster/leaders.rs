//! After a restart, a node may lead fewer raft groups than it should. A client can ask any node to move the
//! leaders to their preferred nodes, which the placement chooses to spread the load. For each raft group, this
//! node does the following:
//!
//! 1. It asks the preferred node whether it leads. This node may have no replica of the raft group, and so
//!    may not know.
//! 2. If the preferred node does not lead, this node asks the leader to transfer the leadership.
//! 3. It asks the preferred node again, because another replica may have won the election.
//!
//! A leadership transfer is an ordinary raft election, so it cannot lose an acknowledged record (section 3.10
//! of [Ongaro's thesis](https://github.com/ongardie/dissertation)). The cluster makes the same moves without
//! a request, once the preferred node has kept up for a while.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::EventKind;
use tidelog_messages::protocol::Request;
use tidelog_node::placement;
use tidelog_state::channels::Channel;
use tidelog_state::cluster::{GroupPlacement, Replication};
use tidelog_state::command::items;
use tidelog_wire::ids::{GroupId, NodeId};

use super::ClusterAdmin;
use crate::error::{BrokerError, invalid_request};

/// Hand-overs at a time. Each takes one of the few turns for requests to other nodes.
const HAND_OVERS_MAX: usize = 2;

/// The result of [`ClusterAdmin::elect_preferred`] for one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Election {
    /// The preferred node has taken over.
    Done,
    /// It was the leader already.
    NotNeeded,
    /// It has not taken over, for this reason.
    Unavailable(String),
    /// The time has passed. It may still take over.
    TimedOut,
}

/// The raft group that stores a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionGroup {
    /// Its id.
    pub group: GroupId,
    /// Whether its channel is to have another number of replicas than the catalogue wants for the group so far.
    pub awaits_plan: bool,
}

impl ClusterAdmin<'_> {
    /// The raft group of each partition, by the name of its channel. Has all channels that take records, also
    /// those that the client may not see otherwise.
    pub async fn partition_groups(self) -> Result<BTreeMap<String, Vec<PartitionGroup>>, BrokerError> {
        let catalogue = self.context.confirmed_catalogue(Operation::Describe).await?;
        let live = catalogue.channels().filter(|channel| channel.is_live());
        let groups = |channel: &Channel| {
            let replication = catalogue.replication(channel);
            let differs = |known: &GroupPlacement| matches!(replication, Replication::Fixed(copies) if known.voters() != items(copies));
            let partition = |(_, group)| PartitionGroup {
                group,
                awaits_plan: catalogue.group(group).is_some_and(differs),
            };
            channel.logs().map(partition).collect()
        };
        Ok(live.map(|channel| (channel.name.clone(), groups(channel))).collect())
    }

    /// Hands each of `groups` over to its preferred leader. Returns a result for each, `within` this time.
    pub async fn elect_preferred(
        self,
        groups: BTreeSet<GroupId>,
        within: Duration,
    ) -> Result<BTreeMap<GroupId, Election>, BrokerError> {
        let effects = self.context.effects();
        let deadline = self.context.effects().after(within);
        let preferred =
            placement::preferred_leaders(&*self.context.confirmed_catalogue(Operation::Alter).await?);
        let elections = stream::iter(groups).map(|group| {
            let to = preferred.get(&group).copied();
            async move {
                if effects.has_passed(deadline) {
                    return (group, Election::TimedOut);
                }

                let elected = effects.by(deadline, Box::pin(self.elect(group, to))).await;
                (group, elected.unwrap_or(Election::TimedOut))
            }
        });
        Ok(elections.buffer_unordered(HAND_OVERS_MAX).collect().await)
    }

    async fn elect(self, group: GroupId, preferred: Option<NodeId>) -> Election {
        let Some(to) = preferred else {
            return Election::Unavailable(format!("raft group {group} has no voter on an active node"));
        };
        if !self.context.connected().contains(&to) {
            return Election::Unavailable(format!("the preferred leader, node {to}, is not connected"));
        }

        // For its target, this request only checks that it leads.
        let transfer = || Request::TransferLeader { group, to };
        if self.forwarder.call_node(to, transfer()).await.is_ok() {
            return Election::NotNeeded;
        }

        let handed = self.forwarder.route(transfer(), Bytes::new()).await;
        match (self.forwarder.call_node(to, transfer()).await, handed) {
            (Ok(_), _) => Election::Done,
            (Err(_), Err(error)) | (Err(error), Ok(_)) => Election::Unavailable(format!(
                "the preferred leader, node {to}, has not taken over: {}",
                error.message
            )),
        }
    }

    /// Hands the leadership of `group` over to node `to`. Returns once another node leads, or at once
    /// if `to` is this node.
    ///
    /// # Errors
    /// [`BrokerError`]; the leader may have changed all the same.
    pub async fn transfer_leader(self, group: GroupId, to: NodeId) -> Result<(), BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        let handle = self.context.open()?;
        // A node without a replica of the group knows no leader either, so the catalogue decides
        // whether there is such a group.
        if handle.catalogue().group(group).is_none() {
            return Err(invalid_request!("there is no raft group {group}"));
        }

        // An election may have moved the leadership there already.
        if to == self.context.node() {
            return self.context.check_leads(handle, group);
        }
        handle.transfer(group, Some(to), self.context.limits().request).await?;
        self.context
            .record_move(EventKind::Leader, format!("handed raft group {group} over to node {to}"))
            .await;
        Ok(())
    }
}
