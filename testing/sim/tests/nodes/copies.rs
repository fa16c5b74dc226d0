//! A replica gets a snapshot within the bandwidth limit of the catalogue.

use tidelog_state::cluster::BalanceChange;

use super::*;

const KIB: u64 = 1 << 10;
/// Records of 2 KiB that the replica lacks.
const MISSED: u64 = 768;

impl Cluster {
    async fn set_bandwidth(&self, bytes_per_second: Option<u64>) {
        let limit = MetaCommand::ChangeBalance(BalanceChange::LimitCopies { bytes_per_second });
        self.done(GroupId::META, Command::Meta(limit), |outcome| *outcome == Outcome::Noted).await;
    }

    pub(crate) async fn append_two_kib(&self, group: GroupId, log: LogId) {
        let mut batch = BatchBuilder::new(Codec::None, BuilderLimits::default());
        assert_eq!(batch.push(TimestampMs(1), None, Some(&[7; 2048]), &[]).unwrap(), PushOutcome::Taken);
        let batch = batch.build(None).unwrap().into_bytes();
        let command = Command::Append { log, append_time: TimestampMs(1), batch };
        self.done(group, command, |outcome| matches!(outcome, Outcome::Appended { .. })).await;
    }

    /// Node 2 begins to fetch a snapshot, at the lowest limit.
    async fn begin_limited_copy(&mut self) -> (GroupId, LogId) {
        self.settings.archived_beyond = None;
        self.settings.checkpoint_bytes = 32 * KIB;
        let (group, log) = self.begin().await;
        self.set_bandwidth(Some(64 * KIB)).await;
        self.settle(group).await;
        self.kill(2);
        for _ in 0..MISSED {
            self.append_two_kib(group, log).await;
        }

        self.start(2).await;
        self.wait("the copy begins", |cluster| cluster.copied_kib() > 16).await;
        (group, log)
    }

    fn copied_kib(&self) -> u64 {
        self.node(2).metrics().snapshot_bytes_fetched.get() / KIB
    }
}

#[test]
fn a_running_copy_follows_each_new_limit() {
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        let (_, log) = cluster.begin_limited_copy().await;
        for kib in [64, 192, 64] {
            cluster.set_bandwidth(Some(kib * KIB)).await;
            cluster.pause(Duration::from_millis(500)).await;
            let before = cluster.copied_kib();
            cluster.pause(Duration::from_secs(2)).await;
            let copied = cluster.copied_kib() - before;
            assert!(copied.abs_diff(2 * kib) <= 20, "{copied} KiB in 2 s at {kib} KiB/s");
        }

        cluster.set_bandwidth(None).await;
        let lifted = cluster.now();
        cluster.wait_for_records(log, MISSED).await;
        assert!(cluster.now() < lifted + Duration::from_secs(2));
    });
}

/// With little memory, the leader cannot keep the entries of the whole copy. Then each snapshot is smaller than the last.
#[test]
fn a_copy_ends_although_its_group_writes_more_than_the_limit() {
    for little_memory in [false, true] {
        Cluster::new(1).with_ordered_messages().play(async |cluster| {
            cluster.settings.little_memory = little_memory;
            let (group, log) = cluster.begin_limited_copy().await;
            let applied = |number| cluster.node(number).status(group).unwrap().applied.get();
            let installed = || cluster.node(2).metrics().snapshots_installed.get();
            let begun = cluster.now();
            let before = installed();
            let mut written_kib = 0;

            while applied(2) + 2 < applied(1) {
                assert!(cluster.now() < begun + TIMEOUT, "no end after {} snapshots", installed());
                cluster.append_two_kib(group, log).await;
                written_kib += 2;
                cluster.pause(Duration::from_millis(10)).await;
            }

            let seconds = (cluster.now() - begun).as_secs();
            assert!(seconds > 3 && written_kib / seconds > 90, "{written_kib} KiB in {seconds} s");
            assert_eq!(installed() - before > 1, little_memory, "{} snapshots", installed());
        });
    }
}
