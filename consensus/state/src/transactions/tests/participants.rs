//! A group as a participant of transactions: permits, control batches, staged offsets, crashes and full disks.

use tidelog_consensus::core::ApplyTask;
use tidelog_engine::storage::sim_disk::{Crash, Failure, Fault, Operation, Recurrence};
use tidelog_wire::batch::{Batch, BatchLimits};
use tidelog_wire::ids::{GroupId, Offset, Term, TimestampMs};
use tidelog_wire::records::ControlRecord;
use tidelog_wire::records::TransactionEnd::{self, Aborted, Committed as Commit};

use crate::command::Command;
use crate::groups::ConsumerCommand;
use crate::groups::tests::{commit, offset, offsets as committed_offsets};
use crate::logs::LogCommand;
use crate::machine::tests::offsets;
use crate::machine::tests::world::{self, DATA_GROUP, World, close, log, open};
use crate::outcome::{Outcome, Refusal};
use crate::test_transactions::{append, append_value, finish, permit};
use crate::transactions::command::Permit;
use crate::transactions::refusal::TransactionRefusal;
use crate::transactions::state::TransactionState;

impl World {
    pub(crate) fn with_logs(generations: u64) -> Self {
        let mut world = Self::new(1);
        (1..=generations).for_each(|generation| drop(world.apply(open(generation))));
        world
    }

    pub(super) fn transactions(&self) -> TransactionState {
        self.machines.readers().transactions(DATA_GROUP).unwrap().read(TransactionState::clone)
    }

    /// The control batches of a log: the first offset of each transaction, and its outcome.
    pub(super) fn ends(&self, generation: u64) -> Vec<(u64, TransactionEnd)> {
        let reader = self.reader(generation);
        let mut at = Offset::ZERO;
        let mut ends = Vec::new();
        while at < reader.end() {
            let read = reader.read(at, 1 << 20).unwrap();
            let records = read.batches.iter().filter_map(|batch| ControlRecord::of(batch));
            ends.extend(records.map(|record| (record.first.get(), record.end)));
            at = read.next;
        }
        ends
    }
}

fn stage(permit: &Permit, at: u64) -> Command {
    let name = "billing".to_owned();
    let permit = Box::new(permit.clone());
    let set = vec![(log(1), offset(at, ""))];
    Command::Consumers { term: Term(1), command: ConsumerCommand::Stage { name, claim: 1, permit, set } }
}

#[test]
fn one_finish_ends_a_transaction_in_all_logs_and_offsets_and_a_repetition_ends_no_other() {
    let mut world = World::with_logs(3);
    let first = permit(7, 10);
    let second = permit(7, 11);
    for command in
        [append(log(1), &first, 0), append(log(2), &first, 0), append(log(3), &first, 0), stage(&first, 5)]
    {
        assert!(!matches!(world.apply(command), Outcome::Refused(_)));
    }

    world.apply(close(3));
    assert_eq!(
        (world.reader(1).stable_end(), committed_offsets(&world, "billing")),
        (Offset(0), Some(vec![]))
    );

    assert_eq!(world.apply(finish(&first, Commit)), Outcome::TransactionsChanged, "without the deleted log");
    assert_eq!([world.ends(1), world.ends(2)], [[(0, Commit)], [(0, Commit)]]);
    assert_eq!(
        (world.reader(1).stable_end(), committed_offsets(&world, "billing")),
        (Offset(2), Some(vec![(1, 5)]))
    );

    world.apply(append(log(1), &second, 1));
    world.apply(finish(&first, Commit));
    assert_eq!((world.reader(1).stable_end(), world.reader(1).end()), (Offset(2), Offset(3)));
}

#[test]
fn a_batch_that_its_finish_has_overtaken_is_refused() {
    let mut world = World::with_logs(1);
    let late = permit(7, 10);
    world.apply(finish(&late, Aborted));
    assert_eq!(world.apply(append(log(1), &late, 0)), TransactionRefusal::Finished.into());
    assert_eq!(world.apply(stage(&late, 5)), TransactionRefusal::Finished.into());
    assert_eq!(world.reader(1).end(), Offset(0));
}

