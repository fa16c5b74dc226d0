//! The flags that say how an input becomes records. `produce` and `import` share them.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::{Args, ValueEnum, ValueHint};

use super::input::Lines;
use crate::error::{CliError, Result};
use crate::files;
use crate::values::delimiter;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Each line is a value, without its newline. Quotes mean nothing.
    Lines,
    /// Each row is a value. A field in double quotes may contain delimiters and newlines.
    Csv,
    /// The whole input is one value.
    Whole,
    /// Each line is a record of `consume --json`, with key, headers, timestamp and partition.
    Json,
}

/// Where the key of a record comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Key {
    Fixed(Bytes),
    /// The column with this number, from 1. The value keeps it.
    Column(u32),
    /// The bytes before the first separator. The value is the rest.
    Before(u8),
}

#[derive(Clone, Debug)]
pub(crate) struct Syntax {
    pub(crate) format: Format,
    pub(crate) key: Option<Key>,
    pub(crate) delimiter: u8,
    /// The first line or row is no record.
    pub(crate) has_header: bool,
}

impl Default for Syntax {
    fn default() -> Self {
        Self { format: Format::Lines, key: None, delimiter: b',', has_header: false }
    }
}

#[derive(Debug, Args)]
pub(crate) struct Input {
    /// File to read. Default, or `-`: standard input.
    #[arg(long, value_name = "F", value_hint = ValueHint::FilePath)]
    file: Option<PathBuf>,
    /// What a record is in the input.
    #[arg(long, value_enum, default_value = "lines")]
    pub(crate) format: Format,
    /// Key of all records. Records with the same key keep their order.
    #[arg(long, value_name = "KEY", conflicts_with_all = ["key_column", "key_separator"])]
    key: Option<String>,
    /// Splits each line at the first C into key and value. One byte, or `\t` for a tab.
    #[arg(long, value_name = "C", conflicts_with = "key_column", value_parser = delimiter)]
    key_separator: Option<u8>,
    /// Column that contains the record's key, from 1. The value is the whole line or row.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    key_column: Option<u32>,
    /// Separator of the columns: one byte, or `\t` for a tab. Default: a comma.
    #[arg(long, value_name = "C", value_parser = delimiter)]
    delimiter: Option<u8>,
    /// Leaves out the first line or row, which names the columns.
    #[arg(long)]
    skip_header: bool,
}

impl Input {
    /// `None` for standard input.
    pub(crate) fn file(&self) -> Option<&Path> {
        self.file.as_deref().filter(|path| *path != Path::new("-"))
    }

    /// Opens the input, and reads nothing yet. Refuses a flag that the format would ignore.
    pub(crate) fn open(&self) -> Result<Lines<Box<dyn Read + Send>>> {
        let format = self.format;
        let delimiter = self.delimiter.unwrap_or(b',');
        let is_csv = format == Format::Csv;
        let has_columns = matches!(format, Format::Lines | Format::Csv);
        refuse_if(self.key.is_some() && format == Format::Json, "--format json takes no --key")?;
        refuse_if(
            self.key_separator.is_some() && format != Format::Lines,
            "--key-separator needs --format lines",
        )?;
        refuse_if(self.key_column.is_some() && !has_columns, "--key-column needs --format lines or csv")?;
        refuse_if(self.skip_header && !has_columns, "--skip-header needs --format lines or csv")?;

        let is_unused = self.delimiter.is_some() && self.key_column.is_none() && !is_csv;
        refuse_if(is_unused, "--delimiter needs --key-column or --format csv")?;
        refuse_if(
            is_csv && b"\"\r\n".contains(&delimiter),
            "a quote or a line break is no --delimiter of CSV",
        )?;

        let fixed = self.key.clone().map(|key| Key::Fixed(key.into()));
        let key = fixed.or(self.key_separator.map(Key::Before)).or(self.key_column.map(Key::Column));
        let input: Box<dyn Read + Send> = match self.file() {
            Some(path) => Box::new(files::open(path)?),
            None => Box::new(io::stdin()),
        };
        Ok(Lines::new(input, Syntax { format, key, delimiter, has_header: self.skip_header }))
    }
}

/// For rules that depend on the value of a flag, which clap cannot check.
pub(crate) fn refuse_if(is_broken: bool, rule: &'static str) -> Result<()> {
    if is_broken { Err(CliError::FlagsConflict { rule }) } else { Ok(()) }
}
