//! Makes the changes of users, rules, quotas or replicas in one request, one after the other.
//!
//! Each attempt takes seconds if the meta group has no leader. So the first such failure ends the attempts, and the
//! later changes get an error that clients retry.

use bytes::Bytes;
use tidelog_broker::Broker;
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::kafka::ErrorCode;
use tidelog_messages::protocol::{AccessRequest, Request, Retry};

use crate::errors::{self, Refusal};

/// The changes of one request.
pub(super) struct Changes<'a> {
    broker: &'a Broker,
    /// The error for all further changes.
    ended: Option<Refusal>,
}

impl<'a> Changes<'a> {
    /// Fails unless the client has this permission on the cluster.
    pub(super) fn begin(broker: &'a Broker, operation: Operation) -> Result<Self, Refusal> {
        broker.check(operation, ResourceKind::Cluster, "").map_err(|error| errors::of_cluster(&error))?;
        Ok(Self { broker, ended: None })
    }

    /// Returns once the change is durable on a majority. After `REQUEST_TIMED_OUT`, its fate is unknown.
    pub(super) async fn make(&mut self, change: AccessRequest) -> Result<(), Refusal> {
        self.request(Request::Access(change)).await
    }

    /// As [`Changes::make`], for any change of the catalogue.
    pub(super) async fn request(&mut self, change: Request) -> Result<(), Refusal> {
        if let Some(ended) = &self.ended {
            return Err(ended.clone());
        }

        let Err(reply) = self.broker.call(change, Bytes::new()).await else { return Ok(()) };
        if reply.retry != Retry::Never {
            let message =
                "nothing was done, because the cluster did not confirm an earlier change of this request";
            self.ended = Some((ErrorCode::NOT_CONTROLLER, message.to_owned()));
        }
        Err(errors::of_reply(reply))
    }
}
