//! Imports of logs into a channel, with a comparison of source and channel.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::process::Signal;
use serde_json::Value;
use tidelog_engine::directory::{NewIdentity, Options};
use tidelog_engine::embedded::{Engine, LogConfig};
use tidelog_engine::storage::Storage;
use tidelog_engine::storage::os::OsStorage;
use tidelog_wire::batch::{Batch, Codec, ProducerStamp};
use tidelog_wire::ids::{
    ClusterId, Generation, Incarnation, LogId, NodeId, Offset, Partition, ProducerId, TimestampMs,
};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

use crate::cluster::{Cluster, flights, number, output, replicas_agree, split_lines, tidelog};

const NOW: TimestampMs = TimestampMs(1_700_000_000_000);

fn batch(values: &[&[u8]], producer: Option<ProducerStamp>) -> Batch {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    for value in values {
        assert_eq!(builder.push(NOW, None, Some(value), &[]), Ok(PushOutcome::Taken));
    }
    builder.build(producer).unwrap()
}

/// Creates an embedded log in `dir`, trimmed to `start`. It has `batches` batches of three records
/// by one idempotent producer. A segment has more than 400 batches.
pub(super) fn embedded(dir: &Path, batches: u64, start: u64) {
    let storage: Arc<dyn Storage> = Arc::new(OsStorage);
    let new = NewIdentity { cluster: ClusterId(1), node: NodeId(0), incarnation: Incarnation(1) };
    let engine = Engine::open_or_format(storage, dir, new, Options::new(NOW)).unwrap();
    let log = LogId { generation: Generation(1), partition: Partition(0) };
    let (log, _) =
        engine.open_log(log, LogConfig { segment_bytes: 1 << 16, ..LogConfig::default() }).unwrap();

    for number in 0..batches {
        let text = number.to_string();
        let first_sequence = i32::try_from(number * 3).unwrap();
        let producer = ProducerStamp { id: ProducerId(1), epoch: 0, first_sequence };
        log.append(&batch(&[text.as_bytes(), b"two", b"three"], Some(producer)), NOW).unwrap();
        if number % 50 == 0 {
            log.sync().unwrap();
        }
    }

    log.sync().unwrap();
    log.trim(Offset(start)).unwrap();
}

/// The log of an embedded engine becomes a channel with the same chain. A repeated import appends
/// nothing. An import of another log is refused.
#[test]
fn an_embedded_log_becomes_a_channel_with_the_same_chain() {
    let cluster = Cluster::start();
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let other = dir.path().join("other");
    std::fs::create_dir(&data).unwrap();
    std::fs::create_dir(&other).unwrap();
    embedded(&data, 100, 0);
    embedded(&other, 101, 0);

    let import = ["import", "embedded", "--data-dir", data.to_str().unwrap()];
    let first = cluster.json(&import);
    let chain = "/partitions/0/chain";
    let state = |imported: &Value| {
        [0, 1]
            .map(|at| number(imported, &format!("/partitions/0/offsets/{at}")))
            .map(|offset| (offset, number(imported, "/partitions/0/resumed_at")))
    };

    assert_eq!(state(&first), [(0, 0), (300, 0)], "{first}");
    let compared = first.pointer("/partitions/0/compared").and_then(Value::as_array);
    assert_eq!(compared.map(Vec::len), Some(3), "{first}");

    let again = cluster.json(&import);
    assert_eq!(state(&again), [(0, 300), (300, 300)], "{again}");
    assert_eq!(first.pointer(chain), again.pointer(chain));

    // The longer log begins with the same batches, so the import continues after them.
    let longer = cluster.json(&["import", "embedded", "--data-dir", other.to_str().unwrap()]);
    assert_eq!(state(&longer), [(0, 300), (303, 300)], "{longer}");
    let shorter = cluster.refused(1, &import);
    assert!(shorter.contains("E3230"), "the channel has more records than the source: {shorter}");
}

