//! `tidelog transaction`: transactions of Kafka clients.
//!
//! The state of a transactional id comes from its coordinator, and that of a partition from its leader. A transaction that a
//! restore or a mirror has copied has no id, so the commands name it by channel, partition and producer.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Subcommand;
use serde_json::{Value, json};
use tidelog_client::{Client, OpenRecords, Owner, TransactionInfo, TransactionStatus, TransactionSummary};
use tidelog_wire::ids::{ProducerId, TimestampMs};

use super::group::channel_names;
use crate::confirm::{self, Consent};
use crate::error::{CliError, Result};
use crate::output::{Output, or_dash, printable, row, table, with};
use crate::times::{self, rough_duration};
use crate::values::channel_name;

/// Longest wait of `channel describe` for the leaders of the partitions.
const HELD_WITHIN: Duration = Duration::from_secs(3);

/// The commands for transactions.
#[derive(Debug, Subcommand)]
pub(crate) enum Transaction {
    /// Lists the transactions that are open or ending, the oldest first.
    List {
        /// Also lists the transactional ids that have no open or ending transaction.
        #[arg(long)]
        all: bool,
    },
    /// Shows a transactional id, with the partitions and consumer groups of its transaction.
    Describe {
        /// The `transactional.id` of the producer.
        id: String,
    },
    /// Aborts an open transaction in all its partitions, and fences its producer.
    ///
    /// This discards its records and offsets for good. Some applications, such as Flink, commit a transaction
    /// after their restart, and lose its records if you abort it.
    Abort {
        /// The `transactional.id` of the producer.
        #[arg(required_unless_present = "channel", conflicts_with_all = ["channel", "partition", "producer"])]
        id: Option<String>,
        /// Aborts only the transaction with this number, which `list` shows. Default: the one that is open now.
        #[arg(long, value_name = "N", conflicts_with = "channel")]
        number: Option<u64>,
        /// Channel of a transaction that an interrupted restore has left open. Use it instead of an id.
        #[arg(long, value_name = "CHANNEL", value_parser = channel_name, requires_all = ["partition", "producer"])]
        channel: Option<String>,
        /// With --channel: its partition.
        #[arg(long, value_name = "P", requires = "channel")]
        partition: Option<u32>,
        /// With --channel: its producer.
        #[arg(long, value_name = "ID", requires = "channel")]
        producer: Option<i64>,
        #[command(flatten)]
        consent: Consent,
    },
}

pub(crate) async fn run(command: Transaction, client: &Client, output: &Output) -> Result<()> {
    match command {
        Transaction::List { all } => list(client, all, output).await,
        Transaction::Describe { id } => describe(client, &id, output).await,
        Transaction::Abort { id: Some(id), number, consent, .. } => {
            abort(client, &id, number, consent, output).await
        }
        Transaction::Abort { id: None, channel, partition, producer, consent, .. } => {
            let channel = channel.unwrap_or_default();
            let partition = partition.unwrap_or_default();
            abort_copied(
                client,
                channel,
                partition,
                ProducerId(producer.unwrap_or_default()),
                consent,
                output,
            )
            .await
        }
    }
}

async fn list(client: &Client, all: bool, output: &Output) -> Result<()> {
    let mut ids = client.admin().transactions(all).await?;
    let copied = client.admin().copied_transactions().await?;
    ids.sort_by_key(|one| (one.opened.is_none(), one.opened));

    let rows = ids.iter().map(|one| {
        let number = or_dash(one.number);
        let open = or_dash(one.opened.map(age));
        row(&[
            &one.id,
            &one.status.name(),
            &number,
            &open,
            &timeout(one),
            &one.producer.id,
            &one.producer.epoch,
        ])
    });

    let mut text = table(&["id", "state", "number", "open for", "timeout", "producer", "epoch"], rows);
    let names = if copied.is_empty() { BTreeMap::new() } else { channel_names(client).await? };
    let copied: Vec<_> =
        copied.iter().filter_map(|open| Some((names.get(&open.log.generation)?, open))).collect();
    if !copied.is_empty() {
        let rows = copied
            .iter()
            .map(|(name, open)| row(&[name, &open.log.partition, &open.producer.id, &open.first]));
        text = format!(
            "{text}\n\nThese transactions are copies. Those of a mirror end at its source.\nLet a restore complete, or \
             repeat it. Otherwise discard each with\n`tidelog transaction abort --channel CHANNEL --partition P --producer ID`.\n{}",
            table(&["channel", "partition", "producer", "first offset"], rows)
        );
    }

    let copied: Vec<Value> =
        copied.iter().map(|(name, open)| with(open_view(open), "channel", name.as_str())).collect();
    output
        .show(&text, &json!({ "transactions": ids.iter().map(view).collect::<Vec<_>>(), "copied": copied }));
    Ok(())
}

