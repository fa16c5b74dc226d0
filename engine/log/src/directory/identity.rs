//! The identity of a data directory: its cluster, its node, and its boot epoch, which counts its starts.
//!
//! A node must know after each restart who it is, even if one block of its disk has failed. So the files
//! `DATA/identity/a` and `b` have the same 64 bytes.
//! 1. Formatting writes both files.
//! 2. Opening reads both files and takes the valid copy with the higher boot epoch. It increments the epoch
//!    and writes both files again, each by a synced rename. This also repairs a damaged copy.
//! 3. The new epoch is used only after both copies are durable. A crash may leave the copies one epoch apart.
//!    In that case the higher epoch was never used. So even if the copy with the higher epoch is then
//!    damaged, continuing from the other copy uses no epoch twice.
//!
//! The directory is refused and not changed if neither copy is valid, if the copies come from different
//! directories, or if a newer release wrote a copy. Guessing an identity could make two nodes act as one.
//!
//! Not here: the lock of the directory (`lock`), and how peers react to a lower boot epoch (`node`).

pub mod table;
#[cfg(test)]
mod tests;

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use tidelog_wire::encode_struct;
use tidelog_wire::fields::{FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{BootEpoch, ClusterId, Incarnation, NodeId};

use crate::storage::io_errors::is_refusal;
use crate::storage::{Storage, create_dir_durably, read_whole, replace_file};
use table::{CopyObservation, IdentityAction};
use tidelog_wire::codes::Coded;

/// The format of a new directory.
pub const FORMAT: u16 = 1;
/// The format from the first encrypted embedded log on. Release 0.1 refuses it, and would otherwise append plain records.
pub const ENCRYPTED_FORMAT: u16 = 2;

const LEN: usize = 64;
const MAGIC: [u8; 8] = *b"tidelgID";
const COPIES: [&str; 2] = ["a", "b"];
const NOT_64_BYTES: BadCopy =
    BadCopy::Field(MalformedField { field: "identity", problem: "not 64 bytes long" });

/// Identity of a data directory: 64 bytes, little-endian, in each of the two files.
///
/// | at | size | field         | meaning                                                     |
/// |---:|-----:|---------------|-------------------------------------------------------------|
/// |  0 |    8 | `magic`       | `tidelgID`                                                  |
/// |  8 |    4 | `crc32c`      | of bytes 12..64                                             |
/// | 12 |    2 | `format`      | 1 or 2; a reader refuses every value it does not know       |
/// | 14 |    2 | reserved      | zero, enforced                                              |
/// | 16 |   16 | `cluster`     | random, minted with the cluster's certificate authority     |
/// | 32 |   16 | `incarnation` | random, minted when the directory is formatted              |
/// | 48 |    8 | `node`        | number of the node in its cluster                           |
/// | 56 |    8 | `boot_epoch`  | raised at each start; 0 until the first                     |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the table explains the fields")]
pub struct Identity {
    pub cluster: ClusterId,
    pub incarnation: Incarnation,
    pub node: NodeId,
    pub boot_epoch: BootEpoch,
}

encode_struct!(Identity { cluster, incarnation, node, boot_epoch });

/// The opened identity, and what was repaired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenedIdentity {
    /// The identity, durable in both copies.
    pub identity: Identity,
    /// The higher format of the two copies.
    pub format: u16,
    /// The damaged or missing copy that was rewritten. The caller logs it.
    pub healed: Option<PathBuf>,
    /// The row of the decision table.
    pub row: &'static str,
}

