//! One node of a cluster survives, with an intact raft log.

use tempfile::TempDir;
use tidelog_engine::directory::{NewIdentity, Options};
use tidelog_engine::storage::os::OsStorage;
use tidelog_state::channels::NewChannel;
use tidelog_state::checkpoint::genesis_checkpoint;
use tidelog_state::cluster::{NodeRecord, NodeState};
use tidelog_state::command::{self, Command, MetaCommand};
use tidelog_wire::ids::{BootEpoch, ChannelUuid, ClusterId, Incarnation, Term};

use super::*;

const NOW: TimestampMs = TimestampMs(0);
const NODE: NodeId = NodeId(0);
const GROUP: GroupId = GroupId(1);
const THREE: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// The data directory of node 0 of three. `change` modifies the catalogue, and the data group has
/// voters on the nodes `voters`.
fn left_alone(
    voters: &[NodeId],
    change: impl FnOnce(&mut Catalogue),
) -> (TempDir, PathBuf, Arc<dyn Storage>) {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let storage: Arc<dyn Storage> = Arc::new(OsStorage);
    let identity = NewIdentity { cluster: ClusterId(1), node: NODE, incarnation: Incarnation(1) };
    Engine::format(&storage, &data, identity).unwrap();

    let engine = Engine::open(Arc::clone(&storage), &data, Options::new(NOW)).unwrap();
    let raft_log = open_raft_log(&storage, &engine).unwrap();
    for (group, voters) in [(GroupId::META, &THREE[..]), (GROUP, voters)] {
        engine.write_checkpoint(&genesis_checkpoint(group, voters, &[GROUP])).unwrap();
        let named = GroupWrite { clear: true, replica: Some(ReplicaId(1)), ..GroupWrite::new(group) };
        raft_log.write(&[named], true).unwrap();
    }

    let mut meta = engine.load_checkpoint(GroupId::META).unwrap().unwrap().newest;
    let mut catalogue = Catalogue::decode(&meta.state).unwrap();
    change(&mut catalogue);
    meta.state = catalogue.encode().into();
    meta.applied.index = RaftIndex(2);
    meta.last_durable = meta.applied;
    engine.write_checkpoint(&meta).unwrap();

    let state = HardState { term: 1, commit: 2, ..HardState::default() };
    let write = GroupWrite { hard_state: Some(state), ..GroupWrite::new(GroupId::META) };
    raft_log.write(&[write], true).unwrap();
    (dir, data, storage)
}

fn lost(nodes: &[u64]) -> BTreeSet<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

fn groups(left: &SurvivingNode) -> Vec<GroupId> {
    left.groups.iter().map(|left| left.group).collect()
}

/// A join of node `number` with an empty disk and a new incarnation.
fn rejoined(number: u64) -> MetaCommand {
    MetaCommand::JoinNode(NodeRecord {
        node: NodeId(number),
        incarnation: Incarnation(100),
        boot_epoch: BootEpoch(1),
        session: 1,
        native: String::new(),
        kafka: None,
        admin: String::new(),
        peer: String::new(),
        version: String::new(),
        apply_version_max: 1,
        zone: None,
        zones: BTreeSet::new(),
    })
}

