//! docs/reference/configuration.md, "Addresses": machines with new addresses, and host names
//! instead of IP addresses.

use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::cluster::{Cluster, flights, output, replicas_agree, tidelog};

/// Distance between the old and the new ports. The cluster uses 23 ports, and all of them are
/// reserved for the test.
const MOVED_BY: u16 = 50;

fn rewrite(path: &Path, change: impl Fn(&str) -> String) {
    std::fs::write(path, change(&std::fs::read_to_string(path).unwrap())).unwrap();
}

/// A cluster keeps its records after a stop and a start, also if all nodes have moved.
///
/// All machines returned with new addresses, and every configuration had them. The nodes kept
/// dialling the old ones. Host names were not accepted.
#[test]
fn nodes_that_all_moved_find_each_other_by_host_name() {
    let cluster = Cluster::start();
    let input = flights();
    cluster.create("flights", &["--segment-bytes", "64KiB"]);
    cluster.send("flights", &input);

    let down = cluster.down();
    for node in 0..3 {
        assert_eq!(down.pointer(&format!("/nodes/{node}/outcome")).unwrap(), "stopped", "{down}");
    }

    let facts = std::fs::read_to_string(cluster.dir().join("cluster.toml")).unwrap();
    let before: u16 = facts.lines().find_map(|line| line.strip_prefix("base_port = ")?.parse().ok()).unwrap();
    let after = before + MOVED_BY;
    let moved = |text: &str| {
        let mut text = text.replace(&format!("base_port = {before}"), &format!("base_port = {after}"));
        for port in before..before + MOVED_BY {
            text = text.replace(&format!("127.0.0.1:{port}\""), &format!("localhost:{}\"", port + MOVED_BY));
        }
        text
    };

    rewrite(&cluster.dir().join("cluster.toml"), moved);
    rewrite(&cluster.dir().join("client.toml"), moved);
    for node in 0..3 {
        let config = cluster.dir().join(format!("node-{node}/config.toml"));
        rewrite(&config, |text| format!("advertise_host = \"localhost\"\n{}", moved(text)));
    }
    cluster.up();

    cluster.wait_until("equal replicas at the new addresses", |status| {
        let native = status.pointer("/nodes/1/native").and_then(Value::as_str);
        native == Some(format!("localhost:{}", after + 10).as_str()) && replicas_agree(status, 2_000)
    });
    for node in 0..3 {
        assert!(cluster.consume_from(node) == input, "node {node} has everything");
    }
}

/// Commands for a stopped cluster. They waited in silence for up to a minute, and then named neither
/// the reason nor an address.
#[test]
fn commands_report_that_the_cluster_is_stopped() {
    let dir = tempfile::tempdir().unwrap();
    let text = dir.path().to_str().unwrap();
    // A server that exits at once leaves the files of a stopped cluster.
    let created = output(tidelog().args(["up", "--dir", text, "--tidelogd", "/bin/false"]));
    assert_eq!(created.status.code(), Some(1));

    let in_dir =
        ["add-node", "remove-node 0", "replace-node 0"].map(|line| format!("cluster {line} --dir {text}"));
    let with_profile = [
        "status",
        "channel list",
        "channel create flights",
        "produce flights",
        "consume flights",
        "cursor list flights",
        "import flights",
        "cluster status",
        "cluster compare",
        "cluster rebalance",
    ];

    let profile = dir.path().join("client.toml");
    let lines: Vec<&str> = in_dir.iter().map(String::as_str).chain(with_profile).collect();
    let start = |line: &&str| {
        let mut command = tidelog();
        command.arg("--profile").arg(&profile).args(line.split(' '));
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let commands: Vec<_> = lines.iter().map(start).collect();

    for (line, command) in lines.iter().zip(commands) {
        let refused = command.wait_with_output().unwrap();
        let errors = String::from_utf8_lossy(&refused.stderr);
        assert_eq!(refused.status.code(), Some(1), "{line}: {errors}");
        assert!(errors.contains("E3268") && errors.contains("`tidelog up --dir "), "{line}: {errors}");
    }

    // On another machine, the profile alone does not show whether the nodes run.
    let elsewhere = tempfile::tempdir().unwrap();
    for from in [&profile, &dir.path().join("tls")] {
        assert!(output(Command::new("cp").arg("-a").arg(from).arg(elsewhere.path())).status.success());
    }

    let profile = elsewhere.path().join("client.toml");
    let refused = output(tidelog().arg("--profile").arg(profile).arg("status"));
    let errors = String::from_utf8_lossy(&refused.stderr);
    let (notice, error) = errors.split_once('\n').unwrap();
    let address = "node 0 at 127.0.0.1:";
    assert!(notice.starts_with("waiting for an answer from") && notice.contains(address), "{errors}");
    assert!(error.contains("E3104") && error.contains(address), "{errors}");
}

/// Regression: another cluster had the ports. Its node answered before ours had exited, and the commands printed
/// "ready".
#[test]
fn the_node_of_another_cluster_does_not_pass_for_ours() {
    let first = Cluster::of(1);
    let config = std::fs::read_to_string(first.dir().join("node-0/config.toml")).unwrap();
    let base_port = config.lines().find_map(|line| line.strip_prefix("base_port = ")).unwrap();
    let dir = tempfile::tempdir().unwrap();

    // The second cluster is created while the ports are free. Its server exits at once.
    first.down();
    let create = ["up", "--nodes", "1", "--base-port", base_port, "--tidelogd", "/bin/false"];
    assert_eq!(output(tidelog().args(create).arg("--dir").arg(dir.path())).status.code(), Some(1));
    first.up();

    for command in [&["up"][..], &["restart-node", "--node", "0"]] {
        let ended = output(tidelog().args(command).arg("--dir").arg(dir.path()));
        let errors = String::from_utf8_lossy(&ended.stderr);
        assert!(ended.status.code() == Some(1) && errors.contains("E2208"), "{command:?}: {errors}");
    }
}
