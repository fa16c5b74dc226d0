//! Pages of decoded records.

use tidelog_messages::protocol::{BrowseFrom, BrowseRequest, Browsed};
use tidelog_wire::batch::Codec;
use tidelog_wire::ids::{LogId, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, Pushed};

use super::*;

async fn page(broker: &Broker, log: LogId, from: BrowseFrom, count: u32, search: Option<&str>) -> Browsed {
    let search = search.map(|text| text.as_bytes().to_vec());
    broker.records().browse(BrowseRequest { log, from, count, search }, Isolation::Uncommitted).await.unwrap()
}

fn offsets(page: &Browsed) -> Vec<u64> {
    page.records.iter().map(|record| record.offset.get()).collect()
}

/// A compressed batch of equal records, which have `bytes` in their key, their value, and each of three headers.
fn large(records: usize, bytes: usize) -> Bytes {
    let limits = BuilderLimits { batch_bytes_max: 16 << 20, ..BuilderLimits::default() };
    let (mut builder, text) = (BatchBuilder::new(Codec::Lz4, limits), vec![b'x'; bytes]);
    for _ in 0..records {
        let headers = [(&b"name"[..], Some(&text[..])); 3];
        assert_eq!(builder.push(TimestampMs(0), Some(&text), Some(&text), &headers).unwrap(), Pushed::Taken);
    }
    builder.build(None).unwrap().into_bytes()
}

#[tokio::test]
async fn pages_begin_and_end_inside_of_batches_and_skip_no_record() {
    let (_node, broker, log) = node_with_channel("orders").await;
    assert_eq!(page(&broker, log, BrowseFrom::Newest, 5, None).await, Browsed::default());
    for values in [["a0", "b1", "a2"], ["b3", "a4", "b5"]] {
        broker.records().produce(log, batch_of(&values)).await.unwrap();
    }
    let from = |offset| BrowseFrom::Offset(Offset(offset));
    let first = page(&broker, log, from(1), 3, None).await;
    assert_eq!((offsets(&first), first.next, first.high_watermark), (vec![1, 2, 3], Offset(4), Offset(6)));
    assert_eq!(first.records[0].value.as_ref().unwrap().bytes, b"b1");
    assert_eq!(offsets(&page(&broker, log, BrowseFrom::Newest, 2, None).await), [4, 5]);
    assert_eq!(offsets(&page(&broker, log, BrowseFrom::Time(TimestampMs(0)), 1, None).await), [0]);
    assert_eq!(page(&broker, log, BrowseFrom::Time(TimestampMs(1)), 1, None).await.from, Offset(6));
    let found = page(&broker, log, from(0), 10, Some("a")).await;
    assert_eq!((offsets(&found), found.next), (vec![0, 2, 4], Offset(6)));

    broker.channels().trim(log, Offset(4)).await.unwrap();
    assert_eq!(offsets(&page(&broker, log, from(0), 10, None).await), [4, 5], "the nearest end");
    assert_eq!(page(&broker, log, from(99), 10, None).await.next, Offset(6));
    let none = broker
        .records()
        .browse(BrowseRequest { log, from: from(0), count: 0, search: None }, Isolation::Uncommitted)
        .await;
    assert!(matches!(none, Err(BrokerError::InvalidRequest { .. })), "{none:?}");
}

#[tokio::test]
async fn large_records_are_shortened_and_a_search_ends_early() {
    let (_node, broker, log) = node_with_channel("orders").await;
    // 10 MB each, in batches of some kilobytes.
    let batch = large(20, 100_000);
    for _ in 0..3 {
        broker
            .records()
            .produce(log, broker.records().check_batches(vec![batch.clone()]).await.remove(0))
            .await
            .unwrap();
    }
    let start = BrowseFrom::Offset(Offset(0));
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
