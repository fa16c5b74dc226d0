//! The outbox: changes of the cluster that are applied, but whose records are not in the audit log yet.
//!
//! The audit log may be unavailable for long, and operators must still be able to repair the cluster. So a
//! full outbox refuses no change. It drops the oldest item of the *actor* (the user or client that asked for
//! a change) that has the most items. So no actor pushes out the items of a quieter actor. The dropped change
//! stays applied, but gets no record. Each change has a sequence number, so a dropped change leaves a visible
//! gap.
//!
//! Not here: the broker refuses the changes of clients that may not alter the cluster, long before the outbox is
//! full (`AuditLogBehind`).

use std::collections::BTreeMap;

use rpds::RedBlackTreeMapSync as PersistentMap;
use tidelog_messages::protocol::Event;
use tidelog_wire::encode_struct;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::Generation;

use super::is_audit_log;

/// Most changes that wait.
pub const WAITING_CHANGES_MAX: usize = 8_192;

/// A change that the audit log may lack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitingChange {
    /// Its place among all changes in the audit log, from 1.
    pub sequence: u64,
    /// Its event.
    pub event: Event,
    /// The IP address of the client, if it is known.
    pub address: Option<String>,
}

encode_struct!(WaitingChange { sequence, event, address });

/// What the catalogue has of the audit log, besides its channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Outbox {
    /// The newest generation of the channel.
    pub(super) generation: Generation,
    /// The sequence number of the newest change.
    last: u64,
    pub(super) changes: PersistentMap<u64, WaitingChange>,
}

impl Outbox {
    pub(super) fn new(generation: Generation) -> Self {
        Self { generation, last: 0, changes: PersistentMap::default() }
    }

    /// Leaves out `count` sequence numbers, which a lost catalogue may have given to other changes.
    pub(crate) const fn skip(&mut self, count: u64) {
        self.last = self.last.saturating_add(count);
    }

    pub(crate) fn push(&mut self, event: Event, address: Option<String>) {
        let Some(sequence) = self.last.checked_add(1) else { return };
        self.last = sequence;
        self.changes.insert_mut(sequence, WaitingChange { sequence, event, address });
        if self.changes.size() > WAITING_CHANGES_MAX
            && let Some(dropped) = self.oldest_of_busiest()
        {
            self.changes.remove_mut(&dropped);
        }
    }

    fn oldest_of_busiest(&self) -> Option<u64> {
        // The number of changes of each actor, and its oldest one.
        let mut actors: BTreeMap<Option<&str>, (usize, u64)> = BTreeMap::new();
        for change in self.changes.values() {
            actors.entry(change.event.actor.as_deref()).or_insert((0, change.sequence)).0 += 1;
        }
        actors.into_values().max().map(|(_, oldest)| oldest)
    }

    pub(super) fn remove_up_to(&mut self, last: u64) {
        while let Some(oldest) =
            self.changes.first().map(|(oldest, _)| *oldest).filter(|oldest| *oldest <= last)
        {
            self.changes.remove_mut(&oldest);
        }
    }
}

impl Field for Outbox {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&self.generation).put(&self.last);
        out.each(self.changes.values(), WAITING_CHANGES_MAX, |out, change| change.write(out));
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let mut outbox = Self::new(from.get("generation")?);
        if !is_audit_log(outbox.generation) {
            return Err(MalformedField { field, problem: "not the generation of an audit log" });
        }

        outbox.last = from.get("last")?;
        let mut before = 0;
        for change in from.list::<WaitingChange>(field, WAITING_CHANGES_MAX)? {
            if change.sequence <= before || change.sequence > outbox.last {
                return Err(MalformedField { field, problem: "not in ascending order" });
            }
            before = change.sequence;
            outbox.changes.insert_mut(change.sequence, change);
        }
        Ok(outbox)
    }
}
