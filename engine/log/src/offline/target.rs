//! Finds the logs and segments at a path that an operator has given.
//!
//! The path may be a data directory, a part of a data directory, a copy of a log, or a single segment. The
//! tools need to know which log each file belongs to, and how far that log was durable.
//!
//! The directory of a log is `<generation>/<partition>`. If it is below the `logs` of a data directory, the
//! identity files of that directory state the cluster, and its checkpoints state how far each log was
//! durable. For a copy elsewhere, the majority of the segment headers states the log.
//!
//! A node may write batches to a segment before their entries are committed
//! (`crate::log::LogWriter::write_ahead`). It does so only after a checkpoint that has the log, several
//! voters, and an apply version (the version of the rules by which replicas apply entries) that allows it. So
//! the batches after such a checkpoint are "unproven": the files do not show that they were committed. The
//! same holds for all batches of a replica's log if no checkpoint says anything about that log.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use tidelog_wire::ids::{Chain, ClusterId, Generation, GroupId, LogId, Offset, Partition};
use tidelog_wire::lengths::wide;

use super::error::{OfflineError, failed};
use super::finding::{Finding, NOWHERE};
use crate::checkpoint::store::{self, CheckpointError};
use crate::checkpoint::{Checkpoint, LogState};
use crate::classifier::Context;
use crate::classifier::header::{HeaderObservation, examine};
use crate::classifier::label::DamageCause;
use crate::directory::identity::{Identity, IdentityError};
use crate::embedded::key_copies;
use crate::embedded::removal::removed_dir;
use crate::encryption::key_file::{self, KeyFiles};
use crate::segment::header::SegmentHeader;
use crate::segment::walk::{Depth, Step, Walk};
use crate::segment::{self, LogTag, header_of};
use crate::storage::{DirEntry, EntryKind, OpenMode, Position, Storage, parent};

/// How deep directories are searched for logs: `logs/<generation>/<partition>`.
const DEPTH_MAX: usize = 3;

/// The content of a path.
#[derive(Clone, Debug)]
pub struct Target {
    /// The given path.
    pub path: PathBuf,
    /// The data directory at or above the path.
    pub data_dir: Option<PathBuf>,
    /// The identity of that data directory, if it is valid.
    pub identity: Option<Identity>,
    /// The newest valid checkpoint of each raft group.
    pub checkpoints: Vec<Checkpoint>,
    /// The logs, sorted by id.
    pub logs: Vec<LogFiles>,
    /// Findings about checkpoints, identity and key files.
    pub findings: Vec<Finding>,
    /// All checkpoints are valid, and at least one is of a data group. A log that is in none of
    /// them is then completely in a raft log.
    pub(super) is_complete: bool,
}

/// What other files state about how far a log was durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Nothing: there is no checkpoint.
    Nothing,
    /// All checkpoints are valid, at least one is of a data group, and none contains the log.
    Unnamed,
    /// The newest checkpoint contains the log.
    Checkpoint {
        /// State of the log in the checkpoint.
        state: LogState,
        /// Whether the log is under consensus. Otherwise it is embedded.
        consensus: bool,
    },
}

/// The files of one log.
#[derive(Clone, Debug)]
pub struct LogFiles {
    /// Their directory.
    pub dir: PathBuf,
    /// The log, if names or headers state it.
    pub log: Option<LogId>,
    /// The cluster, if known.
    pub cluster: Option<ClusterId>,
    /// Whether the data directory states log and cluster, and not only the files.
    pub is_identified: bool,
    /// What the checkpoints state.
    pub known: Durability,
    /// Whether its frames came from a raft log.
    pub consensus: bool,
    /// From this offset on, frames may be of entries that were never committed. `None` if there can be no such frame.
    pub unproven_from: Option<Offset>,
    /// The segments, sorted by base offset.
    pub segments: Vec<SegmentPath>,
    /// Entries of the directory that are not named like a segment.
    pub foreign: Vec<DirEntry>,
    /// If set, only this segment was requested.
    pub only: Option<Offset>,
}

