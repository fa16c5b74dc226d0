//! The founding rule. An empty node may found a cluster only if no cluster can exist yet, so every configured
//! host must have answered that it is empty.
//!
//! The table says what an empty node does after one round of answers. The first row that fits decides. The
//! *genesis* is the first catalogue (the cluster's replicated metadata), and the *decider* is the host with
//! the lowest id.
//!
//! | answers | the empty node's action |
//! |---|---|
//! | a genesis names this directory | take that genesis |
//! | any node is not empty, even a node that is not a host | join |
//! | a host has another list of hosts, or of zones | wait |
//! | a host did not answer | wait |
//! | this node is not the decider | wait |
//! | otherwise | found the cluster, if a second round has the same result |
//!
//! Not here: why that is safe (`super`).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tidelog_engine::seeded;
use tidelog_state::groups::OpaqueBytes;
use tidelog_state::machine::Catalogue;
use tidelog_wire::codes::Coded;
use tidelog_wire::encode_enum;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{Incarnation, NodeId};

/// The first catalogue of a cluster. Founders copy its bytes, so their configurations and releases may differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::runtime) struct Genesis {
    pub(super) catalogue: Bytes,
    pub(super) founders: BTreeMap<NodeId, Incarnation>,
}

impl Genesis {
    pub(super) fn of(catalogue: &Catalogue) -> Self {
        let founders = catalogue.members().map(|(id, node)| (id, node.incarnation)).collect();
        Self { catalogue: catalogue.encode().into(), founders }
    }
}

impl Field for Genesis {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&OpaqueBytes(self.catalogue.clone()));
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let OpaqueBytes(catalogue) = from.get(field)?;
        Ok(Self { founders: Self::of(&Catalogue::decode(&catalogue)?).founders, catalogue })
    }
}

encode_enum! {
    /// What a node answers to an empty one.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub(in crate::runtime) enum Standing {
        /// This directory has never had a replica. Its node follows the rule with these hosts.
        1 = Empty { incarnation: Incarnation, hosts: BTreeSet<NodeId>, zones: BTreeSet<String> },
        /// It has begun with this genesis.
        2 = Founder(genesis: Genesis),
        /// It belongs to a cluster, and has no genesis.
        3 = Member,
    }
}

/// What an empty node does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::runtime) enum FoundingAction {
    /// It founds a cluster of these directories.
    Found(BTreeMap<NodeId, Incarnation>),
    /// It starts its replicas of this genesis.
    Take(Genesis),
    /// It asks to join, because this node is not empty.
    Join(NodeId),
    /// It asks again.
    Wait(FoundingDelay),
}

/// Why a node with an empty directory has no replicas yet. It retries automatically.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum FoundingDelay {
    /// Some hosts did not answer, and no other node has a cluster.
    #[error(
        "E1281 this node is empty, and waits for an answer from {}: it founds a cluster only if every node in \
         `peers` is empty, and joins if one is not: start these nodes, and open the UDP port for peers between \
         all of them; the log says why a connection fails",
        named(.hosts)
    )]
    Silent { hosts: BTreeSet<NodeId> },
    /// Every host is empty.
    #[error("E1286 all nodes are empty, and wait for node {decider} to found the cluster: read its log")]
    Decider { decider: NodeId },
    /// A host restarted or was wiped during a round, or the decider founds the cluster just now.
    #[error("E1287 this node is empty, and the other nodes have changed while it asked them: wait")]
    Changed,
    /// A cluster exists, and has not admitted this node.
    #[error(
        "E1282 this node is empty and node {member} is not, so this node founds no cluster and asks to join: \
         {reason}"
    )]
    NotAdmitted { member: NodeId, reason: String },
    /// Another machine has kept the id of this node for a long time.
    #[error(
        "E1288 another machine runs this node, so this one no longer asks to join: stop it. If it should replace the \
         other machine, stop that one, remove the file `founding` from this data directory, and start this one again"
    )]
    Duplicate,
    /// The configurations differ.
    #[error(
        "E1283 `peers` of node {host} lists {}, but this node lists {}: give all nodes of a new cluster the same \
         list, and restart them",
        named(.theirs),
        named(.ours)
    )]
    OtherHosts { host: NodeId, theirs: BTreeSet<NodeId>, ours: BTreeSet<NodeId> },
    /// The configurations have different zones.
    #[error(
        "E1292 `zones` of node {host} is {theirs:?}, but that of this node is {ours:?}: give all nodes of a new cluster \
         the same list, and restart them"
    )]
    OtherZones { host: NodeId, theirs: BTreeSet<String>, ours: BTreeSet<String> },
    /// The disk refuses, or a first user is invalid.
    #[error("E1284 this node cannot begin its first replica: {reason}")]
    Failed { reason: String },
}

