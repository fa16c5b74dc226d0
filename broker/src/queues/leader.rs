//! The task of one queue, at the leader of its log.
//!
//! Each round:
//! 1. checks that this node leads, and that its draft is the stored queue;
//! 2. decides all jobs that wait: first the ends of locks, then new locks;
//! 3. proposes the difference as one entry, and answers once that is applied;
//! 4. starts the work that may take long: a search for delayed records, a read ahead of them, dead letters, and reads
//!    of their copies. Their results are jobs again.
//!
//! One entry at a time is enough, because the jobs that arrive meanwhile share the next one. The next round also waits
//! briefly for the workers that this one has answered.
//!
//! A round with an acknowledgement always writes, also if it refuses it: only a commit proves that the draft was current.
//!
//! The task ends when its queue needs no timer and has had no job for a while, or when this node no longer leads.

use std::sync::Arc;
use std::time::Duration;

use tidelog_consensus::core::{ProposeError, Role};
use tidelog_engine::seeded;
use tidelog_node::runtime::NodeHandle;
use tidelog_state::channels::Channel;
use tidelog_state::cluster::events::quoted;
use tidelog_state::command::Command;
use tidelog_state::outcome::{Outcome, Refusal};
use tidelog_state::queues::{
    Holder, LETTERS_MAX, Queue, QueueCommand, QueueKey, QueueRefusal, RecordState, SharedQueues,
};
use tidelog_wire::ids::{GroupId, Offset, Term, TimestampMs};
use tidelog_wire::protocol::{AcknowledgeType, Acknowledgement, EventKind, Settled, StuckCause};
use tokio::sync::{SemaphorePermit, mpsc, oneshot, watch};

use super::ahead::{AHEAD_BYTES_MAX, Ahead};
use super::delays::Search;
use super::draft::{Draft, Now, Removals, Source};
use super::jobs::{Acknowledging, Answers, Job, Settling};
use super::letters::copies::{self, Copies};
use super::letters::notices::Dead;
use super::letters::writing::{self, Step};
use super::pages::{Access, Found, Pages};
use super::parcel::{Ask, Company, Packing, Parcel};
use super::requests::tenant_of;
use super::settings::ShareSettings;
use super::space::Space;
use super::table::Running;
use crate::effects::Deadline;
use crate::{Broker, BrokerError, Effects, place};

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

impl Broker {
    /// Passes a job to the task of a queue, which is started if necessary. The caller has checked the permission.
    pub(super) fn send_job(&self, key: QueueKey, group: GroupId, job: Job) {
        let mut running = self.shared.queues.running();
        let task = running.entry(key).or_insert_with(|| {
            let (inbox, jobs) = mpsc::channel(JOBS_MAX);
            let task = Task { broker: Arc::new(self.own()), key, group, inbox: inbox.clone() };
            self.spawn_watched("work queue", task.run(jobs));
            Running { inbox, trouble: None }
        });
        if let Err(refused) = task.inbox.try_send(job) {
            refused
                .into_inner()
                .fail(&BrokerError::NotReady { what: format!("the busy queue of log {}", key.log) });
        }
    }

