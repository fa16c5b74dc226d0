//! An operator must be able to examine a stopped node without changing it. The survey finds the replicas that
//! have lost votes or entries, by the same rules as a start.
//!
//! The survey also finds the entries that no checkpoint covers ([`uncovered`]), because the segments may lack
//! their records.
//!
//! Opening a raft log writes to it. So the caller passes a copy of the [`SURVEYED`] parts of a data
//! directory. The survey applies no entry. Some entries have their batch only in a segment, and the survey
//! reads these batches from the original directory.
//!
//! Not here: damage in segments (`tidelog_engine::offline`), and what a recovery would keep (`super`).

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use tidelog_consensus::raft_log::{RaftLog, RaftLogError, without_batch};
use tidelog_consensus::votes::Votes;
use tidelog_engine::directory::Options;
use tidelog_engine::replica::{CheckpointError, Engine, EntryId};
use tidelog_engine::storage::Storage;
use tidelog_state::checkpoint::UncoveredChanges;
use tidelog_state::cluster::GroupPlacement;
use tidelog_state::command;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{Generation, GroupId, RaftIndex, Term, TimestampMs};

use super::intact::load_readable;
use super::rebuild::{only_voter, without_checkpoint};
use super::{RecoverError, intact, open_raft_log_with};

/// The files and folders of a data directory that a survey reads. If the raft log has a volume,
/// the copy needs the directory `raft` of that volume: with the binding, the survey would change the original.
pub const SURVEYED: [&str; 4] = ["identity", "checkpoints", "raft", "votes"];

/// What the next start would find.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// The replicas that the checkpoints name.
    pub replicas: BTreeMap<GroupId, SurveyedReplica>,
    /// Damage of the raft log, the votes file and checkpoints, as errors with codes.
    pub damage: Vec<String>,
    /// The names of the channels in the newest checkpoint. Newer ones are missing.
    pub channels: BTreeMap<Generation, String>,
}

/// A replica of a stopped node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SurveyedReplica {
    /// Whether it has all of its votes and entries.
    pub is_intact: bool,
    /// Whether no other node votes in its group.
    pub is_only_voter: bool,
    /// Whether another node has a replica of its group, which may be a learner.
    pub has_others: bool,
}

/// Surveys `copy`, and changes it as a start would. It only reads the data directory `original`.
///
/// # Errors
/// [`RecoverError`] if the copy cannot be opened or read. Damage is no error.
pub fn survey(
    storage: &Arc<dyn Storage>,
    copy: &Path,
    original: &Path,
    now: TimestampMs,
) -> Result<Survey, RecoverError> {
    let engine = Engine::open(Arc::clone(storage), copy, Options { reserve_bytes: 0, ..Options::new(now) })?;
    let node = engine.identity().node;
    let (_, found) = Votes::open(storage.as_ref(), copy)?;
    let mut damage: Vec<String> = found.damage.iter().map(ToString::to_string).collect();
    let mut checkpoints = BTreeMap::new();
    let mut unreadable = Vec::new();

    for group in engine.groups_with_checkpoints()? {
        match engine.load_checkpoint(group) {
            Ok(loaded) => checkpoints.extend(loaded.map(|loaded| (group, loaded.newest))),
            Err(error @ CheckpointError::AllBad { .. }) => {
                damage.push(error.to_string());
                unreadable.push(group);
            }
            Err(error) => return Err(error.into()),
        }
    }

    let catalogue = checkpoints.get(&GroupId::META).and_then(|meta| Catalogue::decode(&meta.state).ok());
    let intact = match open_raft_log_with(storage, &engine, original) {
        Ok(raft_log) => {
            // A removal deletes the checkpoints before the raft log. Without a catalogue, nothing shows who else votes.
            let is_wanted = |(group, replica): &(GroupId, _)| {
                let is_here = |known: &GroupPlacement| known.on(node).is_some_and(|(id, _)| id == *replica);
                catalogue.as_ref().is_some_and(|known| known.group(*group).is_none_or(is_here))
            };
            let missing = without_checkpoint(&engine, &raft_log)?.into_iter().filter(is_wanted);
            unreadable.extend(missing.map(|(group, _)| group));
            intact::groups(&engine, &raft_log, &found.votes, &checkpoints)?
        }
        Err(error @ RaftLogError::Damaged { .. }) => {
            damage.push(error.to_string());
            Vec::new()
        }
        Err(error) => return Err(error.into()),
    };

    let mut replicas = BTreeMap::new();
    for (group, checkpoint) in &checkpoints {
        let members = &checkpoint.members;
        let Some(own) = members.replica_on(node) else { continue };
        let is_intact = intact.iter().any(|known| known.group == *group);
        let is_only_voter = members.voters.iter().chain(&members.outgoing).all(|voter| *voter == own);
        let has_others = members.replicas.len() > 1;
        replicas.insert(*group, SurveyedReplica { is_intact, is_only_voter, has_others });
    }

    for group in unreadable {
        // The group may be newer than this catalogue.
        let is_alone = |known: &Catalogue| known.members().all(|(other, _)| other == node);
        let is_only_voter = catalogue
            .as_ref()
            .is_some_and(|known| only_voter(known, group, node).is_some() || is_alone(known));
        let has_others = !is_only_voter;
        replicas.insert(group, SurveyedReplica { is_intact: false, is_only_voter, has_others });
    }

    let channels = catalogue.iter().flat_map(Catalogue::channels);
    let channels = channels.map(|channel| (channel.generation, channel.name.clone())).collect();
    Ok(Survey { replicas, damage, channels })
}

