//! The rounds: open, verify, work, stop, measure.

#![expect(
    clippy::disallowed_methods,
    reason = "makes and removes the scratch directory, and harms files in it"
)]

use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use serde::Serialize;
use tidelog_engine::directory::{NewIdentity, Options, quarantine};
use tidelog_engine::embedded::Engine;
use tidelog_engine::storage::Storage;
use tidelog_engine::storage::os::OsStorage;
use tidelog_wire::ids::LogId;

use crate::Arguments;
use crate::child;
use crate::clock::Stopwatch;
use crate::model::{Follower, Rng, Violation};
use crate::samples::{SAMPLES_MIN, Sample, Trend, trends};
use crate::work::{self, Acknowledgements, OpenLog, World};

/// Zeros between the last byte of the frames and the bytes of a simulated torn write.
const LEFT_ZERO: usize = 16;

/// Result of a run.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Outcome {
    seconds: u64,
    rounds: u64,
    clean_closes: u64,
    drops: u64,
    kills: u64,
    torn_tails: u64,
    records_appended: u64,
    records_verified: u64,
    trims: u64,
    generations_ended: u64,
    scans: u64,
    violations: Vec<Violation>,
    /// A short run was requested, which succeeds even if growth was not judged.
    short: bool,
    growth_judged: bool,
    samples: Vec<Sample>,
    trends: Vec<Trend>,
}

/// Runs for `length`.
pub(crate) fn run(arguments: &Arguments, length: Duration) -> Result<Outcome, Violation> {
    let data = arguments.dir.join(format!("data-{}", std::process::id()));
    fs::create_dir_all(&data).map_err(|error| format!("{}: cannot be made: {error}", data.display()))?;
    let storage: Arc<dyn Storage> = Arc::new(OsStorage);
    let world = World::new(Stopwatch::now());
    for (slot, generation) in world.slots.iter().zip(1..) {
        *slot.answered() = Acknowledgements { generation, ..Acknowledgements::default() };
    }

    let mut rng = Rng::new(arguments.seed);
    let mut samples = Vec::new();
    let mut outcome = Outcome::default();
    while world.begun.elapsed() < length
        && world.violations.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
    {
        let left = length.saturating_sub(world.begun.elapsed());
        let round = Duration::from_secs(arguments.round_seconds.max(1)).min(left);
        let is_clean = one_round(&world, &storage, &data, round, &mut rng, &mut outcome)?;
        outcome.rounds += 1;

        let slot = world.slots.get(usize::try_from(rng.below(12)).unwrap_or(0)).filter(|_| !is_clean);
        if let Some(slot) = slot {
            let id = work::id(slot.answered().generation);
            outcome.torn_tails += u64::from(tear(&data, id, &mut rng));
        }

        let sample = Sample::take(&data);
        samples.push(sample);
        if !arguments.json {
            println!("{}", progress(&world, sample, outcome.rounds));
        }
    }

    let last = open(&world, &storage, &data)?;
    close(&world, true);
    drop(last);

    let violations = std::mem::take(&mut *world.violations.lock().unwrap_or_else(PoisonError::into_inner));
    let count = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
    let outcome = Outcome {
        seconds: world.begun.elapsed().as_secs(),
        records_appended: count(&world.counts.appended),
        records_verified: count(&world.counts.verified),
        trims: count(&world.counts.trims),
        generations_ended: count(&world.counts.generations),
        scans: count(&world.counts.scans),
        short: arguments.short,
        growth_judged: samples.len() >= SAMPLES_MIN,
        trends: trends(&samples),
        violations,
        samples,
        ..outcome
    };

    if outcome.is_good() {
        fs::remove_dir_all(&data)
            .map_err(|error| format!("{}: cannot be removed: {error}", data.display()))?;
    } else {
        eprintln!("the directory is kept: {}", data.display());
    }
    Ok(outcome)
}

/// Runs one round and ends it: by a clean close, by dropping the engine, or by killing the working
/// process. Returns whether it was a clean close.
fn one_round(
    world: &World,
    storage: &Arc<dyn Storage>,
    data: &Path,
    length: Duration,
    rng: &mut Rng,
    outcome: &mut Outcome,
) -> Result<bool, Violation> {
    let seed = rng.below(u64::MAX);
    let ending = outcome.rounds % 3;
    if ending == 1 {
        let most = u64::try_from(length.as_millis()).unwrap_or(u64::MAX);
        let length = Duration::from_millis(rng.below(most));
        if let Err(what) = child::work_and_kill(world, data, length, seed) {
            world.violated(what);
        }
        outcome.kills += 1;
        return Ok(false);
    }

    let engine = open(world, storage, data)?;
    work::round(world, &engine, length, seed);
    let is_clean = ending == 0;
    close(world, is_clean);
    drop(engine);
    outcome.clean_closes += u64::from(is_clean);
    outcome.drops += u64::from(!is_clean);
    Ok(is_clean)
}

