//! The producers of several principals in one log: forged batches, full tables, and producers of apply version 1.

use std::time::Duration;

use proptest::prelude::*;
use tidelog_engine::replica::{ProducerStamp, ProducerTable};
use tidelog_engine::storage::sim_disk::Crash;
use tidelog_testkit::sized;
use tidelog_wire::fields::{FieldReader, FieldWriter};
use tidelog_wire::ids::{Chain, Offset, ProducerId, TimestampMs};
use tidelog_wire::records::TransactionEnd;

use crate::command::{Command, Owner};
use crate::logs::OwnedProducers;
use crate::logs::expiry_commands::Expiries;
use crate::machine::table_sizes::TableSizes;
use crate::machine::tests::offsets;
use crate::machine::tests::world::{self, DATA_GROUP, World, append, log, open};
use crate::outcome::{Outcome, Refusal};
use crate::test_transactions::{self, finish, permit};
use crate::versions::{GENESIS_VERSION, OWNERS_VERSION};

const BOB: &str = "user:bob";
const EVE: &str = "user:eve";
const SMALL: TableSizes = TableSizes { producers_kept: 4, producers_max: 16, ..TableSizes::REAL };

/// A batch with one record for log 1.
pub(crate) fn append_as(principal: &str, producer: i64, epoch: i16, sequence: i32) -> Command {
    let owner = Owner::of(&principal.parse().unwrap());
    let batch = world::batch_bytes(producer, epoch, sequence, 1);
    Command::AppendAs { log: log(1), append_time: TimestampMs(5), owner, resumes: None, batch }
}

/// The same batch for another log.
pub(super) fn in_log(generation: u64, mut command: Command) -> Command {
    if let Command::AppendAs { log: target, .. } = &mut command {
        *target = log(generation);
    }
    command
}

fn resuming(mut command: Command) -> Command {
    if let Command::AppendAs { resumes, .. } = &mut command {
        *resumes = Some(false);
    }
    command
}

impl World {
    fn producer_ids(&self) -> Vec<i64> {
        self.machines.readers().producers(log(1)).unwrap().last_batches().map(|(id, ..)| id.get()).collect()
    }
}

/// Regression: any writer could use the producer id of another principal. It made the next batch of the owner a
/// duplicate, or fenced the owner.
#[test]
fn forged_batches_change_nothing_for_the_owner_also_after_a_restart() {
    let mut world = World::with_logs(1);
    for (sequence, (epoch, forged)) in (0..).zip([(0, 0), (0, 1), (9, 0)]) {
        let (offset, ..) = offsets(&world.apply(append_as(EVE, 7, epoch, forged)));
        for is_retry in [false, true] {
            assert_eq!(
                offsets(&world.apply(append_as(BOB, 7, 0, sequence))),
                (offset + 1, offset + 1, is_retry)
            );
            world.checkpoint();
            world.crash_and_replay(Crash::LoseUnsynced);
        }
    }
}

#[test]
fn a_producer_of_apply_version_1_continues_although_another_principal_claims_it_first() {
    let mut world = World::of_version(1, GENESIS_VERSION);
    world.apply(open(1));
    world.apply(append(1, 7, 0, 0, 1));

    let early = world.apply(append_as(BOB, 7, 0, 1));
    assert!(matches!(early, Outcome::Refused(Refusal::ApplyVersionTooLow { .. })), "{early:?}");
    world.apply(Command::RaiseApplyVersion { version: OWNERS_VERSION });
    world.apply(append_as(EVE, 7, 0, 1));

    let sent = [0, 1, 0, 1].map(|sequence| offsets(&world.apply(append_as(BOB, 7, 0, sequence))));
    assert_eq!(sent, [(0, 0, true), (2, 2, false), (0, 0, true), (2, 2, true)]);
    let missing = Refusal::OwnerMissing { producer: ProducerId(7) };
    assert_eq!(
        world.apply(append(1, 7, 0, 1, 1)),
        Outcome::Refused(missing),
        "the retry through a new leader"
    );
}

