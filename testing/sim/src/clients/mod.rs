//! The simulated clients. They behave as those of Kafka do, and reach the broker of a node over connections that
//! break and stall.
//!
//! A client is a state machine. It acts when its timer expires, and when a response arrives. Each request gets
//! exactly one response, which may be the end of its connection.
//!
//! | file | client |
//! |---|---|
//! | `producer` | an idempotent producer with up to five requests in flight |
//! | `poster` | repeats appends with idempotency keys, as a client of HTTP does |
//! | `appender` | appends only if a log ends at an expected offset |
//! | `reader` | reads logs from any replica |
//! | `transactor` | a transactional producer, with either protocol; may commit offsets, too |
//! | `auditor` | reads committed records and offsets |
//! | `member` | a member of a consumer group, with either protocol |
//! | `group_tool` | reads and resets the offsets of these groups |
//! | `worker` | a worker of a share group, native or with sessions |
//! | `queue_admin` | configures, subscribes and describes a share group; retries its dead letters |
//! | `admin` | creates, deletes and trims channels; changes users |
//! | `configurator` | sets defaults by prefix and a quota; changes settings |
//! | `admin::spare` | creates a channel that nobody uses |
//! | `bookmarks` | sets cursors |
//! | `guest` | a user whose permission comes and goes |
//! | `intruder` | a user who forges batches, and fills the tables of producers and transactional ids |

mod admin;
pub(crate) mod appender;
mod auditor;
mod batches;
mod bookmarks;
mod configurator;
pub(crate) mod connections;
mod group_tool;
mod guest;
pub(crate) mod intruder;
mod member;
pub(crate) mod poster;
mod producer;
pub mod protocol;
mod queue_admin;
mod reader;
pub(crate) mod serve;
mod serve_queues;
mod serve_transactions;
mod transactor;
mod worker;

use std::collections::BTreeMap;
use std::fmt::Debug;

use tidelog_messages::protocol::{ChannelInfo, ChannelState};
use tidelog_state::machine::TableSizes;
use tidelog_wire::ids::{LogId, NodeId, Offset, TimestampMs};

use self::connections::Connections;
use self::protocol::{Call, ClientId, Request, Response, channel_name};
use crate::chance::Chance;
use crate::coverage::Coverage;
use crate::oracle::broker::conditions::Expectation;
use crate::oracle::{Oracles, Violation};
use crate::schedule::Micros;
use crate::settings::Settings;
use crate::world::{Event, World};
use admin::Admin;
use admin::spare::Spare;
use appender::{APPENDER, Appender};
use auditor::Auditor;
use bookmarks::Bookmarks;
use configurator::Configurator;
use group_tool::GroupTool;
use guest::Guest;
use intruder::{INTRUDER, Intruder, NextBatch};
use member::{Member, Protocol};
use poster::{POSTER, Poster};
use producer::Producer;
use queue_admin::QueueAdmin;
use reader::Reader;
use transactor::{Role, Transactor};
use worker::Worker;

/// While a run lingers, clients wake this many times less often, so that the groups hibernate.
const RESTING: u64 = 1_000;
/// But at least this often.
const REST_MICROS_MAX: u64 = 10_000_000;

trait Client: Debug {
    /// Its timer has expired. Returns the time until the next one does.
    fn wake(&mut self, context: &mut Context<'_>) -> u64;

    /// It gets the response to a request.
    fn hears(&mut self, call: &Call, response: Response, context: &mut Context<'_>) -> Result<(), Violation>;

    /// At the end of a run: describes what it still waits for.
    fn waiting(&self) -> Option<String> {
        None
    }
}

/// All clients of a run, each with its own random numbers.
#[derive(Debug)]
pub(crate) struct Clients {
    all: BTreeMap<ClientId, (Box<dyn Client>, Chance)>,
    next_batch: Option<NextBatch>,
}

/// The parts of the world that a client uses.
struct Context<'a> {
    id: ClientId,
    now: Micros,
    /// The time that a correct clock shows.
    wall: TimestampMs,
    chance: &'a mut Chance,
    nodes: &'a [NodeId],
    settings: &'a Settings,
    connections: &'a Connections,
    oracles: &'a mut Oracles,
    coverage: &'a mut Coverage,
    /// What the intruder knows of the producer that has run last.
    next_batch: &'a mut Option<NextBatch>,
    /// All faults have ended.
    calm: bool,
    /// Whether the admin may create a channel with one replica now.
    may_request_one_replica: bool,
    /// Whether the admin has done so.
    asked_for_one_replica: bool,
    /// Requests to send after the client has returned.
    out: Vec<(NodeId, Request)>,
}

impl Context<'_> {
    /// Sends a request to `node`, or to a random one.
    fn send(&mut self, node: Option<NodeId>, request: Request) {
        let node = node.unwrap_or_else(|| self.any_node());
        self.out.push((node, request));
    }

    fn any_node(&mut self) -> NodeId {
        self.chance.pick(self.nodes).unwrap_or(NodeId(0))
    }

    /// Whether the client waits for no response.
    fn is_idle(&self) -> bool {
        !self.connections.is_waiting(self.id)
    }

    /// Asks a random node about a random channel.
    fn find_any_channel(&mut self) {
        let name = channel_name(self.chance.below(self.settings.channels));
        self.send(None, Request::Metadata { name });
    }

    /// A random log of a channel that is active, and its leader.
    fn any_log(&mut self, channel: Option<&ChannelInfo>) -> Option<(LogId, Option<NodeId>)> {
        let active = channel.filter(|channel| channel.state == ChannelState::Active)?;
        let logs: Vec<_> = active.partitions.iter().map(|found| (found.log, found.leader)).collect();
        self.chance.pick(&logs)
    }

