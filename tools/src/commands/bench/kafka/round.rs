//! One round: one load on one cluster.
//!
//! 1. It creates the topic, and pauses.
//! 2. Each producer sends its first batch to each of its partitions. New leaders may need a moment, so this
//!    step is repeated. Ids and sequences stay the same, so no batch is stored twice.
//! 3. The load warms up. When nothing is in flight, the measurement starts. It ends with the last response.
//!    A replay first fills the topic, and pauses again. A fixed rate has no break, see `paced`.
//! 4. Each partition must still have its leader, and all of its replicas in sync. Its end offset must equal
//!    the number of its acknowledged records.
//!
//! From step 3 on, each fault fails the round. A failed round has no figures.

use std::time::Duration;

use tidelog_wire::ids::ProducerEpoch;
use tokio::time::{Instant, sleep};

use super::arguments::{Kafka, Kind, Load};
use super::consumer::{Consumer, replay_all};
use super::fault::{Fault, retried};
use super::figures::{Figures, Meter};
use super::idle::IdleConnections;
use super::paced;
use super::producer::{Producer, StopCondition, send_all};
use super::topic::{Leader, Topic, by_broker};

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

/// Creates `topic` and measures its load. The caller deletes it.
pub(super) async fn measure(topic: &Topic<'_>, asked: &Kafka) -> Result<Figures, Fault> {
    let after = |seconds: u64| StopCondition::Time(Instant::now() + Duration::from_secs(seconds));
    let until = || asked.requests.map_or_else(|| after(asked.seconds), StopCondition::Requests);
    let start_meter = || Meter::start(asked.pids(&topic.cluster.name));
    let pause = Duration::from_secs(asked.pause_seconds);
    retried(|| topic.create()).await?;
    sleep(pause).await;

    let ids = retried(|| topic.cluster.producer_ids(topic.load.producers)).await?;
    let (mut producers, leaders) = retried(|| start(topic, &ids)).await?;
    let idle = IdleConnections::open(topic, &leaders, asked.idle_connections).await?;

    let figures = match topic.load.kind {
        Kind::Write => {
            (producers, _) = send_all(producers, after(asked.warm_up_seconds)).await?;
            let meter = start_meter();
            let (finished, tally) = send_all(producers, until()).await?;
            producers = finished;
            meter.stop(tally, &leaders)
        }
        Kind::Replay { requests } => {
            (producers, _) =
                send_all(producers, StopCondition::Requests(asked.requests.unwrap_or(requests))).await?;
            sleep(pause).await;
            let end = acknowledged(&producers, 0);
            let mut consumers = Consumer::open_all(topic, &leaders, 1).await?;
            replay_all(&mut consumers, end, after(asked.warm_up_seconds)).await?;
            let meter = start_meter();
            meter.stop(replay_all(&mut consumers, end, until()).await?, &leaders)
        }
        Kind::Paced(pace) => Box::pin(paced::measure(topic, &mut producers, &leaders, pace, asked)).await?,
    };

    idle.check_alive().await?;
    check_same(&leaders, &topic.leaders().await?)?;
    for (partition, found) in topic.end_offsets(&leaders).await? {
        let expected = acknowledged(&producers, partition);
        if u64::try_from(found) != Ok(expected) {
            return Err(Fault::EndOffset { partition, found, expected });
        }
    }
    Ok(figures)
}

fn acknowledged(producers: &[Producer], partition: i32) -> u64 {
    let writers = producers.iter().filter(|producer| producer.partitions.contains(&partition));
    writers.map(|producer| producer.acknowledged).sum()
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

    let (producers, _) = send_all(producers, StopCondition::Requests(1)).await?;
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
