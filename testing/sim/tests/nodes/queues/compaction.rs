//! A queue counts the jobs that compaction removes. All jobs here have the same key.

use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_wire::ids::Chain;
use tidelog_wire::records::with_records;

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
        self.end_first_segment(place).await;
        self.retried(async || {
            // A replica compacts only the segments that both of its checkpoints have.
            self.done(group, Command::Checkpoint, |_| true).await;
            self.pause(Duration::from_secs(1)).await;
            let has_reached = |node: &NodeHandle| {
                node.reader(log).is_none_or(|reader| reader.compacted().has_reached(GOAL))
            };
            self.handles().iter().all(has_reached).then_some(()).ok_or("the log is not compacted")
        })
        .await;
    }

    async fn subscribe_from_start(&self, (_, log): PlacedLog) {
        let group = GROUP.to_owned();
        let channel = "jobs".to_owned();
        let starts = vec![(log, Offset(0))];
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
        self.reject_three_jobs(jobs, has_copies).await;
        places
    }

    async fn reject_three_jobs(&self, jobs: PlacedLog, has_copies: bool) {
        self.subscribe("jobs").await;
        let set = vec![("errors.deadletterqueue.copy.record.enable".to_owned(), has_copies.to_string())];
        let group = GROUP.to_owned();
        self.ask_queues(QueueRequest::Configure { group, set, reset: Vec::new(), only_new: false }).await;
        for _ in 0..3 {
            self.add_job(jobs, b"job", ("kind", "any")).await;
            self.acknowledge(jobs.1, &self.take_job(jobs).await, AcknowledgeType::Reject).await;
        }
        self.wait("the letters are written", |cluster| cluster.counts_of(jobs) == (3, 0)).await;
    }

    /// Begins a new segment with a fourth record.
    async fn end_first_segment(&self, place @ (group, log): PlacedLog) {
        let end = Command::Log { log, command: LogCommand::EndSegment { base: Offset(0) } };
        self.done(group, end, |outcome| *outcome == Outcome::SegmentEnded).await;
        self.add_job(place, b"fourth", ("kind", "any")).await;
    }

    async fn trim_three_records(&self, (group, log): PlacedLog) {
        let trim = Command::Log { log, command: LogCommand::SetLogStart { start: Offset(3) } };
        self.done(group, trim, |outcome| *outcome == Outcome::LogStartSet { start: Offset(3) }).await;
    }

    async fn change_setting(&self, channel: &str, (setting, value): (Setting, &str)) {
        let change = [(setting.name().to_owned(), SettingChange::Set(value.to_owned()))].into();
        self.retried(async || self.broker(0).channels().change_settings(channel, &change, false).await).await;
    }

    /// Checks that `retention.finished` keeps the three dead jobs until an operator discards them.
    async fn check_that_only_a_discard_frees(&self, log: LogId) {
        let is_whole = |cluster: &Self| cluster.node(0).log_start(log) == Some(Offset(0));
        self.throughout(Duration::from_secs(30), "the log keeps the jobs", is_whole).await;
        let offsets = vec![Offset(0), Offset(1), Offset(2)];
        let action = DeadLetterAction::Discard;
        self.ask_queues(QueueRequest::Settle { group: GROUP.to_owned(), log, offsets, action }).await;
        self.wait("retention goes on", |cluster| !is_whole(cluster)).await;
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
            let [jobs, letters] = cluster.begin_with_rejected_jobs(true).await;
            cluster.end_first_segment(jobs).await;
            if has_ended {
                cluster.decide_compaction(letters).await;
                cluster.carry_out_compaction(letters).await;
            } else {
                cluster.change_setting(LETTERS, (Setting::CleanupPolicy, "compact")).await;
            }

            cluster.change_setting("jobs", FINISHED).await;
            cluster.check_that_only_a_discard_frees(jobs.1).await;
        });
    }
}

impl Cluster {
    /// Begins with three dead letters in the newest segment of a channel with `retention.finished`. The leader of their queue
    /// has no replica of their letters.
    async fn begin_with_distant_letters(&mut self) -> [PlacedLog; 2] {
        self.begin().await;
        // First, because its raft groups may change the preferred leaders.
        let mut letters = self.letters_on_one_node().await;
        let jobs = self.channel_with("jobs", &[FINISHED]).await;
        let leader = self.node(self.node(0).leader(jobs.0).unwrap().get());

        // The next generation goes to another node.
        if leader.reader(letters.1).is_some() {
            self.broker(0).channels().delete_channel(LETTERS, None).await.unwrap();
            letters = self.letters_on_one_node().await;
        }

        assert!(leader.reader(letters.1).is_none());
        self.reject_three_jobs(jobs, true).await;
        [jobs, letters]
    }

    async fn letters_on_one_node(&self) -> PlacedLog {
        let name = LETTERS.to_owned();
        let new = protocol::NewChannel { name, partitions: 1, replicas: Some(1), segment_bytes: None };
        self.retried(async || self.broker(0).channels().create_channel(new.clone()).await).await;
        let (log, group) = self.node(0).catalogue().channel(LETTERS).unwrap().logs().next().unwrap();
        (group, log)
    }
}

