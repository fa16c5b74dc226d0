//! The backups in the store of this node. The list needs no majority.
//!
//! It reads only the manifests, so it does not show whether segments are missing: `tidelog backup list` does.
//! One thread at a time asks the store, and all callers share the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;
use tidelog_archive::{Archive, ArchiveError, ArchiveId, Backup, BackupName, remote};
use tidelog_broker::BrokerError;
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_server::LiveValue;
use tidelog_wire::ids::TimestampMs;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::caller::HttpCaller;
use crate::problem::{Problem, Refusal};

/// Most backups in the list.
const BACKUPS_MAX: usize = 1000;
/// How long the list is reused.
const LIST_KEPT: Duration = Duration::from_secs(2);
/// How long the summary of a complete backup is reused. It changes only if somebody deletes the backup, and
/// takes another one with the same name.
const SUMMARY_KEPT: Duration = Duration::from_secs(300);
/// Longest wait for the store.
const STORE_MAX: Duration = Duration::from_secs(10);

/// The backups of the cluster.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub(crate) struct Backups {
    /// The store. `None` if this node has no archive.
    pub(crate) url: Option<String>,
    /// Those without a valid manifest, then the others, the newest first.
    pub(crate) backups: Vec<ListedBackup>,
    /// Number of further backups in the store.
    pub(crate) omitted: usize,
}

/// A backup in the list.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct ListedBackup {
    pub(crate) name: String,
    pub(crate) state: BackupState,
    /// `None` unless it is complete.
    pub(crate) contents: Option<BackupContents>,
}

/// The state of a backup's manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum BackupState {
    Complete,
    /// It is running, or has failed.
    Unfinished,
    Damaged,
}

/// What a complete backup has.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
pub(crate) struct BackupContents {
    pub(crate) created: TimestampMs,
    /// `None`: never.
    pub(crate) expires: Option<TimestampMs>,
    /// Whether it has only some channels.
    pub(crate) partial: bool,
    pub(crate) channels: usize,
    pub(crate) partitions: usize,
    /// Offsets of all partitions.
    pub(crate) records: u64,
}

/// The store of a node, and what it has answered.
pub(crate) struct BackupStore {
    url: LiveValue<String>,
    known: Arc<Mutex<BackupCache>>,
}

#[derive(Default)]
struct BackupCache {
    /// The store that the other fields are about.
    url: String,
    archive: Option<Archive>,
    list: Option<(Instant, Backups)>,
    complete: BTreeMap<BackupName, (Instant, BackupContents)>,
}

impl BackupStore {
    pub(crate) fn new(url: LiveValue<String>) -> Self {
        Self { url, known: Arc::default() }
    }
}

/// Lists the backups. Needs `describe` on the cluster.
pub(crate) async fn backups(caller: &HttpCaller) -> Result<Backups, Problem> {
    let broker = caller.viewing()?;
    broker.check(Operation::Describe, ResourceKind::Cluster, "")?;
    let store = &caller.state().store;
    let Some(url) = store.url.get() else { return Ok(Backups::default()) };
    let id = broker
        .identity()
        .zip(broker.origin())
        .map(|(own, origin)| ArchiveId { cluster: own.cluster, origin });
    let id = id.ok_or_else(|| BrokerError::NotReady { what: "the catalogue".to_owned() })?;
    let listed = async {
        let mut known = Arc::clone(&store.known).lock_owned().await;
        let runtime = tokio::runtime::Handle::current();
        let url = url.clone();
        // A directory as a store blocks its thread. The thread keeps the lock, so only one can hang.
        let listed = tokio::task::spawn_blocking(move || runtime.block_on(known.list(url, id)));
        listed.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    };

    let late = |_| Err(format!("no answer within {} s", STORE_MAX.as_secs()));
    let listed = tokio::time::timeout(STORE_MAX, listed).await.unwrap_or_else(late);
    listed.map_err(|reason| Refusal::Store { url, reason }.into())
}

impl BackupCache {
    async fn list(&mut self, url: String, id: ArchiveId) -> Result<Backups, ArchiveError> {
        if self.url != url {
            *self = Self { url: url.clone(), ..Self::default() };
        }
        if let Some((_, list)) = self.list.as_ref().filter(|(at, _)| at.elapsed() < LIST_KEPT) {
            return Ok(list.clone());
        }

        let archive = match &self.archive {
            Some(archive) => archive.clone(),
            None => self.archive.insert(Archive::new(remote::open(&url)?, id)).clone(),
        };
        let names = archive.backups().await?;
        self.complete.retain(|name, (at, _)| names.contains(name) && at.elapsed() < SUMMARY_KEPT);

        let mut backups = Vec::new();
        // Names usually end with a date, so the last ones are the newest.
        for name in names.iter().rev().take(BACKUPS_MAX) {
            let (state, contents) = self.read(&archive, name).await?;
            backups.push(ListedBackup { name: name.to_string(), state, contents });
        }

        backups.sort_by_key(|backup| backup.contents.map(|contents| std::cmp::Reverse(contents.created)));
        let list = Backups { url: Some(url), omitted: names.len() - backups.len(), backups };
        self.list = Some((Instant::now(), list.clone()));
        Ok(list)
    }

    async fn read(
        &mut self,
        archive: &Archive,
        name: &BackupName,
    ) -> Result<(BackupState, Option<BackupContents>), ArchiveError> {
        if let Some((_, contents)) = self.complete.get(name) {
            return Ok((BackupState::Complete, Some(*contents)));
        }
        match archive.backup(name).await {
            Ok(Some(backup)) => {
                let contents = contents(&backup);
                self.complete.insert(name.clone(), (Instant::now(), contents));
                Ok((BackupState::Complete, Some(contents)))
            }
            Ok(None) => Ok((BackupState::Unfinished, None)),
            Err(error) if error.is_loss() => Ok((BackupState::Damaged, None)),
            Err(error) => Err(error),
        }
    }
}

fn contents(backup @ Backup { created, is_partial, logs, .. }: &Backup) -> BackupContents {
    BackupContents {
        created: *created,
        expires: backup.expires(),
        partial: *is_partial,
        channels: logs.iter().map(|log| log.log.generation).collect::<BTreeSet<_>>().len(),
        partitions: logs.len(),
        records: logs
            .iter()
            .map(|log| log.end.get().saturating_sub(log.start.get()))
            .fold(0, u64::saturating_add),
    }
}
