//! Chooses the node from which the fetch of a snapshot requests the next bytes.
//!
//! The node that offered a snapshot may fail, or may have a damaged segment. But segments are byte-identical on
//! all replicas that have compacted them equally far. So other nodes can send them too, and the fetch verifies
//! the result against the snapshot's list of files.
//!
//! A fetch asks the node that offered the snapshot first. If a node sends nothing, the fetch asks the next
//! node. If a node's bytes were invalid, the fetch avoids that node while there is another node. Once the valid
//! first part of the file has grown, the fetch may ask that node again, because its damage was in an earlier
//! place.

use std::collections::BTreeSet;

use tidelog_wire::ids::NodeId;

/// The nodes that may be asked, and their recent results.
#[derive(Debug)]
pub(super) struct Sources {
    /// Never empty. The first one sent the metadata.
    nodes: Vec<NodeId>,
    /// Index of the current node.
    turn: usize,
    /// Number of consecutive requests without a byte.
    empty_requests: u32,
    /// Nodes that sent bytes of the current file.
    senders: BTreeSet<NodeId>,
    /// Nodes that sent bytes of the current file when it was invalid, since its valid first part has
    /// last grown.
    invalid_senders: BTreeSet<NodeId>,
    /// How often the current file was invalid since then.
    failures: usize,
}

impl Sources {
    pub(super) fn new(first: NodeId) -> Self {
        Self {
            nodes: vec![first],
            turn: 0,
            empty_requests: 0,
            senders: BTreeSet::new(),
            invalid_senders: BTreeSet::new(),
            failures: 0,
        }
    }

    /// Sets the other nodes. The current node stays the same if it is still among them.
    pub(super) fn set_others(&mut self, others: &[NodeId]) {
        let first = self.first();
        let now = self.now();
        let others: BTreeSet<_> = others.iter().copied().filter(|node| *node != first).collect();
        self.nodes = std::iter::once(first).chain(others).collect();
        self.turn = self.nodes.iter().position(|node| *node == now).unwrap_or(0);
    }

    fn first(&self) -> NodeId {
        self.nodes.first().copied().unwrap_or(NodeId(0))
    }

    /// The node to ask.
    pub(super) fn now(&self) -> NodeId {
        debug_assert!(self.turn < self.nodes.len(), "the current node is among the nodes that may be asked");
        self.nodes.get(self.turn).copied().unwrap_or_else(|| self.first())
    }

    /// Number of consecutive rounds over all nodes without a byte.
    pub(super) fn rounds(&self) -> u32 {
        self.empty_requests / u32::try_from(self.nodes.len()).unwrap_or(u32::MAX).max(1)
    }

    /// The current node sent bytes.
    pub(super) fn sent_bytes(&mut self) {
        self.empty_requests = 0;
        let now = self.now();
        self.senders.insert(now);
    }

    /// The current node sent nothing. Selects the next one. After a whole round, the nodes that sent invalid
    /// bytes are asked again: perhaps only our own first part was invalid, and the others do not have the file.
    pub(super) fn sent_nothing(&mut self) {
        self.empty_requests = self.empty_requests.saturating_add(1);
        if self.rounds() > 0 {
            self.invalid_senders.clear();
        }
        self.select_next();
    }

    /// Starts a new file.
    pub(super) fn next_file(&mut self) {
        self.senders.clear();
        self.invalid_senders.clear();
        self.failures = 0;
    }

    /// The current file was invalid. `has_grown` says whether its valid first part is longer than ever
    /// before. Returns how often the file was invalid since it has last grown, or `None` if the limit is
    /// reached.
    pub(super) fn was_invalid(&mut self, has_grown: bool) -> Option<usize> {
        if has_grown {
            self.invalid_senders.clear();
            self.failures = 0;
        }
        self.invalid_senders.append(&mut self.senders);
        self.failures = self.failures.saturating_add(1);
        self.select_next();
        // Once from each node, and once more in case our own first part was invalid.
        (self.failures <= self.nodes.len().saturating_add(1)).then_some(self.failures)
    }

    /// Selects the next node that sent no invalid bytes of this file. If there is none, selects the
    /// next node.
    fn select_next(&mut self) {
        let count = self.nodes.len().max(1);
        let after = |step: usize| self.turn.saturating_add(step) % count;
        let good = (1..=count)
            .map(after)
            .find(|at| self.nodes.get(*at).is_some_and(|node| !self.invalid_senders.contains(node)));
        self.turn = good.unwrap_or_else(|| after(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> Sources {
        let mut sources = Sources::new(NodeId(2));
        sources.set_others(&[NodeId(0), NodeId(1), NodeId(2)]);
        sources
    }

    #[test]
    fn after_a_request_without_a_byte_the_next_node_is_asked() {
        let mut sources = three();
        let mut asked = Vec::new();
        for _ in 0..4 {
            asked.push((sources.now().get(), sources.rounds()));
            sources.sent_nothing();
        }
        assert_eq!(asked, [(2, 0), (0, 0), (1, 0), (2, 1)]);
        sources.sent_bytes();
        assert_eq!((sources.now(), sources.rounds()), (NodeId(0), 0), "it stays the current node");
    }

    #[test]
    fn a_node_that_sent_invalid_bytes_is_skipped_for_that_file() {
        let mut sources = three();
        sources.sent_bytes();
        assert_eq!(sources.was_invalid(true), Some(1));
        sources.sent_nothing();
        sources.sent_nothing();
        assert_eq!(sources.now(), NodeId(0), "2 is not asked again while there are others");

        sources.next_file();
        sources.sent_nothing();
        sources.sent_nothing();
        assert_eq!(sources.now(), NodeId(2));
    }

    /// Our own first part had been invalid, so the rest did not fit. Only the node that was blamed for it had
    /// this file, and it was never asked again.
    #[test]
    fn a_node_that_sent_invalid_bytes_is_asked_again_if_no_other_has_the_file() {
        let mut sources = Sources::new(NodeId(2));
        sources.set_others(&[NodeId(0)]);
        sources.sent_bytes();
        assert_eq!(sources.was_invalid(true), Some(1));

        let mut asked = Vec::new();
        while sources.rounds() < 2 {
            asked.push(sources.now().get());
            sources.sent_nothing();
        }
        assert_eq!(asked, [0, 0, 2, 0]);
    }

    #[test]
    fn a_file_is_requested_once_from_each_node_and_once_more() {
        let mut sources = three();
        let tries = (0..10).take_while(|_| sources.was_invalid(false).is_some()).count();
        assert_eq!(tries, 4);
    }

    #[test]
    fn a_removed_node_is_not_asked_any_more() {
        let mut sources = three();
        sources.sent_nothing();
        sources.set_others(&[NodeId(1)]);
        assert_eq!(sources.now(), NodeId(2));
    }
}
