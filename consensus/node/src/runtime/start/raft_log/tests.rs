//! One scenario for each row of the table, on a node alone: its raft log is spoiled between two starts.

use std::collections::BTreeSet;
use std::path::Path;

use tempfile::TempDir;
use tidelog_consensus::core::Role;
use tidelog_consensus::raft_log::{SimLog, SimLogOptions};
use tidelog_engine::directory::raft_volume::moves;
use tidelog_engine::replica::Checkpoint;
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_engine::storage::{OpenMode, Position, Storage};
use tidelog_state::checkpoint::genesis_checkpoint;
use tidelog_state::command::{Command, MetaCommand};
use tidelog_state::versions::GENESIS_VERSION;
use tidelog_wire::ids::{Incarnation, NodeId, TimestampMs};

use super::super::directory::engine_options;
use super::*;
use crate::Node;
use crate::runtime::NodeHandle;
use crate::runtime::config::{DiscardedState, Start};
use crate::runtime::one_node::{TIMEOUT, config, serves};

const GROUP: GroupId = GroupId(1);

/// The directory of a node that has served, and was killed.
async fn served() -> (TempDir, NodeConfig) {
    let dir = tempfile::tempdir().unwrap();
    // A higher version causes a checkpoint, and a start could begin at its summary, behind the damage.
    let mut first = config(&dir);
    first.tuning.apply_version_max = GENESIS_VERSION;

    let node = Node::start(first).await.unwrap();
    serves(&node).await;
    // Each is written and synced before the next. With fewer batches behind it, damage looks like a
    // torn tail.
    for _ in 0..2 {
        let command = Command::Meta(MetaCommand::MintProducer);
        node.submit(GroupId::META, command, TIMEOUT).await.unwrap();
    }

    node.abandon().await;
    let config = config(&dir);
    (dir, config)
}

fn halted(node: &NodeHandle) -> Vec<GroupId> {
    let statuses = node.group_status();
    statuses.iter().filter(|status| status.role == Role::Halted).map(|status| status.group).collect()
}

/// Writes over the beginning of a raft log file that is not the last.
fn spoil(config: &NodeConfig) {
    let raft = config.raft_dir.as_ref().unwrap_or(&config.data_dir).join("raft");
    let names = OsStorage.list(&raft).unwrap();
    let last = names.iter().rfind(|found| found.name.ends_with(".raftlog")).unwrap();
    let number: u64 = last.name.trim_end_matches(".raftlog").parse().unwrap();
    OsStorage.open(&raft.join(format!("{:016}.raftlog", number + 1)), OpenMode::CreateNew).unwrap();
    let file = OsStorage.open(&raft.join(&last.name), OpenMode::ReadWrite).unwrap();
    file.write_at(Position(0), &[&[0x5a; 16]]).unwrap();
}

/// Pieces in quarantine whose name shows where they come from.
fn pieces(data: &Path, origin: &str) -> usize {
    let names = OsStorage.list(&data.join("quarantine")).unwrap();
    names.iter().filter(|found| found.name.ends_with(&format!("-{origin}.piece"))).count()
}

const SCENARIOS: &[&str] = &[
    "raft_log_read",
    "raft_log_damaged",
    "raft_log_unreadable",
    "raft_log_refused",
    "raft_log_of_a_group_lost",
];

#[tokio::test]
async fn raft_log_read() {
    let (_dir, config) = served().await;
    let node = Node::start(config).await.unwrap();
    assert_eq!(halted(&node), []);
    node.abandon().await;
}

#[tokio::test]
async fn raft_log_damaged() {
    let (_dir, config) = served().await;
    spoil(&config);
    let node = Node::start(config.clone()).await.unwrap();
    let notes = node.recovery_notes();
    assert!(notes.iter().any(|note| note.starts_with("E1102")), "{notes:?}");
    assert_eq!(pieces(&config.data_dir, "raft"), 1);
    // The votes file knows what the raft log promised.
    assert_eq!(halted(&node), [GroupId::META, GROUP]);
    node.abandon().await;
}

#[tokio::test]
async fn raft_log_refused() {
    let (_dir, config) = served().await;
    let mark = config.data_dir.join("raft").join("summary-mark");
    let away = config.data_dir.join("away");
    OsStorage.rename(&mark, &away).unwrap();
    OsStorage.create_dir(&mark).unwrap();

    let error = Node::start(config.clone()).await.unwrap_err();
    assert!(error.to_string().starts_with("E1101"), "{error}");
    // Nothing was changed: with the file back in its place the node is what it was.
    OsStorage.remove_dir(&mark).unwrap();
    OsStorage.rename(&away, &mark).unwrap();

    let node = Node::start(config).await.unwrap();
    assert_eq!(halted(&node), []);
    node.abandon().await;
}

