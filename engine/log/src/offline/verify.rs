//! Finds damage in each segment file, and contradictions between the files of a log.
//!
//! An operator needs to know whether records are lost, and must not be alarmed by the harmless remains of a
//! crash. Verification has three steps:
//!
//! 1. Determines which part of each segment was durable. This comes from the checkpoint, if a checkpoint
//!    contains the log. Otherwise a segment that has a successor was completely durable.
//! 2. Classifies every byte of each file, and reports the parts that are damaged or belong to another log.
//! 3. Compares the files with each other. No offset may be missing or occur twice, and each segment must
//!    begin with the chain (the running hash of the log's history) that ends the previous segment. The end of
//!    the log must match the checkpoint.
//!
//! Unreadable ranges are skipped, as in the engine. Problems below the log start are listed separately,
//! because these records cannot be read any more.
//!
//! A torn tail (an unsynced write that a crash left incomplete) is not damage. It is listed separately, and
//! the next start cuts it off and keeps a copy.
//!
//! A replica may write a large frame (stored batch) before its commit, and store only a reference in the raft
//! log. Damage to such an acknowledged frame looks like a torn tail, and only the raft log can tell the two
//! apart. So the tail of such a log is listed as not judged. It counts as torn only if the file just ends
//! inside its last frame, as after a killed process. The header of that frame must then be incomplete or
//! valid, because a damaged length also points beyond the end of the file.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use tidelog_wire::ids::{Chain, LogId, Offset};

use super::finding::{Finding, NOWHERE, finding};
use super::target::{Durability, LogFiles, SegmentPath, Target, active_position};
use crate::checkpoint::LogState;
use crate::classifier::evidence::has_damaged_header;
use crate::classifier::label::{DamageCause, Label, SegmentMap};
use crate::classifier::map::map;
use crate::classifier::{Context, Detail, DurableMark};
use crate::segment;
use crate::segment::frame::FrameFault;
use crate::segment::header::FIRST_FRAME;
use crate::storage::salvage::Salvage;
use crate::storage::{File, OpenMode, Position, Storage, is_zeros};

/// The part of a log that could not be judged without a checkpoint or the raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnjudgedPart {
    /// How far a log under consensus was durable.
    #[error(
        "no checkpoint states how far it was durable: a tail that does not verify counts as torn, and missing segments at its beginning or end are not detected"
    )]
    Ends,
    /// The same, for the last segment only.
    #[error("no checkpoint states how far it was durable: a tail that does not verify counts as torn")]
    Tail,
    /// The start of an embedded log whose first record is missing.
    #[error(
        "no checkpoint confirms that it starts at offset {first}: missing segments before it are not detected"
    )]
    Start {
        /// Base offset of its first segment.
        first: Offset,
    },
    /// A tail above the checkpoint, whose frames the raft log may only refer to.
    #[error(
        "the bytes from {position} on do not verify, and follow the checkpoint: only the raft log shows whether a crash tore them or acknowledged records are damaged"
    )]
    Ahead {
        /// Where the tail begins.
        position: Position,
    },
}

/// A log that could not be judged completely.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnjudgedLog {
    /// Directory of the log, or the requested file.
    pub path: PathBuf,
    /// The log.
    pub log: Option<LogId>,
    /// The part that was not judged.
    pub what: UnjudgedPart,
}

/// Result of a verification.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerificationReport {
    /// Damaged ranges, by file.
    pub damage: Vec<Finding>,
    /// Torn tails above the durable mark. Not damage.
    pub torn: Vec<Finding>,
    /// Findings in segments below the start of their log. Not damage, because these segments will
    /// be unlinked.
    pub below_start: Vec<Finding>,
    /// Logs that could not be judged completely. The torn tails of a log with [`UnjudgedPart::Ahead`] are only here.
    pub not_judged: Vec<UnjudgedLog>,
    /// Number of files examined.
    pub files: u64,
    /// Their total size.
    pub bytes: u64,
}

