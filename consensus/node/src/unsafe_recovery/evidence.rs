//! After a raft group has lost a majority of its voters, an operator must know which surviving raft log
//! should continue, and whether that log has all acknowledged records. These pure rules answer both.
//!
//! **Which log.** The highest (last term, last index) wins, as in an election (section 5.4.1 of the Raft
//! paper, <https://raft.github.io/raft.pdf>). This log has every committed entry that the other logs have.
//!
//! **Replicas that no longer run count too.** A replica that has lost votes or entries must not vote, but its
//! checkpoint and its segments have committed entries (`super::remains`). These entries win against every log
//! that lacks them. Such a replica proves nothing about entries that it does not have. Its segments have no
//! cursors, and may have gaps. So an intact log wins if it ends at the same entry. If the intact log ends
//! earlier, each replica may have records that the other lacks ([`Judgement::fills_gaps`]). Large batches are
//! written to their segments before their commit, so the last frames (stored batches) may be uncommitted.
//! Such frames lose against a committed entry of a later term. Against an uncommitted entry, nothing shows
//! which is right, and the frames win.
//!
//! **Whether it is complete.** A record is acknowledged once a majority of the voters has persisted it.
//! Suppose that at most half of the voters were not examined. Then every possible majority has an examined
//! voter, so every acknowledged record is in an examined log, and the winning log has all of them. Only an
//! even number of voters can lose its majority in this way: one of two, or two of four. If two of three
//! voters are lost, they may have acknowledged a record that the third voter never got, and nothing can show
//! this.
//!
//! **Which voters.** Member changes at the end of the log may or may not be committed. So the rule must hold
//! for the last configuration that is known to be committed and for every later configuration. If the rule
//! holds, no missing change was committed, because its own majority would have included an examined log.
//!
//! Not here: reading the logs (`super::majority`), and asking running nodes (the command).

use std::collections::BTreeSet;

use tidelog_engine::replica::{EntryId, Members};
use tidelog_wire::ids::{GroupId, NodeId, RaftIndex, ReplicaId};

/// The state of a replica on another node: a running one, or a stopped one whose data directory was
/// examined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaEvidence {
    /// The node.
    pub node: NodeId,
    /// The group.
    pub group: GroupId,
    /// The replica.
    pub replica: ReplicaId,
    /// Its last persisted entry. If it has lost state, the last committed one that its files still have.
    pub last: EntryId,
    /// The last entry that it knows to be committed.
    pub committed: RaftIndex,
    /// Whether it can take part in its group.
    pub condition: Condition,
}

/// Whether a replica can take part in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// It leads, so its group needs no recovery.
    Leads,
    /// It has all of its votes and entries.
    Intact,
    /// It has lost votes or entries, and never votes again.
    Lost,
    /// It has damaged entries, and votes again if other replicas supply them. Its files count like those of a lost one.
    Damaged,
    /// It is halted, and its entries are unknown. It may run again.
    Unknown,
}

/// A group that lost its majority, as stored on the node that is to continue it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SurvivingReplica {
    /// The group.
    pub group: GroupId,
    /// The replica on this node.
    pub replica: ReplicaId,
    /// Its last entry.
    pub last: EntryId,
    /// All entries up to this one are kept. Of later ones, only the records in the segments are.
    pub gapless: RaftIndex,
    /// The last entry that this replica knows to be committed.
    pub committed: RaftIndex,
    /// The entry of its newest checkpoint, which is committed for certain.
    pub applied: EntryId,
    /// Whether its raft log is intact. If not, it continues with what its checkpoint and its segments
    /// have, and may lose more entries.
    pub is_whole: bool,
    /// The possible member configurations, starting with the last one that is known to be
    /// committed.
    pub configurations: Vec<Members>,
}

