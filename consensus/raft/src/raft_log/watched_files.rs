//! A wrapper around raft-engine's files that adds missing safety checks.
//!
//! raft-engine is the library that stores the raft log, as a series of atomic writes (*batches*). Alone, it
//! could lose synced data after a failed sync, a read error or a power cut. It does its file operations through
//! a trait, so this wrapper can add the following rules without changing raft-engine:
//!
//! 1. A failed sync goes to a [`SyncPolicy`]. In a server it ends the process: the kernel may have
//!    marked lost pages as clean, so going on would acknowledge lost data.
//! 2. After a creation, rename or removal the directory is synced. A file opened for writing is
//!    synced first, so that recovery reads only data that survives a power cut. While the log opens,
//!    its last batches are written again before that, because their sync may have failed.
//! 3. While the log opens, a read error never leads to a truncation (`super::bad_blocks`). raft-engine would
//!    take any error at the end of its newest file for a torn tail, that is, for unsynced bytes that a crash
//!    has left.
//! 4. While the log opens, synced data is not truncated (`super::torn_tail`).
//! 5. Each batch is synced in the *rewrite queue*, the files into which raft-engine copies old entries.
//!    raft-engine syncs once after several batches, but checks only the entries of the last batch at a start. A
//!    power cut could leave torn batches before it.
//! 6. A sync succeeds only if the file is still at its path, and not cut short (`super::placed`).
//! 7. If the process has no free file descriptor, it closes idle segment files and retries.
//! 8. Long writes are split ([`PIECE_BYTES_MAX`]). Otherwise later short writes would be several
//!    times slower.
//! 9. A long batch reaches the disk while it is still being written (`super::early_syncs`).
//! 10. If the disk is full, the space that raft-engine has allocated behind the last batch can be freed
//!     ([`Tail`]).
//!
//! Not here: the use and tuning of the log (`super::engine_log`).

use std::fmt;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use raft_engine::env::{FileSystem, Handle, Permission, WriteExt};
use tidelog_engine::storage::salvage::Salvage;
use tidelog_engine::storage::{File, OpenMode, Position, Storage, is_gone, parent, with_handle, write_again};
use tidelog_wire::lengths::{narrow, wide};

use super::bad_blocks::{BadBlocks, SalvagingReader};
use super::early_syncs::{self, EarlySyncs};
use super::placed::{NotInPlace, PlacedFile, Truncation};
use super::torn_tail::{
    FileNumber, Queue, SummaryMark, TAIL_BYTES_MAX, deciding_bytes, empty_batch_behind, unproven, was_synced,
};

/// Runs the syncs of the raft log, and handles failures.
pub trait SyncPolicy: fmt::Debug + Send + Sync + 'static {
    /// Calls `sync` once for `path`. If it fails, a server's policy ends the process, or lets
    /// no later sync succeed. If a policy returns the error, the call fails, or the calling thread panics inside
    /// raft-engine.
    ///
    /// # Errors
    /// The error of `sync`.
    fn run(&self, path: &Path, sync: &mut dyn FnMut() -> io::Result<()>) -> io::Result<()>;

    /// Learns of each write. `is_rewrite`: the entries were in the log before, and a purge moves them.
    fn wrote(&self, _bytes: usize, _is_rewrite: bool) {}
}

/// Logs a failed sync, then ends the process.
#[derive(Clone, Copy, Debug, Default)]
pub struct AbortOnSyncFailure;

impl SyncPolicy for AbortOnSyncFailure {
    fn run(&self, path: &Path, sync: &mut dyn FnMut() -> io::Result<()>) -> io::Result<()> {
        sync().inspect_err(|error| {
            tracing::error!("{}", sync_failed(path, error));
            std::process::abort()
        })
    }
}

/// Hides the failure of a sync from raft-engine while that closes its files.
///
/// It syncs each file in a drop, and panics at an error. Two such panics abort the process, which may belong to another
/// program. Nobody waits for these syncs, and the inner policy still learns of their failure.
#[derive(Debug)]
pub(super) struct QuietClose {
    policy: Arc<dyn SyncPolicy>,
    is_closing: Arc<AtomicBool>,
}

