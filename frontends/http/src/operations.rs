//! What the API and the console both do: one function for each operation, for the whole cluster.
//!
//! Each function takes the [`HttpCaller`], and chooses the broker for viewing or for acting itself. So a handler
//! cannot forget a login. The broker checks the permissions, and finds the node that must answer.
//!
//! A change of a channel names the generation that the caller saw. So an old form never hits a channel that
//! was created again.

mod access;
mod appends;
mod backups;
mod balance;
mod channels;
mod clients;
mod dead_letters;
mod groups;
mod mirrors;
mod offsets;
mod quotas;
mod records;
mod replicas;
mod search;
mod share_groups;
mod transactions;

use std::sync::Arc;

use bytes::Bytes;
use tidelog_broker::Broker;
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::{
    EventKind, EventPage, EventsRequest, Health, HealthRequest, Request, Sample, TypedRequest, typed,
};

pub(crate) use access::*;
pub(crate) use appends::*;
pub(crate) use backups::*;
pub(crate) use balance::*;
pub(crate) use channels::*;
pub(crate) use clients::*;
pub(crate) use dead_letters::*;
pub(crate) use groups::*;
pub(crate) use mirrors::*;
pub(crate) use offsets::*;
pub(crate) use quotas::*;
pub(crate) use records::*;
pub(crate) use replicas::*;
pub(crate) use search::*;
pub(crate) use share_groups::*;
pub(crate) use transactions::*;

use super::caller::HttpCaller;
use super::problem::Problem;

/// The verdict for the cluster.
pub(crate) async fn verdict(caller: &HttpCaller) -> Result<Arc<Health>, Problem> {
    Ok(caller.viewing()?.monitoring().health().await?)
}

/// Acknowledges a loss, so that the verdict no longer shows it.
pub(crate) async fn acknowledge_loss(caller: &HttpCaller, loss: u64) -> Result<(), Problem> {
    change(&*caller.acting()?, Request::Health(HealthRequest::Acknowledge { loss })).await
}

/// A page of events. Without a login it names no user, unless the caller could list the users anyway.
pub(crate) async fn events(caller: &HttpCaller, request: EventsRequest) -> Result<EventPage, Problem> {
    let mut page = caller.viewing()?.monitoring().events(request).await?;
    if !may_see_users(caller) {
        for event in &mut page.events {
            event.actor = event.actor.as_ref().map(|_| "(log in to see who)".to_owned());
            if event.kind == EventKind::Access {
                event.text = "a user or a permission changed".to_owned();
            }
        }
    }
    Ok(page)
}

/// Whether an answer of the broker for viewing may name users. With a login, that broker has checked it.
fn may_see_users(caller: &HttpCaller) -> bool {
    let may_list = |broker: Arc<Broker>| broker.check(Operation::Describe, ResourceKind::Cluster, "").is_ok();
    caller.name().is_some() || caller.acting().is_ok_and(may_list)
}

/// Rates and latencies of the last hour, the oldest first.
pub(crate) async fn history(caller: &HttpCaller) -> Result<Vec<Sample>, Problem> {
    Ok(caller.viewing()?.ask_here(typed::history()).await?)
}

/// Sends a request to the node that must answer it, and returns the content of its answer.
async fn call<T>(broker: &Broker, request: TypedRequest<T>) -> Result<T, Problem> {
    Ok(broker.ask(request).await?)
}

/// Sends a change to the node that must make it. The content of the answer does not matter.
async fn change(broker: &Broker, request: Request) -> Result<(), Problem> {
    Box::pin(broker.call(request, Bytes::new())).await?;
    Ok(())
}
