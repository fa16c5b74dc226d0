//! docs/operations/upgrade.md: two releases run in one cluster during an upgrade, and records are
//! written meanwhile.
//!
//! The old release is the current program. The new one is the same program with `raft.apply_version_max` set to
//! the apply version that only tests have. A release build does not have it.

#![cfg(debug_assertions)]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tidelog_engine::replica::{Checkpoint, Engine};
use tidelog_engine::storage::os::OsStorage;
use tidelog_state::versions::{APPLY_VERSION, TEST_APPLY_VERSION, TEST_CURSOR};

use super::{Stream, failed_with};
use crate::cluster::{Cluster, Tuning, eventually, flights, output, tidelog};

/// A server program that supports apply versions up to this one.
fn release(cluster: &Cluster, version: u16) -> String {
    cluster.server(&version.to_string(), &format!("export TIDELOG_RAFT_APPLY_VERSION_MAX={version}"))
}

/// Whether these are the newest apply versions that the nodes support.
fn support(status: &Value, expected: [u64; 3]) -> bool {
    let version = |node| status.pointer(&format!("/nodes/{node}/apply_version")).and_then(Value::as_u64);
    (0..).zip(expected).all(|(node, expected)| version(node) == Some(expected))
}

/// Each node restarts with the new program, after a transfer of its leadership.
///
/// `up` started nodes with the program next to it, even if the operator had named another one. So
/// it undid an upgrade, or, as here, started an unwanted one.
///
/// Regression: a group committed an entry that a node with an old release could not read, so that replica
/// halted.
#[test]
fn new_features_start_with_the_last_upgraded_node_and_old_releases_are_then_refused() {
    let cluster = Cluster::stopped(3, Tuning::Failovers);
    let old = &*release(&cluster, APPLY_VERSION);
    let new = &*release(&cluster, TEST_APPLY_VERSION);
    cluster.json(&["up", "--dir", cluster.text(), "--tidelogd", old]);

    let mut stream = Stream::begin(&cluster);
    cluster.kill(0);
    cluster.up();

    let restart = |node: u64, program: &str| {
        let node = node.to_string();
        cluster.json(&["cluster", "transfer-leader", "--node", &node]);
        cluster.json(&["restart-node", "--dir", cluster.text(), "--node", &node, "--tidelogd", program]);
    };
    let look = ["cluster", "status"];
    let set_cursor = ["cursor", "set", "flights", TEST_CURSOR, "0"];
    let [before, newest] = [APPLY_VERSION, TEST_APPLY_VERSION].map(u64::from);

    for (node, knows) in [(0, [before; 3]), (1, [newest, before, before]), (2, [newest, newest, before])] {
        cluster.wait_for(&look, "the nodes' apply versions", |status| support(status, knows));
        cluster.wait_for(&set_cursor, "the cursor needs the new apply version on all nodes", |answer| {
            failed_with(answer, "upgrade all nodes")
        });
        if node == 1 {
            // Before the last node is upgraded, the old program may start again.
            restart(0, old);
            stream.go_on(100);
            restart(0, new);
        }

        restart(node, new);
        stream.go_on(400);
    }

    cluster.wait_for(&set_cursor, "all groups use the new apply version", |answer| {
        answer.get("error").is_none()
    });
    cluster.wait_for(&look, "all nodes have the new release", |status| {
        let version = |node| status.pointer(&format!("/nodes/{node}/version")).and_then(Value::as_str);
        support(status, [newest; 3]) && (0..3).all(|node| version(node) == Some(env!("CARGO_PKG_VERSION")))
    });

    // From now on the old release is refused, as a member and as a new node. Commands can be
    // repeated, so each attempt waits only a short time.
    let shortly = ["--dir", cluster.text(), "--wait-seconds", "1", "--tidelogd", old];
    let supports = format!("supports apply version {APPLY_VERSION}");
    cluster.kill(1);
    cluster.wait_for(&[&["up"], &shortly[..]].concat(), "the member is refused", |answer| {
        ["E1134", "E1266", &supports].iter().any(|text| failed_with(answer, text))
    });

    // The refused node has ended, so it has no leadership to transfer.
    cluster.json(&["restart-node", "--dir", cluster.text(), "--node", "1", "--tidelogd", new]);
    let add = [&["cluster", "add-node"], &shortly[..]].concat();
    cluster.wait_for(&add, "the new node is refused", |answer| {
        failed_with(answer, &format!("node 3 {supports}"))
    });
    stream.finish(&cluster, &[0, 1, 2]);
}

