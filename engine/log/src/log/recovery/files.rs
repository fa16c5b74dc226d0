//! Decides which files in the directory of a log are its segments, and examines the segments below the
//! durable mark (the position up to which the log is known to be synced).
//!
//! The directory may also have files of other logs, or files that are no segments. Recovery moves such files
//! to quarantine (a directory that keeps such data for the operator). It fails if another cluster or a newer
//! release wrote a segment.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use tidelog_wire::ids::{Chain, Offset};
use tidelog_wire::lengths::wide;

use super::actions::{OwnSegment, Recovery, failed};
use super::report::Phase;
use crate::classifier::header::{HeaderObservation, examine};
use crate::classifier::scan::Scan;
use crate::classifier::table::{MarkSide, Mode, Observation, RecoveryAction};
use crate::classifier::{Context, DurableMark};
use crate::locks::Arc;
use crate::log::error::LogError;
use crate::log::segments::SegmentFacts;
use crate::segment::header::{FIRST_FRAME, SegmentHeader};
use crate::segment::sealed::load_footer;
use crate::segment::state::SegmentState;
use crate::segment::summary::Summary;
use crate::segment::walk::{Continuation, Depth, Step, Walk};
use crate::segment::{self, read_header};
use crate::storage::io_errors::{is_full, is_refusal};
use crate::storage::salvage::Salvage;
use crate::storage::{EntryKind, File, OpenMode, Position};

/// A file with the name of a segment. Its content was not read yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ListedFile {
    pub(crate) base: Offset,
    pub(crate) path: PathBuf,
    pub(crate) place: MarkSide,
}

/// Result of examining the header of a file.
#[derive(Debug)]
pub(crate) enum FileVerdict {
    /// The file belongs here.
    Found(OwnSegment),
    /// The file cannot be read. This was judged by the table, and nothing was changed.
    Unread,
    /// The file did not belong here and was moved to quarantine.
    Gone,
}

