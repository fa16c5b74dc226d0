//! Repairs damaged raft entries after the checkpoint with copies from other replicas.
//!
//! A replica must not simply cut its raft log at a damaged entry: it may have acknowledged that entry, and a
//! commit may depend on it. So the replica fetches a copy, and must prove that the copy is the same entry.
//! The idea is from "Protocol-Aware Recovery for Consensus-Based Storage" (Alagappan et al., FAST 2018).
//!
//! 1. A start or restart finds the damage. The replica stays halted (it takes no part in its raft group), and
//!    **its logs stay closed** ([`closed_status`]), because opening a log cuts all frames after a damaged
//!    frame.
//! 2. The replica asks the other nodes for the damaged entries. Any replica answers, even a halted replica
//!    (`copies`). So the raft group needs no leader.
//! 3. One durable write replaces all entries from the first damaged entry or *reference* on. A reference is
//!    an entry whose batch is only in a segment. Each of these entries is then inline: it contains its batch.
//! 4. The replica restarts, with its id and its vote.
//!
//! If the copies do not arrive, and either the group has a majority without the replica or no member can
//! help, the replica durably [gives up](DamagedLog::given_up), and the cluster replaces it.
//!
//! An entry that the disk refuses to read is repaired in the same way. But that entry may be intact. So
//! without a repair, the replica stays halted and reads the entry again. The replica gives up only if its
//! group has a majority without it.
//!
//! **Why it is safe.** A damaged entry at index `i` has a term from `lowest` to `highest`. A reference still
//! has its term. Otherwise the bounds are the nearest known terms before and after it, or the term of the
//! hard state at the end of the log. Let `x` be the entry that another replica has at `i`.
//!
//! | if | then | because |
//! |---|---|---|
//! | `x` has the damaged entry's known term | `x` is that entry | Index and term identify an entry (Log Matching). |
//! | `x` has the term of a later entry here | `x` is that entry | One leader wrote both. This log equals that leader's up to the later entry. |
//! | `i` is committed on both replicas | `x` is that entry | Only one entry is committed at an index. |
//! | `x` is committed, with a term outside the bounds | discard from `i` on | Only one entry is committed at an index, and a later entry needs the damaged entry committed. |
//! | a term above `highest` is committed at or before `i` | discard from `i` on | Terms never decrease in the committed log. |
//!
//! So the write restores exactly the entries that the replica had, except for some entries that can never be
//! committed. The write keeps the hard state. So every vote and every acknowledgement that a commit can
//! depend on still holds. Until then the replica neither votes nor acknowledges, which raft tolerates like a
//! stopped node.
//!
//! Answers that lack an entry prove nothing here: a halted replica cannot know which voters count. If a
//! majority lacks the entry, that majority elects a leader, whose first commit is the proof.
//!
//! **Crashes.** Before step 3 nothing has changed, and the write is atomic. A full disk refuses it as a
//! whole.
//!
//! **No race with the replacement.** A replica that waits has not lost state, so nothing replaces it. A
//! replica that has given up never repairs, even after a restart.
//!
//! Not here: when the node asks and gives up (`crate::runtime::cluster::entry_repairs`), and damaged entries
//! that a checkpoint covers (`tidelog_consensus::core`).

pub(crate) mod copies;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use raft::eraftpb::{Entry, HardState};
use tidelog_consensus::core::{EntryId, GroupStatus, HaltReason, ReplicaStart, vouch};
use tidelog_consensus::raft_log::{
    GroupLog, GroupWrite, RaftLog, RaftLogError, STORED_BYTES_MAX, Span, TermRun, is_reference,
};
use tidelog_engine::seeded;
use tidelog_wire::ids::{GroupId, NodeId, RaftIndex, ReplicaId, Term};
use tidelog_wire::lengths::wide;

use copies::{Copies, CopyRequest, SentEntry, WANTED_MAX};

