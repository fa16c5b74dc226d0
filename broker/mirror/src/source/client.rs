//! A pool of connections to the brokers of one *source*, the cluster that a mirror copies.
//!
//! An address can move to another cluster at any time. So each new connection first asks for the id of its
//! cluster, and the client refuses another id.
//!
//! A request takes an idle connection out of the pool, and returns it only after the response. So a caller
//! may drop any future, and no later request gets a stale response.
//!
//! If no bootstrap server answers, the client tries brokers from an earlier metadata response instead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select, select_ok};
use parking_lot::{Mutex, MutexGuard};
use tidelog_broker::Effects;
use tidelog_messages::kafka::{
    ApiKey, ErrorCode, MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponsePartition,
    MetadataResponseTopic,
};

use super::{Connection, Question, SourceError, Sources, check_name, printable};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// The client opens a connection anew after this time. So it notices a changed file, leaves a bootstrap server that is
/// cut off from its cluster, and uses no connection that a broker has closed as idle.
const REUSE_TIME_MAX: Duration = Duration::from_secs(30);

/// For so long, the client waits only for the bootstrap servers.
const HEAD_START: Duration = Duration::from_secs(1);
/// Most other brokers that the client tries after that time.
const SUBSTITUTES_MAX: usize = 3;

/// The cluster id and the addresses that each source has last told this node.
pub(crate) type KnownBrokers = Arc<Mutex<BTreeMap<String, (String, Vec<String>)>>>;

/// Brokers and topics of a source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// Empty if the source tells none.
    pub cluster_id: String,
    /// The broker that creates topics.
    pub controller: i32,
    /// `HOST:PORT` of each live broker.
    pub brokers: BTreeMap<i32, String>,
    /// Topics by name, each with its partitions in order. A topic may have an error code instead.
    pub topics: BTreeMap<String, MetadataResponseTopic>,
}

impl Metadata {
    /// A partition with its leader and epoch.
    #[must_use]
    pub fn partition(&self, topic: &str, partition: i32) -> Option<&MetadataResponsePartition> {
        let all = &self.topics.get(topic)?.partitions;
        all.get(all.binary_search_by_key(&partition, |one| one.partition_index).ok()?)
    }

    /// The address of the leader of a partition.
    ///
    /// # Errors
    /// Kafka's code for the reason why it has none.
    pub fn leader(&self, topic: &str, partition: i32) -> Result<&str, ErrorCode> {
        let Some(found) = self.partition(topic, partition) else {
            let code = self.topics.get(topic).map(|topic| topic.error_code);
            return Err(code
                .filter(|code| *code != ErrorCode::NONE)
                .unwrap_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
        };
        self.brokers.get(&found.leader_id).map(String::as_str).ok_or(ErrorCode::LEADER_NOT_AVAILABLE)
    }
}

/// A client of one source. Its clones share the connections.
#[derive(Clone, Debug)]
pub struct Client {
    sources: Arc<dyn Sources>,
    effects: Effects,
    name: Arc<str>,
    known: KnownBrokers,
    shared: Arc<Mutex<ConnectionPool>>,
}

#[derive(Debug)]
struct ConnectionPool {
    cluster_id: Option<String>,
    idle: Vec<IdleConnection>,
}

#[derive(Debug)]
struct IdleConnection {
    /// `None` for a bootstrap server.
    address: Option<String>,
    opened: Duration,
    connection: Connection,
}

impl Client {
    /// Does not connect yet. Without `cluster_id`, the client pins the id that its first connection finds.
    #[must_use]
    pub(crate) fn new(
        sources: Arc<dyn Sources>,
        effects: Effects,
        known: KnownBrokers,
        name: &str,
        cluster_id: Option<&str>,
    ) -> Self {
        let shared = ConnectionPool { cluster_id: cluster_id.map(str::to_owned), idle: Vec::new() };
        Self { sources, effects, name: name.into(), known, shared: Arc::new(Mutex::new(shared)) }
    }

