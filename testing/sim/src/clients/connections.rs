//! The connections between clients and nodes. They behave like TCP.
//!
//! - Requests and responses keep their order. Some requests are late by seconds, and hold up those behind them.
//! - A connection may break at any byte. Its client notices that at once, or when a response is overdue.
//! - Then the client gets [`Response::Disconnected`] for each open request, and uses a new connection.
//! - The requests that are still on their way arrive all the same. So they compete with their own retries.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use tidelog_node::runtime::Executor;
use tidelog_wire::ids::NodeId;
use tokio::sync::mpsc::unbounded_channel;

use super::protocol::{Call, ClientId, GroupRequest, Request, Response, TransactionRequest};
use super::serve::serve;
use crate::coverage::CoverageEvent;
use crate::node::{Report, SESSION_MICROS};
use crate::oracle::Violation;
use crate::schedule::Micros;
use crate::world::{Event, World};

/// Longest delay of a late request.
const LATE_MICROS_MAX: u64 = 3_000_000;

/// What happens on a connection at a later time.
#[derive(Debug)]
pub(crate) enum Arrival {
    Request(Arc<Call>),
    Response(Arc<Call>, Response),
    /// The client learns that the connection of this request has ended.
    Reset(Arc<Call>),
    /// The node learns that.
    Hangup {
        node: NodeId,
        connection: u64,
    },
}

/// The open connections, as their clients see them.
#[derive(Debug, Default)]
pub(crate) struct Connections {
    open: BTreeMap<(ClientId, NodeId), Connection>,
    /// The process of its node that each connection was made to, by number.
    sessions: BTreeMap<u64, u64>,
    /// The number of the last request of each client.
    newest: BTreeMap<ClientId, u64>,
    calls: u64,
}

#[derive(Debug)]
struct Connection {
    /// That of its first request.
    number: u64,
    /// The requests without a response, each with its deadline.
    waiting: VecDeque<(Arc<Call>, Micros)>,
    /// When the last request arrives, and the last response.
    request_arrives: Micros,
    response_arrives: Micros,
    /// Nothing gets through any more.
    is_broken: bool,
}

impl Connections {
    /// The number of requests for which a client waits on its connection to a node.
    pub(super) fn waiting(&self, client: ClientId, node: NodeId) -> usize {
        self.open.get(&(client, node)).map_or(0, |connection| connection.waiting.len())
    }

    /// Whether a client waits for any response.
    pub(super) fn is_waiting(&self, client: ClientId) -> bool {
        self.of(client).any(|connection| !connection.waiting.is_empty())
    }

    /// The number of the last request that a client has sent.
    pub(crate) fn newest(&self, client: ClientId) -> u64 {
        self.newest.get(&client).copied().unwrap_or(0)
    }

    fn of(&self, client: ClientId) -> impl Iterator<Item = &Connection> {
        self.open.range((client, NodeId(0))..=(client, NodeId(u64::MAX))).map(|(_, connection)| connection)
    }

    /// The connection of a request, unless its client has closed it.
    fn carrying(&mut self, call: &Call) -> Option<&mut Connection> {
        self.open.get_mut(&(call.client, call.node)).filter(|open| open.number == call.connection)
    }
}

