//! Clients must be sent to nodes that work, even if this node cannot reach them. So each node learns from its
//! peers which nodes serve clients, and which nodes lead.
//!
//! A lost connection proves little: the other node may be dead, the link may be dead, or this node may be cut
//! off. So once a second a node asks each connected peer for its view:
//! 1. The nodes that serve: the peer and its connected members, without the nodes that cannot confirm that
//!    their copy of the cluster's metadata (the catalogue) is current, and so are *cut off*
//!    (`super::confirmation`).
//! 2. The leaders of the raft groups whose leader the asking node does not know.
//! 3. The groups that the peer leads, with their terms, unless the asking node has a replica of every group.
//! 4. The links of the peer that are not good (`super::link_quality`), and the groups with records that it
//!    cannot read.
//!
//! A node is **absent** if neither this node nor a peer finds that it serves. It is **gone** if it was absent
//! for [`GONE`], and this node has confirmed its catalogue after that. A node that is cut off confirms
//! nothing, so it never concludes that the other nodes are gone.
//!
//! Views are hints for clients and for the choice of a leader. They never decide whether an entry is
//! committed. But if the operator has set a time for rebuilds, the replicas of a node that stays gone for
//! that time are rebuilt on other nodes (`super::balancing`).
//!
//! Each round also measures the round trips that election timeouts follow, even while all groups are idle and
//! send no heartbeats.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use tidelog_consensus::core::{Delay, GroupStatus, Input, Role};
use tidelog_messages::protocol::LinkReport;
use tidelog_state::cluster::WantedRole;
use tidelog_wire::ids::{GroupId, NodeId, Term};

use super::confirmation::Confirmation;
use super::link_quality::Grade;
use super::member_state::{GONE, LISTED_MAX, LedGroups, View};
use super::question::Question;
use crate::runtime::handle::NodeHandle;
use crate::runtime::threads::raft_thread::whole_ticks;

