//! Runs the maintenance tasks. A node may lead thousands of logs, so the tasks share the work of finding and
//! examining them:
//!
//! - **The logs that this node leads.** The list is built once for all tasks, and again only after a channel,
//!   a setting or a leader has changed. A task keeps the logs whose settings concern it in a [`Selection`].
//!   So a pass costs nothing for the other logs.
//! - **The segments** of these logs: their sizes and times. Each file is examined once.
//! - **Proposals.** One pass of a task makes at most [`PROPOSALS_MAX`], so that it does not flood the raft
//!   groups. The logs take turns ([`Rotation`]).
//! - **Unconfirmed removals** ([`Removals`]). A raft group may apply a removal of old records after its
//!   proposal has timed out. The node remembers such a removal, so that it can still report it to operators.
//!
//! The scheduler makes a task wait for another task only while both examine the segments of the same log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_consensus::core::Role;
use tidelog_engine::log::OldSegments;
use tidelog_state::channels::{Channel, ChannelState};
use tidelog_state::command::Command;
use tidelog_state::logs::LogCommand;
use tidelog_state::machine::Catalogue;
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::{GroupId, LogId, Term};

use super::removals::Removals;
use crate::runtime::{NodeHandle, Pace};

/// How long a task waits for the newest settings, and for the outcome of a proposal.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(2);
/// Maximum number of proposals that a task makes at once.
pub(super) const PROPOSALS_MAX: usize = 256;

/// Work that is repeated after a pause.
pub(super) trait Task: Send + 'static {
    /// Does what is due now. The end of the node may drop the future at any point.
    fn run_pass(&mut self) -> impl Future<Output = ()> + Send;
}

/// A log that this node leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LedLog {
    pub(super) group: GroupId,
    pub(super) term: Term,
    pub(super) log: LogId,
}

/// The groups that this node leads, and their logs in active channels.
#[derive(Debug)]
pub(super) struct LedLogs {
    catalogue: Arc<Catalogue>,
    pub(super) groups: BTreeMap<GroupId, Term>,
    /// Sorted by log.
    pub(super) logs: Vec<LedLog>,
}

impl LedLogs {
    fn new(catalogue: Arc<Catalogue>, groups: BTreeMap<GroupId, Term>) -> Self {
        let active = catalogue.channels().filter(|channel| channel.state == ChannelState::Active);
        let led = |(log, group)| Some(LedLog { group, term: *groups.get(&group)?, log });
        let mut logs: Vec<LedLog> = active.flat_map(Channel::logs).filter_map(led).collect();
        logs.sort_unstable_by_key(|led| led.log);
        Self { catalogue, groups, logs }
    }

    pub(super) fn contains(&self, log: LogId) -> bool {
        self.logs.binary_search_by_key(&log, |led| led.log).is_ok()
    }
}

/// What the tasks share.
#[derive(Debug, Default)]
struct Cache {
    /// `None` before the first pass.
    led: Option<Arc<LedLogs>>,
    /// Only of led logs. Each has a lock of its own, because reading its files may take long.
    segments: BTreeMap<LogId, Arc<Mutex<OldSegments>>>,
}

impl Cache {
    /// The led logs. Builds the list only if channels, settings or the led groups have changed.
    fn led_logs(&mut self, catalogue: Arc<Catalogue>, groups: BTreeMap<GroupId, Term>) -> Arc<LedLogs> {
        let is_current =
            |led: &&Arc<LedLogs>| led.catalogue.shares_settings(&catalogue) && led.groups == groups;
        if let Some(led) = self.led.as_ref().filter(is_current) {
            return Arc::clone(led);
        }

        let led = Arc::new(LedLogs::new(catalogue, groups));
        self.segments.retain(|log, _| led.contains(*log));
        Arc::clone(self.led.insert(led))
    }

    fn segments(&mut self, log: LogId) -> Arc<Mutex<OldSegments>> {
        // A long pass may still work on a log that this node no longer leads.
        if !self.led.as_ref().is_some_and(|led| led.contains(log)) {
            return Arc::default();
        }
        Arc::clone(self.segments.entry(log).or_default())
    }
}

/// The scheduler of one node. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct Scheduler {
    pub(super) node: NodeHandle,
    pub(super) removals: Arc<Removals>,
    cache: Arc<Mutex<Cache>>,
}

