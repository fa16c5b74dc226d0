//! The audit log of a real node.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Stdio;

use serde_json::Value;
use tidelog_testkit::eventually;

use crate::cluster::Cluster;

const AUDIT_LOG: &str = "__tidelog_audit";
/// The header `Authorization` of `ann:password-of-ann`, `shop:password-of-shop`, `ann:a-wrong-guess` and `a-typed-secret:x`.
const ANN: &str = "YW5uOnBhc3N3b3JkLW9mLWFubg==";
const SHOP: &str = "c2hvcDpwYXNzd29yZC1vZi1zaG9w";
const GUESS: &str = "YW5uOmEtd3JvbmctZ3Vlc3M=";
const TYPO: &str = "YS10eXBlZC1zZWNyZXQ6eA==";

/// A node on which `ann` owns the channel `payroll`, and `shop` the channel `orders`. Also returns its address for HTTP.
fn two_tenants() -> (Cluster, String) {
    let cluster = Cluster::with(1, &["--kafka-tls"]);
    cluster.down();
    cluster.configure("audit.create = true");

    let address =
        cluster.up()["nodes"][0]["admin"].as_str().unwrap().trim_start_matches("http://").to_owned();
    cluster
        .wait_for(&["channel", "describe", AUDIT_LOG], "the audit log", |found| found["name"] == AUDIT_LOG);
    for (user, channel) in [("ann", "payroll"), ("shop", "orders")] {
        let mut command = cluster.command(&["user", "set", user, "--password-file", "-"]);
        let mut setting = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        write!(setting.stdin.take().unwrap(), "password-of-{user}").unwrap();
        assert!(setting.wait().unwrap().success());
        cluster.create(channel, &[]);
        cluster.json(&["acl", "add", &format!("user:{user}"), "all", &format!("channel:{channel}")]);
    }
    (cluster, address)
}

