//! What the threads that serve clients can read of the applied state.
//!
//! Apply owns the state machines, and a fetch must not wait until apply has time for it. So apply publishes
//! shared handles here: the reader, cursors and producers of each open log, and the consumer groups,
//! transactions and queues of each data group (a raft group with logs).
//!
//! Apply adds a reader when it opens a log, and removes the reader when it closes the log. A reader that a
//! thread already holds stays usable until it is dropped. The next lookup finds no reader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_engine::log::{LogReader, SuspectLogs};
use tidelog_wire::ids::{GroupId, LogId, Offset};

use crate::groups::ConsumerGroups;
use crate::keys::{KeyMark, LogKey};
use crate::logs::{Producers, SharedMarks, SharedProducers};
use crate::mirrors::{LogMode, MirrorMarks};
use crate::queues::{Queues, SharedQueues};
use crate::shared::SharedState;
use crate::splits::Splits;
use crate::transactions::SharedTransactions;

/// What readers know of an open log.
#[derive(Clone, Debug)]
struct OpenLogView {
    reader: LogReader,
    marks: SharedMarks,
    producers: SharedProducers,
}

/// What readers know of a data group besides its logs.
type DataGroupView = (ConsumerGroups, SharedTransactions, SharedQueues);

/// The readers and cursors of all open logs. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct LogReaders {
    by_log: SharedState<BTreeMap<LogId, OpenLogView>>,
    /// The logs of `by_log` that have a compaction goal.
    with_goal: SharedState<BTreeSet<LogId>>,
    suspects: SuspectLogs,
    by_group: SharedState<BTreeMap<GroupId, DataGroupView>>,
    versions: SharedState<BTreeMap<GroupId, u16>>,
    splits: SharedState<BTreeMap<GroupId, Arc<Splits>>>,
}

impl LogReaders {
    /// No log is open yet. `suspects` is the list of the engine that will open them.
    pub(super) fn new(suspects: SuspectLogs) -> Self {
        Self { suspects, ..Self::default() }
    }

    /// The reader of a log, if it is open here.
    #[must_use]
    pub fn reader(&self, log: LogId) -> Option<LogReader> {
        self.by_log.view().get(&log).map(|open| open.reader.clone())
    }

    /// The reader of a log and its marks, if it is open here.
    #[must_use]
    pub fn reader_with_marks(&self, log: LogId) -> Option<(LogReader, SharedMarks)> {
        self.open(log).map(|open| (open.reader, open.marks))
    }

    /// The oldest offset of a log that can be read, from the nodes or from the archive. `None` if the log is
    /// not open here.
    #[must_use]
    pub fn log_start(&self, log: LogId) -> Option<Offset> {
        self.by_log.view().get(&log).map(|open| open.marks.log_start(&open.reader))
    }

    /// The oldest offset of a log that the archive must keep: the log start, or less if the archive has a
    /// gap. `None` if the log is not open here.
    #[must_use]
    pub fn archive_start(&self, log: LogId) -> Option<Offset> {
        // In this order, because apply marks a gap before it raises the log start.
        let start = self.log_start(log)?;
        Some(self.open(log)?.marks.read(|marks| marks.before_gap).map_or(start, |from| from.min(start)))
    }

    /// Up to where the replicas compact a log. `None` if the log is not open here.
    #[must_use]
    pub fn compaction_goal(&self, log: LogId) -> Option<CompactionGoal> {
        self.open(log).map(|open| open.marks.goal())
    }

    /// Who may append to a log. `None` if the log is not open here.
    #[must_use]
    pub fn mode(&self, log: LogId) -> Option<LogMode> {
        self.by_log.view().get(&log).map(|open| open.marks.read(|marks| marks.mirror.mode))
    }

    /// The key that a log demands, and the end of its plain records. `None` if it has none, or is not open here.
    #[must_use]
    pub fn log_key(&self, log: LogId) -> Option<LogKey> {
        let of = |mark: &KeyMark| LogKey { key: mark.key, plain_end: mark.plain_end };
        self.by_log.view().get(&log)?.marks.read(|marks| marks.key.as_ref().map(of))
    }

    /// The mode of a log and the state of its copy. `None` if the log is not open here.
    #[must_use]
    pub fn mirror_marks(&self, log: LogId) -> Option<MirrorMarks> {
        self.by_log.view().get(&log).map(|open| open.marks.read(|marks| marks.mirror.clone()))
    }

    /// The positions of all cursors of a log, each at least its log start. `None` if the log is not
    /// open here. This does not include entries that are committed but not applied here. For the
    /// current positions, ask the leader after a read barrier.
    #[must_use]
    pub fn cursors(&self, log: LogId) -> Option<BTreeMap<String, Offset>> {
        let cursors = self.cursors_as_set(log)?;
        let start = self.log_start(log)?;
        Some(cursors.into_iter().map(|(name, offset)| (name, offset.max(start))).collect())
    }

    /// As [`Self::cursors`], but a cursor may be below the log start. That shows which records its owner has missed.
    #[must_use]
    pub fn cursors_as_set(&self, log: LogId) -> Option<BTreeMap<String, Offset>> {
        Some(self.open(log)?.marks.read(|marks| marks.cursors.clone()))
    }

    /// The producers of a log, as this node has applied them. `None` if the log is not open here.
    #[must_use]
    pub fn producers(&self, log: LogId) -> Option<Producers> {
        self.open(log).map(|open| open.producers.view().clone())
    }

