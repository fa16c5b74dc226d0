//! Lists and verifies the segment files that a snapshot transfers.
//!
//! A replica that is too far behind for the raft log needs a snapshot: a checkpoint, and the segment files
//! that the checkpoint names.
//!
//! A segment contains nothing that is specific to one node, so a log is transferred by copying files.
//! 1. The sender lists the files up to a checkpoint and pins them, so that they are not deleted or compacted
//!    meanwhile.
//! 2. The receiver fetches them into a staging directory and verifies each against the sender's list, the
//!    manifest. It checks the log, the offsets, every frame (stored batch), the chain (the running hash of
//!    the log's history) at both ends, and that index and footer match the frames.
//! 3. The receiver moves the files into the directory of the log (`super::adopt`).
//!
//! Not here: the encoding of the manifest, fetching, and when to switch to the new files (`consensus`).

use std::io;
use std::path::Path;

use tidelog_wire::fields::MalformedField;
use tidelog_wire::ids::{Chain, ClusterId, LogId, Offset};
use tidelog_wire::lengths::narrow;

use super::engine::Engine;
use crate::checkpoint::LogState;
use crate::locks::Arc;
use crate::log::compaction::{CompactionError, ServedCopy};
use crate::log::recovery::actions::failed;
use crate::log::{LogError, ReadError};
use crate::segment::digest::Digest;
use crate::segment::sealed::load_sealed;
use crate::segment::summary::Summary;
use crate::segment::walk::{Continuation, Step};
use crate::segment::{self, LogTag};
use crate::storage::io_errors::if_there;
use crate::storage::salvage::Salvage;
use crate::storage::{File, OpenMode, Position};

/// One file of a log in a manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentFile {
    /// The log.
    pub log: LogId,
    /// First offset.
    pub base: Offset,
    /// Next offset after the last record.
    pub end: Offset,
    /// Relevant length in bytes: the whole file if it is sealed, otherwise up to the end of the
    /// last frame.
    pub len: u64,
    /// Chain of the log before `base`.
    pub chain_start: Chain,
    /// Chain of the log at `end`.
    pub chain_end: Chain,
    /// Whether the file ends with index and footer.
    pub sealed: bool,
    /// Digest of its frames, if compaction has removed some of its records.
    pub digest: Option<Digest>,
}

/// A sealed segment, and its open file.
type OpenSealedFile = (SegmentFile, Arc<dyn File>);

impl Engine {
    /// Lists the files that contain a log from its start up to `state`, in order. The files do not
    /// change while they are pinned: see [`Engine::pin`].
    ///
    /// # Errors
    /// - [`LogError::CannotServe`]: a part is missing or damaged on this node. Use another replica.
    /// - [`LogError::Io`].
    pub fn segment_files(&self, log: LogId, state: &LogState) -> Result<Vec<SegmentFile>, LogError> {
        if let Some(shared) = self.core.sessions.latest(log) {
            // Segments that were not used since the start may lack a footer or belong to another
            // log.
            shared.inspect_all().map_err(|error| match error {
                ReadError::Io { path, action, source } => LogError::Io { path, action, source },
                ReadError::Unusable(error) => *error,
                ReadError::OutOfRange { .. }
                | ReadError::Damaged { .. }
                | ReadError::Unreadable { .. }
                | ReadError::InsideBatch { .. }
                | ReadError::Key { .. }
                | ReadError::Reopened { .. }
                | ReadError::Removed { .. } => LogError::CannotServe { log, base: state.start },
            })?;
        }

        let dir = self.core.log_dir(log);
        let entries =
            if_there(self.core.storage.list(&dir)).map_err(|source| failed(&dir, "list", source))?;
        let has_active = state.active_position > Position::ZERO;
        let bases = entries.iter().flatten().filter_map(|entry| segment::parse_file_name(&entry.name));
        let mut files: Vec<SegmentFile> = Vec::new();

        for base in bases.filter(|base| *base < state.end) {
            let file = if has_active && base == state.active_base {
                self.active_file(log, base, state)?
            } else if has_active && base > state.active_base {
                continue;
            } else {
                let file = match self.sealed_file(log, base)? {
                    // If some frames were unreadable when the segment should have been sealed, they
                    // may be readable now.
                    None if self.inspect_again(log, base) => self.sealed_file(log, base)?,
                    file => file,
                };
                file.ok_or(LogError::CannotServe { log, base })?
            };
            if file.end > state.start {
                files.push(file);
            }
        }

        let mut at = state.start;
        for file in &files {
            if file.base > at {
                return Err(LogError::CannotServe { log, base: at });
            }
            at = file.end;
        }
        if at < state.end { Err(LogError::CannotServe { log, base: at }) } else { Ok(files) }
    }

