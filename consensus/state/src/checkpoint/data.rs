//! The encoding of a data group's state in a checkpoint. The engine's part of the checkpoint stores the logs
//! themselves.
//!
//! Older releases must be able to read a state that uses no newer feature. So the encoder writes the oldest
//! format version that has all of its content.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_engine::replica::LogCheckpoint;
use tidelog_engine::transactions::LogTransactions;
use tidelog_wire::fields::{FieldReader, FieldWriter, ITEMS_MAX, MalformedField, TEXT_BYTES_MAX};
use tidelog_wire::ids::{Generation, LogId, Offset, RaftIndex};

use super::catalogue::STATE_VERSION;
use crate::channels::RecentEnds;
use crate::command::items;
use crate::groups::{ConsumerState, offsets_max};
use crate::logs::{ClosedGenerations, IdempotencyKeys, Marks, OwnedProducers};
use crate::mirrors::MirrorMarks;
use crate::queues::{Queue, QueueKey, Queues};
use crate::splits::Splits;
use crate::transactions::{Participant, TransactionState};

/// Maximum number of logs in a raft group.
pub const LOGS_PER_GROUP_MAX: u32 = 50_000;

/// Marks the state in a checkpoint as that of a data machine.
const KIND_DATA: u8 = 2;
/// The version of a state with transactions. A state that needs neither this nor a later version has version
/// 1, which release 0.1 reads.
const WITH_TRANSACTIONS: u16 = 2;
/// The version of a state with work queues.
const WITH_QUEUES: u16 = 3;
/// The version of a state with producers that have an owner.
const WITH_OWNERS: u16 = 4;
/// The version of a state with splits.
const WITH_SPLITS: u16 = 5;
/// The version of a state with idempotency keys.
const WITH_KEYS: u16 = 6;
/// The version of a state with logs that are or were mirrored or read-only, or have copied gaps.
const WITH_MIRRORS: u16 = 7;
/// The version of a state with logs that take only encrypted records.
const WITH_ENCRYPTION: u16 = 8;

/// The named positions in a checkpoint of a data group, for a restore from the archive.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Positions {
    /// The marks of each log that has any.
    pub marks: BTreeMap<LogId, Marks>,
    /// The consumer groups whose offsets the raft group stores.
    pub consumers: ConsumerState,
    /// The ends of the logs of recently deleted channels.
    pub closed_ends: BTreeMap<LogId, Offset>,
    /// The transactions of each log that has an open one, or has had an abort.
    pub in_logs: BTreeMap<LogId, LogTransactions>,
    /// The tokens of the backups that hold commits back.
    pub holds: BTreeSet<u64>,
    /// Whether the raft group is the coordinator of a transactional id, or has taken part in a transaction.
    pub has_transactions: bool,
    /// The work queues.
    pub queues: BTreeMap<QueueKey, Queue>,
}

impl Positions {
    /// Decodes them from the state of a checkpoint.
    ///
    /// # Errors
    /// The invalid field.
    pub fn decode(state: &[u8]) -> Result<Self, MalformedField> {
        DataState::decode(state).map(|state| {
            let DataState { marks, consumers, ends, transactions, in_logs, queues, .. } = state;
            let queues = queues.all().clone();
            let TransactionState { coordinator, participant } = transactions;
            let has_transactions = !coordinator.ids().is_empty() || participant != Participant::default();
            let closed_ends = ends.iter().flat_map(|(&generation, ends)| {
                ends.iter().map(move |(&partition, end)| (LogId { generation, partition }, end.offset))
            });
            let closed_ends = closed_ends.collect();
            let holds = coordinator.holds().clone();
            Self { marks, consumers, closed_ends, in_logs, holds, has_transactions, queues }
        })
    }

    /// Removes all that is stored with the logs for which `kept` is false. Offsets of consumer groups stay.
    pub fn retain_logs(&mut self, kept: impl Fn(LogId) -> bool) {
        self.marks.retain(|log, _| kept(*log));
        self.in_logs.retain(|log, _| kept(*log));
        self.queues.retain(|key, _| kept(key.log));
    }

    /// Takes what describes the logs from a `later` state of the raft group. The readers stay where they are.
    pub(crate) fn advance_logs(&mut self, later: Self) {
        let Self { marks, closed_ends, in_logs, holds, has_transactions, consumers: _, queues: _ } = later;
        for (log, marks) in marks {
            let known = self.marks.entry(log).or_default();
            *known = Marks { cursors: std::mem::take(&mut known.cursors), ..marks };
        }
        self.closed_ends = closed_ends;
        self.in_logs = in_logs;
        self.holds.retain(|token| holds.contains(token));
        self.has_transactions |= has_transactions;
    }
}

