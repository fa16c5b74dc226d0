//! Rejected jobs that hold the log start on full disks: the largest ones, and those whose letters cannot be written.

use tidelog_node::runtime::NodeTuning;

use super::*;

const MISSING: &str = "missing";

impl Cluster {
    async fn send_letters_to(&self, channel: &str) {
        let (group, set) = (GROUP.to_owned(), vec![(TARGET.to_owned(), channel.to_owned())]);
        self.ask_queues(QueueRequest::Configure { group, set, reset: Vec::new(), only_new: false }).await;
    }

    /// Waits until the next step for a stuck queue has this command.
    async fn wait_for_step(&self, command: &str) {
        self.retried(async || {
            let health = self.broker(0).health().await.map_err(|error| error.to_string())?;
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
    let (mut cluster, server) = (Cluster::for_full_disks(), NodeTuning::default());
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

        let (offsets, action) = (vec![Offset(0)], DeadLetterAction::Discard);
        cluster.ask_queues(QueueRequest::Settle { group: GROUP.to_owned(), log, offsets, action }).await;

        cluster.wait_for_space(log).await;
    });
}
