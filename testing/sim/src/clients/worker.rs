//! A worker of a share group: a native one, or one with sessions as Kafka's clients have them.
//!
//! - It takes a few records, and accepts, releases, rejects or returns each. It has several such jobs at once.
//! - It renews the locks of long jobs, stalls beyond its locks, and dies with its records.
//! - A native worker retries an acknowledgement at any node. A session knows only its own node.
//! - It repeats some acknowledgements later, when another worker may have the records.
//!
//! After the faults it accepts everything. The checkers get its requests where the nodes serve them.

use tidelog_broker::BrokerError;
use tidelog_wire::ids::{LogId, NodeId, Offset};
use tidelog_wire::protocol::{AcknowledgeType, ChannelInfo, TakeRequest};

use super::protocol::{Call, Delivery, QueueRequest, Request, Response, channel_name, is_gone};
use super::{Client, Context};
use crate::oracle::Violation;
use crate::schedule::Micros;
use crate::settings::ShareGroup;

/// It takes no records while it has so many jobs.
const JOBS_MAX: usize = 3;
/// It forgets a job after so many acknowledgements without a result.
const ATTEMPTS_MAX: u32 = 30;

#[derive(Debug)]
pub(super) struct Worker {
    group: ShareGroup,
    has_sessions: bool,
    channel: Option<ChannelInfo>,
    jobs: Vec<Job>,
    /// The job whose acknowledgement is on its way.
    sent: Option<Job>,
}

/// The records that one take has locked in one log.
#[derive(Debug)]
struct Job {
    /// `None` for any node.
    node: Option<NodeId>,
    log: LogId,
    token: Option<u64>,
    results: Vec<(Offset, AcknowledgeType)>,
    /// So often the worker renews the locks before it tells the results.
    renewals: u64,
    /// The time of the next request.
    at: Micros,
    attempts: u32,
}

impl Client for Worker {
    fn wake(&mut self, context: &mut Context<'_>) -> u64 {
        if context.is_idle() && context.oracles.queues.is_subscribed(&self.group.name) {
            self.act(context);
        }
        context.chance.between(5_000, 40_000)
    }

    fn hears(&mut self, call: &Call, response: Response, context: &mut Context<'_>) -> Result<(), Violation> {
        if matches!(response, Response::Disconnected) && self.has_sessions {
            self.jobs.retain(|job| job.node != Some(call.node));
        }
        match (self.sent.take(), response) {
            (Some(job), response) => self.settle(job, &response, context),
            (None, Response::Channel(channel)) => self.channel = channel,
            (None, Response::Taken(delivery)) => {
                self.begin(call.node, &delivery, context);
                // A native take does not tell that the leaders have changed.
                if !delivery.errors.is_empty() || delivery.logs.is_empty() && context.chance.one_in(3) {
                    self.channel = None;
                }
            }
            (None, _) => self.channel = None,
        }
        Ok(())
    }
}

impl Worker {
    pub(super) fn new(group: &ShareGroup, has_sessions: bool) -> Self {
        Self { group: group.clone(), has_sessions, channel: None, jobs: Vec::new(), sent: None }
    }

    fn send(&self, node: Option<NodeId>, request: QueueRequest, context: &mut Context<'_>) {
        context.send(node, Request::Queue(self.group.name.clone(), request));
    }

    fn act(&mut self, context: &mut Context<'_>) {
        if let Some(place) = self.jobs.iter().position(|job| job.at <= context.now) {
            let job = self.jobs.remove(place);
            let kind = |result| if job.renewals > 0 { AcknowledgeType::Renew } else { result };
            let kinds = job.results.iter().map(|(offset, result)| (*offset, kind(*result))).collect();
            self.send(job.node, QueueRequest::Acknowledge { log: job.log, token: job.token, kinds }, context);
            self.sent = Some(job);
        } else if self.jobs.len() < JOBS_MAX {
            self.take(context);
        }
    }

