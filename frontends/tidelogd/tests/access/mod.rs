//! Kafka clients from other machines: several listeners, TLS, certificates and passwords, against a
//! real `tidelogd` process.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustix::process::Signal;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tidelog_messages::kafka::*;
use tidelog_messages::protocol::{self, AccessRequest};
use tidelog_tls::scram::{ScramHash, user_keys};
use tidelog_tls::{HostAuthority, PemPair};
use tidelog_wire::address::Host;
use tidelog_wire::ids::{ChannelUuid, NodeId};
use tidelog_wire::limits::KAFKA_FRAME_BYTES_BEFORE_LOGIN;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::cluster::{self, Node, Ports, TIMEOUT, eventually_async, get};
use crate::kafka_client::share::{GROUP, Member};
use crate::kafka_client::{Client, ask};

/// The host in the certificate of the node.
const HOST: &str = "kafka.example.com";
/// The first byte of a TLS alert.
const TLS_ALERT: u8 = 21;

/// A node with a listener of each kind.
struct Scene {
    node: Node,
    folder: tempfile::TempDir,
    authority: HostAuthority,
    ports: Ports,
}

impl Scene {
    async fn start() -> Self {
        Self::start_with(&[]).await
    }

    async fn start_with(more: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let authority = HostAuthority::create().unwrap();
        std::fs::write(folder.path().join("ca.pem"), authority.cert_pem()).unwrap();
        write_pair(folder.path(), &authority, HOST);

        let ports = Ports::reserve();
        let path = |name: &str| folder.path().join(name).display().to_string();
        let at = |place: u16| format!("127.0.0.1:{}", ports.first() + place);
        let flags = [
            ("--base-port", ports.first().to_string()),
            ("--kafka-listen", format!("inside={},password={},certificate={}", at(2), at(4), at(5))),
            ("--kafka-advertise", format!("password={HOST}:9094")),
            ("--kafka-security", "password=sasl_tls,certificate=tls".to_owned()),
            ("--kafka-tls-cert", path("kafka.pem")),
            ("--kafka-tls-key", path("kafka.key")),
            ("--kafka-tls-client-ca", path("ca.pem")),
        ];

        let flags: Vec<&str> =
            flags.iter().flat_map(|(flag, value)| [*flag, value]).chain(more.iter().copied()).collect();
        let node = Node::start(&folder.path().join("data"), &flags).await;
        Self { folder, authority, node, ports }
    }

    fn address(&self, place: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.ports.first() + place))
    }

    /// The listener without TLS.
    fn inside(&self) -> SocketAddr {
        self.address(2)
    }

    /// The listener whose clients have passwords.
    fn password(&self) -> SocketAddr {
        self.address(4)
    }

    /// The listener whose clients have certificates.
    fn certificate(&self) -> SocketAddr {
        self.address(5)
    }

    /// Connects as a client that verifies that it reaches `host`.
    async fn dial(
        &self,
        address: SocketAddr,
        host: &str,
        user: Option<&PemPair>,
    ) -> std::io::Result<TlsStream<TcpStream>> {
        let der = |text: &str| CertificateDer::from_pem_slice(text.as_bytes()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(der(self.authority.cert_pem())).unwrap();

        let provider = tidelog_tls::provider();
        let begun = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let begun = begun.unwrap().with_root_certificates(roots);
        let config = match user {
            Some(pair) => {
                let key = PrivateKeyDer::from_pem_slice(pair.key.as_bytes()).unwrap();
                begun.with_client_auth_cert(vec![der(&pair.cert)], key).unwrap()
            }
            None => begun.with_no_client_auth(),
        };

        let name = ServerName::try_from(host.to_owned()).unwrap();
        let stream = eventually_async("a connection", || TcpStream::connect(address)).await;
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    }

    async fn metrics(&self) -> String {
        get(self.node.admin, "/metrics").await.unwrap().1
    }

    /// Waits until a counter has this value.
    async fn counted(&self, name: &str, value: u64) {
        let line = format!("\n{name} {value}\n");
        eventually_async(&line, || async { self.metrics().await.contains(&line).then_some(()) }).await;
    }
}

/// Writes the certificate of the node for `host`.
fn write_pair(folder: &Path, authority: &HostAuthority, host: &str) {
    let pair = authority.issue_server(&[host.parse::<Host>().unwrap()]).unwrap();
    std::fs::write(folder.join("kafka.key"), pair.key).unwrap();
    std::fs::write(folder.join("kafka.pem"), pair.cert).unwrap();
}

