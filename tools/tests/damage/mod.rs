//! Damage in the directory of a stopped node: `segment verify` lists it exactly, the node serves
//! all other records, and `segment repair` restores the original bytes.

#![expect(clippy::disallowed_methods, reason = "a test harms real files and reads the manual")]

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::cluster::{Cluster, flights, number, output, split_lines, tidelog};

/// Runs `tidelog segment …` with `--json`. Returns the result and the exit code.
#[track_caller]
fn segment(arguments: &[&str]) -> (Value, i32) {
    let output = output(tidelog().arg("segment").args(arguments).arg("--json"));
    let answer = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    let answer = serde_json::from_str(&answer).unwrap_or_else(|error| panic!("{error}: {answer}{errors}"));
    (answer, output.status.code().unwrap())
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// All segments of a node with their bytes.
fn segments(data: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    let mut waiting = vec![data.join("logs")];
    while let Some(dir) = waiting.pop() {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                waiting.push(path);
            } else {
                let below = path.strip_prefix(data).unwrap().to_path_buf();
                found.insert(below, std::fs::read(&path).unwrap());
            }
        }
    }
    found
}

/// The directory and the files of a log, which is selected by its number of files.
fn log_with(data: &Path, wanted: impl Fn(usize) -> bool) -> (PathBuf, Vec<PathBuf>) {
    let (answer, _) = segment(&["inspect", text(data)]);
    let logs = answer.pointer("/paths/0/logs").and_then(Value::as_array).unwrap();
    let files = |log: &Value| -> Vec<PathBuf> {
        let segments = log.get("segments").and_then(Value::as_array).unwrap();
        segments.iter().map(|segment| segment.get("file").and_then(Value::as_str).unwrap().into()).collect()
    };
    let log = logs.iter().find(|log| wanted(files(log).len())).unwrap_or_else(|| panic!("{answer}"));
    (log.get("dir").and_then(Value::as_str).unwrap().into(), files(log))
}

/// The bytes and offsets of each frame of a segment.
fn frames(file: &Path) -> Vec<(Range<u64>, Range<u64>)> {
    let (answer, _) = segment(&["explain", "--frames", text(file)]);
    let parts = answer.pointer("/files/0/parts").and_then(Value::as_array).unwrap();
    let of_frames = parts.iter().filter(|part| part.get("label") == Some(&Value::from("frames")));
    of_frames
        .map(|part| {
            let content = part.get("content").and_then(Value::as_str).unwrap();
            let offsets = content.split("offsets ").nth(1).unwrap().split(',').next().unwrap();
            let (first, end) = offsets.split_once("..").unwrap();
            (number(part, "/from")..number(part, "/to"), first.parse().unwrap()..end.parse().unwrap())
        })
        .collect()
}

fn change(file: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = std::fs::read(file).unwrap();
    change(&mut bytes);
    std::fs::write(file, bytes).unwrap();
}

fn at(position: u64) -> usize {
    usize::try_from(position).unwrap()
}

