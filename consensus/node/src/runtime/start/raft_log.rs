//! A node must start even if its raft log is damaged, but must not give up data because of an error that may
//! pass. One table decides what a start does, from the part of the raft log that was read and the result:
//!
//! - If a *summary* follows the damage, the raft log begins after the damage. A summary is a batch in the
//!   raft log that repeats the votes and other values of all raft groups. The older part moves to quarantine,
//!   a directory that keeps what recovery removes.
//! - Any other damaged raft log moves to quarantine as a whole, and the node opens an empty raft log. In both
//!   cases the votes file and the checkpoints then show which replicas have lost votes or entries.
//! - If only the data of one raft group cannot be read, only the replica of that group does not start.
//! - If a bad block keeps the raft log closed, nothing is changed, because the error may pass and may have
//!   hit all nodes. The node runs without replicas, like a node that has lost its raft log. So it gives up
//!   its files only after each group has confirmed a majority without it. If the raft log opens before that,
//!   the node restarts with it.
//! - If a bad block keeps the raft log closed and no other node votes in the meta group (the raft group that
//!   replicates the cluster's metadata), or if the disk refuses anything else, nothing is changed and the
//!   node does not start. That is no damage, and the next start may succeed.
//!
//! On a full disk, opening the raft log uses the disk reserve, which is the space that a node keeps for that
//! case.
//!
//! Each combination matches exactly one row, and each row has a test. `docs/design/recovery.md` shows the
//! same rows.
//!
//! Not here: whether the raft log continues the checkpoint (`tidelog_consensus::core`).

use std::sync::Arc;
use std::time::Duration;

use tidelog_consensus::raft_log::{
    EngineLogOptions, GroupLog, RaftLog, RaftLogError, ResolvingLog, UnreadableLog, begin_after_damage,
};
use tidelog_engine::replica::Engine;
use tidelog_wire::ids::GroupId;

use crate::runtime::config::{DiscardedState, NodeConfig, Reformat, StartError};
use crate::runtime::fatal::TimedSyncs;
use crate::runtime::handle::NodeHandle;

/// The first and the longest pause before a running node tries to open its raft log again.
const RETRY_PAUSE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(30));

/// The part of the raft log that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// All files, when the raft log is opened.
    Whole,
    /// Entries and state of one group.
    OneGroup,
}

/// The result of reading it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadOutcome {
    /// The data is valid.
    Read,
    /// The data is damaged.
    Damaged,
    /// A bad block keeps the raft log closed, and other nodes vote in the meta group.
    Unreadable,
    /// A bad block keeps the raft log closed and no other node votes, or the operating system refused
    /// something else.
    Refused,
}

impl ReadOutcome {
    const fn of(error: &RaftLogError) -> Self {
        match error {
            RaftLogError::Damaged { .. } => Self::Damaged,
            RaftLogError::Unreadable(_) => Self::Unreadable,
            RaftLogError::Io { .. }
            | RaftLogError::Full { .. }
            | RaftLogError::Compacted { .. }
            | RaftLogError::Missing { .. }
            | RaftLogError::Gap { .. } => Self::Refused,
        }
    }
}

/// What the start does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RaftLogAction {
    /// Continue with the data.
    Use,
    /// Move the raft log to quarantine: up to the damage if a summary follows it, otherwise as a whole.
    Quarantine,
    /// Start all replicas except this one.
    Halt,
    /// Change nothing, and start the node without its replicas.
    Wait,
    /// Change nothing, and do not start the node.
    Refuse,
}

/// One row. It matches every combination of its parts and results.
#[derive(Clone, Copy, Debug)]
pub(super) struct Row {
    /// Its name in the tests and the documentation.
    pub(super) name: &'static str,
    /// The parts that it matches.
    pub(super) parts: &'static [Part],
    /// The results that it matches.
    pub(super) seen: &'static [ReadOutcome],
    /// What the start does.
    pub(super) verdict: RaftLogAction,
}

/// The decision table.
pub(super) const TABLE: &[Row] = &[
    Row {
        name: "raft_log_read",
        parts: &[Part::Whole, Part::OneGroup],
        seen: &[ReadOutcome::Read],
        verdict: RaftLogAction::Use,
    },
    Row {
        name: "raft_log_damaged",
        parts: &[Part::Whole],
        seen: &[ReadOutcome::Damaged],
        verdict: RaftLogAction::Quarantine,
    },
    Row {
        name: "raft_log_unreadable",
        parts: &[Part::Whole, Part::OneGroup],
        seen: &[ReadOutcome::Unreadable],
        verdict: RaftLogAction::Wait,
    },
    Row {
        name: "raft_log_refused",
        parts: &[Part::Whole],
        seen: &[ReadOutcome::Refused],
        verdict: RaftLogAction::Refuse,
    },
    Row {
        name: "raft_log_of_a_group_lost",
        parts: &[Part::OneGroup],
        seen: &[ReadOutcome::Damaged, ReadOutcome::Refused],
        verdict: RaftLogAction::Halt,
    },
];

impl Row {
    fn holds(&self, part: Part, seen: ReadOutcome) -> bool {
        self.parts.contains(&part) && self.seen.contains(&seen)
    }
}

/// The result if no row matches, which a test excludes.
const HOLE: Row = Row { name: "none", parts: &[], seen: &[], verdict: RaftLogAction::Refuse };

