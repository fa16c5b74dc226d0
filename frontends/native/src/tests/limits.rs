//! Limits for a single client.

use std::time::Duration;

use super::*;
use tidelog_broker::test_node::TIMEOUT;

/// Requests above the limit of a connection are not lost. The node reads them once there is a free
/// slot.
#[tokio::test]
async fn a_flood_of_requests_is_held_back_and_answered_in_the_end() {
    let served = serve_with(ConnectionLimits { requests: 2, ..LIMITS }).await;
    let client = Client::connect(&served).await;
    let mut pipeline = client.greet().await;
    for number in 0..100 {
        pipeline.send(number, &Request::InitProducer, &[]).await;
    }

    let mut answered = Vec::new();
    for _ in 0..100 {
        answered.push(pipeline.answer().await.correlation);
    }
    answered.sort_unstable();
    assert_eq!(answered, (0..100).collect::<Vec<_>>());
}

/// Creates a log with 17 batches, which one fetch returns: almost 1 MiB.
pub(super) async fn filled(pipeline: &mut Pipeline) -> (LogId, Bytes) {
    let log = pipeline.create("orders").await;
    let batch = batch_of(&["x".repeat(60 << 10).as_str()]);
    for _ in 0..17 {
        pipeline.ask(Request::Produce { log }, &batch).await.answer.unwrap();
    }
    (log, batch)
}

/// Story: a client that never read its responses kept them in the node's memory for as long as it
/// stayed connected.
#[tokio::test]
async fn a_client_that_never_reads_is_given_up() {
    let stall = Duration::from_millis(300);
    let served = serve_with(ConnectionLimits { stall, ..LIMITS }).await;
    let deaf = Client::connect(&served).await;
    let client = Client::connect(&served).await;
    let mut pipeline = client.greet().await;
    let (log, batch) = filled(&mut pipeline).await;
    let mut unread = deaf.greet().await;
    for number in 0..16 {
        unread.send(number, &fetch(log, 0), &[]).await;
    }

    assert_eq!(deaf.closed().await.0, u64::from(CLOSE_STALLED));
    assert_eq!(pipeline.ask(fetch(log, 0), &[]).await.payload.len(), 17 * batch.len());
}

/// Story: a client that read a byte now and then kept its responses in the node's memory without
/// end.
#[tokio::test]
async fn a_client_that_reads_too_slowly_is_given_up() {
    let stall = Duration::from_secs(3);
    let served = serve_with(ConnectionLimits { stall, answer_bytes_per_second_min: 1 << 30, ..LIMITS }).await;
    let slow = Client::connect(&served).await;
    let client = Client::connect(&served).await;
    let (log, batch) = filled(&mut client.greet().await).await;
    let mut pipeline = slow.greet().await;
    for number in 0..16 {
        pipeline.send(number, &fetch(log, 0), &[]).await;
    }

    // Some hundred KiB per second: the client always reads something before the stall timeout.
    let mut pace = tokio::time::interval(Duration::from_millis(20));
    let mut taken = 0;
    let mut piece = vec![0; 16 << 10];
    while let Ok(Some(read)) = pipeline.receive.read(&mut piece).await {
        taken += read;
        assert!(taken < 16 * 17 * batch.len(), "the client got everything");
        pace.tick().await;
    }
    assert_eq!(slow.closed().await.0, u64::from(CLOSE_STALLED));
}

/// Regression: unread responses kept the whole budget until their client timed out. The fetches of others failed meanwhile.
#[tokio::test]
async fn a_client_that_does_not_read_is_closed_once_its_memory_is_wanted() {
    let all_answer_bytes = 256 << 10;
    let stall = Duration::from_secs(30);
    let served = serve_with(ConnectionLimits { all_answer_bytes, stall, ..LIMITS }).await;
    let deaf = Client::connect(&served).await;
    let client = Client::connect(&served).await;
    let mut pipeline = client.greet().await;
    let (log, batch) = filled(&mut pipeline).await;
    let mut unread = deaf.greet().await;

    for number in 0..100 {
        unread.send(number, &fetch(log, 0), &[]).await;
    }

    assert_eq!(
        deaf.closed().await,
        (u64::from(CLOSE_STALLED), tidelog_server::session::StallReason::Unread.to_string())
    );
    assert_eq!(pipeline.ask(fetch(log, 0), &[]).await.payload.len(), batch.len());
}

