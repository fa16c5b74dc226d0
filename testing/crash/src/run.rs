//! Checks all points of a workload on several threads, and adds up the results.
//!
//! Points are independent of each other, and the results are sets. So the results do not depend on
//! which thread checks which point.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use parking_lot::Mutex;
use serde::{Serialize, Serializer};
use tidelog_engine::storage::sim_disk::SimDisk;
use xxhash_rust::xxh3::xxh3_64;

use crate::check;
use crate::recorder::SkippedSyncs;
use crate::replay::State;
use crate::scenario::{Breach, Result, Scenario};
use crate::states::{Choice, Effort, choices};
use crate::trace::Trace;

/// How thoroughly to check a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    /// Check one in this many points, evenly spread.
    pub(crate) points_one_in: usize,
    /// States to build at each point.
    pub(crate) first: Effort,
    /// For one in this many states, also record and crash the recovery. States in which only the
    /// process died are always included. 0 disables this.
    pub(crate) again_one_in: u64,
    /// States to build at each point of those recoveries.
    pub(crate) again: Effort,
    /// Number of points of each recovery, evenly spread.
    pub(crate) again_points: usize,
    pub(crate) threads: NonZeroUsize,
    /// Syncs that the recorder skips, to test that the checks find them.
    pub(crate) skipped_syncs: SkippedSyncs,
}

/// Results of some states.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    /// States after a first crash, with all checks.
    pub(crate) tried: u64,
    /// States after a crash of the recovery, with the short check.
    pub(crate) tried_again: u64,
    /// Points at which every possible state was checked.
    pub(crate) exhausted: u64,
    /// Hashes of the disk image after the first crash.
    pub(crate) images: BTreeSet<u64>,
    /// Hashes of the disk image after a crash of the recovery.
    pub(crate) images_again: BTreeSet<u64>,
    /// Hashes of the recovered logs, raft logs and checkpoints.
    pub(crate) recoveries: BTreeSet<u64>,
    /// Violations, ordered by point.
    pub(crate) violations: Vec<Violation>,
}

impl Tally {
    fn add(&mut self, other: Self) {
        self.tried = self.tried.saturating_add(other.tried);
        self.tried_again = self.tried_again.saturating_add(other.tried_again);
        self.exhausted = self.exhausted.saturating_add(other.exhausted);
        self.images.extend(other.images);
        self.images_again.extend(other.images_again);
        self.recoveries.extend(other.recoveries);
        self.violations.extend(other.violations);
    }
}

/// A violated guarantee, and the state that shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Violation {
    /// The state. [`State::replay`] rebuilds it.
    #[serde(serialize_with = "as_text")]
    pub(crate) state: State,
    /// Last operation before the crash, as text.
    pub(crate) operation: String,
    #[serde(serialize_with = "as_text")]
    pub(crate) broken: Breach,
}

fn as_text<S: Serializer>(value: &impl Display, out: S) -> Result<S::Ok, S::Error> {
    out.collect_str(value)
}

/// Result of a workload.
#[derive(Clone, Debug)]
pub(crate) struct Outcome {
    pub(crate) workload: &'static str,
    /// File operations that can affect a crash.
    pub(crate) operations: usize,
    pub(crate) tally: Tally,
}

/// Records `scenario` and checks its points. Calls `done` with the number of newly completed
/// points and the total.
///
/// # Errors
/// [`Breach`] if the workload fails without a crash.
pub(crate) fn run<S: Scenario>(
    scenario: &S,
    plan: &Plan,
    done: &(dyn Fn(usize, usize) + Sync),
) -> Result<Outcome> {
    let trace = check::record(scenario, plan.skipped_syncs)?;
    let all_points = trace.points();
    let operations = all_points.len().saturating_sub(1);
    let points: Vec<usize> = all_points.into_iter().step_by(plan.points_one_in.max(1)).collect();
    let next = AtomicUsize::new(0);
    let tallies = Mutex::new(BTreeMap::new());
    thread::scope(|scope| {
        for _ in 0..plan.threads.get() {
            scope.spawn(|| {
                while let Some(point) = points.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let tally = Unit { scenario, plan, trace: &trace, point: *point }.run();
                    tallies.lock().insert(*point, tally);
                    done(1, points.len());
                }
            });
        }
    });

    let mut tally = Tally::default();
    for (_, one) in tallies.into_inner() {
        tally.add(one);
    }
    Ok(Outcome { workload: scenario.name(), operations, tally })
}

/// One point of a workload.
struct Unit<'a, S: Scenario> {
    scenario: &'a S,
    plan: &'a Plan,
    trace: &'a Trace<S::Guarantee>,
    point: usize,
}