    pub(super) fn queue_clocks(&self, handle: &NodeHandle) -> Now {
        Now { clock: self.shared.effects.now(), agreed: handle.cluster_time(), wall: handle.append_time() }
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

/// The requests for which the next round waits, at most as long as the last one took. Workers that have accepted and taken at
/// once soon return. Otherwise they would form two groups, and each would wait for the commit of the other.
struct Awaited {
    jobs: usize,
    until: Deadline,
}

impl Awaited {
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
    broker: Arc<Broker>,
    key: QueueKey,
    group: GroupId,
    inbox: mpsc::Sender<Job>,
}

/// A draft, with what the task knows beside it.
struct Loaded {
    task: Task,
    /// Tells the results of its own searches and letters from those of earlier drafts.
    number: u64,
    term: Term,
    share_group: String,
    draft: Draft,
    pages: Pages,
    ahead: Ahead,
    /// Dropping it ends the draft's searches, reads and letters.
    alive: watch::Sender<()>,
    /// The number of its delayed records, as the table knows it.
    delayed: u64,
    /// When a worker last asked for records.
    asked_at: Duration,
    /// The offset at which the queue has met a record to deliver, while it passed delayed ones.
    passed_to: Option<Offset>,
    copies: Copies,
    /// The number of this round.
    round: u64,
    /// The round that has begun the running step for dead letters.
    lettering: Option<u64>,
    /// The end of the dead records that the last such step could choose from.
    lettered_to: Offset,
    removes_finished: bool,
    read_trouble: Option<String>,
    letter_trouble: Option<String>,
}

impl Task {
    async fn run(self, mut inbox: mpsc::Receiver<Job>) {
        let (effects, mut stopped) = (&self.broker.shared.effects, self.broker.stopped());
        let (mut loaded, mut loads, mut jobs) = (None::<Loaded>, 0, Vec::new());
        let (mut next, mut idle_at) = (effects.after(TICK), effects.after(IDLE_MAX));
        let mut awaited = Awaited { jobs: 0, until: next };
        loop {
            tokio::select! {
                biased;
                () = &mut stopped => break,
                _ = inbox.recv_many(&mut jobs, JOBS_MAX) => idle_at = effects.after(IDLE_MAX),
                () = effects.sleep_until(next) => {}
            }
            awaited.gather(effects, &mut inbox, &mut jobs).await;
            let (begun, looping) =
                (effects.now(), jobs.iter().filter(|job| matches!(job, Job::AcknowledgeAndTake(..))).count());
            loads += 1;
            let (result, is_needed) = match self.load(loaded.take(), loads).await {
                Ok(mut current) => {
                    let result = Box::pin(current.round(std::mem::take(&mut jobs))).await;
                    let is_needed = current.needs_timer() || !effects.has_passed(idle_at);
                    loaded = result.is_ok().then_some(current);
                    (result, is_needed)
                }
                Err(error) => {
                    jobs.drain(..).for_each(|job| job.fail(&error));
                    (Err(error), false)
                }
            };
            awaited = Awaited::after_round(effects, begun, looping + inbox.len());
            let expiry = loaded.as_ref().and_then(|loaded| loaded.draft.next_expiry()).map(Deadline);
            next = expiry
                .into_iter()
                .fold(effects.after(if result.is_ok() { TICK } else { PAUSE }), Deadline::min);
            if !is_needed {
                // Under the lock, so that no job arrives in between.
                let mut running = self.broker.shared.queues.running();
                if inbox.is_empty() {
                    running.remove(&self.key);
                    return;
                }
            }
        }
        self.broker.shared.queues.running().remove(&self.key);
    }

    fn not_ready(&self) -> BrokerError {
        BrokerError::NotReady { what: format!("the queue of log {}", self.key.log) }
    }

    fn stored(&self, handle: &NodeHandle) -> Result<SharedQueues, BrokerError> {
        handle.readers().queues(self.group).ok_or_else(|| self.not_ready())
    }

    /// Returns `known` with the current settings, or a new draft with this `number` if the queue has changed otherwise.
    async fn load(&self, known: Option<Loaded>, number: u64) -> Result<Loaded, BrokerError> {
        let Self { broker, key, group, .. } = self;
        let handle = broker.open()?;
        let term = serving_term(handle, *group)?;
        let tenant = tenant_of(&handle.catalogue(), *key);
        let (revision, space) = self.stored(handle)?.read(|queues| {
            let stored = queues.all().get(key);
            (
                stored.map(|queue| queue.revision),
                Space::of(stored, tenant, queues, broker.shared.limits.unfinished_records),
            )
        });
        let known = known
            .filter(|known| known.term == term && known.draft.queue.revision == revision.unwrap_or_default());
        // An earlier leader may have deleted the queue, and a new one would begin at the first record.
        if known.is_none()
            && revision.is_none()
            && !handle.confirm_catalogue(broker.shared.limits.request).await
        {
            return Err(self.not_ready());
        }
        let catalogue = handle.catalogue();
        place::group_of(&catalogue, key.log)?;
        let found = catalogue.share_groups().owner(key.queue).zip(catalogue.channel_of(key.log.generation));
        let ((name, share_group), channel) = found.ok_or_else(|| self.not_ready())?;
        let settings = ShareSettings::of(&share_group.settings);
        let reads_alike = |known: &ShareSettings| {
            (known.isolation, known.orders_by_key) == (settings.isolation, settings.orders_by_key)
        };
        let mut loaded = match known.filter(|known| reads_alike(&known.draft.settings)) {
            Some(known) => known,
            None => self.begin_draft((handle, channel), (name, settings.clone()), (term, number))?,
        };
        (loaded.round, loaded.removes_finished) = (number, catalogue.settings(channel).removes_finished());
        (loaded.draft.settings, loaded.draft.space) = (settings, space);
        Ok(loaded)
    }

    /// Copies the stored queue, or begins one at the first record of its log.
    fn begin_draft(
        &self,
        (handle, channel): (&NodeHandle, &Channel),
        (share_group, settings): (&str, ShareSettings),
        (term, number): (Term, u64),
    ) -> Result<Loaded, BrokerError> {
        let (Self { broker, key, .. }, now) = (self, self.broker.queue_clocks(handle));
        let queue = self.stored(handle)?.read(|queues| queues.all().get(key).cloned());
        let mut first = channel.first_offset(key.log.partition);
        if seeded!(LaterLogAtEnd) {
            first = handle.reader(key.log).map_or(first, |reader| reader.end());
        }
        let mut queue = queue.unwrap_or_else(|| Queue::at(first, now.wall));
        queue.progress.tenant = tenant_of(&handle.catalogue(), *key);
        let sessions = broker.shared.queues.sessions();
        let exists = |holder| matches!(holder, Holder::Worker(_)) || sessions.contains(&holder);
        Ok(Loaded {
            task: self.clone(),
            number,
            term,
            share_group: share_group.to_owned(),
            pages: Pages::new(key.log, settings.isolation),
            draft: Draft::of(queue, (settings, channel.settings.delays()), now, exists),
            ahead: Ahead::default(),
            alive: watch::Sender::default(),
            delayed: 0,
            asked_at: now.clock,
            passed_to: None,
            copies: Copies::default(),
            round: number,
            lettering: None,
            lettered_to: Offset::ZERO,
            removes_finished: false,
            read_trouble: None,
            letter_trouble: None,
        })
    }

    /// Waits for a turn to read much of the log, from `start` on.
    async fn turn_to_scan(&self, start: Option<Offset>) -> Option<SemaphorePermit<'_>> {
        let reader = self.broker.attached().ok().and_then(|handle| handle.reader(self.key.log));
        let (is_local, table) =
            (reader.is_some_and(|reader| start >= Some(reader.start())), &self.broker.shared.queues);
        if is_local { &table.searches } else { &table.archive_searches }.acquire().await.ok()
    }

    /// Returns records that nobody waits for any more. If the inbox is full, their locks expire.
    fn hand_back(&self, holder: Holder, parcel: &Parcel) {
        let kind = AcknowledgeType::Return;
        let all = parcel.acquired.iter().map(|range| Acknowledgement {
            first: range.first,
            last: range.last,
            kind,
        });
        let job = Acknowledging { holder, ranges: all.collect(), report: None, to: oneshot::channel().0 };
        drop(self.inbox.try_send(Job::Acknowledge(job)));
    }
}

impl Drop for Loaded {
    fn drop(&mut self) {
        self.task.broker.shared.queues.share_cache(0, self.delayed, 0);
    }
}

impl Loaded {
    fn needs_timer(&self) -> bool {
        let counts = self.draft.queue.counts();
        counts.locked + counts.dead > 0
            || !self.draft.queue.spans.is_empty()
            || self.draft.delays.is_searching()
    }

