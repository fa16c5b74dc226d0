//! Quotas over real connections. `cargo xtask quotas` measures the rates with real clients.

use super::administration::{create, topic};
use super::*;

/// Sets both rates of the client id of the tests, or removes them. Returns once the node at `address` has the change.
pub(super) async fn set_rates(address: SocketAddr, rate: Option<f64>) {
    let entity =
        vec![QuotaEntity { entity_type: "client-id".to_owned(), entity_name: Some("test".to_owned()) }];
    let ops = ["producer_byte_rate", "consumer_byte_rate"].map(|key| QuotaOperation {
        key: key.to_owned(),
        value: FloatBits(rate.unwrap_or(0.0).to_bits()),
        remove: rate.is_none(),
    });
    let entries = vec![QuotaAlteration { entity, ops: ops.into() }];
    let request = AlterClientQuotasRequest { entries, validate_only: false };

    eventually_async("a change of the quota", || async {
        let mut client = Client::connect(address).await;
        let changed = ask!(client, 1, AlterClientQuotas, request.clone()).entries[0].error_code;
        let found = ask!(client, 1, DescribeClientQuotas, DescribeClientQuotasRequest::default()).entries?;
        (changed == ErrorCode::NONE && found.is_empty() == rate.is_none()).then_some(())
    })
    .await;
}

fn batch() -> ProduceRequest {
    produce(0, numbered(0..1000), -1)
}

/// Writes one batch, sets the rates, and returns the leader. At one byte per second, no debt is paid during a test.
async fn throttled_leader(addresses: &[SocketAddr]) -> SocketAddr {
    create(addresses, vec![topic(TOPIC, 1, &[])]).await;
    // Otherwise the leadership would move to that node during a long test.
    eventually_async("the preferred leader", || async {
        (management::elect(addresses[0], 0, 0).await == ErrorCode::ELECTION_NOT_NEEDED).then_some(())
    })
    .await;

    let leader = eventually_async("a leader that takes a batch", || async {
        let leader = leaders(addresses[0], TOPIC).await[0];
        let answer = produced(Client::connect(leader).await.ask(9, Request::Produce(batch())).await);
        (answer.error_code == ErrorCode::NONE).then_some(leader)
    })
    .await;
    set_rates(leader, Some(1.0)).await;
    leader
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_over_its_quota_gets_a_throttle_time_and_its_next_request_waits() {
    let (_cluster, addresses) = start_alone().await;
    let leader = throttled_leader(&addresses).await;

    let mut client = Client::connect(leader).await;
    let written = ask!(client, 9, Produce, batch());
    assert_eq!(written.throttle_time_ms, 5000, "the limit, although the debt takes hours");

    let whole = || fetch(&[(0, 0, 1 << 20)], 1, 10_000);
    let read = ask!(client, 11, Fetch, whole());
    assert_eq!(read.throttle_time_ms, 5000);
    let bytes = read.responses[0].partitions[0].records.0.concat();
    assert_eq!(records(bytes.into()).len(), 1000, "only one batch, although the log has more");

    // A new connection has the same debt, and other requests do not wait for it.
    let mut waiting = Client::connect(leader).await;
    waiting.send(9, &Request::Produce(batch())).await;
    ask!(client, 9, Metadata, metadata_of(TOPIC));
    set_rates(leader, None).await;

    let (_, answer) = waiting.receive(ApiKey::Produce, 9).await.unwrap();
    let Response::Produce(answer) = answer else { panic!("{answer:?}") };
    assert_eq!(answer.throttle_time_ms, 0, "the batch was read only after the removal of the quota");
}

/// Regression: a fetch waited without a limit, and was charged even if its client had given up long ago.
#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_that_waits_too_long_gets_no_partitions_and_its_session_continues() {
    let (_cluster, addresses) = start_alone().await;
    let leader = throttled_leader(&addresses).await;
    let mut client = Client::connect(leader).await;
    let of_session = |session_id, session_epoch, partitions: &[(i32, i64, i32)]| FetchRequest {
        session_id,
        session_epoch,
        ..fetch(partitions, 1, 10_000)
    };
    let id = ask!(client, 11, Fetch, of_session(0, 0, &[(0, 0, 1 << 20)])).session_id;

    let postponed = ask!(client, 11, Fetch, of_session(id, 1, &[(0, 1000, 1 << 20)]));
    assert_eq!((postponed.error_code, postponed.session_id), (ErrorCode::NONE, id));
    assert!(postponed.responses.is_empty() && postponed.throttle_time_ms > 0, "{postponed:?}");

    set_rates(leader, None).await;
    ask!(client, 9, Produce, batch());
    let read = ask!(client, 11, Fetch, of_session(id, 2, &[]));
    let bytes = read.responses[0].partitions[0].records.0.concat();
    assert_eq!(records(bytes.into())[0].0, 1000, "the offset in the postponed fetch");
}

