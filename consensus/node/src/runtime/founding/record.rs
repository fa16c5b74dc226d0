//! A node may crash while it founds its cluster, and must not begin twice. So the file `DATA/founding`
//! records how far this directory has come.
//!
//! 1. `Empty` is durable before the node answers anybody.
//! 2. `Chosen` is durable before the raft log names the first replica, and before another node sees the
//!    *genesis*, which is the first metadata of the cluster. A start that finds `Chosen` repeats the
//!    remaining steps.
//! 3. `Begun` is durable before that replica runs. So a replica that has voted never begins again.
//!
//! A node that joins removes the file before its first replica runs. A damaged file, or the file of another
//! *incarnation* (the random id that a directory gets when it is formatted), counts as missing. That is safe:
//! a directory without replicas then gets a new incarnation.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use raft::eraftpb::HardState;
use tidelog_consensus::raft_log::{GroupWrite, RaftLog, RaftLogError};
use tidelog_engine::replica::{CheckpointError, Engine};
use tidelog_engine::storage::{is_gone, read_whole, replace_file};
use tidelog_state::checkpoint::founded_checkpoint;
use tidelog_wire::codes::Coded;
use tidelog_wire::encode_enum;
use tidelog_wire::fields::{FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{GroupId, Incarnation, ReplicaId};

use super::rule::Genesis;

const NAME: &str = "founding";
const FORMAT: u16 = 1;
const FILE_BYTES_MAX: u64 = 16 << 20;

encode_enum! {
    /// How far a data directory has come in the founding of its cluster.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub(in crate::runtime) enum Stage {
        /// The directory has never had a replica.
        1 = Empty,
        /// It will begin with this genesis. No replica has run.
        2 = Chosen(genesis: Genesis),
        /// It has begun with this genesis.
        3 = Begun(genesis: Genesis),
        /// It has never had a replica, and another machine runs its node.
        4 = Duplicate,
    }
}

