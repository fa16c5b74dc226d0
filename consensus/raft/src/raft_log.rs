//! The raft log of a node: the entries of all its raft groups, on disk.
//!
//! A replica may acknowledge an entry only after a sync, and syncs are slow. So all raft groups of a node share
//! one raft log, and one sync covers the new entries of all raft groups.
//!
//! 1. A [`GroupWrite`] describes the changes of one raft group. Several such writes become durable with **one**
//!    sync.
//! 2. [`RaftLog::load`] reads and checks every entry of a group before its replica starts. It returns the
//!    terms, which then stay in memory. A damaged entry is reported and is no error, because a checkpoint may
//!    cover it.
//! 3. [`RaftLog::compact`] drops entries that the kept checkpoints no longer need.
//! 4. [`RaftLog::purge`] deletes old files, and names the raft groups whose old entries keep files alive, so
//!    that the caller can checkpoint and compact them.
//! 5. [`RaftLog::release_spare`] and [`RaftLog::shrink`] give space back to a full disk. A purge is not enough
//!    for that, because it acts only above a size limit, and keeps files for reuse.
//!
//! After a killed process, the page cache may hold data that the disk does not have. A power cut would then
//! remove entries that peers already know. So `open` syncs everything that it recovers. It writes recent data
//! again first, because after a failed sync only a new write brings that data to the disk.
//!
//! Two implementations pass the same conformance tests. Servers use [`EngineLog`], based on raft-engine. The
//! simulator uses [`SimLog`], based on the engine's storage trait, which can simulate crashes. [`ResolvingLog`]
//! wraps either implementation, and reads large record batches back from the segments of partition logs, if the
//! raft log has only references to them.
//!
//! Not here: the recent entries in memory and the rule for compaction (`crate::core`), and the
//! durable votes (`crate::votes`).

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft::eraftpb::{Entry, HardState};
use tidelog_engine::storage::Storage;
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{GroupId, RaftIndex, ReplicaId, Term};

mod bad_blocks;
mod early_syncs;
mod engine_error;
mod engine_log;
mod engine_options;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod placed;
mod references;
mod sim_log;
mod sim_record;
mod torn_tail;
mod values;
mod watched_files;

#[cfg(test)]
mod crash_tests;
#[cfg(test)]
mod full_tests;
#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod purge_tests;
#[cfg(test)]
mod read_error_tests;
#[cfg(test)]
mod test_files;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod torn_tail_tests;

pub use bad_blocks::{BadBlock, UnreadableLog};
pub use engine_log::EngineLog;
pub use engine_log::damaged_batches::begin_after_damage;
pub use engine_options::EngineLogOptions;
pub use placed::NotInPlace;
pub use references::{
    ResolvingLog, STORED_BYTES_MAX, UnsyncedFrames, is_reference, protect_references, resolve, store_batches,
    without_batch,
};
pub use sim_log::{SimLog, SimLogOptions};
pub use watched_files::{AbortOnSyncFailure, SyncPolicy, sync_failed};

/// Changes to the log of one group.
///
/// They apply in the order of the fields: delete everything (`clear`), set the replica, replace the
/// entries from the first new index on, set hard state and install mark.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct GroupWrite {
    /// The group.
    pub group: GroupId,
    /// Delete all entries, the hard state and the install mark of the group. The replica id stays.
    pub clear: bool,
    /// The log now belongs to another replica of the group. Write this together with `clear`, and
    /// sync it, so that a replica never uses data of an older one.
    pub replica: Option<ReplicaId>,
    /// Consecutive entries. They replace everything from the index of the first one, and must not
    /// leave a gap after the existing entries.
    pub entries: Vec<Entry>,
    /// The new hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// The change of the install mark.
    pub install: InstallChange,
}

impl GroupWrite {
    /// An empty write.
    #[must_use]
    pub fn new(group: GroupId) -> Self {
        Self { group, ..Self::default() }
    }

    /// Whether the write changes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.clear
            && self.replica.is_none()
            && self.entries.is_empty()
            && self.hard_state.is_none()
            && self.install == InstallChange::Keep
    }
}

/// What a [`GroupWrite`] does to the install mark.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InstallChange {
    /// Keep it.
    #[default]
    Keep,
    /// Set it. From now on a start must finish this installation.
    Set(InstallMark),
    /// The installation is finished.
    Remove,
}

/// Identifies a snapshot that is being installed.
///
/// While this mark exists, the group's entries may not continue its checkpoint. A start must repeat
/// the installation from staging first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InstallMark {
    /// Last entry that the snapshot contains.
    pub index: RaftIndex,
    /// That entry's term.
    pub term: Term,
    /// Hash of the snapshot's manifest. It is also the name of the staging directory.
    pub digest: u64,
}

