//! Events of clients, and losses.

use tidelog_messages::protocol::{AccessRequest, ConsumerRequest, EventKind, EventsRequest};

use super::*;
use crate::test_node::{acl, change_access};

pub(super) const NEWEST: EventsRequest = EventsRequest { after: None, count: 1000, wait_ms: 0 };

/// Reads the list as `tidelog events --follow` does, until it has `count` events that are not about the node itself.
async fn follow(broker: &Broker, count: usize) -> Vec<String> {
    let mut after = 0;
    let mut lines = Vec::new();
    while lines.len() < count {
        let page =
            broker.monitoring().events(EventsRequest { after: Some(after), count: 2, wait_ms: 30_000 });
        for event in
            tokio::time::timeout(PROMPT, page).await.expect("an event wakes the reader").unwrap().events
        {
            after = event.number;
            if !matches!(event.kind, EventKind::Leader | EventKind::Member) {
                lines.push(format!("{}: {}", event.actor.unwrap_or_default(), event.text));
            }
        }
    }
    lines
}

#[tokio::test]
async fn each_change_of_a_client_is_one_event_with_its_name() {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS).serve_as(Principal::Client("test".to_owned()));
    let log = channel(&broker, "orders").await;
    assert!(broker.channels().create_channel(new("orders")).await.is_err());

    let group = || "a`\nb".to_owned();
    for _ in 0..2 {
        broker.channels().set_partitions("orders", 3).await.unwrap();
        change_access(&broker, AccessRequest::Allow(acl("user:eve", "read", "channel:orders"))).await;
    }

    broker.records().produce(log, batch_of(&["a", "b"])).await.unwrap();
    for _ in 0..2 {
        broker.channels().trim(log, Offset(1)).await.unwrap();
    }

    broker
        .consumer_groups()
        .answer(ConsumerRequest::SetOffsets { name: group(), offsets: vec![(log, Offset(2))] })
        .await
        .unwrap();
    broker.consumer_groups().answer(ConsumerRequest::Delete { name: group() }).await.unwrap();

    let expected = [
        "created channel `orders` with 2 partitions",
        "raised the partitions of channel `orders` from 2 to 3",
        "granted read on `channel:orders` to `user:eve`",
        "deleted the offsets 0..1 in partition 0 of channel `orders`",
        r"reset consumer group `a\u{60}\nb`: orders/0 to 2",
        r"deleted consumer group `a\u{60}\nb`",
    ];
    assert_eq!(follow(&broker, 6).await, expected.map(|text| format!("client:test: {text}")));
}

#[tokio::test]
async fn a_loss_stays_over_a_restart_until_it_is_acknowledged() {
    let mut node = TestNode::start().await;
    let log = channel(&node.broker(LIMITS), "orders").await;
    node.handle().note_loss("key", "all is gone", vec![log]);
    node.restart_after(|_| {}).await;

    let broker = node.broker(LIMITS).serve_as(Principal::Anonymous);
    let losses = || {
        let catalogue = node.handle().catalogue();
        catalogue.losses().map(|loss| (loss.affected.to_string(), loss.acknowledged)).collect::<Vec<_>>()
    };
    follow(&broker, 2).await;
    assert_eq!(losses(), [("orders (0)".to_owned(), false)]);
    assert!(matches!(broker.monitoring().acknowledge_loss(2).await, Err(BrokerError::InvalidRequest { .. })));

    broker.monitoring().acknowledge_loss(1).await.unwrap();
    broker.monitoring().acknowledge_loss(1).await.unwrap();
    assert_eq!(losses(), [("orders (0)".to_owned(), true)]);
    assert_eq!(
        follow(&broker, 3).await[1..],
        [": all is gone", "anonymous: acknowledged loss 1: all is gone"]
    );
}
