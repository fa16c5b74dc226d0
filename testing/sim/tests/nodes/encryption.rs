//! Crashes at each step of `keys enable` and `keys rotate`, and the helpers of all scenarios with encryption.
//!
//! A step is an operation that changes a disk. Each round stops one machine after one more of them, and then cuts the
//! power of that machine or of all. The rounds end when the command finishes before the stop.

use tidelog_broker::{ChannelRef, Isolation, PartitionBatch};
use tidelog_engine::encryption::MasterKeys;
use tidelog_messages::protocol::FetchRequest;
use tidelog_node::runtime::StartError;
use tidelog_operations::{AdminClient, keys};
use tidelog_sim::UnlimitedBudget;
use tidelog_sim::backups::Tool;
use tidelog_sim::keys::{CONTROL, MARKER, Marker, marked_files, master_id, master_keys};
use tidelog_state::versions::TEST_APPLY_VERSION;
use tidelog_wire::batch::{AnyBatch, BatchLimits};
use tidelog_wire::records::Records;

use super::*;

/// A batch with one record that has the marker in its key, its value and a header.
pub(crate) fn marked_batch(value: u64) -> Bytes {
    batch_with(MARKER, value)
}

fn batch_with(marker: Marker, value: u64) -> Bytes {
    let mut batch = BatchBuilder::new(Codec::None, BuilderLimits::default());
    let text = [value.to_le_bytes(), *marker].concat();
    let marker = marker.as_slice();
    let pushed = batch.push(TimestampMs(1), Some(&text), Some(&text), &[(marker, Some(marker))]);
    assert_eq!(pushed.unwrap(), PushOutcome::Taken);
    batch.build(None).unwrap().into_bytes()
}

impl Cluster {
    /// The nodes have the master keys 0 and 1.
    pub(crate) fn with_keys(mut self) -> Self {
        self.settings.encryption.masters = 0..2;
        self
    }

    /// The nodes share a store that works.
    pub(crate) fn with_archive(mut self) -> Self {
        let store = Store::new(Chance::new(1));
        store.calm_down();
        self.settings.archived_beyond = Some(0);
        self.settings.backups.new_nodes = 1;
        Self { store: Some(Arc::new(store)), ..self }
    }

    /// As [`Cluster::begin`], and then enables encryption. So the log begins with three plain records.
    pub(crate) async fn begin_encrypted(&mut self) -> (GroupId, LogId) {
        let begun = self.begin().await;
        self.enable_keys().await;
        begun
    }

    /// A client of the nodes that run now.
    pub(crate) fn admin(&self) -> AdminClient {
        let tool = Tool::new(self.test.clone(), Chance::new(self.processes.now().0), 200);
        self.nodes.iter().for_each(|node| tool.add(node));
        tool.client()
    }

    pub(crate) async fn enable_keys(&self) {
        self.retried(async || Box::pin(keys::enable(&self.admin(), None, &())).await).await;
    }

    pub(crate) async fn rotate_keys(&self, to: u8) {
        self.retried(async || Box::pin(keys::rotate(&self.admin(), master_id(to), &())).await).await;
    }

    pub(crate) async fn retire_key(&self, old: u8) {
        self.retried(async || Box::pin(keys::retire(&self.admin(), master_id(old))).await).await;
    }

    /// Appends to the first log of `orders` as a client does.
    pub(crate) async fn produce_marked(&self, value: u64) -> Offset {
        self.produce_to_leader(marked_batch(value)).await
    }

    async fn produce_to_leader(&self, records: Bytes) -> Offset {
        let attempt = async || {
            let mut errors = Vec::new();
            for running in self.nodes.iter().filter_map(|node| node.running.as_ref()) {
                let channel = ChannelRef::Name("orders");
                let pipeline = running.broker.records().pipeline();
                let batch = PartitionBatch::new(channel, 0, records.clone());
                match pipeline.produce(None, vec![batch], TIMEOUT).await.await.remove(0).result {
                    Some(Ok(acknowledged)) => return Ok(acknowledged.base_offset),
                    other => errors.push(other),
                }
            }
            Err(errors)
        };
        Box::pin(self.retried(attempt)).await
    }

