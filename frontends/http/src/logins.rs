//! Passwords, tokens and sessions.
//!
//! 1. Each attempt takes one of the places of its address. After a wrong password the place stays taken for
//!    [`PENALTY`], also if the client has gone. So one machine can guess only slowly, and cannot keep others out.
//! 2. One password at a time is hashed, on a thread that may block. A name without a user costs the same.
//! 3. A browser gets a random secret for its cookie. A program sends its password with each request, and gets a
//!    session too, so that it is hashed only once. The table has only hashes of these secrets.
//! 4. A session ends after [`SESSION_LIFETIME`], when its user is removed or gets another password, and when too
//!    many newer ones exist.
//! 5. A bearer token is checked with each request, and is not in the table. A browser that returns from the OIDC provider
//!    gets a session of [`TOKEN_SESSION_MAX`].
//!
//! Sessions are in the memory of one node. A restart ends them.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tidelog_broker::{Broker, Hashing, Later, Principal, Random as _, SystemRandom};
use tidelog_messages::protocol::{TokenError, TokenLogin};
use tidelog_tls::scram::{ScramHash, ScramKeys};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::forms::Forms;
use super::problem::{Problem, Refusal};
use crate::log_lines::Lines;
use crate::login_limiter::{LoginLimiter, LoginPermit};
use crate::tokens::TOKEN_SESSION_MAX;

pub(super) const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);
pub(super) const PASSWORD_BYTES_MAX: usize = 1024;
/// Most sessions of one user. So nobody ends the sessions of others by logging in often.
pub(super) const SESSIONS_PER_USER_MAX: usize = 32;
const SESSIONS_MAX: usize = 1024;
/// Attempts that are under way or have just failed. One address gets an eighth of them.
const ATTEMPTS_MAX: usize = 128;
const PENALTY: Duration = Duration::from_secs(1);
/// A program may begin with more requests than its address has places. The others wait for the first hash.
const PLACE_WAIT_MAX: Duration = Duration::from_secs(2);
/// Used forms that are stored for a session, and for all callers without one.
const USED_FORMS_MAX: usize = 1 << 10;
const SHARED_USED_FORMS_MAX: usize = 1 << 16;
const HASH: ScramHash = ScramHash::Sha256;
const HASHING_ENDED: &str = "the thread that hashes a password has ended";

/// Asks the OIDC provider who a browser is.
pub(super) type Verified<'a> = BoxFuture<'a, Result<TokenLogin, TokenError>>;

/// The logins of one listener.
pub(super) struct Logins {
    broker: Arc<Broker>,
    lifetime: Duration,
    /// Random key of the hashes in `sessions`.
    key: [u8; 16],
    sessions: Mutex<BTreeMap<Vec<u8>, Arc<Session>>>,
    attempts: Arc<LoginLimiter>,
    /// The same for logins at the provider, so that a slow one takes no place of a password.
    sign_ons: Arc<LoginLimiter>,
    hashing: Hashing,
    /// Programs without a session take turns. So only one of their parallel first requests hashes the password.
    first_requests: tokio::sync::Mutex<()>,
    /// The forms of callers without a login.
    forms: Forms,
    failures: Lines,
}

/// A login that has succeeded.
pub(super) struct Session {
    pub(super) user: String,
    /// Has the permissions of the user.
    pub(super) broker: Arc<Broker>,
    /// The keys that the password matched. `None` for a token.
    keys: Option<ScramKeys>,
    /// Its key in the table.
    id: Vec<u8>,
    began: Instant,
    lifetime: Duration,
    forms: Forms,
    is_over: watch::Sender<bool>,
}

impl Session {
    pub(super) async fn ended(&self) {
        let mut is_over = self.is_over.subscribe();
        tokio::select! {
            // `self` has the sender, so this cannot fail.
            _ = is_over.wait_for(|is_over| *is_over) => {}
            () = tokio::time::sleep_until(self.began + self.lifetime) => {}
            () = self.user_changed() => {}
        }
    }

    /// Completes once the name may belong to somebody else.
    fn user_changed(&self) -> Later<()> {
        match self.keys.clone() {
            Some(keys) => self.broker.access().login_ended(self.user.clone(), keys),
            None => self.broker.access().token_login_ended(self.user.clone()),
        }
    }
}

impl Logins {
    pub(super) fn new(broker: Arc<Broker>) -> io::Result<Arc<Self>> {
        Self::lasting(broker, SESSION_LIFETIME)
    }

