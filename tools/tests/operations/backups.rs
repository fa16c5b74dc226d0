//! docs/operations/archive.md: a backup is a point to return to, and a restore says what it lacks.

mod barrier;
mod coverage;
mod queues;
mod transactions;

use std::ops::Range;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::restored_clients::archived_cluster;
use crate::cluster::{Cluster, Process, eventually, number, output, tidelog, tidelogd};

/// Records with these numbers, as `send` takes them.
pub(super) fn records(numbers: Range<u32>) -> Vec<u8> {
    numbers.flat_map(|number| format!("{number},,,,,,,,,key\n").into_bytes()).collect()
}

/// The objects below `folder` whose names have this part, sorted.
pub(super) fn objects(folder: &Path, part: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(objects(&path, part));
        } else if path.to_str().unwrap().contains(part) {
            found.push(path);
        }
    }

    found.sort();
    found
}

/// The result of a restore that must exit with 1.
#[track_caller]
pub(super) fn incomplete(cluster: &Cluster, arguments: &[&str]) -> Value {
    let restore = output(cluster.command(&[&["restore"], arguments].concat()).arg("--json"));
    let result: Value = serde_json::from_slice(&restore.stdout).unwrap();
    assert_eq!((restore.status.code(), &result["complete"]), (Some(1), &json!(false)), "{result}");
    result
}

/// What a user sees of the channels of a cluster, of a cursor and a consumer group, and of the permissions.
fn state(cluster: &Cluster) -> Vec<String> {
    let text =
        |arguments: &[&str]| String::from_utf8(output(&mut cluster.command(arguments)).stdout).unwrap();
    let of_channel = |channel| {
        let settings = text(&["channel", "describe", channel]);
        let retention = settings.lines().find(|line| line.starts_with("retention.ms")).unwrap_or_default();
        let of_partition =
            ["0", "1"].map(|partition| text(&["consume", channel, "--until-end", "--partition", partition]));
        format!("{retention} {of_partition:?}")
    };

    let committed = cluster
        .json(&["group", "describe", "billing"])
        .pointer("/partitions/0/committed")
        .unwrap()
        .to_string();
    vec![
        of_channel("orders"),
        of_channel("payments"),
        text(&["cursor", "get", "orders", "reader"]),
        text(&["acl", "list"]),
        committed,
    ]
}

/// Regression: `backup` waited for the records only. The restore lacked the new channel and the new partition, had
/// the old setting, cursor, offset and permission, and printed "verified".
#[test]
fn each_backup_returns_the_whole_state_of_its_moment() {
    let (old, _store, url) = archived_cluster();
    let move_readers = |to| {
        old.json(&["cursor", "set", "orders", "reader", to]);
        old.json(&[
            "group",
            "reset",
            "billing",
            "--channel",
            "orders",
            "--partition",
            "0",
            "--to",
            to,
            "--apply",
        ]);
    };

    old.create("orders", &[]);
    old.send("orders", &records(0..100));
    old.json(&["acl", "add", "client:former", "read", "channel:orders"]);
    move_readers("10");
    old.json(&["backup", "--name", "monday"]);
    let monday = state(&old);

    old.create("payments", &[]);
    old.send("payments", &records(0..50));
    old.configure_channel("orders", &["--partitions", "2", "--retention-age", "7d"]);
    old.send("orders", &records(100..200));
    old.json(&["acl", "remove", "client:former", "all", "channel:orders"]);
    move_readers("90");
    assert!(old.refused(1, &["backup", "--name", "monday"]).contains("E1255"));

    let name = old.json(&["backup"])["name"].as_str().unwrap().to_owned();
    let newest = state(&old);
    assert!(monday.iter().zip(&newest).all(|(then, now)| then != now), "{monday:?}");
    old.json(&["backup", "delete", &name]);
    assert_eq!(old.json(&["backup", "list"])["backups"].as_array().unwrap().len(), 1);
    drop(old);

    for (point, expected) in [(&["--backup", "monday"][..], monday), (&[], newest)] {
        let new = Cluster::of(1);
        let restored = new.json(&[&["restore", "--from", &url], point].concat());
        assert_eq!(restored["may_lack_results"].is_string(), point.is_empty(), "{restored}");
        assert_eq!(state(&new), expected, "{point:?}");
    }
}

