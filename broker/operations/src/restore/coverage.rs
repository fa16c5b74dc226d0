//! Tells up to which offset and time a restored partition is complete, and what the archive cannot know.
//!
//! The checkpoint of a raft group names the end of each log, so a restore knows which records are lost. But a
//! stale checkpoint does not know the later records, and the restore would look complete without them. So a
//! restore of the newest state also reads the coverage reports, in which the nodes say up to which time the
//! archive has each raft group. The restore is not complete in these cases:
//!
//! - Nobody was archiving the raft group of a partition, or its newest checkpoint is gone.
//! - No checkpoint has the partition.
//! - The reports about the partition's raft group end more than 3 minutes before the loss of the cluster.
//!
//! The reports end in the same way whether all nodes were lost, or have only lost their access to the store and
//! still take records. Only the operator knows which has happened. So the cluster counts as running until now,
//! unless the operator says when it was lost.
//!
//! A backup needs no reports, because it has everything that was acknowledged before it began.
//!
//! Not here: how the nodes find the times in their reports (`tidelog_node::maintenance`).

use std::collections::BTreeSet;

use serde::Serialize;
use tidelog_archive::CurrentCheckpoint;
use tidelog_state::machine::Catalogue;
use tidelog_state::versions::COVERAGE_VERSION;
use tidelog_wire::ids::{GroupId, LogId, Offset, TimestampMs};

use super::RestoreLimit;
use super::plan::SavedLog;
use super::reading::ReadProgress;
use super::source::{Source, contents_of};

/// The reports of a cluster that archives end at most this long before its loss, in ms. They need about 45 s. The rest is for
/// an operator who knows only the minute.
const REPORTS_LAG_MS_MAX: i64 = 180_000;

/// The offset and the time up to which a restored partition is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct CoverageEnd {
    /// No record below this offset is lost.
    pub offset: Offset,
    /// No record is lost that was acknowledged before this time. `None` if the archive proves no time.
    pub time_ms: Option<TimestampMs>,
}

/// What the archive knows about the time behind the last checkpoint of a log.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tail {
    /// Whether the log could get further records.
    is_open: bool,
    /// The log had no further record before this time.
    empty_until: Option<TimestampMs>,
    /// Why the log may have got records for a long time, of which the archive has no trace.
    doubt: Option<Doubt>,
}

/// Why the archived state of a raft group or a log is not its last state.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum Doubt {
    #[error(
        "no node was archiving raft group {0}; its leader had no archive, could not reach it, or was down"
    )]
    NotArchived(GroupId),
    #[error("the store has lost the newest checkpoint of raft group {0}")]
    LostCheckpoint(GroupId),
    #[error("no archived checkpoint has this partition")]
    NoCheckpoint,
}

impl Source {
    /// The tail of a log in the newest state. `is_live` says whether the catalogue has its channel.
    pub(super) fn tail(&self, log: LogId, is_live: bool) -> Tail {
        let is_open = !self.state.closed_ends.contains_key(&log);
        let Some(group) = self.state.group_of(log).filter(|_| is_open) else { return Tail::default() };
        let is_read = |current: &CurrentCheckpoint| {
            self.read_at.get(&group).is_some_and(|read| *read >= (current.term, current.index))
        };
        let current = self.coverage.get(&group).and_then(|known| known.current).filter(is_read);
        let is_unknown = is_live && !self.state.logs.contains_key(&log);
        Tail {
            is_open: true,
            empty_until: current.map(|current| current.time),
            doubt: self.doubt(group).or(is_unknown.then_some(Doubt::NoCheckpoint)),
        }
    }

    /// The raft groups that a restore of everything needs.
    pub(super) fn all_groups(&self) -> BTreeSet<GroupId> {
        let mut groups = self.state.catalogue.as_ref().map(Catalogue::groups_in_use).unwrap_or_default();
        groups.insert(GroupId::META);
        groups
    }

    /// What a restore of everything lacks besides records.
    pub(super) fn stale_groups(&self) -> Vec<String> {
        let describe = |group| {
            self.doubt(group).map(|doubt| format!("the last changes of {}: {doubt}", contents_of(group)))
        };
        self.all_groups().into_iter().filter_map(describe).collect()
    }

