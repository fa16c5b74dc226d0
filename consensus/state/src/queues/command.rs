//! Commands of work queues and share groups, and the values in them. A *share group* is a set of workers that
//! lock and acknowledge single records. A *queue* is its state for one partition log.
//!
//! The leader decides what happens to each record, and a command has only the resulting difference.
//! `docs/design/queues.md` describes how the commands work together.

use std::collections::BTreeMap;
use std::ops::Range;

use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_messages::protocol::FailureReport;
use tidelog_wire::ids::{LogId, Offset, ProducerId, QueueId, RaftIndex, TimestampMs};
use tidelog_wire::{encode_enum, encode_struct};

use super::filters::{Filter, FilterHistory};
use crate::command::Owner;

/// Most unfinished records of one queue, besides delayed ones.
pub const UNFINISHED_MAX: usize = 65_536;
/// Most records that one command changes.
pub const CHANGED_MAX: usize = 2 * UNFINISHED_MAX;
/// Most spans of one queue.
pub const SPANS_MAX: usize = 1024;
/// Most dead letters in one batch.
pub const LETTERS_MAX: usize = 500;
/// Most dead letters that one queue remembers.
pub const DEAD_LETTERS_MAX: usize = 1 << 18;
/// Most reports of workers that wait for their letters in one queue.
pub const REPORTS_MAX: usize = 2_048;
/// Most share groups in a cluster.
pub const SHARE_GROUPS_MAX: usize = 10_000;
/// Most subscriptions in a cluster.
pub const SUBSCRIPTIONS_MAX: usize = 65_536;
/// Most subscriptions of one share group.
pub const GROUP_SUBSCRIPTIONS_MAX: usize = 4096;
/// Most settings of a share group.
pub const SHARE_SETTINGS_MAX: usize = 32;
/// The setting of a share group that names the channel for dead letters.
pub const DEAD_LETTERS: &str = "errors.deadletterqueue.topic.name";
/// The setting of a share group that copies records into their letters.
pub const COPIES: &str = "errors.deadletterqueue.copy.record.enable";
/// A time that never comes.
pub const NEVER: TimestampMs = TimestampMs(i64::MAX);

encode_enum! {
    /// Changes the queues of a data group.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the commands explain the fields")]
    pub enum QueueCommand {
        /// Opens queues at these offsets. An existing one stays as it is, unless the command `replaces` it. That is
        /// refused while one of them has locked or dead records.
        /// A replaced queue holds the records that it jumps over and that `filter` skips.
        1 = Open {
            queue: QueueId,
            starts: Vec<(LogId, QueueOpening)>,
            replaces: bool,
            time: TimestampMs,
            filter: Option<Filter>,
        } since 2,
        /// Stores what the leader has decided for one queue.
        2 = Change { key: QueueKey, change: Box<QueueChange> } since 2,
        /// Deletes queues. A missing one is not an error. One whose skipped records no other queue can hold yet stays.
        3 = Delete { keys: Vec<QueueKey> } since 2,
        /// Replaces a queue by one of another cluster, as the change that makes it from nothing. Refused if it [is
        /// used](Progress::is_used).
        4 = Restore { key: QueueKey, change: Box<QueueChange> } since 2,
    }
}

impl QueueCommand {
    /// The first result of `find` for a log of this command.
    pub(crate) fn find_in_logs<T>(&self, find: impl Fn(LogId) -> Option<T>) -> Option<T> {
        match self {
            Self::Open { starts, .. } => starts.iter().find_map(|(log, _)| find(*log)),
            Self::Change { key, .. } | Self::Restore { key, .. } => find(key.log),
            Self::Delete { keys } => keys.iter().find_map(|key| find(key.log)),
        }
    }
}

encode_enum! {
    /// Changes a share group in the catalogue. A repeated change has no further effect.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the changes explain the fields")]
    pub enum ShareChange {
        /// Sets settings, or with `None` resets them. With `only_new`, an existing share group stays as it
        /// is.
        1 = Configure {
            changes: BTreeMap<String, Option<String>> as map SHARE_SETTINGS_MAX,
            only_new: bool,
        } since 2,
        /// Gives the queues of a channel name their number, unless they have one. They use the share of `tenant`.
        2 = Subscribe { channel: String, tenant: Owner } since 2,
        /// The queues with this number are open, so workers may use them.
        3 = Activate { channel: String, queue: QueueId } since 2,
        /// Removes the subscriptions with these numbers. If none is left and `with_group`, removes the share
        /// group.
        4 = Delete { queues: Vec<QueueId>, with_group: bool } since 2,
    }
}

