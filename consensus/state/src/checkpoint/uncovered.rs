//! Finds what the raft entries after a checkpoint have changed.
//!
//! The import, which copies the records of a stopped node into a cluster, reads only the checkpoints and
//! segments of that node. It must know whether the raft log has further records, commits or positions of
//! readers, which it would miss.
//!
//! Nothing is applied here. So an entry also counts if it is uncommitted, or if apply would refuse it. Only
//! the entries for a log that has moved to another raft group (a *split*) do not count.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_engine::replica::EntryId;
use tidelog_wire::batch::{BatchLimits, StoredBatch};
use tidelog_wire::fields::MalformedField;
use tidelog_wire::ids::{LogId, Offset, ProducerId};
use tidelog_wire::records::TransactionEnd::Committed;

use super::data::DataState;
use crate::command::Command;
use crate::groups::ConsumerCommand;
use crate::logs::LogCommand;
use crate::transactions::TransactionCommand;

/// What only the raft log of a stopped node may have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UncoveredChanges {
    /// For each log, the last entry that appends records to it or commits them.
    pub last_frames: BTreeMap<LogId, EntryId>,
    /// For each mirrored log, the last offset of these entries. One of them has many frames.
    pub last_copied: BTreeMap<LogId, Offset>,
    /// Whether an entry moves a cursor, a consumer group or a queue.
    pub moves_readers: bool,
    /// Why entries are unknown, if any are.
    pub unread: Option<String>,
}

/// The records of an open transaction in one raft group.
struct OpenPart {
    epoch: i16,
    number: u64,
    logs: BTreeSet<LogId>,
    /// Its commit may have been refused, so it stays until the next transaction begins.
    is_ended: bool,
}

impl UncoveredChanges {
    /// Adds the `commands` of a data group, which follow a checkpoint with this `state`.
    ///
    /// # Errors
    /// The invalid field of the state.
    pub fn add(
        &mut self,
        state: Option<&[u8]>,
        commands: impl Iterator<Item = (EntryId, Command)>,
    ) -> Result<(), MalformedField> {
        let state = state.map(DataState::decode).transpose()?.unwrap_or_default();
        let mut open = BTreeMap::new();
        let mut has_staged = false;
        for (producer, part) in state.transactions.participant.parts() {
            has_staged |= !part.consumers.is_empty();
            let epoch = part.transaction.producer.epoch;
            let number = part.transaction.number;
            open.insert(
                *producer,
                OpenPart { epoch, number, logs: part.logs.keys().copied().collect(), is_ended: false },
            );
        }

        let mut moved: BTreeSet<LogId> =
            state.splits.all().iter().flat_map(|split| &split.plan.logs).copied().collect();
        let parts =
            |(at, command): (EntryId, Command)| command.into_parts().into_iter().map(move |part| (at, part));
        for (at, command) in commands.flat_map(parts) {
            if let Command::Split(plan) = &command {
                moved.extend(&plan.logs);
            }

            self.moves_readers |= moves_readers(&command) || has_staged && command.is_of_transactions();
            if let Command::Mirror { log, batches, .. } = &command {
                let mut rest = batches.clone();
                let batches =
                    std::iter::from_fn(|| StoredBatch::take_first(&mut rest, BatchLimits::CAP).ok()?);
                let last = batches.last().and_then(|last| last.last_offset());
                let last = last.max(self.last_copied.get(log).copied()).filter(|_| !moved.contains(log));
                self.last_copied.extend(last.map(|last| (*log, last)));
            }

            let appended = command.batch().map(|(log, _)| log);
            let logs = appended.into_iter().chain(committed_logs(&mut open, &command));
            self.last_frames.extend(logs.filter(|log| !moved.contains(log)).map(|log| (log, at)));
        }
        Ok(())
    }
}

const fn moves_readers(command: &Command) -> bool {
    matches!(
        command,
        Command::Consumers {
            command: ConsumerCommand::Commit { .. }
                | ConsumerCommand::Stage { .. }
                | ConsumerCommand::Copy { .. },
            ..
        } | Command::Log { command: LogCommand::SetCursor { .. }, .. }
            | Command::Queues(_)
    )
}

