//! Batches that only a segment has, while the raft log refers to them (`docs/design/write-once.md`).

use tidelog_consensus::raft_log::RaftLog;
use tidelog_engine::defects::{Defect, play};
use tidelog_engine::storage::sim_disk::{Failure, Fault, Operation, Recurrence};
use tidelog_engine::storage::{Position, read_whole};
use tidelog_wire::ids::ReplicaId;
use tidelog_wire::lengths::wide;

use super::*;

pub(crate) const LOGS: &str = "/data/logs";

/// Nodes that write each batch once if they can. They take few checkpoints, but an early one for a new log.
pub(crate) fn cluster(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed);
    let settings = &mut cluster.settings;
    settings.write_ahead_bytes = Some(1);
    settings.archived_beyond = None;
    settings.checkpoint_bytes = 1 << 20;
    settings.checkpoint_micros = 30_000_000;
    cluster
}

/// The only log of a test. Its acknowledged records have the values below `end`.
pub(crate) struct WrittenLog {
    pub(crate) group: GroupId,
    pub(crate) log: LogId,
    pub(crate) end: u64,
}

impl Cluster {
    /// Appends until each node has written a batch once. Then node 1 leads the data group.
    pub(crate) async fn begin_writing_once(&mut self) -> WrittenLog {
        let (group, log) = self.begin().await;
        let mut written = WrittenLog { group, log, end: 3 };
        while self.written_once().contains(&0) {
            assert!(written.end < 100, "a node writes nothing once: {:?}", self.written_once());
            self.append_next(&mut written).await;
            self.pause(Duration::from_millis(100)).await;
        }
        self.settle(group).await;
        written
    }

    pub(crate) async fn append_next(&self, written: &mut WrittenLog) {
        self.append(written.group, written.log, written.end).await;
        written.end += 1;
    }

    pub(crate) fn hang_checkpoints(&self, numbers: &[usize]) {
        for number in numbers {
            let process = self.nodes[*number].running.as_ref().unwrap().process.number;
            self.processes.hang(process, "checkpointer", 600_000_000);
        }
    }

    /// Appends five batches, which each node writes once. The nodes in `hung` take no more checkpoints.
    async fn append_above_checkpoints(&self, written: &mut WrittenLog, hung: &[usize]) {
        self.hang_checkpoints(hung);
        let before = self.written_once();
        for _ in 0..5 {
            self.append_next(written).await;
        }
        self.wait_for_values(written).await;
        for (before, after) in before.into_iter().zip(self.written_once()) {
            assert!(after - before >= 5 * wide(batch(0).len()), "from {before} to {after} bytes");
        }
    }

    /// Flips a bit in the header of the frame with this value. Its batch stays intact, and so does its entry.
    fn damage_frame_header(&self, number: usize, value: u64) {
        let disk = &self.nodes[number].disk;
        let batch = batch(value);
        let path = disk.files().into_iter().filter(|path| path.starts_with(LOGS)).max().unwrap();
        let bytes = read_whole(disk.storage().as_ref(), &path, 1 << 20).unwrap();
        let record = &batch[batch.len() - 16..];
        let end = bytes.windows(record.len()).position(|found| found == record).unwrap() + record.len();
        disk.flip_bit(&path, Position(wide(end - batch.len() - 20)), 0).unwrap();
        disk.drop_caches();
    }

    /// The metric of each node that runs.
    fn written_once(&self) -> Vec<u64> {
        let running = self.nodes.iter().filter_map(|node| node.running.as_ref());
        running.map(|running| running.metrics.written_once_bytes.get()).collect()
    }

    /// Whether the next start of a node needs batches that only a segment has.
    pub(crate) fn needs_references(&self, number: usize, group: GroupId) -> bool {
        let node = &self.nodes[number];
        let covered = node.checkpoints(true)[&group].applied.index;
        let references = node.raft_log().unwrap().load(group).unwrap().references;
        references.iter().any(|index| *index > covered)
    }

    /// The replica of each node. `None` if it does not run.
    pub(crate) fn running_replicas(&self, group: GroupId) -> Vec<Option<ReplicaId>> {
        (0..NODES).map(|number| self.running_replica(number, group)).collect()
    }

    pub(crate) fn running_replica(&self, number: u64, group: GroupId) -> Option<ReplicaId> {
        self.node(number).status(group).filter(|status| status.halted.is_none()).map(|status| status.replica)
    }

    pub(crate) fn have_equal_segments(&self) -> bool {
        let of_logs = |node: &SimNode| node.disk.fingerprint_of(&|path| path.starts_with(LOGS));
        self.nodes.iter().all(|node| of_logs(node) == of_logs(&self.nodes[0]))
    }

    pub(crate) async fn wait_for_values(&self, written: &WrittenLog) {
        let expected = Some((0..written.end).collect::<Vec<_>>());
        self.wait("each node has exactly the acknowledged records", |cluster| {
            cluster.handles().iter().all(|node| values(node, written.log) == expected)
        })
        .await;
    }

