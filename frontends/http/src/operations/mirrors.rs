//! The state of mirrors, and their pauses. Everything that reaches a source is left to the command line.

use tidelog_broker::Broker;
use tidelog_messages::protocol::{MirrorRequest, MirrorStatus, TypedRequest, typed};
use tidelog_wire::codes::Code;

use super::call;
use crate::caller::HttpCaller;
use crate::problem::Problem;

/// No mirror has the name.
const UNKNOWN_MIRROR: Code = Code::new(1820);

/// All mirrors, by name.
pub(crate) async fn mirrors(caller: &HttpCaller) -> Result<Vec<MirrorStatus>, Problem> {
    status(caller, None, false).await
}

/// One mirror, if wanted with its `partitions`.
pub(crate) async fn mirror(
    caller: &HttpCaller,
    name: &str,
    partitions: bool,
) -> Result<MirrorStatus, Problem> {
    status(caller, Some(name.to_owned()), partitions).await?.pop().ok_or_else(Problem::unexpected)
}

async fn status(
    caller: &HttpCaller,
    name: Option<String>,
    partitions: bool,
) -> Result<Vec<MirrorStatus>, Problem> {
    ask(&*caller.viewing()?, typed::mirror_status(name, Vec::new(), partitions)).await
}

/// Pauses or resumes a mirror.
pub(crate) async fn pause_mirror(caller: &HttpCaller, name: String, paused: bool) -> Result<(), Problem> {
    ask(&*caller.acting()?, typed::change_mirror(MirrorRequest::Pause { name, paused })).await.map(drop)
}

async fn ask<T>(broker: &Broker, request: TypedRequest<T>) -> Result<T, Problem> {
    match call(broker, request).await {
        Err(problem) if problem.code == Some(UNKNOWN_MIRROR) => Err(Problem::missing("such mirror")),
        answer => answer,
    }
}

/// The channels that take no records of clients, each with its mirror if it has one.
pub(crate) async fn unwritable_channels(
    caller: &HttpCaller,
) -> Result<Vec<(String, Option<String>)>, Problem> {
    call(&*caller.viewing()?, typed::unwritable_channels()).await
}
