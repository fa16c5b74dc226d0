//! Reads from the audit log the changes that the list of events has dropped.
//!
//! The list works without a majority, and for more clients than the audit log. So this is an addition that may fail.

use std::time::Duration;

use serde_json::Value;
use tidelog_client::{Client, ClientError, ConsumerOptions, Event, Start};
use tidelog_messages::protocol::OffsetSpec;
use tidelog_state::audit::{AUDIT_CHANNEL, CHANGES};
use tidelog_wire::ids::{LogId, NodeId, Offset, TimestampMs};

use crate::output::warn;

/// Longest wait for the audit log.
const READ_MAX: Duration = Duration::from_secs(10);

/// The events of the newest `count` changes. None if the cluster has no audit log, or the client may not see it.
pub(super) async fn newest_changes(client: &Client, count: u64) -> Vec<Event> {
    let cause = match tokio::time::timeout(READ_MAX, Box::pin(read(client, count))).await {
        Ok(Ok(events)) => return events,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "it has not answered in time".to_owned(),
    };
    warn(&format!("older changes may be missing, because the audit log cannot be read: {cause}"));
    Vec::new()
}

async fn read(client: &Client, count: u64) -> Result<Vec<Event>, ClientError> {
    let found = client.metadata(Some(vec![AUDIT_CHANNEL.to_owned()])).await?.channels;
    let Some(channel) =
        found.first().filter(|channel| tidelog_state::audit::is_audit_log(channel.generation))
    else {
        return Ok(Vec::new());
    };
    let log = LogId { generation: channel.generation, partition: CHANGES };
    let start = client.offset_at(AUDIT_CHANNEL, log, OffsetSpec::Earliest).await?;
    let end = client.offset_at(AUDIT_CHANNEL, log, OffsetSpec::Latest).await?;
    let first = Start::Offset(start.max(Offset(end.get().saturating_sub(count))));
    let mut consumer = client.consumer_of_log(AUDIT_CHANNEL, log, first, ConsumerOptions::default()).await?;
    let mut events = Vec::new();

    while consumer.position() < end {
        events.extend(
            consumer.poll().await?.records.iter().filter_map(|record| event_of(record.value.as_ref()?)),
        );
    }
    Ok(events)
}

/// `None` for a kind of a later release.
fn event_of(value: &[u8]) -> Option<Event> {
    let record: Value = serde_json::from_slice(value).ok()?;
    Some(Event {
        number: record.get("event")?.as_u64()?,
        time: TimestampMs(record.get("time")?.as_i64()?),
        node: NodeId(record.get("node")?.as_u64()?),
        kind: super::kind(record.get("kind")?.as_str()?).ok()?,
        actor: record.get("principal")?.as_str().map(str::to_owned),
        text: record.get("text")?.as_str()?.to_owned(),
    })
}
