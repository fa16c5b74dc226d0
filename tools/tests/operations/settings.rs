//! Settings and partitions of a channel, changed on the command line.

use serde_json::Value;

use crate::cluster::{Cluster, flights, number, split_lines};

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
    let changed = cluster.json(&[&["channel", "configure", "orders"][..], &change].concat());
    assert_eq!(setting(&changed, "max.message.bytes"), ("5000".to_owned(), true));
    assert_eq!(setting(&changed, "retention.ms"), ("-1".to_owned(), true));
    assert_eq!(changed["partitions"].as_array().unwrap().len(), 3);

    let refused = cluster.refused(1, &["channel", "create", "other", "--set", "flush.ms=5"]);
    assert!(refused.contains("flush.ms"), "{refused}");
    cluster.refused(2, &["channel", "create", "other", "--set", "segment.ms"]);
}

/// The channel has the limit from `logs.*`, because it has none of its own. The node removes its old
/// records, and says which setting did not keep them.
#[test]
fn old_records_are_removed_by_the_defaults_of_a_channel() {
    let cluster = Cluster::of(1);
    let defaults = cluster.json(&["channel", "configure", "logs.*", "--retention-records", "500"]);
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
    assert!(cluster.log(0).contains("removed old records"), "{}", cluster.log(0));

    // A limit that no log can meet is refused with the allowed range.
    let refused = cluster.refused(1, &["channel", "configure", "orders", "--retention-bytes", "1MiB"]);
    assert!(refused.contains("retention.bytes") && refused.contains("at least 134217728"), "{refused}");
    let refused = cluster.refused(1, &["channel", "configure", "orders", "--local-retention-bytes", "1MiB"]);
    assert!(refused.contains("local.retention.bytes") && refused.contains("at least 134217728"), "{refused}");
    let refused = cluster.refused(2, &["channel", "configure", "orders", "--retention-age", "-5d"]);
    assert!(["--retention-age", "-5d", "above 0"].iter().all(|part| refused.contains(part)), "{refused}");
    cluster.json(&["channel", "create", "small", "--retention-bytes", "1MiB"]);
}
