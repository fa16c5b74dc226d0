//! docs/operations/lost-quorum.md: recovery after a majority, or the raft log of a single node, is
//! lost.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;

use serde_json::Value;

use super::failed_with;
use crate::cluster::{
    Cluster, Tuning, eventually, flights, number, output, replicas_agree, split_lines, tidelog,
};

/// The channel's generation.
fn generation(cluster: &Cluster) -> u64 {
    number(&cluster.json(&["channel", "describe", "flights"]), "/generation")
}

/// Overwrites the raft log of the only node, which must be down. Starts it, and waits until it asks for a recovery.
pub(crate) fn lose_raft_log(cluster: &Cluster) {
    for file in std::fs::read_dir(cluster.dir().join("node-0/data/raft")).unwrap() {
        let file = file.unwrap();
        if file.file_type().unwrap().is_file() {
            let len = usize::try_from(file.metadata().unwrap().len()).unwrap();
            std::fs::write(file.path(), vec![0xa5; len]).unwrap();
        }
    }

    // The command can be repeated, so each attempt waits only a short time.
    let up = ["up", "--dir", cluster.text(), "--wait-seconds", "1"];
    cluster.wait_for(&up, "the node says what to do", |answer| {
        failed_with(answer, "cluster recover --accept-loss")
    });
}

/// A single node whose raft log cannot be read serves its records, but accepts none. It continues
/// after an operator has accepted the loss, and reuses no ids.
#[test]
fn a_single_node_continues_without_its_raft_log_after_a_confirmation() {
    let cluster = Cluster::of(1);
    let input = flights();
    let (first, rest) = split_lines(&input, 1_000);
    cluster.create("flights", &[]);

    let before = generation(&cluster);
    cluster.send("flights", first);
    // A graceful stop writes checkpoints. Later records are only in the raft log.
    cluster.down();
    cluster.up();
    cluster.send("flights", split_lines(rest, 500).0);
    cluster.kill(0);

    let data = cluster.dir().join("node-0/data");
    lose_raft_log(&cluster);
    let kept = cluster.consume_from(0);
    assert!(kept.len() >= first.len() && input.starts_with(&kept), "it serves its records, but accepts none");
    cluster.wait_for(&["cluster", "status"], "no group accepts records", |status| {
        status.pointer("/without_leader").and_then(Value::as_array).is_some_and(|groups| groups.len() == 5)
    });

    let data = data.to_str().unwrap();
    let recover = ["cluster", "recover", "--data-dir", data];
    let accept = [&recover[..], &["--accept-loss"]].concat();
    let confirmed = [&accept[..], &["--yes"]].concat();
    cluster.refused(1, &confirmed);
    cluster.down();

    let told = cluster.json(&recover);
    assert_eq!(told.get("accepted"), Some(&Value::Bool(false)), "{told}");
    assert!(told.pointer("/kept/4").is_some(), "the last entry of each of five groups: {told}");

    let unconfirmed = output(&mut cluster.command(&accept));
    assert!(!unconfirmed.status.success(), "the loss was not confirmed");
    let done = cluster.json(&confirmed);
    assert_eq!(done.get("accepted"), Some(&Value::Bool(true)), "{done}");
    assert!(cluster.refused(1, &confirmed).contains("E1142"), "no further loss");

    cluster.up();
    let kept = cluster.consume_from(0);
    assert!(kept.len() >= first.len() && input.starts_with(&kept), "the kept records are unchanged");
    cluster.send("flights", &input[kept.len()..]);
    assert!(cluster.consume_from(0) == input, "new records follow them");

    cluster.delete("flights");
    cluster.create("flights", &[]);
    assert!(generation(&cluster) > before + 1_000_000, "no generation is reused");
}

/// Regression: the verdict showed the loss of an unsafe recovery only after the meta group had recorded it. So
/// `tidelog doctor` called a single node healthy right after its election. Here a missing majority holds the record back.
#[test]
fn a_node_shows_the_loss_of_its_recovery_before_the_catalogue_has_it() {
    let cluster = Cluster::tuned(3, Tuning::Failovers);
    cluster.down();
    // A damaged file counts as a loss of unknown size.
    std::fs::write(cluster.dir().join("node-0/data/losses"), "damaged").unwrap();

    let loss_numbers = |verdict: &Value| -> Vec<Value> {
        let findings = verdict["findings"].as_array().into_iter().flatten();
        let losses = findings.filter(|finding| finding["kind"] == "records_lost");
        losses.map(|finding| finding["loss"].clone()).collect()
    };

    cluster.json(&["restart-node", "--dir", cluster.text(), "--node", "0", "--no-wait"]);
    cluster.wait_for(&["health"], "the loss has no number yet", |verdict| {
        loss_numbers(verdict) == [Value::Null]
    });

    cluster.up();
    cluster.wait_for(&["health"], "the loss is recorded once", |verdict| {
        loss_numbers(verdict) == [Value::from(1)]
    });
}

