//! Several tasks remove records, and several features still need old records. This module has the one rule
//! that decides between them. Every remover asks [`Holds::removable`].
//!
//! A *hold* is a reason to keep some offsets. A remover names the offsets that it wants to remove. It may
//! remove the offsets below the first hold that binds it. In the table, "yes" means that the hold of the
//! column binds the remover of the row:
//!
//! | remover | open transaction | queue | not archived | running backup | backup |
//! |---|---|---|---|---|---|
//! | limits of age, size and records | yes | | | yes | |
//! | `retention.finished` | yes | yes | | yes | |
//! | `local.retention.ms`, `local.retention.bytes`, compaction | yes | | yes | | |
//! | removal of unarchived records on full disks | yes | | | | |
//! | a trim | | | | yes | |
//! | removal from the archive | | | | yes | yes |
//!
//! A work queue holds its unfinished records. It also holds the records that it has given up, until their
//! copies are known to exist in its dead-letter channel, and it holds all records of that channel. A queue
//! also holds the records that its filter has skipped, until its leader has seen that another queue has
//! finished them.
//!
//! On the nodes, a running backup holds the log start during its barrier, in which it copies the state of all
//! raft groups, for at most 5 s. After that it holds only records that it has yet to upload, and none while
//! the store fails or the disks are full. The backup notices if it has lost a record in this way, and begins
//! again.
//!
//! Not here: what the limits of a channel want to remove, and the removal itself (`crate::maintenance`).

use std::ops::Range;
use std::time::Duration;

use tidelog_engine::log::LogReader;
use tidelog_engine::seeded;
use tidelog_engine::transactions::LogTransactions;
use tidelog_messages::protocol::{HOLD_MAX, Holder};
use tidelog_state::mirrors::Gaps;
use tidelog_state::queues::{Queue, QueueKey};
use tidelog_wire::ids::{GroupId, LogId, Offset};

use super::NodeHandle;

/// Beyond the end of every log.
const ENDLESS: Offset = Offset(u64::MAX);
/// How long a trim waits for the uploads of a running backup, and its pause between two questions.
const TRIM_WAIT: Duration = Duration::from_secs(2);
const TRIM_PAUSE: Duration = Duration::from_millis(20);

/// A task or a command that removes records: a row of the table at the top of this file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remover {
    Limit,
    Finished,
    LocalLimit,
    Compaction,
    FullDisk,
    Trim,
    Archive,
}

impl Remover {
    fn waits_for(self) -> &'static [Holder] {
        use Holder::{Archive, Backup, Filter, Queue, RunningBackup, Transaction, UnknownBackup};
        match self {
            Self::LocalLimit if seeded!(RemoveUnarchived) => &[Transaction],
            Self::Compaction if seeded!(CompactOpen) => &[Archive],
            Self::Limit => &[Transaction, RunningBackup],
            Self::Finished => &[Transaction, Queue, Filter, RunningBackup],
            Self::LocalLimit | Self::Compaction => &[Transaction, Archive],
            Self::FullDisk => &[Transaction],
            Self::Trim => &[RunningBackup],
            Self::Archive => &[RunningBackup, Backup, UnknownBackup],
        }
    }
}

/// A reason to keep some offsets of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hold {
    pub(crate) holder: Holder,
    /// The share group or the backup.
    pub(crate) name: Option<String>,
    pub(crate) offsets: Range<Offset>,
}

/// The holds on one log at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Holds {
    all: Vec<Hold>,
    /// The log end before they were read. A later record may belong to a newer transaction.
    end: Offset,
    /// Offsets without records. A limit of records keeps older ones in their place.
    pub(crate) gaps: Gaps,
}

/// How far a remover may remove records, and which hold stops it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RemovalBound<'a> {
    /// It may remove the wanted offsets below this one.
    pub(crate) end: Offset,
    /// The hold that keeps the next record. `None`: only the settings of the channel keep the next record.
    pub(crate) hold: Option<&'a Hold>,
}

impl Holds {
    /// The holds that the log itself shows. With an archive, that has the records below `archived`.
    pub(crate) fn of(reader: &LogReader, archived: Option<Offset>) -> Self {
        let mut holds = Self { all: Vec::new(), end: reader.end(), gaps: Gaps::default() };
        if let Some(oldest) = reader.transactions(LogTransactions::oldest) {
            holds.add(Holder::Transaction, None, oldest..ENDLESS);
        }
        if let Some(archived) = archived {
            holds.add(Holder::Archive, None, archived..ENDLESS);
        }
        holds
    }

    fn add(&mut self, holder: Holder, name: Option<String>, offsets: Range<Offset>) {
        self.all.push(Hold { holder, name, offsets });
    }

