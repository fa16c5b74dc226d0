//! Brings the mode of a channel (writable, read-only or mirrored) from the catalogue (the cluster's metadata)
//! to its logs.
//!
//! The catalogue decides the mode, but each log enforces it, and no entry can change two raft groups. So a
//! change takes three steps:
//! 1. An entry of the catalogue changes `read.only`, or makes a mirror (which copies another cluster) begin
//!    or stop to copy into the channel. The mode of the channel gets a higher *revision*, a number that
//!    orders its changes.
//! 2. The leader of each raft group proposes the mode for its logs. A new log gets the mode in the entry that
//!    opens it.
//! 3. The leader reports each log that has the revision, and, if the log has become writable, the offset at
//!    which its copied records end.
//!
//! A log ignores an older revision, and so does the catalogue. So each step can be late or repeated. The
//! catalogue tracks logs and not raft groups, so it does not matter if a log moves to another raft group
//! meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_messages::protocol::PromotionKind;
use tidelog_wire::ids::{Generation, GroupId, LeaderEpoch, LogId, Offset, Partition};

use super::change::ModeReport;
use super::{LogMode, LogsCommand, ModeChange};
use crate::cluster::JUMP;
use crate::command::{Command, LOGS_PER_ENTRY_MAX, MetaCommand, items};
use crate::machine::Machines;
use crate::machine::catalogue::Catalogue;
use crate::outcome::Outcome;
use crate::versions::MIRRORS_VERSION;

impl Catalogue {
    /// The mode that the logs of a channel have, or will get.
    #[must_use]
    pub fn mode_of(&self, generation: Generation) -> LogMode {
        if self.mirrored_by(generation).is_some() {
            LogMode::Mirrored
        } else if self.channel_of(generation).is_some_and(|channel| channel.settings.is_read_only()) {
            LogMode::ReadOnly
        } else {
            LogMode::Writable
        }
    }

    /// The revision of that mode. 0 if the channel has always been writable.
    #[must_use]
    pub fn mode_revision(&self, generation: Generation) -> u64 {
        self.mirrors.revisions.get(&generation).copied().unwrap_or(0)
    }

    /// Whether every log of a channel has reported that it has [`Catalogue::mode_of`].
    #[must_use]
    pub fn is_mode_settled(&self, generation: Generation) -> bool {
        !self.mirrors.unsettled.contains_key(&generation)
    }

    /// Whether a channel is neither mirrored nor read-only. Its logs may not know that yet.
    #[must_use]
    pub fn is_writable(&self, generation: Generation) -> bool {
        self.mode_revision(generation) == 0 || self.mode_of(generation) == LogMode::Writable
    }

    /// Whether a channel has `read.only`, and every log has applied that.
    #[must_use]
    pub fn is_read_only_everywhere(&self, generation: Generation) -> bool {
        self.mode_of(generation) == LogMode::ReadOnly && self.is_mode_settled(generation)
    }

    /// The change that gives a log the mode of its channel. `None` if that has always been writable.
    #[must_use]
    pub fn mode_change(&self, log: LogId) -> Option<ModeChange> {
        let revision = *self.mirrors.revisions.get(&log.generation)?;
        let promotion = self.link(log.generation).and_then(|link| link.promotion.as_ref());
        let promoted = promotion.and_then(|promotion| promotion.logs.get(items(log.partition.get())));
        let failover =
            promotion.filter(|promotion| promotion.kind == PromotionKind::Failover && promoted.is_some());
        Some(ModeChange {
            log,
            revision,
            mode: self.mode_of(log.generation),
            epoch_base: self.channel_of(log.generation)?.epoch_base,
            gap: failover.map(|promotion| promotion.gap),
            source_end: promoted.and_then(|promoted| promoted.source_end).unwrap_or(Offset::ZERO),
        })
    }

    /// The next change for a log that has the revision `applied`. A promoted log that has missed the beginning of its link
    /// becomes mirrored first, because only such a log leaves a gap and reports a cutover.
    fn next_mode_change(&self, log: LogId, applied: u64) -> Option<ModeChange> {
        let last = self.mode_change(log).filter(|last| last.revision > applied)?;
        let missed = self.link(log.generation).filter(|link| {
            let promoted = link.promotion.as_ref().map_or(0, |promotion| promotion.logs.len());
            applied < link.since && items(log.partition.get()) < promoted
        });
        Some(match missed {
            Some(link) => ModeChange { revision: link.since, mode: LogMode::Mirrored, gap: None, ..last },
            None => last,
        })
    }

