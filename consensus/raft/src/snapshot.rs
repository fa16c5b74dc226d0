//! Snapshots: bring a replica up to date by copying files instead of entries.
//!
//! A new or lagging follower may need entries that the raft log has dropped. That follower gets the state of
//! its raft group as a snapshot: a checkpoint and its segment files (section 7 of the
//! [Raft paper](https://raft.github.io/raft.pdf)). A **manifest** lists these files. The follower collects
//! them in a **staging** directory, and then installs them.
//!
//! ```text
//! leader: a follower needs entries that the raft log has dropped
//!   core: Effects::exports → build_manifest of the newest checkpoint, files pinned → Exports::offer
//!   core: Input::SnapshotExported → raft sends only the manifest's digest and length
//! follower: the snapshot metadata arrives; the core holds it back from raft
//!   core: Effects::fetches → Fetcher: manifest, then missing files, over bulk streams, into staging
//!   core: Input::SnapshotStaged → raft gets the metadata and restarts its log after the snapshot
//!   core: install mark in the same write, then Effects::installs → install
//!   core: Input::SnapshotInstalled → the follower responds, and the leader sends the next entries
//! ```
//! raft drops its log and members as soon as it gets a snapshot. So all files are fetched and verified before
//! that. The *install mark* is a note in the raft log that the installation has begun. Once it is written,
//! every restart continues the installation. At any moment, a restart finds either the complete old state, or
//! the mark and everything that the new state needs.
//!
//! Segments are byte-identical on all replicas that have compacted them equally far, so a snapshot is a list of
//! files. Files that the follower already has, complete or in part, are not sent again. Every node that has a
//! file can send it. If the leader fails during a transfer, or a segment is damaged on one disk, the follower
//! retries with another node.
//!
//! # Limits
//! | resource | limit |
//! |---|---|
//! | memory of the fetching node | one manifest per raft group (at most 256 MiB), pieces of 256 KiB |
//! | memory of a serving node | one manifest per raft group; 128 KiB per transfer, and quinn's windows |
//! | concurrent transfers | `bulk_served_max` served by a node, `bulk_fetched_max` fetched from one |
//! | rate | the serving node delays the pieces: see [`BulkObject::delay`](crate::transport::BulkObject::delay) |
//! | disk of the fetching node | The fetch needs space for the missing bytes, and for copies of the segments that the node has in part. It is refused before its first byte if that does not fit, even after the node has dropped the old records that the snapshot no longer has. |
//! | disk of the exporting node | The node keeps the files of an offered snapshot until no node has fetched new bytes for 60 s. On a full disk, it keeps them for at most one hour. |
//! | time | After 10 s without a byte, the fetch asks the next node. After five rounds over all nodes without a byte, it gives up until the leader offers a snapshot again. |
//! | leftovers of an abandoned fetch | Its staged files stay for ten minutes. It keeps no other file and no transfer open. |
//!
//! Not here: when raft needs a snapshot ([`crate::core`]), the streams ([`crate::transport`]), and
//! the segments and checkpoints themselves (the engine).

mod error;
mod export;
mod fetch;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod install;
mod manifest;
mod obsolete;
mod request;
mod reuse;
mod sources;
mod staging;
mod verify;

#[cfg(test)]
mod tests;

pub use error::SnapshotError;
pub use export::{Exports, build_manifest};
pub use fetch::{FetchStep, Fetcher, StagedSnapshot, TransferEnd};
pub use install::{are_in_place, finish_repair, forget_repair, install, repair, staged_checkpoint};
pub use manifest::{LogFiles, Manifest, ManifestFault, SegmentFile, digest};
pub use obsolete::{forget_obsolete, obsolete_ends, remove_obsolete, remove_obsolete_again, trimmed_ends};
pub use request::{SnapshotPart, SnapshotRequest};
pub use staging::{discard_staged, staged_groups};
