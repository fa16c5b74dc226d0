//! The model of one cluster: every state that it had, every record, and what happened to its archive.
//!
//! Only one step changes the cluster at a time, so its history is a sequence of states. A backup
//! and a restore name a window of this sequence.
//!
//! Not here: what a restore must return for a window ([`super::check`]).

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use tidelog_messages::access::RuleKey;
use tidelog_wire::ids::{Generation, LogId, Partition};
use tokio::time::Instant;

use super::retention::{Limit, Retention};

pub(super) const POLICY: &str = "cleanup.policy";
pub(super) const DIRTY_RATIO: &str = "min.cleanable.dirty.ratio";
pub(super) const BATCH_BYTES: &str = "max.message.bytes";
pub(super) const RETENTION_RECORDS: &str = "retention.records";
pub(super) const RETENTION_MS: &str = "retention.ms";
pub(super) const LOCAL_RETENTION_MS: &str = "local.retention.ms";
pub(super) const RETENTION_BYTES: &str = "retention.bytes";
pub(super) const SEGMENT_BYTES: &str = "segment.bytes";
/// The prefixes that get default settings, the shorter one first.
pub(super) const PREFIXES: [&str; 2] = ["p", "pay"];
/// The consumer groups of the test.
pub(super) const GROUPS: [&str; 2] = ["billing", "shipping"];

/// The records of a log, by offset.
pub(super) type Records = BTreeMap<u64, Content>;

/// A record. No two records of a seed have the same timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) timestamp: i64,
    pub(super) key: Option<Bytes>,
    pub(super) value: Option<Bytes>,
}

/// Everything that a cluster has at one moment, except for the records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    pub(super) channels: BTreeMap<String, Channel>,
    pub(super) facts: BTreeMap<Fact, String>,
}

impl State {
    /// The settings that count for a channel: its own, or else the default with the longest prefix.
    pub(super) fn settings_of(&self, name: &str) -> BTreeMap<&str, &str> {
        let defaults = self.facts.iter().filter_map(|(fact, value)| {
            let Fact::Default(prefix, setting) = fact else { return None };
            name.starts_with(prefix).then_some((setting, value))
        });
        let own = self.channels.get(name).into_iter().flat_map(|channel| &channel.settings);
        defaults.chain(own).map(|(setting, value)| (setting.as_str(), value.as_str())).collect()
    }
}

/// A value that belongs to the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fact {
    /// The password of a user.
    Password(String),
    /// The operations that a rule allows or denies.
    Rule(RuleKey),
    /// A setting of the names with one of the [`PREFIXES`].
    Default(&'static str, String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Channel {
    pub(super) generation: Generation,
    pub(super) settings: BTreeMap<String, String>,
    pub(super) logs: BTreeMap<Partition, Log>,
}

