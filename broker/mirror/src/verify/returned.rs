//! A *promotion* makes a mirror's copies writable, and the clients move here from the source cluster. For
//! `mirror verify`, this module checks that all records which the source has got since then have come from this
//! cluster.
//!
//! Any other record means that a producer has still written to the old source. But records may also return there,
//! through the command `mirror copy-tail` or through a mirror in the other direction. Both keep the order of
//! records, and may leave some records out. Only the mirror keeps offsets.
//!
//! So after the last copied record, the source's records must be a subsequence of this cluster's records. For
//! example, if this cluster has A, B, C, the source may have A, C, but not C, A.

use tidelog_broker::Isolation;
use tidelog_wire::records::Record;

use super::batches::Comparison;
use crate::jobs::reader::Reader;
use crate::jobs::{JobError, Result};
use crate::source::Bound;

/// The attribute of a batch whose times the broker has set.
const LOG_APPEND_TIME: u16 = 1 << 3;

pub(super) async fn check(&Comparison { source, copy, before, own, .. }: &Comparison<'_>) -> Result<()> {
    let lacks = |end| Err(JobError::BehindPromotion { end, last: before.end.saturating_sub(1) });
    let mut theirs = Reader::new(source, Isolation::Uncommitted, own.end..before.end);
    let mut ours = Reader::new(copy, Isolation::Uncommitted, own.end..copy.bound(Bound::End).await?);
    let mut unmatched = Vec::new().into_iter();
    while let Some(read) = theirs.next_data().await? {
        let has_new_times = read.batch.header().attributes & LOG_APPEND_TIME != 0;
        for there in theirs.records(&read).await? {
            let is_same = |here: Record| {
                let timestamp = if has_new_times { there.timestamp } else { here.timestamp };
                there == Record { offset: there.offset, timestamp, ..here }
            };
            while !unmatched.any(is_same) {
                let Some(next) = ours.next_data().await? else { return lacks(there.offset.get()) };
                unmatched = ours.records(&next).await?.into_iter();
            }
        }
    }

    // Nobody knows what the source has deleted.
    if theirs.log_start > own.end { lacks(own.end) } else { Ok(()) }
}
