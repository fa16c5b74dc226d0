//! The content of a raft entry: a [`Command`], in a format that stays readable across releases.
//!
//! An entry has two byte strings. `context` is small; every component on the entry's way reads it.
//! `data` is the payload. For a record batch, `data` is the batch exactly as the client sent it,
//! which saves copies and checks. Every other command has its fields in `data`.
//!
//! Entries are persisted, and other releases read them. So every entry begins with a version,
//! numbers are little-endian, lengths are checked before anything is allocated, and no byte may
//! follow the last field. Golden bytes in `testdata/format-1/entry` pin the format. An unknown
//! version or kind is an **error that stops apply**: skipping the entry would make this replica
//! diverge from the others.
//!
//! Not here: the effect of a command ([`crate::apply`]) and its result ([`crate::outcome`]).

mod access;
mod change;
mod consumers;
mod ends;
mod error;
mod meta;
mod record;
pub mod settings;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType};
use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_wire::encode_struct;
use tidelog_wire::fields::{FieldReader, FieldWriter, ITEMS_MAX};
pub use tidelog_wire::fields::{MalformedField, TEXT_BYTES_MAX};
use tidelog_wire::ids::{Chain, Generation, GroupId, LogId, Offset, RaftIndex, Term, TimestampMs};

pub use access::AccessChange;
pub use change::ChannelChange;
pub use consumers::{CommittedOffset, ConsumerCommand, ConsumerOffset, METADATA_BYTES_MAX};
pub(crate) use ends::weight;
pub use ends::{Beginning, CURSORS_CONTINUED_MAX, ClosedLogs, ContinuedLog, Ends, LogEnd, RestoredLog};
pub use error::EntryError;
pub use meta::{MEMBERS_MAX, MetaCommand, NewChannel, Replication, Want};
pub use record::NodeRecord;
pub use settings::{Setting, Settings};

/// Version of the entry format that this release writes, and the only one it reads.
pub const ENTRY_VERSION: u16 = 1;
/// Maximum number of logs in one `OpenLogs`, of generations in one `CloseLogs` or report, and of
/// channels in one creation or deletion.
pub const LOGS_PER_ENTRY_MAX: usize = ITEMS_MAX;

/// Kind of an append, whose batch is not copied.
const APPEND: u8 = 1;
/// Kind of the end of a segment. Its neighbours change consumer groups.
const END_SEGMENT: u8 = 13;
/// Kind of the opening of restored logs.
const RESTORE_LOGS: u8 = 14;
/// Kind of the removal of records that the archive has. The numbers before it belong to the catalogue.
const SET_LOCAL_START: u8 = 64;
const COMPACT: u8 = 65;
const COPY_COMPACTED: u8 = 66;
const SKIP_ARCHIVE: u8 = 67;
const CHECKPOINT: u8 = 68;
/// Kind of a copied batch, which is not copied in memory.
const COPY: u8 = 15;
/// Kind of the batch with which a forgotten producer resumes.
const RESUME: u8 = 80;

