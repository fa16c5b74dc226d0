//! Mirrors: copies of another cluster's topics, with the same offsets.
//!
//! Each request is one bounded step, and only nodes reach a source. A request names a source only by the name of its
//! file on the nodes, so no client chooses an address or sees a secret.

use std::fmt::Display;

use bincode::{Decode, Encode};
use serde::Serialize;
use tidelog_wire::codes::{Code, Coded};
use tidelog_wire::ids::{ChannelUuid, Generation, LogId, Offset, TimestampMs};
use tidelog_wire::{encode_enum, encode_struct};

use super::consumers::Commit;
use super::health::AffectedPartitions;
use super::mirror_jobs::{JobProgress, MirrorJob};
use super::mirror_plans::{PlanOmission, PlanVerdict};
use crate::access::Acl;
use crate::enum_table::enum_table;

/// Most patterns in one list.
pub const MIRROR_PATTERNS_MAX: usize = 256;
/// Most problems that an answer lists for one mirror.
pub const MIRROR_PROBLEMS_MAX: usize = 100;
/// How many offsets a failover leaves unused, unless the operator chooses another number.
pub const FAILOVER_GAP: u64 = 1_000_000;

/// A request about mirrors. Any node answers, unless the comment says otherwise. `topics` are patterns, and an empty
/// list selects all channels of the mirror. Add new variants at the end only, because their order is the encoding.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the comments of the requests explain the fields")]
pub enum MirrorRequest {
    /// Returns the state of one mirror, or of all. With `partitions`, it lists those of the selected channels.
    Status { name: Option<String>, topics: Vec<String>, partitions: bool },
    /// Returns the copies that the answering node leads. With `confirmed`, only after a read barrier of their groups.
    Copies { name: Option<String>, confirmed: bool },
    /// Returns what `Create` would do, and what would go wrong.
    Plan { name: String, spec: MirrorSpec, adopt: bool },
    /// Connects from the answering node to each broker of a source, which must have this cluster id.
    Probe { name: String, cluster_id: String },
    /// Runs the plan, and creates the mirror unless that forbids it. With `adopt`, the mirror continues read-only
    /// channels whose last records the source has.
    Create { name: String, spec: MirrorSpec, adopt: bool },
    /// Compares the last batches of those read-only logs that the answering node leads with a source.
    Compare { name: String, cluster_id: String, logs: Vec<LogId> },
    /// Stops copying, or continues.
    Pause { name: String, paused: bool },
    /// Has the halted copies that the answering node leads try again, if an operator can remove the cause of their halt.
    Retry { name: String },
    /// Deletes channels, so that the mirror copies them anew. Without `topics`, only those that are halted or unproven.
    /// Without `accept_loss`, it refuses channels whose own records `copy-tail` has not saved.
    Recopy { name: String, topics: Vec<String>, accept_loss: bool },
    /// Removes a mirror. Channels that it still follows stay, and are read-only.
    Delete { name: String },
    /// Checks that nothing would be left behind. If the source is also as it was `seen` by an earlier answer, makes the
    /// channels writable. The leader of the meta group answers.
    Promote { name: String, topics: Vec<String>, seen: Option<u64> },
    /// Returns what a failover would lose. With `accept_loss`, makes the channels writable.
    Failover { name: String, topics: Vec<String>, gap: u64, accept_loss: bool },
    /// Creates a paused mirror that follows restored channels, each with the id of its topic at the source.
    /// It had promoted the `released` names, and granted the `rules`.
    Restore {
        name: String,
        spec: MirrorSpec,
        cluster_id: String,
        channels: Vec<(Generation, ChannelUuid)>,
        released: Vec<String>,
        rules: Vec<Acl>,
    },
    /// Follows `Restore` for each log. Its leader answers.
    RestoreCopy(RestoredCopy),
    /// Starts a part of `verify` or `copy-tail`, or asks for its result.
    Job { name: String, job: MirrorJob },
    /// Returns how far `copy-tail` has come in those logs that the answering node leads, after a read barrier.
    Tails { logs: Vec<LogId> },
}

