//! Copies an archived segment back to a local file, and proves that the file is valid.
//!
//! A store can damage or lose objects, and a restore must not put wrong bytes into a log. So each piece (an
//! object with up to 8 MiB of the segment file) is verified with its digest before it is written. At the end,
//! the engine verifies the written file: the header, every frame, the chain (the running hash of the log's
//! history) at both ends, the index and the footer.
//!
//! If pieces are lost, a restore still needs the remaining records. [`salvage`] copies a segment with filler
//! bytes in place of its lost pieces. The engine does not verify such a file.
//!
//! Not here: the directory of the log (`tidelog_engine::replica::Engine::adopt_segment`).

use std::io;
use std::path::Path;
use std::sync::Arc;

use tidelog_engine::log::LogError;
use tidelog_engine::replica::verify_file;
use tidelog_engine::storage::{File, OpenMode, Position, Storage, is_gone};
use tidelog_wire::lengths::{narrow, wide};

use crate::archive::Archive;
use crate::error::ArchiveError;
use crate::manifest::Manifest;

/// Stands for the bytes of a lost piece. Zeros would look like the end of the file.
const FILLER: u8 = 0xff;

/// Writes an archived segment to the file `path`, and verifies and syncs it. Replaces an existing file.
/// The caller syncs the directory. Blocks its thread while it writes and verifies.
///
/// # Errors
/// In all cases there is no file at `path`, unless it cannot be removed.
/// - [`ArchiveError::Object`], [`ArchiveError::Damaged`]: a piece cannot be read, or has other content.
/// - [`ArchiveError::Invalid`]: all pieces are unchanged, but together they are not the segment.
/// - [`ArchiveError::Disk`]: the local file cannot be written.
pub async fn download(
    archive: &Archive,
    manifest: &Manifest,
    storage: &dyn Storage,
    path: &Path,
) -> Result<(), ArchiveError> {
    copy(archive, manifest, storage, path, Err).await
}

/// As [`download()`], but a lost piece costs only its own bytes: the file has a filler there, which is no
/// frame. Returns why each one is lost. If there is one, the engine has not verified the file, so read it with
/// `tidelog_engine::offline::dump`.
///
/// # Errors
/// As [`download()`], except for those that are [`ArchiveError::is_loss`].
pub async fn salvage(
    archive: &Archive,
    manifest: &Manifest,
    storage: &dyn Storage,
    path: &Path,
) -> Result<Vec<ArchiveError>, ArchiveError> {
    let mut lost = Vec::new();
    let note = |loss| {
        lost.push(loss);
        Ok(())
    };
    copy(archive, manifest, storage, path, note).await?;
    Ok(lost)
}

/// `on_loss` decides whether the copy continues without a piece.
async fn copy(
    archive: &Archive,
    manifest: &Manifest,
    storage: &dyn Storage,
    path: &Path,
    mut on_loss: impl FnMut(ArchiveError) -> Result<(), ArchiveError> + Send,
) -> Result<(), ArchiveError> {
    remove(storage, path)?;
    let write = async {
        let file = storage.open(path, OpenMode::CreateNew).map_err(failed(path, "create"))?;
        let mut at = 0;
        let mut is_whole = true;
        for (number, _) in (0..).zip(&manifest.pieces) {
            let piece = match archive.piece(manifest, number).await {
                Err(loss) if loss.is_loss() => {
                    on_loss(loss)?;
                    is_whole = false;
                    vec![FILLER; narrow(manifest.piece_len(number))].into()
                }
                piece => piece?,
            };
            file.write_at(Position(at), &[&piece]).map_err(failed(path, "write"))?;
            at = at.saturating_add(wide(piece.len()));
        }

        file.sync().map_err(failed(path, "sync"))?;
        if is_whole { verify(archive, manifest, file.as_ref(), path) } else { Ok(()) }
    };

    let copied = write.await;
    if copied.is_err()
        && let Err(error) = remove(storage, path)
    {
        tracing::warn!(path = %path.display(), %error, "an incomplete copy of an archived segment is left");
    }
    copied
}

fn verify(archive: &Archive, manifest: &Manifest, file: &dyn File, path: &Path) -> Result<(), ArchiveError> {
    verify_file(file, path, archive.cluster(), &manifest.file()).map_err(|error| {
        if let LogError::Io { source, action, .. } = error {
            return failed(path, action)(source);
        }

        let object = archive.names.manifest(&manifest.segment);
        ArchiveError::Invalid { object, source: Arc::new(error) }
    })
}

fn remove(storage: &dyn Storage, path: &Path) -> Result<(), ArchiveError> {
    match storage.remove(path) {
        Err(error) if !is_gone(&error) => Err(failed(path, "remove")(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

fn failed(path: &Path, action: &'static str) -> impl Fn(io::Error) -> ArchiveError {
    move |source| ArchiveError::Disk { path: path.to_path_buf(), action, source: Arc::new(source) }
}
