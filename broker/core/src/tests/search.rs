//! Searches over all partitions of a channel.

use futures_util::future::BoxFuture;
use tidelog_messages::protocol::{
    Answer, FoundRecord, RecordFilter, Request, Search, SearchAnswer, SearchPage, SearchRequest, SearchStart,
};
use tidelog_wire::batch::AnyBatch;
use tidelog_wire::codes::ErrorText;
use tidelog_wire::ids::Chain;
use tidelog_wire::records::TransactionEnd;

use super::*;
use crate::test_node::begin_transaction;

pub(super) fn first_step(log: LogId) -> SearchRequest {
    SearchRequest::Step(Box::new(Search::of(log.generation)))
}

/// Takes a step, and continues through a token.
async fn step(broker: &Broker, search: &mut Search) -> SearchPage {
    let answer = broker.answer(Request::Search(SearchRequest::Step(Box::new(search.clone())))).await;
    let Ok(Answer::Search(SearchAnswer::Page(page))) = answer else { panic!("{answer:?}") };
    let token = search.token(broker.origin(), &page.position);
    search.resume(broker.origin(), &token).unwrap();
    *page
}

/// The last page, with the records and gaps of all.
async fn all(broker: &Broker, mut search: Search) -> SearchPage {
    let mut records = Vec::new();
    let mut gaps = Vec::new();
    for _ in 0..1000 {
        let mut page = step(broker, &mut search).await;
        records.append(&mut page.records);
        gaps.append(&mut page.gaps);
        if page.left == 0 {
            return SearchPage { records, gaps, ..page };
        }
    }
    panic!("it does not end: {search:?}");
}

fn values(page: &SearchPage) -> Vec<String> {
    let value = |found: &FoundRecord| String::from_utf8(found.record.value.clone().unwrap().bytes).unwrap();
    page.records.iter().map(value).collect()
}

fn times(page: &SearchPage) -> Vec<i64> {
    page.records.iter().map(|found| found.record.time.get()).collect()
}

/// Appends a batch whose keys, values and headers follow from these times.
async fn append(broker: &Broker, log: LogId, times: impl IntoIterator<Item = i64>, padding: usize) {
    let codec = if log.partition == Partition(1) { Codec::Lz4 } else { Codec::None };
    let mut builder = BatchBuilder::new(codec, BuilderLimits::default());
    for time in times {
        let key = format!("k{}", time % 11);
        let value = format!("<{time}>{}", " ".repeat(padding));
        let third = (time % 3).to_string();
        let headers = [(&b"third"[..], None), (&b"third"[..], Some(third.as_bytes()))];
        let pushed = builder.push(TimestampMs(time), Some(key.as_bytes()), Some(value.as_bytes()), &headers);
        assert_eq!(pushed.unwrap(), PushOutcome::Taken);
    }

    let batch =
        broker.records().check_batches(vec![builder.build(None).unwrap().into_bytes()]).await.remove(0);
    broker.records().produce(log, batch).await.unwrap();
}

#[tokio::test]
async fn the_pages_of_each_filter_have_each_match_once_in_the_order_of_time() {
    let (_node, broker) = TestNode::start_with_broker().await;
    let created = broker.channels().create_channel(NewChannel { partitions: 7, ..new("orders") }).await;
    let generation = created.unwrap().generation;
    let log = |number| LogId { generation, partition: Partition(number) };
    for (first, number) in (0..8).flat_map(|round| (0..6).map(move |number| (round * 30 + number, number))) {
        // Partition 0 needs several reads.
        let padding = if number == 0 { 5_000 } else { 0 };
        append(&broker, log(number), (i64::from(first)..).step_by(6).take(5), padding).await;
    }

    let any = RecordFilter::default;
    let range = RecordFilter { since: Some(TimestampMs(100)), until: Some(TimestampMs(140)), ..any() };
    let cases: [(_, Vec<i64>); 5] = [
        (any(), (0..240).collect()),
        (range.clone(), (100..140).collect()),
        (RecordFilter { key: Some("k1".into()), ..any() }, (1..240).step_by(11).collect()),
        (
            RecordFilter { headers: vec![RecordFilter::header("third=2")], ..any() },
            (2..240).step_by(3).collect(),
        ),
        (RecordFilter { text: Some("17>".into()), ..any() }, vec![17, 117, 217]),
    ];

    for (filter, mut expected) in cases {
        for (backward, count, bytes_max) in
            [(false, 7, 6_000), (true, 7, 6_000), (false, 999, u32::MAX), (true, 999, u32::MAX)]
        {
            let search =
                Search { filter: filter.clone(), backward, count, bytes_max, ..Search::of(generation) };
            let page = all(&broker, search.clone()).await;
            assert_eq!(
                (&times(&page), page.position.examined, page.is_complete()),
                (&expected, 240, true),
                "{search:?}"
            );
            expected.reverse();
        }
    }

    // A record of the range arrives late, and another one in a new partition.
    let mut search = Search { filter: range, ..Search::of(generation) };
    search
        .resume(broker.origin(), &search.token(broker.origin(), &all(&broker, search.clone()).await.position))
        .unwrap();
    broker.channels().configure_channel("orders", None, Some(8), &[].into()).await.unwrap();
    append(&broker, log(2), [500, 3, 120], 0).await;
    append(&broker, log(7), [121], 0).await;
    assert_eq!(times(&all(&broker, search).await), [120, 121]);
}

