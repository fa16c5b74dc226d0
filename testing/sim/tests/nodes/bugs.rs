//! A bug in apply halts replicas. It never ends a process, and no acknowledged batch is lost.

use tidelog_engine::defects::{Defect, play, play_on};
use tidelog_node::runtime::Readiness;
use tidelog_state::logs::LogCommand;
use tidelog_wire::ids::ReplicaId;

use super::*;

const CURSOR: &str = "audit";

impl Cluster {
    pub(crate) async fn wait(&self, what: &str, holds: impl Fn(&Self) -> bool) {
        let deadline = self.now() + TIMEOUT;
        while !holds(self) {
            assert!(self.now() < deadline, "never true: {what}");
            self.pause(Duration::from_millis(10)).await;
        }
    }

    /// Whether a node has halted its replica because of the seeded bug.
    fn has_halted(&self, number: u64, group: GroupId) -> bool {
        let halted = self.node(number).status(group).and_then(|status| status.halted.clone());
        halted.is_some_and(|reason| reason.to_string().contains("E1272"))
    }

    /// Repeats the command until a leader answers as expected.
    pub(crate) async fn done(&self, group: GroupId, command: Command, expected: impl Fn(&Outcome) -> bool) {
        let deadline = self.now() + TIMEOUT;
        while !self.submit(group, command.clone()).await.as_ref().is_some_and(&expected) {
            assert!(self.now() < deadline, "never done: {command:?}");
            self.pause(Duration::from_millis(50)).await;
        }
    }

    pub(crate) async fn append(&self, group: GroupId, log: LogId, value: u64) {
        let command = Command::Append { log, append_time: TimestampMs(1), batch: batch(value) };
        self.done(group, command, |outcome| matches!(outcome, Outcome::Appended { .. })).await;
    }

    /// Starts all nodes, and appends three batches. Returns once cursors can be deleted.
    pub(crate) async fn begin(&mut self) -> (GroupId, LogId) {
        for number in 0..NODES {
            self.start(number).await;
        }

        let (group, log) = self.create_channel().await;
        for value in 0..3 {
            self.append(group, log, value).await;
        }

        let cursor = Command::Log {
            log,
            command: LogCommand::SetCursor { name: CURSOR.to_owned(), offset: Offset(1) },
        };
        self.done(group, cursor, |outcome| matches!(outcome, Outcome::CursorSet { .. })).await;
        (group, log)
    }

    pub(crate) async fn wait_for_records(&self, log: LogId, end: u64) {
        let has_all =
            |handle: &NodeHandle| handle.reader(log).is_some_and(|reader| reader.end() >= Offset(end));
        self.wait("each node has all records", |cluster| cluster.handles().iter().all(&has_all)).await;
    }
}

fn delete(log: LogId) -> Command {
    Command::Log { log, command: LogCommand::DeleteCursor { name: CURSOR.to_owned() } }
}

/// All replicas panic at the same entry, after each restart too. Then a release without the bug starts.
async fn every_node_has_the_bug(cluster: &mut Cluster) {
    let (group, log) = cluster.begin().await;
    play(Some(Defect::PanicInApply));
    let halted = |cluster: &Cluster| (0..NODES).filter(|number| cluster.has_halted(*number, group)).count();
    let deadline = cluster.now() + TIMEOUT;

    // The third replica may never learn that the entry is committed.
    while halted(cluster) < 2 {
        assert!(cluster.now() < deadline, "the bug halts no majority");
        cluster.submit(group, delete(log)).await;
        cluster.pause(Duration::from_millis(10)).await;
    }

    // Long enough for the one restart of each replica, and for requests to replace it.
    cluster.pause(Duration::from_secs(30)).await;
    // A restarted replica applies the entry only if it knows that the entry is committed. If the other two
    // have halted by then, it waits for them.
    let halted = halted(cluster);
    assert!(halted >= 2, "the group works with the bug: {halted} replicas are halted");

    cluster.kill(0);
    cluster.start(0).await;
    let replicas = |cluster: &Cluster| -> Vec<ReplicaId> {
        (0..NODES).map(|number| cluster.node(number).status(group).unwrap().replica).collect()
    };
    assert_eq!(replicas(cluster), [1, 2, 3].map(ReplicaId), "no replica is given up");

    let mint = Command::Meta(MetaCommand::MintProducer);
    cluster.done(GroupId::META, mint, |outcome| matches!(outcome, Outcome::ProducerMinted(_))).await;

    play(None);
    for number in 0..NODES {
        cluster.kill(number);
        cluster.start(number).await;
    }
    cluster.append(group, log, 3).await;
    cluster.wait_for_records(log, 4).await;
}

/// One replica panics. The others continue and replace it.
async fn one_node_has_the_bug(cluster: &mut Cluster) {
    let (group, log) = cluster.begin().await;
    play_on(Defect::PanicInApply, NodeId(1));
    cluster.done(group, delete(log), |outcome| *outcome == Outcome::CursorDeleted).await;
    cluster.wait("the replica has halted", |cluster| cluster.has_halted(1, group)).await;

    let node = cluster.node(1);
    let Readiness { ready, halted, .. } = node.readiness().await;
    assert!(
        !ready && halted.iter().any(|(halted, why)| *halted == group && why.contains("E1272")),
        "{halted:?}"
    );

    cluster.append(group, log, 3).await;
    cluster
        .wait("a new replica has taken its place", |cluster| {
            let status = cluster.node(1).status(group);
            status.is_some_and(|status| status.replica > ReplicaId(NODES) && status.halted.is_none())
        })
        .await;
    cluster.wait_for_records(log, 4).await;
    while !cluster.node(1).readiness().await.ready {
        cluster.pause(Duration::from_millis(100)).await;
    }
    play(None);
}

/// Regression: if apply panicked at an entry, the node ended. Each restart applied the entry again and ended
/// at the same place, with all groups of the node.
#[test]
fn a_bug_on_all_nodes_loses_nothing_and_a_release_without_it_continues() {
    for seed in 1..=5 {
        Cluster::new(seed).play(every_node_has_the_bug);
    }
}

#[test]
fn a_replica_that_halts_twice_is_replaced_while_its_group_works_without_it() {
    for seed in 1..=sized(1, 5) {
        Cluster::new(seed).play(one_node_has_the_bug);
    }
}
