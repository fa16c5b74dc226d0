//! The transactions as the committed entries define them: what each coordinator has decided, and which participants
//! still have a part.
//!
//! It gets each entry once, when the first replica has applied it. A transaction is decided by the entry after which its
//! coordinator no longer has it open. A participant must finish its part with that outcome, and never before.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_state::transactions::{Decision, Transaction};
use tidelog_wire::ids::{Generation, GroupId, LogId, ProducerEpoch};
use tidelog_wire::records::TransactionEnd;

use super::Key;
use crate::oracle::{Result, holds};

const RETURNED: &str = "an end that has returned is finished everywhere";

/// The writes of a transaction in one raft group.
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) producer: ProducerEpoch,
    /// The logs with its records that are still open.
    pub(crate) logs: BTreeSet<LogId>,
    has_offsets: bool,
}

impl Part {
    /// Whether a reader could tell that it is not finished. A group without channels may be removed with its parts.
    fn matters(&self) -> bool {
        self.has_offsets || !self.logs.is_empty()
    }
}

/// The decisions and the unfinished parts of all transactions.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The open transaction of each transactional id.
    open: BTreeMap<String, Key>,
    decided: BTreeMap<Key, TransactionEnd>,
    parts: BTreeMap<(Key, GroupId), Part>,
    finished: BTreeSet<(Key, GroupId)>,
}

impl Ledger {
    /// The outcome of a transaction. `None` if it is not decided.
    pub(crate) fn outcome(&self, key: Key) -> Option<TransactionEnd> {
        self.decided.get(&key).copied()
    }

    /// Whether all writes are finished.
    pub(crate) fn is_at_rest(&self) -> bool {
        !self.parts.values().any(Part::matters)
    }

    /// After an entry of its coordinator, `id` has the transaction `open`. Returns the one that the entry has decided,
    /// as `end`.
    pub(crate) fn changed(&mut self, id: &str, open: Option<Key>, end: TransactionEnd) -> Option<Key> {
        let before = match open {
            Some(open) => self.open.insert(id.to_owned(), open),
            None => self.open.remove(id),
        };
        let decided = before.filter(|before| Some(*before) != open)?;
        self.decided.insert(decided, end);
        Some(decided)
    }

    /// `group` has stored a write of a transaction: a batch in `log`, or else offsets.
    ///
    /// # Errors
    /// The group has finished the transaction.
    pub(crate) fn stored(&mut self, group: GroupId, of: &Transaction, log: Option<LogId>) -> Result<()> {
        let place = ((of.coordinator, of.number), group);
        let part = self.parts.entry(place).or_insert(Part {
            producer: of.producer,
            logs: BTreeSet::new(),
            has_offsets: false,
        });
        part.logs.extend(log);
        part.has_offsets |= log.is_none();
        holds("nothing joins a finished transaction", !self.finished.contains(&place), || {
            format!("group {group} has finished {of:?}, and then stored a write of it")
        })
    }

    /// `group` has closed the logs of these generations. They get no control batches.
    pub(crate) fn closed(&mut self, group: GroupId, generations: &[Generation]) {
        for (_, part) in self.parts.iter_mut().filter(|((_, of), _)| *of == group) {
            part.logs.retain(|log| !generations.contains(&log.generation));
        }
    }

    /// `parent` has given `logs` to `child`. Returns whether they have records of an unfinished transaction.
    pub(crate) fn split(&mut self, parent: GroupId, child: GroupId, logs: &BTreeSet<LogId>) -> bool {
        let finished: Vec<_> =
            self.finished.iter().filter(|(_, of)| *of == parent).map(|(key, _)| (*key, child)).collect();
        self.finished.extend(finished);

        let mut moved = Vec::new();
        for ((key, _), part) in
            self.parts.iter_mut().filter(|((_, of), part)| *of == parent && !part.logs.is_disjoint(logs))
        {
            moved.push((
                (*key, child),
                Part { producer: part.producer, logs: &part.logs & logs, has_offsets: false },
            ));
            part.logs.retain(|log| !logs.contains(log));
        }

        let has_parts = !moved.is_empty();
        self.parts.extend(moved);
        self.parts.retain(|(_, of), part| *of != parent || part.matters());
        has_parts
    }

    /// `group` applies a `Finish` entry.
    ///
    /// # Errors
    /// The group has a part of the transaction, and the coordinator has not decided it in this way.
    pub(crate) fn carries_out(&self, group: GroupId, decision: &Decision) -> Result<()> {
        let key = (decision.coordinator, decision.number);
        let decided = self.outcome(key);
        let has_part = self.parts.contains_key(&(key, group));
        holds("no outcome ever changes", !has_part || decided == Some(decision.end), || {
            format!(
                "group {group} carries out {decision:?}, but the decision of the coordinator is {decided:?}"
            )
        })
    }

    /// `group` has finished a transaction. Returns its part, unless this is a repetition.
    pub(crate) fn finish(&mut self, key: Key, group: GroupId) -> Option<Part> {
        self.finished.insert((key, group));
        self.parts.remove(&(key, group))
    }

    /// The end of these transactions has returned.
    ///
    /// # Errors
    /// A participant has not finished one of them.
    pub(crate) fn returned(&self, keys: &BTreeSet<Key>) -> Result<()> {
        let left = self.parts.iter().find(|((key, _), part)| keys.contains(key) && part.matters());
        holds(RETURNED, left.is_none(), || format!("this part is not finished: {left:?}"))
    }

    /// An `Init` has returned `producer`.
    ///
    /// # Errors
    /// A participant has not finished a transaction of an older epoch.
    pub(crate) fn initialized(&self, producer: ProducerEpoch) -> Result<()> {
        let is_older = |part: &Part| part.producer.id == producer.id && part.producer < producer;
        let left = self.parts.iter().find(|(_, part)| is_older(part) && part.matters());
        holds(RETURNED, left.is_none(), || format!("{producer:?} has begun beside this part: {left:?}"))
    }
}
