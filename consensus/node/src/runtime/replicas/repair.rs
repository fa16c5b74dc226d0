//! A replica with damaged segments must get intact copies while other nodes still have them. This module
//! decides which damaged replica is repaired next, and when. It repairs one raft group after the other, as
//! long as anything is damaged.
//!
//! Any read of a segment may find damage, and the log marks it. The replica still has all its votes and
//! entries, so it continues to vote and to acknowledge. The first damage in a log starts a scrub, which reads
//! and verifies the whole log (`super::scrubbing`), and the repair waits for it, at first for up to a minute.
//! So usually one restart of the replica repairs everything that is damaged. Damage that no other node can
//! repair stays, and the repair is retried.
//!
//! Records that the disk refuses to read are repaired in the same way, if one more read fails first. These
//! records are not marked as damaged, so each read still tries the disk: if a storage network fails under all
//! replicas, the replicas serve the records again as soon as the network returns.
//!
//! Not here: fetching the segments (`crate::runtime::snapshots`), and installing them
//! (`crate::runtime::replicas`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tidelog_consensus::core::GroupStatus;
use tidelog_engine::log::LogReader;
use tidelog_engine::seeded;
use tidelog_state::machine::{Catalogue, LogReaders};
use tidelog_wire::ids::{GroupId, LogId, Offset, ReplicaId};
use tokio::sync::{Mutex, oneshot};

use super::Replicas;
use super::error::ReplicaError;
use super::scrubbing::{Damage, Scrubs};
use crate::runtime::cluster::replacement::damaged_groups;
use crate::runtime::executor::watchdog::{Pace, name_task};
use crate::runtime::executor::{Executor, is_running};
use crate::runtime::snapshots::SnapshotManager;

/// Interval between two checks for damage, and between two repairs.
const EVERY: Duration = Duration::from_secs(5);

/// The running repair, the scrubs, and the group that was repaired last.
#[derive(Debug, Default)]
pub(in crate::runtime) struct Repairs {
    task: Option<oneshot::Receiver<()>>,
    scrubs: Scrubs,
    again_at: Duration,
    last: GroupId,
    /// The groups with records that this node could not read at the last check.
    pub(in crate::runtime) unreadable: BTreeSet<GroupId>,
}

impl Repairs {
    /// Starts to repair the next damaged group, if a check is due, no repair is running, and no
    /// scrub has to end first.
    pub(in crate::runtime) fn start_due(
        &mut self,
        executor: &dyn Executor,
        now: Duration,
        catalogue: &Catalogue,
        readers: &LogReaders,
        statuses: &[Arc<GroupStatus>],
        replicas: &Arc<Mutex<Replicas>>,
    ) {
        if seeded!(LeaveDamage) {
            return;
        }

        self.task.take_if(|task| !is_running(task));
        let scrubbed = self.scrubs.collect(now, catalogue, readers);
        if !scrubbed && now < self.again_at {
            return;
        }

        self.again_at = now.saturating_add(EVERY);
        let mut damaged = damaged_here(catalogue, readers);
        self.unreadable =
            if damaged.is_empty() { BTreeSet::new() } else { damaged_groups(readers, catalogue) };
        self.scrubs.begin(executor, now, damaged.values().flatten(), catalogue, readers, replicas);
        if self.task.is_some() {
            return;
        }

        damaged.retain(|_, damage| !self.scrubs.holds_back(now, damage));
        let Some((group, replica)) = self.next(&damaged, statuses) else { return };
        self.scrubs.repairing(now, damaged.get(&group).map_or(&[][..], Vec::as_slice));

        let logs = logs_of(group, catalogue, readers);
        let replicas = Arc::clone(replicas);
        let readers = readers.clone();
        self.task = Some(executor.start(async move {
            name_task("repair", Pace::Regular);
            if let Err(reason) = repair(&replicas, group, replica, &logs, &readers).await {
                tracing::warn!(%group, "cannot repair damaged segments yet: {reason}");
            }
        }));
    }

    /// The next damaged group after the last one, in rotation. Other nodes must have replicas of
    /// it.
    fn next(
        &mut self,
        damaged: &BTreeMap<GroupId, Damage>,
        statuses: &[Arc<GroupStatus>],
    ) -> Option<(GroupId, ReplicaId)> {
        let repairable = |status: &&Arc<GroupStatus>| {
            status.halted.is_none()
                && status.members.replicas.len() > 1
                && damaged.contains_key(&status.group)
        };
        let groups: BTreeMap<GroupId, ReplicaId> =
            statuses.iter().filter(repairable).map(|status| (status.group, status.replica)).collect();
        let after = groups.range(GroupId(self.last.get().saturating_add(1))..).next();
        let (group, replica) = after.or_else(|| groups.first_key_value())?;
        self.last = *group;
        Some((*group, *replica))
    }
}

