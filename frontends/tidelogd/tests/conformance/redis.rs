//! A Redis client, and the tests of what only `examples/redis-streams` does.

use redis_protocol::resp2::decode::decode;
use redis_protocol::resp2::types::OwnedFrame;
use tidelog_messages::access::Operation::{Read, Write};
use tidelog_messages::protocol::{AccessRequest, typed};
use tidelog_messages::quotas::{Entity, QuotaChange, Rates};
use tidelog_wire::ids::Offset;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::scene::{CHANNEL, Scene};
use super::{FrontEnd, LARGE_BYTES};

pub(super) struct Redis {
    pub(super) stream: TcpStream,
    received: Vec<u8>,
}

impl Redis {
    pub(super) const fn over(stream: TcpStream) -> Self {
        Self { stream, received: Vec::new() }
    }

    async fn connect(scene: &Scene) -> Self {
        Self::over(TcpStream::connect(scene.address(FrontEnd::Redis)).await.unwrap())
    }

    pub(super) async fn send(&mut self, words: &[&str]) {
        let strings: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
        self.stream.write_all(format!("*{}\r\n{strings}", words.len()).as_bytes()).await.unwrap();
    }

    /// The next reply. `None` if the node has closed the connection.
    pub(super) async fn reply(&mut self) -> Option<OwnedFrame> {
        loop {
            if let Some((frame, length)) = decode(&self.received).unwrap() {
                self.received.drain(..length);
                return Some(frame);
            }
            self.stream.read_buf(&mut self.received).await.ok().filter(|bytes| *bytes > 0)?;
        }
    }

    pub(super) async fn ask(&mut self, words: &[&str]) -> Option<OwnedFrame> {
        self.send(words).await;
        self.reply().await
    }

    /// Sends a line as `redis-cli` does, and returns the words of the reply as a line.
    async fn say(&mut self, line: &str) -> String {
        words(&self.ask(&line.split(' ').collect::<Vec<_>>()).await.unwrap()).join(" ")
    }
}

/// All strings of a reply.
pub(super) fn words(frame: &OwnedFrame) -> Vec<String> {
    match frame {
        OwnedFrame::Array(frames) => frames.iter().flat_map(words).collect(),
        OwnedFrame::SimpleString(bytes) | OwnedFrame::BulkString(bytes) => {
            vec![String::from_utf8(bytes.clone()).unwrap()]
        }
        OwnedFrame::Error(text) => vec![text.clone()],
        OwnedFrame::Integer(number) => vec![number.to_string()],
        OwnedFrame::Null => vec!["(nil)".to_owned()],
    }
}

