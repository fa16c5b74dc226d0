//! Bad and late requests. Each gets Kafka's error code, and changes no log.

use tidelog_messages::kafka::{CreatePartitionsRequest, CreatePartitionsTopic};
use tidelog_wire::ids::{Offset, ProducerEpoch};
use tidelog_wire::records::{ControlRecord, TransactionEnd};

use super::*;

/// A first batch that exceeds the limit of the node.
fn too_large(producer: &Producer) -> Batch {
    let stamp = ProducerStamp { id: ProducerId(producer.run.0), epoch: producer.run.1, first_sequence: 0 };
    let limits = BuilderLimits { batch_bytes_max: 4 << 20, ..BuilderLimits::default() };
    let mut large = BatchBuilder::new(Codec::None, limits);
    assert_eq!(large.push(TimestampMs(0), None, Some(&vec![0; 2 << 20]), &[]).unwrap(), PushOutcome::Taken);
    large.build(Some(stamp)).unwrap().in_transaction()
}

/// The high watermarks of the first two partitions.
async fn ends(address: SocketAddr) -> [i64; 2] {
    [fetch_from(address, 0, 0, ALL).await.high_watermark, fetch_from(address, 1, 0, ALL).await.high_watermark]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_outside_of_its_transaction_changes_no_log() {
    let (_node, address) = one_node().await;
    let mut producer = Producer::start(address, "shop", OLD).await;
    let other = Producer::start(address, "other", OLD).await;
    assert_eq!(producer.send(0, 0, 0).await, ErrorCode::INVALID_TXN_STATE, "none is open");
    producer.write(0, 0, 0).await;

    let unknown = [ErrorCode::OPERATION_NOT_ATTEMPTED, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION];
    assert_eq!(producer.add(&[1, 9]).await, unknown);
    assert_eq!(producer.send(1, 0, 1).await, ErrorCode::INVALID_TXN_STATE, "the partition was not added");
    producer.versions.produce = 11;
    assert_eq!(producer.send(1, 0, 1).await, ErrorCode::TRANSACTION_ABORTABLE);
    assert_eq!(
        producer.send_batch(0, producer.batch(1, 1)).await,
        ErrorCode::INVALID_TXN_STATE,
        "a plain batch"
    );

    let without_id = produce(0, producer.batch(1, 1).in_transaction().into_bytes(), -1);
    let refused = produced(producer.client.ask(9, Request::Produce(without_id)).await);
    assert_eq!(refused.error_code, ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED);

    for versions in [OLD, NEW] {
        let mut thief = Producer { run: producer.run, versions, ..other.at(address).await };
        let foreign = ErrorCode::INVALID_PRODUCER_ID_MAPPING;
        assert_eq!(
            [thief.send(0, 1, 1).await, thief.add(&[0]).await[0], thief.end(COMMIT).await],
            [foreign; 3]
        );
        assert_eq!([thief.add_group().await, thief.stage(1).await], [foreign; 2]);
    }

    let run = ProducerEpoch { id: ProducerId(producer.run.0), epoch: producer.run.1 };
    let commit =
        ControlRecord { producer: run, end: TransactionEnd::Committed, first: Offset(0), stable: Offset(2) };
    assert_eq!(producer.send_batch(0, commit.to_batch(TimestampMs(0))).await, ErrorCode::INVALID_RECORD);

    assert_eq!(ends(address).await, [1, 0]);
    assert!(read(address, 0, COMMITTED).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_run_aborts_the_transaction_of_a_zombie_and_fences_it() {
    let (_node, address) = one_node().await;
    let mut zombie = Producer::start(address, "shop", OLD).await;
    zombie.write(0, 0, 0).await;
    let mut next = Producer::start(address, "shop", OLD).await;
    assert_eq!(fetch_from(address, 0, 0, COMMITTED).await.last_stable_offset, 2, "the abort is in the log");

    let stale = ErrorCode::INVALID_PRODUCER_EPOCH;
    let fenced = ErrorCode::PRODUCER_FENCED;
    for (versions, ended) in [(Versions { produce: 3, end: 1 }, stale), (OLD, fenced), (NEW, fenced)] {
        zombie.versions = versions;
        assert_eq!([zombie.send(0, 1, 1).await, zombie.stage(1).await], [stale; 2], "{versions:?}");
        assert_eq!([zombie.end(COMMIT).await, zombie.end(ABORT).await], [ended; 2], "{versions:?}");
    }

    assert_eq!([zombie.add(&[0]).await[0], zombie.add_group().await], [fenced; 2]);
    let (producer_id, producer_epoch) = zombie.run;
    let again = InitProducerIdRequest { producer_id, producer_epoch, ..init_request("shop", 1_000) };
    for (version, error_code) in [(3, stale), (4, fenced)] {
        assert_eq!(ask!(zombie.client, version, InitProducerId, again.clone()).error_code, error_code);
    }
    assert_eq!(ends(address).await, [2, 0]);

    next.write(0, 0, 2).await;
    assert_eq!(next.end(COMMIT).await, GOOD);
    assert_eq!(read(address, 0, COMMITTED).await, [2]);
    // @platformatic/kafka names this pair when it starts.
    let first = InitProducerIdRequest { producer_id: 0, producer_epoch: 0, ..init_request("shop", 1_000) };
    assert_eq!(ask!(next.client, 4, InitProducerId, first).error_code, GOOD);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_end_can_be_repeated_but_not_changed() {
    let (_node, address) = one_node().await;
    for (versions, id, partition, first_abort) in
        [(OLD, "old", 0, ErrorCode::INVALID_TXN_STATE), (NEW, "new", 1, GOOD)]
    {
        let mut producer = Producer::start(address, id, versions).await;
        assert_eq!(
            [producer.end(COMMIT).await, producer.end(ABORT).await],
            [ErrorCode::INVALID_TXN_STATE, first_abort]
        );

        producer.write(partition, 0, 0).await;
        let mut unanswered = producer.at(address).await;
        assert_eq!(producer.end(COMMIT).await, GOOD);
        assert_eq!(
            [unanswered.end(ABORT).await, unanswered.end(COMMIT).await],
            [ErrorCode::INVALID_TXN_STATE, GOOD]
        );
        assert_eq!(unanswered.run, producer.run, "{id}");
    }
    assert_eq!(ends(address).await, [2, 2]);
}

/// Regression: the new protocol got `INVALID_TXN_STATE`. Java cannot abort after that, and Kafka Streams shut down.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_after_the_timeout_fails() {
    let (_node, address) = one_node().await;
    let mut old = Producer::start_with_timeout(address, "old", OLD, 1).await;
    let mut new = Producer::start_with_timeout(address, "new", NEW, 1).await;
    for ms in [0, 600_001] {
        let refused = ask!(old.client, 4, InitProducerId, init_request("old", ms));
        assert_eq!(refused.error_code, ErrorCode::INVALID_TRANSACTION_TIMEOUT);
    }

    for (producer, partition) in [(&mut old, 0), (&mut new, 1)] {
        assert_eq!(producer.add(&[partition]).await, [GOOD]);
        // The timeout may come first.
        producer.send(partition, 0, 0).await;
    }

    for id in ["old", "new"] {
        eventually_async("the timeout", || async {
            (describe(address, id).await.transaction_state == "CompleteAbort").then_some(())
        })
        .await;
    }

    let before = ends(address).await;
    assert_eq!([old.end(COMMIT).await, new.end(COMMIT).await], [ErrorCode::PRODUCER_FENCED; 2]);
    assert_eq!(new.send(1, 1, 1).await, ErrorCode::INVALID_PRODUCER_EPOCH);
    assert_eq!((new.end(ABORT).await, new.run.1), (GOOD, 1), "the producer continues");
    assert_eq!(ends(address).await, before);
    assert!(read(address, 0, COMMITTED).await.is_empty() && read(address, 1, COMMITTED).await.is_empty());
}

/// Kafka has each of these anomalies: an aborted read, a lost write, and a torn transaction.
#[tokio::test(flavor = "multi_thread")]
async fn late_requests_of_the_old_protocol_do_not_reach_the_next_transaction() {
    let (_node, address) = one_node().await;
    let mut abandoned = Producer::start(address, "shop", OLD).await;
    abandoned.write(0, 0, 0).await;

    let mut producer = abandoned.at(address).await;
    let retry = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;
    assert_eq!(
        [producer.end(ABORT).await, producer.end(ABORT).await],
        [retry, GOOD],
        "the price of a new connection"
    );
    assert_eq!(producer.add(&[0]).await, [GOOD]);

    assert_eq!(abandoned.send(0, 1, 1).await, ErrorCode::NOT_ENOUGH_REPLICAS, "a late batch");
    let reused = [producer.send(0, 0, 2).await, producer.send(0, 0, 2).await];
    assert_eq!(
        reused,
        [ErrorCode::NOT_ENOUGH_REPLICAS, ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER],
        "no duplicate"
    );
    producer.write(0, 1, 3).await;
    assert_eq!(abandoned.end(ABORT).await, retry, "a late abort");

    assert_eq!(producer.end(COMMIT).await, GOOD);
    assert_eq!(read(address, 0, COMMITTED).await, [3]);
}

/// librdkafka 2.16 had to repeat its first batch after an abort. If its application aborted meanwhile, that call waited
/// until its timeout: test 0103 of librdkafka.
#[tokio::test(flavor = "multi_thread")]
async fn one_connection_of_librdkafka_need_not_repeat_its_first_batch_and_a_late_one_is_still_not_committed()
{
    let (_node, address) = one_node().await;
    let mut producer = Producer::start(address, "shop", OLD).await;
    let mut abandoned = producer.at(address).await;
    let hello = ApiVersionsRequest { client_software_name: "librdkafka".to_owned(), ..Default::default() };
    for connection in [&mut producer, &mut abandoned] {
        assert_eq!(ask!(connection.client, 3, ApiVersions, hello.clone()).error_code, GOOD);
    }

    producer.write(0, 0, 0).await;
    assert_eq!((producer.end(ABORT).await, producer.add(&[0]).await), (GOOD, vec![GOOD]));
    assert_eq!(producer.send(0, 1, 1).await, GOOD);
    assert_eq!(abandoned.send(0, 2, 2).await, ErrorCode::NOT_ENOUGH_REPLICAS, "a late batch behind it");

    assert_eq!((producer.end(ABORT).await, producer.add(&[0]).await), (GOOD, vec![GOOD]));
    assert_eq!(abandoned.send(0, 2, 2).await, GOOD, "a late batch before it");
    let own = [producer.send(0, 2, 3).await, producer.send(0, 2, 3).await];
    assert_eq!(own, [ErrorCode::NOT_ENOUGH_REPLICAS, ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER]);
}

/// Regression: a commit ended the rule for late batches. Of two late ones, the first was then out of order, but the second
/// had the next sequence number. It was committed, and the client's own batch was dropped as its duplicate.
#[tokio::test(flavor = "multi_thread")]
async fn a_late_batch_behind_one_that_does_not_fit_is_refused_after_a_commit() {
    let (_node, address) = one_node().await;
    let mut producer = Producer::start(address, "shop", OLD).await;
    let mut abandoned = producer.at(address).await;
    assert_eq!((producer.add(&[0]).await, producer.end(ABORT).await), (vec![GOOD], GOOD));
    producer.write(0, 0, 2).await;
    assert_eq!((producer.end(COMMIT).await, producer.add(&[0]).await), (GOOD, vec![GOOD]));

    let late = [abandoned.send(0, 0, 0).await, abandoned.send(0, 1, 1).await];
    assert_eq!(late, [ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, ErrorCode::NOT_ENOUGH_REPLICAS]);
    assert_eq!([producer.send(0, 1, 3).await, producer.end(COMMIT).await], [GOOD; 2]);
    assert_eq!(read(address, 0, COMMITTED).await, [2, 3]);
}

/// Regression: a connection of librdkafka was trusted although its first batch was not appended. So nothing collided with
/// the client's own first batch, and the next late one was committed.
#[tokio::test(flavor = "multi_thread")]
async fn a_connection_of_librdkafka_is_trusted_only_once_its_first_batch_is_appended() {
    let (_node, address) = one_node().await;
    let mut producer = Producer::start(address, "shop", OLD).await;
    let mut abandoned = producer.at(address).await;
    let hello = ApiVersionsRequest { client_software_name: "librdkafka".to_owned(), ..Default::default() };
    assert_eq!(ask!(abandoned.client, 3, ApiVersions, hello).error_code, GOOD);
    assert_eq!((producer.add(&[0]).await, producer.end(ABORT).await), (vec![GOOD], GOOD));
    assert_eq!(producer.add(&[0]).await, [GOOD]);

    assert_eq!(abandoned.send_batch(0, too_large(&producer)).await, ErrorCode::MESSAGE_TOO_LARGE);
    producer.write(0, 0, 2).await;
    assert_eq!(abandoned.send(0, 1, 1).await, ErrorCode::NOT_ENOUGH_REPLICAS);
    assert_eq!(producer.end(COMMIT).await, GOOD);
    assert_eq!(read(address, 0, COMMITTED).await, [2]);
}

/// Regression: the application did its aborted work again. Its batch had the same record as the late one, and passed as a
/// duplicate of that. So the client could commit, also the late batches behind it.
#[tokio::test(flavor = "multi_thread")]
async fn the_same_record_at_another_time_is_no_duplicate_of_a_late_one() {
    let (_node, address) = one_node().await;
    let mut producer = Producer::start(address, "shop", OLD).await;
    let mut abandoned = producer.at(address).await;
    let hello = ApiVersionsRequest { client_software_name: "librdkafka".to_owned(), ..Default::default() };
    assert_eq!(ask!(abandoned.client, 3, ApiVersions, hello).error_code, GOOD);
    assert_eq!((producer.add(&[0]).await, producer.end(ABORT).await), (vec![GOOD], GOOD));
    assert_eq!((producer.add(&[0]).await, abandoned.send(0, 0, 7).await), (vec![GOOD], GOOD));

    let stamp = ProducerStamp { id: ProducerId(producer.run.0), epoch: producer.run.1, first_sequence: 0 };
    let mut again = BatchBuilder::new(Codec::None, BuilderLimits::default());
    assert_eq!(again.push(TimestampMs(8), None, Some(b"7"), &[]).unwrap(), PushOutcome::Taken);
    let again = again.build(Some(stamp)).unwrap().in_transaction();
    let own = [producer.send_batch(0, again.clone()).await, producer.send_batch(0, again).await];
    assert_eq!(own, [ErrorCode::NOT_ENOUGH_REPLICAS, ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER]);
}

/// Regression: the first late batch arrived between two transactions, and the connection forgot its refusal.
#[tokio::test(flavor = "multi_thread")]
async fn a_late_batch_behind_one_without_a_transaction_is_refused() {
    let (_node, address) = one_node().await;
    let mut producer = Producer::start(address, "shop", OLD).await;
    let mut abandoned = producer.at(address).await;
    assert_eq!((producer.add(&[0]).await, producer.end(ABORT).await), (vec![GOOD], GOOD));
    assert_eq!(abandoned.send(0, 0, 0).await, ErrorCode::INVALID_TXN_STATE);
    producer.write(0, 0, 2).await;
    assert_eq!((producer.end(COMMIT).await, producer.add(&[0]).await), (GOOD, vec![GOOD]));
    assert_eq!(abandoned.send(0, 1, 1).await, ErrorCode::NOT_ENOUGH_REPLICAS);
}

/// Regression: a connection remembered only some kinds of refusals. After another kind, its next late batch was committed,
/// and the client's own batch was dropped as its duplicate.
#[tokio::test(flavor = "multi_thread")]
async fn a_late_batch_behind_any_refused_one_is_refused() {
    let (_node, address) = one_node().await;
    // Only the last kind comes after the check for late batches.
    for (id, refusal) in [
        ("shop", ErrorCode::CORRUPT_MESSAGE),
        ("stall", ErrorCode::INVALID_REQUIRED_ACKS),
        ("store", ErrorCode::MESSAGE_TOO_LARGE),
    ] {
        let mut producer = Producer::start(address, id, OLD).await;
        let mut abandoned = producer.at(address).await;
        assert_eq!(producer.add(&[0]).await, [GOOD]);

        let mut first = too_large(&producer).into_bytes().to_vec();
        first[100] ^= u8::from(refusal == ErrorCode::CORRUPT_MESSAGE);
        let acks = if refusal == ErrorCode::INVALID_REQUIRED_ACKS { 2 } else { -1 };
        let first =
            ProduceRequest { transactional_id: Some(id.to_owned()), ..produce(0, first.into(), acks) };
        assert_eq!(
            produced(abandoned.client.ask(OLD.produce, Request::Produce(first)).await).error_code,
            refusal
        );
        assert_eq!(producer.end(ABORT).await, GOOD);

        producer.write(0, 0, 2).await;
        assert_eq!((producer.end(COMMIT).await, producer.add(&[0]).await), (GOOD, vec![GOOD]));
        assert_eq!(abandoned.send(0, 1, 1).await, ErrorCode::NOT_ENOUGH_REPLICAS, "{refusal:?}");
    }
}

/// Regression: a connection forgot a batch for a partition that the node did not know yet, and trusted the late one behind it.
#[tokio::test(flavor = "multi_thread")]
async fn a_late_batch_behind_one_for_an_unknown_partition_is_refused() {
    let (_node, address) = one_node().await;
    let mut producer = Producer::start(address, "shop", OLD).await;
    let mut abandoned = producer.at(address).await;
    assert_eq!(abandoned.send(9, 0, 0).await, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);

    let topics = vec![CreatePartitionsTopic { name: TOPIC.to_owned(), count: 10, assignments: None }];
    let more = CreatePartitionsRequest { topics, timeout_ms: 10_000, validate_only: false };
    assert_eq!(ask!(producer.client, 2, CreatePartitions, more).results[0].error_code, GOOD);
    leaders(address, TOPIC).await;

    producer.write(9, 0, 2).await;
    assert_eq!((producer.end(COMMIT).await, producer.add(&[9]).await), (GOOD, vec![GOOD]));
    assert_eq!(abandoned.send(9, 1, 1).await, ErrorCode::NOT_ENOUGH_REPLICAS);
}

/// Regression: a client had sent its second batch, and then a retry of its first one. Both were late, and the retry passed
/// as the proof that the connection is alive.
#[tokio::test(flavor = "multi_thread")]
async fn a_late_retry_of_an_earlier_batch_is_no_repetition() {
    let (_node, address) = one_node().await;
    let mut producer = Producer::start(address, "shop", OLD).await;
    let mut abandoned = producer.at(address).await;
    assert_eq!((producer.add(&[0]).await, producer.end(ABORT).await), (vec![GOOD], GOOD));
    assert_eq!(producer.add(&[0]).await, [GOOD]);
    let late = [abandoned.send(0, 1, 1).await, abandoned.send(0, 0, 0).await];
    assert_eq!(late, [ErrorCode::NOT_ENOUGH_REPLICAS; 2]);

    // After a commit, the later batch does not fit, and the earlier one would.
    let mut abandoned = producer.at(address).await;
    producer.write(0, 0, 3).await;
    assert_eq!((producer.end(COMMIT).await, producer.add(&[0]).await), (GOOD, vec![GOOD]));
    let late = [abandoned.send(0, 2, 2).await, abandoned.send(0, 1, 1).await];
    assert_eq!(late, [ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, ErrorCode::NOT_ENOUGH_REPLICAS]);
}
