//! The members of a raft group, and the entries that change them.
//!
//! If replicas disagreed about the members, two majorities could elect two leaders. So a membership change is
//! an entry in the raft group's own log, and all replicas apply it at the same index (section 6 of the
//! [Raft paper](https://raft.github.io/raft.pdf)). The entry's data is raft's `ConfChangeV2`. raft knows
//! replicas by id only, so the entry's context adds the node of each new replica:
//!
//! | at | size | field    | meaning                                             |
//! |---:|-----:|----------|-----------------------------------------------------|
//! |  0 |    2 | `format` | 1; every other value is refused                     |
//! |  2 |    2 | `count`  | number of added replicas, at most 64                |
//! |  4 |    4 | reserved | zero, enforced                                      |
//! |  8 |   16 | added    | replica id, node id; `count` times, ascending by replica |
//!
//! All numbers are little-endian.
//!
//! A change of one replica takes effect at once. A change of several replicas uses a **joint
//! configuration**, in which both the old and the new voters must agree. An empty change ends the
//! joint configuration. It never ends by itself: the current leader proposes the empty change, and
//! repeats it if necessary.
//!
//! A new replica is always added as a *learner*, which gets entries but has no vote. It can be promoted to a
//! voter after it has caught up. A voter can become a learner again. raft encodes that as adding a learner; the
//! context does not list it, because its node is already known.
//!
//! Not here: proposing and applying changes (`super::replica`), and the decision
//! what to change (`tidelog_node::placement`).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType,
};
use tidelog_engine::replica::Members;
use tidelog_wire::fields::{FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{NodeId, ReplicaId};

/// Largest number of members of a group.
pub(super) const MEMBERS_MAX: usize = 64;
const FORMAT: u16 = 1;

/// A membership change. An empty change ends the joint configuration of the previous change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberChange {
    /// New replicas with their nodes. They start as learners.
    pub add: Vec<(ReplicaId, NodeId)>,
    /// Learners that become voters.
    pub promote: Vec<ReplicaId>,
    /// Voters that become learners.
    pub demote: Vec<ReplicaId>,
    /// Members to remove.
    pub remove: Vec<ReplicaId>,
}

/// Why a membership change was refused. Nothing was proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeRefusal {
    /// An earlier change is not applied yet, or its joint configuration has not ended.
    #[error("another membership change is in progress: retry when it is finished")]
    UnderWay,
    /// There is no joint configuration to end.
    #[error("no membership change is in progress")]
    NotJoint,
    /// The change names a replica that is not a member, or not in the required role.
    #[error("replica {0} is not a member, or its role does not allow this change")]
    Unknown(ReplicaId),
    /// The change adds a replica that is already a member, or names a replica twice.
    #[error("replica {0} is already a member, or is named twice")]
    Twice(ReplicaId),
    /// The change would leave no voter.
    #[error("the group would have no voter left")]
    LastVoter,
    /// The group would exceed the limit for members.
    #[error("a group has at most 64 members")]
    TooMany,
    /// A learner to be promoted lacks committed entries. Promoting it could stop the group from
    /// committing.
    #[error("replica {0} has not caught up yet")]
    NotCaughtUp(ReplicaId),
}

