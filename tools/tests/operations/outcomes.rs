//! docs/reference/command-line.md, section "Results and errors": the outcome of a command with several steps.

use serde_json::Value;

use super::access::client;
use super::failed_with;
use super::import::embedded;
use super::restored_clients::archived_cluster;
use crate::cluster::{Cluster, Profile};

/// One node, and a client without permissions.
fn with_limited_client() -> (Cluster, Profile) {
    let cluster = Cluster::configured(1, "[access]\nadmins = [\"client:client\"]\n");
    let app = client(&cluster, "app");
    (cluster, app)
}

#[track_caller]
fn assert_incomplete(answer: &Value) {
    assert!(answer["outcome"] == "unknown" && !failed_with(answer, "nothing was done"), "{answer}");
}

/// Regression: an import had created its channel and copied all records. Then it lacked the permission to trim, and said
/// that nothing was done.
#[test]
fn an_import_that_may_not_trim_its_channel_is_incomplete() {
    let (cluster, app) = with_limited_client();
    let dir = tempfile::tempdir().unwrap();
    embedded(dir.path(), 1, 0);

    let import = ["import", "copy", "--data-dir", dir.path().to_str().unwrap()];
    app.wait_for(&import, "no permission to create", |answer| {
        failed_with(answer, "E2270") && answer["outcome"] == "not_committed"
    });
    cluster.json(&["acl", "add", "client:app", "create,read,write", "channel:*"]);

    let answer = app.wait_for(&import, "a refused trim", |answer| {
        failed_with(answer, "rejected the request to delete records")
    });

    assert_incomplete(&answer);
    assert_eq!(cluster.consume(&["copy", "--until-end"]), b"0\ntwo\nthree\n");
}

/// Regression: a retry had put the dead letter of one queue back, and had the outcome `not_committed` because of another.
#[test]
fn a_retry_that_only_some_queues_refuse_is_incomplete() {
    let (cluster, app) = with_limited_client();
    for channel in ["open", "closed"] {
        cluster.create(channel, &[]);
        cluster.send_with(&[channel], b"job\n");
        let work = ["work", channel, "--group", "jobs", "--until-empty", "--", "sh", "-c", "exit 65"];
        assert_eq!(cluster.printed(&work).1, Some(0));
    }

    for (operation, resource) in
        [("describe", "channel:closed"), ("read", "group:jobs"), ("read", "channel:open")]
    {
        cluster.json(&["acl", "add", "client:app", operation, resource]);
    }

    let answer = app.wait_for(&["group", "retry", "jobs"], "one retry", |answer| answer["retried"] == 1);

    assert_incomplete(&answer);
}

/// Regression: `delete --empty` sends several requests. If one was refused, it said that nothing was done, whatever the others
/// had deleted.
#[test]
fn a_deletion_of_many_groups_that_fails_is_incomplete() {
    let (cluster, app) = with_limited_client();
    cluster.create("orders", &[]);
    for group in ["own", "foreign"] {
        cluster.json(&["group", "reset", group, "--channel", "orders", "--to", "0", "--apply"]);
    }

    cluster.json(&["acl", "add", "client:app", "describe", "cluster"]);
    cluster.json(&["acl", "add", "client:app", "delete", "group:own"]);
    cluster.json(&["acl", "add", "client:app", "describe", "group:foreign"]);

    let delete = ["group", "delete", "--empty", "--apply"];
    let answer = app.wait_for(&delete, "a refusal", |answer| failed_with(answer, "group:foreign"));

    assert_incomplete(&answer);
}

/// Regression: the refusal had the outcome `unknown`, so a script could take the older backup for its own.
#[test]
fn a_backup_whose_name_is_taken_is_not_committed() {
    let (cluster, _store, _) = archived_cluster();
    cluster.create("orders", &[]);
    let backup = ["backup", "--name", "monday"];
    cluster.json(&backup);

    let answer = cluster.wait_for(&backup, "a refusal", |answer| failed_with(answer, "E1255"));

    assert_eq!(answer["outcome"], "not_committed", "{answer}");
}
