//! Assigns producer ids.
//!
//! A Kafka producer keeps its id and its sequence numbers as long as it runs, even if the channel or the
//! whole cluster is created again. If a new producer got the same id, a log could take its batches for
//! retries.
//!
//! So an id has two parts: its **range**, a multiple of [`JUMP`], and a counter within the range. A cluster
//! derives its first range from its origin, the random id of its first data directory. Two clusters have the
//! same range with a probability of 2^-32. A recovery that has lost raft entries (an *unsafe recovery*) moves
//! on to the next range, because these entries may have assigned ids.

use tidelog_wire::ids::{Generation, Incarnation, ProducerId};
use xxhash_rust::xxh3::xxh3_64;

use crate::channels::ENDED_GENERATIONS_MAX;
use crate::cluster::JUMP;
use crate::machine::catalogue::Catalogue;
use crate::outcome::{Outcome, Refusal};

impl Catalogue {
    /// Whether `producer` may have written under the name of this channel before the channel got its
    /// records: in an earlier generation, in another cluster, or before an unsafe recovery. Then its
    /// first batch for a log of the channel need not have sequence 0.
    #[must_use]
    pub fn inherits(&self, generation: Generation, producer: ProducerId) -> bool {
        let range = |id: ProducerId| id.get().checked_div(JUMP.into());
        let is_older = self.channel_of(generation).is_some_and(|channel| producer < channel.inherits_below);
        is_older || range(producer) != range(self.next_producer)
    }

    /// The end of the producer ids that may have written to an earlier channel with this name.
    pub(crate) fn producers_before(&self, name: &str) -> ProducerId {
        let may_have_existed =
            self.last_generations.contains_key(name) || self.ended.size() >= ENDED_GENERATIONS_MAX;
        if may_have_existed { self.next_producer } else { ProducerId::ZERO }
    }

    /// Sets the origin and the range of producer ids, unless the cluster has an origin.
    pub(crate) fn bind_origin(&mut self, origin: Incarnation) {
        if self.origin.is_none() {
            self.origin = Some(origin);
            let range = i64::try_from(xxh3_64(&origin.0.to_le_bytes()) >> 32).unwrap_or(0);
            let first = ProducerId(range.saturating_add(1).saturating_mul(JUMP.into()));
            self.next_producer = self.next_producer.max(first);
        }
    }

    pub(crate) fn mint_producer(&mut self) -> Result<Outcome, Refusal> {
        let minted = self.next_producer;
        let next = minted
            .get()
            .checked_add(1)
            .ok_or_else(|| Refusal::Exhausted { counter: "producer ids".to_owned() })?;
        self.next_producer = ProducerId(next);
        Ok(Outcome::ProducerMinted(minted))
    }
}
