//! **No vote by a replica that lost state**: a replica that lost durable state never again votes,
//! acknowledges or counts for a quorum under its replica id.
//!
//! Raft assumes that stable storage keeps its data (Ongaro and Ousterhout 2014, section 5). If a
//! disk breaks this assumption, the replica must recover before it takes part again: D. Mazières
//! ("Paxos Made Practical", 2007), B. Liskov and J. Cowling ("Viewstamped Replication Revisited",
//! 2012, section 4.3). In this project, the replica gets a new id. The checker gets each sent
//! message, the content of the sender's disk at that moment, and each disk that was lost or
//! replaced by an old copy.
//!
//! 1. A replica votes for at most one candidate per term, across all restarts.
//! 2. A replica sends a vote only after the vote is on its disk. Otherwise a power failure could
//!    delete the vote, and the replica could vote again.
//! 3. A replica whose disk was lost makes no promises: it sends no votes, vote requests, entries,
//!    heartbeats or acknowledgements.
//! 4. A replica on an old copy of its disk cannot detect this. So it may send such messages until
//!    the cluster informs it, but no other replica may accept them.

use std::collections::{BTreeMap, BTreeSet};

use raft::eraftpb::{Message, MessageType};
use tidelog_wire::ids::{GroupId, NodeId, ReplicaId};

use super::raft_logs::GroupLog;
use crate::oracle::{Result, Violation, holds};

const PROPERTY: &str = "no vote by a replica that lost state";

/// The votes of all replicas, and the replicas that lost state.
#[derive(Debug, Default)]
pub(crate) struct Amnesia {
    /// The candidate of each vote, by group, replica and term.
    votes: BTreeMap<(GroupId, u64, u64), u64>,
    /// The node from which each replica sent its last promise.
    senders: BTreeMap<(GroupId, u64), NodeId>,
    /// Replicas whose disk was lost.
    lost: BTreeSet<(GroupId, u64)>,
    /// Replicas on old copies of their disks, and the first session of their node with this copy.
    outdated: BTreeMap<(GroupId, u64), u64>,
}

/// The promise that a message contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Promise {
    Nothing,
    Vote {
        candidate: u64,
    },
    /// The sender counts for a quorum.
    Counts,
}

fn promise(message: &Message) -> Promise {
    match message.get_msg_type() {
        MessageType::MsgRequestVote => Promise::Vote { candidate: message.from },
        MessageType::MsgRequestVoteResponse if !message.reject => Promise::Vote { candidate: message.to },
        MessageType::MsgAppendResponse if !message.reject => Promise::Counts,
        MessageType::MsgHeartbeatResponse | MessageType::MsgAppend | MessageType::MsgHeartbeat => {
            Promise::Counts
        }
        MessageType::MsgRequestVoteResponse
        | MessageType::MsgAppendResponse
        | MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgPropose
        | MessageType::MsgSnapshot
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum
        | MessageType::MsgTransferLeader
        | MessageType::MsgTimeoutNow
        | MessageType::MsgReadIndex
        | MessageType::MsgReadIndexResp
        | MessageType::MsgRequestPreVote
        | MessageType::MsgRequestPreVoteResponse => Promise::Nothing,
    }
}

impl Amnesia {
    /// Checks a message that `node` sends. `log` is the group's raft log on the disk of `node`.
    ///
    /// # Errors
    /// The sender lost its disk, has already voted for another candidate in this term, or does not
    /// have its vote on disk.
    pub(crate) fn sent(
        &mut self,
        node: NodeId,
        group: GroupId,
        message: &Message,
        log: Option<&GroupLog>,
    ) -> Result<()> {
        let broken = |seen: String| Err(Violation::of(PROPERTY, seen));
        let promise = promise(message);
        if promise == Promise::Nothing {
            return Ok(());
        }

        let replica = message.from;
        if self.outdated.contains_key(&(group, replica)) {
            return Ok(());
        }
        if self.lost.contains(&(group, replica)) {
            return broken(format!(
                "group {group}: replica {replica} lost its disk, but sends {:?} from node {node}",
                message.get_msg_type()
            ));
        }

        self.senders.insert((group, replica), node);
        let Promise::Vote { candidate } = promise else { return Ok(()) };
        let term = message.term;
        let first = *self.votes.entry((group, replica, term)).or_insert(candidate);
        if first != candidate {
            return broken(format!(
                "group {group}, term {term}: replica {replica} on node {node} voted for {first} and for \
                 {candidate}"
            ));
        }

        match log.map(|log| log.durable_vote) {
            Some((durable, vote)) if durable > term || (durable, vote) == (term, candidate) => Ok(()),
            durable => broken(format!(
                "group {group}, term {term}: replica {replica} on node {node} sends its vote for \
                 {candidate}, but the disk has {durable:?}"
            )),
        }
    }

