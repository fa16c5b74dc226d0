//! Finds the result of each open proposal of this replica.
//!
//! A proposer waits for its entry, but another leader may put a different entry at the same index. So each
//! proposal has a [`Token`], a number from its proposer, which this file stores with the index and the term of
//! the entry.
//!
//! A proposal is decided when an entry is **committed** at its index. If the terms are equal, the proposal is
//! committed. If not, the proposal never will be. A loss of leadership, or an overwritten entry in this log,
//! decides nothing: a later leader may still have the entry.

use std::collections::BTreeMap;

use crate::core::io::Token;

/// Open proposals by index and term of their entries.
#[derive(Debug, Default)]
pub(super) struct Tokens {
    by_entry: BTreeMap<(u64, u64), Token>,
    by_token: BTreeMap<Token, (u64, u64)>,
}

/// Proposals decided by the commit of one entry.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ProposalOutcomes {
    /// The proposal that is this entry.
    pub(super) committed: Option<Token>,
    /// Proposals that expected the same index or an earlier one.
    pub(super) superseded: Vec<Token>,
}

impl Tokens {
    pub(super) fn len(&self) -> usize {
        self.by_entry.len()
    }

    /// Records that `token` is the entry at `index` with `term`.
    pub(super) fn note(&mut self, index: u64, term: u64, token: Token) {
        debug_assert!(
            !self.by_entry.contains_key(&(index, term)),
            "a leader gives each index of its term to at most one proposal"
        );

        if let Some(old) = self.by_entry.insert((index, term), token) {
            self.by_token.remove(&old);
        }
        if let Some(old) = self.by_token.insert(token, (index, term)) {
            self.by_entry.remove(&old);
        }
    }

    /// Takes the proposals that the commit of this entry decides.
    pub(super) fn decide(&mut self, index: u64, term: u64) -> ProposalOutcomes {
        debug_assert_eq!(self.by_entry.len(), self.by_token.len(), "both maps have the same proposals");

        let mut decided = ProposalOutcomes::default();
        while let Some((&(at, of), &token)) = self.by_entry.first_key_value() {
            if at > index {
                break;
            }

            self.by_entry.remove(&(at, of));
            self.by_token.remove(&token);
            if (at, of) == (index, term) {
                decided.committed = Some(token);
            } else {
                decided.superseded.push(token);
            }
        }
        decided
    }

    /// Takes all proposals at or below `index`. This replica will not see their entries.
    pub(super) fn drain_to(&mut self, index: u64) -> Vec<Token> {
        self.decide(index, u64::MAX).superseded
    }

    /// Drops a proposal whose caller no longer waits.
    pub(super) fn forget(&mut self, token: Token) {
        if let Some(entry) = self.by_token.remove(&token) {
            self.by_entry.remove(&entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_proposals_for_one_index_are_told_apart_by_term() {
        let mut tokens = Tokens::default();
        tokens.note(5, 1, Token(10));
        tokens.note(6, 1, Token(11));
        tokens.note(5, 3, Token(12));
        assert_eq!(tokens.decide(4, 1), ProposalOutcomes::default());
        assert_eq!(
            tokens.decide(5, 3),
            ProposalOutcomes { committed: Some(Token(12)), superseded: vec![Token(10)] },
        );
        assert_eq!(tokens.decide(6, 3), ProposalOutcomes { committed: None, superseded: vec![Token(11)] });
        assert_eq!(tokens.len(), 0);
    }

    #[test]
    fn a_forgotten_token_is_not_answered() {
        let mut tokens = Tokens::default();
        tokens.note(5, 1, Token(10));
        tokens.forget(Token(10));
        tokens.forget(Token(99));
        assert_eq!(tokens.decide(5, 1), ProposalOutcomes::default());
    }
}