/// A channel was created, and this node does not know whether the others have the entry. It may
/// have been acknowledged.
#[test]
fn entries_that_may_be_committed_are_kept() {
    let (_dir, data, storage) = left_alone(&THREE, |_| {});
    let engine = Engine::open(Arc::clone(&storage), &data, Options::new(NOW)).unwrap();
    let raft_log = open_raft_log(&storage, &engine).unwrap();
    let name = "flights".to_owned();
    let uuid = ChannelUuid(9);
    let channel = NewChannel { name, uuid, partitions: 1, replicas: None, segment_bytes: 1 << 20 };
    let (context, bytes) = command::encode(Command::Meta(MetaCommand::create(vec![channel])));
    let mut created = raft::eraftpb::Entry { index: 3, term: 1, ..raft::eraftpb::Entry::default() };

    created.context = context.into();
    created.data = bytes;
    let write = GroupWrite { entries: vec![created], ..GroupWrite::new(GroupId::META) };
    raft_log.write(&[write], true).unwrap();
    drop((raft_log, engine));

    let would = examine(&storage, &data, NOW, &lost(&[1, 2]), &[], &[]).unwrap();
    assert_eq!(groups(&would), [GroupId::META, GROUP]);
    let meta = would.groups.first().unwrap();
    assert_eq!((meta.last.index, meta.committed), (RaftIndex(3), RaftIndex(2)));
    let accepted = accept(&storage, &data, NOW, &lost(&[1, 2]), &[], &[]).unwrap();
    assert_eq!(accepted.groups, would.groups);

    // The recovery can be repeated, as after a crash, and every replica can start.
    for _ in 0..2 {
        let opened = OpenDirectory::new(&storage, &data, NOW).unwrap();
        let catalogue = &opened.state.catalogue;
        assert!(catalogue.channel("flights").is_some());
        for node in [1, 2] {
            assert_eq!(catalogue.node_state(NodeId(node)), Some(NodeState::Removed));
        }

        assert_eq!(opened.intact.len(), 2);
        for known in &opened.intact {
            let members = &opened.state.checkpoints.get(&known.group).unwrap().members;
            assert_eq!(members.voters, [known.replica]);
            assert!(known.replica > ReplicaId(1_000_000), "no message of an old voter reaches it");
            assert!(known.term > Term(1_000) && known.last.index > RaftIndex(1 << 32));
        }

        drop(opened);
        let nothing = examine(&storage, &data, NOW, &BTreeSet::new(), &[], &[]).unwrap_err().to_string();
        assert!(nothing.starts_with("E1142"), "{nothing}");
    }
}

/// The disk was full when the raft log was to name the new replicas. All checkpoints had them
/// already.
///
/// Past bug: the second run reported that the raft log was lost too.
#[test]
fn a_run_that_failed_at_the_raft_log_can_be_repeated() {
    let (_dir, data, storage) = left_alone(&THREE, |_| {});
    let run = || accept(&storage, &data, NOW, &lost(&[1, 2]), &[], &[]).unwrap();
    let first = run();
    let engine = Engine::open(Arc::clone(&storage), &data, Options::new(NOW)).unwrap();
    let raft_log = open_raft_log(&storage, &engine).unwrap();
    for group in [GroupId::META, GROUP] {
        let old = GroupWrite { clear: true, replica: Some(ReplicaId(1)), ..GroupWrite::new(group) };
        raft_log.write(&[old], true).unwrap();
    }

    drop((raft_log, engine));
    assert_eq!(groups(&run()), groups(&first));
    assert_eq!(OpenDirectory::new(&storage, &data, NOW).unwrap().intact.len(), 2);
}

#[test]
fn a_recovery_without_a_lost_majority_is_refused_and_changes_nothing() {
    let (_dir, data, storage) = left_alone(&THREE, |_| {});
    let refused =
        |nodes: &[u64]| examine(&storage, &data, NOW, &lost(nodes), &[], &[]).unwrap_err().to_string();
    assert!(refused(&[]).starts_with("E1142"));
    assert!(refused(&[1]).starts_with("E1144"));
    assert!(refused(&[0, 1]).starts_with("E1147"), "this node is not lost");
    assert!(refused(&[1, 2, 7]).starts_with("E1147"), "there is no node 7");
}

/// A replica that a disk error has halted may have more, and may run again.
#[test]
fn halted_replicas_count_as_lost_only_if_they_tell_what_they_have() {
    let (_dir, data, storage) = left_alone(&THREE, |_| {});
    let with = |conditions: [Condition; 2]| {
        let evidence = [1, 2].into_iter().zip(conditions).map(|(node, condition)| ReplicaEvidence {
            node: NodeId(node),
            group: GROUP,
            replica: ReplicaId(node + 1),
            last: tidelog_engine::replica::EntryId::default(),
            committed: RaftIndex::ZERO,
            condition,
        });
        let left = examine(&storage, &data, NOW, &lost(&[]), &evidence.collect::<Vec<_>>(), &[]);
        left.map(|left| groups(&left)).map_err(|error| error.to_string().chars().take(5).collect::<String>())
    };

    assert_eq!(with([Condition::Lost, Condition::Lost]), Ok(vec![GROUP]));
    assert_eq!(with([Condition::Lost, Condition::Unknown]), Err("E1161".to_owned()));
    assert_eq!(with([Condition::Lost, Condition::Intact]), Err("E1142".to_owned()));
    // These two could repair each other, and continue the group a second time.
    assert_eq!(with([Condition::Damaged, Condition::Damaged]), Err("E1168".to_owned()));
    assert_eq!(with([Condition::Lost, Condition::Damaged]), Ok(vec![GROUP]));
}

