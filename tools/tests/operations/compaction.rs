//! docs/operations/compaction.md: all nodes keep the last record of each key, deleted keys disappear, and an
//! archive restores a compacted channel.

use serde_json::Value;

use super::backups::objects;
use crate::cluster::{Cluster, Profile, eventually, flights, number, output, split_lines};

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

/// Repeats the command until it succeeds.
fn records(profile: &Profile, node: &str) -> Records {
    let arguments = ["consume", "carriers", "--until-end", "--json", "--node", node];
    let printed = eventually("the node returns its records", || {
        let consumed = output(&mut profile.command(&arguments));
        if consumed.status.success() {
            return Ok(consumed.stdout);
        }
        Err(format!("{}{}", String::from_utf8_lossy(&consumed.stderr), profile.logs()))
    });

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

/// The base offsets of the segment files on node 0.
fn segments(cluster: &Cluster) -> Vec<u64> {
    let logs = cluster.dir().join("node-0/data/logs");
    let files = if logs.exists() { objects(&logs, ".seg") } else { Vec::new() };
    files.iter().filter_map(|path| path.file_stem()?.to_str()?.parse().ok()).collect()
}

/// Sends marks until one is in a later segment than all other records. The newest segment is never compacted.
fn begin_segment(cluster: &Cluster) {
    let mark = || number(&cluster.send("carriers", b"a mark,,,,,,,,,mark\n"), "/first_offset");
    let first = mark();
    eventually("a mark begins a segment", || {
        let marks = first..=mark();
        segments(cluster).iter().any(|base| marks.contains(base))
    });
}

/// Lets the nodes compact all records so far, and waits until each returns exactly `expected`.
fn wait_for_records(cluster: &Cluster, nodes: &[&str], expected: &Records) {
    begin_segment(cluster);
    eventually("the nodes have only the last records", || {
        nodes.iter().all(|node| without_marks(records(cluster, node)) == *expected)
    });
}

/// Waits until node 0 has deleted all segments up to the offset `last`.
fn wait_for_removal(cluster: &Cluster, last: u64) {
    eventually("only the archive has the records", || {
        // A replica that has lagged needs new entries for the checkpoints that release the files.
        cluster.printed(&["cursor", "set", "carriers", "reader", "0"]);
        segments(cluster).iter().all(|base| *base > last)
    });
}

/// Regression: a restored log had gaps but no goal of compaction, so native consumers stopped at the first
/// gap. And if the archived part ended with removed records, consumers repeated one request without a pause.
#[test]
fn a_compacted_channel_keeps_the_last_record_of_each_key_on_all_nodes() {
    // The removal of a tombstone takes a dozen passes. With the default of 5 s, that is as long as a test waits.
    let cluster = Cluster::configured(3, "[checkpoint]\nseconds = 1\n[maintenance]\ninterval_ms = 500\n");
    cluster.create("carriers", &COMPACTED);

    let flights = flights();
    let nodes = ["0", "1", "2"];
    // In three parts, so that the later ones replace records in segments that were compacted before.
    let (first, rest) = split_lines(&flights, 700);
    cluster.send("carriers", first);
    wait_for_records(&cluster, &nodes, &last_flights(first));

    let offset = number(&cluster.send("carriers", rest), "/first_offset");
    let mut expected = last_flights(&flights);
    for (_, _, at) in &mut expected {
        assert!(*at >= 700, "all carriers fly again");
        *at += offset - 700;
    }
    wait_for_records(&cluster, &nodes, &expected);

    // A deleted key disappears, and so does its tombstone.
    cluster.send_with(&["carriers", "--tombstones"], b"UA\n");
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
    assert_eq!(archived, expected);

    // Also if only the archive has the old records, whose segments often end with removed ones.
    let keep_new = ["--set", "cleanup.policy=compact,delete", "--local-retention-age", "1s"];
    cluster.configure_channel("carriers", &keep_new);
    wait_for_removal(&cluster, archived.last().unwrap().2);
    assert_eq!(kept(&cluster), archived);

    drop(cluster);
    let cluster = Cluster::start();
    let restored = cluster.json(&["restore", "--from", &url]);
    // Node 0 may be behind the leader.
    eventually("node 0 has the last record", || kept(&cluster).last() == archived.last());
    assert_eq!(kept(&cluster), archived, "{restored}");
}

/// Regression: a compaction needs two checkpoints with the sealed segments. An idle group wrote only one, so nothing
/// was compacted until the next record or restart.
#[test]
fn an_idle_channel_is_compacted() {
    let cluster = Cluster::of(1);
    cluster.create("carriers", &["--compact", "--segment-bytes", "64KiB"]);
    cluster.send("carriers", &flights());
    let first = ["consume", "carriers", "--max", "1", "--node", "0"];
    cluster.wait_for(&first, "the first record is gone", |first| first["offset"].as_u64() > Some(0));
}

/// Regression: the output of a node had only the id of the log, such as `log=2/0`. An operator had to look the channel up.
#[test]
fn the_output_of_a_node_names_the_channel_that_it_has_compacted() {
    let cluster = Cluster::configured(1, "[checkpoint]\nseconds = 1\n[maintenance]\ninterval_ms = 500\n");
    cluster.create("carriers", &COMPACTED);
    cluster.send("carriers", &flights());
    begin_segment(&cluster);

    let line = eventually("the node compacts the channel", || {
        cluster.log(0).lines().find(|line| line.contains("compacted a log")).map(str::to_owned)
    });
    assert!(line.contains(r#"channel="carriers""#), "{line}");
}