/// The state of a data group without its logs. The default is the state of a new group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DataState {
    pub(crate) closed: ClosedGenerations,
    /// The ends of closed logs, by generation.
    pub(crate) ends: RecentEnds<Generation>,
    pub(crate) consumers: ConsumerState,
    /// The marks of each log that has any.
    pub(crate) marks: BTreeMap<LogId, Marks>,
    pub(crate) transactions: TransactionState,
    /// The transactions of each log that has an open one, or has had an abort.
    pub(crate) in_logs: BTreeMap<LogId, LogTransactions>,
    pub(crate) queues: Queues,
    /// The producers with an owner, for each log that has any. The checkpoint stores the others with their log.
    pub(crate) producers: BTreeMap<LogId, OwnedProducers>,
    pub(crate) splits: Splits,
    pub(crate) keys: IdempotencyKeys,
}

impl DataState {
    /// Removes the marks, open transactions, producers, idempotency keys and queues of all logs for which
    /// `kept` is false.
    pub(crate) fn retain(&mut self, kept: impl Fn(LogId) -> bool) {
        self.marks.retain(|log, _| kept(*log));
        self.in_logs.retain(|log, _| kept(*log));
        self.producers.retain(|log, _| kept(*log));
        self.keys.retain(&kept);
        self.queues.retain(kept);
    }

    /// The state that a split gives to the child with `logs`.
    pub(crate) fn into_child(self, logs: &BTreeSet<LogId>) -> Self {
        let Self { marks, mut transactions, in_logs, queues, producers, keys, .. } = self;
        let participant = transactions.participant.split_off(logs);
        let transactions = TransactionState { participant, ..TransactionState::default() };
        let mut child = Self { marks, transactions, in_logs, queues, producers, keys, ..Self::default() };
        child.retain(|log| logs.contains(&log));
        child
    }

    /// Encodes the state, little-endian. Texts and lists are as in [`crate::command::encode`].
    ///
    /// | field             | size | meaning                                                    |
    /// |-------------------|-----:|------------------------------------------------------------|
    /// | `version`         |    2 | 1 to 8; a reader refuses every value it does not know      |
    /// | `kind`            |    1 | 2, a data machine                                          |
    /// | reserved          |    1 | zero, enforced                                             |
    /// | `forgotten_to`    |    8 | all generations up to this one are closed, unless their logs are open |
    /// | `forgotten_epoch` |    4 | highest last leader epoch of these generations             |
    /// | `closed`          | list | generation (8), last leader epoch (4), ascending           |
    /// | `ends`            | list | order (8), generation (8), list of: partition (4), offset (8), list of: text cursor name; ascending by order |
    /// | `hour`            |    8 | number of hours that leaders have counted                  |
    /// | `claims_expired`  |    8 | number of the last claim that creates no consumer group    |
    /// | `consumers`       | list | text name, hour of the last activity (8), list of: log, signed offset (8), leader epoch (4), text metadata; epoch (4), bytes of the state, list of: text member id, bytes of the member; ascending by name, log and id |
    /// | `marks`           | list | log: generation (8), partition (4); the fields of [`Marks`]; ascending by log |
    ///
    /// Version 2 continues with the fields of [`TransactionState`], with those of [`LogTransactions`] by log, and with the
    /// staged offsets of each consumer group that has any. Version 3 then has the [`Queues`], and version 4 the
    /// [`OwnedProducers`] by log. Version 5 adds the [`Splits`], and version 6 the [`IdempotencyKeys`].
    /// Version 7 has optional [`MirrorMarks`] for each item of `marks`, and version 8 then an optional
    /// [`KeyMark`](crate::keys::KeyMark) for each.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let staged: Vec<_> = self.consumers.groups().filter(|(_, group)| !group.staged.is_empty()).collect();
        let version = self.version();
        let mut out = FieldWriter::new();
        let logs_max = items(LOGS_PER_GROUP_MAX);
        out.put(&version).put(&[KIND_DATA, 0]);
        out.put(&self.closed).put(&self.ends).put(&self.consumers).map(&self.marks, logs_max);

