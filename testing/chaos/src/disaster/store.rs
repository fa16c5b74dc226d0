//! The object store, which is a directory, and its faults: outages, lost objects, damaged objects.
//!
//! The name of an object tells which records it has: see `docs/formats/archive.md`.

#![expect(clippy::disallowed_methods, reason = "changes the files of an archive behind the nodes' backs")]

use std::fs;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use tidelog_tools::files::failed;
use tidelog_wire::ids::{Generation, LogId, Partition};
use walkdir::WalkDir;

use crate::error::Result;

/// What happens to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Damage {
    Lost,
    /// One bit changes, at this many thousandths of the length.
    Flipped(u64),
    /// The second half is missing.
    Cut,
}

/// An object of one cluster.
#[derive(Clone, Debug)]
pub(super) struct Object {
    /// Its name below the folder of the cluster.
    pub(super) name: String,
    /// The records that need it. `None` for checkpoints and backups.
    pub(super) records: Option<(LogId, Range<u64>)>,
}

#[derive(Clone, Debug)]
pub(super) struct Store {
    root: PathBuf,
}

impl Store {
    /// Creates an empty store.
    pub(super) fn create(root: PathBuf) -> Result<Self> {
        fs::create_dir_all(&root).map_err(failed(&root, "create it"))?;
        Ok(Self { root })
    }

    pub(super) fn url(&self) -> String {
        format!("file://{}", self.root.display())
    }

    pub(super) fn is_available(&self) -> bool {
        self.root.exists()
    }

    /// Begins or ends an outage. During it, the directory has another name.
    pub(super) fn set_available(&self, is_available: bool) -> Result<()> {
        let away = self.root.with_extension("away");
        let moved = match (self.is_available(), is_available) {
            (true, false) => fs::rename(&self.root, away),
            (false, true) => fs::rename(away, &self.root),
            (true, true) | (false, false) => Ok(()),
        };
        Ok(moved.map_err(failed(&self.root, "rename it"))?)
    }

    /// Names of the clusters that have an archive here.
    pub(super) fn clusters(&self) -> Vec<String> {
        files(&self.root.join("clusters"))
    }

    /// All objects of a cluster, ordered by name.
    pub(super) fn objects(&self, cluster: &str) -> Vec<Object> {
        let names = files(&self.root.join(cluster));
        let segments: Vec<_> = names.iter().filter_map(|name| segment(name)).collect();
        let records = |name: &str| {
            if name.ends_with(".start") {
                // Without this object, the removed records below its offset count as lost.
                let (log, mut numbers) =
                    name.strip_prefix("logs/")?.strip_suffix(".start").and_then(log_and_numbers)?;
                return Some((log, 0..numbers.next()?));
            }
            segment(name).or_else(|| {
                let (log, mut numbers) = log_and_numbers(name.strip_prefix("pieces/")?)?;
                let base = numbers.next()?;
                // A piece without a manifest belongs to an unfinished upload of unknown length.
                let of_piece = segments.iter().filter(|(of, offsets)| *of == log && offsets.start == base);
                Some((log, base..of_piece.map(|(_, offsets)| offsets.end).max().unwrap_or(u64::MAX)))
            })
        };
        names.iter().map(|name| Object { name: name.clone(), records: records(name) }).collect()
    }

    /// The segments of a cluster that have a manifest.
    pub(super) fn segments(&self, cluster: &str) -> Vec<(LogId, Range<u64>)> {
        files(&self.root.join(cluster)).iter().filter_map(|name| segment(name)).collect()
    }

    /// Harms an object. Succeeds if a node has removed it meanwhile.
    pub(super) fn harm(&self, cluster: &str, object: &Object, damage: Damage) -> Result<()> {
        let path = self.root.join(cluster).join(&object.name);
        match harm(&path, damage) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            harmed => Ok(harmed.map_err(failed(&path, "harm it"))?),
        }
    }
}

fn harm(path: &Path, damage: Damage) -> io::Result<()> {
    let file = fs::File::options().read(true).write(true).open(path)?;
    let len = file.metadata()?.len();
    match damage {
        Damage::Lost => fs::remove_file(path),
        Damage::Cut => file.set_len(len / 2),
        Damage::Flipped(_) if len == 0 => Ok(()),
        Damage::Flipped(thousandths) => {
            let mut byte = [0];
            let position = len * thousandths / 1000;
            file.read_exact_at(&mut byte, position)?;
            file.write_all_at(&byte.map(|byte| byte ^ 1), position)
        }
    }
}

/// The sorted names of all complete files below `root`. Nodes may remove folders meanwhile.
fn files(root: &Path) -> Vec<String> {
    let files = WalkDir::new(root).into_iter().flatten().filter(|entry| !entry.file_type().is_dir());
    let names = files.filter_map(|file| Some(file.path().strip_prefix(root).ok()?.display().to_string()));
    let mut names: Vec<String> = names.filter(|name| !name.ends_with(".tmp")).collect();
    names.sort();
    names
}

/// The records of the segment whose manifest has this name.
fn segment(name: &str) -> Option<(LogId, Range<u64>)> {
    let (log, mut numbers) = log_and_numbers(name.strip_prefix("logs/")?)?;
    Some((log, numbers.next()?..numbers.next()?))
}

/// Reads `<generation>/<partition>/<number>-<number>…`.
fn log_and_numbers(name: &str) -> Option<(LogId, impl Iterator<Item = u64>)> {
    let mut numbers = name.split(['/', '-']).map_while(|part| part.parse::<u64>().ok());
    let generation = Generation(numbers.next()?);
    let partition = Partition(numbers.next()?.try_into().ok()?);
    Some((LogId { generation, partition }, numbers))
}
