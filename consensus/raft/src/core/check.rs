//! Checks a peer's message before raft sees it.
//!
//! raft (the crate raft-rs) trusts its peers: it indexes, subtracts and asserts on the values they send. But a
//! peer may run another release, may have lost its disk, or may send old messages again. One such message could
//! end the process. So each message must pass the checks below. Their cost is linear in the message's length.
//!
//! | the check requires | without the check, raft would |
//! |---|---|
//! | The message is of a kind that peers send. | take a peer's message for a local event, or forward proposals in circles |
//! | `to` is this replica. `from` is another member, on the sending node. An unknown replica may send requests, but no responses. | count the votes of unknown replicas |
//! | The term is in 1..=[`TERM_MAX`], or 0 in a read-index request. Indices are at most [`INDEX_MAX`]. | overflow, or take a message of term 0 for a local event |
//! | The context is short, and the message requests no snapshot. | fill its maps with long contexts, or fail an assertion on a snapshot's index |
//! | The entries of an append continue `index` without gaps. Their terms do not decrease, or exceed the message's term. Each is a normal entry or a valid membership change, and all are within the size limits. | underflow when it slices the entries, or store terms out of order |
//! | An append or a snapshot contradicts no entry that is committed here. | stop the process, or never agree with the leader |
//! | The commit index of a heartbeat is within this replica's log. | stop the process |
//! | The index that an append response accepts or rejects is within the leader's log. | overflow, or count entries that no replica has |
//! | A vote arrives only after this candidate's term and its whole log are durable. | fail its assertion that a new leader's log is durable |
//! | `TimeoutNow` (the order to campaign at once) comes from the leader. This replica's log is durable, and it installs no snapshot. | campaign for an unknown replica, or stop the process on a compacted or unsynced entry |
//! | A read-index request has one short entry, and goes to a leader that is below its limit of open requests. | index an empty list, forward the request in circles, or use unlimited memory |
//! | A replica without data gets no `TimeoutNow`. It gets vote requests only if it has been a voter since the raft group began, and has never had data. | vote and campaign without a log |
//! | A snapshot has a known format, an index and a term in range, and valid members that include this replica. | stop the process on members that it cannot restore |
//!
//! A failed check normally drops the message. Two checks instead prove that **this** replica has lost data: a
//! heartbeat with a commit index beyond this log, and committed entries that differ from the leader's. Then
//! this replica halts: it no longer takes part in its raft group.

use raft::eraftpb::{EntryType, Message, MessageType};
use raft::{Raft, StateRole};
use tidelog_engine::replica::EntryId;
use tidelog_wire::ids::{GroupId, NodeId, RaftIndex, ReplicaId, Term};
use tidelog_wire::lengths::wide;

use super::config::CoreLimits;
use super::error::{HaltReason, MessageRefusal};
use super::members::{check_members, decode_entry, members_of};
use super::membership::Membership;
use super::memory::Memory;
use super::snapshot_metadata::SnapshotData;
use super::store::ReplicaStore;
use super::store::tail::entry_bytes;

/// Highest accepted term. One election per second reaches it after 34 years, and a leader epoch
/// above it still fits into 32 bits.
pub(super) const TERM_MAX: u64 = 1 << 30;
/// Highest accepted index.
pub(super) const INDEX_MAX: u64 = 1 << 62;
/// Longest context of a heartbeat, vote or read.
const CONTEXT_BYTES_MAX: usize = 64;
/// Most entries in one append message.
pub const ENTRIES_MAX: usize = 65_536;
/// Largest manifest that is fetched.
pub const MANIFEST_BYTES_MAX: u64 = 256 << 20;
/// Appends up to this size may use a reserve when the limit for entries in memory is reached.
/// Memory becomes free when entries are applied, and that may need the first entry of a new leader,
/// which is empty.
const SMALL_APPEND_BYTES: u64 = 256;
const TAIL_RESERVE_BYTES: u64 = 1 << 20;
/// Limit of open read-index rounds that a leader keeps for its followers.
const FORWARDED_READS_MAX: usize = 4_096;

/// Why a message is not stepped.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum MessageDenial {
    /// Drop it.
    Refuse(MessageRefusal),
    /// It proves that this replica lost data.
    Halt(HaltReason),
}