    /// The logs that are open here and have an open transaction.
    #[must_use]
    pub fn logs_in_transactions(&self) -> Vec<LogId> {
        let by_log = self.by_log.view();
        let has_open = |open: &OpenLogView| open.reader.transactions(|known| !known.open().is_empty());
        by_log.iter().filter(|(_, open)| has_open(open)).map(|(log, _)| *log).collect()
    }

    /// The consumer groups that `group` stores. `None` if it has no replica here. As with cursors,
    /// the current state needs a read barrier on the leader.
    #[must_use]
    pub fn consumer_groups(&self, group: GroupId) -> Option<ConsumerGroups> {
        Some(self.by_group.view().get(&group)?.0.clone())
    }

    /// The transactions of `group`, as [`LogReaders::consumer_groups`].
    #[must_use]
    pub fn transactions(&self, group: GroupId) -> Option<SharedTransactions> {
        Some(self.by_group.view().get(&group)?.1.clone())
    }

    /// The work queues of `group`, as [`LogReaders::consumer_groups`].
    #[must_use]
    pub fn queues(&self, group: GroupId) -> Option<SharedQueues> {
        Some(self.by_group.view().get(&group)?.2.clone())
    }

    /// Shows the consumer groups, transactions and queues of `group` to all readers, or none of them.
    pub(super) fn publish_group(&self, group: GroupId, shown: Option<DataGroupView>) {
        let mut by_group = self.by_group.write();
        match shown {
            Some(shown) => drop(by_group.insert(group, shown)),
            None => drop(by_group.remove(&group)),
        }
    }

    /// The apply version of `group`, as far as this node has applied its entries. 0 if it has never had a replica here.
    #[must_use]
    pub fn apply_version(&self, group: GroupId) -> u16 {
        self.versions.view().get(&group).copied().unwrap_or(0)
    }

    pub(super) fn publish_version(&self, group: GroupId, version: u16) {
        self.versions.write().insert(group, version);
    }

    /// The splits of `group`, as far as this node has applied them. A split shows here before its logs and queues disappear.
    #[must_use]
    pub fn splits(&self, group: GroupId) -> Option<Arc<Splits>> {
        self.splits.view().get(&group).cloned()
    }

    /// The raft group that has `log` after all splits that this node has applied, if `group` once had it. A
    /// catalogue may be older than these splits.
    #[must_use]
    pub fn after_splits(&self, group: GroupId, log: LogId) -> GroupId {
        let splits = self.splits.view();
        let child = |parent: &GroupId| splits.get(parent)?.child_with(log).filter(|child| child > parent);
        std::iter::successors(Some(group), child).last().unwrap_or(group)
    }

    /// Reads the queues of `group` for a question about `log`. `None` if the raft group has no replica here,
    /// or has given the log away. So a missing queue was never stored.
    pub fn read_queues<T>(&self, group: GroupId, log: LogId, read: impl FnOnce(&Queues) -> T) -> Option<T> {
        let found = self.queues(group)?.read(read);
        (self.after_splits(group, log) == group).then_some(found)
    }

    pub(crate) fn publish_splits(&self, group: GroupId, splits: Arc<Splits>) {
        if !splits.all().is_empty() {
            self.splits.write().insert(group, splits);
        }
    }

    fn open(&self, log: LogId) -> Option<OpenLogView> {
        self.by_log.view().get(&log).cloned()
    }

    /// The logs that are open here.
    #[must_use]
    pub fn logs(&self) -> Vec<LogId> {
        self.by_log.view().keys().copied().collect()
    }

    /// The readers of all logs that are open here, in the order of the logs.
    #[must_use]
    pub fn all(&self) -> Vec<LogReader> {
        self.by_log.view().values().map(|open| open.reader.clone()).collect()
    }

    /// The logs that are open here and have a compaction goal.
    #[must_use]
    pub fn logs_with_goal(&self) -> Vec<LogId> {
        self.with_goal.view().iter().copied().collect()
    }

    /// The logs that are open here and have damaged segments.
    #[must_use]
    pub fn damaged_logs(&self) -> Vec<LogId> {
        self.suspects_where(|reader| !reader.file_damage().is_empty())
    }

    /// The logs that are open here and have ranges that the disk refuses to read.
    #[must_use]
    pub fn refused_logs(&self) -> Vec<LogId> {
        self.suspects_where(|reader| !reader.refusals().is_empty())
    }

    /// The logs that are open here and need a copy from another replica: the damaged and the refused ones.
    #[must_use]
    pub fn logs_to_repair(&self) -> Vec<LogId> {
        self.suspects_where(|reader| !reader.file_damage().is_empty() || !reader.refusals().is_empty())
    }

    fn suspects_where(&self, is_wanted: impl Fn(&LogReader) -> bool) -> Vec<LogId> {
        let mut logs = self.suspects.logs();
        logs.retain(|log| self.reader(*log).is_some_and(|reader| is_wanted(&reader)));
        logs
    }

    /// Notes that an open log has a compaction goal. It keeps one until it is closed.
    pub(crate) fn note_goal(&self, log: LogId) {
        self.with_goal.write().insert(log);
    }

    pub(super) fn insert(
        &self,
        log: LogId,
        reader: LogReader,
        marks: SharedMarks,
        producers: SharedProducers,
    ) {
        if marks.goal() != CompactionGoal::default() {
            self.note_goal(log);
        }

        let open = OpenLogView { reader, marks, producers };
        self.by_log.write().insert(log, open);
    }

    pub(super) fn remove(&self, log: LogId) {
        self.by_log.write().remove(&log);
        self.with_goal.write().remove(&log);
    }
}
