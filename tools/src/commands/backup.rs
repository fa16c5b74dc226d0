//! `tidelog backup`: takes, lists and deletes backups.
//!
//! Listing and deleting use the store directly, so they also work after the cluster is lost.
//!
//! Not here: the steps of a backup (`tidelog_operations::backup`).

mod place;

use std::path::Path;
use std::time::Duration;

use clap::{Args, Subcommand};
use indicatif::HumanBytes;
use serde_json::json;
use tidelog_archive::{Archive, BackupName};
use tidelog_client::Client;
use tidelog_operations::OperationError;
use tidelog_operations::backup::list::{BackupList, ListedBackup, ListedPartition, list};
use tidelog_operations::backup::{self, BackupSummary, Options, schedule};
use tidelog_wire::ids::{LogId, Partition};

use crate::confirm::{Consent, Question, fact};
use crate::error::Result;
use crate::online::{self, Timeouts};
use crate::output::{Answer, Output, row, table};
use crate::progress::{self, Bar};
use crate::times;
use crate::values::{channel_name, positive_duration};
pub(super) use place::ArchiveFlags;

/// The flags of `tidelog backup`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Backup {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    take: Take,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Lists the backups, the bytes that they hold in the archive, and which of their records are missing.
    List(ArchiveFlags),
    /// Deletes a backup. The nodes then remove the archived records that no channel and no other backup keeps.
    Delete {
        /// Name of the backup.
        name: BackupName,
        #[command(flatten)]
        place: ArchiveFlags,
        #[command(flatten)]
        consent: Consent,
    },
}

#[derive(Debug, Args)]
struct Take {
    /// Name of the backup: up to 40 lower-case letters, digits, `-` and `.`. Default: the time in UTC.
    #[arg(long, value_name = "NAME", value_parser = manual_name)]
    name: Option<BackupName>,
    /// Backs up only this channel, with its cursors, offsets, share groups and their dead-letter channels.
    /// Can be repeated. Default: the whole cluster.
    #[arg(long = "channel", value_name = "NAME", value_parser = channel_name)]
    channels: Vec<String>,
    /// The cluster deletes the backup at this age, such as 12h or 30d. Until then the archive keeps its records,
    /// whatever retention and trims remove. Default: until you delete it.
    #[arg(long, value_name = "AGE", value_parser = positive_duration)]
    keep: Option<Duration>,
    /// Checks only the manifests and lengths of segments that were archived before. That finds lost
    /// objects, but not changed bytes.
    #[arg(long)]
    quick: bool,
    /// Gives up after this many seconds without progress.
    #[arg(long, value_name = "SECONDS", default_value_t = 300, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    wait_seconds: u64,
}

impl Backup {
    pub(crate) const fn has_side_effects(&self) -> bool {
        !matches!(self.action, Some(Action::List(_)))
    }
}

/// `is_named` says whether the `profile` is on the command line.
pub(crate) async fn run(
    backup: Backup,
    profile: Option<&Path>,
    is_named: bool,
    output: &Output,
) -> Result<()> {
    match backup.action {
        None => take(backup.take, &online::reach(profile, Timeouts::Work).await?, output).await?,
        Some(Action::List(place)) => {
            output.print(&list(&place.open_alone(profile).await?, times::rfc3339).await?);
        }
        Some(Action::Delete { name, place, consent }) => {
            let archive = place.open_alone(profile).await?;
            if let Some(profile) = profile.filter(|_| is_named) {
                place.check_owner(archive.id(), profile).await?;
            }
            if !archive.backups().await?.contains(&name) {
                return Err(OperationError::NoBackup { name: name.to_string() }.into());
            }
            if consent.is_needed() {
                Box::pin(ask(&archive, &name.to_string(), profile)).await?;
            }

            archive.remove_backup(&name).await?;
            let cluster = archive.id().to_string();
            let json = json!({ "deleted": name.to_string(), "cluster": cluster });
            output.show(&format!("deleted backup {name} of cluster {cluster}"), &json);
        }
    }
    Ok(())
}

/// Asks whether to delete a backup. The archive may belong to another cluster than the profile, or to a lost one.
async fn ask(archive: &Archive, name: &str, profile: Option<&Path>) -> Result<()> {
    let id = archive.id();
    let mut cluster = id.to_string();
    if let Ok(client) = online::connect(profile, Timeouts::Look)
        && client
            .admin()
            .archive()
            .await
            .is_ok_and(|own| (own.cluster, own.origin) == (id.cluster, id.origin))
    {
        cluster = online::cluster_name(&client).await;
    }

    let all = fact(list(archive, times::rfc3339)).await.map(|listed| listed.backups);
    let backup = all.iter().flatten().find(|backup| backup.name == name);
    let size = |backup: &ListedBackup| {
        format!(
            "{}, of which nothing else keeps {}",
            HumanBytes(backup.bytes),
            HumanBytes(backup.exclusive_bytes)
        )
    };
    let facts = vec![("created", backup.map(|backup| backup.created.clone())), ("size", backup.map(size))];
    Question { cluster, action: format!("Delete backup {name}"), facts }.ask()
}

