//! Which nodes serve clients, and which lead, also beyond a dead link.
//!
//! A lost connection proves little: the other node may be dead, the link may be dead, or this node
//! may be cut off. So once a second a node asks each connected peer for its view:
//! 1. The nodes that serve: the peer and its connected members, without those that are cut off
//!    (`super::confirmation`).
//! 2. The leaders of the groups for which the asking node knows none.
//!
//! A node is **absent** if neither this node nor a peer finds that it serves. It is **gone** if it
//! was absent for [`GONE`], and this node has confirmed its catalogue after that. A node that is cut
//! off confirms nothing, so it never takes the others for gone.
//!
//! The answer is a set of node ids, then a map from group ids to node ids (`tidelog_wire::fields`).
//! Views are hints for clients and for the choice of a leader. No decision about data uses them.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use tidelog_wire::fields::{FieldReader, FieldWriter};
use tidelog_wire::ids::{BootEpoch, GroupId, NodeId};

use super::confirmation::{Confirmation, RECENT};
use super::meta_requests::Question;
use crate::core::GroupStatus;
use crate::runtime::handle::NodeHandle;

/// Time between two questions.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long a node waits for the views of its peers.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// An absent node is gone after this time. A restart is usually faster.
const GONE: Duration = Duration::from_secs(5);
/// Most nodes, and most groups, in a view. So it fits into the answer to an RPC.
pub(super) const LISTED_MAX: usize = 2_048;

/// What one peer has told.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct View {
    serving: BTreeSet<NodeId>,
    leaders: BTreeMap<GroupId, NodeId>,
}

impl View {
    fn encode(&self) -> Bytes {
        let mut out = FieldWriter::new();
        out.set(&self.serving, LISTED_MAX).map(&self.leaders, LISTED_MAX);
        out.into_bytes().into()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut from = FieldReader::new(bytes);
        let serving = from.set("serving", LISTED_MAX).ok()?;
        let leaders = from.map("leaders", LISTED_MAX).ok()?;
        from.end().ok().map(|()| Self { serving, leaders })
    }
}

/// What a node knows about the others.
#[derive(Debug, Default)]
pub(in crate::runtime) struct PeerViews(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    /// The answers to the last question.
    views: BTreeMap<NodeId, View>,
    /// Which start of each node is absent, and since when.
    absent: BTreeMap<NodeId, (BootEpoch, Duration)>,
}

impl PeerViews {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether `node` has told that it serves. `None` if it did not answer the last question.
    pub(super) fn serves(&self, node: NodeId) -> Option<bool> {
        self.known().views.get(&node).map(|view| view.serving.contains(&node))
    }

    /// A peer that knows the leader of `group`, and that leader.
    pub(super) fn leader(&self, group: GroupId) -> Option<(NodeId, NodeId)> {
        self.known().views.iter().find_map(|(peer, view)| Some((*peer, *view.leaders.get(&group)?)))
    }
}

impl NodeHandle {
    /// The nodes that serve clients, as far as this node and its peers know.
    #[must_use]
    pub fn serving_nodes(&self) -> BTreeSet<NodeId> {
        let (mut serving, connected) = (self.serving_neighbours(), self.connected_peers());
        let known = self.shared.peer_views.known();
        let told = known.views.iter().filter(|(peer, _)| connected.contains(peer));
        let distant = told.flat_map(|(_, view)| &view.serving);
        serving.extend(distant.filter(|node| **node != self.identity().node && !connected.contains(node)));
        serving
    }

    /// The nodes that clients should not use, because they are down or cut off. Empty rather than
    /// wrong: a node that is cut off itself adds none. A node that leads a group is never gone.
    #[must_use]
    pub fn gone_nodes(&self) -> BTreeSet<NodeId> {
        let (catalogue, Some(confirmed)) = (self.catalogue(), self.shared.confirmed.at()) else {
            return BTreeSet::new();
        };
        let absent = self.shared.peer_views.known().absent.clone();
        let gone = absent.into_iter().filter(|(node, (start, since))| {
            let is_same_start = catalogue.node(*node).is_some_and(|record| record.boot_epoch == *start);
            is_same_start && confirmed.saturating_sub(*since) >= GONE
        });
        let mut gone: BTreeSet<NodeId> = gone.map(|(node, _)| node).collect();
        if !gone.is_empty() {
            let (serving, statuses) = (self.serving_nodes(), self.group_status());
            let leads = |node| statuses.iter().any(|status| status.leader == Some(node));
            gone.retain(|node| !serving.contains(node) && !leads(*node));
        }
        gone
    }

    /// The node that leads `group`, according to this node's replica or else to a peer. The link to
    /// that node may be dead while clients reach it.
    #[must_use]
    pub fn reported_leader(&self, group: GroupId) -> Option<NodeId> {
        self.leader(group).or_else(|| self.shared.peer_views.leader(group).map(|(_, leader)| leader))
    }

