//! docs/operations/cluster-settings.md: the archive is set once, and mistakes are refused or reported.

use serde_json::Value;

use super::access::client;
use crate::cluster::{Cluster, flights};

const SHOW: [&str; 2] = ["cluster", "config"];

fn config<'a>(arguments: &[&'a str]) -> Vec<&'a str> {
    [&SHOW, arguments].concat()
}

/// The value, the source and the number of nodes in each row of `key`.
fn rows<'a>(shown: &'a Value, key: &str) -> Vec<(&'a str, &'a str, usize)> {
    let rows = shown["settings"].as_array().into_iter().flatten().filter(|row| row["key"] == key);
    let nodes = |row: &Value| row["nodes"].as_array().unwrap().len();
    rows.map(|row| (row["value"].as_str().unwrap(), row["source"].as_str().unwrap(), nodes(row))).collect()
}

fn finding<'a>(health: &'a Value, kind: &str) -> Option<&'a Value> {
    health["findings"].as_array()?.iter().find(|finding| finding["kind"] == kind)
}

fn store() -> (tempfile::TempDir, String) {
    let store = tempfile::tempdir().unwrap();
    let url = format!("file://{}", store.path().display());
    (store, url)
}

/// Makes a change as soon as the new cluster has its apply version and its leaders.
fn change(cluster: &Cluster, arguments: &[&str]) -> Value {
    cluster.wait_for(&config(arguments), "the change", |shown| {
        shown["current"] == true && shown["error"].is_null()
    })
}

/// Regression: the file of an added node lacked `archive.url`. The node archived nothing, the verdict was healthy, and a
/// restore lacked the records of its partitions.
#[test]
fn an_added_node_archives_like_the_others_and_a_restore_takes_no_address_over() {
    let (_store, url) = store();
    let records = flights();
    let cluster = Cluster::configured(1, &format!("[archive]\nurl = {url:?}\n"));
    cluster.add_node();
    cluster.add_node();
    cluster.wait_for(&SHOW, "the added nodes have the archive", |shown| {
        rows(shown, "archive.url") == [(url.as_str(), "file", 1), (url.as_str(), "other_files", 2)]
    });
    cluster.create("flights", &[]);
    cluster.send("flights", &records);
    cluster.wait_for(&["cluster", "drain", "0"], "the first node leads nothing", |drained| {
        drained["error"].is_null()
    });
    cluster.wait_for(&["backup"], "a backup", |backup| backup["error"].is_null());
    drop(cluster);

    let new = Cluster::of(1);
    new.json(&["restore", "--from", &url]);
    assert!(new.consume(&["flights", "--until-end"]) == records, "other records than before");
    assert_eq!(rows(&new.json(&SHOW), "archive.url"), [("", "default", 1)]);
}

#[test]
fn an_administrator_sets_and_reverts_the_archive_and_mistakes_change_nothing() {
    let (_first, url) = store();
    let (_second, other) = store();
    let cluster = Cluster::configured(1, "[access]\nadmins = [\"client:client\"]\n");
    let set_first = format!("archive.url={url}");
    let set_other = format!("archive.url={other}");
    assert!(cluster.refused(1, &config(&["revert"])).contains("E2804"));

    change(&cluster, &["set", &set_first]);
    change(&cluster, &["set", &set_other]);
    assert_eq!(rows(&cluster.json(&config(&["revert"])), "archive.url"), [(url.as_str(), "cluster", 1)]);

    cluster.create("flights", &["--local-retention-age", "1s"]);
    cluster.send("flights", &flights());
    cluster.json(&["backup"]);
    cluster.wait_for(&["channel", "describe", "flights"], "only the archive has the records", |described| {
        described["starts"][0]["nodes"]["offset"] == 2_000
    });

    let before = cluster.json(&SHOW);
    let mistakes = [
        ("archive.ulr=s3://logs", "did you mean `archive.url`"),
        ("access.admins=anonymous", "E2811"),
        ("archive.segment_minutes=soon", "E2204"),
        ("archive.url=s3://key:sesame@logs", "set credentials in the environment"),
        ("archive.url=file:///nowhere/at/all", "E1602"),
        ("schemas.user=reader", "schemas.password_file"),
        (set_other.as_str(), "E2802"),
        ("archive.url=", "E2802"),
    ];

    for (mistake, reason) in mistakes {
        let refused = cluster.refused(1, &config(&["set", mistake]));
        assert!(refused.contains(reason) && !refused.contains("sesame"), "{refused}");
    }
    cluster.json(&["acl", "add", "client:app", "all", "cluster"]);
    assert!(client(&cluster, "app").refused(1, &config(&["set", "archive.drill_hours=1"])).contains("E2800"));
    assert_eq!(cluster.json(&SHOW), before);

    let page = cluster.json(&["events", "--kind", "member"]);
    let is_change = |event: &&Value| event["text"].to_string().contains("changed the cluster settings");
    let changes = page["events"].as_array().unwrap().iter().filter(is_change);
    let actors: Vec<_> = changes.map(|event| event["actor"].clone()).collect();
    assert_eq!(actors, ["client:client"; 3]);

    cluster.down();
    cluster.up();
    assert!(cluster.consume(&["flights", "--until-end"]) == flights(), "other records after a restart");
}

