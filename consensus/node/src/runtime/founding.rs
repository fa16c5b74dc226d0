//! Founding: how empty nodes decide, without a flag, whether they begin a cluster or join one.
//!
//! A node with a wiped disk looks like a node of a new cluster. It must not found a second cluster beside the
//! existing cluster.
//!
//! The configuration lists the **hosts**. The host with the lowest id is the **decider**.
//! 1. A node formats its empty directory, and notes there that it is empty (`record`). So it keeps its
//!    *incarnation*, the random id of the directory, over a restart.
//! 2. The node asks all nodes that it reaches in rounds for their [`Standing`]: empty, founder, or member of
//!    a cluster. `rule` judges the answers.
//! 3. If every host is empty in two consecutive rounds, with the same incarnation, the decider writes the
//!    first catalogue, which is the cluster's replicated metadata. That **genesis** names the incarnation of
//!    each founder.
//! 4. A node that has the genesis answers with it. An empty node that the genesis names takes the genesis,
//!    and starts its first replicas. Every other empty node joins, and gets new replica ids.
//!
//! Why this is safe:
//! - An incarnation is empty until it has a replica, and never again. So all hosts were empty at one moment
//!   between the two rounds, and none of them had a vote or a record.
//! - An answer from before that moment may still be under way, with the genesis of a wiped decider. So a node
//!   discards its own open round when it answers the second round ([`Round`]).
//! - A wiped directory has another incarnation, so it never takes the replicas of its predecessor.
//!
//! Not here: the questions and the start of the replicas (`super::cluster::founding_rounds`).

mod record;
mod rule;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;
use tidelog_consensus::raft_log::RaftLog;
use tidelog_engine::replica::Engine;
use tidelog_messages::access::UserKeys;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, Incarnation, NodeId};

pub use record::FoundingError;
#[cfg(any(test, feature = "fuzzing"))]
pub(super) use record::decodes;
pub(super) use record::{Stage, forget, read, take, write};
pub use rule::FoundingDelay;
pub(super) use rule::{FoundingAction, Genesis, Standing, judge, other_zones};

/// After this many refusals in a row, at least 30 s, the other machine is no process that has just ended.
const REFUSALS_MAX: u32 = 80;

/// What the founding rule needs from the configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FoundingPlan {
    /// The nodes that must all be empty, including this one. They must have the same list.
    pub hosts: BTreeSet<NodeId>,
    /// The zones of the new cluster. The hosts must have the same list.
    pub zones: BTreeSet<String>,
    /// The users of a new cluster. Only those of the decider count.
    pub users: BTreeMap<String, UserKeys>,
}

/// Proves that a node has confirmed no founding since it began to ask.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Round(u64);

/// Where a node is on its way into a cluster.
///
/// ```text
/// Empty --> Taking --> Founder
///   |-----> Joining --> Member
///   '-----> Duplicate
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// It has never had a replica.
    Empty(Round),
    /// It writes this genesis to its disk.
    Taking(Genesis),
    /// It notes on its disk that it is no longer empty.
    Joining,
    /// It has begun with this genesis.
    Founder(Genesis),
    /// It has joined, was bootstrapped, or has remains of data.
    Member,
    /// It has never had a replica, and asks for none, because another machine runs its node.
    Duplicate,
}

/// The state of one process.
#[derive(Debug)]
pub(super) struct FoundingState {
    pub(super) plan: FoundingPlan,
    data_groups: u32,
    phase: Mutex<Phase>,
    /// How often in a row the cluster has answered that another machine runs this node.
    refusals: AtomicU32,
}

impl FoundingState {
    /// For a node that does not follow the rule.
    pub(super) fn of_member() -> Self {
        Self {
            plan: FoundingPlan::default(),
            data_groups: 0,
            phase: Mutex::new(Phase::Member),
            refusals: AtomicU32::new(0),
        }
    }

