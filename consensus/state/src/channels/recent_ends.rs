//! A bounded list of the *ends* of deleted channels: the end offset and the cursor names of each partition.
//! The next channel of the same name continues there.
//!
//! A data group (a raft group with logs) must keep the ends of its closed logs until the catalogue (the
//! cluster's metadata) has them. The catalogue must keep the ends of a deleted name until the name is used
//! again, which may be never. Apply has no clock, so the ends cannot expire by age.
//!
//! So both keep the ends of the latest [`CHANNELS_ENDED_MAX`] channels, and drop the earliest beyond that.
//! They keep fewer channels if these have more than 120,000 offsets and cursor names together. The ends of a
//! name outlive the commits of its consumer groups (7 days), unless the cluster deletes more channels in that
//! time.

use rpds::RedBlackTreeMapSync as PersistentMap;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};

use super::ends::{Ends, weight};

/// Maximum number of deleted channels whose ends are kept.
pub(super) const CHANNELS_ENDED_MAX: usize = 10_000;
/// Maximum number of their offsets and cursor names together. One channel may exceed it. A group has
/// fewer logs and cursors together, so its ends are kept until they are reported.
const WEIGHT_MAX: usize = 120_000;
/// Highest order in a checkpoint. Orders begin at 0, and each insertion adds at most 1, so no
/// cluster reaches it. The space above it gives each later insertion an order of its own.
const ORDER_MAX: u64 = 1 << 63;

/// Ends by key, in the order of their insertion. Clones share them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RecentEnds<K: Ord> {
    by_key: PersistentMap<K, (u64, Ends)>,
    /// Derived from `by_key`.
    order: PersistentMap<u64, K>,
    /// Number of offsets and cursor names. Derived from `by_key`.
    weight: usize,
}

impl<K: Clone + Ord> RecentEnds<K> {
    pub(crate) fn get(&self, key: &K) -> Option<&Ends> {
        self.by_key.get(key).map(|(_, ends)| ends)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &Ends)> {
        self.by_key.iter().map(|(key, (_, ends))| (key, ends))
    }

    /// Adds or replaces the ends of a channel, and drops the earliest ones beyond the limits.
    pub(crate) fn insert(&mut self, key: K, ends: Ends) {
        self.remove(&key);
        let at = self.order.last().map_or(0, |(last, _)| last.saturating_add(1));
        self.put(at, key, ends);
        while self.by_key.size() > CHANNELS_ENDED_MAX || (self.weight > WEIGHT_MAX && self.by_key.size() > 1)
        {
            let Some(earliest) = self.order.first().map(|(_, key)| key.clone()) else { return };
            self.remove(&earliest);
        }
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<Ends> {
        let (at, ends) = self.by_key.get(key)?.clone();
        self.by_key.remove_mut(key);
        self.order.remove_mut(&at);
        debug_assert!(
            self.weight >= weight(&ends) && self.order.size() == self.by_key.size(),
            "both are derived"
        );
        self.weight -= weight(&ends);
        Some(ends)
    }

    fn put(&mut self, at: u64, key: K, ends: Ends) {
        self.weight += weight(&ends);
        self.order.insert_mut(at, key.clone());
        self.by_key.insert_mut(key, (at, ends));
    }
}

/// A list of: order (8), key, ends; ascending by order.
impl<K: Clone + Default + Ord + Field> Field for RecentEnds<K> {
    fn write(&self, out: &mut FieldWriter) {
        out.each(self.order.iter(), CHANNELS_ENDED_MAX, |out, (at, key)| {
            out.put(at).put(key).put(self.get(key).unwrap_or(&Ends::new()));
        });
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let mut ends = Self::default();
        for (at, (key, of_key)) in from.map::<u64, (K, Ends)>(field, CHANNELS_ENDED_MAX)? {
            if ends.by_key.contains_key(&key) {
                return Err(MalformedField { field, problem: "a channel that is listed twice" });
            }
            if at > ORDER_MAX {
                return Err(MalformedField { field, problem: "an order that was never assigned" });
            }
            ends.put(at, key, of_key);
        }
        Ok(ends)
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Offset, Partition};

    use super::*;
    use crate::channels::ends::LogEnd;

    fn ends(offset: u64) -> Ends {
        Ends::from([(Partition(0), LogEnd::at(Offset(offset)))])
    }

    /// A channel that was deleted last stays, however old it is. The ones deleted first are dropped.
    #[test]
    fn the_ends_that_were_added_first_are_dropped_first() {
        let mut recent = RecentEnds::default();
        let many = u64::try_from(CHANNELS_ENDED_MAX).unwrap();
        for number in (0..=many).rev() {
            recent.insert(number, ends(number));
        }

        assert_eq!(recent.get(&many), None);
        assert_eq!(recent.get(&0), Some(&ends(0)));
        recent.insert(many - 1, ends(7));
        recent.insert(many, ends(8));
        assert_eq!(recent.get(&(many - 1)), Some(&ends(7)), "adding it again renewed it");
        assert_eq!(recent.get(&(many - 2)), None);
    }

    #[test]
    fn the_encoding_is_lossless_and_keeps_the_order() {
        let mut recent = RecentEnds::default();
        for key in [3_u64, 1, 2] {
            recent.insert(key, ends(key));
        }

        recent.remove(&1);
        let mut out = FieldWriter::new();
        out.put(&recent);
        let bytes = out.into_bytes();
        let mut from = FieldReader::new(&bytes);
        assert_eq!(from.get("ends"), Ok(recent));
        assert_eq!(from.end(), Ok(()));
    }

    /// Regression: a forged checkpoint had the highest order, which cannot rise. The next channel
    /// got the same order, and a later removal failed a debug assertion.
    #[test]
    fn a_checkpoint_with_an_order_that_cannot_rise_is_rejected() {
        let rejected = MalformedField { field: "ends", problem: "an order that was never assigned" };
        for (at, expected) in [(7, None), (u64::MAX - 1, Some(rejected)), (u64::MAX, Some(rejected))] {
            let mut recent = RecentEnds::default();
            recent.put(at, 1_u64, ends(1));
            let mut out = FieldWriter::new();
            out.put(&recent);

            let decoded = FieldReader::new(out.as_slice()).get::<RecentEnds<u64>>("ends");
            assert_eq!(decoded.err(), expected, "{at}");
        }
    }
}
