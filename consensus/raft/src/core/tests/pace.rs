//! Several groups on one disk, and slow apply.

use std::sync::Arc;

use raft::eraftpb::{Entry, Message, MessageType};
use tidelog_wire::ids::{BootEpoch, GroupId, NodeId, RaftIndex, ReplicaId};

use super::super::*;
use super::cluster::{Cluster, genesis, proposal};
use super::mem_log::MemLog;
use crate::raft_log::RaftLog;

/// A single node that leads all its groups.
struct SingleNode {
    core: NodeCore,
    log: MemLog,
    effects: Effects,
}

impl SingleNode {
    fn new(groups: u64, limits: CoreLimits) -> Self {
        let mut alone = Self::of_members(1, groups, limits);
        while !alone.core.statuses().iter().all(|status| status.serves) {
            alone.core.step(Input::Tick, &mut alone.effects);
            alone.persist();
            for task in std::mem::take(&mut alone.effects.applies) {
                let index = task.entries.last().unwrap().index;
                alone.core.step(Input::Applied { group: task.group, index }, &mut alone.effects);
            }
        }

        alone.effects = Effects::default();
        alone
    }

    /// The first of `nodes` nodes; the others do not run.
    fn of_members(nodes: u64, groups: u64, limits: CoreLimits) -> Self {
        let log = MemLog::default();
        let start = |group| ReplicaStart {
            group: GroupId(group),
            replica: ReplicaId(1),
            checkpoint: genesis(nodes),
            log: log.load(GroupId(group)).unwrap(),
            vote: None,
        };

        let config = CoreConfig {
            boot: BootEpoch(1),
            groups: (0..groups).map(start).collect(),
            ticks: Ticks::default(),
            limits,
            seed: 5,
            routed_log: |_| None,
        };

        let raft_log: Arc<dyn RaftLog> = Arc::new(log.clone());
        let core = NodeCore::new(config, &raft_log).unwrap();
        Self { core, log, effects: Effects::default() }
    }

    fn persist(&mut self) {
        for persist in std::mem::take(&mut self.effects.persists) {
            self.log.write(&persist.writes, persist.sync).unwrap();
            self.core.step(Input::Persisted { number: persist.number }, &mut self.effects);
        }
    }

    /// Another node leads, and sends the entry at `index`. Returns the reason if it is refused.
    fn append(&mut self, index: u64, bytes: usize, commit: u64) -> Option<MessageRefusal> {
        let before = index - 1;
        let term = 2;
        let log_term = if before == 1 { 1 } else { term };
        let mut message =
            Message { from: 2, to: 1, term, index: before, log_term, commit, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppend);
        message.entries.push(Entry { index, term, data: vec![7; bytes].into(), ..Entry::default() });

        let from = NodeId(1);
        let group = GroupId(0);
        self.core.step(Input::Message { from, group, message: Box::new(message) }, &mut self.effects);
        self.persist();
        self.effects.refusals.pop().map(|refusal| refusal.reason)
    }

    fn feed(&mut self, group: u64, token: u64, text: &str) {
        let input = Input::Propose { group: GroupId(group), token: Token(token), entry: proposal(text) };
        self.core.feed(input, &mut self.effects);
    }

    fn entries(&mut self) -> Vec<Entry> {
        let tasks = std::mem::take(&mut self.effects.applies);
        tasks.into_iter().flat_map(|task| task.entries).map(|committed| committed.entry).collect()
    }
}

#[test]
fn all_groups_of_a_node_share_one_sync() {
    let mut alone = SingleNode::new(5, CoreLimits::default());
    for group in 0..5 {
        alone.feed(group, group, "together");
    }

    alone.core.collect(&mut alone.effects);
    assert_eq!(alone.effects.persists.len(), 1);
    let groups: Vec<_> = alone.effects.persists[0].writes.iter().map(|write| write.group.get()).collect();
    assert_eq!(groups, [0, 1, 2, 3, 4]);
    alone.persist();
    assert_eq!(alone.effects.applies.len(), 5);
}

#[test]
fn an_idle_node_asks_for_nothing() {
    let mut alone = SingleNode::new(5, CoreLimits::default());
    for _ in 0..100 {
        alone.core.step(Input::Tick, &mut alone.effects);
    }
    assert!(alone.effects.is_empty(), "{:?}", alone.effects);
}

/// Committed entries come out only as fast as they are applied, and none is lost.
#[test]
fn a_slow_apply_is_not_flooded() {
    let limits = CoreLimits {
        applying_bytes_max: 10_000,
        committed_bytes_per_ready_max: 4_000,
        ..CoreLimits::default()
    };
    let mut alone = SingleNode::new(1, limits);
    let text = "z".repeat(1_000);
    for token in 0..200 {
        alone.feed(0, token, &text);
    }

    alone.core.collect(&mut alone.effects);
    alone.persist();
    let mut applied = Vec::new();
    let mut rounds = 0;
    loop {
        let entries = alone.entries();
        let Some(last) = entries.last().map(|entry| entry.index) else { break };
        assert!(entries.len() <= 16, "{} entries of a thousand bytes at once", entries.len());
        applied.extend(entries.iter().map(|entry| entry.index));
        rounds += 1;
        let input = Input::Applied { group: GroupId(0), index: RaftIndex(last) };
        alone.core.step(input, &mut alone.effects);
    }

    assert_eq!(applied.len(), 200);
    assert!(applied.is_sorted_by(|one, next| one + 1 == *next) && rounds >= 12);
}

