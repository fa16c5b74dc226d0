//! Decides whether a new data directory may replace the old directory of its node without an operator.
//!
//! A machine that boots without its volume looks like a machine with a new disk. Its join would retire the
//! old directory, that is, exclude it from the cluster for good, although the old directory may have the only
//! copy of acknowledged records. So before each join:
//! 1. The node asks a member for the replicas of the old directory. The member first confirms that its
//!    catalogue (the cluster's replicated metadata) is current.
//! 2. For each replica, the node asks the leader of the raft group to confirm a majority without that
//!    replica, as a broken replica does before its replacement (`super::readiness`).
//! 3. The node asks these leaders whether they have records that they cannot read.
//! 4. If a group has no such majority, or has such records, the node waits, and its error says what that
//!    group stores. Unreadable records are no reason to wait if the joining directory has any bytes under
//!    `logs/`. Such a directory has kept its segments, and can repair other replicas only after its join.
//!
//! Why this is safe: only replicas that run confirm a leader. A voter that is down or empty does not count,
//! whatever the catalogue says. So two empty nodes cannot rely on each other, in any order. A leader has all
//! committed records, so a leader without damage proves that an intact copy exists. A damaged leader repairs
//! itself if another replica has an intact copy, and that ends the wait.
//!
//! A start with [`Start::Join`](crate::runtime::Start::Join) skips all this: an operator has decided.
//!
//! Not here: an old directory that still runs (`super::recent_peers`), or that returns (`super::retirement`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidelog_engine::directory::identity::Identity;
use tidelog_engine::seeded;
use tidelog_engine::storage::bytes_below;
use tidelog_state::groups::OpaqueBytes;
use tidelog_state::machine::{Catalogue, LogReaders};
use tidelog_wire::encode_struct;
use tidelog_wire::ids::{GroupId, NodeId, ReplicaId};

use super::member_state::LISTED_MAX;
use super::question::Question;
use super::registration_step::NotRegistered;
use crate::runtime::handle::NodeHandle;
use crate::runtime::replicas::repair::group_of;

/// How long a member tries to confirm its catalogue.
const CONFIRM_MAX: Duration = Duration::from_secs(1);
/// How long the node waits for an answer.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// What a member knows about the old directory of the node that asks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Predecessor {
    /// Whether the member has confirmed its catalogue after the question.
    is_current: bool,
    /// Its replicas. Empty if the join replaces no directory.
    replicas: BTreeMap<GroupId, ReplicaId>,
}

encode_struct!(Predecessor { is_current, replicas: map LISTED_MAX });

/// A data directory that runs with the id of a member, in place of the one that the catalogue lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherDirectory {
    /// It has not joined. The volume of the node may be missing.
    New,
    /// The cluster has retired it.
    Retired,
}

/// Whether a join with this identity would retire another directory.
fn would_replace(catalogue: &Catalogue, new: Identity) -> bool {
    let is_other = catalogue.member(new.node).is_some_and(|known| known.incarnation != new.incarnation);
    is_other && !catalogue.is_retired(new.incarnation)
}

impl NodeHandle {
    /// Checks that this directory may join by itself. The error says what the node waits for.
    pub(super) async fn check_replacement(&self) -> Result<(), NotRegistered> {
        if seeded!(ReplaceNeededDirectory) || seeded!(GiveUpWithoutMajority) || seeded!(ReplaceBeforeAccepted)
        {
            return Ok(());
        }

        let (member, known) = self.ask_predecessor().await.ok_or(NotRegistered::Unchecked)?;
        let mut needed = BTreeSet::new();
        let mut led: BTreeMap<NodeId, BTreeSet<GroupId>> = BTreeMap::new();
        for (group, replica) in known.replicas {
            match self.leader_without(group, replica).await {
                Some(leader) => led.entry(leader).or_default().insert(group),
                None => needed.insert(group),
            };
        }

        needed.extend(self.without_intact_copy(led).await.ok_or(NotRegistered::Unchecked)?);
        if needed.is_empty() {
            return if known.is_current { Ok(()) } else { Err(NotRegistered::NoLeader) };
        }

        let content: Option<OpaqueBytes> = self.ask(member, Question::Content(needed), ANSWER_MAX).await;
        let OpaqueBytes(content) = content.ok_or(NotRegistered::Unchecked)?;
        Err(NotRegistered::VolumeMissing { content: String::from_utf8_lossy(&content).into_owned() })
    }