/// Tells a [`QuietClose`] that the log closes, when it is dropped.
#[derive(Debug)]
pub(super) struct CloseSignal(Arc<AtomicBool>);

impl QuietClose {
    pub(super) fn around(policy: Arc<dyn SyncPolicy>) -> (Arc<dyn SyncPolicy>, CloseSignal) {
        let is_closing = Arc::new(AtomicBool::new(false));
        (Arc::new(Self { policy, is_closing: Arc::clone(&is_closing) }), CloseSignal(is_closing))
    }
}

impl SyncPolicy for QuietClose {
    fn run(&self, path: &Path, sync: &mut dyn FnMut() -> io::Result<()>) -> io::Result<()> {
        let result = self.policy.run(path, sync);
        if self.is_closing.load(Ordering::Acquire) || std::thread::panicking() { Ok(()) } else { result }
    }

    fn wrote(&self, bytes: usize, is_rewrite: bool) {
        self.policy.wrote(bytes, is_rewrite);
    }
}

impl Drop for CloseSignal {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

/// Message for a failed sync of the raft log.
#[must_use]
pub fn sync_failed(path: &Path, error: &io::Error) -> String {
    if let Some(lost) = NotInPlace::within(error) {
        return lost.to_string();
    }
    if let Some(cut) = Truncation::within(error) {
        return cut.to_string();
    }
    format!(
        "E1106 {}: sync failed: {error}; the content of the raft log on disk is unknown, so this process \
         stops: check the disk, then restart the node",
        path.display()
    )
}

/// State of one opening of the log.
#[derive(Debug)]
pub(super) struct OpeningState {
    newest: Option<FileNumber>,
    mark: SummaryMark,
    opened: AtomicBool,
    lost: Mutex<Option<SyncedDataLoss>>,
    pub(super) bad_blocks: Arc<BadBlocks>,
}

/// Synced data that raft-engine would have removed.
#[derive(Clone, Debug)]
pub(super) struct SyncedDataLoss {
    pub(super) path: PathBuf,
    /// Its description.
    pub(super) found: String,
    /// If only the entries of the file's last batch are damaged: its end, and an empty batch to put there.
    pub(super) empty_batch: Option<(u64, Vec<u8>)>,
}

impl OpeningState {
    /// Starts an opening of the log in `dir`.
    pub(super) fn of(storage: &dyn Storage, dir: &Path, mark: SummaryMark) -> io::Result<Self> {
        let names = storage.list(dir)?;
        let newest = names.iter().filter_map(|entry| FileNumber::of(&entry.name, Queue::Append)).max();
        Ok(Self {
            newest,
            mark,
            opened: AtomicBool::new(false),
            lost: Mutex::default(),
            bad_blocks: Arc::default(),
        })
    }

    /// The log is open. From now on raft-engine may truncate files.
    pub(super) fn is_done(&self) {
        self.opened.store(true, Ordering::Release);
    }

    /// The first synced data that raft-engine would have removed.
    pub(super) fn lost(&self) -> Option<SyncedDataLoss> {
        self.lost.lock().clone()
    }

    fn is_under_way(&self) -> bool {
        !self.opened.load(Ordering::Acquire)
    }

    /// Refuses to truncate `path` at `at` if that would remove synced data, or a batch that a bad block may hide.
    /// `tail` is the rest of the file.
    fn check_cut(&self, path: &Path, at: usize, tail: &[u8]) -> io::Result<()> {
        let name = name_of(path);
        let file = FileNumber::of(name, Queue::Append);
        if let Some(block) = self.bad_blocks.among(path, wide(at)..wide(at + deciding_bytes(tail, file))) {
            return Err(block.into());
        }

        let Some(file) = file else { return Ok(()) };
        let older = self.newest.is_some_and(|newest| file < newest);
        if !older && !was_synced(tail, file, self.mark) {
            return Ok(());
        }

        let why = if older { "a newer file exists" } else { "later batches verify" };
        let found = format!("{name} does not verify at byte {at}, which was synced: {why}");
        let empty_batch = empty_batch_behind(tail, file)
            .and_then(|(length, empty)| Some((u64::try_from(at.checked_add(length)?).ok()?, empty)));
        let lost = SyncedDataLoss { path: path.to_path_buf(), found: found.clone(), empty_batch };
        self.lost.lock().get_or_insert(lost);
        Err(io::Error::other(found))
    }
}

fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// The file with the last batch, and the end of that batch. raft-engine has allocated space behind it: up to 2 MiB, or
/// the rest of a reused file.
pub(super) struct Tail<H>(Mutex<Option<(Arc<H>, u64)>>);

impl<H: Handle> Tail<H> {
    fn begins_at(&self, file: &Arc<H>, position: u64) {
        *self.0.lock() = Some((Arc::clone(file), position));
    }

