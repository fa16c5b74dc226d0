//! The request with which a node fetches a part of a snapshot from another node: a segment, or the *manifest*,
//! which lists the snapshot's files.
//!
//! | at | size | field    | meaning                                                  |
//! |---:|-----:|----------|----------------------------------------------------------|
//! |  0 |    2 | `format` | 1; every other value is refused                          |
//! |  2 |    8 | `group`  | the group                                                |
//! | 10 |    8 | `digest` | of the requested manifest; for the newest manifest, the lowest entry that it must contain |
//! | 18 |    1 | `kind`   | 1 manifest, 2 segment file, 3 newest manifest, 4 copy for a merge, 5 description of a segment |
//! | 19 |   12 | `log`    | generation (8) and partition (4); only for kinds 2, 4 and 5 |
//! | 31 |   56 | `file`   | the file as in the manifest; only for a segment file. Kinds 4 and 5 have an offset (8) instead |
//!
//! All numbers are little-endian. A follower may ask a node that never had the manifest. So a request
//! describes the whole file, and that node can check whether it has the same file. The node serves only the
//! described bytes. A request never contains a path.

use bytes::Bytes;
use tidelog_wire::fields::{Field, FieldReader, MalformedField};
use tidelog_wire::ids::{GroupId, LogId, Offset};
use tidelog_wire::{encode_enum, encode_struct};

use super::manifest::SegmentFile;

const FORMAT: u16 = 1;

/// One request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotRequest {
    /// The group.
    pub group: GroupId,
    /// Digest of the manifest. For the newest manifest, the lowest entry that it must contain.
    pub digest: u64,
    /// The requested part.
    pub part: SnapshotPart,
}

encode_struct!(SnapshotRequest { group, digest, part });

encode_enum! {
    /// A part of a snapshot.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments explain the fields")]
    pub enum SnapshotPart {
        /// The manifest itself.
        1 = Manifest,
        /// A segment file from the manifest, or the first part of an active segment.
        2 = File { log: LogId, file: SegmentFile },
        /// The newest manifest of the group, even if the node does not export one yet.
        3 = Newest,
        /// The sealed segment that contains the offset `at`, as the node has it, also with damage. Needs no manifest.
        4 = Copy { log: LogId, at: Offset },
        /// What header and footer say about the segment that begins at `base`, as a [`SegmentFile`]. Needs no manifest.
        5 = Description { log: LogId, base: Offset },
    }
}

impl SnapshotRequest {
    /// Encodes the request.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        (FORMAT, *self).to_bytes()
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// [`MalformedField`].
    pub fn decode(bytes: &[u8]) -> Result<Self, MalformedField> {
        let mut fields = FieldReader::new(bytes);
        fields.only("format", FORMAT)?;
        Self::from_bytes(fields.left())
    }
}