    fn is_at_limit(&self) -> bool {
        let Draft { queue, settings, space, .. } = &self.draft;
        queue.counts().locked >= settings.locks_max || queue.records().len() >= space.records_max
    }

    /// After an error, the draft is of no use.
    async fn round(&mut self, jobs: Vec<Job>) -> Result<(), BrokerError> {
        let broker = Arc::clone(&self.task.broker);
        let (handle, table) = (broker.attached()?, &broker.shared.queues);
        let (now, was_at_limit, mut answers) =
            (broker.queue_clocks(handle), self.is_at_limit(), Answers::default());
        let delayed = self.draft.queue.delayed();
        let before = std::mem::replace(&mut self.delayed, delayed);
        self.draft.delays.capacity =
            table.share_cache(broker.shared.limits.delayed_cached, before, delayed).max(CACHED_MIN);
        let was_searching = self.draft.delays.is_searching();
        // No step for letters could be stored then. So name the trouble here, which also allows a discard.
        let is_exhausted = handle.is_exhausted(self.task.group);
        if is_exhausted {
            let has_dead = self.draft.queue.counts().dead > 0;
            self.letter_trouble = has_dead.then(|| "the disks are too full for any dead letter".to_owned());
        }
        Box::pin(self.decide_all(jobs, (handle, now), &mut answers)).await;
        self.pages.end_round(&table.pages);
        if now.clock >= self.asked_at.saturating_add(TICK) {
            self.pages = Pages::new(self.task.key.log, self.draft.settings.isolation);
        }
        if seeded!(ConfirmBeforeCommit) || seeded!(DeliverBeforeCommit) {
            answer_early(&mut answers);
        }
        let must_write = !answers.done.is_empty() || !answers.settled.is_empty();
        let (stored, wake) = match self.store(handle, must_write, now).await {
            Ok(wake) => (Ok(()), wake),
            Err(error) => (Err(error), TimestampMs::ZERO),
        };
        answers.send(&stored).into_iter().for_each(|(holder, parcel)| self.task.hand_back(holder, &parcel));
        stored?;
        self.draft.extend_new_locks(now, broker.queue_clocks(handle));
        let has_searched = was_searching && !self.draft.delays.is_searching();
        if self.draft.queue.progress.wake < wake || was_at_limit && !self.is_at_limit() || has_searched {
            table.wake(&self.share_group);
        }
        self.begin_search(now);
        self.begin_read_ahead(now);
        if !is_exhausted {
            self.begin_letters(handle);
        }
        self.begin_copies(now);
        let of_letters = self.letter_trouble.clone().map(|text| (StuckCause::DeadLetters, text));
        let trouble = of_letters.or_else(|| Some((StuckCause::Unreadable, self.read_trouble.clone()?)));
        table.running().entry(self.task.key).and_modify(|running| running.trouble = trouble);
        Ok(())
    }

