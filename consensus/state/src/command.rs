//! The content of a raft entry: a [`Command`], in a format that stays readable across releases.
//!
//! Entries are persisted, and other releases read them. So every entry begins with a version, numbers are
//! little-endian, lengths are checked before anything is allocated, and no byte may follow the last field.
//! Golden bytes in `testdata/format-1/entry` pin the format. An unknown version or kind is an **error that
//! stops apply**: skipping the entry would make this replica diverge from the other replicas.
//!
//! An entry has two byte strings. `context` is small, and every component on the entry's way reads it. `data`
//! is the payload. For a record batch, `data` is the batch exactly as the log stores it, which saves copies
//! and checks. Every other command has its fields in `data`.
//!
//! The commands are declared in tables: [`Command`] here, [`MetaCommand`], and the enums in the file
//! `command.rs` of each feature. A row gives the number of the command, its fields in order, and the apply
//! version that introduced it ([`crate::versions`]). [`tidelog_wire::fields`] encodes the fields.
//!
//! Not here: the effect of a command ([`crate::machine`]) and its result ([`crate::outcome`]).

mod bundle;
mod meta;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType};
use tidelog_engine::seeded;
use tidelog_messages::access::Principal;
use tidelog_messages::protocol::IdempotencyKey;
use tidelog_tls::scram::ScramHash;
use tidelog_wire::batch::BatchHeader;
use tidelog_wire::codes::Coded;
use tidelog_wire::fields::{FieldReader, FieldWriter, ITEMS_MAX, MalformedField};
use tidelog_wire::ids::{Chain, Generation, GroupId, LogId, Offset, RaftIndex, Term, TimestampMs};
use tidelog_wire::{encode_enum, encode_newtype};

use crate::groups::ConsumerCommand;
use crate::logs::{LogCommand, OpenLog};
use crate::mirrors::{LogsCommand, SourceFetch};
use crate::queues::QueueCommand;
use crate::splits::SplitPlan;
use crate::transactions::{Permit, TransactionCommand};
pub(crate) use bundle::with_batches;
pub use bundle::{BUNDLED_APPEND_BYTES_MAX, BUNDLED_APPENDS_MAX, BundledAppend, bundled_appends};
pub use meta::{AuditedCommand, MetaCommand, Proposer};

/// Version of the entry format that this release writes, and the only one it reads.
pub const ENTRY_VERSION: u16 = 1;
/// Maximum number of logs in one `OpenLogs`, of generations in one `CloseLogs` or report, and of
/// channels in one creation or deletion.
pub const LOGS_PER_ENTRY_MAX: usize = ITEMS_MAX;

/// The number of [`Command::Append`].
const APPEND: u8 = 1;
/// The number of [`Command::AppendInTransaction`].
const APPEND_IN_TRANSACTION: u8 = 11;
/// The number of [`Command::Queues`].
const QUEUES: u8 = 13;
/// The number of [`Command::AppendAs`].
const APPEND_AS: u8 = 14;
/// The number of [`Command::Bundle`].
const BUNDLE: u8 = 21;
/// The numbers of the commands with a batch.
const WITH_BATCH: [u8; 9] = [APPEND, 2, 3, APPEND_IN_TRANSACTION, APPEND_AS, 16, 19, BUNDLE, 22];

