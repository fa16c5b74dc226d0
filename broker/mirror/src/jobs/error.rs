//! The commands `mirror verify`, `mirror copy-tail` and `mirror failback` run their long parts as *jobs* on the
//! nodes. These are the reasons why a job does not end with `ok`. Each reason gives the job one of three
//! outcomes: the clusters differ, the work is behind, or the job has failed.
//!
//! The message about a log usually does not name its partition, because the report around the message does.

use tidelog_broker::BrokerError;
use tidelog_messages::protocol::{ErrorReply, JobOutcome, MIRROR_PROBLEMS_MAX, Retry};
use tidelog_wire::codes::Coded;

use crate::source::SourceError;
use crate::sync::problem::Problem;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
pub(crate) enum JobError {
    #[error(
        "E2570 the copy differs at offset {offset}: {what}; before a promotion, replace it with `tidelog mirror recopy --topics`"
    )]
    Differs { offset: u64, what: String },
    #[error(
        "E2571 {what}: `tidelog mirror status` shows the cause; verify again when the mirror has caught up"
    )]
    Behind { what: String },
    #[error("E2572 {what}: see `tidelog mirror status` and `tidelog mirror plan`")]
    OtherState { what: String },
    #[error("E2573 cannot read {side} at offset {offset}: {why}; check that side, and repeat the command")]
    Unreadable { side: String, offset: u64, why: String },
    #[error("E2574 there is no {what}: `tidelog mirror status` lists the mirrors and their channels")]
    Gone { what: String },
    #[error(
        "E2575 mirror `{name}` has no promoted channel, and so no tail; nothing was copied: to save what its source lacks of \
         halted or read-only channels, use --prefix"
    )]
    NoTail { name: String },
    #[error("E2576 the tail is copied up to offset {end}, but {why}, and repeat the command")]
    TailOpen { end: u64, why: &'static str },
    #[error("E2577 topic `{topic}` of `{to}` cannot take the tail: {why}")]
    Destination { to: String, topic: String, why: String },
    #[error(
        "E2578 the offset of {kind} `{group}` is not set to {offset}: {why}; stop its members there, and repeat the command"
    )]
    GroupNotMoved { kind: &'static str, group: String, offset: i64, why: String },
    #[error(
        "E2579 the source has the offsets {end} to {last} behind the promotion point, and this cluster does not have all \
         their records: stop the source's producers, and save these records"
    )]
    BehindPromotion { end: u64, last: u64 },
    #[error(
        "E2528 the destination may lack records or tombstones of the tail below offset {below}: this cluster had removed them \
         before the copy; all others have arrived, so decide whether the clients can do without them"
    )]
    TailRemoved { below: u64 },
    #[error(
        "E2583 the source has deleted this topic since it was copied, so only this cluster has the records below offset {below}; \
         the tail has arrived: let the clients read those records here, trim them, and repeat the command"
    )]
    TopicReplaced { below: u64 },
    #[error(
        "E2584 {kind} `{group}` {what} here, so its offsets may still change: stop its clients, and repeat the command"
    )]
    GroupActive { kind: &'static str, group: String, what: &'static str },
    #[error(
        "E2585 the source allows {principal} to {operation} `{name}`, and this cluster {here}: withdraw that at the source or allow \
         it here, and repeat the command"
    )]
    Revived { principal: String, operation: &'static str, name: String, here: String },
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Unprotected(Problem),
    #[error(transparent)]
    Local(#[from] ErrorReply),
}

impl From<BrokerError> for JobError {
    fn from(error: BrokerError) -> Self {
        Self::Local(error.reply())
    }
}

impl JobError {
    /// Whether the job should begin again, perhaps on a new leader.
    pub(crate) fn needs_another_node(&self) -> bool {
        matches!(self, Self::Local(reply) if reply.retry != Retry::Never)
    }

    pub(crate) fn reply(self) -> ErrorReply {
        if let Self::Local(reply) = self { reply } else { crate::refused(self) }
    }

    /// Makes this error a part of a result.
    pub(crate) fn add_to(&self, outcome: &mut JobOutcome, messages: &mut Vec<String>) {
        let own = match self {
            Self::Differs { .. } | Self::OtherState { .. } | Self::Revived { .. } | Self::Unprotected(_) => {
                JobOutcome::Different
            }
            Self::Behind { .. }
            | Self::TailOpen { .. }
            | Self::BehindPromotion { .. }
            | Self::GroupActive { .. } => JobOutcome::Behind,
            Self::Unreadable { .. }
            | Self::Gone { .. }
            | Self::NoTail { .. }
            | Self::TailRemoved { .. }
            | Self::TopicReplaced { .. }
            | Self::Destination { .. }
            | Self::GroupNotMoved { .. }
            | Self::Source(_)
            | Self::Local(_) => JobOutcome::Failed,
        };

        // The cause of the outcome comes first.
        messages.insert(if own > *outcome { 0 } else { messages.len() }, self.to_string());
        messages.truncate(MIRROR_PROBLEMS_MAX);
        *outcome = own.max(*outcome);
    }
}
