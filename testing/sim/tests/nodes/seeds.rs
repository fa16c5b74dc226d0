//! Runs the simulator: a seed determines its run, and some seeds have no violation.

use tidelog_engine::defects::Defect;
use tidelog_sim::coverage::CoverageEvent;
use tidelog_sim::defects::{Catcher, catcher};
use tidelog_sim::run::{SeedReport, play, play_all};
use tidelog_sim::settings::{Focus, Settings};
use tidelog_testkit::sized;

#[test]
fn the_same_seed_gives_the_same_trace() {
    for &seed in sized(&[6][..], &[3, 6, 10]) {
        let first = play(seed, None, true);
        let second = play(seed, None, true);
        assert_eq!(first.trace_hash, second.trace_hash, "seed {seed}");
        assert_eq!(first.lines, second.lines, "seed {seed}");
        assert_eq!(first.counts, second.counts, "seed {seed}");
    }
}

#[test]
fn runs_are_not_empty_and_their_summary_counts_what_has_happened() {
    // The gate's step `simulation` begins behind the small size.
    let seeds = sized(4, 16);
    let summary = play_all(&(1..=seeds), None, None, 2);
    assert_eq!((summary.played, summary.violations.first_key_value()), (seeds, None));
    assert_eq!(summary.encrypted, seeds / 2);

    let acknowledged = summary.coverage.of(CoverageEvent::Acknowledged);
    let crashes = summary.crashes;
    assert!(
        acknowledged > sized(125, 500) && crashes > sized(5, 20),
        "{acknowledged} acknowledged, {crashes} crashes"
    );
    assert!(!summary.pairs.never().contains(&("cursors", "network.message_lost")));
}

/// Simulates the seeds with a focus until all events have occurred, and returns the last one. A change of the timing
/// gives each seed another run, so no test relies on one seed for an event.
fn play_until(focus: Focus, events: &[CoverageEvent]) -> SeedReport {
    let mut unseen = events.to_vec();
    let mut seeds = (1..).filter(|seed| Settings::of(*seed).focus == Some(focus));
    let mut played = Vec::new();
    loop {
        assert!(played.len() < 8, "none of the seeds {played:?} had {unseen:?}");
        let report = play(seeds.next().unwrap_or_default(), None, false);
        assert_eq!(report.violation, None, "seed {}", report.seed);
        unseen.retain(|seen| report.counts.coverage.of(*seen) == 0);
        if unseen.is_empty() {
            return report;
        }
        played.push(report.seed);
    }
}

#[test]
fn queues_of_a_run_with_faults_finish_each_record() {
    let events = [
        CoverageEvent::RecordAccepted,
        CoverageEvent::Redelivered,
        CoverageEvent::RecordReleased,
        CoverageEvent::RecordGivenUp,
    ];
    let last = play_until(Focus::Queues, &events);
    assert_eq!(play(last.seed, None, false).trace_hash, last.trace_hash, "seed {}", last.seed);
}

#[test]
fn transactions_of_a_run_with_faults_are_atomic() {
    play_until(
        Focus::Transactions,
        &[
            CoverageEvent::TransactionCommitted,
            CoverageEvent::TransactionAborted,
            CoverageEvent::AbortedHidden,
        ],
    );
}

#[test]
fn groups_of_a_run_with_damaged_entries_heal() {
    play_until(
        Focus::DamagedEntries,
        &[CoverageEvent::UncoveredEntriesDamaged, CoverageEvent::EntriesRepaired],
    );
}

#[test]
fn runs_on_slow_machines_go_on_without_a_zone() {
    play_until(
        Focus::SlowMachines,
        &[CoverageEvent::SlowDisksSurvived, CoverageEvent::SlowProcessorsSurvived],
    );
}

#[test]
#[expect(clippy::disallowed_methods, reason = "reads the sources of tests")]
fn each_defect_that_no_search_covers_is_in_its_test() {
    for defect in Defect::ALL {
        let Catcher::Test(file) = catcher(*defect) else { continue };
        let source = std::fs::read_to_string(format!("{}/../../{file}", env!("CARGO_MANIFEST_DIR")));
        assert!(source.expect(file).contains(&format!("Defect::{defect:?}")), "{file} lacks {defect:?}");
    }
}

#[test]
fn backups_of_a_run_with_faults_can_be_restored() {
    let last = play_until(
        Focus::Backups,
        &[
            CoverageEvent::BackupRestored,
            CoverageEvent::TransactionRestored,
            CoverageEvent::ScheduledBackupTaken,
        ],
    );
    assert_eq!(play(last.seed, None, false).trace_hash, last.trace_hash, "seed {}", last.seed);
}
