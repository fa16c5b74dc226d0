//! Compares the records of one replica with the ledger. Does no I/O.
//!
//! | finding | meaning |
//! |---|---|
//! | lost | an acknowledged record is missing |
//! | displaced | the record has another offset than the acknowledged one |
//! | duplicated | the record is there twice |
//! | reordered | a record comes after a later one of the same writer |
//! | altered | key, value or headers differ from those that were sent |
//! | wrong generation | the record was written for another generation of the channel |
//! | never sent | no writer sent the record, or its value cannot be read |
//! | rejected but present | the producer was told that the record is not in the log |
//! | gap | offsets are missing |

use std::collections::BTreeMap;
use std::fmt;

use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::records::Record;

use crate::ledger::{Ledger, RecordId};

/// Most examples to keep per kind.
const EXAMPLES_MAX: usize = 3;

/// All findings of one kind in one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Kind of the finding; see the table above.
    pub kind: &'static str,
    /// How often it occurs.
    pub count: u64,
    /// The first few findings.
    examples: Vec<String>,
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}: {}", self.count, self.kind, self.examples.join("; "))
    }
}

/// Checks the records of one replica, one after the other.
#[derive(Debug)]
pub struct Checker<'a> {
    log: LogId,
    ledger: &'a Ledger,
    seen: BTreeMap<RecordId, Offset>,
    /// Number of the last record of each writer so far.
    last: BTreeMap<u64, u64>,
    next: Offset,
    findings: Vec<Finding>,
}

impl<'a> Checker<'a> {
    /// Checks a replica of `log` that starts at offset 0.
    #[must_use]
    pub const fn new(log: LogId, ledger: &'a Ledger) -> Self {
        Self {
            log,
            ledger,
            seen: BTreeMap::new(),
            last: BTreeMap::new(),
            next: Offset::ZERO,
            findings: Vec::new(),
        }
    }

    /// Starts at `start` instead, because the log continues the previous generation of its channel.
    #[must_use]
    pub const fn starting_at(mut self, start: Offset) -> Self {
        self.next = start;
        self
    }

    fn find(&mut self, kind: &'static str, example: impl FnOnce() -> String) {
        let index = self.findings.iter().position(|finding| finding.kind == kind).unwrap_or_else(|| {
            self.findings.push(Finding { kind, count: 0, examples: Vec::new() });
            self.findings.len().saturating_sub(1)
        });
        if let Some(finding) = self.findings.get_mut(index) {
            finding.count = finding.count.saturating_add(1);
            if finding.examples.len() < EXAMPLES_MAX {
                finding.examples.push(example());
            }
        }
    }

    /// Checks the next record.
    pub fn record(&mut self, record: &Record) {
        let offset = record.offset;
        let value = record.value.as_deref().unwrap_or_default();
        if offset != self.next {
            let expected = self.next;
            self.find("gap", || format!("expected offset {expected}, found {offset}"));
        }

        self.next = Offset(offset.get().saturating_add(1));
        let Some((stands_for, written)) = RecordId::read(value) else {
            let shown: String = String::from_utf8_lossy(value).chars().take(60).collect();
            return self.find("never sent", || format!("offset {offset}: {shown:?}"));
        };
        let RecordId { writer, number } = written;
        let at = || format!("offset {offset}: record {number} of writer {writer}");

        match self.ledger.generation_of(written) {
            None => return self.find("never sent", at),
            Some(generation) if generation != self.log.generation || stands_for != generation => {
                return self
                    .find("wrong generation", || format!("{}, written for generation {generation}", at()));
            }
            Some(generation) => {
                let sent = self.ledger.record(written, generation);
                if record.key != sent.key || record.value != sent.value || !record.headers.is_empty() {
                    self.find("altered", at);
                }
            }
        }

        if self.ledger.was_refused(written) {
            self.find("rejected but present", at);
        }
        if let Some(before) = self.seen.get(&written).copied() {
            return self.find("duplicated", || format!("{} is also at offset {before}", at()));
        }

        self.seen.insert(written, offset);
        let last = self.last.insert(writer, number);
        if let Some(last) = last.filter(|last| *last > number) {
            self.find("reordered", || format!("{}, after record {last}", at()));
        }
    }

    /// Ends the check. Adds the missing records, and returns all findings.
    #[must_use]
    pub fn finish(mut self) -> Vec<Finding> {
        for (offset, written) in self.ledger.acknowledged_in(self.log) {
            let RecordId { writer, number } = written;
            match self.seen.get(&written).copied() {
                None => self.find("lost", || {
                    format!("record {number} of writer {writer}, acknowledged at offset {offset}")
                }),
                Some(found) if found != offset => self.find("displaced", || {
                    format!(
                        "record {number} of writer {writer}, acknowledged at offset {offset}, is at {found}"
                    )
                }),
                Some(_) => {}
            }
        }
        self.findings
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tidelog_client::NewRecord;
    use tidelog_wire::ids::{Generation, Partition, TimestampMs};
    use tidelog_wire::records::RecordHeader;

    use super::*;

    const LOG: LogId = LogId { generation: Generation(5), partition: Partition(0) };

    /// Two writers of this generation and one of another. Records 0 to 4 of the first two writers
    /// are acknowledged alternately, at offsets 0 to 9.
    fn ledger() -> Ledger {
        let mut ledger = Ledger::default();
        for generation in [5, 5, 4] {
            let writer = ledger.add_writer(Generation(generation));
            for _ in 0..6 {
                ledger.send(writer);
            }
        }

        for offset in 0..10 {
            ledger.acknowledged(RecordId { writer: offset % 2, number: offset / 2 }, LOG, Offset(offset));
        }
        ledger
    }

    fn good() -> Vec<(u64, u64)> {
        (0..10).map(|offset| (offset % 2, offset / 2)).collect()
    }

    fn read_back(offset: u64, sent: NewRecord) -> Record {
        let NewRecord { key, value, .. } = sent;
        Record { offset: Offset(offset), timestamp: TimestampMs(0), key, value, headers: Vec::new() }
    }

    fn findings(ledger: &Ledger, records: &[(u64, u64)]) -> Vec<&'static str> {
        findings_after(ledger, records, |_| {})
    }

