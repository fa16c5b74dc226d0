//! Offers a snapshot to other nodes, and serves its files.
//!
//! A follower may fetch a snapshot for a long time, while retention and compaction remove files on this node.
//! So an **export** has a *manifest*, which lists the files of a checkpoint, and a *pin*, which keeps the
//! engine from removing these files. The pinned files take disk space, so an export must also end. It ends if
//! no node has fetched new bytes for a while, if it is old and the disk is full, or if a newer export of its
//! raft group replaces it. The raft core is then told, and no longer sends the metadata of this snapshot.
//!
//! Bytes that a node fetches a second time do not keep an export alive. They may be damaged, in a file that
//! only the export still keeps and that nobody repairs, and the node would then fetch them forever. The next
//! export lists the current files instead. The price is that a node that has lost its fetched files may have to
//! continue with the next export.
//!
//! A manifest describes each file by its header and footer. Suppose that two replicas have each lost the
//! header or footer of a different segment. Neither replica could export, so neither could be repaired. So a
//! manifest may use another node's description of a segment.
//!
//! A node without an export also serves segments, so that a follower does not depend on one peer. The segment
//! must match the request in log, base offset, length and the chain (the running hash of the log) before it.
//! The follower verifies the content. A request never contains a path.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tidelog_engine::log::compaction::{CompactionProgress, ServedCopy};
use tidelog_engine::replica::{Checkpoint, EntryId, LogCheckpoint};
use tidelog_engine::segment;
use tidelog_engine::segment::digest::Digest;
use tidelog_engine::storage::{File, OpenMode, Position, Storage};
use tidelog_wire::fields::Field;
use tidelog_wire::ids::{Chain, ClusterId, GroupId, LogId, NodeId, Offset, RaftIndex};

use super::error::SnapshotError;
use super::manifest::{LogFiles, Manifest, SegmentFile, digest};
use super::request::{SnapshotPart, SnapshotRequest};
use super::staging::{Staging, log_dir, place};
use super::verify::{Owner, check_ends, describe, header};
use crate::core::{MANIFEST_BYTES_MAX, SnapshotMetadata};
use crate::transport::{BulkObject, BulkSource, ServeError};

/// Maximum time in which no node fetches new bytes of an export, in milliseconds.
const IDLE_MS_MAX: u64 = 60_000;
/// Maximum age of an export on a full disk, in milliseconds. With a bandwidth limit, a copy may take far longer.
const AGE_MS_MAX: u64 = 3_600_000;
/// Maximum total length of the files in all exports.
const BYTES_MAX: u64 = 1 << 42;

/// Lists the files that `checkpoint` needs. It must be the newest kept checkpoint, and its files
/// must be pinned or kept.
///
/// Damaged ranges inside a file do not matter: the receiver has the file itself, or verifies what it
/// fetches and asks another node. So a leader whose only whole copy is on a follower that lags can help
/// this follower, which then repairs the leader.
///
/// `borrowed` has descriptions of segments from other nodes. One counts only for a file whose own header or footer is
/// unusable. A sealed one must end at the same offset with the same chain. Of the active one, only the chain before it is taken.
///
/// # Errors
/// [`SnapshotError::NotExportable`] if a file does not match the checkpoint; [`SnapshotError::Io`].
pub fn build_manifest(
    storage: &dyn Storage,
    data_dir: &Path,
    cluster: ClusterId,
    checkpoint: &Checkpoint,
    borrowed: &[(LogId, SegmentFile)],
) -> Result<Manifest, SnapshotError> {
    let mut logs = Vec::new();
    for log in &checkpoint.logs {
        let files = list_files(storage, data_dir, cluster, log, borrowed)?;
        if !files.is_empty() {
            logs.push(LogFiles { log: log.log, files });
        }
    }

    // The manifest must not contain state of this replica only.
    let mut shared = Checkpoint { last_durable: checkpoint.applied, ..checkpoint.clone() };
    for log in &mut shared.logs {
        log.damage.clear();
        log.compacted = CompactionProgress::default();
    }

    let checkpoint = shared.encode();
    Ok(Manifest { cluster, group: shared.group, snapshot: shared.applied, logs, checkpoint })
}

