//! docs/formats/archive.md, "Two histories": an unsafe recovery leaves discarded segments in the archive, and then
//! the store loses a segment of the new history.

use std::path::Path;

use serde_json::json;

use super::backups::{incomplete, objects, records};
use super::restored_clients::archived_cluster;
use crate::cluster::{Cluster, eventually, output};

/// A cluster, its store and the URL of that. The backups have these segments:
/// ```text
/// first 0..100 --- discarded 100..200 --- discarded-too 200..300
///              '-- second 100..250 ------ third 250..300
/// ```
fn recovered_cluster() -> (Cluster, tempfile::TempDir, String) {
    let (cluster, store, url) = archived_cluster();
    let [data, earlier] = ["node-0/data", "earlier"].map(|name| cluster.dir().join(name));
    let save = |name, numbers| {
        cluster.send("orders", &records(numbers));
        cluster.json(&["backup", "--name", name]);
    };
    cluster.create("orders", &[]);
    save("first", 0..100);
    cluster.down();
    assert!(std::process::Command::new("cp").arg("-a").args([&data, &earlier]).status().unwrap().success());

    cluster.up();
    save("discarded", 100..200);
    save("discarded-too", 200..300);
    cluster.down();
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&earlier, &data).unwrap();
    for file in objects(&data.join("raft"), "/raft/") {
        std::fs::write(&file, vec![0xa5; std::fs::read(&file).unwrap().len()]).unwrap();
    }

    cluster.json(&["cluster", "recover", "--data-dir", data.to_str().unwrap(), "--accept-loss", "--yes"]);
    cluster.up();
    save("second", 1_100..1_250);
    save("third", 1_250..1_300);
    (cluster, store, url)
}

fn lose_second_segment(store: &Path) {
    std::fs::remove_file(&objects(store, "00100-00000000000000000250-")[0]).unwrap();
}

/// Regression: chains prove nothing across a gap, so the restore continued with the segment that ended last.
#[test]
fn records_that_a_recovery_has_discarded_fill_no_gap() {
    let (old, store, url) = recovered_cluster();
    drop(old);
    lose_second_segment(store.path());

    let new = Cluster::of(1);
    let from = ["--from", &url, "--channel", "orders", "--as"];
    for point in [&["named", "--backup", "third"][..], &["newest"]] {
        let restored = incomplete(&new, &[&from, point].concat());
        assert_eq!(restored["partitions"][0]["lost"], json!([[100, 250]]), "{restored}");
        assert!(new.consume(&[point[0], "--until-end"]) == [records(0..100), records(1_250..1_300)].concat());
    }

    new.json(&[&["restore"][..], &from, &["before", "--backup", "discarded"]].concat());
    assert!(new.consume(&["before", "--until-end"]) == records(0..200));
}

/// Regression: the list took a discarded segment for a part of the backup, and showed only `200..250` as missing.
#[test]
fn the_list_shows_all_that_a_restore_will_lack() {
    let (cluster, store, url) = recovered_cluster();
    cluster.down();
    lose_second_segment(store.path());
    let listed = cluster.json(&["backup", "list", "--from", &url]);
    let backups = listed["backups"].as_array().unwrap();
    let missing: Vec<_> = backups.iter().map(|backup| &backup["partitions"][0]["missing"]).collect();
    assert_eq!(json!(missing), json!([[], [], [], [[100, 250]], [[100, 250]]]), "{listed}");
}

/// Regression: a discarded segment that reached beyond the end of a backup passed for its last one. A restore without
/// the manifest of the backup searches for this segment in the same way as the completion of a backup.
#[test]
fn no_backup_ends_in_a_discarded_segment() {
    let (old, store, url) = recovered_cluster();
    drop(old);
    lose_second_segment(store.path());
    std::fs::remove_file(&objects(store.path(), "/backups/second/manifest")[0]).unwrap();

    let new = Cluster::of(1);
    let restored = incomplete(&new, &["--from", &url, "--backup", "second"]);
    assert_eq!(restored["partitions"][0]["lost"], json!([[100, 250]]), "{restored}");
    assert!(new.consume(&["orders", "--until-end"]) == records(0..100));
}

/// Regression: a backup named only `200..250` as lost, and consumers could not read the records before the gap.
#[test]
fn backups_and_consumers_name_the_gap_in_records_that_only_the_archive_has() {
    let (cluster, store, _) = recovered_cluster();
    cluster.configure_channel("orders", &["--local-retention-age", "1s"]);
    let logs = cluster.dir().join("node-0/data/logs");
    eventually("only the archive has the records", || objects(&logs, "00100.seg").is_empty());
    lose_second_segment(store.path());

    let refused = cluster.refused(1, &["backup"]);
    assert!(refused.contains("E1256") && refused.contains("records 100..250"), "{refused}");
    let consumed = output(&mut cluster.command(&["consume", "orders", "--until-end"]));
    let errors = String::from_utf8_lossy(&consumed.stderr);
    assert!(consumed.stdout == records(0..100), "{errors}");
    assert!(
        !consumed.status.success() && errors.contains("E1621") && errors.contains("100..250"),
        "{errors}"
    );
    assert!(cluster.consume(&["orders", "--until-end", "--from", "250"]) == records(1_250..1_300));
}
