//! A worker of a share group: a native one, or one with sessions as Kafka's clients have them.
//!
//! - It takes a few records, and accepts, releases, rejects or returns each. It has several such jobs at once.
//! - It sends about half of its results with its next take. A native worker reports why some jobs have failed.
//! - It renews the locks of long jobs, stalls beyond its locks, and dies with its records or closes its session.
//! - A native worker retries an acknowledgement at any node. A session knows only its own node.
//! - It repeats some acknowledgements later, when another worker may have the records.
//!
//! After the faults it accepts everything, without a pause. The checkers get its requests where the nodes serve them.

use tidelog_broker::BrokerError;
use tidelog_messages::protocol::{
    AcknowledgeType, Acknowledgements, ChannelInfo, FailureReport, TakeRequest,
};
use tidelog_wire::ids::{LogId, NodeId, Offset};

use super::protocol::{Call, Delivery, QueueRequest, Request, Response, channel_name, is_gone, ranges_of};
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
    report: Option<FailureReport>,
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
            (job, Response::Taken(delivery)) => {
                match job {
                    Some(job) if delivery.is_acknowledged => self.settle(job, &Response::Done, context),
                    job => self.jobs.extend(job.map(|job| Job { attempts: job.attempts + 1, ..job })),
                }

                self.begin(call.node, &delivery, context);
                // A native take does not tell that the leaders have changed.
                if !delivery.errors.is_empty() || delivery.logs.is_empty() && context.chance.one_in(3) {
                    self.channel = None;
                }
                if context.calm && !delivery.logs.is_empty() {
                    self.act(context);
                }
            }
            (Some(job), response) => self.settle(job, &response, context),
            (None, Response::Channel(channel)) => self.channel = channel,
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
            let request = self.acknowledgement(&job, context);
            self.send(job.node, request, context);
            self.sent = Some(job);
        } else if self.jobs.len() < JOBS_MAX {
            let Some((log, leader)) = context.any_log(self.channel.as_ref()) else {
                return context.send(None, Request::Metadata { name: channel_name(self.group.channel) });
            };
            let request = self.take(log, leader, Vec::new(), context);
            self.send(leader, request, context);
        }
    }

    /// The next request for a job. Only its first attempt may come with a take.
    fn acknowledgement(&self, job: &Job, context: &mut Context<'_>) -> QueueRequest {
        let Job { log, token, .. } = *job;
        if job.renewals > 0 {
            let kinds = job.results.iter().map(|(offset, _)| (*offset, AcknowledgeType::Renew)).collect();
            return QueueRequest::Acknowledge { log, token, kinds, report: None };
        }

        let may_take = job.attempts == 0 && job.report.is_none() && self.jobs.len() < JOBS_MAX;
        if may_take && self.led_by(job.node).contains(&log) && (context.calm || context.chance.one_in(2)) {
            let results =
                Acknowledgements { log, holder: token.unwrap_or(0), ranges: ranges_of(&job.results) };
            return self.take(log, job.node, vec![results], context);
        }
        QueueRequest::Acknowledge { log, token, kinds: job.results.clone(), report: job.report.clone() }
    }

    fn led_by(&self, leader: Option<NodeId>) -> Vec<LogId> {
        let partitions = self.channel.iter().flat_map(|channel| &channel.partitions);
        partitions.filter(|found| found.leader == leader).map(|found| found.log).collect()
    }

    fn take(
        &self,
        log: LogId,
        leader: Option<NodeId>,
        acknowledgements: Vec<Acknowledgements>,
        context: &mut Context<'_>,
    ) -> QueueRequest {
        let request = TakeRequest {
            group: self.group.name.clone(),
            generation: log.generation,
            records_max: context.chance.pick(&[0, 1, 1, 2, 4, 4, 8, 8, 16, 16]).unwrap_or(1),
            bytes_max: context.chance.pick(&[1, 400, 1 << 16, 1 << 16]).unwrap_or(1),
            wait_ms: 100,
            acknowledgements,
        };
        QueueRequest::Take { request, logs: self.has_sessions.then(|| self.led_by(leader)) }
    }

    /// Decides what becomes of the records of a take.
    fn begin(&mut self, node: NodeId, delivery: &Delivery, context: &mut Context<'_>) {
        let settings = &context.settings.queues;
        let is_calm = context.calm;
        let lock_micros = self.group.lock_ms.unsigned_abs() * 1_000;
        for handed in &delivery.logs {
            let trouble = (!is_calm && context.chance.one_in(settings.stall_one_in / 2))
                .then(|| context.chance.below(4));
            let (renewals, pause) = match trouble {
                None if is_calm => (0, 0),
                None => (0, context.chance.below(20_000)),
                Some(0) => return self.die(node, context),
                Some(1) => (0, context.chance.between(lock_micros / 2, lock_micros * 3 / 2)),
                Some(_) => (context.chance.between(1, 2), lock_micros / 2),
            };

            let results: Vec<_> = handed.offsets().map(|(offset, _)| (offset, result(context))).collect();
            let has_failed = results.iter().any(|(_, result)| *result != AcknowledgeType::Accept);
            let report =
                (has_failed && !self.has_sessions && context.chance.one_in(2)).then(|| report(context));
            let log = handed.log;
            let token = delivery.token;
            let at = context.now.after(pause);
            self.jobs.push(Job { node: Some(node), log, token, results, report, renewals, at, attempts: 0 });
        }
    }

    /// Forgets all records. Its session at `node` is lost, is closed, or stays silent.
    fn die(&mut self, node: NodeId, context: &mut Context<'_>) {
        self.jobs.clear();
        if self.has_sessions && !context.chance.one_in(4) {
            let end =
                if context.chance.one_in(2) { QueueRequest::EndSession } else { QueueRequest::CloseSession };
            self.send(Some(node), end, context);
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
                job.node = response.leader();
                job.attempts += 1;
                context.chance.between(5_000, 80_000)
            }
        };
        self.jobs.push(Job { at: context.now.after(pause.min(2 * lock_micros)), ..job });
    }
}

/// Why a job has failed. The message has the separator that a letter puts before it.
fn report(context: &mut Context<'_>) -> FailureReport {
    let number = context.chance.below(1_000);
    // Error output often quotes the record.
    let marker = context.oracles.encryption.marker.map_or(&[][..], |marker| marker).escape_ascii();
    FailureReport {
        message: format!("error: {number}{marker}"),
        exit_code: context.chance.pick(&[None, Some(1), Some(-9)]).flatten(),
        output: if context.chance.one_in(2) { format!("line {number}{marker}\n") } else { String::new() },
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
