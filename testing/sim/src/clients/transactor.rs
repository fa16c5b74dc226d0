//! A transactional producer, as Kafka's clients have one. It sends one request at a time.
//!
//! - It plans each attempt as a list of steps: writes to some partitions, perhaps offsets, then a commit or an abort.
//! - It retries a step on a new connection, so its old requests may arrive during a later transaction.
//! - After a write without an answer it may give the attempt up, in the way of its [`Style`].
//! - Now and then it stalls beyond its timeout, or its process ends. The next process may take a new transactional id, so
//!   that only timers can end what the last one has left.
//! - Two clients may share an id. Each fences the other, which goes on as a zombie until it notices.
//!
//! It tells the checker what it has written, and what it has learned about each attempt.

#![expect(clippy::wildcard_enum_match_arm, reason = "each step expects only some responses")]

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tidelog_broker::{BrokerError, ProposeError, Protocol, TransactionRefusal};
use tidelog_messages::kafka::ErrorCode;
use tidelog_messages::protocol::{ChannelInfo, ChannelState};
use tidelog_state::machine::TableSizes;
use tidelog_wire::batch::ProducerStamp;
use tidelog_wire::ids::{ChannelUuid, LogId, NodeId, Offset, ProducerEpoch};
use tidelog_wire::records::TransactionEnd;
use xxhash_rust::xxh3::xxh3_64;

use super::batches::{Shape, transactional};
use super::protocol::{
    Call, Position, Request, Response, TransactionRequest, Write, Writer, is_gone, leader_in,
};
use super::{Client, Context, channel_name};
use crate::chance::Chance;
use crate::coverage::CoverageEvent;
use crate::oracle::Violation;
use crate::oracle::transactions::attempts::{AttemptId, NO_OFFSET};
use crate::schedule::Micros;
use crate::settings::TRANSACTION_MS_MAX;

/// Commits that each client must get after all faults have ended.
const PROGRESS: u64 = 2;
/// A process ends instead of sending one of so many ends.
const CRASH_ONE_IN: u64 = 60;
/// Longest pause between two transactions in a run with tiny tables.
const IDLE_MICROS_MAX: u64 = 4_000_000;
const SERVED: &str = "valid requests of transactions are served";

/// What a client does after a write without an answer, unless it retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Style {
    /// Java and franz-go with the new protocol: aborts, which raises the epoch.
    NewProtocol,
    /// librdkafka and sarama: gets a new epoch.
    NewEpoch,
    /// kafka-python: aborts, and continues with the next sequence number. An end without an answer is fatal.
    NextSequence,
    /// kafkajs: aborts, and uses the sequence number again. It never retries an end.
    SameSequence,
}

/// What the application does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Writes records. It has its transactional ids to itself.
    Writer,
    /// Reads the first partition, writes records, and commits its offset with them.
    Pipeline,
    /// A second process of the pipeline. It ends with the faults.
    Rival,
}

#[derive(Debug)]
enum Step {
    Init,
    /// Looks for the channel with this number.
    Find(u64),
    ReadOffset,
    /// Reads the input from this offset, or from the log start.
    ReadInput(Option<Offset>),
    /// Plans the next attempt.
    Begin,
    AddLogs(Vec<LogId>),
    /// Makes a batch for each of these logs.
    Make(Vec<LogId>),
    Write(Vec<Write>),
    AddGroup,
    Stage(Position),
    /// Does nothing for so many microseconds.
    Pause(u64),
    End(TransactionEnd),
}

/// Where a request goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Coordinator,
    ConsumerGroup,
    Log(LogId),
}