#[test]
fn a_forgotten_transaction_needs_a_confirmed_permit() {
    let mut world = World::with_logs(1);
    let finishes = (0..=4096).map(|producer| finish(&permit(producer, 10), Aborted)).collect();
    assert!(world.try_task(world.task_of(DATA_GROUP, finishes)).stopped.is_none());
    assert_eq!(world.apply(append(log(1), &permit(0, 10), 0)), TransactionRefusal::Finished.into());

    let confirmed_at = world.machines.applied(DATA_GROUP).unwrap().index;
    let older = Permit { confirmed_at, ..permit(5_000, 9) };
    assert_eq!(offsets(&world.apply(append(log(1), &older, 0))), (0, 0, false));
}

#[test]
fn a_newer_transaction_aborts_what_is_left_of_an_older_one() {
    let mut world = World::with_logs(2);
    let older = permit(7, 10);
    let newer = permit(7, 11);
    world.apply(append(log(1), &older, 0));
    world.apply(append(log(2), &older, 0));
    assert_eq!(offsets(&world.apply(append(log(1), &newer, 1))), (2, 2, false));
    world.apply(finish(&newer, Commit));
    assert_eq!([world.ends(1), world.ends(2)], [vec![(0, Aborted), (2, Commit)], vec![(0, Aborted)]]);
}

/// After an unsafe recovery, the next batch of a transaction aborted its own earlier records, and the commit succeeded.
#[test]
fn no_batch_follows_the_salvaged_records_of_its_producer_until_they_are_aborted() {
    let mut world = World::with_logs(1);
    let mut salvaged = permit(7, 0);
    salvaged.transaction.coordinator = GroupId::META;
    world.apply(append(log(1), &salvaged, 0));
    assert_eq!(world.apply(append(log(1), &permit(7, 10), 1)), TransactionRefusal::Finished.into());
    world.apply(finish(&salvaged, Aborted));
    assert_eq!(offsets(&world.apply(append(log(1), &permit(7, 11), 1))), (2, 2, false));
}

#[test]
fn a_batch_is_a_duplicate_only_of_one_in_its_own_transaction() {
    let mut world = World::with_logs(1);
    let aborted = permit(7, 10);
    let next = Permit { follows_abort: true, ..permit(7, 11) };
    let is_out_of_order = |outcome| matches!(outcome, Outcome::Refused(Refusal::OutOfOrderSequence { .. }));
    world.apply(append(log(1), &aborted, 0));
    assert_eq!(offsets(&world.apply(append(log(1), &aborted, 0))), (0, 0, true));
    world.apply(finish(&aborted, Aborted));
    assert!(is_out_of_order(world.apply(append(log(1), &next, 0))), "it would be acknowledged, and lost");

    world.apply(append_value(log(1), &next, 1, b"late"));
    assert_eq!(offsets(&world.apply(append_value(log(1), &next, 1, b"late"))), (2, 2, true));
    assert!(is_out_of_order(world.apply(append_value(log(1), &next, 1, b"new"))));
}

/// In a channel with the time of the append, each retry of a batch has another header. The retry counted as another batch.
#[test]
fn a_retry_after_an_abort_is_a_duplicate_whatever_time_the_leader_has_given_it() {
    let mut world = World::with_logs(1);
    let open = Permit { follows_abort: true, ..permit(7, 11) };
    for (time, is_duplicate) in [(2_000, false), (3_000, true)] {
        let mut command = append(log(1), &open, 0);
        if let Command::AppendInTransaction { batch, .. } = &mut command {
            let sent = Batch::parse_transactional(batch.clone(), BatchLimits::CAP).unwrap();
            *batch = sent.with_append_time(TimestampMs(time)).into_bytes();
        }
        assert_eq!(offsets(&world.apply(command)), (0, 0, is_duplicate));
    }
}

