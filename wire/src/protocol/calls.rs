//! The trait for code that sends requests to a cluster, and need not know how they get there.

use std::fmt::Debug;
use std::pin::Pin;

use bytes::Bytes;

use super::{Answer, ErrorReply, Request};
use crate::ids::NodeId;

/// The answer to a request, or the reason why there is none.
pub type PendingAnswer<'a> = Pin<Box<dyn Future<Output = Result<Answer, ErrorReply>> + Send + 'a>>;

/// Takes requests to the nodes of a cluster.
pub trait Cluster: Debug + Send + Sync {
    /// Lets the node answer that must do so: the leader or the coordinator. Repeats the request for a limited time, but
    /// only while the errors say that nothing was done.
    fn call(&self, request: Request, payload: Bytes) -> PendingAnswer<'_>;

    /// Lets `node` answer, once. The caller limits the time, and how many such requests are open.
    fn send(&self, node: NodeId, request: Request) -> PendingAnswer<'_>;
}
