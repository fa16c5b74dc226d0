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
