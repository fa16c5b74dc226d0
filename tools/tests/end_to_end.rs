//! Tests of the whole system with real processes, disks and kills. They use only the commands.

#[cfg(test)]
mod cluster;
#[cfg(test)]
mod commands;
#[cfg(test)]
mod damage;
#[cfg(test)]
mod doctor;
#[cfg(test)]
mod operations;
#[cfg(test)]
mod releases;

use cluster::{
    Cluster, Tuning, flights, high_watermark, leader_of, number, output, replicas_agree, split_lines, tidelog,
};
use rustix::process::Signal;
use serde_json::Value;

/// The leader is paused (SIGSTOP) during a stream: it keeps its connections, but answers nothing.
/// Its successor is killed. The stream goes on, no acknowledged record is lost, and the replicas
/// are equal afterwards. A cursor survives too. If its channel is created again, it is at the first
/// offset of the new one.
#[test]
fn a_stream_survives_a_paused_and_a_killed_leader() {
    let cluster = Cluster::tuned(3, Tuning::Failovers);
    let input = flights();
    let (first, rest) = split_lines(&input, 700);
    let (second, third) = split_lines(rest, 700);
    cluster.create("flights", &[]);
    cluster.json(&["cursor", "set", "flights", "reader", "0"]);

    let mut producer = cluster.produce("flights", "20");
    producer.feed(first);
    cluster.wait_until("700 records", |status| high_watermark(status) == 700);

    let paused = cluster.leader();
    cluster.signal(paused, Signal::STOP);
    producer.feed(second);
    cluster.wait_until("another leader with 1,400 records", |status| {
        high_watermark(status) == 1_400 && leader_of(status) != Some(paused)
    });
    cluster.signal(paused, Signal::CONT);

    let killed = cluster.leader();
    cluster.kill(killed);
    producer.feed(third);

    let (summary, exit_code) = producer.finish();
    assert_eq!((exit_code, number(&summary, "/records")), (Some(0), 2_000), "{summary}");
    assert_eq!((number(&summary, "/first_offset"), number(&summary, "/last_offset")), (0, 1_999));
    cluster.wait_until("a new leader, and no record is lost or duplicated", |status| {
        high_watermark(status) == 2_000 && leader_of(status) != Some(killed)
    });
    assert_eq!(number(&cluster.json(&["cursor", "get", "flights", "reader"]), "/offset"), 0);

    let listed = cluster.json(&["cursor", "list", "flights"]);
    assert_eq!(listed.pointer("/cursors/0/name").and_then(Value::as_str), Some("reader"), "{listed}");

    let brought = cluster.up();
    for node in 0..3 {
        let started = brought.pointer(&format!("/nodes/{node}/started"));
        let expected = Value::Bool(node == killed);
        assert_eq!(started, Some(&expected), "`up` starts only the node that is down: {brought}");
    }

    cluster.wait_until("equal replicas", |status| replicas_agree(status, 2_000));
    for node in 0..3 {
        assert!(cluster.consume_from(node) == input, "node {node} returns the input, byte for byte");
    }

    cluster.delete("flights");
    cluster.create("flights", &[]);
    assert_eq!(number(&cluster.json(&["cursor", "get", "flights", "reader"]), "/offset"), 2_000);
    cluster.json(&["cursor", "delete", "flights", "reader"]);
    let refused = cluster.refused(1, &["cursor", "get", "flights", "reader"]);
    assert!(refused.contains("E3236"), "{refused}");
}

/// All nodes are killed during a stream. `up` starts them again, and every acknowledged record is
/// there. These nodes have the files and timeouts of a user.
#[test]
fn acknowledged_records_survive_the_death_of_all_nodes() {
    let cluster = Cluster::tuned(3, Tuning::Defaults);
    let input = flights();
    let (before, after) = split_lines(&input, 700);
    cluster.create("flights", &[]);

    let mut producer = cluster.produce("flights", "20");
    producer.feed(before);
    cluster.wait_until("700 records", |status| high_watermark(status) == 700);
    producer.feed(after);
    (0..3).for_each(|node| cluster.kill(node));
    cluster.up();

    // The producer may have given up before the cluster returned. Every record that it counted must
    // be there.
    let (summary, _) = producer.finish();
    let acknowledged = number(&summary, "/records");
    assert!(acknowledged >= 700, "{summary}");

    // The offset of a new record shows how many records are there.
    let last = b"a,b,c,d,e,f,g,h,i,last\n";
    let kept = number(&cluster.send("flights", last), "/first_offset");
    assert!(kept >= acknowledged, "{summary}, but only {kept} are there");
    cluster.wait_until("equal replicas", |status| replicas_agree(status, kept + 1));

    let expected = [split_lines(&input, usize::try_from(kept).unwrap()).0, last].concat();
    for node in 0..3 {
        assert!(cluster.consume_from(node) == expected, "node {node} returns the beginning of the input");
    }
}

/// A node is down until the others have compacted the part of the raft log that it lacks. Then it
/// receives a snapshot, with the same bytes.
#[test]
fn a_node_that_was_down_for_long_catches_up_by_snapshot() {
    /// More than enough rounds until a leader has compacted its raft log.
    const ROUNDS_MAX: usize = 20;
    let cluster = Cluster::configured(3, "[checkpoint]\nbytes = \"64KiB\"\nseconds = 1\n");
    cluster.create("flights", &["--segment-bytes", "256KiB"]);

    let input = flights().repeat(5);
    let rounds = (1..=ROUNDS_MAX).find(|round| {
        cluster.kill(0);
        cluster.send("flights", &input);
        cluster.up();
        let records = u64::try_from(round * 10_000).unwrap();
        cluster.wait_until("equal replicas", |status| replicas_agree(status, records));
        cluster.log(0).contains("installed a snapshot")
    });
    let rounds = rounds.expect("a snapshot");
    assert!(cluster.consume_from(0) == input.repeat(rounds), "the records are the input, byte for byte");
}

/// Runs the demo of `cargo xtask demo` with the committed extract.
///
/// Regression: the demo failed if an election was in progress when it looked for the leader to kill.
#[test]
fn the_demo_succeeds() {
    let extract = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/data/flights-extract.csv.gz");
    let output = output(tidelog().args(["demo", "--json", "--data", extract]));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    for (key, expected) in [("/acknowledged", 2_000), ("/read_back", 2_000), ("/lost", 0), ("/duplicated", 0)]
    {
        assert_eq!(number(&report, key), expected, "{report}");
    }

    assert_eq!(report.get("chains_equal"), Some(&Value::Bool(true)), "{report}");
    let killed_after = number(&report, "/killed_after_records");
    assert!((666..2_000).contains(&killed_after), "during the stream: {report}");
}
