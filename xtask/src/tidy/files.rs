//! Limits the length of Rust files and their number in a folder, and rejects vague file names.

use std::collections::BTreeSet;

use super::Report;
use crate::tree::Tree;

/// Longest Rust source file, in lines.
const LINES_MAX: usize = 800;
/// Most Rust files in one folder.
const FILES_MAX: usize = 20;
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

pub(super) fn folders(tree: &Tree, report: &mut Report) {
    let folders = tree.texts("rs").filter_map(|(path, _)| Some(path.rsplit_once('/')?.0));
    for folder in folders.collect::<BTreeSet<_>>() {
        let files = tree.stems_in(folder).len();
        if files > FILES_MAX {
            let problem =
                format!("{files} Rust files; group them by purpose, at most {FILES_MAX} in a folder");
            report.add(folder, 0, problem);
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
