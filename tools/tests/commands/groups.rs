//! `consume --group`, the lag of consumer groups, and the deletion of unused ones.

use std::io::Read as _;
use std::process::Stdio;

use serde_json::{Value, json};
use tidelog_messages::kafka::{
    ErrorCode, JoinGroupRequest, JoinGroupRequestProtocol, Request, Response, SyncGroupRequest,
    SyncGroupRequestAssignment,
};

use crate::cluster::{Cluster, Kafka};

/// Joins `group` as a Kafka consumer that gets partition 0 of the channel `t`, and then hangs.
fn join_and_hang(cluster: &Cluster, group: &str) -> Kafka {
    // Version 0 of a subscription and of an assignment. Both end with no user data.
    let topics = [&[0, 0, 0, 0, 0, 1, 0, 1][..], b"t"].concat();
    let metadata = [&topics[..], &[0xff; 4]].concat().into();
    let assignment = [&topics[..], &[0, 0, 0, 1, 0, 0, 0, 0], &[0xff; 4]].concat().into();
    let join = JoinGroupRequest {
        group_id: group.to_owned(),
        session_timeout_ms: 300_000,
        rebalance_timeout_ms: 100,
        protocol_type: "consumer".to_owned(),
        protocols: vec![JoinGroupRequestProtocol { name: "range".to_owned(), metadata }],
        ..JoinGroupRequest::default()
    };

    let mut kafka = Kafka::connect(cluster);
    let Response::JoinGroup(joined) = kafka.ask(1, &Request::JoinGroup(join)) else {
        panic!("another response")
    };
    assert_eq!(joined.error_code, ErrorCode::NONE);

    let sync = SyncGroupRequest {
        group_id: group.to_owned(),
        generation_id: joined.generation_id,
        member_id: joined.member_id.clone(),
        assignments: vec![SyncGroupRequestAssignment { member_id: joined.member_id, assignment }],
        ..SyncGroupRequest::default()
    };

    let Response::SyncGroup(synced) = kafka.ask(1, &Request::SyncGroup(sync)) else {
        panic!("another response")
    };
    assert_eq!(synced.error_code, ErrorCode::NONE);
    kafka
}

/// A cluster of one node, whose channel `t` has the records `a` to `e`.
fn five_records() -> Cluster {
    let cluster = Cluster::of(1);
    cluster.create("t", &[]);
    cluster.send_with(&["t"], b"a\nb\nc\nd\ne\n");
    cluster
}

/// Regression: a consumer hung before its first commit, and `group describe` showed "lag 0".
#[test]
fn a_member_without_a_commit_has_all_records_as_its_lag() {
    let cluster = five_records();
    let _member = join_and_hang(&cluster, "billing");

    let group = cluster.json(&["group", "describe", "billing"]);
    assert_eq!((&group["lag"], &group["partitions"][0]["committed"]), (&json!(5), &Value::Null), "{group}");
    assert_eq!(group["partitions"][0]["member"], group["members"][0]["id"]);
    assert!(cluster.printed(&["group", "describe", "billing"]).0.contains("members 1, lag 5"));

    assert_eq!(cluster.printed(&["consume", "t", "--group", "billing"]), (String::new(), Some(1)));
    assert!(cluster.refused(1, &["consume", "t", "--group", "billing"]).contains("E2134"));
}

#[test]
fn consume_commits_only_what_its_reader_has_taken() {
    let cluster = five_records();
    let read = |more: &[&str]| cluster.consume(&[&["t", "--group", "g"], more].concat());
    assert_eq!(read(&["--max", "1"]), b"a\n");

    // The reader takes one record, and exits. The others vanish with the pipe.
    let mut piped =
        cluster.command(&["consume", "t", "--group", "g"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut taken = [0; 2];
    piped.stdout.take().unwrap().read_exact(&mut taken).unwrap();
    assert_eq!((&taken, piped.wait().unwrap().code()), (b"b\n", Some(0)));
    assert_eq!(read(&["--from", "latest"]), b"c\nd\ne\n", "a commit counts more than --from");

    let follower = cluster.follow(&["consume", "t", "--group", "g", "--follow"]);
    cluster.send_with(&["t"], b"f\n");
    assert_eq!(follower.line(), "f");
    cluster
        .wait_for(&["group", "describe", "g"], "a commit", |group| group["partitions"][0]["committed"] == 6);
    cluster.send_with(&["t"], b"g\n");
    assert_eq!(follower.line(), "g");
    assert_eq!(follower.terminate(), Some(0));
    assert_eq!(read(&[]), b"", "the signal has caused a last commit");

    cluster.delete("t");
    cluster.create("t", &["--start-offset", "0"]);
    cluster.send_with(&["t"], b"new\n");
    assert_eq!(read(&["--from", "latest"]), b"new\n", "the group continues at the start of the new channel");
    assert_eq!(cluster.json(&["events", "--kind", "group"])["events"], json!([]), "a commit is no reset");

    cluster.send_with(&["t"], b"removed\nkept\n");
    let old = cluster.refused(1, &["channel", "trim", "t", "--to", "3", "--generation", "1"]);
    assert!(old.contains("E3117"), "a trim for the old channel leaves the new one alone: {old}");
    cluster.json(&["channel", "trim", "t", "--to", "2"]);
    assert_eq!(read(&[]), b"kept\n", "the group continues after records that were removed unread");
}

#[test]
fn groups_without_members_are_deleted_after_a_preview() {
    let cluster = five_records();
    for group in ["old-1", "old-2\u{1b}[2J", "other"] {
        cluster.consume(&["t", "--group", group]);
    }

    let _member = join_and_hang(&cluster, "old-busy");
    let names = || {
        let listed = cluster.json(&["group", "list"]);
        listed["groups"].as_array().unwrap().iter().map(|group| group["group"].clone()).collect::<Vec<_>>()
    };
    let delete = ["group", "delete", "--empty", "--prefix", "old-"];

    let (preview, _) = cluster.printed(&delete);
    assert!(preview.starts_with("old-1\nold-2\\u{1b}[2J\nfound 2 "), "{preview}");
    assert_eq!(names().len(), 4);

    let deleted = cluster.json(&[&delete[..], &["--apply"]].concat());
    assert_eq!(deleted, json!({ "applied": true, "groups": ["old-1", "old-2\u{1b}[2J"], "kept": 0 }));
    assert_eq!(names(), ["old-busy", "other"]);
    cluster.wait_for(&["events", "--kind", "group"], "an event", |page| {
        page["events"][0]["text"].to_string().contains("old-")
    });
}
