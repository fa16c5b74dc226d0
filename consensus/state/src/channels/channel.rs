//! One channel: its settings, and its states from creation to deletion. If the name is used again after a
//! deletion, that is another channel, with a higher number (*generation*).
//!
//! The catalogue (the cluster's metadata) cannot open or close logs itself. It records that the channel
//! should exist or be deleted. The raft groups that have the logs open or close them, and report back. So
//! there are two waiting states, `Creating` and `Deleting`, and a channel takes records only between them. A
//! channel to which partitions are added stays active while its raft groups open the new logs.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_engine::replica::LogState;
use tidelog_wire::encode_enum;
use tidelog_wire::ids::{
    Chain, ChannelUuid, Generation, GroupId, LeaderEpoch, LogId, Offset, Partition, ProducerId,
};
use tidelog_wire::limits::CHANNEL_NAME_BYTES_MAX;

use super::ends::Ends;
use super::refusal::NameProblem;
use super::settings::Settings;

/// Maximum number of partitions in one channel.
pub const PARTITIONS_PER_CHANNEL_MAX: u32 = 4096;

/// ```text
/// Creating --LogsOpened--> Active --DeletionAsked--> Deleting --LogsClosed--> Deleted
///    '-------------------DeletionAsked------------------^
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChannelState {
    /// Its groups are opening its logs. It takes no records yet.
    Creating,
    /// All its logs are open, except those of partitions that were just added.
    Active,
    /// Its groups are closing its logs. Its name is still in use.
    Deleting,
    /// All its logs are closed permanently. The catalogue keeps only its name, its last leader epoch
    /// and the ends of its logs.
    Deleted,
}

/// An event that changes the state of a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelEvent {
    /// Every group reports its logs open.
    LogsOpened,
    /// An operator or client requested the deletion.
    DeletionAsked,
    /// Every group reports its logs closed.
    LogsClosed,
}

impl ChannelState {
    /// The state after `event`, or `None` if `event` is not possible in this state. A repeated
    /// event changes nothing. Neither does a report that arrives after the deletion was requested.
    #[must_use]
    pub fn after(self, event: ChannelEvent) -> Option<Self> {
        use {ChannelEvent as E, ChannelState as S};
        match (self, event) {
            (S::Creating | S::Active, E::LogsOpened) => Some(S::Active),
            (S::Creating | S::Active | S::Deleting, E::DeletionAsked) => Some(S::Deleting),
            (S::Deleting, E::LogsOpened) => Some(S::Deleting),
            (S::Deleting | S::Deleted, E::LogsClosed) => Some(S::Deleted),
            (S::Creating | S::Active, E::LogsClosed) | (S::Deleted, E::LogsOpened | E::DeletionAsked) => None,
        }
    }
}

encode_enum!(ChannelState { 1 = Creating, 2 = Active, 3 = Deleting, 4 = Deleted });

/// One generation of a channel name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Channel {
    /// Its generation, unique in the cluster.
    pub generation: Generation,
    /// Its name. After the deletion, a new channel may use the name again.
    pub name: String,
    /// Its random id.
    pub uuid: ChannelUuid,
    /// Its state.
    pub state: ChannelState,
    /// Size at which its segments are sealed unless a setting decides it, in bytes.
    pub segment_bytes: u64,
    /// The settings that differ from the defaults.
    pub settings: Settings,
    /// Added to the raft term to form the leader epochs of its logs. At least the last epoch of the
    /// name's previous generation.
    pub epoch_base: i32,
    /// Highest leader epoch that its logs are known to have, as reported by the groups that closed
    /// them.
    pub last_epoch: LeaderEpoch,
    /// Producers with lower ids may have written to an earlier generation of its name. 0 if there was none.
    pub inherits_below: ProducerId,
    /// The group of each partition's log, by partition.
    pub groups: Vec<GroupId>,
    /// The groups that have not reported yet: during deletion that its logs are closed, otherwise
    /// that they are open.
    pub pending_reports: BTreeSet<GroupId>,
    /// Where its logs begin: at the ends of the name's previous generation. This includes
    /// partitions that may be added later. During deletion, the groups replace them by the ends of
    /// its own logs.
    pub ends: Ends,
    /// The chains at the beginnings of restored logs. All other logs begin with chain 0.
    pub chains: BTreeMap<Partition, Chain>,
}

