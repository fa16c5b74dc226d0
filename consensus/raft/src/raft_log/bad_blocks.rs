//! Handles blocks that the disk refuses to read while the raft log opens.
//!
//! Such a **bad block** may hold votes and acknowledged entries, and it may be readable again later. So the
//! opening never cuts a bad block off. It never reports a bad block as damage either, because a start moves
//! damaged files away.
//!
//! 1. A block gets [`READ_ATTEMPTS`] reads. If all fail, the reader returns a fixed pattern instead, over
//!    which no checksum verifies.
//! 2. If the raft log opens despite the pattern, the block has only entries, or lies behind the end of the
//!    log. Reading such an entry fails, and the node repairs it like a damaged entry.
//! 3. Otherwise the opening fails with a [`BadBlock`]. A node may then run without replicas, with an
//!    [`UnreadableLog`] in place of its raft log.
//!
//! Not here: what the node does next (`tidelog_node::runtime::start`).

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use raft::eraftpb::Entry;
use tidelog_engine::storage::salvage::Salvage;
use tidelog_engine::storage::{File, Position, is_refusal};
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{GroupId, RaftIndex};
use tidelog_wire::lengths::{narrow, wide};

use super::{GroupLog, GroupWrite, READ_ATTEMPTS, RaftLog, RaftLogError};

/// A page of the cache, which the kernel reads as a whole or not at all.
const BLOCK_BYTES: u64 = 4 << 10;
/// Takes the place of unreadable bytes. No header of a file or of a batch consists of it.
const PATTERN: u8 = 0xa5;

/// A block without which the raft log cannot be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[error(
    "E1109 {path}: the disk cannot read a block of the raft log: {said}; it may hold votes and acknowledged \
     entries, so no replica of this node runs, and the node keeps its files until other nodes can replace \
     them: check the disk"
)]
pub struct BadBlock {
    path: PathBuf,
    said: String,
}

impl BadBlock {
    /// The [`BadBlock`] inside an I/O error, if any.
    pub(super) fn within(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

impl From<BadBlock> for io::Error {
    fn from(block: BadBlock) -> Self {
        Self::other(block)
    }
}

/// The content of a file, with a pattern in place of unreadable blocks.
pub(super) struct SalvagedFile {
    pub(super) bytes: Vec<u8>,
    pub(super) bad_block: Option<BadBlock>,
}

impl SalvagedFile {
    /// Reads the `file` at `path`. Fails with `FileTooLarge` above `bytes_max`.
    pub(super) fn read(file: &Arc<dyn File>, path: &Path, bytes_max: u64) -> io::Result<Self> {
        let len = file.len()?;
        if len > bytes_max {
            return Err(ErrorKind::FileTooLarge.into());
        }

        let mut retries = 1..READ_ATTEMPTS;
        loop {
            let salvage = Salvage::new(Arc::clone(file));
            let bytes = salvage.read(Position::ZERO, narrow(len))?;
            let bad_block = salvage.refused(0..len).map(|said| BadBlock { path: path.to_path_buf(), said });
            if bad_block.is_none() || retries.next().is_none() {
                return Ok(Self { bytes, bad_block });
            }
        }
    }

    /// The bytes, or a [`BadBlock`] if some are missing.
    pub(super) fn whole(self) -> io::Result<Vec<u8>> {
        self.bad_block.map_or(Ok(self.bytes), |block| Err(block.into()))
    }
}

/// The bad blocks that one opening has met: the error for each file and number of a block.
#[derive(Debug, Default)]
pub(super) struct BadBlocks(Mutex<BTreeMap<(PathBuf, u64), String>>);

impl BadBlocks {
    /// Any of these bad blocks.
    pub(super) fn any(&self) -> Option<BadBlock> {
        self.locked()
            .iter()
            .next()
            .map(|((path, _), said)| BadBlock { path: path.clone(), said: said.clone() })
    }

    /// A bad block that has some of these `bytes` of the file at `path`.
    pub(super) fn among(&self, path: &Path, bytes: Range<u64>) -> Option<BadBlock> {
        let first = (path.to_path_buf(), bytes.start / BLOCK_BYTES);
        let end = (path.to_path_buf(), bytes.end.div_ceil(BLOCK_BYTES));
        let said = self.locked().range(first..end).next()?.1.clone();
        Some(BadBlock { path: path.to_path_buf(), said })
    }

    fn locked(&self) -> MutexGuard<'_, BTreeMap<(PathBuf, u64), String>> {
        self.0.lock()
    }
}

/// Reads a file of raft-engine, with a pattern in place of unreadable blocks.
pub(super) struct SalvagingReader<R> {
    inner: R,
    /// The path of the file, and where to note its bad blocks. `None`: the reader only passes errors on.
    noted: Option<(PathBuf, Arc<BadBlocks>)>,
    position: u64,
    /// After the first error the reader takes single blocks, because each failed read may take seconds.
    has_failed: bool,
}

impl<R: Read + Seek> SalvagingReader<R> {
    /// `inner` must be at the start of its file.
    pub(super) const fn new(inner: R, noted: Option<(PathBuf, Arc<BadBlocks>)>) -> Self {
        Self { inner, noted, position: 0, has_failed: false }
    }

    /// Reads at most to the end of the current block.
    fn read_block(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let length = buf.len().min(narrow(BLOCK_BYTES - self.position % BLOCK_BYTES));
        let (block, _) = buf.split_at_mut(length);
        let mut said = String::new();
        for _ in 0..READ_ATTEMPTS {
            self.inner.seek(SeekFrom::Start(self.position))?;
            match self.inner.read(block) {
                Err(error) if is_refusal(&error) => said = error.to_string(),
                read => return read,
            }
        }

        if let Some((path, bad_blocks)) = &self.noted {
            bad_blocks.locked().insert((path.clone(), self.position / BLOCK_BYTES), said);
        }
        block.fill(PATTERN);
        Ok(length)
    }
}

impl<R: Read + Seek> Read for SalvagingReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let read = if self.has_failed { self.read_block(buf) } else { self.inner.read(buf) };
        let length = match read {
            Err(error) if self.noted.is_some() && is_refusal(&error) => {
                self.has_failed = true;
                self.read_block(buf)?
            }
            read => read?,
        };
        self.position += wide(length);
        Ok(length)
    }
}

impl<R: Seek> Seek for SalvagingReader<R> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.position = self.inner.seek(to)?;
        Ok(self.position)
    }
}

/// Stands for a raft log that a bad block keeps closed. It touches no file, and each read and write fails.
#[derive(Debug)]
pub struct UnreadableLog(pub BadBlock);

impl RaftLog for UnreadableLog {
    fn write(&self, _: &[GroupWrite], _: bool) -> Result<(), RaftLogError> {
        Err(self.0.clone().into())
    }

    fn load(&self, _: GroupId) -> Result<GroupLog, RaftLogError> {
        Err(self.0.clone().into())
    }

    fn entries(&self, _: GroupId, _: RaftIndex, _: RaftIndex, _: u64) -> Result<Vec<Entry>, RaftLogError> {
        Err(self.0.clone().into())
    }

    fn compact(&self, _: GroupId, _: RaftIndex) -> Result<(), RaftLogError> {
        Ok(())
    }

    fn purge(&self) -> Result<Vec<GroupId>, RaftLogError> {
        Ok(Vec::new())
    }

    fn groups(&self) -> Vec<GroupId> {
        Vec::new()
    }

    fn disk_bytes(&self) -> u64 {
        0
    }
}