/// The only broker in an answer.
fn broker(metadata: &MetadataResponse) -> String {
    assert_eq!(metadata.brokers.len(), 1);
    format!("{}:{}", metadata.brokers[0].host, metadata.brokers[0].port)
}

/// Reads until the node closes the connection.
async fn rest(stream: &mut (impl tokio::io::AsyncRead + Unpin)) -> Vec<u8> {
    let mut answer = Vec::new();
    let read = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut answer)).await;
    // The node may reset the connection, because it did not read everything.
    read.expect("the node closes the connection").unwrap_or_default();
    answer
}

/// Each listener names its own address, and a certificate is worth a login.
#[tokio::test(flavor = "multi_thread")]
async fn clients_get_the_addresses_of_the_listener_that_they_use() {
    let scene = Scene::start().await;
    let all = || MetadataRequest { topics: None, ..Default::default() };
    let mut inside = Client::connect(scene.inside()).await;
    assert_eq!(broker(&ask!(inside, 9, Metadata, all())), scene.inside().to_string());

    let described = ask!(inside, 0, DescribeCluster, DescribeClusterRequest::default());
    assert_eq!(i32::from(scene.inside().port()), described.brokers[0].port);
    let group = FindCoordinatorRequest { key: "g".to_owned(), ..Default::default() };
    let found = ask!(inside, 2, FindCoordinator, group);
    assert_eq!((found.error_code, found.port), (ErrorCode::NONE, i32::from(scene.inside().port())));

    // Such a client is set to SASL, and would otherwise only see a closed connection.
    let handshake = SaslHandshakeRequest { mechanism: "PLAIN".to_owned() };
    assert_eq!(ask!(inside, 1, SaslHandshake, handshake).error_code, ErrorCode::ILLEGAL_SASL_STATE);

    let alice = scene.authority.issue_user("alice").unwrap();
    let stream = scene.dial(scene.certificate(), HOST, Some(&alice)).await.unwrap();
    let mut client = Client::over(stream);
    assert_eq!(broker(&ask!(client, 9, Metadata, all())), scene.certificate().to_string());

    // Without a certificate, the client gets nothing.
    let answer = match scene.dial(scene.certificate(), HOST, None).await {
        Ok(mut stream) => rest(&mut stream).await,
        Err(_) => Vec::new(),
    };
    assert!(answer.is_empty());

    scene.counted("tidelog_kafka_logins_failed_total", 1).await;
    assert!(scene.dial(scene.password(), "other.example.com", None).await.is_err(), "wrong host name");
    let logged = scene.node.logged();
    assert!(logged.contains("E2280") && logged.contains("does not name 127.0.0.1"), "{logged}");
}

/// Unknown clients can use little memory and time, and reach nothing but the login.
#[tokio::test(flavor = "multi_thread")]
async fn hostile_bytes_before_the_login_close_their_connection_only() {
    let scene = Scene::start().await;
    let mut inside = Client::connect(scene.inside()).await;
    let metadata = encode_request(9, 1, None, &Request::Metadata(MetadataRequest::default()));
    let oversized = i32::try_from(KAFKA_FRAME_BYTES_BEFORE_LOGIN + 1).unwrap().to_be_bytes();
    let hostile: [&[u8]; 5] = [b"GET / HTTP/1.1\r\n\r\n", &[0xff; 64], &oversized, &[0, 0, 0, 0], &metadata];

    for bytes in &hostile[..2] {
        let mut stream = eventually_async("a connection", || TcpStream::connect(scene.password())).await;
        stream.write_all(bytes).await.unwrap();
        let answer = rest(&mut stream).await;
        assert!(answer.is_empty() || answer[0] == TLS_ALERT, "{answer:?}");
    }

    for bytes in hostile {
        let mut stream = scene.dial(scene.password(), HOST, None).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        stream.flush().await.unwrap();
        assert!(rest(&mut stream).await.is_empty(), "{bytes:?}");
    }

    // More requests than any client needs.
    let mut client = Client::over(scene.dial(scene.password(), HOST, None).await.unwrap());
    for _ in 0..16 {
        let found = ask!(client, 0, ApiVersions, ApiVersionsRequest::default());
        assert!(found.api_keys.iter().any(|api| api.api_key == ApiKey::SaslAuthenticate.number()));
    }

    assert!(rest(&mut client.stream).await.is_empty());
    scene.counted("tidelog_kafka_connections_broken_total", 8).await;
    let request = MetadataRequest { topics: None, ..Default::default() };
    assert_eq!(ask!(inside, 9, Metadata, request).brokers.len(), 1, "other clients notice nothing");
    let lines = scene.node.logged().matches("the connection of a Kafka client is closed").count();
    assert!((1..=8).contains(&lines), "{lines}");
}

