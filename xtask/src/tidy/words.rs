//! Rejects markers of unfinished work, paths of one machine, ignored tests and sleeps in tests.
//!
//! The forbidden strings are split in two here, so that the rule does not report this file.

use super::{Report, is_test, numbered};
use crate::tree::Tree;

/// Markers of unfinished work.
const OPEN_MARKERS: [&str; 6] = [
    concat!("TO", "DO"),
    concat!("FIX", "ME"),
    concat!("XX", "X"),
    concat!("HA", "CK"),
    concat!("to", "do!"),
    concat!("unimpl", "emented!"),
];
/// Prefixes of paths that exist on one machine only.
const PRIVATE_PATHS: [&str; 5] = [
    concat!("/ho", "me/"),
    concat!("/ro", "ot/"),
    concat!("/wo", "rk/"),
    concat!("/Us", "ers/"),
    concat!("/tmp/", "bash"),
];
/// Calls that sleep. A test must wait for a condition instead.
const SLEEPS: [&str; 2] = [concat!("thread::sl", "eep("), concat!("time::sl", "eep(")];

pub(super) fn markers_and_private_paths(tree: &Tree, report: &mut Report) {
    for extension in ["rs", "md", "toml", "sh", "yml", "py"] {
        for (path, text) in tree.texts(extension) {
            for (line, content) in numbered(text) {
                for word in OPEN_MARKERS.iter().filter(|word| contains_word(content, word)) {
                    report.add(
                        path,
                        line,
                        format!("`{word}` marks unfinished work; finish it or open an issue"),
                    );
                }
                for start in PRIVATE_PATHS.iter().filter(|start| contains_path(content, start)) {
                    report.add(path, line, format!("`{start}…` exists on one machine only"));
                }
            }
        }
    }
}

pub(super) fn tests(tree: &Tree, report: &mut Report) {
    for (path, text) in tree.texts("rs") {
        for (line, content) in numbered(text) {
            let content = content.trim();
            if content.starts_with(concat!("#[ig", "nore")) {
                report.add(path, line, "a test is ignored, so no check runs it");
            }
            if is_test(path) && SLEEPS.iter().any(|sleep| content.contains(sleep)) {
                report.add(path, line, "a test sleeps; wait for a condition instead");
            }
        }
    }
}

/// Whether `line` contains `word` as a whole word.
fn contains_word(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(at, _)| {
        let before = line.get(..at).and_then(|text| text.chars().next_back());
        let after = line.get(at + word.len()..).and_then(|text| text.chars().next());
        !before.is_some_and(|letter| letter.is_alphanumeric() || letter == '_')
            && (word.ends_with('!') || !after.is_some_and(|letter| letter.is_alphanumeric() || letter == '_'))
    })
}

/// Whether `line` contains an absolute path that begins with `start`.
fn contains_path(line: &str, start: &str) -> bool {
    line.match_indices(start).any(|(at, _)| {
        let before = line.get(..at).and_then(|text| text.chars().next_back());
        !before.is_some_and(|letter| letter.is_alphanumeric() || "._-}>".contains(letter))
    })
}
