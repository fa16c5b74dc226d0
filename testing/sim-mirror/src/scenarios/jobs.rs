//! `verify` and `copy-tail`.

use futures_util::future::{Either, select};
use tidelog_broker::{Protocol, TransactionSession};
use tidelog_engine::storage::sim_disk::Crash;
use tidelog_messages::access::{Acl, Operation};
use tidelog_messages::protocol::{AccessRequest, JobOutcome, Request, TailDestination};
use tidelog_operations::mirror::{self, JobReport};
use tidelog_wire::batch::{Codec, ProducerStamp};
use tidelog_wire::ids::{Offset, ProducerEpoch, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome, Record, TransactionEnd};

use super::ORDERS;
use crate::Place;
use crate::cluster::{Cluster, Shape};
use crate::commands::{Connections, MIRROR};
use crate::source::Product;
use crate::world::World;

/// Appends one record, perhaps as the first one of a transaction.
pub(super) async fn write(
    cluster: &Cluster,
    place: Place,
    value: &str,
    transaction: Option<ProducerEpoch>,
) -> u64 {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    let time = TimestampMs(cluster.time.now_ms().cast_signed());
    assert_eq!(
        builder.push(time, Some(b"key"), Some(value.as_bytes()), &[(b"header", None)]),
        Ok(PushOutcome::Taken)
    );

    let batch = builder
        .build(transaction.map(|ProducerEpoch { id, epoch }| ProducerStamp { id, epoch, first_sequence: 0 }))
        .unwrap();
    let (batch, id) =
        if transaction.is_some() { (batch.in_transaction(), Some("payer")) } else { (batch, None) };
    let send = async || Connections::default().send(cluster, place, id, batch.bytes().clone()).await;
    cluster.time.until("an append", send).await.base_offset.get()
}

/// Begins a new run of the producer, which aborts its open transaction.
pub(super) async fn new_run(cluster: &Cluster) -> ProducerEpoch {
    let init = async || {
        cluster
            .any_server()
            .unwrap()
            .run(|broker| async move { broker.transactions().init("payer", 600_000, None).await })
            .await
            .unwrap()
    };
    cluster.time.until("a producer", init).await
}

async fn commit(cluster: &Cluster, group: &str, offset: u64) {
    cluster
        .time
        .until("a commit", async || cluster.commit(group, ORDERS, offset, "note".to_owned()).await.ok_or(()))
        .await;
}

async fn position(cluster: &Cluster, group: &str) -> i64 {
    let commits = cluster.time.until("commits", async || cluster.commits(group).await.ok_or(())).await;
    let (offset, metadata) = &commits[&("orders".to_owned(), 0)];
    assert_eq!(metadata, "note");
    *offset
}

/// The committed records, without their offsets.
async fn records(cluster: &Cluster, place: Place) -> Vec<Record> {
    let contents = cluster.read(place).await;
    contents
        .committed
        .iter()
        .map(|offset| Record { offset: Offset::ZERO, ..contents.records[offset].clone() })
        .collect()
}

pub(super) async fn copy_tail(cluster: &Cluster, prefix: &str) -> Result<JobReport, String> {
    let to = TailDestination { to: MIRROR.to_owned(), prefix: prefix.to_owned() };
    Box::pin(mirror::copy_tail(&cluster.tool.client(), MIRROR, &to, cluster.time.now_ms(), &()))
        .await
        .map_err(|error| error.to_string())
}

#[track_caller]
pub(super) fn assert_ends(report: Result<JobReport, String>, outcome: JobOutcome, texts: &[&str]) {
    let report = report.unwrap();
    let shown = format!("{report:?}");
    assert!(report.outcome() == outcome && texts.iter().all(|text| shown.contains(text)), "{shown}");
}