#[derive(Debug)]
pub(super) struct Transactor {
    role: Role,
    style: Style,
    id: String,
    timeout_ms: u64,
    /// Number of its processes so far.
    runs: u64,
    producer: Option<ProducerEpoch>,
    sequences: BTreeMap<LogId, i32>,
    /// The logs of the writes that it has given up in this epoch. Their sequence numbers may not fit.
    doubtful: BTreeSet<LogId>,
    /// It has sent offsets without getting an answer. They may still arrive.
    has_unanswered_offsets: bool,
    /// The id and the logs of each channel, by its number.
    channels: BTreeMap<u64, (ChannelUuid, Vec<LogId>)>,
    leaders: BTreeMap<Target, NodeId>,
    steps: VecDeque<Step>,
    attempt: AttemptId,
    /// The committed offset of the pipeline as far as it knows, and the end of the input that it has read.
    input: (i64, i64),
    /// The lowest offset that its current read of offsets may return.
    least: i64,
    /// It sends nothing before this time.
    resumes: Micros,
    commits_in_calm: u64,
    is_done: bool,
}

impl Client for Transactor {
    fn wake(&mut self, context: &mut Context<'_>) -> u64 {
        self.is_done |= context.calm && self.role == Role::Rival;
        if context.is_idle() {
            self.advance(context);
        }
        context.chance.between(2_000, 20_000)
    }

    fn hears(&mut self, call: &Call, response: Response, context: &mut Context<'_>) -> Result<(), Violation> {
        let Some(step) = self.steps.pop_front() else { return Ok(()) };
        match (step, response) {
            (Step::Find(number), Response::Channel(Some(channel)))
                if channel.state == ChannelState::Active =>
            {
                self.found(number, &channel);
            }
            (Step::Init, Response::Run(producer)) => {
                context.oracles.transactions.ledger.initialized(producer)?;
                self.continue_as(producer, context)?;
            }
            (Step::End(end), Response::Run(producer)) => self.ended(end, producer, context)?,
            (Step::ReadOffset, Response::Offsets(found)) => {
                context.oracles.transactions.attempts.offset_read(found.get(&0), self.least)?;
                self.input.0 = found.get(&0).map_or(NO_OFFSET, |found| found.offset);
                self.steps.push_front(Step::ReadInput(u64::try_from(self.input.0).ok().map(Offset)));
            }
            (Step::ReadInput(_), Response::Fetched(_, fetched)) => {
                self.input.1 = fetched.next_offset.get().cast_signed().max(self.input.0);
            }
            (Step::ReadInput(_), Response::Failed(BrokerError::OffsetOutOfRange { .. })) => {
                self.retry(Step::ReadInput(None), context);
            }
            (step @ (Step::Find(_) | Step::ReadInput(_)), _) => self.retry(step, context),
            (Step::Write(writes), response) => self.written(call, writes, response, context)?,
            (_, Response::Done) => {}
            (step, response) => self.failed(step, &response, context)?,
        }

        self.advance(context);
        Ok(())
    }

    fn waiting(&self) -> Option<String> {
        (!self.is_done).then(|| format!("a transactional producer makes no progress: {self:?}"))
    }
}

impl Transactor {
    pub(super) fn new(role: Role, chance: &mut Chance) -> Self {
        use Style::{NewEpoch, NewProtocol, NextSequence, SameSequence};
        let style = chance.pick(&[NewProtocol, NewProtocol, NewEpoch, NextSequence, SameSequence]);
        Self {
            role,
            style: style.unwrap_or(NewProtocol),
            id: if role == Role::Writer { writer_id(chance) } else { "pipeline".to_owned() },
            timeout_ms: chance.between(400, TRANSACTION_MS_MAX),
            runs: 0,
            producer: None,
            sequences: BTreeMap::new(),
            doubtful: BTreeSet::new(),
            has_unanswered_offsets: false,
            channels: BTreeMap::new(),
            leaders: BTreeMap::new(),
            steps: VecDeque::new(),
            attempt: AttemptId::default(),
            input: (NO_OFFSET, NO_OFFSET),
            least: NO_OFFSET,
            resumes: Micros(0),
            commits_in_calm: 0,
            is_done: false,
        }
    }

