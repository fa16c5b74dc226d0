//! Where a page begins and ends, and what it hides.

use std::sync::Arc;

use bytes::Bytes;
use tidelog_broker::test_node::{TestNode, acl, batch_of, begin_transaction, change_access};
use tidelog_messages::access::Principal;
use tidelog_messages::protocol::{AccessRequest, NewChannel, Request};
use tidelog_wire::batch::Codec;
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

use super::*;

async fn node_with_log() -> (TestNode, Arc<Broker>, LogId) {
    let (node, broker) = TestNode::start_with_broker().await;
    let new = NewChannel { name: "orders".to_owned(), partitions: 1, replicas: None, segment_bytes: None };
    broker.channels().create_channel(new).await.unwrap();
    let log = log_of(&find_channel(&broker, "orders", None).await.unwrap(), Partition(0)).unwrap();
    (node, broker, log)
}

fn query(from: RecordPageStart, count: u32, search: Option<&str>) -> RecordQuery {
    let search = search.map(|text| text.as_bytes().to_vec());
    RecordQuery {
        generation: None,
        partition: Partition(0),
        from,
        count,
        search,
        isolation: Isolation::Uncommitted,
    }
}

async fn page(
    broker: &Broker,
    log: LogId,
    from: RecordPageStart,
    count: u32,
    search: Option<&str>,
) -> RecordPage {
    read_page(broker, log, query(from, count, search)).await.unwrap()
}

fn offsets(page: &RecordPage) -> Vec<u64> {
    page.records.iter().map(|record| record.offset.get()).collect()
}

/// A compressed batch of equal records, which have `bytes` in their key, their value, and each of three headers.
fn large(records: usize, bytes: usize) -> Bytes {
    let limits = BuilderLimits { batch_bytes_max: 16 << 20, ..BuilderLimits::default() };
    let mut builder = BatchBuilder::new(Codec::Lz4, limits);
    let text = vec![b'x'; bytes];
    for _ in 0..records {
        let headers = [(&b"name"[..], Some(&text[..])); 3];
        assert_eq!(
            builder.push(TimestampMs(0), Some(&text), Some(&text), &headers).unwrap(),
            PushOutcome::Taken
        );
    }
    builder.build(None).unwrap().into_bytes()
}

#[tokio::test]
async fn pages_begin_and_end_inside_of_batches_and_skip_no_record() {
    let (_node, broker, log) = node_with_log().await;
    assert_eq!(page(&broker, log, RecordPageStart::Newest, 5, None).await, RecordPage::default());
    for values in [["a0", "b1", "a2"], ["b3", "a4", "b5"]] {
        broker.call(Request::Produce { log }, batch_of(&values)).await.unwrap();
    }

    let from = |offset| RecordPageStart::Offset(Offset(offset));
    let first = page(&broker, log, from(1), 3, None).await;
    assert_eq!((offsets(&first), first.next, first.high_watermark), (vec![1, 2, 3], Offset(4), Offset(6)));
    assert_eq!(first.records[0].value.as_ref().unwrap().bytes, b"b1");
    assert_eq!(offsets(&page(&broker, log, RecordPageStart::Newest, 2, None).await), [4, 5]);
    assert_eq!(offsets(&page(&broker, log, RecordPageStart::Time(TimestampMs(0)), 1, None).await), [0]);
    assert_eq!(page(&broker, log, RecordPageStart::Time(TimestampMs(1)), 1, None).await.from, Offset(6));

    let found = page(&broker, log, from(0), 10, Some("a")).await;
    assert_eq!((offsets(&found), found.next), (vec![0, 2, 4], Offset(6)));

    broker.channels().trim(log, Offset(4)).await.unwrap();
    assert_eq!(offsets(&page(&broker, log, from(0), 10, None).await), [4, 5], "the nearest end");
    assert_eq!(page(&broker, log, from(99), 10, None).await.next, Offset(6));
    let refused = read_page(&broker, log, query(from(0), 0, None)).await.unwrap_err();
    assert!(refused.message.contains("a page has 1 to 500 records"), "{}", refused.message);
}

#[tokio::test]
async fn large_records_are_shortened_and_a_search_ends_early() {
    let (_node, broker, log) = node_with_log().await;
    // 10 MB each, in batches of some kilobytes.
    let batch = large(20, 100_000);
    for _ in 0..3 {
        broker.call(Request::Produce { log }, batch.clone()).await.unwrap();
    }

    let start = RecordPageStart::Offset(Offset(0));
    let found = page(&broker, log, start, 20, None).await;
    let bytes = found.records.iter().flat_map(|record| {
        let headers = record.headers.iter().flat_map(|(name, value)| [name].into_iter().chain(value));
        headers.chain(&record.key).chain(&record.value).map(|excerpt| excerpt.bytes.len())
    });
    assert!(bytes.sum::<usize>() <= 3 << 19);

    let last = &found.records[19];
    assert_eq!((last.value.as_ref().unwrap().length, last.header_count), (100_000, 3));
    let one = page(&broker, log, start, 1, None).await;
    assert_eq!(one.records[0].value.as_ref().unwrap().bytes.len(), 100_000, "a single record is whole");

    let searched = page(&broker, log, start, 20, Some("y")).await;
    assert!(searched.records.is_empty());
    assert!((Offset(1)..=Offset(40)).contains(&searched.next), "{searched:?}");
}

#[tokio::test]
async fn a_page_of_committed_records_ends_at_an_open_transaction() {
    let (_node, broker, log) = node_with_log().await;
    broker.call(Request::Produce { log }, batch_of(&["before"])).await.unwrap();
    begin_transaction(&broker, "billing", "orders", "open").await;

    assert_eq!(offsets(&page(&broker, log, RecordPageStart::Newest, 5, None).await), [0, 1]);
    let committed =
        RecordQuery { isolation: Isolation::Committed, ..query(RecordPageStart::Newest, 5, None) };
    let found = read_page(&broker, log, committed).await.unwrap();
    assert_eq!((offsets(&found), found.high_watermark), (vec![0], Offset(1)));
}

#[tokio::test]
async fn an_empty_page_needs_the_permission_to_read_too() {
    let (_node, broker, log) = node_with_log().await;
    change_access(&broker, AccessRequest::Allow(acl("user:ann", "describe", "channel:orders"))).await;
    let ann = broker.serve_as(Principal::User("ann".to_owned()));

    let refused = read_page(&ann, log, query(RecordPageStart::Newest, 5, None)).await.unwrap_err();
    assert_eq!(refused.code.unwrap().to_string(), "E2270");
}
