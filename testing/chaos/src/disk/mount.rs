//! The FUSE file system: answers the requests of the kernel.
//!
//! One thread answers the requests of one disk in order. A slow disk waits in each sync. A stopped
//! disk answers every request with EIO and changes nothing.
//!
//! The file system does not support links, owners, permissions and timestamps, because `tidelogd`
//! does not use them. Such requests fail with an error.

#![expect(clippy::disallowed_methods, reason = "creates the mount point; a slow disk waits")]

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    BackgroundSession, Config, Errno, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags,
    Generation, INodeNo, LockOwner, Mode, MountOption, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate,
    ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyStatfs, ReplyWrite, Request, SecurityContext,
    Session, SetAttr, WriteFlags,
};
use parking_lot::{Mutex, MutexGuard};
use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_engine::storage::{EntryKind, read_whole};

use super::tree::{Facts, ROOT, Shape, Tree};

/// How long the kernel may cache attributes. Only this kernel changes the files.
const KEPT: Duration = Duration::from_secs(3600);
/// Reported block size in bytes.
const BLOCK_BYTES: u32 = 4096;
/// Reported free bytes of a disk that is not full.
const FREE_BYTES: u64 = 1 << 40;

/// Largest file that [`Disk::copy_out`] copies.
const COPIED_BYTES_MAX: u64 = 1 << 30;

/// The file system cannot be mounted.
#[derive(Debug, thiserror::Error)]
#[error(
    "{}: cannot be mounted: {source}; this needs /dev/fuse and root, otherwise use `--without \
     power_cut,slow_disk,full_disk`",
    path.display()
)]
pub(crate) struct MountError {
    pub(crate) path: PathBuf,
    /// Error of the operating system.
    pub(crate) source: io::Error,
}

/// How the disk handles syncs.
#[derive(Debug, Default)]
struct Sync {
    waits_us: AtomicU64,
    skipped: AtomicBool,
}

pub(crate) struct Disk {
    folder: PathBuf,
    disk: SimDisk,
    sync: Arc<Sync>,
    session: Option<BackgroundSession>,
}

impl Disk {
    /// Mounts a new, empty disk on `folder`, and creates the folder if necessary.
    ///
    /// # Errors
    /// [`MountError`]. Nothing is mounted.
    pub(crate) fn mount(folder: &Path, seed: u64) -> Result<Self, MountError> {
        let failed = |source| MountError { path: folder.to_owned(), source };
        std::fs::create_dir_all(folder).map_err(failed)?;
        let disk = SimDisk::new(seed);
        let sync = Arc::default();
        let session = start(&disk, &sync, folder).map_err(failed)?;
        Ok(Self { folder: folder.to_owned(), disk, sync, session: Some(session) })
    }

    /// Simulates a power failure: after `changes` more changes, the disk fails every operation.
    pub(crate) fn stop_after(&self, changes: u64) {
        self.disk.stop_at(self.disk.changes().saturating_add(changes));
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.disk.is_stopped()
    }

    /// Applies the power failure: loses, tears or keeps unsynced data as `seed` decides, and mounts
    /// the result. All processes with open files must have exited. Returns whether any data was
    /// lost.
    ///
    /// # Errors
    /// [`MountError`]. The disk is not mounted.
    pub(crate) fn cut(&mut self, seed: u64) -> Result<bool, MountError> {
        let folder = self.folder.clone();
        let failed = |source| MountError { path: folder.clone(), source };
        self.unmount().map_err(failed)?;
        let before = self.disk.fingerprint();
        self.disk.crash(Crash::PowerCut { seed });
        self.session = Some(start(&self.disk, &self.sync, &self.folder).map_err(failed)?);
        Ok(self.disk.fingerprint() != before)
    }

    pub(crate) fn set_sync_waits(&self, wait: Duration) {
        let wait = u64::try_from(wait.as_micros()).unwrap_or(u64::MAX);
        self.sync.waits_us.store(wait, Ordering::Relaxed);
    }

    /// Makes the disk skip all syncs and report success from now on.
    pub(crate) fn skip_syncs(&self) {
        self.sync.skipped.store(true, Ordering::Relaxed);
    }

