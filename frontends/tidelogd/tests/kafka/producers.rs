//! Idempotent producers whose batches are refused, and those that a log does not know.

use super::*;

const STORED: ErrorCode = ErrorCode::NONE;
const RETRY: ErrorCode = ErrorCode::NOT_ENOUGH_REPLICAS;
const GAP: ErrorCode = ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER;
const CORRUPT: ErrorCode = ErrorCode::CORRUPT_MESSAGE;

/// A producer for partition 0. Each batch has one record, whose value is its sequence number.
struct Producer {
    id: ProducerId,
    client: Client,
}

impl Producer {
    async fn start(leader: SocketAddr) -> Self {
        let id = eventually_async("a producer id", || async {
            let mut client = Client::connect(leader).await;
            let id = ask!(client, 4, InitProducerId, InitProducerIdRequest::default());
            (id.error_code == ErrorCode::NONE).then_some(ProducerId(id.producer_id))
        });
        Self { id: id.await, client: Client::connect(leader).await }
    }

    /// Sends batches without waiting for answers, then returns their codes. The node refuses the one
    /// that is `damaged` before it reaches the log.
    async fn send(&mut self, sequences: &[u32], damaged: Option<u32>) -> Vec<ErrorCode> {
        for number in sequences.iter().copied() {
            let stamp =
                ProducerStamp { id: self.id, epoch: 0, first_sequence: i32::try_from(number).unwrap() };
            let mut batch = stamped(number..number + 1, Some(stamp)).to_vec();
            *batch.last_mut().unwrap() ^= u8::from(damaged == Some(number));
            self.client.send(9, &Request::Produce(produce(0, batch.into(), -1))).await;
        }

        let mut codes = Vec::new();
        for _ in sequences {
            codes.push(produced(self.client.receive(ApiKey::Produce, 9).await.unwrap().1).error_code);
        }
        codes
    }

    async fn log(&mut self) -> Vec<Bytes> {
        let found = ask!(self.client, 4, Fetch, fetch(&[(0, 0, 1 << 20)], 1, 0));
        let batches = found.responses[0].partitions[0].records.clone().joined();
        records(batches).into_iter().map(|(_, value)| value).collect()
    }
}

/// Creates the topic, and returns the leader of partition 0 once it has opened the log.
async fn created(from: SocketAddr) -> SocketAddr {
    eventually_async("an open log", || async {
        let leader = leaders(from, TOPIC).await[0];
        let mut client = Client::connect(leader).await;
        let found = ask!(client, 4, Fetch, fetch(&[(0, 0, 1 << 20)], 1, 0));
        (found.responses[0].partitions[0].error_code == ErrorCode::NONE).then_some(leader)
    })
    .await
}

/// Story: the node refused the first batch of a producer and accepted the second one. librdkafka
/// concluded that the first one was stored, and reported it as delivered.
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_batch_is_never_overtaken() {
    let (_cluster, addresses) = start().await;
    let leader = created(addresses[0]).await;
    let mut producer = Producer::start(leader).await;
    assert_eq!(producer.send(&[0, 1, 2], Some(0)).await, [CORRUPT, RETRY, RETRY]);

    // Neither another connection nor persistence helps a new producer.
    producer.client = Client::connect(leader).await;
    assert_eq!(producer.send(&[1, 1, 1], None).await, [RETRY, GAP, GAP]);
    assert_eq!(producer.send(&[0, 1, 2], None).await, [STORED; 3]);

    // The gap behind a refused batch is no reason to number batches anew.
    assert_eq!(producer.send(&[3, 4], Some(3)).await, [CORRUPT, RETRY]);
    assert_eq!(producer.send(&[3, 4, 6], None).await, [STORED, STORED, GAP]);
    assert_eq!(producer.log().await, ["0", "1", "2", "3", "4"]);
}

