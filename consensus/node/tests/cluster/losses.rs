//! Simulated data loss while a node is stopped.

use std::path::PathBuf;

use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::{OpenMode, Position, Storage as _};
use tidelog_state::cluster::events::Loss;

use super::nodes::Cluster;

/// The length of the header of a file of raft-engine: a text, the version and the alignment.
const FILE_HEADER_BYTES: usize = 53 + 8 + 8;

/// A batch of raft-engine has a header, entries, and items that say which entries it has.
#[derive(Clone, Copy)]
pub(crate) enum BatchPart {
    Items,
    EntryAndItems,
    All,
}

impl Cluster {
    /// Waits until a node has reported its unsafe recovery and removed the file. That must be the only loss.
    pub(crate) async fn reported_loss(&self, number: usize) -> Loss {
        let has_file =
            || OsStorage.list(self.data_dir(number)).unwrap().iter().any(|found| found.name == "losses");
        let losses = || self.node(number).catalogue().losses().cloned().collect::<Vec<_>>();
        self.until("the loss is reported", || !has_file() && !losses().is_empty()).await;
        let [loss] = losses().try_into().unwrap();
        loss
    }

    /// Waits for an event whose text has this part, and returns the text.
    pub(crate) async fn has_event(&self, part: &str) -> String {
        let find = || {
            let events = self.handles().into_iter().flat_map(|node| node.catalogue().events(None, 1000).0);
            events.map(|event| event.text).find(|text| text.contains(part))
        };
        self.until(part, || find().is_some()).await;
        find().unwrap()
    }

    /// Removes all data of a node, like a lost disk.
    pub(crate) fn lose_disk(&self, number: usize) {
        let data = self.data_dir(number);
        OsStorage.rename(data, &data.with_extension("lost")).unwrap();
    }

    /// Removes a node's segments, like a disk that lost them.
    pub(crate) fn lose_segments(&self, number: usize) {
        let logs = self.data_dir(number).join("logs");
        OsStorage.rename(&logs, &self.data_dir(number).join("logs.lost")).unwrap();
    }

    /// Removes a node's raft log, like a disk that lost it.
    pub(crate) fn lose_raft_log(&self, number: usize) {
        let raft = self.data_dir(number).join("raft");
        OsStorage.rename(&raft, &self.data_dir(number).join("raft.lost")).unwrap();
    }

    /// Changes one byte of the raft entry that contains `text`.
    pub(crate) fn damage_entry(&self, number: usize, text: &str) {
        self.overwrite_from_entry(number, text, b"?");
    }

    /// The position of `text` in a node's raft log, and its file.
    pub(crate) fn find_in_raft_log(&self, number: usize, text: &str) -> Option<(usize, PathBuf)> {
        let raft = self.data_dir(number).join("raft");
        let names = OsStorage.list(&raft).unwrap();
        let mut paths =
            names.iter().filter(|found| found.name.ends_with(".raftlog")).map(|found| raft.join(&found.name));
        paths.find_map(|path| {
            let bytes = tidelog_engine::storage::read_whole(&OsStorage, &path, 64 << 20).unwrap();
            Some((bytes.windows(text.len()).position(|window| window == text.as_bytes())?, path))
        })
    }

    /// Overwrites the raft log with `bytes`, beginning at `text`.
    pub(crate) fn overwrite_from_entry(&self, number: usize, text: &str, bytes: &[u8]) {
        let (position, path) = self.find_in_raft_log(number, text).expect("the entry is in the raft log");
        let file = OsStorage.open(&path, OpenMode::ReadWrite).unwrap();
        file.write_at(Position(position.try_into().unwrap()), &[bytes]).unwrap();
    }

    /// Overwrites a part of the batch in which raft-engine has written the entry with `text`.
    ///
    /// Regression: tests overwrote a fixed number of bytes behind the text. A follower that lags writes several entries
    /// in one batch, so on a busy machine those bytes were only entries.
    pub(crate) fn damage_batch(&self, number: usize, text: &str, part: BatchPart) {
        let (position, path) = self.find_in_raft_log(number, text).expect("the entry is in the raft log");
        let bytes = tidelog_engine::storage::read_whole(&OsStorage, &path, 64 << 20).unwrap();
        let number_at = |at: usize| usize::from_be_bytes(bytes[at..at + 8].try_into().unwrap());
        // A batch begins with its length, shifted by one byte, and with the position of its items.
        let end_of = |start: usize| start + (number_at(start) >> 8);
        let mut start = FILE_HEADER_BYTES;
        while end_of(start) <= position {
            assert!(end_of(start) > start, "no batch begins at {start}");
            start = end_of(start);
        }

        let first = match part {
            BatchPart::Items => start + number_at(start + 8),
            BatchPart::EntryAndItems => position,
            BatchPart::All => start,
        };
        let garbage = vec![0x5a; end_of(start) - first];
        let file = OsStorage.open(&path, OpenMode::ReadWrite).unwrap();
        file.write_at(Position(first.try_into().unwrap()), &[&garbage]).unwrap();
    }

    /// Overwrites most of a node's oldest raft log file, like a failing disk. That includes its first batches, which
    /// are small. So the damage is never only in the entries of one large batch.
    pub(crate) fn damage_raft_log(&self, number: usize) {
        let raft = self.data_dir(number).join("raft");
        let names = OsStorage.list(&raft).unwrap();
        let oldest = names.iter().find(|found| found.name.ends_with(".raftlog")).unwrap();
        let file = OsStorage.open(&raft.join(&oldest.name), OpenMode::ReadWrite).unwrap();
        file.write_at(Position(200), &[&[0x5a; 5_800]]).unwrap();
    }
}

/// Regression: a node that could not read the file only logged that. So the verdict lacked the loss.
#[tokio::test(flavor = "multi_thread")]
async fn a_file_of_losses_that_cannot_be_read_is_a_loss() {
    let mut cluster = Cluster::bootstrap(1).await;
    cluster.stop(0).await;
    OsStorage.create_dir(&cluster.data_dir(0).join("losses")).unwrap();
    cluster.start(0).await;
    let is_reported =
        || cluster.node(0).catalogue().losses().any(|loss| loss.text.contains("records may be lost"));
    cluster.until("the loss is reported", is_reported).await;
}
