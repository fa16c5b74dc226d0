//! Compares what nodes tell workers with the committed entries.
//!
//! - Each record of a take has a committed lock with this holder and this count, and no other take has got that lock.
//! - Batches shrink with the failures of their records, and a last attempt is alone. No new record comes with a failed one.
//! - A record from its dead letter equals the original, except for its delivery time.
//! - A confirmed acknowledgement has taken effect, and one of the holder is not refused.
//!
//! The ledger takes no finished record again. So no delivery begins after a confirmed accept.

use tidelog_messages::protocol::AcknowledgeType;
use tidelog_state::queues::{Holder, RecordState};
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::records::{DELIVER_AT, Record};

use super::locks::Lock;
use super::records::Log;
use super::{BOUNDS, COUNTS, NEVER_AGAIN, ONE_HOLDER, OtherOracles, Queues, SAME_BYTES, Take};
use crate::clients::protocol::{Delivery, LockedRecords};
use crate::coverage::CoverageEvent;
use crate::oracle::compaction::records;
use crate::oracle::{Result, Violation, holds};

pub(super) const FAILS_ALONE: &str = "a job fails alone";

impl Queues {
    /// A node responds to a take.
    ///
    /// # Errors
    /// The response disagrees with the committed entries, or exceeds a limit.
    pub(crate) fn delivered(
        &mut self,
        take: Take<'_>,
        delivery: &Delivery,
        others: OtherOracles<'_>,
    ) -> Result<()> {
        let Take { group, records_max, .. } = take;
        let count = delivery.logs.iter().flat_map(LockedRecords::offsets).count();
        let is_allowed = u32::try_from(count).is_ok_and(|count| count <= records_max);
        holds(BOUNDS, is_allowed, || format!("group {group}: {count} records for a take of {records_max}"))?;

        let mut taken = Vec::new();
        for handed in &delivery.logs {
            let mut locks = Vec::new();
            for (offset, deliveries) in handed.offsets() {
                locks.push(self.hands_out(take, handed.log, offset, deliveries, delivery.token)?);
                self.seen.note(if deliveries == 1 {
                    CoverageEvent::Delivered
                } else {
                    CoverageEvent::Redelivered
                });
            }
            self.check_bytes(handed, &locks, others)?;
            taken.extend(locks.iter().map(|lock| lock.record));
        }

        let Some(settings) = self.groups.get(group) else { return Ok(()) };
        taken.iter().try_for_each(|record| {
            let limits = [settings.batch_max(record.failures), record.batch_max.map(usize::from)];
            let jobs_max = record.batch_max.map(u32::from).filter(|_| record.is_suspect);
            let is_right = limits.into_iter().flatten().all(|max| count <= max)
                && (record.failures == 0 || taken.iter().all(|other| other.failures > 0))
                && jobs_max.is_none_or(|max| delivery.jobs_max.is_some_and(|told| told <= max));
            self.seen.add(CoverageEvent::SuspectDelivered, u64::from(record.is_suspect));
            self.seen
                .add(CoverageEvent::LastAttempt, u64::from(record.failures + 1 >= settings.failures_max));
            holds(FAILS_ALONE, is_right, || {
                format!(
                    "group {group}: {record:?} is among {taken:?}, for {:?} jobs at once",
                    delivery.jobs_max
                )
            })
        })
    }

    /// Finds the committed lock of a record in a response, which no other response may have had.
    fn hands_out(
        &mut self,
        Take { group, connection, began_ms, .. }: Take<'_>,
        log: LogId,
        offset: Offset,
        deliveries: u32,
        token: Option<u64>,
    ) -> Result<Lock> {
        let place = || format!("group {group}, log {log}, offset {offset}, delivery {deliveries}");
        let ledger = self.ledgers.get_mut(&log).and_then(|all| all.get_mut(group));
        let history = ledger.and_then(|ledger| ledger.histories.get_mut(&offset));
        let confirmed_ms = history.as_ref().and_then(|history| history.confirmed_ms);
        holds(NEVER_AGAIN, confirmed_ms.is_none_or(|at| at >= began_ms), place)?;

        // After a retry, the deliveries count from 1 again.
        let known = self.holders.of(token, connection);
        let locks = history.into_iter().flat_map(|history| &mut history.locks);
        let lock = locks
            .filter(|lock| lock.record.deliveries == deliveries)
            .max_by_key(|lock| (Some(lock.holder) == known, lock.since_ms.is_none()));
        let lock = lock.ok_or_else(|| Violation::of("a delivery is committed", place()))?;
        holds(COUNTS, lock.since_ms.replace(began_ms).is_none(), || format!("{} again", place()))?;

        let holder = known.unwrap_or_else(|| *self.holders.sessions.entry(connection).or_insert(lock.holder));
        holds(ONE_HOLDER, lock.holder == holder, || format!("{}: {holder:?} gets {lock:?}", place()))?;
        Ok(*lock)
    }

