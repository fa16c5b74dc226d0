//! `work`, `produce --delay`, and `group` for share groups.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Output};

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::{Cluster, Follower, Tuning, number, output, program};
use crate::operations::recovery::lose_raft_log;

pub(super) const NO_BACK_OFF: &str = "share.release.backoff.mode=off";

/// Creates the group `jobs` with these settings.
pub(super) fn configure(cluster: &Cluster, settings: &[&str]) {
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
pub(super) fn worked(cluster: &Cluster, flags: &[&str], script: &str) -> String {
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
    assert_eq!(cluster.json(&["group", "list"])["share_groups"][0]["channels"], json!(["jobs"]));
    cluster.json(&["group", "delete", "jobs"]);
    assert!(cluster.refused(1, &["group", "describe", "jobs"]).contains("E3274"));
}

/// A command of `tidelog group` for the record at this offset of `jobs`.
fn of_record<'a>(command: &'a str, offset: &'a str) -> [&'a str; 9] {
    ["group", command, "jobs", "--channel", "jobs", "--partition", "0", "--offset", offset]
}

/// Regression: all jobs of a group were dead letters, and the verdict and the doctor found nothing.
#[test]
fn dead_letters_are_reported_and_listed_until_each_is_retried_or_discarded() {
    let cluster = Cluster::of(1);
    cluster.create("jobs", &[]);
    cluster.send_with(&["jobs"], b"a\nb\nc\nd\n");
    worked(&cluster, &[], r#"printf 'no \033[2J%s\n' "$(cat)" >&2; exit 65"#);

    let summary = "share group `jobs` has 4 dead letters";
    let health =
        cluster.wait_for(&["health"], "a notice", |health| health["findings"][0]["summary"] == summary);
    assert_eq!(health["level"], "healthy");

    let (text, exit_code) = cluster.printed(&["doctor"]);
    assert!(text.contains(summary) && exit_code == Some(0), "{text}");
    assert_eq!(number(&cluster.json(&["group", "list"]), "/share_groups/0/subscriptions/0/dead_letters"), 4);

    let listed = cluster.json(&["group", "dead-letters", "jobs", "--max", "2"]);
    let [_, second] = &listed["dead_letters"].as_array().unwrap()[..] else { panic!("{listed}") };
    assert_eq!(
        (number(&listed, "/total"), number(second, "/offset"), number(second, "/exit_code")),
        (4, 1, 65)
    );

    let (text, _) = cluster.printed(&of_record("dead-letters", "2"));
    assert!(
        text.contains(r"no \u{1b}[2Jc") && text.contains("rejected") && !text.contains('\u{1b}'),
        "{text}"
    );

    assert_eq!(number(&cluster.json(&of_record("retry", "1")), "/retried"), 1);
    assert_eq!(worked(&cluster, &[], "cat"), "b");
    assert_eq!(number(&cluster.json(&of_record("discard", "2")), "/discarded"), 1);
    for (command, offset) in [("retry", "1"), ("retry", "2"), ("discard", "1"), ("dead-letters", "1")] {
        assert!(cluster.refused(1, &of_record(command, offset)).contains("E3404"), "{command} {offset}");
    }

    assert!(cluster.refused(1, &["group", "retry", "jobs", "--channel", "dlq.jobs"]).contains("E3407"));
    cluster.refused(2, &["group", "discard", "jobs"]);
    assert_eq!(number(&cluster.json(&["group", "discard", "jobs", "--all"]), "/discarded"), 2);
    let group = cluster.json(&["group", "describe", "jobs"]);
    assert_eq!(["/dead_letters", "/accepted", "/discarded"].map(|count| number(&group, count)), [0, 1, 3]);
    cluster.wait_for(&["health"], "no notice", |health| health["findings"] == json!([]));
}

/// Regression: `retention.finished` removed the records of dead letters within seconds, and a retry skipped them all.
#[test]
fn a_retry_delivers_the_records_that_retention_has_removed_from_their_letters() {
    let cluster = Cluster::configured(3, "[checkpoint]\nseconds = 1\n[maintenance]\ninterval_ms = 500\n");
    cluster.create("jobs", &["--set", "retention.finished=true", "--set", "segment.bytes=65536"]);
    for job in 0..8 {
        cluster.send_with(&["jobs"], format!("{job} {}\n", "x".repeat(30_000)).as_bytes());
    }

    worked(&cluster, &[], r#"read -r job rest; [ "$job" -gt 1 ] || exit 65"#);
    cluster.wait_for(&["consume", "jobs", "--max", "1"], "retention", |first| {
        first["offset"].as_u64() > Some(1)
    });

    assert_eq!(number(&cluster.json(&["group", "retry", "jobs"]), "/retried"), 2);
    assert_eq!(worked(&cluster, &[], r#"read -r job rest; echo "$job ${#rest}""#), "0 30000\n1 30000\n");
}

#[test]
fn a_retry_fails_once_for_a_record_that_is_gone_and_the_verdict_shows_the_loss() {
    let cluster = Cluster::of(1);
    cluster.create("jobs", &[]);
    cluster.send_with(&["jobs"], b"gone\nkept\n");
    worked(&cluster, &[], "exit 65");
    // After a trim of the letters, the queue could count the loss before the retry.
    cluster.delete("dlq.jobs");
    cluster.json(&["channel", "trim", "jobs", "--to", "1"]);

    let (json, exit_code) = cluster.printed(&["group", "retry", "jobs", "--json"]);
    let report: Value = serde_json::from_str(&json).unwrap();
    assert!(json.contains("E3405") && report["outcome"] == "committed" && exit_code == Some(1), "{json}");
    assert_eq!(
        ["/retried", "/gone", "/gone_records/0/offset"].map(|count| number(&report, count)),
        [1, 1, 0]
    );
    assert_eq!(worked(&cluster, &[], "cat"), "kept");
    assert_eq!(number(&cluster.json(&["group", "retry", "jobs"]), "/gone"), 0);

    let summary = "share group `jobs` has lost 1 job";
    cluster.wait_for(&["health"], "a notice", |health| health["findings"][0]["summary"] == summary);
}

/// Regression: the queue of the second channel refused a reset, and the command said that nothing was done. But the queue
/// of the first channel was reset, and skipped or repeated its jobs.
#[test]
fn a_reset_that_one_queue_refuses_changes_no_other_queue() {
    let cluster = Cluster::of(1);
    cluster.create("first", &[]);
    cluster.create("jobs", &[]);
    cluster.send_with(&["first"], b"a\nb\n");

    let work_first = ["work", "first", "--group", "jobs", "--until-empty", "--", "cat"];
    assert_eq!(cluster.printed(&work_first), ("ab".to_owned(), Some(0)));
    cluster.send_with(&["jobs"], b"dead\n");
    worked(&cluster, &[], "exit 65");

    let describe = ["group", "describe", "jobs"];
    cluster.wait_for(&describe, "a dead letter", |group| group["dead_letters"] == 1);
    // Now only its letter has the retried job.
    cluster.json(&["channel", "trim", "jobs", "--to", "1"]);
    assert_eq!(number(&cluster.json(&["group", "retry", "jobs"]), "/retried"), 1);

    let (json, _) = cluster.printed(&["group", "reset", "jobs", "--to", "earliest", "--apply", "--json"]);

    assert!(json.contains("retried records") && json.contains("not_committed"), "{json}");
    let group = cluster.json(&describe);
    assert_eq!(number(&group, "/partitions/0/start"), 2, "{group}");
}

#[test]
fn a_retry_fails_while_a_queue_has_no_leader() {
    let cluster = Cluster::tuned(3, Tuning::Failovers);
    cluster.create("jobs", &["--replicas", "1"]);
    let leader = cluster.leader();
    cluster.send_with(&["jobs"], b"a\n");
    worked(&cluster, &[], "exit 65");
    cluster.kill(leader);

    let report =
        cluster.wait_for(&["group", "retry", "jobs"], "a coordinator", |report| report["retried"] == 0);
    assert!(report["error"].as_str().unwrap().starts_with("E3406"), "{report}");
    assert_eq!(report["unfinished"][0]["channel"], "jobs");
}

#[test]
fn a_share_group_without_queues_is_listed_described_and_deleted() {
    let cluster = Cluster::of(1);
    configure(&cluster, &[]);
    let (text, _) = cluster.printed(&["group", "list"]);
    assert!(text.lines().any(|line| line.starts_with("jobs ")), "{text}");
    assert_eq!(cluster.json(&["group", "describe", "jobs"])["partitions"], json!([]));
    cluster.json(&["group", "delete", "jobs"]);
    assert_eq!(cluster.json(&["group", "list"])["share_groups"], json!([]));
}

/// A stopped node whose group has accepted `done`, and given up `dead`. `open` is ready, and `later` is delayed.
fn stopped_with_jobs() -> (Cluster, String) {
    let cluster = Cluster::of(1);
    cluster.create("jobs", &["--set", "delivery.delay.enable=true"]);
    cluster.send_with(&["jobs"], b"done\ndead\n");
    worked(&cluster, &[], r#"[ "$(cat)" = done ] || exit 65"#);
    cluster.send_with(&["jobs", "--delay", "1h"], b"later\n");
    cluster.send_with(&["jobs"], b"open\n");
    cluster.down();
    let data = format!("{}/node-0/data", cluster.text());
    (cluster, data)
}

#[test]
fn an_import_brings_the_queue_along_and_delayed_records_still_wait() {
    let (_old, data) = stopped_with_jobs();
    let new = Cluster::of(1);

    let (text, exit_code) = new.printed(&["import", "jobs", "--data-dir", &data]);

    assert!(text.contains("1 share groups") && exit_code == Some(0), "{text}");
    assert!(text.contains("`group retry` may be lost") && !text.contains("no settings"), "{text}");
    assert_eq!(worked(&new, &["--max", "1"], "cat"), "open");
    assert_eq!(number(&new.json(&["group", "describe", "jobs"]), "/delayed"), 1);
}

/// Regression: an import listed a group that it had not copied, and exited with 0. Later its JSON lacked the error.
#[test]
fn an_import_fails_while_a_consumer_group_has_the_name_of_its_share_group() {
    let (_old, data) = stopped_with_jobs();
    let new = Cluster::of(1);
    let import = ["import", "jobs", "--data-dir", &data];
    new.create("other", &[]);
    new.json(&["group", "reset", "jobs", "--channel", "other", "--to", "0", "--apply"]);

    let (json, exit_code) = new.printed(&[import.as_slice(), &["--json"]].concat());
    assert!(json.contains(r#""error":"E3410"#) && json.contains(r#""outcome":"#), "{json}");
    assert_eq!(exit_code, Some(1));

    new.json(&["group", "delete", "jobs"]);
    assert_eq!(number(&new.json(&import), "/share_groups"), 1);
}

/// Regression: the import of a killed node silently gave a channel the default settings, so its delayed records came at once.
#[test]
fn an_import_warns_if_no_checkpoint_has_the_settings_of_its_channel() {
    let (old, data) = stopped_with_jobs();
    let new = Cluster::of(1);
    old.configure("[checkpoint]\nseconds = 3600\n");
    old.up();
    old.create("young", &["--set", "delivery.delay.enable=true"]);
    old.send_with(&["young", "--delay", "1h"], b"later\n");

    let generation = number(&old.json(&["channel", "describe", "young"]), "/generation").to_string();
    old.kill(0);

    let imported = new.json(&["import", "young", "--data-dir", &data, "--generation", &generation]);

    assert!(imported["warnings"].to_string().contains("no settings"), "{imported}");
}

#[test]
fn after_an_unsafe_recovery_a_queue_skips_no_record_and_writes_dead_letters() {
    let (cluster, data) = stopped_with_jobs();
    cluster.configure("[checkpoint]\nseconds = 3600\n");
    cluster.up();
    assert_eq!(worked(&cluster, &["--max", "1"], "cat"), "open");
    cluster.kill(0);
    lose_raft_log(&cluster);
    cluster.down();
    cluster.json(&["cluster", "recover", "--data-dir", &data, "--accept-loss", "--yes"]);
    cluster.up();
    cluster.send_with(&["jobs"], b"new\n");

    assert_eq!(worked(&cluster, &["--max", "2"], "cat; exit 65"), "opennew", "only the last accept is lost");
    cluster.wait_for(&["group", "describe", "jobs"], "three letters", |group| {
        group["given_up"] == 3 && group["delayed"] == 1
    });
    assert_eq!(cluster.consume(&["dlq.jobs"]), b"dead\nopen\nnew\n");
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

    let file = cluster.dir().join("later.txt");
    #[expect(clippy::disallowed_methods, reason = "the command reads a real file")]
    std::fs::write(&file, "later\n").unwrap();
    let produce = ["produce", "dlq.jobs", "--delay", "1h", "--file", file.to_str().unwrap()];
    assert!(cluster.refused(1, &produce).contains("E3402"));
}

/// Regression: behind `| head -1`, every further job died of SIGPIPE, and the whole backlog became dead letters. The first fix
/// missed standard error, to which jobs write with `--json`, and sockets, such as that of journald.
#[test]
fn a_worker_stops_when_nothing_reads_its_output() {
    let cluster = Cluster::of(1);
    cluster.create("jobs", &[]);
    cluster.send_with(&["jobs"], b"a\nb\nc\n");
    configure(&cluster, &[NO_BACK_OFF]);

    let (reader, unread) = std::io::pipe().unwrap();
    drop(reader);
    let mut with_json = cluster.command(&["work", "jobs", "--until-empty", "--json", "--", "cat"]);
    let socket = OwnedFd::from(UnixStream::pair().unwrap().0);
    let stopped = with_json.stderr(socket).output().unwrap();
    assert!(String::from_utf8_lossy(&stopped.stdout).contains("E3408") && stopped.status.code() == Some(1));

    let stopped =
        cluster.command(&["work", "jobs", "--until-empty", "--", "cat"]).stdout(unread).output().unwrap();
    assert!(String::from_utf8_lossy(&stopped.stderr).contains("E3408") && !stopped.status.success());
    assert_eq!(worked(&cluster, &[], "cat").len(), 3);
}

#[test]
fn a_job_keeps_its_lock_across_a_failover_and_finishes_after_sigterm() {
    let cluster = Cluster::tuned(3, Tuning::Failovers);
    cluster.create("jobs", &[]);
    cluster.send_with(&["jobs"], b"long\nnext\n");
    configure(&cluster, &["share.record.lock.duration.ms=15000"]);

    // The job outlasts its lock, so it needs renewals at the new leader.
    let script = r#"until [ -e "$0/go" ] || [ ! -e "$0" ]; do sleep 0.05; done; sleep 16"#;
    let worker = cluster.follow(&[
        "work",
        "jobs",
        "--json",
        "--grace",
        "1m",
        "--",
        "sh",
        "-c",
        script,
        cluster.text(),
    ]);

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

#[test]
fn the_example_accepts_retries_and_rejects() {
    let cluster = Cluster::of(1);
    cluster.create("mails", &[]);

    let ran = output(Command::new(program("queue")).arg(cluster.dir().join("client.toml")).arg("mails"));

    assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
    let mut lines: Vec<_> = str::from_utf8(&ran.stdout).unwrap().lines().collect();
    lines.sort_unstable();

    let expected = [
        "ada@example.com, delivery 1: accepted",
        "busy@example.com, delivery 1: released for a second",
        "busy@example.com, delivery 2: accepted",
        "no address, delivery 1: rejected",
    ];
    assert_eq!(lines, expected);
    cluster.wait_for(&["group", "describe", "mails"], "one dead letter", |group| group["given_up"] == 1);
}
