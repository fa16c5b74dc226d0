//! Fetches a snapshot into the staging directory and verifies it. Changes nothing else.
//!
//! A snapshot is a checkpoint and the segment files that its *manifest* lists. The *staging* directory holds
//! these files until they are installed. A snapshot may be large, a transfer may break, and the sender's copy
//! may be damaged. So a fetch continues where it has stopped, verifies each file, and can change to another
//! node.
//!
//! The fetch is a state machine without network access. [`Fetcher::next_step`] returns the next
//! request. The caller passes the received bytes to [`Fetcher::arrived`] and the end of the
//! transfer to [`Fetcher::ended`], until `next_step` returns [`FetchStep::Staged`]. Files are accessed
//! through the engine's storage trait.
//!
//! For each file of the manifest, in order: local copies are reused (`super::reuse`), and only the
//! rest is fetched, from any node that has it (`super::sources`).
//!
//! A fetched file is complete only after its chain (the running hash of its records) was verified and the file
//! was synced and renamed. An invalid file is truncated to its valid first part, and the rest is fetched from
//! another node. This is repeated while the valid part grows. So even if each node has damage in a different
//! place of the file, the fetch gets a whole copy. If the valid part does not grow, the whole file is fetched
//! from one node after the other, without local data. After that the fetch fails.
//!
//! Limits: the rounds over all nodes without a byte, the attempts per file, and the lengths in the manifest.
//! The memory holds one manifest, and the bytes of one call.
//!
//! Not here: whether the disk has space for [`Fetcher::missing_bytes`] (the caller).

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use tidelog_engine::replica::{Checkpoint, LogState};
use tidelog_engine::storage::{OpenMode, Position, Storage};
use tidelog_wire::ids::{ClusterId, LogId, NodeId, Offset};
use tidelog_wire::lengths::wide;

use super::error::{SnapshotError, io};
use super::manifest::{Manifest, ManifestFault, SegmentFile, digest};
use super::obsolete::obsolete_ranges;
use super::request::{SnapshotPart, SnapshotRequest};
use super::reuse::{LocalFile, Part, complete, cut_back, find_local};
use super::sources::Sources;
use super::staging::{Kind, Staging};
use super::verify::{Owner, is_same_sealed};
use crate::core::SnapshotFetch;

/// Maximum number of consecutive rounds over all nodes without a byte.
const ATTEMPTS_MAX: u32 = 5;

/// The next action of the caller.
#[derive(Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the comment of `Ask` explains its fields")]
pub enum FetchStep {
    /// Send `request` to the bulk source of `from`, starting at byte `position`, and pass on the
    /// received bytes. `attempt` is the number of previous rounds without a byte: wait a little
    /// longer after each one.
    Ask { from: NodeId, request: Bytes, position: u64, attempt: u32 },
    /// All files are in staging or in place.
    Staged(StagedSnapshot),
}

/// A completely staged snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StagedSnapshot {
    /// The metadata of the snapshot.
    pub offer: SnapshotFetch,
    /// Segments that are used in place. Pin them until the snapshot is installed.
    pub reused: Vec<(LogId, Offset)>,
    /// Bytes received over the network.
    pub fetched_bytes: u64,
    /// Total length of all files, including reused ones.
    pub file_bytes: u64,
}

/// The end of a transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransferEnd {
    /// The other node sent everything.
    Complete,
    /// The transfer was interrupted or refused.
    Broken(String),
}

/// One fetch of one snapshot.
#[derive(Debug)]
pub struct Fetcher {
    staging: Staging,
    cluster: ClusterId,
    metadata: SnapshotFetch,
    state: FetchState,
    /// Damaged and obsolete ranges on this disk. Segments that overlap them are fetched, even if the log has
    /// them.
    damage: Vec<(LogId, Range<Offset>)>,
    /// The logs in this node's checkpoint.
    committed: BTreeMap<LogId, LogState>,
    sources: Sources,
    progressed: bool,
    last_error: String,
    fetched_bytes: u64,
}

#[derive(Debug)]
enum FetchState {
    /// The received part of the manifest.
    Manifest(Vec<u8>),
    /// The files.
    Files(Files),
}

#[derive(Debug, Default)]
struct Files {
    wanted: Vec<(LogId, SegmentFile)>,
    /// The length of all files, and of those before the current one.
    bytes: u64,
    done_bytes: u64,
    /// The disk space that the files needed when the manifest was read.
    missing_bytes: u64,
    /// Index of the current file.
    at: usize,
    current: Option<Part>,
    reused: Vec<(LogId, Offset)>,
    /// Length of the longest valid first part of the current file when it was invalid.
    valid_bytes: u64,
    /// The current file was invalid, and its valid part did not grow. Do not use local data for it any
    /// more.
    distrusted: bool,
}

