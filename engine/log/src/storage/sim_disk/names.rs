//! The simulated directories: durable entries, cached entries and the unsynced changes between them.
//!
//! A name is durable only after its directory was synced. A power cut keeps or loses each unsynced creation,
//! rename and removal. A rename is atomic, as in a journaling file system: syncing either of its directories
//! makes the whole rename durable.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};

use super::chance::Chance;
use super::contents::{Contents, Style};
use crate::storage::{DirEntry, EntryKind, FileFacts, is_of_volume};

/// Inode number. Never reused on one disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ino(u64);

const ROOT: Ino = Ino(0);

/// A name in a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EntryName {
    dir: Ino,
    name: String,
}

#[derive(Clone, Debug)]
enum Node {
    File(Contents),
    Dir(Directory),
}

#[derive(Clone, Debug, Default)]
struct Directory {
    durable: BTreeMap<String, Ino>,
    cached: BTreeMap<String, Ino>,
}

/// A change of names that no sync has covered yet.
#[derive(Clone, Debug)]
enum Change {
    Made { at: EntryName, ino: Ino },
    Removed { at: EntryName, ino: Ino },
    Moved { from: EntryName, to: EntryName, ino: Ino },
}

impl Change {
    fn ino(&self) -> Ino {
        match self {
            Self::Made { ino, .. } | Self::Removed { ino, .. } | Self::Moved { ino, .. } => *ino,
        }
    }

    fn touches(&self, dir: Ino) -> bool {
        match self {
            Self::Made { at, .. } | Self::Removed { at, .. } => at.dir == dir,
            Self::Moved { from, to, .. } => from.dir == dir || to.dir == dir,
        }
    }
}

/// All nodes and directory entries of the disk.
#[derive(Clone, Debug)]
pub(super) struct Names {
    nodes: BTreeMap<Ino, Node>,
    unsynced: Vec<Change>,
    next: u64,
    /// Number of nodes after the last sweep. The next sweep runs at twice this number.
    swept: usize,
    /// Mount points of other file systems.
    mounts: BTreeSet<PathBuf>,
}

impl Names {
    pub(super) fn new() -> Self {
        let nodes = BTreeMap::from([(ROOT, Node::Dir(Directory::default()))]);
        Self { nodes, unsynced: Vec::new(), next: 1, swept: 64, mounts: BTreeSet::new() }
    }

    pub(super) fn mount(&mut self, path: &Path) {
        self.mounts.insert(path.components().collect());
    }

    /// The deepest mount point at or above `path`.
    fn mount_of(&self, path: &Path) -> Option<&PathBuf> {
        self.mounts
            .iter()
            .filter(|mount| path.starts_with(mount))
            .max_by_key(|mount| mount.components().count())
    }

    pub(super) fn facts(&self, path: &Path) -> io::Result<FileFacts> {
        let ino = self.find(path)?;
        let device = self.mount_of(path).and_then(|mount| self.find(mount).ok());
        let len = self.contents(ino).map_or(0, |contents| contents.cached().len());
        let disk_bytes = self.contents(ino).map_or(0, Contents::disk_bytes);
        Ok(FileFacts { device: device.unwrap_or(ROOT).0, inode: ino.0, len, disk_bytes })
    }

    pub(super) fn contents(&self, ino: Ino) -> io::Result<&Contents> {
        match self.nodes.get(&ino) {
            Some(Node::File(contents)) => Ok(contents),
            Some(Node::Dir(_)) => Err(ErrorKind::IsADirectory.into()),
            None => Err(ErrorKind::NotFound.into()),
        }
    }

    pub(super) fn contents_mut(&mut self, ino: Ino) -> io::Result<&mut Contents> {
        match self.nodes.get_mut(&ino) {
            Some(Node::File(contents)) => Ok(contents),
            Some(Node::Dir(_)) => Err(ErrorKind::IsADirectory.into()),
            None => Err(ErrorKind::NotFound.into()),
        }
    }

    fn dir(&self, ino: Ino) -> io::Result<&Directory> {
        match self.nodes.get(&ino) {
            Some(Node::Dir(dir)) => Ok(dir),
            Some(Node::File(_)) => Err(ErrorKind::NotADirectory.into()),
            None => Err(ErrorKind::NotFound.into()),
        }
    }

    fn dir_mut(&mut self, ino: Ino) -> io::Result<&mut Directory> {
        match self.nodes.get_mut(&ino) {
            Some(Node::Dir(dir)) => Ok(dir),
            Some(Node::File(_)) => Err(ErrorKind::NotADirectory.into()),
            None => Err(ErrorKind::NotFound.into()),
        }
    }

    pub(super) fn find(&self, path: &Path) -> io::Result<Ino> {
        let mut at = ROOT;
        for name in names(path)? {
            at = *self.dir(at)?.cached.get(name).ok_or(ErrorKind::NotFound)?;
        }
        Ok(at)
    }

