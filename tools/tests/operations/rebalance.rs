//! The procedures of docs/operations/rebalance.md.

use serde_json::json;

use super::Stream;
use crate::cluster::{Cluster, number};

#[test]
fn a_paused_cluster_is_not_called_balanced_and_fills_its_new_node_afterwards() {
    let cluster = Cluster::start();
    cluster.create("flights", &["--partitions", "16"]);
    let set =
        cluster.json(&["cluster", "rebalance", "--pause", "--bandwidth", "8MiB", "--rebuild-after", "15m"]);
    let expected = json!({ "paused": true, "copy_bytes_per_second": 8 << 20, "rebuild_after_ms": 900_000 });
    assert_eq!(set["settings"], expected);

    cluster.add_node();
    let refused = cluster.refused(4, &["cluster", "rebalance", "--wait", "--change-seconds", "120"]);
    assert!(refused.contains("E3477") && refused.contains("--resume"), "{refused}");

    let done = cluster.json(&["cluster", "rebalance", "--resume", "--wait", "--change-seconds", "120"]);
    assert_eq!((&done["state"], &done["moves"]), (&json!("balanced"), &json!([])));
    assert!(number(&done, "/nodes/3/partitions_led") > 0, "{done}");
}

#[test]
fn a_channel_changes_its_replicas_under_load_and_a_drained_node_leads_only_what_no_other_can() {
    let cluster = Cluster::start();
    let mut stream = Stream::begin(&cluster);
    let replicas =
        |count| ["channel", "configure", "flights", "--replicas", count, "--change-seconds", "120"];
    cluster.refused(1, &replicas("5"));
    cluster.configure_channel("flights", &["--set", "min.insync.replicas=2"]);
    assert!(cluster.refused(1, &replicas("1")).contains("min.insync.replicas"));

    cluster.configure_channel("flights", &["--reset", "min.insync.replicas"]);
    cluster.json(&["cluster", "rebalance", "--pause"]);
    let changed = cluster.json(&replicas("1"));
    assert_eq!(changed["replication"], json!({ "replicas": 1, "partitions": 1, "partitions_done": 1 }));
    stream.go_on(500);

    let only = cluster.leader();
    let [first, second, last] = [0, 1, 2].map(|step| ((only + step) % 3).to_string());
    let kept = |node: &str| {
        cluster.json(&["cluster", "drain", node, "--change-seconds", "120"])["still_leads"]
            .as_array()
            .unwrap()
            .len()
    };

    assert_eq!((kept(&first), kept(&second)), (1, 0));
    assert!(cluster.refused(1, &["cluster", "drain", &last]).contains("last reachable"));
    cluster.json(&["cluster", "drain", &second, "--undo"]);

    cluster.json(&replicas("3"));
    assert_eq!(kept(&first), 0);
    cluster.wait_for(&["cluster", "status"], "the status shows the drain", |status| {
        status.pointer(&format!("/nodes/{only}/drained")) == Some(&json!(true))
    });
    stream.finish(&cluster, &[0, 1, 2]);
}

/// Regression: a refused `channel configure` said that nothing was done, but had changed retention and partitions. It also
/// compared `min.insync.replicas` with the old number of replicas.
#[test]
fn a_refused_configure_changes_nothing_and_min_insync_changes_with_the_replicas() {
    let cluster = Cluster::start();
    cluster.json(&["channel", "create", "orders", "--partitions", "2"]);
    let configure = |options: &'static str| -> Vec<&str> {
        "channel configure orders --change-seconds 120".split(' ').chain(options.split(' ')).collect()
    };
    let state = || {
        let found = cluster.json(&["channel", "describe", "orders"]);
        (
            found["settings"].clone(),
            number(&found, "/replication/partitions"),
            number(&found, "/replication/replicas"),
        )
    };

    let before = state();
    for options in [
        "--replicas 5 --retention-records 7 --partitions 3",
        "--retention-records 7 --partitions 1",
        "--replicas 1 --partitions 1",
        "--replicas 1 --set min.insync.replicas=2",
    ] {
        cluster.refused(1, &configure(options));
        assert_eq!(state(), before, "{options}");
    }

    cluster.json(&configure("--set min.insync.replicas=2"));
    cluster.json(&configure("--replicas 1 --set min.insync.replicas=1"));
    cluster.json(&configure("--replicas 3 --set min.insync.replicas=2"));
}
