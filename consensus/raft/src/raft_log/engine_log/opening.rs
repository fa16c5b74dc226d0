//! Opens raft-engine, so that damaged entries in a file's last batch do not cost the whole raft log.
//!
//! raft-engine stores the raft log as a series of atomic writes, its *batches*. It verifies the entries of the
//! last batch in each file, and cuts the batch off if they are damaged. If the batch was synced, we refuse that
//! cut (`crate::raft_log::torn_tail`), and the opening fails. But the batch may still say which entries it has.
//! Then this file appends an empty batch and opens again. The damaged batch is no longer the last, so
//! raft-engine keeps it. Its entries are then damaged like any other entries.
//!
//! If the opening has met an unreadable block, that block may be the reason why bytes do not verify. So the
//! opening then fails with an error about that block, which a later attempt may get past, and not with an error
//! about damage.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use raft_engine::Engine;
use raft_engine::env::FileSystem;
use tidelog_engine::storage::{OpenMode, Position, Storage};

use crate::raft_log::engine_error::{disk_error, engine_error, opening_panic};
use crate::raft_log::torn_tail::SummaryMark;
use crate::raft_log::watched_files::{OpeningState, Tail, WatchedFiles, WatchedHandle};
use crate::raft_log::{EngineLogOptions, RaftLogError, SyncPolicy};

/// Most files that get an empty batch in one opening.
const REPEATS_MAX: usize = 64;

/// An open raft-engine.
pub(super) struct OpenEngine<F: FileSystem> {
    pub(super) engine: Engine<WatchedFiles<F>>,
    pub(super) tail: Arc<Tail<WatchedHandle<F>>>,
    /// Whether the opening has got past a bad block.
    pub(super) has_bad_block: bool,
}

/// Opens the files in `dir`.
pub(super) fn open_engine<F: FileSystem + 'static>(
    files: F,
    storage: &Arc<dyn Storage>,
    dir: &Path,
    options: EngineLogOptions,
    mark: SummaryMark,
    policy: &Arc<dyn SyncPolicy>,
) -> Result<OpenEngine<F>, RaftLogError> {
    let at = |action| move |source| disk_error(dir, action, source);
    let files = Arc::new(files);
    let mut repeats = 0..REPEATS_MAX;
    loop {
        let opening =
            Arc::new(OpeningState::of(storage.as_ref(), dir, mark).map_err(at("list the directory"))?);
        let storage = Arc::clone(storage);
        let policy = Arc::clone(policy);
        let watched =
            WatchedFiles::new(Arc::clone(&files), Arc::clone(&storage), policy, Arc::clone(&opening))
                .map_err(at("start a thread"))?;
        let config = options.config(dir)?;
        let tail = Arc::clone(&watched.tail);
        let opened = catch_unwind(AssertUnwindSafe(|| {
            let engine = Engine::open_with_file_system(config, Arc::new(watched))?;
            if options.prefill_bytes > 0 && engine.is_empty() {
                // The first file was created empty. Continue with one that is filled with zeros.
                engine.purge_manager().must_purge_all_stale();
            }
            Ok(engine)
        }));

        let bad_block = opening.bad_blocks.any();
        let blame = |error| match (&error, &bad_block) {
            (RaftLogError::Damaged { .. }, Some(block)) => block.clone().into(),
            _ => error,
        };
        let Some(lost) = opening.lost() else {
            let engine = opened
                .map_err(|panic| blame(opening_panic(dir, panic.as_ref())))?
                .map_err(|error| blame(engine_error(dir, "open the raft log", error)))?;
            opening.is_done();
            return Ok(OpenEngine { engine, tail, has_bad_block: bad_block.is_some() });
        };

        drop(opened);
        let Some((end, empty)) = lost.empty_batch.filter(|_| repeats.next().is_some()) else {
            let path = dir.to_path_buf();
            let place = "open the raft log".to_owned();
            let expected = "data that was synced".to_owned();
            return Err(blame(RaftLogError::Damaged { path, place, expected, found: lost.found }));
        };

        tracing::warn!("{}; only the entries of this batch are damaged", lost.found);
        // The next opening syncs the file.
        let file = storage.open(&lost.path, OpenMode::ReadWrite);
        file.and_then(|file| file.write_at(Position(end), &[&empty])).map_err(at("append a batch"))?;
    }
}