/// An expected damaged range, and a part of the reason.
type ExpectedDamage = (PathBuf, Range<u64>, Option<Range<u64>>, &'static str);

/// Damages one segment each: a bit, a sector, the tail, two exchanged frames, and the segment of
/// another channel.
fn harm(files: &[PathBuf], foreign: &Path) -> Vec<ExpectedDamage> {
    let joined = |frames: &[(Range<u64>, Range<u64>)]| {
        let first = frames.first().unwrap();
        let last = frames.last().unwrap();
        (first.0.start..last.0.end, Some(first.1.start..last.1.end))
    };
    let mut expected = Vec::new();

    let all = frames(&files[0]);
    let (bytes, offsets) = all[2].clone();
    change(&files[0], |content| content[at(bytes.start) + 90] ^= 4);
    expected.push((files[0].clone(), bytes, Some(offsets), "checksum"));

    let sector = 4096..4608;
    let touched: Vec<_> = frames(&files[1])
        .into_iter()
        .filter(|(bytes, _)| bytes.start < sector.end && bytes.end > sector.start)
        .collect();
    change(&files[1], |content| content[at(sector.start)..at(sector.end)].fill(0));

    let (bytes, offsets) = joined(&touched);
    expected.push((files[1].clone(), bytes, offsets, ""));

    let all = frames(&files[2]);
    let (last, offsets) = all.last().unwrap().clone();
    change(&files[2], |content| content.truncate(at(last.start) + 100));
    expected.push((files[2].clone(), last.start..last.start + 100, Some(offsets), ""));

    let all = frames(&files[3]);
    let one = all[1].0.clone();
    let other = all[2].0.clone();
    change(&files[3], |content| {
        let swapped =
            [&content[at(other.start)..at(other.end)], &content[at(one.start)..at(one.end)]].concat();
        content[at(one.start)..at(other.end)].copy_from_slice(&swapped);
    });

    let (bytes, offsets) = joined(&all[1..=2]);
    expected.push((files[3].clone(), bytes, offsets, "belongs at byte"));

    let all = frames(&files[4]);
    std::fs::copy(foreign, &files[4]).unwrap();
    let len = std::fs::metadata(foreign).unwrap().len();
    expected.push((files[4].clone(), 0..len, joined(&all).1, "does not belong here"));
    expected
}

#[track_caller]
fn assert_named(verdict: &Value, expected: &[ExpectedDamage]) {
    let damage = verdict.get("damage").and_then(Value::as_array).unwrap();
    assert_eq!(damage.len(), expected.len(), "{verdict:#}");
    for (file, bytes, offsets, why) in expected {
        let named = damage.iter().find(|one| one.get("file").and_then(Value::as_str) == Some(text(file)));
        let named = named.unwrap_or_else(|| panic!("{} is not named: {verdict:#}", file.display()));
        assert_eq!(named.get("bytes"), Some(&Value::from(vec![bytes.start, bytes.end])), "{named}");
        let offsets = offsets.as_ref().map(|offsets| vec![offsets.start, offsets.end]);
        assert_eq!(named.get("offsets"), Some(&Value::from(offsets)), "{named}");
        assert!(named.get("why").and_then(Value::as_str).unwrap().contains(why), "{named}");
    }
}

/// A stopped cluster with one channel of many segments, and another channel.
fn stopped_cluster(input: &[u8]) -> Cluster {
    let cluster = Cluster::start();
    cluster.create("flights", &["--segment-bytes", "16KiB"]);
    let mut producer = cluster.produce("flights", "20");
    producer.feed(input);
    assert_eq!(producer.finish().1, Some(0));

    cluster.create("other", &[]);
    let file = cluster.dir().join("input");
    std::fs::write(&file, split_lines(input, 40).0).unwrap();
    cluster.json(&["produce", "other", "--file", text(&file)]);
    cluster.wait_until("equal replicas", |status| {
        let ends = |channel: usize, end: u64| {
            (0..3).all(|replica| {
                let pointer = format!("/channels/{channel}/partitions/0/replicas/{replica}/offset");
                status.pointer(&pointer).and_then(Value::as_u64) == Some(end)
            })
        };
        ends(0, 2_000) && ends(1, 40)
    });
    cluster.down();
    cluster
}

/// Regression: `cluster compare` reported equal replicas although one had damaged bytes, and did not say that
/// it compares only chains. It also failed if a node took longer than 1 s to answer.
#[test]
fn damage_is_located_skipped_and_repaired_to_the_original_bytes() {
    let input = flights();
    let cluster = stopped_cluster(&input);
    let data = cluster.dir().join("node-0/data");
    let healthy = cluster.dir().join("node-1/data");
    let before = segments(&data);
    assert_eq!(segment(&["verify", text(&data)]).1, 0);

    let (log, files) = log_with(&data, |files| files > 8);
    let (_, others) = log_with(&data, |files| files == 1);

    let expected = harm(&files, &others[0]);
    let (verdict, exit_code) = segment(&["verify", text(&data)]);
    assert_eq!(exit_code, 1);
    assert_named(&verdict, &expected);
    let (plan, exit_code) = segment(&["repair", text(&data), "--from", text(&healthy)]);
    assert_eq!(exit_code, 0, "everything can be repaired: {plan:#}");

    // A server with the damaged directory serves all other records.
    cluster.up();
    cluster.wait_until("a served channel", |status| crate::cluster::high_watermark(status) == 2_000);

    let refused =
        output(tidelog().args(["segment", "repair", "--apply", text(&data), "--from", text(&healthy)]));
    assert_eq!(refused.status.code(), Some(1), "the directory of a running node is not repaired");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("E0207"));

    let mut lost: Vec<Range<u64>> = expected.iter().filter_map(|one| one.2.clone()).collect();
    lost.sort_by_key(|lost| lost.start);
    let mut from = 0;
    for next in lost.iter().map(|lost| lost.start..lost.end).chain(std::iter::once(2_000..2_000)) {
        if from < next.start {
            let count = (next.start - from).to_string();
            let read = output(&mut cluster.command(&[
                "consume",
                "flights",
                "--node",
                "0",
                "--from",
                &from.to_string(),
                "--max",
                &count,
            ]));

            let (until, _) = split_lines(&input, at(next.start));
            let skipped = if from == 0 { 0 } else { split_lines(&input, at(from)).0.len() };
            // The command may also read ahead into the damage.
            let errors = String::from_utf8_lossy(&read.stderr);
            assert!(read.stdout == until[skipped..], "offsets {from}..{}: {errors}", next.start);
        }
        from = next.end;
    }

    cluster.down();
    let (done, exit_code) = segment(&["repair", "--apply", text(&data), "--from", text(&healthy)]);
    assert_eq!(exit_code, 0, "{done:#}");
    assert!(segments(&data) == before, "the original bytes: {done:#}");
    assert_eq!(segment(&["verify", text(&data)]).1, 0);

    let (again, exit_code) = segment(&["repair", "--apply", text(&data), "--from", text(&healthy)]);
    assert_eq!(
        (again.get("steps"), exit_code),
        (Some(&Value::Array(Vec::new())), 0),
        "a second repair has nothing to do"
    );

    run_all_commands_of_the_page(cluster.dir(), &log);
    a_copy_without_checkpoints_is_not_reported_as_intact(cluster.dir(), &log);
    // Nodes repair damage with the next checkpoint.
    cluster.configure("[checkpoint]\nseconds = 1");
    cluster.up();
    assert!(cluster.consume_from(0) == input);
    a_deep_comparison_finds_damage_despite_equal_chains(&cluster, &input);
}