/// Opens the engine and its logs, and reads every log from its start. All acknowledged records must
/// be there.
pub(crate) fn open(world: &World, storage: &Arc<dyn Storage>, data: &Path) -> Result<Arc<Engine>, Violation> {
    let limits = quarantine::Limits { bytes_max: 8 << 20, ..quarantine::Limits::default() };
    let options = Options { quarantine: limits, open_files_max: 64, ..Options::new(world.begun.time()) };
    let engine = Engine::open_or_format(Arc::clone(storage), data, NewIdentity::random(), options)
        .map_err(|error| error.to_string())?;
    for slot in &world.slots {
        let answered = slot.answered().clone();
        let id = work::id(answered.generation);
        let (log, recovery) =
            engine.open_log(id, slot.config).map_err(|error| format!("{id}: open: {error}"))?;
        if !recovery.damage.is_empty() {
            world.violated(format!("{id}: reported as damaged: {:?}", recovery.damage));
        }

        match verify(id, &log, answered) {
            Ok(answered) => *slot.answered() = answered,
            Err(what) => world.violated(what),
        }
        *slot.open.write().unwrap_or_else(PoisonError::into_inner) = Some(OpenLog { id, log });
    }
    Ok(engine)
}

/// Reads a complete log, compares it with the acknowledgements and returns the positions from which
/// to continue.
fn verify(
    id: LogId,
    log: &tidelog_engine::embedded::BatchLog,
    mut answered: Acknowledgements,
) -> Result<Acknowledgements, Violation> {
    let reader = log.reader();
    let start = reader.start();
    let end = reader.end();
    let mut follower = Follower::new(id.generation, start);
    while follower.next < end {
        if !work::step(id, &reader, &mut follower)? {
            return Err(format!("{id}: the log ended although nothing used it"));
        }
    }

    is_whole(id, start.get(), end.get(), &answered)?;
    for (writer, (at, durable)) in (0_u64..).zip(answered.appended.iter_mut().zip(answered.durable)) {
        match follower.numbers().get(&writer) {
            Some(found) if *found < durable => {
                return Err(format!(
                    "{id}: writer {writer} has {durable} acknowledged records, {found} were found"
                ));
            }
            // Only after a kill may the log have more records than reported, or fewer than were
            // appended without a sync.
            Some(found) if *found != *at && !answered.was_killed => {
                return Err(format!("{id}: writer {writer} appended {at} records, {found} were found"));
            }
            Some(found) => *at = *found,
            // All records of this writer are below the log start. The check of start, end and gaps
            // covers them.
            None => *at = (*at).max(durable),
        }
    }

    answered.trimmed_to = start.get();
    answered.appended_end = end.get();
    answered.was_killed = false;
    Ok(answered)
}

/// Checks that a log begins where it was trimmed to and ends at its last append. After a kill it
/// may begin lower, if the trim was not acknowledged. Its end may then also differ from the
/// reported one, but never be below the durable end.
fn is_whole(id: LogId, start: u64, end: u64, answered: &Acknowledgements) -> Result<(), Violation> {
    let Acknowledgements { durable_end, appended_end, trimmed_to, was_killed, .. } = *answered;
    if start > trimmed_to || (start < trimmed_to && !was_killed) {
        return Err(format!("{id}: trimmed to {trimmed_to}, begins at {start}"));
    }
    if end < durable_end {
        return Err(format!("{id}: durable up to {durable_end}, but it ends at {end}"));
    }
    if end != appended_end && !was_killed {
        return Err(format!("{id}: appended up to {appended_end}, but it ends at {end}"));
    }
    Ok(())
}

/// Closes the logs cleanly, or drops them.
fn close(world: &World, clean: bool) {
    for slot in &world.slots {
        let open = slot.open.write().unwrap_or_else(PoisonError::into_inner).take();
        let Some(open) = open else { continue };
        if clean && let Err(error) = open.log.idle() {
            world.violated(format!("{}: close: {error}", open.id));
        }
    }
}

