//! The simulated world: nodes, network, clients and faults, in one thread and in virtual time.
//!
//! 1. The nodes run until the next event of the schedule, or until one of them reports something
//!    ([`crate::environment::processes`]).
//! 2. The world passes each report to the checkers, in the order in which it happened.
//! 3. Events are what people, clients and hardware do: requests, faults, changes of the cluster.
//!
//! [`World::run`] first simulates a phase with faults. Then it repairs everything, and the cluster
//! must work again and all replicas must agree. At last it restores the backups of the run. The trace
//! records what happened. The first violation ends the run.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_node::runtime::{NodeHandle, Start, StartError};
use tidelog_state::versions::TEST_APPLY_VERSION;
use tidelog_wire::ids::{Generation, GroupId, NodeId, Term};

use crate::assertions;
use crate::backups::Backups;
use crate::chance::Chance;
use crate::clients::Clients;
use crate::clients::connections::{Arrival, Connections};
use crate::clients::protocol::ClientId;
use crate::coverage::{Coverage, CoverageEvent};
use crate::environment::network::Links;
use crate::environment::processes::Processes;
use crate::environment::store::Store;
use crate::evidence::StartedRequest;
use crate::faults::clocks::Clocks;
use crate::faults::cluster_settings::SettingsOperator;
use crate::faults::copies::OldDisk;
use crate::faults::focus::FocusState;
use crate::faults::keys::KeyOperator;
use crate::faults::operator::{Loss, Survey};
use crate::faults::scaling::ScalingState;
use crate::faults::volumes::Volumes;
use crate::faults::{FaultEnd, clock_error};
use crate::keys::{CONTROL, MARKER};
use crate::node::{NodeProcess, Report, SimNode};
use crate::oracle::{Oracles, Violation};
use crate::schedule::{Micros, Schedule};
use crate::settings::{Focus, Settings};
use crate::trace::Trace;

/// A run with more events and reports than this is stuck in a loop.
const EVENTS_MAX: u64 = 20_000_000;
/// Time between two checks of the connections.
const CONNECTIONS_MICROS: u64 = 50_000;
/// Time between two samples of the state of all nodes.
const SAMPLE_MICROS: u64 = 300_000;

/// Without checkers, a run that does not converge ends this long after its last fault.
const UNCHECKED_CALM_MICROS: u64 = 30_000_000;

/// Whether a violated property ends the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Checkers {
    On,
    Off,
}

impl Checkers {
    fn judge(self, result: Result<(), Violation>) -> Result<(), Violation> {
        match self {
            Self::On => result,
            Self::Off => Ok(()),
        }
    }
}

/// A scheduled event.
#[derive(Debug)]
pub(crate) enum Event {
    Arrival(Arrival),
    Wake {
        client: ClientId,
    },
    /// Connects nodes, and ends silent connections.
    Connections,
    /// Looks at the state of all nodes.
    Sample,
    Operate,
    /// The next split, or another change that makes groups move.
    Scale,
    /// Lets the next planned loss happen, if all nodes are ready.
    LoseNext,
    Fault,
    /// The next trouble of a run with a focus.
    Trouble,
    DamageEntries,
    ChangeClocks,
    /// Machines may boot with a wrong volume, or get the right one back.
    Volumes,
    /// The next trouble while nodes found their cluster.
    DisturbFounding,
    /// Begins a backup, or looks whether the running one has ended.
    Backup,
    /// The run looks at the scheduled backups.
    ScheduledBackups,
    /// The same for a command about keys.
    Keys,
    /// The same for a change of cluster settings.
    ClusterSettings,
    FaultEnd(FaultEnd),
    Restart {
        node: NodeId,
    },
    StormEnds,
    CheckConvergence,
}

/// Counters of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// How often each expected event occurred.
    pub coverage: Coverage,
    /// Number of node crashes, whatever their cause.
    pub crashes: u64,
    /// Number of simulated events and reports.
    pub events: u64,
}