async fn describe(client: &Client, id: &str, output: &Output) -> Result<()> {
    let TransactionInfo { summary, logs, consumer_groups } = find(client, id).await?;
    let names = if logs.is_empty() { BTreeMap::new() } else { channel_names(client).await? };
    let partitions: Vec<_> =
        logs.iter().filter_map(|log| Some((names.get(&log.generation)?, log.partition))).collect();
    let TransactionSummary { producer, coordinator, status, .. } = &summary;
    let mut parts = vec![printable(&format!(
        "id {id}: {}, producer {}, epoch {}, timeout {}, home in raft group {coordinator}",
        status.name(),
        producer.id,
        producer.epoch,
        timeout(&summary)
    ))];

    if let Some((number, opened)) = summary.number.zip(summary.opened) {
        parts.push(format!("transaction {number} was opened {} ago", age(opened)));
    }
    if !partitions.is_empty() {
        parts.push(table(
            &["channel", "partition"],
            partitions.iter().map(|(name, number)| row(&[name, number])),
        ));
    }
    if !consumer_groups.is_empty() {
        parts.push(table(&["consumer group"], consumer_groups.iter().map(|name| row(&[name]))));
    }

    let partitions: Vec<Value> =
        partitions.iter().map(|(name, number)| json!({ "channel": name, "partition": number })).collect();
    let json = with(with(view(&summary), "partitions", partitions), "consumer_groups", consumer_groups);
    output.show(&parts.join("\n"), &json);
    Ok(())
}

async fn abort(
    client: &Client,
    id: &str,
    number: Option<u64>,
    consent: Consent,
    output: &Output,
) -> Result<()> {
    let TransactionInfo { summary, logs, consumer_groups } = find(client, id).await?;
    let current = summary.number.filter(|_| summary.status != TransactionStatus::Committing);
    let Some(number) = number.or(current) else {
        let found =
            format!("`{}` has no open transaction: its state is {}", printable(id), summary.status.name());
        return Err(CliError::NothingOpen { found });
    };

    if consent.is_needed() {
        let size = format!(
            "its records in {} partitions, and its offsets of {} groups",
            logs.len(),
            consumer_groups.len()
        );
        let facts = vec![("deletes", (current == Some(number)).then_some(size))];
        confirm::ask(client, format!("Abort transaction {number} of {id}"), facts).await?;
    }

    client.admin().abort_transaction(id, number).await?;
    let text = format!("aborted transaction {number} of {}", printable(id));
    output.show(&text, &json!({ "id": id, "number": number }));
    Ok(())
}

async fn abort_copied(
    client: &Client,
    channel: String,
    partition: u32,
    producer: ProducerId,
    consent: Consent,
    output: &Output,
) -> Result<()> {
    let log = client.log(&channel, partition).await?;
    let place = format!("channel {channel}, partition {partition}");
    // The abort of a missing one succeeds, so that the client can repeat it.
    if !client
        .admin()
        .copied_transactions()
        .await?
        .iter()
        .any(|open| (open.log, open.producer.id) == (log, producer))
    {
        return Err(CliError::NothingOpen {
            found: format!("{place} has no copied transaction of producer {producer}"),
        });
    }

    if consent.is_needed() {
        let facts = vec![("deletes", Some(format!("its records in {place}")))];
        confirm::ask(client, format!("Abort the copied transaction of producer {producer}"), facts).await?;
    }

    client.admin().abort_copied_transaction(&channel, log, producer).await?;
    let json = json!({ "channel": channel, "partition": partition, "producer": producer.0 });
    output.show(&format!("{place}: aborted the copied transaction of producer {producer}"), &json);
    Ok(())
}

/// The partitions of a channel that an open transaction holds back: a paragraph of text, if there are any, and JSON.
/// The error says why they are unknown.
pub(super) async fn held(client: &Client, channel: &str) -> Result<(String, Vec<Value>), String> {
    let asked = async { client.admin().held_partitions(&*client.channel(channel).await?).await };
    let answered = tokio::time::timeout(HELD_WITHIN, Box::pin(asked)).await;
    let held =
        answered.map_err(|_| "a leader did not answer".to_owned())?.map_err(|error| error.to_string())?;
    let rows = held.iter().map(|open| {
        let holder = match &open.owner {
            Owner::Producer { id: Some(id), .. } => id.clone(),
            Owner::Producer { id: None, .. } => format!("producer {}", open.producer.id),
            Owner::Copied => format!("producer {}, copied by a mirror or a restore", open.producer.id),
        };
        row(&[&open.log.partition, &open.last_stable_offset, &open.high_watermark, &age(open.since), &holder])
    });

    let head = ["partition", "last stable offset", "high watermark", "open for", "held by"];
    let text = if held.is_empty() { String::new() } else { format!("\n\n{}", table(&head, rows)) };
    Ok((text, held.iter().map(open_view).collect()))
}

async fn find(client: &Client, id: &str) -> Result<TransactionInfo> {
    client.admin().transaction(id).await?.ok_or_else(|| CliError::NoTransactionalId { id: printable(id) })
}

fn age(since: TimestampMs) -> String {
    rough_duration(u64::try_from(times::now().get().saturating_sub(since.get()) / 1000).unwrap_or(0))
}

fn timeout(one: &TransactionSummary) -> String {
    rough_duration(one.timeout_ms.div_ceil(1000).into())
}

fn view(one: &TransactionSummary) -> Value {
    json!({
        "id": one.id, "state": one.status, "number": one.number, "opened": one.opened, "timeout_ms": one.timeout_ms,
        "producer": one.producer.id.0, "epoch": one.producer.epoch, "home": one.coordinator,
    })
}

fn open_view(open: &OpenRecords) -> Value {
    json!({
        "partition": open.log.partition, "last_stable_offset": open.last_stable_offset,
        "high_watermark": open.high_watermark, "first_offset": open.first, "id": open.id(),
        "producer": open.producer.id.0, "copied": open.owner == Owner::Copied, "since": open.since,
    })
}
