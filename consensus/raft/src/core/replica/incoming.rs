//! The states of a follower that gets a snapshot: metadata received, files staged, snapshot installed.
//!
//! raft drops its log and members as soon as it gets a snapshot, but the files may need a long time to arrive,
//! or may never arrive. So the core holds the snapshot message back until all files are *staged*: fetched into
//! a separate directory, and verified. A newer message for the same snapshot replaces the held message, because
//! raft takes only messages of the current term.
//!
//! ```text
//! None --metadata--> Fetching --files staged, stepped---> Installing --SnapshotInstalled--> None
//!                     ^   | '------staging failed, or outdated---------------------------------^
//!                     '---' metadata of a newer term: its leader refuses the older one
//! ```
//!
//! During the installation, raft's log starts after its applied index. So the replica stops its clock, and
//! takes only heartbeats that begin no new term, until the installation is finished. A campaign would need
//! entries that are gone. A new term would write raft's hard state (term, vote and commit index), and the
//! installation would undo that write when it clears the raft log.

use raft::eraftpb::{Message, MessageType};
use tidelog_engine::replica::EntryId;
use tidelog_wire::ids::{GroupId, NodeId};

use super::raft_node::RaftNode;
use crate::core::io::{Effects, SnapshotFetch, StagingOutcome};
use crate::core::snapshot_metadata::SnapshotData;
use crate::core::start::entry_id;
use crate::core::status::SnapshotPhase;
use crate::invariants::{Contradiction, GroupInvariant, check};
use crate::raft_log::InstallMark;

/// State of a snapshot installation.
#[derive(Debug)]
pub(super) enum IncomingSnapshot {
    /// No snapshot.
    None,
    /// The files are being staged. The message is stepped afterwards.
    Fetching {
        /// The snapshot's last entry.
        snapshot: EntryId,
        /// Hash of its manifest.
        digest: u64,
        /// The newest message with this snapshot.
        held: Box<Message>,
    },
    /// The snapshot is being installed.
    Installing {
        /// The snapshot's last entry.
        snapshot: EntryId,
    },
}

impl IncomingSnapshot {
    pub(super) const fn is_installing(&self) -> bool {
        matches!(self, Self::Installing { .. })
    }

    pub(super) const fn phase(&self) -> SnapshotPhase {
        match self {
            Self::None => SnapshotPhase::None,
            Self::Fetching { .. } => SnapshotPhase::Fetching,
            Self::Installing { .. } => SnapshotPhase::Installing,
        }
    }

    /// Records that raft took the snapshot, and returns the install mark.
    pub(super) fn install(&mut self, snapshot: EntryId) -> Result<InstallMark, Contradiction> {
        let (staged, digest) = match self {
            Self::Fetching { snapshot, digest, .. } => (*snapshot, *digest),
            Self::None | Self::Installing { .. } => (EntryId::default(), 0),
        };
        let index = snapshot.index;
        let term = snapshot.term;
        check(staged == snapshot, GroupInvariant::InstallsStaged, index.get(), staged.index.get())?;
        *self = Self::Installing { snapshot };
        Ok(InstallMark { index, term, digest })
    }

    /// Keeps a snapshot message and requests its files, unless they are already being fetched.
    pub(super) fn stage(&mut self, group: GroupId, from: NodeId, message: Message, effects: &mut Effects) {
        let metadata = message.get_snapshot().get_metadata();
        let id = entry_id(metadata.index, metadata.term);
        let Some(data) = SnapshotData::decode(&message.get_snapshot().data) else { return };
        match self {
            Self::Fetching { snapshot, digest, held } if *snapshot == id && *digest == data.digest => {
                **held = message;
                return;
            }
            // The newer snapshot reuses the staged files of the older one.
            Self::Fetching { held, .. } if message.term <= held.term => return,
            Self::Installing { .. } => return,
            Self::None | Self::Fetching { .. } => {}
        }

        *self = Self::Fetching { snapshot: id, digest: data.digest, held: Box::new(message) };
        effects.fetches.push(SnapshotFetch {
            group,
            from,
            snapshot: id,
            digest: data.digest,
            manifest_bytes: data.manifest_bytes,
        });
    }

    /// Takes the result of staging `snapshot`.
    pub(super) fn staged(
        &mut self,
        raft: &mut RaftNode,
        snapshot: EntryId,
        result: StagingOutcome,
        effects: &mut Effects,
    ) {
        let Self::Fetching { snapshot: fetching, held, .. } = self else { return };
        if *fetching != snapshot {
            return;
        }

        let held = match result {
            StagingOutcome::Ready => (**held).clone(),
            StagingOutcome::Failed => {
                *self = Self::None;
                effects.abandoned.push(raft.group);
                return;
            }
        };

        debug_assert!(held.get_msg_type() == MessageType::MsgSnapshot, "only snapshot messages are kept");
        // The log or the term may have advanced since. Then this snapshot is outdated, and the
        // current leader sends its own. The staged files are reused.
        if held.term == raft.state().term && replaces_log(raft, &held) {
            raft.step(held);
        }
        if raft.state().raft_log.unstable_snapshot().is_none() {
            *self = Self::None;
            effects.abandoned.push(raft.group);
        }
    }

    /// Records that `snapshot` is installed. Returns whether that was awaited.
    pub(super) fn finish(&mut self, snapshot: EntryId) -> bool {
        let awaited = matches!(self, Self::Installing { snapshot: installing } if *installing == snapshot);
        if awaited {
            *self = Self::None;
        }
        awaited
    }
}

/// Whether the snapshot would replace raft's log. If not, raft may get the message at once.
pub(super) fn replaces_log(raft: &RaftNode, message: &Message) -> bool {
    let metadata = message.get_snapshot().get_metadata();
    let raft = raft.state();
    message.term >= raft.term
        && metadata.index > raft.raft_log.committed
        && !raft.raft_log.match_term(metadata.index, metadata.term)
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{RaftIndex, Term};

    use super::*;

    /// Otherwise a crash during the installation would leave a raft log without its files.
    #[test]
    fn only_the_staged_snapshot_is_installed() {
        let snapshot = |index| EntryId { index: RaftIndex(index), term: Term(2) };
        let held = Box::default();
        let mut incoming = IncomingSnapshot::Fetching { snapshot: snapshot(7), digest: 5, held };
        assert_eq!(
            incoming.install(snapshot(8)).unwrap_err(),
            check(false, GroupInvariant::InstallsStaged, 8_u64, 7).unwrap_err()
        );
        assert_eq!(incoming.install(snapshot(7)).map(|mark| mark.digest), Ok(5));
        assert!(incoming.install(snapshot(7)).is_err(), "it is installed once");
    }
}