    pub(super) fn lasting(broker: Arc<Broker>, lifetime: Duration) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            hashing: broker.access().hashing(1),
            broker,
            lifetime,
            key: SystemRandom.number()?.to_le_bytes(),
            first_requests: tokio::sync::Mutex::default(),
            sessions: Mutex::default(),
            attempts: LoginLimiter::new(ATTEMPTS_MAX),
            sign_ons: LoginLimiter::new(ATTEMPTS_MAX),
            forms: Forms::new(SystemRandom.number()?, SHARED_USED_FORMS_MAX),
            failures: Lines::default(),
        }))
    }

    pub(super) fn forms<'a>(&'a self, session: Option<&'a Session>) -> &'a Forms {
        session.map_or(&self.forms, |session| &session.forms)
    }

    /// Begins the session of a browser, and returns the secret for its cookie.
    pub(super) async fn log_in(
        self: &Arc<Self>,
        from: IpAddr,
        user: String,
        password: String,
    ) -> Result<String, Problem> {
        let keys = self.check(self.enter(from)?, from, &user, password).await?;
        self.keep_for_browser(self.session(user, from, Some(keys), self.lifetime)?)
    }

    /// The same for a browser that returns from the OIDC provider. The penalty limits the requests that it causes there.
    pub(super) async fn sign_on(
        self: &Arc<Self>,
        from: IpAddr,
        verified: Verified<'_>,
    ) -> Result<String, Problem> {
        let place = self.sign_ons.enter(from).ok_or(Refusal::TooManyLogins)?;
        tokio::spawn(tokio::time::sleep(PENALTY).map(|()| drop(place)).boxed());
        let login = self.broker.access().admit_token(verified.await);
        let session = Session { lifetime: TOKEN_SESSION_MAX, ..self.token_session(from, login)? };
        tracing::info!(%from, user = session.user.as_str(), "a user has logged in to the console with single sign-on");
        self.keep_for_browser(session)
    }

    /// The login of a request with a bearer token.
    pub(super) async fn of_token(&self, from: IpAddr, token: &str) -> Result<Arc<Session>, Problem> {
        self.token_session(from, self.broker.access().log_in_with_token(token).await).map(Arc::new)
    }

    fn token_session(&self, from: IpAddr, login: Result<TokenLogin, TokenError>) -> Result<Session, Problem> {
        let TokenLogin { user, roles, valid_ms } = login.inspect_err(|reason| {
            if let Some(hidden) = self.failures.next() {
                tracing::warn!(%from, %reason, hidden, "a login at admin HTTP has failed");
            }
        })?;
        let session = self.session(user, from, None, Duration::from_millis(valid_ms).min(self.lifetime))?;
        session.broker.set_roles(roles);
        Ok(session)
    }

    /// The session with this secret, unless it has ended.
    pub(super) fn of_browser(&self, secret: &str) -> Option<Arc<Session>> {
        self.find(&self.id("cookie", secret))
    }

    /// The session of a request that has user and password.
    pub(super) async fn of_program(
        self: &Arc<Self>,
        from: IpAddr,
        user: String,
        password: String,
    ) -> Result<Arc<Session>, Problem> {
        // Before the lookup, which would otherwise answer guesses without any limit.
        let place = tokio::time::timeout(PLACE_WAIT_MAX, self.attempts.wait(from)).await;
        let place = place.map_err(|_| Refusal::TooManyLogins)?;
        let id = self.id("basic", &format!("{user}:{password}"));
        if let Some(session) = self.find(&id) {
            return Ok(session);
        }
        // A task of its own, so that a guess keeps its place if the client goes away.
        let logins = Arc::clone(self);
        let login = async move {
            let _turn = logins.first_requests.lock().await;
            if let Some(session) = logins.find(&id) {
                return Ok(session);
            }
            let keys = logins.check(place, from, &user, password).await?;
            Ok(logins.keep(id, logins.session(user, from, Some(keys), logins.lifetime)?))
        };
        tokio::spawn(login.boxed()).await.map_err(Problem::bug)?
    }

    pub(super) fn end(&self, session: &Arc<Session>) {
        let mut sessions = self.sessions();
        if sessions.get(&session.id).is_some_and(|known| Arc::ptr_eq(known, session)) {
            sessions.remove(&session.id);
        }
        session.is_over.send_replace(true);
    }

    /// Hashes a password when it is the caller's turn.
    pub(super) async fn hash<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Problem> {
        self.hashing.run(work).await.ok_or_else(|| Problem::bug(HASHING_ENDED))
    }

    fn enter(&self, from: IpAddr) -> Result<LoginPermit, Refusal> {
        self.attempts.enter(from).ok_or(Refusal::TooManyLogins)
    }

    /// Returns the keys of the user if the password is right.
    async fn check(
        self: &Arc<Self>,
        place: LoginPermit,
        from: IpAddr,
        user: &str,
        password: String,
    ) -> Result<ScramKeys, Problem> {
        let users = self.broker.access().users().filter(|_| !self.broker.is_cut_off());
        let found = users.ok_or(Refusal::UsersUnconfirmed)?.find_any(user);
        let ((answer, answered), logins) = (oneshot::channel(), Arc::clone(self));
        tokio::spawn(async move {
            let fits = password.len() <= PASSWORD_BYTES_MAX;
            let is_right = if fits { logins.hashing.matches(&found, password).await } else { Some(false) };
            let matched = match is_right {
                Some(true) => Ok(found.keys),
                Some(false) => Err(Refusal::WrongPassword.into()),
                None => Err(Problem::bug(HASHING_ENDED)),
            };
            let has_failed = matched.is_err();
            let place = has_failed.then_some(place);
            drop(answer.send(matched));
            if has_failed {
                // Without the name, because people sometimes type a password in its place.
                if let Some(hidden) = logins.failures.next() {
                    tracing::warn!(%from, hidden, "a login at admin HTTP has failed: the user or the password is wrong");
                }
                tokio::time::sleep(PENALTY).await;
            }
            drop(place);
        });
        answered.await.map_err(Problem::bug)?
    }

    /// A session that is not in the table.
    fn session(
        &self,
        user: String,
        from: IpAddr,
        keys: Option<ScramKeys>,
        lifetime: Duration,
    ) -> Result<Session, Problem> {
        let forms = Forms::new(SystemRandom.number().map_err(Problem::bug)?, USED_FORMS_MAX);
        let broker = self.broker.serve_from(Principal::User(user.clone()), Some((from, 0).into()));
        let is_over = watch::Sender::new(false);
        Ok(Session { user, broker, keys, id: Vec::new(), began: Instant::now(), lifetime, forms, is_over })
    }

    /// Returns the secret for the cookie.
    fn keep_for_browser(self: &Arc<Self>, session: Session) -> Result<String, Problem> {
        let secret = format!("{:032x}", SystemRandom.number().map_err(Problem::bug)?);
        self.keep(self.id("cookie", &secret), session);
        Ok(secret)
    }

    fn keep(self: &Arc<Self>, id: Vec<u8>, session: Session) -> Arc<Session> {
        let session = Arc::new(Session { id: id.clone(), ..session });
        let mut sessions = self.sessions();
        let own: Vec<_> = sessions.values().filter(|other| other.user == session.user).collect();
        let oldest = if own.len() >= SESSIONS_PER_USER_MAX {
            own.into_iter().min_by_key(|other| other.began)
        } else {
            sessions.values().min_by_key(|other| other.began).filter(|_| sessions.len() >= SESSIONS_MAX)
        };
        if let Some(oldest) = oldest.cloned() {
            sessions.remove(&oldest.id);
            oldest.is_over.send_replace(true);
        }
        sessions.insert(id, Arc::clone(&session));
        drop(sessions);
        tokio::spawn(Arc::clone(self).end_in_time(Arc::clone(&session)));
        session
    }

    /// Ends the event streams of a session, and frees its memory, without waiting for its next request.
    async fn end_in_time(self: Arc<Self>, session: Arc<Session>) {
        tokio::select! {
            () = session.ended() => {}
            () = self.broker.stopped() => {}
        }
        self.end(&session);
    }

    fn find(&self, id: &[u8]) -> Option<Arc<Session>> {
        let session = self.sessions().get(id).cloned()?;
        // The session's own task may not have seen the newest catalogue yet.
        let has_changed = tokio::task::unconstrained(session.user_changed()).now_or_never().is_some();
        if has_changed || session.began.elapsed() >= session.lifetime {
            self.end(&session);
            return None;
        }
        Some(session)
    }

    fn id(&self, kind: &str, secret: &str) -> Vec<u8> {
        HASH.hmac(&self.key, format!("{kind} {secret}").as_bytes())
    }

    fn sessions(&self) -> MutexGuard<'_, BTreeMap<Vec<u8>, Arc<Session>>> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
