//! **Committed offsets**: an acknowledged commit is never lost or undone, and a refused one is never seen.
//!
//! The offset of a consumer group for a partition is a [`Register`]. It outlives its channel: if that is
//! created again, the group has the first offset of the new log, with the metadata of its last commit. The
//! checker gets each commit and each read where a node serves it.

use std::collections::BTreeMap;

use tidelog_wire::ids::{Generation, Offset};

use super::register::Register;
use crate::clients::protocol::Position;
use crate::oracle::{Result, holds};
use crate::schedule::Micros;

/// A position, and the newest generation that its channel had on any node when the commit began.
pub(crate) type Commit = (Position, Option<Generation>);

/// The commits of each group for each partition of its channel.
#[derive(Debug, Default)]
pub(crate) struct CommittedOffsets(BTreeMap<(String, i32), Register<Commit>>);

impl CommittedOffsets {
    pub(crate) fn of(&mut self, group: &str, partition: i32) -> &mut Register<Commit> {
        self.0.entry((group.to_owned(), partition)).or_default()
    }

    /// Checks a read that `began` then. `log` has the generation of the channel and the first offset of the partition, if
    /// the node has had the same one all the time. Returns whether the position is from an earlier generation.
    ///
    /// # Errors
    /// The position is outdated, was refused, or was never sent.
    pub(crate) fn read(
        &mut self,
        group: &str,
        partition: i32,
        found: Option<&Position>,
        began: Micros,
        log: Option<(Generation, Offset)>,
    ) -> Result<bool> {
        let generation = log.map(|(generation, _)| generation);
        let possible = self.of(group, partition).possible(began);
        let explains = |commit: &&Option<&Commit>| match (commit, found) {
            (Some((position, committed_in)), Some(found)) => {
                // While its logs are opened, a channel may not know their first offsets.
                let is_continued = log.is_none_or(|(_, first)| {
                    *committed_in != generation && (0..=first.get().cast_signed()).contains(&found.offset)
                });
                position.metadata == found.metadata && (position.offset == found.offset || is_continued)
            }
            (None, found) => found.is_none(),
            // A partition that does not exist has no offsets.
            (Some(_), None) => generation.is_none(),
        };

        let commit = possible.iter().find(explains);
        holds("an acknowledged commit is never lost or undone", commit.is_some(), || {
            format!(
                "group {group}, partition {partition} of {generation:?}: found {found:?}, expected {possible:?}"
            )
        })?;
        Ok(generation.is_some()
            && matches!(commit, Some(Some((_, committed_in))) if *committed_in != generation))
    }
}
