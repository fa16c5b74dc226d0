//! The trait for code that sends requests to a cluster, and need not know how they get there.

use std::fmt::Debug;
use std::pin::Pin;

use bytes::Bytes;
use tidelog_wire::codes::{Code, Coded};
use tidelog_wire::ids::{LogId, NodeId};

use super::{Answer, ErrorCode, ErrorReply, Outcome, Request, Retry};

/// The answer to a request, or the reason why there is none.
pub type PendingAnswer<'a, E> = Pin<Box<dyn Future<Output = Result<Answer, E>> + Send + 'a>>;

/// Takes requests to the nodes of a cluster.
pub trait Cluster: Debug + Send + Sync {
    /// [`ErrorReply`] within a node, and [`RequestError`] for clients.
    type Error;

    /// Lets the node answer that must do so: the leader or the coordinator. Repeats the request for a limited time, but
    /// never so that it takes effect twice.
    fn call(&self, request: Request, payload: Bytes) -> PendingAnswer<'_, Self::Error>;

    /// As [`Cluster::call`], for the leader of a log. A client finds that by the name of the channel.
    fn call_leader(
        &self,
        _channel: &str,
        _log: LogId,
        request: Request,
        payload: Bytes,
    ) -> PendingAnswer<'_, Self::Error> {
        self.call(request, payload)
    }

    /// Lets `node` answer, and no other one. A node asks once, and its caller limits the time and the open requests.
    fn send(&self, node: NodeId, request: Request) -> PendingAnswer<'_, Self::Error>;
}

/// Why the request of a client has failed, after all retries.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[error("{message}")]
#[code(code)]
pub struct RequestError {
    /// The cause, for programs.
    pub kind: RequestErrorKind,
    /// The code that `message` begins with.
    pub code: Option<Code>,
    /// The cause, for people.
    pub message: String,
    /// The error of the node that has ended the request, if there is one.
    pub reply: Option<ErrorReply>,
}

/// What a [`RequestError`] means for its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestErrorKind {
    /// Nothing was done, and a repetition would fail too.
    Permanent,
    /// Nothing was done, because no node could take the request in time.
    Unavailable,
    /// The request may have taken effect, or may still do so.
    MayHaveCommitted,
}

impl RequestError {
    /// The error of a node that has refused the request for good.
    #[must_use]
    pub fn refusal(&self) -> Option<&ErrorReply> {
        self.reply.as_ref().filter(|_| self.kind == RequestErrorKind::Permanent)
    }

    /// Whether nothing was done, and a later attempt may succeed.
    #[must_use]
    pub fn is_unavailable(&self) -> bool {
        self.kind == RequestErrorKind::Unavailable
    }

    /// Whether the request may have taken effect.
    #[must_use]
    pub fn may_have_committed(&self) -> bool {
        self.kind == RequestErrorKind::MayHaveCommitted
    }

    /// Whether the request took effect.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        if self.may_have_committed() { Outcome::Unknown } else { Outcome::NotCommitted }
    }
}

impl From<ErrorReply> for RequestError {
    fn from(reply: ErrorReply) -> Self {
        let kind = match reply.retry {
            Retry::Never => RequestErrorKind::Permanent,
            Retry::Here { .. } | Retry::Leader => RequestErrorKind::Unavailable,
            Retry::MayHaveCommitted => RequestErrorKind::MayHaveCommitted,
        };
        Self { kind, code: reply.number, message: reply.message.clone(), reply: Some(reply) }
    }
}

/// A node has sent an answer that does not belong to the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[error(
    "E3118 {} sent an unexpected answer to {what}; use matching releases for client and nodes",
    node.map_or_else(|| "a node".to_owned(), |node| format!("node {node}"))
)]
pub struct UnexpectedAnswer {
    /// The caller of a [`Cluster`] does not know the node.
    pub node: Option<NodeId>,
    /// The request in words.
    pub what: &'static str,
    /// Whether the request took effect.
    pub outcome: Outcome,
}

impl From<UnexpectedAnswer> for ErrorReply {
    fn from(error: UnexpectedAnswer) -> Self {
        let did_nothing = error.outcome == Outcome::NotCommitted;
        let retry = if did_nothing { Retry::Never } else { Retry::MayHaveCommitted };
        Self::new(ErrorCode::Internal, &error, retry)
    }
}

impl From<UnexpectedAnswer> for RequestError {
    fn from(error: UnexpectedAnswer) -> Self {
        // No node has refused the request, so there is no reply.
        Self { reply: None, ..ErrorReply::from(error).into() }
    }
}

/// The `message` of a failed step, for the error of an operation whose other steps may have changed something.
///
/// It changes only words for people. Programs learn from the [`Outcome`] whether something was done.
#[must_use]
pub fn as_cause(message: &str) -> String {
    message
        .replace("nothing was done", "this step did nothing")
        .replace("nothing was changed", "this step did nothing")
}
