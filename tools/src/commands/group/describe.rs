//! `group describe`: members, committed offsets and lag.
//!
//! A partition that a member reads without a commit counts from its log start. If the lag of any partition is
//! unknown, so is the sum.

use std::collections::BTreeMap;

use serde_json::json;
use tidelog_client::{Client, ConsumerGroupInfo, ConsumerMemberInfo, GroupLagDetail, PartitionLag};
use tidelog_operations::OperationError;

use super::{behind, channel_names, queues};
use crate::error::Result;
use crate::output::{Output, or_dash, or_unknown, printable, row, table, with};

pub(super) async fn describe(client: &Client, name: String, output: &Output) -> Result<()> {
    let Some(group) = client.admin().consumer_group(&name).await? else {
        let Some(group) = client.admin().share_group(&name).await? else {
            return Err(OperationError::NoGroup { name }.into());
        };
        return queues::describe(client, &name, group, output).await;
    };

    let Some(GroupLagDetail { lag, partitions }) = client.admin().group_lag(&name).await? else {
        return Err(OperationError::NoGroup { name }.into());
    };
    let ConsumerGroupInfo { state, assignor, members, partitions: assigned } = group;
    let names = channel_names(client).await?;
    let readers = assigned.iter().filter_map(|found| {
        let member = members.get(usize::try_from(found.member?).ok()?)?;
        Some(((names.get(&found.log.generation)?.as_str(), found.log.partition.get()), member))
    });
    let readers: BTreeMap<(&str, u32), &ConsumerMemberInfo> = readers.collect();
    let mut rows = Vec::new();
    let mut views = Vec::new();
    let mut errors = String::new();

    for PartitionLag { channel, partition, committed, end, records, seconds } in &partitions {
        let member = readers.get(&(channel.as_str(), *partition));
        let [client, host] = [member.map(|one| &one.client), member.map(|one| &one.host)].map(or_dash);
        let read = or_dash(*committed);
        let high = or_unknown(*end);
        let unread = or_unknown(*records);
        rows.push(row(&[channel, partition, &read, &high, &unread, &behind(*seconds), &client, &host]));

        let error = end.is_none().then_some(queues::NO_ANSWER);
        errors.extend(error.map(|error| format!("\nchannel {channel}, partition {partition}: {error}")));
        let view = json!({
            "channel": channel,
            "partition": partition,
            "committed": committed,
            // The high watermark. It is `null` if its leader did not answer, and `error` says so.
            "end": end,
            "lag": records,
            "lag_seconds": seconds,
            "member": member.map(|member| &member.id),
        });
        views.push(with(view, "error", error));
    }

    let head = ["channel", "partition", "committed", "end", "lag", "behind", "client", "host"];
    let count = members.len();
    let unread = or_unknown(lag.records);
    let age = behind(lag.seconds);
    let title =
        printable(&format!("consumer group {name}: {state}, members {count}, lag {unread}, behind {age}"));
    let members = members.iter().map(|member| {
        let view = json!({ "id": member.id, "client": member.client, "host": member.host });
        with(view, "instance", member.instance.clone())
    });
    let json = json!({
        "group": name,
        "state": state,
        // How the members share the partitions.
        "assignor": Some(assignor).filter(|assignor| !assignor.is_empty()),
        "lag": lag.records,
        "lag_seconds": lag.seconds,
        "members": members.collect::<Vec<_>>(),
        "partitions": views,
    });
    output.show(&format!("{title}\n{}{errors}", table(&head, rows)), &json);
    Ok(())
}
