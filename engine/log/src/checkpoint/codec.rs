//! Encodes and decodes a checkpoint file, in format 1.
//!
//! A replica restarts from its checkpoint, so it must recognize a file that is damaged or that a newer
//! release wrote. The file therefore states its format and its length, and ends with a checksum.
//!
//! | at      | size | field      | meaning                                              |
//! |--------:|-----:|------------|------------------------------------------------------|
//! |       0 |    8 | magic      | `TIDECKPT`                                           |
//! |       8 |    2 | `format`   | 1; a reader refuses every value it does not know     |
//! |      10 |    2 | reserved   | zero, enforced                                       |
//! |      12 |    8 | `body_len` | bytes of the body; the file is 24 longer             |
//! |      20 |   .. | `body`     | its tables are in `docs/formats/checkpoint.md`       |
//! | end - 4 |    4 | crc32c     | of everything before it                              |

use bytes::Bytes;
use tidelog_wire::encode_struct;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::lengths::wide;

use super::{Checkpoint, EntryId, LogCheckpoint, LogConfig, LogState, Members};
use crate::log::compaction::CompactionProgress;

/// The checkpoint format that this version writes, and the only one that it reads.
pub const FORMAT: u16 = 1;

/// Limit for the size of a checkpoint file.
pub const CHECKPOINT_BYTES_MAX: u64 = 1 << 30;

const MAGIC: [u8; 8] = *b"TIDECKPT";
const HEAD_BYTES: usize = 20;
const CRC_BYTES: usize = 4;
/// Only the size of the file limits its lists.
const ANY: usize = usize::MAX;

encode_struct! {
    EntryId { index, term }
    LogConfig { segment_bytes, epoch_base }
    LogState { start, end, active_base, active_position, chain, append_time, epochs: list ANY }
    Members {
        voters: list ANY,
        outgoing: list ANY,
        learners: list ANY,
        learners_next: list ANY,
        replicas: list ANY,
    }
}

/// Why bytes are not a valid checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum CheckpointFault {
    /// Too short, or the magic bytes are missing.
    #[error("the magic bytes of a checkpoint are missing")]
    NotACheckpoint,
    /// A format that this version does not know.
    #[error("format is {found}, this version reads {FORMAT}")]
    UnknownFormat { found: u16 },
    /// The stated length is not the actual length.
    #[error("{found} bytes long, its header states {expected}")]
    Length { expected: u64, found: u64 },
    /// The checksum does not match.
    #[error("checksum {found:#010x}, expected {expected:#010x}")]
    Checksum { expected: u32, found: u32 },
    /// The checksum matches, but a field is invalid or a reserved byte is not zero.
    #[error("{0}, although the checksum matches")]
    Field(#[from] MalformedField),
    /// The file cannot be read because of a disk error. `errno` is the operating system's number for it.
    #[error("it cannot be read: {}", errno.map_or_else(|| (*kind).into(), std::io::Error::from_raw_os_error))]
    Unreadable { kind: std::io::ErrorKind, errno: Option<i32> },
    /// A valid checkpoint, but of another raft group or entry than its file name states.
    #[error("its content does not match its file name")]
    Misplaced,
}

impl Checkpoint {
    /// Encodes the checkpoint file.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut body = FieldWriter::new();
        body.put(&self.group).put(&self.applied).put(&self.last_durable);
        body.put(&self.apply_version).bytes(&[0; 6]).put(&self.members).list(&self.logs, ANY);
        body.put(&u32::try_from(self.state.len()).unwrap_or(u32::MAX)).bytes(&self.state);
        let body = body.into_bytes();
        let mut out = FieldWriter::new();
        out.bytes(&MAGIC).put(&FORMAT).put(&0_u16).put(&wide(body.len())).bytes(&body);
        out.put(&crc32c::crc32c(out.as_slice()));
        out.into_bytes().into()
    }

    /// Decodes a checkpoint. Verifies the checksum before it uses any other field.
    ///
    /// # Errors
    /// [`CheckpointFault`]: why the bytes are not a valid checkpoint.
    pub fn decode(bytes: &Bytes) -> Result<Self, CheckpointFault> {
        let parts = bytes.split_last_chunk::<CRC_BYTES>().filter(|(checked, _)| checked.len() >= HEAD_BYTES);
        let (checked, crc) = parts.ok_or(CheckpointFault::NotACheckpoint)?;
        let mut fields = FieldReader::new(checked);
        fields.only("magic", MAGIC).map_err(|_| CheckpointFault::NotACheckpoint)?;

        let format: u16 = fields.get("format")?;
        let reserved: u16 = fields.get("reserved")?;
        let expected = fields.get::<u64>("body_len")?.saturating_add(wide(HEAD_BYTES + CRC_BYTES));
        let found = wide(bytes.len());
        if format == FORMAT && expected != found {
            return Err(CheckpointFault::Length { expected, found });
        }

        // Every format ends with a checksum over everything before it. Verified first, so that a
        // flipped bit is not mistaken for a newer release.
        let expected = u32::from_le_bytes(*crc);
        let found = crc32c::crc32c(checked);
        if expected != found {
            return Err(CheckpointFault::Checksum { expected, found });
        }
        if format != FORMAT {
            return Err(CheckpointFault::UnknownFormat { found: format });
        }

        let group = fields.get("group")?;
        let applied = fields.get("applied")?;
        let last_durable = fields.get("last_durable")?;
        let apply_version = fields.get("apply_version")?;
        if (reserved, fields.get::<[u8; 6]>("reserved")?) != (0, [0; 6]) {
            return Err(MalformedField { field: "reserved", problem: "not zero" }.into());
        }

        let members = fields.get("members")?;
        let logs = fields.list::<LogCheckpoint>("logs", ANY)?;
        if !logs.is_sorted_by(|before, after| before.log < after.log) {
            return Err(MalformedField { field: "logs", problem: "not in ascending order" }.into());
        }

        let state_len = usize::try_from(fields.get::<u32>("state")?).unwrap_or(usize::MAX);
        let state = Bytes::copy_from_slice(fields.bytes("state", state_len)?);
        fields.end()?;
        Ok(Self { group, applied, last_durable, apply_version, members, logs, state })
    }
}

impl Field for LogCheckpoint {
    fn write(&self, out: &mut FieldWriter) {
        let is_compacted = self.compacted != CompactionProgress::default();
        out.put(&self.log).put(&self.closed).put(&is_compacted).bytes(&[0; 2]);
        out.put(&self.config).bytes(&[0; 4]);
        out.put(&self.state).list(&self.damage, ANY).put(&self.producers);
        if is_compacted {
            out.put(&self.compacted);
        }
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let log = from.get("log")?;
        let closed = from.get("closed")?;
        let is_compacted = from.get("compacted")?;
        from.only("reserved", [0; 2])?;

        let config = from.get("config")?;
        from.only("reserved", [0; 4])?;
        let state = from.get("state")?;
        let damage = from.list("damage", ANY)?;
        let producers = from.get("producers")?;
        let compacted = if is_compacted { from.get("compacted")? } else { CompactionProgress::default() };
        let known = Self { log, config, state, producers, damage, compacted, closed };
        let checked =
            known.check().map_err(|_| MalformedField { field, problem: "offsets in a wrong order" });
        checked.map(|()| known)
    }
}
