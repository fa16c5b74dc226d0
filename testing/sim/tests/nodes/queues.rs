//! Work queues beside full disks, large jobs, and the deletion of unused channels.

mod compaction;
mod full_disks;
mod rounds;

use std::fmt::Debug;

use tidelog_broker::{Broker, BrokerError, Setting, SettingChange, TakeLimits, Worker};
use tidelog_engine::defects::{Defect, play};
use tidelog_messages::protocol::{
    self, AcknowledgeType, Acknowledgement, Acknowledgements, ChannelStart, DeadLetterAction, FindingKind,
    NextStep, QueueRequest, Request, TakeRequest,
};
use tidelog_state::logs::LogCommand;
use tidelog_wire::batch::{AnyBatch, BatchLimits};
use tidelog_wire::records::{DELIVER_AT, Record, Records};

use super::broker::UnlimitedBudget;
use super::*;

const GROUP: &str = "workers";
pub(crate) const LETTERS: &str = "letters";
const TARGET: &str = "errors.deadletterqueue.topic.name";
const UNUSED: (Setting, &str) = (Setting::DeleteUnusedMs, "300000");
const ATTEMPTS: &str = "share.delivery.count.limit";
const RELEASE: AcknowledgeType = AcknowledgeType::Release { delay_ms: None };
const FINISHED: (Setting, &str) = (Setting::RetentionFinished, "true");

/// The only log of a channel, and its raft group.
type PlacedLog = (GroupId, LogId);

impl Cluster {
    pub(crate) fn for_queues() -> Self {
        let mut cluster = Self::new(1);
        cluster.settings.archived_beyond = None;
        cluster.settings.write_ahead_bytes = None;
        cluster.settings.segment_bytes = 1 << 18;
        cluster
    }

    /// Repeats a request until it succeeds.
    pub(crate) async fn retried<T, E: Debug>(&self, request: impl AsyncFn() -> Result<T, E>) -> T {
        let deadline = self.now() + TIMEOUT;
        loop {
            match request().await {
                Ok(answer) => return answer,
                Err(error) => assert!(self.now() < deadline, "never done: {error:?}"),
            }
            self.pause(Duration::from_millis(50)).await;
        }
    }

    /// Creates a channel with one log.
    async fn create_with(&self, name: &str, settings: &[(Setting, &str)]) {
        let broker = self.broker(0);
        let segment_bytes = Some(self.settings.segment_bytes);
        let new =
            protocol::NewChannel { name: name.to_owned(), partitions: 1, replicas: None, segment_bytes };
        self.retried(async || {
            let settings = broker
                .channels()
                .new_settings(settings.iter().map(|(key, value)| (key.name(), *value)), None)?;
            broker
                .channels()
                .create_channels(vec![new.clone()], ChannelStart::Continue, &settings)
                .await?
                .remove(0)
        })
        .await;
    }

    /// The same, and waits for its preferred leader.
    pub(crate) async fn channel_with(&self, name: &str, settings: &[(Setting, &str)]) -> PlacedLog {
        self.create_with(name, settings).await;
        let (log, group) = self.node(0).catalogue().channel(name).unwrap().logs().next().unwrap();
        self.wait("the preferred node leads", |cluster| {
            let preferred = tidelog_node::placement::preferred_leaders(&cluster.node(0).catalogue())[&group];
            cluster
                .handles()
                .iter()
                .all(|node| node.leader(group) == Some(preferred) && node.reader(log).is_some())
        })
        .await;
        (group, log)
    }

    async fn ask_queues(&self, request: QueueRequest) {
        self.retried(async || self.broker(0).call(Request::Queues(request.clone()), Bytes::new()).await)
            .await;
    }

    /// Subscribes the group to a channel. Its dead letters go to [`LETTERS`].
    pub(crate) async fn subscribe(&self, channel: &str) {
        let set = vec![(TARGET.to_owned(), LETTERS.to_owned())];
        self.ask_queues(QueueRequest::Configure {
            group: GROUP.to_owned(),
            set,
            reset: Vec::new(),
            only_new: false,
        })
        .await;

        let group = GROUP.to_owned();
        let channel = channel.to_owned();
        self.ask_queues(QueueRequest::Subscribe { group, channel, starts: Vec::new(), tenant: None }).await;
    }

