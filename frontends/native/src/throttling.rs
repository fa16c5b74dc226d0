//! Quotas for native clients. The name of the certificate is the user, and there is no client id.
//!
//! - A stream reads no payload until the quota allows it. The flow control of QUIC slows the client down meanwhile,
//!   and its other streams continue.
//! - A fetch waits before it takes memory for its answer. If that takes too long, it gets an answer without batches,
//!   because the client would otherwise give the node up. Its next fetch of the log gets the same place in the queue.
//!
//! Not here: buckets and waiting ([`tidelog_broker::Meter`]).

use std::time::Duration;

use bytes::Bytes;
use futures_util::TryFutureExt as _;
use tidelog_broker::{Broker, BrokerError, FetchedBatches, QuotaPermit};
use tidelog_messages::protocol::{
    Answer, ErrorReply, FetchRequest, OffsetSpec, Request, TakeRequest, TakeResult,
};
use tokio::time::{Instant, timeout};

use super::connection::Peer;
use super::stream::StreamEnd;
use tidelog_server::session::ResponseBudget;

/// How long a fetch waits for its quota, beyond the wait that it asks for. The client repeats it after 3.3 s by default.
const HOLD_MAX: Duration = Duration::from_secs(2);

/// Waits until the quota allows a payload of `bytes`. `None` if it has no quota.
pub(super) async fn admit_payload(peer: &Peer, bytes: usize) -> Result<Option<QuotaPermit>, StreamEnd> {
    if bytes == 0 || !peer.session.meter().has_quotas() {
        return Ok(None);
    }
    tokio::select! {
        biased;
        admitted = peer.session.meter().admit_produce(None, bytes) => Ok(admitted),
        _ = peer.connection.closed() => Err(StreamEnd::Gone),
    }
}

/// As [`Broker::answer`], within the quota of the client.
pub(super) async fn answer(broker: &Broker, request: Request) -> Result<Answer, ErrorReply> {
    broker
        .access()
        .within_quota(request, 0, HOLD_MAX, |request| {
            Box::pin(broker.answer(request).map_err(|error| error.reply()))
        })
        .await
}

/// As [`Records::fetch`](tidelog_broker::Records::fetch), within the quota of the client.
pub(super) async fn fetch(
    peer: &Peer,
    request: &FetchRequest,
    budget: &mut ResponseBudget,
) -> Result<FetchedBatches, BrokerError> {
    if peer.session.meter().has_quotas() {
        // On the heap, so that fetches without a quota stay small.
        Box::pin(metered(peer, request, budget)).await
    } else {
        peer.session.broker().records().fetch(request, budget).await
    }
}

async fn metered(
    peer: &Peer,
    request: &FetchRequest,
    budget: &mut ResponseBudget,
) -> Result<FetchedBatches, BrokerError> {
    let broker = peer.session.broker();
    let meter = peer.session.meter();
    let arrived = Instant::now();
    let log = Some(request.log);
    let wait = Duration::from_millis(request.max_wait_ms.into()).min(broker.limits().fetch_wait);
    let Ok(mut admitted) = timeout(wait + HOLD_MAX, meter.admit_fetch(None, log)).await else {
        return without_batches(broker, request).await;
    };
    let mut request = request.clone();

    request.max_wait_ms =
        u32::try_from(wait.saturating_sub(arrived.elapsed()).as_millis()).unwrap_or(u32::MAX);
    if let Some(admitted) = &admitted {
        request.max_bytes =
            request.max_bytes.min(u32::try_from(meter.fetch_bytes_max(admitted)).unwrap_or(u32::MAX));
    }

    let fetched = broker.records().fetch(&request, budget).await;
    if let Some(admitted) = &mut admitted {
        let bytes = fetched.iter().flat_map(|fetched| &fetched.batches).map(Bytes::len).sum();
        meter.settle_fetch(admitted, log, bytes);
    }
    fetched
}

/// Takes records of work queues, within the client's quota for reading.
pub(super) async fn take(
    peer: &Peer,
    mut request: TakeRequest,
    budget: &mut ResponseBudget,
) -> Result<(TakeResult, Vec<Bytes>), BrokerError> {
    let broker = peer.session.broker();
    let meter = peer.session.meter();
    let mut admitted = None;
    if meter.has_quotas() && request.records_max > 0 {
        let Ok(turn) = timeout(HOLD_MAX, meter.admit_fetch(None, None)).await else {
            return Ok(Default::default());
        };
        admitted = turn;
    }
    if let Some(admitted) = &admitted {
        request.bytes_max =
            request.bytes_max.min(u32::try_from(meter.fetch_bytes_max(admitted)).unwrap_or(u32::MAX));
    }

    let taken = broker.queues().take_native(&request, budget).await;
    if let Some(admitted) = &mut admitted {
        meter.settle_fetch(
            admitted,
            None,
            taken.iter().flat_map(|(_, batches)| batches).map(Bytes::len).sum(),
        );
    }
    taken
}

async fn without_batches(broker: &Broker, request: &FetchRequest) -> Result<FetchedBatches, BrokerError> {
    let FetchRequest { log, offset, any_replica, .. } = *request;
    let log_start = broker.records().offset_at(log, OffsetSpec::Earliest, any_replica).await?;
    // In this order, the first is never above the second.
    let last_stable_offset = broker.records().offset_at(log, OffsetSpec::Stable, any_replica).await?;
    let high_watermark = broker.records().offset_at(log, OffsetSpec::Latest, any_replica).await?;
    let compacted_to = broker.records().compacted_to(log)?;
    let batches = Vec::new();
    Ok(FetchedBatches {
        high_watermark,
        last_stable_offset,
        log_start,
        next_offset: offset,
        compacted_to,
        batches,
    })
}
