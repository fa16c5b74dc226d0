//! **Eventual full redundancy**: soon after all faults end, every raft group has all its replicas.
//!
//! This is a liveness property, unlike most others here (B. Alpern and F. Schneider, "Defining
//! Liveness", 1985). At the end of a run the simulator repairs all faults. Then, within a bounded
//! virtual time:
//! 1. every group must have a leader;
//! 2. every intended replica must have its intended role, and must have applied all entries;
//! 3. all replicas must be equal: state machines, logs and segment files.
//!
//! The simulator calls [`missing`] repeatedly until it returns `None` or the time is over. Then
//! [`Comparison`] compares all state machines and files.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_engine::replica::Checkpoint;
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset, RaftIndex, ReplicaId, Term};
use xxhash_rust::xxh3::xxh3_64;

use super::{Result, Violation, holds};

const PROPERTY: &str = "eventual full redundancy";

/// The status of a replica after all faults have ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FinalStatus {
    pub(crate) group: GroupId,
    pub(crate) node: NodeId,
    pub(crate) replica: ReplicaId,
    /// Whether the replica considers itself a voter.
    pub(crate) voter: bool,
    /// The leader that the replica knows.
    pub(crate) leader: Option<NodeId>,
    pub(crate) term: Term,
    /// The last entry of its raft log.
    pub(crate) last: RaftIndex,
    /// The last entry that its state machine has applied.
    pub(crate) applied: RaftIndex,
    /// The reason if the replica is halted.
    pub(crate) halted: Option<String>,
}

/// The intended replicas of each group.
pub(crate) type Intent = BTreeMap<GroupId, BTreeMap<ReplicaId, IntendedReplica>>;

/// The intended node and role of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IntendedReplica {
    pub(crate) node: NodeId,
    /// Whether it should be a voter.
    pub(crate) voter: bool,
}

/// Describes the first difference between `intent` and the real replicas in `looks`. `None` if
/// there is none.
pub(crate) fn missing(intent: &Intent, looks: &[FinalStatus]) -> Option<String> {
    let mut first: BTreeMap<GroupId, &FinalStatus> = BTreeMap::new();
    for (group, replicas) in intent {
        for (replica, wanted) in replicas {
            let look = looks.iter().find(|look| look.group == *group && look.replica == *replica);
            let Some(look) = look.filter(|look| look.node == wanted.node) else {
                return Some(format!("group {group} has no replica {replica} on node {}", wanted.node));
            };
            if let Some(gap) = missing_of(look, *wanted) {
                return Some(gap);
            }

            let other = first.entry(*group).or_insert(look);
            if (other.last, other.term, other.leader) != (look.last, look.term, look.leader) {
                return Some(format!("replicas differ: {other:?}, {look:?}"));
            }
        }
    }

    let wanted: BTreeSet<_> =
        intent.iter().flat_map(|(group, all)| all.keys().map(|replica| (*group, *replica))).collect();
    let surplus = looks.iter().find(|look| !wanted.contains(&(look.group, look.replica)));
    surplus.map(|look| format!("this replica is no longer wanted: {look:?}"))
}

fn missing_of(look: &FinalStatus, wanted: IntendedReplica) -> Option<String> {
    if look.halted.is_some() {
        Some(format!("a replica is halted: {look:?}"))
    } else if look.leader.is_none() {
        Some(format!("a replica knows no leader: {look:?}"))
    } else if look.voter != wanted.voter {
        Some(format!("a replica has the wrong role, wanted {wanted:?}: {look:?}"))
    } else if look.applied != look.last {
        Some(format!("a replica has not applied all entries: {look:?}"))
    } else {
        None
    }
}

/// Compares replicas that have applied the same entries.
#[derive(Debug, Default)]
pub(crate) struct Comparison {
    machines: BTreeMap<GroupId, (NodeId, Checkpoint)>,
    files: BTreeMap<(LogId, Offset), (NodeId, u64, usize)>,
    /// Start and end of each log.
    logs: BTreeMap<LogId, (NodeId, Offset, Offset)>,
}

