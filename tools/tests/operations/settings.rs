//! Settings and partitions of a channel, changed on the command line.

use serde_json::Value;

use crate::cluster::{Cluster, eventually, flights, number, split_lines};

/// Value of a setting, and whether the nodes act on it.
fn setting(described: &Value, name: &str) -> (String, bool) {
    let settings = described["settings"].as_array().unwrap();
    let found = settings.iter().find(|setting| setting["name"] == name).unwrap();
    (found["value"].as_str().unwrap().to_owned(), found["is_enforced"].as_bool().unwrap())
}

#[test]
fn a_channel_is_created_configured_and_described_with_settings() {
    let cluster = Cluster::of(1);
    cluster.json(&["channel", "create", "orders", "--set", "retention.ms=1000"]);
    let described = cluster.json(&["channel", "describe", "orders"]);
    assert_eq!(setting(&described, "retention.ms"), ("1000".to_owned(), true));

    let change = ["--set", "max.message.bytes=5000", "--reset", "retention.ms", "--partitions", "3"];
    let changed = cluster.configure_channel("orders", &change);
    assert_eq!(setting(&changed, "max.message.bytes"), ("5000".to_owned(), true));
    assert_eq!(setting(&changed, "retention.ms"), ("-1".to_owned(), true));
    assert_eq!(changed["partitions"].as_array().unwrap().len(), 3);

    let refused = cluster.refused(1, &["channel", "create", "other", "--set", "flush.minutes=5"]);
    assert!(refused.contains("flush.minutes"), "{refused}");
    cluster.refused(1, &["channel", "configure", "orders", "--reset", "flush.minutes"]);
    let stored = cluster.configure_channel("orders", &["--set", "flush.ms=5"]);
    assert_eq!(setting(&stored, "flush.ms"), ("5".to_owned(), false));
    cluster.refused(2, &["channel", "create", "other", "--set", "segment.ms"]);
}

/// Regression: `describe` said that a local limit had no effect, but not why.
#[test]
fn describe_says_that_a_local_limit_needs_an_archive() {
    let cluster = Cluster::of(1);
    cluster.json(&["channel", "create", "orders", "--set", "local.retention.ms=1000"]);

    let (text, _) = cluster.printed(&["channel", "describe", "orders"]);

    assert!(text.contains("no effect without an archive"), "{text}");
}

/// The channel has the limit from `logs.*`, because it has none of its own. The node removes its old
/// records, and says which setting did not keep them.
#[test]
fn old_records_are_removed_by_the_defaults_of_a_channel() {
    let cluster = Cluster::of(1);
    let defaults = cluster.configure_channel("logs.*", &["--retention-records", "500"]);
    assert_eq!(setting(&defaults, "retention.records"), ("500".to_owned(), true));
    cluster.json(&["channel", "create", "logs.app", "orders"]);

    let records = flights();
    let (hundred, _) = split_lines(&records, 100);
    // A segment ends between two checks only, so the records must not arrive all at once.
    let described =
        cluster.wait_for(&["channel", "describe", "logs.app"], "records are removed", |described| {
            cluster.send("logs.app", hundred);
            number(described, "/partitions/0/log_start") > 0
        });

    assert_eq!(setting(&described, "retention.records"), ("500".to_owned(), true));
    let [start, end] =
        ["log_start", "high_watermark"].map(|at| number(&described, &format!("/partitions/0/{at}")));
    assert!(end - start >= 500, "{start}..{end}");
    eventually("the node logs the removal", || cluster.log(0).contains("removed old records"));

    let refused = cluster.refused(2, &["channel", "configure", "orders", "--retention-age", "-5d"]);
    assert!(["--retention-age", "-5d", "above 0"].iter().all(|part| refused.contains(part)), "{refused}");
}

/// Story: a size limit below 128 MiB was refused for a channel that existed, because its segments had that size.
#[test]
fn a_later_size_limit_removes_old_records() {
    let cluster = Cluster::of(1);
    cluster.json(&["channel", "create", "orders"]);
    cluster.configure_channel("orders", &["--retention-bytes", "1"]);
    let records = flights();
    let (some, _) = split_lines(&records, 500);
    cluster.wait_for(&["channel", "describe", "orders"], "records are removed", |described| {
        cluster.send("orders", some);
        number(described, "/partitions/0/log_start") > 0
    });
}

/// The source has a promise that the new cluster cannot keep, and a batch above the limit of its nodes.
#[test]
fn a_smaller_cluster_imports_a_channel_with_all_its_settings() {
    let old = Cluster::of(3);
    let new = Cluster::of(1);
    let set = [
        "min.insync.replicas=2",
        "max.message.bytes=3000000",
        "min.cleanable.dirty.ratio=1.0E-4",
        "leader.replication.throttled.replicas=0:1,1:2",
        "segment.bytes=100000",
    ];

    old.create("orders", &set.iter().flat_map(|one| ["--set", one]).collect::<Vec<_>>());
    // A line of 2 MB that no codec makes much smaller.
    let letters = (0..2_000_000_u64).scan(1_u64, |state, _| {
        *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        Some(b'0' + u8::try_from(*state >> 58).unwrap())
    });
    let large: Vec<u8> = letters.chain(*b",,,,,,,,,key\n").collect();
    old.send("orders", &large);

    let before = old.wait_for(&["channel", "describe", "orders"], "a leader", |described| {
        described["partitions"][0]["leader"].is_u64()
    });
    let leader = number(&before, "/partitions/0/leader");
    old.down();

    let data = old.dir().join(format!("node-{leader}/data"));
    new.json(&["import", "orders", "--data-dir", data.to_str().unwrap()]);
    let after = new.json(&["channel", "describe", "orders"]);
    assert_eq!(
        (&after["settings"], number(&after, "/partitions/0/high_watermark")),
        (&before["settings"], 1)
    );
}
