//! A node should not get leaderships back while clients cannot find it. This module tracks which nodes have
//! started that recently.
//!
//! A node in Kubernetes gets a new address at each start, and clients get the old address from DNS caches for
//! a while. If the node led in that time, their writes would wait. So the node gets no leadership back until
//! a configured delay has passed.
//!
//! A start counts from the moment at which the catalogue (the cluster's replicated metadata) of this node
//! shows it. The starts in the first catalogue count as old. Otherwise a restarted node that wins an election
//! would keep its raft groups, although it is the node with the new address.
//!
//! Not here: elections, and the transfers of a node that cannot lead. They choose any voter, because a leader
//! with a new address is better than none.

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::NodeId;

#[derive(Default)]
pub(super) struct RecentStarts {
    delay: Duration,
    starts: BTreeMap<NodeId, Start>,
}

/// The last start of a node.
#[derive(Clone, Copy)]
struct Start {
    /// The random number of its process. `None` until the node has registered.
    session: Option<u64>,
    recent_until: Duration,
}

impl RecentStarts {
    pub(super) const fn new(delay: Duration) -> Self {
        Self { delay, starts: BTreeMap::new() }
    }

    /// Notes the starts that `catalogue` shows for the first time.
    pub(super) fn observe(&mut self, catalogue: &Catalogue, now: Duration) {
        let recent_until = if self.starts.is_empty() { now } else { now.saturating_add(self.delay) };
        for (node, member) in catalogue.members() {
            let session = member.record.as_ref().map(|record| record.session);
            if self.starts.get(&node).is_none_or(|known| known.session != session) {
                self.starts.insert(node, Start { session, recent_until });
            }
        }
    }

    pub(super) fn contains(&self, node: NodeId, now: Duration) -> bool {
        self.starts.get(&node).is_some_and(|start| now < start.recent_until)
    }
}
