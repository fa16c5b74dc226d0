//! Tests with slow networks, slow nodes and cancelled calls. None of them may be treated as a dead
//! node.

use std::time::Duration;

use bytes::Bytes;
use tidelog_messages::protocol::Request;
use tidelog_testkit::eventually_async;
use tokio::time::{Instant, timeout};

use super::fake::LOG;
use super::*;
use crate::link::Lane;

const MINUTE: Duration = Duration::from_secs(60);

/// Regression test. On a slow network an answer took several seconds. The consumer timed out while
/// bytes were arriving, sent the fetch again, and never made progress.
#[tokio::test]
async fn a_consumer_waits_for_an_answer_that_is_arriving() {
    let cluster = FakeCluster::start().await;
    let options = ClientOptions { request_timeout: Duration::from_secs(3), ..ClientOptions::default() };
    let hurried = Client::new(cluster.profile.clone(), options).unwrap();
    let producer = client(&cluster).producer(CHANNEL, small_batches()).await.unwrap();
    all_delivered(send(&producer, &values(0..10)).await).await;

    let options = ConsumerOptions { max_wait: Duration::ZERO, ..ConsumerOptions::default() };
    let mut consumer = hurried.consumer(CHANNEL, 0, Start::Earliest, options).await.unwrap();
    cluster.with(|state| state.pieces = Some((40, Duration::from_millis(50))));
    assert_eq!(consumer.poll().await.unwrap().records.len(), 10);
    assert_eq!(cluster.with(|state| state.fetched), 1);
}

/// Regression test. A batch needed longer than the attempt timeout. The producer sent it again and
/// again over the same connection, until all batches in flight had failed.
#[tokio::test]
async fn a_batch_that_is_answered_late_is_sent_once() {
    let cluster = FakeCluster::start().await;
    let options = ProducerOptions { attempt_timeout: Duration::from_millis(50), ..small_batches() };
    let producer = client(&cluster).producer(CHANNEL, options).await.unwrap();
    let looked = cluster.with(|state| {
        state.withheld.send_replace(true);
        state.looked
    });
    let deliveries = send(&producer, &values(0..40)).await;

    // The producer asks all three nodes for the leader, again and again.
    eventually_async("three rounds", async || cluster.with(|state| state.looked) >= looked + 9).await;
    cluster.with(|state| state.withheld.send_replace(false));
    all_delivered(deliveries).await;
    let summary = producer.close().await.unwrap();
    assert_eq!((summary.records(), summary.retries()), (40, 0));
}

/// A client with a connection to node 0. Only a silence and `idle` can end its requests soon.
async fn connected(cluster: &FakeCluster, idle: Duration) -> Client {
    let options =
        ClientOptions { idle, connect_timeout: MINUTE, request_timeout: MINUTE, ..ClientOptions::default() };
    let client = Client::new(cluster.profile.clone(), options).unwrap();
    client.cluster.link(NodeId(0), client.deadline()).await.unwrap();
    client
}

/// Sends one request to node 0, and returns the text of the error if no answer comes.
async fn ask_once(client: &Client, request: Request) -> Result<(), String> {
    let answer =
        client.cluster.call(NodeId(0), Lane::Control, &request, Bytes::new(), client.deadline()).await;
    answer.map(drop).map_err(|error| error.to_string())
}

fn deletion() -> Request {
    Request::DeleteChannel { name: CHANNEL.to_owned(), generation: None }
}

/// Regression test. A busy machine gave a node no processor time for 150 ms. The client closed the connection, and
/// `cluster config set` ended with an unknown outcome, although the answer was about to come.
#[tokio::test]
async fn a_change_that_cannot_be_repeated_outlasts_a_pause_and_delays_no_other_request() {
    let cluster = FakeCluster::start().await;
    let client = connected(&cluster, MINUTE).await;
    cluster.kill(0);

    let other = async {
        let lost = ask_once(&client, Request::InitProducer).await;
        cluster.revive(0);
        lost
    };
    let (change, other) = tokio::join!(biased; ask_once(&client, deletion()), other);

    assert_eq!(other.unwrap_err(), "node 0 has sent nothing for 150 ms");
    assert_eq!(change, Ok(()));
    assert_eq!(ask_once(&client, Request::InitProducer).await, Ok(()));
}

/// Regression test. Each end of a connection had the reason "connection lost", so nobody could tell a dead node from one
/// that had closed the connection.
#[tokio::test]
async fn a_change_at_a_dead_node_ends_with_the_idle_timeout_and_says_so() {
    let cluster = FakeCluster::start().await;
    let client = connected(&cluster, ClientOptions::default().idle).await;
    cluster.kill(0);

    let lost = ask_once(&client, deletion()).await;

    assert_eq!(lost.unwrap_err(), "the connection to node 0 ended: timed out");
}

/// Regression test. Two partitions had the same slow leader and asked at once whether another node
/// led. The first one got the answer "no" and cleared the suspicion. The second one then believed
/// that another node led, and sent all its batches again.
#[tokio::test]
async fn parallel_leader_checks_do_not_disturb_each_other() {
    let cluster = FakeCluster::start().await;
    let client = client(&cluster);
    client.channel(CHANNEL).await.unwrap();
    let doubt =
        async |limit| client.cluster.is_replaced(NodeId(0), CHANNEL, LOG, Instant::now() + limit).await;
    let limit = Duration::from_secs(5);
    assert_eq!(tokio::join!(doubt(limit), doubt(limit)), (false, false));
    (0..3).for_each(|node| cluster.kill(node));
    assert!(!doubt(Duration::from_millis(700)).await, "no node answered");
}

