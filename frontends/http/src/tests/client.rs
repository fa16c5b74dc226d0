//! A front-end with a node, and an HTTP client for it.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Mutex;

use axum::body::Body;
use axum::routing::get;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use tidelog_broker::test_node::{CLUSTER, LIMITS, acl, change_access};
use tidelog_messages::protocol::AccessRequest;
use tidelog_tls::{HostAuthority, PemFile, scram};
use tidelog_wire::ids::NodeId;
use tokio_rustls::TlsConnector;

use super::super::api::routes::{Content, Route};
use tidelog_server::session::{ConnectionLimits, RequestMemory};

use super::super::api::schema;
use super::super::caller::HttpCaller;
use super::super::problem::ErrorBody;
use super::super::stall::Socket;
use super::*;

/// The host in the certificate.
const HOST: &str = "console.example.com";

pub(super) struct TestServer {
    pub(super) front_end: AdminFrontEnd,
    pub(super) address: SocketAddr,
    pub(super) broker: Arc<Broker>,
    tls: Option<TlsConnector>,
}

/// A front-end on a loopback address, whose node has not started.
pub(super) fn serve() -> TestServer {
    let broker =
        Broker::new(NodeId(0), LIMITS, BTreeSet::new(), Arc::default(), tidelog_broker::Effects::system());
    let settings =
        AdminSettings { hosts: ["tidelog.example.com".to_owned()].into(), ..AdminSettings::default() };
    TestServer::start(Arc::new(broker), "127.0.0.1", settings)
}

/// Pages that do only what all pages of the console do: a form, and a stream that is faster than any reader.
fn pages() -> Router<AdminState> {
    let form = async |caller: HttpCaller| caller.form_token();
    let send = async |caller: HttpCaller, token: String| caller.check_form(&token);
    let stream = async || {
        let events =
            futures_util::stream::repeat(Ok::<_, Infallible>(bytes::Bytes::from(vec![b':'; 64 << 10])));
        ([("content-type", "text/event-stream")], Body::from_stream(events))
    };
    Router::new().route("/test/form", get(form).post(send)).route("/test/stream", get(stream))
}

/// The most connections of a front-end in these tests.
pub(super) const CONNECTIONS_MAX: usize = 192;
/// Its places for event streams and waiting requests.
pub(super) const PLACES_MAX: usize = CONNECTIONS_MAX / 3;

pub(super) fn clients(broker: &Arc<Broker>) -> Arc<Clients> {
    let limits = ConnectionLimits {
        connections: CONNECTIONS_MAX,
        requests: 1,
        bytes: 32 << 20,
        all_answer_bytes: 48 << 20,
        stall: Duration::from_secs(30),
        hello: Duration::from_secs(10),
        answer_bytes_per_second_min: 256 << 10,
    };
    Clients::new(broker, Http::NAME, limits, RequestMemory::new(broker, limits.bytes))
}

/// A listener that the front-end takes for one on `host`, and its real address. So no test is open to other machines.
pub(super) fn bound(host: &str) -> (BoundListener, SocketAddr) {
    let BoundListener { listener, address } =
        BoundListener::of(TcpListener::bind("127.0.0.1:0").unwrap()).unwrap();
    (BoundListener { listener, address: SocketAddr::new(host.parse().unwrap(), address.port()) }, address)
}

impl TestServer {
    pub(super) fn start(broker: Arc<Broker>, host: &str, settings: AdminSettings) -> Self {
        let (listener, address) = bound(host);
        let routes = api::router(Purpose::Everything).merge(super::super::console::router()).merge(pages());
        let front_end =
            AdminFrontEnd::serve(clients(&broker), listener, settings, Purpose::Everything, routes);
        Self { front_end: front_end.unwrap(), address, broker, tls: None }
    }

    /// On a loopback address, as if the node had no Kafka listener.
    pub(super) fn local(node: &TestNode) -> Self {
        Self::start(node.broker(LIMITS), "127.0.0.1", AdminSettings::default())
    }

    /// On a loopback address, for anonymous callers who may do everything.
    pub(super) fn anonymous(node: &TestNode) -> Self {
        let settings = AdminSettings { has_anonymous_clients: true, ..AdminSettings::default() };
        Self::start(node.broker(LIMITS), "127.0.0.1", settings)
    }