/// Regression: a trim took records out of older backups, and their restore printed "verified".
#[test]
fn a_backup_keeps_trimmed_records_and_is_not_verified_without_them() {
    let (cluster, store, url) = archived_cluster();
    cluster.create("orders", &[]);
    for (name, numbers) in [("a", 0..100), ("b", 100..200)] {
        cluster.send("orders", &records(numbers));
        cluster.json(&["backup", "--name", name, "--keep", "30d"]);
    }

    cluster.json(&["backup", "delete", "b"]);
    cluster.json(&["channel", "trim", "orders", "--to", "200"]);
    cluster.send("orders", &records(200..300));
    cluster.json(&["backup", "--name", "c"]);
    let manifests = |base: u64| objects(store.path(), &format!("/logs/1/0/{base:020}-0000"));
    eventually("the trim reaches the archive", || manifests(100).is_empty());

    cluster.json(&["restore", "--backup", "a", "--channel", "orders", "--as", "copy"]);
    assert!(cluster.consume(&["copy", "--until-end"]) == records(0..100));
    cluster.json(&["restore", "--channel", "orders", "--as", "newest"]);
    assert!(cluster.consume(&["newest", "--until-end"]) == records(200..300));

    let described = cluster
        .wait_for(&["channel", "describe", "orders"], "the leader answers", |it| it["starts"][0].is_object());
    let starts = &described["starts"][0];
    assert_eq!(starts["log"], json!({ "offset": 200, "held_by": "retention", "name": null }));
    assert_eq!(starts["archive"], json!({ "offset": 0, "held_by": "backup", "name": "a" }));

    let listed = cluster.json(&["backup", "list"]);
    let a = &listed["backups"][0];
    let c = &listed["backups"][1];
    let bytes = std::fs::read(&objects(store.path(), "/pieces/1/0/")[0]).unwrap().len();
    assert!(a["bytes"] == bytes && a["exclusive_bytes"] == bytes && a["expires"].is_string(), "{a}");
    assert!(c["bytes"] != 0 && c["exclusive_bytes"] == 0 && c["expires"].is_null(), "{c}");

    cluster.send("orders", &records(300..301));
    let refused = incomplete(&cluster, &["--backup", "c", "--channel", "orders"]);
    assert!(refused["missing"][0].as_str().unwrap().contains("E3279"), "the original has more: {refused}");

    // As the retention of release 0.1 did.
    std::fs::remove_file(&manifests(0)[0]).unwrap();
    let restored = incomplete(&cluster, &["--backup", "a", "--channel", "orders", "--as", "empty"]);
    assert_eq!(restored["partitions"][0]["lost"], json!([[0, 100]]), "{restored}");
    cluster.down();

    let listed = cluster.json(&["backup", "list", "--from", &url]);
    let missing = |backup: usize| &listed["backups"][backup]["partitions"][0]["missing"];
    assert_eq!((missing(0), missing(1)), (&json!([[0, 100]]), &json!([])), "{listed}");
}

/// Regression: one damaged object ended the restore. A missing one cost all older records, and the command succeeded.
/// And downloads refused the segments of a restored log with gaps, which have no digest. So a backup of a
/// restored cluster could not be restored.
#[test]
fn a_lost_object_costs_only_its_own_records() {
    let (old, store, url) = archived_cluster();
    old.create("orders", &[]);
    for (name, start) in [("a", 0), ("b", 100), ("c", 200), ("d", 300), ("e", 400)] {
        old.send("orders", &records(start..start + 100));
        old.json(&["cursor", "set", "orders", "reader", &(start + 100).to_string()]);
        old.json(&["backup", "--name", name]);
    }

    drop(old);
    let pieces = objects(store.path(), "/pieces/");
    let manifests = objects(store.path(), "/logs/");
    let whole = std::fs::read(&pieces[1]).unwrap();
    std::fs::write(&pieces[1], vec![b'!'; whole.len()]).unwrap();
    std::fs::remove_file(&manifests[2]).unwrap();
    std::fs::write(&manifests[4], "{}").unwrap();
    std::fs::write(&objects(store.path(), "/backups/a/manifest")[0], "{}").unwrap();

    let (new, _new_store, _) = archived_cluster();
    for attempt in ["first", "repeated"] {
        let restored = incomplete(&new, &["--from", &url]);
        assert_eq!(
            restored["partitions"][0]["lost"],
            json!([[100, 300], [400, 500]]),
            "{attempt}: {restored}"
        );
        assert!(new.consume(&["orders", "--until-end"]) == [records(0..100), records(300..400)].concat());
    }

    assert_eq!(
        number(&new.json(&["cursor", "get", "orders", "reader"]), "/offset"),
        400,
        "not beyond the end"
    );

    // Regression: a segment with such a gap passed the upload, but no download and no snapshot.
    new.json(&["backup"]);
    new.json(&["restore", "--channel", "orders", "--as", "again"]);
    assert!(new.consume(&["again", "--until-end"]) == [records(0..100), records(300..400)].concat());

    std::fs::write(&pieces[1], whole).unwrap();
    let repaired = incomplete(&new, &["--from", &url, "--backup", "d"]);
    assert!(
        repaired["missing"][0].as_str().unwrap().contains("E3230"),
        "the copy still has its gap: {repaired}"
    );

    incomplete(&new, &["--from", &url, "--backup", "a", "--channel", "orders", "--as", "unproven"]);
    assert!(new.consume(&["unproven", "--until-end"]) == records(0..100));
}

