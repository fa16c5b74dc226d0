//! A node that has lost contact with its cluster may still know deleted channels, users and permissions. So
//! each node keeps confirming that its catalogue (the cluster's replicated metadata) is current. A node that
//! cannot do that is *cut off*.
//!
//! 1. Twice a second, the node asks for a read index of the meta group (section 6.4 of Ongaro's thesis,
//!    <https://github.com/ongardie/dissertation>). The node asks its own replica, and all connected peers if
//!    that takes too long. So one dead link does not cut a node off.
//! 2. Once the node has applied this index, it knows every change from before the question. The time of the
//!    question is the time of the confirmation.
//! 3. The age of the last confirmation decides what the node may do ([`Confirmation`]).
//!
//! Each caller compares the age with the clock. So a process that was paused, or whose tasks are late, never
//! relies on an old confirmation. Only the node's own monotonic clock counts.
//!
//! A node confirms nothing before the catalogue lists its current start. The only node of a cluster needs no
//! confirmation after that, because no other node can change its catalogue.
//!
//! A node whose apply thread hangs counts as cut off too, even if its catalogue is current, because it can
//! acknowledge nothing. So does a node that lacks the cluster's master key for encryption. Neither rule
//! applies to the only node of a cluster.
//!
//! A node that is cut off transfers its leadership from this task, because the membership task may wait for
//! apply.
//!
//! Not here: what nodes know of each other (`super::peer_views`), and what clients notice (the front-ends).

use std::collections::VecDeque;
use std::time::Duration;

use tidelog_consensus::core::{GroupStatus, HaltReason, Input, Role};
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{GroupId, RaftIndex};

use super::member_state::RECENT;
use super::question::Question;
use crate::runtime::handle::NodeHandle;

/// A confirmation expires after this time. It does not grow with the election timeout, because a removed permission must
/// end in time on slow machines too.
const VALID: Duration = Duration::from_secs(10);
/// Time between two confirmations.
const INTERVAL: Duration = Duration::from_millis(500);
/// Time limit of one question for the read index.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// Pause before a question is repeated.
const PAUSE: Duration = Duration::from_millis(50);
/// How long the node waits for its own replica before it also asks its peers, and between two
/// questions to them.
const PEER_PAUSE: Duration = Duration::from_millis(200);

/// How far a node can rely on its catalogue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirmation {
    /// The catalogue was current within the last 2 s.
    Recent,
    /// It was current within the last 10 s. The node continues to serve, but denies nothing: it may
    /// lack a new permission.
    Overdue,
    /// The node is cut off, or has just started. It may know users and permissions that were removed
    /// long ago.
    Missing,
}

/// Apply has not finished one step for as long as a confirmation is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[error(
    "E1274 this node has applied nothing for {} s, so it acknowledges no records: check the disk of its data directory",
    .0.as_secs()
)]
pub struct ApplyHangs(Duration);

impl NodeHandle {
    /// Whether apply hangs now. The node continues by itself once that ends.
    #[must_use]
    pub fn apply_hangs(&self) -> Option<ApplyHangs> {
        let pause = self.shared.published.apply_pause(self.shared.clock.now());
        (pause >= VALID).then_some(ApplyHangs(pause))
    }

    /// Why apply has halted this replica, until a restart has applied and written what it failed on.
    #[must_use]
    pub fn retried_failure(&self, status: &GroupStatus) -> Option<HaltReason> {
        self.shared.published.retries.reason(status)
    }

    /// How far this node can rely on its catalogue now. Call it before [`NodeHandle::catalogue`].
    #[must_use]
    pub fn confirmation(&self) -> Confirmation {
        match self.confirmation_age() {
            _ if self.is_retired() => Confirmation::Missing,
            Some(age) if age < RECENT => Confirmation::Recent,
            _ if self.is_only_node() => Confirmation::Recent,
            Some(age) if age < VALID => Confirmation::Overdue,
            Some(_) | None => Confirmation::Missing,
        }
    }

    /// Returns once the confirmation is [`Confirmation::Missing`].
    pub async fn cut_off(&self) {
        while self.confirmation() != Confirmation::Missing {
            let left = self.confirmation_age().and_then(|age| VALID.checked_sub(age));
            self.shared.executor.sleep(left.unwrap_or(VALID).max(PAUSE)).await;
        }
    }

    /// Returns `true` once this node has applied all changes of the catalogue that were committed
    /// before the call. Returns `false` after `within`, for example because the meta group has no
    /// leader.
    pub async fn confirm_catalogue(&self, within: Duration) -> bool {
        let asked = self.shared.clock.now();
        let applied = async {
            let index = self.catalogue_index().await;
            self.wait_applied(GroupId::META, index, within).await
        };
        let is_current = self.shared.executor.timeout(within, applied).await == Ok(Ok(()));
        if is_current {
            self.note_confirmation(asked);
        }
        is_current
    }

