//! A fetch may read its logs several times before it answers, and all reads share the limits of one response.
//! So each log has a [`Part`] with its batches and its next offset, and [`FetchedParts`] counts the bytes of all.
//!
//! A read continues each part in the order of the request. It takes only whole batches, and only the first batch
//! of the response may exceed a limit.
//!
//! Not here: permissions, waiting and the memory budget (`super`), and reads of the archive
//! (`crate::records::archive`).

use std::sync::Arc;

use bytes::Bytes;
use tidelog_engine::log::{LogReader, ReadBatches, ReadError};
use tidelog_messages::protocol::Isolation;
use tidelog_node::runtime::NodeHandle;
use tidelog_state::logs::SharedMarks;
use tidelog_wire::ids::{GroupId, LogId, Offset};
use tokio::sync::Notify;

use super::range_of;
use crate::effects::BoxedFuture;
use crate::error::BrokerError;
use crate::records::decryption::{decrypt, decrypt_copies, encrypted_bytes};

/// Most bytes that a fetch decrypts on the caller's thread.
const DECRYPTED_HERE_BYTES_MAX: usize = 256 << 10;

/// What was read from one log.
pub(in crate::records) struct Part {
    pub(in crate::records) log: LogId,
    pub(super) group: GroupId,
    pub(in crate::records) reader: LogReader,
    /// The same log, up to the end that the isolation allows.
    pub(super) visible: LogReader,
    pub(super) isolation: Isolation,
    pub(in crate::records) marks: SharedMarks,
    /// Whether the leader, or the source of a mirror, may have records beyond the end of this replica.
    pub(super) may_lag: bool,
    /// The offset at which the fetch began.
    pub(super) first: Offset,
    pub(in crate::records) next: Offset,
    /// The end of the last offsets without records.
    pub(super) gap_to: Offset,
    pub(in crate::records) bytes_left: usize,
    pub(in crate::records) batches: Vec<Bytes>,
}

/// What was read from all logs.
pub(in crate::records) struct FetchedParts {
    pub(in crate::records) parts: Vec<Result<Part, BrokerError>>,
    pub(in crate::records) bytes: usize,
    /// The limit of `bytes` for the current read.
    pub(in crate::records) bytes_max: usize,
    /// Whether a batch did not fit. Then there is nothing to wait for.
    pub(in crate::records) full: bool,
}

impl FetchedParts {
    /// Drops the batch that exceeds the limit of the response. It is the only one.
    pub(super) fn unread(mut self) -> Self {
        for part in self.parts.iter_mut().flatten().filter(|part| !part.batches.is_empty()) {
            part.batches.clear();
            part.next = part.first;
        }
        Self { bytes: 0, full: false, ..self }
    }

    /// Ends the fetch. Without batches it fails, because an empty response would say that there are no records.
    pub(super) fn give_up(mut self, error: &BrokerError) -> Self {
        if self.bytes == 0 {
            for slot in self.parts.iter_mut().filter(|slot| slot.is_ok()) {
                *slot = Err(error.clone());
            }
        }
        Self { full: true, ..self }
    }

    pub(super) fn is_behind(&self) -> bool {
        self.parts.iter().flatten().any(Part::is_behind)
    }

    pub(super) fn is_complete(&self, bytes_min: usize) -> bool {
        let has_failed = self.parts.iter().any(Result::is_err);
        self.full || self.bytes >= bytes_min || self.parts.is_empty() || has_failed
    }

    /// Completes once one of the logs has more records. Does not miss records that arrived since
    /// the last read.
    pub(super) async fn advanced(&self) {
        advanced(self.parts.iter().flatten()).await;
    }

    /// Completes once one of the logs that need no archive has more records.
    pub(in crate::records) fn advanced_here(&self) -> BoxedFuture<()> {
        advanced(self.parts.iter().flatten().filter(|part| !part.is_archived()))
    }

    /// Continues the logs from the tail cache. Returns `false` at the first log that needs another thread.
    pub(super) fn read_cached(&mut self, node: &NodeHandle) -> bool {
        let mut decrypted_bytes = 0;
        self.read(|reader, from, bytes| {
            let read = reader.read_cached(from, bytes)?;
            decrypted_bytes += encrypted_bytes(&read);
            let keys = || node.keyring().keys(reader.log().generation);
            (decrypted_bytes <= DECRYPTED_HERE_BYTES_MAX).then(|| decrypt_copies(reader.log(), keys, read))
        })
    }

