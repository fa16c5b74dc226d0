//! Members of the cluster: nodes that leave, and the distribution of replicas and leaders.
//!
//! Each change is one entry in the meta group that states the target. The broker answers once that
//! entry is committed, and the cluster then moves towards the target without further requests. The
//! broker refuses an unsafe change before it proposes anything, because only this node knows which
//! nodes are connected.

use tidelog_node::placement;
use tidelog_state::command::MetaCommand;
use tidelog_state::outcome::{Outcome, Refusal};
use tidelog_wire::access::Operation;
use tidelog_wire::ids::{GroupId, LogId, NodeId};
use tidelog_wire::protocol::Answer;
use tidelog_wire::zones::is_zone_name;

use super::ClusterAdmin;
use crate::error::BrokerError;

impl ClusterAdmin<'_> {
    /// Begins to remove `node`. `only_copy` finds a log of which it may have the only intact copy.
    pub(crate) async fn drain_node(
        self,
        node: NodeId,
        force: bool,
        only_copy: impl Future<Output = Result<Option<LogId>, BrokerError>>,
    ) -> Result<(), BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        let handle = self.context.open()?;
        self.context.check_leads(handle, GroupId::META)?;
        if !force && let Some(log) = only_copy.await? {
            let reason = format!(
                "it may have the only intact copy of {}: wait until `tidelog health` shows no damage",
                handle.describe_log(log)
            );
            return Err(BrokerError::Unsafe { node, reason });
        }
        let catalogue = handle.catalogue();
        let for_zones = || placement::refuse_for_zones(&catalogue, node).filter(|_| !force);
        if let Some(reason) =
            placement::refuse_removal(&catalogue, node, &handle.connected()).or_else(for_zones)
        {
            return Err(BrokerError::Unsafe { node, reason: reason.to_string() });
        }
        self.change_member(node, MetaCommand::DrainNode { node }).await
    }

    /// Cancels the drain of `node`: its remaining replicas stay. Returns once that is committed.
    ///
    /// # Errors
    /// [`BrokerError::InvalidRequest`] if no replica is left on the node; [`BrokerError::Propose`]
    /// as for every command.
    pub async fn keep_node(self, node: NodeId) -> Result<(), BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        self.context.commit_meta(MetaCommand::KeepNode { node }).await
    }

    /// Declares a zone, so that nodes may use it. Returns once that is committed.
    pub async fn add_zone(self, zone: String) -> Result<(), BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        self.context.commit_meta(MetaCommand::AddZone { zone: zone_name(zone)? }).await
    }

    /// Removes a zone that no node is in. Returns once that is committed.
    pub async fn remove_zone(self, zone: String) -> Result<(), BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        self.context.commit_meta(MetaCommand::RemoveZone { zone: zone_name(zone)? }).await
    }

    /// Gives another node the vote in each group in which only `node` votes, if a connected node
    /// has a replica of the group. Then `node` can be replaced without loss. Returns once that is
    /// committed.
    pub async fn move_votes(self, node: NodeId) -> Result<(), BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        let handle = self.context.open()?;
        self.context.check_leads(handle, GroupId::META)?;
        for [to, from] in placement::move_votes(&handle.catalogue(), node, &handle.connected()) {
            // Proposed together, so that no other plan can come between the two.
            let (to, from) = tokio::join!(self.context.meta(to), self.context.meta(from));
            for outcome in [to?, from?] {
                if let Outcome::Refused(refusal) = outcome {
                    return Err(BrokerError::Unsafe { node, reason: refusal.to_string() });
                }
            }
        }
        Ok(())
    }

    /// Ends the membership of `node`, which must have no replica any more.
    pub async fn forget_node(self, node: NodeId) -> Result<(), BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        self.change_member(node, MetaCommand::ForgetNode { node }).await
    }

    /// Lists what distributes replicas and leaders evenly, as far as this node can tell, which must
    /// lead the meta group. Unless `dry_run`, this node also hands over the groups that it should
    /// not lead. Other leaders hand over without a request. Returns [`Answer::Balance`].
    ///
    /// # Errors
    /// [`BrokerError`] of the first hand-over that failed. The ones before it are done.
    pub async fn rebalance(self, dry_run: bool) -> Result<Answer, BrokerError> {
        self.context.check_cluster(if dry_run { Operation::Describe } else { Operation::Alter })?;
        let handle = self.context.open()?;
        self.context.check_leads(handle, GroupId::META)?;
        let (catalogue, alive) = (handle.catalogue(), handle.connected());
        let preferred = placement::preferred_leaders(&catalogue);
        let (replicas, mut leaders) = (placement::rebalance(&catalogue, &alive), Vec::new());
        for status in handle.group_status().iter() {
            let (group, leader, preferred) = (status.group, status.leader, preferred.get(&status.group));
            let (Some(from), Some(to)) = (leader, preferred.copied()) else { continue };
            if from == to || !alive.contains(&to) {
                continue;
            }
            leaders.push(format!("group {group}: leader from node {from} to node {to}"));
            if !dry_run && from == self.context.node() {
                handle.transfer(group, Some(to), self.context.limits().request).await?;
            }
        }
        Ok(Answer::Balance { replicas, leaders })
    }

    async fn change_member(self, node: NodeId, command: MetaCommand) -> Result<(), BrokerError> {
        match self.context.meta(command).await? {
            Outcome::Noted => Ok(()),
            Outcome::Refused(refusal) => Err(BrokerError::Unsafe { node, reason: refusal.to_string() }),
            outcome => Err(BrokerError::unexpected(&outcome)),
        }
    }
}

/// A name that is too long would not fit into an entry.
fn zone_name(zone: String) -> Result<String, BrokerError> {
    if is_zone_name(&zone) { Ok(zone) } else { Err((&Refusal::InvalidZone).into()) }
}
