//! `let (node, key) = (first, second);` saves a line, but the reader must pair each name with its value. And a function
//! without blank lines hides where one step ends.
//!
//! So a `let` does not take apart a tuple or an array that it has just built, and does not directly follow a block.
//! A `let … else` may build a tuple, because it tests several values at once.
//!
//! The rule reads text, and relies on the layout of rustfmt.

use super::{Report, numbered};
use crate::tree::Tree;

pub(super) fn check(tree: &Tree, report: &mut Report) {
    for (path, text) in tree.texts("rs") {
        let lines: Vec<&str> = text.lines().collect();
        for (number, line) in numbered(text).filter(|(_, line)| line.trim_start().starts_with("let ")) {
            let (before, from_here) = lines.split_at(number - 1);
            if before.last().is_some_and(|last| last.trim() == "}" && indent(last) == indent(line)) {
                report.add(path, number, "a `let` begins a new step; put a blank line behind the block");
            }
            if binds_several_values(&statement(from_here)) {
                report.add(path, number, "a `let` binds several values; give each value its own `let`");
            }
        }
    }
}

fn indent(line: &str) -> usize {
    line.len() - line.trim_start().len()
}

/// Joins the lines of the statement that begins in the first of `lines`.
fn statement(lines: &[&str]) -> String {
    let own_indent = lines.first().map_or(0, |first| indent(first));
    let continues = |line: &&&str| {
        line.is_empty() || indent(line) > own_indent || line.trim_start().starts_with([')', ']', '}', '='])
    };
    let own = lines.iter().take(1).chain(lines.iter().skip(1).take_while(continues));

    let mut joined = String::new();
    for line in own.filter(|line| indent(line) >= own_indent) {
        joined.push_str(line.trim());
    }
    joined
}

fn binds_several_values(statement: &str) -> bool {
    let Some((names, rest)) = statement.strip_prefix("let ").and_then(bracketed) else { return false };
    let Some((_type, value)) = rest.split_once('=') else { return false };
    let value = value.trim_start();
    let is_built_here = bracketed(value).is_some_and(|(_, rest)| rest == ";");
    names.contains(',') && (is_built_here || value == "Default::default();")
}

/// Splits a text that begins with `(` or `[` behind the matching bracket. Brackets in strings count too, so a string with
/// an odd one can hide a finding.
fn bracketed(text: &str) -> Option<(&str, &str)> {
    let mut depth = 0_usize;
    for (at, letter) in text.char_indices() {
        match letter {
            '(' | '[' => depth += 1,
            ')' | ']' if depth == 1 => return Some(text.split_at(at + 1)),
            _ if depth == 0 => return None,
            ')' | ']' => depth -= 1,
            _ => {}
        }
    }
    None
}