/// Such as `node 1, node 2`.
fn named(nodes: &BTreeSet<NodeId>) -> String {
    nodes.iter().map(|node| format!("node {node}")).collect::<Vec<_>>().join(", ")
}

/// Applies the table above for the empty directory `own` of the node `here`.
pub(in crate::runtime) fn judge(
    here: NodeId,
    own: Incarnation,
    hosts: &BTreeSet<NodeId>,
    answers: &BTreeMap<NodeId, Standing>,
) -> FoundingAction {
    let mut founders = BTreeMap::from([(here, own)]);
    let mut member = None;
    let mut differs = None;
    for (node, answer) in answers {
        match answer {
            Standing::Founder(genesis) if genesis.founders.get(&here) == Some(&own) => {
                return FoundingAction::Take(genesis.clone());
            }
            Standing::Founder(_) | Standing::Member => member = member.or(Some(*node)),
            // A node that was added later joins once there is a cluster.
            Standing::Empty { .. } if !hosts.contains(node) => {}
            Standing::Empty { hosts: theirs, .. } if theirs != hosts => differs = Some((*node, theirs)),
            Standing::Empty { incarnation, .. } => drop(founders.insert(*node, *incarnation)),
        }
    }

    if let Some(member) = member {
        return FoundingAction::Join(member);
    }
    if let Some((host, theirs)) = differs {
        return FoundingAction::Wait(FoundingDelay::OtherHosts {
            host,
            theirs: theirs.clone(),
            ours: hosts.clone(),
        });
    }

    let silent: BTreeSet<NodeId> =
        hosts.iter().copied().filter(|host| !founders.contains_key(host)).collect();
    if !silent.is_empty() && !seeded!(FoundWithoutSilentHosts) {
        return FoundingAction::Wait(FoundingDelay::Silent { hosts: silent });
    }

    match hosts.first() {
        Some(decider) if *decider != here => {
            FoundingAction::Wait(FoundingDelay::Decider { decider: *decider })
        }
        Some(_) | None => FoundingAction::Found(founders),
    }
}

