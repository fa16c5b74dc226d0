//! Apply with a full or failing disk, and how it schedules checkpoints and snapshots.

mod parallel;

use std::sync::Mutex;

use crossbeam_channel::{Receiver, unbounded};
use tidelog_consensus::core::{GroupStatus, HaltReason, Members, ProposeError};
use tidelog_consensus::raft_log::InstallMark;
use tidelog_engine::replica::Engine;
use tidelog_engine::storage::sim_disk::{Failure, Fault, Operation, SimDisk};
use tidelog_engine::storage::{OpenMode, Position};
use tidelog_state::checkpoint::{CheckpointJob, EarlySync};
use tidelog_state::command::{self, BundledAppend, Command};
use tidelog_state::logs::{LogCommand, OpenLog};
use tidelog_state::machine::Catalogue;
use tidelog_state::versions::BUNDLES_VERSION;
use tidelog_wire::ids::{NodeId, Offset, Partition, RaftIndex, ReplicaId, TimestampMs};

use super::super::waiters::Reply;
use super::buffering::INTERVAL;
use super::*;
use crate::runtime::config::NodeTuning;
use crate::runtime::fatal::FatalHook;
use crate::runtime::one_log::{
    GROUP, LOG, append, append_by, append_of, batch, committed, machines_with_a_batch,
};
use crate::runtime::one_node::executor;

/// A clock that a test sets.
#[derive(Debug, Default)]
struct SetClock(Mutex<Duration>);

impl Clock for SetClock {
    fn now(&self) -> Duration {
        *self.0.lock().unwrap()
    }

    fn wall(&self) -> TimestampMs {
        TimestampMs(0)
    }
}

struct World {
    disk: SimDisk,
    engine: Arc<Engine>,
    clock: Arc<SetClock>,
    raft: Arc<Inbox>,
    checkpointer: Receiver<CheckpointerInput>,
    thread: ApplyThread,
}

impl World {
    fn new() -> Self {
        let disk = SimDisk::new(1);
        let (engine, machines) = machines_with_a_batch(&disk);
        let clock = Arc::new(SetClock::default());
        let raft = Arc::new(Inbox::new(executor()));
        let (asking, checkpointer) = unbounded();
        let thread = ApplyThread {
            machines,
            mailbox: Arc::new(ApplyQueue::new()),
            raft: Arc::clone(&raft),
            checkpointer: asking,
            waiters: Arc::new(Waiters::default()),
            published: Arc::new(PublishedState::new(
                Arc::new(Catalogue::genesis(&[GROUP], &[NodeId(0)])),
                Vec::new(),
            )),
            clock: Arc::<SetClock>::clone(&clock),
            reports: mpsc::channel(1).0,
            observer: None,
            pool: None,
            bandwidth: Arc::default(),
            state: ApplyState::new(&NodeTuning::default(), &[GROUP], Duration::ZERO),
        };
        Self { disk, engine, clock, raft, checkpointer, thread }
    }

    fn apply(&mut self, index: u64) {
        self.thread.take(ApplyInput::Apply(ApplyTask { group: GROUP, entries: vec![append(index)] }));
    }

    /// Applies an entry that was proposed here, and returns the proposer's answer.
    fn apply_proposed(&mut self, index: u64) -> oneshot::Receiver<Vec<Option<Reply>>> {
        let (token, told) = self.thread.waiters.enter(1, None);
        let entries = vec![CommittedEntry { token: Some(token), ..append(index) }];
        self.thread.take(ApplyInput::Apply(ApplyTask { group: GROUP, entries }));
        told
    }

    fn later(&mut self) {
        *self.clock.0.lock().unwrap() += STALL_RETRY_INTERVAL;
        self.thread.try_stalled();
    }

    fn set_halted(&self, is_halted: bool) {
        let reason = HaltReason::InstallUnfinished { group: GROUP, index: RaftIndex(4) };
        let mut status = GroupStatus::halted(GROUP, ReplicaId(1), reason);
        status.halted.take_if(|_| !is_halted);
        self.thread.published.publish([status]);
    }

    fn renew(&mut self) -> Option<Box<CheckpointJob>> {
        self.thread.take(ApplyInput::RenewCheckpoint(GROUP));
        self.begin_checkpoint()
    }

