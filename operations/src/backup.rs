//! `tidelog backup`: takes, lists and deletes backups.
//!
//! The nodes do the work of a backup, so this command needs no access to the store for it:
//! 1. It asks which data groups are in use. Their leaders copy the positions of all readers, and then the ends of all
//!    logs ([`barrier`]).
//! 2. It asks each leader to save the first copy, and then the second one with its segments. A new leader has no copy,
//!    and saves a later state. Then the command begins again, and finds most segments in the store.
//! 3. It gives their results to the leader of the meta group, which completes the backup.
//!
//! Nodes of release 0.1 make no copies, and save their current state. The order of step 2 is enough for them, because
//! they have no transactions.
//!
//! Listing and deleting use the store directly, so they also work after the cluster is lost.
//!
//! Not here: what the nodes check (`tidelog_node::runtime`).

mod barrier;
mod list;
mod place;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use clap::{Args, Subcommand};
use indicatif::ProgressBar;
use serde_json::json;
use tidelog_archive::{ArchiveId, BackupName};
use tidelog_client::{
    BackupProgress, BackupStep, ChannelState, Client, ClientError, DEAD_LETTER_CHANNEL, ShareGroupInfo,
};
use tidelog_wire::ids::{GroupId, LogId, Partition, RaftIndex, Term};
use tokio::time::{Duration, Instant};

use crate::concurrently::each;
use crate::error::{CliError, Result};
use crate::online::{self, Timeouts};
use crate::output::{Output, row, table};
use crate::values::{channel_name, positive_duration};
use crate::{progress, times};
pub(super) use place::ArchiveFlags;

/// Groups that are saved at the same time.
const GROUPS_AT_ONCE: usize = 64;
/// Attempts to save the state of a barrier. Each may delay commits.
const BARRIERS_MAX: u32 = 8;
/// Pause after a request without an answer.
const PAUSE: Duration = Duration::from_millis(250);
/// No channel has this name. So a step that names only this one saves a checkpoint, and no segment.
const NO_CHANNEL: &str = "";

/// The last entry in the state of each data group.
type Entries = Vec<(GroupId, Term, RaftIndex)>;

/// A value for each of the two copies of a barrier.
#[derive(Debug, PartialEq, Eq)]
struct Barrier<T> {
    positions: T,
    ends: T,
}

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
    },
}

#[derive(Debug, Args)]
struct Take {
    /// Name of the backup: up to 40 lower-case letters, digits, `-` and `.`. Default: the time in UTC.
    #[arg(long, value_name = "NAME")]
    name: Option<BackupName>,
    /// Only this channel, with its cursors, offsets, share groups and their dead-letter channels. Can be repeated.
    /// Default: the whole cluster.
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
    /// Longest time without progress.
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
        Some(Action::List(place)) => output.print(&list::list(&place.open_alone(profile).await?).await?),
        Some(Action::Delete { name, place }) => {
            let archive = place.open_alone(profile).await?;
            if let Some(profile) = profile.filter(|_| is_named) {
                place.check_owner(archive.id(), profile).await?;
            }
            if !archive.backups().await?.contains(&name) {
                return Err(CliError::NoBackup { name: name.to_string() });
            }
            archive.remove_backup(&name).await?;
            let cluster = archive.id().to_string();
            let json = json!({ "deleted": name.to_string(), "cluster": cluster });
            output.show(&format!("deleted backup {name} of cluster {cluster}"), &json);
        }
    }
    Ok(())
}