/// Replaces a `verdict` that leads to a founding, if a host lists other zones than `ours`. Otherwise a misspelled list
/// could become that of the cluster.
pub(in crate::runtime) fn other_zones(
    verdict: FoundingAction,
    hosts: &BTreeSet<NodeId>,
    ours: &BTreeSet<String>,
    answers: &BTreeMap<NodeId, Standing>,
) -> FoundingAction {
    let differs = answers.iter().filter(|(host, _)| hosts.contains(host)).find_map(|(host, answer)| {
        let Standing::Empty { zones, .. } = answer else { return None };
        (zones != ours).then(|| FoundingDelay::OtherZones {
            host: *host,
            theirs: zones.clone(),
            ours: ours.clone(),
        })
    });
    let founds =
        matches!(verdict, FoundingAction::Found(_) | FoundingAction::Wait(FoundingDelay::Decider { .. }));
    differs.filter(|_| founds).map_or(verdict, FoundingAction::Wait)
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::GroupId;

    use super::*;
    use crate::test_messages::encode_all;

    fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn empty(incarnation: u128, hosts: &[u64]) -> Standing {
        Standing::Empty { incarnation: Incarnation(incarnation), hosts: nodes(hosts), zones: BTreeSet::new() }
    }

    #[test]
    fn hosts_with_different_zones_found_no_cluster() {
        let hosts = nodes(&[0, 1]);
        let answers = BTreeMap::from([(NodeId(1), empty(11, &[0, 1]))]);
        let with = |ours: BTreeSet<String>| {
            other_zones(judge(NodeId(0), Incarnation(10), &hosts, &answers), &hosts, &ours, &answers)
        };
        assert!(matches!(with(BTreeSet::new()), FoundingAction::Found(_)));
        assert!(matches!(
            with(["wset".to_owned()].into()),
            FoundingAction::Wait(FoundingDelay::OtherZones { .. })
        ));
    }

    #[test]
    fn every_row_of_the_table_holds() {
        let all = [0, 1, 2];
        let verdict = |here, own, answers: &[(u64, Standing)]| {
            let answers = answers.iter().map(|(node, answer)| (NodeId(*node), answer.clone())).collect();
            judge(NodeId(here), Incarnation(own), &nodes(&all), &answers)
        };
        let founders: BTreeMap<_, _> =
            [(0, 10), (1, 11), (2, 12)].map(|(node, own)| (NodeId(node), Incarnation(own))).into();
        let genesis = Genesis::of(&Catalogue::founded(&[GroupId(1)], &founders, &BTreeMap::new()).unwrap());
        let founder = Standing::Founder(genesis.clone());

        assert_eq!(Standing::from_bytes(&founder.to_bytes()), Ok(founder.clone()));
        let one = (1, empty(11, &all));
        let two = (2, empty(12, &all));

        assert_eq!(
            verdict(2, 12, &[(0, Standing::Member), (1, founder.clone())]),
            FoundingAction::Take(genesis)
        );
        assert_eq!(verdict(2, 99, &[(1, founder)]), FoundingAction::Join(NodeId(1)), "a wiped founder");

        let grown = [one.clone(), two.clone(), (3, Standing::Member)];
        assert_eq!(verdict(0, 10, &grown), FoundingAction::Join(NodeId(3)), "all first hosts are wiped");
        let differs = verdict(0, 10, &[one.clone(), (2, empty(12, &[1, 2]))]);
        assert!(matches!(differs, FoundingAction::Wait(FoundingDelay::OtherHosts { host: NodeId(2), .. })));

        let silent = verdict(0, 10, std::slice::from_ref(&one));
        assert_eq!(silent, FoundingAction::Wait(FoundingDelay::Silent { hosts: nodes(&[2]) }));
        let follows = verdict(1, 11, &[(0, empty(10, &all)), two.clone()]);
        assert_eq!(follows, FoundingAction::Wait(FoundingDelay::Decider { decider: NodeId(0) }));
        assert_eq!(
            verdict(0, 10, &[one, two, (3, empty(13, &[0, 1, 2, 3]))]),
            FoundingAction::Found(founders)
        );
    }

    #[test]
    fn version_2_bytes_of_standings_never_change() {
        // A new catalogue would have the newest format, which may change.
        let catalogue = include_bytes!("../../../../state/testdata/format-1/catalogue.bin");
        let founders = Genesis::of(&Catalogue::decode(catalogue).unwrap()).founders;
        let zones = ["east".to_owned(), "west".to_owned()].into();
        let bytes = encode_all(&[
            Standing::Empty { incarnation: Incarnation(11), hosts: nodes(&[0, 1]), zones },
            Standing::Founder(Genesis { catalogue: Bytes::from_static(catalogue), founders }),
            Standing::Member,
        ]);
        assert_eq!(bytes, include_bytes!("../../../testdata/format-2/peer-standings.bin"));
    }
}