    fn check_bytes(
        &mut self,
        handed: &LockedRecords,
        locks: &[Lock],
        OtherOracles { transactions, compaction }: OtherOracles<'_>,
    ) -> Result<()> {
        let id = handed.log;
        let log = Log { id, written: self.logs.entry(id).or_default(), transactions, compaction };
        let found: Vec<_> = handed.batches.iter().flat_map(records).collect();
        let expected: Vec<_> = handed.offsets().filter_map(|(offset, _)| log.record(offset)).collect();
        let is_same = |((found, expected), lock): ((&Record, &&Record), &Lock)| {
            let may_be_copy = lock.record.copy.is_some() && log.may_lack(expected.offset);
            self.seen.add(CoverageEvent::CopyDelivered, u64::from(may_be_copy));
            found == *expected || may_be_copy && *found == without_delivery_time(expected)
        };
        let is_right = [found.len(), expected.len()] == [locks.len(); 2]
            && found.iter().zip(&expected).zip(locks).all(is_same);

        holds(SAME_BYTES, is_right, || {
            format!("log {id}, {:?}: {found:?}, expected {expected:?}", handed.acquired)
        })
    }

    /// A node confirms an acknowledgement that it began at `began_ms`.
    ///
    /// # Errors
    /// No committed entry has its effect.
    pub(crate) fn confirmed(
        &mut self,
        group: &str,
        log: LogId,
        holder: Holder,
        kinds: &[(Offset, AcknowledgeType)],
        began_ms: i64,
        now_ms: i64,
    ) -> Result<()> {
        let ledger = self.ledgers.entry(log).or_default().entry(group.to_owned()).or_default();
        for &(offset, kind) in kinds {
            let state = ledger.unfinished.get(&offset).map(|record| record.state);
            let history = ledger.histories.entry(offset).or_default();
            // The same request may have locked the record again.
            let is_delivered = history.locks.last().is_some_and(|lock| lock.since_ms.is_some());
            let is_holder = state == Some(RecordState::Locked(holder)) && is_delivered;
            let has_effect = match kind {
                AcknowledgeType::Accept => {
                    history.confirmed_ms.get_or_insert(now_ms);
                    state.is_none() && !ledger.dead_letters.contains_key(&offset)
                }
                AcknowledgeType::Reject => {
                    matches!(state, None | Some(RecordState::Dead(_))) || history.was_settled && !is_holder
                }
                AcknowledgeType::Release { .. } | AcknowledgeType::Return => !is_holder,
                AcknowledgeType::Renew => {
                    if let Some(lock) = history.locks.last_mut().filter(|_| is_holder) {
                        lock.since_ms = lock.since_ms.map(|since_ms| since_ms.max(began_ms));
                        self.seen.note(CoverageEvent::LockRenewed);
                    }
                    true
                }
            };

            holds("a confirmed acknowledgement is committed", has_effect, || {
                format!("group {group}, log {log}, offset {offset}: {state:?} after {kind:?} of {holder:?}")
            })?;
        }
        Ok(())
    }

    /// A node says that `holder` has lost the lock of a record.
    ///
    /// # Errors
    /// It still has it.
    pub(crate) fn refused(&mut self, group: &str, log: LogId, holder: Holder, offset: Offset) -> Result<()> {
        self.seen.note(CoverageEvent::LockLost);
        let record = self.ledger(group, log).and_then(|ledger| ledger.unfinished.get(&offset));
        holds(ONE_HOLDER, record.is_none_or(|record| record.state != RecordState::Locked(holder)), || {
            format!("group {group}, log {log}, offset {offset}: {holder:?} is refused, but has the lock")
        })
    }
}

fn without_delivery_time(record: &Record) -> Record {
    let mut record = record.clone();
    record.headers.retain(|header| header.key != DELIVER_AT.as_bytes());
    record
}
