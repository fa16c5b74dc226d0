//! The messages and tokens of searches.

use tidelog_wire::codes::{Code, ErrorText};
use tidelog_wire::ids::{Generation, Incarnation, Offset, Partition, TimestampMs};

use super::{LOG, frames};
use crate::protocol::*;

fn position() -> SearchPosition {
    let rest = |start, next| Some(Remainder { start: Offset(start), end: Some(Offset(90)), next });
    let partitions = vec![
        rest(7, NextTime::Near(TimestampMs(-1))),
        None,
        rest(3, NextTime::Failed),
        rest(90, NextTime::Unknown),
    ];
    SearchPosition { partitions, examined: 40, unread: 2, lacks_leader: true }
}

fn search() -> Search {
    let filter = RecordFilter {
        since: Some(TimestampMs(1)),
        until: Some(TimestampMs(2)),
        key: Some(b"k".to_vec()),
        headers: vec![RecordFilter::header("h=v")],
        text: Some(b"t".to_vec()),
        uncommitted: true,
        raw: false,
    };
    let start = SearchStart::Offset(Offset(3));
    Search { filter, start, backward: true, position: Some(position()), ..Search::of(Generation(5)) }
}

pub(super) fn requests() -> Vec<Request> {
    let scan = Scan {
        log: LOG,
        offsets: Offset(3)..Offset(9),
        filter: search().filter,
        backward: true,
        skips_damage: false,
        is_first: true,
        count: 10,
        bytes_max: 20,
        record_bytes_max: 30,
    };
    let bounds =
        SearchRequest::Bounds { generation: Generation(5), partition: Some(Partition(1)), confirms: true };
    [SearchRequest::Step(Box::new(search())), bounds, SearchRequest::Scan(Box::new(scan))]
        .map(Request::Search)
        .into()
}

fn excerpt(bytes: &[u8]) -> Excerpt {
    Excerpt { bytes: bytes.to_vec(), length: 900 }
}

pub(super) fn answers() -> Vec<Result<Answer, ErrorReply>> {
    let partition = Partition(1);
    let start = Offset(3);
    let end = Offset(9);
    let found = FoundRecord {
        partition,
        record: BrowsedRecord {
            offset: Offset(7),
            time: TimestampMs(5),
            key: Some(excerpt(b"key")),
            value: Some(excerpt(b"value")),
            headers: vec![(excerpt(b"name"), Some(excerpt(b"text")))],
            header_count: 2,
        },
        key: Some(DecodedPart::Failed(ErrorText::plain("m"))),
        value: Some(DecodedPart::Json { schema: "s".to_owned(), json: "1".to_owned() }),
    };

    let gap =
        SearchGap { partition, start, end, count: 2, reason: "r".to_owned(), code: Some(Code::new(2179)) };
    let page = SearchPage {
        records: vec![found.clone()],
        gaps: vec![gap.clone()],
        unavailable: Some(UnavailablePartitions {
            partitions: vec![partition],
            reason: ErrorText::plain("u"),
        }),
        position: position(),
        left: 6,
        held: 4,
        ends: vec![Some(end)],
        has_schemas: true,
    };

    let items = vec![ScanItem::Record(Box::new(found)), ScanItem::Gap(gap)];
    let answers = [
        SearchAnswer::Page(Box::new(page)),
        SearchAnswer::Bounds(vec![LogBounds { partition, start, stable: Offset(5), end }]),
        SearchAnswer::Scanned(ScanResult { items, rest: start..end, time: Some(TimestampMs(1)) }),
    ];
    answers.map(|answer| Ok(Answer::Search(answer))).into()
}

#[test]
fn version_2_bytes_of_searches_never_change() {
    let found = frames(&requests(), &answers());
    assert_eq!(&found[..], include_bytes!("../../../testdata/format-2/protocol-search.bin").as_slice());
}

#[test]
fn a_token_continues_only_its_own_search() {
    let token = search().token(None, &position());
    let mut resumed = Search { generation: Generation(6), position: None, ..search() };
    assert!((0..token.len()).all(|length| resumed.resume(None, token.get(..length).unwrap()).is_err()));
    resumed.resume(None, &token).unwrap();
    assert_eq!(resumed, search());
    resumed.filter.key = None;
    assert_eq!(resumed.resume(None, &token), Err(SearchTokenError));

    let mut forward = Search::of(Generation(5));
    let idle = SearchPosition::at(vec![Some(Offset(u64::MAX)); 50_000]);
    let token = forward.token(None, &idle);
    forward.resume(None, &token).unwrap();
    assert!(token.len() < 30 && forward.position == Some(idle), "{token}");
}

/// Regression: a token was valid in each cluster with a channel of the same generation, and skipped records there.
#[test]
fn a_token_is_valid_only_in_its_own_cluster() {
    let token = search().token(Some(Incarnation(1)), &position());
    assert_eq!(search().resume(Some(Incarnation(1)), &token), Ok(()));
    assert_eq!(search().resume(Some(Incarnation(2)), &token), Err(SearchTokenError));
}