/// The new log does not know at which sequence the producer continues. It waits for the oldest batch.
#[tokio::test(flavor = "multi_thread")]
async fn a_producer_resumes_with_its_oldest_batch_in_a_topic_that_was_created_again() {
    let (_cluster, addresses) = start().await;
    let mut producer = Producer::start(created(addresses[0]).await).await;
    assert_eq!(producer.send(&[0, 1], None).await, [STORED; 2]);

    let topics = vec![DeleteTopicState { name: Some(TOPIC.to_owned()), ..Default::default() }];
    for address in &addresses {
        // Each node has applied the deletion when it answers.
        let request = DeleteTopicsRequest { topics: topics.clone(), ..Default::default() };
        ask!(Client::connect(*address).await, 6, DeleteTopics, request);
    }

    producer.client = Client::connect(created(addresses[0]).await).await;
    for _ in 0..2 {
        assert_eq!(producer.send(&[2, 3, 4], Some(2)).await, [CORRUPT, RETRY, RETRY]);
    }
    assert_eq!(producer.send(&[2], None).await, [STORED]);
    assert_eq!(producer.send(&[2, 3, 4], None).await, [STORED; 3]);
    assert_eq!(producer.log().await, ["2", "3", "4"]);
}

/// Story: a producer outlived its cluster. The new cluster gave its id to another producer. Then it took the
/// batches of the first one for retries: it acknowledged them and stored nothing.
#[tokio::test(flavor = "multi_thread")]
async fn a_producer_of_another_cluster_is_not_mistaken_for_a_new_one() {
    let (old_cluster, addresses) = start().await;
    let mut old = Producer::start(created(addresses[0]).await).await;
    assert_eq!(old.send(&[0], None).await, [STORED]);
    drop(old_cluster);

    let (_cluster, addresses) = start().await;
    let leader = created(addresses[0]).await;
    assert_eq!(Producer::start(leader).await.send(&[0, 1], None).await, [STORED; 2]);
    old.client = Client::connect(leader).await;
    assert_eq!(old.send(&[1, 1], None).await, [RETRY, STORED]);
    assert_eq!(old.log().await, ["0", "1", "1"]);
}

/// Story: the node forgot a refusal that came before it had found the log. It then misjudged the next batch.
#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_counts_although_the_log_was_not_found() {
    let (_cluster, addresses) = start().await;
    let mut producer = Producer::start(addresses[0]).await;
    let mut refused = Vec::new();
    for address in &addresses {
        let mut same = Producer { id: producer.id, client: Client::connect(*address).await };
        assert_eq!(same.send(&[1], None).await, [ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]);
        refused.push((*address, same));
    }

    let leader = created(addresses[0]).await;
    producer = refused.into_iter().find(|(address, _)| *address == leader).unwrap().1;
    // Only a connection that remembers the refusal knows that this is the oldest batch.
    assert_eq!(producer.send(&[1], None).await, [GAP]);
}

/// Regression: after a failed send, sarama gave other records an epoch and a sequence number that it had used. The node
/// acknowledged and dropped them. sarama also takes `DUPLICATE_SEQUENCE_NUMBER` for a success.
#[tokio::test(flavor = "multi_thread")]
async fn other_records_with_a_used_sequence_number_get_an_error_that_clients_report() {
    let (_cluster, addresses) = start_alone().await;
    let mut producer = Producer::start(created(addresses[0]).await).await;
    assert_eq!(producer.send(&[0, 0], None).await, [STORED, STORED]);
    let stored = producer.log().await;

    let other = stamped(9..10, Some(ProducerStamp { id: producer.id, epoch: 0, first_sequence: 0 }));
    let refused = produced(producer.client.ask(9, Request::Produce(produce(0, other, -1))).await);
    assert_eq!(refused.error_code, ErrorCode::INVALID_RECORD);
    assert_eq!(producer.log().await, stored);
    assert_eq!(producer.send(&[0, 1], None).await, [STORED, STORED]);
}
