//! Restores the names of segments that a person or a file system has renamed.
//!
//! The header of a segment states its right name. But a file with a wrong name may also be an old copy, which
//! must not become part of the log. So:
//!
//! 1. A file whose valid header states a segment of this log is a candidate, whatever its name. Its right
//!    name must be free, and no other file may claim that name. If two files claim it, one file may be an old
//!    copy, so both are left. A file completely below the log start is no candidate, since the next start of
//!    the node would delete it.
//! 2. The rename is tried in memory and the log is verified again. If the log then has more missing records,
//!    or more contradictions between its segments and its checkpoint, the file may be an old copy, and is not
//!    renamed.
//! 3. The other repairs are planned as if the renames were done. The execution begins with the renames.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use tidelog_wire::ids::Offset;

use super::{Action, Step};
use crate::classifier::Detail;
use crate::classifier::label::DamageCause;
use crate::offline::target::{LogFiles, SegmentPath, header_at};
use crate::offline::verify::{LogVerdict, verify_log};
use crate::segment;
use crate::storage::{EntryKind, OpenMode, Storage};

/// Limit of files that are tried one by one if not all of them can be renamed. Each try verifies
/// the whole log.
const SINGLE_MAX: usize = 64;

/// A log with renamed files, in memory.
pub(super) struct RenamedLog {
    /// The segments at their current paths, with the base offsets from their headers.
    pub(super) files: LogFiles,
    pub(super) verdict: LogVerdict,
    pub(super) steps: Vec<Step>,
    /// New paths, by current path.
    pub(super) names: BTreeMap<PathBuf, PathBuf>,
}

/// Result for the files with wrong names.
pub(super) struct Names {
    /// `None`: no file is renamed.
    pub(super) back: Option<RenamedLog>,
    /// Files that claim the same free place, with its offset.
    pub(super) contested: BTreeMap<PathBuf, Offset>,
}

/// A file with a wrong name.
struct MisnamedFile {
    path: PathBuf,
    len: u64,
    base: Offset,
}

/// Selects the files that get their own names back.
pub(super) fn put_back(storage: &dyn Storage, files: &LogFiles, verdict: &LogVerdict) -> Names {
    let misnamed = misnamed(storage, files, verdict);
    let is_claimed_twice =
        |one: &&MisnamedFile| misnamed.iter().filter(|other| other.base == one.base).count() > 1;
    let (contested, sole): (Vec<&MisnamedFile>, Vec<&MisnamedFile>) =
        misnamed.iter().partition(is_claimed_twice);
    let back = placed(storage, files, verdict, sole);
    let now = back.as_ref().map_or(files, |back| &back.files);
    let is_taken = |base| now.segments.iter().any(|known| known.base == base && !known.is_misplaced);
    let contested = contested.into_iter().filter(|one| !is_taken(one.base));
    let contested = contested.map(|one| (one.path.clone(), one.base)).collect();
    Names { back, contested }
}

/// Renames all of them, or otherwise as many as possible.
fn placed(
    storage: &dyn Storage,
    files: &LogFiles,
    verdict: &LogVerdict,
    sole: Vec<&MisnamedFile>,
) -> Option<RenamedLog> {
    if let Some(back) = moved(storage, files, verdict, &sole) {
        return Some(back);
    }

    let mut good = Vec::new();
    let mut best = None;
    for one in sole.into_iter().take(SINGLE_MAX) {
        good.push(one);
        match moved(storage, files, verdict, &good) {
            Some(back) => best = Some(back),
            None => drop(good.pop()),
        }
    }
    best
}

