//! Clients and peers find a node through the catalogue (the cluster's replicated metadata), and an old copy
//! of a data directory must not vote. This task registers each start of the node in the catalogue, and finds
//! out when the directory needs a new *incarnation*. That is the random id of a data directory. With a new
//! incarnation, the node gives up its old replicas and joins again.
//!
//! 1. A task sends requests to the leader of the meta group (the raft group that replicates the catalogue)
//!    until nothing is left to request. `super::registration_step` decides what the next request is, and what
//!    follows from the answer.
//! 2. A node that joins gets the id of its replica of the meta group, and starts that replica empty. The
//!    replica receives the catalogue, which lists all other replicas of the node (`super::membership`).
//! 3. If an answer shows that the directory needs a **new incarnation**, the task ends and reports this. The
//!    program that runs the node then starts the node again with [`Start::Rejoin`]. This never happens by
//!    itself for a directory that the cluster has retired (removed or replaced): an operator must decide it.
//!    A directory that has lost its raft log waits until each of its raft groups has a majority without it.
//!
//! An empty node that may found a new cluster first asks whether there is a cluster
//! (`super::founding_rounds`). No join gives up a directory that a group needs, unless an operator has asked
//! for it (`super::replacement`). The task ends if this directory is retired (`super::retirement`).
//!
//! Not here: the effect of a registration on the catalogue (`tidelog_state::cluster`).

use std::sync::Arc;
use std::time::Duration;

use tidelog_state::cluster::NodeRecord;
use tidelog_state::command::MetaCommand;
use tidelog_state::outcome::{Outcome, Refusal};
use tidelog_wire::ids::{GroupId, NodeId, ReplicaId};
use tokio::sync::Mutex;

use super::founding_rounds::{self, FoundingOutcome};
use super::meta_requests::{ForwardOutcome, ask_leader};
use super::registration_step::{NextAction, NotRegistered, RegistrationStep};
use crate::runtime::config::{DiscardedState, Reformat, Start};
use crate::runtime::founding::FoundingDelay;
use crate::runtime::handle::NodeHandle;
use crate::runtime::replicas::Replicas;

/// Time between two checks of this node's replica of the meta group if nothing changes.
const IDLE: Duration = Duration::from_secs(1);
/// First and longest pause after an attempt.
const PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));
/// Pause after the disk has refused to note a retirement.
const NOTE_AGAIN: Duration = Duration::from_secs(10);
/// Longest pause of an empty node. The founding takes two of them.
const EMPTY_PAUSE: Duration = Duration::from_millis(400);

/// The task that keeps the node registered.
pub(in crate::runtime) struct Registration {
    pub(in crate::runtime) node: NodeHandle,
    pub(in crate::runtime) replicas: Arc<Mutex<Replicas>>,
    pub(in crate::runtime) record: NodeRecord,
    /// Why the directory needs a new incarnation, if it has lost replicas. It gets one only after
    /// others have answered that they can replace them.
    pub(in crate::runtime) loss: Option<String>,
    pub(in crate::runtime) start: Start,
}

