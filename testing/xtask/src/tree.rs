//! The paths and texts of the repository in memory, as input for the rules of [`crate::tidy`].
//!
//! It contains the files that git tracks, and untracked files that git does not ignore. So the
//! rules never see build products. Tests build small trees by hand.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use crate::programs::{Failure, Program, Result};

/// Files by their path from the root. `/` separates folders.
#[derive(Default)]
pub(crate) struct Tree {
    paths: BTreeSet<String>,
    texts: BTreeMap<String, String>,
}

impl Tree {
    /// Reads the files that git tracks or would add.
    #[expect(clippy::disallowed_methods, reason = "the tasks read files of the repository only here")]
    pub(crate) fn read(root: &Path) -> Result<Self> {
        let listed = Program::new("git")
            .arguments(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
            .output(Some(root))?;
        let mut tree = Self::default();
        for path in String::from_utf8_lossy(&listed).split('\0').filter(|path| !path.is_empty()) {
            match std::fs::read(root.join(path)) {
                Ok(bytes) => tree.insert(path, bytes),
                // Git still lists a file whose removal is not committed.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(source) => return Err(Failure::Read { path: root.join(path), source }),
            }
        }
        Ok(tree)
    }

    /// Adds a file. If it is not UTF-8, it has a path but no text.
    pub(crate) fn insert(&mut self, path: &str, bytes: Vec<u8>) {
        self.paths.insert(path.to_owned());
        if let Ok(text) = String::from_utf8(bytes) {
            self.texts.insert(path.to_owned(), text);
        }
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &str> {
        self.paths.iter().map(String::as_str)
    }

    /// Whether `path` is a file, or a folder that contains files.
    pub(crate) fn contains(&self, path: &str) -> bool {
        let folder = format!("{path}/");
        self.paths.contains(path) || self.paths.iter().any(|other| other.starts_with(&folder))
    }

    pub(crate) fn text(&self, path: &str) -> Option<&str> {
        self.texts.get(path).map(String::as_str)
    }

    /// Every text file whose name ends with `.extension`.
    pub(crate) fn texts(&self, extension: &str) -> impl Iterator<Item = (&str, &str)> {
        let ending = format!(".{extension}");
        self.texts
            .iter()
            .filter(move |(path, _)| path.ends_with(&ending))
            .map(|(path, text)| (path.as_str(), text.as_str()))
    }

    /// Names, without `.rs`, of the Rust files directly in `folder`.
    pub(crate) fn stems_in(&self, folder: &str) -> Vec<String> {
        self.paths
            .iter()
            .filter_map(|path| path.strip_prefix(folder)?.strip_prefix('/')?.strip_suffix(".rs"))
            .filter(|stem| !stem.contains('/'))
            .map(str::to_owned)
            .collect()
    }

    /// Paths of all folders with this name.
    pub(crate) fn folders_named(&self, name: &str) -> BTreeSet<String> {
        let inside = format!("/{name}/");
        self.paths.iter().filter_map(|path| Some(format!("{}/{name}", path.split_once(&inside)?.0))).collect()
    }
}
