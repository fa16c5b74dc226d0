//! A finding of the offline tools: a range of a file that is damaged, or that a crash left incomplete, with
//! its lost offsets and its cause.

use std::ops::Range;
use std::path::{Path, PathBuf};

use tidelog_wire::ids::{LogId, Offset};

use crate::classifier::label::{DamageCause, Part};

/// A damaged range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The file.
    pub path: PathBuf,
    /// The log that it belongs to.
    pub log: Option<LogId>,
    /// The byte range. Bytes after the end of the file are missing.
    pub bytes: Range<u64>,
    /// Offsets of the lost records, if any.
    pub offsets: Option<Range<Offset>>,
    /// The reason.
    pub why: DamageCause,
}

/// Turns a part into a finding about the file at `path`.
pub(super) fn finding(path: &Path, log: Option<LogId>, part: &Part) -> Option<Finding> {
    let (why, offsets) = part.label.torn().map(|why| (why, None)).or(part.label.bad())?;
    let path = path.to_path_buf();
    let why = why.clone();
    let offsets = offsets.cloned();
    Some(Finding { path, log, bytes: part.bytes.clone(), offsets, why })
}

/// Byte range for findings about a missing file.
pub(super) const NOWHERE: Range<u64> = 0..0;
