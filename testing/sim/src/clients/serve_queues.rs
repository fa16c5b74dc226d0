//! The front-end for work queues: passes the requests of workers and their operator to the broker.
//!
//! As with Kafka's clients, a connection has at most one session, which ends with it. Native workers have none.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidelog_broker::{Broker, BrokerError, TakeLimits, WorkQueues, Worker};
use tidelog_messages::protocol::TakeRequest;
use tidelog_wire::ids::LogId;

use super::protocol::{ClientId, Delivery, LockedRecords, QueueRequest, Response, ranges_of};
use super::serve::UnlimitedBudget;

/// Most dead letters of a list. An entry that retries them fits a node with little memory.
const LISTED_MAX: u32 = 6;

/// The session of a connection. Its first take begins it.
#[derive(Debug, Default)]
pub(super) struct ShareSession(Mutex<Option<Arc<Worker>>>);

impl ShareSession {
    fn current(&self) -> MutexGuard<'_, Option<Arc<Worker>>> {
        self.0.lock()
    }

    fn open(
        &self,
        queues: WorkQueues<'_>,
        group: &str,
        client: ClientId,
    ) -> Result<Arc<Worker>, BrokerError> {
        let known = self.current().clone();
        let worker = known.map_or_else(|| queues.session(group, &format!("{client:?}")).map(Arc::new), Ok)?;
        Ok(Arc::clone(self.current().insert(worker)))
    }
}

pub(super) async fn execute(
    broker: &Broker,
    session: &ShareSession,
    client: ClientId,
    group: &str,
    request: &QueueRequest,
) -> Result<Response, BrokerError> {
    let queues = broker.queues();
    match request {
        QueueRequest::Configure(texts) => {
            let changes = texts.iter().map(|(name, value)| ((*name).to_owned(), Some(value.clone())));
            queues.configure(group, BTreeMap::from_iter(changes), false).await?;
        }
        QueueRequest::Subscribe { channel } => queues.subscribe(group, channel, Vec::new()).await?,
        QueueRequest::Describe => {
            return Ok(Response::Described(queues.describe(group).await?.map(Box::new)));
        }
        QueueRequest::Take { request, logs: None } => return take_native(queues, request).await,
        QueueRequest::Take { request, logs: Some(logs) } => {
            return take(queues, &*session.open(queues, group, client)?, request, logs).await;
        }
        QueueRequest::Acknowledge { log, token, kinds, report } => {
            let native = token.map(|token| Arc::new(Worker::with_token(token)));
            let no_session = || BrokerError::NotReady { what: "a session".to_owned() };
            let worker = native.or_else(|| session.current().clone()).ok_or_else(no_session)?;
            queues.acknowledge(group, &worker, *log, ranges_of(kinds), report.clone()).await?;
        }
        QueueRequest::EndSession => drop(session.current().take()),
        // Without the wait, the oracle knows at once that the session can no longer fail a record.
        QueueRequest::CloseSession => drop(session.current().take().map(|worker| worker.close())),
        QueueRequest::DeadLetters { log, from } => {
            return queues
                .dead_letters(group, *log, *from, LISTED_MAX, true)
                .await
                .map(Response::DeadLetters);
        }
        QueueRequest::Settle { log, offsets, action } => {
            return queues.settle(group, *log, offsets.clone(), *action).await.map(Response::Settled);
        }
    }
    Ok(Response::Done)
}

async fn take_native(queues: WorkQueues<'_>, request: &TakeRequest) -> Result<Response, BrokerError> {
    let (taken, batches) = queues.take_native(request, &mut UnlimitedBudget).await?;
    let mut batches = batches.into_iter();
    let mut logs = Vec::new();
    for log in taken.logs {
        let mut own = Vec::new();
        let mut left = usize::try_from(log.bytes).unwrap_or(usize::MAX);
        while left > 0
            && let Some(batch) = batches.next()
        {
            left = left.saturating_sub(batch.len());
            own.push(batch);
        }
        logs.push(LockedRecords { log: log.log, acquired: log.acquired, batches: own });
    }

    let token = Some(taken.holder);
    let is_acknowledged = taken.is_acknowledged;
    let jobs_max = taken.jobs_max;
    Ok(Response::Taken(Delivery { token, logs, errors: Vec::new(), is_acknowledged, jobs_max }))
}

async fn take(
    queues: WorkQueues<'_>,
    worker: &Worker,
    request: &TakeRequest,
    logs: &[LogId],
) -> Result<Response, BrokerError> {
    let size = |number: u32| usize::try_from(number).unwrap_or(usize::MAX);
    let limits = TakeLimits {
        records_max: size(request.records_max),
        bytes_max: size(request.bytes_max),
        wait: Duration::from_millis(request.wait_ms.into()),
        asks_in_turn: true,
    };

    let group = request.group.as_str();
    let mut pending = queues.pending();
    let mut acknowledging = Vec::new();
    for one in &request.acknowledgements {
        acknowledging.push(queues.acknowledge_with_take(
            group,
            worker,
            one.log,
            one.ranges.clone(),
            &mut pending,
        ));
    }

    let taken = queues.take(group, worker, logs, limits, pending, &mut UnlimitedBudget).await?;
    let mut delivery = Delivery { is_acknowledged: true, ..Delivery::default() };
    for result in acknowledging {
        delivery.is_acknowledged &= result.await.is_ok();
    }

    for (log, result) in taken.logs {
        match result {
            Ok(acquired) => {
                delivery.jobs_max = delivery.jobs_max.or(acquired.jobs_max.map(u32::from));
                delivery.logs.push(LockedRecords {
                    log,
                    acquired: acquired.ranges,
                    batches: acquired.batches,
                });
            }
            Err(error) => delivery.errors.push(error),
        }
    }
    Ok(Response::Taken(delivery))
}
