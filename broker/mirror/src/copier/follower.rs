//! Copies one partition from the source into its log, in the role of a Kafka follower.
//!
//! During any interruption, the source may have recreated the topic, or lost records and used their offsets
//! again. The copy must not continue with such a different history. So each attempt starts from the log alone,
//! and checks the source:
//!
//! 1. Find the partition's leader at the source, and check the id of the topic.
//! 2. Fetch the last batch of the copy again, and compare it.
//! 3. Subscribe at the log end on the same connection, with the leader epoch of that batch, so that the
//!    source reports a divergence (KIP-320, KIP-595). Propose each answer.
//!
//! A new replica of a Kafka partition knows only the epochs of the batches that compaction has left. So Kafka
//! may report a divergence in step 3 although it has lost nothing. If compaction explains the report, the copy
//! continues, but is marked *unproven*: only a comparison of its keys with the source's keys can still show a
//! loss.
//!
//! Any fault ends the attempt. The next attempt follows after a pause, unless the fault *halts* the log, which
//! stops the copying until an operator acts.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tidelog_engine::log::LogReader;
use tidelog_engine::seeded;
use tidelog_messages::kafka::{ApiKey, ErrorCode};
use tidelog_messages::protocol::EventKind;
use tidelog_state::channels::settings::Setting;
use tidelog_state::machine::Catalogue;
use tidelog_state::mirrors::{
    CopyNote, Halt, LogMode, MirrorMarks, ModeRefusal, SourceFetch, epoch_base_above,
};
use tidelog_state::outcome::{Outcome, Refusal};
use tidelog_wire::batch::{AnyBatch, BatchLimits, StoredBatch};
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{ChannelUuid, LeaderEpoch, LogId, Offset, TimestampMs};
use tidelog_wire::limits::KIB;

use super::Fault;
use super::answer::{Answer, ENTRY_BYTES, Position, is_filler};
use super::feed::{Delivery, EndReason, Feed, NextFetch};
use super::progress::Tracker;
use super::session::Target;
use super::upstream::{Upstream, notes_of};
use crate::Mirrors;
use crate::source::Metadata;

/// First and longest pause after a fault. It doubles in between.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(3));
/// What a fetch of the last batch takes beyond its size. Compaction may have put a larger batch in its place.
const PROBE_SPARE_BYTES: usize = 16 * KIB;

pub(super) struct Follower {
    upstream: Arc<Upstream>,
    log: LogId,
    /// With the id that the topic had when the channel was created.
    target: Target,
    tracker: Arc<Tracker>,
    /// The fault of the last attempts, and the time of the first of them.
    failing: Option<(Fault, Duration)>,
    backoff: Duration,
    /// The answer that has ended the last attempt with a new leader. The next one may come from the old leader.
    news: Option<Arc<Metadata>>,
}

impl Follower {
    /// `None` if the log belongs to no mirror.
    pub(super) fn new(
        upstream: &Arc<Upstream>,
        catalogue: &Catalogue,
        log: LogId,
        tracker: &Arc<Tracker>,
    ) -> Option<Self> {
        let target = Target {
            topic: catalogue.channel_of(log.generation)?.name.as_str().into(),
            id: catalogue.link(log.generation)?.topic,
            partition: i32::try_from(log.partition.get()).ok()?,
        };
        let upstream = Arc::clone(upstream);
        let tracker = Arc::clone(tracker);
        Some(Self { upstream, log, target, tracker, failing: None, backoff: BACKOFF.0, news: None })
    }

    pub(super) async fn run(mut self) {
        let mut stale = self.upstream.last_lookup();
        loop {
            if self.local().is_ok_and(|(_, marks)| marks.mode == LogMode::Mirrored && marks.halt.is_none()) {
                let Err(fault) = self.attempt(stale).await;
                stale = self.upstream.last_lookup();
                Box::pin(self.note_fault(fault)).await;
            } else {
                self.failing = None;
                stale = self.upstream.last_lookup();
                self.tracker.set_fault(None);
            }
            self.mirrors().effects().sleep(self.backoff).await;
            self.backoff = (self.backoff * 2).min(BACKOFF.1);
        }
    }

    fn mirrors(&self) -> &Mirrors {
        &self.upstream.shared.mirrors
    }

    fn local(&self) -> Result<(LogReader, MirrorMarks), Fault> {
        let readers = self.mirrors().handle.readers();
        let open = readers.reader(self.log).zip(readers.mirror_marks(self.log));
        open.ok_or_else(|| Fault::not_stored("the log is not open on its leader"))
    }