impl MirrorRequest {
    /// Whether the request changes something.
    #[must_use]
    pub const fn has_side_effects(&self) -> bool {
        !self.only_describes()
            && !matches!(
                self,
                Self::Plan { .. }
                    | Self::Probe { .. }
                    | Self::Compare { .. }
                    | Self::Tails { .. }
                    | Self::Failover { accept_loss: false, .. }
            )
    }

    /// Whether a client may send the request again if its outcome is unknown.
    #[must_use]
    pub const fn is_repeatable(&self) -> bool {
        !matches!(self, Self::Recopy { .. })
    }

    /// Whether `describe` on the cluster is enough. All other requests use the login of a source or change a mirror,
    /// and need `alter`.
    #[must_use]
    pub const fn only_describes(&self) -> bool {
        matches!(self, Self::Status { .. } | Self::Copies { .. })
    }
}

/// How far `copy-tail` has come in a log.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TailInfo {
    /// The log.
    pub log: LogId,
    /// Its end. `None` if clients of this cluster can still move it.
    pub end: Option<Offset>,
    /// Whether it may have records that the source of its mirror never had.
    pub has_own_records: bool,
    /// The cursors of `copy-tail`.
    pub cursors: Vec<(String, Offset)>,
}

/// What a restored log had known about its source.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RestoredCopy {
    /// The log.
    pub log: LogId,
    /// The last known end of the source.
    pub source_end: Offset,
    /// With the records below that end, it has everything that the source had at this time.
    pub complete_at: Option<TimestampMs>,
    /// Whether it needs a verification.
    pub is_unproven: bool,
    /// The number of the error code, and the reason, if it was halted.
    pub halt: Option<(u16, String)>,
}

/// The answer to a [`MirrorRequest`]. Add new variants at the end only, because their order is the encoding.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the comments of the answers explain the fields")]
pub enum MirrorAnswer {
    /// To `Status`, ordered by name.
    Status(Vec<MirrorStatus>),
    /// To `Copies`.
    Copies(NodeCopies),
    /// To `Plan`.
    Plan(Box<MirrorPlan>),
    /// To `Probe`: what has failed, and the free disk space of the node.
    Probed { problems: Vec<MirrorProblem>, free_bytes: u64 },
    /// To `Compare`: each log, and why the source does not continue it.
    Compared(Vec<(LogId, Option<String>)>),
    /// To `Create`.
    Created(Box<MirrorCreation>),
    /// To `Pause`, `Retry`, `Delete` and `Restore`: the channels that the request concerned.
    Changed { channels: Vec<String> },
    /// To `Promote`: what would be left behind, and how many more problems there are. No channel became writable.
    Obstacles { problems: Vec<MirrorProblem>, more: u64 },
    /// To `Promote`: nothing would be left behind now. `seen` is a hash of the source's ends and group offsets.
    Quiet { seen: u64 },
    /// To `Promote` and `Failover`: the selected channels, each with its [`Promotion`]. Without `accept_loss`, that is
    /// what a failover would store.
    Promoted(Box<MirrorStatus>),
    /// To `Job`.
    Job(JobProgress),
    /// To `ConsumerRequest::Commits`: each commit, and whether a mirror has copied it.
    Commits(Vec<(Commit, bool)>),
    /// To `Tails`.
    Tails(Vec<TailInfo>),
    /// To `Promote`: as `Quiet`, but these groups still have members at the source. No channel became writable.
    OnlyMembers { seen: u64, problems: Vec<MirrorProblem>, more: u64 },
    /// To `Recopy`: the deleted channels, and why it has kept other ones.
    Recopied { channels: Vec<String>, kept: Vec<MirrorProblem> },
}

