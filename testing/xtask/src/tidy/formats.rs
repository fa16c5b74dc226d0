//! Compares the format documents with the source.
//!
//! 1. A layout table in a page must follow a comment `<!-- layout: FILE ITEM -->`. It must have the
//!    same offsets, sizes and names, in the same order, as the table in the documentation of `ITEM`
//!    in `FILE`. The item `//!` means the documentation of the file itself. With
//!    `<!-- layout: FILE ITEM CONST -->`, the table must also end at the value of `CONST`.
//! 2. No layout table has gaps, in a page or in the source. The source file defines the magic that
//!    the table names.
//! 3. If `ITEM` has an `encode`, it writes the fields in the order of the table. Tests of each
//!    crate read the same tables and check the positions in the encoded bytes.
//! 4. A table of limits must follow a comment `<!-- limits -->`. Its last column names a file and a
//!    constant. The constant must have the value in the second column.
//! 5. The pages mention every golden file, and every golden file that they mention exists.
//! 6. The page of the data directory has a row for each file and folder that the source creates
//!    at the top of a data directory.
//! 7. The decision table of recovery has every `row` that a page mentions.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use super::constants::{quantity, value_of};
use super::{Report, numbered};
use crate::tree::Tree;

const PAGES: &str = "docs/formats/";
/// The folders of the golden files in each crate, one for each version.
const GOLDEN: &str = "/testdata/format-";

/// The page of the data directory.
const DIRECTORY: &str = "docs/formats/directory.md";
/// The source that may create entries in a data directory.
const CREATORS: [&str; 4] =
    ["engine/log/src/", "consensus/raft/src/", "consensus/state/src/", "consensus/node/src/"];
/// Expressions in the source that name an entry at the top of a data directory.
const TOP_LEVEL_ENTRIES: [&str; 3] = ["data_dir.join(\"", "data.join(\"", "root.join(\""];

/// The decision table of recovery.
const RECOVERY: &str = "engine/log/src/classifier/table.rs";

/// A row of a layout table.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Row {
    line: usize,
    at: String,
    size: String,
    field: String,
    meaning: String,
}

impl Row {
    fn same_as(&self, other: &Self) -> bool {
        (&self.at, &self.size, &self.field) == (&other.at, &other.size, &other.field)
    }
}

pub(super) fn check(tree: &Tree, report: &mut Report) {
    for (path, text) in tree.texts("md").filter(|(path, _)| path.starts_with(PAGES)) {
        page(tree, path, text, report);
        recovery_rows(tree, path, text, report);
    }

    for (path, text) in tree.texts("rs") {
        for (start, _) in numbered(text).filter(|(_, line)| is_layout_header(without_doc_marker(line))) {
            let rows = table(text.lines().skip(start).map(without_doc_marker), start + 2);
            check_gaps(path, &rows, report);
        }
    }

    golden(tree, report);
    top_level_entries(tree, report);
}

/// Checks that the page of the data directory has a row for each entry that the source creates
/// there.
fn top_level_entries(tree: &Tree, report: &mut Report) {
    let page = tree.text(DIRECTORY).unwrap_or_default();
    let may_create_entries =
        |path: &str| CREATORS.iter().any(|folder| path.starts_with(folder)) && !path.contains("/tests");
    for (path, text) in tree.texts("rs").filter(|(path, _)| may_create_entries(path)) {
        for (line, content) in numbered(text) {
            for name in
                TOP_LEVEL_ENTRIES.iter().filter_map(|named| content.split_once(named)?.1.split('"').next())
            {
                let rows = page.lines().filter(|row| row.starts_with("| `"));
                let cells = rows.filter_map(|row| row.split('|').nth(1));
                let mut documented =
                    cells.flat_map(|cell| cell.split('`')).map(|code| code.split('/').next().unwrap_or(code));
                if !documented.any(|entry| entry == name) {
                    report.add(path, line, format!("{DIRECTORY} has no row for `{name}`"));
                }
            }
        }
    }
}

/// Checks the layout tables and the limits of one page.
fn page(tree: &Tree, path: &str, text: &str, report: &mut Report) {
    let mut marker: Option<Vec<&str>> = None;
    for (line, content) in numbered(text) {
        let content = content.trim();
        let comment = content.strip_prefix("<!-- ").and_then(|rest| rest.strip_suffix(" -->"));
        match comment.map(|comment| comment.split(' ').collect::<Vec<_>>()).as_deref() {
            Some(["layout:", named @ ..]) => marker = Some(named.to_vec()),
            Some(["limits"]) => limits(tree, path, text, line, report),
            Some(_) | None if is_layout_header(content) => {
                let rows = table(text.lines().skip(line), line + 2);
                check_gaps(path, &rows, report);
                match marker.take().as_deref() {
                    Some([file, item, constant @ ..]) => {
                        let marker = Marker { file, item, constant: constant.first().copied() };
                        layout(tree, path, line, &rows, marker, report);
                    }
                    Some(_) | None => {
                        report.add(
                            path,
                            line,
                            "the layout table needs a comment `<!-- layout: FILE ITEM -->` above it",
                        );
                    }
                }
            }
            Some(_) | None => {}
        }
    }
    if let Some(named) = marker {
        report.add(path, 0, format!("no table follows `layout: {}`", named.join(" ")));
    }
}

