//! Requests about cluster settings.

use super::TypedRequest;
use crate::protocol::{
    Answer, ClusterConfig, ConfigAnswer, ConfigRequest, NodeSettings, PassedTrial, Request,
};

/// The settings that the nodes use.
pub fn cluster_config() -> TypedRequest<ClusterConfig> {
    of_cluster(ConfigRequest::Show)
}

/// Sets some keys for all nodes, and leaves others to their files again. Returns the settings after that.
pub fn change_cluster_config(set: Vec<(String, String)>, unset: Vec<String>) -> TypedRequest<ClusterConfig> {
    of_cluster(ConfigRequest::Change { set, unset })
}

/// Undoes the last change. Returns the settings after that.
pub fn revert_cluster_config() -> TypedRequest<ClusterConfig> {
    of_cluster(ConfigRequest::Revert)
}

fn of_cluster(request: ConfigRequest) -> TypedRequest<ClusterConfig> {
    TypedRequest::new(Request::Config(request), content!(Answer::Config(ConfigAnswer::Cluster(all)) => all))
}

/// The settings of the node that answers.
pub fn node_settings() -> TypedRequest<NodeSettings> {
    let request = Request::Config(ConfigRequest::OfNode);
    TypedRequest::new(request, content!(Answer::Config(ConfigAnswer::Node(own)) => own))
}

/// Lets the node that answers try `values`. `None` while it still does.
pub fn try_settings(token: u64, values: Vec<(String, String)>) -> TypedRequest<Option<PassedTrial>> {
    let request = Request::Config(ConfigRequest::Try { token, values });
    TypedRequest::new(request, content!(Answer::Config(ConfigAnswer::Tried(passed)) => passed))
}
