//! An encrypted object in the archive is useless without its key. So the archive gets each key before any
//! object that needs this key.
//!
//! - Before an upload, a leader reads which keys the segment names, and stores their files. The leader's
//!   catalogue (the cluster's replicated metadata) may lag, so only the segment can say which keys are
//!   needed.
//! - The leader of the meta group (the raft group that replicates the catalogue) stores the files of all keys
//!   before its checkpoint. So a rotation of the master key also reaches the channels that get no new
//!   segment, and the channels that only backups still have.
//! - A restore drill (a regular test of the archive) decrypts its segment with the files in the archive, as a
//!   restore without a catalogue would.
//!
//! Not here: the keys of a backup (`super::saving`).

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_archive::{Archive, ArchiveError};
use tidelog_engine::encryption::{ChannelKeys, KeyError};
use tidelog_engine::replica::{SealedReader, SegmentFile};
use tidelog_engine::seeded;
use tidelog_engine::storage::{File, Position};
use tidelog_state::machine::Catalogue;
use tidelog_wire::batch::{BatchHeader, key_id};
use tidelog_wire::ids::{Generation, Offset};
use tidelog_wire::keys::WrappedKey;

use super::{Archiver, CHECK_EVERY};
use crate::runtime::{NodeHandle, ReplicaError, keys_in, unlisted_keys};

/// Time after which the leader of the meta group reads all key files back. In between, it only lists them.
const READ_EVERY: Duration = Duration::from_secs(24 * 3600);
/// Bytes of a segment that are read at a time.
const READ_BYTES: usize = 1 << 20;

/// The store had the keys of this catalogue.
pub(super) struct CopiedKeys {
    catalogue: Arc<Catalogue>,
    listed_at: Duration,
    read_at: Duration,
}

impl Archiver {
    /// Stores the key files that the archive lacks, if the keys have changed or the last check is old.
    pub(super) async fn copy_keys(&mut self) -> Result<(), ReplicaError> {
        let catalogue = self.node.catalogue();
        let now = self.node.clock().now();
        let is_current = |last: &CopiedKeys| {
            last.catalogue.shares_keys(&catalogue) && now.saturating_sub(last.listed_at) < CHECK_EVERY
        };

        if catalogue.master_key().is_none()
            || self.keys.as_ref().is_some_and(is_current)
            || seeded!(SegmentBeforeKey)
        {
            return Ok(());
        }

        let read_at =
            self.keys.as_ref().map(|last| last.read_at).filter(|at| now.saturating_sub(*at) < READ_EVERY);
        let due = match read_at {
            Some(_) => unlisted_keys(&catalogue, &self.archive.listed_keys(None).await?),
            None => keys_in(&catalogue),
        };
        self.archive.isolating().store_keys(&due).await?;
        self.keys = Some(CopiedKeys { catalogue, listed_at: now, read_at: read_at.unwrap_or(now) });
        Ok(())
    }
}

/// Whether a segment of this node can have encrypted batches.
fn may_be_encrypted(node: &NodeHandle) -> bool {
    !node.keyring().master_keys().is_empty() || node.catalogue().master_key().is_some()
}

/// Reads the files of a channel's keys back, and stores those that are lost. Returns these keys.
pub(super) async fn store_of_channel(
    node: &NodeHandle,
    archive: &Archive,
    generation: Generation,
) -> Result<Vec<WrappedKey>, ArchiveError> {
    let keys = node.catalogue().keys_of(generation).to_vec();
    let files: Vec<_> = keys.iter().map(|key| (generation, *key)).collect();
    archive.isolating().store_keys(&files).await?;
    Ok(keys)
}

/// Makes sure that the archive has each key that a segment names. Decrypts nothing. Blocks its thread.
pub(super) async fn store_of_segment(
    node: &NodeHandle,
    archive: &Archive,
    segment: &SegmentFile,
    file: &dyn File,
) -> Result<(), ReplicaError> {
    if !may_be_encrypted(node) || seeded!(SegmentBeforeKey) {
        return Ok(());
    }

    let generation = segment.log.generation;
    let mut needed = BTreeMap::new();
    each_batch(node, segment, file, &mut |offset, batch| {
        needed.extend(key_id(&batch).map(|key| (key, offset)));
        Ok(())
    })?;
    for key in store_of_channel(node, archive, generation).await? {
        needed.remove(&key.id);
    }

    if !needed.is_empty() {
        for key in archive.keys(generation).await? {
            needed.remove(&key.id);
        }
    }

    match needed.pop_first() {
        Some((key, offset)) => Err(ArchiveError::Key { offset, source: KeyError::UnknownKey { key } }.into()),
        None => Ok(()),
    }
}

/// Decrypts a downloaded segment with the key files of the archive. Files that a retired master key has
/// wrapped do not count, because the operator is about to destroy that master key. Blocks its thread.
pub(super) async fn check_readable(
    node: &NodeHandle,
    archive: &Archive,
    segment: &SegmentFile,
    file: &dyn File,
) -> Result<(), ReplicaError> {
    if !may_be_encrypted(node) {
        return Ok(());
    }

    let masters = node.keyring().master_keys();
    let catalogue = node.catalogue();
    let mut wrapped = archive.keys(segment.log.generation).await?;
    wrapped.retain(|key| !catalogue.is_master_retired(key.master));

    let keys: ChannelKeys = wrapped.iter().filter_map(|key| masters.open(key).ok()).collect();
    each_batch(node, segment, file, &mut |_, batch| {
        let id = key_id(&batch);
        keys.decrypt_bytes(batch).map(drop).map_err(|error| {
            let files: Vec<_> = wrapped.iter().filter(|key| Some(key.id) == id).copied().collect();
            masters.open_all(&files).err().unwrap_or(error)
        })
    })
}

/// Passes the stored batches of a sealed segment to `visit`, each with its first offset.
fn each_batch(
    node: &NodeHandle,
    segment: &SegmentFile,
    file: &dyn File,
    visit: &mut dyn FnMut(Offset, Bytes) -> Result<(), KeyError>,
) -> Result<(), ReplicaError> {
    let reader = SealedReader::new(node.identity().cluster, segment);
    let &SegmentFile { log, base, end, len, .. } = segment;
    let mut place = reader.first();
    // Each read passes at least one frame.
    while place.offset < end {
        // After the node has ended, no file may be accessed.
        let _files = node.files()?;
        let read = reader
            .read(file, place, READ_BYTES, Position(len))
            .and_then(|read| read.map_err(io::Error::other));
        let read = read.map_err(|source| ArchiveError::Unreadable { log, base, source: Arc::new(source) })?;

        for batch in read.batches {
            let offset = BatchHeader::parse(&batch)
                .map_or(place.offset, |header| Offset(header.base_offset.unsigned_abs()));
            visit(offset, batch).map_err(|source| ArchiveError::Key { offset, source })?;
        }
        place = read.next;
    }
    Ok(())
}