/// Follows the `open` transactions. Returns the logs in which `command` commits one.
#[expect(clippy::wildcard_enum_match_arm, reason = "other commands neither begin nor end a transaction")]
fn committed_logs(open: &mut BTreeMap<ProducerId, OpenPart>, command: &Command) -> BTreeSet<LogId> {
    match *command {
        Command::AppendInTransaction { log, ref permit, .. } => {
            let producer = permit.transaction.producer.id;
            let number = permit.transaction.number;
            if open.get(&producer).is_none_or(|known| known.number < number) {
                let epoch = permit.transaction.producer.epoch;
                open.insert(producer, OpenPart { epoch, number, logs: BTreeSet::new(), is_ended: false });
            }
            if let Some(known) = open.get_mut(&producer).filter(|known| known.number == number) {
                known.logs.insert(log);
            }
        }
        Command::Transactions(TransactionCommand::End { producer, end, .. }) => {
            if let Some(known) = open.get_mut(&producer.id) {
                known.is_ended = true;
                return if end == Committed { known.logs.clone() } else { BTreeSet::new() };
            }
        }
        Command::Transactions(TransactionCommand::Finish(decision))
            if open.get(&decision.producer).is_some_and(|known| known.number == decision.number) =>
        {
            let known = open.remove(&decision.producer).filter(|_| decision.end == Committed);
            return known.map(|known| known.logs).unwrap_or_default();
        }
        Command::Transactions(TransactionCommand::EndCopied { log, end: Committed, .. }) => {
            return [log].into();
        }
        // An `Init` and an `Abort` raise the epoch.
        Command::Transactions(TransactionCommand::Join { producer, .. }) => {
            open.retain(|id, known| *id != producer.id || !known.is_ended && known.epoch >= producer.epoch);
        }
        _ => {}
    }
    BTreeSet::new()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tidelog_wire::ids::{GroupId, RaftIndex, Term};
    use tidelog_wire::records::TransactionEnd::Aborted;

    use super::*;
    use crate::command::BundledAppend;
    use crate::groups::tests::commit;
    use crate::machine::tests::world::{DATA_GROUP, World, log};
    use crate::test_transactions::{TIME, append, finish, permit, run};
    use crate::transactions::{EndRule, TransactionScope};

    const fn at(index: u64) -> EntryId {
        EntryId { index: RaftIndex(index), term: Term(1) }
    }

    /// The `commands` have the indexes from 100 on. In the checkpoint, transaction 10 of producer 7 has log 1.
    fn uncovered(commands: Vec<Command>) -> UncoveredChanges {
        let mut world = World::with_logs(2);
        world.apply(append(log(1), &permit(7, 10), 0));
        let job = world.machines.checkpoint_job(DATA_GROUP, EntryId::default()).unwrap();
        let mut found = UncoveredChanges::default();
        found.add(Some(&job.checkpoint().state), (100..).map(at).zip(commands)).unwrap();
        found
    }

    /// Regression: a power cut took the control batch of a commit, and an import omitted its records as unfinished.
    #[test]
    fn a_commit_counts_as_a_frame_in_each_log_of_its_transaction_and_in_no_other() {
        let id = "id-7".to_owned();
        let producer = run(7, 0);
        let rule = EndRule::ByEpoch;
        let time = TIME;
        let end =
            TransactionCommand::End { id: id.clone(), producer, end: Committed, rule, spare: None, time };
        let join = TransactionCommand::Join { id, producer, joined: TransactionScope::default(), time };
        let [end, join] = [end, join].map(Command::Transactions);
        let finish = |number, end| finish(&permit(7, number), end);

        for (commands, expected) in [
            (vec![finish(10, Committed), finish(10, Committed)], vec![(1, 100)]),
            (vec![finish(9, Committed), finish(10, Aborted)], vec![]),
            (vec![append(log(2), &permit(7, 10), 0), finish(10, Committed)], vec![(1, 101), (2, 101)]),
            (vec![append(log(2), &permit(7, 11), 0), finish(11, Committed)], vec![(2, 101)]),
            (vec![join.clone(), end.clone(), end.clone(), join, end], vec![(1, 102)]),
        ] {
            let expected = expected.into_iter().map(|(generation, index)| (log(generation), at(index)));
            let expected =
                UncoveredChanges { last_frames: expected.collect(), ..UncoveredChanges::default() };
            assert_eq!(uncovered(commands.clone()), expected, "{commands:?}");
        }
    }

    #[test]
    fn a_bundle_counts_as_a_frame_in_each_of_its_logs() {
        let empty = |generation| BundledAppend {
            log: log(generation),
            append_time: TIME,
            owner: None,
            batch_bytes: 0,
        };
        let found =
            uncovered(vec![Command::Bundle { appends: vec![empty(1), empty(2)], batches: Bytes::new() }]);
        assert_eq!(found.last_frames, [(log(1), at(100)), (log(2), at(100))].into());
    }

    #[test]
    fn a_batch_after_the_split_of_its_log_is_no_frame() {
        let replication = crate::cluster::Replication::Auto;
        let plan = crate::splits::SplitPlan { child: GroupId(9), replication, logs: [log(1)].into() };
        let batch = |generation| append(log(generation), &permit(7, 10), 1);
        let found = uncovered(vec![batch(1), Command::Split(plan), batch(1), batch(2)]);
        assert_eq!(found.last_frames, [(log(1), at(100)), (log(2), at(103))].into());
    }

    /// Regression: an import of a killed node left out the offsets of a consumer group without a word.
    #[test]
    fn offsets_after_the_checkpoint_are_noticed() {
        let command = Command::Consumers { term: Term(1), command: commit("billing", 1, &[(1, 5)]) };
        assert!(uncovered(vec![command]).moves_readers);
    }
}
