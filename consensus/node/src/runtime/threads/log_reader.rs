//! The log reader: reads entries that a lagging follower needs and that are no longer in memory.
//!
//! A follower that was down for an hour needs an hour of entries from the raft log. This thread reads these
//! entries, one message at a time, so that neither heartbeats nor appends wait for the disk.
//!
//! If a read fails, the core gets the error. The core decides what follows, because it may no longer need the
//! entries. When the node ends, the remaining reads are dropped.
//!
//! Not here: which follower gets which entries, and how many in a tick (`tidelog_consensus::core`).

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, TryRecvError};
use tidelog_consensus::core::{Input, LogRead};
use tidelog_consensus::raft_log::{RaftLog, read_patiently};

use super::inbox::Inbox;
use crate::runtime::executor::{NextStep, NodeThread, ShutdownSignal, wait_for_input};

/// The connections of the log reader.
pub(in crate::runtime) struct LogReader {
    /// The requested reads. Each lagging follower of a group causes at most one message at a time.
    pub(in crate::runtime) reads: Receiver<LogRead>,
    pub(in crate::runtime) ending: ShutdownSignal,
    pub(in crate::runtime) raft_log: Arc<dyn RaftLog>,
    pub(in crate::runtime) raft: Arc<Inbox>,
}

impl NodeThread for LogReader {
    fn step(&mut self) -> NextStep {
        if self.ending.try_recv() == Err(TryRecvError::Disconnected) {
            return NextStep::Never;
        }

        let read = match self.reads.try_recv() {
            Ok(read) => read,
            Err(TryRecvError::Empty) => return NextStep::Within(Duration::MAX),
            Err(TryRecvError::Disconnected) => return NextStep::Never,
        };
        let LogRead { group, low, high, bytes_max, .. } = read;
        let found = read_patiently(|| self.raft_log.entries(group, low, high, bytes_max));
        let found = found.map_err(Arc::new);
        self.raft.push_input(Input::LogRead { read, found });
        NextStep::Now
    }

    fn wait(&mut self, limit: Duration) -> bool {
        wait_for_input(&self.reads, limit)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use crossbeam_channel::{Sender, bounded, unbounded};
    use raft::eraftpb::Entry;
    use tidelog_consensus::raft_log::{GroupWrite, SimLog, SimLogOptions};
    use tidelog_engine::storage::sim_disk::SimDisk;
    use tidelog_wire::ids::{GroupId, RaftIndex, Term};

    use super::*;
    use crate::runtime::executor::run;
    use crate::runtime::one_node::executor;

    const GROUP: GroupId = GroupId(1);

    /// A log reader with two requests: for the second of three entries, and for an entry that does
    /// not exist. Dropping the sender ends the log reader.
    fn reader_with_requests() -> (LogReader, Sender<Infallible>) {
        let log =
            SimLog::open(SimDisk::new(1).storage(), "/raft".as_ref(), SimLogOptions::default()).unwrap();
        let entries = (1..=3).map(|index| Entry { index, term: 1, ..Entry::default() }).collect();
        log.write(&[GroupWrite { entries, ..GroupWrite::new(GROUP) }], true).unwrap();

        let (asking, reads) = unbounded();
        for low in [2, 9] {
            let high = RaftIndex(low + 1);
            let low = RaftIndex(low);
            asking.send(LogRead { group: GROUP, term: Term(1), low, high, bytes_max: 1 }).unwrap();
        }

        let (end, ending) = bounded(0);
        let raft = Arc::new(Inbox::new(executor()));
        (LogReader { reads, ending, raft_log: Arc::new(log), raft }, end)
    }

    #[test]
    fn the_core_gets_the_entries_that_exist() {
        let (mut reader, _end) = reader_with_requests();
        let raft = Arc::clone(&reader.raft);
        run(&mut reader);

        let mut found = Vec::new();
        for input in raft.taken() {
            let Input::LogRead { read, found: entries } = input else { panic!("{input:?}") };
            let entries = entries.unwrap_or_default();
            found.push((read.low.get(), entries.iter().map(|entry| entry.index).collect::<Vec<_>>()));
        }
        assert_eq!(found, [(2, vec![2]), (9, vec![])]);
    }

    /// Otherwise a node that is stopping would first read entries that it never sends.
    #[test]
    fn a_stopping_node_reads_no_more_entries() {
        let (mut reader, end) = reader_with_requests();
        let raft = Arc::clone(&reader.raft);
        drop(end);
        run(&mut reader);
        assert!(raft.taken().is_empty());
    }
}