    /// Carries out steps until one of them needs a request or a pause.
    fn advance(&mut self, context: &mut Context<'_>) {
        self.is_done |= self.commits_in_calm >= PROGRESS;
        if self.is_done {
            context.oracles.transactions.attempts.working.remove(&context.id);
            return;
        }

        context.oracles.transactions.attempts.working.insert(context.id);
        while self.resumes <= context.now {
            match self.steps.pop_front() {
                None => self.prepare(context),
                Some(Step::Begin) => self.begin(context),
                Some(Step::End(_)) if !context.calm && context.chance.one_in(CRASH_ONE_IN) => {
                    self.restart(context);
                }
                Some(Step::Make(logs)) => self.make(&logs, context),
                Some(Step::Pause(micros)) => self.resumes = context.now.after(micros),
                Some(step) => {
                    self.send(&step, context);
                    return self.steps.push_front(step);
                }
            }
        }
    }

    /// Plans the steps before an attempt.
    fn prepare(&mut self, context: &mut Context<'_>) {
        let is_missing = |number: &u64| !self.channels.contains_key(number);
        self.steps.extend((0..context.settings.channels).filter(is_missing).map(Step::Find));
        self.steps.extend(self.producer.is_none().then_some(Step::Init));
        self.steps.push_back(Step::Pause(context.chance.below(context.settings.transactions.pause_micros)));

        // Only an idle id can be evicted.
        if TableSizes::current() != TableSizes::REAL && !context.calm && context.chance.one_in(3) {
            self.steps.push_back(Step::Pause(context.chance.below(IDLE_MICROS_MAX)));
        }
        self.steps.extend((self.role != Role::Writer).then_some(Step::ReadOffset));
        self.steps.push_back(Step::Begin);
    }

    /// Plans an attempt. After a write that was given up, the application tries the same partitions again.
    fn begin(&mut self, context: &mut Context<'_>) {
        let attempts = &mut context.oracles.transactions.attempts;
        let chance = &mut *context.chance;
        self.attempt = attempts.begins();

        let all: Vec<LogId> = self.channels.values().flat_map(|(_, logs)| logs).copied().collect();
        let is_old = self.style != Style::NewProtocol;
        let mut joined = BTreeSet::new();
        let stalls_one_in = context.settings.transactions.stall_one_in;
        let stall = |chance: &mut Chance, one_in| {
            (!context.calm && chance.one_in(one_in))
                .then(|| Step::Pause(chance.below(self.timeout_ms * 2_000)))
        };

        for _ in 0..chance.between(1, 2) {
            let mut logs: BTreeSet<LogId> =
                (0..chance.between(1, 3)).filter_map(|_| chance.pick(&all)).collect();
            let repeated = all.iter().filter(|log| self.doubtful.contains(log) && joined.is_empty());
            let repeated: Vec<LogId> = repeated.copied().collect();
            logs.extend(&repeated);
            let new: Vec<LogId> = logs.iter().copied().filter(|log| joined.insert(*log)).collect();
            self.steps.extend((is_old && !new.is_empty()).then_some(Step::AddLogs(new)));
            self.steps.extend(stall(chance, if repeated.is_empty() { stalls_one_in * 4 } else { 2 }));
            self.steps.push_back(Step::Make(logs.into_iter().collect()));
        }

        if self.role != Role::Writer {
            let position = Position { offset: self.input.1, metadata: format!("{:?}", self.attempt) };
            attempts.writes(self.attempt, xxh3_64(position.metadata.as_bytes()));
            attempts.processes(self.attempt, self.input.0, position.clone());
            self.steps.extend(is_old.then_some(Step::AddGroup));
            self.steps.push_back(Step::Stage(position));
            // So the transaction is likely to be open when those offsets arrive.
            let waits = std::mem::take(&mut self.has_unanswered_offsets) && is_old && !context.calm;
            self.steps.extend(waits.then_some(Step::Pause(self.timeout_ms * 600)));
        }

        self.steps.extend(stall(chance, stalls_one_in));
        let aborts = !context.calm && chance.one_in(context.settings.transactions.abort_one_in);
        self.steps.push_back(Step::End(if aborts {
            TransactionEnd::Aborted
        } else {
            TransactionEnd::Committed
        }));
    }

