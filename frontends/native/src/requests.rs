//! Translates requests of the native protocol into calls of the broker, and its results into
//! answers.
//!
//! Only requests with batches need more than [`Broker::answer`].

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use tidelog_messages::protocol::{
    Answer, ErrorCode, ErrorReply, FetchRequest, ProtocolError, QueueAnswer, QueueRequest, Request, Retry,
};
use tidelog_wire::ids::NodeId;

use super::connection::Peer;
use tidelog_broker::{Broker, BrokerError, FetchedBatches};
use tidelog_server::session::ResponseBudget;

/// An answer, and the payload behind it.
#[derive(Debug)]
pub(super) struct Reply {
    pub(super) answer: Result<Answer, ErrorReply>,
    pub(super) payload: Vec<Bytes>,
}

impl Reply {
    fn error(error: ErrorReply) -> Self {
        Self { answer: Err(error), payload: Vec::new() }
    }

    /// The answer to a request that cannot be decoded.
    pub(super) fn undecodable(error: &ProtocolError) -> Self {
        Self::error(ErrorReply::new(ErrorCode::InvalidRequest, error, Retry::Never))
    }

    /// The answer instead of one that is too large for a frame.
    pub(super) fn unsendable(error: &ProtocolError) -> Self {
        Self::error(ErrorReply::new(ErrorCode::Internal, error, Retry::Never))
    }
}

impl From<Result<Answer, BrokerError>> for Reply {
    fn from(answer: Result<Answer, BrokerError>) -> Self {
        Self { answer: answer.map_err(|error| error.reply()), payload: Vec::new() }
    }
}

/// A reply to come, with the budget for its bytes. The caller holds the budget until the reply is
/// sent.
pub(super) type LaterReply = Pin<Box<dyn Future<Output = (Reply, Option<ResponseBudget>)> + Send>>;

/// Starts a request. A batch is verified and proposed before this function completes. Everything else
/// happens in the returned future.
pub(super) async fn begin(peer: &Arc<Peer>, request: Request, payload: Bytes) -> LaterReply {
    let broker = Arc::clone(peer.session.broker());
    // The client could not check the origin, so its generations may be those of another cluster.
    if peer.origin.is_none() && request.names_generations() && broker.origin().is_some() {
        let what = "this connection, which is older than the node's membership,".to_owned();
        return Box::pin(std::future::ready((Err(BrokerError::NotReady { what }).into(), None)));
    }
    if request.appends_batch() {
        let acknowledged = broker.records().append(&request, payload).await;
        return Box::pin(async move { (acknowledged.await.map(Answer::from).into(), None) });
    }

    let peer = Arc::clone(peer);
    Box::pin(async move {
        if let Request::Fetch(request) = &request {
            return fetch(&peer, request).await;
        }
        if let Request::Queues(QueueRequest::Take(request)) = request {
            let mut budget = peer.session.response_memory();
            return match Box::pin(super::throttling::take(&peer, request, &mut budget)).await {
                Ok((taken, payload)) => {
                    (Reply { answer: Ok(Answer::Queues(QueueAnswer::Taken(taken))), payload }, Some(budget))
                }
                Err(error) => (Reply::error(error.reply()), None),
            };
        }

        if let Request::Queues(request @ QueueRequest::Restore { .. }) = request {
            return (broker.queues().answer(request, payload).await.into(), None);
        }
        if let Request::Echo { through } = request {
            return (echo(&broker, through, payload).await, None);
        }
        (Reply { answer: super::throttling::answer(&broker, request).await, payload: Vec::new() }, None)
    })
}

/// Sends the payload back, after a round trip to another node if the request names one.
async fn echo(broker: &Broker, through: Option<NodeId>, payload: Bytes) -> Reply {
    match broker.cluster().echo(through, &payload).await {
        Ok(peer_ns) => Reply { answer: Ok(Answer::Echoed { peer_ns }), payload: vec![payload] },
        Err(error) => Reply::error(error.reply()),
    }
}

async fn fetch(peer: &Arc<Peer>, request: &FetchRequest) -> (Reply, Option<ResponseBudget>) {
    let mut budget = peer.session.response_memory();
    match super::throttling::fetch(peer, request, &mut budget).await {
        Ok(FetchedBatches {
            last_stable_offset,
            high_watermark,
            log_start,
            next_offset,
            compacted_to,
            batches,
        }) => {
            let answer =
                Answer::Fetched { high_watermark, last_stable_offset, log_start, next_offset, compacted_to };
            (Reply { answer: Ok(answer), payload: batches }, Some(budget))
        }
        Err(error) => (Reply::error(error.reply()), None),
    }
}