    fn findings_after(
        ledger: &Ledger,
        records: &[(u64, u64)],
        alter: impl Fn(&mut Record),
    ) -> Vec<&'static str> {
        let mut checker = Checker::new(LOG, ledger);
        for (offset, (writer, number)) in (0..).zip(records) {
            let written = RecordId { writer: *writer, number: *number };
            let generation = ledger.generation_of(written).unwrap_or(LOG.generation);
            let mut record = read_back(offset, ledger.record(written, generation));
            alter(&mut record);
            checker.record(&record);
        }
        checker.finish().iter().map(|finding| finding.kind).collect()
    }

    #[test]
    fn exactly_the_acknowledged_records_are_valid() {
        assert!(findings(&ledger(), &good()).is_empty());
    }

    #[test]
    fn a_record_with_unknown_outcome_may_be_present_or_missing() {
        let records = [good(), vec![(0, 5)]].concat();
        assert!(findings(&ledger(), &records).is_empty());
    }

    #[test]
    fn a_loss_at_the_end_is_found() {
        assert_eq!(findings(&ledger(), &good()[..9]), ["lost"]);
    }

    #[test]
    fn a_loss_in_the_middle_is_found_and_displaces_the_rest() {
        let mut records = good();
        records.remove(4);
        assert_eq!(findings(&ledger(), &records), ["lost", "displaced"]);
    }

    #[test]
    fn a_duplicate_is_found() {
        let records = [good(), vec![(1, 4)]].concat();
        assert_eq!(findings(&ledger(), &records), ["duplicated"]);
    }

    #[test]
    fn a_reorder_is_found() {
        let mut ledger = ledger();
        let last = ledger.send(0);
        assert_eq!(last.number, 6);
        let records = [good(), vec![(0, 6), (0, 5)]].concat();
        assert_eq!(findings(&ledger, &records), ["reordered"]);
    }

    #[test]
    fn a_rejected_record_that_is_present_is_found() {
        let mut ledger = ledger();
        ledger.refused(RecordId { writer: 1, number: 5 });
        let records = [good(), vec![(1, 5)]].concat();
        assert_eq!(findings(&ledger, &records), ["rejected but present"]);
        assert!(findings(&ledger, &good()).is_empty());
    }

    /// Regression test. The check compared only the start of a value. So it accepted a record that
    /// had lost its end or its key, or had a changed byte, on all replicas. `bench failover` had
    /// the same bug: it compared only the first eight bytes.
    #[test]
    fn any_altered_part_of_a_record_is_found() {
        let edit = |record: &mut Record, change: fn(&mut Vec<u8>)| {
            let mut value = record.value.take().unwrap().to_vec();
            change(&mut value);
            record.value = Some(value.into());
        };
        let alterations: [&dyn Fn(&mut Record); 5] = [
            &|record| edit(record, |value| value.truncate(value.len() - 1)),
            &|record| edit(record, |value| value.push(b'.')),
            &|record| edit(record, |value| *value.last_mut().unwrap() ^= 1),
            &|record| record.key = Some("another".into()),
            &|record| record.headers.push(RecordHeader { key: "more".into(), value: None }),
        ];
        for alter in alterations {
            assert_eq!(findings_after(&ledger(), &good(), alter), ["altered"]);
        }
    }

    #[test]
    fn records_of_another_generation_and_unsent_ones_are_found() {
        let records = [good(), vec![(2, 0), (0, 99), (9, 0)]].concat();
        assert_eq!(findings(&ledger(), &records), ["wrong generation", "never sent"]);
    }

    #[test]
    fn noise_and_gaps_are_found() {
        let ledger = ledger();
        let mut checker = Checker::new(LogId { generation: Generation(9), ..LOG }, &ledger);
        checker.record(&read_back(0, NewRecord::value("noise")));
        checker.record(&read_back(2, NewRecord::value("noise")));
        let kinds: Vec<_> = checker.finish().iter().map(|finding| (finding.kind, finding.count)).collect();
        assert_eq!(kinds, [("never sent", 2), ("gap", 1)]);
    }

    proptest! {
        /// The checker finds every removed, repeated or swapped record.
        #[test]
        fn any_change_of_acknowledged_records_is_found(change in 0..3, at in 0_usize..10, other in 0_usize..10) {
            let mut records = good();
            match change {
                0 => drop(records.remove(at)),
                1 => records.insert(other, records[at]),
                _ => records.swap(at, other),
            }
            prop_assert_eq!(findings(&ledger(), &records).is_empty(), records == good());
        }
    }
}
