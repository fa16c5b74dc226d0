//! Requests that show how a cluster is doing: its health verdict, its events, and its usage.
//!
//! Any node answers them, also without a majority. A node that is cut off may have an old view, and says
//! so. The client then prefers the answer of a node whose view is current:
//!
//! 1. It asks all known nodes at once, so that dead and frozen nodes cause no delay.
//! 2. It returns the first current answer.
//! 3. After an answer that is not current, it waits [`ANOTHER_NODE`] for the others. It also asks the members
//!    that only this answer names.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tidelog_messages::protocol::{
    Answer, ChangePreview, ChannelReaders, ChannelUsage, ClusterConfig, ConnectionFilter, ConnectionList,
    EventPage, EventsRequest, GroupLagDetail, GroupLags, Health, HealthRequest, LogStarts, ProposedChange,
    QueueUsage, Request, Retry, typed,
};
use tidelog_wire::ids::{NodeId, TimestampMs};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::{ANOTHER_NODE, Admin};
use crate::client::{Call, Target};
use crate::cluster::{ASKED_MAX, CallError};
use crate::error::ClientError;
use crate::link::Lane;
use crate::requests::content_of;

/// How long a node that runs may take for its answer. It waits for the reports of frozen nodes.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// Pause before the client asks all nodes again.
const ROUND_PAUSE: Duration = Duration::from_millis(100);

/// Why no node gave an answer.
#[derive(Default)]
struct Failures {
    tried: Vec<String>,
    untrusted: Vec<String>,
    /// An error that a retry would repeat.
    lasting: Option<ClientError>,
}

impl Failures {
    fn into_error(self) -> ClientError {
        match self.lasting {
            Some(error) => error,
            None if self.untrusted.is_empty() => ClientError::Unreachable { tried: self.tried.join("; ") },
            None => ClientError::Untrusted { tried: self.untrusted.join("; ") },
        }
    }
}

