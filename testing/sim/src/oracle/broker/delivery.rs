//! **Delivery**: a batch that a producer reports as delivered is stored, and no two producers get the same id.
//!
//! Producers also report batches without an acknowledgement of their own: a later one counts for them. So a log must
//! never accept a batch that has overtaken a refused one. The checker gets the applied batches and the reports.
//! [`crate::oracle::exactly_once`] checks that a stored batch is there once, and in order.

use std::collections::BTreeSet;

use tidelog_wire::ids::{LogId, ProducerId};

use crate::oracle::history::BatchName;
use crate::oracle::{Result, holds};

#[derive(Debug, Default)]
pub(crate) struct Delivery {
    /// The hash of each batch that a log has appended.
    stored: BTreeSet<u64>,
    producers: BTreeSet<ProducerId>,
    /// The producers with a batch in two generations of a channel.
    repeated: BTreeSet<ProducerId>,
}

impl Delivery {
    /// # Errors
    /// Another producer has got this id.
    pub(crate) fn new_producer(&mut self, id: ProducerId) -> Result<()> {
        holds("producer ids are unique", self.producers.insert(id), || format!("two producers have id {id}"))
    }

    /// A log has appended a batch of `producer` with this hash.
    pub(crate) fn stored(&mut self, producer: ProducerId, content: u64) {
        if !self.stored.insert(content) {
            self.repeated.insert(producer);
        }
    }

    /// Whether a new generation of a channel has got a batch of the producer that an earlier one had.
    pub(crate) fn has_repeated(&self, producer: ProducerId) -> bool {
        self.repeated.contains(&producer)
    }

    /// A producer reports a batch as delivered, after an acknowledgement from `log`.
    ///
    /// # Errors
    /// Neither this log nor an earlier generation of it has appended the batch.
    pub(crate) fn delivered(&self, log: LogId, name: BatchName, content: u64) -> Result<()> {
        holds("a delivered batch is stored", self.stored.contains(&content), || {
            format!("log {log} has acknowledged {name:?} or a later batch, but no log has appended it")
        })
    }
}
