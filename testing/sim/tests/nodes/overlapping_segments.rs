//! One replica divides its records into other segments than the rest, and both kinds reach the archive.

use tidelog_archive::Archive;
use tidelog_engine::storage::sim_disk::{Failure, Fault, Operation, Recurrence};
use tidelog_sim::backups::restore;
use tidelog_state::logs::LogCommand;

use super::*;

/// The preferred leader.
const ODD: u64 = 1;
const OTHERS: [u64; 2] = [0, 2];
const RECORDS: u64 = 9;
/// An idle group has a checkpoint after this time.
const UNTIL_CHECKPOINT: Duration = Duration::from_secs(40);

impl Cluster {
    async fn restart_archiving(&mut self, numbers: &[u64], archives: bool) {
        self.settings.archived_beyond = archives.then_some(0);
        for number in numbers {
            self.kill(*number);
            self.start(*number).await;
        }
    }

    /// One node cannot open the newest segment of `log` during a start. So it begins another one.
    async fn start_with_passing_error(&mut self, log: LogId) {
        let segment = self.node(ODD).reader(log).unwrap().segment_path(Offset::ZERO);
        let disk = self.nodes[usize::try_from(ODD).unwrap()].disk.clone();
        self.kill(ODD);
        let fault = Fault::next(Operation::Open, Failure::Io).on_path(segment.to_str().unwrap());
        disk.inject(Fault { lasting: Recurrence::Always, ..fault });
        self.start(ODD).await;
        disk.clear_faults();
    }

    /// Leaves the only copies of a log to the archive, in the segments 0..6 and 3..9.
    async fn archive_overlapping_segments(&mut self) -> LogId {
        let (group, log) = self.begin().await;
        self.pause(UNTIL_CHECKPOINT).await;
        self.start_with_passing_error(log).await;
        for value in 3..6 {
            self.append(group, log, value).await;
        }

        self.wait_for_records(log, 6).await;
        self.pause(UNTIL_CHECKPOINT).await;

        self.kill(ODD);
        self.restart_archiving(&OTHERS, true).await;
        let has_archived = |node: &NodeHandle| node.metrics().archived_bytes.get() > 0;
        self.wait("a leader archives", |cluster| cluster.handles().iter().any(has_archived)).await;
        self.restart_archiving(&[ODD], false).await;
        self.restart_archiving(&OTHERS, false).await;
        for value in 6..RECORDS {
            self.append(group, log, value).await;
        }

        let remove = Command::Log { log, command: LogCommand::SetLocalStart { start: Offset(6) } };
        self.done(group, remove, |outcome| matches!(outcome, Outcome::LogStartSet { .. })).await;

        self.restart_archiving(&[ODD], true).await;
        self.settle(group).await;
        self.wait_for_records(log, RECORDS).await;
        self.leave_to_archive(log).await;
        self.restart_archiving(&OTHERS, true).await;
        self.settle(group).await;
        log
    }
}

/// Regression: no chain linked the segments of the new leader to the older ones. Clients, backups and restores missed all
/// records before that place, although the store had them.
#[test]
fn records_stay_readable_and_restorable_where_archived_segments_overlap() {
    let mut cluster = Cluster::new(1).with_ordered_messages().with_archive();
    cluster.settings.archived_beyond = None;
    cluster.settings.write_ahead_bytes = None;
    cluster.settings.scrub_micros = 0;
    cluster.settings.drill_micros = 2_000_000;

    let settings = cluster.settings.clone();
    let mut archive = None;
    cluster.play(async |cluster| {
        let log = Box::pin(cluster.archive_overlapping_segments()).await;
        let node = cluster.node(ODD);
        let store = cluster.store.clone().unwrap();
        let archive = archive.insert(Archive::new(store, node.archive_id().unwrap()));
        let segments = archive.all_segments(log).await.unwrap();
        let ranges: Vec<_> = segments.iter().map(|segment| segment.base.get()..segment.end.get()).collect();
        assert_eq!(ranges, [0..6, 3..RECORDS]);

        assert_eq!(cluster.read_values(ODD, log).await, Vec::from_iter(0..RECORDS));
        let drills = node.metrics().drills.get();
        cluster.wait("drills pass", |_| node.metrics().drills.get() > drills + 2).await;
        assert_eq!(node.metrics().drills_failed.get(), 0);
        cluster.back_up_as("nightly").await;
    });

    let logs = restore(archive.unwrap(), "nightly", &settings).unwrap().logs;
    let restored = logs.values().next().unwrap();
    assert_eq!(restored.records.len(), usize::try_from(RECORDS).unwrap());
}
