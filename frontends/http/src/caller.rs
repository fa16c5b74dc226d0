//! [`HttpCaller`]: who sends a request, and this person's session.
//!
//! 1. A request with `Authorization: Basic` or `Bearer` belongs to that user, or fails.
//! 2. A request with the cookie of a login belongs to its user. An unknown or old cookie is ignored.
//! 3. Any other request has no login. [`AccessWithoutLogin`] says what it may do.
//!
//! A node that is cut off may know removed users and old passwords. It accepts no new login. Existing ones
//! can still see states, because operators need them most then, but cannot read records or change anything.
//!
//! Not here: passwords and cookies (`logins`), and requests from other sites (`guard`).

use std::net::IpAddr;
use std::sync::{Arc, Weak};

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, header};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tidelog_broker::{BoxedFuture, Broker, Principal, Share};
use tidelog_messages::access::Attributes;
use tidelog_messages::protocol::ClientProtocol;
use tidelog_wire::ids::{Generation, Incarnation};

use super::AdminState;
use super::listener::Connection;
use super::logins::{KnownLogin, LOGIN_LIFETIME, TokenVerification};
use super::problem::{Problem, Refusal};
use super::proxies::client_address;
use tidelog_server::session::{Login, Session, SessionError};
use tidelog_server::tokens::TOKEN_SESSION_MAX;

/// What a caller without a login may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessWithoutLogin {
    /// Nothing, because other machines reach the listener.
    Nothing,
    /// See states and lists.
    View,
    /// Also what the principal `anonymous` may do, because a Kafka client could do that as well.
    Anonymous,
}

/// The sender of a request. As an extractor, it fails for a wrong `Authorization`, and if its user has too many connections.
#[derive(Clone)]
pub(crate) struct HttpCaller {
    state: AdminState,
    from: IpAddr,
    /// Weak, because a shared page of the console may outlive it.
    connection: Weak<Connection>,
    login: Option<Arc<KnownLogin>>,
    session: Arc<Session>,
}

/// The session of a connection, and whose it is. A proxy may send the requests of many callers over one connection.
#[derive(Clone)]
pub(super) struct OpenSession {
    from: IpAddr,
    login: Option<Arc<KnownLogin>>,
    pub(super) session: Arc<Session>,
}

impl std::fmt::Debug for OpenSession {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("OpenSession").field("from", &self.from).finish_non_exhaustive()
    }
}

/// The session of a caller. It is that of the connection's last request, if that had the same caller.
fn session_of(
    state: &AdminState,
    connection: &Connection,
    from: IpAddr,
    login: Option<&Arc<KnownLogin>>,
) -> Result<Arc<Session>, SessionError> {
    if let Some(open) = &*connection.session.borrow()
        && open.from == from
        && open.login.as_ref().map(Arc::as_ptr) == login.map(Arc::as_ptr)
    {
        return Ok(Arc::clone(&open.session));
    }

    let proof = match (login, state.without_login) {
        (Some(known), _) => known.login.clone(),
        (None, AccessWithoutLogin::Anonymous) => Login::Anonymous,
        (None, AccessWithoutLogin::View | AccessWithoutLogin::Nothing) => Login::Observer,
    };

    // The old session may count for the same principal.
    connection.session.send_replace(None);
    let session = Arc::new(state.clients.open(proof, (from, 0).into())?);
    let open = OpenSession { from, login: login.cloned(), session: Arc::clone(&session) };
    connection.session.send_replace(Some(open));
    Ok(session)
}

impl FromRequestParts<AdminState> for HttpCaller {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &AdminState) -> Result<Self, Problem> {
        if let Some(known) = parts.extensions.get::<Self>() {
            return Ok(known.clone());
        }

        let connection = parts.extensions.get::<Arc<Connection>>();
        let connection = connection.ok_or_else(|| Problem::bug("a request without a connection"))?;
        let from = client_address(connection.from, &parts.headers, &state.trusted_proxies);
        let login = match parts.headers.get(header::AUTHORIZATION) {
            Some(value) => Some(match bearer(value) {
                Some(token) => state.logins.of_token(from, token).await?,
                None => {
                    let (user, password) = basic(value).ok_or(SessionError::LoginNeeded)?;
                    state.logins.of_program(from, user, password).await?
                }
            }),
            None => cookies(&parts.headers, &state.cookie).find_map(|secret| state.logins.of_browser(secret)),
        };

