//! The measured node: its addresses, and what the system says about its process.

use std::time::Duration;

use tidelog_client::{Client, ClientOptions, NewChannel, Profile};
use tidelog_tools::usage;
use tokio::runtime::{Handle, Runtime};

use super::connection::Connection;
use crate::error::{BenchError, Doing as _, Result};
use crate::nodes::Nodes;

pub(super) struct Node {
    client: Client,
    profile: Profile,
    kafka: String,
    pid: u32,
    runtime: Runtime,
    /// Dropped last, which stops the node.
    _nodes: Nodes,
}

impl Node {
    pub(super) fn of(nodes: Nodes) -> Result<Self> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.enable_all().thread_name("bench-client").build().doing("start a runtime")?;
        let profile = nodes.profile()?;
        let id = profile.nodes.first().map(|node| node.id).ok_or("there is none").doing("find the node")?;
        let (client, status) = runtime.block_on(async {
            let client = Client::new(profile.clone(), ClientOptions::default()).doing("make a client")?;
            let status = client.node_status(id, false).await.doing("ask the node")?;
            Ok::<_, BenchError>((client, status))
        })?;
        let kafka = status.info.kafka.ok_or("it does not serve them").doing("connect Kafka clients")?;
        Ok(Self { client, profile, kafka, pid: status.pid, runtime, _nodes: nodes })
    }

    pub(super) fn profile(&self) -> Profile {
        self.profile.clone()
    }

    pub(super) fn runtime(&self) -> &Handle {
        self.runtime.handle()
    }

    /// A native client, which all callers share.
    pub(super) const fn client(&self) -> &Client {
        &self.client
    }

    pub(super) fn kafka(&self) -> &str {
        &self.kafka
    }

    pub(super) fn connect(&self) -> Result<Connection> {
        Connection::open(&self.kafka)
    }

    /// Creates a channel and waits until it takes records.
    pub(super) fn create(&self, name: &str, partitions: u32) -> Result<()> {
        let new = NewChannel { name: name.to_owned(), partitions, replicas: None, segment_bytes: None };
        let created = self.runtime.block_on(async {
            self.client.create_channel(new).await?;
            self.client.producer(name, tidelog_client::ProducerOptions::default()).await
        });
        created.map(drop).doing(&format!("make the channel {name}"))
    }

    /// Processor time that the node has used so far.
    pub(super) fn cpu(&self) -> Result<Duration> {
        usage::cpu_time(self.pid).doing("ask for the processor time of the node")
    }

    /// Bytes that the node has written to files so far, in whole pages.
    pub(super) fn written_bytes(&self) -> Result<u64> {
        usage::written_bytes(self.pid).doing("ask what the node has written")
    }

    /// Resident memory of the node in KiB.
    pub(super) fn resident_kib(&self) -> Result<u64> {
        usage::resident_kib(self.pid).doing("ask for the memory of the node")
    }

    /// Files and connections that the node has open.
    #[expect(clippy::disallowed_methods, reason = "the system's account of a process is a directory")]
    pub(super) fn open_files(&self) -> Result<usize> {
        let listed = std::fs::read_dir(format!("/proc/{}/fd", self.pid));
        Ok(listed.doing("ask for the open files of the node")?.count())
    }
}