    /// On all addresses, with TLS.
    pub(super) fn open(node: &TestNode) -> Self {
        let authority = HostAuthority::create().unwrap();
        let pair = authority.issue_server(&[HOST.parse().unwrap()]).unwrap();
        let file = |text| PemFile { path: Path::new("admin.pem"), text };
        let tls = Some(HostCredentials::parse(&file(&pair.cert), &file(&pair.key), None).unwrap());
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(authority.cert_pem().as_bytes()).unwrap()).unwrap();

        let config = rustls::ClientConfig::builder_with_provider(tidelog_tls::provider());
        let config = config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        let settings = AdminSettings { tls, has_anonymous_clients: true, ..AdminSettings::default() };
        let served = Self::start(node.broker(LIMITS), "0.0.0.0", settings);
        Self { tls: Some(Arc::new(config.with_no_client_auth()).into()), ..served }
    }

    /// A client without a login.
    pub(super) fn client(&self) -> Client {
        let host = if self.tls.is_some() {
            format!("{HOST}:{}", self.address.port())
        } else {
            self.address.to_string()
        };
        let headers = format!("Host: {host}\r\n");
        Client { address: self.address, tls: self.tls.clone(), headers, succeeded: Arc::default() }
    }

    /// Sets the password of a user, who gets these operations on these resources.
    pub(super) async fn set_user(&self, name: &str, password: &str, rules: &[(&str, &str)]) {
        let keys = Box::new(scram::user_keys(CLUSTER, name, password));
        change_access(&self.broker, AccessRequest::SetUser { name: name.to_owned(), keys }).await;
        for (operations, resource) in rules {
            change_access(
                &self.broker,
                AccessRequest::Allow(acl(&format!("user:{name}"), operations, resource)),
            )
            .await;
        }
    }

    pub(super) fn channel_names(&self) -> Vec<String> {
        self.broker
            .cluster()
            .metadata(None)
            .unwrap()
            .channels
            .into_iter()
            .map(|channel| channel.name)
            .collect()
    }
}

#[derive(Debug)]
pub(super) struct Answer {
    pub(super) status: u16,
    /// In lower case.
    pub(super) head: String,
    pub(super) body: String,
    /// The value of `Set-Cookie`.
    pub(super) cookie: Option<String>,
}

impl Answer {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    /// Status and error code.
    pub(super) fn refusal(&self) -> String {
        let body: Value = serde_json::from_str(&self.body).unwrap_or_default();
        format!("{} {}", self.status, body["code"].as_str().unwrap_or(&self.body))
    }
}

pub(super) fn parsed(answer: &Answer) -> Value {
    serde_json::from_str(&answer.body).unwrap()
}

#[derive(Clone)]
pub(super) struct Client {
    address: SocketAddr,
    tls: Option<TlsConnector>,
    headers: String,
    /// The operations that had a successful answer.
    pub(super) succeeded: Arc<Mutex<BTreeSet<&'static str>>>,
}

impl Client {
    pub(super) fn with(&self, header: &str) -> Self {
        Self { headers: format!("{}{header}\r\n", self.headers), ..self.clone() }
    }

    pub(super) fn basic(&self, user: &str, password: &str) -> Self {
        self.with(&format!("Authorization: Basic {}", STANDARD.encode(format!("{user}:{password}"))))
    }

    /// A client with the cookie of a new session.
    pub(super) async fn logged_in(&self, user: &str, password: &str) -> Self {
        let answer = self.json("POST", "/v1/session", json!({ "user": user, "password": password })).await;
        assert_eq!(answer.status, 204, "{answer:?}");
        self.with(&format!("Cookie: other=1; {}", answer.cookie.unwrap().split(';').next().unwrap()))
    }

    /// Sends the head of a request, and returns its connection.
    pub(super) async fn begin(&self, method: &str, path: &str) -> Box<dyn Socket> {
        self.begin_in("HTTP/1.1", method, path).await
    }

    /// Requests an event stream. HTTP/1.0 has no chunks, whose framing could interrupt an event anywhere.
    pub(super) async fn begin_events(&self, path: &str) -> Box<dyn Socket> {
        self.begin_in("HTTP/1.0", "GET", path).await
    }

