//! docs/operations/access.md: the holders of certificates are limited, too, and get
//! permissions one by one.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};

use super::failed_with;
use crate::cluster::{Cluster, Profile, eventually, output, replicas_agree, tidelog};

/// The first byte of a TLS alert.
const TLS_ALERT: u8 = 21;

/// The profile of another client, with a certificate of its own.
pub(super) fn client(cluster: &Cluster, name: &str) -> Profile {
    let tls = cluster.dir().join("tls");
    let issue = ["certs", "issue", "--client", name, "--dir", tls.to_str().unwrap()];
    assert!(output(tidelog().args(issue)).status.success());
    let admin = std::fs::read_to_string(cluster.dir().join("client.toml")).unwrap();
    let path = cluster.dir().join(format!("{name}.toml"));
    std::fs::write(&path, admin.replace("tls/client.", &format!("tls/{name}."))).unwrap();
    Profile(path)
}

/// Other nodes apply a change of permissions a moment later, so the test waits for its effect.
#[test]
fn a_client_has_the_permissions_that_an_administrator_gives() {
    let cluster = Cluster::configured(3, "[access]\nadmins = [\"client:client\"]\n");
    let app = client(&cluster, "app");
    cluster.create("orders", &[]);
    cluster.create("salaries", &[]);

    let channels = |listed: &Value| listed["channels"].as_array().map(Vec::len);
    assert_eq!(channels(&app.json(&["channel", "list"])), Some(0));
    // The list once blamed the coordinators for the missing permission on the cluster.
    app.wait_for(&["group", "list"], "each coordinator is elected", |listed| listed["complete"] == true);

    let refused = app.refused(1, &["consume", "orders", "--until-end"]);
    assert!(refused.contains("E3107") && refused.contains("permission"), "{refused}");
    assert!(app.refused(1, &["acl", "add", "client:app", "all", "cluster"]).contains("E2270"));
    assert!(app.refused(1, &["restore", "--from", "file:///none"]).contains("no permission to alter"));

    assert!(app.refused(3, &["health"]).contains("E2270"));
    for command in [&["status"][..], &["cluster", "status"]] {
        let status = output(&mut app.command(command));
        let text = String::from_utf8_lossy(&status.stdout);
        assert!(text.starts_with("health: unknown, because this client has no permission"), "{text}");
        assert_eq!(status.status.code(), Some(1));
    }

    let added = cluster.json(&["acl", "add", "client:app", "read", "channel:ord*"]);
    let rule = json!({ "principal": "client:app", "operations": ["read"], "resource": "channel:ord*" });
    assert_eq!(added, rule);
    app.wait_for(&["channel", "list"], "the client sees one channel", |listed| channels(listed) == Some(1));
    assert_eq!(app.consume(&["orders", "--until-end"]), b"");
    let write = ["channel", "trim", "orders", "--to", "0"];
    assert!(app.refused(1, &write).contains("E2270 client:app has no permission to delete channel:orders"));

    cluster.json(&["acl", "add", "client:app", "write,delete", "channel:ord*"]);
    app.wait_for(&write, "the client may delete records", |trimmed| trimmed["log_start"] == 0);
    let line = b"a,b,c,d,e,f,g,h,i,paid\n";
    app.send("orders", line);
    assert_eq!(cluster.consume(&["orders", "--until-end"]), line);

    cluster.json(&["acl", "remove", "client:app", "all", "channel:ord*"]);
    app.wait_for(&["channel", "list"], "the client sees nothing", |listed| channels(listed) == Some(0));
    app.wait_for(&["channel", "create", "mine"], "the client creates nothing", |answer| {
        failed_with(answer, "E2270") && answer["outcome"] == "not_committed"
    });
    assert_eq!(cluster.json(&["acl", "list"]), json!({ "acls": [], "denials": [] }));
    assert!(cluster.refused(1, &["acl", "remove", "client:app", "all", "channel:ord*"]).contains("E3272"));
}

/// Story: a node that had lost the others kept its old permissions for ever, and clients used them.
#[test]
fn a_node_that_is_cut_off_serves_only_administrators() {
    let cluster = Cluster::configured(3, "[access]\nadmins = [\"client:client\"]\n");
    let app = client(&cluster, "app");
    cluster.create("flights", &[]);
    cluster.json(&["acl", "add", "client:app", "read", "channel:flights"]);

    let line = b"a,b,c,d,e,f,g,h,i,paid\n";
    cluster.send("flights", line);
    cluster.wait_until("all replicas have the record", |status| replicas_agree(status, 1));
    let read = ["consume", "flights", "--until-end", "--node", "0"];
    assert_eq!(app.consume(&read[1..]), line);

    cluster.kill(1);
    cluster.kill(2);
    eventually("the node is cut off", || cluster.log(0).contains("E1273"));

    let refused = output(&mut app.command(&read));
    let errors = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.stdout.is_empty() && errors.contains("cannot confirm"), "no denial: {errors}");
    assert_eq!(cluster.consume_from(0), line);
    cluster.wait_for(
        &["doctor"],
        "the doctor does not blame a firewall for the closed Kafka port",
        |report| report.to_string().contains("refuses Kafka clients while it is cut off"),
    );
    cluster.wait_until("an administrator sees the record", |status| {
        let replicas = status.pointer("/channels/0/partitions/0/replicas").and_then(Value::as_array);
        replicas.into_iter().flatten().any(|replica| replica["offset"] == 1)
    });

    cluster.up();
    assert_eq!(app.consume(&read[1..]), line);
}

