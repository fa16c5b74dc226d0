//! The machines of one node on a simulated disk, with a list as raft log.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use raft::eraftpb::Entry;
use tidelog_consensus::core::{ApplyTask, CommittedEntry, Token};
use tidelog_engine::directory::{NewIdentity, Options};
use tidelog_engine::log::LogReader;
use tidelog_engine::replica::{Checkpoint, Engine, EntryId};
use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_wire::batch::{BatchHeader, MAGIC};
use tidelog_wire::ids::{
    BootEpoch, ClusterId, Generation, GroupId, Incarnation, LogId, NodeId, Partition, RaftIndex, Term,
    TimestampMs,
};

use crate::checkpoint::genesis_checkpoint;
use crate::cluster::NodeRecord;
use crate::command::{self, Command, MetaCommand};
use crate::logs::OpenLog;
use crate::machine::data::DataMachine;
use crate::machine::{ApplyError, ApplyResult, LogReaders, Machines};
use crate::outcome::Outcome;
use crate::versions::APPLY_VERSION;

pub(crate) const DATA_GROUP: GroupId = GroupId(1);
const GROUPS: [GroupId; 2] = [GroupId::META, DATA_GROUP];

pub(crate) struct World {
    pub(crate) disk: SimDisk,
    pub(crate) machines: Machines,
    pub(crate) term: u64,
    /// Committed entries of the data group, from index 2.
    raft_log: Vec<CommittedEntry>,
    /// The last outcome of each entry.
    pub(super) outcomes: BTreeMap<RaftIndex, Outcome>,
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        Self::of_version(seed, APPLY_VERSION)
    }

    /// A world whose groups start with this apply version.
    pub(crate) fn of_version(seed: u64, apply_version: u16) -> Self {
        Self::of_voters(seed, apply_version, &[NodeId(0)])
    }

    /// A world whose groups have a voter on each of these nodes.
    pub(crate) fn of_voters(seed: u64, apply_version: u16, voters: &[NodeId]) -> Self {
        let disk = SimDisk::new(seed);
        let identity = NewIdentity { cluster: ClusterId(1), node: NodeId(0), incarnation: Incarnation(1) };
        Engine::format(&disk.storage(), Path::new("/data"), identity).unwrap();

        let engine = engine(&disk);
        for group in GROUPS {
            let genesis = genesis_checkpoint(group, voters, &[DATA_GROUP]);
            engine.write_checkpoint(&Checkpoint { apply_version, ..genesis }).unwrap();
        }

        let machines = Machines::open(engine, &GROUPS).unwrap();
        Self { disk, machines, term: 1, raft_log: Vec::new(), outcomes: BTreeMap::new() }
    }

    pub(crate) fn next_task(&self, command: Command) -> ApplyTask {
        self.task(DATA_GROUP, command)
    }

    fn task(&self, group: GroupId, command: Command) -> ApplyTask {
        self.task_of(group, vec![command])
    }

    /// The next entries of a group, committed together.
    pub(crate) fn task_of(&self, group: GroupId, commands: Vec<Command>) -> ApplyTask {
        let next = self.machines.applied(group).unwrap().index.get() + 1;
        let entries = (next..).map(RaftIndex).zip(commands);
        let entries = entries.map(|(index, command)| committed(index, Term(self.term), command));
        ApplyTask { group, entries: entries.collect() }
    }

    /// Applies a command to the data group.
    pub(crate) fn apply(&mut self, command: Command) -> Outcome {
        let task = self.next_task(command);
        self.apply_task(task)
    }

    fn apply_task(&mut self, task: ApplyTask) -> Outcome {
        self.raft_log.extend(task.entries.iter().cloned());
        let mut applied = self.machines.apply(task);
        assert!(applied.stopped.is_none(), "{:?}", applied.stopped);
        let outcome = applied.outcomes.pop().unwrap().1;
        self.outcomes.insert(applied.applied.index, outcome.clone());
        outcome
    }

    /// Adds entries to the raft log and applies them. That may stop.
    pub(crate) fn try_task(&mut self, task: ApplyTask) -> ApplyResult {
        self.raft_log.extend(task.entries.iter().cloned());
        self.machines.apply(task)
    }

    /// Applies the empty entry of a new leader.
    pub(crate) fn apply_nothing(&mut self) {
        let mut task = self.next_task(Command::Checkpoint);
        task.entries[0].entry.set_context(Bytes::new());
        self.raft_log.extend(task.entries.iter().cloned());
        let applied = self.machines.apply(task);
        assert!(applied.stopped.is_none() && applied.outcomes.is_empty());
    }

    /// Applies a command to the meta group.
    pub(crate) fn apply_meta(&mut self, command: Command) -> Outcome {
        let task = self.task(GroupId::META, command);
        self.machines.apply(task).outcomes.pop().unwrap().1
    }

    /// Registers the node with this apply version.
    pub(crate) fn register(&mut self, apply_version_max: u16) -> Outcome {
        let at = || "127.0.0.1:1".to_owned();
        let record = NodeRecord {
            node: NodeId(0),
            incarnation: Incarnation(1),
            boot_epoch: BootEpoch(u64::from(apply_version_max)),
            session: 9,
            native: at(),
            kafka: None,
            admin: at(),
            peer: at(),
            version: at(),
            apply_version_max,
            zone: None,
            zones: BTreeSet::new(),
        };
        self.apply_meta(Command::Meta(MetaCommand::RegisterNode(record)))
    }

    /// Applies the proposals of `reconcile` until there are none.
    pub(crate) fn reconcile(&mut self) {
        for _ in 0..10 {
            let proposals = self.machines.reconcile(&GROUPS.into_iter().collect());
            if proposals.is_empty() {
                return;
            }
            for (group, command) in proposals {
                if group == GroupId::META {
                    self.apply_meta(command)
                } else {
                    self.apply(command)
                };
            }
        }
        panic!("reconcile never ends");
    }

    pub(crate) fn checkpoint(&mut self) {
        let durable = self.machines.applied(DATA_GROUP).unwrap();
        let job = self.machines.checkpoint_job(DATA_GROUP, durable).unwrap();
        let done = job.run().unwrap();
        self.machines.checkpoint_done(&done).unwrap();
    }

    /// Crashes, opens the machines again, and applies the entries after the checkpoint, all at once.
    pub(crate) fn crash_and_replay(&mut self, crash: Crash) {
        self.disk.crash(crash);
        self.machines = Machines::open(engine(&self.disk), &GROUPS).unwrap();
        let from = self.machines.applied(DATA_GROUP).unwrap().index;
        let rest = self.raft_log.iter().filter(|committed| committed.index > from).cloned();
        let entries = rest.map(|entry| CommittedEntry { token: Some(Token(entry.index.get())), ..entry });
        let applied = self.machines.apply(ApplyTask { group: DATA_GROUP, entries: entries.collect() });
        assert!(applied.stopped.is_none(), "{:?}", applied.stopped);
        for (token, outcome) in applied.outcomes {
            self.outcomes.insert(RaftIndex(token.unwrap().0), outcome);
        }
    }

    /// Takes a checkpoint, crashes, and restores the data group from what `forge` makes of that
    /// checkpoint. Returns the field that the restore rejects.
    pub(crate) fn rejected_field(mut self, forge: impl FnOnce(&mut Checkpoint)) -> Option<&'static str> {
        self.checkpoint();
        self.disk.crash(Crash::ProcessOnly);
        let engine = engine(&self.disk);
        let mut checkpoint = engine.load_checkpoint(DATA_GROUP).unwrap().unwrap().newest;
        forge(&mut checkpoint);

        let readers = LogReaders::new(engine.suspect_logs());
        match DataMachine::restore(engine, readers, checkpoint) {
            Ok(_) => None,
            Err(ApplyError::BadState { what, .. }) => Some(what.field),
            Err(error) => panic!("{error}"),
        }
    }

    /// The bytes of the checkpoint that would be written now, and of all log files.
    pub(crate) fn state_bytes(&self) -> (Option<Bytes>, Vec<(String, Vec<u8>)>) {
        let job = self.machines.checkpoint_job(DATA_GROUP, EntryId::default());
        let storage = self.disk.storage();
        let files = self.disk.files().into_iter().filter(|path| path.starts_with("/data/logs")).map(|path| {
            let bytes = tidelog_engine::storage::read_whole(storage.as_ref(), &path, 1 << 24).unwrap();
            (path.display().to_string(), bytes)
        });
        (job.map(|job| job.checkpoint().encode()), files.collect())
    }

    pub(crate) fn reader(&self, generation: u64) -> LogReader {
        self.machines.readers().reader(log(generation)).unwrap()
    }
}

