//! Where adoption, `copy-tail`, `recopy` and the watch meet.

use std::ops::Range;
use std::time::Duration;

use futures_util::future::join;
use tidelog_engine::storage::sim_disk::Crash;
use tidelog_messages::access::{Acl, Effect, Operation};
use tidelog_messages::protocol::{
    AccessRequest, CopyState, JobOutcome, MirrorAnswer, MirrorConcernKind, MirrorRequest, Request,
};
use tidelog_state::command::Command;
use tidelog_state::mirrors::{CopyNote, Halt, LogsCommand};
use tidelog_wire::ids::Offset;

use super::ORDERS;
use super::cutover::{concern, mirror_orders, says};
use super::jobs::{assert_ends, copy_tail, new_run, write};
use crate::Place;
use crate::cluster::{Cluster, Server, Shape};
use crate::commands::MIRROR;
use crate::source::Product;
use crate::world::World;

async fn recopy(cluster: &Cluster, topics: &[&str], accept_loss: bool) -> Result<MirrorAnswer, String> {
    let topics = topics.iter().copied().map(str::to_owned).collect();
    cluster.mirror(MirrorRequest::Recopy { name: MIRROR.to_owned(), topics, accept_loss }).await
}

async fn add_partition(cluster: &Cluster) {
    let channel = "orders".to_owned();
    let set = Vec::new();
    let reset = Vec::new();
    cluster.done(Request::ConfigureChannel { channel, partitions: Some(2), set, reset }).await;
}

async fn fence(cluster: &Cluster, topic: &str) {
    cluster.configure(topic, &[("read.only", "true")]).await;
}

async fn commit(cluster: &Cluster, place: Place, offset: u64) {
    let attempt = async || cluster.commit("billing", place, offset, String::new()).await.ok_or(());
    cluster.time.until("a commit", attempt).await;
}

/// The offsets of that group, in the order of its topics and partitions.
async fn offsets(cluster: &Cluster) -> Vec<i64> {
    let commits = cluster.time.until("commits", async || cluster.commits("billing").await.ok_or(())).await;
    commits.into_values().map(|(offset, _)| offset).collect()
}

/// Regression: `recopy` deleted acknowledged records that nobody had saved.
#[test]
fn a_recopy_waits_until_the_whole_tail_is_saved() {
    World::new(1, Shape { nodes: 3, ..Shape::SINGLE }, Shape::SINGLE).play(
        async |World { old, new, .. }| {
            mirror_orders(old, new).await;
            new.fail_over(10).await;
            for _ in 0..2 {
                old.configure("orders", &[("read.only", "false")]).await;
                old.append(ORDERS, 2).await;
                fence(old, "orders").await;
                old.create_mirror("orders", true).await;
                says(&recopy(old, &["orders"], false).await, "E2518");
                assert_ends(copy_tail(old, "lost.").await, JobOutcome::Ok, &[]);
            }

            recopy(old, &["orders"], false).await.unwrap();
            assert_eq!(new.read(("lost.orders", 0)).await.end, 4);
        },
    );
}

/// Regression: `recopy` without topics took a channel whose promotion a recovery had lost for a broken copy.
#[test]
fn a_recopy_deletes_a_halted_channel_with_own_records_only_if_the_loss_is_accepted() {
    World::small(Product::Kafka).play(async |World { old, new, .. }| {
        mirror_orders(old, new).await;
        let (log, Server { handle, .. }) = new.leader(ORDERS).unwrap();
        let notes = vec![(log, CopyNote::Halt(Halt::new(1802, "E1802 it has own records")))];
        let group = handle.catalogue().channel("orders").unwrap().groups[0];
        handle
            .submit(group, Command::Mirrors(LogsCommand::Note { notes }), Duration::from_secs(2))
            .await
            .unwrap();
        says(&recopy(new, &[], false).await, "E2518");
        assert_eq!(new.read(ORDERS).await.log, log);
        says(&recopy(new, &[], true).await.unwrap(), "orders");
    });
}