    /// Appends one job, and returns its record with offset 0.
    pub(crate) async fn add_job(
        &self,
        (group, log): PlacedLog,
        value: &[u8],
        header: (&str, &str),
    ) -> Record {
        let limits = BuilderLimits { batch_bytes_max: 16 << 20, ..BuilderLimits::default() };
        let mut builder = BatchBuilder::new(Codec::None, limits);
        let append_time = self.node(0).append_time();
        let headers = [(header.0.as_bytes(), Some(header.1.as_bytes()))];
        assert_eq!(builder.push(TimestampMs(7), Some(b"key"), Some(value), &headers), Ok(PushOutcome::Taken));
        let batch = builder.build(None).unwrap().into_bytes();
        let append = Command::Append { log, append_time, batch: batch.clone() };
        self.done(group, append, |outcome| matches!(outcome, Outcome::Appended { .. })).await;
        only_record(&batch)
    }

    fn leading_broker(&self, group: GroupId) -> Result<Arc<Broker>, String> {
        let leader = self.node(0).leader(group).ok_or("no leader")?;
        Ok(self.broker(usize::try_from(leader.get()).unwrap()))
    }

    /// Takes the next job. Returns the token of its lock, and its record.
    pub(crate) async fn take_job(&self, (group, log): PlacedLog) -> (u64, Record) {
        let request = TakeRequest {
            group: GROUP.to_owned(),
            generation: log.generation,
            records_max: 1,
            bytes_max: 1 << 20,
            wait_ms: 100,
            acknowledgements: Vec::new(),
        };
        self.retried(async || {
            let taken =
                self.leading_broker(group)?.queues().take_native(&request, &mut UnlimitedBudget).await;
            let (taken, batches) = taken.map_err(|error| error.to_string())?;
            Ok::<_, String>((taken.holder, only_record(batches.first().ok_or("no job")?)))
        })
        .await
    }

    pub(crate) async fn acknowledge(&self, log: LogId, (holder, job): &(u64, Record), kind: AcknowledgeType) {
        let ranges = vec![Acknowledgement { first: job.offset, last: job.offset, kind }];
        let records = Acknowledgements { log, holder: *holder, ranges };
        self.ask_queues(QueueRequest::Acknowledge { group: GROUP.to_owned(), records, report: None }).await;
    }

    /// Waits until the first record of a log has its letter. Returns whether that has the whole record.
    async fn wait_for_letter(&self, (group, log): PlacedLog) -> bool {
        let dead = |cluster: &Self| {
            cluster.node(0).readers().queues(group)?.read(|queues| {
                let (_, queue) = queues.all().iter().find(|(key, _)| key.log == log)?;
                queue.dead_letters.get(&Offset(0)).copied().filter(|dead| dead.letter.is_some())
            })
        };
        self.wait("the letter is written", |cluster| dead(cluster).is_some()).await;
        dead(self).unwrap().has_copy
    }

    fn for_full_disks() -> Self {
        let mut cluster = Self::for_queues();
        cluster.settings.reserve_bytes = 8 << 20;
        cluster.settings.checkpoint_bytes = 50_000;
        cluster
    }

    fn full_disks(&self) -> usize {
        (0..NODES).filter(|node| self.node(0).is_disk_full(NodeId(*node))).count()
    }

    /// Fills the disks with accepted jobs behind a first one of `bytes`. Returns that one, which is still locked.
    async fn fill_disks_behind_job(&self, bytes: usize) -> (PlacedLog, (u64, Record)) {
        let (jobs, mut locked) = self.fill_disks_behind_jobs(1, bytes).await;
        (jobs, locked.remove(0))
    }

