//! Stops the machine at every possible point, and tries many of the states that a crash can leave
//! there.
//!
//! A workload runs on a simulated disk that stops after its n-th change, for every n. Each result
//! is crashed in several ways and recovered, and the workload continues to its end. Every
//! checkpoint that was reported as written must exist, and nothing below it may be damaged. The log
//! must end with the same bytes as in a run without a crash.

use std::collections::BTreeSet;

use tidelog_engine::directory::{NewIdentity, OpenError};
use tidelog_engine::embedded;
use tidelog_engine::replica::Engine;
use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_testkit::sized;
use tidelog_wire::ids::{BootEpoch, ClusterId, Incarnation, NodeId, Offset};

use crate::world::{CONFIG, GROUP, LOG, checkpoint, data, entry, formatted, log_files, options, read_all};

/// Entries of the workload. They fill three segments, of which two are sealed.
const LAST: u64 = 30;
const CHECKPOINT_EVERY: u64 = 7;

/// The durable state reported to the workload.
#[derive(Clone, Copy, Debug, Default)]
struct DurableState {
    boot_epoch: BootEpoch,
    checkpoint: u64,
}

/// Opens and recovers the log, applies the missing entries up to `last`, and writes checkpoints
/// regularly. Returns `None` once the machine has stopped. Any failure on a running machine fails
/// the test.
fn live(disk: &SimDisk, promised: &mut DurableState, last: u64) -> Option<()> {
    let going = |failed: &dyn std::fmt::Display| assert!(disk.is_stopped(), "{failed}");
    let engine = Engine::open(disk.storage(), data(), options()).inspect_err(|e| going(e)).ok()?;
    let boot_epoch = engine.identity().boot_epoch;
    assert!(boot_epoch > promised.boot_epoch, "boot epoch {boot_epoch} after {promised:?}");
    promised.boot_epoch = boot_epoch;

    let loaded = engine.load_checkpoint(GROUP).inspect_err(|e| going(e)).ok()?.map(|loaded| loaded.newest);
    let applied = loaded.as_ref().map_or(0, |newest| newest.applied.index.get());
    assert!(applied >= promised.checkpoint, "checkpoint {applied} after {promised:?}");

    let state = loaded.map(|newest| newest.logs[0].state.clone());
    let opened = engine.open_log(LOG, CONFIG, state.as_ref()).inspect_err(|e| going(e)).ok()?;
    let (mut writer, recovery) = opened;
    assert!(disk.is_stopped() || recovery.damage.is_empty(), "{recovery:?}");
    for index in applied + 1..=last {
        let (batch, stamp) = entry(index);
        writer.append(&batch, stamp).inspect_err(|e| going(e)).ok()?;
        if index.is_multiple_of(CHECKPOINT_EVERY) {
            let checkpoint = checkpoint(index, &writer);
            writer.sync_target().run().inspect_err(|e| going(e)).ok()?;
            engine.write_checkpoint(&checkpoint).inspect_err(|e| going(e)).ok()?;
            promised.checkpoint = index;
        }
    }

    let batches = read_all(&writer.reader(), Offset(0)).inspect_err(|e| going(e)).ok()?;
    assert_eq!(batches.len(), usize::try_from(last).unwrap());
    (!disk.is_stopped()).then_some(())
}

/// A disk on which the workload was stopped after `changes`, and the durable state reported to it.
fn stopped_after(clean: &SimDisk, changes: u64) -> Option<(SimDisk, DurableState)> {
    let disk = clean.fork();
    disk.stop_at(clean.changes() + changes);
    let mut promised = DurableState::default();
    live(&disk, &mut promised, LAST).is_none().then_some((disk, promised))
}

fn crashes(point: u64) -> [Crash; 8] {
    let cut = |seed| Crash::PowerCut { seed: point * 1_000 + seed };
    [Crash::ProcessOnly, Crash::LoseUnsynced, cut(1), cut(2), cut(3), cut(4), cut(5), cut(6)]
}

/// Regression: under consensus, frames stored how far this node had synced. So replicas that took checkpoints
/// at different times had different bytes.
#[test]
fn a_crash_at_any_point_leaves_what_was_promised_and_ends_in_the_same_bytes() {
    let clean = formatted(1);
    let undisturbed = clean.fork();
    live(&undisturbed, &mut DurableState::default(), LAST).unwrap();

    let expected = log_files(&undisturbed);
    let mut images = BTreeSet::new();
    let mut points = 0;
    while let Some((stopped, promised)) = stopped_after(&clean, points) {
        for crash in crashes(points) {
            let disk = stopped.fork();
            disk.crash(crash);
            images.insert(disk.fingerprint());
            let mut promised = promised;
            assert!(live(&disk, &mut promised, LAST).is_some(), "point {points}, {crash:?}");
            assert!(log_files(&disk) == expected, "point {points}, {crash:?}: different bytes");
        }
        points += 1;
    }

    assert!(points > 60, "{points} points");
    assert!(images.len() > 150, "{} distinct images", images.len());
}

