//! The checks that records pass on their way into a log and out of it, whatever their protocol.
//!
//! Each batch passes [`Broker::permitted`] right before its proposal. It needs `write` on the channel, and more by its source:
//!
//! | source | limits of the channel | further permission |
//! |---|---|---|
//! | a producer: Kafka, native, HTTP | hold | |
//! | an import | hold | `alter-configs` on the channel for what only a setting could cause: times that the node has not stamped |
//! | | | `alter` on the cluster for what can stop readers: transactions, and header keys that are no text |
//! | | | the same for gaps: no node can verify the chain that such a batch names, and other copies rely on it |
//! | dead letters | hold, but not that of size if their principal could raise it | the queue checks those of its principal |
//! | a restore | do not hold, because the source has acknowledged the records | `alter` on the cluster |
//!
//! All protocols share the buckets of the quotas. A request that has arrived completely waits in [`Broker::within_quota`].
//! Streams of batches and fetches ask a [`Meter`] before they take memory.
//!
//! Not here: the format of a batch, and each single limit (`super::batches`).

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tidelog_state::channels::settings::{EffectiveSettings, Setting};
use tidelog_wire::access::{Operation, ResourceKind};
use tidelog_wire::ids::{GroupId, LogId, TimestampMs};
use tidelog_wire::limits::BATCH_BYTES_CAP;
use tidelog_wire::protocol::{Answer, Browsed, ErrorReply, Request};

use super::batches::{Checked, unchanged, validated};
use crate::{Broker, BrokerError, Meter};

/// Where a batch comes from. A copy `has_gaps` if records are missing in it or before it.
#[derive(Clone, Copy, Debug)]
pub(super) enum BatchSource {
    Producer,
    Letters {
        exceeds_limit: bool,
    },
    Import {
        has_gaps: bool,
    },
    /// Without the permission for a restore, it is an import. Release 0.1 has one request for both.
    Restore {
        has_gaps: bool,
    },
}

/// A batch that has passed all checks.
pub(super) struct Permitted {
    pub(super) group: GroupId,
    pub(super) append_time: TimestampMs,
    pub(super) batch: Bytes,
    pub(super) records: u64,
}

impl Broker {
    /// Checks that the client may append `batch` to `log` on this node, and that the channel may store it.
    pub(super) fn permitted(
        &self,
        log: LogId,
        batch: Checked,
        source: BatchSource,
    ) -> Result<Permitted, BrokerError> {
        let handle = self.attached()?;
        self.check_log(Operation::Write, log)?;
        // A stopping node has handed over its leadership and still names the new leader.
        let group = self.led_group(handle, log)?;
        let append_time = handle.stamp(group)?;
        let catalogue = handle.catalogue();
        let channel = catalogue.channel_of(log.generation);
        let settings = channel.map(|channel| catalogue.settings(channel)).unwrap_or_default();
        let bytes_max = match source {
            BatchSource::Letters { exceeds_limit: true } => BATCH_BYTES_CAP,
            _ => self.batch_bytes_max(&settings),
        };
        let within_limits = |batch| validated(batch, bytes_max, &settings, append_time);
        let (BatchSource::Import { has_gaps } | BatchSource::Restore { has_gaps }) = source else {
            let (batch, records) = within_limits(batch)?;
            return Ok(Permitted { group, append_time, batch, records });
        };
        // No transactional id owns a copied transaction, and it can hide records or hold all committed readers back.
        let can_stop_readers = batch.copies_transaction()? || batch.has_binary_header_key();
        if can_stop_readers || has_gaps {
            self.check_cluster(Operation::Alter)?;
        }
        let is_administrator = self.may(Operation::Alter, ResourceKind::Cluster, "");
        if !is_administrator && settings.stamps_append_time() {
            self.check_log(Operation::AlterConfigs, log)?;
        }
        if !is_administrator || matches!(source, BatchSource::Import { .. }) && batch.has_records() {
            within_limits(batch.clone())?;
        }
        // A copy keeps its times, because they are a part of the chain.
        let (batch, records) = match has_gaps {
            true => unchanged(batch)?,
            false => validated(batch, BATCH_BYTES_CAP, &EffectiveSettings::default(), append_time)?,
        };
        Ok(Permitted { group, append_time, batch, records })
    }

    /// The largest batch of a channel with these settings.
    pub(crate) fn batch_bytes_max(&self, settings: &EffectiveSettings<'_>) -> usize {
        let own = settings.limit(Setting::MaxMessageBytes).and_then(|max| usize::try_from(max).ok());
        own.unwrap_or(self.shared.limits.batch_bytes)
    }

    /// Lets `answer` answer a request with a payload of `bytes`. A request that appends or browses first waits for the
    /// client's quota, for at most `wait_max`. After that it fails, and nothing was done.
    pub async fn within_quota<'a>(
        &self,
        (request, bytes): (Request, usize),
        wait_max: Duration,
        answer: impl FnOnce(Request) -> BoxFuture<'a, Result<Answer, ErrorReply>>,
    ) -> Result<Answer, ErrorReply> {
        let browses = matches!(request, Request::Browse(_) | Request::BrowseCommitted(_));
        if self.principal.is_none() || !(browses || request.takes_payload()) {
            return answer(request).await;
        }
        let meter = Meter::new(self.with_certificate(self.certificate));
        let turn =
            async { if browses { meter.admit_page().await } else { meter.admit_produce(None, bytes).await } };
        let turn = self.shared.effects.timeout(wait_max, Box::pin(turn)).await;
        let late = |_| BrokerError::OverQuota { node: self.node(), seconds: wait_max.as_secs() }.reply();
        let Some(mut admitted) = turn.map_err(late)? else { return answer(request).await };
        if !browses {
            admitted.settle_produce();
        }
        let answered = answer(request).await;
        if let Ok(Answer::Browsed(page)) = &answered {
            meter.settle_fetch(&mut admitted, None, shown_bytes(page));
        }
        answered
    }
}

/// The bytes of the keys, values and headers in a page.
fn shown_bytes(page: &Browsed) -> usize {
    let excerpts = page.records.iter().flat_map(|record| {
        let headers = record.headers.iter().flat_map(|(name, value)| value.iter().chain([name]));
        record.key.iter().chain(&record.value).chain(headers)
    });
    excerpts.map(|excerpt| excerpt.bytes.len()).sum()
}
