//! A group as the coordinator of transactional ids: epochs, decisions, limits, and their bytes in a checkpoint.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_engine::storage::sim_disk::Crash;
use tidelog_messages::access::Principal;
use tidelog_wire::fields::{FieldReader, FieldWriter};
use tidelog_wire::ids::{GroupId, ProducerEpoch, ProducerId, RaftIndex, Term};
use tidelog_wire::records::TransactionEnd::{self, Aborted, Committed as Commit};

use crate::checkpoint::continue_after_loss;
use crate::checkpoint::data;
use crate::command::Command;
use crate::groups::ConsumerCommand;
use crate::groups::tests::offset;
use crate::logs::tests::owners;
use crate::machine::table_sizes::{COORDINATOR_BYTES_MAX, TableSizes};
use crate::machine::tests::world::{DATA_GROUP, World, log};
use crate::outcome::Outcome;
use crate::test_transactions::{ELSEWHERE, TIME, append, finish, permit, run};
use crate::transactions::command::{EndRule, Permit, TransactionCommand, TransactionScope};
use crate::transactions::coordinator::{Coordinator, Phase};
use crate::transactions::former_ids::FormerIds;
use crate::transactions::refusal::TransactionRefusal::{self, Ending, Fenced, Held, OtherEnd, OtherOpen};

const ID: &str = "billing-1";
/// Space for 16 ids of 22 bytes.
const SMALL: TableSizes = TableSizes { id_bytes_max: 4_800, former_ids_kept: 8, ..TableSizes::REAL };

fn init(id: &str, named: Option<ProducerEpoch>, spare: i64) -> Command {
    init_as(None, id, named, spare)
}

fn init_as(user: Option<&str>, id: &str, named: Option<ProducerEpoch>, spare: i64) -> Command {
    let owner = user.map(|name| Principal::User(name.to_owned()));
    let id = id.to_owned();
    let spare = Some(ProducerId(spare));
    Command::Transactions(TransactionCommand::Init {
        id,
        owner,
        named,
        timeout_ms: 60_000,
        spare,
        time: TIME,
    })
}

fn end(producer: ProducerEpoch, end: TransactionEnd, rule: EndRule) -> Command {
    let id = ID.to_owned();
    let spare = Some(ProducerId(99));
    Command::Transactions(TransactionCommand::End { id, producer, end, rule, spare, time: TIME })
}

fn join(producer: ProducerEpoch, group: GroupId) -> Command {
    let joined = TransactionScope { logs: [(log(1), group)].into(), ..TransactionScope::default() };
    Command::Transactions(TransactionCommand::Join { id: ID.to_owned(), producer, joined, time: TIME })
}

const fn idle(producer: ProducerEpoch) -> Outcome {
    Outcome::Transactional { producer, open: None }
}

impl World {
    /// Producer 7 has opened a transaction with log 1, which is in `group`.
    fn with_open(group: GroupId) -> (Self, Permit) {
        let mut world = Self::with_logs(1);
        assert_eq!(world.apply(init(ID, None, 7)), idle(run(7, 0)));
        world.apply(join(run(7, 0), group));
        let transaction = world.phase().transaction().unwrap().0.clone();
        (world, Permit { transaction, ..permit(7, 0) })
    }

    fn phase(&self) -> Phase {
        self.transactions().coordinator.get(ID).unwrap().phase.clone()
    }

    /// Has a principal take `count` new ids of 22 bytes.
    fn flood(&mut self, user: Option<&str>, count: i64) {
        for _ in 0..count {
            let number = self.machines.applied(DATA_GROUP).unwrap().index.get().cast_signed() + 100;
            self.apply(init_as(user, &format!("{}{number:019}", user.unwrap_or("adm")), None, number));
        }
    }

    fn count_ids(&self, prefix: &str) -> usize {
        self.transactions().coordinator.ids().keys().filter(|id| id.starts_with(prefix)).count()
    }

    fn transact(&mut self, command: TransactionCommand) -> Outcome {
        self.apply(Command::Transactions(command))
    }
}

#[test]
fn a_decision_never_changes_and_the_next_transaction_waits_for_all_participants() {
    let (mut world, open) = World::with_open(ELSEWHERE);
    let number = open.transaction.number;
    let by_number = |outcome| end(run(7, 0), outcome, EndRule::ByNumber(Some(number)));
    assert_eq!(world.apply(by_number(Commit)), idle(run(7, 0)));
    assert_eq!(world.apply(by_number(Commit)), idle(run(7, 0)));
    assert_eq!(world.apply(by_number(Aborted)), OtherEnd.into());

    world.transact(TransactionCommand::Abort { id: ID.to_owned(), number, spare: None, time: TIME });
    assert!(matches!(world.phase(), Phase::Ending { decision, .. } if decision.end == Commit));
    assert_eq!(world.apply(join(run(7, 0), ELSEWHERE)), Ending.into());

    world.transact(TransactionCommand::Done { id: ID.to_owned(), number });
    world.apply(join(run(7, 0), ELSEWHERE));
    let open = world.phase().open().unwrap();
    assert_eq!(world.apply(by_number(Commit)), OtherOpen { open }.into(), "a late request ends no other");
}

