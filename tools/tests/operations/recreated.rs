//! A channel is deleted and created again while it has consumers. They use the native client, and
//! continue by name at the offset that they had reached.

use tidelog_client::{
    ChannelOptions, ChannelStart, Client, ClientError, ClientOptions, Consumer, ConsumerOptions, NewChannel,
    NewRecord, ProducerOptions, Profile, Start,
};
use tidelog_wire::ids::Offset;

use crate::cluster::Cluster;

const CHANNEL: &str = "orders";

fn run<T>(scenario: impl Future<Output = T>) -> T {
    tokio::runtime::Runtime::new().unwrap().block_on(scenario)
}

fn client(cluster: &Cluster) -> Client {
    let profile = Profile::load(&cluster.dir().join("client.toml")).unwrap();
    Client::new(profile, ClientOptions::default()).unwrap()
}

async fn create(client: &Client, start_offset: Option<Offset>) {
    let new = NewChannel { name: CHANNEL.to_owned(), partitions: 1, replicas: None, segment_bytes: None };
    let start = start_offset.map_or(ChannelStart::Continue, ChannelStart::At);
    let options = ChannelOptions { start, ..ChannelOptions::default() };
    client.admin().create_channel_with(new, options).await.unwrap();
}

/// Writes `values` in batches of ten, so that a consumer can stop between them.
async fn write(client: &Client, values: &[String]) {
    let options = ProducerOptions { batch_records: 10, ..ProducerOptions::default() };
    let producer = client.producer(CHANNEL, options).await.unwrap();
    for batch in values.chunks(10) {
        for value in batch {
            drop(producer.send(NewRecord::value(value.clone())).await.unwrap());
        }
        producer.flush().await.unwrap();
    }
    assert_eq!(producer.close().await.unwrap().records(), u64::try_from(values.len()).unwrap());
}

fn values(generation: &str, count: u32) -> Vec<String> {
    (0..count).map(|number| format!("{generation} {number}")).collect()
}

async fn consumer(client: &Client, start: Start) -> Consumer {
    // One batch in each response.
    let options = ConsumerOptions { max_bytes: 1, ..ConsumerOptions::default() };
    client.consumer(CHANNEL, 0, start, options).await.unwrap()
}

/// Reads until the consumer has `count` records.
async fn read(consumer: &mut Consumer, count: usize) -> Vec<String> {
    let mut read = Vec::new();
    while read.len() < count {
        let records = consumer.poll().await.unwrap().records;
        read.extend(
            records.iter().map(|record| String::from_utf8_lossy(record.value.as_ref().unwrap()).into_owned()),
        );
    }
    read
}

/// Consumers had read 100 records (all) or 50 when the channel was deleted. Each receives all 150
/// records of the new channel: one that waits before the first record is written, one that comes
/// back later, and one that starts at its cursor.
#[test]
fn consumers_receive_every_record_of_a_channel_that_was_created_again() {
    let cluster = Cluster::start();
    run(async {
        let client = client(&cluster);
        create(&client, None).await;
        let old = values("old", 100);
        write(&client, &old).await;

        let log = client.log(CHANNEL, 0).await.unwrap();
        let mut positions = Vec::new();
        for count in [100, 50] {
            let mut consumer = consumer(&client, Start::Earliest).await;
            assert_eq!(read(&mut consumer, count).await, old[..count]);
            let position = consumer.position();
            let name = format!("read-{count}");
            client.set_cursor(CHANNEL, log, &name, position).await.unwrap();
            positions.push((position, name));
        }

        client.admin().delete_channel(CHANNEL, None).await.unwrap();
        create(&client, None).await;
        let log = client.log(CHANNEL, 0).await.unwrap();

        let new = values("new", 150);
        let mut waiting = Vec::new();
        for (position, _) in &positions {
            let mut consumer = consumer(&client, Start::Offset(*position)).await;
            waiting.push(tokio::spawn(async move { read(&mut consumer, 150).await }));
        }

        write(&client, &new).await;
        for reading in waiting {
            assert_eq!(reading.await.unwrap(), new);
        }

        for (position, name) in positions {
            let cursor = client.cursor(CHANNEL, log, &name).await.unwrap().unwrap();
            assert_eq!(cursor, Offset(100), "{name}");
            for start in [position, cursor] {
                let mut consumer = consumer(&client, Start::Offset(start)).await;
                assert_eq!(read(&mut consumer, 150).await, new, "{name}, from {start}");
            }
        }
        client.close().await;
    });
}

/// With `--start-offset 0`, a consumer at offset 100 gets an error instead of 150 records, as from
/// Kafka. The operator chose that.
#[test]
fn a_channel_with_a_start_offset_of_0_restarts_its_offsets() {
    let cluster = Cluster::of(1);
    run(async {
        let client = client(&cluster);
        create(&client, None).await;
        write(&client, &values("old", 100)).await;
        client.admin().delete_channel(CHANNEL, None).await.unwrap();
        cluster.json(&["channel", "create", CHANNEL, "--start-offset", "0"]);
        write(&client, &values("new", 50)).await;

        let log = client.log(CHANNEL, 0).await.unwrap();
        assert_eq!(
            client.offset_at(CHANNEL, log, tidelog_messages::protocol::OffsetSpec::Latest).await.unwrap(),
            Offset(50)
        );

        let beyond = consumer(&client, Start::Offset(Offset(100))).await.poll().await;
        assert!(matches!(beyond, Err(ClientError::Refused { .. })), "{beyond:?}");
        client.close().await;
    });
}

/// Story: a cluster was bootstrapped again with the same certificates, and its first channel got the
/// generation that `orders` had. A running producer then wrote orders to that channel, and a running
/// consumer returned its records as orders.
#[test]
fn running_clients_do_not_take_a_channel_of_a_new_cluster_for_theirs() {
    let cluster = Cluster::of(1);
    run(async {
        let writing = client(&cluster);
        let reading = client(&cluster);
        create(&writing, None).await;
        let producer = writing.producer(CHANNEL, ProducerOptions::default()).await.unwrap();
        let mut consumer = consumer(&reading, Start::Earliest).await;
        let log = writing.log(CHANNEL, 0).await.unwrap();

        cluster.down();
        std::fs::remove_dir_all(cluster.dir().join("node-0/data")).unwrap();
        // `up` bootstraps only a cluster that was never ready.
        let facts = cluster.dir().join("cluster.toml");
        let unformed = std::fs::read_to_string(&facts).unwrap().replace("formed = true", "formed = false");
        std::fs::write(facts, unformed).unwrap();
        cluster.up();
        cluster.create("debug", &["--partitions", "1"]);

        let new = client(&cluster);
        assert_eq!(new.log("debug", 0).await.unwrap(), log);
        let debug = new.producer("debug", ProducerOptions::default()).await.unwrap();
        debug.send(NewRecord::value("noise")).await.unwrap().await.unwrap();

        let sent = producer.send(NewRecord::value("order")).await.unwrap().await;
        assert!(matches!(sent, Err(ClientError::ClusterReplaced { .. })), "{sent:?}");
        let read = consumer.poll().await;
        assert!(matches!(read, Err(ClientError::ClusterReplaced { .. })), "{read:?}");
    });
    assert_eq!(cluster.consume(&["debug", "--until-end"]), b"noise\n");
}