/// Regression: a producer gave up a request that waited for its quota, and sent it again. The node appended both. And
/// the first answer to a client that had gone ended its connection, with all its unread requests with `acks=0`.
#[tokio::test(flavor = "multi_thread")]
async fn the_waiting_request_of_a_closed_socket_is_appended_unless_its_client_has_missed_the_answer() {
    let (_cluster, addresses) = start().await;
    let leader = throttled_leader(&addresses).await;
    let mut client = Client::connect(leader).await;
    let end = produced(client.ask(9, Request::Produce(batch())).await).base_offset + 1000;
    let request = |values, acks| {
        Request::Produce(ProduceRequest { timeout_ms: 1000, ..produce(0, numbered(values), acks) })
    };

    let mut impatient = Client::connect(leader).await;
    let mut shipper = Client::connect(leader).await;
    impatient.send(9, &request(0..1, 1)).await;
    client.send(9, &request(0..1, 1)).await;
    for number in 1..5 {
        shipper.send(9, &request(number * 100..number * 100 + 100, 0)).await;
        shipper.send(9, &Request::Metadata(metadata_of(TOPIC))).await;
    }

    assert!(
        tokio::time::timeout(Duration::from_secs(2), impatient.receive(ApiKey::Produce, 9)).await.is_err()
    );
    drop((impatient, shipper));
    set_rates(leader, Some(20_000.0)).await;

    assert_eq!(produced(client.receive(ApiKey::Produce, 9).await.unwrap().1).error_code, ErrorCode::NONE);
    let stored = eventually_async("all records of the shipper", || async {
        let read = ask!(Client::connect(leader).await, 11, Fetch, fetch(&[(0, end, 1)], 1, 100));
        Some(read.responses[0].partitions[0].high_watermark - end).filter(|stored| *stored > 400)
    });
    assert_eq!(stored.await, 401);
}

/// The first number of a shipper's records. Those of [`batch`] are lower.
const SHIPPED_FROM: u32 = 1000;

/// A request with `acks=0` and 100 records, which follow those of the previous `number`.
fn shipment(number: u32) -> Request {
    let first = SHIPPED_FROM + number * 100;
    Request::Produce(produce(0, numbered(first..first + 100), 0))
}

/// Waits for the end of the first `count` shipments, and checks that the log has each record once and in order.
/// The node at `from` names the current leader.
async fn assert_shipped(from: SocketAddr, count: u32) {
    let expected: Vec<u32> = (SHIPPED_FROM..SHIPPED_FROM + count * 100).collect();
    let stored = eventually_async("the last record of the shipper", || async {
        let mut client = Client::over(TcpStream::connect(leaders(from, TOPIC).await[0]).await.ok()?);
        let read = ask!(client, 11, Fetch, fetch(&[(0, 0, 1 << 20)], 1, 1000));
        let found = read.responses.first()?.partitions.first()?;
        let all = records(found.records.0.concat().into());
        let numbers = all.iter().map(|(_, value)| String::from_utf8_lossy(value).parse::<u32>().unwrap());
        let stored: Vec<u32> = numbers.filter(|number| *number >= SHIPPED_FROM).collect();
        (found.error_code == ErrorCode::NONE && stored.contains(expected.last()?)).then_some(stored)
    });
    assert_eq!(stored.await, expected);
}

/// Regression: requests with `acks=0` waited for their quota until the node no longer led, or stopped. It dropped them.
#[tokio::test(flavor = "multi_thread")]
async fn held_requests_without_acknowledgement_reach_the_leader_and_survive_a_stop() {
    let (mut cluster, addresses) = start().await;
    let leader = throttled_leader(&addresses).await;
    let follower = (0..3).find(|node| cluster.kafka(*node) != leader).unwrap();
    set_rates(cluster.kafka(follower), Some(1.0)).await;
    // Whatever its outcome, this request makes a debt at the leader. Forwarded batches must not wait for that.
    ask!(Client::connect(leader).await, 9, Produce, batch());

    // The first request makes the debt for which the others wait.
    let mut shipper = Client::connect(cluster.kafka(follower)).await;
    for number in 0..5 {
        shipper.send(9, &shipment(number)).await;
    }

    assert!(shipper.receive(ApiKey::Produce, 9).await.is_none(), "the client must look for the leader");
    drop(shipper);
    assert!(cluster.nodes.get_mut(&follower).unwrap().terminate().await.success());

    set_rates(leader, None).await;
    assert_shipped(leader, 5).await;
}

/// Regression: a failed batch with `acks=0` ended its connection, with all requests that the quota had held behind it.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_batch_without_acknowledgement_does_not_drop_the_held_requests_behind_it() {
    let (cluster, addresses) = start().await;
    let leader = throttled_leader(&addresses).await;
    let invalid = || Request::Produce(produce(0, Bytes::from_static(b"no batch"), 0));

    // The first request fails while the others wait for its debt. The second one fails after the removal of the quota.
    let mut shipper = Client::connect(leader).await;
    for request in [invalid(), invalid(), shipment(0), shipment(1), shipment(2)] {
        shipper.send(9, &request).await;
    }

    assert!(shipper.receive(ApiKey::Produce, 9).await.is_none(), "the client must learn of the failure");
    drop(shipper);
    set_rates(leader, None).await;
    assert_shipped(leader, 3).await;

    let node = (0..3).find(|node| cluster.kafka(*node) == leader).unwrap();
    let (_, metrics) = get(cluster.nodes[&node].admin, "/metrics").await.unwrap();
    assert!(metrics.contains("\ntidelog_kafka_connections_broken_total 1\n"), "{metrics}");
}
