//! Each lock and each acknowledgement must be durable, but a raft entry for each would be too slow. So the
//! leader of a log runs one task for each queue, which decides many requests in one *round*.
//!
//! Each round:
//! 1. checks that this node leads, and that its *pending state* (its working copy of the queue) equals the
//!    stored queue;
//! 2. decides all waiting *jobs* (the messages of requests and timers): first the ends of locks, then new
//!    locks;
//! 3. proposes the difference as one entry, and answers once that entry is applied;
//! 4. starts the work that may take long: searching for delayed records, reading them ahead, writing dead
//!    letters (the notices of records that were given up), reading retried records from their dead letters,
//!    and checking the records that a filter has [`skipped`]. The results arrive as jobs again
//!    (`background`).
//!
//! One entry at a time is enough, because the jobs that arrive meanwhile share the next entry. The next round
//! also waits briefly for the workers that this round has answered, so that their next requests share one
//! entry too.
//!
//! A round with an acknowledgement always writes an entry, even if it refuses the acknowledgement. Only a
//! commit proves that the pending state was current.
//!
//! The task ends when its queue needs no timer and has had no job for a while, or when this node no longer
//! leads. If a split moves the log to a new raft group, the task continues there, as a new leader would.

mod background;
pub(super) mod skipped;

use std::sync::Arc;
use std::time::Duration;

use tidelog_consensus::core::{ProposeError, Role};
use tidelog_engine::seeded;
use tidelog_messages::protocol::{AcknowledgeType, Acknowledgement, EventKind, SettleResult, StuckCause};
use tidelog_node::runtime::NodeHandle;
use tidelog_state::channels::Channel;
use tidelog_state::cluster::events::quoted;
use tidelog_state::command::Command;
use tidelog_state::outcome::{Outcome, Refusal};
use tidelog_state::queues::{Holder, Queue, QueueCommand, QueueKey, QueueRefusal, SharedQueues};
use tidelog_wire::ids::{GroupId, Offset, Term, TimestampMs};
use tokio::sync::{mpsc, oneshot, watch};

use super::ahead::ReadAheadCache;
use super::jobs::{AcknowledgeJob, Answers, Job, SettleJob};
use super::letters::copies::Copies;
use super::packing::{AcquiredRecords, LockRequest, OtherWork, RecordPacker};
use super::pages::{Access, Pages, RecordLookup};
use super::pending_state::{ClockReadings, PendingState, Removals, Source};
use super::requests::tenant_of;
use super::settings::ShareSettings;
use super::space::Space;
use super::table::TaskHandle;
use super::{WorkQueues, WorkQueuesState};
use crate::effects::{Deadline, Effects};
use crate::error::{BrokerError, not_ready};
use crate::place;
use crate::records::committed::visible_to;

/// Most jobs that wait for one queue, and most jobs of one round.
const JOBS_MAX: usize = 4096;
/// Longest time between two rounds. It is also the pause after a failed search or dead letter.
const TICK: Duration = Duration::from_secs(1);
/// The longest wait of a round for more requests.
const GATHER_MAX: Duration = Duration::from_millis(5);
/// The pause after a round that failed, unless a job arrives.
const PAUSE: Duration = Duration::from_millis(100);
/// A task without a job and without a timer ends after this time.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// Each queue may cache so many delayed records, however many queues have some.
const CACHED_MIN: usize = 4;

impl WorkQueues<'_> {
    /// Passes a job to the task of a queue, which is started if necessary. The caller has checked the permission.
    pub(super) fn send_job(self, key: QueueKey, group: GroupId, job: Job) {
        let mut running = self.shared.table.running.lock();
        let task = running.entry(key).or_insert_with(|| {
            let (inbox, jobs) = mpsc::channel(JOBS_MAX);
            let task = Task { shared: Arc::clone(self.shared), key, group, inbox: inbox.clone() };
            self.context.spawn_watched("work queue", task.run(jobs));
            TaskHandle { inbox, last_error: None, unclaimed: None }
        });
        if let Err(refused) = task.inbox.try_send(job) {
            refused.into_inner().fail(&not_ready!("the busy queue of {:#}", key.log));
        }
    }

    pub(super) fn queue_clocks(self, handle: &NodeHandle) -> ClockReadings {
        ClockReadings {
            clock: self.context.effects().now(),
            agreed: handle.cluster_time(),
            wall: handle.append_time(),
        }
    }
}

