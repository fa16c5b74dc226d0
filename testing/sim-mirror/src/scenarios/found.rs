//! The bugs that random runs have found.

use bytes::Bytes;
use tidelog_messages::protocol::{Answer, Request};
use tidelog_sim::node::FREE_BYTES;
use tidelog_wire::batch::{Codec, ProducerStamp};
use tidelog_wire::ids::{Offset, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

use super::ORDERS;
use crate::commands::Connections;
use crate::source::Product;
use crate::world::World;

pub(super) fn batch(keys: &[&str], producer: Option<ProducerStamp>) -> Bytes {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    for key in keys {
        assert_eq!(
            builder.push(TimestampMs(1), Some(key.as_bytes()), Some(b"paid"), &[]),
            Ok(PushOutcome::Taken)
        );
    }
    builder.build(producer).unwrap().into_bytes()
}

/// Regression: sarama builds a batch anew for each attempt. After a cut-over, such a retry got an error that ends a producer.
#[test]
fn the_retry_of_a_copied_batch_may_have_other_times_and_another_codec() {
    World::small(Product::Tidelog).play(async |World { old, new, .. }| {
        old.create("orders", 1, &[]).await;
        let Answer::Producer { id, epoch } = old.done(Request::InitProducer).await else { panic!() };
        let send = async |cluster, keys: [&[u8]; 2], codec, time: i64| {
            let mut builder = BatchBuilder::new(codec, BuilderLimits::default());
            for (key, time) in keys.into_iter().zip([time, 2 * time]) {
                assert_eq!(
                    builder.push(TimestampMs(time), Some(key), Some(b"value"), &[]),
                    Ok(PushOutcome::Taken)
                );
            }

            let batch = builder.build(Some(ProducerStamp { id, epoch, first_sequence: 0 })).unwrap();
            let stored = Connections::default().send(cluster, ORDERS, None, batch.into_bytes()).await;
            match stored {
                Ok(stored) => Some((stored.base_offset, stored.duplicate)),
                Err(error) if error.contains("E2110") => None,
                Err(error) => panic!("{error}"),
            }
        };

        assert_eq!(send(old, [b"a", b"b"], Codec::None, 1).await, Some((Offset(0), false)));
        new.follow("orders").await;
        new.catch_up(ORDERS).await;
        new.promote().await;

        assert_eq!(send(new, [b"a", b"b"], Codec::None, 2).await, Some((Offset(0), true)));
        assert_eq!(send(new, [b"a", b"b"], Codec::Gzip, 3).await, Some((Offset(0), true)));
        assert_eq!(send(new, [b"a", b"c"], Codec::None, 2).await, None);

        // The batch may be another principal's, so a removed record does not count as equal.
        new.done(Request::Trim { log: new.read(ORDERS).await.log, to: Offset(1) }).await;
        assert_eq!(send(new, [b"c", b"b"], Codec::None, 2).await, None);
    });
}

/// Regression: a copy learned producers only from batches with all of their records. If the source had compacted a batch
/// first, its retry was stored again, and its old values replaced newer ones.
#[test]
fn the_retry_of_a_batch_that_the_source_has_compacted_is_a_duplicate() {
    World::small(Product::Kafka).play(async |World { old, new, journal, .. }| {
        old.create("orders", 1, &[]).await;
        let Answer::Producer { id, epoch } = old.done(Request::InitProducer).await else { panic!() };
        let retried = batch(&["a", "b"], Some(ProducerStamp { id, epoch, first_sequence: 0 }));
        for batch in [retried.clone(), batch(&["a"], None), batch(&["c"], None)] {
            Connections::default().send(old, ORDERS, None, batch).await.unwrap();
        }

        let log = old.read(ORDERS).await.log;
        old.behaviour().log(log).clean(0, 0, journal);
        new.follow("orders").await;
        new.catch_up(ORDERS).await;
        assert_eq!(new.read(ORDERS).await.records.len(), 3);
        new.fail_over(0).await;

        let stored = Connections::default().send(new, ORDERS, None, retried).await.unwrap();

        assert_eq!((stored.duplicate, stored.base_offset, stored.last_offset), (true, Offset(0), Offset(1)));
    });
}

/// Regression: the deadline of compaction counted from the entry with the first answer, however long that answer had been on its
/// way. The copy then missed tombstones and aborts without a doubt, and served an aborted record as committed.
#[test]
fn a_first_answer_that_is_older_than_the_deadline_is_fetched_again() {
    World::small(Product::Kafka).play(async |World { old, new, journal, time, .. }| {
        let send = async |batch| Connections::default().send(old, ORDERS, None, batch).await.unwrap();
        old.behaviour().compacted.insert("orders", 5_000);
        old.create("orders", 1, &[]).await;
        send(batch(&["a"], None)).await;
        old.behaviour().holds_fetches = true;
        new.follow("orders").await;
        time.pass(2_000).await;

        let mut tombstone = BatchBuilder::new(Codec::None, BuilderLimits::default());
        assert_eq!(tombstone.push(TimestampMs(1), Some(b"a"), None, &[]), Ok(PushOutcome::Taken));
        send(tombstone.build(None).unwrap().into_bytes()).await;
        send(batch(&["b"], None)).await;

        let log = old.read(ORDERS).await.log;
        old.behaviour().log(log).clean(time.now_ms(), 5_000, journal);
        time.pass(6_000).await;
        old.behaviour().log(log).clean(time.now_ms(), 5_000, journal);
        old.behaviour().holds_fetches = false;

        new.catch_up(ORDERS).await;
        assert_eq!(new.read(ORDERS).await.committed, [2].into());
    });
}

/// Regression: the offsets of all groups waited for an end that the source had lost before the mirror got its records.
#[test]
fn offsets_do_not_wait_for_records_that_the_source_has_lost() {
    World::small(Product::Kafka).play(async |World { old, new, time, .. }| {
        old.create("orders", 1, &[]).await;
        old.append(ORDERS, 3).await;
        new.follow("orders").await;
        new.catch_up(ORDERS).await;
        new.machine(0, |node| node.disk.set_free_bytes(0));
        time.pass(3_000).await;

        let log = old.read(ORDERS).await.log;
        old.behaviour().log(log).add_doomed_tail(1);
        time.until("a commit", async || old.commit("job", ORDERS, 2, String::new()).await.ok_or(())).await;
        time.pass(12_000).await;

        old.behaviour().log(log).elect();
        old.behaviour().restarts += 1;
        time.pass(3_000).await;
        new.machine(0, |node| node.disk.set_free_bytes(FREE_BYTES));

        let copied = async || new.commits("job").await.filter(|commits| !commits.is_empty()).ok_or(());
        assert!(time.until("the commit is copied", copied).await.values().map(|commit| commit.0).eq([2]));
    });
}