/// What a page names as the source of a layout.
#[derive(Clone, Copy)]
struct Marker<'a> {
    file: &'a str,
    item: &'a str,
    constant: Option<&'a str>,
}

/// Compares a table of a page with the table, the encoder and the constant in the source.
fn layout(tree: &Tree, path: &str, line: usize, rows: &[Row], marker: Marker<'_>, report: &mut Report) {
    let Marker { file, item, constant } = marker;
    let Some(source) = tree.text(file) else {
        report.add(path, line, format!("`{file}` does not exist"));
        return;
    };
    let Some(theirs) = table_of(source, item) else {
        report.add(path, line, format!("the documentation of `{item}` in {file} has no layout table"));
        return;
    };

    if rows.len() != theirs.len() {
        report.add(
            path,
            line,
            format!("the table has {} fields, but `{item}` in {file} has {}", rows.len(), theirs.len()),
        );
    }

    for (ours, theirs) in rows.iter().zip(&theirs).filter(|(ours, theirs)| !ours.same_as(theirs)) {
        let describe = |row: &Row| format!("{} at {}, {} bytes", row.field, row.at, row.size);
        let problem = format!("{}, but {file}:{} has {}", describe(ours), theirs.line, describe(theirs));
        report.add(path, ours.line, problem);
    }

    for magic in
        theirs.iter().filter(|row| row.field == "magic").filter_map(|row| row.meaning.split('`').nth(1))
    {
        if !source.contains(&format!("b\"{magic}\"")) {
            report.add(path, line, format!("{file} does not define the magic `{magic}`"));
        }
    }

    if let (Some(constant), Some(end)) = (constant, end_of(&theirs))
        && value_of(source, constant) != Some(end)
    {
        let found = value_of(source, constant).map_or("not a number".to_owned(), |value| value.to_string());
        report.add(path, line, format!("the table ends at {end}, but `{constant}` in {file} is {found}"));
    }
    if let Some(encoder) = encoder_of(source, item) {
        let mut rest = encoder;
        for row in theirs.iter().filter(|row| row.is_struct_field()) {
            match rest.to_lowercase().find(&row.field) {
                Some(at) => rest = rest.get(at + row.field.len()..).unwrap_or_default(),
                None => {
                    let problem = format!(
                        "`{item}::encode` in {file} does not write `{}` in the order of the table",
                        row.field
                    );
                    report.add(path, line, problem);
                }
            }
        }
    }
}

impl Row {
    /// Whether the struct has this field. Other fields exist only in the encoded bytes.
    fn is_struct_field(&self) -> bool {
        !["magic", "crc32c", "format", "reserved", "flags"].contains(&self.field.as_str())
    }
}

/// The fields that `encode_struct` names for `item`, or the body of `encode` in its first `impl`.
fn encoder_of<'a>(source: &'a str, item: &str) -> Option<&'a str> {
    if let Some((_, fields)) = source.split_once(&format!("encode_struct!({item} {{")) {
        return fields.split('}').next();
    }

    let (_, body) = source.split_once(&format!("\nimpl {item} {{"))?;
    let (body, _) = body.split_once("\n}\n")?;
    let (_, encoder) = body.split_once("fn encode(")?;
    Some(encoder.split("\n    }\n").next().unwrap_or(encoder))
}

/// The layout table in the documentation of `item`. The item `//!` means the file.
fn table_of(source: &str, item: &str) -> Option<Vec<Row>> {
    let lines: Vec<&str> = source.lines().collect();
    let head = if item == "//!" {
        lines.iter().position(|line| line.starts_with("//!") && is_layout_header(without_doc_marker(line)))?
    } else {
        let declared = lines.iter().position(|line| declares(line, item))?;
        let doc = lines.get(..declared)?;
        let begins = doc
            .iter()
            .rposition(|line| !line.starts_with("///") && !line.starts_with("#["))
            .map_or(0, |at| at + 1);
        begins + doc.get(begins..)?.iter().position(|line| is_layout_header(without_doc_marker(line)))?
    };
    Some(table(lines.iter().skip(head + 1).map(|line| without_doc_marker(line)), head + 3))
}

/// Whether a line declares the struct or function `item`, with any visibility.
fn declares(line: &str, item: &str) -> bool {
    ["struct ", "fn "].iter().any(|kind| {
        let named =
            line.split_once(kind).filter(|(before, _)| before.is_empty() || before.starts_with("pub"));
        named
            .and_then(|(_, rest)| rest.strip_prefix(item))
            .is_some_and(|rest| rest.starts_with([' ', '(', ';', '<']))
    })
}

/// A line without its doc comment marker.
fn without_doc_marker(line: &str) -> &str {
    let line = line.trim();
    line.strip_prefix("///").or_else(|| line.strip_prefix("//!")).unwrap_or(line).trim()
}

