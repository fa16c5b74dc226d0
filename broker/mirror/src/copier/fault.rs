//! The reasons why the copier cannot copy a partition, and when each reason *halts* the log. A halted log keeps
//! its records, but copies nothing more until an operator acts.
//!
//! One bad answer may come from a broker that lags behind its cluster, or may be damaged on the way. So most
//! faults halt a log only if every attempt has met them for some time. Two faults halt it at once: the source
//! has other records than the copy, or the outcome of a transaction may be lost. Faults that pass by
//! themselves, such as a lost connection, never halt it.

use std::time::Duration;

use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{ChannelUuid, Offset};

use crate::source::SourceError;

/// Why a copy does not advance. The copy keeps its records in each case.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the message of each variant describes it")]
pub enum Fault {
    #[error(
        "E2520 the source has other records than the copy, which ends at offset {end}: {evidence}; keep the copy with \
         `tidelog mirror failover`, or replace it with `tidelog mirror recopy`"
    )]
    Diverged { end: Offset, evidence: String },
    #[error(
        "E2521 the source ends at offset {found}, expected at least {end}, where the copy ends: the source has lost \
         records; keep the copy with `tidelog mirror failover`, or replace it with `tidelog mirror recopy`"
    )]
    Truncated { end: Offset, found: Offset, may_be_deposed: bool },
    #[error(
        "E2522 the source no longer has this topic or partition: keep the copy with `tidelog mirror failover`, or remove \
         it with `tidelog channel delete`"
    )]
    Deleted,
    #[error(
        "E2523 the topic has the id {found} at the source, expected {expected}: it was deleted and created again; keep \
         the copy with `tidelog mirror failover`, or replace it with `tidelog mirror recopy`"
    )]
    Recreated { expected: ChannelUuid, found: ChannelUuid },
    #[error(
        "E2524 cannot copy the source's batch at offset {offset}: {problem}; repair it or delete it at the source, and \
         run `tidelog mirror resume`"
    )]
    BadBatch { offset: Offset, problem: String },
    #[error(
        "E2525 compaction may have removed the outcome of the transaction at offset {first}: the source lacks offset \
         {missing}, and the copy is more than half of `delete.retention.ms` behind; run `tidelog mirror recopy`"
    )]
    OutcomeMissed { first: Offset, missing: Offset },
    #[error("E2526 this cluster does not store the copy at the moment, and the mirror retries: {cause}")]
    NotStored { cause: String },
    #[error(
        "E2527 the source lacks offset {offset}, which the copy has, and its topic is not compacted: it is another log; \
         keep the copy with `tidelog mirror failover`, or replace it with `tidelog mirror recopy`"
    )]
    Thinned { offset: Offset },
    #[error(transparent)]
    Source(Box<SourceError>),
}

impl From<SourceError> for Fault {
    fn from(error: SourceError) -> Self {
        Self::Source(Box::new(error))
    }
}

impl Fault {
    pub(super) fn not_stored(cause: impl std::fmt::Display) -> Self {
        Self::NotStored { cause: cause.to_string() }
    }

    /// For how long each attempt must end with this fault before the log halts. `None` if it never does.
    pub(super) fn patience(&self) -> Option<Duration> {
        let seconds = match self {
            Self::Diverged { .. } | Self::OutcomeMissed { .. } => 0,
            // The damage may have happened on the way.
            Self::BadBatch { .. } => 1,
            Self::Source(error) if matches!(**error, SourceError::OtherCluster { .. }) => 1,
            // The broker that has answered may be behind its cluster.
            Self::Deleted | Self::Recreated { .. } | Self::Truncated { may_be_deposed: false, .. } => 5,
            Self::Truncated { may_be_deposed: true, .. } => 60,
            // A new `cleanup.policy` may not be copied yet.
            Self::Thinned { .. } => 15,
            Self::NotStored { .. } | Self::Source(_) => return None,
        };
        Some(Duration::from_secs(seconds))
    }

    /// Whether the batch of one partition may have spoiled a whole response, for example by its size.
    pub(super) fn may_spoil_responses(&self) -> bool {
        matches!(self, Self::BadBatch { .. })
            || matches!(self, Self::Source(error) if matches!(**error, SourceError::Malformed { .. }))
    }
}
