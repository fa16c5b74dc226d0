//! Runs the simulator: a seed determines its run, the first seeds have no violation, and fixed bugs
//! stay fixed.

use tidelog_sim::coverage::Seen;
use tidelog_sim::run::{play, play_all};

/// Seeds that once found a bug, oldest first. See docs/found-bugs.md.
const REGRESSIONS: [u64; 9] = [1377, 732, 1088, 28, 5827, 1994, 2124, 3322, 834];

#[test]
fn the_same_seed_gives_the_same_trace() {
    for seed in [3, 6, 10] {
        let (first, second) = (play(seed, None, true), play(seed, None, true));
        assert_eq!(first.trace_hash, second.trace_hash, "seed {seed}");
        assert_eq!(first.lines, second.lines, "seed {seed}");
        assert_eq!(first.counts, second.counts, "seed {seed}");
    }
}

/// The gate simulates more seeds.
#[test]
fn the_first_seeds_have_no_violation() {
    let summary = play_all(&(1..=20), None, None, 2);
    assert_eq!(summary.violations.into_iter().collect::<Vec<_>>(), []);
    assert_eq!(summary.played, 20);
    let acknowledged = summary.coverage.of(Seen::Acknowledged);
    assert!(acknowledged > 500, "{acknowledged}");
    assert!(summary.crashes > 20, "{}", summary.crashes);
}

#[test]
fn seeds_that_once_found_a_bug_have_no_violation() {
    for seed in REGRESSIONS {
        assert_eq!(play(seed, None, false).violation, None, "seed {seed}");
    }
}