pub(crate) fn engine(disk: &SimDisk) -> Arc<Engine> {
    let options = Options { reserve_bytes: 0, ..Options::new(TimestampMs(0)) };
    Engine::open(disk.storage(), Path::new("/data"), options).unwrap()
}

pub(crate) fn committed(index: RaftIndex, term: Term, command: Command) -> CommittedEntry {
    let (context, data) = command::encode(command);
    let mut entry = Entry::default();
    entry.set_index(index.get());
    entry.set_term(term.get());
    entry.set_context(context.into());
    entry.set_data(data);
    CommittedEntry { index, term, token: None, members: None, entry }
}

pub(crate) fn log(generation: u64) -> LogId {
    LogId { generation: Generation(generation), partition: Partition(0) }
}

pub(crate) fn open(generation: u64) -> Command {
    Command::OpenLogs { logs: vec![OpenLog::first(log(generation), 4096)] }
}

pub(crate) fn close(generation: u64) -> Command {
    Command::CloseLogs { generations: vec![Generation(generation)] }
}

/// A batch without an idempotent producer.
pub(crate) fn plain(generation: u64, count: i32, time: i64) -> Command {
    let batch = batch_bytes(-1, -1, -1, count);
    Command::Append { log: log(generation), append_time: TimestampMs(time), batch }
}

/// A batch of an idempotent producer.
pub(crate) fn append(generation: u64, producer: i64, epoch: i16, sequence: i32, count: i32) -> Command {
    let batch = batch_bytes(producer, epoch, sequence, count);
    Command::Append { log: log(generation), append_time: TimestampMs(5), batch }
}

pub(crate) fn batch_bytes(producer: i64, epoch: i16, sequence: i32, count: i32) -> Bytes {
    let body = vec![b'r'; usize::try_from(count).unwrap() * 40];
    let mut header = BatchHeader {
        base_offset: 0,
        length: 49 + i32::try_from(body.len()).unwrap(),
        leader_epoch: -1,
        magic: MAGIC,
        crc: 0,
        attributes: 0,
        last_offset_delta: count - 1,
        base_timestamp: 1_000,
        max_timestamp: 1_000,
        producer_id: producer,
        producer_epoch: epoch,
        base_sequence: sequence,
        record_count: count,
    };
    header.crc = crc32c::crc32c_append(crc32c::crc32c(&header.encode()[21..]), &body);
    [&header.encode()[..], &body].concat().into()
}
