//! Tests of producer and consumer with nodes that fail in all ways that a client can observe.

use std::time::Duration;

use crate::{
    Client, ClientError, ClientOptions, Codec, ConsumerOptions, Delivery, NewChannel, NewRecord, Outcome,
    Producer, ProducerOptions, Profile, Start,
};
use tidelog_messages::protocol::{ErrorCode, Retry};
use tidelog_wire::ids::{NodeId, Offset};

pub(crate) mod fake;
mod forwarder;
mod slow;

use fake::{CHANNEL, FakeCluster, Fault, refusal};

fn values(range: std::ops::Range<u32>) -> Vec<String> {
    range.map(|number| format!("flight {number}")).collect()
}

fn small_batches() -> ProducerOptions {
    ProducerOptions { batch_records: 10, linger: Duration::from_millis(200), ..ProducerOptions::default() }
}

fn client(cluster: &FakeCluster) -> Client {
    Client::new(cluster.profile.clone(), ClientOptions::default()).unwrap()
}

async fn send(producer: &Producer, values: &[String]) -> Vec<Delivery> {
    let mut deliveries = Vec::new();
    for value in values {
        deliveries.push(producer.send(NewRecord::value(value.clone())).await.unwrap());
    }
    deliveries
}

/// Checks that all records were delivered, with consecutive offsets.
async fn all_delivered(deliveries: Vec<Delivery>) {
    for (expected, delivery) in (0..).zip(deliveries) {
        assert_eq!(delivery.await.unwrap().offset, Offset(expected));
    }
}

async fn outcomes(deliveries: Vec<Delivery>) -> Vec<Result<u64, ClientError>> {
    let mut outcomes = Vec::new();
    for delivery in deliveries {
        outcomes.push(delivery.await.map(|delivered| delivered.offset.get()));
    }
    outcomes
}

#[tokio::test]
async fn nodes_of_an_older_protocol_version_are_refused_with_the_next_step() {
    let cluster = FakeCluster::start().await;
    cluster.with(|state| state.is_outdated = true);
    let error = client(&cluster).metadata(None).await.unwrap_err();
    assert!(matches!(error, ClientError::Protocol { .. }), "{error}");
    let expected = "E1528 protocol: the client speaks versions 2 to 2, the node 1 to 1: upgrade the nodes";
    assert!(error.to_string().contains(expected), "{error}");
}

#[tokio::test]
async fn produced_records_are_consumed_in_order() {
    let cluster = FakeCluster::start().await;
    let client = client(&cluster);
    let options = ProducerOptions { codec: Codec::Lz4, ..small_batches() };
    let producer = client.producer(CHANNEL, options).await.unwrap();
    all_delivered(send(&producer, &values(0..500)).await).await;

    let summary = producer.close().await.unwrap();
    assert_eq!((summary.records(), summary.retries(), summary.duplicates()), (500, 0, 0));
    assert_eq!(summary.partitions[0].last_offset, Some(Offset(499)));

    let options = ConsumerOptions { max_bytes: 4000, ..ConsumerOptions::default() };
    let mut consumer = client.consumer(CHANNEL, 0, Start::Offset(Offset(7)), options).await.unwrap();
    let mut read = Vec::new();
    while consumer.position() < Offset(500) {
        let fetched = consumer.poll().await.unwrap();
        assert_eq!(fetched.high_watermark, Offset(500));
        read.extend(
            fetched
                .records
                .into_iter()
                .map(|record| String::from_utf8(record.value.unwrap().to_vec()).unwrap()),
        );
    }
    assert_eq!(read, values(7..500));
}

#[tokio::test]
async fn a_failover_loses_no_record_and_keeps_the_order() {
    let cluster = FakeCluster::start().await;
    cluster.with(|state| state.move_at = Some(100));
    let producer = client(&cluster).producer(CHANNEL, small_batches()).await.unwrap();
    all_delivered(send(&producer, &values(0..300)).await).await;
    assert_eq!(cluster.values(), values(0..300));
    assert!(producer.summary().retries() > 0);
}