    /// Continues each log from its files. May wait for the disk.
    pub(super) fn read_files(&mut self, node: &NodeHandle) {
        self.read(|reader, from, bytes| {
            let keys = || node.keyring().keys(reader.log().generation);
            Some(reader.read_mut(from, bytes).and_then(|read| decrypt(reader.log(), keys, read)))
        });
    }

    /// Continues each log with `read`. Returns `false` at the first one for which that has no result.
    fn read(
        &mut self,
        mut read: impl FnMut(&LogReader, Offset, usize) -> Option<Result<ReadBatches, ReadError>>,
    ) -> bool {
        for slot in &mut self.parts {
            let Ok(part) = slot else { continue };
            let left = part.bytes_left.min(self.bytes_max.saturating_sub(self.bytes));
            if self.bytes > 0 && left == 0 {
                self.full |= part.is_behind();
                continue;
            }

            let was_behind = part.is_behind();
            let Some(read) = read(&part.visible, part.next, left) else { return false };
            match part.accept(read, was_behind, left, self.bytes == 0) {
                Ok((read, fits)) => {
                    self.bytes += read;
                    self.full |= !fits;
                }
                // Batches from before the error are still good. The next fetch reports it.
                Err(_) if !part.batches.is_empty() => self.full = true,
                Err(error) => *slot = Err(error),
            }
        }
        true
    }
}

fn advanced<'a>(parts: impl Iterator<Item = &'a Part>) -> BoxedFuture<()> {
    let notify = Arc::new(Notify::new());
    let subscribe = |part: &Part| {
        let notify = Arc::clone(&notify);
        part.visible.on_advance(part.next, Box::new(move || notify.notify_one()))
    };
    let subscriptions: Vec<_> = parts.map(subscribe).collect();
    Box::pin(async move {
        notify.notified().await;
        drop(subscriptions);
    })
}

impl Part {
    /// Whether only the archive has its next record.
    pub(in crate::records) fn is_archived(&self) -> bool {
        self.next < self.reader.start()
    }

    fn is_behind(&self) -> bool {
        self.next < self.visible.end()
    }

    /// Takes at most `left` bytes of a read, or one larger batch if it is the `first` of the response.
    /// Returns the number of bytes, and whether everything fitted.
    fn accept(
        &mut self,
        read: Result<ReadBatches, ReadError>,
        was_behind: bool,
        left: usize,
        first: bool,
    ) -> Result<(usize, bool), BrokerError> {
        let log = self.log;
        let read = match read {
            // The rest of the log has no records any more.
            Ok(read) if read.batches.is_empty() && read.next > self.next => {
                self.next = read.next;
                self.gap_to = read.next;
                return Ok((0, true));
            }
            Ok(read) if read.next > self.next => read,
            // Without progress the fetch would read for ever.
            Ok(_) if was_behind => {
                return Err(BrokerError::ReadFailed {
                    log,
                    reason: format!("no batch at offset {}", self.next),
                });
            }
            Ok(_) => return Ok((0, true)),
            // Only the archive has the record, or a trim has just removed it. The next fetch knows.
            Err(ReadError::OutOfRange { asked, start, .. }) if asked < start => return Ok((0, false)),
            // This replica may still receive the offset, or an open transaction hides it.
            Err(ReadError::OutOfRange { asked, end, .. })
                if asked > end && (self.may_lag || asked <= self.reader.end()) =>
            {
                return Ok((0, true));
            }
            Err(error) => return Err(BrokerError::of_read(log, error)),
        };
        Ok(self.take(read.batches, read.next, left, first))
    }

    /// Takes batches up to `left` bytes. Returns the number of bytes, and whether everything fitted.
    pub(in crate::records) fn take(
        &mut self,
        batches: Vec<Bytes>,
        next: Offset,
        left: usize,
        first: bool,
    ) -> (usize, bool) {
        let mut bytes = 0;
        for batch in batches {
            let after = bytes + batch.len();
            if after > left && !(first && bytes == 0) {
                return (bytes, false);
            }

            let (begins, ends) = range_of(&batch).unwrap_or((self.next, next));
            if begins > self.next {
                self.gap_to = begins;
            }

            self.next = ends;
            self.bytes_left = self.bytes_left.saturating_sub(batch.len());
            self.batches.push(batch);
            bytes = after;
        }

        if next > self.next {
            self.next = next;
            self.gap_to = next;
        }
        (bytes, true)
    }
}