/// Time between two questions.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long a node waits for the views of its peers.
const ANSWER_MAX: Duration = Duration::from_secs(1);
impl NodeHandle {
    /// The nodes that serve clients, as far as this node and its peers know.
    #[must_use]
    pub fn serving_nodes(&self) -> BTreeSet<NodeId> {
        let mut serving = self.serving_neighbours();
        let connected = self.connected_peers();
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
            let serving = self.serving_nodes();
            let statuses = self.group_status();
            let leads = |node| statuses.iter().any(|status| status.leader == Some(node));
            gone.retain(|node| !serving.contains(node) && !leads(*node));
        }
        gone
    }

    /// The absent members, and for how long this node has found them absent.
    #[must_use]
    pub fn absences(&self) -> Vec<(NodeId, Duration)> {
        let now = self.shared.clock.now();
        let known = self.shared.peer_views.known();
        known.absent.iter().map(|(node, (_, since))| (*node, now.saturating_sub(*since))).collect()
    }

    /// The node that leads `group`, according to this node's replica or else to a peer. The link to
    /// that node may be dead while clients reach it.
    #[must_use]
    pub fn reported_leader(&self, group: GroupId) -> Option<NodeId> {
        self.leader(group).or_else(|| self.shared.peer_views.leader(group).map(|(_, leader)| leader))
    }

    /// The term and the leader of a group without a replica on this node, as that leader has told them about a second ago.
    #[must_use]
    pub fn remote_leader(&self, group: GroupId) -> Option<(Term, NodeId)> {
        let told = self.shared.peer_views.known().leaders.get(&group).copied();
        told.filter(|_| self.status(group).is_none())
    }

    /// The answer to [`Question::LedGroups`].
    pub(super) fn led_terms(&self) -> LedGroups {
        let statuses = self.group_status();
        let led = statuses.iter().filter(|status| status.role == Role::Leader).take(LISTED_MAX);
        LedGroups { terms: led.map(|status| (status.group, status.term)).collect() }
    }

    /// Asks the peers which groups they lead.
    async fn ask_for_leaders(&self) {
        let catalogue = self.catalogue();
        let mut leaders = BTreeMap::new();
        let lacks_replica = catalogue.groups().any(|(group, _)| self.status(group).is_none());
        if lacks_replica {
            let asked = self.ask_peers(Question::LedGroups, |peer, led: LedGroups| {
                for (group, term) in led.terms {
                    let newest = leaders.entry(group).or_insert((term, peer));
                    *newest = (term, peer).max(*newest);
                }
                None::<()>
            });
            self.shared.executor.timeout(ANSWER_MAX, asked).await.unwrap_or_default();
        }
        self.shared.peer_views.known().leaders = leaders;
    }

    /// The node that should lead the group instead of this one, because this one is cut off. Without a
    /// voter that serves, a transfer would gain nothing.
    pub(super) fn serving_successor(&self, status: &GroupStatus) -> Option<NodeId> {
        let shared = &self.shared;
        let able = status.peers.iter().filter(|peer| peer.active && peer.caught_up && !peer.learner);
        able.map(|peer| peer.node)
            .find(|node| shared.peer_views.serves(*node) == Some(true) && !shared.full_disks.is_full(*node))
    }

    /// Whether `node` would give the leadership of the group away again: it is cut off, or its disk is full while a
    /// majority has space.
    pub(super) fn would_hand_back(&self, node: NodeId, status: &GroupStatus) -> bool {
        self.shared.peer_views.serves(node) == Some(false)
            || self.shared.full_disks.must_transfer(node, &status.members)
    }

    /// Whether the links of `node` are a reason for `leader` to keep the group.
    #[must_use]
    pub fn has_worse_links(&self, node: NodeId, leader: NodeId, group: GroupId) -> bool {
        self.grade(node, group) > self.grade(leader, group)
    }

    /// Whether this leader has bad links, and the voter on `node` has good ones.
    pub(super) fn has_much_better_links(&self, node: NodeId, group: GroupId) -> bool {
        let has_told = self.shared.peer_views.serves(node) == Some(true);
        has_told
            && self.grade(self.identity().node, group) == Grade::Bad
            && self.grade(node, group) == Grade::Good
    }

    fn grade(&self, node: NodeId, group: GroupId) -> Grade {
        let catalogue = self.catalogue();
        let replicas = catalogue.group(group).into_iter().flat_map(|placement| placement.wanted());
        let voters = replicas.filter(|(_, replica)| replica.want == WantedRole::Voter);
        let voters: Vec<NodeId> = voters.map(|(_, replica)| replica.node).collect();
        self.shared.peer_views.grade(node, &voters)
    }

    /// Whether any link is known not to be good.
    pub(super) fn knows_poor_links(&self) -> bool {
        self.shared.peer_views.known().poor_links.values().any(|links| !links.is_empty())
    }

    /// Loss and round trip of the links to the other members. A link has no report in its first 12 s.
    #[must_use]
    pub fn links(&self) -> Vec<LinkReport> {
        self.shared.peer_views.known().meter.reports()
    }

    /// Samples the links of this node, and notes what the peers have told about theirs. A peer behind a bad link often
    /// misses a round, so its last answer counts while it is connected.
    fn grade_links(&self) {
        let counts = self.transport().map(|transport| transport.links()).unwrap_or_default();
        let catalogue = self.catalogue();
        let connected = self.connected_peers();
        let here = self.identity().node;
        let known = &mut *self.shared.peer_views.known();
        known.meter.add_round(&counts);
        known.poor_links.retain(|node, _| connected.contains(node));
        known.poor_links.extend(known.views.iter().map(|(peer, view)| (*peer, view.poor_links.clone())));

        let mut own = known.meter.poor_links();
        // Other rules handle dead links alone. But a lossy link may be the only one that is left.
        if !own.is_empty() {
            let others = catalogue.nodes().map(|record| record.node).filter(|node| *node != here);
            own.extend(others.filter(|node| !connected.contains(node)).map(|node| (node, Grade::Bad)));
        }
        known.poor_links.insert(here, own);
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
    pub(super) fn view_for(&self, asking: NodeId, groups: BTreeSet<GroupId>) -> View {
        let serving: BTreeSet<NodeId> = self.serving_neighbours().into_iter().take(LISTED_MAX).collect();
        let leaders = groups.into_iter().filter_map(|group| Some((group, self.leader(group)?)));
        let leaders = leaders.filter(|(_, leader)| *leader != asking && serving.contains(leader)).collect();
        let own = self.shared.peer_views.known().poor_links.get(&self.identity().node).cloned();
        let poor_links = own.into_iter().flatten().take(LISTED_MAX).collect();
        let unreadable = self.shared.peer_views.known().unreadable.iter().copied().take(LISTED_MAX).collect();
        View { serving, leaders, poor_links, unreadable }
    }

    /// Tells the core how long each connected peer takes for an empty echo. Like a heartbeat, that waits behind no append.
    async fn measure_round_trips(&self, tick: Duration) {
        let Some(transport) = self.transport() else { return };
        let began = self.shared.clock.now();
        let round_trips = self.connected_peers().into_iter().map(|node| async move {
            // An echo that does not return has taken at least this long.
            drop(transport.echo(node, &[], ANSWER_MAX).await);
            let ticks = whole_ticks(self.shared.clock.now().saturating_sub(began), tick);
            if ticks > 0 {
                self.push_input(Input::Delayed(Delay::RoundTrip { node, ticks }));
            }
        });
        join_all(round_trips).await;
    }

    /// Asks the peers for their views, for ever.
    pub(in crate::runtime) async fn exchange_views(self, tick: Duration) {
        loop {
            let statuses = self.group_status();
            let unled = statuses.iter().filter(|status| status.leader.is_none()).take(LISTED_MAX);
            let question = Question::View(unled.map(|status| status.group).collect());
            let mut views = BTreeMap::new();
            let asked = self.ask_peers(question, |peer, view| {
                views.insert(peer, view);
                None::<()>
            });

            // The peers that did not answer in time have no view.
            let asked = self.shared.executor.timeout(ANSWER_MAX, asked);
            let (answered, (), ()) =
                tokio::join!(asked, self.ask_for_leaders(), self.measure_round_trips(tick));
            answered.unwrap_or_default();
            self.shared.peer_views.known().views = views;
            self.note_absences();
            self.grade_links();
            self.shared.executor.sleep(INTERVAL).await;
        }
    }

    fn note_absences(&self) {
        let catalogue = self.catalogue();
        let serving = self.serving_nodes();
        let now = self.shared.clock.now();
        let others = catalogue.nodes().filter(|record| record.node != self.identity().node);
        let mut known = self.shared.peer_views.known();
        let absent = others.filter(|record| !serving.contains(&record.node)).map(|record| {
            let before = known.absent.get(&record.node).filter(|(start, _)| *start == record.boot_epoch);
            (record.node, before.copied().unwrap_or((record.boot_epoch, now)))
        });
        known.absent = absent.collect();
    }
}

#[cfg(test)]
mod tests {
    use tidelog_consensus::transport::ANSWER_BYTES_MAX;
    use tidelog_wire::fields::Field;

    use super::*;

    #[test]
    fn the_largest_view_fits_into_an_answer_and_damaged_ones_are_refused() {
        let numbers = || (0..).take(LISTED_MAX);
        let leaders = numbers().map(|number| (GroupId(number), NodeId(7))).collect();
        let poor_links = numbers().map(|number| (NodeId(number), Grade::Bad)).collect();
        let view = View {
            serving: numbers().map(NodeId).collect(),
            leaders,
            poor_links,
            unreadable: numbers().map(GroupId).collect(),
        };

        let bytes = view.to_bytes();
        assert!(bytes.len() <= ANSWER_BYTES_MAX, "{}", bytes.len());
        assert_eq!(View::from_bytes(&bytes), Ok(view));
        assert!(View::from_bytes(&bytes[..bytes.len() - 1]).is_err());
        assert!(View::from_bytes(&[&bytes[..], &[0]].concat()).is_err());
    }
}