#[test]
fn a_lost_piece_costs_only_its_part_of_a_segment() {
    let (old, store, url) = archived_cluster();
    old.create("large", &[]);
    let lines: Vec<u8> =
        (0..2_600).flat_map(|number| format!("{number:07000},,,,,,,,,key\n").into_bytes()).collect();
    old.send("large", &lines);
    old.json(&["backup"]);
    drop(old);

    let pieces = objects(store.path(), "/pieces/");
    assert_eq!(pieces.len(), 3);
    let lines: Vec<&[u8]> = lines.split_inclusive(|byte| *byte == b'\n').collect();

    let new = Cluster::of(1);
    for (name, piece) in ["first", "middle"].into_iter().zip(pieces) {
        let whole = std::fs::read(&piece).unwrap();
        std::fs::remove_file(&piece).unwrap();
        let listed = new.json(&["backup", "list", "--from", &url]);
        assert_eq!(listed["backups"][0]["partitions"][0]["missing"], json!([[0, 2_600]]), "{listed}");

        let restored = incomplete(&new, &["--from", &url, "--channel", "large", "--as", name]);
        let [from, to] = [0, 1]
            .map(|end| usize::try_from(number(&restored, &format!("/partitions/0/lost/0/{end}"))).unwrap());
        assert!(to - from < 1_500, "a piece has 1,200 records: {restored}");
        assert!(new.consume(&[name, "--until-end"]) == [&lines[..from], &lines[to..]].concat().concat());
        std::fs::write(&piece, whole).unwrap();
    }
}

/// Regression: a cluster that was bootstrapped again had the id and the generations of its predecessor. It took the
/// old archive for its own, and a restore filled `payments` with the records of `debug`.
#[test]
fn a_cluster_that_is_bootstrapped_again_leaves_the_archive_of_its_predecessor_alone() {
    let (cluster, _store, url) = archived_cluster();
    cluster.create("payments", &[]);
    cluster.send("payments", &records(0..100));

    let first = cluster.json(&["backup"])["cluster"].as_str().unwrap().to_owned();
    assert!(cluster.refused(1, &["restore", "--from", &url]).contains("E3284"), "its own is no predecessor");
    cluster.down();

    let node = cluster.dir().join("node-0");
    std::fs::remove_dir_all(node.join("data")).unwrap();
    std::fs::remove_file(cluster.dir().join("cluster.toml")).unwrap();
    let _reborn =
        Process::spawn(tidelogd().current_dir(node).args(["--config", "config.toml", "--bootstrap"]))
            .unwrap();

    cluster.create("debug", &[]);
    cluster.send("debug", &records(500..800));
    cluster.json(&["channel", "trim", "debug", "--to", "200"]);
    let second = cluster.json(&["backup"])["cluster"].as_str().unwrap().to_owned();
    cluster.json(&["restore", "--from", &url]);
    assert!(cluster.consume(&["payments", "--until-end"]) == records(0..100));

    let third = Cluster::of(1);
    let refused = third.refused(1, &["restore", "--from", &url]);
    assert!(
        refused.contains(&format!("{first}: 1 channels (payments)")) && refused.contains(&second),
        "{refused}"
    );
    third.json(&["restore", "--from", &url, "--cluster", &first]);
    assert!(third.consume(&["payments", "--until-end"]) == records(0..100));
}