/// A segment file and its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentPath {
    /// First offset, from the file name.
    pub base: Offset,
    /// Path of the file.
    pub path: PathBuf,
    /// Length in bytes.
    pub len: u64,
    /// A valid header states another log or base offset, so the file says nothing about its
    /// neighbors.
    pub is_misplaced: bool,
}

impl LogFiles {
    /// The state of the log in its checkpoint, if one names it.
    pub(super) const fn state(&self) -> Option<&LogState> {
        match &self.known {
            Durability::Checkpoint { state, .. } => Some(state),
            Durability::Nothing | Durability::Unnamed => None,
        }
    }

    /// End offset of a segment according to the next one.
    pub(super) fn next_base(&self, at: usize) -> Option<Offset> {
        let behind = self.segments.get(at + 1..)?;
        behind.iter().find(|segment| !segment.is_misplaced).map(|segment| segment.base)
    }

    /// Offset and chain at the beginning of the segment that contains `start`, or of the first one after it.
    /// `None` if that segment has no valid header.
    #[must_use]
    pub fn begin(&self, storage: &dyn Storage, start: Offset) -> Option<(Offset, Chain)> {
        let mut segments = self.segments.iter().filter(|segment| !segment.is_misplaced);
        let first = segments.clone().rfind(|segment| segment.base <= start).or_else(|| segments.next())?;
        header_at(storage, &first.path).map(|header| (header.base, header.chain_start))
    }

    /// The highest offset up to which these files may be compacted. 0 if compaction has removed nothing from them.
    ///
    /// No file has the goal, and a checkpoint may be older than it. But no goal includes the newest segment.
    #[must_use]
    pub fn compacted_to_max(&self, storage: &dyn Storage) -> Offset {
        let Some((newest, older)) = self.segments.split_last() else { return Offset::ZERO };
        let is_whole = |segment: &SegmentPath| {
            header_at(storage, &segment.path).is_some_and(|header| header.digest.is_none())
        };
        if older.iter().all(is_whole) { Offset::ZERO } else { newest.base }
    }

    /// The key files of the log, from the places where a node or an embedded log keeps them.
    ///
    /// # Errors
    /// [`OfflineError::Io`].
    pub fn key_files(&self, storage: &dyn Storage) -> Result<KeyFiles, OfflineError> {
        key_copies::read(storage, &self.key_dirs()).map_err(failed(&self.dir, "read the keys of"))
    }

    fn key_dirs(&self) -> Vec<PathBuf> {
        let channel = parent(&self.dir);
        let copies = log_of(&self.dir).map(|log| key_copies::copies(parent(parent(channel)), log));
        copies.into_iter().flatten().chain([channel.to_path_buf()]).collect()
    }

    /// Log tag of the frames, if the log is known.
    #[must_use]
    pub fn tag(&self) -> Option<LogTag> {
        Some(LogTag::of(self.cluster?, self.log?))
    }

    /// Whether the files cannot prove that the record at `offset` was committed.
    #[must_use]
    pub fn is_unproven(&self, offset: Offset) -> bool {
        self.unproven_from.is_some_and(|from| offset >= from)
    }

    /// Whether a segment was requested.
    #[must_use]
    pub fn is_asked(&self, base: Offset) -> bool {
        self.only.is_none_or(|only| only == base)
    }
}

