//! Operators want to know why transactions end: by a commit, an abort, a timeout or another cause. This
//! module counts, for the metrics, the decisions that this node has taken as the leader of a transaction
//! coordinator, the raft group that stores a transactional id.

use std::sync::atomic::{AtomicU64, Ordering};

/// Why a transaction has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Commit,
    Abort,
    Timeout,
    /// A new run of its producer has begun.
    Fenced,
    Operator,
    /// Its producer asked for a commit, but a participant was lost.
    Lost,
}

const CAUSES: [(Cause, &str); 6] = [
    (Cause::Commit, "commit"),
    (Cause::Abort, "abort"),
    (Cause::Timeout, "timeout"),
    (Cause::Fenced, "fenced"),
    (Cause::Operator, "operator"),
    (Cause::Lost, "lost"),
];

/// One counter for each cause.
#[derive(Debug, Default)]
pub(crate) struct Ends([AtomicU64; CAUSES.len()]);

impl Ends {
    pub(super) fn count(&self, cause: Cause) {
        if let Some((_, count)) = CAUSES.iter().zip(&self.0).find(|((known, _), _)| *known == cause) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The name of each cause, and its count.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        CAUSES.iter().zip(&self.0).map(|((_, name), count)| (*name, count.load(Ordering::Relaxed)))
    }
}
