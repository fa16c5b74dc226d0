//! Echo requests, and connections without a hello.

use tidelog_broker::ECHO_BYTES_MAX;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_echo_returns_the_payload_and_names_a_node_that_does_not_answer() {
    let served = serve().await;
    let mut pipeline = Client::connect(&served).await.greet().await;

    let direct = pipeline.ask(Request::Echo { through: None }, b"hello").await;
    assert_eq!(
        (direct.answer, direct.payload.as_ref()),
        (Ok(Answer::Echoed { peer_ns: None }), &b"hello"[..])
    );

    let lost = pipeline.ask(Request::Echo { through: Some(NodeId(9)) }, b"hello").await;
    let refused = lost.answer.unwrap_err();
    assert_eq!(refused.code, ErrorCode::NotReady);
    assert!(refused.message.contains("node 9"), "{refused}");

    let large = pipeline.ask(Request::Echo { through: None }, &vec![1; ECHO_BYTES_MAX + 1]).await;
    assert_eq!(large.answer.unwrap_err().code, ErrorCode::InvalidRequest);
}

/// Regression: a node disconnected a client whose hello came more than 2 s after its handshake, as on a busy
/// machine.
#[tokio::test]
async fn a_client_without_a_hello_is_disconnected() {
    let served = serve_with(ConnectionLimits { hello: Duration::from_millis(100), ..LIMITS }).await;
    let client = Client::connect(&served).await;
    let (code, reason) = client.closed().await;
    assert_eq!(code, u64::from(CLOSE_NOT_GREETED), "{reason}");
}
