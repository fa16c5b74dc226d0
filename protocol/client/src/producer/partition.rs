//! The task of one partition: fills batches, keeps several in flight, and retries unanswered ones.
//!
//! - The task sends batches in order over one connection to the leader, and processes the answers
//!   in order.
//! - If the oldest batch fails with a retryable error, the task sends *all* batches in flight
//!   again, in order, to the current leader. Nodes recognise retries by producer id and sequence.
//!   They remember five batches, so at most five are in flight.
//! - A late answer is not a failure, but another node may lead by now, so the task asks for the
//!   leader. If the leader is the same, the task keeps waiting: a repeated batch would only arrive
//!   after the first one.
//! - If the log has forgotten the producer, the batches get a new producer id.
//! - If the oldest batch fails permanently, all later ones fail too, because the sequence would
//!   have a gap. The task first waits for outstanding answers: most say that the node rejected the
//!   batch. The partition then continues with a new producer id.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tidelog_messages::protocol::{
    Answer, AnswerFrame, ErrorCode, ErrorReply, Request, Retry, UnexpectedAnswer,
};
use tidelog_wire::batch::{Codec, ProducerStamp};
use tidelog_wire::ids::{LogId, NodeId, ProducerId};
use tidelog_wire::limits::BATCH_BYTES_CAP;
use tidelog_wire::records::BatchBuilder;
use tokio::sync::mpsc;
use tokio::sync::oneshot::error::RecvError;
use tokio::time::Instant;

use super::flight::{Attempt, Flight, OpenBatch, earlier_failed, finish, refuse, sequence_after};
use super::{ProducerState, QueueItem, QueuedRecord};
use crate::client::{HINTS_MAX, MISSING, is_leaderless};
use crate::cluster::CallError;
use crate::error::{ClientError, Outcome};
use crate::link::{Lane, Link, LinkError};

/// A log that forgets a producer within this time may also have stored and forgotten its oldest batch.
const RECENT: Duration = Duration::from_secs(600);

pub(super) struct Task {
    shared: Arc<ProducerState>,
    index: usize,
    log: LogId,
    queue: mpsc::Receiver<QueueItem>,
    closed: bool,
    open: Option<OpenBatch>,
    /// Record that did not fit into `open`.
    carried: Option<QueuedRecord>,
    flights: VecDeque<Flight>,
    /// Connection for all batches in flight.
    link: Option<Arc<Link>>,
    producer: Option<(ProducerId, i16)>,
    next_sequence: i32,
    acknowledged: Option<Instant>,
    /// When the leader first reported this log as unknown.
    unknown_since: Option<Instant>,
    /// Leader hints in a row, without an accepted batch.
    hints: u32,
    /// The last temporary refusal of the oldest batch. It is the cause if that batch times out.
    refusal: Option<(NodeId, ErrorReply)>,
}

enum Event {
    Answer(Result<Result<AnswerFrame, LinkError>, RecvError>),
    Queued(Option<QueueItem>),
    TimeUp,
}

impl Task {
    pub(super) const fn new(
        shared: Arc<ProducerState>,
        index: usize,
        log: LogId,
        queue: mpsc::Receiver<QueueItem>,
    ) -> Self {
        Self {
            shared,
            index,
            log,
            queue,
            closed: false,
            open: None,
            carried: None,
            flights: VecDeque::new(),
            link: None,
            producer: None,
            next_sequence: 0,
            acknowledged: None,
            unknown_since: None,
            hints: 0,
            refusal: None,
        }
    }

    /// Runs until the producer is closed and all records have succeeded or failed.
    pub(super) async fn run(mut self) {
        loop {
            self.gather();
            if let Err(error) = self.close_batches().await {
                self.fail_all(&error);
                continue;
            }
            if self.flights.is_empty() && self.open.is_none() && self.closed {
                return;
            }

            match self.send_unsent().await {
                Ok(()) => {}
                Err(Setback::Final(error)) => {
                    self.fail_all(&error);
                    continue;
                }
                Err(Setback::Again(pause)) => {
                    self.rewind(pause).await;
                    continue;
                }
            }

            match self.next_event().await {
                Event::Queued(Some(queued)) => self.take(queued),
                Event::Queued(None) => self.closed = true,
                Event::TimeUp => self.time_up().await,
                Event::Answer(answer) => self.answered(answer).await,
            }
        }
    }

