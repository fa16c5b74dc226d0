//! Some events, such as a member that has disappeared, show only in a comparison with an earlier state. This
//! task makes these comparisons, and notes the events.
//!
//! - **Leaders.** A node notes the raft groups that it has begun to lead. It waits until no more are added,
//!   so a failover of hundreds of groups is one event for each new leader.
//! - **Members.** Every node tracks which members are gone, and only the leader of the meta group (the raft
//!   group that replicates the cluster's metadata) notes a change. So the next leader neither repeats the
//!   event nor misses the return.
//! - **Transfers.** A node notes each repair of segments and each copy of a raft group that it has finished
//!   receiving (`crate::runtime::snapshots`).
//!
//! The task compares twice a second. The statuses of replicas change with every append, so watching them
//! would cost more.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidelog_messages::protocol::EventKind;
use tidelog_state::cluster::events::{Note, Topic, listed};
use tidelog_wire::ids::{GroupId, NodeId, Term, TimestampMs};

use crate::runtime::handle::NodeHandle;
use crate::runtime::snapshots::transfers::FinishedTransfer;

/// Time between two looks.
const INTERVAL: Duration = Duration::from_millis(500);
/// New leaderships wait for more of them during at most so many looks.
const LOOKS_MAX: u32 = 6;
/// Most ranges of one repair with an event of their own.
const RANGES_MAX: usize = 16;

/// The task and its memory.
pub(in crate::runtime) struct Lookout {
    node: NodeHandle,
    /// The last leader that this node has seen in each of its groups.
    leaders: BTreeMap<GroupId, (NodeId, Term)>,
    elected: Option<NewLeaderships>,
    missing: BTreeSet<NodeId>,
}

/// Leaderships of this node that have no event yet.
struct NewLeaderships {
    since: TimestampMs,
    looks: u32,
    groups: BTreeSet<GroupId>,
    /// The other nodes that led them before.
    after: BTreeSet<NodeId>,
}

impl Lookout {
    pub(in crate::runtime) const fn new(node: NodeHandle) -> Self {
        Self { node, leaders: BTreeMap::new(), elected: None, missing: BTreeSet::new() }
    }

    pub(in crate::runtime) async fn run(mut self) {
        loop {
            self.node.shared.executor.sleep(INTERVAL).await;
            self.note_leaders();
            self.note_members();
            self.note_transfers();
        }
    }

    fn note_leaders(&mut self) {
        let here = self.node.identity().node;
        let mut has_grown = false;
        for status in self.node.group_status().iter() {
            let Some(leader) = status.leader.filter(|leader| *leader != here || status.serves) else {
                continue;
            };
            let before = self.leaders.insert(status.group, (leader, status.term));
            if leader == here && before != Some((here, status.term)) {
                let since = self.node.append_time();
                let groups = BTreeSet::new();
                let after = BTreeSet::new();
                let elected = self.elected.get_or_insert(NewLeaderships { since, looks: 0, groups, after });
                elected.groups.insert(status.group);
                elected.after.extend(before.map(|(node, _)| node).filter(|node| *node != here));
                has_grown = true;
            }
        }

        let is_complete = |elected: &mut NewLeaderships| {
            elected.looks += 1;
            !has_grown || elected.looks >= LOOKS_MAX
        };
        let Some(NewLeaderships { since, groups, after, .. }) = self.elected.take_if(is_complete) else {
            return;
        };
        let after = if after.is_empty() { String::new() } else { format!(", after {}", nodes(&after)) };
        let text = format!("node {here} leads {}{after}", raft_groups(&groups));
        self.node.shared.outbox.push(Note::new(
            since,
            Topic::Event { kind: EventKind::Leader, actor: None },
            &text,
        ));
    }

    fn note_members(&mut self) {
        let leads = self.node.status(GroupId::META).is_some_and(|meta| meta.serves);
        let mut texts = Vec::new();
        if !self.missing.is_empty() {
            let catalogue = self.node.catalogue();
            let serving = self.node.serving_nodes();
            self.missing.retain(|node| catalogue.node(*node).is_some());
            let back = self.missing.extract_if(.., |node| serving.contains(node));
            texts.extend(back.map(|node| format!("node {node} is back")));
        }

        for node in self.node.gone_nodes() {
            if self.missing.insert(node) {
                texts.push(format!("node {node} is missing: it is down or cut off"));
            }
        }

        for text in texts.into_iter().filter(|_| leads) {
            self.node.note_event(EventKind::Member, None, text);
        }
    }

    fn note_transfers(&self) {
        let here = self.node.identity().node;
        let note = |text: String| self.node.note_event(EventKind::Repair, None, text);
        let mut copied = BTreeSet::new();
        let mut senders = BTreeSet::new();
        let mut all_bytes = 0_u64;

        for FinishedTransfer { group, repaired, sources, bytes } in
            self.node.shared.snapshots.transfers.take_finished()
        {
            let Some(ranges) = repaired else {
                copied.insert(group);
                senders.extend(sources);
                all_bytes = all_bytes.saturating_add(bytes);
                continue;
            };

            let from = nodes(&sources);
            for (log, records) in ranges.iter().take(RANGES_MAX) {
                let start = records.start;
                let end = records.end;
                let log = self.node.describe_log(*log);
                note(format!("node {here} repaired the offsets {start}..{end} in {log} from {from}"));
            }

            if let more @ 1.. = ranges.len().saturating_sub(RANGES_MAX) {
                note(format!("node {here} repaired {more} more ranges in raft group {group} from {from}"));
            }
        }

        if !copied.is_empty() {
            let from = if senders.is_empty() { String::new() } else { format!(" from {}", nodes(&senders)) };
            note(format!("node {here} copied {}{from}: {all_bytes} bytes", raft_groups(&copied)));
        }
    }
}

fn nodes(nodes: &BTreeSet<NodeId>) -> String {
    format!("node{} {}", if nodes.len() == 1 { "" } else { "s" }, listed(nodes.iter().map(NodeId::to_string)))
}

/// `the meta group and the data groups 1, 2`
fn raft_groups(groups: &BTreeSet<GroupId>) -> String {
    let data: Vec<String> =
        groups.iter().filter(|group| **group != GroupId::META).map(GroupId::to_string).collect();
    let meta = groups.contains(&GroupId::META).then(|| "the meta group".to_owned());
    let data = match data.len() {
        0 => None,
        1 => Some(format!("data group {}", data.concat())),
        _ => Some(format!("the data groups {}", listed(data.into_iter()))),
    };
    meta.into_iter().chain(data).collect::<Vec<_>>().join(" and ")
}
