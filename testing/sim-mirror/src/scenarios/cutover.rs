//! Promotion, failover, the watch of the source, and the ways back.

use std::sync::atomic::Ordering;

use tidelog_engine::storage::sim_disk::{self, Crash, Failure, Fault, Recurrence};
use tidelog_messages::access::{Acl, Operation, Principal, ResourceKind};
use tidelog_messages::protocol::{
    AccessRequest, CopyState, MirrorAnswer, MirrorConcernKind, MirrorRequest, MirrorState, PromotionKind,
    Request,
};
use tidelog_operations::mirror;
use tidelog_wire::codes::Code;
use tidelog_wire::ids::Offset;

use super::ORDERS;
use super::jobs::{new_run, write};
use crate::cluster::{Cluster, Shape, rule_of_mirrors};
use crate::commands::MIRROR;
use crate::source::Product;
use crate::world::World;

/// `new` follows `or*`, and has the 3 records of `orders`.
pub(super) async fn mirror_orders(old: &Cluster, new: &Cluster) {
    old.create("orders", 1, &[]).await;
    old.append(ORDERS, 3).await;
    new.follow("or*").await;
    new.catch_up(ORDERS).await;
    new.reach(ORDERS, CopyState::Following).await;
}

async fn step(new: &Cluster, seen: Option<u64>) -> MirrorAnswer {
    new.mirror(MirrorRequest::Promote { name: MIRROR.to_owned(), topics: Vec::new(), seen }).await.unwrap()
}

/// Waits until the first check of a promotion passes.
async fn quiet(new: &Cluster) -> Option<u64> {
    let check = async || {
        let answer = step(new, None).await;
        if let MirrorAnswer::Quiet { seen } = answer { Ok(Some(seen)) } else { Err(answer) }
    };
    new.time.until("the source is quiet", check).await
}

/// Waits until a concern of this kind has the `text`.
pub(super) async fn concern(cluster: &Cluster, kind: MirrorConcernKind, text: &str) {
    let has_it = async || {
        let status = cluster.status().await;
        status
            .concerns
            .iter()
            .any(|one| one.kind == kind && format!("{one:?}").contains(text))
            .then_some(())
            .ok_or(status)
    };
    cluster.time.until("a mirror has a concern", has_it).await;
}

#[track_caller]
pub(super) fn says(found: &impl std::fmt::Debug, text: &str) {
    assert!(format!("{found:?}").contains(text), "{found:?}");
}

/// Checks that `found` lists a problem with the code of this number.
#[track_caller]
pub(super) fn has_problem(found: &impl std::fmt::Debug, number: u16) {
    says(found, &format!("{:?}", Code::new(number)));
}

#[test]
fn a_promotion_leaves_no_record_and_no_topic_behind_and_then_watches_the_source() {
    World::small(Product::Kafka).play(async |World { old, new, .. }| {
        mirror_orders(old, new).await;
        let seen = quiet(new).await;
        old.append(ORDERS, 1).await;
        new.catch_up(ORDERS).await;
        has_problem(&step(new, seen).await, 2511);

        let seen = quiet(new).await;
        old.create("organs", 1, &[]).await;
        has_problem(&step(new, seen).await, 2505);
        assert_eq!(new.status().await.state, MirrorState::Following);

        let promoted = new.promote().await;
        assert_eq!((promoted.channels.len(), promoted.concerns.len()), (2, 0));
        assert_eq!(promoted.channels[0].promotion.as_ref().unwrap().kind, PromotionKind::Quiet);
        assert_eq!(new.append(ORDERS, 1).await.base_offset, Offset(4));

        old.append(ORDERS, 2).await;
        concern(new, MirrorConcernKind::SourceWritten, "the source has the offsets 4..6").await;
        old.create("orbits", 1, &[]).await;
        old.append(("orbits", 0), 1).await;
        concern(new, MirrorConcernKind::SourceWritten, "topic `orbits`").await;
    });
}

#[test]
fn the_nodes_finish_a_promotion_after_a_crash_and_the_way_back_raises_no_alarm() {
    World::new(1, Shape::SINGLE, Shape { nodes: 3, ..Shape::SINGLE }).play(
        async |World { old, new, time, .. }| {
            mirror_orders(old, new).await;
            old.configure("orders", &[("read.only", "true")]).await;
            says(&step(new, quiet(new).await).await, "Fenced");
            (0..3).for_each(|node| new.kill(node, Crash::LoseUnsynced));
            time.pass(1_000).await;
            (0..3).for_each(|node| new.start(node));
            assert_eq!(new.append(ORDERS, 2).await.base_offset, Offset(3));

            assert_eq!(old.create_mirror("or*", true).await.adopted, ["orders"]);
            old.catch_up(ORDERS).await;
            let copied_at = new.status().await.time;
            let looked = async || {
                Some(new.status().await).filter(|status| status.watched_at > Some(copied_at)).ok_or(())
            };
            assert_eq!(time.until("the source is watched", looked).await.concerns, []);
        },
    );
}

/// Regression: a node that had just started copied records before it knew the time of its cluster. The copy stored the time of the
/// node's clock. If that was ahead, and the source was lost then, a failover stated too small a loss.
#[test]
fn a_copy_stores_no_time_until_its_node_knows_that_of_the_cluster() {
    // The first fetch is that early in about one start of three.
    for seed in 1..=12 {
        World::new(seed, Shape::SINGLE, Shape::SINGLE).play(async |World { old, new, .. }| {
            mirror_orders(old, new).await;
            let log = new.read(ORDERS).await.log;
            new.kill(0, Crash::ProcessOnly);
            old.append(ORDERS, 1).await;

            new.machine(0, |node| node.ahead_ms.store(600_000, Ordering::Relaxed));
            new.start(0);

            while new.server(0).is_none_or(|server| server.handle.cluster_time().is_none()) {
                let marks = new.server(0).and_then(|server| server.handle.readers().mirror_marks(log));
                let stored = marks.and_then(|marks| marks.complete_at);
                assert!(stored <= Some(new.processes.wall()), "seed {seed}: {stored:?} has not come");
                new.time.pass(1).await;
            }
            new.catch_up(ORDERS).await;
        });
    }
}

