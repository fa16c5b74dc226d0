//! The entry point of the raft core: passes each input to its replica, and collects the effects of all
//! replicas.
//!
//! A node has replicas of many raft groups, and a sync for each raft group would be too slow. So [`NodeCore`]
//! joins the entries and votes of all groups into one write. It visits only the replicas that got an input, and
//! gives no ticks to hibernated replicas, whose raft groups are idle and have stopped their timers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_wire::ids::{GroupId, ReplicaId};

use super::check::MessageDenial;
use super::config::{CoreConfig, CoreLimits, ReplicaStart, Ticks};
use super::delays::Delays;
use super::error::{CoreError, HaltReason, MessageRefusal};
use super::io::{Effects, Halt, Input, LogRead, PersistTask, Refusal, Reply, Token};
use super::memory::Memory;
use super::propose_error::ProposeError;
use super::replica::Replica;
use super::replica::reads::Reads;
use super::replica::ready::PendingPersist;
use super::start::start;
use super::status::GroupStatus;
use crate::raft_log::RaftLog;

/// The replicas of one node.
///
/// Feed any number of inputs with [`NodeCore::feed`], then take their effects with
/// [`NodeCore::collect`]. Entries and votes of all groups that became due in between share one
/// [`PersistTask`]. [`NodeCore::step`] does both for one input.
pub struct NodeCore {
    /// What all replicas share. Its list of groups is empty: they have moved to `slots`.
    config: CoreConfig,
    log: Arc<dyn RaftLog>,
    slots: BTreeMap<GroupId, ReplicaSlot>,
    /// Groups that the next collection must visit.
    dirty: BTreeSet<GroupId>,
    /// Groups whose clock runs. Hibernated groups cost nothing.
    awake: BTreeSet<GroupId>,
    /// Groups with writes that are not durable yet.
    unsettled: BTreeSet<GroupId>,
    /// The memory of each replica at its last collection, and the sum.
    held: BTreeMap<GroupId, Memory>,
    held_by_all: Memory,
    last_persist: u64,
    delays: Delays,
    /// Number of replicas started since the node started.
    begun: u32,
    unreported: Vec<Halt>,
}

enum ReplicaSlot {
    Active(Box<Replica>),
    Halted { replica: ReplicaId, reason: HaltReason },
}

impl NodeCore {
    /// Builds all replicas. A replica whose log fails the start checks is halted; the others run.
    ///
    /// Reads nothing. `raft_log` is read later, when raft asks for entries that are not in memory.
    ///
    /// # Errors
    /// [`CoreError`] if a setting is out of range or a group is named twice.
    pub fn new(mut config: CoreConfig, raft_log: &Arc<dyn RaftLog>) -> Result<Self, CoreError> {
        check_settings(&config.ticks, &config.limits)?;
        let groups = std::mem::take(&mut config.groups);
        let mut core = Self {
            config,
            log: Arc::clone(raft_log),
            slots: BTreeMap::new(),
            dirty: BTreeSet::new(),
            awake: BTreeSet::new(),
            unsettled: BTreeSet::new(),
            held: BTreeMap::new(),
            held_by_all: Memory::default(),
            last_persist: 0,
            delays: Delays::default(),
            begun: 0,
            unreported: Vec::new(),
        };

        for replica in groups {
            let group = replica.group;
            if core.slots.contains_key(&group) {
                return Err(CoreError::DuplicateGroup { group });
            }
            core.begin(&replica);
        }
        Ok(core)
    }

    /// Builds a replica. It runs unless the start checks find evidence of lost state.
    fn begin(&mut self, replica: &ReplicaStart) {
        let group = replica.group;
        self.begun = self.begun.wrapping_add(1);
        let CoreConfig { boot, ticks, limits, seed, routed_log, .. } = &self.config;
        let reads = Reads::new(replica.replica, *boot, self.begun, limits.reads_max);
        let slot = match start(replica, Arc::clone(&self.log), ticks, limits) {
            Ok(started) => {
                let active = Replica::new(replica, started, *seed, reads, *ticks, *limits, *routed_log);
                ReplicaSlot::Active(Box::new(active))
            }
            Err(reason) => {
                self.unreported.push(Halt { group, reason: reason.clone() });
                ReplicaSlot::Halted { replica: replica.replica, reason }
            }
        };
        self.dirty.insert(group);
        self.slots.insert(group, slot);
    }

    /// Starts a replica at run time, unless this one or a newer one already runs.
    fn start(&mut self, replica: &ReplicaStart, effects: &mut Effects) {
        let replaceable = match self.slots.get(&replica.group) {
            Some(ReplicaSlot::Active(running)) => running.id() < replica.replica,
            Some(ReplicaSlot::Halted { replica: halted, .. }) => *halted <= replica.replica,
            None => true,
        };
        if replaceable {
            self.stop(replica.group, effects);
            self.begin(replica);
        }
    }