    /// Moves queued records into the open batch, without waiting.
    fn gather(&mut self) {
        while self.carried.is_none() {
            match self.queue.try_recv() {
                Ok(queued) => self.take(queued),
                Err(mpsc::error::TryRecvError::Empty) => return,
                Err(mpsc::error::TryRecvError::Disconnected) => {
                    self.closed = true;
                    return;
                }
            }
        }
    }

    fn take(&mut self, queued: QueueItem) {
        match queued {
            QueueItem::Record(record) => self.carried = self.opened().take(record),
            QueueItem::Flush(done) => match (&mut self.open, self.flights.back_mut()) {
                (Some(open), _) => {
                    open.skip_linger = true;
                    open.waiters.flush(done);
                }
                (None, Some(flight)) => flight.waiters.flush(done),
                // No record is queued or in flight. The caller may have stopped waiting.
                (None, None) => finish(vec![done]),
            },
        }
    }

    fn opened(&mut self) -> &mut OpenBatch {
        let options = &self.shared.options;
        // `Producer::send` has already checked the limit of the nodes.
        let limits = options.batch_limits(BATCH_BYTES_CAP);
        self.open.get_or_insert_with(|| OpenBatch::new(BatchBuilder::new(options.codec, limits)))
    }

    /// Closes the open batch if it is ready and another batch may be in flight. Repeats this with
    /// the next batch.
    async fn close_batches(&mut self) -> Result<(), ClientError> {
        while self.flights.len() < self.shared.options.in_flight && self.is_ready() {
            let since = Instant::now();
            let deadline = since + self.shared.options.delivery_timeout;
            let (id, epoch) = match self.producer {
                Some(known) => known,
                None => {
                    self.shared.set_under_way(self.index, Some(since));
                    let minted = self.shared.client.init_producer(deadline).await?;
                    *self.producer.insert(minted)
                }
            };

            let Some(mut open) = self.open.take() else { return Ok(()) };
            if self.shared.options.compresses_large && open.builder.bytes() > self.shared.accepted_bytes_max()
            {
                open.builder.set_codec(Codec::Zstd);
            }

            let stamp = ProducerStamp { id, epoch, first_sequence: self.next_sequence };
            let count = open.builder.count();
            match open.builder.build(Some(stamp)) {
                Ok(batch) => {
                    self.next_sequence = sequence_after(self.next_sequence, count);
                    let waiters = open.waiters;
                    self.flights.push_back(Flight {
                        batch,
                        waiters,
                        since,
                        deadline,
                        attempt: None,
                        sent: false,
                        uncertain: false,
                    });
                    self.shared.move_on(self.index);
                }
                Err(error) => open.waiters.fail(&error.into()),
            }

            self.update_under_way();
            if let Some(record) = self.carried.take() {
                self.carried = self.opened().take(record);
            }
            self.gather();
        }
        Ok(())
    }

    fn update_under_way(&self) {
        self.shared.set_under_way(self.index, self.flights.front().map(|oldest| oldest.since));
    }

    fn is_ready(&self) -> bool {
        let linger = self.shared.options.linger;
        self.open.as_ref().is_some_and(|open| {
            self.carried.is_some()
                || open.builder.is_full()
                || self.closed
                || open.skip_linger
                || open.since.elapsed() >= linger
        })
    }

    /// Sends all batches in flight that have no current attempt.
    async fn send_unsent(&mut self) -> Result<(), Setback> {
        if self.flights.iter().all(|flight| flight.attempt.is_some()) {
            return Ok(());
        }

        let timeout = self.shared.options.attempt_timeout;
        let until = Instant::now() + timeout;
        // On a slow network the node's window may stay full for long. A dead node ends the link.
        let deadline = self.flights.front().map_or(until, |oldest| oldest.deadline);
        let link = match &self.link {
            Some(link) => link.clone(),
            None => self.find_leader(deadline.min(until)).await?,
        };

        self.link = Some(link.clone());
        let request = Request::Produce { log: self.log };
        for flight in self.flights.iter_mut().filter(|flight| flight.attempt.is_none()) {
            if flight.sent {
                self.shared.summary(self.index, |summary| summary.retries += 1);
            }

            let sending = link.send(Lane::Produce, &request, flight.batch.bytes().clone(), None);
            flight.sent = true;
            match tokio::time::timeout_at(deadline, sending).await {
                Ok(Ok(awaited)) => {
                    let until = Instant::now() + timeout;
                    flight.attempt = Some(Attempt { link: link.clone(), awaited, until });
                }
                Ok(Err(error)) => {
                    flight.uncertain |= !matches!(error, LinkError::Full { .. } | LinkError::Finished { .. });
                    return Err(self.setback_of(self.shared.client.cluster.link_failed(&link, error)));
                }
                Err(_) => {
                    flight.uncertain = true;
                    return Err(Setback::Again(self.pause()));
                }
            }
        }
        Ok(())
    }

