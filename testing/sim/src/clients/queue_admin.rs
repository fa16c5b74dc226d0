//! The operator of one share group: configures it, subscribes it, and describes it.
//!
//! It creates the channel for dead letters, in some runs late. If channels are deleted in the run, it deletes that one
//! too. During the faults it lists, retries and discards dead letters, and repeats old retries. In some runs it withdraws
//! a right that the letters need, and gives it back.
//!
//! At the end, the description of the group must agree with what the checkers know.

use tidelog_broker::Setting;
use tidelog_messages::protocol::{
    AccessRequest, DeadLetterAction, DeadLetterInfo, NewChannel, QueueInfo, ShareGroupInfo,
};
use tidelog_state::channels::settings::UNUSED_MS_MIN;
use tidelog_wire::ids::{LogId, Offset};

use super::protocol::{Call, QueueRequest, Request, Response, channel_name};
use super::{Client, Context};
use crate::coverage::CoverageEvent;
use crate::oracle::Violation;
use crate::settings::{DEAD_LETTERS, ShareGroup};

/// A batch of letters fits into an entry of a node with little memory.
const LETTER_BATCH_BYTES: &str = "2000";

#[derive(Debug)]
pub(super) struct QueueAdmin {
    group: ShareGroup,
    is_configured: bool,
    is_subscribed: bool,
    /// Why the last description is not that of a group that has finished everything.
    unfinished: Option<String>,
    /// The logs with dead records or letters in that description, each with the start of its queue.
    with_dead: Vec<(LogId, Offset)>,
    /// Its retries so far.
    retries: Vec<QueueRequest>,
}

impl Client for QueueAdmin {
    fn wake(&mut self, context: &mut Context<'_>) -> u64 {
        if context.is_idle() {
            let request = self.next_request(context);
            context.send(None, request);
        }
        if self.is_subscribed { context.chance.between(50_000, 250_000) } else { 30_000 }
    }

    fn hears(&mut self, call: &Call, response: Response, context: &mut Context<'_>) -> Result<(), Violation> {
        match (&call.request, response) {
            (Request::Queue(_, QueueRequest::Configure(_)), Response::Done) => self.is_configured = true,
            (Request::Queue(_, QueueRequest::Subscribe { .. }), Response::Done) => self.is_subscribed = true,
            (_, Response::Described(None)) => {
                let seen = format!("node {} knows no group {}", call.node, self.group.name);
                return Err(Violation::of("a share group stays", seen));
            }
            (_, Response::Described(Some(found))) => self.compare(&found, context),
            (_, Response::Channel(None)) => {
                let name = DEAD_LETTERS.to_owned();
                let segment_bytes = Some(context.settings.segment_bytes * 4);
                let channel = NewChannel { name, partitions: 2, replicas: None, segment_bytes };
                let mut settings = vec![(Setting::MaxMessageBytes, LETTER_BATCH_BYTES.to_owned())];
                // No client uses it while the run lingers. Only the queues keep it.
                settings.extend(
                    context.settings.lingers.then(|| (Setting::DeleteUnusedMs, UNUSED_MS_MIN.to_string())),
                );
                context.send(None, Request::Create { channel, settings });
            }
            (_, Response::Channel(Some(channel))) => {
                if !context.calm && context.settings.admin_micros > 0 && context.chance.one_in(20) {
                    context
                        .send(None, Request::Delete { name: channel.name, generation: channel.generation });
                }
            }
            (Request::Queue(_, QueueRequest::DeadLetters { log, .. }), Response::DeadLetters(listed)) => {
                if let Some(request) = self.settlement(*log, &listed, context) {
                    context.send(Some(call.node), Request::Queue(self.group.name.clone(), request));
                }
            }
            (Request::Access(change), response) if response.leader().is_some() && !context.calm => {
                context.send(response.leader(), Request::Access(change.clone()));
            }
            (Request::Queue(name, request), response) if response.leader().is_some() && !context.calm => {
                context.send(response.leader(), Request::Queue(name.clone(), request.clone()));
            }
            (_, _) => {}
        }
        Ok(())
    }

    fn waiting(&self) -> Option<String> {
        self.unfinished.as_ref().map(|why| format!("share group {}: {why}", self.group.name))
    }
}

