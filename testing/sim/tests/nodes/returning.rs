//! A node returns after retention has replaced all its records. Its disk has space for the new ones, but not for both.

use tidelog_state::logs::LogCommand;

use super::*;

/// Records of 2 KiB before and after the node was away.
const RECORDS: u64 = 96;
/// A fetch leaves 64 MiB free. The rest is about half of the new records.
const FREE_BYTES: u64 = (64 << 20) + RECORDS * 1024;

impl Cluster {
    /// Starts node 2 again, without its links.
    async fn return_to_small_disk(&mut self) -> (GroupId, LogId) {
        (self.settings.archived_beyond, self.settings.checkpoint_bytes) = (None, 8 << 10);
        let (group, log) = self.begin().await;
        let change = |command| Command::Log { log, command };
        self.done(group, change(LogCommand::SetSegmentBytes { bytes: 16 << 10 }), |_| true).await;
        for _ in 0..RECORDS {
            self.append_two_kib(group, log).await;
        }
        self.settle(group).await;
        self.kill(2);

        let start = self.node(1).reader(log).unwrap().end().plus(8);
        for _ in 0..RECORDS {
            self.append_two_kib(group, log).await;
        }
        let is_set = |outcome: &Outcome| *outcome == Outcome::LogStartSet { start };
        self.done(group, change(LogCommand::SetLogStart { start }), is_set).await;
        for _ in 0..2 {
            self.done(group, Command::Checkpoint, |_| true).await;
            self.pause(Duration::from_secs(1)).await;
        }
        self.start_without_links(log).await;
        self.nodes[2].disk.set_free_bytes(FREE_BYTES);
        (group, log)
    }

    async fn start_without_links(&mut self, log: LogId) {
        self.cut(2, 0);
        self.cut(2, 1);
        self.start(2).await;
        self.wait("the log is open", |cluster| cluster.node(2).reader(log).is_some()).await;
    }

    fn has_caught_up(&self, log: LogId) -> bool {
        let end_and_chain = |number| self.node(number).reader(log).map(|reader| reader.end_and_chain());
        end_and_chain(2) == end_and_chain(1)
    }
}

/// Regression: the node needed space for the new segments beside the old ones, and only the snapshot would have removed
/// those. It stayed behind until somebody deleted its data directory.
#[test]
fn a_returning_node_removes_its_obsolete_segments_and_catches_up() {
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        let (group, log) = cluster.return_to_small_disk().await;
        let replica = cluster.node(2).status(group).unwrap().replica;

        cluster.links.join();
        cluster.wait("node 2 catches up", |cluster| cluster.has_caught_up(log)).await;

        assert_eq!(cluster.node(2).status(group).unwrap().replica, replica);
        let reader = cluster.node(2).reader(log).unwrap();
        let verified = reader.verify(reader.start(), u64::MAX).unwrap();
        assert_eq!((verified.next, verified.bad), (reader.end(), Vec::new()));
    });
}

#[test]
fn after_a_power_cut_at_each_step_the_removed_segments_are_no_damage() {
    let mut starts_without_segments = 0;
    for step in (0..60).step_by(sized(10, 1)) {
        Cluster::new(1).with_ordered_messages().play(async |cluster| {
            let (group, log) = cluster.return_to_small_disk().await;
            let replica = cluster.node(2).status(group).unwrap().replica;
            let disk = cluster.nodes[2].disk.clone();
            disk.stop_at(disk.changes() + step);
            cluster.links.join();
            cluster.wait("the machine stops", |_| disk.is_stopped()).await;
            cluster.kill(2);
            disk.crash(Crash::PowerCut { seed: step });

            cluster.start_without_links(log).await;
            let reader = cluster.node(2).reader(log).unwrap();
            starts_without_segments += u32::from(reader.read(reader.start(), 1).is_err());
            assert_eq!(reader.file_damage(), [], "step {step}");
            assert_eq!(cluster.node(2).metrics().recovered().damaged_offsets, 0, "step {step}");

            cluster.links.join();
            cluster.wait("node 2 catches up", |cluster| cluster.has_caught_up(log)).await;
            assert_eq!(cluster.node(2).status(group).unwrap().replica, replica, "step {step}");
        });
    }
    assert!(starts_without_segments > 0, "no power cut came between the removal and the installation");
}