/// Why a step of the founding is not durable. It can be repeated.
#[derive(Debug, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the message explains the fields")]
pub enum FoundingError {
    /// The file cannot be read or written.
    #[error("E1285 {path}: cannot {action}: {source}: check the disk and the permissions")]
    File { path: PathBuf, action: &'static str, source: io::Error },
    /// The raft log cannot name the replica.
    #[error(transparent)]
    RaftLog(#[from] RaftLogError),
    /// The first checkpoint cannot be written.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
}

/// The file: 25 bytes, little-endian, then the genesis if the stage is 2 or 3.
///
/// | at | size | field         | meaning                                     |
/// |---:|-----:|---------------|---------------------------------------------|
/// |  0 |    4 | `crc32c`      | of everything after it                      |
/// |  4 |    2 | `format`      | 1; any other value counts as a missing file |
/// |  6 |    2 | reserved      | zero, enforced                              |
/// |  8 |   16 | `incarnation` | of the directory that wrote the file        |
/// | 24 |    1 | `stage`       | 1: empty; 2: chosen; 3: begun; 4: duplicate |
#[derive(Debug, PartialEq, Eq)]
struct FoundingRecord {
    incarnation: Incarnation,
    stage: Stage,
}

impl FoundingRecord {
    fn to_bytes(&self) -> Vec<u8> {
        let mut out = FieldWriter::new();
        out.put(&FORMAT).put(&0_u16).put(&self.incarnation).put(&self.stage);
        [crc32c::crc32c(out.as_slice()).to_le_bytes().as_slice(), out.as_slice()].concat()
    }

    fn from_bytes(bytes: &[u8]) -> Result<Self, MalformedField> {
        let mut from = FieldReader::new(bytes);
        if from.get::<u32>("crc32c")? != crc32c::crc32c(from.left()) {
            return Err(MalformedField { field: "crc32c", problem: "does not match" });
        }
        from.only("format", FORMAT)?;
        from.only("reserved", 0_u16)?;
        let record = Self { incarnation: from.get("incarnation")?, stage: from.get("stage")? };
        from.end().map(|()| record)
    }
}

/// Whether the bytes after the head of a file, or an answer with the same fields, decode.
#[cfg(any(test, feature = "fuzzing"))]
pub(in crate::runtime) fn decodes(bytes: &[u8]) -> bool {
    use tidelog_wire::fields::Field as _;
    Stage::from_bytes(bytes).is_ok() | super::rule::Standing::from_bytes(bytes).is_ok()
}

fn failed(engine: &Engine, action: &'static str, source: io::Error) -> FoundingError {
    FoundingError::File { path: engine.dir().join(NAME), action, source }
}

/// The stage of this incarnation, if the file has one.
pub(in crate::runtime) fn read(engine: &Engine) -> Result<Option<Stage>, FoundingError> {
    let bytes = match read_whole(engine.storage().as_ref(), &engine.dir().join(NAME), FILE_BYTES_MAX) {
        Ok(bytes) => bytes,
        Err(error) if is_gone(&error) || error.kind() == ErrorKind::FileTooLarge => return Ok(None),
        Err(source) => return Err(failed(engine, "read it", source)),
    };
    // A killed process may have left the file without the sync of its name.
    engine.storage().sync_dir(engine.dir()).map_err(|source| failed(engine, "sync it", source))?;
    let record = FoundingRecord::from_bytes(&bytes).ok();
    Ok(record.filter(|record| record.incarnation == engine.identity().incarnation).map(|record| record.stage))
}

/// Replaces the file. Durable on return.
pub(in crate::runtime) fn write(engine: &Engine, stage: Stage) -> Result<(), FoundingError> {
    let bytes = FoundingRecord { incarnation: engine.identity().incarnation, stage }.to_bytes();
    let written = replace_file(engine.storage().as_ref(), &engine.dir().join(NAME), &bytes);
    written.map_err(|source| failed(engine, "write it", source))
}

/// Removes the file. Durable on return.
pub(in crate::runtime) fn forget(engine: &Engine) -> Result<(), FoundingError> {
    let removed = match engine.storage().remove(&engine.dir().join(NAME)) {
        Err(error) if !is_gone(&error) => Err(error),
        Ok(()) | Err(_) => engine.storage().sync_dir(engine.dir()),
    };
    removed.map_err(|source| failed(engine, "remove it", source))
}

/// Whether the directory certainly has no replica, no checkpoint and no log. A new cluster would delete logs
/// that its catalogue does not have.
pub(super) fn has_no_data(engine: &Engine, raft_log: &dyn RaftLog) -> bool {
    let has_no_logs = match engine.storage().list(&engine.dir().join("logs")) {
        Ok(entries) => entries.iter().all(|entry| entry.name.parse::<u64>().is_err()),
        Err(error) => is_gone(&error),
    };
    let has_no_checkpoints = engine.groups_with_checkpoints().is_ok_and(|groups| groups.is_empty());
    has_no_logs && has_no_checkpoints && raft_log.groups().is_empty()
}

/// Writes this node's first replica of the meta group, and returns its id. The replica must not run yet. Its
/// catalogue lists the other replicas, which the node then starts as those of any new group.
pub(in crate::runtime) fn take(
    engine: &Engine,
    raft_log: &dyn RaftLog,
    genesis: &Genesis,
) -> Result<ReplicaId, FoundingError> {
    let group = GroupId::META;
    let first = founded_checkpoint(genesis.founders.keys().copied(), genesis.catalogue.to_vec());
    let own = first.members.replica_on(engine.identity().node).unwrap_or_default();
    write(engine, Stage::Chosen(genesis.clone()))?;

    // A start with a flag ignores the file, and may have run the replica since.
    let log = raft_log.load(group)?;
    let is_untouched = log.span.is_none() && log.hard_state == HardState::default() && log.install.is_none();
    if is_untouched && log.replica.is_none_or(|replica| replica == own) {
        raft_log.write(&[GroupWrite { clear: true, replica: Some(own), ..GroupWrite::new(group) }], true)?;
        if engine.load_checkpoint(group)?.is_none() {
            engine.write_checkpoint(&first)?;
        }
    }

    write(engine, Stage::Begun(genesis.clone()))?;
    Ok(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_bytes_of_the_founding_record_never_change() {
        let golden = include_bytes!("../../../testdata/format-1/founding.bin");
        let record = FoundingRecord { incarnation: Incarnation(0x0102), stage: Stage::Empty };
        assert_eq!(record.to_bytes(), golden);
        assert_eq!(FoundingRecord::from_bytes(golden), Ok(record));
        for at in 0..golden.len() {
            let mut damaged = golden.to_vec();
            damaged[at] ^= 1;
            assert!(FoundingRecord::from_bytes(&damaged).is_err(), "byte {at}");
        }
    }
}
