//! `raft-engine`, with the same durability: an append returns once it is synced.
//!
//! It is configured as in `tidelogd`, which is the fastest configuration that we found: files of 32
//! MiB that are recycled, 64 MiB of them filled with zeros ahead, no compression. It syncs each
//! write with `fdatasync`, and threads that write at once share a sync. Written entries are
//! compacted and purged from time to time, outside of the measured time.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use raft::eraftpb::Entry;
use raft_engine::{Config, Engine, LogBatch, MessageExt, ReadableSize, RecoveryMode};

use crate::clock;

/// Appends between two compactions.
const COMPACT_EVERY: u64 = 1024;

struct Entries;

impl MessageExt for Entries {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

/// A raft-engine, one region for each thread that writes.
pub(super) struct RaftEngine {
    engine: Engine,
    bytes: Bytes,
    /// The next index of each region.
    next: Vec<AtomicU64>,
}

impl RaftEngine {
    pub(super) fn open(dir: &Path, bytes: Bytes, regions: usize) -> Result<Self> {
        let dir = dir.to_str().context("open raft-engine: its name is not UTF-8")?;
        let config = Config {
            dir: dir.to_owned(),
            recovery_mode: RecoveryMode::TolerateTailCorruption,
            batch_compression_threshold: ReadableSize(0),
            target_file_size: ReadableSize::mb(32),
            purge_threshold: ReadableSize::mb(256),
            enable_log_recycle: true,
            prefill_for_recycle: true,
            prefill_limit: Some(ReadableSize::mb(64)),
            ..Config::default()
        };

        let engine = Engine::open(config).context("open raft-engine")?;
        // The first file is created empty. This moves on to one that is filled with zeros.
        engine.purge_manager().must_purge_all_stale();
        let next = (0..regions).map(|_| AtomicU64::new(1)).collect();
        Ok(Self { engine, bytes, next })
    }

    /// Appends once to the region, synced. Each region may have one appending thread at a time.
    pub(super) fn append(&self, region: usize) -> Result<()> {
        let next = self.next.get(region).context("append to raft-engine: there is no such region")?;
        let index = next.fetch_add(1, Ordering::Relaxed);
        let entry = Entry { index, term: 1, data: self.bytes.clone(), ..Entry::default() };
        let mut batch = LogBatch::with_capacity(1);
        let region = u64::try_from(region).unwrap_or(u64::MAX).saturating_add(1);
        batch.add_entries::<Entries>(region, &[entry]).context("append to raft-engine")?;
        self.engine.write(&mut batch, true).context("append to raft-engine")?;
        Ok(())
    }

    /// Discards the written entries.
    pub(super) fn compact(&self) -> Result<()> {
        for (region, next) in (1..).zip(&self.next) {
            self.engine.compact_to(region, next.load(Ordering::Relaxed).saturating_sub(1));
        }
        self.engine.purge_expired_files().context("purge raft-engine")?;
        Ok(())
    }

    /// Appends once to the first region.
    pub(super) fn once(&self) -> Result<Duration> {
        let written = self.next.first().map_or(0, |next| next.load(Ordering::Relaxed));
        if written.is_multiple_of(COMPACT_EVERY) {
            self.compact()?;
        }
        clock::time_of(|| self.append(0))
    }
}
