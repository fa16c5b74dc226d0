//! Makes the repair plan for each log at a path, and changes no file.
//!
//! One repair may make another possible: for example, a repaired header proves where the previous segment
//! ends. So the planner passes over the files of a log several times, up to a limit.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidelog_wire::ids::{Chain, Offset};

use super::file::{OtherCopy, mend};
use super::names::{Names, put_back};
use super::patched::PatchedFile;
use super::{Action, Plan, Step};
use crate::checkpoint::LogState;
use crate::classifier::label::{DamageCause, Label, Part, SegmentMap};
use crate::classifier::map::map;
use crate::classifier::{Context, Detail, DurableMark};
use crate::offline::finding::{Finding, finding};
use crate::offline::target::{LogFiles, SegmentPath, Target, active_position};
use crate::offline::verify::{LogVerdict, LogVerifier, UnjudgedLog, UnjudgedPart, verify_log, verify_with};
use crate::segment::{self, LogTag};
use crate::storage::salvage::Salvage;
use crate::storage::{File, OpenMode, Storage};

/// Plans the repair of `target` with another copy of the same logs. Changes nothing. `progress`
/// gets the size of each examined file, first of the target and then of the copy.
#[must_use]
pub fn plan(
    storage: &dyn Storage,
    target: &Target,
    from: Option<&Target>,
    progress: &mut dyn FnMut(u64),
) -> Plan {
    let mut look = |files| (files, verify_log(storage, files, Detail::Runs, progress));
    let verdicts: Vec<(&LogFiles, LogVerdict)> = target.logs.iter().map(&mut look).collect();
    let mut plan = Plan { steps: Vec::new(), left: target.findings.clone() };
    let damage = verdicts.iter().flat_map(|(_, verdict)| &verdict.damage);
    if target.findings.iter().chain(damage.clone()).any(|finding| finding.why.is_newer()) {
        // A newer release wrote some of these files, so the findings of this one may be wrong.
        plan.left.extend(damage.cloned());
        return plan;
    }

    for (files, verdict) in verdicts {
        let copy = from.and_then(|from| counterpart(files, target, from));
        let Names { back, contested } = put_back(storage, files, &verdict);
        let (files, verdict, names) = match &back {
            Some(back) => (&back.files, back.verdict.clone(), back.names.clone()),
            None => (files, verdict, BTreeMap::new()),
        };
        plan.steps.extend(back.iter().flat_map(|back| back.steps.iter().cloned()));

        let after = verdict.maps.iter().map(|(_, _, map)| map.clone()).collect();
        let is_sound = verdict.damage.is_empty() && verdict.torn.is_empty();
        let refused = RefCell::default();
        let others = copy.filter(|_| !is_sound).map(|copy| others(storage, files, copy, &refused, progress));
        let others = others.unwrap_or_default();
        let ends = BTreeMap::new();
        let of_log = Log { storage, files, names, contested, verdict, after, others, refused, ends };
        let of_log = of_log.plan();
        plan.steps.extend(of_log.steps);
        plan.left.extend(of_log.left);
    }
    plan
}

/// The same log in the other copy.
fn counterpart<'a>(files: &LogFiles, target: &Target, from: &'a Target) -> Option<&'a LogFiles> {
    match (target.logs.as_slice(), from.logs.as_slice()) {
        ([_], [only]) => Some(only),
        _ => from.logs.iter().find(|copy| copy.log == files.log),
    }
}

/// The segments of the other copy by base offset, without those of another log or cluster.
fn others(
    storage: &dyn Storage,
    files: &LogFiles,
    copy: &LogFiles,
    refused: &Refusals,
    progress: &mut dyn FnMut(u64),
) -> BTreeMap<Offset, OtherSegment> {
    // The intact frames in a tail that is not judged can fill holes too.
    let mut look = LogVerifier::new(copy);
    look.reads_tails = true;

    let verdict = verify_with(look, storage, Detail::Runs, progress);
    let unread = |finding: &Finding| matches!(finding.why, DamageCause::Unreadable { .. });
    for finding in verdict.damage.into_iter().filter(unread) {
        refused.borrow_mut().insert(finding.path.clone(), finding);
    }

    let ours = |map: &SegmentMap| {
        map.header.is_none_or(|header| {
            files.log.is_none_or(|log| log == header.log)
                && files.cluster.is_none_or(|cluster| cluster == header.cluster)
        })
    };
    let usable = verdict.maps.into_iter().filter(|(_, _, map)| ours(map));
    usable.map(|(segment, _, map)| (segment.base, OtherSegment { path: segment.path, map })).collect()
}

