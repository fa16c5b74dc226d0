//! An idempotent producer. It sends several batches to one log at the same time, and retries each
//! of them until it knows the outcome. If this takes too long, it gives up all its batches and
//! continues with a new producer id, as real producers do. Like a Kafka producer, it keeps its
//! sequence if the channel is created again.

use std::collections::VecDeque;

use tidelog_consensus::apply::catalogue::channel::ChannelState;
use tidelog_consensus::core::ProposeError;
use tidelog_consensus::entry::MetaCommand;
use tidelog_consensus::outcome::{Outcome, Refusal};
use tidelog_wire::batch::Batch;
use tidelog_wire::ids::{Chain, GroupId, LogId, NodeId, Partition, ProducerId};
use xxhash_rust::xxh3::xxh3_64;

use super::batches::{batch, keyed};
use super::{Context, channel_name};
use crate::chance::Chance;
use crate::clients::protocol::{Request, Response};
use crate::coverage::Seen;
use crate::oracle::acknowledged_durability::Stands;
use crate::oracle::history::{BatchName, Read};
use crate::oracle::{Oracles, Violation};
use crate::schedule::Micros;
use crate::settings::Settings;

/// Acknowledgements that each producer must receive after all faults have ended.
const PROGRESS: u64 = 5;
/// A producer whose oldest batch fails for so long looks up its channel again.
const LOOK_AGAIN_MICROS: u64 = 5_000_000;

#[derive(Debug)]
pub(super) struct Producer {
    chance: Chance,
    channel: String,
    /// Whether its records have keys, because the channels are compacted.
    has_keys: bool,
    producer: Option<ProducerId>,
    target: Option<(LogId, GroupId)>,
    next_sequence: i32,
    window: VecDeque<Pending>,
    /// Whether a log has acknowledged a batch since its sequence began.
    has_written: bool,
    /// The log of its last acknowledged batch, when that was made, and when the answer arrived.
    last_stored: Option<(LogId, Micros, Micros)>,
    /// Number and deadline of a request without a batch.
    asked: Option<(u64, Micros)>,
    /// The node that it considers the leader.
    leader: Option<NodeId>,
    numbers: u64,
    acknowledged_in_calm: u64,
}

#[derive(Debug)]
struct Pending {
    batch: Batch,
    name: BatchName,
    made: Micros,
    /// Request numbers of the attempts that may have appended the batch, or may still do so.
    tries: Vec<u64>,
    /// Time of the next attempt.
    again: Micros,
    /// The batch is acknowledged. It stays in the window until all earlier batches are acknowledged
    /// too. The reason: a log remembers only the last five batches of a producer, and rejects a
    /// retry of an older one.
    done: bool,
    /// It was the oldest batch when the log said that it does not know the producer.
    resumes: bool,
}

impl Producer {
    pub(super) fn new(number: u64, settings: &Settings, chance: Chance) -> Self {
        Self {
            chance,
            channel: channel_name(number.checked_rem(settings.channels).unwrap_or(0)),
            has_keys: settings.tombstones_ms.is_some(),
            producer: None,
            target: None,
            next_sequence: 0,
            window: VecDeque::new(),
            has_written: false,
            last_stored: None,
            asked: None,
            leader: None,
            numbers: 0,
            acknowledged_in_calm: 0,
        }
    }

    /// Describes what it still waits for at the end of a run.
    pub(super) fn waiting(&self) -> Option<String> {
        if self.acknowledged_in_calm < PROGRESS {
            return Some(format!(
                "a producer of {} received only {} of {PROGRESS} acknowledgements",
                self.channel, self.acknowledged_in_calm
            ));
        }
        let first = self.window.front()?;
        Some(format!("a producer waits for the acknowledgement of {:?} in {:?}", first.name, self.target))
    }

    fn number(&mut self) -> u64 {
        self.numbers = self.numbers.saturating_add(1);
        self.numbers
    }

    /// The known leader, or a random node.
    fn target_node(&mut self, context: &Context<'_>) -> NodeId {
        let any_node = self.chance.pick(context.nodes).unwrap_or(NodeId(0));
        self.leader.unwrap_or(any_node)
    }

