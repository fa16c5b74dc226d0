//! The order of the modules of the broker. It keeps each feature understandable without those above it.
//!
//! - A path leads only to a module lower in [`ORDER`]. That holds for imports and for paths in the code.
//! - A path names that module. An export of `lib.rs`, such as `crate::Broker`, would hide the direction.
//! - A module adds no methods to the type of another one. A call of a method needs no path, so nothing would show it.
//! - At most [`BROKER_FILES_MAX`] files have methods of `Broker`.
//!
//! Tests may use everything.

use std::collections::BTreeSet;

use super::{Report, is_test, without_inline_tests};
use crate::tree::Tree;

const SOURCE: &str = "broker/core/src/";
/// The modules below `lib.rs`, from the lowest to the highest.
const ORDER: [&str; 19] = [
    "effects",
    "error",
    "limits",
    "counts",
    "place",
    "fairness",
    "context",
    "forwarding",
    "access",
    "channels",
    "transactions",
    "records",
    "groups",
    "queues",
    "cluster",
    "mirrors",
    "keys",
    "settings",
    "monitoring",
];
/// These may use every module, and add methods to `Broker`.
const TOP: [&str; 3] = ["lib", "requests", "test_node"];
const BROKER_FILES_MAX: usize = 5;

/// A file without its comments and tests.
struct Source<'a> {
    path: &'a str,
    /// The module below `lib.rs` that it belongs to.
    module: &'a str,
    /// So many `super` lead to `lib.rs`.
    depth: usize,
    code: String,
}

pub(super) fn check(tree: &Tree, report: &mut Report) {
    let files: Vec<Source<'_>> = tree.texts("rs").filter_map(|(path, text)| Source::of(path, text)).collect();
    let types: BTreeSet<(&str, &str)> =
        files.iter().flat_map(|file| file.types().map(|name| (file.module, name))).collect();
    for file in files.iter().filter(|file| !TOP.contains(&file.module)) {
        let Some(rank) = ORDER.iter().position(|module| *module == file.module) else {
            report.add(file.path, 0, format!("`{}` has no place in the order of modules", file.module));
            continue;
        };
        for (line, name) in file.roots() {
            if !ORDER.iter().take(rank + 1).any(|lower| *lower == name) {
                report.add(file.path, line, format!("`crate::{name}` is no module below `{}`", file.module));
            }
        }
        for name in file.extended().filter(|name| !types.contains(&(file.module, name))) {
            report.add(file.path, 0, format!("adds methods to `{name}`, a type of another module"));
        }
    }

    let count = files.iter().filter(|file| file.extended().any(|name| name == "Broker")).count();
    if count > BROKER_FILES_MAX {
        report.add(SOURCE, 0, format!("{count} files have `impl Broker`, allowed are {BROKER_FILES_MAX}"));
    }
}

impl<'a> Source<'a> {
    fn of(path: &'a str, text: &str) -> Option<Self> {
        let inside = path.strip_prefix(SOURCE).filter(|_| !is_test(path))?;
        let lines = without_inline_tests(text).lines();
        let code: Vec<&str> =
            lines.map(|line| if line.trim_start().starts_with("//") { "" } else { line }).collect();
        let module = inside.split(['/', '.']).next()?;
        Some(Self { path, module, depth: inside.split('/').count(), code: code.join("\n") })
    }

    /// The names that its paths take from `lib.rs`, with their lines.
    fn roots(&self) -> Vec<(usize, &str)> {
        let mut roots = Vec::new();
        for prefix in ["crate::".to_owned(), "super::".repeat(self.depth)] {
            for (start, _) in self.code.match_indices(&prefix) {
                let (before, path) = self.code.split_at(start);
                let line = before.matches('\n').count() + 1;
                roots.extend(heads(path.split_at(prefix.len()).1).into_iter().map(|name| (line, name)));
            }
        }
        roots
    }

    /// The structs and enums that it defines.
    fn types(&self) -> impl Iterator<Item = &str> {
        let defined =
            |line| ["struct ", "enum "].into_iter().find_map(|keyword| str::split_once(line, keyword));
        self.code.lines().filter_map(defined).map(|(_, rest)| word(rest))
    }

    /// The types to which it adds methods without a trait.
    fn extended(&self) -> impl Iterator<Item = &str> {
        let heads = self.code.lines().filter_map(|line| line.strip_prefix("impl"));
        heads.filter(|head| !head.contains(" for ")).filter_map(|head| {
            let name = head.strip_prefix(' ').or_else(|| Some(head.split_once("> ")?.1))?;
            name.split(['<', ' ']).next()?.rsplit("::").next()
        })
    }
}

/// The first name of a path, or of each path in a list such as `{a::{b, c}, d}`.
fn heads(path: &str) -> Vec<&str> {
    if !path.starts_with('{') {
        return vec![word(path)];
    }

    let mut heads = Vec::new();
    let mut depth = 0;
    for (at, mark) in path.match_indices(['{', '}', ',']) {
        depth += i32::from(mark == "{") - i32::from(mark == "}");
        if depth == 0 {
            break;
        }
        if depth == 1 && mark != "}" {
            heads.extend(Some(word(path.split_at(at + 1).1.trim_start())).filter(|name| !name.is_empty()));
        }
    }
    heads
}

/// The name, or the `*`, with which `text` begins.
fn word(text: &str) -> &str {
    text.split(|letter: char| !(letter.is_alphanumeric() || matches!(letter, '_' | '*')))
        .next()
        .unwrap_or(text)
}
