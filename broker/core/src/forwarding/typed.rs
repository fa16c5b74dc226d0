//! A feature that forwards a request wants the content of the answer, without matching on all kinds of
//! answers. These methods forward a typed request, which names the type of its answer.

use std::time::Duration;

use tidelog_messages::protocol::{ErrorReply, TypedRequest};
use tidelog_wire::ids::NodeId;

use super::Forwarder;

impl Forwarder<'_> {
    /// As [`Forwarder::route`]: the leader or the coordinator answers.
    pub(crate) async fn ask<T>(self, request: TypedRequest<T>) -> Result<T, ErrorReply> {
        request.call(|request, payload| self.route(request, payload)).await
    }

    /// As [`Forwarder::call_node`]: `node` answers, once. The request has no payload.
    pub(crate) async fn ask_node<T>(self, node: NodeId, request: TypedRequest<T>) -> Result<T, ErrorReply> {
        request.call_without_payload(|request| self.call_node(node, request)).await
    }

    /// As [`Forwarder::send`]: `node` answers, and the request waits for no turn.
    pub(crate) async fn ask_at_once<T>(
        self,
        node: NodeId,
        request: TypedRequest<T>,
    ) -> Result<T, ErrorReply> {
        request.call(|request, payload| self.send(node, request, payload)).await
    }

    /// As [`Forwarder::call_all`]: all connected members answer. Errors and answers of another kind are left out.
    pub(crate) async fn ask_all<T>(self, request: TypedRequest<T>, within: Duration) -> Vec<(NodeId, T)> {
        assert!(request.payload().is_empty(), "a request to all members has no payload");
        let answers = self.call_all(request.request().clone(), within).await;
        answers.into_iter().filter_map(|(node, answer)| Some((node, request.content_of(answer)?))).collect()
    }
}