    async fn find_leader(&self, deadline: Instant) -> Result<Arc<Link>, Setback> {
        let client = &self.shared.client;
        let leader = client.leader(&self.shared.channel, self.log, deadline).await.map_err(Setback::Final)?;
        let Some(leader) = leader else { return Err(Setback::Again(self.pause())) };
        client.cluster.link(leader, deadline).await.map_err(|error| self.setback_of(error))
    }

    fn setback_of(&self, error: CallError) -> Setback {
        match error {
            CallError::NotSent { .. } | CallError::Untrusted { .. } | CallError::Sent { .. } => {
                self.shared.client.cluster.set_leader(&self.shared.channel, self.log, None);
                Setback::Again(self.pause())
            }
            CallError::Fatal(error) => Setback::Final(*error),
        }
    }

    fn pause(&self) -> Duration {
        self.shared.client.cluster.options.retry_pause
    }

    /// Waits for the answer to the oldest batch, for a record, or for the next deadline.
    async fn next_event(&mut self) -> Event {
        let linger_until = self.open.as_ref().map(|open| open.since + self.shared.options.linger);
        let may_close = self.flights.len() < self.shared.options.in_flight;
        let oldest = self.flights.front_mut();
        let oldest_until =
            oldest.as_ref().and_then(|oldest| Some(oldest.deadline.min(oldest.attempt.as_ref()?.until)));
        let due = oldest_until.into_iter().chain(linger_until.filter(|_| may_close)).min();
        let answer = async {
            match oldest.and_then(|oldest| oldest.attempt.as_mut()) {
                Some(attempt) => (&mut attempt.awaited).await,
                None => std::future::pending().await,
            }
        };

        let time = async {
            match due {
                Some(due) => tokio::time::sleep_until(due).await,
                None => std::future::pending().await,
            }
        };

        tokio::select! {
            biased;
            answer = answer => Event::Answer(answer),
            queued = self.queue.recv(), if self.carried.is_none() && !self.closed => Event::Queued(queued),
            () = time => Event::TimeUp,
        }
    }

    async fn time_up(&mut self) {
        let now = Instant::now();
        if self.give_up_late(now) {
            return;
        }

        let Some(oldest) = self.flights.front() else { return };
        let Some(attempt) = oldest.attempt.as_ref().filter(|attempt| attempt.until <= now) else { return };
        let cluster = &self.shared.client.cluster;
        let options = &self.shared.options;
        let deadline = oldest.deadline.min(now + cluster.options.connect_timeout);
        if cluster.is_replaced(attempt.link.node, &self.shared.channel, self.log, deadline).await {
            return self.rewind(Duration::ZERO).await;
        }

        let until = Instant::now() + options.attempt_timeout;
        for attempt in self.flights.iter_mut().filter_map(|flight| flight.attempt.as_mut()) {
            attempt.until = until;
        }
    }

    /// Fails all batches if the deadline of the oldest one has passed.
    fn give_up_late(&mut self, now: Instant) -> bool {
        if self.flights.front().is_none_or(|oldest| oldest.deadline > now) {
            return false;
        }

        let waited = self.shared.options.delivery_timeout.as_millis();
        let waited_ms = u64::try_from(waited).unwrap_or(u64::MAX);
        let what = "the request to append records".to_owned();
        let last = self.shared.client.cluster.cause(&self.last_error());
        self.fail_all(&ClientError::Timeout { what, waited_ms, last });
        true
    }

