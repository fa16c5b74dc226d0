//! Simulates seeds.

use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};

use parking_lot::Mutex;
use tidelog_engine::defects::{self, Defect};
use tidelog_sim::assertions;
use tidelog_sim::run::panic_message;

use crate::journal::Events;
use crate::story::{Settings, Story};
use crate::world::World;

/// The result of one seed. It is the same in each simulation.
#[derive(Debug, PartialEq, Eq)]
pub struct SeedReport {
    /// The seed.
    pub seed: u64,
    /// What has happened.
    pub events: Events,
    /// The violated property, then a colon and the evidence.
    pub violation: Option<String>,
}

/// Simulates one seed.
#[must_use]
pub fn play(seed: u64, defect: Option<Defect>) -> SeedReport {
    let settings = Settings::of(seed);
    let world = World::new(seed, settings.old, settings.new);
    world.journal.say(&format_args!("{settings:?}"));
    defects::play(defect);
    assertions::watch();
    let run = || world.play(async |world| Story::new(seed, settings, world).run().await);
    let violation = catch_unwind(AssertUnwindSafe(run)).err().map(|panic| panic_message(panic.as_ref()));
    let survived = assertions::first_panic().filter(|_| defect.is_none());
    let violation = violation.or(survived.map(|panic| format!("no panic: {panic}")));
    defects::play(None);
    world.journal.say(&"end");
    SeedReport { seed, events: world.journal.events(), violation }
}

/// Simulates `seeds` in their order, and passes each result to `take`. With a defect, no seed begins after a violation.
pub fn play_all(
    seeds: RangeInclusive<u64>,
    defect: Option<Defect>,
    threads: usize,
    take: impl FnMut(SeedReport) + Send,
) {
    let left = Mutex::new(Some(seeds));
    let take = Mutex::new(take);
    let next = || left.lock().as_mut()?.next();
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                while let Some(seed) = next() {
                    let report = play(seed, defect);
                    if defect.is_some() && report.violation.is_some() {
                        *left.lock() = None;
                    }
                    take.lock()(report);
                }
            });
        }
    });
}