async fn take(
    Take { name, channels, keep, quick, wait_seconds }: Take,
    client: &Client,
    output: &Output,
) -> Result<()> {
    let info = client.archive().await?;
    if keep.is_some() && !barrier::is_needed(client).await? {
        let why = "--keep works only after all nodes are upgraded from release 0.1".to_owned();
        return Err(CliError::NotBackedUp { why });
    }
    for channel in &channels {
        client.channel(channel).await?;
    }
    let limit = Duration::from_secs(wait_seconds);
    let channels = with_dead_letters(client, channels, limit).await?;
    let token = fastrand::u64(..);
    let name = name.map_or_else(|| default_name(token), |name| name.to_string());
    let (group, saved) = (GroupId::META, Vec::new());
    let step = BackupStep { name: name.clone(), token, channels, reads_back: !quick, group, saved };
    let bar = progress::steps(info.groups.len() + 1, "saving groups");
    let progressed = Mutex::new(Instant::now());
    let asking = Arc::new(Asking { client: client.clone(), keep, limit, progressed, bar });
    let last = save_data_groups(&asking, step).await?;
    let BackupProgress::Complete { channels } = asking.until_done(last).await? else {
        return Err(unexpected(GroupId::META));
    };
    asking.bar.finish_and_clear();
    let (mut rows, mut partitions) = (Vec::new(), Vec::new());
    for (channel, generation, ends) in channels {
        for (partition, end) in (0..).map(Partition).zip(ends) {
            let log = LogId { generation, partition }.to_string();
            rows.push(row(&[&channel, &partition, &end]));
            partitions
                .push(json!({ "channel": channel, "partition": partition, "log": log, "archived": end }));
        }
    }
    // The name of the cluster in the store.
    let cluster = ArchiveId { cluster: info.cluster, origin: info.origin }.to_string();
    let checked = if quick { "the store lists all its objects" } else { "read back from the store" };
    let table = table(&["channel", "partition", "end"], rows);
    let json = json!({ "name": name, "cluster": cluster, "read_back": !quick, "partitions": partitions });
    output.show(&format!("{table}\ncluster {cluster}\nbackup {name} is complete, and {checked}"), &json);
    Ok(())
}

/// Adds the dead-letter channels of the share groups of `channels`, and the former ones that still have their letters. A letter
/// may be the only copy of its job.
async fn with_dead_letters(
    client: &Client,
    mut channels: Vec<String>,
    limit: Duration,
) -> Result<Vec<String>> {
    // Nodes of release 0.1 know no share groups.
    if channels.is_empty() || !barrier::is_needed(client).await? {
        return Ok(channels);
    }
    let (mut groups, mut existing) = (client.share_groups().await?, client.metadata(None).await?.channels);
    existing.retain(|channel| channel.state != ChannelState::Deleting);
    while let Some(place) =
        groups.iter().position(|group| group.channels.iter().any(|name| channels.contains(name)))
    {
        let name = groups.swap_remove(place).name;
        let Some(group) = with_all_queues(client, &name, limit).await? else { continue };
        let target = group.settings.iter().find(|own| own.name == DEAD_LETTER_CHANNEL);
        let used: BTreeSet<_> = group.queues.iter().flat_map(|queue| &queue.letter_channels).collect();
        for channel in &existing {
            let has_letters = used.contains(&channel.generation);
            let is_needed = has_letters || target.is_some_and(|own| own.value == channel.name);
            if is_needed && !channels.contains(&channel.name) {
                channels.push(channel.name.clone());
            }
        }
    }
    Ok(channels)
}

/// Describes a share group. Waits at most `limit` until the leaders of all its queues answer.
async fn with_all_queues(client: &Client, group: &str, limit: Duration) -> Result<Option<ShareGroupInfo>> {
    let deadline = Instant::now() + limit;
    while Instant::now() < deadline {
        let found = client.share_group(group).await?;
        if found.as_ref().is_none_or(|found| found.unknown.is_empty()) {
            return Ok(found);
        }
        tokio::time::sleep(PAUSE).await;
    }
    let why = format!("a queue of share group {group} has had no leader for {} s", limit.as_secs());
    Err(CliError::NotBackedUp { why })
}

