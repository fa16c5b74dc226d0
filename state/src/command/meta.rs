//! Changes of the catalogue: the commands in entries of the meta group.
//!
//! Every command can be repeated, because a new leader cannot know whether its predecessor's
//! proposal was committed. A command that allocates an id names what it expects, so a repeat
//! allocates nothing: a new group names its id, a new replica names its node.

use std::collections::BTreeSet;

use tidelog_wire::access::{Acl, KeysChanges, UserKeys};
use tidelog_wire::certificates::Revocation;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{
    BootEpoch, CertificateId, ChannelUuid, Generation, GroupId, Incarnation, NodeId, Offset, RaftIndex,
    ReplicaId,
};
use tidelog_wire::protocol::ArchivedAccess;
use tidelog_wire::quotas::QuotaChange;
use tidelog_wire::zones::ZONES_MAX;
use tidelog_wire::{encode_enum, encode_struct};

use super::events::{Cause, NOTES_PER_ENTRY_MAX, Note, Sender};
use super::queues::ShareChange;
use super::{Beginning, ClosedLogs, LOGS_PER_ENTRY_MAX, Setting, Settings};
use Proposer::{Leader, Member, Subject};

/// Maximum number of members of a group, in a report and in a creation.
pub const MEMBERS_MAX: usize = 1024;

/// The nodes from which the leader of the meta group accepts a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Proposer {
    /// No other node. The checks before the command need the leader's view of the cluster.
    Leader,
    /// Every member of the cluster, for its reports and for its clients.
    Member,
    /// The node that the command is about, even before it has joined.
    Subject,
}