    /// Begins a checkpoint, if one is due.
    fn begin_checkpoint(&mut self) -> Option<Box<CheckpointJob>> {
        self.thread.checkpoint();
        self.kept().into_iter().find_map(|input| {
            let CheckpointerInput::Checkpoint(job) = input else { return None };
            Some(job)
        })
    }

    fn applied(&self) -> RaftIndex {
        self.thread.machines.applied(GROUP).unwrap().index
    }

    /// The inputs that the checkpointer got since the last call.
    fn kept(&self) -> Vec<CheckpointerInput> {
        self.checkpointer.try_iter().collect()
    }

    /// The inputs that the core got since the last call.
    fn told(&self) -> Vec<Input> {
        self.raft.taken()
    }
}

/// Regression: after a full disk, a replica stayed stopped until the node was restarted. Now its
/// entries wait, and another node should lead. Once the disk has free space, each entry is applied
/// once.
#[test]
fn a_group_continues_by_itself_once_a_full_disk_has_free_space() {
    let mut world = World::new();
    world.thread.take(ApplyInput::Leads { group: GROUP, here: true });
    world.disk.set_free_bytes(0);
    world.apply(4);
    world.apply(5);
    assert_eq!(world.applied(), RaftIndex(3));

    let told = world.told();
    assert!(
        told.iter().any(|input| matches!(input, Input::TransferLeader { group: GROUP, to: None })),
        "{told:?}"
    );

    world.later();
    assert_eq!(world.applied(), RaftIndex(3));
    let told = world.told();
    assert!(
        !told.iter().any(|input| matches!(input, Input::TransferLeader { .. } | Input::Halt { .. })),
        "{told:?}"
    );

    world.disk.set_free_bytes(1 << 30);
    world.later();
    assert_eq!(world.applied(), RaftIndex(5));
    world.apply(6);
    assert_eq!(world.applied(), RaftIndex(6));
    assert_eq!(world.thread.machines.readers().reader(LOG).unwrap().end(), Offset(4));
}

/// An entry with a batch of 4 KiB for each of `logs`.
fn bundle(index: u64, logs: &[LogId]) -> CommittedEntry {
    let batch = batch(&[7; 4_000], None);
    let batch_bytes = u32::try_from(batch.len()).unwrap();
    let append =
        |log: &LogId| BundledAppend { log: *log, append_time: TimestampMs(1), owner: None, batch_bytes };
    let appends = logs.iter().map(append).collect();
    let batches = batch.repeat(logs.len()).into();
    committed(index, Command::Bundle { appends, batches })
}

/// Regression: apply gave each free byte to the next bundle, and stopped within it. So the group never took the checkpoint that
/// frees space.
#[test]
fn a_group_takes_a_checkpoint_between_two_bundles_that_wait_for_space() {
    let mut world = World::new();
    let logs: Vec<_> = (1..=8).map(|partition| LogId { partition: Partition(partition), ..LOG }).collect();
    let open = Command::OpenLogs { logs: logs.iter().map(|log| OpenLog::first(*log, 1 << 20)).collect() };
    let raise = Command::RaiseApplyVersion { version: BUNDLES_VERSION };
    let entries = vec![committed(4, raise), committed(5, open), bundle(6, &logs)];
    world.thread.take(ApplyInput::Apply(ApplyTask { group: GROUP, entries }));

    world.disk.set_free_bytes(16 << 10);
    let entries = (7..=9).map(|index| bundle(index, &logs)).collect();
    world.thread.take(ApplyInput::Apply(ApplyTask { group: GROUP, entries }));
    assert!(world.thread.machines.is_within_bundle(GROUP));

    world.disk.set_free_bytes(36 << 10);
    world.later();
    assert_eq!(world.applied(), RaftIndex(7));
    assert!(world.begin_checkpoint().is_some());

    world.disk.set_free_bytes(1 << 30);
    world.later();
    assert_eq!(world.applied(), RaftIndex(9));
}

/// Only a full disk is temporary.
#[test]
fn a_group_that_cannot_be_written_is_halted() {
    let mut world = World::new();
    world.disk.inject(Fault::next(Operation::Write, Failure::Io).on_path(".seg"));
    world.apply(4);
    let told = world.told();
    assert!(told.iter().any(|input| matches!(input, Input::Halt { group: GROUP, .. })), "{told:?}");
    assert!(world.thread.state.stalled.is_empty());
}

