//! Scenarios with three nodes of the simulator, step by step: a test says what happens and when.
//!
//! The simulator itself draws everything from a seed. These tests are for cases that a random run
//! reaches too rarely. Only `seeds` has such random runs.

#![cfg(test)]

mod audit;
mod backups;
mod broker;
mod bugs;
mod clocks;
mod cluster_settings;
mod conditions;
mod copies;
mod coverage;
mod denials;
mod encrypted_archive;
mod encrypted_records;
mod encryption;
mod entry_repair;
mod events;
mod forwarding;
mod founding;
mod headers;
mod health;
mod isolation;
mod keyring;
mod links;
mod lost_replicas;
mod merges;
mod missed_splits;
mod overlapping_segments;
mod placement;
mod producers;
mod queues;
mod rebalancing;
mod retention;
mod returning;
mod scale_out;
mod scheduled_backups;
mod scrubs;
mod seeds;
mod slow_disks;
mod slow_machines;
mod split_recovery;
mod splits;
mod staging;
mod stopping_disks;
mod unreadable;
mod volumes;
mod write_once;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_node::runtime::{Clock, Executor, NodeHandle, Start};
use tidelog_sim::chance::Chance;
use tidelog_sim::environment::network::Links;
use tidelog_sim::environment::processes::{Process, Processes};
use tidelog_sim::environment::store::Store;
use tidelog_sim::node::{Report, SimNode, run_nodes};
use tidelog_sim::schedule::Micros;
use tidelog_sim::settings::{EncryptionSettings, ScalingSettings, Settings};
use tidelog_state::channels::{ChannelState, NewChannel};
use tidelog_state::command::{Command, MetaCommand};
use tidelog_state::outcome::Outcome;
use tidelog_testkit::sized;
use tidelog_wire::batch::Codec;
use tidelog_wire::ids::{ChannelUuid, GroupId, LogId, NodeId, Offset, Partition, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

const NODES: u64 = 3;
/// Longest wait for a condition in virtual time.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How often the test looks at the nodes.
const STEP_MICROS: u64 = 5_000;

/// The handle of each process that runs.
type Handles = Arc<Mutex<BTreeMap<u64, NodeHandle>>>;

/// Three nodes with their disks.
struct Cluster {
    settings: Settings,
    processes: Arc<Processes<Report>>,
    links: Arc<Links>,
    nodes: Vec<SimNode>,
    started: Handles,
    /// The object store of all nodes. `None`: each process has its own.
    store: Option<Arc<Store>>,
    /// The process of the test itself.
    test: Process<Report>,
}

impl Cluster {
    fn new(seed: u64) -> Self {
        Self::of_size(seed, NODES)
    }

    fn of_size(seed: u64, size: u64) -> Self {
        let mut chance = Chance::new(seed);
        let mut settings = Settings::of(seed);
        settings.little_memory = false;
        settings.data_groups = 1;
        settings.disk_micros = 500;
        settings.network.loss_permille = 0;
        settings.network.repeat_permille = 0;
        settings.network.bytes_per_second = None;
        settings.network.lossy_node = None;
        settings.queues.unfinished_max = None;
        settings.write_buffers = 0;
        settings.tolerates_pauses = true;
        settings.has_cluster_settings = false;
        settings.audits = false;
        settings.scaling = ScalingSettings::default();
        settings.encryption = EncryptionSettings::default();

        let processes = Processes::new(chance.fork(1), settings.disk_micros);
        let links = Links::new(chance.fork(2), settings.network);
        let voters: Vec<NodeId> = (0..size).map(NodeId).collect();
        let node = |id: &NodeId| {
            SimNode::new(*id, SimDisk::new(chance.draw()), Start::Bootstrap { voters: voters.clone() })
        };
        let nodes = voters.iter().map(node).collect();
        let test = processes.begin(Arc::default());
        Self { settings, processes, links, nodes, started: Handles::default(), store: None, test }
    }

    /// A message that another one has overtaken wakes a follower, which then forgets its leader or replaces it. That is too much
    /// for a scenario that needs its leaders to stay.
    fn with_ordered_messages(mut self) -> Self {
        self.settings.network.late_one_in = u64::MAX;
        self.settings.network.delay_micros = 0;
        Self { links: Links::new(Chance::new(2), self.settings.network), ..self }
    }

    fn now(&self) -> Duration {
        Clock::now(&self.test)
    }

    async fn start(&mut self, number: u64) {
        let node = &mut self.nodes[usize::try_from(number).unwrap()];
        let store = self.store.clone().unwrap_or_else(|| Arc::new(Store::new(Chance::new(1))));
        node.start(&self.settings, &self.processes, &self.links, &store);
        let process = node.running.as_ref().unwrap().process.number;
        while !self.started.lock().unwrap().contains_key(&process) {
            self.pause(Duration::from_millis(5)).await;
        }
    }

    /// Kills the process of a node.
    fn kill(&mut self, number: u64) {
        let node = &mut self.nodes[usize::try_from(number).unwrap()];
        let Some(running) = node.running.take() else { return };
        self.started.lock().unwrap().remove(&running.process.number);
        self.links.leave(node.id);
        let remains = self.processes.kill(running.process.number);
        node.disk.crash(Crash::ProcessOnly);
        drop(remains);
    }

    fn node(&self, number: u64) -> NodeHandle {
        let running = self.nodes[usize::try_from(number).unwrap()].running.as_ref().unwrap();
        self.started.lock().unwrap()[&running.process.number].clone()
    }

    fn handles(&self) -> Vec<NodeHandle> {
        self.started.lock().unwrap().values().cloned().collect()
    }

    async fn pause(&self, time: Duration) {
        self.test.sleep(time).await;
    }

    /// Tries once to have `command` applied by the leader of `group`.
    async fn submit(&self, group: GroupId, command: Command) -> Option<Outcome> {
        let leader = self.handles().iter().find_map(|handle| handle.leader(group))?;
        let handle = self.handles().into_iter().find(|handle| handle.identity().node == leader)?;
        handle.submit(group, command, Duration::from_secs(2)).await.ok()
    }

    async fn create_channel(&self) -> (GroupId, LogId) {
        let new = || NewChannel {
            name: "orders".to_owned(),
            uuid: ChannelUuid(1),
            partitions: 1,
            replicas: None,
            segment_bytes: 1 << 20,
        };

        let known = |handle: &NodeHandle| {
            let catalogue = handle.catalogue();
            let channel = catalogue.channel("orders").filter(|known| known.state == ChannelState::Active)?;
            Some((channel.groups[0], LogId { generation: channel.generation, partition: Partition(0) }))
        };
        let deadline = self.now() + TIMEOUT;

        loop {
            if let Some(found) = self.handles().iter().find_map(known) {
                return found;
            }
            assert!(self.now() < deadline, "no channel");
            self.submit(GroupId::META, Command::Meta(MetaCommand::create(vec![new()]))).await;
            self.pause(Duration::from_millis(50)).await;
        }
    }

    /// Runs the nodes until `scenario` ends.
    fn play(mut self, scenario: impl AsyncFnOnce(&mut Self)) {
        let processes = Arc::clone(&self.processes);
        let links = Arc::clone(&self.links);
        let started = Arc::clone(&self.started);
        let disks: Vec<SimDisk> = self.nodes.iter().map(|node| node.disk.clone()).collect();
        {
            let mut test = pin!(scenario(&mut self));
            let mut context = Context::from_waker(Waker::noop());
            while test.as_mut().poll(&mut context) == Poll::Pending {
                let now = processes.now();
                links.tend(now);
                for (process, report) in run_nodes(&processes, Micros(now.0 + STEP_MICROS)) {
                    let has_failed = matches!(report, Report::NotStarted(_) | Report::Fatal(_));
                    assert!(!has_failed || disks.iter().any(SimDisk::is_stopped), "{report:?}");
                    if let Report::Started(handle) = report {
                        started.lock().unwrap().insert(process, handle);
                    }
                }
            }
        }
        (0..).take(self.nodes.len()).for_each(|number| self.kill(number));
    }
}

/// A batch with one record.
fn batch(value: u64) -> Bytes {
    batch_at(TimestampMs(1), value)
}

/// A batch with one record that has this time.
fn batch_at(time: TimestampMs, value: u64) -> Bytes {
    let mut batch = BatchBuilder::new(Codec::None, BuilderLimits::default());
    let pushed = batch.push(time, None, Some(&value.to_le_bytes()), &[]);
    assert_eq!(pushed.unwrap(), PushOutcome::Taken);
    batch.build(None).unwrap().into_bytes()
}