/// The groups archive their checkpoints independently, so the list of channels may be older than a channel.
#[test]
fn archived_records_of_an_unknown_channel_are_named_and_can_be_restored() {
    let (old, store, url) = archived_cluster();
    old.json(&["backup", "--name", "early"]);
    old.create("late", &[]);
    old.send("late", &records(0..100));
    old.json(&["backup", "--name", "late"]);
    drop(old);

    let newer = ["/groups/0/", "/backups/late/", "/coverage/"]
        .into_iter()
        .flat_map(|part| objects(store.path(), part));
    newer.for_each(|object| std::fs::remove_file(object).unwrap());

    let new = Cluster::of(1);
    let restored = incomplete(&new, &["--from", &url]);
    assert!(restored["missing"][0].as_str().unwrap().contains("--generation 1 --as NAME"), "{restored}");
    new.json(&["restore", "--from", &url, "--generation", "1", "--as", "found"]);
    assert!(new.consume(&["found", "--until-end"]) == records(0..100));
}

/// Regression: the restore set the old default retention first, which removed the records of a living channel.
/// And the channels of a first attempt kept the defaults out for ever.
#[test]
fn a_restore_sets_no_default_that_changes_an_existing_channel() {
    let (old, _store, url) = archived_cluster();
    old.configure_channel("logs.*", &["--retention-age", "1d"]);
    old.configure_channel("debug.*", &["--retention-age", "1d"]);
    old.configure_channel("logs.*", &["--set", "max.message.bytes=65536"]);
    old.configure_channel("logs.audit*", &["--retention-age", "none"]);

    let channels = ["logs.app", "logs.audit"];
    for channel in channels {
        old.create(channel, &[]);
        old.send(channel, &records(0..10));
    }

    old.json(&["backup"]);
    let new = Cluster::of(1);
    new.create("logs.kept", &[]);

    let before = new.json(&["channel", "describe", "logs.kept"])["settings"].clone();
    for attempt in ["first", "repeated"] {
        let missing = incomplete(&new, &["--from", &url])["missing"].clone();
        assert!(
            missing.as_array().unwrap().len() == 1 && missing[0].to_string().contains("logs.kept"),
            "{attempt}: {missing}"
        );
    }
    assert!(!before.is_null() && new.json(&["channel", "describe", "logs.kept"])["settings"] == before);

    new.delete("logs.kept");
    new.json(&["restore", "--from", &url]);
    for channel in channels {
        let settings =
            |cluster: &Cluster| cluster.json(&["channel", "describe", channel])["settings"].clone();
        assert_eq!(settings(&new), settings(&old), "{channel}");
    }
}

/// Regression: a channel kept its records by the default of its prefix. Its verified copy under another name got the
/// retention of the cluster, which emptied it.
#[test]
fn a_copy_keeps_the_retention_that_its_source_had_by_prefix() {
    let (cluster, _store, _) = archived_cluster();
    cluster.configure_channel("*", &["--retention-age", "1d"]);
    cluster.configure_channel("ledger.*", &["--retention-age", "none"]);
    cluster.create("ledger.eu", &[]);
    cluster.send("ledger.eu", &records(0..10));
    cluster.json(&["backup", "--name", "night"]);
    for _attempt in ["first", "repeated"] {
        cluster.json(&["restore", "--backup", "night", "--channel", "ledger.eu", "--as", "copy"]);
    }

    let described = cluster.json(&["channel", "describe", "copy"]);
    let settings = described["settings"].as_array().unwrap();
    let retention = settings.iter().find(|setting| setting["name"] == "retention.ms").unwrap();
    assert_eq!(retention["value"], "-1");
}

/// Regression: no checkpoint has the logs of a deleted channel, so the last archived segment passed for its end.
/// In the first minute after the deletion, a restore printed "verified" without the last records.
#[test]
fn a_deleted_channel_is_not_verified_without_its_last_records() {
    let (cluster, _store, _) = archived_cluster();
    cluster.create("orders", &[]);
    cluster.send("orders", &records(0..100));
    cluster.json(&["backup"]);
    cluster.send("orders", &records(100..150));
    cluster.delete("orders");

    // Nor may a checkpoint from before the deletion, which the archive has for up to a minute.
    incomplete(&cluster, &["--channel", "orders", "--as", "at-once"]);
    cluster.json(&["backup"]);
    let restored = incomplete(&cluster, &["--channel", "orders"]);
    assert_eq!(restored["partitions"][0]["lost"], json!([[100, 150]]), "{restored}");
}