impl MemberChange {
    /// Whether this change ends the joint configuration.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        [&self.promote, &self.demote, &self.remove].iter().all(|replicas| replicas.is_empty())
            && self.add.is_empty()
    }

    /// Checks whether a group with these members can make the change.
    pub(super) fn check(&self, members: &Members) -> Result<(), ChangeRefusal> {
        if self.is_empty() || members.is_joint() {
            return match (self.is_empty(), members.is_joint()) {
                (true, true) => Ok(()),
                (true, false) => Err(ChangeRefusal::NotJoint),
                (false, _) => Err(ChangeRefusal::UnderWay),
            };
        }

        let mut named = BTreeSet::new();
        for replica in self.named() {
            if replica == ReplicaId(0) || !named.insert(replica) {
                return Err(ChangeRefusal::Twice(replica));
            }
        }

        if let Some((known, _)) = self.add.iter().find(|(replica, _)| members.contains(*replica)) {
            return Err(ChangeRefusal::Twice(*known));
        }
        if let Some(other) = self.promote.iter().find(|replica| !members.learners.contains(replica)) {
            return Err(ChangeRefusal::Unknown(*other));
        }
        if let Some(other) = self.remove.iter().find(|replica| !members.contains(**replica)) {
            return Err(ChangeRefusal::Unknown(*other));
        }
        if let Some(other) = self.demote.iter().find(|replica| !members.voters.contains(replica)) {
            return Err(ChangeRefusal::Unknown(*other));
        }

        let goes = |voter| self.remove.contains(voter) || self.demote.contains(voter);
        let stays = members.voters.iter().any(|voter| !goes(voter));
        if !stays && self.promote.is_empty() {
            return Err(ChangeRefusal::LastVoter);
        }
        if members.replicas.len().saturating_add(self.add.len()) > MEMBERS_MAX {
            return Err(ChangeRefusal::TooMany);
        }
        Ok(())
    }

    fn named(&self) -> impl Iterator<Item = ReplicaId> {
        let added = self.add.iter().map(|(replica, _)| replica);
        added.chain(&self.promote).chain(&self.demote).chain(&self.remove).copied()
    }

    /// The entry that makes the change.
    pub(super) fn entry(&self) -> Entry {
        let single = |kind, replica: &ReplicaId| {
            let mut change = ConfChangeSingle::default();
            change.set_change_type(kind);
            change.node_id = replica.get();
            change
        };

        let added = self.add.iter().map(|(replica, _)| single(ConfChangeType::AddLearnerNode, replica));
        let demoted = self.demote.iter().map(|replica| single(ConfChangeType::AddLearnerNode, replica));
        let promoted = self.promote.iter().map(|replica| single(ConfChangeType::AddNode, replica));
        let removed = self.remove.iter().map(|replica| single(ConfChangeType::RemoveNode, replica));
        let changes: Vec<_> = added.chain(promoted).chain(demoted).chain(removed).collect();
        let mut change = ConfChangeV2::default();
        change.set_transition(transition(changes.len()));
        change.set_changes(changes.into());

        let mut entry = Entry { context: encode_added(&self.add), ..Entry::default() };
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        // Encoding into memory does not fail.
        entry.data = change.write_to_bytes().unwrap_or_default().into();
        entry
    }
}

/// A change of one replica takes effect at once. A change of several enters a joint configuration,
/// which a change of its own ends.
const fn transition(changes: usize) -> ConfChangeTransition {
    match changes {
        0 | 1 => ConfChangeTransition::Auto,
        _ => ConfChangeTransition::Explicit,
    }
}

fn encode_added(added: &[(ReplicaId, NodeId)]) -> Bytes {
    encode_nodes(&added.iter().copied().collect(), &[])
}

/// Encodes the format, the number of nodes, `more` numbers, and the node of each replica.
pub(super) fn encode_nodes(nodes: &BTreeMap<ReplicaId, NodeId>, more: &[u64]) -> Bytes {
    let mut out = FieldWriter::new();
    out.put(&FORMAT).put(&u16::try_from(nodes.len()).unwrap_or(u16::MAX)).bytes(&[0; 4]);
    for number in more {
        out.put(number);
    }
    for (replica, node) in nodes {
        out.put(replica).put(node);
    }
    out.into_bytes().into()
}

