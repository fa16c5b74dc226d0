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
use tidelog_messages::kafka::{
    ApiKey, ApiVersion, ApiVersionsRequest, DecodeError, ErrorCode, Request, Response, decode_response,
    encode_request, frame_bytes,
};
use tidelog_wire::limits::{KAFKA_FRAME_BYTES_BEFORE_LOGIN, KAFKA_FRAME_BYTES_MAX, KIB};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;

use super::security::Security;
use crate::login::Login;
use crate::printable;

/// Longest wait for a response. A broker that works reports its own timeout before.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const READ_BYTES: usize = 4 * KIB;

/// Why a step has failed. It becomes the cause in an error with a code.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the message of each variant describes it")]
pub enum Fault {
    #[error("the connection to {address} failed: {source}")]
    Connection { address: String, source: io::Error },
    #[error("the connection to {address} failed: TLS: {cause}")]
    Tls { address: String, cause: String },
    #[error("{address} sent {found}, expected a Kafka response")]
    Malformed { address: String, found: String },
    #[error("the login at {address} failed: the broker sent no {expected}")]
    Unproven { address: String, expected: String },
    #[error("the login with a token failed at {address}: {cause}")]
    Token { address: String, cause: String },
    #[error("{address} supports {} in none of the versions {first} to {last}", api.name())]
    Version { address: String, api: ApiKey, first: i16, last: i16 },
    #[error("{address} answered {} with {code}{message}", api.name())]
    Refused { address: String, api: ApiKey, code: ErrorCode, message: String },
}

/// The result of [`Connection::exchange`].
pub enum Step {
    /// The socket has taken so many bytes.
    Sent(usize),
    /// The next response, without its length prefix.
    Received(Bytes),
}

type Reader = Box<dyn AsyncRead + Send + Sync + Unpin>;
type Writer = Box<dyn AsyncWrite + Send + Sync + Unpin>;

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
    let secured = TlsConnector::from(Arc::clone(config)).connect(name, stream).await?;
    let (reader, writer) = tokio::io::split(secured);
    let halves: (Reader, Writer) = (Box::new(reader), Box::new(writer));
    Ok(halves)
}

fn failed(address: &str, source: io::Error) -> Fault {
    // With TLS 1.3, the refusal of a client's certificate arrives after the handshake.
    match source.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        // The message may have names from the broker's certificate.
        Some(error) => Fault::Tls { address: address.to_owned(), cause: printable(&error.to_string()) },
        None => Fault::Connection { address: address.to_owned(), source },
    }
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
pub struct Connection {
    address: String,
    reader: Reader,
    writer: Writer,
    versions: Vec<ApiVersion>,
    client_id: &'static str,
    login: Option<Arc<Login>>,
    /// From this time on, a request first renews the session.
    renew_at: Option<Instant>,
    response_bytes_max: usize,
    input: BytesMut,
    /// Correlation id of the last request.
    asked: i32,
    /// Correlation id of the last response.
    answered: i32,
}

impl Connection {
    /// Connects to `HOST:PORT`, and logs in.
    pub async fn open(address: &str, client_id: &'static str, security: &Security) -> Result<Self, Fault> {
        let connected = timeout(CONNECT_TIMEOUT, Box::pin(connect(address, security))).await;
        let halves = connected
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            .map_err(|source| failed(address, source))?;
        Box::pin(Self::over(address, client_id, security, halves)).await
    }

    /// Asks for the versions of the broker at the other end of a stream, and logs in.
    pub(crate) async fn over(
        address: &str,
        client_id: &'static str,
        security: &Security,
        (reader, writer): (Reader, Writer),
    ) -> Result<Self, Fault> {
        let mut connection = Self {
            address: address.to_owned(),
            reader,
            writer,
            versions: Vec::new(),
            client_id,
            login: security.login.clone(),
            renew_at: None,
            response_bytes_max: KAFKA_FRAME_BYTES_BEFORE_LOGIN,
            input: BytesMut::new(),
            asked: 0,
            answered: 0,
        };

        let request = Request::ApiVersions(ApiVersionsRequest::default());
        if let Response::ApiVersions(response) = connection.before_login(&request).await? {
            connection.check(ApiKey::ApiVersions, response.error_code, None)?;
            connection.versions = response.api_keys;
        }

        connection.log_in().await?;
        connection.response_bytes_max = KAFKA_FRAME_BYTES_MAX;
        Ok(connection)
    }

    async fn log_in(&mut self) -> Result<(), Fault> {
        let Some(login) = self.login.clone() else { return Ok(()) };
        Box::pin(login.run(self)).await
    }

