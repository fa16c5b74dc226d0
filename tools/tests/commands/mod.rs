//! Commands for records and channels. Most tests need only one node.

mod audit;
mod bench;
mod clients;
mod deletions;
mod dev;
mod examples;
mod groups;
mod health;
mod init;
mod previews;
mod produce;
mod queues;
mod search;
mod transactions;
mod work;

use serde_json::Value;

use crate::cluster::{Cluster, flights, number, output, split_lines, tidelog};

/// A line whose key is `name`.
fn line(name: &str) -> String {
    format!("a,b,c,d,e,f,g,h,i,{name}\n")
}

/// An interrupted producer reports the acknowledged records, and all of them are there.
#[test]
fn an_interrupted_producer_reports_the_acknowledged_records() {
    let cluster = Cluster::of(1);
    cluster.create("interrupted", &[]);
    let mut producer = cluster.produce("interrupted", "100");
    producer.feed(split_lines(&flights(), 300).0);
    cluster.wait_for(&["channel", "describe", "interrupted"], "300 records", |channel| {
        channel.pointer("/partitions/0/high_watermark").and_then(Value::as_u64) == Some(300)
    });

    let (summary, exit_code) = producer.interrupt();

    assert_eq!(exit_code, Some(1));
    assert_eq!(number(&summary, "/records"), 300);
    assert_eq!(number(&summary, "/last_offset"), 299);
    assert_eq!(summary.get("outcome").unwrap(), "not_committed", "no other record is in flight: {summary}");
    assert!(
        summary.get("error").and_then(Value::as_str).is_some_and(|error| error.starts_with("E32")),
        "{summary}"
    );
}

/// Each wrong command has its own error with a code, and does not harm the cluster.
#[test]
fn wrong_commands_fail_with_a_code_and_harm_nothing() {
    let cluster = Cluster::of(1);
    cluster.create("wrong", &[]);
    for (exit_code, arguments) in [
        (1, &["consume", "nowhere", "--until-end"][..]),
        (1, &["consume", "wrong", "--from", "17", "--until-end"]),
        (1, &["consume", "wrong", "--partition", "9", "--until-end"]),
        (1, &["channel", "create", "wrong"]),
        (1, &["channel", "create", "other", "--replicas", "9"]),
        (1, &["channel", "delete", "wrong", "--generation", "999"]),
        (1, &["channel", "delete", "nowhere"]),
        (1, &["channel", "describe", "nowhere"]),
        (1, &["channel", "trim", "wrong", "--to", "5"]),
        (2, &["consume", "wrong", "--from", "noon"]),
        (2, &["produce", "wrong", "--batch-records", "0"]),
    ] {
        let errors = cluster.refused(exit_code, arguments);
        assert!(exit_code == 2 || errors.starts_with("error: E"), "{arguments:?} has a code: {errors}");
    }

    cluster.send("wrong", line("still here").as_bytes());
    assert_eq!(cluster.consume(&["wrong", "--until-end"]), line("still here").as_bytes());
}

/// Regression: with its output on a full disk, a command printed an error and exited with 0.
#[test]
fn a_result_that_cannot_be_written_is_a_failure() {
    let cluster = Cluster::of(1);
    let full = rustix::fs::open("/dev/full", rustix::fs::OFlags::WRONLY, rustix::fs::Mode::empty()).unwrap();
    let listed = cluster.command(&["channel", "list"]).stdout(full).output().unwrap();
    assert!(listed.stderr.starts_with(b"error: E3409") && listed.status.code() == Some(1), "{listed:?}");
}

#[test]
fn without_a_profile_commands_explain_how_to_name_one() {
    let output = output(tidelog().args(["status", "--json"]));
    assert_eq!(output.status.code(), Some(2));
    let answer: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(
        answer.get("error").and_then(Value::as_str).is_some_and(|error| error.starts_with("E3201 ")),
        "{answer}"
    );
}

#[test]
fn explain_prints_the_page_of_a_code_without_a_cluster() {
    let explain = |arguments: &[&str]| output(tidelog().arg("explain").args(arguments));
    for code in ["E0101", "e0101", "0101", "101"] {
        let printed = explain(&[code]);
        assert!(printed.status.success(), "{printed:?}");
        assert_eq!(printed.stdout, include_bytes!("../../../docs/errors/E0101.md"), "{code}");
    }

    let answer: Value = serde_json::from_slice(&explain(&["1108", "--json"]).stdout).unwrap();
    assert_eq!(answer["code"], "E1108");
    assert_eq!(answer["title"], "a file of the raft log was truncated");
    let page = answer["page"].as_str().unwrap();
    assert!(page.contains("/blob/main/docs/operations/raft-volume.md)"), "links are URLs: {page}");

    for code in ["E9999", "README", ""] {
        let refused = explain(&[code]);
        assert!(refused.stderr.starts_with(b"error: E3430 ") && refused.stdout.is_empty(), "{refused:?}");
        assert_eq!(refused.status.code(), Some(2));
    }
}