#[tokio::test]
async fn a_retry_after_a_lost_answer_creates_no_duplicate() {
    let cluster = FakeCluster::start().await;
    let producer = client(&cluster).producer(CHANNEL, small_batches()).await.unwrap();
    all_delivered(send(&producer, &values(0..10)).await).await;
    cluster
        .with(|state| state.faults.extend([Fault::LoseAnswer, Fault::LoseRequest, Fault::DoneButUncertain]));

    let offsets = outcomes(send(&producer, &values(10..100)).await).await;
    assert_eq!(offsets.into_iter().map(Result::unwrap).collect::<Vec<_>>(), (10..100).collect::<Vec<_>>());
    assert_eq!(cluster.values(), values(0..100), "each once, in order");
    let summary = producer.close().await.unwrap();
    assert_eq!(summary.records(), 100);
    assert!(summary.duplicates() >= 1 && summary.retries() >= 2, "{summary:?}");
}

#[tokio::test]
async fn a_producer_continues_after_the_log_has_forgotten_it() {
    let cluster = FakeCluster::start().await;
    let producer = client(&cluster).producer(CHANNEL, small_batches()).await.unwrap();
    all_delivered(send(&producer, &values(0..10)).await).await;
    cluster.with(|state| state.producers.clear());
    let later = outcomes(send(&producer, &values(10..80)).await).await;
    assert!(later.into_iter().map(Result::unwrap).eq(10..80));
    assert_eq!(cluster.values(), values(0..80));
}

/// The log may have stored the batch before it forgot the producer. A new id would store it twice.
#[tokio::test]
async fn a_forgotten_producer_does_not_repeat_a_batch_that_may_be_stored() {
    let cluster = FakeCluster::start().await;
    let producer = client(&cluster).producer(CHANNEL, small_batches()).await.unwrap();
    all_delivered(send(&producer, &values(0..10)).await).await;
    let forgotten = Fault::Refuse(refusal(ErrorCode::UnknownProducer, Retry::Never));
    cluster.with(|state| state.faults.extend([Fault::DoneButUncertain, forgotten]));
    let failed = outcomes(send(&producer, &values(10..20)).await).await;
    assert!(failed.into_iter().all(|outcome| outcome.unwrap_err().may_have_committed()));
    assert_eq!(cluster.values(), values(0..20));
}

/// The log refuses the batches behind it, because it does not know their producer yet.
#[tokio::test]
async fn a_refused_first_batch_keeps_its_place() {
    let cluster = FakeCluster::start().await;
    let busy = refusal(ErrorCode::Busy { retry_after_ms: 50 }, Retry::Here { after_ms: 50 });
    cluster.with(|state| state.faults.push_back(Fault::Refuse(busy)));
    let producer = client(&cluster).producer(CHANNEL, small_batches()).await.unwrap();
    all_delivered(send(&producer, &values(0..50)).await).await;
    assert_eq!(cluster.values(), values(0..50));
}

/// Regression: `flush` and `close` reported no failure. A caller that dropped its deliveries lost records without an error.
#[tokio::test]
async fn each_flush_and_the_close_report_a_failure_until_the_caller_takes_it() {
    let cluster = FakeCluster::start().await;
    let producer = client(&cluster).producer(CHANNEL, ProducerOptions::default()).await.unwrap();
    let lose_one = async || {
        cluster.with(|state| {
            state.faults.push_back(Fault::Refuse(refusal(ErrorCode::InvalidBatch, Retry::Never)));
        });
        drop(producer.send(NewRecord::value("refused")).await.unwrap());
    };

    lose_one().await;
    let error = producer.flush().await.unwrap_err();
    assert!(matches!(error, ClientError::Undelivered { failed: 1, unknown: 0, .. }), "{error}");

    producer.send(NewRecord::value("stored")).await.unwrap().await.unwrap();
    assert!(producer.flush().await.is_err(), "another task may ask");
    assert!(producer.take_failure().is_some());
    producer.flush().await.unwrap();

    lose_one().await;
    assert!(matches!(producer.close().await, Err(ClientError::Undelivered { failed: 1, .. })));
}

