//! Gives each led log the segment size of its channel.
//!
//! The size is an entry of the log's own group, so every replica changes it between the same two appends.

use super::scheduler::{PROPOSALS_MAX, Scheduler, Selection, Task};
use crate::entry::{Command, LogCommand};

/// The task and its memory.
pub(super) struct SegmentSizes {
    scheduler: Scheduler,
    wanted: Selection<u64>,
}

impl SegmentSizes {
    pub(super) const fn new(scheduler: Scheduler) -> Self {
        Self { scheduler, wanted: Selection::new() }
    }
}

impl Task for SegmentSizes {
    async fn run_pass(&mut self) {
        let Self { scheduler, wanted } = self;
        let sizes =
            wanted.of(&scheduler.led_logs(), |catalogue, channel| Some(catalogue.segment_bytes(channel)));
        let differs =
            |log, bytes| scheduler.node.reader(log).is_some_and(|reader| reader.segment_bytes() != bytes);
        let mut proposed = Vec::new();
        for &(led, bytes) in sizes.iter().filter(|(led, bytes)| differs(led.log, *bytes)).take(PROPOSALS_MAX)
        {
            let command = Command::Log { log: led.log, command: LogCommand::SetSegmentBytes { bytes } };
            proposed.push(scheduler.propose(led.group, command));
        }
        for outcome in proposed {
            outcome.await;
        }
    }
}