/// Regression: compaction removed letters, and then somebody ended it. The leader of the queue had no replica of their log, and
/// took it for one that was never compacted. So `retention.finished` removed the last copies of the jobs.
#[test]
fn retention_of_finished_records_keeps_dead_letters_that_were_compacted_on_another_node() {
    Cluster::for_queues().with_ordered_messages().play(async |cluster| {
        let [jobs, letters] = cluster.begin_with_distant_letters().await;
        // The leader of the queue learns that the letters have no gaps. That answer must not outlast the compaction.
        cluster.pause(Duration::from_secs(2)).await;
        cluster.change_setting(LETTERS, (Setting::CleanupPolicy, "compact")).await;
        cluster.decide_compaction(letters).await;
        cluster.change_setting(LETTERS, (Setting::CleanupPolicy, "delete")).await;

        cluster.end_first_segment(jobs).await;
        cluster.carry_out_compaction(letters).await;

        cluster.check_that_only_a_discard_frees(jobs.1).await;
    });
}

/// Without an answer, the letters may be gone. With one, they must not hold the log for ever.
#[test]
fn retention_of_finished_records_waits_for_the_leader_of_the_letters() {
    Cluster::for_queues().with_ordered_messages().play(async |cluster| {
        let [jobs @ (_, log), (_, letters)] = cluster.begin_with_distant_letters().await;
        let holder = (0..NODES).find(|number| cluster.node(*number).reader(letters).is_some()).unwrap();
        let other = (holder + 1) % NODES;
        cluster.kill(holder);

        // Any change of the channel ends the last answer.
        let change = [(UNUSED.0.name().to_owned(), SettingChange::Set("86400000".to_owned()))].into();
        let broker = cluster.broker(usize::try_from(other).unwrap());
        cluster.retried(async || broker.channels().change_settings(LETTERS, &change, false).await).await;

        let end = Command::Log { log, command: LogCommand::EndSegment { base: Offset(0) } };
        cluster.done(jobs.0, end, |outcome| *outcome == Outcome::SegmentEnded).await;
        cluster.append(jobs.0, log, 4).await;
        let is_whole = |cluster: &Cluster| cluster.node(other).log_start(log) == Some(Offset(0));
        cluster.throughout(Duration::from_secs(20), "nobody knows the letters", is_whole).await;

        cluster.start(holder).await;

        cluster.wait("retention goes on", |cluster| !is_whole(cluster)).await;
    });
}

/// Regression: compaction removed letters, and had ended when a trim removed their records. They stayed in the list until a retry.
#[test]
fn a_dead_letter_counts_as_removed_if_its_letter_is_in_a_gap_of_an_earlier_compaction() {
    Cluster::for_queues().with_ordered_messages().play(async |cluster| {
        let [jobs, letters] = cluster.begin_with_rejected_jobs(true).await;
        cluster.decide_compaction(letters).await;
        cluster.carry_out_compaction(letters).await;

        cluster.trim_three_records(jobs).await;

        cluster.wait("two jobs count", |cluster| cluster.counts_of(jobs) == (1, 2)).await;
    });
}

/// Regression: a compacted segment left the nodes, and then a trim removed the letters of the jobs in its gaps. They stayed in the
/// list until a retry.
#[test]
fn a_dead_letter_counts_as_removed_if_its_record_is_in_a_gap_that_only_the_archive_has() {
    Cluster::for_queues().with_ordered_messages().play(async |cluster| {
        let [jobs @ (_, log), letters] = cluster.begin_with_rejected_jobs(true).await;
        cluster.decide_compaction(jobs).await;
        cluster.carry_out_compaction(jobs).await;

        // An earlier archive would have all records.
        let store = Store::new(Chance::new(1));
        store.calm_down();
        cluster.store = Some(Arc::new(store));
        cluster.settings.archived_beyond = Some(0);
        for number in 0..NODES {
            cluster.kill(number);
            cluster.start(number).await;
        }

        cluster.wait_for_records(log, 4).await;
        cluster.leave_to_archive(log).await;
        let are_kept = |cluster: &Cluster| cluster.counts_of(jobs) == (3, 0);
        cluster.throughout(Duration::from_secs(30), "the letters have the jobs", are_kept).await;

        cluster.trim_three_records(letters).await;

        cluster.wait("two jobs count", |cluster| cluster.counts_of(jobs) == (1, 2)).await;
    });
}

