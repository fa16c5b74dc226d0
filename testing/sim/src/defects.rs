//! Seeded defects: deliberate bugs that the checkers must find.
//!
//! A checker that never reports a violation may be unable to. So the simulation runs with each bug
//! of [`Defect`], seed after seed, until a checker reports it. If that takes more than [`seeds_max`]
//! seeds, the simulation does not cover this kind of bug. The bugs exist only in builds with the
//! feature `defects`.

use serde::Serialize;

use crate::run::play_all;

#[cfg(feature = "defects")]
pub use tidelog_consensus::defects::{Defect, Search};

/// This build has no seeded defects.
#[cfg(not(feature = "defects"))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {}

#[cfg(not(feature = "defects"))]
impl Defect {
    /// Empty in this build.
    pub const ALL: &[Self] = &[];
}

/// The defects to test: all of them, or only those that the gate tests because they are found soon.
#[cfg(feature = "defects")]
#[must_use]
pub fn chosen(all: bool) -> Vec<Defect> {
    let is_chosen = |defect: &Defect| all || defect.search() == Search::Quick;
    Defect::ALL.iter().copied().filter(is_chosen).collect()
}

/// Empty in this build.
#[cfg(not(feature = "defects"))]
#[must_use]
pub const fn chosen(_: bool) -> Vec<Defect> {
    Vec::new()
}

/// The defect must be found within this many seeds.
#[cfg(feature = "defects")]
#[must_use]
pub const fn seeds_max(defect: Defect) -> u64 {
    defect.search().seeds_max()
}

/// There is no defect in this build.
#[cfg(not(feature = "defects"))]
#[must_use]
pub const fn seeds_max(defect: Defect) -> u64 {
    match defect {}
}

/// Name of a defect on the command line.
#[must_use]
pub fn name(defect: Defect) -> String {
    format!("{defect:?}")
}

/// Activates a defect for this thread, or deactivates all.
#[cfg(feature = "defects")]
pub(crate) fn activate(defect: Option<Defect>) {
    tidelog_consensus::defects::play(defect);
}

/// Does nothing, because this build has no seeded defects.
#[cfg(not(feature = "defects"))]
pub(crate) const fn activate(_: Option<Defect>) {}

/// How a defect was found.
#[derive(Clone, Debug, Serialize)]
pub struct Detection {
    /// Name of the defect.
    pub defect: String,
    /// Number of seeds until a checker found it. `None` if no checker did.
    pub after: Option<u64>,
    /// The violated property.
    pub checker: Option<&'static str>,
    /// Description of the violation.
    pub seen: Option<String>,
}

/// Simulates seeds with `defect`, starting at 1, until a checker finds it.
#[must_use]
pub fn detect(defect: Defect, threads: usize) -> Detection {
    let summary = play_all(&(1..=seeds_max(defect)), None, Some(defect), threads);
    // Seeds start in order, so all seeds before the first violation were simulated completely.
    let first = summary.violations.into_iter().next();
    let (after, violation) = first.map_or((None, None), |(seed, violation)| (Some(seed), Some(violation)));
    Detection {
        defect: name(defect),
        after,
        checker: violation.as_ref().map(|violation| violation.property),
        seen: violation.map(|violation| violation.seen),
    }
}
