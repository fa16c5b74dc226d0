//! Options of a server's raft log, and the resulting configuration of raft-engine.

use std::io;
use std::path::Path;

use raft_engine::{Config, ReadableSize, RecoveryMode};

use super::RaftLogError;

/// Sizes and start options of the raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EngineLogOptions {
    /// Approximate size of a file in bytes. A larger file is followed by a new one.
    pub file_bytes: u64,
    /// Size of the log in bytes at which a purge deletes old files.
    pub purge_bytes: u64,
    /// Bytes that are filled with zeros in advance when the log opens. 0 for none. A log does without them
    /// unless its disk has four times as much free space.
    pub prefill_bytes: u64,
    /// Threads that read the files and truncate torn tails when the log opens. With one thread, the
    /// same files always cause the same operations in the same order.
    pub recovery_threads: usize,
    /// A random number that no client knows. If the log has no mark for its summaries yet, it is made of this.
    pub secret: Option<u64>,
}

impl Default for EngineLogOptions {
    fn default() -> Self {
        Self::SERVER
    }
}

impl EngineLogOptions {
    /// The sizes of a server.
    pub const SERVER: Self = Self {
        file_bytes: 32 << 20,
        purge_bytes: 256 << 20,
        prefill_bytes: 64 << 20,
        recovery_threads: 2,
        secret: None,
    };

    /// The options for a disk with so many free bytes.
    pub(super) const fn for_free_space(self, free_bytes: u64) -> Self {
        if self.prefill_bytes <= free_bytes / 4 { self } else { Self { prefill_bytes: 0, ..self } }
    }

    pub(super) fn config(self, dir: &Path) -> Result<Config, RaftLogError> {
        let dir_text = dir.to_str().ok_or_else(|| RaftLogError::Io {
            path: dir.to_path_buf(),
            action: "use a directory whose name is not UTF-8",
            source: io::ErrorKind::InvalidInput.into(),
        })?;
        let prefill = self.prefill_bytes > 0;
        Ok(Config {
            dir: dir_text.to_owned(),
            recovery_mode: RecoveryMode::TolerateTailCorruption,
            recovery_threads: self.recovery_threads,
            batch_compression_threshold: ReadableSize(0),
            target_file_size: ReadableSize(self.file_bytes),
            purge_threshold: ReadableSize(self.purge_bytes.max(self.file_bytes)),
            enable_log_recycle: true,
            prefill_for_recycle: prefill,
            prefill_limit: prefill.then_some(ReadableSize(self.prefill_bytes)),
            ..Config::default()
        })
    }
}
