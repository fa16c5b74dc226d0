//! The regular scrubs verify each *part* of a node's data (a segment, or the checkpoints and raft log of a
//! raft group) once per interval. This module stores their progress in `DATA/scrubs`.
//!
//! A node that restarts every day would otherwise verify the same segments again and again. The file is
//! replaced as a whole every few minutes. If it is lost or damaged, only the progress is lost: the parts
//! count as new, and each is verified within the next interval.
//!
//! For each part, the file has the time since its last verification, and not the time of day of that
//! verification. So a clock that jumps while the node runs changes nothing, and a clock that is wrong at a
//! start only makes the scrubs earlier or later.
//!
//! Not here: what the ages are for (`super::schedule`).

use std::io;
use std::path::Path;
use std::time::Duration;

use tidelog_engine::storage::{Storage, read_whole, replace_file};
use tidelog_wire::fields::{FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{Generation, GroupId, LogId, Offset, Partition, TimestampMs};

use super::schedule::Part;

/// Most parts in the file. More segments than that only lose their progress at a restart.
const PARTS_MAX: usize = 1 << 20;
const HEAD_BYTES: usize = 20;
const PART_BYTES: usize = 28;
const FORMAT: u16 = 1;
/// The kinds of parts.
const SEGMENT: u16 = 1;
const GROUP: u16 = 2;

/// Head of the file: 20 bytes, little-endian, then the parts.
///
/// | at | size | field        | meaning                                               |
/// |---:|-----:|--------------|-------------------------------------------------------|
/// |  0 |    4 | `crc32c`     | of everything after it                                |
/// |  4 |    2 | `format`     | 1; any other value counts as a lost file              |
/// |  6 |    2 | reserved     | zero, enforced                                        |
/// |  8 |    8 | `written_at` | time of day in ms since 1970                          |
/// | 16 |    4 | `count`      | number of parts                                       |
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) written_at: TimestampMs,
    /// Each part, and how long ago it was verified when the file was written.
    pub(super) parts: Vec<(Part, Duration)>,
}

/// A part: 28 bytes, little-endian.
///
/// | at | size | field       | meaning                                                      |
/// |---:|-----:|-------------|--------------------------------------------------------------|
/// |  0 |    8 | `owner`     | generation of the segment's log, or the group                |
/// |  8 |    8 | `base`      | base offset of the segment; 0 for a group                    |
/// | 16 |    4 | `partition` | partition of the segment's log; 0 for a group                |
/// | 20 |    4 | `age`       | seconds since the last verification                          |
/// | 24 |    2 | `kind`      | 1: a segment; 2: the checkpoints and the raft log of a group |
/// | 26 |    2 | reserved    | zero, enforced                                               |
struct PartFields;

impl PartFields {
    fn encode(out: &mut FieldWriter, part: Part, age: Duration) {
        let (owner, base, partition, kind) = match part {
            Part::Segment(log, base) => (log.generation.get(), base, log.partition, SEGMENT),
            Part::Group(group) => (group.get(), Offset::ZERO, Partition(0), GROUP),
        };
        let age = u32::try_from(age.as_secs()).unwrap_or(u32::MAX);
        out.put(&owner).put(&base).put(&partition).put(&age).put(&kind).put(&0_u16);
    }

    fn decode(from: &mut FieldReader<'_>) -> Result<(Part, Duration), MalformedField> {
        let owner = from.get::<u64>("owner")?;
        let base = from.get("base")?;
        let partition = from.get("partition")?;
        let age = from.get::<u32>("age")?;
        let kind = from.get::<u16>("kind")?;
        from.only("reserved", 0_u16)?;

        let part = match kind {
            SEGMENT => Part::Segment(LogId { generation: Generation(owner), partition }, base),
            GROUP => Part::Group(GroupId(owner)),
            _ => return Err(MalformedField { field: "kind", problem: "unknown" }),
        };
        Ok((part, Duration::from_secs(age.into())))
    }
}

impl Progress {
    fn encode(&self) -> Vec<u8> {
        let parts = self.parts.get(..PARTS_MAX).unwrap_or(&self.parts);
        let count = u32::try_from(parts.len()).unwrap_or(u32::MAX);
        let mut out = FieldWriter::new();
        out.put(&FORMAT).put(&0_u16).put(&self.written_at).put(&count);
        parts.iter().for_each(|&(part, age)| PartFields::encode(&mut out, part, age));
        let fields = out.into_bytes();
        [crc32c::crc32c(&fields).to_le_bytes().as_slice(), &fields].concat()
    }