fn a_copy_without_checkpoints_is_not_reported_as_intact(dir: &Path, log: &Path) {
    let copy = dir.join("copy");
    std::fs::create_dir(&copy).unwrap();
    for file in std::fs::read_dir(log).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), copy.join(file.file_name())).unwrap();
    }

    let (verdict, exit_code) = segment(&["verify", text(&copy)]);
    assert_eq!((verdict.pointer("/damage/0"), exit_code), (None, 3), "{verdict:#}");
    assert_eq!(verdict.pointer("/not_judged/0/path"), Some(&Value::from(text(&copy))), "{verdict:#}");
}

/// Runs every command of the page about checking and repairing, on an intact directory.
fn run_all_commands_of_the_page(dir: &Path, log: &Path) {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operations/check-and-repair.md");
    let page = std::fs::read_to_string(page).unwrap();
    let commands: Vec<&str> = page.lines().filter(|line| line.starts_with("tidelog segment ")).collect();
    assert_eq!(commands.len(), 7, "{commands:?}");
    for line in commands {
        let real = |word: &str| match (word.strip_prefix("D/node-0/data/logs/2/0"), word.strip_prefix("D/")) {
            (Some(file), _) => format!("{}{file}", log.display()),
            (None, Some(below)) => format!("{}/{below}", dir.display()),
            (None, None) => word.to_owned(),
        };
        let output = output(tidelog().args(line.split_whitespace().skip(1).map(real)));
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        assert!(!output.stdout.is_empty(), "{line}");
    }
}

/// A path that does not exist had the same exit code as damage.
#[test]
fn wrong_usage_of_segment_commands_has_its_own_exit_code() {
    let dir = tempfile::tempdir().unwrap();
    let empty = text(dir.path());
    for (exit_code, arguments) in [
        (2, &["verify", empty][..]),
        (2, &["explain", empty]),
        (2, &["repair", "--apply", empty]),
        (2, &["verify"]),
        (2, &["verify", "/nowhere/at/all"]),
        (2, &["explain", "/nowhere/at/all.seg"]),
        (2, &["repair", "/nowhere/at/all"]),
        (2, &["repair", "--apply", "/nowhere/at/all"]),
    ] {
        let output = output(tidelog().arg("segment").args(arguments));
        assert_eq!(output.status.code(), Some(exit_code), "{arguments:?}");
    }
}