impl Comparison {
    /// Compares the state machine of `group` on `node`, given by its checkpoint.
    ///
    /// # Errors
    /// It differs from the state machine on another node.
    pub(crate) fn machine(&mut self, node: NodeId, group: GroupId, state: &Checkpoint) -> Result<()> {
        let (first, known) = self.machines.entry(group).or_insert_with(|| (node, state.clone()));
        if known == state {
            return Ok(());
        }

        let parts = [
            ("applied", known.applied == state.applied),
            ("apply version", known.apply_version == state.apply_version),
            ("members", known.members == state.members),
            ("logs", known.logs == state.logs),
            ("state", known.state == state.state),
        ];

        let differing: Vec<_> = parts.iter().filter(|(_, same)| !same).map(|(name, _)| *name).collect();
        let what = differing.join(", ");
        Err(Violation::of(
            PROPERTY,
            format!(
                "group {group}: the state machines of nodes {first} and {node} differ in {what}: {known:?}, \
                 {state:?}"
            ),
        ))
    }

    /// Compares a segment file on `node`, sealed or active. After a trim, one node may have deleted
    /// the file earlier than another. This is no violation.
    ///
    /// # Errors
    /// It differs from the file on another node.
    pub(crate) fn file(&mut self, node: NodeId, log: LogId, base: Offset, bytes: &[u8]) -> Result<()> {
        let hash = xxh3_64(bytes);
        let len = bytes.len();
        let first = *self.files.entry((log, base)).or_insert((node, hash, len));
        holds(PROPERTY, first.1 == hash, || {
            format!(
                "log {log}, segment {base}: {} bytes on node {}, but {len} different bytes on node {node}",
                first.2, first.0
            )
        })
    }

    /// Compares the start and end of a log on `node`.
    ///
    /// # Errors
    /// They differ from those on another node.
    pub(crate) fn log(&mut self, node: NodeId, log: LogId, start: Offset, end: Offset) -> Result<()> {
        let first = *self.logs.entry(log).or_insert((node, start, end));
        holds(PROPERTY, (first.1, first.2) == (start, end), || {
            format!("log {log}: {}..{} on node {}, {start}..{end} on node {node}", first.1, first.2, first.0)
        })
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, Partition};

    use super::*;

    const GROUP: GroupId = GroupId(1);
    const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

    fn look(node: u64) -> FinalStatus {
        FinalStatus {
            group: GROUP,
            node: NodeId(node),
            replica: ReplicaId(node + 1),
            voter: true,
            leader: Some(NodeId(0)),
            term: Term(3),
            last: RaftIndex(9),
            applied: RaftIndex(9),
            halted: None,
        }
    }

    fn group_genesis() -> Checkpoint {
        tidelog_state::checkpoint::genesis_checkpoint(GROUP, &[NodeId(0)], &[GROUP])
    }

    fn intent() -> Intent {
        let wanted = [0, 1]
            .map(|node| (ReplicaId(node + 1), IntendedReplica { node: NodeId(node), voter: true }))
            .into();
        Intent::from([(GROUP, wanted)])
    }

    #[test]
    fn every_difference_from_the_intended_replicas_is_reported() {
        let complete = [look(0), look(1)];
        assert_eq!(missing(&intent(), &complete), None);
        let broken: [fn(&mut FinalStatus); 7] = [
            |look| look.leader = None,
            |look| look.voter = false,
            |look| look.applied = RaftIndex(8),
            |look| look.halted = Some("it lost state".to_owned()),
            |look| look.term = Term(4),
            |look| (look.last, look.applied) = (RaftIndex(8), RaftIndex(8)),
            |look| look.replica = ReplicaId(7),
        ];

        for break_it in broken {
            let mut other = look(1);
            break_it(&mut other);
            assert!(missing(&intent(), &[look(0), other.clone()]).is_some(), "{other:?}");
        }
        assert!(missing(&intent(), &[look(0)]).is_some(), "a replica is missing");
        assert!(missing(&intent(), &[look(0), look(1), look(2)]).is_some(), "there is an extra replica");
    }

    #[test]
    fn replicas_that_differ_are_a_violation() {
        let mut checker = Comparison::default();
        let state = |apply_version| Checkpoint { apply_version, ..group_genesis() };
        assert_eq!(checker.machine(NodeId(0), GROUP, &state(1)), Ok(()));
        assert_eq!(checker.machine(NodeId(1), GROUP, &state(1)), Ok(()));
        assert!(checker.machine(NodeId(2), GROUP, &state(2)).is_err());
        assert_eq!(checker.file(NodeId(0), LOG, Offset(0), b"abc"), Ok(()));
        assert!(checker.file(NodeId(1), LOG, Offset(0), b"abd").is_err());
        assert_eq!(checker.log(NodeId(0), LOG, Offset(0), Offset(4)), Ok(()));
        assert!(checker.log(NodeId(1), LOG, Offset(0), Offset(3)).is_err());
    }
}
