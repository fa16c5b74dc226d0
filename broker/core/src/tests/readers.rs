//! Who is connected, and who reads a channel.

use tidelog_messages::protocol::{
    AccessRequest, CLIENTS_LISTED_MAX, ChannelReaders, ClientProtocol, ConnectionFilter, ConnectionList,
    ConsumerRequest, UsageAnswer, UsageRequest,
};

use super::*;
use crate::test_node::{acl, change_access};

async fn readers(broker: &Broker) -> Result<ChannelReaders, BrokerError> {
    let answer = broker.monitoring().usage(UsageRequest::Readers { channel: "orders".to_owned() }).await?;
    let UsageAnswer::Readers(found) = answer else { panic!() };
    Ok(*found)
}

async fn connections(broker: &Broker, text: &str) -> Result<ConnectionList, BrokerError> {
    let filter = ConnectionFilter { text: Some(text.to_owned()), ..ConnectionFilter::default() };
    let answer = broker.monitoring().usage(UsageRequest::Connections(filter)).await?;
    let UsageAnswer::Connections(found) = answer else { panic!() };
    Ok(found)
}

fn connect(broker: &Broker) -> ListedConnection {
    broker.list_connection(ClientProtocol::Kafka, ([10, 0, 0, 7], 4000).into())
}

#[tokio::test]
async fn readers_are_those_of_this_channel_and_hidden_ones_are_not_called_none() {
    let (_node, own, log) = node_with_channel("orders").await;
    let other = channel(&own, "other").await;
    for log in [log, other] {
        own.records().produce(log, batch_of(&["a", "b", "c"])).await.unwrap();
    }

    for (name, offsets) in
        [("billing", vec![(log, Offset(1)), (other, Offset(0))]), ("away", vec![(other, Offset(0))])]
    {
        own.consumer_groups()
            .answer(ConsumerRequest::SetOffsets { name: name.to_owned(), offsets })
            .await
            .unwrap();
    }

    change_access(&own, AccessRequest::Allow(acl("user:ann", "read", "channel:orders"))).await;
    let [ann, eve] = ["ann", "eve"].map(|name| own.serve_as(Principal::User(name.to_owned())));
    let hidden = "unknown, because you lack the permission to describe some groups";
    assert_eq!(readers(&ann).await.unwrap().summary(), hidden);
    assert!(matches!(readers(&eve).await, Err(BrokerError::Denied { .. })));

    own.channels().set_cursor(log, "export".to_owned(), Some(Offset(2))).await.unwrap();
    let _open = [connect(&ann), connect(&eve)];
    fetched(&ann, fetch(log, 0)).await.unwrap();
    fetched(&eve, fetch(log, 0)).await.unwrap_err();

    let all = readers(&own).await.unwrap();
    let limited = readers(&ann).await.unwrap();
    assert_eq!(
        all.summary(),
        "consumer group `billing` (0 members, lag 2), cursor `export` (lag 1), 1 fetching connection"
    );
    assert_eq!(all.clients[0].principal, "user:ann");
    assert_eq!((limited.fetching, limited.clients.len()), (1, 0));

    own.channels().delete_channel("orders", None).await.unwrap();
    channel(&own, "orders").await;
    assert_eq!(readers(&own).await.unwrap().fetching, 0, "that was another channel");
}

#[tokio::test]
async fn a_filter_finds_a_connection_that_the_list_has_no_space_for() {
    let (_node, own) = TestNode::start_with_broker().await;
    let ann = own.serve_as(Principal::User("ann".to_owned()));
    let open: Vec<_> = (0..=CLIENTS_LISTED_MAX).map(|_| connect(&ann)).collect();
    open.last().unwrap().set_client_id(&"Last".repeat(1_000));

    let all = connections(&own, "").await.unwrap();
    assert_eq!((all.connections.len(), all.total), (CLIENTS_LISTED_MAX, 1_001));
    let found = connections(&own, "lAST").await.unwrap();
    assert_eq!((found.total, found.connections[0].client_id.len()), (1, 128));
    assert!(matches!(connections(&ann, "").await, Err(BrokerError::Denied { .. })));
    drop(open);
    assert_eq!(connections(&own, "").await, Ok(ConnectionList::default()));
}
