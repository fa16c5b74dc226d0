//! The formats of `produce`.

use std::io::Write as _;
use std::process::Stdio;

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use serde_json::{Value, json};

use crate::cluster::Cluster;

/// All records of a channel, by partition and offset.
fn records(cluster: &Cluster, channel: &str) -> Vec<Value> {
    let lines = String::from_utf8(cluster.consume(&[channel, "--json"])).unwrap();
    let mut all: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    all.sort_by_key(|record| record["partition"].as_u64());
    all
}

#[test]
fn the_json_of_consume_makes_an_exact_copy() {
    let cluster = Cluster::of(1);
    let headers = json!([
        { "key": "z", "value": null }, { "key": "", "value": "" }, { "key": "z", "value_base64": "/w==" },
    ]);
    let originals = [
        json!({ "partition": 0, "offset": 0, "timestamp": "2026-12-14T10:00:00.123Z", "key": null, "value": "", "headers": [] }),
        json!({ "partition": 0, "offset": 1, "timestamp": "1969-12-31T23:59:59.999Z", "key": "", "value": null, "headers": headers }),
        json!({ "partition": 1, "offset": 0, "timestamp": "9000000000000000000 ms", "key": "", "value": "a\n\0ü", "headers": [] }),
        json!({ "partition": 1, "offset": 1, "timestamp": "1970-01-01T00:00:00Z", "key_base64": "/gA=", "value_base64": "gAo=", "headers": [] }),
    ];

    let lines = originals.each_ref().map(Value::to_string).join("\n");
    for channel in ["original", "copy"] {
        cluster.create(channel, &["--partitions", "2"]);
    }
    cluster.send_with(&["original", "--format", "json"], lines.as_bytes());
    cluster.send_with(&["copy", "--format", "json"], &cluster.consume(&["original", "--json"]));
    assert_eq!(records(&cluster, "copy"), originals);

    // This channel can keep neither the partitions nor the timestamps.
    cluster.create("narrow", &["--set", "message.timestamp.type=LogAppendTime"]);
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(lines.as_bytes()).unwrap();

    let refused = cluster
        .refused(1, &["produce", "narrow", "--format", "json", "--file", file.path().to_str().unwrap()]);
    assert!(refused.contains("line 3 is for partition 1") && refused.contains("new timestamps"), "{refused}");
    assert_eq!(records(&cluster, "narrow").len(), 2);
    cluster.send_with(&["narrow", "--format", "json", "--repartition"], lines.as_bytes());
}

#[test]
fn a_whole_input_is_one_record_and_no_flag_is_ignored() {
    let cluster = Cluster::of(1);
    cluster.create("whole", &[]);
    cluster.send_with(&["whole", "--format", "whole", "--key", "k"], b"{\n}\n");
    for flags in [
        ["whole", "--key-column=1"],
        ["json", "--key=k"],
        ["json", "--tombstones"],
        ["lines", "--delimiter=;"],
    ] {
        assert!(cluster.refused(2, &["produce", "whole", "--format", flags[0], flags[1]]).contains("E3480"));
    }

    let record = cluster.json(&["consume", "whole"]);
    assert_eq!((&record["key"], &record["value"]), (&json!("k"), &json!("{\n}\n")));
}

/// Regression: a node refused a record, and a later line was invalid. The error named only that line, and advised to
/// send the rest.
#[test]
fn an_invalid_line_does_not_hide_a_refused_record() {
    let cluster = Cluster::of(1);
    cluster.create("keyed-only", &["--set", "cleanup.policy=compact"]);
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(b"{\"value\": \"no key\"}\n{\"val").unwrap();
    let refused = cluster
        .refused(1, &["produce", "keyed-only", "--format", "json", "--file", file.path().to_str().unwrap()]);
    assert!(refused.contains("E2140"), "{refused}");
}

/// Regression: a channel had a record above its limit, because that was compressed. A copy to an equal channel refused it.
#[test]
fn a_copy_compresses_a_record_that_does_not_fit_otherwise() {
    let cluster = Cluster::of(1);
    cluster.create("compressed", &[]);
    let values = ["a".to_owned(), "x".repeat(3_000_000), "b".to_owned()];
    let lines = values.each_ref().map(|value| json!({ "value": value }).to_string()).join("\n");
    cluster.send_with(&["compressed", "--format", "json"], lines.as_bytes());
    assert!(
        String::from_utf8(cluster.consume(&["compressed"]))
            .unwrap()
            .lines()
            .eq(values.iter().map(String::as_str))
    );
}

