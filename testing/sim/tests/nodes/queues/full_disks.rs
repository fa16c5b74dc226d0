//! Rejected jobs that hold the log start on full disks: the largest ones, and those whose letters cannot be written.

use std::path::Path;

use tidelog_engine::storage::{OpenMode, Position};
use tidelog_node::runtime::NodeTuning;
use tidelog_sim::node::DATA;

use super::*;

const MISSING: &str = "missing";
/// Nearly the largest job for the disks of [`Cluster::for_large_jobs`].
const LARGE: usize = 900_000;

impl Cluster {
    /// Its full disks have a sixteenth of a server's space: 5.3 MB for letters and their copies in the raft log.
    fn for_large_jobs() -> Self {
        let mut cluster = Self::for_full_disks().with_ordered_messages();
        cluster.settings.reserve_bytes = 2 << 20;
        cluster.settings.free_bytes_min = 4 << 20;
        cluster
    }

    async fn begin_with_long_locks(&mut self) {
        self.begin().await;
        let set = vec![("share.record.lock.duration.ms".to_owned(), "3600000".to_owned())];
        let group = GROUP.to_owned();
        self.ask_queues(QueueRequest::Configure { group, set, reset: Vec::new(), only_new: false }).await;
    }

    async fn reject_all(&self, log: LogId, jobs: &[(u64, Record)]) {
        for job in jobs {
            self.acknowledge(log, job, AcknowledgeType::Reject).await;
        }
    }

    async fn wait_for_letters(&self, jobs: PlacedLog, count: usize) {
        for written in 1..=count {
            self.wait(&format!("{written} letters"), |cluster| cluster.counts_of(jobs).0 >= written).await;
        }
    }

    async fn check_that_letters_wait(&self, jobs: PlacedLog) {
        let has_none = |cluster: &Self| cluster.counts_of(jobs).0 == 0 && cluster.full_disks() == 3;
        self.throughout(Duration::from_secs(20), "no letter would free space", has_none).await;
    }

    async fn send_letters_to(&self, channel: &str) {
        let group = GROUP.to_owned();
        let set = vec![(TARGET.to_owned(), channel.to_owned())];
        self.ask_queues(QueueRequest::Configure { group, set, reset: Vec::new(), only_new: false }).await;
    }

    /// Waits until the next step for a stuck queue has this command.
    async fn wait_for_step(&self, command: &str) {
        self.retried(async || {
            let health = self.broker(0).monitoring().health().await.map_err(|error| error.to_string())?;
            let mut stuck = health.findings.iter().filter(|found| found.kind == FindingKind::QueueStuck);
            let is_named = stuck.any(|found| format!("{:?}", found.next).contains(command));
            is_named.then_some(()).ok_or_else(|| format!("{:?}", health.findings))
        })
        .await;
    }

    async fn wait_for_space(&self, log: LogId) {
        self.wait("retention frees the disks", |cluster| cluster.full_disks() == 0).await;
        self.retried(async || self.broker(0).call(Request::Produce { log }, batch(1)).await).await;
    }
}

/// Regression: full disks took only 8 MiB of letters, and had no space for the largest one anyway. So a large rejected job
/// kept all finished ones on the disks.
#[test]
fn the_largest_rejected_job_does_not_keep_the_disks_full() {
    let mut cluster = Cluster::for_full_disks();
    let server = NodeTuning::default();
    cluster.settings.reserve_bytes = server.reserve_bytes;
    cluster.settings.free_bytes_min = server.free_bytes_min;
    cluster.play(async |cluster| {
        cluster.begin().await;
        let (jobs @ (_, log), first) = cluster.fill_disks_behind_job(16_700_000).await;

        cluster.acknowledge(log, &first, AcknowledgeType::Reject).await;

        assert!(cluster.wait_for_letter(jobs).await, "the letter has the whole job");
        cluster.wait_for_space(log).await;
    });
}