#[tokio::test]
async fn an_appender_repeats_a_batch_without_storing_it_twice() {
    let cluster = FakeCluster::start().await;
    let mut appender = client(&cluster).appender(CHANNEL, 0).await.unwrap();
    cluster
        .with(|state| state.faults.extend([Fault::LoseAnswer, Fault::LoseRequest, Fault::DoneButUncertain]));
    let appended = appender.append(["one", "two"].map(NewRecord::value)).await.unwrap();
    assert_eq!((appended.base_offset, appended.end), (Offset(0), Offset(2)));

    cluster.with(|state| state.producers.clear());
    appender.append_if(Offset(2), [NewRecord::value("after it was forgotten")]).await.unwrap();

    assert_eq!(cluster.values(), ["one", "two", "after it was forgotten"]);
}

/// The lost attempt may still arrive, and the log may have reached its offset by then.
#[tokio::test]
async fn a_conflict_after_a_lost_attempt_is_certain_only_if_the_log_has_passed_its_offset() {
    let cluster = FakeCluster::start().await;
    let mut appender = client(&cluster).appender(CHANNEL, 0).await.unwrap();
    for (end, outcome) in [(6, Outcome::NotCommitted), (4, Outcome::Unknown)] {
        let conflict = refusal(ErrorCode::Conflict { expected: Offset(5), end: Offset(end) }, Retry::Never);
        cluster.with(|state| state.faults.extend([Fault::LoseRequest, Fault::Refuse(conflict)]));

        let error = appender.append_if(Offset(5), [NewRecord::value("late")]).await.unwrap_err();

        assert_eq!(error.outcome(), outcome, "{error}");
    }
}

/// A program must be able to name each type that it passes or gets, without depending on another crate of ours.
#[test]
#[expect(clippy::disallowed_methods, reason = "the test reads the sources of this crate")]
fn each_type_of_a_public_signature_is_exported() {
    const OF_RUST: &str = "Arc Duration Fn Future Into IntoIterator Item Iterator Option Output Path PathBuf Result Self Send \
                           String Sync Vec";
    let words = |text: &str| -> Vec<String> {
        let words = text.split(|letter: char| !letter.is_alphanumeric());
        words
            .filter(|word| word.len() > 1 && word.starts_with(char::is_uppercase))
            .map(str::to_owned)
            .collect()
    };
    let known = [words(include_str!("lib.rs")), words(OF_RUST)].concat();

    let mut paths = vec![std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src")];
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }

        let source = std::fs::read_to_string(&path).unwrap();
        for item in source.split("\n    pub ").skip(1) {
            let is_function = item.lines().next().unwrap().contains("fn ");
            let signature = item.split(if is_function { '{' } else { '\n' }).next().unwrap();
            for name in words(signature) {
                assert!(known.contains(&name), "{}: lib.rs does not export `{name}`", path.display());
            }
        }
    }
}

#[tokio::test]
async fn a_repeated_answer_is_ignored() {
    let cluster = FakeCluster::start().await;
    cluster.with(|state| state.faults.extend([Fault::AnswerTwice, Fault::AnswerTwice]));
    let producer = client(&cluster).producer(CHANNEL, small_batches()).await.unwrap();
    all_delivered(send(&producer, &values(0..50)).await).await;
    assert_eq!(producer.close().await.unwrap().records(), 50);
}

#[tokio::test]
async fn a_rejected_batch_fails_the_queued_ones_and_the_producer_continues() {
    let cluster = FakeCluster::start().await;
    let producer = client(&cluster).producer(CHANNEL, small_batches()).await.unwrap();
    all_delivered(send(&producer, &values(0..10)).await).await;

    let too_large = refusal(ErrorCode::BatchTooLarge { bytes: 2, max: 1 }, Retry::Never);
    cluster.with(|state| state.faults.push_back(Fault::Refuse(too_large)));
    let failed = outcomes(send(&producer, &values(10..20)).await).await;
    for outcome in failed {
        let error = outcome.unwrap_err();
        assert!(matches!(&error, ClientError::Refused { node: NodeId(0), .. }), "{error}");
        assert!(!error.may_have_committed());
    }

    let again = outcomes(send(&producer, &values(10..20)).await).await;
    assert!(again.into_iter().map(Result::unwrap).eq(10..20));
    assert_eq!(cluster.values(), values(0..20));
}

