//! Writes records to the output, and knows which of them its reader has taken.
//!
//! A consumer group must not commit a record that nobody got. So the printer notes where each record ends in
//! the output, and counts it as taken only when these bytes are safe:
//!
//! | output | bytes are taken when |
//! |---|---|
//! | a pipe | its reader has read them. Bytes in the buffer of the pipe vanish with the reader |
//! | a file | they are synced |
//! | anything else | the write has returned |
//!
//! Writes block while the reader stalls. They run on another thread, so that commits and signals go on.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileTypeExt as _;
use std::sync::Arc;
use std::time::Duration;

use tidelog_client::Record;
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::lengths::wide;
use tokio::io::Interest;
use tokio::net::unix::pipe;
use tokio::task::{JoinHandle, spawn_blocking};

use super::format::{Decodings, Format};
use super::reading::Chunk;
use crate::error::{CliError, Result};

/// A write ends with the first record that reaches this size.
const PIECE_BYTES: usize = 64 << 10;
/// Time between two looks at the buffer of a pipe.
const LOOK_EVERY: Duration = Duration::from_millis(10);

pub(super) struct Printer {
    out: Arc<File>,
    kind: std::fs::FileType,
    format: Format,
    /// How many more records to print. 0 also if the reader is gone.
    left: Option<u64>,
    /// The rest of the current chunk: its log, its records, and the offset behind them.
    current: Option<(LogId, std::vec::IntoIter<Record>, Offset)>,
    /// Those of the current chunk.
    decoded: BTreeMap<Offset, Decodings>,
    /// The write in progress. See [`write()`].
    writing: Option<JoinHandle<(usize, io::Result<()>)>>,
    /// Bytes that the output has accepted, without those of the write in progress.
    written: u64,
    /// After this many bytes of output, a log continues at this offset. At most one pipe buffer and one piece
    /// of records wait here. `None` if nothing is committed.
    marks: Option<VecDeque<(u64, LogId, Offset)>>,
    /// Offsets behind the taken records that are not committed yet.
    taken: BTreeMap<LogId, Offset>,
}

impl Printer {
    /// Prints at most `max` records. `commits`: the caller needs [`Printer::taken`].
    pub(super) fn of_standard_output(format: Format, max: Option<u64>, commits: bool) -> Result<Self> {
        let out = io::stdout().as_fd().try_clone_to_owned().map_err(failed)?;
        Self::new(out.into(), format, max, commits)
    }

    fn new(out: File, format: Format, left: Option<u64>, commits: bool) -> Result<Self> {
        let kind = out.metadata().map_err(failed)?.file_type();
        let marks = commits.then(VecDeque::new);
        let out = Arc::new(out);
        let decoded = BTreeMap::new();
        let taken = BTreeMap::new();
        Ok(Self { out, kind, format, left, current: None, decoded, writing: None, written: 0, marks, taken })
    }

    /// Whether the requested number of records is reached, or the reader is gone.
    pub(super) fn has_enough(&self) -> bool {
        self.left == Some(0)
    }

    /// Takes the next chunk, after [`Printer::write_next`] has returned `false`.
    pub(super) fn accept(&mut self, chunk: Chunk) {
        self.current = Some((chunk.log, chunk.records.into_iter(), chunk.next));
        self.decoded = chunk.decoded;
    }

    /// Writes the next piece. Returns `false` if nothing was left to write. Cancelling it loses nothing.
    pub(super) async fn write_next(&mut self) -> Result<bool> {
        if self.writing.is_none() {
            let piece = self.next_piece().map_err(failed)?;
            let out = Arc::clone(&self.out);
            if piece.is_empty() {
                return Ok(false);
            }
            self.writing = Some(spawn_blocking(move || write(&out, &piece)));
        }
        self.finish_write().await.map(|()| true)
    }

    /// Waits for the write in progress.
    pub(super) async fn finish_write(&mut self) -> Result<()> {
        let Some(writing) = &mut self.writing else { return Ok(()) };
        let (bytes, wrote) = writing.await.unwrap_or_else(|error| (0, Err(io::Error::other(error))));
        self.writing = None;
        self.written += wide(bytes);
        match wrote {
            Ok(()) => self.collect_taken(),
            // The marks of records that are not complete stay beyond `written`, so they never count.
            Err(error) => {
                self.left = Some(0);
                self.current = None;
                if error.kind() == io::ErrorKind::BrokenPipe { Ok(()) } else { Err(failed(error)) }
            }
        }
    }

    fn next_piece(&mut self) -> io::Result<Vec<u8>> {
        let mut piece = Vec::new();
        while let Some((log, records, next)) = &mut self.current {
            let log = *log;
            let mut next = *next;
            if piece.len() >= PIECE_BYTES || self.left == Some(0) {
                break;
            }

            match records.next() {
                Some(record) => {
                    let decoded = self.decoded.remove(&record.offset).unwrap_or_default();
                    self.format.write(log.partition, &record, &decoded, &mut piece)?;
                    self.left = self.left.map(|left| left - 1);
                    next = record.offset.plus(1);
                }
                None => self.current = None,
            }

            if let Some(marks) = &mut self.marks {
                marks.push_back((self.written + wide(piece.len()), log, next));
            }
        }
        Ok(piece)
    }

