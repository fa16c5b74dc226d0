//! Seeded defects: deliberate bugs that the checkers must find.
//!
//! A checker that never reports a violation may be unable to. So the simulation runs with each bug
//! of [`Defect`], seed after seed, until a checker reports it. If that takes more than
//! [`Search::seeds_max`] seeds, the simulation does not cover this kind of bug.

use serde::Serialize;
use tidelog_engine::defects::{Defect, Search};

use crate::run::play_all;

/// The defects to test: all of them, or only those that the gate tests because they are found soon.
#[must_use]
pub fn chosen(all: bool) -> Vec<Defect> {
    let is_chosen = |defect: &Defect| match defect.search() {
        Search::Quick => true,
        Search::Long => all,
        Search::Never => false,
    };
    Defect::ALL.iter().copied().filter(is_chosen).collect()
}

/// Name of a defect on the command line.
#[must_use]
pub fn name(defect: Defect) -> String {
    format!("{defect:?}")
}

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
    let summary = play_all(&(1..=defect.search().seeds_max()), None, Some(defect), threads);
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