/// Regression: `copy-tail` failed for ever, because it looked for these partitions at the standby.
#[test]
fn the_old_side_saves_topics_and_partitions_that_the_standby_never_got() {
    World::small(Product::Tidelog).play(async |World { old, new, .. }| {
        mirror_orders(old, new).await;
        new.fail_over(10).await;
        add_partition(old).await;
        old.create("organs", 1, &[]).await;
        for place in [("orders", 1), ("organs", 0)] {
            old.append(place, 2).await;
            fence(old, place.0).await;
        }

        old.create_mirror("or*", true).await;
        assert_ends(copy_tail(old, "lost.").await, JobOutcome::Ok, &[]);
        for (place, end) in [(("lost.orders", 0), 0), (("lost.orders", 1), 2), (("lost.organs", 0), 2)] {
            assert_eq!(new.read(place).await.end, end);
        }
        recopy(old, &["orders"], false).await.unwrap();
    });
}

/// Regression: the watch reported the records of `copy-tail` as left behind.
#[test]
fn the_way_back_to_kafka_raises_no_alarm_unless_both_sides_take_records() {
    World::small(Product::Kafka).play(async |World { old, new, time, .. }| {
        let concerns = async || {
            let now = new.status().await.time;
            let looked = async || Some(new.status().await).filter(|one| one.watched_at > Some(now)).ok_or(());
            time.until("the source is watched", looked).await.concerns
        };
        mirror_orders(old, new).await;
        new.fail_over(10).await;
        add_partition(new).await;
        new.append(ORDERS, 2).await;
        new.append(("orders", 1), 2).await;
        assert_ends(copy_tail(new, "").await, JobOutcome::Behind, &[]);
        assert_eq!(concerns().await, []);

        fence(new, "orders").await;
        assert_ends(copy_tail(new, "").await, JobOutcome::Ok, &[]);
        old.append(ORDERS, 1).await;
        assert_eq!(concerns().await, []);

        new.configure("orders", &[("read.only", "false")]).await;
        concern(new, MirrorConcernKind::SourceWritten, "partition 0 of `orders`").await;
    });
}

/// Regression: it sent a fetch for each partition, so thousands of them took longer than a request may.
#[test]
fn an_adoption_compares_many_partitions_with_few_fetches() {
    World::small(Product::Tidelog).play(async |World { old, new, .. }| {
        for (topic, partitions) in [("orders", 24), ("others", 1)] {
            old.create(topic, partitions, &[]).await;
        }

        for partition in 2..24 {
            old.append(("orders", partition), partition).await;
        }

        new.follow("o*").await;
        new.promote().await;
        // This batch does not fit in the first fetch.
        new.append(("others", 0), 100).await;
        old.append(("others", 0), 1).await;
        fence(old, "orders").await;
        fence(old, "others").await;

        let creation = old.create_mirror("o*", true).await;
        assert_eq!((creation.adopted, creation.not_adopted.len()), (vec!["orders".to_owned()], 1));
        let fetches = new.behaviour().fetches;
        assert!(fetches < 8, "{fetches}");
    });
}

/// Regression: it was adopted, and a promotion then left the first records behind.
#[test]
fn a_channel_that_starts_above_its_source_is_not_adopted() {
    World::small(Product::Tidelog).play(async |World { old, new, .. }| {
        mirror_orders(old, new).await;
        fence(old, "orders").await;
        new.promote().await;
        old.done(Request::Trim { log: old.read(ORDERS).await.log, to: Offset(2) }).await;
        says(&old.create_mirror("orders", true).await.not_adopted, "starts at offset 2");
        new.done(Request::Trim { log: new.read(ORDERS).await.log, to: Offset(2) }).await;
        assert_eq!(old.create_mirror("orders", true).await.adopted, ["orders"]);
    });
}

/// Regression: `copy-tail` succeeded without it.
#[test]
fn a_channel_that_is_newer_than_the_promotion_returns_too() {
    World::small(Product::Kafka).play(async |World { old, new, .. }| {
        mirror_orders(old, new).await;
        new.fail_over(10).await;
        new.create("organs", 1, &[]).await;
        new.append(("organs", 0), 2).await;
        fence(new, "orders").await;
        fence(new, "organs").await;
        assert_ends(copy_tail(new, "").await, JobOutcome::Ok, &["organs"]);
        assert_eq!(old.read(("organs", 0)).await.end, 2);
    });
}

