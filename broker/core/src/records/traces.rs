//! Operators may want traces of appends, but tracing every append would be too expensive. So this module
//! passes only a sample of the appends to a tracer. It exists only with the feature `traces`.
//!
//! An append that is not sampled costs one atomic addition.
//!
//! Not here: the export (`tidelog-server`).

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tidelog_messages::access::Principal;
use tidelog_wire::ids::{GroupId, LogId};

use super::Records;
use super::produce::AcknowledgedBatch;
use crate::error::BrokerError;

const MILLION: u64 = 1_000_000;

/// An append that has just ended.
#[derive(Debug)]
pub struct AppendTrace<'a> {
    /// Its channel, unless that is deleted.
    pub channel: Option<&'a str>,
    /// Its log.
    pub log: LogId,
    /// The raft group of the log.
    pub group: Option<GroupId>,
    /// Who sent it.
    pub client: Option<&'a Principal>,
    /// Records of its batch.
    pub records: u64,
    /// Bytes of its batch.
    pub bytes: u64,
    /// Time since its proposal.
    pub took: Duration,
    /// Its outcome.
    pub result: &'a Result<AcknowledgedBatch, BrokerError>,
}

pub(crate) struct Tracer {
    per_million: u64,
    /// Grows by `per_million` with each append. The append that passes a full million is sampled.
    credit: AtomicU64,
    export: Box<dyn Fn(&AppendTrace<'_>) + Send + Sync>,
}

impl std::fmt::Debug for Tracer {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Tracer").field("per_million", &self.per_million).finish_non_exhaustive()
    }
}

impl Records<'_> {
    /// Calls `export` for `per_million` of a million proposed batches. It runs before the client gets its answer,
    /// so it must not block. A second call changes nothing.
    pub fn trace_appends(self, per_million: u64, export: impl Fn(&AppendTrace<'_>) + Send + Sync + 'static) {
        self.shared.tracer.get_or_init(|| Tracer { per_million, credit: 0.into(), export: Box::new(export) });
    }

    pub(super) fn trace_append(
        self,
        log: LogId,
        records: u64,
        bytes: u64,
        took: Duration,
        result: &Result<AcknowledgedBatch, BrokerError>,
    ) {
        let (Some(tracer), Ok(handle)) = (self.shared.tracer.get(), self.context.attached()) else { return };
        if tracer.credit.fetch_add(tracer.per_million, Ordering::Relaxed) % MILLION + tracer.per_million
            < MILLION
        {
            return;
        }

        let catalogue = handle.catalogue();
        let client = self.context.principal.as_ref();
        let channel = catalogue.channel_of(log.generation);
        let group = channel.and_then(|channel| channel.group(log.partition));
        let channel = channel.map(|channel| channel.name.as_str());
        (tracer.export)(&AppendTrace { channel, log, group, client, records, bytes, took, result });
    }
}