#[test]
fn a_producer_resumes_after_its_client_has_changed_its_user() {
    let mut world = World::with_logs(1);
    world.apply(append_as(BOB, 7, 0, 0));
    assert_eq!(offsets(&world.apply(resuming(append_as("user:bob-2", 7, 0, 1)))), (1, 1, false));
}

/// Regression: each new producer of a full log evicted the most silent one. One client made enough of them in 36 s, and
/// the retry of another one was stored twice.
#[test]
fn no_number_of_new_producers_makes_a_log_store_a_retry_twice() {
    let _sizes = SMALL.simulate();
    let mut world = World::with_logs(1);
    world.apply(append_as(BOB, 1, 0, 0));
    let full = Outcome::Refused(Refusal::TooManyProducers { log: log(1), active: 12 });
    assert_eq!((10..99).take_while(|id| world.apply(append_as(EVE, *id, 0, 0)) != full).count(), 12);
    assert_eq!(offsets(&world.apply(append_as(BOB, 1, 0, 0))), (0, 0, true));
    assert_eq!(offsets(&world.apply(append_as(EVE, 10, 0, 0))), (1, 1, true));
    assert_eq!(offsets(&world.apply(append_as(EVE, 10, 0, 1))), (13, 13, false), "known producers continue");
    assert_eq!(offsets(&world.apply(append_as(BOB, 2, 0, 0))), (14, 14, false), "others have space");
}

#[test]
fn a_crowded_log_evicts_the_producers_of_the_largest_principal_that_were_idle_for_ten_minutes() {
    let _sizes = SMALL.simulate();
    let mut world = World::with_logs(1);
    let mut expiries = Expiries::default();
    let mut after = |world: &mut World, minutes: u64| {
        for (_, command) in
            expiries.due(&world.machines, &[DATA_GROUP].into(), Duration::from_secs(minutes * 60))
        {
            world.apply(command);
        }
        world.producer_ids()
    };

    world.apply(append_as(BOB, 1, 0, 0));
    for id in 10..16 {
        world.apply(append_as(EVE, id, 0, 0));
    }

    assert_eq!([0, 9].map(|minutes| after(&mut world, minutes).len()), [7, 7]);
    for id in 10..14 {
        world.apply(append_as(EVE, id, 0, 1));
    }

    assert_eq!(after(&mut world, 10), [1, 10, 11, 12, 13]);
    after(&mut world, 11);
    assert_eq!(after(&mut world, 21), [1, 11, 12, 13]);
    assert_eq!(offsets(&world.apply(resuming(append_as(EVE, 15, 0, 1)))), (11, 11, false));
}

/// Regression: only each log had a limit. The idle producers of about 620 logs could make the checkpoint of their group
/// too large to be written.
#[test]
fn the_logs_of_a_group_share_a_limit_of_producers_and_evict_idle_ones_for_it() {
    let _sizes = TableSizes { group_producers_max: 16, ..TableSizes::REAL }.simulate();
    let mut world = World::with_logs(2);
    let flood = |world: &mut World, generation, ids: std::ops::Range<i64>| {
        let outcomes = ids.map(|id| world.apply(in_log(generation, append_as(EVE, id, 0, 0))));
        outcomes
            .filter(|outcome| !matches!(outcome, Outcome::Refused(Refusal::TooManyProducers { .. })))
            .count()
    };

    assert_eq!([1, 2].map(|generation| flood(&mut world, generation, 10..18)), [8, 4]);
    world.checkpoint();
    world.crash_and_replay(Crash::LoseUnsynced);
    assert_eq!(flood(&mut world, 2, 20..22), 0);
    assert_eq!(offsets(&world.apply(append_as(EVE, 10, 0, 0))), (0, 0, true));
    assert_eq!(offsets(&world.apply(append_as(BOB, 1, 0, 0))), (8, 8, false), "others have space");

    let mut expiries = Expiries::default();
    for seconds in [0, 600] {
        for (_, command) in expiries.due(&world.machines, &[DATA_GROUP].into(), Duration::from_secs(seconds))
        {
            world.apply(command);
        }
    }

    assert_eq!(world.producer_ids(), [1, 17]);
    assert_eq!(flood(&mut world, 2, 30..50), 9);
    world.apply(Command::CloseLogs { generations: vec![log(2).generation] });
    assert_eq!(flood(&mut world, 1, 30..50), 11);
}

