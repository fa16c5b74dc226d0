//! If the volume of a directory archive is not mounted, its mount point looks like a new, empty archive. This
//! module keeps a new node from archiving into that mount point.
//!
//! 1. A node that has successfully used a directory as the archive notes the URL in the catalogue (the
//!    cluster's replicated metadata).
//! 2. Before its first access, a node looks its URL up in a current catalogue. If the URL is there, the
//!    directory must already contain an archive. Otherwise the node does not write to it.
//!
//! Not here: that check, and the note that each node keeps for itself, which also works in a cluster that
//! still applies entries by the rules of version 1 (`tidelog-archive`).

use std::time::Duration;

use tidelog_state::cluster::events::one_line;
use tidelog_state::command::MetaCommand;
use tidelog_wire::fields::TEXT_BYTES_MAX;

use crate::maintenance::scheduler::Scheduler;
use crate::runtime::{ArchiveConfig, NodeHandle};

/// Pause between two attempts to get a current catalogue.
const PAUSE: Duration = Duration::from_millis(100);
/// How long a pass repeats its note. The next pass tries again.
const TELL_WITHIN: Duration = Duration::from_secs(1);

/// The URL as the catalogue has it. `None` unless the store is a directory.
fn directory(config: &ArchiveConfig) -> Option<String> {
    config.url.starts_with("file:").then(|| one_line(config.url.trim_end_matches('/'), TEXT_BYTES_MAX))
}

/// Waits until the node knows whether its cluster has used the directory, and tells the store.
pub(super) async fn ask_cluster(scheduler: &Scheduler, config: &ArchiveConfig) {
    let Some(url) = directory(config) else { return };
    let is_used = || scheduler.node.catalogue().has_archive(&url);
    while !is_used() && scheduler.current_catalogue().await.is_none() {
        scheduler.node.executor().sleep(PAUSE).await;
    }
    if is_used() {
        config.objects.expect_archive();
    }
}

/// Notes the directory in the catalogue, unless it is there. Call it after the store has worked.
pub(super) async fn tell_cluster(node: &NodeHandle, config: &ArchiveConfig) {
    let Some(url) = directory(config).filter(|url| !node.catalogue().has_archive(url)) else { return };
    let outcome = node.change_catalogue(MetaCommand::UseArchive { url }, TELL_WITHIN).await;
    tracing::debug!(?outcome, "asked the meta group to note the directory of the archive");
}
