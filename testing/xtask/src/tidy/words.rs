//! Rejects markers of unfinished work, paths of one machine, ignored tests, and tests that sleep or spin.
//!
//! The forbidden strings are split in two here, so that the rule does not report this file.

use super::{Report, is_test, numbered, without_inline_tests};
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
/// Calls that sleep. A test waits with `eventually` instead.
const SLEEPS: [&str; 2] = [concat!("thread::sl", "eep("), concat!("time::sl", "eep(")];
/// The sleep of a broker. In the simulator it takes no real time.
const BROKER_SLEEP: &str = concat!("effects().sl", "eep(");
/// In a loop, this call takes the processor from what the test waits for.
const YIELD: &str = concat!("yield_", "now()");
/// Paths that only serve tests, although their names do not say so.
const TEST_SUPPORT: [&str; 2] = ["testing/harness/", "broker/core/src/test_node.rs"];
/// Tests that yield in a loop to provoke a race between threads.
const RACES: [&str; 2] =
    ["engine/log/tests/scenarios/stress.rs", "engine/log/tests/scenarios/record_log/reading.rs"];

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
        let is_test_file = is_test(path) || TEST_SUPPORT.iter().any(|start| path.starts_with(start));
        let product_lines = if is_test_file { 0 } else { without_inline_tests(text).lines().count() };
        for (line, content) in numbered(text) {
            let content = content.trim();
            if content.starts_with(concat!("#[ig", "nore")) {
                report.add(path, line, "a test is ignored, so no check runs it");
            }

            let sleeps = SLEEPS.iter().any(|sleep| content.contains(sleep))
                || (content.contains(BROKER_SLEEP) && !path.starts_with("testing/sim/"));
            // Inline tests may sleep, because many of them pause the clock.
            if is_test_file && sleeps {
                report.add(path, line, "a test sleeps; wait for a condition with `eventually`");
            }
            if line > product_lines
                && content.contains(YIELD)
                && is_in_loop(text, line)
                && !RACES.contains(&path)
            {
                report.add(path, line, "a test spins; wait for a condition with `eventually`");
            }
        }
    }
}

/// Whether a line is inside a `while` or a `loop`. The indentation shows that, because the code is formatted.
fn is_in_loop(text: &str, line: usize) -> bool {
    let up_to_line: Vec<&str> = text.lines().take(line).collect();
    let mut depth = usize::MAX;
    for content in up_to_line.into_iter().rev() {
        let code = content.trim_start();
        let indentation = content.len() - code.len();
        // A single brace ends a condition of several lines.
        if indentation < depth && !code.is_empty() && code != "{" {
            if code.starts_with("while ") || code.ends_with("loop {") {
                return true;
            }
            depth = indentation;
        }
    }
    false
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
