//! The manifest of a snapshot: the checkpoint and the list of its segment files.
//!
//! A follower must know which files it needs, and must be able to verify files from any node. So the manifest
//! describes each file by its offsets, its length and its *chains*: the running hashes of the log's history at
//! the start and at the end of the file.
//!
//! | at | size | field              | meaning                                                     |
//! |---:|-----:|--------------------|-------------------------------------------------------------|
//! |  0 |    8 | magic              | `TIDEMANI`                                                  |
//! |  8 |    2 | `format`           | 1; every other value is refused                             |
//! | 10 |    2 | reserved           | zero, enforced                                              |
//! | 12 |    4 | crc32c             | of bytes 16 to the end                                      |
//! | 16 |   16 | `cluster`          | cluster id                                                  |
//! | 32 |    8 | `group`            | the group                                                   |
//! | 40 |    8 | `index`            | last entry contained                                        |
//! | 48 |    8 | `term`             | its term                                                    |
//! | 56 |    4 | `checkpoint_bytes` | length of the checkpoint                                    |
//! | 60 |    4 | `logs`             | how many logs follow                                        |
//! | 64 |   .. | logs, each         | `generation` (8), `partition` (4), `files` (4), the files   |
//! | .. |   56 | files, each        | `base` (8), `end` (8), `length` (8), `chain_start` (8), `chain_end` (8), `sealed` (1), `compacted` (1), zero (6), `digest` (8) |
//! | .. |   .. | checkpoint         | as the engine encodes it                                    |
//!
//! Little-endian. Logs are ascending by id, and the files of a log have no gaps between them. Two
//! replicas that applied the same entry and compacted their logs equally far create the same manifest, byte for
//! byte. It leaves out what differs between replicas: the last durable entry of the raft log, and ranges damaged
//! on one disk. The xxh3-64 of all bytes is the snapshot's digest. raft identifies the snapshot by it.

use bytes::Bytes;
use tidelog_engine::log::compaction::CompactionProgress;
use tidelog_engine::replica::{Checkpoint, EntryId, LogCheckpoint};
use tidelog_engine::segment::digest::Digest;
use tidelog_wire::encode_struct;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{Chain, ClusterId, GroupId, LogId, Offset};
use xxhash_rust::xxh3::xxh3_64;

const MAGIC: [u8; 8] = *b"TIDEMANI";
const FORMAT: u16 = 1;
/// Maximum number of logs in a group.
pub(super) const LOGS_MAX: usize = 1 << 20;
/// Maximum number of files in a log.
const FILES_MAX: usize = 1 << 20;
/// Maximum accepted length of a segment, in bytes.
const SEGMENT_BYTES_MAX: u64 = 16 << 30;

/// The content of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The cluster.
    pub cluster: ClusterId,
    /// The group.
    pub group: GroupId,
    /// The last entry that the snapshot contains.
    pub snapshot: EntryId,
    /// The group's logs that have files, ascending by id.
    pub logs: Vec<LogFiles>,
    /// The encoded checkpoint.
    pub checkpoint: Bytes,
}

/// The files of one log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFiles {
    /// The log.
    pub log: LogId,
    /// Ascending, without gaps.
    pub files: Vec<SegmentFile>,
}

/// One segment file, or the first part of the active segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentFile {
    /// First offset. It is the file's name.
    pub base: Offset,
    /// Offset after its last record.
    pub end: Offset,
    /// Number of its bytes that belong to the snapshot.
    pub length: u64,
    /// Chain before `base`.
    pub chain_start: Chain,
    /// Chain at `end`.
    pub chain_end: Chain,
    /// Whether it ends with a footer.
    pub sealed: bool,
    /// Digest of its frames, if compaction has removed some of its records.
    pub digest: Option<Digest>,
}

encode_struct!(LogFiles { log, files: list FILES_MAX });

/// The 56 bytes of a file, as in the table above.
impl Field for SegmentFile {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&self.base).put(&self.end).put(&self.length);
        out.put(&self.chain_start).put(&self.chain_end).put(&self.sealed);
        out.put(&self.digest.is_some()).bytes(&[0; 6]).put(&self.digest.unwrap_or_default());
    }

    fn read(from: &mut FieldReader<'_>, _: &'static str) -> Result<Self, MalformedField> {
        let base = from.get("base")?;
        let end = from.get("end")?;
        let length = from.get("length")?;
        let chain_start = from.get("chain_start")?;
        let chain_end = from.get("chain_end")?;
        let sealed = from.get("sealed")?;
        let is_compacted = from.get::<bool>("compacted")?;
        from.only("reserved", [0; 6])?;

        let digest = if is_compacted {
            Some(from.get("digest")?)
        } else {
            from.only("digest", Digest::default())?;
            None
        };
        Ok(Self { base, end, length, chain_start, chain_end, sealed, digest })
    }
}