    /// The committed end of a log, and an offset for a condition. Most are that end, and some are near it.
    fn expectation(&mut self, log: LogId) -> Expectation {
        let known = &self.oracles.continuation;
        let known_end = known.end(log).max(known.first(log).unwrap_or_default());
        let expected = match self.chance.below(8) {
            0 => Offset(known_end.get().saturating_sub(self.chance.between(1, 3))),
            1 => known_end.plus(self.chance.between(1, 6)),
            _ => known_end,
        };
        Expectation { log, expected, known_end }
    }
}

impl Clients {
    /// The admin is the first client.
    const ADMIN: ClientId = ClientId(0);

    pub(crate) fn new(settings: &Settings, chance: &mut Chance) -> Self {
        let mut all: Vec<Box<dyn Client>> = vec![Box::new(Admin::new(settings)), Box::<Bookmarks>::default()];
        for number in 0..settings.producers {
            all.push(Box::new(Producer::new(channel_name(number % settings.channels), settings, chance)));
        }

        for _ in 0..settings.readers {
            all.push(Box::<Reader>::default());
        }

        let protocols = [Protocol::Classic, Protocol::Consumer].into_iter().filter(|_| settings.members > 0);
        for (protocol, number) in protocols.zip(0..) {
            let group = format!("{protocol:?}");
            let topic = channel_name(number % settings.channels);
            for number in 0..settings.members {
                let instance_id = chance.one_in(3).then(|| format!("instance-{number}"));
                all.push(Box::new(Member::new(protocol, &group, &topic, instance_id)));
            }
            all.push(Box::new(GroupTool::new(group, topic)));
        }

        if settings.has_guest {
            all.push(Box::<Guest>::default());
        }

        for number in 0..settings.transactions.clients {
            // The offset of a deleted channel changes without a commit.
            let role = match (number, settings.deletes_channels()) {
                (1, false) => Role::Pipeline,
                (3, false) => Role::Rival,
                (_, _) => Role::Writer,
            };
            all.push(Box::new(Transactor::new(role, chance)));
        }

        if settings.transactions.clients > 0 {
            all.push(Box::<Auditor>::default());
        }

        for group in &settings.queues.groups {
            all.push(Box::new(QueueAdmin::new(group)));
            for number in 0..settings.queues.workers {
                all.push(Box::new(Worker::new(group, number % 2 == 1)));
            }
        }

        all.push(Box::new(Configurator::new(settings)));
        if settings.lingers {
            all.push(Box::<Spare>::default());
        }

        let numbered = all.into_iter().zip(0..).map(|(client, id)| (ClientId(id), (client, chance.fork(id))));
        let mut clients = Self { all: numbered.collect(), next_batch: None };
        if TableSizes::current() != TableSizes::REAL {
            clients.all.insert(INTRUDER, (Box::new(Intruder::new()), chance.fork(INTRUDER.0)));
        }
        if settings.posts() {
            clients.all.insert(POSTER, (Box::<Poster>::default(), chance.fork(POSTER.0)));
        }
        if settings.has_conditions() {
            clients.all.insert(APPENDER, (Box::<Appender>::default(), chance.fork(APPENDER.0)));
        }
        clients
    }

    pub(crate) fn ids(&self) -> Vec<ClientId> {
        self.all.keys().copied().collect()
    }

    /// At the end of a run: describes what a client still waits for. `None` if no client waits.
    pub(crate) fn waiting(&self) -> Option<String> {
        self.all.values().find_map(|(client, _)| client.waiting())
    }
}

impl World {
    /// Runs a client whose timer has expired, and starts its next timer.
    pub(crate) fn client_wakes(&mut self, id: ClientId) -> Result<(), Violation> {
        self.close_overdue(id)?;
        if let Some(delay) = self.with_client(id, |client, context| Ok(client.wake(context)))? {
            let rest = delay.saturating_mul(RESTING).min(REST_MICROS_MAX);
            self.schedule.after(if self.lingers() { rest } else { delay }, Event::Wake { client: id });
        }
        Ok(())
    }

    /// Delivers a response to its client.
    fn client_hears(&mut self, call: &Call, response: Response) -> Result<(), Violation> {
        self.with_client(call.client, |client, context| client.hears(call, response, context)).map(drop)
    }

    fn with_client<T>(
        &mut self,
        id: ClientId,
        act: impl FnOnce(&mut dyn Client, &mut Context<'_>) -> Result<T, Violation>,
    ) -> Result<Option<T>, Violation> {
        let nodes = self.node_ids();
        let may_request_one_replica = id == Clients::ADMIN && self.may_request_one_replica();
        let Some((client, chance)) = self.clients.all.get_mut(&id) else { return Ok(None) };
        let mut context = Context {
            id,
            now: self.schedule.now(),
            wall: self.processes.wall(),
            chance,
            nodes: &nodes,
            settings: &self.settings,
            connections: &self.connections,
            oracles: &mut self.oracles,
            coverage: &mut self.coverage,
            next_batch: &mut self.clients.next_batch,
            calm: self.calm,
            may_request_one_replica,
            asked_for_one_replica: false,
            out: Vec::new(),
        };

        let done = act(client.as_mut(), &mut context)?;
        if context.asked_for_one_replica {
            self.focused.one_replica_asked = self.schedule.now();
        }

        for (node, request) in context.out {
            self.send(id, node, request);
        }
        Ok(Some(done))
    }
}