/// The raft log of a halted replica, whose damaged entries other replicas may supply.
#[derive(Debug)]
pub(crate) struct DamagedLog {
    start: ReplicaStart,
    /// The first entry after the checkpoint that is damaged or a reference.
    first: RaftIndex,
    last: RaftIndex,
    /// The damaged entries, in order.
    gaps: Vec<Gap>,
    /// Whether the disk has refused to read one of these entries. Such an entry may be intact.
    has_refusals: bool,
}

/// A damaged entry.
#[derive(Debug)]
struct Gap {
    index: RaftIndex,
    /// The nearest known term before it.
    before: Term,
    /// The nearest known term at or after it. `None` at the end of the log.
    after: Option<Term>,
    /// What the raft log has, if only the batch is damaged.
    reference: Option<SentEntry>,
    finding: Finding,
}

/// What other replicas have shown about a damaged entry.
#[derive(Debug, PartialEq)]
enum Finding {
    Nothing,
    Copy(Entry),
    NeverCommitted,
}

impl Gap {
    /// Applies the table of the module. `own` is the hard state of the damaged log.
    fn judge(&self, answer: &Copies, own: &HardState) -> Finding {
        let highest = self.after.unwrap_or(Term(own.term));
        let lowest = if self.reference.is_some() { highest } else { self.before };
        if let Some(copy) = answer.entries.iter().find(|copy| copy.index == self.index) {
            let fits = (lowest..=highest).contains(&copy.term);
            let is_committed = self.index <= answer.commit;
            let has_the_term = copy.term == highest && (self.after.is_some() || lowest == highest);
            let is_committed_on_both = fits && is_committed && self.index.get() <= own.commit;
            if has_the_term || is_committed_on_both || seeded!(RepairByIndexAlone) {
                return Finding::Copy(copy.to_entry());
            }
            if is_committed && !fits {
                return Finding::NeverCommitted;
            }
        }

        let (index, term) = answer.newest_committed;
        if index <= self.index && term > highest { Finding::NeverCommitted } else { Finding::Nothing }
    }
}

impl DamagedLog {
    /// Finds the damaged entries after the checkpoint. `None` if there are none, if the replica has given up or has
    /// lost more than that, or if one write cannot hold the repair.
    ///
    /// # Errors
    /// The disk refuses an entry, and no repair is possible.
    pub(crate) fn read(raft_log: &dyn RaftLog, start: &ReplicaStart) -> Result<Option<Self>, RaftLogError> {
        let Some((damaged, _)) = shared_damage(start).filter(|_| !start.log.has_given_up()) else {
            return Ok(None);
        };
        let last = start.log.span.map_or(*damaged, |span| span.last);
        match Self::scan(raft_log, start, last) {
            Err(RaftLogError::Compacted { .. } | RaftLogError::Missing { .. }) => Ok(None),
            scanned => scanned,
        }
    }

    fn scan(
        raft_log: &dyn RaftLog,
        start: &ReplicaStart,
        last: RaftIndex,
    ) -> Result<Option<Self>, RaftLogError> {
        let group = start.group;
        let applied = start.checkpoint.applied;
        let mut gaps = Vec::<Gap>::new();
        let mut first = None;
        let mut bytes = 0_u64;
        let mut term = applied.term;
        let mut refusal = None;
        let mut readable = |read: Result<Vec<Entry>, RaftLogError>| match intact(read) {
            Err(error @ RaftLogError::Io { .. }) => {
                refusal = Some(error);
                Ok(None)
            }
            found => found,
        };

        for index in (next(applied.index).get()..=last.get()).map(RaftIndex) {
            let stored = readable(raft_log.stored_entries(group, index, next(index), 0))?;
            let reference = stored.as_ref().filter(|entry| is_reference(entry)).map(SentEntry::of);
            let before = term;
            let after = stored.as_ref().map(|entry| Term(entry.term));
            if let Some(known) = after {
                term = known;
                for gap in gaps.iter_mut().rev().take_while(|gap| gap.after.is_none()) {
                    gap.after = after;
                }
            }

            let whole = match reference {
                Some(_) => readable(raft_log.entries(group, index, next(index), 0))?,
                None => stored,
            };
            if reference.is_some() || whole.is_none() {
                first = first.or(Some(index));
            }

            match whole {
                None => gaps.push(Gap { index, before, after, reference, finding: Finding::Nothing }),
                Some(entry) if first.is_some() => bytes = bytes.saturating_add(wide(entry.data.len())),
                Some(_) => {}
            }
        }

        let is_end_damaged = gaps.last().is_some_and(|gap| gap.after.is_none());
        let term = if is_end_damaged { Term(start.log.hard_state.term) } else { term };
        let is_repairable = bytes <= STORED_BYTES_MAX && may_run(start, EntryId { index: last, term });
        match first.filter(|_| is_repairable && !gaps.is_empty()) {
            Some(first) => {
                Ok(Some(Self { start: start.clone(), first, last, gaps, has_refusals: refusal.is_some() }))
            }
            None => refusal.map_or(Ok(None), Err),
        }
    }