    /// Makes the disk full, or frees its space again.
    pub(crate) fn set_full(&self, full: bool) {
        self.disk.set_free_bytes(if full { 0 } else { FREE_BYTES });
    }

    /// Copies all files to a folder next to the mount point, for debugging.
    pub(crate) fn copy_out(&self) -> io::Result<PathBuf> {
        let copy = self.folder.with_extension("copy");
        // A stopped disk answers nothing, so read a copy of it.
        let disk = self.disk.fork();
        disk.crash(Crash::ProcessOnly);
        for path in disk.files() {
            let Ok(below) = path.strip_prefix("/") else { continue };
            let to = copy.join(below);
            std::fs::create_dir_all(to.parent().unwrap_or(&copy))?;
            let bytes = read_whole(&disk, &path, COPIED_BYTES_MAX)?;
            std::fs::write(&to, bytes)?;
        }
        Ok(copy)
    }

    fn unmount(&mut self) -> io::Result<()> {
        self.session.take().map_or(Ok(()), BackgroundSession::umount_and_join)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Processes with open files are being killed. The folder is free at once, the rest when
        // they have exited.
        let Some(session) = self.session.take() else { return };
        let unmounted = Command::new("umount").arg("--lazy").arg(&self.folder).status();
        if !unmounted.is_ok_and(|status| status.success()) {
            eprintln!("{}: cannot be unmounted", self.folder.display());
        }
        drop(session);
    }
}

fn start(disk: &SimDisk, sync: &Arc<Sync>, folder: &Path) -> io::Result<BackgroundSession> {
    let served = FuseHandler { tree: Mutex::new(Tree::new(disk.storage())), sync: Arc::clone(sync) };
    let mut config = Config::default();
    config.mount_options =
        vec![MountOption::FSName("tidelog-chaos".to_owned()), MountOption::NoAtime, MountOption::NoExec];
    Session::new(served, folder, &config)?.spawn()
}

/// Answers the requests of the kernel.
struct FuseHandler {
    tree: Mutex<Tree>,
    sync: Arc<Sync>,
}

impl FuseHandler {
    fn tree(&self) -> MutexGuard<'_, Tree> {
        self.tree.lock()
    }

    fn attributes(&self, facts: Facts) -> FileAttr {
        let (kind, perm, size) = match facts.shape {
            Shape::Directory => (FileType::Directory, 0o755, 0),
            Shape::File { len } => (FileType::RegularFile, 0o644, len),
        };
        FileAttr {
            ino: INodeNo(facts.number),
            size,
            blocks: size.div_ceil(512),
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind,
            perm,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: BLOCK_BYTES,
            flags: 0,
        }
    }

    fn entered(&self, facts: io::Result<Facts>, reply: ReplyEntry) {
        match facts {
            Ok(facts) => reply.entry(&KEPT, &self.attributes(facts), Generation(0)),
            Err(error) => reply.error(errno(&error)),
        }
    }
}

fn done(result: io::Result<()>, reply: ReplyEmpty) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(errno(&error)),
    }
}

/// Converts a name to text. `tidelogd` uses only UTF-8 names.
fn text(name: &OsStr) -> io::Result<&str> {
    name.to_str().ok_or_else(|| ErrorKind::InvalidFilename.into())
}

/// The error number for the kernel. Errors without their own number become EIO, like the error of a
/// device.
fn errno(error: &io::Error) -> Errno {
    const NUMBERS: [(ErrorKind, Errno); 9] = [
        (ErrorKind::NotFound, Errno::ENOENT),
        (ErrorKind::AlreadyExists, Errno::EEXIST),
        (ErrorKind::IsADirectory, Errno::EISDIR),
        (ErrorKind::NotADirectory, Errno::ENOTDIR),
        (ErrorKind::DirectoryNotEmpty, Errno::ENOTEMPTY),
        (ErrorKind::StorageFull, Errno::ENOSPC),
        (ErrorKind::FileTooLarge, Errno::EFBIG),
        (ErrorKind::InvalidInput, Errno::EINVAL),
        (ErrorKind::InvalidFilename, Errno::EINVAL),
    ];
    NUMBERS.iter().find(|(kind, _)| *kind == error.kind()).map_or(Errno::EIO, |(_, errno)| *errno)
}