    /// The values that a consumer gets from one node, once that has caught up with the others.
    pub(crate) async fn read_values(&self, number: u64, log: LogId) -> Vec<u64> {
        let end_on = |node: &NodeHandle| node.reader(log).map(|reader| reader.end());
        let end = self.handles().iter().filter_map(end_on).max().unwrap();
        self.wait("the node has all records", |cluster| end_on(&cluster.node(number)) >= Some(end)).await;

        let broker = self.broker(usize::try_from(number).unwrap());
        let mut offset = self.node(number).log_start(log).unwrap();
        let mut values = Vec::new();
        while offset < end {
            let request = FetchRequest {
                log,
                offset,
                max_bytes: 1 << 20,
                min_bytes: 1,
                max_wait_ms: 50,
                any_replica: true,
                isolation: Isolation::Uncommitted,
            };

            let fetch = async || broker.records().fetch(&request, &mut UnlimitedBudget).await;
            let fetched = Box::pin(self.retried(fetch)).await;
            for mut batches in fetched.batches {
                while let Some(batch) = AnyBatch::take_first(&mut batches, BatchLimits::CAP).unwrap() {
                    let records = (!batch.is_control()).then(|| Records::of(batch).unwrap());
                    let found = records.into_iter().flatten().filter_map(|record| record.unwrap().value);
                    values.extend(found.map(|value| u64::from_le_bytes(*value.first_chunk().unwrap())));
                }
            }
            offset = fetched.next_offset;
        }
        values
    }

    /// The files and objects that have the marker.
    pub(crate) fn marked(&self) -> Vec<String> {
        let mut found: Vec<String> = self.store.iter().flat_map(|store| store.marked_objects()).collect();
        for node in &self.nodes {
            found.extend(
                marked_files(&node.disk).iter().map(|path| format!("{}:{}", node.id, path.display())),
            );
        }
        found
    }

    /// The error of a start with these master keys. That start has changed nothing on the disk.
    pub(crate) fn refused_start(&self, number: u64, keys: MasterKeys) -> StartError {
        self.nodes[usize::try_from(number).unwrap()].refused_start(&self.settings, keys).unwrap()
    }
}

#[test]
fn the_search_finds_a_plain_record_in_files_and_objects() {
    Cluster::new(1).with_keys().with_archive().play(async |cluster| {
        cluster.begin().await;
        assert!(cluster.marked().is_empty());
        cluster.produce_marked(3).await;
        for place in ["/data/raft/", "/data/logs/", "/pieces/"] {
            cluster.wait(place, |cluster| cluster.marked().iter().any(|name| name.contains(place))).await;
        }
        assert!(cluster.store.as_ref().unwrap().forbidden_write().is_some());
    });
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Enable,
    Rotate,
}

/// One crash during a change.
#[derive(Clone, Copy, Debug)]
struct Round {
    change: Change,
    /// The machine that stops, and after how many operations of its disk.
    node: u64,
    steps: u64,
    /// Whether the others lose their power with it.
    is_all: bool,
}

impl Cluster {
    async fn complete_change(&self, change: Change) {
        match change {
            Change::Enable => self.enable_keys().await,
            Change::Rotate => self.rotate_keys(1).await,
        }
    }

    /// Runs the command and a producer until the machine stops. Returns the acknowledged values, or `None` if the
    /// command has ended before.
    async fn change_until_stop(&self, round: Round) -> Option<BTreeMap<Offset, u64>> {
        let disk = &self.nodes[usize::try_from(round.node).unwrap()].disk;
        disk.stop_at(disk.changes() + round.steps);
        let mut acknowledged = BTreeMap::new();
        let mut value = 100;
        let marker = if round.change == Change::Enable { CONTROL } else { MARKER };
        let producing = async {
            loop {
                value += 1;
                acknowledged.insert(self.produce_to_leader(batch_with(marker, value)).await, value);
                self.pause(Duration::from_millis(value - 100).saturating_mul(20)).await;
            }
        };

        // The test runs after each report of a node, and so before the node is missed.
        let stopped =
            std::future::poll_fn(|_| if disk.is_stopped() { Poll::Ready(()) } else { Poll::Pending });
        let has_stopped = tokio::select! {
            biased;
            () = stopped => true,
            () = self.complete_change(round.change) => false,
            () = producing => false,
        };
        has_stopped.then_some(acknowledged)
    }

