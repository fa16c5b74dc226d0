//! Stops a data directory that the cluster has retired, that is, removed or replaced. Such a directory takes
//! part in nothing, and keeps its files.
//!
//! The directory's own catalogue (the cluster's replicated metadata) does not show the retirement. So two
//! retired replicas of three would elect a leader, and acknowledge records that no member gets. To prevent
//! that:
//! 1. The node learns of the retirement from the answer to its registration, or from the catalogue of any
//!    peer. An applied entry is committed and a retirement is final, so one peer is proof enough.
//! 2. The node refuses all proposals and linearizable reads at once, and halts its replicas, so they no
//!    longer vote or acknowledge.
//! 3. The node creates the empty file `DATA/retired-<incarnation>`. A start that finds the file runs no
//!    replica, even if no member is reachable. The incarnation is the random id of the directory. A new
//!    incarnation ignores the file, and unsafe recovery of the meta group (the raft group that replicates the
//!    catalogue) removes it.
//!
//! A node that has just started cannot know yet. So its data groups take no request before it is registered
//! (`crate::runtime::handle`). That does not help if retired directories are a majority of their old meta
//! group, and reach no member: they register each other.
//!
//! Not here: when a directory is retired (`super::replacement`, `tidelog_state::cluster`).

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tidelog_consensus::core::{HaltReason, Input};
use tidelog_engine::replica::Engine;
use tidelog_engine::seeded;
use tidelog_engine::storage::{OpenMode, is_gone, replace_file};

use super::question::Question;
use crate::runtime::founding::FoundingError;
use crate::runtime::handle::NodeHandle;
use crate::unsafe_recovery::retirement_path;

/// How long the node waits for its peers. A silent one delays the registration by this time.
const ANSWER_MAX: Duration = Duration::from_millis(500);

/// Whether an earlier start has learned that this incarnation is retired.
pub(in crate::runtime) fn is_noted(engine: &Engine) -> Result<bool, FoundingError> {
    match engine.storage().open(&retirement_path(engine), OpenMode::Read) {
        Ok(_) => Ok(true),
        Err(error) if is_gone(&error) => Ok(false),
        Err(source) => {
            Err(FoundingError::File { path: retirement_path(engine), action: "look for it", source })
        }
    }
}

impl NodeHandle {
    /// Whether a peer knows that this directory is retired. Such a peer does not answer the regular question
    /// for its view (`super::peer_views`). So this node asks only if a view is missing.
    pub(super) async fn hears_of_retirement(&self) -> bool {
        let has_view = |peer| self.shared.peer_views.serves(peer).is_some();
        if self.is_empty() || self.connected_peers().into_iter().all(has_view) {
            return false;
        }

        let asked = self.ask_peers(Question::IsRetired, |_, is_retired: bool| is_retired.then_some(()));
        self.shared.executor.timeout(ANSWER_MAX, asked).await.is_ok_and(|said| said.is_some())
    }

    /// Steps 2 and 3. After an error only the file is missing, so repeat the call.
    pub(super) async fn retire(&self) -> io::Result<()> {
        if seeded!(RunRetiredReplicas) {
            return Ok(());
        }
        self.shared.retired.store(true, Ordering::Release);
        self.halt_retired_replicas();
        let written = self
            .with_files(|engine, _| replace_file(engine.storage().as_ref(), &retirement_path(engine), &[]));
        written.await.map_err(|stopping| io::Error::other(stopping.to_string()))?
    }

    /// The membership task repeats this, for a replica that was just starting.
    pub(super) fn halt_retired_replicas(&self) {
        for status in self.group_status().iter().filter(|status| status.halted.is_none()) {
            self.push_input(Input::Halt { group: status.group, reason: HaltReason::Retired });
        }
    }
}
