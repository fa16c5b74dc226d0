//! Sends typed requests for the methods of the client. The client is also a [`Cluster`], for programs that build requests of the
//! native protocol themselves. Such a request has the same retries, time limits and errors as the method that sends it.

#![expect(clippy::wildcard_enum_match_arm, reason = "only a few requests and errors are special")]

use bytes::Bytes;
use tidelog_messages::protocol::{
    AccessRequest, Answer, Cluster, CreatedChannel, PendingAnswer, Request, RequestError, RequestErrorKind,
    TypedRequest, UnexpectedAnswer, typed,
};
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{LogId, NodeId, ProducerId};
use tokio::time::Instant;

use crate::client::{Call, Client, Target};
use crate::error::{ClientError, Outcome};
use crate::link::Lane;

impl Client {
    pub(crate) async fn init_producer(&self, deadline: Instant) -> Result<(ProducerId, i16), ClientError> {
        let request = typed::init_producer();
        self.ask_with(&request, Call { deadline, ..self.call_of(Target::Any, request.request()) }).await
    }

    /// Sends a request whose answer has no content.
    pub(crate) async fn done(&self, target: Target, request: Request) -> Result<(), ClientError> {
        self.ask(target, typed::done(request)).await
    }

    /// Sends a request without a payload, with the usual time limits. Returns the content of its answer.
    pub(crate) async fn ask<T>(&self, target: Target, request: TypedRequest<T>) -> Result<T, ClientError> {
        self.ask_with(&request, self.call_of(target, request.request())).await
    }

    /// As [`Client::ask`], for a `call` of the request that has its own limits, lane or payload.
    pub(crate) async fn ask_with<T>(
        &self,
        request: &TypedRequest<T>,
        call: Call<'_>,
    ) -> Result<T, ClientError> {
        let (node, answer) = self.answer(call).await?;
        content_of(request, node, answer)
    }

    /// Makes the call, and returns the node that answered and its answer.
    pub(crate) async fn answer(&self, call: Call<'_>) -> Result<(NodeId, Answer), ClientError> {
        let (node, answered) = self.call(&call).await?;
        let refused =
            |reply| ClientError::Refused { node, what: call.request.description().to_owned(), reply };
        Ok((node, answered.answer.map_err(refused)?))
    }
}

pub(crate) fn leader_of(channel: &str, log: LogId) -> Target {
    Target::Leader { channel: channel.to_owned(), log }
}

/// The content of the answer of `node`. An answer of another kind is an error.
pub(crate) fn content_of<T>(
    request: &TypedRequest<T>,
    node: NodeId,
    answer: Answer,
) -> Result<T, ClientError> {
    request.content_of(answer).ok_or_else(|| unexpected(node, request.request()))
}

pub(crate) fn unexpected(node: NodeId, request: &Request) -> ClientError {
    let outcome = Outcome::unanswered(request);
    ClientError::UnexpectedAnswer(UnexpectedAnswer { node: Some(node), what: request.description(), outcome })
}

impl Cluster for Client {
    type Error = RequestError;

    fn call(&self, request: Request, payload: Bytes) -> PendingAnswer<'_, RequestError> {
        Box::pin(async move {
            Ok(match request {
                Request::Metadata { channels } => Answer::Metadata(self.metadata(channels).await?),
                Request::Cluster => Answer::Cluster(Box::new(self.admin().cluster().await?)),
                Request::CreateChannels { mut channels, options } if channels.len() == 1 => {
                    let (generation, uuid) =
                        self.admin().create_channel_with(channels.remove(0), options).await?;
                    Answer::ChannelsCreated(vec![Ok(CreatedChannel { generation, uuid })])
                }
                request => self.answer(Call { payload, ..self.call_of(Target::Any, &request) }).await?.1,
            })
        })
    }

    fn call_leader(
        &self,
        channel: &str,
        log: LogId,
        request: Request,
        payload: Bytes,
    ) -> PendingAnswer<'_, RequestError> {
        let leader = leader_of(channel, log);
        let lane = if request.appends_batch() { Lane::Produce } else { Lane::Control };
        Box::pin(
            async move { Ok(self.answer(Call { lane, payload, ..self.call_of(leader, &request) }).await?.1) },
        )
    }

    fn send(&self, node: NodeId, request: Request) -> PendingAnswer<'_, RequestError> {
        Box::pin(async move {
            let call = match request {
                Request::Access(AccessRequest::Certificates | AccessRequest::Revocations) => {
                    self.admin().short_call(node, &request)
                }
                _ => self.call_of(Target::Node(node), &request),
            };
            Ok(self.answer(call).await?.1)
        })
    }
}

impl From<ClientError> for RequestError {
    fn from(error: ClientError) -> Self {
        let kind = match error {
            ClientError::Timeout { .. } | ClientError::Unreachable { .. } => RequestErrorKind::Unavailable,
            _ if error.may_have_committed() => RequestErrorKind::MayHaveCommitted,
            _ => RequestErrorKind::Permanent,
        };
        Self { kind, code: error.code(), message: error.to_string(), reply: error.reply().cloned() }
    }
}
