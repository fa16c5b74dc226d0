//! The permissions of transactional producers, at a real node.

use tidelog_broker::test_node::{LIMITS, TIMEOUT, TestNode, acl, change_access};
use tidelog_broker::{Broker, Principal, TransactionSession};
use tidelog_messages::kafka::*;
use tidelog_messages::protocol::{AccessRequest, NewChannel};
use tidelog_wire::ids::ProducerEpoch;

/// The codes for a producer of `shop` that adds `orders` and `billing`, stages an offset of them, and aborts.
async fn transact(
    client: &Broker,
    ProducerEpoch { id, epoch: producer_epoch }: ProducerEpoch,
) -> Vec<ErrorCode> {
    let shop = || "shop".to_owned();
    let orders = || "orders".to_owned();
    let billing = || "billing".to_owned();
    let session = TransactionSession::default();
    let producer_id = id.get();
    let mut codes = Vec::new();
    let partitions = vec![TxnOffsetCommitRequestPartition::default()];

    for request in [
        Request::AddPartitionsToTxn(AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: shop(),
            v3_and_below_producer_id: producer_id,
            v3_and_below_producer_epoch: producer_epoch,
            v3_and_below_topics: vec![AddPartitionsToTxnTopic { name: orders(), partitions: vec![0] }],
        }),
        Request::AddOffsetsToTxn(AddOffsetsToTxnRequest {
            transactional_id: shop(),
            producer_id,
            producer_epoch,
            group_id: billing(),
        }),
        Request::TxnOffsetCommit(TxnOffsetCommitRequest {
            transactional_id: shop(),
            group_id: billing(),
            producer_id,
            producer_epoch,
            topics: vec![TxnOffsetCommitRequestTopic { name: orders(), partitions }],
            ..Default::default()
        }),
        Request::EndTxn(EndTxnRequest {
            transactional_id: shop(),
            producer_id,
            producer_epoch,
            committed: false,
        }),
    ] {
        // The first offsets of a connection may be late ones, so a client has to repeat them.
        if matches!(request, Request::TxnOffsetCommit(_)) {
            super::answer(client, &session, 3, request.clone()).await;
        }
        codes.push(match super::answer(client, &session, 3, request).await {
            Some(Response::AddPartitionsToTxn(added)) => {
                added.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
            }
            Some(Response::AddOffsetsToTxn(added)) => added.error_code,
            Some(Response::TxnOffsetCommit(staged)) => staged.topics[0].partitions[0].error_code,
            Some(Response::EndTxn(ended)) => ended.error_code,
            other => panic!("{other:?}"),
        });
    }
    codes
}

#[tokio::test]
async fn a_producer_needs_permissions_for_its_id_its_topics_and_its_groups() {
    let node = TestNode::start().await;
    let own = node.broker(LIMITS);
    let new = NewChannel { name: "orders".to_owned(), partitions: 1, replicas: None, segment_bytes: None };
    own.channels().create_channel(new).await.unwrap();

    let mut catalogue = node.handle().watch_catalogue();
    drop(
        tokio::time::timeout(TIMEOUT, catalogue.wait_for(|now| now.has_transactions()))
            .await
            .unwrap()
            .unwrap(),
    );

    let producer = own.transactions().init("shop", 60_000, None).await.unwrap();
    let client = own.serve_as(Principal::User("alice".to_owned()));
    let good = ErrorCode::NONE;
    let id = ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED;
    let topic = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
    let group = ErrorCode::GROUP_AUTHORIZATION_FAILED;

    for (operation, resource, expected) in [
        ("describe", "transaction:shop", [id, id, id, id]),
        ("write", "transaction:shop", [topic, group, group, ErrorCode::INVALID_TXN_STATE]),
        ("write", "channel:orders", [good, group, group, good]),
        ("read", "group:billing", [good, good, topic, good]),
        ("read", "channel:orders", [good; 4]),
    ] {
        change_access(&own, AccessRequest::Allow(acl("user:alice", operation, resource))).await;
        assert_eq!(transact(&client, producer).await, expected, "after {operation} on {resource}");
    }
}
