//! Background tasks find out how a node stands in its cluster, and requests need the results at once. This
//! file has the stored results: when the catalogue (the cluster's replicated metadata) was last confirmed to
//! be current, which nodes and leaders the peers see, the loads of the cluster, and whether the replicas of
//! this node have caught up. The handle of the node owns all of them.
//!
//! Not here: how the node finds that out (`super::confirmation`, `super::peer_views`, `super::readiness`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tidelog_consensus::transport::BoxFuture;
use tidelog_wire::encode_struct;
use tidelog_wire::ids::{BootEpoch, GroupId, NodeId, Term};

use super::link_quality::{Grade, LinkMeter};
use super::load_meter::LoadMeter;
use crate::placement::{Loads, ReplicaReadiness};

/// A confirmation is recent for this time.
pub(super) const RECENT: Duration = Duration::from_secs(2);
/// An absent node is gone after this time. A restart is usually faster.
pub(super) const GONE: Duration = Duration::from_secs(5);
/// Most nodes, and most groups, in a view. So it fits into the answer to an RPC.
pub(super) const LISTED_MAX: usize = 2_048;

/// Answers the requests that the brokers of other members send to the broker of this node.
pub type BrokerService = dyn Fn(Bytes) -> BoxFuture<'static, Bytes> + Send + Sync;

/// The last confirmation of a node.
#[derive(Debug, Default)]
pub(in crate::runtime) struct LastConfirmation {
    /// Its time on the node's clock in microseconds, plus one. 0 before the first one.
    at: AtomicU64,
}

impl LastConfirmation {
    /// The catalogue has all changes from before this time.
    pub(in crate::runtime) fn at(&self) -> Option<Duration> {
        self.at.load(Ordering::Acquire).checked_sub(1).map(Duration::from_micros)
    }

    pub(super) fn raise(&self, at: Duration) {
        let micros = u64::try_from(at.as_micros()).unwrap_or(u64::MAX);
        self.at.fetch_max(micros.saturating_add(1), Ordering::AcqRel);
    }
}

/// What one peer has told.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct View {
    pub(super) serving: BTreeSet<NodeId>,
    pub(super) leaders: BTreeMap<GroupId, NodeId>,
    /// Its links that are not good.
    pub(super) poor_links: BTreeMap<NodeId, Grade>,
    /// The groups with records that it cannot read.
    pub(super) unreadable: BTreeSet<GroupId>,
}

encode_struct!(View { serving: set LISTED_MAX, leaders: map LISTED_MAX, poor_links: map LISTED_MAX, unreadable: set LISTED_MAX });

/// The groups that a peer leads.
#[derive(Debug)]
pub(super) struct LedGroups {
    pub(super) terms: BTreeMap<GroupId, Term>,
}

encode_struct!(LedGroups { terms: map LISTED_MAX });

/// What a node knows about the others.
#[derive(Debug, Default)]
pub(in crate::runtime) struct PeerViews(Mutex<LastViews>);

#[derive(Debug, Default)]
pub(super) struct LastViews {
    /// The answers to the last question.
    pub(super) views: BTreeMap<NodeId, View>,
    /// The newest term of each group in the last [`LedGroups`], and its leader.
    pub(super) leaders: BTreeMap<GroupId, (Term, NodeId)>,
    /// Which start of each node is absent, and since when.
    pub(super) absent: BTreeMap<NodeId, (BootEpoch, Duration)>,
    /// The groups with records that this node cannot read.
    pub(super) unreadable: BTreeSet<GroupId>,
    pub(super) meter: LinkMeter,
    /// The links that are not good: for this node and for each peer, by their last view.
    pub(super) poor_links: BTreeMap<NodeId, BTreeMap<NodeId, Grade>>,
}

impl PeerViews {
    pub(super) fn known(&self) -> MutexGuard<'_, LastViews> {
        self.0.lock()
    }

    /// Whether `node` has told that it serves. `None` if it did not answer the last question.
    pub(super) fn serves(&self, node: NodeId) -> Option<bool> {
        self.known().views.get(&node).map(|view| view.serving.contains(&node))
    }

    /// Whether `node` has told that it knows no unreadable record of the group. `None` if it did not answer the last question.
    pub(super) fn is_intact(&self, node: NodeId, group: GroupId) -> Option<bool> {
        self.known().views.get(&node).map(|view| !view.unreadable.contains(&group))
    }

    /// The grade of the voter on `node`. A link has the worse grade of its two directions.
    pub(super) fn grade(&self, node: NodeId, voters: &[NodeId]) -> Grade {
        let known = self.known();
        let direction = |from, to| known.poor_links.get(&from).and_then(|links| links.get(&to)).copied();
        let link = |other| {
            // A node whose links are all good does not list its dead ones.
            let dead = known.absent.contains_key(&other).then_some(Grade::Bad);
            direction(node, other).max(direction(other, node)).max(dead).unwrap_or(Grade::Good)
        };
        Grade::of_voter(node, voters, link)
    }

    /// A peer that knows the leader of `group`, and that leader.
    pub(super) fn leader(&self, group: GroupId) -> Option<(NodeId, NodeId)> {
        self.known().views.iter().find_map(|(peer, view)| Some((*peer, *view.leaders.get(&group)?)))
    }

    /// Call it before the node records a confirmation of the time `at`. If the one `before` is old, this
    /// node may have been the one that was away. Then the absences since prove nothing.
    pub(super) fn restart_absences_after_gap(&self, before: Duration, at: Duration) {
        if at.saturating_sub(before) >= RECENT {
            self.known().absent.retain(|_, (_, since)| before.saturating_sub(*since) >= GONE);
        }
    }
}

/// What a node knows about loads.
#[derive(Debug, Default)]
pub(in crate::runtime) struct LoadState {
    pub(super) meter: Arc<tokio::sync::Mutex<LoadMeter>>,
    /// The loads of the cluster, while this node leads the meta group.
    pub(super) known: Mutex<Arc<Loads>>,
    /// Only one dry run computes at a time.
    pub(super) dry_run: Arc<tokio::sync::Mutex<()>>,
    pub(super) free_bytes_min: u64,
}

impl LoadState {
    pub(in crate::runtime) fn new(free_bytes_min: u64) -> Self {
        Self { free_bytes_min, ..Self::default() }
    }
}

/// Whether a node is ready, and what it waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readiness {
    /// The catalogue lists this start of the node, each intended replica counts, and the node is not cut
    /// off.
    pub ready: bool,
    /// Whether the catalogue lists this start of the node, so that clients can find it.
    pub registered: bool,
    /// The intended replicas of the node, by group, and what each lacks.
    pub replicas: Vec<ReplicaReadiness>,
    /// Halted replicas, each with the error code and the next step.
    pub halted: Vec<(GroupId, String)>,
}

/// The newest result, and the time at which its check began.
pub(in crate::runtime) type LastReadiness = tokio::sync::Mutex<Option<(Duration, Readiness)>>;
