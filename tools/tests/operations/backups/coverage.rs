//! docs/reference/restore.md: how far a restore covers each partition, and backups by schedule.

use serde_json::json;

use super::{archived_cluster, incomplete, objects, records};
use crate::cluster::{Cluster, number, output};

#[test]
fn a_partition_is_covered_up_to_its_first_lost_record() {
    let (old, store, url) = archived_cluster();
    old.create("orders", &[]);
    for (name, start) in [("a", 0), ("b", 100), ("c", 200)] {
        old.send("orders", &records(start..start + 100));
        old.json(&["backup", "--name", name]);
    }

    drop(old);
    let manifests = objects(store.path(), "/logs/");
    let first: serde_json::Value = serde_json::from_slice(&std::fs::read(&manifests[0]).unwrap()).unwrap();
    let new = Cluster::of(1);
    let whole =
        output(&mut new.command(&["restore", "--from", &url, "--channel", "orders", "--as", "whole"]));
    assert!(whole.status.success(), "{whole:?}");
    assert!(String::from_utf8_lossy(&whole.stdout).contains("partitions are covered until 20"), "{whole:?}");

    std::fs::remove_file(&manifests[1]).unwrap();
    let restored = incomplete(&new, &["--from", &url]);
    let covered = json!({ "offset": 100, "time_ms": first["last_append_time"] });
    assert_eq!(restored["partitions"][0]["covered"], covered, "{restored}");
    assert_eq!(number(&restored, "/partitions/0/offsets/1"), 300);
}

/// Regression: the archived list of channels had a partition, and the older checkpoint of its group did not. The restore
/// created it empty, and printed "verified".
#[test]
fn a_partition_that_no_checkpoint_has_is_not_verified() {
    let (old, store, url) = archived_cluster();
    old.json(&["backup", "--name", "early"]);
    old.create("late", &[]);
    old.send("late", &records(0..100));
    old.json(&["backup", "--name", "late"]);
    drop(old);

    let catalogues = objects(store.path(), "/groups/0/");
    let newer = ["/groups/", "/backups/late/", "/logs/", "/pieces/", "/coverage/"];
    for object in newer.into_iter().flat_map(|part| objects(store.path(), part)) {
        if !catalogues.contains(&object) {
            std::fs::remove_file(object).unwrap();
        }
    }

    let restored = incomplete(&Cluster::of(1), &["--from", &url]);
    assert!(
        restored["missing"].to_string().contains("no archived checkpoint has this partition"),
        "{restored}"
    );
    assert_eq!(restored["partitions"][0]["covered"], json!({ "offset": 0, "time_ms": null }));
}

#[test]
fn a_restore_compares_the_end_of_the_archive_with_the_time_of_the_loss() {
    let (cluster, _store, _) = archived_cluster();
    cluster.create("orders", &[]);
    cluster.json(&["backup"]);
    let restore = |lost_at| ["restore", "--channel", "orders", "--as", "copy", "--lost-at", lost_at];
    cluster.wait_for(&restore("2999-01-01"), "the first report", |restored| {
        restored.to_string().contains("min before --lost-at")
    });
    assert_eq!(cluster.json(&restore("1m"))["complete"], true);
}

#[test]
fn a_cluster_with_a_schedule_takes_the_backup_that_is_due() {
    let (cluster, _store, _) = archived_cluster();
    cluster.create("orders", &[]);
    cluster.send("orders", &records(0..100));
    cluster.down();

    let path = cluster.dir().join("node-0/config.toml");
    let config = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, config.replace("[archive]\n", "[archive]\nbackup_hours = 24\n")).unwrap();
    cluster.up();

    let listed =
        cluster.wait_for(&["backup", "list"], "there is a backup", |it| it["backups"][0].is_object());
    let name = listed["backups"][0]["name"].as_str().unwrap();
    assert!(name.starts_with("scheduled-") && name.ends_with("-0000"), "{listed}");
    assert!(listed["backups"][0]["expires"].is_string(), "{listed}");
    cluster.json(&["restore", "--backup", name, "--channel", "orders", "--as", "copy"]);
    assert!(cluster.consume(&["copy", "--until-end"]) == records(0..100));
}