/// The same node, whose raft log does not open because of a bad block.
fn with_bad_block(config: &NodeConfig) -> NodeConfig {
    let mut config = config.clone();
    config.open_raft_log = |_, _, _, _| {
        let disk = SimDisk::new(1);
        let path = Path::new("/raft/sim.log");
        let open = || SimLog::open(disk.storage(), Path::new("/raft"), SimLogOptions::default());
        drop(open());
        disk.storage().open(path, OpenMode::ReadWrite).unwrap().write_at(Position(0), &[b"data"]).unwrap();
        disk.spoil(path, 0..1).unwrap();
        Ok(Arc::new(open()?))
    };
    config
}

/// Regression: a node of a cluster never started again after a bad block in its raft log.
#[tokio::test]
async fn raft_log_unreadable() {
    let (_dir, config) = served().await;
    let engine = Engine::open(config.storage.clone(), &config.data_dir, engine_options(&config)).unwrap();
    let voters = [config.node, NodeId(8), NodeId(9)];
    engine.write_checkpoint(&genesis_checkpoint(GroupId::META, &voters, &[GROUP])).unwrap();
    drop(engine);

    let node = Node::start(with_bad_block(&config)).await.unwrap();
    assert!(node.needs_rejoin());
    assert_eq!(halted(&node), [GroupId::META, GROUP]);
    assert!(node.recovery_notes().iter().any(|note| note.contains("E1109")));
    node.abandon().await;
}

#[tokio::test]
async fn a_single_node_refuses_to_start_until_its_bad_block_is_readable() {
    let (_dir, config) = served().await;
    let error = Node::start(with_bad_block(&config)).await.unwrap_err();
    assert!(error.to_string().starts_with("E1109"), "{error}");
    let node = Node::start(config).await.unwrap();
    assert_eq!(halted(&node), []);
    node.abandon().await;
}

/// The hard state of one group is not what this release writes. The other group goes on.
///
/// Regression: a node reported no replicas until its raft thread had run once, so it hid those that did not
/// start.
#[tokio::test]
async fn raft_log_of_a_group_lost() {
    let (_dir, config) = served().await;
    let engine = raft_engine::Engine::open(raft_engine::Config {
        dir: config.data_dir.join("raft").to_str().unwrap().to_owned(),
        ..raft_engine::Config::default()
    })
    .unwrap();
    let mut batch = raft_engine::LogBatch::default();
    batch.put(GROUP.get(), b"hard-state".to_vec(), b"spoiled".to_vec()).unwrap();
    engine.write(&mut batch, true).unwrap();
    drop(engine);

    let node = Node::start(config).await.unwrap();
    assert_eq!(halted(&node), [GROUP]);
    assert!(!node.needs_rejoin(), "the other group has forgotten nothing");
    let notes = node.recovery_notes();
    assert!(notes.iter().any(|note| note.contains("E1102") && note.contains("hard-state")), "{notes:?}");
    node.abandon().await;
}

/// Story: the raft log of a node alone was older than its checkpoints, and did not know one of its replicas. The others ran on,
/// elected the node, and were taken for a majority that can take it in anew: it gave up all that it had.
#[tokio::test]
async fn where_one_replica_is_forgotten_none_runs() {
    let (_dir, config) = served().await;
    let engine = Engine::open(config.storage.clone(), &config.data_dir, engine_options(&config)).unwrap();
    let forgotten = GroupId(9);
    let first = genesis_checkpoint(GROUP, &[config.node], &[GROUP]);
    engine.write_checkpoint(&Checkpoint { group: forgotten, ..first }).unwrap();
    drop(engine);

    let node = Node::start(config).await.unwrap();
    assert!(node.needs_rejoin());
    assert_eq!(halted(&node), [GroupId::META, GROUP, forgotten]);
    node.abandon().await;
}

#[test]
fn every_sight_meets_exactly_one_row_and_every_row_has_its_scenario() {
    for part in [Part::Whole, Part::OneGroup] {
        for seen in [ReadOutcome::Read, ReadOutcome::Damaged, ReadOutcome::Unreadable, ReadOutcome::Refused] {
            let rows = TABLE.iter().filter(|row| row.holds(part, seen)).count();
            assert_eq!(rows, 1, "{part:?}, {seen:?}");
        }
    }

    let rows: BTreeSet<_> = TABLE.iter().map(|row| row.name).collect();
    assert_eq!(rows, SCENARIOS.iter().copied().collect());
}

