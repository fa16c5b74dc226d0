//! Operators want to see how the whole cluster is used, but each node knows only its part. This module
//! combines the sizes and rates of channels, the lag of consumer groups, the work queues, and the history of
//! the last hour.
//!
//! 1. Each node counts what it serves, and takes a sample every 5 s. It keeps the samples only in memory.
//! 2. The node that a client asks collects the parts of all nodes, and merges them. A node answers for its
//!    part without asking another node.
//! 3. All clients share the merged result. Each client gets only what it may see.
//!
//! If a part is missing, the values that depend on it are unknown. They never become 0. The exception is the
//! history, which adds up the nodes that answer.
//!
//! | file | contents |
//! |---|---|
//! | `channels` | sizes and rates of channels |
//! | `unread` | how many offsets follow a position in a log, and the age of the first unread record |
//! | `lag` | the lag of consumer groups, and its trend |
//! | `queues` | the sums of work queues, and which of them are stuck |
//! | `starts` | what keeps the oldest records of each log from being removed |
//! | `preview` | what a change of channels would destroy |
//! | `connections`, `readers` | who is connected, and who reads a channel |
//! | `history` | the last hour |
//! | `cache` | shares results, and limits their cost |
//!
//! Not here: the page for Prometheus (`crate::monitoring::metrics_page`).

mod cache;
mod channels;
mod connections;
mod history;
pub(crate) mod lag;
mod preview;
pub(crate) mod queues;
mod readers;
mod starts;

mod unread;

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::{SAMPLE_SECONDS, TREND_SECONDS, UsageAnswer, UsageRequest};

use super::{Monitoring, MonitoringState};
use crate::effects::Effects;
use crate::error::{BrokerError, not_ready};

/// Most channels, and most consumer groups, with series of their own, unless the server says otherwise.
const NAMES_DEFAULT: usize = 1_000;

/// What a node remembers about its use.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    channels: channels::Sizes,
    append_times: unread::AppendTimes,
    lags: lag::Lags,
    queues: queues::QueueUsageCaches,
    history: history::History,
    /// Set once the node takes samples.
    names_max: OnceLock<usize>,
}

impl Usage {
    pub(crate) fn new(effects: &Effects) -> Self {
        Self { history: history::History::new(effects.now()), ..Self::default() }
    }

    /// Most channels, and most consumer groups, with series of their own.
    pub(crate) fn names_max(&self) -> usize {
        self.names_max.get().copied().unwrap_or(NAMES_DEFAULT)
    }
}