    /// Examines a sealed segment again, as on its first use, if the log is open. Recovery then writes a
    /// damaged header, index or footer again, or marks the damage. Of the active segment, only the header is
    /// examined. Returns whether the file may have been repaired.
    #[must_use]
    pub fn inspect_again(&self, log: LogId, base: Offset) -> bool {
        let open = self.core.sessions.latest(log);
        open.is_some_and(|shared| match shared.inspect_again(base) {
            Ok(looked) => looked,
            Err(error) => {
                tracing::warn!(%log, %base, %error, "a segment cannot be sealed again yet");
                false
            }
        })
    }

    /// The sealed segment `base` of a log, and its open file. `None` if its header, index or footer is invalid
    /// or unreadable, or if it reaches into the next segment. The file does not change while it is pinned: see [`Engine::pin_existing`].
    ///
    /// # Errors
    /// [`LogError::Io`], also if the file does not exist.
    pub fn sealed_segment(&self, log: LogId, base: Offset) -> Result<Option<OpenSealedFile>, LogError> {
        let file = self.open_read(&self.segment_path(log, base))?;
        Ok(self.sealed_file(log, base)?.map(|segment| (segment, file)))
    }

    /// Opens the segment that contains `at` for a [merge](crate::log::compaction::Merge) on another replica. `None` if
    /// the log is not open, or if its kept checkpoints do not have that segment as a sealed one.
    ///
    /// # Errors
    /// [`CompactionError::Read`]: the file cannot be opened, or its header is damaged.
    pub fn serve_copy(&self, log: LogId, at: Offset) -> Result<Option<ServedCopy>, CompactionError> {
        self.core.sessions.latest(log).map_or(Ok(None), |shared| ServedCopy::open(&shared, at))
    }

    fn active_file(&self, log: LogId, base: Offset, state: &LogState) -> Result<SegmentFile, LogError> {
        let path = self.segment_path(log, base);
        let file = self.open_read(&path)?;
        let header = segment::read_header(file.as_ref()).map_err(|source| failed(&path, "read", source))?;
        let len = file.len().map_err(|source| failed(&path, "size", source))?;
        let Some(header) = header.filter(|_| len >= state.active_position.get()) else {
            return Err(LogError::CannotServe { log, base });
        };
        Ok(SegmentFile {
            log,
            base,
            end: state.end,
            len: state.active_position.get(),
            chain_start: header.chain_start,
            chain_end: state.chain,
            sealed: false,
            digest: None,
        })
    }

    fn sealed_file(&self, log: LogId, base: Offset) -> Result<Option<SegmentFile>, LogError> {
        let path = self.segment_path(log, base);
        let file = Salvage::new(self.open_read(&path)?);
        let io = |source| failed(&path, "read", source);
        let header = segment::read_header(&file).map_err(io)?;
        let tag = LogTag::of(self.core.identity.cluster, log);
        let sealed = load_sealed(&file, tag).map_err(io)?;
        let (Some(header), Ok((footer, _))) = (header, sealed) else { return Ok(None) };
        let next = self.core.sessions.latest(log).and_then(|shared| shared.view().segments.next_base(base));

        if next.is_some_and(|next| next <= footer.last_offset) {
            return Ok(None);
        }

        Ok(Some(SegmentFile {
            log,
            base,
            end: footer.last_offset.plus(1),
            len: file.len().map_err(io)?,
            chain_start: header.chain_start,
            chain_end: footer.chain_end,
            sealed: true,
            digest: header.digest,
        }))
    }

    fn open_read(&self, path: &Path) -> Result<Arc<dyn File>, LogError> {
        self.core.storage.open(path, OpenMode::Read).map_err(|source| failed(path, "open", source))
    }
}

