//! `consume` with conditions and `--last`.

use crate::cluster::Cluster;

#[test]
fn consume_searches_all_partitions_and_prints_whole_records() {
    let cluster = Cluster::of(1);
    cluster.create("searched", &["--partitions", "20", "--set", "max.message.bytes=4000000"]);
    let send = |lines: &str, header| {
        cluster.send_with(&["searched", "--key-column", "1", "--header", header], lines.as_bytes());
    };
    let found =
        |flags: &[&str]| String::from_utf8(cluster.consume(&[&["searched"], flags].concat())).unwrap();
    send(&(0..200).map(|number| format!("order-{number},new\n")).collect::<String>(), "by=shop");

    let large = format!("large,{}\n", "x".repeat(1_500_000));
    send(&large, "by=shop");
    send("order-17,paid\n", "by=bank");
    send("order-3,sent\n", "by=store");

    assert_eq!(found(&["--key", "order-17"]), "order-17,new\norder-17,paid\n");
    assert_eq!(found(&["--last", "2"]), "order-17,paid\norder-3,sent\n");
    assert_eq!(found(&["--header", "by=bank", "--from", "1h"]), "order-17,paid\n");
    assert_eq!(found(&["--text", "new", "--max", "150"]).lines().count(), 150);
    assert_eq!(found(&["--until", "1h"]), "");
    assert!(found(&["--key", "large"]) == large);
    assert!(cluster.refused(2, &["consume", "searched", "--continue", "1"]).contains("E3456"));

    let follower = cluster.follow(&["consume", "searched", "--key", "order-3", "--last", "1", "--follow"]);
    assert_eq!(follower.line().trim_end(), "order-3,sent");
    send("order-4,sent\norder-3,delivered\n", "by=store");
    assert_eq!(follower.line().trim_end(), "order-3,delivered");
    assert_eq!(follower.terminate(), Some(0));
}

/// Regression: only a search followed added partitions. Without conditions, the command silently left them out.
#[test]
fn consume_follows_added_partitions_without_conditions_too() {
    let cluster = Cluster::of(1);
    cluster.create("widened", &["--partitions", "1"]);
    cluster.send_with(&["widened"], b"old\n");
    let follower = cluster.follow(&["consume", "widened", "--follow"]);
    assert_eq!(follower.line().trim_end(), "old");
    cluster.json(&["channel", "configure", "widened", "--partitions", "2"]);
    cluster.send_with(&["widened", "--partition", "1"], b"new\n");
    assert_eq!(follower.line().trim_end(), "new");
    assert_eq!(follower.terminate(), Some(0));
}