/// The term in which this node leads `group` and has applied all earlier entries.
pub(super) fn serving_term(handle: &NodeHandle, group: GroupId) -> Result<Term, BrokerError> {
    match handle.status(group).filter(|status| status.role == Role::Leader) {
        Some(status) if status.serves => Ok(status.term),
        Some(_) => Err(ProposeError::NotReady { group }.into()),
        None => Err(ProposeError::not_leader(group, handle.leader(group)).into()),
    }
}

/// The jobs for which the next round waits, at most as long as the last round took. Workers that acknowledge and
/// take in one request soon return. Without the wait they would form two cohorts, and each cohort would wait for
/// the commit of the other.
struct ExpectedJobs {
    jobs: usize,
    until: Deadline,
}

impl ExpectedJobs {
    /// Call it at the end of the round that started at `begun`.
    fn after_round(effects: &Effects, begun: Duration, jobs: usize) -> Self {
        let took = effects.now().saturating_sub(begun);
        Self { jobs, until: effects.after(took.min(GATHER_MAX)) }
    }

    /// Adds to `jobs` until there are enough, or the time is over.
    async fn gather(&self, effects: &Effects, inbox: &mut mpsc::Receiver<Job>, jobs: &mut Vec<Job>) {
        while jobs.len() < self.jobs.min(JOBS_MAX) && !effects.has_passed(self.until) {
            let space = JOBS_MAX - jobs.len();
            effects.by(self.until, inbox.recv_many(jobs, space)).await;
        }
    }
}

#[derive(Clone)]
struct Task {
    shared: Arc<WorkQueuesState>,
    key: QueueKey,
    group: GroupId,
    inbox: mpsc::Sender<Job>,
}

/// A pending state, with what the task knows beside it.
struct QueueLeader {
    task: Task,
    /// Tells the results of its own searches and letters from those of earlier pending states.
    number: u64,
    term: Term,
    share_group: String,
    state: PendingState,
    pages: Pages,
    ahead: ReadAheadCache,
    /// Dropping it ends the pending state's searches, reads and letters.
    alive: watch::Sender<()>,
    /// The number of its delayed records, as the table knows it.
    delayed: u64,
    /// When a worker last asked for records.
    asked_at: Duration,
    /// The offset at which the queue has met a record to deliver, while it passed delayed or skipped ones.
    passed_to: Option<Offset>,
    copies: Copies,
    checks: skipped::Checks,
    /// The number of this round.
    round: u64,
    /// The round that has begun the running step for dead letters.
    letters_round: Option<u64>,
    /// The end of the dead records that the last such step could choose from.
    letters_next: Offset,
    removes_finished: bool,
    read_error: Option<String>,
    letter_error: Option<String>,
}

impl Task {
    async fn run(mut self, mut inbox: mpsc::Receiver<Job>) {
        let effects = self.shared.own.effects();
        let mut stopped = self.shared.own.stopped();
        let mut leader = None::<QueueLeader>;
        let mut loads = 0;
        let mut jobs = Vec::new();
        let mut next = effects.after(TICK);
        let mut idle_at = effects.after(IDLE_MAX);
        let mut awaited = ExpectedJobs { jobs: 0, until: next };

        loop {
            tokio::select! {
                biased;
                () = &mut stopped => break,
                _ = inbox.recv_many(&mut jobs, JOBS_MAX) => idle_at = effects.after(IDLE_MAX),
                () = effects.sleep_until(next) => {}
            }
            awaited.gather(effects, &mut inbox, &mut jobs).await;

            let begun = effects.now();
            let looping = jobs.iter().filter(|job| matches!(job, Job::AcknowledgeAndTake(..))).count();
            loads += 1;
            if let Ok(handle) = self.shared.own.attached() {
                self.group = place::group_since(handle, self.group, self.key.log);
            }

            let (result, is_needed) = match self.load(leader.take(), loads).await {
                Ok(mut current) => {
                    let result = Box::pin(current.round(std::mem::take(&mut jobs))).await;
                    let is_needed = current.needs_timer() || !effects.has_passed(idle_at);
                    leader = result.is_ok().then_some(current);
                    (result, is_needed)
                }
                Err(error) => {
                    jobs.drain(..).for_each(|job| job.fail(&error));
                    (Err(error), false)
                }
            };

            awaited = ExpectedJobs::after_round(effects, begun, looping + inbox.len());
            let expiry = leader.as_ref().and_then(|leader| leader.state.next_expiry()).map(Deadline);
            next = expiry
                .into_iter()
                .fold(effects.after(if result.is_ok() { TICK } else { PAUSE }), Deadline::min);

            if !is_needed {
                // Under the lock, so that no job arrives in between.
                let mut running = self.shared.table.running.lock();
                if inbox.is_empty() {
                    running.remove(&self.key);
                    return;
                }
            }
        }
        self.shared.table.running.lock().remove(&self.key);
    }

