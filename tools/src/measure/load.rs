//! A load generator: each slot has one append in flight, with producers of its own.
//!
//! A slot sends the next record when the previous one is acknowledged, to its channels in turn.
//! Every channel has at least one slot, and every slot at least one channel. So all slots write to
//! one channel, or they share many channels.
//!
//! All records are equal, and the first failure ends the load. So it suits measurements of a healthy
//! cluster. A load under faults numbers its records instead: see [`crate::ledger`].

use std::panic::resume_unwind;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tidelog_client::{Client, ClientError, NewRecord, Producer, ProducerOptions};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// How many channels or producers are created in parallel.
pub const OPENED_AT_ONCE: usize = 64;

/// The times of an acknowledged append.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// When the acknowledgement arrived.
    pub ended: Instant,
    /// The latency.
    pub took: Duration,
}

/// What a load has measured.
#[derive(Debug, Default)]
pub struct LoadResult {
    /// One for each append.
    pub samples: Vec<Sample>,
    /// Time during which appends were in flight.
    pub busy: Duration,
}

/// The slots, and what they have measured so far.
pub struct Load {
    slots: Vec<Slot>,
    loaded: LoadResult,
}

struct Slot {
    /// Never empty.
    producers: Vec<Producer>,
    appends: usize,
    value: Bytes,
}

impl Slot {
    #[expect(clippy::indexing_slicing, reason = "the index is a remainder of the length")]
    async fn append(&mut self) -> Result<Sample, ClientError> {
        self.appends += 1;
        let producer = &self.producers[self.appends % self.producers.len()];
        let begun = Instant::now();
        producer.send(NewRecord::value(self.value.clone())).await?.await?;
        let ended = Instant::now();
        Ok(Sample { ended, took: ended - begun })
    }
}

#[expect(clippy::missing_errors_doc, reason = "each function returns the first error of a producer")]
impl Load {
    /// Opens the producers of `count` slots that append `value`, and distributes the clients over the
    /// slots. There must be at least one slot, client and channel.
    pub async fn open(
        clients: &[Client],
        channels: &[String],
        count: usize,
        value: &Bytes,
    ) -> Result<Self, ClientError> {
        assert!(count > 0 && !clients.is_empty() && !channels.is_empty(), "a load needs a producer");
        let mut slots: Vec<Slot> =
            (0..count).map(|_| Slot { producers: Vec::new(), appends: 0, value: value.clone() }).collect();
        let producers = count.max(channels.len());
        let wanted = clients.iter().cycle().take(count).cycle().zip(channels.iter().cycle()).take(producers);
        let wanted: Vec<_> = wanted.enumerate().collect();

        for wanted in wanted.chunks(OPENED_AT_ONCE) {
            let opening = wanted.iter().map(|(_, (client, channel))| {
                let options =
                    ProducerOptions { in_flight: 1, batch_records: 1, ..ProducerOptions::default() };
                client.producer(channel, options)
            });
            for ((number, _), producer) in wanted.iter().zip(join_all(opening.collect::<Vec<_>>()).await) {
                if let Some(slot) = slots.get_mut(number % count) {
                    slot.producers.push(producer?);
                }
            }
        }
        Ok(Self { slots, loaded: LoadResult::default() })
    }

    /// Makes every producer append a few times, so that it knows its leader and its producer id.
    pub async fn warm_up(&mut self) -> Result<(), ClientError> {
        let most = self.slots.iter().map(|slot| slot.producers.len()).max().unwrap_or(0);
        let times = if most == 1 { 50 } else { most };
        self.turns(move |done| done < times).await?;
        self.take();
        Ok(())
    }

    /// Makes all slots append for `length`. When it returns, no append is in flight.
    pub async fn stretch(&mut self, length: Duration) -> Result<(), ClientError> {
        let end = Instant::now() + length;
        self.turns(move |_| Instant::now() < end).await
    }

    /// Makes the first slot append once, in this task.
    pub async fn once(&mut self) -> Result<(), ClientError> {
        let Some(slot) = self.slots.first_mut() else { return Ok(()) };
        let sample = slot.append().await?;
        self.loaded.busy += sample.took;
        self.loaded.samples.push(sample);
        Ok(())
    }

    async fn turns(
        &mut self,
        more: impl Fn(usize) -> bool + Copy + Send + 'static,
    ) -> Result<(), ClientError> {
        let begun = Instant::now();
        let mut running = JoinSet::new();
        for mut slot in self.slots.drain(..) {
            running.spawn(async move {
                let mut samples = Vec::new();
                while more(samples.len()) {
                    samples.push(slot.append().await?);
                }
                Ok::<_, ClientError>((slot, samples))
            });
        }

        while let Some(ended) = running.join_next().await {
            // Nothing cancels the tasks, so only a panic can end one.
            let (slot, samples) = ended.unwrap_or_else(|error| resume_unwind(error.into_panic()))?;
            self.slots.push(slot);
            self.loaded.samples.extend(samples);
        }

        self.loaded.busy += begun.elapsed();
        Ok(())
    }

    /// Returns the measurements since the last call, or since the warm-up.
    pub fn take(&mut self) -> LoadResult {
        std::mem::take(&mut self.loaded)
    }

    /// Closes the producers.
    pub async fn close(self) {
        for producer in self.slots.into_iter().flat_map(|slot| slot.producers) {
            // Each append has waited for its own result.
            drop(producer.close().await);
        }
    }
}
