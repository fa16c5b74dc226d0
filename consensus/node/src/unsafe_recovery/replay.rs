//! After a rebuilt checkpoint, apply replays the later raft entries. The replay must give each acknowledged
//! record its old offset. This module checks that the replay would append the same batches again.
//!
//! A rebuilt checkpoint has only the producers in the segments, and not the principals that own them. If
//! retention has removed the earlier batches of a producer, a replay would refuse its acknowledged batches. A
//! replay may also accept a batch that a limit had refused. Both move later records to other offsets.
//!
//! So this module judges the appends without writing them, and compares the log ends with the ends that the
//! frames (the stored batches) show.
//!
//! The checkpoint has no idempotency keys either, by which a log recognizes the repeated append of an HTTP
//! client. So up to the last frame of a log, an append with a key must be new exactly if it has a frame.
//! After that frame, nothing distinguishes a repetition of a lost key from a new append. A replay stores
//! both.
//!
//! Not here: what a recovery does if the log ends differ (`super::rebuild`).

use std::collections::{BTreeMap, BTreeSet};

use tidelog_engine::log::LogError;
use tidelog_engine::replica::{
    BatchLocation, Checkpoint, Engine, LogCheckpoint, ProducerStamp, SequenceCheck,
};
use tidelog_messages::protocol::IdempotencyKey;
use tidelog_state::command::{Command, Owner};
use tidelog_state::mirrors::LogsCommand;
use tidelog_wire::batch::BatchHeader;
use tidelog_wire::ids::{Chain, LogId, Offset, ProducerId, RaftIndex, TimestampMs};

/// What a replay knows of an idempotency key.
struct KnownKey {
    first: IdempotencyKey,
    used: RaftIndex,
    is_stored: bool,
}

/// A replay that writes nothing.
pub(super) struct DryRun {
    /// Each log with frames after the checkpoint: its state in the replay, and the entry and the end of its last frame.
    logs: BTreeMap<LogId, (LogCheckpoint, RaftIndex, Offset)>,
    /// The entries of these frames.
    framed: BTreeSet<RaftIndex>,
    keys: BTreeMap<(LogId, Owner, [u8; 16]), KnownKey>,
}

impl DryRun {
    pub(super) fn after(engine: &Engine, rebuilt: Checkpoint) -> Result<Self, LogError> {
        let mut logs = BTreeMap::new();
        let mut framed = BTreeSet::new();
        for known in rebuilt.logs.into_iter().filter(|known| !known.closed) {
            let mut stored = known.clone();
            let mut note = |index: RaftIndex| _ = framed.insert(index);
            if let Some((last, _)) =
                engine.follow_frames_with(&mut stored, rebuilt.applied.index, &mut note)?
            {
                logs.insert(known.log, (known, last, stored.state.end));
            }
        }
        Ok(Self { logs, framed, keys: BTreeMap::new() })
    }

    /// Follows the idempotency keys as apply does. For an append with a key, returns whether it would store its batch.
    fn follow_keys(&mut self, index: RaftIndex, command: &Command) -> Option<bool> {
        if let Command::ExpireKeys { last } = command {
            self.keys.retain(|_, known| known.used > *last);
        }

        let (Command::AppendOnce { log, owner, key, .. }
        | Command::AppendIf { log, owner, key: Some(key), .. }
        | Command::ReserveKey { log, owner, key }) = command
        else {
            return None;
        };

        let is_stored = self.keys.get(&(*log, *owner, key.id)).is_some_and(|known| known.is_stored);
        if !is_stored && self.has_conflict(command) {
            return Some(false);
        }

        let appends = !matches!(command, Command::ReserveKey { .. });
        let new = KnownKey { first: *key, used: index, is_stored: false };
        let known = self.keys.entry((*log, *owner, key.id)).or_insert(new);
        let is_same =
            known.first.content == key.content && (!appends || known.first.partitions == key.partitions);
        let is_new = is_same && !known.is_stored;
        if is_same {
            known.used = index;
            known.is_stored |= appends;
        }
        appends.then_some(is_new)
    }

    /// Whether the command is a conditional append, and its log ends elsewhere in this replay.
    fn has_conflict(&self, command: &Command) -> bool {
        let Command::AppendIf { log, end, .. } = command else { return false };
        self.logs.get(log).is_some_and(|(known, ..)| known.state.end != *end)
    }

    /// Replays the entry `index`. Returns `false` if it has written the last frame of a log, which would now end elsewhere,
    /// or if it has an idempotency key and its outcome would contradict the frames.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "only transactions append otherwise, and are never replayed"
    )]
    pub(super) fn matches(&mut self, index: RaftIndex, command: &Command) -> bool {
        let is_new_key = self.follow_keys(index, command);
        let has_conflict = self.has_conflict(command);
        let (log, batch, resumes) = match command {
            Command::Append { log, batch, .. }
            | Command::AppendOnce { log, batch, .. }
            | Command::Copy { log, batch, .. } => (log, batch, false),
            Command::AppendAs { log, batch, resumes, .. } | Command::AppendIf { log, batch, resumes, .. } => {
                (log, batch, resumes.is_some())
            }
            Command::Resume { log, batch, .. } => (log, batch, true),
            // Their outcomes depend on the modes of logs, which no frame has.
            Command::Mirror { .. } | Command::Mirrors(LogsCommand::SetModes { .. }) => return false,
            _ => return true,
        };

        let (Some((known, last, end)), Ok(header)) = (self.logs.get_mut(log), BatchHeader::parse(batch))
        else {
            return true;
        };
        let count = header.last_offset_delta.unsigned_abs() + 1;
        let is_new = if let Command::Copy { base, .. } = command {
            *base == known.state.end
        } else if let Some(is_new) = is_new_key {
            if index <= *last && is_new != self.framed.contains(&index) {
                return false;
            }
            is_new
        } else if has_conflict {
            false
        } else if header.producer_id < 0 {
            true
        } else {
            let id = ProducerId(header.producer_id);
            let epoch = header.producer_epoch;
            let stamp = ProducerStamp { id, epoch, first_sequence: header.base_sequence, count };
            let verdict = known.producers.check(&stamp);
            let continues = verdict == SequenceCheck::Append || resumes && verdict == SequenceCheck::Unknown;

            if continues {
                let stored = BatchLocation {
                    base_offset: known.state.end,
                    chain: Chain(0),
                    append_time: TimestampMs(0),
                };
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
