//! A log may have forgotten an idempotent producer. The producer may then resume only with its oldest
//! unacknowledged batch, or its records would get out of order. But neither the log nor the request can tell
//! the oldest batch from a batch that has overtaken it.
//!
//! The connection can. A producer sends in order, and after a refusal it goes back to its oldest batch. So if
//! the connection has refused a batch of this producer, epoch and partition, the next batch is the oldest
//! unless it comes after the last refused batch. For example, if batches 7 and 8 were refused and 7 arrives
//! again, then 7 is the oldest.
//!
//! This module only finds the oldest batch. The log still decides whether it may have forgotten the producer.
//! If the knowledge is missing, such as on a new connection, the producer retries once more.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::num::NonZeroUsize;

use lru::LruCache;
use parking_lot::Mutex;
use tidelog_wire::batch::BatchHeader;
use tidelog_wire::ids::ProducerId;
use tidelog_wire::limits::CHANNEL_NAME_BYTES_MAX;

use crate::channels::lookup::ChannelRef;

/// Most refused batches that a connection remembers. It forgets the oldest refusal first.
const REFUSED_MAX: NonZeroUsize = NonZeroUsize::new(16_384).unwrap();
/// Half of all sequence numbers. They wrap around at twice this value.
const HALF: i32 = 1 << 30;

/// A batch of an idempotent producer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) producer: ProducerId,
    /// Hash of the producer and of the partition as the request names it, which may not exist.
    key: u64,
    pub(super) epoch: i16,
    pub(super) sequence: i32,
}

impl Attempt {
    /// `None` if the batch has no idempotent producer, or if the name is too long for a topic.
    pub(super) fn of(topic: ChannelRef<'_>, partition: i32, batch: &[u8]) -> Option<Self> {
        if matches!(topic, ChannelRef::Name(name) if name.len() > CHANNEL_NAME_BYTES_MAX) {
            return None;
        }

        let header = BatchHeader::parse(batch).ok().filter(|header| header.producer_id >= 0)?;
        let producer = ProducerId(header.producer_id);
        let mut key = DefaultHasher::new();
        (topic, partition, producer).hash(&mut key);
        Some(Self {
            producer,
            key: key.finish(),
            epoch: header.producer_epoch,
            sequence: header.base_sequence,
        })
    }

    /// The same for all batches of its producer and partition.
    pub(super) const fn stream(&self) -> (ProducerId, u64) {
        (self.producer, self.key)
    }
}

/// Where a refused batch is among the batches that its producer waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    /// The producer has gone back to it.
    Oldest,
    /// It comes after a batch that was refused.
    Behind,
    /// This connection has not refused an earlier batch. Another one may have.
    Unknown,
}

/// The epoch and sequence of the last refused batch of each producer and partition of a connection. Must
/// be told the results in the order of the requests.
#[derive(Debug)]
pub(super) struct Retries(Mutex<LruCache<u64, Attempt>>);

impl Default for Retries {
    fn default() -> Self {
        Self(Mutex::new(LruCache::sparse(REFUSED_MAX)))
    }
}

impl Retries {
    /// Records that a batch was not acknowledged, for any reason. Only a client that `may_write` to some
    /// channel can add an entry.
    pub(super) fn refused(&self, attempt: Attempt, may_write: bool) -> Order {
        let mut refused = self.0.lock();
        let last = refused.pop(&attempt.key);
        if may_write || last.is_some() {
            refused.put(attempt.key, attempt);
        }

        match last {
            Some(last) if last.epoch == attempt.epoch => {
                let went_back = last.sequence.wrapping_sub(attempt.sequence) & HALF == 0;
                if went_back { Order::Oldest } else { Order::Behind }
            }
            Some(_) | None => Order::Unknown,
        }
    }

    pub(super) fn acknowledged(&self, attempt: Attempt) {
        self.0.lock().pop(&attempt.key);
    }
}

#[cfg(test)]
mod tests {
    use super::Order::{Behind, Oldest, Unknown};
    use super::*;

    fn attempt(key: u64, sequence: i32) -> Attempt {
        Attempt { producer: ProducerId(7), key, epoch: 0, sequence }
    }

    #[test]
    fn only_the_batch_that_a_producer_goes_back_to_is_its_oldest() {
        for [one, two, three] in [[40, 45, 50], [i32::MAX - 4, 0, 5]] {
            let retries = Retries::default();
            let sent = [two, three, one, two, three, one, one];
            let found = sent.map(|sequence| retries.refused(attempt(1, sequence), true));
            assert_eq!(found, [Unknown, Behind, Oldest, Behind, Behind, Oldest, Oldest]);
            assert_eq!(retries.refused(attempt(2, one), true), Unknown, "another partition");
            assert_eq!(retries.refused(Attempt { epoch: 1, ..attempt(1, one) }, true), Unknown);
        }
    }

    #[test]
    fn a_denied_batch_counts_but_takes_no_memory() {
        let retries = Retries::default();
        retries.refused(attempt(1, 40), false);
        assert!(retries.0.lock().is_empty());
        retries.refused(attempt(1, 45), true);
        retries.refused(attempt(1, 40), false);
        assert_eq!(retries.refused(attempt(1, 45), true), Behind);
        for key in 0..20_000 {
            retries.refused(attempt(key, 0), true);
        }
        assert_eq!(retries.0.lock().len(), REFUSED_MAX.get());
    }

    /// Story: a full connection forgot the entry with the lowest hash. So new entries replaced each other,
    /// and their producers never resumed.
    #[test]
    fn the_oldest_refusal_is_forgotten_first() {
        let retries = Retries::default();
        for key in (100..20_000).chain([1, 2]) {
            retries.refused(attempt(key, 0), true);
        }
        assert_eq!([1, 2, 100].map(|key| retries.refused(attempt(key, 0), true)), [Oldest, Oldest, Unknown]);
        assert_eq!(retries.0.lock().len(), REFUSED_MAX.get());
    }
}