/// Every cluster assigns producer ids from 1. A log was imported with the ids of its producers. The
/// first producer of the new cluster wrote a record there. The node took it for a repetition and
/// acknowledged it without appending it.
#[test]
fn a_producer_after_an_import_is_not_taken_for_one_of_the_source() {
    let cluster = Cluster::of(1);
    let dir = tempfile::tempdir().unwrap();
    embedded(dir.path(), 1, 0);
    cluster.json(&["import", "copy", "--data-dir", dir.path().to_str().unwrap()]);
    let new = dir.path().join("new");
    std::fs::write(&new, "four\nfive\nsix\n").unwrap();
    cluster.json(&["produce", "copy", "--file", new.to_str().unwrap()]);
    let all = cluster.consume(&["copy", "--until-end"]);
    assert_eq!(String::from_utf8_lossy(&all), "0\ntwo\nthree\nfour\nfive\nsix\n");
}

/// Records of a trimmed log got new offsets. With their old cursors, consumers silently skipped records.
#[test]
fn an_import_of_a_trimmed_log_keeps_offsets_even_under_the_name_of_a_deleted_channel() {
    let cluster = Cluster::of(1);
    let dir = tempfile::tempdir().unwrap();
    embedded(dir.path(), 600, 1_501);

    let import = ["import", "trimmed", "--data-dir", dir.path().to_str().unwrap()];
    cluster.create("trimmed", &[]);
    let refused = cluster.refused(1, &import);
    assert!(refused.contains("E3230") && refused.contains("delete the channel"), "{refused}");
    cluster.delete("trimmed");

    let imported = cluster.json(&import);
    let offsets = serde_json::json!([1_501, 1_800]);
    assert_eq!(imported.pointer("/partitions/0/offsets"), Some(&offsets), "{imported}");
    // Batch 550 started at offset 1650.
    let read = cluster.consume(&["trimmed", "--from", "1650", "--until-end"]);
    assert!(read.starts_with(b"550\n"), "{}", String::from_utf8_lossy(&read));
}

/// Three nodes. Their checkpoints have the first of four records, and their raft logs refer to the others.
fn with_three_records_after_the_checkpoint() -> Cluster {
    let cluster = Cluster::configured(3, "[checkpoint]\nseconds = 3600\n");
    cluster.create("flights", &[]);
    cluster.send_with(&["flights"], b"record one\n");
    cluster.wait_until("all replicas have it", |status| replicas_agree(status, 1));
    cluster.down();
    cluster.configure("[raft]\nwrite_ahead_bytes = 1\n");
    cluster.up();
    for line in ["record two\n", "record three\n", "record four\n"] {
        cluster.send_with(&["flights"], line.as_bytes());
    }

    cluster.wait_until("all replicas have them", |status| replicas_agree(status, 4));
    cluster
}

/// The same nodes after they were killed, and the data directories of two.
fn killed_with_three_records_after_the_checkpoint() -> (Cluster, [String; 2]) {
    let cluster = with_three_records_after_the_checkpoint();
    (0..3).for_each(|node| cluster.kill(node));
    let dirs = [0, 1].map(|node| format!("{}/node-{node}/data", cluster.text()));
    (cluster, dirs)
}

/// Flips a bit in the third record of such a node. Returns the segment, and its bytes before and after.
fn damage_third_record(data: &str) -> (String, Vec<u8>, Vec<u8>) {
    let inspected = output(tidelog().args(["segment", "inspect", data, "--json"]));
    let inspected: Value = serde_json::from_slice(&inspected.stdout).unwrap();
    let file = inspected.pointer("/paths/0/logs/0/segments/0/file").and_then(Value::as_str).unwrap();
    let intact = std::fs::read(file).unwrap();
    let mut damaged = intact.clone();
    damaged[intact.windows(5).position(|bytes| bytes == b"three").unwrap()] ^= 1;
    std::fs::write(file, &damaged).unwrap();
    (file.to_owned(), intact, damaged)
}