    /// Reads the phase from the directory, and finishes an interrupted [`take`]. If the raft log has no
    /// replica and no record says otherwise, the incarnation must be one that has never had any.
    pub(super) fn open(
        engine: &Engine,
        raft_log: &dyn RaftLog,
        plan: &FoundingPlan,
        data_groups: u32,
    ) -> Result<Self, FoundingError> {
        let phase = match read(engine)? {
            Some(Stage::Empty) => Phase::Empty(Round(0)),
            Some(Stage::Duplicate) => Phase::Duplicate,
            Some(Stage::Chosen(genesis)) => {
                take(engine, raft_log, &genesis)?;
                Phase::Founder(genesis)
            }
            Some(Stage::Begun(genesis)) => Phase::Founder(genesis),
            None if record::has_no_data(engine, raft_log) => {
                write(engine, Stage::Empty)?;
                Phase::Empty(Round(0))
            }
            None => Phase::Member,
        };
        Ok(Self { plan: plan.clone(), data_groups, phase: Mutex::new(phase), refusals: AtomicU32::new(0) })
    }

    pub(super) fn phase(&self) -> Phase {
        self.phase.lock().clone()
    }

    pub(super) fn is_empty(&self) -> bool {
        matches!(*self.phase.lock(), Phase::Empty(_) | Phase::Duplicate)
    }

    /// The answer to another node. `confirms`: the decider asks for the second time. `None` while a crash
    /// could make the node empty again.
    pub(super) fn answer(&self, incarnation: Incarnation, confirms: bool) -> Option<Standing> {
        match &mut *self.phase.lock() {
            Phase::Empty(round) => {
                round.0 = round.0.wrapping_add(u64::from(confirms));
                Some(Standing::Empty {
                    incarnation,
                    hosts: self.plan.hosts.clone(),
                    zones: self.plan.zones.clone(),
                })
            }
            Phase::Taking(_) | Phase::Joining | Phase::Duplicate => None,
            Phase::Founder(genesis) => Some(Standing::Founder(genesis.clone())),
            Phase::Member => Some(Standing::Member),
        }
    }

    /// Acts on the answers of `round`: the node stops being empty.
    ///
    /// # Errors
    /// The answers may be outdated. The node is still empty.
    pub(super) fn leave(&self, round: Round, next: Phase) -> Result<(), FoundingDelay> {
        let mut phase = self.phase.lock();
        if *phase != Phase::Empty(round) {
            return Err(FoundingDelay::Changed);
        }
        *phase = next;
        Ok(())
    }

    /// Counts a round. Returns whether this node must stop asking: otherwise it would replace
    /// the other machine at its next reboot.
    pub(super) fn is_duplicate(&self, id_is_taken: bool) -> bool {
        let refusals = if id_is_taken { self.refusals.load(Ordering::Relaxed).saturating_add(1) } else { 0 };
        self.refusals.store(refusals, Ordering::Relaxed);
        refusals >= REFUSALS_MAX
    }

    /// The disk has what the last [`FoundingState::leave`] began.
    pub(super) fn arrive(&self, next: Phase) {
        *self.phase.lock() = next;
    }

    /// The genesis of a cluster of these directories.
    pub(super) fn genesis(&self, founders: &BTreeMap<NodeId, Incarnation>) -> Result<Genesis, FoundingDelay> {
        let groups: Vec<_> = (1..=u64::from(self.data_groups)).map(GroupId).collect();
        let catalogue = Catalogue::founded(&groups, founders, &self.plan.users);
        let catalogue = catalogue.map_err(|refusal| FoundingDelay::Failed { reason: refusal.to_string() })?;
        Ok(Genesis::of(&catalogue))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A decider is wiped while its answer with a genesis is under way. Its new directory finds all
    /// hosts empty, and founds a cluster with this node. So this node must not take the old genesis.
    #[test]
    fn a_node_that_has_confirmed_a_founding_discards_the_answers_that_it_was_waiting_for() {
        let founding =
            FoundingState { phase: Mutex::new(Phase::Empty(Round(0))), ..FoundingState::of_member() };
        let old = founding.genesis(&[(NodeId(1), Incarnation(7))].into()).unwrap();
        let Phase::Empty(asked) = founding.phase() else { panic!("it is empty") };
        assert!(matches!(founding.answer(Incarnation(7), true), Some(Standing::Empty { .. })));
        assert_eq!(founding.leave(asked, Phase::Taking(old.clone())), Err(FoundingDelay::Changed));

        let Phase::Empty(asked) = founding.phase() else { panic!("it is still empty") };
        assert!(founding.answer(Incarnation(7), false).is_some(), "a first round changes nothing");
        assert_eq!(founding.leave(asked, Phase::Taking(old)), Ok(()));
        assert_eq!(founding.answer(Incarnation(7), true), None, "the genesis is not durable yet");
    }
}
