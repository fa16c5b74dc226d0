//! Changes of the catalogue: the commands in entries of the meta group.
//!
//! Every command can be repeated, because a new leader cannot know whether its predecessor's
//! proposal was committed. A command that allocates an id names what it expects, so a repeat
//! allocates nothing: a new group names its id, a new replica names its node.

use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{ChannelUuid, Generation, GroupId, NodeId, Offset, RaftIndex, ReplicaId};
use tidelog_wire::{encode_enum, encode_struct};

use super::{
    AccessChange, Beginning, ChannelChange, ClosedLogs, LOGS_PER_ENTRY_MAX, NodeRecord, Setting, Settings,
};

/// Maximum number of members of a group, in a report and in a creation.
pub const MEMBERS_MAX: usize = 1024;

/// A change of the catalogue.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the comments of the commands explain the fields")]
pub enum MetaCommand {
    /// A node registers its identity and addresses. The first registration of a genesis node binds
    /// its replicas to its incarnation.
    RegisterNode(NodeRecord),
    /// A node joins the cluster, or rejoins after the loss of its data directory. In the second
    /// case all replicas of its earlier incarnation are lost, and the node gets replacements for
    /// them.
    JoinNode(NodeRecord),
    /// Drains a node: all its replicas move to other nodes.
    DrainNode { node: NodeId },
    /// Cancels a drain. The replicas that are still on the node stay, and the node may get new ones
    /// again.
    KeepNode { node: NodeId },
    /// Removes an empty node from the cluster.
    ForgetNode { node: NodeId },
    /// Creates a group with the next id that the catalogue will assign, and its first members on
    /// different nodes. A repeated or late command changes nothing.
    CreateGroup { group: GroupId, replication: Replication, nodes: Vec<NodeId> },
    /// Places a replica of a group on a node. If the node has one already, this changes its kind.
    PlaceReplica { group: GroupId, node: NodeId, want: Want },
    /// Removes a replica from its group.
    RetireReplica { group: GroupId, replica: ReplicaId },
    /// Replaces a replica whose log is no longer reliable. The new replica is on the same node.
    ReplaceReplica { group: GroupId, lost: ReplicaId },
    /// The actual members of a group, as its leader has applied them up to entry `index`. A report
    /// older than the known one changes nothing. `outgoing` are the voters of the old configuration
    /// during a joint one.
    ReportMembers {
        group: GroupId,
        index: RaftIndex,
        voters: Vec<ReplicaId>,
        outgoing: Vec<ReplicaId>,
        learners: Vec<ReplicaId>,
    },
    /// The channels whose logs on a data group are all open, and those whose logs are all closed
    /// permanently, as the leader of the group has applied them. An open one has its number of partitions,
    /// so the report does not count for partitions that are added later. At most [`LOGS_PER_ENTRY_MAX`] of
    /// each.
    ReportLogs { group: GroupId, opened: Vec<(Generation, u32)>, closed: Vec<ClosedLogs> },
    /// Creates channels, with one outcome for each. A channel takes records once all its groups
    /// have reported its logs as open. `settings` are those that differ from the defaults. At most
    /// [`LOGS_PER_ENTRY_MAX`].
    CreateChannels { channels: Vec<NewChannel>, settings: Settings, start: ChannelStart },
    /// Changes a channel, which continues to take records.
    ChangeChannel { generation: Generation, change: ChannelChange },
    /// Deletes channels, with one outcome for each. A name is free again once all groups of the
    /// channel have reported its logs as closed. At most [`LOGS_PER_ENTRY_MAX`].
    DeleteChannels(Vec<Generation>),
    /// Assigns a producer id.
    MintProducer,
    /// Changes users or permissions.
    ChangeAccess(AccessChange),
    /// Changes the default settings of all channels whose names have this prefix. Those in `reset`
    /// are removed, unless `set` has them.
    ChangeDefaults { beginning: String, set: Settings, reset: Vec<Setting> },
    /// Gives consumer groups to a raft group, unless they have one, and renews the claims that it has already. The
    /// new claims have a number `above` this one. At most [`LOGS_PER_ENTRY_MAX`].
    ClaimConsumerGroups { group: GroupId, above: u64, names: Vec<String> },
    /// Removes the claims that still have these numbers. At most [`LOGS_PER_ENTRY_MAX`].
    ForgetConsumerGroups { claims: Vec<(String, u64)> },
}