        let session = session_of(state, connection, from, login.as_ref())?;
        let caller =
            Self { state: state.clone(), from, connection: Arc::downgrade(connection), login, session };
        caller.list(connection, &parts.headers);
        parts.extensions.insert(caller.clone());
        Ok(caller)
    }
}

impl HttpCaller {
    /// Shows this caller in the list of connections.
    fn list(&self, connection: &Connection, headers: &HeaderMap) {
        let broker = &self.state.observer;
        let address = (self.from, connection.port).into();
        let listed = connection.listed.get_or_init(|| broker.list_connection(ClientProtocol::Http, address));
        listed
            .set_principal(self.name().map_or(Principal::Anonymous, |name| Principal::User(name.to_owned())));
        if let Some(agent) = headers.get(header::USER_AGENT) {
            listed.set_software(&String::from_utf8_lossy(agent.as_bytes()));
        }
    }

    /// Shows the caller's connection among the readers of a channel. Call it after the check of the permission.
    pub(crate) fn note_read(&self, generation: Generation) {
        if let Some(connection) = self.connection.upgrade()
            && let Some(listed) = connection.listed.get()
        {
            listed.note_fetch(generation);
        }
    }

    /// Takes the place of a request that waits, until the result is dropped. `None` if the client has gone.
    pub(super) fn begin_wait(&self) -> Result<Option<Arc<Share>>, Refusal> {
        let place = self.state.places.take_for_stream(self.name())?;
        Ok(self.connection.upgrade().map(|connection| connection.place.hold(place)))
    }

    /// The name of the user. `None` without a login.
    pub(crate) fn name(&self) -> Option<&str> {
        self.login.as_ref().map(|login| login.user.as_str())
    }

    /// What rules can name of the caller besides the name.
    pub(crate) fn attributes(&self) -> Attributes {
        let roles = self.login.as_ref().map(|login| login.roles()).unwrap_or_default();
        Attributes { roles, address: Some(self.from) }
    }

    /// The front-end that the caller has reached.
    pub(super) const fn state(&self) -> &AdminState {
        &self.state
    }

    /// The session, for the memory and the turns of a request.
    pub(super) const fn session(&self) -> &Arc<Session> {
        &self.session
    }

    /// The broker for states and lists.
    pub(crate) fn viewing(&self) -> Result<Arc<Broker>, Problem> {
        match (&self.login, self.state.without_login) {
            (Some(_), _) => Ok(Arc::clone(self.session.broker())),
            (None, AccessWithoutLogin::View | AccessWithoutLogin::Anonymous) => {
                Ok(Arc::clone(&self.state.observer))
            }
            (None, AccessWithoutLogin::Nothing) => Err(SessionError::LoginNeeded.into()),
        }
    }

    /// Adds the names of the channels that this caller may see to the message of `problem`.
    pub(crate) fn with_channel_names(&self, mut problem: Problem) -> Problem {
        if let Ok(broker) = self.viewing() {
            problem.message = broker.with_channel_names(&problem.message);
        }
        problem
    }

    /// The broker for changes, users and permissions. It checks the caller's permissions.
    pub(crate) fn acting(&self) -> Result<Arc<Broker>, Problem> {
        self.acting_session().map(|session| Arc::clone(session.broker()))
    }

    /// The session for records.
    pub(crate) fn acting_session(&self) -> Result<&Session, Problem> {
        match (&self.login, self.state.without_login) {
            (Some(_), _) if self.state.observer.is_cut_off() => Err(SessionError::UsersUnconfirmed.into()),
            (Some(_), _) | (None, AccessWithoutLogin::Anonymous) => Ok(&self.session),
            (None, AccessWithoutLogin::View | AccessWithoutLogin::Nothing) => {
                Err(SessionError::LoginNeeded.into())
            }
        }
    }

    /// The origin of the cluster, to which the tokens of searches are bound.
    pub(crate) fn origin(&self) -> Option<Incarnation> {
        self.state.observer.origin()
    }

    /// The same for the check of a token. A node that has not joined yet must not call a good token wrong.
    pub(crate) fn known_origin(&self) -> Result<Incarnation, Problem> {
        let unknown = || tidelog_broker::BrokerError::NotReady { what: "the catalogue".to_owned() };
        Ok(self.origin().ok_or_else(unknown)?)
    }