    /// The name of the source.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// A new connection for the caller alone, to `address` or else to a bootstrap server.
    ///
    /// # Errors
    /// The broker cannot be reached, refuses the login, or belongs to another cluster.
    pub async fn connect(&self, address: Option<&str>) -> Result<Connection, SourceError> {
        check_name(&self.name)?;
        let mut first = Box::pin(self.open(address));
        if address.is_some() {
            return first.await;
        }

        let mut others = Box::pin(self.open_substitute());
        let opened = match self.effects.timeout(HEAD_START, &mut first).await {
            Ok(opened) => opened,
            Err(_) => match select(first, &mut others).await {
                Either::Left((opened, _)) => opened,
                Either::Right((Some(connection), _)) => return Ok(connection),
                Either::Right((None, first)) => return first.await,
            },
        };

        match opened {
            Err(error) if error.is_transient() => others.await.ok_or(error),
            opened => opened,
        }
    }

    /// Tries the brokers of an earlier answer. Their errors mean nothing, because the addresses may be out of
    /// date.
    async fn open_substitute(&self) -> Option<Connection> {
        let addresses = {
            let pinned = self.shared().cluster_id.clone()?;
            let mut known = self.known.lock();
            let (_, all) = known.get_mut(self.name()).filter(|(id, _)| *id == pinned)?;
            let count = all.len().min(SUBSTITUTES_MAX);
            all.rotate_left(count);
            all.get(..count).filter(|some| !some.is_empty())?.to_vec()
        };

        let mut attempts = Vec::new();
        for address in &addresses {
            attempts.push(Box::pin(self.open(Some(address))));
        }
        select_ok(attempts).await.ok().map(|(connection, _)| connection)
    }

    async fn open(&self, address: Option<&str>) -> Result<Connection, SourceError> {
        let link =
            self.effects.executor.timeout(CONNECT_TIMEOUT, self.sources.connect(&self.name, address)).await;
        let link = link.map_err(|_| SourceError::Unreachable {
            name: self.name().to_owned(),
            address: address.unwrap_or("its bootstrap servers").to_owned(),
            cause: format!("no connection within {} s", CONNECT_TIMEOUT.as_secs()),
        })??;
        let mut connection = Connection::new(&self.name, link, Arc::clone(&self.effects.executor));
        let found = connection.ask(metadata_request(Some(&[]))).await?;
        self.check_cluster(connection.address(), &found)?;
        Ok(connection)
    }

    /// Sends a request to `address`, or else to a bootstrap server. It never sends it twice.
    ///
    /// # Errors
    /// There is no response. The error codes in a response are left to the caller.
    pub async fn ask<Q: Question>(
        &self,
        address: Option<&str>,
        question: Q,
    ) -> Result<Q::Answer, SourceError> {
        let mut kept = Box::pin(self.take(address)).await?;
        let answer = kept.connection.ask(question).await;
        self.keep(kept);
        answer
    }

    /// The highest version of `api` that both sides know.
    ///
    /// # Errors
    /// As [`Self::connect`].
    pub async fn version(&self, address: Option<&str>, api: ApiKey) -> Result<Option<i16>, SourceError> {
        let kept = Box::pin(self.take(address)).await?;
        let version = kept.connection.version(api);
        self.keep(kept);
        Ok(version)
    }

    /// The brokers, and the named topics or else all that the user may see. It creates no topic.
    ///
    /// # Errors
    /// There is no response, or it lists no broker.
    pub async fn metadata(&self, topics: Option<&[String]>) -> Result<Metadata, SourceError> {
        self.metadata_from(None, topics).await
    }

    /// As [`Self::metadata`], in the view of the broker at `address`.
    pub(crate) async fn metadata_from(
        &self,
        address: Option<&str>,
        topics: Option<&[String]>,
    ) -> Result<Metadata, SourceError> {
        let found = self.ask(address, metadata_request(topics)).await?;
        let cluster_id = self.check_cluster(address.unwrap_or("a bootstrap server"), &found)?;
        if found.brokers.is_empty() {
            return Err(self.refused(ApiKey::Metadata, "the brokers", ErrorCode::BROKER_NOT_AVAILABLE));
        }

        let mut metadata = Metadata { cluster_id, controller: found.controller_id, ..Metadata::default() };
        for broker in found.brokers {
            metadata.brokers.insert(broker.node_id, address_of(&broker.host, broker.port));
        }

        let brokers = (metadata.cluster_id.clone(), metadata.brokers.values().cloned().collect());
        self.known.lock().insert(self.name().to_owned(), brokers);
        for mut topic in found.topics {
            topic.partitions.sort_by_key(|partition| partition.partition_index);
            if let Some(name) = topic.name.clone() {
                metadata.topics.insert(name, topic);
            }
        }
        Ok(metadata)
    }

