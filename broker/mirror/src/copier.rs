//! Copies the records of a mirror: the leader of each mirrored log fetches batches from the source, and
//! proposes them.
//!
//! A leader can change at any moment, and a node may lead thousands of mirrored logs. So the copier needs no
//! state outside of the logs, and the logs share connections. A *follower* copies one partition. A *feed* is
//! the connection to one broker of the source. An *upstream* has what the followers of one mirror share.
//!
//! ```text
//! run ---- one for each mirror ----> upstream: leaders at the source, rate, stored progress
//!  |                                     | one for each broker
//!  | one for each log that               v
//!  '--- this node leads ---> follower <- feed: one connection, one fetch session
//!                               | answer: whole batches, or a fault
//!                               v
//!                            raft entry
//! ```
//!
//! The log end is the only progress that the copier needs. Each raft entry names the log end that it continues,
//! and the *chain* (the running hash of the log) at that end. Apply refuses an entry that does not fit. So any
//! task may be dropped at any moment, and a new leader needs no hand-over. An idle log costs nothing: its
//! follower sleeps, and the source's fetch session remembers its offset.
//!
//! Not here: converting transaction markers, filling offsets without records, and advancing the log start. Each
//! replica does that when it applies the source's bytes (`tidelog_state::mirrors`).

pub mod answer;
mod fault;
mod feed;
mod follower;
mod progress;
mod session;
#[cfg(test)]
pub(crate) mod tests;
mod upstream;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_messages::protocol::MirrorState;
use tidelog_state::channels::settings::Setting;
use tidelog_state::machine::Catalogue;
use tidelog_state::mirrors::Mirror;
use tidelog_wire::ids::{GroupId, LogId};
use tokio::sync::oneshot;

use crate::Mirrors;
pub use fault::Fault;
use follower::Follower;
pub use progress::Progress;
use progress::Tracker;
use upstream::{Duties, Upstream};

/// How often a node with a mirror looks for new leaders. The statuses of its raft groups change with each
/// entry.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// Shortest and longest time between two notes of an idle log's progress.
const NOTE_INTERVAL: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// The logs that this node copies.
#[derive(Debug, Default)]
pub struct Copier {
    trackers: Mutex<BTreeMap<LogId, Arc<Tracker>>>,
    /// The feeds of all mirrors. They share the memory equally.
    feeds: AtomicUsize,
    /// After a reconnect, all followers read their last batch. They take turns.
    reading: tokio::sync::Mutex<()>,
}

impl Copier {
    /// How far the copy of `log` is. `None` unless this node leads the log, and its mirror follows the source.
    #[must_use]
    pub fn progress(&self, log: LogId) -> Option<Progress> {
        let tracker = self.trackers.lock().get(&log).cloned();
        tracker.map(|tracker| tracker.progress())
    }
}

/// A running task. It ends when this is dropped.
type Task = oneshot::Receiver<()>;

/// The tasks of one mirror on this node.
struct MirrorTasks {
    upstream: Arc<Upstream>,
    followers: BTreeMap<LogId, (Arc<Tracker>, Task)>,
    _task: Task,
}

/// Starts and ends tasks as the catalogue and the leaders change, until the node ends.
pub(crate) async fn run(mirrors: Arc<Mirrors>) {
    let mut changes = mirrors.handle.watch_catalogue();
    let mut running = BTreeMap::new();
    let mut known = None;
    while changes.has_changed().is_ok() {
        let (has_changed, catalogue) = {
            let current = changes.borrow_and_update();
            (current.has_changed(), Arc::clone(&current))
        };
        let led = led_groups(&mirrors);
        if has_changed || known.as_ref() != Some(&led) {
            running = adjust(&mirrors, &catalogue, &led, running);
        }

        known = Some(led);
        if catalogue.mirrors().next().is_some() {
            mirrors.effects().sleep(LOOK_INTERVAL).await;
        } else if changes.changed().await.is_ok() {
            known = None;
        }
    }
}

fn led_groups(mirrors: &Mirrors) -> BTreeSet<GroupId> {
    let here = mirrors.broker.node();
    let statuses = mirrors.handle.group_status();
    let led = statuses.iter().filter(|status| status.serves && status.leader == Some(here));
    led.map(|status| status.group).collect()
}

/// The tasks that should run, by the id of their mirror. It keeps those of `before` that are still needed.
fn adjust(
    mirrors: &Arc<Mirrors>,
    catalogue: &Catalogue,
    led: &BTreeSet<GroupId>,
    mut before: BTreeMap<u64, MirrorTasks>,
) -> BTreeMap<u64, MirrorTasks> {
    let mut running = BTreeMap::new();
    let mut trackers = BTreeMap::new();
    for (name, mirror) in catalogue.mirrors().filter(|(_, mirror)| mirror.state == MirrorState::Following) {
        let duties = duties(catalogue, name, mirror, led);
        if duties.logs.is_empty() {
            continue;
        }

        let executor = &mirrors.effects().executor;
        let kept =
            before.remove(&mirror.id).filter(|kept| kept.upstream.shared.cluster_id == mirror.cluster_id);
        let mut tasks = kept.unwrap_or_else(|| {
            let upstream = Arc::new(Upstream::new(mirrors, name, &mirror.cluster_id));
            let task = executor.start(Box::pin(Arc::clone(&upstream).run()));
            MirrorTasks { upstream, followers: BTreeMap::new(), _task: task }
        });
        let duties = tasks.upstream.assign(duties);
        let mut earlier = std::mem::take(&mut tasks.followers);

        for &(_, log) in &duties.logs {
            let follower = earlier.remove(&log).or_else(|| {
                let tracker = Arc::new(Tracker::default());
                let follower = Follower::new(&tasks.upstream, catalogue, log, &tracker)?;
                Some((tracker, executor.start(Box::pin(follower.run()))))
            });
            if let Some((tracker, task)) = follower {
                trackers.insert(log, Arc::clone(&tracker));
                tasks.followers.insert(log, (tracker, task));
            }
        }
        running.insert(mirror.id, tasks);
    }

    *mirrors.copier.trackers.lock() = trackers;
    running
}

fn duties(catalogue: &Catalogue, name: &str, mirror: &Mirror, led: &BTreeSet<GroupId>) -> Duties {
    let mut duties = Duties { note_interval: NOTE_INTERVAL.1, ..Duties::default() };
    let mut all = 0;
    for (channel, _) in catalogue.mirrored(name).filter(|(channel, _)| channel.is_live()) {
        all += u64::from(channel.partitions());
        let known = duties.logs.len();
        duties
            .logs
            .extend(channel.logs().filter(|(_, group)| led.contains(group)).map(|(log, group)| (group, log)));
        if duties.logs.len() == known {
            continue;
        }

        duties.topics.push(channel.name.clone());
        let settings = catalogue.settings(channel);
        if settings.compacts() {
            // The next leader should find most of the time until the deadline of compaction left.
            let part = Duration::from_millis(settings.number(Setting::DeleteRetentionMs).unsigned_abs() / 8);
            duties.note_interval = part.clamp(NOTE_INTERVAL.0, duties.note_interval);
        }
    }

    duties.logs.sort_unstable();
    let own = tidelog_wire::lengths::wide(duties.logs.len());
    duties.rate = mirror.spec.rate.map(|rate| (rate.saturating_mul(own) / all.max(1)).max(1));
    duties
}
