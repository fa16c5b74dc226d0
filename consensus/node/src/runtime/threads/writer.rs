//! The log writer: the thread that writes the new entries and votes of all running replicas. Other threads
//! also change the raft log, but only to compact it, to install a snapshot, or for a replica that does not
//! run.
//!
//! A replica may acknowledge an entry or cast a vote only after a sync, and a sync is slow. So one sync
//! covers the waiting writes of all raft groups. A *persist* is a numbered request of the core for such
//! writes.
//!
//! 1. The log writer takes the queued persists, up to [`BATCH_BYTES`], and writes them to the raft log with
//!    one sync.
//! 2. **Then** it writes the votes, with one sync.
//! 3. Only then it reports the number of the last persist to the core.
//!
//! So a vote is never durable without the raft log that belongs to it. Votes that are ahead of the raft log
//! prove that the raft log has lost data.
//!
//! Before step 1, the log writer writes large batches into their segments and syncs these segments, if the
//! core asks for that. Such a batch is then written only once: the raft log gets only a reference to it
//! ([`UnsyncedFrames`](tidelog_consensus::raft_log::UnsyncedFrames)).
//!
//! The raft thread continues while the log writer waits for the disk, so heartbeats never wait.
//!
//! Not here: what has to be persisted (`tidelog_consensus::core`).

use std::sync::{Arc, mpsc};
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, TryRecvError};
use tidelog_consensus::core::{Input, WriteAheadRequest};
use tidelog_consensus::raft_log::{GroupWrite, RaftLog, RaftLogError};
use tidelog_consensus::votes::{Vote, Votes, VotesError};
use tidelog_engine::replica::Engine;
use tokio::sync::oneshot;

use super::apply_queue::ApplyQueue;
use super::inbox::Inbox;
use super::writer_queue::{WriterInput, WriterInputs};
use crate::metrics::NodeMetrics;
use crate::runtime::executor::{NextStep, NodeThread, ShutdownSignal};
use crate::runtime::fatal::FatalHook;

/// Pause before a write to a full disk is retried.
const FULL_PAUSE: Duration = Duration::from_millis(200);

/// Pause before the next attempt to write ahead, while another thread applies.
const BUSY_PAUSE: Duration = Duration::from_micros(250);
/// After this many pauses, the raft log gets the batches. So a slow apply delays no vote for long.
const BUSY_PAUSES_MAX: u32 = 80;

/// A batch with this many bytes of entries takes no more inputs. The raft log copies a whole batch into memory.
const BATCH_BYTES: usize = 8 << 20;

/// Inputs that are written together.
#[derive(Default)]
pub(in crate::runtime) struct Batch {
    writes: Vec<GroupWrite>,
    /// Bytes of the data of their entries.
    bytes: usize,
    votes: Vec<Vote>,
    sync: bool,
    /// Number of the last persist.
    number: Option<u64>,
    /// Callers that wait for their writes.
    noted: Vec<oneshot::Sender<()>>,
    ahead: Vec<WriteAheadRequest>,
    /// How often it has waited for apply.
    pauses: u32,
}

impl Batch {
    /// Takes the next inputs. Returns `None` if there are none and all senders are gone.
    fn take_from(queue: &WriterInputs) -> Option<Self> {
        // Checked first, because the last sender may add inputs before it is gone.
        let open = queue.wakes().try_recv() != Err(mpsc::TryRecvError::Disconnected);
        let mut batch = Self::default();
        while batch.bytes < BATCH_BYTES
            && let Ok(input) = queue.inputs.try_recv()
        {
            batch.add(input);
        }
        (open || !batch.is_empty()).then_some(batch)
    }

    fn add(&mut self, input: WriterInput) {
        match input {
            WriterInput::Persist(persist) => {
                debug_assert!(
                    self.number.is_none_or(|last| last < persist.number),
                    "persists arrive in the order of their numbers, so the last number covers the whole batch"
                );
                self.sync |= persist.sync || !persist.votes.is_empty();
                self.number = Some(persist.number);
                let entries = persist.writes.iter().flat_map(|write| &write.entries);
                self.bytes += entries.map(|entry| entry.data.len()).sum::<usize>();
                self.writes.extend(persist.writes);
                self.votes.extend(persist.votes);
                self.ahead.extend(persist.ahead);
            }
            WriterInput::Note(write, done) => {
                self.sync = true;
                self.writes.push(write);
                self.noted.push(done);
            }
        }
    }

