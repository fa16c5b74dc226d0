//! Copies and their gaps in the archive, in snapshots, in repairs, and under compaction and retention.

use std::time::Duration;

use tidelog_engine::storage::Position;
use tidelog_engine::storage::sim_disk::Crash;
use tidelog_messages::protocol::Request;
use tidelog_operations::import::{self, Choices, Source, UnprovenPolicy};
use tidelog_sim::node::DATA;
use tidelog_state::checkpoint::UncoveredChanges;
use tidelog_state::command::Command;
use tidelog_state::mirrors::{CopyNote, LogMode, LogsCommand};
use tidelog_wire::ids::Offset;

use super::ORDERS;
use crate::cluster::{Cluster, Server, Shape};
use crate::source::Product;
use crate::world::World;

/// Appends so many batches of 100 records with the same key. Each gets a segment.
async fn fill(cluster: &Cluster, batches: u32) {
    for _ in 0..batches {
        cluster.append(ORDERS, 100).await;
    }
}

/// `new` follows `orders`, which has so many batches, and starts inside the second one.
async fn mirror_orders(old: &Cluster, new: &Cluster, batches: u32, settings: &[(&str, &str)]) {
    old.create("orders", 1, settings).await;
    fill(old, batches).await;
    old.done(Request::Trim { log: old.read(ORDERS).await.log, to: Offset(150) }).await;
    new.follow("orders").await;
    new.catch_up(ORDERS).await;
}

async fn until_on(cluster: &Cluster, node: u64, what: &str, holds: impl Fn(Server) -> Option<bool>) {
    let check = async || cluster.server(node).and_then(&holds).filter(|holds| *holds).ok_or(node);
    cluster.time.until(what, check).await;
}

#[test]
fn a_replica_gets_a_copy_and_its_mode_from_a_snapshot_and_repairs_it() {
    World::new(1, Shape::SINGLE, Shape { nodes: 3, ..Shape::SINGLE }).play(
        async |World { old, new, time, .. }| {
            mirror_orders(old, new, 3, &[]).await;
            new.kill(2, Crash::LoseUnsynced);
            for _ in 0..8 {
                fill(old, 5).await;
                time.pass(10_000).await;
            }

            new.catch_up(ORDERS).await;
            let log = new.read(ORDERS).await.log;
            new.start(2);
            until_on(new, 2, "a snapshot arrives", |Server { handle, .. }| {
                let is_copy = handle.readers().mode(log)? == LogMode::Mirrored;
                Some(
                    is_copy
                        && handle.metrics().snapshots_installed.get() > 0
                        && handle.reader(log)?.end() == Offset(4_300),
                )
            })
            .await;

            let reader = new.server(2).unwrap().handle.reader(log).unwrap();
            let first = reader.read(Offset(150), 1).unwrap().batches;
            new.machine(2, |node| {
                node.disk.flip_bit(&reader.segment_path(Offset(100)), Position(900), 1).unwrap();
            });
            assert!(reader.read(Offset(150), 1).is_err());

            until_on(new, 2, "the damage is repaired", |server| {
                Some(server.handle.reader(log)?.read(Offset(150), 1).ok()?.batches == first)
            })
            .await;

            new.fail_over(1_000).await;
            let chain = new.append(ORDERS, 1).await.chain;
            until_on(new, 2, "the replica has the same gap", |server| {
                Some(server.handle.reader(log)?.end_and_chain() == (Offset(5_301), chain))
            })
            .await;
        },
    );
}

#[test]
fn a_limit_of_records_counts_no_gap_on_the_nodes_or_in_the_archive() {
    for has_archive in [false, true] {
        World::new(1, Shape::SINGLE, Shape { has_archive, ..Shape::SINGLE }).play(
            async |World { old, new, .. }| {
                mirror_orders(old, new, 6, &[("retention.records", "500")]).await;
                let log = new.read(ORDERS).await.log;
                if has_archive {
                    new.configure("orders", &[("local.retention.bytes", "1")]).await;
                    until_on(new, 0, "copies leave the node", |server| {
                        Some(server.handle.reader(log)?.start() >= Offset(500))
                    })
                    .await;
                    new.catch_up(ORDERS).await;
                }

                new.fail_over(1_000_000).await;
                fill(new, 2).await;
                until_on(new, 0, "retention begins", |server| {
                    Some(server.handle.log_start(log)? >= Offset(300))
                })
                .await;

                let kept = new.read(ORDERS).await;
                assert_eq!((kept.start, kept.records.len()), (300, 500));
            },
        );
    }
}

/// Regression: compaction joined the frames of a gap, and then no batch of an import or a restore had enough offsets.
#[test]
fn a_copy_is_compacted_and_a_gap_of_billions_can_then_be_imported() {
    World::small(Product::Tidelog).play(async |World { old, new, .. }| {
        mirror_orders(old, new, 4, &[]).await;
        old.configure("orders", &[("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0")]).await;
        let (log, Server { handle, .. }) = new.leader(ORDERS).unwrap();
        let compacted =
            |to| move |server: Server| Some(server.handle.reader(log)?.compacted().keys >= Offset(to));
        until_on(new, 0, "the copy is compacted", compacted(300)).await;
        assert_eq!(new.read(ORDERS).await.difference(&old.read(ORDERS).await, true), None);

        let notes = vec![(log, CopyNote::Progress { source_end: Offset(1 << 33), complete_at: None })];
        let group = handle.catalogue().channel("orders").unwrap().groups[0];
        handle
            .submit(group, Command::Mirrors(LogsCommand::Note { notes }), Duration::from_secs(2))
            .await
            .unwrap();
        new.fail_over(10).await;
        fill(new, 2).await;
        until_on(new, 0, "the gap is compacted", compacted((1 << 33) + 110)).await;

        let records = new.read(ORDERS).await.records;
        assert_eq!(records.len(), 101);

        new.kill(0, Crash::ProcessOnly);
        let storage = new.machine(0, |node| node.disk.storage()).unwrap();
        let source = Source::open(storage, vec![DATA.into()], |_| Ok(UncoveredChanges::default())).unwrap();
        let choices = Choices { skip_damaged: false, unproven: Some(UnprovenPolicy::Take) };
        Box::pin(import::run(&old.tool.client(), "saved".to_owned(), source, None, choices, &()))
            .await
            .unwrap();
        assert_eq!(old.read(("saved", 0)).await.records, records);
    });
}
