//! The front-end for work queues: passes the requests of workers and their operator to the broker.
//!
//! As with Kafka's clients, a connection has at most one session, which ends with it. Native workers have none.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidelog_broker::{Broker, BrokerError, TakeLimits, WorkQueues, Worker};
use tidelog_wire::ids::LogId;
use tidelog_wire::protocol::{Acknowledgement, TakeRequest};

use super::protocol::{Delivery, Handed, QueueRequest, Response};
use super::serve::Unlimited;

/// The session of a connection. Its first take begins it.
#[derive(Debug, Default)]
pub(super) struct ShareSession(Mutex<Option<Arc<Worker>>>);

impl ShareSession {
    fn current(&self) -> MutexGuard<'_, Option<Arc<Worker>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn open(&self, queues: WorkQueues<'_>, group: &str) -> Result<Arc<Worker>, BrokerError> {
        let known = self.current().clone();
        let worker = known.map_or_else(|| queues.session(group).map(Arc::new), Ok)?;
        Ok(Arc::clone(self.current().insert(worker)))
    }
}

pub(super) async fn execute(
    broker: &Broker,
    session: &ShareSession,
    (group, request): (&str, &QueueRequest),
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
            return take(queues, &*session.open(queues, group)?, request, logs).await;
        }
        QueueRequest::Acknowledge { log, token, kinds } => {
            let native = token.map(|token| Arc::new(Worker::with_token(token)));
            let no_session = || BrokerError::NotReady { what: "a session".to_owned() };
            let worker = native.or_else(|| session.current().clone()).ok_or_else(no_session)?;
            let mut ranges: Vec<Acknowledgement> = Vec::new();
            for &(offset, kind) in kinds {
                match ranges.last_mut() {
                    Some(range) if range.last.plus(1) == offset && range.kind == kind => range.last = offset,
                    _ => ranges.push(Acknowledgement { first: offset, last: offset, kind }),
                }
            }
            queues.acknowledge((group, &worker), *log, ranges).await?;
        }
        QueueRequest::EndSession => drop(session.current().take()),
    }
    Ok(Response::Done)
}

async fn take_native(queues: WorkQueues<'_>, request: &TakeRequest) -> Result<Response, BrokerError> {
    let (taken, batches) = queues.take_native(request, &mut Unlimited).await?;
    let (mut batches, mut logs) = (batches.into_iter(), Vec::new());
    for log in taken.logs {
        let (mut own, mut left) = (Vec::new(), usize::try_from(log.bytes).unwrap_or(usize::MAX));
        while left > 0
            && let Some(batch) = batches.next()
        {
            left = left.saturating_sub(batch.len());
            own.push(batch);
        }
        logs.push(Handed { log: log.log, acquired: log.acquired, batches: own });
    }
    Ok(Response::Taken(Delivery { token: Some(taken.holder), logs, errors: Vec::new() }))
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
    let mut delivery = Delivery { token: None, logs: Vec::new(), errors: Vec::new() };
    for (log, result) in queues.take((&request.group, worker), logs, limits, &mut Unlimited).await?.logs {
        match result {
            Ok(parcel) => {
                delivery.logs.push(Handed { log, acquired: parcel.acquired, batches: parcel.batches });
            }
            Err(error) => delivery.errors.push(error),
        }
    }
    Ok(Response::Taken(delivery))
}