impl Fetcher {
    /// Starts a fetch, or continues an earlier one from staging.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn new(
        storage: Arc<dyn Storage>,
        data_dir: &Path,
        cluster: ClusterId,
        metadata: SnapshotFetch,
    ) -> Result<Self, SnapshotError> {
        let staging = Staging::new(storage, data_dir, metadata.group);
        staging.make()?;
        let damage = obsolete_ranges(&staging);
        let mut fetcher = Self {
            staging,
            cluster,
            metadata,
            state: FetchState::Manifest(Vec::new()),
            damage,
            committed: BTreeMap::new(),
            sources: Sources::new(metadata.from),
            progressed: false,
            last_error: String::new(),
            fetched_bytes: 0,
        };

        if let Some((manifest, _)) = fetcher.staging.manifest(metadata.digest)? {
            fetcher.begin_files(&manifest)?;
        }
        Ok(fetcher)
    }

    /// Adds ranges that are damaged on this disk, so that no segment with such a range is
    /// reused. Without this, a sealed segment in place is accepted if its footer matches.
    pub fn distrust(&mut self, damage: Vec<(LogId, Range<Offset>)>) {
        self.damage.extend(damage);
    }

    /// Takes this node's newest checkpoint, which tells what is committed and what is damaged. Without
    /// it, only complete sealed segments of the logs are reused.
    pub fn continue_from(&mut self, own: Checkpoint) {
        for log in own.logs {
            // Damage before a log start must not keep a replica behind.
            let readable = log.damage.into_iter().filter(|range| range.end > log.state.start);
            self.damage.extend(readable.map(|range| (log.log, range)));
            self.committed.insert(log.log, log.state);
        }
    }

    /// Sets the other nodes that may be asked, besides the one that sent the metadata. May be
    /// called at any time.
    pub fn ask_also(&mut self, others: &[NodeId]) {
        self.sources.set_others(others);
    }

    /// Returns the next action. Call it only while no transfer is running.
    ///
    /// # Errors
    /// The fetch has failed. The fetched bytes stay in staging for the next one.
    pub fn next_step(&mut self) -> Result<FetchStep, SnapshotError> {
        let attempts = self.sources.rounds();
        if attempts >= ATTEMPTS_MAX {
            let group = self.metadata.group;
            return Err(SnapshotError::GaveUp { group, attempts, last: self.last_error.clone() });
        }

        let (part, position) = match &self.state {
            FetchState::Manifest(bytes) => (SnapshotPart::Manifest, wide(bytes.len())),
            FetchState::Files(_) => match self.settle_files()? {
                Some((log, file, position)) => (SnapshotPart::File { log, file }, position),
                None => return Ok(FetchStep::Staged(self.staged())),
            },
        };

        self.progressed = false;
        let request =
            SnapshotRequest { group: self.metadata.group, digest: self.metadata.digest, part }.encode();
        let attempt = self.sources.rounds();
        Ok(FetchStep::Ask { from: self.sources.now(), request, position, attempt })
    }

    /// Takes the next received bytes.
    ///
    /// # Errors
    /// The caller must stop the transfer: it sent too many bytes, or a file operation failed.
    pub fn arrived(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        if bytes.is_empty() {
            return Ok(());
        }

        self.progressed = true;
        self.fetched_bytes = self.fetched_bytes.saturating_add(wide(bytes.len()));
        let metadata = self.metadata;
        match &mut self.state {
            FetchState::Manifest(held) => {
                if wide(held.len()).saturating_add(wide(bytes.len())) > metadata.manifest_bytes {
                    held.clear();
                    return Err(bad_manifest(&metadata, "it is longer than the snapshot metadata says"));
                }
                held.extend_from_slice(bytes);
                Ok(())
            }
            FetchState::Files(files) => {
                let Some((log, wanted)) = files.wanted.get(files.at).copied() else { return Ok(()) };
                let Some(part) = &mut files.current else { return Ok(()) };
                let length = part.length.saturating_add(wide(bytes.len()));
                if length > wanted.length {
                    let max = wanted.length;
                    let found = format!("the node sent more than the {max} bytes in the manifest");
                    return Err(SnapshotError::Unverified { log, base: wanted.base, found });
                }

                let path = self.staging.path(log, wanted.base, Kind::Part);
                part.file.write_at(Position(part.length), &[bytes]).map_err(io(path, "write to staging"))?;
                part.length = length;
                Ok(())
            }
        }
    }

    /// The transfer has ended, or could not start.
    ///
    /// # Errors
    /// The fetch has failed.
    pub fn ended(&mut self, how: TransferEnd) -> Result<(), SnapshotError> {
        if let TransferEnd::Broken(why) = how {
            self.last_error = why;
        }

        let manifest = match &mut self.state {
            FetchState::Manifest(bytes) if wide(bytes.len()) == self.metadata.manifest_bytes => {
                Some(Bytes::from(std::mem::take(bytes)))
            }
            FetchState::Manifest(_) | FetchState::Files(_) => None,
        };

        if let Some(bytes) = manifest {
            match check_manifest(&bytes, self.cluster, &self.metadata) {
                Ok(manifest) => {
                    self.staging.keep_manifest(&bytes)?;
                    self.begin_files(&manifest)?;
                }
                Err(error) => {
                    self.last_error = error.to_string();
                    self.progressed = false;
                }
            }
        }

        if self.progressed {
            self.sources.sent_bytes();
        } else {
            self.sources.sent_nothing();
        }
        Ok(())
    }

    /// The bytes of files that have arrived or were on the disk already, and the length of all files if the
    /// manifest is known.
    #[must_use]
    pub fn progress(&self) -> (u64, Option<u64>) {
        let FetchState::Files(files) = &self.state else { return (0, None) };
        let current = files.current.as_ref().map_or(0, |part| part.length);
        (files.done_bytes.saturating_add(current).min(files.bytes), Some(files.bytes))
    }

    /// The disk space that this fetch takes. `None` until the manifest is known. Until then, it writes no segment.
    #[must_use]
    pub const fn missing_bytes(&self) -> Option<u64> {
        match &self.state {
            FetchState::Manifest(_) => None,
            FetchState::Files(files) => Some(files.missing_bytes),
        }
    }

    fn begin_files(&mut self, manifest: &Manifest) -> Result<(), SnapshotError> {
        let wanted: Vec<_> = manifest.files().collect();
        self.staging.sweep(|log, base| wanted.iter().any(|(of, file)| *of == log && file.base == base))?;
        let missing_bytes = wanted
            .iter()
            .filter(|(log, file)| !self.lies_somewhere(*log, file))
            .map(|(log, file)| file.length.saturating_sub(self.staged_bytes(*log, file)))
            .fold(0, u64::saturating_add);
        let bytes = wanted.iter().map(|(_, file)| file.length).fold(0, u64::saturating_add);
        self.state = FetchState::Files(Files { wanted, bytes, missing_bytes, ..Files::default() });
        Ok(())
    }

    /// The space that an incomplete copy of the file has already.
    fn staged_bytes(&self, log: LogId, file: &SegmentFile) -> u64 {
        let part = self.staging.storage.facts(&self.staging.path(log, file.base, Kind::Part));
        part.map_or(0, |facts| facts.len)
    }

    /// Whether the complete file seems to be in staging or in its log, without a full verification.
    fn lies_somewhere(&self, log: LogId, file: &SegmentFile) -> bool {
        let owner = Owner { cluster: self.cluster, log };
        let staged = self.staging.open(&self.staging.path(log, file.base, Kind::Whole), OpenMode::Read);
        let in_place = self.staging.open(&self.staging.place(log, file.base), OpenMode::Read);
        staged.ok().flatten().is_some()
            || in_place.ok().flatten().is_some_and(|held| is_same_sealed(&*held, owner, file))
    }

    /// Processes one file, unless it needs more bytes. Returns whether there may be another file to
    /// process. A file that is here already is read to its end, which takes time. To stay
    /// interruptible, call this repeatedly before [`Fetcher::next_step`].
    ///
    /// # Errors
    /// As [`Fetcher::next_step`].
    pub fn settle_file(&mut self) -> Result<bool, SnapshotError> {
        let FetchState::Files(files) = &mut self.state else { return Ok(false) };
        let Some((log, wanted)) = files.wanted.get(files.at).copied() else { return Ok(false) };
        let owner = Owner { cluster: self.cluster, log };
        if files.current.is_none() {
            let reaches = |(damaged, range): &(LogId, Range<Offset>)| {
                *damaged == log && range.start < wanted.end && wanted.base < range.end
            };
            let damaged = self.damage.iter().any(reaches);

            // Once a first part is valid, it is better than the local file, which may be longer.
            let trust_own = !damaged && !files.distrusted && files.valid_bytes == 0;
            match find_local(&self.staging, owner, &wanted, trust_own, self.committed.get(&log))? {
                LocalFile::Part(part) => files.current = Some(part),
                found @ (LocalFile::Staged | LocalFile::InPlace) => {
                    if matches!(found, LocalFile::InPlace) {
                        debug_assert!(
                            trust_own,
                            "a segment that is damaged or was invalid is never used in place"
                        );
                        files.reused.push((log, wanted.base));
                    }
                    files.next_file();
                    self.sources.next_file();
                    return Ok(true);
                }
            }
        }

        if files.current.as_ref().is_some_and(|part| part.length < wanted.length) {
            return Ok(false);
        }

        debug_assert_eq!(
            files.current.as_ref().map(|part| part.length),
            Some(wanted.length),
            "a staged file never grows beyond its length in the manifest"
        );
        match complete(&self.staging, owner, &wanted) {
            Ok(()) => {
                files.next_file();
                self.sources.next_file();
            }
            Err(error @ SnapshotError::Unverified { .. }) => self.try_again(owner, &wanted, error)?,
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    /// Processes files until one needs bytes. Returns it with the position of the first missing
    /// byte, or `None` if all files are complete.
    fn settle_files(&mut self) -> Result<Option<(LogId, SegmentFile, u64)>, SnapshotError> {
        while self.settle_file()? {}
        let FetchState::Files(files) = &self.state else { return Ok(None) };
        let Some((log, wanted)) = files.wanted.get(files.at).copied() else { return Ok(None) };
        Ok(files.current.as_ref().map(|part| (log, wanted, part.length)))
    }

    /// The current file is invalid. While its valid first part grows, that part is kept. Otherwise
    /// nothing is.
    fn try_again(
        &mut self,
        owner: Owner,
        wanted: &SegmentFile,
        error: SnapshotError,
    ) -> Result<(), SnapshotError> {
        let FetchState::Files(files) = &mut self.state else { return Ok(()) };
        files.current = None;
        let valid_bytes = cut_back(&self.staging, owner, wanted)?;
        let has_grown = valid_bytes > files.valid_bytes;
        files.valid_bytes = files.valid_bytes.max(valid_bytes);

        match self.sources.was_invalid(has_grown) {
            Some(1) => {}
            Some(_) => {
                if !files.distrusted {
                    // The longest valid part may have been local data of another history.
                    files.valid_bytes = 0;
                }
                files.distrusted = true;
                self.staging.remove(&self.staging.path(owner.log, wanted.base, Kind::Part))?;
            }
            None => {
                self.staging.remove(&self.staging.path(owner.log, wanted.base, Kind::Part))?;
                return Err(error);
            }
        }

        tracing::warn!(%error, next = %self.sources.now(), "fetching the invalid part of a segment again");
        Ok(())
    }

    fn staged(&self) -> StagedSnapshot {
        let (reused, file_bytes) = match &self.state {
            FetchState::Manifest(_) => (Vec::new(), 0),
            FetchState::Files(files) => {
                debug_assert_eq!(
                    files.at,
                    files.wanted.len(),
                    "a snapshot is staged only with all of its files"
                );
                debug_assert_eq!(files.done_bytes, files.bytes, "each file is counted once");
                (files.reused.clone(), files.bytes)
            }
        };
        StagedSnapshot { offer: self.metadata, reused, fetched_bytes: self.fetched_bytes, file_bytes }
    }
}

impl Files {
    fn next_file(&mut self) {
        let length = self.wanted.get(self.at).map_or(0, |(_, file)| file.length);
        self.done_bytes = self.done_bytes.saturating_add(length);
        self.at += 1;
        self.current = None;
        self.valid_bytes = 0;
        self.distrusted = false;
    }
}

fn check_manifest(
    bytes: &Bytes,
    cluster: ClusterId,
    metadata: &SnapshotFetch,
) -> Result<Manifest, SnapshotError> {
    if digest(bytes) != metadata.digest {
        return Err(bad_manifest(metadata, "its hash is not the one in the snapshot metadata"));
    }

    let fault = |fault| SnapshotError::Manifest { group: metadata.group, digest: metadata.digest, fault };
    let manifest = Manifest::decode(bytes).map_err(fault)?;
    if manifest.cluster != cluster
        || manifest.group != metadata.group
        || manifest.snapshot != metadata.snapshot
    {
        return Err(bad_manifest(metadata, "it belongs to another cluster, group or entry"));
    }

    manifest.checkpoint().map_err(fault)?;
    Ok(manifest)
}

fn bad_manifest(metadata: &SnapshotFetch, why: &'static str) -> SnapshotError {
    let fault = ManifestFault::Inconsistent(why);
    SnapshotError::Manifest { group: metadata.group, digest: metadata.digest, fault }
}