/// Two of three disks are lost for good. The third node continues with all of its records, accepts
/// new ones, and fills two empty disks.
///
/// Before this command existed, only an import into a new cluster was possible. And `cluster
/// status`, the first step of the page, failed with a timeout.
#[test]
fn the_last_of_three_nodes_continues_and_fills_two_new_ones() {
    let cluster = Cluster::tuned(3, Tuning::Failovers);
    let input = flights();
    let (first, rest) = split_lines(&input, 1_000);
    cluster.create("flights", &[]);
    cluster.send("flights", first);
    cluster.wait_until("all replicas have everything", |status| replicas_agree(status, 1_000));
    for node in [1, 2] {
        cluster.kill(node);
        std::fs::remove_dir_all(cluster.dir().join(format!("node-{node}/data"))).unwrap();
    }

    let told = cluster.wait_for(&["cluster", "status"], "the meta group has no leader", |status| {
        status.pointer("/without_leader/0").and_then(Value::as_u64) == Some(0)
    });
    assert!(told.to_string().contains("lost-quorum.md"), "{told}");
    assert!(number(&told, "/groups/0/members/0/last") > 1, "{told}");

    // The other node must return first.
    let replace = ["cluster", "replace-node", "1", "--dir", cluster.text()];
    cluster.wait_for(&replace, "a replacement is refused", |answer| failed_with(answer, "E3233"));

    cluster.kill(0);
    let data = cluster.dir().join("node-0/data");
    let look = ["cluster", "recover", "--data-dir", data.to_str().unwrap(), "--lost-node", "1"];
    let accept = ["--lost-node", "2", "--accept-loss", "--yes"];
    let refused = cluster.refused(1, &look);
    assert!(refused.contains("E1144"), "two of three nodes remain: {refused}");

    let told = cluster.json(&[&look[..], &accept[..2]].concat());
    assert_eq!(told.get("accepted"), Some(&Value::Bool(false)), "{told}");
    assert_eq!(
        told.pointer("/groups/0/complete"),
        Some(&Value::Bool(false)),
        "the lost nodes were a majority: {told}"
    );
    assert!(number(&told, "/groups/0/last") >= number(&told, "/groups/0/committed"), "{told}");
    assert!(
        cluster.refused(1, &[&look[..], &accept[..3]].concat()).contains("E3237"),
        "the loss was not confirmed"
    );

    let done = cluster.json(&[&look[..], &accept].concat());
    assert_eq!(done.get("accepted"), Some(&Value::Bool(true)), "{done}");

    cluster.json(&["restart-node", "--dir", cluster.text(), "--node", "0"]);
    assert!(cluster.consume_from(0) == first, "all of its records are there");
    cluster.send("flights", rest);
    for node in ["1", "2"] {
        cluster.json(&["cluster", "replace-node", node, "--dir", cluster.text()]);
    }

    cluster.wait_until("there are three replicas again", |status| replicas_agree(status, 2_000));
    for node in 0..3 {
        assert!(cluster.consume_from(node) == input, "node {node} returns the input, byte for byte");
    }
}

/// The nodes on which an answer of `cluster recover` tells the operator to run the command next.
fn nodes_with_more(answer: &Value) -> Vec<u64> {
    let groups = answer["groups"].as_array().into_iter().flatten();
    let named: Vec<u64> = groups.filter_map(|group| group["longer_on"].as_u64()).collect();
    let is_named =
        |node: &u64| named.contains(node) || failed_with(answer, &format!("data directory of node {node}"));
    (0..3).filter(is_named).collect()
}

