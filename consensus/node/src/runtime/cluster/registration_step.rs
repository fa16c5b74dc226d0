//! A starting node may be a known member, a new node, or a node that has lost data. These rules decide what
//! the node requests from the leader of the meta group (the raft group that replicates the cluster's
//! metadata), and what it does after the answer.
//!
//! These are pure rules, which the registration task (`super::register`) and the simulator use. The first
//! condition that is true decides:
//! 1. The directory has lost replicas. The node sends its registration only to find out whether a majority of
//!    the meta group runs. Any answer proves that. None of this node's replicas runs
//!    (`crate::runtime::start`), so that majority does not need its votes. Then the directory gets a new
//!    *incarnation* (a new random id, with which the node joins as if it were empty), once its data groups
//!    have such a majority too (`super::register`).
//! 2. This node's replica of the meta group has lost votes or entries. The node requests a new replica,
//!    because without that replica the node would not learn from the catalogue which replicas it has.
//! 3. The catalogue does not list this start of the node. The node registers. If the catalogue does not
//!    expect this directory, the node joins.
//!
//! An answer may also show that the cluster knows a later start, another process of the same start, or
//! another directory of this node. Then this directory is an old copy or was wiped, and lacks votes and
//! entries that the node has acknowledged since. So it needs a new incarnation.

use tidelog_consensus::core::{GroupStatus, HaltReason};
use tidelog_state::cluster::{NodeRecord, UNBOUND};
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::Catalogue;
use tidelog_state::outcome::{Outcome, Refusal};
use tidelog_wire::codes::{Coded, ErrorText};
use tidelog_wire::ids::{GroupId, ReplicaId};

use super::meta_requests::ForwardOutcome;
use crate::runtime::founding::FoundingDelay;

/// A request of the node to the leader of the meta group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RegistrationStep {
    /// Find out whether the other nodes can replace this node's replicas. The directory then gets a
    /// new incarnation, for this reason.
    BeginAnew(String),
    /// Get a new replica of the meta group instead of this one.
    ReplaceReplica(ReplicaId),
    /// Join with a directory that the catalogue does not expect.
    Join,
    /// Register this start of the node.
    Register,
}

/// What the node does after an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NextAction {
    /// Nothing. The request succeeded, and its entry will arrive here.
    Entered,
    /// Start this replica of the meta group blank, unless it or a newer one is here.
    BeginMeta(ReplicaId),
    /// Give up the votes and the raft log of this directory, for this reason.
    Reformat(String),
    /// Send the request again later. It failed for this reason.
    NotYet(NotRegistered),
}

/// Why the catalogue does not list this start of the node yet. The node retries automatically.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
pub(crate) enum NotRegistered {
    /// This node cannot reach the leader of the meta group.
    #[error(
        "E1128 cannot reach the leader of the meta group: start a majority of the nodes, and check the \
         network between them"
    )]
    NoLeader,
    /// The leader of the meta group refuses, or a node that forwards the request.
    #[error("E1129 the cluster does not register this node yet: {reason}")]
    Refused { reason: String },
    /// The cluster has retired this data directory.
    #[error("{}", HaltReason::Retired)]
    #[code(none)]
    Retired,
    /// A group needs the old directory of this node.
    #[error(
        "E1164 a volume may be missing: the cluster knows this node with another data directory, and some raft \
         groups have no majority without it, or damaged records; a replacement may lose {content}: mount the volume \
         and restart this node, and start all other nodes; only if the volume is lost for good, \
         start once with `tidelogd --join`"
    )]
    VolumeMissing { content: String },
    /// No member says whether this node has an old directory.
    #[error(
        "E1174 no member has said whether the cluster needs an older data directory of this node: if a volume is \
         missing, mount it and restart this node; otherwise start the other nodes"
    )]
    Unchecked,
    /// The zone of the node is not declared.
    #[error(transparent)]
    UndeclaredZone { reason: ErrorText },
    /// The node's replica of the meta group has lost state, and there is no new one yet.
    #[error("E1132 replica {replica} of the meta group has lost state and is not replaced yet: {answer}")]
    NotReplaced { replica: ReplicaId, answer: String },
    /// The node has lost its raft log, and a group has no majority without it.
    #[error(
        "E1160 this node has lost its raft log, and raft group {group} has no majority without it, so the node keeps \
         its data: start the other voters of the group; if there are none, or if they have lost data too, stop \
         this node and run `tidelog cluster recover`"
    )]
    NoMajority { group: GroupId },
    /// The directory is empty, and the founding rule has not given it a replica yet.
    #[error(transparent)]
    Empty(#[from] FoundingDelay),
    /// The new replica of the meta group did not start.
    #[error("E1133 replica {replica} of the meta group did not start: {reason}")]
    NotStarted { replica: ReplicaId, reason: String },
}