/// A segment of the other copy. Opened on first use.
struct OtherSegment {
    path: PathBuf,
    map: SegmentMap,
}

/// Unreadable files of the other copy.
type Refusals = RefCell<BTreeMap<PathBuf, Finding>>;

/// Limit of passes over the files of a log. Each repair may enable further ones.
const PASSES_MAX: usize = 4;

struct Log<'a> {
    storage: &'a dyn Storage,
    files: &'a LogFiles,
    /// New names of renamed files, by their current path. The renames are executed first.
    names: BTreeMap<PathBuf, PathBuf>,
    /// Files that claim the same free place, with its offset. Any of them may be the right one.
    contested: BTreeMap<PathBuf, Offset>,
    verdict: LogVerdict,
    others: BTreeMap<Offset, OtherSegment>,
    refused: Refusals,
    /// The maps after the previous pass.
    after: Vec<SegmentMap>,
    /// Chain at the end of each local segment after its repair.
    ends: BTreeMap<Offset, Chain>,
}

/// Result of one pass over the files of a log.
#[derive(Default)]
struct Pass {
    steps: Vec<Step>,
    left: Vec<Finding>,
    /// The maps of the repaired files.
    after: Vec<SegmentMap>,
}

impl Log<'_> {
    fn plan(mut self) -> Plan {
        self.ends.insert(Offset::ZERO, Chain::default());
        let mut pass = self.pass();
        // A repaired header may prove the end of the previous segment, so another pass may repair
        // more.
        for _ in 1..PASSES_MAX {
            if pass.left.is_empty() || pass.after == self.after {
                break;
            }
            self.after = pass.after;
            pass = self.pass();
        }

        self.leave_unjudged(&mut pass);
        pass.left.extend(self.refused.into_inner().into_values());
        Plan { steps: pass.steps, left: pass.left }
    }

    /// Reports the tails of a log that is not judged, if the pass says nothing about their files.
    fn leave_unjudged(&self, pass: &mut Pass) {
        if !matches!(self.verdict.not_judged, Some(UnjudgedLog { what: UnjudgedPart::Ahead { .. }, .. })) {
            return;
        }
        for torn in &self.verdict.torn {
            let name = self.own_name(&torn.path);
            if pass.steps.iter().all(|step| step.path != name)
                && pass.left.iter().all(|left| left.path != name)
            {
                pass.left.push(Finding { why: DamageCause::MayBeAcknowledged, ..torn.clone() });
            }
        }
    }

    /// Path of a file after its rename.
    fn own_name(&self, path: &Path) -> PathBuf {
        self.names.get(path).cloned().unwrap_or_else(|| path.to_path_buf())
    }

    /// The segment of the other copy with this base offset. If it cannot be opened, this is
    /// reported with the remaining damage.
    fn other(&self, base: Offset) -> Option<OtherCopy> {
        let OtherSegment { path, map } = self.others.get(&base)?;
        match self.storage.open(path, OpenMode::Read) {
            Ok(file) => Some(OtherCopy { path: path.clone(), file, map: map.clone() }),
            Err(error) => {
                let log = self.files.log;
                let why = DamageCause::unreadable(&error);
                let finding = Finding { path: path.clone(), log, bytes: 0..map.len, offsets: None, why };
                self.refused.borrow_mut().insert(path.clone(), finding);
                None
            }
        }
    }

    fn pass(&mut self) -> Pass {
        let mut pass = Pass::default();
        for entry in self.files.foreign.iter().filter(|_| self.files.only.is_none()) {
            let path = self.files.dir.join(&entry.name);
            if !self.contested.contains_key(&path) {
                pass.steps.push(Step { path, log: self.files.log, action: Action::Quarantine });
            }
        }

        for at in 0..self.verdict.maps.len() {
            let Some((segment, context, map)) = self.verdict.maps.get(at).cloned() else { break };
            if is_below_start(self.files, &context) {
                // The segment is below the log start and will be unlinked.
                pass.after.push(map);
                continue;
            }

            let is_foreign =
                map.parts.first().is_some_and(|part| matches!(part.label, Label::Foreign { .. }));
            if is_foreign || is_worthless(&map) {
                self.replace(&segment, &context, map, is_foreign, &mut pass);
            } else {
                let goal = self.goal(at + 1, &context);
                self.mend(&segment, &context, map, goal, &mut pass);
            }
        }

        for finding in &self.verdict.damage {
            match (&finding.why, &finding.offsets) {
                (DamageCause::Missing, Some(range)) if self.placements(range).is_some() => {
                    pass.steps.extend(self.placements(range).unwrap_or_default());
                }
                // Only one range is unreadable; the rest of the file was read.
                (DamageCause::Unreadable { .. }, _)
                    if self.verdict.maps.iter().any(|(found, _, _)| found.path == finding.path) => {}
                (
                    DamageCause::Missing
                    | DamageCause::Unreadable { .. }
                    | DamageCause::Footer(_)
                    | DamageCause::Identity { .. }
                    | DamageCause::KeyFile
                    | DamageCause::FramesBehind { .. }
                    | DamageCause::CopyGoesOn { .. }
                    | DamageCause::MayBeAcknowledged
                    | DamageCause::ChainBreak { .. }
                    | DamageCause::Overlap { .. }
                    | DamageCause::Checkpoint { .. }
                    | DamageCause::CheckpointFile(_),
                    _,
                ) => pass.left.push(finding.clone()),
                // Damage inside a file was already handled with that file.
                (
                    DamageCause::Header(_)
                    | DamageCause::Overwritten { .. }
                    | DamageCause::UnreadableHeader { .. }
                    | DamageCause::UnreadableSeal { .. }
                    | DamageCause::Frame(_)
                    | DamageCause::Displaced { .. }
                    | DamageCause::Zeros
                    | DamageCause::CutShort
                    | DamageCause::NoFooter
                    | DamageCause::Seal
                    | DamageCause::OtherSegment { .. }
                    | DamageCause::OtherFrame { .. }
                    | DamageCause::Name,
                    _,
                ) => {}
            }
        }

        self.leave_contested(&mut pass);
        pass
    }

    /// Keeps files that claim the same place, unless the other copy fills it.
    fn leave_contested(&self, pass: &mut Pass) {
        for finding in self.verdict.damage.iter().filter(|finding| finding.why == DamageCause::Name) {
            let Some(base) = self.contested.get(&finding.path) else { continue };
            let place = self.files.dir.join(segment::file_name(*base));
            let is_filled = |step: &Step| step.path == place && matches!(step.action, Action::Place { .. });
            if pass.steps.iter().any(is_filled) {
                let path = finding.path.clone();
                let log = self.files.log;
                pass.steps.push(Step { path, log, action: Action::Quarantine });
            } else {
                pass.left.push(finding.clone());
            }
        }
    }

    /// Handles a file without usable content: removes it if it belongs to another log or if there
    /// is a better one.
    fn replace(
        &self,
        segment: &SegmentPath,
        context: &Context,
        map: SegmentMap,
        is_foreign: bool,
        pass: &mut Pass,
    ) {
        let lost = context.end.filter(|end| *end > segment.base).map(|end| segment.base..end);
        let placed = lost.as_ref().and_then(|lost| self.placements(lost));
        let path = self.own_name(&segment.path);
        let log = self.files.log;
        let may_go = placed.is_some() || (is_foreign && self.may_go(segment, &map));

        if is_foreign && !may_go {
            pass.left.extend(map.bad().filter_map(|part| finding(&path, log, part)));
            pass.after.push(map);
            return;
        }
        if map.len > 0 && may_go {
            pass.steps.push(Step { path: path.clone(), log, action: Action::Quarantine });
        }

        match (placed, lost) {
            (Some(steps), _) => {
                pass.steps.extend(steps);
                let copied = self.others.get(&segment.base).map(|other| other.map.clone());
                pass.after.push(copied.unwrap_or(map));
            }
            (None, Some(lost)) if is_foreign => {
                pass.left.push(Finding {
                    path,
                    log,
                    bytes: 0..0,
                    offsets: Some(lost),
                    why: DamageCause::Missing,
                });
                pass.after.push(map);
            }
            (None, _) => {
                if !is_foreign {
                    pass.left.extend(map.bad().filter_map(|part| finding(&path, log, part)));
                }
                pass.after.push(map);
            }
        }
    }

    /// Whether a foreign file may be moved to quarantine without a replacement. It must have no
    /// valid frame, or its log must be certain. A segment of this log goes only if it is a sound copy
    /// of one that is in its place.
    fn may_go(&self, segment: &SegmentPath, map: &SegmentMap) -> bool {
        let file = self.storage.open(&segment.path, OpenMode::Read);
        let Ok(alone) = file.and_then(|file| map_alone(file.as_ref())) else { return false };
        if !alone.parts.iter().any(|part| matches!(part.label, Label::Frames { .. })) {
            return true;
        }

        map.header.is_some_and(|header| {
            let stands = |known: &SegmentPath| known.base == header.base && !known.is_misplaced;
            let has_place = || self.files.segments.iter().any(stands);
            self.files.is_identified
                && self.files.cluster == Some(header.cluster)
                && (self.files.log != Some(header.log) || (has_place() && alone.is_sound()))
        })
    }

    /// The required chain at the end of a segment, from the segment at index `next` or from the
    /// checkpoint.
    fn goal(&self, next: usize, context: &Context) -> Option<(Offset, Chain)> {
        let end = context.end?;
        let state = self.files.state().filter(|state| state.end == end);
        self.begins(next).filter(|(base, _)| *base == end).or(state.map(|state| (state.end, state.chain)))
    }

    /// Base offset and chain at the beginning of a segment that is in its place.
    fn begins(&self, at: usize) -> Option<(Offset, Chain)> {
        let segment = &self.verdict.maps.get(at)?.0;
        let map = self.after.get(at)?;
        let ours = map.parts.first().is_some_and(|part| part.label == Label::Header);
        map.header.filter(|_| ours).map(|header| (segment.base, header.chain_start))
    }

    fn mend(
        &mut self,
        segment: &SegmentPath,
        context: &Context,
        map: SegmentMap,
        goal: Option<(Offset, Chain)>,
        pass: &mut Pass,
    ) {
        let path = &self.own_name(&segment.path);
        let log = self.files.log;
        let before = context.base.and_then(|base| self.ends.get(&base).copied());
        let context = Context { chain_start: context.chain_start.or(before), ..*context };
        let torn = map.parts.last().is_some_and(|part| matches!(part.label, Label::TornTail { .. }));
        let other = if torn || !map.is_sound() { self.other(segment.base) } else { None };
        let may_be_referred = self.files.unproven_from.is_some();
        let mended = self.storage.open(&segment.path, OpenMode::Read).and_then(|file| {
            mend(Arc::new(Salvage::new(file)), &context, &map, goal, may_be_referred, other.as_ref())
        });
        let after = match mended {
            Ok(mended) => {
                let step = |action| Step { path: path.clone(), log, action };
                pass.steps.extend(mended.actions.into_iter().map(step));
                pass.left.extend(mended.undecided.and_then(|part| finding(path, log, &part)));
                mended.map
            }
            Err(_) => map,
        };

        pass.left.extend(after.bad().filter_map(|part| finding(path, log, part)));
        let end = after.footer.map_or(after.end, |footer| footer.last_offset.plus(1));
        if let Some(chain) = after.footer.map(|footer| footer.chain_end).or(after.chain) {
            self.ends.insert(end, chain);
        }
        pass.after.push(after);
    }

    /// The segments of the other copy that fill a gap, if the chain at the end proves them.
    fn placements(&self, range: &Range<Offset>) -> Option<Vec<Step>> {
        let state = self.files.state().filter(|state| state.end == range.end);
        let behind = (0..self.verdict.maps.len()).filter_map(|at| self.begins(at));
        let mut behind = behind.filter(|(base, _)| *base == range.end).map(|(_, chain)| chain);
        let goal = behind.next().or(state.map(|state| state.chain))?;
        let mut chain = self.ends.get(&range.start).copied();
        let mut at = range.start;
        let mut steps = Vec::new();

        while at < range.end {
            let other = self.other(at)?;
            let header = other.map.header.filter(|header| header.base == at)?;
            if chain.is_some_and(|chain| chain != header.chain_start) {
                return None;
            }

            let taken = usable(&other, range.end, state)?;
            if taken.end <= at {
                return None;
            }

            let place = Action::Place { from: other.path, len: taken.len, offsets: at..taken.end };
            let seal = taken.seal.map(|bytes| Action::Seal { at: taken.len, bytes });
            let path = self.files.dir.join(segment::file_name(at));
            let step = |action| Step { path: path.clone(), log: self.files.log, action };
            steps.extend([place].into_iter().chain(seal).map(step));
            at = taken.end;
            chain = Some(taken.chain);
        }
        (at == range.end && chain == Some(goal)).then_some(steps)
    }
}