#[test]
fn ever_new_transactional_producers_replace_only_finished_ones_of_their_principal() {
    let _sizes = SMALL.simulate();
    let mut world = World::with_logs(1);
    world.apply(append_as(BOB, 1, 0, 0));
    world.apply(test_transactions::append(log(1), &permit(2, 10), 0));
    for id in 10..40 {
        world.apply(test_transactions::append(log(1), &permit(id, 10), 0));
        world.apply(finish(&permit(id, 10), TransactionEnd::Committed));
    }
    assert_eq!(world.producer_ids(), [1, 2, 37, 38, 39]);
}

#[test]
fn each_seeded_defect_of_producers_fails_its_test() {
    use tidelog_engine::defects::{Defect, assert_caught};

    use crate::transactions::tests::transactional_ids;
    let cases: [(Defect, fn()); 5] = [
        (Defect::IgnoreProducerOwner, forged_batches_change_nothing_for_the_owner_also_after_a_restart),
        (
            Defect::IgnoreProducerOwner,
            a_producer_of_apply_version_1_continues_although_another_principal_claims_it_first,
        ),
        (Defect::EvictActiveProducer, no_number_of_new_producers_makes_a_log_store_a_retry_twice),
        (
            Defect::EvictActiveProducer,
            a_crowded_log_evicts_the_producers_of_the_largest_principal_that_were_idle_for_ten_minutes,
        ),
        (Defect::ForgetFencing, transactional_ids::a_fenced_producer_stays_fenced_when_its_id_is_evicted),
    ];

    for (defect, test) in cases {
        assert_caught(defect, test);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(sized(8, 32)))]

    #[test]
    fn no_outcome_depends_on_which_entries_are_applied_together(
        batches in prop::collection::vec((0..3_usize, 0..6_i64, 0..2_i32), 1..60),
        group_producers_max in 3..9_usize,
    ) {
        let _sizes = TableSizes { producers_max: 6, group_producers_max, ..SMALL }.simulate();
        let command = |(sender, id, sequence): (usize, i64, i32)| {
            [BOB, EVE].get(sender).map_or_else(|| append(1, id, 0, sequence, 1), |user| append_as(user, id, 0, sequence))
        };
        let commands: Vec<_> = batches.into_iter().map(command).collect();
        let mut single = World::with_logs(1);
        let mut together = World::with_logs(1);
        let expected: Vec<_> = commands.iter().map(|command| (None, single.apply(command.clone()))).collect();
        prop_assert_eq!(together.try_task(together.task_of(DATA_GROUP, commands)).outcomes, expected);
        prop_assert_eq!(together.state_bytes(), single.state_bytes());
    }
}

/// Regression: a forged checkpoint had one producer of an owner both as a plain and as a transactional producer.
/// Its next transactional batch was recorded in one table and looked up in the other, and failed a debug assertion.
#[test]
fn a_checkpoint_with_a_producer_in_both_tables_of_its_owner_is_rejected() {
    let decodes = |plain: i64, transactional: i64| {
        let mut out = FieldWriter::new();
        out.put(&1_u32).put(&Owner(9));
        for id in [plain, transactional].map(ProducerId) {
            let stamp = ProducerStamp { id, epoch: 0, first_sequence: 0, count: 1 };
            let mut table = ProducerTable::new();
            table.record(&stamp, Offset(0), Chain(1), TimestampMs(5));
            table.write_list(&mut out, 1);
        }

        // No batches are salvaged.
        out.put(&0_u32);
        FieldReader::new(out.as_slice()).get::<OwnedProducers>("producers").is_ok()
    };

    assert!(decodes(7, 8));
    assert!(!decodes(7, 7));
}