/// The identity cannot be used. Nothing was changed, except possibly after [`IdentityError::Io`].
#[derive(Debug, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum IdentityError {
    /// Both copies are damaged.
    #[error(
        "E0201 {dir}: both copies of the identity are damaged (a: {a}; b: {b}); the node does not start and nothing \
         was changed: keep it; in a cluster, replace the node; if the node is alone, import its logs into a new one with \
         `tidelog import`"
    )]
    BothBad { dir: PathBuf, a: Box<BadCopy>, b: Box<BadCopy> },
    /// Both copies are valid, but differ in their cluster, node or incarnation.
    #[error(
        "E0202 {dir}: the two copies of the identity differ: a is node {} of cluster {}, incarnation {}; b is node {} of \
         cluster {}, incarnation {}; the files come from two directories and nothing was changed: restore the copy \
         that belongs here and remove the other",
        a.node, a.cluster, a.incarnation, b.node, b.cluster, b.incarnation
    )]
    Disagree { dir: PathBuf, a: Box<Identity>, b: Box<Identity> },
    /// The directory was never formatted.
    #[error(
        "E0203 {dir}: no identity found, so this is not a formatted data directory: check the path and the mount, or \
         start a new node with `--join`, or the first node of a new cluster with `--bootstrap`"
    )]
    Missing { dir: PathBuf },
    /// The directory is already formatted.
    #[error(
        "E0204 {dir}: the directory already has an identity and was not formatted again: start without `--bootstrap`, or use an empty directory"
    )]
    Exists { dir: PathBuf },
    /// A copy was written by a newer release.
    #[error(
        "E0205 {path}: the identity has format {found}, this version reads formats 1 and 2: start the release that wrote it, or a newer one"
    )]
    UnknownFormat { path: PathBuf, found: u16 },
    /// A file operation failed. The copies are unchanged, or one or both were rewritten.
    #[error(
        "E0206 {path}: cannot {action} the identity: {source}: check the disk, its free space and the owner of the file, then start again"
    )]
    Io { path: PathBuf, action: &'static str, source: io::Error },
}

/// Damage of one copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum BadCopy {
    /// The file does not exist.
    #[error("missing")]
    Missing,
    /// It is not 64 bytes long, the magic bytes are missing, or reserved bytes are not zero.
    #[error("{0}")]
    Field(#[from] MalformedField),
    /// The checksum does not match.
    #[error("checksum {found:#010x}, expected {expected:#010x}")]
    Checksum { expected: u32, found: u32 },
    /// The copy was written by a newer release.
    #[error("unknown format {0}")]
    Format(u16),
    /// The file cannot be read because of a disk error.
    #[error("unreadable")]
    Unreadable,
}

impl From<BadCopy> for CopyObservation {
    fn from(fault: BadCopy) -> Self {
        match fault {
            BadCopy::Missing => Self::Missing,
            BadCopy::Field(_) | BadCopy::Checksum { .. } => Self::Bad,
            BadCopy::Format(_) => Self::NewerFormat,
            BadCopy::Unreadable => Self::Unreadable,
        }
    }
}

impl IdentityError {
    /// Whether the disk was full.
    #[must_use]
    pub fn is_full(&self) -> bool {
        match self {
            Self::Io { source, .. } => crate::storage::io_errors::is_full(source),
            Self::BothBad { .. }
            | Self::Disagree { .. }
            | Self::Missing { .. }
            | Self::Exists { .. }
            | Self::UnknownFormat { .. } => false,
        }
    }
}

