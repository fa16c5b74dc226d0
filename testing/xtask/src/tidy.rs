//! Rules of the tree that no compiler checks. Each rule is a pure function from a [`Tree`] to
//! findings.
//!
//! | rule | requires that |
//! |---|---|
//! | `length` | a Rust source file has at most 800 lines |
//! | `lets` | one `let` binds one value, and a blank line separates it from a block before it |
//! | `names` | the name of each file and folder states a purpose: no `util`, no `misc` |
//! | `reachable` | every Rust file is compiled: a `mod` line or a manifest refers to it |
//! | `layers` | a crate depends only on the crates that ARCHITECTURE.md allows |
//! | `broker` | a module of the broker uses only those below it, and at most 5 files have `impl Broker` |
//! | `locks` | the engine takes its locks and atomics from `engine/log/src/locks.rs` |
//! | `codes` | one variant uses each error code, the code has a page, and the product never compares its text |
//! | `invariants` | docs/design/invariants.md has each invariant of a log or a group, with a test that exists |
//! | `formats` | the layouts and limits in docs/formats equal those of the source, and its pages mention every golden file |
//! | `links` | each link into the repository has its file and its heading, and each page that the source names exists |
//! | `book` | docs/SUMMARY.md lists every page but those of errors, and no link is dead in the rendered book |
//! | `tasks` | each command of `cargo xtask` in a file names a task that exists, and after `verify` only checks and stages |
//! | `words` | no file contains a marker of unfinished work or a path of one machine |
//! | `tests` | no test is ignored, and none sleeps or spins: it waits with `eventually` |
//!
//! This module defines every exception to a rule.

pub(crate) mod book;
mod broker;
mod codes;
mod constants;
mod files;
mod formats;
mod invariants;
mod layers;
mod lets;
mod links;
mod locks;
mod reachable;
mod tasks;
#[cfg(test)]
mod tests;
mod words;

use std::fmt;

use crate::tree::Tree;

/// A place that breaks a rule.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    rule: &'static str,
    path: String,
    /// Starts at 1. 0 means the whole file.
    line: usize,
    problem: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.path)?;
        if self.line > 0 {
            write!(out, ":{}", self.line)?;
        }
        write!(out, ": {}: {}", self.rule, self.problem)
    }
}

/// A rule with its name.
pub(crate) struct Rule {
    name: &'static str,
    check: fn(&Tree, &mut Report),
}

/// Every rule.
pub(crate) const RULES: [Rule; 15] = [
    Rule { name: "length", check: files::length },
    Rule { name: "lets", check: lets::check },
    Rule { name: "names", check: files::names },
    Rule { name: "reachable", check: reachable::check },
    Rule { name: "layers", check: layers::check },
    Rule { name: "broker", check: broker::check },
    Rule { name: "locks", check: locks::check },
    Rule { name: "codes", check: codes::check },
    Rule { name: "invariants", check: invariants::check },
    Rule { name: "formats", check: formats::check },
    Rule { name: "links", check: links::check },
    Rule { name: "book", check: book::check },
    Rule { name: "tasks", check: tasks::check },
    Rule { name: "words", check: words::markers_and_private_paths },
    Rule { name: "tests", check: words::tests },
];

/// Collects the findings of one rule.
pub(crate) struct Report {
    rule: &'static str,
    findings: Vec<Finding>,
}

impl Report {
    fn add(&mut self, path: &str, line: usize, problem: impl Into<String>) {
        self.findings.push(Finding { rule: self.rule, path: path.to_owned(), line, problem: problem.into() });
    }
}

/// Checks all rules. The findings are in the order of [`RULES`].
pub(crate) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for rule in &RULES {
        let mut report = Report { rule: rule.name, findings: Vec::new() };
        (rule.check)(tree, &mut report);
        findings.append(&mut report.findings);
    }
    findings
}

/// Whether the file contains only tests: it is in a `tests` folder, or its name is `tests.rs`.
fn is_test(path: &str) -> bool {
    path.split('/').any(|part| part == "tests" || part == "tests.rs")
}

/// The part of a source file before its inline test module.
fn without_inline_tests(text: &str) -> &str {
    let end = text.find("#[cfg(test)]\nmod tests {").unwrap_or(text.len());
    text.get(..end).unwrap_or(text)
}

/// The lines of a text with their numbers, starting at 1.
fn numbered(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.lines())
}