/// Writes random bytes after the last frame of a log, as a torn write does.
fn tear(data: &Path, id: LogId, rng: &mut Rng) -> bool {
    let Ok(entries) = fs::read_dir(work::log_dir(data, id)) else { return false };
    let last = entries.flatten().map(|entry| entry.path()).max();
    let Some(bytes) = last.as_ref().and_then(|path| fs::read(path).ok()) else { return false };
    // A frame may end in zeros, but never in this many.
    let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1 + LEFT_ZERO);
    let end = u64::try_from(end).unwrap_or(0);
    let garbage: Vec<u8> =
        (0..1 + rng.below(300)).map(|at| u8::try_from(at % 251).unwrap_or(0) | 1).collect();
    last.and_then(|path| fs::OpenOptions::new().write(true).open(path).ok())
        .is_some_and(|file| file.write_all_at(&garbage, end).is_ok())
}

fn progress(world: &World, sample: Sample, rounds: u64) -> String {
    let count = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
    format!(
        "{:>5} s  round {rounds:>4}  {:>9} appended  {:>10} verified  {:>6} trims  {:>4} generations  fds {}  {} KiB resident  {} threads  {} KiB on disk",
        world.begun.elapsed().as_secs(),
        count(&world.counts.appended),
        count(&world.counts.verified),
        count(&world.counts.trims),
        count(&world.counts.generations),
        sample.descriptors,
        sample.resident_kib,
        sample.threads,
        sample.disk_kib,
    )
}

impl Outcome {
    /// Whether there is neither a violation nor growth. Growth must have been judged, unless a
    /// short run was requested.
    pub(crate) fn is_good(&self) -> bool {
        let judged = self.growth_judged || self.short;
        judged && self.violations.is_empty() && self.trends.iter().all(|trend| !trend.grows)
    }

    pub(crate) fn json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    pub(crate) fn table(&self) -> String {
        let mut out = String::new();
        let rows = [
            ("seconds", self.seconds),
            ("rounds", self.rounds),
            ("clean closes", self.clean_closes),
            ("drops without close", self.drops),
            ("kills while working", self.kills),
            ("torn tails left", self.torn_tails),
            ("records appended", self.records_appended),
            ("records verified", self.records_verified),
            ("trims", self.trims),
            ("generations ended", self.generations_ended),
            ("logs read completely", self.scans),
            ("violations", u64::try_from(self.violations.len()).unwrap_or(u64::MAX)),
        ];

        for (what, value) in rows {
            writeln!(out, "{what:<20} {value:>12}").unwrap_or_default();
        }

        writeln!(
            out,
            "\nmedians with nothing open; allowed: median of the first half + 10 % + a fixed amount"
        )
        .unwrap_or_default();
        writeln!(out, "{:<20} {:>12} {:>12} {:>12}", "", "first half", "second half", "allowed")
            .unwrap_or_default();

        for trend in &self.trends {
            let told = if trend.grows { "  GROWS" } else { "" };
            writeln!(
                out,
                "{:<20} {:>12} {:>12} {:>12}{told}",
                trend.what, trend.first_half, trend.second_half, trend.allowed
            )
            .unwrap_or_default();
        }

        if !self.growth_judged {
            let advice = if self.short { "" } else { "; run longer, or accept this with --short" };
            writeln!(out, "GROWTH NOT JUDGED: at least {SAMPLES_MIN} rounds are needed{advice}")
                .unwrap_or_default();
        }

        for what in &self.violations {
            writeln!(out, "VIOLATION: {what}").unwrap_or_default();
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a log that had lost all segments began and ended at 0 without records. The soak
    /// treated these records as trimmed.
    #[test]
    fn a_log_that_lost_everything_does_not_count_as_trimmed() {
        let mut answered = Acknowledgements { generation: 7, ..Acknowledgements::default() };
        answered.note_trim(3);
        answered.note(0, 5, 5, true);
        answered.note(1, 2, 7, false);
        for was_killed in [false, true] {
            let answered = Acknowledgements { was_killed, ..answered.clone() };
            assert!(is_whole(work::id(7), 3, 7, &answered).is_ok());
            assert!(is_whole(work::id(7), 0, 0, &answered).is_err());
            assert!(is_whole(work::id(7), 3, 4, &answered).is_err(), "durable up to 5");
            assert!(is_whole(work::id(7), 4, 7, &answered).is_err(), "never trimmed to 4");
            assert_eq!(is_whole(work::id(7), 3, 5, &answered).is_ok(), was_killed, "appended up to 7");
        }
    }

    /// Regression: nine rounds passed as "no growth" although growth was not judged.
    #[test]
    fn a_run_that_did_not_judge_growth_is_not_good() {
        let run = |short, growth_judged| Outcome { short, growth_judged, ..Outcome::default() };
        assert!(!run(false, false).is_good());
        assert!(run(false, false).table().contains("NOT JUDGED"));
        assert!(run(true, false).is_good());
        assert!(run(false, true).is_good());
    }
}
