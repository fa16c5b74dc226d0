//! docs/operations/certificates.md: a node loads a new certificate without a restart, and keeps the
//! old one if the new one is invalid. `cargo xtask certificates` tests revocations and authorities under load.

use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::{Cluster, output, tidelog};

fn expires(status: &Value) -> Option<&str> {
    status.pointer("/nodes/0/certificate_expires")?.as_str()
}

#[test]
fn a_new_certificate_needs_no_restart_and_an_invalid_one_is_ignored() {
    let cluster = Cluster::of(1);
    let process = u64::try_from(cluster.pid(0).as_raw_pid()).unwrap();
    let look = ["cluster", "status"];
    cluster.wait_for(&look, "certificates of `up` do not expire", |status| expires(status) == Some("never"));

    let tls = cluster.dir().join("tls");
    let issue = |node: &str| {
        let issue = ["certs", "issue", "--node", node, "--days", "30", "--dir", tls.to_str().unwrap()];
        assert!(output(tidelog().args(issue)).status.success());
    };
    issue("0");
    cluster.signal(0, Signal::HUP);

    let status = cluster.wait_for(&look, "the new certificate is in use", |status| {
        expires(status).is_some_and(|end| end != "never")
    });

    issue("1");
    std::fs::copy(tls.join("node-1.pem"), tls.join("node-0.pem")).unwrap();
    cluster.signal(0, Signal::HUP);
    // Each request is a new connection, which the node still answers with the old certificate.
    cluster.wait_for(&look, "the invalid certificate is reported", |_| {
        let log = cluster.log(0);
        log.contains("E1405") && log.contains("stays in use")
    });
    cluster.wait_for(&look, "the old certificate stays in use", |now| expires(now) == expires(&status));
    cluster.wait_until("the node was not restarted", |status| {
        status.pointer("/nodes/0/pid").and_then(Value::as_u64) == Some(process)
    });
}

#[test]
fn each_step_of_a_new_authority_waits_for_the_node_and_the_old_certificate_can_be_revoked() {
    let cluster = Cluster::of(1);
    let tls = cluster.dir().join("tls");
    let dir = tls.to_str().unwrap();
    let step = |name| ["certs", "authority", name, "--dir", dir];
    let reload = |what: &str, is_loaded: &dyn Fn(&Value) -> bool| {
        cluster.signal(0, Signal::HUP);
        cluster.wait_for(&["certs", "status"], what, |status| is_loaded(&status["nodes"][0]["own"][0]));
    };
    let old = cluster.json(&["certs", "status"])["nodes"][0]["own"][0].clone();
    let old_id = old["id"].as_str().unwrap();
    assert!(cluster.refused(1, &["certs", "revoke", old_id]).contains("E2191"));

    assert!(cluster.refused(1, &step("switch")).contains("E3361"));
    let new = cluster.json(&step("begin"))["authority"].clone();
    assert!(cluster.refused(1, &step("switch")).contains("node 0 does not trust the new authority"));
    reload("the node trusts both", &|own| own["trusted"][1] == new);
    cluster.json(&step("switch"));

    let issued = cluster.json(&["certs", "issue", "--node", "0", "--dir", dir]);
    cluster.json(&["certs", "issue", "--client", "client", "--dir", dir]);
    assert!(
        cluster.refused(1, &step("finish")).contains("node 0 has no valid certificate of the new authority")
    );
    reload("the node has its new certificate", &|own| own["id"] == issued["id"]);
    cluster.wait_for(&step("finish"), "no client has an old certificate", |done| done["authority"] == new);

    assert!(cluster.refused(1, &step("verify")).contains("node 0 still trusts the old authority"));
    reload("the node trusts only the new authority", &|own| own["trusted"][0] == new);
    cluster.json(&step("verify"));
    cluster.json(&["certs", "revoke", old_id]);
    assert_eq!(cluster.json(&["certs", "revoked"])["revoked"][0]["id"], old["id"]);
}