impl QueueAdmin {
    pub(super) fn new(group: &ShareGroup) -> Self {
        let unfinished = Some("not described yet".to_owned());
        Self {
            group: group.clone(),
            is_configured: false,
            is_subscribed: false,
            unfinished,
            with_dead: Vec::new(),
            retries: Vec::new(),
        }
    }

    fn next_request(&self, context: &mut Context<'_>) -> Request {
        let request = if !self.is_configured {
            QueueRequest::Configure(self.group.texts().into())
        } else if !self.is_subscribed {
            QueueRequest::Subscribe { channel: channel_name(self.group.channel) }
        } else if let Some(change) = self.change_of_right(context) {
            return Request::Access(change);
        } else if let Some(request) = self.about_dead_letters(context) {
            request
        } else if context.now.0 >= context.settings.queues.letters_from_micros && context.chance.one_in(2) {
            return Request::Metadata { name: DEAD_LETTERS.to_owned() };
        } else {
            QueueRequest::Describe
        };
        Request::Queue(self.group.name.clone(), request)
    }

    /// A late withdrawal may follow the last grant. So it asks the checkers which right is missing.
    fn change_of_right(&self, context: &mut Context<'_>) -> Option<AccessRequest> {
        if let Some(rule) = context.oracles.queues.missing_right(&self.group.name) {
            return (context.calm || context.chance.one_in(4)).then_some(AccessRequest::Allow(rule));
        }

        let rights = self.group.rights();
        let rule = context.chance.pick(&rights.iter().collect::<Vec<_>>())?;
        (!context.calm && context.chance.one_in(15)).then(|| AccessRequest::Withdraw(rule.clone()))
    }

    /// Lists the oldest dead letters, whose records may be gone, or the newest ones. Or repeats a retry, whose records may
    /// be accepted by now.
    fn about_dead_letters(&self, context: &mut Context<'_>) -> Option<QueueRequest> {
        if context.calm || !context.chance.one_in(3) {
            return None;
        }
        if context.chance.one_in(4) {
            return context.chance.pick(&self.retries.iter().collect::<Vec<_>>()).cloned();
        }

        let (log, start) = context.chance.pick(&self.with_dead)?;
        Some(QueueRequest::DeadLetters {
            log,
            from: if context.chance.one_in(4) { start } else { Offset::ZERO },
        })
    }

    /// Retries or discards some of the listed dead letters.
    fn settlement(
        &mut self,
        log: LogId,
        listed: &[DeadLetterInfo],
        context: &mut Context<'_>,
    ) -> Option<QueueRequest> {
        let offsets: Vec<_> =
            listed.iter().map(|dead| dead.offset).filter(|_| context.chance.one_in(2)).collect();
        if offsets.is_empty() || context.calm {
            return None;
        }
        if context.chance.one_in(4) {
            return Some(QueueRequest::Settle { log, offsets, action: DeadLetterAction::Discard });
        }

        self.retries.push(QueueRequest::Settle { log, offsets, action: DeadLetterAction::Retry });
        self.retries.last().cloned()
    }

    fn compare(&mut self, found: &ShareGroupInfo, context: &mut Context<'_>) {
        let is_stuck = |queue: &QueueInfo| queue.dead > 0 && queue.trouble.is_some();
        context.coverage.add(CoverageEvent::LettersWaited, u64::from(found.queues.iter().any(is_stuck)));
        let has_unclaimed = found.queues.iter().any(|queue| queue.unclaimed.is_some());
        context.coverage.add(CoverageEvent::RecordUnclaimed, u64::from(has_unclaimed));

        let with_dead = found.queues.iter().filter(|queue| queue.dead + queue.dead_letters > 0);
        self.with_dead = with_dead.map(|queue| (queue.log, queue.start)).collect();
        let totals = |queue: &QueueInfo| context.oracles.queues.totals(&self.group.name, queue.log);
        let open = found.queues.iter().find(|queue| {
            queue.unfinished() > 0 || [queue.given_up, queue.dead_letters, queue.accepted] != totals(queue)
        });
        let is_complete = context.calm && found.unknown.is_empty() && !found.queues.is_empty();
        self.unfinished = open
            .map(|queue| {
                format!("{queue:?}, and given up, dead letters and accepted are {:?}", totals(queue))
            })
            .or_else(|| (!is_complete).then(|| format!("the queues of {:?} are unknown", found.unknown)));
    }
}
