//! **Conditional appends**: a writer decides by the records that it has read, so no other batch may get before its own.
//!
//! 1. A log appends a conditional batch only at its expected offset.
//! 2. A conflict names an end that the log had after the client made the batch, and that is not the expected one. The log lacks
//!    the batch, as long as it must know the producer or the key. If that end is the higher one, rule 1 keeps the batch out for good.
//! 3. A success names the expected offset, and the log has the batch.
//!
//! The checker gets the requests, the appended batches and the answers. It knows a batch by its hash, and not by the condition
//! in its entry.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_wire::ids::{Generation, LogId, Offset};

use crate::oracle::continuation::Continuation;
use crate::oracle::{Result, holds};
use crate::schedule::Micros;

const PLACE: &str = "a conditional batch is stored only at its offset";
const CONFLICT: &str = "a conflict is true";

/// The offset that a client demands for a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expectation {
    pub(crate) log: LogId,
    pub(crate) expected: Offset,
    /// The log had reached this end when the client made the batch.
    pub(crate) known_end: Offset,
}

/// What the checker knows of a conditional batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Terms {
    pub(crate) expectation: Expectation,
    /// The hash of the batch.
    pub(crate) content: u64,
    /// False if the condition is in headers, and the channel had not enabled these when the client made the batch.
    pub(crate) is_binding: bool,
    /// The log must recognize a retry up to this time.
    pub(crate) known_until: Micros,
}

#[derive(Debug, Default)]
pub(crate) struct Conditions {
    /// By the hash of the batch.
    sent: BTreeMap<u64, Terms>,
    /// Where the logs have appended them.
    stored: BTreeMap<u64, Offset>,
    /// The channels that test headers. No client disables that again.
    enabled: BTreeSet<Generation>,
}

impl Conditions {
    /// `conditional.append.enable` is committed for a channel.
    pub(crate) fn enabled(&mut self, generation: Generation) {
        self.enabled.insert(generation);
    }

    /// Whether each leader must test the headers of a request that begins now.
    pub(crate) fn tests_headers(&self, generation: Generation) -> bool {
        self.enabled.contains(&generation)
    }

    /// A node has got a conditional batch.
    pub(crate) fn sent(&mut self, terms: Terms) {
        self.sent.insert(terms.content, terms);
    }

    /// A replica has appended a batch at `base`.
    ///
    /// # Errors
    /// The batch demands another place.
    pub(crate) fn appended(&mut self, log: LogId, base: Offset, content: u64) -> Result<()> {
        let Some(&Terms { expectation, is_binding, .. }) = self.sent.get(&content) else { return Ok(()) };
        self.stored.insert(content, base);
        holds(PLACE, !is_binding || log == expectation.log && base == expectation.expected, || {
            format!("log {log} has appended a batch at {base}, against {expectation:?}")
        })
    }

    /// A node reports that a batch is at `base`.
    ///
    /// # Errors
    /// The batch demands another offset, or is not there.
    pub(crate) fn succeeded(&self, terms: &Terms, base: Offset) -> Result<()> {
        let stored = self.stored.get(&terms.content).copied();
        holds(PLACE, !terms.is_binding || base == terms.expectation.expected && stored == Some(base), || {
            format!("a success names {base} for {terms:?}, and the log has the batch at {stored:?}")
        })
    }

    /// A node reports that a batch expects the offset `named`, but its log ends at `end`.
    ///
    /// # Errors
    /// That is not true, or the batch is in the log.
    pub(crate) fn refused(
        &self,
        terms: &Terms,
        named: Offset,
        end: Offset,
        logs: &Continuation,
        now: Micros,
    ) -> Result<()> {
        let Expectation { log, expected, known_end } = terms.expectation;
        let seen =
            |problem: &str| format!("{terms:?} was refused with {named} and the end {end}, but {problem}");
        holds(CONFLICT, terms.is_binding || self.tests_headers(log.generation), || {
            seen("its channel does not test headers")
        })?;
        holds(CONFLICT, named == expected && end != expected, || {
            seen("these offsets are no conflict of it")
        })?;
        holds(CONFLICT, end >= known_end && logs.had_end(log, end), || seen("the log did not end there"))?;
        holds(CONFLICT, now >= terms.known_until || !self.stored.contains_key(&terms.content), || {
            seen("the log has the batch")
        })
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::Partition;

    use super::*;

    const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };
    const TERMS: Terms = Terms {
        expectation: Expectation { log: LOG, expected: Offset(5), known_end: Offset(5) },
        content: 1,
        is_binding: true,
        known_until: Micros(10),
    };

    #[test]
    fn a_batch_or_a_success_at_another_offset_is_a_violation() {
        let mut checker = Conditions::default();
        checker.sent(TERMS);
        assert!(checker.succeeded(&TERMS, Offset(5)).is_err(), "the log lacks the batch");
        assert_eq!(checker.appended(LOG, Offset(5), 1), Ok(()));
        assert_eq!(checker.succeeded(&TERMS, Offset(5)), Ok(()));
        assert!(checker.succeeded(&TERMS, Offset(7)).is_err());
        assert_eq!(checker.appended(LOG, Offset(7), 2), Ok(()), "it has no condition");
        assert!(checker.appended(LOG, Offset(8), 1).is_err());
    }

    #[test]
    fn a_conflict_needs_a_current_end_and_a_missing_batch() {
        let mut logs = Continuation::default();
        logs.seen("orders", LOG.generation);
        [3, 5, 7].into_iter().for_each(|end| logs.appended(LOG, Offset(end)));

        let is_true = |checker: &Conditions, end, now| {
            checker.refused(&TERMS, Offset(5), Offset(end), &logs, Micros(now)).is_ok()
        };
        let mut checker = Conditions::default();
        checker.sent(TERMS);
        assert_eq!([3, 5, 6, 7].map(|end| is_true(&checker, end, 0)), [false, false, false, true]);

        checker.appended(LOG, Offset(5), 1).unwrap();
        assert!(!is_true(&checker, 7, 9));
        assert!(is_true(&checker, 7, 10), "the log may have forgotten the producer");
    }
}