impl Scheduler {
    pub(super) fn new(node: NodeHandle) -> Self {
        Self { node, removals: Arc::default(), cache: Arc::default() }
    }

    /// Runs the passes of `task` with a `pause` between them, until the node stops.
    pub(super) fn repeat(&self, name: &'static str, pause: Duration, mut task: impl Task) {
        let executor = self.node.executor();
        self.node.spawn(name, Pace::Regular, async move {
            loop {
                task.run_pass().await;
                executor.sleep(pause).await;
            }
        });
    }

    /// The groups and logs that this node leads now.
    pub(super) fn led_logs(&self) -> Arc<LedLogs> {
        let statuses = self.node.group_status();
        let led = statuses.iter().filter(|status| status.role == Role::Leader && status.serves);
        let groups = led.map(|status| (status.group, status.term)).collect();
        self.cache.lock().led_logs(self.node.catalogue(), groups)
    }

    /// Calls `read` with what is known about the segment files of a led log.
    pub(super) fn with_segments<T>(&self, log: LogId, read: impl FnOnce(&mut OldSegments) -> T) -> T {
        let segments = self.cache.lock().segments(log);
        read(&mut segments.lock())
    }

    /// The catalogue with all settings that were committed before the call. `None` if that takes too long,
    /// for example because the meta group has no leader.
    pub(super) async fn current_catalogue(&self) -> Option<Arc<Catalogue>> {
        self.node.confirm_catalogue(ANSWER_MAX).await.then(|| self.node.catalogue())
    }

    /// Proposes `command` before it returns. The future has the outcome
    /// after [`ANSWER_MAX`] at the latest, or `None`. A later pass makes up for a lost proposal.
    pub(super) fn propose(
        &self,
        group: GroupId,
        log: LogId,
        command: LogCommand,
    ) -> impl Future<Output = Option<Outcome>> + Send + use<> {
        self.submit(group, Command::Log { log, command })
    }

    fn submit(
        &self,
        group: GroupId,
        command: Command,
    ) -> impl Future<Output = Option<Outcome>> + Send + use<> {
        // As a task, so that the time limits of many proposals run at the same time.
        let answer = self.node.executor().start(self.node.submit(group, command, ANSWER_MAX));
        async move {
            let answer = answer.await.ok()?;
            tracing::debug!(%group, ?answer, "the group answered a proposal of maintenance");
            answer.ok()
        }
    }

    /// Makes all replicas of the group take a checkpoint. Does not wait for it.
    pub(super) fn propose_checkpoint(&self, group: GroupId) {
        let outcome = self.submit(group, Command::Checkpoint);
        self.node.executor().spawn(Box::pin(async move { drop(outcome.await) }));
    }
}

/// The led logs whose settings concern one task, each with these settings.
#[derive(Debug)]
pub(super) struct Selection<T>(Option<(Arc<LedLogs>, SelectedLogs<T>)>);

/// Sorted by log.
pub(super) type SelectedLogs<T> = Arc<[(LedLog, T)]>;

impl<T: Copy> Selection<T> {
    pub(super) const fn new() -> Self {
        Self(None)
    }

    /// The logs of `led` for whose channel `settings` returns something. Calls it once for each channel, and
    /// only if `led` is another list than at the last call.
    pub(super) fn of(
        &mut self,
        led: &Arc<LedLogs>,
        settings: impl Fn(&Catalogue, &Channel) -> Option<T>,
    ) -> SelectedLogs<T> {
        if let Some((_, selected)) = self.0.as_ref().filter(|(known, _)| Arc::ptr_eq(known, led)) {
            return Arc::clone(selected);
        }

        let channels = led.logs.chunk_by(|left, right| left.log.generation == right.log.generation);
        let with_settings = channels.filter_map(|logs| {
            let found = settings(&led.catalogue, led.catalogue.channel_of(logs.first()?.log.generation)?)?;
            Some(logs.iter().map(move |led| (*led, found)))
        });
        let selected: SelectedLogs<T> = with_settings.flatten().collect();
        self.0 = Some((Arc::clone(led), Arc::clone(&selected)));
        selected
    }
}