/// Names one queue: that of one subscription in one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueKey {
    /// The log.
    pub log: LogId,
    /// The subscription.
    pub queue: QueueId,
}

/// Where a queue begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueOpening {
    /// The offsets that the queue leaves out. It begins at their end, and counts them if `retention.finished`
    /// removes them. Empty if somebody has chosen the offset.
    pub unseen: Range<Offset>,
    /// See [`Progress::goal_sum`].
    pub goal_sum: u64,
}

/// The sum of the two offsets of a compaction goal. Both only rise, so it changes whenever compaction may remove more.
#[must_use]
pub const fn goal_sum(goal: CompactionGoal) -> u64 {
    goal.keys.get().saturating_add(goal.tombstones.get())
}

/// The difference between two states of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueChange {
    /// The entry that changed the queue last, as the leader knew it; 0 if there was no queue. Apply refuses the change
    /// for any other state. So neither a deposed leader nor a repetition has an effect.
    pub revision: RaftIndex,
    /// The new progress.
    pub progress: Progress,
    /// The new states of records, in ascending order. `None`: they are finished.
    pub records: Vec<(Range<Offset>, Option<UnfinishedRecord>)>,
    /// New, changed and removed spans, by their first offset.
    pub spans: BTreeMap<Offset, Option<Span>>,
    /// The new outbox, if it has changed.
    pub outbox: Option<Outbox>,
    /// New and removed dead letters.
    pub dead_letters: BTreeMap<Offset, Option<DeadLetter>>,
    /// The reports for records that have just become dead. Each ends with the next change of its record.
    pub reports: BTreeMap<Offset, FailureReport>,
    /// The new history of filters, if it has changed.
    pub filters: Option<FilterHistory>,
}

/// The part of a queue's state that has a fixed size.
///
/// Each offset below `next` is in exactly one place: among the unfinished records, the delayed ones or the dead letters, or
/// in one of the counts `accepted`, `discarded`, `removed`, `skipped` and `filtered`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The first offset that the queue has not reached.
    pub next: Offset,
    /// The last delayed record that it has taken. It takes them in ascending order.
    pub mark: DueRecord,
    /// No waiting or delayed record can be delivered before this time. [`NEVER`] if there is none.
    pub wake: TimestampMs,
    /// When it last locked or skipped a record for a worker, or else when it was opened. Only for people and tools.
    pub delivered_at: TimestampMs,
    /// How often a record was given up.
    pub given_up: u64,
    /// Number of unfinished records that the log has lost, and of dead letters that were lost or found no space.
    pub removed: u64,
    /// When `removed` has last risen.
    pub removed_at: Option<TimestampMs>,
    /// Number of accepted records.
    pub accepted: u64,
    /// Number of dead letters that an operator has discarded.
    pub discarded: u64,
    /// Number of offsets that never were its jobs: those before its first one, markers, aborted records and old gaps.
    pub skipped: u64,
    /// Number of records that its filter has skipped.
    pub filtered: u64,
    /// The first and the end of the offsets that the log still has from before the queue began at a later position.
    /// From that end up to `next`, it has left no record out.
    pub unseen: (Offset, Offset),
    /// The [`goal_sum`] that the leader had reached when the queue was opened. 0 in the copy of a log.
    pub goal_sum: u64,
    /// In the copy of a log: the source, or its archive, may have lost jobs below this offset.
    pub source_lost_to: Offset,
    /// Whose share of the raft group it uses.
    pub tenant: Owner,
    /// Whether a worker or an operator has changed it, so that a restore must leave it alone.
    pub is_used: bool,
}

/// A record with its delivery time.
pub type DueRecord = (TimestampMs, Offset);

/// A record below [`Progress::next`] that is neither finished nor delayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnfinishedRecord {
    /// Where it is.
    pub state: RecordState,
    /// How often it was locked.
    pub deliveries: u32,
    /// How often it has failed.
    pub failures: u16,
    /// Whether a worker has disappeared with it in its last failure.
    pub is_suspect: bool,
    /// The most records of a delivery that has it. `None` before its first failure. Only with 1 can a failure be its last.
    pub batch_max: Option<u16>,
    /// The letter with its copy, if an operator has retried it. The log may no longer have the record.
    pub copy: Option<Letter>,
}