encode_enum! {
    /// A change of the catalogue.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the commands explain the fields")]
    pub enum MetaCommand => proposer: Proposer {
        /// A node registers its identity and addresses. The first registration of a genesis node binds
        /// its replicas to its incarnation.
        1 = RegisterNode(record: NodeRecord) => Subject,
        /// A node joins the cluster, or rejoins after the loss of its data directory. In the second
        /// case all replicas of its earlier incarnation are lost, and the node gets replacements for
        /// them.
        2 = JoinNode(record: NodeRecord) => Subject,
        /// Drains a node: all its replicas move to other nodes.
        3 = DrainNode { node: NodeId } => Leader,
        /// Cancels a drain. The replicas that are still on the node stay, and the node may get new ones
        /// again.
        4 = KeepNode { node: NodeId } => Leader,
        /// Removes an empty node from the cluster.
        5 = ForgetNode { node: NodeId } => Leader,
        /// Creates a group with the next id that the catalogue will assign, and its first members on
        /// different nodes. A repeated or late command changes nothing.
        6 = CreateGroup { group: GroupId, replication: Replication, nodes: Vec<NodeId> as list MEMBERS_MAX } => Leader,
        /// Places a replica of a group on a node. If the node has one already, this changes its kind.
        7 = PlaceReplica { group: GroupId, node: NodeId, want: Want } => Leader,
        /// Removes a replica from its group.
        8 = RetireReplica { group: GroupId, replica: ReplicaId } => Leader,
        /// Replaces a replica whose log is no longer reliable. The new replica is on the same node.
        9 = ReplaceReplica { group: GroupId, lost: ReplicaId } => Subject,
        /// The actual members of a group, as its leader has applied them up to entry `index`. A report
        /// older than the known one changes nothing. `outgoing` are the voters of the old configuration
        /// during a joint one.
        10 = ReportMembers {
            group: GroupId,
            index: RaftIndex,
            voters: Vec<ReplicaId> as list MEMBERS_MAX,
            outgoing: Vec<ReplicaId> as list MEMBERS_MAX,
            learners: Vec<ReplicaId> as list MEMBERS_MAX,
        } => Member,
        /// The channels whose logs on a data group are all open, and those whose logs are all closed
        /// permanently, as the leader of the group has applied them. An open one has its number of partitions,
        /// so the report does not count for partitions that are added later. At most [`LOGS_PER_ENTRY_MAX`] of
        /// each.
        11 = ReportLogs { group: GroupId, opened: Vec<(Generation, u32)>, closed: Vec<ClosedLogs> } => Member,
        /// Creates channels, with one outcome for each. A channel takes records once all its groups
        /// have reported its logs as open. `settings` are those that differ from the defaults. At most
        /// [`LOGS_PER_ENTRY_MAX`].
        12 = CreateChannels { channels: Vec<NewChannel>, settings: Settings, start: ChannelStart } => Member,
        /// Changes a channel, which continues to take records.
        13 = ChangeChannel { generation: Generation, change: ChannelChange } => Member,
        /// Deletes channels, with one outcome for each. A name is free again once all groups of the
        /// channel have reported its logs as closed. At most [`LOGS_PER_ENTRY_MAX`].
        14 = DeleteChannels(generations: Vec<Generation> as list LOGS_PER_ENTRY_MAX) => Member,
        /// Assigns a producer id.
        15 = MintProducer => Member,
        /// Changes users, permissions, quotas or revoked certificates.
        16 = ChangeAccess(change: AccessChange) => Leader,
        /// Changes the default settings of all channels whose names have this prefix. Those in `reset`
        /// are removed, unless `set` has them.
        17 = ChangeDefaults {
            prefix: String,
            set: Settings,
            reset: Vec<Setting> as list Setting::ALL.len(),
        } => Member,
        /// Gives consumer groups to a raft group, unless they have one, and renews the claims that it has already. The
        /// new claims have a number `above` this one. At most [`LOGS_PER_ENTRY_MAX`].
        18 = ClaimConsumerGroups { group: GroupId, above: u64, names: Vec<String> } => Member,
        /// Removes the claims that still have these numbers. At most [`LOGS_PER_ENTRY_MAX`].
        19 = ForgetConsumerGroups { claims: Vec<(String, u64)> } => Member,
        /// Records the notes of one start of a node. `first` is the number of the first one. Skips those that it has
        /// recorded before, and refuses all unless the catalogue lists this start.
        20 = Record { sender: Sender, first: u64, notes: Vec<Note> as list NOTES_PER_ENTRY_MAX } => Member,
        /// Acknowledges the loss with this number. An unknown number changes nothing.
        21 = AcknowledgeLoss { number: u64 } => Member,
        /// Applies another command. If that changes something, an event says what, and who asked for it. The
        /// sender must be allowed to propose the other command.
        22 = Audited(audited: Audited) => Member,
        /// Declares a zone, so that nodes may register with it. A declared one is not an error.
        23 = AddZone { zone: String } => Leader,
        /// Removes a zone that no node is in. A missing one is not an error.
        24 = RemoveZone { zone: String } => Leader,
        /// Changes a share group, or creates it.
        25 = ChangeShareGroup { name: String, change: ShareChange } => Member,
        /// Notes that the directory with this URL has an archive of the cluster. A known one is not an error.
        26 = UseArchive { url: String } => Member,
    }
}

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
        !matches!(self.plain(), Self::CreateChannels { .. })
    }

    /// This command with its cause, if its changes are events. Otherwise this command.
    #[must_use]
    pub fn caused_by(self, cause: Cause) -> Self {
        if AUDITED.contains(&self.number()) {
            Self::Audited(Audited { cause, command: Box::new(self) })
        } else {
            self
        }
    }

    /// This command without its cause.
    #[must_use]
    pub const fn plain(&self) -> &Self {
        if let Self::Audited(audited) = self { &audited.command } else { self }
    }
}

/// The numbers of the commands that can have a cause.
const AUDITED: [u8; 11] = [3, 4, 5, 12, 13, 14, 16, 17, 21, 23, 24];

/// A command with its cause. [`MetaCommand::caused_by`] makes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Audited {
    pub(crate) cause: Cause,
    /// Never one with a cause itself.
    pub(crate) command: Box<MetaCommand>,
}

impl Field for Audited {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&self.cause).put(&*self.command);
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let cause = from.get("cause")?;
        // Checked first, so that no input can nest commands.
        if !from.left().first().is_some_and(|number| AUDITED.contains(number)) {
            return Err(MalformedField { field, problem: "not a command that can have a cause" });
        }
        Ok(Self { cause, command: Box::new(from.get("command")?) })
    }
}