    fn removals(&self, handle: &NodeHandle) -> Removals {
        let (log, removes_finished) = (self.task.key.log, self.removes_finished);
        let goal = handle.compaction_goal(log).unwrap_or_default();
        Removals { start: handle.log_start(log).unwrap_or_default(), goal, removes_finished }
    }

    /// Decides the ends of locks, and then new locks.
    async fn decide_all(&mut self, jobs: Vec<Job>, (handle, now): (&NodeHandle, Now), answers: &mut Answers) {
        let mut asks = Vec::with_capacity(jobs.len());
        self.draft.follow_log(self.removals(handle));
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
        self.draft.expire(now);
        self.draft.delays.prune(&mut self.draft.queue, self.draft.removals.start);
        for job in asks {
            self.decide(job, now, answers).await;
        }
    }

    async fn decide(&mut self, job: Job, now: Now, answers: &mut Answers) {
        match job {
            Job::Take(_, to) if to.is_closed() => {}
            Job::Take(ask, to) => {
                self.asked_at = now.clock;
                answers.taken.push((ask.holder, self.take(ask, now).await, to));
            }
            Job::Acknowledge(job) => answers.done.push((self.acknowledge(&job, now).await, job.to)),
            Job::Settle(job, to) => answers.settled.push((self.settle(job), to)),
            Job::LettersStart(first) => self.draft.follow_letters(first),
            Job::Lost(lost) => self.draft.forget_lost(&lost),
            Job::Relink(copies, to) => {
                self.draft.relink(&copies);
                answers.done.push((Ok(()), to));
            }
            Job::EndSession(holder, end) => self.draft.end_session(holder, end, now),
            Job::Look { passes_delayed: true } if self.passed_to != Some(self.draft.queue.progress.next) => {
                let probe = Ask {
                    holder: Holder::Worker(0),
                    records_max: 1,
                    bytes_max: 0,
                    company: Company::OtherLogs,
                };
                let has_met = self.take(probe, now).await.is_ok_and(|parcel| parcel.needs.is_some());
                self.passed_to = has_met.then_some(self.draft.queue.progress.next);
            }
            Job::Searched(number, result) if number == self.number => {
                self.read_trouble =
                    result.as_ref().err().map(|error| format!("cannot read delayed records: {error}"));
                self.draft.delays.end_search(result.ok().map(|search| *search));
            }
            Job::ReadAhead(number, pass) if number == self.number => {
                self.ahead.end(*pass, self.draft.queue.progress.mark);
            }
            Job::Copied(number, result) if number == self.number => {
                self.read_trouble =
                    result.as_ref().err().map(|error| format!("cannot read a dead letter: {error}"));
                self.copies.end(result.ok()).into_iter().for_each(|offset| self.draft.schedule(offset));
            }
            Job::Lettered(round, result) if Some(round) == self.lettering => self.end_letters(result),
            Job::AcknowledgeAndTake(..)
            | Job::Look { .. }
            | Job::Searched(..)
            | Job::ReadAhead(..)
            | Job::Copied(..)
            | Job::Lettered(..) => {}
        }
    }

