//! A regular scrub verifies one *part* at a time: a segment, or the checkpoints and the raft log of a raft
//! group. This module reads a part, and starts the repair of any damage.
//!
//! | part | if it is damaged |
//! |---|---|
//! | records | The log records the damaged offsets, and the node fetches them from another replica. |
//! | a checkpoint | The group writes a new one at once. |
//! | an entry of the raft log | The group takes a checkpoint, and the raft log drops all entries that it covers. |
//!
//! If the disk refuses to read records, the node repairs them without marking them as damaged, because the
//! error may pass. If the records are still refused after an hour and other replicas exist, they are marked
//! as damaged. Then a compacted log can also merge them from other nodes.
//!
//! Not here: which part is next (`super::schedule`).

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use tidelog_consensus::raft_log::{RaftLog, RaftLogError};
use tidelog_engine::log::LogReader;
use tidelog_engine::replica::Engine;
use tidelog_engine::storage::{OpenMode, Storage, WHOLE_FILE};
use tidelog_wire::ids::{GroupId, LogId, Offset, RaftIndex};

use super::schedule::{Outcome, Part, rest};
use crate::runtime::{NodeHandle, ReplicaError, ScrubPace, new_damage, note_attempt};

/// Bytes that are read and verified at once.
const PIECE_BYTES: u64 = 1 << 20;

/// What reading the parts of a node needs.
pub(super) struct PartReader {
    pub(super) node: NodeHandle,
    pub(super) pace: ScrubPace,
    /// Longest rest after a slow read.
    pub(super) rest_max: Duration,
}

impl PartReader {
    /// Verifies a part. Returns also how many bytes were verified. `again`: the last attempt was
    /// [`Outcome::Refused`].
    pub(super) async fn verify(&self, part: Part, again: bool) -> (Outcome, u64) {
        match part {
            Part::Segment(log, base) => self.verify_segment(log, base, again).await,
            Part::Group(group) => {
                let verified = self.verify_checkpoints(group).await;
                note_attempt("scrubbing", format_args!("raft group {group}"), verified.as_ref().err());
                let Ok(checkpoints) = verified else {
                    return (Outcome::Closed, 0);
                };
                let (outcome, entries) = self.verify_entries(group).await;
                (outcome, checkpoints.saturating_add(entries))
            }
        }
    }