encode_enum!(MetaCommand {
    1 = RegisterNode(record),
    2 = JoinNode(record),
    3 = DrainNode { node },
    4 = KeepNode { node },
    5 = ForgetNode { node },
    6 = CreateGroup { group, replication, nodes: list MEMBERS_MAX },
    7 = PlaceReplica { group, node, want },
    8 = RetireReplica { group, replica },
    9 = ReplaceReplica { group, lost },
    10 = ReportMembers {
        group,
        index,
        voters: list MEMBERS_MAX,
        outgoing: list MEMBERS_MAX,
        learners: list MEMBERS_MAX,
    },
    11 = ReportLogs { group, opened: list LOGS_PER_ENTRY_MAX, closed: list LOGS_PER_ENTRY_MAX },
    12 = CreateChannels { channels, settings, start },
    13 = ChangeChannel { generation, change },
    14 = DeleteChannels(generations),
    15 = MintProducer,
    16 = ChangeAccess(change),
    17 = ChangeDefaults { beginning, set, reset: list Setting::ALL.len() },
    18 = ClaimConsumerGroups { group, above, names },
    19 = ForgetConsumerGroups { claims },
});

impl MetaCommand {
    /// Creates channels with the default settings, which continue their names.
    #[must_use]
    pub const fn create(channels: Vec<NewChannel>) -> Self {
        Self::CreateChannels { channels, settings: Settings::new(), start: ChannelStart::Continue }
    }

    /// Whether the command may be sent again if its outcome is unknown. A creation may not: somebody may have
    /// deleted the channel since. Changes and deletions name a generation, so they never reach a newer channel.
    #[must_use]
    pub const fn is_repeatable(&self) -> bool {
        !matches!(self, Self::CreateChannels { .. })
    }
}

/// Where the logs of a new channel begin.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the comments of the variants explain the fields")]
pub enum ChannelStart {
    /// Where those of the name's previous generation ended, with the names of their cursors.
    Continue,
    /// At this offset. An earlier generation of the name leaves nothing.
    At(Offset),
    /// Where their sources begin, by partition: the records are copied from elsewhere. An earlier generation
    /// of the name leaves nothing. New records get leader epochs above `epoch_base`, which must be above
    /// those of the source.
    Restored { begins: Vec<Beginning>, epoch_base: i32 },
}

encode_enum!(ChannelStart { 1 = Continue, 2 = At(offset), 3 = Restored { begins, epoch_base } });

/// The settings of a channel to create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewChannel {
    /// 1 to 249 of `A-Z a-z 0-9 . _ -`, neither `.` nor `..`.
    pub name: String,
    /// Chosen at random by the proposer.
    pub uuid: ChannelUuid,
    /// Number of partitions, at least 1.
    pub partitions: u32,
    /// Number of copies of each log. `None`: the cluster decides.
    pub replicas: Option<u32>,
    /// Size at which a segment is sealed, in bytes.
    pub segment_bytes: u64,
}

encode_struct!(NewChannel { name, uuid, partitions, replicas, segment_bytes });

/// The number of copies of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Replication {
    /// As many as the number of nodes allows, at most three.
    Auto,
    /// This number of voters: an odd number. [`Replication::fixed`] rounds up.
    Fixed(u32),
}

/// The intended kind of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Want {
    /// Has a vote.
    Voter,
    /// Receives the log and has no vote.
    Learner,
    /// Is to leave the group.
    Gone,
}

impl Replication {
    /// This number of voters, rounded up to an odd number.
    #[must_use]
    pub const fn fixed(replicas: u32) -> Self {
        Self::Fixed(replicas | 1)
    }

    /// The number in entries and checkpoints; 0 is `Auto`.
    pub(crate) const fn number(self) -> u32 {
        match self {
            Self::Auto => 0,
            Self::Fixed(copies) => copies,
        }
    }

    pub(crate) const fn from_number(number: u32) -> Self {
        match number {
            0 => Self::Auto,
            copies => Self::Fixed(copies),
        }
    }
}

encode_enum!(Want { 1 = Voter, 2 = Learner, 3 = Gone });

impl Field for Replication {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&self.number());
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        from.get(field).map(Self::from_number)
    }
}