/// Regression test. A file contained one line that was too long. All other lines were appended,
/// also those after it, and a second attempt could not correct that.
#[tokio::test]
async fn a_record_that_is_too_large_is_rejected_before_it_is_queued() {
    let cluster = FakeCluster::start().await;
    let options = ProducerOptions { batch_bytes: 2000, ..small_batches() };
    let producer = client(&cluster).producer(CHANNEL, options).await.unwrap();
    let before = send(&producer, &values(0..3)).await;
    let error = producer.send(NewRecord::value(vec![7; 1 << 20])).await.unwrap_err();
    assert!(matches!(error, ClientError::Record(_)), "{error}");
    all_delivered(before).await;
    assert_eq!(cluster.values(), values(0..3));
}

/// Regression test. A producer rejected all records above 512 KiB, whatever limit the nodes had.
/// Its message named a limit that did not exist.
#[tokio::test]
async fn a_record_may_be_as_large_as_the_nodes_allow() {
    let cluster = FakeCluster::start().await;
    let producer = client(&cluster).producer(CHANNEL, ProducerOptions::default()).await.unwrap();
    let large = "x".repeat(1_000_000);
    all_delivered(send(&producer, &["before".to_owned(), large.clone(), "after".to_owned()]).await).await;
    assert_eq!(cluster.values(), ["before", &large, "after"]);
    let error = producer.send(NewRecord::value("x".repeat(1 << 20))).await.unwrap_err().to_string();
    assert!(error.contains("1048515") && error.contains("`max.message.bytes`"), "{error}");
}

/// Regression: one error message said both that nothing was done and that the change may have been made. It
/// quoted another error, and both stated an outcome.
#[tokio::test]
async fn the_limit_of_a_channel_replaces_that_of_the_nodes() {
    for (limit, fits) in [(2 << 20, 1_500_000), (5_000, 4_000)] {
        let cluster = FakeCluster::start().await;
        cluster.with(|state| state.batch_bytes_max = Some(limit));
        let producer = client(&cluster).producer(CHANNEL, ProducerOptions::default()).await.unwrap();
        all_delivered(send(&producer, &["x".repeat(fits)]).await).await;
        let error = producer.send(NewRecord::value("x".repeat(2 * fits))).await.unwrap_err();
        assert!(matches!(error, ClientError::Record(_)), "{error}");
    }
}

#[tokio::test]
async fn a_timeout_after_a_sent_record_reports_an_unknown_outcome() {
    let cluster = FakeCluster::start().await;
    let uncertain = refusal(ErrorCode::TimedOutMayHaveCommitted, Retry::MayHaveCommitted);
    cluster.with(|state| state.always = Some(uncertain));

    let options = ProducerOptions { delivery_timeout: Duration::from_millis(300), ..small_batches() };
    let producer = client(&cluster).producer(CHANNEL, options).await.unwrap();
    for outcome in outcomes(send(&producer, &values(0..10)).await).await {
        let error = outcome.unwrap_err();
        assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
        assert!(!error.to_string().contains("nothing was done"), "the error contradicts itself: {error}");
    }
}

/// One node does not answer a trim, and the next one rejects it. The first node may have executed
/// it.
#[tokio::test]
async fn a_rejection_does_not_hide_the_unknown_outcome_of_an_earlier_attempt() {
    let cluster = FakeCluster::start().await;
    let client = client(&cluster);
    let refused = client.admin().trim(CHANNEL, fake::LOG, Offset(0)).await.unwrap_err();
    assert_eq!(refused.outcome(), Outcome::NotCommitted, "{refused}");
    cluster.kill(0);
    cluster.with(|state| state.leader = 1);
    let error = client.admin().trim(CHANNEL, fake::LOG, Offset(0)).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
}

#[tokio::test]
async fn a_timeout_before_sending_reports_not_committed() {
    let cluster = FakeCluster::start().await;
    // The timeout expires during the pause, so no attempt is in flight whose outcome is unknown.
    let busy = refusal(ErrorCode::Busy { retry_after_ms: 60_000 }, Retry::Here { after_ms: 60_000 });
    cluster.with(|state| state.always = Some(busy));

    let options = ProducerOptions { delivery_timeout: Duration::from_secs(2), ..small_batches() };
    let producer = client(&cluster).producer(CHANNEL, options).await.unwrap();
    for outcome in outcomes(send(&producer, &values(0..10)).await).await {
        let error = outcome.unwrap_err();
        assert!(matches!(&error, ClientError::Timeout { .. }), "{error}");
        assert!(!error.may_have_committed());
    }
    assert!(cluster.values().is_empty());
}

