//! **One holder**: a lock ends only for a reason, and its holder can rely on it until then.
//!
//! The reasons are an acknowledgement of its holder, the end of its time, the end of its session, and for a session a new
//! leader. A clean close is no failure. The checker knows when a node began each request, and a timer cannot start before that. So it computes the
//! earliest moment at which a lock may expire, and at which a back-off may end.
//!
//! All times are those of a correct clock, in milliseconds.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_messages::protocol::{AcknowledgeType, FailureReport};
use tidelog_state::queues::{Holder, UnfinishedRecord};
use tidelog_wire::ids::{LogId, NodeId, Offset, Term};

use super::Moment;
use crate::coverage::CoverageEvent;
use crate::settings::ShareGroup;

/// One committed delivery of a record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lock {
    pub(super) holder: Holder,
    /// The term of its entry.
    pub(super) term: Term,
    /// The record under this lock.
    pub(super) record: UnfinishedRecord,
    /// The begin of its take, or of its last confirmed renewal. `None` until a node has responded with the record.
    pub(super) since_ms: Option<i64>,
}

/// What the end of a lock does to its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Accepts,
    Rejects,
    /// The record waits for `pause_ms`, counted from `from_ms` at the earliest.
    Fails {
        from_ms: i64,
        pause_ms: i64,
    },
    /// The record has not failed.
    Returns,
}

/// What the holders have said and done.
#[derive(Debug, Default)]
pub(crate) struct Holders {
    /// Each acknowledgement that a node has begun, with the time.
    said: BTreeMap<(Holder, LogId, Offset), Vec<(AcknowledgeType, i64)>>,
    /// The session of each connection that has got records.
    pub(super) sessions: BTreeMap<u64, Holder>,
    ended: BTreeSet<Holder>,
    /// The sessions that a node has begun to close.
    closing: BTreeSet<Holder>,
    /// What a native worker reports for the records of one take.
    pub(super) reports: BTreeMap<(Holder, LogId), FailureReport>,
}

impl Holders {
    /// The holder of a request: its token, or else the session of its connection.
    pub(crate) fn of(&self, token: Option<u64>, connection: u64) -> Option<Holder> {
        token.map(Holder::Worker).or_else(|| self.sessions.get(&connection).copied())
    }

    /// A node begins an acknowledgement.
    pub(crate) fn says(
        &mut self,
        holder: Holder,
        log: LogId,
        kinds: &[(Offset, AcknowledgeType)],
        report: Option<&FailureReport>,
        now_ms: i64,
    ) {
        self.reports.extend(report.map(|report| ((holder, log), report.clone())));
        for (offset, kind) in kinds {
            self.said.entry((holder, log, *offset)).or_default().push((*kind, now_ms));
        }
    }

    /// The session of a connection ends.
    pub(crate) fn ends_session(&mut self, connection: u64) {
        self.ended.extend(self.sessions.remove(&connection));
    }

    /// A node begins to close the session of a connection. If the connection ends first, the session is lost.
    pub(crate) fn closes_session(&mut self, connection: u64) {
        self.closing.extend(self.sessions.get(&connection));
    }

    /// It has closed the session, so that can no longer fail a record.
    pub(crate) fn closed_session(&mut self, connection: u64) {
        self.sessions.remove(&connection);
    }

    /// The reasons for which an entry of `term` may end `lock` now. `backoff_ms` is that of the group for its failure.
    pub(super) fn reasons(
        &self,
        log: LogId,
        offset: Offset,
        lock: &Lock,
        group: &ShareGroup,
        backoff_ms: i64,
        Moment { term, now_ms, .. }: Moment,
    ) -> Vec<(Effect, CoverageEvent)> {
        let fails = |from_ms| Effect::Fails { from_ms, pause_ms: backoff_ms };
        let said = self.said.get(&(lock.holder, log, offset)).into_iter().flatten();
        let said = said.filter_map(|&(kind, from_ms)| match kind {
            AcknowledgeType::Accept => Some((Effect::Accepts, CoverageEvent::RecordAccepted)),
            AcknowledgeType::Reject => Some((Effect::Rejects, CoverageEvent::RecordRejected)),
            AcknowledgeType::Release { delay_ms } => {
                let pause_ms = delay_ms.map_or(backoff_ms, i64::from);
                Some((Effect::Fails { from_ms, pause_ms }, CoverageEvent::RecordReleased))
            }
            AcknowledgeType::Return => Some((Effect::Returns, CoverageEvent::RecordReturned)),
            AcknowledgeType::Renew => None,
        });

        let Some(since_ms) = lock.since_ms else {
            // No worker has the record. A session may still acknowledge an earlier delivery of it.
            return [(Effect::Returns, CoverageEvent::DeliveryLost), (fails(0), CoverageEvent::DeliveryLost)]
                .into_iter()
                .chain(said)
                .collect();
        };

        let end_ms = since_ms + group.lock_ms;
        let has_ended = self.ended.contains(&lock.holder);
        // With an order per key, the worker may still run, so only its time ends the lock.
        let is_lost = matches!(lock.holder, Holder::Session(_)) && !group.orders_by_key;
        let others = [
            self.closing.contains(&lock.holder).then_some((Effect::Returns, CoverageEvent::SessionClosed)),
            has_ended.then(|| (fails(since_ms), CoverageEvent::SessionEnded)),
            (now_ms >= end_ms).then(|| (fails(end_ms), CoverageEvent::LockExpired)),
            (is_lost && (has_ended || term != lock.term))
                .then_some((Effect::Returns, CoverageEvent::SessionLost)),
        ];
        said.chain(others.into_iter().flatten()).collect()
    }
}

/// How far the time of the cluster was ahead on the nodes. It lags if answers are late or clocks are missing, and a
/// back-off that begins then is shorter.
#[derive(Debug, Default)]
pub(crate) struct ClusterTimes {
    current: BTreeMap<NodeId, i64>,
    /// Earlier errors, each with the time until which it held.
    earlier: Vec<(i64, i64)>,
}

impl ClusterTimes {
    pub(crate) fn is_ahead(&mut self, node: NodeId, ahead_ms: i64, now_ms: i64) {
        let before = self.current.insert(node, ahead_ms).filter(|before| *before != ahead_ms);
        self.earlier.extend(before.map(|before| (now_ms, before)));
    }

    /// The lowest error from `from_ms` on.
    pub(super) fn lowest(&self, from_ms: i64) -> i64 {
        let earlier = self.earlier.iter().rev().take_while(|(until_ms, _)| *until_ms >= from_ms);
        earlier.map(|(_, ahead_ms)| ahead_ms).chain(self.current.values()).copied().min().unwrap_or(0)
    }
}
