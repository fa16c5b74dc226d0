//! Decides from a replica's files whether the replica may run, and builds its raft.
//!
//! Raft assumes that a replica never forgets what it has synced. A replica whose raft log has lost its end
//! could vote twice, or count as a copy of entries that it no longer has. So a start compares the raft log with
//! the checkpoint and with the *votes file*, a second copy of each replica's term and vote. If a replica has
//! lost state, the start halts it: the replica takes no part in its raft group. The decision [`table`] lists
//! all cases, and what the start does in each.
//!
//! For example, a node syncs the raft log *before* the votes file. So if the votes file has term 7 and the
//! raft log has only term 6, the raft log has lost data.
//!
//! Not here: evidence that only peers have ([`check`](super::check)).

use std::collections::BTreeMap;
use std::sync::Arc;

use raft::eraftpb::HardState;
use raft::{Config, RawNode, ReadOnlyOption};
use tidelog_engine::replica::EntryId;
use tidelog_engine::seeded;
use tidelog_wire::ids::{NodeId, RaftIndex, ReplicaId, Term};

use super::config::{CheckpointFacts, CoreLimits, ReplicaStart, Ticks};
use super::error::HaltReason;
use super::logging::raft_logger;
use super::members::{check_members, conf_state};
use super::store::ReplicaStore;
use super::store::terms::Terms;
use crate::raft_log::{RaftLog, Span};

pub(super) mod table;

use table::{HardStateMatch, LogContinuity, StartAction, VoteMatch, decide};

/// A replica that is ready to run.
pub(super) struct StartedReplica {
    pub(super) raw: RawNode<ReplicaStore>,
    pub(super) members: BTreeMap<ReplicaId, NodeId>,
    pub(super) durable_vote: (u64, u64),
}

/// Checks the replica's files, then builds its raft.
pub(super) fn start(
    start: &ReplicaStart,
    log: Arc<dyn RaftLog>,
    ticks: &Ticks,
    limits: &CoreLimits,
) -> Result<StartedReplica, HaltReason> {
    let group = start.group;
    let members = members(start)?;
    let terms = terms(start);
    check(start, &terms)?;

    let hard_state = hard_state(start);
    assert_nothing_lost(start, terms.last(), &hard_state);

    let conf = conf_state(&start.checkpoint.members);
    let durable_vote = (hard_state.term, hard_state.vote);
    let mut store = ReplicaStore::new(group, log, conf, hard_state, terms);
    store.members_changed(start.checkpoint.applied.index.get());

    let config = Config {
        id: start.replica.get(),
        election_tick: count(ticks.election_min),
        heartbeat_tick: count(ticks.heartbeat),
        applied: start.checkpoint.applied.index.get(),
        max_size_per_msg: limits.message_bytes_max,
        max_inflight_msgs: limits.inflight_max,
        check_quorum: true,
        pre_vote: true,
        min_election_tick: count(ticks.election_min),
        max_election_tick: count(ticks.election_max).saturating_add(1),
        read_only_option: ReadOnlyOption::Safe,
        skip_bcast_commit: false,
        // raft would merge messages beyond every size limit.
        batch_append: false,
        priority: 0,
        max_uncommitted_size: limits.uncommitted_bytes_max,
        max_committed_size_per_ready: limits.committed_bytes_per_ready_max,
    };

    let raw = RawNode::new(&config, store, &raft_logger(group))
        .map_err(|error| HaltReason::BadMembers { group, found: error.to_string() })?;
    Ok(StartedReplica { raw, members, durable_vote })
}

/// Checks in debug builds what the decision table promises about a replica that may run. `last` is its last entry.
fn assert_nothing_lost(start: &ReplicaStart, last: EntryId, hard_state: &HardState) {
    let durable = start.checkpoint.last_durable;
    debug_assert!(
        last.index >= durable.index || last.term > durable.term,
        "a replica runs only with all entries that were durable, unless a later term has replaced them"
    );
    debug_assert!(
        hard_state.commit <= last.index.get(),
        "a replica runs only with all entries that it has committed"
    );
    debug_assert!(
        start.vote.is_none_or(|vote| vote.replica != start.replica || vote.term.get() <= hard_state.term),
        "a replica never runs in an older term than its votes file has"
    );
}

fn count(ticks: u32) -> usize {
    usize::try_from(ticks).unwrap_or(usize::MAX)
}