/// Idle timeout and attempt timeout are long, so only the detection of silent nodes can react.
#[tokio::test]
async fn a_silent_leader_is_replaced_by_the_next_one() {
    let cluster = FakeCluster::start().await;
    let long = Duration::from_secs(60);
    let options = ClientOptions { idle: long, request_timeout: long, ..ClientOptions::default() };
    let client = Client::new(cluster.profile.clone(), options).unwrap();
    let options = ProducerOptions { attempt_timeout: long, delivery_timeout: long, ..small_batches() };
    let producer = client.producer(CHANNEL, options).await.unwrap();
    let mut consumer =
        client.consumer(CHANNEL, 0, Start::Earliest, ConsumerOptions::default()).await.unwrap();

    all_delivered(send(&producer, &values(0..100)).await).await;
    cluster.kill(0);
    let late = send(&producer, &values(100..200)).await;
    cluster.with(|state| state.leader = 1);

    let started = tokio::time::Instant::now();
    for outcome in outcomes(late).await {
        outcome.unwrap();
    }

    assert!(started.elapsed() < long / 4, "only the watch reacts this fast: {:?}", started.elapsed());
    assert_eq!(cluster.values(), values(0..200));
    while consumer.position() < Offset(200) {
        consumer.poll().await.unwrap();
    }
}

#[tokio::test]
async fn a_node_that_wrongly_claims_to_lead_is_left() {
    let cluster = FakeCluster::start().await;
    let options = ProducerOptions { attempt_timeout: Duration::from_millis(100), ..small_batches() };
    let producer = client(&cluster).producer(CHANNEL, options).await.unwrap();
    all_delivered(send(&producer, &values(0..10)).await).await;
    cluster.with(|state| {
        state.stubborn = true;
        state.leader = 1;
        state.faults.push_back(Fault::Ignore);
    });

    let offsets = outcomes(send(&producer, &values(10..20)).await).await;
    assert!(offsets.into_iter().map(Result::unwrap).eq(10..20));
}

#[tokio::test]
async fn a_range_that_is_damaged_on_the_leader_is_read_from_another_replica() {
    let cluster = FakeCluster::start().await;
    let client = client(&cluster);
    let producer = client.producer(CHANNEL, small_batches()).await.unwrap();
    all_delivered(send(&producer, &values(0..10)).await).await;
    cluster.with(|state| state.damaged = true);
    let mut consumer =
        client.consumer(CHANNEL, 0, Start::Earliest, ConsumerOptions::default()).await.unwrap();
    let fetched = consumer.poll().await.unwrap();
    assert_eq!((fetched.records.len(), fetched.node == NodeId(0)), (10, false));
}

/// One answer may contain many small batches that decompress to a lot of data. Each poll
/// decompresses only a part.
#[tokio::test]
async fn a_poll_returns_a_limited_amount_of_decompressed_data() {
    let cluster = FakeCluster::start().await;
    let client = client(&cluster);
    let options = ProducerOptions { codec: Codec::Zstd, batch_bytes: 16 << 20, ..small_batches() };
    let producer = client.producer(CHANNEL, options).await.unwrap();
    let zeros = bytes::Bytes::from(vec![0; 1 << 19]);
    for _ in 0..100 {
        drop(producer.send(NewRecord::value(zeros.clone())).await.unwrap());
    }

    producer.flush().await.unwrap();
    assert_eq!(producer.summary().records(), 100);
    let mut consumer =
        client.consumer(CHANNEL, 0, Start::Earliest, ConsumerOptions::default()).await.unwrap();
    let mut next = 0;

    while next < 100 {
        let records = consumer.poll().await.unwrap().records;
        assert!((1..=70).contains(&records.len()), "{}", records.len());
        assert!(records.iter().map(|record| record.offset.get()).eq(next..consumer.position().get()));
        next = consumer.position().get();
    }
}

