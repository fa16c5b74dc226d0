//! Two raft groups must never open the same log on one node. A split gives some logs of a parent group to a
//! new child group. If the parent restarts from a checkpoint before the split, it opens the logs of its
//! child. So the child starts only when no ancestor can open these logs again.
//!
//! | the ancestor has on this node | the child |
//! |---|---|
//! | only checkpoints from after the split | starts |
//! | a replica, and an older checkpoint | waits for the next checkpoint, which removes the older checkpoint |
//! | no replica, but an older checkpoint | removes these remains, and starts. If all replicas of the ancestor count as lost, the child waits instead: the remains may be the only copy |
//! | an empty replica that may still get a snapshot from before the split | waits |
//! | nothing | starts |
//!
//! Not here: with which data the child starts (`super::beginning`).

use std::sync::Arc;

use tidelog_consensus::core::{CheckpointFacts, Remedy};
use tidelog_engine::replica::Engine;
use tidelog_engine::seeded;
use tidelog_state::machine::Catalogue;
use tidelog_state::splits::{Parent, Split, splits_in};
use tidelog_wire::ids::{GroupId, NodeId, ReplicaId};

use super::Replicas;
use super::error::ReplicaError;
use crate::runtime::threads::apply_queue::ApplyInput;

/// Keeps the files of all unopened logs if the child of one of these `splits` has a first voter on this node, and no checkpoint.
///
/// Call this whenever a parent starts. Until the child has entries, only the checkpoint of its parent shows that loss.
pub(in crate::runtime) fn keep_logs_of_children(engine: &Engine, catalogue: &Catalogue, splits: &[Split]) {
    let lacks_checkpoint = |split: &Split| {
        let placement = catalogue.group(split.plan.child);
        let is_here = |(voter, node): (&ReplicaId, &NodeId)| {
            *node == engine.identity().node
                && placement.is_none_or(|known| known.replicas.contains_key(voter))
        };
        engine.newest_checkpoint(split.plan.child).is_none() && split.voters.iter().any(is_here)
    };
    if splits.iter().any(lacks_checkpoint) {
        engine.keep_unopened();
    }
}

impl Replicas {
    /// [`keep_logs_of_children`] for a replica that starts on a running node.
    pub(super) async fn keep_logs_of_children(&self, parent: GroupId) -> Result<(), ReplicaError> {
        let engine = Arc::clone(&self.engine);
        let catalogue = Arc::clone(&self.published.catalogue.borrow());
        self.blocking(move || {
            let splits = engine.load_checkpoint(parent)?.map(|loaded| splits_in(&loaded.newest));
            keep_logs_of_children(&engine, &catalogue, &splits.unwrap_or_default());
            Ok(())
        })
        .await
    }

    /// Succeeds if no other group uses the logs of `group` on this node, now or after a restart.
    pub(in crate::runtime) async fn claim_logs(
        &self,
        catalogue: &Catalogue,
        group: GroupId,
    ) -> Result<(), ReplicaError> {
        let ancestors: Vec<_> = catalogue.ancestors(group).collect();
        for Parent { group: parent, entry, later_replicas } in ancestors.into_iter().rev() {
            let engine = Arc::clone(&self.engine);
            let here = self.engine.identity();
            let oldest = self.blocking(move || Ok(engine.oldest_checkpoint(parent)?)).await?;
            let running = self.published.status(parent).map(|status| status.replica);
            let waits = Err(ReplicaError::AwaitsSplit { group, parent, index: entry.index });

            match (oldest, running.or_else(|| catalogue.replica_on(parent, here.node, here.incarnation))) {
                (Some(oldest), _) if oldest.index >= entry.index || seeded!(StartChildEarly) => {}
                (Some(_), None) if !catalogue.is_group_lost(parent) => self.end(parent).await?,
                (Some(_), _) => {
                    if self.engine.newest_checkpoint(parent).is_some_and(|newest| newest.index >= entry.index)
                    {
                        self.apply.push(ApplyInput::RenewCheckpoint(parent));
                    }
                    return waits;
                }
                (None, Some(blank)) if blank < later_replicas => return waits,
                (None, _) => {}
            }
        }
        Ok(())
    }

    /// The checkpoint that a split may have left. Fails if the disk refuses to read it: the replica would stay blank for good.
    pub(super) async fn first_checkpoint(
        &self,
        group: GroupId,
    ) -> Result<Option<CheckpointFacts>, ReplicaError> {
        let engine = Arc::clone(&self.engine);
        match self.blocking(move || Ok(engine.load_checkpoint(group)?)).await {
            Err(error) if error.remedy() == Remedy::Replace => Ok(None),
            loaded => Ok(loaded?.map(|loaded| CheckpointFacts::from(&loaded.newest))),
        }
    }

    /// Starts a first voter of `group` that is to leave and has never run. The group may need its vote until it has a successor.
    pub(in crate::runtime) async fn start_leaving_voter(
        &self,
        catalogue: &Catalogue,
        group: GroupId,
    ) -> Result<(), ReplicaError> {
        let (Some(placement), here) = (catalogue.group(group), self.engine.identity()) else { return Ok(()) };
        let is_here = |id| {
            placement
                .replicas
                .get(id)
                .is_some_and(|one| (one.node, one.incarnation) == (here.node, here.incarnation))
        };

        if let Some((voter, _)) = placement.genesis.iter().find(|(id, _)| is_here(id))
            && placement.on(here.node).is_none()
            && self.raft_log.replica(group)?.is_none()
        {
            self.claim_logs(catalogue, group).await?;
            self.begin(group, *voter, None).await?;
        }
        Ok(())
    }

    /// Removes what a split has left of `group`, if that runs without this node. A learner of the parent is no member of the child,
    /// and a voter may have been replaced while its node was down.
    pub(in crate::runtime) async fn discard_unstarted(
        &self,
        catalogue: &Catalogue,
        group: GroupId,
    ) -> Result<(), ReplicaError> {
        let here = self.engine.identity().node;
        let is_unused = catalogue.parent(group).is_some()
            && self.published.status(group).is_none()
            && self.engine.newest_checkpoint(group).is_some()
            && catalogue.replicas_of(here).all(|(other, ..)| other != group)
            && !catalogue.awaits_first_leader(group)
            && !catalogue.is_group_lost(group)
            // A replica that has run leaves like any other.
            && self.raft_log.replica(group)?.is_none();

        if is_unused {
            self.claim_logs(catalogue, group).await?;
            self.end(group).await?;
        }
        Ok(())
    }
}
