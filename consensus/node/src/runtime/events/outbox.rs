//! Code that notes an event must not wait for the meta group (the raft group that replicates the cluster's
//! metadata). So the notes of this node wait in a bounded queue, the outbox, until the meta group has
//! recorded them.
//!
//! Notes leave only at the front, so each note keeps its number, by which the meta group recognizes a
//! repeated note. A full outbox refuses new events and counts them. The note of a change that a client waits
//! for has a higher limit. Notes about lost records and about restore drills (tests of the archive) have the
//! highest limit, because the health report depends on them.

use std::collections::VecDeque;

use tidelog_state::audit::WAITING_CHANGES_MAX;
use tidelog_state::cluster::events::{NOTES_PER_ENTRY_MAX, Note, Topic};
use tidelog_wire::fields::Field;
use tidelog_wire::lengths::wide;
use tokio::sync::watch;

/// An event is dropped if so many notes wait.
const EVENTS_MAX: usize = 1024;
/// The record of a change is refused if so many notes wait.
const RECORDS_MAX: usize = WAITING_CHANGES_MAX;
/// Every other note is dropped if so many notes wait.
const NOTES_MAX: usize = RECORDS_MAX + EVENTS_MAX;
/// A batch has at most so many bytes, unless it has only one note.
const BATCH_BYTES: usize = 1536;

#[derive(Debug, Default)]
pub(in crate::runtime) struct Outbox(watch::Sender<PendingNotes>);

#[derive(Debug, Default)]
struct PendingNotes {
    /// The number of the oldest note.
    first: u64,
    notes: VecDeque<Note>,
    dropped: u64,
}

impl Outbox {
    /// Adds a note, unless too many wait, or it is a loss that waits already.
    pub(super) fn push(&self, note: Note) {
        let is_event = matches!(note.topic, Topic::Event { .. } | Topic::Request { .. });
        self.push_within(note, if is_event { EVENTS_MAX } else { NOTES_MAX });
    }

    /// Adds the record of a change, unless too many notes wait. Returns its number.
    pub(super) fn push_record(&self, note: Note) -> Option<u64> {
        self.push_within(note, RECORDS_MAX)
    }

    fn push_within(&self, note: Note, limit: usize) -> Option<u64> {
        let mut number = None;
        self.0.send_if_modified(|waiting| {
            if key_of(&note).is_some_and(|key| waiting.notes.iter().any(|other| key_of(other) == Some(key))) {
                return false;
            }

            let fits = waiting.notes.len() < limit;
            number = fits.then(|| waiting.first + wide(waiting.notes.len()));
            match fits {
                true => waiting.notes.push_back(note),
                false => waiting.dropped += 1,
            }
            fits
        });
        number
    }

    /// The number of notes.
    pub(super) fn count(&self) -> usize {
        self.0.borrow().notes.len()
    }

    /// The actor of each event that has one.
    pub(super) fn actors(&self) -> Vec<String> {
        self.0.borrow().notes.iter().filter_map(actor_of).collect()
    }

    /// Completes once the note with this number has left.
    pub(super) async fn sent(&self, number: u64) {
        drop(self.0.subscribe().wait_for(|waiting| waiting.first > number).await);
    }

    /// Completes once a note waits.
    pub(super) async fn filled(&self) {
        drop(self.0.subscribe().wait_for(|waiting| !waiting.notes.is_empty()).await);
    }

    /// Completes once no note waits.
    pub(super) async fn emptied(&self) {
        drop(self.0.subscribe().wait_for(|waiting| waiting.notes.is_empty()).await);
    }

    /// The next batch, and the number of its first note.
    pub(super) fn oldest(&self) -> (u64, Vec<Note>) {
        let waiting = self.0.borrow();
        let mut bytes = 0;
        let fits = |note: &&Note| {
            let is_first = bytes == 0;
            bytes += note.to_bytes().len();
            is_first || bytes <= BATCH_BYTES
        };
        (waiting.first, waiting.notes.iter().take(NOTES_PER_ENTRY_MAX).take_while(fits).cloned().collect())
    }

    /// Removes the `count` oldest notes. If no other one waits, returns how many were dropped before, if any.
    pub(super) fn remove(&self, count: usize) -> Option<u64> {
        let mut dropped = 0;
        self.0.send_modify(|waiting| {
            waiting.notes.drain(..count.min(waiting.notes.len()));
            waiting.first += wide(count);
            if waiting.notes.is_empty() {
                dropped = std::mem::take(&mut waiting.dropped);
            }
        });
        Some(dropped).filter(|dropped| *dropped > 0)
    }
}

fn actor_of(note: &Note) -> Option<String> {
    let (Topic::Event { actor, .. } | Topic::Request { actor, .. }) = &note.topic else { return None };
    actor.clone()
}

fn key_of(note: &Note) -> Option<&str> {
    if let Topic::Loss { key, .. } = &note.topic { Some(key) } else { None }
}

#[cfg(test)]
mod tests {
    use tidelog_messages::protocol::{AffectedPartitions, EventKind};
    use tidelog_wire::ids::TimestampMs;

    use super::*;

    #[test]
    fn a_full_outbox_counts_what_it_drops_and_still_takes_a_change_and_a_loss() {
        let outbox = Outbox::default();
        let note = |topic| Note::new(TimestampMs(1), topic, "text");
        let loss = note(Topic::Loss { key: "key".to_owned(), affected: AffectedPartitions::default() });
        for _ in 0..EVENTS_MAX + 5 {
            outbox.push(note(Topic::Event { kind: EventKind::Leader, actor: None }));
        }

        let change = note(Topic::Event { kind: EventKind::Trim, actor: Some("user:ann".to_owned()) });
        assert_eq!(outbox.push_record(change), Some(wide(EVENTS_MAX)));
        assert_eq!(outbox.actors(), ["user:ann"]);
        outbox.push(loss.clone());
        outbox.push(loss.clone());

        let mut sent = Vec::new();
        let mut dropped = None;
        while dropped.is_none() {
            let (first, batch) = outbox.oldest();
            assert_eq!((first, batch.is_empty()), (wide(sent.len()), false));
            dropped = outbox.remove(batch.len());
            sent.extend(batch);
        }
        assert_eq!((sent.len(), sent.last(), dropped), (EVENTS_MAX + 2, Some(&loss), Some(5)));
    }
}