    /// A record whose letter cannot be written is settled without one.
    fn settle(
        &mut self,
        Settling { offsets, action, starts, compacted }: Settling,
    ) -> Result<Settled, BrokerError> {
        let not_ready = |what: &str| BrokerError::NotReady { what: what.to_owned() };
        let awaits_letters = self.draft.awaits_letters(&offsets);
        if awaits_letters && self.letter_trouble.is_none() {
            return Err(not_ready("a record whose dead letter is being written"));
        }
        let settled = self.draft.settle((offsets, &compacted), action, |(log, offset)| {
            starts.get(&log).is_none_or(|start| offset >= *start)
        });
        if awaits_letters && settled.is_some() {
            self.lettering = None;
        }
        settled.ok_or_else(|| not_ready("space for so many unfinished records"))
    }

    /// Proposes the decisions of this round. Returns the queue's time to wake before them.
    async fn store(
        &mut self,
        handle: &NodeHandle,
        must_write: bool,
        now: Now,
    ) -> Result<TimestampMs, BrokerError> {
        let Some(change) = self.draft.change(must_write, now) else {
            return Ok(self.draft.queue.progress.wake);
        };
        let Task { broker, key, group, .. } = &self.task;
        let command = Command::Queues(QueueCommand::Change { key: *key, change: Box::new(change) });
        let revision = match handle.submit(*group, command, broker.shared.limits.request).await? {
            Outcome::QueuesChanged { revision } => revision,
            Outcome::Refused(Refusal::Queue { reason: QueueRefusal::Stale | QueueRefusal::Full }) => {
                return Err(self.task.not_ready());
            }
            outcome => {
                if outcome == QueueRefusal::Invalid.into() {
                    tracing::error!(log = %key.log, group = self.share_group, "{}", QueueRefusal::Invalid);
                }
                return Err(BrokerError::of_outcome(key.log, &outcome));
            }
        };
        let before = self.draft.applied(revision);
        let (after, counts) = (self.draft.queue.progress, &broker.shared.counts);
        counts.queue_given_up.inc_by(after.given_up - before.given_up);
        if let records @ 1.. = after.removed.saturating_sub(before.removed) {
            counts.queue_removed.inc_by(records);
            let (log, group) = (handle.describe_log(key.log), quoted(&self.share_group));
            let text = format!("{log} has lost {records} records that share group {group} had not finished");
            tracing::warn!("{text}");
            if broker.shared.queues.is_removal_event_due(key.queue, now.clock) {
                handle.note_event(EventKind::Group, None, text);
            }
        }
        Ok(before.wake)
    }

    async fn acknowledge(&mut self, job: &Acknowledging, now: Now) -> Result<(), BrokerError> {
        let lost = |offset| BrokerError::LockLost { log: self.task.key.log, offset };
        for offset in self.draft.check(job.holder, &job.ranges).map_err(lost)? {
            match self.pages.find(&self.task.broker, offset, Access::Single).await? {
                Found::Record(record, _) if self.draft.is_delayed(record) => return Err(lost(offset)),
                Found::Record(..) | Found::Nothing(_) => {}
                Found::Later | Found::Spent => return Err(self.task.not_ready()),
            }
        }
        self.draft.acknowledge(&job.ranges, job.report.as_deref(), now);
        Ok(())
    }

