//! [`AdminClient`]: sends the requests of operations, and has the time and tasks that they use.
//!
//! Not here: finding leaders, retries and time limits. The [`Cluster`] does that.

use std::sync::Arc;
use std::time::Duration;

use tidelog_messages::protocol::{ChannelInfo, Cluster, Request, RequestError, TypedRequest, typed};
use tidelog_node::runtime::{Clock, Executor, Job};
use tidelog_wire::ids::{LogId, NodeId, Partition};

use crate::copy::WINDOW;
use crate::error::OperationError;

type Result<T, E = RequestError> = std::result::Result<T, E>;

/// The client through which an operation uses a cluster. Cheap to clone.
#[derive(Clone, Debug)]
pub struct AdminClient {
    cluster: Arc<dyn Cluster<Error = RequestError>>,
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) clock: Arc<dyn Clock>,
    /// Batches that the reader of a file may be ahead of their copies.
    pub(crate) read_ahead: usize,
}

impl AdminClient {
    /// A client that sends its requests to `cluster`.
    #[must_use]
    pub fn new(
        cluster: Arc<dyn Cluster<Error = RequestError>>,
        executor: Arc<dyn Executor>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self { cluster, executor, clock, read_ahead: WINDOW }
    }

    /// Lets the reader of a file get so many `batches` ahead before it blocks its thread. An executor with only one
    /// thread needs space for all batches of a file.
    #[must_use]
    pub fn with_read_ahead(self, batches: usize) -> Self {
        Self { read_ahead: batches, ..self }
    }

    pub(crate) fn now(&self) -> Duration {
        self.clock.now()
    }

    pub(crate) fn sleep(&self, time: Duration) -> Job {
        self.executor.sleep(time)
    }

    /// Lets the node answer that must do so: the leader or the coordinator.
    pub(crate) async fn call<T>(&self, request: TypedRequest<T>) -> Result<T> {
        request.call(|request, payload| self.cluster.call(request, payload)).await
    }

    /// Lets the leader of a log answer. The first poll sends the request.
    pub(crate) async fn call_leader<T>(
        &self,
        channel: &str,
        log: LogId,
        request: TypedRequest<T>,
    ) -> Result<T> {
        request.call(|request, payload| self.cluster.call_leader(channel, log, request, payload)).await
    }

    /// Lets `node` answer, and no other one. The request has no payload.
    pub(crate) async fn call_node<T>(&self, node: NodeId, request: TypedRequest<T>) -> Result<T> {
        request.call_without_payload(|request| self.cluster.send(node, request)).await
    }

    /// Sends a request whose answer has no content.
    pub(crate) async fn change(&self, request: Request) -> Result<()> {
        self.call(typed::done(request)).await
    }

    /// The channel with this name, which must exist.
    pub(crate) async fn channel(&self, name: &str) -> Result<Arc<ChannelInfo>, OperationError> {
        let mut found = self.call(typed::metadata(Some(vec![name.to_owned()]))).await?.channels.into_iter();
        let unknown = || OperationError::UnknownChannel { channel: name.to_owned() };
        found.find(|channel| channel.name == name).map(Arc::new).ok_or_else(unknown)
    }

    /// The log of a partition, which must exist.
    pub(crate) async fn log(&self, channel: &str, partition: Partition) -> Result<LogId, OperationError> {
        let info = self.channel(channel).await?;
        let log = LogId { generation: info.generation, partition };
        if info.partitions.iter().any(|found| found.log == log) {
            return Ok(log);
        }
        let partitions = u32::try_from(info.partitions.len()).unwrap_or(u32::MAX);
        Err(OperationError::UnknownPartition { channel: channel.to_owned(), log, partitions })
    }
}