    pub(crate) fn cut_power(&mut self, number: u64, crash: Crash) {
        self.kill(number);
        self.nodes[usize::try_from(number).unwrap()].disk.crash(crash);
    }

    /// All nodes lose power and start again. Returns once the same replicas have applied the same entries again.
    async fn restart_after_power_cut(&mut self, group: GroupId, crash: Crash) {
        let replicas = self.running_replicas(group);
        let applied = self.handles().iter().map(|node| node.applied(group)).max().unwrap();
        (0..NODES).for_each(|number| self.cut_power(number, crash));
        assert!((0..self.nodes.len()).all(|number| self.needs_references(number, group)), "{crash:?}");
        for number in 0..NODES {
            self.start(number).await;
        }

        self.wait("the same replicas run, and have caught up", |cluster| {
            cluster.running_replicas(group) == replicas
                && cluster.handles().iter().all(|node| node.applied(group) >= applied)
        })
        .await;
    }
}

/// The values in a log, without the repetitions of retried appends. `None` if the node cannot read it.
fn values(node: &NodeHandle, log: LogId) -> Option<Vec<u64>> {
    let reader = node.reader(log)?;
    let mut at = Offset::ZERO;
    let mut values = Vec::new();
    while at < reader.end() {
        let read = reader.read(at, 1 << 20).ok()?;
        for batch in &read.batches {
            // A record ends with its value, and one byte for the number of its headers.
            values.push(u64::from_le_bytes(*batch[..batch.len() - 1].last_chunk().unwrap()));
        }
        at = read.next;
    }

    values.dedup();
    Some(values)
}

#[test]
fn batches_that_were_written_once_survive_a_power_cut_of_all_nodes() {
    for (seed, crash) in [(1, Crash::LoseUnsynced), (2, Crash::PowerCut { seed: 2 })] {
        cluster(seed).play(async |cluster| {
            let mut written = cluster.begin_writing_once().await;
            cluster.append_above_checkpoints(&mut written, &[0, 1, 2]).await;
            cluster.restart_after_power_cut(written.group, crash).await;
            cluster.wait_for_values(&written).await;

            cluster.append_next(&mut written).await;
            cluster.wait_for_values(&written).await;
            assert!(cluster.have_equal_segments());
        });
    }
}

/// A repair installs the segment as far as the checkpoint of another node covers it. That removes the later frames.
#[test]
fn a_replica_survives_the_repair_of_a_segment_that_its_raft_log_refers_to() {
    for defect in [None, Some(Defect::RepairOverReferences)] {
        play(defect);
        cluster(1).with_ordered_messages().play(async |cluster| {
            let mut written = cluster.begin_writing_once().await;
            cluster.append_above_checkpoints(&mut written, &[]).await;
            let group = written.group;
            let before = cluster.running_replicas(written.group);
            assert!(cluster.needs_references(0, group));

            let disk = &cluster.nodes[0].disk;
            let first = batch(0);
            let path = disk.files().into_iter().filter(|path| path.starts_with(LOGS)).max().unwrap();
            let bytes = read_whole(disk.storage().as_ref(), &path, 1 << 20).unwrap();
            let record = &first[first.len() - 16..];
            let position = bytes.windows(record.len()).position(|found| found == record).unwrap();
            disk.flip_bit(&path, Position(wide(position)), 0).unwrap();
            disk.drop_caches();
            assert_eq!(values(&cluster.node(0), written.log), None);

            cluster.wait_for_values(&written).await;
            assert_eq!(cluster.running_replicas(group), before);
            assert_eq!(cluster.repaired_entries(0) == 0, defect.is_none(), "entries were lost: {defect:?}");
        });
    }
    play(None);
}

#[test]
fn frames_that_a_cut_off_leader_wrote_ahead_are_gone_after_it_rejoins() {
    for (crashes, appends) in [(false, false), (false, true), (true, false), (true, true)] {
        cluster(1).play(async |cluster| {
            let mut written = cluster.begin_writing_once().await;
            let group = written.group;
            let log = written.log;
            let replicas = cluster.running_replicas(group);
            assert!(cluster.have_equal_segments());

            cluster.cut(1, 0);
            cluster.cut(1, 2);
            let append = |value| Command::Append { log, append_time: TimestampMs(1), batch: batch(value) };
            let propose = |value| cluster.node(1).submit(group, append(value), Duration::from_secs(2));
            for proposal in [900, 901, 902].map(propose) {
                assert!(proposal.await.is_err());
            }

            assert!(!cluster.have_equal_segments(), "the leader has written the frames");
            // No reader sees them.
            cluster.wait_for_values(&written).await;

            let serves = |node: &NodeHandle| {
                node.identity().node != NodeId(1) && node.status(group).is_some_and(|status| status.serves)
            };
            cluster.wait("another node leads", |cluster| cluster.handles().iter().any(&serves)).await;
            if appends {
                cluster.append_next(&mut written).await;
            }
            if crashes {
                cluster.cut_power(1, Crash::LoseUnsynced);
                cluster.start(1).await;
            }

            cluster.links.join();
            let what = format!("the segments are equal; crashes: {crashes}, appends: {appends}");
            cluster.wait(&what, Cluster::have_equal_segments).await;
            cluster.wait_for_values(&written).await;
            assert_eq!(cluster.running_replicas(group), replicas);
        });
    }
}

