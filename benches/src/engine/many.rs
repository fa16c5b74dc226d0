//! Many writers on one log and on a log each, beside `raft-engine` and, with the feature `peers`,
//! `okaywal`.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tidelog_engine::embedded::{BatchLog, LogConfig};
use tidelog_tools::measure::payload::Payload;
use tidelog_tools::measure::report::Report;

use super::others::RaftEngine;
use super::ours;
use crate::clock;
use crate::storage::CountedStorage;
use crate::writers::{self, Case};

/// Most writers at once.
const WRITERS_MAX: usize = 64;

/// Measures each case for about `length`, and returns a row for each. Its data is in `folder`.
pub(super) fn measure(folder: &Path, payload: &Payload, length: Duration) -> Result<Vec<Report>> {
    let storage = Arc::new(CountedStorage::default());
    let one = ours::one_log(&folder.join("many-one"), storage.clone(), LogConfig::default())?;
    let each = ours::embedded(&folder.join("many-each"), storage.clone(), LogConfig::default(), 64)?;
    let bytes = payload.batch.bytes();
    let raft_engine = RaftEngine::open(&folder.join("many-raft-engine"), bytes.clone(), WRITERS_MAX)?;
    let append =
        |log: &BatchLog| log.append_durable(&payload.batch, clock::wall()).map(drop).context("append");
    let to_one = |_| append(&one);
    let to_each = |writer: usize| append(each.get(writer).context("a writer has no log")?);
    let to_raft_engine = |writer| raft_engine.append(writer);
    let mut cases =
        Vec::from([1, 4, 16, 64].map(|writers| Case { name: "engine, one log", writers, append: &to_one }));

    cases.push(Case { name: "engine, 64 logs", writers: 64, append: &to_each });
    cases.extend([1, 64].map(|writers| Case { name: "raft-engine", writers, append: &to_raft_engine }));
    #[cfg(feature = "peers")]
    let okaywal = crate::peers::okaywal(&folder.join("many-okaywal"), bytes.clone())?;
    #[cfg(feature = "peers")]
    cases.extend([1, 64].map(|writers| Case { name: "okaywal", writers, append: &okaywal }));

    let totals = writers::measure(&cases, length, || raft_engine.compact(), || storage.calls().syncs)?;
    Ok(writers::rows(&cases, &totals))
}
