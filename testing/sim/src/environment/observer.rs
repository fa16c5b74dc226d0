//! Reports the steps of a node to the simulation.

use std::sync::atomic::{AtomicU64, Ordering};

use tidelog_consensus::core::{
    Answer, CommittedEntry, Compaction, Effects, GroupStatus, Halt, Input, LeaderChange, NodeCore,
    OutgoingMessage, PersistTask, Refusal, SnapshotFetch, Token,
};
use tidelog_node::runtime::Observer;
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::{GroupId, RaftIndex, ReplicaId, Term};

use super::processes::Process;
use crate::node::Report;

/// Reports the steps of one process.
#[derive(Debug)]
pub struct Steps {
    process: Process<Report>,
    /// Inputs since the core was last asked for its effects.
    inputs: AtomicU64,
}

/// What a core demands after some inputs.
#[derive(Clone, Debug, Default)]
pub struct Demands {
    /// Number of inputs.
    pub inputs: u64,
    /// Messages to send.
    pub sends: Vec<OutgoingMessage>,
    /// Data to persist.
    pub persists: Vec<PersistTask>,
    /// Committed entries, by group.
    pub committed: Vec<CommittedEntries>,
    /// The entries that linearizable reads must wait for.
    pub read_indexes: Vec<(Token, RaftIndex)>,
    /// Changes of leadership.
    pub leadership: Vec<LeaderChange>,
    /// Replicas that have halted.
    pub halts: Vec<(ReplicaId, Halt)>,
    /// Refused messages.
    pub refusals: Vec<Refusal>,
    /// Log prefixes to drop.
    pub compactions: Vec<Compaction>,
    /// Snapshots to fetch.
    pub fetches: Vec<SnapshotFetch>,
    /// Groups that no longer need a staged snapshot.
    pub abandoned: Vec<GroupId>,
}

/// Entries that a node knows to be committed.
#[derive(Clone, Debug)]
pub struct CommittedEntries {
    /// Their group.
    pub group: GroupId,
    /// The term of the node's replica.
    pub term: Term,
    /// Index and term of each entry.
    pub entries: Vec<(RaftIndex, Term)>,
}

impl Steps {
    /// An observer that reports as `process`.
    #[must_use]
    pub const fn of(process: Process<Report>) -> Self {
        Self { process, inputs: AtomicU64::new(0) }
    }
}

impl Observer for Steps {
    fn begins(&self, replicas: &[GroupStatus]) {
        self.process.report(Report::Begins(replicas.to_vec()));
    }

    fn receives(&self, input: &Input) {
        self.inputs.fetch_add(1, Ordering::Relaxed);
        match input {
            Input::Tick
            | Input::Delayed(_)
            | Input::Message { .. }
            | Input::Propose { .. }
            | Input::Applied { .. }
            | Input::SnapshotWithdrawn { .. }
            | Input::Forget { .. } => {}
            Input::Persisted { .. }
            | Input::ReadIndex { .. }
            | Input::LogRead { .. }
            | Input::LogDamaged { .. }
            | Input::Proven { .. }
            | Input::FirstVoter { .. }
            | Input::Checkpointed { .. }
            | Input::SnapshotStaged { .. }
            | Input::SnapshotInstalled { .. }
            | Input::SnapshotExported { .. }
            | Input::TransferLeader { .. }
            | Input::Start(_)
            | Input::Stop { .. }
            | Input::ChangeMembers { .. }
            | Input::PeerDown { .. }
            | Input::PeerEnded { .. }
            | Input::Halt { .. } => self.process.report(Report::Receives(Box::new(input.clone()))),
        }
    }

    fn demands(&self, core: &NodeCore, effects: &Effects) {
        let inputs = self.inputs.swap(0, Ordering::Relaxed);
        if effects.is_empty() {
            return;
        }

        let status = |group| core.status(group);
        let committed = effects.applies.iter().map(|task| {
            let entries = task.entries.iter().map(|entry| (entry.index, entry.term)).collect();
            let term = status(task.group).map(|status| status.term).unwrap_or_default();
            CommittedEntries { group: task.group, term, entries }
        });
        let halts = effects
            .halts
            .iter()
            .map(|halt| (status(halt.group).map(|status| status.replica).unwrap_or_default(), halt.clone()));
        let read_indexes = effects.replies.iter().filter_map(|reply| match reply.answer {
            Answer::ReadIndex(index) => Some((reply.token, index)),
            Answer::Failed(_) => None,
        });

        self.process.report(Report::Demands(Box::new(Demands {
            inputs,
            sends: effects.sends.clone(),
            persists: effects.persists.clone(),
            committed: committed.collect(),
            read_indexes: read_indexes.collect(),
            leadership: effects.leadership.clone(),
            halts: halts.collect(),
            refusals: effects.refusals.clone(),
            compactions: effects.compactions.clone(),
            fetches: effects.fetches.clone(),
            abandoned: effects.abandoned.clone(),
        })));
    }

    fn applies(&self, group: GroupId, entries: &[CommittedEntry], outcomes: &[(Option<Token>, Outcome)]) {
        let outcomes = outcomes.iter().map(|(_, outcome)| outcome.clone()).collect();
        self.process.report(Report::Applies { group, entries: entries.to_vec(), outcomes });
    }
}
