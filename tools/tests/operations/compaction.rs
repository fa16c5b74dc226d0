//! docs/operations/compaction.md: all nodes keep the last record of each key, deleted keys disappear, and an
//! archive restores a compacted channel.

use std::io::Write as _;
use std::process::Stdio;

use serde_json::Value;

use crate::cluster::{Cluster, Profile, flights, output, split_lines};

const COMPACTED: [&str; 7] = [
    "--compact",
    "--tombstone-retention",
    "1s",
    "--set",
    "segment.ms=1000",
    "--set",
    "min.cleanable.dirty.ratio=0",
];

/// Key, value and offset of each record that a node returns.
type Records = Vec<(String, Option<String>, u64)>;

fn records(profile: &Profile, node: &str) -> Records {
    let arguments = ["consume", "carriers", "--until-end", "--json", "--node", node];
    let printed = output(&mut profile.command(&arguments)).stdout;
    let lines = printed.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let record = |line: &[u8]| {
        let record: Value = serde_json::from_slice(line).unwrap();
        let text = |name: &str| record[name].as_str().map(str::to_owned);
        (text("key").unwrap(), text("value"), record["offset"].as_u64().unwrap())
    };
    lines.map(record).collect()
}

/// The records without those of the keys that only end segments.
fn without_marks(records: Records) -> Records {
    records.into_iter().filter(|(key, ..)| key != "mark").collect()
}

/// The last record of each carrier, in their order.
fn last_flights(lines: &[u8]) -> Records {
    let lines = str::from_utf8(lines).unwrap().lines().map(str::to_owned).collect::<Vec<_>>();
    let key = |line: &str| line.split(',').nth(9).unwrap().to_owned();
    let is_last = |at: usize| !lines[at + 1..].iter().any(|later| key(later) == key(&lines[at]));
    let last = (0..).zip(0..lines.len()).filter(|(_, at)| is_last(*at));
    last.map(|(offset, at)| (key(&lines[at]), Some(lines[at].clone()), offset)).collect()
}

/// Sends a record that begins a new segment if the newest one is old.
fn mark(profile: &Profile) {
    let _ = send(profile, &["--key-column", "1"], b"mark,1\n");
}

fn send(profile: &Profile, arguments: &[&str], lines: &[u8]) -> bool {
    let mut command = profile.command(&[&["produce", "carriers"], arguments].concat());
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(lines).unwrap();
    child.wait().unwrap().success()
}

/// Waits until all nodes return exactly `expected`.
fn wait_for_records(cluster: &Cluster, nodes: &[&str], expected: &Records) {
    cluster.wait_for(&["status"], "the nodes have only the last records", |_| {
        mark(cluster);
        nodes.iter().all(|node| without_marks(records(cluster, node)) == *expected)
    });
}

/// Regression: a restored log had gaps but no goal of compaction, so native consumers stopped at the first
/// gap. And if the archived part ended with removed records, consumers repeated one request without a pause.
#[test]
fn a_compacted_channel_keeps_the_last_record_of_each_key_on_all_nodes() {
    // The removal of a tombstone takes a dozen passes. With the default of 5 s, that is as long as a test waits.
    let cluster = Cluster::configured("[checkpoint]\nseconds = 1\n[maintenance]\ninterval_ms = 500\n");
    cluster.create("carriers", &COMPACTED);
    let flights = flights();
    let nodes = ["0", "1", "2"];
    // In three parts, so that the later ones replace records in segments that were compacted before.
    let (first, rest) = split_lines(&flights, 700);
    cluster.send("carriers", first);
    wait_for_records(&cluster, &nodes, &last_flights(first));
    let offset = nodes.iter().map(|node| records(&cluster, node).last().unwrap().2 + 1).max().unwrap();
    cluster.send("carriers", rest);
    let mut expected = last_flights(&flights);
    for (_, _, at) in &mut expected {
        assert!(*at >= 700, "all carriers fly again");
        *at += offset - 700;
    }
    wait_for_records(&cluster, &nodes, &expected);

    // A deleted key disappears, and so does its tombstone.
    assert!(send(&cluster, &["--tombstones"], b"UA\n"), "{}", cluster.log(0));
    expected.retain(|(key, ..)| key != "UA");
    wait_for_records(&cluster, &nodes, &expected);
    cluster.wait_for(&["cluster", "compare", "--deep"], "equal replicas", |compared| {
        compared["equal"] == 1 && compared["verified"]["damaged"].as_array().is_some_and(Vec::is_empty)
    });

    // The archive was not there when the records were removed.
    let store = tempfile::tempdir().unwrap();
    let url = format!("file://{}", store.path().display());
    cluster.down();
    cluster.configure(&format!("[archive]\nurl = \"{url}\"\n"));
    cluster.up();
    cluster.json(&["backup"]);
    // The nodes may still compact the marks, and the archive keeps them.
    let kept = |cluster: &Cluster| without_marks(records(cluster, "0"));
    let archived = kept(&cluster);
    // Also if only the archive has the old records, whose segments often end with removed ones.
    let keep_new = ["--set", "cleanup.policy=compact,delete", "--local-retention-age", "1s"];
    cluster.json(&[&["channel", "configure", "carriers"][..], &keep_new].concat());
    let removed = "removed old records from the nodes; the archive has them";
    cluster.wait_for(&["status"], "only the archive has the records", |_| {
        (0..3).any(|node| cluster.log(node).contains(removed))
    });
    assert_eq!(kept(&cluster), archived);
    drop(cluster);
    let cluster = Cluster::start();
    let restored = cluster.json(&["restore", "--from", &url]);
    assert_eq!(kept(&cluster), archived, "{restored}");
}

/// Regression: a compaction needs two checkpoints with the sealed segments. An idle group wrote only one, so nothing
/// was compacted until the next record or restart.
#[test]
fn an_idle_channel_is_compacted() {
    let cluster = Cluster::of(1);
    cluster.create("carriers", &["--compact", "--segment-bytes", "64KiB"]);
    cluster.send("carriers", &flights());
    cluster.wait_until("the first record is gone", |_| {
        records(&cluster, "0").first().is_some_and(|first| first.2 > 0)
    });
}
