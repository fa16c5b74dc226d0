//! The connections between the nodes, with faults.
//!
//! 1. Two running nodes are connected while both directions between them work. Each judges by the
//!    rules of the real transport whether the other is a member or a guest, when they connect and
//!    whenever its catalogue changes.
//! 2. Messages between members get lost, arrive twice, and overtake each other. The real transport
//!    keeps their order; nodes must not depend on that.
//! 3. A connection ends if its nodes do not hear from each other for a second, or if one of them
//!    starts again.
//! 4. RPCs and transfers of snapshots use the same links. They run in the process that serves them,
//!    and end with it.
//! 5. A link may have a limited bandwidth, which its streams share as those of the real transport do (`wire`).
//!
//! Not here: the byte format of connections, and which faults occur ([`crate::faults`]).

mod calls;
mod messages;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tidelog_consensus::transport::{
    Connector, Directory, Identity, LinkFacts, Network, NodeStart, Receivers, TransportError, judge,
};
use tidelog_node::runtime::Executor;
use tidelog_wire::ids::NodeId;

use super::processes::Process;
use crate::chance::Chance;
use crate::node::Report;
use crate::schedule::Micros;
use crate::settings::NetworkSettings;
use wire::Wire;

/// A connection without contact for this time is lost.
const SILENCE_MICROS: u64 = 1_000_000;

/// All nodes that run, and the links between them.
pub struct Links {
    state: Mutex<State>,
}

struct State {
    chance: Chance,
    settings: NetworkSettings,
    ends: BTreeMap<NodeId, End>,
    /// The connections, with the lower node id first.
    connections: BTreeMap<(NodeId, NodeId), Connection>,
    serial: u64,
    /// The number of the last RPC or transfer.
    calls: u64,
    /// The directions that are cut: sender and receiver.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// Set once the network is repaired. Then no message is lost or delayed for long.
    calm: bool,
    /// Whether nodes report each accepted message with the process that sent it.
    is_watched: bool,
    counts: Counts,
}

/// What the network did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Lost messages.
    pub lost: u64,
    /// Messages that arrived twice.
    pub repeated: u64,
    /// Messages to or from nodes that are not members.
    pub of_guests: u64,
    /// Interrupted transfers.
    pub interrupted: u64,
    /// RPCs whose answer was lost.
    pub lost_answers: u64,
    /// Messages that a link was too full for.
    pub overflows: u64,
}

/// One running node.
struct End {
    process: Process<Report>,
    session: u64,
    hello: Identity,
    receivers: Receivers,
    directory: Directory,
    /// The last start of each peer that this process accepted as a member.
    seen: BTreeMap<NodeId, NodeStart>,
    /// What this node knows about each connected peer.
    peers: BTreeMap<NodeId, Peer>,
}

#[derive(Clone, Copy)]
struct Peer {
    facts: LinkFacts,
    is_member: bool,
    /// Number of the connection.
    serial: u64,
}

struct Connection {
    /// When both directions worked last.
    heard: Micros,
    /// Each direction, by its sender.
    directions: BTreeMap<NodeId, Direction>,
}

#[derive(Default)]
struct Direction {
    wire: Wire,
    sent_packets: u64,
    lost_packets: u64,
}

impl fmt::Debug for Links {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Links")
    }
}

impl State {
    fn is_cut(&self, one: NodeId, other: NodeId) -> bool {
        self.cut.contains(&(one, other)) || self.cut.contains(&(other, one))
    }

    /// What `to` learns about `from` when they connect.
    fn facts(&self, from: NodeId, to: NodeId) -> Option<LinkFacts> {
        let end = self.ends.get(&from)?;
        let Directory { named_at, origin, .. } = end.directory;
        Some(LinkFacts { peer: end.hello, dialler: from.min(to), session: end.session, named_at, origin })
    }

    fn connect(&mut self, one: NodeId, other: NodeId, now: Micros) {
        let (Some(of_one), Some(of_other)) = (self.facts(one, other), self.facts(other, one)) else { return };
        if of_one.origin.zip(of_other.origin).is_some_and(|(ours, theirs)| ours != theirs) {
            return;
        }

        self.serial = self.serial.saturating_add(1);
        let serial = self.serial;
        self.connections
            .insert((one.min(other), one.max(other)), Connection { heard: now, directions: BTreeMap::new() });
        for (here, facts) in [(one, of_other), (other, of_one)] {
            if let Some(end) = self.ends.get_mut(&here) {
                end.peers.insert(facts.peer.node, Peer { facts, is_member: false, serial });
                end.judge(facts.peer.node);
            }
        }
    }

    fn disconnect(&mut self, one: NodeId, other: NodeId) {
        if self.connections.remove(&(one.min(other), one.max(other))).is_none() {
            return;
        }
        for (here, there) in [(one, other), (other, one)] {
            let Some(end) = self.ends.get_mut(&here) else { continue };
            if end.peers.remove(&there).is_some_and(|peer| peer.is_member) {
                end.tell_down(there);
            }
        }
    }
}

impl End {
    /// Decides whether a connected peer is a member, and tells the node if that has changed.
    fn judge(&mut self, node: NodeId) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let is_member = judge(&peer.facts, &self.directory, self.seen.get(&node)).is_ok();
        if is_member {
            self.seen.insert(node, peer.facts.seen());
        }