/// What a mirror copies. In a pattern, `*` stands for any text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MirrorSpec {
    /// Patterns of topics. Only a pattern that begins with `__` matches such a name.
    pub topics: Vec<String>,
    /// Patterns of the groups whose offsets it copies.
    pub groups: Vec<String>,
    /// Whether it copies ACLs.
    pub acls: bool,
    /// Most bytes per second that the cluster fetches.
    pub rate: Option<u64>,
}

impl MirrorSpec {
    /// Whether a pattern matches this topic.
    #[must_use]
    pub fn has_topic(&self, name: &str) -> bool {
        let may = |pattern: &&String| !name.starts_with("__") || pattern.starts_with("__");
        self.topics.iter().filter(may).any(|pattern| matches_pattern(pattern, name))
    }

    /// Whether a pattern matches this group.
    #[must_use]
    pub fn has_group(&self, name: &str) -> bool {
        self.groups.iter().any(|pattern| matches_pattern(pattern, name))
    }
}

/// Whether `name` is `pattern` with any text in the place of each `*`.
#[must_use]
pub fn matches_pattern(pattern: &str, name: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == name };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let Some(inner) = name.strip_prefix(first).and_then(|name| name.strip_suffix(last)) else { return false };
    middle.split('*').try_fold(inner, |left, part| Some(left.split_once(part)?.1)).is_some()
}

/// Something that is wrong, or would go wrong.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MirrorProblem {
    /// Its error code.
    #[serde(serialize_with = "text_or_empty")]
    #[cfg_attr(feature = "schema", schemars(with = "String"))]
    pub code: Option<Code>,
    /// Place, cause and next step, without the code.
    pub message: String,
}

impl MirrorProblem {
    /// The problem of an error.
    #[must_use]
    pub fn of(error: impl Coded + Display) -> Self {
        let code = error.code();
        let text = error.to_string();
        let message = code.map_or(text.as_str(), |code| code.rest_of(&text));
        Self { code, message: message.to_owned() }
    }
}

/// JSON has an empty text for a problem without a code.
fn text_or_empty<S: serde::Serializer>(code: &Option<Code>, serializer: S) -> Result<S::Ok, S::Error> {
    code.map(String::from).unwrap_or_default().serialize(serializer)
}

impl Coded for MirrorProblem {
    fn code(&self) -> Option<Code> {
        self.code
    }
}

impl Display for MirrorProblem {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.code {
            Some(code) => write!(out, "{code} {}", self.message),
            None => out.write_str(&self.message),
        }
    }
}

/// The result of [`MirrorRequest::Create`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MirrorCreation {
    /// Whether the mirror exists now. If not, the plan says why.
    pub created: bool,
    /// The plan.
    pub plan: MirrorPlan,
    /// The existing channels that the mirror continues.
    pub adopted: Vec<String>,
    /// Why it does not continue other read-only channels. They stay as they are.
    pub not_adopted: Vec<MirrorProblem>,
}

enum_table! {
    /// What a mirror does.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
    #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
    #[serde(rename_all = "snake_case")]
    pub enum MirrorState {
        /// It copies all matching topics, except promoted ones.
        Following => "following",
        /// It copies nothing until an operator resumes it.
        Paused => "paused",
        /// All its channels are writable. It only watches the source.
        Promoted => "promoted",
    }

    /// The name for people, and in JSON.
    pub const fn name(self);
}

enum_table! {
    /// The state of a copy, from the best to the worst.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
    #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
    #[serde(rename_all = "snake_case")]
    pub enum CopyState {
        /// It is writable.
        Promoted => "promoted",
        /// It has been complete, and follows the source.
        Following => "following",
        /// Its promotion is decided, but it has not reported that it is writable.
        Promoting => "promoting",
        /// It has never been complete.
        CatchingUp => "catching_up",
        /// Its mirror is paused.
        Paused => "paused",
        /// The last attempt has failed, and its leader tries again.
        Retrying => "retrying",
        /// No leader has reported about it.
        Unknown => "unknown",
        /// The source may have compacted away something that it needs.
        Unproven => "unproven",
        /// It cannot continue.
        Halted => "halted",
    }

    /// The name for people, and in JSON.
    pub const fn name(self);

    /// All states.
    pub const ALL: [Self; 9];
}

