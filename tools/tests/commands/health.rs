//! `health`, `status` and `events`, and what other commands say while nodes are down.

#![expect(clippy::disallowed_methods, reason = "a test removes a disk")]

use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::{Cluster, Process, Tuning, eventually, number, output, replicas_agree, tidelogd};

/// Waits until the verdict has this level.
#[track_caller]
fn until_level(cluster: &Cluster, level: &str) -> Value {
    cluster.wait_for(&["health"], level, |health| health["level"] == level)
}

/// Regression: two of three nodes were dead. `status` and `cluster status` exited with 0, and `status` called
/// the replicas equal.
#[test]
fn the_exit_codes_follow_the_verdict_while_one_node_after_the_other_fails() {
    let cluster = Cluster::tuned(3, Tuning::Failovers);
    cluster.create("flights", &[]);
    cluster.wait_until("equal replicas", |status| replicas_agree(status, 0));
    // With their exit codes for a degraded cluster, and for an unavailable one.
    let commands = [(&["health"][..], 4, 5), (&["status"], 0, 1), (&["cluster", "status"], 0, 1)];
    assert_eq!(cluster.json(&["health", "--wait", "60"])["level"], "healthy");
    assert_eq!(cluster.printed(&["health", "--for-restart", "--wait", "60"]).1, Some(0));

    cluster.kill(1);
    cluster.wait_for(&["health"], "the others have taken over", |health| {
        let has_leader = |group: &Value| group["leader"].as_u64().is_some_and(|leader| leader != 1);
        health["level"] == "degraded" && health["groups"].as_array().unwrap().iter().all(has_leader)
    });

    // No node is spare. So on a busy machine, the cluster is unavailable whenever one of the two gets no processor.
    for (line, degraded, unavailable) in commands {
        eventually("the exit code of a degraded cluster", || {
            let (text, exit_code) = cluster.printed(line);
            assert!(exit_code == Some(degraded) || exit_code == Some(unavailable), "{exit_code:?}: {text}");
            if exit_code == Some(degraded) { Ok(()) } else { Err(text) }
        });
    }

    for line in [&["connections"][..], &["channel", "readers", "flights"]] {
        let error = cluster.refused(1, line);
        assert!(error.contains("E3490") && error.contains("node 1 has not answered"), "{error}");
    }

    cluster.signal(2, Signal::STOP);
    until_level(&cluster, "unavailable");
    for (line, _, unavailable) in commands {
        assert_eq!(cluster.printed(line).1, Some(unavailable), "{line:?}");
    }

    let (text, _) = cluster.printed(&["status"]);
    assert!(
        text.starts_with("health: unavailable") && text.contains("not compared: 1 of 3 answered"),
        "{text}"
    );

    cluster.kill(0);
    let (text, exit_code) = cluster.printed(&["health"]);
    assert!(text.starts_with("health: unknown") && text.contains("node 2 at 127.0.0.1:"), "{text}");
    assert_eq!(exit_code, Some(3));
}

/// A cluster whose channel `single` has three partitions with one replica and one record each. Returns it
/// with the node of partition 1.
pub(super) fn single_replicas() -> (Cluster, u64) {
    let cluster = Cluster::tuned(3, Tuning::Failovers);
    cluster.create("single", &["--partitions", "3", "--replicas", "1"]);
    for partition in ["0", "1", "2"] {
        cluster.send_with(&["single", "--partition", partition], partition.as_bytes());
    }

    let leader = "/channels/0/partitions/1/leader";
    let node = number(
        &cluster.wait_until("a leader", |status| status.pointer(leader).is_some_and(Value::is_u64)),
        leader,
    );
    (cluster, node)
}

/// Regression: one partition had no leader. `consume` printed nothing of the others, and named no partition.
/// With `--last`, it ended instead of following them.
#[test]
fn consume_prints_the_other_partitions_if_one_is_down() {
    let (cluster, node) = single_replicas();
    cluster.kill(node);
    let follower = cluster.follow(&["consume", "single", "--follow"]);

    let consumed = output(&mut cluster.command(&["consume", "single"]));
    let errors = String::from_utf8_lossy(&consumed.stderr);
    assert_eq!(
        (consumed.stdout.as_slice(), consumed.status.code()),
        (&b"0\n2\n"[..], Some(1)),
        "{errors}{}",
        cluster.logs()
    );
    assert!(errors.contains("E3314 channel `single`: cannot read partition 1:"), "{errors}");

    let mut followed = [follower.line(), follower.line()];
    followed.sort();
    assert_eq!(followed, ["0", "2"]);

    let tail = cluster.follow(&["consume", "single", "--last", "2", "--follow"]);
    assert_eq!([tail.line(), tail.line()], ["0", "2"]);
    cluster.up();
    assert_eq!(tail.line(), "1", "it is newer than the oldest of the last records");
    assert_eq!(follower.line(), "1", "the follower reads the partition when it is back");
    assert_eq!(follower.terminate(), Some(0));
}

/// Regression: the only replica of a partition was lost with its disk. `cluster compare` left the partition
/// out, and exited with 0.
#[test]
fn a_lost_partition_is_not_called_equal_or_healthy() {
    let (cluster, node) = single_replicas();
    cluster.kill(node);
    let folder = cluster.dir().join(format!("node-{node}"));
    std::fs::remove_dir_all(folder.join("data")).unwrap();
    let _node =
        Process::spawn(tidelogd().arg("--config").arg(folder.join("config.toml")).arg("--join")).unwrap();

    let loss_of = |health: &Value| health["findings"].as_array()?.iter().find_map(|one| one["loss"].as_u64());
    let health = cluster.wait_for(&["health"], "the loss is recorded", |health| loss_of(health).is_some());
    let (text, exit_code) = cluster.printed(&["health"]);
    assert!(exit_code == Some(6) && text.contains("single (1)"), "{text}");
    assert_eq!(cluster.printed(&["status"]).1, Some(1));

    cluster.wait_for(&["cluster", "compare"], "the partition is named", |compared| {
        compared["missing"][0]["log"] == "single/1" && compared["missing"][0]["side"] == "any node"
    });
    assert!(cluster.refused(1, &["cluster", "compare"]).contains("E3241"));

    cluster.delete("single");
    let loss = loss_of(&health).unwrap().to_string();
    assert_eq!(cluster.json(&["health", "--acknowledge", &loss, "--wait", "60"])["level"], "healthy");
}

#[test]
fn events_are_followed_across_failovers_without_a_gap() {
    let cluster = Cluster::tuned(3, Tuning::Failovers);
    let follower = cluster.follow(&["events", "--follow", "--json", "--count", "1000"]);
    let mut last = 0;
    for node in 0..3 {
        let name = format!("without-{node}");
        cluster.kill(node);
        cluster.create(&name, &[]);
        loop {
            let event: Value = serde_json::from_str(&follower.line()).unwrap();
            last += 1;
            assert_eq!(event["number"], last, "{event}");
            if event["kind"] == "channel" && event["text"].as_str().unwrap().contains(&name) {
                break;
            }
        }
        cluster.up();
    }

    assert_eq!(follower.terminate(), Some(0));
    let (text, _) = cluster.printed(&["events", "--kind", "channel", "--count", "1"]);
    assert!(
        text.lines().count() == 1 && text.contains("without-2") && text.contains("client:client"),
        "{text}"
    );
}
