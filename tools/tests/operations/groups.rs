//! `tidelog group` on a group without members, as an operator prepares one. `kafka-clients` tests
//! groups with members.

use serde_json::{Value, json};

use crate::cluster::{Cluster, flights, number};

/// An operator moves a group to an offset, to the end and to a time, and looks at its lag each time.
#[test]
fn an_operator_moves_a_consumer_group() {
    let cluster = Cluster::start();
    cluster.create("flights", &[]);
    let mut producer = cluster.produce("flights", "100");
    producer.feed(&flights());
    assert_eq!(producer.finish().1, Some(0));
    let refused = cluster.refused(1, &["group", "describe", "billing"]);
    assert!(refused.contains("E3274"), "{refused}");

    let reset = |to: &str, more: &[&str]| {
        cluster.json(&[&["group", "reset", "billing", "--to", to, "--channel", "flights"], more].concat())
    };
    let planned = reset("500", &[]);
    let step = json!([{ "channel": "flights", "partition": 0, "committed": null, "to": 500 }]);
    assert_eq!((planned.get("applied"), planned.get("partitions")), (Some(&Value::Bool(false)), Some(&step)));
    cluster.refused(1, &["group", "describe", "billing"]);

    for (to, lag) in [("500", 1_500), ("9999", 0), ("latest", 0), ("earliest", 2_000), ("1h", 2_000)] {
        reset(to, &["--apply"]);
        let group = cluster.json(&["group", "describe", "billing"]);
        assert_eq!(number(&group, "/lag"), lag, "after a reset to {to}: {group}");
        assert_eq!(number(&group, "/partitions/0/end"), 2_000);
    }

    let listed = cluster.wait_for(&["group", "list"], "the lag is measured", |listed| {
        listed["groups"][0]["lag"] == 2_000 && listed["groups"][0]["lag_seconds"].is_u64()
    });
    let seconds = &listed["groups"][0]["lag_seconds"];
    let group =
        json!({ "group": "billing", "state": "Empty", "members": 0, "lag": 2_000, "lag_seconds": seconds });
    assert_eq!(listed["groups"], json!([group]));

    cluster.json(&["group", "delete", "billing"]);
    let refused = cluster.refused(1, &["group", "delete", "billing"]);
    assert!(refused.contains("E3274"), "{refused}");
}
