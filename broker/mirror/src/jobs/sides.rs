//! The commands `mirror verify` and `mirror copy-tail` run as *jobs* that read two *sides*: a log of this node,
//! and a partition of another cluster. This module gives both sides one interface.
//!
//! A job reads both sides as a consumer would. An election in the other cluster must not fail a long job, so
//! failed requests to that cluster are retried for up to 20 s, if the error may pass.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tidelog_broker::{BrokerError, Effects, Isolation, ResponseBudget};
use tidelog_messages::kafka::{self, AbortedTransaction, ApiKey, ErrorCode, FetchPartition, FetchTopic};
use tidelog_messages::protocol::{FetchRequest, OffsetSpec};
use tidelog_wire::codes::{Code, Coded};
use tidelog_wire::ids::{ChannelUuid, LogId, Offset};

use super::{JobError, Result};
use crate::Mirrors;
use crate::source::{Bound, Client, Metadata, SourceError, TopicPartition};

/// How long a job repeats a question that fails.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);
pub(crate) const PAUSE: Duration = Duration::from_millis(250);
/// Bytes of one fetch. Its first batch may be larger.
const FETCH_BYTES: u32 = 1 << 20;
const THROTTLE_MS_MAX: i32 = 60_000;

/// Repeats a question to a [`RemoteCluster`] after errors that may pass.
macro_rules! retried {
    ($remote:expr, $attempt:expr) => {{
        let mut failing_since = None;
        loop {
            let error: $crate::source::SourceError = match Box::pin($attempt).await {
                Ok(answer) => break Ok(answer),
                Err(error) => error,
            };
            if !$remote.pause_after(&error, &mut failing_since).await {
                break Err(error);
            }
        }
    }};
}
pub(crate) use retried;

/// Another cluster.
#[derive(Debug)]
pub(crate) struct RemoteCluster {
    pub(crate) client: Client,
    effects: Effects,
    /// The leaders of all topics, until an error casts doubt on them.
    known: Mutex<Option<Arc<Metadata>>>,
    /// The kind of error after which a job has given up. Thousands of others need not wait for it as long.
    lasting: Mutex<Option<(Option<Code>, Option<ErrorCode>)>>,
}

impl RemoteCluster {
    pub(super) fn new(mirrors: &Mirrors, name: &str, cluster_id: Option<&str>) -> Self {
        let effects = mirrors.effects().clone();
        Self {
            client: mirrors.client(name, cluster_id),
            effects,
            known: Mutex::default(),
            lasting: Mutex::default(),
        }
    }

    /// Waits, and returns whether the caller should try again.
    pub(crate) async fn pause_after(&self, error: &SourceError, since: &mut Option<Duration>) -> bool {
        self.remember(None);
        let now = self.effects.now();
        let kind = Some((error.code(), error.refusal()));
        let lasting = || self.lasting.lock();
        let patience = if *lasting() == kind { PAUSE } else { PATIENCE };
        let is_hopeful = error.is_transient() && now.saturating_sub(*since.get_or_insert(now)) < patience;

        if is_hopeful {
            self.effects.sleep(PAUSE).await;
        } else if error.is_transient() {
            *lasting() = kind;
        }
        is_hopeful
    }

    /// Asks anew for all topics.
    pub(crate) async fn all_topics(&self) -> Result<Arc<Metadata>, SourceError> {
        self.remember(None);
        retried!(self, self.metadata())
    }

    /// All topics, perhaps from an earlier answer.
    pub(crate) async fn metadata(&self) -> Result<Arc<Metadata>, SourceError> {
        let known = self.known.lock().clone();
        if let Some(known) = known {
            return Ok(known);
        }

        let found = Arc::new(self.client.metadata(None).await?);
        self.remember(Some(Arc::clone(&found)));
        Ok(found)
    }

    fn remember(&self, metadata: Option<Arc<Metadata>>) {
        *self.known.lock() = metadata;
    }

    /// Waits as long as a response demands.
    pub(crate) async fn throttle(&self, ms: i32) {
        if ms > 0 {
            self.effects.sleep(Duration::from_millis(ms.min(THROTTLE_MS_MAX).unsigned_abs().into())).await;
        }
    }

