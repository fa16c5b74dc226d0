//! Tells the checkers of transactions about committed entries, committed reads, and the state of replicas.

#![expect(clippy::wildcard_enum_match_arm, reason = "only some entries concern transactions")]

use std::collections::BTreeMap;

use tidelog_broker::FetchedBatches;
use tidelog_state::command::Command;
use tidelog_state::groups::ConsumerCommand;
use tidelog_state::logs::LogCommand;
use tidelog_state::outcome::{Outcome, Refusal};
use tidelog_state::transactions::{Transaction, TransactionCommand, TransactionRefusal};
use tidelog_wire::batch::BatchHeader;
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset};
use tidelog_wire::records::TransactionEnd;
use xxhash_rust::xxh3::xxh3_64;

use super::requests::content;
use crate::coverage::CoverageEvent;
use crate::oracle::transactions::logs::{ServedContent, StoredBatch};
use crate::oracle::transactions::{Key, Transactions};
use crate::oracle::{Result, Violation, history, offset_density};
use crate::settings::TRANSACTION_MS_MAX;
use crate::world::World;

/// Time in which the last late request has arrived, and timers have acted on its transaction after the timeout.
const SLACK_MICROS: u64 = 7_000_000;

impl World {
    /// The first replica has applied an entry of `group`.
    pub(super) fn record_transactions(
        &mut self,
        group: GroupId,
        command: &Command,
        outcome: &Outcome,
    ) -> Result<()> {
        match (command, outcome) {
            (Command::Transactions(command), _) => {
                self.trace
                    .explain(self.schedule.now(), || format!("group {group}: {command:?}: {outcome:?}"));
                self.record_step(group, command, outcome)
            }
            (
                Command::AppendInTransaction { log, permit, batch, .. },
                Outcome::Appended { base_offset: first, last_offset: last, duplicate: false, .. },
            ) => {
                let of = &permit.transaction;
                let first = *first;
                let last = *last;
                let content = content(batch);
                let batch = StoredBatch { first, last, content, transaction: (of.coordinator, of.number) };
                self.trace.explain(self.schedule.now(), || format!("log {log}: {batch:?} of {}", of.id));
                self.oracles.transactions.logs.appended(*log, of.producer, batch);
                self.record_write(group, Some(*log), of, content)
            }
            (
                Command::Consumers { command: ConsumerCommand::Stage { permit, set, .. }, .. },
                Outcome::ConsumersChanged,
            ) => set.iter().try_for_each(|(_, offset)| {
                self.trace.explain(self.schedule.now(), || format!("{offset:?} of {permit:?}"));
                self.record_write(group, None, &permit.transaction, xxh3_64(offset.metadata.as_bytes()))
            }),
            (_, Outcome::Refused(Refusal::Transaction { reason: TransactionRefusal::Finished })) => {
                self.coverage.note(CoverageEvent::WriteOvertaken);
                Ok(())
            }
            (Command::Log { command: LogCommand::EvictProducers { .. }, .. }, Outcome::ProducersExpired) => {
                self.coverage.note(CoverageEvent::ProducersEvicted);
                Ok(())
            }
            (Command::CloseLogs { generations }, _) => {
                self.oracles.transactions.ledger.closed(group, generations);
                self.oracles.transactions.logs.closed(generations);
                Ok(())
            }
            (
                Command::Log { log, command: LogCommand::SetLogStart { .. } },
                Outcome::LogStartSet { start },
            ) => self.check_stable(*log, *start, "retention"),
            (Command::Log { log, .. }, Outcome::CompactionGoalSet(goal)) => {
                self.check_stable(*log, goal.keys, "compaction")
            }
            (_, _) => Ok(()),
        }
    }

    /// Only a trim may remove records of an open transaction.
    fn check_stable(&self, log: LogId, to: Offset, remover: &str) -> Result<()> {
        match self.oracles.transactions.logs.oldest(log) {
            Some(oldest) if oldest < to && !self.oracles.log_start.is_asked(log, to) => {
                let seen = format!("log {log}: {remover} up to {to}, but a transaction is open at {oldest}");
                Err(Violation::of("maintenance stops at the last stable offset", seen))
            }
            _ => Ok(()),
        }
    }