/// Regression: it compared only the end, and took other records for the tail.
#[test]
fn a_repeated_copy_notices_that_its_destination_has_lost_the_tail_and_grown_again() {
    World::small(Product::Tidelog).play(async |World { old, new, .. }| {
        mirror_orders(old, new).await;
        new.fail_over(10).await;
        new.append(ORDERS, 2).await;
        fence(new, "orders").await;

        let before = old.machine(0, |node| node.disk.fork()).unwrap();
        before.crash(Crash::ProcessOnly);
        assert_ends(copy_tail(new, "").await, JobOutcome::Ok, &[]);
        old.kill(0, Crash::ProcessOnly);
        old.machine(0, |node| node.disk = before);
        old.start(0);
        old.append(ORDERS, 2).await;
        assert_ends(copy_tail(new, "").await, JobOutcome::Failed, &["another record at offset 4"]);
    });
}

/// Regression: the cursor of the first run rose to the log start, so the second run took the removed records for sent.
#[test]
fn a_repeated_copy_fails_if_records_were_removed_between_the_runs() {
    World::small(Product::Kafka).play(async |World { old, new, .. }| {
        mirror_orders(old, new).await;
        new.promote().await;
        new.append(ORDERS, 2).await;
        assert_ends(copy_tail(new, "").await, JobOutcome::Behind, &["records: 2"]);
        new.append(ORDERS, 2).await;
        new.done(Request::Trim { log: new.read(ORDERS).await.log, to: Offset(6) }).await;
        fence(new, "orders").await;

        for _ in 0..2 {
            assert_ends(
                copy_tail(new, "").await,
                JobOutcome::Failed,
                &["E2528", "below offset 6", "records: 3"],
            );
        }
    });
}

/// Regression: Kafka Streams 4.4 trims its repartition topics behind its commits, so each failback of such an application failed.
#[test]
fn a_repartition_topic_returns_without_the_records_that_its_application_has_processed() {
    World::small(Product::Kafka).play(async |World { old, new, .. }| {
        let repartition = ("or-repartition", 0);
        let append_and_trim = async |place, to| {
            new.append(place, 5).await;
            new.done(Request::Trim { log: new.read(place).await.log, to: Offset(to) }).await;
        };
        old.create(repartition.0, 1, &[]).await;
        mirror_orders(old, new).await;
        new.promote().await;
        append_and_trim(repartition, 3).await;
        commit(new, repartition, 2).await;
        assert_ends(new.failback().await, JobOutcome::Failed, &["E2528"]);

        commit(new, repartition, 4).await;
        assert_ends(new.failback().await, JobOutcome::Ok, &["has deleted the offsets below 3"]);
        assert_eq!((old.read(repartition).await.end, offsets(old).await), (2, vec![1]));

        // In another channel, a consumer may have skipped the removed records.
        new.configure("orders", &[("read.only", "false")]).await;
        append_and_trim(ORDERS, 6).await;
        commit(new, ORDERS, 7).await;
        assert_ends(new.failback().await, JobOutcome::Failed, &["E2528"]);
    });
}

/// Regression: only channels with a link got the offsets of their groups.
#[test]
fn groups_return_in_a_newer_channel_too_and_a_repetition_does_not_move_them() {
    World::small(Product::Kafka).play(async |World { old, new, .. }| {
        let used = ("organs", 0);
        let empty = ("organs", 1);
        mirror_orders(old, new).await;
        new.promote().await;
        new.create("organs", 2, &[]).await;
        new.append(used, 5).await;
        commit(new, used, 3).await;
        commit(new, empty, 0).await;
        assert_ends(new.failback().await, JobOutcome::Ok, &[]);
        assert_eq!(offsets(old).await, [3, 0]);

        old.append(empty, 4).await;
        commit(old, empty, 1).await;
        assert_ends(new.failback().await, JobOutcome::Ok, &[]);
        assert_eq!(offsets(old).await, [3, 1]);
    });
}