/// A start applies the appends again before it applies the deletion. So it needs the segment of the deleted channel.
#[test]
fn all_replicas_run_after_a_power_cut_between_a_deletion_and_the_next_checkpoint() {
    cluster(1).play(async |cluster| {
        let mut written = cluster.begin_writing_once().await;
        cluster.append_above_checkpoints(&mut written, &[0, 1, 2]).await;
        let WrittenLog { group, log, .. } = written;
        let delete = Command::Meta(MetaCommand::DeleteChannels(vec![log.generation]));
        cluster.done(GroupId::META, delete, |outcome| !matches!(outcome, Outcome::Refused(_))).await;

        let is_closed = |cluster: &Cluster| cluster.handles().iter().all(|node| node.reader(log).is_none());
        cluster.wait("each node has closed the log", is_closed).await;
        // Enough time for a node to delete the segment too early.
        cluster.pause(Duration::from_secs(2)).await;

        cluster.restart_after_power_cut(group, Crash::LoseUnsynced).await;
        cluster.wait("the log is closed again", is_closed).await;
    });
}

/// No other replica could replace a damaged batch.
#[test]
fn a_group_with_one_voter_writes_nothing_once() {
    cluster(1).play(async |cluster| {
        cluster.nodes[0].start = Start::Bootstrap { voters: vec![NodeId(0)] };
        cluster.start(0).await;
        let (group, log) = cluster.create_channel().await;
        let mut written = WrittenLog { group, log, end: 0 };
        cluster.append_next(&mut written).await;

        let is_able = |cluster: &Cluster| {
            cluster.node(0).request_checkpoints();
            let newest = &cluster.nodes[0].checkpoints(true)[&group];
            newest.apply_version >= 2 && newest.logs.iter().any(|known| known.state.end > Offset::ZERO)
        };
        cluster.wait("only the number of voters prevents it", is_able).await;
        for _ in 0..5 {
            cluster.append_next(&mut written).await;
        }

        cluster.wait_for_values(&written).await;
        assert_eq!(cluster.written_once(), [0]);
    });
}

/// A start cuts frames above the checkpoint if the disk refuses to read them once, or if an earlier frame is damaged.
/// That destroyed intact batches of which the raft log had no copy.
#[test]
fn a_start_stores_the_batches_in_the_raft_log_before_it_opens_their_segments() {
    cluster(1).play(async |cluster| {
        let mut written = cluster.begin_writing_once().await;
        cluster.append_above_checkpoints(&mut written, &[0]).await;
        cluster.kill(0);
        assert!(cluster.needs_references(0, written.group));
        let covered = cluster.nodes[0].checkpoints(true)[&written.group].applied.index;
        cluster.start(0).await;
        let log = cluster.nodes[0].raft_log().unwrap().load(written.group).unwrap();
        assert!(log.span.unwrap().last > covered && log.references.iter().all(|index| *index <= covered));
        cluster.wait_for_values(&written).await;
    });
}

/// Regression: a start opened the logs although the raft log had no space for the batches. One damaged frame then cost
/// all later ones.
#[test]
fn a_start_with_a_full_disk_opens_a_log_unless_that_cuts_frames_of_the_raft_log() {
    for is_damaged in [false, true] {
        cluster(1).play(async |cluster| {
            let mut written = cluster.begin_writing_once().await;
            cluster.append_above_checkpoints(&mut written, &[0]).await;
            let group = written.group;
            let replicas = cluster.running_replicas(written.group);
            cluster.kill(0);
            if is_damaged {
                cluster.damage_frame_header(0, written.end - 4);
            }

            let segments =
                |cluster: &Cluster| cluster.nodes[0].disk.fingerprint_of(&|path| path.starts_with(LOGS));
            let before = segments(cluster);
            // The first write only repeats what the file has.
            let full = Fault::next(Operation::Write, Failure::NoSpace).on_path("sim.log");
            cluster.nodes[0].disk.inject(Fault { after: 1, lasting: Recurrence::Always, ..full });
            cluster.start(0).await;

            cluster.wait("the replica is shown", |cluster| cluster.node(0).status(group).is_some()).await;
            assert!(cluster.needs_references(0, group) && segments(cluster) == before, "{is_damaged}");
            let halted = cluster.node(0).status(group).unwrap().halted.clone();
            let is_retried = halted.map(|why| why.to_string().contains("E0136") && !why.lost_state());
            assert_eq!(is_retried, is_damaged.then_some(true));

            cluster.nodes[0].disk.clear_faults();
            cluster
                .wait("the same replicas run", |cluster| cluster.running_replicas(group) == replicas)
                .await;
            cluster.wait_for_values(&written).await;
            assert_eq!(cluster.repaired_entries(0), 0, "it needs no other node");
        });
    }
}
