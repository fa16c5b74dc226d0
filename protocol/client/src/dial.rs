//! Connects to a node by its host names or IP addresses.
//!
//! The cluster's metadata and the profile may contain different addresses. For example, if all
//! machines move, the metadata is outdated until the nodes have connected to each other. A host
//! name may also resolve to several addresses, and the node may listen on only one of them:
//! `localhost` is `::1` on some systems and `127.0.0.1` on others. The client tries all addresses
//! with staggered starts, and keeps the first connection with the certificate of the node.
//!
//! The client resolves names again for each attempt. If a lookup takes longer than the attempt, it
//! continues in the background, and the next attempt uses its result.
//!
//! Before a new connection, the client reads its certificate files again. So a program that runs for a long time
//! needs no restart for a new certificate or authority.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_messages::protocol::{CLOSE_CODE_CERTIFICATE, CLOSE_CODE_LOGIN, LoginProof};
use tidelog_tls::{
    Credentials, Holder, PemFile, Protocol, Refusal, TlsError, client_config, expect_node, first_success,
    login_config, node_name, peer_holder, refusal,
};
use tidelog_wire::ids::{ClusterId, Incarnation, NodeId};
use tidelog_wire::limits;
use tokio::time::{Instant, timeout};

use crate::cluster::CallError;
use crate::error::ClientError;
use crate::link::{Link, LinkError};
use crate::login::Login;
use crate::options::ClientOptions;
use crate::profile::{self, Profile};

/// Most addresses of one host name that the client tries.
const ADDRESSES_MAX: usize = 8;
/// How long to wait until the nodes have received the close of the connections.
const FAREWELL: Duration = Duration::from_millis(200);

/// Shortest time between two reads of the certificate files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Why a connection to one address failed.
struct Failure {
    reason: String,
    /// A server answered, but one end rejected the certificate of the other.
    untrusted: bool,
}

/// A running lookup of a host name.
type Lookup = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>>;
/// The running lookup of one host name, if there is one.
type LookupSlot = Arc<tokio::sync::Mutex<Option<Lookup>>>;

/// Opens connections. Clones share their sockets and lookups.
#[derive(Clone)]
pub(crate) struct Dialer {
    /// The origin in the first welcome that had one. A cluster with another origin uses the same
    /// generations for other channels, so the client never talks to it.
    pub(crate) origin: Arc<std::sync::OnceLock<Incarnation>>,
    pub(crate) cluster: ClusterId,
    identity: Identity,
    /// It changes when a client with a login reads its authorities again.
    quic: Arc<Mutex<quinn::ClientConfig>>,
    transport: Arc<quinn::TransportConfig>,
    endpoint_v4: Arc<Mutex<Option<quinn::Endpoint>>>,
    endpoint_v6: Arc<Mutex<Option<quinn::Endpoint>>>,
    lookups: Arc<Mutex<BTreeMap<String, LookupSlot>>>,
    /// When the certificate files were last read.
    loaded: Arc<Mutex<Instant>>,
}

/// How the client proves who it is.
#[derive(Clone)]
enum Identity {
    Certificate(Credentials),
    /// The client trusts the authorities in the file `ca`.
    Login {
        login: Login,
        ca: PathBuf,
    },
}

impl Dialer {
    pub(crate) fn new(profile: &Profile, options: &ClientOptions) -> Result<Self, ClientError> {
        let quic = client_config(&profile.credentials, Protocol::Native)?;
        Self::with(profile.cluster, Identity::Certificate(profile.credentials.clone()), quic, options)
    }

    /// The dialer of a client without a certificate, for the cluster of the authorities in the file `ca`.
    pub(crate) async fn with_login(
        login: Login,
        ca: PathBuf,
        options: &ClientOptions,
    ) -> Result<Self, ClientError> {
        let (quic, cluster) = load_authorities(&ca).await?;
        Self::with(cluster, Identity::Login { login, ca }, quic, options)
    }

    fn with(
        cluster: ClusterId,
        identity: Identity,
        quic: quinn::ClientConfig,
        options: &ClientOptions,
    ) -> Result<Self, ClientError> {
        Ok(Self {
            cluster,
            identity,
            quic: Arc::new(Mutex::new(quic)),
            transport: Arc::new(transport(options)?),
            endpoint_v4: Arc::default(),
            endpoint_v6: Arc::default(),
            lookups: Arc::default(),
            loaded: Arc::new(Mutex::new(Instant::now())),
            origin: Arc::default(),
        })
    }

