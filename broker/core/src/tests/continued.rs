//! A channel that is deleted and created again: consumers of the old one skip nothing.

use tidelog_messages::protocol::CreatedChannel;
use tidelog_wire::ids::LogId;

use super::*;

/// Deletes the channel with three records and two cursors, and creates it again.
async fn created_again(broker: &Arc<Broker>) -> LogId {
    let old = channel(broker, "orders").await;
    broker.records().produce(old, batch_of(&["a", "b", "c"])).await.unwrap();
    for (name, offset) in [("behind", 1), ("current", 3)] {
        broker.channels().set_cursor(old, name.to_owned(), Some(Offset(offset))).await.unwrap();
    }
    broker.channels().delete_channel("orders", None).await.unwrap();
    channel(broker, "orders").await
}

async fn create_at(
    broker: &Broker,
    name: &str,
    start: u64,
) -> Result<Vec<Result<CreatedChannel, BrokerError>>, BrokerError> {
    broker
        .channels()
        .create_channels(vec![new(name)], ChannelStart::At(Offset(start)), &NewSettings::default())
        .await
}

/// Consumers that had read everything, a part or nothing all receive the first record.
#[tokio::test]
async fn a_channel_that_is_created_again_continues_its_offsets() {
    let (_node, broker) = TestNode::start_with_broker().await;
    let log = created_again(&broker).await;
    for at in [OffsetSpec::Earliest, OffsetSpec::Latest] {
        assert_eq!(broker.records().offset_at(log, at, false).await, Ok(Offset(3)));
    }

    // A consumer that was behind waits for the first record, too.
    let waiting = waiting(&broker, fetch(log, 1)).await;
    let batch = batch_of(&["d", "e"]);
    assert_eq!(broker.records().produce(log, batch.clone()).await.unwrap().base_offset, Offset(3));

    let woken = waiting.await.unwrap().unwrap();
    assert_eq!((woken.batches.len(), woken.next_offset), (1, Offset(5)));
    for offset in 0..=3 {
        let found = fetched(&broker, fetch(log, offset)).await.unwrap();
        assert_eq!(found.batches.iter().map(sent).collect::<Vec<_>>(), [sent(&batch)], "from {offset}");
        assert_eq!((found.log_start, found.next_offset), (Offset(3), Offset(5)));
    }

    // The other partition had no records.
    let other = LogId { partition: Partition(1), ..log };
    assert_eq!(broker.records().offset_at(other, OffsetSpec::Latest, false).await, Ok(Offset(0)));
}

#[tokio::test]
async fn cursors_continue_at_the_first_offset_of_the_new_log() {
    let (_node, broker) = TestNode::start_with_broker().await;
    let log = created_again(&broker).await;
    broker.records().produce(log, batch_of(&["d"])).await.unwrap();
    let at = |name: &str, offset| CursorInfo { name: name.to_owned(), offset: Offset(offset) };
    assert_eq!(broker.channels().cursors(log, None).await.unwrap(), [at("behind", 3), at("current", 3)]);
    let other = LogId { partition: Partition(1), ..log };
    assert_eq!(broker.channels().cursors(other, None).await, Ok(Vec::new()), "it had none");
}

/// After a trim, records are missing. A consumer that was behind must learn of it.
#[tokio::test]
async fn a_fetch_below_a_trimmed_log_is_still_an_error() {
    let (_node, broker) = TestNode::start_with_broker().await;
    let log = created_again(&broker).await;
    broker.records().produce(log, batch_of(&["d"])).await.unwrap();
    broker.records().produce(log, batch_of(&["e"])).await.unwrap();
    broker.channels().trim(log, Offset(4)).await.unwrap();
    let outside = BrokerError::OffsetOutOfRange { log, asked: Offset(1), start: Offset(4), end: Offset(5) };
    assert_eq!(fetched(&broker, fetch(log, 1)).await, Err(outside));
}

#[tokio::test]
async fn a_start_offset_replaces_the_end_of_the_previous_generation() {
    let (_node, broker) = TestNode::start_with_broker().await;
    let mut log = created_again(&broker).await;
    for start in [0, 70] {
        broker.channels().delete_channel("orders", None).await.unwrap();
        let created = create_at(&broker, "orders", start).await.unwrap();
        log.generation = created[0].as_ref().unwrap().generation;
        assert_eq!(broker.records().produce(log, batch_of(&["x"])).await.unwrap().base_offset, Offset(start));
        assert_eq!(broker.channels().cursors(log, None).await, Ok(Vec::new()));
    }

    let refused = create_at(&broker, "far", u64::MAX).await.unwrap();
    assert!(matches!(refused[0], Err(BrokerError::InvalidRequest { .. })), "{refused:?}");
}