/// The log of one group, as needed at a start. All entries were read and checked.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct GroupLog {
    /// First and last entry after all damaged ones; `None` if the log holds no such entry.
    pub span: Option<Span>,
    /// The last entry that does not verify, is lost or cannot be read, and the error of reading it.
    pub damaged: Option<(RaftIndex, String)>,
    /// The last damaged entry that the disk has only refused to read. The entry may be intact.
    pub refused: Option<RefusedEntry>,
    /// Runs of equal terms, in order. They cover the span exactly.
    pub terms: Vec<TermRun>,
    /// The entries in the span whose batch is in a segment, in order.
    pub references: Vec<RaftIndex>,
    /// The last hard state written, or the default one.
    pub hard_state: HardState,
    /// An unfinished installation of a snapshot.
    pub install: Option<InstallMark>,
    /// The replica that owns the log. `None` if it was never written; then the checkpoint names it.
    pub replica: Option<ReplicaId>,
}

/// An entry that the disk has refused to read [`READ_ATTEMPTS`] times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedEntry {
    index: RaftIndex,
    path: PathBuf,
    said: String,
}

/// An entry that the disk refuses so many times is repaired like a damaged one.
pub const READ_ATTEMPTS: u32 = 3;

/// Runs `read` until the disk does not refuse it, at most [`READ_ATTEMPTS`] times.
///
/// # Errors
/// That of the last attempt.
pub fn read_patiently<T>(read: impl Fn() -> Result<T, RaftLogError>) -> Result<T, RaftLogError> {
    for _ in 1..READ_ATTEMPTS {
        match read() {
            Err(RaftLogError::Io { .. }) => {}
            done => return done,
        }
    }
    read()
}

impl GroupLog {
    /// The vote in the hard state of a replica that has given up the repair of its entries. No replica has this id.
    pub const GIVEN_UP: u64 = u64::MAX;

    /// Whether the replica has given up the repair of its entries. It counts as lost, even if they verify again.
    #[must_use]
    pub const fn has_given_up(&self) -> bool {
        self.hard_state.vote == Self::GIVEN_UP
    }

    /// Term of the entry at `index`, if the log holds it.
    #[must_use]
    pub fn term(&self, index: RaftIndex) -> Option<Term> {
        let span = self.span?;
        if index < span.first || index > span.last {
            return None;
        }
        self.terms.iter().rev().find(|run| run.first <= index).map(|run| run.term)
    }

    /// Call this before you take the damaged entries after `covered` for lost.
    ///
    /// # Errors
    /// The disk has refused one of them, and may read it later.
    pub fn check_readable_after(&self, covered: RaftIndex) -> Result<(), RaftLogError> {
        let Some(RefusedEntry { path, said, .. }) =
            self.refused.as_ref().filter(|entry| entry.index > covered)
        else {
            return Ok(());
        };
        let source = std::io::Error::other(said.clone());
        Err(RaftLogError::Io { path: path.clone(), action: "read an entry", source })
    }

    /// Notes why the entry `index` is damaged, if the disk has only refused it.
    fn note_refusal(&mut self, index: RaftIndex, error: &RaftLogError) {
        if let RaftLogError::Io { path, source, .. } = error
            && self.refused.as_ref().is_none_or(|known| known.index < index)
        {
            self.refused = Some(RefusedEntry { index, path: path.clone(), said: source.to_string() });
        }
    }

    /// Begins after the entry `index`, which does not verify or cannot be read.
    fn begin_after(&mut self, index: RaftIndex, error: &RaftLogError) {
        let first = RaftIndex(index.get().saturating_add(1));
        let run = self.term(first).map(|term| TermRun { first, term });
        self.terms =
            run.into_iter().chain(self.terms.iter().copied().filter(|run| run.first > first)).collect();
        self.references.retain(|reference| *reference > index);
        self.span = self.span.filter(|span| index < span.last).map(|span| Span { first, ..span });
        self.damaged = Some((index, error.to_string()));
        self.note_refusal(index, error);
        self.assert_consistent();
    }

    /// Checks in debug builds that the terms, the references and the damage agree with the span.
    fn assert_consistent(&self) {
        let Some(span) = self.span else { return };
        debug_assert!(
            self.terms.first().is_none_or(|run| run.first == span.first),
            "the terms begin with the span"
        );
        debug_assert!(
            self.terms.last().is_none_or(|run| run.first <= span.last),
            "no term begins after the span"
        );
        debug_assert!(
            self.references.first().is_none_or(|index| *index >= span.first),
            "only references in the span are listed"
        );
        debug_assert!(
            self.damaged.as_ref().is_none_or(|(index, _)| *index < span.first),
            "the span begins after all damaged entries"
        );
    }

