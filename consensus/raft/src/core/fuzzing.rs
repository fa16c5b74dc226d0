//! Entry point for the fuzz target of a raft snapshot's data.

use bytes::Bytes;

use super::snapshot_metadata::SnapshotData;

/// Decodes the data of a raft snapshot and encodes it again.
#[must_use]
pub fn offer(bytes: &[u8]) -> Option<Bytes> {
    SnapshotData::decode(bytes).map(|data| data.encode())
}