    /// Whether the disk may still return one of the damaged entries.
    pub(crate) const fn has_refusals(&self) -> bool {
        self.has_refusals
    }

    /// The group and the replica.
    pub(crate) const fn replica(&self) -> (GroupId, ReplicaId) {
        (self.start.group, self.start.replica)
    }

    /// The nodes of the members, according to the checkpoint.
    pub(crate) fn nodes(&self) -> BTreeSet<NodeId> {
        let members = &self.start.checkpoint.members;
        members.all().filter_map(|member| members.node_of(member)).collect()
    }

    /// Whether the files are still those that were read.
    pub(crate) fn is_of(&self, now: &ReplicaStart) -> bool {
        self.start.log == now.log && self.start.checkpoint == now.checkpoint
    }

    /// The damaged entries that stay in the log.
    fn kept(&self) -> impl Iterator<Item = &Gap> {
        self.gaps.iter().take_while(|gap| gap.finding != Finding::NeverCommitted)
    }

    fn missing(&self) -> impl Iterator<Item = &Gap> {
        self.kept().filter(|gap| gap.finding == Finding::Nothing)
    }

    /// The index after the last entry that stays.
    fn end(&self) -> RaftIndex {
        self.gaps.get(self.kept().count()).map_or(next(self.last), |gap| gap.index)
    }

    /// How many entries the repair takes from other replicas, and how many it discards.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (wide(self.kept().count()), next(self.last).get().saturating_sub(self.end().get()))
    }

    /// What to ask the other nodes. `None` if nothing is missing any more.
    pub(crate) fn request(&self) -> Option<CopyRequest> {
        let wanted: Vec<_> =
            self.missing().take(WANTED_MAX).map(|gap| (gap.index, gap.reference.clone())).collect();
        (!wanted.is_empty()).then_some(CopyRequest { group: self.start.group, wanted })
    }

    /// Takes the answer to a [request](Self::request). Returns whether fewer entries are missing now.
    pub(crate) fn take(&mut self, answer: &Copies) -> bool {
        let start = &self.start;
        let missing = self.missing().count();
        for gap in self.gaps.iter_mut().filter(|gap| gap.finding == Finding::Nothing).take(WANTED_MAX) {
            let finding = gap.judge(answer, &start.log.hard_state);
            // A start takes the log for lost if it ends before an entry that the checkpoint records as durable.
            let shorter = EntryId { index: previous(gap.index), term: gap.before };
            if finding != Finding::NeverCommitted || may_run(start, shorter) {
                gap.finding = finding;
            }
            if gap.finding == Finding::NeverCommitted {
                break;
            }
        }
        self.missing().count() < missing
    }

    /// The write that repairs the log.
    ///
    /// # Errors
    /// An entry is still missing, or cannot be read any more.
    pub(crate) fn repaired(&self, raft_log: &dyn RaftLog) -> Result<GroupWrite, RaftLogError> {
        let group = self.start.group;
        let end = self.end();
        // A write drops the entries after its own, so it needs one. If the checkpoint covers all that stay, it clears.
        let from = self.first.min(previous(end)).max(next(self.start.checkpoint.applied.index));
        let mut gaps = self.gaps.iter().peekable();
        let mut entries = Vec::new();

        for index in (from.get()..end.get()).map(RaftIndex) {
            if let Some(Gap { finding: Finding::Copy(copy), .. }) = gaps.next_if(|gap| gap.index == index) {
                entries.push(copy.clone());
            } else {
                entries.extend(raft_log.entries(group, index, next(index), 0)?);
            }
        }

        let hard_state = Some(self.start.log.hard_state.clone());
        Ok(GroupWrite { clear: entries.is_empty(), entries, hard_state, ..GroupWrite::new(group) })
    }

    /// The write after which the replica counts as lost. It keeps all entries.
    pub(crate) fn given_up(&self) -> GroupWrite {
        let hard_state = Some(HardState { vote: GroupLog::GIVEN_UP, ..self.start.log.hard_state.clone() });
        GroupWrite { hard_state, ..GroupWrite::new(self.start.group) }
    }
}

