//! The same calls in each of the four protocols. No call retries, so a test sees each refusal.

use std::net::SocketAddr;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use redis_protocol::resp2::types::OwnedFrame;
use serde_json::Value;
use tidelog_messages::kafka::{self, ApiKey, Request, Response};
use tidelog_messages::protocol::{self, Answer, Isolation};
use tidelog_wire::batch::{AnyBatch, BatchLimits};
use tidelog_wire::ids::{LogId, NodeId, Offset};
use tidelog_wire::records::Records;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};

use super::FrontEnd;
use super::redis::Redis;
use super::scene::{CHANNEL, PASSWORD, Scene, User};
use crate::cluster;
use crate::kafka::{fetch, produce, produced};
use crate::kafka_client::{self, ask};

/// The receive window of each client. With a large one, the buffers of the transport would take a whole answer.
const WINDOW_BYTES: u32 = 32 << 10;
const FETCH_VERSION: i16 = 11;
/// A node has few native connections, so clients share them.
const STREAMS_PER_CONNECTION: usize = 8;

/// Why a call has failed, in the terms of no protocol.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    Denied,
    TooLarge,
    /// The node has refused the login, or has closed the connection.
    LoggedOut,
    Other(String),
}

pub(super) enum Client {
    Native {
        stream: cluster::Client,
        log: LogId,
    },
    Kafka(kafka_client::Client),
    /// Each request has its own connection. `answer` is that of the last read.
    Http {
        address: SocketAddr,
        login: String,
        answer: Option<TcpStream>,
    },
    Redis(Redis),
}

impl Client {
    /// Connects, and logs in.
    pub(super) async fn connect(scene: &Scene, front_end: FrontEnd, user: &User) -> Result<Self, Refusal> {
        let address = scene.address(front_end);
        match front_end {
            FrontEnd::Native => {
                let stream =
                    cluster::Client::connect_as(address, NodeId(0), &user.credentials, Some(WINDOW_BYTES));
                Ok(Self::Native { stream: stream.await.ok_or(Refusal::LoggedOut)?, log: scene.log })
            }
            FrontEnd::Kafka => {
                let mut client = kafka_client::Client::over(dial(address).await);
                ask!(client, 1, SaslHandshake, kafka::SaslHandshakeRequest { mechanism: "PLAIN".to_owned() });
                let auth_bytes = kafka::Secret(format!("\0{}\0{PASSWORD}", user.name).into());
                let login = ask!(client, 2, SaslAuthenticate, kafka::SaslAuthenticateRequest { auth_bytes });
                kafka_result(login.error_code).map(|()| Self::Kafka(client))
            }
            FrontEnd::Http => {
                let login = BASE64_STANDARD.encode(format!("{}:{PASSWORD}", user.name));
                http_answer(http_request(address, &login, "GET /v1/channels", "").await).await?;
                Ok(Self::Http { address, login, answer: None })
            }
            FrontEnd::Redis => {
                let mut client = Redis::over(dial(address).await);
                redis_result(client.ask(&["AUTH", user.name, PASSWORD]).await).map(|_| Self::Redis(client))
            }
        }
    }

    /// Connects so many clients of one user.
    pub(super) async fn connect_many(
        scene: &Scene,
        front_end: FrontEnd,
        user: &User,
        count: usize,
    ) -> Vec<Self> {
        let mut clients = Vec::new();
        for number in 0..count {
            clients.push(match clients.last() {
                Some(Self::Native { stream, log }) if number % STREAMS_PER_CONNECTION > 0 => {
                    Self::Native { stream: stream.another_stream().await, log: *log }
                }
                Some(_) | None => Self::connect(scene, front_end, user).await.unwrap(),
            });
        }
        clients
    }