/// The reason why a manifest is unusable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum ManifestFault {
    /// A field does not decode.
    #[error("{0}")]
    Field(#[from] MalformedField),
    /// The checksum does not match.
    #[error("checksum {found:#010x}, expected {expected:#010x}")]
    Checksum { expected: u32, found: u32 },
    /// The manifest has a format that this release does not support.
    #[error("manifest format {found}, this release reads {FORMAT}")]
    UnknownFormat { found: u16 },
    /// The parts of the manifest contradict each other.
    #[error("{0}")]
    Inconsistent(&'static str),
}

/// The hash that identifies a manifest in raft and in staging.
#[must_use]
pub fn digest(manifest: &[u8]) -> u64 {
    xxh3_64(manifest)
}

impl Manifest {
    /// Encodes the manifest.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut body = FieldWriter::new();
        body.put(&self.cluster).put(&self.group).put(&self.snapshot);
        body.put(&u32::try_from(self.checkpoint.len()).unwrap_or(u32::MAX));
        body.list(&self.logs, LOGS_MAX).bytes(&self.checkpoint);
        let mut out = FieldWriter::new();
        out.bytes(&MAGIC).put(&FORMAT).put(&0_u16).put(&crc32c::crc32c(body.as_slice()));
        out.bytes(body.as_slice());
        out.into_bytes().into()
    }

    /// Decodes a manifest. Checks the checksum first, and then that the parts fit together.
    ///
    /// # Errors
    /// [`ManifestFault`].
    pub fn decode(bytes: &Bytes) -> Result<Self, ManifestFault> {
        let mut fields = FieldReader::new(bytes);
        fields.only("magic", MAGIC)?;
        let format: u16 = fields.get("format")?;
        let reserved: u16 = fields.get("reserved")?;
        let expected = fields.get("crc32c")?;
        let found = crc32c::crc32c(fields.left());
        if expected != found {
            return Err(ManifestFault::Checksum { expected, found });
        }
        if format != FORMAT {
            return Err(ManifestFault::UnknownFormat { found: format });
        }

        if reserved != 0_u16 {
            return Err(ManifestFault::Inconsistent("reserved bytes are not zero"));
        }

        let cluster = fields.get("cluster")?;
        let group = fields.get("group")?;
        let snapshot = fields.get("snapshot")?;
        let checkpoint_bytes: u32 = fields.get("checkpoint_bytes")?;
        let logs = fields.list("logs", LOGS_MAX)?;
        if usize::try_from(checkpoint_bytes) != Ok(fields.left().len()) {
            return Err(ManifestFault::Inconsistent("the checkpoint does not have the stated length"));
        }

        let manifest = Self { cluster, group, snapshot, logs, checkpoint: bytes.slice_ref(fields.left()) };
        manifest.check_files()?;
        Ok(manifest)
    }

    /// Decodes the checkpoint and checks that it agrees with the manifest.
    ///
    /// # Errors
    /// [`ManifestFault`].
    pub fn checkpoint(&self) -> Result<Checkpoint, ManifestFault> {
        let checkpoint = Checkpoint::decode(&self.checkpoint)
            .map_err(|_| ManifestFault::Inconsistent("its checkpoint does not decode"))?;
        if checkpoint.group != self.group
            || checkpoint.applied != self.snapshot
            || checkpoint.last_durable != self.snapshot
        {
            return Err(ManifestFault::Inconsistent("its checkpoint belongs to another group or entry"));
        }

        let mut files = self.logs.iter().peekable();
        for log in &checkpoint.logs {
            let held = files.next_if(|files| files.log == log.log);
            check_log(log, held.map_or(&[], |files| &files.files))?;
        }

        match files.next() {
            None => Ok(checkpoint),
            Some(_) => {
                Err(ManifestFault::Inconsistent("it lists files of a log that its checkpoint does not have"))
            }
        }
    }

    /// Total length of all files, in bytes.
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        let files = self.logs.iter().flat_map(|log| &log.files);
        files.map(|file| file.length).fold(0, u64::saturating_add)
    }

    /// Every file, with its log.
    pub fn files(&self) -> impl Iterator<Item = (LogId, SegmentFile)> + '_ {
        self.logs.iter().flat_map(|log| log.files.iter().map(|file| (log.log, *file)))
    }

    fn check_files(&self) -> Result<(), ManifestFault> {
        if !self.logs.is_sorted_by(|one, next| one.log < next.log) {
            return Err(ManifestFault::Inconsistent("its logs are not in ascending order"));
        }
        for log in &self.logs {
            let Some((last, before)) = log.files.split_last() else {
                return Err(ManifestFault::Inconsistent("it lists a log without files"));
            };
            let sane =
                |file: &SegmentFile| file.base < file.end && (80..=SEGMENT_BYTES_MAX).contains(&file.length);
            if !sane(last) || !before.iter().all(|file| sane(file) && file.sealed) {
                return Err(ManifestFault::Inconsistent("a file has an invalid length, or is not sealed"));
            }

            let joined =
                log.files.is_sorted_by(|one, next| one.end == next.base && one.chain_end == next.chain_start);
            if !joined {
                return Err(ManifestFault::Inconsistent("there is a gap between the files of a log"));
            }
        }
        Ok(())
    }
}

/// Checks that the files of a log match the log's state in the checkpoint.
fn check_log(log: &LogCheckpoint, files: &[SegmentFile]) -> Result<(), ManifestFault> {
    let state = &log.state;
    let has_active = state.active_position.get() > 0;
    if !log.damage.is_empty() || log.compacted != CompactionProgress::default() {
        return Err(ManifestFault::Inconsistent("its checkpoint has facts about one disk"));
    }

    let Some(last) = files.last() else {
        let empty = state.start == state.end && !has_active;
        return if empty {
            Ok(())
        } else {
            Err(ManifestFault::Inconsistent("the files of a log are missing"))
        };
    };

    let reaches = last.end == state.end && last.chain_end == state.chain;
    let begins = files.first().is_some_and(|first| first.base <= state.start);
    let active = if has_active {
        !last.sealed && last.base == state.active_base && last.length == state.active_position.get()
    } else {
        last.sealed
    };

    if reaches && begins && active {
        Ok(())
    } else {
        Err(ManifestFault::Inconsistent("the files of a log do not match its state"))
    }
}
