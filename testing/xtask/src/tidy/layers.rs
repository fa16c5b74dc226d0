//! A crate depends only on the crates that the map in ARCHITECTURE.md allows. The listeners use only the broker,
//! and the replicated state and the operations use neither tokio nor the network.

use super::{Report, numbered};
use crate::tree::Tree;

/// The folder of each crate, and the folders of our crates that it may depend on.
const LAYERS: &[(&str, &[&str])] = &[
    ("wire", &[]),
    ("messages", &["wire"]),
    ("tls", &["messages", "wire"]),
    ("engine", &["wire"]),
    ("archive", &["engine", "wire"]),
    ("schemas", &[]),
    ("oidc", &[]),
    ("consensus", &["engine", "tls", "wire"]),
    ("state", &["archive", "consensus", "engine", "messages", "tls", "wire"]),
    ("node", &["archive", "consensus", "engine", "messages", "state", "tls", "wire"]),
    ("broker", &["archive", "consensus", "engine", "messages", "node", "state", "testkit", "tls", "wire"]),
    ("mirror", &["broker", "engine", "messages", "node", "state", "wire"]),
    ("operations", &["archive", "engine", "messages", "node", "state", "wire"]),
    (
        "frontends",
        &[
            "archive",
            "broker",
            "consensus",
            "engine",
            "kafka-client",
            "messages",
            "mirror",
            "node",
            "oidc",
            "operations",
            "schemas",
            "state",
            "tls",
            "wire",
        ],
    ),
    ("kafka-client", &["messages", "tls", "wire"]),
    ("client", &["messages", "tls", "wire"]),
    (
        "tools",
        &[
            "archive",
            "client",
            "engine",
            "kafka-client",
            "messages",
            "node",
            "operations",
            "state",
            "tls",
            "wire",
        ],
    ),
    (
        "testing/sim",
        &[
            "archive",
            "broker",
            "consensus",
            "engine",
            "messages",
            "node",
            "operations",
            "pairs",
            "state",
            "tls",
            "wire",
        ],
    ),
    (
        "testing/sim-mirror",
        &["broker", "engine", "messages", "mirror", "node", "operations", "sim", "state", "wire"],
    ),
    ("testing/crash", &["archive", "consensus", "engine", "state", "wire"]),
    ("testing/testkit", &[]),
    ("testing/harness", &["kafka-client", "messages", "testkit", "tls", "tools", "wire"]),
    (
        "testing/chaos",
        &["client", "engine", "harness", "kafka-client", "messages", "pairs", "tls", "tools", "wire"],
    ),
    ("testing/pairs", &[]),
    ("benches", &["client", "engine", "frontends", "messages", "tls", "tools", "wire"]),
    ("xtask", &[]),
];

/// The modules that translate a protocol. Only the server beside them starts a node.
const LISTENERS: [&str; 3] = ["frontends/src/admin", "frontends/src/kafka", "frontends/src/native"];

/// The crates that a listener reaches only through the broker.
const BEHIND_BROKER: [&str; 3] = ["tidelog_consensus", "tidelog_node", "tidelog_state"];

/// The crates whose results must not depend on the machine: replicas must agree, and the simulator must repeat a run.
const DETERMINISTIC: [&str; 2] = ["state", "operations"];
/// Libraries with tasks, sockets or clocks.
const NOT_DETERMINISTIC: [&str; 3] = ["tokio", "quinn", "jiff"];

pub(super) fn check(tree: &Tree, report: &mut Report) {
    check_manifests(tree, report);
    for folder in DETERMINISTIC {
        let manifest = format!("{folder}/Cargo.toml");
        let lines = numbered(tree.text(&manifest).unwrap_or_default());
        for (line, content) in lines.take_while(|(_, content)| *content != "[dev-dependencies]") {
            if let Some(library) = NOT_DETERMINISTIC.iter().find(|library| content.starts_with(*library)) {
                report.add(
                    &manifest,
                    line,
                    format!("{folder} must not depend on {library}; see ARCHITECTURE.md"),
                );
            }
        }
    }
    for (path, text) in
        tree.texts("rs").filter(|(path, _)| LISTENERS.iter().any(|module| path.starts_with(module)))
    {
        for (line, content) in numbered(text) {
            if let Some(used) = BEHIND_BROKER.iter().find(|name| content.contains(*name)) {
                report.add(path, line, format!("a listener must not use {used}; give the broker a method"));
            }
        }
    }
}

fn check_manifests(tree: &Tree, report: &mut Report) {
    for &(folder, allowed) in LAYERS {
        let manifest = format!("{folder}/Cargo.toml");
        let Some(text) = tree.text(&manifest) else { continue };
        let mut in_dev_dependencies = false;
        for (line, content) in numbered(text) {
            if content.starts_with('[') {
                in_dev_dependencies = content.contains("dev-dependencies");
            }
            let Some(dependency_folder) = dependency(content) else { continue };
            if dependency_folder != folder && !allowed.contains(&dependency_folder) && !in_dev_dependencies {
                report.add(
                    &manifest,
                    line,
                    format!("{folder} must not depend on {dependency_folder}; see ARCHITECTURE.md"),
                );
            }
        }
    }
}

/// The folder of our crate that a manifest line names as a dependency.
fn dependency(line: &str) -> Option<&str> {
    let name = line.strip_prefix("tidelog-")?;
    let end = name.find(|letter: char| !letter.is_alphanumeric() && letter != '-')?;
    let (name, rest) = name.split_at(end);
    (rest.starts_with(['.', ' ', '='])).then_some(name)
}