    /// The same with `count` first jobs.
    async fn fill_disks_behind_jobs(&self, count: usize, bytes: usize) -> (PlacedLog, Vec<(u64, Record)>) {
        const LATER_JOBS: usize = 39;
        let jobs @ (_, log) = self.channel_with("jobs", &[FINISHED]).await;
        self.channel_with(LETTERS, &[]).await;
        self.subscribe("jobs").await;
        for _ in 0..count {
            self.add_job(jobs, &vec![1; bytes], ("kind", "backlog")).await;
        }

        for _ in 0..LATER_JOBS {
            self.add_job(jobs, &vec![1; 100_000], ("kind", "backlog")).await;
        }

        let mut locked = Vec::new();
        for _ in 0..count {
            locked.push(self.take_job(jobs).await);
        }

        for _ in 0..LATER_JOBS {
            self.acknowledge(log, &self.take_job(jobs).await, AcknowledgeType::Accept).await;
        }

        // The raft logs must have given back their space, so that only retention can free any.
        self.throughout(Duration::from_secs(10), "the disks have space", |cluster| cluster.full_disks() == 0)
            .await;

        // A node also refuses appends below an eighth of its reserve.
        let limit = self.settings.free_bytes_min.max(self.settings.reserve_bytes / 8);
        self.nodes.iter().for_each(|node| node.disk.set_free_bytes(limit - (limit / 4).min(150_000)));
        self.wait("all disks are full", |cluster| cluster.full_disks() == 3).await;
        self.throughout(Duration::from_secs(5), "the first job holds the log", |cluster| {
            cluster.full_disks() == 3
        })
        .await;
        (jobs, locked)
    }
}

fn only_record(batch: &Bytes) -> Record {
    Records::of(AnyBatch::parse(batch.clone(), BatchLimits::CAP).unwrap()).unwrap().next().unwrap().unwrap()
}

/// Regression: the letter of a rejected job waited for disk space, and `retention.finished` waited for that letter. All
/// channels refused records until an operator acted. Later, that still happened above a quarter of the space beside the reserve.
#[test]
fn a_rejected_job_does_not_keep_the_disks_full() {
    Cluster::for_full_disks().play(async |cluster| {
        cluster.begin().await;
        let (jobs @ (_, log), first) = cluster.fill_disks_behind_job(300_000).await;

        cluster.acknowledge(log, &first, AcknowledgeType::Reject).await;
        assert!(cluster.wait_for_letter(jobs).await, "the letter has the whole job");
        cluster.wait("retention frees the disks", |cluster| cluster.full_disks() == 0).await;
        assert!(cluster.node(0).log_start(log) > Some(Offset(0)));
        cluster.retried(async || cluster.broker(0).call(Request::Produce { log }, batch(1)).await).await;
    });
}

/// Regression: full disks refused the letter of a large job. No finding said that this job kept them full, and the next step was
/// only to remove the cause.
#[test]
fn the_verdict_names_a_large_rejected_job_that_keeps_the_disks_full_and_its_step_frees_them() {
    Cluster::for_full_disks().play(async |cluster| {
        cluster.begin().await;
        let ((_, log), first) = cluster.fill_disks_behind_job(3_500_000).await;
        cluster.acknowledge(log, &first, AcknowledgeType::Reject).await;

        let findings = cluster.retried(async || {
            let health = cluster.broker(0).monitoring().health().await.map_err(|error| error.to_string())?;
            let of = |kind| health.findings.iter().find(|found| found.kind == kind).cloned();
            of(FindingKind::DiskFilling)
                .zip(of(FindingKind::QueueStuck))
                .ok_or_else(|| format!("{:?}", health.findings))
        });

        let (disk, stuck) = findings.await;
        assert!(disk.evidence.iter().any(|line| line.contains("share group `workers`")), "{disk:?}");
        assert!(
            matches!(&stuck.next, NextStep::Person { task } if task.contains("`tidelog group discard`")),
            "{stuck:?}"
        );

        let offsets = vec![Offset(0)];
        let action = DeadLetterAction::Discard;
        cluster.ask_queues(QueueRequest::Settle { group: GROUP.to_owned(), log, offsets, action }).await;
        cluster.wait("retention frees the disks", |cluster| cluster.full_disks() == 0).await;
    });
}

