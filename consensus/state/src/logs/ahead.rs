//! Writes the frames of large batches (the batches as a segment stores them) before their entries are
//! committed (`tidelog_consensus::raft_log::UnsyncedFrames`).
//!
//! Normally a batch goes to disk twice: into the raft log, and later into its segment. If the frame is
//! already in the segment, the raft log needs only a reference. But a frame has its offsets and the running
//! hash of the log (its *chain*), so this file must predict what apply will do. It changes no replicated
//! state.
//!
//! The frame of an entry depends only on the entries up to that entry. If the entry is committed, so are all
//! entries before it in this raft log. So the frame is known in advance if both conditions hold:
//! 1. Among the unapplied entries before it, only appends change the log.
//! 2. Each of these appends is certainly new: it is neither a retry nor refused.
//!
//! Any other entry for the log stops the writing ahead, until that entry is applied. For example, with the
//! entries append, append, trim, append, only the first two frames are written ahead.
//!
//! A write in a transaction counts as an append unless it ends an older transaction of its producer. Ending a
//! transaction may add control batches to any log of the raft group.
//!
//! Not here: comparing the frames when their entries are applied (the engine).

use std::collections::BTreeMap;

use raft::eraftpb::Entry;
use tidelog_consensus::raft_log::UnsyncedFrames;
use tidelog_engine::log::SpaceAhead;
use tidelog_engine::replica::{EntryId, ProducerStamp};
use tidelog_engine::seeded;
use tidelog_engine::transactions::{LogTransactions, OPEN_TRANSACTIONS_MAX};
use tidelog_wire::ids::{GroupId, LogId, ProducerEpoch, RaftIndex, Term};

use super::appends::{Append, BatchVerdict, Candidate, Source, judge};
use super::command::LogCommand;
use super::group_producers::GroupProducers;
use crate::command::{self, Command};
use crate::groups::ConsumerCommand;
use crate::machine::data::{DataMachine, OpenedLog, leader_epoch};
use crate::machine::error::ApplyError;
use crate::mirrors::{LogMode, LogsCommand};
use crate::transactions::{Participant, Permit, Transaction};

/// What a raft group has applied, and its next entries without a gap.
struct UnappliedEntries<'a> {
    group: GroupId,
    producers: &'a GroupProducers,
    participant: &'a Participant,
    unapplied: &'a [Entry],
    /// The number of their commands. Each append of a bundle counts as one.
    commands: usize,
}

impl DataMachine {
    /// Writes ahead for `log`. `unapplied` are the next entries of the group, without a gap. Returns the space that
    /// the log had for it.
    pub(crate) fn write_ahead(
        &mut self,
        log: LogId,
        unapplied: &[Entry],
        written: &mut UnsyncedFrames,
    ) -> SpaceAhead {
        let Some(opened) = self.logs.get_mut(&log) else { return SpaceAhead::None };
        let space = opened.writer.space_ahead();
        let SpaceAhead::Now(_) = space else { return space };
        let group = self.group;
        let producers = &self.producers;
        let parts =
            |entry: &Entry| command::bundled_appends(&entry.context).map_or(1, |appends| appends.len());
        let commands = unapplied.iter().map(parts).sum();
        let new = self.transactions.read(|state| {
            let participant = &state.participant;
            opened.certain(log, &UnappliedEntries { group, producers, participant, unapplied, commands })
        });
        let Some(new) = new else { return space };
        debug_assert!(
            new.is_sorted_by(|before, after| before.stamp.raft_index < after.stamp.raft_index),
            "frames are written ahead in the order of their entries"
        );
        let batches: Vec<_> = new.iter().map(|next| (&next.batch, next.stamp)).collect();

        match opened.writer.write_ahead(&batches) {
            Ok(()) => written.add(self.group, &opened.writer),
            // The raft log gets the batches. If the cause remains, their append reports it.
            Err(error) => tracing::warn!(%log, "cannot write frames ahead: {error}"),
        }
        space
    }

    /// The entry `at` is the first one of a leader. Cuts the frames of entries that it has replaced.
    pub(crate) fn begin_term(&mut self, at: EntryId) -> Result<(), ApplyError> {
        let group = self.group;
        let index = at.index;
        // No other log writes ahead. Its frames of an earlier run may be copies, whose epochs name no leader of this group.
        for (log, opened) in self.logs.iter_mut().filter(|(_, opened)| opened.mode() == LogMode::Writable) {
            if let Some(epoch) = leader_epoch(opened.writer.config(), at) {
                let cut = opened.writer.begin_epoch(epoch);
                cut.map_err(|source| ApplyError::CannotWrite { group, log: *log, index, source })?;
            }
        }
        Ok(())
    }
}