    /// What is unknown if the archive of one of these `groups` ends long before the loss of the cluster. `None` if the archive
    /// does not show when it ends.
    pub(super) fn unarchived_time(
        &self,
        groups: &BTreeSet<GroupId>,
        lost_at: Option<TimestampMs>,
        now: TimestampMs,
    ) -> Option<String> {
        let reported = groups.iter().filter_map(|group| self.coverage.get(group)?.archived);
        // During an upgrade, a leader of the older release may have archived a raft group without a report.
        let reported = if self.do_all_nodes_report() { reported.min() } else { reported.max() };
        let end = reported.or_else(|| self.end_without_reports().filter(|_| !groups.is_empty()))?;
        let last_report = self.coverage.values().filter_map(|known| known.archived).max().unwrap_or(end);
        let (time, name) = match lost_at {
            Some(lost_at) if last_report.get().saturating_sub(lost_at.get()) <= REPORTS_LAG_MS_MAX => {
                (lost_at, "--lost-at, so no node was archiving then")
            }
            Some(_) => {
                (now, "now, and the cluster has run after --lost-at; without an offset, that time is in UTC")
            }
            None => (
                now,
                "now, and cannot show whether the cluster was lost then or has only lost the store; if it was lost, \
                 repeat the command with --lost-at and the time of the loss",
            ),
        };

        let gap_ms = time.get().saturating_sub(end.get());
        (gap_ms > REPORTS_LAG_MS_MAX).then(|| {
            format!("any later records and changes: the archive ends {} min before {name}", gap_ms / 60_000)
        })
    }

    /// The nodes of this release report within seconds. So their archive without a report ends at about its last event.
    fn end_without_reports(&self) -> Option<TimestampMs> {
        let catalogue = self.state.catalogue.as_ref().filter(|_| self.backup.is_none())?;
        let (last, _) = catalogue.events(None, 1);
        last.first().map(|event| event.time).filter(|_| self.do_all_nodes_report())
    }

    fn do_all_nodes_report(&self) -> bool {
        self.state.catalogue.as_ref().is_none_or(|catalogue| catalogue.version_known() >= COVERAGE_VERSION)
    }

    fn doubt(&self, group: GroupId) -> Option<Doubt> {
        let known = self.coverage.get(&group)?;
        if known.is_overdue() {
            return Some(Doubt::NotArchived(group));
        }

        let reported = known.current.map(|current| (current.term, current.index));
        (self.listed_at.get(&group).copied() < reported).then_some(Doubt::LostCheckpoint(group))
    }
}

/// A log whose segments are read.
pub(super) struct ReadLog<'a> {
    pub(super) saved: &'a SavedLog,
    pub(super) reading: &'a ReadProgress,
    pub(super) until: Option<RestoreLimit>,
    /// The end of the copy before the ends of its open transactions.
    pub(super) end: Offset,
    pub(super) first_lost: Option<Offset>,
}

impl ReadLog<'_> {
    pub(super) fn covered(&self) -> CoverageEnd {
        let offset = self.first_lost.unwrap_or(self.end);
        let last_record = self.reading.appended_below(offset);
        CoverageEnd { offset, time_ms: last_record.max(self.empty_until()) }
    }

    /// The time until which the log had no wanted record behind the copy.
    fn empty_until(&self) -> Option<TimestampMs> {
        if self.first_lost.is_some() || self.reading.is_other_history || self.saved.ends_at_known {
            return None;
        }
        match self.until {
            Some(RestoreLimit::Time(time)) if self.has_reached_until() => Some(time),
            Some(RestoreLimit::Offset(_)) if self.has_reached_until() => None,
            Some(_) | None => self.saved.tail.empty_until,
        }
    }

    fn has_reached_until(&self) -> bool {
        let is_reached = |until| match until {
            RestoreLimit::Time(time) => Some(time) <= self.saved.tail.empty_until,
            RestoreLimit::Offset(offset) => offset <= self.end,
        };
        self.reading.stopped_at.is_some() || self.until.is_some_and(is_reached)
    }

    /// Whether the restore wants records that the log may have got behind the end of the archive.
    pub(super) fn wants_newest(&self) -> bool {
        self.saved.tail.is_open && !self.has_reached_until()
    }

    /// The wanted records of which the archive may have no trace.
    pub(super) fn unknown_records(&self) -> Option<String> {
        let doubt = self.saved.tail.doubt.filter(|_| !self.has_reached_until())?;
        Some(format!("any records from {} on: {doubt}", self.saved.end()))
    }
}