encode_enum! {
    /// A command that a raft group replicates and then applies.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the commands explain the fields")]
    pub enum Command {
        /// Appends one record batch to a log, as the client sent it or encrypted. `append_time` is the
        /// leader's clock at the proposal. Apply checks the generation of the log, and raises the time
        /// to the log's last append time if it is lower. Data groups only.
        1 = Append { log: LogId, append_time: TimestampMs, batch: Bytes as elsewhere BatchInData } since 1,
        /// As `Append`, for the oldest batch that its producer still waits for. If the log may have forgotten
        /// the producer, the batch may begin at any sequence. `inherited`: the producer may have written to
        /// an earlier log of this name, see [`Catalogue::inherits`](crate::machine::Catalogue::inherits). Data
        /// groups only.
        2 = Resume {
            log: LogId,
            append_time: TimestampMs,
            inherited: bool,
            batch: Bytes as elsewhere BatchInData,
        } since 1,
        /// Appends a batch of another log with the same history, if the log ends at `base` with `chain`.
        /// So a repeated or misplaced copy changes nothing. The batch keeps the sequence numbers of its
        /// producer, but this log does not learn them. It gets leader epoch 0, below that of every new record. If compaction has removed records of the batch in the
        /// other log, `after` is the chain behind it there. Data groups only.
        3 = Copy {
            log: LogId,
            append_time: TimestampMs,
            base: Offset,
            chain: Chain,
            after: Option<Chain>,
            batch: Bytes as elsewhere BatchInData,
        } since if is_transactional(batch) { 2 } else { 1 },
        /// Opens logs that the catalogue placed on this raft group, at most [`LOGS_PER_ENTRY_MAX`]. Logs that
        /// are already open do not change. Data groups only.
        4 = OpenLogs { logs: Vec<OpenLog> } since 1,
        /// Closes all logs of these generations permanently, at most [`LOGS_PER_ENTRY_MAX`]. Data
        /// groups only.
        5 = CloseLogs { generations: Vec<Generation> } since 1,
        /// Changes one open log. Data groups only.
        6 = Log { log: LogId, command: LogCommand } since command.since(),
        /// Changes nothing, but has every replica take a checkpoint. Data groups only.
        7 = Checkpoint since 1,
        /// Changes the consumer groups that this raft group stores. `term` is the one in which their
        /// coordinator has checked the command. It is refused in any other, because another node may have
        /// coordinated them since. Data groups only.
        9 = Consumers { term: Term, command: ConsumerCommand } since command.since(),
        /// Raises the raft group's apply version for all later entries. The nodes of all members must support
        /// it. It never decreases. All groups.
        8 = RaiseApplyVersion { version: u16 } since 1,
        /// Changes the catalogue. Meta group only.
        10 = Meta(command: MetaCommand) since command.since(),
        /// As `AppendAs`, for a batch of a transaction. Refused if this raft group has finished the
        /// transaction. Data groups only.
        11 = AppendInTransaction {
            log: LogId,
            append_time: TimestampMs,
            owner: Owner,
            permit: Box<Permit>,
            resumes: Option<bool>,
            batch: Bytes as elsewhere BatchInData,
        } since 2,
        /// Changes the transactions that this raft group decides or takes part in. Data groups only.
        12 = Transactions(command: TransactionCommand) since command.since(),
        /// Changes the work queues of this raft group's logs. Data groups only.
        13 = Queues(command: QueueCommand) since command.since(),
        /// As `Append`, for a batch of an idempotent producer that `owner` has sent. With `resumes`, as `Resume` with that
        /// value of `inherited`. Data groups only.
        14 = AppendAs {
            log: LogId,
            append_time: TimestampMs,
            owner: Owner,
            resumes: Option<bool>,
            batch: Bytes as elsewhere BatchInData,
        } since 2,
        /// Gives logs to a new raft group with the same voters. Data groups only.
        15 = Split(plan: SplitPlan) since 2,
        /// As `Append`, unless the log has a batch for this idempotency key of `owner`. Data groups only.
        16 = AppendOnce {
            log: LogId,
            append_time: TimestampMs,
            owner: Owner,
            key: IdempotencyKey,
            batch: Bytes as elsewhere BatchInData,
        } since 2,
        /// Binds an idempotency key of `owner` to its request, unless the log knows the key. Data groups only.
        17 = ReserveKey { log: LogId, owner: Owner, key: IdempotencyKey } since 2,
        /// Removes the idempotency keys that no entry after `last` has used. Data groups only.
        18 = ExpireKeys { last: RaftIndex } since 2,
        /// Continues a mirrored log with whole batches of its source, back to back and unchanged, and follows the log start there.
        /// The proposer has checked their checksums. Data groups only.
        19 = Mirror {
            log: LogId,
            append_time: TimestampMs,
            copy: Box<SourceFetch>,
            batches: Bytes as elsewhere BatchInData,
        } since 2,
        /// Changes the modes of logs, or the facts about their copies. Data groups only.
        20 = Mirrors(command: LogsCommand) since 2,
        /// Appends one batch to each of several logs, as consecutive entries would. The batches are back to back, and each has
        /// its own outcome. Data groups only.
        21 = Bundle {
            appends: Vec<BundledAppend> as list BUNDLED_APPENDS_MAX,
            batches: Bytes as elsewhere BatchInData,
        } since 3,
        /// Appends a batch only if the log ends at `end`. With a `key` it is otherwise as `AppendOnce`, and without one as
        /// `AppendAs`. A duplicate is confirmed wherever the log ends. Data groups only.
        22 = AppendIf {
            log: LogId,
            append_time: TimestampMs,
            owner: Owner,
            end: Offset,
            key: Option<IdempotencyKey>,
            resumes: Option<bool>,
            batch: Bytes as elsewhere BatchInData,
        } since 3,
    }
}

/// The principal that has sent a batch, as a hash. A log keeps the producers of different owners apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner(pub u64);

encode_newtype!(Owner);

impl Owner {
    /// The nodes themselves, which write dead letters.
    pub const NODES: Self = Self(0);

