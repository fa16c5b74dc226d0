//! Limits the bytes that a leader has sent to a follower, and that are not durable there yet.
//!
//! A quorum commits without a slow follower, so clients do not slow down for that follower. The entries that
//! it cannot take must wait in the leader's raft log, and not in the memory of either node. raft limits only
//! the number of messages, so this file converts bytes into messages:
//!
//! 1. If the entries that a follower lacks have at most `inflight_bytes_max` bytes in all, the follower may
//!    have `inflight_max` messages in flight.
//! 2. Any other follower may have as many full messages in flight as fit into `inflight_bytes_max`.
//! 3. A follower at its limit gets an append without entries for each heartbeat response. raft itself would
//!    send one more full message each time. etcd's raft has the same rule, and calls the limit
//!    `MaxInflightBytes`.
//! 4. Rule 3 also holds while a probe is unanswered. A probe is an append by which raft finds the end of the
//!    follower's log. raft itself would repeat the probe with each heartbeat. A link that needs longer than a
//!    heartbeat interval for one message would then carry nothing else.
//!
//! Nothing here decides which entries a follower has. If appends were lost, the follower rejects the empty
//! append, and raft repeats the lost appends. If responses were lost, the follower acknowledges the empty
//! append, and with it all earlier entries.

use raft::eraftpb::{Message, MessageType};
use raft::{Progress, ProgressState};

use super::raft_node::RaftNode;

/// Sets the limit of each follower. Call it before raft gets `proposed` bytes of new entries.
pub(super) fn limit_followers(raft: &mut RaftNode, proposed: u64) {
    if !raft.is_leader() {
        return;
    }

    let limits = raft.limits;
    let full_messages = usize::try_from(limits.inflight_bytes_max / limits.message_bytes_max.max(1));
    let full_messages = full_messages.unwrap_or(usize::MAX).clamp(1, limits.inflight_max);
    let left = limits.inflight_bytes_max.checked_sub(proposed);
    let near_from = left.map(|left| raft.raw.store().tail.first_within(left));
    for (_, progress) in raft.raw.raft.mut_prs().iter_mut() {
        let is_near = near_from.is_some_and(|first| progress.matched.saturating_add(1) >= first);
        progress.ins.set_cap(if is_near { limits.inflight_max } else { full_messages });
    }
}

/// Steps a message of a peer. The heartbeat response of a follower at its limit releases no entries.
pub(super) fn step(raft: &mut RaftNode, message: Message) {
    let is_of_follower = raft.is_leader() && message.term == raft.state().term;
    let Some(progress) = raft.state().prs().get(message.from).filter(|_| is_of_follower) else {
        return raft.step(message);
    };
    let is_heartbeat = message.get_msg_type() == MessageType::MsgHeartbeatResponse;
    let is_accepted = message.get_msg_type() == MessageType::MsgAppendResponse && !message.reject;
    let is_probing = progress.state == ProgressState::Probe;

    if is_heartbeat && progress.state == ProgressState::Replicate && progress.ins.full() {
        // With a free place, raft forgets no message in flight.
        let places = progress.ins.count().saturating_add(1);
        raft.raw.raft.adjust_max_inflight_msgs(message.from, places);
        step_without_entries(raft, message);
        limit_followers(raft, 0);
    } else if is_heartbeat && is_probing && progress.paused {
        let follower = message.from;
        step_without_entries(raft, message);
        change_probe(raft, follower, Progress::pause);
    } else if is_accepted && is_probing && message.index == progress.matched {
        // The follower has answered an empty probe. raft would ignore that, because its match does not rise.
        // The next heartbeat response then releases entries.
        let follower = message.from;
        raft.step(message);
        change_probe(raft, follower, Progress::resume);
    } else {
        raft.step(message);
    }
}

fn step_without_entries(raft: &mut RaftNode, message: Message) {
    raft.raw.mut_store().withholds_entries = true;
    raft.step(message);
    raft.raw.mut_store().withholds_entries = false;
}

/// Changes the progress of a follower, unless it is no longer probed.
fn change_probe(raft: &mut RaftNode, follower: u64, change: fn(&mut Progress)) {
    let progress = raft.raw.raft.mut_prs().get_mut(follower);
    if let Some(progress) = progress.filter(|progress| progress.state == ProgressState::Probe) {
        change(progress);
    }
}
