//! Changes of the catalogue (the cluster's metadata): the commands in the entries of its raft group, the
//! *meta group*.
//!
//! A new leader cannot know whether the proposal of its predecessor was committed, and proposes the command
//! again. So a repetition must do no harm. For example, the command for a new raft group names its id, and
//! the command for a new replica names its node. A repetition then creates nothing.
//!
//! There are two exceptions. Each `MintProducer` assigns another id, and the unused ids do no harm.
//! `CreateChannels` must not be repeated blindly, because somebody may have deleted the channel in between
//! ([`MetaCommand::is_repeatable`]).

use std::collections::{BTreeMap, BTreeSet};

use tidelog_wire::cluster_name::ClusterName;
use tidelog_wire::encode_enum;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{Generation, GroupId, NodeId, RaftIndex, ReplicaId};

use super::LOGS_PER_ENTRY_MAX;
use crate::access::AccessChange;
use crate::audit::AuditCommand;
use crate::channels::settings::{Setting, Settings};
use crate::channels::{ChannelChange, ChannelStart, ClosedLogs, NewChannel};
use crate::cluster::events::{Cause, NOTES_PER_ENTRY_MAX, Note, Sender};
use crate::cluster::scheduled_backups::ScheduledBackups;
use crate::cluster::settings::SettingsChange;
use crate::cluster::{BalanceChange, MEMBERS_MAX, NodeRecord, Replication, WantedRole};
use crate::keys::KeyChange;
use crate::mirrors::{MirrorChange, ModeReport};
use crate::queues::ShareChange;
use crate::splits::{Split, SplitPlan};
use crate::versions::AUDIT_VERSION;
use Proposer::{Leader, Member, Subject};

