//! Replaces the data directory of a stopped node: by an empty one, or by an old copy.

#![expect(clippy::disallowed_methods, reason = "copies the files of test clusters")]

use std::fs;
use std::path::Path;

use tidelog_tools::files::{self, failed};

use super::Cluster;
use crate::error::Result;

impl Cluster {
    /// Copies the data directory of a node, and replaces an older copy.
    pub(crate) fn copy_data(&self, node: u64) -> Result<()> {
        let data = self.layout.data_dir(node);
        Ok(copy_folder(&data, &data.with_extension("old")).map_err(failed(&data, "copy it"))?)
    }

    /// Replaces the data directory of a node by the copy.
    pub(crate) fn restore_copy(&self, node: u64) -> Result<()> {
        self.wipe(node)?;
        let data = self.layout.data_dir(node);
        Ok(fs::rename(data.with_extension("old"), &data).map_err(failed(&data, "put its copy back"))?)
    }

    /// Removes the data directory of a node, like a replaced disk.
    pub(crate) fn wipe(&self, node: u64) -> Result<()> {
        Ok(files::remove_folder(&self.layout.data_dir(node))?)
    }
}

fn copy_folder(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_folder(&entry.path(), &to)?;
        } else {
            fs::copy(entry.path(), to)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::{Setup, tests::cluster};
    use super::*;

    #[test]
    fn a_restored_copy_has_the_same_files() {
        let folder = tempfile::tempdir().unwrap();
        let cluster = cluster(folder.path(), Setup::new(1, &[]));
        let data = cluster.layout.data_dir(0);
        let votes = data.join("raft/votes");
        fs::create_dir_all(votes.parent().unwrap()).unwrap();
        fs::write(&votes, "before").unwrap();
        cluster.copy_data(0).unwrap();
        fs::write(&votes, "after").unwrap();
        fs::write(data.join("newer"), "").unwrap();
        cluster.restore_copy(0).unwrap();
        assert_eq!(fs::read_to_string(&votes).unwrap(), "before");
        assert!(!data.join("newer").exists());
    }
}
