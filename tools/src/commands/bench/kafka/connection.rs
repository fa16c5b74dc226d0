//! A connection to a Kafka broker, and everything that can go wrong with brokers.
//!
//! A new connection starts TLS, asks for the broker's versions, and logs in, as far as `security` says so.
//! Each request has the highest version that both sides know.
//!
//! A broker is not trusted. The size of a response has a limit, the codec checks each length, and each
//! wait ends. Its texts cannot control a terminal.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use rustls::pki_types::ServerName;
use tidelog_wire::kafka::{
    ApiKey, ApiVersion, ApiVersionsRequest, DecodeError, ErrorCode, Request, Response, decode_response,
    encode_request, frame_bytes,
};
use tidelog_wire::limits::{KIB, MIB};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;

use super::security::Security;
use crate::output::printable;

pub(super) const CLIENT_ID: &str = "tidelog-bench";
/// The time that a request gives the broker.
pub(super) const TIMEOUT_MS: i32 = 30_000;
/// Longest wait for a response. A broker that works reports its own timeout before.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// No attempt of [`retried`] starts later than this after the first.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const RESPONSE_BYTES_MAX: usize = 4 * MIB;
const READ_BYTES: usize = 4 * KIB;
/// Codes of a cluster that elects leaders, spreads the news of a topic, or prepares its first producer ids.
const TRANSIENT: [ErrorCode; 12] = [
    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode::LEADER_NOT_AVAILABLE,
    ErrorCode::NOT_LEADER_OR_FOLLOWER,
    ErrorCode::REQUEST_TIMED_OUT,
    ErrorCode::BROKER_NOT_AVAILABLE,
    ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode::COORDINATOR_NOT_AVAILABLE,
    ErrorCode::NOT_COORDINATOR,
    ErrorCode::NOT_ENOUGH_REPLICAS,
    ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    ErrorCode::NOT_CONTROLLER,
    ErrorCode::THROTTLING_QUOTA_EXCEEDED,
];

/// The content of the response to a request. Returns from the function after a fault.
macro_rules! ask {
    ($connection:ident, $api:ident, $request:ident) => {{
        let Response::$api(response) = $connection.ask(&Request::$api($request)).await? else {
            unreachable!("the decoder gets the API of the request");
        };
        response
    }};
}
pub(super) use ask;

/// Why a step has failed. It becomes the cause in an error with a code.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error("the connection to {address} failed: {source}")]
    Connection { address: String, source: io::Error },
    #[error("{address} sent {found}, expected a Kafka response")]
    Malformed { address: String, found: String },
    #[error("the login at {address} failed: the broker sent no {expected}")]
    Unproven { address: String, expected: String },
    #[error("{address} supports {} in none of the versions {first} to {last}", api.name())]
    Version { address: String, api: ApiKey, first: i16, last: i16 },
    #[error("{address} answered {} with {code}{message}", api.name())]
    Refused { address: String, api: ApiKey, code: ErrorCode, message: String },
    #[error("partition {partition} has no leader")]
    NoLeader { partition: i32 },
    #[error("partition {partition} has {found} replicas in sync, expected {expected}")]
    NotInSync { partition: i32, found: usize, expected: usize },
    #[error("the leader of partition {partition} changed from {before} to {after}")]
    LeaderChanged { partition: i32, before: String, after: String },
    #[error("partition {partition} ends at offset {found}, but {expected} records were acknowledged")]
    EndOffset { partition: i32, found: i64, expected: u64 },
}

impl Fault {
    fn is_transient(&self) -> bool {
        match self {
            Self::Refused { code, .. } => TRANSIENT.contains(code),
            Self::Connection { .. }
            | Self::NoLeader { .. }
            | Self::NotInSync { .. }
            | Self::LeaderChanged { .. } => true,
            Self::Malformed { .. }
            | Self::Unproven { .. }
            | Self::Version { .. }
            | Self::EndOffset { .. } => false,
        }
    }
}

