//! The Rust client with a real node: logins, conditional appends, and the stream of a channel.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use tidelog_client::{
    ChannelStream, Client, ClientError, ClientOptions, ConsumerOptions, ErrorCode, Login, NewRecord, Offset,
    Profile, Start, StreamOptions,
};

use crate::cluster::{Cluster, TIMEOUT, eventually};

const CHANNEL: &str = "orders";

fn run<T>(scenario: impl Future<Output = T>) -> T {
    tokio::runtime::Runtime::new().unwrap().block_on(Box::pin(scenario))
}

async fn connect(cluster: &Cluster) -> Client {
    Client::connect(&format!("file://{}/client.toml", cluster.text())).await.unwrap()
}

/// The URL of the last node, with this text before its host.
fn url(cluster: &Cluster, login: &str) -> String {
    let profile = Profile::load(&cluster.dir().join("client.toml")).unwrap();
    format!("tidelog://{login}{}?ca={}/tls/ca.pem", profile.nodes.last().unwrap().native, cluster.text())
}

async fn append(client: &Client, partition: u32, values: &[&'static str]) {
    let mut appender = client.appender(CHANNEL, partition).await.unwrap();
    appender.append(values.iter().copied().map(NewRecord::value)).await.unwrap();
}

/// The next `count` values of the stream, by partition.
async fn take(stream: &mut ChannelStream, count: usize) -> BTreeMap<u32, Vec<String>> {
    let mut values = BTreeMap::<_, Vec<_>>::new();
    for _ in 0..count {
        let next = tokio::time::timeout(TIMEOUT, stream.next()).await.unwrap().unwrap().unwrap();
        values
            .entry(next.partition)
            .or_default()
            .push(String::from_utf8(next.record.value.unwrap().into()).unwrap());
    }
    values
}

fn by_partition<const N: usize>(values: [(u32, &[&str]); N]) -> BTreeMap<u32, Vec<String>> {
    values.map(|(partition, values)| (partition, values.iter().map(ToString::to_string).collect())).into()
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test writes a password")]
fn a_user_reaches_all_nodes_with_one_url_until_the_password_changes() {
    let cluster = Cluster::of(3);
    let set_password = |password: &str| {
        let file = cluster.dir().join("password");
        std::fs::write(&file, password).unwrap();
        cluster.json(&["user", "set", "shop", "--password-file", file.to_str().unwrap()]);
    };
    set_password("open?sesame");
    cluster.create(CHANNEL, &["--partitions", "4"]);
    cluster.json(&["acl", "add", "user:shop", "write,describe", "channel:orders"]);

    run(async {
        let wrong = Client::connect(&url(&cluster, "shop:guess@")).await.unwrap_err();
        assert!(matches!(wrong, ClientError::LoginRefused { .. }), "{wrong}");
        let token = ClientOptions { login: Some(Login::token("guess")), ..ClientOptions::default() };
        let wrong = Client::connect_with(&url(&cluster, ""), token).await.unwrap_err();
        assert!(matches!(wrong, ClientError::LoginRefused { .. }), "{wrong}");

        let client = Client::connect(&url(&cluster, "shop:open%3Fsesame@")).await.unwrap();
        for partition in 0..4 {
            append(&client, partition, &["paid"]).await;
        }

        let denied = client.admin().delete_channel(CHANNEL, None).await.unwrap_err();
        assert_eq!(denied.reply().map(|reply| &reply.code), Some(&ErrorCode::Unauthorized), "{denied}");

        set_password("another one");
        let is_refused =
            async || matches!(client.metadata(None).await, Err(ClientError::LoginRefused { .. }));
        tidelog_testkit::eventually_async("the old password is refused", is_refused).await;
    });
}

#[test]
fn a_condition_holds_for_one_end_of_one_generation() {
    let cluster = Cluster::of(1);
    cluster.create(CHANNEL, &[]);
    run(async {
        let client = connect(&cluster).await;
        let mut winner = client.appender(CHANNEL, 0).await.unwrap();
        let mut loser = client.appender(CHANNEL, 0).await.unwrap();
        let end = winner.append_if(Offset(0), ["opened", "paid"].map(NewRecord::value)).await.unwrap().end;

        let conflict = loser.append_if(Offset(0), [NewRecord::value("late")]).await.unwrap_err();
        assert!(matches!(conflict, ClientError::Conflict { end: Offset(2), .. }), "{conflict}");
        let end = loser.append_if(end, [NewRecord::value("sent")]).await.unwrap().end;
        assert_eq!(cluster.consume(&[CHANNEL]), b"opened\npaid\nsent\n");

        // The new channel continues at this offset.
        cluster.delete(CHANNEL);
        cluster.create(CHANNEL, &[]);
        let deleted = loser.append_if(end, [NewRecord::value("of the old one")]).await.unwrap_err();
        assert!(matches!(deleted, ClientError::ChannelChanged { .. }), "{deleted}");
        assert_eq!(cluster.consume(&[CHANNEL]), b"");
    });
}

#[test]
fn a_stream_resumes_behind_the_last_record_that_it_has_returned() {
    let cluster = Cluster::of(1);
    cluster.create(CHANNEL, &[]);
    run(async {
        let client = connect(&cluster).await;
        append(&client, 0, &["one", "two", "three"]).await;
        let mut first = client.stream(CHANNEL, StreamOptions::group("billing")).await.unwrap();
        take(&mut first, 1).await;
        first.commit().await.unwrap();
        take(&mut first, 1).await;
        drop(first);

        let mut second = client.stream(CHANNEL, StreamOptions::group("billing")).await.unwrap();

        assert_eq!(take(&mut second, 2).await, by_partition([(0, &["two", "three"])]));
    });
}

#[test]
fn a_stream_that_began_at_the_end_misses_no_record_of_an_added_partition() {
    let cluster = Cluster::of(1);
    cluster.create(CHANNEL, &[]);
    run(async {
        let client = connect(&cluster).await;
        append(&client, 0, &["before"]).await;
        let metadata_max_age = Duration::from_millis(100);
        let options =
            StreamOptions { start: Start::Latest, metadata_max_age, ..StreamOptions::group("billing") };
        let mut first = client.stream(CHANNEL, options.clone()).await.unwrap();
        cluster.configure_channel(CHANNEL, &["--partitions", "2"]);
        append(&client, 1, &["added during a run"]).await;
        assert_eq!(take(&mut first, 1).await, by_partition([(1, &["added during a run"])]));
        first.commit().await.unwrap();
        drop(first);

        cluster.configure_channel(CHANNEL, &["--partitions", "3"]);
        append(&client, 0, &["after"]).await;
        append(&client, 2, &["added between runs"]).await;
        let mut second = client.stream(CHANNEL, options).await.unwrap();

        assert_eq!(take(&mut second, 2).await, by_partition([(0, &["after"]), (2, &["added between runs"])]));
    });
}

#[test]
fn a_stream_reports_removed_records_and_ends_with_its_channel() {
    let cluster = Cluster::of(1);
    cluster.create(CHANNEL, &[]);
    run(async {
        let client = connect(&cluster).await;
        let mut stream = client.stream(CHANNEL, StreamOptions::default()).await.unwrap();
        append(&client, 0, &["removed"]).await;
        append(&client, 0, &["kept"]).await;
        client.admin().trim(CHANNEL, client.log(CHANNEL, 0).await.unwrap(), Offset(1)).await.unwrap();

        let gap = stream.next().await.unwrap().unwrap_err();
        assert!(
            matches!(gap.reply().map(|reply| &reply.code), Some(ErrorCode::OffsetOutOfRange { .. })),
            "{gap}"
        );
        assert_eq!(take(&mut stream, 1).await, by_partition([(0, &["kept"])]));

        cluster.delete(CHANNEL);
        let rest: Vec<_> = tokio::time::timeout(TIMEOUT, stream.collect()).await.unwrap();
        assert!(matches!(rest.as_slice(), [Err(_)]), "{rest:?}");
    });
}

/// Story: idle partitions held all fetches of the connection for their whole wait, so a record of the last one came seconds late.
#[test]
fn idle_partitions_of_a_stream_do_not_hold_back_a_record() {
    let cluster = Cluster::of(1);
    cluster.create(CHANNEL, &["--partitions", "1000"]);
    run(async {
        let client = connect(&cluster).await;
        append(&client, 999, &["in the last partition"]).await;
        // Eight turns of this length are longer than the test waits.
        let consumer = ConsumerOptions { max_wait: TIMEOUT / 6, ..ConsumerOptions::default() };

        let mut stream =
            client.stream(CHANNEL, StreamOptions { consumer, ..StreamOptions::default() }).await.unwrap();

        assert_eq!(take(&mut stream, 1).await, by_partition([(999, &["in the last partition"])]));
    });
}

/// Story: a node that had lost the others went on serving an administrator whose password they might have changed.
#[test]
#[expect(clippy::disallowed_methods, reason = "the test writes a password")]
fn a_node_that_is_cut_off_serves_no_user() {
    let cluster = Cluster::configured(3, "[access]\nadmins = [\"client:client\", \"user:root\"]\n");
    let file = cluster.dir().join("password");
    std::fs::write(&file, "open-sesame").unwrap();
    cluster.json(&["user", "set", "root", "--password-file", file.to_str().unwrap()]);
    cluster.create(CHANNEL, &[]);
    run(async {
        let options = ClientOptions { request_timeout: Duration::from_secs(5), ..ClientOptions::default() };
        let client = Client::connect_with(&url(&cluster, "root:open-sesame@"), options).await.unwrap();
        append(&client, 0, &["secret"]).await;
        let on_node = ConsumerOptions { node: Some(2), ..ConsumerOptions::default() };
        let mut consumer = client.consumer(CHANNEL, 0, Start::Offset(Offset(0)), on_node).await.unwrap();
        let has_record = async || !consumer.poll().await.unwrap().records.is_empty();
        tidelog_testkit::eventually_async("the node has the record", has_record).await;

        cluster.kill(0);
        cluster.kill(1);
        eventually("the node is cut off", || cluster.log(2).contains("E1273"));
        consumer.seek(Offset(0));

        consumer.poll().await.unwrap_err();
    });
}