    fn stop(&mut self, group: GroupId, effects: &mut Effects) {
        effects.touched.insert(group);
        self.awake.remove(&group);
        self.note_memory(group, Memory::default());
        if let Some(ReplicaSlot::Active(mut replica)) = self.slots.remove(&group) {
            replica.end(effects);
        }
    }

    /// Takes one input and collects its effects.
    pub fn step(&mut self, input: Input, effects: &mut Effects) {
        self.feed(input, effects);
        self.collect(effects);
    }

    /// Takes an input. Replies that are already known come out at once, the rest with the next
    /// collection.
    pub fn feed(&mut self, input: Input, effects: &mut Effects) {
        match input {
            Input::Tick => {
                self.delays.tick();
                self.with_delays(self.awake.clone(), Replica::tick);
            }
            Input::Delayed(delay) => self.delays.note(delay),
            Input::Persisted { number } => {
                assert!(number <= self.last_persist, "persist {number} was never asked for");
                self.delays.writes_end(number);
                // Replicas that wait for a later persist are told too, even if no collection
                // happens in between.
                let waiting = std::mem::take(&mut self.unsettled);
                self.for_each(waiting.iter().copied(), |replica| replica.persisted(number, effects));
                self.unsettled = waiting;
            }
            Input::PeerDown { node } => {
                let all: Vec<_> = self.slots.keys().copied().collect();
                self.with_delays(all, |replica, delays| replica.peer_down(node, delays));
            }
            Input::PeerEnded { node } => {
                self.delays.forget(node);
                let all: Vec<_> = self.slots.keys().copied().collect();
                self.for_each(all, |replica| replica.peer_ended(node));
            }
            Input::Message { from, group, message } => {
                let known = self.slots.contains_key(&group);
                let denied = match self.active(group) {
                    Some(replica) => replica.message(from, *message, effects).err(),
                    None if known => Some(MessageRefusal::NotTaking { group }.into()),
                    None => Some(MessageRefusal::UnknownGroup { group }.into()),
                };
                match denied {
                    None => {}
                    Some(MessageDenial::Refuse(reason)) => {
                        effects.refusals.push(Refusal { from, group, reason });
                    }
                    Some(MessageDenial::Halt(reason)) => self.halt(group, reason, effects),
                }
            }
            Input::Propose { group, token, entry } => {
                self.or_fail(group, token, effects, |replica| replica.propose(token, entry));
            }
            Input::ReadIndex { group, token } => {
                self.or_fail(group, token, effects, |replica| replica.read_index(token));
            }
            Input::Halt { group, reason } => self.halt(group, reason, effects),
            Input::Start(replica) => self.start(&replica, effects),
            Input::Stop { group } => self.stop(group, effects),
            Input::ChangeMembers { group, token, change } => {
                self.or_fail(group, token, effects, |replica| replica.change_members(token, &change));
            }
            Input::Applied { group, .. }
            | Input::LogRead { read: LogRead { group, .. }, .. }
            | Input::Checkpointed { group, .. }
            | Input::LogDamaged { group }
            | Input::Proven { group, .. }
            | Input::FirstVoter { group, .. }
            | Input::SnapshotStaged { group, .. }
            | Input::SnapshotInstalled { group, .. }
            | Input::SnapshotExported { group, .. }
            | Input::SnapshotWithdrawn { group, .. }
            | Input::TransferLeader { group, .. }
            | Input::Forget { group, .. } => {
                if let Some(replica) = self.active(group) {
                    replica.local(input, effects);
                }
            }
        }
    }

    /// Collects the effects of all inputs since the last collection.
    pub fn collect(&mut self, effects: &mut Effects) {
        effects.halts.append(&mut self.unreported);
        let number = self.last_persist + 1;
        let mut pending = PendingPersist { number, writes: Vec::new(), votes: Vec::new(), ahead: Vec::new() };
        for group in std::mem::take(&mut self.dirty) {
            effects.touched.insert(group);
            let Some(replica) = self.running(group) else { continue };
            if let Err(reason) = replica.collect(&mut pending, effects) {
                self.halt(group, reason, effects);
                continue;
            }

            let asleep = replica.is_asleep();
            let unsettled = !replica.is_settled();
            let held = replica.memory();
            self.note_memory(group, held);
            let _ = if asleep { self.awake.remove(&group) } else { self.awake.insert(group) };
            let _ = if unsettled { self.unsettled.insert(group) } else { self.unsettled.remove(&group) };
        }

        if !pending.writes.is_empty() || !pending.votes.is_empty() {
            self.last_persist = number;
            self.delays.write_begins(number);
            let PendingPersist { writes, votes, ahead, .. } = pending;
            effects.persists.push(PersistTask { number, writes, votes, sync: true, ahead });
        }
    }

    /// Status of this node's replica of `group`, or `None` if it has none.
    #[must_use]
    pub fn status(&self, group: GroupId) -> Option<GroupStatus> {
        self.slots.get(&group).map(|slot| slot.status(group))
    }

