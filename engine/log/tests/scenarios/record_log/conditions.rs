//! Conditional appends.

use super::*;

#[test]
fn a_conflict_names_the_end_and_appends_nothing() {
    let log = open(&formatted(1));
    assert_eq!(log.append_if(0, ["opened", "paid"]).unwrap(), 0);

    for expected in [0, 1, 3] {
        for group in [["late"].as_slice(), &[]] {
            let refused = log.append_if(expected, group);
            assert!(matches!(refused, Err(Error::Conflict { end: 2, .. })), "{expected}: {refused:?}");
        }
    }

    let sent = NewRecord { key: Some(b"order"), value: b"sent", ..NewRecord::default() };
    assert_eq!(log.append_records_if(2, &[sent]).unwrap(), 2);
    assert_eq!(log.end(), 3);
}

#[test]
fn competing_threads_raise_a_counter_without_losing_a_step() {
    let log = open(&formatted(1));
    let raise = || loop {
        let end = log.end();
        match log.append_if(end, [end.to_string()]) {
            Ok(offset) => return assert!(log.end() > offset, "a success is durable"),
            Err(Error::Conflict { end, .. }) => assert!(log.end() >= end, "the winner can be read"),
            Err(error) => panic!("{error}"),
        }
    };

    std::thread::scope(|threads| {
        for _ in 0..4 {
            threads.spawn(|| (0..50).for_each(|_| raise()));
        }
    });

    let values: Vec<_> = log.read(0).map(|record| record.unwrap().value).collect();
    assert_eq!(values, (0..200).map(|number: u64| number.to_string()).collect::<Vec<_>>());
}
