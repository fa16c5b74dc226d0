//! The committed offsets and the members of the consumer groups that one raft group stores.
//!
//! A member commits the offsets of many partitions in one request, and their logs may be in several raft
//! groups. If each offset were stored with its log, as cursors are ([`crate::logs`]), one commit would be
//! several entries on several nodes, and could succeed for some partitions only. Nor could the commit of an
//! outdated member be refused in all these places. So one raft group stores all offsets of a consumer group.
//!
//! [`Catalogue::coordinator_group`](crate::machine::Catalogue::coordinator_group) names that raft group. Its
//! leader is the coordinator, and stores the members here as bytes that only coordinators read. Offsets and
//! members have separate limits, so neither displaces the other.
//!
//! Each offset belongs to one log, and a channel that is created again has new logs. This state machine does
//! not know channels. The coordinator removes the offsets of deleted channels with a later commit.
//!
//! **Expiry without a clock.** While a raft group stores consumer groups, its leader proposes one
//! [`ConsumerCommand::Age`] an hour. It measures the hour with a clock that cannot jump, and names the
//! consumer groups that were active without having members. Apply counts the hours, and deletes the consumer
//! groups that were inactive for too many of them. So a wrong clock deletes nothing, and a change of the
//! leader only keeps offsets longer.
//!
//! Readers on other threads share the state. Only apply writes it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use tidelog_wire::encode_struct;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{LeaderEpoch, LogId, Offset, ProducerId, RaftIndex};
use tidelog_wire::lengths::{narrow, wide};
use tidelog_wire::records::TransactionEnd;

use super::command::{ConsumerCommand, ConsumerOffset, MembershipChange, OpaqueBytes};
use crate::command::{LOGS_PER_ENTRY_MAX, items};
use crate::outcome::{Outcome, Refusal};
use crate::shared::SharedState;
use crate::transactions::TransactionRefusal;

/// Maximum number of consumer groups in one raft group. One entry can name all of them.
pub const CONSUMER_GROUPS_MAX: u32 = 4096;
/// Maximum size of the offsets in one raft group: their metadata, and `OFFSET_BYTES` for each.
pub const CONSUMER_BYTES_MAX: u64 = 16 << 20;
/// Maximum size of the members of one consumer group, in bytes. One entry can have all of them.
pub const MEMBERSHIP_BYTES_MAX: usize = 8 << 20;
/// Maximum size of the members of all consumer groups in one raft group.
pub const ALL_MEMBERSHIP_BYTES_MAX: usize = 32 << 20;
/// Hours for which a consumer group without members and offsets is kept, so that tools can see and delete it.
const EMPTY_HOURS: u64 = 1;
/// The size that one offset without metadata counts.
const OFFSET_BYTES: u64 = 64;
const FULL: Refusal =
    Refusal::ConsumersFull { groups_max: CONSUMER_GROUPS_MAX, bytes_max: CONSUMER_BYTES_MAX };
const _: () = assert!(LOGS_PER_ENTRY_MAX == 4096);

/// The consumer groups of one raft group.
pub type ConsumerGroups = SharedState<ConsumerState>;

/// The state of all consumer groups of one raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerState {
    hour: u64,
    claims_expired: u64,
    groups: BTreeMap<String, ConsumerGroup>,
    /// Size of the offsets in `groups` as counted for [`CONSUMER_BYTES_MAX`].
    bytes: u64,
    /// Size of the members in `groups`.
    membership_bytes: usize,
}

/// The stored part of one consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerGroup {
    /// The hour of the last activity.
    pub active: u64,
    /// The committed offsets.
    pub offsets: BTreeMap<LogId, ConsumerOffset>,
    /// The members.
    pub membership: Membership,
    /// The offsets of open transactions. A checkpoint stores them with the transactions.
    pub staged: StagedOffsets,
}

/// Offsets that count only if their transaction commits: by log and producer, each with its entry.
pub type StagedOffsets = BTreeMap<(LogId, ProducerId), (RaftIndex, ConsumerOffset)>;

/// More offsets than a raft group can store.
pub(crate) fn offsets_max() -> usize {
    narrow(CONSUMER_BYTES_MAX / OFFSET_BYTES)
}

/// The hour, the offsets by log, and the members.
impl Field for ConsumerGroup {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&self.active).map(&self.offsets, offsets_max()).put(&self.membership);
    }

    fn read(from: &mut FieldReader<'_>, _: &'static str) -> Result<Self, MalformedField> {
        let active = from.get("active")?;
        let offsets = from.map("offsets", offsets_max())?;
        Ok(Self { active, offsets, membership: from.get("membership")?, staged: StagedOffsets::new() })
    }
}