const ELSEWHERE: [Option<Reply>; 1] = [Some(Reply::Failed(ProposeError::MayHaveCommitted { group: GROUP }))];

/// Regression: a disk error halted the leader's replica, and another node led after 19 ms. The
/// producer of a committed batch got no answer and waited 5 s for its timeout.
#[test]
fn proposers_on_a_halted_replica_get_an_answer_at_once() {
    let mut world = World::new();
    world.thread.take(ApplyInput::Leads { group: GROUP, here: true });
    world.disk.inject(Fault::next(Operation::Write, Failure::Io).on_path(".seg"));
    let mut stopped_at = world.apply_proposed(4);
    assert_eq!(stopped_at.try_recv().unwrap(), ELSEWHERE);
    // Entries that the core had sent before it halted the replica.
    let mut behind = world.apply_proposed(5);
    assert_eq!(behind.try_recv().unwrap(), ELSEWHERE);
}

/// The same with a full disk: the replica may continue later, but another node leads.
#[test]
fn proposers_on_a_full_disk_get_an_answer_once_another_node_leads() {
    let mut world = World::new();
    world.thread.take(ApplyInput::Leads { group: GROUP, here: true });
    world.disk.set_free_bytes(0);

    let mut first = world.apply_proposed(4);
    assert!(first.try_recv().is_err(), "no other node leads, so this one may still send the outcome");
    world.thread.take(ApplyInput::Leads { group: GROUP, here: false });
    assert_eq!(first.try_recv().unwrap(), ELSEWHERE);

    let mut second = world.apply_proposed(5);
    assert_eq!(second.try_recv().unwrap(), ELSEWHERE);
    world.disk.set_free_bytes(1 << 30);
    world.later();
    assert_eq!(world.applied(), RaftIndex(5), "both entries are applied here too, each once");
}

/// Regression: a follower installed a snapshot while the checkpointer wrote a checkpoint of the
/// same group. The checkpointer then deleted the snapshot's checkpoint.
#[test]
fn a_snapshot_waits_for_the_checkpoint_that_is_being_written() {
    let mut world = World::new();
    world.thread.state.pacer.began(GROUP);
    world.thread.take(ApplyInput::Install(offered()));
    assert!(world.kept().is_empty());
    world.thread.take(ApplyInput::CheckpointFailed(GROUP, None));
    assert!(
        matches!(world.kept().as_slice(), [CheckpointerInput::Install(install)] if *install == offered())
    );
}

/// A state that no restart could restore must not replace the older checkpoints. So the group stops
/// before it deletes the entries after them.
#[test]
fn a_group_whose_checkpoint_breaks_an_invariant_is_halted() {
    let mut world = World::new();
    let bug = ApplyError::Panicked { group: GROUP };
    world.thread.state.pacer.began(GROUP);
    world.thread.take(ApplyInput::CheckpointFailed(GROUP, Some(Box::new(bug))));
    let told = world.told();
    let [Input::Halt { group: GROUP, reason }] = told.as_slice() else { panic!("{told:?}") };
    assert!(!reason.lost_state() && reason.to_string().contains("E1272"), "{reason}");
    let durable = tidelog_consensus::core::EntryId::default();
    assert!(world.thread.machines.checkpoint_job(GROUP, durable).is_none());
}

/// Regression: a replica was replaced while its checkpoint was being written, and its successor got the
/// result. The successor then counted entries as covered that none of its own checkpoints had. Or it was
/// halted for a broken invariant of its predecessor.
#[test]
fn the_checkpoint_of_a_closed_replica_does_not_reach_its_successor() {
    let results: [fn(CheckpointJob) -> ApplyInput; 2] = [
        |job| ApplyInput::Checkpointed(job.run().unwrap(), 0),
        |_| ApplyInput::CheckpointFailed(GROUP, Some(Box::new(ApplyError::Panicked { group: GROUP }))),
    ];
    for result_of in results {
        let mut world = World::new();
        world.set_halted(false);
        let running = world.renew().unwrap();
        world.thread.take(ApplyInput::Close(GROUP, oneshot::channel().0));

        world.thread.take(result_of(*running));
        let told = world.told();
        assert!(told.is_empty(), "{told:?}");
    }
}