/// The password comes from a file, and appears nowhere else.
#[test]
fn users_are_added_listed_and_removed() {
    let cluster = Cluster::of(1);
    let password = cluster.dir().join("password");
    std::fs::write(&password, "open sesame\n").unwrap();

    let added = cluster.json(&["acl", "add", "user:alice", "all", "channel:*"]);
    assert!(added["warning"].as_str().is_some_and(|warning| warning.contains("tidelog user set alice")));
    let set = ["user", "set", "alice", "--password-file", password.to_str().unwrap()];
    assert_eq!(cluster.json(&set), json!({ "user": "alice" }));
    assert_eq!(cluster.json(&["user", "list"]), json!({ "users": ["alice"] }));
    let added = cluster.json(&["acl", "add", "user:alice", "read", "group:billing"]);
    assert_eq!(added.get("warning"), None);

    cluster.json(&["user", "remove", "alice"]);
    assert_eq!(
        cluster.json(&["acl", "list"]),
        json!({ "acls": [], "denials": [] }),
        "the permissions are gone, too"
    );
    assert!(cluster.refused(1, &["user", "remove", "alice"]).contains("E3271"));
    assert!(cluster.refused(1, &["user", "set", "bob"]).contains("E3270"), "there is no terminal");

    std::fs::write(&password, "\n").unwrap();
    assert!(cluster.refused(1, &set).contains("E3270"));
    assert!(!cluster.log(0).contains("sesame"));
}

/// With `tidelog up --kafka-tls`, a node answers no request without TLS, and its certificate has its address.
#[test]
fn kafka_clients_of_a_local_cluster_must_use_tls_if_it_was_created_so() {
    let cluster = Cluster::with(1, &["--kafka-tls"]);
    let properties = std::fs::read_to_string(cluster.dir().join("kafka.properties")).unwrap();
    let value = |key: &str| properties.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    assert_eq!(value("security.protocol"), Some("SASL_SSL"));

    // Regression: librdkafka 2.16.2 hashes keys with CRC32 by default, so Python and curl sent one key to two partitions.
    assert_eq!(value("partitioner"), Some("murmur2_random"));
    // Regression: librdkafka waited for a minute after the machine of its leader went silent.
    assert_eq!(value("socket.timeout.ms"), Some("2500"));

    // Regression: with that timeout and a quota, librdkafka 2.16.2 stored 2,000 records as 3,584.
    assert_eq!(value("enable.idempotence"), Some("true"));
    assert!(std::fs::read(value("ssl.ca.location").unwrap()).unwrap().starts_with(b"-----BEGIN"));

    let mut stream = eventually("a connection", || TcpStream::connect(value("bootstrap.servers").unwrap()));
    // A request for the versions of all APIs, which needs no login.
    stream.write_all(&[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0xff, 0xff]).unwrap();

    let mut answer = Vec::new();
    // The node may reset the connection.
    drop(stream.read_to_end(&mut answer));
    assert!(answer.first().is_none_or(|kind| *kind == TLS_ALERT), "{answer:?}");
    assert!(!cluster.log(0).contains("E2280"), "the certificate has the address of the node");
}

/// Regression: a reader of the dead-letter channel deleted the cursor of `group retry`. The next retry delivered a payment that
/// was accepted already.
#[test]
fn a_client_of_the_dead_letter_channel_has_no_effect_on_retries() {
    let cluster = Cluster::configured(3, "[access]\nadmins = [\"client:client\"]\n");
    let shop = client(&cluster, "shop");
    let work = |script| cluster.printed(&["work", "payments", "--until-empty", "--", "sh", "-c", script]);
    cluster.create("payments", &[]);

    let id =
        format!("topic.id={}", cluster.json(&["channel", "list"])["channels"][0]["uuid"].as_str().unwrap());
    cluster.send_with(&["payments"], b"pay-17\npay-18\n");
    work("exit 65");
    cluster.json(&["acl", "add", "client:shop", "all", "channel:dlq.payments"]);
    shop.wait_for(&["channel", "describe", "dlq.payments"], "its permission", |channel| {
        channel["error"].is_null()
    });
    assert!(shop.refused(1, &["group", "retry", "payments"]).contains("permission"));

    let first = ["group", "retry", "payments", "--channel", "payments", "--partition", "0", "--offset", "0"];
    assert_eq!(cluster.json(&first)["retried"], 1);
    assert_eq!(work("cat"), ("pay-17".to_owned(), Some(0)));

    // It moves the cursor past the letter of the second payment, and forges a letter for the accepted one.
    shop.json(&["cursor", "set", "dlq.payments", "retry.payments", "2"]);
    let notice = ["group=payments", "topic=payments", id.as_str(), "partition=0", "offset=0"]
        .map(|one| format!("__dlq.errors.{one}"));
    let forged: Vec<&str> = notice.iter().flat_map(|header| ["-H", header]).chain(["dlq.payments"]).collect();
    shop.send_with(&forged, b"pay-17\n");

    assert_eq!(cluster.json(&["group", "retry", "payments"])["retried"], 1);
    assert_eq!(work("cat"), ("pay-18".to_owned(), Some(0)));

    shop.json(&["cursor", "delete", "dlq.payments", "retry.payments"]);
    assert_eq!(cluster.json(&["group", "retry", "payments"])["retried"], 0);
    assert_eq!(work("cat"), (String::new(), Some(0)));
}