    /// How many of the `wanted` offsets `remover` may remove, from the first one on.
    pub(crate) fn removable(&self, remover: Remover, wanted: Range<Offset>) -> RemovalBound<'_> {
        // Without a queue, nothing is finished.
        if remover == Remover::Finished && self.first(Holder::Queue).is_none() {
            return RemovalBound { end: wanted.start, hold: None };
        }

        let binding = self.all.iter().filter(|Hold { holder, offsets, .. }| {
            offsets.start.max(wanted.start) < offsets.end.min(wanted.end)
                && remover.waits_for().contains(holder)
        });
        let hold = binding.min_by_key(|hold| hold.offsets.start);
        let end = hold.map_or(wanted.end, |hold| hold.offsets.start);
        let end = end.min(self.end).max(wanted.start);

        debug_assert!(
            matches!(remover, Remover::Trim | Remover::Archive)
                || !self.has_any(Holder::Transaction, wanted.start..end),
            "only a trim removes records of an open transaction from the nodes"
        );
        debug_assert!(
            !matches!(remover, Remover::LocalLimit | Remover::Compaction)
                || !self.has_any(Holder::Archive, wanted.start..end),
            "local limits and compaction remove only records that the archive has"
        );
        RemovalBound { end, hold }
    }

    /// Whether `holder` holds any of these `offsets`.
    fn has_any(&self, holder: Holder, offsets: Range<Offset>) -> bool {
        let mut holds = self.all.iter().filter(|hold| hold.holder == holder);
        holds.any(|hold| hold.offsets.start.max(offsets.start) < hold.offsets.end.min(offsets.end))
    }

    /// Whether `remover` may remove all `wanted` offsets.
    pub(crate) fn allow(&self, remover: Remover, wanted: Range<Offset>) -> bool {
        wanted.end <= self.removable(remover, wanted.clone()).end
    }

    /// The first offset that `holder` holds. `None` if the log has no such holder.
    pub(crate) fn first(&self, holder: Holder) -> Option<Offset> {
        self.all.iter().filter(|hold| hold.holder == holder).map(|hold| hold.offsets.start).min()
    }
}

impl NodeHandle {
    /// The holds on the records of a log that this node leads.
    pub(crate) fn holds(&self, reader: &LogReader) -> Holds {
        let log = reader.log();
        let start = reader.start();
        // Settings that the node has not applied yet may give it an archive.
        let may_get_archive = !self.has_applied_settings(&self.catalogue());
        let archived = match self.archive_link() {
            Some(link) => Some(link.contents.get().map_or(start, |known| known.safe_until(log, start))),
            None => may_get_archive.then_some(start),
        };
        let mut holds = Holds::of(reader, archived);

        holds.gaps = self.readers().mirror_marks(log).unwrap_or_default().gaps;
        holds.all.extend(self.holds_of_queues(log).into_iter().flatten().flatten());
        let Some(group) = self.group_of(log) else { return holds };
        if self.is_in_barrier(group) {
            holds.add(Holder::RunningBackup, None, Offset::ZERO..ENDLESS);
        } else if let Some((archived, needed)) = archived.zip(self.needed_by_running_backups(log))
            && self.archive_state(|state| state.failing.is_none()) == Some(true)
            && !self.is_out_of_space(group)
        {
            holds.add(Holder::RunningBackup, None, archived..needed);
        }
        holds
    }

    /// Whether a disk is full, and `retention.finished` must pass the record at `offset` next: nothing holds an earlier
    /// one, and it is not in the newest segment, which stays anyway. This node must lead the log.
    #[must_use]
    pub fn is_awaited_by_full_disks(&self, log: LogId, offset: Offset) -> bool {
        self.shared.full_disks.is_any_full()
            && self.reader(log).is_some_and(|reader| {
                let is_sealed = offset < reader.complete_end(ENDLESS);
                is_sealed && self.holds(&reader).allow(Remover::Finished, Offset::ZERO..offset)
            })
    }

    /// The holds on the archived segments of a log that this node leads, by the last listing of the backups.
    pub(crate) fn holds_in_archive(&self, log: LogId) -> Holds {
        let mut holds = Holds { all: Vec::new(), end: ENDLESS, gaps: Gaps::default() };
        let Some(archive) = self.archive_link() else { return holds };
        let backups = archive.contents.get().and_then(|known| known.backups_of(log));
        if backups.is_none() {
            holds.add(Holder::UnknownBackup, None, Offset::ZERO..ENDLESS);
        }

        for (name, offsets) in backups.into_iter().flatten() {
            let holder = if offsets.is_some() { Holder::Backup } else { Holder::UnknownBackup };
            holds.add(holder, Some(name.to_string()), offsets.unwrap_or(Offset::ZERO..ENDLESS));
        }

        if let Some(needed) = self.needed_by_running_backups(log) {
            holds.add(Holder::RunningBackup, None, Offset::ZERO..needed);
        }
        holds
    }

