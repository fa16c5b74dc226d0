//! **Audit log**: each confirmed change has its record, with the principal and the address of its client, and no record is invented.
//!
//! The checker gets the confirmations where a node gives them, and the records where a replica appends them. Each request for a
//! change comes from an address of its own, which identifies its record. A request that changes nothing has no record. So the checker
//! also compares the records with the events that the changes have made.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

use bytes::Bytes;
use serde::Deserialize;
use tidelog_messages::protocol::Event;
use tidelog_wire::batch::{AnyBatch, BatchLimits};
use tidelog_wire::ids::Generation;
use tidelog_wire::records::Records;

use crate::oracle::{Result, Violation, holds};

const PROPERTY: &str = "each confirmed change has its record in the audit log";

/// The address from which the request with this number comes.
pub(crate) fn address_of(call: u64) -> IpAddr {
    Ipv6Addr::from_bits(0x2001_0db8 << 96 | u128::from(call)).into()
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
struct Change {
    sequence: u64,
    event: u64,
    principal: Option<String>,
    address: Option<IpAddr>,
    text: String,
}

#[derive(Debug, Default)]
pub(crate) struct Audit {
    /// By sequence number.
    recorded: BTreeMap<u64, Change>,
    /// The name of each channel whose creation was confirmed, by the number of the request.
    created: BTreeMap<u64, String>,
    /// The generations of each name whose deletion was confirmed. Several requests may confirm the same one.
    deleted: BTreeMap<String, BTreeSet<Generation>>,
    /// The requests that began on a node that knew the audit log.
    with_address: BTreeSet<u64>,
}

impl Audit {
    /// A request begins on a node that adds addresses to changes.
    pub(crate) fn expects_address(&mut self, call: u64) {
        self.with_address.insert(call);
    }

    pub(crate) fn created(&mut self, call: u64, name: &str) {
        self.created.insert(call, name.to_owned());
    }

    pub(crate) fn deleted(&mut self, name: &str, generation: Generation) {
        self.deleted.entry(name.to_owned()).or_default().insert(generation);
    }

    /// A replica has appended a batch to the partition of the changes.
    ///
    /// # Errors
    /// A record is malformed, skips a sequence number, or differs from an earlier one with its number.
    pub(crate) fn appended(&mut self, batch: &Bytes) -> Result<()> {
        let malformed =
            |error: &dyn std::fmt::Display| Violation::of(PROPERTY, format!("a malformed batch: {error}"));
        let batch = AnyBatch::parse(batch.clone(), BatchLimits::CAP).map_err(|error| malformed(&error))?;
        for record in Records::of(&batch).map_err(|error| malformed(&error))? {
            let value = record.map_err(|error| malformed(&error))?.value.unwrap_or_default();
            let change: Change = serde_json::from_slice(&value).map_err(|error| malformed(&error))?;
            let last = self.recorded.keys().next_back().copied().unwrap_or(0);
            holds(PROPERTY, change.sequence <= last + 1, || format!("{change:?} follows the change {last}"))?;
            let first = self.recorded.entry(change.sequence).or_insert_with(|| change.clone());
            holds(PROPERTY, *first == change, || format!("{change:?} repeats {first:?}"))?;
        }
        Ok(())
    }

    /// Compares the records with the confirmations, and with the `events` of a catalogue whose outbox is empty. Returns the number of
    /// records.
    ///
    /// # Errors
    /// A change lacks its record, or a record its change.
    pub(crate) fn compare(&self, events: &[Event]) -> Result<usize> {
        let saying =
            |text: String| self.recorded.values().filter(move |change| change.text.starts_with(&text));
        for (call, name) in &self.created {
            let is_own = |change: &Change| {
                change.principal.is_some()
                    && change
                        .address
                        .map_or(!self.with_address.contains(call), |from| from == address_of(*call))
            };
            let is_recorded = saying(format!("created channel `{name}`")).any(is_own);
            holds(PROPERTY, is_recorded, || format!("none has the creation of {name} by request {call}"))?;
        }

        for (name, generations) in &self.deleted {
            // The cluster deletes unused channels by itself. Before it has an audit log, that has only an event.
            let text = format!("deleted channel `{name}`");
            let by_itself =
                events.iter().filter(|event| event.actor.is_none() && event.text.starts_with(&text)).count();
            let found = saying(text).filter(|change| change.principal.is_some()).count() + by_itself;
            holds(PROPERTY, found >= generations.len(), || {
                format!("{found} have the deletions of {name} {generations:?}")
            })?;
        }

        let is_of = |change: &Change, event: &Event| {
            change.event == event.number && change.principal == event.actor && change.text == event.text
        };
        for event in events.iter().filter(|event| event.actor.is_some()) {
            let is_recorded = self.recorded.values().any(|change| is_of(change, event));
            holds(PROPERTY, is_recorded, || format!("none has {event:?}"))?;
        }

        for change in self.recorded.values() {
            // The list may have dropped it.
            let event = events.iter().find(|event| event.number == change.event);
            holds(PROPERTY, event.is_none_or(|event| is_of(change, event)), || {
                format!("{change:?} is not {event:?}")
            })?;
        }
        Ok(self.recorded.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_confirmed_creation_needs_the_record_of_its_own_request() {
        let mut audit = Audit::default();
        audit.expects_address(7);
        audit.created(7, "orders");
        for (sequence, call) in [(1, 6), (2, 7)] {
            assert!(audit.compare(&[]).is_err());
            let text = "created channel `orders` with 1 partition".to_owned();
            let change = Change {
                sequence,
                event: sequence,
                principal: Some("user:ann".to_owned()),
                address: Some(address_of(call)),
                text,
            };
            audit.recorded.insert(sequence, change);
        }
        assert_eq!(audit.compare(&[]), Ok(2));
    }
}