    fn not_ready(&self) -> BrokerError {
        not_ready!("the queue of {:#}", self.key.log)
    }

    fn stored(&self, handle: &NodeHandle) -> Result<SharedQueues, BrokerError> {
        handle.readers().queues(self.group).ok_or_else(|| self.not_ready())
    }

    /// Returns `known` with the current settings, or a new pending state with this `number` if the queue has changed otherwise.
    async fn load(&self, known: Option<QueueLeader>, number: u64) -> Result<QueueLeader, BrokerError> {
        let Self { key, group, .. } = self;
        let queues = self.shared.own();
        let handle = queues.context.open()?;
        let term = serving_term(handle, *group)?;
        let tenant = tenant_of(&handle.catalogue(), *key);
        let (revision, space) = self.stored(handle)?.read(|queues| {
            let stored = queues.all().get(key);
            (
                stored.map(|queue| queue.revision),
                Space::of(stored, tenant, queues, self.shared.own.limits().unfinished_records),
            )
        });

        let known = known
            .filter(|known| known.task.group == *group)
            .filter(|known| known.term == term && known.state.queue.revision == revision.unwrap_or_default());
        // An earlier leader may have deleted the queue, and a new one would begin at the first record.
        if known.is_none()
            && revision.is_none()
            && !handle.confirm_catalogue(queues.context.limits().request).await
        {
            return Err(self.not_ready());
        }

        let catalogue = handle.catalogue();
        place::group_of(&catalogue, key.log)?;
        // The workers of the source have these jobs, and only the mirror moves the queue.
        place::check_not_mirrored(&catalogue, key.log.generation)?;

        let found = catalogue.share_groups().owner(key.queue).zip(catalogue.channel_of(key.log.generation));
        let ((name, share_group), channel) = found.ok_or_else(|| self.not_ready())?;
        let settings = ShareSettings::of(&share_group.settings);
        let reads_alike = |known: &ShareSettings| {
            (known.isolation, known.orders_by_key) == (settings.isolation, settings.orders_by_key)
        };
        let mut leader = match known.filter(|known| reads_alike(&known.state.settings)) {
            Some(known) => known,
            None => self.begin_leading(handle, channel, name, settings.clone(), term, number)?,
        };

        leader.round = number;
        leader.removes_finished = catalogue.settings(channel).removes_finished();
        leader.passed_to.take_if(|_| leader.state.settings.filter != settings.filter);
        leader.state.settings = settings;
        leader.state.space = space;
        Ok(leader)
    }

