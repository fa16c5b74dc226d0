//! The binding: the file that ties a data directory and a raft volume (a separate disk for the raft log) to
//! each other.
//!
//! A node must not run with the raft log of another data directory. So both directories have a copy of this
//! file, and each opening compares the copies.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use tidelog_wire::fields::{FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{BootEpoch, ClusterId, Incarnation, NodeId};

use super::error::{VolumeError, failed};
use crate::directory::disk_reserve::give_away;
use crate::directory::error::OpenError;
use crate::directory::identity::Identity;
use crate::storage::io_errors::is_full;
use crate::storage::{Storage, read_whole, replace_file};

const MAGIC: [u8; 8] = *b"tidelgRV";
const FORMAT: u16 = 1;
/// Linux opens no longer path.
const DIR_BYTES_MAX: usize = 4096;
const FILE_BYTES_MAX: u64 = 8 << 10;

/// A binding: 90 bytes, little-endian, then the path of the volume.
///
/// | at | size | field         | meaning                                                    |
/// |---:|-----:|---------------|------------------------------------------------------------|
/// |  0 |    8 | `magic`       | `tidelgRV`                                                 |
/// |  8 |    4 | `crc32c`      | of everything after it                                     |
/// | 12 |    2 | `format`      | 1; a reader refuses every value it does not know           |
/// | 14 |    2 | reserved      | zero, enforced                                             |
/// | 16 |   16 | `cluster`     | of the data directory                                      |
/// | 32 |    8 | `node`        | of the data directory                                      |
/// | 40 |   16 | `incarnation` | of the data directory, when the file was written           |
/// | 56 |   16 | `renewed`     | the incarnation that it got next; otherwise the same again |
/// | 72 |    8 | `boot_epoch`  | of the last opening or move                                |
/// | 80 |    8 | `previous`    | the one before, during an opening; otherwise the same      |
/// | 88 |    2 | `dir`         | length of the absolute path, which follows in UTF-8        |
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Binding {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
    pub(super) incarnation: Incarnation,
    pub(super) renewed: Incarnation,
    pub(super) boot_epoch: BootEpoch,
    pub(super) previous: BootEpoch,
    pub(super) dir: PathBuf,
}

impl Binding {
    pub(super) fn new(identity: &Identity, dir: PathBuf) -> Self {
        let Identity { cluster, incarnation, node, boot_epoch } = *identity;
        Self { cluster, node, incarnation, renewed: incarnation, boot_epoch, previous: boot_epoch, dir }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut body = FieldWriter::new();
        body.put(&FORMAT).put(&0_u16).put(&self.cluster).put(&self.node);
        body.put(&self.incarnation).put(&self.renewed).put(&self.boot_epoch).put(&self.previous);
        body.text(&self.dir.to_string_lossy(), DIR_BYTES_MAX);
        let mut out = FieldWriter::new();
        out.bytes(&MAGIC).put(&crc32c::crc32c(body.as_slice())).bytes(body.as_slice());
        out.into_bytes()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, MalformedField> {
        let mut from = FieldReader::new(bytes);
        from.only("magic", MAGIC)?;
        if from.get::<u32>("crc32c")? != crc32c::crc32c(from.left()) {
            return Err(MalformedField { field: "crc32c", problem: "does not match" });
        }

        from.only("format", FORMAT)?;
        from.only("reserved", 0_u16)?;
        let binding = Self {
            cluster: from.get("cluster")?,
            node: from.get("node")?,
            incarnation: from.get("incarnation")?,
            renewed: from.get("renewed")?,
            boot_epoch: from.get("boot_epoch")?,
            previous: from.get("previous")?,
            dir: from.text("dir", DIR_BYTES_MAX)?.into(),
        };
        from.end().map(|()| binding)
    }

    pub(super) fn read(storage: &dyn Storage, path: &Path) -> Result<Self, OpenError> {
        let bytes = match read_whole(storage, path, FILE_BYTES_MAX) {
            Err(error) if error.kind() == ErrorKind::FileTooLarge => Vec::new(),
            bytes => bytes.map_err(failed(path, "read"))?,
        };
        Self::decode(&bytes).map_err(|fault| VolumeError::Damaged { path: path.to_path_buf(), fault }.into())
    }

    /// Replaces the file `name` in `dir`, durably. On a full disk it uses the reserve of `dir`.
    pub(super) fn write(&self, storage: &dyn Storage, dir: &Path, name: &str) -> Result<(), OpenError> {
        let path = dir.join(name);
        let bytes = self.encode();
        let written = match replace_file(storage, &path, &bytes) {
            Err(error) if is_full(&error) && give_away(storage, dir) => replace_file(storage, &path, &bytes),
            written => written,
        };
        written.map_err(failed(&path, "write"))
    }

    /// Whether it names this data directory. A crash may leave a renewed one with either incarnation.
    pub(super) fn is_of(&self, identity: &Identity) -> bool {
        (self.cluster, self.node) == (identity.cluster, identity.node)
            && [self.incarnation, self.renewed].contains(&identity.incarnation)
    }

    /// The error if this binding, from the file `path`, is not that of the data directory `expected`.
    pub(super) fn foreign(&self, path: PathBuf, expected: Option<&Identity>) -> OpenError {
        let owner = |node: NodeId, cluster: ClusterId, incarnation: Incarnation| {
            format!("node {node} of cluster {cluster}, incarnation {incarnation}")
        };
        let found = owner(self.node, self.cluster, self.renewed);
        let expected = expected.map_or_else(
            || "a data directory that is still empty".to_owned(),
            |identity| owner(identity.node, identity.cluster, identity.incarnation),
        );
        VolumeError::Foreign { path, found, expected }.into()
    }
}
