//! The directories in which the cluster has archived.
//!
//! They are in the catalogue, so that a node with a new data directory can tell an empty mount point from a new archive.

use super::nodes::NODES_MAX;
use crate::command::items;
use crate::machine::catalogue::Catalogue;
use crate::outcome::Outcome;

impl Catalogue {
    /// Whether a node has archived in the directory with this URL.
    #[must_use]
    pub fn has_archive(&self, url: &str) -> bool {
        self.archives.contains(url)
    }

    pub(crate) fn use_archive(&mut self, url: String) -> Outcome {
        // Each node uses one directory, and reports it again.
        if !self.has_archive(&url) && self.archives.len() >= items(NODES_MAX) {
            self.archives.clear();
        }
        self.archives.insert(url);
        Outcome::Noted
    }
}
