//! `group list`: all consumer groups with their lag, and all share groups with the sums of their queues.
//!
//! A node measures the lag of all groups at intervals. The names come from the coordinators, so that the list
//! shows every change that was made before. A group that is newer than the measurement has an unknown lag.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Map, Value, json};
use tidelog_client::{Client, ConsumerGroupSummary, ErrorCode, GroupLag, GroupLags, ShareGroupSummary};
use tidelog_messages::protocol::{QueueTotals, QueueUsage};

use super::behind;
use crate::error::{CliError, Result};
use crate::output::{Output, or_unknown, row, table};

/// Longest wait for the share groups if a coordinator has not answered. They need a majority.
const SHARE_GROUPS_WAIT: Duration = Duration::from_secs(2);

/// A number of records in the queues of one subscription: its name in JSON, and its value.
type Count = (&'static str, fn(&QueueTotals) -> u64);

const COUNTS: [Count; 7] = [
    ("ready", |all| all.ready),
    ("locked", |all| all.locked),
    ("waiting", |all| all.waiting),
    ("delayed", |all| all.delayed),
    ("dead", |all| all.dead),
    ("dead_letters", |all| all.dead_letters),
    ("removed", |all| all.removed),
];

pub(super) async fn list(client: &Client, output: &Output) -> Result<()> {
    let GroupLags { groups: lags, complete } = client.admin().group_lags().await?;
    let measured =
        |GroupLag { name, state, members, .. }: GroupLag| ConsumerGroupSummary { name, state, members };
    let measured: Vec<_> = lags.iter().cloned().map(measured).collect();

    // A coordinator that has just been missed would delay the list until its timeout.
    let current = if complete { current_groups(client, &measured).await } else { None };
    let wait = if current.is_some() { Duration::MAX } else { SHARE_GROUPS_WAIT };
    let shared = tokio::time::timeout(wait, client.admin().share_groups()).await.ok().and_then(Result::ok);
    let complete = current.is_some() && shared.is_some();
    let groups = current.unwrap_or(measured);
    let lags: BTreeMap<&str, &GroupLag> = lags.iter().map(|lag| (lag.name.as_str(), lag)).collect();
    let mut rows = Vec::new();
    let mut listed = Vec::new();

    for ConsumerGroupSummary { name, state, members } in groups {
        let (lag, seconds) = lags.get(name.as_str()).map_or((None, None), |lag| (lag.records, lag.seconds));
        rows.push(row(&[&name, &state, &members, &or_unknown(lag), &behind(seconds)]));
        listed.push(
            json!({ "group": name, "state": state, "members": members, "lag": lag, "lag_seconds": seconds }),
        );
    }

    let mut text = table(&["group", "state", "members", "lag", "behind"], rows);
    let shared = match shared {
        Some(shared) if !shared.is_empty() => {
            // Without an answer the numbers are unknown, like a lag. The list is still complete.
            let usage = tokio::time::timeout(wait, Box::pin(client.admin().queue_usage())).await;
            let (table, views) = with_numbers(&shared, &usage.ok().and_then(Result::ok).unwrap_or_default());
            text = format!("{text}\n\n{table}");
            Some(views)
        }
        shared => shared.map(|_| Vec::new()),
    };
    output.show(&text, &json!({ "groups": listed, "share_groups": shared, "complete": complete }));
    if complete { Ok(()) } else { Err(CliError::GroupsMissing) }
}

/// The share groups as a table and as JSON, with one row for each subscription.
fn with_numbers(groups: &[ShareGroupSummary], usage: &QueueUsage) -> (String, Vec<Value>) {
    let known =
        usage.subscriptions.iter().filter_map(|one| Some(((&one.group, &one.channel), one.totals.as_ref()?)));
    let known: BTreeMap<_, &QueueTotals> = known.collect();
    let mut rows = Vec::new();
    let mut views = Vec::new();

    for ShareGroupSummary { name, channels } in groups {
        let mut subscriptions = Vec::new();
        for channel in channels {
            let totals = known.get(&(name, channel)).copied();
            let counts = COUNTS.map(|(name, count)| (name, totals.map(count)));
            let seconds = totals.and_then(|all| all.oldest_seconds);
            let cells = counts.iter().map(|(_, count)| or_unknown(*count)).chain([behind(seconds)]);
            rows.push(row(&[name, channel]).into_iter().chain(cells).collect());

            let fields = counts.into_iter().chain([("oldest_seconds", seconds)]);
            let mut view: Map<String, Value> =
                fields.map(|(name, value)| (name.to_owned(), value.into())).collect();
            view.insert("channel".to_owned(), channel.as_str().into());
            subscriptions.push(view);
        }

        rows.extend(channels.is_empty().then(|| row(&[name, &"-"])));
        views.push(json!({ "group": name, "channels": channels, "subscriptions": subscriptions }));
    }

    let labels = COUNTS.map(|(name, _)| name.replace('_', " "));
    let labels = labels.iter().map(String::as_str);
    let head: Vec<&str> = ["share group", "channel"].into_iter().chain(labels).chain(["oldest"]).collect();
    (table(&head, rows), views)
}

/// Asks the coordinators. A client that may not see the cluster cannot name them, and gets the `measured` groups.
async fn current_groups(
    client: &Client,
    measured: &[ConsumerGroupSummary],
) -> Option<Vec<ConsumerGroupSummary>> {
    match client.admin().consumer_groups().await {
        Err(error) if error.reply().is_some_and(|reply| reply.code == ErrorCode::Unauthorized) => {
            Some(measured.to_vec())
        }
        found => found.ok(),
    }
}