/// A command that a group replicates and then applies.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the comments of the commands explain the fields")]
pub enum Command {
    /// Appends one record batch to a log, exactly as the client sent it. `append_time` is the
    /// leader's clock at the proposal. Apply checks the generation of the log, and raises the time
    /// to the log's last append time if it is lower. Data groups only.
    Append { log: LogId, append_time: TimestampMs, batch: Bytes },
    /// As `Append`, for the oldest batch that its producer still waits for. If the log may have forgotten
    /// the producer, the batch may begin at any sequence. `inherited`: the producer may have written to
    /// an earlier log of this name, see [`Catalogue::inherits`](crate::apply::Catalogue::inherits). Data
    /// groups only.
    Resume { log: LogId, append_time: TimestampMs, inherited: bool, batch: Bytes },
    /// Appends a batch of another log with the same history, if the log ends at `base` with `chain`.
    /// So a repeated or misplaced copy changes nothing. The batch keeps the sequence numbers of its
    /// producer, but this log does not learn them. It gets leader epoch 0, below that of every new record. If compaction has removed records of the batch in the
    /// other log, `after` is the chain behind it there. Data groups only.
    Copy {
        log: LogId,
        append_time: TimestampMs,
        base: Offset,
        chain: Chain,
        after: Option<Chain>,
        batch: Bytes,
    },
    /// Opens logs that the catalogue placed on this group, at most [`LOGS_PER_ENTRY_MAX`]. Logs
    /// that are already open do not change. Data groups only.
    OpenLogs { logs: Vec<OpenLog> },
    /// As `OpenLogs`, for logs that continue the name's previous generation. Data groups only.
    ContinueLogs { logs: Vec<ContinuedLog> },
    /// As `OpenLogs`, for logs whose records are copied from elsewhere. Data groups only.
    RestoreLogs { logs: Vec<RestoredLog> },
    /// Closes all logs of these generations permanently, at most [`LOGS_PER_ENTRY_MAX`]. Data
    /// groups only.
    CloseLogs { generations: Vec<Generation> },
    /// Raises the start of a log, at most to its end. The log start never falls. The archive removes
    /// its records below `start`, also those before a gap. Data groups only.
    SetLogStart { log: LogId, start: Offset },
    /// Removes the records below `start` from the nodes. The archive has them, and the log start does not
    /// change. Data groups only.
    SetLocalStart { log: LogId, start: Offset },
    /// Raises the start of a log beyond records that are not archived. The archive keeps its older
    /// records, so it has a gap. Data groups only.
    SkipArchive { log: LogId, start: Offset },
    /// Has every replica keep only the last record of each key, up to this goal. A lower goal changes nothing.
    /// Data groups only.
    Compact { log: LogId, goal: CompactionGoal },
    /// Ends the active segment of a log if it begins at `base`, so that it can be removed as a whole
    /// later. Data groups only.
    EndSegment { log: LogId, base: Offset },
    /// Changes nothing, but has every replica take a checkpoint. Data groups only.
    Checkpoint,
    /// Removes idempotent producers whose last append is older than `before`. This is in the log's
    /// own time, which comes from append times and not from a clock. Data groups only.
    ExpireProducers { log: LogId, before: TimestampMs },
    /// Sets a cursor: a named position in a log, at most its end. Replaces an earlier cursor of the
    /// same name. The rules of channel names apply. Data groups only.
    SetCursor { log: LogId, name: String, offset: Offset },
    /// Deletes a cursor. A missing cursor is not an error. Data groups only.
    DeleteCursor { log: LogId, name: String },
    /// Changes the consumer groups whose offsets this group stores. Data groups only.
    Consumers(ConsumerCommand),
    /// Raises the group's apply version for all later entries. The nodes of all members must
    /// support it. It never decreases. All groups.
    RaiseApplyVersion { version: u16 },
    /// Changes the catalogue. Meta group only.
    Meta(MetaCommand),
}

impl Command {
    /// The batch that this command appends, if any, and its log.
    #[must_use]
    pub const fn batch(&self) -> Option<(LogId, &Bytes)> {
        if let Self::Append { log, batch, .. }
        | Self::Resume { log, batch, .. }
        | Self::Copy { log, batch, .. } = self
        {
            return Some((*log, batch));
        }
        None
    }

