//! Encryption at rest, which every even seed has: the file with the master keys, and the search for plain records.
//!
//! Each record contains [`CONTROL`] until `tidelog keys enable` has succeeded, and [`MARKER`] afterwards. The same
//! search must find the first one, and never the second one or a master key.

#![expect(clippy::disallowed_methods, reason = "writes the key file of a test, and reads all of its files")]

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use memchr::memmem;
use tidelog_engine::encryption::{KeyError, MasterKeys, SystemEntropy};
use tidelog_tools::files::{create_folder, failed};
use walkdir::WalkDir;

use crate::cluster::{Cluster, ProcessSignal};
use crate::error::{ChaosError, Result};

/// The two have no part in common, so a compressed file has the first occurrence of each as it is.
pub(crate) const MARKER: &str = "~must-be-hidden~";
pub(crate) const CONTROL: &str = "^CAN_STAY_PLAIN^";

pub(crate) const fn encrypts(seed: u64) -> bool {
    seed.is_multiple_of(2)
}

/// The file with the master keys of all clusters below one folder.
#[derive(Clone)]
pub(crate) struct KeyFile {
    path: PathBuf,
    /// The id and the line of each key that it ever had, oldest first.
    keys: Vec<(String, String)>,
    /// So many of them are destroyed.
    destroyed: usize,
}

impl KeyFile {
    /// Creates the file with one key, if the seed encrypts.
    pub(crate) fn of_seed(seed: u64, dir: &Path) -> Result<Option<Self>> {
        if !encrypts(seed) {
            return Ok(None);
        }
        create_folder(dir)?;
        let mut file = Self { path: dir.join("master-keys"), keys: Vec::new(), destroyed: 0 };
        file.generate()?;
        Ok(Some(file))
    }

    /// The flag of the nodes.
    pub(crate) fn flag(&self) -> String {
        format!("--encryption-key-file={}", self.path.display())
    }

    /// Gives a new key to the running nodes, and returns its id.
    pub(crate) fn add(&mut self, cluster: &Cluster) -> Result<String> {
        let id = self.generate()?;
        reload(cluster).map(|()| id)
    }

    /// The id of the key before the newest one, unless it is destroyed.
    pub(crate) fn previous(&self) -> Option<String> {
        let [.., (id, _), _] = self.keys.get(self.destroyed..)? else { return None };
        Some(id.clone())
    }

    /// Takes all keys but the newest from the running nodes, and from all later ones.
    pub(crate) fn destroy_older(&mut self, cluster: &Cluster) -> Result<()> {
        self.destroyed = self.keys.len() - 1;
        self.write().and_then(|()| reload(cluster))
    }

    fn generate(&mut self) -> Result<String> {
        let broken = |error: KeyError| ChaosError::broken(error.to_string());
        let line = MasterKeys::generate_line(&SystemEntropy).map_err(broken)?.trim().to_owned();
        let id = MasterKeys::parse(line.as_bytes()).map_err(broken)?.first();
        let id = id.map(|id| id.to_string()).unwrap_or_default();
        self.keys.push((id.clone(), line));
        self.write().map(|()| id)
    }

    /// The newest key is the first line, so a new cluster uses it.
    fn write(&self) -> Result<()> {
        let lines: Vec<&str> =
            self.keys.iter().skip(self.destroyed).rev().map(|(_, line)| line.as_str()).collect();
        let next = self.path.with_extension("next");
        let file = fs::File::options().write(true).create_new(true).mode(0o600).open(&next);
        let written = file.and_then(|mut file| writeln!(file, "{}", lines.join("\n")));
        Ok(written.and_then(|()| fs::rename(&next, &self.path)).map_err(failed(&self.path, "write it"))?)
    }

    /// Searches all other files below its folder: data directories, archives and logs.
    ///
    /// That takes seconds, and the clients of other seeds run on the caller's thread. So the search has its own thread.
    ///
    /// # Errors
    /// [`ChaosError::Broken`] if one has [`MARKER`] or a master key.
    pub(crate) async fn search(&self) -> Result<SearchCounts> {
        let file = self.clone();
        let searched = tokio::task::spawn_blocking(move || file.search_blocking()).await;
        // Nothing cancels the task, so only a panic ends it without a result.
        searched.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    }

    fn search_blocking(&self) -> Result<SearchCounts> {
        let mut searched = SearchCounts::default();
        let mut violations = Vec::new();
        for entry in WalkDir::new(self.path.with_file_name("")).into_iter().flatten() {
            let path = entry.path();
            if !entry.file_type().is_file() || path == self.path {
                continue;
            }

            let bytes = match fs::read(path) {
                // A running node has removed it.
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                read => read.map_err(failed(path, "read it"))?,
            };

            // Preallocated files are large, and end with zeros.
            let blocks =
                bytes.chunks(ZEROS.len()).rposition(|block| block != ZEROS).map_or(0, |last| last + 1);
            let bytes = bytes.get(..blocks * ZEROS.len()).unwrap_or(&bytes);
            let has = |text: &str| memmem::find(bytes, text.as_bytes()).is_some();
            searched.files += 1;
            searched.plain += u64::from(has(CONTROL));
            if has(MARKER) {
                violations.push(format!("{} has a plain record from after `keys enable`", path.display()));
            }

            if self.keys.iter().any(|(_, line)| has(line)) {
                violations.push(format!("{} has a master key", path.display()));
            }
        }
        if violations.is_empty() { Ok(searched) } else { Err(ChaosError::Broken { violations }) }
    }

    /// The same, while the nodes have plain records from before `keys enable`.
    pub(crate) async fn search_with_control(&self) -> Result<SearchCounts> {
        let searched = Some(self.search().await?).filter(|searched| searched.plain > 0);
        searched.ok_or_else(|| {
            ChaosError::broken("the search misses the records from before `keys enable`".into())
        })
    }
}

const ZEROS: &[u8] = &[0; 4096];

/// The result of a search that has found no marker.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SearchCounts {
    pub(crate) files: u64,
    /// The files with [`CONTROL`].
    plain: u64,
}

fn reload(cluster: &Cluster) -> Result<()> {
    cluster.setup.nodes().try_for_each(|node| cluster.signal(node, ProcessSignal::Reload))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    /// Regression: the search of one seed stopped the clients of all other seeds. That is the likely reason why a worker stood
    /// still for half a minute, lost its lock, and failed with E2430.
    #[test]
    fn a_search_leaves_the_thread_of_its_caller_free() {
        let dir = tempfile::tempdir().unwrap();
        let keys = KeyFile::of_seed(2, dir.path()).unwrap().unwrap();
        fs::write(dir.path().join("segment"), CONTROL).unwrap();

        // The only other thread is busy, so the search cannot end before the first poll does.
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        let _entered = runtime.enter();
        let (release, released) = std::sync::mpsc::channel::<()>();
        runtime.spawn_blocking(move || released.recv());

        let mut search = pin!(keys.search_with_control());
        assert!(search.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());

        drop(release);
        assert_eq!(runtime.block_on(search).unwrap().files, 1);
    }
}
