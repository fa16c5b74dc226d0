//! Two groups, and two threads of the operating system.

use tidelog_state::checkpoint::genesis_checkpoint;
use tidelog_state::logs::OpenLog;
use tidelog_testkit::eventually;
use tidelog_wire::ids::{Generation, Partition};

use super::*;
use crate::runtime::one_log::{batch, committed};

const OTHER: GroupId = GroupId(2);
const OTHER_LOG: LogId = LogId { generation: Generation(2), partition: Partition(0) };

fn append_to(log: LogId) -> Command {
    Command::Append { log, append_time: TimestampMs(1), batch: batch(b"paid", None) }
}

/// One task for each group, with the entry `index`.
fn tasks(index: u64, command: impl Fn(LogId) -> Command) -> [ApplyInput; 2] {
    [(GROUP, LOG), (OTHER, OTHER_LOG)].map(|(group, log)| {
        ApplyInput::Apply(ApplyTask { group, entries: vec![committed(index, command(log))] })
    })
}

impl World {
    /// Both groups have applied entry 3, and have one record.
    fn with_two_threads() -> Self {
        let mut world = Self::new();
        world.engine.write_checkpoint(&genesis_checkpoint(OTHER, &[NodeId(0)], &[GROUP, OTHER])).unwrap();
        world.thread.machines.reopen(OTHER).unwrap();

        let open = Command::OpenLogs { logs: vec![OpenLog::first(OTHER_LOG, 1 << 20)] };
        let entries = vec![committed(2, open), committed(3, append_to(OTHER_LOG))];
        world.thread.apply(ApplyTask { group: OTHER, entries });
        let fatal = FatalHook::new(|message| panic!("{message}"));
        world.thread.pool = Pool::start(2, executor().as_ref(), &fatal).unwrap();
        world.thread.state.parallel.bytes_min = 0;
        world
    }

    fn append_to_both(&mut self, indexes: std::ops::RangeInclusive<u64>) {
        self.thread.work(&mut indexes.flat_map(|index| tasks(index, append_to)).collect());
    }

    fn both_applied(&self) -> [u64; 2] {
        [GROUP, OTHER].map(|group| self.thread.machines.applied(group).unwrap().index.get())
    }
}

/// Each group appends, and then needs a lock that the test holds. One thread would never reach the second append.
#[test]
fn two_groups_are_applied_at_the_same_time() {
    let mut world = World::with_two_threads();
    let readers = world.thread.machines.readers();
    let task = |(group, log)| {
        let needs_queues = Command::CloseLogs { generations: vec![Generation(9)] };
        ApplyInput::Apply(ApplyTask {
            group,
            entries: vec![committed(4, append_to(log)), committed(5, needs_queues)],
        })
    };

    let mut inputs = Vec::from([(GROUP, LOG), (OTHER, OTHER_LOG)].map(task));
    let thread = &mut world.thread;
    let [one, other] = [GROUP, OTHER].map(|group| readers.queues(group).unwrap());
    std::thread::scope(move |scope| {
        let both_append = move || {
            let applying = scope.spawn(move || thread.work(&mut inputs));
            eventually("no group waits for the other", || {
                [LOG, OTHER_LOG].iter().all(|log| readers.reader(*log).unwrap().end() >= Offset(2))
            });
            assert!(!applying.is_finished());
        };
        one.read(|_| other.read(|_| both_append()));
    });
    assert_eq!(world.both_applied(), [5, 5]);
}

#[test]
fn another_input_sees_all_tasks_before_it_and_none_after_it() {
    let mut world = World::with_two_threads();
    let (done, mut noted) = oneshot::channel();
    let mut inputs: Vec<_> = (4..=9).flat_map(|index| tasks(index, append_to)).collect();
    inputs.insert(6, ApplyInput::Note(OTHER, done));
    world.thread.work(&mut inputs);
    assert_eq!(noted.try_recv().unwrap().unwrap().applied.index, RaftIndex(6));
    assert_eq!(world.both_applied(), [9, 9]);
}

#[test]
fn groups_that_a_full_disk_has_stalled_keep_the_order_of_their_entries() {
    let mut world = World::with_two_threads();
    world.disk.set_free_bytes(0);
    world.append_to_both(4..=5);
    world.disk.set_free_bytes(1 << 30);
    world.append_to_both(6..=7);
    assert_eq!(world.both_applied(), [3, 3]);
    world.later();
    assert_eq!(world.both_applied(), [7, 7]);
}

#[test]
fn a_failed_write_halts_only_its_group_with_and_without_buffers() {
    for buffers in [0, 2] {
        let mut world = World::with_two_threads();
        world.thread.machines.allow_write_buffers(buffers);
        world.disk.inject(Fault::next(Operation::Write, Failure::Io).on_path("logs/2/"));
        world.append_to_both(4..=5);
        assert_eq!(world.engine.write_buffers(), buffers);

        world.later();
        world.thread.flush_due_buffers();
        let mut halts = world.told();
        halts.retain(|input| matches!(input, Input::Halt { .. }));
        assert!(matches!(halts[..], [Input::Halt { group: OTHER, .. }]), "{halts:?}");
        assert_eq!((world.applied(), world.thread.machines.has_buffers(GROUP)), (RaftIndex(5), false));
    }
}
