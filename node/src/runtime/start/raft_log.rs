//! Decides what a start does if it cannot read the raft log. One table maps the part that was read,
//! and the result, to a verdict:
//!
//! - If a summary follows the damage, the raft log begins after it. The older part moves to quarantine.
//! - Any other damaged raft log moves to quarantine as a whole, and the node opens an empty one. In both
//!   cases the votes file and the checkpoints then show which replicas have lost votes or entries.
//! - If only the data of one group cannot be read, only the replica of that group does not start.
//! - If the disk refuses to open the raft log, nothing is changed and the node does not start. That
//!   is no damage, and the next start may succeed.
//!
//! On a full disk, opening the raft log uses the space of the disk reserve.
//!
//! Each combination matches exactly one row, and each row has a test. `docs/design/recovery.md` shows the
//! same rows.
//!
//! Not here: whether the raft log continues the checkpoint (`tidelog_consensus::core`).

use std::sync::Arc;

use tidelog_consensus::raft_log::{
    EngineLogOptions, GroupLog, RaftLog, RaftLogError, Resolved, begin_after_damage,
};
use tidelog_engine::replica::Engine;
use tidelog_wire::ids::GroupId;

use crate::runtime::config::{NodeConfig, StartError};
use crate::runtime::fatal::TimedSyncs;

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
pub(super) enum Seen {
    /// The data is valid.
    Read,
    /// The data is damaged.
    Damaged,
    /// The operating system refused to read or write.
    Refused,
}

impl Seen {
    const fn of(error: &RaftLogError) -> Self {
        match error {
            RaftLogError::Damaged { .. } => Self::Damaged,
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
    pub(super) seen: &'static [Seen],
    /// What the start does.
    pub(super) verdict: RaftLogAction,
}

/// The decision table.
pub(super) const TABLE: &[Row] = &[
    Row {
        name: "raft_log_read",
        parts: &[Part::Whole, Part::OneGroup],
        seen: &[Seen::Read],
        verdict: RaftLogAction::Use,
    },
    Row {
        name: "raft_log_damaged",
        parts: &[Part::Whole],
        seen: &[Seen::Damaged],
        verdict: RaftLogAction::Quarantine,
    },
    Row {
        name: "raft_log_refused",
        parts: &[Part::Whole],
        seen: &[Seen::Refused],
        verdict: RaftLogAction::Refuse,
    },
    Row {
        name: "raft_log_of_a_group_lost",
        parts: &[Part::OneGroup],
        seen: &[Seen::Damaged, Seen::Refused],
        verdict: RaftLogAction::Halt,
    },
];

impl Row {
    fn holds(&self, part: Part, seen: Seen) -> bool {
        self.parts.contains(&part) && self.seen.contains(&seen)
    }
}

/// The result if no row matches, which a test excludes.
const HOLE: Row = Row { name: "none", parts: &[], seen: &[], verdict: RaftLogAction::Refuse };

/// The row for this combination.
///
/// # Panics
/// If no row matches, which a test excludes.
pub(super) fn decide(part: Part, seen: Seen) -> &'static Row {
    let found = TABLE.iter().find(|row| row.holds(part, seen));
    assert!(found.is_some(), "no row for {part:?}, {seen:?}");
    found.unwrap_or(&HOLE)
}

/// Opens the raft log of the node.
pub(super) fn open(
    config: &NodeConfig,
    engine: &Engine,
    notes: &mut Vec<String>,
) -> Result<Arc<dyn RaftLog>, StartError> {
    let dir = engine.raft_log_dir();
    let options = EngineLogOptions { secret: Some(config.seed), ..config.tuning.raft_log };
    let attempt = || {
        let policy = Arc::new(TimedSyncs {
            clock: Arc::clone(&config.clock),
            metrics: Arc::clone(&config.metrics),
            fatal: config.fatal.clone(),
        });
        let stored = (config.open_raft_log)(Arc::clone(engine.storage()), &dir, options, policy)?;
        let resolved = Resolved::new(stored, Arc::clone(engine.storage()), engine.dir());
        Ok::<Arc<dyn RaftLog>, _>(Arc::new(resolved))
    };
    let is_full = |error: &RaftLogError| matches!(error, RaftLogError::Full { .. });
    let error = match engine.with_raft_reserve(attempt, is_full) {
        Ok(log) => return Ok(log),
        Err(error) => error,
    };
    let row = decide(Part::Whole, Seen::of(&error));
    tracing::warn!(row = row.name, "cannot read the raft log: {error}");
    if row.verdict != RaftLogAction::Quarantine {
        return Err(error.into());
    }
    let why = error.to_string();
    notes.push(why.clone());
    // After a failure here, moving the whole raft log may still work, because that copies nothing.
    let pieces = begin_after_damage(engine, &dir, &why);
    let pieces = pieces.inspect_err(|error| notes.push(format!("cannot shorten the raft log: {error}")));
    if let Some(piece) = pieces.unwrap_or_default().last() {
        notes.push(format!("the raft log begins after the damage; see quarantine: {}", piece.display()));
        match engine.with_raft_reserve(attempt, is_full) {
            Err(error @ RaftLogError::Damaged { .. }) => notes.push(error.to_string()),
            opened => return Ok(opened?),
        }
    }
    let moved = engine.quarantine(&dir, &why)?;
    notes.push(format!("moved the raft log to quarantine: {}", moved.piece.display()));
    Ok(engine.with_raft_reserve(attempt, is_full)?)
}

/// Reads the raft log of one group. After an error, the replica of the group does not start.
pub(super) fn load(raft_log: &dyn RaftLog, group: GroupId) -> Result<GroupLog, RaftLogError> {
    raft_log.load(group).inspect_err(|error| {
        let row = decide(Part::OneGroup, Seen::of(error));
        tracing::warn!(row = row.name, %group, "cannot read the raft log of a group: {error}");
    })
}

#[cfg(test)]
mod tests;
