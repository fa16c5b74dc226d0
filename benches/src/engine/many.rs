//! Many writers on one log and on a log each, beside `raft-engine` and, with the feature `peers`,
//! `okaywal`.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tidelog_engine::embedded::{BatchLog, LogConfig};
use tidelog_tools::payload::Payload;

use super::others::RaftEngine;
use super::ours;
use crate::clock;
use crate::error::{BenchError, Doing as _, Result};
use crate::report::Shared;
use crate::storage::CountedStorage;
use crate::writers::{self, Case};

/// Most writers at once.
const WRITERS_MAX: usize = 64;

/// Measures each case for about `length`. Its data is in `folder`.
pub(super) fn measure(folder: &Path, payload: &Payload, length: Duration) -> Result<Vec<Shared>> {
    let storage = CountedStorage::default();
    let logs = |name: &str, count| {
        ours::embedded(&folder.join(name), Arc::new(storage.clone()), LogConfig::default(), count)
    };
    let (one, each) = (logs("many-one", 1)?, logs("many-each", 64)?);
    let one = one.first().ok_or("there is none").doing("open a log")?;
    let bytes = payload.batch.bytes();
    let raft_engine = RaftEngine::open(&folder.join("many-raft-engine"), bytes.clone(), WRITERS_MAX)?;
    let append = |log: &BatchLog| {
        log.append_durable(&payload.batch, clock::wall()).doing("append")?;
        Ok::<_, BenchError>(())
    };
    let to_one = |_| append(one);
    let to_each =
        |writer: usize| append(each.get(writer).ok_or("it has no log").doing("let a writer append")?);
    let to_raft_engine = |writer| raft_engine.append(writer);
    let counted = || storage.calls().syncs;
    let ours = |writers| Case { name: "engine, one log", writers, append: &to_one, syncs: Some(&counted) };
    let others = |writers| Case { name: "raft-engine", writers, append: &to_raft_engine, syncs: None };
    let mut cases: Vec<Case<'_>> = [1, 4, 16, 64].into_iter().map(ours).collect();
    cases.push(Case { name: "engine, 64 logs", writers: 64, append: &to_each, syncs: Some(&counted) });
    cases.extend([1, 64].into_iter().map(others));
    #[cfg(feature = "peers")]
    let okaywal = crate::peers::OkayWal::open(&folder.join("many-okaywal"), bytes.clone())?;
    #[cfg(feature = "peers")]
    let to_okaywal = |_| crate::peers::Store::append(&okaywal);
    #[cfg(feature = "peers")]
    cases.extend([1, 64].map(|writers| Case { name: "okaywal", writers, append: &to_okaywal, syncs: None }));
    writers::measure(&cases, length, || raft_engine.compact())
}
