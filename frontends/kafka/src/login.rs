//! The login of a client with a password or a token, by SASL.
//!
//! ```text
//! Begun --handshake--> Chosen --first message of SCRAM--> Challenged --last message--> logged in
//!                        '--------- PLAIN: user and password; OAUTHBEARER: token -------^
//! ```
//! Until then, the client may only ask for the versions of the APIs, choose a mechanism and log in.
//! Its requests have at most [`KAFKA_FRAME_BYTES_BEFORE_LOGIN`], their number has a limit, and the
//! caller limits the time.
//!
//! After version 0 of the handshake, the messages have only a size before them ([`Envelope`]). Old versions of sarama send these.
//!
//! A client learns that user or password are wrong, but not which of them: an unknown user gets the
//! same messages as a known one, after the same time ([`Users`]). Neither passwords nor the names of
//! unknown users reach the log, because people sometimes type a password in the place of the name.
//!
//! | file | contents |
//! |---|---|
//! | `mechanism` | the ways to log in, and which of them a listener offers |
//! | `scram` | the messages of SCRAM-SHA-256 and SCRAM-SHA-512 |
//! | `plain` | the message of PLAIN |
//! | `bearer` | OAUTHBEARER, and the end and the renewal of its sessions |

mod bearer;
mod mechanism;
mod plain;
mod scram;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use tidelog_broker::{Broker, LoginKeys, PasswordHasher, Random as _, SystemRandom, Users};
use tidelog_messages::kafka::{
    ApiVersionsRequest, ErrorCode, Request, RequestHeader, Response, SaslAuthenticateRequest,
    SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse, Secret, decode_header,
    decode_request, encode_response_parts,
};
use tidelog_messages::protocol::TokenLogin;
use tidelog_tls::scram::ScramKeys;
use tidelog_wire::limits::KAFKA_FRAME_BYTES_BEFORE_LOGIN;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{sleep, timeout_at};

use super::apis;
use super::connection::{Arrival, CloseReason, End};
use super::frames::{FrameReader, Outbox};
pub(super) use bearer::{Interception, TokenSession};
use mechanism::Mechanism;
use scram::{Challenge, ClientFirst};

/// Most requests until a client has logged in. Clients need five.
const REQUESTS_MAX: usize = 16;
/// A failed login is answered after this time, which slows down those who guess passwords.
const DENIAL_PAUSE: Duration = Duration::from_millis(200);
/// Between two attempts to get the newest users.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(100);
/// What a client learns about a failed login.
const DENIAL: &str = "authentication failed: user or password are wrong";
/// Passwords that are hashed at the same time.
pub(super) const HASHING_MAX: usize = 2;

/// A user who has logged in, and the keys that the password matched.
#[derive(Debug)]
pub(super) struct User {
    pub(super) name: String,
    pub(super) keys: ScramKeys,
}

/// How a client has logged in.
#[derive(Debug)]
pub(super) enum CompletedLogin {
    Password(User),
    Token(TokenLogin),
}

/// Why a client is not logged in. The client learns only the reason about a token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum LoginDenial {
    #[error("its certificate is not accepted: {0}")]
    Certificate(String),
    #[error("it asked for another SASL mechanism than the listener offers")]
    Mechanism,
    #[error("its messages do not follow the SASL mechanism")]
    Malformed,
    #[error("it wants to act as another user than the one who logs in")]
    OtherIdentity,
    #[error("there is no such user")]
    UnknownUser,
    #[error("wrong password of user `{user}`")]
    WrongPassword { user: String },
    #[error("{0}")]
    Token(String),
}

/// How far a login is.
#[derive(Clone, Debug)]
enum Login {
    /// The client has chosen no mechanism.
    Begun,
    Chosen(Mechanism),
    Challenged {
        user: String,
        is_known: bool,
        challenge: Challenge,
    },
}

/// How a message of the client has arrived, and so how the node answers it.
#[derive(Debug)]
enum Envelope {
    Request(RequestHeader),
    /// A message of the mechanism by itself. Its answer has no place for an error, so a denial only closes the connection.
    Bare,
}

/// What follows a message of the client.
#[derive(Debug)]
enum LoginStep {
    /// The node sends `message`, and the client has to answer it.
    Answer { login: Login, message: String },
    /// The client is this user. `message` is the node's last one.
    LoggedIn { user: User, message: String },
}