    /// Runs `read` where it may block, then rests. `read` also returns how many bytes it has verified.
    async fn piece<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Engine, &dyn RaftLog) -> (T, u64) + Send + 'static,
    ) -> Result<T, ReplicaError> {
        let turn = self.node.scan_turn().await;
        let clock = self.node.clock();
        let begun = clock.now();
        let (found, bytes) = self.node.with_files(read).await?;
        drop(turn);
        self.node.metrics().scrubbed_bytes.inc_by(bytes);
        let took = clock.now().saturating_sub(begun);
        self.node.executor().sleep(rest(self.pace, bytes, took, self.rest_max)).await;
        Ok(found)
    }

    async fn verify_segment(&self, log: LogId, base: Offset, again: bool) -> (Outcome, u64) {
        let Some(reader) = self.node.reader(log) else { return (Outcome::Closed, 0) };
        let end = reader.segment_end(base);
        let mut next = base;
        let mut bytes = 0_u64;
        let mut outcome = Outcome::Verified;

        while next < end {
            let known = reader.file_damage();
            let scrubbed = reader.clone();
            let piece = self.piece(move |_, _| {
                let piece = scrubbed.scrub(next, PIECE_BYTES).unwrap_or_default();
                let bytes = piece.bytes;
                (piece, bytes)
            });
            let Some(piece) = piece.await.ok().filter(|piece| piece.next > next) else {
                return (Outcome::Closed, bytes);
            };

            for bad in new_damage(&known, &piece) {
                let is_settled = match &bad.refused {
                    Some(_) if again => self.give_up(&reader, bad.offsets.start).await,
                    refused => self.report_records(&reader, base, &bad.offsets, refused.as_deref()),
                };
                if !is_settled {
                    outcome = Outcome::Refused;
                }
            }

            next = piece.next;
            bytes = bytes.saturating_add(piece.bytes);
        }
        (outcome, bytes)
    }

    /// Reports records that cannot be read. Returns whether they are damaged. If the disk has `refused` to
    /// read them, they must be read again.
    fn report_records(
        &self,
        reader: &LogReader,
        base: Offset,
        records: &Range<Offset>,
        refused: Option<&str>,
    ) -> bool {
        let log = reader.log();
        let channel = self.node.channel_name(log);
        let file = reader.segment_path(base);
        let from = records.start;
        let to = records.end;
        let file = file.display();

        match refused {
            None => tracing::warn!(%log, channel, %from, %to, %file, "a scrub has found damaged records"),
            Some(error) => {
                tracing::warn!(%log, channel, %from, %to, %file, error, "the disk refuses these records to a scrub");
            }
        }

        self.node.metrics().scrub_damage.inc();
        refused.is_none()
    }

    /// Makes records count as damaged if the disk still refuses to read them, and other nodes have them.
    async fn give_up(&self, reader: &LogReader, from: Offset) -> bool {
        if !self.is_elsewhere(reader.log()) {
            return false;
        }

        let reader = reader.clone();
        self.piece(move |_, _| (reader.give_up_unreadable(from), 0)).await.unwrap_or(false)
    }

    /// Whether other nodes have replicas of the log.
    fn is_elsewhere(&self, log: LogId) -> bool {
        let status = self.node.group_of(log).and_then(|group| self.node.status(group));
        status.is_some_and(|status| status.members.replicas.len() > 1)
    }

    /// Verifies the checkpoints of a group. Returns their size.
    async fn verify_checkpoints(&self, group: GroupId) -> Result<u64, ReplicaError> {
        let verified = self.piece(move |engine, _| match engine.verify_checkpoints(group) {
            Ok(verified) => (Ok(verified.clone()), verified.bytes),
            Err(error) => (Err(error), 0),
        });
        let verified = verified.await??;

        for (file, fault) in &verified.bad {
            let file = file.display();
            tracing::warn!(%group, %file, %fault, "a scrub has found a damaged checkpoint; writing a new one");
            self.node.metrics().scrub_damage.inc();
        }

        if !verified.bad.is_empty() {
            self.node.renew_checkpoint(group);
        }
        Ok(verified.bytes)
    }

    /// Verifies the entries of a group in the raft log. Returns also their size.
    async fn verify_entries(&self, group: GroupId) -> (Outcome, u64) {
        let Some(status) = self.node.status(group).filter(|status| status.halted.is_none()) else {
            return (Outcome::Closed, 0);
        };
        let end = RaftIndex(status.durable.index.get().saturating_add(1));
        let mut next = RaftIndex(1);
        let mut bytes = 0_u64;
        let dropped = self.piece(|engine, _| {
            drop_cached(engine.storage().as_ref(), &engine.raft_log_dir());
            ((), 0)
        });

        if dropped.await.is_err() {
            return (Outcome::Closed, 0);
        }

        while next < end {
            let read = self.piece(move |_, raft_log| {
                // A compaction during the first attempt may have removed the entries.
                let read = read_entries(raft_log, group, next, end);
                let read = read.or_else(|_| read_entries(raft_log, group, next, end));
                let bytes = read.as_ref().map_or(0, |(_, bytes)| *bytes);
                (read, bytes)
            });
            match read.await {
                Err(_) => return (Outcome::Closed, bytes),
                Ok(Ok((behind, read))) => (next, bytes) = (behind, bytes.saturating_add(read)),
                Ok(Err(error)) => {
                    self.report_entries(group, &error);
                    return (Outcome::Refused, bytes);
                }
            }
        }
        (Outcome::Verified, bytes)
    }

    /// Reports entries that cannot be read, and lets the replica do without them.
    fn report_entries(&self, group: GroupId, error: &RaftLogError) {
        tracing::warn!(%group, "a scrub has found damage in the raft log; a checkpoint replaces it: {error}");
        self.node.metrics().scrub_damage.inc();
        self.node.drop_damaged_entries(group);
    }
}

/// Reads entries from `from` on. Returns the index after them and their size.
fn read_entries(
    raft_log: &dyn RaftLog,
    group: GroupId,
    from: RaftIndex,
    end: RaftIndex,
) -> Result<(RaftIndex, u64), RaftLogError> {
    // The scrub of a segment verifies the batches that entries refer to.
    match raft_log.stored_entries(group, from, end, PIECE_BYTES) {
        Ok(entries) => {
            let size = |entry: &raft::eraftpb::Entry| entry.data.len().saturating_add(entry.context.len());
            let bytes: usize = entries.iter().map(size).sum();
            let behind = entries.last().map_or(end, |last| RaftIndex(last.index.saturating_add(1)));
            Ok((behind, u64::try_from(bytes).unwrap_or(u64::MAX)))
        }
        Err(RaftLogError::Compacted { first, .. }) if first > from => Ok((first, 0)),
        // A leader has replaced the last entries, or a snapshot all of them.
        Err(RaftLogError::Missing { .. }) => Ok((end, 0)),
        Err(
            error @ (RaftLogError::Io { .. }
            | RaftLogError::Unreadable(_)
            | RaftLogError::Full { .. }
            | RaftLogError::Damaged { .. }
            | RaftLogError::Compacted { .. }
            | RaftLogError::Gap { .. }),
        ) => Err(error),
    }
}

/// Makes the next reads of the raft log come from the disk, except for the newest file of each kind. It is
/// still being written, and an append would have to read its end again.
fn drop_cached(storage: &dyn Storage, dir: &Path) {
    let mut newest: BTreeMap<String, String> = BTreeMap::new();
    for entry in storage.list(dir).unwrap_or_default() {
        let kind = entry.name.split_once('.').map_or("", |(_, kind)| kind).to_owned();
        // The names are sorted.
        let older = newest.insert(kind, entry.name);
        let older = older.and_then(|name| storage.open(&dir.join(name), OpenMode::Read).ok());
        if let Some(file) = older {
            file.drop_cached(WHOLE_FILE);
        }
    }
}
