//! Fetch sessions.

use super::*;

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
        let (session_id, session_epoch, forgotten_topics_data) = (self.id, self.epoch, vec![forgotten]);
        let request = FetchRequest {
            session_id,
            session_epoch,
            forgotten_topics_data,
            ..fetch(&partitions, 1, wait_ms)
        };
        let found = ask!(self.client, 12, Fetch, request);
        assert_eq!(found.error_code, ErrorCode::NONE);
        (self.id, self.epoch) = (found.session_id, self.epoch + 1);
        let partitions = found.responses.into_iter().flat_map(|topic| topic.partitions);
        partitions
            .map(|data| (data.partition_index, data.error_code, records(data.records.joined()).len()))
            .collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_names_only_the_partitions_that_have_changed() {
    const GOOD: ErrorCode = ErrorCode::NONE;
    let (_cluster, addresses) = start().await;
    // With one replica, the leader of a partition never changes.
    let topic = CreatableTopic {
        name: TOPIC.to_owned(),
        num_partitions: 9,
        replication_factor: 1,
        ..Default::default()
    };
    let mut admin = Client::connect(addresses[controller(&addresses).await]).await;
    let created =
        ask!(admin, 5, CreateTopics, CreateTopicsRequest { topics: vec![topic], ..Default::default() });
    assert_eq!(created.topics[0].error_code, GOOD);
    let leaders = leaders(addresses[0], TOPIC).await;
    let led_by = |node| {
        (0..).zip(&leaders).filter(move |(_, leader)| **leader == node).map(|(partition, _)| partition)
    };
    let node = *addresses.iter().max_by_key(|node| led_by(**node).count()).unwrap();
    let [one, two, ..] = led_by(node).collect::<Vec<i32>>()[..] else { panic!("{leaders:?}") };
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
