//! Finds the archive that a command means. One store may have the archives of several clusters.
//!
//! A command never guesses. A cluster that was bootstrapped again has the newest archive, and just that is the
//! wrong one for a restore. So the age of an archive decides nothing.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use clap::Args;
use tidelog_archive::{Archive, ArchiveId, Objects, remote};
use tidelog_client::{ArchiveInfo, Client, Profile};
use tidelog_state::archived::ArchivedState;
use tidelog_wire::ids::GroupId;

use crate::error::{CliError, Result};
use crate::online::{self, Timeouts};

/// Channels that the description of an archive names.
const CHANNELS_SHOWN: usize = 5;

/// The flags that name an archive.
#[derive(Debug, Args)]
pub(crate) struct ArchiveFlags {
    /// The object store with the archive: the `archive.url` of the nodes that wrote it. Credentials come from
    /// the environment, as for the nodes. Default: the archive of the running cluster.
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// Name of the cluster in the store. Required if the store has the archives of several other clusters;
    /// the error then lists their names.
    #[arg(long, value_name = "NAME")]
    cluster: Option<ArchiveId>,
}

impl ArchiveFlags {
    /// Opens the archive for a command that needs a running cluster only to find it.
    pub(super) async fn open_alone(&self, profile: Option<&Path>) -> Result<Archive> {
        match &self.from {
            Some(url) => self.choose(url, None).await,
            None => Ok(self.open(&online::reach(profile, Timeouts::Work).await?).await?.0),
        }
    }

    /// Fails if `--from` has led to the `archive` of another cluster than that of `profile`.
    pub(super) async fn check_owner(&self, archive: ArchiveId, profile: &Path) -> Result<()> {
        let Some(url) = &self.from else { return Ok(()) };
        let mut is_own = Profile::load(profile)?.cluster == archive.cluster;
        // A cluster that was bootstrapped again has the same profile. A lost one does not answer.
        if is_own && let Ok(running) = online::connect(Some(profile), Timeouts::Look)?.admin().archive().await
        {
            is_own = running.origin == archive.origin;
        }

        let other = format!("the cluster {archive} in {url}");
        if is_own { Ok(()) } else { Err(CliError::TwoClusters { profile: profile.to_owned(), other }) }
    }

    /// Opens the archive for the cluster of `client`. With `--from`, that is its own only if `--cluster` says so.
    /// Also returns the name of its own.
    pub(in crate::commands) async fn open(&self, client: &Client) -> Result<(Archive, ArchiveId)> {
        let ArchiveInfo { cluster, origin, url, .. } = client.admin().archive().await?;
        let own = ArchiveId { cluster, origin };
        let archive = match (&self.from, url) {
            (Some(url), _) => self.choose(url, Some(own)).await,
            (None, Some(url)) if self.cluster.is_some() => self.choose(&url, Some(own)).await,
            (None, Some(url)) => Ok(Archive::new(remote::open(&url)?, own)),
            (None, None) => Err(CliError::NoArchive),
        };
        Ok((archive?, own))
    }

    async fn choose(&self, url: &str, own: Option<ArchiveId>) -> Result<Archive> {
        let objects = remote::open(url)?;
        // That saves the listing of the whole store.
        if let Some(named) = self.cluster.map(|id| Archive::new(Arc::clone(&objects), id))
            && !named.checkpoints().await?.is_empty()
        {
            return Ok(named);
        }

        let all = Archive::all_in(objects.as_ref()).await?;
        let others: Vec<ArchiveId> = all.iter().copied().filter(|id| Some(*id) != own).collect();
        let why = match (self.cluster, others.as_slice()) {
            _ if all.is_empty() => {
                return Err(CliError::BadArchive { url: url.to_owned(), why: "it is empty".to_owned() });
            }
            (Some(wanted), _) if all.contains(&wanted) => return Ok(Archive::new(objects, wanted)),
            (None, [only]) => return Ok(Archive::new(objects, *only)),
            (Some(_), _) => "the store has no archive of this cluster",
            (None, []) => "the store has only the archive of the cluster that you restore into",
            (None, _) => "the store has the archives of several clusters",
        };

        Err(CliError::WhichCluster {
            url: url.to_owned(),
            why,
            clusters: describe(&objects, &all, own).await?,
        })
    }
}

/// One line for each archive, with what helps to recognize it.
async fn describe(
    objects: &Arc<dyn Objects>,
    all: &BTreeSet<ArchiveId>,
    own: Option<ArchiveId>,
) -> Result<String> {
    let mut lines = String::new();
    for id in all {
        let archive = Archive::new(Arc::clone(objects), *id);
        let mut state = ArchivedState::default();
        if let Some((_, bytes)) = archive.newest_checkpoint(GroupId::META).await?.whole {
            state.add(GroupId::META, &bytes)?;
        }

        let names: Vec<&str> =
            state.channels().map(|channel| channel.name.as_str()).take(CHANNELS_SHOWN).collect();
        let channels = match (&state.catalogue, state.channels().count()) {
            (None, _) => "no list of channels".to_owned(),
            (Some(_), 0) => "no channels".to_owned(),
            (Some(_), count) => format!("{count} channels ({})", names.join(", ")),
        };
        let segments: usize = archive.stored_logs().await?.values().map(|log| log.segments.len()).sum();
        let backups = archive.backups().await?.len();
        let note = if Some(*id) == own { "; the running cluster" } else { "" };
        lines += &format!("\n  {id}: {channels}, {segments} segments, {backups} backups{note}");
    }
    Ok(lines)
}

impl From<tidelog_archive::ObjectError> for CliError {
    fn from(error: tidelog_archive::ObjectError) -> Self {
        Self::Archive(error.into())
    }
}
