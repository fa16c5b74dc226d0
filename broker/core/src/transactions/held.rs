//! The oldest open transaction of a log holds back all readers of committed records, so operators need to
//! find it. This module lists the open transactions of each log, and aborts copied transactions.
//!
//! The log knows where a transaction begins, and its raft group knows the transactional id. A transaction
//! without an id is a *copied* transaction: a restore or a mirror has brought its records, and no producer
//! here can end it. Apply changes the log and the state of the raft group one after the other, so a new
//! transaction may look copied for a moment. That is harmless: apply refuses to end such a transaction as a
//! copied transaction.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::{EventKind, OpenRecords, OpenSelection, Owner, TRANSACTIONS_PER_ANSWER_MAX};
use tidelog_node::runtime::NodeHandle;
use tidelog_state::command::Command;
use tidelog_state::machine::Catalogue;
use tidelog_state::outcome::{Outcome, Refusal};
use tidelog_state::transactions::{TransactionCommand, TransactionRefusal};
use tidelog_wire::ids::{GroupId, LogId, Offset, ProducerEpoch, ProducerId, TimestampMs};
use tidelog_wire::records::TransactionEnd;

use super::Transactions;
use crate::error::{BrokerError, not_ready};
use crate::place::{self, log_barrier, read_barrier};

/// When this node first saw a copied transaction hold a log back. No replicated state has the time of its copy.
pub(super) type FirstSeenTimes = Mutex<BTreeMap<(LogId, Offset), TimestampMs>>;