impl Channel {
    pub(super) const fn log_id(&self, partition: Partition) -> LogId {
        LogId { generation: self.generation, partition }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Log {
    /// No record is below this offset. Retention may have raised the real log start.
    pub(super) start: u64,
    pub(super) end: u64,
    /// Offset and metadata of each reader. Cursors have no metadata.
    pub(super) positions: BTreeMap<Reader, (u64, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reader {
    Cursor(String),
    Group(String),
}

/// What a log has ever had, and what its settings have ever allowed.
#[derive(Debug, Default)]
pub(super) struct LogHistory {
    pub(super) records: Records,
    /// The records of its source, if it was restored. A compaction may have hidden some of them before the
    /// test read the log, and the archive still has these.
    pub(super) inherited: Records,
    /// A trim or retention may have removed the records below this offset.
    pub(super) removable: u64,
    /// Its value at each moment.
    pub(super) removable_at: BTreeMap<usize, u64>,
    retention: Retention,
    /// The moment before the first one with a limit of age.
    ages_from: Option<usize>,
    /// Whether a limit has allowed to remove any record.
    pub(super) has_expired: bool,
    /// Whether compaction was ever switched on.
    pub(super) is_compacted: bool,
    /// Whether the archive may have the only copy of some records.
    pub(super) has_local_limit: bool,
}

impl LogHistory {
    fn expire(&mut self, now: Instant) {
        let expired = self.retention.removable(now);
        self.has_expired |= expired > 0;
        self.removable = self.removable.max(expired);
    }
}

/// A successful backup.
#[derive(Clone, Debug)]
pub(super) struct Backup {
    pub(super) name: String,
    /// The moments from its call to its return.
    pub(super) window: Range<usize>,
    /// Number of harms before it. It has verified the store, so they are no excuse for a gap.
    pub(super) harms_before: usize,
    pub(super) is_deleted: bool,
}

/// An object that the store has lost or damaged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Harm {
    /// It had these records. `is_final`: the nodes may have had no copy left.
    Records { log: LogId, offsets: Range<u64>, is_final: bool },
    /// It was a checkpoint or the manifest of a backup. A restore can notice damage, but not always a loss.
    State { backup: Option<String>, is_lost: bool },
}

impl Harm {
    /// Whether the object belonged to this backup alone.
    pub(super) fn is_of(&self, name: &str) -> bool {
        matches!(self, Self::State { backup: Some(backup), .. } if backup == name)
    }
}

/// What a reader has found in a running cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct Observation {
    pub(super) state: State,
    pub(super) records: BTreeMap<LogId, Records>,
}

#[derive(Debug)]
pub(super) struct Model {
    /// The current state. Call [`Model::record_moment`] after a change.
    pub(super) now: State,
    /// Every state so far, from the empty cluster on.
    pub(super) moments: Vec<State>,
    pub(super) logs: BTreeMap<LogId, LogHistory>,
    pub(super) backups: Vec<Backup>,
    pub(super) harms: Vec<Harm>,
}

impl Model {
    /// The model of an empty cluster.
    pub(super) fn new() -> Self {
        let now = State::default();
        let moments = vec![State::default()];
        Self { now, moments, logs: BTreeMap::new(), backups: Vec::new(), harms: Vec::new() }
    }

    /// Adds the current state to the moments, if it is new. Notes what its settings have allowed until now.
    pub(super) fn record_moment(&mut self) {
        let now = Instant::now();
        for (name, channel) in &self.now.channels {
            let settings = self.now.settings_of(name);
            let policy = settings.get(POLICY).copied().unwrap_or("delete");
            let number =
                |name: &str| settings.get(name)?.parse::<u64>().ok().filter(|_| policy.contains("delete"));
            let limits = [
                number(RETENTION_RECORDS).map(Limit::Records),
                number(RETENTION_BYTES).map(Limit::Bytes),
                number(RETENTION_MS).map(Limit::Milliseconds),
            ];

            for (partition, log) in &channel.logs {
                let written = self.logs.entry(channel.log_id(*partition)).or_default();
                written.retention.send(log.end, now);
                written.retention.set(limits.into_iter().flatten(), now);
                written.expire(now);
                written.removable = written.removable.max(log.start);
                written.ages_from =
                    written.ages_from.or(number(RETENTION_MS).map(|_| self.moments.len() - 1));
                written.has_local_limit |= number(LOCAL_RETENTION_MS).is_some();
                written.is_compacted |= policy.contains("compact");
            }
        }

        if self.moments.last() != Some(&self.now) {
            self.moments.push(self.now.clone());
        }
        for written in self.logs.values_mut() {
            written.removable_at.insert(self.moments.len() - 1, written.removable);
        }
    }

    /// Notes what retention may have removed until now from a restored copy of any moment.
    pub(super) fn age_copies(&mut self) {
        let now = Instant::now();
        for written in self.logs.values_mut() {
            // The newest state may have older settings than records.
            written.retention.revive();
            written.expire(now);
            let LogHistory { removable, removable_at, retention, ages_from, .. } = written;
            for (_, below) in removable_at.range_mut(ages_from.unwrap_or(usize::MAX)..) {
                *below = retention.too_old(now).max(*below);
            }
            removable_at.insert(self.moments.len() - 1, *removable);
        }
    }

    /// Continues with the restored copy of the cluster `lost`, after its check. Ages count from when the restore `began`.
    pub(super) fn adopt(&mut self, observed: Observation, lost: &Self, began: Instant) {
        for (log, records) in observed.records {
            let written = self.logs.entry(log).or_default();
            written.retention.send(records.keys().next_back().map_or(0, |last| last + 1), began);
            if let Some((last, record)) = records.last_key_value()
                && let Some(source) =
                    lost.logs.values().find(|source| source.records.get(last) == Some(record))
            {
                let older = source.inherited.range(..*last).chain(source.records.range(..*last));
                written.inherited = older.map(|(offset, record)| (*offset, record.clone())).collect();
            }
            written.records.extend(records);
        }
        self.now = observed.state;
        self.record_moment();
    }

    /// The current state of a log.
    pub(super) fn log_mut(&mut self, log: LogId) -> Option<&mut Log> {
        let channel = self.now.channels.values_mut().find(|channel| channel.generation == log.generation)?;
        channel.logs.get_mut(&log.partition)
    }

    /// Appends records to a log, and returns the offset of the first one.
    pub(super) fn append(&mut self, log: LogId, records: &[Content]) -> u64 {
        let Some(state) = self.log_mut(log) else { return 0 };
        let base = state.end;
        state.end += u64::try_from(records.len()).unwrap_or_default();
        self.logs.entry(log).or_default().records.extend((base..).zip(records.iter().cloned()));
        self.record_moment();
        base
    }

    /// Whether the store may have harmed the only copy of some records of a log.
    pub(super) fn may_lack_records(&self, of: LogId) -> bool {
        self.harms.iter().any(|harm| matches!(harm, Harm::Records { log, is_final: true, .. } if *log == of))
    }

    /// All current logs, with the names of their channels.
    pub(super) fn current_logs(&self) -> Vec<(String, LogId)> {
        let mut logs = Vec::new();
        for (name, channel) in &self.now.channels {
            logs.extend(channel.logs.keys().map(|partition| (name.clone(), channel.log_id(*partition))));
        }
        logs
    }
}
