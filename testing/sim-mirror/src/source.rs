//! One cluster as the source of the other one's mirrors.
//!
//! 1. A link belongs to one process of the source, and ends with it.
//! 2. Each request and response passes Kafka's codec, so it has only the fields of its version.
//! 3. The Kafka handlers of that process answer, with the permissions of one user. `listener` adds faults.
//! 4. If the cluster stands for Kafka, `as_kafka` passes its records through a [`KafkaLog`], which does what tidelog never does.
//!
//! Not simulated: sockets, logins, TLS and quotas.

mod as_kafka;
mod kafka_log;
mod listener;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use tidelog_messages::kafka::{self, ApiKey, ApiVersion, ApiVersionsRequest, Request, Response};
use tidelog_mirror::source::{Link, SourceError, Sources};
use tidelog_sim::chance::Chance;
use tidelog_wire::ids::{LogId, NodeId};

use crate::cluster::{Cluster, Server};
use crate::journal::CoverageEvent;
pub use kafka_log::KafkaLog;
pub(crate) use kafka_log::placed;
use listener::Listener;
pub(crate) use listener::front_end;

/// The user of all mirrors at their source.
pub(crate) const USER: &str = "mirror";
/// The only user whose rules a source shows.
pub(crate) const READER: &str = "reader";
/// A mirror notices after this time that its connection is lost.
const RESET_MS: u64 = 200;
/// The version of the first request on a connection.
const API_VERSIONS_VERSION: i16 = 3;

/// What a source is, as mirrors see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Product {
    /// tidelog.
    Tidelog,
    /// A current Kafka.
    Kafka,
    /// A Kafka without topic ids, whose fetches name no last epoch.
    OldKafka,
}

/// How a cluster answers mirrors. A scenario may change it at any time.
#[derive(Debug)]
pub struct Behaviour {
    /// No mirror reaches the cluster.
    pub is_cut: bool,
    /// The responses to fetches wait. All other requests work.
    pub holds_fetches: bool,
    /// Some answers are lost, and some fetches of Kafka end inside a batch.
    pub is_unreliable: bool,
    /// The next response with records has a wrong checksum.
    pub damages_once: bool,
    /// The batch with this first offset has other records, and a valid checksum.
    pub forged: Option<(LogId, i64)>,
    /// The topics that Kafka compacts, with their `delete.retention.ms`. Their channels are not compacted.
    pub compacted: BTreeMap<&'static str, u64>,
    /// Kafka lists each group with members.
    pub has_members: bool,
    /// A change of this number ends all connections.
    pub restarts: u64,
    /// Counts the fetches.
    pub fetches: u64,
    pub(crate) chance: Chance,
    logs: BTreeMap<LogId, KafkaLog>,
    /// The first leader epoch of each log of Kafka.
    first_epoch: i32,
}

impl Behaviour {
    pub(crate) fn new(mut chance: Chance) -> Self {
        Self {
            is_cut: false,
            holds_fetches: false,
            is_unreliable: false,
            damages_once: false,
            forged: None,
            compacted: BTreeMap::new(),
            has_members: false,
            restarts: 0,
            fetches: 0,
            first_epoch: if chance.one_in(2) { 0 } else { 5_000 },
            chance,
            logs: BTreeMap::new(),
        }
    }

    /// A log as Kafka would have it.
    pub fn log(&mut self, log: LogId) -> &mut KafkaLog {
        self.logs.entry(log).or_insert_with(|| KafkaLog::new(self.first_epoch))
    }

    fn fails(&mut self, one_in: u64) -> bool {
        self.is_unreliable && self.chance.one_in(one_in)
    }
}

/// The sources of a node. Each name stands for the other cluster.
#[derive(Debug)]
pub(crate) struct OtherCluster(pub(crate) Weak<Cluster>);