impl Admin<'_> {
    /// Returns the health verdict of the cluster. One running node suffices. [`Health::current`] is `false`
    /// only if no node with a current catalogue has answered.
    ///
    /// # Errors
    /// After each error the health is unknown.
    /// - [`ClientError::Unreachable`]: no node gave a verdict. The error names each address that was tried.
    /// - [`ClientError::Refused`]: the client lacks the permission to describe the cluster.
    /// - [`ClientError::Untrusted`], [`ClientError::WrongCluster`].
    pub async fn health(self) -> Result<Health, ClientError> {
        let request = typed::health();
        let deadline = self.client.deadline();
        loop {
            match self.most_current(request.request()).await {
                Ok((node, answer)) => return content_of(&request, node, answer),
                Err(ClientError::Unreachable { .. }) if Instant::now() + ROUND_PAUSE < deadline => {
                    tokio::time::sleep(ROUND_PAUSE).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Acknowledges the loss with this number, so that the verdict no longer shows it. A node may show it for
    /// another second.
    ///
    /// # Errors
    /// [`ClientError::Refused`], for example for an unknown number; [`ClientError::Timeout`];
    /// [`ClientError::MayHaveCommitted`]: repeat the call.
    pub async fn acknowledge_loss(self, loss: u64) -> Result<(), ClientError> {
        self.client.ask(Target::Any, typed::done(Request::Health(HealthRequest::Acknowledge { loss }))).await
    }

    /// Confirms that it is `time` now. If the cluster doubts its clocks, it follows them, and removes records by age
    /// again. Otherwise nothing changes.
    ///
    /// # Errors
    /// [`ClientError::Refused`], for example if the clocks differ from `time` by more than a minute;
    /// [`ClientError::Timeout`]; [`ClientError::MayHaveCommitted`]: repeat the call.
    pub async fn confirm_time(self, time: TimestampMs) -> Result<(), ClientError> {
        self.client.ask(Target::Any, typed::done(Request::Health(HealthRequest::ConfirmTime { time }))).await
    }

    /// Returns a part of the list of events. All nodes number the events alike, so a caller can continue
    /// after the last number that it has seen, whichever node answers.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn events(self, wanted: EventsRequest) -> Result<EventPage, ClientError> {
        let request = typed::events(wanted);
        let wait = Duration::from_millis(wanted.wait_ms.into());
        let deadline = self.client.deadline() + wait;
        let attempt = self.client.attempt() + wait;
        let call = Call { deadline, attempt, ..self.client.call_of(Target::Any, request.request()) };
        let page = self.client.ask_with(&request, call).await?;

        if !page.current
            && let Ok((_, answer)) =
                self.most_current(&Request::Events(EventsRequest { wait_ms: 0, ..wanted })).await
            && let Some(other) = request.content_of(answer)
            && other.current
        {
            return Ok(other);
        }
        Ok(page)
    }

    /// Returns size and rates of all channels that the client may see, ordered by name.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn channel_usage(self) -> Result<Vec<ChannelUsage>, ClientError> {
        self.client.ask(Target::Any, typed::channel_usage()).await
    }

    /// Returns where the partitions of a channel start, and what holds each start. Leaves out a partition whose
    /// leader does not answer.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn log_starts(self, channel: &str) -> Result<Vec<LogStarts>, ClientError> {
        self.client.ask(Target::Any, typed::log_starts(channel)).await
    }

    /// Returns what [`Admin::configure_channel`] would destroy. It needs the same permissions, and changes nothing.
    ///
    /// # Errors
    /// [`ClientError::Refused`], also if the node would refuse the change; [`ClientError::Timeout`].
    pub async fn preview_change(self, change: ProposedChange) -> Result<ChangePreview, ClientError> {
        self.client.ask(Target::Any, typed::preview(change)).await
    }

    /// Returns the lag of all consumer groups that the client may see.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn group_lags(self) -> Result<GroupLags, ClientError> {
        self.client.ask(Target::Any, typed::group_lags()).await
    }

    /// Returns the lag of one consumer group for each partition. `None` if the consumer group does not exist.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn group_lag(self, name: &str) -> Result<Option<GroupLagDetail>, ClientError> {
        self.client.ask(Target::Any, typed::group_lag(name)).await
    }

    /// Returns the sums of the work queues that the client may see, by share group and channel, and the stuck ones.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn queue_usage(self) -> Result<QueueUsage, ClientError> {
        self.client.ask(Target::Any, typed::queue_usage()).await
    }

    /// Returns who reads a channel. [`ChannelReaders::unknown`] says why there may be further readers.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn channel_readers(self, channel: &str) -> Result<ChannelReaders, ClientError> {
        self.client.ask(Target::Any, typed::readers(channel)).await
    }

    /// Returns the open connections of clients to all nodes, and the nodes that have not answered.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn connections(self, filter: ConnectionFilter) -> Result<ConnectionList, ClientError> {
        self.client.ask(Target::Any, typed::connections(filter)).await
    }

    /// Returns the name of the cluster as one node knows it, or `None` if it has none. It needs no permission.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn cluster_name(self) -> Result<Option<String>, ClientError> {
        self.client.ask(Target::Any, typed::cluster_name(None)).await
    }

    /// Changes the name of the cluster.
    ///
    /// # Errors
    /// [`ClientError::Refused`], also until all nodes are upgraded; [`ClientError::Timeout`];
    /// [`ClientError::MayHaveCommitted`]: repeat the call.
    pub async fn rename_cluster(self, name: &str) -> Result<(), ClientError> {
        self.client.ask(Target::Any, typed::cluster_name(Some(name))).await.map(drop)
    }

    /// Returns the cluster settings that the nodes use.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn cluster_config(self) -> Result<ClusterConfig, ClientError> {
        self.client.ask(Target::Any, typed::cluster_config()).await
    }

    /// Sets cluster settings, and leaves those in `unset` to the files of the nodes again. Only administrators may. All
    /// running nodes try the values first, which can take 5 minutes.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`]: nothing was changed. [`ClientError::MayHaveCommitted`]: repeat
    /// the call.
    pub async fn change_cluster_config(
        self,
        set: Vec<(String, String)>,
        unset: Vec<String>,
    ) -> Result<ClusterConfig, ClientError> {
        self.client.ask(Target::Any, typed::change_cluster_config(set, unset)).await
    }

    /// Undoes the last change of the cluster settings, which may be a revert.
    ///
    /// # Errors
    /// As [`Admin::change_cluster_config`]. After [`ClientError::MayHaveCommitted`], read the settings first.
    pub async fn revert_cluster_config(self) -> Result<ClusterConfig, ClientError> {
        self.client.ask(Target::Any, typed::revert_cluster_config()).await
    }

    /// Asks each node once, as described above. Returns the best answer with its node.
    async fn most_current(self, request: &Request) -> Result<(NodeId, Answer), ClientError> {
        let mut until = self.client.deadline().max(Instant::now() + ANSWER_WITHIN);
        let mut asked = BTreeSet::new();
        let mut running = JoinSet::new();
        let mut best = None::<(NodeId, Answer)>;
        let mut failures = Failures::default();

        loop {
            for node in self.client.cluster.nodes_ever_named() {
                if asked.len() < ASKED_MAX && asked.insert(node) {
                    let cluster = self.client.cluster.clone();
                    let request = request.clone();
                    running.spawn(async move {
                        (node, cluster.call(node, Lane::Control, &request, Bytes::new(), until).await)
                    });
                }
            }

            // Each call ends by itself at the first deadline, and then says why.
            let limit = if best.is_some() { until } else { until + ANOTHER_NODE };
            let Ok(Some(Ok((node, answered)))) = timeout_at(limit, running.join_next()).await else {
                return best.ok_or_else(|| failures.into_error());
            };

            match answered.map(|frame| frame.answer) {
                Ok(Ok(answer)) if is_current(&answer) => return Ok((node, answer)),
                Ok(Ok(answer)) => {
                    if let Answer::Health(health) = &answer {
                        self.client.cluster.add_nodes(health.nodes.iter().map(|node| &node.info));
                    }
                    until = until.min(Instant::now() + ANOTHER_NODE);
                    best =
                        best.filter(|(_, best)| breadth(best) >= breadth(&answer)).or(Some((node, answer)));
                }
                Ok(Err(reply)) if reply.retry == Retry::Never => {
                    let what = request.description().to_owned();
                    failures.lasting = Some(ClientError::Refused { node, what, reply });
                }
                Ok(Err(reply)) => {
                    failures
                        .tried
                        .push(self.client.cluster.silence(node, &format!("says: {}", reply.code.reason())));
                }
                Err(CallError::Fatal(error)) => failures.lasting = failures.lasting.or(Some(*error)),
                Err(CallError::Untrusted { reason }) => failures.untrusted.push(reason),
                Err(CallError::NotSent { reason }) => failures.tried.push(reason),
                Err(CallError::Sent { .. }) => {
                    failures.tried.push(self.client.cluster.silence(node, "did not answer in time"));
                }
            }
        }
    }
}