#[test]
fn a_failback_stops_the_writes_waits_for_transactions_and_finds_later_channels() {
    World::small(Product::Kafka).play(async |World { old, new, time, .. }| {
        mirror_orders(old, new).await;
        says(&new.failback().await, "E2575");
        new.promote().await;
        old.behaviour().is_cut = true;
        says(&new.failback().await, "E2563");
        old.behaviour().is_cut = false;
        write(new, ORDERS, "still writable", None).await;
        write(new, ORDERS, "aborted", Some(new_run(new).await)).await;
        assert_ends(new.failback().await, JobOutcome::Behind, &["a transaction is open"]);

        let clients = async {
            time.pass(2_000).await;
            new.create("organs", 1, &[]).await;
            commit(new, ORDERS, 4).await;
            new_run(new).await;
        };

        assert_ends(join(new.failback(), clients).await.0, JobOutcome::Ok, &["organs"]);
        assert_eq!((old.read(ORDERS).await.end, offsets(old).await), (4, vec![4]));
        assert_ends(copy_tail(new, "").await, JobOutcome::Ok, &[]);
    });
}

/// Regression: the failback said that the source had all records, although it had only the tail.
#[test]
fn a_failback_fails_if_the_source_has_deleted_the_topic() {
    World::small(Product::Kafka).play(async |World { old, new, .. }| {
        mirror_orders(old, new).await;
        new.promote().await;
        new.append(ORDERS, 2).await;
        old.done(Request::DeleteChannel { name: "orders".to_owned(), generation: None }).await;
        assert_ends(new.failback().await, JobOutcome::Failed, &["E2583", "below offset 3"]);

        new.done(Request::Trim { log: new.read(ORDERS).await.log, to: Offset(3) }).await;
        assert_ends(new.failback().await, JobOutcome::Ok, &[]);
    });
}

/// Regression: a failback made each matching channel read-only and copied it, also that of another tenant.
#[test]
fn a_failback_leaves_a_channel_alone_that_is_older_than_the_mirror() {
    World::small(Product::Kafka).play(async |World { old, new, .. }| {
        new.create("organs", 1, &[]).await;
        mirror_orders(old, new).await;
        new.promote().await;
        new.create("invoices", 1, &[]).await;

        assert_ends(new.failback().await, JobOutcome::Ok, &["`organs` stays here", "`invoices` stays here"]);

        write(new, ("organs", 0), "still writable", None).await;
    });
}

/// Regression: the failback succeeded, and the consumer did its later work again at the source.
#[test]
fn a_failback_waits_for_a_consumer_that_still_commits() {
    World::small(Product::Kafka).play(async |World { old, new, time, .. }| {
        mirror_orders(old, new).await;
        new.promote().await;
        new.append(ORDERS, 20).await;

        let consume = async |offsets: Range<u64>| {
            for offset in offsets {
                commit(new, ORDERS, offset).await;
                time.pass(5_000).await;
            }
        };

        assert_ends(
            join(new.failback(), consume(1..10)).await.0,
            JobOutcome::Behind,
            &["E2584", "`billing`"],
        );

        assert_ends(new.failback().await, JobOutcome::Ok, &[]);
        assert_eq!(offsets(old).await, [9]);
    });
}

/// Regression: a contractor who had lost a permission here could read the returned records at the source.
#[test]
fn a_failback_fails_while_the_source_allows_what_was_withdrawn_or_denied_here() {
    World::small(Product::Kafka).play(async |World { old, new, .. }| {
        let reads = |user: &str| {
            Acl::allow(user.parse().unwrap(), "channel:or*".parse().unwrap(), [Operation::Read].into())
        };
        let denial = Acl { effect: Effect::Deny, ..reads("user:intern") };
        let allow =
            async |cluster: &Cluster, acl| cluster.done(Request::Access(AccessRequest::Allow(acl))).await;
        allow(old, reads("user:contractor")).await;
        allow(old, reads("user:intern")).await;
        mirror_orders(old, new).await;
        new.promote().await;
        assert_ends(new.failback().await, JobOutcome::Ok, &[]);

        allow(old, reads("user:later")).await;
        assert_ends(new.failback().await, JobOutcome::Different, &["User:later to read", "does not"]);
        allow(new, reads("user:later")).await;
        allow(new, Acl { effect: Effect::Deny, ..reads("role:guests") }).await;
        assert_ends(new.failback().await, JobOutcome::Ok, &["denial for role:guests"]);

        let withdrawal = Request::Access(AccessRequest::Withdraw(reads("user:contractor")));
        new.done(withdrawal.clone()).await;
        assert_ends(
            new.failback().await,
            JobOutcome::Different,
            &["E2585", "User:contractor to read `orders`"],
        );
        old.done(withdrawal).await;

        allow(new, denial.clone()).await;
        assert_ends(new.failback().await, JobOutcome::Different, &["E2585", "denial for user:intern"]);
        allow(old, denial).await;
        assert_ends(new.failback().await, JobOutcome::Ok, &[]);
    });
}

