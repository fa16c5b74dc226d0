//! What nodes send for the list of events, the history of the cluster. A *note* reports something that a node
//! has seen. A *cause* says who asked for a change.
//!
//! An event may contain names that a client has chosen, and such a name must not forge a line of the list. So
//! this file also has the functions that quote, escape and shorten texts.
//!
//! Not here: the list (`super::list`), and how a node sends its notes (`tidelog_node::runtime`).

use std::ops::Range;

use tidelog_messages::protocol::{AffectedPartitions, EVENT_TEXT_BYTES_MAX, EventKind};
use tidelog_wire::fields::TEXT_BYTES_MAX;
use tidelog_wire::ids::{BootEpoch, Incarnation, LogId, NodeId, Offset, TimestampMs};
use tidelog_wire::{encode_enum, encode_struct};

/// Most notes in one entry.
pub const NOTES_PER_ENTRY_MAX: usize = 64;
/// Ends a text that was too long.
const CUT: &str = "...";

/// One start of a node. It numbers its notes from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    /// The node.
    pub node: NodeId,
    /// Its data directory.
    pub incarnation: Incarnation,
    /// Its start.
    pub boot_epoch: BootEpoch,
}

/// Something that a node has seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// When it happened, by the time of the cluster.
    pub time: TimestampMs,
    /// What it is about.
    pub topic: Topic,
    /// The text of its event.
    pub text: String,
}

/// Who asked for a change of the catalogue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cause {
    /// The node that got the request.
    pub node: NodeId,
    /// When it got the request.
    pub time: TimestampMs,
    /// The principal. `None` if the cluster acts by itself.
    pub actor: Option<String>,
    /// Why the cluster does so. It follows "because" in the text of the event.
    pub reason: Option<String>,
    /// The IP address of the client, for the audit log. It needs apply version 3.
    pub address: Option<String>,
}

encode_struct! {
    Sender { node, incarnation, boot_epoch }
    Note { time, topic, text: text EVENT_TEXT_BYTES_MAX }
}

encode_enum! {
    /// What a note is about, and what the catalogue keeps of it besides its event.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the variants explain the fields")]
    pub enum Topic {
        /// Only an event.
        1 = Event { kind: EventKind, actor: Option<String> },
        /// Records are lost. A note with a known `key` changes nothing.
        2 = Loss { key: String, affected: AffectedPartitions },
        /// A restore drill could not restore these records.
        3 = DrillFailed { log: LogId, records: Range<Offset> },
        /// The archive can restore the records of the drill that failed at this time.
        4 = Verified { log: LogId, failed: TimestampMs },
        /// The event of a change that a client at this IP address has asked for. It needs apply version 3.
        5 = Request { kind: EventKind, actor: Option<String>, address: String },
    }
}

impl Note {
    /// A note whose text is one line, and fits into an entry.
    #[must_use]
    pub fn new(time: TimestampMs, topic: Topic, text: &str) -> Self {
        Self { time, topic, text: one_line(text, EVENT_TEXT_BYTES_MAX) }
    }

    pub(crate) const fn has_address(&self) -> bool {
        matches!(self.topic, Topic::Request { .. })
    }
}

/// The name of an actor as one line that fits into an entry.
#[must_use]
pub fn actor_name(actor: Option<String>) -> Option<String> {
    actor.map(|actor| one_line(&actor, TEXT_BYTES_MAX))
}

/// `text` as one line of at most `bytes_max` bytes. Escapes the characters that begin a line, move a cursor or
/// change the direction of writing. A second call changes nothing.
#[must_use]
pub fn one_line(text: &str, bytes_max: usize) -> String {
    let mut line = String::new();
    for character in text.chars() {
        let is_layout = matches!(
            character,
            '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
        );
        if character.is_control() || is_layout {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
        if line.len() > bytes_max {
            line.truncate(line.floor_char_boundary(bytes_max.saturating_sub(CUT.len())));
            return line + CUT;
        }
    }
    line
}

/// A name that a client has chosen, in backticks. No part of it can pass for the text around it.
#[must_use]
pub fn quoted(name: &str) -> String {
    let (name, _) = name.split_at(name.floor_char_boundary(EVENT_TEXT_BYTES_MAX));
    format!("`{}`", one_line(&name.replace('\\', "\\\\").replace('`', "\\u{60}"), EVENT_TEXT_BYTES_MAX / 2))
}

/// `a, b, c and 7 more`: as many items as fit into half of an event's text.
#[must_use]
pub fn listed(items: impl ExactSizeIterator<Item = String>) -> String {
    let mut left = items.len();
    let mut list = String::new();
    for item in items {
        if !list.is_empty() {
            if list.len() + item.len() > EVENT_TEXT_BYTES_MAX / 2 {
                return format!("{list} and {left} more");
            }
            list.push_str(", ");
        }
        list.push_str(&item);
        left -= 1;
    }
    list
}