impl Sources for OtherCluster {
    fn connect<'a>(
        &'a self,
        source: &'a str,
        address: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Box<dyn Link>, SourceError>> {
        Box::pin(async move {
            let refused = || unreachable(source, address.unwrap_or("any broker"));
            let cluster = self.0.upgrade().ok_or_else(refused)?;
            cluster.time.pass(5).await;

            let server = match address {
                Some(address) => {
                    address.rsplit(':').next().and_then(|port| cluster.server(port.parse::<u64>().ok()? - 1))
                }
                None => cluster.any_server(),
            };

            let server = server.filter(|server| !cluster.behaviour().is_cut && !server.broker.is_cut_off());
            let connection = Connection::open(source, cluster, server.ok_or_else(refused)?).await;
            let link: Box<dyn Link> = Box::new(connection.ok_or_else(refused)?);
            Ok(link)
        })
    }
}

fn unreachable(name: &str, address: &str) -> SourceError {
    let cause = "a simulated fault".to_owned();
    SourceError::Unreachable { name: name.to_owned(), address: address.to_owned(), cause }
}

/// The address of a node for Kafka clients. The port is one above its id, because 0 is no port.
pub(crate) fn address(cluster: &str, node: NodeId) -> String {
    format!("{cluster}:{}", node.get() + 1)
}

/// An encoded request or response, as a decoder takes it.
fn without_size(frame: BytesMut) -> Bytes {
    frame.freeze().slice(4..)
}

/// The end of a connection at the mirror.
struct Connection {
    source: String,
    address: String,
    versions: Vec<ApiVersion>,
    restarts: u64,
    server: Server,
    listener: Arc<Listener>,
}

impl Connection {
    /// Connects, and asks for the versions. `None` if that fails.
    async fn open(source: &str, cluster: Arc<Cluster>, server: Server) -> Option<Self> {
        let address = address(cluster.name, server.broker.node());
        let restarts = cluster.behaviour().restarts;
        let listener = Arc::new(Listener::accept(cluster, &server)?);
        let connection =
            Self { source: source.to_owned(), address, versions: Vec::new(), restarts, server, listener };
        let request = Request::ApiVersions(ApiVersionsRequest::default());
        let response = Box::pin(connection.exchange(API_VERSIONS_VERSION, request)).await?;
        let Response::ApiVersions(offered) = response else { return None };
        Some(Self { versions: offered.api_keys, ..connection })
    }

    fn is_open(&self) -> bool {
        let behaviour = self.listener.cluster.behaviour();
        !behaviour.is_cut && behaviour.restarts == self.restarts
    }

    async fn exchange(&self, version: i16, request: Request) -> Option<Response> {
        let api = request.api();
        let cluster = &self.listener.cluster;
        let listener = Arc::clone(&self.listener);
        let frame = without_size(kafka::encode_request(version, 0, Some(kafka::MIRROR_CLIENT_ID), &request));
        let request = kafka::decode_request(frame).ok().filter(|_| self.is_open())?;
        let response = self
            .server
            .run(|_| async move { Box::pin(listener.answer(version, request)).await })
            .await
            .ok()??;

        cluster.behaviour().fetches += u64::from(api == ApiKey::Fetch);
        let delay = cluster.behaviour().chance.duration(6);
        cluster.time.pass(delay).await;
        while api == ApiKey::Fetch && cluster.behaviour().holds_fetches {
            cluster.time.pass(100).await;
        }

        if cluster.behaviour().fails(60) {
            cluster.journal.note(CoverageEvent::LostAnswer, &api);
            return None;
        }

        let frame = without_size(kafka::encode_response(api, version, 0, &response));
        Some(kafka::decode_response(api, version, frame).ok().filter(|_| self.is_open())?.1)
    }
}

impl Link for Connection {
    fn address(&self) -> &str {
        &self.address
    }

    fn versions(&self) -> &[ApiVersion] {
        &self.versions
    }

    fn ask(&mut self, version: i16, request: Request) -> BoxFuture<'_, Result<Response, SourceError>> {
        Box::pin(async move {
            if let Some(response) = self.exchange(version, request).await {
                return Ok(response);
            }
            self.listener.cluster.time.pass(RESET_MS).await;
            Err(unreachable(&self.source, &self.address))
        })
    }
}