/// Decodes the bytes of [`encode_nodes`], with `N` more numbers.
pub(super) fn decode_nodes<const N: usize>(
    bytes: &[u8],
) -> Result<(BTreeMap<ReplicaId, NodeId>, [u64; N]), MalformedField> {
    let mut from = FieldReader::new(bytes);
    from.only("format", FORMAT)?;
    let count: u16 = from.get("count")?;
    from.only("reserved", [0; 4])?;

    let mut more = [0; N];
    for number in &mut more {
        *number = from.get("number")?;
    }

    if usize::from(count) > MEMBERS_MAX {
        return Err(MalformedField { field: "count", problem: "more than 64 members" });
    }

    let mut nodes = BTreeMap::<ReplicaId, NodeId>::new();
    for _ in 0..count {
        let (replica, node) = from.get("member")?;
        if nodes.last_key_value().is_some_and(|(last, _)| *last >= replica) {
            return Err(MalformedField { field: "member", problem: "not in ascending order" });
        }
        nodes.insert(replica, node);
    }

    from.end()?;
    Ok((nodes, more))
}

/// Decodes a membership entry: raft's change, and the node of each added replica. `None` if
/// [`MemberChange::entry`] cannot have built it, for any members.
pub(super) fn decode_entry(entry: &Entry) -> Option<(ConfChangeV2, BTreeMap<ReplicaId, NodeId>)> {
    let (added, []) = decode_nodes(&entry.context).ok()?;
    // A change that names 64 replicas is shorter.
    if entry.get_entry_type() != EntryType::EntryConfChangeV2 || entry.data.len() > 64 * MEMBERS_MAX {
        return None;
    }

    let change = ConfChangeV2::parse_from_carllerche_bytes(&entry.data).ok()?;
    let named: BTreeSet<_> = change.changes.iter().map(|single| single.node_id).collect();
    let learners = change
        .changes
        .iter()
        .filter(|single| single.get_change_type() == ConfChangeType::AddLearnerNode)
        .map(|single| ReplicaId(single.node_id));
    let plausible = change.get_transition() == transition(change.changes.len())
        && change.context.is_empty()
        && named.len() == change.changes.len()
        && named.len() <= MEMBERS_MAX
        && !named.contains(&0)
        && learners.collect::<BTreeSet<_>>().is_superset(&added.keys().copied().collect());
    plausible.then_some((change, added))
}

/// Whether a membership entry makes a replica other than `own` a voter.
#[must_use]
pub fn lets_another_count(entry: &Entry, own: ReplicaId) -> bool {
    let adds = |single: &ConfChangeSingle| single.get_change_type() == ConfChangeType::AddNode;
    let changes = decode_entry(entry).map(|(change, _)| change.changes).unwrap_or_default();
    changes.iter().any(|single| adds(single) && single.node_id != own.get())
}

/// Why a set of members is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum MembersFault {
    /// There are none or too many, or one has the id 0.
    #[error("{members:?}: expected 1 to {max} members, and no replica 0", max = MEMBERS_MAX)]
    Count { members: Vec<ReplicaId> },
    /// A replica has two roles that exclude each other, or is listed twice.
    #[error("a replica has two roles, or is listed twice: {members:?}")]
    Contradiction { members: Members },
    /// The node of a member is missing.
    #[error("no node is recorded for replica {0}")]
    NoNode(ReplicaId),
}

/// Checks members before raft sees them. raft would stop the process over invalid ones.
pub(super) fn check_members(members: &Members) -> Result<(), MembersFault> {
    let Members { voters, outgoing, learners, learners_next, replicas } = members;
    let all: BTreeSet<_> = members.all().collect();
    let is_set = |list: &[ReplicaId]| list.iter().collect::<BTreeSet<_>>().len() == list.len();
    let apart = |one: &[ReplicaId], other: &[ReplicaId]| one.iter().all(|replica| !other.contains(replica));
    if voters.is_empty() || all.len() > MEMBERS_MAX || all.contains(&ReplicaId(0)) {
        return Err(MembersFault::Count { members: all.into_iter().collect() });
    }

    let distinct = is_set(voters) && is_set(outgoing) && is_set(learners) && is_set(learners_next);
    let disjoint = apart(learners, voters) && apart(learners, outgoing) && apart(learners_next, voters);
    let staged = learners_next.iter().all(|replica| outgoing.contains(replica));
    if !distinct || !disjoint || !staged {
        return Err(MembersFault::Contradiction { members: members.clone() });
    }

    let placed: BTreeSet<_> = replicas.iter().map(|(replica, _)| *replica).collect();
    match all.iter().find(|replica| !placed.contains(replica)) {
        Some(lost) => Err(MembersFault::NoNode(*lost)),
        None => Ok(()),
    }
}