    /// Locks records. A record that cannot be read is an error only if there is no other.
    async fn take(&mut self, ask: Ask, now: Now) -> Result<Parcel, BrokerError> {
        let (broker, mut packing, mut failed) = (Arc::clone(&self.task.broker), Packing::new(ask), None);
        let reader = broker.attached()?.reader(self.task.key.log).ok_or_else(|| self.task.not_ready())?;
        let end = reader.seeing(self.draft.settings.isolation.visible()).end();
        let knows_keys = self.read_keys().await.unwrap_or_else(|error| failed.replace(error).is_some());
        let start = broker.attached()?.log_start(self.task.key.log);
        while knows_keys
            && !packing.is_full()
            && let Some(source) = self.draft.source(now, end, packing.takes_retries())
        {
            let mark @ (_, offset) = self.draft.queue.progress.mark;
            if let Some(batch) = self.ahead.take(mark).filter(|_| start.is_some_and(|start| offset >= start))
            {
                self.pages.put(offset, batch);
            }
            let (offset, access) = match source {
                Source::Waiting((_, offset)) => (offset, Access::Single),
                Source::Next(offset) => (offset, Access::Sequential),
            };
            let found = self.pages.find(&broker, offset, access).await.unwrap_or_else(|error| {
                failed = Some(error);
                Found::Later
            });
            let copy = self
                .draft
                .record(offset)
                .and_then(|record| record.copy)
                .filter(|_| matches!(found, Found::Nothing(_)));
            let found = copy.map_or(found, |letter| self.copies.find(offset, letter));
            match (found, source) {
                (Found::Record(record, _), _) if !self.draft.offer(source, record, now) => {}
                (Found::Record(record, batch), _)
                    if !packing.fits(record, batch)
                        || !packing.admits(self.draft.batch_max(offset), copy.is_some()) =>
                {
                    break;
                }
                (Found::Record(record, batch), _) => {
                    packing.add(record, batch, self.draft.lock(record, ask.holder, now));
                }
                (Found::Nothing(end), _) => {
                    // Retention and compaction go on during a round.
                    self.draft.follow_log(self.removals(broker.attached()?));
                    self.draft.skip(source, end);
                }
                (Found::Later, Source::Waiting(due)) => self.draft.postpone(due, now),
                (Found::Later | Found::Spent, _) => break,
            }
        }
        if failed.is_some() || !packing.is_empty() {
            self.read_trouble = failed.as_ref().map(|error| format!("cannot read a record: {error}"));
        }
        failed.filter(|_| packing.is_empty()).map_or_else(|| Ok(packing.finish()), Err)
    }

    /// Reads the keys of unfinished records. Returns whether all are known.
    async fn read_keys(&mut self) -> Result<bool, BrokerError> {
        let Some(keys) = &mut self.draft.keys else { return Ok(true) };
        while let Some(&offset) = keys.unread.first() {
            match self.pages.find(&self.task.broker, offset, Access::Single).await? {
                Found::Record(record, _) => keys.note(offset, record.key_hash),
                Found::Nothing(_) => keys.note(offset, None),
                Found::Later | Found::Spent => return Ok(false),
            };
        }
        Ok(true)
    }

    /// Runs `work` beside the rounds of this draft, and passes its result on as a job. After a failure, it pauses first.
    fn spawn(&self, work: impl Future<Output = Job> + Send + 'static) {
        let (inbox, effects) = (self.task.inbox.clone(), self.task.broker.shared.effects.clone());
        let mut alive = self.alive.subscribe();
        self.task.broker.shared.effects.executor.spawn(Box::pin(async move {
            let job = tokio::select! {
                biased;
                _ = alive.changed() => return,
                job = work => job,
            };
            if matches!(job, Job::Searched(_, Err(_)) | Job::Copied(_, Err(_)) | Job::Lettered(_, Err(_))) {
                effects.sleep(TICK).await;
            }
            drop(inbox.send(job).await);
        }));
    }

    fn begin_search(&mut self, now: Now) {
        let Some(search) = self.draft.delays.begin_search(&self.draft.queue, now.wall) else { return };
        let (task, number, settings) = (self.task.clone(), self.number, self.draft.settings.clone());
        self.spawn(
            async move { Job::Searched(number, Box::pin(read_spans(&task, &settings, search)).await) },
        );
    }

    fn begin_read_ahead(&mut self, now: Now) {
        let cached_max = self.task.broker.shared.limits.delayed_cached.max(CACHED_MIN);
        let bytes_max = AHEAD_BYTES_MAX / cached_max * self.draft.delays.capacity;
        let Some(mut pass) = self.ahead.begin(&self.draft.delays, now.wall, bytes_max) else { return };
        let (task, number, isolation) = (self.task.clone(), self.number, self.draft.settings.isolation);
        self.spawn(async move {
            let _turn = task.turn_to_scan(pass.start()).await;
            Box::pin(pass.read(&task.broker, (task.key.log, isolation))).await;
            Job::ReadAhead(number, Box::new(pass))
        });
    }

    fn begin_copies(&mut self, now: Now) {
        let Some(wanted) = self.copies.begin(now.clock, |offset| self.draft.is_deliverable(offset, now))
        else {
            return;
        };
        let (Task { broker, key, .. }, number) = (self.task.clone(), self.number);
        let origin = (key.log, self.draft.queue.progress.tenant);
        self.spawn(async move { Job::Copied(number, Box::pin(copies::read(&broker, origin, wanted)).await) });
    }

