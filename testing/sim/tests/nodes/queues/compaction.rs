//! A queue counts the jobs that compaction removes. All jobs here have the same key.

use tidelog_engine::log::compaction::CompactionGoal;

use super::*;

/// Of the first three records of a log, only the last one stays.
const GOAL: CompactionGoal = CompactionGoal { keys: Offset(3), tombstones: Offset::ZERO };

impl Cluster {
    /// Sets the [`GOAL`]. No replica can carry it out yet, because the records are in the newest segment.
    async fn decide_compaction(&self, (group, log): PlacedLog) {
        let compact = Command::Log { log, command: LogCommand::Compact { goal: GOAL } };
        self.done(group, compact, |outcome| *outcome == Outcome::CompactionGoalSet(GOAL)).await;
    }

    /// Begins a new segment with a fourth record, and waits until all replicas have reached the [`GOAL`].
    async fn carry_out_compaction(&self, place @ (group, log): PlacedLog) {
        let end = Command::Log { log, command: LogCommand::EndSegment { base: Offset(0) } };
        self.done(group, end, |outcome| *outcome == Outcome::SegmentEnded).await;
        self.add_job(place, b"fourth", ("kind", "any")).await;
        self.retried(async || {
            // A replica compacts only the segments that both of its checkpoints have.
            self.done(group, Command::Checkpoint, |_| true).await;
            self.pause(Duration::from_secs(1)).await;
            let has_reached = |node: &NodeHandle| node.reader(log).unwrap().compacted().has_reached(GOAL);
            self.handles().iter().all(has_reached).then_some(()).ok_or("the log is not compacted")
        })
        .await;
    }

    async fn subscribe_from_start(&self, (_, log): PlacedLog) {
        let (group, channel, starts) = (GROUP.to_owned(), "jobs".to_owned(), vec![(log, Offset(0))]);
        self.ask_queues(QueueRequest::Subscribe { group, channel, starts, tenant: None }).await;
    }

    /// Begins with three jobs, and a compaction that is only decided.
    async fn begin_with_goal(&mut self) -> PlacedLog {
        self.begin().await;
        let jobs = self.channel_with("jobs", &[]).await;
        for _ in 0..3 {
            self.add_job(jobs, b"job", ("kind", "any")).await;
        }
        self.decide_compaction(jobs).await;
        jobs
    }

    /// Begins with three dead letters. Returns the logs of their records and of their letters.
    async fn begin_with_rejected_jobs(&mut self, has_copies: bool) -> [PlacedLog; 2] {
        self.begin().await;
        let places @ [jobs, _] =
            [self.channel_with("jobs", &[]).await, self.channel_with(LETTERS, &[]).await];
        self.subscribe("jobs").await;
        let set = vec![("errors.deadletterqueue.copy.record.enable".to_owned(), has_copies.to_string())];
        let group = GROUP.to_owned();
        self.ask_queues(QueueRequest::Configure { group, set, reset: Vec::new(), only_new: false }).await;
        for _ in 0..3 {
            self.add_job(jobs, b"job", ("kind", "any")).await;
            self.acknowledge(jobs.1, &self.take_job(jobs).await, AcknowledgeType::Reject).await;
        }
        self.wait("the letters are written", |cluster| cluster.counts_of(jobs) == (3, 0)).await;
        places
    }
}

/// Regression: a group subscribed after a compaction was decided, and before the replicas carried it out. Its queue showed
/// the jobs as ready and could have delivered them, but later passed them without a count.
#[test]
fn a_compaction_that_is_carried_out_after_the_subscription_counts() {
    Cluster::for_queues().play(async |cluster| {
        let jobs = cluster.begin_with_goal().await;
        cluster.subscribe_from_start(jobs).await;
        cluster.carry_out_compaction(jobs).await;
        assert_eq!(cluster.take_job(jobs).await.1.offset, Offset(2));
        cluster.wait("two jobs count", |cluster| cluster.counts_of(jobs) == (0, 2)).await;
    });
}

