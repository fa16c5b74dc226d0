//! An operator wants more or fewer replicas of an existing channel. This module makes that change, and
//! reports its progress.
//!
//! The change is one entry in the meta group. The cluster then splits raft groups and moves replicas by
//! itself. Meanwhile the channel is under-replicated, and a client that has permissions only for the channel
//! must not be able to cause that. So the change also needs the permission `alter` for the cluster, as in
//! Kafka.

use tidelog_messages::access::Operation;
use tidelog_messages::protocol::ReplicaProgress;
use tidelog_node::placement;
use tidelog_state::channels::settings::Setting;
use tidelog_state::channels::{Channel, ChannelChange};
use tidelog_state::cluster::{GroupPlacement, Replication};
use tidelog_state::command::{MetaCommand, items};
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::Generation;

use super::Channels;
use super::settings::{existing, majority};
use crate::error::{BrokerError, invalid_request, not_ready};

impl Channels<'_> {
    /// Sets the number of replicas, on the leader of the meta group. Returns once that is committed.
    pub(crate) async fn set_replicas(
        self,
        name: &str,
        asked: Option<Generation>,
        count: u32,
    ) -> Result<(), BrokerError> {
        self.context.check_channel(Operation::Alter, name)?;
        let catalogue = self.context.confirmed_catalogue(Operation::Alter).await?;
        let channel = existing(&catalogue, name)?;
        let generation = super::check_generation(asked, channel.generation)?;
        let refused = |reason: &str| Err(invalid_request!("`{name}` cannot get {count} replicas: {reason}"));
        if ![1, 3, 5].contains(&count) {
            return refused("allowed are 1, 3 and 5");
        }

        let promised = catalogue.settings(channel).number(Setting::MinInsyncReplicas);
        if count < catalogue.copies(channel) && promised > i64::from(majority(count)) {
            return refused("lower its `min.insync.replicas` first");
        }
        if let Some(reason) =
            placement::refuse_replicas(&catalogue, channel, count, &self.context.open()?.loads())
        {
            return refused(&reason.to_string());
        }

        let change = ChannelChange::Replicas { count };
        self.context.change_catalogue(MetaCommand::ChangeChannel { generation, change }).await.map(drop)
    }

    /// Counts the partitions that have the channel's number of replicas. An old catalogue could call a new change complete,
    /// so this needs a majority.
    pub(crate) async fn replica_progress(self, name: &str) -> Result<ReplicaProgress, BrokerError> {
        self.context.check_channel(Operation::Describe, name)?;
        if !self.context.catch_up_catalogue().await {
            return Err(not_ready!("the meta group"));
        }

        let catalogue = self.context.open()?.catalogue();
        let channel = existing(&catalogue, name)?;
        let replicas = catalogue.copies(channel);
        let is_done =
            |group: &GroupPlacement| placement::is_settled(group) && group.replicas.len() == items(replicas);
        let done = channel.logs().map(|(_, group)| u32::from(catalogue.group(group).is_some_and(is_done)));
        Ok(ReplicaProgress { replicas, partitions: channel.partitions(), partitions_done: done.sum() })
    }
}

/// The number of replicas on which a setting may rely: the intended one, or fewer while new ones are being copied.
pub(super) fn assured(catalogue: &Catalogue, channel: &Channel) -> u32 {
    let intended = catalogue.copies(channel);
    if catalogue.replication(channel) == Replication::Auto {
        return intended;
    }

    let groups = channel.logs().filter_map(|(_, group)| catalogue.group(group));
    let voters = groups.filter_map(|known| Some(known.reported.as_ref()?.voters.len().min(known.voters())));
    voters.filter_map(|count| u32::try_from(count).ok()).fold(intended, u32::min)
}