/// The result of comparing all surviving replicas of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Judgement {
    /// The last entry that any of them knows to be committed.
    pub committed: RaftIndex,
    /// A replica with a longer log. The group must continue there instead.
    pub longer: Option<ReplicaEvidence>,
    /// A replica whose log is not longer, but reaches beyond [`SurvivingReplica::gapless`]. It may have records that
    /// this node lacks.
    pub fills_gaps: Option<ReplicaEvidence>,
    /// Whether this node has every acknowledged record of the group.
    pub is_complete: bool,
}

impl SurvivingReplica {
    /// Compares this log with those of the other surviving replicas. `evidence` may include other
    /// groups.
    #[must_use]
    pub fn judge(&self, evidence: &[ReplicaEvidence]) -> Judgement {
        let others = || evidence.iter().filter(|other| other.group == self.group);
        let current = || others().filter(|other| !is_superseded(other.last, self.applied));
        let committed = current().map(|other| other.committed).fold(self.committed, RaftIndex::max);
        let longer = current().filter(|other| self.lacks_entries_of(other));
        let longer = longer.max_by_key(|other| length(other.last)).copied();
        let own = self.is_whole.then_some(self.replica);
        let seen: BTreeSet<ReplicaId> = others()
            .filter(|other| other.condition == Condition::Intact)
            .map(|other| other.replica)
            .chain(own)
            .collect();
        let is_seen = |members: &Members| {
            sets(members).any(|set| {
                let unseen = set.iter().filter(|voter| !seen.contains(voter)).count();
                unseen.saturating_mul(2) <= set.len()
            })
        };

        let is_complete = self.is_whole && longer.is_none() && self.configurations.iter().all(is_seen);
        let beyond =
            others().filter(|other| !self.is_whole && longer.is_none() && other.last.index > self.gapless);
        let fills_gaps =
            beyond.max_by_key(|other| (other.condition == Condition::Intact, other.last.index)).copied();
        Judgement { committed, longer, fills_gaps, is_complete }
    }

    /// Whether `other` has entries that may be committed and are not here. This is never so in both directions.
    fn lacks_entries_of(&self, other: &ReplicaEvidence) -> bool {
        let own = self.last;
        let theirs = other.last;
        if other.condition == Condition::Intact
            && other.committed >= theirs.index
            && is_superseded(own, theirs)
        {
            return true;
        }

        // The last entry of a replica that has lost state may be committed. A log that ends before it or in an earlier
        // term does not have it.
        match (self.is_whole, matches!(other.condition, Condition::Lost | Condition::Damaged)) {
            (true, false) => length(theirs) > length(own),
            (true, true) => theirs.index > own.index || theirs.term > own.term,
            (false, _) => {
                let wins_tie = other.condition == Condition::Intact && self.gapless < own.index;
                // The frame of a copy has term 0, and is committed.
                (theirs.index > own.index || (theirs.index == own.index && wins_tie))
                    && (theirs.term >= own.term || theirs.term.get() == 0)
            }
        }
    }
}

/// Whether `entry` was never committed, because an entry of a later term is `committed` at its index or before. A
/// frame of a copied batch has term 0, which proves nothing.
pub(super) fn is_superseded(entry: EntryId, committed: EntryId) -> bool {
    entry.term.get() > 0 && entry.term < committed.term && entry.index >= committed.index
}

const fn length(last: EntryId) -> (u64, u64) {
    (last.term.get(), last.index.get())
}

/// The sets of voters of which each needs a majority.
fn sets(members: &Members) -> impl Iterator<Item = &Vec<ReplicaId>> {
    [&members.voters, &members.outgoing].into_iter().filter(|set| !set.is_empty())
}

