//! Three times the disks take almost three times the records, in a topic that is older than most of the nodes.
//!
//! Each byte that a node writes takes time on its disk, and its log writer waits until the disk has finished. All partitions get
//! the same number of records. The time ends when all replicas have them and all disks are idle, so the busiest node sets the rate.

use std::collections::VecDeque;
use std::future::poll_fn;

use tidelog_broker::{ChannelRef, PartitionBatch};
use tidelog_messages::protocol;
use tidelog_node::placement::preferred_leaders;
use tidelog_state::cluster::BalanceChange;
use tidelog_wire::lengths::narrow;

use super::*;

const TOPIC: &str = "orders";
const PARTITIONS: u32 = 72;
/// A disk writes 1 MB/s.
const MICROS_PER_BYTE: u64 = 1;
/// Batches for each partition.
const ROUNDS: u32 = 20;
const BATCH_RECORDS: u32 = 10;
const IN_FLIGHT: usize = 144;

/// The disk of a running node.
struct Throttle {
    disk: SimDisk,
    process: u64,
    /// The bytes that `busy_until` includes.
    counted: u64,
    busy_until: Micros,
}

impl Throttle {
    fn of(node: &SimNode) -> Option<Self> {
        let process = node.running.as_ref()?.process.number;
        Some(Self {
            disk: node.disk.clone(),
            process,
            counted: node.disk.written_bytes(),
            busy_until: Micros(0),
        })
    }

    fn update(&mut self, processes: &Processes<Report>) {
        let now = processes.now();
        let written = self.disk.written_bytes();
        self.busy_until = self.busy_until.max(now).after((written - self.counted) * MICROS_PER_BYTE);
        self.counted = written;
        processes.hang(self.process, "log-writer", self.busy_until.0 - now.0);
    }
}

/// Returns once all replicas have the new records.
async fn produce(cluster: &Cluster) {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    for _ in 0..BATCH_RECORDS {
        assert_eq!(builder.push(TimestampMs(1), None, Some(&[7; 100]), &[]).unwrap(), PushOutcome::Taken);
    }

    let records = builder.build(None).unwrap().into_bytes();
    let nodes = cluster.handles();
    let pipelines: Vec<_> =
        (0..nodes.len()).map(|number| cluster.broker(number).records().pipeline()).collect();
    let logs: Vec<_> = cluster.node(0).catalogue().channel(TOPIC).unwrap().logs().collect();
    let mut waiting = VecDeque::new();
    let mut last = Offset::ZERO;
    let mut unsent = (0..ROUNDS).flat_map(|_| &logs);

    loop {
        for (log, group) in unsent.by_ref().take(IN_FLIGHT - waiting.len()) {
            let leader = nodes.iter().find_map(|node| node.leader(*group)).unwrap();
            let channel = ChannelRef::Name(TOPIC);
            let partition = log.partition.get().cast_signed();
            let batches = vec![PartitionBatch::new(channel, partition, records.clone())];
            waiting.push_back(pipelines[narrow(leader.get())].produce(None, batches, TIMEOUT).await);
        }

        let Some(answer) = waiting.pop_front() else { break };
        last = answer.await.remove(0).result.unwrap().unwrap().last_offset;
    }

    let copies =
        |log| nodes.iter().filter_map(|node| node.reader(log)).filter(|reader| reader.end() > last).count();
    cluster.wait("three nodes have each record", |_| logs.iter().all(|(log, _)| copies(*log) == 3)).await;
}

/// Returns the records per second, and the percentage of the time in which the disk of node 0 was busy.
async fn measure(cluster: &Cluster) -> (u64, u64) {
    let mut disks: Vec<_> = cluster.nodes.iter().filter_map(Throttle::of).collect();
    let start = cluster.processes.now();
    let before = disks[0].counted;
    let mut producing = pin!(produce(cluster));
    poll_fn(|context| {
        disks.iter_mut().for_each(|disk| disk.update(&cluster.processes));
        producing.as_mut().poll(context)
    })
    .await;

    let micros = disks.iter().map(|disk| disk.busy_until.0).max().unwrap() - start.0;
    let busy_micros = (disks[0].counted - before) * MICROS_PER_BYTE;
    (u64::from(PARTITIONS * ROUNDS * BATCH_RECORDS) * 1_000_000 / micros, 100 * busy_micros / micros)
}

async fn wait_for_balance(cluster: &Cluster) {
    let deadline = cluster.now() + 5 * TIMEOUT;
    let nodes = cluster.handles();
    loop {
        cluster.pause(Duration::from_secs(3)).await;
        let serves =
            |node: NodeId, group| cluster.node(node.get()).status(group).is_some_and(|status| status.serves);
        let Some(leader) = nodes.iter().find(|node| serves(node.identity().node, GroupId::META)) else {
            continue;
        };
        let moves = leader.coming_moves().await.unwrap();
        let catalogue = leader.catalogue();

        if moves.is_empty() && preferred_leaders(&catalogue).iter().all(|(group, node)| serves(*node, *group))
        {
            return;
        }
        assert!(cluster.now() < deadline, "never balanced: {moves:?}");
    }
}

async fn pause_balancing(cluster: &Cluster, paused: bool) {
    let command = Command::Meta(MetaCommand::ChangeBalance(BalanceChange::Pause { paused }));
    cluster.done(GroupId::META, command, |outcome| *outcome == Outcome::Noted).await;
}

#[test]
fn nine_nodes_take_at_least_2_4_times_the_records_of_three() {
    let mut cluster = Cluster::new(1).with_ordered_messages();
    let settings = &mut cluster.settings;
    // As on a server.
    settings.data_groups = 4;
    settings.checkpoint_bytes = 64 << 20;
    settings.checkpoint_micros = 30_000_000;
    settings.purge_bytes = 1 << 30;
    settings.scrub_micros = 86_400_000_000;
    settings.zones = "-";
    settings.write_ahead_bytes = None;
    settings.archived_beyond = None;
    cluster.play(async |cluster| {
        for number in 0..NODES {
            cluster.start(number).await;
        }

        pause_balancing(cluster, false).await;
        let new = protocol::NewChannel {
            name: TOPIC.to_owned(),
            partitions: PARTITIONS,
            replicas: None,
            segment_bytes: None,
        };

        cluster.retried(async || cluster.broker(0).channels().create_channel(new.clone()).await).await;
        wait_for_balance(cluster).await;
        let (on_three, busy) = measure(cluster).await;

        pause_balancing(cluster, true).await;
        for number in NODES..9 {
            cluster.nodes.push(SimNode::new(NodeId(number), SimDisk::new(number), Start::Join));
            cluster.start(number).await;
        }

        let has_joined = |node: &NodeHandle| {
            node.catalogue().members().filter(|(_, member)| member.takes_part()).count() == 9
        };
        cluster.wait("all nodes are members", |cluster| cluster.handles().iter().all(has_joined)).await;
        pause_balancing(cluster, false).await;
        wait_for_balance(cluster).await;
        let (on_nine, _) = measure(cluster).await;

        println!(
            "records/s: {on_three} on three nodes, whose disks are {busy} % busy, and {on_nine} on nine"
        );
        assert!(busy >= 90, "something else than their disks limits three nodes");
        assert!(10 * on_nine >= 24 * on_three);
    });
}