    fn make(&mut self, logs: &[LogId], context: &mut Context<'_>) {
        let ProducerEpoch { id, epoch } = self.producer.unwrap_or_default();
        let writes = logs.iter().filter_map(|log| {
            let (channel, _) = self.channels.values().find(|(_, logs)| logs.contains(log))?;
            let sequence = self.sequences.entry(*log).or_default();
            let stamp = ProducerStamp { id, epoch, first_sequence: *sequence };
            let batch = transactional(stamp, Shape::of(context), context.chance)?;
            *sequence += batch.count().cast_signed();
            let content = xxh3_64(batch.chain_input());
            context.oracles.generation_isolation.sent(*log, content);
            context.oracles.transactions.attempts.writes(self.attempt, content);
            Some(Write { channel: *channel, log: *log, batch })
        });
        self.steps.push_front(Step::Write(writes.collect()));
    }

    fn send(&mut self, step: &Step, context: &mut Context<'_>) {
        let protocol = if self.style == Style::NewProtocol { Protocol::New } else { Protocol::Old };
        let reuses_sequences = matches!(self.style, Style::NewEpoch | Style::SameSequence);
        let id = self.id.clone();
        let producer = self.producer.unwrap_or_default();
        let writer = Writer { id, producer, protocol, reuses_sequences };
        let node =
            target(step).map(|target| *self.leaders.entry(target).or_insert_with(|| context.any_node()));
        let request = match step {
            Step::Find(number) => {
                return context.send(None, Request::Metadata { name: channel_name(*number) });
            }
            Step::Init => {
                let timeout_ms = i32::try_from(self.timeout_ms).unwrap_or(i32::MAX);
                TransactionRequest::Init { id: writer.id, timeout_ms, named: self.producer }
            }
            Step::ReadOffset => {
                // The `Init` has finished the transactions of all earlier processes.
                let is_stable = matches!(self.style, Style::NewProtocol | Style::NewEpoch);
                self.least = context.oracles.transactions.attempts.least_offset(is_stable);
                TransactionRequest::ReadOffset { is_stable }
            }
            Step::ReadInput(from) => {
                let log = self.channels.get(&0).and_then(|(_, logs)| logs.first()).copied();
                TransactionRequest::Read { log: log.unwrap_or_default(), from: *from }
            }
            Step::AddLogs(logs) => TransactionRequest::AddLogs(writer, logs.clone()),
            Step::Write(writes) => {
                let is_there = |write: &&Write| self.leaders.get(&Target::Log(write.log)) == node.as_ref();
                TransactionRequest::Produce(writer, writes.iter().filter(is_there).cloned().collect())
            }
            Step::AddGroup => TransactionRequest::AddGroup(writer),
            Step::Stage(position) => TransactionRequest::Stage(writer, position.clone()),
            Step::End(end) => {
                if *end == TransactionEnd::Committed {
                    context.oracles.transactions.attempts.commits(self.attempt);
                }
                TransactionRequest::End(writer, *end)
            }
            Step::Begin | Step::Make(_) | Step::Pause(_) => unreachable!("these steps have no request"),
        };
        context.send(node, Request::Transaction(request));
    }

    fn found(&mut self, number: u64, channel: &ChannelInfo) {
        let logs = channel.partitions.iter().map(|partition| partition.log).collect();
        self.channels.insert(number, (channel.uuid, logs));
        let leaders =
            channel.partitions.iter().filter_map(|found| Some((Target::Log(found.log), found.leader?)));
        self.leaders.extend(leaders);
    }

    fn continue_as(&mut self, producer: ProducerEpoch, context: &mut Context<'_>) -> Result<(), Violation> {
        if self.producer.replace(producer) != Some(producer) {
            self.sequences = BTreeMap::new();
            self.doubtful = BTreeSet::new();
        }
        context.oracles.transactions.attempts.granted(&self.id, producer, (context.id, self.runs))
    }

    fn ended(
        &mut self,
        end: TransactionEnd,
        producer: ProducerEpoch,
        context: &mut Context<'_>,
    ) -> Result<(), Violation> {
        let known = &mut context.oracles.transactions;
        known.ledger.returned(&known.attempts.ended(self.attempt, end)?)?;
        self.commits_in_calm += u64::from(context.calm && end == TransactionEnd::Committed);
        self.continue_as(producer, context)
    }