impl Login {
    /// The client chooses a mechanism.
    fn choose(
        &self,
        offered: &[Mechanism],
        request: &SaslHandshakeRequest,
    ) -> (SaslHandshakeResponse, Result<Self, LoginDenial>) {
        let chosen = offered.iter().find(|mechanism| mechanism.name() == request.mechanism);
        let (error_code, login) = match (self, chosen) {
            (Self::Begun, Some(chosen)) => (ErrorCode::NONE, Ok(Self::Chosen(*chosen))),
            (Self::Begun, None) => (ErrorCode::UNSUPPORTED_SASL_MECHANISM, Err(LoginDenial::Mechanism)),
            (Self::Chosen(_) | Self::Challenged { .. }, _) => {
                (ErrorCode::ILLEGAL_SASL_STATE, Err(LoginDenial::Malformed))
            }
        };
        let mechanisms = offered.iter().map(|mechanism| mechanism.name().to_owned()).collect();
        (SaslHandshakeResponse { error_code, mechanisms }, login)
    }

    /// The same step with the present keys of its user. `None` if the client has got a challenge that does not fit them.
    fn refreshed(mut self, users: &Users<'_>) -> Option<Self> {
        if let Self::Challenged { user, is_known, challenge } = &mut self {
            let found = users.find(user, challenge.keys.hash);
            if (&found.keys.salt, found.keys.iterations) != (&challenge.keys.salt, challenge.keys.iterations)
            {
                return None;
            }
            *is_known = found.is_known;
            challenge.keys = found.keys;
        }
        Some(self)
    }

    /// Processes a message of the chosen mechanism. `random` must be different in each login.
    async fn next(
        self,
        users: &Users<'_>,
        hashing: &PasswordHasher,
        random: u128,
        message: &[u8],
    ) -> Result<LoginStep, LoginDenial> {
        let (name, LoginKeys { keys, is_known }, proved) = match self {
            Self::Begun | Self::Chosen(Mechanism::Bearer) => return Err(LoginDenial::Malformed),
            Self::Chosen(Mechanism::Plain) => {
                let (name, password) = plain::parse(message)?;
                let found = users.find_any(&name);
                let is_right = hashing.matches(&found, password).await == Some(true);
                (name, found, is_right.then(String::new))
            }
            Self::Chosen(Mechanism::Scram(hash)) => {
                let first = ClientFirst::parse(message)?;
                let user = first.user.clone();
                let found = users.find(&first.user, hash);
                let (challenge, message) = first.challenge(found.keys, &format!("{random:032x}"));
                let login = Self::Challenged { user, is_known: found.is_known, challenge };
                return Ok(LoginStep::Answer { login, message });
            }
            Self::Challenged { user, is_known, challenge } => {
                let proved = challenge.check(message)?;
                (user, LoginKeys { keys: challenge.keys, is_known }, proved)
            }
        };
        match proved {
            Some(message) if is_known => Ok(LoginStep::LoggedIn { user: User { name, keys }, message }),
            None if is_known => Err(LoginDenial::WrongPassword { user: name }),
            Some(_) | None => Err(LoginDenial::UnknownUser),
        }
    }
}

/// Lets the client log in, and returns the user.
pub(super) async fn login<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
    arrival: &Arrival,
    read: &mut FrameReader<R>,
    out: &mut Outbox<W>,
    software: &mut ApiVersionsRequest,
) -> Result<CompletedLogin, End> {
    let shared = &arrival.shared;
    let has_provider = shared.observer.access().tokens().is_some();
    let offered = Mechanism::offered(arrival.listener.security, arrival.listener.is_local, has_provider);
    let random = SystemRandom.number()?;
    let users = shared.observer.access().users().ok_or(CloseReason::UnknownUsers)?;
    let mut login = Login::Begun;
    let mut knows_all_users = true;
    let mut expects_bare = false;

    for _ in 0..REQUESTS_MAX {
        let (envelope, request) = receive(&shared.observer, read, expects_bare).await?;
        match (&envelope, request) {
            (Envelope::Request(header), Request::ApiVersions(request)) => {
                *software = request;
                let versions = apis::api_versions(&shared.observer, header.version);
                send(out, &envelope, &Response::ApiVersions(versions)).await?;
            }
            (Envelope::Request(header), Request::SaslHandshake(request)) => {
                let (response, chosen) = login.choose(&offered, &request);
                expects_bare = header.version == 0;
                // Before the answer: all clients retry if the connection closes here, but not all do later.
                if matches!(chosen, Ok(Login::Chosen(Mechanism::Bearer))) {
                    bearer::check_keys(&shared.observer).await?;
                }

                // Another node may have added the user a moment ago.
                knows_all_users = chosen.is_ok() && shared.observer.catch_up_catalogue().await;
                send(out, &envelope, &Response::SaslHandshake(response)).await?;
                login = chosen.map_err(End::Denied)?;
            }
            (_, Request::SaslAuthenticate(request)) if matches!(login, Login::Chosen(Mechanism::Bearer)) => {
                let judged = bearer::authenticate(&shared.observer, &request.auth_bytes.0).await?;
                match &judged {
                    Ok(login) => send(out, &envelope, &bearer::accepted(login)).await?,
                    Err(denied) => send(out, &envelope, &refused(denied).await).await?,
                }
                return judged.map(CompletedLogin::Token).map_err(End::Denied);
            }
            (_, Request::SaslAuthenticate(request)) => {
                let mut next =
                    login.clone().next(&users, &shared.hashing, random, &request.auth_bytes.0).await;
                // Clients give up after a denial, and kafkajs also if the connection closes here.
                if next.is_err() && !knows_all_users {
                    wait_for_users(arrival).await?;
                    let again = login.refreshed(&users).ok_or(CloseReason::UnknownUsers)?;
                    next = again.next(&users, &shared.hashing, random, &request.auth_bytes.0).await;
                }

                // The node may know removed users and old passwords.
                if shared.observer.is_cut_off() {
                    return Err(CloseReason::CutOff.into());
                }

                match next {
                    Ok(LoginStep::Answer { login: next, message }) => {
                        send(out, &envelope, &accepted(message)).await?;
                        login = next;
                    }
                    Ok(LoginStep::LoggedIn { user, message }) => {
                        send(out, &envelope, &accepted(message)).await?;
                        return Ok(CompletedLogin::Password(user));
                    }
                    Err(denied) => {
                        send(out, &envelope, &refused(&denied).await).await?;
                        return Err(End::Denied(denied));
                    }
                }
            }
            _ => return Err(CloseReason::BeforeLogin.into()),
        }
    }
    Err(CloseReason::LongLogin.into())
}

