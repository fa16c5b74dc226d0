//! Checks what the operating system grants a stopped node: its lock, its files, its disk and its ports.

#![expect(clippy::disallowed_methods, reason = "the storage trait shows neither owners nor modes")]

use std::fs::{self, Metadata};
use std::io;
use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use indicatif::HumanBytes;
use rustix::fs::{Access, StatVfsMountFlags};
use tidelog_engine::directory::RESERVE_BYTES_DEFAULT;
use tidelog_engine::storage::{EntryKind, is_of_volume};
use tidelog_wire::protocol::Level;

use super::configuration::{Settings, Transport};
use super::report::{Diagnosis, Kind, Report};
use super::shell;
use crate::files;

/// Most entries of a listing.
pub(super) const ENTRIES_MAX: usize = 1_000_000;

/// `dir` and everything below it, without following links. A folder that cannot be read counts as empty.
pub(super) fn listing(dir: &Path) -> Vec<(PathBuf, Metadata)> {
    let mut found: Vec<_> = fs::metadata(dir).into_iter().map(|facts| (dir.to_owned(), facts)).collect();
    let mut waiting = vec![dir.to_owned()];
    while let Some(folder) = waiting.pop() {
        let entries = fs::read_dir(folder).into_iter().flatten().flatten();
        for entry in entries.take(ENTRIES_MAX.saturating_sub(found.len())) {
            let Ok(facts) = entry.metadata() else { continue };
            if facts.is_dir() && is_of_volume(&entry.file_name().to_string_lossy(), EntryKind::Directory) {
                continue;
            }
            waiting.extend(facts.is_dir().then(|| entry.path()));
            found.push((entry.path(), facts));
        }
    }
    found.sort_by(|(one, _), (other, _)| one.cmp(other));
    found
}

/// Returns whether a process uses the data directory.
pub(super) fn check_lock(dir: &Path, report: &mut Report) -> bool {
    let lock = dir.join(files::LOCK);
    match files::is_locked(dir) {
        Ok(false) => {
            report.checked.push("lock");
            false
        }
        Ok(true) => {
            let next = shell::person(format!(
                "If that is the node, examine its cluster with `tidelog doctor --profile FILE`. Otherwise stop the \
                 process, which `fuser {}` shows. Do not delete the file.",
                shell::path(&lock)
            ));
            let summary = "a process uses the data directory";
            let found = Diagnosis::new(Kind::DirectoryInUse, Level::Degraded, summary, next);
            report.add(found.because([format!("{} is locked, so no second node can start", lock.display())]));
            true
        }
        Err(error) => {
            report.skip(format!("the lock: {error}"));
            false
        }
    }
}

