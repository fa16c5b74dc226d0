//! Other code needs the state of the node's threads, but the threads must never wait for that code. So the
//! threads publish their state here, and other code watches it.
//!
//! A node may have hundreds of replicas, most of them idle. So the raft thread publishes only the replicas
//! with new events, and all readers share each status.
//!
//! Not here: what the published values mean (`tidelog_consensus::core`, `tidelog_state::machine`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_consensus::core::GroupStatus;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, NodeId, RaftIndex};
use tokio::sync::watch;

use super::retries::Retries;

/// The replicas of a node, by group.
pub(in crate::runtime) type Statuses = Arc<Vec<Arc<GroupStatus>>>;

/// Statuses, applied indexes and the catalogue. Each can be watched.
#[derive(Debug)]
pub(in crate::runtime) struct PublishedState {
    pub(in crate::runtime) statuses: watch::Sender<Statuses>,
    pub(in crate::runtime) catalogue: watch::Sender<Arc<Catalogue>>,
    /// The number of the newest event in the catalogue.
    pub(in crate::runtime) last_event: watch::Sender<u64>,
    applied: Mutex<BTreeMap<GroupId, watch::Sender<RaftIndex>>>,
    pub(in crate::runtime) retries: Retries,
    /// When apply began its last input, in milliseconds of the node's clock. `u64::MAX` before the first one.
    apply_began_ms: AtomicU64,
    /// The current election timeout in milliseconds.
    election_timeout_ms: AtomicU64,
    /// True once the node begins to stop.
    pub(in crate::runtime) stopping: watch::Sender<bool>,
    /// Why the catalogue does not list this start of the node yet.
    pub(in crate::runtime) unknown: watch::Sender<Option<String>>,
}

impl PublishedState {
    /// `absent` are the replicas that did not start. The core does not know them.
    pub(in crate::runtime) fn new(catalogue: Arc<Catalogue>, absent: Vec<GroupStatus>) -> Self {
        let published = Self {
            statuses: watch::Sender::default(),
            last_event: watch::Sender::new(catalogue.last_event()),
            catalogue: watch::Sender::new(catalogue),
            applied: Mutex::default(),
            retries: Retries::default(),
            apply_began_ms: AtomicU64::new(u64::MAX),
            election_timeout_ms: AtomicU64::new(0),
            stopping: watch::Sender::new(false),
            unknown: watch::Sender::new(None),
        };
        published.publish(absent);
        published
    }

    /// The current election timeout. It is longer than a commit takes on these machines.
    pub(in crate::runtime) fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.election_timeout_ms.load(Ordering::Relaxed))
    }

    pub(super) fn set_election_timeout(&self, timeout: Duration) {
        let millis = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        self.election_timeout_ms.store(millis, Ordering::Relaxed);
    }

    /// Publishes the catalogue. Its watchers wake only if it `matters` to them. Those of its events wake if there
    /// are new ones.
    pub(super) fn set_catalogue(&self, now: Arc<Catalogue>, matters: bool) {
        let last_event = now.last_event();
        self.catalogue.send_if_modified(|shown| {
            let changed = !Arc::ptr_eq(shown, &now);
            *shown = now;
            changed && matters
        });
        self.last_event.send_if_modified(|shown| std::mem::replace(shown, last_event) != last_event);
    }

    /// Publishes these statuses. Each replaces the previous status of its group.
    pub(in crate::runtime) fn publish(&self, now: impl IntoIterator<Item = GroupStatus>) {
        self.change(now.into_iter().map(|status| (status.group, Some(status))));
    }

    /// Publishes new statuses. With `None`, the group has no replica here any more. Wakes the
    /// watchers only if a status changed.
    pub(super) fn change(&self, now: impl Iterator<Item = (GroupId, Option<GroupStatus>)>) {
        self.statuses.send_if_modified(|shown| {
            let mut changed = false;
            for (group, status) in now {
                let found = shown.binary_search_by_key(&group, |shown| shown.group);
                let same = match (found.ok().and_then(|at| shown.get(at)), &status) {
                    (Some(shown), Some(status)) => **shown == *status,
                    (shown, status) => shown.is_none() && status.is_none(),
                };
                if same {
                    continue;
                }

                changed = true;
                let shown = Arc::make_mut(shown);
                match (found, status.map(Arc::new)) {
                    (Ok(at), Some(status)) => {
                        if let Some(place) = shown.get_mut(at) {
                            *place = status;
                        }
                    }
                    (Err(at), Some(status)) => shown.insert(at, status),
                    (Ok(at), None) => drop(shown.remove(at)),
                    (Err(_), None) => {}
                }
            }
            changed
        });
    }

    /// Publishes the index up to which the group is applied here. Adds the group if it is new.
    pub(in crate::runtime) fn set_applied(&self, group: GroupId, index: RaftIndex) {
        self.applied.lock().entry(group).or_default().send_replace(index);
    }

    /// Publishes that apply begins an input `now`. Without work, it gets one for each of its rounds.
    pub(super) fn set_apply_began(&self, now: Duration) {
        self.apply_began_ms.store(u64::try_from(now.as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// For how long apply has begun no input.
    pub(in crate::runtime) fn apply_pause(&self, now: Duration) -> Duration {
        now.saturating_sub(Duration::from_millis(self.apply_began_ms.load(Ordering::Relaxed)))
    }

    /// Removes the group. This ends all watches of its applied index.
    pub(super) fn forget(&self, group: GroupId) {
        self.applied.lock().remove(&group);
    }

    pub(in crate::runtime) fn watch_applied(&self, group: GroupId) -> Option<watch::Receiver<RaftIndex>> {
        self.applied.lock().get(&group).map(watch::Sender::subscribe)
    }

    pub(in crate::runtime) fn status(&self, group: GroupId) -> Option<Arc<GroupStatus>> {
        let shown = self.statuses.borrow();
        let at = shown.binary_search_by_key(&group, |status| status.group).ok()?;
        shown.get(at).cloned()
    }

    pub(in crate::runtime) fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.status(group)?.leader
    }

    pub(in crate::runtime) fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }
}

#[cfg(test)]
mod tests {
    use tidelog_consensus::core::{HaltReason, Remedy};
    use tidelog_wire::ids::ReplicaId;

    use super::*;

    fn status(replica: u64) -> GroupStatus {
        let group = GroupId(1);
        let reason = HaltReason::Outside { group, remedy: Remedy::Restart, message: String::new() };
        GroupStatus::halted(group, ReplicaId(replica), reason)
    }

    /// Regression test. An idle node published the same statuses at each tick. So every watcher
    /// woke up 40 times a second and looked at all groups.
    #[test]
    fn an_unchanged_status_wakes_no_watcher() {
        let published = PublishedState::new(Arc::new(Catalogue::genesis(&[], &[])), Vec::new());
        let mut watching = published.statuses.subscribe();
        let mut woken = |change: Option<GroupStatus>| {
            published.change(std::iter::once((GroupId(1), change)));
            let woken = watching.has_changed().unwrap();
            watching.mark_unchanged();
            woken
        };

        assert!(!woken(None));
        assert!(woken(Some(status(1))));
        assert!(!woken(Some(status(1))));
        assert!(woken(Some(status(2))));
        assert!(woken(None));
    }
}
