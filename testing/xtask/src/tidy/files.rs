//! Limits the length of Rust files, and rejects vague file names.

use super::Report;
use crate::tree::Tree;

/// Longest Rust source file, in lines.
const LINES_MAX: usize = 800;
/// Names that do not state a purpose.
const VAGUE_NAMES: [&str; 8] = ["util", "utils", "common", "helper", "helpers", "misc", "impls", "stuff"];

pub(super) fn length(tree: &Tree, report: &mut Report) {
    for (path, text) in tree.texts("rs") {
        let lines = text.lines().count();
        if lines > LINES_MAX {
            report.add(
                path,
                0,
                format!("{lines} lines; split it by type into files of at most {LINES_MAX} lines"),
            );
        }
    }
}

pub(super) fn names(tree: &Tree, report: &mut Report) {
    for path in tree.paths() {
        for part in path.split('/') {
            let stem = part.split('.').next().unwrap_or(part);
            if VAGUE_NAMES.contains(&stem) {
                report.add(path, 0, format!("`{part}` does not state a purpose; choose a specific name"));
            }
        }
    }
}