/// The nodes from which the leader of the meta group accepts a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proposer {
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
        1 = RegisterNode(record: NodeRecord) since 1 => Subject,
        /// A node joins the cluster, or rejoins after the loss of its data directory. In the second
        /// case all replicas of its earlier incarnation are lost, and the node gets replacements for
        /// them.
        2 = JoinNode(record: NodeRecord) since 1 => Subject,
        /// Drains a node: all its replicas move to other nodes.
        3 = DrainNode { node: NodeId } since 1 => Leader,
        /// Cancels a drain. The replicas that are still on the node stay, and the node may get new ones
        /// again.
        4 = KeepNode { node: NodeId } since 1 => Leader,
        /// Removes an empty node from the cluster.
        5 = ForgetNode { node: NodeId } since 1 => Leader,
        /// Creates a raft group with the next id that the catalogue will assign, and its first members on
        /// different nodes. A repeated or late command changes nothing.
        6 = CreateGroup {
            group: GroupId,
            replication: Replication,
            nodes: Vec<NodeId> as list MEMBERS_MAX,
        } since 1 => Leader,
        /// Places a replica of a raft group on a node. If the node has one already, this changes its kind.
        7 = PlaceReplica { group: GroupId, node: NodeId, want: WantedRole } since 1 => Leader,
        /// Removes a replica from its raft group.
        8 = RetireReplica { group: GroupId, replica: ReplicaId } since 1 => Leader,
        /// Replaces a replica whose log is no longer reliable. The new replica is on the same node.
        9 = ReplaceReplica { group: GroupId, lost: ReplicaId } since 1 => Subject,
        /// The actual members of a raft group, as its leader has applied them up to entry `index`. A report
        /// older than the known one changes nothing. `outgoing` are the voters of the old configuration
        /// during a joint one.
        10 = ReportMembers {
            group: GroupId,
            index: RaftIndex,
            voters: Vec<ReplicaId> as list MEMBERS_MAX,
            outgoing: Vec<ReplicaId> as list MEMBERS_MAX,
            learners: Vec<ReplicaId> as list MEMBERS_MAX,
        } since 1 => Member,
        /// The channels whose logs on a data group are all open, and those whose logs are all closed
        /// permanently, as the leader of the group has applied them. An open one has its number of partitions,
        /// so the report does not count for partitions that are added later. At most [`LOGS_PER_ENTRY_MAX`] of
        /// each.
        11 = ReportLogs {
            group: GroupId,
            opened: Vec<(Generation, u32)>,
            closed: Vec<ClosedLogs>,
        } since 1 => Member,
        /// Creates channels, with one outcome for each. A channel takes records once all its raft groups have
        /// reported its logs as open. `settings` are those that differ from the defaults. At most
        /// [`LOGS_PER_ENTRY_MAX`].
        12 = CreateChannels {
            channels: Vec<NewChannel>,
            settings: Settings,
            start: ChannelStart,
        } since settings.since(&[]) => Member,
        /// Changes a channel, which continues to take records.
        13 = ChangeChannel { generation: Generation, change: ChannelChange } since change.since() => Member,
        /// Deletes channels, with one outcome for each. A name is free again once all raft groups of the
        /// channel have reported its logs as closed. At most [`LOGS_PER_ENTRY_MAX`].
        14 = DeleteChannels(generations: Vec<Generation> as list LOGS_PER_ENTRY_MAX) since 1 => Member,
        /// Assigns a producer id.
        15 = MintProducer since 1 => Member,
        /// Changes users, permissions, quotas or revoked certificates.
        16 = ChangeAccess(change: AccessChange) since change.since() => Leader,
        /// Changes the default settings of all channels whose names have this prefix. Those in `reset`
        /// are removed, unless `set` has them.
        17 = ChangeDefaults {
            prefix: String,
            set: Settings,
            reset: Vec<Setting> as list Setting::ALL.len(),
        } since set.since(reset) => Member,
        /// Gives consumer groups to a raft group, unless they have one, and renews the claims that it has already. The
        /// new claims have a number `above` this one. At most [`LOGS_PER_ENTRY_MAX`].
        18 = ClaimConsumerGroups { group: GroupId, above: u64, names: Vec<String> } since 1 => Member,
        /// Removes the claims that still have these numbers. At most [`LOGS_PER_ENTRY_MAX`].
        19 = ForgetConsumerGroups { claims: Vec<(String, u64)> } since 1 => Member,
        /// Records the notes of one start of a node. `first` is the number of the first one. Skips those that it has
        /// recorded before, and refuses all unless the catalogue lists this start.
        20 = Record {
            sender: Sender,
            first: u64,
            notes: Vec<Note> as list NOTES_PER_ENTRY_MAX,
        } since if notes.iter().any(Note::has_address) { AUDIT_VERSION } else { 1 } => Member,
        /// Acknowledges the loss with this number. An unknown number changes nothing.
        21 = AcknowledgeLoss { number: u64 } since 1 => Member,
        /// Applies another command. If that changes something, an event says what, and who asked for it. The
        /// sender must be allowed to propose the other command.
        22 = Audited(audited: AuditedCommand) since audited.since() => Member,
        /// Declares a zone, so that nodes may register with it. A declared one is not an error.
        23 = AddZone { zone: String } since 1 => Leader,
        /// Removes a zone that no node is in. A missing one is not an error.
        24 = RemoveZone { zone: String } since 1 => Leader,
        /// Changes a share group, or creates it.
        25 = ChangeShareGroup { name: String, change: ShareChange } since change.since() => Member,
        /// Notes that the directory with this URL has an archive of the cluster. A known one is not an error.
        26 = UseArchive { url: String } since 2 => Member,
        /// Plans a split of a data group. The child must have the next id, so a repeated or late command is refused.
        27 = PlanSplit { group: GroupId, plan: SplitPlan } since 2 => Leader,
        /// A split that a data group has applied. Adds the child, unless it is known.
        28 = ReportSplit { group: GroupId, split: Split } since 2 => Member,
        /// Changes what operators have set for the balance.
        29 = ChangeBalance(change: BalanceChange) since 2 => Member,
        /// Chooses the leaders of these raft groups. Skips a node without a replica. From the first such
        /// command on, new partitions are spread for each channel.
        30 = PreferLeaders(leaders: BTreeMap<GroupId, NodeId>) since 2 => Leader,
        /// Places a voter on the node `to`, as the successor of `replica`. Refused while the raft group
        /// changes.
        31 = MoveReplica { group: GroupId, replica: ReplicaId, to: NodeId } since 2 => Leader,
        /// Gives a raft group the number of replicas that all its channels ask for. Its voters leave, except
        /// those that are `staying`. Supersedes an unfinished change to another number. Refused during a
        /// split.
        32 = SetReplication {
            group: GroupId,
            copies: u32,
            staying: BTreeSet<ReplicaId> as set MEMBERS_MAX,
        } since 2 => Leader,
        /// Names the cluster. With `only_first`, a cluster that has a name keeps it.
        33 = NameCluster { name: ClusterName, only_first: bool } since 2 => Member,
        /// Changes the mirror with this name and id, or creates it.
        34 = ChangeMirror { name: String, id: u64, change: Box<MirrorChange> } since 2 => Member,
        /// Logs that have the mode of their channel, as their leader has applied it. At most [`LOGS_PER_ENTRY_MAX`].
        35 = ReportModes(reports: Vec<ModeReport>) since 2 => Member,
        /// Changes the keys of encryption at rest.
        36 = ChangeKeys(change: KeyChange) since 2 => Member,
        /// Changes the cluster settings.
        37 = ChangeSettings(change: SettingsChange) since 3 => Member,
        /// Creates the audit log, or says which changes it has.
        38 = ChangeAudit(command: AuditCommand) since 3 => Member,
        /// Replaces what is known about the backups of the schedule.
        39 = ReportBackups(backups: Option<ScheduledBackups>) since 3 => Leader,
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

    /// Whether this command can have a cause.
    #[must_use]
    pub fn makes_events(&self) -> bool {
        AUDITED.contains(&self.number())
    }

    /// This command with its cause, if its changes are events. Otherwise this command.
    #[must_use]
    pub fn caused_by(self, cause: Cause) -> Self {
        if self.makes_events() {
            Self::Audited(AuditedCommand { cause, command: Box::new(self) })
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
const AUDITED: [u8; 16] = [3, 4, 5, 12, 13, 14, 16, 17, 21, 23, 24, 29, 33, 34, 36, 37];

/// A command with its cause. [`MetaCommand::caused_by`] makes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditedCommand {
    pub(crate) cause: Cause,
    /// Never one with a cause itself.
    pub(crate) command: Box<MetaCommand>,
}

/// In the place of the command's number, this byte says that the address of the client comes first.
const ADDRESS_FOLLOWS: u8 = 0;

impl AuditedCommand {
    fn since(&self) -> u16 {
        self.command.since().max(if self.cause.address.is_some() { AUDIT_VERSION } else { 1 })
    }
}

impl Field for AuditedCommand {
    fn write(&self, out: &mut FieldWriter) {
        let Cause { node, time, actor, reason, address } = &self.cause;
        out.put(node).put(time).put(actor).put(reason);
        if let Some(address) = address {
            out.put(&ADDRESS_FOLLOWS).put(address);
        }
        out.put(&*self.command);
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let mut cause = Cause {
            node: from.get("node")?,
            time: from.get("time")?,
            actor: from.get("actor")?,
            reason: from.get("reason")?,
            address: None,
        };

        if from.left().first() == Some(&ADDRESS_FOLLOWS) {
            from.only("address", ADDRESS_FOLLOWS)?;
            cause.address = Some(from.get("address")?);
        }

        // Checked first, so that no input can nest commands.
        if !from.left().first().is_some_and(|number| AUDITED.contains(number)) {
            return Err(MalformedField { field, problem: "not a command that can have a cause" });
        }
        Ok(Self { cause, command: Box::new(from.get("command")?) })
    }
}