    /// The owner of a client's batches. The hash is cryptographic, so that nobody can choose a name with that of another.
    #[must_use]
    pub fn of(principal: &Principal) -> Self {
        if seeded!(IgnoreProducerOwner) {
            return Self::NODES;
        }
        Self::named(&principal.to_string())
    }

    /// The tenant of the queues of an administrator: each share group is one of its own.
    #[must_use]
    pub fn of_share_group(name: &str) -> Self {
        Self::named(&format!("group:{name}"))
    }

    fn named(name: &str) -> Self {
        let hash = ScramHash::Sha256.digest(name.as_bytes());
        Self(hash.first_chunk().copied().map_or(0, u64::from_le_bytes))
    }
}

/// Marks a batch in the table of commands. It is the whole `data` of its entry, so it is never copied.
struct BatchInData;

trait MarkedFieldWriter {
    fn elsewhere(&mut self, _: &Bytes, _: BatchInData) {}
}

trait MarkedFieldReader {
    fn elsewhere(&mut self, _: &'static str, _: BatchInData) -> Result<Bytes, MalformedField> {
        Ok(Bytes::new())
    }
}

impl MarkedFieldWriter for FieldWriter {}
impl MarkedFieldReader for FieldReader<'_> {}

impl Command {
    /// The batch that this command appends, if any, and its log. A mirror may have several. For a bundle, ask its
    /// [parts](Command::into_parts).
    #[must_use]
    pub const fn batch(&self) -> Option<(LogId, &Bytes)> {
        if let Self::Append { log, batch, .. }
        | Self::Resume { log, batch, .. }
        | Self::AppendAs { log, batch, .. }
        | Self::AppendOnce { log, batch, .. }
        | Self::AppendIf { log, batch, .. }
        | Self::Copy { log, batch, .. }
        | Self::AppendInTransaction { log, batch, .. } = self
        {
            return Some((*log, batch));
        }
        if let Self::Mirror { log, batches, .. } = self
            && !batches.is_empty()
        {
            return Some((*log, batches));
        }
        None
    }

    /// Whether the command changes transactions.
    #[must_use]
    pub fn is_of_transactions(&self) -> bool {
        if let Self::Copy { batch, .. } = self {
            return is_transactional(batch);
        }
        matches!(
            self,
            Self::AppendInTransaction { .. }
                | Self::Transactions(_)
                | Self::Consumers { command: ConsumerCommand::Stage { .. }, .. }
        )
    }

    const fn batch_mut(&mut self) -> Option<&mut Bytes> {
        if let Self::Append { batch, .. }
        | Self::Resume { batch, .. }
        | Self::AppendAs { batch, .. }
        | Self::AppendOnce { batch, .. }
        | Self::AppendIf { batch, .. }
        | Self::Copy { batch, .. }
        | Self::Mirror { batches: batch, .. }
        | Self::Bundle { batches: batch, .. }
        | Self::AppendInTransaction { batch, .. } = self
        {
            return Some(batch);
        }
        None
    }
}

fn is_transactional(batch: &[u8]) -> bool {
    BatchHeader::parse(batch).is_ok_and(|header| header.is_transactional())
}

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
/// A command with a batch (kinds 1 to 3, 11, 14, 16, 19 and 22) has its other fields in the context, and its `data` is the batch.
/// These fields begin with:
///
/// | at | size | field         | meaning                                          |
/// |---:|-----:|---------------|--------------------------------------------------|
/// |  4 |    8 | `generation`  | of the log                                       |
/// | 12 |    4 | `partition`   | of the log                                       |
/// | 16 |    8 | `append_time` | the leader's, in ms since 1970                   |
///
/// A bundle (kind 21) has its list of appends in the context, and its `data` is their batches.
///
/// The context of every other command ends after four bytes, and `data` has the fields one after the
/// other. A text is its length (2) and its UTF-8 bytes. A list is its length (4) and its items. An optional
/// value is one byte, 0 or 1, and the value if that byte is 1. An enum, such as a [`MetaCommand`], is its
/// number (1) and its fields.
///
/// # Panics
/// If a text is longer than [`TEXT_BYTES_MAX`](tidelog_wire::fields::TEXT_BYTES_MAX) or a list is longer than
/// [`LOGS_PER_ENTRY_MAX`]. The proposer checks both before.
#[must_use]
pub fn encode(command: Command) -> (Vec<u8>, Bytes) {
    let encoded = try_encode(command);
    assert!(encoded.is_some(), "a text or a list of a command is too long");
    encoded.unwrap_or_default()
}

/// Space for the context of an append outside of a transaction.
const APPEND_CONTEXT_BYTES: usize = 48;