    /// Takes the results of a produce request. It may have had only some of the `writes`.
    fn written(
        &mut self,
        call: &Call,
        mut writes: Vec<Write>,
        response: Response,
        context: &mut Context<'_>,
    ) -> Result<(), Violation> {
        let (Request::Transaction(TransactionRequest::Produce(_, sent)), Response::Produced(results)) =
            (&call.request, response)
        else {
            return self.failed(Step::Write(writes), &Response::Disconnected, context);
        };
        let mut failure = None;

        for (write, produced) in sent.iter().zip(results) {
            match produced.result {
                Some(Ok(acknowledged)) => {
                    let stored =
                        context.oracles.transactions.logs.batch_at(write.log, acknowledged.base_offset);
                    if stored.map(|stored| stored.content) != Some(xxh3_64(write.batch.chain_input())) {
                        let seen = format!("log {}: {acknowledged:?}, but there is {stored:?}", write.log);
                        return Err(Violation::of("a delivered batch is stored", seen));
                    }
                    writes.retain(|other| other.log != write.log);
                    self.doubtful.remove(&write.log);
                }
                Some(Err(error)) => failure = failure.or(Some((write.log, Response::Failed(error)))),
                None => failure = failure.or(Some((write.log, Response::Disconnected))),
            }
        }

        match failure {
            Some((log, failure)) => {
                // The first write is the target of the step. A write for another leader may precede the failed one.
                writes.sort_by_key(|write| write.log != log);
                return self.failed(Step::Write(writes), &failure, context);
            }
            None if writes.is_empty() => {}
            None => self.steps.push_front(Step::Write(writes)),
        }
        Ok(())
    }

    fn failed(
        &mut self,
        step: Step,
        response: &Response,
        context: &mut Context<'_>,
    ) -> Result<(), Violation> {
        use TransactionRefusal as Refusal;
        let is_doubtful = matches!(target(&step), Some(Target::Log(log)) if self.doubtful.contains(&log));
        match response {
            Response::Disconnected
            | Response::Failed(
                BrokerError::Propose(ProposeError::MayHaveCommitted { .. })
                | BrokerError::RetryUnverified { .. },
            ) => {
                self.unanswered(step, context);
            }
            Response::Failed(error @ (BrokerError::Propose(_) | BrokerError::NotReady { .. })) => {
                self.move_to(&step, leader_in(error));
                self.retry(step, context);
            }
            Response::Refused(ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_NOT_AVAILABLE) => {
                self.move_to(&step, None);
                self.retry(step, context);
            }
            Response::Failed(BrokerError::Transaction(Refusal::OtherOpen { .. } | Refusal::FollowsAbort)) => {
                context.coverage.note(CoverageEvent::RepetitionDemanded);
                self.retry(step, context);
            }
            Response::Failed(
                BrokerError::Transaction(Refusal::Ending | Refusal::Finished | Refusal::TooManyIds)
                | BrokerError::TooManyProducers { .. },
            )
            | Response::Refused(
                ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
                | ErrorCode::UNSTABLE_OFFSET_COMMIT
                | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            ) => self.retry(step, context),
            // A backup may hold commits for 5 s, which is longer than a request of the simulation lasts.
            Response::Failed(BrokerError::Transaction(Refusal::Held))
                if context.settings.backups.count > 0 =>
            {
                self.retry(step, context);
            }
            Response::Failed(
                BrokerError::Transaction(Refusal::Fenced) | BrokerError::ProducerFenced { .. },
            )
            | Response::Refused(ErrorCode::INVALID_PRODUCER_EPOCH | ErrorCode::PRODUCER_FENCED) => {
                context.coverage.note(CoverageEvent::ZombieRefused);
                match step {
                    Step::Init | Step::End(TransactionEnd::Aborted) => self.restart(context),
                    _ => self.recover(),
                }
            }
            Response::Failed(BrokerError::Transaction(Refusal::OtherEnd))
                if matches!(step, Step::End(TransactionEnd::Committed)) =>
            {
                context.oracles.transactions.attempts.ended(self.attempt, TransactionEnd::Aborted)?;
                self.recover();
            }
            Response::Failed(BrokerError::OutOfOrderSequence { .. }) if is_doubtful => self.recover(),
            Response::Failed(BrokerError::Transaction(Refusal::UnknownProducer))
            | Response::Refused(ErrorCode::INVALID_PRODUCER_ID_MAPPING)
                if TableSizes::current() != TableSizes::REAL =>
            {
                context.coverage.note(CoverageEvent::IdEvicted);
                self.steps = [Step::Init].into();
            }
            Response::Failed(BrokerError::InvalidDeliveryTime { .. })
                if context.settings.kept.age_ms.is_some() =>
            {
                self.retry(step, context);
            }
            // The log has expired the producer.
            Response::Failed(BrokerError::UnknownProducer { .. }) => self.recover(),
            Response::Failed(error) if is_gone(error) => {
                self.channels.clear();
                self.recover();
            }
            _ => return Err(Violation::of(SERVED, format!("{step:?}: {response:?}; {self:?}"))),
        }
        Ok(())
    }