    fn record_write(
        &mut self,
        group: GroupId,
        log: Option<LogId>,
        of: &Transaction,
        content: u64,
    ) -> Result<()> {
        let Transactions { attempts, ledger, .. } = &mut self.oracles.transactions;
        let key = (of.coordinator, of.number);
        ledger.stored(group, of, log)?;
        attempts.stored(key, content, log.is_some())?;
        if ledger.outcome(key) == Some(TransactionEnd::Committed) { attempts.committed(key) } else { Ok(()) }
    }

    fn record_step(&mut self, group: GroupId, command: &TransactionCommand, outcome: &Outcome) -> Result<()> {
        let Transactions { attempts, ledger, .. } = &mut self.oracles.transactions;
        let (id, end, seen) = match command {
            TransactionCommand::Finish(decision) if *outcome == Outcome::TransactionsChanged => {
                ledger.carries_out(group, decision)?;
                self.record_finish((decision.coordinator, decision.number), group, decision.end);
                return Ok(());
            }
            // A new group has the oldest rules at first. The coordinator repeats the decision, or else the transaction hangs.
            TransactionCommand::Finish(_)
                if matches!(outcome, Outcome::Refused(Refusal::ApplyVersionTooLow { .. })) =>
            {
                return Ok(());
            }
            TransactionCommand::Finish(decision) => {
                let seen = format!("group {group}, {decision:?}: {outcome:?}");
                return Err(Violation::of("a participant never refuses a decision", seen));
            }
            TransactionCommand::End { id, end: end @ TransactionEnd::Committed, .. } => {
                (id, *end, CoverageEvent::TransactionCommitted)
            }
            TransactionCommand::Abort { id, .. } => {
                (id, TransactionEnd::Aborted, CoverageEvent::TransactionTimedOut)
            }
            TransactionCommand::Init { id, .. } => {
                (id, TransactionEnd::Aborted, CoverageEvent::TransactionFenced)
            }
            TransactionCommand::End { id, .. }
            | TransactionCommand::Join { id, .. }
            | TransactionCommand::Done { id, .. } => {
                (id, TransactionEnd::Aborted, CoverageEvent::TransactionAborted)
            }
            _ => return Ok(()),
        };

        let Outcome::Transactional { open, producer: run } = outcome else { return Ok(()) };
        if let TransactionCommand::Init { named, .. } = command {
            attempts.initializes(id, *named)?;
        }

        attempts.continues(id, *run);
        let Some(key) = ledger.changed(id, open.map(|number| (group, number)), end) else { return Ok(()) };
        if let TransactionCommand::End { producer, end: TransactionEnd::Committed, .. } = command {
            attempts.may_commit(id, *producer)?;
            attempts.committed(key)?;
        }

        self.coverage.note(seen);
        self.record_finish(key, group, end);
        Ok(())
    }

    /// Each open log of the group's part gets a control batch.
    fn record_finish(&mut self, key: Key, group: GroupId, end: TransactionEnd) {
        let oracles = &mut self.oracles;
        let Some(part) = oracles.transactions.ledger.finish(key, group) else { return };
        self.coverage.add(CoverageEvent::FinishedElsewhere, u64::from(key.0 != group));
        for log in part.logs {
            let at = oracles.continuation.end(log);
            let batches = oracles.transactions.logs.ends(log, at, key, part.producer, end);
            if end == TransactionEnd::Aborted {
                oracles.compaction.aborted(log, &batches);
            }
            oracles.continuation.appended(log, at.plus(1));
            oracles.log_start.ended_transaction(log, at);
        }
    }

