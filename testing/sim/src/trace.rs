//! The trace of a run: its events as lines and as one hash. Two runs of a seed must agree in both.

use std::fmt::Write;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::schedule::Micros;

/// Collects the events of a run.
#[derive(Debug)]
pub(crate) struct Trace {
    hash: u64,
    events: u64,
    lines: Option<Vec<String>>,
}

impl Trace {
    /// Creates an empty trace. With `lines` it keeps a line for each event, otherwise only the
    /// hash.
    pub(crate) fn new(lines: bool) -> Self {
        Self { hash: 0, events: 0, lines: lines.then(Vec::new) }
    }

    /// Records an event.
    pub(crate) fn note(&mut self, at: Micros, what: &'static str, fields: &[(&'static str, u64)]) {
        self.events = self.events.saturating_add(1);
        self.hash = xxh3_64_with_seed(what.as_bytes(), self.hash ^ at.0);
        for (_, value) in fields {
            self.hash = xxh3_64_with_seed(&value.to_le_bytes(), self.hash);
        }

        if let Some(lines) = &mut self.lines {
            let mut line = format!("{:4}.{:06} {what}", at.0 / 1_000_000, at.0 % 1_000_000);
            for (name, value) in fields {
                // Writing to a string cannot fail.
                if write!(line, " {name}={value}").is_err() {
                    break;
                }
            }
            lines.push(line);
        }
    }

    /// Records an event with a text, such as an error message. The text is part of the hash.
    pub(crate) fn words(&mut self, at: Micros, what: &'static str, words: &str) {
        self.events = self.events.saturating_add(1);
        self.hash = xxh3_64_with_seed(words.as_bytes(), self.hash ^ at.0);
        if let Some(lines) = &mut self.lines {
            lines.push(format!("{:4}.{:06} {what}: {words}", at.0 / 1_000_000, at.0 % 1_000_000));
        }
    }

    /// Adds a line that only explains other events. It costs nothing unless lines are kept.
    pub(crate) fn explain(&mut self, at: Micros, words: impl FnOnce() -> String) {
        if let Some(lines) = &mut self.lines {
            lines.push(format!("{:4}.{:06} {}", at.0 / 1_000_000, at.0 % 1_000_000, words()));
        }
    }

    /// The hash of all events so far.
    pub(crate) const fn hash(&self) -> u64 {
        self.hash
    }

    /// The lines, if they were kept.
    pub(crate) fn into_lines(self) -> Vec<String> {
        self.lines.unwrap_or_default()
    }
}