/// Regression: another program took the last byte of each disk. The raft logs then waited for space, although the nodes still
/// held their reserves. With the reserves, the locks of a worker would have used up the space that a trim needs.
#[test]
fn a_worker_on_disks_without_a_free_byte_goes_on_and_leaves_space_for_a_trim() {
    let mut cluster = Cluster::for_queues();
    // A checkpoint would release the reserve, too.
    cluster.settings.reserve_bytes = 256 << 10;
    cluster.settings.checkpoint_bytes = 1 << 30;
    cluster.play(async |cluster| {
        cluster.begin().await;
        let jobs @ (group, log) = cluster.channel_with("jobs", &[]).await;
        cluster.channel_with(LETTERS, &[]).await;
        cluster.subscribe("jobs").await;
        cluster.add_job(jobs, b"long", ("kind", "long")).await;

        let (holder, job) = cluster.take_job(jobs).await;
        let ranges =
            vec![Acknowledgement { first: job.offset, last: job.offset, kind: AcknowledgeType::Renew }];
        let records = Acknowledgements { log, holder, ranges };
        let renew = QueueRequest::Acknowledge { group: GROUP.to_owned(), records, report: None };

        cluster.pause(Duration::from_secs(10)).await;

        cluster.nodes.iter().for_each(|node| node.disk.set_free_bytes(0));
        let mut renewals = 0;
        let refusal = loop {
            match cluster.broker(0).call(Request::Queues(renew.clone()), Bytes::new()).await {
                Ok(_) => renewals += 1,
                Err(error) => break error,
            }
            assert!(renewals < 100_000, "the reserves never run low");
            cluster.pause(Duration::from_millis(10)).await;
        };

        assert!(renewals > 100 && refusal.code == protocol::ErrorCode::DiskFull, "{renewals}: {refusal}");
        let trim = Command::Log { log, command: LogCommand::SetLogStart { start: Offset(1) } };
        cluster.done(group, trim, |outcome| *outcome == Outcome::LogStartSet { start: Offset(1) }).await;
    });
}

/// Regression: the letter of a large job had no value. Then `retention.finished` removed the only copy of the job.
#[test]
fn a_large_job_is_retried_from_its_letter_at_another_leader() {
    Cluster::with_two_leaders().play(async |cluster| {
        for number in 0..NODES {
            cluster.start(number).await;
        }

        let jobs @ (group, log) = cluster.channel_with("jobs", &[FINISHED]).await;
        let (of_letters, _) = cluster.channel_with(LETTERS, &[]).await;
        cluster.subscribe("jobs").await;
        let value: Vec<u8> = (0..1_250_000_u32).flat_map(u32::to_le_bytes).collect();
        let original = cluster.add_job(jobs, &value, ("kind", "large")).await;

        cluster.wait_for_two_leaders([group, of_letters]).await;
        cluster.acknowledge(log, &cluster.take_job(jobs).await, AcknowledgeType::Reject).await;
        assert!(cluster.wait_for_letter(jobs).await, "the letter has the whole job");
        let trim = Command::Log { log, command: LogCommand::SetLogStart { start: Offset(1) } };
        cluster.done(group, trim, |outcome| *outcome == Outcome::LogStartSet { start: Offset(1) }).await;

        let offsets = vec![Offset(0)];
        let action = DeadLetterAction::Retry;
        cluster.ask_queues(QueueRequest::Settle { group: GROUP.to_owned(), log, offsets, action }).await;
        let (_, retried) = cluster.take_job(jobs).await;
        assert!(retried == original, "the job has changed: {:?}", retried.headers);
        assert_ne!(cluster.node(0).leader(group), cluster.node(0).leader(of_letters));
    });
}

impl Cluster {
    /// Begins with a channel of jobs and one for their letters. The first two jobs are dead letters, and the third one is
    /// accepted. Each has a segment of its own.
    async fn begin_with_dead_letters(&mut self, settings: &[(Setting, &str)]) -> [PlacedLog; 2] {
        self.begin().await;
        let places @ [jobs, _] =
            [self.channel_with("jobs", settings).await, self.channel_with(LETTERS, settings).await];
        self.subscribe("jobs").await;
        for (kind, letters) in
            [(AcknowledgeType::Reject, 1), (AcknowledgeType::Reject, 2), (AcknowledgeType::Accept, 2)]
        {
            self.add_job(jobs, &vec![1; 300_000], ("kind", "any")).await;
            self.acknowledge(jobs.1, &self.take_job(jobs).await, kind).await;
            self.wait("the letters are written", |cluster| cluster.counts_of(jobs).0 == letters).await;
        }
        places
    }

