//! The quarantine, `DATA/quarantine`: keeps the bytes and files that recovery removes from use.
//!
//! Recovery can misjudge bytes, and an operator may need them later. So before recovery cuts bytes off or
//! moves a file away, it stores a synced copy here. Such a copy is called a piece. A note beside it states
//! its origin and the reason.
//!
//! Each piece is named `<number>-<ms since 1970>-<origin>.piece`, and its note has the same name with
//! `.note`. Numbers only rise, so the piece with the lowest number is the oldest.
//!
//! The total size of the pieces is limited, and the oldest pieces are evicted first. A start never evicts the
//! pieces that it has made itself. Permanent pieces, which may be the only copy of records, are never evicted
//! and do not count towards the limit. Their origin has the prefix `kept-`. Evicted pieces are returned so
//! that the caller can log them. There is no limit of age, because most pieces are made during a start, when
//! the clock may still be wrong.
//!
//! Several threads open logs at the same time, so one lock covers every operation. It prevents the eviction
//! of an unfinished piece and a double use of a number.
//!
//! Not here: the decision to cut, and cutting (`recovery`).

#[cfg(test)]
mod tests;

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use tidelog_wire::codes::Coded;
use tidelog_wire::ids::TimestampMs;

use crate::locks::{Mutex, locked};
use crate::storage::io_errors::if_there;
use crate::storage::moving::{
    RefusedRange, UnreadablePolicy, copy_range, copy_to, kind_of, remove_tree, tree,
};
use crate::storage::salvage::Salvage;
use crate::storage::{
    EntryKind, File, OpenMode, Position, Storage, create_dir_durably, parent, replace_file,
};

/// Default limit for the size of all pieces.
const BYTES_MAX_DEFAULT: u64 = 1 << 30;

/// Which pieces stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Size of all pieces together. Pieces of the present start are kept until the next one, even
    /// beyond this limit.
    pub bytes_max: u64,
    /// Whether new pieces stay until an operator deletes them, whatever limits a later start has.
    pub is_permanent: bool,
}

impl Limits {
    /// Evicts nothing, and makes all new pieces permanent. For pieces that may be the only copy of records.
    pub const PERMANENT: Self = Self { bytes_max: u64::MAX, is_permanent: true };
}

impl Default for Limits {
    fn default() -> Self {
        Self { bytes_max: BYTES_MAX_DEFAULT, is_permanent: false }
    }
}

/// A piece that was removed to enforce the limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EvictedPiece {
    /// Its path.
    pub path: PathBuf,
    /// Its size.
    pub bytes: u64,
}

/// A new piece, and the pieces evicted for it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "log the evictions: nothing may leave the quarantine silently"]
pub struct NewPiece {
    /// Path of the piece.
    pub path: PathBuf,
    /// Its size.
    pub bytes: u64,
    /// Older pieces that were removed.
    pub evicted: Vec<EvictedPiece>,
}

/// A file operation of the quarantine failed. The original is unchanged or was moved completely.
#[derive(Debug, thiserror::Error, Coded)]
#[error(
    "E0209 {path}: cannot {action} in quarantine: {source}; nothing was cut: check the disk and its free \
     space, then start again"
)]
pub struct QuarantineError {
    /// The file or directory.
    pub path: PathBuf,
    /// The operation that failed.
    pub action: &'static str,
    /// The operating system's error.
    #[source]
    pub source: io::Error,
}