fn is_layout_header(line: &str) -> bool {
    let mut cells = line.split('|').map(str::trim);
    (cells.next(), cells.next(), cells.next()) == (Some(""), Some("at"), Some("size"))
        && cells.next().is_some_and(|cell| cell.starts_with("field"))
}

/// The rows of a table. `lines` starts after the header, with the separator. `first` is the line
/// number of the first row.
fn table<'a>(lines: impl Iterator<Item = &'a str>, first: usize) -> Vec<Row> {
    let rows = lines.skip(1).map(str::trim).take_while(|line| line.starts_with('|'));
    (first..)
        .zip(rows)
        .map(|(line, row)| {
            let mut cells = row.trim_matches('|').split('|').map(|cell| cell.trim().to_owned());
            let mut next = || cells.next().unwrap_or_default();
            let at = next();
            let size = next();
            let field = next().replace('`', "");
            Row { line, at, size, field, meaning: cells.collect::<Vec<_>>().join("|") }
        })
        .collect()
}

/// Checks that each field with a fixed position starts at the end of the previous field.
fn check_gaps(path: &str, rows: &[Row], report: &mut Report) {
    for (one, next) in rows.iter().zip(rows.iter().skip(1)) {
        let numbers = (one.at.parse::<u64>(), one.size.parse::<u64>(), next.at.parse::<u64>());
        if let (Ok(at), Ok(size), Ok(next_at)) = numbers
            && at + size != next_at
        {
            report.add(
                path,
                next.line,
                format!(
                    "`{}` at {next_at} does not follow `{}`, which ends at {}",
                    next.field,
                    one.field,
                    at + size
                ),
            );
        }
    }
}

/// The end of the last field, if its position and size are fixed.
fn end_of(rows: &[Row]) -> Option<u64> {
    let last = rows.last()?;
    Some(last.at.parse::<u64>().ok()? + last.size.parse::<u64>().ok()?)
}

/// Checks the table of limits after the comment in line `line`.
fn limits(tree: &Tree, path: &str, text: &str, line: usize, report: &mut Report) {
    let table = text.lines().skip(line).take_while(|row| row.starts_with('|'));
    let rows = table.skip(2);
    let mut any = false;
    for (at, row) in (line + 3..).zip(rows) {
        any = true;
        let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
        let named: Vec<&str> =
            cells.last().map_or("", |cell| cell).split('`').filter(|part| !part.trim().is_empty()).collect();
        let (Some(documented), [file, constant]) = (cells.get(1), named.as_slice()) else {
            report.add(path, at, "a row must have a limit, its value, and `file` `constant`");
            continue;
        };
        let Some(source) = tree.text(file) else {
            report.add(path, at, format!("`{file}` does not exist"));
            continue;
        };

        match (value_of(source, constant), quantity(documented)) {
            (Some(value), Some(quantity)) if value == quantity => {}
            (Some(value), _) => report.add(
                path,
                at,
                format!("the limit is `{documented}`, but `{constant}` in {file} is {value}"),
            ),
            (None, _) => {
                report.add(
                    path,
                    at,
                    format!("{file} has no constant `{constant}` with a number as its value"),
                );
            }
        }
    }

    if !any {
        report.add(path, line, "no table of limits follows the comment");
    }
}

/// Checks that recovery's table has each row that a page mentions, such as: row `broken_above`.
fn recovery_rows(tree: &Tree, path: &str, text: &str, report: &mut Report) {
    // rustfmt breaks a long row into several lines.
    let table: String = tree.text(RECOVERY).unwrap_or_default().split_whitespace().collect();
    for (line, content) in numbered(text) {
        for name in content.split("row `").skip(1).filter_map(|rest| rest.split('`').next()) {
            if !table.contains(&format!("row(\"{name}\",")) {
                report.add(path, line, format!("the decision table of recovery has no row `{name}`"));
            }
        }
    }
}

/// Checks that the pages mention every golden file and no missing one.
fn golden(tree: &Tree, report: &mut Report) {
    let mut named = BTreeSet::new();
    for (path, text) in tree.texts("md").filter(|(path, _)| path.starts_with(PAGES)) {
        for (line, content) in numbered(text) {
            for file in content.split('`').skip(1).step_by(2).filter_map(|code| code.rsplit('/').next()) {
                if ![".bin", ".json", ".note"].iter().any(|suffix| file.ends_with(suffix)) {
                    continue;
                }
                if file.contains('<')
                    || tree.paths().any(|path| path.contains(GOLDEN) && path.ends_with(&format!("/{file}")))
                {
                    named.insert(file.to_owned());
                } else {
                    report.add(path, line, format!("the golden file `{file}` does not exist"));
                }
            }
        }
    }
    for path in tree.paths().filter(|path| path.contains(GOLDEN)) {
        let file = path.rsplit('/').next().unwrap_or(path);
        if !named.contains(file) {
            report.add(path, 0, "no page in docs/formats mentions this golden file");
        }
    }
}