/// The end of a transaction has an offset and no record for the caller.
#[tokio::test]
async fn a_poll_continues_after_batches_without_records() {
    let cluster = FakeCluster::start().await;
    let commit: &[u8] =
        include_bytes!("../../../engine/records/testdata/kafka-batches/kafka-format-commit-marker.bin");
    let record: &[u8] =
        include_bytes!("../../../engine/records/testdata/kafka-batches/java-4.3.0-transactional.bin");
    cluster.with(|state| {
        let log = (0_u64..).zip([commit, commit, record, commit]);
        state.batches =
            log.map(|(base, bytes)| [&base.to_be_bytes()[..], &bytes[8..]].concat().into()).collect();
        state.end = 4;
    });

    // Each answer has one batch.
    let options =
        ConsumerOptions { max_bytes: 1, max_wait: Duration::from_millis(1), ..ConsumerOptions::default() };
    let mut consumer = client(&cluster).consumer(CHANNEL, 0, Start::Earliest, options).await.unwrap();
    let found = consumer.poll().await.unwrap().records;
    assert_eq!(found.iter().map(|record| record.offset).collect::<Vec<_>>(), [Offset(2)]);
    assert!(consumer.poll().await.unwrap().records.is_empty());
    assert_eq!(consumer.position(), Offset(4));
}

#[tokio::test]
async fn waiting_consumers_do_not_block_a_producer() {
    let cluster = FakeCluster::start().await;
    cluster.with(|state| state.requests_max = 4);
    let client = client(&cluster);
    let mut waiting = tokio::task::JoinSet::new();
    for _ in 0..8 {
        let options = ConsumerOptions { max_wait: Duration::from_secs(3600), ..ConsumerOptions::default() };
        let mut consumer = client.consumer(CHANNEL, 0, Start::Earliest, options).await.unwrap();
        waiting.spawn(async move { consumer.poll().await.unwrap().records.len() });
    }

    let producer = client.producer(CHANNEL, small_batches()).await.unwrap();
    all_delivered(send(&producer, &values(0..10)).await).await;
    while let Some(read) = waiting.join_next().await {
        assert_eq!(read.unwrap(), 10);
    }
}

/// A client without connections asks all nodes at once and so finds the live ones.
#[tokio::test]
async fn a_dead_node_does_not_delay_requests_to_any_node() {
    let cluster = FakeCluster::start().await;
    cluster.kill(0);
    cluster.with(|state| state.leader = 1);

    let long = Duration::from_secs(60);
    let options = ClientOptions { connect_timeout: long, request_timeout: long, ..ClientOptions::default() };
    let client = Client::new(cluster.profile.clone(), options).unwrap();
    let new = NewChannel { name: CHANNEL.to_owned(), partitions: 1, replicas: None, segment_bytes: None };
    let started = tokio::time::Instant::now();
    client.admin().create_channel(new).await.unwrap_err();
    client.producer(CHANNEL, small_batches()).await.unwrap();
    assert!(started.elapsed() < long / 4);
    client.close().await;
}

/// Regression test. The producer sent a full batch only when the next record arrived or the linger
/// time was over.
#[tokio::test]
async fn a_full_batch_does_not_linger() {
    let cluster = FakeCluster::start().await;
    let hour = Duration::from_secs(3600);
    let options = ProducerOptions { linger: hour, ..small_batches() };
    let producer = client(&cluster).producer(CHANNEL, options).await.unwrap();
    all_delivered(send(&producer, &values(0..30)).await).await;
}

#[tokio::test]
async fn a_damaged_answer_is_an_error_and_nothing_is_skipped() {
    let cluster = FakeCluster::start().await;
    let client = client(&cluster);
    let producer = client.producer(CHANNEL, small_batches()).await.unwrap();
    all_delivered(send(&producer, &values(0..10)).await).await;
    cluster.with(|state| state.corrupt_fetch = true);

    let mut consumer =
        client.consumer(CHANNEL, 0, Start::Earliest, ConsumerOptions::default()).await.unwrap();
    let error = consumer.poll().await.unwrap_err();
    assert!(matches!(error, ClientError::BadBatch { offset: Offset(0), .. }), "{error}");
    assert_eq!(consumer.poll().await.unwrap().records.len(), 10);
}

