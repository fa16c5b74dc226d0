//! One node with all four front-ends, its users, and the channel of the tests.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use tidelog_messages::access::{Acl, Operation, Principal};
use tidelog_messages::protocol::{AccessRequest, LimitScope, LimitUse, Request, TypedRequest, typed};
use tidelog_redis_streams::RedisStreams;
use tidelog_server::Server;
use tidelog_tls::scram::user_keys;
use tidelog_tls::{Authority, CertificateFacts, Credentials, PemFile};
use tidelog_wire::certificates::Revocation;
use tidelog_wire::ids::{CertificateId, LogId, NodeId, Offset, Partition, TimestampMs};

use super::FrontEnd;
use crate::cluster::{self, Ports, Process, eventually_async, get, program};

/// The helpers for Kafka's protocol use this name too.
pub(super) const CHANNEL: &str = "orders";
pub(super) const PASSWORD: &str = "sesame";
/// The setting `limits.memory`. It is the smallest one.
pub(super) const MEMORY_BYTES: u64 = 256 << 20;

/// A user with a password, and a client with a certificate. Both have the same name and the same permissions.
pub(super) struct User {
    pub(super) name: &'static str,
    pub(super) credentials: Credentials,
    certificate: CertificateId,
}

enum Node {
    Embedded(Server),
    Process(Process),
}

pub(super) struct Scene {
    node: Node,
    ports: Ports,
    folder: tempfile::TempDir,
    /// The only partition of the channel.
    pub(super) log: LogId,
}

fn port(ports: &Ports, place: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], ports.first() + place))
}

fn address(ports: &Ports, front_end: FrontEnd) -> SocketAddr {
    match front_end {
        FrontEnd::Native => port(ports, 0),
        FrontEnd::Http => port(ports, 3),
        FrontEnd::Kafka => port(ports, 4),
        FrontEnd::Redis => port(ports, 5),
    }
}

