//! Messages between two connected nodes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_consensus::core::Lane;
use tidelog_consensus::transport::{
    BoxFuture, Directory, DropReason, Fullness, Identity, LaneStream, LinkCounts, Network, Pieces, Receivers,
    Transfer, TransportError, TransportMetrics,
};
use tidelog_wire::ids::{GroupId, NodeId};

use super::wire::Stream;
use super::{Link, Peer, State};
use crate::environment::processes::Process;
use crate::node::Report;
use crate::schedule::Micros;

/// Of a thousand packets, a lossy link loses so many.
const LOSSY_PERMILLE: u64 = 100;
/// A lost packet arrives so much later.
const REPEAT_MICROS: u64 = 20_000;

impl State {
    /// Puts a message on its link, and returns how long the link delays it. `None` if its queue is full.
    pub(super) fn transmit(
        &mut self,
        from: NodeId,
        to: NodeId,
        stream: Stream,
        bytes: usize,
        now: Micros,
    ) -> Option<u64> {
        let Some(connection) = self.connections.get_mut(&(from.min(to), from.max(to))) else {
            return Some(0);
        };
        let direction = connection.directions.entry(from).or_default();
        direction.sent_packets += 1;
        if self.calm {
            return Some(0);
        }

        let is_lossy = self.settings.lossy_node.is_some_and(|node| [from, to].contains(&NodeId(node)));
        let is_lost = is_lossy && self.chance.permille(LOSSY_PERMILLE);
        direction.lost_packets += u64::from(is_lost);

        let queued = match self.settings.bytes_per_second {
            Some(bytes_per_second) => direction.wire.send(stream, bytes, bytes_per_second, now),
            None => Some(0),
        };
        self.counts.overflows += u64::from(queued.is_none());
        Some(queued? + if is_lost { REPEAT_MICROS } else { 0 })
    }

    /// The delay of each copy of a message. Empty if the message is lost.
    pub(super) fn arrivals(&mut self, from: NodeId, to: NodeId) -> Vec<u64> {
        if self.cut.contains(&(from, to)) {
            return Vec::new();
        }
        if self.calm {
            return vec![self.chance.between(50, 500)];
        }
        if self.chance.permille(self.settings.loss_permille) {
            self.counts.lost = self.counts.lost.saturating_add(1);
            return Vec::new();
        }

        // A few messages are late by seconds.
        let late = if self.chance.one_in(self.settings.late_one_in) {
            self.chance.between(500_000, 4_000_000)
        } else {
            0
        };
        let mut arrivals = vec![self.chance.duration(self.settings.delay_micros).saturating_add(late)];
        if self.chance.permille(self.settings.repeat_permille) {
            self.counts.repeated = self.counts.repeated.saturating_add(1);
            arrivals.push(self.chance.duration(self.settings.delay_micros.saturating_mul(4)));
        }
        arrivals
    }

    /// Whether both nodes still use the connection, and the receiver takes the sender for a member.
    fn accepts(&mut self, from: NodeId, to: NodeId, serial: u64) -> bool {
        let peer = self.ends.get(&to).and_then(|end| end.peers.get(&from));
        let Some(peer) = peer.filter(|peer| peer.serial == serial) else { return false };
        self.counts.of_guests = self.counts.of_guests.saturating_add(u64::from(!peer.is_member));
        peer.is_member
    }
}

impl Link {
    /// Sends something to a member. `receive` runs in the process of the receiver.
    fn deliver(
        &self,
        to: NodeId,
        stream: LaneStream,
        bytes: usize,
        receive: impl Fn(&Process<Report>, &Receivers) + Clone + Send + 'static,
    ) -> Result<(), DropReason> {
        let now = self.process.time();
        let mut state = self.links.state();
        let own = state.ends.get(&self.node).filter(|own| own.process.number == self.process.number);
        // A killed process sends nothing, although its tasks are dropped only afterwards.
        let Some(own) = own else { return Err(DropReason::NotConnected) };
        let Some(peer) = own.peers.get(&to).copied() else { return Err(DropReason::NotConnected) };
        if !peer.is_member {
            state.counts.of_guests = state.counts.of_guests.saturating_add(1);
            return Err(DropReason::Guest);
        }

        let from = self.node;
        let serial = peer.serial;
        let queued = state.transmit(from, to, Stream::Lane(stream), bytes, now).ok_or(DropReason::Full)?;
        for delay in state.arrivals(from, to) {
            // The peer's process may have ended. The sender does not know that yet.
            let Some(end) = state.ends.get(&to) else { return Ok(()) };
            let links = Arc::clone(&self.links);
            let process = end.process.clone();
            let receivers = end.receivers.clone();
            let receive = receive.clone();
            let arrival = async move {
                let accepts = links.state().accepts(from, to, serial);
                if accepts {
                    receive(&process, &receivers);
                }
            };
            end.process.spawn_after(queued + delay, Box::pin(arrival));
        }
        Ok(())
    }
}

