//! Plans the repair of one segment file.
//!
//! A change must be proven right before it reaches the disk. So each change is first a patch in memory, and
//! the patched file is verified again (`crate::classifier`). The patch stays only if it removes damage and
//! makes nothing worse.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use tidelog_wire::ids::{Chain, Offset};
use tidelog_wire::lengths::wide;

use super::Action;
use super::patched::{PatchedFile, Source};
use crate::classifier::label::{DamageCause, Label, Part, SegmentMap};
use crate::classifier::map::map;
use crate::classifier::{Context, DurableMark};
use crate::segment::LogTag;
use crate::segment::digest::Digest;
use crate::segment::header::{FIRST_FRAME, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::segment::walk::{Depth, Step, Walk};
use crate::storage::{File, Position};

/// Limit of holes that are tried one by one. Each try reads the whole file.
pub(super) const HOLES_MAX: usize = 64;

/// The file of the other copy with the same base offset.
#[derive(Clone, Debug)]
pub(super) struct OtherCopy {
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn File>,
    pub(super) map: SegmentMap,
}

impl OtherCopy {
    /// End of its last frame.
    pub(super) fn frames_end(&self) -> Option<u64> {
        let frames = |part: &Part| matches!(part.label, Label::Frames { .. });
        self.map.parts.iter().rfind(|part| frames(part)).map(|part| part.bytes.end)
    }
}

/// A file, repaired as far as can be proved.
pub(super) struct RepairedFile {
    pub(super) actions: Vec<Action>,
    /// The map after the repair.
    pub(super) map: SegmentMap,
    /// A torn tail that remains, with the reason.
    pub(super) undecided: Option<Part>,
}

pub(super) struct FileRepair<'a> {
    pub(super) context: &'a Context,
    /// Required end offset and chain, if data after the file states them.
    pub(super) goal: Option<(Offset, Chain)>,
    /// Whether a raft log may only refer to frames above the checkpoint, and so lack their batches.
    pub(super) may_be_referred: bool,
    pub(super) patched: PatchedFile,
    pub(super) map: SegmentMap,
    pub(super) actions: Vec<Action>,
    /// A torn tail that must not be cut.
    pub(super) undecided: Option<Part>,
}

/// Repairs `file` as far as possible. `map` is its map under `context`.
pub(super) fn mend(
    file: Arc<dyn File>,
    context: &Context,
    map: &SegmentMap,
    goal: Option<(Offset, Chain)>,
    may_be_referred: bool,
    other: Option<&OtherCopy>,
) -> io::Result<RepairedFile> {
    let patched = PatchedFile::new(file, map.len);
    let actions = Vec::new();
    let mut mending =
        FileRepair { context, goal, may_be_referred, patched, map: map.clone(), actions, undecided: None };
    mending.header(other)?;

    if let Some(other) = other {
        mending.fill(other)?;
        mending.header(Some(other))?;
        mending.fill_torn(other)?;
    }

    mending.seal()?;
    mending.tail(other)?;
    let FileRepair { actions, map, undecided, .. } = mending;
    Ok(RepairedFile { actions, map, undecided })
}

