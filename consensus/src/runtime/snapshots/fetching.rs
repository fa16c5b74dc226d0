//! Fetches a snapshot into staging. Any connected node may send the files.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_engine::replica::{Engine, LogCheckpoint, Pin};
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset};

use super::{Open, SnapshotManager, locked};
use crate::core::{FetchSnapshot, Input, Staged};
#[cfg(feature = "defects")]
use crate::defects::{Defect, plays};
use crate::snapshot::{Ended, FetchLimits, Fetcher, Next, SnapshotError, StagedSnapshot, are_in_place};
use crate::transport::Network;

/// Pause before the next attempt, multiplied by the number of rounds without a byte.
const PAUSE: Duration = Duration::from_millis(200);

impl SnapshotManager {
    /// Whether the snapshot with this metadata is still needed.
    pub(super) fn is_wanted(&self, offer: &FetchSnapshot) -> bool {
        let fetches = locked(&self.fetches);
        fetches.get(&offer.group).is_some_and(|fetch| fetch.wanted.as_ref() == Some(offer))
            && locked(&self.open).is_some()
    }

    /// Fetches a snapshot, unless newer metadata has arrived. The core gets the result.
    pub(super) async fn fetch_now(&self, offer: FetchSnapshot) {
        let staging_lock =
            locked(&self.fetches).get(&offer.group).map(|fetch| Arc::clone(&fetch.staging_lock));
        let Some(staging_lock) = staging_lock else { return };
        let _guard = staging_lock.lock().await;
        let result = match self.is_wanted(&offer) {
            true => self.fetch_all(offer, Vec::new()).await,
            false => return,
        };
        let FetchSnapshot { group, snapshot, .. } = offer;
        let staged = match result {
            Ok(Some((staged, pin))) => {
                let StagedSnapshot { fetched_bytes, file_bytes, .. } = staged;
                tracing::info!(%group, %snapshot, fetched_bytes, file_bytes, "staged a snapshot");
                let reused = file_bytes.saturating_add(offer.manifest_bytes).saturating_sub(fetched_bytes);
                self.metrics.snapshot_bytes_reused.inc_by(reused);
                if let Some(fetch) = locked(&self.fetches).get_mut(&group) {
                    fetch.pinned = Some(pin);
                }
                Staged::Ready
            }
            Ok(None) => return,
            Err(reason) => {
                tracing::warn!(%group, %snapshot, "cannot fetch a snapshot: {reason}");
                Staged::Failed
            }
        };
        self.inbox.push_input(Input::SnapshotStaged { group, snapshot, result: staged });
    }

    /// Releases the fetch of the group. Its snapshot was installed, or is no longer needed.
    pub(in crate::runtime) fn release_fetch(&self, group: GroupId) {
        if let Some(fetch) = locked(&self.fetches).get_mut(&group) {
            fetch.pinned = None;
            fetch.wanted = None;
        }
    }

    /// Forgets that there was a fetch, and its lock. Only with the deliberate defect.
    #[cfg(feature = "defects")]
    pub(in crate::runtime) fn forget_fetch(&self, group: GroupId) {
        if plays(Defect::ForgetFetch) {
            locked(&self.fetches).remove(&group);
        }
    }

    /// Fetches until all files are staged, or in place and pinned. Returns `None` if the snapshot is no
    /// longer needed. Does not use local data in the `damaged` ranges.
    pub(super) async fn fetch_all(
        &self,
        offer: FetchSnapshot,
        damaged: Vec<(LogId, Range<Offset>)>,
    ) -> Result<Option<(StagedSnapshot, Pin)>, SnapshotError> {
        // No checkpoint names the files of a former replica. The next checkpoint of any group may delete
        // them before they are pinned, and compaction may replace them. Then they are fetched.
        while let Some(staged) = self.fetch_files(offer, damaged.clone()).await? {
            let Some(Open { engine, .. }) = self.files() else { break };
            if let Some(pin) = engine.pin_existing(staged.reused.clone())
                && are_in_place(engine.storage(), engine.dir(), &staged)?
            {
                return Ok(Some((staged, pin)));
            }
        }
        Ok(None)
    }

    async fn fetch_files(
        &self,
        offer: FetchSnapshot,
        mut damaged: Vec<(LogId, Range<Offset>)>,
    ) -> Result<Option<StagedSnapshot>, SnapshotError> {
        let Some(Open { engine, transport: Some(transport), .. }) = self.files() else {
            return Ok(None);
        };
        let cluster = engine.identity().cluster;
        let storage = Arc::clone(engine.storage());
        let mut fetcher = Fetcher::new(storage, engine.dir(), cluster, offer, FetchLimits::default())
            .map_err(|error| self.end_if_fatal(error))?;
        damaged.extend(damage_known(&engine, offer.group));
        fetcher.distrust(damaged);
        drop(engine);
        while self.is_wanted(&offer) {
            if fetcher.settle_file().map_err(|error| self.end_if_fatal(error))? {
                continue;
            }
            let connected: Vec<_> = transport.connected().iter().map(|peer| peer.node).collect();
            fetcher.ask_also(&connected);
            match fetcher.next_step().map_err(|error| self.end_if_fatal(error))? {
                Next::Staged(staged) => return Ok(Some(staged)),
                Next::Ask { from, request, position, attempt } => {
                    self.executor.sleep(PAUSE.saturating_mul(attempt)).await;
                    let asked = (from, request, position);
                    let how = self.transfer(&mut fetcher, transport.as_ref(), &offer, asked).await?;
                    fetcher.ended(how).map_err(|error| self.end_if_fatal(error))?;
                }
            }
        }
        Ok(None)
    }

    /// Runs one transfer until it ends. If the snapshot is no longer needed, ends the transfer at
    /// once, so that its slot is free.
    async fn transfer(
        &self,
        fetcher: &mut Fetcher,
        transport: &dyn Network,
        offer: &FetchSnapshot,
        (from, request, position): (NodeId, Bytes, u64),
    ) -> Result<Ended, SnapshotError> {
        let mut transfer = match transport.fetch(from, request, position).await {
            Ok(transfer) => transfer,
            Err(error) => return Ok(Ended::Broken(error.to_string())),
        };
        while self.is_wanted(offer) {
            match transfer.next().await {
                Ok(Some(bytes)) => {
                    self.metrics.snapshot_bytes_fetched.inc_by(u64::try_from(bytes.len()).unwrap_or(0));
                    fetcher.arrived(&bytes).map_err(|error| self.end_if_fatal(error))?;
                }
                Ok(None) => return Ok(Ended::Complete),
                Err(error) => return Ok(Ended::Broken(error.to_string())),
            }
        }
        Ok(Ended::Broken("replaced by a newer snapshot, or this node is stopping".to_owned()))
    }
}

/// The damaged ranges of the group's logs in its newest checkpoint. Damage before a log start must not keep a
/// replica behind, so it is left out.
fn damage_known(engine: &Engine, group: GroupId) -> Vec<(LogId, Range<Offset>)> {
    let loaded = engine.load_checkpoint(group).ok().flatten();
    let logs = loaded.into_iter().flat_map(|loaded| loaded.newest.logs);
    let of_log = |log: LogCheckpoint| {
        let readable = log.damage.into_iter().filter(move |range| range.end > log.state.start);
        readable.map(move |range| (log.log, range))
    };
    logs.flat_map(of_log).collect()
}
