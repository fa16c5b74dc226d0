//! Kafka clients name a channel by its name or UUID, but the broker works with logs. A log is identified by its
//! partition and its *generation*: a number of the channel that changes if the channel is deleted and created
//! again. This module finds the log of a partition and its leader, and checks the client's permission. It also
//! computes the leader epoch that Kafka clients see, from the raft term.

use std::sync::Arc;

use tidelog_consensus::core::GroupStatus;
use tidelog_engine::seeded;
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_node::runtime::NodeHandle;
use tidelog_state::channels::{self, ChannelState};
use tidelog_state::machine::Catalogue;
use tidelog_state::mirrors::LogMode;
use tidelog_wire::ids::{
    ChannelUuid, Generation, GroupId, LeaderEpoch, LogId, NodeId, Offset, Partition, Term,
};
use tidelog_wire::limits::CHANNEL_NAME_BYTES_MAX;

use super::Channels;
use crate::error::BrokerError;
use crate::place;

/// The topics in which Kafka keeps its own state. Tools read them, and would take an empty channel of
/// such a name for a cluster without commits or transactions.
const RESERVED_NAMES: [&str; 4] =
    ["__consumer_offsets", "__transaction_state", "__share_group_state", "__cluster_metadata"];

/// How a client names a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ChannelRef<'a> {
    /// The current channel of this name.
    Name(&'a str),
    /// The channel with this UUID. A channel that is created again gets another one.
    Uuid(ChannelUuid),
}

/// A channel and the leaders of its logs, as this node knew them at one moment.
#[derive(Debug)]
pub struct FoundChannel {
    generation: Generation,
    handle: NodeHandle,
    catalogue: Arc<Catalogue>,
    /// Sorted by raft group.
    statuses: Arc<Vec<Arc<GroupStatus>>>,
}

impl FoundChannel {
    /// Returns the log of a partition.
    ///
    /// # Errors
    /// [`BrokerError::UnknownLog`]: the channel has no such partition.
    pub fn log(&self, partition: i32) -> Result<LogId, BrokerError> {
        // No channel has as many partitions as the largest number.
        let partition = Partition(u32::try_from(partition).unwrap_or(u32::MAX));
        let log = LogId { generation: self.generation, partition };
        place::group_of(&self.catalogue, log).map(|_| log)
    }

    /// The raft group of one of its logs, and the leader of that group if this node knows it.
    pub(crate) fn group_and_leader(&self, log: LogId) -> Result<(GroupId, Option<NodeId>), BrokerError> {
        let group = place::current_group(&self.handle, &self.catalogue, log)?;
        let place = self.statuses.binary_search_by_key(&group, |status| status.group);
        Ok((group, place.ok().and_then(|place| self.statuses.get(place)?.leader)))
    }

    /// Its UUID and its number of partitions.
    #[must_use]
    pub fn id_and_partitions(&self) -> Option<(ChannelUuid, u32)> {
        self.catalogue.channel_of(self.generation).map(|channel| (channel.uuid, channel.partitions()))
    }

    /// As [`Channels::leader_epoch`].
    #[must_use]
    pub fn leader_epoch(&self, partition: Partition) -> Option<LeaderEpoch> {
        let log = LogId { generation: self.generation, partition };
        leadership(&self.handle, &self.catalogue, &self.statuses, log).map(|(epoch, _)| epoch)
    }
}

/// The leader epoch of a log, and the leader of that epoch, according to this node's replica. `statuses` are sorted by group.
fn leadership(
    handle: &NodeHandle,
    catalogue: &Catalogue,
    statuses: &[Arc<GroupStatus>],
    log: LogId,
) -> Option<(LeaderEpoch, Option<NodeId>)> {
    let channel = catalogue.channel_of(log.generation)?;
    let group = handle.readers().after_splits(channel.group(log.partition)?, log);
    let place = statuses.binary_search_by_key(&group, |status| status.group);
    // A blank replica knows no term yet.
    let status = statuses.get(place.ok()?).filter(|status| status.term.get() > 0)?;
    Some((epoch_of(channel, status.term)?, status.leader))
}

fn epoch_of(channel: &channels::Channel, term: Term) -> Option<LeaderEpoch> {
    channel.epoch_base.checked_add(i32::try_from(term.get()).ok()?).map(LeaderEpoch)
}

