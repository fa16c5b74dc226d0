//! Tells the checkers about splits, and about the changes that make raft groups move.
#![expect(clippy::wildcard_enum_match_arm, reason = "only some entries concern splits and moves")]

use tidelog_consensus::core::{CommittedEntry, MemberChange};
use tidelog_engine::replica::EntryId;
use tidelog_state::channels::ChannelChange;
use tidelog_state::cluster::BalanceChange;
use tidelog_state::command::{Command, MetaCommand};
use tidelog_state::outcome::{Outcome, Refusal};
use tidelog_state::splits::SplitPlan;
use tidelog_wire::ids::{GroupId, NodeId, ReplicaId};

use crate::coverage::CoverageEvent;
use crate::oracle::{Result, Violation};
use crate::world::World;

impl World {
    /// The replica on `node` is the first one that has applied an entry.
    pub(super) fn record_scaling(
        &mut self,
        node: NodeId,
        group: GroupId,
        entry: &CommittedEntry,
        command: &Command,
        outcome: &Outcome,
    ) -> Result<()> {
        match (command, outcome) {
            (_, Outcome::Refused(Refusal::LogMoved { log, .. }))
                if !self.oracles.splits.has_left(*log, group) =>
            {
                return Err(Violation::of(
                    "a log has one owner",
                    format!("group {group} refuses its own log {log}"),
                ));
            }
            (_, Outcome::Refused(refusal)) => {
                self.coverage
                    .add(CoverageEvent::LogMoved, u64::from(matches!(refusal, Refusal::LogMoved { .. })));
            }
            (Command::Split(plan), Outcome::GroupSplit { .. }) => {
                self.record_split(group, EntryId { index: entry.index, term: entry.term }, plan)?;
            }
            (
                Command::Append { log, .. }
                | Command::Resume { log, .. }
                | Command::AppendAs { log, .. }
                | Command::AppendOnce { log, .. }
                | Command::AppendIf { log, .. }
                | Command::AppendInTransaction { log, .. },
                _,
            ) => self.oracles.splits.changed(*log, group)?,
            (Command::Meta(command), _) => self.record_intent(node, command.plain()),
            _ => {}
        }
        Ok(())
    }

    fn record_split(&mut self, parent: GroupId, entry: EntryId, plan: &SplitPlan) -> Result<()> {
        self.trace.words(self.schedule.now(), "split", &format!("group {parent}, {entry}: {plan:?}"));
        let oracles = &mut self.oracles;
        let child = plan.child;
        oracles.acknowledged_durability.begins(child, oracles.safe_removal.split(parent, child));
        oracles.high_watermark.applied(child, entry.index);

        let has_parts = oracles.transactions.ledger.split(parent, child, &plan.logs);
        self.coverage.note(CoverageEvent::GroupSplit);
        self.coverage.add(CoverageEvent::SplitInTransaction, u64::from(has_parts));
        self.coverage.add(CoverageEvent::ChildSplit, u64::from(oracles.splits.is_child(parent)));
        self.coverage.add(CoverageEvent::SplitByPlanner, u64::from(!self.scaling.forced.contains(&child)));
        oracles.splits.applied(parent, entry, plan, &oracles.raft_logs)
    }

    /// The catalogue of `node` has accepted a command.
    fn record_intent(&mut self, node: NodeId, command: &MetaCommand) {
        self.trace.explain(self.schedule.now(), || format!("catalogue: {command:?}"));
        match command {
            MetaCommand::PlanSplit { .. } | MetaCommand::ReportSplit { .. } => self.disturb_split(node),
            MetaCommand::ChangeChannel { generation, change: ChannelChange::Replicas { count } } => {
                self.coverage.note(CoverageEvent::ReplicasChanged);
                self.replica_counts.insert(*generation, *count);
            }
            MetaCommand::ChangeBalance(BalanceChange::Pause { .. }) => {
                self.coverage.note(CoverageEvent::BalancePaused);
            }
            MetaCommand::ChangeBalance(BalanceChange::LimitCopies { .. }) => {
                self.coverage.note(CoverageEvent::CopiesLimited);
            }
            MetaCommand::ChangeBalance(BalanceChange::KeepLeadersOff { .. }) => {
                self.coverage.note(CoverageEvent::LeadersKeptOff);
            }
            _ => {}
        }
    }

    /// The leader on `node` changes the members of `group`.
    pub(super) fn cover_move(&mut self, node: NodeId, group: GroupId, change: &MemberChange) {
        let Some(status) = self.handle(node).and_then(|handle| handle.status(group)) else { return };
        let node_of = |replica: &ReplicaId| status.members.node_of(*replica);
        let is_new = |on: NodeId| !status.members.voters.iter().filter_map(node_of).any(|voter| voter == on);
        let has_moved =
            self.oracles.splits.is_child(group) && change.promote.iter().filter_map(node_of).any(is_new);
        let is_rebuilt = change.remove.iter().filter_map(node_of).any(|on| Some(on) == self.scaling.dead);
        self.coverage.add(CoverageEvent::ChildMoved, u64::from(has_moved));
        self.coverage.add(CoverageEvent::Rebuilt, u64::from(is_rebuilt));
    }
}