/// Encodes a command like [`encode`]. `None` if a text or a list is too long. Every replica would
/// stop at such an entry.
#[must_use]
pub fn try_encode(mut command: Command) -> Option<(Vec<u8>, Bytes)> {
    let mut context = FieldWriter::with_capacity(APPEND_CONTEXT_BYTES);
    context.put(&ENTRY_VERSION).put(&command.number()).put(&0_u8);
    if let Some(batch) = command.batch_mut().map(std::mem::take) {
        command.write_fields(&mut context);
        return Some((context.into_bytes(), batch));
    }

    let mut data = FieldWriter::new();
    command.write_fields(&mut data);
    Some((context.into_bytes(), data.into_valid_bytes()?.into()))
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

    let context = &entry.context;
    let data = &entry.data;
    if context.is_empty() && data.is_empty() {
        return Ok(None);
    }

    let index = RaftIndex(entry.get_index());
    let term = Term(entry.get_term());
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

fn read_command<'a>(
    number: u8,
    mut head: FieldReader<'a>,
    data: &'a Bytes,
) -> Result<Option<Command>, MalformedField> {
    head.only("reserved", 0_u8)?;
    let has_batch = WITH_BATCH.contains(&number);
    let mut body = FieldReader::new(if has_batch { &[] } else { data });
    let fields = if has_batch { &mut head } else { &mut body };
    let Some(mut command) = Command::read_fields(number, fields)? else { return Ok(None) };
    head.end()?;
    body.end()?;
    if let Command::Bundle { appends, .. } = &command {
        bundle::check(appends, data)?;
    }

    let batch = command.batch_mut();
    debug_assert_eq!(has_batch, batch.is_some(), "kind {number}");
    if let Some(batch) = batch {
        batch.clone_from(data);
    }
    Ok(Some(command))
}

/// Reads only the log from the context of an append that can be written ahead. `None` for every other command.
#[must_use]
pub fn routed_log(context: &[u8]) -> Option<LogId> {
    log_of(context, &[APPEND, APPEND_AS, APPEND_IN_TRANSACTION])
}

/// The same for an append outside of transactions. That changes no other log.
pub(crate) fn plain_log(context: &[u8]) -> Option<LogId> {
    log_of(context, &[APPEND, APPEND_AS])
}

fn log_of(context: &[u8], kinds: &[u8]) -> Option<LogId> {
    let (_, mut fields) = kind_of(context).filter(|(kind, _)| kinds.contains(kind))?;
    fields.get("log").ok()
}

/// The kind of the command with this context, and the fields behind it.
fn kind_of(context: &[u8]) -> Option<(u8, FieldReader<'_>)> {
    let mut head = FieldReader::new(context);
    head.only("version", ENTRY_VERSION).ok()?;
    let [kind, 0] = head.get::<[u8; 2]>("kind").ok()? else { return None };
    Some((kind, head))
}

/// Reads only the append time from the context of a command with a batch. For a bundle, it is the earliest one.
#[must_use]
pub fn append_time(context: &[u8]) -> Option<TimestampMs> {
    if let Some(appends) = bundled_appends(context) {
        return appends.iter().map(|append| append.append_time).min();
    }

    let (_, mut fields) =
        kind_of(context).filter(|(kind, _)| WITH_BATCH.contains(kind) && *kind != BUNDLE)?;
    fields.get::<LogId>("log").and_then(|_| fields.get("append_time")).ok()
}

/// Whether the context is that of [`Command::Queues`], which changes no file.
pub(crate) fn is_of_queues(context: &[u8]) -> bool {
    kind_of(context).is_some_and(|(kind, _)| kind == QUEUES)
}

/// A limit of a list.
#[must_use]
pub fn items(max: u32) -> usize {
    usize::try_from(max).unwrap_or(usize::MAX)
}

/// An entry cannot be decoded. Apply stops at it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum EntryError {
    /// A release with another entry format wrote the entry.
    #[error(
        "E1250 raft group {group}, entry {index} of term {term}: entry version {found}, this release reads {expected}; \
         apply has stopped there: run a release that knows the version"
    )]
    UnknownVersion { group: GroupId, index: RaftIndex, term: Term, found: u16, expected: u16 },
    /// This release does not know the command.
    #[error(
        "E1251 raft group {group}, entry {index} of term {term}: unknown command kind {found}; apply has stopped there: \
         run a release that knows the command"
    )]
    UnknownKind { group: GroupId, index: RaftIndex, term: Term, found: u8 },
    /// The bytes are not a valid command.
    #[error(
        "E1252 raft group {group}, entry {index} of term {term}: {what}; apply has stopped there: keep the data \
         directory, compare the entry with the other replicas', and report it"
    )]
    Malformed { group: GroupId, index: RaftIndex, term: Term, what: MalformedField },
}