/// Regression: the import took the damaged frame for a torn tail, and left out all later records without a word.
#[test]
fn an_import_stops_at_damage_after_the_checkpoint_or_lists_it_and_takes_the_rest() {
    let (_old, [data, _]) = killed_with_three_records_after_the_checkpoint();
    let new = Cluster::of(1);
    damage_third_record(&data);
    let import = ["import", "flights", "--data-dir", &data, "--unproven", "take"];
    let refused = new.refused(1, &import);
    assert!(refused.contains("is damaged"), "{refused}");

    new.delete("flights");
    let imported = new.json(&[&import[..], &["--skip-damaged"]].concat());
    assert_eq!(imported["skipped"][0]["offsets"], Value::from([2, 3]), "{imported}");
    assert_eq!(imported["partitions"][0]["unproven"], Value::from([1, 4]), "{imported}");
}

/// Regression: the doctor looked for the batches of references in a copy without segments. So it reported a loss after
/// each crash, and called a damaged batch a torn tail.
#[test]
fn verification_and_the_doctor_tell_a_killed_node_from_one_with_a_damaged_batch() {
    let (_cluster, [data, _]) = killed_with_three_records_after_the_checkpoint();
    let judge = || {
        let verified = output(tidelog().args(["segment", "verify", &data]));
        let examined = output(tidelog().args(["doctor", "--json", "--data-dir", &data]));
        let report = String::from_utf8(examined.stdout).unwrap();
        assert!(report.contains("segments") && !report.contains("no damage"), "{report}");
        (verified.status.code(), report.contains("lost_state"))
    };

    assert_eq!(judge(), (Some(0), false));
    damage_third_record(&data);
    assert_eq!(judge(), (Some(3), true));
}

/// Such frames may have been written ahead, and never committed.
#[test]
fn records_after_the_checkpoint_of_a_killed_node_are_imported_only_after_a_choice() {
    let (_old, [data, _]) = killed_with_three_records_after_the_checkpoint();
    let new = Cluster::of(1);
    let refused = new.refused(1, &["import", "flights", "--data-dir", &data]);
    assert!(refused.contains("from offset 1 on") && refused.contains("--unproven"), "{refused}");

    let import = |choice| new.json(&["import", "flights", "--data-dir", &data, "--unproven", choice]);
    let omitted = import("omit");
    new.delete("flights");

    let taken = import("take");
    let tail = Value::from([1, 4]);
    assert_eq!(
        (&omitted["skipped"][0]["offsets"], &omitted["partitions"][0]["offsets"][1]),
        (&tail, &tail[1])
    );
    assert_eq!((&taken["partitions"][0]["unproven"], &taken["skipped"][0]), (&tail, &Value::Null));
    assert_eq!(new.consume_from(0), b"record one\nrecord two\nrecord three\nrecord four\n");
}

/// Regression: after a power cut, only the raft log had the last record. The import left it out without a word.
#[test]
fn an_import_refuses_a_node_whose_raft_log_has_more_than_its_segments() {
    let old = Cluster::of(1);
    let new = Cluster::of(1);
    old.create("flights", &[]);
    old.send_with(&["flights"], b"one\n");
    old.down();

    let data = old.dir().join("node-0/data");
    let path = segment(&data.join("logs"));
    let synced = std::fs::read(&path).unwrap();
    old.configure("[checkpoint]\nseconds = 3600\n");
    old.up();
    old.send_with(&["flights"], b"two\n");
    old.kill(0);
    std::fs::write(&path, synced).unwrap();
    let import = ["import", "flights", "--data-dir", data.to_str().unwrap()];

    let refused = new.refused(1, &import);
    assert!(refused.contains("only the raft log") && refused.contains("stop it cleanly"), "{refused}");
    let partial = new.json(&[&import[..], &["--skip-damaged"]].concat());
    assert!(partial["skipped"].to_string().contains("only the raft log"), "{partial}");

    old.down();
    old.up();
    assert_eq!(old.consume(&["flights", "--until-end"]), b"one\ntwo\n");
    old.down();
    let whole = new.json(&import);
    assert_eq!((&whole["skipped"][0], &whole["warnings"][0]), (&Value::Null, &Value::Null));
    assert_eq!(new.consume_from(0), b"one\ntwo\n");

    std::fs::remove_dir_all(data.join("raft")).unwrap();
    let unknown = new.json(&import);
    assert!(unknown["warnings"].to_string().contains("raft log cannot be read"), "{unknown}");
}

