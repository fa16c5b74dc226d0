//! The operator of one share group: configures it, subscribes it, and describes it.
//!
//! It creates the channel for dead letters, in some runs late. If channels are deleted in the run, it deletes that one
//! too. At the end, the description of the group must agree with what the checkers know.

use tidelog_broker::Setting;
use tidelog_wire::protocol::{NewChannel, QueueInfo, ShareGroupInfo};

use super::protocol::{Call, QueueRequest, Request, Response, channel_name};
use super::{Client, Context};
use crate::coverage::Seen;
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
                let (name, segment_bytes) =
                    (DEAD_LETTERS.to_owned(), Some(context.settings.segment_bytes * 4));
                let channel = NewChannel { name, partitions: 2, replicas: None, segment_bytes };
                let settings = vec![(Setting::MaxMessageBytes, LETTER_BATCH_BYTES.to_owned())];
                context.send(None, Request::Create { channel, settings });
            }
            (_, Response::Channel(Some(channel))) => {
                if !context.calm && context.settings.admin_micros > 0 && context.chance.one_in(20) {
                    context
                        .send(None, Request::Delete { name: channel.name, generation: channel.generation });
                }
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
        Self { group: group.clone(), is_configured: false, is_subscribed: false, unfinished }
    }

    fn next_request(&self, context: &mut Context<'_>) -> Request {
        let request = if !self.is_configured {
            QueueRequest::Configure(self.group.texts().into())
        } else if !self.is_subscribed {
            QueueRequest::Subscribe { channel: channel_name(self.group.channel) }
        } else if context.now.0 >= context.settings.queues.letters_from_micros && context.chance.one_in(2) {
            return Request::Metadata { name: DEAD_LETTERS.to_owned() };
        } else {
            QueueRequest::Describe
        };
        Request::Queue(self.group.name.clone(), request)
    }

    fn compare(&mut self, found: &ShareGroupInfo, context: &mut Context<'_>) {
        let is_stuck = |queue: &QueueInfo| queue.dead > 0 && queue.trouble.is_some();
        context.coverage.add(Seen::LettersWaited, u64::from(found.queues.iter().any(is_stuck)));
        let given_up = |queue: &QueueInfo| context.oracles.queues.given_up(&self.group.name, queue.log);
        let open =
            found.queues.iter().find(|queue| queue.unfinished() > 0 || queue.given_up != given_up(queue));
        let is_complete = context.calm && found.unknown.is_empty() && !found.queues.is_empty();
        self.unfinished = open
            .map(|queue| format!("{queue:?}, and {} records were given up", given_up(queue)))
            .or_else(|| (!is_complete).then(|| format!("the queues of {:?} are unknown", found.unknown)));
    }
}
