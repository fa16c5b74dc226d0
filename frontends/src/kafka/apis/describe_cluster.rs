//! `DescribeCluster`: the brokers and the controller.

use tidelog_wire::kafka::{
    DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse, ErrorCode,
};

use crate::kafka::brokers::{Reachable, controller, serving};
use crate::kafka::connection::Client;

/// `endpoint_type` of brokers. Clients of controllers are not served.
const BROKERS: i8 = 1;

pub(super) fn answer(client: &Client, request: &DescribeClusterRequest) -> DescribeClusterResponse {
    let broker = &client.broker;
    if request.endpoint_type != BROKERS {
        return DescribeClusterResponse {
            error_code: ErrorCode::INVALID_REQUEST,
            error_message: Some("this node serves clients of brokers (endpoint type 1) only".to_owned()),
            ..DescribeClusterResponse::default()
        };
    }
    let found = match broker.metadata(Some(&[])) {
        Ok(found) => found,
        Err(error) => {
            return DescribeClusterResponse {
                error_code: ErrorCode::LEADER_NOT_AVAILABLE,
                error_message: Some(error.to_string()),
                ..DescribeClusterResponse::default()
            };
        }
    };
    let brokers = serving(client, &found.nodes);
    DescribeClusterResponse {
        cluster_id: found.cluster.to_string(),
        controller_id: controller(broker, &brokers),
        brokers: brokers
            .into_iter()
            .map(|Reachable { id, host, port }| DescribeClusterBroker {
                broker_id: id,
                host,
                port,
                ..DescribeClusterBroker::default()
            })
            .collect(),
        ..DescribeClusterResponse::default()
    }
}