#[test]
fn a_new_run_aborts_the_open_transaction_and_no_zombie_learns_its_epoch() {
    let (mut world, open) = World::with_open(DATA_GROUP);
    world.apply(append(log(1), &open, 0));
    assert_eq!(world.apply(init(ID, None, 99)), idle(run(7, 1)));
    assert_eq!((world.ends(1), world.phase()), (vec![(0, Aborted)], Phase::Idle));

    let zombie = run(7, 0);
    for command in
        [end(zombie, Aborted, EndRule::ByEpoch), join(zombie, DATA_GROUP), init(ID, Some(zombie), 99)]
    {
        assert_eq!(world.apply(command), Fenced.into());
    }
}

#[test]
fn a_commit_after_the_timeout_is_no_repetition() {
    let (mut world, open) = World::with_open(DATA_GROUP);
    let id = ID.to_owned();
    let number = open.transaction.number;
    world.transact(TransactionCommand::Abort { id, number, spare: None, time: TIME });
    assert_eq!(world.apply(end(run(7, 0), Commit, EndRule::ByNumber(Some(number)))), Fenced.into());
    assert_eq!(world.apply(end(run(7, 0), Commit, EndRule::ByEpoch)), Fenced.into());
    assert_eq!(
        world.apply(end(run(7, 0), Aborted, EndRule::ByEpoch)),
        idle(run(7, 1)),
        "the producer continues"
    );
}

/// The producer of an expired id asked for its next epoch, got no answer, and asked again. It was fenced by itself.
#[test]
fn the_producer_of_an_expired_id_may_repeat_its_request() {
    let mut world = World::with_logs(1);
    world.apply(init(ID, None, 5));
    world.transact(TransactionCommand::Age { hour: 169, hours_kept: 168 });
    for spare in [7, 8] {
        assert_eq!(world.apply(init(ID, Some(run(5, 0)), spare)), idle(run(7, 0)));
    }
}

/// Regression: the answer to a commit was lost, and other ids evicted the id before the repetition. librdkafka took the
/// refusal for an abort, and its application wrote the committed records again.
#[test]
fn an_evicted_id_confirms_the_repetition_of_its_last_commit() {
    let _sizes = SMALL.simulate();
    for (decided, is_by_epoch) in [(Commit, false), (Commit, true), (Aborted, false), (Aborted, true)] {
        let (mut world, open) = World::with_open(DATA_GROUP);
        let rule =
            if is_by_epoch { EndRule::ByEpoch } else { EndRule::ByNumber(Some(open.transaction.number)) };
        let answer = world.apply(end(run(7, 0), decided, rule));
        world.flood(None, 14);
        assert_eq!(world.count_ids(ID), 0);

        let unknown = Outcome::from(TransactionRefusal::UnknownProducer);
        assert_eq!(world.apply(end(run(7, 1), Commit, rule)), unknown, "another transaction");
        assert_eq!(world.apply(end(run(7, 0), Aborted, rule)), unknown);
        assert_eq!(
            world.apply(end(run(7, 0), Commit, rule)),
            if decided == Commit { answer } else { unknown }
        );
    }
}

/// Regression: other ids evicted one whose fenced producer still ran. That producer began again, committed, and fenced
/// its successor.
#[test]
pub(crate) fn a_fenced_producer_stays_fenced_when_its_id_is_evicted() {
    let _sizes = SMALL.simulate();
    let mut world = World::with_logs(1);
    let zombie = run(7, 0);
    let successor = run(7, 1);
    assert_eq!([7, 8].map(|spare| world.apply(init(ID, None, spare))), [zombie, successor].map(idle));

    world.flood(None, 14);
    world.checkpoint();
    world.crash_and_replay(Crash::LoseUnsynced);
    assert_eq!(world.apply(init(ID, Some(zombie), 9)), Fenced.into());
    assert_eq!(world.apply(init(ID, Some(successor), 10)), idle(run(10, 0)));

    world.apply(init(ID, None, 11));
    world.flood(None, 30);
    for former in [zombie, successor, run(10, 0)] {
        assert_eq!(
            world.apply(init(ID, Some(former), 12)),
            Fenced.into(),
            "the coordinator knows nothing of the id"
        );
    }
    assert_eq!(world.apply(init(ID, None, 12)), idle(run(12, 0)));
}

