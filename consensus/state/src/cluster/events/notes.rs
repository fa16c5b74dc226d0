//! Turns notes into events and losses, and reads both lists. In a *note*, a node reports something that it
//! has seen. *Events* are the history of the cluster, and *losses* are acknowledged records that may be gone.
//!
//! A node sends a note again if it gets no answer, and no note may count twice. So each start of a node
//! numbers its notes, and the catalogue (the cluster's metadata) stores the next number. The catalogue keeps
//! that number for only one start of each node. So it refuses notes from any start but the one that the node
//! has registered last.
//!
//! Not here: the limits of the lists (`super::list`, `super::losses`).

use std::collections::{BTreeMap, BTreeSet};

use tidelog_messages::protocol::{
    AFFECTED_LISTED_MAX, AffectedChannel, AffectedPartitions, Event, EventKind,
};
use tidelog_wire::ids::{LogId, NodeId};
use tidelog_wire::lengths::wide;

use super::command::{Note, Sender, Topic};
use super::list::Eviction;
use super::losses::Loss;
use crate::machine::catalogue::Catalogue;
use crate::outcome::{Outcome, Refusal};

impl Catalogue {
    /// The number of the newest event; 0 if there is none.
    #[must_use]
    pub fn last_event(&self) -> u64 {
        self.events.last()
    }

    /// Up to `count` events in ascending order: the oldest ones above the number `after`, or without it the newest
    /// ones. Also returns how many of the wanted events the list no longer has.
    #[must_use]
    pub fn events(&self, after: Option<u64>, count: usize) -> (Vec<Event>, u64) {
        let found = after.map_or_else(|| self.events.newest(count), |after| self.events.after(after, count));
        let wanted = match (after, found.last()) {
            (Some(after), Some(last)) => last.number.saturating_sub(after),
            (Some(_), None) => 0,
            (None, _) => self.last_event().min(wide(count)),
        };
        let dropped = wanted.saturating_sub(wide(found.len()));
        (found.into_iter().cloned().collect(), dropped)
    }

    pub(crate) fn record(
        &mut self,
        sender: Sender,
        first: u64,
        notes: Vec<Note>,
    ) -> Result<Outcome, Refusal> {
        let node = sender.node;
        let start = (sender.incarnation, sender.boot_epoch);
        if self.node(node).is_none_or(|record| (record.incarnation, record.boot_epoch) != start) {
            return Err(Refusal::UnknownNode { node });
        }

        let known = self.events.senders.get(&node).filter(|(known, _)| *known == start);
        let next = known.map_or(0, |(_, next)| *next);
        self.events.senders.insert(node, (start, next.max(first.saturating_add(wide(notes.len())))));
        let repeated = usize::try_from(next.saturating_sub(first)).unwrap_or(usize::MAX);
        notes.into_iter().skip(repeated).for_each(|note| self.record_note(node, note));
        Ok(Outcome::Recorded)
    }

    fn record_note(&mut self, node: NodeId, Note { time, topic, text }: Note) {
        let mut address = None;
        let (kind, actor, is_new) = match topic {
            Topic::Request { kind, actor, address: of_client } => {
                address = Some(of_client);
                (kind, actor, true)
            }
            Topic::Event { kind, actor } => (kind, actor, true),
            Topic::Loss { key, affected } => {
                (EventKind::Loss, None, self.losses.add(key, time, &text, affected))
            }
            Topic::DrillFailed { log, records } => {
                self.fail_drill(log, records, time, &text);
                (EventKind::Drill, None, true)
            }
            Topic::Verified { log, failed } => (EventKind::Drill, None, self.clear_drill(log, failed)),
        };

        let event = Event { number: 0, time, node, kind, actor, text };
        if event.actor.is_some() || address.is_some() {
            self.record_change(event, address.as_ref(), Vec::new());
        } else if is_new {
            self.add_event(event);
        }
    }

    fn add_event(&mut self, event: Event) -> Option<Event> {
        let eviction = if self.audits() { Eviction::OfBusiestActor } else { Eviction::Oldest };
        self.events.push(event, eviction)
    }

    /// Adds the event of a change, and lets it wait for the audit log. That also gets the `further` texts of the change.
    pub(super) fn record_change(&mut self, event: Event, address: Option<&String>, further: Vec<String>) {
        let Some((event, outbox)) = self.add_event(event).zip(self.audit.as_mut()) else { return };
        for text in std::iter::once(event.text.clone()).chain(further) {
            outbox.push(Event { text, ..event.clone() }, address.cloned());
        }
    }

    /// All losses that are not acknowledged, and the newest acknowledged ones, the oldest first.
    pub fn losses(&self) -> impl Iterator<Item = &Loss> {
        self.losses.list.values()
    }

    /// Whether a loss with this key was recorded. It may be acknowledged, or merged into another one.
    #[must_use]
    pub fn knows_loss(&self, key: &str) -> bool {
        self.losses.keys.contains_key(key)
    }

    /// The partitions of `logs` by the names of their channels. Leaves out channels whose names are forgotten.
    #[must_use]
    pub fn affected(&self, logs: impl IntoIterator<Item = LogId>) -> AffectedPartitions {
        let mut named: BTreeMap<&str, BTreeSet<u32>> = BTreeMap::new();
        for log in logs {
            if let Some(name) = self.name_of(log.generation) {
                named.entry(name).or_default().insert(log.partition.get());
            }
        }

        let channel = |(name, partitions): (&&str, &BTreeSet<u32>)| AffectedChannel {
            name: (*name).to_owned(),
            partition_count: wide(partitions.len()),
            partitions: partitions.iter().copied().take(AFFECTED_LISTED_MAX).collect(),
        };
        AffectedPartitions {
            channel_count: wide(named.len()),
            partition_count: wide(named.values().map(BTreeSet::len).sum()),
            channels: named.iter().take(AFFECTED_LISTED_MAX).map(channel).collect(),
        }
    }

    pub(crate) fn acknowledge_loss(&mut self, number: u64) -> Outcome {
        if let Some(loss) = self.losses.list.get_mut(&number) {
            loss.acknowledged = true;
        }
        Outcome::Noted
    }
}
