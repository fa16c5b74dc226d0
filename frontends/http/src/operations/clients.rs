//! The name of the cluster, its connections, and the readers of a channel.

use tidelog_messages::protocol::{ChannelReaders, ConnectionFilter, ConnectionList, typed};
use tidelog_wire::cluster_name::ClusterName;

use super::may_see_users;
use crate::caller::HttpCaller;
use crate::problem::Problem;

/// What people call the cluster. It needs no login, so that they know where they enter a password. `None` while the
/// node starts.
pub(crate) fn cluster_label(caller: &HttpCaller) -> Option<String> {
    let broker = &caller.state().observer;
    Some(ClusterName::or_id(broker.cluster().name().ok()?, broker.identity()?.cluster))
}

/// The connections to all nodes. They name users, so viewing does not suffice without a login.
pub(crate) async fn connections(
    caller: &HttpCaller,
    filter: ConnectionFilter,
) -> Result<ConnectionList, Problem> {
    let broker = if caller.name().is_some() { caller.viewing()? } else { caller.acting()? };
    Ok(broker.ask_here(typed::connections(filter)).await?)
}

/// Who reads a channel. The connections are only counted for a caller who may not list them.
pub(crate) async fn channel_readers(caller: &HttpCaller, channel: &str) -> Result<ChannelReaders, Problem> {
    let mut found = caller.viewing()?.ask_here(typed::readers(channel)).await?;
    if !may_see_users(caller) {
        found.clients.clear();
    }
    Ok(found)
}