#[test]
fn verify_accepts_a_busy_source_and_finds_each_change_that_a_paused_mirror_has_missed() {
    World::small(Product::Tidelog).play(async |World { old, new, time, .. }| {
        let rule = |operation: Operation| {
            Acl::allow("user:reader".parse().unwrap(), "channel:orders".parse().unwrap(), [operation].into())
        };
        old.create("orders", 1, &[]).await;
        old.done(Request::Access(AccessRequest::Allow(rule(Operation::Read)))).await;
        write(old, ORDERS, "aborted", Some(new_run(old).await)).await;
        new_run(old).await;
        commit(old, "billing", 2).await;
        new.follow("o*").await;
        new.catch_up(ORDERS).await;

        let busy = async {
            loop {
                commit(old, "billing", write(old, ORDERS, "busy", None).await).await;
                time.pass(20).await;
            }
        };
        let Either::Left((report, _)) = select(Box::pin(new.verify()), Box::pin(busy)).await;
        assert_ends(report, JobOutcome::Ok, &[]);

        new.pause(true).await;
        old.create("others", 1, &[]).await;
        old.configure("orders", &[("retention.ms", "987654321")]).await;
        commit(old, "billing", 1).await;
        old.done(Request::Access(AccessRequest::Allow(rule(Operation::Write)))).await;
        old.done(Request::Access(AccessRequest::Withdraw(rule(Operation::Read)))).await;

        let texts = [
            "topic `others`",
            "987654321",
            "is at 1 at the source",
            "has copied `user:reader read channel:orders`",
            "User:reader to write",
        ];
        assert_ends(new.verify().await, JobOutcome::Different, &texts);

        new.pause(false).await;
        assert_ends(new.verify().await, JobOutcome::Ok, &[]);
        new.promote().await;
        write(new, ORDERS, "new", None).await;
        assert_ends(new.verify().await, JobOutcome::Ok, &[]);
        write(old, ORDERS, "late", None).await;
        assert_ends(new.verify().await, JobOutcome::Behind, &["E2579"]);
    });
}

#[test]
fn the_way_back_has_only_committed_records_and_each_group_continues_at_its_record() {
    World::small(Product::Kafka).play(async |World { old, new, .. }| {
        old.create("orders", 1, &[]).await;
        old.append(ORDERS, 3).await;
        new.follow("orders").await;
        new.catch_up(ORDERS).await;
        assert!(copy_tail(new, "").await.unwrap_err().contains("E2575"));

        new.fail_over(1000).await;
        new.done(Request::ConfigureChannel {
            channel: "orders".to_owned(),
            partitions: Some(2),
            set: Vec::new(),
            reset: Vec::new(),
        })
        .await;
        write(new, ("orders", 1), "in a new partition", None).await;

        let first = write(new, ORDERS, "first", None).await;
        assert_ends(copy_tail(new, "").await, JobOutcome::Behind, &["clients can still write"]);

        write(new, ORDERS, "aborted", Some(new_run(new).await)).await;
        let second = write(new, ORDERS, "second", None).await;
        new.configure("orders", &[("read.only", "true")]).await;
        assert_ends(copy_tail(new, "").await, JobOutcome::Behind, &["a transaction is open"]);
        new_run(new).await;

        let groups =
            [("early", 2, 2), ("after-gap", first, 3), ("inside", second, 4), ("at-end", second + 2, 5)];
        for (group, here, _) in groups {
            commit(new, group, here).await;
        }
        assert_ends(copy_tail(new, "").await, JobOutcome::Ok, &[]);

        for place in [ORDERS, ("orders", 1)] {
            assert_eq!(records(old, place).await, records(new, place).await);
        }

        for (group, _, there) in groups {
            assert_eq!(position(old, group).await, there, "{group}");
        }

        // Regression: `verify` took the tail for records that the promotion had left behind.
        assert_ends(new.verify().await, JobOutcome::Ok, &[]);
        // The clients have moved back, and somebody repeats the command.
        write(old, ORDERS, "back", None).await;
        commit(old, "inside", 6).await;
        assert_ends(copy_tail(new, "").await, JobOutcome::Ok, &[]);
        assert_eq!((old.read(ORDERS).await.end, position(old, "inside").await), (6, 6));
    });
}