    /// The dead letters of the only queue of a log, and its removed jobs.
    fn counts_of(&self, (group, log): PlacedLog) -> (usize, u64) {
        self.node(0).readers().queues(group).unwrap().read(|queues| {
            let found = queues.all().iter().find(|(key, _)| key.log == log);
            found.map_or((0, 0), |(_, queue)| (queue.dead_letters.len(), queue.progress.removed))
        })
    }

    async fn discard_both(&self, log: LogId) {
        let offsets = vec![Offset(0), Offset(1)];
        let action = DeadLetterAction::Discard;
        self.ask_queues(QueueRequest::Settle { group: GROUP.to_owned(), log, offsets, action }).await;
    }
}

/// Regression: jobs died, and their letters had no copy. Then somebody set `retention.finished`, which removed the records.
#[test]
fn retention_of_finished_records_keeps_dead_letters_without_a_copy_and_the_verdict_says_so() {
    Cluster::for_full_disks().play(async |cluster| {
        let [(_, log), _] = cluster.begin_with_dead_letters(&[]).await;
        let change = [(FINISHED.0.name().to_owned(), SettingChange::Set("true".to_owned()))].into();
        cluster
            .retried(async || cluster.broker(0).channels().change_settings("jobs", &change, false).await)
            .await;
        let is_whole = |cluster: &Cluster| cluster.node(0).log_start(log) == Some(Offset(0));
        cluster.throughout(Duration::from_secs(30), "the log keeps the only copies", is_whole).await;

        cluster.nodes.iter().for_each(|node| node.disk.set_free_bytes(900_000));
        let named = cluster.retried(async || {
            let health = cluster.broker(0).monitoring().health().await.map_err(|error| error.to_string())?;
            let disks = health.findings.iter().filter(|found| found.kind == FindingKind::DiskFilling);
            let is_named =
                disks.flat_map(|found| &found.evidence).any(|line| line.contains("`workers` lack a copy"));
            is_named.then_some(()).ok_or_else(|| format!("{:?}", health.findings))
        });

        named.await;
        cluster.discard_both(log).await;
        cluster.wait("retention goes on", |cluster| !is_whole(cluster)).await;
    });
}

/// Regression: the dead-letter channel had `retention.finished`, and another group accepted its letters. That removed the only
/// copies of dead jobs. So did a change of the dead-letter channel while retried jobs still needed their letters.
#[test]
fn retention_of_finished_records_spares_a_dead_letter_channel() {
    Cluster::for_queues().play(async |cluster| {
        let [jobs @ (_, log), (_, letters)] = cluster.begin_with_dead_letters(&[FINISHED]).await;
        let group = "alerts".to_owned();
        let channel = LETTERS.to_owned();
        let starts = vec![(letters, Offset(2))];
        cluster.ask_queues(QueueRequest::Subscribe { group, channel, starts, tenant: None }).await;
        let is_whole = |cluster: &Cluster| cluster.node(0).log_start(letters) == Some(Offset(0));
        cluster.throughout(Duration::from_secs(30), "the letters stay", is_whole).await;

        let group = GROUP.to_owned();
        let reset = vec![TARGET.to_owned()];
        let leave = QueueRequest::Configure { group, set: Vec::new(), reset, only_new: false };
        let check_refused = async || {
            let refusal =
                cluster.broker(0).call(Request::Queues(leave.clone()), Bytes::new()).await.unwrap_err();
            assert!(refusal.to_string().contains("may have the only copies"), "{refusal}");
        };

        check_refused().await;
        let offsets = vec![Offset(0), Offset(1)];
        let action = DeadLetterAction::Retry;
        cluster.ask_queues(QueueRequest::Settle { group: GROUP.to_owned(), log, offsets, action }).await;
        for _ in 0..2 {
            check_refused().await;
            let job = cluster.take_job(jobs).await;
            check_refused().await;
            cluster.acknowledge(log, &job, AcknowledgeType::Accept).await;
        }

        cluster.ask_queues(leave).await;
        cluster.wait("retention goes on", |cluster| !is_whole(cluster)).await;
    });
}

