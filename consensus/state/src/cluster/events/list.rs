//! The bounded list of events: what happened in the cluster, and who caused it.
//!
//! The catalogue (the cluster's metadata) cannot keep all events. But a storm of elections must not push out
//! who changed a permission.
//!
//! 1. An event comes from a *note*, in which a node reports what it has seen (`super::notes`), or from a
//!    change that somebody asked for (`super::audit`). It gets the next number.
//! 2. Each kind of event, such as changes of access or of members, has limits of its own. A full kind drops
//!    its oldest event.
//! 3. In a cluster with an audit log, a full kind instead drops the oldest event of the *actor* (user or
//!    client) whose events take the most space. So a busy client does not push out the changes of other
//!    clients.
//!
//! The events are in persistent maps. So a change of the catalogue copies no event.

use std::collections::BTreeMap;
use std::ops::Bound;

use rpds::RedBlackTreeMapSync as PersistentMap;
use tidelog_messages::protocol::{EVENT_TEXT_BYTES_MAX, Event, EventKind};
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField, TEXT_BYTES_MAX};
use tidelog_wire::ids::{BootEpoch, Incarnation, NodeId};

use super::command::one_line;

/// Most events of one kind.
pub const EVENTS_PER_KIND_MAX: usize = 1000;
/// Most bytes in the texts and actors of the events of one kind.
pub const EVENT_BYTES_PER_KIND_MAX: usize = 128 << 10;
const EVENTS_MAX: usize = EVENTS_PER_KIND_MAX * EventKind::ALL.len();

/// The newest events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Events {
    kinds: BTreeMap<EventKind, EventsOfKind>,
    /// The start of each node that has sent notes last, and the number of its next note.
    pub(super) senders: BTreeMap<NodeId, ((Incarnation, BootEpoch), u64)>,
}

/// Which event a full kind drops.
#[derive(Clone, Copy, Debug)]
pub(super) enum Eviction {
    Oldest,
    /// The oldest one of the actor whose events take the most space.
    OfBusiestActor,
}

/// The events of one kind, by number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct EventsOfKind {
    events: PersistentMap<u64, Event>,
    bytes: usize,
}

impl EventsOfKind {
    fn insert(&mut self, event: Event) {
        self.bytes += bytes_of(&event);
        self.events.insert_mut(event.number, event);
    }

    /// Never the newest event, whose number the next one continues.
    fn next_to_drop(&self, eviction: Eviction) -> Option<&Event> {
        let mut older = self.events.values().take(self.events.size().saturating_sub(1));
        if matches!(eviction, Eviction::Oldest) {
            return older.next();
        }

        // The space that each actor takes, and its oldest event. A short event counts as its part of the limit of events.
        let mut actors: BTreeMap<Option<&str>, (usize, u64)> = BTreeMap::new();
        for event in older {
            let space = bytes_of(event).max(EVENT_BYTES_PER_KIND_MAX / EVENTS_PER_KIND_MAX);
            actors.entry(event.actor.as_deref()).or_insert((0, event.number)).0 += space;
        }
        self.events.get(&actors.into_values().max()?.1)
    }

    fn is_too_large(&self) -> bool {
        self.events.size() > EVENTS_PER_KIND_MAX || self.bytes > EVENT_BYTES_PER_KIND_MAX
    }
}

fn bytes_of(event: &Event) -> usize {
    event.text.len() + event.actor.as_ref().map_or(0, String::len)
}

impl Events {
    /// Adds `event` under the next number, and returns it as the list has it.
    pub(super) fn push(&mut self, event: Event, eviction: Eviction) -> Option<Event> {
        let number = self.last().checked_add(1)?;
        let actor = event.actor.map(|actor| one_line(&actor, TEXT_BYTES_MAX));
        let event = Event { number, actor, text: one_line(&event.text, EVENT_TEXT_BYTES_MAX), ..event };
        let of_kind = self.kinds.entry(event.kind).or_default();
        of_kind.insert(event.clone());

        while of_kind.is_too_large()
            && let Some((oldest, bytes)) =
                of_kind.next_to_drop(eviction).map(|old| (old.number, bytes_of(old)))
        {
            of_kind.bytes -= bytes;
            of_kind.events.remove_mut(&oldest);
        }
        debug_assert_eq!(self.last(), number, "the newest event is never dropped");
        Some(event)
    }

    pub(super) fn last(&self) -> u64 {
        self.kinds.values().filter_map(|of_kind| Some(*of_kind.events.last()?.0)).max().unwrap_or(0)
    }

    /// The oldest `count` events above the number `after`.
    pub(super) fn after(&self, after: u64, count: usize) -> Vec<&Event> {
        let newer = (Bound::Excluded(after), Bound::Unbounded);
        let found = self.kinds.values().flat_map(|of_kind| of_kind.events.range(newer).take(count));
        let mut found: Vec<&Event> = found.map(|(_, event)| event).collect();
        found.sort_unstable_by_key(|event| event.number);
        found.truncate(count);
        found
    }

    pub(super) fn newest(&self, count: usize) -> Vec<&Event> {
        let found = self.kinds.values().flat_map(|of_kind| of_kind.events.values().rev().take(count));
        let mut found: Vec<&Event> = found.collect();
        found.sort_unstable_by_key(|event| event.number);
        found.split_off(found.len().saturating_sub(count))
    }
}

impl Field for Events {
    fn write(&self, out: &mut FieldWriter) {
        out.each(self.after(0, EVENTS_MAX).into_iter(), EVENTS_MAX, |out, event| event.write(out));
        out.put(&self.senders);
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let mut events = Self::default();
        let mut last = 0;
        for event in from.list::<Event>(field, EVENTS_MAX)? {
            if event.number <= std::mem::replace(&mut last, event.number) {
                return Err(MalformedField { field, problem: "not in ascending order" });
            }
            events.kinds.entry(event.kind).or_default().insert(event);
        }

        if events.kinds.values().any(EventsOfKind::is_too_large) {
            return Err(MalformedField { field, problem: "more of one kind than are allowed" });
        }
        events.senders = from.get("senders")?;
        Ok(events)
    }
}
