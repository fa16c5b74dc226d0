//! Prints the result of a command: as text, or as JSON with `--json`.
//!
//! Results go to standard output, with `--json` as one object per line. Errors go to standard
//! error. With `--json` a command that has printed no result also prints its error to standard
//! output, as a [`Failure`].
//!
//! If nothing reads the output any more (`tidelog … | head`), the command does not fail.

use std::cell::Cell;
use std::fmt::Display;
use std::io::{self, Write as _};
use std::ops::Range;

use serde::Serialize;
use serde_json::Value;
use tidelog_client::Outcome;
use tidelog_wire::ids::Offset;

use crate::error::CliError;

/// Prints results and errors.
pub(crate) struct Output {
    json: bool,
    changes: bool,
    answered: Cell<bool>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Failure {
    error: String,
    /// Only for commands that change something: `committed`, `not_committed` or `unknown`.
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<&'static str>,
}

impl Failure {
    /// The failure of a request that changes something.
    pub(crate) fn new(error: &dyn Display, outcome: Outcome) -> Self {
        Self { error: error.to_string(), outcome: Some(outcome.name()) }
    }

    pub(crate) fn error(&self) -> &str {
        &self.error
    }
}

/// The result of a command.
pub(crate) trait Answer: Serialize {
    /// The result as text, without a newline at the end.
    fn text(&self) -> String;
}

impl Output {
    /// `changes`: the command changes something, so its errors include the outcome.
    pub(crate) fn new(json: bool, changes: bool) -> Self {
        Self { json, changes, answered: Cell::new(false) }
    }

    pub(crate) fn is_json(&self) -> bool {
        self.json
    }

    /// The command prints its result itself.
    pub(crate) fn set_answered(&self) {
        self.answered.set(true);
    }

    pub(crate) fn print(&self, answer: &impl Answer) {
        self.answered.set(true);
        if self.json {
            line(&to_json(answer));
        } else {
            line(&answer.text());
        }
    }

    /// Prints a result that has no type of its own, in one of its two forms.
    pub(crate) fn show(&self, text: &str, json: &Value) {
        self.answered.set(true);
        let json = self.json.then(|| json.to_string());
        line(json.as_deref().unwrap_or(text));
    }

    /// As [`Output::show`]. A warning is the last line of the text, and the field `warning` in JSON.
    pub(crate) fn show_with_warning(&self, text: &str, json: Value, warning: Option<&str>) {
        let last = warning.map(|warning| format!("\nwarning: {warning}")).unwrap_or_default();
        self.show(&format!("{text}{last}"), &with(json, "warning", warning));
    }

    pub(crate) fn fail(&self, error: &CliError) {
        if self.json && !self.answered.get() {
            let outcome = self.changes.then(|| error.outcome().name());
            line(&to_json(&Failure { error: error.to_string(), outcome }));
        }
        eprintln!("error: {error}");
    }
}

/// Ranges of offsets: `3..5, 8..9` or `-` in text, and pairs of start and end in JSON.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Ranges(Vec<[u64; 2]>);

impl Ranges {
    pub(crate) fn of(ranges: impl IntoIterator<Item = Range<Offset>>) -> Self {
        Self(ranges.into_iter().map(|range| [range.start.get(), range.end.get()]).collect())
    }

    pub(crate) const fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Display for Ranges {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ranges: Vec<String> = self.0.iter().map(|[start, end]| format!("{start}..{end}")).collect();
        or_dash(Some(ranges.join(", ")).filter(|text| !text.is_empty())).fmt(out)
    }
}

/// A value as one line of JSON.
fn to_json(answer: &impl Serialize) -> String {
    serde_json::to_string(answer).unwrap_or_else(|error| format!("{{\"error\":\"{error}\"}}"))
}

fn line(text: &str) {
    let mut out = io::stdout().lock();
    let written = writeln!(out, "{text}").and_then(|()| out.flush());
    if let Err(error) = written
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        eprintln!("error: cannot write the result: {error}");
    }
}

/// Adds a field to a JSON object, unless its value is `None`.
pub(crate) fn with(mut object: Value, name: &str, value: impl Into<Value>) -> Value {
    let value = value.into();
    if let Value::Object(fields) = &mut object
        && !value.is_null()
    {
        fields.insert(name.to_owned(), value);
    }
    object
}

/// A row of a [`table`].
pub(crate) fn row(cells: &[&dyn Display]) -> Vec<String> {
    cells.iter().map(ToString::to_string).collect()
}

/// The text of a value, or a dash.
pub(crate) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Formats a table with aligned columns. Numbers are aligned to the right.
pub(crate) fn table(head: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let rows: Vec<Vec<String>> = rows.into_iter().collect();
    let mut widths: Vec<usize> = head.iter().map(|cell| cell.chars().count()).collect();
    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }
    let head: Vec<String> = head.iter().map(|&cell| cell.to_owned()).collect();
    let lines = std::iter::once(&head).chain(&rows).map(|row| {
        let cells = row.iter().zip(&widths).map(|(cell, width)| {
            if cell.replacen('.', "", 1).bytes().all(|byte| byte.is_ascii_digit()) {
                format!("{cell:>width$}")
            } else {
                format!("{cell:<width$}")
            }
        });
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    });
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_and_numbers_to_the_right() {
        let rows = [vec!["flights".to_owned(), "12".to_owned()], vec!["a".to_owned(), "3456".to_owned()]];
        assert_eq!(table(&["channel", "end"], rows), "channel  end\nflights    12\na        3456");
    }
}