/// The record is the only copy of the job, so it stays. One command of the operator is enough, also on full disks.
#[test]
fn full_disks_keep_a_job_without_a_dead_letter_channel_until_it_gets_one() {
    for creates in [true, false] {
        Cluster::for_full_disks().play(async |cluster| {
            cluster.begin().await;
            let (jobs @ (_, log), first) = cluster.fill_disks_behind_job(100_000).await;
            cluster.send_letters_to(MISSING).await;
            cluster.acknowledge(log, &first, AcknowledgeType::Reject).await;
            cluster.wait_for_step("tidelog channel create missing").await;
            assert_eq!((cluster.full_disks(), cluster.node(0).log_start(log)), (3, Some(Offset(0))));

            if creates {
                cluster.create_with(MISSING, &[]).await;
            } else {
                cluster.send_letters_to(LETTERS).await;
            }

            assert!(cluster.wait_for_letter(jobs).await, "the letter has the whole job");
            cluster.wait_for_space(log).await;
        });
    }
}

/// Regression: with most of the reserve used up, a queue stored no change at all. So the verdict did not name the dead job
/// that kept the disks full, and nobody could discard it.
#[test]
fn a_discard_frees_disks_that_are_too_full_for_queues() {
    let mut cluster = Cluster::for_full_disks().with_ordered_messages();
    cluster.settings.reserve_bytes = 256 << 10;
    cluster.play(async |cluster| {
        cluster.begin().await;
        let ((group, log), first) = cluster.fill_disks_behind_job(100_000).await;
        cluster.send_letters_to(MISSING).await;
        // The rejection releases the reserves. Then another program takes most of their space.
        cluster.nodes.iter().for_each(|node| node.disk.set_free_bytes(0));
        cluster.acknowledge(log, &first, AcknowledgeType::Reject).await;
        cluster.pause(Duration::from_secs(1)).await;
        cluster.nodes.iter().for_each(|node| node.disk.set_free_bytes(50_000));

        let is_exhausted = |cluster: &Cluster| cluster.handles().iter().any(|node| node.is_exhausted(group));
        cluster.wait("the queues stop", is_exhausted).await;
        cluster.create_with(MISSING, &[]).await;
        cluster.throughout(Duration::from_secs(10), "the job holds the log", is_exhausted).await;
        cluster.wait_for_step("`tidelog group discard`").await;

        let offsets = vec![Offset(0)];
        let action = DeadLetterAction::Discard;
        cluster.ask_queues(QueueRequest::Settle { group: GROUP.to_owned(), log, offsets, action }).await;

        cluster.wait_for_space(log).await;
    });
}

/// Regression: full disks took the letters of later jobs, which freed nothing. Then they had no space for the letter of the
/// oldest job, which kept them full.
#[test]
fn full_disks_take_the_letter_of_the_oldest_job_first() {
    let mut cluster = Cluster::for_large_jobs();
    // The raft logs have nothing to give, so each letter needs the space of an earlier job.
    cluster.settings.purge_bytes = 0;
    cluster.play(async |cluster| {
        cluster.begin_with_long_locks().await;
        let (jobs @ (_, log), locked) = cluster.fill_disks_behind_jobs(7, LARGE).await;
        cluster.reject_all(log, &locked[1..]).await;
        cluster.check_that_letters_wait(jobs).await;

        cluster.reject_all(log, &locked[..1]).await;

        cluster.wait_for_letters(jobs, 7).await;
        cluster.wait_for_space(log).await;
        assert_eq!(cluster.counts_of(jobs), (7, 0), "no job is lost");
    });
}

/// Regression: the raft log kept its copy of each letter. So the disks had no space for the other dead jobs of the segment.
/// And a group whose disks had long been full took hardly any checkpoint, without which the raft log drops nothing.
#[test]
fn the_raft_log_makes_space_for_the_letters_of_one_segment() {
    let mut cluster = Cluster::for_large_jobs();
    cluster.settings.purge_bytes = u64::MAX;
    cluster.settings.segment_bytes = 4_000_000;
    // The group of the letters gets no other entries.
    cluster.settings.data_groups = 2;
    cluster.play(async |cluster| {
        cluster.begin_with_long_locks().await;
        let (jobs @ (_, log), locked) = cluster.fill_disks_behind_jobs(4, LARGE).await;
        cluster.pause(Duration::from_secs(220)).await;

        cluster.reject_all(log, &locked).await;

        cluster.wait_for_letters(jobs, 4).await;
        cluster
            .wait("the segment is removed", |cluster| cluster.node(0).log_start(log) >= Some(Offset(4)))
            .await;
        cluster.wait_for_space(log).await;
    });
}