/// Result of verifying one log.
#[derive(Clone, Debug, Default)]
pub struct LogVerdict {
    /// Damaged ranges.
    pub damage: Vec<Finding>,
    /// Torn tails.
    pub torn: Vec<Finding>,
    /// Findings below the log start. Not damage, because these records cannot be read any more.
    pub below_start: Vec<Finding>,
    /// The part that could not be judged.
    pub not_judged: Option<UnjudgedLog>,
    /// The examined segments, each with its context and its map.
    pub maps: Vec<(SegmentPath, Context, SegmentMap)>,
}

/// Verifies everything in a target. `progress` gets the size of each finished file.
pub fn verify(storage: &dyn Storage, target: &Target, progress: &mut dyn FnMut(u64)) -> VerificationReport {
    let mut verified =
        VerificationReport { damage: target.findings.clone(), ..VerificationReport::default() };
    for files in &target.logs {
        let verdict = verify_log(storage, files, Detail::Runs, progress);
        verified.damage.extend(verdict.damage);
        if !matches!(verdict.not_judged, Some(UnjudgedLog { what: UnjudgedPart::Ahead { .. }, .. })) {
            verified.torn.extend(verdict.torn);
        }
        verified.below_start.extend(verdict.below_start);
        verified.not_judged.extend(verdict.not_judged);
    }

    verified.files = target.files();
    verified.bytes = target.bytes();
    verified
}

/// Verifies the files of one log.
pub fn verify_log(
    storage: &dyn Storage,
    files: &LogFiles,
    detail: Detail,
    progress: &mut dyn FnMut(u64),
) -> LogVerdict {
    verify_with(LogVerifier::new(files), storage, detail, progress)
}

/// Verifies all files of the log of `look`.
pub(super) fn verify_with(
    mut look: LogVerifier<'_>,
    storage: &dyn Storage,
    detail: Detail,
    progress: &mut dyn FnMut(u64),
) -> LogVerdict {
    let files = look.files;
    for (at, found) in files.segments.iter().enumerate() {
        look.segment(storage, at, found, detail);
        if files.is_asked(found.base) {
            progress(found.len);
        }
    }

    look.end_of_log();
    let verdict = &mut look.verdict;
    verdict.damage.retain(|finding| is_asked(files, &finding.path));
    verdict.torn.retain(|finding| is_asked(files, &finding.path));
    verdict.below_start.retain(|finding| is_asked(files, &finding.path));
    verdict.maps.retain(|(found, _, _)| files.is_asked(found.base));

    let ends = not_judged(files, verdict);
    verdict.not_judged = ends.or(verdict.not_judged.take());
    look.verdict
}

/// Returns what only a missing checkpoint could state about these files. An embedded log does not
/// need one for its end, and before its first trim not for its start either.
fn not_judged(files: &LogFiles, verdict: &LogVerdict) -> Option<UnjudgedLog> {
    if files.known != Durability::Nothing {
        return None;
    }

    let of = |path: &Path, what| Some(UnjudgedLog { path: path.to_path_buf(), log: files.log, what });
    match (files.only, files.segments.first()) {
        (Some(_), _) => {
            let (segment, context, map) = verdict.maps.first()?;
            let is_open = matches!(context.mark, DurableMark::AtLeast(_)) && map.footer.is_none();
            if files.consensus && is_open { of(&segment.path, UnjudgedPart::Tail) } else { None }
        }
        (None, Some(_)) if files.consensus => of(&files.dir, UnjudgedPart::Ends),
        (None, Some(first)) if first.base > Offset::ZERO => {
            of(&files.dir, UnjudgedPart::Start { first: first.base })
        }
        (None, _) => None,
    }
}

/// Whether a file is among the requested ones.
pub(super) fn is_asked(files: &LogFiles, path: &Path) -> bool {
    files
        .only
        .is_none_or(|only| files.segments.iter().any(|segment| segment.base == only && segment.path == path))
}

/// State of the log in the checkpoint, if one contains the log.
fn state_of(files: &LogFiles) -> Option<(&LogState, bool)> {
    match &files.known {
        Durability::Checkpoint { state, consensus } => Some((state, *consensus)),
        Durability::Nothing | Durability::Unnamed => None,
    }
}

