//! Fetch sessions.

use super::*;

const GOOD: ErrorCode = ErrorCode::NONE;

/// A consumer with a session.
struct Consumer {
    client: Client,
    id: i32,
    epoch: i32,
}

impl Consumer {
    /// Names these partitions and offsets. Returns partition, error and number of records of each answer.
    async fn fetch(
        &mut self,
        partitions: &[(i32, i64)],
        forget: &[i32],
        wait_ms: i32,
    ) -> Vec<(i32, ErrorCode, usize)> {
        let partitions: Vec<_> =
            partitions.iter().map(|(partition, from)| (*partition, *from, 1 << 20)).collect();
        let forgotten =
            ForgottenTopic { topic: TOPIC.to_owned(), partitions: forget.to_vec(), ..Default::default() };
        let session_id = self.id;
        let session_epoch = self.epoch;
        let forgotten_topics_data = vec![forgotten];
        let request = FetchRequest {
            session_id,
            session_epoch,
            forgotten_topics_data,
            ..fetch(&partitions, 1, wait_ms)
        };

        let found = ask!(self.client, 12, Fetch, request);
        assert_eq!(found.error_code, ErrorCode::NONE);
        self.id = found.session_id;
        self.epoch += 1;

        let partitions = found.responses.into_iter().flat_map(|topic| topic.partitions);
        partitions
            .map(|data| (data.partition_index, data.error_code, records(data.records.joined()).len()))
            .collect()
    }
}

/// Creates the topic, and returns the leader of each partition. With one replica, that never changes.
async fn create_topic(node: SocketAddr, num_partitions: i32) -> Vec<SocketAddr> {
    let topic = CreatableTopic {
        name: TOPIC.to_owned(),
        num_partitions,
        replication_factor: 1,
        ..Default::default()
    };

    let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
    let mut admin = Client::connect(node).await;
    assert_eq!(ask!(admin, 5, CreateTopics, request).topics[0].error_code, GOOD);
    leaders(node, TOPIC).await
}