    /// Copies the stored queue, or begins one at the first record of its log.
    fn begin_leading(
        &self,
        handle: &NodeHandle,
        channel: &Channel,
        share_group: &str,
        settings: ShareSettings,
        term: Term,
        number: u64,
    ) -> Result<QueueLeader, BrokerError> {
        let key = &self.key;
        let now = self.shared.own().queue_clocks(handle);
        let queue = self.stored(handle)?.read(|queues| queues.all().get(key).cloned());
        place::check_stays(handle, self.group, key.log)?;

        let mut first = channel.first_offset(key.log.partition);
        if seeded!(LaterLogAtEnd) {
            first = handle.reader(key.log).map_or(first, |reader| reader.end());
        }

        let mut queue = queue.unwrap_or_else(|| Queue::at(first, now.wall));
        queue.progress.tenant = tenant_of(&handle.catalogue(), *key);
        let sessions = self.shared.table.sessions.lock();
        let exists = |holder| matches!(holder, Holder::Worker(_)) || sessions.contains(&holder);
        Ok(QueueLeader {
            task: self.clone(),
            number,
            term,
            share_group: share_group.to_owned(),
            pages: Pages::new(key.log, settings.isolation),
            state: PendingState::of(queue, settings, channel.settings.delays(), now, exists),
            ahead: ReadAheadCache::default(),
            alive: watch::Sender::default(),
            delayed: 0,
            asked_at: now.clock,
            passed_to: None,
            copies: Copies::default(),
            checks: skipped::Checks::default(),
            round: number,
            letters_round: None,
            letters_next: Offset::ZERO,
            removes_finished: false,
            read_error: None,
            letter_error: None,
        })
    }

    /// Returns records that nobody waits for any more. If the inbox is full, their locks expire.
    fn hand_back(&self, holder: Holder, acquired: &AcquiredRecords) {
        let kind = AcknowledgeType::Return;
        let all = acquired.ranges.iter().map(|range| Acknowledgement {
            first: range.first,
            last: range.last,
            kind,
        });
        let job = AcknowledgeJob { holder, ranges: all.collect(), report: None, to: oneshot::channel().0 };
        drop(self.inbox.try_send(Job::Acknowledge(job)));
    }
}

impl Drop for QueueLeader {
    fn drop(&mut self) {
        self.task.shared.table.share_cache(0, self.delayed, 0);
    }
}

impl QueueLeader {
    fn needs_timer(&self) -> bool {
        let counts = self.state.queue.counts();
        counts.locked + counts.dead > 0
            || !self.state.queue.spans.is_empty()
            || self.state.delays.is_searching()
    }

    fn is_at_limit(&self) -> bool {
        let PendingState { queue, settings, space, .. } = &self.state;
        queue.counts().locked >= settings.locks_max || queue.records().len() >= space.records_max
    }

    /// Decides `jobs`, stores the decisions in one entry, and answers. After an error, the caller must drop the
    /// pending state.
    async fn round(&mut self, jobs: Vec<Job>) -> Result<(), BrokerError> {
        debug_assert!(jobs.len() <= JOBS_MAX, "a round has a limited number of jobs");

        let shared = Arc::clone(&self.task.shared);
        let queues = shared.own();
        let handle = queues.context.attached()?;
        let table = &queues.shared.table;
        let now = queues.queue_clocks(handle);
        let was_at_limit = self.is_at_limit();
        let mut answers = Answers::default();
        let delayed = self.state.queue.delayed();
        let before = std::mem::replace(&mut self.delayed, delayed);

        self.state.delays.capacity =
            table.share_cache(queues.context.limits().delayed_cached, before, delayed).max(CACHED_MIN);
        let was_searching = self.state.delays.is_searching();
        // No step for letters could be stored then. So name the error here, which also allows a discard.
        let is_exhausted = handle.is_exhausted(self.task.group);
        if is_exhausted {
            let has_dead = self.state.queue.counts().dead > 0;
            self.letter_error = has_dead.then(|| "the disks are too full for any dead letter".to_owned());
        }

        let confirmations = jobs.iter().filter(|job| job.needs_confirmation()).count();
        let was_balanced = cfg!(debug_assertions) && self.state.queue.is_balanced();
        Box::pin(self.decide_all(jobs, handle, now, &mut answers)).await;
        debug_assert!(
            !was_balanced || self.state.queue.is_balanced(),
            "no decision lets a record vanish from a queue, or counts it twice"
        );

        self.pages.end_round(&table.pages);
        if now.clock >= self.asked_at.saturating_add(TICK) {
            self.pages = Pages::new(self.task.key.log, self.state.settings.isolation);
        }
        if seeded!(ConfirmBeforeCommit) || seeded!(DeliverBeforeCommit) {
            answer_early(&mut answers);
        }

        let must_write = !answers.done.is_empty() || !answers.settled.is_empty();
        let (stored, wake) = match self.store(handle, must_write, now).await {
            Ok(wake) => (Ok(()), wake),
            Err(error) => (Err(error), TimestampMs::ZERO),
        };
        debug_assert_eq!(
            answers.done.len(),
            confirmations,
            "each confirmation waits for the entry of its round"
        );
        debug_assert!(
            stored.is_err() || self.state.is_stored(),
            "workers get their answers only after all decisions of the round are applied"
        );
        answers
            .send(&stored)
            .into_iter()
            .for_each(|(holder, acquired)| self.task.hand_back(holder, &acquired));
        stored?;
        self.state.extend_new_locks(now, queues.queue_clocks(handle));

        let has_searched = was_searching && !self.state.delays.is_searching();
        if self.state.queue.progress.wake < wake || was_at_limit && !self.is_at_limit() || has_searched {
            table.wake(&self.share_group);
        }

        self.begin_search(now);
        self.begin_read_ahead(now);
        if !is_exhausted {
            self.begin_letters(handle);
        }

        self.begin_copies(now);
        self.begin_check(handle, now);
        let of_letters = self.letter_error.clone().map(|text| (StuckCause::DeadLetters, text));
        let of_reads = self.read_error.as_ref().or(self.checks.error.as_ref());
        let last_error = of_letters.or_else(|| Some((StuckCause::Unreadable, of_reads?.clone())));
        table.running.lock().entry(self.task.key).and_modify(|running| {
            running.last_error = last_error;
            running.unclaimed = self.checks.unclaimed;
        });
        Ok(())
    }

