//! `channel configure` says what it will destroy.

use serde_json::Value;

use super::health::single_replicas;
use crate::cluster::{Cluster, Terminal, number};

/// Waits until every leader answers in time, and returns the preview.
fn preview(cluster: &Cluster, line: &str) -> Value {
    let arguments: Vec<_> =
        ["channel", "configure", "--dry-run"].into_iter().chain(line.split(' ')).collect();
    let is_complete = |answer: &Value| {
        let unexamined = answer.pointer("/preview/channels/0/unexamined");
        answer["preview"]["unknown_partitions"] == 0 && unexamined.is_none_or(|count| count == 0)
    };
    cluster.wait_for(&arguments, "a complete preview", is_complete)["preview"].clone()
}

/// Each has 1,000 bytes, and no codec saves much more than a quarter of them.
fn random_lines(count: usize) -> Vec<u8> {
    let mut random = fastrand::Rng::with_seed(1);
    let byte = |place: usize| if place.is_multiple_of(1_000) { '\n' } else { random.alphanumeric() };
    (1..=count * 1_000).map(byte).collect::<String>().into_bytes()
}

fn is_set(cluster: &Cluster, channel: &str, setting: &str) -> bool {
    let described = cluster.json(&["channel", "describe", channel]);
    described["settings"]
        .as_array()
        .unwrap()
        .iter()
        .any(|one| one["name"] == setting && one["is_set"] == true)
}

/// Regression: a shorter default for all channels succeeded without a word. It removed a delayed record before its time, so no
/// worker ever got it.
#[test]
fn a_script_that_shortens_a_default_is_warned_of_delayed_records_and_goes_on() {
    let cluster = Cluster::of(1);
    cluster.create("reminders", &["--set", "delivery.delay.enable=true"]);
    cluster.send_with(&["reminders", "--delay", "2d"], b"call back\n");

    assert_eq!(number(&preview(&cluster, "* --retention-age 1d"), "/channels/0/delayed"), 1);
    assert!(!is_set(&cluster, "*", "retention.ms"));
    let warnings = cluster.refused(0, &["channel", "configure", "*", "--retention-age", "1d"]);

    assert!(warnings.contains("warning: channel reminders: "), "{warnings}");
    assert!(is_set(&cluster, "*", "retention.ms"));
    let longer = cluster.refused(0, &["channel", "configure", "*", "--retention-age", "3d"]);
    assert!(!longer.contains("warning"), "{longer}");
}

/// Regression: the command shortened both times without a word. Consumers then missed replaced records, and kept deleted keys.
#[test]
fn shorter_times_of_compaction_are_named_also_through_a_default_or_a_reset() {
    let cluster = Cluster::of(1);
    let long = ["--set", "min.compaction.lag.ms=7d", "--set", "delete.retention.ms=7d"];
    cluster.configure_channel("*", &long);
    cluster.create("inherits", &["--compact"]);
    cluster.create("own", &[["--compact"].as_slice(), &long].concat());
    cluster.create("empty", &["--compact"]);
    cluster.create("plain", &[]);
    for channel in ["inherits", "own", "plain"] {
        cluster.send_with(&[channel, "--key", "k"], b"a\nb\n");
    }

    let lag = "compaction removes replaced records";
    let tombstones = "compaction removes tombstones";
    for (line, expected) in [
        ("* --set min.compaction.lag.ms=1d", Some(format!("inherits: {lag} from an age of 1 day"))),
        ("* --reset delete.retention.ms", Some(format!("inherits: {tombstones} after 1 day"))),
        ("own --reset min.compaction.lag.ms", Some(format!("own: {lag}"))),
        ("own --set delete.retention.ms=2d", Some(format!("own: {tombstones} after 2 days"))),
        ("own --set delete.retention.ms=3d --set min.compaction.lag.ms=2d", None),
    ] {
        let arguments: Vec<_> = ["channel", "configure"].into_iter().chain(line.split(' ')).collect();
        let said = cluster.refused(0, &arguments);
        assert_eq!(
            said.matches("warning: channel").count(),
            usize::from(expected.is_some()),
            "{line}: {said}"
        );
        assert!(expected.is_none_or(|expected| said.contains(&expected)), "{line}: {said}");
    }
}