impl FileRepair<'_> {
    /// Labels the file with one more patch.
    pub(super) fn with(&self, bytes: &Range<u64>, source: Source) -> io::Result<(PatchedFile, SegmentMap)> {
        let mut patched = self.patched.clone();
        patched.put(bytes, source);
        let map = map(&patched, self.context)?;
        Ok((patched, map))
    }

    fn header(&mut self, other: Option<&OtherCopy>) -> io::Result<()> {
        let bad = self.map.parts.first().is_some_and(|part| {
            why_of(part).is_some_and(DamageCause::is_header) && part.bytes.end == FIRST_FRAME.get()
        });
        if !bad {
            return Ok(());
        }
        if let Some(header) = self.header_anew()?
            && self.put_header(&header)?
        {
            return Ok(());
        }

        let Some((other, header)) = other.and_then(|other| Some((other, other.map.header?))) else {
            return Ok(());
        };
        let patched = self.patched.clone();
        let map = self.map.clone();
        let actions = self.actions.len();

        if self.put_header(&header)? {
            if !self.begins_with_a_frame() {
                self.fill(other)?;
            }
            // The header of another history is also valid by itself. Only the chain of the first
            // frame shows the difference.
            if !self.begins_with_a_frame() && self.context.chain_start != Some(header.chain_start) {
                self.patched = patched;
                self.map = map;
                self.actions.truncate(actions);
            }
        }
        Ok(())
    }

    /// Patches the header, if it belongs there and makes nothing worse.
    fn put_header(&mut self, header: &SegmentHeader) -> io::Result<bool> {
        let bytes = header.encode().to_vec();
        let (patched, map) = self.with(&(0..wide(SEGMENT_HEADER_BYTES)), Source::Bytes(bytes.clone()))?;
        let ours = map.parts.first().is_some_and(|part| part.label == Label::Header);
        let better = ours && bad_parts(&map) < bad_parts(&self.map);
        if better {
            self.patched = patched;
            self.map = map;
            self.actions.push(Action::Header { bytes });
        }
        Ok(better)
    }

    /// Whether the first frame is valid with this header.
    fn begins_with_a_frame(&self) -> bool {
        self.map
            .parts
            .iter()
            .any(|part| part.bytes.start == FIRST_FRAME.get() && matches!(part.label, Label::Frames { .. }))
    }

    /// Rebuilds the header from the surrounding data.
    fn header_anew(&self) -> io::Result<Option<SegmentHeader>> {
        let Context {
            cluster: Some(cluster),
            log: Some(log),
            base: Some(base),
            chain_start: Some(chain_start),
            ..
        } = *self.context
        else {
            return Ok(None);
        };

        let tag = LogTag::of(cluster, log);
        let mut walk = Walk::new(&self.patched, tag, Depth::Headers, FIRST_FRAME, self.patched.len()?, None);
        Ok(match walk.step()? {
            Step::Frame(first) => {
                let digest = Digest::of_file(&self.patched, tag, Position(self.patched.len()?))?;
                let append_time = first.header.append_time;
                Some(SegmentHeader { cluster, log, base, chain_start, append_time, digest })
            }
            Step::End | Step::Fault(_) => None,
        })
    }

    /// Fills holes from the other copy: all at once if the result is proved, otherwise one by one.
    pub(super) fn fill(&mut self, other: &OtherCopy) -> io::Result<()> {
        let mut holes: Vec<Part> = self.map.bad().filter_map(|part| self.hole(part, other)).collect();
        // Data missing after the end is part of a hole that reaches the end.
        holes.dedup_by(|behind, before| {
            behind.bytes.start <= before.bytes.end && behind.bytes.end <= before.bytes.end
        });

        if holes.len() > 1 {
            let mut all = self.patched.clone();
            for hole in &holes {
                all.put(&hole.bytes, Source::Copy(Arc::clone(&other.file)));
            }

            let filled = map(&all, self.context)?;
            if self.is_proved(&filled, 0) {
                self.patched = all;
                self.map = filled;
                self.actions.extend(holes.into_iter().map(|hole| fill(hole, other)));
                return Ok(());
            }
        }

        for hole in holes.into_iter().take(HOLES_MAX) {
            let (patched, map) = self.with(&hole.bytes, Source::Copy(Arc::clone(&other.file)))?;
            if self.is_proved(&map, Self::holes(&self.map).saturating_sub(1)) {
                self.patched = patched;
                self.map = map;
                self.actions.push(fill(hole, other));
            }
        }
        Ok(())
    }

    /// The valid bytes of the other copy for a bad part.
    fn hole(&self, part: &Part, other: &OtherCopy) -> Option<Part> {
        let why = why_of(part)?;
        if why.is_header() || why.is_seal() || why.is_newer() {
            return None;
        }

        let frames_end = other.frames_end()?;
        let most = match self.context.mark {
            DurableMark::Exactly(position) => frames_end.min(position.get()),
            DurableMark::WholeFile | DurableMark::AtLeast(_) => frames_end,
        };
        let mut bytes = part.bytes.clone();
        let last = self.map.parts.iter().all(|other| other.bytes.start <= bytes.start);
        if last {
            // The hole has no end of its own. The frames of the other copy define it.
            bytes.end = most;
        }

        let overlaps = |part: &&Part| part.bytes.start < bytes.end && part.bytes.end > bytes.start;
        let mut there = other.map.parts.iter().filter(overlaps);
        let good = bytes.end <= most && there.all(|part| matches!(part.label, Label::Frames { .. }));
        (good && bytes.start < bytes.end).then(|| Part { bytes, label: part.label.clone() })
    }

    /// Whether a patched file is proved. At most `holes` holes may remain; the frames after a hole
    /// ensure that. If the end offset moved, data after the file must confirm its chain.
    fn is_proved(&self, filled: &SegmentMap, holes: usize) -> bool {
        let seal_was_good = self.map.footer.is_some() && !has_bad_seal(&self.map);
        if Self::holes(filled) > holes || (seal_was_good && has_bad_seal(filled)) {
            return false;
        }

        let same_end = (filled.end, filled.chain) == (self.map.end, self.map.chain);
        same_end
            || match self.goal {
                Some((offset, chain)) => comes_to(filled, offset, chain),
                None => seal_was_good,
            }
    }
}

