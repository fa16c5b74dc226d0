//! The model of one cluster: every state that it had, every record, and what happened to its archive.
//!
//! Only one step changes the cluster at a time, so its history is a sequence of states. A backup
//! and a restore name a window of this sequence.
//!
//! Not here: what a restore must return for a window ([`super::check`]).

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use tidelog_wire::ids::{Generation, LogId, Partition};

pub(super) const POLICY: &str = "cleanup.policy";
pub(super) const DIRTY_RATIO: &str = "min.cleanable.dirty.ratio";
pub(super) const BATCH_BYTES: &str = "max.message.bytes";
pub(super) const RETENTION_RECORDS: &str = "retention.records";
pub(super) const RETENTION_MS: &str = "retention.ms";
pub(super) const LOCAL_RETENTION_MS: &str = "local.retention.ms";
/// The settings that the test changes and compares.
pub(super) const SETTINGS: [&str; 6] =
    [POLICY, DIRTY_RATIO, BATCH_BYTES, RETENTION_RECORDS, RETENTION_MS, LOCAL_RETENTION_MS];
/// The names that get a default setting. No channel of the test has such a name.
pub(super) const DEFAULTS: &str = "spare.*";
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

/// A value that belongs to the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fact {
    /// The password of a user.
    Password(String),
    /// The operations that a principal may do with a resource.
    Permission(String, String),
    /// A setting of the names in [`DEFAULTS`].
    Default(String),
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

    pub(super) fn is_compacted(&self) -> bool {
        self.settings.get(POLICY).is_some_and(|policy| policy.contains("compact"))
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
pub(super) struct Written {
    pub(super) records: Records,
    /// The records of its source, if it was restored. A compaction may have hidden some of them before the
    /// test read the log, and the archive still has these.
    pub(super) inherited: Records,
    /// A trim or retention may have removed the records below this offset.
    pub(super) removable: u64,
    /// Its value at each moment.
    pub(super) removable_at: BTreeMap<usize, u64>,
    /// The fewest records that retention ever had to keep. A removed limit still counts, because the
    /// leader may act on it a moment later.
    pub(super) kept: Option<u64>,
    /// Whether the archive may have the only copy of some records.
    pub(super) has_local_limit: bool,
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
pub(super) struct Observed {
    pub(super) state: State,
    pub(super) records: BTreeMap<LogId, Records>,
}

#[derive(Debug)]
pub(super) struct Model {
    /// The current state. Call [`Model::record_moment`] after a change.
    pub(super) now: State,
    /// Every state so far, from the empty cluster on.
    pub(super) moments: Vec<State>,
    pub(super) logs: BTreeMap<LogId, Written>,
    pub(super) backups: Vec<Backup>,
    pub(super) harms: Vec<Harm>,
}

impl Model {
    /// The model of an empty cluster.
    pub(super) fn new() -> Self {
        let (now, moments) = (State::default(), vec![State::default()]);
        Self { now, moments, logs: BTreeMap::new(), backups: Vec::new(), harms: Vec::new() }
    }

    /// Adds the current state to the moments, if it is new.
    pub(super) fn record_moment(&mut self) {
        for channel in self.now.channels.values() {
            let by_count = channel.settings.get(RETENTION_RECORDS).and_then(|count| count.parse().ok());
            let by_age = channel.settings.contains_key(RETENTION_MS).then_some(0);
            for (partition, log) in &channel.logs {
                let written = self.logs.entry(channel.log_id(*partition)).or_default();
                written.kept = [written.kept, by_count, by_age].into_iter().flatten().min();
                let expired = written.kept.map_or(0, |kept| log.end.saturating_sub(kept));
                written.removable = written.removable.max(log.start).max(expired);
                let removes = channel.settings.get(POLICY).is_none_or(|policy| policy.contains("delete"));
                written.has_local_limit |= removes && channel.settings.contains_key(LOCAL_RETENTION_MS);
            }
        }
        if self.moments.last() != Some(&self.now) {
            self.moments.push(self.now.clone());
        }
        for written in self.logs.values_mut() {
            written.removable_at.insert(self.moments.len() - 1, written.removable);
        }
    }

    /// Continues with the restored copy of the cluster `lost`, after its check.
    pub(super) fn adopt(&mut self, observed: Observed, lost: &Self) {
        for (log, records) in observed.records {
            let written = self.logs.entry(log).or_default();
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
