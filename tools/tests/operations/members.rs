//! Adds, removes and replaces nodes.

use std::process::Stdio;

use serde_json::Value;

use super::Stream;
use crate::cluster::{Cluster, Process, Tuning, eventually, flights, number, output, split_lines};

/// The node's state in `cluster status`.
pub(super) fn state(status: &Value, node: u64) -> Option<&str> {
    let nodes = status.pointer("/nodes")?.as_array()?;
    let found = nodes.iter().find(|found| found.get("id").and_then(Value::as_u64) == Some(node))?;
    found.get("state")?.as_str()
}

/// Whether the next step of a procedure in docs/operations/ is safe.
pub(super) fn is_stable(status: &Value) -> bool {
    status.pointer("/in_progress").and_then(Value::as_array).is_some_and(Vec::is_empty)
}

/// Waits until no change is in progress and `node` has this state.
#[track_caller]
fn wait_for_state(cluster: &Cluster, node: u64, expected: &str) -> Value {
    cluster.wait_for(&["cluster", "status"], &format!("node {node} is {expected}"), |status| {
        is_stable(status) && state(status, node) == Some(expected)
    })
}

/// docs/operations/grow.md, a cluster of `tidelog up`: grows from one node to three during writes.
/// Before that, the removal of the only node is refused with a reason, and nothing is changed.
#[test]
fn a_cluster_grows_from_one_node_to_three_under_load() {
    let cluster = Cluster::tuned(1, Tuning::Failovers);
    let refused = cluster.refused(1, &["cluster", "remove-node", "0", "--dir", cluster.text()]);
    assert!(refused.contains("E2123") && refused.contains("is the only node"), "{refused}");
    wait_for_state(&cluster, 0, "active");

    let mut stream = Stream::begin(&cluster);
    for node in 1..3 {
        let added = cluster.add_node();
        assert_eq!(number(&added, "/node"), node);
        stream.go_on(500);
    }

    for node in 0..3 {
        wait_for_state(&cluster, node, "active");
    }

    stream.finish(&cluster, &[0, 1, 2]);
    // Now any node may fail, also the first one.
    cluster.kill(0);
    cluster.create("afterwards", &[]);
    cluster.up();
}

/// Begins to remove a node and cancels that. Returns `false` if the removal was faster.
fn is_cancelled(cluster: &Cluster, remove: &[&str], node: u64) -> bool {
    let removing = cluster.command(remove).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    cluster.wait_for(&["cluster", "status"], "the removal begins", |status| {
        matches!(state(status, node), Some("draining" | "removed"))
    });

    let cancelled = output(&mut cluster.command(&[remove, &["--cancel"]].concat()));
    let removing = removing.wait_with_output().unwrap();
    let told = String::from_utf8_lossy(&removing.stderr);
    let reported = told.contains("E3238");
    assert_eq!(cancelled.status.success(), reported, "the waiting command reports it: {told}");
    reported
}

/// docs/operations/shrink.md: the removal of a node is cancelled while it is draining, and the node
/// keeps its role. When it is removed, it has no replicas, and its process is stopped. The next
/// node cannot be removed while the replica count of a channel needs it.
#[test]
fn a_removal_is_cancelled_repeated_and_refused_for_a_replica_count() {
    let cluster = Cluster::of(4);
    let mut stream = Stream::begin(&cluster);
    let mut node = 3;
    let mut number_text = node.to_string();
    while !is_cancelled(&cluster, &["cluster", "remove-node", &number_text, "--dir", cluster.text()], node) {
        node = number(&cluster.add_node(), "/node");
        cluster.json(&["cluster", "rebalance", "--wait", "--change-seconds", "120"]);
        number_text = node.to_string();
    }

    stream.go_on(500);
    wait_for_state(&cluster, node, "active");

    let remove = ["cluster", "remove-node", &number_text, "--dir", cluster.text()];
    cluster.json(&remove);
    wait_for_state(&cluster, node, "removed");
    let refused = cluster.refused(1, &[&remove[..], &["--cancel"]].concat());
    assert!(refused.contains("E3239"), "a complete removal cannot be cancelled: {refused}");
    assert_eq!(number(&cluster.json(&remove), "/node"), node, "a repeated call succeeds");
    stream.finish(&cluster, &[0, 1, 2]);

    cluster.create("threefold", &["--replicas", "3"]);
    let remove = ["cluster", "remove-node", "2", "--dir", cluster.text()];
    let refused = cluster.refused(1, &remove);
    assert!(
        refused.contains("E2123") && refused.contains("channel configure threefold --replicas"),
        "{refused}"
    );

    cluster.delete("threefold");
    cluster.json(&remove);
    wait_for_state(&cluster, 2, "removed");
    assert!(cluster.refused(2, &["cluster", "remove-node", "77"]).contains("E3212"));
}