/// New connections use a new certificate after SIGHUP. Existing ones continue.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_certificate_needs_no_restart() {
    let scene = Scene::start().await;
    let alice = scene.authority.issue_user("alice").unwrap();
    let old = scene.dial(scene.certificate(), HOST, Some(&alice)).await.unwrap();
    let mut client = Client::over(old);
    write_pair(scene.folder.path(), &scene.authority, "new.example.com");
    scene.node.signal(Signal::HUP);
    eventually_async("the new certificate", || async {
        scene.dial(scene.certificate(), "new.example.com", Some(&alice)).await.ok()
    })
    .await;
    eventually_async("a warning, because clients of another listener use the old name", || async {
        scene.node.logged().contains(&format!("does not name {HOST}")).then_some(())
    })
    .await;
    assert!(scene.dial(scene.certificate(), HOST, Some(&alice)).await.is_err());

    let versions = ask!(client, 3, ApiVersions, ApiVersionsRequest::default());
    assert_eq!(versions.error_code, ErrorCode::NONE);

    std::fs::write(scene.folder.path().join("kafka.pem"), "nothing").unwrap();
    scene.node.signal(Signal::HUP);
    scene.counted("tidelog_certificate_refusals_total", 1).await;
    assert!(scene.dial(scene.certificate(), "new.example.com", Some(&alice)).await.is_ok());
}

/// How a client ends its login by SCRAM-SHA-256, with the node's first message.
fn proof(password: &str, first: &str, challenge: &str) -> String {
    let field = |name: &str| challenge.split(',').find_map(|field| field.strip_prefix(name)).unwrap();
    let salt = BASE64_STANDARD.decode(field("s=")).unwrap();
    let hash = ScramHash::Sha256;
    let client_key = hash.client_key(password, &salt, field("i=").parse().unwrap());
    let signed = format!("c=biws,r={}", field("r="));
    let signature = hash.hmac(&hash.digest(&client_key), format!("{first},{challenge},{signed}").as_bytes());
    let proof: Vec<u8> = client_key.iter().zip(signature).map(|(one, other)| one ^ other).collect();
    format!("{signed},p={}", BASE64_STANDARD.encode(proof))
}

async fn say(client: &mut Client, message: String) -> (ErrorCode, String) {
    let request = SaslAuthenticateRequest { auth_bytes: Secret(message.into()) };
    let answer = ask!(client, 2, SaslAuthenticate, request);
    assert_eq!(answer.session_lifetime_ms, 0);
    let text = answer.error_message.unwrap_or_else(|| String::from_utf8(answer.auth_bytes.to_vec()).unwrap());
    (answer.error_code, text)
}

