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

use serde::Serialize;
use serde_json::Value;
use tidelog_client::Outcome;
use tidelog_wire::codes::{Code, Coded};

use crate::error::CliError;

/// Prints results and errors.
pub(crate) struct Output {
    json: bool,
    changes: bool,
    answered: Cell<bool>,
    /// Why a result could not be written.
    unwritten: Cell<Option<io::Error>>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Failure {
    pub(crate) error: String,
    /// The code that `error` begins with.
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<Code>,
    /// The code with which a node has refused the request, if `code` only says that it did.
    #[serde(skip_serializing_if = "Option::is_none")]
    node_code: Option<Code>,
    /// Only for commands that change something: `committed`, `not_committed` or `unknown`.
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<&'static str>,
}

impl Failure {
    /// The failure of a request that changes something.
    pub(crate) fn new(error: &CliError, outcome: Outcome) -> Self {
        Self { node_code: error.node_code(), ..Self::of_part(error, outcome) }
    }

    /// The failure of one part of such a request.
    pub(crate) fn of_part(error: &(impl Coded + Display), outcome: Outcome) -> Self {
        Self { error: error.to_string(), code: error.code(), node_code: None, outcome: Some(outcome.name()) }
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
        Self { json, changes, answered: Cell::new(false), unwritten: Cell::new(None) }
    }

    pub(crate) fn is_json(&self) -> bool {
        self.json
    }

    /// The command prints its result itself.
    pub(crate) fn set_answered(&self) {
        self.answered.set(true);
    }

    pub(crate) fn print(&self, answer: &impl Answer) {
        self.stream(answer);
    }

    /// Prints one of many results. Returns whether anything still reads the output.
    pub(crate) fn stream(&self, answer: &impl Answer) -> bool {
        self.answered.set(true);
        self.line(&if self.json { to_json(answer) } else { answer.text() })
    }

    /// Prints a result that has no type of its own, in one of its two forms.
    pub(crate) fn show(&self, text: &str, json: &Value) {
        self.answered.set(true);
        let json = self.json.then(|| to_json(json));
        self.line(json.as_deref().unwrap_or(text));
    }

    /// As [`Output::show`]. A warning is the last line of the text, and the field `warning` in JSON.
    pub(crate) fn show_with_warning(&self, text: &str, json: Value, warning: Option<&str>) {
        let last = warning.map(|warning| format!("\nwarning: {warning}")).unwrap_or_default();
        self.show(&format!("{text}{last}"), &with(json, "warning", warning));
    }

    /// Prints a line. Returns whether it was written.
    fn line(&self, text: &str) -> bool {
        let mut out = io::stdout().lock();
        let Err(error) = writeln!(out, "{text}").and_then(|()| out.flush()) else { return true };
        if error.kind() != io::ErrorKind::BrokenPipe {
            self.unwritten.set(Some(error));
        }
        false
    }

    /// Fails if a result is lost. A reader that has ended, such as `head`, did not want it.
    pub(crate) fn check_written(&self) -> Result<(), CliError> {
        self.unwritten.take().map_or(Ok(()), |source| Err(CliError::ResultUnwritten { source }))
    }

    pub(crate) fn fail(&self, error: &CliError) {
        if self.json && !self.answered.get() {
            let mut failure = Failure::new(error, error.outcome());
            failure.outcome = failure.outcome.filter(|_| self.changes);
            self.line(&to_json(&failure));
        }
        drop(writeln!(io::stderr(), "error: {error}"));
    }
}

/// A value as one line of JSON that cannot control a terminal.
pub(crate) fn to_json(answer: &impl Serialize) -> String {
    escape_controls(
        serde_json::to_string(answer).unwrap_or_else(|error| format!("{{\"error\":\"{error}\"}}")),
    )
}

fn escape_controls(json: String) -> String {
    // JSON demands escapes only below U+0020. The others can occur only inside of strings.
    if !json.contains(is_control) {
        return json;
    }

    let escaped = |character| match is_control(character) {
        true => format!("\\u{:04x}", u32::from(character)),
        false => character.to_string(),
    };
    json.chars().map(escaped).collect()
}

/// Prints a warning to standard error. The command goes on even if nothing reads that.
pub(crate) fn warn(text: &str) {
    drop(writeln!(io::stderr(), "warning: {}", printable(text)));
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

/// The text of a value, or `unknown`.
pub(crate) fn or_unknown(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "unknown".to_owned(), |value| value.to_string())
}

/// The name that JSON has for a variant without fields, so that text and JSON use the same word.
pub(crate) fn json_name(variant: impl Serialize) -> String {
    let value = serde_json::json!(variant);
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Text that somebody else has chosen, as one line that cannot control a terminal. Control characters, and
/// those that reorder or break lines, become escapes such as `\n` and `\u{1b}`.
pub(crate) fn printable(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for character in text.chars() {
        if is_control(character) {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
    }
    line
}

fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Formats a table with aligned columns. Numbers are aligned to the right. No cell can break its line.
pub(crate) fn table(head: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    aligned(head, rows.into_iter().collect())
}

/// The part of [`table`] that is not compiled again for each caller.
fn aligned(head: &[&str], mut rows: Vec<Vec<String>>) -> String {
    rows.iter_mut().flatten().for_each(|cell| *cell = printable(cell));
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
    fn hostile_text_neither_breaks_a_table_nor_controls_the_terminal() {
        let hostile = "a\n\u{1b}[2J\u{9b}\u{202e}ü";
        assert_eq!(table(&["group"], [row(&[&hostile])]), "group\na\\n\\u{1b}[2J\\u{9b}\\u{202e}ü");
        assert_eq!(to_json(&hostile), "\"a\\n\\u001b[2J\\u009b\\u202eü\"");
        assert_eq!(serde_json::from_str::<String>(&to_json(&hostile)).unwrap(), hostile);
    }

    #[test]
    fn columns_are_aligned_and_numbers_to_the_right() {
        let rows = [vec!["flights".to_owned(), "12".to_owned()], vec!["a".to_owned(), "3456".to_owned()]];
        assert_eq!(table(&["channel", "end"], rows), "channel  end\nflights    12\na        3456");
    }
}
