//! **A record is delivered until it is accepted or given up, and never after a confirmed accept** (docs/applications/queues.md).
//!
//! | file | what it knows | what it checks |
//! |---|---|---|
//! | [`records`] | the records of each log, and which of them it may have lost | |
//! | [`locks`] | what each holder has said, and when | the reasons for which a lock may end |
//! | [`ledger`] | the committed entries of a queue | no record is skipped, dropped, early, out of order, or taken again |
//! | [`responses`] | what nodes tell workers | each delivery and each confirmation is committed; the bytes of records |
//! | [`letters`] | the batches of the dead-letter channel | one letter for each record that is given up, with its report and the rights of its principal |
//! | [`dead_letters`] | what operators have asked for | only a record that was given up is retried; a copy survives the log |
//! | [`counts`] | which records are jobs | the counts of a queue add up, and have each job that the log has lost |
//!
//! The checkers never compute a decision of a leader. They only demand a reason for each one.

mod counts;
mod dead_letters;
mod ledger;
mod letters;
pub(crate) mod locks;
pub(super) mod records;
mod responses;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tidelog_state::queues::{Queue, QueueCommand, QueueKey};
use tidelog_wire::ids::{
    ChannelUuid, Generation, LogId, NodeId, Offset, QueueId, RaftIndex, Term, TimestampMs,
};
use tidelog_wire::lengths::wide;
use tidelog_wire::records::{Record, TransactionEnd};

use self::ledger::{Entry, Ledger};
use self::letters::Rights;
use self::locks::{ClusterTimes, Holders};
use self::records::{Log, WrittenRecords};
use super::compaction::Compaction;
use super::transactions::Transactions;
use super::{Result, Violation, holds};
use crate::clients::protocol::channel_name;
use crate::coverage::{Coverage, CoverageEvent};
use crate::settings::ShareGroup;

const NEVER_AGAIN: &str = "a finished record is never delivered again";
const COUNTS: &str = "delivery counts rise strictly";
const NONE_LOST: &str = "each record is accepted, given up or removed";
const ONE_HOLDER: &str = "a record has one holder";
const LETTERS: &str = "each record that is given up has one dead letter";
const BOUNDS: &str = "a queue keeps its limits";
const SAME_BYTES: &str = "a worker gets the records of the log";

/// When an entry is applied for the first time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub(crate) index: RaftIndex,
    pub(crate) term: Term,
    /// The time of a correct clock.
    pub(crate) now_ms: i64,
    /// No node may think that the time of the cluster is later.
    pub(crate) latest: TimestampMs,
}

/// What the other checkers know of the logs.
#[derive(Clone, Copy)]
pub(crate) struct OtherOracles<'a> {
    pub(crate) transactions: &'a Transactions,
    pub(crate) compaction: &'a Compaction,
}

/// A take that a node has answered.
#[derive(Clone, Copy)]
pub(crate) struct Take<'a> {
    pub(crate) group: &'a str,
    pub(crate) connection: u64,
    pub(crate) records_max: u32,
    /// When the node began it.
    pub(crate) began_ms: i64,
}

/// The checkers of work queues.
#[derive(Debug, Default)]
pub(crate) struct Queues {
    groups: BTreeMap<String, ShareGroup>,
    /// The group of each subscription.
    owners: BTreeMap<QueueId, String>,
    /// The groups whose subscription is active.
    subscribed: BTreeSet<String>,
    /// The name and the id of each channel that was created.
    channels: BTreeMap<Generation, (String, String)>,
    deleted: BTreeSet<Generation>,
    closed: BTreeSet<Generation>,
    /// By the name of the group.
    rights: BTreeMap<String, Rights>,
    logs: BTreeMap<LogId, WrittenRecords>,
    /// By log, and by the name of the group.
    ledgers: BTreeMap<LogId, BTreeMap<String, Ledger>>,
    pub(crate) holders: Holders,
    pub(crate) times: ClusterTimes,
    /// The events that the checkers have seen.
    pub(crate) seen: Coverage,
}

impl Queues {
    /// The run has these groups.
    pub(crate) fn begin(&mut self, groups: &[ShareGroup]) {
        self.groups = groups.iter().map(|group| (group.name.clone(), group.clone())).collect();
        groups.iter().flat_map(ShareGroup::rights).for_each(|rule| self.changed_right(&rule, false));
    }

    /// Whether the run has queues.
    pub(crate) fn is_used(&self) -> bool {
        !self.groups.is_empty()
    }

    /// A node knows the number of a group's subscription.
    pub(crate) fn numbered(&mut self, queue: QueueId, group: &str) {
        self.owners.entry(queue).or_insert_with(|| group.to_owned());
    }

    /// The group of a subscription.
    pub(crate) fn owner(&self, queue: QueueId) -> Option<&str> {
        self.owners.get(&queue).map(String::as_str)
    }

    /// The subscription of a group is active.
    pub(crate) fn activated(&mut self, group: &str) {
        self.subscribed.insert(group.to_owned());
    }

