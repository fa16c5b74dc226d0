//! The checks that records pass on their way into a log and out of it, whatever their protocol.
//!
//! Each batch passes [`Records::destination`] and [`Records::permitted`] right before its proposal.
//! It needs `write` on the channel, and more by its source:
//!
//! | source | limits of the channel | further permission |
//! |---|---|---|
//! | a producer: Kafka, native, HTTP | hold | |
//! | an import | hold | `alter-configs` on the channel for what only a setting could cause: times that the node has not stamped |
//! | | | `alter` on the cluster for what can stop readers: transactions, and header keys that are no text |
//! | | | the same for gaps: no node can verify the chain that such a batch names, and other copies rely on it |
//! | | | the same for every copy into an encrypted channel (`super::copy_keys`) |
//! | dead letters | hold, but not that of size if their principal could raise it | the queue checks those of its principal |
//! | a restore | do not hold, because the source has acknowledged the records | `alter` on the cluster |
//!
//! A mirrored channel takes none of them, and a read-only one only a restore. So no producer gets between its batches.
//!
//! All protocols share the buckets of the quotas. A request that has arrived completely waits in
//! [`Access::within_quota`](crate::Access::within_quota).
//! Streams of batches and fetches ask a [`Meter`](crate::Meter) before they take memory.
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
use super::batches::{Checked, unchanged, validated};
use super::encryption::Encryptor;
use crate::error::BrokerError;
use crate::place;

/// Where a batch comes from. A copy `has_gaps` if records are missing in it or before it.
#[derive(Clone, Copy, Debug)]
pub(super) enum BatchSource {
    Producer,
    /// A producer with an idempotency key. Only a read-only log itself knows whether it has the batch already.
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
    /// Checks that the client may append to `log` on this node. That then holds for all logs with its channel and its group.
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
        batch: Checked,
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
