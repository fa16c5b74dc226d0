//! A starting replica must keep its own votes and entries, and must never inherit those of an earlier
//! replica. This module decides with which data a replica starts.
//!
//! A starting node, a running node that gets a new replica, and the simulator use the same rules.
//!
//! The files on the disk ([`StoredGroup`]) decide:
//! 1. If the raft log names the replica, the replica continues with it. A start never clears such a log.
//! 2. Any other log is cleared and gets the name of the replica, in one batch. That batch is written after
//!    all earlier writes of the node.
//! 3. An initial member of the raft group also gets the group's first checkpoint, unless it has ever had any
//!    data. So a crash between the name and the checkpoint does no harm: the next start writes the
//!    checkpoint.
//! 4. A split creates a child group from some logs of a parent group. An initial voter of the child continues
//!    from the checkpoint that the parent has left, as after a snapshot. Without that checkpoint, the replica
//!    starts empty and waits for a snapshot.
//!
//! Not here: whether the replica has lost votes or entries (`tidelog_consensus::core`), and stopping its
//! predecessor (`crate::runtime::replicas`).

use raft::eraftpb::HardState;
use tidelog_consensus::core::{CheckpointFacts, ReplicaStart};
use tidelog_consensus::raft_log::{GroupLog, GroupWrite, RaftLog, RaftLogError};
use tidelog_consensus::votes::Vote;
use tidelog_engine::replica::{Checkpoint, Engine, EntryId};
use tidelog_engine::seeded;
use tidelog_state::checkpoint::group_genesis;
use tidelog_state::cluster::GroupPlacement;
use tidelog_state::splits::is_first_checkpoint;
use tidelog_wire::ids::{GroupId, ReplicaId};

/// What the disk has of one group.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoredGroup {
    /// Its part of the raft log.
    pub log: GroupLog,
    /// Facts from the newest readable checkpoint.
    pub checkpoint: Option<CheckpointFacts>,
    /// Its entry in the votes file.
    pub vote: Option<Vote>,
}

/// With which data a replica starts. The caller uses the parts in this order.
#[derive(Clone, Debug)]
pub(crate) struct ReplicaSetup {
    /// Names the replica in the raft log. Must be durable before the next part.
    pub named: Option<GroupWrite>,
    /// The group's first checkpoint. The machine is restored from it, or from the existing
    /// checkpoint. A blank replica has no machine.
    pub first: Option<Checkpoint>,
    /// For the core.
    pub start: ReplicaStart,
}

impl StoredGroup {
    /// Reads the files of `group` for `replica`. `vote` is the entry that the start of the node
    /// found in the votes file.
    ///
    /// # Errors
    /// [`RaftLogError`]: the raft log of the group cannot be read. This is no error if it belongs
    /// to another replica, because it will be cleared. An unreadable checkpoint counts as missing.
    pub(crate) fn load(
        engine: &Engine,
        raft_log: &dyn RaftLog,
        vote: Option<&Vote>,
        group: GroupId,
        replica: ReplicaId,
    ) -> Result<Self, RaftLogError> {
        let log = raft_log.load(group).or_else(|error| match raft_log.replica(group) {
            Ok(Some(other)) if other != replica => {
                Ok(GroupLog { replica: Some(other), ..GroupLog::default() })
            }
            Ok(_) | Err(_) => Err(error),
        })?;
        let checkpoint = engine.load_checkpoint(group).ok().flatten();
        Ok(Self {
            log,
            checkpoint: checkpoint.map(|loaded| CheckpointFacts::from(&loaded.newest)),
            vote: vote.copied(),
        })
    }

    /// The data of `replica`. The raft log must belong to it.
    #[must_use]
    pub(crate) fn start_of(self, group: GroupId, replica: ReplicaId) -> ReplicaStart {
        let Self { log, checkpoint, vote } = self;
        // A removed replica that had data keeps its checkpoint. It must still vote, because other members
        // may not know of the removal yet.
        let is_its_own = |known: &CheckpointFacts| known.members.contains(replica) || log.had_data();
        let checkpoint = checkpoint.filter(is_its_own).unwrap_or_default();
        ReplicaStart { group, replica, checkpoint, log, vote: vote.filter(|vote| vote.replica == replica) }
    }

