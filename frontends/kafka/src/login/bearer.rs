//! SASL OAUTHBEARER (RFC 7628), and new logins on an open connection (KIP-368).
//!
//! | the client | the node |
//! |---|---|
//! | sends a bad token | answers error 58 with the reason. Some clients take the JSON of the RFC for success |
//! | chooses the mechanism while the node has no key | closes the connection at the handshake, which all clients retry |
//! | sends a token that the node cannot judge | lets it wait, and then closes the connection. It never sends error 58 |
//! | logs in again as the same user | keeps everything of the connection, and takes the new roles |
//! | sends another request after its session | answers the earlier ones, and closes the connection |
//! | has a fetch whose turn comes long after its session | closes the connection there |
//!
//! No timer ends a session, because an idle or busy client logs in late.

use std::time::Duration;

use bytes::Bytes;
use tidelog_broker::{BoxedFuture, Broker};
use tidelog_messages::kafka::{
    ApiKey, Request, RequestHeader, Response, SaslAuthenticateResponse, decode_header, decode_request,
    encode_response_parts,
};
use tidelog_messages::protocol::{TokenError, TokenLogin};
use tokio::time::Instant;

use super::{Login, LoginDenial, Mechanism, refused};
use crate::connection::{CloseReason, End, Reply};
use tidelog_server::tokens::TOKEN_SESSION_MAX;

/// kafkajs logs in before each request in the last 10 s of a session.
const SESSION_MIN: Duration = Duration::from_secs(30);
/// So long after its session, a fetch may still begin. It waits for its quota for at most 10 s.
const FETCH_LATE_MAX: Duration = Duration::from_secs(15);

/// The login of a connection with a token.
#[derive(Debug)]
pub(crate) struct TokenSession {
    user: String,
    ends: Instant,
    /// How long the node has held its requests back since the login.
    held: Duration,
    /// How far the next login is.
    next: Login,
}

/// What a session does with a request that the APIs do not get.
pub(crate) struct Interception {
    pub(crate) answer: Option<(ApiKey, Vec<Bytes>)>,
    /// The connection ends after all its answers.
    pub(crate) end: Option<End>,
}

impl TokenSession {
    /// Also gives the roles to `broker`, which is that of the client.
    /// Continues with a newer token, whose roles count from now on.
    fn renewed(broker: &Broker, login: TokenLogin) -> Self {
        let session = Self::new(&login);
        broker.set_roles(login.roles);
        session
    }

    pub(crate) fn new(login: &TokenLogin) -> Self {
        let ends = Instant::now() + lifetime(login);
        Self { user: login.user.clone(), ends, held: Duration::ZERO, next: Login::Begun }
    }

    /// Notes that a request has waited for its quota or for memory. The client may have sent the next ones in time. The sum
    /// has a limit, or a client above its quota would never need a new token.
    pub(crate) fn note_wait(&mut self, waited: Duration) {
        self.held = self.held.saturating_add(waited).min(TOKEN_SESSION_MAX);
    }

    fn has_expired(&self) -> bool {
        Instant::now() > self.ends + self.held
    }

    /// A fetch begins when its answer is next. Without this limit, a pile of them would read new records for hours.
    pub(crate) fn limit(&self, api: ApiKey, reply: BoxedFuture<Reply>) -> BoxedFuture<Reply> {
        if api != ApiKey::Fetch && api != ApiKey::ShareFetch {
            return reply;
        }

        let latest = self.ends + FETCH_LATE_MAX;
        Box::pin(async move {
            if Instant::now() > latest { Reply::Close(CloseReason::SessionExpired) } else { reply.await }
        })
    }

    /// Whether this request is for [`TokenSession::intercept`].
    pub(crate) fn intercepts(&self, frame: &[u8]) -> bool {
        is_of_login(frame) || self.has_expired()
    }

    /// Takes a step of a new login, or ends the connection. `broker` is that of the client.
    pub(crate) async fn intercept(&mut self, broker: &Broker, frame: Bytes) -> Interception {
        match self.step(broker, frame).await {
            Ok((header, response, denied)) => {
                let parts =
                    encode_response_parts(header.api, header.version, header.correlation_id, &response);
                Interception { answer: Some((header.api, parts)), end: denied.map(End::Denied) }
            }
            Err(broken) => Interception { answer: None, end: Some(broken.into()) },
        }
    }