impl Transactions<'_> {
    /// The oldest open transaction of each log that this node leads, the oldest first. Reads only memory.
    pub(crate) fn held(self) -> Result<Vec<OpenRecords>, BrokerError> {
        self.context.check_cluster(Operation::Describe)?;
        let node = self.context.open()?;
        let catalogue = node.catalogue();
        let statuses = node.group_status();
        let led: BTreeSet<GroupId> = statuses.iter().filter(|one| one.serves).map(|one| one.group).collect();
        let oldest = |log| {
            let group =
                place::current_group(node, &catalogue, log).ok().filter(|group| led.contains(group))?;
            self.open_records(node, group, log, 1).pop()
        };
        let mut held: Vec<OpenRecords> =
            node.readers().logs_in_transactions().into_iter().filter_map(oldest).collect();
        let copied = held.iter().filter(|open| open.owner == Owner::Copied);

        *self.shared.copied_since.lock() = copied.map(|open| ((open.log, open.first), open.since)).collect();
        held.sort_by_key(|open| open.since);
        Ok(held)
    }

    /// A page of the open transactions in the logs of `group` that the client may see.
    pub(super) async fn open_in(
        self,
        group: GroupId,
        selection: OpenSelection,
        after: Option<(LogId, Offset)>,
    ) -> Result<Vec<OpenRecords>, BrokerError> {
        self.context.check_lists()?;
        let node = self.context.open()?;
        let has_logs =
            |known: &Catalogue| known.channels().any(|one| one.is_live() && one.groups.contains(&group));

        // A raft group without logs may have no leader for good.
        if !has_logs(&node.catalogue())
            && self.context.catch_up_catalogue().await
            && !has_logs(&node.catalogue())
        {
            return Ok(Vec::new());
        }

        self.context.check_leads(node, group)?;
        read_barrier(node, group, self.context.limits().request).await?;
        let catalogue = node.catalogue();
        let (count, generation) = match selection {
            OpenSelection::OldestOf(generation) => (1, Some(generation)),
            OpenSelection::Copied => (usize::MAX, None),
        };
        let logs = node.readers().logs_in_transactions().into_iter().filter(|log| {
            generation.is_none_or(|wanted| wanted == log.generation)
                && after.is_none_or(|(last, _)| last < *log || last == *log && generation.is_none())
                && place::group_of(&catalogue, *log) == Ok(group)
                && self.may_see(&catalogue, *log)
        });

        let open = logs.flat_map(|log| self.open_records(node, group, log, count));
        let wanted = open.filter(|open| {
            Some((open.log, open.first)) > after && (generation.is_some() || open.owner == Owner::Copied)
        });
        let page = wanted.take(TRANSACTIONS_PER_ANSWER_MAX).collect();

        // The client could not ask a child that the catalogue lacks.
        let splits = node.readers().splits(group).unwrap_or_default();
        if splits.all().iter().any(|split| catalogue.group(split.plan.child).is_none()) {
            return Err(not_ready!("the split of raft group {group}"));
        }
        Ok(page)
    }

    /// Aborts the copied transaction of `producer` in `log`. Needs `alter` on the cluster, as its copy did.
    pub(super) async fn abort_copied(self, log: LogId, producer: ProducerId) -> Result<(), BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        let node = self.context.open()?;
        let within = self.context.limits().request;
        let group = self.context.led_group(node, log)?;
        place::check_not_mirrored(&node.catalogue(), log.generation)?;
        log_barrier(node, group, log, within).await?;

        let (reader, _) = self.context.reader(log, false).await?;
        let of = node.catalogue().affected([log]);
        if !reader.transactions(|known| known.open().contains_key(&producer)) {
            let text = format!(
                "asked to abort a copied transaction of producer {producer} in {of}, but none was open"
            );
            return self.context.record_repetition(EventKind::Trim, text).await;
        }

        let end = TransactionEnd::Aborted;
        let time = node.stamp(group)?;
        let command = TransactionCommand::EndCopied { log, producer, end, time };
        match node.submit(group, Command::Transactions(command), within).await? {
            Outcome::TransactionsChanged => {}
            Outcome::Refused(Refusal::Transaction { reason: TransactionRefusal::NotCopied }) => {
                return Err(BrokerError::HasCoordinator { log, producer });
            }
            outcome => return Err(BrokerError::of_refusal(&outcome)),
        }

        let text = format!("aborted the copied transaction of producer {producer} in {of}");
        self.context.record_event(EventKind::Trim, text).await
    }

    /// The oldest `count` open transactions of a log, by first offset.
    fn open_records(self, node: &NodeHandle, group: GroupId, log: LogId, count: usize) -> Vec<OpenRecords> {
        let Some((reader, state)) = node.reader(log).zip(node.readers().transactions(group)) else {
            return Vec::new();
        };
        let mut open: Vec<_> =
            reader.transactions(|known| known.open().iter().map(|(id, open)| (*id, *open)).collect());
        open.sort_by_key(|(_, open)| open.first);

        let last_stable_offset = reader.stable_end();
        let high_watermark = reader.end();
        let described = open.into_iter().take(count).filter_map(|(id, open)| {
            let transaction = state.read(|state| {
                let part = state.participant.parts().get(&id).filter(|part| part.logs.contains_key(&log));
                part.map(|part| part.transaction.clone())
            });

            // It may have moved or ended meanwhile.
            place::check_stays(node, group, log).ok()?;
            reader.transactions(|known| known.open().get(&id) == Some(&open)).then_some(())?;

            let (owner, since) = if let Some(transaction) = transaction {
                let is_shown = transaction.coordinator != GroupId::META
                    && self.context.may(Operation::Describe, ResourceKind::Transaction, &transaction.id);
                let id = is_shown.then_some(transaction.id);
                (Owner::Producer { id, timeout_ms: transaction.timeout_ms }, transaction.opened)
            } else {
                let seen = self.shared.copied_since.lock().get(&(log, open.first)).copied();
                (Owner::Copied, seen.unwrap_or_else(|| self.context.time()))
            };

            let first = open.first;
            let producer = ProducerEpoch { id, epoch: open.epoch };
            Some(OpenRecords { log, first, last_stable_offset, high_watermark, producer, owner, since })
        });
        described.collect()
    }
}
