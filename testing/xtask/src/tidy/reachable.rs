//! Finds Rust files that are never compiled.
//!
//! The search starts at the crate roots: files in the places that cargo searches, and files that a
//! manifest names with `path = "…"`. It then follows the `mod name;` lines. It reports every Rust
//! file that it does not reach.

use std::collections::BTreeSet;

use super::{Report, numbered};
use crate::tree::Tree;

pub(super) fn check(tree: &Tree, report: &mut Report) {
    let mut pending = roots(tree);
    let mut visited = BTreeSet::new();
    while let Some(path) = pending.pop() {
        if let Some(text) = tree.text(&path)
            && visited.insert(path.clone())
        {
            let root = is_root(tree, &path);
            pending.extend(children(&path, text, root));
        }
    }

    for (path, _) in tree.texts("rs") {
        if !visited.contains(path) {
            report.add(path, 0, "no `mod` line or manifest refers to this file; declare it or remove it");
        }
    }
}

/// The crate roots of all packages in the tree.
fn roots(tree: &Tree) -> Vec<String> {
    tree.texts("rs").map(|(path, _)| path).filter(|path| is_root(tree, path)).map(str::to_owned).collect()
}

fn is_root(tree: &Tree, path: &str) -> bool {
    let parts: Vec<&str> = path.split('/').collect();
    (0..parts.len()).any(|depth| {
        let (folder, inside) = parts.split_at(depth);
        let package = folder.iter().fold(String::new(), |path, part| path + part + "/");
        tree.text(&format!("{package}Cargo.toml"))
            .is_some_and(|manifest| manifest.contains("[package]") && is_root_of(manifest, inside))
    })
}

fn is_root_of(manifest: &str, inside: &[&str]) -> bool {
    let in_default_place = matches!(
        inside,
        ["build.rs"]
            | ["src", "lib.rs" | "main.rs"]
            | ["src", "bin", _]
            | ["src", "bin", _, "main.rs"]
            | ["tests" | "benches" | "examples", _]
            | ["tests" | "benches" | "examples", _, "main.rs"]
    );
    in_default_place || manifest.contains(&format!("path = \"{}\"", inside.join("/")))
}

/// Files that the `mod` lines of `text` may refer to. Some of them do not exist.
fn children(path: &str, text: &str, root: bool) -> Vec<String> {
    let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
    let stem = name.strip_suffix(".rs").unwrap_or(name);
    let module_folder = if root || stem == "mod" { folder.to_owned() } else { format!("{folder}/{stem}") };
    let mut children = Vec::new();
    let mut named_path = None;

    for (_, line) in numbered(text) {
        let line = line.trim();
        if let Some(quoted) = line.strip_prefix("#[path = \"") {
            named_path = quoted.split('"').next().map(|file| format!("{folder}/{file}"));
        } else if let Some(module) = declared(line) {
            match named_path.take() {
                Some(file) => children.push(file),
                None => {
                    children.push(format!("{module_folder}/{module}.rs"));
                    children.push(format!("{module_folder}/{module}/mod.rs"));
                }
            }
        }
    }
    children
}

/// The module that a line `mod name;` declares, with any visibility.
fn declared(line: &str) -> Option<&str> {
    let (before, after) = line.split_once("mod ")?;
    let visible = before.is_empty() || before.starts_with("pub");
    let name = after.split(';').next()?;
    let is_identifier =
        !name.is_empty() && name.chars().all(|letter| letter.is_alphanumeric() || letter == '_');
    (visible && is_identifier && after.contains(';')).then_some(name)
}
