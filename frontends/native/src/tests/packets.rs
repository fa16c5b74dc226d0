use super::*;

/// Regression test. tokio ran the task of the connection after each response, so every response left in
/// a packet of its own. With 64 requests in flight, a node spent a fifth of its processor time on that.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn responses_that_are_ready_together_leave_together() {
    let served = serve().await;
    let client = Client::connect(&served).await;
    let mut pipeline = client.greet().await;
    let count = u64::try_from(LIMITS.requests).unwrap();
    let mut requests = BytesMut::new();
    for correlation in 0..count {
        encode_request(correlation, &Request::Echo { through: None }, 1, &mut requests).unwrap();
        requests.extend_from_slice(b"x");
    }

    let pieces = || client.connection.stats().frame_rx.stream;
    let before = pieces();
    pipeline.send.write_all(&requests).await.unwrap();
    for _ in 0..count {
        pipeline.frame().await.unwrap();
    }

    let pieces = pieces() - before;
    assert!(pieces <= count / 2, "{count} responses came in {pieces} pieces");
}