    /// Frees that space. Later writes extend the file again. No write may be under way.
    pub(super) fn cut(&self) -> io::Result<()> {
        let last = self.0.lock().take();
        last.map_or(Ok(()), |(file, end)| file.truncate(usize::try_from(end).map_err(io::Error::other)?))
    }
}

/// raft-engine's files with a [`SyncPolicy`].
pub(super) struct WatchedFiles<F: FileSystem> {
    files: Arc<F>,
    /// Used to sync directories, which raft-engine's own trait cannot do.
    storage: Arc<dyn Storage>,
    policy: Arc<dyn SyncPolicy>,
    opening: Arc<OpeningState>,
    early_syncs: early_syncs::Requests,
    pub(super) tail: Arc<Tail<WatchedHandle<F>>>,
}

impl<F: FileSystem> WatchedFiles<F> {
    /// The files of the log that `opening` opens.
    ///
    /// # Errors
    /// The system has no free thread.
    pub(super) fn new(
        files: Arc<F>,
        storage: Arc<dyn Storage>,
        policy: Arc<dyn SyncPolicy>,
        opening: Arc<OpeningState>,
    ) -> io::Result<Self> {
        let tail = Arc::new(Tail(Mutex::new(None)));
        Ok(Self { files, storage, policy, opening, early_syncs: early_syncs::start()?, tail })
    }

    fn handle(&self, path: &Path, inner: F::Handle) -> WatchedHandle<F> {
        let refusal = Refusal { opening: Arc::clone(&self.opening), said: Arc::default() };
        let files = Arc::clone(&self.files);
        let inner = Arc::new(inner);
        let policy = Arc::clone(&self.policy);
        let placed = Arc::new(PlacedFile::at(&self.storage, path));
        WatchedHandle { files, inner, path: path.to_path_buf(), placed, policy, refusal }
    }

    /// Writes the last batches of the file at `path` again. Older files need none of this: a failed sync ends the
    /// process, so their successor proves a successful one.
    fn write_end_again(&self, path: &Path) -> io::Result<()> {
        let number = Queue::BOTH.into_iter().find_map(|queue| FileNumber::of(name_of(path), queue));
        let Some(number) = number else { return Ok(()) };
        let storage = self.storage.as_ref();
        let file = Salvage::new(with_handle(storage, || storage.open(path, OpenMode::ReadWrite))?);
        let len = file.len()?;
        if len > wide(TAIL_BYTES_MAX) {
            return write_again(&file, 0..len);
        }

        let batches = unproven(&file.read(Position::ZERO, narrow(len))?, number);
        // The batches behind an unreadable block are unknown, and raft-engine may be able to read it.
        if file.refused(0..len).is_some() {
            return write_again(&file, 0..len);
        }
        write_again(&file, wide(batches.start)..wide(batches.end))
    }

