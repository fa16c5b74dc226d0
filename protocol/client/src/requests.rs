//! The client as a [`Cluster`], for programs that build requests of the native protocol themselves.
//!
//! A request has the same retries, time limits and errors as the method of [`Client`] that sends it.

#![expect(clippy::wildcard_enum_match_arm, reason = "only a few requests and errors are special")]

use bytes::Bytes;
use tidelog_messages::protocol::{
    AccessRequest, Answer, Cluster, CreatedChannel, PendingAnswer, Request, RequestError, RequestErrorKind,
};
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{LogId, NodeId};

use crate::admin::leader_of;
use crate::client::{Call, Client, Target};
use crate::error::ClientError;
use crate::link::Lane;

impl Cluster for Client {
    type Error = RequestError;

    fn call(&self, request: Request, payload: Bytes) -> PendingAnswer<'_, RequestError> {
        Box::pin(async move {
            Ok(match request {
                Request::Metadata { channels } => Answer::Metadata(self.metadata(channels).await?),
                Request::Cluster => Answer::Cluster(Box::new(self.cluster().await?)),
                Request::CreateChannels { mut channels, options } if channels.len() == 1 => {
                    let (generation, uuid) = self.create_channel_with(channels.remove(0), options).await?;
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
        let has_batch = matches!(request, Request::Produce { .. } | Request::Copy { .. });
        let lane = if has_batch { Lane::Produce } else { Lane::Control };
        Box::pin(
            async move { Ok(self.answer(Call { lane, payload, ..self.call_of(leader, &request) }).await?.1) },
        )
    }

    fn send(&self, node: NodeId, request: Request) -> PendingAnswer<'_, RequestError> {
        Box::pin(async move {
            let call = match request {
                Request::Access(AccessRequest::Certificates | AccessRequest::Revocations) => {
                    self.short_call(node, &request)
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
