//! Operators remove nodes from the cluster and change zones, and an unsafe change could cost a majority. This
//! module checks such a change and proposes it.
//!
//! The leader of the meta group refuses an unsafe removal before it proposes anything. Apply cannot make that
//! check, because the replicated state does not say which nodes are connected. A change is an entry in the meta
//! group that states the target, for example that a node is to be removed. Moving the votes off a node takes
//! two entries for each raft group. The broker answers once the entries are committed. The cluster then moves
//! towards the target without further requests.

use tidelog_messages::access::Operation;
use tidelog_messages::protocol::EventKind;
use tidelog_node::placement;
use tidelog_state::command::MetaCommand;
use tidelog_state::outcome::{Outcome, Refusal};
use tidelog_wire::ids::{GroupId, LogId, NodeId};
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

    /// Cancels the removal of `node`: its remaining replicas stay. Returns once that is committed.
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

    /// Gives another node the vote in each raft group in which only `node` votes, if a connected node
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
            self.context.record_move(EventKind::Member, format!("moved a vote off node {node}")).await;
        }
        Ok(())
    }

    /// Ends the membership of `node`, which must have no replica any more.
    pub async fn forget_node(self, node: NodeId) -> Result<(), BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        self.change_member(node, MetaCommand::ForgetNode { node }).await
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