/// Regression: the archived list of channels was older than a deletion, and the checkpoint of the logs was newer. The
/// restore took the first offset of each log for its start, and returned trimmed records.
#[test]
fn trimmed_records_do_not_return_with_a_channel_whose_deletion_is_half_archived() {
    let (old, store, url) = archived_cluster();
    for (name, to) in [("orders", "30"), ("emptied", "100")] {
        old.create(name, &[]);
        old.send(name, &records(0..100));
        old.json(&["channel", "trim", name, "--to", to]);
    }

    old.json(&["backup", "--name", "early"]);
    old.delete("orders");
    old.delete("emptied");
    old.json(&["backup", "--name", "late"]);
    drop(old);

    let newer = ["/groups/0/", "/backups/late/", "/coverage/"]
        .into_iter()
        .flat_map(|part| objects(store.path(), part));
    newer.for_each(|object| std::fs::remove_file(object).unwrap());

    let new = Cluster::of(1);
    for (name, start) in [("orders", 30), ("emptied", 100)] {
        let restored = new.json(&["restore", "--from", &url, "--channel", name]);
        assert_eq!(restored["partitions"][0]["offsets"], json!([start, 100]), "{restored}");
    }
    assert!(new.consume(&["orders", "--until-end"]) == records(30..100));
}

/// Regression: the restore ended before the batch with the offset of `--until`, and printed "verified".
#[test]
fn a_restore_names_the_wanted_records_of_a_batch_that_until_divides() {
    let (cluster, _store, _) = archived_cluster();
    cluster.create("orders", &[]);
    cluster.send("orders", &records(0..100));
    cluster.send("orders", &records(100..200));
    cluster.json(&["backup"]);

    let restored = incomplete(&cluster, &["--channel", "orders", "--as", "copy", "--until", "125"]);
    let end = u32::try_from(number(&restored, "/partitions/0/offsets/1")).unwrap();
    let expected = format!("the records {end}..125: their batch reaches beyond --until");
    assert!(restored["missing"][0].as_str().unwrap().contains(&expected), "{restored}");
    assert!(cluster.consume(&["copy", "--until-end"]) == records(0..end));
}

/// Regression: somebody copied the object with the start of a trimmed log into the folder of another one. The restore
/// left out the records below that offset, and printed "verified".
#[test]
fn a_stray_log_start_in_the_archive_costs_no_record() {
    let (old, store, url) = archived_cluster();
    old.create("orders", &[]);
    for (name, numbers) in [("a", 0..100), ("b", 100..200)] {
        old.send("orders", &records(numbers));
        old.json(&["backup", "--name", name]);
    }

    drop(old);
    let stray = objects(store.path(), "/logs/")[0].with_file_name(format!("{:020}.start", 150));
    std::fs::write(stray, "Retention or a trim has removed the records below this offset.\n").unwrap();

    let new = Cluster::of(1);
    for point in [&["newest"][..], &["named", "--backup", "b"]] {
        new.json(&[&["restore", "--from", &url, "--channel", "orders", "--as"], point].concat());
        assert!(new.consume(&[point[0], "--until-end"]) == records(0..200), "{point:?}");
    }
}

/// Regression: `restore --channel` exited with 1 because the archived list of channels lacked another channel.
#[test]
fn an_unknown_channel_does_not_fail_the_restore_of_another_one() {
    let (old, store, url) = archived_cluster();
    for name in ["early", "late"] {
        old.create(name, &[]);
        old.send(name, &records(0..100));
        old.json(&["backup", "--name", name]);
    }

    drop(old);
    let newer = ["/groups/0/", "/backups/late/", "/coverage/"]
        .into_iter()
        .flat_map(|part| objects(store.path(), part));
    newer.for_each(|object| std::fs::remove_file(object).unwrap());

    let new = Cluster::of(1);
    new.json(&["restore", "--from", &url, "--channel", "early"]);
    assert!(new.consume(&["early", "--until-end"]) == records(0..100));
    incomplete(&new, &["--from", &url]);
}

/// Regression: with `--from`, the command ignored `--profile`, and deleted the backup of another cluster.
#[test]
fn a_backup_is_not_deleted_with_the_profile_of_another_cluster() {
    let (cluster, _store, url) = archived_cluster();
    cluster.json(&["backup", "--name", "night"]);
    let delete = ["backup", "delete", "night", "--from", &url];
    let refused = output(&mut Cluster::of(1).command(&delete));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("E3367"), "{refused:?}");
    cluster.json(&delete);
}

