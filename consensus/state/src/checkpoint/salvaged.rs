//! Repairs the producers, transactions, consumer groups and work queues in a checkpoint that an unsafe
//! recovery writes.
//!
//! An *unsafe recovery* restarts raft groups from the files of one node, and gives up the raft entries that
//! are lost. The logs may then have more frames (stored batches) than the last checkpoint knows, or fewer
//! records than other raft groups have seen. The state must fit these logs again.
//!
//! **Frames** name the producer of a transaction, but neither its transactional id nor its coordinator, the
//! raft group that decides it. So nobody can decide a transaction that only frames show. Such a transaction
//! is stored with a timeout of 0, and with raft group 0 as a placeholder for its coordinator. So the next
//! leader of the raft group aborts it. A transaction that the checkpoint knows stays as it is, and its
//! coordinator decides. In a log that is a copy of another cluster's log, a transaction stays open, because
//! that cluster decides.
//!
//! **A coordinator** may have lost producer epochs that logs of other raft groups have seen. So each of its
//! transactional ids is fenced, and continues with a new producer id. Its open transactions can then only be
//! aborted. Decisions stay.
//!
//! **A consumer group** may have committed an offset beyond what is left of a log. New records get the lost
//! offsets again, and the consumer group would skip them. So it continues at the end of the log.
//!
//! Not here: which records a recovery keeps (`tidelog_node::unsafe_recovery`).

use std::collections::{BTreeMap, BTreeSet};

use tidelog_engine::log::LogError;
use tidelog_engine::replica::{Checkpoint, Engine};
use tidelog_engine::transactions::LogTransactions;
use tidelog_wire::ids::{GroupId, LogId, Offset, ProducerEpoch, ProducerId};

use super::data::DataState;
use crate::machine::error::ApplyError;
use crate::mirrors::{Gaps, LogMode};
use crate::transactions::Transaction;
use crate::versions::{MIRRORS_VERSION, OWNERS_VERSION};

/// Adds the transactions in the frames of each log, from its offset in `from` to its end in the checkpoint.
/// Also notes the gaps of each log: offsets without records. Offsets without frames count as a gap too,
/// because the archive may have a gap there.
///
/// # Errors
/// A file cannot be read, or the state is not valid. The checkpoint is unchanged.
pub fn follow_transactions<E: From<ApplyError> + From<LogError>>(
    engine: &Engine,
    checkpoint: &mut Checkpoint,
    from: &BTreeMap<LogId, Offset>,
) -> Result<(), E> {
    let Some(mut state) = data_state(checkpoint)? else { return Ok(()) };
    let mut unknown = BTreeMap::new();
    let mut gaps = Vec::new();
    let is_own =
        |log: &LogId| state.marks.get(log).is_none_or(|marks| marks.mirror.mode != LogMode::Mirrored);

    for log in checkpoint.logs.iter().filter(|log| !log.closed) {
        let Some(&from) = from.get(&log.log).filter(|from| **from < log.state.end) else { continue };
        let known = state.in_logs.entry(log.log).or_default();
        let mut found = Gaps::default();
        engine.follow_transactions(log.log, from..log.state.end, known, |gap| found.add(gap, from))?;
        gaps.extend(found.ranges.into_iter().map(|gap| (log.log, gap)));

        for (&id, open) in known.open().iter().filter(|(_, open)| open.first >= from && is_own(&log.log)) {
            let producer = ProducerEpoch { id, epoch: open.epoch };
            let opened = log.state.append_time;
            let coordinator = GroupId::META;
            unknown.insert(
                id,
                Transaction { id: String::new(), producer, coordinator, number: 0, timeout_ms: 0, opened },
            );
        }
    }

    state.in_logs.retain(|_, known| *known != LogTransactions::default());
    let mut logs_of: BTreeMap<ProducerId, BTreeSet<LogId>> = BTreeMap::new();
    for (log, known) in state.in_logs.iter().filter(|(log, _)| is_own(log)) {
        for producer in known.open().keys() {
            logs_of.entry(*producer).or_default().insert(*log);
        }
    }

    for (producer, transaction) in unknown {
        state.transactions.participant.replace(transaction, logs_of.remove(&producer).unwrap_or_default());
    }

    for (log, gap) in gaps.into_iter().filter(|_| checkpoint.apply_version >= MIRRORS_VERSION) {
        state.marks.entry(log).or_default().mirror.gaps.add(gap, Offset::ZERO);
    }
    checkpoint.state = state.encode().into();
    Ok(())
}

/// Gives the producers that have an owner the batches in the frames of each log, from its offset in `from` on. Frames
/// name no owner, so the state gets a hash of the records of these batches.
///
/// # Errors
/// A file cannot be read, or the state is not valid. The checkpoint is unchanged.
pub fn follow_producers<E: From<ApplyError> + From<LogError>>(
    engine: &Engine,
    checkpoint: &mut Checkpoint,
    from: &BTreeMap<LogId, Offset>,
) -> Result<(), E> {
    if checkpoint.apply_version < OWNERS_VERSION {
        return Ok(());
    }

    let Some(mut state) = data_state(checkpoint)? else { return Ok(()) };
    for log in checkpoint.logs.iter().filter(|log| !log.closed && !log.producers.is_empty()) {
        let Some(&from) = from.get(&log.log).filter(|from| **from < log.state.end) else { continue };
        let owned = state.producers.entry(log.log).or_default();
        engine.produced_batches(log.log, &(from..log.state.end), |id, base, batch| {
            if log.producers.contains(id) {
                owned.note_salvaged(id, base, batch);
            }
        })?;
        owned.catch_up(&log.producers);
    }

    state.producers.retain(|_, owned| !owned.is_empty());
    checkpoint.state = state.encode().into();
    Ok(())
}

/// Lets the transactional ids, consumer groups and work queues of the checkpoint continue after a loss.
/// `ends` has the log ends of all recovered raft groups.
///
/// # Errors
/// [`ApplyError::BadState`]. The checkpoint is unchanged.
pub fn continue_after_loss(
    checkpoint: &mut Checkpoint,
    ends: &BTreeMap<LogId, Offset>,
) -> Result<(), ApplyError> {
    let Some(mut state) = data_state(checkpoint)? else { return Ok(()) };
    state.transactions.coordinator.fence_all();
    state.consumers.rewind(ends);
    state.keys.continue_after_loss(ends);
    state.queues.continue_after_loss(|log| ends.get(&log).copied());
    checkpoint.state = state.encode().into();
    Ok(())
}

/// Whether an intact raft group needs [`continue_after_loss`] because of the loss of another one: it could
/// commit a transaction whose parts are lost, or has an offset beyond the `ends`.
///
/// # Errors
/// [`ApplyError::BadState`].
pub fn relies_on_lost_state(
    checkpoint: &Checkpoint,
    ends: &BTreeMap<LogId, Offset>,
) -> Result<bool, ApplyError> {
    let Some(mut state) = data_state(checkpoint)? else { return Ok(false) };
    Ok(state.transactions.coordinator.awaits_decision() || state.consumers.rewind(ends))
}

/// `None` for the meta group.
fn data_state(checkpoint: &Checkpoint) -> Result<Option<DataState>, ApplyError> {
    let group = checkpoint.group;
    let applied = checkpoint.applied;
    let state = (group != GroupId::META).then(|| DataState::decode(&checkpoint.state));
    state.transpose().map_err(|what| ApplyError::BadState { group, applied, what })
}
