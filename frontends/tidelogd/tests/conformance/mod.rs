//! The rules that hold for the clients of every front-end. Each rule is one function, and one test for each front-end.
//!
//! The fourth front-end is `examples/redis-streams`. It has no code for these rules, so it shows that the session has them.

mod client;
mod redis;
mod scene;

use std::pin::Pin;
use std::time::Duration;

use futures_util::future::join_all;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tidelog_messages::access::Operation::{Read, Write};
use tidelog_messages::kafka::ErrorCode;
use tidelog_messages::protocol::AccessRequest;
use tidelog_messages::quotas::{Entity, QuotaChange, Rates};
use tidelog_testkit::sized;
use tidelog_wire::lengths::wide;
use tokio::time::{Instant, timeout};

use crate::cluster::eventually_async;
use crate::kafka::transactions::producer::{NEW, Producer};
use client::{Client, Refusal};
use scene::{MEMORY_BYTES, Scene};

/// The longest wait that all protocols allow.
const LONG: Duration = Duration::from_secs(30);
const SHORT: Duration = Duration::from_millis(1);
/// A record of this size just fits into a batch. So no answer with it can be made smaller.
const LARGE_BYTES: usize = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FrontEnd {
    Native,
    Kafka,
    Http,
    Redis,
}

impl FrontEnd {
    const ALL: [Self; 4] = [Self::Native, Self::Kafka, Self::Http, Self::Redis];

    /// Its name in the reports of a node.
    const fn name(self) -> &'static str {
        use tidelog_server::FrontEnd as _;
        match self {
            Self::Native => tidelog_native::Native::NAME,
            Self::Kafka => tidelog_kafka::Kafka::NAME,
            Self::Http => tidelog_http::Http::NAME,
            Self::Redis => tidelog_redis_streams::RedisStreams::NAME,
        }
    }
}

/// Runs one rule on a new node.
fn check(rule: impl AsyncFnOnce(&Scene, FrontEnd), front_end: FrontEnd) {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let scene = Box::pin(Scene::start()).await;
        Box::pin(rule(&scene, front_end)).await;
        scene.stop().await;
    });
}

macro_rules! for_each_front_end {
    ($($rule:ident,)+) => {$(
        mod $rule {
            for_each_front_end!($rule: native = Native, kafka = Kafka, http = Http, redis = Redis);
        }
    )+};
    ($rule:ident: $($test:ident = $front_end:ident),+) => {$(
        #[test]
        fn $test() {
            super::check(super::$rule, super::FrontEnd::$front_end);
        }
    )+};
}

for_each_front_end! {
    a_write_without_permission_is_denied,
    a_revocation_ends_a_read_that_waits,
    a_quota_slows_writes_and_reads,
    a_record_that_is_too_large_is_refused,
    a_reader_gets_no_open_or_aborted_record,
    slow_readers_stay_within_their_share,
}

async fn a_write_without_permission_is_denied(scene: &Scene, front_end: FrontEnd) {
    let reader = scene.user("reader", &[Read]).await;
    let writer = scene.user("writer", &[Write]).await;
    let mut reader = Client::connect(scene, front_end, &reader).await.unwrap();
    let mut writer = Client::connect(scene, front_end, &writer).await.unwrap();

    assert_eq!(reader.append("forged").await, Err(Refusal::Denied));
    assert_eq!(writer.append("paid").await, Ok(()));
    assert_eq!(writer.read(0, LONG).await, Err(Refusal::Denied));
    assert_eq!(reader.read(0, LONG).await.unwrap(), ["paid"]);
    assert_eq!(scene.values().await, ["paid"]);
}

async fn a_revocation_ends_a_read_that_waits(scene: &Scene, front_end: FrontEnd) {
    let user = scene.user("leaked", &[Read]).await;
    let mut client = Client::connect(scene, front_end, &user).await.unwrap();
    client.begin_read(0, LONG).await;
    // A later read has waited in vain, so the first one waits too.
    let mut later = Client::connect(scene, front_end, &user).await.unwrap();
    assert!(later.read(0, Duration::from_millis(200)).await.unwrap().is_empty());

    scene.revoke(&user).await;
    assert_eq!(client.finish_read().await, Err(Refusal::LoggedOut));
    assert_eq!(Client::connect(scene, front_end, &user).await.err(), Some(Refusal::LoggedOut));
}

/// The test demands only a least duration, so a busy machine cannot fail it.
async fn a_quota_slows_writes_and_reads(scene: &Scene, front_end: FrontEnd) {
    const RATE: u64 = 20_000;
    // The third call waits for two records of half a second each. A bucket saves up to 100 ms.
    const THREE_CALLS_MIN: Duration = Duration::from_millis(850);

    let value = "x".repeat(10_000);
    let user = scene.user("importer", &[Read, Write]).await;
    let rates = Rates { produce: Some(RATE), consume: Some(RATE) };
    let change = Box::new(QuotaChange::set(Entity::of_texts(Some(user.name), None), rates));
    scene.change_access(AccessRequest::ChangeQuota { change, dry_run: false }).await;
    let mut client = Client::connect(scene, front_end, &user).await.unwrap();

    let writing = Instant::now();
    for _ in 0..3 {
        client.append(&value).await.unwrap();
    }
    assert!(writing.elapsed() >= THREE_CALLS_MIN, "three writes took {:?}", writing.elapsed());

    let reading = Instant::now();
    for _ in 0..3 {
        eventually_async("the last record", async || client.read(2, LONG).await.unwrap() == [&*value]).await;
    }
    assert!(reading.elapsed() >= THREE_CALLS_MIN, "three reads took {:?}", reading.elapsed());
}