/// Regression: the failback succeeded, and Kafka 4.4 then removed the returned records.
#[test]
fn a_failback_changes_nothing_while_the_source_would_remove_what_the_channel_keeps() {
    World::small(Product::Kafka).play(async |World { old, new, .. }| {
        mirror_orders(old, new).await;
        new.promote().await;
        for (setting, strict, mild) in
            [("cleanup.policy", "compact", "delete"), ("retention.ms", "3600000", "-1")]
        {
            old.configure("orders", &[(setting, strict)]).await;
            says(&new.failback().await, &format!("its `{setting}` removes records"));
            old.configure("orders", &[(setting, mild)]).await;
            write(new, ORDERS, "still writable", None).await;
        }
        assert_eq!(old.read(ORDERS).await.end, 3);

        assert_ends(new.failback().await, JobOutcome::Ok, &["records: 2"]);
    });
}

/// Regression: the group was moved into the tail, past the records that only the source had.
#[test]
fn a_group_skips_no_record_that_another_producer_has_written_to_the_source() {
    for is_second_return in [false, true] {
        World::small(Product::Kafka).play(async |World { old, new, .. }| {
            mirror_orders(old, new).await;
            new.promote().await;
            if is_second_return {
                new.append(ORDERS, 2).await;
                commit(new, ORDERS, 5).await;
                assert_ends(new.failback().await, JobOutcome::Ok, &[]);
                new.configure("orders", &[("read.only", "false")]).await;
            }

            let foreign = write(old, ORDERS, "foreign", None).await;
            let last = new.append(ORDERS, 3).await.last_offset;
            commit(new, ORDERS, last.get() + 1).await;

            assert_ends(new.failback().await, JobOutcome::Ok, &["records of other producers"]);

            assert_eq!(offsets(old).await, [foreign.cast_signed()]);
        });
    }
}

/// Regression: the records of the new channel followed those of the deleted one, whose tombstones were lost.
#[test]
fn a_channel_that_was_created_again_does_not_return_to_the_topic_of_its_predecessor() {
    World::small(Product::Kafka).play(async |World { old, new, .. }| {
        let delete = Request::DeleteChannel { name: "orders".to_owned(), generation: None };
        mirror_orders(old, new).await;
        new.promote().await;
        new.done(delete.clone()).await;
        new.create("orders", 1, &[]).await;
        new.append(ORDERS, 2).await;
        assert_ends(new.failback().await, JobOutcome::Failed, &["a channel that was deleted here"]);

        old.done(delete).await;

        assert_ends(new.failback().await, JobOutcome::Ok, &["records: 2"]);
    });
}

/// Regression: one deleted topic made `recopy` refuse all others.
#[test]
fn a_recopy_keeps_the_channel_of_a_deleted_topic_and_replaces_the_others() {
    World::small(Product::Tidelog).play(async |World { old, new, .. }| {
        let recreated = ("organs", 0);
        old.create("organs", 1, &[]).await;
        mirror_orders(old, new).await;
        new.catch_up(recreated).await;
        for name in ["orders", "organs"] {
            old.done(Request::DeleteChannel { name: name.to_owned(), generation: None }).await;
            new.reach((name, 0), CopyState::Halted).await;
        }

        old.create("organs", 1, &[]).await;
        old.append(recreated, 1).await;

        let answer = recopy(new, &[], false).await.unwrap();

        says(&answer, r#"channels: ["organs"]"#);
        says(&answer, "does not show the topic `orders`");
        new.catch_up(recreated).await;
        assert_eq!(new.read(ORDERS).await.end, 3);
    });
}
