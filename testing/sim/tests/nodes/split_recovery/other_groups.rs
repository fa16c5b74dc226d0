//! A single node rebuilds the checkpoints of one raft group. An intact group relies on what that one has lost.

use tidelog_state::groups::{CommittedOffset, ConsumerCommand, ConsumerOffset};
use tidelog_state::transactions::{EndRule, TransactionCommand, TransactionRefusal, TransactionScope};
use tidelog_wire::ids::{LeaderEpoch, ProducerEpoch, ProducerId};
use tidelog_wire::records::TransactionEnd;

use super::*;

const INTACT: GroupId = GroupId(2);

/// Runs `before`, loses the checkpoints of the group with the logs, recovers the node, and runs `after`.
fn around_rebuild(before: impl AsyncFnOnce(&Cluster), after: impl AsyncFnOnce(&Cluster)) {
    let mut image = None;
    Cluster::of_size(1, 1).play(async |cluster| {
        cluster.begin_before_split().await;
        before(cluster).await;
        image = Some(cluster.image(0, "killed", 2));
    });

    let recovered = image.unwrap().without(&checkpoint_dir(PARENT)).recover_alone().after(|storage, dir| {
        let repeated = unsafe_recovery::examine(storage, dir, NOW);
        assert!(matches!(repeated, Err(RecoverError::NothingLost { .. })), "{repeated:?}");
    });
    let mut cluster = Cluster::new(1);
    cluster.insert_image(0, &recovered);
    cluster.play(async |cluster| {
        cluster.start(0).await;
        let serves = |cluster: &Cluster| {
            [PARENT, INTACT].iter().all(|group| cluster.node(0).status(*group).is_some_and(|now| now.serves))
        };
        cluster.wait("the groups serve", serves).await;
        after(cluster).await;
    });
}

/// Regression: only the checkpoints knew the end of a log that retention had emptied. It began at offset 0 again, and its consumer
/// group skipped the new records.
#[test]
fn a_consumer_group_goes_back_to_the_end_of_an_emptied_log() {
    let before = async |cluster: &Cluster| {
        let trim = Command::Log { log: KEPT, command: LogCommand::SetLogStart { start: Offset(2) } };
        cluster.done(PARENT, trim, |outcome| !matches!(outcome, Outcome::Refused(_))).await;
        for offset in [1, 2, 1, 2] {
            cluster.move_cursor(PARENT, offset).await;
            cluster.image_at_rest("", 2).await;
        }

        let at = |offset| ConsumerOffset {
            offset: CommittedOffset(offset),
            leader_epoch: LeaderEpoch(1),
            metadata: String::new(),
        };
        let name = "billing".to_owned();
        let set = vec![(KEPT, at(2)), (MOVED, at(1))];
        let command = ConsumerCommand::Commit { name, claim: 1, set, remove: Vec::new() };
        let commit = Command::Consumers { term: cluster.node(0).status(INTACT).unwrap().term, command };
        cluster.done(INTACT, commit, |outcome| *outcome == Outcome::ConsumersChanged).await;
    };
    around_rebuild(before, async |cluster| {
        assert_eq!(cluster.node(0).reader(KEPT).unwrap().end(), Offset(0));
        let groups = cluster.node(0).readers().consumer_groups(INTACT).unwrap();
        let offsets = groups.read(|state| state.group("billing").unwrap().offsets.clone());
        assert_eq!([KEPT, MOVED].map(|log| offsets[&log].offset.0), [0, 1]);
    });
}

/// Regression: the rebuilt group aborted its part of a transaction. The coordinator was in another group, and confirmed the commit
/// of the producer, which had waited for the node. And a fenced transaction blocked readers until its timeout.
#[test]
fn a_transaction_that_was_open_cannot_commit() {
    let id = || "shop".to_owned();
    let producer = ProducerEpoch { id: ProducerId(7), epoch: 0 };
    let before = async |cluster: &Cluster| {
        let is_current =
            |cluster: &Cluster| cluster.node(0).readers().apply_version(INTACT) == TEST_APPLY_VERSION;
        cluster.wait("the coordinator knows transactions", is_current).await;

        let time = cluster.node(0).append_time();
        let spare = Some(producer.id);
        let joined = TransactionScope { logs: [(KEPT, PARENT)].into(), ..TransactionScope::default() };
        for command in [
            TransactionCommand::Init { id: id(), owner: None, named: None, timeout_ms: 600_000, spare, time },
            TransactionCommand::Join { id: id(), producer, joined, time },
        ] {
            let is_done = |outcome: &Outcome| matches!(outcome, Outcome::Transactional { .. });
            cluster.done(INTACT, Command::Transactions(command), is_done).await;
        }
    };

    around_rebuild(before, async |cluster| {
        let end = TransactionEnd::Committed;
        let rule = EndRule::ByNumber(None);
        let time = cluster.node(0).append_time();
        let commit = TransactionCommand::End { id: id(), producer, end, rule, spare: None, time };
        let outcome = cluster.submit(INTACT, Command::Transactions(commit)).await;
        assert_eq!(outcome, Some(Outcome::Refused(TransactionRefusal::Fenced.into())));
        let transactions = cluster.node(0).readers().transactions(INTACT).unwrap();
        let has_ended = |_: &Cluster| transactions.read(|state| state.coordinator.busy().next().is_none());
        cluster.wait("it is aborted long before its timeout", has_ended).await;
    });
}