    pub(crate) fn is_subscribed(&self, group: &str) -> bool {
        self.subscribed.contains(group)
    }

    pub(crate) fn created(&mut self, generation: Generation, name: &str, id: ChannelUuid) {
        self.channels.entry(generation).or_insert_with(|| (name.to_owned(), id.to_string()));
    }

    pub(crate) fn deleted(&mut self, generations: &[Generation]) {
        self.deleted.extend(generations);
    }

    pub(crate) fn closed(&mut self, generations: &[Generation]) {
        self.closed.extend(generations);
    }

    pub(crate) fn appended(&mut self, log: LogId, base: Offset, batch: &Bytes) {
        self.logs.entry(log).or_default().appended(base, batch);
    }

    /// The log starts at `start`. With `is_by_finished`, only `retention.finished` allows that.
    pub(crate) fn trimmed(&mut self, log: LogId, start: Offset, is_by_finished: bool) {
        self.logs.entry(log).or_default().trimmed(start);
        let ledgers = self.ledgers.get_mut(&log).into_iter().flat_map(BTreeMap::values_mut);
        ledgers.for_each(|ledger| ledger.counts.trimmed(start, is_by_finished));
    }

    /// `retention.finished` or a policy was changed somewhere. A queue may learn that before it counts its unseen records.
    pub(crate) fn retention_changed(&mut self) {
        let ledgers = self.ledgers.values_mut().flat_map(BTreeMap::values_mut);
        ledgers.for_each(|ledger| ledger.counts.unseen_removed = 0);
    }

    fn ledger(&self, group: &str, log: LogId) -> Option<&Ledger> {
        self.ledgers.get(&log)?.get(group)
    }

    /// How often a queue has given a record up, its dead letters, and its accepted records.
    pub(crate) fn totals(&self, group: &str, log: LogId) -> [u64; 3] {
        self.ledger(group, log).map_or([0; 3], |ledger| {
            let accepted = ledger.counts.progress.map_or(0, |progress| progress.accepted);
            [ledger.given_up, wide(ledger.dead_letters.len()), accepted]
        })
    }

    /// A command has changed queues.
    ///
    /// # Errors
    /// A change has no reason.
    pub(crate) fn applied(
        &mut self,
        command: &QueueCommand,
        at: Moment,
        others: OtherOracles<'_>,
    ) -> Result<()> {
        match command {
            QueueCommand::Open { queue, starts, .. } => starts.iter().try_for_each(|(log, opening)| {
                self.with_ledger(QueueKey { log: *log, queue: *queue }, at, others, |ledger, entry| {
                    ledger.opens(opening, entry)
                })
            }),
            QueueCommand::Change { key, change } => {
                self.with_ledger(*key, at, others, |ledger, entry| ledger.changes(change, entry))
            }
            QueueCommand::Delete { keys } => {
                Err(Violation::of("a share group stays", format!("the queues {keys:?} are deleted")))
            }
            QueueCommand::Restore { key, .. } => {
                Err(Violation::of("a share group stays", format!("the queue {key:?} is replaced")))
            }
        }
    }

    /// Checks the number of unfinished records of each queue.
    ///
    /// # Errors
    /// One has more than `max`.
    pub(crate) fn check_sizes(&mut self, max: usize) -> Result<()> {
        let sizes = self.ledgers.values().flat_map(BTreeMap::values).map(|ledger| ledger.unfinished.len());
        let most = sizes.max().unwrap_or(0);
        self.seen.add(CoverageEvent::QueueFull, u64::from(most == max));
        holds(BOUNDS, most <= max, || format!("{most} unfinished records, at most {max}"))
    }