/// Whether any of the possible configurations still has a majority. If so, the group must not
/// continue without it.
pub(super) fn has_majority(configurations: &[Members], is_lost: impl Fn(ReplicaId) -> bool) -> bool {
    configurations.iter().any(|members| {
        sets(members).all(|set| {
            let left = set.iter().filter(|voter| !is_lost(**voter)).count();
            left.saturating_mul(2) > set.len()
        })
    })
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::Term;

    use super::*;

    const GROUP: GroupId = GroupId(1);

    fn voters(count: u64) -> Members {
        Members::of_voters((1..=count).map(|id| (ReplicaId(id), NodeId(id - 1))).collect())
    }

    const fn entry(term: u64, index: u64) -> EntryId {
        EntryId { index: RaftIndex(index), term: Term(term) }
    }

    /// Replica 1 survives, with all entries up to entry 100 of term 5.
    fn left_of(configurations: Vec<Members>) -> SurvivingReplica {
        let replica = ReplicaId(1);
        let last = entry(5, 100);
        let committed = RaftIndex(90);
        SurvivingReplica {
            group: GROUP,
            replica,
            last,
            gapless: last.index,
            committed,
            applied: entry(4, 90),
            is_whole: true,
            configurations,
        }
    }

    fn evidence_of(replica: u64, last: EntryId) -> ReplicaEvidence {
        let node = NodeId(replica - 1);
        let committed = RaftIndex(95);
        let condition = Condition::Intact;
        ReplicaEvidence { node, group: GROUP, replica: ReplicaId(replica), last, committed, condition }
    }

    /// A cut-off leader of term 4 had written frames ahead, and then lost its raft log. Its frames reached furthest, so
    /// it won against the log that had the acknowledged entries of term 5.
    #[test]
    fn frames_of_a_replaced_leader_lose_against_a_committed_entry_of_a_later_term() {
        let last = entry(4, 110);
        let committed = RaftIndex(110);
        let stale = ReplicaEvidence { committed, condition: Condition::Lost, ..evidence_of(2, last) };
        let judged = SurvivingReplica { applied: entry(5, 90), ..left_of(vec![voters(5)]) }.judge(&[stale]);
        assert_eq!((judged.longer, judged.committed), (None, RaftIndex(90)));

        let on_stale = SurvivingReplica { last, is_whole: false, ..left_of(vec![voters(5)]) };
        let intact = evidence_of(2, entry(5, 95));
        assert_eq!(on_stale.judge(&[intact]).longer, Some(intact));
    }

    #[test]
    fn a_log_is_complete_only_if_every_possible_majority_was_examined() {
        let is_complete = |count, others: &[u64]| {
            let evidence: Vec<_> = others.iter().map(|id| evidence_of(*id, entry(5, 99))).collect();
            left_of(vec![voters(count)]).judge(&evidence).is_complete
        };
        assert!(is_complete(2, &[]), "one of two: every entry needed both");
        assert!(!is_complete(3, &[]), "the two lost voters were a majority");
        assert!(!is_complete(4, &[]) && is_complete(4, &[2]));
        assert!(!is_complete(5, &[2]), "the three lost voters were a majority");
        assert!(!is_complete(2, &[9]) || is_complete(2, &[]), "a learner does not help");
        assert!(!is_complete(3, &[9]));

        let damaged = SurvivingReplica { is_whole: false, ..left_of(vec![voters(2)]) };
        assert!(!damaged.judge(&[]).is_complete);
    }

    /// One of three voters left the group, or was about to. Both remaining voters were needed only
    /// if that change was committed.
    #[test]
    fn the_rule_must_hold_for_every_possible_configuration() {
        assert!(!left_of(vec![voters(3), voters(2)]).judge(&[]).is_complete);
        let joint = Members { outgoing: voters(3).voters, ..voters(2) };
        assert!(
            left_of(vec![joint.clone()]).judge(&[]).is_complete,
            "every entry needed a majority of both sets"
        );

        let lost = |ids: &'static [u64]| move |voter: ReplicaId| ids.contains(&voter.get());
        assert!(has_majority(&[voters(3)], lost(&[2])) && !has_majority(&[voters(3)], lost(&[2, 3])));
        assert!(!has_majority(&[voters(2)], lost(&[2])) && !has_majority(&[joint], lost(&[2])));
        assert!(
            has_majority(&[voters(2), voters(3)], lost(&[2])),
            "the three voters may be committed already"
        );
    }

    /// Halted replicas were left out, although only they had acknowledged records.
    #[test]
    fn committed_entries_of_a_halted_replica_win_and_prove_nothing_else() {
        let halted = |last| ReplicaEvidence { condition: Condition::Lost, ..evidence_of(2, last) };
        let judge = |last| left_of(vec![voters(4)]).judge(&[halted(last)]);
        assert!(judge(entry(5, 101)).longer.is_some());
        assert!(judge(entry(4, 101)).longer.is_some(), "the entries of term 5 here were never committed");
        assert_eq!(judge(entry(5, 100)).longer, None);
        assert!(!judge(entry(5, 100)).is_complete, "it may have acknowledged more than it has");

        // The operator is not sent back from there.
        let there = SurvivingReplica { last: entry(4, 101), is_whole: false, ..left_of(vec![voters(4)]) };
        assert_eq!(there.judge(&[evidence_of(2, entry(5, 100))]).longer, None);
        assert!(there.judge(&[evidence_of(2, entry(5, 102))]).longer.is_some());
    }

    /// Regression: a mirror had written the last frame there. So that replica lost, with the newer records of all its logs.
    #[test]
    fn a_later_frame_of_a_copy_wins_without_a_term() {
        let halted = ReplicaEvidence { condition: Condition::Lost, ..evidence_of(2, entry(0, 110)) };
        assert_eq!(damaged_at_50().judge(&[halted]).longer, Some(halted));
    }

    /// Entry 50 is damaged here, and the segments have a frame of entry 100.
    fn damaged_at_50() -> SurvivingReplica {
        SurvivingReplica { gapless: RaftIndex(49), is_whole: false, ..left_of(vec![voters(3)]) }
    }

    /// The group continued on the halted replica, without the commits, cursors and trims that the intact one had.
    #[test]
    fn an_intact_log_wins_against_frames_that_end_at_the_same_entry() {
        let intact = evidence_of(2, entry(5, 100));
        let halted = ReplicaEvidence { condition: Condition::Lost, ..intact };
        assert_eq!(damaged_at_50().judge(&[intact]).longer, Some(intact));
        assert_eq!(left_of(vec![voters(3)]).judge(&[halted]).longer, None, "nobody is sent back from there");
        assert_eq!(damaged_at_50().judge(&[halted]).longer, None, "either halted replica may continue");
        let without_gaps = SurvivingReplica { gapless: RaftIndex(100), ..damaged_at_50() };
        assert_eq!(without_gaps.judge(&[intact]).longer, None);
    }

    /// One frame of entry 100 counted for all entries before it. Nothing showed that another node had records
    /// which a power cut had taken from the other logs here.
    #[test]
    fn a_shorter_log_that_may_fill_gaps_is_named() {
        let intact = evidence_of(2, entry(5, 90));
        let halted = ReplicaEvidence { condition: Condition::Lost, ..evidence_of(3, entry(5, 95)) };
        let judged = damaged_at_50().judge(&[intact, halted]);
        assert_eq!((judged.longer, judged.fills_gaps), (None, Some(intact)));
        assert_eq!(damaged_at_50().judge(&[evidence_of(2, entry(5, 49))]).fills_gaps, None);
    }

    #[test]
    fn the_log_with_the_higher_last_term_wins_then_the_longer_one() {
        let longer =
            |last| left_of(vec![voters(5)]).judge(&[evidence_of(2, last)]).longer.map(|found| found.node);
        assert_eq!(longer(entry(5, 101)), Some(NodeId(1)));
        assert_eq!(longer(entry(6, 40)), Some(NodeId(1)), "its entries of term 6 replace those of term 5");
        assert_eq!(longer(entry(4, 900)), None);
        assert_eq!(longer(entry(5, 100)), None, "of two equal logs, either may continue");

        let judged = left_of(vec![voters(3)]).judge(&[evidence_of(2, entry(5, 100))]);
        assert_eq!(judged.committed, RaftIndex(95));
        let other = ReplicaEvidence { group: GroupId(2), ..evidence_of(2, entry(9, 900)) };
        assert_eq!(left_of(vec![voters(3)]).judge(&[other]).longer, None, "it belongs to another group");
    }
}