    /// Has all logs of a channel take its mode anew, with an epoch base of at least `epoch_base`.
    pub(crate) fn revise_mode(&mut self, generation: Generation, epoch_base: i32) {
        // Replica ids jump in a recovery. So this is also above the revisions that the catalogue has lost.
        let revision = self.mode_revision(generation).saturating_add(1).max(self.next_replica.get());
        let Some(channel) = self.channels.get_mut(&generation) else { return };
        channel.epoch_base = channel.epoch_base.max(epoch_base);
        channel.last_epoch = channel.last_epoch.max(LeaderEpoch(channel.epoch_base));
        self.mirrors.revisions.insert_mut(generation, revision);
        self.mirrors.unsettled.insert_mut(generation, (0..channel.partitions()).map(Partition).collect());
    }

    /// Raises the counter of mirror ids, pauses all mirrors, and repeats all modes, because logs may have lost
    /// them. Call it after the other ids have jumped.
    pub(crate) fn recover_mirrors(&mut self) {
        // A release without mirrors cannot read a catalogue whose counter is above 0.
        if self.mirrors.last_id > 0 || self.version_known() >= MIRRORS_VERSION {
            self.mirrors.last_id = self.mirrors.last_id.saturating_add(JUMP.into());
        }

        let before = self.mirrors.clone();
        for name in before.by_name.keys() {
            // A promoted mirror refuses, and copies nothing anyway.
            drop(self.pause_mirror(name, true));
        }
        before.revisions.keys().for_each(|generation| self.revise_mode(*generation, 0));
    }

    pub(crate) fn report_modes(&mut self, reports: Vec<ModeReport>) -> Outcome {
        for ModeReport { log, revision, cutover } in reports {
            let is_current = revision >= self.mode_revision(log.generation);
            let Some(left) = self.mirrors.unsettled.get_mut(&log.generation).filter(|_| is_current) else {
                continue;
            };
            left.remove(&log.partition);
            if left.is_empty() {
                self.mirrors.unsettled.remove_mut(&log.generation);
            }
            if let Some(cutover) = cutover
                && let Some(link) = self.mirrors.links.get_mut(&log.generation)
                && let Some(promotion) = &mut link.promotion
                && let Some(known) = promotion.logs.get_mut(items(log.partition.get()))
            {
                known.end = Some(cutover.end);
                known.first_new = Some(cutover.next);
                known.aborted = cutover.aborted;
                known.source_end = known.source_end.max(Some(cutover.source_end));
                known.complete_at = known.complete_at.max(cutover.complete_at);
            }
        }
        Outcome::Noted
    }

    /// `command`, or one that also gives the logs that it opens their modes.
    pub(crate) fn with_modes(&self, command: Command) -> Command {
        let Command::OpenLogs { logs } = command else { return command };
        let changes: Vec<_> = logs.iter().filter_map(|open| self.next_mode_change(open.log, 0)).collect();
        if changes.is_empty() {
            return Command::OpenLogs { logs };
        }
        Command::Mirrors(LogsCommand::SetModes { open: logs, changes })
    }
}

impl Machines {
    /// The commands of steps 2 and 3 for the open logs of the groups `leading`. The next call continues.
    pub(crate) fn steps_of_modes(&self, leading: &BTreeSet<GroupId>) -> Vec<(GroupId, Command)> {
        let catalogue = self.catalogue();
        let mut changes = BTreeMap::<GroupId, Vec<ModeChange>>::new();
        let mut reports = Vec::new();
        // A log may lose a mode that it has reported, in an unsafe recovery of its group alone.
        for generation in catalogue.mirrors.revisions.keys() {
            let unsettled = catalogue.mirrors.unsettled.get(generation);
            let logs = catalogue.channel_of(*generation).into_iter().flat_map(|channel| channel.logs());
            for (log, group) in logs.filter(|(_, group)| leading.contains(group)) {
                let Some(marks) = self.logs_of(group).and_then(|logs| logs.mirror_marks(log)) else {
                    continue;
                };
                match catalogue.next_mode_change(log, marks.revision) {
                    Some(change) => changes.entry(group).or_default().push(change),
                    None if unsettled.is_none_or(|left| !left.contains(&log.partition)) => {}
                    None => {
                        reports.push(ModeReport { log, revision: marks.revision, cutover: marks.cutover });
                    }
                }
            }
        }

        let mut commands = Vec::new();
        for (group, mut changes) in changes {
            changes.truncate(LOGS_PER_ENTRY_MAX);
            commands.push((group, Command::Mirrors(LogsCommand::SetModes { open: Vec::new(), changes })));
        }

        if !reports.is_empty() {
            reports.truncate(LOGS_PER_ENTRY_MAX);
            commands.push((GroupId::META, Command::Meta(MetaCommand::ReportModes(reports))));
        }
        commands
    }
}
