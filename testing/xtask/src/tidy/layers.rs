//! A crate depends only on the crates that the map in ARCHITECTURE.md allows. The replicated state and the operations use neither tokio nor the network.

use super::{Report, numbered};
use crate::tree::Tree;

/// One of our crates.
struct Crate {
    /// Without `tidelog-`.
    name: &'static str,
    folder: &'static str,
    /// The names of our crates that it may depend on, between spaces.
    uses: &'static str,
}

const CRATES: &[Crate] = &[
    Crate { name: "derive", folder: "engine/derive", uses: "" },
    Crate { name: "wire", folder: "engine/records", uses: "derive" },
    Crate { name: "engine", folder: "engine/log", uses: "wire" },
    Crate { name: "archive", folder: "engine/archive", uses: "engine wire" },
    Crate { name: "messages", folder: "protocol/messages", uses: "wire" },
    Crate { name: "tls", folder: "protocol/tls", uses: "messages wire" },
    Crate { name: "kafka-client", folder: "protocol/kafka-client", uses: "messages tls wire" },
    Crate { name: "client", folder: "protocol/client", uses: "messages tls wire" },
    Crate { name: "consensus", folder: "consensus/raft", uses: "engine tls wire" },
    Crate { name: "state", folder: "consensus/state", uses: "archive consensus engine messages tls wire" },
    Crate {
        name: "node",
        folder: "consensus/node",
        uses: "archive consensus engine messages state tls wire",
    },
    Crate { name: "schemas", folder: "broker/schemas", uses: "wire" },
    Crate { name: "oidc", folder: "broker/oidc", uses: "wire" },
    Crate {
        name: "broker",
        folder: "broker/core",
        uses: "archive consensus engine messages node state testkit tls wire",
    },
    Crate { name: "mirror", folder: "broker/mirror", uses: "broker engine messages node state wire" },
    Crate {
        name: "operations",
        folder: "broker/operations",
        uses: "archive engine messages node state wire",
    },
    Crate {
        name: "server",
        folder: "frontends/server",
        uses: "archive broker consensus engine kafka-client messages mirror node oidc operations schemas state tls wire",
    },
    Crate { name: "native", folder: "frontends/native", uses: "broker messages server tls wire" },
    Crate { name: "kafka", folder: "frontends/kafka", uses: "broker messages server tls wire" },
    Crate {
        name: "http",
        folder: "frontends/http",
        uses: "archive broker engine messages oidc operations server tls wire",
    },
    Crate { name: "tidelogd", folder: "frontends/tidelogd", uses: "broker http kafka native server" },
    Crate {
        name: "tools",
        folder: "tools",
        uses: "archive client engine kafka-client messages node operations state tls wire",
    },
    Crate {
        name: "sim",
        folder: "testing/sim",
        uses: "archive broker consensus engine messages node operations pairs state tls wire",
    },
    Crate {
        name: "sim-mirror",
        folder: "testing/sim-mirror",
        uses: "broker engine kafka messages mirror node operations server sim state wire",
    },
    Crate { name: "crash", folder: "testing/crash", uses: "archive consensus engine state wire" },
    Crate { name: "testkit", folder: "testing/testkit", uses: "" },
    Crate {
        name: "harness",
        folder: "testing/harness",
        uses: "kafka-client messages testkit tls tools wire",
    },
    Crate {
        name: "chaos",
        folder: "testing/chaos",
        uses: "client engine harness kafka-client messages pairs tls tools wire",
    },
    Crate { name: "pairs", folder: "testing/pairs", uses: "" },
    Crate { name: "xtask", folder: "testing/xtask", uses: "" },
    Crate { name: "benches", folder: "benches", uses: "client engine messages tls tools wire" },
    Crate { name: "key-value", folder: "examples/key-value", uses: "server" },
    Crate { name: "redis-streams", folder: "examples/redis-streams", uses: "http kafka native server" },
];

/// The crates whose results must not depend on the machine: replicas must agree, and the simulator must repeat a run.
const DETERMINISTIC: [&str; 2] = ["consensus/state", "broker/operations"];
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
}

fn check_manifests(tree: &Tree, report: &mut Report) {
    for Crate { name, folder, uses } in CRATES {
        let manifest = format!("{folder}/Cargo.toml");
        let Some(text) = tree.text(&manifest) else { continue };
        let mut in_dev_dependencies = false;
        for (line, content) in numbered(text) {
            if content.starts_with('[') {
                in_dev_dependencies = content.contains("dev-dependencies");
            }

            let Some(used) = dependency(content) else { continue };
            let is_allowed = uses.split(' ').any(|allowed| allowed == used);
            if !is_allowed && !in_dev_dependencies {
                report.add(&manifest, line, format!("{name} must not depend on {used}; see ARCHITECTURE.md"));
            }
        }
    }
}

/// The name of our crate that a manifest line names as a dependency.
fn dependency(line: &str) -> Option<&str> {
    let name = line.strip_prefix("tidelog-")?;
    let end = name.find(|letter: char| !letter.is_alphanumeric() && letter != '-')?;
    let (name, rest) = name.split_at(end);
    (rest.starts_with(['.', ' ', '='])).then_some(name)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// The top folders, from the lowest layer up.
    const LAYERS: [&str; 9] =
        ["engine", "protocol", "consensus", "broker", "frontends", "tools", "testing", "benches", "examples"];

    fn layer(name: &str) -> usize {
        let folder = CRATES.iter().find(|known| known.name == name).expect(name).folder;
        LAYERS.iter().position(|layer| Path::new(folder).starts_with(layer)).expect(folder)
    }

    /// The exception: the test node of the broker is behind a feature, and waits as all tests do.
    #[test]
    fn a_folder_uses_only_itself_and_those_below_it() {
        for Crate { name, uses, .. } in CRATES {
            for used in uses.split_whitespace().filter(|used| *used != "testkit") {
                assert!(layer(used) <= layer(name), "{name} uses {used}");
            }
        }
    }

    /// The rule passes over a missing manifest, so it would no longer check a crate that has moved.
    #[test]
    fn each_crate_is_in_its_folder() {
        let tree = Tree::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")).unwrap();
        for Crate { name, folder, .. } in CRATES {
            let manifest = tree.text(&format!("{folder}/Cargo.toml")).expect(folder);
            assert!(manifest.contains(&format!("{name}\"")), "{folder} does not have {name}");
        }
    }
}