/// Verifies the whole of `file` at `path` against its manifest entry: header, every frame, the
/// chain from start to end, and for a sealed file that index and footer match the frames. An
/// unsealed file may have more bytes after `len`, which are ignored.
///
/// # Errors
/// [`LogError::Staged`], [`LogError::StagedHeader`], [`LogError::StagedFrame`]: the file does not
/// match. [`LogError::ForeignCluster`], [`LogError::Io`].
pub fn verify_file(
    file: &dyn File,
    path: &Path,
    cluster: ClusterId,
    expected: &SegmentFile,
) -> Result<(), LogError> {
    let io = |source| failed(path, "read", source);
    let differs = |what, expected, found| differs(path, what, expected, found);
    let len = file.len().map_err(io)?;
    if expected.sealed || len < expected.len {
        differs("its length", expected.len, len)?;
    }

    verify_header(file, path, cluster, expected)?;
    let tag = LogTag::of(cluster, expected.log);
    let limit = match expected.sealed {
        true => match load_sealed(file, tag).map_err(io)? {
            Ok((footer, _)) => footer.index_position.get(),
            Err(_) => return differs("the number of valid footers", 1, 0),
        },
        false => expected.len,
    };

    let begin = Continuation { offset: expected.base, chain: expected.chain_start };
    let (summary, step) = Summary::of_file(file, tag, begin, limit).map_err(io)?;
    if let Step::Fault(fault) = step {
        return Err(LogError::StagedFrame {
            path: path.to_path_buf(),
            position: summary.end_position,
            fault,
        });
    }

    differs("the end of its frames", limit, summary.end_position.get())?;
    // Only embedded logs have markers, and a manifest never contains an embedded log.
    differs("the number of its markers", 0, summary.markers)?;
    differs("its end", expected.end.get(), summary.end.get())?;

    // A log that was copied from a compacted one has gaps, too. But only compaction gives a file a digest.
    if expected.digest.is_some() {
        let digest = Digest::of_file(file, tag, Position(limit)).map_err(io)?;
        differs("the digest of its frames", number(expected.digest), number(digest))?;
    }

    differs("the chain at its end", expected.chain_end.get(), summary.chain.get())?;
    if expected.sealed {
        let mut tail = vec![0; narrow(len.saturating_sub(limit))];
        file.read_at(Position(limit), &mut tail).map_err(io)?;
        differs("the number of valid footers", 1, u64::from(tail == summary.seal_bytes(tag)))?;
    }
    Ok(())
}

/// Length of the valid prefix of `file`: its header and the consecutive frames that match
/// `expected`. Zero if the file does not match at all.
///
/// # Errors
/// The operating system's error.
pub fn verified_prefix(
    file: &dyn File,
    path: &Path,
    cluster: ClusterId,
    expected: &SegmentFile,
) -> io::Result<u64> {
    match verify_header(file, path, cluster, expected) {
        Ok(()) => {}
        Err(LogError::Io { source, .. }) => return Err(source),
        Err(_) => return Ok(0),
    }

    let begin = Continuation { offset: expected.base, chain: expected.chain_start };
    let limit = file.len()?.min(expected.len);
    let (summary, _) = Summary::of_file(file, LogTag::of(cluster, expected.log), begin, limit)?;
    let of_another =
        summary.end > expected.end || summary.end == expected.end && summary.chain != expected.chain_end;
    Ok(if of_another { 0 } else { summary.end_position.get() })
}

fn verify_header(
    file: &dyn File,
    path: &Path,
    cluster: ClusterId,
    expected: &SegmentFile,
) -> Result<(), LogError> {
    let header = segment::header_of(file)
        .map_err(|source| failed(path, "read", source))?
        .map_err(|fault| LogError::StagedHeader { path: path.to_path_buf(), fault: Box::new(fault) })?;
    if header.cluster != cluster {
        let found = header.cluster;
        return Err(LogError::ForeignCluster { path: path.to_path_buf(), expected: cluster, found });
    }
    if header.log != expected.log {
        let fault = MalformedField { field: "log", problem: "another log" };
        return Err(LogError::StagedHeader { path: path.to_path_buf(), fault: Box::new(fault.into()) });
    }

    differs(path, "its base offset", expected.base.get(), header.base.get())?;
    differs(path, "the chain at its start", expected.chain_start.get(), header.chain_start.get())?;
    differs(path, "its digest", number(expected.digest), number(header.digest))
}

/// 0 without a digest.
fn number(digest: Option<Digest>) -> u64 {
    digest.unwrap_or_default().0
}

fn differs(path: &Path, what: &'static str, expected: u64, found: u64) -> Result<(), LogError> {
    if expected == found {
        Ok(())
    } else {
        Err(LogError::Staged { path: path.to_path_buf(), what, expected, found })
    }
}
