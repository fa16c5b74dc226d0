//! The name of a cluster, settings with units, and who reads a channel.

use crate::cluster::{Cluster, output};

/// What a successful command prints to standard output and to standard error.
fn both(cluster: &Cluster, line: &str) -> [String; 2] {
    let done = output(&mut cluster.command(&line.split(' ').collect::<Vec<_>>()));
    assert!(done.status.success(), "{done:?}");
    [done.stdout, done.stderr].map(|bytes| String::from_utf8(bytes).unwrap())
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the configuration of a real node")]
fn a_change_names_the_cluster_and_a_restart_keeps_the_newest_name() {
    let cluster = Cluster::of(1);
    let id = cluster.json(&["status"])["cluster_id"].as_str().unwrap().to_owned();
    let [_, note] = both(&cluster, "channel create orders --set segment.ms=36h");
    assert!(note.ends_with(&format!("cluster: {id:.8}\n")), "{note}");

    cluster.down();
    let config = cluster.dir().join("node-0/config.toml");
    let keys = std::fs::read_to_string(&config).unwrap();
    std::fs::write(config, format!("cluster_name = \"first\"\n{keys}")).unwrap();
    cluster.up();
    cluster.wait_until("the first name", |status| status["cluster_name"] == "first");
    cluster.refused(2, &["cluster", "name", "two words"]);
    cluster.json(&["cluster", "name", "prod-eu"]);
    cluster.down();
    cluster.up();

    let [text, note] = both(&cluster, "channel configure orders --set retention.bytes=1GiB");
    assert!(note.ends_with("cluster: prod-eu\n") && !text.contains("prod-eu"), "{note}{text}");
    let first: Vec<_> = text.lines().skip(1).take(2).flat_map(str::split_whitespace).collect();
    assert_eq!(first, ["retention.bytes", "1", "GiB", "segment.ms", "36", "hours"]);

    let [json, note] = both(&cluster, "--json channel configure orders --set retention.ms=7d");
    assert!(json.contains("\"604800000\"") && !note.contains("prod-eu"), "{note}{json}");
    let [events, note] = both(&cluster, "events");
    assert!(events.contains("from `first` to `prod-eu`") && !note.contains("prod-eu"), "{note}{events}");
}

#[test]
fn a_consumer_without_a_group_is_a_reader_until_it_disconnects() {
    let cluster = Cluster::of(1);
    cluster.create("watched", &[]);
    let consumer = cluster.follow(&["consume", "watched", "--follow"]);
    let readers = ["channel", "readers", "watched"];
    let found = cluster.wait_for(&readers, "the consumer", |found| found["fetching"].as_u64() > Some(0));
    assert!(found["clients"][0]["software"].as_str().unwrap().starts_with("tidelog "), "{found}");
    consumer.terminate();
    cluster.wait_for(&readers, "no consumer", |found| found["fetching"] == 0);
}
