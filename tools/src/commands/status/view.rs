//! The result of `tidelog status`, as JSON and as text.

use indicatif::HumanBytes;
use serde::{Serialize, Serializer};
use tidelog_messages::protocol::{DiskInfo, RemovedInfo};
use tidelog_operations::chain_text;
use tidelog_wire::ids::{
    Chain, ClusterId, Generation, GroupId, NodeId, Offset, Partition, RaftIndex, ReplicaId, Term,
};

use crate::commands::health::Verdict;
use crate::output::{Answer, or_dash, printable, row, table};
use crate::times;

/// Explains a term of the tables that hold groups.
pub(crate) const GROUP_LEGEND: &str = "group: replicas that agree by Raft and hold the logs of some partitions; group 0 (meta) holds \
                                       the list of nodes and channels";
/// Explains a term of the [`partition_table`].
const CHAIN_LEGEND: &str =
    "chain: running hash of a log; equal chains at one offset prove that the replicas hold the same records";

#[derive(Debug, Serialize)]
pub(crate) struct Status {
    pub(crate) health: Verdict,
    pub(crate) cluster_id: ClusterId,
    pub(crate) cluster_name: Option<String>,
    pub(crate) nodes: Vec<NodeView>,
    pub(crate) groups: Vec<GroupView>,
    pub(crate) channels: Vec<ChannelView>,
    /// Old records that were removed since the nodes started.
    pub(crate) removed: Vec<RemovedInfo>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<&'static str>,
    /// Whether the text shows raft groups.
    #[serde(skip)]
    pub(crate) with_groups: bool,
}

/// A node. Fields that only the node itself reports are missing if it does not answer.
#[derive(Debug, Serialize)]
pub(crate) struct NodeView {
    pub(crate) id: NodeId,
    pub(crate) pid: Option<u32>,
    pub(crate) ready: bool,
    pub(crate) native: String,
    pub(crate) kafka: Option<String>,
    pub(crate) admin: Option<String>,
    pub(crate) version: Option<String>,
    pub(crate) disk: Option<DiskInfo>,
    /// Why it did not answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
}

/// A group as its leader reports it. Without a leader, the replica with the newest state reports
/// it.
#[derive(Debug, Serialize)]
pub(crate) struct GroupView {
    pub(crate) id: GroupId,
    pub(crate) leader: Option<NodeId>,
    pub(crate) term: Term,
    pub(crate) committed: RaftIndex,
    pub(crate) applied: RaftIndex,
    pub(crate) replicas: Vec<GroupReplica>,
}

/// A member of a group.
#[derive(Debug, Serialize)]
pub(crate) struct GroupReplica {
    pub(crate) node: NodeId,
    pub(crate) replica_id: ReplicaId,
    pub(crate) role: String,
    /// The last entry that the replica has on disk, as its leader knows.
    pub(crate) match_index: Option<RaftIndex>,
}

#[derive(Debug, Serialize)]
pub(crate) struct ChannelView {
    pub(crate) name: String,
    pub(crate) generation: Generation,
    pub(crate) partitions: Vec<PartitionView>,
}

/// One log of a channel.
#[derive(Debug, Serialize)]
pub(crate) struct PartitionView {
    pub(crate) partition: Partition,
    pub(crate) group: GroupId,
    pub(crate) leader: Option<NodeId>,
    /// Size of the segment files on the leader.
    pub(crate) bytes: Option<u64>,
    pub(crate) log_start: Option<Offset>,
    pub(crate) high_watermark: Option<Offset>,
    /// The chain of each replica at one common offset.
    pub(crate) replicas: Vec<LogReplica>,
    /// The nodes that should have a replica, and have not reported one.
    pub(crate) missing: Vec<NodeId>,
}

/// One replica of a log.
#[derive(Debug, Serialize)]
pub(crate) struct LogReplica {
    pub(crate) node: NodeId,
    pub(crate) offset: Offset,
    #[serde(serialize_with = "hexadecimal")]
    pub(crate) chain: Option<Chain>,
}

