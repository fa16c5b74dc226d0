//! Consumer groups: their committed offsets, stored by one raft group for each consumer group.
//!
//! Why these are not cursors ([`super::cursors`]), although both are named offsets: a member commits
//! the offsets of many partitions at one node, the coordinator. Their logs may be in several raft
//! groups with different leaders. Cursors are stored with each log, so one commit would be several
//! entries on several nodes, could succeed for some partitions only, and could not be fenced by the
//! epoch of the consumer group.
//!
//! [`Catalogue::consumer_home`](crate::apply::Catalogue::consumer_home) names the raft group. Its
//! leader coordinates the members, which are not replicated.
//!
//! Each offset belongs to one log, so to one generation of the channel. This state machine does not
//! know channels. The coordinator removes the offsets of ended generations with a later commit.
//!
//! **Expiry without a clock.** While a raft group stores consumer groups, its leader proposes one
//! [`ConsumerCommand::Age`] an hour. It measures the hour with a clock that cannot jump, and names
//! the active groups. So a wrong clock deletes nothing, and a change of the leader only extends the
//! time that offsets are kept.
//!
//! Readers on other threads share the state. Only apply writes it.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use tidelog_wire::encode_struct;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::LogId;

use crate::entry::{ConsumerCommand, ConsumerOffset, LOGS_PER_ENTRY_MAX, items};
use crate::outcome::{Outcome, Refusal};

/// Maximum number of consumer groups in one raft group. One entry can name all of them.
pub const CONSUMER_GROUPS_MAX: u32 = 4096;
/// Maximum size of all consumer groups in one raft group: names, metadata, and
/// [`OFFSET_BYTES`] for each offset.
pub const CONSUMER_BYTES_MAX: u64 = 16 << 20;
/// The size that one offset without metadata counts.
const OFFSET_BYTES: u64 = 64;
const _: () = assert!(LOGS_PER_ENTRY_MAX == 4096);

/// The consumer groups of one raft group. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct ConsumerGroups {
    state: Arc<RwLock<ConsumerState>>,
}

/// The state of all consumer groups of one raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerState {
    hour: u64,
    groups: BTreeMap<String, ConsumerGroup>,
    /// Size of `groups` as counted for [`CONSUMER_BYTES_MAX`].
    bytes: u64,
}

/// The stored part of one consumer group. It has at least one offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerGroup {
    /// The newest epoch that committed offsets; -1 if no member has.
    pub group_epoch: i32,
    /// The hour of the last activity.
    pub active: u64,
    /// The committed offsets.
    pub offsets: BTreeMap<LogId, ConsumerOffset>,
}

encode_struct!(ConsumerGroup { group_epoch, active, offsets: map offsets_max() });

impl ConsumerGroups {
    pub(super) fn of(state: ConsumerState) -> Self {
        Self { state: Arc::new(RwLock::new(state)) }
    }