/// Regression: a creation with options reported every result as a refusal, also if its outcome was unknown,
/// and did not wait for the deletion of the name's previous channel.
#[tokio::test]
async fn a_creation_follows_the_retry_advice_of_its_result() {
    let cluster = FakeCluster::start().await;
    let options = ClientOptions { request_timeout: Duration::from_secs(2), ..ClientOptions::default() };
    let client = Client::new(cluster.profile.clone(), options).unwrap();
    let new =
        |name: &str| NewChannel { name: name.to_owned(), partitions: 1, replicas: None, segment_bytes: None };
    let unknown = client.admin().create_channel(new("unknown-outcome")).await.unwrap_err();
    assert!(matches!(unknown, ClientError::MayHaveCommitted { .. }), "{unknown}");
    let late = client.admin().create_channel(new("being-deleted")).await.unwrap_err();
    assert!(!matches!(late, ClientError::Refused { .. }), "it retries until its deadline: {late}");
}

/// Regression: a producer with a timeout of several hours repeated batches after the nodes had forgotten its
/// sequence numbers. They were appended twice. A producer without a timeout panicked.
#[tokio::test]
async fn invalid_arguments_are_reported_before_anything_is_sent() {
    let cluster = FakeCluster::start().await;
    let client = client(&cluster);
    let missing = client.producer("nothing", ProducerOptions::default()).await.unwrap_err();
    assert!(matches!(missing, ClientError::UnknownChannel { .. }), "{missing}");

    let partition =
        client.consumer(CHANNEL, 7, Start::Earliest, ConsumerOptions::default()).await.unwrap_err();
    assert!(
        matches!(partition, ClientError::UnknownPartition { partition: 7, partitions: 1, .. }),
        "{partition}"
    );

    let options = ProducerOptions { in_flight: 6, ..ProducerOptions::default() };
    assert!(matches!(
        client.producer(CHANNEL, options).await,
        Err(ClientError::Option { name: "in_flight", .. })
    ));

    // With a longer timeout, nodes could forget the producer before its retry.
    let options = ProducerOptions { delivery_timeout: Duration::MAX, ..ProducerOptions::default() };
    let refused = client.producer(CHANNEL, options).await.unwrap_err();
    assert!(matches!(refused, ClientError::Option { name: "delivery_timeout", .. }), "{refused}");

    let new = NewChannel { name: CHANNEL.to_owned(), partitions: 1, replicas: None, segment_bytes: None };
    let exists = client.admin().create_channel(new).await.unwrap_err();
    assert_eq!(exists.reply().map(|reply| reply.code.clone()), Some(ErrorCode::ChannelExists));

    let large = NewRecord::value(vec![0; 2 << 20]);
    let producer = client.producer(CHANNEL, small_batches()).await.unwrap();
    let error = producer.send(large).await.unwrap_err();
    assert!(matches!(error, ClientError::Record(_)), "{error}");
    all_delivered(send(&producer, &values(0..3)).await).await;
}

/// Regression test. A caller that waited for a node to leave asked any node, and sometimes the
/// leaving node itself. That node never learns that its removal is complete, so the wait did not
/// end.
#[tokio::test]
async fn outdated_cluster_information_is_not_accepted() {
    for leader in 0..3 {
        let cluster = FakeCluster::start().await;
        cluster.with(|state| state.leader = leader);
        assert!(client(&cluster).admin().cluster().await.unwrap().current, "node {leader} is up to date");
    }

    let cluster = FakeCluster::start().await;
    cluster.with(|state| state.leader = 99);
    assert!(
        !client(&cluster).admin().cluster().await.unwrap().current,
        "all nodes are outdated, and the answer says so"
    );
}

/// Regression test. The certificate of a node was about to be renewed. Opening a producer failed at
/// once instead of retrying until the request timeout.
/// On a busy machine, the last attempt could also end with the request timeout. The error then said that no
/// node answers.
#[tokio::test]
async fn metadata_is_retried_while_certificates_do_not_match() {
    let cluster = FakeCluster::start().await;
    let credentials = FakeCluster::start().await.profile.credentials;
    let profile = Profile { credentials, ..cluster.profile.clone() };
    let options = ClientOptions { request_timeout: Duration::from_secs(2), ..ClientOptions::default() };
    let client = Client::new(profile, options).unwrap();
    let started = tokio::time::Instant::now();
    let error = client.metadata(None).await.unwrap_err();
    assert!(matches!(error, ClientError::Untrusted { .. }), "{error}");
    assert!(started.elapsed() >= Duration::from_millis(200), "{:?}", started.elapsed());
}