impl From<MessageRefusal> for MessageDenial {
    fn from(refusal: MessageRefusal) -> Self {
        Self::Refuse(refusal)
    }
}

/// The state that the checks need.
pub(super) struct MessageCheck<'a> {
    pub(super) group: GroupId,
    pub(super) membership: &'a Membership,
    /// Whether this replica is hibernated. Then it knows all members.
    pub(super) asleep: bool,
    pub(super) raft: &'a Raft<ReplicaStore>,
    pub(super) limits: &'a CoreLimits,
    /// What the other replicas of the node hold.
    pub(super) others: Memory,
    /// Bytes that this replica has given to apply, and that are not applied.
    pub(super) applying_bytes: u64,
    /// Term and vote on disk.
    pub(super) durable_vote: (u64, u64),
    /// Whether a snapshot is being installed.
    pub(super) installing: bool,
}

impl MessageCheck<'_> {
    /// Checks a message. On an error, drop the message or halt the replica.
    pub(super) fn check(&self, from: NodeId, message: &Message) -> Result<(), MessageDenial> {
        let kind = kind_name(message.get_msg_type())
            .map_err(|kind| MessageRefusal::ForbiddenKind { group: self.group, kind })?;
        self.check_ends(from, message)?;
        self.check_numbers(message)?;
        self.check_parts(message)?;

        match message.get_msg_type() {
            // Only heartbeats of the current term or older. A later term would change the hard
            // state, and during an installation nothing else may write it.
            MessageType::MsgHeartbeat if !self.installing || message.term <= self.raft.term => {
                self.check_heartbeat(message)
            }
            _ if self.installing => Err(MessageRefusal::NotTaking { group: self.group }.into()),
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
                if self.membership.is_first_voter && !tidelog_engine::seeded!(BlankVoterAbstains) =>
            {
                Ok(())
            }
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote | MessageType::MsgTimeoutNow
                if self.raft.store().is_blank() =>
            {
                Err(MessageRefusal::NotTaking { group: self.group }.into())
            }
            MessageType::MsgAppend => self.check_append(message),
            MessageType::MsgAppendResponse => self.check_append_answer(message),
            MessageType::MsgRequestVoteResponse => self.check_vote_answer(message, kind),
            MessageType::MsgTimeoutNow => self.check_timeout_now(message, kind),
            MessageType::MsgReadIndex => self.check_read(message, kind),
            MessageType::MsgReadIndexResp => self.check_read_answer(message),
            MessageType::MsgSnapshot => self.check_snapshot(message),
            MessageType::MsgRequestVote
            | MessageType::MsgRequestPreVote
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgHeartbeat
            | MessageType::MsgHeartbeatResponse => Ok(()),
            // Refused above.
            MessageType::MsgHup
            | MessageType::MsgBeat
            | MessageType::MsgPropose
            | MessageType::MsgUnreachable
            | MessageType::MsgSnapStatus
            | MessageType::MsgCheckQuorum
            | MessageType::MsgTransferLeader => {
                Err(MessageRefusal::ForbiddenKind { group: self.group, kind }.into())
            }
        }
    }

    fn check_ends(&self, from: NodeId, message: &Message) -> Result<(), MessageDenial> {
        if message.to != self.raft.id {
            return Err(MessageRefusal::WrongRecipient {
                group: self.group,
                expected: ReplicaId(self.raft.id),
                found: ReplicaId(message.to),
            }
            .into());
        }

        let claimed = ReplicaId(message.from);
        let known = match self.membership.members.get(&claimed) {
            Some(node) => *node == from && message.from != self.raft.id,
            None => self.may_begin(from, message),
        };
        if !known {
            return Err(MessageRefusal::UnknownSender { group: self.group, node: from, claimed }.into());
        }
        Ok(())
    }

    /// Whether a replica that is not a known member may send this message.
    fn may_begin(&self, from: NodeId, message: &Message) -> bool {
        let claimed = ReplicaId(message.from);
        let leads = message.from == self.raft.leader_id && self.membership.node_of(claimed) == Some(from);
        let kind = message.get_msg_type();
        let asks_for_vote = matches!(kind, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
        let begins =
            matches!(kind, MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot)
                || (asks_for_vote && !self.asleep)
                || (kind == MessageType::MsgTimeoutNow && leads);
        begins && message.from != self.raft.id && (leads || self.membership.may_be_new(claimed, from))
    }

    fn check_numbers(&self, message: &Message) -> Result<(), MessageDenial> {
        let is_read = message.get_msg_type() == MessageType::MsgReadIndex;
        if is_read != (message.term == 0) || message.term > TERM_MAX {
            return Err(self.absurd("term", message.term, "1 to 2^30, or 0 in a read"));
        }

        for (field, value) in [("log_term", message.log_term), ("commit_term", message.commit_term)] {
            if value > TERM_MAX {
                return Err(self.absurd(field, value, "at most 2^30"));
            }
        }

        let indices =
            [("index", message.index), ("commit", message.commit), ("reject_hint", message.reject_hint)];
        for (field, value) in indices {
            if value > INDEX_MAX {
                return Err(self.absurd(field, value, "at most 2^62"));
            }
        }

        if message.request_snapshot != 0 {
            return Err(self.absurd("request_snapshot", message.request_snapshot, "0: it is not used"));
        }
        Ok(())
    }

    fn check_parts(&self, message: &Message) -> Result<(), MessageDenial> {
        let kind = message.get_msg_type();
        if message.context.len() > CONTEXT_BYTES_MAX {
            return Err(self.oversized("a message's context", message.context.len(), CONTEXT_BYTES_MAX));
        }

        let may_have_entries = matches!(
            kind,
            MessageType::MsgAppend | MessageType::MsgReadIndex | MessageType::MsgReadIndexResp
        );
        if !may_have_entries && !message.entries.is_empty() {
            return Err(self.absurd("entries", wide(message.entries.len()), "none in this kind"));
        }
        if kind != MessageType::MsgSnapshot && message.has_snapshot() {
            return Err(self.absurd("snapshot", 1, "none in this kind"));
        }
        Ok(())
    }

    fn check_append(&self, message: &Message) -> Result<(), MessageDenial> {
        if message.index == 0 || message.log_term == 0 || message.log_term > message.term {
            return Err(self.absurd("log_term", message.log_term, "1 up to the message's term"));
        }
        if message.entries.len() > ENTRIES_MAX {
            return Err(self.oversized("an append's list of entries", message.entries.len(), ENTRIES_MAX));
        }

        let mut previous = EntryId { index: RaftIndex(message.index), term: Term(message.log_term) };
        let mut bytes = 0u64;
        for entry in &message.entries {
            let index = RaftIndex(entry.index);
            let term = Term(entry.term);
            let follows = previous.index.get().checked_add(1) == Some(entry.index);
            if !follows || term < previous.term || entry.term > message.term {
                let group = self.group;
                return Err(MessageRefusal::EntriesOutOfOrder { group, index, term, previous }.into());
            }
            if entry.get_entry_type() != EntryType::EntryNormal && decode_entry(entry).is_none() {
                return Err(self.absurd("entry_type", 1, "normal, or a valid membership change"));
            }

            let size = entry_bytes(entry);
            if size > self.entry_bytes_max() {
                return Err(self.oversized_bytes("an entry", size, self.entry_bytes_max()));
            }
            bytes = bytes.saturating_add(size);
            previous = EntryId { index, term };
        }

        // A leader never exceeds the message limit, except by a single entry.
        let max = self.limits.message_bytes_max.saturating_mul(2).saturating_add(self.entry_bytes_max());
        if bytes > max {
            return Err(self.oversized_bytes("an append", bytes, max));
        }

        self.check_agreement(message)?;
        let waiting = self.raft.store().tail.bytes();
        let reserve = if bytes <= SMALL_APPEND_BYTES { TAIL_RESERVE_BYTES } else { 0 };
        let max = self.tail_bytes_max().saturating_add(reserve);
        if !message.entries.is_empty() && waiting >= max {
            let group = self.group;
            return Err(MessageRefusal::TailFull { group, bytes: waiting, max }.into());
        }
        Ok(())
    }

    /// Bytes of entries in memory at which this replica takes no more.
    ///
    /// Durable entries that are not committed may need further ones for their commit. So the other replicas'
    /// memory lowers the limit only while this replica still persists or applies entries.
    fn tail_bytes_max(&self) -> u64 {
        let limits = self.limits;
        let log = &self.raft.raft_log;
        let is_draining = log.persisted < log.last_index() || log.applied < log.committed;
        let max = limits.left(limits.tail_bytes_max, if is_draining { self.others.tail } else { 0 });
        // The leader cannot see that apply is slow, because the entries are durable.
        let for_apply = limits.left(limits.applying_bytes_max, self.others.applying);
        // After a refusal the leader waits for a heartbeat. Apply needs enough work for that time.
        let while_full = for_apply.max(limits.inflight_bytes_max);
        if self.applying_bytes >= for_apply { max.min(while_full) } else { max }
    }

    /// A leader has every committed entry, so its entries must equal those committed here.
    fn check_agreement(&self, message: &Message) -> Result<(), MessageDenial> {
        let before = EntryId { index: RaftIndex(message.index), term: Term(message.log_term) };
        let sent = message
            .entries
            .iter()
            .map(|entry| EntryId { index: RaftIndex(entry.index), term: Term(entry.term) });
        self.check_committed(message.term, std::iter::once(before).chain(sent))
    }

    fn check_committed(&self, term: u64, sent: impl Iterator<Item = EntryId>) -> Result<(), MessageDenial> {
        if term < self.raft.term {
            return Ok(());
        }

        // Use raft's own view: if this round replaced an entry, the store still has the old one.
        let log = &self.raft.raft_log;
        for sent in sent.take_while(|sent| sent.index.get() <= log.committed) {
            if let Ok(term) = log.term(sent.index.get())
                && term != 0
                && term != sent.term.get()
            {
                let held = EntryId { index: sent.index, term: Term(term) };
                return Err(MessageDenial::Halt(HaltReason::CommittedConflict {
                    group: self.group,
                    sent,
                    held,
                }));
            }
        }
        Ok(())
    }

    fn check_heartbeat(&self, message: &Message) -> Result<(), MessageDenial> {
        let last = self.raft.raft_log.last_index();
        if message.term >= self.raft.term && message.commit > last {
            return Err(MessageDenial::Halt(HaltReason::LeaderKnowsMore {
                group: self.group,
                known: RaftIndex(message.commit),
                last: RaftIndex(last),
            }));
        }
        Ok(())
    }

    fn check_append_answer(&self, message: &Message) -> Result<(), MessageDenial> {
        let ours = self.raft.state == StateRole::Leader && message.term == self.raft.term;
        let last = self.raft.raft_log.last_index();
        if ours && message.index > last {
            return Err(self.absurd("index", message.index, "within the leader's log"));
        }
        Ok(())
    }

    /// A vote counts only if the candidacy and the whole log are durable. No vote request left
    /// before that, so an earlier vote has no request.
    fn check_vote_answer(&self, message: &Message, kind: &'static str) -> Result<(), MessageDenial> {
        let raft = self.raft;
        if raft.state != StateRole::Candidate || message.term != raft.term {
            return Ok(());
        }

        let durable = self.durable_vote == (raft.term, raft.vote)
            && raft.raft_log.persisted == raft.raft_log.last_index()
            && raft.raft_log.unstable_entries().is_empty()
            && raft.raft_log.unstable_snapshot().is_none();
        if durable { Ok(()) } else { Err(MessageRefusal::Unsolicited { group: self.group, kind }.into()) }
    }

    fn check_timeout_now(&self, message: &Message, kind: &'static str) -> Result<(), MessageDenial> {
        let log = &self.raft.raft_log;
        if message.term == self.raft.term
            && message.from == self.raft.leader_id
            // raft asserts that the log of an only voter is durable when it campaigns.
            && log.persisted == log.last_index()
        {
            Ok(())
        } else {
            Err(MessageRefusal::Unsolicited { group: self.group, kind }.into())
        }
    }

    fn check_read(&self, message: &Message, kind: &'static str) -> Result<(), MessageDenial> {
        self.check_read_answer(message)?;
        if self.raft.state != StateRole::Leader || self.raft.pending_read_count() >= FORWARDED_READS_MAX {
            return Err(MessageRefusal::Unsolicited { group: self.group, kind }.into());
        }
        Ok(())
    }

    fn check_read_answer(&self, message: &Message) -> Result<(), MessageDenial> {
        let [entry] = &*message.entries else {
            return Err(self.absurd("entries", wide(message.entries.len()), "one"));
        };
        if entry.data.is_empty() || entry.data.len() > CONTEXT_BYTES_MAX || !entry.context.is_empty() {
            return Err(self.oversized("a read's context", entry.data.len(), CONTEXT_BYTES_MAX));
        }
        Ok(())
    }

    fn check_snapshot(&self, message: &Message) -> Result<(), MessageDenial> {
        let metadata = message.get_snapshot().get_metadata();
        if metadata.index == 0 || metadata.index > INDEX_MAX {
            return Err(self.absurd("snapshot index", metadata.index, "1 to 2^62"));
        }
        if metadata.term == 0 || metadata.term > message.term {
            return Err(self.absurd("snapshot term", metadata.term, "1 up to the message's term"));
        }

        let snapshot = EntryId { index: RaftIndex(metadata.index), term: Term(metadata.term) };
        self.check_committed(message.term, std::iter::once(snapshot))?;
        let conf = metadata.get_conf_state();
        let bad = |found: String| MessageRefusal::BadSnapshot {
            group: self.group,
            found,
            expected: "valid members that include this replica",
        };
        let Some(data) = SnapshotData::decode(&message.get_snapshot().data) else {
            return Err(bad("its data has an unknown format".to_owned()).into());
        };
        let members = members_of(conf, &data.nodes);
        let this = ReplicaId(self.raft.id);

        if conf.auto_leave || !(members.counts(this) || members.learners.contains(&this)) {
            return Err(bad(format!("its members are {members:?}")).into());
        }

        check_members(&members).map_err(|fault| bad(fault.to_string()))?;
        if data.manifest_bytes == 0 || data.manifest_bytes > MANIFEST_BYTES_MAX {
            return Err(self.oversized_bytes(
                "a snapshot's manifest",
                data.manifest_bytes,
                MANIFEST_BYTES_MAX,
            ));
        }
        Ok(())
    }

    const fn entry_bytes_max(&self) -> u64 {
        // The limit applies to proposals. In memory an entry needs slightly more.
        self.limits.entry_bytes_max.saturating_add(1024)
    }

    fn absurd(&self, field: &'static str, found: u64, expected: &'static str) -> MessageDenial {
        MessageRefusal::Absurd { group: self.group, field, found, expected }.into()
    }

    fn oversized(&self, what: &'static str, found: usize, max: usize) -> MessageDenial {
        self.oversized_bytes(what, wide(found), wide(max))
    }

    fn oversized_bytes(&self, what: &'static str, bytes: u64, max: u64) -> MessageDenial {
        MessageRefusal::Oversized { group: self.group, what, bytes, max }.into()
    }
}

