//! Writes the frames of large batches before their entries are committed (`tidelog_consensus::raft_log::WrittenAhead`).
//!
//! The frame of an entry depends only on the entries up to it. If it is committed, so are those before it in this raft
//! log. So the frame is known, as long as nothing but appends changes the log in between, and each of them is new for
//! certain. Everything else ends what is written ahead for that log, until it is applied. No state changes here.
//!
//! Not here: comparing the frames when their entries are applied (the engine).

use raft::eraftpb::Entry;
use tidelog_consensus::raft_log::WrittenAhead;
use tidelog_engine::log::SpaceAhead;
use tidelog_engine::replica::EntryId;
use tidelog_engine::seeded;
use tidelog_wire::ids::{GroupId, LogId, RaftIndex, Term};

use super::appends::{Append, Candidate, Judged, Source, judge};
use super::command::LogCommand;
use super::group_producers::GroupProducers;
use crate::command::{self, Command};
use crate::groups::ConsumerCommand;
use crate::machine::data::{DataMachine, OpenedLog, leader_epoch};
use crate::machine::error::ApplyError;

impl DataMachine {
    /// Writes ahead for `log`. `unapplied` are the next entries of the group, without a gap. Returns the space that
    /// the log had for it.
    pub(crate) fn write_ahead(
        &mut self,
        log: LogId,
        unapplied: &[Entry],
        written: &mut WrittenAhead,
    ) -> SpaceAhead {
        let Some(opened) = self.logs.get_mut(&log) else { return SpaceAhead::None };
        let space = opened.writer.space_ahead();
        let SpaceAhead::Now(_) = space else { return space };
        let Some(new) = opened.certain(self.group, log, &self.producers, unapplied) else { return space };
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
        let (group, index) = (self.group, at.index);
        for (log, opened) in &mut self.logs {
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
    fn certain(
        &self,
        group: GroupId,
        log: LogId,
        in_group: &GroupProducers,
        unapplied: &[Entry],
    ) -> Option<Vec<Candidate>> {
        let (config, ahead) = (self.writer.config(), self.writer.ahead());
        let mut appends = appends(group, log, unapplied);
        let mut producers = Vec::with_capacity(ahead.len());
        for frame in ahead {
            let Append { at, owner, .. } = appends.next()?;
            producers.push((owner, frame.producer));
            if (at.index, leader_epoch(config, at)) != (frame.raft_index, Some(frame.leader_epoch)) {
                return None;
            }
        }
        let is_new = |append| match judge(append, group, log, config, Source::Producer) {
            Ok(Judged::Valid(next))
                if self.joins(producers.iter().copied(), &next, in_group, unapplied.len()) =>
            {
                producers.push(next.sender());
                Some(next)
            }
            Ok(_) | Err(_) => None,
        };
        Some(appends.map_while(is_new).collect())
    }
}

/// The appends to `log`, up to the first other entry that may change it.
fn appends(group: GroupId, log: LogId, entries: &[Entry]) -> impl Iterator<Item = Append> {
    let appends = entries.iter().map_while(move |entry| {
        let at = EntryId { index: RaftIndex(entry.index), term: Term(entry.term) };
        match command::decode(group, entry).ok()? {
            Some(command) if command::routed_log(&entry.context) == Some(log) => {
                Append::of(at, command).map(Some)
            }
            Some(command) if may_change(&command, log) => None,
            Some(_) | None => Some(None),
        }
    });
    appends.flatten()
}

/// Whether `command` may change the frames or the producers of the open `log`.
fn may_change(command: &Command, log: LogId) -> bool {
    if seeded!(WriteAheadOfAnything) {
        return false;
    }
    match command {
        // The first write of a transaction ends the one before it, in every log of the group.
        Command::AppendInTransaction { .. }
        | Command::Consumers { command: ConsumerCommand::Stage { .. }, .. }
        | Command::CloseLogs { .. }
        | Command::Transactions(_)
        | Command::RaiseApplyVersion { .. }
        | Command::Meta(_) => true,
        Command::Log { command: LogCommand::SetCursor { .. } | LogCommand::DeleteCursor { .. }, .. }
        | Command::Consumers { .. }
        | Command::Queues(_)
        | Command::OpenLogs { .. }
        | Command::Checkpoint => false,
        Command::Append { log: changed, .. }
        | Command::AppendAs { log: changed, .. }
        | Command::Resume { log: changed, .. }
        | Command::Copy { log: changed, .. }
        | Command::Log { log: changed, .. } => *changed == log,
    }
}