/// Saves all data groups in the state of one barrier. Returns the step that completes the backup.
async fn save_data_groups(asking: &Arc<Asking>, mut step: BackupStep) -> Result<BackupStep> {
    let (client, mut why) = (&asking.client, String::new());
    for _ in 0..BARRIERS_MAX {
        let tokens = Barrier { positions: fastrand::u64(..), ends: fastrand::u64(..) };
        let (groups, mut noted) = (client.archive().await?.groups, None);
        if barrier::is_needed(client).await? {
            barrier::probe(client, &groups, asking.limit).await?;
            let began = Instant::now();
            match barrier::make(client, &tokens, &groups).await {
                Ok(entries) => noted = Some(entries),
                Err(reason) => {
                    why = reason;
                    // Commits get at least as much time as they have waited.
                    tokio::time::sleep(began.elapsed().max(PAUSE)).await;
                    continue;
                }
            }
        }
        let channels = vec![NO_CHANNEL.to_owned()];
        let first = BackupStep { token: tokens.positions, channels, ..step.clone() };
        let positions = asking.save(&groups, &first).await?;
        // Such a group may have results of the readers, or may have decided a commit.
        if let Some(new) = client.archive().await?.groups.iter().find(|group| !groups.contains(group)) {
            why = format!("the cluster has begun to use group {new}");
            continue;
        }
        step.token = tokens.ends;
        let saved = Barrier { positions, ends: asking.save(&groups, &step).await? };
        let is_whole = match noted {
            Some(noted) => noted == saved,
            None => !barrier::is_needed(client).await?,
        };
        if is_whole {
            let mut saved = [saved.positions, saved.ends].concat();
            saved.sort_unstable();
            // An idle group has the same state in both.
            saved.dedup();
            return Ok(BackupStep { saved, ..step });
        }
        "a leader has changed, a trim has removed records, or an upgrade has ended".clone_into(&mut why);
        // This round has checked the older segments, and each upload reads its segment back.
        step.reads_back = false;
    }
    Err(CliError::NoBarrier { attempts: BARRIERS_MAX, why })
}

/// For example `20261226-013000-9f3a`. The random end keeps two backups in one second apart.
fn default_name(token: u64) -> String {
    let digits: String = times::rfc3339(times::now()).chars().filter(char::is_ascii_digit).take(14).collect();
    let (day, time) = digits.split_at_checked(8).unwrap_or_default();
    format!("{day}-{time}-{:04x}", token & 0xffff)
}

fn unexpected(group: GroupId) -> CliError {
    CliError::NotBackedUp { why: format!("the leader of group {group} gave an answer for another step") }
}

fn stalled(group: GroupId, limit: Duration, cause: &str) -> CliError {
    let why = format!("group {group} has made no progress for {} s: {cause}", limit.as_secs());
    CliError::NotBackedUp { why }
}

/// Asks leaders for their steps.
struct Asking {
    client: Client,
    /// The age at which the backup expires.
    keep: Option<Duration>,
    /// Longest time without progress in any group. The groups of one node share its uploads.
    limit: Duration,
    progressed: Mutex<Instant>,
    bar: ProgressBar,
}

impl Asking {
    /// Carries out `step` in all `groups`.
    async fn save(self: &Arc<Self>, groups: &[GroupId], step: &BackupStep) -> Result<Entries> {
        *self.progressed() = Instant::now();
        self.bar.set_position(0);
        let save = |group| {
            let (asking, step) = (Arc::clone(self), BackupStep { group, ..step.clone() });
            async move {
                let BackupProgress::Saved { term, index } = asking.until_done(step).await? else {
                    return Err(unexpected(group));
                };
                Ok((group, term, index))
            }
        };
        each(groups.iter().copied(), GROUPS_AT_ONCE, save).await
    }

    /// Repeats a step until it has ended well.
    async fn until_done(&self, step: BackupStep) -> Result<BackupProgress> {
        let (mut verified, mut cause) = (0, "no leader has answered".to_owned());
        loop {
            let left = self.limit.saturating_sub(self.progressed().elapsed());
            if left.is_zero() {
                return Err(stalled(step.group, self.limit, &cause));
            }
            match tokio::time::timeout(left, self.client.back_up_for(step.clone(), self.keep)).await {
                Ok(Ok(BackupProgress::Working { segments, waits_for })) => {
                    if std::mem::replace(&mut verified, segments) < segments {
                        *self.progressed() = Instant::now();
                    }
                    cause = waits_for.unwrap_or_else(|| "the store is slow".to_owned());
                }
                Ok(Ok(BackupProgress::Failed { reason })) => {
                    return Err(CliError::NotBackedUp { why: reason });
                }
                Ok(Ok(done @ (BackupProgress::Saved { .. } | BackupProgress::Complete { .. }))) => {
                    *self.progressed() = Instant::now();
                    self.bar.inc(1);
                    return Ok(done);
                }
                Ok(Err(error @ (ClientError::Timeout { .. } | ClientError::Unreachable { .. }))) => {
                    cause = error.to_string();
                    tokio::time::sleep(PAUSE).await;
                }
                Ok(Err(error)) => return Err(error.into()),
                Err(_) => {}
            }
        }
    }

    fn progressed(&self) -> std::sync::MutexGuard<'_, Instant> {
        self.progressed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
