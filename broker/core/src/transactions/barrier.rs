//! A backup copies the raft groups one by one, so it could catch a transaction as committed in one raft group
//! and as open in another. The *barrier* prevents that: each transaction is committed in all copies or in
//! none.
//!
//! 1. Every transaction coordinator (a raft group that decides transactions) gets a *hold*: it stops deciding
//!    commits. It waits until the participants (the raft groups with the records and offsets) have finished
//!    the commits that it has already decided.
//! 2. The leader of every raft group copies its state in memory, twice. The first copy gives the positions of
//!    readers, and the second copy gives the ends of the logs. So no position in the backup is beyond the end
//!    of its log.
//! 3. Every coordinator ends its hold, and decides commits again.
//!
//! So each commit is either finished everywhere before the first copy, or decided after the last copy.
//! Appends and aborts continue meanwhile. That is safe, because a restore aborts each transaction that is
//! open in a copy.
//!
//! A hold is replicated, so it survives a failover. A timer ends the hold if the backup tool does not.
//!
//! Not here: the order of the steps (`tidelog_operations::backup`), and saving the copies (`tidelog_node::maintenance`).

use futures_util::future::try_join_all;
use tidelog_consensus::core::ProposeError;
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::BarrierStep;
use tidelog_state::outcome::Outcome;
use tidelog_state::transactions::{Phase, TransactionCommand};
use tidelog_wire::ids::{GroupId, RaftIndex, Term};
use tidelog_wire::records::TransactionEnd;

use super::Transactions;
use super::coordinator::TransactionCoordinator;
use crate::effects::Deadline;
use crate::error::{BrokerError, not_ready};
use crate::place::read_barrier;

impl Transactions<'_> {
    /// Takes a step of the barrier of the backup `token`, in a data group that this node leads. For [`BarrierStep::Note`],
    /// returns the last entry in the copy.
    pub async fn backup_barrier(
        self,
        token: u64,
        group: GroupId,
        step: BarrierStep,
    ) -> Result<Option<(Term, RaftIndex)>, BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        let handle = self.context.open()?;
        let deadline = self.context.deadline();
        handle.archive_url().ok_or_else(BrokerError::no_archive)?;
        self.context.check_leads(handle, group)?;

        let not_ready = || not_ready!("the state of raft group {group}");
        let coordinator = self.shared.coordinator.get().ok_or_else(not_ready)?;
        match step {
            BarrierStep::Probe => read_barrier(handle, group, self.context.limits().request).await?,
            BarrierStep::Hold => {
                coordinator.change_hold(group, TransactionCommand::Hold { token }, deadline).await?;
                coordinator.settle_commits(group, deadline).await?;
            }
            BarrierStep::Note => {
                // A `Finish` may have been applied by an earlier leader.
                read_barrier(handle, group, self.context.limits().request).await?;
                let at = handle.note_for_backup(token, group).await.ok_or_else(not_ready)?;
                return Ok(Some((at.term, at.index)));
            }
            BarrierStep::Release => {
                coordinator.change_hold(group, TransactionCommand::Release { token }, deadline).await?;
            }
        }
        Ok(None)
    }
}

impl TransactionCoordinator {
    async fn change_hold(
        &self,
        group: GroupId,
        command: TransactionCommand,
        deadline: Deadline,
    ) -> Result<(), BrokerError> {
        match self.propose(group, command, deadline).await? {
            Outcome::TransactionsChanged => Ok(()),
            outcome => Err(BrokerError::of_refusal(&outcome)),
        }
    }

    /// Completes once all participants have finished the commits that this node has applied in `group`.
    async fn settle_commits(&self, group: GroupId, deadline: Deadline) -> Result<(), BrokerError> {
        let ids = self.read(group, |state| {
            let committing = state.coordinator.busy().filter_map(|known| match &known.phase {
                Phase::Ending { transaction, decision, .. } if decision.end == TransactionEnd::Committed => {
                    Some(transaction.id.clone())
                }
                Phase::Idle | Phase::Open { .. } | Phase::Ending { .. } => None,
            });
            committing.collect::<Vec<_>>()
        });
        let ids = ids.ok_or(ProposeError::NoLeader { group })?;
        try_join_all(ids.iter().map(|id| self.settle(group, id, deadline))).await.map(drop)
    }
}
