//! `tidelog bench failover`: measures how long writes stop when their leader dies or transfers
//! leadership.
//!
//! 1. It starts three nodes in a folder of their own. One writer uses the measured channel, and
//!    others load the cluster.
//! 2. Each round kills the leader of the measured channel with SIGKILL. The round ends with the
//!    next acknowledged write. Then the node starts again, and the next round starts when all
//!    replicas of all raft groups have caught up.
//! 3. Transfers: it measures three windows of the same length, so that their slowest writes can be
//!    compared: one without a change, one with a `transfer-leader`, one with a graceful stop of the
//!    leader.
//! 4. It reads all acknowledged records.
//!
//! The failover time is the longest pause that ends after the kill, see `demo::timing`. So an
//! answer that the leader sent before it died cannot make it shorter.

mod report;
mod writer;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;
use tidelog_client::{Client, NewChannel};
use tidelog_messages::protocol::ReplicaRole;
use tidelog_operations::OperationError;
use tidelog_wire::ids::{GroupId, NodeId, RaftIndex};
use tokio::time::Instant;

use super::ClusterFlags;
use crate::commands::demo::{TIMEOUT, on_own_cluster, timing, wait_for};
use crate::commands::status::leader_of;
use crate::error::{CliError, Result};
use crate::local::{Layout, Shape, StopMethod};
use crate::online::{self, Timeouts, ask};
use crate::output::Output;
use report::{CheckedReport, Measurements};
use writer::{Writers, Writes};

const NODES: u64 = 3;
/// The channel whose leader is killed.
const CHANNEL: &str = "measured";
/// The channel that loads the cluster.
const LOAD: &str = "load";
/// Number of writes to wait for after a kill: enough that the pause around the kill is the longest
/// one.
const WRITES_AFTER: usize = 50;
/// Length of the window around a transfer.
const WINDOW: Duration = Duration::from_secs(2);

/// The flags of the benchmark.
#[derive(Clone, Debug, Args)]
pub(crate) struct Failover {
    /// Number of times that the leader is killed.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Number of leadership transfers, and also of graceful stops.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(0..=1000))]
    transfers: u32,
    /// Number of additional writers, each with one record in flight.
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(0..=64))]
    load: u32,
    /// Size of a record in bytes. A record is longer if its numbers need it: up to about 16 bytes.
    #[arg(long, value_name = "B", default_value_t = 1024, value_parser = clap::value_parser!(u32).range(8..=1_000_000))]
    record_bytes: u32,
    #[command(flatten)]
    cluster: ClusterFlags,
}

/// Runs the benchmark and stops its cluster. Fails if a record was lost, duplicated, reordered or changed.
pub(crate) async fn run(failover: Failover, output: &Output) -> Result<()> {
    let dir = failover.cluster.folder()?;
    let keep = failover.cluster.keep;
    on_own_cluster(&dir, keep, output, measure(&dir, failover), Some(CheckedReport::verdict)).await
}

async fn measure(dir: &Path, failover: Failover) -> Result<CheckedReport> {
    let shape = Shape { nodes: Some(NODES), ..Shape::default() };
    let layout = failover.cluster.start(dir, shape).await?;
    let client = online::connect(Some(&layout.profile()), Timeouts::Work)?;
    let look = online::connect(Some(&layout.profile()), Timeouts::Look)?;
    for (name, partitions) in [(CHANNEL, 1), (LOAD, failover.load.max(1))] {
        let name = name.to_owned();
        client
            .admin()
            .create_channel(NewChannel { name, partitions, replicas: None, segment_bytes: None })
            .await?;
    }

    let mut writers = Writers::new(usize::try_from(failover.record_bytes).unwrap_or(usize::MAX));
    for partition in 0..failover.load {
        writers.start(&client, LOAD, partition).await?;
    }

    let writer = writers.start(&client, CHANNEL, 0).await?;
    let group = client.channel(CHANNEL).await?.partitions.first().map(|partition| partition.group);
    let group = group.ok_or(CliError::NoLeader { seconds: 0 })?;
    let rounds = Rounds { layout, flags: failover.cluster, client, look, group, writer };
    let result = rounds.run(failover.rounds, failover.transfers).await?;
    Ok(CheckedReport::new(&result, writers.finish(&rounds.client).await?, failover.load))
}

/// The cluster and the measured writer.
struct Rounds {
    layout: Layout,
    flags: ClusterFlags,
    client: Client,
    look: Client,
    group: GroupId,
    writer: Writes,
}