/// The members of a consumer group, as its coordinator has saved them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The consumer group's own counter, which each rebalance increases. 0 if it has never had members.
    pub epoch: i32,
    /// What belongs to no single member.
    pub state: OpaqueBytes,
    /// The members by id, at most [`LOGS_PER_ENTRY_MAX`].
    pub members: BTreeMap<String, OpaqueBytes>,
}

encode_struct! {
    Membership { epoch, state, members: map LOGS_PER_ENTRY_MAX }
}

impl Membership {
    /// Applies a change. Without members, only the epoch stays.
    pub fn apply(&mut self, MembershipChange { epoch, state, is_complete, members }: MembershipChange) {
        if is_complete {
            self.members.clear();
        }

        for (id, member) in members {
            match member {
                Some(member) => drop(self.members.insert(id, member)),
                None => drop(self.members.remove(&id)),
            }
        }

        self.epoch = epoch;
        self.state = if self.members.is_empty() { OpaqueBytes::default() } else { state };
    }

    fn bytes(&self) -> usize {
        self.members.iter().map(|(id, member)| id.len() + member.0.len()).sum::<usize>() + self.state.0.len()
    }
}

impl ConsumerGroups {
    pub(crate) fn all(&self) -> ConsumerState {
        self.read(ConsumerState::clone)
    }

    /// Stages offsets of the transaction of `producer`, all or none. They count for the limits at once, so that the
    /// commit needs no space.
    pub(crate) fn stage(
        &self,
        at: RaftIndex,
        name: &str,
        claim: u64,
        producer: ProducerId,
        set: Vec<(LogId, ConsumerOffset)>,
    ) -> Result<(), Refusal> {
        let mut state = self.write();
        let new: StagedOffsets =
            set.into_iter().map(|(log, offset)| ((log, producer), (at, offset))).collect();
        let known = state.groups.get(name);
        let freed =
            offset_bytes(new.keys().filter_map(|key| known?.staged.get(key)).map(|(_, offset)| offset));
        let bytes = state.bytes - freed + staged_bytes(&new);
        if bytes > state.bytes && bytes > CONSUMER_BYTES_MAX {
            return Err(FULL);
        }

        state.active_group(name, claim)?.staged.extend(new);
        state.bytes = bytes;
        state.assert_consistent();
        Ok(())
    }

    /// Commits or drops what `producer` has staged in the consumer groups `names`.
    pub(crate) fn finish(&self, names: &BTreeSet<String>, producer: ProducerId, end: TransactionEnd) {
        let state = &mut *self.write();
        for name in names {
            let Some(group) = state.groups.get_mut(name) else { continue };
            let own: Vec<_> = group.staged.extract_if(.., |(_, of), _| *of == producer).collect();
            for ((log, _), (at, offset)) in own {
                state.bytes -= match end {
                    TransactionEnd::Committed => {
                        group.unstage(log, at) + offset_bytes(group.offsets.insert(log, offset).iter())
                    }
                    TransactionEnd::Aborted => offset_bytes([offset].iter()),
                };
            }
            group.active = state.hour;
        }
        state.assert_consistent();
    }