/// Regression: a trim of the dead-letter channel removed the only copy of a job. It stayed a dead letter until a retry.
#[test]
fn a_dead_letter_counts_as_removed_once_its_letter_is_trimmed_but_not_with_a_deleted_channel() {
    Cluster::with_two_leaders().play(async |cluster| {
        let [jobs, (group, log)] = cluster.begin_with_dead_letters(&[FINISHED]).await;
        cluster
            .wait("only the letters have the jobs", |cluster| {
                cluster.node(0).log_start(jobs.1) >= Some(Offset(2))
            })
            .await;

        let trim = Command::Log { log, command: LogCommand::SetLogStart { start: Offset(1) } };
        cluster.done(group, trim, |outcome| *outcome == Outcome::LogStartSet { start: Offset(1) }).await;
        cluster.wait("the first job counts", |cluster| cluster.counts_of(jobs) == (1, 1)).await;

        let delete = Command::Meta(MetaCommand::DeleteChannels(vec![log.generation]));
        cluster.done(GroupId::META, delete, |outcome| matches!(outcome, Outcome::ChannelsDeleted(_))).await;
        cluster
            .throughout(Duration::from_secs(30), "a restore may return the letter", |cluster| {
                cluster.counts_of(jobs) == (1, 1)
            })
            .await;
    });
}

/// Regression: `delete.unused.ms` deleted a channel with a job that was not due yet.
#[test]
fn channels_with_a_delayed_job_or_a_dead_letter_are_not_unused() {
    for defect in [None, Some(Defect::DeleteUnusedJobs)] {
        play(defect);
        Cluster::for_queues().play(async |cluster| {
            cluster.begin().await;
            let delayed = cluster.channel_with("delayed", &[UNUSED, (Setting::DeliveryDelay, "true")]).await;
            let failed = cluster.channel_with("failed", &[UNUSED]).await;
            cluster.channel_with(LETTERS, &[UNUSED]).await;
            cluster.subscribe("delayed").await;
            cluster.subscribe("failed").await;

            let due = cluster.node(0).append_time().get() + 3_600_000;
            cluster.add_job(delayed, b"later", (DELIVER_AT, &due.to_string())).await;
            cluster.add_job(failed, b"bad", ("kind", "bad")).await;
            cluster.acknowledge(failed.1, &cluster.take_job(failed).await, AcknowledgeType::Reject).await;
            cluster.wait_for_letter(failed).await;

            // It has a queue too, but no job.
            cluster.channel_with("idle", &[UNUSED]).await;
            cluster.subscribe("idle").await;

            // From now on, only the letter keeps its channel.
            let group = GROUP.to_owned();
            let reset = vec![TARGET.to_owned()];
            cluster
                .ask_queues(QueueRequest::Configure { group, set: Vec::new(), reset, only_new: false })
                .await;

            let exists = |name: &str| cluster.node(0).catalogue().channel(name).is_some();
            cluster
                .throughout(Duration::from_secs(295), "the limit is not reached", |_| exists("idle"))
                .await;
            cluster.wait("the idle channel is deleted", |_| !exists("idle")).await;

            let is_as_expected =
                |_: &Cluster| ["delayed", "failed", LETTERS].map(exists) == [defect.is_none(); 3];
            cluster.wait("only the defect deletes the others", is_as_expected).await;
            cluster.throughout(Duration::from_secs(30), "they stay", is_as_expected).await;
        });
    }
    play(None);
}

impl Cluster {
    fn with_two_leaders() -> Self {
        let mut cluster = Self::for_queues().with_ordered_messages();
        cluster.settings.data_groups = 2;
        cluster
    }

    /// Waits until two groups have different leaders, which no balancing moves any more.
    async fn wait_for_two_leaders(&self, groups: [GroupId; 2]) {
        let leaders = || groups.map(|group| self.node(0).leader(group));
        let deadline = self.now() + TIMEOUT;
        let mut before = [None; 2];
        while std::mem::replace(&mut before, leaders()) != before || before[0] == before[1] {
            assert!(self.now() < deadline, "the groups {groups:?} have the leaders {before:?}");
            self.pause(Duration::from_secs(10)).await;
        }
    }