    fn with_ledger(
        &mut self,
        key: QueueKey,
        at: Moment,
        OtherOracles { transactions, compaction }: OtherOracles<'_>,
        act: impl FnOnce(&mut Ledger, &mut Entry<'_>) -> Result<()>,
    ) -> Result<()> {
        let group = self.owners.get(&key.queue).and_then(|name| self.groups.get(name));
        let group = group.ok_or_else(|| Violation::of("a queue has a share group", format!("{key:?}")))?;
        let log =
            Log { id: key.log, written: self.logs.entry(key.log).or_default(), transactions, compaction };
        let ledger = self.ledgers.entry(key.log).or_default().entry(group.name.clone()).or_default();
        let holders = &self.holders;
        let times = &self.times;
        let deleted = &self.deleted;
        let denial = self.rights.get(&group.name).and_then(Rights::denial);
        act(ledger, &mut Entry { group, log, holders, times, deleted, denial, at, seen: &mut self.seen })
    }

    /// A replica has this state of a queue.
    ///
    /// # Errors
    /// Its counts do not add up. Or it has applied all entries of the queue, and has another state than they leave.
    pub(crate) fn stored(&self, node: NodeId, key: QueueKey, queue: &Queue) -> Result<()> {
        holds(NONE_LOST, queue.is_balanced(), || format!("node {node}, {key:?} is not balanced: {queue:?}"))?;
        let ledger = self.owners.get(&key.queue).and_then(|group| self.ledger(group, key.log));
        let Some(ledger) = ledger.filter(|ledger| ledger.revision == queue.revision) else { return Ok(()) };
        let has_rest = (&queue.dead_letters, &queue.spans) == (&ledger.dead_letters, &ledger.counts.spans)
            && ledger.counts.progress.is_none_or(|progress| progress == queue.progress);
        holds("replicas have equal queues", has_rest, || {
            format!(
                "node {node}, {key:?}: {queue:?}, expected {:?} and {:?}",
                ledger.dead_letters, ledger.counts
            )
        })?;
        holds("replicas have equal queues", *queue.records() == ledger.unfinished, || {
            let offsets =
                |all: &BTreeMap<Offset, _>| all.keys().map(|offset| offset.get()).collect::<Vec<_>>();
            let found = offsets(queue.records());
            let expected = offsets(&ledger.unfinished);
            format!("node {node}, {key:?} after entry {}: {found:?}, expected {expected:?}", queue.revision)
        })
    }

    /// For each group that has a queue for the log: the first record that it has not finished.
    fn firsts(
        &self,
        id: LogId,
        OtherOracles { transactions, compaction }: OtherOracles<'_>,
    ) -> Vec<(&str, Option<Offset>)> {
        let Some(((name, _), written)) = self.channels.get(&id.generation).zip(self.logs.get(&id)) else {
            return Vec::new();
        };
        let log = Log { id, written, transactions, compaction };
        let new = Ledger::default();
        let own = self.groups.values().filter(|group| channel_name(group.channel) == *name);
        own.filter_map(|group| {
            let ledger = self.ledger(&group.name, id).or(self.is_subscribed(&group.name).then_some(&new))?;
            Some((group.name.as_str(), ledger.first_unfinished(group, log)))
        })
        .collect()
    }

    /// All queues of the log have finished the records below this offset, and one has taken each that another has skipped.
    /// `None` if it has no queue.
    pub(crate) fn first_unfinished(&self, log: LogId, others: OtherOracles<'_>) -> Option<Offset> {
        let firsts = self.firsts(log, others).into_iter().map(|(_, first)| first.unwrap_or(Offset(u64::MAX)));
        firsts.chain(self.first_unclaimed(log, others)).min()
    }

    /// The first record in the log that a filter has skipped, and that no queue has taken.
    fn first_unclaimed(
        &self,
        id: LogId,
        OtherOracles { transactions, compaction }: OtherOracles<'_>,
    ) -> Option<Offset> {
        let log = Log { id, written: self.logs.get(&id)?, transactions, compaction };
        let all = self.ledgers.get(&id)?;
        let is_unclaimed = |offset: &Offset| {
            !all.values().any(|ledger| ledger.histories.contains_key(offset))
                && !log.may_lack(*offset)
                && log.outcome(*offset) != Some(TransactionEnd::Aborted)
        };
        all.values().filter_map(|ledger| ledger.skipped.iter().copied().find(is_unclaimed)).min()
    }

    /// Whether the log start has passed an offset.
    pub(crate) fn is_trimmed(&self, log: LogId, offset: Offset) -> bool {
        self.logs.get(&log).is_some_and(|written| offset < written.start)
    }

    /// Whether the filter of a group skips a record.
    pub(crate) fn skips(&self, group: &str, record: &Record) -> bool {
        self.groups.get(group).is_some_and(|group| group.skips(record))
    }

    /// At the end of a run: a record that a group has not finished, or has not counted as removed.
    pub(crate) fn unfinished(&self, others: OtherOracles<'_>) -> Option<Violation> {
        self.logs.keys().filter(|log| !self.closed.contains(&log.generation)).find_map(|log| {
            let mut ledgers = self.ledgers.get(log).into_iter().flatten();
            if let Some((group, ledger)) = ledgers.find(|(_, ledger)| !ledger.counts.has_unseen()) {
                return Some(Violation::of(
                    NONE_LOST,
                    format!("group {group}, log {log}: {:?}", ledger.counts),
                ));
            }

            let start = self.logs.get(log)?.start;
            let mut dead = self
                .ledgers
                .get(log)
                .into_iter()
                .flat_map(BTreeMap::values)
                .flat_map(|ledger| ledger.dead_letters.range(..start));

            if let Some(lost) = dead.find(|(_, dead)| !dead.has_copy) {
                return Some(Violation::of(
                    NONE_LOST,
                    format!("log {log} starts at {start}, and keeps {lost:?}"),
                ));
            }

            let (group, offset) =
                self.firsts(*log, others).into_iter().find_map(|(group, first)| Some((group, first?)))?;
            let state = self.ledger(group, *log).and_then(|ledger| ledger.unfinished.get(&offset));
            Some(Violation::of(
                NONE_LOST,
                format!("group {group}, log {log}, offset {offset} stays {state:?}"),
            ))
        })
    }
}
