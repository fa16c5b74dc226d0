//! Coverage reports say up to which time the archive has the data of each raft group.
//!
//! A restore needs to know how recent the archive is, and the age of a checkpoint does not show that. An old
//! checkpoint may belong to an idle raft group, or to a raft group that nobody archives. So each node
//! regularly stores a report with what it knows about the raft groups.
//!
//! Every time in a report only rises. So a reader takes the latest time of all reports. An old report says
//! less, but nothing wrong.
//!
//! Each new report overwrites the previous report of its node, unlike most objects of the archive. That is
//! safe, because only one node writes the object, and no record depends on it.
//!
//! Not here: how a node finds these times (`tidelog-node`), and what a restore does with them
//! (`tidelog-operations`).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidelog_wire::ids::{GroupId, NodeId, RaftIndex, Term, TimestampMs};

use crate::archive::Archive;
use crate::digest::Digest;
use crate::error::ArchiveError;
use crate::manifest::{FORMAT, parse, text};

/// Longest report. A raft group needs about 200 bytes.
const COVERAGE_BYTES_MAX: u64 = 16 << 20;

/// What one report, or all of them, say about each raft group.
pub type Coverage = BTreeMap<GroupId, GroupCoverage>;

/// What is known about the archiving of one raft group. All times are on the clock that the nodes of the
/// cluster agree on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupCoverage {
    /// The latest time up to which the archive has the state of the raft group.
    pub current: Option<CurrentCheckpoint>,
    /// When the store last had the newest checkpoint of the raft group's leader.
    pub archived: Option<TimestampMs>,
    /// If the leader of the raft group still archives it, `archived` is at least this time.
    pub expected: Option<TimestampMs>,
}

/// An archived checkpoint with everything that its raft group had acknowledged before `time`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CurrentCheckpoint {
    /// It may be long after the checkpoint was written, if the raft group was idle.
    pub time: TimestampMs,
    /// Term of its last entry.
    pub term: Term,
    /// Index of that entry.
    pub index: RaftIndex,
}

/// The fields as they are stored, in this order.
#[derive(Serialize, Deserialize)]
struct CoverageJson<C> {
    format: u16,
    groups: C,
    /// Of `groups`.
    sha256: Digest,
}

impl GroupCoverage {
    /// Whether a node that could reach the store has waited in vain for a leader to archive the raft group.
    #[must_use]
    pub fn is_overdue(&self) -> bool {
        self.archived < self.expected
    }

    /// Adds what `other` knows.
    pub fn merge(&mut self, other: Self) {
        self.current = self.current.max(other.current);
        self.archived = self.archived.max(other.archived);
        self.expected = self.expected.max(other.expected);
    }
}

fn encode(groups: &Coverage) -> Vec<u8> {
    text(&CoverageJson { format: FORMAT, groups, sha256: Digest::of(&text(groups)) })
}

fn decode(bytes: &[u8]) -> Option<Coverage> {
    let CoverageJson { groups, .. } = parse(bytes, FORMAT).ok()?;
    (encode(&groups) == bytes).then_some(groups)
}

impl Archive {
    /// Replaces the report of `node`, and reads it back.
    ///
    /// # Errors
    /// [`ArchiveError::Object`], [`ArchiveError::Damaged`]: the store may still have the previous report.
    pub async fn store_coverage(&self, node: NodeId, coverage: &Coverage) -> Result<(), ArchiveError> {
        self.store(&self.names.coverage(node), &encode(coverage).into()).await
    }

    /// The report of `node`. It is empty if there is none, or if it is damaged.
    ///
    /// # Errors
    /// [`ArchiveError::Object`]: the store did not say whether there is one.
    pub async fn coverage_of(&self, node: NodeId) -> Result<Coverage, ArchiveError> {
        let found = self.objects.get(&self.names.coverage(node), COVERAGE_BYTES_MAX).await;
        match found.map_err(ArchiveError::from) {
            Ok(bytes) => Ok(decode(&bytes).unwrap_or_default()),
            Err(error) if error.is_loss() => Ok(Coverage::new()),
            Err(error) => Err(error),
        }
    }

    /// What the reports of all nodes say together. Releases 0.1 and 0.2 have written none.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn coverage(&self) -> Result<Coverage, ArchiveError> {
        let mut all = Coverage::new();
        for object in self.objects.list(&self.names.all_coverage()).await? {
            let Some(node) = self.names.parse_coverage(&object.name) else { continue };
            for (group, reported) in self.coverage_of(node).await? {
                all.entry(group).or_default().merge(reported);
            }
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str = include_str!("../testdata/format-1/coverage.json");

    fn coverage() -> Coverage {
        let time = TimestampMs(1_790_000_000_000);
        let current = CurrentCheckpoint { time, term: Term(2), index: RaftIndex(9) };
        let led = GroupCoverage { current: Some(current), archived: Some(time), expected: None };
        let watched = GroupCoverage { expected: Some(time), ..GroupCoverage::default() };
        [(GroupId(0), led), (GroupId(1), watched)].into()
    }

    #[test]
    fn bytes_of_format_1_never_change() {
        assert_eq!(String::from_utf8(encode(&coverage())).unwrap(), GOLDEN);
        assert_eq!(decode(GOLDEN.as_bytes()), Some(coverage()));
    }

    #[test]
    fn every_changed_byte_is_detected() {
        for place in 0..GOLDEN.len() {
            let mut changed = GOLDEN.as_bytes().to_vec();
            changed[place] ^= 1;
            assert_eq!(decode(&changed), None, "byte {place}");
        }
    }
}