    /// Appends one record.
    pub(super) async fn append(&mut self, value: &str) -> Result<(), Refusal> {
        let batch = || cluster::batch_of(&[value.to_owned()]);
        match self {
            Self::Native { stream, log } => {
                stream.send(0, &protocol::Request::Produce { log: *log }, &batch()).await;
                native_answer(stream).await.map(drop)
            }
            Self::Kafka(client) => {
                let request = Request::Produce(produce(0, batch(), -1));
                kafka_result(produced(client.ask(9, request).await).error_code)
            }
            Self::Http { address, login, .. } => {
                let target = format!("POST /v1/channels/{CHANNEL}/raw");
                http_answer(http_request(*address, login, &target, value).await).await.map(drop)
            }
            Self::Redis(client) => {
                redis_result(client.ask(&["XADD", CHANNEL, "*", "value", value]).await).map(drop)
            }
        }
    }

    /// The committed values from the offset `from` on, as far as one answer has them.
    pub(super) async fn read(&mut self, from: u64, wait: Duration) -> Result<Vec<String>, Refusal> {
        self.begin_read(from, wait).await;
        self.finish_read().await
    }

    /// Sends the request of a read. `wait` is at least 1 ms, because 0 means no limit in Redis.
    pub(super) async fn begin_read(&mut self, from: u64, wait: Duration) {
        let wait_ms = u32::try_from(wait.as_millis()).unwrap();
        match self {
            Self::Native { stream, log } => {
                let request = protocol::FetchRequest {
                    log: *log,
                    offset: Offset(from),
                    max_bytes: 1 << 20,
                    min_bytes: 1,
                    max_wait_ms: wait_ms,
                    any_replica: false,
                    isolation: Isolation::Committed,
                };
                stream.send(0, &protocol::Request::Fetch(request), &[]).await;
            }
            Self::Kafka(client) => {
                let any = fetch(&[(0, from.try_into().unwrap(), 1 << 20)], 1, wait_ms.try_into().unwrap());
                let committed = kafka::FetchRequest { isolation_level: 1, ..any };
                client.send(FETCH_VERSION, &Request::Fetch(committed)).await;
            }
            Self::Http { address, login, answer } => {
                let target = format!("GET /v1/channels/{CHANNEL}/records?offset={from}&wait_ms={wait_ms}");
                *answer = Some(http_request(*address, login, &target, "").await);
            }
            Self::Redis(client) => {
                let words = ["XREAD", "BLOCK", &wait_ms.to_string(), "STREAMS", CHANNEL, &from.to_string()];
                client.send(&words).await;
            }
        }
    }

    /// Receives the answer to [`Client::begin_read`].
    pub(super) async fn finish_read(&mut self) -> Result<Vec<String>, Refusal> {
        match self {
            Self::Native { stream, .. } => Ok(values(native_answer(stream).await?, &[])),
            Self::Kafka(client) => {
                let (_, answer) =
                    client.receive(ApiKey::Fetch, FETCH_VERSION).await.ok_or(Refusal::LoggedOut)?;
                let Response::Fetch(answer) = answer else { panic!("{answer:?}") };
                // A fetch that has waited too long for its quota has no partitions.
                let Some(data) = answer.responses.first().and_then(|topic| topic.partitions.first()) else {
                    return Ok(Vec::new());
                };
                kafka_result(data.error_code)?;
                Ok(values(data.records.clone().joined(), data.aborted_transactions.as_deref().unwrap_or(&[])))
            }
            Self::Http { answer, .. } => {
                let page = http_answer(answer.take().unwrap()).await?;
                let value = |record: &Value| record["value"]["text"].as_str().unwrap().to_owned();
                Ok(page["records"].as_array().unwrap().iter().map(value).collect())
            }
            Self::Redis(client) => {
                let words = super::redis::words(&redis_result(client.reply().await)?);
                Ok(words.windows(2).filter(|pair| pair[0] == "value").map(|pair| pair[1].clone()).collect())
            }
        }
    }

    /// Receives only the first bytes of the answer to [`Client::begin_read`]. Returns whether the answer has records.
    pub(super) async fn peek(&mut self) -> bool {
        /// An answer without records is shorter.
        const LARGE: u32 = 10_000;
        async fn first<const N: usize>(stream: &mut (impl AsyncRead + Unpin)) -> Option<[u8; N]> {
            let mut bytes = [0; N];
            stream.read_exact(&mut bytes).await.ok().map(|_| bytes)
        }
        match self {
            Self::Native { stream, .. } => {
                stream.receive.read_u32_le().await.is_ok_and(|length| length > LARGE)
            }
            Self::Kafka(client) => client.stream.read_u32().await.is_ok_and(|length| length > LARGE),
            Self::Http { answer, .. } => first(answer.as_mut().unwrap()).await == Some(*b"HTTP/1.0 200"),
            Self::Redis(client) => first(&mut client.stream).await == Some(*b"*"),
        }
    }
}

