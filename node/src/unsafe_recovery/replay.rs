//! Checks that the entries after a rebuilt checkpoint would append the same batches again.
//!
//! Such a checkpoint has only the producers in the segments, and not their owners. If retention has removed the earlier
//! batches of a producer, a replay would refuse its acknowledged ones. It may also accept a batch that a limit had
//! refused. Both move later records to other offsets.
//!
//! So this module judges the appends without writing them, and compares the log ends with those of the frames.
//!
//! Not here: what a recovery does if they differ (`super::rebuild`).

use std::collections::BTreeMap;

use tidelog_engine::log::LogError;
use tidelog_engine::replica::{Checkpoint, Engine, LogCheckpoint, ProducerStamp, SequenceCheck, StoredAt};
use tidelog_state::command::Command;
use tidelog_wire::batch::BatchHeader;
use tidelog_wire::ids::{Chain, LogId, Offset, ProducerId, RaftIndex, TimestampMs};

/// A replay that writes nothing.
pub(super) struct DryRun {
    /// Each log with frames after the checkpoint: its state in the replay, and the entry and the end of its last frame.
    logs: BTreeMap<LogId, (LogCheckpoint, RaftIndex, Offset)>,
}

impl DryRun {
    pub(super) fn after(engine: &Engine, rebuilt: Checkpoint) -> Result<Self, LogError> {
        let mut logs = BTreeMap::new();
        for known in rebuilt.logs.into_iter().filter(|known| !known.closed) {
            let mut stored = known.clone();
            if let Some((last, _)) = engine.follow_frames(&mut stored, rebuilt.applied.index)? {
                logs.insert(known.log, (known, last, stored.state.end));
            }
        }
        Ok(Self { logs })
    }

    /// Replays the entry `index`. Returns `false` if it has written the last frame of a log, which would now end elsewhere,
    /// or if its outcome is unknown.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "only transactions append otherwise, and are never replayed"
    )]
    pub(super) fn matches(&mut self, index: RaftIndex, command: &Command) -> bool {
        let (log, batch, resumes) = match command {
            Command::Append { log, batch, .. } | Command::Copy { log, batch, .. } => (log, batch, false),
            Command::AppendAs { log, batch, resumes, .. } => (log, batch, resumes.is_some()),
            Command::Resume { log, batch, .. } => (log, batch, true),
            // Its outcome depends on idempotency keys, which no frame has.
            Command::AppendOnce { .. } => return false,
            _ => return true,
        };
        let (Some((known, last, end)), Ok(header)) = (self.logs.get_mut(log), BatchHeader::parse(batch))
        else {
            return true;
        };
        let count = header.last_offset_delta.unsigned_abs() + 1;
        let is_new = if let Command::Copy { base, .. } = command {
            *base == known.state.end
        } else if header.producer_id < 0 {
            true
        } else {
            let (id, epoch) = (ProducerId(header.producer_id), header.producer_epoch);
            let stamp = ProducerStamp { id, epoch, first_sequence: header.base_sequence, count };
            let verdict = known.producers.check(&stamp);
            let continues = verdict == SequenceCheck::Append || resumes && verdict == SequenceCheck::Unknown;
            if continues {
                let stored =
                    StoredAt { base_offset: known.state.end, chain: Chain(0), append_time: TimestampMs(0) };
                known.producers.add(&stamp, stored);
            }
            continues
        };
        if is_new {
            known.state.end = known.state.end.plus(u64::from(count));
        }
        index != *last || known.state.end == *end
    }
}
