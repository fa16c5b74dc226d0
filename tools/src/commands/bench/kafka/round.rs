//! One round: one load on one cluster.
//!
//! 1. It creates the topic, and pauses.
//! 2. Each producer sends its first batch to each of its partitions. New leaders may need a moment, so this
//!    step is repeated. Ids and sequences stay the same, so no batch is stored twice.
//! 3. The producers warm up. When nothing is in flight, the measurement starts. It ends with the last response.
//! 4. Each partition must still have its leader, and all of its replicas in sync. Its end offset must equal
//!    the number of its acknowledged records.
//!
//! From step 3 on, each fault fails the round. A failed round has no figures.

use std::time::Duration;

use tidelog_wire::ids::ProducerEpoch;
use tokio::time::{Instant, sleep};

use super::arguments::{Kafka, Load};
use super::fault::{Fault, retried};
use super::producer::{Producer, Tally, Until, send_all};
use super::topic::{Leader, Topic, by_broker};
use crate::measure::usage::cpu_time;

#[derive(Debug)]
pub(super) struct Round {
    /// From 1.
    pub(super) number: u8,
    pub(super) load: Load,
    pub(super) cluster: String,
    pub(super) result: Result<Figures, Fault>,
}

impl Round {
    /// Says which round has failed, and why.
    pub(super) fn failure(&self) -> Option<String> {
        let Self { number, load, cluster, result } = self;
        let fault = result.as_ref().err()?;
        Some(format!("round {number} of `{}` on `{cluster}` failed: {fault}", load.name))
    }
}

/// The figures of a round, without its warm-up.
#[derive(Debug)]
pub(super) struct Figures {
    pub(super) tally: Tally,
    pub(super) took: Duration,
    /// Processor time of this program.
    pub(super) cpu: Option<Duration>,
    /// A broker may choose more than the request asked for.
    pub(super) replicas: usize,
}

impl Figures {
    pub(super) fn records_per_s(&self) -> u64 {
        let rate = u128::from(self.tally.records) * 1_000_000_000 / self.took.as_nanos().max(1);
        u64::try_from(rate).unwrap_or(u64::MAX)
    }
}

/// Creates `topic` and measures its load. The caller deletes it.
pub(super) async fn measure(topic: &Topic<'_>, asked: &Kafka) -> Result<Figures, Fault> {
    let after = |seconds: u64| Until::Time(Instant::now() + Duration::from_secs(seconds));
    let used = || cpu_time(std::process::id()).ok();
    retried(|| topic.create()).await?;
    sleep(Duration::from_secs(asked.pause_seconds)).await;
    let ids = retried(|| topic.cluster.producer_ids(topic.load.producers)).await?;
    let (producers, leaders) = retried(|| start(topic, &ids)).await?;
    let (producers, _) = send_all(producers, after(asked.warm_up_seconds)).await?;

    let (used_before, started) = (used(), Instant::now());
    let until = asked.requests.map_or_else(|| after(asked.seconds), Until::Requests);
    let (producers, tally) = send_all(producers, until).await?;
    let took = started.elapsed();
    let cpu = used().zip(used_before).map(|(now, before)| now.saturating_sub(before));

    check_same(&leaders, &topic.leaders().await?)?;
    for (partition, found) in topic.end_offsets(&leaders).await? {
        let writers = producers.iter().filter(|producer| producer.partitions.contains(&partition));
        let expected: u64 = writers.map(|producer| producer.acknowledged).sum();
        if u64::try_from(found) != Ok(expected) {
            return Err(Fault::EndOffset { partition, found, expected });
        }
    }
    Ok(Figures { tally, took, cpu, replicas: leaders.first().map_or(0, |leader| leader.replicas) })
}

/// Connects each producer to the leaders of its partitions, and sends one request on each connection.
async fn start(topic: &Topic<'_>, ids: &[ProducerEpoch]) -> Result<(Vec<Producer>, Vec<Leader>), Fault> {
    let leaders = topic.leaders().await?;
    let mut producers = Vec::new();
    for (id, own) in ids.iter().zip(leaders.chunks(topic.load.width).cycle()) {
        for (address, partitions) in by_broker(own) {
            producers.push(Producer::open(topic, *id, &address, partitions).await?);
        }
    }
    let (producers, _) = send_all(producers, Until::Requests(1)).await?;
    check_same(&leaders, &topic.leaders().await?)?;
    Ok((producers, leaders))
}

fn check_same(before: &[Leader], after: &[Leader]) -> Result<(), Fault> {
    let Some((before, after)) = before.iter().zip(after).find(|(before, after)| before != after) else {
        return Ok(());
    };
    Err(Fault::LeaderChanged {
        partition: before.partition,
        before: before.to_string(),
        after: after.to_string(),
    })
}
