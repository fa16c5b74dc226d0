//! Some commands come from no client. They open and close logs as the catalogue (the cluster's replicated
//! metadata) intends, expire producers, or free disk space. Apply proposes these commands itself, for the
//! raft groups that this node leads.
//!
//! Each command can be repeated, and is repeated until it has an effect. So apply never waits for an answer.

use std::time::Duration;

use tidelog_consensus::core::{Input, Proposal, Token};
use tidelog_state::command::{self, Command};
use tidelog_state::versions::refuse_new;
use tidelog_wire::ids::GroupId;

use super::ApplyThread;

/// A proposal of `reconcile` without an answer is repeated after this time.
const RECONCILE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl ApplyThread {
    /// Proposes what brings the groups closer to the catalogue's intent, once the last proposals
    /// have answers.
    pub(super) fn reconcile(&mut self) {
        let now = self.clock.now();
        let is_recent = now.saturating_sub(self.state.reconciled_at) < RECONCILE_RETRY_INTERVAL;
        if self.state.reported && !is_recent {
            self.state.reconcile_due = true;
        }
        if self.state.reconciling.is_empty() && !self.state.reconcile_due
            || !self.state.reconciling.is_empty() && is_recent
            || self.published.is_stopping()
        {
            return;
        }

        self.state.reconcile_due = false;
        self.state.reconciling.clear();
        self.state.reconciled_at = now;
        self.state.reported = false;
        for (group, command) in self.machines.reconcile(&self.state.leading) {
            let elsewhere = !self.state.leading.contains(&group);
            if let (Command::Meta(report), true) = (&command, elsewhere) {
                // If the queue is full or the report gets lost, a later call sends it again.
                self.state.reported |= self.reports.try_send(report.clone()).is_ok();
                continue;
            }
            match self.propose(group, command) {
                Some(token) => {
                    self.state.reconciling.insert(token);
                }
                None => self.state.reconcile_due = true,
            }
        }
    }

    /// Proposes the removal of expired producers. A proposal that gets lost is repeated later.
    pub(super) fn expire(&mut self) {
        let now = self.clock.now();
        for (group, command) in self.state.expiries.due(&self.machines, &self.state.leading, now) {
            if self.propose(group, command).is_none() {
                tracing::debug!(%group, "expired producers are removed later, because the queue is full");
            }
        }
    }

    /// Proposes the checkpoints that idle groups need to delete removed files.
    pub(super) fn free_space(&mut self) {
        for group in self.state.removals.due(&self.state.leading, self.clock.now()) {
            // A stalled group would apply none of them.
            let may_apply = !self.state.stalled.contains_key(&group);
            if may_apply && self.propose(group, Command::Checkpoint).is_none() {
                tracing::debug!(%group, "removed files are deleted later, because the queue is full");
            }
        }
    }

    /// Proposes a command of this node itself, unless the queue is full or a node does not support it yet.
    fn propose(&self, group: GroupId, command: Command) -> Option<Token> {
        if refuse_new(&command, || self.machines.catalogue()).is_some() {
            return None;
        }

        let token = self.waiters.token();
        let Some((context, data)) = command::try_encode(command) else {
            tracing::error!(%group, "a command of this node is too long for an entry; report this as a bug");
            return Some(token);
        };
        let bytes = data.len();
        let entry = Proposal { context: context.into(), data };
        self.raft.offer_input(Input::Propose { group, token, entry }, bytes).ok().map(|()| token)
    }
}
