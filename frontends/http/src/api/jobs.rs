//! The routes of workers: subscribe, take jobs, and acknowledge them. The broker's [`QueueGateway`] does the work.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidelog_broker::{Broker, BrokerError, LockedJob, QueueGateway};
use tidelog_messages::protocol::{AcknowledgeType, FailureReport, FoundRecord};
use tidelog_wire::ids::Generation;
use tidelog_wire::lengths::narrow;

use super::Call;
use super::handlers::{HandlerResult, done, shown};
use super::search::ChannelRecord;
use crate::problem::{Problem, Refusal};

/// Most jobs of one request.
const JOBS_MAX: u32 = 500;

#[derive(Deserialize, JsonSchema)]
pub(super) struct QueuePath {
    /// Name of the share group.
    group: String,
    /// Name of the channel.
    channel: String,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct TakeQuery {
    #[serde(flatten)]
    path: QueuePath,
    /// Most jobs. Default: 1.
    #[schemars(range(min = 1, max = JOBS_MAX))]
    count: Option<u32>,
    /// How long the node waits if there is no job.
    #[serde(default)]
    #[schemars(range(max = 30_000))]
    wait_ms: u32,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Jobs {
    /// There may be more, even if these are fewer than `count`.
    jobs: Vec<Job>,
}

#[derive(Serialize, JsonSchema)]
struct Job {
    /// Acknowledges this delivery, on any node.
    receipt: String,
    /// How often the job was delivered, including this time.
    deliveries: u32,
    /// Acknowledge the job or extend its lock within this time.
    lock_ms: u32,
    generation: Generation,
    record: ChannelRecord,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Receipts {
    #[schemars(length(max = JOBS_MAX))]
    receipts: Vec<String>,
    /// `accept`, the default, finishes the jobs. `release` counts a failure, and retries them. `reject` gives them up.
    /// `extend` lets their locks begin again.
    #[serde(default)]
    action: Action,
    /// With `release`: the time until the retry. Default: the back-off of the group.
    delay_ms: Option<u32>,
    /// With `release` or `reject`: why the jobs have failed. A dead letter has the first 255 bytes.
    message: Option<String>,
}

#[derive(Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Action {
    #[default]
    Accept,
    Release,
    Reject,
    Extend,
}

pub(super) async fn subscribe(call: Call) -> HandlerResult {
    let QueuePath { group, channel } = call.parameters()?;
    Ok(call.caller.acting()?.queues().subscribe_anywhere(&group, &channel).await.map(done)?)
}

pub(super) async fn take_jobs(call: Call) -> HandlerResult {
    let TakeQuery { path, count, wait_ms } = call.parameters()?;
    let broker = call.caller.acting()?;
    let wait = Duration::from_millis(wait_ms.into());
    let queue = gateway(&broker, &path).await?;
    let jobs = call.caller.acting_session()?.take(queue, count.unwrap_or(1), wait).await?;
    let job = |LockedJob { log, record, deliveries, lock_ms, receipt }| {
        let record = FoundRecord::whole(log.partition, &record).into();
        Job { receipt, deliveries, lock_ms, generation: log.generation, record }
    };
    Ok(shown(Jobs { jobs: jobs.into_iter().map(job).collect() }))
}

pub(super) async fn acknowledge_jobs(call: Call) -> HandlerResult {
    let path = call.parameters()?;
    let broker = call.caller.acting()?;
    let Receipts { receipts, action, delay_ms, message } = call.body()?;
    // A worker that reports a failure and forgets `action` must not finish its job.
    let kind = match (action, delay_ms, &message) {
        (Action::Accept, None, None) => AcknowledgeType::Accept,
        (Action::Extend, None, None) => AcknowledgeType::Renew,
        (Action::Reject, None, _) => AcknowledgeType::Reject,
        (Action::Release, _, _) => AcknowledgeType::Release { delay_ms },
        (_, _, _) => {
            return Err(Problem::malformed(
                "`delay_ms` needs the action `release`, and `message` that or `reject`",
            ));
        }
    };

    if receipts.len() > narrow(JOBS_MAX.into()) {
        return Err(Problem::malformed(format!(
            "it has {} receipts, the limit is {JOBS_MAX}",
            receipts.len()
        )));
    }

    let report = message.map(|message| FailureReport { message, ..FailureReport::default() });
    let failed = gateway(&broker, &path).await?.acknowledge(&receipts, kind, report).await;
    let failed = failed.map_err(|place| Refusal::UnknownReceipt { place })?;
    let places = Vec::from_iter(failed.keys().copied());

    // The highest status is one that asks for a repetition, if there is any.
    match failed.into_values().map(Problem::from).max_by_key(|problem| problem.status) {
        None => Ok(done(())),
        Some(cause) if places.len() == receipts.len() => Err(cause),
        Some(cause) => Err(Refusal::PartlyAcknowledged { places, cause }.into()),
    }
}

async fn gateway<'a>(broker: &'a Broker, path: &'a QueuePath) -> Result<QueueGateway<'a>, Problem> {
    let found = broker.queues().gateway(&path.group, &path.channel).await;
    if let Err(BrokerError::NotSubscribed { group, channel }) = &found {
        let what = format!("subscription of share group `{group}` to channel `{channel}`");
        return Err(Refusal::Missing {
            what,
            next: "create it with PUT /v1/share-groups/GROUP/channels/CHANNEL",
        }
        .into());
    }
    Ok(found?)
}