        if version >= WITH_TRANSACTIONS {
            out.put(&self.transactions).map(&self.in_logs, logs_max);
            out.each(staged.into_iter(), ITEMS_MAX, |out, (name, group)| {
                out.text(name, TEXT_BYTES_MAX).map(&group.staged, offsets_max());
            });
        }
        if version >= WITH_QUEUES {
            out.put(&self.queues);
        }
        if version >= WITH_OWNERS {
            out.map(&self.producers, logs_max);
        }

        if version >= WITH_SPLITS {
            out.put(&self.splits);
        }
        if version >= WITH_KEYS {
            out.put(&self.keys);
        }
        if version >= WITH_MIRRORS {
            for Marks { mirror, .. } in self.marks.values() {
                out.put(&(*mirror != MirrorMarks::default()).then(|| mirror.clone()));
            }
        }

        for marks in self.marks.values().filter(|_| version >= WITH_ENCRYPTION) {
            out.put(&marks.key);
        }
        out.into_bytes()
    }

    /// The oldest version that has all of this state.
    fn version(&self) -> u16 {
        if self.marks.values().any(|marks| marks.key.is_some()) {
            return WITH_ENCRYPTION;
        }
        if self.marks.values().any(|marks| marks.mirror != MirrorMarks::default()) {
            return WITH_MIRRORS;
        }
        if !self.keys.is_empty() {
            return WITH_KEYS;
        }
        if !self.splits.all().is_empty() {
            return WITH_SPLITS;
        }

        if !self.producers.is_empty() {
            return WITH_OWNERS;
        }

        let is_plain = self.transactions == TransactionState::default()
            && self.in_logs.is_empty()
            && self.consumers.groups().all(|(_, group)| group.staged.is_empty());
        match (self.queues.all().is_empty(), is_plain) {
            (false, _) => WITH_QUEUES,
            (true, false) => WITH_TRANSACTIONS,
            (true, true) => STATE_VERSION,
        }
    }

    /// Decodes the bytes of [`DataState::encode`].
    pub(crate) fn decode(state: &[u8]) -> Result<Self, MalformedField> {
        let mut from = FieldReader::new(state);
        let version = from.get::<u16>("version")?;
        let logs_max = items(LOGS_PER_GROUP_MAX);
        if !(STATE_VERSION..=WITH_ENCRYPTION).contains(&version) {
            return Err(MalformedField { field: "version", problem: "not the value that it must have" });
        }

        from.only("kind", [KIND_DATA, 0])?;
        let closed = from.get("closed")?;
        let ends = from.get("ends")?;
        let consumers = from.get("consumers")?;
        let mut state =
            Self { closed, ends, consumers, marks: from.map("marks", logs_max)?, ..Self::default() };

        if version >= WITH_TRANSACTIONS {
            state.transactions = from.get("transactions")?;
            state.in_logs = from.map("in_logs", logs_max)?;
            let mut before = None;
            for _ in 0..from.get::<u32>("staged")? {
                let name: String = from.get("staged")?;
                let staged = from.map("staged", offsets_max())?;
                if before.as_ref() >= Some(&name)
                    || staged.is_empty()
                    || !state.consumers.restore_staged(&name, staged)
                {
                    let problem = "empty, out of order, or of a consumer group that is not stored";
                    return Err(MalformedField { field: "staged", problem });
                }
                before = Some(name);
            }
        }

        if version >= WITH_QUEUES {
            state.queues = from.get("queues")?;
        }
        if version >= WITH_OWNERS {
            state.producers = from.map("producers", logs_max)?;
        }
        if version >= WITH_SPLITS {
            state.splits = from.get("splits")?;
        }
        if version >= WITH_KEYS {
            state.keys = from.get("keys")?;
        }

        for marks in state.marks.values_mut().filter(|_| version >= WITH_MIRRORS) {
            let mirror: Option<MirrorMarks> = from.get("mirror")?;
            if mirror == Some(MirrorMarks::default()) {
                return Err(MalformedField { field: "mirror", problem: "present, but empty" });
            }
            marks.mirror = mirror.unwrap_or_default();
        }

        for marks in state.marks.values_mut().filter(|_| version >= WITH_ENCRYPTION) {
            marks.key = from.get("key")?;
        }

        if version != state.version() {
            return Err(MalformedField { field: "version", problem: "newer than the state needs" });
        }
        from.end()?;
        Ok(state)
    }

    /// Decodes the state of a checkpoint, and checks it against the last entry and the logs of that
    /// checkpoint.
    pub(crate) fn decode_checked(
        state: &[u8],
        applied: RaftIndex,
        logs: &[LogCheckpoint],
    ) -> Result<Self, MalformedField> {
        let state = Self::decode(state)?;
        if state.transactions.coordinator.has_changed_after(applied) {
            let problem = "an id that has changed after the checkpoint";
            return Err(MalformedField { field: "coordinator", problem });
        }

        // The two starts are equal if a full disk has interrupted a rise of the local start.
        let is_above_start = |known: &LogCheckpoint| {
            let archived_from = state.marks.get(&known.log).and_then(|marks| marks.archived_from);
            archived_from.is_some_and(|first| first > known.state.start)
        };
        if logs.iter().any(is_above_start) {
            return Err(MalformedField { field: "archived_from", problem: "above the local start" });
        }
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use tidelog_engine::log::compaction::CompactionGoal;
    use tidelog_wire::ids::{LeaderEpoch, LogId, Offset, Partition};

    use super::*;
    use crate::channels::{Ends, LogEnd};
    use crate::groups::{ConsumerCommand, ConsumerGroups, ConsumerOffset, MembershipChange, OpaqueBytes};

    const LOG: LogId = LogId { generation: Generation(4), partition: Partition(1) };

    fn marks() -> BTreeMap<LogId, Marks> {
        let marks = Marks {
            cursors: [("audit".to_owned(), Offset(0)), ("billing".to_owned(), Offset(77))].into(),
            archived_from: Some(Offset(30)),
            before_gap: Some(Offset(10)),
            goal: CompactionGoal { keys: Offset(77), tombstones: Offset(70) },
            mirror: MirrorMarks::default(),
            key: None,
        };
        [(LOG, marks)].into()
    }

    fn consumers() -> ConsumerState {
        let consumers = ConsumerGroups::default();
        consumers.apply(ConsumerCommand::Age {
            hour: 5,
            hours_kept: 168,
            active: Vec::new(),
            claims_expired: 8,
        });

        let offset = Offset(77);
        let leader_epoch = LeaderEpoch(3);
        let offset = ConsumerOffset { offset: offset.into(), leader_epoch, metadata: "note".to_owned() };
        let name = "billing".to_owned();
        consumers.apply(ConsumerCommand::Commit {
            name,
            claim: 9,
            set: vec![(LOG, offset)],
            remove: Vec::new(),
        });

        let members = vec![("a".to_owned(), Some(OpaqueBytes("member".into())))];
        let change =
            MembershipChange { epoch: 2, state: OpaqueBytes("state".into()), is_complete: true, members };
        consumers.apply(ConsumerCommand::SetMembers { name: "billing".to_owned(), claim: 9, change });
        consumers.all()
    }

    #[test]
    fn format_1_data_machine_bytes_never_change() {
        let golden = include_bytes!("../../testdata/format-1/data-machine.bin");
        let mut state = DataState { consumers: consumers(), marks: marks(), ..DataState::default() };
        state.closed.close(Generation(3), LeaderEpoch(17));
        state.closed.close(Generation(9), LeaderEpoch(0));
        let end = LogEnd { offset: Offset(100), cursors: ["billing".to_owned()].into() };
        state.ends.insert(Generation(3), Ends::from([(Partition(1), end)]));
        assert_eq!(state.encode(), golden);
        assert_eq!(DataState::decode(golden), Ok(state));
    }

    /// Regression: an unsafe recovery dropped a log but kept its goal of compaction, or its start in the
    /// archive. The node could not load the new checkpoint.
    #[test]
    fn a_dropped_log_leaves_no_position_behind() {
        let mut state = DataState { marks: marks(), ..DataState::default() };
        state.retain(|_| true);
        assert_eq!(state.marks, marks());
        state.retain(|_| false);
        assert_eq!(state, DataState::default());
    }

    /// Another version or kind, a reserved byte that is not zero, a missing byte and an additional
    /// byte are all rejected.
    #[test]
    fn data_machine_bytes_that_are_not_ours_are_refused() {
        let golden = DataState::default().encode();
        for at in 0..4 {
            let mut bytes = golden.clone();
            if let Some(byte) = bytes.get_mut(at) {
                *byte = 7;
            }
            assert!(DataState::decode(&bytes).is_err(), "byte {at}");
        }

        assert!(DataState::decode(&[golden.as_slice(), &[0]].concat()).is_err());
        assert!(DataState::decode(golden.split_last().map_or(&[], |(_, rest)| rest)).is_err());
    }
}
