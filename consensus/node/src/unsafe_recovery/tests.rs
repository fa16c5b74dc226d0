//! Recovery of a single node: data that the recovered catalogue does not have, and cases without a
//! loss.

use tempfile::TempDir;
use tidelog_consensus::core::{ApplyTask, CommittedEntry};
use tidelog_consensus::votes::Vote;
use tidelog_engine::directory::NewIdentity;
use tidelog_engine::replica::LogState;
use tidelog_engine::storage::OpenMode;
use tidelog_engine::storage::os::OsStorage;
use tidelog_state::channels::settings::Settings;
use tidelog_state::channels::{ChannelStart, NewChannel};
use tidelog_state::checkpoint::genesis_checkpoint;
use tidelog_state::command::{self, Command, MetaCommand};
use tidelog_state::logs::OpenLog;
use tidelog_state::machine::{Catalogue, Machines};
use tidelog_wire::batch::Codec;
use tidelog_wire::ids::{
    ChannelUuid, ClusterId, Generation, Incarnation, Offset, Partition, RaftIndex, ReplicaId, Term,
};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

use super::*;

mod producers;
mod transactions;

const NOW: TimestampMs = TimestampMs(0);
const NODE: NodeId = NodeId(0);
const GROUP: GroupId = GroupId(1);

/// The data directory of a single node without a raft log. The groups have their first checkpoints.
fn formatted(groups: &[GroupId]) -> (TempDir, PathBuf, Arc<dyn Storage>) {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let storage: Arc<dyn Storage> = Arc::new(OsStorage);
    let identity = NewIdentity { cluster: ClusterId(1), node: NODE, incarnation: Incarnation(1) };
    Engine::format(&storage, &data, identity).unwrap();

    let engine = Engine::open(Arc::clone(&storage), &data, Options::new(NOW)).unwrap();
    for group in groups.iter().chain([&GroupId::META]) {
        engine.write_checkpoint(&genesis_checkpoint(*group, &[NODE], &[GROUP])).unwrap();
    }
    (dir, data, storage)
}

/// Past bug: a group was created after the last checkpoint of the meta group. The recovery kept the
/// group's checkpoint. The next start took it for that of a replica that the raft log had lost, and
/// deleted its logs.
#[test]
fn a_group_that_the_recovered_catalogue_does_not_have_is_quarantined_with_its_logs() {
    let newer = GroupId(5);
    let (_dir, data, storage) = formatted(&[GROUP, newer]);
    let log = LogId { generation: Generation(7), partition: Partition(0) };
    for made in ["logs", "logs/7", "logs/7/0", "logs/7/0/records"] {
        create_dir_durably(storage.as_ref(), &data, &data.join(made)).unwrap();
    }

    let loss = accept_loss(&storage, &data, NOW).unwrap();
    assert_eq!(loss.kept.keys().copied().collect::<Vec<_>>(), [GroupId::META, GROUP]);
    assert_eq!(loss.unknown_logs, [log]);
    let files = storage.list(&loss.moved_to.unwrap().join("logs/7/0")).unwrap();
    assert!(files.iter().any(|file| file.name == "records"), "{files:?}");
    let engine = Engine::open(Arc::clone(&storage), &data, Options::new(NOW)).unwrap();
    assert_eq!(engine.groups_with_checkpoints().unwrap(), [GroupId::META, GROUP]);
}

/// Past bug: a recovery was killed after it had moved 1.1 GB of records to quarantine. Its repetition evicted them.
#[test]
fn nothing_evicts_what_a_recovery_has_moved_to_quarantine() {
    let (_dir, data, storage) = formatted(&[GROUP]);
    create_dir_durably(storage.as_ref(), &data, &data.join("logs/7/0/records")).unwrap();
    let moved = accept_loss(&storage, &data, NOW).unwrap().moved_to.unwrap();

    let next_year = TimestampMs(365 * 24 * 3_600_000);
    let engine = Engine::open(Arc::clone(&storage), &data, Options::new(next_year)).unwrap();
    drop(storage.open(&data.join("other"), OpenMode::CreateNew).unwrap());
    engine.quarantine(&data.join("other"), "each new piece enforces the limits").unwrap();
    assert!(!storage.list(&moved.join("logs/7/0")).unwrap().is_empty());
}

