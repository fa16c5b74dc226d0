//! **Exactly-once for idempotent producers**: a log contains each batch once, and the batches of a
//! producer in the order of their sequence numbers, however often the producer sent them.
//!
//! KIP-98 defines this guarantee. The checker gets the offsets of batches from reads, segment files
//! and acknowledgements.

use std::collections::BTreeMap;

use tidelog_wire::ids::{LogId, Offset, ProducerId};

use super::history::ReadBatch;
use super::{Result, Violation, holds};

const PROPERTY: &str = "exactly-once for idempotent producers";

/// The offsets of each producer's batches.
#[derive(Debug, Default)]
pub(crate) struct ExactlyOnce {
    /// First and last offset, by the first sequence number of the batch.
    places: BTreeMap<(LogId, ProducerId), BTreeMap<i32, (Offset, Offset)>>,
}

impl ExactlyOnce {
    /// Records the offsets of a batch in `log`.
    ///
    /// # Errors
    /// The batch is also at other offsets, or is out of order.
    pub(crate) fn stands(&mut self, log: LogId, read: &ReadBatch) -> Result<()> {
        let Some(name) = read.name else { return Ok(()) };
        let places = self.places.entry((log, name.producer)).or_default();
        let place = *places.entry(name.sequence).or_insert((read.first, read.last));
        holds(PROPERTY, place == (read.first, read.last), || {
            format!("log {log}: {name:?} is at {} and at {}", place.0, read.first)
        })?;

        let before = places.range(..name.sequence).next_back().filter(|(_, before)| before.1 >= read.first);
        let after =
            places.range(name.sequence.saturating_add(1)..).next().filter(|(_, after)| after.0 <= read.last);
        match before.or(after) {
            None => Ok(()),
            Some((sequence, other)) => Err(Violation::of(
                PROPERTY,
                format!(
                    "log {log}: {name:?} is at {}..={}, but sequence {sequence} is at {}..={}",
                    read.first, read.last, other.0, other.1
                ),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, Partition};

    use super::super::history::example;
    use super::*;

    const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

    #[test]
    fn a_batch_at_two_offsets_is_a_violation() {
        let mut checker = ExactlyOnce::default();
        assert_eq!(checker.stands(LOG, &example(1, 0, 0, 3)), Ok(()));
        assert_eq!(checker.stands(LOG, &example(1, 0, 0, 3)), Ok(()), "read again");
        assert_eq!(checker.stands(LOG, &example(2, 0, 4, 5)), Ok(()), "another producer");
        assert!(checker.stands(LOG, &example(1, 0, 6, 9)).is_err());
    }

    #[test]
    fn a_batch_before_its_predecessor_is_a_violation() {
        let mut checker = ExactlyOnce::default();
        assert_eq!(checker.stands(LOG, &example(1, 4, 10, 13)), Ok(()));
        assert!(checker.stands(LOG, &example(1, 0, 14, 17)).is_err());
        assert!(checker.stands(LOG, &example(1, 8, 6, 9)).is_err());
    }
}