/// Converts raft's members to ours. `nodes` may contain replicas that are not members.
pub(super) fn members_of(conf: &ConfState, nodes: &BTreeMap<ReplicaId, NodeId>) -> Members {
    let sorted = |ids: &[u64]| {
        let mut ids: Vec<_> = ids.iter().copied().map(ReplicaId).collect();
        ids.sort_unstable();
        ids
    };
    let mut members = Members {
        voters: sorted(&conf.voters),
        outgoing: sorted(&conf.voters_outgoing),
        learners: sorted(&conf.learners),
        learners_next: sorted(&conf.learners_next),
        replicas: Vec::new(),
    };

    let is_member = |replica: &ReplicaId| members.contains(*replica);
    let replicas = nodes.iter().filter(|(replica, _)| is_member(replica));
    members.replicas = replicas.map(|(replica, node)| (*replica, *node)).collect();
    members
}

/// Converts our members to raft's form.
pub(super) fn conf_state(members: &Members) -> ConfState {
    let numbers = |ids: &[ReplicaId]| ids.iter().map(|id| id.get()).collect::<Vec<_>>();
    let mut conf = ConfState::default();
    conf.set_voters(numbers(&members.voters));
    conf.set_voters_outgoing(numbers(&members.outgoing));
    conf.set_learners(numbers(&members.learners));
    conf.set_learners_next(numbers(&members.learners_next));
    conf
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members() -> Members {
        let mut members =
            Members::of_voters((1..=3).map(|number| (ReplicaId(number), NodeId(number - 1))).collect());
        members.learners = vec![ReplicaId(9)];
        members.replicas.push((ReplicaId(9), NodeId(3)));
        members
    }

    fn change(add: &[u64], promote: &[u64], remove: &[u64]) -> MemberChange {
        let ids = |numbers: &[u64]| numbers.iter().copied().map(ReplicaId).collect::<Vec<_>>();
        MemberChange {
            add: add.iter().map(|number| (ReplicaId(*number), NodeId(*number))).collect(),
            promote: ids(promote),
            demote: Vec::new(),
            remove: ids(remove),
        }
    }

    #[test]
    fn format_1_membership_entry_bytes_never_change() {
        let entry = change(&[12, 11], &[9], &[3]).entry();
        let bytes = [&entry.context[..], &entry.data].concat();
        let golden = include_bytes!("../../testdata/format-1/membership-entry.bin");
        assert_eq!(bytes, golden);

        let (context, data) = golden.split_at(entry.context.len());
        let mut read =
            Entry { context: context.to_vec().into(), data: data.to_vec().into(), ..Entry::default() };
        read.set_entry_type(EntryType::EntryConfChangeV2);
        let (change, added) = decode_entry(&read).unwrap();
        assert_eq!(added, [(ReplicaId(11), NodeId(11)), (ReplicaId(12), NodeId(12))].into());
        assert_eq!(change.enter_joint(), Some(false), "left by a change of its own");
    }

    #[test]
    fn every_change_that_is_proposed_passes_the_check_of_peers() {
        for change in [
            change(&[], &[], &[]),
            change(&[11], &[], &[]),
            change(&[], &[9], &[]),
            change(&[], &[], &[2]),
            change(&[11, 12], &[9], &[1, 2]),
        ] {
            assert!(decode_entry(&change.entry()).is_some(), "{change:?}");
        }
    }

    #[test]
    fn entries_that_no_leader_makes_are_refused() {
        let good = change(&[11], &[9], &[3]).entry();
        let with = |data: ConfChangeV2| Entry { data: data.write_to_bytes().unwrap().into(), ..good.clone() };
        let (sound, _) = decode_entry(&good).unwrap();
        let mut implicit = sound.clone();
        implicit.set_transition(ConfChangeTransition::Implicit);
        assert_eq!(decode_entry(&with(implicit)), None);

        let mut twice = sound.clone();
        twice.changes.push(sound.changes[2].clone());
        assert_eq!(decode_entry(&with(twice)), None);

        let mut zero = sound.clone();
        zero.changes[2].node_id = 0;
        assert_eq!(decode_entry(&with(zero)), None);

        let mut unplaced = sound;
        unplaced.changes[0].node_id = 12;
        assert_eq!(decode_entry(&with(unplaced)), None);
        for byte in 0..good.context.len() {
            let mut context = good.context.to_vec();
            context[byte] ^= 0x80;
            let bad = Entry { context: context.into(), ..good.clone() };
            // The node id can have any value; everything else is checked.
            assert_eq!(decode_entry(&bad).is_some(), byte >= 16, "byte {byte}");
            let short = Entry { context: good.context.slice(..byte), ..good.clone() };
            assert_eq!(decode_entry(&short), None);
        }
    }

    #[test]
    fn changes_that_cannot_be_made_are_refused_with_the_reason() {
        let check = |change: MemberChange| change.check(&members()).unwrap_err();
        assert_eq!(check(change(&[], &[], &[])), ChangeRefusal::NotJoint);
        assert_eq!(check(change(&[2], &[], &[])), ChangeRefusal::Twice(ReplicaId(2)));
        assert_eq!(check(change(&[11, 11], &[], &[])), ChangeRefusal::Twice(ReplicaId(11)));
        assert_eq!(check(change(&[], &[9], &[9])), ChangeRefusal::Twice(ReplicaId(9)));
        assert_eq!(check(change(&[], &[2], &[])), ChangeRefusal::Unknown(ReplicaId(2)));
        assert_eq!(check(change(&[], &[], &[7])), ChangeRefusal::Unknown(ReplicaId(7)));
        assert_eq!(check(change(&[], &[], &[1, 2, 3])), ChangeRefusal::LastVoter);

        let many: Vec<_> = (100..161).collect();
        assert_eq!(check(change(&many, &[], &[])), ChangeRefusal::TooMany);
        let demoted = |numbers: &[u64]| MemberChange {
            demote: numbers.iter().copied().map(ReplicaId).collect(),
            ..MemberChange::default()
        };
        assert_eq!(check(demoted(&[1, 2, 3])), ChangeRefusal::LastVoter);
        assert_eq!(check(demoted(&[9])), ChangeRefusal::Unknown(ReplicaId(9)));
        assert_eq!(demoted(&[3]).check(&members()), Ok(()));
        assert!(decode_entry(&demoted(&[3]).entry()).is_some());

        let mut joint = members();
        joint.outgoing = joint.voters.clone();
        assert_eq!(change(&[11], &[], &[]).check(&joint), Err(ChangeRefusal::UnderWay));
        assert_eq!(change(&[], &[], &[]).check(&joint), Ok(()));
        assert_eq!(change(&[], &[9], &[1, 2, 3]).check(&members()), Ok(()));
    }

    /// raft stops the process over members that it cannot restore.
    #[test]
    fn members_that_contradict_are_found_before_raft_sees_them() {
        check_members(&members()).unwrap();
        let bad = |spoil: fn(&mut Members)| {
            let mut members = members();
            spoil(&mut members);
            assert!(check_members(&members).is_err(), "{members:?}");
        };
        bad(|members| members.voters.clear());
        bad(|members| members.voters.push(ReplicaId(1)));
        bad(|members| members.voters.push(ReplicaId(9)));
        bad(|members| members.outgoing.push(ReplicaId(9)));
        bad(|members| members.learners_next.push(ReplicaId(1)));
        bad(|members| members.learners.push(ReplicaId(0)));
        bad(|members| members.replicas.truncate(1));
    }
}