/// The place of a letter in a dead-letter channel.
pub type Letter = (LogId, Offset);

/// A record that is given up, until an operator retries or discards it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// How often it was locked.
    pub deliveries: u32,
    /// How its last delivery has failed.
    pub failure: Failure,
    /// `None` if its share group had no dead-letter channel.
    pub letter: Option<Letter>,
    /// Whether the letter has the whole record.
    pub has_copy: bool,
}

encode_enum! {
    /// ```text
    /// (new) --take--> Locked --accept--> (finished)
    ///   Waiting <--> Locked --reject, last failure--> Dead --dead letter stored--> (finished)
    /// ```
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum RecordState {
        /// A worker has it.
        1 = Locked(holder: Holder),
        /// It is delivered from this time on. 0 needs no clock.
        2 = Waiting(due: TimestampMs),
        /// It is given up, and waits for its dead letter.
        3 = Dead(failure: Failure),
    }
}

encode_enum! {
    /// Who has locked a record: a random number.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Holder {
        /// A session of a Kafka client. It exists on one node only.
        1 = Session(token: u64),
        /// One request of a native worker, which may acknowledge at any leader.
        2 = Worker(token: u64),
    }
}

encode_enum! {
    /// How a delivery has failed.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Failure {
        /// The worker has rejected the record.
        1 = Rejected,
        /// The worker has released it.
        2 = Released,
        /// Its lock has expired.
        3 = Expired,
        /// The session of its worker has ended.
        4 = SessionEnded,
    }
}

/// Offsets among which the queue has passed delayed records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The offset after the last one.
    pub end: Offset,
    /// None of them is due earlier.
    pub lowest: TimestampMs,
    /// The one that the queue takes last.
    pub last: DueRecord,
    /// How many of them the queue has not taken yet. The log may have lost some.
    pub count: u64,
}

/// The idempotent producer that writes a queue's dead letters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outbox {
    /// The log that gets them.
    pub target: LogId,
    /// Its id. 0 if the next batch needs a new one.
    pub producer: ProducerId,
    /// The first sequence number of its current or next batch.
    pub sequence: i32,
    /// The dead records of its current batch. Every leader sends the same batch until it is acknowledged.
    pub offsets: Vec<Offset>,
}

encode_struct! {
    QueueKey { log, queue }
    QueueOpening { unseen, goal_sum }
    QueueChange {
        revision, progress, records: list CHANGED_MAX, spans: map 2 * SPANS_MAX, outbox,
        dead_letters: map 2 * DEAD_LETTERS_MAX, reports: map REPORTS_MAX, filters,
    }
    Progress {
        next, mark, wake, delivered_at, given_up, removed, removed_at, accepted, discarded, skipped, filtered, unseen,
        goal_sum, source_lost_to, tenant, is_used,
    }
    UnfinishedRecord { state, deliveries, failures, is_suspect, batch_max, copy }
    DeadLetter { deliveries, failure, letter, has_copy }
    Span { end, lowest, last, count }
    Outbox { target, producer, sequence, offsets: sorted LETTERS_MAX }
}

impl DeadLetter {
    /// Its letter, if that has the whole record.
    #[must_use]
    pub fn copy(&self) -> Option<Letter> {
        self.letter.filter(|_| self.has_copy)
    }
}

impl Progress {
    /// The progress of a queue that is opened at `start`.
    #[must_use]
    pub const fn at(start: Offset, time: TimestampMs) -> Self {
        let mark = (TimestampMs(i64::MIN), Offset::ZERO);
        Self {
            next: start,
            mark,
            wake: NEVER,
            delivered_at: time,
            given_up: 0,
            removed: 0,
            removed_at: None,
            accepted: 0,
            discarded: 0,
            skipped: start.get(),
            filtered: 0,
            unseen: (start, start),
            goal_sum: 0,
            source_lost_to: Offset::ZERO,
            tenant: Owner::NODES,
            is_used: false,
        }
    }

    /// Only below this offset can a gap have had a job of the queue, if its log has this compaction `goal`.
    #[must_use]
    pub fn lost_to(&self, goal: CompactionGoal) -> Offset {
        let compacted_to = if goal_sum(goal) == self.goal_sum { Offset::ZERO } else { goal.keys };
        compacted_to.max(self.source_lost_to)
    }
}