/// The simulated world of one seed.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) settings: Settings,
    pub(crate) schedule: Schedule<Event>,
    pub(crate) processes: Arc<Processes<Report>>,
    pub(crate) links: Arc<Links>,
    pub(crate) store: Arc<Store>,
    pub(crate) nodes: BTreeMap<NodeId, SimNode>,
    pub(crate) clients: Clients,
    pub(crate) connections: Connections,
    /// The requests that nodes work on, by number.
    pub(crate) served: BTreeMap<u64, StartedRequest>,
    /// The node that has last extended the session of each member of a consumer group.
    pub(crate) coordinators: BTreeMap<ClientId, NodeId>,
    pub(crate) oracles: Oracles,
    pub(crate) trace: Trace,
    pub(crate) chance: Chance,
    pub(crate) clocks: Clocks,
    pub(crate) coverage: Coverage,
    crashes: u64,
    events: u64,
    /// The next new node gets this id or a higher one.
    pub(crate) next_node: u64,
    /// The last requested leadership transfer of each group: its target, and the term of the
    /// request.
    pub(crate) asked_to_lead: BTreeMap<GroupId, (NodeId, Term)>,
    /// Nodes whose machine stops during one of the next disk operations, with the crash that
    /// follows.
    pub(crate) doomed: BTreeMap<NodeId, Crash>,
    /// Time of the last request for a new group, or to drain a node.
    pub(crate) change_asked: Micros,
    /// The question of the operator whether all nodes are ready.
    pub(crate) survey: Option<Survey>,
    /// Losses that wait until all nodes are ready.
    pub(crate) losses: VecDeque<Loss>,
    /// Failed machines that the operator removes from the cluster, with their numbers of processes.
    pub(crate) removed: BTreeMap<NodeId, u64>,
    /// Old copies of disks.
    pub(crate) copies: BTreeMap<NodeId, OldDisk>,
    /// Nodes that run on an old copy of their disk, and that the cluster has not informed yet.
    pub(crate) untold: BTreeSet<NodeId>,
    /// Nodes that were the only voter of a group at any time.
    pub(crate) alone: BTreeSet<NodeId>,
    pub(crate) calm: bool,
    pub(crate) calm_since: Micros,
    /// Whether the run has continued for some minutes without faults.
    pub(crate) has_lingered: bool,
    /// The last look found nothing to wait for.
    pub(crate) has_settled: bool,
    /// The number of replicas that was requested for a channel.
    pub(crate) replica_counts: BTreeMap<Generation, u32>,
    /// Since when the cluster has been whole again, and no client has begun transactions.
    pub(crate) transactions_left: Option<Micros>,
    pub(crate) converged: bool,
    pub(crate) focused: FocusState,
    pub(crate) volumes: Volumes,
    pub(crate) scaling: ScalingState,
    /// `None` in a run without backups.
    pub(crate) backups: Option<Backups>,
    /// `None` in a run without encryption.
    pub(crate) keys: Option<KeyOperator>,
    /// `None` in a run without cluster settings.
    pub(crate) cluster_settings: Option<SettingsOperator>,
}

impl World {
    /// Creates the world of `settings`. All nodes start with empty disks.
    #[must_use]
    pub(crate) fn new(settings: Settings, lines: bool) -> Self {
        let mut chance = Chance::new(settings.seed);
        let processes = Processes::new(chance.fork(3), settings.disk_micros);
        let links = Links::new(chance.fork(2), settings.network);
        let store = Store::new(Chance::new(settings.seed).fork(5));
        let store = Arc::new(store.with_failing_reads(settings.store_read_fails_one_in));
        let clients = Clients::new(&settings, &mut chance);
        let mut world = Self {
            schedule: Schedule::default(),
            backups: Backups::of(&settings, &processes),
            keys: KeyOperator::of(&settings, &processes),
            cluster_settings: SettingsOperator::of(&settings, &processes),
            processes,
            links,
            store,
            nodes: BTreeMap::new(),
            clients,
            connections: Connections::default(),
            served: BTreeMap::new(),
            coordinators: BTreeMap::new(),
            oracles: Oracles::default(),
            trace: Trace::new(lines),
            clocks: Clocks::of(&settings),
            chance,
            coverage: Coverage::default(),
            crashes: 0,
            events: 0,
            next_node: settings.nodes,
            asked_to_lead: BTreeMap::new(),
            doomed: BTreeMap::new(),
            change_asked: Micros(0),
            survey: None,
            losses: VecDeque::new(),
            removed: BTreeMap::new(),
            copies: BTreeMap::new(),
            untold: BTreeSet::new(),
            alone: BTreeSet::new(),
            calm: false,
            calm_since: Micros(0),
            has_lingered: false,
            has_settled: false,
            replica_counts: BTreeMap::new(),
            transactions_left: None,
            converged: false,
            focused: FocusState::default(),
            volumes: Volumes::default(),
            scaling: ScalingState::of(&settings),
            settings,
        };

        world.instruct_checkers();
        let clocks_far_off = world.chance.one_in(4);
        let voters: Vec<NodeId> = (0..world.settings.nodes).map(NodeId).collect();
        for node in &voters {
            let disk = SimDisk::new(world.chance.draw());
            let ahead = clock_error(&mut world.chance, clocks_far_off);
            let oldest = if world.settings.mixes_releases { 1 } else { TEST_APPLY_VERSION.into() };
            let release = world.chance.between(oldest, TEST_APPLY_VERSION.into());
            let start = Start::Bootstrap { voters: voters.clone() };
            world.add(*node, disk, start, ahead, u16::try_from(release).unwrap_or(TEST_APPLY_VERSION));
        }

        for client in world.clients.ids() {
            let delay = world.chance.between(1_000, 500_000);
            world.schedule.after(delay, Event::Wake { client });
        }
        world.schedule_first_events();
        world
    }