/// The members of the group. A blank replica has none until it installs a snapshot.
fn members(start: &ReplicaStart) -> Result<BTreeMap<ReplicaId, NodeId>, HaltReason> {
    if start.is_blank() {
        return Ok(BTreeMap::new());
    }

    let bad = |found: String| HaltReason::BadMembers { group: start.group, found };
    let facts = &start.checkpoint.members;
    check_members(facts).map_err(|fault| bad(fault.to_string()))?;
    // A replica that had data is a removed one. It does not campaign, but it may vote: a
    // replica that does not know about the commit of the removal may still need its vote.
    if !facts.contains(start.replica) && !start.log.had_data() {
        return Err(bad(format!("{facts:?} do not include replica {} of this node", start.replica)));
    }

    let placed = facts.replicas.iter().filter(|(replica, _)| facts.contains(*replica));
    Ok(placed.copied().collect())
}

/// The terms of the raft log's entries. The base is the entry before them.
fn terms(start: &ReplicaStart) -> Terms {
    let applied = start.checkpoint.applied;
    let log = &start.log;
    // A blank replica cannot use its log without a checkpoint. The first snapshot replaces the log.
    let Some(span) = log.span.filter(|_| !start.is_blank()) else { return Terms::new(applied) };

    // The term of the entry before the first may be unknown. Then the first entry is the base.
    let base = if span.first > applied.index {
        applied
    } else {
        EntryId { index: span.first, term: log.term(span.first).unwrap_or(Term(0)) }
    };
    Terms::loaded(base, &log.terms, span.last)
}

/// The row that decides about a start.
#[cfg(test)]
pub(super) fn row_of(start: &ReplicaStart) -> &'static table::Row {
    let last = terms(start).last();
    decide(join(start, last), state(start, last), voted(start))
}

fn join(start: &ReplicaStart, last: EntryId) -> LogContinuity {
    let CheckpointFacts { applied, last_durable: durable, .. } = start.checkpoint;
    if start.log.replica.is_some_and(|replica| replica != start.replica) {
        return LogContinuity::Others;
    }
    if start.log.install.is_some() {
        return LogContinuity::Marked;
    }
    if start.lacks_checkpoint() {
        return LogContinuity::BeginsLate;
    }

    if start.is_blank() {
        return LogContinuity::Blank;
    }

    let damaged = start.log.damaged.as_ref().map(|(index, _)| *index);
    if damaged.is_some() && seeded!(HaltForCoveredDamage) {
        return LogContinuity::Damaged;
    }
    if damaged.is_some_and(|damaged| damaged > applied.index) || start.log.has_given_up() {
        return LogContinuity::Damaged;
    }

    let Some(span) = start.log.span else {
        return match damaged {
            Some(last) if last < applied.index => LogContinuity::EndsEarly,
            Some(_) | None if durable > applied => LogContinuity::Emptied,
            Some(_) | None => LogContinuity::Empty,
        };
    };

    if span.first.get() > applied.index.get().saturating_add(1) {
        LogContinuity::BeginsLate
    } else if span.last < applied.index {
        LogContinuity::EndsEarly
    } else if span.first <= applied.index && start.log.term(applied.index) != Some(applied.term) {
        LogContinuity::OtherTerm
    } else if (last.term, last.index) < (durable.term, durable.index) {
        // Durable entries that were not committed can be replaced, but only by a later term.
        LogContinuity::LostDurable
    } else {
        LogContinuity::Whole
    }
}

fn state(start: &ReplicaStart, last: EntryId) -> HardStateMatch {
    let written = &start.log.hard_state;
    if written.commit > last.index.get() {
        HardStateMatch::CommitBeyond
    } else if written.term < last.term.get() && !is_genesis(start) {
        HardStateMatch::TermBehind
    } else {
        HardStateMatch::Fits
    }
}

/// Whether the raft log was never written, so that the replica has only the group's initial state.
/// A replica that applied more must have written a term first. Without a term, its raft log lost
/// data.
fn is_genesis(start: &ReplicaStart) -> bool {
    start.log.span.is_none() && start.checkpoint.applied.index.get() <= 1
}

fn voted(start: &ReplicaStart) -> VoteMatch {
    let written = &start.log.hard_state;
    // Votes of an older replica of the group on this node do not count.
    let own = start.vote.filter(|vote| vote.replica == start.replica);
    let Some(vote) = own else { return VoteMatch::Known };
    let voted = vote.vote.map_or(0, ReplicaId::get);

    if vote.term.get() > written.term {
        VoteMatch::Later
    } else if vote.term.get() == written.term && voted != 0 && voted != written.vote {
        VoteMatch::Other
    } else {
        VoteMatch::Known
    }
}