    /// Decides with which data `replica` starts. `genesis` is the placement of its group if the
    /// replica is an initial member.
    #[must_use]
    pub(crate) fn begin(
        self,
        group: GroupId,
        replica: ReplicaId,
        genesis: Option<&GroupPlacement>,
    ) -> ReplicaSetup {
        let continues = self.log.replica == Some(replica);
        let named = GroupWrite { clear: true, replica: Some(replica), ..GroupWrite::new(group) };
        if let Some(first) =
            self.checkpoint.clone().filter(|_| !continues && self.is_unstarted_child(replica))
        {
            let term = first.applied.term.get();
            let commit = first.applied.index.get();
            let hard_state = HardState { term, commit, ..HardState::default() };
            let log =
                GroupLog { replica: Some(replica), hard_state: hard_state.clone(), ..GroupLog::default() };
            let start = ReplicaStart { group, replica, checkpoint: first, log, vote: None };
            return ReplicaSetup {
                named: Some(GroupWrite { hard_state: Some(hard_state), ..named }),
                first: None,
                start,
            };
        }

        let mut start =
            if continues { self.start_of(group, replica) } else { ReplicaStart::blank(group, replica) };
        let genesis = genesis.filter(|_| !continues || !seeded!(StartWithoutFirstCheckpoint));
        let first = genesis.filter(|_| holds_nothing(&start)).map(|known| group_genesis(group, known));
        if let Some(first) = &first {
            start.checkpoint = CheckpointFacts::from(first);
        }
        ReplicaSetup { named: (!continues).then_some(named), first, start }
    }

    /// Whether a split has left the checkpoint for `replica`, which has not run since.
    pub(crate) fn is_unstarted_child(&self, replica: ReplicaId) -> bool {
        let is_first =
            |known: &CheckpointFacts| is_first_checkpoint(known) && known.members.contains(replica);
        self.checkpoint.as_ref().is_some_and(is_first)
            && self.log.replica.is_none()
            && self.vote.is_none_or(|vote| vote.replica != replica)
    }

    /// Whether the replica can restart from `snapshot`: it must not be older than the newest checkpoint,
    /// and the raft log must continue it. After an installation, the raft log is empty until the next
    /// entry, and only the checkpoint has the entry at its end.
    pub(super) fn continues_from(&self, snapshot: EntryId) -> bool {
        let newest = self.checkpoint.as_ref().map(|checkpoint| checkpoint.applied).unwrap_or_default();
        snapshot == newest
            || snapshot.index > newest.index && self.log.term(snapshot.index) == Some(snapshot.term)
    }
}

/// Whether the replica has no data, and has never voted or acknowledged anything.
fn holds_nothing(start: &ReplicaStart) -> bool {
    let log = &start.log;
    start.is_blank()
        && log.span.is_none()
        && log.hard_state == HardState::default()
        && log.install.is_none()
        && start.vote.is_none()
}

#[cfg(test)]
mod tests {
    use tidelog_consensus::raft_log::{Span, TermRun};
    use tidelog_engine::defects::{Defect, assert_caught};
    use tidelog_engine::replica::Members;
    use tidelog_state::machine::Catalogue;
    use tidelog_wire::ids::{NodeId, RaftIndex, Term};

    use super::*;

    const GROUP: GroupId = GroupId(1);
    const REPLICA: ReplicaId = ReplicaId(2);

    fn log_of(replica: ReplicaId) -> GroupLog {
        GroupLog { replica: Some(replica), ..GroupLog::default() }
    }

    fn first_member() -> GroupPlacement {
        let catalogue = Catalogue::genesis(&[GROUP], &[NodeId(0), NodeId(1), NodeId(2)]);
        let placement = catalogue.group(GROUP).unwrap().clone();
        assert!(placement.genesis.contains(&(REPLICA, NodeId(1))));
        placement
    }

