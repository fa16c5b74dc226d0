//! The errors of requests that create a mirror, copy its channels anew (`recopy`), or make them writable
//! (`promote`, `failover`), and the warnings in a mirror's status.
//!
//! Not here: refusals of the meta group (`tidelog_state::mirrors`), and the errors in `source::error`,
//! `copier::fault`, `sync::problem` and `jobs::error`.

use std::fmt::Display;

use tidelog_messages::protocol::{ErrorCode, ErrorReply, MirrorProblem, Retry};
use tidelog_state::mirrors::GAP_MAX;
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{NodeId, Offset, Partition};

use crate::source::SourceError;

/// A `place` is a text from [`place`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
pub(crate) enum MirrorError {
    #[error(
        "E2501 source `{name}` has the id of this cluster, expected another one; nothing was changed: correct `bootstrap.servers` in \
         {name}.properties, and give each cluster a certificate authority of its own"
    )]
    OwnCluster { name: String },
    #[error(
        "E2502 no channel of mirror `{name}` matches `{pattern}`; nothing was changed: `tidelog mirror status {name}` lists them"
    )]
    NoMatch { name: String, pattern: String },
    #[error(
        "E2503 channel `{channel}` is not adopted, because {reason}; it stays read-only: save its own records with `tidelog mirror \
         copy-tail --prefix`, then replace it with `tidelog mirror recopy --topics {channel}`"
    )]
    NotAdopted { channel: String, reason: String },
    #[error(
        "E2504 the source does not show the topic `{channel}` that was copied, so its channel stays as it is: check the permissions of the \
         mirror's user; if the topic is gone, keep its records with `tidelog mirror failover --topics {channel}`, or delete the channel"
    )]
    NotAtSource { channel: String },
    #[error(
        "E2505 topic `{topic}` has {expected} partitions at the source, and the mirror copies {found}: wait for the mirror to create \
         them; if it does not, `tidelog mirror status` has the reason"
    )]
    NotCopied { topic: String, found: usize, expected: usize },
    #[error(
        "E2506 {place} ends at offset {end}, and its source at {source_end}: stop all writes at the source, and let the copy catch up"
    )]
    OtherEnd { place: String, end: Offset, source_end: i64 },
    #[error(
        "E2507 {place} has an open transaction: let its producer end it at the source, or wait for its timeout there"
    )]
    OpenTransaction { place: String },
    #[error(
        "E2508 no leader has reported about {place}, so its state is unknown: if this lasts, run `tidelog health`"
    )]
    NotReported { place: String },
    #[error(
        "E2509 {place} is unproven: compaction at the source may have removed tombstones, or the evidence of lost records: run \
         `tidelog mirror verify`, and `tidelog mirror recopy` if that finds a difference"
    )]
    Unproven { place: String },
    #[error("E2510 mirror `{name}` is paused: continue with `tidelog mirror resume {name}`")]
    Paused { name: String },
    #[error(
        "E2511 ends, group offsets or settings at the source of `{name}` have changed between two checks: stop all its producers and \
         consumers, and repeat the command"
    )]
    NotQuiet { name: String },
    #[error(
        "E2512 the copy of {what} has not been complete for at least {seconds} s, so a failover would lose more than usual: remove the \
         other problems in `tidelog mirror status`, or raise the mirror's rate"
    )]
    Behind { what: String, seconds: u64 },
    #[error(
        "E2513 {place}: the source has the offsets {from}..{to}, which were not copied{}: stop all writes there, save these records \
         as docs/operations/standby.md shows, and then delete the mirror",
        reused.map(|first| format!("; this cluster uses the offsets {first}..{to} for its own records")).unwrap_or_default()
    )]
    SourceWritten { place: String, from: Offset, to: Offset, reused: Option<Offset> },
    #[error(
        "E2514 topic `{topic}` has records at the source in a partition that was not promoted, because it is new or was created again: \
         stop all writes there, save these records, and then delete the mirror"
    )]
    LeftBehind { topic: String },
    #[error(
        "E2515 a gap of {gap} offsets, allowed are at most {GAP_MAX}; nothing was changed: choose a smaller one"
    )]
    GapTooLarge { gap: u64 },
    #[error(
        "E2516 channel `{channel}` is not read-only on all partitions, or has an open transaction; nothing was changed: run `tidelog \
         channel configure {channel} --read-only`, let its transactions end, and repeat the command"
    )]
    StillWritten { channel: String },
    #[error(
        "E2517 mirror `{name}` runs, but node {node} has not retried its halted copies: repeat the command; cause: {cause}"
    )]
    NotRetried { name: String, node: NodeId, cause: String },
    #[error(
        "E2518 {place} may have acknowledged records that no other cluster has; nothing was deleted: save them with `tidelog mirror \
         copy-tail {name} --to {name} --prefix lost.`, or give them up with --accept-loss"
    )]
    NotSaved { name: String, place: String },
    #[error(
        "E2582 {place} ends at offset {end}, and the log of its source at {log_end}: the source may have acknowledged these records, \
         but serves them only once enough replicas have them; bring its replicas back, or lower its `min.insync.replicas`"
    )]
    AboveWatermark { place: String, end: Offset, log_end: u64 },
}

pub(crate) fn place(channel: &str, partition: Partition) -> String {
    format!("partition {partition} of `{channel}`")
}

/// The reply to a request that has changed nothing, and would fail again.
pub(crate) fn refused(error: impl Coded + Display) -> ErrorReply {
    ErrorReply::new(ErrorCode::InvalidRequest, &error, Retry::Never)
}

impl From<MirrorError> for MirrorProblem {
    fn from(error: MirrorError) -> Self {
        Self::of(error)
    }
}

impl From<MirrorError> for ErrorReply {
    fn from(error: MirrorError) -> Self {
        if matches!(error, MirrorError::NotReported { .. } | MirrorError::NotRetried { .. }) {
            return Self::new(ErrorCode::NotReady, &error, Retry::Here { after_ms: 200 });
        }
        refused(error)
    }
}

/// A client that retried would end with its own timeout, which blames this cluster.
impl From<SourceError> for ErrorReply {
    fn from(error: SourceError) -> Self {
        refused(error)
    }
}