fn offered() -> SnapshotInstallation {
    let mark = InstallMark { index: RaftIndex(9), term: tidelog_wire::ids::Term(2), digest: 1 };
    SnapshotInstallation { group: GROUP, mark, hard_state: raft::eraftpb::HardState::default() }
}

/// Regression: the apply thread itself installed the files of a snapshot. For a group with a
/// thousand segments, appends of all other groups got no answer meanwhile.
#[test]
fn the_checkpointer_installs_snapshots_and_closing_the_group_waits_for_it() {
    let mut world = World::new();
    let durable = tidelog_consensus::core::EntryId { index: RaftIndex(3), term: tidelog_wire::ids::Term(2) };
    world.thread.machines.checkpoint_job(GROUP, durable).unwrap().run().unwrap();
    world.thread.take(ApplyInput::Install(offered()));
    assert_eq!(world.kept().len(), 1);
    assert!(
        world.thread.machines.applied(GROUP).is_none(),
        "apply does not write files that are being replaced"
    );

    let (done, mut closed) = oneshot::channel();
    world.thread.take(ApplyInput::Close(GROUP, done));
    assert!(closed.try_recv().is_err(), "the files are still being moved");
    world.thread.take(ApplyInput::Installed(offered(), Ok(())));
    assert_eq!(closed.try_recv(), Ok(vec![LOG]));

    let told = world.told();
    assert!(matches!(told.as_slice(), [Input::SnapshotInstalled { group: GROUP, .. }]), "{told:?}");
    // If the installation fails, the replica is halted, and the request to close it gets an answer.
    world.thread.take(ApplyInput::Install(offered()));

    let (done, mut closed) = oneshot::channel();
    world.thread.take(ApplyInput::Close(GROUP, done));
    let failed = ReplicaError::NoAnswer { limit: Duration::ZERO };
    world.thread.take(ApplyInput::Installed(offered(), Err(failed)));
    assert!(closed.try_recv().is_ok());
    assert!(matches!(world.told().as_slice(), [Input::Halt { group: GROUP, .. }]));
}

/// Regression: a node that was stopped during an installation reported that its replica had halted.
#[test]
fn a_replica_does_not_halt_because_its_node_stops_during_an_installation() {
    let mut world = World::new();
    world.thread.take(ApplyInput::Install(offered()));
    world.thread.take(ApplyInput::Installed(offered(), Err(ReplicaError::Stopping)));
    assert_eq!(world.told().len(), 0);
}

/// Regression: a checkpoint synced 64 MiB at once, and every acknowledgement waited half a second.
#[test]
fn a_log_that_has_written_a_mebibyte_is_synced_before_its_checkpoint() {
    let mut world = World::new();
    let value = vec![7; 300 << 10];
    let mut asked = Vec::new();
    for index in 4..11 {
        world
            .thread
            .take(ApplyInput::Apply(ApplyTask { group: GROUP, entries: vec![append_of(index, &value)] }));
        asked.extend(world.kept().into_iter().map(|input| (index, input)));
    }

    let at: Vec<u64> = asked.iter().map(|(index, _)| *index).collect();
    assert_eq!(at, [7], "four appends of 300 KiB exceed 1 MiB, three do not");
    for (_, input) in asked {
        let CheckpointerInput::Sync(sync) = input else { panic!("only syncs were asked for") };
        EarlySync::run_all(&world.engine, std::iter::once(sync)).unwrap();
    }
}

/// Regression: a single node had just got two more voters when it lost its raft log. Its last
/// checkpoint was half a minute old and listed no other voter. So the node continued alone,
/// separate from the others.
#[test]
fn a_checkpoint_is_taken_as_soon_as_another_node_votes() {
    let mut world = World::new();
    let due = |world: &mut World, index: u64, replicas: &[u64]| {
        let replicas = replicas.iter().map(|id| (ReplicaId(*id), NodeId(id - 1))).collect();
        let changes = CommittedEntry { members: Some(Members::of_voters(replicas)), ..append(index) };
        world.thread.take(ApplyInput::Apply(ApplyTask { group: GROUP, entries: vec![changes] }));
        world.thread.checkpoint();
        world.kept().iter().filter(|input| matches!(input, CheckpointerInput::Checkpoint(_))).count()
    };
    assert_eq!(due(&mut world, 4, &[1]), 0);
    assert_eq!(due(&mut world, 5, &[1, 2, 3]), 1);
}