    fn removals(&self, handle: &NodeHandle) -> Removals {
        let log = self.task.key.log;
        let removes_finished = self.removes_finished;
        let goal = handle.compaction_goal(log).unwrap_or_default();
        Removals { start: handle.log_start(log).unwrap_or_default(), goal, removes_finished }
    }

    /// Decides the ends of locks, and then new locks.
    async fn decide_all(
        &mut self,
        jobs: Vec<Job>,
        handle: &NodeHandle,
        now: ClockReadings,
        answers: &mut Answers,
    ) {
        let mut asks = Vec::with_capacity(jobs.len());
        self.state.follow_log(self.removals(handle));
        for job in jobs {
            if matches!(job, Job::Take(..) | Job::Look { .. }) {
                asks.push(job);
            } else if let Job::AcknowledgeAndTake(first, ask, to) = job {
                asks.push(Job::Take(ask, to));
                self.decide(Job::Acknowledge(first), now, answers).await;
            } else {
                self.decide(job, now, answers).await;
            }
        }

        self.state.expire(now);
        self.state.delays.prune(&mut self.state.queue, self.state.removals.start);
        for job in asks {
            self.decide(job, now, answers).await;
        }
    }

    async fn decide(&mut self, job: Job, now: ClockReadings, answers: &mut Answers) {
        match job {
            Job::Take(_, to) if to.is_closed() => {}
            Job::Take(ask, to) => {
                self.asked_at = now.clock;
                self.passed_to = None;
                let filtered = self.state.queue.progress.filtered;
                answers.taken.push((ask.holder, self.take(ask, now).await, to));
                // A long stretch of skipped records must not look like a missing worker.
                if self.state.queue.progress.filtered > filtered {
                    self.state.queue.progress.delivered_at = now.wall;
                }
            }
            Job::Acknowledge(job) => answers.done.push((self.acknowledge(&job, now).await, job.to)),
            Job::Settle(job, to) => answers.settled.push((self.settle(job), to)),
            Job::Lost(lost) => self.state.forget_lost(&lost),
            Job::Relink(copies, to) => {
                self.state.relink(&copies);
                answers.done.push((Ok(()), to));
            }
            Job::EndSession(holder, end, to) => {
                self.state.end_session(holder, end, now);
                answers.ended_sessions.push(to);
            }
            Job::Look { moves_on: true } if self.passed_to != Some(self.state.queue.progress.next) => {
                let probe = LockRequest {
                    holder: Holder::Worker(0),
                    records_max: 1,
                    bytes_max: 0,
                    company: OtherWork::OtherLogs,
                };
                let has_met = self.take(probe, now).await.is_ok_and(|acquired| acquired.needs.is_some());
                self.passed_to = has_met.then_some(self.state.queue.progress.next);
            }
            Job::Searched(number, result) if number == self.number => {
                self.read_error =
                    result.as_ref().err().map(|error| format!("cannot read delayed records: {error}"));
                self.state.delays.end_search(result.ok().map(|search| *search));
            }
            Job::ReadAhead(number, pass) if number == self.number => {
                self.ahead.end(*pass, self.state.queue.progress.mark);
            }
            Job::Copied(number, result) if number == self.number => {
                self.read_error =
                    result.as_ref().err().map(|error| format!("cannot read a dead letter: {error}"));
                self.copies.end(result.ok()).into_iter().for_each(|offset| self.state.schedule(offset));
            }
            Job::Checked(number, result) if number == self.number => self.end_check(result, now),
            Job::DeadLettersWritten(round, result) if Some(round) == self.letters_round => {
                self.end_letters(result);
            }
            Job::AcknowledgeAndTake(..)
            | Job::Look { .. }
            | Job::Searched(..)
            | Job::ReadAhead(..)
            | Job::Copied(..)
            | Job::Checked(..)
            | Job::DeadLettersWritten(..) => {}
        }
    }