/// Regression: no checkpoint had the channel, and a power cut had emptied its last partition. The import made a channel
/// without that one.
#[test]
fn an_import_refuses_a_channel_with_a_partition_that_only_the_raft_log_has() {
    let old = Cluster::of(1);
    let new = Cluster::of(1);
    old.down();
    old.configure("[checkpoint]\nseconds = 3600\n");
    old.up();
    old.create("flights", &["--partitions", "2"]);
    for partition in ["0", "1"] {
        old.send_with(&["flights", "--partition", partition], b"one\n");
    }

    old.kill(0);
    let data = old.dir().join("node-0/data");
    std::fs::write(segment(&data.join("logs/1/1")), b"").unwrap();

    let refused =
        new.refused(1, &["import", "flights", "--data-dir", data.to_str().unwrap(), "--unproven", "take"]);

    assert!(refused.contains("partition 1 of channel generation 1"), "{refused}");
}

/// Regression: the import read only the node with the newest checkpoint, and left out later records without a word.
#[test]
fn an_import_finds_records_that_only_nodes_with_older_checkpoints_have() {
    let old = with_three_records_after_the_checkpoint();
    let new = Cluster::of(1);
    old.end_with(0, Signal::TERM);
    old.send_with(&["flights"], b"record five\n");
    (1..3).for_each(|node| old.kill(node));

    let dirs = [0, 1, 2].map(|node| format!("{}/node-{node}/data", old.text()));
    let mut import = vec!["import", "flights"];
    import.extend(dirs.iter().flat_map(|dir| ["--data-dir", dir.as_str()]));
    let refused = new.refused(1, &import);
    assert!(refused.contains("--unproven take"), "{refused}");

    import.extend(["--unproven", "take"]);
    new.json(&import);
    assert!(new.consume_from(0).ends_with(b"record four\nrecord five\n"));

    // Regression: a longer copy replaced the whole log, so its damage cost records that the first node has.
    new.delete("flights");
    for dir in &dirs[1..] {
        damage_third_record(dir);
    }

    import.push("--skip-damaged");
    assert_eq!(new.json(&import)["skipped"][0], Value::Null);
    assert!(new.consume_from(0).ends_with(b"record three\nrecord four\nrecord five\n"));
}

/// Regression: copies without unproven records, like those of release 0.1.0, were not compared. The newer checkpoint won.
#[test]
fn a_copy_without_unproven_records_is_continued_by_a_longer_one_that_shares_its_last_batch() {
    let cluster = Cluster::of(1);
    let short = tempfile::tempdir().unwrap();
    let long = tempfile::tempdir().unwrap();
    embedded(short.path(), 100, 3);
    embedded(long.path(), 200, 0);

    // Only the short copy keeps a checkpoint.
    for path in long.path().read_dir().unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() && !path.ends_with("logs") && !path.ends_with("identity") {
            std::fs::remove_dir_all(path).unwrap();
        }
    }

    let dirs = [&short, &long].map(|dir| dir.path().to_str().unwrap());
    let import = ["import", "continued", "--data-dir", dirs[0], "--data-dir", dirs[1]];
    for choice in [&[][..], &["--unproven", "omit"]] {
        let imported = cluster.json(&[&import[..], choice].concat());
        assert_eq!(number(&imported, "/partitions/0/offsets/1"), 600, "{imported}");
    }

    let path = segment(&long.path().join("logs"));
    let mut bytes = std::fs::read(&path).unwrap();
    let (shared, _) = bytes.windows(5).enumerate().filter(|(_, word)| *word == b"three").nth(99).unwrap();
    bytes[shared] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let refused = cluster.refused(1, &import);
    assert!(refused.contains("no intact batch proves"), "{refused}");
}