fn list_files(
    storage: &dyn Storage,
    data_dir: &Path,
    cluster: ClusterId,
    log: &LogCheckpoint,
    borrowed: &[(LogId, SegmentFile)],
) -> Result<Vec<SegmentFile>, SnapshotError> {
    let state = &log.state;
    let has_active = state.active_position.get() > 0;
    if state.start == state.end && !has_active {
        return Ok(Vec::new());
    }

    let dir = log_dir(data_dir, log.log);
    let listed = storage.list(&dir).map_err(super::error::io(&dir, "list the log"))?;
    let bases: Vec<Offset> = listed
        .iter()
        .filter_map(|entry| segment::parse_file_name(&entry.name))
        .filter(|base| *base < state.end)
        .collect();
    let mut files: Vec<SegmentFile> = Vec::new();
    let owner = Owner { cluster, log: log.log };
    let mut unusable = None;

    // From the newest to the oldest: each file tells where the one before it ends.
    let mut end = state.end;
    let mut chain_end = state.chain;
    for base in bases.into_iter().rev() {
        let needed = end > state.start || (has_active && base == state.active_base);
        if !needed {
            break;
        }

        let is_active = has_active && base == state.active_base;
        let active_length = is_active.then_some(state.active_position.get());
        let slot = ExpectedSegment { base, end, chain_end, active_length };
        let listed = match slot.describe_own(storage, data_dir, owner) {
            Ok(listed) => listed,
            Err(found) => {
                let refusal = SnapshotError::NotExportable { log: log.log, base, found };
                let mut of_log = borrowed.iter().filter(|(of, _)| *of == log.log);
                let Some(listed) = of_log.find_map(|(_, file)| slot.adopt(file)) else {
                    return Err(refusal);
                };
                unusable = Some(refusal);
                listed
            }
        };

        files.push(listed);
        end = base;
        chain_end = listed.chain_start;
    }

    // Compaction may have removed a tombstone here, while the other node's segment still has the deleted value.
    if let Some(refusal) = unusable.filter(|_| files.iter().any(|file| file.digest.is_some())) {
        return Err(refusal);
    }
    if end > state.start && !files.is_empty() || files.is_empty() {
        let found = format!("the segments before it, from offset {}, are missing", state.start);
        return Err(SnapshotError::NotExportable { log: log.log, base: end, found });
    }

    files.reverse();
    Ok(files)
}

/// What the checkpoint and the later segments say about a segment.
struct ExpectedSegment {
    base: Offset,
    end: Offset,
    chain_end: Chain,
    /// The bytes that the checkpoint covers, if the segment is the active one.
    active_length: Option<u64>,
}

impl ExpectedSegment {
    /// Describes this node's file. An error says what is wrong with it.
    fn describe_own(
        &self,
        storage: &dyn Storage,
        data_dir: &Path,
        owner: Owner,
    ) -> Result<SegmentFile, String> {
        let path = place(data_dir, owner.log, self.base);
        let file = open(storage, &path).map_err(|error| error.to_string())?;
        let length = file.len().map_err(|error| error.to_string())?;
        let found = header(&*file).ok_or("its header is invalid")?;
        let listed = self.filled(length, found.chain_start, found.digest);
        check_ends(&*file, owner, &listed).map_err(|found| found.to_string())?;
        Ok(listed)
    }

    /// Takes the description of another node, if that node's segment has the same records.
    fn adopt(&self, other: &SegmentFile) -> Option<SegmentFile> {
        let listed = self.filled(other.length, other.chain_start, other.digest);
        let fits = if listed.sealed { listed == *other } else { other.base == self.base };
        (fits && other.digest.is_none()).then_some(listed)
    }

    fn filled(&self, sealed_length: u64, chain_start: Chain, digest: Option<Digest>) -> SegmentFile {
        let Self { base, end, chain_end, active_length } = *self;
        let length = active_length.unwrap_or(sealed_length);
        SegmentFile { base, end, length, chain_start, chain_end, sealed: active_length.is_none(), digest }
    }
}

fn open(storage: &dyn Storage, path: &Path) -> io::Result<Arc<dyn File>> {
    storage.open(path, OpenMode::Read)
}

/// The current exports of this node.
pub struct Exports {
    storage: Arc<dyn Storage>,
    data_dir: PathBuf,
    /// The time of the last [`Exports::expire`], in milliseconds.
    now_ms: Arc<AtomicU64>,
    exports: Mutex<BTreeMap<GroupId, Export>>,
}

struct Export {
    manifest: Arc<Manifest>,
    bytes: Bytes,
    digest: u64,
    since_ms: u64,
    progress: Arc<Mutex<Progress>>,
    /// Also held while files are being served.
    pin: Arc<dyn Send + Sync>,
}

/// How far the nodes have fetched an export. Each fetches the files in the order of the manifest.
struct Progress {
    /// When a node last got further.
    at_ms: u64,
    /// For each node, the place of the last file in the manifest, and the end of its fetched bytes.
    reached: BTreeMap<NodeId, (usize, u64)>,
}

