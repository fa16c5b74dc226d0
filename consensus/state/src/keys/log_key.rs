//! The key that a log demands of new batches.
//!
//! After encryption is enabled, no plain (unencrypted) batch may reach the log. After a rotation, no batch
//! with the old key may reach it. But a leader chooses the key before it proposes a batch, and may be slow or
//! out of date. Only the order of the raft entries says for certain what comes after the change. So apply
//! checks the key of each batch again.
//!
//! A log accepts a key that it does not know yet. So a leader changes to a new key first, and tells the log
//! afterwards. Then no client sees a refusal, unless its batch was on its way during both steps.

use tidelog_engine::log::LogError;
use tidelog_engine::seeded;
use tidelog_wire::batch::{Batch, key_id};
use tidelog_wire::encode_struct;
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::keys::KeyId;

use crate::machine::data::OpenedLog;
use crate::outcome::{Outcome, Refusal};

/// A log refuses so many of its earlier keys. No request outlasts that many rotations.
const SUPERSEDED_MAX: usize = 8;

/// The mark of a log that takes only encrypted records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyMark {
    /// The key for new batches.
    pub key: KeyId,
    /// The keys before it, the newest first.
    pub superseded: Vec<KeyId>,
    /// Only records below this offset may be plain. 0 if the log had none.
    pub plain_end: Offset,
}

encode_struct!(KeyMark { key, superseded: list SUPERSEDED_MAX, plain_end });

impl OpenedLog {
    /// Applies [`LogCommand::UseKey`](crate::logs::LogCommand::UseKey).
    pub(crate) fn use_key(&mut self, key: KeyId, replaces: Option<KeyId>) -> Result<Outcome, LogError> {
        let before = self.marks.read(|marks| marks.key.clone());
        if before.as_ref().map(|mark| mark.key) != replaces || replaces == Some(key) {
            return Ok(Outcome::Recorded);
        }

        let state = self.writer.state();
        // First, because the entry is applied again after a full disk.
        self.writer.end_segment(state.active_base)?;

        let mut marks = self.marks.write();
        let is_empty = state.start == state.end && marks.archived_from.or(marks.before_gap).is_none();
        marks.key = Some(match before {
            Some(KeyMark { key: last, superseded, plain_end }) => {
                let earlier = std::iter::once(last).chain(superseded).filter(|earlier| *earlier != key);
                KeyMark { key, superseded: earlier.take(SUPERSEDED_MAX).collect(), plain_end }
            }
            None => KeyMark {
                key,
                superseded: Vec::new(),
                plain_end: if is_empty { Offset::ZERO } else { state.end },
            },
        });
        Ok(Outcome::SegmentEnded)
    }

    /// The refusal of a new batch that is plain or has a superseded key, if the log has a key.
    pub(crate) fn refuse_stale_key(&self, log: LogId, batch: &Batch) -> Option<Outcome> {
        self.has_stale_key(batch).then_some(Outcome::Refused(Refusal::StaleKey { log }))
    }

    pub(crate) fn has_stale_key(&self, batch: &Batch) -> bool {
        self.marks.view().key.as_ref().is_some_and(|mark| match key_id(batch.bytes()) {
            Some(key) => mark.superseded.contains(&key),
            None => batch.count() > 0 && !batch.header().is_control() && !seeded!(PlainAfterEnable),
        })
    }
}