impl OpenedLog {
    /// The batches that certainly follow the frames that this log has written ahead. `None` if these frames are of
    /// other entries.
    fn certain(&self, log: LogId, outlook: &UnappliedEntries<'_>) -> Option<Vec<Candidate>> {
        let config = self.writer.config();
        let ahead = self.writer.ahead();
        let mut appends = outlook.appends(log);
        let mut senders = Vec::with_capacity(ahead.len());
        let mut kinds = BTreeMap::new();

        // The kind of a producer's last batch decides whether its next one is refused, or evicts another producer.
        let mut keeps_kind = |producer: Option<ProducerStamp>, is_transactional| {
            producer.is_none_or(|own| *kinds.entry(own.id).or_insert(is_transactional) == is_transactional)
        };
        for frame in ahead {
            let (Append { at, owner, .. }, permit) = appends.next()?;
            senders.push((owner, frame.producer));
            if (at.index, leader_epoch(config, at)) != (frame.raft_index, Some(frame.leader_epoch))
                || !keeps_kind(frame.producer, permit.is_some())
            {
                return None;
            }
        }

        let is_new = |(append, permit): (Append, Option<Box<Permit>>)| {
            let source = if permit.is_some() { Source::Transaction } else { Source::Producer };
            let Ok(BatchVerdict::Valid(next)) = judge(append, outlook.group, log, config, source) else {
                return None;
            };
            let is_certain = keeps_kind(next.producer, permit.is_some())
                && permit
                    .is_none_or(|permit| self.certainly_takes(log, &next, &permit, senders.len(), outlook))
                && self.joins(senders.iter().copied(), &next, outlook.producers, outlook.commands);
            senders.push(next.sender());
            is_certain.then_some(next)
        };
        Some(appends.map_while(is_new).collect())
    }

    /// Whether the transaction of `permit` can add `next` behind `earlier` batches, and changes nothing else.
    fn certainly_takes(
        &self,
        log: LogId,
        next: &Candidate,
        permit: &Permit,
        earlier: usize,
        outlook: &UnappliedEntries<'_>,
    ) -> bool {
        let (Some(owner), Some(stamp)) = next.sender() else { return false };
        let ProducerEpoch { id, epoch } = permit.transaction.producer;
        let part = outlook.participant.part(&permit.transaction);
        let has_log = part.is_some_and(|part| part.logs.contains_key(&log));

        // An open transaction without a part is a copy, which apply aborts first.
        let can_open = |known: &LogTransactions| {
            !known.open().contains_key(&id) && known.open().len() + earlier < OPEN_TRANSACTIONS_MAX
        };
        (stamp.id, stamp.epoch) == (id, epoch)
            && self.producers.view().is_transactional(owner, id)
            && (has_log || self.writer.transactions(can_open))
    }
}

impl UnappliedEntries<'_> {
    /// The appends to `log` and their permits, up to the first other entry that may change it.
    fn appends(&self, log: LogId) -> impl Iterator<Item = (Append, Option<Box<Permit>>)> {
        let mut numbers = BTreeMap::new();
        let mut ends_none = move |permit: &Permit| {
            let Transaction { producer, number, .. } = permit.transaction;
            *numbers.entry(producer.id).or_insert(number) == number
                && self.participant.certainly_admits(permit, self.unapplied.len())
                || seeded!(WriteAheadOfAnything)
        };

        let appends = self.unapplied.iter().map_while(move |entry| {
            let at = EntryId { index: RaftIndex(entry.index), term: Term(entry.term) };
            match command::decode(self.group, entry).ok()? {
                Some(
                    Command::AppendInTransaction { permit, .. }
                    | Command::Consumers { command: ConsumerCommand::Stage { permit, .. }, .. },
                ) if !ends_none(&permit) => None,
                Some(Command::AppendInTransaction { log: to, append_time, owner, permit, batch, .. })
                    if to == log =>
                {
                    Some(Some((Append { at, append_time, owner: Some(owner), batch }, Some(permit))))
                }
                Some(command) if command::plain_log(&entry.context) == Some(log) => {
                    Append::of(at, command).map(|append| Some((append, None)))
                }
                Some(command) if may_change(&command, log) => None,
                Some(_) | None => Some(None),
            }
        });
        appends.flatten()
    }
}

/// Whether `command` may change the frames or the producers of the open `log`, if its permit ends no transaction.
fn may_change(command: &Command, log: LogId) -> bool {
    if seeded!(WriteAheadOfAnything) {
        return false;
    }
    match command {
        Command::CloseLogs { .. }
        | Command::Split(_)
        | Command::Transactions(_)
        | Command::RaiseApplyVersion { .. }
        | Command::Meta(_) => true,
        Command::Mirrors(LogsCommand::SetModes { changes, .. }) => {
            changes.iter().any(|change| change.log == log)
        }
        Command::Bundle { appends, .. } => appends.iter().any(|append| append.log == log),
        Command::Log { command: LogCommand::SetCursor { .. } | LogCommand::DeleteCursor { .. }, .. }
        | Command::Consumers { .. }
        | Command::Queues(_)
        | Command::Mirrors(LogsCommand::Note { .. })
        | Command::OpenLogs { .. }
        | Command::ReserveKey { .. }
        | Command::ExpireKeys { .. }
        | Command::Checkpoint => false,
        Command::Append { log: changed, .. }
        | Command::AppendAs { log: changed, .. }
        | Command::AppendOnce { log: changed, .. }
        | Command::AppendIf { log: changed, .. }
        | Command::AppendInTransaction { log: changed, .. }
        | Command::Resume { log: changed, .. }
        | Command::Copy { log: changed, .. }
        | Command::Mirror { log: changed, .. }
        | Command::Log { log: changed, .. } => *changed == log,
    }
}
