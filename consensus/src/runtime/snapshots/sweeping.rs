//! Removes the staged files of a cancelled fetch, after ten minutes. Until then, the next fetch can
//! reuse them, even after a restart.
//!
//! Files that an installation needs are never removed. Before the installation ends, they are
//! pinned. After a crash, the install mark in the raft log protects them.

use std::sync::Arc;
use std::time::Duration;

use tidelog_wire::ids::GroupId;

use super::{Fetch, Open, SnapshotManager, locked};
use crate::snapshot::{discard_staged, staged_groups};

/// How long staged files are kept although no fetch needs them.
const KEPT: Duration = Duration::from_secs(600);

impl SnapshotManager {
    /// Removes staged files that were not needed for a long time.
    pub(super) fn sweep(self: &Arc<Self>, now: Duration) {
        let mut due = Vec::new();
        for (group, fetch) in locked(&self.fetches).iter_mut() {
            if fetch.wanted.is_some() || fetch.pinned.is_some() {
                fetch.idle_since = None;
            } else if now.saturating_sub(*fetch.idle_since.get_or_insert(now)) >= KEPT {
                fetch.idle_since = None;
                due.push(*group);
            }
        }
        for group in due {
            self.spawn(move |snapshots| async move { snapshots.discard(group).await });
        }
    }

    async fn discard(&self, group: GroupId) {
        let staging_lock = locked(&self.fetches).get(&group).map(|fetch| Arc::clone(&fetch.staging_lock));
        let Some(staging_lock) = staging_lock else { return };
        // Locked until the files are removed, so that a new fetch waits.
        let _guard = staging_lock.lock().await;
        let Some(Open { engine, raft_log, .. }) = self.files() else { return };
        if !staged_groups(engine.storage().as_ref(), engine.dir()).contains(&group) {
            return;
        }
        let unmarked = raft_log.load(group).is_ok_and(|log| log.install.is_none());
        let is_idle = |fetch: &Fetch| fetch.wanted.is_none() && fetch.pinned.is_none();
        if !unmarked || !locked(&self.fetches).get(&group).is_some_and(is_idle) {
            return;
        }
        match discard_staged(engine.storage(), engine.dir(), group) {
            Ok(()) => tracing::info!(%group, "removed the staged files of a cancelled snapshot"),
            Err(error) => {
                tracing::warn!(%group, "cannot remove the staged files of a cancelled snapshot: {error}");
            }
        }
    }
}
