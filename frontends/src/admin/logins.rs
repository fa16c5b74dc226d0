//! Passwords and sessions.
//!
//! 1. Each attempt takes one of the places of its address. After a wrong password the place stays taken for
//!    [`PENALTY`], also if the client has gone. So one machine can guess only slowly, and cannot keep others out.
//! 2. One password at a time is hashed, on a thread that may block. A name without a user costs the same.
//! 3. A browser gets a random secret for its cookie. A program sends its password with each request, and gets a
//!    session too, so that it is hashed only once. The table has only hashes of these secrets.
//! 4. A session ends after [`SESSION_LIFETIME`], when its user is removed or gets another password, and when too
//!    many newer ones exist.
//!
//! Sessions are in the memory of one node. A restart ends them.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use tidelog_broker::{Broker, Hashing, Principal, Random as _, SystemRandom};
use tidelog_tls::scram::{ScramHash, ScramKeys};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::forms::Forms;
use super::problem::{Problem, Refusal};
use crate::log_lines::Lines;
use crate::login_limiter::{LoginLimiter, LoginPermit};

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

/// The logins of one listener.
pub(super) struct Logins {
    broker: Arc<Broker>,
    lifetime: Duration,
    /// Random key of the hashes in `sessions`.
    key: [u8; 16],
    sessions: Mutex<BTreeMap<Vec<u8>, Arc<Session>>>,
    attempts: Arc<LoginLimiter>,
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
    /// The keys that the password matched.
    keys: ScramKeys,
    /// Its key in the table.
    id: Vec<u8>,
    began: Instant,
    forms: Forms,
    is_over: watch::Sender<bool>,
}

impl Session {
    pub(super) async fn ended(&self) {
        // `self` has the sender, so this cannot fail.
        drop(self.is_over.subscribe().wait_for(|is_over| *is_over).await);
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
        let secret = format!("{:032x}", SystemRandom.number().map_err(Problem::bug)?);
        self.begin(self.id("cookie", &secret), user, from, keys)?;
        Ok(secret)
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
            logins.begin(id, user, from, keys)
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

    fn begin(
        self: &Arc<Self>,
        id: Vec<u8>,
        user: String,
        from: IpAddr,
        keys: ScramKeys,
    ) -> Result<Arc<Session>, Problem> {
        let forms = Forms::new(SystemRandom.number().map_err(Problem::bug)?, USED_FORMS_MAX);
        let broker = self.broker.serve_from(Principal::User(user.clone()), Some((from, 0).into()));
        let is_over = watch::Sender::new(false);
        let session =
            Arc::new(Session { user, broker, keys, id: id.clone(), began: Instant::now(), forms, is_over });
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
        Ok(session)
    }

    /// Ends the event streams of a session, and frees its memory, without waiting for its next request.
    async fn end_in_time(self: Arc<Self>, session: Arc<Session>) {
        tokio::select! {
            () = session.ended() => {}
            () = tokio::time::sleep_until(session.began + self.lifetime) => {}
            () = self.broker.access().login_ended(session.user.clone(), session.keys.clone()) => {}
            () = self.broker.stopped() => {}
        }
        self.end(&session);
    }

    fn find(&self, id: &[u8]) -> Option<Arc<Session>> {
        let session = self.sessions().get(id).cloned()?;
        // The session's own task may not have seen the newest catalogue yet.
        let ended = self.broker.access().login_ended(session.user.clone(), session.keys.clone());
        if tokio::task::unconstrained(ended).now_or_never().is_some() {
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
