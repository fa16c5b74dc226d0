//! Finds files that import each other in a circle. Nobody understands one of them without the others.
//!
//! An import is a `use` declaration outside of tests. A `pub use` does not count: with it, a file only
//! passes on names of its own parts.

use std::collections::{BTreeMap, BTreeSet};

use super::{Report, is_test, without_inline_tests};
use crate::tree::Tree;

/// Folders without such circles.
const FREE: [&str; 7] = [
    "consensus/src/core",
    "consensus/src/transport",
    "state/src",
    "node/src/maintenance",
    "node/src/runtime",
    "broker/src",
    "tools/src",
];

/// Modules, and those that each of them imports.
type Imports = BTreeMap<String, BTreeSet<String>>;

pub(super) fn check(tree: &Tree, report: &mut Report) {
    for folder in FREE {
        let files = tree.texts("rs").filter(|(path, _)| path.starts_with(folder) && !is_test(path));
        let files: BTreeMap<String, (&str, &str)> = files.map(|file| (module(file.0), file)).collect();
        let imports = files.iter().map(|(module, (_, text))| {
            let named = names(text).into_iter().filter_map(|name| absolute(module, &name));
            let others = named.filter_map(|name| owner(name, &files)).filter(|other| other != module);
            (module.clone(), others.collect())
        });
        for (module, others) in circles(imports.collect()) {
            let others: Vec<String> = others.into_iter().collect();
            let path = files.get(&module).map_or(folder, |(path, _)| path);
            report.add(path, 0, format!("imports {}, and is imported in return", others.join(", ")));
        }
    }
}

/// The module that a file contains, such as `crate::core::replica`.
fn module(path: &str) -> String {
    let inside = path.split_once("/src/").map_or(path, |(_, inside)| inside);
    let inside = format!("crate::{}", inside.trim_end_matches(".rs").replace('/', "::"));
    let folder = ["::mod", "::lib", "::main"].iter().find_map(|end| inside.strip_suffix(end));
    folder.unwrap_or(&inside).to_owned()
}

/// The names in the `use` declarations of a file. `a::{b, c::d}` names `a::b` and `a::c::d`.
fn names(text: &str) -> Vec<String> {
    let mut names = Vec::new();
    for statement in without_inline_tests(text).split(';') {
        let Some((_, tree)) = statement.rsplit_once("\nuse ") else { continue };
        let mut prefixes = vec![String::new()];
        let mut name = String::new();
        for letter in tree.chars().chain([',']) {
            if !matches!(letter, '{' | '}' | ',') {
                name.push(letter);
                continue;
            }
            let item = std::mem::take(&mut name);
            let whole = prefixes.last().cloned().unwrap_or_default() + item.trim();
            match letter {
                '{' => prefixes.push(whole),
                // After `}`, or after the last comma.
                _ if item.trim().is_empty() => {}
                _ => names.push(whole),
            }
            if letter == '}' {
                prefixes.pop();
            }
        }
    }
    names
}

/// The full name of what `module` calls `name`. Names of other crates seem to be inside of `module`.
fn absolute(module: &str, name: &str) -> Option<String> {
    let (mut module, mut name) = (module, name);
    while let Some(rest) = name.strip_prefix("super::") {
        (module, name) = (module.rsplit_once("::")?.0, rest);
    }
    Some(if name.starts_with("crate::") { name.to_owned() } else { format!("{module}::{name}") })
}

/// The module that has this name.
fn owner(mut name: String, files: &BTreeMap<String, (&str, &str)>) -> Option<String> {
    while !files.contains_key(&name) {
        name = name.rsplit_once("::")?.0.to_owned();
    }
    Some(name)
}

/// Leaves only the modules between which there are circles.
fn circles(mut imports: Imports) -> Imports {
    loop {
        let before: BTreeSet<String> = imports.keys().cloned().collect();
        let imported: BTreeSet<String> = imports.values().flatten().cloned().collect();
        imports.retain(|module, others| {
            others.retain(|other| before.contains(other));
            imported.contains(module) && !others.is_empty()
        });
        if imports.len() == before.len() {
            return imports;
        }
    }
}
