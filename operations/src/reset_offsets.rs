//! `group reset`: shows the new offsets of a group, or sets them with `--apply`.
//!
//! The committed offset of a share group is that of its first unfinished record.

use std::collections::BTreeMap;

use serde_json::json;
use tidelog_client::{Client, Start};
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::protocol::OffsetSpec;

use super::{Reset, channel_names, offsets_at, queues};
use crate::error::{CliError, Result};
use crate::output::{Output, or_dash, row, table};

enum Kind {
    Consumer,
    Share,
}

/// A group before its reset.
struct GroupBeforeReset {
    kind: Kind,
    members: usize,
    committed: BTreeMap<LogId, Option<Offset>>,
}

/// A name without a group stands for a new consumer group.
async fn find(client: &Client, name: &str) -> Result<GroupBeforeReset> {
    if let Some(group) = client.consumer_group(name).await? {
        let committed = group.partitions.iter().map(|partition| (partition.log, partition.committed));
        return Ok(GroupBeforeReset {
            kind: Kind::Consumer,
            members: group.members.len(),
            committed: committed.collect(),
        });
    }
    let Some(group) = queues::find(client, name).await? else {
        return Ok(GroupBeforeReset { kind: Kind::Consumer, members: 0, committed: BTreeMap::new() });
    };
    let known = group.queues.iter().map(|queue| (queue.log, Some(queue.start)));
    let committed = known.chain(group.unknown.iter().map(|log| (*log, None))).collect();
    Ok(GroupBeforeReset { kind: Kind::Share, members: group.members.len(), committed })
}

/// Plans the reset, and carries it out with `--apply`.
pub(super) async fn reset(client: &Client, reset: Reset, output: &Output) -> Result<()> {
    let Reset { name, to, channel, partition, apply } = reset;
    let GroupBeforeReset { kind, members, committed } = find(client, &name).await?;
    let mut chosen: Vec<(String, LogId)> = match channel {
        // The group may not exist yet.
        Some(channel) => {
            let info = client.channel(&channel).await?;
            let logs = match partition {
                Some(partition) => vec![client.log(&channel, partition).await?],
                None => info.partitions.iter().map(|partition| partition.log).collect(),
            };
            logs.into_iter().map(|log| (channel.clone(), log)).collect()
        }
        None if committed.is_empty() && matches!(kind, Kind::Consumer) => {
            return Err(CliError::NoGroup { name });
        }
        None => {
            let names = channel_names(client).await?;
            let named = committed.keys().map(|log| Some((names.get(&log.generation)?.clone(), *log)));
            named.flatten().collect()
        }
    };
    chosen.sort();
    let offsets = targets(client, &chosen, to).await?;
    if apply {
        let offsets: Vec<(LogId, Offset)> = offsets.iter().map(|(log, to)| (*log, *to)).collect();
        match kind {
            Kind::Consumer => client.set_consumer_offsets(&name, &offsets).await?,
            Kind::Share => client.reset_queues(&name, &offsets).await?,
        }
    }
    let (mut rows, mut steps) = (Vec::new(), Vec::new());
    for (channel, log) in chosen {
        let Some(to) = offsets.get(&log) else { continue };
        let (partition, committed) = (log.partition, committed.get(&log).copied().flatten());
        rows.push(row(&[&channel, &partition, &or_dash(committed), to]));
        steps.push(json!({ "channel": channel, "partition": partition, "committed": committed, "to": to }));
    }
    let count = steps.len();
    let last = match (apply, members) {
        (true, _) => format!("set {count} offsets"),
        (false, 0) => format!("planned {count} offsets; repeat the command with --apply"),
        // The offsets can only be set while the group has no members.
        (false, members) => format!(
            "planned {count} offsets; stop the {members} members of the group, then repeat the command with --apply"
        ),
    };
    let text = format!("{}\n{last}", table(&["channel", "partition", "committed", "new offset"], rows));
    let json = json!({ "group": name, "applied": apply, "members": members, "partitions": steps });
    output.show(&text, &json);
    Ok(())
}

/// The offsets that `to` stands for.
async fn targets(client: &Client, logs: &[(String, LogId)], to: Start) -> Result<BTreeMap<LogId, Offset>> {
    let at = |at| async move {
        let offsets = offsets_at(client, logs, at).await.into_iter();
        offsets.map(|(log, offset)| Ok((log, offset?))).collect::<Result<BTreeMap<_, _>>>()
    };
    match to {
        Start::Earliest => at(OffsetSpec::Earliest).await,
        Start::Latest => at(OffsetSpec::Latest).await,
        Start::Time(time) => at(OffsetSpec::Time(time)).await,
        Start::Offset(offset) => {
            let (starts, ends) = (at(OffsetSpec::Earliest).await?, at(OffsetSpec::Latest).await?);
            let inside = |(log, end): (LogId, Offset)| {
                let start = starts.get(&log).copied().unwrap_or(Offset::ZERO);
                (log, offset.min(end).max(start))
            };
            Ok(ends.into_iter().map(inside).collect())
        }
    }
}
