//! The engine takes its locks and atomics from one module, which lets a test control the scheduler.
//!
//! A lock from `std::sync` would work, but the interleaving tests would not cover its races.

use super::{Report, is_test, numbered, without_inline_tests};
use crate::tree::Tree;

const STD_SYNC: &str = "std::sync::";
/// Allowed from `std::sync`, because the scheduler does not need to control it.
const ALLOWED: &str = "Arc";
const LOCKS_MODULE: &str = "engine/log/src/locks.rs";

pub(super) fn check(tree: &Tree, report: &mut Report) {
    for (path, text) in tree.texts("rs") {
        if !path.starts_with("engine/log/src/") || path == LOCKS_MODULE || is_test(path) {
            continue;
        }
        for (line, content) in numbered(without_inline_tests(text)) {
            if content.split(STD_SYNC).skip(1).any(|item| !item.starts_with(ALLOWED)) {
                report.add(
                    path,
                    line,
                    format!("the engine must take locks and atomics from `{LOCKS_MODULE}`"),
                );
            }
        }
    }
}
