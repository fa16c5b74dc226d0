//! Runs an offline tool on the disk of a simulated node. The tools open the raft log of a server, which needs real files.

use tidelog_consensus::raft_log::{
    AbortOnSyncFailure, EngineLog, EngineLogOptions, GroupWrite, RaftLog, SimLog, SimLogOptions,
};
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::{EntryKind, OpenMode, Storage};
use tidelog_wire::ids::RaftIndex;

use super::*;

impl Image {
    /// Calls `tool` with a copy of the data directory. Returns that as the tool has left it.
    pub(super) fn after(&self, tool: impl FnOnce(&Arc<dyn Storage>, &Path)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let storage: Arc<dyn Storage> = Arc::new(OsStorage);
        let real = dir.path().join("data");
        let before = self.disk.fork();
        let disk = SimDisk::new(1);
        let simulated = |disk: &SimDisk| {
            SimLog::open(disk.storage(), &data().join("raft"), SimLogOptions::default()).unwrap()
        };
        let of_server = || {
            EngineLog::open(
                Arc::clone(&storage),
                &real.join("raft"),
                EngineLogOptions::SERVER,
                Arc::new(AbortOnSyncFailure),
            )
            .unwrap()
        };

        copy_dir(before.storage().as_ref(), data(), storage.as_ref(), &real);
        copy_raft_log(&simulated(&before), &of_server());
        tool(&storage, &real);
        copy_dir(storage.as_ref(), &real, disk.storage().as_ref(), data());
        copy_raft_log(&of_server(), &simulated(&disk));
        disk.crash(Crash::ProcessOnly);
        Self { name: self.name.clone(), disk, end: self.end }
    }
}

fn copy_dir(source: &dyn Storage, from: &Path, target: &dyn Storage, to: &Path) {
    target.create_dir(to).unwrap();
    if from.ends_with("raft") || from.ends_with("quarantine") {
        return;
    }
    for entry in source.list(from).unwrap().into_iter().filter(|entry| entry.name != "reserve") {
        let from = from.join(&entry.name);
        let to = to.join(&entry.name);
        if entry.kind == EntryKind::Directory {
            copy_dir(source, &from, target, &to);
        } else {
            let bytes = read_whole(source, &from, 16 << 20).unwrap();
            target.open(&to, OpenMode::CreateNew).unwrap().write_at(Position::ZERO, &[&bytes]).unwrap();
        }
    }
}

fn copy_raft_log(from: &dyn RaftLog, to: &dyn RaftLog) {
    for group in from.groups() {
        let log = from.load(group).unwrap();
        let entries = log
            .span
            .map(|span| from.entries(group, span.first, RaftIndex(span.last.get() + 1), 16 << 20).unwrap());
        let entries = entries.unwrap_or_default();
        let hard_state = Some(log.hard_state);
        to.write(&[GroupWrite { replica: log.replica, entries, hard_state, ..GroupWrite::new(group) }], true)
            .unwrap();
    }
}
