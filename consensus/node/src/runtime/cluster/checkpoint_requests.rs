//! Each checkpoint needs a new raft entry. A replica that was late may need one more checkpoint when its raft
//! group has become idle. Only the leader can propose an entry, and it does not know the checkpoints of others.
//!
//! So the replica asks all members, and each one proposes a checkpoint to the raft groups that it leads. Nobody
//! waits for the entries. The caller repeats its request for as long as it needs them.

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_consensus::core::Role;
use tidelog_state::command::Command;
use tidelog_wire::ids::GroupId;

use super::member_state::LISTED_MAX;
use super::question::Question;
use crate::runtime::handle::NodeHandle;

const ANSWER_MAX: Duration = Duration::from_secs(2);

impl NodeHandle {
    /// Asks the leaders of these raft groups for an entry that makes all replicas take a checkpoint.
    pub(crate) async fn ask_for_checkpoints(&self, groups: BTreeSet<GroupId>) {
        self.propose_checkpoints(&groups);

        let followed: Vec<GroupId> = groups.into_iter().filter(|group| !self.is_leader_of(*group)).collect();
        for listed in followed.chunks(LISTED_MAX) {
            let question = Question::Checkpoints(listed.iter().copied().collect());
            let asked = self.ask_peers(question, |_, _: bool| None::<()>);
            self.shared.executor.timeout(ANSWER_MAX, asked).await.unwrap_or_default();
        }
    }

    /// Proposes a checkpoint to each of these raft groups that has logs and that this node leads.
    pub(super) fn propose_checkpoints(&self, groups: &BTreeSet<GroupId>) {
        for group in groups.iter().filter(|group| **group != GroupId::META && self.is_leader_of(**group)) {
            let outcome = self.submit(*group, Command::Checkpoint, ANSWER_MAX);
            self.shared.executor.spawn(Box::pin(async move { drop(outcome.await) }));
        }
    }

    fn is_leader_of(&self, group: GroupId) -> bool {
        self.status(group).is_some_and(|status| status.role == Role::Leader)
    }
}