impl RegistrationStep {
    /// The next request; `None` if there is nothing to request. `meta` is the status of this node's
    /// replica of the meta group. `loss` says why the directory needs a new incarnation, if it
    /// has lost replicas.
    #[must_use]
    pub(crate) fn next(
        record: &NodeRecord,
        catalogue: &Catalogue,
        meta: Option<&GroupStatus>,
        loss: Option<&str>,
    ) -> Option<Self> {
        if let Some(why) = loss {
            return Some(Self::BeginAnew(why.to_owned()));
        }
        if let Some((replica, why)) = meta.and_then(|shown| Some((shown.replica, shown.halted.as_ref()?))) {
            if why.lost_state() {
                return Some(Self::ReplaceReplica(replica));
            }
            // The disk refuses to read the catalogue. A node that joined now would get new replicas for
            // those that it still has.
            catalogue.member(record.node)?;
        }

        let entered = catalogue.node(record.node) == Some(record);
        (!entered).then(|| if joins(record, catalogue) { Self::Join } else { Self::Register })
    }

    /// The command of this request.
    #[must_use]
    pub(crate) fn command(&self, record: &NodeRecord, catalogue: &Catalogue) -> MetaCommand {
        match self {
            Self::ReplaceReplica(lost) => MetaCommand::ReplaceReplica { group: GroupId::META, lost: *lost },
            Self::BeginAnew(_) if joins(record, catalogue) => MetaCommand::JoinNode(record.clone()),
            Self::Join => MetaCommand::JoinNode(record.clone()),
            Self::BeginAnew(_) | Self::Register => MetaCommand::RegisterNode(record.clone()),
        }
    }

    /// Decides what to do after the answer.
    #[must_use]
    pub(crate) fn next_action(self, asked: ForwardOutcome) -> NextAction {
        let (refusal, replica) = match asked {
            ForwardOutcome::NotLeader(_) => return NextAction::NotYet(NotRegistered::NoLeader),
            ForwardOutcome::NotNow { reason } | ForwardOutcome::Unknown { reason } => {
                return self.not_yet(reason);
            }
            ForwardOutcome::Refused { reason } => {
                return if let Self::BeginAnew(why) = self {
                    NextAction::Reformat(why)
                } else {
                    self.not_yet(reason)
                };
            }
            ForwardOutcome::Applied { outcome: Outcome::Refused(refusal), replica } => {
                (Some(refusal), replica)
            }
            ForwardOutcome::Applied { replica, .. } => (None, replica),
        };
        match (self, refusal, replica) {
            (_, Some(Refusal::IncarnationRetired { .. }), _) => NextAction::NotYet(NotRegistered::Retired),
            (Self::BeginAnew(why), _, _) => NextAction::Reformat(why),
            (Self::ReplaceReplica(lost), _, Some(successor)) if successor > lost => {
                NextAction::BeginMeta(successor)
            }
            (step @ Self::ReplaceReplica(_), None, _) => {
                step.not_yet("its successor may not start yet".to_owned())
            }
            // Usually the replica that the node already has. It is a new one if the cluster has
            // removed the old one in the meantime.
            (Self::Join | Self::Register, None, Some(replica)) => NextAction::BeginMeta(replica),
            (Self::Join | Self::Register, None, None) => NextAction::Entered,
            (
                Self::Join | Self::Register,
                Some(why @ (Refusal::StaleNode { .. } | Refusal::OtherIncarnation { .. })),
                _,
            ) => NextAction::Reformat(format!(
                "E1126 the data directory does not match the node's registration in the cluster: {why}"
            )),
            (_, Some(why @ Refusal::UndeclaredZone { .. }), _) => {
                NextAction::NotYet(NotRegistered::UndeclaredZone { reason: ErrorText::of(&why) })
            }
            (step, Some(refusal), _) => step.not_yet(refusal.to_string()),
        }
    }

    fn not_yet(&self, reason: String) -> NextAction {
        NextAction::NotYet(match *self {
            Self::ReplaceReplica(replica) => NotRegistered::NotReplaced { replica, answer: reason },
            Self::BeginAnew(_) | Self::Join | Self::Register => NotRegistered::Refused { reason },
        })
    }
}

