//! `DescribeCluster`: the brokers and the controller.

use tidelog_messages::kafka::{
    DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse, ErrorCode, NodeEndpoint,
};

use super::authorized;
use crate::brokers::{controller, serving};
use crate::connection::Client;
use crate::errors::refusal;

/// `endpoint_type` of brokers. Clients of controllers are not served.
const BROKERS: i8 = 1;

pub(super) fn answer(client: &Client, request: &DescribeClusterRequest) -> DescribeClusterResponse {
    let broker = client.broker();
    let failed = |code, message| refusal!(DescribeClusterResponse, (code, message));
    if request.endpoint_type != BROKERS {
        let message = "this node serves clients of brokers (endpoint type 1) only";
        return failed(ErrorCode::INVALID_REQUEST, message.to_owned());
    }

    let found = match broker.cluster().metadata(Some(&[])) {
        Ok(found) => found,
        Err(error) => return failed(ErrorCode::LEADER_NOT_AVAILABLE, error.to_string()),
    };
    let brokers = serving(client, &found.nodes);
    DescribeClusterResponse {
        cluster_id: found.cluster.to_string(),
        controller_id: controller(broker, &brokers),
        brokers: brokers
            .into_iter()
            .map(|NodeEndpoint { node_id, host, port, rack }| DescribeClusterBroker {
                broker_id: node_id,
                host,
                port,
                rack,
                ..DescribeClusterBroker::default()
            })
            .collect(),
        cluster_authorized_operations: authorized::on_cluster(
            broker,
            request.include_cluster_authorized_operations,
        ),
        ..DescribeClusterResponse::default()
    }
}