/// The state of a mirror in the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MirrorStatus {
    /// Its name, which is also that of its source.
    pub name: String,
    /// What it copies.
    pub spec: MirrorSpec,
    /// The cluster id of its source.
    pub cluster_id: String,
    /// What it does.
    pub state: MirrorState,
    /// The time of the cluster at this answer.
    pub time: TimestampMs,
    /// All selected channels together.
    pub lag: MirrorLag,
    /// When it last compared topics, settings and group offsets with the source. `None` if that is unknown.
    pub synced_at: Option<TimestampMs>,
    /// When it last looked for records behind a promotion at the source. `None` if that is unknown.
    pub watched_at: Option<TimestampMs>,
    /// The selected channels, by name.
    pub channels: Vec<MirroredChannelStatus>,
    /// What needs an operator. Each kind occurs at most once.
    pub concerns: Vec<MirrorConcern>,
    /// The causes, the worst first. At most [`MIRROR_PROBLEMS_MAX`].
    pub problems: Vec<MirrorProblem>,
}

/// How far copies are behind their source. A value is `None` if it is unknown for any copy that is not promoted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MirrorLag {
    /// The worst state.
    pub state: CopyState,
    /// The offsets that are missing up to the source's ends.
    pub offsets: Option<u64>,
    /// The copies have everything that the source had at this time.
    pub complete_at: Option<TimestampMs>,
    /// The time since then, in milliseconds.
    pub ms: Option<u64>,
}

/// A channel of a mirror.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MirroredChannelStatus {
    /// Its name.
    pub name: String,
    /// Its generation.
    pub generation: Generation,
    /// Its number of partitions.
    pub partitions: u32,
    /// All its partitions together.
    pub lag: MirrorLag,
    /// The copies whose leaders have answered, if the request asks for partitions.
    pub copies: Vec<CopyInfo>,
    /// How it became writable. That lists its logs only if the request asks for partitions.
    pub promotion: Option<Promotion>,
}

/// Partitions of a mirror that need an operator.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MirrorConcern {
    /// What is wrong.
    pub kind: MirrorConcernKind,
    /// The partitions. Empty if it is about topics that only the source has.
    pub affected: AffectedPartitions,
    /// The first few causes.
    pub problems: Vec<MirrorProblem>,
}

/// What is wrong with partitions of a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum MirrorConcernKind {
    /// The source has records behind the promotion point.
    SourceWritten,
    /// They cannot continue.
    Halted,
    /// The source may have compacted away something that they need.
    Unproven,
    /// They have not been complete for 5 minutes, whatever the cause.
    Behind,
}

/// What one node knows about mirrors.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct NodeCopies {
    /// The mirrored logs that it leads.
    pub logs: Vec<CopyInfo>,
    /// Why they are halted or retrying. Lists only the first ones of each mirror.
    pub problems: Vec<(LogId, MirrorProblem)>,
    /// The comparisons with each source, if it leads the meta group.
    pub syncs: Vec<(String, SyncInfo)>,
    /// The same for the search for records behind a promotion.
    pub watches: Vec<(String, SyncInfo)>,
}

/// One mirrored log, as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CopyInfo {
    /// The log.
    pub log: LogId,
    /// Its state.
    pub state: CopyState,
    /// Its log start.
    pub start: Offset,
    /// Its log end.
    pub end: Offset,
    /// Its last stable offset.
    pub stable: Offset,
    /// Its number of open transactions.
    pub open_transactions: u32,
    /// The last known high watermark of the source.
    pub source_end: Option<Offset>,
    /// It has everything that the source had at this time.
    pub complete_at: Option<TimestampMs>,
}

/// The state of a task that regularly compares a mirror with its source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SyncInfo {
    /// The beginning of its last complete round.
    pub synced_at: Option<TimestampMs>,
    /// What its last round could not do.
    pub problems: Vec<MirrorProblem>,
}