pub(super) fn control_lane() -> LaneStream {
    LaneStream::of(Lane::Control, GroupId::META)
}

impl Network for Link {
    fn send(&self, to: NodeId, lane: Lane, group: GroupId, message: Pieces) -> Result<(), DropReason> {
        let message = message.joined();
        let from = self.node;
        let session = self.session;
        let is_watched = self.links.state().is_watched;
        self.deliver(to, LaneStream::of(lane, group), message.len(), move |process, receivers| {
            if is_watched {
                process.report(Report::Accepts { session, group, message: message.clone() });
            }
            receivers.events.message(from, lane, group, message.clone());
        })
    }

    fn report_full_disk(&self, fullness: Fullness) {
        let from = self.node;
        for peer in self.connected() {
            // The node repeats the report as long as its disk is full.
            let _sent = self.deliver(peer.node, control_lane(), 0, move |_, receivers| {
                receivers.events.disk_full(from, fullness);
            });
        }
    }

    fn ask(&self, node: NodeId, request: Bytes) -> BoxFuture<'_, Result<Bytes, TransportError>> {
        Box::pin(self.call(node, request))
    }

    fn fetch(
        &self,
        from: NodeId,
        request: Bytes,
        position: u64,
    ) -> BoxFuture<'_, Result<Box<dyn Transfer>, TransportError>> {
        Box::pin(self.open(from, request, position))
    }

    fn echo<'a>(
        &'a self,
        to: NodeId,
        _: &'a [u8],
        within: Duration,
    ) -> BoxFuture<'a, Result<(), TransportError>> {
        Box::pin(self.round_trip(to, within))
    }

    fn know(&self, directory: Directory) {
        let mut state = self.links.state();
        let own = state.ends.get_mut(&self.node).filter(|own| own.process.number == self.process.number);
        let Some(own) = own else { return };
        own.directory = directory;
        for peer in own.peers.keys().copied().collect::<Vec<_>>() {
            own.judge(peer);
        }
    }

    fn introduce_anew(&self) {
        let mut state = self.links.state();
        let others: Vec<NodeId> = state.ends.keys().copied().filter(|other| *other != self.node).collect();
        others.into_iter().for_each(|other| state.disconnect(self.node, other));
    }

    fn reachable(&self) -> Vec<(Identity, bool)> {
        let state = self.links.state();
        let own = state.ends.get(&self.node).filter(|own| own.process.number == self.process.number);
        let peers = own.into_iter().flat_map(|own| own.peers.values());
        peers.map(|peer| (peer.facts.peer, peer.is_member)).collect()
    }

    fn links(&self) -> Vec<LinkCounts> {
        let state = self.links.state();
        let own = state.ends.get(&self.node).filter(|own| own.process.number == self.process.number);
        let members = own.into_iter().flat_map(|own| &own.peers).filter(|(_, peer)| peer.is_member);
        let counts = |(node, peer): (&NodeId, &Peer)| {
            let connection = state.connections.get(&(self.node.min(*node), self.node.max(*node)))?;
            let direction = connection.directions.get(&self.node)?;
            Some(LinkCounts {
                node: *node,
                connection: peer.serial,
                round_trip: Duration::from_micros(2 * state.settings.delay_micros),
                sent_packets: direction.sent_packets,
                lost_packets: direction.lost_packets,
            })
        };
        members.filter_map(counts).collect()
    }

    fn metrics(&self) -> Arc<TransportMetrics> {
        Arc::default()
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        self.introduce_anew();
        self.links.leave(self.node);
        Box::pin(std::future::ready(()))
    }
}