fn misnamed(storage: &dyn Storage, files: &LogFiles, verdict: &LogVerdict) -> Vec<MisnamedFile> {
    let header = |path: &Path| header_at(storage, path);
    let named = verdict.maps.iter().filter_map(|(segment, _, map)| {
        let base = map.header.filter(|header| header.base != segment.base)?.base;
        Some(MisnamedFile { path: segment.path.clone(), len: segment.len, base })
    });
    let foreign = files.foreign.iter().filter(|entry| files.only.is_none() && entry.kind == EntryKind::File);
    let foreign = foreign.filter_map(|entry| {
        let path = files.dir.join(&entry.name);
        let base = header(&path)?.base;
        let len = storage.open(&path, OpenMode::Read).and_then(|file| file.len()).ok()?;
        Some(MisnamedFile { path, len, base })
    });

    let ours = |one: &MisnamedFile| {
        header(&one.path)
            .is_some_and(|header| files.log == Some(header.log) && files.cluster == Some(header.cluster))
    };
    let mut found: Vec<MisnamedFile> = named.chain(foreign).filter(ours).collect();

    if let Some((start, end)) = files.state().map(|state| (state.start, state.end)) {
        let in_place = files.segments.iter().filter(|known| !known.is_misplaced).map(|known| known.base);
        let bases: Vec<Offset> = in_place.chain(found.iter().map(|one| one.base)).collect();
        let ends_below = |base| start == end || bases.iter().any(|next| *next > base && *next <= start);
        found.retain(|one| one.base >= start || !ends_below(one.base));
    }
    found
}

/// The log with these files under their own names. `None` if a name is taken, or if the log has
/// more contradictions than before.
fn moved(
    storage: &dyn Storage,
    files: &LogFiles,
    verdict: &LogVerdict,
    misnamed: &[&MisnamedFile],
) -> Option<RenamedLog> {
    let mut back = files.clone();
    let mut names = BTreeMap::new();
    let mut steps = Vec::new();
    let mut waiting: Vec<&MisnamedFile> = misnamed.to_vec();

    // A renamed file may free the name of another one.
    while let Some(at) = waiting.iter().position(|one| is_free(&back, one.base)) {
        let one = waiting.remove(at);
        let to = files.dir.join(segment::file_name(one.base));
        if let Some(named) = back.segments.iter().find(|known| known.path == one.path).map(|known| known.base)
        {
            back.only = back.only.map(|only| if only == named { one.base } else { only });
        }

        back.segments.retain(|known| known.path != one.path);
        back.foreign.retain(|entry| files.dir.join(&entry.name) != one.path);
        back.segments.push(SegmentPath {
            base: one.base,
            path: one.path.clone(),
            len: one.len,
            is_misplaced: false,
        });
        back.segments.sort_by_key(|segment| segment.base);
        steps.push(Step {
            path: one.path.clone(),
            log: files.log,
            action: Action::Rename { to: to.clone() },
        });
        names.insert(one.path.clone(), to);
    }

    if steps.is_empty() || !waiting.is_empty() {
        return None;
    }

    let found = verify_log(storage, &back, Detail::Runs, &mut |_| {});
    let before = Doubts::of(verdict);
    let after = Doubts::of(&found);
    let is_better = after.contradictions <= before.contradictions && after.missing <= before.missing;
    is_better.then_some(RenamedLog { files: back, verdict: found, steps, names })
}

/// Whether no segment has this base offset.
fn is_free(files: &LogFiles, base: Offset) -> bool {
    let name = segment::file_name(base);
    files.segments.iter().all(|known| known.base != base)
        && files.foreign.iter().all(|entry| entry.name != name.as_str())
}

/// Contradictions between the files of a log.
struct Doubts {
    contradictions: usize,
    /// Number of records in missing segments.
    missing: u64,
}

impl Doubts {
    fn of(verdict: &LogVerdict) -> Self {
        let contradicts = |why: &DamageCause| {
            matches!(
                why,
                DamageCause::ChainBreak { .. } | DamageCause::Overlap { .. } | DamageCause::Checkpoint { .. }
            )
        };
        let missing = verdict.damage.iter().filter(|finding| finding.why == DamageCause::Missing);
        let missing = missing.filter_map(|finding| finding.offsets.as_ref());
        Self {
            contradictions: verdict.damage.iter().filter(|finding| contradicts(&finding.why)).count(),
            missing: missing.map(|lost| lost.end.get().saturating_sub(lost.start.get())).sum(),
        }
    }
}