    /// Halts the log if the fault has lasted long enough.
    async fn note_fault(&mut self, fault: Fault) {
        let now = self.mirrors().effects().now();
        let log = self.log;
        let earlier = self.failing.take().filter(|(earlier, _)| earlier.code() == fault.code());
        let since = earlier.map_or(now, |(_, since)| since);
        self.tracker.set_fault(Some(&fault));

        let handle = &self.mirrors().handle;
        if fault.patience().is_some_and(|patience| now.saturating_sub(since) >= patience)
            && let Ok(group) = tidelog_broker::current_group(handle, &handle.catalogue(), log)
        {
            let mut notes = Vec::from(notes_of(log, &self.tracker.progress()));
            notes.push((log, CopyNote::Halt(Halt::of(&fault))));
            if self.upstream.note(group, notes).await {
                tracing::error!(
                    "mirror `{}` has halted {}: {fault}",
                    self.upstream.shared.name,
                    handle.describe_log(log)
                );
            }
        }
        self.failing = Some((fault, since));
    }

    async fn attempt(&mut self, stale: u64) -> Result<Infallible, Fault> {
        let (feed, mut wanted) = Box::pin(self.find_leader(stale)).await?;
        let mut end = wanted.from;
        if !seeded!(MirrorTrustsSource) {
            wanted.last_epoch = Box::pin(self.check_last_batch(&feed, &wanted)).await?;
        }

        loop {
            let subscription = Arc::new(feed.subscribe(wanted.clone()));
            self.tracker.note(end, None);
            self.tracker.watch(&subscription);

            // An old source tells its log start only through `ListOffsets`.
            let start = if wanted.from > end { wanted.from } else { Offset::ZERO };
            let ended = loop {
                let mut delivery = match subscription.next().await {
                    Ok(delivery) => delivery,
                    Err(ended) => break ended,
                };
                delivery.answer.start = delivery.answer.start.max(start);

                let before = end;
                end = Box::pin(self.store(end, &delivery)).await?;
                if end > before || end == delivery.seen.end {
                    self.failing = None;
                    self.backoff = BACKOFF.0;
                    self.tracker.set_fault(None);
                }
            };

            self.tracker.note(end, subscription.seen());
            match ended {
                EndReason::Outside { start, .. } if start > end.max(wanted.from) => {
                    wanted.from = start;
                    wanted.last_epoch = -1;
                }
                EndReason::OtherEpoch { epoch, end: epoch_end, fault } if end == wanted.from => {
                    if !Box::pin(self.may_have_forgotten(&feed, &wanted, epoch, epoch_end)).await? {
                        return Err(fault);
                    }
                    self.note_doubt().await?;
                    wanted.last_epoch = epoch;
                }
                EndReason::Outside { .. }
                | EndReason::OtherEpoch { .. }
                | EndReason::Moved(_)
                | EndReason::Refused(..)
                | EndReason::Failed(_) => {
                    return Err(self.fault_of(ended, end, wanted.leader_epoch));
                }
            }
        }
    }

    /// The feed of the partition's leader, and a fetch at the log end.
    async fn find_leader(&mut self, stale: u64) -> Result<(Arc<Feed>, NextFetch), Fault> {
        let metadata = match self.news.take() {
            Some(news) => news,
            None => self.upstream.metadata_after(stale).await?,
        };
        let Target { ref topic, id: expected, partition } = self.target;
        let Some(listed) = metadata.topics.get(&**topic) else {
            return Err(self.upstream.shared.client().unanswered(ApiKey::Metadata, &self.subject()).into());
        };
        let found = if listed.topic_id == ChannelUuid(0) { expected } else { listed.topic_id };

        if ![found, ChannelUuid(0)].contains(&expected) && !seeded!(MirrorTrustsSource) {
            return Err(Fault::Recreated { expected, found });
        }

        let address = metadata.leader(topic, partition).map_err(|code| match code {
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => Fault::Deleted,
            code => self.refused(ApiKey::Metadata, code),
        })?;
        let wanted = NextFetch {
            target: Target { id: found, ..self.target.clone() },
            leader_epoch: metadata.partition(topic, partition).map_or(-1, |found| found.leader_epoch),
            from: self.local()?.0.end(),
            last_epoch: -1,
            bytes_max: ENTRY_BYTES,
            is_probe: false,
            begins_alone: self.failing.as_ref().is_some_and(|(fault, _)| fault.may_spoil_responses()),
        };
        Ok((self.upstream.feed(address, found != ChannelUuid(0)), wanted))
    }