encode_enum! {
    /// Where the logs of a new channel begin.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the variants explain the fields")]
    pub enum ChannelStart {
        /// Where those of the name's previous generation ended, with the names of their cursors.
        1 = Continue,
        /// At this offset. An earlier generation of the name leaves nothing.
        2 = At(offset: Offset),
        /// Where their sources begin, by partition: the records are copied from elsewhere. An earlier generation
        /// of the name leaves nothing. New records get leader epochs above `epoch_base`, which must be above
        /// those of the source.
        3 = Restored { begins: Vec<Beginning>, epoch_base: i32 },
    }
}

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

encode_enum! {
    /// The intended kind of a replica.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Want {
        /// Has a vote.
        1 = Voter,
        /// Receives the log and has no vote.
        2 = Learner,
        /// Is to leave the group.
        3 = Gone,
    }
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

impl Field for Replication {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&self.number());
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        from.get(field).map(Self::from_number)
    }
}

encode_enum! {
    /// What changes in the access to the cluster. A repeated change has no further effect.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the changes explain the fields")]
    pub enum AccessChange {
        /// Adds a user, or changes the password of an existing one.
        1 = SetUser { name: String, keys: UserKeys },
        /// Removes a user and the rules for this user alone. A missing user is not an error.
        2 = RemoveUser { name: String },
        /// Allows a principal more operations on a resource.
        3 = Allow(rule: Acl),
        /// Takes operations away from a rule. A missing rule is not an error.
        4 = Withdraw(rule: Acl),
        /// Sets or removes the keys of a user for single hash functions. A user without keys no longer exists. The
        /// rules for the name stay, because Kafka's tools remove one mechanism before they set another.
        5 = ChangeKeys { name: String, changes: KeysChanges },
        /// Revokes a certificate. One that is revoked already keeps its time and note.
        6 = Revoke { id: CertificateId, revocation: Revocation },
        /// Undoes a revocation. A missing one is not an error.
        7 = Reinstate { id: CertificateId },
        /// Sets or removes rates of a quota. A quota without rates no longer exists.
        8 = ChangeQuota(change: QuotaChange),
        /// Adds what is missing of an item, unless somebody has removed that since the first restore.
        9 = Restore(item: ArchivedAccess),
    }
}

encode_enum! {
    /// What changes in a channel. A repeated change has no further effect.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the changes explain the fields")]
    pub enum ChannelChange {
        /// New settings. Those in `reset` get their defaults back, unless `set` has them.
        1 = Settings { set: Settings, reset: Vec<Setting> as list Setting::ALL.len() },
        /// More partitions: their new number.
        2 = Partitions { count: u32 },
    }
}

/// The identity and addresses of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRecord {
    /// The node.
    pub node: NodeId,
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// Counts the starts of the node. The catalogue refuses a record with a lower boot epoch than
    /// it knows.
    pub boot_epoch: BootEpoch,
    /// Chosen at random by the process. Distinguishes two processes that report the same boot
    /// epoch.
    pub session: u64,
    /// Address of the native protocol, `host:port`.
    pub native: String,
    /// Address of the Kafka protocol, if the node serves it.
    pub kafka: Option<String>,
    /// Address of the admin HTTP server.
    pub admin: String,
    /// Address for other nodes.
    pub peer: String,
    /// Release that the node runs.
    pub version: String,
    /// The newest apply version that this release supports, see [`crate::apply::APPLY_VERSION`].
    pub apply_version_max: u16,
    /// Its zone. The catalogue refuses one that is not declared.
    pub zone: Option<String>,
    /// The zones in its configuration. The first founder with such a list declares them for the cluster.
    pub zones: BTreeSet<String>,
}

encode_struct!(NodeRecord {
    node,
    incarnation,
    boot_epoch,
    session,
    native,
    kafka,
    admin,
    peer,
    version,
    apply_version_max,
    zone,
    zones: set ZONES_MAX,
});