/// Repeats `attempt` after faults that may pass. A measurement never retries.
pub(super) async fn retried<T, F>(attempt: impl Fn() -> F) -> Result<T, Fault>
where
    F: Future<Output = Result<T, Fault>>,
{
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match Box::pin(attempt()).await {
            Err(fault) if fault.is_transient() && Instant::now() < deadline => sleep(RETRY_PAUSE).await,
            done => return done,
        }
    }
}

/// The result of [`Connection::exchange`].
pub(super) enum Step {
    /// The socket has taken so many bytes.
    Sent(usize),
    /// The next response, without its length prefix.
    Received(Bytes),
}

type Reader = Box<dyn AsyncRead + Send + Unpin>;
type Writer = Box<dyn AsyncWrite + Send + Unpin>;

async fn connect(address: &str, security: &Security) -> io::Result<(Reader, Writer)> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let Some(config) = &security.tls else {
        let (reader, writer) = stream.into_split();
        let halves: (Reader, Writer) = (Box::new(reader), Box::new(writer));
        return Ok(halves);
    };
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let secured = TlsConnector::from(Arc::clone(config)).connect(name, stream).await;
    // The message may have names from the broker's certificate.
    let secured = secured.map_err(|error| io::Error::other(printable(&format!("TLS handshake: {error}"))))?;
    let (reader, writer) = tokio::io::split(secured);
    let halves: (Reader, Writer) = (Box::new(reader), Box::new(writer));
    Ok(halves)
}

/// Writes a part of `unsent`. If that is empty, it only flushes and never succeeds: TLS keeps the end of a
/// request while the socket is full.
async fn write(writer: &mut Writer, unsent: &[u8]) -> io::Result<usize> {
    if unsent.is_empty() {
        writer.flush().await?;
        return std::future::pending().await;
    }
    writer.write(unsent).await
}

/// Do not use a connection after a fault.
pub(super) struct Connection {
    address: String,
    reader: Reader,
    writer: Writer,
    versions: Vec<ApiVersion>,
    input: BytesMut,
    /// Correlation id of the last request.
    asked: i32,
    /// Correlation id of the last response.
    answered: i32,
}

impl Connection {
    pub(super) async fn open(address: &str, security: &Security) -> Result<Self, Fault> {
        let failed = |source: io::Error| Fault::Connection { address: address.to_owned(), source };
        let connected = timeout(CONNECT_TIMEOUT, Box::pin(connect(address, security))).await;
        let (reader, writer) =
            connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(failed)?;
        let mut connection = Box::pin(Self::over(address, reader, writer)).await?;
        if let Some(login) = &security.login {
            Box::pin(login.run(&mut connection)).await?;
        }
        Ok(connection)
    }

    /// Asks for the versions of the broker at the other end of a stream.
    pub(super) async fn over(address: &str, reader: Reader, writer: Writer) -> Result<Self, Fault> {
        let (address, versions, input) = (address.to_owned(), Vec::new(), BytesMut::new());
        let mut connection = Self { address, reader, writer, versions, input, asked: 0, answered: 0 };
        let request = Request::ApiVersions(ApiVersionsRequest::default());
        if let Response::ApiVersions(response) = connection.ask(&request).await? {
            connection.check(ApiKey::ApiVersions, response.error_code, None)?;
            connection.versions = response.api_keys;
        }
        Ok(connection)
    }

    /// The version for requests of `api`.
    pub(super) fn version(&self, api: ApiKey) -> Result<i16, Fault> {
        if api == ApiKey::ApiVersions {
            return Ok(0);
        }
        // An older `Metadata` may create the topic that it asks for. A newer `Produce` needs the topic's id.
        // After an older `SaslHandshake`, the messages of the login have no Kafka frames.
        let first = if api == ApiKey::Metadata {
            4
        } else if api == ApiKey::SaslHandshake {
            1
        } else {
            *api.versions().start()
        };
        let last = if api == ApiKey::Produce { 12 } else { *api.versions().end() };
        let offered = self.versions.iter().find(|offered| offered.api_key == api.number());
        match offered.filter(|offered| offered.min_version <= last && first <= offered.max_version) {
            Some(offered) => Ok(offered.max_version.min(last)),
            None => Err(Fault::Version { address: self.address.clone(), api, first, last }),
        }
    }

