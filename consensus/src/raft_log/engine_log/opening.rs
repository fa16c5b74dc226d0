//! Opens raft-engine, and keeps it from cutting synced data.
//!
//! raft-engine verifies the entries of the last batch in each file, and cuts the batch if they are
//! damaged. In a file that was synced, that is refused (`crate::raft_log::torn_tail`), so the opening
//! fails. If the batch still says which entries it has, an empty batch is appended to the file, and the
//! opening is repeated. Then only these entries are damaged, like any others, and not the whole log.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use raft_engine::Engine;
use raft_engine::env::FileSystem;
use tidelog_engine::storage::{OpenMode, Position, Storage};

use crate::raft_log::engine_error::{disk_error, engine_error, opening_panic};
use crate::raft_log::torn_tail::SummaryMark;
use crate::raft_log::watched_files::{Opening, WatchedFiles};
use crate::raft_log::{EngineLogOptions, RaftLogError, SyncPolicy};

/// Most files that get an empty batch in one opening.
const REPEATS_MAX: usize = 64;

/// Opens the files in `dir`.
pub(super) fn open<F: FileSystem + 'static>(
    files: F,
    storage: &Arc<dyn Storage>,
    (dir, options, mark): (&Path, EngineLogOptions, SummaryMark),
    policy: &Arc<dyn SyncPolicy>,
) -> Result<Engine<WatchedFiles<F>>, RaftLogError> {
    let at = |action| move |source| disk_error(dir, action, source);
    let (files, mut repeats) = (Arc::new(files), 0..REPEATS_MAX);
    loop {
        let opening = Arc::new(Opening::of(storage.as_ref(), dir, mark).map_err(at("list the directory"))?);
        let (storage, policy) = (Arc::clone(storage), Arc::clone(policy));
        let watched =
            WatchedFiles::new(Arc::clone(&files), Arc::clone(&storage), policy, Arc::clone(&opening))
                .map_err(at("start a thread"))?;
        let config = options.config(dir)?;
        let opened = catch_unwind(AssertUnwindSafe(|| {
            let engine = Engine::open_with_file_system(config, Arc::new(watched))?;
            if options.prefill_bytes > 0 && engine.is_empty() {
                // The first file was created empty. Continue with one that is filled with zeros.
                engine.purge_manager().must_purge_all_stale();
            }
            Ok(engine)
        }));
        let Some(lost) = opening.lost() else {
            let engine = opened
                .map_err(|panic| opening_panic(dir, panic.as_ref()))?
                .map_err(|error| engine_error(dir, "open the raft log", error))?;
            opening.is_done();
            return Ok(engine);
        };
        drop(opened);
        let Some((end, empty)) = lost.empty_batch.filter(|_| repeats.next().is_some()) else {
            let (path, place) = (dir.to_path_buf(), "open the raft log".to_owned());
            let expected = "data that was synced".to_owned();
            return Err(RaftLogError::Damaged { path, place, expected, found: lost.found });
        };
        tracing::warn!("{}; only the entries of this batch are damaged", lost.found);
        // The next opening syncs the file.
        let file = storage.open(&lost.path, OpenMode::ReadWrite);
        file.and_then(|file| file.write_at(Position(end), &[&empty])).map_err(at("append a batch"))?;
    }
}
