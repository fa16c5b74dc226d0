//! Says what `channel configure` will destroy, before it sends the change.
//!
//! | the command runs | and the change destroys something, or may |
//! |---|---|
//! | with `--dry-run` | it prints that, and changes nothing |
//! | on a terminal | it asks |
//! | in a script, or with `--yes` | it warns, and goes on |
//!
//! A cluster that does not answer neither prevents the change nor makes it look harmless.
//!
//! Not here: which changes can destroy something, and finding the losses. The nodes do that.

use serde_json::json;
use tidelog_client::{ChangePreview, ChannelPreview, Client, ClientError, Losses, ProposedChange};
use tidelog_state::channels::settings::{Setting, with_unit};
use tokio::time::{Duration, timeout};

use crate::confirm::{self, Consent};
use crate::error::{CliError, Result};
use crate::output::{Output, warn, with};

/// Longest wait for a preview, except in a dry run.
const PREVIEW_WITHIN: Duration = Duration::from_secs(5);
/// Most channels in a question or a warning.
const NAMED_MAX: usize = 20;

/// Prints the preview. Fails if the losses of some partitions are unknown.
pub(super) async fn dry_run(client: &Client, change: ProposedChange, output: &Output) -> Result<()> {
    let name = change.channel.clone();
    let preview = client.admin().preview_change(change).await?;
    let mut lines = risks(&preview, usize::MAX);
    if lines.is_empty() {
        lines.push("the settings and partitions destroy nothing that the channels have now".to_owned());
    }

    lines.push("dry run: nothing was changed".to_owned());
    let json = with(json!({ "name": name, "dry_run": true }), "preview", json!(preview));
    output.show(&lines.join("\n"), &json);
    match preview.unknown_partitions {
        0 => Ok(()),
        partitions => Err(CliError::PreviewIncomplete { partitions }),
    }
}

/// Asks or warns if the change destroys something, and then returns its preview.
pub(super) async fn announce(
    client: &Client,
    change: ProposedChange,
    consent: Consent,
) -> Result<Option<ChangePreview>> {
    if change.partitions.is_none() && change.set.is_empty() && change.reset.is_empty() {
        return Ok(None);
    }

    let name = change.channel.clone();
    let preview = match timeout(PREVIEW_WITHIN, Box::pin(client.admin().preview_change(change))).await {
        Ok(Ok(preview)) => Some(preview),
        Ok(Err(ClientError::Timeout { .. } | ClientError::Unreachable { .. })) | Err(_) => None,
        Ok(Err(error)) => return Err(error.into()),
    };
    let unknown =
        || vec![format!("`{name}`: the losses are unknown, because the cluster has not answered in time")];
    let lines = preview.as_ref().map_or_else(unknown, |preview| risks(preview, NAMED_MAX));

    if lines.is_empty() {
        return Ok(None);
    }
    if !consent.is_needed() {
        for line in &lines {
            warn(line);
        }
        return Ok(preview);
    }

    let facts = lines.into_iter().map(|line| ("warning", Some(line))).collect();
    confirm::ask(client, format!("Change {name}"), facts).await?;
    if let Some(shown) = preview.iter().flat_map(|preview| &preview.channels).find(|one| one.name == name) {
        let found = client.channel(&name).await?.generation;
        if found != shown.generation {
            return Err(
                ClientError::ChannelChanged { channel: name, expected: shown.generation, found }.into()
            );
        }
    }
    Ok(preview)
}

/// One line for each risk, of at most `named_max` channels.
fn risks(preview: &ChangePreview, named_max: usize) -> Vec<String> {
    let mut lines = Vec::new();
    for channel in preview.channels.iter().take(named_max) {
        lines.extend(risks_of(channel).into_iter().map(|risk| format!("channel {}: {risk}", channel.name)));
    }

    let left_out = preview.channels.len().saturating_sub(named_max);
    if left_out > 0 {
        lines.push(format!("further channels at risk: {left_out}; `--dry-run` names them"));
    }
    if preview.unlisted > 0 {
        lines.push(format!(
            "channels at risk that you may not describe, or that do not fit: {}",
            preview.unlisted
        ));
    }
    lines
}

fn risks_of(channel: &ChannelPreview) -> Vec<String> {
    let Losses { stored, records, jobs, delayed, unexamined } = channel.losses;
    let mut risks = Vec::new();
    if records > 0 {
        let among =
            if jobs > 0 { format!(", with {}", counted(jobs, "unfinished job")) } else { String::new() };
        risks.push(format!("retention removes up to {records} of {}{among}", counted(stored, "record")));
    }
    if delayed > 0 {
        risks.push(format!(
            "retention removes {} before the delivery time",
            counted(delayed, "delayed record")
        ));
    }

    if unexamined > 0 {
        let count = counted(unexamined, "record");
        risks.push(format!(
            "the losses may be higher: {count} not examined, because the archive or a disk has not answered in time"
        ));
    }
    if channel.may_have_records() {
        risks.extend(risks_of_compaction(channel));
        risks.extend(channel.more_partitions.map(|partitions| lost_order(channel, partitions)));
    }

    if let Some(ms) = channel.unused_ms {
        let time = time(Setting::DeleteUnusedMs, ms);
        risks.push(format!("the cluster deletes it with all records after {time} without use"));
    }
    if channel.unknown_partitions > 0 {
        let ChannelPreview { unknown_partitions, partitions, .. } = channel;
        risks.push(format!("the losses of {unknown_partitions} of {partitions} partitions are unknown: no leader has answered"));
    }
    risks
}

fn risks_of_compaction(channel: &ChannelPreview) -> Vec<String> {
    let mut risks = Vec::new();
    if channel.begins_compaction() {
        risks.push("compaction removes all but the last record of each key, also unfinished jobs".to_owned());
    }
    if let Some(ms) = channel.compaction_lag_ms {
        let age = time(Setting::MinCompactionLagMs, ms);
        risks.push(format!("compaction removes replaced records from an age of {age}, also unfinished jobs"));
    }
    if let Some(ms) = channel.tombstones_ms {
        let time = time(Setting::DeleteRetentionMs, ms);
        risks.push(format!(
            "compaction removes tombstones after {time}: slower consumers and mirrors keep deleted keys"
        ));
    }
    risks
}

fn time(setting: Setting, ms: u64) -> String {
    with_unit(setting.name(), &ms.to_string())
}

fn lost_order(channel: &ChannelPreview, partitions: u32) -> String {
    let compacted =
        if channel.is_compacted { ", and compaction no longer removes the older ones" } else { "" };
    format!(
        "with {partitions} partitions instead of {}, about {} % of the keys move and lose their order: consumers may get a key's \
         new records before its older ones{compacted}",
        channel.partitions,
        moved_percent(channel.partitions, partitions)
    )
}

/// A key stays if its hash has the same remainder for both numbers. That holds for gcd / `after` of all hashes.
fn moved_percent(before: u32, after: u32) -> u64 {
    let divides_both = |number: &u32| before.is_multiple_of(*number) && after.is_multiple_of(*number);
    let gcd = (1..=before.min(after)).rfind(divides_both).unwrap_or(1);
    100 - (100 * u64::from(gcd)).div_ceil(after.max(1).into())
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