/// The row for this combination.
///
/// # Panics
/// If no row matches, which a test excludes.
pub(super) fn decide(part: Part, seen: ReadOutcome) -> &'static Row {
    let found = TABLE.iter().find(|row| row.holds(part, seen));
    assert!(found.is_some(), "no row for {part:?}, {seen:?}");
    found.unwrap_or(&HOLE)
}

/// Opens the files of the raft log as they are.
fn attempt(config: &NodeConfig, engine: &Engine) -> Result<Arc<dyn RaftLog>, RaftLogError> {
    let dir = engine.raft_log_dir();
    let options = EngineLogOptions { secret: Some(config.seed), ..config.tuning.raft_log };
    let open = || {
        let policy = Arc::new(TimedSyncs {
            clock: Arc::clone(&config.clock),
            metrics: Arc::clone(&config.metrics),
            fatal: config.fatal.clone(),
        });
        (config.open_raft_log)(Arc::clone(engine.storage()), &dir, options, policy)
    };
    let stored = engine.with_raft_reserve(open, |error| matches!(error, RaftLogError::Full { .. }))?;
    Ok(Arc::new(ResolvingLog::new(stored, Arc::clone(engine.storage()), engine.dir())))
}

/// Opens the raft log of the node.
pub(super) fn open(
    config: &NodeConfig,
    engine: &Engine,
    notes: &mut Vec<String>,
) -> Result<Arc<dyn RaftLog>, StartError> {
    let error = match attempt(config, engine) {
        Ok(log) => return Ok(log),
        Err(error) => error,
    };
    let seen = match ReadOutcome::of(&error) {
        ReadOutcome::Unreadable if !has_other_voters(engine) => ReadOutcome::Refused,
        seen
        @ (ReadOutcome::Read | ReadOutcome::Damaged | ReadOutcome::Unreadable | ReadOutcome::Refused) => seen,
    };
    let row = decide(Part::Whole, seen);

    tracing::warn!(row = row.name, "cannot read the raft log: {error}");
    match (row.verdict, error) {
        (RaftLogAction::Quarantine, error) => quarantine(config, engine, &error, notes),
        (RaftLogAction::Wait, RaftLogError::Unreadable(block)) => Ok(Arc::new(UnreadableLog(block))),
        (_, error) => Err(error.into()),
    }
}

/// Whether the checkpoint of the meta group has a replica on this node, and a voter on another one.
fn has_other_voters(engine: &Engine) -> bool {
    let Ok(Some(loaded)) = engine.load_checkpoint(GroupId::META) else { return false };
    let members = loaded.newest.members;
    let node = engine.identity().node;
    members.replica_on(node).is_some() && !members.count_only_on(node)
}

/// Whether `raft_log` only stands for one that a bad block keeps closed.
pub(super) fn is_unreadable(raft_log: &dyn RaftLog) -> bool {
    raft_log.groups().is_empty()
        && matches!(raft_log.replica(GroupId::META), Err(RaftLogError::Unreadable(_)))
}

/// Restarts a node that runs without its raft log, as soon as the disk reads that.
pub(super) async fn restart_when_readable(node: NodeHandle, config: NodeConfig) {
    let mut pause = RETRY_PAUSE.0;
    loop {
        node.executor().sleep(pause).await;
        let config = config.clone();
        let attempted = node.with_files(move |engine, _| attempt(&config, engine).map(drop)).await;
        // A start keeps what it can of a damaged raft log.
        if matches!(attempted, Ok(Ok(()) | Err(RaftLogError::Damaged { .. }))) {
            let why = "the disk reads the raft log again".to_owned();
            return node.demand(Reformat { given_up: DiscardedState::Nothing, why });
        }
        pause = pause.saturating_mul(2).min(RETRY_PAUSE.1);
    }
}

/// Moves the damaged part of the raft log to quarantine, and opens the rest.
fn quarantine(
    config: &NodeConfig,
    engine: &Engine,
    error: &RaftLogError,
    notes: &mut Vec<String>,
) -> Result<Arc<dyn RaftLog>, StartError> {
    let dir = engine.raft_log_dir();
    let why = error.to_string();
    notes.push(why.clone());

    // After a failure here, moving the whole raft log may still work, because that copies nothing.
    let pieces = begin_after_damage(engine, &dir, &why);
    let pieces = pieces.inspect_err(|error| notes.push(format!("cannot shorten the raft log: {error}")));
    if let Some(piece) = pieces.unwrap_or_default().last() {
        notes.push(format!("the raft log begins after the damage; see quarantine: {}", piece.display()));
        match attempt(config, engine) {
            Err(error @ RaftLogError::Damaged { .. }) => notes.push(error.to_string()),
            opened => return Ok(opened?),
        }
    }

    let moved = engine.quarantine(&dir, &why)?;
    notes.push(format!("moved the raft log to quarantine: {}", moved.piece.display()));
    Ok(attempt(config, engine)?)
}

/// Reads the raft log of one group. After an error, the replica of the group does not start.
pub(super) fn load(raft_log: &dyn RaftLog, group: GroupId) -> Result<GroupLog, RaftLogError> {
    raft_log.load(group).inspect_err(|error| {
        let row = decide(Part::OneGroup, ReadOutcome::of(error));
        tracing::warn!(row = row.name, %group, "cannot read the raft log of a group: {error}");
    })
}

#[cfg(test)]
mod tests;