impl Recovery<'_> {
    /// Lists the segment files of the log by base offset. Moves all other entries to quarantine.
    /// Files with a base below `mark` are below the durable mark.
    pub(crate) fn list(&mut self, mark: Offset) -> Result<Vec<ListedFile>, LogError> {
        let dir = self.core.log_dir(self.id);
        let entries = match self.core.storage.list(&dir) {
            Ok(entries) => entries,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            Err(source) => {
                let said = Some(source.to_string());
                self.judge_with(&dir, Position::ZERO, MarkSide::BelowMark, Observation::Unlisted, said);
                return Err(failed(&dir, "list", source));
            }
        };

        let mut listed = Vec::new();
        for entry in entries {
            let path = dir.join(&entry.name);
            match (entry.kind, segment::parse_file_name(&entry.name)) {
                (EntryKind::File, Some(base)) => {
                    let place = if base < mark { MarkSide::BelowMark } else { MarkSide::AboveMark };
                    listed.push(ListedFile { base, path, place });
                }
                (EntryKind::File, None) if segment::is_temporary(&entry.name) => {
                    let seen = Observation::Unfinished;
                    if self.judge(&path, Position::ZERO, MarkSide::AboveMark, seen) == RecoveryAction::Unlink
                        && let Err(error) = self.core.storage.remove(&path)
                    {
                        tracing::warn!(path = %path.display(), %error, "cannot remove what an interrupted compaction has left");
                    }
                }
                (EntryKind::File | EntryKind::Directory | EntryKind::Other, _) => {
                    let seen = Observation::UnknownName;
                    if self.judge(&path, Position::ZERO, MarkSide::AboveMark, seen)
                        == RecoveryAction::Quarantine
                    {
                        // A foreign file does not affect the log, so it must not prevent the log
                        // from opening.
                        if let Err(error) = self.quarantine(&path, "its name is not a segment name") {
                            tracing::warn!(path = %path.display(), %error, "cannot move a foreign file out of the directory of a log");
                        }
                    }
                }
            }
        }

        listed.sort_by_key(|listed| listed.base);
        Ok(listed)
    }

    /// What the name of a segment states about its content.
    pub(crate) fn context(&self, base: Offset) -> Context {
        let cluster = Some(self.core.identity.cluster);
        Context { cluster, log: Some(self.id), base: Some(base), ..Context::default() }
    }

    /// Opens a file and compares its header with its name. Moves a segment of another log to
    /// quarantine. Fails if another cluster or a newer release wrote the file.
    pub(crate) fn examine(&mut self, listed: &ListedFile) -> Result<FileVerdict, LogError> {
        if let Some(examined) = self.identify(listed)? {
            return Ok(examined);
        }
        self.quarantine_misplaced(listed)?;
        Ok(FileVerdict::Gone)
    }

    /// Moves a file to quarantine that contains nothing of this log.
    pub(crate) fn quarantine_misplaced(&mut self, listed: &ListedFile) -> Result<(), LogError> {
        let path = &listed.path;
        let place = listed.place;
        if self.judge(path, Position::ZERO, place, Observation::Misplaced) == RecoveryAction::Quarantine {
            self.core.open_files.close((self.id, listed.base));
            self.quarantine(path, "its header belongs to another log or base offset")?;
        }
        Ok(())
    }

    /// Like [`Recovery::examine`], but returns `None` and does nothing for a file that contains
    /// nothing of this log.
    pub(crate) fn identify(&mut self, listed: &ListedFile) -> Result<Option<FileVerdict>, LogError> {
        let base = listed.base;
        let path = &listed.path;
        let place = listed.place;
        let opened = self.core.storage.open(path, OpenMode::ReadWrite);
        let (file, len) = match opened.and_then(|file| file.len().map(|len| (file, len))) {
            Ok((file, len)) => (Arc::new(Salvage::new(file)), len),
            Err(source) if is_refusal(&source) => {
                let said = Some(source.to_string());
                self.judge_with(path, Position::ZERO, place, Observation::Unreadable, said);
                return Ok(Some(FileVerdict::Unread));
            }
            Err(source) => return Err(failed(path, "open", source)),
        };

        if len == 0
            && self.judge(path, Position::ZERO, place, Observation::Empty) == RecoveryAction::Quarantine
        {
            self.quarantine(path, "empty file of a segment that was just created")?;
            return Ok(Some(FileVerdict::Gone));
        }

        let seen = examine(file.as_ref(), &self.context(base))
            .map_err(|source| failed(path, "read the header of", source))?;
        let (header, overwritten_to) = match seen {
            HeaderObservation::Own(header) => (Some(header), Position::ZERO),
            HeaderObservation::Broken(_) => (None, Position::ZERO),
            HeaderObservation::Overwritten { first_frame, .. }
            | HeaderObservation::Ambiguous { first_frame, .. } => (None, first_frame),
            HeaderObservation::Misplaced(_) => return Ok(None),
            HeaderObservation::ForeignCluster(header) => {
                self.judge(path, Position::ZERO, place, Observation::ForeignCluster);
                let path = path.clone();
                let expected = self.core.identity.cluster;
                return Err(LogError::ForeignCluster { path, expected, found: header.cluster });
            }
            HeaderObservation::NewerFormat { found } => {
                self.judge(path, Position(8), place, Observation::NewerFormat);
                return Err(LogError::UnknownFormat { path: path.clone(), position: Position(8), found });
            }
        };
        let path = path.clone();
        Ok(Some(FileVerdict::Found(OwnSegment { base, path, file, len, header, overwritten_to })))
    }

    /// Releases a segment that ends below the log start. Returns whether it did. Verifies the end
    /// with the footer, since a foreign file may have the next name.
    pub(crate) fn trim(&mut self, listed: &ListedFile, end: Offset, start: Offset) -> bool {
        if self.reaches_beyond(listed, start) {
            return false;
        }
        if self.judge(&listed.path, Position::ZERO, listed.place, Observation::Trimmed)
            == RecoveryAction::Unlink
        {
            self.report.trimmed += 1;
            self.trimmed.push((listed.base, end));
        }
        true
    }

    fn reaches_beyond(&self, listed: &ListedFile, start: Offset) -> bool {
        let Ok(file) = self.core.storage.open(&listed.path, OpenMode::Read) else { return false };
        let ours = |header: &SegmentHeader| header.log == self.id && header.base == listed.base;
        let header = read_header(file.as_ref()).ok().flatten();
        let footer = load_footer(file.as_ref(), self.tag);
        header.as_ref().is_some_and(ours)
            && footer.is_ok_and(|footer| footer.is_ok_and(|footer| footer.last_offset >= start))
    }

    /// Takes a segment below the durable mark whose successor begins at `next`. Returns the chain
    /// at its end, if known.
    pub(crate) fn take_sealed(
        &mut self,
        listed: &ListedFile,
        next: Offset,
        chain_start: Option<Chain>,
    ) -> Result<Option<Chain>, LogError> {
        let before = self.stopwatch.enter(Phase::Below);
        let taken = match self.examine(listed)? {
            FileVerdict::Found(found) => self.take_examined(&found, next, chain_start),
            FileVerdict::Unread => {
                self.mark_unread(listed.base, next);
                self.segments.add(listed.base, sealed(next, FIRST_FRAME));
                Ok(None)
            }
            FileVerdict::Gone => {
                self.lost(&listed.path, listed.base, next);
                Ok(None)
            }
        };
        self.stopwatch.enter(before);
        taken
    }

    fn take_examined(
        &mut self,
        found: &OwnSegment,
        next: Offset,
        chain_start: Option<Chain>,
    ) -> Result<Option<Chain>, LogError> {
        let path = &found.path;
        let place = MarkSide::BelowMark;
        let is_other = |header: &SegmentHeader| chain_start.is_some_and(|chain| chain != header.chain_start);
        let verdict = match &found.header {
            // An empty file was already judged.
            None if found.len == 0 => RecoveryAction::Corrupt,
            None => self.judge(path, Position::ZERO, place, Observation::BrokenHeader),
            Some(header) if is_other(header) => {
                self.judge(path, Position::ZERO, place, Observation::OtherHistory)
            }
            Some(_) => RecoveryAction::Intact,
        };

        if verdict == RecoveryAction::Corrupt {
            self.mark(found.base, next);
            self.segments.add(found.base, sealed(next, Position(found.len)));
            return Ok(None);
        }

        let Some((footer, _)) = self.sealed(found, place)? else {
            return self.seal_again(
                found,
                next,
                found.header.map(|header| header.chain_start).or(chain_start),
            );
        };

        let end = footer.last_offset.plus(1);
        let position = footer.index_position;
        // If a file begins where the footer ends, the one at `next` may be left from before a snapshot.
        if end > next
            && self.core.storage.facts(&self.core.segment_path(self.id, end)).is_err()
            && let Some(chain) = self.seal_before(found, next)?
        {
            return Ok(Some(chain));
        }

        let mut facts = sealed(end.min(next), position);
        facts.max_timestamp = Some(footer.max_timestamp);
        self.segments.add(found.base, facts);
        if end < next
            && self.judge(path, position, place, Observation::FooterShort) == RecoveryAction::Corrupt
        {
            self.mark(end, next);
        }
        if end > next {
            self.judge(path, position, place, Observation::FooterContradicts);
        }
        Ok((end == next).then_some(footer.chain_end))
    }

    /// Rewrites index and footer of a segment if its frames are complete up to `next`. Otherwise
    /// marks what is missing.
    fn seal_again(
        &mut self,
        found: &OwnSegment,
        next: Offset,
        chain_start: Option<Chain>,
    ) -> Result<Option<Chain>, LogError> {
        let path = &found.path;
        let mark = DurableMark::WholeFile;
        let context = Context { chain_start, end: Some(next), mark, ..self.context(found.base) };
        let mut scan = Scan::new(found.file.as_ref(), self.tag, &context, None)
            .map_err(|source| failed(path, "walk", source))?;
        self.read_frames(found, &mut scan, |_, _| {})?;

        let (summary, _) = scan.finish();
        if summary.end == next && summary.verified {
            self.seal_and_take(found, &summary, "an index or footer that does not verify");
            return Ok(Some(summary.chain));
        }
        if summary.end > next
            && let Some(chain) = self.seal_before(found, next)?
        {
            return Ok(Some(chain));
        }

        self.segments.add(found.base, sealed(next, Position(found.len)));
        if summary.end > next {
            self.judge(path, summary.end_position, MarkSide::BelowMark, Observation::FooterContradicts);
        }
        Ok(None)
    }

    /// Seals a replica's segment at `next`, although it has later frames. An earlier recovery could not read it, so the raft
    /// log has restored these frames in a new segment. Returns the chain at `next`, or `None` if no such segment proves that.
    fn seal_before(&mut self, found: &OwnSegment, next: Offset) -> Result<Option<Chain>, LogError> {
        if self.core.mode != Mode::Consensus {
            return Ok(None);
        }

        let summary =
            self.summary_up_to(found, next).map_err(|source| failed(&found.path, "walk", source))?;
        let Some(summary) = summary.filter(|summary| self.has_successor(summary)) else { return Ok(None) };
        self.seal_and_take(found, &summary, "frames that the next segment has too");
        Ok(Some(summary.chain))
    }

    /// The summary of the frames before `end`. `None` unless they verify, and another frame begins there.
    fn summary_up_to(&self, found: &OwnSegment, end: Offset) -> io::Result<Option<Summary>> {
        // The digest of a compacted file covers all of its frames.
        let Some(header) = found.header.filter(|header| header.digest.is_none()) else { return Ok(None) };
        let begin = Continuation { offset: header.base, chain: header.chain_start };
        let mut walk =
            Walk::new(found.file.as_ref(), self.tag, Depth::Full, FIRST_FRAME, found.len, Some(begin));
        let mut summary = Summary::new(begin.offset, begin.chain);
        while summary.end < end {
            let Step::Frame(walked) = walk.step()? else { return Ok(None) };
            summary.take(&walked);
        }

        let has_more = matches!(walk.step()?, Step::Frame(_));
        Ok((summary.end == end && has_more).then_some(summary))
    }

    /// Whether a segment of this log continues the history after these frames.
    fn has_successor(&self, summary: &Summary) -> bool {
        let file = self.core.storage.open(&self.core.segment_path(self.id, summary.end), OpenMode::Read);
        let header = file.and_then(|file| read_header(file.as_ref())).ok().flatten();
        header.is_some_and(|header| {
            (header.log, header.base, header.chain_start) == (self.id, summary.end, summary.chain)
        })
    }

    /// Takes the frames of `summary` as the whole segment, also if they cannot be sealed now. `rest` describes the bytes after them.
    fn seal_and_take(&mut self, found: &OwnSegment, summary: &Summary, rest: &str) {
        if let Err(error) = self.write_seal(found, summary, rest) {
            tracing::warn!(path = %found.path.display(), %error, "cannot seal this segment now; its frames are used, and the next start retries");
        }

        let mut facts = sealed(summary.end, summary.end_position);
        facts.max_timestamp = Some(summary.max_timestamp);
        self.segments.add(found.base, facts);
    }

    /// Writes index and footer after the frames. First moves other bytes there to quarantine,
    /// unless they are zeros.
    fn write_seal(&mut self, found: &OwnSegment, summary: &Summary, rest: &str) -> Result<(), LogError> {
        let position = summary.end_position;
        self.keep_copy(found, position, found.len, rest)?;
        let bytes = summary.seal_bytes(self.tag);
        let io = |action| move |source| failed(&found.path, action, source);

        // A write into a part of a bad block would fail.
        if found.file.refused(position.get()..found.len).is_some() {
            found.file.truncate(position.get()).map_err(io("cut the unreadable footer of"))?;
        }

        let write = || found.file.write_at(position, &[&bytes]);
        self.core.reserve.with_reserve(write, is_full).map_err(io("write the footer of"))?;
        found.file.truncate(summary.sealed_len()).map_err(io("cut to size"))?;
        found.file.sync().map_err(io("sync the footer of"))?;
        self.report.sealed_again += 1;
        self.report.sealed_bytes += wide(bytes.len());
        Ok(())
    }
}

const fn sealed(end: Offset, end_position: Position) -> SegmentFacts {
    SegmentFacts::known(SegmentState::Sealed, end, end_position, None)
}

/// End offset of a file: the base of the next file, or the end of the log.
pub(crate) fn next_of(files: &[ListedFile], at: usize, end: Offset) -> Offset {
    files.get(at + 1).map_or(end, |next| next.base.min(end))
}

/// A path for findings about a missing file.
pub(crate) fn missing_path(dir: &Path, base: Offset) -> PathBuf {
    dir.join(segment::file_name(base))
}
