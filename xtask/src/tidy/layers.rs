//! A crate depends only on the crates that the map in ARCHITECTURE.md allows. The listeners use only the broker.

use super::{Report, numbered};
use crate::tree::Tree;

/// The folder of each crate, and the folders of our crates that it may depend on.
const LAYERS: [(&str, &[&str]); 15] = [
    ("wire", &[]),
    ("tls", &["wire"]),
    ("engine", &["wire"]),
    ("archive", &["engine", "wire"]),
    ("consensus", &["archive", "engine", "tls", "wire"]),
    ("broker", &["archive", "consensus", "engine", "tls", "wire"]),
    ("frontends", &["archive", "broker", "consensus", "engine", "tls", "wire"]),
    ("client", &["tls", "wire"]),
    ("tools", &["archive", "client", "consensus", "engine", "tls", "wire"]),
    ("testing/sim", &["archive", "broker", "consensus", "engine", "pairs", "tls", "wire"]),
    ("testing/crash", &["archive", "consensus", "engine", "wire"]),
    ("testing/chaos", &["client", "engine", "pairs", "tls", "tools", "wire"]),
    ("testing/pairs", &[]),
    ("benches", &["client", "consensus", "engine", "frontends", "tls", "tools", "wire"]),
    ("xtask", &[]),
];

/// The modules that translate a protocol. Only the server beside them starts consensus.
const LISTENERS: [&str; 3] = ["frontends/src/admin", "frontends/src/kafka", "frontends/src/native"];

pub(super) fn check(tree: &Tree, report: &mut Report) {
    check_manifests(tree, report);
    for (path, text) in
        tree.texts("rs").filter(|(path, _)| LISTENERS.iter().any(|module| path.starts_with(module)))
    {
        for (line, _) in numbered(text).filter(|(_, content)| content.contains("tidelog_consensus")) {
            report.add(path, line, "a listener must not use consensus; give the broker a method".to_owned());
        }
    }
}

fn check_manifests(tree: &Tree, report: &mut Report) {
    for (folder, allowed) in LAYERS {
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
    let end = name.find(|letter: char| !letter.is_alphanumeric())?;
    let (name, rest) = name.split_at(end);
    (rest.starts_with(['.', ' ', '='])).then_some(name)
}