    fn sync_dir_of(&self, path: &Path) -> io::Result<()> {
        let dir = parent(path);
        self.policy.run(dir, &mut || {
            self.storage.sync_dir(dir).map_err(|error| match is_gone(&error) {
                true => NotInPlace { path: dir.to_path_buf() }.into(),
                false => error,
            })
        })
    }
}

/// One open file with a [`SyncPolicy`].
pub(super) struct WatchedHandle<F: FileSystem> {
    files: Arc<F>,
    inner: Arc<F::Handle>,
    path: PathBuf,
    placed: Arc<PlacedFile>,
    policy: Arc<dyn SyncPolicy>,
    refusal: Refusal,
}

impl<F: FileSystem> WatchedHandle<F> {
    /// While the log opens, the reader gets past bad blocks.
    fn reader(&self) -> io::Result<SalvagingReader<F::Reader>> {
        let opening = &self.refusal.opening;
        let noted = opening.is_under_way().then(|| (self.path.clone(), Arc::clone(&opening.bad_blocks)));
        Ok(SalvagingReader::new(self.files.new_reader(Arc::clone(&self.inner))?, noted))
    }

    /// The bytes after `offset`, up to `TAIL_BYTES_MAX`.
    fn tail(&self, offset: usize) -> io::Result<Vec<u8>> {
        let length = self.inner.file_size()?.saturating_sub(offset).min(TAIL_BYTES_MAX);
        let mut reader = self.reader()?;
        reader.seek(SeekFrom::Start(u64::try_from(offset).map_err(io::Error::other)?))?;

        let mut tail = vec![0; length];
        let mut read = 0;
        while let Some(left) = tail.get_mut(read..).filter(|left| !left.is_empty()) {
            match reader.read(left)? {
                0 => break,
                more => read += more,
            }
        }

        tail.truncate(read);
        Ok(tail)
    }
}

/// The first read error of a file while the log opens, other than a bad block.
#[derive(Clone)]
struct Refusal {
    opening: Arc<OpeningState>,
    said: Arc<Mutex<Option<String>>>,
}

impl Refusal {
    fn note(&self, error: &io::Error) {
        if error.kind() != ErrorKind::Interrupted && self.opening.is_under_way() {
            self.said.lock().get_or_insert(error.to_string());
        }
    }

    fn check(&self) -> io::Result<()> {
        match self.said.lock().as_ref() {
            None => Ok(()),
            Some(said) => Err(io::Error::other(format!("not truncated because a read failed: {said}"))),
        }
    }
}

impl<F: FileSystem> Handle for WatchedHandle<F> {
    fn truncate(&self, offset: usize) -> io::Result<()> {
        if self.refusal.opening.is_under_way() {
            self.refusal.check()?;
            self.refusal.opening.check_cut(&self.path, offset, &self.tail(offset)?)?;
        }
        self.placed.resizing(offset, || self.inner.truncate(offset))
    }

    fn file_size(&self) -> io::Result<usize> {
        self.inner.file_size()
    }

    fn sync(&self) -> io::Result<()> {
        self.policy.run(&self.path, &mut || {
            self.inner.sync()?;
            self.placed.check()
        })
    }
}

/// Reads one file and remembers read errors.
pub(super) struct WatchedReader<R> {
    inner: R,
    refusal: Refusal,
}

impl<R: Read> Read for WatchedReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.inner.read(buf).inspect_err(|error| self.refusal.note(error))
    }
}

impl<R: Seek> Seek for WatchedReader<R> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.inner.seek(to).inspect_err(|error| self.refusal.note(error))
    }
}

/// Longest single write call in bytes.
///
/// The page cache stores the data of one write call as one unit. Every later write into that unit,
/// and every sync of it, checks all its blocks. raft-engine fills files with zeros in units of 16
/// MiB. Writing 1 KiB entries over them took 75 us, and 12 us with units of this size. Their syncs
/// were 30 us faster too.
const PIECE_BYTES_MAX: usize = 64 << 10;

/// Writes to one file in pieces.
pub(super) struct PieceWriter<W, H> {
    inner: W,
    placed: Arc<PlacedFile>,
    /// The file, if each write to it must be synced.
    synced: Option<Arc<H>>,
    /// The file, if it gets new batches.
    appended: Option<(Arc<H>, Arc<Tail<H>>)>,
    /// Where the next write begins.
    position: u64,
    early_syncs: EarlySyncs,
    policy: Arc<dyn SyncPolicy>,
}