    /// Plans the next login after three quarters of the session. A lifetime of 0 has no end.
    pub(crate) fn begin_session(&mut self, lifetime_ms: i64) {
        let lifetime = u64::try_from(lifetime_ms).ok().filter(|ms| *ms > 0).map(Duration::from_millis);
        self.renew_at = lifetime.and_then(|lifetime| Instant::now().checked_add(lifetime / 4 * 3));
    }

    /// The address of the broker.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The versions that the broker offers.
    #[must_use]
    pub fn versions(&self) -> &[ApiVersion] {
        &self.versions
    }

    /// The version for requests of `api`.
    pub fn version(&self, api: ApiKey) -> Result<i16, Fault> {
        if api == ApiKey::ApiVersions {
            return Ok(0);
        }

        let (first, last) = api.client_versions().into_inner();
        api.client_version(&self.versions).ok_or_else(|| Fault::Version {
            address: self.address.clone(),
            api,
            first,
            last,
        })
    }

    /// Sends a request while no other is in flight. The response belongs to its API.
    pub async fn ask(&mut self, request: &Request) -> Result<Response, Fault> {
        self.ask_in(self.version(request.api())?, request).await
    }

    /// As [`Self::ask`], in a version that the caller has chosen. Both first renew a session that ends soon.
    pub async fn ask_in(&mut self, version: i16, request: &Request) -> Result<Response, Fault> {
        if self.renew_at.is_some_and(|at| Instant::now() >= at) {
            self.log_in().await?;
        }
        self.round_trip(version, request).await
    }

    /// Sends a request that needs no session.
    pub(crate) async fn before_login(&mut self, request: &Request) -> Result<Response, Fault> {
        self.round_trip(self.version(request.api())?, request).await
    }

    async fn round_trip(&mut self, version: i16, request: &Request) -> Result<Response, Fault> {
        let mut unsent = encode_request(version, self.next_id(), Some(self.client_id), request);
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
    pub fn next_id(&mut self) -> i32 {
        self.asked = self.asked.wrapping_add(1);
        self.asked
    }

    /// Waits until a response has arrived, or the socket has taken a part of `unsent`. Dropping the future
    /// loses no bytes.
    pub async fn exchange(&mut self, unsent: &[u8]) -> Result<Step, Fault> {
        loop {
            if let Some(prefix) = self.input.first_chunk::<4>() {
                let bytes =
                    frame_bytes(*prefix, self.response_bytes_max).map_err(|error| self.undecoded(&error))?;
                if self.input.len() >= 4 + bytes {
                    self.input.advance(4);
                    let frame = self.input.split_to(bytes).freeze();
                    if bytes > READ_BYTES {
                        // Otherwise an idle connection would keep the memory of its largest response.
                        self.input = BytesMut::from(self.input.as_ref());
                    }
                    return Ok(Step::Received(frame));
                }
                // One allocation for the whole frame, so that its records are never moved.
                self.input.reserve(4 + bytes - self.input.len());
            } else {
                self.input.reserve(READ_BYTES);
            }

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
    pub fn decode(&mut self, api: ApiKey, version: i16, frame: Bytes) -> Result<Response, Fault> {
        let (id, response) = decode_response(api, version, frame).map_err(|error| self.undecoded(&error))?;
        self.answered = self.answered.wrapping_add(1);
        if id != self.answered {
            return Err(self.malformed(format!("the correlation id {id} instead of {}", self.answered)));
        }
        Ok(response)
    }

    /// Fails unless `code` means success.
    pub fn check(&self, api: ApiKey, code: ErrorCode, message: Option<&str>) -> Result<(), Fault> {
        if code == ErrorCode::NONE {
            return Ok(());
        }

        let message = message.map(|message| format!(": {}", printable(message))).unwrap_or_default();
        Err(Fault::Refused { address: self.address.clone(), api, code, message })
    }

    /// The fault for a response that has `found`.
    #[must_use]
    pub fn malformed(&self, found: String) -> Fault {
        Fault::Malformed { address: self.address.clone(), found }
    }

    pub(crate) fn unproven(&self, expected: String) -> Fault {
        Fault::Unproven { address: self.address.clone(), expected }
    }

    /// The fault after [`RESPONSE_TIMEOUT`].
    #[must_use]
    pub fn silent(&self) -> Fault {
        self.failed(io::Error::other(format!("no response within {} s", RESPONSE_TIMEOUT.as_secs())))
    }

    pub(crate) fn failed(&self, source: io::Error) -> Fault {
        failed(&self.address, source)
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