    /// The apply version that introduced this command. A release that supports only older versions
    /// cannot read it.
    #[must_use]
    pub fn since(&self) -> u16 {
        match self {
            Self::SkipArchive { .. } | Self::Checkpoint => 7,
            Self::Compact { .. } | Self::Copy { after: Some(_), .. } => 6,
            Self::Copy { .. } | Self::RestoreLogs { .. } | Self::SetLocalStart { .. } => 5,
            Self::EndSegment { .. } => 4,
            Self::ContinueLogs { .. } | Self::Consumers(_) => 3,
            Self::SetCursor { .. } | Self::DeleteCursor { .. } => 2,
            Self::Meta(command) => command.since(),
            Self::Append { .. }
            | Self::Resume { .. }
            | Self::OpenLogs { .. }
            | Self::CloseLogs { .. }
            | Self::SetLogStart { .. }
            | Self::ExpireProducers { .. }
            | Self::RaiseApplyVersion { .. } => 1,
        }
    }
}

/// A log to open, with its fixed settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenLog {
    /// The log.
    pub log: LogId,
    /// Size at which a segment is sealed.
    pub segment_bytes: u64,
    /// Added to the raft term to form the leader epoch. The sum is above every leader epoch of the
    /// name's previous generation.
    pub epoch_base: i32,
}

encode_struct!(OpenLog { log, segment_bytes, epoch_base });