/// Determines what is at `path`. Reads only directories, checkpoints and headers.
///
/// # Errors
/// [`OfflineError::NothingHere`], [`OfflineError::Io`].
pub fn find(storage: &dyn Storage, path: &Path) -> Result<Target, OfflineError> {
    let mut target = Target {
        path: path.to_path_buf(),
        data_dir: None,
        identity: None,
        checkpoints: Vec::new(),
        logs: Vec::new(),
        findings: Vec::new(),
        is_complete: false,
    };

    let mut dirs = Vec::new();
    let only = match storage.list(path) {
        Ok(entries) => {
            if entries.iter().any(|entry| entry.kind == EntryKind::Directory && entry.name == "logs") {
                target.data_dir = Some(path.to_path_buf());
                log_dirs(storage, &path.join("logs"), &mut dirs)?;
            } else {
                log_dirs(storage, path, &mut dirs)?;
            }
            None
        }
        Err(error) if matches!(error.kind(), ErrorKind::NotADirectory | ErrorKind::InvalidInput) => {
            dirs.push(parent(path).to_path_buf());
            Some(path)
        }
        Err(source) => return Err(failed(path, "list")(source)),
    };

    if target.data_dir.is_none() {
        target.data_dir = dirs.first().and_then(|dir| data_dir_of(storage, dir));
    }
    if target.data_dir.is_none() && only.is_none() && is_logs_of_data(storage, path) {
        target.data_dir = Some(parent(path).to_path_buf());
    }

    let whole = target
        .data_dir
        .as_deref()
        .is_some_and(|data| data == path || (only.is_none() && data.join("logs") == path));
    target.read_data_dir(storage);
    for dir in dirs {
        let log = target.log_files(storage, dir, only)?;
        target.logs.push(log);
    }

    if target.logs.is_empty() && !whole {
        return Err(OfflineError::NothingHere { path: path.to_path_buf() });
    }
    if whole {
        target.check_key_files(storage)?;
        target.add_lost_logs(storage);
    }

    target.logs.sort_by_key(|files| files.log);
    Ok(target)
}

/// The directories at or below `root` that contain segments or are in the place of a log directory.
fn log_dirs(storage: &dyn Storage, root: &Path, found: &mut Vec<PathBuf>) -> Result<(), OfflineError> {
    let mut waiting = vec![(root.to_path_buf(), 0_usize)];
    while let Some((dir, depth)) = waiting.pop() {
        let entries = storage.list(&dir).map_err(failed(&dir, "list"))?;
        if entries.iter().any(|entry| segment::parse_file_name(&entry.name).is_some()) {
            found.push(dir);
            continue;
        }
        for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Directory) {
            if depth < DEPTH_MAX && entry.name.parse::<u64>().is_ok() {
                waiting.push((dir.join(&entry.name), depth + 1));
            }
        }
    }

    found.sort();
    Ok(())
}

/// The log in the name of a directory.
fn log_of(dir: &Path) -> Option<LogId> {
    let number = |path: &Path| path.file_name()?.to_str()?.parse::<u64>().ok();
    let partition = u32::try_from(number(dir)?).ok()?;
    Some(LogId { generation: Generation(number(parent(dir))?), partition: Partition(partition) })
}

/// The data directory that contains the directory of a log, if any.
fn data_dir_of(storage: &dyn Storage, dir: &Path) -> Option<PathBuf> {
    log_of(dir)?;
    let logs = parent(parent(dir));
    is_logs_of_data(storage, logs).then(|| parent(logs).to_path_buf())
}

/// Whether a directory is the `logs` of a data directory.
fn is_logs_of_data(storage: &dyn Storage, logs: &Path) -> bool {
    let named = logs.file_name().is_some_and(|name| name == "logs");
    named && storage.list(&parent(logs).join("identity")).is_ok()
}

impl Target {
    /// Checks the checksums of key files, which needs no master key.
    fn check_key_files(&mut self, storage: &dyn Storage) -> Result<(), OfflineError> {
        for dir in self.logs.iter().flat_map(LogFiles::key_dirs).collect::<BTreeSet<_>>() {
            for (key, master) in
                key_file::read_all(storage, &dir).map_err(failed(&dir, "read the keys in"))?.damaged
            {
                let path = dir.join(key_file::name_of(key, master));
                let bytes = 0..length(storage, &path);
                self.findings.push(Finding {
                    path,
                    log: None,
                    bytes,
                    offsets: None,
                    why: DamageCause::KeyFile,
                });
            }
        }
        Ok(())
    }