/// State of the log after the segments examined so far.
struct Cursor {
    offset: Offset,
    chain: Option<Chain>,
}

/// Verifies a log segment by segment.
pub(super) struct LogVerifier<'a> {
    files: &'a LogFiles,
    state: Option<(&'a LogState, bool)>,
    pub(super) verdict: LogVerdict,
    /// `None` before the first segment, if the start of the log is unknown.
    cursor: Option<Cursor>,
    /// Whether a segment above the log start was already examined.
    has_before: bool,
    /// Whether a tail that is not judged counts as damage, so that the maps have the frames behind it.
    pub(super) reads_tails: bool,
}

impl<'a> LogVerifier<'a> {
    pub(super) fn new(files: &'a LogFiles) -> Self {
        let mut look = Self {
            files,
            state: state_of(files),
            verdict: LogVerdict::default(),
            cursor: None,
            has_before: false,
            reads_tails: false,
        };
        for entry in &files.foreign {
            look.find(&files.dir.join(&entry.name), NOWHERE, None, DamageCause::Name);
        }
        look
    }

    /// Skips a segment without reading it. `next` is the base offset of the following one.
    pub(super) fn skip(&mut self, next: Offset) {
        self.cursor = Some(Cursor { offset: next, chain: None });
    }
}

impl LogVerifier<'_> {
    fn find(&mut self, path: &Path, bytes: Range<u64>, offsets: Option<Range<Offset>>, why: DamageCause) {
        let log = self.files.log;
        self.verdict.damage.push(Finding { path: path.to_path_buf(), log, bytes, offsets, why });
    }

    /// The durable part of a segment, and the end offset of its durable records.
    fn durable_mark(&self, at: usize, found: &SegmentPath) -> (DurableMark, Option<Offset>) {
        let next = self.files.next_base(at);
        match self.state {
            Some((state, true)) => match active_position(state) {
                Some((base, position)) if base == found.base => {
                    (DurableMark::Exactly(position), Some(state.end))
                }
                Some((base, _)) if found.base < base => {
                    (DurableMark::WholeFile, Some(next.map_or(base, |next| next.min(base))))
                }
                None if found.base < state.end => {
                    (DurableMark::WholeFile, Some(next.map_or(state.end, |next| next.min(state.end))))
                }
                Some(_) | None => (DurableMark::Exactly(Position::ZERO), next),
            },
            None if self.files.consensus && self.files.known == Durability::Unnamed => {
                (DurableMark::Exactly(Position::ZERO), next)
            }
            Some((_, false)) | None if next.is_some() => (DurableMark::WholeFile, next),
            Some((state, false)) => {
                let known = active_position(state).filter(|(base, _)| *base == found.base);
                let end = known.map(|_| state.end);
                (DurableMark::AtLeast(known.map_or(Position::ZERO, |(_, position)| position)), end)
            }
            None => (DurableMark::default(), None),
        }
    }

    pub(super) fn segment(&mut self, storage: &dyn Storage, at: usize, found: &SegmentPath, detail: Detail) {
        let (mark, end) = self.durable_mark(at, found);
        let start = self.state.map(|(state, _)| state.start);
        if mark == DurableMark::WholeFile && end.is_some_and(|end| start.is_some_and(|start| end <= start)) {
            self.below_start(storage, found, end, detail);
            return;
        }

        let has_durable = mark != DurableMark::Exactly(Position::ZERO);
        let cursor = self.cursor.take().or(start.map(|offset| Cursor { offset, chain: None }));
        if let Some(cursor) = &cursor
            && has_durable
            && found.base > cursor.offset
        {
            let path = self.files.dir.join(segment::file_name(cursor.offset));
            self.find(&path, NOWHERE, Some(cursor.offset..found.base), DamageCause::Missing);
        }

        let before =
            cursor.as_ref().filter(|cursor| cursor.offset == found.base).and_then(|cursor| cursor.chain);
        let context = Context {
            cluster: self.files.cluster,
            log: self.files.log,
            base: Some(found.base),
            chain_start: before.or((found.base == Offset::ZERO).then_some(Chain::default())),
            end,
            mark,
            split: self.state.and_then(|(state, _)| active_position(state)).map(|(_, position)| position),
            detail,
        };

        let map = match self.map_with_tail(storage, found, &context) {
            Ok(map) => map,
            Err(error) => {
                let offsets = end.filter(|end| *end > found.base).map(|end| found.base..end);
                self.find(&found.path, 0..found.len, offsets, DamageCause::unreadable(&error));
                self.cursor = Some(Cursor { offset: end.unwrap_or(found.base), chain: None });
                return;
            }
        };

        self.take_parts(found, &map);
        if has_durable {
            self.against_the_one_before(found, &map, cursor.as_ref());
        }
        self.cursor = Some(behind(&map, end, mark));
        self.verdict.maps.push((found.clone(), context, map));
        self.has_before = true;
    }

    /// Labels a file, and notes a torn tail that may have the only copy of acknowledged records on this node.
    fn map_with_tail(
        &mut self,
        storage: &dyn Storage,
        found: &SegmentPath,
        context: &Context,
    ) -> io::Result<SegmentMap> {
        let map = mapped(storage, &found.path, context)?;
        let torn = map.parts.last().filter(|part| part.label.torn().is_some()).map(|part| part.bytes.start);
        let Some(start) = torn.filter(|_| self.files.unproven_from.is_some()) else { return Ok(map) };
        let as_durable = Context { mark: DurableMark::WholeFile, end: None, ..*context };
        let whole = mapped(storage, &found.path, &as_durable)?;
        let file = Salvage::new(storage.open(&found.path, OpenMode::Read)?);
        if !may_have_whole_frame(&file, &map, &whole)? {
            return Ok(map);
        }
        if self.verdict.not_judged.is_none() && self.files.is_asked(found.base) {
            let what = UnjudgedPart::Ahead { position: Position(start) };
            self.verdict.not_judged =
                Some(UnjudgedLog { path: found.path.clone(), log: self.files.log, what });
        }
        Ok(if self.reads_tails { whole } else { map })
    }

    /// Handles a segment below the log start. It will be unlinked and its records cannot be read
    /// any more, so nothing in it is damage.
    fn below_start(
        &mut self,
        storage: &dyn Storage,
        found: &SegmentPath,
        end: Option<Offset>,
        detail: Detail,
    ) {
        let cluster = self.files.cluster;
        let log = self.files.log;
        let base = Some(found.base);
        let context =
            Context { cluster, log, base, end, mark: DurableMark::WholeFile, detail, ..Context::default() };

        match mapped(storage, &found.path, &context) {
            Ok(map) => {
                let bad = map.bad().filter_map(|part| finding(&found.path, log, part));
                self.verdict.below_start.extend(bad);
                self.verdict.maps.push((found.clone(), context, map));
            }
            Err(error) => {
                let path = found.path.clone();
                let why = DamageCause::unreadable(&error);
                let unread = Finding { path, log, bytes: 0..found.len, offsets: None, why };
                self.verdict.below_start.push(unread);
            }
        }
    }

    fn take_parts(&mut self, found: &SegmentPath, map: &SegmentMap) {
        for part in &map.parts {
            let taken = finding(&found.path, self.files.log, part);
            if part.label.is_bad() {
                self.verdict.damage.extend(taken);
            } else {
                self.verdict.torn.extend(taken);
            }
        }
        if let Some(lacks) = &map.lacks {
            self.verdict.damage.extend(finding(&found.path, self.files.log, lacks));
        }
    }

    fn against_the_one_before(&mut self, found: &SegmentPath, map: &SegmentMap, cursor: Option<&Cursor>) {
        let Some(cursor) = cursor else { return };
        let foreign = map.parts.first().is_some_and(|part| matches!(part.label, Label::Foreign { .. }));
        if foreign {
            return;
        }
        if cursor.offset > found.base && self.has_before {
            self.find(
                &found.path,
                40..48,
                None,
                DamageCause::Overlap { base: found.base, end: cursor.offset },
            );
        }
        if let (Some(expected), Some(header)) = (cursor.chain, map.header)
            && cursor.offset == found.base
            && expected != header.chain_start
        {
            let why = DamageCause::ChainBreak { expected: expected.get(), found: header.chain_start.get() };
            self.find(&found.path, 48..56, None, why);
        }
    }

    /// Compares the end of the log with the checkpoint.
    pub(super) fn end_of_log(&mut self) {
        let Some((state, consensus)) = self.state else { return };
        let active = active_position(state);
        let from = self.cursor.as_ref().map_or(state.start, |cursor| cursor.offset);
        let is_here = |base: Offset| self.files.segments.iter().any(|segment| segment.base == base);
        let lost = match active {
            // The findings of an existing file already cover its missing end.
            Some((base, _)) if is_here(base) => false,
            Some(_) if consensus => true,
            Some(_) | None => from < state.end,
        };

        if lost {
            let path = self.files.dir.join(segment::file_name(from));
            self.find(&path, NOWHERE, Some(from..state.end), DamageCause::Missing);
        }
        self.against_the_checkpoint(state);
    }

    /// Compares the chain in the checkpoint with the chain of the files at the same offset.
    fn against_the_checkpoint(&mut self, state: &LogState) {
        let active = active_position(state);
        let mut broken = Vec::new();
        for (found, _, map) in &self.verdict.maps {
            let place = match active {
                Some((base, position)) if base == found.base => Some(position.get()),
                None if map.footer.is_some() && map.end == state.end => None,
                Some(_) | None => continue,
            };
            let whole = |until: u64| map.bad().all(|part| part.bytes.start >= until);
            let there = map.parts.iter().find_map(|part| {
                let (records, chain) = part.label.frames()?;
                let here = place.map_or(records.end == state.end, |place| place == part.bytes.end);
                here.then_some((records.end, chain))
            });
            let bytes = place.map_or(found.len..found.len, |place| place..place);

            if there != Some((state.end, state.chain)) && whole(place.unwrap_or(found.len)) {
                let found_chain = there.map(|(_, chain)| chain.get());
                let why = DamageCause::Checkpoint {
                    offset: state.end,
                    expected: state.chain.get(),
                    found: found_chain,
                };
                broken.push((found.path.clone(), bytes, why));
            }
        }

        for (path, bytes, why) in broken {
            self.find(&path, bytes, None, why);
        }
    }
}

