//! docs/operations/upgrade.md: two releases run in one cluster during an upgrade, and records are
//! written meanwhile.
//!
//! The old release is the current program. The new one is the same program with `raft.apply_version_max` set to
//! the apply version that only tests have. A release build does not have it.

#![cfg(debug_assertions)]

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use tidelog_consensus::apply::versions::{APPLY_VERSION, TEST_APPLY_VERSION, TEST_CURSOR};

use super::{Stream, failed_with};
use crate::cluster::{Cluster, output};

/// A server program that supports apply versions up to this one.
fn release(dir: &Path, version: u16) -> PathBuf {
    let (script, program) = (dir.join("script"), dir.join(format!("tidelogd-{version}")));
    let server = Path::new(env!("CARGO_BIN_EXE_tidelog")).with_file_name("tidelogd");
    let text = format!("#!/bin/sh\nexec {} --raft-apply-version-max {version} \"$@\"\n", server.display());
    std::fs::write(&script, text).unwrap();
    // Another process writes the program. If this one did, a command that another test starts at
    // the same time could keep the file open for a moment, and nothing could run it.
    let installed = output(Command::new("install").arg("-m").arg("755").arg(&script).arg(&program));
    assert!(installed.status.success(), "{installed:?}");
    program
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
    let programs = tempfile::tempdir().unwrap();
    let old = release(programs.path(), APPLY_VERSION);
    let old = old.to_str().unwrap();
    let new = release(programs.path(), TEST_APPLY_VERSION);
    let new = new.to_str().unwrap();
    let cluster = Cluster::with(3, &["--tidelogd", old]);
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
    let newest = u64::from(TEST_APPLY_VERSION);
    for (node, knows) in [(0, [1, 1, 1]), (1, [newest, 1, 1]), (2, [newest, newest, 1])] {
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
    cluster.kill(1);
    cluster.wait_for(&[&["up"], &shortly[..]].concat(), "the member is refused", |answer| {
        failed_with(answer, "E1266") || failed_with(answer, "supports apply version 1")
    });
    restart(1, new);
    let add = [&["cluster", "add-node"], &shortly[..]].concat();
    cluster.wait_for(&add, "the new node is refused", |answer| {
        failed_with(answer, "node 3 supports apply version 1")
    });
    stream.finish(&cluster, &[0, 1, 2]);
}