/// The raft log may only refer to the frames behind the damaged one.
#[test]
fn offline_tools_mark_records_after_the_checkpoint_and_cut_none_of_them() {
    let (_cluster, [data, other]) = killed_with_three_records_after_the_checkpoint();
    let segment = |arguments: &[&str]| {
        let done = output(tidelog().arg("segment").args(arguments));
        (String::from_utf8(done.stdout).unwrap(), done.status.success())
    };
    let marked: Vec<_> = segment(&["dump", &data]).0.lines().map(|line| line.contains("unproven")).collect();
    assert_eq!(marked, [false, true, true, true]);
    assert!(segment(&["compare", &data, &other]).0.contains("offsets 1..4 is not proven"));

    let (file, intact, damaged) = damage_third_record(&data);
    let file = file.as_str();
    assert!(!segment(&["repair", &data, "--apply"]).1 && std::fs::read(file).unwrap() == damaged);
    let (repaired, is_whole) = segment(&["repair", &data, "--from", &other, "--apply"]);
    assert!(is_whole && repaired.contains("their commit is not proven"), "{repaired}");
    assert_eq!(std::fs::read(file).unwrap(), intact);
}

/// A channel lost its settings and its cursors, and each partition needed its own command.
#[test]
fn a_channel_of_a_node_is_imported_with_all_that_belongs_to_it() {
    let old = Cluster::of(1);
    old.create("flights", &["--partitions", "2", "--retention-age", "9d"]);
    old.send("flights", &flights());
    old.json(&["cursor", "set", "flights", "billing", "70"]);
    old.down();

    let data = old.dir().join("node-0/data");
    let new = Cluster::of(1);
    let import = ["import", "flights", "--data-dir", data.to_str().unwrap()];
    let imported = new.json(&import);
    let ends = [0, 1].map(|at| number(&imported, &format!("/partitions/{at}/offsets/1")));
    assert_eq!((ends.iter().sum(), ends.contains(&0)), (2_000, false), "{imported}");
    assert_eq!(number(&new.json(&["cursor", "get", "flights", "billing"]), "/offset"), 70);

    let settings = output(&mut new.command(&["channel", "describe", "flights"]));
    let settings = String::from_utf8_lossy(&settings.stdout).into_owned();
    assert!(settings.contains("9 days"), "{settings}");
    // Another node had the second partition.
    std::fs::rename(data.join("logs"), data.join("other")).unwrap();

    let logs = data.join("other").read_dir().unwrap().next().unwrap().unwrap().path();
    let kept = data.join("logs").join(logs.file_name().unwrap());
    std::fs::create_dir_all(&kept).unwrap();
    std::fs::rename(logs.join("0"), kept.join("0")).unwrap();
    new.delete("flights");

    let refused = new.refused(1, &import);
    assert!(refused.contains("E3231") && refused.contains("other nodes"), "{refused}");
    let partial = new.json(&[&import[..], &["--skip-damaged"]].concat());
    let lost = serde_json::json!([0, ends[1]]);
    assert_eq!(partial.pointer("/skipped/0/offsets"), Some(&lost), "{partial}");
    assert_eq!(number(&partial, "/partitions/1/offsets/1"), ends[1], "lost offsets stay free: {partial}");

    // The other node is found. The incomplete copy must not pass for a whole one.
    let other = data.join("other");
    let both = [&import[..], &["--data-dir", other.to_str().unwrap(), "--unproven", "take"]].concat();
    let refused = new.refused(1, &both);
    assert!(refused.contains("E3230"), "{refused}");

    new.delete("flights");
    let whole = new.json(&both);
    assert_eq!(whole.pointer("/skipped").and_then(Value::as_array).map(Vec::len), Some(0), "{whole}");
    let read = new.consume(&["flights", "--until-end"]);
    assert_eq!(read.iter().filter(|byte| **byte == b'\n').count(), 2_000);
}