/// Checks whether the replica's own disk allows it to run.
///
/// # Errors
/// The reason why it must not run.
pub fn vouch(start: &ReplicaStart) -> Result<(), HaltReason> {
    check(start, &terms(start))
}

/// Returns the reason if the replica must not run.
fn check(start: &ReplicaStart, terms: &Terms) -> Result<(), HaltReason> {
    let group = start.group;
    let log = &start.log;
    let CheckpointFacts { applied, last_durable, .. } = start.checkpoint;
    let (damaged, message) = log.damaged.clone().unwrap_or_default();
    let span = log.span.unwrap_or(Span { first: damaged, last: damaged });
    let last = terms.last();
    let join = join(start, last);
    let state = state(start, last);
    let row = decide(join, state, voted(start));

    if seeded!(RunLostReplica) && row.verdict != StartAction::FinishInstall {
        return Ok(());
    }

    let reason = match row.verdict {
        StartAction::Run => return Ok(()),
        StartAction::KeepApart => {
            HaltReason::OthersLog { group, expected: start.replica, found: log.replica.unwrap_or_default() }
        }
        StartAction::FinishInstall => {
            let index = log.install.map_or(RaftIndex::ZERO, |mark| mark.index);
            HaltReason::InstallUnfinished { group, index }
        }
        StartAction::EntryDamaged if damaged <= applied.index && log.has_given_up() => {
            let message = "the replica has given up the repair of its entries".to_owned();
            HaltReason::LogUnreadable {
                group,
                low: RaftIndex(applied.index.get().saturating_add(1)),
                message,
            }
        }
        StartAction::EntryDamaged => {
            debug_assert!(damaged > applied.index, "damage that the checkpoint covers halts no replica");
            HaltReason::LogUnreadable { group, low: damaged, message }
        }
        StartAction::GapBefore => {
            let after_commit = RaftIndex(log.hard_state.commit.saturating_add(1));
            let first = log.span.map_or(after_commit, |span| span.first);
            HaltReason::LogBeginsLate { group, applied: applied.index, first }
        }
        StartAction::EntryMissing => {
            let (expected, found) = match join {
                LogContinuity::EndsEarly => (applied, format!("ends at entry {}", span.last)),
                LogContinuity::OtherTerm => {
                    (applied, format!("has that entry with term {:?}", log.term(applied.index)))
                }
                LogContinuity::Emptied => (last_durable, "is empty".to_owned()),
                LogContinuity::LostDurable
                | LogContinuity::Others
                | LogContinuity::Marked
                | LogContinuity::Blank
                | LogContinuity::Damaged
                | LogContinuity::Empty
                | LogContinuity::BeginsLate
                | LogContinuity::Whole => (last_durable, format!("ends with entry {last}")),
            };
            HaltReason::DurableEntryMissing { group, expected, found }
        }
        StartAction::StateMismatch => {
            let written = &log.hard_state;
            let (field, found, expected) = match state {
                HardStateMatch::CommitBeyond => ("commit", written.commit, last.index.get()),
                HardStateMatch::TermBehind | HardStateMatch::Fits => ("term", written.term, last.term.get()),
            };
            HaltReason::HardStateMismatch { group, field, found, expected }
        }
        StartAction::VoteLost => {
            let vote_term = start.vote.map_or(Term::ZERO, |vote| vote.term);
            HaltReason::VotesAhead { group, vote_term, log_term: Term(log.hard_state.term) }
        }
    };
    tracing::warn!(row = row.name, "{reason}");
    Err(reason)
}

/// The hard state for raft: at least what the checkpoint contains.
fn hard_state(start: &ReplicaStart) -> HardState {
    let applied = start.checkpoint.applied;
    let mut hard_state = start.log.hard_state.clone();
    if hard_state.term < applied.term.get() {
        hard_state.term = applied.term.get();
        hard_state.vote = 0;
    }

    hard_state.commit = hard_state.commit.max(applied.index.get());
    if start.is_blank() {
        hard_state.commit = 0;
    }
    hard_state
}

/// An [`EntryId`] from raft's plain numbers.
pub(super) const fn entry_id(index: u64, term: u64) -> EntryId {
    EntryId { index: RaftIndex(index), term: Term(term) }
}