    /// Waits until nothing holds the records of a log below `to` against a trim, but for at most 2 s. It always outlasts
    /// a barrier that has begun before: no backup notices a trim between its positions and its logs.
    pub async fn wait_for_trim(&self, log: LogId, to: Offset) {
        let begun = self.clock().now();
        while let (Some(reader), Some(start), Some(group)) =
            (self.reader(log), self.log_start(log), self.group_of(log))
        {
            let limit = if self.is_in_barrier(group) { HOLD_MAX } else { TRIM_WAIT };
            let is_held = self.holds(&reader).removable(Remover::Trim, start..to).hold.is_some();
            if !is_held || self.clock().now().saturating_sub(begun) >= limit {
                return;
            }
            self.shared.executor.sleep(TRIM_PAUSE).await;
        }
    }

    fn is_in_barrier(&self, group: GroupId) -> bool {
        self.leases(|leases, now| leases.is_in_barrier(group, now)) == Some(true)
    }

    fn needed_by_running_backups(&self, log: LogId) -> Option<Offset> {
        let group = self.group_of(log)?;
        self.leases(|leases, now| leases.needed_until(group, log, now))?
    }

    /// The first offset of the log that a queue needs, and the first one that a queue has skipped and still holds. Both
    /// are of one moment. A queue that is not stored has finished nothing.
    fn holds_of_queues(&self, log: LogId) -> Option<[Option<Hold>; 2]> {
        let catalogue = self.catalogue();
        let channel = catalogue.channel_of(log.generation)?;
        let groups = catalogue.share_groups();
        // Any letter may be the only copy of a job, and the readers of letters must have no effect on a retry.
        if let Some(group) = groups.with_target(&channel.name).next() {
            let name = Some(group.to_owned());
            return Some([Some(Hold { holder: Holder::Queue, name, offsets: Offset::ZERO..ENDLESS }), None]);
        }

        let log_start = self.log_start(log).unwrap_or_default();
        let needed = |key: QueueKey, queue: &Queue| {
            let dead = self.first_without_copy(&catalogue, key, queue, log_start);
            dead.into_iter().fold(queue.start(), Offset::min)
        };
        let firsts = self.readers().queues(channel.group(log.partition)?)?.read(|queues| {
            let start =
                |key: QueueKey| queues.all().get(&key).map_or(Offset::ZERO, |queue| needed(key, queue));
            let keys = groups.of_channel(&channel.name).map(|queue| QueueKey { log, queue });
            // The queue of a deleted group holds them until it has left them to another one.
            let skipped = queues.of_log(log).filter_map(|(key, queue)| Some((queue.filters.start()?, *key)));
            [(Holder::Queue, keys.map(|key| (start(key), key)).min()), (Holder::Filter, skipped.min())]
        });

        Some(firsts.map(|(holder, first)| {
            let (start, key) = first?;
            let name = groups.owner(key.queue).map(|(name, _)| name.to_owned());
            Some(Hold { holder, name, offsets: start..ENDLESS })
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The answer in a log of 100 records.
    fn ask(all: &[(Holder, Range<u64>)], remover: Remover, wanted: Range<u64>) -> (u64, Option<Holder>) {
        let mut holds = Holds { all: Vec::new(), end: Offset(100), gaps: Gaps::default() };
        for (holder, offsets) in all {
            holds.add(*holder, None, Offset(offsets.start)..Offset(offsets.end));
        }

        let RemovalBound { end, hold } = holds.removable(remover, Offset(wanted.start)..Offset(wanted.end));
        (end.get(), hold.map(|hold| hold.holder))
    }

    #[test]
    fn a_queue_holds_records_against_no_limit_of_age_or_size() {
        let holds = [(Holder::Queue, 10..100), (Holder::Archive, 30..100), (Holder::Transaction, 60..100)];
        assert_eq!(ask(&holds, Remover::Finished, 0..90), (10, Some(Holder::Queue)));
        assert_eq!(ask(&holds, Remover::LocalLimit, 0..90), (30, Some(Holder::Archive)));
        assert_eq!(ask(&holds, Remover::Limit, 0..90), (60, Some(Holder::Transaction)));
        assert_eq!(ask(&holds, Remover::Limit, 0..50), (50, None));
        assert_eq!(ask(&[], Remover::Finished, 5..90), (5, None), "no queue has finished them");
    }

    #[test]
    fn backups_hold_only_their_own_offsets_and_only_in_the_archive() {
        let holds = [(Holder::Backup, 0..15), (Holder::Backup, 40..50)];
        assert_eq!(ask(&holds, Remover::Archive, 10..20), (10, Some(Holder::Backup)));
        assert_eq!(ask(&holds, Remover::Archive, 20..40), (40, None));
        assert_eq!(ask(&holds, Remover::Limit, 0..90), (90, None));
    }
}