/// Regression: a queue read the letters below an ended compaction every 10 s, and asked for their gaps every minute. Each
/// request woke their raft group, for as long as the dead letters existed.
#[test]
fn the_group_of_letters_that_are_the_only_copies_stays_hibernated() {
    Cluster::for_queues().with_ordered_messages().play(async |cluster| {
        let [jobs, letters @ (group, _)] = cluster.begin_with_rejected_jobs(true).await;
        cluster.decide_compaction(letters).await;
        cluster.carry_out_compaction(letters).await;
        cluster.trim_three_records(jobs).await;
        cluster.wait("one letter is left", |cluster| cluster.counts_of(jobs) == (1, 2)).await;
        cluster.pause(Duration::from_secs(60)).await;

        let is_hibernated = |cluster: &Cluster| {
            cluster.handles().iter().all(|node| node.status(group).is_some_and(|status| status.hibernated))
        };
        cluster.wait("the group hibernates", is_hibernated).await;
        cluster.throughout(Duration::from_secs(70), "no request wakes it", is_hibernated).await;
    });
}

/// An operator lets dead letters expire in their channel. That ends a job as soon as its record goes too, whichever goes first.
///
/// Regression: expired letters below an ended compaction stopped `retention.finished` until somebody discarded them.
#[test]
fn dead_letters_whose_letters_have_expired_hold_no_disk_and_count_as_removed() {
    for was_compacted in [false, true] {
        Cluster::for_queues().with_ordered_messages().play(async |cluster| {
            let [jobs, letters] = cluster.begin_with_rejected_jobs(true).await;
            if was_compacted {
                cluster.decide_compaction(letters).await;
                cluster.carry_out_compaction(letters).await;
            }

            cluster.trim_three_records(letters).await;
            cluster.end_first_segment(jobs).await;
            let are_kept = |cluster: &Cluster| cluster.counts_of(jobs) == (3, 0);
            cluster.throughout(Duration::from_secs(30), "the log has the jobs", are_kept).await;

            cluster.change_setting("jobs", FINISHED).await;

            cluster.wait("all three count", |cluster| cluster.counts_of(jobs) == (0, 3)).await;
            assert_eq!(cluster.node(0).log_start(jobs.1), Some(Offset(3)));
        });
    }
}

impl Cluster {
    /// Begins with three dead letters whose channel was deleted and restored. The copy is not compacted, and has either all
    /// letters or a gap in their place. Returns the log of the jobs.
    async fn begin_with_restored_letters(&mut self, has_gap: bool) -> PlacedLog {
        let [jobs, (_, original)] = self.begin_with_rejected_jobs(true).await;
        let delete = Command::Meta(MetaCommand::DeleteChannels(vec![original.generation]));
        self.done(GroupId::META, delete, |outcome| matches!(outcome, Outcome::ChannelsDeleted(_))).await;

        let (group, log) = self.channel_with("restored", &[]).await;
        let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
        for _ in 0..3 {
            assert_eq!(builder.push(TimestampMs(7), Some(b"key"), Some(b"job"), &[]), Ok(PushOutcome::Taken));
        }

        let whole = AnyBatch::parse(builder.build(None).unwrap().into_bytes(), BatchLimits::CAP).unwrap();
        let batch = if has_gap { with_records(&whole, &[]) } else { whole }.bytes().clone();
        let append_time = self.node(0).append_time();
        let after = has_gap.then_some(Chain(1));
        let copy = Command::Copy { log, append_time, base: Offset(0), chain: Chain(0), after, batch };
        self.done(group, copy, |outcome| matches!(outcome, Outcome::Appended { .. })).await;
        self.add_job((group, log), b"later", ("kind", "any")).await;

        let copies = vec![(original, (log, Offset(3)))];
        self.ask_queues(QueueRequest::Relink { group: GROUP.to_owned(), log: jobs.1, copies }).await;
        jobs
    }
}

/// Regression: a restored dead-letter channel had the gaps of its source, but no compaction goal. A letter in such a gap counted
/// as a copy, so `retention.finished` removed the last one. The letters that the restore has returned must hold no disk.
#[test]
fn retention_of_finished_records_keeps_dead_letters_only_if_their_restored_channel_lacks_them() {
    for has_gap in [false, true] {
        Cluster::for_queues().with_ordered_messages().play(async |cluster| {
            let jobs @ (_, log) = cluster.begin_with_restored_letters(has_gap).await;
            cluster.end_first_segment(jobs).await;

            cluster.change_setting("jobs", FINISHED).await;

            if has_gap {
                cluster.check_that_only_a_discard_frees(log).await;
            } else {
                let is_freed = |cluster: &Cluster| cluster.node(0).log_start(log) == Some(Offset(3));
                cluster.wait("retention goes on", is_freed).await;
                let are_kept = |cluster: &Cluster| cluster.counts_of(jobs) == (3, 0);
                cluster.throughout(Duration::from_secs(30), "the letters have the jobs", are_kept).await;
            }
        });
    }
}

/// Regression: a trim removed the records of dead letters, and their restored channel had a gap in the place of their letters.
/// They stayed in the list until a retry.
#[test]
fn a_dead_letter_counts_as_removed_if_its_letter_is_in_a_gap_of_a_restored_channel() {
    Cluster::for_queues().with_ordered_messages().play(async |cluster| {
        let jobs = cluster.begin_with_restored_letters(true).await;

        cluster.trim_three_records(jobs).await;

        cluster.wait("all three count", |cluster| cluster.counts_of(jobs) == (0, 3)).await;
    });
}