    /// Checks a message that a replica on `node` is about to accept. `session` is the session in
    /// which the sender sent it. Messages from sessions before the old copy was restored are valid.
    ///
    /// # Errors
    /// The message contains a promise, and its sender runs on an old copy of its disk.
    pub(crate) fn taken(&self, node: NodeId, group: GroupId, message: &Message, session: u64) -> Result<()> {
        let since = self.outdated.get(&(group, message.from));
        holds(
            PROPERTY,
            promise(message) == Promise::Nothing || since.is_none_or(|since| session < *since),
            || {
                let replica = message.from;
                let kind = message.get_msg_type();
                format!(
                    "group {group}: replica {replica} runs on an old copy of its disk, but node {node} accepts \
                 its {kind:?}"
                )
            },
        )
    }

    /// Records that the disk of `node` was wiped, or its state given up.
    pub(crate) fn lost(&mut self, node: NodeId) {
        let replicas = self.senders.iter().filter(|(_, on)| **on == node).map(|(replica, _)| *replica);
        self.lost.extend(replicas);
        self.senders.retain(|_, on| *on != node);
    }

    /// Records that an old copy replaced the disk of `node`. `session` is its first session with
    /// this copy.
    pub(crate) fn outdated(&mut self, node: NodeId, session: u64) {
        let replicas =
            self.senders.iter().filter(|(_, on)| **on == node).map(|(replica, _)| (*replica, session));
        self.outdated.extend(replicas);
        self.senders.retain(|_, on| *on != node);
    }

    /// Records that one replica lost its state. The other replicas of its node did not.
    pub(crate) fn lost_one(&mut self, group: GroupId, replica: ReplicaId) {
        self.lost.insert((group, replica.get()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(1);

    fn grant(from: u64, to: u64, term: u64) -> Message {
        let mut message = Message { from, to, term, ..Message::default() };
        message.set_msg_type(MessageType::MsgRequestVoteResponse);
        message
    }

    fn disk(term: u64, vote: u64) -> GroupLog {
        GroupLog { durable_vote: (term, vote), ..GroupLog::default() }
    }

    #[test]
    fn a_second_vote_in_a_term_is_a_violation() {
        let mut checker = Amnesia::default();
        let mut sent = |to, term| checker.sent(NodeId(0), GROUP, &grant(1, to, term), Some(&disk(term, to)));
        assert_eq!(sent(2, 5), Ok(()));
        assert_eq!(sent(2, 5), Ok(()), "the same vote again");
        assert_eq!(sent(3, 6), Ok(()), "another term");
        assert!(sent(3, 5).is_err());
    }

    #[test]
    fn a_vote_that_is_not_on_disk_is_a_violation() {
        let mut checker = Amnesia::default();
        let mut sent = |held: &GroupLog| checker.sent(NodeId(0), GROUP, &grant(1, 2, 5), Some(held));
        assert_eq!(sent(&disk(5, 2)), Ok(()));
        assert_eq!(sent(&disk(6, 0)), Ok(()), "the disk has a later term, so the vote no longer matters");
        assert!(sent(&disk(5, 0)).is_err());
        assert!(sent(&disk(4, 2)).is_err());
    }

    #[test]
    fn a_heartbeat_response_after_the_loss_of_the_disk_is_a_violation() {
        let mut checker = Amnesia::default();
        let mut heartbeat = Message { from: 1, to: 2, term: 5, ..Message::default() };
        heartbeat.set_msg_type(MessageType::MsgHeartbeatResponse);
        assert_eq!(checker.sent(NodeId(0), GROUP, &heartbeat, None), Ok(()));
        checker.lost(NodeId(0));
        assert!(checker.sent(NodeId(0), GROUP, &heartbeat, None).is_err());
        let new = Message { from: 9, ..heartbeat };
        assert_eq!(checker.sent(NodeId(0), GROUP, &new, None), Ok(()), "a new id means a new replica");
    }

    #[test]
    fn a_vote_from_an_old_copy_of_a_disk_must_not_be_accepted() {
        let mut checker = Amnesia::default();
        let vote = grant(1, 2, 5);
        assert_eq!(checker.sent(NodeId(0), GROUP, &vote, Some(&disk(5, 2))), Ok(()));
        assert_eq!(checker.taken(NodeId(1), GROUP, &vote, 1), Ok(()));
        checker.outdated(NodeId(0), 2);
        assert_eq!(checker.taken(NodeId(1), GROUP, &vote, 1), Ok(()), "the vote was sent before");

        let other = grant(1, 3, 5);
        assert_eq!(
            checker.sent(NodeId(0), GROUP, &other, Some(&disk(5, 3))),
            Ok(()),
            "the sender cannot know that its disk is old"
        );
        assert!(checker.taken(NodeId(2), GROUP, &other, 2).is_err());
    }
}
