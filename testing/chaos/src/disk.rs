//! Simulated power failures for the disk of a real process.
//!
//! 1. `mount` mounts a FUSE file system on the data directory. The kernel sends every file
//!    operation of the process to it.
//! 2. `tree` maps the kernel's inode numbers to the names on a
//!    [`SimDisk`](tidelog_engine::storage::sim_disk::SimDisk), which executes the operations. The
//!    tests of the engine and the simulation use the same disk. It keeps synced and unsynced data
//!    apart.
//! 3. At a power failure the disk stops between two operations, and the process is killed. A seed
//!    decides for each unsynced sector, length, creation, rename and removal whether it is lost,
//!    torn or kept. The result is mounted again.
//!
//! The simulation uses the same disk without the kernel. This test runs the whole program, with the
//! real file operations of raft-engine and the real syncs.
//!
//! Not here: the possible results of a power failure (`tidelog_engine::storage::sim_disk`), and its
//! time (`crate::power`).

mod mount;
mod tree;

pub(crate) use mount::{Disk, MountError};
