//! The producers, transactions, consumer groups and work queues in a checkpoint that an unsafe recovery writes.
//!
//! **Frames** name the producer of a transaction, but neither its id nor its coordinator. So nobody can decide a transaction
//! that only they show. It gets a part whose coordinator is the meta group and whose timeout is 0, and the group's next
//! leader aborts it. A transaction that the checkpoint knows keeps its part, and its coordinator decides. One in a mirrored log
//! stays open, because the source decides.
//!
//! **A coordinator** may have lost epochs that logs of other groups have seen. So each of its ids is fenced, and
//! continues with a new producer id. Its open transactions can then only be aborted. Decisions stay.
//!
//! **A consumer group** may have committed an offset beyond what is left of a log. New records get the lost offsets again, and the
//! group would skip them. So it continues at the end of the log.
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

/// Adds the transactions in the frames of each log, from its offset in `from` to its end in the checkpoint. Adds its gaps
/// too. Offsets without frames count as one, because the archive may have a gap there.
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

/// Lets the transactional ids, consumer groups and work queues of the checkpoint continue after a loss. `ends` has the log ends of
/// all recovered groups.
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

/// Whether an intact group needs [`continue_after_loss`] because of the loss of another one: it could commit a transaction whose
/// parts are lost, or has an offset beyond the `ends`.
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
