//! Applies a *split*, by which a raft group (the *parent*) gives logs to a new raft group (the *child*).
//!
//! The logs move into the first checkpoint of the child, with their producers, cursors, queues and open
//! transactions. Consumer groups and transactional ids stay with the parent.
//!
//! A crash must not leave a log that neither raft group has. So the node writes the checkpoint of the child
//! before the next checkpoint of the parent. After any crash, either the disk has the checkpoint of the
//! child, or the parent applies the split again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tidelog_engine::log::SyncJob;
use tidelog_engine::replica::{Checkpoint, EntryId, Members, Pin};
use tidelog_engine::seeded;
use tidelog_wire::ids::LogId;

use super::{Split, SplitPlan, first_entry};
use crate::checkpoint::data::DataState;
use crate::logs::OwnedProducers;
use crate::machine::data::DataMachine;
use crate::machine::error::ApplyError;
use crate::outcome::Outcome;

/// The first checkpoint of a child, until it is durable. Clones share it, so it is never stored again once the child may run.
#[derive(Clone, Debug)]
pub(crate) struct FirstCheckpoint(Arc<Mutex<Option<PendingCheckpoint>>>);

/// The first checkpoint of a child and the syncs that it needs, until it is stored.
#[derive(Debug)]
struct PendingCheckpoint {
    checkpoint: Checkpoint,
    syncs: Vec<(LogId, SyncJob)>,
    _pin: Pin,
}

impl FirstCheckpoint {
    /// Whether the checkpoint is durable. The `store` of [`FirstCheckpoint::store_once`] must not call this for
    /// the same child.
    pub(crate) fn is_stored(&self) -> bool {
        self.0.lock().is_none()
    }

    /// Calls `store` with the checkpoint and the syncs that it needs, unless an earlier call has succeeded.
    pub(crate) fn store_once(
        &self,
        store: impl FnOnce(&Checkpoint, &[(LogId, SyncJob)]) -> Result<(), ApplyError>,
    ) -> Result<(), ApplyError> {
        let mut unstored = self.0.lock();
        if let Some(PendingCheckpoint { checkpoint, syncs, .. }) = &*unstored {
            store(checkpoint, syncs)?;
        }
        *unstored = None;
        Ok(())
    }
}

impl DataMachine {
    /// Applies the split of the entry `at`. `members` and `apply_version` are those of this group. A repetition changes nothing.
    ///
    /// # Errors
    /// A write buffer cannot be written. The entry was not applied.
    pub(crate) fn split(
        &mut self,
        at: EntryId,
        mut plan: SplitPlan,
        members: &Members,
        apply_version: u16,
    ) -> Result<Outcome, ApplyError> {
        if plan.child <= self.splits.all.last().map_or(self.group, |last| last.plan.child) {
            return Ok(Outcome::Noted);
        }

        self.flush_buffers(at.index)?;
        plan.logs.retain(|log| self.is_open(*log));
        let voters = members.replicas.iter().filter(|(replica, _)| members.voters.contains(replica));
        let voters: BTreeMap<_, _> = voters.copied().collect();

        // Readers learn of the split before they can miss anything.
        let split = Split { plan: plan.clone(), entry: at, voters: voters.clone() };
        Arc::make_mut(&mut self.splits).all.push(split);
        self.readers.publish_splits(self.group, Arc::clone(&self.splits));

        let (mut logs, mut syncs) = self.checkpoint();
        logs.retain(|log| plan.logs.contains(&log.log));
        debug_assert_eq!(logs.len(), plan.logs.len(), "the child gets each log of the split");
        syncs.retain(|(log, sync)| plan.logs.contains(log) && !sync.is_empty());

        let checkpoint = Checkpoint {
            group: plan.child,
            applied: first_entry(at),
            last_durable: at,
            apply_version,
            members: Members::of_voters(voters.into_iter().collect()),
            logs,
            state: self.split_off(at, &plan.logs)?.encode().into(),
        };

        let pin = self.engine.pin_checkpoint(&checkpoint);
        let unstored = PendingCheckpoint { checkpoint, syncs, _pin: pin };
        self.children.push(FirstCheckpoint(Arc::new(Mutex::new(Some(unstored)))));
        Ok(Outcome::GroupSplit { child: plan.child })
    }

    /// Closes `logs` and keeps their files. Returns all state that belongs to them.
    fn split_off(&mut self, at: EntryId, logs: &BTreeSet<LogId>) -> Result<DataState, ApplyError> {
        let producers = self.producers.count();
        let queues = self.queues.read(|queues| queues.all().len());
        let keys = self.keys.count();
        let cursors = self.cursors;

        let mut state = self.state().into_child(logs);
        for log in logs {
            self.release(at, *log)?;
        }

        self.queues.change(|queues| queues.retain(|log| !logs.contains(&log)));
        self.keys.retain(|log| !logs.contains(&log));
        self.transactions.change(|kept| drop(kept.participant.split_off(logs)));
        if seeded!(SplitWithoutProducers) {
            state.producers.clear();
        }
        if seeded!(SplitWithoutQueues) {
            state.queues.retain(|_| false);
        }

        debug_assert_eq!(
            self.producers.count() + state.producers.values().map(OwnedProducers::count).sum::<usize>(),
            producers,
            "each producer is in the parent or in the child"
        );
        debug_assert_eq!(
            self.queues.read(|kept| kept.all().len()) + state.queues.all().len(),
            queues,
            "each queue is in the parent or in the child"
        );
        debug_assert_eq!(
            self.keys.count() + state.keys.count(),
            keys,
            "each idempotency key is in the parent or in the child"
        );
        debug_assert_eq!(
            self.cursors + state.marks.values().map(|marks| marks.cursors.len()).sum::<usize>(),
            cursors,
            "each cursor is in the parent or in the child"
        );
        Ok(state)
    }
}
