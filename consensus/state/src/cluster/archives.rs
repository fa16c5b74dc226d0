//! The directories that the cluster has used as its archive, the store for copies of segments and
//! checkpoints.
//!
//! A missing mount looks like an empty directory, and a node must not begin a new archive there. A node with
//! a new data directory cannot remember the old archive. So the catalogue (the cluster's metadata) lists
//! these directories. If the list is full, it begins anew, and each node reports its directory again.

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