    /// The node that should lead the group instead of this one, because this one is cut off. Without a
    /// voter that serves, a transfer would gain nothing.
    pub(super) fn serving_successor(&self, status: &GroupStatus) -> Option<NodeId> {
        let shared = &self.shared;
        if !shared.confirmed.gives_up_leadership() {
            return None;
        }
        let able = status.peers.iter().filter(|peer| peer.active && peer.caught_up && !peer.learner);
        able.map(|peer| peer.node)
            .find(|node| shared.peer_views.serves(*node) == Some(true) && !shared.full_disks.is_full(*node))
    }

    pub(super) fn connected_peers(&self) -> BTreeSet<NodeId> {
        let peers = self.transport().into_iter().flat_map(|transport| transport.connected());
        peers.map(|hello| hello.node).collect()
    }

    /// This node and the connected members, without those that are cut off.
    fn serving_neighbours(&self) -> BTreeSet<NodeId> {
        let mut serving = self.connected_peers();
        serving.retain(|node| self.shared.peer_views.serves(*node) != Some(false));
        if self.confirmation() != Confirmation::Missing {
            serving.insert(self.identity().node);
        }
        serving
    }

    /// The answer to [`Question::View`] of the node `asking`.
    pub(super) fn tell_view(&self, asking: NodeId, groups: BTreeSet<GroupId>) -> Bytes {
        let serving: BTreeSet<NodeId> = self.serving_neighbours().into_iter().take(LISTED_MAX).collect();
        let leaders = groups.into_iter().filter_map(|group| Some((group, self.leader(group)?)));
        let leaders = leaders.filter(|(_, leader)| *leader != asking && serving.contains(leader)).collect();
        View { serving, leaders }.encode()
    }

    /// Call it before the node records a confirmation of the time `at`. If the previous one is old, this
    /// node may have been the one that was away. Then the absences since prove nothing.
    pub(super) fn restart_absences_after_gap(&self, at: Duration) {
        let before = self.shared.confirmed.at().unwrap_or_default();
        if at.saturating_sub(before) >= RECENT {
            let mut known = self.shared.peer_views.known();
            known.absent.retain(|_, (_, since)| before.saturating_sub(*since) >= GONE);
        }
    }

    /// Asks the peers for their views, for ever.
    pub(super) async fn keep_views(&self) {
        loop {
            let statuses = self.group_status();
            let unled = statuses.iter().filter(|status| status.leader.is_none()).take(LISTED_MAX);
            let question = Question::View(unled.map(|status| status.group).collect());
            let mut views = BTreeMap::new();
            let asked = self.ask_peers(question, |peer, answer| {
                views.extend(View::decode(answer).map(|view| (peer, view)));
                None::<()>
            });
            // The peers that did not answer in time have no view.
            self.shared.executor.timeout(ANSWER_MAX, asked).await.unwrap_or_default();
            self.shared.peer_views.known().views = views;
            self.note_absences();
            self.shared.executor.sleep(INTERVAL).await;
        }
    }

    fn note_absences(&self) {
        let (catalogue, serving, now) = (self.catalogue(), self.serving_nodes(), self.shared.clock.now());
        let others = catalogue.nodes().filter(|record| record.node != self.identity().node);
        let mut known = self.shared.peer_views.known();
        let absent = others.filter(|record| !serving.contains(&record.node)).map(|record| {
            let before = known.absent.get(&record.node).filter(|(start, _)| *start == record.boot_epoch);
            (record.node, before.copied().unwrap_or((record.boot_epoch, now)))
        });
        known.absent = absent.collect();
    }

    /// Asks all connected members at once, and passes each answer to `take` until that returns
    /// something. Starts no tasks, so nothing holds the node after the caller has stopped waiting.
    pub(super) async fn ask_peers<T>(
        &self,
        question: Question,
        mut take: impl FnMut(NodeId, &[u8]) -> Option<T>,
    ) -> Option<T> {
        let (transport, question) = (self.transport()?, question.encode());
        let peers = self.connected_peers().into_iter();
        let mut open: Vec<_> = peers.map(|peer| (peer, transport.ask(peer, question.clone()))).collect();
        poll_fn(|context| {
            let mut found = None;
            open.retain_mut(|(peer, asked)| {
                let Poll::Ready(answer) = asked.as_mut().poll(context) else { return true };
                found = found.take().or_else(|| take(*peer, &answer.ok()?));
                false
            });
            if found.is_some() || open.is_empty() { Poll::Ready(found) } else { Poll::Pending }
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::ANSWER_BYTES_MAX;

    #[test]
    fn the_largest_view_fits_into_an_answer_and_damaged_ones_are_refused() {
        let numbers = || (0..).take(LISTED_MAX);
        let leaders = numbers().map(|number| (GroupId(number), NodeId(7))).collect();
        let view = View { serving: numbers().map(NodeId).collect(), leaders };
        let bytes = view.encode();
        assert!(bytes.len() <= ANSWER_BYTES_MAX, "{}", bytes.len());
        assert_eq!(View::decode(&bytes), Some(view));
        assert_eq!(View::decode(&bytes[..bytes.len() - 1]), None);
        assert_eq!(View::decode(&[&bytes[..], &[0]].concat()), None);
    }
}