impl Channels<'_> {
    /// Returns the log of a partition, for a call that needs the permission `operation`.
    ///
    /// # Errors
    /// - [`BrokerError::Denied`]: the client has no permission for this name, whether such a channel
    ///   exists or not.
    /// - [`BrokerError::UnknownChannel`]: this node knows no such channel, or it is being deleted, or
    ///   the client may not see it.
    /// - [`BrokerError::UnknownLog`]: the channel has no such partition.
    pub fn find_log(
        self,
        channel: ChannelRef<'_>,
        partition: i32,
        operation: Operation,
    ) -> Result<LogId, BrokerError> {
        self.find_channel(channel, operation)?.log(partition)
    }

    /// As [`Channels::find_log`], once for all partitions of a channel that a request names.
    pub fn find_channel(
        self,
        channel: ChannelRef<'_>,
        operation: Operation,
    ) -> Result<FoundChannel, BrokerError> {
        let handle = self.context.open()?;
        let catalogue = handle.catalogue();
        match channel {
            // A request has the name once, and its answer has an error for each partition.
            ChannelRef::Name(name) if name.len() > CHANNEL_NAME_BYTES_MAX => {
                return Err(BrokerError::UnknownChannel { name: format!("({} bytes)", name.len()) });
            }
            ChannelRef::Name(name) => self.context.check_channel(operation, name)?,
            ChannelRef::Uuid(_) => self.context.check_lists()?,
        }

        let found = match channel {
            ChannelRef::Name(name) => catalogue.channel(name),
            ChannelRef::Uuid(uuid) => {
                let mut found = catalogue.channel_with(uuid);
                if seeded!(IgnoreGeneration) {
                    found = found.or_else(|| catalogue.channels().last());
                }
                found
                    .filter(|found| self.context.may(Operation::Describe, ResourceKind::Channel, &found.name))
            }
        };

        let Some(found) = found.filter(|found| found.is_live()) else {
            let name = match channel {
                ChannelRef::Name(name) => name.to_owned(),
                ChannelRef::Uuid(uuid) => uuid.to_string(),
            };
            return Err(BrokerError::UnknownChannel { name });
        };

        Ok(FoundChannel {
            generation: found.generation,
            handle: handle.clone(),
            catalogue,
            statuses: handle.group_status(),
        })
    }

    /// Whether this node knows the channel as active, and the client may see it.
    #[must_use]
    pub fn shows_channel(self, channel: ChannelRef<'_>) -> bool {
        let Ok(catalogue) = self.context.attached().map(|handle| handle.catalogue()) else { return false };
        let found = match channel {
            ChannelRef::Name(name) => catalogue.channel(name),
            ChannelRef::Uuid(uuid) => catalogue.channel_with(uuid),
        };
        found.is_some_and(|found| {
            found.state == ChannelState::Active
                && self.context.may(Operation::Describe, ResourceKind::Channel, &found.name)
        })
    }

    /// Whether the name has a valid length and only allowed characters.
    #[must_use]
    pub fn is_channel_name(name: &str) -> bool {
        channels::check_name(name).is_ok()
    }

    /// Whether no channel may have this name, although it has only allowed characters.
    #[must_use]
    pub fn is_reserved_name(name: &str) -> bool {
        RESERVED_NAMES.contains(&name)
    }

    /// Returns the name of the channel with this UUID, if this node knows it and the client may see it.
    #[must_use]
    pub fn channel_name(self, uuid: ChannelUuid) -> Option<String> {
        let name = self.context.attached().ok()?.catalogue().channel_with(uuid)?.name.clone();
        self.context.may(Operation::Describe, ResourceKind::Channel, &name).then_some(name)
    }

    /// Returns the name of the channel of `log`, if this node knows it and the client may see it.
    #[must_use]
    pub fn channel_name_of(self, log: LogId) -> Option<String> {
        self.context.check_log(Operation::Describe, log).ok()?;
        Some(self.context.attached().ok()?.catalogue().channel_of(log.generation)?.name.clone())
    }

    /// Returns the oldest offset of `log`, if this node has a replica.
    #[must_use]
    pub fn log_start(self, log: LogId) -> Option<Offset> {
        self.context.check_log(Operation::Describe, log).ok()?;
        self.context.attached().ok()?.log_start(log)
    }

    /// Whether this node's replica of `log` takes the copies of a mirror.
    #[must_use]
    pub fn is_mirrored(self, log: LogId) -> bool {
        self.context.attached().is_ok_and(|handle| handle.readers().mode(log) == Some(LogMode::Mirrored))
    }

    /// Returns the current leader epoch of `log`. `None` if this node has no replica of the log.
    #[must_use]
    pub fn leader_epoch(self, log: LogId) -> Option<LeaderEpoch> {
        self.context.check_log(Operation::Describe, log).ok()?;
        let handle = self.context.attached().ok()?;
        leadership(handle, &handle.catalogue(), &handle.group_status(), log).map(|(epoch, _)| epoch)
    }

    /// As [`Channels::leader_epoch`], with the leader of that epoch if this node knows it. A node without a replica repeats
    /// what the leader has last told it, because a client that knows an epoch may ignore a leader without one.
    #[must_use]
    pub fn leadership(self, log: LogId) -> Option<(LeaderEpoch, Option<NodeId>)> {
        self.context.check_log(Operation::Describe, log).ok()?;
        let handle = self.context.attached().ok()?;
        let catalogue = handle.catalogue();
        leadership(handle, &catalogue, &handle.group_status(), log).or_else(|| {
            let (term, leader) = handle.remote_leader(place::current_group(handle, &catalogue, log).ok()?)?;
            Some((epoch_of(catalogue.channel_of(log.generation)?, term)?, Some(leader)))
        })
    }

    /// Checks the permission to create a channel. As in Kafka, a rule for the cluster is enough. Nobody
    /// may create a channel with a reserved name.
    pub fn check_creation(self, name: &str) -> Result<(), BrokerError> {
        if Self::is_reserved_name(name) {
            return Err(BrokerError::ReservedName { name: name.to_owned() });
        }
        if self.context.names_audit_log(name) {
            return Err(self.context.protect_audit_log());
        }
        if self.context.may_create(name) {
            return Ok(());
        }
        self.context.check_channel(Operation::Create, name)
    }
}