    /// The request of `step` may have taken effect, or may still do so.
    fn unanswered(&mut self, step: Step, context: &mut Context<'_>) {
        self.move_to(&step, None);
        self.has_unanswered_offsets |= matches!(step, Step::Stage(_));
        let gives_up = !context.calm && context.chance.one_in(2);
        match (step, self.style) {
            (Step::End(_), Style::NextSequence | Style::SameSequence) if gives_up => self.restart(context),
            (Step::Write(_) | Step::Stage(_), Style::NewProtocol | Style::NewEpoch) if gives_up => {
                self.recover();
            }
            (Step::Stage(_), _) if gives_up => self.steps = [Step::End(TransactionEnd::Aborted)].into(),
            (Step::Write(writes), style) if gives_up => {
                for Write { log, batch, .. } in writes {
                    self.doubtful.insert(log);
                    if style == Style::SameSequence {
                        self.sequences.insert(log, batch.header().base_sequence);
                    }
                }
                self.steps = [Step::End(TransactionEnd::Aborted)].into();
            }
            (_, _) if gives_up && context.chance.one_in(3) => self.restart(context),
            (step, _) => self.retry(step, context),
        }
    }

    /// The next request of `step` goes to this node, or to a random one.
    fn move_to(&mut self, step: &Step, node: Option<NodeId>) {
        let Some(target) = target(step) else { return };
        self.leaders.remove(&target);
        self.leaders.extend(node.map(|node| (target, node)));
    }

    fn retry(&mut self, step: Step, context: &mut Context<'_>) {
        self.steps.push_front(step);
        self.resumes = context.now.after(context.chance.between(1_000, 20_000));
    }

    /// Gives the attempt up, and gets the next epoch.
    fn recover(&mut self) {
        let is_new = self.style == Style::NewProtocol;
        self.steps = [if is_new { Step::End(TransactionEnd::Aborted) } else { Step::Init }].into();
    }

    /// Its process ends, and another one starts soon.
    fn restart(&mut self, context: &mut Context<'_>) {
        self.producer = None;
        self.steps = VecDeque::new();
        self.runs += 1;
        self.resumes = context.now.after(context.chance.below(if context.calm { 50_000 } else { 800_000 }));
        if self.role == Role::Writer && context.chance.one_in(2) {
            self.id = writer_id(context.chance);
        }
    }
}

fn writer_id(chance: &mut Chance) -> String {
    format!("writer-{:x}", chance.draw())
}

/// `None` if any node can answer.
fn target(step: &Step) -> Option<Target> {
    match step {
        Step::Init | Step::AddLogs(_) | Step::AddGroup | Step::End(_) => Some(Target::Coordinator),
        Step::ReadOffset | Step::Stage(_) => Some(Target::ConsumerGroup),
        Step::Write(writes) => writes.first().map(|write| Target::Log(write.log)),
        Step::Find(_) | Step::ReadInput(_) | Step::Begin | Step::Make(_) | Step::Pause(_) => None,
    }
}