/// What the entries after the checkpoints have changed. A reference counts although its batch is damaged. The
/// arguments are those of [`survey`].
///
/// # Errors
/// [`RecoverError`] if the copy cannot be opened.
pub fn uncovered(
    storage: &Arc<dyn Storage>,
    copy: &Path,
    original: &Path,
    now: TimestampMs,
) -> Result<UncoveredChanges, RecoverError> {
    let engine = Engine::open(Arc::clone(storage), copy, Options { reserve_bytes: 0, ..Options::new(now) })?;
    let raft_log = open_raft_log_with(storage, &engine, original)?;
    let mut found = UncoveredChanges::default();
    // Damage to one group must not hide what the others have.
    for group in raft_log.groups().into_iter().filter(|group| *group != GroupId::META) {
        if let Err(error) = add_uncovered(&engine, &raft_log, group, &mut found) {
            found.unread.get_or_insert_with(|| error.to_string());
        }
    }
    Ok(found)
}

/// Adds all readable entries of a group, and returns the first error.
fn add_uncovered(
    engine: &Engine,
    raft_log: &dyn RaftLog,
    group: GroupId,
    found: &mut UncoveredChanges,
) -> Result<(), Box<dyn Error>> {
    let checkpoint = engine.load_checkpoint(group)?.map(|loaded| loaded.newest);
    let covered = checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.applied.index.get());
    let log = load_readable(raft_log, group, RaftIndex(covered))?;
    let last = log.span.map(|span| span.last).max(log.damaged.map(|(index, _)| index));
    let read = |index: RaftIndex| -> Result<_, Box<dyn Error>> {
        let stored = raft_log.stored_entries(group, index, RaftIndex(index.get().saturating_add(1)), 0)?;
        let Some(entry) = stored.into_iter().next().map(without_batch) else { return Ok(None) };
        Ok(command::decode(group, &entry)?
            .map(|command| (EntryId { index, term: Term(entry.term) }, command)))
    };

    let mut failed = None;
    let indexes = (covered.saturating_add(1)..=last.map_or(0, RaftIndex::get)).map(RaftIndex);
    let commands =
        indexes.filter_map(|index| read(index).map_err(|error| _ = failed.get_or_insert(error)).ok()?);
    found.add(checkpoint.as_ref().map(|checkpoint| &*checkpoint.state), commands)?;
    failed.map_or(Ok(()), Err)
}