#[test]
fn an_added_node_with_other_administrators_and_without_a_secret_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let password = folder.path().join("password");
    std::fs::write(&password, "sesame\n").unwrap();

    let login = format!("user = \"reader\"\npassword_file = \"{}\"", password.display());
    let keys =
        format!("access.admins = [\"client:*\"]\n[schemas]\nregistry = \"http://127.0.0.1:1\"\n{login}\n");
    let cluster = Cluster::configured(1, &keys);
    cluster.add_node();

    let health = cluster.wait_for(&["health"], "both findings", |health| {
        finding(health, "settings_differ").and(finding(health, "setting_unusable")).is_some()
    });
    assert_eq!(health["level"], "degraded");
    assert!(finding(&health, "settings_differ").unwrap().to_string().contains("access.admins"), "{health}");
    assert!(
        finding(&health, "setting_unusable").unwrap().to_string().contains("schemas.password_file"),
        "{health}"
    );

    let refused = cluster.refused(1, &config(&["set", "schemas.registry=http://127.0.0.1:2"]));
    assert!(refused.contains("E2812") || refused.contains("schemas.password_file"), "{refused}");
}

/// Regression: a node read its secrets only at the start and at each use. So a deleted one left the verdict healthy.
#[test]
fn a_secret_that_is_deleted_after_the_start_is_a_finding_until_it_is_back() {
    let folder = tempfile::tempdir().unwrap();
    let password = folder.path().join("password");
    std::fs::write(&password, "sesame\n").unwrap();
    let login = format!("user = \"reader\"\npassword_file = \"{}\"", password.display());
    let cluster = Cluster::configured(1, &format!("[schemas]\nregistry = \"http://127.0.0.1:1\"\n{login}\n"));

    std::fs::remove_file(&password).unwrap();
    cluster.wait_for(&["health"], "the finding", |health| {
        finding(health, "setting_unusable")
            .is_some_and(|found| found.to_string().contains("schemas.password_file"))
    });

    std::fs::write(&password, "sesame\n").unwrap();
    cluster.wait_for(&["health"], "the end of the finding", |health| health["level"] == "healthy");
}

/// Regression: each node read only its own probe back. So three local directories passed for one archive.
#[test]
fn a_directory_that_the_nodes_do_not_share_is_refused() {
    let (_store, url) = store();
    let cluster = Cluster::of(3);
    change(&cluster, &["set", &format!("archive.url={url}")]);

    // Each node runs in a folder of its own.
    cluster.wait_for(&config(&["set", "archive.url=file:///proc/self/cwd"]), "the refusal", |shown| {
        shown["error"].to_string().contains("mount the same file system")
    });
}

/// Regression: all reports ended together, so the restore was "verified" without the later records.
#[test]
fn a_restore_from_an_archive_that_the_cluster_has_left_does_not_succeed() {
    let (store, url) = store();
    let cluster = Cluster::configured(1, &format!("[archive]\nurl = {url:?}\n"));
    cluster.create("flights", &[]);
    cluster.send("flights", &flights());
    cluster.wait_for(&["backup"], "a backup", |backup| backup["error"].is_null());

    // The store is down during the change.
    let away = store.path().with_extension("away");
    std::fs::rename(store.path(), &away).unwrap();
    change(&cluster, &["set", "archive.url="]);

    let log = cluster.dir().join("node-0/log");
    tidelog_testkit::eventually("a failed attempt", || {
        std::fs::read_to_string(&log).unwrap().contains("cannot mark the previous archive")
    });
    std::fs::rename(&away, store.path()).unwrap();

    let new = Cluster::of(1);
    new.wait_for(&["restore", "--from", &url], "a doubt", |restored| {
        restored.to_string().contains("was archiving")
    });
}