#[test]
fn a_tail_arrives_once_although_nodes_die_and_answers_are_lost() {
    World::new(1, Shape::SINGLE, Shape { nodes: 3, ..Shape::SINGLE }).play(
        async |World { old, new, time, .. }| {
            // A batch has two records.
            old.create("orders", 1, &[("max.message.bytes", "120")]).await;
            new.follow("orders").await;
            new.catch_up(ORDERS).await;
            new.promote().await;
            for number in 0..100 {
                write(new, ORDERS, &number.to_string(), None).await;
            }

            new.configure("orders", &[("read.only", "true")]).await;
            old.behaviour().is_unreliable = true;

            for round in 0..12 {
                let before = old.read(ORDERS).await.end;
                let advanced = async {
                    while old.read(ORDERS).await.end == before {}
                    time.pass(round * 3).await;
                };
                drop(select(Box::pin(copy_tail(new, "")), Box::pin(advanced)).await);

                let leader =
                    time.until("a leader", async || new.leader(ORDERS).ok_or(())).await.1.broker.node().get();
                new.kill(leader, Crash::ProcessOnly);
                new.start(leader);
                new.read(ORDERS).await;
            }
            assert!((12..100).contains(&old.read(ORDERS).await.end), "each round was interrupted");

            assert_ends(copy_tail(new, "").await, JobOutcome::Ok, &["records: 100"]);
            assert_eq!(records(old, ORDERS).await, records(new, ORDERS).await);
        },
    );
}

#[test]
fn the_old_side_saves_what_the_standby_never_got_and_what_its_failover_has_aborted() {
    World::small(Product::Tidelog).play(async |World { old, new, .. }| {
        old.create("orders", 1, &[]).await;
        let producer = new_run(old).await;
        write(old, ORDERS, "torn", Some(producer)).await;
        write(old, ORDERS, "copied", None).await;
        new.follow("orders").await;
        new.catch_up(ORDERS).await;

        // Without a gap, both sides use the same offsets.
        new.fail_over(0).await;
        write(new, ORDERS, "new", None).await;

        let ending = old.any_server().unwrap().run(move |broker| async move {
            broker
                .transactions()
                .end(
                    &TransactionSession::default(),
                    "payer",
                    producer,
                    TransactionEnd::Committed,
                    Protocol::New,
                )
                .await
        });

        ending.await.unwrap().unwrap();
        write(old, ORDERS, "lost", None).await;
        old.configure("orders", &[("read.only", "true")]).await;
        assert_eq!(old.create_mirror("orders", true).await.adopted, [""; 0]);

        for _ in 0..2 {
            assert_ends(copy_tail(old, "lost.").await, JobOutcome::Ok, &[]);
        }

        let saved = records(new, ("lost.orders", 0)).await;
        assert_eq!(Vec::from_iter(saved.into_iter().flat_map(|record| record.value)), ["torn", "lost"]);
    });
}

/// Regression: the result was `ok`, and a repetition did not even mention the missing records.
#[test]
fn a_tail_fails_in_each_run_if_a_part_was_removed_before_its_copy() {
    World::small(Product::Tidelog).play(async |World { old, new, .. }| {
        old.create("orders", 1, &[]).await;
        new.follow("orders").await;
        new.catch_up(ORDERS).await;
        new.promote().await;
        write(new, ORDERS, "removed", None).await;

        let to = Offset(write(new, ORDERS, "kept", None).await);
        new.configure("orders", &[("read.only", "true")]).await;
        assert_ends(copy_tail(new, "early.").await, JobOutcome::Ok, &["records: 2"]);
        new.call(Request::Trim { log: new.read(ORDERS).await.log, to }).await.unwrap();

        assert_ends(copy_tail(new, "early.").await, JobOutcome::Ok, &["records: 2"]);
        for _ in 0..2 {
            assert_ends(copy_tail(new, "").await, JobOutcome::Failed, &["E2528", "records: 1"]);
        }
    });
}
