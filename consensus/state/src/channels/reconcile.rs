//! Finds the commands that open and close the logs that the catalogue (the cluster's metadata) asks for.
//!
//! A creation or a deletion takes entries in several raft groups, and any leader may fail in between. So no
//! node remembers unfinished work. Instead, a pure function compares the catalogue with the logs that exist.
//!
//! For each raft group that this node leads and that has not yet reported its logs as open or closed:
//! 1. Open the logs of new channels and added partitions, and close the logs of deleted channels.
//! 2. Report the channels whose logs on the raft group are all open, or all closed. The report goes to the
//!    meta group (the raft group of the catalogue), and is forwarded if another node leads it. The leader of
//!    the meta group also reports for each raft group of which it has a replica.
//!
//! The function sees only entries that are applied **on this node**. They are committed, so finished work
//! stays finished. Work that looks unfinished may be done already. Every proposal is idempotent, so a
//! needless proposal costs only an entry. Each call returns a bounded number of commands, and the next call
//! continues. The cost depends only on the number of channels that are being created or deleted.
//!
//! Not here: when to call it, and suppressing a proposal that is still in flight.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use tidelog_wire::ids::{Generation, GroupId, LeaderEpoch, LogId};

use super::channel::{Channel, ChannelState};
use super::ends::{ClosedLogs, Ends, weight};
use crate::command::{Command, LOGS_PER_ENTRY_MAX, MetaCommand};
use crate::logs::OpenLog;
use crate::machine::catalogue::Catalogue;

/// The progress of a group, as applied on this node. A group without a replica here has none.
pub trait GroupProgress {
    /// Whether the log is open.
    fn is_open(&self, group: GroupId, log: LogId) -> bool;
    /// The last leader epoch of a generation, if all its logs in the group are closed permanently.
    fn closed(&self, group: GroupId, generation: Generation) -> Option<LeaderEpoch>;
    /// The ends of these closed logs. Empty if all of them ended at offset 0 without cursors.
    fn ends(&self, group: GroupId, generation: Generation) -> Ends;
}

/// Maximum number of offsets and cursor names in one command. A single log or channel may exceed it.
const WEIGHT_PER_ENTRY_MAX: usize = 2 * LOGS_PER_ENTRY_MAX;

/// The commands to propose, each with its group, on a node that leads the groups `leading`.
#[must_use]
pub fn reconcile(
    catalogue: &Catalogue,
    progress: &impl GroupProgress,
    leading: &BTreeSet<GroupId>,
) -> Vec<(GroupId, Command)> {
    let leads_meta = leading.contains(&GroupId::META);
    let mut commands = Vec::new();
    for group in catalogue.groups_pending() {
        let leads = leading.contains(&group);
        if !leads && !leads_meta || catalogue.planned_split(group).is_some() {
            continue;
        }

        let mut wanted = PendingWork::default();
        for channel in catalogue.pending_on(group) {
            wanted.see(group, catalogue, channel, progress);
        }
        commands.extend(wanted.into_commands(group, leads));
    }
    commands
}

/// The logs that one raft group must open or close, and the reports that it owes.
#[derive(Default)]
struct PendingWork {
    open: BoundedList<OpenLog>,
    close: BoundedList<Generation>,
    opened: BoundedList<(Generation, u32)>,
    closed: BoundedList<ClosedLogs>,
}

impl PendingWork {
    fn see(
        &mut self,
        group: GroupId,
        catalogue: &Catalogue,
        channel: &Channel,
        progress: &impl GroupProgress,
    ) {
        match channel.state {
            ChannelState::Creating | ChannelState::Active => {
                self.see_opening(group, catalogue, channel, progress);
            }
            ChannelState::Deleting => self.see_deleting(group, channel.generation, progress),
            ChannelState::Deleted => {}
        }
    }

    fn see_opening(
        &mut self,
        group: GroupId,
        catalogue: &Catalogue,
        channel: &Channel,
        progress: &impl GroupProgress,
    ) {
        // Only a catalogue that was restored from an older checkpoint wants closed logs. They stay
        // closed until the channel is deleted again.
        if progress.closed(group, channel.generation).is_some() {
            return;
        }

        let mut all_open = true;
        for log in channel.logs_on(group).filter(|log| !progress.is_open(group, *log)) {
            all_open = false;
            let begin = channel.ends.get(&log.partition).cloned().unwrap_or_default();
            let chain = channel.chains.get(&log.partition).copied().unwrap_or_default();
            let segment_bytes = catalogue.segment_bytes(channel);
            let epoch_base = channel.epoch_base;
            self.open.push(begin.weight(), OpenLog { log, segment_bytes, epoch_base, begin, chain });
        }

        // In a cluster that encrypts, a new channel waits until its logs have their key. So the first append
        // finds that key.
        let awaits_key = channel.state == ChannelState::Creating
            && catalogue.master_key().is_some()
            && channel.logs_on(group).any(|log| catalogue.reported_key(log).is_none());
        if all_open && !awaits_key {
            self.opened.push(1, (channel.generation, channel.partitions()));
        }
    }

    fn see_deleting(&mut self, group: GroupId, generation: Generation, progress: &impl GroupProgress) {
        match progress.closed(group, generation) {
            Some(last_epoch) => {
                let ends = progress.ends(group, generation);
                self.closed.push(weight(&ends), ClosedLogs { generation, last_epoch, ends });
            }
            None => self.close.push(1, generation),
        }
    }

    fn into_commands(self, group: GroupId, leads: bool) -> impl Iterator<Item = (GroupId, Command)> {
        let logs = self.open.items;
        let generations = self.close.items;
        let opened = self.opened.items;
        let closed = self.closed.items;
        let open = (leads && !logs.is_empty()).then_some((group, Command::OpenLogs { logs }));
        let close = (leads && !generations.is_empty()).then_some((group, Command::CloseLogs { generations }));
        let report = (!opened.is_empty() || !closed.is_empty())
            .then_some((GroupId::META, Command::Meta(MetaCommand::ReportLogs { group, opened, closed })));
        [open, close, report].into_iter().flatten()
    }
}

/// As many items as fit into one command. The first one always fits.
struct BoundedList<T> {
    items: Vec<T>,
    weight: usize,
}

impl<T> Default for BoundedList<T> {
    fn default() -> Self {
        Self { items: Vec::new(), weight: 0 }
    }
}

impl<T> BoundedList<T> {
    fn push(&mut self, weight: usize, item: T) {
        let after = self.weight.saturating_add(weight);
        if self.items.is_empty() || (self.items.len() < LOGS_PER_ENTRY_MAX && after <= WEIGHT_PER_ENTRY_MAX) {
            self.items.push(item);
            self.weight = after;
        }
    }
}
