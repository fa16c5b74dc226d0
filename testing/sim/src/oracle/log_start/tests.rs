//! Each reason allows a removal up to its limit, and not one record more.

use tidelog_state::channels::settings::COMPACT;
use tidelog_wire::ids::Partition;

use super::*;

const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

/// The channel `logs.web` with the offsets 0 to 9. Each has 1,000 bytes, and offset N is from second N.
fn channel(own: &[(Setting, i64)]) -> LogStart {
    let mut checker = LogStart::default();
    checker.created(LOG.generation, "logs.web", &own.iter().copied().collect(), TimestampMs(0));
    for offset in 0..10_u64 {
        let now = TimestampMs(offset.cast_signed() * 1_000);
        checker.appended(LOG, Offset(offset)..Offset(offset + 1), offset, 1_000, now, now);
    }
    checker
}

fn highest_start(checker: &mut LogStart, now: i64) -> u64 {
    (0..=11).take_while(|start| checker.starts(LOG, Offset(*start), TimestampMs(now)).is_ok()).last().unwrap()
}

fn set_default(checker: &mut LogStart, prefix: &str, value: (Setting, i64), now: i64) {
    checker.configured(Subject::Prefix(prefix.to_owned()), &[value].into(), &[], TimestampMs(now));
}

#[test]
fn without_a_limit_only_a_trim_removes_records() {
    let mut checker = channel(&[]);
    checker.finished(LOG, Offset(8));
    assert_eq!(highest_start(&mut checker, 99_000), 0);
    checker.asked(LOG, Offset(4));
    checker.asked(LOG, Offset(2));
    assert_eq!(highest_start(&mut checker, 99_000), 4);
}

#[test]
fn each_limit_keeps_the_newest_records_and_needs_the_policy_delete() {
    for (limit, start) in [
        ((Setting::RetentionRecords, 3), 7),
        ((Setting::RetentionBytes, 2_000), 8),
        ((Setting::RetentionMs, 4_500), 5),
        ((Setting::RetentionFinished, 1), 2),
    ] {
        for (own, start) in [(vec![limit], start), (vec![limit, (Setting::CleanupPolicy, COMPACT)], 0)] {
            let mut checker = channel(&own);
            checker.finished(LOG, Offset(2));
            assert_eq!(highest_start(&mut checker, 9_000), start, "{own:?}");
        }
    }
}

#[test]
fn the_own_value_counts_first_and_then_the_longest_prefix() {
    let mut checker = channel(&[(Setting::RetentionRecords, -1)]);
    for (prefix, records) in [("logs.", 6), ("", 1), ("logs.web2", 2)] {
        set_default(&mut checker, prefix, (Setting::RetentionRecords, records), 9_000);
    }
    assert_eq!(highest_start(&mut checker, 9_000), 0);
    let own = Subject::Channel(LOG.generation);
    checker.configured(own, &Settings::new(), &[Setting::RetentionRecords], TimestampMs(9_000));
    assert_eq!(highest_start(&mut checker, 9_000), 4);
}

#[test]
fn a_removed_limit_allows_only_what_had_expired_by_then() {
    let mut checker = channel(&[]);
    set_default(&mut checker, "", (Setting::RetentionMs, 7_500), 9_000);
    set_default(&mut checker, "", (Setting::RetentionMs, -1), 10_000);
    assert_eq!(highest_start(&mut checker, 99_000), 3);
}

#[test]
fn an_append_time_far_in_the_past_makes_no_record_old() {
    let mut checker = channel(&[(Setting::RetentionMs, 10_000)]);
    checker.appended(LOG, Offset(10)..Offset(11), 10, 1, TimestampMs(9_000), TimestampMs(60_000));
    assert_eq!(highest_start(&mut checker, 61_000), 10);
    checker.clock(NodeId(0), -51_000);
    checker.clock(NodeId(0), 0);
    assert_eq!(highest_start(&mut checker, 61_000), 11, "the cluster had to believe this clock");
}

/// Regression: the checkers accepted the time of the one clock that was furthest ahead.
#[test]
fn a_minority_of_the_clocks_excuses_no_early_delivery_or_removal() {
    let mut checker = channel(&[(Setting::RetentionMs, 9_500)]);
    checker.minority = 1;
    for (node, ahead_ms) in [(0, 0), (1, 60_000), (2, 2_000)] {
        checker.clock(NodeId(node), ahead_ms);
    }
    assert_eq!(checker.latest_time(TimestampMs(9_000)), TimestampMs(11_000));
    assert_eq!(highest_start(&mut checker, 9_000), 2);
}

#[test]
fn compaction_needs_its_policy_and_waits_for_its_lag() {
    let mut checker = channel(&[(Setting::MinCompactionLagMs, 4_500)]);
    let now = TimestampMs(9_000);
    assert!(checker.compacts(LOG, Offset(1), now).is_err());
    set_default(&mut checker, "logs.", (Setting::CleanupPolicy, COMPACT), 9_000);
    assert!(checker.compacts(LOG, Offset(5), now).is_ok());
    assert!(checker.compacts(LOG, Offset(6), now).is_err());
}

#[test]
fn a_channel_is_deleted_only_on_request_or_without_use() {
    let limited = || channel(&[(Setting::DeleteUnusedMs, 300_000)]);
    assert!(limited().deleted(LOG.generation, TimestampMs(308_999)).is_err());
    assert!(limited().deleted(LOG.generation, TimestampMs(309_000)).is_ok());
    assert!(channel(&[]).deleted(LOG.generation, TimestampMs(309_000)).is_err());
    let mut asked = channel(&[]);
    asked.asked_to_delete(LOG.generation);
    assert!(asked.deleted(LOG.generation, TimestampMs(9_000)).is_ok());
}

/// Regression: any change of a setting excused the deletion of all channels that were unused then. The cluster records
/// each use as a setting, so most deletions were neither checked nor counted.
#[test]
fn only_a_change_of_its_limit_excuses_the_late_deletion_of_an_unused_channel() {
    for (prefix, is_excused) in [("other.", false), ("logs.", true)] {
        let mut checker = channel(&[]);
        set_default(&mut checker, "", (Setting::DeleteUnusedMs, 300_000), 9_000);
        set_default(&mut checker, prefix, (Setting::DeleteUnusedMs, -1), 310_000);
        checker.used(LOG.generation, TimestampMs(320_000));
        assert_eq!(checker.deleted(LOG.generation, TimestampMs(340_000)).is_ok(), is_excused, "{prefix}");
    }
}