/// The schedule would take a backup with one of its names for its own, also if that has only one channel.
fn manual_name(text: &str) -> Result<BackupName, String> {
    if text.starts_with(schedule::PREFIX) {
        return Err(format!("only scheduled backups begin with `{}`", schedule::PREFIX));
    }
    text.parse::<BackupName>().map_err(|error| error.to_string())
}

async fn take(
    Take { name, channels, keep, quick, wait_seconds }: Take,
    client: &Client,
    output: &Output,
) -> Result<()> {
    let seed = fastrand::u64(..);
    let timeout = Duration::from_secs(wait_seconds);
    let name = name.map_or_else(|| default_name(seed), |name| name.to_string());
    let options = Options { name: name.clone(), channels, keep, reads_back: !quick, timeout, seed };
    let bar = Bar(progress::steps(0, "saving groups"));
    let BackupSummary { cluster, channels } = backup::take(&online::admin(client), options, &bar).await?;
    let mut rows = Vec::new();
    let mut partitions = Vec::new();

    for (channel, generation, ends) in channels {
        for (partition, end) in (0..).map(Partition).zip(ends) {
            let log = LogId { generation, partition }.to_string();
            rows.push(row(&[&channel, &partition, &end]));
            partitions
                .push(json!({ "channel": channel, "partition": partition, "log": log, "archived": end }));
        }
    }

    let cluster = cluster.to_string();
    let checked = if quick { "the store lists all its objects" } else { "read back from the store" };
    let table = table(&["channel", "partition", "end"], rows);
    let json = json!({ "name": name, "cluster": cluster, "read_back": !quick, "partitions": partitions });
    output.show(&format!("{table}\ncluster {cluster}\nbackup {name} is complete, and {checked}"), &json);
    Ok(())
}

/// For example `20261226-013000-9f3a`. The random end keeps two backups in one second apart.
fn default_name(seed: u64) -> String {
    let digits: String = times::rfc3339(times::now()).chars().filter(char::is_ascii_digit).take(14).collect();
    let (day, time) = digits.split_at_checked(8).unwrap_or_default();
    format!("{day}-{time}-{:04x}", seed & 0xffff)
}

impl Answer for BackupList {
    fn text(&self) -> String {
        let backups = self.backups.iter().map(|backup| {
            let offsets: u64 = backup
                .partitions
                .iter()
                .map(|ListedPartition { offsets: [start, end], .. }| end.saturating_sub(*start))
                .sum();
            let of = if backup.partial { "some channels" } else { "the cluster" };
            let bytes = HumanBytes(backup.bytes);
            let exclusive = HumanBytes(backup.exclusive_bytes);
            let expires = backup.expires.as_deref().unwrap_or("never");
            let partitions = backup.partitions.len();

            row(&[
                &backup.name,
                &backup.created,
                &expires,
                &of,
                &partitions,
                &offsets,
                &bytes,
                &exclusive,
                &state(backup),
            ])
        });

        let others =
            [(&self.unfinished, "unfinished"), (&self.damaged, "damaged manifest; holds all segments")]
                .into_iter();
        let others = others.flat_map(|(names, state)| {
            names.iter().map(move |name| row(&[name, &"-", &"-", &"-", &"-", &"-", &"-", &"-", &state]))
        });
        let head =
            ["backup", "created", "expires", "of", "partitions", "offsets", "bytes", "exclusive", "state"];
        let mut text = format!("cluster {}\n{}", self.cluster, table(&head, backups.chain(others)));
        let mut gaps = Vec::new();

        for ListedBackup { name, partitions, .. } in &self.backups {
            let with_gaps = partitions.iter().filter(|log| !log.missing.is_empty());
            gaps.extend(with_gaps.map(|log| row(&[name, &log.channel, &log.partition, &log.missing])));
        }

        if !gaps.is_empty() {
            text += &format!("\n\n{}", table(&["backup", "channel", "partition", "missing"], gaps));
        }
        text
    }
}

fn state(backup: &ListedBackup) -> &'static str {
    if backup.missing_checkpoints > 0 || backup.partitions.iter().any(|log| !log.missing.is_empty()) {
        "objects are missing"
    } else if backup.missing_keys > 0 {
        "key files are missing"
    } else {
        "listed in the store"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a manual backup of one channel had the name that was due. So the cluster took none, and was healthy.
    #[test]
    fn a_manual_backup_cannot_have_a_name_of_the_schedule() {
        manual_name("before-the-upgrade").unwrap();
        manual_name("scheduled-20270105-0000").unwrap_err();
    }
}