    /// Compares the batch before `next`, if both sides still have it. Returns its epoch at the source, or -1.
    async fn check_last_batch(&mut self, feed: &Arc<Feed>, next: &NextFetch) -> Result<i32, Fault> {
        let (reader, marks) = self.local()?;
        if self.mirrors().handle.log_start(self.log) >= Some(next.from) {
            return Ok(-1);
        }

        let from = Offset(next.from.get().saturating_sub(1));
        // A restore has replaced the epochs by 0.
        let own =
            reader.epoch_at(from).map(|epoch| epoch.0).filter(|epoch| *epoch > 0 || marks.began_at.is_some());

        // Thousands of logs may wait for the source, so none keeps its batch meanwhile.
        let Some(size) = self.batch_at(from).await?.map(|batch| batch.bytes().len()) else {
            return Ok(own.unwrap_or(-1));
        };
        let probe = feed.subscribe(NextFetch {
            from,
            bytes_max: size + PROBE_SPARE_BYTES,
            is_probe: true,
            ..next.clone()
        });

        let theirs = loop {
            match probe.next().await {
                Ok(delivery) if delivery.answer.start > from => break None,
                Ok(delivery) if delivery.answer.batches.is_empty() => {}
                Ok(delivery) => {
                    let Some(last) = self.batch_at(from).await? else { break None };
                    break delivery.answer.compare(&last, self.compaction().0)?;
                }
                Err(EndReason::Outside { start, .. }) if start > from => break None,
                Err(ended) => return Err(self.fault_of(ended, next.from, next.leader_epoch)),
            }
        };

        drop(probe);
        if theirs.is_none() && self.compaction().0 {
            Box::pin(self.check_earlier_batch(feed, next, reader.start())).await?;
        }
        // The source's epoch is lower if it has none, or was restored itself.
        Ok([own, theirs].into_iter().flatten().min().unwrap_or(-1))
    }

    /// Compares the nearest batch that compaction has left at the source. Each fetch looks twice as far back, down to `start`.
    async fn check_earlier_batch(
        &mut self,
        feed: &Arc<Feed>,
        next: &NextFetch,
        mut start: Offset,
    ) -> Result<(), Fault> {
        let mut from = Offset(next.from.get().saturating_sub(1));
        while from > start {
            from = Offset(from.get().saturating_sub(next.from.get() - from.get())).max(start);
            let probe = feed.subscribe(NextFetch { from, is_probe: true, ..next.clone() });
            let delivery = loop {
                match probe.next().await {
                    Ok(delivery) if delivery.answer.start <= from && delivery.answer.batches.is_empty() => {}
                    Ok(delivery) => break delivery,
                    Err(EndReason::Outside { start, .. }) if start > from => return Ok(()),
                    Err(ended) => return Err(self.fault_of(ended, next.from, next.leader_epoch)),
                }
            };

            start = start.max(delivery.answer.start);
            if let Some((theirs, last)) = delivery.answer.last_below(next.from) {
                let own = self.batch_at(last).await?.filter(|own| !own.is_control());
                return own.map_or(Ok(()), |own| theirs.compare(&own, true).map(drop));
            }
        }
        Ok(())
    }

    /// Whether compaction explains why the source's `epoch` reaches to `epoch_end`, although the copy has later ones.
    /// It does only if the source has no batch left between the two ends of that epoch.
    async fn may_have_forgotten(
        &mut self,
        feed: &Arc<Feed>,
        next: &NextFetch,
        epoch: i32,
        epoch_end: Offset,
    ) -> Result<bool, Fault> {
        if !self.compaction().0 || epoch >= next.last_epoch || epoch_end < next.from {
            return Ok(false);
        }

        let (_, mut from) = self.local()?.0.epoch_end(LeaderEpoch(epoch));
        loop {
            let probe = feed.subscribe(NextFetch { from, last_epoch: -1, is_probe: true, ..next.clone() });
            from = loop {
                match probe.next().await.map(|delivery| delivery.answer.first_offset()) {
                    Ok(Some(first)) => return Ok(first >= epoch_end),
                    Ok(None) => {}
                    Err(EndReason::Outside { start, .. }) if start > from => break start,
                    Err(ended) => return Err(self.fault_of(ended, next.from, next.leader_epoch)),
                }
            };
        }
    }

