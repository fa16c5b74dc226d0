//! `channel purge`, and the questions of deletions on a terminal.

use super::health::single_replicas;
use super::transactions::abandon;
use crate::cluster::{Cluster, Terminal, number};

#[test]
fn on_a_terminal_each_deletion_says_what_is_at_stake_and_needs_a_yes() {
    let store = tempfile::tempdir().unwrap();
    let cluster =
        Cluster::with(1, &["--name", "prod-eu", "--archive", &format!("file://{}", store.path().display())]);
    cluster.create("t", &[]);
    cluster.send_with(&["t"], b"a\nb\nc\n");
    cluster.consume(&["t", "--group", "billing", "--max", "1"]);
    cluster.refused(0, &["work", "t", "--group", "jobs", "--until-empty", "--", "sh", "-c", "exit 65"]);
    cluster.json(&["cursor", "set", "t", "export", "2"]);
    cluster.json(&["user", "set", "alice", "--password-file", "cluster.toml"]);
    cluster.json(&["backup", "--name", "night"]);
    abandon(&cluster, "shop");

    let deletions = [
        ("transaction abort shop", "its records in 1 partitions"),
        ("user remove alice", "0 permissions"),
        ("cursor delete t export", "offset:  2"),
        ("group discard jobs --all", "3 dead letters"),
        ("group delete jobs", "3 dead letters"),
        ("group delete billing", "its offsets in 1 partitions"),
        ("group delete --empty --apply", "billing"),
        ("channel trim t --to 2", "up to 2 records"),
        ("channel purge t", "cursor `export`"),
        ("channel delete t", "up to 5 records"),
        ("backup delete night", "nothing else keeps"),
    ];

    for ((line, fact), no) in deletions.into_iter().zip(["n\n", "\n", "\x04"].into_iter().cycle()) {
        let asked = Terminal::run(&cluster, line);
        assert!(
            asked.shown.contains("cluster: prod-eu") && asked.shown.contains(fact),
            "{line}: {}",
            asked.shown
        );
        let (text, exit_code) = asked.answer(no);
        assert!(text.contains("E3237") && exit_code == Some(1), "{line}: {text}");
    }
    assert_eq!(cluster.consume(&["t"]), b"a\nb\nc\n");

    for (line, _) in deletions {
        let unasked = Terminal::run(&cluster, &format!("{line} --yes"));
        let shown = unasked.shown.clone();
        assert_eq!(unasked.answer("").1, Some(0), "{line}: {shown}");
        if line == "channel purge t" {
            assert!(shown.contains("backups keep") && cluster.consume(&["t"]).is_empty(), "{shown}");
        }
    }
}

#[test]
fn a_yes_spares_a_channel_that_was_created_again_during_the_question() {
    let cluster = Cluster::of(1);
    cluster.create("asked", &[]);
    cluster.send_with(&["asked"], b"old\n");

    let lines = ["channel delete asked", "channel purge asked", "channel trim asked --to 1"];
    let questions = lines.map(|line| Terminal::run(&cluster, line));
    cluster.delete("asked");
    cluster.create("asked", &["--start-offset", "0"]);
    cluster.send_with(&["asked"], b"new\n");

    for question in questions {
        let (text, exit_code) = question.answer("y\n");
        assert!(exit_code == Some(1) && !text.contains("E3237"), "{text}");
    }
    assert!(cluster.refused(1, &["channel", "purge", "asked", "--generation", "0"]).contains("E3117"));
    assert_eq!(cluster.consume(&["asked"]), b"new\n");

    let question = Terminal::run(&cluster, "channel purge asked");
    cluster.send_with(&["asked"], b"not shown\n");
    assert_eq!(question.answer("yes\n").1, Some(0));
    assert_eq!(cluster.consume(&["asked"]), b"not shown\n");
}

#[test]
fn a_purge_passes_queues_and_compaction_but_fails_at_an_open_transaction() {
    let cluster = Cluster::of(1);
    cluster.create("t", &["--partitions", "3"]);
    for partition in ["0", "1"] {
        cluster.send_with(&["t", "--partition", partition], b"a\nb\n");
    }

    cluster.refused(0, &["work", "t", "--max", "1", "--", "true"]);
    abandon(&cluster, "shop");
    cluster.configure_channel("t", &["--set", "cleanup.policy=compact"]);

    let refused = cluster.refused(1, &["channel", "purge", "t"]);
    assert!(refused.contains("E3482") && refused.contains("hold 2 offsets"), "{refused}");
    assert_eq!(cluster.consume(&["t", "--uncommitted"]), b"x\ny\n", "the transaction stays whole");

    cluster.json(&["transaction", "abort", "shop"]);
    assert_eq!(number(&cluster.json(&["channel", "purge", "t"]), "/deleted"), 3, "with the control batch");
    assert_eq!(cluster.consume(&["t", "--uncommitted"]), b"");
    assert_eq!(cluster.printed(&["work", "t", "--until-empty", "--", "cat"]), (String::new(), Some(0)));
}

#[test]
fn with_a_partition_down_the_size_is_unknown_and_a_purge_deletes_nothing() {
    let (cluster, node) = single_replicas();
    cluster.kill(node);

    let refused = cluster.refused(1, &["channel", "purge", "single"]);
    assert!(refused.contains("E3481") && refused.contains("partition 1"), "{refused}");
    assert_eq!(cluster.consume(&["single", "--partition", "0"]), b"0\n");

    let asked = Terminal::run(&cluster, "channel delete single");
    for unknown in ["size:    unknown", "deletes: unknown", "readers: unknown"] {
        assert!(asked.shown.contains(unknown), "{}", asked.shown);
    }
    assert_eq!(asked.answer("n\n").1, Some(1));
}