/// Encodes `command` into the `context` and `data` of a raft entry.
///
/// Every context begins with:
///
/// | at | size | field     | meaning                                              |
/// |---:|-----:|-----------|------------------------------------------------------|
/// |  0 |    2 | `version` | 1; a reader refuses every value it does not know     |
/// |  2 |    1 | `kind`    | which command                                        |
/// |  3 |    1 | reserved  | zero, enforced                                       |
///
/// An append (kind 1) has three more fields in its context. Its `data` is the batch:
///
/// | at | size | field         | meaning                                          |
/// |---:|-----:|---------------|--------------------------------------------------|
/// |  4 |    8 | `generation`  | of the log                                       |
/// | 12 |    4 | `partition`   | of the log                                       |
/// | 16 |    8 | `append_time` | the leader's, in ms since 1970                   |
///
/// A resumption (kind 80) has the same fields, and then one byte, 1 if the producer is inherited and
/// otherwise 0. A copy (kinds 15 and 66) has the same fields as an append, and then:
///
/// | at | size | field         | meaning                                          |
/// |---:|-----:|---------------|--------------------------------------------------|
/// | 24 |    8 | `base`        | the offset at which the log must end             |
/// | 32 |    8 | `chain`       | its chain there                                  |
/// | 40 |    8 | `after`       | only in kind 66: the chain after the batch, from which compaction has removed records |
///
/// The context of every other command ends there, and `data` has the fields one after the other.
/// `log` is generation (8) and partition (4). A text is its length (2) and its UTF-8 bytes. A list
/// is its length (4) and its items. An optional value is one byte, 0 or 1, and the value if that
/// byte is 1:
///
/// | kind | command           | fields                                                               |
/// |-----:|-------------------|----------------------------------------------------------------------|
/// |    2 | `OpenLogs`        | list of: log, segment bytes (8), epoch base (4)                      |
/// |    3 | `CloseLogs`       | list of: generation (8)                                              |
/// |    4 | `SetLogStart`     | log, start (8)                                                       |
/// |    5 | `ExpireProducers` | log, before (8)                                                      |
/// |    6 | `SetCursor`       | log, text name, offset (8)                                           |
/// |    7 | `DeleteCursor`    | log, text name                                                       |
/// |    8 | `RaiseApplyVersion` | version (2)                                                        |
/// |    9 | `ContinueLogs`    | list of: log, segment bytes (8), epoch base (4), end                 |
/// |   10 | `Commit`          | text name, group epoch (4), list set of: log, offset (8), leader epoch (4; -1 is none), text metadata; list remove of: log |
/// |   11 | `Delete`          | list of: text name                                                   |
/// |   12 | `Age`             | hour (8), hours kept (4), list active of: text name                  |
/// |   13 | `EndSegment`      | log, base (8)                                                        |
/// |   14 | `RestoreLogs`     | list of: log, segment bytes (8), epoch base (4), offset (8), chain (8) |
/// |   16 | `RegisterNode`    | node record: node (8), incarnation (16), boot epoch (8), session (8), texts: native, optional kafka, admin, peer, version; apply version max (2) |
/// |   17 | `CreateChannels`  | list of: text name, uuid (16), partitions (4), optional replicas (4), segment bytes (8) |
/// |   18 | `ReportLogs`      | group (8), list opened of: generation (8), list closed of: generation (8), last epoch (4) |
/// |   19 | `DeleteChannels`  | list of: generation (8)                                              |
/// |   20 | `ReportMembers`   | group (8), index (8), lists of replica (8): voters, outgoing, learners |
/// |   21 | `MintProducer`    | none                                                                 |
/// |   22 | `JoinNode`        | node record                                                          |
/// |   23 | `DrainNode`       | node (8)                                                             |
/// |   24 | `ForgetNode`      | node (8)                                                             |
/// |   25 | `CreateGroup`     | group (8), replication (4; 0 is auto), list of: node (8)             |
/// |   26 | `PlaceReplica`    | group (8), node (8), want (1)                                        |
/// |   27 | `RetireReplica`   | group (8), replica (8)                                               |
/// |   28 | `ReplaceReplica`  | group (8), lost replica (8)                                          |
/// |   29 | `KeepNode`        | node (8)                                                             |
/// |   30 | `CreateChannelsWith` | optional start offset (8), settings, list as in `CreateChannels`  |
/// |   31 | `ReportClosedLogs` | group (8), list of: generation (8), last epoch (4), list of: partition (4), end |
/// |   32 | `ChangeChannel`   | generation (8), change (1) and its fields. 1: settings, list reset of: setting (1). 2: number of partitions (4) |
/// |   33 | `ReportAddedLogs` | group (8), list of: generation (8), number of partitions (4)         |
/// |   34 | `ChangeAccess`    | change (1) and its fields. 1: text user, keys. 2: text user. 3 and 4: rule |
/// |   35 | `ChangeDefaults`  | text beginning, settings, list reset of: setting (1)                 |
/// |   36 | `RestoreChannel`  | channel as in `CreateChannels`, settings, list by partition of: offset (8), chain (8); epoch base (4) |
/// |   64 | `SetLocalStart`   | log, start (8)                                                       |
/// |   65 | `Compact`         | log, keys (8), tombstones (8)                                        |
/// |   67 | `SkipArchive`     | log, start (8)                                                       |
/// |   68 | `Checkpoint`      | none                                                                 |
///
/// An `end` is offset (8) and list of: text cursor name, ascending. `settings` are a list of:
/// setting (1), value (8), ascending; see [`Setting`]. `keys` are, for SHA-256 and then for SHA-512,
/// iterations (4) and lists of bytes: salt, stored key, server key. A `rule` is principal (1:
/// anonymous, 2: client, 3: user), text name, resource (1: cluster, 2: channel, 3: consumer group),
/// text name, and operations (2), one bit for each in the order of
/// [`Operation::ALL`](tidelog_wire::access::Operation::ALL).
///
/// # Panics
/// If a text is longer than [`TEXT_BYTES_MAX`] or a list is longer than [`LOGS_PER_ENTRY_MAX`]. The
/// proposer checks both before.
#[must_use]
pub fn encode(command: Command) -> (Vec<u8>, Bytes) {
    let encoded = try_encode(command);
    assert!(encoded.is_some(), "a text or a list of a command is too long");
    encoded.unwrap_or_default()
}