fn failed(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> QuarantineError {
    move |source| QuarantineError { path: path.to_path_buf(), action, source }
}

/// Limit of characters of the origin in a name. Longer origins lose their beginning.
const ORIGIN_CHARS_MAX: usize = 120;
/// Directory at the top of another file system for originals that could not be copied completely.
/// Nothing reads it.
pub(crate) const UNREAD: &str = "unread";
/// Precedes the origin in the name of a permanent piece.
const KEPT: &str = "kept-";

/// The quarantine of one data directory.
#[derive(Debug)]
pub struct Quarantine {
    data_dir: PathBuf,
    dir: PathBuf,
    limits: Limits,
    /// Locked while pieces are created or removed.
    own: Mutex<OwnPieces>,
}

/// The pieces created through this [`Quarantine`], that is, by the present start.
#[derive(Debug, Default)]
struct OwnPieces {
    /// Number of the first one. Later ones have higher numbers.
    first: Option<u64>,
    /// Number of the last one.
    last: Option<u64>,
    /// Total size of all pieces, once it is known. Examining thousands of pieces takes time.
    held: Option<u64>,
}

/// A piece, as described by its name.
struct Piece {
    number: u64,
    path: PathBuf,
    kind: EntryKind,
    is_permanent: bool,
}

impl Quarantine {
    /// The quarantine of `data_dir`. Does not access the disk yet.
    #[must_use]
    pub fn new(data_dir: &Path, limits: Limits) -> Self {
        Self {
            data_dir: data_dir.to_path_buf(),
            dir: data_dir.join("quarantine"),
            limits,
            own: Mutex::default(),
        }
    }

    /// Copies the bytes `from..to` of the file at `path` to quarantine, with a note that states
    /// `why`.
    ///
    /// On return, copy and note are durable, so the caller may cut the range. The file itself is
    /// unchanged. If the range reaches beyond the end of the file, it is copied up to the end.
    /// Unreadable blocks are filled with a pattern, and the note lists them.
    ///
    /// # Errors
    /// [`QuarantineError`]: do not cut anything. A partial piece may remain; it counts towards the
    /// limits.
    pub fn quarantine_range(
        &self,
        storage: &dyn Storage,
        path: &Path,
        from: Position,
        to: Position,
        why: &str,
        now: TimestampMs,
    ) -> Result<NewPiece, QuarantineError> {
        let mut own = locked(&self.own);
        let source = Salvage::new(storage.open(path, OpenMode::Read).map_err(failed(path, "read"))?);
        let end = source.len().map_err(failed(path, "read"))?.min(to.get());
        let bytes = end.saturating_sub(from.get());
        let target = self.next_path(storage, path, now, &mut own)?;
        let what = format!("bytes {}..{} of {}", from, end, path.display());
        self.write_note(storage, &target, &what, why)?;

        let copy = storage.open(&target, OpenMode::CreateNew).map_err(failed(&target, "create a copy"))?;
        copy_range(&source, from.get(), end, copy.as_ref()).map_err(failed(&target, "write a copy"))?;
        copy.sync().map_err(failed(&target, "sync a copy"))?;

        let refused = source.all_refused();
        if !refused.is_empty() {
            let what =
                format!("{what}; the disk did not give {refused:?} of that file, the copy is filled there");
            self.write_note(storage, &target, &what, why)?;
        }

        storage.sync_dir(&self.dir).map_err(failed(&self.dir, "sync the directory"))?;
        let evicted = self.evict_logged(storage, &mut own, bytes);
        Ok(NewPiece { path: target, bytes, evicted })
    }

    /// Moves the file or directory at `path` to quarantine, with a note that states `why`.
    ///
    /// If it lies on another file system, it is copied, synced and then removed there. If some of
    /// its bytes are unreadable, the original is not removed but renamed, and the note names both.
    ///
    /// On return the move is durable in both directories.
    ///
    /// # Errors
    /// [`QuarantineError`]: the original is in its place, or was moved completely.
    pub fn quarantine_file(
        &self,
        storage: &dyn Storage,
        path: &Path,
        why: &str,
        now: TimestampMs,
    ) -> Result<NewPiece, QuarantineError> {
        let mut own = locked(&self.own);
        let target = self.next_path(storage, path, now, &mut own)?;
        self.write_note(storage, &target, &format!("moved whole from {}", path.display()), why)?;

        let copied = self.rename_or_copy(storage, path, &target).map_err(failed(path, "move a file"))?;
        storage.sync_dir(&self.dir).map_err(failed(&self.dir, "sync the directory"))?;
        if let Some((kind, refused)) = copied
            && !self.keep_unread(storage, path, &target, &refused, why)?
        {
            remove_tree(storage, path, kind).map_err(failed(path, "remove the original of a copy"))?;
        }

        let holder = parent(path);
        storage.sync_dir(holder).map_err(failed(holder, "sync the directory"))?;
        let bytes = self.pieces(storage).map_or(0, |pieces| {
            let moved = pieces.iter().find(|piece| piece.path == target);
            moved.map_or(0, |piece| size(storage, piece))
        });
        let evicted = self.evict_logged(storage, &mut own, bytes);
        Ok(NewPiece { path: target, bytes, evicted })
    }

    /// Keeps the original if some of its bytes were unreadable, since they may be readable later.
    /// Renames it into [`UNREAD`] on its own file system and returns whether it did. A mount point
    /// cannot be renamed. In that case only the note lists the ranges.
    fn keep_unread(
        &self,
        storage: &dyn Storage,
        path: &Path,
        copy: &Path,
        refused: &[RefusedRange],
        why: &str,
    ) -> Result<bool, QuarantineError> {
        if refused.is_empty() {
            return Ok(false);
        }

        let device = storage.facts(path).map_err(failed(path, "look at a file"))?.device;
        // The highest directory of the same file system below the data directory.
        let top = path
            .ancestors()
            .skip(1)
            .take_while(|dir| dir.starts_with(&self.data_dir) && *dir != self.data_dir)
            .take_while(|dir| storage.facts(dir).is_ok_and(|facts| facts.device == device))
            .last();

        let ranges: Vec<String> =
            refused.iter().map(|(file, range)| format!("{range:?} of {}", file.display())).collect();
        let what = format!(
            "copied from {}; the disk did not give {}, the copy is filled there",
            path.display(),
            ranges.join(", ")
        );
        let Some((top, name)) = top.zip(copy.file_name()) else {
            self.write_note(storage, copy, &what, why)?;
            return Ok(false);
        };
        let dir = top.join(UNREAD);
        let kept = dir.join(name);

        self.write_note(storage, copy, &format!("{what}; the original is kept as {}", kept.display()), why)?;
        create_dir_durably(storage, top, &dir).map_err(failed(&dir, "create the directory"))?;
        storage.rename(path, &kept).map_err(failed(path, "keep the original of a copy"))?;
        storage.sync_dir(&dir).map_err(failed(&dir, "sync the directory"))?;
        Ok(true)
    }

    /// Renames `path`, or copies it if it lies on another file system. After a copy, returns the
    /// kind of the original, which the caller must remove, and the unreadable ranges. A mount point
    /// in the data directory is also copied, because it cannot be renamed.
    fn rename_or_copy(
        &self,
        storage: &dyn Storage,
        path: &Path,
        target: &Path,
    ) -> io::Result<Option<(EntryKind, Vec<RefusedRange>)>> {
        let is_part = parent(path) == self.data_dir;
        match storage.rename(path, target) {
            Err(error)
                if error.kind() == ErrorKind::CrossesDevices
                    || error.kind() == ErrorKind::ResourceBusy && is_part =>
            {
                let kind = kind_of(storage, path)?;
                let refused = copy_to(storage, path, target, UnreadablePolicy::Fill)?;
                Ok(Some((kind, refused)))
            }
            renamed => renamed.map(|()| None),
        }
    }

    /// Enforces the limits after a piece of `bytes` bytes was added. The piece is already durable,
    /// so errors are only logged.
    fn evict_logged(&self, storage: &dyn Storage, own: &mut OwnPieces, bytes: u64) -> Vec<EvictedPiece> {
        own.held = own.held.map(|held| held.saturating_add(bytes));
        if own.held.is_some_and(|held| held <= self.limits.bytes_max) {
            return Vec::new();
        }
        self.evict(storage, own).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot enforce the limits of the quarantine; retrying with the next piece");
            Vec::new()
        })
    }

    /// Evicts the oldest pieces while the total size is too large, and returns them. Pieces created
    /// through this quarantine always stay, because they are copies of what was just cut. A piece
    /// that cannot be removed is logged and skipped.
    fn evict(
        &self,
        storage: &dyn Storage,
        own: &mut OwnPieces,
    ) -> Result<Vec<EvictedPiece>, QuarantineError> {
        let mut pieces = Vec::new();
        let mut total: u64 = 0;
        for piece in self.pieces(storage)?.into_iter().filter(|piece| !piece.is_permanent) {
            let bytes = size(storage, &piece);
            total = total.saturating_add(bytes);
            pieces.push((piece, bytes));
        }

        let mut evicted = Vec::new();
        for (piece, bytes) in pieces {
            if total <= self.limits.bytes_max || own.first.is_some_and(|first| piece.number >= first) {
                break;
            }

            let removed = remove_tree(storage, &piece.path, piece.kind)
                .and_then(|()| if_there(storage.remove(&note_of(&piece.path))));
            if let Err(error) = removed {
                tracing::warn!(path = %piece.path.display(), %error, "cannot remove a piece from quarantine");
                continue;
            }

            total = total.saturating_sub(bytes);
            evicted.push(EvictedPiece { path: piece.path, bytes });
        }

        own.held = Some(total);
        if !evicted.is_empty()
            && let Err(error) = storage.sync_dir(&self.dir)
        {
            tracing::warn!(%error, "cannot sync the quarantine; removed pieces may reappear after a crash");
        }
        Ok(evicted)
    }

    /// The pieces, oldest first. Ignores files that are not named like a piece.
    fn pieces(&self, storage: &dyn Storage) -> Result<Vec<Piece>, QuarantineError> {
        let entries = if_there(storage.list(&self.dir)).map_err(failed(&self.dir, "list the directory"))?;
        let mut pieces = Vec::new();
        for entry in entries.unwrap_or_default() {
            let mut parts = entry.name.splitn(3, '-');
            let number = parts.next().and_then(|number| number.parse().ok());
            let has_time = parts.next().is_some_and(|time| time.parse::<i64>().is_ok());
            if let Some(number) = number.filter(|_| has_time && is_piece(&entry.name)) {
                let is_permanent = parts.next().is_some_and(|origin| origin.starts_with(KEPT));
                pieces.push(Piece {
                    number,
                    path: self.dir.join(&entry.name),
                    kind: entry.kind,
                    is_permanent,
                });
            }
        }

        pieces.sort_by_key(|piece| piece.number);
        Ok(pieces)
    }

    fn next_path(
        &self,
        storage: &dyn Storage,
        origin: &Path,
        now: TimestampMs,
        own: &mut OwnPieces,
    ) -> Result<PathBuf, QuarantineError> {
        create_dir_durably(storage, &self.data_dir, &self.dir)
            .map_err(failed(&self.dir, "create the directory"))?;
        let last = match own.last {
            Some(last) => last,
            None => self.pieces(storage)?.last().map_or(0, |piece| piece.number),
        };
        let below = origin.strip_prefix(&self.data_dir).unwrap_or(origin);
        let plain = |c: char| if c.is_ascii_alphanumeric() || c == '.' { c } else { '-' };
        let shown: Vec<char> = below.to_string_lossy().chars().map(plain).collect();
        let shown = shown.get(shown.len().saturating_sub(ORIGIN_CHARS_MAX)..).unwrap_or(&shown);
        let shown: String = shown.iter().collect();
        let number = last.saturating_add(1);

        own.first.get_or_insert(number);
        own.last = Some(number);
        let kept = if self.limits.is_permanent { KEPT } else { "" };
        Ok(self.dir.join(format!("{number:010}-{:014}-{kept}{shown}.piece", now.get().max(0))))
    }

    fn write_note(
        &self,
        storage: &dyn Storage,
        piece: &Path,
        what: &str,
        why: &str,
    ) -> Result<(), QuarantineError> {
        let note = note_of(piece);
        let text = format!("what: {what}\nwhy: {why}\n");
        replace_file(storage, &note, text.as_bytes()).map_err(failed(&note, "write a note"))
    }
}

