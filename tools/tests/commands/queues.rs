//! `work`, `produce --delay`, and `group` for share groups.

use std::process::Output;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::{Cluster, Follower, number, output};

const NO_BACK_OFF: &str = "share.release.backoff.mode=off";

/// Creates the group `jobs` with these settings.
fn configure(cluster: &Cluster, settings: &[&str]) {
    let flags = settings.iter().flat_map(|setting| ["--set", setting]);
    cluster.json(&["group", "configure", "jobs"].into_iter().chain(flags).collect::<Vec<_>>());
}

/// Runs a shell script for the records of the channel `jobs`, until all are finished.
fn work(cluster: &Cluster, flags: &[&str], script: &str) -> Output {
    let arguments = [&["work", "jobs", "--until-empty"], flags, &["--", "sh", "-c", script]].concat();
    output(cluster.command(&arguments).current_dir(cluster.dir()))
}

/// As [`work`], and returns what the jobs have printed. The worker must succeed.
#[track_caller]
fn worked(cluster: &Cluster, flags: &[&str], script: &str) -> String {
    let output = work(cluster, flags, script);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn next_json(worker: &Follower) -> Value {
    serde_json::from_str(&worker.line()).unwrap()
}

#[test]
fn exit_codes_decide_and_a_retry_brings_back_each_dead_letter_once() {
    let cluster = Cluster::of(1);
    cluster.create("jobs", &[]);
    cluster.send_with(&["jobs", "--key-column", "1"], b"0\n65\n1\n");
    configure(&cluster, &[NO_BACK_OFF, "share.delivery.count.limit=2"]);
    let report = r#"code=$(cat); echo "$TIDELOG_OFFSET $TIDELOG_KEY $TIDELOG_DELIVERY_COUNT""#;

    assert_eq!(worked(&cluster, &[], &format!("{report}; exit $code")), "0 0 1\n1 65 1\n2 1 1\n2 1 2\n");
    assert_eq!(cluster.consume(&["dlq.jobs"]), b"65\n1\n");
    let group = cluster.json(&["group", "describe", "jobs"]);
    assert_eq!((number(&group, "/given_up"), number(&group, "/partitions/0/start")), (2, 3), "{group}");

    assert_eq!(number(&cluster.json(&["group", "retry", "jobs"]), "/retried"), 2);
    assert_eq!(worked(&cluster, &[], report), "1 65 1\n2 1 1\n");
    assert_eq!(number(&cluster.json(&["group", "retry", "jobs"]), "/retried"), 0);

    cluster.json(&["group", "reset", "jobs", "--to", "2", "--apply"]);
    assert_eq!(worked(&cluster, &[], report), "2 1 1\n");
    assert_eq!(
        cluster.json(&["group", "list"])["share_groups"],
        json!([{ "group": "jobs", "channels": ["jobs"] }])
    );
    cluster.json(&["group", "delete", "jobs"]);
    assert!(cluster.refused(1, &["group", "describe", "jobs"]).contains("E3274"));
}

#[test]
fn a_retry_reports_letters_whose_records_are_gone_forged_or_of_an_earlier_channel() {
    let cluster = Cluster::of(1);
    cluster.create("jobs", &[]);
    cluster.send_with(&["jobs"], b"trimmed\nkept\n");
    worked(&cluster, &[], "exit 65");
    cluster.json(&["channel", "trim", "jobs", "--to", "1"]);
    cluster.send_with(&["dlq.jobs", "-H", "__dlq.errors.group=jobs"], b"forged\n");
    cluster.send_with(&["dlq.jobs", "-H", "__dlq.errors.group=other"], b"foreign\n");

    let (text, exit_code) = cluster.printed(&["group", "retry", "jobs"]);
    assert!(
        text.contains("no longer has offset 0") && text.ends_with("retried 1 dead letters, skipped 2\n"),
        "{text}"
    );
    assert_eq!(exit_code, Some(1));
    assert_eq!(worked(&cluster, &[], "cat; exit 65"), "kept");

    cluster.delete("jobs");
    cluster.create("jobs", &["--start-offset", "0"]);
    cluster.send_with(&["jobs"], b"a\nb\n");
    assert_eq!(worked(&cluster, &[], "cat"), "ab");
    assert!(cluster.refused(1, &["group", "retry", "jobs"]).contains("E3406"));
    assert_eq!(worked(&cluster, &[], "cat"), "", "the old letter does not name a record of the new channel");
    assert_eq!(number(&cluster.json(&["group", "retry", "jobs", "--restored"]), "/retried"), 1);
    assert_eq!(worked(&cluster, &[], "cat"), "b");
}

/// Regression: without a cursor, a retry began at the log start. So it hid the letters that were removed, and exited with 0.
#[test]
fn the_first_retry_reports_removed_letters_but_not_those_of_an_earlier_channel() {
    let cluster = Cluster::of(1);
    cluster.create("jobs", &[]);
    cluster.send_with(&["jobs"], b"removed\nkept\n");
    worked(&cluster, &[], "exit 65");
    cluster.json(&["channel", "trim", "dlq.jobs", "--to", "1"]);

    let (text, exit_code) = cluster.printed(&["group", "retry", "jobs"]);
    assert!(text.contains("up to offset 1 were removed") && exit_code == Some(1), "{text}");

    cluster.delete("dlq.jobs");
    cluster.create("dlq.jobs", &[]);
    assert_eq!(worked(&cluster, &[], "cat; exit 65"), "kept");
    assert_eq!(number(&cluster.json(&["group", "retry", "jobs"]), "/retried"), 1);
}

#[test]
fn a_record_that_kills_its_worker_ends_as_a_dead_letter_and_takes_no_neighbour_along() {
    let cluster = Cluster::of(1);
    cluster.create("jobs", &[]);
    cluster.send_with(&["jobs"], b"before\npoison\nafter\n");
    configure(&cluster, &[NO_BACK_OFF, "share.delivery.count.limit=2", "share.record.lock.duration.ms=2000"]);
    // A neighbour is still running when a poison beside it kills the worker.
    let script = r#"if [ "$(cat)" = poison ]; then kill -9 $PPID; else sleep 0.5; fi"#;

    let crashes = (0..5).take_while(|_| !work(&cluster, &["--jobs", "3"], script).status.success()).count();

    assert_eq!(crashes, 2);
    assert_eq!(cluster.consume(&["dlq.jobs"]), b"poison\n");
}

#[test]
fn a_command_that_cannot_start_is_no_failure_but_a_timeout_is_and_kills_all_its_processes() {
    let cluster = Cluster::of(1);
    cluster.create("jobs", &["--set", "delivery.delay.enable=true"]);
    cluster.send_with(&["jobs"], b"now\n");
    configure(&cluster, &["share.delivery.count.limit=1"]);

    assert!(cluster.refused(1, &["work", "jobs", "--", "/no/such/program"]).contains("E3400"));
    // The output ends only when the child in the background has ended, too.
    let slow = "echo $TIDELOG_DELIVERY_COUNT; (sleep 30; echo survived) & wait";
    assert_eq!(worked(&cluster, &["--timeout", "1s"], slow), "2\n");
    assert_eq!(cluster.consume(&["dlq.jobs"]), b"now\n");

    cluster.send_with(&["jobs", "--delay", "1h"], b"later\n");
    cluster.send_with(&["jobs"], b"sooner\n");
    assert_eq!(worked(&cluster, &["--max", "1"], "cat"), "sooner");
    assert_eq!(number(&cluster.json(&["group", "describe", "jobs"]), "/delayed"), 1);
    assert!(cluster.refused(1, &["produce", "dlq.jobs", "--delay", "1h"]).contains("E3402"));
}

/// Behind `| head -1`, every further job died of SIGPIPE, and the whole backlog became dead letters.
#[test]
fn a_worker_stops_when_nothing_reads_its_output() {
    let cluster = Cluster::of(1);
    cluster.create("jobs", &[]);
    cluster.send_with(&["jobs"], b"a\nb\nc\n");
    configure(&cluster, &[NO_BACK_OFF]);
    let (reader, unread) = std::io::pipe().unwrap();
    drop(reader);
    let stopped =
        cluster.command(&["work", "jobs", "--until-empty", "--", "cat"]).stdout(unread).output().unwrap();
    assert!(String::from_utf8_lossy(&stopped.stderr).contains("E3408") && !stopped.status.success());
    assert_eq!(worked(&cluster, &[], "cat").len(), 3);
}

#[test]
fn a_job_keeps_its_lock_across_a_failover_and_finishes_after_sigterm() {
    let cluster = Cluster::start();
    cluster.create("jobs", &[]);
    cluster.send_with(&["jobs"], b"long\nnext\n");
    configure(&cluster, &["share.record.lock.duration.ms=4000"]);
    // The job outlasts its lock, so it needs renewals at the new leader.
    let script = r#"until [ -e "$0/go" ] || [ ! -e "$0" ]; do sleep 0.05; done; sleep 5"#;
    let worker = cluster.follow(&["work", "jobs", "--json", "--", "sh", "-c", script, cluster.text()]);
    cluster.wait_for(&["group", "describe", "jobs"], "one lock", |group| {
        group["locked"] == 1 && group["ready"] == 1
    });

    let killed = cluster.leader();
    cluster.kill(killed);
    cluster.wait_until("a new leader", |status| {
        crate::cluster::leader_of(status).is_some_and(|node| node != killed)
    });
    worker.signal(Signal::TERM);
    #[expect(clippy::disallowed_methods, reason = "a real file lets the job go on")]
    std::fs::write(cluster.dir().join("go"), "").unwrap();

    assert_eq!(
        next_json(&worker),
        json!({ "partition": 0, "offset": 0, "delivery_count": 1, "result": "accepted" })
    );
    let summary = next_json(&worker);
    assert_eq!((&summary["accepted"], &summary["error"]), (&json!(1), &Value::Null), "{summary}");
    assert_eq!(worked(&cluster, &[], "cat"), "next");
}