/// As text, because JSON readers round numbers of this size.
#[expect(clippy::ref_option, reason = "the shape that serde calls")]
fn hexadecimal<S: Serializer>(chain: &Option<Chain>, serializer: S) -> Result<S::Ok, S::Error> {
    chain.map(chain_text).serialize(serializer)
}

impl PartitionView {
    /// Whether the chains of the replicas are equal. `equal` alone means that all replicas were compared.
    fn chains(&self) -> String {
        let chains: Vec<Chain> = self.replicas.iter().filter_map(|replica| replica.chain).collect();
        let Some(at) = self.replicas.first().map(|replica| replica.offset) else {
            return "unknown".to_owned();
        };
        match (chains.len(), self.replicas.len() + self.missing.len()) {
            _ if chains.iter().any(|chain| Some(chain) != chains.first()) => format!("DIFFER at {at}"),
            (1, 1) => "one replica".to_owned(),
            (answered @ (0 | 1), all) => format!("not compared: {answered} of {all} answered"),
            (answered, all) if answered == all => format!("equal at {at}"),
            (answered, all) => format!("only {answered} of {all} answered; they agree at {at}"),
        }
    }
}

impl Answer for Status {
    fn text(&self) -> String {
        let is_denied = matches!(self.health, Verdict::Denied(_));
        let nodes = table(&NODE_HEAD, self.nodes.iter().map(|node| node_row(node, is_denied)));
        let errors = self.nodes.iter().filter(|_| !is_denied).map(|node| (node.id, &node.error));
        let name = self.cluster_name.as_ref().map(|name| format!("{name}, id ")).unwrap_or_default();
        let mut parts = vec![
            self.health.summary(),
            format!("cluster {name}{}\n{nodes}{}", self.cluster_id, silent_nodes(errors)),
        ];

        if self.with_groups {
            let head =
                ["group", "leader", "term", "committed", "applied", "replicas (node: role, last entry)"];
            parts.push(format!("{}\n{GROUP_LEGEND}", table(&head, self.groups.iter().map(group_row))));
        }

        let removed = self.removed.iter().map(|info| {
            let RemovedInfo { setting, records, bytes } = info;
            format!(
                "\nremoved since the nodes started: {records} records ({}) by {setting}",
                HumanBytes(*bytes)
            )
        });

        parts.push(format!(
            "{}{}",
            partition_table(&self.channels, self.with_groups),
            removed.collect::<String>()
        ));
        parts.extend(self.warning.map(|warning| format!("warning: {warning}")));
        parts.join("\n\n")
    }
}

/// The lines below a table of nodes: why some did not answer. In a cell, an error would break the table.
pub(crate) fn silent_nodes<'a>(errors: impl Iterator<Item = (NodeId, &'a Option<String>)>) -> String {
    let line = |(node, error): (NodeId, &Option<String>)| {
        Some(format!("\nnode {node} does not answer: {}", printable(error.as_ref()?)))
    };
    errors.filter_map(line).collect()
}

/// The columns of [`node_row`].
const NODE_HEAD: [&str; 9] =
    ["node", "ready", "pid", "kafka", "native", "admin", "version", "disk free", "full in"];

/// `is_denied`: the client may not ask nodes for their state.
fn node_row(node: &NodeView, is_denied: bool) -> Vec<String> {
    let ready = match (&node.error, node.ready) {
        (Some(_), _) if is_denied => "unknown",
        (Some(_), _) => "no answer",
        (None, true) => "yes",
        (None, false) => "not yet",
    };

    let [kafka, admin, version] =
        [&node.kafka, &node.admin, &node.version].map(|text| or_dash(text.as_ref()));
    let free = or_dash(node.disk.map(|disk| HumanBytes(disk.free_bytes)));
    let full_in = or_dash(node.disk.and_then(|disk| disk.full_in_seconds).map(times::rough_duration));
    row(&[&node.id, &ready, &or_dash(node.pid), &kafka, &node.native, &admin, &version, &free, &full_in])
}

