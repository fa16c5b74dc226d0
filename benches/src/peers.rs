//! Other stores, with the same durability: an append returns once it is synced. They are compiled with
//! the cargo feature `peers` only.
//!
//! - `redb`: one write transaction for each record, with its default durability, which syncs.
//!   Writers take turns.
//! - `fjall`: one insert for each record, then `persist` with `fdatasync`.
//! - `okaywal`: a write-ahead log that syncs (`fdatasync`) before a commit returns and shares
//!   syncs. Files of 64 MiB filled with zeros ahead, a checkpoint at 48 MiB, which discards and
//!   recycles, a buffer of 128 KiB.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use fjall::{Database, KeyspaceCreateOptions, PersistMode};
use okaywal::{Configuration, LogVoid};
use redb::TableDefinition;

use crate::writers::Append;

/// The table of the records in redb.
const RECORDS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("records");

/// Opens each store in a directory of its own below `folder`. All append `record`.
pub(crate) fn all(folder: &Path, record: &Bytes) -> Result<[(&'static str, Box<Append<'static>>); 3]> {
    Ok([
        ("redb", redb(&folder.join("records.redb"), record.clone())?),
        ("fjall", fjall(&folder.join("fjall"), record.clone())?),
        ("okaywal", okaywal(&folder.join("okaywal"), record.clone())?),
    ])
}

fn redb(path: &Path, record: Bytes) -> Result<Box<Append<'static>>> {
    let database = redb::Database::create(path).context("open redb")?;
    let next = AtomicU64::new(0);
    Ok(Box::new(move |_| {
        let transaction = database.begin_write()?;
        transaction.open_table(RECORDS)?.insert(next.fetch_add(1, Ordering::Relaxed), record.as_ref())?;
        transaction.commit().context("append to redb")
    }))
}

fn fjall(dir: &Path, record: Bytes) -> Result<Box<Append<'static>>> {
    let database = Database::builder(dir).open().context("open fjall")?;
    let next = AtomicU64::new(0);
    let records = database.keyspace("records", KeyspaceCreateOptions::default).context("open fjall")?;
    Ok(Box::new(move |_| {
        records.insert(next.fetch_add(1, Ordering::Relaxed).to_be_bytes(), record.as_ref())?;
        database.persist(PersistMode::SyncData).context("append to fjall")
    }))
}

pub(crate) fn okaywal(dir: &Path, record: Bytes) -> Result<Box<Append<'static>>> {
    let log = Configuration::default_for(dir)
        .preallocate_bytes(64 << 20)
        .checkpoint_after_bytes(48 << 20)
        .buffer_bytes(128 << 10)
        .open(LogVoid)
        .context("open okaywal")?;
    Ok(Box::new(move |_| {
        let mut entry = log.begin_entry()?;
        entry.write_chunk(&record)?;
        entry.commit().map(drop).context("append to okaywal")
    }))
}
