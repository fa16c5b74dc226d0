//! To compute the lag of a consumer group, monitoring needs to know how far the group has read. This module
//! lists the positions of the consumer groups that this node coordinates.
//!
//! It reads the applied state without asking a quorum, so it wakes no idle raft group that has stopped its
//! timers. The positions may therefore be slightly old.
//!
//! Not here: the ends of the logs (`crate::monitoring::usage`).

use std::collections::{BTreeMap, BTreeSet};

use tidelog_messages::kafka::ErrorCode;
use tidelog_messages::protocol::{CoordinatedGroups, GroupLag, ReadPosition};
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{Generation, GroupId, LogId, Offset};

use super::administration::members;
use super::tools::assigned;
use super::{ConsumerGroups, positions};

/// Most partitions without a commit that one list has for consumer groups without members. One commit may add
/// all of its channel.
const UNCOMMITTED_MAX: usize = 500_000;

impl ConsumerGroups<'_> {
    /// The `wanted` consumer groups that this node coordinates, by name. Each has a position for every partition
    /// with a commit or a member. Without members, also for the other partitions of the channels in which it has a commit.
    /// A node that is cut off lists none, because another one may have taken over.
    pub(crate) fn read_positions(self, wanted: impl Fn(&str) -> bool) -> CoordinatedGroups {
        let mut all = CoordinatedGroups::default();
        let mut uncommitted_left = UNCOMMITTED_MAX;
        let coordinator = self.coordinator().ok().filter(|_| !self.context.is_cut_off());
        for group in coordinator.map(|coordinator| coordinator.led_groups()).unwrap_or_default() {
            if let Ok(found) = self.positions_in(group, &wanted, &mut uncommitted_left) {
                all.stored_by.push(group);
                all.groups.extend(found);
            }
        }

        all.groups.sort_unstable_by(|(one, _), (other, _)| one.name.cmp(&other.name));
        all
    }

    /// Takes the locks once for each consumer group, because commits wait for them.
    fn positions_in(
        self,
        stored_by: GroupId,
        wanted: impl Fn(&str) -> bool,
        uncommitted_left: &mut usize,
    ) -> Result<Vec<(GroupLag, Vec<ReadPosition>)>, ErrorCode> {
        let coordinator = self.coordinator()?;
        let catalogue = coordinator.node.catalogue();
        let mut found = Vec::new();
        for (listed, count) in self.stored_by(stored_by)?.into_iter().filter(|(one, _)| wanted(&one.group_id))
        {
            let name = listed.group_id;
            let mut logs = BTreeMap::<LogId, Option<Offset>>::new();
            if count > 0 {
                let members = coordinator.read_shard(stored_by, |shard| {
                    shard.group(&name).map(|group| members(&catalogue, group))
                })?;
                let read = members.iter().flatten().flat_map(|member| assigned(&catalogue, member));
                logs.extend(read.map(|log| (log, None)));
            }

            let commits = coordinator.read_applied(stored_by, |state| {
                state.group(&name).map(|stored| positions::current(&catalogue, stored))
            })?;
            logs.extend(commits.into_iter().flatten().map(|(log, commit)| (log, commit.offset.position())));
            if count == 0 {
                let unread = without_commit(&catalogue, &logs, *uncommitted_left);
                *uncommitted_left -= unread.len();
                logs.extend(unread.into_iter().map(|log| (log, None)));
            }

            let lag = GroupLag {
                name,
                state: listed.group_state,
                members: u32::try_from(count).unwrap_or(u32::MAX),
                coordinator: self.context.node(),
                ..GroupLag::default()
            };

            found.push((
                lag,
                logs.into_iter().map(|(log, committed)| ReadPosition { log, committed }).collect(),
            ));
        }
        Ok(found)
    }
}

/// Up to `count` logs that are not in `commits`, although another log of their channel is.
fn without_commit(
    catalogue: &Catalogue,
    commits: &BTreeMap<LogId, Option<Offset>>,
    count: usize,
) -> Vec<LogId> {
    let generations: BTreeSet<Generation> = commits.keys().map(|log| log.generation).collect();
    let channels = generations.into_iter().filter_map(|generation| catalogue.channel_of(generation));
    let logs = channels.flat_map(|channel| channel.logs()).map(|(log, _)| log);
    logs.filter(|log| !commits.contains_key(log)).take(count).collect()
}