/// Retention never removes the newest segment, so the letter would only take the space of others.
#[test]
fn the_letter_of_a_job_in_the_newest_segment_waits_for_free_space() {
    let mut cluster = Cluster::for_large_jobs();
    cluster.settings.purge_bytes = u64::MAX;
    cluster.settings.segment_bytes = 16 << 20;
    cluster.play(async |cluster| {
        cluster.begin_with_long_locks().await;
        let (jobs @ (_, log), locked) = cluster.fill_disks_behind_jobs(1, LARGE).await;
        cluster.reject_all(log, &locked).await;
        cluster.check_that_letters_wait(jobs).await;

        cluster.nodes.iter().for_each(|node| node.disk.set_free_bytes(1 << 30));

        assert!(cluster.wait_for_letter(jobs).await, "the letter has the whole job");
    });
}

/// Regression: another program had taken the space of the reserves. A discard still fitted into the space that the raft logs
/// had allocated, but no checkpoint did. So the removed segments stayed until a restart, which freed that space.
#[test]
fn a_discard_frees_disks_without_a_free_byte() {
    let mut cluster = Cluster::for_full_disks().with_ordered_messages();
    cluster.settings.reserve_bytes = 256 << 10;
    cluster.settings.purge_bytes = u64::MAX;
    cluster.play(async |cluster| {
        cluster.begin().await;
        let ((_, log), first) = cluster.fill_disks_behind_job(100_000).await;
        cluster.send_letters_to(MISSING).await;
        // The rejection releases the reserves.
        cluster.nodes.iter().for_each(|node| node.disk.set_free_bytes(0));
        cluster.acknowledge(log, &first, AcknowledgeType::Reject).await;
        cluster.pause(Duration::from_secs(1)).await;

        for node in &cluster.nodes {
            let spare = node.disk.storage().open(&Path::new(DATA).join("raft/spare"), OpenMode::CreateNew);
            node.disk.set_free_bytes(50_000);
            spare.unwrap().write_at(Position::ZERO, &[&vec![0; 50_000]]).unwrap();
        }

        let offsets = vec![Offset(0)];
        let action = DeadLetterAction::Discard;
        cluster.ask_queues(QueueRequest::Settle { group: GROUP.to_owned(), log, offsets, action }).await;

        cluster.wait_for_space(log).await;
    });
}

/// Regression: the letters waited for an earlier, delayed job. That job waited for the letters, because the dead jobs kept the
/// queue at its limit.
#[test]
fn full_disks_take_the_letters_of_a_queue_at_its_limit() {
    let mut cluster = Cluster::for_large_jobs();
    cluster.settings.queues.unfinished_max = Some(2);
    cluster.play(async |cluster| {
        cluster.begin_with_long_locks().await;
        let jobs @ (_, log) =
            cluster.channel_with("jobs", &[FINISHED, (Setting::DeliveryDelay, "true")]).await;
        cluster.channel_with(LETTERS, &[]).await;
        cluster.subscribe("jobs").await;

        let due = cluster.node(0).append_time().get() + 30_000;
        cluster.add_job(jobs, b"later", (DELIVER_AT, &due.to_string())).await;
        let mut locked = Vec::new();
        for _ in 0..2 {
            cluster.add_job(jobs, b"bad", ("kind", "bad")).await;
            locked.push(cluster.take_job(jobs).await);
        }

        cluster.nodes.iter().for_each(|node| node.disk.set_free_bytes(3 << 20));
        cluster.wait("all disks are full", |cluster| cluster.full_disks() == 3).await;
        cluster.pause(Duration::from_secs(30)).await;

        cluster.reject_all(log, &locked).await;

        assert_eq!(cluster.take_job(jobs).await.1.offset, Offset(0));
    });
}