    fn decode(bytes: &[u8]) -> Result<Self, MalformedField> {
        let mut from = FieldReader::new(bytes);
        if from.get::<u32>("crc32c")? != crc32c::crc32c(from.left()) {
            return Err(MalformedField { field: "crc32c", problem: "does not match" });
        }

        from.only("format", FORMAT)?;
        from.only("reserved", 0_u16)?;
        let written_at = from.get("written_at")?;
        let count: u32 = from.get("count")?;
        if from.left().len() != usize::try_from(count).unwrap_or(usize::MAX).saturating_mul(PART_BYTES) {
            return Err(MalformedField { field: "count", problem: "does not match the length" });
        }

        let parts = (0..count).map(|_| PartFields::decode(&mut from)).collect::<Result<_, _>>()?;
        Ok(Self { written_at, parts })
    }

    /// Reads the file in the data directory. `None` if there is none, or if it is not valid.
    pub(super) fn load(storage: &dyn Storage, data: &Path) -> Option<Self> {
        let bytes_max = PARTS_MAX.saturating_mul(PART_BYTES).saturating_add(HEAD_BYTES);
        let bytes = read_whole(storage, &data.join("scrubs"), u64::try_from(bytes_max).ok()?).ok()?;
        Self::decode(&bytes)
            .inspect_err(|fault| tracing::info!("the progress of the scrubs is lost: {fault}"))
            .ok()
    }

    /// Replaces the file in the data directory.
    pub(super) fn save(&self, storage: &dyn Storage, data: &Path) -> io::Result<()> {
        replace_file(storage, &data.join("scrubs"), &self.encode())
    }

    /// How long ago each part was verified, if it is `now`.
    pub(super) fn ages(self, now: TimestampMs) -> impl Iterator<Item = (Part, Duration)> {
        let since = now.get().saturating_sub(self.written_at.get());
        let since = Duration::from_millis(u64::try_from(since).unwrap_or(0));
        self.parts.into_iter().map(move |(part, age)| (part, age.saturating_add(since)))
    }
}

#[cfg(test)]
mod tests {
    use tidelog_engine::storage::sim_disk::SimDisk;

    use super::*;

    fn progress() -> Progress {
        let log = LogId { generation: Generation(7), partition: Partition(2) };
        let parts = vec![
            (Part::Segment(log, Offset(4096)), Duration::from_secs(86_400)),
            (Part::Group(GroupId(3)), Duration::from_secs(60)),
        ];
        Progress { written_at: TimestampMs(1_700_000_000_000), parts }
    }

    #[test]
    fn format_1_bytes_never_change() {
        let bytes = include_bytes!("../../../testdata/format-1/scrubs.bin");
        assert_eq!(progress().encode(), bytes);
        assert_eq!(Progress::decode(bytes), Ok(progress()));
        assert_eq!(bytes.len(), HEAD_BYTES + 2 * PART_BYTES);
    }

    #[test]
    fn a_damaged_file_counts_as_lost() {
        let disk = SimDisk::new(1);
        let storage = disk.storage();
        let data = Path::new("/data");
        storage.create_dir(data).unwrap();
        assert_eq!(Progress::load(storage.as_ref(), data), None);

        progress().save(storage.as_ref(), data).unwrap();
        assert_eq!(Progress::load(storage.as_ref(), data), Some(progress()));
        let bytes = progress().encode();
        for end in 0..bytes.len() {
            assert!(Progress::decode(&bytes[..end]).is_err(), "the first {end} bytes");
            let mut changed = bytes.clone();
            changed[end] ^= 4;
            assert!(Progress::decode(&changed).is_err(), "byte {end} changed");
        }
    }

    /// A clock that was ahead when the file was written makes no part younger than it was.
    #[test]
    fn ages_continue_while_the_node_is_down() {
        let ages =
            |ms: i64| progress().ages(TimestampMs(ms)).map(|(_, age)| age.as_secs()).collect::<Vec<_>>();
        assert_eq!(ages(1_700_000_100_000), [86_500, 160]);
        assert_eq!(ages(0), [86_400, 60]);
    }
}