    /// Begins with two channels of two jobs each. Returns the sessions of one member at their leaders.
    async fn begin_two_sessions(&mut self, settings: &[(&str, &str)]) -> [Session; 2] {
        self.begin().await;
        let places = [self.channel_with("one", &[]).await, self.channel_with("other", &[]).await];
        let set = settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let group = GROUP.to_owned();
        self.ask_queues(QueueRequest::Configure { group, set, reset: Vec::new(), only_new: false }).await;

        for (name, place) in ["one", "other"].into_iter().zip(places) {
            self.subscribe(name).await;
            self.add_job(place, b"first", ("kind", "any")).await;
            self.add_job(place, b"second", ("kind", "any")).await;
        }

        self.wait_for_two_leaders(places.map(|(group, _)| group)).await;
        let sessions = places.map(|(group, log)| Session::open(self.leading_broker(group).unwrap(), log));
        assert_ne!(sessions[0].broker.node(), sessions[1].broker.node());
        sessions
    }
}

/// Regression: Kafka's Java client merges the answers of all nodes into one poll. So a last attempt came with a bad job of
/// another node, and a good job became a dead letter.
#[test]
fn a_last_attempt_is_alone_among_the_records_of_all_nodes() {
    Cluster::with_two_leaders().play(async |cluster| {
        let [one, other] = cluster.begin_two_sessions(&[(ATTEMPTS, "2")]).await;
        assert_eq!((one.take().await, other.take().await), (Some(0), Some(0)));
        one.acknowledge(0, RELEASE).await;

        assert_eq!(one.take().await, None, "the member holds a job of the other node");
        // Each job takes longer than a reservation lasts.
        cluster.pause(Duration::from_secs(10)).await;
        other.acknowledge(0, AcknowledgeType::Accept).await;
        assert_eq!(other.take().await, None, "the last attempt would never find the member free");
        assert_eq!(one.take().await, Some(0));

        cluster.pause(Duration::from_secs(10)).await;
        assert_eq!(other.take().await, None, "the member holds a last attempt");
        one.acknowledge(0, AcknowledgeType::Accept).await;
        assert_eq!(other.take().await, Some(1));
    });
}

#[test]
fn two_nodes_with_last_attempts_for_one_member_take_turns() {
    Cluster::with_two_leaders().play(async |cluster| {
        let sessions = cluster.begin_two_sessions(&[(ATTEMPTS, "1")]).await;
        let mut order = Vec::new();
        for _ in 0..3 {
            let (place, offset) = match tokio::join!(sessions[0].take(), sessions[1].take()) {
                (Some(offset), None) => (0, offset),
                (None, Some(offset)) => (1, offset),
                both => panic!("{both:?} after {order:?}"),
            };
            sessions[place].acknowledge(offset, AcknowledgeType::Accept).await;
            order.push(place);
        }
        assert!(order == [0, 1, 0] || order == [1, 0, 1], "{order:?}");
    });
}

/// Regression: with an order per key, a lock outlasts a change of the leader. The old leader called its member busy meanwhile.
#[test]
fn a_lock_at_a_former_leader_holds_no_last_attempt_back() {
    Cluster::with_two_leaders().play(async |cluster| {
        let [one, other] = cluster.begin_two_sessions(&[(ATTEMPTS, "2"), ("share.order", "key")]).await;
        assert_eq!((one.take().await, other.take().await), (Some(0), Some(0)));
        let from = other.broker.node();
        let group = other.group(cluster);
        one.acknowledge(0, RELEASE).await;

        cluster.node(from.get()).transfer(group, Some(one.broker.node()), TIMEOUT).await.unwrap();

        assert_eq!(one.take().await, Some(0));
    });
}