/// The id of a group, with a mark on the meta group.
pub(crate) fn group_name(group: GroupId) -> String {
    if group == GroupId::META { "0 (meta)".to_owned() } else { group.to_string() }
}

fn group_row(group: &GroupView) -> Vec<String> {
    let replicas = group
        .replicas
        .iter()
        .map(|replica| format!("{}: {}, {}", replica.node, replica.role, or_dash(replica.match_index)));
    let GroupView { id, leader, term, committed, applied, .. } = group;
    let replicas = replicas.collect::<Vec<_>>().join("; ");
    row(&[&group_name(*id), &or_dash(*leader), term, committed, applied, &replicas])
}

/// The table of all partitions of these channels, with its legend. `with_groups` adds their raft groups.
pub(crate) fn partition_table(channels: &[ChannelView], with_groups: bool) -> String {
    const GROUP_COLUMN: usize = 3;
    let mut head =
        vec!["channel", "generation", "partition", "leader", "size", "log start", "high watermark", "chains"];
    if with_groups {
        head.insert(GROUP_COLUMN, "group");
    }

    let mut rows = Vec::new();
    for ChannelView { name, generation, partitions } in channels {
        for view in partitions {
            let leader = or_dash(view.leader);
            let size = or_dash(view.bytes.map(HumanBytes));
            let [start, end] = [view.log_start, view.high_watermark].map(or_dash);
            let mut cells =
                row(&[name, generation, &view.partition, &leader, &size, &start, &end, &view.chains()]);
            if with_groups {
                cells.insert(GROUP_COLUMN, view.group.to_string());
            }
            rows.push(cells);
        }
    }
    format!("{}\n{CHAIN_LEGEND}", table(&head, rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partition(chains: &[Option<u64>]) -> PartitionView {
        let replica = |(node, chain): (u64, &Option<u64>)| LogReplica {
            node: NodeId(node),
            offset: Offset(10),
            chain: chain.map(Chain),
        };
        PartitionView {
            partition: Partition(0),
            group: GroupId(1),
            leader: Some(NodeId(2)),
            bytes: Some(2_048),
            log_start: Some(Offset(0)),
            high_watermark: Some(Offset(10)),
            replicas: (0..).zip(chains).map(replica).collect(),
            missing: Vec::new(),
        }
    }

    #[test]
    fn different_chains_are_reported_even_if_a_replica_does_not_answer() {
        assert_eq!(partition(&[Some(1), Some(1), Some(1)]).chains(), "equal at 10");
        assert_eq!(partition(&[Some(1), None, Some(1)]).chains(), "only 2 of 3 answered; they agree at 10");
        assert_eq!(partition(&[Some(1), Some(2), None]).chains(), "DIFFER at 10");
        assert_eq!(partition(&[None]).chains(), "not compared: 0 of 1 answered");
        assert_eq!(partition(&[]).chains(), "unknown");
    }

    /// Regression: two of three nodes were dead, and the status called the chains "equal".
    #[test]
    fn one_replica_of_several_is_not_called_equal() {
        let alone = PartitionView { missing: vec![NodeId(1), NodeId(2)], ..partition(&[Some(1)]) };
        assert_eq!(alone.chains(), "not compared: 1 of 3 answered");
        assert_eq!(partition(&[Some(1)]).chains(), "one replica");
    }

    /// Story: a node died. Its error filled the table with 260 columns.
    #[test]
    fn what_does_not_answer_is_explained_below_the_table() {
        let node = NodeView {
            id: NodeId(2),
            pid: None,
            ready: false,
            native: "127.0.0.1:1".to_owned(),
            kafka: None,
            admin: None,
            version: None,
            disk: None,
            error: Some("E3105 not done within 2000 ms".to_owned()),
        };

        let channel = ChannelView {
            name: "flights".to_owned(),
            generation: Generation(3),
            partitions: vec![partition(&[])],
        };
        let status = Status {
            health: Verdict::Unknown("E3104".to_owned()),
            with_groups: false,
            cluster_id: ClusterId(1),
            cluster_name: None,
            nodes: vec![node],
            groups: Vec::new(),
            channels: vec![channel],
            removed: Vec::new(),
            warning: None,
        };

        assert!(
            status.text().lines().any(|line| line == "node 2 does not answer: E3105 not done within 2000 ms")
        );
        assert!(
            status.text().lines().any(|line| line.trim_start().starts_with("2  no answer")),
            "{}",
            status.text()
        );
    }

    /// Programs rely on these keys.
    #[test]
    fn the_json_has_exactly_the_documented_keys() {
        let status = Status {
            health: Verdict::Unknown("E3104".to_owned()),
            with_groups: false,
            cluster_id: ClusterId(1),
            cluster_name: None,
            nodes: vec![NodeView {
                id: NodeId(0),
                pid: Some(7),
                ready: true,
                native: "127.0.0.1:1".to_owned(),
                kafka: None,
                admin: Some("127.0.0.1:2".to_owned()),
                version: Some("0.1.0".to_owned()),
                disk: Some(DiskInfo { free_bytes: 1 << 30, full_in_seconds: Some(200_000) }),
                error: None,
            }],
            groups: vec![GroupView {
                id: GroupId(0),
                leader: Some(NodeId(0)),
                term: Term(2),
                committed: RaftIndex(9),
                applied: RaftIndex(9),
                replicas: vec![GroupReplica {
                    node: NodeId(0),
                    replica_id: ReplicaId(1),
                    role: "leader".to_owned(),
                    match_index: Some(RaftIndex(9)),
                }],
            }],
            warning: None,
            removed: vec![RemovedInfo { setting: "retention.ms".to_owned(), records: 9, bytes: 1 << 20 }],
            channels: vec![ChannelView {
                name: "flights".to_owned(),
                generation: Generation(3),
                partitions: vec![partition(&[Some(255)])],
            }],
        };

        let expected = serde_json::json!({
            "health": { "level": "unknown", "error": "E3104" },
            "cluster_id": "00000000000000000000000000000001",
            "cluster_name": null,
            "nodes": [{ "id": 0, "pid": 7, "ready": true, "native": "127.0.0.1:1", "kafka": null,
                        "admin": "127.0.0.1:2", "version": "0.1.0",
                        "disk": { "free_bytes": 1_073_741_824, "full_in_seconds": 200_000 } }],
            "groups": [{ "id": 0, "leader": 0, "term": 2, "committed": 9, "applied": 9, "replicas":
                         [{ "node": 0, "replica_id": 1, "role": "leader", "match_index": 9 }] }],
            "channels": [{ "name": "flights", "generation": 3, "partitions":
                [{ "partition": 0, "group": 1, "leader": 2, "bytes": 2048, "log_start": 0, "high_watermark": 10, "replicas":
                   [{ "node": 0, "offset": 10, "chain": "00000000000000ff" }], "missing": [] }] }],
            "removed": [{ "setting": "retention.ms", "records": 9, "bytes": 1_048_576 }],
        });

        assert_eq!(serde_json::to_value(&status).unwrap(), expected);
        assert!(status.text().starts_with("health: unknown") && !status.text().contains("group"));
        let text = Status { with_groups: true, ..status }.text();
        let removed = "removed since the nodes started: 9 records (1.00 MiB) by retention.ms";
        for expected in ["flights  ", GROUP_LEGEND, CHAIN_LEGEND, "1.00 GiB   2 d", removed] {
            assert!(text.contains(expected), "{expected}: {text}");
        }
    }
}