fn is_current(answer: &Answer) -> bool {
    matches!(answer, Answer::Health(health) if health.current)
        || matches!(answer, Answer::Events(page) if page.current)
}

/// How much a verdict that is not current has seen: reports, then members. A node with a new disk knows none.
fn breadth(answer: &Answer) -> (usize, usize) {
    let Answer::Health(health) = answer else { return (0, 0) };
    (health.nodes.iter().filter(|node| node.report.is_some()).count(), health.nodes.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fake::FakeCluster;
    use crate::{Client, ClientOptions};

    fn client(cluster: &FakeCluster) -> Client {
        let options = ClientOptions { request_timeout: Duration::from_secs(1), ..ClientOptions::default() };
        Client::new(cluster.profile.clone(), options).unwrap()
    }

    /// Only the leader of the fake cluster is current.
    #[tokio::test]
    async fn the_answer_of_a_current_node_is_preferred() {
        let cluster = FakeCluster::start().await;
        let client = Client::new(cluster.profile.clone(), ClientOptions::default()).unwrap();
        for leader in 0..3 {
            cluster.with(|state| state.leader = leader);
            assert_eq!(client.admin().health().await.unwrap().node, NodeId(leader));
            assert!(
                client
                    .admin()
                    .events(EventsRequest { after: None, count: 1, wait_ms: 0 })
                    .await
                    .unwrap()
                    .current
            );
        }
    }

    #[tokio::test]
    async fn one_node_without_a_majority_gives_a_verdict() {
        let cluster = FakeCluster::start().await;
        cluster.kill(0);
        cluster.kill(1);
        let health = client(&cluster).admin().health().await.unwrap();
        assert_eq!((health.node, health.current), (NodeId(2), false));
    }

    #[tokio::test]
    async fn without_any_node_the_error_names_each_address() {
        let cluster = FakeCluster::start().await;
        (0..3).for_each(|node| cluster.kill(node));
        let error = client(&cluster).admin().health().await.unwrap_err();
        assert!(matches!(error, ClientError::Unreachable { .. }), "{error}");
        for node in &cluster.profile.nodes {
            assert!(error.to_string().contains(&node.native), "{error}");
        }
    }
}