    async fn cut_and_start(&mut self, numbers: &[u64], crash: Crash) {
        numbers.iter().for_each(|number| self.cut_power(*number, crash));
        for number in numbers {
            self.start(*number).await;
        }
    }

    /// Returns whether the crash came before the end of the command.
    async fn crash_during(&mut self, round: Round) -> bool {
        let (group, log) = self.begin().await;
        let is_upgraded = |node: &NodeHandle| {
            [GroupId::META, group]
                .iter()
                .all(|group| node.readers().apply_version(*group) == TEST_APPLY_VERSION)
        };
        self.wait("the versions rise", |cluster| cluster.handles().iter().all(is_upgraded)).await;

        let mut acknowledged: BTreeMap<Offset, u64> = (0..3).map(|value| (Offset(value), value)).collect();
        if round.change == Change::Rotate {
            self.enable_keys().await;
            acknowledged.insert(self.produce_marked(3).await, 3);
        }

        let Some(during) = self.change_until_stop(round).await else { return false };
        acknowledged.extend(during);
        let all = Vec::from_iter(0..NODES);
        let one = vec![round.node];
        self.cut_and_start(if round.is_all { &all } else { &one }, Crash::PowerCut { seed: round.steps })
            .await;

        self.complete_change(round.change).await;
        acknowledged.insert(self.produce_marked(4).await, 4);
        if round.change == Change::Rotate {
            self.retire_key(0).await;
            self.settings.encryption.masters = 1..2;
        }

        self.cut_and_start(&all, Crash::LoseUnsynced).await;
        acknowledged.insert(self.produce_marked(5).await, 5);
        for number in all {
            let values: BTreeMap<Offset, u64> =
                (0..).map(Offset).zip(self.read_values(number, log).await).collect();
            let is_there = |(offset, value)| values.get(offset) == Some(value);
            assert!(acknowledged.iter().all(is_there), "node {number} has {values:?} of {acknowledged:?}");
            self.refused_start(number, master_keys([2]));
        }

        assert_eq!(self.store.as_ref().unwrap().forbidden_write(), None);
        true
    }
}

/// The machines that stop lead the meta group and the log.
fn crash_at_each_step(change: Change, is_all: bool) {
    // The small size crashes one node and all nodes at different steps.
    let one_in = sized(if is_all { 19 } else { 17 }, 1);
    for node in [0, 1] {
        let crashes = |steps: &u64| {
            let round = Round { change, node, steps: *steps, is_all };
            let mut has_crashed = false;
            println!("{round:?}");
            let cluster = Cluster::new(1).with_ordered_messages().with_keys().with_archive();
            cluster.play(async |cluster| has_crashed = Box::pin(cluster.crash_during(round)).await);
            has_crashed
        };
        let steps = (0..1_000).step_by(one_in).take_while(crashes).count() * one_in;
        assert!((20..1_000).contains(&steps), "node {node} has made {steps} steps");
    }
}

#[test]
fn a_crash_of_one_node_at_any_step_of_enable_loses_nothing() {
    crash_at_each_step(Change::Enable, false);
}

#[test]
fn a_crash_of_all_nodes_at_any_step_of_enable_loses_nothing() {
    crash_at_each_step(Change::Enable, true);
}

#[test]
fn a_crash_of_one_node_at_any_step_of_a_rotation_loses_nothing() {
    crash_at_each_step(Change::Rotate, false);
}

#[test]
fn a_crash_of_all_nodes_at_any_step_of_a_rotation_loses_nothing() {
    crash_at_each_step(Change::Rotate, true);
}