/// Connects with the packets and the window of a slow link.
async fn dial(address: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket2::SockRef::from(&socket).set_tcp_mss(1400).unwrap();
    socket.set_recv_buffer_size(WINDOW_BYTES).unwrap();
    socket.connect(address).await.unwrap()
}

/// The values in batches, as a consumer gives them to its program. No test has a producer that aborts and then commits.
fn values(mut batches: Bytes, aborted: &[kafka::AbortedTransaction]) -> Vec<String> {
    let mut values = Vec::new();
    while let Some(batch) = AnyBatch::take_first(&mut batches, BatchLimits::CAP).unwrap() {
        if batch.is_control() || (batch.is_transactional() && !aborted.is_empty()) {
            continue;
        }
        for record in Records::of(&batch).unwrap() {
            values.push(String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap());
        }
    }
    values
}

/// The payload of the next answer.
async fn native_answer(stream: &mut cluster::Client) -> Result<Bytes, Refusal> {
    let frame = stream.answer().await.ok_or(Refusal::LoggedOut)?;
    match frame.answer {
        Ok(Answer::Produced { .. } | Answer::Fetched { .. }) => Ok(frame.payload),
        Err(error) if error.code == protocol::ErrorCode::Unauthorized => Err(Refusal::Denied),
        Err(protocol::ErrorReply { code: protocol::ErrorCode::BatchTooLarge { .. }, .. }) => {
            Err(Refusal::TooLarge)
        }
        other => Err(Refusal::Other(format!("{other:?}"))),
    }
}

fn kafka_result(code: kafka::ErrorCode) -> Result<(), Refusal> {
    match code {
        kafka::ErrorCode::NONE => Ok(()),
        kafka::ErrorCode::TOPIC_AUTHORIZATION_FAILED => Err(Refusal::Denied),
        kafka::ErrorCode::MESSAGE_TOO_LARGE => Err(Refusal::TooLarge),
        kafka::ErrorCode::SASL_AUTHENTICATION_FAILED => Err(Refusal::LoggedOut),
        other => Err(Refusal::Other(format!("{other:?}"))),
    }
}

/// Sends a request in version 1.0, so that the end of the connection is the end of the answer.
async fn http_request(address: SocketAddr, login: &str, target: &str, body: &str) -> TcpStream {
    let headers =
        format!("Host: localhost\r\nAuthorization: Basic {login}\r\nContent-Length: {}", body.len());
    let mut stream = dial(address).await;
    // The node may refuse a request before it has read the body.
    drop(stream.write_all(format!("{target} HTTP/1.0\r\n{headers}\r\n\r\n{body}").as_bytes()).await);
    stream
}

async fn http_answer(mut stream: TcpStream) -> Result<Value, Refusal> {
    let mut answer = Vec::new();
    drop(stream.read_to_end(&mut answer).await);
    let answer = String::from_utf8(answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or_default();
    match head.split(' ').nth(1) {
        Some("200" | "201") => serde_json::from_str(body).map_err(|error| Refusal::Other(error.to_string())),
        Some("401") => Err(Refusal::LoggedOut),
        Some("403") => Err(Refusal::Denied),
        Some("413") => Err(Refusal::TooLarge),
        Some(_) | None => Err(Refusal::Other(answer)),
    }
}

fn redis_result(reply: Option<OwnedFrame>) -> Result<OwnedFrame, Refusal> {
    let reply = reply.ok_or(Refusal::LoggedOut)?;
    let OwnedFrame::Error(text) = reply else { return Ok(reply) };
    Err(match text.split(' ').nth(1) {
        Some("E2270") => Refusal::Denied,
        Some("E2107") => Refusal::TooLarge,
        Some("E2251" | "E2750") => Refusal::LoggedOut,
        Some(_) | None => Refusal::Other(text),
    })
}