/// Two nodes acknowledge records while the third is down, and then entries in both raft logs are damaged.
/// The command ignored their halted replicas, and continued on the node without the records.
#[test]
fn the_command_refuses_if_halted_replicas_have_more_and_continues_with_their_records() {
    let cluster = Cluster::configured(3, "[checkpoint]\nseconds = 3600\n");
    let data = |node: u64| cluster.dir().join(format!("node-{node}/data"));
    let flights = flights();
    let (all, _) = split_lines(&flights, 9);
    let (input, after) = split_lines(all, 8);
    let damaged = split_lines(split_lines(input, 5).1, 1).0.trim_ascii_end();
    cluster.create("flights", &[]);
    cluster.kill(0);
    input.split_inclusive(|byte| *byte == b'\n').for_each(|line| drop(cluster.send("flights", line)));
    for node in [1, 2] {
        eventually("the node applies all records", || cluster.consume_from(node) == input);
    }

    for node in [1, 2] {
        cluster.kill(node);
        let files = std::fs::read_dir(data(node).join("raft")).unwrap().map(|file| file.unwrap().path());
        for path in files.filter(|path| path.extension().is_some_and(|ending| ending == "raftlog")) {
            // The entries are at the beginning of a file that is filled with zeros.
            let mut bytes = Vec::new();
            let mut file = File::options().read(true).write(true).open(path).unwrap();
            (&mut file).take(1 << 20).read_to_end(&mut bytes).unwrap();
            if let Some(at) = bytes.windows(damaged.len()).position(|window| window == damaged) {
                file.write_all_at(b"?", at.try_into().unwrap()).unwrap();
            }
        }
    }

    let start_all = || output(&mut cluster.command(&["up", "--dir", cluster.text(), "--wait-seconds", "1"]));
    start_all();
    cluster.wait_for(&["health"], "both replicas have given up their repair", |status| {
        let shown = status.to_string();
        shown.contains("E1226") && !shown.contains("E1298")
    });

    let recover = |node: u64, what: &str, condition: fn(&Value) -> bool| {
        cluster.kill(node);
        let data = data(node);
        let accept = ["cluster", "recover", "--data-dir", data.to_str().unwrap(), "--accept-loss", "--yes"];
        let answer = cluster.wait_for(&accept, what, condition);
        start_all();
        answer
    };

    recover(0, "another node has more", |answer| failed_with(answer, "E3266"));
    // The damaged write of a raft log may also hold entries of other groups. So either node can have more of those.
    let mut pending = vec![1];
    let mut tried = Vec::new();
    while let Some(node) = pending.pop() {
        assert!(tried.len() < 3, "the command sends the operator in a circle: {tried:?}");
        tried.push(node);
        let answer = recover(node, "it continues here or on the other node", |answer| {
            answer["accepted"] == true || failed_with(answer, "E3266")
        });
        pending = nodes_with_more(&answer);
        assert!(!pending.contains(&node), "{answer}");
    }

    cluster.up();
    cluster.send("flights", after);
    cluster.wait_until("there are three replicas again", |status| replicas_agree(status, 9));
    assert!(cluster.consume_from(0) == all, "no record is lost");
}

/// The voting node of two lost its raft log. The command did not look at the learner, which may have more.
#[test]
fn the_voting_node_of_two_continues_only_after_a_comparison_with_the_other() {
    let cluster = Cluster::of(2);
    cluster.create("flights", &[]);
    cluster.down();

    let data = cluster.dir().join("node-0/data");
    std::fs::remove_dir_all(data.join("raft")).unwrap();
    let recover = ["cluster", "recover", "--data-dir", data.to_str().unwrap()];
    let refused = cluster.refused(1, &recover);
    assert!(refused.contains("E3267"), "{refused}");
    let told = cluster.json(&[&recover[..], &["--lost-node", "1"]].concat());
    assert_eq!(told.get("accepted"), Some(&Value::Bool(false)), "{told}");
}

/// The command applied the entries of the meta group only up to the first member change after the checkpoint. So it
/// did not know newer groups, and said nothing about their loss.
#[test]
fn the_command_names_a_lost_channel_that_is_newer_than_a_member_change() {
    let cluster = Cluster::of(2);
    cluster.create("flights", &["--replicas", "1", "--partitions", "2"]);
    // The learner writes down that the first creation is committed.
    cluster.create("later", &[]);
    [0, 1].into_iter().for_each(|node| cluster.kill(node));
    let data = cluster.dir().join("node-1/data");
    let told =
        cluster.json(&["cluster", "recover", "--data-dir", data.to_str().unwrap(), "--lost-node", "0"]);
    assert_eq!(told["lost_channels"], Value::from(["flights"]), "{told}");
}

/// A group had its only replica on a lost disk. Every backup then waited for that group, and so did the
/// deletion of its channel.
#[test]
fn a_channel_whose_only_replica_is_lost_is_deleted_and_restored() {
    let store = tempfile::tempdir().unwrap();
    let url = format!("file://{}", store.path().display());
    let cluster = Cluster::with(2, &["--archive", &url]);
    let input = flights();
    cluster.create("flights", &["--replicas", "1", "--partitions", "2"]);
    cluster.send("flights", split_lines(&input, 100).0);

    let saved = cluster.json(&["backup", "--name", "before"]);
    [0, 1].into_iter().for_each(|node| cluster.kill(node));
    std::fs::remove_dir_all(cluster.dir().join("node-0/data")).unwrap();

    let data = cluster.dir().join("node-1/data");
    let data = data.to_str().unwrap();
    let done = cluster.json(&[
        "cluster",
        "recover",
        "--data-dir",
        data,
        "--lost-node",
        "0",
        "--accept-loss",
        "--yes",
    ]);

    assert!(done["lost_channels"].as_array().unwrap().contains(&"flights".into()), "{done}");
    cluster.json(&["restart-node", "--dir", cluster.text(), "--node", "1"]);
    assert!(cluster.refused(1, &["backup", "--wait-seconds", "30"]).contains("E1259"));

    cluster.delete("flights");
    cluster.json(&["restore", "--backup", "before", "--channel", "flights"]);
    let ends =
        |backup: &Value| [0, 1].map(|partition| number(backup, &format!("/partitions/{partition}/archived")));
    assert_eq!(ends(&cluster.json(&["backup"])), ends(&saved));
}