/// Waits until the node knows the newest users. The client keeps its place no longer than a silent one could.
async fn wait_for_users(arrival: &Arrival) -> Result<(), CloseReason> {
    let caught_up = Box::pin(async {
        while !arrival.shared.observer.catch_up_catalogue().await {
            sleep(CATCH_UP_PAUSE).await;
        }
    });
    timeout_at(arrival.login_until, caught_up).await.map_err(|_| CloseReason::UnknownUsers)
}

async fn receive<R: AsyncRead + Unpin>(
    broker: &Broker,
    read: &mut FrameReader<R>,
    is_bare: bool,
) -> Result<(Envelope, Request), End> {
    if !read.is_next().await? {
        return Err(End::Gone);
    }

    let bytes = read.size(KAFKA_FRAME_BYTES_BEFORE_LOGIN).await?;
    let frame = read.body(bytes, None).await?;
    broker.counts().kafka_requests.inc();
    if is_bare {
        let request = SaslAuthenticateRequest { auth_bytes: Secret(frame) };
        return Ok((Envelope::Bare, Request::SaslAuthenticate(request)));
    }

    let header = decode_header(&frame).map_err(CloseReason::from)?;
    // Before the decoder sees the request.
    if !apis::BEFORE_LOGIN.contains(&header.api) {
        return Err(CloseReason::BeforeLogin.into());
    }
    Ok((Envelope::Request(header), decode_request(frame).map_err(CloseReason::from)?))
}

async fn send<W: AsyncWrite + Unpin>(
    out: &mut Outbox<W>,
    envelope: &Envelope,
    response: &Response,
) -> Result<(), End> {
    let parts = match (envelope, response) {
        (Envelope::Request(header), _) => {
            encode_response_parts(header.api, header.version, header.correlation_id, response)
        }
        (Envelope::Bare, Response::SaslAuthenticate(answer)) if answer.error_code == ErrorCode::NONE => {
            let size = u32::try_from(answer.auth_bytes.len()).unwrap_or(u32::MAX);
            vec![Bytes::copy_from_slice(&size.to_be_bytes()), answer.auth_bytes.clone()]
        }
        (Envelope::Bare, _) => return Ok(()),
    };
    out.put(parts, None).await?;
    out.flush().await
}

fn accepted(message: String) -> Response {
    let auth_bytes = Bytes::from(message);
    // A lifetime of 0 means that the client need not log in again.
    Response::SaslAuthenticate(SaslAuthenticateResponse { auth_bytes, ..SaslAuthenticateResponse::default() })
}

/// Pauses, and returns the answer to a failed login.
async fn refused(denied: &LoginDenial) -> Response {
    sleep(DENIAL_PAUSE).await;
    let reason = if let LoginDenial::Token(reason) = denied { reason.as_str() } else { DENIAL };
    Response::SaslAuthenticate(SaslAuthenticateResponse {
        error_code: ErrorCode::SASL_AUTHENTICATION_FAILED,
        error_message: Some(reason.to_owned()),
        ..SaslAuthenticateResponse::default()
    })
}