/// Regression test. A program waited for records and for another event at once, and handled
/// whichever came first. Each time the event was faster, it discarded the fetch, so it never
/// received a record.
#[tokio::test]
async fn a_cancelled_poll_loses_nothing() {
    let cluster = FakeCluster::start().await;
    let client = client(&cluster);
    let producer = client.producer(CHANNEL, small_batches()).await.unwrap();
    all_delivered(send(&producer, &values(0..10)).await).await;
    cluster.with(|state| state.withheld.send_replace(true));

    let mut consumer =
        client.consumer(CHANNEL, 0, Start::Earliest, ConsumerOptions::default()).await.unwrap();
    for _ in 0..5 {
        timeout(Duration::from_millis(20), consumer.poll()).await.unwrap_err();
    }

    cluster.with(|state| state.withheld.send_replace(false));
    assert_eq!(consumer.poll().await.unwrap().records.len(), 10);
    assert_eq!(cluster.with(|state| state.fetched), 1);
}

/// Regression test. Fetches of cancelled callers still occupied the node's request slots. The
/// client sent more fetches, until the node had no slot left for the batches of the same client.
#[tokio::test]
async fn cancelled_fetches_still_count_towards_the_limit() {
    let cluster = FakeCluster::start().await;
    cluster.with(|state| state.requests_max = 4);
    let client = client(&cluster);
    let options = ConsumerOptions { max_wait: Duration::from_secs(3600), ..ConsumerOptions::default() };
    for _ in 0..8 {
        let mut consumer = client.consumer(CHANNEL, 0, Start::Earliest, options.clone()).await.unwrap();
        timeout(Duration::from_millis(50), consumer.poll()).await.unwrap_err();
    }

    let producer = client.producer(CHANNEL, small_batches()).await.unwrap();
    all_delivered(send(&producer, &values(0..10)).await).await;
}

/// Regression test. A consumer of one node's replica asked that node for the log start, but only
/// the leader answered.
#[tokio::test]
async fn a_follower_is_read_from_its_own_log_start() {
    let cluster = FakeCluster::start().await;
    let client = client(&cluster);
    let producer = client.producer(CHANNEL, small_batches()).await.unwrap();
    all_delivered(send(&producer, &values(0..10)).await).await;
    for (start, offset) in [(Start::Earliest, 0), (Start::Latest, 10)] {
        let options = ConsumerOptions { node: Some(2), ..ConsumerOptions::default() };
        let consumer = client.consumer(CHANNEL, 0, start, options).await.unwrap();
        assert_eq!(consumer.position(), Offset(offset));
    }
}

/// Regression test. Records for a partition without earlier writes failed after the request
/// timeout, although the cluster recovered long before their delivery timeout.
#[tokio::test]
async fn the_first_record_has_the_full_delivery_timeout() {
    let cluster = FakeCluster::start().await;
    let request_timeout = Duration::from_millis(1500);
    let options = ClientOptions { request_timeout, ..ClientOptions::default() };
    let client = Client::new(cluster.profile.clone(), options).unwrap();
    let producer = client.producer(CHANNEL, small_batches()).await.unwrap();
    (0..3).for_each(|node| cluster.kill(node));

    let delivery = producer.send(NewRecord::value("flight 0")).await.unwrap();
    let mut delivered = Box::pin(delivery);
    timeout(2 * request_timeout, &mut delivered).await.unwrap_err();
    (0..3).for_each(|node| cluster.revive(node));
    assert_eq!(delivered.await.unwrap().offset, Offset(0));
}

/// Regression test. A stopping node finishes its idle streams first, while a large answer is still
/// being sent on another one. The client closed the whole connection and lost the answer.
#[tokio::test]
async fn an_answer_from_a_stopping_node_is_received() {
    let cluster = FakeCluster::start().await;
    let client = client(&cluster);
    let producer = client.producer(CHANNEL, small_batches()).await.unwrap();
    all_delivered(send(&producer, &values(0..10)).await).await;
    cluster.with(|state| state.pieces = Some((10, Duration::from_millis(50))));

    let options = ConsumerOptions { max_wait: Duration::ZERO, ..ConsumerOptions::default() };
    let mut consumer = client.consumer(CHANNEL, 0, Start::Earliest, options).await.unwrap();
    let stopping = async {
        eventually_async("a fetch", async || cluster.with(|state| state.fetched) > 0).await;
        cluster.with(|state| {
            state.finishing.send_replace(true);
            state.leader = 1;
        });
        let offsets = outcomes(send(&producer, &values(10..20)).await).await;
        assert!(offsets.into_iter().map(Result::unwrap).eq(10..20), "the next leader accepts them");
    };
    let ((), fetched) = tokio::join!(stopping, consumer.poll());
    assert_eq!((fetched.unwrap().records.len(), cluster.with(|state| state.fetched)), (10, 1));
}
