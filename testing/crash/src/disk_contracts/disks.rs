//! The faults that a contract can ask for, on the simulated disk and on a real file system.

use std::io::stdin;
use std::path::Path;

use serde::Serialize;
use tidelog_engine::storage::Storage;
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::sim_disk::{self, Crash, Failure, Operation, SimDisk};

/// The disk refuses only writes with this text. The journal of a real file system has none, and stays intact.
pub(crate) const REFUSED_TEXT: &str = "refused!";

/// What happens to a disk.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum Event<'a> {
    /// The power fails and returns. No file may be open.
    PowerCut,
    /// The next sync of data with this text fails.
    WritesFail { text: &'a str },
    /// The block at this position of a synced file becomes unreadable. No other block may have its content.
    BadBlock { path: &'a Path, position: u64 },
    /// Another program takes all free space but about so much.
    Filled { free_bytes: u64 },
    /// The file system is mounted read-only. No file may be open.
    ReadOnly,
    /// All faults end, except for bad blocks. No file may be open.
    Healed,
}

/// A file system that can have faults.
pub(crate) trait Disk {
    fn storage(&self) -> &dyn Storage;
    /// Returns when the event has happened.
    fn cause(&self, event: Event<'_>);
}

impl Disk for SimDisk {
    fn storage(&self) -> &dyn Storage {
        self
    }

    fn cause(&self, event: Event<'_>) {
        match event {
            Event::PowerCut => self.crash(Crash::LoseUnsynced),
            Event::WritesFail { .. } => self.inject(sim_disk::Fault::next(Operation::Sync, Failure::Io)),
            Event::BadBlock { path, position } => self.spoil(path, position..position + 1).unwrap(),
            Event::Filled { free_bytes } => self.set_free_bytes(free_bytes),
            Event::ReadOnly => self.set_read_only(true),
            Event::Healed => {
                self.clear_faults();
                self.set_free_bytes(1 << 30);
                self.set_read_only(false);
            }
        }
    }
}

/// The files of the operating system. The parent process causes the events.
pub(crate) struct RealDisk;

impl Disk for RealDisk {
    fn storage(&self) -> &dyn Storage {
        &OsStorage
    }

    fn cause(&self, event: Event<'_>) {
        println!("{}", serde_json::to_string(&event).unwrap());
        assert!(stdin().lines().next().is_some(), "nobody has caused {event:?}");
    }
}