async fn a_record_that_is_too_large_is_refused(scene: &Scene, front_end: FrontEnd) {
    let user = scene.user("writer", &[Write]).await;
    let mut client = Client::connect(scene, front_end, &user).await.unwrap();

    assert_eq!(client.append(&"x".repeat(LARGE_BYTES / 10 * 11)).await, Err(Refusal::TooLarge));
    assert_eq!(client.append(&"x".repeat(LARGE_BYTES)).await, Ok(()));
    assert_eq!(scene.values().await.iter().map(String::len).collect::<Vec<_>>(), [LARGE_BYTES]);
}

async fn a_reader_gets_no_open_or_aborted_record(scene: &Scene, front_end: FrontEnd) {
    let user = scene.user("reader", &[Read]).await;
    let mut client = Client::connect(scene, front_end, &user).await.unwrap();
    scene.append("before").await;

    let mut producer = Producer::start(scene.kafka_for_admins(), "shop", NEW).await;
    producer.write(0, 0, 7).await;
    scene.append("after").await;
    assert_eq!(client.read(0, LONG).await.unwrap(), ["before"]);
    assert!(client.read(1, SHORT).await.unwrap().is_empty());

    assert_eq!(producer.end(false).await, ErrorCode::NONE);
    let values = eventually_async("the record behind the transaction", async || {
        Some(client.read(0, LONG).await.unwrap()).filter(|values| values.len() > 1)
    });
    assert_eq!(values.await, ["before", "after"]);
}

/// The node closes slow readers after some seconds. On a busy machine that can come first, and then the test begins again.
async fn slow_readers_stay_within_their_share(scene: &Scene, front_end: FrontEnd) {
    /// Three quarters of the memory for the responses of one front-end.
    const SHARE_BYTES: u64 = 36 << 20;
    const READERS: usize = 60;
    let value = "x".repeat(LARGE_BYTES);
    scene.append(&value).await;
    let slow = scene.user("slow", &[Read]).await;
    let other = scene.user("other", &[Read]).await;

    eventually_async("another user is served while the share is full", async || {
        let mut client = Client::connect(scene, front_end, &other).await.unwrap();
        let mut readers = Client::connect_many(scene, front_end, &slow, READERS).await;
        for reader in &mut readers {
            reader.begin_read(0, LONG).await;
        }

        let reported = eventually_async("a full share", async || scene.full_share(front_end, &slow).await);
        let share = timeout(LONG, reported).await.map_err(|_| "no share is full".to_owned())?;
        assert!(share.max <= SHARE_BYTES, "{share:?}");
        // The report includes the refused answer, which counts up to three times its size.
        assert!(share.used <= SHARE_BYTES + 4 * wide(LARGE_BYTES), "{share:?}");

        let values = client.read(0, LONG).await.map_err(|refusal| format!("{refusal:?}"))?;
        let is_still_full = scene.full_share(front_end, &slow).await.is_some();
        (values == [&*value] && is_still_full).then_some(()).ok_or_else(|| "served too late".to_owned())
    })
    .await;
}

/// The longer check `slow-readers` has the full count. The node is a process of its own, so no client counts for its memory.
#[tokio::test(flavor = "multi_thread")]
async fn slow_readers_of_all_front_ends_fit_into_the_memory_limit() {
    let count = sized(2, 200);
    let files = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files }).unwrap();

    let (scene, id) = Scene::start_process().await;
    let process = procfs::process::Process::new(id.try_into().unwrap()).unwrap();
    let peak_bytes = || process.status().unwrap().vmhwm.unwrap() << 10;
    let value = "x".repeat(LARGE_BYTES);
    scene.append(&value).await;

    let slow = scene.user("slow", &[Read]).await;
    let other = scene.user("other", &[Read]).await;
    eprintln!("peak before the readers: {} MiB", peak_bytes() >> 20);

    let mut groups = Vec::new();
    for front_end in FrontEnd::ALL {
        groups.push((front_end, Client::connect_many(&scene, front_end, &slow, count).await));
    }

    // Each slow reader takes a few bytes of its answer, and keeps its connection. Another user reads until all have theirs.
    let run = async |(front_end, readers): &mut (FrontEnd, Vec<Client>)| {
        let mut client = Client::connect(&scene, *front_end, &other).await.unwrap();
        for reader in &mut *readers {
            reader.begin_read(0, LONG).await;
        }

        let mut peeks = futures_util::future::maybe_done(join_all(readers.iter_mut().map(Client::peek)));
        let mut waits = Vec::new();
        eventually_async("each slow reader has an answer", async || {
            let asked = Instant::now();
            assert!(
                client.read(0, LONG).await.unwrap() == [&*value],
                "{front_end:?} has not served the user"
            );
            waits.push(asked.elapsed());
            timeout(Duration::from_secs(1), &mut peeks).await
        })
        .await;

        let with_record = Pin::new(&mut peeks).take_output().unwrap().iter().filter(|has| **has).count();
        let longest = waits.iter().max().unwrap();
        eprintln!(
            "{front_end:?}: {with_record} of {count} slow readers got the beginning of the record, the rest a refusal or no \
             record; another user got it {} times, each within {longest:.1?}",
            waits.len()
        );
        assert!(with_record > 0);
    };
    join_all(groups.iter_mut().map(run)).await;

    let peak = peak_bytes();
    eprintln!("peak with the readers: {} MiB, for a limit of {} MiB", peak >> 20, MEMORY_BYTES >> 20);
    assert!(peak < MEMORY_BYTES / 4 * 5);
    scene.stop().await;
}