    /// A record whose letter cannot be written is settled without one.
    fn settle(
        &mut self,
        SettleJob { offsets, action, starts, compacted }: SettleJob,
    ) -> Result<SettleResult, BrokerError> {
        let awaits_letters = self.state.awaits_letters(&offsets);
        if awaits_letters && self.letter_error.is_none() {
            return Err(not_ready!("a record whose dead letter is being written"));
        }

        let settled = self.state.settle(offsets, &compacted, action, |(log, offset)| {
            starts.get(&log).is_none_or(|start| offset >= *start)
        });
        if awaits_letters && settled.is_some() {
            self.letters_round = None;
        }
        settled.ok_or_else(|| not_ready!("space for so many unfinished records"))
    }

    /// Proposes the decisions of this round. Returns the queue's time to wake before them.
    async fn store(
        &mut self,
        handle: &NodeHandle,
        must_write: bool,
        now: ClockReadings,
    ) -> Result<TimestampMs, BrokerError> {
        let Some(change) = self.state.change(must_write, now) else {
            return Ok(self.state.queue.progress.wake);
        };
        let Task { key, group, .. } = &self.task;
        let queues = self.task.shared.own();
        let command = Command::Queues(QueueCommand::Change { key: *key, change: Box::new(change) });
        let revision = match handle.submit(*group, command, queues.context.limits().request).await? {
            Outcome::QueuesChanged { revision } => revision,
            Outcome::Refused(Refusal::Queue { reason: QueueRefusal::Stale | QueueRefusal::Full }) => {
                return Err(self.task.not_ready());
            }
            outcome => {
                if outcome == QueueRefusal::Invalid.into() {
                    let channel = handle.channel_name(key.log);
                    tracing::error!(log = %key.log, channel, group = self.share_group, "{}", QueueRefusal::Invalid);
                }
                return Err(BrokerError::of_outcome(key.log, &outcome));
            }
        };

        let before = self.state.applied(revision);
        let after = self.state.queue.progress;
        let counts = queues.context.counts();
        counts.queue_given_up.inc_by(after.given_up - before.given_up);
        if let records @ 1.. = after.removed.saturating_sub(before.removed) {
            counts.queue_removed.inc_by(records);
            let log = handle.describe_log(key.log);
            let group = quoted(&self.share_group);
            let text = format!("{log} has lost {records} records that share group {group} had not finished");
            tracing::warn!("{text}");
            if queues.shared.table.is_removal_event_due(key.queue, now.clock) {
                handle.note_event(EventKind::Group, None, text);
            }
        }
        Ok(before.wake)
    }

    async fn acknowledge(&mut self, job: &AcknowledgeJob, now: ClockReadings) -> Result<(), BrokerError> {
        let lost = |offset| BrokerError::LockLost { log: self.task.key.log, offset };
        for offset in self.state.check(job.holder, &job.ranges).map_err(lost)? {
            match self.pages.find(self.task.shared.own(), offset, Access::Single).await? {
                RecordLookup::Record(record, _) if self.state.is_delayed(record) => return Err(lost(offset)),
                RecordLookup::Record(..) | RecordLookup::Nothing(_) => {}
                RecordLookup::Later | RecordLookup::Spent => return Err(self.task.not_ready()),
            }
        }

        debug_assert!(
            self.state.has_all_locks(job.holder, &job.ranges),
            "a worker ends or renews only its own locks"
        );
        self.state.acknowledge(&job.ranges, job.report.as_deref(), now);
        Ok(())
    }