    /// Makes the copy unproven.
    async fn note_doubt(&self) -> Result<(), Fault> {
        let handle = &self.mirrors().handle;
        let group = tidelog_broker::current_group(handle, &handle.catalogue(), self.log)
            .map_err(Fault::not_stored)?;
        let is_stored = self.upstream.note(group, vec![(self.log, CopyNote::Unproven)]).await;
        is_stored
            .then_some(())
            .ok_or_else(|| Fault::not_stored("its raft group has not stored that it is unproven"))
    }

    /// The decrypted batch. `None` if only the archive has the offset, or if the source had no record for it.
    async fn batch_at(&self, offset: Offset) -> Result<Option<AnyBatch>, Fault> {
        let _turn = self.mirrors().copier.reading.lock().await;
        let (reader, _) = self.local()?;
        if offset < reader.start() {
            return Ok(None);
        }

        let read = self.mirrors().effects().blocking(async move { reader.read(offset, 1) }).await;
        let first = read.map_err(Fault::not_stored)?.map_err(Fault::not_stored)?.batches.into_iter().next();
        let Some(bytes) = first else { return Ok(None) };
        let stored = StoredBatch::parse(bytes, BatchLimits::CAP).map_err(Fault::not_stored)?;
        let keys = self.mirrors().handle.keyring().keys(self.log.generation);
        let batch = keys.decrypt(stored).map_err(Fault::not_stored)?;
        Ok(Some(batch).filter(|batch| batch.last_offset() == Some(offset) && !is_filler(batch.header())))
    }

    /// Whether the topic is or was compacted, and for how many ms it keeps tombstones and markers.
    fn compaction(&self) -> (bool, u64) {
        let catalogue = self.mirrors().catalogue();
        let settings = catalogue.channel_of(self.log.generation).map(|channel| catalogue.settings(channel));
        let settings = settings.unwrap_or_default();
        let was_compacted =
            self.mirrors().handle.compaction_goal(self.log).is_some_and(|goal| goal.keys > Offset::ZERO);
        (settings.compacts() || was_compacted, settings.number(Setting::DeleteRetentionMs).unsigned_abs())
    }

    /// The entry for a copy that ends at `end`, and that has begun or was complete at these `times`.
    async fn entry(
        &self,
        end: Offset,
        times: [Option<TimestampMs>; 3],
        answer: &Answer,
    ) -> Result<Option<SourceFetch>, Fault> {
        let handle = &self.mirrors().handle;
        let (reader, _) = self.local()?;
        let (found, chain) = reader.end_and_chain();
        if found != end {
            return Err(Fault::not_stored("an earlier entry has moved the log end"));
        }

        let open =
            reader.transactions(|known| known.open().iter().map(|(id, open)| (*id, open.first)).collect());
        let copy = Position {
            start: handle.log_start(self.log).unwrap_or_default(),
            end,
            chain,
            open,
            is_late: true,
        };

        // Most answers lack no record, so the deadline does not matter.
        if let Ok(entry @ (None | Some(SourceFetch { is_unproven: false, .. }))) = answer.entry(&copy) {
            return Ok(entry);
        }

        // A time far in the future is from a wrong clock, and proves nothing either.
        let now = handle.append_time();
        let age = times.into_iter().flatten().map(|time| now.get().abs_diff(time.get())).min();
        let copied = self.compaction().1;
        let current = Box::pin(self.upstream.delete_retention_ms(&self.target.topic)).await?;
        let is_late = age.is_none_or(|age| age > copied.min(current.unwrap_or(copied)) / 2);
        answer.entry(&Position { is_late, ..copy })
    }

    /// The deadline of compaction counts from the first `entry` that keeps no earlier record. If its answer was asked for long
    /// ago, an entry without batches takes its place. The next attempt then fetches only after that time.
    async fn check_first_answer(
        &self,
        entry: SourceFetch,
        asked_at: Option<TimestampMs>,
    ) -> Result<(), Fault> {
        let handle = &self.mirrors().handle;
        let SourceFetch { end, chain, start, .. } = entry;
        let age = asked_at.map(|at| handle.append_time().get().abs_diff(at.get()));
        let is_fresh = age.is_some_and(|age| age <= self.compaction().1 / 4);
        if is_fresh || handle.log_start(self.log).max(Some(start)) < Some(end) {
            return Ok(());
        }
        self.propose(SourceFetch { end, chain, start, ..SourceFetch::default() }, &Answer::default()).await?;

        let age = age.map_or_else(|| "of unknown age".to_owned(), |age| format!("{age} ms old"));
        Err(Fault::not_stored(format!("the first answer is {age}")))
    }