impl FileRepair<'_> {
    /// Writes index and footer, if all frames are valid and the segment must be sealed.
    fn seal(&mut self) -> io::Result<()> {
        let torn = self.map.parts.iter().filter_map(|part| part.label.torn());
        let needed = self.map.bad().filter_map(why_of).chain(torn).any(DamageCause::is_seal);
        let (Some(summary), Some(cluster), Some(log)) =
            (&self.map.whole, self.context.cluster, self.context.log)
        else {
            return Ok(());
        };
        let complete = self.context.end.is_none_or(|end| summary.end == end);

        if !needed || !complete || Self::holes(&self.map) > 0 {
            return Ok(());
        }

        let bytes = summary.seal_bytes(LogTag::of(cluster, log));
        let at = summary.end_position.get();
        let mut patched = self.patched.clone();
        patched.cut(at);
        patched.put(&(at..at.saturating_add(wide(bytes.len()))), Source::Bytes(bytes.clone()));

        let sealed = map(&patched, self.context)?;
        if sealed.footer.is_some() && bad_parts(&sealed) < bad_parts(&self.map) {
            self.patched = patched;
            self.map = sealed;
            self.actions.push(Action::Seal { at, bytes });
        }
        Ok(())
    }

    /// Number of bad parts between the frames.
    fn holes(map: &SegmentMap) -> usize {
        map.bad().filter_map(why_of).filter(|why| !why.is_header() && !why.is_seal()).count()
    }
}

/// Whether the frames have `chain` at `offset`: at their end, or where a run was split at a
/// checkpoint.
fn comes_to(map: &SegmentMap, offset: Offset, chain: Chain) -> bool {
    let mut frames = map.parts.iter().filter_map(|part| part.label.frames());
    frames.any(|(records, found)| records.end == offset && found == chain)
}

fn has_bad_seal(map: &SegmentMap) -> bool {
    map.bad().filter_map(why_of).any(|why| why.is_seal() && *why != DamageCause::NoFooter)
}

fn fill(hole: Part, other: &OtherCopy) -> Action {
    let offsets = hole.label.bad().and_then(|(_, offsets)| offsets.cloned());
    Action::Fill { bytes: hole.bytes, offsets, from: other.path.clone() }
}

/// The reason for a bad part.
fn why_of(part: &Part) -> Option<&DamageCause> {
    part.label.bad().map(|(why, _)| why)
}

fn bad_parts(map: &SegmentMap) -> usize {
    map.bad().count()
}