/// The new log is still empty when the node restarts.
#[tokio::test]
async fn an_empty_log_keeps_its_first_offset_over_restarts() {
    let (mut node, broker) = TestNode::start_with_broker().await;
    let log = created_again(&broker).await;
    drop(broker);
    node.restart_after(|_| {}).await;
    let broker = node.broker(LIMITS);
    assert_eq!(broker.records().produce(log, batch_of(&["d"])).await.unwrap().base_offset, Offset(3));
}

/// Story: a consumer had read a record that the archive lacked. After the restore, a new record had the same
/// offset and the same leader epoch. So the consumer saw no difference, and skipped it.
#[tokio::test]
async fn a_leader_epoch_of_the_source_ends_with_the_restored_records() {
    let (_node, broker) = TestNode::start_with_broker().await;
    let source = channel(&broker, "orders").await;
    let base = Offset(0);
    let chain = tidelog_wire::ids::Chain(0);
    let of_source = broker.channels().leader_epoch(source).unwrap();
    let restored = broker
        .channels()
        .create_channels(
            vec![new("restored")],
            ChannelStart::Restored(vec![(base, chain); 2]),
            &NewSettings::default(),
        )
        .await;

    let log = LogId { generation: restored.unwrap().remove(0).unwrap().generation, ..source };
    copy(&broker, log, base, chain, batch_of(&["a", "b"]), None).await.unwrap();
    broker.records().produce(log, batch_of(&["new"])).await.unwrap();
    assert!(broker.channels().leader_epoch(log).unwrap() > of_source);
    assert_eq!(broker.records().epoch_end(log, of_source).await.unwrap().1, Offset(2));
}

/// Regression: @platformatic/kafka 2.15.0 names the current leader epoch as that of its last batch. A restored channel had no
/// records of it, so the client was told that the logs diverge, and waited after its first fetch.
#[tokio::test]
async fn a_consumer_within_restored_records_does_not_diverge() {
    let (_node, broker) = TestNode::start_with_broker().await;
    let source = channel(&broker, "orders").await;
    let base = Offset(0);
    let chain = tidelog_wire::ids::Chain(0);
    let start = ChannelStart::Restored(vec![(base, chain); 2]);
    let restored =
        broker.channels().create_channels(vec![new("restored")], start, &NewSettings::default()).await;
    let log = LogId { generation: restored.unwrap().remove(0).unwrap().generation, ..source };

    copy(&broker, log, base, chain, batch_of(&["a", "b"]), None).await.unwrap();
    for epoch in [log, source].map(|log| broker.channels().leader_epoch(log).unwrap()) {
        assert_eq!(broker.records().divergence(log, Offset(1), epoch).await.unwrap(), None);
        assert_eq!(broker.records().divergence(log, Offset(3), epoch).await.unwrap().unwrap().1, Offset(2));
    }
}

/// Such a batch can hide records, or hold all committed readers back, and no transactional id owns it.
#[tokio::test]
async fn only_an_administrator_copies_batches_of_transactions() {
    use tidelog_messages::access::Principal;
    use tidelog_messages::protocol::AccessRequest;
    use tidelog_wire::ids::{Chain, ProducerEpoch, ProducerId, TimestampMs};
    use tidelog_wire::records::{ControlRecord, TransactionEnd};

    use crate::test_node::{acl, change_access};

    let (_node, own, log) = node_with_channel("orders").await;
    change_access(&own, AccessRequest::Allow(acl("user:alice", "write", "channel:orders"))).await;
    let alice = own.serve_as(Principal::User("alice".to_owned()));
    let producer = ProducerEpoch { id: ProducerId(7), epoch: 0 };
    let end = TransactionEnd::Aborted;
    let abort = ControlRecord { producer, end, first: Offset(0), stable: Offset(1) };
    let abort = abort.to_batch(TimestampMs(1)).into_bytes();
    let records =
        include_bytes!("../../../../engine/records/testdata/kafka-batches/java-4.3.0-transactional.bin");
    let foreign =
        include_bytes!("../../../../engine/records/testdata/kafka-batches/kafka-format-abort-marker.bin");
    let base = Offset(0);
    let chain = own.records().chain_at(log, Offset(0)).await.unwrap();

    for after in [None, Some(Chain(1))] {
        for batch in [abort.clone(), records.as_slice().into()] {
            let denied = copy(&alice, log, base, chain, batch, after).await;
            assert!(matches!(denied, Err(BrokerError::Denied { .. })), "{denied:?}");
        }

        let refused = copy(&own, log, base, chain, foreign.as_slice().into(), after).await;
        assert!(matches!(refused, Err(BrokerError::InvalidBatch { .. })), "{refused:?}");
    }
    assert_eq!(copy(&own, log, base, chain, abort, None).await.unwrap().base_offset, Offset(0));
}