    /// Finds a node at one of the `addresses`, and returns its id and that address. Only for a client with a login.
    pub(crate) async fn find_node(&self, addresses: &[String]) -> Result<(NodeId, String), ClientError> {
        // The handshake accepts every node, whatever this name is.
        let name = node_name(NodeId(0), self.cluster);
        let attempt = |text: &String| {
            let connecting = self.clone().connect(text.clone(), name.clone());
            let text = text.clone();
            async move { Ok((connecting.await?, text)) }
        };
        let attempts: Vec<_> = addresses.iter().map(attempt).collect();
        let (connection, address) =
            first_success(attempts).await.map_err(|failures: Vec<Vec<Failure>>| {
                match summed_up(failures.into_iter().flatten()) {
                    Failure { reason, untrusted: true } => ClientError::Untrusted { tried: reason },
                    Failure { reason, untrusted: false } => ClientError::Unreachable { tried: reason },
                }
            })?;

        match peer_holder(&connection, self.cluster)? {
            Holder::Node(node) => Ok((node, address)),
            Holder::Authority | Holder::Client(_) => Err(TlsError::NoCertificate.into()),
        }
    }

    /// Connects to `node`. Each of `addresses` is a host name or IP address with a port.
    pub(crate) async fn dial(
        &self,
        node: NodeId,
        addresses: &[String],
        options: &ClientOptions,
    ) -> Result<Arc<Link>, CallError> {
        self.reload().await;
        let proof = self.proof().await?;
        let name = node_name(node, self.cluster);
        let attempt = |text: &String| self.clone().connect_to(node, text.clone(), name.clone());
        let attempts: Vec<_> = addresses.iter().map(attempt).collect();
        let connection = first_success(attempts)
            .await
            .map_err(|failures| all_failed(node, failures.into_iter().flatten()))?;
        let link = Link::greet(node, connection.clone(), proof, options).await;
        let link = link.map_err(|error| match error {
            LinkError::Protocol { node, source } => fatal(ClientError::Protocol { node, source }),
            // A node checks the client's certificate after the client has completed the handshake.
            LinkError::Lost { .. }
            | LinkError::Silent { .. }
            | LinkError::Full { .. }
            | LinkError::Finished { .. }
            | LinkError::Unanswered { .. } => match connection.close_reason() {
                Some(reason) => refused_login(node, &reason)
                    .unwrap_or_else(|| all_failed(node, [ended(&connection.remote_address(), &reason)])),
                None => CallError::NotSent { reason: error.to_string() },
            },
        })?;

        if link.welcome.cluster != self.cluster {
            let expected = self.cluster;
            let found = link.welcome.cluster;
            return Err(fatal(ClientError::WrongCluster { node, expected, found }));
        }
        if let Some(found) = link.welcome.origin {
            let expected = *self.origin.get_or_init(|| found);
            if found != expected {
                return Err(fatal(ClientError::ClusterReplaced { node, expected, found }));
            }
        }
        Ok(link)
    }

    async fn proof(&self) -> Result<Option<LoginProof>, CallError> {
        let Identity::Login { login, .. } = &self.identity else { return Ok(None) };
        let missing = |error| CallError::Untrusted { reason: format!("the client has no token: {error}") };
        login.proof().await.map(Some).map_err(missing)
    }

    /// Uses what the certificate files have now. Keeps the current certificates if the files are not usable.
    async fn reload(&self) {
        {
            let mut loaded = self.loaded.lock();
            if loaded.elapsed() < RELOAD_INTERVAL {
                return;
            }
            *loaded = Instant::now();
        }
        match self.identity.clone() {
            Identity::Certificate(credentials) => {
                drop(tokio::task::spawn_blocking(move || profile::reload(&credentials)).await);
            }
            Identity::Login { ca, .. } => {
                if let Ok((quic, cluster)) = load_authorities(&ca).await
                    && cluster == self.cluster
                {
                    *self.quic.lock() = quic;
                }
            }
        }
    }

    fn quic(&self) -> quinn::ClientConfig {
        let mut quic = self.quic.lock().clone();
        quic.transport_config(Arc::clone(&self.transport));
        quic
    }

    /// As [`Dialer::connect`], and fails if another node than `node` answers.
    async fn connect_to(
        self,
        node: NodeId,
        text: String,
        name: String,
    ) -> Result<quinn::Connection, Vec<Failure>> {
        let cluster = self.cluster;
        let connection = self.connect(text.clone(), name).await?;
        expect_node(&connection, cluster, node).map_err(|error| vec![failed(&text, &error)])?;
        Ok(connection)
    }

    /// Connects to the address `text`. The server must present a certificate for `name`.
    async fn connect(self, text: String, name: String) -> Result<quinn::Connection, Vec<Failure>> {
        match self.lookup(&text).await {
            Ok(found) => self.first_of(found, &text, &name).await,
            Err(error) => Err(vec![failed(&text, &error)]),
        }
    }