/// `docs/design/recovery.md` shows the table row by row: those of the code, and no others.
#[test]
fn the_documentation_shows_the_same_rows() {
    let shown_row =
        |row: &Row| format!("| {} | {:?} | {:?} | {:?} |", row.name, row.parts, row.seen, row.verdict);
    let rows: Vec<String> = TABLE.iter().map(shown_row).collect();
    let text = include_str!("../../../../../../docs/design/recovery.md");
    let shown: Vec<&str> = text.lines().filter(|line| line.starts_with("| raft_log_")).collect();
    assert_eq!(shown, rows, "as they should be:\n{}", rows.join("\n"));
}

/// Regression test. The start moved a damaged raft log to a quarantine object of its own, next to that of
/// the engine. Neither knew about the files of the other. So a large raft log evicted files that the engine
/// had quarantined at the same start, although they must stay until the next start.
#[tokio::test]
async fn a_large_raft_log_does_not_evict_other_quarantined_files_of_the_same_start() {
    let (_dir, config) = served().await;
    let stray = config.data_dir.join("checkpoints").join("1").join("stray");
    OsStorage.open(&stray, OpenMode::CreateNew).unwrap().write_at(Position(0), &[b"somebody's"]).unwrap();
    spoil(&config);

    // More than the quarantine may hold, of which the disk has to give one block.
    let large = config.data_dir.join("raft").join("large");
    OsStorage.open(&large, OpenMode::CreateNew).unwrap().write_at(Position(2 << 30), &[b"end"]).unwrap();
    let node = Node::start(config.clone()).await.unwrap();
    assert_eq!(pieces(&config.data_dir, "raft"), 1);
    assert_eq!(pieces(&config.data_dir, "checkpoints-1-stray"), 1);
    node.abandon().await;
}

/// As [`served`], with the raft log moved to a volume.
async fn served_with_volume() -> (TempDir, NodeConfig) {
    let (dir, config) = served().await;
    let volume = dir.path().join("volume");
    OsStorage.create_dir(&volume).unwrap();
    moves::to_volume(&OsStorage, &config.data_dir, &volume, TimestampMs(0)).unwrap();
    (dir, NodeConfig { raft_dir: Some(volume), ..config })
}

#[tokio::test]
async fn a_missing_volume_is_no_lost_raft_log() {
    let (dir, config) = served_with_volume().await;
    let volume = dir.path().join("volume");
    let away = dir.path().join("away");
    OsStorage.rename(&volume, &away).unwrap();

    let error = Node::start(config.clone()).await.unwrap_err();
    assert!(error.to_string().starts_with("E0231"), "{error}");
    let error =
        crate::unsafe_recovery::accept_loss(&config.storage, &config.data_dir, TimestampMs(0)).unwrap_err();
    assert!(error.to_string().starts_with("E0231"), "{error}");

    OsStorage.rename(&away, &volume).unwrap();
    let node = Node::start(config).await.unwrap();
    assert_eq!(halted(&node), []);
    node.abandon().await;
}

/// Release 0.1.0 knows no volumes, and opens `DATA/raft` like this.
#[tokio::test]
async fn a_release_without_volumes_does_not_begin_an_empty_raft_log() {
    let (_dir, config) = served_with_volume().await;
    let dir = config.data_dir.join("raft");
    let policy = Arc::new(tidelog_consensus::raft_log::AbortOnSyncFailure);
    let opened = (config.open_raft_log)(config.storage, &dir, config.tuning.raft_log, policy);
    assert_eq!(opened.err().map(|error| ReadOutcome::of(&error)), Some(ReadOutcome::Refused));
}

#[tokio::test]
async fn a_damaged_raft_log_on_a_volume_is_quarantined_there_and_recovered() {
    let (dir, config) = served_with_volume().await;
    spoil(&config);
    crate::unsafe_recovery::accept_loss(&config.storage, &config.data_dir, TimestampMs(0)).unwrap();
    assert_eq!(pieces(&dir.path().join("volume"), "raft"), 1);
    let node = Node::start(config).await.unwrap();
    assert_eq!(halted(&node), []);
    node.abandon().await;
}

#[tokio::test]
async fn a_node_that_joins_again_gives_up_its_raft_log_and_keeps_the_volume() {
    let (dir, config) = served_with_volume().await;
    let start = Start::Rejoin { given_up: DiscardedState::Promises };
    let config = NodeConfig { start, incarnation: Incarnation(2), ..config };
    let node = Node::start(config).await.unwrap();
    assert_eq!(node.identity().incarnation, Incarnation(2));
    assert_eq!(pieces(&dir.path().join("volume"), "raft"), 1);
    node.abandon().await;
}