    /// Tells the checkers what the settings allow.
    fn instruct_checkers(&mut self) {
        self.oracles.compaction.keeping(self.settings.tombstones_ms);
        self.oracles.log_start.minority = self.clocks.minority(self.settings.nodes);
        self.oracles.queues.begin(&self.settings.queues.groups);
        let marker = if self.settings.encryption.from_start { MARKER } else { CONTROL };
        self.oracles.encryption.marker = self.keys.as_ref().map(|_| marker);
    }

    fn schedule_first_events(&mut self) {
        self.schedule.after(1, Event::Connections);
        self.schedule.after(1_500_000, Event::ChangeClocks);
        self.schedule.after(SAMPLE_MICROS, Event::Sample);
        self.schedule.after(self.settings.fault_micros, Event::Fault);
        if self.settings.focus.is_some() {
            // A guest needs some seconds to get a permission.
            let delay = if self.settings.focus == Some(Focus::CutOff) { 3_000_000 } else { 1_000_000 };
            self.schedule.after(delay, Event::Trouble);
        }
        if self.settings.founds_by_rule {
            let delay = self.chance.below(400_000);
            self.schedule.after(delay, Event::DisturbFounding);
        }

        if self.settings.scaling.has_splits() {
            self.schedule.after(800_000, Event::Scale);
        }
        if self.settings.unmounts {
            self.schedule.after(1_000_000, Event::Volumes);
        }
        if self.settings.entry_damage_micros > 0 {
            self.schedule.after(self.settings.entry_damage_micros, Event::DamageEntries);
        }
        if self.settings.operator_micros > 0 && !self.settings.operator.is_empty() {
            self.schedule.after(self.settings.operator_micros, Event::Operate);
        }

        if self.backups.is_some() {
            self.schedule.after(1_000_000, Event::Backup);
        }
        if self.settings.backups.schedule.is_some() {
            self.schedule.after(0, Event::ScheduledBackups);
        }
        if self.keys.is_some() {
            let delay = 500_000 + self.chance.below(self.settings.encryption.pause_micros);
            self.schedule.after(delay, Event::Keys);
        }

        if self.cluster_settings.is_some() {
            self.schedule.after(1_000_000, Event::ClusterSettings);
        }
        self.schedule.after(self.settings.storm_micros, Event::StormEnds);
    }

    /// Adds a machine, or replaces the disk of one that is down, and starts it.
    pub(crate) fn add(&mut self, node: NodeId, disk: SimDisk, start: Start, ahead_ms: i64, release: u16) {
        let mut state = SimNode::new(node, disk, self.start_of(node, start));
        state.apply_version_max = release;
        state.lacks_archive = matches!(state.start, Start::Join) && self.shares_archive();
        state.tick_micros = self.chance.between(22_500, 27_500);

        let removed = self.removed.remove(&node);
        state.sessions = self.nodes.get(&node).map(|before| before.sessions).or(removed).unwrap_or(0);
        self.nodes.insert(node, state);
        self.set_clock(node, ahead_ms);
        self.untold.remove(&node);
        self.restart(node);
    }