impl World {
    /// A client sends a request. It connects first if necessary.
    pub(super) fn send(&mut self, client: ClientId, node: NodeId, request: Request) {
        let now = self.schedule.now();
        let connections = &mut self.connections;
        connections.calls += 1;

        let number = connections.calls;
        connections.newest.insert(client, number);
        let connection = connections.open.entry((client, node)).or_insert_with(|| {
            connections.sessions.insert(number, self.nodes.get(&node).map_or(0, |state| state.sessions));
            let waiting = VecDeque::new();
            Connection { number, waiting, request_arrives: now, response_arrives: now, is_broken: false }
        });

        // These wait for the other members.
        let is_long = matches!(request, Request::Group(_, GroupRequest::Join(_) | GroupRequest::Sync(_)));
        let deadline =
            now.after(self.settings.request_micros).after(if is_long { SESSION_MICROS } else { 0 });

        // Offsets of transactions are rare among the requests, and a rule exists only for late ones.
        let is_offsets = matches!(request, Request::Transaction(TransactionRequest::Stage(..)));
        let late_one_in = self.settings.late_request_one_in / if is_offsets { 10 } else { 1 };
        let call = Arc::new(Call { number, client, node, connection: connection.number, request });
        connection.waiting.push_back((Arc::clone(&call), deadline));

        let is_late = !self.calm && self.chance.one_in(late_one_in);
        // A log must still know the producer of a late batch.
        let late = self.chance.below((self.settings.expiry_micros / 6).min(LATE_MICROS_MAX));
        let delay = if is_late { late } else { self.client_delay() };
        if let Some(connection) = self.unbroken(&call) {
            connection.request_arrives = connection.request_arrives.max(now.after(delay));
            let delay = connection.request_arrives.0 - now.0;
            self.schedule.after(delay, Event::Arrival(Arrival::Request(call)));
        }
    }

    /// A node sends a response.
    pub(crate) fn respond(&mut self, call: Arc<Call>, response: Response) {
        let now = self.schedule.now();
        let delay = self.client_delay();
        let fields = [("node", call.node.get()), ("client", call.client.0), ("number", call.number)];
        self.trace.note(now, "respond", &fields);
        if let Some(connection) = self.unbroken(&call) {
            connection.response_arrives = connection.response_arrives.max(now.after(delay));
            let delay = connection.response_arrives.0 - now.0;
            self.schedule.after(delay, Event::Arrival(Arrival::Response(call, response)));
        }
    }

    /// The connection of a request, if the next message gets through. It may break now.
    fn unbroken(&mut self, call: &Arc<Call>) -> Option<&mut Connection> {
        let breaks = !self.calm && self.chance.permille(self.settings.network.loss_permille / 2);
        if breaks && !self.chance.one_in(4) {
            self.reset(Arc::clone(call));
        }

        let connection = self.connections.carrying(call)?;
        connection.is_broken |= breaks;
        (!connection.is_broken).then_some(connection)
    }

    fn reset(&mut self, call: Arc<Call>) {
        let delay = self.client_delay();
        self.schedule.after(delay, Event::Arrival(Arrival::Reset(call)));
    }

    /// The process of a node has ended, and its operating system closes the connections.
    pub(crate) fn reset_connections(&mut self, node: NodeId) {
        let to_node = self.connections.open.iter().filter(|((_, to), _)| *to == node);
        let waiting: Vec<_> = to_node.filter_map(|(_, open)| open.waiting.front().cloned()).collect();
        waiting.into_iter().for_each(|(call, _)| self.reset(call));
    }

    fn client_delay(&mut self) -> u64 {
        if self.calm { self.chance.between(50, 500) } else { self.chance.duration(300) }
    }

    /// Something arrives at one end of a connection.
    pub(crate) fn arrives(&mut self, arrival: Arrival) -> Result<(), Violation> {
        match arrival {
            Arrival::Request(call) => self.receive(call),
            Arrival::Response(call, response) => {
                if let Some(connection) = self.connections.carrying(&call) {
                    let first = connection.waiting.pop_front();
                    debug_assert!(first.is_some_and(|(first, _)| first.number == call.number), "in order");
                    self.client_hears(&call, response)?;
                }
            }
            Arrival::Reset(call) => self.disconnect(&call)?,
            Arrival::Hangup { node, connection } => {
                self.connections.sessions.remove(&connection);
                drop(self.running(node).and_then(|running| running.connections.remove(&connection)));
            }
        }
        Ok(())
    }

