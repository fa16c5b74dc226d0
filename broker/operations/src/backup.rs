//! Takes and lists backups. A backup is a named point in the archive that has everything acknowledged before
//! it began.
//!
//! The raft groups run independently, but a backup must not tear a transaction, or have a reader's position
//! without the reader's results. The nodes do the work, so the command needs no access to the store:
//!
//! 1. The command asks which data groups (raft groups with logs) are in use. In a *barrier*, their leaders copy
//!    their state twice: first for the positions of all readers, and then for the ends of all logs (`barrier`).
//! 2. It asks each leader to save the first copy, and then the second copy with its segments. A new leader has
//!    no copy, and saves a later state. So does a raft group that has split, that is, given logs to a new raft
//!    group. Then the command begins again, and finds most segments in the store already.
//! 3. It gives the results to the leader of the meta group (the raft group that stores the list of channels).
//!    That leader completes the backup.
//!
//! A barrier needs apply version 2, the version of the replicated rules that has transactions. Below that
//! version, the leaders make no copies, and save their current state. The order of step 2 is enough then,
//! because there are no transactions.
//!
//! Every request is safe to repeat. So a slow or lost answer does not end a backup. The backup fails after a
//! long time without progress, if a node refuses or fails a step, or after too many failed barriers.
//!
//! [`list`] uses the store directly, so it also works after the cluster is lost. [`schedule`] takes backups
//! inside a node.
//!
//! Not here: what the nodes check (`tidelog_node::maintenance`).

mod barrier;
pub mod list;
pub mod schedule;

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;
use parking_lot::{Mutex, MutexGuard};
use tidelog_archive::ArchiveId;
use tidelog_messages::protocol::{BackupProgress, BackupStep, ChannelState, Outcome, ShareGroupInfo, typed};
use tidelog_state::queues::DEAD_LETTERS;
use tidelog_wire::codes::Code;
use tidelog_wire::ids::{Generation, GroupId, Offset, RaftIndex, Term};
use tidelog_wire::lengths::wide;

use crate::Progress;
use crate::client::{AdminClient, is_transient};
use crate::concurrently::each;
use crate::error::{OperationError, Result};

/// A node refuses a name that is taken or invalid, before it stores anything.
const UNUSABLE_NAME: Code = Code::new(1255);
/// Raft groups that are saved at the same time.
const GROUPS_AT_ONCE: usize = 64;
/// Attempts to save the state of a barrier. Each may delay commits.
const BARRIERS_MAX: u32 = 8;
/// Attempts in all, including attempts during which a raft group has split, or a replica or a leader has moved.
const REBALANCING_BARRIERS_MAX: u32 = 256;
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

/// The backup to take.
#[derive(Clone, Debug)]
pub struct Options {
    /// Its name.
    pub name: String,
    /// Only these channels, with the dead-letter channels of their share groups. Empty: the whole cluster.
    pub channels: Vec<String>,
    /// The cluster deletes it at this age. `None`: never.
    pub keep: Option<Duration>,
    /// Whether the nodes read all archived bytes. Otherwise they check only manifests and lengths.
    pub reads_back: bool,
    /// Longest time without progress.
    pub timeout: Duration,
    /// A random number. The backup derives its tokens from it. By these tokens, the nodes tell this backup from
    /// all others.
    pub seed: u64,
}

/// A complete backup.
#[derive(Clone, Debug)]
pub struct BackupSummary {
    /// The name of its cluster in the store.
    pub cluster: ArchiveId,
    /// Its channels, with the end of each partition.
    pub channels: Vec<(String, Generation, Vec<Offset>)>,
}

/// Takes a backup. On return, the store has everything that was acknowledged before the call. `progress` counts raft groups.
///
/// # Errors
/// The backup may be incomplete. After [`OperationError::NoBarrier`], it certainly is.
pub async fn take(client: &AdminClient, options: Options, progress: &dyn Progress) -> Result<BackupSummary> {
    let Options { name, channels, keep, reads_back, timeout: limit, seed } = options;
    let client = &client.patient(limit);
    let info = client.call(typed::archive()).await?;
    for channel in &channels {
        client.channel(channel).await?;
    }

    let channels = with_dead_letters(client, channels, limit).await?;
    let step =
        BackupStep { name, token: seed, channels, reads_back, group: GroupId::META, saved: Vec::new() };
    let asking = StepRequester { client, keep, limit, progressed: Mutex::new(client.now()), progress };
    let last = save_data_groups(&asking, step, Rng::with_seed(seed)).await?;
    let BackupProgress::Complete { channels } = asking.until_done(last).await? else {
        return Err(unexpected(GroupId::META));
    };
    progress.finish();
    Ok(BackupSummary { cluster: ArchiveId { cluster: info.cluster, origin: info.origin }, channels })
}