    /// The groups whose leader cannot read some records. `None` if a leader does not answer.
    async fn without_intact_copy(&self, led: BTreeMap<NodeId, BTreeSet<GroupId>>) -> Option<Vec<GroupId>> {
        let mut found: Vec<GroupId> = Vec::new();
        for (leader, groups) in led {
            let damaged: BTreeSet<GroupId> = self.ask(leader, Question::DamagedGroups, ANSWER_MAX).await?;
            found.extend(groups.intersection(&damaged));
        }

        if found.is_empty() {
            return Some(found);
        }
        // A directory that has lost only its raft log keeps its segments. They can repair others only after its join.
        let kept =
            self.with_files(|engine, _| bytes_below(engine.storage().as_ref(), &engine.dir().join("logs")));
        Some(if kept.await.ok()? > 0 { Vec::new() } else { found })
    }

    /// The answer to [`Question::DamagedGroups`].
    pub(super) fn damaged_groups(&self) -> BTreeSet<GroupId> {
        damaged_groups(self.readers(), &self.catalogue())
    }

    /// The first answer from a current catalogue, or else any answer.
    async fn ask_predecessor(&self) -> Option<(NodeId, Predecessor)> {
        let mut best = None;
        let asked = self.ask_peers(Question::Predecessor, |peer, answer: Predecessor| {
            best.insert((peer, answer)).1.is_current.then_some(())
        });
        self.shared.executor.timeout(ANSWER_MAX, asked).await.unwrap_or_default();
        best
    }

    /// The answer to [`Question::Predecessor`]. `None` if this node has no catalogue.
    pub(super) async fn predecessor_of(&self, asking: Identity) -> Option<Predecessor> {
        self.catalogue().member(self.identity().node)?;
        let is_current = self.confirm_catalogue(CONFIRM_MAX).await;
        let catalogue = self.catalogue();
        let replicas = would_replace(&catalogue, asking).then(|| catalogue.replicas_at_stake(asking.node));
        Some(Predecessor { is_current, replicas: replicas.unwrap_or_default() })
    }

    /// The members that are connected to this node with another directory than the catalogue lists.
    #[must_use]
    pub fn other_directories(&self) -> BTreeMap<NodeId, OtherDirectory> {
        let catalogue = self.catalogue();
        let peers = self.transport().map(|transport| transport.reachable()).unwrap_or_default();
        let kind = |hello: Identity| match catalogue.is_retired(hello.incarnation) {
            true => Some((hello.node, OtherDirectory::Retired)),
            false => would_replace(&catalogue, hello).then_some((hello.node, OtherDirectory::New)),
        };
        peers.into_iter().filter(|(_, is_member)| !is_member).filter_map(|(hello, _)| kind(hello)).collect()
    }
}

/// The groups with records that this node cannot read.
pub(in crate::runtime) fn damaged_groups(readers: &LogReaders, catalogue: &Catalogue) -> BTreeSet<GroupId> {
    let mut logs = readers.damaged_logs();
    // Damage below the log start costs no record.
    logs.retain(|log| readers.reader(*log).is_none_or(|reader| !reader.damage().is_empty()));
    logs.into_iter()
        .chain(readers.refused_logs())
        .filter_map(|log| group_of(log, catalogue, readers))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_messages::encode_all;

    #[test]
    fn version_2_bytes_of_a_predecessor_never_change() {
        let bytes = encode_all(&[
            Predecessor { is_current: true, replicas: [(GroupId(7), ReplicaId(9))].into() },
            Predecessor { is_current: false, replicas: BTreeMap::new() },
        ]);
        assert_eq!(bytes, include_bytes!("../../../testdata/format-2/peer-predecessor.bin"));
    }
}