    /// Sends a request while no other is in flight. The response belongs to its API.
    pub(super) async fn ask(&mut self, request: &Request) -> Result<Response, Fault> {
        let version = self.version(request.api())?;
        let mut unsent = encode_request(version, self.next_id(), Some(CLIENT_ID), request);
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        loop {
            let step = tokio::time::timeout_at(deadline, self.exchange(&unsent)).await;
            match step.map_err(|_| self.silent())?? {
                Step::Sent(bytes) => unsent.advance(bytes),
                Step::Received(frame) => return self.decode(request.api(), version, frame),
            }
        }
    }

    /// The correlation id for the next request.
    pub(super) fn next_id(&mut self) -> i32 {
        self.asked = self.asked.wrapping_add(1);
        self.asked
    }

    /// Waits until a response has arrived, or the socket has taken a part of `unsent`. Dropping the future
    /// loses no bytes.
    pub(super) async fn exchange(&mut self, unsent: &[u8]) -> Result<Step, Fault> {
        loop {
            if let Some(prefix) = self.input.first_chunk::<4>() {
                let bytes =
                    frame_bytes(*prefix, RESPONSE_BYTES_MAX).map_err(|error| self.undecoded(&error))?;
                if self.input.len() >= 4 + bytes {
                    self.input.advance(4);
                    return Ok(Step::Received(self.input.split_to(bytes).freeze()));
                }
            }
            self.input.reserve(READ_BYTES);
            let (moved, is_write) = tokio::select! {
                biased;
                read = self.reader.read_buf(&mut self.input) => (read, false),
                written = write(&mut self.writer, unsent) => (written, true),
            };
            match moved.map_err(|source| self.failed(source))? {
                0 => return Err(self.failed(io::Error::other("the broker closed it"))),
                bytes if is_write => return Ok(Step::Sent(bytes)),
                _ => {}
            }
        }
    }

    /// Decodes the response to the oldest request in flight.
    pub(super) fn decode(&mut self, api: ApiKey, version: i16, frame: Bytes) -> Result<Response, Fault> {
        let (id, response) = decode_response(api, version, frame).map_err(|error| self.undecoded(&error))?;
        self.answered = self.answered.wrapping_add(1);
        if id != self.answered {
            return Err(self.malformed(format!("the correlation id {id} instead of {}", self.answered)));
        }
        Ok(response)
    }

    /// Fails unless `code` means success.
    pub(super) fn check(&self, api: ApiKey, code: ErrorCode, message: Option<&str>) -> Result<(), Fault> {
        if code == ErrorCode::NONE {
            return Ok(());
        }
        let message = message.map(|message| format!(": {}", printable(message))).unwrap_or_default();
        Err(Fault::Refused { address: self.address.clone(), api, code, message })
    }

    pub(super) fn malformed(&self, found: String) -> Fault {
        Fault::Malformed { address: self.address.clone(), found }
    }

    pub(super) fn unproven(&self, expected: String) -> Fault {
        Fault::Unproven { address: self.address.clone(), expected }
    }

    /// The fault after [`RESPONSE_TIMEOUT`].
    pub(super) fn silent(&self) -> Fault {
        self.failed(io::Error::other(format!("no response within {} s", RESPONSE_TIMEOUT.as_secs())))
    }

    pub(super) fn failed(&self, source: io::Error) -> Fault {
        Fault::Connection { address: self.address.clone(), source }
    }

    /// The decoder's own messages are for a server, and blame the client.
    fn undecoded(&self, error: &DecodeError) -> Fault {
        self.malformed(match error {
            DecodeError::FrameSize { found, .. } => format!("a frame of {found} bytes"),
            DecodeError::Malformed { field, problem, .. } => format!("a frame whose `{field}` {problem}"),
            DecodeError::Unsupported { api, .. } => format!("a frame of API {api}"),
        })
    }
}