impl Exports {
    /// Starts without exports.
    #[must_use]
    pub fn new(storage: Arc<dyn Storage>, data_dir: &Path) -> Self {
        Self { storage, data_dir: data_dir.to_owned(), now_ms: Arc::default(), exports: Mutex::default() }
    }

    /// Exports `manifest` and replaces the previous export of its group. `pin` keeps the files.
    ///
    /// Returns the metadata for [`Input::SnapshotExported`](crate::core::Input), or `None` if the
    /// export would exceed the limits.
    pub fn offer(&self, manifest: Manifest, pin: Arc<dyn Send + Sync>) -> Option<SnapshotMetadata> {
        let checkpoint = manifest.checkpoint().ok()?;
        let bytes = manifest.encode();
        let manifest_bytes = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        let mut exports = self.exports.lock();
        let others = exports.iter().filter(|(group, _)| **group != manifest.group);
        let held = others.map(|(_, export)| export.manifest.file_bytes()).fold(0, u64::saturating_add);
        let held = held.saturating_add(manifest.file_bytes());
        if held > BYTES_MAX || manifest_bytes > MANIFEST_BYTES_MAX {
            return None;
        }

        let digest = digest(&bytes);
        let metadata = SnapshotMetadata {
            snapshot: manifest.snapshot,
            digest,
            manifest_bytes,
            members: checkpoint.members,
        };

        let now = self.now_ms.load(Ordering::Relaxed);
        let group = manifest.group;
        let progress = Arc::new(Mutex::new(Progress { at_ms: now, reached: BTreeMap::new() }));
        exports.insert(
            group,
            Export { manifest: Arc::new(manifest), bytes, digest, since_ms: now, progress, pin },
        );
        Some(metadata)
    }

    /// Advances the time and ends expired exports. Returns them for
    /// [`Input::SnapshotWithdrawn`](crate::core::Input).
    pub fn expire(&self, now_ms: u64) -> Vec<(GroupId, EntryId)> {
        self.now_ms.store(now_ms, Ordering::Relaxed);
        self.end_if(|export| now_ms.saturating_sub(export.progress.lock().at_ms) > IDLE_MS_MAX)
    }

    /// For a full disk: ends the old exports, which may keep removed files. Returns them as [`Exports::expire`] does.
    pub fn expire_old(&self) -> Vec<(GroupId, EntryId)> {
        let now_ms = self.now_ms.load(Ordering::Relaxed);
        self.end_if(|export| now_ms.saturating_sub(export.since_ms) > AGE_MS_MAX)
    }

    fn end_if(&self, over: impl Fn(&Export) -> bool) -> Vec<(GroupId, EntryId)> {
        let mut exports = self.exports.lock();
        let over = exports.extract_if(.., |_, export| over(export));
        over.map(|(group, export)| (group, export.manifest.snapshot)).collect()
    }

    /// Ends the export of the group now. Returns its last entry, as [`Exports::expire`] does.
    pub fn withdraw(&self, group: GroupId) -> Option<EntryId> {
        let export = self.exports.lock().remove(&group)?;
        Some(export.manifest.snapshot)
    }

    /// The exported manifest, if it contains at least this entry.
    fn newest(&self, group: GroupId, at_least: RaftIndex) -> Option<Bytes> {
        let exports = self.exports.lock();
        let newest = exports.get(&group).filter(|export| export.manifest.snapshot.index >= at_least)?;
        Some(newest.bytes.clone())
    }

    /// A segment that no exported manifest lists, if it matches the request.
    fn unlisted(&self, log: LogId, asked: &SegmentFile) -> Result<Box<dyn BulkObject>, SnapshotError> {
        let refuse = |found: String| SnapshotError::NotExportable { log, base: asked.base, found };
        let path = place(&self.data_dir, log, asked.base);
        let file = open(&*self.storage, &path).map_err(super::error::io(&path, "open the segment"))?;
        let length = file.len().map_err(super::error::io(&path, "read the length"))?;
        let cluster = header(&*file).ok_or_else(|| refuse("its header is invalid".to_owned()))?.cluster;
        check_ends(&*file, Owner { cluster, log }, asked).map_err(|found| refuse(found.to_string()))?;
        if length < asked.length {
            return Err(refuse(format!("this replica has {length} of {} bytes", asked.length)));
        }
        Ok(Box::new(FilePrefix { file, total: asked.length, kept: None }))
    }
}