/// Lets logs take turns if more of them need a proposal than one pass makes.
#[derive(Debug, Default)]
pub(super) struct Rotation {
    /// The last log with a proposal. The next pass begins after it.
    last: Option<LogId>,
}

impl Rotation {
    /// Leaves the proposals of this pass in `due`: the lowest rank first, then the logs that have waited
    /// longest. `order` returns the rank and the log.
    pub(super) fn limit<T, R: Ord>(&mut self, due: &mut Vec<T>, order: impl Fn(&T) -> (R, LogId)) {
        due.sort_by_key(|due| {
            let (rank, log) = order(due);
            (rank, Some(log) <= self.last, log)
        });
        due.truncate(PROPOSALS_MAX);
        self.last = due.last().map(|due| order(due).1).or(self.last);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeSet;

    use tidelog_state::channels::settings::{Setting, Settings};
    use tidelog_state::command::MetaCommand;
    use tidelog_wire::ids::{Generation, Partition};

    use super::super::test_catalogue::with_one_channel;
    use super::*;

    const GROUP: GroupId = GroupId(1);

    fn log(partition: u32) -> LogId {
        LogId { generation: Generation(1), partition: Partition(partition) }
    }

    #[test]
    fn logs_and_settings_are_listed_again_only_after_a_change() {
        let catalogue = Arc::new(with_one_channel(3));
        let mut cache = Cache::default();
        let mut selection = Selection::new();
        let calls = Cell::new(0);
        let mut pass = |catalogue: &Arc<Catalogue>, groups: &[(GroupId, Term)]| {
            let led = cache.led_logs(Arc::clone(catalogue), groups.iter().copied().collect());
            let selected = selection.of(&led, |_, _| Some(calls.replace(calls.get() + 1)));
            (selected.len(), selected.first().map(|(led, _)| led.term), calls.get())
        };

        assert_eq!(pass(&catalogue, &[(GROUP, Term(2))]), (3, Some(Term(2)), 1), "once for each channel");
        assert_eq!(pass(&catalogue, &[(GROUP, Term(2))]), (3, Some(Term(2)), 1), "nothing has changed");
        let changed = |command| {
            let mut changed = Catalogue::clone(&catalogue);
            changed.apply(command);
            Arc::new(changed)
        };
        let minted = changed(MetaCommand::MintProducer);

        assert_eq!(pass(&minted, &[(GROUP, Term(2))]), (3, Some(Term(2)), 1), "the same channels");
        assert_eq!(pass(&catalogue, &[(GROUP, Term(3))]), (3, Some(Term(3)), 2), "a new term");
        let set = Settings::from([(Setting::RetentionRecords, 5)]);
        let limited = changed(MetaCommand::ChangeDefaults { prefix: String::new(), set, reset: Vec::new() });
        assert_eq!(pass(&limited, &[(GROUP, Term(3))]), (3, Some(Term(3)), 3), "other defaults");

        let other = Arc::new(with_one_channel(4));
        assert_eq!(pass(&other, &[(GROUP, Term(3))]), (4, Some(Term(3)), 4), "another catalogue");
        assert_eq!(pass(&other, &[]), (0, None, 4), "another node leads");
    }

    #[test]
    fn segments_are_remembered_only_while_this_node_leads_their_log() {
        let catalogue = Arc::new(with_one_channel(1));
        let mut cache = Cache::default();
        cache.led_logs(Arc::clone(&catalogue), [(GROUP, Term(2))].into());
        assert!(Arc::ptr_eq(&cache.segments(log(0)), &cache.segments(log(0))));
        cache.led_logs(catalogue, BTreeMap::new());
        cache.segments(log(0));
        assert!(cache.segments.is_empty());
    }

    #[test]
    fn every_log_gets_its_turn_although_all_stay_due() {
        let mut rotation = Rotation::default();
        let mut served = BTreeSet::new();
        for _ in 0..3 {
            let mut due: Vec<LogId> = (0..700).map(log).collect();
            rotation.limit(&mut due, |due| (*due != log(699), *due));
            assert_eq!((due.len(), due[0]), (PROPOSALS_MAX, log(699)), "the lowest rank is always first");
            served.extend(due);
        }
        assert_eq!(served.len(), 700);
    }
}
