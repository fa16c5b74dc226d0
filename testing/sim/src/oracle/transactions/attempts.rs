//! The history of transactions as their clients see it, compared with what the cluster commits.
//!
//! An *attempt* is one transaction of an application. The cluster does not know attempts: a late request can put a write
//! of one attempt into the transaction of another. So the checker follows each write by its content.
//!
//! - A committed transaction has all writes of one attempt, each once, and its client has asked for the commit.
//! - If a commit returns, the attempt is committed. If an abort returns, it never will be.
//! - No two processes get the same epoch, and no older epoch commits after an `Init` has returned.
//! - The committed attempts of a read-process-write client cover its input without a gap or an overlap.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_wire::ids::ProducerEpoch;
use tidelog_wire::records::TransactionEnd;

use super::Key;
use crate::clients::protocol::{ClientId, Position};
use crate::oracle::{Result, Violation, holds};

const ATOMIC: &str = "a transaction is visible completely and once, or not at all";
const FENCING: &str = "a zombie is fenced";
/// The offset of a consumer group that has none.
pub(crate) const NO_OFFSET: i64 = -1;

/// Identifies an attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AttemptId(pub(crate) usize);

/// One process of a client: the client, and the number of its starts.
pub(crate) type Run = (ClientId, u64);

/// What a client knows about the end of its attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum View {
    /// It has not asked for a commit.
    #[default]
    Open,
    /// It has, and has no answer.
    Unknown,
    Ended(TransactionEnd),
}

#[derive(Debug, Default)]
struct Attempt {
    view: View,
    /// The transactions that have stored each write, by the hash of its content.
    writes: BTreeMap<u64, BTreeSet<Key>>,
    committed_as: Option<Key>,
    /// The offset at which it began to read its input, and the one that it commits.
    input: Option<(i64, Position)>,
}

/// The attempts of all clients.
#[derive(Debug, Default)]
pub(crate) struct Attempts {
    all: BTreeMap<AttemptId, Attempt>,
    by_content: BTreeMap<u64, AttemptId>,
    /// The attempts with writes in each transaction.
    included: BTreeMap<Key, BTreeSet<AttemptId>>,
    /// The epochs of each id since its newest process has started.
    unfenced: BTreeMap<String, BTreeSet<ProducerEpoch>>,
    granted: BTreeMap<ProducerEpoch, Run>,
    /// The newest epoch that a client has got for each transactional id.
    newest: BTreeMap<String, ProducerEpoch>,
    /// The committed positions of the read-process-write client, oldest first.
    positions: Vec<Position>,
    /// The newest of them whose commit has returned.
    returned: Option<i64>,
    /// The clients that may still begin an attempt.
    pub(crate) working: BTreeSet<ClientId>,
}

impl Attempts {
    /// A client begins an attempt.
    pub(crate) fn begins(&mut self) -> AttemptId {
        let id = AttemptId(self.all.len());
        self.all.insert(id, Attempt::default());
        id
    }

    /// The attempt has a batch or an offset with this hash.
    pub(crate) fn writes(&mut self, id: AttemptId, content: u64) {
        self.by_content.insert(content, id);
        self.all.entry(id).or_default().writes.entry(content).or_default();
    }

    /// The attempt has processed its input from the offset `from` up to `to`.
    pub(crate) fn processes(&mut self, id: AttemptId, from: i64, to: Position) {
        self.all.entry(id).or_default().input = Some((from, to));
    }

    /// The client asks for the commit.
    pub(crate) fn commits(&mut self, id: AttemptId) {
        self.all.entry(id).or_default().view = View::Unknown;
    }

    /// The transaction `key` has stored a write.
    ///
    /// # Errors
    /// No client has sent it, or it is a batch that the transaction has already.
    pub(crate) fn stored(&mut self, key: Key, content: u64, is_batch: bool) -> Result<()> {
        let unsent =
            || Violation::of(ATOMIC, format!("transaction {key:?} has a write that nobody has sent"));
        let id = *self.by_content.get(&content).ok_or_else(unsent)?;
        self.included.entry(key).or_default().insert(id);
        let is_new = self.all.entry(id).or_default().writes.entry(content).or_default().insert(key);
        holds(ATOMIC, is_new || !is_batch, || format!("transaction {key:?} has a batch of {id:?} twice"))
    }

    /// The transaction `key` is committed. Call it again after each later write to it.
    ///
    /// # Errors
    /// It has a write that must not be visible, or lacks one.
    pub(crate) fn committed(&mut self, key: Key) -> Result<()> {
        for id in self.included.get(&key).into_iter().flatten() {
            let attempt = self.all.entry(*id).or_default();
            if attempt.committed_as == Some(key) {
                continue;
            }

            let is_whole = attempt.writes.values().all(|stored_in| stored_in.contains(&key));
            holds(
                ATOMIC,
                attempt.view == View::Unknown && attempt.committed_as.is_none() && is_whole,
                || format!("transaction {key:?} is committed with writes of {id:?}: {attempt:?}"),
            )?;
            attempt.committed_as = Some(key);

            let Some((from, to)) = &attempt.input else { continue };
            let before = self.positions.last().map_or(NO_OFFSET, |last| last.offset);
            holds("one output for each input", *from == before, || {
                format!("{id:?} has processed its input from {from}, but the last commit ended at {before}")
            })?;
            self.positions.push(to.clone());
        }
        Ok(())
    }

