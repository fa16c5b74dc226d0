//! Snapshots: a replica gets the state of its group if no member has the missing entries any more.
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
//! raft drops its log and members as soon as it gets a snapshot. So all files are fetched and
//! verified before that. Once the install mark is written, every restart continues the
//! installation. At any moment, a restart finds either the complete old state, or the mark and
//! everything that the new state needs.
//!
//! Segments are byte-identical on all replicas, so a snapshot is a list of files. Files that the
//! follower already has, complete or in part, are not sent again. Every node that has a file can
//! send it. If the leader fails during a transfer, or a segment is damaged on one disk, the
//! follower retries with another node.
//!
//! # Limits
//! | resource | limit |
//! |---|---|
//! | memory of the fetching node | one manifest per group (at most 256 MiB), pieces of 256 KiB |
//! | memory of a serving node | one manifest per group; 128 KiB per transfer, and quinn's windows |
//! | concurrent transfers | `bulk_served_max` served by a node, `bulk_fetched_max` fetched from one |
//! | rate | the serving node delays the pieces: see [`BulkObject::delay`](crate::transport::BulkObject::delay) |
//! | disk of the fetching node | the missing bytes, and the incomplete segments; refused before the first byte if they would exhaust the disk, even without the records that the snapshot has made obsolete |
//! | disk of the exporting node | files pinned by an export: until no node has fetched new bytes for 60 s; on a full disk at most one hour |
//! | time | 10 s without a byte, then the next node; five rounds over all nodes without progress, then new metadata from the leader |
//! | leftovers of an abandoned fetch | its staged files, for ten minutes; no pin and no transfer slot |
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
pub use fetch::{Ended, Fetcher, Next, StagedSnapshot};
pub use install::{are_in_place, finish_repair, forget_repair, install, repair, staged_checkpoint};
pub use manifest::{LogFiles, Manifest, ManifestFault, SegmentFile, digest};
pub use obsolete::{forget_obsolete, obsolete_ends, remove_obsolete, remove_obsolete_again, trimmed_ends};
pub use request::{SnapshotPart, SnapshotRequest};
pub use staging::{discard_staged, staged_groups};
