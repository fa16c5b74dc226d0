//! The last runs of the transactional ids that a transaction coordinator has evicted or expired. A *run* is a
//! producer id with an epoch.
//!
//! A producer that finds its id gone names its run, and asks for the next run. The last producer of the id
//! does that, but so does an older producer that was fenced. If the coordinator accepted the older producer,
//! that zombie would write again, and fence its successor.
//!
//! So the coordinator remembers the last run of each removed id, and refuses every producer that this list
//! does not prove to be the last. Dropping an item of the list can stop a producer, but never revives a
//! fenced producer.
//!
//! An item also confirms the repetition of the last commit. After a refusal, librdkafka would take the next
//! run, report an abort, and have its application send the committed records again.
//!
//! The key of an item is a hash of the id. No two ids have the same run, so a collision only drops an item.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_wire::encode_struct;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{ProducerEpoch, RaftIndex};
use xxhash_rust::xxh3::xxh3_64;

use super::command::EndRule;
use crate::machine::table_sizes::{FORMER_IDS_KEPT, TableSizes};

/// What the last producer of an id may name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LastRun {
    pub(super) producer: ProducerEpoch,
    /// Its run before, if it may not have learned the last one.
    pub(super) previous: Option<ProducerEpoch>,
    /// The entry of the id's last change.
    pub(super) at: RaftIndex,
    /// Whether its last transaction has committed.
    pub(super) has_committed: bool,
}

encode_struct!(LastRun { producer, previous, at, has_committed });

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FormerIds {
    runs: BTreeMap<u64, LastRun>,
    /// The keys of `runs`, oldest first.
    order: BTreeSet<(RaftIndex, u64)>,
}

impl FormerIds {
    /// Whether it is certain that no producer of `id` has started after the one with the run `named`.
    pub(super) fn was_last(&self, id: &str, named: ProducerEpoch) -> bool {
        self.runs.get(&key(id)).is_some_and(|last| last.producer == named || last.previous == Some(named))
    }

    /// The last run of `id`, if a commit of `named` repeats the last end of that id.
    pub(super) fn repeated_commit(
        &self,
        id: &str,
        named: ProducerEpoch,
        rule: EndRule,
    ) -> Option<ProducerEpoch> {
        let last = self.runs.get(&key(id)).filter(|last| last.has_committed)?;
        let committer = if rule == EndRule::ByEpoch { last.previous? } else { last.producer };
        (committer == named).then_some(last.producer)
    }

    pub(super) fn insert(&mut self, id: &str, last: LastRun) {
        self.remove(id);
        if self.runs.len() >= TableSizes::current().former_ids_kept
            && let Some((_, oldest)) = self.order.pop_first()
        {
            self.runs.remove(&oldest);
        }
        self.runs.insert(key(id), last);
        self.order.insert((last.at, key(id)));
        debug_assert_eq!(self.order.len(), self.runs.len(), "each run has one place in the order of removal");
    }

    pub(super) fn remove(&mut self, id: &str) {
        if let Some(last) = self.runs.remove(&key(id)) {
            self.order.remove(&(last.at, key(id)));
        }
    }
}

fn key(id: &str) -> u64 {
    xxh3_64(id.as_bytes())
}

impl Field for FormerIds {
    fn write(&self, out: &mut FieldWriter) {
        out.map(&self.runs, FORMER_IDS_KEPT);
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let runs: BTreeMap<u64, LastRun> = from.map(field, FORMER_IDS_KEPT)?;
        Ok(Self { order: runs.iter().map(|(key, last)| (last.at, *key)).collect(), runs })
    }
}