/// Encodes a command like [`encode`]. `None` if a text or a list is too long. Every replica would
/// stop at such an entry.
#[must_use]
pub fn try_encode(command: Command) -> Option<(Vec<u8>, Bytes)> {
    let mut context = FieldWriter::new();
    context.put(&ENTRY_VERSION).put(&command.number()).put(&0_u8);
    if let Command::Append { log, append_time, batch } = command {
        context.put(&log).put(&append_time);
        return Some((context.into_bytes(), batch));
    }
    if let Command::Resume { log, append_time, inherited, batch } = command {
        context.put(&log).put(&append_time).put(&inherited);
        return Some((context.into_bytes(), batch));
    }
    if let Command::Copy { log, append_time, base, chain, after, batch } = command {
        context.put(&log).put(&append_time).put(&base).put(&chain);
        if let Some(after) = after {
            context.put(&after);
        }
        return Some((context.into_bytes(), batch));
    }
    let mut data = FieldWriter::new();
    command.write_fields(&mut data);
    Some((context.into_bytes(), data.into_valid_bytes()?.into()))
}

impl Command {
    /// The number in byte 2 of the context. It never changes.
    const fn number(&self) -> u8 {
        match self {
            Self::Append { .. } => APPEND,
            Self::Resume { .. } => RESUME,
            Self::OpenLogs { .. } => 2,
            Self::CloseLogs { .. } => 3,
            Self::SetLogStart { .. } => 4,
            Self::ExpireProducers { .. } => 5,
            Self::SetCursor { .. } => 6,
            Self::DeleteCursor { .. } => 7,
            Self::RaiseApplyVersion { .. } => 8,
            Self::ContinueLogs { .. } => 9,
            Self::EndSegment { .. } => END_SEGMENT,
            Self::RestoreLogs { .. } => RESTORE_LOGS,
            Self::SetLocalStart { .. } => SET_LOCAL_START,
            Self::SkipArchive { .. } => SKIP_ARCHIVE,
            Self::Checkpoint => CHECKPOINT,
            Self::Compact { .. } => COMPACT,
            Self::Copy { after: None, .. } => COPY,
            Self::Copy { after: Some(_), .. } => COPY_COMPACTED,
            Self::Consumers(command) => command.number(),
            Self::Meta(command) => command.number(),
        }
    }

    fn write_fields(&self, data: &mut FieldWriter) {
        match self {
            // Their fields are in the context.
            Self::Append { .. } | Self::Resume { .. } | Self::Copy { .. } => data,
            Self::Checkpoint => data,
            Self::OpenLogs { logs } => data.put(logs),
            Self::CloseLogs { generations } => data.put(generations),
            Self::SetLogStart { log, start }
            | Self::SetLocalStart { log, start }
            | Self::SkipArchive { log, start } => data.put(log).put(start),
            Self::ExpireProducers { log, before } => data.put(log).put(before),
            Self::SetCursor { log, name, offset } => data.put(log).put(name).put(offset),
            Self::DeleteCursor { log, name } => data.put(log).put(name),
            Self::RaiseApplyVersion { version } => data.put(version),
            Self::ContinueLogs { logs } => data.put(logs),
            Self::EndSegment { log, base } => data.put(log).put(base),
            Self::RestoreLogs { logs } => data.put(logs),
            Self::Compact { log, goal } => data.put(log).put(goal),
            Self::Consumers(command) => {
                command.write_fields(data);
                data
            }
            Self::Meta(command) => {
                command.write_fields(data);
                data
            }
        };
    }