impl Identity {
    /// Encodes one copy for a new directory.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        self.encode_as(FORMAT)
    }

    fn encode_as(&self, format: u16) -> Vec<u8> {
        let mut body = FieldWriter::new();
        body.put(&format).put(&0_u16).put(self);
        let mut out = FieldWriter::new();
        out.bytes(&MAGIC).put(&crc32c::crc32c(body.as_slice())).bytes(body.as_slice());
        out.into_bytes()
    }

    /// Decodes one copy.
    ///
    /// # Errors
    /// [`BadCopy`]: the damage of the copy.
    pub fn decode(bytes: &[u8]) -> Result<Self, BadCopy> {
        Self::decode_with_format(bytes).map(|(identity, _)| identity)
    }

    fn decode_with_format(bytes: &[u8]) -> Result<(Self, u16), BadCopy> {
        let mut fields = FieldReader::new(bytes);
        fields.only("magic", MAGIC)?;
        if bytes.len() != LEN {
            return Err(NOT_64_BYTES);
        }

        let found = fields.get("crc32c")?;
        let expected = crc32c::crc32c(fields.left());
        if expected != found {
            return Err(BadCopy::Checksum { expected, found });
        }

        let format: u16 = fields.get("format")?;
        if format != FORMAT && format != ENCRYPTED_FORMAT {
            return Err(BadCopy::Format(format));
        }
        fields.only("reserved", 0_u16)?;
        Ok((fields.get("identity")?, format))
    }

    fn same_owner(&self, other: &Self) -> bool {
        (self.cluster, self.incarnation, self.node) == (other.cluster, other.incarnation, other.node)
    }

    /// Writes the identity of a new directory, with boot epoch 0. Durable on return. `data_dir`
    /// must exist. The caller holds its lock and has checked that it is empty.
    ///
    /// # Errors
    /// [`IdentityError::Exists`] if there is any copy, valid or not; [`IdentityError::Io`].
    pub fn format(
        storage: &dyn Storage,
        data_dir: &Path,
        cluster: ClusterId,
        node: NodeId,
        incarnation: Incarnation,
    ) -> Result<Self, IdentityError> {
        for copy in paths(data_dir) {
            if !matches!(read_copy(storage, &copy)?, Err(BadCopy::Missing)) {
                return Err(IdentityError::Exists { dir: data_dir.to_path_buf() });
            }
        }

        let identity = Self { cluster, incarnation, node, boot_epoch: BootEpoch::ZERO };
        write_both(storage, data_dir, &identity, FORMAT)?;
        Ok(identity)
    }

    /// Gives the directory a new incarnation. Its votes and acknowledgements under the old
    /// incarnation no longer count. Durable on return. The caller holds the lock of the directory
    /// and has moved everything to quarantine that belongs only to the old incarnation.
    ///
    /// One copy is removed before the other is written, since two copies with different
    /// incarnations would be refused. A crash leaves one complete copy, with the old or the new
    /// incarnation.
    ///
    /// # Errors
    /// As [`Identity::read`]; [`IdentityError::Io`].
    pub fn renew(
        storage: &dyn Storage,
        data_dir: &Path,
        incarnation: Incarnation,
    ) -> Result<Self, IdentityError> {
        let OpenedIdentity { mut identity, format, .. } = Self::read(storage, data_dir)?;
        identity.incarnation = incarnation;
        let [kept, gone] = paths(data_dir);
        let failed =
            |path: &Path, action, source| IdentityError::Io { path: path.to_path_buf(), action, source };

        // A damaged copy was repaired when the directory was last opened. If not, `write_both`
        // repairs it.
        if read_copy(storage, &kept)?.is_ok() && read_copy(storage, &gone)?.is_ok() {
            storage.remove(&gone).map_err(|source| failed(&gone, "remove a copy of", source))?;
            let dir = data_dir.join("identity");
            storage.sync_dir(&dir).map_err(|source| failed(&dir, "sync", source))?;
        }

        write_both(storage, data_dir, &identity, format)?;
        Ok(identity)
    }

    /// Reads the identity without changing anything. For tools that examine a stopped node.
    ///
    /// # Errors
    /// As [`Identity::open`], without its writes.
    pub fn read(storage: &dyn Storage, data_dir: &Path) -> Result<OpenedIdentity, IdentityError> {
        let [path_a, path_b] = paths(data_dir);
        let a = read_copy(storage, &path_a)?;
        let b = read_copy(storage, &path_b)?;
        let format = a.iter().chain(&b).map(|(_, format)| *format).max().unwrap_or(FORMAT);
        let a = a.map(|(identity, _)| identity);
        let b = b.map(|(identity, _)| identity);
        let owners_differ = matches!((&a, &b), (Ok(a), Ok(b)) if !a.same_owner(b));
        let seen = |copy: &Result<Self, BadCopy>| match copy {
            Ok(_) if owners_differ => CopyObservation::OtherOwner,
            Ok(_) => CopyObservation::Valid,
            Err(fault) => CopyObservation::from(*fault),
        };
        let row = table::decide(seen(&a), seen(&b));
        let dir = data_dir.to_path_buf();

        match (row.verdict, a, b) {
            (IdentityAction::Use, Ok(a), Ok(b)) => {
                let identity = if a.boot_epoch >= b.boot_epoch { a } else { b };
                Ok(OpenedIdentity { identity, format, healed: None, row: row.name })
            }
            (IdentityAction::Heal, Ok(identity), Err(_)) => {
                Ok(OpenedIdentity { identity, format, healed: Some(path_b), row: row.name })
            }
            (IdentityAction::Heal, Err(_), Ok(identity)) => {
                Ok(OpenedIdentity { identity, format, healed: Some(path_a), row: row.name })
            }
            (IdentityAction::NotFormatted, _, _) => Err(IdentityError::Missing { dir }),
            (_, Err(BadCopy::Format(found)), _) => Err(IdentityError::UnknownFormat { path: path_a, found }),
            (_, _, Err(BadCopy::Format(found))) => Err(IdentityError::UnknownFormat { path: path_b, found }),
            (_, Err(a), Err(b)) => Err(IdentityError::BothBad { dir, a: Box::new(a), b: Box::new(b) }),
            (_, Ok(a), Ok(b)) => Err(IdentityError::Disagree { dir, a: Box::new(a), b: Box::new(b) }),
            // The table never refuses a valid copy next to a merely damaged one.
            (_, Ok(_), Err(fault)) | (_, Err(fault), Ok(_)) => {
                Err(IdentityError::BothBad { dir, a: Box::new(fault), b: Box::new(fault) })
            }
        }
    }

    /// Reads the identity, increments its boot epoch and repairs a damaged copy. Both copies are
    /// durable on return. The caller holds the lock of the directory.
    ///
    /// # Errors
    /// [`IdentityError`]. Only after [`IdentityError::Io`] may a copy have been written.
    pub fn open(storage: &dyn Storage, data_dir: &Path) -> Result<OpenedIdentity, IdentityError> {
        let OpenedIdentity { mut identity, format, healed, row } = Self::read(storage, data_dir)?;
        identity.boot_epoch = BootEpoch(identity.boot_epoch.get().saturating_add(1));
        write_both(storage, data_dir, &identity, format)?;
        Ok(OpenedIdentity { identity, format, healed, row })
    }

    /// Gives an open directory [`ENCRYPTED_FORMAT`]. Durable on return. Only one thread may call it at a time.
    #[cfg(feature = "encryption")]
    pub(crate) fn raise_format(&self, storage: &dyn Storage, data_dir: &Path) -> Result<(), IdentityError> {
        write_both(storage, data_dir, self, ENCRYPTED_FORMAT)
    }
}