#[tokio::test]
async fn the_last_records_are_found_behind_gaps_and_aborted_transactions() {
    let (_node, broker, log) = node_with_channel("orders").await;
    broker.records().produce(log, batch_of(&["a", "b", "c"])).await.unwrap();
    let chain = broker.records().chain_at(log, Offset(3)).await.unwrap();
    copy(&broker, log, Offset(3), chain, AnyBatch::removed(100_000).bytes().clone(), Some(Chain(7)))
        .await
        .unwrap();

    let producer = begin_transaction(&broker, "billing", "orders", "aborted").await;
    broker.records().produce(log, batch_of(&["d"])).await.unwrap();
    let last = Search { backward: true, count: 2, ..Search::of(log.generation) };
    let held = all(&broker, last.clone()).await;
    assert_eq!((values(&held).concat(), held.held, held.is_complete()), ("cba".to_owned(), 2, false));

    let session = TransactionSession::default();
    broker
        .transactions()
        .end(&session, "billing", producer, TransactionEnd::Aborted, Protocol::New)
        .await
        .unwrap();
    eventually_async("no record is held", async || all(&broker, last.clone()).await.held == 0).await;
    assert_eq!(values(&all(&broker, last).await), ["d", "c", "b", "a"]);
}

#[tokio::test]
async fn damaged_and_removed_records_are_reported_and_a_follower_skips_no_damage() {
    let (mut node, broker, log) = node_with_channel("orders").await;
    for value in ["the first", "the second", "the third", "the fourth"] {
        broker.records().produce(log, batch_of(&[value])).await.unwrap();
    }

    drop(broker);
    node.restart_after(|data_dir| damage(data_dir, "the first")).await;
    let broker = node.broker(LIMITS);
    for (backward, since) in [(false, Some(TimestampMs(0))), (false, None), (true, None)] {
        let filter = RecordFilter { since, ..RecordFilter::default() };
        let page = all(&broker, Search { backward, filter, count: 2, ..Search::of(log.generation) }).await;
        assert_eq!((page.records.len(), page.position.unread, page.is_complete()), (3, 1, false), "{page:?}");
        assert!(page.gaps[0].reason.starts_with("E2115"));
    }

    let mut follower = Search { follows: true, ..Search::of(log.generation) };
    let page = step(&broker, &mut follower).await;
    assert_eq!((page.position.examined, page.unavailable.unwrap().partitions), (0, vec![log.partition]));

    broker.channels().trim(log, Offset(3)).await.unwrap();
    let page = all(&broker, follower).await;
    assert_eq!(values(&page), ["the fourth"]);
    assert!(
        page.gaps[0].count == 3 && page.gaps[0].reason.starts_with("E2179") && page.unavailable.is_none()
    );
}

/// Regression: a search moved its first offset into the log. So it hid removed records, or returned earlier ones.
#[tokio::test]
async fn a_search_from_an_offset_outside_of_the_log_is_not_complete() {
    let (_node, broker, log) = node_with_channel("orders").await;
    for value in ["a", "b", "c"] {
        broker.records().produce(log, batch_of(&[value])).await.unwrap();
    }

    broker.channels().trim(log, Offset(2)).await.unwrap();
    let from = |offset| Search { start: SearchStart::Offset(Offset(offset)), ..Search::of(log.generation) };
    let page = all(&broker, from(1)).await;
    assert_eq!((values(&page).concat(), page.position.unread), ("c".to_owned(), 1));

    let mut beyond = from(4);
    assert!(step(&broker, &mut beyond).await.unavailable.unwrap().reason.message.starts_with("E2106"));
    broker.records().produce(log, batch_of(&["d", "e"])).await.unwrap();
    assert_eq!(values(&all(&broker, beyond).await), ["e"]);
}

/// Decodes the bytes 0 and 1.
#[derive(Debug)]
struct OneSchema;

impl Schemas for OneSchema {
    fn decoder(self: Arc<Self>) -> Box<dyn Decoder> {
        Box::new(Self)
    }
}

impl Decoder for OneSchema {
    fn decode<'a>(
        &'a mut self,
        _: RecordPart,
        bytes: &'a [u8],
        _: Option<&'a [u8]>,
    ) -> BoxFuture<'a, Option<DecodedPart>> {
        Box::pin(std::future::ready(Some(match bytes {
            [0, 1] => DecodedPart::Json { schema: "one".to_owned(), json: "\"paid\"".to_owned() },
            _ => DecodedPart::Failed(ErrorText::plain("unknown schema")),
        })))
    }
}

#[tokio::test]
async fn text_is_found_in_decoded_records_and_undecodable_ones_count_as_unread() {
    let (_node, broker, log) = node_with_channel("orders").await;
    broker.records().decode_with(Some(Arc::new(OneSchema)));
    broker.records().produce(log, batch_of(&["\0\x02", "plain", "\0\x02", "\0\x01"])).await.unwrap();

    let filter = RecordFilter { text: Some("paid".into()), ..RecordFilter::default() };
    let mut search = Search { filter, ..Search::of(log.generation) };
    let page = all(&broker, search.clone()).await;
    assert_eq!((values(&page).concat(), page.position.unread), ("\0\x01".to_owned(), 2));
    assert!(matches!(page.records[0].value, Some(DecodedPart::Json { .. })));

    search.filter.raw = true;
    let page = all(&broker, search).await;
    assert!(page.records.is_empty() && page.is_complete());
}