#[test]
fn a_failover_names_reused_offsets_and_the_old_side_keeps_its_records_until_a_recopy() {
    World::small(Product::Tidelog).play(async |World { old, new, .. }| {
        mirror_orders(old, new).await;
        new.pause(true).await;
        old.behaviour().is_cut = true;
        new.time.pass(1_000).await;
        old.append(ORDERS, 12).await;

        let name = || MIRROR.to_owned();
        let preview =
            MirrorRequest::Failover { name: name(), topics: Vec::new(), gap: 10, accept_loss: false };
        says(&new.mirror(preview).await, "kind: Failover");
        assert_eq!(new.status().await.channels[0].promotion, None);

        new.fail_over(10).await;
        assert_eq!(new.append(ORDERS, 2).await.base_offset, Offset(13));
        old.behaviour().is_cut = false;
        concern(new, MirrorConcernKind::SourceWritten, "uses the offsets 13..15").await;

        old.configure("orders", &[("read.only", "true")]).await;
        has_problem(&old.create_mirror("or*", true).await.not_adopted, 2503);
        let recopy =
            || MirrorRequest::Recopy { name: name(), topics: vec!["orders".to_owned()], accept_loss: true };
        new.behaviour().is_cut = true;
        assert!(old.mirror(recopy()).await.is_err());
        assert_eq!(old.read(ORDERS).await.records.len(), 15);

        new.behaviour().is_cut = false;
        old.mirror(recopy()).await.unwrap();
        old.catch_up(ORDERS).await;
    });
}

#[test]
fn a_silent_source_has_an_unknown_lag_and_becomes_a_concern() {
    World::small(Product::Kafka).play(async |World { old, new, time, .. }| {
        mirror_orders(old, new).await;
        assert_eq!(new.status().await.lag.offsets, Some(0));
        old.behaviour().holds_fetches = true;
        time.pass(30_000).await;
        let status = new.status().await;
        assert_eq!((status.lag.offsets, status.concerns.len()), (None, 0));
        time.pass(270_000).await;
        concern(new, MirrorConcernKind::Behind, "partition 0 of `orders`").await;
    });
}

#[test]
fn only_an_operator_deletes_the_last_copy_of_a_deleted_topic() {
    World::small(Product::Tidelog).play(async |World { old, new, .. }| {
        mirror_orders(old, new).await;
        let delete = || Request::DeleteChannel { name: "orders".to_owned(), generation: None };
        says(&new.call(delete()).await, "E1826");
        old.done(delete()).await;
        new.reach(ORDERS, CopyState::Halted).await;

        let recopy =
            MirrorRequest::Recopy { name: MIRROR.to_owned(), topics: Vec::new(), accept_loss: false };
        let request = Request::Mirror(Box::new(recopy.clone()));
        let principal = Principal::User("viewer".to_owned());
        let operations = [Operation::Describe].into();
        let rule = Acl::allow(principal.clone(), "cluster".parse().unwrap(), operations);
        new.done(Request::Access(AccessRequest::Allow(rule))).await;

        let user = new.server(0).unwrap().broker.serve_as(principal);
        says(&user.answer(request).await, "Denied");
        let status = MirrorRequest::Status { name: None, topics: Vec::new(), partitions: false };
        has_problem(&user.answer(Request::Mirror(Box::new(status))).await, 2522);
        says(&new.mirror(recopy).await, "E2504");
        has_problem(&step(new, None).await, 2504);
        assert_eq!(new.read(ORDERS).await.end, 3);
        new.done(delete()).await;
    });
}

#[test]
fn an_open_transaction_and_a_hidden_topic_prevent_a_promotion() {
    World::small(Product::Kafka).play(async |World { old, new, .. }| {
        old.create("orders", 1, &[]).await;
        new.follow("orders,secret").await;
        write(old, ORDERS, "undecided", Some(new_run(old).await)).await;
        new.catch_up(ORDERS).await;
        has_problem(&new.try_promote().await.unwrap_err(), 2507);
        new_run(old).await;

        let all = rule_of_mirrors(ResourceKind::Channel);
        let one = Acl { resource: "channel:orders".parse().unwrap(), ..all.clone() };
        old.done(Request::Access(AccessRequest::Allow(one))).await;
        old.done(Request::Access(AccessRequest::Withdraw(all.clone()))).await;
        old.create("secret", 1, &[]).await;
        has_problem(&new.try_promote().await.unwrap_err(), 2541);

        old.done(Request::Access(AccessRequest::Allow(all))).await;
        assert_eq!(new.promote().await.channels.len(), 2);
    });
}

#[test]
fn a_failover_that_cannot_write_its_gap_is_no_success_and_the_nodes_finish_it() {
    World::small(Product::Kafka).play(async |World { old, new, .. }| {
        mirror_orders(old, new).await;
        let full = Fault::next(sim_disk::Operation::Write, Failure::NoSpace).on_path("logs/");
        new.machine(0, |node| node.disk.inject(Fault { lasting: Recurrence::Always, ..full }));
        let result = Box::pin(mirror::failover(&new.tool.client(), MIRROR, &[], 10, true)).await;
        says(&result.unwrap_err().to_string(), "E2519");
        new.machine(0, |node| node.disk.clear_faults());
        assert_eq!(new.append(ORDERS, 1).await.base_offset, Offset(13));
    });
}