    pub(super) fn wake(&mut self, context: &mut Context<'_>) -> u64 {
        if self.asked.is_some_and(|(_, deadline)| deadline <= context.now) {
            self.asked = None;
            self.leader = None;
        }
        match (self.producer, self.target) {
            (None, _) => self.ask(Request::Change(MetaCommand::MintProducer), context),
            (Some(_), None) => self.ask(Request::Lookup { name: self.channel.clone() }, context),
            (Some(producer), Some((log, group))) => {
                let patience = context.settings.expiry_micros / 2;
                if self.window.front().is_some_and(|oldest| oldest.made.after(patience) <= context.now) {
                    self.give_up();
                    // The channel may be deleted, and its group lost. Then no node says that the log is closed.
                    self.ask(Request::Lookup { name: self.channel.clone() }, context);
                    context.coverage.note(Seen::GivenUp);
                    return self.chance.duration(context.settings.pause_micros);
                }
                let window_max = context.settings.in_flight;
                let below_max = u64::try_from(self.window.len()).is_ok_and(|len| len < window_max);
                let done = context.calm && self.acknowledged_in_calm >= PROGRESS;
                if below_max && !done {
                    self.make(producer, context.now);
                }
                self.send_due(log, group, context);
            }
        }
        self.chance.duration(context.settings.pause_micros)
    }

    /// Gives up all batches of the window. Earlier attempts may still append them, but there are no
    /// new ones.
    fn give_up(&mut self) {
        self.window.clear();
        (self.producer, self.next_sequence, self.has_written) = (None, 0, false);
        self.last_stored = None;
    }

    fn ask(&mut self, request: Request, context: &mut Context<'_>) {
        if self.asked.is_none() {
            let number = self.number();
            self.asked = Some((number, context.deadline()));
            let node = self.target_node(context);
            context.send(node, number, request);
        }
    }

    fn make(&mut self, producer: ProducerId, now: Micros) {
        let sequence = self.next_sequence;
        let new = if self.has_keys { keyed } else { batch };
        let Some(batch) = new(producer, sequence, &mut self.chance) else { return };
        self.next_sequence = sequence.saturating_add(i32::try_from(batch.count()).unwrap_or(1));
        let name = BatchName { producer, sequence };
        self.window.push_back(Pending {
            batch,
            name,
            made: now,
            tries: Vec::new(),
            again: now,
            done: false,
            resumes: false,
        });
    }

    fn send_due(&mut self, log: LogId, group: GroupId, context: &mut Context<'_>) {
        let due: Vec<usize> = self
            .window
            .iter()
            .enumerate()
            .filter(|(_, pending)| !pending.done && pending.again <= context.now)
            .map(|(place, _)| place)
            .collect();
        for place in due {
            // The outcome of an earlier attempt is unknown. The leader may be down, so sometimes
            // try another node.
            if self.window.get(place).is_some_and(|pending| !pending.tries.is_empty())
                && self.chance.one_in(2)
            {
                self.leader = None;
            }
            let (number, node, deadline) = (self.number(), self.target_node(context), context.deadline());
            if let Some(pending) = self.window.get_mut(place) {
                pending.tries.push(number);
                pending.again = deadline;
                context.oracles.generation_isolation.sent(log, xxh3_64(pending.batch.chain_input()));
                let batch = pending.batch.bytes().clone();
                let resuming = Some(pending.name.producer).filter(|_| pending.resumes);
                context.send(node, number, Request::Produce { log, group, batch, resuming });
                self.leader = Some(node);
            }
        }
    }

    pub(super) fn hears(
        &mut self,
        number: u64,
        response: Response,
        context: &mut Context<'_>,
    ) -> Result<(), Violation> {
        if self.asked.is_some_and(|(asked, _)| asked == number) {
            self.asked = None;
            self.hears_answer(response);
            return Ok(());
        }
        let open = |pending: &Pending| !pending.done && pending.tries.contains(&number);
        let Some(place) = self.window.iter().position(open) else {
            return Ok(());
        };
        match response {
            Response::Done(outcome) => self.hears_outcome(place, number, &outcome, context),
            Response::Failed(failure) => {
                self.leader = failure.leader();
                // As above, for a producer with more patience.
                let oldest = self.window.front();
                if oldest.is_some_and(|oldest| oldest.made.after(LOOK_AGAIN_MICROS) <= context.now) {
                    self.ask(Request::Lookup { name: self.channel.clone() }, context);
                }
                let pause = self.chance.between(1_000, 30_000);
                if let Some(pending) = self.window.get_mut(place) {
                    pending.again = context.now.after(pause);
                    // After every other error, this attempt never appends the batch.
                    if !matches!(failure, ProposeError::MayHaveCommitted { .. }) {
                        pending.tries.retain(|sent| *sent != number);
                    }
                }
                Ok(())
            }
            Response::Channel { .. } | Response::NoChannel | Response::Read { .. } | Response::NoLog => {
                Ok(())
            }
        }
    }

