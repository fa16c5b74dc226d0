//! Runs the simulator: a seed determines its run, and some seeds have no violation.

use tidelog_sim::coverage::Seen;
use tidelog_sim::run::{SeedReport, play, play_all};
use tidelog_sim::settings::{Focus, Settings};

/// Seeds that once found a bug, oldest first. A change of the simulator gives each seed another run, so these do not
/// repeat their stories any more.
const REGRESSIONS: [u64; 16] = [
    // A learner restarted within a running node while its group was hibernated. Nothing woke the group, so
    // the learner knew no leader until the next record.
    1377,
    // A node that was stopped while it installed a snapshot reported that the replica had halted.
    732,
    // A replica that installed a snapshot forgot the damage that it had found since its last checkpoint.
    // The snapshot reused the damaged files.
    1088,
    // A checkpoint of another group deleted segments that a new replica was about to reuse. The
    // installation of its snapshot failed.
    28,
    // A new replica was opened from a checkpoint of its predecessor, and the next entry halted it. Later,
    // a node that could not read its catalogue joined like a new one and deleted a needed replica.
    5827,
    // Only the footer of a segment was damaged on the leader. It exported no snapshots, so a new replica
    // never got its data.
    1994,
    // A replica became the second voter of a group a moment after it had lost its disk, so the group had
    // no majority. The leader had relied on its last message.
    2124, 3322,
    // A follower fetched a damaged file of an old export again and again, and stayed behind for an hour.
    // A trim had removed the file from the log, so nobody repaired it.
    834,
    // A node with a full disk got the replica of a new group. Its votes file could not grow, and the node
    // ended as if the disk had failed.
    778,
    // The simulated network answered a request on a connection whose earlier request it had refused.
    809,
    // The checker did not know that an added partition inherits the cursors of an earlier generation.
    619, // The checker took an answer of an earlier term for the acknowledgement of a lost entry.
    1586,
    // A new node had met the empty directories of two members, and refused them when their volumes were back.
    698,
    // A replica kept its tombstones for a day, because its channel had lost the policy `compact`.
    20257, 20264,
];

#[test]
fn the_same_seed_gives_the_same_trace() {
    for seed in [3, 6, 10] {
        let (first, second) = (play(seed, None, true), play(seed, None, true));
        assert_eq!(first.trace_hash, second.trace_hash, "seed {seed}");
        assert_eq!(first.lines, second.lines, "seed {seed}");
        assert_eq!(first.counts, second.counts, "seed {seed}");
    }
}

/// Also shows that the runs are not empty, and that their summaries count what has happened.
#[test]
fn seeds_that_once_found_a_bug_have_no_violation() {
    let runs = REGRESSIONS.map(|seed| play_all(&(seed..=seed), None, None, 2));
    for run in &runs {
        assert_eq!((run.played, run.violations.first_key_value()), (1, None));
    }
    let acknowledged: u64 = runs.iter().map(|run| run.coverage.of(Seen::Acknowledged)).sum();
    let crashes: u64 = runs.iter().map(|run| run.crashes).sum();
    assert!(acknowledged > 500 && crashes > 20, "{acknowledged} acknowledged, {crashes} crashes");
    assert!(runs.iter().any(|run| !run.pairs.never().contains(&("cursors", "network.message_lost"))));
}

/// Simulates the seeds with a focus until all events have occurred, and returns the last one. A change of the timing
/// gives each seed another run, so no test relies on one seed for an event.
fn play_until(focus: Focus, events: &[Seen]) -> SeedReport {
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
    let events = [Seen::RecordAccepted, Seen::Redelivered, Seen::RecordReleased, Seen::RecordGivenUp];
    let last = play_until(Focus::Queues, &events);
    assert_eq!(play(last.seed, None, false).trace_hash, last.trace_hash, "seed {}", last.seed);
}

#[test]
fn transactions_of_a_run_with_faults_are_atomic() {
    play_until(
        Focus::Transactions,
        &[Seen::TransactionCommitted, Seen::TransactionAborted, Seen::AbortedHidden],
    );
}