    /// Reads identity and checkpoints.
    fn read_data_dir(&mut self, storage: &dyn Storage) {
        let Some(data) = &self.data_dir else { return };
        let mut of_identity = None;
        match Identity::read(storage, data) {
            Ok(opened) => {
                self.identity = Some(opened.identity);
                let error =
                    "this copy of the identity is invalid; the next start rewrites it from the other one";
                of_identity = opened.healed.map(|path| (path, error.to_owned(), false));
            }
            Err(IdentityError::Missing { .. }) => {}
            Err(error) => {
                let is_newer = matches!(error, IdentityError::UnknownFormat { .. });
                of_identity = Some((data.join("identity"), error.to_string(), is_newer));
            }
        }

        let groups = store::groups(storage, data).unwrap_or_else(|error| {
            self.findings.extend(unlisted(error));
            Vec::new()
        });
        for group in groups {
            let dir = store::group_dir(data, group);
            let mut newest = None;
            let entries = store::list(storage, &dir).unwrap_or_else(|error| {
                self.findings.extend(unlisted(error));
                Vec::new()
            });

            for entry in entries {
                match store::read(storage, &dir, group, entry) {
                    Ok(checkpoint) => newest = newest.or(Some(checkpoint)),
                    Err(fault) => {
                        let path = dir.join(store::file_name(entry));
                        let len = length(storage, &path);
                        let why = DamageCause::CheckpointFile(fault);
                        self.findings.push(Finding { path, log: None, bytes: 0..len, offsets: None, why });
                    }
                }
            }
            self.checkpoints.extend(newest);
        }

        let of_data = |checkpoint: &Checkpoint| checkpoint.group != GroupId::META;
        // A damaged checkpoint may have contained logs that the others do not contain.
        self.is_complete = self.findings.is_empty() && self.checkpoints.iter().any(of_data);
        self.findings.extend(of_identity.map(|(path, error, is_newer)| {
            let why = DamageCause::Identity { error, is_newer };
            Finding { path, log: None, bytes: NOWHERE, offsets: None, why }
        }));
    }

    /// The newest checkpoint with a log. During a split two raft groups have one, and the child has the
    /// higher raft index.
    #[must_use]
    pub fn checkpoint_of(&self, log: LogId) -> Option<&Checkpoint> {
        let naming = self.checkpoints.iter().filter(|known| known.logs.iter().any(|found| found.log == log));
        naming.max_by_key(|known| known.applied.index)
    }

    /// What the checkpoints state about a log.
    fn known(&self, log: LogId) -> Durability {
        if let Some(checkpoint) = self.checkpoint_of(log)
            && let Some(found) = checkpoint.logs.iter().find(|found| found.log == log)
        {
            let consensus = checkpoint.group != GroupId::META;
            return Durability::Checkpoint { state: found.state.clone(), consensus };
        }
        if self.is_complete { Durability::Unnamed } else { Durability::Nothing }
    }

    /// Where the frames of a log under consensus may begin to be uncommitted.
    fn unproven_from(&self, log: Option<LogId>, known: &Durability) -> Option<Offset> {
        let may_write_ahead = |Checkpoint { apply_version, members, logs, .. }: &Checkpoint| {
            // A damaged checkpoint may be newer, and a former voter keeps its frames.
            let is_able = *apply_version >= Checkpoint::REFERENCES_VERSION || !self.is_complete;
            // A checkpoint without members names the files of a former replica.
            let is_shared = members.voters.len() > 1
                || members.is_empty() && *apply_version >= Checkpoint::REFERENCES_VERSION
                || self.identity.is_some_and(|identity| !members.count_only_on(identity.node));
            is_able && is_shared && logs.iter().any(|found| Some(found.log) == log)
        };
        match known {
            Durability::Nothing => Some(Offset::ZERO),
            Durability::Unnamed => None,
            Durability::Checkpoint { state, .. } => {
                self.checkpoints.iter().any(may_write_ahead).then_some(state.end)
            }
        }
    }