    /// A node receives a request. Only the process that the connection was made to takes it, once it has started.
    fn receive(&mut self, call: Arc<Call>) {
        let is_late = self.connections.carrying(&call).is_none();
        let session = self.connections.sessions.get(&call.connection);
        let state = self.nodes.get_mut(&call.node).filter(|state| session == Some(&state.sessions));
        let running = state.and_then(|state| state.running.as_mut());
        let Some(running) = running.filter(|running| running.handle.is_some()) else {
            // Its later requests must not be answered, although the process may have started by then.
            self.connections.sessions.remove(&call.connection);
            return self.reset(call);
        };
        let number = call.connection;
        let connection = running.connections.entry(number).or_insert_with(|| {
            let (sender, calls) = unbounded_channel();
            let broker = Arc::clone(&running.broker);
            let process = running.process.clone();
            running.process.spawn(Box::pin(async move {
                serve(broker, &process, calls).await;
                process.report(Report::HangsUp { connection: number });
            }));
            sender
        });
        drop(connection.send(call));
        self.coverage.add(CoverageEvent::LateRequest, u64::from(is_late));
    }

    /// A client closes the connections on which a response is overdue.
    pub(super) fn close_overdue(&mut self, client: ClientId) -> Result<(), Violation> {
        let oldest = self.connections.of(client).filter_map(|connection| connection.waiting.front());
        let overdue: Vec<_> =
            oldest.filter(|(_, deadline)| *deadline <= self.schedule.now()).cloned().collect();
        overdue.iter().try_for_each(|(call, _)| self.disconnect(call))
    }

    /// A client closes the connection of a request. The node notices that after the last request, or much later.
    fn disconnect(&mut self, call: &Call) -> Result<(), Violation> {
        if self.connections.carrying(call).is_none() {
            return Ok(());
        }

        let Some(closed) = self.connections.open.remove(&(call.client, call.node)) else { return Ok(()) };
        let unnoticed = if self.chance.one_in(2) { LATE_MICROS_MAX } else { self.chance.duration(1_000) };
        let delay = closed.request_arrives.0.saturating_sub(self.schedule.now().0) + unnoticed;
        self.schedule
            .after(delay, Event::Arrival(Arrival::Hangup { node: call.node, connection: closed.number }));
        self.coverage.note(CoverageEvent::Disconnected);
        closed.waiting.iter().try_for_each(|(call, _)| self.client_hears(call, Response::Disconnected))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;

    const NODE: NodeId = NodeId(0);

    /// Sends a request, and lets it arrive at once. Returns the number of connections that the node then serves.
    fn deliver(world: &mut World, client: ClientId) -> usize {
        world.send(client, NODE, Request::InitProducer);
        let (call, _) = world.connections.open[&(client, NODE)].waiting.back().cloned().unwrap();
        world.receive(call);
        world.running(NODE).unwrap().connections.len()
    }

    fn finish_start(world: &mut World) {
        let own = world.running(NODE).unwrap().process.number;
        while world.handle(NODE).is_none() {
            let reports = world.processes.run(Micros(10_000_000));
            assert!(!reports.is_empty(), "the node does not start");
            for (process, report) in reports {
                if let Report::Started(handle) = report
                    && process == own
                {
                    world.running(NODE).unwrap().handle = Some(handle);
                }
            }
        }
    }

    /// Regression: a node answered a request on a connection whose earlier request it had refused during its start. So
    /// the client got its responses out of order.
    #[test]
    fn a_node_serves_no_request_behind_one_that_it_has_refused() {
        let mut world = World::new(Settings { founds_by_rule: false, ..Settings::of(1) }, false);
        assert_eq!(deliver(&mut world, ClientId(1)), 0, "the node is still starting");
        finish_start(&mut world);
        assert_eq!(deliver(&mut world, ClientId(1)), 0);
        assert_eq!(deliver(&mut world, ClientId(2)), 1, "another connection");
        drop(world.into_trace());
    }
}