impl<S: Scenario> Unit<'_, S> {
    /// Checks the states of this point. Stops at the first violation, because further states would
    /// show the same one.
    fn run(&self) -> Tally {
        let mut tally = Tally::default();
        let (Ok(disk), Some(guarantee)) =
            (self.trace.disk_at(self.point), self.trace.guarantee_at(self.point))
        else {
            let broken = Breach("the recorded operations cannot be repeated".to_owned());
            self.violated(&mut tally, Choice::Lose, None, broken);
            return tally;
        };

        let choices = choices(&disk, self.plan.first, self.seed());
        tally.exhausted = u64::from(choices.exhaustive);
        // A crash of only the process loses nothing at first. Unsynced data may still be lost in a
        // later power failure.
        let failed_syncs = self.trace.syncs_after(self.point).then_some(Choice::FailedSyncs);

        for choice in std::iter::once(Choice::Process).chain(failed_syncs).chain(choices.all) {
            let crashed = choice.crash(&disk);
            let image = crashed.fingerprint();
            let process_only = choice == Choice::Process;
            let keeps_cache = process_only || choice == Choice::FailedSyncs;
            if !keeps_cache && !tally.images.insert(image) {
                continue;
            }

            tally.tried = tally.tried.saturating_add(1);
            match check::check_all(self.scenario, &crashed, guarantee) {
                Ok(recovered) => {
                    tally.recoveries.insert(recovered);
                }
                Err(broken) => {
                    let choice = self.fewer_losses(&disk, choice, guarantee);
                    self.violated(&mut tally, choice, None, broken);
                    return tally;
                }
            }

            let again = self.plan.again_one_in;
            if again > 0
                && (process_only || image.is_multiple_of(again))
                && !self.crash_recovery(&mut tally, &choice, &crashed, guarantee)
            {
                return tally;
            }
        }
        tally
    }

    /// Crashes the recovery from `crashed` at its points. Returns `false` after a violation.
    fn crash_recovery(
        &self,
        tally: &mut Tally,
        choice: &Choice,
        crashed: &SimDisk,
        guarantee: &S::Guarantee,
    ) -> bool {
        let recovery =
            match check::record_recovery(self.scenario, crashed, guarantee, self.plan.skipped_syncs) {
                Ok(recovery) => recovery,
                Err(broken) => {
                    self.violated(tally, choice.clone(), None, broken);
                    return false;
                }
            };

        let points = recovery.points();
        let step = points.len().div_ceil(self.plan.again_points.max(1)).max(1);
        // Start with the last point, so that the end, with the most guarantees, is always included.
        for point in points.into_iter().rev().step_by(step) {
            let (Ok(disk), Some(guaranteed)) = (recovery.disk_at(point), recovery.guarantee_at(point)) else {
                let broken = Breach("the recorded operations of a recovery cannot be repeated".to_owned());
                self.violated(tally, choice.clone(), Some((point, Choice::Lose)), broken);
                return false;
            };
            // Skip equal images only at the same point, because other points have other guarantees.
            let mut here = BTreeSet::new();
            for second in choices(&disk, self.plan.again, self.seed()).all {
                let twice = second.crash(&disk);
                let image = twice.fingerprint();
                if !here.insert(image) {
                    continue;
                }

                tally.images_again.insert(image);
                tally.tried_again = tally.tried_again.saturating_add(1);
                match check::check_open(self.scenario, &twice, guaranteed) {
                    Ok(recovered) => {
                        tally.recoveries.insert(recovered);
                    }
                    Err(broken) => {
                        self.violated(tally, choice.clone(), Some((point, second)), broken);
                        return false;
                    }
                }
            }
        }
        true
    }

    /// Seed for the sample of this point. Differs between points, and is the same in every run.
    fn seed(&self) -> u64 {
        xxh3_64(format!("{} {}", self.scenario.name(), self.point).as_bytes())
    }

    /// Reduces a violation to as few lost changes as possible, if the choices are known.
    fn fewer_losses(&self, disk: &SimDisk, choice: Choice, guarantee: &S::Guarantee) -> Choice {
        let Choice::Explicit(mut path) = choice else { return choice };
        for at in 0..path.len() {
            let mut fewer = path.clone();
            match fewer.get_mut(at) {
                Some(chosen) if *chosen > 0 => *chosen = 0,
                Some(_) | None => continue,
            }

            let crashed = Choice::Explicit(fewer.clone()).crash(disk);
            if check::check_all(self.scenario, &crashed, guarantee).is_err() {
                path = fewer;
            }
        }

        while path.last() == Some(&0) {
            path.pop();
        }
        Choice::Explicit(path)
    }

    fn violated(&self, tally: &mut Tally, choice: Choice, again: Option<(usize, Choice)>, broken: Breach) {
        let state = State { workload: self.scenario.name().to_owned(), point: self.point, choice, again };
        tally.violations.push(Violation { state, operation: self.trace.describe(self.point), broken });
    }
}
