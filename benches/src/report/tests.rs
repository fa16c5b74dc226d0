use super::*;

fn series(name: &'static str, micros: impl IntoIterator<Item = u64>) -> Series {
    Series { name, samples: micros.into_iter().map(Duration::from_micros).collect() }
}

fn close(found: f64, expected: f64) -> bool {
    (found - expected).abs() <= expected / 500.0
}

#[test]
fn equal_percentiles_are_divided_by_those_of_the_baseline() {
    let measured =
        [series("sync", 1..=100), series("append", (2..=200).step_by(2)), series("apply", 1..=100)];
    let mut report = Report::new("bench");
    report.add(1024, 1100, &measured, &["apply"]).unwrap();
    let ratios = report.sections[0].rows.iter().map(|row| row.ratio_to_baseline);
    let ratios: Vec<_> = ratios.map(|ratio| ratio.map(|ratio| (ratio.p50, ratio.p99))).collect();
    assert_eq!(ratios, [None, Some((2.0, 2.0)), None]);
    assert!(report.to_string().contains("append"));
}

#[test]
fn appends_of_all_turns_and_writers_count_and_are_compared_with_one_writer() {
    let mut all = [Shared::none("log", 1), Shared::none("log", 64), Shared::none("64 logs", 64)];
    for (shared, appends) in all.iter_mut().zip([1000, 32_000, 16_000]) {
        shared.add(appends, Duration::from_millis(250), Some(500));
        shared.add(appends, Duration::from_millis(750), Some(500));
    }
    Shared::compare(&mut all);
    assert!(close(all[1].appends_per_second, 64_000.0) && all[1].appends_per_sync == Some(64.0), "{all:?}");
    assert_eq!([all[0].ratio_to_one, all[1].ratio_to_one], [Some(1.0), Some(32.0)]);
    assert_eq!(
        all[2].ratio_to_one,
        Some(16.0),
        "what has no single writer is compared with the first that has"
    );
}

#[test]
fn a_rate_is_set_against_that_of_the_plain_calls_of_the_same_rounds() {
    let rate = Rate::of(&[series("ours", [2000, 2000]), series("raw", [1000, 1000])], 1e6, 1e6).unwrap();
    assert!(close(rate.ratio, 0.5) && close(rate.ratio_p50, 0.5), "{rate:?}");
    assert!(!Target::at_least("rate", rate.ratio, 0.7).met && Target::at_most("rate", rate.ratio, 0.7).met);
}
