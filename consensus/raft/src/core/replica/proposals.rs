//! Collects proposals, and gives them to raft in batches.
//!
//! If raft got each proposal alone, it would send a message for each. So proposals wait until the runtime next
//! collects the core's output. Then raft gets them in batches of the size of one message. A proposal is refused
//! at once if it would exceed a limit of the node.
//!
//! Not here: the result of a proposal that raft has taken ([`Tokens`]).

use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use super::raft_node::RaftNode;
use super::tokens::Tokens;
use crate::core::io::{Effects, Reply, Token};
use crate::core::propose_error::ProposeError;
use crate::core::store::tail::entry_bytes;

/// The proposals that raft does not have yet.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    waiting: Vec<(Token, Entry)>,
    bytes: u64,
}

impl Proposals {
    pub(super) const fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether a membership change waits.
    pub(super) fn has_change(&self) -> bool {
        self.waiting.iter().any(is_change)
    }

    /// Adds a proposal, or returns the reason for the refusal. `open` is the number of proposals that
    /// raft has already.
    pub(super) fn add(
        &mut self,
        raft: &RaftNode,
        open: usize,
        token: Token,
        entry: Entry,
    ) -> Result<(), ProposeError> {
        let group = raft.group;
        let limits = &raft.limits;
        let bytes = entry_bytes(&entry);
        if bytes > limits.entry_bytes_max {
            return Err(ProposeError::TooLarge { group });
        }

        let uncommitted = u64::try_from(raft.state().uncommitted_size()).unwrap_or(u64::MAX);
        let waiting = uncommitted.saturating_add(self.bytes);
        let tail = raft.raw.store().tail.bytes().saturating_add(self.bytes);
        let too_much = waiting > 0
            && waiting.saturating_add(bytes)
                > limits.left(limits.uncommitted_bytes_max, raft.others.uncommitted);
        let tokens = open.saturating_add(self.waiting.len());
        if raft.is_transferring() {
            // Another replica leads soon, and the proposal can go there.
            return Err(ProposeError::NoLeader { group });
        }

        if too_much
            || tail >= limits.left(limits.tail_bytes_max, raft.others.tail)
            || tokens >= limits.tokens_max
        {
            return Err(ProposeError::busy(group));
        }

        self.bytes += bytes;
        self.waiting.push((token, entry));
        Ok(())
    }

    /// Gives the proposals to raft, in batches of one message.
    ///
    /// No proposal goes behind a membership change that is not applied yet. The old voters would
    /// commit that proposal, and one of two voters would not have every entry. A change may also be
    /// pending after an election.
    pub(super) fn flush(&mut self, raft: &mut RaftNode, tokens: &mut Tokens, effects: &mut Effects) {
        if raft.is_leader() && !raft.is_transferring() && raft.state().has_pending_conf() {
            return;
        }

        let mut queue = std::mem::take(&mut self.waiting);
        if let Some(change) = queue.iter().position(is_change) {
            self.waiting = queue.split_off(change + 1);
        }

        self.bytes = self.waiting.iter().map(|(_, entry)| entry_bytes(entry)).fold(0, u64::saturating_add);
        let mut queue = queue.into_iter().peekable();
        while queue.peek().is_some() {
            let mut batch = Vec::new();
            let mut bytes = 0u64;
            while let Some(proposal) = queue.next_if(|(_, entry)| {
                bytes == 0 || bytes.saturating_add(entry_bytes(entry)) <= raft.limits.message_bytes_max
            }) {
                bytes += entry_bytes(&proposal.1);
                batch.push(proposal);
            }
            propose(batch, raft, tokens, effects);
        }
    }

    /// Takes the proposals of a replica that stops.
    pub(super) fn drain(&mut self) -> Vec<Token> {
        std::mem::take(&mut self.waiting).into_iter().map(|(token, _)| token).collect()
    }
}

/// Gives one batch to raft, or fails it.
fn propose(batch: Vec<(Token, Entry)>, raft: &mut RaftNode, tokens: &mut Tokens, effects: &mut Effects) {
    let changes = batch.iter().any(is_change);
    let (batch, entries): (Vec<Token>, Vec<Entry>) = batch.into_iter().unzip();
    let mut message = Message::default();
    message.set_msg_type(MessageType::MsgPropose);
    message.from = raft.id.get();
    message.set_entries(entries.into());

    // raft would replace the change by an empty entry while another may be pending.
    let possible = !(changes && raft.state().has_pending_conf());
    let last_before = raft.state().raft_log.last_index();
    if raft.is_leader() && possible && raft.change(|raw| raw.step(message)).is_ok() {
        let next = raft.state().raft_log.last_index().saturating_add(1);
        let first = next.saturating_sub(u64::try_from(batch.len()).unwrap_or(0));
        debug_assert_eq!(first, last_before + 1, "raft appends exactly one entry for each proposal");
        for (token, index) in batch.into_iter().zip(first..) {
            tokens.note(index, raft.state().term, token);
        }
    } else {
        let group = raft.group;
        let why = match raft.check_leads() {
            Err(not_leader) => not_leader,
            Ok(()) if raft.is_transferring() => ProposeError::NoLeader { group },
            Ok(()) => ProposeError::busy(group),
        };
        effects.replies.extend(batch.into_iter().map(|token| Reply::failed(token, why)));
    }
}

fn is_change((_, entry): &(Token, Entry)) -> bool {
    entry.get_entry_type() != EntryType::EntryNormal
}
