//! Losses: acknowledged records that are gone, or may be gone.
//!
//! An operator must learn of every loss, but the bounded list of events may drop an event before anybody has
//! read it. So a loss stays in a list of its own until an operator acknowledges it.
//!
//! A node names a loss by a key. The catalogue (the cluster's metadata) remembers the key longer than the
//! loss, so a loss counts once, even if every node reports it again and again.
//!
//! **The limit hides no loss.** If the list is full, the oldest acknowledged loss leaves it. If no loss is
//! acknowledged, the two oldest losses are merged.

use std::collections::BTreeSet;

use rpds::RedBlackTreeMapSync as PersistentMap;
use tidelog_messages::protocol::{AFFECTED_LISTED_MAX, AffectedPartitions, EVENT_TEXT_BYTES_MAX};
use tidelog_wire::encode_struct;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::TimestampMs;
use tidelog_wire::lengths::wide;

use super::command::one_line;

/// Most losses in the catalogue.
pub const LOSSES_MAX: usize = 128;
/// Most keys that it remembers.
const KEYS_MAX: usize = 8192;

/// Acknowledged records that are gone, or may be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The number that acknowledges it, from 1.
    pub number: u64,
    /// The number of the oldest loss that was merged into this one. Otherwise `number`.
    pub first: u64,
    /// The name under which nodes report it.
    pub key: String,
    /// When a node first saw it.
    pub time: TimestampMs,
    /// What is lost, in one line.
    pub text: String,
    /// The partitions, by the names that they had then.
    pub affected: AffectedPartitions,
    /// Whether an operator has acknowledged it.
    pub acknowledged: bool,
}

encode_struct!(Loss { number, first, key, time, text: text EVENT_TEXT_BYTES_MAX, affected, acknowledged });

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Losses {
    /// By number. The newest one never leaves.
    pub(super) list: PersistentMap<u64, Loss>,
    /// The number that each key got.
    pub(super) keys: PersistentMap<String, u64>,
}

impl Losses {
    /// Adds a loss, and returns whether its key is new.
    pub(super) fn add(
        &mut self,
        key: String,
        time: TimestampMs,
        text: &str,
        affected: AffectedPartitions,
    ) -> bool {
        if self.keys.contains_key(&key) {
            return false;
        }

        let number = self.list.last().map_or(0, |(last, _)| *last).saturating_add(1);
        if self.keys.size() >= KEYS_MAX
            && let Some((oldest, _)) = self.keys.iter().min_by_key(|(_, number)| **number)
        {
            self.keys = self.keys.remove(oldest);
        }

        self.keys.insert_mut(key.clone(), number);
        let text = one_line(text, EVENT_TEXT_BYTES_MAX);
        self.list.insert_mut(
            number,
            Loss { number, first: number, key, time, text, affected, acknowledged: false },
        );
        if self.list.size() > LOSSES_MAX {
            self.shrink();
        }
        debug_assert!(self.list.size() <= LOSSES_MAX, "a checkpoint has space for all losses");
        debug_assert!(self.list.contains_key(&number), "the newest loss never leaves the list");
        true
    }

    fn shrink(&mut self) {
        if let Some(number) = self.list.values().find(|loss| loss.acknowledged).map(|loss| loss.number) {
            self.list.remove_mut(&number);
            return;
        }

        let oldest: Vec<Loss> = self.list.values().take(2).cloned().collect();
        let Ok([older, newer]) = <[Loss; 2]>::try_from(oldest) else { return };
        self.list.remove_mut(&older.number);

        let text = format!(
            "several losses that nobody has acknowledged, with the numbers {} to {}; `tidelog events` lists them",
            older.first, newer.number
        );
        let first = older.first;
        let time = older.time;
        let affected = merged(older.affected, &newer.affected);
        self.list.insert_mut(newer.number, Loss { first, time, text, affected, ..newer });
    }
}

/// The partitions of both. Those that neither lists may count twice.
fn merged(mut all: AffectedPartitions, more: &AffectedPartitions) -> AffectedPartitions {
    all.channel_count = all.channel_count.saturating_add(more.channel_count);
    all.partition_count = all.partition_count.saturating_add(more.partition_count);
    for channel in &more.channels {
        let Some(known) = all.channels.iter_mut().find(|known| known.name == channel.name) else {
            all.channels.push(channel.clone());
            continue;
        };
        let both: BTreeSet<u32> = known.partitions.iter().chain(&channel.partitions).copied().collect();
        let twice = wide(known.partitions.len() + channel.partitions.len() - both.len());
        known.partitions = both.into_iter().take(AFFECTED_LISTED_MAX).collect();
        known.partition_count =
            known.partition_count.saturating_add(channel.partition_count).saturating_sub(twice);
        all.partition_count = all.partition_count.saturating_sub(twice);
        all.channel_count = all.channel_count.saturating_sub(1);
    }

    all.channels.sort_by(|one, other| one.name.cmp(&other.name));
    all.channels.truncate(AFFECTED_LISTED_MAX);
    all
}

impl Field for Losses {
    fn write(&self, out: &mut FieldWriter) {
        out.each(self.list.values(), LOSSES_MAX, |out, loss| loss.write(out));
        out.each(self.keys.iter(), KEYS_MAX, |out, (key, number)| {
            out.put(key).put(number);
        });
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let list: Vec<Loss> = from.list(field, LOSSES_MAX)?;
        if !list.is_sorted_by(|before, after| before.number < after.number) {
            return Err(MalformedField { field, problem: "not in ascending order" });
        }

        let list = list.into_iter().map(|loss| (loss.number, loss)).collect();
        Ok(Self { list, keys: from.map("loss_keys", KEYS_MAX)?.into_iter().collect() })
    }
}
