//! The APIs of share groups (KIP-932). This file has those of members, besides their fetches.

pub(super) mod fetch;
mod offsets;

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_broker::{Broker, BrokerError, ClientInfo};
use tidelog_wire::kafka::{
    ApiKey, DescribedShareGroup, ErrorCode, Request, Response, ShareGroupDescribeRequest,
    ShareGroupDescribeResponse, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
};

use crate::kafka::connection::Client;
use crate::kafka::errors::{Refused, of_share_group};

pub(super) const APIS: &[ApiKey] = &[
    ApiKey::ShareGroupHeartbeat,
    ApiKey::ShareGroupDescribe,
    ApiKey::ShareFetch,
    ApiKey::ShareAcknowledge,
    ApiKey::DescribeShareGroupOffsets,
    ApiKey::AlterShareGroupOffsets,
    ApiKey::DeleteShareGroupOffsets,
];

/// The answer to a request that has failed waits this long, because some clients repeat it at once.
const ERROR_PAUSE: Duration = Duration::from_millis(100);
/// Most bytes of topics and partitions in one description of groups. Each member has all partitions of its topics.
const ASSIGNED_BYTES_MAX: usize = 16 << 20;

/// Answers a request of [`APIS`] other than a fetch, or returns `None`.
#[expect(clippy::wildcard_enum_match_arm, reason = "all other requests are not about share groups")]
pub(super) async fn answer(client: &Client, request: Request, info: ClientInfo<'_>) -> Option<Response> {
    use {Request as Q, Response as R};
    let broker = &client.broker;
    Some(match request {
        Q::ShareGroupHeartbeat(asked) => R::ShareGroupHeartbeat(heartbeat(broker, asked, info).await),
        Q::ShareGroupDescribe(asked) => R::ShareGroupDescribe(describe(broker, asked).await),
        Q::ShareAcknowledge(asked) => R::ShareAcknowledge(fetch::acknowledge(client, asked).await),
        Q::DescribeShareGroupOffsets(asked) => {
            R::DescribeShareGroupOffsets(offsets::describe(broker, asked).await)
        }
        Q::AlterShareGroupOffsets(asked) => R::AlterShareGroupOffsets(offsets::alter(broker, asked).await),
        Q::DeleteShareGroupOffsets(asked) => R::DeleteShareGroupOffsets(offsets::delete(broker, asked).await),
        _ => return None,
    })
}

async fn heartbeat(
    broker: &Broker,
    request: ShareGroupHeartbeatRequest,
    info: ClientInfo<'_>,
) -> ShareGroupHeartbeatResponse {
    let (error_code, message) = match broker.queues().heartbeat(request, info).await {
        Ok(Some(response)) => return response,
        Ok(None) => {
            (ErrorCode::UNKNOWN_MEMBER_ID, "the coordinator does not know the member: join again".to_owned())
        }
        Err(error) => of_share_group(&error),
    };
    if ![ErrorCode::UNKNOWN_MEMBER_ID, ErrorCode::NOT_COORDINATOR].contains(&error_code) {
        tokio::time::sleep(ERROR_PAUSE).await;
    }
    ShareGroupHeartbeatResponse {
        error_code,
        error_message: Some(message),
        ..ShareGroupHeartbeatResponse::default()
    }
}

async fn describe(broker: &Broker, request: ShareGroupDescribeRequest) -> ShareGroupDescribeResponse {
    let is_current = broker.catch_up_catalogue().await;
    let mut bytes_left = ASSIGNED_BYTES_MAX;
    let describe = |group_id: String| {
        let members = broker.queues().assigned_members(&group_id, &mut bytes_left);
        let members = members.map_err(|error| of_share_group(&error));
        let members = members.and_then(|members| match broker.queues().exists(&group_id) {
            true => Ok(members),
            false if is_current => Err(unknown_group(&group_id)),
            false => {
                Err(of_share_group(&BrokerError::NotReady { what: "the list of share groups".to_owned() }))
            }
        });
        match members {
            Ok(members) => {
                let epoch = members.iter().map(|member| member.member_epoch).max().unwrap_or(0);
                DescribedShareGroup {
                    group_id,
                    group_state: if members.is_empty() { "Empty" } else { "Stable" }.to_owned(),
                    group_epoch: epoch,
                    assignment_epoch: epoch,
                    assignor_name: "simple".to_owned(),
                    members,
                    ..DescribedShareGroup::default()
                }
            }
            Err((error_code, message)) => DescribedShareGroup {
                group_id,
                error_code,
                error_message: Some(message),
                ..DescribedShareGroup::default()
            },
        }
    };
    // Each group once. Otherwise a small request could have an answer of any size.
    let groups = BTreeSet::from_iter(request.group_ids).into_iter().map(describe).collect();
    ShareGroupDescribeResponse { groups, ..ShareGroupDescribeResponse::default() }
}

fn unknown_group(name: &str) -> Refused {
    (ErrorCode::GROUP_ID_NOT_FOUND, format!("there is no share group `{name}`"))
}