/// Regression: leaders changed repeatedly while nothing could be committed, until the followers'
/// memory was full. A new leader commits these entries with an empty entry of its own. The
/// followers refused that entry too, and the group stopped until the nodes were restarted.
#[test]
fn a_follower_at_its_memory_limit_accepts_a_new_leaders_empty_entry() {
    let limits = CoreLimits { entry_bytes_max: 4_000, tail_bytes_max: 10_000, ..CoreLimits::default() };
    let mut follower = SingleNode::of_members(3, 1, limits);
    let mut append = |index, bytes| follower.append(index, bytes, 1);
    assert_eq!([append(2, 3_900), append(3, 3_900), append(4, 3_900)], [None, None, None]);
    assert!(matches!(append(5, 3_900), Some(MessageRefusal::TailFull { .. })));
    assert_eq!(append(5, 0), None);
}

/// Regression: a follower acknowledged large batches faster than it applied them, and used 298 MiB.
#[test]
fn a_follower_takes_no_entries_while_apply_is_full() {
    let limits =
        CoreLimits { applying_bytes_max: 10_000, inflight_bytes_max: 4_000, ..CoreLimits::default() };
    let mut follower = SingleNode::of_members(3, 1, limits);
    assert_eq!([2, 3, 4].map(|index| follower.append(index, 3_900, index)), [None, None, None]);
    assert!(matches!(follower.append(5, 3_900, 5), Some(MessageRefusal::TailFull { .. })));
    follower.core.step(Input::Applied { group: GroupId(0), index: RaftIndex(2) }, &mut follower.effects);
    assert_eq!(follower.append(5, 3_900, 5), None);
}

/// Regression: every second message between busy nodes contained only the commit index, which the
/// next message repeated.
#[test]
fn followers_hear_of_a_commit_with_the_entries_that_follow_it() {
    let (mut cluster, leader) = Cluster::with_leader(3, 7);
    cluster.settle();
    let commits_alone = |cluster: &Cluster| {
        let said = cluster.wire.iter().map(|(_, outgoing)| &outgoing.message);
        said.filter(|said| said.get_msg_type() == MessageType::MsgAppend && said.entries.is_empty()).count()
    };
    cluster.propose(leader, 1, "first");

    let first = cluster.wire.len();
    cluster.propose(leader, 2, "second");
    // The followers take the first entry and respond. The leader gets the responses while the
    // second entry is on its way.
    (0..first).for_each(|_| cluster.deliver(0));

    let second = cluster.wire.len() - first;
    (0..first).for_each(|_| cluster.deliver(second));
    assert_eq!((cluster.acked.len(), commits_alone(&cluster)), (1, 0));
    // No entry follows the second one, so its commit is sent separately.
    (0..second).for_each(|_| cluster.deliver(0));
    (0..second).for_each(|_| cluster.deliver(0));
    assert_eq!((cluster.acked.len(), commits_alone(&cluster)), (2, 2));
    cluster.settle();
    assert!((0..3).all(|node| cluster.texts(node) == ["first", "second"]));
}

/// Regression: two persists became durable before the next collection. The second one was ignored.
#[test]
fn persists_reported_together_all_count() {
    let mut alone = SingleNode::new(1, CoreLimits::default());
    for token in 0..2 {
        alone.feed(0, token, "paid");
        alone.core.collect(&mut alone.effects);
    }

    let persists = std::mem::take(&mut alone.effects.persists);
    assert_eq!(persists.len(), 2);
    for persist in persists {
        alone.log.write(&persist.writes, persist.sync).unwrap();
        alone.core.feed(Input::Persisted { number: persist.number }, &mut alone.effects);
    }

    alone.core.collect(&mut alone.effects);
    assert_eq!(alone.entries().len(), 2);
}

/// Regression: each group could hold the whole limit, so a node with many busy groups had no limit.
#[test]
fn groups_share_the_memory_of_the_node_and_each_gets_one_message() {
    let limits = CoreLimits {
        entry_bytes_max: 4_000,
        message_bytes_max: 1_000,
        tail_bytes_max: 10_000,
        ..CoreLimits::default()
    };

    let mut alone = SingleNode::new(3, limits);
    let fill = |alone: &mut SingleNode, group| {
        let accepted = (0..20).take_while(|number| {
            alone.feed(group, 100 * group + number, &"x".repeat(1_000));
            alone.core.collect(&mut alone.effects);
            alone.effects.replies.pop().is_none()
        });
        accepted.count()
    };
    let accepted = [0, 1, 2].map(|group| fill(&mut alone, group));
    assert!(matches!(accepted, [9 | 10, 1, 1]), "{accepted:?}");

    alone.core.step(Input::Stop { group: GroupId(0) }, &mut alone.effects);
    alone.effects.replies.clear();
    assert!(fill(&mut alone, 1) >= 7, "the memory of a stopped replica is free");
}
