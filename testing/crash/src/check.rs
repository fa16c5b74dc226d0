//! Checks the recovery from one crash state against the guarantees of the workload.
//!
//! 1. The state opens, and all acknowledged data is there ([`Scenario::open`]).
//! 2. The power fails directly after this start. All records that the start returned are there
//!    again, with the same bytes. A file that the start had deleted may come back; the next start
//!    deletes it again.
//! 3. A second start leaves the same bytes in all files that [`Scenario::is_steady`] names. The
//!    workload then continues and gets more data acknowledged.
//! 4. The power fails. All acknowledged data is there.
//!
//! A panic in any step is a violation too.

use std::panic::{AssertUnwindSafe, catch_unwind};

use tidelog_engine::storage::sim_disk::{Crash, SimDisk};

use crate::recorder::{Recorder, SkippedSyncs};
use crate::scenario::{Breach, Result, Scenario, formatted, holds};
use crate::trace::Trace;

fn at<T>(stage: &str, done: Result<T>) -> Result<T> {
    done.map_err(|Breach(what)| Breach(format!("{stage}: {what}")))
}

fn without_panic<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let words = panic
            .downcast_ref::<String>()
            .cloned()
            .or_else(|| panic.downcast_ref::<&str>().map(|words| (*words).to_owned()));
        Err(Breach(format!("panicked: {}", words.unwrap_or_else(|| "without a message".to_owned()))))
    })
}

/// Hash of all bytes that no further start may change.
fn steady<S: Scenario>(scenario: &S, disk: &SimDisk) -> u64 {
    disk.fingerprint_of(&|path| scenario.is_steady(path))
}

/// Hash of the data that recovery produced. Excludes quarantined files and reports: they differ for
/// every torn file, but do not affect served data.
fn recovery(disk: &SimDisk) -> u64 {
    const SERVED: [&str; 3] = ["/data/logs", "/data/raft", "/data/checkpoints"];
    disk.fingerprint_of(&|path| SERVED.iter().any(|served| path.starts_with(served)))
}

/// `disk` after a power failure that loses all unsynced data.
fn cut(disk: &SimDisk) -> SimDisk {
    let cut = disk.fork();
    cut.crash(Crash::LoseUnsynced);
    cut
}

/// Runs all checks of the module header. Returns a hash of the recovered data.
///
/// # Errors
/// [`Breach`], with the step that failed.
pub(crate) fn check_all<S: Scenario>(scenario: &S, disk: &SimDisk, guarantee: &S::Guarantee) -> Result<u64> {
    without_panic(|| {
        let disk = disk.fork();
        let (held, shown) = at("opening", scenario.open(&disk.storage(), guarantee))?;
        let recovered = recovery(&disk);
        let steadied = steady(scenario, &disk);
        let cut_at_once = cut(&disk);
        drop(held);

        let (mut held, again) = at("opening again", scenario.open(&disk.storage(), &shown))?;
        holds(steady(scenario, &disk) == steadied, || "opening again changed bytes".to_owned())?;
        let more = at("going on", scenario.continue_work(&mut held, &again, &|_| ()))?;
        let cut_later = cut(&disk);
        drop(held);
        drop(at(
            "after a power failure directly after the start",
            scenario.open(&cut_at_once.storage(), &shown),
        )?);
        drop(at("after a power failure after more work", scenario.open(&cut_later.storage(), &more))?);
        Ok(recovered)
    })
}

/// The short check, for very many states: the state opens, and all acknowledged data is there.
pub(crate) fn check_open<S: Scenario>(scenario: &S, disk: &SimDisk, guarantee: &S::Guarantee) -> Result<u64> {
    without_panic(|| {
        let disk = disk.fork();
        let (held, _) = at("opening", scenario.open(&disk.storage(), guarantee))?;
        let recovered = recovery(&disk);
        drop(held);
        Ok(recovered)
    })
}

/// Records a start on `crashed`, and some work after it.
pub(crate) fn record_recovery<S: Scenario>(
    scenario: &S,
    crashed: &SimDisk,
    guarantee: &S::Guarantee,
    skipped_syncs: SkippedSyncs,
) -> Result<Trace<S::Guarantee>> {
    without_panic(|| {
        let disk = crashed.fork();
        let recorder = Recorder::new(&disk, guarantee.clone(), skipped_syncs);
        let (mut held, shown) = at("opening", scenario.open(&recorder.storage(), guarantee))?;
        recorder.guarantee(shown.clone());

        let tell = |guarantee| recorder.guarantee(guarantee);
        let more = at("going on", scenario.continue_work(&mut held, &shown, &tell))?;
        recorder.guarantee(more);
        let trace = recorder.taken();
        drop(held);
        Ok(trace)
    })
}

/// Records the whole workload including its clean shutdown.
///
/// # Errors
/// [`Breach`] if the workload fails although the disk works.
pub(crate) fn record<S: Scenario>(scenario: &S, skipped_syncs: SkippedSyncs) -> Result<Trace<S::Guarantee>> {
    without_panic(|| {
        let recorder = Recorder::new(&formatted()?, S::Guarantee::default(), skipped_syncs);
        let tell = |guarantee| recorder.guarantee(guarantee);
        at("working", scenario.work(&recorder.storage(), &tell))?;
        Ok(recorder.taken())
    })
}
