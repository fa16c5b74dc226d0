//! Requests that once destroyed records, stopped a client or filled the memory.

use tidelog_wire::batch::{BatchHeader, HEADER_BYTES, PREFIX_BYTES};

use super::administration::{alter, create, topic};
use super::*;

fn compressed(codec: Codec, values: &[&[u8]]) -> Bytes {
    let mut builder = BatchBuilder::new(codec, BuilderLimits::default());
    for value in values {
        assert_eq!(builder.push(TimestampMs(1), Some(b"key"), Some(value), &[]).unwrap(), PushOutcome::Taken);
    }

    let batch = builder.build(None).unwrap();
    assert_eq!(batch.codec(), codec, "the values do not compress");
    batch.into_bytes()
}

/// The records of `batch` with a header that says something else, and with a correct checksum.
fn mislabelled(batch: &Bytes, codec: Codec, record_count: i32) -> Bytes {
    let attributes = codec.number();
    let last_offset_delta = record_count - 1;
    let old = BatchHeader::parse(batch).unwrap();
    let header = BatchHeader { attributes, record_count, last_offset_delta, ..old };
    let mut bytes = [&header.encode()[..], &batch[HEADER_BYTES..]].concat();
    let crc = crc32c::crc32c(&bytes[PREFIX_BYTES..]);
    bytes[..HEADER_BYTES].copy_from_slice(&BatchHeader { crc, ..header }.encode());
    bytes.into()
}

/// Story: a faulty producer sent batches with a correct checksum and unreadable records. The node
/// acknowledged them, and every consumer stopped there.
#[tokio::test(flavor = "multi_thread")]
async fn unreadable_records_are_refused_and_the_others_keep_their_order() {
    let (_cluster, addresses) = start_alone().await;
    let mut client = Client::connect(leaders(addresses[0], TOPIC).await[0]).await;
    let slow = vec![7; 900_000];
    let mut sent = Vec::new();
    for codec in Codec::ALL {
        let two = compressed(codec, &[&[1; 500], &[2; 500]]);
        let other = if codec == Codec::Gzip { Codec::Zstd } else { Codec::Gzip };
        let bad = [mislabelled(&two, codec, 1), mislabelled(&two, codec, 3), mislabelled(&two, other, 2)];
        sent.extend(bad.map(|batch| (batch, ErrorCode::INVALID_RECORD)));
        // The second one is verified much sooner than the first one.
        sent.extend([compressed(codec, &[&slow]), numbered(0..1)].map(|batch| (batch, ErrorCode::NONE)));
    }

    for (batch, _) in &sent {
        client.send(9, &Request::Produce(produce(0, batch.clone(), -1))).await;
    }

    let mut offsets = Vec::new();
    for (number, (_, expected)) in sent.iter().enumerate() {
        let response = produced(client.receive(ApiKey::Produce, 9).await.unwrap().1);
        assert_eq!(response.error_code, *expected, "batch {number}: {response:?}");
        offsets.extend((*expected == ErrorCode::NONE).then_some(response.base_offset));
    }
    assert_eq!(offsets, (0..10).collect::<Vec<_>>());
}

/// Story: a tool deleted old records of all topics. That emptied the tables of Kafka Streams.
#[tokio::test(flavor = "multi_thread")]
async fn records_of_a_topic_that_is_only_compacted_are_not_deleted() {
    let (_cluster, addresses) = start().await;
    create(&addresses, vec![topic(TOPIC, 1, &[])]).await;
    let leader = leaders(addresses[0], TOPIC).await[0];
    let mut client = Client::connect(leader).await;
    let request = produce(0, compressed(Codec::None, &[b"a", b"b", b"c"]), -1);
    assert_eq!(produced(client.ask(9, Request::Produce(request)).await).error_code, ErrorCode::NONE);

    let other = *addresses.iter().find(|address| **address != leader).unwrap();
    for (policy, to, expected) in [
        ("compact", -1, (-1, ErrorCode::POLICY_VIOLATION)),
        ("compact", 2, (-1, ErrorCode::POLICY_VIOLATION)),
        ("compact,delete", 1, (1, ErrorCode::NONE)),
    ] {
        assert_eq!(alter(other, "cleanup.policy", 0, policy).await.error_code, ErrorCode::NONE);
        let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: to }];
        let topics = vec![DeleteRecordsTopic { name: TOPIC.to_owned(), partitions }];
        let request = DeleteRecordsRequest { topics, ..Default::default() };
        let deleted = ask!(client, 2, DeleteRecords, request).topics.remove(0).partitions.remove(0);
        assert_eq!((deleted.low_watermark, deleted.error_code), expected, "{policy}, to {to}");
    }
}

/// Story: kafka-go sends the session id -1 with every fetch, and never got a record.
#[tokio::test(flavor = "multi_thread")]
async fn the_epoch_of_a_fetch_decides_whether_it_needs_a_session() {
    let (_cluster, addresses) = start_alone().await;
    let mut client = Client::connect(leaders(addresses[0], TOPIC).await[0]).await;
    client.ask(9, Request::Produce(produce(0, numbered(0..1), -1))).await;

    let mut in_session = async |session_id, session_epoch| {
        let request = FetchRequest { session_id, session_epoch, ..fetch(&[(0, 0, 1 << 20)], 1, 0) };
        let found = ask!(client, 10, Fetch, request);
        let read = found.responses.first().map(|topic| records(topic.partitions[0].records.clone().joined()));
        (found.error_code, found.session_id > 0, read.map(|read| read.len()))
    };

    for id in [-1, 0, 500] {
        assert_eq!(in_session(id, -1).await, (ErrorCode::NONE, false, Some(1)));
        assert_eq!(in_session(id, 0).await, (ErrorCode::NONE, true, Some(1)));
        assert_eq!(in_session(id, 1).await, (ErrorCode::FETCH_SESSION_ID_NOT_FOUND, false, None));
    }
}