impl Monitoring<'_> {
    /// Returns sizes, rates or lags of the whole cluster, as far as the client may see them. Waits about a second
    /// for a node that does not answer. In a large cluster the answer may be some seconds old.
    ///
    /// # Errors
    /// [`BrokerError::Denied`]; [`BrokerError::NotReady`], also if the coordinator of the one consumer group that
    /// was asked for does not answer.
    pub async fn usage(self, request: UsageRequest) -> Result<UsageAnswer, BrokerError> {
        self.check_usage(&request)?;
        let own = self.shared.own();
        let handle = self.context.open()?;
        let may_see = |channel: &str| self.context.may(Operation::Describe, ResourceKind::Channel, channel);
        Ok(match request {
            UsageRequest::Channels => {
                let all = own.channel_usage(handle).await;
                UsageAnswer::Channels(all.1.iter().filter(|one| may_see(&one.name)).cloned().collect())
            }
            UsageRequest::Groups => {
                let all = own.group_lags(handle).await;
                UsageAnswer::Groups(lag::visible(&all, |name| self.consumer_groups().may_see(name)))
            }
            UsageRequest::Group { name } => {
                let mut found = own.group_lag(handle, name).await?;
                found.iter_mut().for_each(|found| found.partitions.retain(|one| may_see(&one.channel)));
                UsageAnswer::Group(found.map(Box::new))
            }
            UsageRequest::Starts { channel } => {
                UsageAnswer::Starts(Box::pin(self.log_starts(&channel)).await?)
            }
            UsageRequest::NodeStarts(generation) => UsageAnswer::Starts(handle.log_starts(generation).await),
            UsageRequest::Preview(change) => UsageAnswer::Preview(Box::pin(self.preview(*change)).await?),
            UsageRequest::NodePreview(change) => {
                UsageAnswer::NodePreview(Box::pin(own.losses_here(handle, &change)).await?)
            }
            UsageRequest::Readers { channel } => {
                UsageAnswer::Readers(Box::new(Box::pin(self.readers(&channel)).await?))
            }
            UsageRequest::NodeReaders(of) => UsageAnswer::NodeReaders(Box::new(own.readers_here(of).await?)),
            UsageRequest::Connections(filter) => UsageAnswer::Connections(own.connections(filter).await?),
            UsageRequest::NodeConnections(filter) => {
                UsageAnswer::Connections(own.connections_here(filter).await?)
            }
            UsageRequest::Unwritable => {
                UsageAnswer::Unwritable(channels::unwritable(&handle.catalogue(), may_see))
            }
            UsageRequest::History => UsageAnswer::History(own.history().await.to_vec()),
            UsageRequest::NodeChannels => {
                let sizes = own.replica_sizes(handle).await.1.clone();
                let rates = self.records().traffic().rates(self.context.effects().now());
                UsageAnswer::NodeChannels { sizes, rates }
            }
            UsageRequest::NodeGroups { from, only } => {
                UsageAnswer::NodeGroups(lag::first_page(own.coordinated(from, only).await))
            }
            UsageRequest::NodeUnread(positions) => {
                UsageAnswer::NodeUnread(own.unread_here(handle, &positions).await?)
            }
            UsageRequest::NodeHistory => {
                let samples = self.shared.usage.history.samples();
                let now = self.context.effects().clock.wall();
                UsageAnswer::NodeHistory { samples, now }
            }
            UsageRequest::Queues => {
                let all = Box::pin(own.queue_usage(handle)).await;
                let may_see =
                    |group: &str, channel: &str| self.consumer_groups().may_see(group) && may_see(channel);
                UsageAnswer::Queues(queues::visible(&all, may_see))
            }
            UsageRequest::NodeQueues { with_ages } => {
                let all = Box::pin(own.own_queues(handle, with_ages)).await;
                let missing = || not_ready!("the state of the queues");
                UsageAnswer::NodeQueues(queues::node_part(all.as_ref().as_ref().ok_or_else(missing)?))
            }
        })
    }

    /// Starts to take the samples for rates, trends and the last hour, until the node stops. The metrics get
    /// series for at most `names_max` channels, and as many consumer groups and subscriptions. A second call changes nothing.
    pub fn start_sampling(self, names_max: usize) {
        if self.shared.usage.names_max.set(names_max).is_ok() {
            let effects = self.context.effects();
            self.context.spawn_watched("samples", take_samples(Arc::downgrade(self.shared), effects.clone()));
        }
    }

    fn check_usage(self, request: &UsageRequest) -> Result<(), BrokerError> {
        match request {
            UsageRequest::Channels
            | UsageRequest::Groups
            | UsageRequest::Queues
            | UsageRequest::Unwritable => self.context.check_lists(),
            UsageRequest::Group { name } => {
                self.context.check(Operation::Describe, ResourceKind::ConsumerGroup, name)
            }
            UsageRequest::Starts { channel } | UsageRequest::Readers { channel } => {
                self.context.check(Operation::Describe, ResourceKind::Channel, channel)
            }
            // `preview` makes the checks of the change itself.
            UsageRequest::Preview(_) => Ok(()),
            UsageRequest::History
            | UsageRequest::NodePreview(_)
            | UsageRequest::NodeStarts(_)
            | UsageRequest::NodeReaders(_)
            | UsageRequest::Connections(_)
            | UsageRequest::NodeConnections(_)
            | UsageRequest::NodeChannels
            | UsageRequest::NodeGroups { .. }
            | UsageRequest::NodeUnread(_)
            | UsageRequest::NodeQueues { .. }
            | UsageRequest::NodeHistory => self.context.check_cluster(Operation::Describe),
        }
    }

    /// Ends an interval of rates and of the last hour.
    pub(crate) fn take_sample(self) {
        let effects = self.context.effects();
        let Ok(handle) = self.context.attached() else { return };
        let catalogue = handle.catalogue();
        let exists = |generation| catalogue.channel_of(generation).is_some();
        self.records().traffic().sample(effects.now(), exists);
        self.shared.usage.history.sample(effects, self.context.counts(), self.context.metrics());
    }
}

async fn take_samples(shared: Weak<MonitoringState>, effects: Effects) {
    for round in 1_u64.. {
        effects.sleep(history::until_next_sample(effects.clock.wall())).await;
        let Some(shared) = shared.upgrade().filter(|shared| !shared.own.is_stopping()) else { return };
        let own = shared.own();
        own.take_sample();
        if round.is_multiple_of(TREND_SECONDS / SAMPLE_SECONDS) {
            // It must not delay the next sample.
            let within = Duration::from_secs(SAMPLE_SECONDS / 2);
            let both = async { tokio::join!(own.extend_trends(), Box::pin(own.follow_queues())) };
            effects.timeout(within, both).await.unwrap_or_default();
        }
    }
}