    /// The client has learned the outcome. Returns the transactions with writes of the attempt.
    ///
    /// # Errors
    /// The cluster has decided otherwise.
    pub(crate) fn ended(&mut self, id: AttemptId, end: TransactionEnd) -> Result<BTreeSet<Key>> {
        let attempt = self.all.entry(id).or_default();
        let is_committed = attempt.committed_as.is_some();
        holds(ATOMIC, is_committed == (end == TransactionEnd::Committed), || {
            format!("the client of {id:?} was told {end:?}: {attempt:?}")
        })?;
        attempt.view = View::Ended(end);
        if let Some((_, to)) = attempt.input.as_ref().filter(|_| is_committed) {
            self.returned = self.returned.max(Some(to.offset));
        }
        Ok(attempt.writes.values().flatten().copied().collect())
    }

    /// A process has got an epoch.
    ///
    /// # Errors
    /// Another one has got it before.
    pub(crate) fn granted(&mut self, id: &str, producer: ProducerEpoch, run: Run) -> Result<()> {
        let newest = self.newest.entry(id.to_owned()).or_insert(producer);
        *newest = producer.max(*newest);
        let first = *self.granted.entry(producer).or_insert(run);
        holds(FENCING, first == run, || format!("{first:?} and {run:?} have both got {producer:?} of {id}"))
    }

    /// The coordinator of `id` accepts an `Init`. Only a new process has `named` no epoch.
    ///
    /// # Errors
    /// Another process has started since that epoch.
    pub(crate) fn initializes(&mut self, id: &str, named: Option<ProducerEpoch>) -> Result<()> {
        let Some(named) = named else {
            self.unfenced.remove(id);
            return Ok(());
        };
        let is_unfenced = self.unfenced.get(id).is_some_and(|epochs| epochs.contains(&named));
        holds(FENCING, is_unfenced, || {
            format!("{named:?} of {id} continues after another process has started")
        })
    }

    /// After an entry of its coordinator, `id` has this epoch.
    pub(crate) fn continues(&mut self, id: &str, producer: ProducerEpoch) {
        self.unfenced.entry(id.to_owned()).or_default().insert(producer);
    }

    /// The coordinator commits a transaction of `producer`.
    ///
    /// # Errors
    /// A client has got a newer epoch.
    pub(crate) fn may_commit(&self, id: &str, producer: ProducerEpoch) -> Result<()> {
        let newest = self.newest.get(id).copied().unwrap_or(producer);
        holds(FENCING, producer >= newest, || format!("{producer:?} of {id} commits after {newest:?} began"))
    }

    /// The lowest offset that a read may return if it begins now. A stable read also waits for decided commits.
    pub(crate) fn least_offset(&self, is_stable: bool) -> i64 {
        let least = if is_stable { self.positions.last().map(|last| last.offset) } else { self.returned };
        least.unwrap_or(NO_OFFSET)
    }

    /// A client has read the offset of the read-process-write client.
    ///
    /// # Errors
    /// It is not committed, or older than `least`.
    pub(crate) fn offset_read(&self, found: Option<&Position>, least: i64) -> Result<()> {
        let is_committed = found.is_none_or(|found| self.positions.contains(found));
        let is_current = found.map_or(NO_OFFSET, |found| found.offset) >= least;
        holds(
            "an offset is visible exactly if its transaction is committed",
            is_committed && is_current,
            || {
                format!(
                    "{found:?} was read; expected at least {least}, and at most {:?}",
                    self.positions.last()
                )
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::GroupId;

    use super::*;

    const FIRST: Key = (GroupId(1), 10);
    const SECOND: Key = (GroupId(1), 20);

    #[test]
    fn a_commit_with_a_late_write_or_without_a_write_is_a_violation() {
        let committed = |stored: &[(Key, u64)]| {
            let mut checker = Attempts::default();
            let aborted = checker.begins();
            let next = checker.begins();
            for (attempt, content) in [(aborted, 1), (next, 2), (next, 3)] {
                checker.writes(attempt, content);
            }
            checker.commits(next);
            stored.iter().try_for_each(|(key, content)| checker.stored(*key, *content, true))?;
            checker.committed(SECOND)
        };

        assert_eq!(committed(&[(FIRST, 1), (SECOND, 2), (SECOND, 3)]), Ok(()));
        assert!(committed(&[(SECOND, 1), (SECOND, 2), (SECOND, 3)]).is_err(), "an aborted read");
        assert!(committed(&[(FIRST, 2), (SECOND, 3)]).is_err(), "torn");
        assert!(committed(&[(SECOND, 2), (SECOND, 3), (SECOND, 3)]).is_err(), "a batch twice");
    }
}
