//! Clients over their quota. At one byte per second, no debt is paid during the test.

use tidelog_broker::test_node::{TIMEOUT, set_quota};
use tidelog_messages::quotas::Rates;

use super::*;

#[tokio::test]
async fn a_client_over_its_quota_is_held_back_but_is_not_closed_and_delays_no_stop() {
    // The empty answer takes longer than this.
    let served = serve_with(ConnectionLimits { stall: Duration::from_millis(500), ..LIMITS }).await;
    let client = Client::connect(&served).await;
    let mut writing = client.greet().await;
    let mut reading = client.stream().await;
    let log = writing.create("orders").await;
    set_quota(&served.broker, "test", Rates { produce: Some(1), consume: Some(1) }).await;

    let batch = batch_of(&["x".repeat(60 << 10).as_str()]);
    writing.ask(Request::Produce { log }, &batch).await.answer.unwrap();
    writing.send(2, &Request::Produce { log }, &batch).await;

    assert_eq!(reading.ask(fetch(log, 0), &[]).await.payload.len(), batch.len());
    let empty = reading.ask(fetch(log, 0), &[]).await;
    assert!(empty.payload.is_empty());
    let is_first_only =
        matches!(empty.answer, Ok(Answer::Fetched { high_watermark: Offset(1), next_offset: Offset(0), .. }));
    assert!(is_first_only, "{:?}", empty.answer);

    reading.send(3, &fetch(log, 30_000), &[]).await;
    for held in [&mut writing, &mut reading] {
        assert!(
            tokio::time::timeout(Duration::from_millis(200), held.frame()).await.is_err(),
            "it still waits"
        );
    }

    served.broker.begin_stop();
    tokio::time::timeout(TIMEOUT / 4, served.front_end.stop(2 * TIMEOUT)).await.unwrap();
}