/// Sends one request, and returns the status of its response.
fn http(address: &str, login: &str, request: &str, body: &str) -> u16 {
    let mut stream = TcpStream::connect(address).unwrap();
    let head = format!(
        "Host: localhost\r\nAuthorization: Basic {login}\r\nContent-Type: application/json\r\nConnection: close"
    );
    stream
        .write_all(
            format!("{request} HTTP/1.1\r\n{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
                .as_bytes(),
        )
        .unwrap();

    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response.split(' ').nth(1).unwrap().parse().unwrap()
}

/// Waits for a record that `is_wanted`, and returns all records.
fn recorded(cluster: &Cluster, is_wanted: impl Fn(&Value) -> bool) -> Vec<Value> {
    eventually("a record in the audit log", || {
        let (text, _) = cluster.printed(&["consume", AUDIT_LOG]);
        let records: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        if records.iter().any(&is_wanted) { Ok(records) } else { Err(text) }
    })
}

/// Regression: all tenants shared the newest 1,000 events of a kind. A tenant changed its own channel 1,100 times, and so erased
/// the only trace of who had deleted the channel of another one.
#[test]
fn a_flood_of_changes_does_not_erase_who_deleted_a_channel() {
    let (cluster, address) = two_tenants();
    assert!(http(&address, ANN, "DELETE /v1/channels/payroll?generation=1", "") < 300);
    let change = |number: u32| {
        let body =
            format!(r#"{{"generation": 2, "settings": {{"retention.ms": "{}"}}}}"#, 86_400_000 + number);
        assert!(http(&address, SHOP, "PATCH /v1/channels/orders", &body) < 300);
    };
    (0..1_100).for_each(change);

    let records =
        recorded(&cluster, |record| record["text"] == "configured channel `orders`: retention.ms=86401099");
    let deletion = records.iter().find(|record| record["text"] == "deleted channel `payroll`").unwrap();
    assert_eq!([&deletion["principal"], &deletion["address"]], ["user:ann", "127.0.0.1"]);

    let events = cluster.json(&["events", "--count", "10000"]);
    let by = |actor: &str| {
        events["events"].as_array().unwrap().iter().filter(|event| event["actor"] == actor).count()
    };
    assert_eq!([by("user:ann"), by("user:shop")], [1, 1_100]);
    assert_eq!(events["dropped"], 0);
}

#[test]
fn logins_refusals_and_accesses_survive_a_stop_and_have_no_secret() {
    let (cluster, address) = two_tenants();
    assert_eq!(http(&address, GUESS, "GET /v1/channels", ""), 401);
    assert_eq!(http(&address, TYPO, "GET /v1/channels", ""), 401);
    assert_eq!(http(&address, SHOP, "DELETE /v1/channels/payroll?generation=1", ""), 403);
    cluster.send("orders", b"a,b,c,d,e,f,g,h,i,j\n");
    cluster.down();
    cluster.up();

    let records = recorded(&cluster, |record| record["type"] == "write" && record["channel"] == "orders");
    for (kind, principal) in [
        ("failed_login", Some("user:ann")),
        ("failed_login", None),
        ("login", Some("user:shop")),
        ("refusal", Some("user:shop")),
    ] {
        let is_it = |record: &Value| {
            record["type"] == kind
                && record["principal"].as_str() == principal
                && record["address"] == "127.0.0.1"
        };
        assert!(records.iter().any(is_it), "no {kind} of {principal:?} in {records:#?}");
    }

    let text = Value::from(records).to_string();
    assert!(
        ["password-of", "a-wrong-guess", "a-typed-secret"].iter().all(|secret| !text.contains(secret)),
        "{text}"
    );
    assert!(cluster.refused(1, &["channel", "delete", AUDIT_LOG]).contains("E2870"));
    assert!(!cluster.printed(&["channel", "list"]).0.contains(AUDIT_LOG));
}

/// Regression: one lost partition of the audit log made each backup of all channels fail. And the record of a backup had no address.
#[test]
fn a_lost_audit_log_blocks_no_backup_and_is_replaced() {
    let store = tempfile::tempdir().unwrap();
    let cluster = Cluster::with(4, &["--archive", &format!("file://{}", store.path().display())]);
    cluster.down();
    cluster.configure("audit.create = true");
    cluster.up();

    let describe = ["channel", "describe", AUDIT_LOG];
    let lost = cluster.wait_for(&describe, "the audit log", |found| found["name"] == AUDIT_LOG)["generation"]
        .clone();
    cluster.create("early", &[]);
    recorded(&cluster, |record| record["text"].to_string().contains("`early`"));
    cluster.delete("early");

    let data = |node: u64| cluster.dir().join(format!("node-{node}/data"));
    let survivor = eventually("three replicas of the changes", || {
        let lacking: Vec<u64> =
            (0..4).filter(|node| !data(*node).join(format!("logs/{lost}/0")).exists()).collect();
        lacking.first().copied().filter(|_| lacking.len() == 1)
    });
    cluster.down();

    let mut recover = cluster.command(&["cluster", "recover", "--accept-loss", "--yes", "--data-dir"]);
    recover.arg(data(survivor));
    for node in (0..4).filter(|node| *node != survivor) {
        recover.args(["--lost-node", &node.to_string()]);
    }
    assert!(recover.output().unwrap().status.success());
    cluster.json(&["restart-node", "--dir", cluster.text(), "--node", &survivor.to_string()]);

    cluster.create("orders", &[]);
    cluster.json(&["backup", "--name", "after", "--wait-seconds", "30"]);
    cluster.delete(AUDIT_LOG);
    cluster.wait_for(&describe, "a new audit log", |found| {
        found["name"] == AUDIT_LOG && found["generation"] != lost
    });

    let is_of_backup = |record: &Value| record["text"] == "backup `after` is complete, with 1 channel";
    let records = recorded(&cluster, is_of_backup);
    assert_eq!(records.iter().find(|record| is_of_backup(record)).unwrap()["address"], "127.0.0.1");
}

#[test]
fn a_backup_has_the_audit_log_and_restores_it_under_another_name() {
    let store = tempfile::tempdir().unwrap();
    let url = format!("file://{}", store.path().display());
    let cluster = Cluster::with(1, &["--archive", &url]);
    cluster.down();
    cluster.configure("audit.create = true");
    cluster.up();
    cluster
        .wait_for(&["channel", "describe", AUDIT_LOG], "the audit log", |found| found["name"] == AUDIT_LOG);
    cluster.create("payroll", &[]);
    recorded(&cluster, |record| record["text"].to_string().contains("`payroll`"));
    cluster.json(&["backup", "--name", "all"]);

    let new = Cluster::of(1);
    new.json(&["restore", "--from", &url, "--backup", "all", "--channel", AUDIT_LOG, "--as", "old-audit"]);
    let (restored, _) = new.printed(&["consume", "old-audit"]);
    assert!(restored.contains("created channel `payroll`"), "{restored}");
}