/// The status of a replica whose logs must stay closed because of damaged entries. It waits for their repair. Or it is
/// lost, and other replicas may still need its frames.
///
/// # Errors
/// The disk refuses an entry after the checkpoint, and no repair is possible. The logs must stay closed then, too.
pub(crate) fn closed_status(
    raft_log: &dyn RaftLog,
    start: &ReplicaStart,
) -> Result<Option<GroupStatus>, RaftLogError> {
    let group = start.group;
    let halted = |reason| GroupStatus::halted(group, start.replica, reason);
    let damage = shared_damage(start).cloned();
    if let Some((index, message)) = damage.clone()
        && DamagedLog::read(raft_log, start)?.is_some()
    {
        return Ok(Some(halted(HaltReason::AwaitsRepair { group, index, message })));
    }

    let stays_closed = match start.log.check_readable_after(start.checkpoint.applied.index) {
        Ok(()) => damage.is_some_and(|(last, _)| has_references(raft_log, start, last)),
        Err(_) if start.log.has_given_up() => true,
        Err(refused) => return Err(refused),
    };
    Ok(vouch(start).err().filter(|_| stays_closed).map(halted))
}

/// Whether the raft log refers to a frame after the checkpoint, up to the entry `last`.
fn has_references(raft_log: &dyn RaftLog, start: &ReplicaStart, last: RaftIndex) -> bool {
    let indexes = (next(start.checkpoint.applied.index).get()..=last.get()).map(RaftIndex);
    let stored =
        indexes.map_while(|index| intact(raft_log.stored_entries(start.group, index, next(index), 0)).ok());
    stored.flatten().any(|entry| is_reference(&entry))
}

/// Whether the replica waits for copies of its damaged entries.
pub(crate) const fn awaits_repair(status: &GroupStatus) -> bool {
    matches!(status.halted, Some(HaltReason::AwaitsRepair { .. }))
}

/// The last damaged entry and its error, if the checkpoint does not cover it and the group has other members.
fn shared_damage(start: &ReplicaStart) -> Option<&(RaftIndex, String)> {
    let has_others = start.checkpoint.members.all().any(|member| member != start.replica);
    start.log.damaged.as_ref().filter(|(index, _)| has_others && *index > start.checkpoint.applied.index)
}

/// Whether a start would accept the replica if its log were intact, and ended with `last`.
fn may_run(start: &ReplicaStart, last: EntryId) -> bool {
    let first = next(start.checkpoint.applied.index);
    let span = (first <= last.index).then_some(Span { first, last: last.index });
    let terms = vec![TermRun { first, term: last.term }];
    let log = GroupLog { span, terms, damaged: None, ..start.log.clone() };
    vouch(&ReplicaStart { log, checkpoint: start.checkpoint.clone(), ..*start }).is_ok()
}

/// The entry of a read. `None` if it is damaged.
fn intact(read: Result<Vec<Entry>, RaftLogError>) -> Result<Option<Entry>, RaftLogError> {
    match read {
        Ok(entries) => Ok(entries.into_iter().next()),
        Err(RaftLogError::Damaged { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

const fn next(index: RaftIndex) -> RaftIndex {
    RaftIndex(index.0.saturating_add(1))
}

const fn previous(index: RaftIndex) -> RaftIndex {
    RaftIndex(index.0.saturating_sub(1))
}