/// Story: a lag monitor asked for `__consumer_offsets`. The node created an empty topic, and the
/// monitor showed no group and no error.
#[tokio::test(flavor = "multi_thread")]
async fn the_internal_topics_of_kafka_are_never_created() {
    let (_cluster, addresses) = start_alone().await;
    let mut client = Client::connect(addresses[0]).await;
    for name in ["__consumer_offsets", "__transaction_state", "__share_group_state", "__cluster_metadata"] {
        for (allow_auto_topic_creation, expected) in
            [(true, ErrorCode::INVALID_TOPIC_EXCEPTION), (false, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)]
        {
            let request = MetadataRequest { allow_auto_topic_creation, ..metadata_of(name) };
            assert_eq!(ask!(client, 9, Metadata, request).topics[0].error_code, expected, "{name}");
        }
    }

    // Other programs keep their state in topics with such a beginning.
    let created = create(&addresses, vec![topic("__consumer_offsets", 1, &[]), topic("__own", 1, &[])]).await;
    assert_eq!(created[0].error_code, ErrorCode::INVALID_TOPIC_EXCEPTION);
    assert!(created[0].error_message.as_ref().unwrap().starts_with("E2160"));
    leaders(addresses[0], "__own").await;

    // A consumer with a pattern asks so, and must see no error.
    let all = ask!(client, 9, Metadata, MetadataRequest { topics: None, ..Default::default() }).topics;
    let all: Vec<_> = all.iter().map(|topic| (topic.name.as_deref(), topic.error_code)).collect();
    assert_eq!(all, [(Some("__own"), ErrorCode::NONE)]);
}

/// Story: a client began a request of 31 MiB on each of its connections, and then sent a byte now and
/// then. The node kept all of them in memory without end.
#[tokio::test(flavor = "multi_thread")]
async fn unfinished_requests_are_closed_when_others_need_their_memory() {
    let (_cluster, addresses) = start_alone().await;
    let leader = leaders(addresses[0], TOPIC).await[0];
    let mut trickling = tokio::task::JoinSet::new();
    // Four of them have all that one principal may have.
    for _ in 0..5 {
        let mut stream = eventually_async("a connection", || TcpStream::connect(leader)).await;
        stream.write_i32(32 << 20).await.unwrap();
        trickling.spawn(async move {
            let mut pace = tokio::time::interval(Duration::from_millis(100));
            while stream.write_u8(0).await.is_ok() {
                pace.tick().await;
            }
        });
    }

    let mut client = Client::connect(leader).await;
    for batch in [numbered(0..1), compressed(Codec::None, &[&vec![7; 500_000]])] {
        let response = client.ask(9, Request::Produce(produce(0, batch, -1))).await;
        assert_eq!(produced(response).error_code, ErrorCode::NONE);
    }

    // Without a waiting request, a holder would have 30 s.
    let closed = tokio::time::timeout(Duration::from_secs(25), trickling.join_next()).await;
    closed.expect("the node closes a holder").unwrap().unwrap();
}

/// Story: a request of 5 MB named 800,000 partitions, and the node built an error for each. Each error
/// repeated the name of the topic, however long that was.
#[tokio::test(flavor = "multi_thread")]
async fn a_small_request_cannot_cause_a_huge_answer() {
    let (_cluster, addresses) = start_alone().await;
    let mut client = Client::connect(addresses[0]).await;
    let mut request = produce(0, Bytes::new(), -1);
    request.topic_data[0].name = "x".repeat(30_000);
    let refused = produced(client.ask(9, Request::Produce(request.clone())).await);
    assert_eq!(refused.error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert!(refused.error_message.unwrap().len() < 1_000);

    request.topic_data[0].partition_data.resize(50_001, PartitionProduceData::default());
    for request in [Request::Produce(request), Request::Fetch(fetch(&vec![(0, 0, 1); 50_001], 1, 0))] {
        let mut client = Client::connect(addresses[0]).await;
        client.send(9, &request).await;
        assert!(client.receive(request.api(), 9).await.is_none(), "{:?} was answered", request.api());
    }
}

/// Only some batches of a request are verified. Each result must still reach its own partition.
#[tokio::test(flavor = "multi_thread")]
async fn batches_that_are_refused_without_verification_leave_the_others_in_place() {
    let (_cluster, addresses) = start_alone().await;
    let mut client = Client::connect(leaders(addresses[0], TOPIC).await[0]).await;
    let good = compressed(Codec::Zstd, &[&[1; 500]]);
    let junk = Bytes::from_static(b"junk");
    let mut request = produce(99, junk.clone(), -1);
    request.topic_data.extend([good, junk].into_iter().flat_map(|batch| produce(0, batch, -1).topic_data));
    let topics = ask!(client, 9, Produce, request).responses;
    let codes: Vec<_> = topics.iter().map(|topic| topic.partition_responses[0].error_code).collect();
    assert_eq!(codes, [ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, ErrorCode::NONE, ErrorCode::INVALID_REQUEST]);
}