/// Returns whether this process can read all files.
pub(super) fn check_permissions(dir: &Path, report: &mut Report) -> bool {
    report.checked.push("permissions");
    let all = listing(dir);
    let all: Vec<_> = all.iter().filter(|(_, facts)| !facts.is_symlink()).collect();
    let shown = |(path, facts): &&(PathBuf, Metadata)| {
        format!("{}: user {}, mode {:o}", path.display(), facts.uid(), facts.mode() & 0o777)
    };
    let denied = |summary: &str, next, found: Vec<String>| {
        Diagnosis::new(Kind::NoPermission, Level::Unavailable, summary, next).because(found)
    };
    let before = report.diagnoses().count();
    // The node has created this folder, whereas the data directory may be a volume of another user.
    let owner = fs::metadata(dir.join("identity")).ok().filter(|facts| facts.uid() != 0);
    if let Some(owner) = owner {
        let is_foreign = |(path, facts): &&(PathBuf, Metadata)| path != dir && facts.uid() != owner.uid();
        let foreign: Vec<_> = all.iter().copied().filter(is_foreign).map(|one| shown(&one)).collect();
        let command = format!("chown -R {}:{} {}", owner.uid(), owner.gid(), shell::path(dir));
        let next = shell::run(command, "Gives all files to the user of the node. Run it as root.");
        if !foreign.is_empty() {
            report.add(denied("files belong to another user than the node", next, foreign));
        }
    }
    let is_closed = |(_, facts): &&&(PathBuf, Metadata)| {
        let needed = if facts.is_dir() { 0o700 } else { 0o600 };
        facts.mode() & needed != needed
    };
    let closed: Vec<_> = all.iter().filter(is_closed).map(shown).collect();
    if !closed.is_empty() {
        let next = shell::run(
            format!("chmod -R u+rwX {}", shell::path(dir)),
            "Lets their owner read and write them.",
        );
        report.add(denied("the node cannot read or write some of its files", next, closed));
    }
    let is_hidden = |(path, _): &&&(PathBuf, Metadata)| rustix::fs::access(path, Access::READ_OK).is_err();
    let hidden: Vec<_> = all.iter().filter(is_hidden).map(shown).collect();
    let is_readable = hidden.is_empty();
    if !is_readable && report.diagnoses().count() == before {
        let next = shell::person("Run the node and the doctor as the user that owns these files.");
        report.add(denied("this user cannot read the data directory", next, hidden));
    }
    if let Some(open) = all.first().filter(|(_, facts)| facts.mode() & 0o007 != 0) {
        let next = shell::run(format!("chmod o-rwx {}", shell::path(dir)), "Closes it for other users.");
        let summary = "all users of this machine can look into the data directory";
        report.add(Diagnosis::new(Kind::OpenToOthers, Level::Degraded, summary, next).because([shown(open)]));
    }
    is_readable
}

pub(super) fn check_disk(dir: &Path, report: &mut Report) {
    let disk = match rustix::fs::statvfs(dir) {
        Ok(disk) => disk,
        Err(error) => return report.skip(format!("free space: {error}")),
    };
    report.checked.push("free space");
    if disk.f_flag.contains(StatVfsMountFlags::RDONLY) {
        let next =
            shell::person("Look for disk errors in the kernel's log, then mount the disk for writing.");
        let found = Diagnosis::new(Kind::NoPermission, Level::Unavailable, "the disk is read-only", next);
        report
            .add(found.because([format!("{} is on a file system that is mounted read-only", dir.display())]));
    }
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    // A node takes no records with less than twice its reserve.
    let needed = 2 * RESERVE_BYTES_DEFAULT;
    let has_no_inodes = disk.f_files > 0 && disk.f_favail == 0;
    if free < needed || has_no_inodes {
        let next = shell::person(
            "Enlarge the disk, or delete other files on it, but none in the data directory. Or start the node, and \
             trim channels: that works on a full disk.",
        );
        let evidence = format!(
            "{} and {} inodes are free; a node needs {}",
            HumanBytes(free),
            disk.f_favail,
            HumanBytes(needed)
        );
        let found =
            Diagnosis::new(Kind::DiskFull, Level::Degraded, "the disk is full", next).because([evidence]);
        report.add(found.risking("None. The node refuses new records."));
    }
}

/// Opens each address of the node for a moment.
pub(super) fn check_ports(settings: &Settings, report: &mut Report) {
    report.checked.push("ports");
    for (key, transport, address) in settings.addresses() {
        let (opened, flag) = match transport {
            Transport::Udp => (UdpSocket::bind(address).map(drop), 'u'),
            Transport::Tcp => (TcpListener::bind(address).map(drop), 't'),
        };
        let Err(error) = opened else { continue };
        let task = match error.kind() == io::ErrorKind::AddrInUse {
            true => format!("Stop the process that `ss -{flag}lnp sport = :{}` shows", address.port()),
            false => "Give this machine that address, and the node the right to use it".to_owned(),
        };
        let next = shell::person(format!("{task}, or change `{key}`. Then start the node."));
        let summary = format!("the node cannot open {address}");
        let found = Diagnosis::new(Kind::PortInUse, Level::Unavailable, summary, next);
        report.add(found.because([format!("key `{key}`: {error}")]));
    }
}
