//! The reasons why an operation, such as a backup or a restore, fails.
//!
//! An error of a request, of the archive or of the engine keeps its own code.

use std::io;
use std::path::PathBuf;

use tidelog_archive::ArchiveError;
use tidelog_engine::encryption::KeyError;
use tidelog_engine::offline::OfflineError;
use tidelog_messages::error_table;
use tidelog_messages::protocol::{Outcome, RequestError};
use tidelog_state::archived::UnknownCheckpoint;
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{LogId, Offset};

pub(crate) type Result<T, E = OperationError> = std::result::Result<T, E>;

error_table! {
    /// Why an operation has failed. The first four variants have no code, because each caller has its own for them.
    #[derive(Debug, thiserror::Error, Coded)]
    #[expect(missing_docs, reason = "the message of each variant describes it")]
    pub enum OperationError {
        #[error("channel `{channel}` does not exist")]
        UnknownChannel { channel: String } => NotCommitted,
        #[error("channel `{channel}` has {partitions} partitions, but not partition {}", log.partition)]
        UnknownPartition { channel: String, log: LogId, partitions: u32 } => NotCommitted,
        #[error("{}: cannot remove: {source}", path.display())]
        NotRemoved { path: PathBuf, source: io::Error } => Unknown,
        #[error("a task has ended without a result")]
        NoResult => Unknown,
        // The records were appended, and some replicas are behind.
        #[error(
            "E3222 some replicas have fewer than {records} records after {seconds} s: read the logs of the nodes"
        )]
        NotCaughtUp { seconds: u64, records: u64 } => Committed,
        #[error(
            "E3230 partition {} of channel `{channel}` differs from the source at offset {offset}: {why}; nothing was appended \
             after that: import into a new channel that has no other writer",
            log.partition
        )]
        SourceMismatch { channel: String, log: LogId, offset: Offset, why: String } => NotCommitted,
        #[error("E3231 {}: cannot import: {why}", path.display())]
        BadSource { path: PathBuf, why: String } => NotCommitted,
        #[error("E3274 there is no consumer group or share group `{name}`: `tidelog group list` shows all")]
        NoGroup { name: String } => NotCommitted,
        #[error(
            "E3276 the archive has no channel {channel}; nothing was restored: omit --channel to restore everything that it has"
        )]
        NotArchived { channel: String } => NotCommitted,
        #[error(
            "E3278 the archive has several channels `{channel}`, because it was created again: generations {generations}; nothing was \
             restored: choose one with --generation, the highest is the newest"
        )]
        SeveralArchived { channel: String, generations: String } => NotCommitted,
        #[error(
            "E3279 partition {partition} of channel `{channel}` has records beyond the point to restore; no record was \
             changed: restore under another name with --as"
        )]
        BeyondUntil { channel: String, partition: u32 } => NotCommitted,
        #[error(
            "E3281 --as names one channel, and --channel names {channels}; nothing was restored: restore one at a time"
        )]
        OneNewName { channels: usize } => NotCommitted,
        #[error(
            "E3282 partition {partition} of channel `{channel}` starts at offset {found}, and its archive at {expected}, so no \
             restore has created it; no record was changed: restore under another name with --as"
        )]
        OlderRecords { channel: String, partition: u32, found: Offset, expected: Offset } => NotCommitted,
        #[error(
            "E3280 channel `{channel}` exists with {found} partitions, and the source has {expected}: choose another name; or \
             delete the channel if it has no records, repeat the command, and keep clients away until it has ended"
        )]
        OtherPartitions { channel: String, found: usize, expected: usize } => NotCommitted,
        #[error(
            "E3420 channel `{channel}` exists without `delivery.delay.enable`, which the source has and only a new channel can \
             get: choose another name; or delete the channel if it has no records, repeat the command, and \
             keep clients away until it has ended"
        )]
        WithoutDelays { channel: String } => NotCommitted,
        #[error(
            "E3421 the queue of partition {partition} begins at offset {found}, and that of the source at {expected}: unless \
             workers have finished the records in between, stop them and set it back with `tidelog group reset`"
        )]
        QueueAhead { partition: u32, found: Offset, expected: Offset } => NotCommitted,
        #[error(
            "E3422 the queue of partition {partition} is in use, and lacks {count} dead letters of the source, the first at \
             offset {first}: unless you have retried or discarded them, stop the workers, delete the group, and repeat the command"
        )]
        QueueLacksLetters { partition: u32, count: usize, first: Offset } => NotCommitted,
        #[error("E3277 the backup is not complete: {why}")]
        NotBackedUp { why: String, outcome: Outcome } => field(outcome),
        #[error(
            "E3380 there is no new backup, because {attempts} attempts have not saved all groups between the same two \
             commits; the last one failed for this reason: {why}; check `tidelog health`, and repeat the command"
        )]
        NoBarrier { attempts: u32, why: String } => Unknown,
        #[error(
            "E3283 the restore is not complete: {gaps} ranges of records and {others} other things are missing, as listed; \
             everything else is restored"
        )]
        PartlyRestored { gaps: usize, others: usize } => Unknown,
        #[error(
            "E3285 the archive has no complete backup `{name}`; nothing was changed: see `tidelog backup list`"
        )]
        NoBackup { name: String } => NotCommitted,
        #[error(
            "E3365 the backup revokes the certificate that {nodes} of this cluster uses; nothing was restored: issue a new \
             one with `tidelog certs issue --node`, copy it there, send SIGHUP, and repeat the restore"
        )]
        RevokedInBackup { nodes: String } => NotCommitted,
        #[error(
            "E2519 the promotion is decided, but channel `{channel}` and {others} more have not reported that they are writable: the \
             nodes finish it once their partitions have leaders; check `tidelog health`, and repeat the command to see the result"
        )]
        PromotionUnfinished { channel: String, others: usize } => Committed,
        #[error(
            "E3520 the change of master key {master} is committed, but not known to be complete: keep all master keys, check \
             `tidelog health`, and repeat the command; cause: {why}"
        )]
        KeysUnfinished { master: tidelog_wire::keys::MasterKeyId, why: String } => Committed,
        #[error(
            "E3522 the check of the keys has not ended; nothing was changed: keep all master keys, remove the cause, and \
             repeat the command; cause: {why}"
        )]
        KeysUnchecked { why: String } => NotCommitted,
        #[error(
            "E2620 the source is encrypted, and this cluster does not encrypt; nothing was changed: give all nodes the master \
             key {needed}, run `tidelog keys enable`, and repeat the command"
        )]
        NotEncrypting { needed: String } => NotCommitted,
        #[error(transparent)]
        Key(#[from] KeyError) => NotCommitted,
        #[error(transparent)]
        Request(#[from] RequestError) => of(0),
        #[error(transparent)]
        Checkpoint(#[from] UnknownCheckpoint) => NotCommitted,
        #[error(transparent)]
        Archive(#[from] ArchiveError) => Unknown,
        #[error(transparent)]
        Offline(#[from] OfflineError) => Unknown,
    }
}

impl OperationError {
    /// Whether a node has refused a request for good.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Self::Request(error) if error.refusal().is_some())
    }
}