/// One node with a topic, its address, and the partitions.
async fn start_with_topic(partitions: i32) -> (Cluster, SocketAddr, Vec<i32>) {
    let (cluster, addresses) = start_with(1, Tuning::Alone, &["--kafka-replicas-min", "1"]).await;
    create_topic(addresses[0], partitions).await;
    (cluster, addresses[0], (0..partitions).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_names_only_the_partitions_that_have_changed() {
    let (_cluster, node, led) = start_with_topic(9).await;
    let [one, two, ..] = led[..] else { panic!("{led:?}") };
    let mut producer = Client::connect(node).await;
    let mut append = async |partition| {
        let response = ask!(producer, 9, Produce, produce(partition, numbered(0..1), -1));
        assert_eq!(response.responses[0].partition_responses[0].error_code, GOOD);
    };
    append(one).await;
    let mut consumer = Consumer { client: Client::connect(node).await, id: 0, epoch: 0 };

    assert_eq!(consumer.fetch(&[(one, 0), (two, 0)], &[], 0).await, [(one, GOOD, 1), (two, GOOD, 0)]);
    assert_eq!(consumer.fetch(&[], &[], 0).await, [(one, GOOD, 1)], "the client has not moved on");
    assert_eq!(consumer.fetch(&[(one, 1)], &[], 0).await, []);

    let (woken, ()) = tokio::join!(consumer.fetch(&[], &[], 30_000), append(two));
    assert_eq!(woken, [(two, GOOD, 1)]);
    assert_eq!(
        consumer.fetch(&[(one, 0)], &[two], 0).await,
        [(one, GOOD, 1)],
        "it seeks, and drops a partition"
    );
    assert_eq!(consumer.fetch(&[(one, 1)], &[], 0).await, []);

    let delete = DeleteTopicsRequest { topic_names: vec![TOPIC.to_owned()], ..Default::default() };
    let deleted = async { assert_eq!(ask!(producer, 4, DeleteTopics, delete).responses[0].error_code, GOOD) };
    let (ended, ()) = tokio::join!(consumer.fetch(&[], &[], 30_000), deleted);
    assert_eq!(ended, [(one, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, 0)], "a deletion ends the wait");
    let repeated = FetchRequest { session_id: consumer.id, session_epoch: 1, ..fetch(&[], 1, 0) };
    assert_eq!(ask!(consumer.client, 12, Fetch, repeated).error_code, ErrorCode::INVALID_FETCH_SESSION_EPOCH);
}

/// Fetches without a session, and checks that the response has all partitions. Returns partition, error, high
/// watermark and number of records of those that are not empty.
async fn fetch_all(
    client: &mut Client,
    from: &[(i32, i64)],
    wait_ms: i32,
) -> Vec<(i32, ErrorCode, i64, usize)> {
    let asked: Vec<_> = from.iter().map(|(partition, from)| (*partition, *from, 1 << 20)).collect();
    let found = ask!(client, 12, Fetch, FetchRequest { session_epoch: -1, ..fetch(&asked, 1, wait_ms) });
    assert_eq!((found.error_code, found.session_id), (GOOD, 0));

    let found: Vec<_> = found.responses.into_iter().flat_map(|topic| topic.partitions).collect();
    assert!(found.iter().map(|data| data.partition_index).eq(from.iter().map(|(partition, _)| *partition)));
    let found = found.into_iter().filter(|data| data.high_watermark != 0);
    found
        .map(|data| {
            (data.partition_index, data.error_code, data.high_watermark, records(data.records.joined()).len())
        })
        .collect()
}

/// librdkafka 2.0.2 asks for no session, and changes the order of its partitions. The node reads only those with
/// news, and the client must see no difference.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_without_a_session_gets_an_answer_for_each_of_many_partitions() {
    let (_cluster, node, led) = start_with_topic(70).await;
    let one = led[0];
    let two = led[1];
    let mut producer = Client::connect(node).await;
    let mut client = Client::connect(node).await;
    let mut append = async |partition| {
        let response = ask!(producer, 9, Produce, produce(partition, numbered(0..1), -1));
        assert_eq!(response.responses[0].partition_responses[0].error_code, GOOD);
    };
    append(one).await;
    let mut from: Vec<(i32, i64)> = led.iter().map(|partition| (*partition, 0)).collect();

    assert_eq!(fetch_all(&mut client, &from, 0).await, [(one, GOOD, 1, 1)]);
    assert_eq!(fetch_all(&mut client, &from, 0).await, [(one, GOOD, 1, 1)], "the client has not moved on");
    from[0].1 = 1;
    assert_eq!(fetch_all(&mut client, &from, 0).await, [(one, GOOD, 1, 0)]);
    from.swap(0, 1);
    let (woken, ()) = tokio::join!(fetch_all(&mut client, &from, 30_000), append(two));
    assert_eq!(woken, [(two, GOOD, 1, 1), (one, GOOD, 1, 0)]);

    // Neither the record of a paused partition nor a resumed partition ends a wait.
    from[0].1 = 1;
    append(one).await;

    let without =
        |paused| from.iter().copied().filter(|(partition, _)| *partition != paused).collect::<Vec<_>>();
    let begun = Instant::now();
    assert_eq!(fetch_all(&mut client, &without(one), 200).await, [(two, GOOD, 1, 0)]);
    assert_eq!(fetch_all(&mut client, &without(two), 0).await, [(one, GOOD, 2, 1)]);
    assert_eq!(fetch_all(&mut client, &without(one), 200).await, [(two, GOOD, 1, 0)]);
    assert!(begun.elapsed() >= Duration::from_millis(400));

    from[1].1 = 2;
    fetch_all(&mut client, &from, 0).await;
    from[0].1 = 0;
    from[1].1 = 9;
    let sought = [(two, GOOD, 1, 1), (one, ErrorCode::OFFSET_OUT_OF_RANGE, -1, 0)];
    assert_eq!(fetch_all(&mut client, &from, 30_000).await, sought);

    from[0].1 = 1;
    from[1].1 = 2;
    fetch_all(&mut client, &from, 0).await;

    let delete = DeleteTopicsRequest { topic_names: vec![TOPIC.to_owned()], ..Default::default() };
    let deleted = async { assert_eq!(ask!(producer, 4, DeleteTopics, delete).responses[0].error_code, GOOD) };
    let (ended, ()) = tokio::join!(fetch_all(&mut client, &from, 30_000), deleted);
    let unknown = ended.iter().filter(|(_, error, ..)| *error == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(unknown.count(), led.len(), "a deletion ends the wait");
}

/// Regression: a session watched a partition only if the client had asked for its end. A consumer of a recreated
/// topic asks for less, so a new record did not end its wait.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_record_wakes_a_client_that_asks_for_less_than_the_first_offset() {
    let (_cluster, node, _) = start_with_topic(70).await;
    let mut producer = Client::connect(node).await;
    let append = async |partition| {
        let leader = leaders(node, TOPIC).await[usize::try_from(partition).unwrap()];
        let request = Request::Produce(produce(partition, numbered(0..1), -1));
        assert_eq!(produced(Client::connect(leader).await.ask(9, request).await).error_code, GOOD);
    };
    append(0).await;

    let delete = DeleteTopicsRequest { topic_names: vec![TOPIC.to_owned()], ..Default::default() };
    assert_eq!(ask!(producer, 4, DeleteTopics, delete).responses[0].error_code, GOOD);
    let leaders = create_topic(node, 70).await;
    let from: Vec<(i32, i64)> = (0..)
        .zip(&leaders)
        .filter(|(_, leader)| **leader == leaders[0])
        .map(|(partition, _)| (partition, 0))
        .collect();
    let mut client = Client::connect(leaders[0]).await;

    eventually_async("an empty log that begins at 1", || async {
        let found = fetch_all(&mut Client::connect(leaders[0]).await, &from, 0).await;
        (found == [(0, GOOD, 1, 0)]).then_some(())
    })
    .await;
    let (woken, ()) = tokio::join!(fetch_all(&mut client, &from, 20_000), append(0));
    assert_eq!(woken, [(0, GOOD, 2, 1)]);
}
