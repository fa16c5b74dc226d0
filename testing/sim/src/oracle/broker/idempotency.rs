//! **Idempotency keys**: within its window, a key stores the records of one request, and each of them once. Every
//! successful answer names their places.
//!
//! The checker gets the requests, the appended batches and the answers. It knows a batch by its hash, and not by the
//! key in its entry.

use std::collections::BTreeMap;
use std::ops::Range;

use tidelog_broker::AppendedRecords;
use tidelog_wire::ids::{Generation, LogId, Offset};

use crate::oracle::{Result, Violation, holds};
use crate::schedule::Micros;

const PROPERTY: &str = "an append with an idempotency key is stored once";

/// A request with two records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PostedRequest {
    pub(crate) generation: Generation,
    pub(crate) key: u64,
    /// The hashes of the batches with only its first record, only its second one, and both.
    pub(crate) contents: [u64; 3],
    pub(crate) known_until: Micros,
}

#[derive(Debug, Default)]
pub(crate) struct Idempotency {
    /// The request of each batch, and the numbers of its records there.
    batches: BTreeMap<u64, (PostedRequest, Range<u64>)>,
    /// For each key, the first request that has stored something.
    winners: BTreeMap<u64, PostedRequest>,
    /// By key and number of the record.
    places: BTreeMap<(u64, u64), (LogId, Offset)>,
}

impl Idempotency {
    pub(crate) fn sent(&mut self, posted: PostedRequest) {
        self.batches
            .extend(posted.contents.into_iter().zip([0..1, 1..2, 0..2].map(|records| (posted, records))));
    }

    /// Whether a client has sent the records of this batch to the channel of `log`.
    pub(crate) fn was_sent(&self, log: LogId, content: u64) -> bool {
        self.batches.get(&content).is_some_and(|(posted, _)| posted.generation == log.generation)
    }

    /// A replica has appended a batch at `base`.
    ///
    /// # Errors
    /// One of its records is also elsewhere, or another request has stored records with its key.
    pub(crate) fn appended(&mut self, log: LogId, base: Offset, content: u64, now: Micros) -> Result<()> {
        let Some((posted, records)) =
            self.batches.get(&content).filter(|(posted, _)| now < posted.known_until)
        else {
            return Ok(());
        };
        let key = posted.key;
        holds(PROPERTY, self.winners.entry(key).or_insert(*posted) == posted, || {
            format!("log {log} at {base}: key {key} has stored the records of two requests")
        })?;

        for number in records.clone() {
            let place = (log, base.plus(number - records.start));
            let first = *self.places.entry((key, number)).or_insert(place);
            if first != place {
                return Err(Violation::of(
                    PROPERTY,
                    format!("record {number} of key {key} is at {first:?} and {place:?}"),
                ));
            }
        }
        Ok(())
    }

    /// A node reports a success.
    ///
    /// # Errors
    /// The records of the request are not at these places.
    pub(crate) fn answered(
        &self,
        posted: PostedRequest,
        answer: &AppendedRecords,
        now: Micros,
    ) -> Result<()> {
        let PostedRequest { generation, key, .. } = posted;
        let stored = [0, 1].map(|number| self.places.get(&(key, number)).copied());
        let named =
            answer.places.iter().map(|&(partition, offset)| Some((LogId { generation, partition }, offset)));
        let is_true = self.winners.get(&key) == Some(&posted) && named.eq(stored);
        holds(PROPERTY, is_true || now >= posted.known_until, || {
            format!("the answer for key {key} is {answer:?}, but the logs have {stored:?}")
        })
    }
}