    fn last_error(&self) -> String {
        let Some((node, reply)) = &self.refusal else { return "no acknowledgement".to_owned() };
        // The message says that nothing was done, which holds only for that attempt.
        if self.flights.front().is_some_and(Flight::is_open) {
            return format!("node {node}: {}", reply.code.reason());
        }
        format!("node {node}: {reply}")
    }

    async fn answered(&mut self, answer: Result<Result<AnswerFrame, LinkError>, RecvError>) {
        let Some(oldest) = self.flights.front_mut() else { return };
        let Some(Attempt { link, .. }) = oldest.attempt.take() else { return };
        let cluster = &self.shared.client.cluster;
        let setback = match answer {
            Ok(Ok(AnswerFrame { answer: Ok(answer), .. })) => match self.acknowledge(&answer) {
                true => return,
                false => {
                    oldest_uncertain(&mut self.flights);
                    let unexpected = UnexpectedAnswer {
                        node: Some(link.node),
                        what: "the request to append records",
                        outcome: Outcome::Unknown,
                    };
                    Setback::Final(ClientError::UnexpectedAnswer(unexpected))
                }
            },
            Ok(Ok(AnswerFrame { answer: Err(reply), .. })) => {
                oldest.uncertain |= matches!(reply.retry, Retry::MayHaveCommitted);
                match self.may_begin_again(&reply) {
                    true => self.begin_again().await,
                    false => self.refused(&link, reply),
                }
            }
            Ok(Err(error)) => {
                oldest.uncertain = true;
                self.setback_of(cluster.link_failed(&link, error))
            }
            Err(_) => {
                oldest.uncertain = true;
                Setback::Again(self.pause())
            }
        };

        match setback {
            Setback::Again(pause) => self.rewind(pause).await,
            Setback::Final(error) => {
                for behind in self.flights.iter_mut().skip(1) {
                    behind.settle().await;
                }
                self.fail_all(&error);
            }
        }
    }

    /// Completes the oldest batch. Returns `false` if the answer is not an acknowledgement.
    fn acknowledge(&mut self, answer: &Answer) -> bool {
        let Answer::Produced { base_offset, last_offset, append_time, duplicate, .. } = *answer else {
            return false;
        };
        let Some(flight) = self.flights.pop_front() else { return false };
        self.update_under_way();

        let count = u64::from(flight.batch.count());
        self.acknowledged = Some(Instant::now());
        self.unknown_since = None;
        self.hints = 0;
        self.refusal = None;
        self.shared.summary(self.index, |summary| {
            summary.records += count;
            summary.bytes += flight.waiters.bytes;
            summary.batches += 1;
            summary.first_offset = summary.first_offset.or(Some(base_offset));
            summary.last_offset = Some(last_offset);
            summary.duplicates += u64::from(duplicate);
        });
        flight.waiters.deliver(self.log.partition.get(), base_offset, append_time);
        true
    }

    fn refused(&mut self, link: &Link, reply: ErrorReply) -> Setback {
        if matches!(reply.code, ErrorCode::UnknownChannel) {
            let since = *self.unknown_since.get_or_insert_with(Instant::now);
            // The leader may not know a new channel yet.
            if since.elapsed() < MISSING {
                return Setback::Again(self.pause());
            }
        }

        let cluster = &self.shared.client.cluster;
        let channel = &self.shared.channel;
        if let ErrorCode::GenerationMismatch { asked: expected, current: found } = reply.code {
            return Setback::Final(ClientError::ChannelChanged { channel: channel.clone(), expected, found });
        }

        match reply.retry {
            Retry::Never => Setback::Final(ClientError::Refused {
                node: link.node,
                what: "the request to append records".to_owned(),
                reply,
            }),
            Retry::Here { after_ms } => {
                if is_leaderless(&reply.code) {
                    cluster.set_leader(channel, self.log, None);
                }
                self.refusal = Some((link.node, reply));
                Setback::Again(self.pause().max(Duration::from_millis(after_ms.into())))
            }
            Retry::MayHaveCommitted => {
                // The replica may have stopped. The next leader knows if the batch is in the log.
                cluster.set_leader(channel, self.log, None);
                Setback::Again(self.pause())
            }
            Retry::Leader => {
                let leader = reply.leader().filter(|leader| *leader != link.node);
                cluster.set_leader(channel, self.log, leader);
                self.hints += 1;
                let at_once = leader.is_some() && self.hints <= HINTS_MAX;
                Setback::Again(if at_once { Duration::ZERO } else { self.pause() })
            }
        }
    }

