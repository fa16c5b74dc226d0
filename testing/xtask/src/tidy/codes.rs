//! Each error code has one variant and one page.
//!
//! The display text of an error starts with its code: `"E0102 {path}: …"`. Such a string literal in
//! shipped source *defines* the code. Source and documents may mention only defined codes. Tests
//! may use other codes.
//!
//! Shipped source compares codes as values of the type `Code`, and never looks for one in a text.

use std::collections::BTreeMap;

use super::{Report, is_test, numbered, without_inline_tests};
use crate::tree::Tree;

const PAGES: &str = "docs/errors/";
/// The sections of a page, in their order.
const SECTIONS: [&str; 3] = ["## Cause", "## Risk to data", "## What to do"];
/// The folder of each crate, and the first two digits of its codes.
const RANGES: [(&str, &[&str]); 16] = [
    ("engine/log/", &["E01", "E02", "E19", "E26"]),
    // E21: errors of proposals; E24: of transactions. The front-ends return them to clients unchanged.
    ("consensus/raft/", &["E11", "E12", "E13", "E21"]),
    ("consensus/state/", &["E12", "E18", "E19", "E24"]),
    ("consensus/node/", &["E11", "E12", "E13", "E19"]),
    ("protocol/tls/", &["E14"]),
    ("engine/records/", &["E15"]),
    // E3118: the client and the operations both report an answer of the wrong kind.
    ("protocol/messages/", &["E15", "E3118"]),
    ("engine/archive/", &["E16"]),
    ("broker/schemas/", &["E17"]),
    ("broker/oidc/", &["E27", "E283"]),
    // The command line had E3402 first.
    ("broker/core/", &["E21", "E22", "E24", "E25", "E26", "E27", "E28", "E3402"]),
    ("broker/mirror/", &["E25"]),
    ("frontends/", &["E21", "E22", "E26", "E27", "E28", "E29"]),
    ("protocol/client/", &["E31"]),
    // The command line had these errors first, and no code ever changes.
    ("broker/operations/", &["E25", "E26", "E32", "E33", "E34", "E35"]),
    ("tools/", &["E32", "E33", "E34", "E35", "E27"]),
];

pub(super) fn check(tree: &Tree, report: &mut Report) {
    let defined = definitions(tree, report);
    for (code, (path, line)) in &defined {
        if tree.text(&format!("{PAGES}{code}.md")).is_none() {
            report.add(path, *line, format!("{code} has no page {PAGES}{code}.md"));
        }
    }
    pages(tree, &defined, report);
    mentions(tree, &defined, report);
    comparisons(tree, report);
}

/// The place that defines each code. Reports a second definition, and a code outside its crate's
/// range.
fn definitions(tree: &Tree, report: &mut Report) -> BTreeMap<String, (String, usize)> {
    let mut defined: BTreeMap<String, (String, usize)> = BTreeMap::new();
    for (path, text) in tree.texts("rs").filter(|(path, _)| !is_test(path) && is_shipped(path)) {
        for (line, content) in numbered(without_inline_tests(text)) {
            for code in codes(content).filter(|code| content.contains(&format!("\"{code} "))) {
                if let Some((other, at)) = defined.get(&code) {
                    report.add(path, line, format!("{code} is already used at {other}:{at}"));
                    continue;
                }
                if !in_range(path, &code) {
                    report.add(path, line, format!("{code} is outside the range of this crate"));
                }
                defined.insert(code, (path.to_owned(), line));
            }
        }
    }
    defined
}

fn is_shipped(path: &str) -> bool {
    RANGES.iter().any(|(folder, _)| path.starts_with(folder))
}

fn in_range(path: &str, code: &str) -> bool {
    RANGES.iter().any(|(folder, starts)| {
        path.starts_with(folder) && starts.iter().any(|start| code.starts_with(start))
    })
}

/// Checks that each page has a defined code, a title and all sections.
fn pages(tree: &Tree, defined: &BTreeMap<String, (String, usize)>, report: &mut Report) {
    for (path, text) in tree.texts("md") {
        let Some(code) = path.strip_prefix(PAGES).and_then(|name| name.strip_suffix(".md")) else { continue };
        if code == "README" {
            continue;
        }
        if !defined.contains_key(code) {
            report.add(path, 0, format!("no error uses {code}; remove the page"));
        }
        if !text.starts_with(&format!("# {code}: ")) {
            report.add(path, 1, format!("must start with `# {code}: ` and a short title"));
        }

        let found: Vec<&str> = text.lines().filter(|line| line.starts_with("## ")).collect();
        if found != SECTIONS {
            report.add(path, 0, format!("the sections must be {}", SECTIONS.join(", ")));
        }
    }
}

/// Checks that every mentioned code is defined.
fn mentions(tree: &Tree, defined: &BTreeMap<String, (String, usize)>, report: &mut Report) {
    let sources = tree.texts("rs").filter(|(path, _)| is_shipped(path) && !is_test(path));
    let sources = sources.map(|(path, text)| (path, without_inline_tests(text)));
    for (path, text) in sources.chain(tree.texts("md")) {
        for (line, content) in numbered(text) {
            for code in codes(content).filter(|code| !defined.contains_key(code)) {
                report.add(path, line, format!("{code} is mentioned, but no error defines it"));
            }
        }
    }
}

/// Reports each string literal that is only a code. Its one use is to decide by the text of a message.
fn comparisons(tree: &Tree, report: &mut Report) {
    for (path, text) in tree.texts("rs").filter(|(path, _)| is_shipped(path) && !is_test(path)) {
        for (line, content) in numbered(without_inline_tests(text)) {
            for code in codes(content).filter(|code| content.contains(&format!("\"{code}\""))) {
                report.add(
                    path,
                    line,
                    format!("{code} is used as a text; match a variant, or compare a `Code`"),
                );
            }
        }
    }
}

/// The codes in a line. A code is a whole word of `E` and four digits.
fn codes(line: &str) -> impl Iterator<Item = String> {
    line.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_')
        .filter(|word| {
            word.len() == 5
                && word
                    .strip_prefix('E')
                    .is_some_and(|digits| digits.bytes().all(|digit| digit.is_ascii_digit()))
        })
        .map(str::to_owned)
}
