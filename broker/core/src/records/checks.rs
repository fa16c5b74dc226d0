//! Records reach a log from many sources, and no source may bypass permissions or limits. So this module has
//! the checks that records pass on their way into a log and out of it, whatever their protocol.
//!
//! Each batch passes [`Records::destination`] and [`Records::permitted`] right before its proposal. Its
//! client always needs `write` on the channel. The source of the batch decides whether the limits of the
//! channel apply, such as the largest batch and the allowed timestamps:
//!
//! | source of the batch | do the limits of the channel apply? | further permission |
//! |---|---|---|
//! | a producer: Kafka, native, HTTP | They apply. | None is needed. |
//! | an import, which copies records from elsewhere | They apply. | It depends on the batch: see below. |
//! | dead letters, the notices of records that a work queue has given up | They apply. A single letter may exceed the size limit if the principal that chose the channel could raise that limit. | The request needs `alter` on the cluster, which the nodes have. Before it, the queue checks the permissions of that principal. |
//! | a restore from a backup | They do not apply, because these records were already acknowledged. | It needs `alter` on the cluster. Without that permission, it counts as an import. |
//!
//! An import keeps the times of its records. So in a channel that stamps append times, it needs
//! `alter-configs` on the channel, or `alter` on the cluster. An import needs `alter` on the cluster in these
//! cases:
//!
//! - The batch could stop readers: it belongs to a transaction, or has a header key that is not UTF-8.
//!
//! - Records are missing in the batch or before it. The request then states the *chain*, the running hash of
//!   the log's history. No node can verify that value, and other copies rely on it.
//!
//! - The channel is encrypted (`super::copy_keys`).
//!
//! A mirrored channel (a copy of another cluster's topic) accepts none of these sources, and a read-only
//! channel accepts only a restore. So no producer can write between the batches of a mirror or a restore.
//!
//! Quotas limit the bytes per second of a client, and all protocols count against the same quota. A request
//! that has arrived completely waits in [`Access::within_quota`](crate::Access::within_quota). Streams of
//! batches and fetches ask a [`Meter`](crate::Meter) before they take memory.
//!
//! Not here: the format of a batch, and each single limit (`super::batches`).

use std::sync::Arc;

use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_state::channels::settings::{EffectiveSettings, Setting};
use tidelog_state::machine::Catalogue;
use tidelog_wire::batch::Batch;
use tidelog_wire::ids::{GroupId, LogId, TimestampMs};
use tidelog_wire::limits::BATCH_BYTES_CAP;

use super::Records;
use super::batches::{CheckedBatch, unchanged, validated};
use super::encryption::Encryptor;
use crate::error::BrokerError;
use crate::place;

/// Where a batch comes from. A copy `has_gaps` if records are missing in it or before it.
#[derive(Clone, Copy, Debug)]
pub(super) enum BatchSource {
    Producer,
    /// A producer with an idempotency key. Its batch is proposed even to a read-only log, because only apply
    /// knows whether it repeats a stored batch.
    Repeatable,
    Letters {
        exceeds_limit: bool,
    },
    Import {
        has_gaps: bool,
    },
    /// Without the permission for a restore, it is an import.
    Restore {
        has_gaps: bool,
    },
}

/// A channel and one of its raft groups, to which the client may append on this node at the moment.
pub(super) struct Destination {
    pub(super) group: GroupId,
    pub(super) append_time: TimestampMs,
    pub(super) encryptor: Encryptor,
    catalogue: Arc<Catalogue>,
    /// One of the logs.
    log: LogId,
}

impl Destination {
    pub(super) fn stamps_append_time(&self) -> bool {
        let channel = self.catalogue.channel_of(self.log.generation);
        channel.is_some_and(|channel| self.catalogue.settings(channel).stamps_append_time())
    }
}

impl Records<'_> {
    /// Checks that the client may append to `log` on this node. That then holds for all logs with its channel
    /// and its raft group.
    pub(super) fn destination(self, log: LogId) -> Result<Destination, BrokerError> {
        let handle = self.context.attached()?;
        self.context.check_log(Operation::Write, log)?;
        // A stopping node has handed over its leadership and still names the new leader.
        let group = self.context.led_group(handle, log)?;
        let append_time = handle.stamp(group)?;
        let encryptor = self.encryptor(log)?;
        Ok(Destination { group, append_time, encryptor, catalogue: handle.catalogue(), log })
    }

    /// Checks that the channel may store `batch`. Returns it with its final header, not yet encrypted.
    pub(super) fn permitted(
        self,
        &Destination { append_time, ref catalogue, log, .. }: &Destination,
        batch: CheckedBatch,
        source: BatchSource,
    ) -> Result<Batch, BrokerError> {
        let is_administrator = || self.context.may(Operation::Alter, ResourceKind::Cluster, "");
        match source {
            BatchSource::Repeatable => place::check_not_mirrored(catalogue, log.generation)?,
            BatchSource::Restore { .. } if is_administrator() => {
                place::check_not_mirrored(catalogue, log.generation)?;
            }
            _ => place::check_writable(catalogue, log.generation)?,
        }

        let channel = catalogue.channel_of(log.generation);
        let settings = channel.map(|channel| catalogue.settings(channel)).unwrap_or_default();
        let bytes_max = match source {
            BatchSource::Letters { exceeds_limit: true } => BATCH_BYTES_CAP,
            _ => self.batch_bytes_max(&settings),
        };
        let within_limits = |batch| validated(batch, bytes_max, &settings, append_time);
        let (BatchSource::Import { has_gaps } | BatchSource::Restore { has_gaps }) = source else {
            return within_limits(batch);
        };

        // No transactional id owns a copied transaction, and it can hide records or hold all committed readers back.
        let can_stop_readers = batch.copies_transaction()? || batch.has_binary_header_key();
        if can_stop_readers || has_gaps {
            self.context.check_cluster(Operation::Alter)?;
        }

        let is_administrator = is_administrator();
        if !is_administrator && settings.stamps_append_time() {
            self.context.check_log(Operation::AlterConfigs, log)?;
        }
        if !is_administrator || matches!(source, BatchSource::Import { .. }) && batch.has_records() {
            within_limits(batch.clone())?;
        }

        // A copy keeps its times, because they are a part of the chain.
        match has_gaps {
            true => unchanged(batch),
            false => validated(batch, BATCH_BYTES_CAP, &EffectiveSettings::default(), append_time),
        }
    }

    /// The largest batch of a channel with these settings.
    pub(crate) fn batch_bytes_max(self, settings: &EffectiveSettings<'_>) -> usize {
        let own = settings.limit(Setting::MaxMessageBytes).and_then(|max| usize::try_from(max).ok());
        own.unwrap_or(self.context.limits().batch_bytes)
    }
}