    /// The offsets behind the records that the reader has taken since [`Printer::forget_taken`].
    pub(super) async fn taken(&mut self) -> Result<Vec<(LogId, Offset)>> {
        self.collect_taken()?;
        if self.kind.is_file() && !self.taken.is_empty() {
            let out = Arc::clone(&self.out);
            let synced = spawn_blocking(move || out.sync_data()).await;
            if let Err(error) = synced.unwrap_or_else(|error| Err(io::Error::other(error))) {
                // A second sync may succeed although the bytes are lost.
                self.marks = None;
                self.taken = BTreeMap::new();
                return Err(failed(error));
            }
        }
        Ok(self.taken.iter().map(|(log, offset)| (*log, *offset)).collect())
    }

    pub(super) fn forget_taken(&mut self) {
        self.taken.clear();
    }

    /// Waits until the reader has taken everything or is gone, if offsets are committed.
    pub(super) async fn until_taken(&self) -> Result<()> {
        if self.marks.is_none() || !self.kind.is_fifo() {
            return Ok(());
        }

        // A pipe without a reader reports an error. Nothing is written through this copy, so it may block.
        let pipe = self.out.try_clone().and_then(pipe::Sender::from_file_unchecked).map_err(failed)?;
        while self.unread_bytes()? > 0 {
            if tokio::time::timeout(LOOK_EVERY, pipe.ready(Interest::ERROR)).await.is_ok() {
                break;
            }
        }
        Ok(())
    }

    /// Bytes of a write in progress or of another writer count as unread. That only delays a commit.
    fn collect_taken(&mut self) -> Result<()> {
        if self.marks.is_none() {
            return Ok(());
        }

        let read = self.written.saturating_sub(self.unread_bytes()?);
        while let Some(marks) = &mut self.marks
            && let Some((_, log, next)) = marks.front().copied().filter(|(end, ..)| *end <= read)
        {
            marks.pop_front();
            self.taken.insert(log, next);
        }
        Ok(())
    }

    fn unread_bytes(&self) -> Result<u64> {
        if !self.kind.is_fifo() {
            return Ok(0);
        }
        rustix::io::ioctl_fionread(&*self.out).map_err(|error| failed(error.into()))
    }
}

/// As `write_all`, but also returns how many bytes were written before an error.
fn write(mut out: &File, piece: &[u8]) -> (usize, io::Result<()>) {
    let mut done = 0;
    while let Some(rest) = piece.get(done..).filter(|rest| !rest.is_empty()) {
        match out.write(rest) {
            Ok(0) => return (done, Err(io::ErrorKind::WriteZero.into())),
            Ok(bytes) => done += bytes,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return (done, Err(error)),
        }
    }
    (done, Ok(()))
}

pub(super) fn failed(source: io::Error) -> CliError {
    CliError::File { path: "standard output".into(), action: "write to it", source }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::os::fd::OwnedFd;

    use bytes::Bytes;
    use tidelog_wire::ids::{Generation, Partition, TimestampMs};

    use super::*;

    const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

    /// Prints the records 0 to 2, of two bytes each. Compaction has removed 3 to 9.
    async fn print_three(out: File, max: Option<u64>) -> Printer {
        let record = |offset| Record {
            offset: Offset(offset),
            timestamp: TimestampMs(0),
            key: None,
            value: Some(Bytes::from_static(b"x")),
            headers: Vec::new(),
        };

        let mut printer = Printer::new(out, Format::Values, max, true).unwrap();
        printer.accept(Chunk {
            log: LOG,
            records: (0..3).map(record).collect(),
            next: Offset(10),
            decoded: BTreeMap::new(),
        });
        while printer.write_next().await.unwrap() {}
        printer
    }

    #[tokio::test]
    async fn records_in_the_buffer_of_a_pipe_are_not_taken() {
        let (mut reader, writer) = io::pipe().unwrap();
        let mut printer = print_three(OwnedFd::from(writer).into(), None).await;
        assert_eq!(printer.taken().await.unwrap(), []);

        reader.read_exact(&mut [0; 3]).unwrap();
        drop(reader);
        printer.until_taken().await.unwrap();
        assert_eq!(printer.taken().await.unwrap(), [(LOG, Offset(1))], "half a record does not count");
    }

    #[tokio::test]
    async fn records_beyond_the_requested_number_are_not_taken() {
        for (max, next) in [(Some(2), 2), (None, 10)] {
            let mut printer = print_three(tempfile::tempfile().unwrap(), max).await;
            assert_eq!(printer.taken().await.unwrap(), [(LOG, Offset(next))]);
        }
    }

    #[tokio::test]
    async fn nothing_is_taken_from_a_write_that_failed() {
        let (socket, peer) = std::os::unix::net::UnixStream::pair().unwrap();
        peer.shutdown(std::net::Shutdown::Both).unwrap();
        let mut printer = print_three(OwnedFd::from(socket).into(), None).await;
        assert!(printer.has_enough());
        assert_eq!(printer.taken().await.unwrap(), []);
    }
}
