//! The simulated clients. They send requests over links that lose and delay messages, retry after a
//! deadline, and report all responses to the checkers.

mod admin;
mod batches;
mod bookmarks;
mod producer;
pub mod protocol;
mod reader;
pub mod serve;

use tidelog_wire::ids::NodeId;

use self::protocol::{ClientId, Request, Response};
use crate::chance::Chance;
use crate::coverage::Coverage;
use crate::oracle::{Oracles, Violation};
use crate::schedule::Micros;
use crate::settings::Settings;
use crate::world::{Event, World};
use admin::Admin;
use bookmarks::Bookmarks;
use producer::Producer;
use reader::Reader;

/// A client waits this long for a response.
const PATIENCE_MICROS: u64 = 400_000;
/// While a run lingers, clients wake this many times less often, so that the groups hibernate.
const RESTING: u64 = 1_000;
/// But at least this often.
const REST_MICROS_MAX: u64 = 10_000_000;

/// All clients of a run.
#[derive(Debug)]
pub(crate) struct Clients {
    all: Vec<Client>,
}

#[derive(Debug)]
enum Client {
    Producer(Producer),
    Reader(Reader),
    Admin(Admin),
    Bookmarks(Bookmarks),
}

/// The parts of the world that a client uses.
pub(crate) struct Context<'a> {
    pub(crate) now: Micros,
    pub(crate) nodes: &'a [NodeId],
    pub(crate) settings: &'a Settings,
    pub(crate) oracles: &'a mut Oracles,
    pub(crate) coverage: &'a mut Coverage,
    /// All faults have ended.
    pub(crate) calm: bool,
    /// Whether the admin may create a channel with one replica now.
    pub(crate) may_request_one_replica: bool,
    /// Whether the admin has done so.
    pub(crate) asked_for_one_replica: bool,
    /// Requests to send after the client has returned.
    out: Vec<(NodeId, u64, Request)>,
}

impl Context<'_> {
    /// Sends a request.
    pub(crate) fn send(&mut self, node: NodeId, number: u64, request: Request) {
        self.out.push((node, number, request));
    }

    /// The deadline of a request that the client sends now.
    pub(crate) fn deadline(&self) -> Micros {
        self.now.after(PATIENCE_MICROS)
    }
}

impl Clients {
    /// The admin is the first client.
    const ADMIN: ClientId = ClientId(0);

    pub(crate) fn new(settings: &Settings, chance: &mut Chance) -> Self {
        let mut all = vec![Client::Admin(Admin::new(settings, chance.fork(10)))];
        for number in 0..settings.producers {
            all.push(Client::Producer(Producer::new(number, settings, chance.fork(100 + number))));
        }
        for _ in 0..settings.readers {
            all.push(Client::Reader(Reader::new(chance.fork(200))));
        }
        all.push(Client::Bookmarks(Bookmarks::new(chance.fork(300))));
        Self { all }
    }

    pub(crate) fn ids(&self) -> Vec<ClientId> {
        (0..self.all.len()).map(ClientId).collect()
    }

    /// At the end of a run: describes what a client still waits for. `None` if no client waits.
    pub(crate) fn waiting(&self) -> Option<String> {
        self.all.iter().find_map(|client| match client {
            Client::Producer(producer) => producer.waiting(),
            Client::Admin(admin) => admin.waiting(),
            Client::Reader(_) | Client::Bookmarks(_) => None,
        })
    }
}

/// The name of a channel.
pub(crate) fn channel_name(number: u64) -> String {
    format!("channel-{number}")
}

impl World {
    /// Runs a client whose timer has expired, and starts its next timer.
    pub(crate) fn client_wakes(&mut self, id: ClientId) -> Result<(), Violation> {
        let delay = self.with_client(id, |client, context| {
            Ok(match client {
                Client::Producer(producer) => producer.wake(context),
                Client::Reader(reader) => reader.wake(context),
                Client::Admin(admin) => admin.wake(context),
                Client::Bookmarks(bookmarks) => bookmarks.wake(context),
            })
        })?;
        if let Some(delay) = delay {
            let rest = delay.saturating_mul(RESTING).min(REST_MICROS_MAX);
            self.schedule.after(if self.lingers() { rest } else { delay }, Event::Wake { client: id });
        }
        Ok(())
    }

    /// Delivers a response to a client.
    pub(crate) fn client_hears(
        &mut self,
        id: ClientId,
        number: u64,
        response: Response,
    ) -> Result<(), Violation> {
        self.with_client(id, |client, context| match client {
            Client::Producer(producer) => producer.hears(number, response, context),
            Client::Reader(reader) => reader.hears(number, response, context),
            Client::Admin(admin) => admin.hears(number, response, context),
            Client::Bookmarks(bookmarks) => bookmarks.hears(number, response, context),
        })?;
        Ok(())
    }

    fn with_client<T>(
        &mut self,
        id: ClientId,
        act: impl FnOnce(&mut Client, &mut Context<'_>) -> Result<T, Violation>,
    ) -> Result<Option<T>, Violation> {
        let nodes = self.node_ids();
        let may_request_one_replica = id == Clients::ADMIN && self.may_request_one_replica();
        let Some(client) = self.clients.all.get_mut(id.0) else { return Ok(None) };
        let mut context = Context {
            now: self.schedule.now(),
            nodes: &nodes,
            settings: &self.settings,
            oracles: &mut self.oracles,
            coverage: &mut self.coverage,
            calm: self.calm,
            may_request_one_replica,
            asked_for_one_replica: false,
            out: Vec::new(),
        };
        let done = act(client, &mut context)?;
        if context.asked_for_one_replica {
            self.focused.one_replica_asked = self.schedule.now();
        }
        for (node, number, request) in context.out {
            self.request(id, node, number, request);
        }
        Ok(Some(done))
    }
}
