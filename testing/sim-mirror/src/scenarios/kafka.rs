//! What Kafka does in its ordinary operation, and tidelog never does.

use std::time::Duration;

use futures_util::future::join;
use tidelog_messages::protocol::{CopyState, JobOutcome, MirrorConcernKind, Request};
use tidelog_operations::mirror::{self, PromotionOutcome};
use tidelog_wire::ids::{LogId, Offset};

use super::ORDERS;
use super::cutover::{concern, has_problem, mirror_orders};
use super::found::batch;
use super::jobs::assert_ends;
use crate::cluster::Cluster;
use crate::commands::{Connections, MIRROR};
use crate::source::Product;
use crate::world::World;

const DAY_MS: u64 = 86_400_000;

/// Appends a batch for each key, and lets the log of Kafka take them.
async fn write(cluster: &Cluster, keys: &[&str]) -> LogId {
    for key in keys {
        Connections::default().send(cluster, ORDERS, None, batch(&[key], None)).await.unwrap();
    }
    cluster.read(ORDERS).await.log
}

async fn commit(cluster: &Cluster, offset: u64) {
    let attempt = async || cluster.commit("billing", ORDERS, offset, String::new()).await.ok_or(());
    cluster.time.until("a commit", attempt).await;
}

/// Regression: `promote` asked only for the high watermark, and left behind what Kafka had acknowledged with `acks=1`.
/// The offsets of groups did not wait for these records either.
#[test]
fn records_above_the_high_watermark_delay_offsets_and_promotion() {
    for product in [Product::Kafka, Product::OldKafka] {
        World::small(product).play(async |World { old, new, time, .. }| {
            mirror_orders(old, new).await;
            let log = old.read(ORDERS).await.log;
            old.behaviour().log(log).stall_followers();
            old.append(ORDERS, 2).await;
            has_problem(&new.try_promote().await.unwrap_err(), 2582);
            assert_ends(new.verify().await, JobOutcome::Behind, &["records up to 5"]);

            commit(old, 3).await;
            time.pass(15_000).await;
            assert!(new.commits("billing").await.unwrap().is_empty());

            old.behaviour().log(log).resume_followers();
            new.promote().await;
            assert_eq!(new.read(ORDERS).await.end, 5);

            old.behaviour().log(log).stall_followers();
            old.append(ORDERS, 1).await;
            concern(new, MirrorConcernKind::SourceWritten, "the offsets 5..6").await;
        });
    }
}

/// The copy pauses after the only record of an epoch, which `add` appends. Kafka then elects a leader, gets records with
/// the key `b`, compacts them, and moves the partition.
async fn miss_a_reassignment(World { old, new, journal, time, .. }: &World, add: impl AsyncFnOnce(LogId)) {
    old.behaviour().compacted.insert("orders", DAY_MS);
    old.create("orders", 1, &[]).await;
    let log = write(old, &["a"]).await;
    old.behaviour().log(log).elect();
    add(log).await;
    new.follow("orders").await;
    new.catch_up(ORDERS).await;
    new.pause(true).await;
    time.pass(2_000).await;

    old.behaviour().log(log).elect();
    write(old, &["b", "b", "c"]).await;
    old.behaviour().log(log).clean(time.now_ms(), DAY_MS, journal);
    old.behaviour().log(log).reassign();
    new.pause(false).await;
    new.reach(ORDERS, CopyState::Unproven).await;
}

/// Regression: the new replica did not know the copy's last epoch, and the copy halted although nothing was lost.
#[test]
fn a_compacted_copy_continues_after_a_reassignment() {
    World::small(Product::Kafka).play(async |world @ World { old, new, .. }| {
        miss_a_reassignment(world, async |_| {
            write(old, &["b"]).await;
        })
        .await;
        assert_ends(new.verify().await, JobOutcome::Ok, &["no longer unproven"]);
        new.promote().await;
        assert_eq!(new.read(ORDERS).await.difference(&old.read(ORDERS).await, true), None);
    });
}

#[test]
fn a_reassignment_does_not_hide_that_the_source_has_lost_a_record() {
    World::small(Product::Kafka).play(async |world @ World { old, new, .. }| {
        miss_a_reassignment(world, async |log| old.behaviour().log(log).add_doomed_tail(1)).await;
        has_problem(&new.try_promote().await.unwrap_err(), 2509);
        assert_ends(new.verify().await, JobOutcome::Different, &["no value at the source"]);
        new.reach(ORDERS, CopyState::Halted).await;
    });
}

/// Regression: Kafka showed deleted records again after a crash, and `verify` halted the copy that lacked them.
#[test]
fn an_earlier_log_start_is_a_difference_only_without_topic_ids() {
    for (product, outcome, text) in [
        (Product::Kafka, JobOutcome::Ok, "shows the offsets 0..3 again"),
        (Product::OldKafka, JobOutcome::Different, "the source starts there"),
    ] {
        World::small(product).play(async |World { old, new, .. }| {
            mirror_orders(old, new).await;
            let log = old.read(ORDERS).await.log;
            old.done(Request::Trim { log, to: Offset(3) }).await;
            new.catch_up(ORDERS).await;
            old.behaviour().log(log).forget_start(0);
            old.behaviour().restarts += 1;
            old.append(ORDERS, 2).await;

            assert_ends(new.verify().await, outcome, &[text]);
            assert_eq!(new.try_promote().await.is_ok(), outcome == JobOutcome::Ok);
        });
    }
}

/// Regression: a closed Streams application stays in its group for 45 s, and the quiet time began only after that.
#[test]
fn the_quiet_time_runs_while_members_leave_and_begins_again_with_a_commit() {
    for (commit_ms, promoted_ms) in [(1_000, 45_000..48_000), (44_000, 54_000..57_000)] {
        World::small(Product::Kafka).play(async |World { old, new, time, .. }| {
            mirror_orders(old, new).await;
            commit(old, 1).await;
            old.behaviour().has_members = true;
            has_problem(&new.try_promote().await.unwrap_err(), 2548);

            let began = time.now_ms();
            let session = async {
                time.pass(commit_ms).await;
                commit(old, 2).await;
                time.pass(45_000 - commit_ms).await;
                old.behaviour().has_members = false;
            };

            let promotion = async {
                let done =
                    Box::pin(mirror::promote(&new.tool.client(), MIRROR, &[], Duration::from_secs(60))).await;
                assert!(matches!(done, Ok(PromotionOutcome::Done(_))), "{done:?}");
                time.now_ms() - began
            };
            let ((), took_ms) = join(session, promotion).await;
            assert!(promoted_ms.contains(&took_ms), "{took_ms}");
        });
    }
}