    fn log_files(
        &self,
        storage: &dyn Storage,
        dir: PathBuf,
        only: Option<&Path>,
    ) -> Result<LogFiles, OfflineError> {
        let mut segments = Vec::new();
        let mut foreign = Vec::new();
        let mut asked = None;
        let listed = match storage.list(&dir) {
            Ok(entries) => entries,
            Err(_) if only.is_some() => Vec::new(),
            Err(source) => return Err(failed(&dir, "list")(source)),
        };

        for entry in listed {
            let path = dir.join(&entry.name);
            match segment::parse_file_name(&entry.name) {
                Some(base) if entry.kind == EntryKind::File => {
                    if only == Some(path.as_path()) {
                        asked = Some(base);
                    }
                    segments.push(SegmentPath {
                        base,
                        len: length(storage, &path),
                        path,
                        is_misplaced: false,
                    });
                }
                // The next start removes it.
                None if segment::is_temporary(&entry.name) => {}
                Some(_) | None => foreign.push(entry),
            }
        }

        if let Some(path) = only.filter(|_| asked.is_none()) {
            // The file has another name, so it is examined alone.
            let file = storage.open(path, OpenMode::Read).map_err(failed(path, "open"))?;
            let header = header_of(file.as_ref()).map_err(failed(path, "read the header of"))?.ok();
            let base = header.map(|header| header.base).unwrap_or_default();
            let len = file.len().map_err(failed(path, "size"))?;
            segments = vec![SegmentPath { base, path: path.to_path_buf(), len, is_misplaced: false }];
            asked = Some(base);
            foreign.clear();
        }

        segments.sort_by_key(|segment| segment.base);
        let headers: Vec<_> = segments.iter().map(|segment| header_at(storage, &segment.path)).collect();
        let (cluster, log, consensus) = whose(storage, &dir, &segments, &headers);
        let here = self.data_dir.as_ref().and_then(|_| log_of(&dir));
        let log = here.or(log);
        let known = log.map_or(Durability::Nothing, |log| self.known(log));
        let consensus = match &known {
            Durability::Checkpoint { consensus, .. } => *consensus,
            // There is a checkpoint of a data group, and embedded engines write none.
            Durability::Unnamed => true,
            Durability::Nothing => consensus,
        };

        let is_identified = here.is_some() && self.identity.is_some();
        let cluster = self.identity.map(|identity| identity.cluster).or(cluster);
        for (segment, header) in segments.iter_mut().zip(headers) {
            let context = Context { cluster, log, base: Some(segment.base), ..Context::default() };
            segment.is_misplaced = header.is_some() && is_misplaced(storage, &segment.path, &context);
        }

        let unproven_from = self.unproven_from(log, &known).filter(|_| consensus);
        let only = asked;
        Ok(LogFiles {
            dir,
            log,
            cluster,
            is_identified,
            known,
            consensus,
            unproven_from,
            segments,
            foreign,
            only,
        })
    }

    /// Adds logs that a checkpoint contains but that have no files. Verification then reports all
    /// of their records as missing.
    fn add_lost_logs(&mut self, storage: &dyn Storage) {
        let Some(data) = &self.data_dir else { return };
        for checkpoint in &self.checkpoints {
            for found in &checkpoint.logs {
                let log = found.log;
                let state = &found.state;
                let is_here = self.logs.iter().any(|files| files.log == Some(log));
                if state.start >= state.end || is_here || storage.list(&removed_dir(data, log)).is_ok() {
                    continue;
                }

                let consensus = checkpoint.group != GroupId::META;
                let known = self.known(log);
                self.logs.push(LogFiles {
                    dir: data.join("logs").join(log.generation.to_string()).join(log.partition.to_string()),
                    log: Some(log),
                    cluster: self.identity.map(|identity| identity.cluster),
                    is_identified: self.identity.is_some(),
                    known,
                    consensus,
                    unproven_from: None,
                    segments: Vec::new(),
                    foreign: Vec::new(),
                    only: None,
                });
            }
        }
    }
}

