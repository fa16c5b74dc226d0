//! docs/operations/archive.md: the nodes keep only new records, and a cluster is restored after the loss of
//! all nodes.

use std::path::Path;

use crate::cluster::{Cluster, eventually, flights, number, output};

/// Whether a checkpoint in the store contains `text`.
fn has_checkpoint_with(folder: &Path, text: &[u8]) -> bool {
    std::fs::read_dir(folder).unwrap().any(|entry| {
        let path = entry.unwrap().path();
        if path.is_dir() {
            return has_checkpoint_with(&path, text);
        }
        // The store may replace a file at this moment.
        path.to_string_lossy().contains("/groups/")
            && std::fs::read(&path).is_ok_and(|bytes| bytes.windows(text.len()).any(|part| part == text))
    })
}

#[test]
fn a_cluster_is_restored_after_the_loss_of_all_nodes() {
    let store = tempfile::tempdir().unwrap();
    let url = format!("file://{}", store.path().display());
    let records = flights();
    let cluster = Cluster::with(3, &["--archive", &url]);
    cluster.create("flights", &["--local-retention-age", "1s"]);
    cluster.send("flights", &records);
    cluster.json(&["cursor", "set", "flights", "billing", "700"]);

    let backup = cluster.json(&["backup"]);
    assert_eq!(number(&backup, "/partitions/0/archived"), 2_000, "{backup}");

    // The nodes remove the records, and clients read them from the archive.
    cluster.wait_for(&["channel", "describe", "flights"], "only the archive has the records", |described| {
        described["starts"][0]["nodes"]["offset"] == 2_000
    });
    assert!(cluster.consume(&["flights", "--until-end"]) == records, "other records than before");

    // The state before a mistake, beside the original.
    let earlier = ["restore", "--channel", "flights", "--as", "earlier", "--until", "2000"];
    let mistake = b"a mistake,,,,,,,,,key\n";
    cluster.send("flights", mistake);
    cluster.json(&["backup"]);

    let restored = cluster.json(&earlier);
    assert!(cluster.consume(&["earlier", "--until-end"]) == records, "{restored}");
    let records = [records.as_slice(), mistake].concat();

    drop(cluster);
    let cluster = Cluster::start();
    let restored = cluster.json(&["restore", "--from", &url]);
    assert!(cluster.consume(&["flights", "--until-end"]) == records, "{restored}");
    assert_eq!(number(&cluster.json(&["cursor", "get", "flights", "billing"]), "/offset"), 700);
    let again = cluster.json(&["restore", "--from", &url]);
    assert!(cluster.consume(&["flights", "--until-end"]) == records, "repeated: {again}");

    cluster.json(&["channel", "delete", "flights"]);
    let deleted = cluster.json(&["restore", "--from", &url, "--channel", "flights"]);
    assert!(cluster.consume(&["flights", "--until-end"]) == records, "under a deleted name: {deleted}");
}

/// Regression: the restore took the original for an interrupted copy, and trimmed it to the start of the archive.
#[test]
fn a_restore_leaves_a_channel_alone_that_has_older_records_than_the_archive() {
    let store = tempfile::tempdir().unwrap();
    let url = format!("file://{}", store.path().display());
    let records = flights();
    let cluster = Cluster::with(1, &["--archive", &url]);
    cluster.create("flights", &[]);
    cluster.send("flights", &records);

    // The archive gets a checkpoint with the end of the log, but no segment: the only one has not ended.
    cluster.json(&["cursor", "set", "flights", "billing", "700"]);
    let is_archived = |name: &[u8]| has_checkpoint_with(store.path(), name);
    eventually("the archive has checkpoints", || is_archived(b"flights") && is_archived(b"billing"));

    let refused = output(&mut cluster.command(&["restore", "--channel", "flights"]));
    assert!(
        refused.status.code() == Some(1) && String::from_utf8_lossy(&refused.stdout).contains("E3282"),
        "{refused:?}"
    );
    assert!(cluster.consume(&["flights", "--until-end"]) == records);
}
