//! An operator wants one list of the client connections to all nodes. This module collects that list.
//!
//! The size of an answer is limited. So each node filters its own list, and a filter also finds connections
//! for which an unfiltered answer has no space.

use tidelog_messages::protocol::{
    CLIENTS_LISTED_MAX, ClientConnection, ConnectionFilter, ConnectionList, typed,
};
use tidelog_state::cluster::NodeState;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::NodeId;
use tidelog_wire::lengths::wide;

use super::cache::ANSWER_WITHIN;
use crate::error::{BrokerError, invalid_request, not_ready};
use crate::monitoring::Monitoring;

impl Monitoring<'_> {
    /// Collects the connections from all nodes.
    pub(super) async fn connections(self, filter: ConnectionFilter) -> Result<ConnectionList, BrokerError> {
        let catalogue = self.context.open()?.catalogue();
        let only = filter.node;
        if let Some(node) = only.filter(|node| !members(&catalogue).any(|member| member == *node)) {
            return Err(invalid_request!("node {node} is no member of the cluster: see `tidelog status`"));
        }

        let parts = self.forwarder().ask_all(typed::node_connections(filter), ANSWER_WITHIN).await;
        let mut all = merged(&catalogue, parts);
        all.unanswered.retain(|node| only.is_none_or(|only| only == *node));
        Ok(all)
    }

    /// The connections to this node.
    pub(super) async fn connections_here(
        self,
        mut filter: ConnectionFilter,
    ) -> Result<ConnectionList, BrokerError> {
        let node = self.context.node();
        let open = self.context.open_connections();
        filter.text = filter.text.map(|text| text.to_lowercase());
        // There may be 100,000 connections, which is too much work for a network thread.
        let listing = async move {
            listed(open.iter().map(|one| one.describe(node)).filter(|one| matches(&filter, one)))
        };
        self.context.effects().blocking(listing).await.map_err(|_| not_ready!("the list of connections"))
    }
}

/// The text of `filter` is in lower case.
fn matches(filter: &ConnectionFilter, one: &ClientConnection) -> bool {
    let texts = [one.protocol.name(), &one.principal, &one.address, &one.client_id, &one.software];
    filter.node.is_none_or(|node| node == one.node)
        && filter.principal.as_ref().is_none_or(|principal| *principal == one.principal)
        && filter
            .text
            .as_ref()
            .is_none_or(|wanted| texts.iter().any(|text| text.to_lowercase().contains(wanted)))
}

fn members(catalogue: &Catalogue) -> impl Iterator<Item = NodeId> {
    catalogue.members().filter(|(_, node)| node.state != NodeState::Removed).map(|(id, _)| id)
}

/// The first connections, and the number of all.
pub(super) fn listed(mut all: impl Iterator<Item = ClientConnection>) -> ConnectionList {
    let connections: Vec<_> = all.by_ref().take(CLIENTS_LISTED_MAX).collect();
    ConnectionList { total: wide(connections.len() + all.count()), connections, unanswered: Vec::new() }
}

/// Joins the lists of nodes, and names the members without one.
pub(super) fn merged(catalogue: &Catalogue, parts: Vec<(NodeId, ConnectionList)>) -> ConnectionList {
    let mut all = ConnectionList { unanswered: members(catalogue).collect(), ..ConnectionList::default() };
    for (node, part) in parts {
        all.unanswered.retain(|other| *other != node);
        all.total = all.total.saturating_add(part.total);
        all.connections.extend(part.connections);
    }
    all.connections.sort_by_key(|one| one.since);
    all.connections.truncate(CLIENTS_LISTED_MAX);
    all
}