    fn hears_answer(&mut self, response: Response) {
        match response {
            Response::Done(Outcome::ProducerMinted(producer)) => self.producer = Some(producer),
            Response::Channel { generation, state: ChannelState::Active, groups } => {
                // The node may not know the newest generation yet.
                if self.target.is_some_and(|(log, _)| log.generation >= generation) {
                    return;
                }
                self.window.clear();
                let count = u64::try_from(groups.len()).unwrap_or(0);
                let partition = Partition(u32::try_from(self.chance.below(count)).unwrap_or(0));
                let place = usize::try_from(partition.get()).unwrap_or(0);
                self.target = groups.get(place).map(|group| (LogId { generation, partition }, *group));
                if !self.has_written {
                    self.next_sequence = 0;
                }
            }
            Response::Failed(failure) => self.leader = failure.leader(),
            Response::Channel { .. }
            | Response::Done(_)
            | Response::NoChannel
            | Response::Read { .. }
            | Response::NoLog => self.leader = None,
        }
    }

    /// The log does not know the producer of the batch at `place`. It must not have forgotten one that may still
    /// retry a stored batch, because the producer would resume and store it twice.
    fn check_forgotten(&self, place: usize, log: LogId, context: &Context<'_>) -> Result<(), Violation> {
        let (Some((stored_in, made, heard)), Some(pending)) = (self.last_stored, self.window.get(place))
        else {
            return Ok(());
        };
        let is_recent = made.after(context.settings.expiry_micros / 2) > context.now;
        if stored_in == log && is_recent && pending.made > heard {
            let seen = format!("log {log} does not know the producer of {:?}", pending.name);
            return Err(Violation::of("a log remembers a producer while it may retry", seen));
        }
        Ok(())
    }

    fn hears_outcome(
        &mut self,
        place: usize,
        number: u64,
        outcome: &Outcome,
        context: &mut Context<'_>,
    ) -> Result<(), Violation> {
        let Some((log, _)) = self.target else { return Ok(()) };
        if let Outcome::Appended { base_offset, last_offset, chain, duplicate, .. } = outcome {
            let Some(pending) = self.window.get_mut(place) else { return Ok(()) };
            pending.done = true;
            let (name, content) = (pending.name, xxh3_64(pending.batch.chain_input()));
            if *duplicate && pending.tries == [number] {
                return Err(Violation::of(
                    "a permanently failed batch is never committed",
                    format!(
                        "log {log}: {name:?} was already at {base_offset}, although all earlier attempts \
                         had failed"
                    ),
                ));
            }
            context.coverage.add(Seen::Resumed, u64::from(pending.resumes));
            (self.has_written, self.last_stored) = (true, Some((log, pending.made, context.now)));
            while self.window.front().is_some_and(|pending| pending.done) {
                self.window.pop_front();
            }
            if context.calm {
                self.acknowledged_in_calm = self.acknowledged_in_calm.saturating_add(1);
            }
            context.coverage.add(Seen::Duplicate, u64::from(*duplicate));
            let (first, last) = (*base_offset, *last_offset);
            let read = Read { first, last, name: Some(name), content, hash: content, is_whole: true };
            return acknowledged(log, name, &read, *chain, context.oracles);
        }
        if let Outcome::Refused(Refusal::OutOfOrderSequence { expected, found, .. }) = outcome
            && expected > found
        {
            return Err(Violation::of(
                "a refused batch is never overtaken",
                format!("log {log}: {outcome:?}"),
            ));
        }
        let is_unknown = matches!(outcome, Outcome::Refused(Refusal::UnknownProducer { .. }));
        if is_unknown {
            self.check_forgotten(place, log, context)?;
        }
        if is_unknown || matches!(outcome, Outcome::Refused(Refusal::OutOfOrderSequence { .. })) {
            // An earlier batch has not arrived yet, or the log has forgotten the producer.
            context.coverage.note(Seen::OutOfOrder);
            let pause = self.chance.between(1_000, 20_000);
            if let Some(pending) = self.window.get_mut(place) {
                pending.again = context.now.after(pause);
                pending.tries.retain(|sent| *sent != number);
                pending.resumes |= is_unknown && place == 0;
            }
            return Ok(());
        }
        if matches!(outcome, Outcome::Refused(Refusal::LogClosed { .. })) {
            context.coverage.note(Seen::ClosedRefused);
            self.target = None;
            self.window.clear();
            return Ok(());
        }
        Err(Violation::of(
            "valid batches for active channels are appended",
            format!("log {log}: {outcome:?}"),
        ))
    }
}

/// Reports an acknowledged batch to all checkers that use acknowledgements.
fn acknowledged(
    log: LogId,
    name: BatchName,
    read: &Read,
    chain: Chain,
    oracles: &mut Oracles,
) -> Result<(), Violation> {
    let end = read.last.plus(1);
    let stands = Stands { first: read.first, last: read.last, content: read.content };
    oracles.exactly_once.stands(log, read)?;
    oracles.chain_agreement.is(log, end, chain, || "an acknowledgement".to_owned())?;
    oracles.high_watermark.told(log, end);
    oracles.acknowledged_durability.acknowledged(log, name, stands, &oracles.history)
}
