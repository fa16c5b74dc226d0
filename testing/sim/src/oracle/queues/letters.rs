//! **One dead letter for each record that is given up**: only a dead record gets one, and a channel never gets a second.
//!
//! The ledger checks that a record has its letter before it is finished. If the dead-letter channel is created again, the
//! new one may get a letter that the deleted one had. If an operator settles a record that waits for its letter, the
//! current batch may be written again.
//!
//! **Letters need the rights of their principal.** A node reads the current rights after the record has died. So a record
//! that dies without them gets no letter until they are given back, however late a batch is committed.

use std::collections::BTreeSet;

use bytes::Bytes;
use tidelog_messages::access::Acl;
use tidelog_messages::protocol::FailureReport;
use tidelog_state::queues::Letter;
use tidelog_wire::ids::{Generation, LogId, Offset, Partition};
use tidelog_wire::records::Record;

use super::records::{Log, header};
use super::{LETTERS, OtherOracles, Queues};
use crate::coverage::CoverageEvent;
use crate::oracle::compaction::records;
use crate::oracle::{Result, Violation, holds};
use crate::settings::{DEAD_LETTERS, Letters};

pub(super) const RIGHTS: &str = "a dead letter needs the rights of its principal";

/// A record was given up. After a retry that may happen again.
#[derive(Debug)]
pub(super) struct Death {
    pub(super) deliveries: u32,
    /// What its worker has reported.
    pub(super) report: Option<FailureReport>,
    /// [`Rights::denial`] at that moment.
    pub(super) denial: Option<u64>,
    /// The channels that have a letter for it.
    pub(super) channels: BTreeSet<Generation>,
    /// So often a channel may get its letter again.
    pub(super) repetitions: u32,
}

/// The committed rights of the principal for whom a group writes its letters.
#[derive(Debug, Default)]
pub(super) struct Rights {
    pub(super) missing: Vec<Acl>,
    /// How often it has got its last missing right.
    grants: u64,
}

impl Rights {
    /// The number of the current period without all rights. `None` if it has them.
    pub(super) fn denial(&self) -> Option<u64> {
        (!self.missing.is_empty()).then_some(self.grants)
    }
}

impl Queues {
    /// A rule is committed, or its withdrawal.
    pub(crate) fn changed_right(&mut self, rule: &Acl, is_allowed: bool) {
        for group in self.groups.values().filter(|group| group.rights().contains(rule)) {
            let rights = self.rights.entry(group.name.clone()).or_default();
            rights.missing.retain(|missing| missing != rule);
            rights.missing.extend((!is_allowed).then(|| rule.clone()));
            rights.grants += u64::from(rights.missing.is_empty());
        }
    }

    /// A right that the letters of a group lack.
    pub(crate) fn missing_right(&self, group: &str) -> Option<Acl> {
        self.rights.get(group)?.missing.first().cloned()
    }

    /// Whether the nodes write this log themselves.
    pub(crate) fn has_letters(&self, log: LogId) -> bool {
        self.channels.get(&log.generation).is_some_and(|(name, _)| name == DEAD_LETTERS)
    }

    /// A log of the dead-letter channel has appended a batch at `base`.
    ///
    /// # Errors
    /// A letter is not the first one for a dead record, describes it wrongly, or lacks a right.
    pub(crate) fn lettered(
        &mut self,
        (target, base): Letter,
        batch: &Bytes,
        others: OtherOracles<'_>,
    ) -> Result<()> {
        let letters = records(batch);
        for letter in &letters {
            let noted = self.note_letter((target, base.plus(letter.offset.get())), letter, others);
            noted
                .unwrap_or(Err((LETTERS, "it names no record of a queue")))
                .map_err(|(property, problem)| Violation::of(property, format!("{problem}: {letter:?}")))?;
            self.seen.note(CoverageEvent::LetterWritten);
            self.seen.add(CoverageEvent::ReportWritten, u64::from(report(letter).is_some()));
        }
        holds(LETTERS, !letters.is_empty(), || "a batch of letters has no readable record".to_owned())
    }

    /// Fails with the violated property and the problem.
    fn note_letter(
        &mut self,
        place: Letter,
        letter: &Record,
        OtherOracles { transactions, compaction }: OtherOracles<'_>,
    ) -> Option<Result<(), (&'static str, &'static str)>> {
        let text = |key| notice(letter, key);
        let source = (text("topic")?.to_owned(), text("topic.id")?.to_owned());
        let (generation, _) = self.channels.iter().find(|(_, channel)| **channel == source)?;
        let id = LogId { generation: *generation, partition: Partition(text("partition")?.parse().ok()?) };
        let group = self.groups.get(text("group")?)?;
        let offset = Offset(text("offset")?.parse().ok()?);
        let log = Log { id, written: self.logs.get(&id)?, transactions, compaction };
        let ledger = self.ledgers.get_mut(&id)?.get_mut(&group.name)?;
        let history = ledger.histories.get_mut(&offset)?;
        let record = log.record(offset)?;
        let is_whole = text("timestamp").is_some();
        let has_content = if is_whole {
            group.letters == Letters::Copies && (&letter.key, &letter.value) == (&record.key, &record.value)
        } else {
            let may_be_bare =
                group.letters == Letters::Notices || group.letters == Letters::Copies && log.may_lack(offset);
            may_be_bare && letter.key.is_none() && letter.value.is_none()
        };

        history.letters.insert(place, is_whole);
        let described = (text("delivery.count")?.parse().ok()?, report(letter));
        let target = place.0.generation;
        let denial = self.rights.get(&group.name).and_then(Rights::denial);
        let deaths = history.deaths.iter_mut().rev();
        let mut deaths: Vec<_> =
            deaths.filter(|death| (death.deliveries, death.report.clone()) == described).collect();
        if !has_content || deaths.is_empty() {
            return Some(Err((LETTERS, "the record was never dead with this content, count and report")));
        }

        deaths.retain(|death| denial.is_none() || death.denial != denial);
        if deaths.is_empty() {
            return Some(Err((RIGHTS, "its principal has lacked a right since the record died")));
        }

        let open =
            deaths.into_iter().find(|death| !death.channels.contains(&target) || death.repetitions > 0);
        let Some(death) = open else {
            return Some(Err((LETTERS, "the record has a letter in this channel")));
        };
        death.repetitions -= u32::from(!death.channels.insert(target));
        Some(Ok(()))
    }
}

fn notice<'a>(letter: &'a Record, key: &str) -> Option<&'a str> {
    header(letter, &format!("__dlq.errors.{key}"))
}

/// The report of a worker in a letter. Each report of the simulation has a message.
fn report(letter: &Record) -> Option<FailureReport> {
    Some(FailureReport {
        message: notice(letter, "message")?.split_once(": ")?.1.to_owned(),
        exit_code: notice(letter, "exit.code").and_then(|code| code.parse().ok()),
        output: notice(letter, "output").unwrap_or_default().to_owned(),
    })
}
