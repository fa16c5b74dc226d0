//! The header of a conditional append stays in its record. A copy of that record must not be tested again.

use tidelog_messages::protocol::JobOutcome;
use tidelog_wire::batch::Codec;
use tidelog_wire::ids::TimestampMs;
use tidelog_wire::records::{BatchBuilder, BuilderLimits, EXPECTED_OFFSET, PushOutcome};

use super::ORDERS;
use super::jobs::{assert_ends, copy_tail};
use crate::cluster::Cluster;
use crate::commands::Connections;
use crate::source::Product;
use crate::world::World;

/// Appends a record whose header names `offset`. The request has no condition, so no node tests that header.
async fn write_expecting(cluster: &Cluster, offset: &str) {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    let headers = [(EXPECTED_OFFSET.as_bytes(), Some(offset.as_bytes()))];
    assert_eq!(builder.push(TimestampMs(1), None, Some(b"paid"), &headers), Ok(PushOutcome::Taken));
    let batch = builder.build(None).unwrap().into_bytes();
    let send = async || Connections::default().send(cluster, ORDERS, None, batch.clone()).await;
    cluster.time.until("an append", send).await;
}

/// Regression: `copy-tail` writes as a Kafka client, so its destination tested the headers and refused the tail.
#[test]
fn a_mirror_and_the_way_back_do_not_test_the_header() {
    World::small(Product::Tidelog).play(async |World { old, new, .. }| {
        old.create("orders", 1, &[("conditional.append.enable", "true")]).await;
        write_expecting(old, "9").await;
        new.follow("orders").await;
        new.catch_up(ORDERS).await;
        let catalogue = new.leader(ORDERS).unwrap().1.handle.catalogue();
        assert!(catalogue.settings(catalogue.channel("orders").unwrap()).tests_conditions());

        // The gap gives the record another offset on its way back.
        new.fail_over(1_000).await;
        write_expecting(new, "1001").await;
        new.configure("orders", &[("read.only", "true")]).await;
        assert_ends(copy_tail(new, "").await, JobOutcome::Ok, &["records: 1"]);
        assert_eq!(old.read(ORDERS).await.end, 2);
    });
}