    /// Reads the fields of the command with this number. `None` if there is none.
    fn read_fields(number: u8, data: &mut FieldReader<'_>) -> Result<Option<Self>, MalformedField> {
        Ok(Some(match number {
            2 => Self::OpenLogs { logs: data.get("logs")? },
            3 => Self::CloseLogs { generations: data.get("generations")? },
            4 => Self::SetLogStart { log: data.get("log")?, start: data.get("start")? },
            5 => Self::ExpireProducers { log: data.get("log")?, before: data.get("before")? },
            6 => Self::SetCursor {
                log: data.get("log")?,
                name: data.get("name")?,
                offset: data.get("offset")?,
            },
            7 => Self::DeleteCursor { log: data.get("log")?, name: data.get("name")? },
            8 => Self::RaiseApplyVersion { version: data.get("version")? },
            9 => Self::ContinueLogs { logs: data.get("logs")? },
            END_SEGMENT => Self::EndSegment { log: data.get("log")?, base: data.get("base")? },
            SET_LOCAL_START => Self::SetLocalStart { log: data.get("log")?, start: data.get("start")? },
            SKIP_ARCHIVE => Self::SkipArchive { log: data.get("log")?, start: data.get("start")? },
            CHECKPOINT => Self::Checkpoint,
            COMPACT => Self::Compact { log: data.get("log")?, goal: data.get("goal")? },
            RESTORE_LOGS => Self::RestoreLogs { logs: data.get("logs")? },
            10..16 => return Ok(ConsumerCommand::read_fields(number, data)?.map(Self::Consumers)),
            _ => return Ok(MetaCommand::read_fields(number, data)?.map(Self::Meta)),
        }))
    }
}

/// Decodes the command in `entry`. Returns `None` if the entry has no command: the empty entry of a
/// new leader, or a member change, which the core handles. The batch of an append shares the
/// entry's memory.
///
/// # Errors
/// [`EntryError`]. Apply must stop at this entry and never skip it.
pub fn decode(group: GroupId, entry: &Entry) -> Result<Option<Command>, EntryError> {
    if entry.get_entry_type() != EntryType::EntryNormal {
        return Ok(None);
    }
    let (context, data) = (&entry.context, &entry.data);
    if context.is_empty() && data.is_empty() {
        return Ok(None);
    }
    let (index, term) = (RaftIndex(entry.get_index()), Term(entry.get_term()));
    let malformed = |what| EntryError::Malformed { group, index, term, what };
    let mut head = FieldReader::new(context);
    let version = head.get("version").map_err(malformed)?;
    if version != ENTRY_VERSION {
        return Err(EntryError::UnknownVersion {
            group,
            index,
            term,
            found: version,
            expected: ENTRY_VERSION,
        });
    }
    let number = head.get("kind").map_err(malformed)?;
    let command = read_command(number, head, data).map_err(malformed)?;
    command.map(Some).ok_or(EntryError::UnknownKind { group, index, term, found: number })
}

fn read_command(
    number: u8,
    mut head: FieldReader<'_>,
    data: &Bytes,
) -> Result<Option<Command>, MalformedField> {
    head.only("reserved", 0_u8)?;
    if number == APPEND {
        let (log, append_time) = (head.get("log")?, head.get("append_time")?);
        head.end()?;
        return Ok(Some(Command::Append { log, append_time, batch: data.clone() }));
    }
    if number == RESUME {
        let (log, append_time) = (head.get("log")?, head.get("append_time")?);
        let inherited = head.get("inherited")?;
        head.end()?;
        return Ok(Some(Command::Resume { log, append_time, inherited, batch: data.clone() }));
    }
    if number == COPY || number == COPY_COMPACTED {
        let (log, append_time) = (head.get("log")?, head.get("append_time")?);
        let (base, chain) = (head.get("base")?, head.get("chain")?);
        let after = if number == COPY { None } else { Some(head.get("after")?) };
        head.end()?;
        return Ok(Some(Command::Copy { log, append_time, base, chain, after, batch: data.clone() }));
    }
    let mut data = FieldReader::new(data);
    let command = Command::read_fields(number, &mut data)?;
    if command.is_some() {
        head.end()?;
        data.end()?;
    }
    Ok(command)
}

/// Reads only the log of an append from its context. `None` for every other command.
#[must_use]
pub fn routed_log(context: &[u8]) -> Option<LogId> {
    let mut head = FieldReader::new(context);
    head.only("version", ENTRY_VERSION).ok()?;
    head.only("kind", [APPEND, 0]).ok()?;
    head.get("log").ok()
}

/// A limit of a list.
pub(crate) fn items(max: u32) -> usize {
    usize::try_from(max).unwrap_or(usize::MAX)
}
