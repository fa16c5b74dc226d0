//! Nodes keep only recent records, but clients may want old records too. This module serves these records
//! from the *archive*, which is the copy of the logs in an object store. It also answers the requests with
//! which operators take backups.
//!
//! For a client, a log starts at the first record that the nodes or the archive have. So clients notice only
//! that old records take longer.

use std::ops::Range;

use bytes::Bytes;
use tidelog_archive::{ArchiveId, ArchiveReader};
use tidelog_engine::log::LogReader;
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{ArchiveInfo, BackupProgress, BackupStep};
use tidelog_wire::ids::{GroupId, Offset, TimestampMs};

use super::Records;
use super::fetch::CACHE_WAIT;
use super::fetch::parts::{FetchedParts, Part};
use crate::effects::Deadline;
use crate::error::{BrokerError, not_ready};
use crate::place::read_barrier;

impl Records<'_> {
    /// The archive of the cluster, and the data groups that were in use at the call and still have a replica.
    pub async fn archive(self) -> Result<ArchiveInfo, BrokerError> {
        self.context.check_cluster(Operation::Describe)?;
        let handle = self.context.open()?;
        read_barrier(handle, GroupId::META, self.context.limits().request).await?;

        let ArchiveId { cluster, origin } = handle.archive_id().ok_or_else(|| not_ready!("the catalogue"))?;
        let url = handle.archive_url();
        let catalogue = handle.catalogue();
        let groups = catalogue
            .groups_in_use()
            .into_iter()
            .filter(|group| !catalogue.is_group_abandoned(*group))
            .collect();
        Ok(ArchiveInfo { cluster, origin, url, groups })
    }

    /// Begins or continues the part of a raft group that this node leads in a backup. If the step completes
    /// the backup, that expires at the age `keep_ms`.
    pub async fn back_up(
        self,
        step: BackupStep,
        keep_ms: Option<u64>,
    ) -> Result<BackupProgress, BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        let handle = self.context.open()?;
        self.context.check_leads(handle, step.group)?;
        // Such a manifest has format 2, and a downgrade to release 0.1 is possible until the apply version rises.
        if keep_ms.is_some() && !handle.catalogue().has_transactions() {
            let reason = "a backup can expire only after all nodes are upgraded: omit --keep".to_owned();
            return Err(BrokerError::InvalidRequest { reason });
        }

        let cause = self.context.cause(handle);
        handle.back_up(step, keep_ms, Some(cause)).await.ok_or_else(BrokerError::no_archive)
    }

    /// The oldest offset that clients can read. Fails if the log was closed, because the reader alone does not know the archive.
    pub(crate) fn start_of(self, reader: &LogReader) -> Result<Offset, BrokerError> {
        let log = reader.log();
        let start = self.context.attached()?.log_start(log);
        Ok(start.ok_or_else(|| not_ready!("{log:#}"))?.min(reader.start()))
    }

    /// The offsets of a log that only the archive has.
    pub(super) fn only_archived(self, reader: &LogReader) -> Result<Range<Offset>, BrokerError> {
        Ok(self.start_of(reader)?..reader.start())
    }

    /// Asks the archive for offset and time of the first record in `offsets` at or after `time`. Without a `time`,
    /// for the first one with the largest time.
    pub(super) async fn find_archived(
        self,
        reader: &LogReader,
        offsets: Range<Offset>,
        time: Option<TimestampMs>,
    ) -> Result<Option<(Offset, TimestampMs)>, BrokerError> {
        let log = reader.log();
        if offsets.is_empty() {
            return Ok(None);
        }

        let question = move |archive: ArchiveReader| async move {
            match time {
                Some(time) => archive.offset_at_time(log, offsets, time).await,
                None => archive.newest_record(log, offsets).await,
            }
        };
        self.ask_archive(&self.with_keys(reader.clone())?, self.context.deadline(), question).await
    }

    /// Reads records that only the archive has, after those on this node. `reserve` gets the bytes that the response could
    /// have in total, and returns those that it may have.
    ///
    /// A slow store delays nothing else. The wait ends when another log of the response has new records. If the response has
    /// other records, it waits only for [`CACHE_WAIT`], and not beyond `deadline`. The store is read on, and a later fetch
    /// finds the records in the cache.
    pub(super) async fn read_archived(
        self,
        mut gathering: FetchedParts,
        deadline: Deadline,
        mut reserve: impl FnMut(usize) -> usize,
    ) -> FetchedParts {
        if !gathering.parts.iter().flatten().any(Part::is_archived) {
            return gathering;
        }

        let mut advanced_here = gathering.advanced_here();
        let mut cached_by = None;
        for slot in &mut gathering.parts {
            let left = gathering.bytes_max.saturating_sub(gathering.bytes);
            let Ok(part) = slot else { continue };
            let left = left.min(part.bytes_left);
            if !part.is_archived() || gathering.bytes > 0 && left == 0 {
                continue;
            }

            let until = match gathering.bytes {
                0 => self.context.deadline(),
                _ => *cached_by.get_or_insert_with(|| deadline.min(self.context.effects().after(CACHE_WAIT))),
            };
            let log = part.log;
            let from = part.next;
            let answer = tokio::select! {
                biased;
                answer = self.read_archived_records(&part.reader, from, left.max(1), until) => answer,
                () = &mut advanced_here, if gathering.bytes == 0 => {
                    gathering.full = false;
                    break;
                }
            };

            match answer {
                Ok(read) => {
                    let found = left.min(read.batches.iter().map(Bytes::len).sum());
                    let left = reserve(gathering.bytes + found).saturating_sub(gathering.bytes).min(left);
                    let (bytes, fits) = part.take(read.batches, read.next, left, gathering.bytes == 0);
                    gathering.bytes += bytes;

                    // These offsets have no records any more. The next ones may be on this node.
                    gathering.full &= gathering.bytes > 0 || part.next == from;
                    // Each further log could download a batch that does not fit either.
                    if !fits {
                        break;
                    }
                }
                // The client gets the other records, and the next fetch reports the error.
                Err(_) if gathering.bytes > 0 => break,
                Err(error) => {
                    // A trim may have removed the records since the fetch began.
                    let asked = from;
                    let start = part.marks.log_start(&part.reader);
                    let trimmed = BrokerError::OffsetOutOfRange { log, asked, start, end: part.reader.end() };
                    *slot = Err(if asked < start { trimmed } else { error });
                    break;
                }
            }
        }
        gathering
    }
}