/// Regression: a queue that failed again and again reserved the member for each attempt, so the member got nothing elsewhere.
#[test]
fn a_failing_queue_with_a_last_attempt_holds_no_other_one_back() {
    let mut cluster = Cluster::with_two_leaders();
    cluster.settings.reserve_bytes = 256 << 10;
    cluster.play(async |cluster| {
        let [one, other] = cluster.begin_two_sessions(&[(ATTEMPTS, "2")]).await;
        // All disks are full, so no node takes over. Only the first leader uses up its reserve.
        cluster.nodes.iter().for_each(|node| node.disk.set_free_bytes(30_000));
        cluster.wait("all disks are full", |cluster| cluster.full_disks() == 3).await;
        for session in [&one, &other] {
            let here = session.broker.node();
            let group = session.group(cluster);
            cluster.retried(async || match cluster.node(0).leader(group).ok_or(None)? {
                leader if leader == here => Ok(()),
                leader => Err(cluster.node(leader.get()).transfer(group, Some(here), TIMEOUT).await.err()),
            }).await;
        }

        assert_eq!(cluster.retried(async || one.try_take().await).await, Some(0));
        let disk = &cluster.nodes[usize::try_from(one.broker.node().get()).unwrap()].disk;
        disk.set_free_bytes(0);
        one.acknowledge(0, RELEASE).await;
        disk.set_free_bytes(30_000);
        cluster.pause(Duration::from_secs(3)).await;

        let fetching = async {
            one.try_take().await.unwrap_err();
            loop {
                // While the queue pauses after its failure, a fetch ends without records.
                assert!(!matches!(one.try_take().await, Ok(Some(_))));
                cluster.pause(Duration::from_micros(10)).await;
            }
        };

        tokio::select! {
            biased;
            () = fetching => {}
            taken = async { cluster.pause(Duration::from_millis(100)).await; other.take().await } => assert_eq!(taken, Some(0)),
        }
    });
}

/// The session of one Kafka member at the leader of a log.
struct Session {
    broker: Arc<Broker>,
    log: LogId,
    worker: Worker,
}

impl Session {
    fn open(broker: Arc<Broker>, log: LogId) -> Self {
        let worker = broker.queues().session(GROUP, "member").unwrap();
        Self { broker, log, worker }
    }

    fn group(&self, cluster: &Cluster) -> GroupId {
        cluster.node(0).catalogue().channel_of(self.log.generation).unwrap().groups[0]
    }

    /// The offset of the next record.
    async fn take(&self) -> Option<u64> {
        self.try_take().await.unwrap()
    }

    async fn try_take(&self) -> Result<Option<u64>, BrokerError> {
        let queues = self.broker.queues();
        let wait = Duration::from_secs(30);
        let limits = TakeLimits { records_max: 1, bytes_max: 1 << 20, wait, asks_in_turn: false };
        let taken = queues
            .take(GROUP, &self.worker, &[self.log], limits, queues.pending(), &mut UnlimitedBudget)
            .await;
        taken?.logs.pop().map(|(_, acquired)| Ok(acquired?.ranges[0].first.get())).transpose()
    }

    pub(crate) async fn acknowledge(&self, offset: u64, kind: AcknowledgeType) {
        let ranges = vec![Acknowledgement { first: Offset(offset), last: Offset(offset), kind }];
        self.broker.queues().acknowledge(GROUP, &self.worker, self.log, ranges, None).await.unwrap();
    }
}

/// Regression: no job of a group had failed for some time, so `delete.unused.ms` deleted its dead-letter channel. The next failed
/// job stayed dead.
#[test]
fn the_empty_dead_letter_channel_of_a_queue_is_not_unused() {
    Cluster::for_queues().play(async |cluster| {
        cluster.begin().await;
        cluster.channel_with("jobs", &[]).await;
        cluster.channel_with(LETTERS, &[UNUSED]).await;
        cluster.subscribe("jobs").await;
        cluster.channel_with("idle", &[UNUSED]).await;

        let exists = |name: &str| cluster.node(0).catalogue().channel(name).is_some();
        cluster.throughout(Duration::from_secs(295), "the limit is not reached", |_| exists("idle")).await;
        cluster.wait("the idle channel is deleted", |_| !exists("idle")).await;
        cluster
            .throughout(Duration::from_secs(30), "the dead-letter channel stays", |_| exists(LETTERS))
            .await;
    });
}