    pub(crate) fn apply(&self, command: ConsumerCommand) -> Outcome {
        let mut state = self.write();
        let applied = state.apply(command);
        state.assert_consistent();
        match applied {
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

    /// No [`Claim`](crate::groups::Claim) up to this number creates a consumer group here any more.
    #[must_use]
    pub const fn claims_expired(&self) -> u64 {
        self.claims_expired
    }

    /// The size of all offsets, as counted for [`CONSUMER_BYTES_MAX`].
    #[must_use]
    pub const fn offset_bytes(&self) -> u64 {
        self.bytes
    }

    /// One consumer group.
    #[must_use]
    pub fn group(&self, name: &str) -> Option<&ConsumerGroup> {
        self.groups.get(name)
    }

    /// Whether a new consumer group would be stored. At the limit, it replaces one without members and offsets.
    #[must_use]
    pub fn takes_another_group(&self) -> bool {
        self.groups.len() < items(CONSUMER_GROUPS_MAX) || self.groups.values().any(ConsumerGroup::is_empty)
    }

    /// All consumer groups, by name.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&str, &ConsumerGroup)> {
        self.groups.iter().map(|(name, group)| (name.as_str(), group))
    }

    /// Adds the staged offsets of a consumer group from a checkpoint. Returns whether the consumer group
    /// exists.
    pub(crate) fn restore_staged(&mut self, name: &str, staged: StagedOffsets) -> bool {
        let Some(group) = self.groups.get_mut(name).filter(|group| group.staged.is_empty()) else {
            return false;
        };
        self.bytes += staged_bytes(&staged);
        group.staged = staged;
        true
    }

    /// Sets each offset beyond the end of its log to that end, also those of open transactions. Returns whether there was one.
    pub(crate) fn rewind(&mut self, ends: &BTreeMap<LogId, Offset>) -> bool {
        let mut has_changed = false;
        for ConsumerGroup { offsets, staged, .. } in self.groups.values_mut() {
            let staged = staged.iter_mut().map(|((log, _), (_, commit))| (log, commit));
            for (log, commit) in offsets.iter_mut().chain(staged) {
                if let Some(end) = ends.get(log).filter(|end| commit.offset.position() > Some(**end)) {
                    let epoch = if commit.is_copied() { ConsumerOffset::COPIED } else { LeaderEpoch(-1) };
                    commit.offset = (*end).into();
                    commit.leader_epoch = epoch;
                    has_changed = true;
                }
            }
        }
        has_changed
    }

    fn apply(&mut self, command: ConsumerCommand) -> Result<(), Refusal> {
        match command {
            ConsumerCommand::Commit { name, claim, set, remove } => self.commit(&name, claim, set, &remove),
            ConsumerCommand::Copy { name, claim, mut set, mut remove } => {
                if let Some(group) = self.groups.get(&name) {
                    set.retain(|(log, _)| group.takes_copy(*log));
                    remove.retain(|log| group.takes_copy(*log));
                }
                self.commit(&name, claim, set, &remove)
            }
            ConsumerCommand::SetMembers { name, claim, change } => self.set_members(&name, claim, change),
            ConsumerCommand::Delete { names } => {
                for name in names {
                    self.take(&name);
                }
                Ok(())
            }
            ConsumerCommand::Age { hour, hours_kept, active, claims_expired } => {
                self.claims_expired = self.claims_expired.max(claims_expired);
                self.age(hour, hours_kept, &active);
                Ok(())
            }
            // The machine checks its permit, and calls `ConsumerGroups::stage`.
            ConsumerCommand::Stage { .. } => Err(TransactionRefusal::NotJoined.into()),
        }
    }

    /// The consumer group `name`, for a change that has passed all other checks. Creates it if necessary. A
    /// consumer group without members and offsets may make way for it.
    fn active_group(&mut self, name: &str, claim: u64) -> Result<&mut ConsumerGroup, Refusal> {
        if !self.groups.contains_key(name) {
            if claim <= self.claims_expired {
                return Err(Refusal::NotCoordinator);
            }
            if self.groups.len() >= items(CONSUMER_GROUPS_MAX) {
                let empty =
                    self.groups.iter().find(|(_, group)| group.is_empty()).map(|(name, _)| name.clone());
                self.take(&empty.ok_or(FULL)?);
            }
        }

        debug_assert!(
            self.groups.contains_key(name) || self.groups.len() < items(CONSUMER_GROUPS_MAX),
            "one entry can name all consumer groups of a raft group"
        );
        let group = self.groups.entry(name.to_owned()).or_default();
        group.active = self.hour;
        Ok(group)
    }

    fn set_members(&mut self, name: &str, claim: u64, change: MembershipChange) -> Result<(), Refusal> {
        let known = self.groups.get(name).map(|group| &group.membership);
        let mut membership = known.cloned().unwrap_or_default();
        let before = membership.bytes();
        membership.apply(change);
        if known.is_none() && membership.members.is_empty() {
            return Ok(());
        }

        let all = self.membership_bytes - before + membership.bytes();
        if membership.bytes() > MEMBERSHIP_BYTES_MAX
            || all > ALL_MEMBERSHIP_BYTES_MAX
            || membership.members.len() > LOGS_PER_ENTRY_MAX
        {
            return Err(FULL);
        }

        self.active_group(name, claim)?.membership = membership;
        self.membership_bytes = all;
        Ok(())
    }

    /// Applies all of a commit or nothing.
    fn commit(
        &mut self,
        name: &str,
        claim: u64,
        set: Vec<(LogId, ConsumerOffset)>,
        remove: &[LogId],
    ) -> Result<(), Refusal> {
        let known = self.groups.get(name);
        // The offset that each log has afterwards. Only these are looked at, because a consumer group may
        // have very many.
        let mut changes: BTreeMap<LogId, Option<ConsumerOffset>> =
            remove.iter().map(|log| (*log, None)).collect();
        changes.extend(set.into_iter().map(|(log, offset)| (log, Some(offset))));

        let freed = offset_bytes(changes.keys().filter_map(|log| known?.offsets.get(log)));
        let added = offset_bytes(changes.values().flatten());
        if known.is_none() && added == 0 {
            return Ok(());
        }

        let bytes = self.bytes - freed + added;
        if added > freed && bytes > CONSUMER_BYTES_MAX {
            return Err(FULL);
        }

        let group = self.active_group(name, claim)?;
        let mut unstaged = 0;
        for (log, offset) in changes {
            unstaged += group.unstage(log, RaftIndex(u64::MAX));
            match offset {
                Some(offset) => drop(group.offsets.insert(log, offset)),
                None => drop(group.offsets.remove(&log)),
            }
        }

        self.bytes = bytes - unstaged;
        Ok(())
    }

    fn age(&mut self, hour: u64, hours_kept: u32, active: &[String]) {
        self.hour = self.hour.max(hour);
        for name in active {
            if let Some(group) = self.groups.get_mut(name) {
                group.active = self.hour;
            }
        }

        let expired = self.groups.iter().filter(|(_, group)| {
            let hours = if group.is_empty() { EMPTY_HOURS } else { u64::from(hours_kept) };
            group.membership.members.is_empty()
                && group.staged.is_empty()
                && group.active < self.hour.saturating_sub(hours)
        });

        let expired: Vec<String> = expired.map(|(name, _)| name.clone()).collect();
        for name in expired {
            self.take(&name);
        }
    }

    /// Counts the sizes of a small state again, in builds with debug assertions. Each checkpoint checks a large
    /// state.
    fn assert_consistent(&self) {
        let is_small = self.groups.len() <= 64 && self.bytes + wide(self.membership_bytes) <= 16 << 10;
        if is_small {
            debug_assert_eq!(
                self.groups.values().map(ConsumerGroup::offset_bytes).sum::<u64>(),
                self.bytes,
                "each committed or staged offset is counted once"
            );
            debug_assert_eq!(
                self.groups.values().map(|group| group.membership.bytes()).sum::<usize>(),
                self.membership_bytes,
                "each member is counted once"
            );
        }
    }

    fn take(&mut self, name: &str) {
        if let Some(group) = self.groups.remove(name) {
            self.bytes -= group.offset_bytes();
            self.membership_bytes -= group.membership.bytes();
        }
    }
}

/// The hour, the number of the last expired claim, and the consumer groups by name.
impl Field for ConsumerState {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&self.hour).put(&self.claims_expired).map(&self.groups, items(CONSUMER_GROUPS_MAX));
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let hour = from.get("hour")?;
        let claims_expired = from.get("claims_expired")?;
        let groups: BTreeMap<String, ConsumerGroup> = from.map(field, items(CONSUMER_GROUPS_MAX))?;
        let bytes = offset_bytes(groups.values().flat_map(|group| group.offsets.values()));
        let membership_bytes = groups.values().map(|group| group.membership.bytes()).sum();
        Ok(Self { hour, claims_expired, groups, bytes, membership_bytes })
    }
}