    /// Locks records. A record that cannot be read is an error only if there is no other.
    async fn take(&mut self, ask: LockRequest, now: ClockReadings) -> Result<AcquiredRecords, BrokerError> {
        let shared = Arc::clone(&self.task.shared);
        let queues = shared.own();
        let mut packing = RecordPacker::new(ask);
        let mut failed = None;
        let reader =
            queues.context.attached()?.reader(self.task.key.log).ok_or_else(|| self.task.not_ready())?;
        let end = reader.seeing(visible_to(self.state.settings.isolation)).end();
        let knows_keys = self.read_keys().await.unwrap_or_else(|error| failed.replace(error).is_some());
        let start = queues.context.attached()?.log_start(self.task.key.log);

        while knows_keys
            && !packing.is_full()
            && let Some(source) = self.state.source(now, end, packing.takes_retries())
        {
            let mark @ (_, offset) = self.state.queue.progress.mark;
            if let Some(batch) = self.ahead.take(mark).filter(|_| start.is_some_and(|start| offset >= start))
            {
                self.pages.put(offset, batch);
            }

            let (offset, access) = match source {
                Source::Waiting((_, offset)) => (offset, Access::Single),
                Source::Next(offset) => (offset, Access::Sequential),
            };
            let found = self.pages.find(queues, offset, access).await.unwrap_or_else(|error| {
                failed = Some(error);
                RecordLookup::Later
            });
            let copy = self
                .state
                .record(offset)
                .and_then(|record| record.copy)
                .filter(|_| matches!(found, RecordLookup::Nothing(_)));
            let found = copy.map_or(found, |letter| self.copies.find(offset, letter));

            match (found, source) {
                (RecordLookup::Record(record, _), _) if !self.state.offer(source, record, now) => {}
                (RecordLookup::Record(record, batch), _)
                    if !packing.fits(record, batch)
                        || !packing.admits(self.state.batch_max(offset), copy.is_some()) =>
                {
                    break;
                }
                (RecordLookup::Record(record, batch), _) => {
                    packing.add(record, batch, self.state.lock(record, ask.holder, now));
                }
                (RecordLookup::Nothing(end), _) => {
                    // Retention and compaction go on during a round.
                    self.state.follow_log(self.removals(queues.context.attached()?));
                    self.state.skip(source, end);
                }
                (RecordLookup::Later, Source::Waiting(due)) => self.state.postpone(due, now),
                (RecordLookup::Later | RecordLookup::Spent, _) => break,
            }
        }

        if failed.is_some() || !packing.is_empty() {
            self.read_error = failed.as_ref().map(|error| format!("cannot read a record: {error}"));
        }
        failed.filter(|_| packing.is_empty()).map_or_else(|| Ok(packing.finish()), Err)
    }

    /// Reads the keys of unfinished records. Returns whether all are known.
    async fn read_keys(&mut self) -> Result<bool, BrokerError> {
        let Some(keys) = &mut self.state.keys else { return Ok(true) };
        while let Some(&offset) = keys.unread.first() {
            match self.pages.find(self.task.shared.own(), offset, Access::Single).await? {
                RecordLookup::Record(record, _) => keys.note(offset, record.key_hash),
                RecordLookup::Nothing(_) => keys.note(offset, None),
                RecordLookup::Later | RecordLookup::Spent => return Ok(false),
            };
        }
        Ok(true)
    }
}

/// Sends answers before their entry is committed. Only for seeded defects.
fn answer_early(answers: &mut Answers) {
    let mut early = Answers::default();
    if seeded!(ConfirmBeforeCommit) {
        early.done = std::mem::take(&mut answers.done);
    }
    if seeded!(DeliverBeforeCommit) {
        early.taken = std::mem::take(&mut answers.taken);
    }
    early.send(&Ok(()));
}

#[cfg(test)]
mod tests;