impl<W, H: Handle> PieceWriter<W, H> {
    /// Notes a successful write. After a failed one, raft-engine seeks back.
    fn advance(&mut self, bytes: usize) {
        self.position += wide(bytes);
        if let Some((file, tail)) = &self.appended {
            tail.begins_at(file, self.position);
        }
    }
}

impl<W: Write, H: Handle> Write for PieceWriter<W, H> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes.get(..PIECE_BYTES_MAX).unwrap_or(bytes))?;
        self.advance(written);
        Ok(written)
    }

    /// raft-engine writes each batch with one call of this function.
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.policy.wrote(bytes.len(), self.synced.is_some());
        for part in bytes.chunks(early_syncs::PIECE_BYTES) {
            part.chunks(PIECE_BYTES_MAX).try_for_each(|piece| self.inner.write_all(piece))?;
            if part.len() == early_syncs::PIECE_BYTES {
                self.early_syncs.request();
            }
        }
        self.advance(bytes.len());
        self.synced.as_ref().map_or(Ok(()), |file| file.sync())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<W: Seek, H> Seek for PieceWriter<W, H> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.position = self.inner.seek(to)?;
        Ok(self.position)
    }
}

impl<W: WriteExt, H> WriteExt for PieceWriter<W, H> {
    fn truncate(&mut self, offset: usize) -> io::Result<()> {
        self.placed.resizing(offset, || self.inner.truncate(offset))
    }

    fn allocate(&mut self, offset: usize, size: usize) -> io::Result<()> {
        self.placed.resizing(offset, || self.inner.allocate(offset, size))
    }
}

impl<F: FileSystem> FileSystem for WatchedFiles<F> {
    type Handle = WatchedHandle<F>;
    type Reader = WatchedReader<SalvagingReader<F::Reader>>;
    type Writer = PieceWriter<F::Writer, WatchedHandle<F>>;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<Self::Handle> {
        let path = path.as_ref();
        let inner = with_handle(self.storage.as_ref(), || self.files.create(path))?;
        self.sync_dir_of(path)?;
        Ok(self.handle(path, inner))
    }

    fn open<P: AsRef<Path>>(&self, path: P, permission: Permission) -> io::Result<Self::Handle> {
        let path = path.as_ref();
        let opened = with_handle(self.storage.as_ref(), || self.files.open(path, permission))?;
        let handle = self.handle(path, opened);
        match permission {
            Permission::ReadWrite if self.opening.is_under_way() => {
                self.write_end_again(path)?;
                handle.sync()?;
            }
            Permission::ReadWrite => handle.sync()?,
            Permission::ReadOnly => {}
        }
        Ok(handle)
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        self.files.delete(path.as_ref())?;
        self.sync_dir_of(path.as_ref())
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        self.files.rename(from.as_ref(), to.as_ref())?;
        self.sync_dir_of(to.as_ref())
    }

    /// The log may have given the file to a full disk. A new one then takes its place.
    fn reuse<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        match self.rename(from.as_ref(), to.as_ref()) {
            Err(error) if error.kind() == ErrorKind::NotFound => self.create(to).map(drop),
            renamed => renamed,
        }
    }

    fn new_reader(&self, handle: Arc<Self::Handle>) -> io::Result<Self::Reader> {
        Ok(WatchedReader { inner: handle.reader()?, refusal: handle.refusal.clone() })
    }

    fn new_writer(&self, handle: Arc<Self::Handle>) -> io::Result<Self::Writer> {
        let inner = self.files.new_writer(Arc::clone(&handle.inner))?;
        let early_syncs = EarlySyncs {
            storage: Arc::clone(&self.storage),
            path: handle.path.clone(),
            requests: self.early_syncs.clone(),
            file: None,
        };

        let is_rewritten = FileNumber::of(name_of(&handle.path), Queue::Rewrite).is_some();
        let is_appended = FileNumber::of(name_of(&handle.path), Queue::Append).is_some();
        Ok(PieceWriter {
            inner,
            placed: Arc::clone(&handle.placed),
            appended: is_appended.then(|| (Arc::clone(&handle), Arc::clone(&self.tail))),
            position: 0,
            synced: is_rewritten.then_some(handle),
            early_syncs,
            policy: Arc::clone(&self.policy),
        })
    }
}

