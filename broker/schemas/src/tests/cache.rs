//! How often the registry is asked, and what its failures cause.

use std::time::Duration;

use serde_json::{Value, json};

use super::Reader;
use crate::limits::{
    CACHE_BYTES_MAX, FAILED_LOOKUPS_MAX, FAILURE_AGE_MAX, LOOKUP_TIME_MAX, REFERENCES_MAX, SCHEMA_AGE_MAX,
    SCHEMA_BYTES_MAX, WAITED_MAX,
};
use crate::{Answer, Lookups};

const INT: &str = r#""int""#;

#[test]
fn a_registry_that_is_down_costs_one_timeout_and_known_schemas_stay_in_use() {
    let reader = Reader::of("AVRO", INT);
    assert_eq!(reader.show(&[0]), "0");
    reader.registry().latency = Duration::MAX;
    reader.registry().now += SCHEMA_AGE_MAX;
    for id in 2..100 {
        assert!(reader.show_in(&mut Lookups::default(), id, &[0]).starts_with("E1702"));
        assert_eq!(reader.show(&[0]), "0");
    }
    assert_eq!(reader.registry().requests, 2);

    // The registry returns with other data.
    reader.serve("/schemas/ids/1", &json!({"schema": r#""boolean""#}));
    reader.registry().latency = Duration::ZERO;
    reader.registry().now += FAILURE_AGE_MAX;
    assert_eq!(reader.show(&[0]), "false");

    reader.registry().answers.clear();
    reader.registry().now += SCHEMA_AGE_MAX;
    reader.refuses(&[0], "E1701", "no schema 1");
}

#[test]
fn random_ids_cost_few_requests_and_harm_no_other_reader() {
    let reader = Reader::of("AVRO", INT);
    let page = &mut Lookups::default();
    for id in (100..1000).flat_map(|id| [id, id]) {
        let code = if id < 100 + FAILED_LOOKUPS_MAX { "E1701" } else { "E1707" };
        assert!(reader.show_in(page, id, &[]).starts_with(code));
    }

    assert_eq!(reader.registry().requests, FAILED_LOOKUPS_MAX);
    assert_eq!(reader.show(&[2]), "1");
    assert_eq!(reader.show_in(page, 1, &[2]), "1");

    reader.serve("/schemas/ids/100", &json!({"schema": INT}));
    reader.registry().now += FAILURE_AGE_MAX;
    reader.registry().latency = WAITED_MAX;
    let slow = &mut Lookups::default();
    assert_eq!(reader.show_in(slow, 100, &[2]), "1");
    assert!(reader.show_in(slow, 101, &[2]).starts_with("E1707"));
}

#[test]
fn a_refusal_is_no_unknown_id_and_concerns_one_schema() {
    let reader = Reader::of("AVRO", INT);
    for (id, status) in [(2, 401), (3, 500), (4, 200)] {
        reader
            .registry()
            .answers
            .insert(format!("/schemas/ids/{id}"), Answer { status, body: "private".into() });
        let shown = reader.show_in(&mut Lookups::default(), id, &[0]);
        assert!(shown.starts_with("E1702") && !shown.contains("private"), "{shown}");
    }
    assert_eq!(reader.show(&[0]), "0");
}

#[test]
fn schemas_and_their_cache_have_a_limited_size() {
    let largest = INT.to_owned() + &" ".repeat(SCHEMA_BYTES_MAX - INT.len());
    Reader::of("AVRO", &format!("{largest} ")).refuses(&[0], "E1703", "bytes");
    let reader = Reader::of("AVRO", INT);
    let count = CACHE_BYTES_MAX / SCHEMA_BYTES_MAX + 1;
    for id in (1..=count).chain([2, 1]) {
        reader.serve(&format!("/schemas/ids/{id}"), &json!({"schema": largest}));
        assert_eq!(reader.show_in(&mut Lookups::default(), id, &[0]), "0");
    }
    assert_eq!(reader.registry().requests, count + 1);
}

/// Schema 1 is file 0. `imports` returns the numbers and versions of the files that a file refers to.
fn referring(imports: impl Fn(usize) -> Vec<(usize, u8)>) -> Reader {
    let reader = Reader::of("AVRO", INT);
    let reference = |(file, version)| json!({"name": format!("T{file}"), "subject": format!("a/{file}"), "version": version});
    let body = |file| json!({"schema": INT, "references": imports(file).into_iter().map(reference).collect::<Value>()});
    reader.serve("/schemas/ids/1", &body(0));
    for file in 1..=REFERENCES_MAX + 1 {
        reader.serve(&format!("/subjects/a%2F{file}/versions/1"), &body(file));
    }
    reader
}

#[test]
fn references_are_fetched_once_and_are_limited_in_number_and_time() {
    let chain = |length| referring(|file| if file < length { vec![(file + 1, 1); 2] } else { vec![] });
    let longest = chain(REFERENCES_MAX);
    assert_eq!(longest.show(&[0]), "0");
    assert_eq!(longest.registry().requests, 1 + REFERENCES_MAX);
    chain(REFERENCES_MAX + 1).refuses(&[0], "E1703", "references");
    referring(|file| vec![(file % 2 + 1, 1)]).refuses(&[0], "E1703", "refers to itself");
    referring(|_| vec![(1, 2)]).refuses(&[0], "E1703", "lacks its reference");
    referring(|file| if file == 0 { vec![(1, 2), (1, 1)] } else { vec![] }).refuses(
        &[0],
        "E1703",
        "two versions",
    );

    let slow = chain(10);
    slow.registry().latency = LOOKUP_TIME_MAX / 4;
    slow.refuses(&[0], "E1702", "timed out");
    assert_eq!(slow.registry().now, LOOKUP_TIME_MAX);
}