/// No node can continue. The records of one node are imported into a new cluster, as the page
/// describes.
#[test]
fn the_records_of_a_minority_are_imported_into_a_new_cluster() {
    let input = flights();
    let saved = tempfile::tempdir().unwrap();
    let data = saved.path().join("data");
    let log = {
        let cluster = Cluster::tuned(3, Tuning::Failovers);
        cluster.create("flights", &[]);
        cluster.create("flights-again", &[]);
        cluster.send("flights", &input);
        cluster.wait_until("all replicas have everything", |status| replicas_agree(status, 2_000));
        for node in [1, 2] {
            cluster.kill(node);
            std::fs::remove_dir_all(cluster.dir().join(format!("node-{node}"))).unwrap();
        }

        // The remaining node still shows the ids of the logs and serves its records.
        let log = format!("{}/0", generation(&cluster));
        assert!(cluster.consume_from(0) == input);
        cluster.kill(0);
        std::fs::rename(cluster.dir().join("node-0/data"), &data).unwrap();
        log
    };

    let data = data.to_str().unwrap();
    let verified = output(tidelog().args(["segment", "verify", data]));
    assert!(matches!(verified.status.code(), Some(0 | 3)), "{}", String::from_utf8_lossy(&verified.stdout));
    // docs/errors/E0201.md: the import needs no identity.
    for copy in ["a", "b"] {
        std::fs::write(saved.path().join("data/identity").join(copy), b"not an identity").unwrap();
    }

    let inspected = output(tidelog().args(["segment", "inspect", data]));
    assert!(String::from_utf8_lossy(&inspected.stdout).contains(&log), "the logs are listed");

    let cluster = Cluster::of(1);
    let imported = cluster.json(&["import", "flights", "--data-dir", data, "--unproven", "take"]);
    assert_eq!(imported.pointer("/partitions/0/from").and_then(Value::as_str), Some(&*log), "{imported}");
    assert_eq!(number(&imported, "/partitions/0/offsets/1"), 2_000, "{imported}");
    assert!(cluster.consume_from(0) == input, "it returns the input, byte for byte");
}

/// docs/operations/raft-volume.md: records that only the raft log has survive a move to a volume and back.
#[test]
fn the_raft_log_of_a_killed_node_moves_to_a_volume_and_back() {
    let cluster = Cluster::of(1);
    let volume = tempfile::tempdir().unwrap();
    let input = flights();
    let (all, _) = split_lines(&input, 200);
    let (first, second) = split_lines(all, 100);
    let data = cluster.dir().join("node-0/data");
    let path = cluster.dir().join("node-0/config.toml");
    let config = std::fs::read_to_string(&path).unwrap();
    let to = volume.path().to_str().unwrap();
    let command = ["cluster", "move-raft-log", "--data-dir", data.to_str().unwrap()];
    let doctor = || {
        let printed = output(tidelog().args(["doctor", "--quick", "--data-dir"]).arg(&data)).stdout;
        String::from_utf8(printed).unwrap()
    };

    cluster.create("flights", &[]);
    cluster.send("flights", first);
    cluster.kill(0);

    cluster.json(&[&command[..], &["--to", to]].concat());
    let report = doctor();
    assert!(report.contains("E0230"), "{report}");
    std::fs::write(&path, config.replace("[raft]\n", &format!("[raft]\ndir = {to:?}\n"))).unwrap();

    let report = doctor();
    assert!(report.contains(to) && !report.contains("E0230") && !report.contains("lost state"), "{report}");
    cluster.up();
    cluster.send("flights", second);
    cluster.kill(0);

    cluster.json(&[&command[..], &["--back"]].concat());
    cluster.json(&[&command[..], &["--to", to]].concat());
    let report = doctor();
    assert!(report.contains(&format!("{to}/quarantine")), "the first original is there: {report}");
    cluster.json(&[&command[..], &["--back"]].concat());
    std::fs::write(&path, config).unwrap();
    cluster.up();
    assert!(cluster.consume_from(0) == all, "no record is lost");
}