#[cfg(test)]
mod tests {
    use crossbeam_channel::Receiver;
    use raft_engine::env::DefaultFileSystem;
    use tidelog_engine::storage::os::OsStorage;
    use tidelog_engine::storage::sim_disk::SimDisk;

    use super::*;

    /// Lengths of all write calls.
    #[derive(Default)]
    struct Calls(Vec<usize>);

    impl Write for Calls {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.push(bytes.len());
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    type CountingWriter = PieceWriter<Calls, WatchedHandle<DefaultFileSystem>>;

    /// A writer, and its requests for early syncs.
    fn writer() -> (CountingWriter, Receiver<Arc<dyn File>>) {
        let disk = SimDisk::new(1);
        let path = PathBuf::from("/file");
        let file = disk.storage().open(&path, OpenMode::CreateNew).unwrap();
        let (requests, due) = crossbeam_channel::bounded(1);
        let placed = Arc::new(PlacedFile::at(&disk.storage(), &path));
        let early_syncs = EarlySyncs { storage: disk.storage(), path, requests, file: Some(file) };
        (
            PieceWriter {
                inner: Calls::default(),
                placed,
                synced: None,
                appended: None,
                position: 0,
                early_syncs,
                policy: Arc::new(AbortOnSyncFailure),
            },
            due,
        )
    }

    /// Paths of all synced files.
    #[derive(Debug, Default)]
    struct SyncedPaths(Mutex<Vec<PathBuf>>);

    impl SyncPolicy for SyncedPaths {
        fn run(&self, path: &Path, sync: &mut dyn FnMut() -> io::Result<()>) -> io::Result<()> {
            self.0.lock().push(path.to_path_buf());
            sync()
        }
    }

    /// Regression: raft-engine filled files 16 MiB at a time, and later appends took five times as
    /// long.
    #[test]
    fn long_writes_go_out_in_pieces_and_short_ones_whole() {
        let (mut writer, _requests) = writer();
        writer.write_all(&vec![0; 3 * PIECE_BYTES_MAX + 1]).unwrap();
        writer.write_all(&[0; 1200]).unwrap();
        let whole = PIECE_BYTES_MAX;
        assert_eq!(writer.inner.0, [whole, whole, whole, 1, 1200]);
    }

    #[test]
    fn the_disk_starts_on_a_long_batch_before_it_is_written() {
        let (mut writer, requests) = writer();
        writer.write_all(&vec![0; early_syncs::PIECE_BYTES - 1]).unwrap();
        assert!(requests.is_empty(), "the sync of a short batch follows at once");
        writer.write_all(&vec![0; early_syncs::PIECE_BYTES + 1]).unwrap();
        assert_eq!(requests.len(), 1);
    }

    /// Regression: a purge moved entries to the rewrite queue in several batches, with one sync at
    /// the end. A power cut could tear the first batch and keep the last. The replica was lost,
    /// although the older file still had its entries.
    #[test]
    fn each_batch_of_the_rewrite_queue_is_synced() {
        let dir = tempfile::tempdir().unwrap();
        let policy = Arc::new(SyncedPaths::default());
        let storage = Arc::new(OsStorage);
        let synced = Arc::<SyncedPaths>::clone(&policy);
        let opening = Arc::new(OpeningState::of(storage.as_ref(), dir.path(), SummaryMark(None)).unwrap());
        let files = WatchedFiles::new(Arc::new(DefaultFileSystem), storage, policy, opening).unwrap();
        let syncs = |name: &str| {
            let path = dir.path().join(name);
            let mut writer = files.new_writer(Arc::new(files.create(&path).unwrap())).unwrap();
            writer.write_all(&vec![0; 2 * PIECE_BYTES_MAX]).unwrap();
            writer.write_all(&[0; 1200]).unwrap();
            synced.0.lock().iter().filter(|synced| **synced == path).count()
        };
        assert_eq!((syncs("0000000000000001.rewrite"), syncs("0000000000000001.raftlog")), (2, 0));
    }
}