impl BulkSource for Exports {
    fn open(&self, peer: NodeId, request: Bytes) -> Result<Box<dyn BulkObject>, ServeError> {
        let request = SnapshotRequest::decode(&request)?;
        let unavailable = |reason| SnapshotError::Unavailable { group: request.group, reason };
        let kept =
            self.exports.lock().get(&request.group).filter(|export| export.digest == request.digest).map(
                |export| {
                    let progress = Arc::clone(&export.progress);
                    let now_ms = Arc::clone(&self.now_ms);
                    let kept = ExportLease { progress, now_ms, peer, _pin: Arc::clone(&export.pin) };
                    kept.reach((0, 0));
                    (Arc::clone(&export.manifest), export.bytes.clone(), kept)
                },
            );

        let (log, asked) = match (request.part, &kept) {
            (SnapshotPart::Manifest, Some((_, bytes, _))) => {
                return Ok(Box::new(MemoryObject(bytes.clone())));
            }
            (SnapshotPart::Manifest, None) => {
                let staging = Staging::new(Arc::clone(&self.storage), &self.data_dir, request.group);
                let staged = staging.manifest(request.digest)?;
                let (_, bytes) = staged.ok_or_else(|| unavailable("its export has ended"))?;
                return Ok(Box::new(MemoryObject(bytes)));
            }
            (SnapshotPart::Newest, _) => {
                let newest = self.newest(request.group, RaftIndex(request.digest));
                let newest = newest.ok_or_else(|| unavailable("no checkpoint is new enough"))?;
                return Ok(Box::new(MemoryObject(newest)));
            }
            (SnapshotPart::File { log, file }, _) => (log, file),
            (SnapshotPart::Description { log, base }, _) => {
                let file = open(&*self.storage, &place(&self.data_dir, log, base)).ok();
                let described = file.and_then(|file| describe(&*file, log));
                let described =
                    described.ok_or_else(|| unavailable("the segment has no valid header here"))?;
                return Ok(Box::new(MemoryObject(described.to_bytes())));
            }
            (SnapshotPart::Copy { .. }, _) => {
                return Err(unavailable("the segment is not sealed here").into());
            }
        };

        tracing::debug!(%peer, %log, base = %asked.base, "serving a segment of a snapshot");
        let listed = kept.and_then(|(manifest, _, kept)| {
            Some((kept, manifest.files().position(|file| file == (log, asked))?))
        });
        if listed.is_none() {
            return Ok(self.unlisted(log, &asked)?);
        }

        let path = place(&self.data_dir, log, asked.base);
        let file = open(&*self.storage, &path).map_err(super::error::io(&path, "open the segment"))?;
        Ok(Box::new(FilePrefix { file, total: asked.length, kept: listed }))
    }
}

impl BulkObject for ServedCopy {
    fn total(&self) -> u64 {
        self.bytes()
    }

    fn read(&mut self, position: u64, bytes_max: usize) -> io::Result<Bytes> {
        Self::read(self, position, bytes_max)
    }
}

/// An object in memory.
struct MemoryObject(Bytes);

impl BulkObject for MemoryObject {
    fn total(&self) -> u64 {
        u64::try_from(self.0.len()).unwrap_or(u64::MAX)
    }

    fn read(&mut self, position: u64, bytes_max: usize) -> io::Result<Bytes> {
        let from = usize::try_from(position).unwrap_or(usize::MAX).min(self.0.len());
        let to = from.saturating_add(bytes_max).min(self.0.len());
        Ok(self.0.slice(from..to))
    }
}

/// Keeps an export alive while a node reads new bytes.
struct ExportLease {
    progress: Arc<Mutex<Progress>>,
    peer: NodeId,
    now_ms: Arc<AtomicU64>,
    _pin: Arc<dyn Send + Sync>,
}

impl ExportLease {
    fn reach(&self, end: (usize, u64)) {
        let mut progress = self.progress.lock();
        if progress.reached.get(&self.peer).is_none_or(|reached| *reached < end) {
            progress.reached.insert(self.peer, end);
            progress.at_ms = self.now_ms.load(Ordering::Relaxed);
        }
    }
}

/// The first bytes of a file. The file is open, so it stays readable even after it is unlinked.
struct FilePrefix {
    file: Arc<dyn File>,
    total: u64,
    /// The export that lists the file, if any, and the place of the file in its manifest.
    kept: Option<(ExportLease, usize)>,
}

impl BulkObject for FilePrefix {
    fn total(&self) -> u64 {
        self.total
    }

    fn read(&mut self, position: u64, bytes_max: usize) -> io::Result<Bytes> {
        let left = self.total.saturating_sub(position);
        let length = usize::try_from(left).unwrap_or(usize::MAX).min(bytes_max);
        let mut bytes = vec![0; length];
        self.file.read_at(Position(position), &mut bytes)?;
        if let Some((kept, place)) = &self.kept {
            kept.reach((*place, position.saturating_add(u64::try_from(length).unwrap_or(0))));
        }
        Ok(bytes.into())
    }
}