/// Whether the torn tail in `map` may have a frame that was written completely. `whole` is the map of the same file
/// if all of it counts as durable.
pub(super) fn may_have_whole_frame(
    file: &dyn File,
    map: &SegmentMap,
    whole: &SegmentMap,
) -> io::Result<bool> {
    let torn = map.parts.last().and_then(|part| Some((part.bytes.start, part.label.torn()?)));
    let Some((start, why)) = torn else { return Ok(false) };
    if whole.parts.iter().any(|part| part.bytes.end > start && part.label.frames().is_some()) {
        return Ok(true);
    }
    if *why == DamageCause::Frame(FrameFault::Short) {
        return has_damaged_header(file, start, whole.tag);
    }
    if why.is_header() {
        // The same damage may hide the first frames.
        return Ok(!is_zeros(file, FIRST_FRAME, map.len)?);
    }
    Ok(!why.is_seal())
}

/// Labels a file around its unreadable bytes.
fn mapped(storage: &dyn Storage, path: &Path, context: &Context) -> io::Result<SegmentMap> {
    map(&Salvage::new(storage.open(path, OpenMode::Read)?), context)
}

/// State of the log after a segment.
fn behind(map: &SegmentMap, end: Option<Offset>, mark: DurableMark) -> Cursor {
    match map.footer {
        Some(footer) => Cursor { offset: footer.last_offset.plus(1), chain: Some(footer.chain_end) },
        // Missing records were already reported with the file itself.
        None if mark == DurableMark::WholeFile => {
            let offset = end.map_or(map.end, |end| end.max(map.end));
            Cursor { offset, chain: map.chain.filter(|_| map.end == offset) }
        }
        None => Cursor { offset: map.end, chain: map.chain },
    }
}