impl ConsumerGroup {
    /// A copy with the committed and staged offsets, but without members.
    #[must_use]
    pub fn without_members(&self) -> Self {
        Self {
            active: self.active,
            offsets: self.offsets.clone(),
            membership: Membership::default(),
            staged: self.staged.clone(),
        }
    }

    /// Whether an open transaction may still change the offset of `log`.
    #[must_use]
    pub fn is_staged(&self, log: LogId) -> bool {
        self.staged.range(of_log(log)).next().is_some()
    }

    /// Whether a mirror may set the offset of `log`, because no client has done so.
    #[must_use]
    pub fn takes_copy(&self, log: LogId) -> bool {
        self.offsets.get(&log).is_none_or(ConsumerOffset::is_copied) && !self.is_staged(log)
    }

    /// Drops the offsets of `log` that were staged before the entry `at`, because a later one counts. Returns their size.
    fn unstage(&mut self, log: LogId, at: RaftIndex) -> u64 {
        staged_bytes(&self.staged.extract_if(of_log(log), |_, (staged_at, _)| *staged_at < at).collect())
    }

    /// The size of its offsets, as counted for [`CONSUMER_BYTES_MAX`].
    #[must_use]
    pub fn offset_bytes(&self) -> u64 {
        offset_bytes(self.offsets.values()) + staged_bytes(&self.staged)
    }

    /// Whether it has neither members nor offsets. It then makes way for a new consumer group.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.offsets.is_empty() && self.staged.is_empty() && self.membership.members.is_empty()
    }
}

const fn of_log(log: LogId) -> RangeInclusive<(LogId, ProducerId)> {
    (log, ProducerId(i64::MIN))..=(log, ProducerId(i64::MAX))
}

fn staged_bytes(staged: &StagedOffsets) -> u64 {
    offset_bytes(staged.values().map(|(_, offset)| offset))
}

/// The size of offsets, as counted for [`CONSUMER_BYTES_MAX`].
pub fn offset_bytes<'a>(offsets: impl Iterator<Item = &'a ConsumerOffset>) -> u64 {
    offsets.map(|offset| wide(offset.metadata.len()) + OFFSET_BYTES).sum()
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
                let offset = Offset(7);
                let leader_epoch = LeaderEpoch(-1);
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
            state.commit(name, 1, set, &remove).unwrap();
            let known = offset_bytes(state.groups.values().flat_map(|group| group.offsets.values()));
            assert_eq!(state.bytes, known, "after a commit of {name}: {state:?}");
        }
    }
}
