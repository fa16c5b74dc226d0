//! Anybody can complete a handshake without a certificate. So such a client must log in before it gets a welcome.
//!
//! 1. It takes one of few places, so that strangers cannot use all connections.
//! 2. It sends its hello, and then a password or a token.
//! 3. The node checks the proof as it does for the other protocols, with the same limits for guesses.

use std::net::IpAddr;

use quinn::{Connection, VarInt};
use tidelog_messages::protocol::{LoginProof, ProtocolError, TokenError};
use tidelog_server::session::{Login, SessionError};
use tokio::time::timeout;

use super::connection::Greeting;
use super::stream::StreamEnd;
use super::{CLOSE_LOGIN, CLOSE_NOT_GREETED, CLOSE_PROTOCOL, FrontEndState};

/// The code and the text with which the node closes the connection of a client that has not logged in.
pub(super) struct Refusal(pub(super) VarInt, pub(super) String);

impl Refusal {
    /// The client may try again.
    fn for_now(reason: &dyn std::fmt::Display) -> Self {
        Self(CLOSE_NOT_GREETED, reason.to_string())
    }
}

impl From<ProtocolError> for Refusal {
    fn from(error: ProtocolError) -> Self {
        Self(CLOSE_PROTOCOL, error.to_string())
    }
}

/// Reads the hello and the proof of a client, and checks the proof.
pub(super) async fn log_in(
    connection: &Connection,
    from: IpAddr,
    shared: &FrontEndState,
) -> Result<(Login, Greeting), Refusal> {
    let _place = shared.logins.enter(from).ok_or_else(|| Refusal::for_now(&SessionError::TooManyLogins))?;
    let within = shared.clients.limits().hello;
    let received = timeout(within, receive(connection)).await.unwrap_or(Ok(None))?;
    let missing = || Refusal::for_now(&format_args!("no hello and no login arrived within {within:?}"));
    let (greeting, proof) = received.ok_or_else(missing)?;

    Ok((check(proof, from, shared).await?, greeting))
}

/// `None` if the client has gone.
async fn receive(connection: &Connection) -> Result<Option<(Greeting, LoginProof)>, ProtocolError> {
    let Some(mut greeting) = Greeting::receive(connection).await? else { return Ok(None) };
    greeting.reader.set_limits(LoginProof::LIMITS);
    match greeting.reader.next(async |_| Ok(None)).await {
        Ok(Some((frame, _))) => Ok(Some((greeting, LoginProof::decode(&frame)?))),
        Ok(None) | Err(StreamEnd::Gone) => Ok(None),
        Err(StreamEnd::Broken(error)) => Err(error),
    }
}

async fn check(proof: LoginProof, from: IpAddr, shared: &FrontEndState) -> Result<Login, Refusal> {
    let clients = &shared.clients;
    match proof {
        LoginProof::Password { user, password } => match clients.log_in(&user, &password, from).await {
            Ok(login) => Ok(login),
            Err(error @ SessionError::WrongPassword) => Err(Refusal(CLOSE_LOGIN, error.to_string())),
            Err(error) => Err(Refusal::for_now(&error)),
        },
        LoginProof::Token(token) => match clients.observer().access().log_in_with_token(&token.0).await {
            Ok(login) => Ok(Login::Token(login)),
            Err(error @ TokenError::Refused(_)) => {
                clients.note_failed_login(from, None, &error.to_string());
                Err(Refusal(CLOSE_LOGIN, error.to_string()))
            }
            Err(error @ TokenError::Undecided(_)) => Err(Refusal::for_now(&error)),
        },
    }
}
