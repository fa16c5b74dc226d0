//! Failed restore drills: tests in which the archive could not restore some records.
//!
//! Neither a restart nor a new leader may make a damaged archive look good. So the catalogue (the cluster's
//! metadata) keeps each failure until its records are verified in the archive, or until nobody needs them any
//! more. It does so for at most 256 logs. A further failure is only listed as an event.

use std::ops::Range;

use tidelog_messages::protocol::EVENT_TEXT_BYTES_MAX;
use tidelog_wire::encode_struct;
use tidelog_wire::ids::{LogId, Offset, TimestampMs};

use crate::channels::Channel;
use crate::machine::catalogue::Catalogue;

/// Most logs with a failed drill. Further failures are only events, until a later drill finds them again.
pub(crate) const FAILED_DRILLS_MAX: usize = 256;

/// The records of a log that a drill could not restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedDrill {
    /// When the last drill failed.
    pub time: TimestampMs,
    /// Includes the records of all drills that failed.
    pub records: Range<Offset>,
    /// The text of its event.
    pub text: String,
}

encode_struct!(FailedDrill { time, records, text: text EVENT_TEXT_BYTES_MAX });

impl Catalogue {
    /// The failed drills of existing channels.
    pub fn failed_drills(&self) -> impl Iterator<Item = (LogId, &FailedDrill)> {
        self.failed_drills.iter().map(|(log, drill)| (*log, drill)).filter(|(log, _)| self.is_live(*log))
    }

    /// The failed drill of a log.
    #[must_use]
    pub fn failed_drill(&self, log: LogId) -> Option<&FailedDrill> {
        self.failed_drills.get(&log)
    }

    fn is_live(&self, log: LogId) -> bool {
        self.channel_of(log.generation).is_some_and(Channel::is_live)
    }

    pub(super) fn fail_drill(&mut self, log: LogId, new: Range<Offset>, time: TimestampMs, text: &str) {
        let known = self.failed_drills.get(&log).map_or(&new, |known| &known.records);
        let records = known.start.min(new.start)..known.end.max(new.end);
        let others = self.failed_drills().filter(|(other, _)| *other != log);
        self.failed_drills = others.map(|(other, drill)| (other, drill.clone())).collect();
        if self.failed_drills.size() < FAILED_DRILLS_MAX {
            self.failed_drills.insert_mut(log, FailedDrill { time, records, text: text.to_owned() });
        }
    }

    /// Returns whether the drill that `failed` at this time was the last one that failed.
    pub(super) fn clear_drill(&mut self, log: LogId, failed: TimestampMs) -> bool {
        self.failed_drills.get(&log).is_some_and(|known| known.time == failed)
            && self.failed_drills.remove_mut(&log)
    }
}