    /// Prepares all batches in flight for a retry, and waits for `pause`.
    async fn rewind(&mut self, pause: Duration) {
        // Process answers that have already arrived, because the retry discards them.
        while let Some(attempt) = self.flights.front_mut().and_then(|oldest| oldest.attempt.as_mut()) {
            let Ok(Ok(AnswerFrame { answer: Ok(answer), .. })) = attempt.awaited.try_recv() else { break };
            if !self.acknowledge(&answer) {
                break;
            }
        }

        self.link = None;
        for flight in &mut self.flights {
            // The task ignores a later answer to this attempt.
            flight.uncertain |= flight.attempt.take().is_some();
        }

        let now = Instant::now();
        let deadline = self.flights.front().map_or(now, |oldest| oldest.deadline);
        tokio::time::sleep_until((now + pause).min(deadline)).await;
        self.give_up_late(Instant::now());
    }

    /// Fails the oldest batch permanently, and with it all later ones.
    fn fail_all(&mut self, cause: &ClientError) {
        tracing::warn!(channel = self.shared.channel, log = %self.log, %cause, "records failed");
        let mut flights = std::mem::take(&mut self.flights).into_iter();
        self.update_under_way();

        // Without a batch in flight, the open one is the oldest, and was never sent.
        let is_oldest = flights.len() == 0 && cause.outcome() == Outcome::NotCommitted;
        if let Some(oldest) = flights.next() {
            oldest.fail(cause);
        }

        flights.for_each(|flight| flight.fail_after_earlier(cause));
        if let Some(open) = self.open.take() {
            open.waiters.fail(&if is_oldest { cause.clone() } else { earlier_failed(cause) });
        }
        if let Some(carried) = self.carried.take() {
            refuse(QueueItem::Record(carried), cause);
        }

        // Bounded by the size of the queue, so that the loop ends even if callers keep sending.
        for _ in 0..self.shared.options.queue_records {
            match self.queue.try_recv() {
                Ok(queued) => refuse(queued, cause),
                Err(_) => break,
            }
        }

        self.producer = None;
        self.next_sequence = 0;
        self.acknowledged = None;
        self.link = None;
        self.refusal = None;
    }
}

/// Why the node did not acknowledge a batch.
enum Setback {
    /// Retry after this pause.
    Again(Duration),
    /// Do not retry.
    Final(ClientError),
}

fn oldest_uncertain(flights: &mut VecDeque<Flight>) {
    if let Some(oldest) = flights.front_mut() {
        oldest.uncertain = true;
    }
}

// Continues after the log has forgotten the producer.
//
// If the log does not know the producer of the oldest batch, it cannot append any later one. So all
// batches in flight can begin again at sequence 0, with a new producer id.
impl Task {
    /// Whether `reply` to the oldest batch shows that the log has forgotten the producer before that batch.
    fn may_begin_again(&self, reply: &ErrorReply) -> bool {
        let is_uncertain = self.flights.front().is_some_and(|oldest| oldest.uncertain);
        let was_known = self.acknowledged.is_some_and(|at| at.elapsed() < RECENT);
        matches!(reply.code, ErrorCode::UnknownProducer) && !(is_uncertain && was_known)
    }

    /// Gives all batches in flight a new producer id.
    async fn begin_again(&mut self) -> Setback {
        let Some(oldest) = self.flights.front() else { return Setback::Again(Duration::ZERO) };
        let (id, epoch) = match self.shared.client.init_producer(oldest.deadline).await {
            Ok(minted) => minted,
            Err(error) => return Setback::Final(error),
        };
        self.producer = Some((id, epoch));
        self.next_sequence = 0;

        for flight in &mut self.flights {
            flight.batch =
                flight.batch.with_producer(ProducerStamp { id, epoch, first_sequence: self.next_sequence });
            self.next_sequence = sequence_after(self.next_sequence, flight.batch.count());
        }
        Setback::Again(Duration::ZERO)
    }
}

#[cfg(test)]
mod tests;