    /// `node` has answered a committed read from offset `from`.
    pub(super) fn record_committed_read(
        &mut self,
        node: NodeId,
        log: LogId,
        from: Offset,
        fetched: &FetchedBatches,
    ) -> Result<()> {
        let mut served = BTreeMap::new();
        let mut next = None;
        let may_lack = self.oracles.compaction.may_lack(log);
        for batch in &fetched.batches {
            let is_control = BatchHeader::parse(batch).is_ok_and(|header| header.is_control());
            for mut read in history::parse(node, log, batch)? {
                let stored = self.oracles.transactions.logs.batch_at(log, read.last);
                if let Some(stored) = stored.filter(|stored| is_control && stored.last == read.last) {
                    read.first = stored.first;
                    served.insert(read.last, ServedContent::Replacement);
                    self.coverage.note(CoverageEvent::AbortedHidden);
                } else {
                    self.oracles.read(node, log, read.first, std::slice::from_ref(batch))?;
                    // Compaction may leave a batch without records.
                    let has_records = BatchHeader::parse(batch).is_ok_and(|header| header.record_count > 0);
                    served.extend(
                        stored.filter(|_| has_records).map(|stored| (stored.last, ServedContent::Records)),
                    );
                }

                offset_density::follows(node, log, from, next, may_lack, &read)?;
                next = Some(read.last.plus(1));
            }
        }

        let Transactions { ledger, logs, .. } = &self.oracles.transactions;
        let end = fetched.next_offset.max(next.unwrap_or(from));
        logs.read_committed(node, log, from..end, may_lack, &served, ledger)?;

        let is_searched = served.keys().any(|last| *last >= may_lack && logs.needs_search(log, *last));
        self.coverage.add(CoverageEvent::OutcomeSearched, u64::from(is_searched));
        // A trim may pass an open transaction.
        let stable = fetched.last_stable_offset;
        let start = fetched.log_start;
        let most = logs.oldest(log).map_or(fetched.high_watermark, |oldest| oldest.max(start));
        let is_finishing = fetched.high_watermark > self.oracles.continuation.end(log);

        if next.is_some_and(|next| next > stable) || stable > most && !is_finishing {
            let seen =
                format!("log {log} on node {node}: read to {next:?}, stable to {stable}, at most {most}");
            return Err(Violation::of("a committed read ends at the last stable offset", seen));
        }
        Ok(())
    }

    /// Checks the open transactions of the logs on `node`.
    pub(crate) fn record_open_transactions(&self, node: NodeId) -> Result<()> {
        let (Some(handle), logs) = (self.handle(node), &self.oracles.transactions.logs) else {
            return Ok(());
        };
        for reader in logs.ids().into_iter().filter_map(|log| handle.reader(log)) {
            let log = reader.log();
            let open = reader.transactions(|known| known.open().clone());
            // A disk may have interrupted a `Finish` that no replica has applied yet.
            if reader.end() > self.oracles.continuation.end(log) {
                continue;
            }

            logs.replica(node, log, reader.start()..reader.end(), &open, reader.stable_end())?;
            let Some(producers) = handle.readers().producers(log) else { continue };
            if let Some(id) = open.keys().find(|id| producers.last_batches().all(|(known, ..)| known != **id))
            {
                let seen = format!("log {log} on node {node} has forgotten producer {id}");
                return Err(Violation::of("a log remembers a producer with an open transaction", seen));
            }
        }
        Ok(())
    }

    /// At the end of a run: describes a transaction that a replica has not finished. `is_whole`: all groups have their
    /// replicas.
    ///
    /// # Errors
    /// Its timeout has passed long ago.
    pub(crate) fn unfinished_transaction(&mut self, is_whole: bool) -> Result<Option<String>> {
        let now = self.schedule.now();
        if is_whole && self.oracles.transactions.attempts.working.is_empty() {
            self.transactions_left.get_or_insert(now);
        }

        let unfinished = self.node_ids().into_iter().find_map(|node| {
            let handle = self.handle(node)?;
            handle.groups().into_iter().find_map(|group| {
                handle.readers().transactions(group)?.read(|state| {
                    let busy = state.coordinator.busy().next();
                    let part = state.participant.parts().values().next();
                    (busy.is_some() || part.is_some())
                        .then(|| format!("node {node}, group {group} still has {busy:?} and {part:?}"))
                })
            })
        });

        let limit = self.transactions_left.map(|left| left.after(TRANSACTION_MS_MAX * 1_000 + SLACK_MICROS));
        match unfinished {
            Some(seen) if is_whole && limit.is_some_and(|limit| now > limit) => {
                Err(Violation::of("no transaction hangs", seen))
            }
            unfinished => Ok(unfinished),
        }
    }
}