#[test]
fn a_new_id_is_refused_while_the_ids_of_other_principals_are_in_use() {
    let _sizes = SMALL.simulate();
    let mut world = World::with_logs(1);
    world.flood(Some("eve"), 12);
    world.flood(Some("bob"), 3);
    assert_eq!(world.apply(init_as(Some("ann"), ID, None, 7)), TransactionRefusal::TooManyIds.into());
    assert_eq!(["eve", "bob", ID].map(|prefix| world.count_ids(prefix)), [12, 3, 0]);
}

/// Regression: the new raft group of a consumer group replaced the lost one among the participants. The transaction then
/// committed without the offsets that it had staged there.
#[test]
fn a_transaction_does_not_follow_a_consumer_group_to_another_raft_group() {
    let (mut world, _) = World::with_open(DATA_GROUP);
    let [_, moved] = [ELSEWHERE, DATA_GROUP].map(|group| {
        let joined = TransactionScope {
            consumers: [("audit".to_owned(), group)].into(),
            ..TransactionScope::default()
        };
        world.transact(TransactionCommand::Join {
            id: ID.to_owned(),
            producer: run(7, 0),
            joined,
            time: TIME,
        })
    });
    assert_eq!(moved, Fenced.into());
    assert!(world.phase().transaction().unwrap().1.participants().contains(&ELSEWHERE));
}

#[test]
fn a_hold_delays_commits_and_no_aborts() {
    let (mut world, _) = World::with_open(DATA_GROUP);
    world.transact(TransactionCommand::Hold { token: 1 });
    assert_eq!(world.apply(end(run(7, 0), Commit, EndRule::ByEpoch)), Held.into());
    assert_eq!(world.apply(end(run(7, 0), Aborted, EndRule::ByEpoch)), idle(run(7, 1)));
    world.apply(join(run(7, 1), DATA_GROUP));
    assert_eq!(world.transact(TransactionCommand::Release { token: 1 }), Outcome::TransactionsChanged);
    assert_eq!(world.apply(end(run(7, 1), Commit, EndRule::ByEpoch)), idle(run(7, 2)));
    assert_eq!(world.transact(TransactionCommand::Release { token: 1 }), TransactionRefusal::NotHeld.into());
}

#[test]
fn idle_ids_are_evicted_and_expire_and_an_open_one_stays() {
    let (mut world, _) = World::with_open(ELSEWHERE);
    let name = |number: i64| format!("{number:0255}");
    let inits = (100..22_100).map(|number| init(&name(number), None, number)).collect();
    assert!(world.try_task(world.task_of(DATA_GROUP, inits)).stopped.is_none());

    let coordinator = world.transactions().coordinator;
    assert!(coordinator.bytes() <= COORDINATOR_BYTES_MAX);
    assert_eq!(
        [ID.to_owned(), name(100), name(22_099)].map(|id| coordinator.get(&id).is_some()),
        [true, false, true]
    );

    world.transact(TransactionCommand::Age { hour: 168, hours_kept: 168 });
    assert_eq!(world.transactions().coordinator.ids().len(), coordinator.ids().len());
    world.transact(TransactionCommand::Age { hour: 169, hours_kept: 168 });
    assert_eq!(world.transactions().coordinator.ids().keys().collect::<Vec<_>>(), [ID]);
}

/// Regression: a user with ever new ids evicted ids that others had just used, whose producers then had to start again.
#[test]
fn a_user_evicts_only_its_own_ids_and_those_that_a_larger_one_has_not_used_for_an_hour() {
    let _sizes = SMALL.simulate();
    let mut world = World::with_logs(1);
    world.flood(None, 1);
    world.flood(Some("bob"), 10);
    for (hour, expected) in [(0, [1, 10, 3]), (1, [1, 10, 3]), (2, [1, 6, 7])] {
        world.transact(TransactionCommand::Age { hour, hours_kept: 168 });
        world.flood(Some("eve"), 20);
        assert_eq!(["adm", "bob", "eve"].map(|user| world.count_ids(user)), expected, "hour {hour}");
    }

    world.transact(TransactionCommand::Age { hour: 171, hours_kept: 168 });
    let coordinator = world.transactions().coordinator;
    assert_eq!((coordinator.ids().len(), coordinator.bytes(), coordinator.busiest()), (0, 0, None));
}

/// Regression: only nodes with a replica of the coordinator checked this share. Through any other node, a user filled
/// the coordinator.
#[test]
fn the_open_transactions_of_a_user_get_three_quarters_of_what_the_others_leave() {
    let mut world = World::with_logs(1);
    let joined = TransactionScope {
        logs: (0..4_000).map(|number| (log(number), ELSEWHERE)).collect(),
        ..TransactionScope::default()
    };
    let mut open = |user: Option<&str>, number: i64| {
        let id = format!("{user:?}-{number}");
        world.apply(init_as(user, &id, None, number));
        let join =
            TransactionCommand::Join { id, producer: run(number, 0), joined: joined.clone(), time: TIME };
        world.transact(join) != TransactionRefusal::Full.into()
    };

    let opened =
        [Some("eve"), Some("bob"), None].map(|user| (0..).take_while(|number| open(user, *number)).count());
    assert_eq!(opened, [32, 8, 3], "an administrator gets the rest");
}