/// Length of a file. Zero if it cannot be determined, which verification reports.
fn length(storage: &dyn Storage, path: &Path) -> u64 {
    storage.open(path, OpenMode::Read).and_then(|file| file.len()).unwrap_or(0)
}

/// A directory that cannot be listed. Its content is unknown, which differs from an empty one.
fn unlisted(error: CheckpointError) -> Option<Finding> {
    match error {
        CheckpointError::Io { path, source, .. } => {
            let why = DamageCause::unreadable(&source);
            Some(Finding { path, log: None, bytes: NOWHERE, offsets: None, why })
        }
        CheckpointError::TooLarge { .. }
        | CheckpointError::Broken(_)
        | CheckpointError::Newer { .. }
        | CheckpointError::AllBad { .. } => None,
    }
}

/// The header of the segment file at `path`, if it is valid and readable.
pub(super) fn header_at(storage: &dyn Storage, path: &Path) -> Option<SegmentHeader> {
    let file = storage.open(path, OpenMode::Read).ok()?;
    header_of(file.as_ref()).ok()?.ok()
}

/// Whether the file may be another segment than its name states.
fn is_misplaced(storage: &dyn Storage, path: &Path, context: &Context) -> bool {
    let seen = storage.open(path, OpenMode::Read).and_then(|file| examine(file.as_ref(), context));
    matches!(
        seen,
        Ok(HeaderObservation::Ambiguous { .. }
            | HeaderObservation::Misplaced(_)
            | HeaderObservation::ForeignCluster(_))
    )
}

/// The log that most of the segment headers state; in case of a tie, the one in the directory name.
/// Also whether the frames came from a raft log.
fn whose(
    storage: &dyn Storage,
    dir: &Path,
    segments: &[SegmentPath],
    headers: &[Option<SegmentHeader>],
) -> (Option<ClusterId>, Option<LogId>, bool) {
    let headers = segments.iter().zip(headers).filter_map(|(segment, header)| Some((segment, (*header)?)));
    let headers: Vec<(&SegmentPath, SegmentHeader)> = headers.collect();
    let named = log_of(dir);
    let mut votes: Vec<((ClusterId, LogId), usize)> = Vec::new();
    for (_, header) in &headers {
        let owner = (header.cluster, header.log);
        match votes.iter_mut().find(|(known, _)| *known == owner) {
            Some((_, count)) => *count += 1,
            None => votes.push((owner, 1)),
        }
    }

    // `max_by_key` returns the last maximum. The order is reversed, so that the first one wins.
    let most = votes.iter().rev().max_by_key(|((_, log), count)| (*count, named == Some(*log)));
    let Some(((cluster, log), _)) = most.copied() else { return (None, None, false) };
    let tag = LogTag::of(cluster, log);
    for (segment, _) in headers.iter().filter(|(_, header)| (header.cluster, header.log) == (cluster, log)) {
        let Ok(file) = storage.open(&segment.path, OpenMode::Read) else { continue };
        let from = segment::header::FIRST_FRAME;
        let mut walk = Walk::new(file.as_ref(), tag, Depth::Headers, from, segment.len, None);
        if let Ok(Step::Frame(walked)) = walk.step()
            && walked.batch.is_some()
        {
            return (Some(cluster), Some(log), walked.header.raft_index.get() != 0);
        }
    }
    (Some(cluster), Some(log), false)
}

impl Target {
    /// The requested segments.
    fn asked(&self) -> impl Iterator<Item = &SegmentPath> {
        self.logs
            .iter()
            .flat_map(|files| files.segments.iter().filter(|segment| files.is_asked(segment.base)))
    }

    /// Total size of the requested segments.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.asked().map(|segment| segment.len).sum()
    }

    /// Number of requested segments.
    #[must_use]
    pub fn files(&self) -> u64 {
        wide(self.asked().count())
    }
}

/// The position in the segment that was active at a checkpoint.
pub(super) fn active_position(state: &LogState) -> Option<(Offset, Position)> {
    (state.active_position > Position::ZERO).then_some((state.active_base, state.active_position))
}