fn paths(data_dir: &Path) -> [PathBuf; 2] {
    COPIES.map(|copy| data_dir.join("identity").join(copy))
}

/// Reads one copy with its format. An error that does not concern the medium, such as missing permissions, does not
/// mean that the copy is damaged.
fn read_copy(storage: &dyn Storage, path: &Path) -> Result<Result<(Identity, u16), BadCopy>, IdentityError> {
    Ok(match read_whole(storage, path, 4096) {
        Ok(bytes) => Identity::decode_with_format(&bytes),
        Err(error) if error.kind() == ErrorKind::NotFound => Err(BadCopy::Missing),
        Err(error) if matches!(error.kind(), ErrorKind::FileTooLarge | ErrorKind::UnexpectedEof) => {
            Err(NOT_64_BYTES)
        }
        Err(error) if is_refusal(&error) => Err(BadCopy::Unreadable),
        Err(source) => {
            return Err(IdentityError::Io { path: path.to_path_buf(), action: "read", source });
        }
    })
}

fn write_both(
    storage: &dyn Storage,
    data_dir: &Path,
    identity: &Identity,
    format: u16,
) -> Result<(), IdentityError> {
    let failed =
        |path: &Path, source| IdentityError::Io { path: path.to_path_buf(), action: "write", source };
    let dir = data_dir.join("identity");
    create_dir_durably(storage, data_dir, &dir).map_err(|source| failed(&dir, source))?;
    for path in paths(data_dir) {
        replace_file(storage, &path, &identity.encode_as(format)).map_err(|source| failed(&path, source))?;
    }
    Ok(())
}