    /// Resolves `text`. If the caller stops waiting, the next caller continues the same lookup.
    async fn lookup(&self, text: &str) -> io::Result<Vec<SocketAddr>> {
        let pending = self.pending(text);
        let mut pending = pending.lock().await;
        let lookup = pending.get_or_insert_with(|| {
            let text = text.to_owned();
            Box::pin(async move { Ok(tokio::net::lookup_host(text).await?.collect()) })
        });
        let found = lookup.await;
        *pending = None;
        found
    }

    fn pending(&self, text: &str) -> LookupSlot {
        let mut lookups = self.lookups.lock();
        lookups.entry(text.to_owned()).or_default().clone()
    }

    async fn first_of(
        &self,
        found: Vec<SocketAddr>,
        text: &str,
        name: &str,
    ) -> Result<quinn::Connection, Vec<Failure>> {
        if found.is_empty() {
            return Err(vec![failed(&text, &"it has no address")]);
        }

        let attempt = |address: SocketAddr| {
            let dialer = self.clone();
            let name = name.to_owned();
            // `connect_with` sends at once, so call it only when this attempt starts.
            async move {
                let endpoint = dialer.endpoint(address).map_err(|error| failed(&address, &error))?;
                let connecting = endpoint.connect_with(dialer.quic(), address, &name);
                let connecting = connecting.map_err(|error| failed(&address, &error))?;
                connecting.await.map_err(|error| ended(&address, &error))
            }
        };
        let attempts: Vec<_> = found.into_iter().take(ADDRESSES_MAX).map(attempt).collect();
        first_success(attempts).await
    }

    fn endpoint(&self, address: SocketAddr) -> Result<quinn::Endpoint, ClientError> {
        let (slot, any): (_, SocketAddr) = if address.is_ipv4() {
            (&self.endpoint_v4, (Ipv4Addr::UNSPECIFIED, 0).into())
        } else {
            (&self.endpoint_v6, (Ipv6Addr::UNSPECIFIED, 0).into())
        };
        let mut slot = slot.lock();
        if let Some(endpoint) = &*slot {
            return Ok(endpoint.clone());
        }

        let made = tidelog_tls::udp_socket(any).and_then(|socket| {
            let runtime = Arc::new(quinn::TokioRuntime);
            quinn::Endpoint::new(tidelog_tls::client_endpoint_config(), None, socket, runtime)
        });
        let endpoint = made.map_err(|source| ClientError::Socket { source: Arc::new(source) })?;
        *slot = Some(endpoint.clone());
        Ok(endpoint)
    }

    /// Closes all connections. Waits a short time until the nodes have received the close.
    pub(crate) async fn close(&self) {
        let mut endpoints = Vec::new();
        for slot in [&self.endpoint_v4, &self.endpoint_v6] {
            endpoints.extend(slot.lock().take());
        }
        for endpoint in endpoints {
            endpoint.close(0_u32.into(), b"client is done");
            // A dead node does not confirm the close.
            drop(timeout(FAREWELL, endpoint.wait_idle()).await);
        }
    }
}

fn failed(at: &dyn Display, error: &dyn Display) -> Failure {
    Failure { reason: format!("{at}: {error}"), untrusted: false }
}

/// Describes a connection that ended before the client could use it.
fn ended(at: &dyn Display, error: &quinn::ConnectionError) -> Failure {
    if let quinn::ConnectionError::ApplicationClosed(close) = error
        && close.error_code == CLOSE_CODE_CERTIFICATE.into()
    {
        return Failure {
            reason: format!("{at}: {}", String::from_utf8_lossy(&close.reason)),
            untrusted: true,
        };
    }
    match refusal(error) {
        Some(Refusal::OfPeer(reason) | Refusal::ByPeer(reason)) => {
            Failure { reason: format!("{at}: {reason}"), untrusted: true }
        }
        Some(Refusal::Elsewhere(reason)) => failed(at, &reason),
        None => failed(at, error),
    }
}

/// The error if the node has closed a new connection because of its password or token.
fn refused_login(node: NodeId, error: &quinn::ConnectionError) -> Option<CallError> {
    let quinn::ConnectionError::ApplicationClosed(close) = error else { return None };
    let reason = String::from_utf8_lossy(&close.reason).into_owned();
    (close.error_code == CLOSE_CODE_LOGIN.into()).then(|| fatal(ClientError::LoginRefused { node, reason }))
}