/// The process dies and the cache survives. Recovery acknowledges more data on top of it. Then the
/// power is cut.
#[test]
fn what_is_promised_on_top_of_a_kept_cache_survives_the_power_cut_that_follows() {
    let clean = formatted(1);
    let mut points = 0;
    while let Some((stopped, promised)) = stopped_after(&clean, points) {
        for seed in 0..sized(1, 3) {
            let disk = stopped.fork();
            let mut promised = promised;
            disk.crash(Crash::ProcessOnly);
            // Continues to the next checkpoint, then loses power.
            let until = (promised.checkpoint + CHECKPOINT_EVERY).min(LAST);
            assert!(live(&disk, &mut promised, until).is_some(), "point {points}, seed {seed}");
            disk.crash(Crash::PowerCut { seed });
            assert!(live(&disk, &mut promised, LAST).is_some(), "point {points}, seed {seed}");
        }
        points += 1;
    }
}

/// The machine crashes during recovery, at any point of it.
#[test]
fn recovery_that_is_cut_short_anywhere_is_recovered_from() {
    let clean = formatted(1);
    let (torn, promised) = stopped_after(&clean, 55).unwrap();
    torn.crash(Crash::PowerCut { seed: 4 });

    let mut points = 0;
    loop {
        let disk = torn.fork();
        disk.stop_at(torn.changes() + points);
        let mut seen = promised;
        if live(&disk, &mut seen, LAST).is_some() {
            break;
        }

        for crash in crashes(points) {
            let disk = disk.fork();
            disk.crash(crash);
            let mut seen = seen;
            assert!(live(&disk, &mut seen, LAST).is_some(), "point {points}, {crash:?}");
        }
        points += 1;
    }
    assert!(points > 20, "{points} points");
}

/// An interrupted formatting is all or nothing: the directory opens, or can be formatted again.
///
/// Regression: after a crash during the formatting, the directory could neither be opened nor formatted
/// again.
#[test]
fn formatting_that_is_cut_short_anywhere_can_be_repeated() {
    let new = NewIdentity { cluster: ClusterId(1), node: NodeId(0), incarnation: Incarnation(2) };
    let mut points = 0;
    loop {
        let stopped = SimDisk::new(1);
        stopped.stop_at(points);
        let done = Engine::format(&stopped.storage(), data(), new).is_ok();
        for crash in crashes(points) {
            let disk = stopped.fork();
            disk.crash(crash);
            let opened = Engine::open(disk.storage(), data(), options());
            if let Err(error) = opened {
                assert!(!done, "point {points}, {crash:?}: formatted, then {error}");
                let again = Engine::format(&disk.storage(), data(), new);
                assert!(again.is_ok(), "point {points}, {crash:?}: {error}, then {again:?}");
                Engine::open(disk.storage(), data(), options()).unwrap();
            }
        }

        if done {
            break;
        }
        points += 1;
    }
    assert!(points > 5, "{points} points");
}

/// Regression: a program formatted its directory unless `identity` was in it. That directory is
/// created before its files. After a kill in between, the program could never start again. It
/// should not have to check the content.
#[test]
fn opening_or_formatting_that_is_cut_short_anywhere_can_be_repeated() {
    let new = |incarnation| NewIdentity {
        cluster: ClusterId(1),
        node: NodeId(0),
        incarnation: Incarnation(incarnation),
    };
    let start = |disk: &SimDisk, incarnation| {
        let engine = embedded::Engine::open_or_format(disk.storage(), data(), new(incarnation), options())?;
        Ok::<_, OpenError>(engine.identity().incarnation)
    };
    let mut points = 0;

    loop {
        let stopped = SimDisk::new(1);
        stopped.stop_at(points);
        let done = start(&stopped, 2).is_ok();
        for crash in crashes(points) {
            let disk = stopped.fork();
            disk.crash(crash);
            let first = start(&disk, 3).unwrap();
            assert!(!done || first == Incarnation(2), "point {points}, {crash:?}: formatted twice");
            assert_eq!(start(&disk, 4).unwrap(), first);
        }

        if done {
            break;
        }
        points += 1;
    }
    assert!(points > 10, "{points} points");
}

/// A directory that lost only its identity is not treated as a new one.
#[test]
fn a_directory_with_logs_and_no_identity_is_not_formatted() {
    let disk = formatted(1);
    live(&disk, &mut DurableState::default(), 1).unwrap();
    for copy in ["a", "b"] {
        disk.storage().remove(&data().join("identity").join(copy)).unwrap();
    }

    let before = disk.fingerprint();
    let new = NewIdentity { cluster: ClusterId(1), node: NodeId(0), incarnation: Incarnation(3) };
    let refused = embedded::Engine::open_or_format(disk.storage(), data(), new, options());
    assert!(matches!(refused, Err(OpenError::NotEmpty { .. })), "{refused:?}");
    assert_eq!(disk.fingerprint(), before);
}
