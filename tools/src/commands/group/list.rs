//! `group list`: all consumer groups with their lag, and all share groups.
//!
//! A node measures the lag of all groups at intervals. The names come from the coordinators, so that the list
//! shows every change that was made before. A group that is newer than the measurement has an unknown lag.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;
use tidelog_client::{Client, ConsumerGroupSummary, ErrorCode, GroupLag, GroupLags, ShareGroupSummary};

use super::{behind, queues};
use crate::error::{CliError, Result};
use crate::output::{Output, or_unknown, row, table};

/// Longest wait for the share groups if a coordinator has not answered. They need a majority.
const SHARE_GROUPS_WAIT: Duration = Duration::from_secs(2);

pub(super) async fn list(client: &Client, output: &Output) -> Result<()> {
    let GroupLags { groups: lags, complete } = client.group_lags().await?;
    let measured =
        |GroupLag { name, state, members, .. }: GroupLag| ConsumerGroupSummary { name, state, members };
    let measured: Vec<_> = lags.iter().cloned().map(measured).collect();
    // A coordinator that has just been missed would delay the list until its timeout.
    let current = if complete { current_groups(client, &measured).await } else { None };
    let wait = if current.is_some() { Duration::MAX } else { SHARE_GROUPS_WAIT };
    let shared = tokio::time::timeout(wait, client.share_groups()).await;
    let shared = shared.ok().and_then(|found| queues::or_none(found).ok());
    let complete = current.is_some() && shared.is_some();
    let groups = current.unwrap_or(measured);
    let lags: BTreeMap<&str, &GroupLag> = lags.iter().map(|lag| (lag.name.as_str(), lag)).collect();
    let (mut rows, mut listed) = (Vec::new(), Vec::new());
    for ConsumerGroupSummary { name, state, members } in groups {
        let (lag, seconds) = lags.get(name.as_str()).map_or((None, None), |lag| (lag.records, lag.seconds));
        rows.push(row(&[&name, &state, &members, &or_unknown(lag), &behind(seconds)]));
        listed.push(
            json!({ "group": name, "state": state, "members": members, "lag": lag, "lag_seconds": seconds }),
        );
    }
    let mut text = table(&["group", "state", "members", "lag", "behind"], rows);
    if let Some(shared) = shared.as_ref().filter(|shared| !shared.is_empty()) {
        let rows = shared.iter().map(|group| row(&[&group.name, &group.channels.join(", ")]));
        text = format!("{text}\n\n{}", table(&["share group", "channels"], rows));
    }
    let view = |group: &ShareGroupSummary| json!({ "group": group.name, "channels": group.channels });
    let shared = shared.map(|shared| shared.iter().map(view).collect::<Vec<_>>());
    output.show(&text, &json!({ "groups": listed, "share_groups": shared, "complete": complete }));
    if complete { Ok(()) } else { Err(CliError::GroupsMissing) }
}

/// Asks the coordinators. A client that may not see the cluster cannot name them, and gets the `measured` groups.
async fn current_groups(
    client: &Client,
    measured: &[ConsumerGroupSummary],
) -> Option<Vec<ConsumerGroupSummary>> {
    match client.consumer_groups().await {
        Err(error) if error.reply().is_some_and(|reply| reply.code == ErrorCode::Unauthorized) => {
            Some(measured.to_vec())
        }
        found => found.ok(),
    }
}