/// Name of a kind: `Ok` if peers may send it, `Err` if not.
fn kind_name(kind: MessageType) -> Result<&'static str, &'static str> {
    match kind {
        MessageType::MsgAppend => Ok("an append"),
        MessageType::MsgAppendResponse => Ok("an append response"),
        MessageType::MsgRequestVote => Ok("a vote request"),
        MessageType::MsgRequestVoteResponse => Ok("a vote"),
        MessageType::MsgRequestPreVote => Ok("a pre-vote request"),
        MessageType::MsgRequestPreVoteResponse => Ok("a pre-vote"),
        MessageType::MsgSnapshot => Ok("a snapshot message"),
        MessageType::MsgHeartbeat => Ok("a heartbeat"),
        MessageType::MsgHeartbeatResponse => Ok("a heartbeat response"),
        MessageType::MsgTimeoutNow => Ok("a leadership transfer"),
        MessageType::MsgReadIndex => Ok("a read-index request"),
        MessageType::MsgReadIndexResp => Ok("a read-index response"),
        MessageType::MsgHup => Err("a local campaign event"),
        MessageType::MsgBeat => Err("a local heartbeat event"),
        MessageType::MsgPropose => Err("a proposal (proposals are never forwarded)"),
        MessageType::MsgUnreachable => Err("a local report of a lost peer"),
        MessageType::MsgSnapStatus => Err("a local report of a snapshot"),
        MessageType::MsgCheckQuorum => Err("a local quorum check"),
        MessageType::MsgTransferLeader => Err("a request to transfer leadership"),
    }
}