    /// The directory and the name of `path`. The name itself need not exist.
    fn place(&self, path: &Path) -> io::Result<EntryName> {
        let names = names(path)?;
        let (last, above) = names.split_last().ok_or(ErrorKind::InvalidInput)?;
        let mut dir = ROOT;
        for name in above {
            dir = *self.dir(dir)?.cached.get(*name).ok_or(ErrorKind::NotFound)?;
        }
        self.dir(dir)?;
        Ok(EntryName { dir, name: (*last).to_owned() })
    }

    fn make(&mut self, at: EntryName, node: Node) -> io::Result<Ino> {
        let ino = Ino(self.next);
        let dir = self.dir_mut(at.dir)?;
        if dir.cached.contains_key(&at.name) {
            return Err(ErrorKind::AlreadyExists.into());
        }

        dir.cached.insert(at.name.clone(), ino);
        self.nodes.insert(ino, node);
        self.next = self.next.saturating_add(1);
        self.unsynced.push(Change::Made { at, ino });
        Ok(ino)
    }

    pub(super) fn create(&mut self, path: &Path) -> io::Result<Ino> {
        let place = self.place(path)?;
        self.make(place, Node::File(Contents::default()))
    }

    pub(super) fn create_dir(&mut self, path: &Path) -> io::Result<()> {
        let mut dir = ROOT;
        for name in names(path)? {
            dir = match self.dir(dir)?.cached.get(name) {
                Some(ino) => *ino,
                None => {
                    self.make(EntryName { dir, name: name.to_owned() }, Node::Dir(Directory::default()))?
                }
            };
        }
        self.dir(dir).map(|_| ())
    }

