//! Recovery of a single node with transactions.

use raft::eraftpb::{Entry, HardState};
use tidelog_consensus::raft_log::{GroupWrite, RaftLog as _};
use tidelog_engine::replica::{Checkpoint, ProducerStamp, SequenceCheck};
use tidelog_engine::storage::Position;
use tidelog_state::command::Owner;
use tidelog_state::logs::LogCommand;
use tidelog_state::transactions::Permit;
use tidelog_state::versions::APPLY_VERSION;
use tidelog_wire::ids::ProducerId;
use tidelog_wire::records::TransactionEnd::{self, Aborted, Committed as Commit};

use super::*;
use crate::test_transactions::{append, finish, permit};

pub(super) const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

/// Applies commands, and returns their entries.
pub(super) fn apply(machines: &mut Machines, commands: Vec<Command>) -> Vec<Entry> {
    let EntryId { index, term } = machines.applied(GROUP).unwrap();
    let entry = |(index, command)| {
        let (context, data) = command::encode(command);
        Entry { index, term: term.get(), context: context.into(), data, ..Entry::default() }
    };
    let entries: Vec<_> = (index.get() + 1..).zip(commands).map(entry).collect();
    let committed = |entry: &Entry| CommittedEntry {
        index: RaftIndex(entry.index),
        term,
        token: None,
        members: None,
        entry: entry.clone(),
    };

    let task = ApplyTask { group: GROUP, entries: entries.iter().map(committed).collect() };
    assert!(machines.apply(task).stopped.is_none());
    entries
}

/// The machines of a node that has a channel with one empty log.
pub(super) fn with_channel(engine: &Arc<Engine>) -> Machines {
    let mut catalogue = Catalogue::genesis(&[GROUP], &[NODE]);
    let name = "orders".to_owned();
    let uuid = ChannelUuid(1);
    catalogue.apply(MetaCommand::create(vec![NewChannel {
        name,
        uuid,
        partitions: 1,
        replicas: None,
        segment_bytes: 1 << 20,
    }]));

    let applied = EntryId { index: RaftIndex(2), term: Term(1) };
    let state = catalogue.encode().into();
    let genesis = genesis_checkpoint(GroupId::META, &[NODE], &[GROUP]);
    let meta = Checkpoint { applied, last_durable: applied, apply_version: APPLY_VERSION, state, ..genesis };
    engine.write_checkpoint(&meta).unwrap();

    let mut machines = Machines::open(Arc::clone(engine), &[GROUP]).unwrap();
    let open = Command::OpenLogs { logs: vec![OpenLog::first(LOG, 1 << 20)] };
    apply(&mut machines, vec![Command::RaiseApplyVersion { version: APPLY_VERSION }, open]);
    machines
}

/// Stores committed entries in the raft log, and returns the last index.
pub(super) fn commit(storage: &Arc<dyn Storage>, engine: &Engine, entries: Vec<Entry>) -> u64 {
    let last = entries.last().unwrap().index;
    let hard_state = Some(HardState { term: 1, commit: last, ..HardState::default() });
    let write = GroupWrite { entries, hard_state, replica: Some(ReplicaId(1)), ..GroupWrite::new(GROUP) };
    open_raft_log(storage, engine).unwrap().write(&[write], true).unwrap();
    last
}

pub(super) fn damage_checkpoints(storage: &Arc<dyn Storage>, data: &Path) {
    let checkpoints = data.join("checkpoints").join(GROUP.to_string());
    for file in storage.list(&checkpoints).unwrap() {
        let file = storage.open(&checkpoints.join(file.name), OpenMode::ReadWrite).unwrap();
        file.write_at(Position(30), &[b"damage"]).unwrap();
    }
}

/// Writes a channel with one log, and returns the entries after its checkpoint.
///
/// | offset | producer | |
/// |---|---|---|
/// | 0, 1, 2 | 1, 2, 3 | open at the checkpoint |
/// | 3, 4 | 1, 2 | a commit and an abort |
/// | 5, 6 | 1, 4 | still open |
fn write_history(engine: &Arc<Engine>) -> Vec<Entry> {
    let mut machines = with_channel(engine);
    apply(&mut machines, (1..=3).map(|producer| append(LOG, &permit(producer, 10), 0)).collect());
    machines.checkpoint_job(GROUP, machines.applied(GROUP).unwrap()).unwrap().run().unwrap();
    let ends = [finish(&permit(1, 10), Commit), finish(&permit(2, 10), Aborted)];
    apply(&mut machines, [ends, [append(LOG, &permit(1, 11), 1), append(LOG, &permit(4, 10), 0)]].concat())
}

