//! Each invariant that the code checks has a row in `docs/design/invariants.md`, and each row names a test
//! that breaks the invariant.
//!
//! A row begins with the name of the variant. Its last cell starts with the name of the test.

use std::collections::BTreeMap;

use super::{Report, numbered};
use crate::tree::Tree;

const PAGE: &str = "docs/design/invariants.md";
/// The enums whose variants are the invariants.
const ENUMS: [(&str, &str); 2] = [
    ("engine/log/src/invariants.rs", "LogInvariant"),
    ("consensus/raft/src/invariants.rs", "GroupInvariant"),
];

pub(super) fn check(tree: &Tree, report: &mut Report) {
    let rows: BTreeMap<&str, (usize, &str)> =
        numbered(tree.text(PAGE).unwrap_or_default()).filter_map(|(line, text)| row(line, text)).collect();
    let mut known = Vec::new();
    for (path, name) in ENUMS {
        for (line, variant) in variants(tree.text(path).unwrap_or_default(), name) {
            known.push(variant);
            if !rows.contains_key(variant) {
                report.add(path, line, format!("`{variant}` has no row in {PAGE}"));
            }
        }
    }

    for (variant, (line, test)) in rows {
        if !known.contains(&variant) {
            report.add(PAGE, line, format!("no invariant is named `{variant}`"));
        }

        let definition = format!("fn {test}(");
        if !tree.texts("rs").any(|(_, text)| text.contains(&definition)) {
            report.add(PAGE, line, format!("no test is named `{test}`"));
        }
    }
}

/// Variant, line and test of a row.
fn row(line: usize, text: &str) -> Option<(&str, (usize, &str))> {
    let (variant, rest) = text.strip_prefix("| `")?.split_once("` |")?;
    let (_, last) = rest.trim_end_matches(" |").rsplit_once("| `")?;
    Some((variant, (line, last.split_once('`')?.0)))
}

/// The variants of an enum without fields.
fn variants<'a>(text: &'a str, name: &str) -> impl Iterator<Item = (usize, &'a str)> {
    let start = format!("pub enum {name} {{");
    let inside = numbered(text).skip_while(move |(_, line)| *line != start).skip(1);
    let inside = inside.take_while(|(_, line)| *line != "}");
    inside.filter_map(|(number, line)| Some((number, line.trim().strip_suffix(',')?)))
}
