//! The parts of `mirror verify`, `copy-tail` and `failback` that one node does.
//!
//! A job may take hours, and a request must not. So the first request starts the job, and each equal one waits a moment
//! for its result. The node drops a job for which nobody asks any more. Each job can begin again on another node.

use bincode::{Decode, Encode};
use serde::Serialize;
use tidelog_wire::ids::{LogId, NodeId, Offset};

/// Starts a job, or asks for its result.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct MirrorJob {
    /// Differs for each run of a command, so that no run gets the result of an earlier one.
    pub run: u64,
    /// What to do.
    pub work: MirrorWork,
}

/// What a job does. The leader of the log starts a job that names one, and any node the others. Add new variants at the
/// end only, because their order is the encoding.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum MirrorWork {
    /// Lists the channels of the mirror.
    Channels,
    /// Compares a log with its partition at the source.
    VerifyLog(LogId),
    /// Compares topics, settings, groups and ACLs.
    VerifyRest,
    /// Lists the channels that have a tail, and creates the topics and partitions that the destination lacks.
    PrepareTail(TailDestination),
    /// Produces the tail of a log, and translates the offsets of its groups.
    CopyTail(LogId, TailDestination),
    /// Checks that the clients of the promoted channels can return to the source. Takes 10 s.
    CheckFailback,
}

/// Where `copy-tail` writes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct TailDestination {
    /// The name of a source.
    pub to: String,
    /// Comes before the name of each channel. May be empty.
    pub prefix: String,
}

/// How far a job is.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum JobProgress {
    /// Ask this node again.
    Running(NodeId),
    /// The names of channels, each with its logs.
    Channels(Vec<(String, Vec<LogId>)>),
    /// The result for a log.
    Log(LogResult),
    /// The results for everything else.
    Checks(Vec<MirrorCheck>),
}

/// How a job has ended, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum JobOutcome {
    /// Everything is equal, or copied.
    Ok,
    /// Nothing is wrong so far, but a part is not copied yet.
    Behind,
    /// An error has ended the job, so nothing is proven.
    Failed,
    /// The two sides differ.
    Different,
}

/// What a job has found or done in one log.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LogResult {
    /// How the job has ended.
    pub outcome: JobOutcome,
    /// The first offset that it covers.
    pub start: Offset,
    /// The offset after the last one that it covers, or that of the first difference.
    pub end: Offset,
    /// The records that were equal, or that the destination has got in this run and earlier ones.
    pub records: u64,
    /// The groups whose offsets `copy-tail` has translated.
    pub groups: u64,
    /// Causes and next steps. With [`JobOutcome::Ok`], they are remarks.
    pub messages: Vec<String>,
}

/// The comparison of something other than records.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MirrorCheck {
    /// Such as `topics`, `settings`, `groups` or `acls`.
    pub subject: String,
    /// How the comparison has ended.
    pub outcome: JobOutcome,
    /// How many things it has compared.
    pub compared: u64,
    /// Causes and next steps. With [`JobOutcome::Ok`], they are remarks.
    pub messages: Vec<String>,
}