    /// Status of all replicas, ordered by group.
    #[must_use]
    pub fn statuses(&self) -> Vec<GroupStatus> {
        self.slots.iter().map(|(group, slot)| slot.status(*group)).collect()
    }

    /// The longest minimum election timeout that a replica of this node may have now, in ticks. It includes the wait for
    /// slow disks.
    #[must_use]
    pub fn election_ticks(&self) -> u32 {
        let awake = self.awake.iter().filter_map(|group| match self.slots.get(group)? {
            ReplicaSlot::Active(replica) => Some(replica),
            ReplicaSlot::Halted { .. } => None,
        });
        let failed = awake.clone().map(|replica| replica.failed_campaigns()).max().unwrap_or(0);
        let late_vote = awake.map(|replica| replica.late_vote()).max().unwrap_or(0);

        let ticks = &self.config.ticks;
        let timeout = self.delays.timeout(ticks, self.delays.peers(), failed);
        let disk_wait = self.delays.write_wait(ticks).max(Delays::wait_after_late_vote(ticks, late_vote));
        timeout.saturating_add(disk_wait)
    }

    fn with_delays(
        &mut self,
        groups: impl IntoIterator<Item = GroupId>,
        act: impl Fn(&mut Replica, &Delays),
    ) {
        let delays = std::mem::take(&mut self.delays);
        self.for_each(groups, |replica| act(replica, &delays));
        self.delays = delays;
    }

    fn for_each(&mut self, groups: impl IntoIterator<Item = GroupId>, mut act: impl FnMut(&mut Replica)) {
        for group in groups {
            self.active(group).into_iter().for_each(&mut act);
        }
    }

    /// A replica that takes an input. The next collection visits it.
    fn active(&mut self, group: GroupId) -> Option<&mut Replica> {
        if matches!(self.slots.get(&group), Some(ReplicaSlot::Active(_))) {
            self.dirty.insert(group);
        }
        self.running(group)
    }

    fn running(&mut self, group: GroupId) -> Option<&mut Replica> {
        let ReplicaSlot::Active(replica) = self.slots.get_mut(&group)? else { return None };
        replica.share_memory_with(self.held_by_all.minus(self.held.get(&group).copied().unwrap_or_default()));
        Some(replica)
    }

    fn note_memory(&mut self, group: GroupId, held: Memory) {
        self.held_by_all =
            self.held_by_all.minus(self.held.insert(group, held).unwrap_or_default()).plus(held);
    }

    fn or_fail(
        &mut self,
        group: GroupId,
        token: Token,
        effects: &mut Effects,
        act: impl FnOnce(&mut Replica) -> Result<(), ProposeError>,
    ) {
        let done = self.active(group).map_or(Err(ProposeError::NotReady { group }), act);
        if let Err(why) = done {
            effects.replies.push(Reply::failed(token, why));
        }
    }

    fn halt(&mut self, group: GroupId, reason: HaltReason, effects: &mut Effects) {
        effects.touched.insert(group);
        self.note_memory(group, Memory::default());
        let Some(slot) = self.slots.get_mut(&group) else { return };
        if let ReplicaSlot::Active(replica) = slot {
            self.awake.remove(&group);
            replica.end(effects);
            let replica = replica.id();
            *slot = ReplicaSlot::Halted { replica, reason: reason.clone() };
            effects.halts.push(Halt { group, reason });
        }
    }
}

impl ReplicaSlot {
    fn status(&self, group: GroupId) -> GroupStatus {
        match self {
            Self::Active(replica) => replica.status(),
            Self::Halted { replica, reason } => GroupStatus::halted(group, *replica, reason.clone()),
        }
    }
}

fn check_settings(ticks: &Ticks, limits: &CoreLimits) -> Result<(), CoreError> {
    let bad = |setting, found, expected| Err(CoreError::BadSetting { setting, found, expected });
    if ticks.heartbeat == 0 {
        return bad("heartbeat ticks", 0, "at least 1");
    }
    if ticks.election_min <= ticks.heartbeat || ticks.election_min > 10_000 {
        return bad(
            "minimum election ticks",
            ticks.election_min.into(),
            "more than heartbeat ticks, at most 10000",
        );
    }

    if ticks.election_max < ticks.election_min || ticks.election_max > 10_000 {
        return bad(
            "maximum election ticks",
            ticks.election_max.into(),
            "at least the minimum, at most 10000",
        );
    }
    if limits.inflight_max == 0 || limits.inflight_max > 65_536 {
        let found = u64::try_from(limits.inflight_max).unwrap_or(u64::MAX);
        return bad("append messages in flight", found, "1 to 65536");
    }

    if limits.uncommitted_bytes_max < limits.message_bytes_max {
        return bad("uncommitted bytes", limits.uncommitted_bytes_max, "at least one message");
    }
    if limits.tail_bytes_max < limits.entry_bytes_max {
        return bad("bytes of entries in memory", limits.tail_bytes_max, "at least one entry");
    }
    Ok(())
}