/// Aborts the parts without a coordinator, as the timer does, and lets a coordinator commit the transaction of producer
/// 3. Returns the outcomes of the five records.
fn outcomes_after_start(storage: &Arc<dyn Storage>, data: &Path) -> Vec<Option<TransactionEnd>> {
    let engine = Engine::open(Arc::clone(storage), data, Options::new(NOW)).unwrap();
    let mut machines = Machines::open(engine, &[GROUP]).unwrap();
    let reader = machines.readers().reader(LOG).unwrap();
    assert_eq!((reader.stable_end(), reader.end()), (Offset(2), Offset(7)));

    let next = ProducerStamp { id: ProducerId(1), epoch: 0, first_sequence: 2, count: 1 };
    let verdict = machines.readers().producers(LOG).unwrap().check(Some(Owner::NODES), &next);
    assert_eq!(
        verdict,
        SequenceCheck::Append,
        "the producer continues behind the batch that only a frame has"
    );

    let parts =
        machines.readers().transactions(GROUP).unwrap().read(|state| state.participant.parts().clone());
    let orphans =
        parts.into_values().map(|part| part.transaction).filter(|of| of.coordinator == GroupId::META);
    let abort = |transaction| finish(&Permit { transaction, ..permit(0, 0) }, Aborted);

    // A coordinator repeats its decision, which must not count for the next transaction of the producer.
    let repeated = finish(&permit(1, 10), Commit);
    apply(&mut machines, [repeated].into_iter().chain(orphans.map(abort)).collect());
    apply(&mut machines, vec![finish(&permit(3, 10), Commit)]);
    assert_eq!(reader.stable_end(), reader.end());
    let records = [(1, 0), (2, 1), (3, 2), (1, 5), (4, 6)];
    records.map(|(producer, base)| reader.outcomes().of(ProducerId(producer), Offset(base))).into()
}

#[test]
fn without_the_raft_log_the_frames_keep_their_outcomes_and_unknown_transactions_are_aborted() {
    let (_dir, data, storage) = formatted(&[GROUP]);
    write_history(&Engine::open(Arc::clone(&storage), &data, Options::new(NOW)).unwrap());
    accept_loss(&storage, &data, NOW).unwrap();
    assert_eq!(outcomes_after_start(&storage, &data), [Commit, Aborted, Commit, Aborted, Aborted].map(Some));
}

/// Applied to the rebuilt state, the first `Finish` would find no transaction to commit.
#[test]
fn without_checkpoints_the_entries_of_transactions_are_not_applied_again() {
    let (_dir, data, storage) = formatted(&[GROUP]);
    let engine = Engine::open(Arc::clone(&storage), &data, Options::new(NOW)).unwrap();
    let entries = write_history(&engine);
    let last = commit(&storage, &engine, entries);
    drop(engine);
    damage_checkpoints(&storage, &data);

    let loss = accept_loss(&storage, &data, NOW).unwrap();
    assert_eq!((loss.by_files, loss.kept[&GROUP].index), (vec![GROUP], RaftIndex(last)));
    assert_eq!(outcomes_after_start(&storage, &data), [Commit, Aborted, Aborted, Aborted, Aborted].map(Some));
}

/// The first segment has a checkpoint, and the second one is gone, as after a trim. Then all checkpoint files are lost.
fn lose_checkpoint_files(storage: &Arc<dyn Storage>, data: &Path) {
    let engine = Engine::open(Arc::clone(storage), data, Options::new(NOW)).unwrap();
    let mut machines = with_channel(&engine);
    let open = permit(1, 10);
    let end_segment =
        |base| Command::Log { log: LOG, command: LogCommand::EndSegment { base: Offset(base) } };
    apply(&mut machines, vec![append(LOG, &open, 0), end_segment(0)]);
    machines.checkpoint_job(GROUP, machines.applied(GROUP).unwrap()).unwrap().run().unwrap();

    let later = vec![append(LOG, &open, 1), end_segment(1), append(LOG, &open, 2), finish(&open, Commit)];
    commit(storage, &engine, apply(&mut machines, later));
    storage.remove(&machines.readers().reader(LOG).unwrap().segment_path(Offset(1))).unwrap();
    engine.forget_group(GROUP).unwrap();
}

/// Regression: the rebuild followed the frames from the older checkpoint on, and so ended at the first gap.
#[test]
fn without_checkpoint_files_the_segments_behind_a_gap_stay() {
    let (_dir, data, storage) = formatted(&[GROUP]);
    lose_checkpoint_files(&storage, &data);

    assert!(examine(&storage, &data, NOW).unwrap().kept.contains_key(&GROUP));
    assert_eq!(accept_loss(&storage, &data, NOW).unwrap().by_files, [GROUP]);
    let engine = Engine::open(Arc::clone(&storage), &data, Options::new(NOW)).unwrap();
    let reader = Machines::open(engine, &[GROUP]).unwrap().readers().reader(LOG).unwrap();
    assert_eq!((reader.stable_end(), reader.end()), (Offset(4), Offset(4)));
}

#[test]
fn without_checkpoint_files_and_with_lost_entries_the_recovery_refuses() {
    let (_dir, data, storage) = formatted(&[GROUP]);
    lose_checkpoint_files(&storage, &data);
    let engine = Engine::open(Arc::clone(&storage), &data, Options::new(NOW)).unwrap();
    let hard_state = Some(HardState { term: 1, commit: 100, ..HardState::default() });
    let write = GroupWrite { hard_state, ..GroupWrite::new(GROUP) };
    open_raft_log(&storage, &engine).unwrap().write(&[write], true).unwrap();
    drop(engine);

    let refused = accept_loss(&storage, &data, NOW);
    assert!(matches!(refused, Err(RecoverError::NoCheckpoint { group: GROUP, .. })), "{refused:?}");
}