impl Rounds {
    async fn run(&self, kills: u32, transfers: u32) -> Result<Measurements> {
        let started = Instant::now();
        let bar = ProgressBar::new(u64::from(kills + 2 * transfers)).with_message("rounds");
        let mut measured = Measurements::default();
        for _ in 0..kills {
            self.settled().await?;
            measured.failovers.push(self.kill().await?);
            bar.inc(1);
        }

        for _ in 0..transfers {
            self.settled().await?;
            measured.undisturbed.push(self.watched(async |_| Ok(())).await?);
            measured.transfer.push(self.watched(async |leader| self.transfer(leader).await).await?);
            bar.inc(1);
            self.settled().await?;
            let stopped = self.watched(async |leader| self.end(leader, StopMethod::Graceful).await);
            measured.stop.push(stopped.await?);
            self.revive().await?;
            bar.inc(1);
        }

        bar.finish_and_clear();
        measured.took = started.elapsed();
        Ok(measured)
    }

    /// One round: returns the time from the kill to the next acknowledged write.
    async fn kill(&self) -> Result<Duration> {
        let leader = self.leader().await?;
        let from = Instant::now();
        self.writer.acknowledged(WRITES_AFTER, TIMEOUT).await?;

        let killed = Instant::now();
        self.end(leader, StopMethod::Kill).await?;
        self.writer.acknowledged(WRITES_AFTER, TIMEOUT).await?;

        let writes = self.writer.between(from, Instant::now());
        let times: Vec<Duration> = writes.iter().map(|write| write.end - from).collect();
        let failover = timing::Failover::find(&times, killed - from);
        self.revive().await?;
        failover.map(|failover| failover.since_kill).ok_or(CliError::NoLeader { seconds: 0 })
    }

    /// Returns the slowest write of a window in which `disturb` runs on the leader.
    async fn watched(&self, disturb: impl AsyncFnOnce(NodeId) -> Result<()>) -> Result<Duration> {
        let leader = self.leader().await?;
        let from = Instant::now();
        disturb(leader).await?;
        tokio::time::sleep_until(from + WINDOW).await;
        // Writes that started in the window must have their answer.
        self.writer.acknowledged(1, TIMEOUT).await?;
        let writes = self.writer.between(from, from + WINDOW);
        Ok(writes.into_iter().map(|write| write.end - write.start).max().unwrap_or_default())
    }

    async fn transfer(&self, leader: NodeId) -> Result<()> {
        let to = NodeId((leader.get() + 1) % NODES);
        Ok(self.client.admin().transfer_leader(self.group, to).await?)
    }

    async fn end(&self, node: NodeId, ending: StopMethod) -> Result<()> {
        let process = self.layout.process(node.get());
        process.signal(ending)?;
        process.end(TIMEOUT.as_secs()).await
    }

    /// Starts the nodes that are down, and waits until they are ready.
    async fn revive(&self) -> Result<()> {
        self.flags.start(self.layout.dir(), Shape::default()).await.map(|_| ())
    }

    /// The node that reports to lead the measured channel.
    async fn leader(&self) -> Result<NodeId> {
        let nodes = || self.layout.nodes().map(NodeId).collect();
        let found = async || Ok(leader_of(self.group, &ask(&self.look, nodes(), false).await));
        wait_for(found, CliError::NoLeader { seconds: TIMEOUT.as_secs() }).await
    }

    /// Waits until every group has a leader, and its followers have all entries that are committed
    /// now.
    async fn settled(&self) -> Result<()> {
        let mut goals: BTreeMap<GroupId, RaftIndex> = BTreeMap::new();
        let settling = async || {
            let answers = ask(&self.look, self.layout.nodes().map(NodeId).collect(), false).await;
            let groups = answers.values().flatten().flat_map(|status| &status.groups);
            let mut settled = 0;
            for group in groups.filter(|group| group.role == ReplicaRole::Leader) {
                let goal = *goals.entry(group.group).or_insert(group.committed);
                let follows = group.peers.iter().all(|peer| peer.active && peer.match_index >= goal);
                settled += usize::from(follows && group.peers.len() > 1);
            }
            Ok((settled > 0 && settled >= goals.len()).then_some(()))
        };
        wait_for(settling, OperationError::NotCaughtUp { seconds: TIMEOUT.as_secs(), records: 0 }.into())
            .await
    }
}