/// Regression: the end of the running checkpoint cancelled the request, although that checkpoint had an older state.
#[test]
fn a_checkpoint_that_has_begun_does_not_count_as_its_renewal() {
    let mut world = World::new();
    world.set_halted(false);
    let running = world.renew().unwrap();
    assert!(world.renew().is_none());
    world.thread.take(ApplyInput::Checkpointed(running.run().unwrap(), 0));
    assert!(world.begin_checkpoint().is_some());
}

/// Regression: a halted replica does not know its last durable entry. So a renewal erased the proof that its raft log had lost
/// entries, and it could vote again after the next start.
#[test]
fn a_halted_replica_keeps_its_checkpoint_until_it_runs_again() {
    let mut world = World::new();
    world.set_halted(false);
    let done = world.renew().unwrap().run().unwrap();
    world.thread.take(ApplyInput::Checkpointed(done, 0));
    world.set_halted(true);
    assert!(world.renew().is_none());

    world.set_halted(false);
    world.thread.take(ApplyInput::CheckpointSoon(vec![GROUP]));
    assert!(world.begin_checkpoint().is_some());
}

/// Regression: the state of inactive producers expired only when the catalogue or a leader changed.
/// In an idle cluster it never expired.
#[test]
fn producers_expire_although_nothing_else_changes() {
    let mut world = World::new();
    let is_expiry = |input: &Input| {
        let Input::Propose { group, entry, .. } = input else { return false };
        let context = entry.context.clone();
        let data = entry.data.clone();
        let entry = raft::eraftpb::Entry { context, data, ..raft::eraftpb::Entry::default() };
        matches!(
            command::decode(*group, &entry),
            Ok(Some(Command::Log { log: LOG, command: LogCommand::ExpireProducers { .. } }))
        )
    };

    let expiries = |world: &mut World, minutes: u64| {
        *world.clock.0.lock().unwrap() = Duration::from_secs(minutes * 60);
        world.thread.work(&mut vec![ApplyInput::Round]);
        world.told().iter().filter(|input| is_expiry(input)).count()
    };
    world.thread.take(ApplyInput::Leads { group: GROUP, here: true });
    world.thread.take(ApplyInput::Apply(ApplyTask {
        group: GROUP,
        entries: vec![append_by(4, 1, 0), append_by(5, 2, 8)],
    }));
    assert_eq!([0, 30, 59, 60, 61, 90].map(|minutes| expiries(&mut world, minutes)), [0, 0, 0, 1, 0, 0]);
}

/// Regression: a disk refused to read the catalogue when the node started, and worked a moment later.
/// The node then had its catalogue, but still showed an empty one. So it took all other nodes for
/// unknown ones, and never had a leader again.
#[test]
fn a_restarted_replica_of_the_meta_group_shows_its_catalogue() {
    let mut world = World::new();
    let thread = &mut world.thread;
    thread.published.catalogue.send_replace(Arc::new(Catalogue::genesis(&[], &[])));
    let (done, opened) = oneshot::channel();
    thread.take(ApplyInput::Open(OpenRequest { group: GroupId::META, is_halted: false, pin: None }, done));
    assert!(opened.blocking_recv().unwrap().is_ok());
    assert_eq!(**thread.published.catalogue.borrow(), *thread.machines.catalogue());
    assert!(thread.machines.catalogue().group(GROUP).is_some());
}

impl World {
    /// A node that has been busy for one interval, and has then applied three entries.
    fn with_buffer() -> Self {
        let mut world = Self::new();
        (4..1_000).for_each(|index| world.apply(index));
        world.after_interval();
        (1_000..1_003).for_each(|index| world.apply(index));
        assert_eq!((world.engine.write_buffers(), world.readable()), (1, 1_000));
        world.told();
        world
    }

    fn after_interval(&mut self) {
        *self.clock.0.lock().unwrap() += INTERVAL;
        self.thread.flush_due_buffers();
    }

