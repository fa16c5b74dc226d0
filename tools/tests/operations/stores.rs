//! docs/operations/archive.md: a new cluster needs a store that works, and an existing one does not.
//! `cargo xtask stores` tests the same with real object stores.

use std::net::TcpListener;

use super::restored_clients::archived_cluster;
use crate::cluster::{Cluster, eventually, flights, output, tidelog};

/// Story: `tidelog up` said "ready" although the URL had a typing error, and nothing was ever archived.
#[test]
fn no_cluster_is_created_with_a_store_that_cannot_work() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().join("cluster");
    let file = folder.path().join("file");
    std::fs::write(&file, "not a directory").unwrap();

    let missing = format!("file://{}/missing", folder.path().display());
    for (url, code) in [
        (missing, "E1602"),
        (format!("file://{}", file.display()), "E1602"),
        ("s3:/logs".to_owned(), "E1606"),
    ] {
        // If the store is accepted, no process stays.
        let up = ["up", "--nodes", "1", "--tidelogd", "/bin/false", "--archive", &url, "--dir"];
        let up = output(tidelog().args(up).arg(&dir));
        let errors = String::from_utf8_lossy(&up.stderr);
        assert!(
            up.status.code() == Some(1) && errors.contains("E3310") && errors.contains(code),
            "{url}: {errors}"
        );
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1, "{url}: nothing was created");
    }
}

#[test]
fn a_cluster_restarts_while_its_store_is_missing_or_hangs() {
    let folder = tempfile::tempdir().unwrap();
    let store = folder.path().join("store");
    let away = folder.path().join("away");
    std::fs::create_dir(&store).unwrap();

    let url = format!("file://{}", store.display());
    let cluster = Cluster::with(1, &["--archive", &url]);
    cluster.create("flights", &[]);
    cluster.down();

    std::fs::rename(&store, &away).unwrap();
    cluster.json(&["up", "--dir", cluster.text(), "--archive", &url]);
    cluster.send("flights", &flights());
    cluster.json(&["restart-node", "--dir", cluster.text(), "--node", "0", "--force"]);
    assert!(!store.exists(), "a missing mount does not become an empty archive");

    std::fs::rename(&away, &store).unwrap();
    cluster.json(&["backup"]);
    cluster.down();

    // The kernel accepts connections for this server, and nobody answers.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let config = cluster.dir().join("node-0/config.toml");
    std::fs::write(&config, std::fs::read_to_string(&config).unwrap().replace(&url, "s3://logs")).unwrap();

    let endpoint = format!("http://{}", silent.local_addr().unwrap());
    let settings =
        [("AWS_ENDPOINT", endpoint.as_str()), ("AWS_ALLOW_HTTP", "true"), ("AWS_SKIP_SIGNATURE", "true")];
    let up = output(cluster.command(&["up", "--dir", cluster.text()]).envs(settings));
    assert!(up.status.success(), "{}", String::from_utf8_lossy(&up.stderr));

    silent.set_nonblocking(true).unwrap();
    let _waiting = eventually("the node waits for the store", || silent.accept());
    cluster.send("flights", &flights());
    assert!(cluster.consume(&["flights", "--until-end"]) == flights().repeat(2));
    assert_eq!(cluster.down()["nodes"][0]["outcome"], "stopped");
}

/// Story: the store stops working, and a job takes its nightly backup. The nodes retry an unavailable store without a
/// limit of their own, so the command must end that.
#[test]
fn a_backup_fails_with_the_cause_if_the_store_keeps_failing() {
    let (cluster, store, url) = archived_cluster();
    cluster.create("flights", &[]);
    cluster.send("flights", &flights());
    cluster.down();
    drop(store);
    cluster.up();

    let refused = cluster.refused(1, &["backup"]);
    assert!(refused.contains("E3277") && refused.contains("E1602"), "a retry cannot help: {refused}");
    cluster.down();

    let config = cluster.dir().join("node-0/config.toml");
    std::fs::write(&config, std::fs::read_to_string(&config).unwrap().replace(&url, "s3://logs")).unwrap();
    // Nothing listens on this port.
    let settings =
        [("AWS_ENDPOINT", "http://127.0.0.1:1"), ("AWS_ALLOW_HTTP", "true"), ("AWS_SKIP_SIGNATURE", "true")];
    assert!(output(cluster.command(&["up", "--dir", cluster.text()]).envs(settings)).status.success());

    let refused = cluster.refused(1, &["backup", "--wait-seconds", "5"]);
    assert!(refused.contains("no progress for 5 s") && refused.contains("store"), "{refused}");
}