/// Regression: the preview called all records that only the archive had "not examined". So it neither counted those that a limit
/// of age or size removes, nor saw that a limit was harmless.
#[test]
fn records_that_only_the_archive_has_are_counted_with_their_jobs_and_delays() {
    let store = tempfile::tempdir().unwrap();
    let cluster = Cluster::with(1, &["--archive", &format!("file://{}", store.path().display())]);
    let leave_the_nodes = |channel: &str, end: u64| {
        let has_left = |described: &Value| described["starts"][0]["nodes"]["offset"] == end;
        cluster.wait_for(&["channel", "describe", channel], "only the archive has the records", has_left);
    };
    cluster.create("t", &["--local-retention-age", "1s"]);
    cluster.create("later", &["--local-retention-age", "1s", "--set", "delivery.delay.enable=true"]);
    cluster.send_with(&["later", "--delay", "2d"], b"call back\n");

    // Each backup ends a segment.
    for _ in 0..2 {
        cluster.send_with(&["t"], &random_lines(100));
        cluster.json(&["backup"]);
    }

    leave_the_nodes("t", 200);
    leave_the_nodes("later", 1);
    cluster.refused(0, &["work", "t", "--max", "1", "--", "true"]);

    let by_age = preview(&cluster, "t --retention-age 1s");
    assert_eq!([number(&by_age, "/channels/0/records"), number(&by_age, "/channels/0/jobs")], [200, 199]);
    let by_size = preview(&cluster, "t --retention-bytes 120000");
    assert!((30..100).contains(&number(&by_size, "/channels/0/records")), "{by_size}");
    assert_eq!(number(&preview(&cluster, "later --retention-age 1d"), "/channels/0/delayed"), 1);
    for harmless in ["* --retention-age 3d", "* --retention-bytes 1GiB"] {
        assert_eq!(preview(&cluster, harmless)["channels"], serde_json::json!([]), "{harmless}");
    }

    // An archive that does not answer never looks harmless.
    store.close().unwrap();
    cluster.json(&["restart-node", "--node", "0", "--dir", cluster.text(), "--kill", "--force"]);
    let dry_run = ["channel", "configure", "t", "--retention-age", "3d", "--dry-run"];
    cluster.wait_for(&dry_run, "a warning", |answer| answer["preview"]["channels"][0]["unexamined"] == 200);
}

/// Regression: the preview counted only whole segments for a limit of size. So it called each limit harmless for a channel with
/// one large segment, which retention removed after a few more appends.
#[test]
fn a_limit_of_size_counts_the_records_beyond_it_in_the_newest_segment() {
    let cluster = Cluster::of(1);
    cluster.create("t", &[]);
    cluster.send_with(&["t"], &random_lines(1_000));

    let found = preview(&cluster, "t --retention-bytes 100000");
    assert!(
        found["channels"][0]["records"].as_u64().is_some_and(|count| (800..950).contains(&count)),
        "{found}"
    );
}

#[test]
fn on_a_terminal_a_destructive_change_needs_a_yes_and_a_harmless_one_does_not() {
    let cluster = Cluster::of(1);
    cluster.create("t", &["--partitions", "2"]);
    cluster.send_with(&["t", "--partition", "0"], b"a\nb\nc\n");
    cluster.refused(0, &["work", "t", "--max", "1", "--", "true"]);

    for (flags, risk) in [
        ("--retention-records 1", "up to 2 of 3 records, with 1 unfinished job"),
        ("--partitions 3", "about 66 % of the keys move and lose their order"),
        ("--compact", "all but the last record of each key"),
        ("--delete-unused-after 1d", "after 1 day without use"),
    ] {
        let asked = Terminal::run(&cluster, &format!("channel configure t {flags}"));
        assert!(asked.shown.contains(risk), "{flags}: {}", asked.shown);
        let (text, exit_code) = asked.answer("n\n");
        assert!(text.contains("E3237") && exit_code == Some(1), "{flags}: {text}");
    }
    assert!(!is_set(&cluster, "t", "retention.records"));

    for flags in ["--retention-age 7d", "--set segment.ms=1d", "--partitions 3 --yes", "--compact --dry-run"]
    {
        let unasked = Terminal::run(&cluster, &format!("channel configure t {flags}"));
        assert_eq!(unasked.answer("").1, Some(0), "{flags}");
    }

    assert_eq!(Terminal::run(&cluster, "channel configure t --retention-records 1").answer("y\n").1, Some(0));
    assert!(is_set(&cluster, "t", "retention.records") && !is_set(&cluster, "t", "cleanup.policy"));
    cluster.refused(1, &["channel", "configure", "t", "--partitions", "1", "--dry-run"]);
    let changed = cluster.configure_channel("t", &["--partitions", "4"]);
    assert_eq!(number(&changed, "/preview/channels/0/more_partitions"), 4);
}

#[test]
fn a_yes_does_not_change_a_channel_that_was_created_again_during_the_question() {
    let cluster = Cluster::of(1);
    cluster.create("t", &[]);
    cluster.send_with(&["t"], b"a\nb\n");
    let question = Terminal::run(&cluster, "channel configure t --retention-records 1");
    cluster.delete("t");
    cluster.create("t", &[]);

    assert_eq!(question.answer("y\n").1, Some(1));
    assert!(!is_set(&cluster, "t", "retention.records"));
}

#[test]
fn a_partition_that_is_down_has_unknown_losses_and_does_not_stop_a_script() {
    let (cluster, node) = single_replicas();
    assert_eq!(preview(&cluster, "single --retention-age 7d")["channels"], serde_json::json!([]));
    cluster.kill(node);

    let change = ["channel", "configure", "sin*", "--retention-age", "7d"];
    assert!(cluster.refused(1, &[change.as_slice(), &["--dry-run"]].concat()).contains("E3540"));
    assert!(cluster.refused(0, &change).contains("unknown"));
}