/// Whether the node must join: the catalogue, as known here, does not expect it with this
/// directory.
fn joins(record: &NodeRecord, catalogue: &Catalogue) -> bool {
    let known = catalogue.member(record.node).map(|known| known.incarnation);
    known.is_none_or(|known| known != record.incarnation && known != UNBOUND)
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{BootEpoch, Incarnation, NodeId, RaftIndex};

    use super::*;

    const NODE: NodeId = NodeId(1);

    fn record(incarnation: u128) -> NodeRecord {
        NodeRecord {
            node: NODE,
            incarnation: Incarnation(incarnation),
            boot_epoch: BootEpoch(2),
            session: 7,
            native: String::new(),
            kafka: None,
            admin: String::new(),
            peer: String::new(),
            version: String::new(),
            apply_version_max: 1,
            zone: None,
            zones: std::collections::BTreeSet::new(),
        }
    }

    fn done(replica: Option<ReplicaId>) -> ForwardOutcome {
        ForwardOutcome::Applied { outcome: Outcome::Noted, replica }
    }

    fn refused(refusal: Refusal) -> ForwardOutcome {
        ForwardOutcome::of(Ok(Outcome::Refused(refusal)))
    }

    /// An operator restored an old copy of the disk. Nothing on the disk shows that. Only the
    /// leader of the meta group knows it.
    #[test]
    fn an_old_copy_of_the_directory_gets_a_new_incarnation() {
        let catalogue = Catalogue::genesis(&[GroupId(1)], &[NodeId(0), NODE]);
        let step = RegistrationStep::next(&record(5), &catalogue, None, None).unwrap();
        assert_eq!(step, RegistrationStep::Register, "the catalogue expects the initial nodes");

        let found = BootEpoch(2);
        let known = BootEpoch(4);
        let stale = refused(Refusal::StaleNode { node: NODE, found, known });
        assert!(
            matches!(step.clone().next_action(stale), NextAction::Reformat(why) if why.starts_with("E1126"))
        );

        // An operator must decide whether a retired directory joins again.
        let retired = refused(Refusal::IncarnationRetired { node: NODE, incarnation: Incarnation(5) });
        assert!(matches!(step.next_action(retired), NextAction::NotYet(NotRegistered::Retired)));
    }

    /// A directory that has lost replicas keeps its data until the other nodes can replace them.
    #[test]
    fn a_directory_with_lost_replicas_gets_a_new_incarnation_only_after_a_quorum_answers() {
        let nothing = Catalogue::genesis(&[], &[]);
        let step = RegistrationStep::next(&record(5), &nothing, None, Some("lost")).unwrap();
        for silence in [
            ForwardOutcome::NotLeader(None),
            ForwardOutcome::NotNow { reason: String::new() },
            ForwardOutcome::Unknown { reason: String::new() },
        ] {
            assert!(matches!(step.clone().next_action(silence), NextAction::NotYet(_)));
        }

        for answer in [done(None), refused(Refusal::UnknownNode { node: NODE })] {
            assert_eq!(step.clone().next_action(answer), NextAction::Reformat("lost".to_owned()));
        }
    }

    /// Regression: the disk refused to read the catalogue for a moment. So the node joined like a new one,
    /// and deleted a replica whose vote and entries the meta group still needed.
    #[test]
    fn a_node_that_cannot_read_its_catalogue_does_not_join_again() {
        let reason = HaltReason::InstallUnfinished { group: GroupId::META, index: RaftIndex(3) };
        let meta = GroupStatus::halted(GroupId::META, ReplicaId(3), reason);
        let unread = Catalogue::genesis(&[], &[]);
        assert_eq!(RegistrationStep::next(&record(5), &unread, Some(&meta), None), None);
        let step = RegistrationStep::next(&record(5), &unread, None, None);
        assert_eq!(step, Some(RegistrationStep::Join), "a new node has no replica");
    }

    #[test]
    fn a_lost_replica_of_the_meta_group_is_replaced_only_by_a_newer_one() {
        let group = GroupId::META;
        let lost = ReplicaId(3);
        let reason = HaltReason::OthersLog { group, expected: lost, found: ReplicaId(2) };
        let meta = GroupStatus::halted(group, lost, reason);
        let step =
            RegistrationStep::next(&record(5), &Catalogue::genesis(&[], &[]), Some(&meta), None).unwrap();
        assert_eq!(step, RegistrationStep::ReplaceReplica(lost));
        assert!(matches!(step.clone().next_action(done(Some(lost))), NextAction::NotYet(_)));

        let successor = ReplicaId(8);
        assert_eq!(step.next_action(done(Some(successor))), NextAction::BeginMeta(successor));
    }
}