/// Logs of other groups may have seen epochs that the recovered coordinator has lost.
#[test]
fn after_an_unsafe_recovery_an_id_continues_with_a_new_producer_id() {
    let (mut world, _) = World::with_open(DATA_GROUP);
    let applied = world.machines.applied(DATA_GROUP).unwrap();
    let job = world.machines.checkpoint_job(DATA_GROUP, applied).unwrap();
    let mut recovered = job.checkpoint().clone();
    drop(job);
    continue_after_loss(&mut recovered, &[].into()).unwrap();
    world.machines.engine.write_checkpoint(&recovered).unwrap();
    world.machines.reopen(DATA_GROUP).unwrap();
    assert_eq!(world.apply(end(run(7, 0), Commit, EndRule::ByEpoch)), Fenced.into());
    assert_eq!(world.apply(init(ID, None, 99)), idle(run(99, 0)));
}

/// The state has ids in each phase, a hold, a part with records and offsets, a finished transaction and an abort. It
/// also has a former id, and producers with an owner.
#[test]
fn format_2_data_machine_bytes_never_change() {
    let (mut world, _) = World::with_open(ELSEWHERE);
    world.apply(end(run(7, 0), Aborted, EndRule::ByEpoch));
    world.apply(init("former", None, 2));
    world.transact(TransactionCommand::Age { hour: 2, hours_kept: 1 });
    world.apply(owners::append_as("user:bob", 5, 0, 0));
    world.apply(init_as(Some("bob"), "idle", None, 3));
    world.apply(init("open", None, 4));

    let joined = TransactionScope {
        logs: [(log(2), ELSEWHERE)].into(),
        consumers: [("audit".to_owned(), ELSEWHERE)].into(),
    };
    world.transact(TransactionCommand::Join {
        id: "open".to_owned(),
        producer: run(4, 0),
        joined,
        time: TIME,
    });
    world.transact(TransactionCommand::Hold { token: 77 });

    let aborted = permit(8, 10);
    let open = Permit { follows_abort: true, ..permit(8, 11) };
    for command in [append(log(1), &aborted, 0), finish(&aborted, Aborted), append(log(1), &open, 1)] {
        world.apply(command);
    }

    let name = "billing".to_owned();
    let permit = Box::new(open);
    let set = vec![(log(1), offset(5, "note"))];
    world.apply(Command::Consumers {
        term: Term(1),
        command: ConsumerCommand::Stage { name, claim: 1, permit, set },
    });

    let state = world.machines.logs_of(DATA_GROUP).unwrap().state();
    let golden = include_bytes!("../../../testdata/format-2/data-machine-transactions.bin");
    assert_eq!(state.encode(), golden);
    assert_eq!(data::DataState::decode(golden), Ok(state));
}

/// Regression: in a forged checkpoint, one entry had last changed two idle ids. The next change of any id
/// failed a debug assertion.
#[test]
fn a_checkpoint_with_two_ids_of_one_entry_is_rejected() {
    let mut world = World::with_logs(1);
    world.apply(init("a", None, 7));
    world.apply(init("b", None, 8));
    let decode = |states_of: [&str; 2]| {
        let [first, second] = states_of.map(|id| world.transactions().coordinator.get(id).unwrap().clone());
        let ids = BTreeMap::from([("a".to_owned(), first), ("b".to_owned(), second)]);
        let holds = BTreeSet::<u64>::new();
        let mut out = FieldWriter::new();
        out.put(&0_u64).set(&holds, 0).map(&ids, 2).put(&FormerIds::default());
        FieldReader::new(out.as_slice()).get::<Coordinator>("ids")
    };

    assert_eq!(decode(["a", "b"]).unwrap(), world.transactions().coordinator);
    assert_eq!(decode(["a", "a"]).unwrap_err().problem, "two idle ids with the same last change");
}

/// Regression: in a forged checkpoint, the last change of an idle id was in a later entry. If that
/// entry changed another id, both had the same last change, which failed a debug assertion.
#[test]
fn a_checkpoint_with_an_id_of_a_later_entry_is_rejected() {
    for (entries_back, expected) in [(0, None), (1, Some("coordinator"))] {
        let mut world = World::with_logs(1);
        world.apply(init(ID, None, 7));

        let index = RaftIndex(world.machines.applied(DATA_GROUP).unwrap().index.get() - entries_back);
        assert_eq!(world.rejected_field(|checkpoint| checkpoint.applied.index = index), expected);
    }
}