#[test]
fn if_end_stores_all_lines_at_that_offset_or_none() {
    let cluster = Cluster::of(1);
    cluster.create("accounts", &["--partitions", "2"]);
    let append = |arguments: &[&str], lines: &[u8]| {
        let mut producer = cluster.produce_with(&[&["accounts"], arguments].concat());
        producer.feed(lines);
        producer.finish()
    };
    let at_start = ["--partition", "1", "--if-end", "0", "--batch-records", "1"];
    assert_eq!(append(&at_start, b"100\n-30\n").1, Some(0));

    let (conflict, exit_code) = append(&at_start, b"-90\n");
    assert_eq!(
        (exit_code, &conflict["end"], &conflict["outcome"]),
        (Some(7), &2.into(), &"not_committed".into())
    );
    assert_eq!(append(&["--if-end", "0"], b"").1, Some(2), "it names no partition");

    let (other, _) = append(&["--partition", "1", "--if-end", "2", "--generation", "999"], b"");
    assert_eq!(other["code"], "E3117");
    // Regression: the error said that the channel was deleted, but it never had this generation.
    let error = other["error"].as_str().unwrap();
    assert!(error.contains("expected generation 999") && !error.contains("was deleted"), "{error}");
    // Story: the error said that the lines before the bad one were stored, and advised to send only the rest.
    let (bad_line, _) = append(&["--partition", "1", "--if-end", "2", "--key-separator", ":"], b"ada:5\n7\n");
    assert_eq!(bad_line["code"], "E3555");
    assert_eq!(cluster.consume(&["accounts"]), b"100\n-30\n");
}

/// Regression: Ctrl-C killed `produce --if-end` while it read its input, so it printed no count.
#[test]
fn if_end_reports_an_interruption_of_its_input_and_stores_nothing() {
    let cluster = Cluster::of(1);
    cluster.create("accounts", &[]);
    let mut producer = cluster.produce_with(&["accounts", "--if-end", "0"]);
    // More than a pipe holds, so the command has begun to read.
    producer.feed(format!("{}\n", "x".repeat(1_000)).repeat(2_000).as_bytes());

    let (summary, exit_code) = producer.interrupt();

    assert_eq!(exit_code, Some(1), "{summary}");
    assert_eq!([&summary["code"], &summary["outcome"]], ["E3219", "not_committed"]);
    assert_eq!(summary["records"], 0);
    assert_eq!(cluster.consume(&["accounts"]), b"");
}

/// Regression: Ctrl-C ended the program that wrote the input, within a line. `produce` saw the end of the input before its
/// own signal, and stored that part of a line as a record. Also, an unfinished line held back the lines before it.
#[test]
fn a_line_that_a_signal_has_cut_off_is_not_stored() {
    let cluster = Cluster::of(1);
    cluster.create("orders", &[]);
    for round in 1..=10 {
        let mut command = cluster.command(&["produce", "--json", "orders"]);
        let mut producer = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut input = producer.stdin.take().unwrap();
        input.write_all(b"whole\nhal").unwrap();
        cluster.wait_for(&["channel", "describe", "orders"], "the whole line", |channel| {
            channel["partitions"][0]["high_watermark"] == round
        });

        // So the command finds the signal and the end of its input at the same moment.
        let pid = Pid::from_child(&producer);
        kill_process(pid, Signal::STOP).unwrap();
        waitpid(Some(pid), WaitOptions::UNTRACED).unwrap();
        kill_process(pid, Signal::INT).unwrap();
        drop(input);
        kill_process(pid, Signal::CONT).unwrap();

        let output = producer.wait_with_output().unwrap();
        let summary: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(output.status.code(), Some(1), "{summary}");
        assert_eq!(summary["records"], 1, "{summary}");
    }
    assert_eq!(cluster.consume(&["orders"]), b"whole\n".repeat(10));
}

#[test]
fn if_not_exists_keeps_a_channel_as_it_is() {
    let cluster = Cluster::of(1);
    let create =
        |arguments: &[&str]| cluster.json(&[&["channel", "create", "--if-not-exists"], arguments].concat());
    assert_eq!(create(&["orders", "--partitions", "2"])["created"], true);

    let again = create(&["orders", "--partitions", "5"]);
    assert_eq!((&again["created"], &again["partitions"]), (&false.into(), &2.into()));
    let several = create(&["orders", "mails"]);
    assert_eq!((&several["created"], &several["existing"]), (&1.into(), &1.into()));
}

/// Regression: the only node had lost the end of its catalogue to a damaged raft log. It called a channel with records unknown,
/// and the error advised creating it.
#[test]
fn a_node_that_cannot_confirm_its_catalogue_calls_no_channel_unknown() {
    let cluster = Cluster::of(3);
    assert!(cluster.refused(1, &["produce", "orders"]).contains("E3107"));

    cluster.kill(1);
    cluster.kill(2);
    let error = cluster.refused(1, &["produce", "orders"]);
    assert!(!error.contains("E3107"), "{error}");
    assert!(error.contains("the list of channels is not ready"), "{error}");
}