    /// Returns what `read` returns for the current state. Apply waits meanwhile, so `read` must be
    /// quick.
    pub fn read<T>(&self, read: impl FnOnce(&ConsumerState) -> T) -> T {
        read(&self.state.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(in crate::apply) fn all(&self) -> ConsumerState {
        self.read(ConsumerState::clone)
    }

    pub(in crate::apply) fn apply(&self, command: ConsumerCommand) -> Outcome {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        match state.apply(command) {
            Ok(()) => Outcome::ConsumersChanged,
            Err(refusal) => Outcome::Refused(refusal),
        }
    }
}

impl ConsumerState {
    /// The number of hours that leaders have counted.
    #[must_use]
    pub const fn hour(&self) -> u64 {
        self.hour
    }

    /// A consumer group with committed offsets.
    #[must_use]
    pub fn group(&self, name: &str) -> Option<&ConsumerGroup> {
        self.groups.get(name)
    }

    /// All consumer groups with committed offsets, by name.
    pub fn groups(&self) -> impl Iterator<Item = (&str, &ConsumerGroup)> {
        self.groups.iter().map(|(name, group)| (name.as_str(), group))
    }

    fn apply(&mut self, command: ConsumerCommand) -> Result<(), Refusal> {
        match command {
            ConsumerCommand::Commit { name, group_epoch, set, remove } => {
                self.commit(name, group_epoch, set, &remove)
            }
            ConsumerCommand::Delete { names } => {
                for name in names {
                    self.take(&name);
                }
                Ok(())
            }
            ConsumerCommand::Age { hour, hours_kept, active } => {
                self.age(hour, hours_kept, &active);
                Ok(())
            }
        }
    }

    /// Applies all of a commit or nothing.
    fn commit(
        &mut self,
        name: String,
        group_epoch: i32,
        set: Vec<(LogId, ConsumerOffset)>,
        remove: &[LogId],
    ) -> Result<(), Refusal> {
        let known = self.groups.get(&name);
        let current = known.map_or(-1, |group| group.group_epoch);
        if (0..current).contains(&group_epoch) {
            return Err(Refusal::ConsumerFenced { name, current, found: group_epoch });
        }
        // The offset that each log has afterwards. Only these are looked at, because a group may have
        // very many.
        let mut changes: BTreeMap<LogId, Option<ConsumerOffset>> =
            remove.iter().map(|log| (*log, None)).collect();
        changes.extend(set.into_iter().map(|(log, offset)| (log, Some(offset))));
        let freed = offset_bytes(changes.keys().filter_map(|log| known?.offsets.get(log)));
        let mut added = offset_bytes(changes.values().flatten());
        if known.is_none() {
            if added == 0 {
                return Ok(());
            }
            added = added.saturating_add(size(&name));
        }
        let bytes = self.bytes.saturating_sub(freed).saturating_add(added);
        let is_full = known.is_none() && self.groups.len() >= items(CONSUMER_GROUPS_MAX);
        if added > freed && (is_full || bytes > CONSUMER_BYTES_MAX) {
            let (groups_max, bytes_max) = (CONSUMER_GROUPS_MAX, CONSUMER_BYTES_MAX);
            return Err(Refusal::ConsumersFull { groups_max, bytes_max });
        }
        self.bytes = bytes;
        let (offsets, active) = (BTreeMap::new(), self.hour);
        let new = ConsumerGroup { group_epoch: -1, active, offsets };
        let group = self.groups.entry(name.clone()).or_insert(new);
        group.group_epoch = current.max(group_epoch);
        group.active = active;
        for (log, offset) in changes {
            match offset {
                Some(offset) => drop(group.offsets.insert(log, offset)),
                None => drop(group.offsets.remove(&log)),
            }
        }
        if group.offsets.is_empty() {
            self.take(&name);
        }
        Ok(())
    }

    fn age(&mut self, hour: u64, hours_kept: u32, active: &[String]) {
        self.hour = self.hour.max(hour);
        for name in active {
            if let Some(group) = self.groups.get_mut(name) {
                group.active = self.hour;
            }
        }
        let oldest = self.hour.saturating_sub(u64::from(hours_kept));
        let expired = self.groups.iter().filter(|(_, group)| group.active < oldest);
        let expired: Vec<String> = expired.map(|(name, _)| name.clone()).collect();
        for name in expired {
            self.take(&name);
        }
    }

    fn take(&mut self, name: &str) {
        if let Some(group) = self.groups.remove(name) {
            self.bytes = self.bytes.saturating_sub(group.bytes(name));
        }
    }
}

/// The hour, and the groups by name.
impl Field for ConsumerState {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&self.hour).map(&self.groups, items(CONSUMER_GROUPS_MAX));
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let hour = from.get("hour")?;
        let groups: BTreeMap<String, ConsumerGroup> = from.map(field, items(CONSUMER_GROUPS_MAX))?;
        let bytes = groups.iter().fold(0_u64, |sum, (name, group)| sum.saturating_add(group.bytes(name)));
        Ok(Self { hour, groups, bytes })
    }
}

impl ConsumerGroup {
    fn bytes(&self, name: &str) -> u64 {
        offset_bytes(self.offsets.values()).saturating_add(size(name))
    }
}

fn offset_bytes<'a>(offsets: impl Iterator<Item = &'a ConsumerOffset>) -> u64 {
    let bytes = offsets.map(|offset| size(&offset.metadata).saturating_add(OFFSET_BYTES));
    bytes.fold(0, u64::saturating_add)
}

fn size(text: &str) -> u64 {
    u64::try_from(text.len()).unwrap_or(u64::MAX)
}

/// Maximum number of offsets that [`CONSUMER_BYTES_MAX`] allows.
fn offsets_max() -> usize {
    usize::try_from(CONSUMER_BYTES_MAX / OFFSET_BYTES).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, LeaderEpoch, Offset, Partition};

    use super::*;

    fn log(generation: u64) -> LogId {
        LogId { generation: Generation(generation), partition: Partition(0) }
    }

    /// The size is updated by the difference of each commit, and a restart computes it again. Both must
    /// be equal, or replicas would refuse different commits.
    #[test]
    fn the_size_is_the_same_after_a_restart() {
        let mut state = ConsumerState::default();
        let set = |logs: &[(u64, &str)]| -> Vec<(LogId, ConsumerOffset)> {
            let offset = |metadata: &str| {
                let (offset, leader_epoch) = (Offset(7), LeaderEpoch(-1));
                ConsumerOffset { offset: offset.into(), leader_epoch, metadata: metadata.to_owned() }
            };
            logs.iter().map(|(generation, metadata)| (log(*generation), offset(metadata))).collect()
        };
        for (name, set, remove) in [
            ("a", set(&[(1, "long metadata"), (2, "")]), vec![]),
            ("a", set(&[(1, "short"), (1, "twice"), (3, "x")]), vec![log(1), log(2), log(9)]),
            ("b", set(&[]), vec![log(1)]),
            ("b", set(&[(1, "")]), vec![log(1)]),
            ("b", set(&[]), vec![log(1)]),
        ] {
            state.commit(name.to_owned(), 1, set, &remove).unwrap();
            let known = state.groups.iter().map(|(name, group)| group.bytes(name)).sum::<u64>();
            assert_eq!(state.bytes, known, "after a commit of {name}: {state:?}");
        }
        assert_eq!(state.groups.keys().collect::<Vec<_>>(), ["a"]);
    }
}