    async fn begin_in(&self, version: &str, method: &str, path: &str) -> Box<dyn Socket> {
        let stream = TcpStream::connect(self.address).await.unwrap();
        let mut socket: Box<dyn Socket> = match &self.tls {
            Some(tls) => Box::new(tls.connect(ServerName::try_from(HOST).unwrap(), stream).await.unwrap()),
            None => Box::new(stream),
        };
        let head = format!("{method} {path} {version}\r\n{}Connection: close\r\n\r\n", self.headers);
        socket.write_all(head.as_bytes()).await.unwrap();
        socket
    }

    pub(super) async fn send(&self, method: &str, path: &str, body: &[u8]) -> Answer {
        let mut socket = self.with(&format!("Content-Length: {}", body.len())).begin(method, path).await;
        socket.write_all(body).await.unwrap();
        socket.flush().await.unwrap();
        let answer = read(socket).await;
        if let Some(route) = ROUTES.iter().find(|route| is_for(route, method, path)) {
            check(route, &answer);
            self.succeeded.lock().unwrap().extend((answer.status < 300).then_some(route.operation));
        }
        answer
    }

    pub(super) async fn get(&self, path: &str) -> Answer {
        self.send("GET", path, b"").await
    }

    pub(super) async fn json(&self, method: &str, path: &str, body: Value) -> Answer {
        self.with("Content-Type: application/json").send(method, path, body.to_string().as_bytes()).await
    }

    /// Sends a request that must succeed. `null` stands for no body, also in the result.
    pub(super) async fn ok(&self, method: &str, path: &str, body: Value) -> Value {
        let answer = if body.is_null() {
            self.send(method, path, b"").await
        } else {
            self.json(method, path, body).await
        };
        assert!(answer.status < 300, "{method} {path}: {answer:?}");
        serde_json::from_str(&answer.body).unwrap_or_default()
    }

    pub(super) async fn read(&self, path: &str) -> Value {
        self.ok("GET", path, Value::Null).await
    }
}

pub(super) async fn read(mut socket: Box<dyn Socket>) -> Answer {
    let mut text = String::new();
    socket.read_to_string(&mut text).await.unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    let cookie = head.lines().find_map(|line| line.strip_prefix("set-cookie: ")).map(str::to_owned);
    Answer { status, head: head.to_ascii_lowercase(), body: body.to_owned(), cookie }
}

fn is_for(route: &Route, method: &str, path: &str) -> bool {
    let wanted = route.path.split('/');
    let found = path.split('?').next().unwrap().split('/');
    let agrees =
        wanted.clone().zip(found.clone()).all(|(wanted, found)| wanted == found || wanted.starts_with('{'));
    route.method == method && wanted.count() == found.count() && agrees
}

/// The answer must be what the document says, and must have no other fields.
fn check(route: &Route, answer: &Answer) {
    let describe = match route.answers.iter().find(|(status, _)| *status == answer.status) {
        Some((_, Content::Empty)) => return assert_eq!(answer.body, ""),
        Some((_, Content::Metrics)) => return assert_eq!(answer.header("content-type"), Some(PROMETHEUS)),
        Some((_, Content::Events(_))) => return,
        Some((_, Content::Json(describe))) => *describe,
        None if answer.status >= 400 => schema::of::<ErrorBody<'_>>(),
        None => panic!("{} has no status {}", route.operation, answer.status),
    };

    assert_eq!(answer.header("content-type"), Some("application/json"), "{answer:?}");
    let strict = schema::strict(describe, schema::for_answers());
    assert_eq!(schema::check(&strict, &parsed(answer), route.operation), Ok(()), "{}", answer.body);
}

pub(super) async fn ask(address: SocketAddr, method: &str, path: &str) -> Answer {
    ask_as(&format!("Host: {address}\r\n"), address, method, path).await
}

pub(super) async fn ask_as(headers: &str, address: SocketAddr, method: &str, path: &str) -> Answer {
    Client { address, tls: None, headers: headers.to_owned(), succeeded: Arc::default() }
        .send(method, path, b"")
        .await
}