    /// The partition of `topic` that has the number of `log`.
    pub(crate) async fn partition(
        &self,
        topic: &str,
        log: LogId,
    ) -> Result<RemotePartition<'_>, SourceError> {
        let key = (topic.to_owned(), log.partition.get().cast_signed());
        let unknown = RemotePartition { remote: self, key, id: ChannelUuid(0), cluster_id: String::new() };
        let (metadata, _) = retried!(self, unknown.leader())?;
        let id = metadata.topics.get(topic).map_or(unknown.id, |topic| topic.topic_id);
        Ok(RemotePartition { id, cluster_id: metadata.cluster_id.clone(), ..unknown })
    }
}

/// A partition of another cluster.
pub(crate) struct RemotePartition<'a> {
    pub(crate) remote: &'a RemoteCluster,
    pub(crate) key: TopicPartition,
    /// The id of its topic, or 0.
    pub(crate) id: ChannelUuid,
    pub(crate) cluster_id: String,
}

impl RemotePartition<'_> {
    pub(crate) fn subject(&self) -> String {
        format!("partition {} of `{}`", self.key.1, self.key.0)
    }

    pub(crate) async fn leader(&self) -> Result<(Arc<Metadata>, String), SourceError> {
        let metadata = self.remote.metadata().await?;
        let leader = metadata.leader(&self.key.0, self.key.1).map(str::to_owned);
        Ok((
            metadata,
            leader.map_err(|code| self.remote.client.refused(ApiKey::Metadata, &self.subject(), code))?,
        ))
    }

    pub(crate) async fn bound(&self, bound: Bound) -> Result<u64, SourceError> {
        let metadata = self.remote.metadata().await?;
        self.remote.client.offset(&metadata, &self.key, bound).await
    }

    async fn fetch(&self, offset: u64, isolation: Isolation) -> Result<Page, SourceError> {
        let (metadata, leader) = self.leader().await?;
        let (topic, partition) = self.key.clone();
        let client = &self.remote.client;
        let partitions = vec![FetchPartition {
            partition,
            current_leader_epoch: metadata.partition(&topic, partition).map_or(-1, |one| one.leader_epoch),
            fetch_offset: offset.cast_signed(),
            partition_max_bytes: FETCH_BYTES.cast_signed(),
            ..Default::default()
        }];

        let request = kafka::FetchRequest {
            max_wait_ms: 500,
            min_bytes: 1,
            max_bytes: FETCH_BYTES.cast_signed(),
            isolation_level: i8::from(isolation == Isolation::Committed),
            topics: vec![FetchTopic { topic, topic_id: self.id, partitions }],
            ..Default::default()
        };

        let response = client.ask(Some(&leader), request).await?;
        client.check(ApiKey::Fetch, &self.subject(), response.error_code)?;
        self.remote.throttle(response.throttle_time_ms).await;

        // A throttled fetch has no partitions.
        let found = response
            .responses
            .into_iter()
            .flat_map(|topic| topic.partitions)
            .find(|one| one.partition_index == partition);
        let found = found.unwrap_or_default();
        if found.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
            return Ok(Page { start: self.bound(Bound::Start).await?, ..Page::default() });
        }

        client.check(ApiKey::Fetch, &self.subject(), found.error_code)?;
        Ok(Page {
            batches: vec![found.records.joined()],
            aborted: found.aborted_transactions.unwrap_or_default(),
            start: u64::try_from(found.log_start_offset).unwrap_or(0),
            next: 0,
        })
    }
}

/// The answer to one fetch.
#[derive(Default)]
pub(super) struct Page {
    /// Each piece has batches back to back. The last batch may be cut.
    pub(super) batches: Vec<Bytes>,
    pub(super) aborted: Vec<AbortedTransaction>,
    /// The log start.
    pub(super) start: u64,
    /// The log has no further record below this offset.
    pub(super) next: u64,
}

/// The bounds of a log, read in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    pub(crate) start: u64,
    pub(crate) stable: u64,
    pub(crate) end: u64,
}