/// Repairs a replica in two steps. First it fetches the missing segments, however long that takes.
/// Then it stops the checkpoints of the replica, and fetches and installs what has changed since.
/// The replica cannot return to a state before its newest checkpoint, so there must be no newer
/// one. It still knows damage that is found meanwhile, and the next repair follows.
async fn repair(
    replicas: &Mutex<Replicas>,
    group: GroupId,
    replica: ReplicaId,
    logs: &[LogId],
    readers: &LogReaders,
) -> Result<(), ReplicaError> {
    let snapshots = Arc::clone(&replicas.lock().await.snapshots);
    read_refused_again(&snapshots, logs, readers).await?;
    let has_refusals =
        || logs.iter().filter_map(|log| readers.reader(*log)).any(|reader| !reader.refusals().is_empty());
    let was_refused = has_refusals();
    let damage = || damage_of(logs, readers);
    let found = damage();
    if found.is_empty() {
        return Ok(());
    }

    let staged = snapshots.run(move |snapshots| async move { snapshots.stage_repair(group, found).await });
    if staged.await?.is_none() {
        return Ok(());
    }

    replicas.lock().await.hold_checkpoints(group, true).await?;
    let found = damage();
    let staged = snapshots.run(move |snapshots| async move { snapshots.stage_repair(group, found).await });
    let staged = staged.await;
    let replicas = replicas.lock().await;

    match staged {
        Ok(Some(staged)) => replicas.repair(replica, staged).await,
        Ok(None) => {}
        Err(reason) => tracing::warn!(%group, "cannot fetch newer data for the repair: {reason}"),
    }

    if was_refused && !has_refusals() {
        snapshots.metrics.unreadable_repairs.inc();
    }
    replicas.hold_checkpoints(group, false).await
}

/// Reads the start of each range that the disk has refused. A read that succeeds ends the refusal.
async fn read_refused_again(
    snapshots: &Arc<SnapshotManager>,
    logs: &[LogId],
    readers: &LogReaders,
) -> Result<(), ReplicaError> {
    for reader in logs.iter().filter_map(|log| readers.reader(*log)) {
        for range in reader.refusals() {
            let reader = reader.clone();
            let read = snapshots.run(move |snapshots| async move {
                // After the node has ended, no file may be accessed.
                let open = (!snapshots.is_closed()).then_some(reader).ok_or(ReplicaError::Stopping)?;
                Ok(open.scrub(range.start, 1).ok())
            });
            read.await?;
        }
    }
    Ok(())
}

/// The damaged and the refused ranges of each group that has any.
fn damaged_here(catalogue: &Catalogue, readers: &LogReaders) -> BTreeMap<GroupId, Damage> {
    let mut damaged: BTreeMap<GroupId, Damage> = BTreeMap::new();
    for log in readers.logs_to_repair() {
        let damage = damage_of(&[log], readers);
        if let Some(group) = group_of(log, catalogue, readers).filter(|_| !damage.is_empty()) {
            damaged.entry(group).or_default().extend(damage);
        }
    }
    damaged
}

/// The damage that the next repair of these logs takes on. A repair succeeds completely or not at all. So damage before
/// a log start waits until all records are readable.
fn damage_of(logs: &[LogId], readers: &LogReaders) -> Damage {
    let all = |ranges: fn(&LogReader) -> Vec<Range<Offset>>| -> Damage {
        let open = logs.iter().filter_map(|log| Some((*log, readers.reader(*log)?)));
        open.flat_map(|(log, reader)| ranges(&reader).into_iter().map(move |range| (log, range))).collect()
    };
    let of_records = [all(LogReader::damage), all(LogReader::refusals)].concat();
    if of_records.is_empty() { all(LogReader::file_damage) } else { of_records }
}

fn logs_of(group: GroupId, catalogue: &Catalogue, readers: &LogReaders) -> Vec<LogId> {
    readers.logs().into_iter().filter(|log| group_of(*log, catalogue, readers) == Some(group)).collect()
}

/// The group of a log, if the catalogue has it. Includes the splits that only the replicas of this node know.
pub(in crate::runtime) fn group_of(
    log: LogId,
    catalogue: &Catalogue,
    readers: &LogReaders,
) -> Option<GroupId> {
    Some(readers.after_splits(catalogue.channel_of(log.generation)?.group(log.partition)?, log))
}

#[cfg(test)]
mod tests {
    use tidelog_consensus::core::{HaltReason, Members};
    use tidelog_wire::ids::{Generation, NodeId, Partition, RaftIndex};

    use super::*;

    fn status(group: u64, replicas: u64, halted: bool) -> Arc<GroupStatus> {
        let group = GroupId(group);
        let reason = HaltReason::InstallUnfinished { group, index: RaftIndex(1) };
        let members =
            Members::of_voters((0..replicas).map(|node| (ReplicaId(node + 1), NodeId(node))).collect());
        let shown = GroupStatus::halted(group, ReplicaId(group.get() * 10), reason);
        let halted = shown.halted.clone().filter(|_| halted);
        Arc::new(GroupStatus { members, halted, ..shown })
    }

    /// Damage that no other node can repair must not delay the repair of other groups.
    #[test]
    fn damaged_groups_are_repaired_in_rotation() {
        let log = LogId { generation: Generation(1), partition: Partition(0) };
        let damaged: BTreeMap<GroupId, Damage> =
            (1..=5).map(|group| (GroupId(group), vec![(log, Offset(0)..Offset(9))])).collect();
        let statuses = [
            status(1, 3, false),
            status(2, 1, false),
            status(3, 3, true),
            status(5, 3, false),
            status(6, 3, false),
        ];

        let mut repairs = Repairs::default();
        let turns: Vec<_> = (0..4).map(|_| repairs.next(&damaged, &statuses).unwrap()).collect();
        let one = (GroupId(1), ReplicaId(10));
        let five = (GroupId(5), ReplicaId(50));
        assert_eq!(turns, [one, five, one, five], "single, halted and undamaged replicas are skipped");
        assert_eq!(repairs.next(&BTreeMap::new(), &statuses), None);
    }
}
