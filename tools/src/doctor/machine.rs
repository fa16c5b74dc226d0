//! Checks what the operating system grants a stopped node: its lock, its disk and its ports.

#![expect(clippy::disallowed_methods, reason = "the storage trait shows neither owners nor modes")]

use std::fs::{self, Metadata};
use std::io;
use std::net::{TcpListener, UdpSocket};
use std::path::{Path, PathBuf};

use indicatif::HumanBytes;
use rustix::fs::StatVfsMountFlags;
use tidelog_engine::directory::RESERVE_BYTES_DEFAULT;
use tidelog_engine::storage::{EntryKind, is_of_volume};
use tidelog_messages::protocol::Level;

use super::configuration::{Settings, Start, Transport};
use super::own_node::LastStart;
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
pub(super) fn check_lock(
    dir: &Path,
    start: &Start,
    settings: Option<&Settings>,
    report: &mut Report,
) -> bool {
    let lock = dir.join(files::LOCK);
    match files::is_locked(dir) {
        Ok(false) => {
            report.checked.push("lock");
            false
        }
        Ok(true) => {
            let advice = match start.is_unit() {
                true => {
                    "`systemctl status tidelog` shows whether it still starts, and `sudo systemctl restart tidelog` restarts it"
                }
                false => "wait until it has started, and run `tidelog doctor --config FILE`",
            };

            let next = match settings.and_then(paused) {
                Some(pid) => {
                    shell::run(format!("{}kill -CONT {pid}", start.sudo()), "Continues the paused node.")
                }
                None => shell::person(format!(
                    "If that is the node, {advice}. Otherwise stop the process, which `fuser {}` shows. Do not delete \
                     the file.",
                    shell::path(&lock)
                )),
            };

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

/// The process of the node, if a signal or a debugger has paused it.
fn paused(settings: &Settings) -> Option<i32> {
    let found = procfs::process::Process::new(LastStart::read(settings)?.pid).ok()?.stat().ok()?;
    (found.comm == "tidelogd" && matches!(found.state, 'T' | 't')).then_some(found.pid)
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