/// A user logs in with the right password, and needs permissions for everything else. Everyone else
/// gets one and the same error.
#[tokio::test(flavor = "multi_thread")]
async fn a_user_needs_the_password_and_permissions() {
    let scene = Scene::start().await;
    let data = scene.folder.path().join("data");
    let mut admin = cluster::Client::connect(scene.node.native, NodeId(0), &data).await;
    let keys = Box::new(user_keys(admin.metadata().await.cluster, "alice", "sesame"));
    let set = AccessRequest::SetUser { name: "alice".to_owned(), keys };
    eventually_async("a new user", || async {
        let mut admin = cluster::Client::connect(scene.node.native, NodeId(0), &data).await;
        admin.ask(protocol::Request::Access(set.clone()), &[]).await.0.ok()
    })
    .await;
    admin.create("orders").await.unwrap();

    let mut denials = Vec::new();
    let mut logged_in = Vec::new();
    for (mechanism, user, password) in [
        ("PLAIN", "alice", "sesame"),
        ("SCRAM-SHA-256", "alice", "sesame"),
        ("PLAIN", "alice", "Sesame"),
        ("SCRAM-SHA-256", "alice", "Sesame"),
        ("PLAIN", "mallory", "sesame"),
        ("SCRAM-SHA-256", "mallory", "sesame"),
    ] {
        let mut client = Client::over(scene.dial(scene.password(), HOST, None).await.unwrap());
        ask!(client, 3, ApiVersions, ApiVersionsRequest::default());
        let handshake = SaslHandshakeRequest { mechanism: mechanism.to_owned() };
        assert_eq!(ask!(client, 1, SaslHandshake, handshake).error_code, ErrorCode::NONE);

        let last = if mechanism == "PLAIN" {
            format!("\0{user}\0{password}")
        } else {
            let first = format!("n={user},r=client");
            let (error, challenge) = say(&mut client, format!("n,,{first}")).await;
            assert_eq!(error, ErrorCode::NONE);
            proof(password, &first, &challenge)
        };

        let (error, text) = say(&mut client, last).await;
        if (user, password) != ("alice", "sesame") {
            assert_eq!(error, ErrorCode::SASL_AUTHENTICATION_FAILED);
            assert!(rest(&mut client.stream).await.is_empty());
            denials.push(text);
            continue;
        }

        assert_eq!(error, ErrorCode::NONE);
        let topic = MetadataRequestTopic { name: Some("orders".to_owned()), ..Default::default() };
        let request = MetadataRequest { topics: Some(vec![topic]), ..Default::default() };
        let found = ask!(client, 9, Metadata, request);
        assert_eq!(found.topics[0].error_code, ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        assert_eq!(broker(&found), format!("{HOST}:9094"), "the advertised address");
        logged_in.push(client);
    }

    denials.dedup();
    assert_eq!(denials.len(), 1, "{denials:?}");
    scene.counted("tidelog_kafka_logins_failed_total", 4).await;

    let remove = AccessRequest::RemoveUser { name: "alice".to_owned() };
    admin.ask(protocol::Request::Access(remove), &[]).await.0.unwrap();
    for mut client in logged_in {
        assert!(rest(&mut client.stream).await.is_empty(), "the node closes the connection");
    }

    let mut client = Client::over(scene.dial(scene.password(), HOST, None).await.unwrap());
    let handshake = SaslHandshakeRequest { mechanism: "GSSAPI".to_owned() };
    let refused = ask!(client, 1, SaslHandshake, handshake);
    assert_eq!(refused.error_code, ErrorCode::UNSUPPORTED_SASL_MECHANISM);
    assert_eq!(refused.mechanisms, ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]);

    let logged = scene.node.logged();
    assert!(logged.contains("a Kafka client could not log in"), "{logged}");
    for secret in ["sesame", "Sesame", "mallory"] {
        assert!(!logged.contains(secret), "{secret}");
    }
}

/// Sends a message of a login without a request around it. `None` if the node closes the connection instead of an answer.
async fn say_bare(client: &mut Client, message: String) -> Option<String> {
    let size = u32::try_from(message.len()).unwrap().to_be_bytes();
    client.stream.write_all(&[&size, message.as_bytes()].concat()).await.unwrap();
    client.stream.flush().await.unwrap();
    let mut answer = vec![0; usize::try_from(client.stream.read_u32().await.ok()?).unwrap()];
    client.stream.read_exact(&mut answer).await.unwrap();
    Some(String::from_utf8(answer).unwrap())
}

/// Regression: the node refused version 0 of the handshake, which sarama before 1.41 uses by default. Its programs saw only
/// the end of the connection.
#[tokio::test(flavor = "multi_thread")]
async fn after_version_0_of_the_handshake_a_user_logs_in_with_bare_messages() {
    let scene = Scene::start().await;
    let data = scene.folder.path().join("data");
    eventually_async("a new user", || async {
        let mut admin = cluster::Client::connect(scene.node.native, NodeId(0), &data).await;
        let keys = Box::new(user_keys(admin.metadata().await.cluster, "al", "x"));
        let set = AccessRequest::SetUser { name: "al".to_owned(), keys };
        admin.ask(protocol::Request::Access(set), &[]).await.0.ok()
    })
    .await;

    for (mechanism, password) in
        [("PLAIN", "x"), ("PLAIN", "y"), ("SCRAM-SHA-256", "x"), ("SCRAM-SHA-256", "y")]
    {
        let mut client = Client::over(scene.dial(scene.password(), HOST, None).await.unwrap());
        let handshake = SaslHandshakeRequest { mechanism: mechanism.to_owned() };
        assert_eq!(ask!(client, 0, SaslHandshake, handshake).error_code, ErrorCode::NONE);

        let last = if mechanism == "PLAIN" {
            format!("\0al\0{password}")
        } else {
            let first = "n=al,r=client";
            proof(password, first, &say_bare(&mut client, format!("n,,{first}")).await.unwrap())
        };

        let is_logged_in = say_bare(&mut client, last).await.is_some();
        assert_eq!(is_logged_in, password == "x", "{mechanism}");
        if is_logged_in {
            assert_eq!(ask!(client, 9, Metadata, MetadataRequest::default()).brokers.len(), 1);
        }
    }
    scene.counted("tidelog_kafka_logins_failed_total", 2).await;
}