#[test]
fn a_batch_outside_of_its_transaction_changes_no_log() {
    let mut world = World::with_logs(1);
    let own = permit(7, 10);
    world.apply(append(log(1), &own, 0));
    assert_eq!(world.apply(world::append(1, 7, 0, 1, 1)), TransactionRefusal::InsideTransaction.into());

    let mut foreign = append(log(1), &permit(8, 10), 0);
    if let Command::AppendInTransaction { permit, .. } = &mut foreign {
        **permit = own;
    }
    assert_eq!(world.apply(foreign), TransactionRefusal::UnknownProducer.into());
    assert_eq!(world.reader(1).end(), Offset(1));
}

#[test]
fn a_producer_with_an_open_transaction_does_not_expire() {
    let mut world = World::with_logs(1);
    let open = permit(7, 10);
    world.apply(append(log(1), &open, 0));
    world.apply(Command::Log {
        log: log(1),
        command: LogCommand::ExpireProducers { before: TimestampMs(i64::MAX) },
    });
    assert_eq!(offsets(&world.apply(append(log(1), &open, 1))), (1, 1, false));
}

#[test]
fn staged_offsets_count_after_a_commit_unless_a_plain_commit_came_later() {
    let mut world = World::with_logs(1);
    world.consumers(commit("billing", 1, &[(1, 2)]));
    world.apply(stage(&permit(7, 10), 5));
    world.apply(finish(&permit(7, 10), Aborted));
    assert_eq!(committed_offsets(&world, "billing"), Some(vec![(1, 2)]));

    world.apply(stage(&permit(7, 11), 6));
    world.consumers(commit("billing", 1, &[(1, 9)]));
    world.apply(finish(&permit(7, 11), Commit));
    assert_eq!(committed_offsets(&world, "billing"), Some(vec![(1, 9)]));
    // A checkpoint verifies the counted bytes.
    world.checkpoint();
}

#[test]
fn transactions_need_apply_version_2() {
    let mut world = World::of_version(1, 1);
    world.apply(open(1));
    let too_low = Outcome::Refused(Refusal::ApplyVersionTooLow { group: DATA_GROUP, current: 1, needed: 2 });
    for command in
        [append(log(1), &permit(7, 10), 0), stage(&permit(7, 10), 5), finish(&permit(7, 10), Aborted)]
    {
        assert_eq!(world.apply(command), too_low);
    }
}

/// A transaction in three logs, with offsets. Each log needs a new segment for the control batch.
fn before_finish() -> (World, Permit) {
    let mut world = World::with_logs(3);
    let open = permit(7, 10);
    for generation in 1..=3 {
        world.apply(append_value(log(generation), &open, 0, &[1; 4000]));
    }
    world.apply(stage(&open, 5));
    (world, open)
}

/// The disk is full after some of the control batches. The node may take a checkpoint then, and crash.
#[test]
fn a_finish_that_a_full_disk_interrupts_ends_like_any_other() {
    let (mut undisturbed, open) = before_finish();
    undisturbed.apply(finish(&open, Commit));
    undisturbed.apply_nothing();

    let crashes =
        [None, Some(Crash::ProcessOnly), Some(Crash::LoseUnsynced), Some(Crash::PowerCut { seed: 3 })];
    for (full, crash) in (1..=3).flat_map(|full| crashes.map(|crash| (full, crash))) {
        let (mut world, _) = before_finish();
        let fault = Fault::next(Operation::Write, Failure::NoSpace).on_path(&format!("logs/{full}/"));
        world.disk.inject(Fault { lasting: Recurrence::Always, ..fault });

        let applied = world.try_task(world.next_task(finish(&open, Commit)));
        assert!(applied.stopped.is_some_and(|error| error.is_transient()), "log {full}");
        assert_eq!(world.ends(1).len(), usize::from(full > 1));
        assert_eq!(committed_offsets(&world, "billing"), Some(vec![]));
        world.disk.clear_faults();
        world.checkpoint();

        match crash {
            Some(crash) => world.crash_and_replay(crash),
            None => assert!(
                world
                    .machines
                    .apply(ApplyTask { group: DATA_GROUP, entries: applied.rest })
                    .stopped
                    .is_none()
            ),
        }

        world.apply_nothing();
        assert_eq!(world.state_bytes(), undisturbed.state_bytes(), "log {full}, {crash:?}");
    }
}