enum_table! {
    /// What is known about the source at a promotion.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
    #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
    #[serde(rename_all = "snake_case")]
    pub enum PromotionKind {
        /// The copy was complete, and the source refused all writes.
        Fenced => "fenced",
        /// The copy was complete, and nobody wrote to the source for a while.
        Quiet => "quiet",
        /// The source was not asked.
        Failover => "failover",
    }

    /// The name for people, and in JSON.
    pub const fn name(self);
}

/// How a mirrored channel became writable. The catalogue stores it until the mirror is deleted.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Promotion {
    /// What is known about the source.
    pub kind: PromotionKind,
    /// The time of the decision.
    pub time: TimestampMs,
    /// How many offsets stay unused above the source's last known end.
    pub gap: u64,
    /// Its logs, by partition.
    pub logs: Vec<PromotedLog>,
}

/// One log of a [`Promotion`]. The offsets from `end` to `source_end` are known to be missing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PromotedLog {
    /// The promotion point: the end of the copied records. Final once the log is writable. `None` if it is unknown.
    pub end: Option<Offset>,
    /// The offset of the first new record. `None` until the log has reported that it is writable.
    pub first_new: Option<Offset>,
    /// The last known end of the source.
    pub source_end: Option<Offset>,
    /// Records that the source took after this time may be missing. `None`: the copy is not known to have been complete.
    pub complete_at: Option<TimestampMs>,
    /// The number of open transactions that were aborted. The source may have committed them.
    pub aborted: u32,
    /// The end of the source, if it was later seen above `end`.
    pub source_written: Option<Offset>,
}

// The encodings in entries and checkpoints of the meta group.
encode_enum!(MirrorState { 1 = Following, 2 = Paused, 3 = Promoted });
encode_enum!(PromotionKind { 1 = Fenced, 2 = Quiet, 3 = Failover });
encode_struct! {
    MirrorSpec { topics: list MIRROR_PATTERNS_MAX, groups: list MIRROR_PATTERNS_MAX, acls, rate }
    Promotion { kind, time, gap, logs }
    PromotedLog { end, first_new, source_end, complete_at, aborted, source_written }
}

/// What a new mirror would copy, and what would go wrong.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MirrorPlan {
    /// The cluster id of the source.
    pub cluster_id: String,
    /// The addresses of its brokers.
    pub brokers: Vec<String>,
    /// The matching topics that the mirror's user may see, by name.
    pub topics: Vec<PlannedTopic>,
    /// The matching consumer groups.
    pub groups: Vec<String>,
    /// The matching share groups.
    pub share_groups: Vec<String>,
    /// The rules that the mirror would copy: principal, operations and resource.
    pub rules: Vec<String>,
    /// The disk space for all replicas of the new channels. `None` if the source does not tell its sizes.
    pub needed_bytes: Option<u64>,
    /// The free disk space of all nodes. `None` if a node does not tell.
    pub free_bytes: Option<u64>,
    /// What forbids the mirror.
    pub blockers: Vec<MirrorProblem>,
    /// What the mirror would leave out, and what cannot be known.
    pub warnings: Vec<MirrorProblem>,
    /// Whether each topic, group and user will work after a promotion. Ordered by subject and name.
    pub verdicts: Vec<PlanVerdict>,
    /// What the source has or may have, and the mirror does not copy.
    pub omitted: Vec<PlanOmission>,
}

impl MirrorPlan {
    /// Whether something forbids the mirror.
    #[must_use]
    pub const fn is_blocked(&self) -> bool {
        !self.blockers.is_empty()
    }
}

/// A topic in a [`MirrorPlan`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PlannedTopic {
    /// Its name.
    pub name: String,
    /// Its number of partitions.
    pub partitions: u32,
    /// The size of one replica on the disks of the source, if that tells it.
    pub bytes: Option<u64>,
}