    async fn step(
        &mut self,
        broker: &Broker,
        frame: Bytes,
    ) -> Result<(RequestHeader, Response, Option<LoginDenial>), CloseReason> {
        let header = decode_header(&frame)?;
        let request = decode_request(frame)?;
        if let Request::SaslHandshake(request) = request {
            let (response, chosen) = self.next.choose(&[Mechanism::Bearer], &request);
            check_keys(broker).await?;
            return Ok((
                header,
                Response::SaslHandshake(response),
                chosen.map(|next| self.next = next).err(),
            ));
        }

        let Request::SaslAuthenticate(request) = request else { return Err(CloseReason::SessionExpired) };
        let denied = match authenticate(broker, &request.auth_bytes.0).await? {
            Ok(_) if matches!(self.next, Login::Begun) => misuse("a token without a handshake"),
            Ok(login) if login.user != self.user => {
                misuse("the token of another user than the connection has")
            }
            Ok(login) => {
                let response = accepted(&login);
                *self = Self::renewed(broker, login);
                return Ok((header, response, None));
            }
            Err(denied) => denied,
        };
        Ok((header, refused(&denied).await, Some(denied)))
    }
}

fn is_of_login(frame: &[u8]) -> bool {
    [ApiKey::SaslHandshake, ApiKey::SaslAuthenticate]
        .iter()
        .any(|api| frame.starts_with(&api.number().to_be_bytes()))
}

/// Fails if the node can judge no token. Call it before the answer to the handshake.
pub(super) async fn check_keys(broker: &Broker) -> Result<(), CloseReason> {
    let Some(tokens) = broker.access().tokens() else { return Ok(()) };
    if tokens.has_keys().await {
        return Ok(());
    }
    broker.counts().tokens_undecided.inc();
    Err(CloseReason::Undecided("this node has no key of the OIDC provider".to_owned()))
}

/// Judges the only message of the mechanism. Fails if the node cannot decide.
pub(super) async fn authenticate(
    broker: &Broker,
    message: &[u8],
) -> Result<Result<TokenLogin, LoginDenial>, CloseReason> {
    let Some((identity, token)) = parse(message) else {
        return Ok(Err(misuse("a message without `auth=Bearer`")));
    };
    let tokens = broker.access().tokens();
    let is_own = |user: &str| {
        let prefix = tokens.as_ref().map_or("", |tokens| tokens.prefix_of(user));
        identity.is_empty() || identity == user || format!("{prefix}{identity}") == user
    };

    match broker.access().log_in_with_token(token).await {
        Ok(login) if is_own(&login.user) => Ok(Ok(login)),
        Ok(_) => Ok(Err(misuse("an authorization id of another user"))),
        Err(TokenError::Refused(reason)) => Ok(Err(LoginDenial::Token(reason.message))),
        Err(TokenError::Undecided(cause)) => Err(CloseReason::Undecided(cause.message)),
    }
}

pub(super) fn accepted(login: &TokenLogin) -> Response {
    let session_lifetime_ms = lifetime(login).as_millis().try_into().unwrap_or(i64::MAX);
    Response::SaslAuthenticate(SaslAuthenticateResponse {
        session_lifetime_ms,
        ..SaslAuthenticateResponse::default()
    })
}

fn lifetime(login: &TokenLogin) -> Duration {
    Duration::from_millis(login.valid_ms).clamp(SESSION_MIN, TOKEN_SESSION_MAX)
}

fn misuse(found: &str) -> LoginDenial {
    LoginDenial::Token(format!(
        "E2731 the client has sent {found}; log in as the user of the token, on a new connection"
    ))
}

/// The authorization id and the token of `n,a=ID,^Aauth=Bearer TOKEN^A^A`. It ignores extensions.
fn parse(message: &[u8]) -> Option<(String, &str)> {
    let mut parts = std::str::from_utf8(message).ok()?.split('\x01');
    let identity = parts.next()?.strip_prefix(['n', 'y'])?.strip_prefix(',')?.strip_suffix(',')?;
    let identity = if identity.is_empty() { identity } else { identity.strip_prefix("a=")? };
    let (scheme, token) = parts.find_map(|pair| pair.strip_prefix("auth="))?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| (identity.replace("=3D", "="), token.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waits_for_a_quota_extend_a_session_by_at_most_an_hour() {
        let mut session =
            TokenSession::new(&TokenLogin { user: "a".to_owned(), roles: [].into(), valid_ms: 0 });
        for (waited, has_expired) in
            [(TOKEN_SESSION_MAX, false), (SESSION_MIN / 2, false), (SESSION_MIN, true)]
        {
            tokio::time::advance(waited).await;
            session.note_wait(waited);
            assert_eq!(session.has_expired(), has_expired, "{waited:?}");
        }
    }
}
