//! Changes the volumes of a node: replaces them by empty ones or by an old copy, or damages a record.

#![expect(clippy::disallowed_methods, reason = "copies the files of test clusters")]

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use tidelog_engine::segment::frame::FRAME_HEADER_BYTES;
use tidelog_engine::segment::header::{SEGMENT_HEADER_BYTES, SegmentHeader};
use tidelog_tools::files::{self, failed};
use tidelog_wire::batch::{ENCRYPTION_BYTES, HEADER_BYTES};
use tidelog_wire::ids::LogId;
use tidelog_wire::lengths::wide;
use walkdir::WalkDir;

use super::{Cluster, StartMode};
use crate::error::Result;

/// The folder of a raft log with a volume of its own, beside the data directory.
const RAFT_VOLUME: &str = "raft-volume";
/// A position among the first records of a segment, whether they are encrypted or not.
const IN_RECORDS: usize = SEGMENT_HEADER_BYTES + FRAME_HEADER_BYTES + HEADER_BYTES + ENCRYPTION_BYTES;

impl Cluster {
    /// Gives the raft log of each node a volume of its own. Call it before the nodes start.
    pub(crate) fn add_raft_volumes(&mut self) -> Result<()> {
        self.setup.flags.push(format!("--raft-dir={RAFT_VOLUME}"));
        for node in self.setup.nodes() {
            files::create_folder(&self.layout.data_dir(node).with_file_name(RAFT_VOLUME))?;
        }
        Ok(())
    }

    fn volumes(&self, node: u64) -> Vec<PathBuf> {
        let data = self.layout.data_dir(node);
        [data.with_file_name(RAFT_VOLUME), data].into_iter().filter(|volume| volume.exists()).collect()
    }

    /// Starts a stopped node on empty mount points, without a flag.
    pub(crate) fn start_without_volumes(&mut self, node: u64) -> Result<()> {
        for volume in self.volumes(node) {
            fs::rename(&volume, volume.with_extension("unmounted")).map_err(failed(&volume, "move it"))?;
            files::create_folder(&volume)?;
        }
        self.start(node, StartMode::Resume)
    }

    /// Gives a stopped node the volumes back that it has started without.
    pub(crate) fn mount_volumes(&self, node: u64) -> Result<()> {
        for volume in self.volumes(node) {
            files::remove_folder(&volume)?;
            fs::rename(volume.with_extension("unmounted"), &volume)
                .map_err(failed(&volume, "put it back"))?;
        }
        Ok(())
    }

    /// Changes one byte of the records in the first batch of a segment. Returns whether the node has such a batch.
    pub(crate) fn damage_record(&self, node: u64, log: LogId) -> Result<bool> {
        let dir = self.layout.data_dir(node).join(format!("logs/{}/{}", log.generation, log.partition));
        for path in WalkDir::new(dir).min_depth(1).into_iter().flatten().map(walkdir::DirEntry::into_path) {
            let bytes = fs::read(&path).unwrap_or_default();
            if let Some([byte, rest @ ..]) = bytes.get(IN_RECORDS..)
                && SegmentHeader::decode(&bytes).is_ok()
                && rest.iter().any(|byte| *byte != 0)
            {
                let file = fs::File::options().write(true).open(&path);
                file.and_then(|file| file.write_all_at(&[!byte], wide(IN_RECORDS)))
                    .map_err(failed(&path, "damage it"))?;
                return Ok(true);
            }
        }
        Ok(false)
    }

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