    fn is_empty(&self) -> bool {
        self.number.is_none() && self.noted.is_empty()
    }
}

/// The state and the connections of the log writer.
pub(in crate::runtime) struct Writer {
    pub(in crate::runtime) inputs: WriterInputs,
    pub(in crate::runtime) ending: ShutdownSignal,
    pub(in crate::runtime) raft_log: Arc<dyn RaftLog>,
    pub(in crate::runtime) votes: Votes,
    pub(in crate::runtime) raft: Arc<Inbox>,
    pub(in crate::runtime) metrics: Arc<NodeMetrics>,
    pub(in crate::runtime) fatal: FatalHook,
    /// A batch that did not fit on the disk. It is retried until there is free space. The node keeps
    /// running meanwhile, but acknowledges nothing.
    pub(in crate::runtime) refused: Option<Batch>,
    /// What writes frames ahead, and what syncs them and has the disk reserve.
    pub(in crate::runtime) segments: Option<(Arc<ApplyQueue>, Arc<Engine>)>,
    /// A batch that waits until no other thread applies.
    pub(in crate::runtime) delayed: Option<Batch>,
}

impl NodeThread for Writer {
    fn step(&mut self) -> NextStep {
        if self.fatal.has_ended() {
            return NextStep::Never;
        }

        debug_assert!(
            self.refused.is_none() || self.delayed.is_none(),
            "at most one batch waits, so no batch overtakes another"
        );
        let refused = self.refused.take();
        let is_retry = refused.is_some();
        if is_retry && self.ending.try_recv() == Err(TryRecvError::Disconnected) {
            // The node ends while its disk is full. The remaining inputs are neither written nor
            // answered, as after a kill.
            return NextStep::Never;
        }

        let waiting = refused.or_else(|| self.delayed.take());
        let Some(mut batch) = waiting.or_else(|| Batch::take_from(&self.inputs)) else {
            return NextStep::Never;
        };
        if batch.is_empty() {
            return NextStep::Within(Duration::MAX);
        }
        if let Some((apply, engine)) = self.segments.as_ref().filter(|_| !batch.ahead.is_empty()) {
            let written = apply.write_ahead(&batch.ahead);
            match written.map(|written| apply.while_syncing(|| written.refer(engine, &mut batch.writes))) {
                None if batch.pauses < BUSY_PAUSES_MAX => {
                    batch.pauses += 1;
                    self.delayed = Some(batch);
                    return NextStep::Within(BUSY_PAUSE);
                }
                Some(Err(error)) if error.leaves_disk_unknown() => return self.fail(&error.to_string()),
                Some(Ok(bytes)) => drop(self.metrics.written_once_bytes.inc_by(bytes)),
                None | Some(Err(_)) => {}
            }
            batch.ahead.clear();
        }

        match self.with_reserve(|| self.raft_log.write(&batch.writes, batch.sync)) {
            Ok(()) => self.finish(batch, is_retry),
            Err(error @ RaftLogError::Full { .. }) => {
                if !is_retry {
                    tracing::error!("{error}");
                }
                self.refused = Some(batch);
                NextStep::Within(FULL_PAUSE)
            }
            Err(error) => self.fail(&error.to_string()),
        }
    }

    fn wait(&mut self, limit: Duration) -> bool {
        if self.refused.is_some() || self.delayed.is_some() {
            return self.ending.recv_timeout(limit) == Err(RecvTimeoutError::Disconnected);
        }
        if limit.is_zero() {
            return self.inputs.wakes().try_recv() != Err(mpsc::TryRecvError::Empty);
        }
        self.inputs.wakes().recv_timeout(limit) != Err(mpsc::RecvTimeoutError::Timeout)
    }
}

impl Writer {
    /// Runs `write`, and once more with the space of the disk reserve if it must. Trims and elections need the raft log.
    fn with_reserve(&self, write: impl Fn() -> Result<(), RaftLogError>) -> Result<(), RaftLogError> {
        let is_full = |error: &RaftLogError| matches!(error, RaftLogError::Full { .. });
        self.segments.as_ref().map_or_else(&write, |(_, engine)| engine.with_raft_reserve(&write, is_full))
    }