/// Regression: the restore created an empty channel, named no removed record, and printed "verified".
#[test]
fn a_restore_until_a_point_below_the_log_start_is_not_verified() {
    let (cluster, _store, _) = archived_cluster();
    cluster.create("orders", &[]);
    cluster.send("orders", &records(0..100));
    cluster.json(&["channel", "trim", "orders", "--to", "100"]);
    cluster.send("orders", &records(100..200));
    cluster.json(&["backup"]);

    for (until, end) in [("50", 50), ("1h", 100)] {
        let restored = incomplete(&cluster, &["--channel", "orders", "--as", until, "--until", until]);
        assert_eq!(restored["partitions"][0]["removed"], json!([[0, end]]), "{restored}");
        assert!(restored["missing"].to_string().contains("an older backup"), "{restored}");
    }
}

/// Regression: an operator trimmed away damaged records, as `health` had said. Each backup then waited for a repair that could
/// not come, and named no way out. And `doctor` called the removed records lost.
#[test]
fn a_backup_names_the_way_around_damage_before_the_log_start() {
    damage_before_the_log_start(|cluster, _| drop(cluster.down()));
}

/// A sealed segment has a valid footer, so only its upload finds the damage.
#[test]
fn a_backup_names_the_way_around_such_damage_in_a_sealed_segment() {
    damage_before_the_log_start(|cluster, store| {
        cluster.json(&["backup", "--name", "sealing"]);
        cluster.down();
        objects(store, "/logs/1/").into_iter().for_each(|object| std::fs::remove_file(object).unwrap());
    });
}

/// Creates the channel `orders` with 30 records in one segment, and trims the first 20.
fn create_trimmed_orders(cluster: &Cluster) {
    cluster.create("orders", &[]);
    for first in [0, 10, 20] {
        cluster.send("orders", &records(first..first + 10));
    }
    cluster.json(&["channel", "trim", "orders", "--to", "20"]);
}

/// Flips a bit in one of these trimmed records. The only node must be stopped.
fn damage_a_trimmed_record(cluster: &Cluster) {
    let path = objects(&cluster.dir().join("node-0/data/logs/1"), ".seg").remove(0);
    let mut bytes = std::fs::read(&path).unwrap();
    let position = bytes.windows(4).position(|bytes| bytes == b"15,,").unwrap();
    bytes[position] ^= 1;
    std::fs::write(&path, bytes).unwrap();
}

/// Damages a trimmed record once `stop` has stopped the only node, and follows the advice of the backup.
fn damage_before_the_log_start(stop: impl FnOnce(&Cluster, &Path)) {
    let (cluster, store, _) = archived_cluster();
    create_trimmed_orders(&cluster);
    stop(&cluster, store.path());
    damage_a_trimmed_record(&cluster);

    let data = cluster.dir().join("node-0/data");
    let doctor = output(tidelog().args(["doctor", "--data-dir"]).arg(&data));
    let diagnosis = String::from_utf8_lossy(&doctor.stdout);
    assert!(diagnosis.contains("removed already") && !diagnosis.contains("data lost"), "{diagnosis}");

    cluster.up();
    let way_out = "20..30, and then delete them: `tidelog channel trim CHANNEL --partition 0 --to 30`";
    eventually("a backup names the trim", || {
        cluster.refused(1, &["backup", "--wait-seconds", "3"]).contains(way_out)
    });
    assert!(cluster.consume(&["orders", "--until-end"]) == records(20..30));
    cluster.json(&["channel", "trim", "orders", "--partition", "0", "--to", "30"]);
    cluster.json(&["backup"]);
}

/// Regression: right after a channel was created again, a restore by its name took the deleted one, and did not say so.
#[test]
fn a_restore_says_that_its_channel_was_deleted() {
    let (cluster, _store, _) = archived_cluster();
    cluster.create("orders", &[]);
    cluster.send("orders", &records(0..3));
    cluster.json(&["backup", "--name", "before"]);
    let living = cluster.json(&["restore", "--channel", "orders", "--as", "first"]);
    assert_eq!(living["deleted"], json!([]));

    cluster.delete("orders");
    cluster.json(&["backup", "--name", "after"]);
    let (text, _) = cluster.printed(&["restore", "--channel", "orders", "--as", "second"]);

    assert!(text.contains("restored from the deleted channel `orders` of generation 1"), "{text}");
}