    /// Simulates the whole run.
    ///
    /// # Errors
    /// The first violation.
    pub(crate) fn run(&mut self) -> Result<(), Violation> {
        while !self.converged {
            self.step(Checkers::On)?;
        }
        self.check_markers()?;
        self.restore_backups()
    }

    /// Simulates the run until the first panic, and ignores all violations. So only the assertions of the product can fail.
    pub(crate) fn run_without_checkers(&mut self) {
        while !self.converged && assertions::first_panic().is_none() {
            let is_over = self.calm && self.schedule.now().0 > self.calm_since.0 + UNCHECKED_CALM_MICROS;
            if is_over || self.step(Checkers::Off).is_err() {
                return;
            }
        }
    }

    /// Handles the next reports of the nodes, or else the next event.
    fn step(&mut self, checkers: Checkers) -> Result<(), Violation> {
        let Some(next) = self.schedule.next() else {
            return Err(Violation::of("the run completes", "there are no more events".to_owned()));
        };
        let reports = self.processes.run(next);
        self.schedule.advance(self.processes.now());

        let is_event = reports.is_empty();
        for (process, report) in reports {
            self.count()?;
            checkers.judge(self.hear(process, report))?;
        }

        if is_event && let Some(event) = self.schedule.pop() {
            self.count()?;
            checkers.judge(self.happen(event))?;
        }
        self.crash_stopped();
        checkers.judge(self.store.scanner.check())
    }

    fn count(&mut self) -> Result<(), Violation> {
        self.events = self.events.saturating_add(1);
        if self.events <= EVENTS_MAX {
            return Ok(());
        }
        Err(Violation::of("the run completes", format!("not complete after {} events", self.events)))
    }