    fn confirmation_age(&self) -> Option<Duration> {
        let age = self.shared.clock.now().saturating_sub(self.shared.confirmed.at()?);
        Some(self.apply_hangs().map_or(age, |ApplyHangs(pause)| pause.max(age)))
    }

    fn note_confirmation(&self, at: Duration) {
        if self.is_registered(&self.catalogue()) && !self.keyring().lacks_current_master() {
            let before = self.shared.confirmed.at().unwrap_or_default();
            self.shared.peer_views.restart_absences_after_gap(before, at);
            self.shared.confirmed.raise(at);
        }
    }

    fn is_only_node(&self) -> bool {
        let catalogue = self.catalogue();
        self.is_registered(&catalogue) && self.is_alone(&catalogue)
    }

    /// A read index of the meta group, from the first source that has one. The caller limits the time.
    async fn catalogue_index(&self) -> RaftIndex {
        let executor = &self.shared.executor;
        let own = async {
            loop {
                if let Some(index) = self.own_catalogue_index().await {
                    return index;
                }
                executor.sleep(PAUSE).await;
            }
        };

        let through_peers = async {
            if self.leader(GroupId::META).is_some() {
                executor.sleep(PEER_PAUSE).await;
            }
            loop {
                if let Some(index) = self.ask_peers(Question::CatalogueIndex, |_, index| Some(index)).await {
                    return index;
                }
                executor.sleep(PEER_PAUSE).await;
            }
        };

        tokio::select! {
            biased;
            index = own => index,
            index = through_peers => index,
        }
    }

    /// The answer to [`Question::CatalogueIndex`].
    pub(super) async fn own_catalogue_index(&self) -> Option<RaftIndex> {
        self.leader(GroupId::META)?;
        self.read_index(GroupId::META, ANSWER_MAX).await.ok()
    }

    /// Confirms the catalogue regularly, for ever.
    pub(in crate::runtime) async fn confirm_regularly(self) {
        let executor = &self.shared.executor;
        let clock = &self.shared.clock;
        let started = clock.now();
        // Indexes that are not applied yet, with the times of their questions. On a busy node, apply
        // may always be a few questions behind.
        let mut awaited: VecDeque<(Duration, RaftIndex)> = VecDeque::new();
        let mut is_reported = false;

        loop {
            let asked = clock.now();
            awaited.retain(|(at, _)| asked.saturating_sub(*at) < VALID);
            if let Ok(index) = executor.timeout(ANSWER_MAX, self.catalogue_index()).await {
                awaited.push_back((asked, index));
                self.wait_applied(GroupId::META, index, INTERVAL).await.unwrap_or_default();
            }

            let applied = self.applied(GroupId::META);
            while let Some((at, _)) = awaited.pop_front_if(|(_, index)| *index <= applied) {
                self.note_confirmation(at);
            }

            if self.report_confirmation(started, &mut is_reported) {
                self.give_up_leadership();
            }

            let is_new = self.shared.confirmed.at().is_none() && asked.saturating_sub(started) < VALID;
            executor.sleep(if is_new { PAUSE } else { INTERVAL }).await;
        }
    }

    /// Updates the metric, and logs when the node stops or resumes its service. Returns whether it is cut off. A node that
    /// has just started is not.
    fn report_confirmation(&self, started: Duration, is_reported: &mut bool) -> bool {
        let age = self.confirmation_age().unwrap_or_else(|| self.clock().now().saturating_sub(started));
        let age = if self.is_only_node() { Duration::ZERO } else { age };
        self.shared.metrics.catalogue_age_s.set(age.as_secs());

        let is_cut_off = age >= VALID;
        let hangs = self.apply_hangs();
        let was_reported = std::mem::replace(is_reported, is_cut_off || hangs.is_some());
        match (was_reported, *is_reported, hangs) {
            (false, true, Some(hangs)) => tracing::error!("{hangs}"),
            (false, true, None) => tracing::warn!(
                "E1273 this node is cut off: it could not confirm its catalogue for {} s, so it transfers its \
                 leadership and serves only native administrators: start a majority of the nodes, and check \
                 the network between them",
                age.as_secs()
            ),
            (true, false, _) => {
                tracing::info!("this node has confirmed its catalogue, and serves clients again");
            }
            (false, false, _) | (true, true, _) => {}
        }
        is_cut_off
    }

    /// Includes the groups that it does not serve yet. If apply hangs, it never will.
    fn give_up_leadership(&self) {
        for status in self.group_status().iter().filter(|status| status.role == Role::Leader) {
            if let (group, Some(to)) = (status.group, self.serving_successor(status)) {
                tracing::warn!(%group, %to, "this node is cut off: transferring leadership");
                self.push_input(Input::TransferLeader { group, to: Some(to) });
            }
        }
    }
}
