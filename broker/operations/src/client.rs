//! [`AdminClient`] is how an operation reaches a cluster, the clock and the executor of tasks.
//!
//! The same operation must run in the command line, inside a node and in the simulator. So each caller
//! provides its own [`Cluster`], which this client wraps.
//!
//! Not here: finding leaders, and the retries and the time limit of one request. The [`Cluster`] does that.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_messages::protocol::{
    ChannelInfo, Cluster, PendingAnswer, Request, RequestError, TypedRequest, typed,
};
use tidelog_node::runtime::{Clock, Executor, Job};
use tidelog_wire::ids::{LogId, NodeId, Partition};

use crate::copy::WINDOW;
use crate::error::OperationError;

type Result<T, E = RequestError> = std::result::Result<T, E>;

/// Pause before a patient client asks again.
const PAUSE: Duration = Duration::from_millis(250);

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

    /// A client that repeats each question without side effects for up to `limit`, while no node answers it.
    pub(crate) fn patient(&self, limit: Duration) -> Self {
        Self { cluster: Arc::new(PatientClient { client: self.clone(), limit }), ..self.clone() }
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

/// See [`AdminClient::patient`].
#[derive(Debug)]
struct PatientClient {
    client: AdminClient,
    limit: Duration,
}

impl Cluster for PatientClient {
    type Error = RequestError;

    fn call(&self, request: Request, payload: Bytes) -> PendingAnswer<'_, RequestError> {
        Box::pin(async move {
            let deadline = self.client.now().saturating_add(self.limit);
            loop {
                let answer = self.client.cluster.call(request.clone(), payload.clone()).await;
                let may_repeat = !request.has_side_effects() && self.client.now() < deadline;
                if !(may_repeat && answer.as_ref().is_err_and(is_transient)) {
                    return answer;
                }
                self.client.sleep(PAUSE).await;
            }
        })
    }

    fn send(&self, node: NodeId, request: Request) -> PendingAnswer<'_, RequestError> {
        self.client.cluster.send(node, request)
    }
}

/// Whether a request that is safe to repeat may succeed then. That includes one whose answer came too late, or not at all.
pub(crate) fn is_transient(error: &RequestError) -> bool {
    error.is_unavailable() || error.may_have_committed()
}