/// Regression: a damaged replica counted as lost, although the named node could return and repair it. These two then
/// continued the group a second time.
#[test]
fn a_named_node_must_be_retired_if_it_has_a_majority_with_a_damaged_replica() {
    let (_dir, data, storage) = left_alone(&THREE, |_| {});
    let engine = Engine::open(Arc::clone(&storage), &data, Options::new(NOW)).unwrap();
    // The replica here has lost committed entries.
    let hard_state = Some(HardState { term: 1, commit: 9, ..HardState::default() });
    let write = GroupWrite { hard_state, ..GroupWrite::new(GROUP) };
    open_raft_log(&storage, &engine).unwrap().write(&[write], true).unwrap();
    drop(engine);

    let with = |condition| {
        let node = NodeId(1);
        let replica = ReplicaId(2);
        let last = tidelog_engine::replica::EntryId::default();
        let other =
            ReplicaEvidence { node, group: GROUP, replica, last, committed: RaftIndex::ZERO, condition };
        examine(&storage, &data, NOW, &lost(&[2]), &[other], &[])
    };

    assert_eq!(groups(&with(Condition::Lost).unwrap()), [GROUP]);
    let refused = with(Condition::Damaged).unwrap_err().to_string();
    assert!(refused.starts_with("E1146"), "{refused}");
}

#[test]
fn members_that_are_neither_lost_nor_removed_are_listed() {
    let change = |catalogue: &mut Catalogue| {
        catalogue.apply(rejoined(3));
        catalogue.remove_lost_nodes(&lost(&[2]));
    };
    let (_dir, data, storage) = left_alone(&THREE, change);
    assert_eq!(examine(&storage, &data, NOW, &lost(&[1]), &[], &[]).unwrap().others, [NodeId(3)]);
}

/// A data group lost one of two voters, and the meta group continues on the other nodes. Only the
/// meta group can decide that the lost disk never returns. Until then, the old voter could return
/// and vote.
#[test]
fn if_the_meta_group_continues_a_group_is_recovered_only_after_the_lost_directory_is_retired() {
    let two = [NodeId(0), NodeId(1)];
    let (_dir, data, storage) = left_alone(&two, |_| {});
    let early = examine(&storage, &data, NOW, &lost(&[1]), &[], &[]).unwrap_err().to_string();
    assert!(early.starts_with("E1146"), "{early}");

    let join = |catalogue: &mut Catalogue| {
        let MetaCommand::JoinNode(old) = rejoined(1) else { unreachable!() };
        catalogue.apply(MetaCommand::RegisterNode(NodeRecord { incarnation: Incarnation(2), ..old }));
        catalogue.apply(rejoined(1));
    };
    let (_dir, data, storage) = left_alone(&two, join);
    let would = examine(&storage, &data, NOW, &BTreeSet::new(), &[], &[]).unwrap();
    assert_eq!(groups(&would), [GROUP]);

    let judged = would.groups.first().unwrap().judge(&[]);
    assert!(judged.is_complete, "every entry needed both voters");
    accept(&storage, &data, NOW, &BTreeSet::new(), &[], &[]).unwrap();

    let opened = OpenDirectory::new(&storage, &data, NOW).unwrap();
    let checkpoints = &opened.state.checkpoints;
    let voters = |group| checkpoints.get(&group).unwrap().members.voters.clone();
    assert_eq!(voters(GROUP), [ReplicaId(1)], "only the meta group could assign another id");
    assert_eq!(voters(GroupId::META).len(), 3, "it does not change");
    assert_eq!(opened.intact.len(), 2);
}

/// Regression: a retired directory was the last one of its cluster. Its recovery succeeded, and each start halted all replicas.
#[test]
fn a_recovery_of_the_meta_group_ends_a_retirement() {
    let (_dir, data, storage) = left_alone(&THREE, |_| {});
    let mark = crate::unsafe_recovery::retirement_path(
        &Engine::open(Arc::clone(&storage), &data, Options::new(NOW)).unwrap(),
    );
    tidelog_engine::storage::replace_file(storage.as_ref(), &mark, &[]).unwrap();
    examine(&storage, &data, NOW, &lost(&[1, 2]), &[], &[]).unwrap();
    assert!(mark.exists());
    accept(&storage, &data, NOW, &lost(&[1, 2]), &[], &[]).unwrap();
    assert!(!mark.exists());
}
