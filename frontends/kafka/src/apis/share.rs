//! The APIs of share groups (KIP-932). This file has those of members, besides their fetches.

pub(super) mod fetch;
mod offsets;

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_broker::{Broker, BrokerError, ClientInfo};
use tidelog_messages::kafka::{
    ApiKey, DescribedShareGroup, ErrorCode, Request, Response, ShareGroupDescribeRequest,
    ShareGroupDescribeResponse, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
};

use super::authorized;
use crate::connection::Client;
use crate::errors::{Refusal, of_share_group, refusal};

/// The answer to a request that has failed waits this long, because some clients repeat it at once.
const ERROR_PAUSE: Duration = Duration::from_millis(100);
/// Most bytes of topics and partitions in one description of groups. Each member has all partitions of its topics.
const ASSIGNED_BYTES_MAX: usize = 16 << 20;

super::answers! {
    /// Answers a request about share groups, other than a fetch.
    async fn answer(client: &Client, request: Request, info: ClientInfo<'_>) {
        let broker = client.broker();
        match request {
            ShareGroupHeartbeat(asked) => heartbeat(broker, asked, info).await,
            ShareGroupDescribe(asked) => describe(broker, asked).await,
            ShareAcknowledge(asked) => fetch::acknowledge(client, asked).await,
            DescribeShareGroupOffsets(asked) => offsets::describe(broker, asked).await,
            AlterShareGroupOffsets(asked) => offsets::alter(broker, asked).await,
            DeleteShareGroupOffsets(asked) => offsets::delete(broker, asked).await,
        }
    }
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
        broker.effects().sleep(ERROR_PAUSE).await;
    }
    refusal!(ShareGroupHeartbeatResponse, (error_code, message))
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
                    authorized_operations: authorized::on_group(
                        broker,
                        &group_id,
                        request.include_authorized_operations,
                    ),
                    group_id,
                    group_state: if members.is_empty() { "Empty" } else { "Stable" }.to_owned(),
                    group_epoch: epoch,
                    assignment_epoch: epoch,
                    assignor_name: "simple".to_owned(),
                    members,
                    ..DescribedShareGroup::default()
                }
            }
            Err(refused) => DescribedShareGroup { group_id, ..refusal!(DescribedShareGroup, refused) },
        }
    };

    // Each group once. Otherwise a small request could have an answer of any size.
    let groups = BTreeSet::from_iter(request.group_ids).into_iter().map(describe).collect();
    ShareGroupDescribeResponse { groups, ..ShareGroupDescribeResponse::default() }
}

fn unknown_group(name: &str) -> Refusal {
    (ErrorCode::GROUP_ID_NOT_FOUND, format!("there is no share group `{name}`"))
}