impl Filesystem for FuseHandler {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        self.entered(text(name).and_then(|name| self.tree().look_up(parent.0, name)), reply);
    }

    fn forget(&self, _: &Request, ino: INodeNo, nlookup: u64) {
        self.tree().forget(ino.0, nlookup);
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.tree().facts(ino.0) {
            Ok(facts) => reply.attr(&KEPT, &self.attributes(facts)),
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let tree = self.tree();
        let cut = changes.size.map_or(Ok(()), |len| tree.truncate(ino.0, len));
        match cut.and_then(|()| tree.facts(ino.0)) {
            Ok(facts) => reply.attr(&KEPT, &self.attributes(facts)),
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        self.entered(text(name).and_then(|name| self.tree().make_directory(parent.0, name)), reply);
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        match text(name).and_then(|name| self.tree().create(parent.0, name)) {
            Ok(facts) => {
                let attributes = self.attributes(facts);
                reply.created(&KEPT, &attributes, Generation(0), FileHandle(0), FopenFlags::empty());
            }
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        done(text(name).and_then(|name| self.tree().remove_file(parent.0, name)), reply);
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        done(text(name).and_then(|name| self.tree().remove_directory(parent.0, name)), reply);
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if !flags.is_empty() {
            return reply.error(Errno::EINVAL);
        }

        let renamed = text(name).and_then(|name| {
            let to = (newparent.0, text(newname)?);
            self.tree().rename((parent.0, name), to)
        });
        done(renamed, reply);
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.tree().read(ino.0, offset, size.into()) {
            Ok(bytes) => reply.data(&bytes),
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.tree().write(ino.0, offset, data) {
            Ok(()) => reply.written(u32::try_from(data.len()).unwrap_or(u32::MAX)),
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        if !mode.is_empty() {
            return reply.error(Errno::EOPNOTSUPP);
        }
        done(self.tree().lengthen(ino.0, offset.saturating_add(length)), reply);
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        // Closing a file does not sync it.
        reply.ok();
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let wait = self.sync.waits_us.load(Ordering::Relaxed);
        if wait > 0 {
            std::thread::sleep(Duration::from_micros(wait));
        }

        let tree = self.tree();
        done(if self.sync.skipped.load(Ordering::Relaxed) { Ok(()) } else { tree.sync(ino.0) }, reply);
    }

    fn fsyncdir(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let tree = self.tree();
        done(
            if self.sync.skipped.load(Ordering::Relaxed) { Ok(()) } else { tree.sync_directory(ino.0) },
            reply,
        );
    }

    fn readdir(&self, _: &Request, ino: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let entries = match self.tree().list(ino.0) {
            Ok(entries) => entries,
            Err(error) => return reply.error(errno(&error)),
        };
        let own = [".", ".."].map(|name| (FileType::Directory, name));
        let listed = entries.iter().map(|entry| match entry.kind {
            EntryKind::Directory => (FileType::Directory, entry.name.as_str()),
            EntryKind::File | EntryKind::Other => (FileType::RegularFile, entry.name.as_str()),
        });

        for (next, (kind, name)) in (1..).zip(own.into_iter().chain(listed)) {
            // The kernel gets inode numbers from lookups. It does not use the numbers in this list.
            if next > offset && reply.add(INodeNo(ROOT), next, kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        match self.tree().free_bytes() {
            Ok(free) => {
                let blocks = free.div_euclid(BLOCK_BYTES.into());
                reply.statfs(
                    FREE_BYTES.div_euclid(BLOCK_BYTES.into()),
                    blocks,
                    blocks,
                    1 << 20,
                    1 << 20,
                    BLOCK_BYTES,
                    255,
                    BLOCK_BYTES,
                );
            }
            Err(error) => reply.error(errno(&error)),
        }
    }
}