fn settings(ports: &Ports) -> [(&'static str, String); 8] {
    [
        ("base_port", ports.first().to_string()),
        ("kafka.listen", format!("admin={},users={}", port(ports, 2), address(ports, FrontEnd::Kafka))),
        ("kafka.security", "users=sasl_plaintext".to_owned()),
        ("access.admins", "anonymous,client:local".to_owned()),
        ("limits.memory", MEMORY_BYTES.to_string()),
        ("raft.prefill", "0".to_owned()),
        ("disk_reserve", "1MiB".to_owned()),
        ("audit.create", "false".to_owned()),
    ]
}

impl Scene {
    /// Starts the node in this process.
    pub(super) async fn start() -> Self {
        let ports = Ports::reserve();
        let folder = tempfile::tempdir().unwrap();
        let mut builder = Server::builder(folder.path().join("data"))
            .front_end(tidelog_native::Native)
            .front_end(tidelog_kafka::Kafka)
            .front_end(tidelog_http::Http::default())
            .front_end(RedisStreams { address: address(&ports, FrontEnd::Redis) });
        for (key, value) in settings(&ports) {
            builder = builder.set(key, value);
        }
        Self::with_channel(Node::Embedded(builder.start().await.unwrap()), ports, folder).await
    }

    /// Starts the program of the Redis example, which has the same front-ends, and jemalloc. Also returns its process id.
    pub(super) async fn start_process() -> (Self, u32) {
        let ports = Ports::reserve();
        let folder = tempfile::tempdir().unwrap();
        // `cargo xtask slow-readers` names a release build.
        let named = std::env::var_os("TIDELOG_TEST_NODE").map(PathBuf::from);
        let mut command = Command::new(named.unwrap_or_else(|| program("redis-streams")));
        command.arg(folder.path().join("data")).arg(address(&ports, FrontEnd::Redis).to_string());
        command.args(settings(&ports).map(|(key, value)| format!("{key}={value}"))).stdout(Stdio::null());

        let process = Process::spawn(&mut command).unwrap();
        let id = process.id();
        (Self::with_channel(Node::Process(process), ports, folder).await, id)
    }

    async fn with_channel(node: Node, ports: Ports, folder: tempfile::TempDir) -> Self {
        let log = LogId { generation: Default::default(), partition: Partition(0) };
        let scene = Self { node, ports, folder, log };
        eventually_async("the node is ready", async || {
            get(scene.address(FrontEnd::Http), "/readyz").await.is_some_and(|(status, _)| status == 200)
        })
        .await;
        let log = scene.admin().await.create(CHANNEL).await.unwrap();
        Self { log, ..scene }
    }

    /// Ends the node, before its folder is removed.
    pub(super) async fn stop(self) {
        match self.node {
            Node::Embedded(server) => server.stop().await.unwrap(),
            Node::Process(process) => drop(process),
        }
    }

    /// The address for users.
    pub(super) fn address(&self, front_end: FrontEnd) -> SocketAddr {
        address(&self.ports, front_end)
    }

    /// The address for Kafka clients without a login, which may do everything.
    pub(super) fn kafka_for_admins(&self) -> SocketAddr {
        port(&self.ports, 2)
    }

    fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    async fn admin(&self) -> cluster::Client {
        cluster::Client::connect(self.address(FrontEnd::Native), NodeId(0), &self.data()).await
    }

    /// Sends a request of the administrator.
    pub(super) async fn ask<T>(&self, request: TypedRequest<T>) -> T {
        let (answer, _) = self.admin().await.ask(request.request().clone(), &[]).await;
        request.content_of(answer.unwrap()).unwrap()
    }

    pub(super) async fn change_access(&self, change: AccessRequest) {
        self.ask(typed::done(Request::Access(change))).await;
    }

    /// Appends a record as the administrator.
    pub(super) async fn append(&self, value: &str) -> Offset {
        self.admin().await.produce(self.log, &[value.to_owned()]).await.unwrap()
    }

    /// All values of the channel, as the administrator reads them.
    pub(super) async fn values(&self) -> Vec<String> {
        self.admin().await.values(self.log).await
    }

    /// Adds a user who may use the channel for these `operations`.
    pub(super) async fn user(&self, name: &'static str, operations: &[Operation]) -> User {
        let read = |file: &str| std::fs::read_to_string(self.data().join("tls").join(file)).unwrap();
        let file = |text| PemFile { path: "test.pem".as_ref(), text };
        let ca = read("ca.pem");
        let ca_key = read("ca.key");
        let pair = Authority::load(&file(&ca), &file(&ca_key)).unwrap().issue_client(name).unwrap();
        let credentials = Credentials::parse(&file(&ca), &file(&pair.cert), &file(&pair.key)).unwrap();
        let certificate = CertificateFacts::read(&file(&pair.cert)).unwrap().id;
        let user = User { name, credentials, certificate };

        self.set_password(&user, PASSWORD).await;
        for principal in [Principal::User(name.to_owned()), Principal::Client(name.to_owned())] {
            let channel = format!("channel:{CHANNEL}").parse().unwrap();
            let rule = Acl::allow(principal, channel, operations.iter().copied().collect());
            self.change_access(AccessRequest::Allow(rule)).await;
        }
        user
    }

    async fn set_password(&self, user: &User, password: &str) {
        let keys = Box::new(user_keys(user.credentials.cluster(), user.name, password));
        self.change_access(AccessRequest::SetUser { name: user.name.to_owned(), keys }).await;
    }

    /// Revokes the certificate of a user, and changes its password. Its permissions stay.
    pub(super) async fn revoke(&self, user: &User) {
        let revocation = Revocation { time: TimestampMs(1), note: "leaked".to_owned() };
        self.change_access(AccessRequest::Revoke { id: user.certificate, revocation, force: false }).await;
        self.set_password(user, "another password").await;
    }

    /// What the node reports if `user` has asked for more than its share of the memory for responses, for some time.
    pub(super) async fn full_share(&self, front_end: FrontEnd, user: &User) -> Option<LimitUse> {
        let responses = format!("bytes of {} responses", front_end.name());
        self.ask(typed::node_report()).await.limits.into_iter().find(|limit| {
            limit.scope == LimitScope::Principal
                && limit.what.starts_with(&responses)
                && limit.what.contains(user.name)
        })
    }
}