/// Any file was explained as a torn tail, with exit code 0.
#[test]
fn a_file_that_is_no_segment_is_not_explained_as_a_sound_one() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("notes.txt");
    for lines in [0, 1, 1_000] {
        std::fs::write(&file, "no segment\n".repeat(lines)).unwrap();
        let explained = output(tidelog().args(["segment", "explain", text(&file)]));
        assert!(!explained.status.success(), "{explained:?}");
    }
}

/// Two copies without a comparable frame had the exit code of equal copies.
#[test]
fn copies_without_a_comparable_frame_are_not_equal() {
    let dir = tempfile::tempdir().unwrap();
    let one = dir.path().join("one.seg");
    let other = dir.path().join("other.seg");
    std::fs::write(&one, golden_segment()).unwrap();
    std::fs::write(&other, golden_segment()).unwrap();
    assert_eq!(segment(&["compare", text(&one), text(&other)]).1, 0);

    change(&other, |bytes| bytes[80..].fill(0));
    let compared = output(tidelog().args(["segment", "compare", text(&one), text(&other)]));
    assert_eq!(compared.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&compared.stderr).contains("E3228"), "{compared:?}");
}

/// A single segment with a bad header was dumped as empty, with exit code 0. With `--json`, damage
/// was printed as text.
#[test]
fn a_dump_as_json_reports_damage_as_json() {
    let dir = tempfile::tempdir().unwrap();
    let copy = dir.path().join("copy.seg");
    std::fs::write(&copy, golden_segment()).unwrap();
    change(&copy, |bytes| bytes[33] ^= 1);

    let dumped = output(tidelog().args(["segment", "dump", "--json", text(&copy)]));
    assert_eq!(dumped.status.code(), Some(1));
    assert!(!dumped.stdout.is_empty());
    let errors = String::from_utf8_lossy(&dumped.stderr);
    let told = errors.lines().find_map(|line| serde_json::from_str::<Value>(line).ok());
    let bytes = told.as_ref().and_then(|told| told.pointer("/damaged/bytes"));
    assert_eq!(bytes, Some(&Value::from(vec![0, 80])), "{errors}");
}

fn golden_segment() -> Vec<u8> {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../engine/log/testdata/format-1/sealed-segment.bin");
    std::fs::read(path).unwrap()
}

/// `cluster compare` reported replicas as equal although their bytes were damaged, because it
/// compares only chains.
fn a_deep_comparison_finds_damage_despite_equal_chains(cluster: &Cluster, input: &[u8]) {
    const DAMAGED: u64 = 1;
    let sound = cluster.json(&["cluster", "compare", "--deep", "--rate", "1GiB"]);
    assert_eq!((number(&sound, "/equal"), number(&sound, "/verified/replicas")), (2, 6), "{sound}");

    let (_, files) = log_with(&cluster.dir().join(format!("node-{DAMAGED}/data")), |files| files > 8);
    for file in &files[..4] {
        harm_in_use(file, 8_000);
    }

    let compared = output(&mut cluster.command(&["cluster", "compare"]));
    let said = String::from_utf8_lossy(&compared.stdout);
    assert!(compared.status.success() && said.contains("compared only chains"), "{said}");

    let found = output(cluster.command(&["cluster", "compare", "--deep"]).arg("--json"));
    let errors = String::from_utf8_lossy(&found.stderr);
    assert_eq!(found.status.code(), Some(1), "{errors}");
    assert!(errors.contains("E3250"), "{errors}");

    let answer: Value = serde_json::from_slice(&found.stdout).unwrap();
    assert_eq!(number(&answer, "/verified/damaged/0/node"), DAMAGED, "{answer}");
    cluster.wait_for(&["cluster", "compare", "--deep"], "whole replicas", |answer| {
        let damaged = answer.pointer("/verified/damaged").and_then(Value::as_array);
        damaged.is_some_and(Vec::is_empty) && number(answer, "/equal") == 2
    });
    assert!(cluster.consume_from(DAMAGED) == input);
}

/// Changes a byte in a file that a node has open.
fn harm_in_use(file: &Path, at: u64) {
    use std::os::unix::fs::FileExt as _;
    let open = std::fs::OpenOptions::new().write(true).open(file).unwrap();
    open.write_all_at(&[0xff], at).unwrap();
}