    /// Regression test. A node was killed right after it had started a replica. At the next start,
    /// its catalogue did not list the replica yet. When the catalogue listed it, the simulated node
    /// did not start the replica, because the raft log already named it.
    #[test]
    fn a_replica_that_the_raft_log_names_continues_with_its_data() {
        let applied = EntryId { index: RaftIndex(7), term: Term(3) };
        let members = Members::of_voters(vec![(REPLICA, NodeId(1))]);
        let known = CheckpointFacts { applied, last_durable: applied, members };
        let held = StoredGroup { log: log_of(REPLICA), checkpoint: Some(known.clone()), vote: None };
        let begun = held.clone().begin(GROUP, REPLICA, None);
        assert!(begun.named.is_none() && begun.first.is_none());
        assert_eq!(begun.start.checkpoint, known);

        // For another replica, one batch clears everything and writes the name.
        let begun = held.begin(GROUP, ReplicaId(9), None);
        assert!(begun.named.is_some_and(|named| named.clear && named.replica == Some(ReplicaId(9))));
        assert!(begun.start.is_blank());
    }

    /// Regression: a replica had just installed a snapshot, and reused a damaged file. Its raft log was
    /// empty, and nobody wrote to the group, so each repair was refused as outdated.
    #[test]
    fn a_repair_fits_a_replica_that_has_only_its_checkpoint() {
        let entry = |index, term| EntryId { index: RaftIndex(index), term: Term(term) };
        let known = CheckpointFacts { applied: entry(7, 3), ..CheckpointFacts::default() };
        let held = |log| StoredGroup { log, checkpoint: Some(known.clone()), vote: None };
        let empty = held(log_of(REPLICA));
        assert!(empty.continues_from(entry(7, 3)));
        assert!(!empty.continues_from(entry(6, 3)) && !empty.continues_from(entry(8, 3)));

        let span = Some(Span { first: RaftIndex(8), last: RaftIndex(9) });
        let terms = vec![TermRun { first: RaftIndex(8), term: Term(4) }];
        let longer = held(GroupLog { span, terms, ..log_of(REPLICA) });
        assert!(longer.continues_from(entry(7, 3)) && longer.continues_from(entry(9, 4)));
        assert!(!longer.continues_from(entry(9, 3)) && !longer.continues_from(entry(10, 4)));
    }

    /// Regression test. The power was cut when the raft logs named all initial members of a new
    /// group, but no member had its first checkpoint. After the restart the nodes did not know the
    /// group yet. Later all members started blank, so the group could never elect a leader.
    #[test]
    fn an_initial_member_without_its_first_checkpoint_gets_it_after_a_crash() {
        let placement = first_member();
        let named = StoredGroup { log: log_of(REPLICA), ..StoredGroup::default() };
        let begun = named.begin(GROUP, REPLICA, Some(&placement));
        assert_eq!(begun.first, Some(group_genesis(GROUP, &placement)));
        assert!(begun.named.is_none() && !begun.start.is_blank());

        // A member that had more data has lost it. It must not start with the first checkpoint.
        let span = Some(Span { first: RaftIndex(2), last: RaftIndex(3) });
        let vote = Vote { group: GROUP, replica: REPLICA, term: Term(4), vote: None };
        for lost in [
            StoredGroup { log: GroupLog { span, ..log_of(REPLICA) }, ..StoredGroup::default() },
            StoredGroup { log: log_of(REPLICA), vote: Some(vote), ..StoredGroup::default() },
        ] {
            let begun = lost.begin(GROUP, REPLICA, Some(&placement));
            assert!(begun.first.is_none() && begun.start.is_blank());
        }
    }

    #[test]
    fn an_initial_member_that_starts_blank_is_caught() {
        assert_caught(
            Defect::StartWithoutFirstCheckpoint,
            an_initial_member_without_its_first_checkpoint_gets_it_after_a_crash,
        );
    }
}