/// Story: a user without any right took all connections of a node. And of many clients that started behind one address,
/// only a sixteenth of `limits.connections` could log in. The others were disconnected.
#[tokio::test(flavor = "multi_thread")]
async fn logins_from_one_address_queue_and_one_user_leaves_connections_for_another() {
    let scene = Scene::start_with(&["--limits-connections", "32"]).await;
    let connect = async |user: &PemPair| {
        let mut client = Client::over(scene.dial(scene.certificate(), HOST, Some(user)).await.ok()?);
        let versions = encode_request(0, 1, None, &Request::ApiVersions(ApiVersionsRequest::default()));
        client.stream.write_all(&versions).await.ok()?;
        client.stream.flush().await.ok()?;
        client.receive(ApiKey::ApiVersions, 0).await.map(|_| client)
    };

    let [eve, bob] = ["eve", "bob"].map(|name| scene.authority.issue_user(name).unwrap());
    let mut held = futures_util::future::join_all((0..16).map(|_| connect(&eve))).await;
    assert_eq!(held.iter().flatten().count(), 16, "two log in at a time");
    for _ in 0..16 {
        held.push(connect(&eve).await);
    }

    assert_eq!(held.iter().flatten().count(), 24);
    assert!(connect(&bob).await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_share_consumer_needs_to_read_the_group_and_the_topic() {
    let scene = Scene::start().await;
    let mut admin = Client::connect(scene.inside()).await;
    let data = scene.folder.path().join("data");
    let mut native = cluster::Client::connect(scene.node.native, NodeId(0), &data).await;
    let log = native.create("orders").await.unwrap();
    let mut holder =
        Member { client: Client::connect(scene.inside()).await, id: "a", topic: ChannelUuid::default() };
    holder.topic = holder.join(GROUP, "orders").await.assignment.unwrap().topic_partitions[0].topic_id;
    native.produce(log, &cluster::numbered(0..2)).await.unwrap();
    assert_eq!(holder.fetch(0, 1, 30_000, &[]).await.responses[0].partitions[0].acquired_records.len(), 1);

    let pair = scene.authority.issue_user("alice").unwrap();
    let client = Client::over(scene.dial(scene.certificate(), HOST, Some(&pair)).await.unwrap());
    let mut alice = Member { client, id: holder.id, topic: holder.topic };
    let mut allow_reading = async |resource_type, name: &str| {
        let rule = AclCreation {
            resource_type,
            resource_name: name.to_owned(),
            resource_pattern_type: 3,
            principal: "User:alice".to_owned(),
            host: "*".to_owned(),
            operation: 3,
            permission_type: 3,
        };
        let created = ask!(admin, 3, CreateAcls, CreateAclsRequest { creations: vec![rule] });
        assert_eq!(created.results[0].error_code, ErrorCode::NONE);
    };

    let denied = ErrorCode::GROUP_AUTHORIZATION_FAILED;
    assert_eq!(alice.join(GROUP, "orders").await.error_code, denied);
    assert_eq!(alice.fetch(0, 1, 0, &[]).await.error_code, denied);
    assert_eq!(alice.acknowledge(1, &[(0, 0, &[1])]).await, denied);
    let describe = ShareGroupDescribeRequest { group_ids: vec![GROUP.to_owned()], ..Default::default() };
    assert_eq!(ask!(alice.client, 1, ShareGroupDescribe, describe).groups[0].error_code, denied);

    allow_reading(3, GROUP).await;
    assert_eq!(alice.join(GROUP, "orders").await.error_code, ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    let hidden = ErrorCode::UNKNOWN_TOPIC_ID;
    assert_eq!(alice.fetch(0, 1, 0, &[]).await.responses[0].partitions[0].error_code, hidden);
    assert_eq!(alice.acknowledge(1, &[(0, 0, &[1])]).await, hidden);

    allow_reading(2, "orders").await;
    let stolen = alice.acknowledge(2, &[(0, 0, &[1])]).await;
    assert_eq!(stolen, ErrorCode::INVALID_RECORD_STATE, "another principal has its own session");

    let fetched = alice.fetch(3, 1, 30_000, &[]).await;
    assert_eq!(fetched.responses[0].partitions[0].acquired_records[0].first_offset, 1);
    let delete = DeleteGroupsRequest { groups_names: vec![GROUP.to_owned()] };
    let kept = ask!(alice.client, 2, DeleteGroups, delete).results[0].error_code;
    assert_eq!(kept, ErrorCode::GROUP_AUTHORIZATION_FAILED);
}
