//! The state of mirrors, and their pauses. Everything that reaches a source is left to the command line.

use tidelog_broker::Broker;
use tidelog_messages::protocol::{
    Answer, MirrorAnswer, MirrorRequest, MirrorStatus, Request, UsageAnswer, UsageRequest,
};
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
    let answer =
        ask(&*caller.viewing()?, MirrorRequest::Status { name, topics: Vec::new(), partitions }).await?;
    let MirrorAnswer::Status(all) = answer else { return Err(Problem::unexpected()) };
    Ok(all)
}

/// Pauses or resumes a mirror.
pub(crate) async fn pause_mirror(caller: &HttpCaller, name: String, paused: bool) -> Result<(), Problem> {
    ask(&*caller.acting()?, MirrorRequest::Pause { name, paused }).await.map(drop)
}

async fn ask(broker: &Broker, request: MirrorRequest) -> Result<MirrorAnswer, Problem> {
    match call(broker, Request::Mirror(Box::new(request))).await {
        Ok(Answer::Mirror(answer)) => Ok(*answer),
        Ok(_) => Err(Problem::unexpected()),
        Err(problem) if problem.code == Some(UNKNOWN_MIRROR) => Err(Problem::missing("such mirror")),
        Err(problem) => Err(problem),
    }
}

/// The channels that take no records of clients, each with its mirror if it has one.
pub(crate) async fn unwritable_channels(
    caller: &HttpCaller,
) -> Result<Vec<(String, Option<String>)>, Problem> {
    let answer = call(&*caller.viewing()?, Request::Usage(UsageRequest::Unwritable)).await?;
    let Answer::Usage(UsageAnswer::Unwritable(all)) = answer else { return Err(Problem::unexpected()) };
    Ok(all)
}
