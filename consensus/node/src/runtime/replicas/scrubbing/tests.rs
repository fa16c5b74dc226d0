//! When a log is scrubbed, and how long a repair waits for it.

use tidelog_wire::ids::{Generation, Partition};

use super::*;

const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

fn range(from: u64, to: u64) -> (LogId, Range<Offset>) {
    (LOG, Offset(from)..Offset(to))
}

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn is_due(scrubs: &Scrubs) -> bool {
    matches!(scrubs.logs.get(&LOG), Some(Scrub::Due { .. }))
}

/// Regression: a scrub had seen all damage. Then each check started another one, because no
/// node could repair the damage.
#[test]
fn a_log_is_scrubbed_again_only_for_new_damage_and_not_within_an_hour() {
    let mut scrubs = Scrubs::default();
    let known = [range(0, 9)];
    let new = [range(0, 9), range(20, 30)];
    scrubs.note(seconds(0), known.iter());
    assert!(is_due(&scrubs));

    scrubs.logs.insert(LOG, Scrub::Done { at: seconds(10), found: vec![Offset(0)..Offset(9)] });
    scrubs.note(seconds(3_000), new.iter());
    assert!(!is_due(&scrubs), "an hour has not passed");
    assert!(!scrubs.holds_back(seconds(3_000), &new), "it is repaired without a scrub");
    scrubs.note(seconds(5_000), known.iter());
    assert!(!is_due(&scrubs), "there is no new damage");
    scrubs.note(seconds(5_000), new.iter());
    assert!(is_due(&scrubs));
}

/// A scrub of 1 TB takes hours. Meanwhile, repairs restore what was found so far, and the replica
/// does not restart every minute.
#[test]
fn repairs_during_a_long_scrub_have_growing_pauses() {
    let mut scrubs = Scrubs::default();
    let damage = [range(0, 9)];
    scrubs.note(seconds(0), damage.iter());

    let mut repairs = Vec::new();
    for now in (0..1_000).map(seconds) {
        if !scrubs.holds_back(now, &damage) {
            scrubs.repairing(now, &damage);
            repairs.push(now.as_secs());
        }
    }

    assert_eq!(repairs, [60, 120, 240, 480, 960]);
    scrubs.logs.insert(LOG, Scrub::Done { at: seconds(1_000), found: Vec::new() });
    assert!(!scrubs.holds_back(seconds(1_000), &damage), "the scrub has ended");
}