impl Registration {
    /// Runs until the node stops, needs a new incarnation, or is retired.
    pub(in crate::runtime) async fn run(self) {
        let mut stopping = self.node.watch_stopping();
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => {}
            () = Box::pin(self.keep_registered()) => {}
        }
    }

    async fn keep_registered(&self) {
        let mut catalogue = self.node.watch_catalogue();
        let mut told = String::new();
        let mut pause = PAUSE.0;
        while self.node.reformat().is_none() {
            if self.node.is_retired() || self.node.hears_of_retirement().await {
                return self.retire().await;
            }

            // The next round sees all changes from here on.
            catalogue.mark_unchanged();
            let Some(step) = self.next_step().await else {
                // The sender exists as long as the node.
                drop(self.node.shared.executor.timeout(IDLE, catalogue.changed()).await);
                pause = PAUSE.0;
                continue;
            };

            let longest = if self.node.is_empty() { EMPTY_PAUSE } else { PAUSE.1 };
            let asked = self.node.leader(GroupId::META);
            let outcome = self.attempt(step).await;
            if outcome == Err(NotRegistered::Retired) {
                return self.retire().await;
            }

            let reason = outcome.as_ref().err().map(ToString::to_string);
            self.node.shared.published.unknown.send_replace(reason.clone());
            // Only after the longest pause, because no node leads right after a start.
            if let Some(reason) = reason.filter(|reason| *reason != told && pause == longest) {
                tracing::warn!("this node is not registered in the catalogue yet: {reason}; retrying");
                told = reason;
            }

            // After a success, this node has yet to receive and apply the entry.
            self.pause(pause, asked).await;
            pause = if outcome.is_ok() { PAUSE.0 } else { pause.saturating_mul(2).min(longest) };
        }
    }

    /// Stops the replicas and says why. Returns once the disk has the retirement.
    async fn retire(&self) {
        tracing::error!("{}", NotRegistered::Retired);
        loop {
            let noted = self.node.retire().await;
            self.node.shared.published.unknown.send_replace(Some(NotRegistered::Retired.to_string()));
            let Err(error) = noted else { return };
            tracing::warn!("cannot note in the data directory that it is retired: {error}; retrying");
            self.node.shared.executor.sleep(NOTE_AGAIN).await;
        }
    }

    /// Waits for `pause`, or until another node than `asked` leads the meta group. The first
    /// attempts after a start often find no leader.
    async fn pause(&self, pause: Duration, asked: Option<NodeId>) {
        let mut statuses = self.node.watch_statuses();
        let elected = statuses.wait_for(|statuses| {
            let meta = statuses.iter().find(|status| status.group == GroupId::META);
            meta.and_then(|status| status.leader).is_some_and(|leader| Some(leader) != asked)
        });
        drop(self.node.shared.executor.timeout(pause, elected).await);
    }

    async fn next_step(&self) -> Option<RegistrationStep> {
        // A replica that is being restarted has no status.
        let _replicas = self.replicas.lock().await;
        let catalogue = self.node.catalogue();
        let meta = self.node.status(GroupId::META);
        RegistrationStep::next(&self.record, &catalogue, meta.as_deref(), self.loss.as_deref())
    }

    /// Makes one attempt. The error says why the node is not registered yet.
    async fn attempt(&self, step: RegistrationStep) -> Result<(), NotRegistered> {
        match founding_rounds::advance(&self.node, &self.replicas).await? {
            FoundingOutcome::Begun => Ok(()),
            FoundingOutcome::Register => self.request(step, FoundingOutcome::Register).await,
            next @ FoundingOutcome::Join { member, .. } => {
                let not_admitted =
                    |why: NotRegistered| FoundingDelay::NotAdmitted { member, reason: why.to_string() };
                Ok(self.request(step, next).await.map_err(not_admitted)?)
            }
        }
    }

    /// Sends the request of `step` to the leader of the meta group, and acts on the answer.
    async fn request(&self, step: RegistrationStep, next: FoundingOutcome) -> Result<(), NotRegistered> {
        let command = step.command(&self.record, &self.node.catalogue());
        let asked = self.send(command).await;
        if let FoundingOutcome::Join { round, .. } = next {
            let is_taken = matches!(asked, Ok(ForwardOutcome::Refused { .. }));
            founding_rounds::count_refusal(&self.node, &self.replicas, round, is_taken).await?;
        }

        let asked = asked?;
        // Otherwise the cluster has given up the replicas of this directory already.
        let still_counts = !matches!(
            asked,
            ForwardOutcome::Applied {
                outcome: Outcome::Refused(Refusal::StaleNode { .. } | Refusal::OtherIncarnation { .. }),
                ..
            }
        );

        match step.next_action(asked) {
            NextAction::Entered => Ok(()),
            NextAction::BeginMeta(replica) => self.begin_meta(replica, next).await,
            NextAction::Reformat(why) => {
                if still_counts {
                    self.check_majorities().await?;
                }
                self.node.demand(Reformat { given_up: DiscardedState::Promises, why });
                Ok(())
            }
            NextAction::NotYet(reason) => Err(reason),
        }
    }

    /// Sends `command` to the leader, unless it would retire a directory that a group needs.
    async fn send(&self, command: MetaCommand) -> Result<ForwardOutcome, NotRegistered> {
        if matches!(command, MetaCommand::JoinNode(_)) {
            let checked = self.node.keyring().check_join().await;
            checked.map_err(|error| NotRegistered::Refused { reason: error.to_string() })?;
        }
        if matches!(command, MetaCommand::JoinNode(_)) && self.start != Start::Join {
            self.node.check_replacement().await?;
        }
        Ok(ask_leader(&self.node, command).await)
    }

    /// Checks that each data group of this node has a majority without it. A new incarnation gives up all
    /// replicas, and one of them may have the only copy of acknowledged records.
    async fn check_majorities(&self) -> Result<(), NotRegistered> {
        let catalogue = self.node.catalogue();
        let statuses = self.node.group_status();
        for (group, replica) in statuses.iter().map(|status| (status.group, status.replica)) {
            let matters = group != GroupId::META && !catalogue.is_group_lost(group);
            if matters && !self.node.may_replace(group, replica).await {
                return Err(NotRegistered::NoMajority { group });
            }
        }
        Ok(())
    }

    /// Starts this node's replica of the meta group, unless it or a newer one is here.
    async fn begin_meta(&self, replica: ReplicaId, next: FoundingOutcome) -> Result<(), NotRegistered> {
        // A replica that is being restarted has no status.
        let replicas = self.replicas.lock().await;
        founding_rounds::join(&self.node, &replicas, next).await?;
        match self.node.status(GroupId::META) {
            Some(shown) if shown.replica >= replica => Ok(()),
            Some(_) | None => {
                let begun = replicas.begin(GroupId::META, replica, None).await;
                begun.map_err(|error| NotRegistered::NotStarted { replica, reason: error.to_string() })
            }
        }
    }
}
