//! Matches the responses of read-index rounds with the reads that wait for them.
//!
//! A read must see everything that was acknowledged before it. So a replica first asks the leader for its
//! commit index, and the leader confirms with a quorum that it still leads. That is one **round** (section 6.4
//! of [Ongaro's thesis](https://github.com/ongardie/dissertation)). All reads that arrive before the runtime
//! next collects the core's output share one round.
//!
//! A late response to an older round has an old index, which would hide acknowledged records from a read. So
//! the context of a round contains the replica, the boot epoch (a counter of the node's starts) and a round
//! number. A response to another replica's round, or to a round before a restart, then matches no current
//! round. A replica that restarts within a running node uses a new range of round numbers.
//!
//! raft drops a round silently if there is no leader, or if the leader has not committed in its term. The
//! caller retries after a deadline. At the limit of open rounds, a new round replaces the oldest round.

use std::collections::BTreeMap;

use bytes::Bytes;
use tidelog_engine::seeded;
use tidelog_wire::fields::Field;
use tidelog_wire::ids::{BootEpoch, ReplicaId};

use crate::core::io::Token;

/// The read-index rounds of one replica.
#[derive(Debug)]
pub(in crate::core) struct Reads {
    replica: ReplicaId,
    boot: BootEpoch,
    next: u64,
    waiting: Vec<Token>,
    rounds: BTreeMap<u64, Vec<Token>>,
    rounds_max: usize,
}

impl Reads {
    /// `begun` is the number of replicas that the node has started since its own start.
    pub(in crate::core) fn new(replica: ReplicaId, boot: BootEpoch, begun: u32, rounds_max: usize) -> Self {
        let next = if seeded!(RepeatReadNumbers) { 0 } else { u64::from(begun) << 32 };
        Self { replica, boot, next, waiting: Vec::new(), rounds: BTreeMap::new(), rounds_max }
    }

    /// Adds a read to the next round.
    pub(super) fn ask(&mut self, token: Token) {
        self.waiting.push(token);
    }

    pub(super) const fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Whether a caller waits for a reply.
    pub(super) fn is_waited_for(&self) -> bool {
        !self.waiting.is_empty() || !self.rounds.is_empty()
    }

    /// Starts a round for all waiting reads and returns its context. `None` if no read waits.
    pub(in crate::core) fn begin(&mut self) -> Option<Bytes> {
        if self.waiting.is_empty() {
            return None;
        }

        let round = self.next;
        self.next = self.next.wrapping_add(1);
        self.rounds.insert(round, std::mem::take(&mut self.waiting));
        while self.rounds.len() > self.rounds_max {
            self.rounds.pop_first();
        }
        Some(((self.replica, self.boot), round).to_bytes())
    }

    /// Takes the reads that waited for the round with this context.
    pub(super) fn answered(&mut self, context: &[u8]) -> Vec<Token> {
        match <((ReplicaId, BootEpoch), u64)>::from_bytes(context) {
            Ok((reader, round)) if reader == (self.replica, self.boot) => {
                self.rounds.remove(&round).unwrap_or_default()
            }
            Ok(_) | Err(_) => Vec::new(),
        }
    }

    /// Drops a read whose caller no longer waits.
    pub(in crate::core) fn forget(&mut self, token: Token) {
        self.waiting.retain(|held| *held != token);
        self.rounds.retain(|_, tokens| {
            tokens.retain(|held| *held != token);
            !tokens.is_empty()
        });
    }

    /// Takes all waiting reads.
    pub(super) fn drain(&mut self) -> Vec<Token> {
        let mut all = std::mem::take(&mut self.waiting);
        all.extend(std::mem::take(&mut self.rounds).into_values().flatten());
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_from_before_a_restart_is_not_taken_for_a_current_one() {
        let mut before = Reads::new(ReplicaId(1), BootEpoch(4), 1, 8);
        before.ask(Token(1));
        let stale = before.begin().unwrap();
        let mut now = Reads::new(ReplicaId(1), BootEpoch(5), 1, 8);
        now.ask(Token(2));
        now.ask(Token(3));

        let context = now.begin().unwrap();
        assert_eq!(now.begin(), None);
        assert_eq!(now.answered(&stale), []);
        assert_eq!(now.answered(&context), [Token(2), Token(3)]);
        assert_eq!(now.answered(&context), [], "only once");
        assert_eq!(now.answered(b"short"), []);
    }

    #[test]
    fn rounds_without_answer_give_way() {
        let mut reads = Reads::new(ReplicaId(1), BootEpoch(1), 1, 2);
        let contexts: Vec<_> = (0..3)
            .map(|n| {
                reads.ask(Token(n));
                reads.begin().unwrap()
            })
            .collect();
        assert_eq!(reads.answered(&contexts[0]), []);
        assert_eq!(reads.answered(&contexts[2]), [Token(2)]);
    }

    #[test]
    fn version_2_bytes_of_the_context_of_a_round_never_change() {
        let mut reads = Reads::new(ReplicaId(1), BootEpoch(4), 2, 8);
        reads.ask(Token(1));
        let bytes = reads.begin().unwrap().to_vec();
        assert_eq!(bytes, include_bytes!("../../../testdata/format-2/peer-read-context.bin"));
        assert_eq!(reads.answered(&bytes), [Token(1)]);
    }
}
