//! Finds when a record was appended.
//!
//! A producer may give its records any time. The header of each frame (stored batch) has the time of the
//! append, which never falls within a log.
//!
//! Not here: the times that producers give to records ([`LogReader::offset_at_time`]).

use tidelog_wire::ids::{Offset, TimestampMs};

use super::locate::OffsetLocation;
use super::reader::LogReader;
use crate::log::error::ReadError;

impl LogReader {
    /// The append time of the first record at or after `from`. `None` if there is no such record, for example
    /// because compaction has removed all of them. Reads and verifies one batch, so it may block.
    ///
    /// # Errors
    /// As [`LogReader::read`].
    pub fn append_time_from(&self, from: Offset) -> Result<Option<TimestampMs>, ReadError> {
        let shared = &self.shared;
        let end = self.end();
        let mut at = from;
        // Each round passes a gap, which has at least one offset.
        while at < end {
            let (segment, start, next_base) = {
                let mut view = shared.view();
                shared.not_ended(&view)?;
                (view.segment_for(at), view.start, view.next_base(at))
            };
            let Some(segment) = segment.filter(|_| at >= start) else {
                return Err(ReadError::OutOfRange { log: shared.id, asked: from, start, end });
            };

            shared.inspect(&segment)?;
            if segment.facts().end <= at {
                return Err(ReadError::Damaged { log: shared.id, range: at..next_base });
            }

            let open = shared.open_segment(&segment)?;
            match shared.locate(&segment, &open, at)? {
                OffsetLocation::Frame(walked) => return Ok(Some(walked.header.append_time)),
                OffsetLocation::Removed(gap) => at = gap.ends(),
                OffsetLocation::Damaged(hole) => {
                    return Err(ReadError::Damaged { log: shared.id, range: hole.offsets });
                }
            }
        }
        Ok(None)
    }
}
