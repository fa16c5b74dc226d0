//! Clusters that `tidelog up` did not create, with the configurations from docs/operations/grow.md
//! and replace.md.

use std::process::Command;

use serde_json::Value;

use super::members::{is_stable, state};
use crate::cluster::{Process, Profile, Sandbox, output, tidelog, tidelogd};

fn start_server(arguments: &[&str]) -> Process {
    Process::spawn(tidelogd().args(arguments)).unwrap()
}

/// Waits until `nodes` nodes are active and ready, and no change is in progress.
#[track_caller]
fn until_stable(profile: &Profile, nodes: u64) -> Value {
    profile.wait_for(&["cluster", "status"], &format!("{nodes} stable nodes"), |status| {
        is_stable(status) && (0..nodes).all(|node| state(status, node) == Some("active"))
    })
}

/// Waits until all replicas of `channels` channels are equal.
#[track_caller]
fn until_equal(profile: &Profile, channels: u64) {
    profile.wait_for(&["cluster", "compare"], "equal replicas", |compared| {
        compared.get("equal").and_then(Value::as_u64) == Some(channels)
    });
}

/// The configuration of `node` in docs/operations/grow.md.
fn configuration(node: u64) -> String {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operations/grow.md");
    let page = std::fs::read_to_string(page).unwrap();
    let mut blocks = page.split("```toml\n").skip(1).filter_map(|block| block.split("```").next());
    blocks.find(|block| block.starts_with(&format!("node = {node}\n"))).unwrap().to_owned()
}

/// Adapts a configuration to the test. Each replaced text must occur in it.
#[track_caller]
fn adapted(mut text: String, changes: &[(&str, &str)]) -> String {
    for (from, to) in changes {
        assert!(text.contains(from), "{from}: {text}");
        text = text.replace(from, to);
    }
    text
}

/// Grows a cluster from one `tidelogd` without a configuration to three nodes, with the first
/// node's authority. Then the first node gets a configuration too.
///
/// The page did not describe that last step. So the only key of the authority was in the first
/// node's data directory. When that was lost, the node created a second cluster on its ports
/// instead of returning.
#[test]
fn a_node_without_a_configuration_grows_to_three_and_can_be_replaced() {
    let dir = Sandbox::default();
    let base_port = dir.base_port().to_string();
    let data = dir.path().join("data");
    let first = dir.path().join("node-0");
    let bare = start_server(&["--base-port", &base_port, "--data-dir", data.to_str().unwrap()]);
    let profile = Profile(data.join("client.toml"));
    profile.create("flights", &[]);

    let ca = data.join("tls");
    let folders: Vec<_> = (1..3).map(|node| dir.path().join(format!("node-{node}"))).collect();
    for folder in &folders {
        let folder = folder.to_str().unwrap();
        let ca = ca.to_str().unwrap();
        let add = ["cluster", "add-node", "--node-dir", folder, "--ca", ca, "--base-port", &base_port];
        let added = profile.json(&add);
        let warning = added.pointer("/warning").and_then(Value::as_str).unwrap_or_default();
        assert!(warning.contains("grow.md"), "{added}");
    }

    let status = until_stable(&profile, 3);
    until_equal(&profile, 1);
    // The first node's profile reaches the cluster without that node.
    profile.wait_for(&["cluster", "status"], "the profile lists all nodes", |_| {
        std::fs::read_to_string(&profile.0).unwrap().matches("[[nodes]]").count() == 3
    });

    std::fs::create_dir(&first).unwrap();
    for from in [&ca, &profile.0] {
        assert!(output(Command::new("cp").arg("-a").arg(from).arg(&first)).status.success());
    }

    drop(bare);
    let profile = Profile(first.join("client.toml"));
    profile.create("afterwards", &[]);

    let text = |pointer: &str| status.pointer(pointer).and_then(Value::as_str).unwrap();
    let text = adapted(
        configuration(0),
        &[
            ("/srv/tide-data", data.to_str().unwrap()),
            ("7400", base_port.as_str()),
            ("127.0.0.1:7511", text("/nodes/1/peer")),
            ("127.0.0.1:7621", text("/nodes/2/peer")),
        ],
    );

    let config = first.join("config.toml");
    std::fs::write(&config, text).unwrap();
    let config = config.to_str().unwrap();
    let configured = start_server(&["--config", config]);
    until_stable(&profile, 3);

    drop(configured);
    std::fs::remove_dir_all(&data).unwrap();
    let _replaced = start_server(&["--config", config, "--join"]);
    let status = until_stable(&profile, 3);
    assert_eq!(status.pointer("/nodes").and_then(Value::as_array).map(Vec::len), Some(3), "{status}");
    until_equal(&profile, 2);
}

/// Adds a node by hand on another machine, which is another address of this machine here.
///
/// The page named only four keys. With these alone, no node starts that other machines can reach.
#[test]
fn a_node_on_another_address_joins_with_the_configuration_of_the_page() {
    let dir = Sandbox::default();
    let page = configuration(1);
    let as_it_stands = dir.path().join("page.toml");
    std::fs::write(&as_it_stands, &page).unwrap();
    let checked = output(tidelogd().arg("--check-config").arg("--config").arg(&as_it_stands));
    assert_eq!(checked.status.code(), Some(0), "the configuration of the page is valid");

    let tls = dir.path().join("tls");
    let certs = |arguments: &[&str]| {
        let output = output(tidelog().arg("certs").args(arguments).arg("--dir").arg(&tls).arg("--json"));
        serde_json::from_slice::<Value>(&output.stdout).unwrap()
    };
    let made = certs(&["create"]);
    for holder in [["--node", "0"], ["--node", "1"], ["--client", "client"]] {
        certs(&[&["issue"][..], &holder].concat());
    }

    let base = dir.base_port();
    let port = |place: u16| (base + place).to_string();
    let ports = [("7400", port(0)), ("7401", port(1)), ("7411", port(11)), ("7413", port(13))];
    let ports = ports.each_ref().map(|(from, to)| (*from, to.as_str()));
    let joining = adapted(page, &[&ports[..], &[("10.0.0.", "127.0.1.")]].concat());
    let first_config = format!(
        "node = 0\ndata_dir = 'data-0'\nhost = '127.0.1.1'\nbase_port = {base}\n\
         [tls]\nca = 'tls/ca.pem'\ncert = 'tls/node-0.pem'\nkey = 'tls/node-0.key'\n"
    );
    let cluster = made.pointer("/cluster_id").and_then(Value::as_str).unwrap();
    let profile = format!(
        "cluster_id = '{cluster}'\nca = 'tls/ca.pem'\ncert = 'tls/client.pem'\nkey = 'tls/client.key'\n\
         [[nodes]]\nid = 0\nnative = '127.0.1.1:{base}'\nadmin = '127.0.1.1:{}'\n",
        base + 3
    );
    let write = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    };
    let first_config = write("node-0.toml", &first_config);
    let joining = write("node-1.toml", &joining);
    let profile = Profile(write("client.toml", &profile));
    let _first = start_server(&["--config", first_config.to_str().unwrap(), "--bootstrap"]);

    profile.create("flights", &[]);
    let _second = start_server(&["--config", joining.to_str().unwrap(), "--join"]);
    let status = until_stable(&profile, 2);
    let native = status.pointer("/nodes/1/native").and_then(Value::as_str).unwrap();
    assert!(native.starts_with("127.0.1.2:"), "{status}");
}