/// A log that a job reads.
#[derive(Clone, Copy)]
pub(crate) enum Side<'a> {
    /// This node's replica. It has only committed entries, also if another node leads by now.
    Local(&'a Mirrors, LogId),
    Remote(&'a RemotePartition<'a>),
}

/// The number of jobs bounds the memory of their reads.
struct UnlimitedBudget;

impl ResponseBudget for UnlimitedBudget {
    async fn grow(&mut self, _: usize) {}

    fn shrink(&mut self, _: usize) {}
}

impl<'a> Side<'a> {
    pub(crate) fn effects(self) -> &'a Effects {
        match self {
            Self::Local(mirrors, _) => mirrors.effects(),
            Self::Remote(partition) => &partition.remote.effects,
        }
    }

    pub(crate) fn unreadable(self, offset: u64, why: &dyn std::fmt::Display) -> JobError {
        let side = match self {
            Self::Local(..) => "the log of this cluster".to_owned(),
            Self::Remote(partition) => {
                format!("{} of `{}`", partition.subject(), partition.remote.client.name())
            }
        };
        JobError::Unreadable { side, offset, why: why.to_string() }
    }

    pub(crate) async fn bounds(self) -> Result<Bounds> {
        Ok(Bounds {
            start: self.bound(Bound::Start).await?,
            stable: self.bound(Bound::Stable).await?,
            end: self.bound(Bound::End).await?,
        })
    }

    pub(crate) async fn bound(self, bound: Bound) -> Result<u64> {
        let at = match bound {
            Bound::Start => OffsetSpec::Earliest,
            Bound::Stable => OffsetSpec::Stable,
            Bound::End | Bound::LogEnd => OffsetSpec::Latest,
        };
        match self {
            Self::Local(mirrors, log) => {
                Ok(Box::pin(mirrors.broker.records().offset_at(log, at, true)).await?.get())
            }
            Self::Remote(partition) => Ok(retried!(partition.remote, partition.bound(bound))?),
        }
    }

    pub(super) async fn fetch(self, offset: u64, isolation: Isolation) -> Result<Page> {
        let (mirrors, log) = match self {
            Self::Local(mirrors, log) => (mirrors, log),
            Self::Remote(partition) => {
                return Ok(retried!(partition.remote, partition.fetch(offset, isolation))?);
            }
        };
        let request = FetchRequest {
            log,
            offset: Offset(offset),
            min_bytes: 1,
            max_bytes: FETCH_BYTES,
            max_wait_ms: 500,
            any_replica: true,
            isolation,
        };
        match Box::pin(mirrors.broker.records().fetch(&request, &mut UnlimitedBudget)).await {
            Ok(read) => Ok(Page {
                batches: read.batches,
                aborted: Vec::new(),
                start: read.log_start.get(),
                next: read.next_offset.get(),
            }),
            Err(BrokerError::OffsetOutOfRange { start, .. }) => {
                Ok(Page { start: start.get(), ..Page::default() })
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// An error after which the command starts the job again.
pub(crate) fn not_ready(what: &str) -> JobError {
    BrokerError::NotReady { what: what.to_owned() }.into()
}

/// Below this offset, this cluster may have compacted the log.
pub(crate) fn compacted_to(mirrors: &Mirrors, log: LogId) -> u64 {
    mirrors.handle.readers().reader_with_marks(log).map_or(0, |(_, marks)| marks.goal().keys.get())
}

/// The promotion point of a log, and the offset of its first new record. `None` while it follows. Both are 0 for a
/// partition that was added after the promotion.
pub(crate) fn promotion_point(mirrors: &Mirrors, log: LogId) -> Result<Option<(u64, u64)>> {
    let catalogue = mirrors.catalogue();
    let Some(promotion) = catalogue.link(log.generation).and_then(|link| link.promotion.as_ref()) else {
        return Ok(None);
    };
    let stored = usize::try_from(log.partition.get()).ok().and_then(|at| promotion.logs.get(at));
    let point = stored.map_or(Some((0, 0)), |stored| Some((stored.end?.get(), stored.first_new?.get())));
    point.map(Some).ok_or_else(|| not_ready("the promotion of a log"))
}