/// The time of the last change of everything below `dir`, and the bytes of each file.
fn contents(dir: &Path) -> BTreeMap<PathBuf, (std::time::SystemTime, Option<Vec<u8>>)> {
    let mut found = BTreeMap::new();
    let mut unvisited = vec![dir.to_owned()];
    while let Some(path) = unvisited.pop() {
        unvisited.extend(std::fs::read_dir(&path).into_iter().flatten().map(|entry| entry.unwrap().path()));
        let content = (path.metadata().unwrap().modified().unwrap(), std::fs::read(&path).ok());
        found.insert(path, content);
    }
    found
}

/// Runs a command for the stopped node 0. It must fail with all `words`, and leave the data directory alone.
#[track_caller]
fn assert_refused(cluster: &Cluster, command: &[&str], words: &[&str]) {
    let data = cluster.dir().join("node-0/data");
    let before = contents(&data);
    let ended = output(tidelog().args(command));
    let errors = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(1), "{errors}");
    assert!(words.iter().all(|word| errors.contains(word)), "{errors}");
    assert!(contents(&data) == before, "{command:?} has changed the data directory");
}

/// The node is killed soon after the upgrade, long before its regular checkpoint.
///
/// Regression: the old release raised the boot epoch and ran its recovery before it noticed the apply version.
/// Then it kept running with halted replicas.
#[test]
fn an_old_release_refuses_a_newer_apply_version_before_it_changes_a_byte() {
    let cluster = Cluster::stopped(1, Tuning::Alone);
    let old = &*release(&cluster, APPLY_VERSION);
    let new = &*release(&cluster, TEST_APPLY_VERSION);
    cluster.json(&["up", "--dir", cluster.text(), "--tidelogd", old]);
    cluster.create("flights", &[]);
    cluster.send("flights", &flights());
    cluster.down();
    cluster.configure("[checkpoint]\nseconds = 86400\n");
    cluster.json(&["up", "--dir", cluster.text(), "--tidelogd", new]);

    let data = cluster.dir().join("node-0/data");
    eventually("a checkpoint has the new apply version", || {
        let mut kept = Engine::peek_checkpoints(&OsStorage, &data);
        kept.any(|(_, read)| read.is_ok_and(|read| read.apply_version == TEST_APPLY_VERSION))
    });
    cluster.kill(0);

    let up = ["up", "--dir", cluster.text(), "--wait-seconds", "10", "--tidelogd", old];
    let version = format!("apply version {TEST_APPLY_VERSION}");
    assert_refused(&cluster, &up, &["E1134", &version, "start the newer release again"]);

    cluster.json(&["up", "--dir", cluster.text(), "--tidelogd", new]);
    assert!(cluster.consume_from(0) == flights());
}

/// Both the server and the unsafe recovery refuse. The files are made here, as a later release would write them.
#[test]
fn files_of_a_newer_release_are_refused_before_a_byte_changes() {
    let cluster = Cluster::of(1);
    cluster.down();
    let data = cluster.dir().join("node-0/data");
    let (checkpoint, read) = Engine::peek_checkpoints(&OsStorage, &data).last().unwrap();
    let newer_rules = Checkpoint { apply_version: 99, ..read.unwrap() }.encode().to_vec();

    // Offsets: docs/formats/checkpoint.md and identity.md.
    let mut newer_checkpoint = std::fs::read(&checkpoint).unwrap();
    newer_checkpoint[8] = 99;

    let (checked, crc) = newer_checkpoint.split_last_chunk_mut().unwrap();
    *crc = crc32c::crc32c(checked).to_le_bytes();
    let identity = data.join("identity/a");
    let mut newer_identity = std::fs::read(&identity).unwrap();
    newer_identity[12] = 99;
    let crc = crc32c::crc32c(&newer_identity[12..]).to_le_bytes();
    newer_identity[8..12].copy_from_slice(&crc);

    let up = ["up", "--dir", cluster.text(), "--wait-seconds", "10"];
    let recover = ["cluster", "recover", "--data-dir", data.to_str().unwrap()];
    for (path, bytes, words) in [
        (&checkpoint, newer_rules, ["E1134", "apply version 99"]),
        (&checkpoint, newer_checkpoint, ["E1134", "format 99"]),
        (&identity, newer_identity, ["E0205", "format 99"]),
    ] {
        let original = std::fs::read(path).unwrap();
        std::fs::write(path, bytes).unwrap();
        assert_refused(&cluster, &up, &words);
        assert_refused(&cluster, &recover, &words);
        std::fs::write(path, original).unwrap();
    }
    cluster.up();
}