    /// The error for a code in a response. `subject` is a text such as "topic `orders`".
    #[must_use]
    pub fn refused(&self, api: ApiKey, subject: &str, code: ErrorCode) -> SourceError {
        if code.is_transient() {
            self.distrust(None);
        }
        SourceError::Refused { name: self.name().to_owned(), api, subject: printable(subject), code }
    }

    /// Checks a code in a response.
    ///
    /// # Errors
    /// [`Self::refused`], unless `code` means success.
    pub fn check(&self, api: ApiKey, subject: &str, code: ErrorCode) -> Result<(), SourceError> {
        if code == ErrorCode::NONE { Ok(()) } else { Err(self.refused(api, subject, code)) }
    }

    /// The error for a response that lacks a part which the request has asked for.
    #[must_use]
    pub fn unanswered(&self, api: ApiKey, subject: &str) -> SourceError {
        let found = format!("an answer to {} without {}", api.name(), printable(subject));
        SourceError::Malformed { name: self.name().to_owned(), address: "a broker".to_owned(), found }
    }

    fn check_cluster(&self, address: &str, response: &MetadataResponse) -> Result<String, SourceError> {
        self.check(ApiKey::Metadata, "the cluster", response.error_code)?;
        let found = printable(response.cluster_id.as_deref().unwrap_or_default());
        let expected = self.shared().cluster_id.get_or_insert_with(|| found.clone()).clone();
        if found == expected {
            return Ok(found);
        }
        if found.is_empty() {
            // A broker that does not know its cluster yet is no proof of another one.
            return Err(self.refused(
                ApiKey::Metadata,
                "the id of the cluster",
                ErrorCode::BROKER_NOT_AVAILABLE,
            ));
        }

        Err(SourceError::OtherCluster {
            name: self.name().to_owned(),
            address: address.to_owned(),
            expected,
            found,
        })
    }

    async fn take(&self, address: Option<&str>) -> Result<IdleConnection, SourceError> {
        let now = self.effects.clock.now();
        let idle = {
            let idle = &mut self.shared().idle;
            idle.retain(|kept| now.saturating_sub(kept.opened) < REUSE_TIME_MAX);
            idle.iter().position(|kept| kept.address.as_deref() == address).map(|at| idle.swap_remove(at))
        };
        if let Some(kept) = idle {
            return Ok(kept);
        }

        let connection = self.connect(address).await.inspect_err(|_| self.distrust(address))?;
        Ok(IdleConnection { address: address.map(str::to_owned), opened: now, connection })
    }

    fn keep(&self, kept: IdleConnection) {
        if kept.connection.is_open() {
            self.shared().idle.push(kept);
        } else {
            self.distrust(Some(kept.connection.address()));
        }
    }

    /// Closes the idle connections to a broker that has failed. The bootstrap server may be the same one, or may be behind
    /// its cluster.
    fn distrust(&self, address: Option<&str>) {
        self.shared().idle.retain(|kept| kept.address.is_some() && kept.address.as_deref() != address);
    }

    fn shared(&self) -> MutexGuard<'_, ConnectionPool> {
        self.shared.lock()
    }
}

fn metadata_request(topics: Option<&[String]>) -> MetadataRequest {
    let named = |name: &String| MetadataRequestTopic { name: Some(name.clone()), ..Default::default() };
    let topics = topics.map(|names| names.iter().map(named).collect());
    MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() }
}

pub(super) fn address_of(host: &str, port: i32) -> String {
    let is_ipv6 = host.contains(':') && !host.starts_with('[');
    printable(&if is_ipv6 { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}
