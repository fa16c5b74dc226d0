//! Compares what nodes tell workers with the committed entries.
//!
//! - Each record of a take has a committed lock with this holder and this count, and no other take has got that lock.
//! - A confirmed acknowledgement has taken effect, and one of the holder is not refused.
//!
//! The ledger takes no finished record again. So no delivery begins after a confirmed accept.

use tidelog_consensus::entry::queues::{Holder, RecordState};
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::protocol::AcknowledgeType;

use super::records::Log;
use super::{BOUNDS, COUNTS, NEVER_AGAIN, ONE_HOLDER, Others, Queues, SAME_BYTES};
use crate::clients::protocol::{Delivery, Handed};
use crate::coverage::Seen;
use crate::oracle::compaction::records;
use crate::oracle::{Result, Violation, holds};

impl Queues {
    /// A node responds on `connection` to a take of at most `records_max`, which it began at `began_ms`.
    ///
    /// # Errors
    /// The response disagrees with the committed entries, or exceeds a limit.
    pub(crate) fn delivered(
        &mut self,
        (group, connection): (&str, u64),
        (records_max, began_ms): (u32, i64),
        delivery: &Delivery,
        others: Others<'_>,
    ) -> Result<()> {
        let count = delivery.logs.iter().flat_map(Handed::offsets).count();
        let is_allowed = u32::try_from(count).is_ok_and(|count| count <= records_max);
        holds(BOUNDS, is_allowed, || format!("group {group}: {count} records for a take of {records_max}"))?;
        for handed in &delivery.logs {
            self.check_bytes(handed, others)?;
            for (offset, deliveries) in handed.offsets() {
                let place =
                    || format!("group {group}, log {}, offset {offset}, delivery {deliveries}", handed.log);
                let ledger = self.ledgers.get_mut(&handed.log).and_then(|all| all.get_mut(group));
                let history = ledger.and_then(|ledger| ledger.histories.get_mut(&offset));
                let confirmed_ms = history.as_ref().and_then(|history| history.confirmed_ms);
                holds(NEVER_AGAIN, confirmed_ms.is_none_or(|at| at >= began_ms), place)?;
                let number = usize::try_from(deliveries).ok().and_then(|count| count.checked_sub(1));
                let lock = history.zip(number).and_then(|(history, number)| history.locks.get_mut(number));
                let lock = lock.ok_or_else(|| Violation::of("a delivery is committed", place()))?;
                holds(COUNTS, lock.since_ms.replace(began_ms).is_none(), || format!("{} again", place()))?;
                let holder = match delivery.token {
                    Some(token) => Holder::Worker(token),
                    None => *self.holders.sessions.entry(connection).or_insert(lock.holder),
                };
                holds(ONE_HOLDER, lock.holder == holder, || {
                    format!("{}: {holder:?} gets {lock:?}", place())
                })?;
                holds(BOUNDS, !lock.is_suspect || count == 1, || {
                    format!("{}: a suspect is not alone", place())
                })?;
                self.seen.add(Seen::SuspectDelivered, u64::from(lock.is_suspect));
                self.seen.note(if deliveries == 1 { Seen::Delivered } else { Seen::Redelivered });
            }
        }
        Ok(())
    }

    fn check_bytes(&mut self, handed: &Handed, (transactions, compaction): Others<'_>) -> Result<()> {
        let id = handed.log;
        let log = Log { id, written: self.logs.entry(id).or_default(), transactions, compaction };
        let found: Vec<_> = handed.batches.iter().flat_map(records).collect();
        let expected: Vec<_> = handed.offsets().map(|(offset, _)| log.record(offset)).collect();
        holds(SAME_BYTES, found.iter().map(Some).eq(expected.iter().copied()), || {
            format!("log {id}, {:?}: {found:?}, expected {expected:?}", handed.acquired)
        })
    }

    /// A node confirms an acknowledgement that it began at `began_ms`.
    ///
    /// # Errors
    /// No committed entry has its effect.
    pub(crate) fn confirmed(
        &mut self,
        (group, log, holder): (&str, LogId, Holder),
        kinds: &[(Offset, AcknowledgeType)],
        (began_ms, now_ms): (i64, i64),
    ) -> Result<()> {
        let ledger = self.ledgers.entry(log).or_default().entry(group.to_owned()).or_default();
        for &(offset, kind) in kinds {
            let state = ledger.unfinished.get(&offset).map(|record| record.state);
            let is_holder = state == Some(RecordState::Locked(holder));
            let history = ledger.histories.entry(offset).or_default();
            let has_effect = match kind {
                AcknowledgeType::Accept => {
                    history.confirmed_ms.get_or_insert(now_ms);
                    state.is_none()
                }
                AcknowledgeType::Reject => matches!(state, None | Some(RecordState::Dead(_))),
                AcknowledgeType::Release { .. } | AcknowledgeType::Return => !is_holder,
                AcknowledgeType::Renew => {
                    if let Some(lock) = history.locks.last_mut().filter(|_| is_holder) {
                        lock.since_ms = lock.since_ms.map(|since_ms| since_ms.max(began_ms));
                        self.seen.note(Seen::LockRenewed);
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
    pub(crate) fn refused(
        &mut self,
        (group, log, holder): (&str, LogId, Holder),
        offset: Offset,
    ) -> Result<()> {
        self.seen.note(Seen::LockLost);
        let record = self.ledger(group, log).and_then(|ledger| ledger.unfinished.get(&offset));
        holds(ONE_HOLDER, record.is_none_or(|record| record.state != RecordState::Locked(holder)), || {
            format!("group {group}, log {log}, offset {offset}: {holder:?} is refused, but has the lock")
        })
    }
}