/// Past bug: a channel was created, and then its group took a checkpoint but the meta group did
/// not. The recovery kept the log with its group. No channel led to the log, and nothing reported
/// it.
#[test]
fn a_log_without_a_channel_in_the_recovered_catalogue_is_quarantined_even_if_its_group_has_it() {
    let (_dir, data, storage) = formatted(&[GROUP]);
    let log = LogId { generation: Generation(7), partition: Partition(0) };
    let engine = Engine::open(Arc::clone(&storage), &data, Options::new(NOW)).unwrap();
    let mut machines = Machines::open(Arc::clone(&engine), &[GROUP]).unwrap();
    let mut batch = BatchBuilder::new(Codec::None, BuilderLimits::default());
    assert_eq!(batch.push(NOW, None, Some(b"paid"), &[]).unwrap(), PushOutcome::Taken);

    let batch = batch.build(None).unwrap().into_bytes();
    let open = OpenLog::first(log, 1 << 20);
    let commands = [Command::OpenLogs { logs: vec![open] }, Command::Append { log, append_time: NOW, batch }];
    let entries = (2..).zip(commands).map(|(index, command)| {
        let (context, data) = command::encode(command);
        let mut entry = raft::eraftpb::Entry { index, term: 1, ..raft::eraftpb::Entry::default() };
        entry.context = context.into();
        entry.data = data;
        CommittedEntry { index: RaftIndex(index), term: Term(1), token: None, members: None, entry }
    });

    let task = ApplyTask { group: GROUP, entries: entries.collect() };
    assert!(machines.apply(task).stopped.is_none());
    let applied = machines.applied(GROUP).unwrap();
    machines.checkpoint_job(GROUP, applied).unwrap().run().unwrap();
    drop((machines, engine));

    let would = examine(&storage, &data, NOW).unwrap();
    assert_eq!(would.unknown_logs, [log]);
    let loss = accept_loss(&storage, &data, NOW).unwrap();
    assert_eq!(loss.unknown_logs, [log]);
    assert!(!storage.list(&loss.moved_to.unwrap().join("logs/7/0")).unwrap().is_empty());

    let engine = Engine::open(Arc::clone(&storage), &data, Options::new(NOW)).unwrap();
    assert_eq!(engine.load_checkpoint(GROUP).unwrap().unwrap().newest.logs, []);
    Machines::open(engine, &[GroupId::META, GROUP]).unwrap();
}

/// Past bug: an intact raft log could not be opened for a moment. The recovery treated it as lost,
/// and all groups went back to their checkpoints.
#[test]
fn an_unreadable_raft_log_does_not_count_as_lost() {
    let (_dir, data, storage) = formatted(&[GROUP]);
    // A directory in place of a file.
    storage.create_dir(&data.join("raft").join("summary-mark")).unwrap();
    for tried in [examine, accept_loss] {
        let refused = tried(&storage, &data, NOW).unwrap_err().to_string();
        assert!(refused.starts_with("E1101"), "{refused}");
    }
    assert!(storage.list(&data).unwrap().iter().any(|found| found.name == "raft"), "nothing was quarantined");
}

/// A group moved to another node after the last checkpoint of the meta group. It must not start
/// here again without data, next to the group with the records. Its vote shows that it was here.
#[test]
fn a_group_that_moved_away_does_not_start_again() {
    for has_voted in [true, false] {
        let (_dir, data, storage) = formatted(&[]);
        let own = ReplicaId(1);
        if has_voted {
            let (mut votes, _) = Votes::open(storage.as_ref(), &data).unwrap();
            votes.record(&[Vote { group: GROUP, replica: own, term: Term(3), vote: Some(own) }]).unwrap();
        }

        accept_loss(&storage, &data, NOW).unwrap();
        let engine = Engine::open(Arc::clone(&storage), &data, Options::new(NOW)).unwrap();
        let kept = engine.load_checkpoint(GroupId::META).unwrap().unwrap().newest;
        let catalogue = Catalogue::decode(&kept.state).unwrap();
        let (wanted, _) = catalogue.group(GROUP).unwrap().on(NODE).unwrap();
        assert_eq!(
            wanted > own,
            has_voted,
            "a new replica gets a snapshot; a first member starts from the genesis"
        );
    }
}

/// All checkpoints of a group are lost, and one of its logs has no files yet. It continues where the
/// name's previous generation ended, because the catalogue has its first offset.
#[test]
fn an_empty_log_keeps_its_first_offset_without_checkpoints() {
    let (_dir, data, storage) = formatted(&[GROUP]);
    let mut catalogue = Catalogue::genesis(&[GROUP], &[NODE]);
    let name = "orders".to_owned();
    let uuid = ChannelUuid(1);
    let new = NewChannel { name, uuid, partitions: 2, replicas: None, segment_bytes: 1 << 20 };
    let start = ChannelStart::At(Offset(100));
    let settings = Settings::new();
    catalogue.apply(MetaCommand::CreateChannels { start, settings, channels: vec![new] });

    let engine = Engine::open(Arc::clone(&storage), &data, Options::new(NOW)).unwrap();
    let newest = EntryId { index: RaftIndex(9), term: Term(2) };
    rebuild::restore(&engine, &catalogue, 3, &BTreeMap::from([(GROUP, newest)]), &BTreeMap::new()).unwrap();
    let rebuilt = engine.load_checkpoint(GROUP).unwrap().unwrap().newest;
    let states: Vec<_> = rebuilt.logs.into_iter().map(|log| log.state).collect();
    assert_eq!(states, [LogState::starting_at(Offset(100)), LogState::starting_at(Offset(100))]);
}

/// The voting node of two lost its raft log. It continued from its checkpoints, although the learner had more.
#[test]
fn a_learner_with_more_entries_overtakes_the_kept_state() {
    let entry = |index| EntryId { index: RaftIndex(index), term: Term(2) };
    let loss = Loss { kept: BTreeMap::from([(GroupId(1), entry(100))]), ..Loss::default() };
    let overtakes = |group, index, condition| {
        let node = NodeId(1);
        let replica = ReplicaId(9);
        let committed = RaftIndex(index);
        let other = ReplicaEvidence { node, group, replica, last: entry(index), committed, condition };
        loss.overtaken_by(&[other]).is_some()
    };

    assert!(overtakes(GroupId(1), 101, Condition::Intact) && overtakes(GroupId(1), 100, Condition::Leads));
    assert!(!overtakes(GroupId(1), 100, Condition::Intact));
    assert!(!overtakes(GroupId(2), 101, Condition::Leads), "that group does not continue here");
}