/// The start, the limit and the output formats of `consume`.
#[test]
fn consume_starts_and_stops_as_its_flags_say() {
    let cluster = Cluster::of(1);
    cluster.create("letters", &["--partitions", "1"]);
    let mut producer = cluster.produce("letters", "2");
    producer.feed(["x", "y", "z"].map(line).concat().as_bytes());
    assert_eq!(producer.finish().1, Some(0));

    let read =
        |arguments: &[&str]| String::from_utf8(cluster.consume(&[&["letters"], arguments].concat())).unwrap();
    assert_eq!(read(&["--max", "1"]), line("x"));
    assert_eq!(read(&["--from", "1", "--until-end"]), ["y", "z"].map(line).concat());
    assert_eq!(read(&["--from", "latest", "--until-end"]), "");
    assert_eq!(
        read(&["--from", "2001-01-01T00:00:00Z", "--until-end", "--max", "2"]),
        ["x", "y"].map(line).concat()
    );

    let object: Value = serde_json::from_str(&read(&["--from", "2", "--json", "--until-end"])).unwrap();
    assert_eq!(object.get("offset"), Some(&Value::from(2)));
    assert_eq!(object.get("key"), Some(&Value::from("z")));
    assert_eq!(object.get("value"), Some(&Value::from(line("z").trim_end())));
}

/// Records with the same key keep their order, whatever their partition is.
#[test]
fn records_of_one_key_keep_their_order_across_partitions() {
    let cluster = Cluster::of(1);
    let input = flights();
    cluster.create("keys", &["--partitions", "4"]);
    let summary = cluster.send("keys", &input);

    let of_carrier = |text: &[u8], carrier: &str| -> Vec<String> {
        let lines = String::from_utf8_lossy(text);
        let matching = lines.lines().filter(|line| line.split(',').nth(9) == Some(carrier));
        matching.map(str::to_owned).collect()
    };
    let partitions: Vec<Vec<u8>> = (0..4)
        .map(|partition: u32| cluster.consume(&["keys", "--partition", &partition.to_string()]))
        .collect();

    for carrier in ["UA", "AA", "B6", "DL", "EV", "MQ", "US", "WN"] {
        let holding: Vec<Vec<String>> = partitions.iter().map(|text| of_carrier(text, carrier)).collect();
        let holding: Vec<&Vec<String>> = holding.iter().filter(|lines| !lines.is_empty()).collect();
        assert_eq!(holding, [&of_carrier(&input, carrier)], "{carrier} is in one partition, in order");
    }

    let told = summary.get("partitions").and_then(Value::as_array).unwrap();
    assert!(told.len() > 1, "{summary}");
    assert_eq!(told.iter().map(|partition| number(partition, "/records")).sum::<u64>(), 2_000);
    assert_eq!(cluster.consume(&["keys"]).len(), input.len());
}

/// One request creates a thousand channels, and each name has its own outcome.
#[test]
fn a_thousand_channels_are_created_at_once_and_a_used_name_is_reported() {
    let cluster = Cluster::of(1);
    let made = cluster.json(&["channel", "create", "many", "--count", "1000"]);
    assert_eq!(number(&made, "/created"), 1000);
    let refused = cluster.refused(1, &["channel", "create", "many-7", "another"]);
    assert!(refused.contains("E3235") && refused.contains("1 of 2"), "{refused}");
    let listed = cluster.json(&["channel", "list"]);
    assert_eq!(listed.pointer("/channels").and_then(Value::as_array).map(Vec::len), Some(1001));
}

#[test]
fn headers_are_sent_and_shown_and_a_topic_is_a_channel_with_a_size() {
    let cluster = Cluster::of(1);
    cluster.create("headers", &[]);
    cluster.send_with(&["headers", "-H", "source=a=b", "--header", "note=x\ty"], b"paid\n");
    assert_eq!(cluster.consume(&["headers", "--headers"]), b"source=a=b,note=x\\ty\tpaid\n");
    assert_eq!(cluster.json(&["consume", "headers"])["headers"][1]["value"], "x\ty");

    cluster.wait_for(&["topic", "list"], "the record is counted", |listed| {
        let mut channels = listed["channels"].as_array().into_iter().flatten();
        channels.any(|found| {
            found["name"] == "headers" && found["records"] == 1 && found["bytes"].as_u64() > Some(0)
        })
    });
}

#[test]
fn up_and_status_show_the_addresses_and_raft_groups_only_on_request() {
    let cluster = Cluster::start();
    let up = cluster.up();
    let [kafka, admin] = ["kafka", "admin"].map(|name| up["nodes"][0][name].as_str().unwrap());
    let (text, _) = cluster.printed(&["up", "--dir", cluster.text()]);
    assert!(text.contains(&format!("bootstrap.servers={kafka},")), "{text}");
    assert!(text.contains(&format!("console: http://{admin}/")), "{text}");
    let (text, _) = cluster.printed(&["status"]);
    assert!(text.starts_with("health: ") && text.contains(kafka) && !text.contains("(meta)"), "{text}");
    assert!(cluster.printed(&["status", "--groups"]).0.contains("0 (meta)"));
}

/// Regression: JSON had the code E3109 for each refusal, so scripts had to search the message for the cause.
#[test]
fn json_has_the_code_with_which_a_node_has_refused_a_command() {
    let cluster = Cluster::of(1);
    cluster.create("orders", &[]);

    let (printed, _) =
        cluster.printed(&["--json", "channel", "trim", "orders", "--partition", "0", "--to", "5"]);

    let failure: Value = serde_json::from_str(&printed).unwrap();
    assert_eq!([&failure["code"], &failure["node_code"]], ["E3109", "E2106"], "{failure}");
}