    fn happen(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Arrival(arrival) => self.arrives(arrival),
            Event::Wake { client } => self.client_wakes(client),
            Event::Connections => {
                self.links.tend(self.schedule.now());
                self.schedule.after(CONNECTIONS_MICROS, Event::Connections);
                Ok(())
            }
            Event::ChangeClocks => {
                self.change_clocks();
                Ok(())
            }
            Event::Sample => {
                let pause = if self.has_lingered { SAMPLE_MICROS.saturating_mul(100) } else { SAMPLE_MICROS };
                self.schedule.after(pause, Event::Sample);
                self.drain_failed();
                self.check_founding()?;
                self.sample()
            }
            Event::Operate => self.operate(),
            Event::Scale => {
                self.scale();
                Ok(())
            }
            Event::LoseNext => {
                self.lose_next();
                Ok(())
            }
            Event::Fault => {
                self.fault();
                Ok(())
            }
            Event::Volumes => self.change_volumes(),
            Event::Trouble => self.trouble(),
            Event::DamageEntries => {
                self.damage_entries();
                Ok(())
            }
            Event::DisturbFounding => {
                self.disturb_founding();
                Ok(())
            }
            Event::Backup => {
                self.tend_backups();
                Ok(())
            }
            Event::ScheduledBackups => {
                self.watch_scheduled_backups();
                Ok(())
            }
            Event::Keys => {
                self.tend_keys();
                Ok(())
            }
            Event::ClusterSettings => self.tend_cluster_settings(),
            Event::FaultEnd(end) => self.fault_ends(end),
            Event::Restart { node } => {
                self.trouble_start(node)?;
                self.restart(node);
                Ok(())
            }
            Event::StormEnds => self.storm_ends(),
            Event::CheckConvergence => self.check_convergence(),
        }
    }

    /// A process of a node reports something.
    fn hear(&mut self, process: u64, report: Report) -> Result<(), Violation> {
        let is_it = |running: &NodeProcess| running.process.number == process;
        let node = self.nodes.iter().find(|(_, state)| state.running.as_ref().is_some_and(is_it));
        // The process may have been killed after an earlier report.
        let Some((node, _)) = node else { return self.hear_wrong_volume(process, report) };
        let node = *node;

        match report {
            Report::Started(handle) => self.started(node, handle),
            Report::NotStarted(error) => self.not_started(node, &error),
            Report::Fatal(why) => self.died(node, &why),
            Report::Rejoins(reformat) => self.rejoins(node, &reformat),
            Report::Stopped => {
                self.stopped(node);
                Ok(())
            }
            Report::IsReady(readiness) => self.is_ready(node, &readiness),
            Report::Throttled => {
                self.coverage.note(CoverageEvent::Throttled);
                Ok(())
            }
            Report::Serves(call) => {
                self.record_served(call);
                Ok(())
            }
            Report::Responds(call, response) => {
                self.record_response(&call, &response)?;
                self.respond(call, response);
                Ok(())
            }
            Report::HangsUp { connection } => {
                self.record_dropped(node, Some(connection));
                Ok(())
            }
            Report::Begins(replicas) => self.record_start(node, &replicas),
            Report::Receives(input) => self.record_input(node, *input),
            Report::Demands(demands) => self.record_demands(node, *demands),
            Report::Applies { group, entries, outcomes } => {
                self.record_applied(node, group, &entries, &outcomes)
            }
            Report::Accepts { session, group, message } => {
                self.record_accepted(node, session, group, &message)
            }
            Report::Fetches { from } => {
                self.record_fetch(node, from);
                Ok(())
            }
        }
    }

    fn started(&mut self, node: NodeId, handle: NodeHandle) -> Result<(), Violation> {
        self.trace.note(self.schedule.now(), "started", &[("node", node.get())]);
        let next = self.start_of(node, Start::Resume);
        let Some(state) = self.nodes.get_mut(&node) else { return Ok(()) };
        state.start = next;
        if let Some(running) = &mut state.running {
            running.handle = Some(handle);
        }

        self.backups.iter_mut().for_each(|backups| backups.add(state));
        self.keys.iter().for_each(|keys| keys.tool.add(state));
        self.cluster_settings.iter().for_each(|operator| operator.tool.add(state));
        self.reload_master_keys(node);
        self.check_absent(node)
    }

    fn not_started(&mut self, node: NodeId, error: &StartError) -> Result<(), Violation> {
        self.trace.words(self.schedule.now(), "not_started", &format!("node {node}: {error}"));
        match self.death_in_operation(node) {
            Some(crash) => {
                self.coverage.note(CoverageEvent::DieInOperation);
                self.crash(node, crash);
                Ok(())
            }
            // A server is started again.
            None if self.nodes.get(&node).is_some_and(|state| state.may_fail_to_start || state.is_full) => {
                self.crash(node, Crash::ProcessOnly);
                Ok(())
            }
            None if self.give_old_keys(node, error) => {
                self.crash(node, Crash::ProcessOnly);
                Ok(())
            }
            None => Err(Violation::of("a node restarts after every crash", format!("node {node}: {error}"))),
        }
    }

    /// A node ended its process. That is right only if its disk has failed.
    fn died(&mut self, node: NodeId, why: &str) -> Result<(), Violation> {
        self.trace.words(self.schedule.now(), "died", &format!("node {node}: {why}"));
        match self.death_in_operation(node) {
            Some(crash) => {
                self.coverage.note(CoverageEvent::DieInOperation);
                self.crash(node, crash);
                Ok(())
            }
            None => Err(Violation::of("only a failing disk ends a node", format!("node {node}: {why}"))),
        }
    }

    /// If the machine has stopped during a disk operation, returns the crash that must follow.
    /// Errors of its disk are then expected.
    pub(crate) fn death_in_operation(&self, node: NodeId) -> Option<Crash> {
        let stopped = self.nodes.get(&node).is_some_and(|state| state.disk.is_stopped());
        self.doomed.get(&node).copied().filter(|_| stopped)
    }

    /// Crashes the nodes whose machine has stopped during a disk operation.
    fn crash_stopped(&mut self) {
        for node in self.doomed.keys().copied().collect::<Vec<_>>() {
            if let Some(crash) = self.death_in_operation(node) {
                self.coverage.note(CoverageEvent::DieInOperation);
                self.crash(node, crash);
            }
        }
    }

    /// Ends the process of a node, and crashes its disk.
    pub(crate) fn kill(&mut self, node: NodeId, crash: Crash) {
        self.doomed.remove(&node);
        self.kill_on_wrong_volume(node, crash);
        self.cover_recovery(node);

        let Some(state) = self.nodes.get_mut(&node) else { return };
        let running = state.running.take();
        self.links.leave(node);

        let remains = running.as_ref().map(|running| self.processes.kill(running.process.number));
        state.disk.crash(crash);
        drop(remains);

        let Some(running) = running else { return };
        self.record_dropped(node, None);
        if matches!(crash, Crash::ProcessOnly | Crash::FailedSyncs) {
            self.reset_connections(node);
        }

        for write in running.persists.iter().flat_map(|persist| &persist.writes) {
            self.oracles.raft_logs.interrupted(node, write);
        }

        if let Some(handle) = &running.handle {
            self.copy_disk(node, handle.identity());
        }
        self.crashes = self.crashes.saturating_add(1);
        self.trace.words(self.schedule.now(), "crash", &format!("node {node}: {crash:?}"));
    }

    /// Crashes a node and schedules its restart.
    pub(crate) fn crash(&mut self, node: NodeId, crash: Crash) {
        self.kill(node, crash);
        // Sometimes the node is down so long that the others compact entries that it needs.
        let usual = if self.chance.one_in(3) { 2_000_000 } else { 200_000 };
        let down = self.chance.duration(usual).min(4_000_000);
        self.schedule.after(down, Event::Restart { node });
    }

    /// Starts a node, unless it is running.
    pub(crate) fn restart(&mut self, node: NodeId) {
        if self.scaling.dead == Some(node) {
            return;
        }

        self.prepare_clocks_for(node);
        let is_taken = self.is_taken(node) || self.start_on_wrong_volume(node);
        let Some(state) = self.nodes.get_mut(&node) else { return };
        if state.running.is_some() || is_taken {
            return;
        }
        if self.untold.remove(&node) {
            return self.throw_away(node);
        }
        if self.calm || self.chance.one_in(4) {
            let is_upgrade = state.sessions > 0 && state.apply_version_max < TEST_APPLY_VERSION;
            self.coverage.add(CoverageEvent::Upgraded, u64::from(is_upgrade));
            state.apply_version_max = TEST_APPLY_VERSION;
        }

        state.start(&self.settings, &self.processes, &self.links, &self.store);
        let session = state.sessions;
        self.trace.note(self.schedule.now(), "start", &[("node", node.get()), ("session", session)]);
    }

    /// The ids of all nodes.
    pub(crate) fn node_ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    /// The running process of a node. `None` if the node is down.
    pub(crate) fn running(&mut self, node: NodeId) -> Option<&mut NodeProcess> {
        self.nodes.get_mut(&node)?.running.as_mut()
    }

    /// The handle of a node that runs.
    pub(crate) fn handle(&self, node: NodeId) -> Option<&NodeHandle> {
        self.nodes.get(&node)?.handle()
    }

    /// The counters so far.
    #[must_use]
    pub(crate) fn counts(&self) -> Counts {
        let network = self.links.counts();
        let mut coverage = self.coverage.clone();
        coverage.merge(&self.oracles.queues.seen);
        coverage.merge(&self.oracles.log_start.seen);
        coverage.add(CoverageEvent::MessageLost, network.lost);
        coverage.add(CoverageEvent::MessageRepeated, network.repeated);
        coverage.add(CoverageEvent::UnknownSessionIgnored, network.of_guests);
        coverage.add(CoverageEvent::SnapshotInterrupted, network.interrupted);
        coverage.add(CoverageEvent::AnswerLost, network.lost_answers);
        coverage.add(CoverageEvent::Acknowledged, self.oracles.acknowledged_durability.count());
        Counts { coverage, crashes: self.crashes, events: self.events }
    }

    /// Ends all processes, and returns the trace.
    #[must_use]
    pub(crate) fn into_trace(mut self) -> Trace {
        for node in self.node_ids() {
            self.kill(node, Crash::ProcessOnly);
        }
        self.backups.iter().for_each(|backups| drop(self.processes.kill(backups.tool.process.number)));
        self.keys.iter().for_each(|keys| drop(self.processes.kill(keys.tool.process.number)));
        self.cluster_settings
            .iter()
            .for_each(|operator| drop(self.processes.kill(operator.tool.process.number)));
        self.trace
    }
}