/// The usable part of a segment in the other copy.
struct UsablePart {
    /// Length of the part, from the beginning of the file.
    len: u64,
    /// End offset of the part.
    end: Offset,
    chain: Chain,
    /// Index and footer to write after it. Needed if the checkpoint has no active segment, because
    /// the log then continues in another file.
    seal: Option<Vec<u8>>,
}

/// The usable part of a segment in the other copy: all of it if it is sealed and ends at or below
/// `until`, otherwise the part up to `until`, the end of the log in the checkpoint.
fn usable(other: &OtherCopy, until: Offset, state: Option<&LogState>) -> Option<UsablePart> {
    if let Some(footer) = other.map.footer
        && footer.last_offset < until
    {
        let len = other.map.len;
        let end = footer.last_offset.plus(1);
        let chain = footer.chain_end;
        return other.map.is_sound().then_some(UsablePart { len, end, chain, seal: None });
    }

    let state = state?;
    let header = other.map.header?;
    let context = Context { mark: DurableMark::WholeFile, detail: Detail::EachFrame, ..Context::default() };
    let every = map(other.file.as_ref(), &context).ok()?;
    let last = |part: &&Part| part.label.frames().is_some_and(|(records, _)| records.end == until);
    let len = every.parts.iter().find(last)?.bytes.end;
    let cut = PatchedFile::new(Arc::clone(&other.file), len);
    let summary = map(&cut, &context).ok()?.whole?;
    let seal = match active_position(state) {
        Some((base, position)) => {
            if base != header.base || position.get() != len {
                return None;
            }
            None
        }
        None => Some(summary.seal_bytes(LogTag::of(header.cluster, header.log))),
    };
    (summary.end == until).then_some(UsablePart { len, end: until, chain: summary.chain, seal })
}

/// Whether the segment is completely below the log start.
fn is_below_start(files: &LogFiles, context: &Context) -> bool {
    let start = files.state().map(|state| state.start);
    start.is_some_and(|start| context.end.is_some_and(|end| end <= start))
        && context.mark == DurableMark::WholeFile
}

/// Labels a file without any context.
fn map_alone(file: &dyn File) -> io::Result<SegmentMap> {
    map(file, &Context::default())
}

/// Whether neither the header nor any frame is valid.
fn is_worthless(map: &SegmentMap) -> bool {
    map.header.is_none() && !map.parts.iter().any(|part| matches!(part.label, Label::Frames { .. }))
}