/// The only segment file in `dir`.
pub(super) fn segment(dir: &Path) -> PathBuf {
    let found = |entry: std::io::Result<std::fs::DirEntry>| {
        let path = entry.unwrap().path();
        if path.is_dir() {
            Some(segment(&path))
        } else {
            path.extension().is_some_and(|end| end == "seg").then_some(path)
        }
    };
    std::fs::read_dir(dir).unwrap().find_map(found).unwrap()
}

/// A log with one damaged batch and without another copy could not be imported, not even its intact
/// records.
#[test]
fn an_import_skips_and_reports_damage_that_no_copy_can_repair() {
    let cluster = Cluster::of(1);
    let dir = tempfile::tempdir().unwrap();
    embedded(dir.path(), 100, 0);

    let path = segment(&dir.path().join("logs"));
    let mut bytes = std::fs::read(&path).unwrap();
    let third = bytes.windows(3).position(|three| three == b"two").unwrap();
    bytes[third] ^= 1;
    std::fs::write(&path, bytes).unwrap();

    let import = ["import", "damaged", "--data-dir", dir.path().to_str().unwrap()];
    let refused = cluster.refused(1, &import);
    assert!(refused.contains("E3231") && refused.contains("--skip-damaged"), "{refused}");

    let skipping = [&import[..], &["--skip-damaged"]].concat();
    let imported = cluster.json(&skipping);
    let offsets = serde_json::json!([0, 300]);
    assert_eq!(imported.pointer("/partitions/0/offsets"), Some(&offsets), "{imported}");
    assert_eq!(imported.pointer("/skipped/0/offsets"), Some(&serde_json::json!([0, 3])), "{imported}");

    let read = cluster.consume(&["damaged", "--until-end"]);
    assert!(read.starts_with(b"1\ntwo\n"), "{}", String::from_utf8_lossy(&read));
    let again = output(&mut cluster.command(&skipping));
    let text = String::from_utf8_lossy(&again.stdout).into_owned();
    assert!(text.contains("skipped: partition 0 of channel generation 1 (logs/1/0), offsets 0..3"), "{text}");
}

/// An import of a stream continues after an interruption. It is refused if the channel has other
/// records.
#[test]
fn a_stream_is_imported_resumed_and_compared() {
    let cluster = Cluster::of(1);
    let dir = tempfile::tempdir().unwrap();
    let all = flights();
    let (part, _) = split_lines(&all, 700);
    let file = |name: &str, text: &[u8]| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let part = file("part", part);
    let whole = file("whole", &all);
    let wrong = file("wrong", &all.to_ascii_lowercase());

    cluster.create("stream", &[]);
    let begun = cluster.json(&["import", "stream", "--file", &part]);
    assert_eq!((number(&begun, "/appended"), number(&begun, "/records")), (700, 700), "{begun}");
    let done = cluster.json(&["import", "stream", "--file", &whole]);
    assert_eq!((number(&done, "/resumed_at"), number(&done, "/appended")), (700, 1300), "{done}");
    let refused = cluster.refused(1, &["import", "stream", "--file", &wrong]);
    assert!(refused.contains("E3230"), "{refused}");
}

/// Regression: after a trim into a batch, a repeated import waited for 60 s, and then blamed replicas that were complete.
#[test]
fn an_import_of_lines_into_a_trimmed_partition_says_that_it_cannot_compare() {
    let cluster = Cluster::of(1);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lines");
    std::fs::write(&file, "line\n".repeat(10)).unwrap();

    let import = ["import", "shortened", "--file", file.to_str().unwrap()];
    cluster.create("shortened", &[]);
    cluster.json(&import);
    for to in ["3", "10"] {
        cluster.json(&["channel", "trim", "shortened", "--partition", "0", "--to", to]);
        let refused = cluster.refused(1, &import);
        assert!(refused.contains("E3230") && refused.contains(&format!("before offset {to} ")), "{refused}");
    }
}