    pub(super) fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let dir = self.dir(self.find(path)?)?;
        let kind = |ino| match self.nodes.get(ino) {
            Some(Node::File(_)) => EntryKind::File,
            Some(Node::Dir(_)) => EntryKind::Directory,
            None => EntryKind::Other,
        };
        let entries = dir.cached.iter().map(|(name, ino)| DirEntry { name: name.clone(), kind: kind(ino) });
        Ok(entries.filter(|entry| !is_of_volume(&entry.name, entry.kind)).collect())
    }

    /// Removes a file name. Returns the bytes freed.
    pub(super) fn remove(&mut self, path: &Path) -> io::Result<u64> {
        let ino = self.find(path)?;
        let freed = self.contents(ino)?.disk_bytes();
        self.unlink(path, ino)?;
        Ok(freed)
    }

    pub(super) fn remove_dir(&mut self, path: &Path) -> io::Result<()> {
        let ino = self.find(path)?;
        if !self.dir(ino)?.cached.is_empty() {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        self.unlink(path, ino)
    }

    fn unlink(&mut self, path: &Path, ino: Ino) -> io::Result<()> {
        let at = self.place(path)?;
        self.dir_mut(at.dir)?.cached.remove(&at.name);
        self.unsynced.push(Change::Removed { at, ino });
        Ok(())
    }

    /// Renames. Returns the bytes freed by a replaced file.
    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<u64> {
        let ino = self.find(from)?;
        let from_place = self.place(from)?;
        let to_place = self.place(to)?;
        let holder = |path| self.mount_of(crate::storage::parent(path));
        if holder(from) != holder(to) {
            return Err(ErrorKind::CrossesDevices.into());
        }
        if self.mounts.contains(from) || self.mounts.contains(to) {
            return Err(ErrorKind::ResourceBusy.into());
        }

        if from_place == to_place {
            return Ok(0);
        }

        let moved_is_dir = self.dir(ino).is_ok();
        if moved_is_dir && to.starts_with(from) {
            return Err(ErrorKind::InvalidInput.into());
        }

        let mut freed = 0;
        if let Some(replaced) = self.dir(to_place.dir)?.cached.get(&to_place.name) {
            match (self.nodes.get(replaced), moved_is_dir) {
                (Some(Node::File(contents)), false) => freed = contents.disk_bytes(),
                (Some(Node::File(_)), true) => return Err(ErrorKind::NotADirectory.into()),
                (Some(Node::Dir(dir)), true) if dir.cached.is_empty() => {}
                (Some(Node::Dir(_)), true) => return Err(ErrorKind::DirectoryNotEmpty.into()),
                (Some(Node::Dir(_)), false) => return Err(ErrorKind::IsADirectory.into()),
                (None, _) => return Err(ErrorKind::NotFound.into()),
            }
        }

        self.dir_mut(from_place.dir)?.cached.remove(&from_place.name);
        self.dir_mut(to_place.dir)?.cached.insert(to_place.name.clone(), ino);
        self.unsynced.push(Change::Moved { from: from_place, to: to_place, ino });
        Ok(freed)
    }

    pub(super) fn sync_dir(&mut self, path: &Path) -> io::Result<()> {
        let dir = self.find(path)?;
        self.dir(dir)?;
        // Earlier changes to the same file become durable first. Applied later, they would undo
        // this one.
        let mut inos = BTreeSet::new();
        let mut synced = Vec::new();
        let mut left = Vec::new();

        for change in std::mem::take(&mut self.unsynced).into_iter().rev() {
            if change.touches(dir) || inos.contains(&change.ino()) {
                inos.insert(change.ino());
                synced.push(change);
            } else {
                left.push(change);
            }
        }

        left.reverse();
        synced.reverse();
        self.unsynced = left;
        self.settle(synced);
        Ok(())
    }

    /// Applies changes to the durable directories.
    fn settle(&mut self, changes: Vec<Change>) {
        for change in changes {
            match change {
                Change::Made { at, ino } => self.name(at, ino),
                Change::Removed { at, ino } => self.unname(&at, ino),
                Change::Moved { from, to, ino } => {
                    self.unname(&from, ino);
                    self.name(to, ino);
                }
            }
        }
    }

    fn name(&mut self, at: EntryName, ino: Ino) {
        if let Ok(dir) = self.dir_mut(at.dir) {
            dir.durable.insert(at.name, ino);
        }
    }

    fn unname(&mut self, at: &EntryName, ino: Ino) {
        if let Ok(dir) = self.dir_mut(at.dir)
            && dir.durable.get(&at.name) == Some(&ino)
        {
            dir.durable.remove(&at.name);
        }
    }

    /// Removes files without a name that are not in `open`, if enough nodes have accumulated.
    pub(super) fn sweep(&mut self, open: &BTreeMap<Ino, u32>) {
        if self.nodes.len() < self.swept.saturating_mul(2) {
            return;
        }

        let mut named: BTreeSet<Ino> = open.keys().copied().collect();
        named.insert(ROOT);
        for node in self.nodes.values() {
            if let Node::Dir(dir) = node {
                named.extend(dir.durable.values().chain(dir.cached.values()));
            }
        }

        for change in &self.unsynced {
            match change {
                Change::Made { ino, .. } | Change::Removed { ino, .. } | Change::Moved { ino, .. } => {
                    named.insert(*ino);
                }
            }
        }

        self.nodes.retain(|ino, _| named.contains(ino));
        self.swept = self.nodes.len().max(64);
    }

    /// Drops the cache of all files.
    pub(super) fn drop_caches(&mut self) {
        for node in self.nodes.values_mut() {
            if let Node::File(contents) = node {
                contents.drop_cache();
            }
        }
    }

    /// Lets a sync of each file fail.
    pub(super) fn fail_syncs(&mut self) {
        for node in self.nodes.values_mut() {
            if let Node::File(contents) = node {
                contents.fail_sync();
            }
        }
    }

    /// Cuts the power. Unsynced changes are lost or kept by chance.
    pub(super) fn cut(&mut self, style: Style, chance: &mut Chance) {
        let changes = std::mem::take(&mut self.unsynced);
        let kept = match style {
            Style::LoseAll => Vec::new(),
            Style::KeepAll => changes,
            // A journaling file system keeps a prefix of the changes. Others may keep any subset.
            Style::Mixed if chance.one_in(2) => {
                let count = chance.up_to(u64::try_from(changes.len()).unwrap_or(u64::MAX));
                changes.into_iter().take(usize::try_from(count).unwrap_or(usize::MAX)).collect()
            }
            Style::Mixed | Style::Told => changes.into_iter().filter(|_| chance.one_in(2)).collect(),
        };

        self.settle(kept);
        for node in self.nodes.values_mut() {
            if let Node::Dir(dir) = node {
                dir.cached.clone_from(&dir.durable);
            }
        }

        // Unreachable files are removed first, because their content makes no difference.
        let reachable: BTreeSet<Ino> = self.walk().into_iter().map(|(_, ino)| ino).collect();
        self.nodes.retain(|ino, _| *ino == ROOT || reachable.contains(ino));
        for node in self.nodes.values_mut() {
            if let Node::File(contents) = node {
                contents.cut(style, chance);
            }
        }
    }

    /// Paths and inode numbers of all cached entries, parents before their children.
    pub(super) fn walk(&self) -> Vec<(String, Ino)> {
        let mut found = Vec::new();
        let mut waiting = vec![(String::new(), ROOT)];
        while let Some((path, ino)) = waiting.pop() {
            if let Ok(dir) = self.dir(ino) {
                for (name, child) in dir.cached.iter().rev() {
                    waiting.push((format!("{path}/{name}"), *child));
                }
            }
            if ino != ROOT {
                found.push((path, ino));
            }
        }
        found
    }

    /// Size of all files that have a name.
    pub(super) fn used_bytes(&self) -> u64 {
        let lens = self.walk().into_iter().filter_map(|(_, ino)| Some(self.contents(ino).ok()?.disk_bytes()));
        lens.fold(0, u64::saturating_add)
    }
}

/// The components of an absolute path. The simulated disk has one root and no working directory.
fn names(path: &Path) -> io::Result<Vec<&str>> {
    let mut names = Vec::new();
    for component in path.components() {
        match component {
            Component::RootDir | Component::CurDir => {}
            Component::Normal(name) => names.push(name.to_str().ok_or(ErrorKind::InvalidFilename)?),
            Component::ParentDir | Component::Prefix(_) => return Err(ErrorKind::InvalidInput.into()),
        }
    }
    Ok(names)
}