    /// Continues the copy, which ends at `end`. Returns its new end.
    async fn store(
        &self,
        end: Offset,
        Delivery { answer, before, seen, .. }: &Delivery,
    ) -> Result<Offset, Fault> {
        let (_, marks) = self.local()?;
        let times = [self.tracker.note(end, *before), marks.complete_at, marks.began_at];
        self.tracker.note(end, Some(*seen));

        let Some(entry) = self.entry(end, times, answer).await? else {
            if marks.complete_at.is_none() {
                self.upstream.request_notes();
            }
            return Ok(end);
        };

        if marks.began_at.is_none() && !answer.batches.is_empty() {
            Box::pin(self.check_first_answer(entry, seen.at)).await?;
        }

        let next = self.propose(SourceFetch { complete_at: seen.at, ..entry }, answer).await?;
        if entry.start > end && (end > Offset::ZERO || marks.complete_at.is_some()) {
            let handle = &self.mirrors().handle;
            let name = &self.upstream.shared.name;
            let start = entry.start;
            let log = handle.describe_log(self.log);
            let text = format!(
                "the source deleted the offsets {end}..{start} of {log} before mirror `{name}` had copied them"
            );
            handle.note_event(EventKind::Trim, None, text);
        }

        self.tracker.note(next, Some(*seen));
        Ok(next)
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "no other outcome belongs to the command")]
    async fn propose(&self, entry: SourceFetch, answer: &Answer) -> Result<Offset, Fault> {
        let records = self.mirrors().broker.records();
        let name = &self.upstream.shared.name;
        let outcome =
            records.copy_fetched(name, self.log, entry, answer.batches.clone(), answer.records).await;
        match outcome.map_err(Fault::not_stored)? {
            Outcome::Mirrored { end, .. } => Ok(end),
            Outcome::Refused(Refusal::Mode { reason: ModeRefusal::BadCopy { offset, problem }, .. }) => {
                Err(Fault::BadBatch { offset, problem })
            }
            Outcome::Refused(Refusal::Mode { reason: ModeRefusal::EpochTooHigh { epoch }, .. }) => {
                let problem = format!("its leader epoch {epoch} leaves too few epochs for this cluster");
                let base = epoch_base_above(epoch).ok_or(Fault::BadBatch { offset: entry.end, problem })?;
                self.upstream.raise_epochs(self.log.generation, epoch.get(), base).await?;
                Err(Fault::not_stored(format!("the log first raises its leader epoch above {epoch}")))
            }
            Outcome::Refused(refusal) => Err(Fault::not_stored(refusal)),
            other => Err(Fault::not_stored(format!("the entry has the unexpected outcome `{other}`"))),
        }
    }

    /// The fault of a subscription at a leader with this epoch, for a copy that ends at `end`.
    fn fault_of(&mut self, ended: EndReason, end: Offset, leader_epoch: i32) -> Fault {
        match ended {
            EndReason::Outside { end: found, .. } if found < end && !seeded!(MirrorTrustsSource) => {
                let last = self.local().ok().and_then(|(reader, _)| reader.epoch_at(Offset(end.get() - 1)));
                let may_be_deposed = last.is_some_and(|last| (0..last.get()).contains(&leader_epoch));
                Fault::Truncated { end, found, may_be_deposed }
            }
            EndReason::Outside { .. } => self.refused(ApiKey::Fetch, ErrorCode::OFFSET_OUT_OF_RANGE),
            EndReason::Moved(news) => {
                self.news = Some(news);
                self.refused(ApiKey::Metadata, ErrorCode::NOT_LEADER_OR_FOLLOWER)
            }
            EndReason::Refused(api, code) => self.refused(api, code),
            EndReason::OtherEpoch { fault, .. } | EndReason::Failed(fault) => fault,
        }
    }

    fn refused(&self, api: ApiKey, code: ErrorCode) -> Fault {
        self.upstream.shared.client().refused(api, &self.subject(), code).into()
    }

    fn subject(&self) -> String {
        format!("topic `{}`", self.target.topic)
    }
}
