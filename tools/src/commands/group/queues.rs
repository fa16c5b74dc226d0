//! Share groups in `tidelog group`: finds, describes and configures them.
//!
//! If the leader of any partition has not answered, the sums of the group are unknown.

use std::collections::BTreeMap;

use clap::Args;
use serde_json::{Map, Value, json};
use tidelog_client::{Client, ClientError, DEAD_LETTER_CHANNEL, QueueInfo, ShareGroupInfo};
use tidelog_wire::ids::LogId;

use super::channel_names;
use crate::commands::channel::settings_table;
use crate::error::{CliError, Result};
use crate::output::{Output, or_unknown, printable, row, table, with};
use crate::times::{self, rough_duration};
use crate::values::setting;

/// The help text for the settings of a share group.
const SETTINGS: &str = "\
Settings, with their values in a new share group. Kafka's defaults follow in brackets if they differ.
  share.auto.offset.reset = earliest [latest]
      Where a new queue starts: earliest, latest, or an age such as by_duration:PT1H.
  share.record.lock.duration.ms = 30000
      How long a worker has a record unless it renews the lock: 1000 to 43200000.
  share.delivery.count.limit = 5
      The number of failures at which a record is given up: 1 to 1000.
  share.partition.max.record.locks = 2000
      Most locked records of one partition: 1 to 65536.
  share.isolation.level = read_committed [read_uncommitted]
      Whether workers get only the records of committed transactions.
  share.release.backoff.mode = exponential [off]
      How long a failed record waits: off, fixed or exponential.
  share.release.backoff.ms = 2000
      The wait after the first failure: 0 to 604800000.
  share.release.backoff.max.ms = 60000
      The longest exponential wait: 0 to 604800000.
  errors.deadletterqueue.topic.name = dlq.GROUP [none]
      The channel for dead letters. With an empty value, a dead letter has no copy and no error output.
  errors.deadletterqueue.copy.record.enable = true [false]
      Whether a dead letter has the key, the value and the headers of its record.
  errors.deadletterqueue.principal
      The principal for which the nodes write dead letters. A change of the two settings above sets it to you.
  share.order = none
      With `key`, a record waits until all earlier ones with its key are finished.
  share.filter
      A header and its values, such as type=resize,crop. The group skips all other records.
Accepted without an effect: share.session.timeout.ms, share.heartbeat.interval.ms,
share.assignment.interval.ms, share.assignor.offload.enable, share.renew.acknowledge.enable.";

