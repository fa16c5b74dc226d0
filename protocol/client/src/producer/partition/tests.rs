use bytes::Bytes;
use tidelog_wire::codes::ErrorText;
use tidelog_wire::ids::{Chain, NodeId, Offset, TimestampMs};
use tokio::sync::oneshot;

use super::*;
use crate::producer::Reporter;
use crate::producer::{Delivery, NewRecord};
use crate::tests::fake::{CHANNEL, FakeCluster, LOG};
use crate::{Client, ClientOptions, ProducerOptions};

/// A task with one record in flight to node 0, and the sender for its answer.
async fn in_flight(
    cluster: &FakeCluster,
) -> (Task, oneshot::Sender<Result<AnswerFrame, LinkError>>, Delivery) {
    let client = Client::new(cluster.profile.clone(), ClientOptions::default()).unwrap();
    let producer = client.producer(CHANNEL, ProducerOptions::default()).await.unwrap();
    let (queue, queued) = mpsc::channel(1);
    let mut task = Task::new(producer.shared.clone(), 0, LOG, queued);
    let permit = producer.buffer.clone().acquire_owned().await.unwrap();
    let (reporter, delivery) = Reporter::new(Arc::default());
    let record = NewRecord::value("flight 0");
    task.take(QueueItem::Record(QueuedRecord { record, bytes: 8, permit, reporter }));

    // Closing the queue ends the linger time.
    drop(queue);
    task.gather();
    task.close_batches().await.unwrap();

    let (answer, awaited) = oneshot::channel();
    let until = Instant::now() + Duration::from_secs(60);
    let link = client.cluster.link(NodeId(0), until).await.unwrap();
    task.flights[0].attempt = Some(Attempt { link, awaited, until });
    (task, answer, delivery)
}

fn no_node() -> ClientError {
    ClientError::Unreachable { tried: "node 0".to_owned() }
}

/// Regression test. A later batch could not be sent. The client reported the oldest batch as not
/// committed, although its answer was still outstanding.
#[tokio::test]
async fn a_batch_with_an_outstanding_answer_may_have_committed() {
    let cluster = FakeCluster::start().await;
    let (mut task, _answer, delivery) = in_flight(&cluster).await;
    task.fail_all(&no_node());
    let error = delivery.await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
}

/// Regression test. The first record of a producer failed because the group had no majority. Its error
/// blamed an earlier record of the same partition.
#[tokio::test]
async fn the_first_record_fails_with_the_error_itself() {
    let cluster = FakeCluster::start().await;
    let client = Client::new(cluster.profile.clone(), ClientOptions::default()).unwrap();
    let producer = client.producer(CHANNEL, ProducerOptions::default()).await.unwrap();
    let (_queue, queued) = mpsc::channel(1);
    let mut task = Task::new(producer.shared.clone(), 0, LOG, queued);
    let mut deliveries = Vec::new();

    for value in ["first", "second"] {
        let permit = producer.buffer.clone().acquire_owned().await.unwrap();
        let (reporter, delivery) = Reporter::new(Arc::default());
        let record = NewRecord::value(value);
        task.take(QueueItem::Record(QueuedRecord { record, bytes: 8, permit, reporter }));
        deliveries.push(delivery);
    }

    task.fail_all(&no_node());
    for delivery in deliveries {
        let error = delivery.await.unwrap_err();
        assert!(matches!(error, ClientError::Unreachable { .. }), "{error}");
    }
}

/// Regression test. An acknowledgement arrived while the producer searched for the new leader. The
/// producer discarded it, found no leader for the retry, and reported the outcome as unknown.
#[tokio::test]
async fn an_acknowledgement_is_processed_before_a_retry() {
    let cluster = FakeCluster::start().await;
    let (mut task, answer, delivery) = in_flight(&cluster).await;
    let produced = Answer::Produced {
        base_offset: Offset(7),
        last_offset: Offset(7),
        chain: Chain(0),
        append_time: TimestampMs(1),
        duplicate: false,
    };

    answer.send(Ok(AnswerFrame { correlation: 1, answer: Ok(produced), payload: Bytes::new() })).unwrap();
    task.rewind(Duration::ZERO).await;
    task.fail_all(&no_node());
    assert_eq!(delivery.await.unwrap().offset, Offset(7));
}

/// Regression: on a full disk, `tidelog produce` ended after 29 retries with "last error: no acknowledgement".
#[tokio::test]
async fn a_timeout_names_the_last_refusal() {
    let message = "E2117 the disks are full; nothing was done";
    let cluster = FakeCluster::start().await;
    for (is_uncertain, expected) in [(false, message), (true, ErrorCode::DiskFull.reason())] {
        let (mut task, _answer, delivery) = in_flight(&cluster).await;
        task.flights[0].deadline = Instant::now();
        task.flights[0].uncertain = is_uncertain;
        let retry = Retry::Here { after_ms: 1_000 };
        let reply = ErrorReply::new(ErrorCode::DiskFull, &ErrorText::plain(message), retry);

        task.answered(Ok(Ok(AnswerFrame { correlation: 1, answer: Err(reply), payload: Bytes::new() })))
            .await;

        let error = delivery.await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert_eq!(error.contains("nothing was done"), !is_uncertain, "{error}");
    }
}