fn summed_up(failures: impl IntoIterator<Item = Failure>) -> Failure {
    let failures: Vec<_> = failures.into_iter().collect();
    let untrusted = failures.iter().any(|failure| failure.untrusted);
    // If a server answered at one address and rejected the certificate, the failures of other
    // addresses do not matter.
    let told = failures.into_iter().filter(|failure| failure.untrusted == untrusted);
    Failure { reason: told.map(|failure| failure.reason).collect::<Vec<_>>().join(", "), untrusted }
}

fn all_failed(node: NodeId, failures: impl IntoIterator<Item = Failure>) -> CallError {
    let Failure { reason, untrusted } = summed_up(failures);
    let reason = format!("node {node} at {reason}");
    if untrusted { CallError::Untrusted { reason } } else { CallError::NotSent { reason } }
}

async fn load_authorities(path: &Path) -> Result<(quinn::ClientConfig, ClusterId), ClientError> {
    let text = profile::read_in_background(path.to_owned()).await?;
    Ok(login_config(&PemFile { path, text: &text })?)
}

fn fatal(error: ClientError) -> CallError {
    CallError::Fatal(Box::new(error))
}

fn transport(options: &ClientOptions) -> Result<quinn::TransportConfig, ClientError> {
    let window =
        |bytes: usize| quinn::VarInt::try_from(u64::try_from(bytes).unwrap_or(u64::MAX)).unwrap_or_default();
    let idle = quinn::IdleTimeout::try_from(options.idle).map_err(|_| ClientError::Option {
        name: "idle",
        found: format!("{:?}", options.idle),
        allowed: "less than 2^62 ms",
    })?;
    let mut transport = tidelog_tls::transport_config();

    transport
        .keep_alive_interval(Some(options.keep_alive))
        .max_idle_timeout(Some(idle))
        .stream_receive_window(window(limits::STREAM_WINDOW_BYTES))
        .receive_window(window(2 * limits::STREAM_WINDOW_BYTES))
        .send_window(u64::try_from(2 * limits::STREAM_WINDOW_BYTES).unwrap_or(u64::MAX));
    Ok(transport)
}

#[cfg(test)]
mod tests {
    use tokio::net::UdpSocket;

    use super::*;
    use crate::tests::fake::FakeCluster;

    /// Regression test. A profile contained `localhost`, which many systems resolve to `::1` first.
    /// No node listened there, and the client tried no other address.
    #[tokio::test]
    async fn all_addresses_of_a_host_name_are_tried() {
        let cluster = FakeCluster::start().await;
        let dialer = Dialer::new(&cluster.profile, &ClientOptions::default()).unwrap();
        let node: SocketAddr = cluster.profile.nodes[0].native.parse().unwrap();
        let found = [(Ipv6Addr::LOCALHOST, node.port()).into(), node];
        let name = node_name(NodeId(0), cluster.profile.cluster);
        let connection = dialer.first_of(found.to_vec(), "localhost", &name).await.ok().unwrap();
        assert_eq!(connection.remote_address(), node);
    }

    /// Regression test. A name server took longer than the connect timeout. Each attempt started a
    /// new lookup, and the client never reached the node.
    #[tokio::test]
    async fn the_next_attempt_uses_a_lookup_that_took_too_long() {
        let cluster = FakeCluster::start().await;
        let dialer = Dialer::new(&cluster.profile, &ClientOptions::default()).unwrap();
        let found: SocketAddr = (Ipv4Addr::LOCALHOST, 1).into();
        let (answer, answered) = tokio::sync::oneshot::channel();
        let slow = async move { Ok(vec![answered.await.unwrap()]) };
        *dialer.pending("slow.invalid:1").lock().await = Some(Box::pin(slow));
        timeout(Duration::from_millis(10), dialer.lookup("slow.invalid:1")).await.unwrap_err();
        answer.send(found).unwrap();
        assert_eq!(dialer.lookup("slow.invalid:1").await.unwrap(), [found]);
    }

    /// Regression test. The client connected to all addresses of a name at once, without a head
    /// start for the first.
    #[tokio::test]
    async fn the_next_address_is_tried_after_a_head_start() {
        let cluster = FakeCluster::start().await;
        let dialer = Dialer::new(&cluster.profile, &ClientOptions::default()).unwrap();
        let name = node_name(NodeId(0), cluster.profile.cluster);
        let silent = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let next = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let found = vec![silent.local_addr().unwrap(), next.local_addr().unwrap()];
        let started = Instant::now();
        let mut datagram = [0; 2048];

        tokio::select! {
            _ = dialer.first_of(found, "localhost", &name) => panic!("no server listens there"),
            received = next.recv_from(&mut datagram) => assert!(received.is_ok()),
        }
        assert!(started.elapsed() >= Duration::from_millis(100), "{:?}", started.elapsed());
    }
}