impl Channel {
    /// Whether nobody has deleted it.
    #[must_use]
    pub const fn is_live(&self) -> bool {
        matches!(self.state, ChannelState::Creating | ChannelState::Active)
    }

    /// Whether its groups are still opening the logs of added partitions.
    #[must_use]
    pub fn is_growing(&self) -> bool {
        self.state == ChannelState::Active && !self.pending_reports.is_empty()
    }

    /// Its number of partitions.
    #[must_use]
    pub fn partitions(&self) -> u32 {
        u32::try_from(self.groups.len()).unwrap_or(u32::MAX)
    }

    /// Its logs and their groups, by partition.
    pub fn logs(&self) -> impl Iterator<Item = (LogId, GroupId)> {
        (0_u32..).zip(&self.groups).map(|(partition, group)| {
            (LogId { generation: self.generation, partition: Partition(partition) }, *group)
        })
    }

    /// Its logs on one group.
    pub fn logs_on(&self, group: GroupId) -> impl Iterator<Item = LogId> {
        self.logs().filter(move |(_, carrier)| *carrier == group).map(|(log, _)| log)
    }

    /// The first offset that a partition's log ever had. A consumer that continues from an earlier
    /// generation of the name begins there.
    #[must_use]
    pub fn first_offset(&self, partition: Partition) -> Offset {
        self.ends.get(&partition).map_or(Offset::ZERO, |end| end.offset)
    }

    /// The state of a partition's log before its first record.
    #[must_use]
    pub fn begin(&self, partition: Partition) -> LogState {
        let chain = self.chains.get(&partition).copied().unwrap_or_default();
        LogState { chain, ..LogState::starting_at(self.first_offset(partition)) }
    }

    /// The group of a partition's log, if the partition exists.
    #[must_use]
    pub fn group(&self, partition: Partition) -> Option<GroupId> {
        self.groups.get(usize::try_from(partition.get()).ok()?).copied()
    }
}

/// Checks a channel name: 1 to 249 of `A-Z a-z 0-9 . _ -`, neither `.` nor `..`.
///
/// # Errors
/// The rule that the name breaks.
pub fn check_name(name: &str) -> Result<(), NameProblem> {
    if name.is_empty() {
        return Err(NameProblem::Empty);
    }
    if name.len() > CHANNEL_NAME_BYTES_MAX {
        return Err(NameProblem::TooLong);
    }
    if name == "." || name == ".." {
        return Err(NameProblem::Dots);
    }

    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    if name.bytes().all(allowed) { Ok(()) } else { Err(NameProblem::Character) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every pair of state and event. A late or repeated report changes nothing, and a deleted
    /// channel stays deleted.
    #[test]
    fn every_state_meets_every_event() {
        use {ChannelEvent as E, ChannelState as S};
        let table = [
            (S::Creating, [Some(S::Active), Some(S::Deleting), None]),
            (S::Active, [Some(S::Active), Some(S::Deleting), None]),
            (S::Deleting, [Some(S::Deleting), Some(S::Deleting), Some(S::Deleted)]),
            (S::Deleted, [None, None, Some(S::Deleted)]),
        ];
        for (state, after) in table {
            assert_eq!(
                [E::LogsOpened, E::DeletionAsked, E::LogsClosed].map(|event| state.after(event)),
                after
            );
        }
    }

    #[test]
    fn names_outside_of_the_rules_are_refused_with_the_reason() {
        for good in ["a", "flights", "A.b_c-9", "...", &"x".repeat(249)] {
            assert_eq!(check_name(good), Ok(()), "{good}");
        }

        let bad = [
            ("", NameProblem::Empty),
            (".", NameProblem::Dots),
            ("..", NameProblem::Dots),
            ("a/b", NameProblem::Character),
            ("ü", NameProblem::Character),
            ("a b", NameProblem::Character),
        ];

        for (name, problem) in bad {
            assert_eq!(check_name(name), Err(problem), "{name}");
        }
        assert_eq!(check_name(&"x".repeat(250)), Err(NameProblem::TooLong));
    }
}
