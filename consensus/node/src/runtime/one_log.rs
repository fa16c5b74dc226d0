//! For tests: an engine on a simulated disk, and one raft group with one log.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use tidelog_consensus::core::{ApplyTask, CommittedEntry};
use tidelog_engine::directory::{NewIdentity, Options};
use tidelog_engine::replica::Engine;
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_state::checkpoint::genesis_checkpoint;
use tidelog_state::command::{self, Command};
use tidelog_state::logs::OpenLog;
use tidelog_state::machine::Machines;
use tidelog_wire::batch::{Codec, ProducerStamp};
use tidelog_wire::ids::{
    ClusterId, Generation, GroupId, Incarnation, LogId, NodeId, Partition, ProducerId, RaftIndex, Term,
    TimestampMs,
};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

pub(super) const GROUP: GroupId = GroupId(1);
pub(super) const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

pub(super) fn committed(index: u64, command: Command) -> CommittedEntry {
    let (context, data) = command::encode(command);
    let mut entry = raft::eraftpb::Entry { index, term: 2, ..raft::eraftpb::Entry::default() };
    entry.context = context.into();
    entry.data = data;
    CommittedEntry { index: RaftIndex(index), term: Term(2), token: None, members: None, entry }
}

pub(super) fn batch(value: &[u8], producer: Option<ProducerStamp>) -> Bytes {
    let mut batch = BatchBuilder::new(Codec::None, BuilderLimits::default());
    assert_eq!(batch.push(TimestampMs(1), None, Some(value), &[]).unwrap(), PushOutcome::Taken);
    batch.build(producer).unwrap().into_bytes()
}

/// An entry that appends one record.
pub(super) fn append(index: u64) -> CommittedEntry {
    append_of(index, b"paid")
}

/// An entry that appends a record with this value.
pub(super) fn append_of(index: u64, value: &[u8]) -> CommittedEntry {
    committed(index, Command::Append { log: LOG, append_time: TimestampMs(1), batch: batch(value, None) })
}

/// An entry that appends a producer's first record, `days` days after the log began.
pub(super) fn append_by(index: u64, producer: i64, days: i64) -> CommittedEntry {
    let stamp = ProducerStamp { id: ProducerId(producer), epoch: 0, first_sequence: 0 };
    let append_time = TimestampMs(days * 24 * 3_600_000);
    committed(index, Command::Append { log: LOG, append_time, batch: batch(b"paid", Some(stamp)) })
}

/// The state machines of a node that has applied entry 3. Its log has a batch that is not synced.
pub(super) fn machines_with_a_batch(disk: &SimDisk) -> (Arc<Engine>, Machines) {
    let identity = NewIdentity { cluster: ClusterId(1), node: NodeId(0), incarnation: Incarnation(1) };
    Engine::format(&disk.storage(), Path::new("/data"), identity).unwrap();
    let options = Options { reserve_bytes: 0, ..Options::new(TimestampMs(0)) };
    let engine = Engine::open(disk.storage(), Path::new("/data"), options).unwrap();
    for group in [GroupId::META, GROUP] {
        engine.write_checkpoint(&genesis_checkpoint(group, &[NodeId(0)], &[GROUP])).unwrap();
    }

    let mut machines = Machines::open(Arc::clone(&engine), &[GroupId::META, GROUP]).unwrap();
    let open = Command::OpenLogs { logs: vec![OpenLog::first(LOG, 1 << 20)] };
    let entries = vec![committed(2, open), append(3)];
    assert!(machines.apply(ApplyTask { group: GROUP, entries }).stopped.is_none());
    (engine, machines)
}