    fn take(&self, context: &mut Context<'_>) {
        let Some(((log, leader), channel)) =
            context.any_log(self.channel.as_ref()).zip(self.channel.as_ref())
        else {
            return context.send(None, Request::Metadata { name: channel_name(self.group.channel) });
        };
        let request = TakeRequest {
            group: self.group.name.clone(),
            generation: log.generation,
            records_max: context.chance.pick(&[0, 1, 1, 2, 4, 4, 8, 8, 16, 16]).unwrap_or(1),
            bytes_max: context.chance.pick(&[1, 400, 1 << 16, 1 << 16]).unwrap_or(1),
            wait_ms: 100,
        };
        let led = channel.partitions.iter().filter(|found| found.leader == leader).map(|found| found.log);
        let logs = self.has_sessions.then(|| led.collect());
        self.send(leader, QueueRequest::Take { request, logs }, context);
    }

    /// Decides what becomes of the records of a take.
    fn begin(&mut self, node: NodeId, delivery: &Delivery, context: &mut Context<'_>) {
        let (settings, is_calm) = (&context.settings.queues, context.calm);
        let lock_micros = self.group.lock_ms.unsigned_abs() * 1_000;
        for handed in &delivery.logs {
            let trouble = (!is_calm && context.chance.one_in(settings.stall_one_in / 2))
                .then(|| context.chance.below(4));
            let (renewals, pause) = match trouble {
                None => (0, context.chance.below(20_000)),
                Some(0) => return self.die(node, context),
                Some(1) => (0, context.chance.between(lock_micros / 2, lock_micros * 3 / 2)),
                Some(_) => (context.chance.between(1, 2), lock_micros / 2),
            };
            let results = handed.offsets().map(|(offset, _)| (offset, result(context))).collect();
            let (log, token, at) = (handed.log, delivery.token, context.now.after(pause));
            self.jobs.push(Job { node: Some(node), log, token, results, renewals, at, attempts: 0 });
        }
    }

    /// Forgets all records. Its session at `node` ends, or stays silent.
    fn die(&mut self, node: NodeId, context: &mut Context<'_>) {
        self.jobs.clear();
        if self.has_sessions && !context.chance.one_in(3) {
            self.send(Some(node), QueueRequest::EndSession, context);
        }
    }

    /// Takes the response to an acknowledgement.
    fn settle(&mut self, mut job: Job, response: &Response, context: &mut Context<'_>) {
        let lock_micros = self.group.lock_ms.unsigned_abs() * 1_000;
        #[expect(clippy::wildcard_enum_match_arm, reason = "all other responses leave the result open")]
        let pause = match response {
            Response::Done if job.renewals > 0 => {
                job.renewals -= 1;
                context.chance.between(lock_micros / 2, lock_micros * 9 / 10)
            }
            Response::Done if !context.calm && context.chance.one_in(6) => context.chance.duration(40_000),
            Response::Done | Response::Failed(BrokerError::LockLost { .. }) => return,
            Response::Failed(error) if is_gone(error) => return,
            _ if self.has_sessions || job.attempts == ATTEMPTS_MAX => return,
            _ => {
                (job.node, job.attempts) = (response.leader(), job.attempts + 1);
                context.chance.between(5_000, 80_000)
            }
        };
        self.jobs.push(Job { at: context.now.after(pause.min(2 * lock_micros)), ..job });
    }
}

/// What a worker says about one record.
fn result(context: &mut Context<'_>) -> AcknowledgeType {
    if context.calm || !context.chance.one_in(context.settings.queues.fail_one_in) {
        return AcknowledgeType::Accept;
    }
    match context.chance.below(8) {
        0 | 1 => AcknowledgeType::Reject,
        2 => AcknowledgeType::Return,
        3 | 4 => AcknowledgeType::Release { delay_ms: context.chance.pick(&[0, 100, 600, 1_500]) },
        _ => AcknowledgeType::Release { delay_ms: None },
    }
}