    /// The number of batches that a reader gets.
    fn readable(&self) -> usize {
        let reader = self.thread.machines.readers().reader(LOG).unwrap();
        reader.read(Offset::ZERO, usize::MAX).unwrap().batches.len()
    }
}

#[test]
fn only_a_busy_node_buffers_frames_and_only_for_one_interval() {
    let mut world = World::with_buffer();
    let written = world.engine.segment_bytes_written();
    world.after_interval();
    assert_eq!(world.engine.segment_bytes_written(), written + world.engine.bytes_buffered());
    world.apply(1_003);
    assert_eq!((world.engine.write_buffers(), world.readable()), (0, 1_001));
}

#[test]
fn a_checkpoint_a_backup_and_the_end_of_a_replica_find_all_frames_in_the_files() {
    let uses: [fn(&mut World); 3] = [
        |world| assert!(world.renew().is_some()),
        |world| {
            let (done, mut noted) = oneshot::channel();
            world.thread.take(ApplyInput::Note(GROUP, done));
            assert!(noted.try_recv().unwrap().is_some());
        },
        |world| drop(world.thread.close(GROUP)),
    ];
    for use_files in uses {
        let mut world = World::with_buffer();
        let written = world.engine.segment_bytes_written();
        use_files(&mut world);
        assert_eq!(world.engine.segment_bytes_written(), written + world.engine.bytes_buffered());
    }
}

#[test]
fn a_buffer_that_does_not_fit_on_the_disk_serves_readers_and_prevents_checkpoints_until_it_does() {
    let mut world = World::with_buffer();
    world.disk.set_free_bytes(0);
    world.after_interval();
    assert!(matches!(world.kept().as_slice(), [CheckpointerInput::MakeSpace]));
    assert!(world.renew().is_none());
    assert_eq!((world.readable(), world.told().len()), (1_000, 0));
    world.disk.set_free_bytes(1 << 30);
    world.begin_checkpoint().expect("it is still due").run().unwrap();
    assert_eq!((world.engine.write_buffers(), world.readable()), (0, 1_000));
}

#[test]
fn a_group_whose_buffer_cannot_be_written_is_halted_once() {
    let mut world = World::with_buffer();
    world.disk.inject(Fault::next(Operation::Write, Failure::Io).on_path(".seg"));
    world.after_interval();
    world.after_interval();
    assert!(matches!(world.told().as_slice(), [Input::Halt { group: GROUP, .. }]));
    assert!(world.renew().is_none());
    assert_eq!(world.readable(), 1_000);
}

/// Regression: a failed raft volume ended the process, and `cluster recover` then lacked the last acknowledged records.
#[test]
fn after_a_fatal_error_or_a_stop_the_files_have_all_frames_and_get_each_further_one() {
    let ends: [fn(&mut World); 2] = [
        |world| {
            let fatal = FatalHook::new(|_| {});
            fatal.writes_buffers_of(&world.engine);
            fatal.end("the raft log has failed");
        },
        |world| world.thread.take(ApplyInput::Finish(oneshot::channel().0)),
    ];
    for end in ends {
        let mut world = World::with_buffer();
        let file_bytes = |world: &World| world.thread.machines.readers().reader(LOG).unwrap().file_bytes();
        let before = file_bytes(&world);
        let of_three = world.engine.bytes_buffered();
        end(&mut world);
        assert_eq!(file_bytes(&world), before + of_three);
        world.apply(1_003);
        assert_eq!(file_bytes(&world), before + of_three / 3 * 4);
    }
}

/// Regression: the repair of a header read the file up to the end of the buffer, and so gave up.
#[test]
fn the_header_of_a_segment_with_a_buffer_is_rewritten() {
    let world = World::with_buffer();
    let reader = world.thread.machines.readers().reader(LOG).unwrap();
    let file = world.disk.storage().open(&reader.segment_path(Offset::ZERO), OpenMode::ReadWrite).unwrap();
    let header = file.read(Position::ZERO, 32).unwrap();
    file.write_at(Position(20), &[&[0xff; 4]]).unwrap();
    assert!(world.engine.inspect_again(LOG, Offset::ZERO));
    assert_eq!((file.read(Position::ZERO, 32).unwrap(), reader.file_damage()), (header, Vec::new()));
}