/// Adds the dead-letter channels of the share groups of `channels`, and the former ones that still have their letters. A letter
/// may be the only copy of its job.
async fn with_dead_letters(
    client: &AdminClient,
    mut channels: Vec<String>,
    limit: Duration,
) -> Result<Vec<String>> {
    if channels.is_empty() {
        return Ok(channels);
    }

    let mut groups = client.call(typed::share_groups()).await?;
    let mut existing = client.call(typed::metadata(None)).await?.channels;
    existing.retain(|channel| channel.state != ChannelState::Deleting);
    while let Some(place) =
        groups.iter().position(|group| group.channels.iter().any(|name| channels.contains(name)))
    {
        let name = groups.swap_remove(place).name;
        let Some(group) = with_all_queues(client, &name, limit).await? else { continue };
        let target = group.settings.iter().find(|own| own.name == DEAD_LETTERS);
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
async fn with_all_queues(
    client: &AdminClient,
    group: &str,
    limit: Duration,
) -> Result<Option<ShareGroupInfo>> {
    let deadline = client.now() + limit;
    while client.now() < deadline {
        let found = client.call(typed::share_group(group)).await?;
        if found.as_ref().is_none_or(|found| found.unknown.is_empty()) {
            return Ok(found);
        }
        client.sleep(PAUSE).await;
    }

    let why = format!("a queue of share group {group} has had no leader for {} s", limit.as_secs());
    Err(OperationError::NotBackedUp { why, outcome: Outcome::Unknown })
}

/// Saves all data groups in the state of one barrier. Returns the step that completes the backup.
async fn save_data_groups(
    asking: &StepRequester<'_>,
    mut step: BackupStep,
    mut random: Rng,
) -> Result<BackupStep> {
    let mut attempts = 0;
    let mut unexplained = 0;
    let mut before = asking.client.call(typed::cluster()).await?.groups;
    loop {
        let tokens = Barrier { positions: random.u64(..), ends: random.u64(..) };
        let why = match save_barrier(asking, &mut step, &tokens).await? {
            Ok(saved) => return Ok(BackupStep { saved, ..step }),
            Err(why) => why,
        };
        let after = asking.client.call(typed::cluster()).await?.groups;
        attempts += 1;
        unexplained += u32::from(before == after);
        if unexplained == BARRIERS_MAX || attempts == REBALANCING_BARRIERS_MAX {
            return Err(OperationError::NoBarrier { attempts, why });
        }
        before = after;
    }
}

/// Makes one barrier, and saves both copies of all raft groups. The inner error says why another attempt is
/// needed.
async fn save_barrier(
    asking: &StepRequester<'_>,
    step: &mut BackupStep,
    tokens: &Barrier<u64>,
) -> Result<Result<Entries, String>> {
    let client = asking.client;
    let groups = client.call(typed::archive()).await?.groups;
    let mut noted = None;
    if barrier::is_needed(client).await? {
        barrier::probe(client, &groups, asking.limit).await?;
        let began = client.now();
        match barrier::make(client, tokens, &groups).await {
            Ok(entries) => noted = Some(entries),
            Err(why) => {
                // Commits get at least as much time as they have waited.
                client.sleep(client.now().saturating_sub(began).max(PAUSE)).await;
                return Ok(Err(why));
            }
        }
    }

    let channels = vec![NO_CHANNEL.to_owned()];
    let first = BackupStep { token: tokens.positions, channels, ..step.clone() };
    let positions = asking.save(&groups, &first).await?;
    // A new raft group may have results of the readers or logs of its parent, or may have decided a commit.
    if let Some(why) = new_group(client, &groups).await? {
        return Ok(Err(why));
    }

    step.token = tokens.ends;
    let saved = Barrier { positions, ends: asking.save(&groups, step).await? };
    let is_whole = match noted {
        Some(noted) => noted == saved,
        None => !barrier::is_needed(client).await?,
    };

    if is_whole {
        let mut saved = [saved.positions, saved.ends].concat();
        saved.sort_unstable();
        // An idle group has the same state in both.
        saved.dedup();
        return Ok(Ok(saved));
    }
    if let Some(why) = new_group(client, &groups).await? {
        return Ok(Err(why));
    }

    // This round has checked the older segments of all logs, and each upload reads its segment back.
    step.reads_back = false;
    Ok(Err("a leader has changed, a trim has removed records, or an upgrade has ended".to_owned()))
}

/// Names a raft group that is in use, and not among `groups`.
async fn new_group(client: &AdminClient, groups: &[GroupId]) -> Result<Option<String>> {
    let new = client.call(typed::archive()).await?.groups.into_iter().find(|group| !groups.contains(group));
    Ok(new.map(|new| format!("the cluster has begun to use raft group {new}")))
}

fn unexpected(group: GroupId) -> OperationError {
    OperationError::NotBackedUp {
        why: format!("the leader of raft group {group} gave an answer for another step"),
        outcome: Outcome::Unknown,
    }
}

fn stalled(group: GroupId, limit: Duration, cause: &str) -> OperationError {
    let why = format!("raft group {group} has made no progress for {} s: {cause}", limit.as_secs());
    OperationError::NotBackedUp { why, outcome: Outcome::Unknown }
}

/// Asks the leaders of raft groups to carry out the steps of a backup.
struct StepRequester<'a> {
    client: &'a AdminClient,
    /// The age at which the backup expires.
    keep: Option<Duration>,
    /// Longest time without progress in any raft group. The raft groups of one node share its uploads.
    limit: Duration,
    progressed: Mutex<Duration>,
    progress: &'a dyn Progress,
}

impl StepRequester<'_> {
    /// Carries out `step` in all `groups`.
    async fn save(&self, groups: &[GroupId], step: &BackupStep) -> Result<Entries> {
        self.note_progress();
        // The last unit is the meta group.
        self.progress.start(wide(groups.len() + 1));

        let save = |group| async move {
            let BackupProgress::Saved { term, index } =
                self.until_done(BackupStep { group, ..step.clone() }).await?
            else {
                return Err(unexpected(group));
            };
            Ok((group, term, index))
        };
        each(groups.iter().copied(), GROUPS_AT_ONCE, save).await
    }

    /// Repeats a step until it has ended well.
    async fn until_done(&self, step: BackupStep) -> Result<BackupProgress> {
        let mut verified = 0;
        let mut cause = "no leader has answered".to_owned();
        loop {
            let left = self.progressed().saturating_add(self.limit).saturating_sub(self.client.now());
            if left.is_zero() {
                return Err(stalled(step.group, self.limit, &cause));
            }
            match self
                .client
                .executor
                .timeout(left, self.client.call(typed::back_up(step.clone(), self.keep)))
                .await
            {
                Ok(Ok(BackupProgress::Working { segments, waits_for })) => {
                    if std::mem::replace(&mut verified, segments) < segments {
                        self.note_progress();
                    }
                    cause = waits_for.unwrap_or_else(|| "the store is slow".to_owned());
                }
                Ok(Ok(BackupProgress::Failed { reason, code })) => {
                    let outcome =
                        if code == Some(UNUSABLE_NAME) { Outcome::NotCommitted } else { Outcome::Unknown };
                    return Err(OperationError::NotBackedUp { why: reason, outcome });
                }
                Ok(Ok(done @ (BackupProgress::Saved { .. } | BackupProgress::Complete { .. }))) => {
                    self.note_progress();
                    self.progress.advance(1);
                    return Ok(done);
                }
                Ok(Err(error)) if is_transient(&error) => {
                    cause = error.to_string();
                    self.client.sleep(PAUSE).await;
                }
                Ok(Err(error)) => return Err(error.into()),
                Err(_) => {}
            }
        }
    }

    fn note_progress(&self) {
        *self.progressed() = self.client.now();
    }

    fn progressed(&self) -> MutexGuard<'_, Duration> {
        self.progressed.lock()
    }
}
