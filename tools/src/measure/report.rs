//! The report of a measurement: named figures and tables, as text and as one JSON object.
//!
//! Both forms have the same names, and a name ends with its unit. A figure that was not measured is `-`
//! in text and `null` in JSON. Targets are shown and never asserted: the reader knows the machine.

use std::fmt;
use std::time::Duration;

use serde::{Serialize, Serializer};
use serde_json::Value;

use super::figures::{Percentiles, rounded};
use crate::output::{Answer, table};

/// A whole report, one of its parts, or a row of a table.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Report(Vec<(&'static str, Entry)>);

#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
enum Entry {
    Figure(Value),
    Table(Vec<Report>),
    Parts(Vec<Report>),
}

impl Report {
    /// Begins with a first figure, which usually says what was measured.
    pub fn of(name: &'static str, figure: impl Into<Value>) -> Self {
        Self::default().with(name, figure)
    }

    /// Adds a figure.
    pub fn with(self, name: &'static str, figure: impl Into<Value>) -> Self {
        self.and(name, Entry::Figure(figure.into()))
    }

    /// Adds a table. All rows must have the same figures.
    pub fn table(self, name: &'static str, rows: impl IntoIterator<Item = Self>) -> Self {
        self.and(name, Entry::Table(rows.into_iter().collect()))
    }

    /// Adds reports that follow each other.
    pub fn parts(self, parts: Vec<Self>) -> Self {
        self.and("parts", Entry::Parts(parts))
    }

    fn and(mut self, name: &'static str, entry: Entry) -> Self {
        self.0.push((name, entry));
        self
    }

    /// A row with the percentiles of an operation.
    pub fn latency(operation: &str, samples: &[Duration]) -> Self {
        let us = Percentiles::of(samples);
        Self::of("operation", operation)
            .with("p50_us", us.map(|us| us.p50))
            .with("p99_us", us.map(|us| us.p99))
            .with("p999_us", us.map(|us| us.p999))
            .with("max_us", us.map(|us| us.max))
            .with("samples", samples.len())
    }

    /// A row with a target that is met if `found` does not exceed `bound`.
    pub fn at_most(target: &str, found: f64, bound: f64) -> Self {
        Self::target(target, found, "at most", bound).with("met", found <= bound)
    }

    /// A row with a target that is met if `found` reaches `bound`.
    pub fn at_least(target: &str, found: f64, bound: f64) -> Self {
        Self::target(target, found, "at least", bound).with("met", found >= bound)
    }

    fn target(target: &str, found: f64, aim: &str, bound: f64) -> Self {
        Self::of("target", target).with("found", rounded(found, 2)).with("aim", aim).with("bound", bound)
    }
}

impl Serialize for Report {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_map(self.0.iter().map(|(name, entry)| (name, entry)))
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self.0.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
        self.0.iter().try_for_each(|(name, entry)| match entry {
            Entry::Figure(_) => writeln!(out, "{name:width$}  {entry}"),
            Entry::Table(_) | Entry::Parts(_) => write!(out, "{entry}"),
        })
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Figure(Value::Null) => write!(out, "-"),
            Self::Figure(figure) => write!(out, "{}", figure.as_str().unwrap_or(&figure.to_string())),
            Self::Table(rows) => {
                let Some(Report(first)) = rows.first() else { return Ok(()) };
                let head: Vec<&str> = first.iter().map(|(name, _)| *name).collect();
                let cells = |Report(row): &Report| row.iter().map(|(_, cell)| cell.to_string()).collect();
                writeln!(out, "\n{}", table(&head, rows.iter().map(cells)))
            }
            Self::Parts(parts) => parts.iter().try_for_each(|part| write!(out, "\n{part}")),
        }
    }
}

impl Answer for Report {
    fn text(&self) -> String {
        self.to_string().trim_end().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_json_have_the_same_figures_in_the_same_order() {
        let targets = [Report::at_most("time", 1.504, 1.5), Report::at_least("rate", 12.0, 0.7)];
        let part = Report::of("size", 7).with("unknown", None::<f64>).table("targets", targets);
        let report = Report::of("bench", "engine").table("empty", []).parts(vec![part]);
        let lines = [
            "bench  engine",
            "",
            "size     7",
            "unknown  -",
            "",
            "target  found  aim       bound  met",
            "time      1.5  at most     1.5  false",
            "rate     12.0  at least    0.7  true",
        ];

        assert_eq!(report.text(), lines.join("\n"));
        let json = serde_json::to_string(&report).unwrap();
        let start =
            r#"{"bench":"engine","empty":[],"parts":[{"size":7,"unknown":null,"targets":[{"target":"time","#;
        assert!(json.starts_with(start), "{json}");
    }
}