    fn begin_letters(&mut self, handle: &NodeHandle) {
        let queue = &self.draft.queue;
        if queue.counts().dead == 0 {
            self.letter_trouble = None;
        }
        if self.lettering.is_some() || queue.counts().dead == 0 {
            return;
        }
        let dead = |offset: &Offset| {
            let record = queue.records().get(offset)?;
            let RecordState::Dead(failure) = record.state else { return None };
            let report = queue.reports.get(offset).cloned();
            Some((Dead { offset: *offset, deliveries: record.deliveries, failure, report }, record.copy))
        };
        let oldest = queue.records().iter().find(|(_, record)| matches!(record.state, RecordState::Dead(_)));
        let is_awaited = self.removes_finished
            && oldest.is_some_and(|(offset, _)| handle.is_awaited_by_full_disks(self.task.key.log, *offset));
        // Retention may wait for a delayed record, or for another queue of the tenant. Neither goes on before a letter does.
        let is_blocking = self.removes_finished
            && queue.records().len() >= self.draft.space.records_max
            && oldest.map(|(offset, _)| offset) == queue.records().keys().next();
        let dead = match queue.outbox.as_ref().filter(|outbox| !outbox.offsets.is_empty()) {
            Some(outbox) => outbox.offsets.iter().filter_map(dead).collect(),
            None => {
                // After a failure, the next records get their turn: only these may be too large.
                let takes_turns = self.letter_trouble.is_some() && !is_awaited;
                let from = if takes_turns { self.lettered_to } else { Offset::ZERO };
                let some = |from| {
                    queue
                        .records()
                        .range(from..)
                        .filter_map(|(offset, _)| dead(offset))
                        .take(LETTERS_MAX)
                        .collect()
                };
                let some = Some::<Vec<_>>(some(from))
                    .filter(|found| !found.is_empty())
                    .unwrap_or_else(|| some(Offset::ZERO));
                self.lettered_to = some.last().map_or(Offset::ZERO, |(dead, _)| dead.offset.plus(1));
                some
            }
        };
        let (Task { broker, key, .. }, number, outbox) =
            (self.task.clone(), self.round, queue.outbox.clone());
        self.lettering = Some(number);
        let is_awaited = is_awaited || is_blocking;
        self.spawn(async move {
            Job::Lettered(number, Box::pin(writing::advance(&broker, key, outbox, dead, is_awaited)).await)
        });
    }

    fn end_letters(&mut self, result: Result<Step, String>) {
        let (log, group) = (self.task.key.log, &self.share_group);
        let trouble = result.as_ref().err().cloned();
        if let (None, Some(reason)) =
            (std::mem::replace(&mut self.letter_trouble, trouble), &self.letter_trouble)
        {
            tracing::warn!(%log, group, "dead letters wait: {reason}");
        }
        self.lettering = None;
        let Ok(Step { finished, outbox }) = result else { return };
        finished.iter().for_each(|&(offset, letter, has_copy)| self.draft.give_up(offset, letter, has_copy));
        match outbox {
            Some(outbox) => self.draft.set_outbox(outbox),
            None => {
                let offsets: Vec<u64> = finished.iter().map(|(offset, ..)| offset.get()).collect();
                tracing::warn!(%log, group, ?offsets, "records are given up, and their share group has no dead-letter channel");
            }
        }
    }
}

/// Reads the spans of a search. Fails unless all that it needs can be read.
async fn read_spans(
    task: &Task,
    settings: &ShareSettings,
    mut search: Search,
) -> Result<Box<Search>, BrokerError> {
    let (broker, log) = (&task.broker, task.key.log);
    let _turn = task.turn_to_scan(search.start()).await;
    while let Some((mut from, end)) = search.next_span() {
        while from < end {
            let page = broker.read_page((log, settings.isolation), from, Access::Sequential).await?;
            if page.next <= from {
                return Err(BrokerError::NotReady { what: format!("offset {from} of log {log}") });
            }
            let records = page.records.iter().map(|(record, _)| record).filter(|record| record.offset < end);
            records
                .filter_map(|record| Some((record.deliver_at?, record.offset)))
                .for_each(|due| search.note(due));
            from = page.next;
        }
    }
    Ok(Box::new(search))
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
