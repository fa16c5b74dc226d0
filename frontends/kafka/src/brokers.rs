//! The nodes as a Kafka client sees them: with the addresses of the listener that it uses.

use std::collections::BTreeSet;

use tidelog_broker::{Broker, BrokerError, ProposeError};
use tidelog_messages::kafka::{LeaderIdAndEpoch, NodeEndpoint};
use tidelog_messages::protocol::NodeInfo;
use tidelog_wire::address::{Address, Host};
use tidelog_wire::ids::{LogId, NodeId};

use super::connection::Client;
use tidelog_server::config::{ListenerMap, ListenerName};

/// The brokers that a client should use.
pub(super) fn serving(client: &Client, nodes: &[NodeInfo]) -> Vec<NodeEndpoint> {
    let gone = client.broker().cluster().gone_nodes();
    let mut brokers = reachable(nodes, &client.listener.name);
    brokers.retain(|broker| !u64::try_from(broker.node_id).is_ok_and(|id| gone.contains(&NodeId(id))));
    brokers
}

/// The nodes that have this listener, with its addresses. Others cannot be reached the same way.
fn reachable(nodes: &[NodeInfo], listener: &ListenerName) -> Vec<NodeEndpoint> {
    let reachable = nodes.iter().filter_map(|node| {
        let addresses: ListenerMap<Address> = node.kafka.as_deref()?.parse().ok()?;
        let address = addresses.get(listener)?;
        let host = host_of(address);
        let node_id = i32::try_from(node.node.get()).ok()?;
        let port = i32::from(address.port());
        Some(NodeEndpoint { node_id, host, port, rack: node.zone.clone() })
    });
    reachable.collect()
}

/// The host of an address. An IPv6 address has no brackets.
pub(super) fn host_of(address: &Address) -> String {
    match address.host() {
        Host::Ip(ip) => ip.to_string(),
        Host::Name(name) => name.as_str().to_owned(),
    }
}

/// The number of a node in Kafka's protocol. -1 if it is too large for that.
pub(super) fn number_of(node: NodeId) -> i32 {
    i32::try_from(node.get()).unwrap_or(-1)
}

/// The host and port of a node, as the client reaches it.
pub(super) fn address_of(client: &Client, node: NodeId) -> Option<(String, i32)> {
    let nodes = client.broker().cluster().metadata(Some(&[])).ok()?.nodes;
    let id = i32::try_from(node.get()).ok()?;
    let found = reachable(&nodes, &client.listener.name).into_iter().find(|node| node.node_id == id)?;
    Some((found.host, found.port))
}

/// The leader that a client should use after `error`. Newer clients then need no metadata.
///
/// The leader in the error may be of an earlier epoch, because responses wait for those before them.
pub(super) fn leader_hint(broker: &Broker, log: Option<LogId>, error: &BrokerError) -> LeaderIdAndEpoch {
    let hint = |log| {
        let (epoch, leader) = broker.channels().leadership(log)?;
        Some(LeaderIdAndEpoch { leader_id: i32::try_from(leader?.get()).ok()?, leader_epoch: epoch.get() })
    };
    let is_redirected = matches!(error, BrokerError::Propose(ProposeError::NotLeader { .. }));
    log.filter(|_| is_redirected).and_then(hint).unwrap_or_default()
}

/// The addresses of the leaders in `hints`.
pub(super) fn endpoints<'a>(
    client: &Client,
    hints: impl Iterator<Item = &'a LeaderIdAndEpoch>,
) -> Vec<NodeEndpoint> {
    let named: BTreeSet<i32> = hints.map(|hint| hint.leader_id).filter(|leader| *leader >= 0).collect();
    if named.is_empty() {
        return Vec::new();
    }

    let nodes = client.broker().cluster().metadata(Some(&[])).map(|found| found.nodes).unwrap_or_default();
    reachable(&nodes, &client.listener.name)
        .into_iter()
        .filter(|node| named.contains(&node.node_id))
        .collect()
}

/// The node that creates and deletes topics: the leader of the meta group. -1 if unknown.
pub(super) fn controller(broker: &Broker, brokers: &[NodeEndpoint]) -> i32 {
    let leader = broker.meta_leader().and_then(|node| i32::try_from(node.get()).ok());
    leader.filter(|leader| brokers.iter().any(|broker| broker.node_id == *leader)).unwrap_or(-1)
}

#[cfg(test)]
mod tests {
    use tidelog_broker::ChannelRef;
    use tidelog_broker::test_node::{GROUP, LIMITS, TestNode};
    use tidelog_messages::access::Operation;
    use tidelog_messages::protocol::NewChannel;

    use super::*;

    /// Story: a refusal waited behind other responses, and its node became the leader again. The hint had the
    /// old leader with the new epoch. librdkafka 2.16.2 then kept sending to the old leader.
    #[tokio::test]
    async fn a_late_refusal_names_the_leader_of_its_epoch() {
        let node = TestNode::start().await;
        let broker = node.broker(LIMITS);
        let new =
            NewChannel { name: "orders".to_owned(), partitions: 1, replicas: None, segment_bytes: None };
        broker.channels().create_channel(new).await.unwrap();

        let log = broker.channels().find_log(ChannelRef::Name("orders"), 0, Operation::Write).unwrap();
        let late = ProposeError::NotLeader { group: GROUP, leader: NodeId(7) }.into();
        let hint = leader_hint(&broker, Some(log), &late);
        assert_eq!(u64::try_from(hint.leader_id).ok(), Some(broker.node().get()));
        assert_eq!(hint.leader_epoch, broker.channels().leader_epoch(log).unwrap().get());
    }
}