#[test]
fn a_compaction_that_has_ended_before_the_subscription_raises_no_alarm() {
    Cluster::for_queues().play(async |cluster| {
        let jobs = cluster.begin_with_goal().await;
        cluster.carry_out_compaction(jobs).await;
        cluster.subscribe_from_start(jobs).await;
        assert_eq!(cluster.take_job(jobs).await.1.offset, Offset(2));
        let is_silent = |cluster: &Cluster| cluster.counts_of(jobs) == (0, 0);
        cluster.throughout(Duration::from_secs(2), "old gaps do not count", is_silent).await;
    });
}

/// Regression: compaction removed the records of dead letters without a copy. They stayed in the list until a retry.
#[test]
fn a_dead_letter_without_a_copy_counts_as_removed_once_its_record_is_compacted() {
    Cluster::for_queues().play(async |cluster| {
        let [jobs, _] = cluster.begin_with_rejected_jobs(false).await;
        cluster.decide_compaction(jobs).await;
        cluster.carry_out_compaction(jobs).await;
        cluster.wait("two jobs count", |cluster| cluster.counts_of(jobs) == (1, 2)).await;
    });
}

/// Regression: compaction removed both the records of dead letters and their letters. They stayed in the list until a retry.
#[test]
fn a_dead_letter_counts_as_removed_once_its_record_and_its_letter_are_compacted() {
    Cluster::for_queues().play(async |cluster| {
        let [jobs, letters] = cluster.begin_with_rejected_jobs(true).await;
        cluster.decide_compaction(jobs).await;
        cluster.carry_out_compaction(jobs).await;
        let are_kept = |cluster: &Cluster| cluster.counts_of(jobs) == (3, 0);
        cluster.throughout(Duration::from_secs(30), "the letters have the jobs", are_kept).await;

        cluster.decide_compaction(letters).await;
        cluster.carry_out_compaction(letters).await;
        cluster.wait("two jobs count", |cluster| cluster.counts_of(jobs) == (1, 2)).await;
    });
}

/// Regression: compaction had removed the letter of a job. Then somebody set `retention.finished`, which removed its record, the
/// last copy.
#[test]
fn retention_of_finished_records_keeps_dead_letters_whose_channel_is_or_was_compacted() {
    for has_ended in [false, true] {
        Cluster::for_queues().play(async |cluster| {
            let [jobs @ (group, log), letters] = cluster.begin_with_rejected_jobs(true).await;
            let end = Command::Log { log, command: LogCommand::EndSegment { base: Offset(0) } };
            cluster.done(group, end, |outcome| *outcome == Outcome::SegmentEnded).await;
            cluster.add_job(jobs, b"fourth", ("kind", "any")).await;
            let set = async |channel: &str, (setting, value): (Setting, &str)| {
                let change = [(setting.name().to_owned(), SettingChange::Set(value.to_owned()))].into();
                cluster
                    .retried(async || {
                        cluster.broker(0).channels().change_settings(channel, &change, false).await
                    })
                    .await;
            };
            if has_ended {
                cluster.decide_compaction(letters).await;
                cluster.carry_out_compaction(letters).await;
            } else {
                set(LETTERS, (Setting::CleanupPolicy, "compact")).await;
            }

            set("jobs", FINISHED).await;
            let is_whole = |cluster: &Cluster| cluster.node(0).log_start(log) == Some(Offset(0));
            cluster.throughout(Duration::from_secs(30), "the log keeps the jobs", is_whole).await;
            let (offsets, action) = (vec![Offset(0), Offset(1), Offset(2)], DeadLetterAction::Discard);
            cluster.ask_queues(QueueRequest::Settle { group: GROUP.to_owned(), log, offsets, action }).await;
            cluster.wait("retention goes on", |cluster| !is_whole(cluster)).await;
        });
    }
}
