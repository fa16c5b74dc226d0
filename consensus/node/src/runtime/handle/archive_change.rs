//! Gives a running node another archive, or none.
//!
//! Clients read the oldest records of some logs from the archive. If the next archive lacked these records,
//! they would be out of reach. So a change has three rules:
//!
//! 1. New cluster settings first get a *trial*: all running nodes check them before they take effect. During
//!    a trial, no leader removes records from the nodes on the grounds that the archive has them.
//! 2. During the trial, each leader checks that the next store has all records that the nodes no longer have.
//! 3. After the change, a leader removes records again once it has applied the new settings.
//!
//! Not here: the trial on all nodes (`tidelog-broker`), and the tasks of an archive (`crate::maintenance`).

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tidelog_archive::{Archive, ArchiveError, CheckDepth, Objects, complete_from};
use tidelog_engine::log::LogReader;
use tidelog_state::channels::ChannelState;
use tidelog_state::command::Command;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, LogId, Offset};
use tokio::sync::watch;

use super::NodeHandle;
use crate::runtime::archive_link::{ArchiveInUse, ArchiveLink};
use crate::runtime::{ArchiveConfig, ReplicaError};

/// Longest wait until a group has applied the removals that were proposed before the trial.
const SETTLED_WITHIN: Duration = Duration::from_secs(2);
/// Logs that a node checks at the same time, and segments of each.
const LOGS_AT_ONCE: usize = 4;
const SEGMENTS_AT_ONCE: usize = 8;

/// Why a store cannot follow the present archive.
#[derive(Debug)]
pub enum UnfitArchive {
    /// It lacks records that the nodes no longer have.
    Lacks {
        /// Their log.
        log: LogId,
        /// Their offsets. Others may be missing too.
        offsets: Range<Offset>,
    },
    /// The check has failed, for this reason.
    Unknown(String),
}

impl NodeHandle {
    /// Ends the work on the present archive, and begins it with `config`. Running backups repeat their steps.
    pub fn use_archive(&self, config: Option<ArchiveConfig>) {
        self.shared.archive.send_modify(|in_use| {
            let next = config.map(ArchiveLink::new);
            if let Some((before, next)) = in_use.link.as_ref().zip(next.as_ref()) {
                next.inherit_failure(before);
            }
            in_use.link = next;
        });
    }

    /// Says that the node uses the archive of the cluster settings with this revision.
    pub fn note_settings_applied(&self, revision: u64) {
        self.shared.archive.send_if_modified(|in_use| {
            in_use.revision = revision;
            // The tasks wait only for another link.
            false
        });
    }

    /// The data groups that this node leads, after each has applied all of its earlier proposals. Call it once the
    /// catalogue of this node has the trial.
    pub async fn settle_led_groups(&self) -> Vec<GroupId> {
        let statuses = self.group_status();
        let led = statuses.iter().filter(|status| status.serves && status.group != GroupId::META);
        let settle = |group| {
            let outcome = self.submit(group, Command::Checkpoint, SETTLED_WITHIN);
            async move { outcome.await.ok().map(|_| group) }
        };
        join_all(led.map(|status| settle(status.group))).await.into_iter().flatten().collect()
    }

    /// Checks that `next` has the records of these groups that only an archive has: their chains, manifests and lengths.
    /// Without a store, there must be no such records.
    ///
    /// # Errors
    /// [`UnfitArchive`], for the first such log.
    pub async fn check_next_archive(
        &self,
        next: Option<Arc<dyn Objects>>,
        groups: &[GroupId],
    ) -> Result<(), UnfitArchive> {
        let catalogue = self.catalogue();
        let mut only_archived = Vec::new();
        let channels = catalogue.channels().filter(|channel| channel.state == ChannelState::Active);
        for (log, _) in
            channels.flat_map(|channel| channel.logs()).filter(|(_, group)| groups.contains(group))
        {
            let closed = || UnfitArchive::Unknown(format!("{} is not open", self.describe_log(log)));
            let (reader, start) = self.reader(log).zip(self.log_start(log)).ok_or_else(closed)?;
            if start < reader.start() {
                only_archived.push((reader, start));
            }
        }

        let next = next.zip(self.archive_id()).map(|(objects, id)| Archive::new(objects, id));
        for some in only_archived.chunks(LOGS_AT_ONCE) {
            try_join_all(
                some.iter().map(|(reader, start)| self.check_log(next.clone(), reader.clone(), *start)),
            )
            .await?;
        }
        Ok(())
    }

    async fn check_log(
        &self,
        next: Option<Archive>,
        reader: LogReader,
        start: Offset,
    ) -> Result<(), UnfitArchive> {
        let log = reader.log();
        let Some(next) = next else {
            return Err(UnfitArchive::Lacks { log, offsets: start..reader.start() });
        };
        let lacking =
            self.run_blocking(Box::pin(async move { first_lacking(&next, &reader, start).await })).await;
        match lacking.map_err(|error| UnfitArchive::Unknown(error.to_string()))? {
            Some(offsets) => Err(UnfitArchive::Lacks { log, offsets }),
            None => Ok(()),
        }
    }

    pub(crate) fn archive_link(&self) -> Option<Arc<ArchiveLink>> {
        self.shared.archive.borrow().link.clone()
    }

    pub(crate) fn watch_archive(&self) -> watch::Receiver<ArchiveInUse> {
        self.shared.archive.subscribe()
    }

    /// Completes once the node no longer uses `link`.
    pub(crate) async fn archive_replaced(&self, link: &Arc<ArchiveLink>) {
        drop(self.watch_archive().wait_for(|in_use| !in_use.has(link)).await);
    }

    pub(crate) fn has_applied_settings(&self, catalogue: &Catalogue) -> bool {
        self.shared.archive.borrow().revision == catalogue.cluster_settings().revision()
    }

    /// Whether a leader may remove records from the nodes because the store of `link` has them. `catalogue` must be current.
    pub(crate) fn may_rely_on(&self, link: &Arc<ArchiveLink>, catalogue: &Catalogue) -> bool {
        catalogue.cluster_settings().trial().is_none()
            && self.has_applied_settings(catalogue)
            && self.shared.archive.borrow().has(link)
    }
}

impl ArchiveInUse {
    fn has(&self, link: &Arc<ArchiveLink>) -> bool {
        self.link.as_ref().is_some_and(|own| Arc::ptr_eq(own, link))
    }
}

/// Offsets from `start` up to the records of `reader` that `archive` lacks. May block on local files.
async fn first_lacking(
    archive: &Archive,
    reader: &LogReader,
    start: Offset,
) -> Result<Option<Range<Offset>>, ReplicaError> {
    let local = reader.start();
    // Without the chain, nothing shows that the segments belong to this log.
    let Ok(chain) = reader.chain_at(local) else { return Ok(Some(start..local)) };
    let mut segments = archive.all_segments(reader.log()).await?;
    segments.retain(|segment| segment.end > start && segment.base < local);

    let history = archive.history_before(segments, start, reader, (local, chain)).await?;
    let complete = complete_from(&history, local);
    if complete > start {
        return Ok(Some(start..complete));
    }

    for some in history.chunks(SEGMENTS_AT_ONCE) {
        let verified =
            join_all(some.iter().map(|segment| archive.verify(segment, CheckDepth::Lengths))).await;
        for (segment, verified) in some.iter().zip(verified) {
            if verified.as_ref().is_err_and(ArchiveError::is_loss) {
                return Ok(Some(segment.base..segment.end));
            }
            verified?;
        }
    }
    Ok(None)
}