/// docs/operations/replace.md: an emptied directory gets new replica ids and is filled by the other
/// nodes.
#[test]
fn a_node_whose_disk_is_lost_is_replaced_and_filled_from_the_others() {
    let cluster = Cluster::tuned(3, Tuning::Failovers);
    let mut stream = Stream::begin(&cluster);
    let replicas = |status: &Value, node: u64| -> Vec<u64> {
        let groups = status.pointer("/groups").and_then(Value::as_array).cloned().unwrap_or_default();
        let members = groups.iter().filter_map(|group| group.get("members")?.as_array().cloned()).flatten();
        members
            .filter(|member| member.get("node").and_then(Value::as_u64) == Some(node))
            .filter_map(|member| member.get("replica").and_then(Value::as_u64))
            .collect()
    };

    let before = replicas(&wait_for_state(&cluster, 1, "active"), 1);
    cluster.kill(1);
    std::fs::remove_dir_all(cluster.dir().join("node-1/data")).unwrap();
    stream.go_on(500);
    cluster.json(&["cluster", "replace-node", "1", "--dir", cluster.text()]);

    let status = wait_for_state(&cluster, 1, "active");
    let after = replicas(&status, 1);
    assert_eq!(before.len(), after.len(), "{status}");
    assert!(before.iter().all(|replica| !after.contains(replica)), "no id is reused: {before:?} {after:?}");
    stream.finish(&cluster, &[0, 1, 2]);
}

/// docs/operations/replace.md: only one of two nodes votes. The vote moves before its disk is
/// replaced, so no record is lost.
#[test]
fn the_only_voter_of_two_nodes_is_replaced_without_losing_a_record() {
    let cluster = Cluster::of(2);
    cluster.create("flights", &["--partitions", "3"]);
    let all = flights();
    let (sent, _) = split_lines(&all, 600);
    cluster.send("flights", sent);
    cluster.wait_until("a warning", |status| {
        let warning = status.get("warning").and_then(Value::as_str);
        warning.is_some_and(|text| text.contains("only one of two nodes votes"))
    });
    for node in ["0", "1"] {
        cluster.json(&["cluster", "replace-node", node, "--dir", cluster.text()]);
        cluster.send("flights", sent);
    }

    let read = cluster.consume(&["flights", "--until-end"]);
    assert_eq!(read.iter().filter(|byte| **byte == b'\n').count(), 1_800);
    let refused = cluster.refused(1, &["channel", "create", "pairs", "--replicas", "2"]);
    assert!(refused.contains("1, 3 or 5"), "{refused}");
}

/// Kills a command that changes a node as soon as the node's new process is recorded. The cluster
/// completes the change without the command.
fn interrupted(cluster: &Cluster, node: u64, arguments: &[&str]) {
    let record = || std::fs::read_to_string(cluster.dir().join(format!("node-{node}/process.toml"))).ok();
    let before = record();
    // The command waits for its node, and the node waits for the end of the command.
    let server = cluster.server("held", "until rm ../go 2>/dev/null; do sleep 0.05; done");
    let mut command = cluster.command(arguments);
    command.args(["--tidelogd", &server]).stdout(Stdio::null()).stderr(Stdio::null());

    let mut command = Process::spawn(&mut command).unwrap();
    eventually("the command records a new process", || {
        assert_eq!(command.status().unwrap(), None, "{arguments:?} has ended by itself");
        record() != before
    });
    drop(command);
    std::fs::write(cluster.dir().join("go"), "").unwrap();
    wait_for_state(cluster, node, "active");
}

/// docs/operations/replace.md: a node can be replaced after earlier commands were interrupted.
///
/// After an interrupted `add-node` or `replace-node`, the next `replace-node` took the node's
/// directory for the new one. It left the unreliable directory in place and reported success.
#[test]
fn a_node_can_be_replaced_after_interrupted_commands() {
    let cluster = Cluster::tuned(1, Tuning::Failovers);
    cluster.create("flights", &[]);
    let replace = ["cluster", "replace-node", "1", "--dir", cluster.text()];
    interrupted(&cluster, 1, &["cluster", "add-node", "--dir", cluster.text()]);

    let moved_to = |replaced: &Value| {
        replaced
            .pointer("/moved_to")
            .and_then(Value::as_str)
            .map(|path| path.rsplit_once('/').unwrap().1.to_owned())
    };

    let replaced = cluster.json(&replace);
    assert_eq!(moved_to(&replaced).as_deref(), Some("data.replaced-1"), "{replaced}");
    interrupted(&cluster, 1, &replace);
    let replaced = cluster.json(&replace);
    assert_eq!(moved_to(&replaced).as_deref(), Some("data.replaced-3"), "{replaced}");
}