async fn logged_in(scene: &Scene) -> Redis {
    scene.user("shop", &[Read, Write]).await;
    let mut client = Redis::connect(scene).await;
    assert_eq!(client.say("AUTH shop sesame").await, "OK");
    client
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_are_records_and_ids_select_them_as_in_redis() {
    let scene = Scene::start().await;
    let mut client = logged_in(&scene).await;
    let mut waiting = Redis::connect(&scene).await;
    assert!(waiting.say("XRANGE orders - +").await.starts_with("NOAUTH "));
    assert!(waiting.say("AUTH shop guess").await.starts_with("WRONGPASS "));
    assert_eq!(waiting.say("AUTH shop sesame").await, "OK");
    waiting.send(&["XREAD", "BLOCK", "0", "STREAMS", CHANNEL, "0"]).await;
    assert_eq!(client.say("XREAD BLOCK 200 STREAMS orders 0").await, "(nil)");

    assert_eq!(client.say("XADD orders * value a").await, "0-1");
    assert_eq!(words(&waiting.reply().await.unwrap()), ["orders", "0-1", "value", "a"]);
    for (command, reply) in [
        ("xadd orders * region eu value b key k", "1-1"),
        ("XADD orders * value c", "2-1"),
        ("XRANGE orders - +", "0-1 value a 1-1 key k value b region eu 2-1 value c"),
        ("XRANGE orders - + COUNT 1", "0-1 value a"),
        ("XRANGE orders 0 0", "0-1 value a"),
        ("XRANGE orders - (1-1", "0-1 value a"),
        ("XRANGE orders (1-1 +", "2-1 value c"),
        ("XRANGE orders 1-2 9", "2-1 value c"),
        ("XRANGE orders (2-1 +", ""),
        ("XRANGE orders 2 1", ""),
        ("XREAD COUNT 1 STREAMS orders 0-0", "orders 0-1 value a"),
        ("XREAD STREAMS orders 1-1", "orders 2-1 value c"),
        ("XREAD STREAMS orders 2-1", "(nil)"),
        ("XREAD BLOCK 1 STREAMS orders $", "(nil)"),
        ("XADD orders * value", "ERR syntax error"),
        ("PING", "PONG"),
        ("QUIT", "OK"),
    ] {
        assert_eq!(client.say(command).await, reply, "{command}");
    }

    assert_eq!(client.reply().await, None);
    assert_eq!(scene.values().await, ["a", "b", "c"]);
    scene.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reply_never_hides_that_entries_are_missing() {
    let scene = Scene::start().await;
    let mut client = logged_in(&scene).await;
    for value in ["a", "b", "c"] {
        scene.append(value).await;
    }

    scene.ask(typed::trim(scene.log, Offset(2))).await;
    assert_eq!(client.say("XRANGE orders - +").await, "2-1 value c");
    let removed = client.say("XREAD STREAMS orders 0-1").await;
    assert!(removed.starts_with("ERR 1 of the offsets 1..2 "), "{removed}");
    let unavailable = client.say("XREAD STREAMS orders 9-1").await;
    assert!(unavailable.starts_with("ERR "), "{unavailable}");

    for _ in 0..3 {
        scene.append(&"x".repeat(LARGE_BYTES)).await;
    }
    assert!(client.say("XRANGE orders - +").await.starts_with("ERR the range does not fit"));
    scene.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hostile_bytes_end_only_their_connection() {
    let scene = Scene::start().await;
    let mut client = logged_in(&scene).await;
    let nested = "*1\r\n".repeat(4_000);
    let endless_length = format!("*1\r\n${}", "1".repeat(100));
    let large_before_login = format!("*1\r\n$99999\r\n{}", "x".repeat(17_000));

    for bytes in [&nested, &endless_length, &large_before_login, "*99999999\r\n", "*1\r\n$-1\r\n", "PING\r\n"]
    {
        let mut hostile = Redis::connect(&scene).await;
        hostile.stream.write_all(bytes.as_bytes()).await.unwrap();
        // A reset may overtake the error.
        assert!(matches!(hostile.reply().await, Some(OwnedFrame::Error(_)) | None));
        assert_eq!(hostile.reply().await, None);
    }

    assert!(client.say("XADD two\r\n+lines * value a").await.starts_with("ERR "));
    assert_eq!(client.say("PING").await, "PONG");
    scene.stop().await;
}

/// Regression: behind an open transaction, `XRANGE` said that the stream had no entries, although it had acknowledged one.
#[tokio::test(flavor = "multi_thread")]
async fn entries_behind_an_open_transaction_are_not_reported_as_absent() {
    let scene = Scene::start().await;
    let mut client = logged_in(&scene).await;
    let mut producer = super::Producer::start(scene.kafka_for_admins(), "shop", super::NEW).await;
    producer.write(0, 0, 7).await;
    scene.append("after").await;

    for command in ["XRANGE orders - +", "XREAD STREAMS orders 0"] {
        let reply = client.say(command).await;
        assert!(reply.starts_with("ERR an open transaction"), "{command}: {reply}");
    }
    scene.stop().await;
}

/// Regression: a client closed its side behind its commands, as `nc -N` does. An append that waited for more than 2 s
/// then ended without an answer.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_has_closed_its_side_gets_its_answers_but_waits_for_no_record() {
    let scene = Scene::start().await;
    let mut client = logged_in(&scene).await;
    let rates = Rates { produce: Some(1_000), consume: None };
    let change = Box::new(QuotaChange::set(Entity::of_texts(Some("shop"), None), rates));
    scene.change_access(AccessRequest::ChangeQuota { change, dry_run: false }).await;

    // The second append waits 3 s for the quota.
    client.send(&["XADD", CHANNEL, "*", "value", &"x".repeat(3_000)]).await;
    client.send(&["XADD", CHANNEL, "*", "value", "last"]).await;
    client.send(&["XREAD", "BLOCK", "0", "STREAMS", CHANNEL, "$"]).await;
    client.stream.shutdown().await.unwrap();

    assert_eq!(words(&client.reply().await.unwrap()), ["0-1"]);
    assert_eq!(words(&client.reply().await.unwrap()), ["1-1"]);
    assert_eq!(client.reply().await, None);
    scene.stop().await;
}