    /// Whether the replica ever had data: the log has entries, or knows that entries are committed.
    #[must_use]
    pub fn had_data(&self) -> bool {
        self.span.is_some() || self.damaged.is_some() || self.hard_state.commit > 0
    }
}

/// First and last index of a log's entries, both inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The oldest entry kept.
    pub first: RaftIndex,
    /// The newest entry.
    pub last: RaftIndex,
}

/// Entries from `first` up to the next run have this term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TermRun {
    /// The first entry with the term.
    pub first: RaftIndex,
    /// The term.
    pub term: Term,
}

/// The log of all groups of one node.
///
/// Any thread may call it, and each call is atomic for the others. The log writer writes entries;
/// the installation of a snapshot writes for its group; the checkpointer compacts.
///
/// After [`RaftLogError::Io`] from `write`, the content on disk is unknown. The caller must stop
/// the node, and the next start recovers the log.
pub trait RaftLog: fmt::Debug + Send + Sync + 'static {
    /// Applies `writes` in order, as one atomic batch: after a crash all of them exist, or none.
    ///
    /// With `sync`, everything written so far is durable on return. Without it, a crash may undo
    /// the write.
    ///
    /// # Errors
    /// - [`RaftLogError::Gap`]: the entries would leave a gap. Nothing was written.
    /// - [`RaftLogError::Full`]: the disk is full. Nothing was written.
    /// - [`RaftLogError::Io`]: see the trait.
    fn write(&self, writes: &[GroupWrite], sync: bool) -> Result<(), RaftLogError>;

    /// Reads and checks the log of `group`. A group that was never written is empty, not an error.
    /// If entries do not verify, the result begins after the last of them ([`GroupLog::damaged`]).
    ///
    /// # Errors
    /// [`RaftLogError::Damaged`] if a value does not verify, or if entries are out of order.
    fn load(&self, group: GroupId) -> Result<GroupLog, RaftLogError>;

    /// The replica that owns the log of `group`. Works even if the rest of the group's log is
    /// damaged.
    ///
    /// # Errors
    /// [`RaftLogError::Damaged`] if the replica id does not verify.
    fn replica(&self, group: GroupId) -> Result<Option<ReplicaId>, RaftLogError> {
        Ok(self.load(group)?.replica)
    }

    /// The commit index in the hard state of `group`. `None` during the installation of a snapshot, when it belongs to
    /// other entries. A server's log reads no entry for this.
    ///
    /// # Errors
    /// [`RaftLogError::Damaged`] if a value does not verify.
    fn commit_index(&self, group: GroupId) -> Result<Option<RaftIndex>, RaftLogError> {
        let log = self.load(group)?;
        Ok(log.install.is_none().then_some(RaftIndex(log.hard_state.commit)))
    }

    /// The entries from `low` to `high` (exclusive): at least one, then as many as fit into
    /// `bytes_max` encoded bytes.
    ///
    /// # Errors
    /// - [`RaftLogError::Compacted`]: `low` is below the first entry.
    /// - [`RaftLogError::Missing`]: `high` is beyond the end of the log.
    /// - [`RaftLogError::Damaged`]: an entry does not verify.
    fn entries(
        &self,
        group: GroupId,
        low: RaftIndex,
        high: RaftIndex,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, RaftLogError>;

    /// As [`RaftLog::entries`], but reads nothing from segments: a reference stays one.
    ///
    /// # Errors
    /// As [`RaftLog::entries`].
    fn stored_entries(
        &self,
        group: GroupId,
        low: RaftIndex,
        high: RaftIndex,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, RaftLogError> {
        self.entries(group, low, high, bytes_max)
    }

    /// Drops the entries of `group` before `first_kept`. This is not synced, so a crash may restore
    /// them. The last entry always stays, so that the end of the log is known.
    ///
    /// # Errors
    /// [`RaftLogError::Io`]: see the trait.
    fn compact(&self, group: GroupId, first_kept: RaftIndex) -> Result<(), RaftLogError>;

    /// Deletes files without needed data. Returns the groups whose old entries keep files alive.
    /// These groups should be checkpointed and compacted soon. After a read error it also replaces the files that may
    /// have a bad block, as soon as all entries are readable.
    ///
    /// # Errors
    /// [`RaftLogError::Io`], [`RaftLogError::Full`], or [`RaftLogError::Damaged`] if an old file
    /// does not verify. Some old files may remain; the content of the log is unchanged.
    fn purge(&self) -> Result<Vec<GroupId>, RaftLogError>;

    /// Frees the disk space that the log has allocated for future writes. Copies nothing.
    ///
    /// # Errors
    /// [`RaftLogError::Io`] or [`RaftLogError::Full`]. Some space may stay allocated; the content of the log is unchanged.
    fn release_spare(&self) -> Result<(), RaftLogError> {
        Ok(())
    }

    /// Frees the disk space of all compacted entries, however small the log is. That copies the other entries, so it
    /// happens only if they have at most `copy_bytes_max`. Writes wait meanwhile, so a log may skip a copy that frees little.
    ///
    /// # Errors
    /// As [`RaftLog::purge`].
    fn shrink(&self, _copy_bytes_max: u64) -> Result<(), RaftLogError> {
        Ok(())
    }

    /// Records that all entries so far are synced. A start then takes damage in the last of them
    /// for damage, and not for a torn tail. Damage before this record costs only entries, no votes.
    ///
    /// # Errors
    /// As [`RaftLog::write`].
    fn confirm_entries(&self) -> Result<(), RaftLogError> {
        Ok(())
    }

    /// All groups with data in the log, sorted.
    fn groups(&self) -> Vec<GroupId>;

    /// Disk space of the log in bytes, including files that are full or kept for reuse.
    fn disk_bytes(&self) -> u64;
}

/// Opens the raft log in a directory, or creates it. The policy runs its syncs.
pub type OpenRaftLog = fn(
    Arc<dyn Storage>,
    &Path,
    EngineLogOptions,
    Arc<dyn SyncPolicy>,
) -> Result<Arc<dyn RaftLog>, RaftLogError>;

/// Opens the raft log of a server.
///
/// # Errors
/// As [`EngineLog::open`].
pub fn open_engine_log(
    storage: Arc<dyn Storage>,
    dir: &Path,
    options: EngineLogOptions,
    policy: Arc<dyn SyncPolicy>,
) -> Result<Arc<dyn RaftLog>, RaftLogError> {
    Ok(Arc::new(EngineLog::open(storage, dir, options, policy)?))
}

/// Errors of the raft log.
#[derive(Debug, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum RaftLogError {
    /// The disk failed.
    #[error(
        "E1101 {path}: cannot {action}: {source}; the content of the raft log on disk is unknown: check \
         the disk, then restart the node"
    )]
    Io { path: PathBuf, action: &'static str, source: std::io::Error },
    /// The log does not open, because the disk refuses a block. Nothing was cut, and a later opening may succeed.
    #[error(transparent)]
    Unreadable(#[from] BadBlock),
    /// The disk is full. **Nothing was written**, so the write may be retried.
    #[error(
        "E1107 {path}: the disk is full: {source}; nothing was written, and the node retries: free space on the disk"
    )]
    Full { path: PathBuf, source: std::io::Error },
    /// Data on disk does not verify.
    #[error(
        "E1102 {path}: {place} does not verify: found {found}, expected {expected}; the node does not use \
         this data: check the disk, and keep the quarantined files"
    )]
    Damaged { path: PathBuf, place: String, expected: String, found: String },
    /// The requested entry was compacted.
    #[error(
        "E1103 raft group {group}: entry {asked} was compacted, the first kept entry is {first}: use a snapshot"
    )]
    Compacted { group: GroupId, asked: RaftIndex, first: RaftIndex },
    /// The requested entry is beyond the end of the log.
    #[error(
        "E1104 raft group {group}: entry {asked} is not in the log, which ends before {end}: restart the node"
    )]
    Missing { group: GroupId, asked: RaftIndex, end: RaftIndex },
    /// The entries of a write leave a gap, or start below the first kept entry.
    #[error(
        "E1105 raft group {group}: entries from {first} do not continue the log, which has {held}; nothing was \
         written: restart the node and report this as a bug"
    )]
    Gap { group: GroupId, first: RaftIndex, held: String },
}

/// Checks that a log with `span` has the entries from `low` to `high` (exclusive).
fn check_range(group: GroupId, span: Span, low: RaftIndex, high: RaftIndex) -> Result<(), RaftLogError> {
    if low < span.first {
        return Err(RaftLogError::Compacted { group, asked: low, first: span.first });
    }

    let end = RaftIndex(span.last.get().saturating_add(1));
    if high > end {
        return Err(RaftLogError::Missing { group, asked: RaftIndex(high.get().saturating_sub(1)), end });
    }
    Ok(())
}

impl RaftLogError {
    /// Whether this error of a read means that the entry needs a repair: it does not verify, or the disk refuses it.
    #[must_use]
    pub const fn needs_repair(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Io { .. })
    }
}