        match (std::mem::replace(&mut peer.is_member, is_member), is_member) {
            (false, true) => {
                let events = Arc::clone(&self.receivers.events);
                let hello = peer.facts.peer;
                self.process.spawn(Box::pin(async move { events.up(&hello) }));
            }
            (true, false) => self.tell_down(node),
            (true, true) | (false, false) => {}
        }
    }

    fn tell_down(&self, node: NodeId) {
        let events = Arc::clone(&self.receivers.events);
        self.process
            .spawn(Box::pin(async move { events.down(node, &TransportError::NotConnected { node }) }));
    }
}

impl Links {
    /// A network without nodes.
    #[must_use]
    pub fn new(chance: Chance, settings: NetworkSettings) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::new(State {
                chance,
                settings,
                ends: BTreeMap::new(),
                connections: BTreeMap::new(),
                serial: 0,
                calls: 0,
                cut: BTreeSet::new(),
                calm: false,
                is_watched: false,
                counts: Counts::default(),
            }),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Connects nodes that can reach each other, and ends connections that were silent for too long.
    /// The simulation calls this often.
    pub fn tend(&self, now: Micros) {
        let mut state = self.state();
        let nodes: Vec<NodeId> = state.ends.keys().copied().collect();
        let is_awake = |end: &End| !end.process.is_paused();
        let awake: BTreeSet<NodeId> =
            state.ends.iter().filter(|(_, end)| is_awake(end)).map(|(node, _)| *node).collect();
        let mut silent: Vec<(NodeId, NodeId)> = Vec::new();

        for pair @ (one, other) in state.connections.keys().copied().collect::<Vec<_>>() {
            let works = awake.contains(&one) && awake.contains(&other) && !state.is_cut(one, other);
            let Some(connection) = state.connections.get_mut(&pair) else { continue };
            if works {
                connection.heard = now;
            } else if connection.heard.after(SILENCE_MICROS) < now {
                silent.push(pair);
            }
        }

        for (one, other) in silent {
            state.disconnect(one, other);
        }

        for (place, one) in nodes.iter().enumerate() {
            for other in nodes.iter().skip(place.saturating_add(1)) {
                let works = awake.contains(one) && awake.contains(other) && !state.is_cut(*one, *other);
                if works && !state.connections.contains_key(&(*one, *other)) {
                    state.connect(*one, *other, now);
                }
            }
        }
    }

    /// The process of a node has ended. Its peers notice that when the connection is silent for too
    /// long, or when the node starts again.
    pub fn leave(&self, node: NodeId) {
        let end = self.state().ends.remove(&node);
        drop(end);
    }

    /// Cuts a link in one direction.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.state().cut.insert((from, to));
    }

    /// From now on, the links of this node lose packets.
    pub fn make_lossy(&self, node: Option<u64>) {
        self.state().settings.lossy_node = node;
    }

    /// Restores all links. Messages can still be lost, delayed or duplicated.
    pub fn join(&self) {
        self.state().cut.clear();
    }

    /// Restores all links. From now on every message arrives once and soon.
    pub fn heal(&self) {
        let mut state = self.state();
        state.cut.clear();
        state.calm = true;
    }

    /// From now on, nodes report each accepted message with the process that sent it.
    pub fn watch(&self) {
        self.state().is_watched = true;
    }

    /// What the network did so far.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.state().counts
    }

    /// The nodes that `node` is connected to as members, and the node itself.
    #[must_use]
    pub fn members_of(&self, node: NodeId) -> BTreeSet<NodeId> {
        let state = self.state();
        let peers = state.ends.get(&node).into_iter().flat_map(|end| &end.peers);
        peers.filter(|(_, peer)| peer.is_member).map(|(other, _)| *other).chain([node]).collect()
    }
}

impl Links {
    /// The connected peers that `node` does not take for members, and why.
    #[must_use]
    pub fn guests_of(&self, node: NodeId) -> Vec<String> {
        let state = self.state();
        let end = state.ends.get(&node).into_iter();
        let guests = end.flat_map(|end| end.peers.iter().map(move |(other, peer)| (end, other, peer)));
        let why = |(end, other, peer): (&End, &NodeId, &Peer)| {
            Some(judge(&peer.facts, &end.directory, end.seen.get(other)).err()?.to_string())
        };
        guests.filter_map(why).collect()
    }
}

/// The connections of one process.
#[derive(Clone, Debug)]
pub struct Link {
    /// The network.
    pub links: Arc<Links>,
    /// The process.
    pub process: Process<Report>,
    /// Its node.
    pub node: NodeId,
    /// Random number of the process.
    pub session: u64,
}

impl Connector for Link {
    fn connect(&self, hello: Identity, directory: Directory, receivers: Receivers) -> Arc<dyn Network> {
        let mut state = self.links.state();
        let before: Vec<NodeId> = state.ends.keys().copied().filter(|other| *other != self.node).collect();
        for other in before {
            state.disconnect(self.node, other);
        }

        let process = self.process.clone();
        let session = self.session;
        let seen = BTreeMap::new();
        let peers = BTreeMap::new();
        state.ends.insert(self.node, End { process, session, hello, receivers, directory, seen, peers });
        Arc::new(self.clone())
    }
}