    /// Returns the token for one form. It stores nothing, so a page may have many forms.
    pub(crate) fn form_token(&self) -> String {
        self.state.logins.forms(self.login.as_deref()).issue()
    }

    /// Uses up a token of [`HttpCaller::form_token`]. Fails if it is forged, used, or of another login.
    pub(crate) fn check_form(&self, token: &str) -> Result<(), Problem> {
        let is_fresh = self.state.logins.forms(self.login.as_deref()).redeem(token);
        if is_fresh { Ok(()) } else { Err(Refusal::StaleForm.into()) }
    }

    /// Completes when a stream to this caller must end: the login is over, or the node stops.
    pub(crate) fn ended(&self) -> BoxedFuture<()> {
        let stopped = self.state.observer.stopped();
        let login = self.login.clone();
        Box::pin(async move {
            match login {
                Some(login) => tokio::select! {
                    () = stopped => {}
                    () = login.ended() => {}
                },
                None => stopped.await,
            }
        })
    }

    /// Begins a login, and ends the present one. Returns the value of `Set-Cookie`.
    pub(crate) async fn log_in(&self, user: &str, password: &str) -> Result<HeaderValue, Problem> {
        let secret = self.state.logins.log_in(self.from, user.to_owned(), password.to_owned()).await?;
        drop(self.log_out());
        Ok(self.cookie(&secret, LOGIN_LIFETIME.as_secs()))
    }

    /// As [`HttpCaller::log_in`], for a browser that returns from the OIDC provider.
    pub(super) async fn sign_on(&self, verified: TokenVerification<'_>) -> Result<HeaderValue, Problem> {
        let secret = self.state.logins.sign_on(self.from, verified).await?;
        drop(self.log_out());
        Ok(self.cookie(&secret, TOKEN_SESSION_MAX.as_secs()))
    }

    /// The value of `Set-Cookie` for the way to the provider and back.
    pub(super) fn set_flow_cookie(&self, value: &str, seconds: u64) -> HeaderValue {
        self.set_cookie(&self.flow_cookie_name(), value, seconds, "Lax")
    }

    /// The value of that cookie. It is empty if the request lacks it.
    pub(super) fn flow_cookie(&self, headers: &HeaderMap) -> String {
        cookies(headers, &self.flow_cookie_name()).next().unwrap_or_default().to_owned()
    }

    fn flow_cookie_name(&self) -> String {
        format!("{}-oidc", self.state.cookie)
    }

    /// Ends the login, if there is one. Returns the value of `Set-Cookie`.
    pub(crate) fn log_out(&self) -> HeaderValue {
        if let Some(login) = &self.login {
            self.state.logins.end(login);
        }
        self.cookie("", 0)
    }

    fn cookie(&self, secret: &str, seconds: u64) -> HeaderValue {
        self.set_cookie(&self.state.cookie, secret, seconds, "Strict")
    }

    fn set_cookie(&self, name: &str, value: &str, seconds: u64, same_site: &str) -> HeaderValue {
        let secure = if self.state.tls.is_some() { "; Secure" } else { "" };
        let text =
            format!("{name}={value}; Path=/; Max-Age={seconds}; HttpOnly; SameSite={same_site}{secure}");
        // The text has only visible ASCII characters.
        HeaderValue::try_from(text).unwrap_or_else(|_| HeaderValue::from_static(""))
    }
}

/// The token in an `Authorization` header.
pub(super) fn bearer(value: &HeaderValue) -> Option<&str> {
    let (scheme, token) = value.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// User and password in an `Authorization` header.
fn basic(value: &HeaderValue) -> Option<(String, String)> {
    let (scheme, encoded) = value.to_str().ok()?.split_once(' ')?;
    let decoded = STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let (user, password) = std::str::from_utf8(&decoded).ok()?.split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}

/// The values of the first cookies with this name. Another server of the same host may set some, too.
fn cookies<'a>(headers: &'a HeaderMap, name: &'a str) -> impl Iterator<Item = &'a str> {
    const TRIED_MAX: usize = 4;
    let pairs =
        headers.get_all(header::COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let pairs = pairs.filter_map(|pair| std::str::from_utf8(pair).ok()?.trim().split_once('='));
    pairs.filter_map(move |(found, value)| (found == name).then_some(value)).take(TRIED_MAX)
}
