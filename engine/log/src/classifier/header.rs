//! Checks that the header of a segment file matches the name and the directory of the file.
//!
//! A header can be damaged, a misdirected write can replace it, and a person can rename or copy a file.
//! Recovery treats these cases differently, so this module tells them apart.

use std::io;

use tidelog_wire::ids::Offset;

use super::Context;
use crate::segment::header::{FIRST_FRAME, HeaderFault, SegmentHeader};
use crate::segment::walk::{Depth, Walk};
use crate::segment::{LogTag, header_of};
use crate::storage::{File, Position};

/// What the beginning of a segment file shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeaderObservation {
    /// The header of this segment.
    Own(SegmentHeader),
    /// The header does not verify.
    Broken(HeaderFault),
    /// A misdirected write replaced the header by that of another log. Frames of this segment follow.
    Overwritten {
        /// The other header.
        by: SegmentHeader,
        /// Position of the first frame of this segment. A crash never overwrites a header, so
        /// everything before that frame was durable once.
        first_frame: Position,
    },
    /// The header states another segment of the same log, but frames match the name of the file.
    /// Either the file was renamed, or a misdirected write replaced its header. Only the other
    /// files of the log can tell.
    Ambiguous {
        /// The other header.
        by: SegmentHeader,
        /// Position of the first frame that matches the name.
        first_frame: Position,
    },
    /// The file is another segment of this cluster.
    Misplaced(SegmentHeader),
    /// The file belongs to another cluster.
    ForeignCluster(SegmentHeader),
    /// A newer release wrote the file.
    NewerFormat {
        /// The format found.
        found: u16,
    },
}

/// Reads the header of `file`. If it states another segment, looks for frames that belong to the
/// place of the file. Whatever `context` does not state is taken from the header.
pub(crate) fn examine(file: &dyn File, context: &Context) -> io::Result<HeaderObservation> {
    let header = match header_of(file)? {
        Ok(header) => header,
        Err(HeaderFault::UnknownFormat { found }) => return Ok(HeaderObservation::NewerFormat { found }),
        Err(fault) => return Ok(HeaderObservation::Broken(fault)),
    };
    let cluster = context.cluster.unwrap_or(header.cluster);
    let log = context.log.unwrap_or(header.log);
    let base = context.base.unwrap_or(header.base);

    if header.cluster != cluster {
        return Ok(HeaderObservation::ForeignCluster(header));
    }
    if (header.log, header.base) == (log, base) {
        return Ok(HeaderObservation::Own(header));
    }

    // If the header states a later segment of the same log, frames from there on are not ours.
    let limit = (header.log == log && header.base > base).then_some(header.base);
    let first = first_frame_within(file, LogTag::of(cluster, log), base, limit)?;
    Ok(match first {
        Some(first_frame) if header.log == log => HeaderObservation::Ambiguous { by: header, first_frame },
        Some(first_frame) => HeaderObservation::Overwritten { by: header, first_frame },
        None => HeaderObservation::Misplaced(header),
    })
}

/// Position of the first frame that begins between two offsets.
fn first_frame_within(
    file: &dyn File,
    tag: LogTag,
    from: Offset,
    until: Option<Offset>,
) -> io::Result<Option<Position>> {
    let mut walk = Walk::new(file, tag, Depth::Full, FIRST_FRAME, file.len()?, None);
    while let Some(walked) = walk.next_valid()? {
        let begins = walked.begins();
        if begins >= from && until.is_none_or(|until| begins < until) {
            return Ok(Some(walked.position));
        }
    }
    Ok(None)
}
