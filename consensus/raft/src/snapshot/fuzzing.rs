//! Entry point for the fuzz targets: the names of staged files.

use tidelog_wire::ids::{LogId, Offset};

/// The log and base offset in the name of a staged file.
#[must_use]
pub fn staged_name(name: &str) -> Option<(LogId, Offset)> {
    super::staging::parse_name(name)
}