/// Story: a fetch that waited for more than one byte kept the budget of a whole response. After
/// twenty of them, nothing else could be read on that connection until their time was over.
#[tokio::test]
async fn fetches_that_wait_for_more_leave_budget_for_others() {
    let served = serve_with(ConnectionLimits { requests: 64, ..LIMITS }).await;
    let client = Client::connect(&served).await;
    let mut pipeline = client.greet().await;
    let log = pipeline.create("orders").await;
    pipeline.ask(Request::Produce { log }, &batch_of(&["x"])).await.answer.unwrap();
    for number in 0..40 {
        let Request::Fetch(request) = fetch(log, 20_000) else { unreachable!("it is a fetch") };
        pipeline.send(number, &Request::Fetch(FetchRequest { min_bytes: 1 << 20, ..request }), &[]).await;
    }

    pipeline.send(40, &fetch(log, 0), &[]).await;
    assert_eq!(pipeline.answer().await.correlation, 40);
}

/// Story: each connection could keep 32 MiB of unfinished requests in memory without end, and QUIC
/// buffered as much again.
#[tokio::test]
async fn a_large_request_waits_outside_of_the_memory_until_a_stalled_one_is_closed() {
    let served = serve().await;
    let stalled = Client::connect(&served).await;
    let client = Client::connect(&served).await;
    let mut unfinished = stalled.greet().await;
    let mut small = client.greet().await;
    let log = small.create("orders").await;

    // The second request is as large as the part of the budget for one principal.
    let mut heads = BytesMut::new();
    encode_request(1, &Request::InitProducer, 0, &mut heads).unwrap();
    encode_request(2, &Request::Produce { log }, 16 << 20, &mut heads).unwrap();
    unfinished.send.write_all(&heads).await.unwrap();
    unfinished.answer().await;

    let closed = || served.broker.counts().connections_broken.get();
    let mut large = client.stream().await;
    let waits = async {
        large.send(1, &Request::Produce { log }, &vec![0; 6 << 20]).await;
        assert_eq!(closed(), 1, "the node has taken the request at once");
        large.answer().await
    };
    let passes = async {
        small.ask(Request::Produce { log }, &batch_of(&["x"])).await.answer.unwrap();
        assert_eq!(closed(), 0, "the small request has waited");
    };
    let both = async { tokio::join!(biased; waits, passes) };
    tokio::time::timeout(TIMEOUT, both).await.expect("the node closes the stalled connection");
    assert_eq!(stalled.closed().await.0, u64::from(CLOSE_STALLED));
}

/// Story: the node checked only the header and the checksum of a batch. A consumer stopped at one whose
/// records it could not read.
#[tokio::test]
async fn unreadable_records_are_neither_appended_nor_copied() {
    let served = serve().await;
    let client = Client::connect(&served).await;
    let mut pipeline = client.greet().await;
    let log = pipeline.create("orders").await;
    let chain = served.broker.records().chain_at(log, Offset(0)).await.unwrap();
    let purpose = tidelog_messages::protocol::CopyPurpose::Restore;
    let copy = |after| Request::Copy { log, base: Offset(0), chain, after, purpose };

    // The attributes say gzip, and the checksum is correct.
    let mut bad = batch_of(&["x"]).to_vec();
    bad[22] = 1;

    let crc = crc32c::crc32c(&bad[21..]);
    bad[17..21].copy_from_slice(&crc.to_be_bytes());
    for request in [Request::Produce { log }, copy(None), copy(Some(chain))] {
        let refused = pipeline.ask(request, &bad).await;
        assert_eq!(error_of(&refused), (ErrorCode::InvalidBatch, Retry::Never));
    }
    assert_eq!(served.broker.records().offset_at(log, OffsetSpec::Latest, false).await, Ok(Offset(0)));
}
