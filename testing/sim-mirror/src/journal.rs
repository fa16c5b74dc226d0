//! What has happened in a run: its trace, and how often each expected event has occurred.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use tidelog_sim::environment::processes::Processes;
use tidelog_sim::node::Report;

/// Defines the events, and the list of all of them.
macro_rules! events {
    ($($name:ident)+) => {
        /// An event that many runs together must have. Otherwise they prove less than they seem to.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[expect(missing_docs, reason = "docs/testing/mirror-simulation.md describes them")]
        pub enum CoverageEvent {
            $($name,)+
        }

        impl CoverageEvent {
            /// All events.
            pub const ALL: &[Self] = &[$(Self::$name,)+];
        }
    };
}

events! {
    Acknowledged Committed Aborted ReadFromCopy OffsetsCommitted OffsetsCopied JobsTaken QueueCopied RuleCopied
    Crash PowerCut Isolation Freeze LeaderChange FullDisk WrongClock Split Backup
    Outage SlowFetches LostAnswer CutBatch DamagedBatch HiddenTopics
    Trim NewTopic MorePartitions Recreation Truncation ExpiredMarker ExpiredTombstone Pause
    StalledFollowers Reassignment EarlierStart
    EqualCopy CompactedCopy Halted Unproven Recopied Verified VerifiedUnderLoad WrongCopyFound
    PromotionRefused PromotionInterrupted Promoted FailedOver RecordsLost LateCopy RetryRecognized
    SourceWritten Adopted TailCopied KeysEnabled KeysRotated NothingReadable
}

/// The events of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Events {
    /// The trace.
    pub lines: Vec<String>,
    /// How often each event has occurred.
    pub counts: BTreeMap<CoverageEvent, u64>,
}

/// Collects the events of a run.
#[derive(Debug)]
pub struct Journal {
    processes: Arc<Processes<Report>>,
    events: Mutex<Events>,
}

impl Journal {
    pub(crate) fn new(processes: Arc<Processes<Report>>) -> Self {
        Self { processes, events: Mutex::default() }
    }

    /// Adds a line to the trace.
    pub fn say(&self, text: &dyn fmt::Display) {
        let ms = self.processes.now().0 / 1_000;
        self.events.lock().lines.push(format!("{:3}.{:03} {text}", ms / 1_000, ms % 1_000));
    }

    pub(crate) fn note(&self, seen: CoverageEvent, detail: &dyn fmt::Debug) {
        self.say(&format_args!("{seen:?} {detail:?}"));
        *self.events.lock().counts.entry(seen).or_default() += 1;
    }

    /// The events so far.
    pub fn events(&self) -> Events {
        self.events.lock().clone()
    }
}