/// A number of records in a queue: its name in JSON, and its value.
type Count = (&'static str, fn(&QueueInfo) -> u64);

const COUNTS: [Count; 11] = [
    ("ready", |queue| queue.ready),
    ("locked", |queue| queue.locked),
    ("waiting", |queue| queue.waiting),
    ("delayed", |queue| queue.delayed),
    ("dead", |queue| queue.dead),
    ("dead_letters", |queue| queue.dead_letters),
    ("accepted", |queue| queue.accepted),
    ("given_up", |queue| queue.given_up),
    ("discarded", |queue| queue.discarded),
    ("removed", |queue| queue.removed),
    ("skipped", |queue| queue.skipped),
];
/// What becomes of a record that every group has skipped.
const KEPT: &str = "`retention.finished` keeps it, see `tidelog health`";
/// Why the state of a queue is unknown.
pub(super) const NO_ANSWER: &str = "its leader did not answer: see `tidelog health`";

#[derive(Debug, Args)]
#[command(after_help = SETTINGS)]
pub(crate) struct Configure {
    /// Name of the share group.
    name: String,
    /// Sets a setting. A time or a size may have a unit, such as 7d or 1GiB. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = setting)]
    set: Vec<(String, String)>,
    /// Returns a setting to Kafka's default. Can be repeated.
    #[arg(long, value_name = "NAME")]
    reset: Vec<String>,
    /// A new share group gets Kafka's defaults: it starts at the end, does not back off, and has no
    /// dead-letter channel.
    #[arg(long)]
    kafka_defaults: bool,
}

pub(super) async fn configure(client: &Client, configure: Configure, output: &Output) -> Result<()> {
    let Configure { name, set, reset, kafka_defaults } = configure;
    let is_new = !client.admin().share_groups().await?.iter().any(|group| group.name == name);
    if is_new && client.admin().consumer_group(&name).await?.is_some() {
        return Err(CliError::NoShareGroup { name });
    }

    // The last value of a setting counts.
    let set = Vec::from_iter(BTreeMap::from_iter(set));
    if is_new && !kafka_defaults {
        match Box::pin(client.admin().create_share_group(&name, &set)).await {
            // This error would advise to run this very command.
            Err(ClientError::GroupNotCreated { source, .. }) => return Err((*source).into()),
            created => created?,
        }
    }

    let target = set.iter().find(|(name, value)| name == DEAD_LETTER_CHANNEL && !value.is_empty()).cloned();
    client.admin().configure_share_group(&name, set, reset).await?;
    let mut warning = None;
    if let Some((_, target)) = target
        && matches!(client.channel(&target).await, Err(ClientError::UnknownChannel { .. }))
    {
        warning = Some(format!("dead letters wait for their channel: run `tidelog channel create {target}`"));
    }

    let text = printable(&format!("{} share group {name}", if is_new { "created" } else { "configured" }));
    output.show_with_warning(&text, json!({ "group": name, "created": is_new }), warning.as_deref());
    Ok(())
}

pub(super) async fn describe(
    client: &Client,
    name: &str,
    group: ShareGroupInfo,
    output: &Output,
) -> Result<()> {
    let ShareGroupInfo { channels, settings, members, queues, unknown } = group;
    let names = channel_names(client).await?;
    let now = times::now();
    let place = |log: LogId| (or_unknown(names.get(&log.generation)), log.partition);
    let known = queues.iter().map(|queue| (place(queue.log), Some(queue)));
    let all: BTreeMap<_, _> = known.chain(unknown.iter().map(|log| (place(*log), None))).collect();
    let age = |queue: &QueueInfo| {
        queue.oldest.map(|oldest| u64::try_from(now.get().saturating_sub(oldest.get()) / 1000).unwrap_or(0))
    };
    let mut rows = Vec::new();
    let mut views = Vec::new();
    let mut notes = String::new();

    for ((channel, partition), queue) in all {
        let counts = COUNTS.map(|(_, count)| queue.map(count));
        let seconds = queue.and_then(age);
        let mut cells = row(&[&channel, &partition]);
        cells.extend(counts.map(or_unknown));
        cells.push(age_text(queue.is_some_and(|queue| queue.unfinished() == 0), seconds));
        rows.push(cells);

        let trouble = queue.and_then(|queue| queue.trouble.as_deref());
        let error = queue.is_none().then_some(NO_ANSWER);
        let note = |text: &str| format!("\nchannel {channel}, partition {partition}: {}", printable(text));
        notes.extend(trouble.or(error).map(note));

        let unclaimed = queue.and_then(|queue| queue.unclaimed);
        notes.extend(unclaimed.map(|offset| note(&format!("no group takes offset {offset}: {KEPT}"))));
        let view = json!({
            "channel": channel,
            "partition": partition,
            "start": queue.map(|queue| queue.start),
            "oldest_seconds": seconds,
            "due": queue.and_then(|queue| queue.due),
            "removed_at": queue.and_then(|queue| queue.removed_at),
            "trouble": trouble,
            "unclaimed": unclaimed,
        });
        views.push(with(with_counts(view, counts), "error", error));
    }

    let is_known = unknown.is_empty();
    let sums =
        COUNTS.map(|(_, count)| is_known.then(|| queues.iter().map(count).fold(0, u64::saturating_add)));
    let ages: Option<Vec<u64>> = queues.iter().filter(|queue| queue.unfinished() > 0).map(age).collect();
    let ages = ages.filter(|_| is_known);
    let seconds = ages.iter().flatten().copied().max();
    let labels = COUNTS.map(|(name, _)| name.replace('_', " "));
    let totals: String =
        labels.iter().zip(sums).map(|(label, sum)| format!("{label} {}, ", or_unknown(sum))).collect();
    let oldest = age_text(ages.is_some_and(|ages| ages.is_empty()), seconds);
    let labels = labels.iter().map(String::as_str);
    let head: Vec<&str> = ["channel", "partition"].into_iter().chain(labels).chain(["oldest"]).collect();
    let mut parts = vec![format!(
        "share group {}: {totals}oldest {oldest}\n{}{notes}",
        printable(name),
        table(&head, rows)
    )];
    let listed = members.iter().map(|one| row(&[&one.id, &one.client, &one.host]));

    parts.extend((!members.is_empty()).then(|| table(&["member", "client", "host"], listed)));
    let shown = settings.iter().filter(|setting| setting.is_enforced || setting.is_set);
    parts.extend((!settings.is_empty()).then(|| settings_table(shown)));

    let members = members.iter().map(|one| json!({ "id": one.id, "client": one.client, "host": one.host }));
    let json = json!({
        "group": name,
        "type": "share",
        "channels": channels,
        "oldest_seconds": seconds,
        "members": members.collect::<Vec<_>>(),
        "partitions": views,
        "settings": settings,
    });
    output.show(&parts.join("\n\n"), &with_counts(json, sums));
    Ok(())
}

fn age_text(is_empty: bool, seconds: Option<u64>) -> String {
    if is_empty { "-".to_owned() } else { or_unknown(seconds.map(rough_duration)) }
}

/// Adds [`COUNTS`] to a JSON object. Unknown ones are `null`.
fn with_counts(object: Value, counts: [Option<u64>; COUNTS.len()]) -> Value {
    let mut fields = if let Value::Object(fields) = object { fields } else { Map::new() };
    fields.extend(COUNTS.iter().zip(counts).map(|((name, _), count)| ((*name).to_owned(), count.into())));
    fields.into()
}