    /// Writes the votes of a batch whose entries are durable, and reports the batch.
    fn finish(&mut self, batch: Batch, is_retry: bool) -> NextStep {
        self.metrics.raft_log_writes.inc();
        match self.votes.record(&batch.votes) {
            Ok(()) => {}
            Err(error @ VotesError::DiskFull { .. }) => {
                if !is_retry {
                    tracing::error!("{error}");
                }
                // Elections need votes, so the next attempt may use the space of the disk reserve.
                if self.segments.as_ref().is_some_and(|(_, engine)| engine.release_reserve()) {
                    tracing::warn!("released the disk reserve for a vote");
                }
                self.refused = Some(Batch { writes: Vec::new(), sync: false, ..batch });
                return NextStep::Within(FULL_PAUSE);
            }
            Err(error) => return self.fail(&error.to_string()),
        }

        if self.fatal.has_ended() {
            // The sync of another thread has failed meanwhile, perhaps with the bytes of this batch.
            return NextStep::Never;
        }
        if let Some(number) = batch.number {
            self.raft.push_input(Input::Persisted { number });
        }

        // The caller may no longer wait.
        batch.noted.into_iter().for_each(|done| done.send(()).unwrap_or_default());
        NextStep::Now
    }

    /// A write failed, so the content on disk is unknown.
    fn fail(&self, message: &str) -> NextStep {
        self.fatal.end(message);
        NextStep::Never
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::io;
    use std::path::Path;

    use crossbeam_channel::{Sender, bounded};
    use raft::eraftpb::Entry;
    use tidelog_consensus::core::PersistTask;
    use tidelog_consensus::raft_log::{GroupLog, SimLog, SimLogOptions};
    use tidelog_engine::storage::sim_disk::SimDisk;
    use tidelog_wire::ids::{GroupId, RaftIndex, ReplicaId, Term};

    use super::super::writer_queue::WriterSender;
    use super::*;
    use crate::runtime::executor::run;
    use crate::runtime::one_node::executor;

    /// A raft log on a full disk.
    #[derive(Debug)]
    struct DiskFull;

    impl RaftLog for DiskFull {
        fn write(&self, _: &[GroupWrite], _: bool) -> Result<(), RaftLogError> {
            Err(RaftLogError::Full { path: "raft".into(), source: io::ErrorKind::StorageFull.into() })
        }

        fn load(&self, _: GroupId) -> Result<GroupLog, RaftLogError> {
            Ok(GroupLog::default())
        }

        fn entries(
            &self,
            _: GroupId,
            _: RaftIndex,
            _: RaftIndex,
            _: u64,
        ) -> Result<Vec<Entry>, RaftLogError> {
            Ok(Vec::new())
        }

        fn compact(&self, _: GroupId, _: RaftIndex) -> Result<(), RaftLogError> {
            Ok(())
        }

        fn purge(&self) -> Result<Vec<GroupId>, RaftLogError> {
            Ok(Vec::new())
        }

        fn groups(&self) -> Vec<GroupId> {
            Vec::new()
        }

        fn disk_bytes(&self) -> u64 {
            0
        }
    }

    /// A log writer, the sender for its inputs, and the sender whose drop ends it.
    fn writer(disk: &SimDisk, raft_log: Arc<dyn RaftLog>) -> (Writer, WriterSender, Sender<Infallible>) {
        disk.storage().create_dir(Path::new("/data")).unwrap();
        let (votes, _) = Votes::open(disk.storage().as_ref(), Path::new("/data")).unwrap();
        let (to_writer, inputs) = WriterSender::new();
        let (end, ending) = bounded(0);
        let writer = Writer {
            inputs,
            ending,
            raft_log,
            votes,
            raft: Arc::new(Inbox::new(executor())),
            metrics: Arc::default(),
            fatal: FatalHook::new(|message| panic!("{message}")),
            refused: None,
            segments: None,
            delayed: None,
        };
        (writer, to_writer, end)
    }

    /// The log writer takes a whole burst at once, even if all senders are gone by then.
    #[test]
    fn one_write_covers_a_burst() {
        let disk = SimDisk::new(1);
        let log = SimLog::open(disk.storage(), Path::new("/raft"), SimLogOptions::default()).unwrap();
        let (mut writer, to_writer, _end) = writer(&disk, Arc::new(log));
        let raft = Arc::clone(&writer.raft);
        let metrics = Arc::clone(&writer.metrics);

        for number in 1..=64 {
            let persist =
                PersistTask { number, writes: Vec::new(), votes: Vec::new(), sync: true, ahead: Vec::new() };
            to_writer.put(WriterInput::Persist(persist));
        }

        to_writer.wake();
        drop(to_writer);
        run(&mut writer);
        assert_eq!(metrics.raft_log_writes.get(), 1);
        assert!(matches!(raft.taken().as_slice(), [Input::Persisted { number: 64 }]));
    }

    /// Regression: after a pause of its disk, a follower wrote all waiting entries as one batch. That doubled their memory.
    #[test]
    fn a_long_queue_is_written_in_several_batches() {
        let disk = SimDisk::new(1);
        let log = SimLog::open(disk.storage(), Path::new("/raft"), SimLogOptions::default()).unwrap();
        let (mut writer, to_writer, _end) = writer(&disk, Arc::new(log));
        let raft = Arc::clone(&writer.raft);
        for number in 1..=3 {
            let entry =
                Entry { index: number, term: 1, data: vec![7; BATCH_BYTES / 2].into(), ..Entry::default() };
            let writes = vec![GroupWrite { entries: vec![entry], ..GroupWrite::new(GroupId(1)) }];
            let persist = PersistTask { number, writes, votes: Vec::new(), sync: true, ahead: Vec::new() };
            to_writer.put(WriterInput::Persist(persist));
        }

        to_writer.wake();
        drop(to_writer);
        run(&mut writer);
        let reported = raft.taken();
        assert!(matches!(reported[..], [Input::Persisted { number: 2 }, Input::Persisted { number: 3 }]));
    }

    /// Regression: a node with a full disk got the replica of a new group. The votes file could not grow, and the node
    /// ended as if the disk had failed. Seed 778 found it.
    #[test]
    fn the_vote_of_a_new_group_waits_for_disk_space() {
        let disk = SimDisk::new(1);
        let other_disk = SimDisk::new(2);
        let log = SimLog::open(other_disk.storage(), Path::new("/raft"), SimLogOptions::default()).unwrap();
        let (mut writer, to_writer, _end) = writer(&disk, Arc::new(log));
        let vote = Vote { group: GroupId(1), replica: ReplicaId(1), term: Term(2), vote: None };
        let persist =
            PersistTask { number: 1, writes: Vec::new(), votes: vec![vote], sync: true, ahead: Vec::new() };
        to_writer.put(WriterInput::Persist(persist));
        disk.set_free_bytes(0);
        assert!(matches!(writer.step(), NextStep::Within(FULL_PAUSE)));
        assert!(writer.raft.taken().is_empty(), "the vote is not durable");

        disk.set_free_bytes(1 << 20);
        assert!(matches!(writer.step(), NextStep::Now));
        assert!(matches!(writer.raft.taken().as_slice(), [Input::Persisted { number: 1 }]));
        let (_, found) = Votes::open(disk.storage().as_ref(), Path::new("/data")).unwrap();
        assert_eq!(found.votes.get(&vote.group), Some(&vote));
    }

    /// Regression: a node that was told to stop while its disk was full ended as if the disk had
    /// failed. It did not send its pending answers.
    #[test]
    fn a_stop_with_a_full_disk_is_not_a_disk_failure() {
        let (mut writer, to_writer, end) = writer(&SimDisk::new(1), Arc::new(DiskFull));
        let raft = Arc::clone(&writer.raft);
        let (done, written) = oneshot::channel();
        to_writer.put(WriterInput::Note(GroupWrite::new(GroupId(1)), done));
        drop(end);
        run(&mut writer);
        assert!(written.blocking_recv().is_err(), "nothing was written, so the caller gets no answer");
        assert!(raft.taken().is_empty());
    }
}