fn note_of(piece: &Path) -> PathBuf {
    piece.with_extension("note")
}

fn is_piece(name: &str) -> bool {
    Path::new(name).extension().is_some_and(|extension| extension == "piece")
}

/// Size of a piece. Counts as zero if it cannot be determined, so that one bad piece does not block
/// the quarantine. Opens only regular files, since opening a pipe blocks until its other end is
/// open.
fn size(storage: &dyn Storage, piece: &Piece) -> u64 {
    match piece.kind {
        EntryKind::File => file_size(storage, &piece.path),
        EntryKind::Directory => tree(storage, &piece.path).map_or_else(
            |error| {
                tracing::warn!(path = %piece.path.display(), %error, "cannot size a piece in quarantine");
                0
            },
            |found| {
                let files = found.files.iter().filter(|(_, kind)| *kind == EntryKind::File);
                files.fold(0, |bytes: u64, (file, _)| bytes.saturating_add(file_size(storage, file)))
            },
        ),
        EntryKind::Other => {
            tracing::warn!(path = %piece.path.display(), "a piece in quarantine is neither file nor directory");
            0
        }
    }
}

fn file_size(storage: &dyn Storage, path: &Path) -> u64 {
    storage.open(path, OpenMode::Read).and_then(|file| file.len()).unwrap_or_else(|error| {
        tracing::warn!(path = %path.display(), %error, "cannot size a file in quarantine");
        0
    })
}
