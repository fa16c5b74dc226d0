//! Logins that the node remembers, so that a request needs no hash of a password.
//!
//! 1. A browser gets a random secret for its cookie. A program sends its password with each request, and its login is
//!    remembered too. The table has only hashes of these secrets. A password counts only from addresses at which it was
//!    hashed. Otherwise a guesser with many addresses would pass the limits for hashes.
//! 2. A login ends after [`LOGIN_LIFETIME`], when its user is removed or gets another password, and when too
//!    many newer ones exist.
//! 3. A bearer token is checked with each request, and is not in the table. A browser that returns from the OIDC provider
//!    gets a login of [`TOKEN_SESSION_MAX`].
//!
//! The table is in the memory of one node. A restart ends its logins.
//!
//! Not here: the check of a password, and the limits for guesses ([`Clients::log_in`]).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tidelog_broker::{Random as _, Roles, SystemRandom};
use tidelog_messages::protocol::{TokenError, TokenLogin};
use tidelog_tls::scram::ScramHash;
use tokio::sync::watch;
use tokio::time::Instant;

use super::forms::Forms;
use super::problem::Problem;
use tidelog_server::Lines;
use tidelog_server::session::{Clients, Login, LoginLimiter, SessionError};
use tidelog_server::tokens::TOKEN_SESSION_MAX;

pub(super) const LOGIN_LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// Most logins of one user. So nobody ends the logins of others by logging in often.
pub(super) const LOGINS_PER_USER_MAX: usize = 32;
const LOGINS_MAX: usize = 1024;
/// Logins at the provider that are under way or have just begun. One address gets an eighth of them.
const SIGN_ONS_MAX: usize = 128;
/// Most addresses that the login of a program remembers.
const ADDRESSES_MAX: usize = 4096;
const PENALTY: Duration = Duration::from_secs(1);
/// Used forms that are stored for a login, and for all callers without one.
const USED_FORMS_MAX: usize = 1 << 10;
const SHARED_USED_FORMS_MAX: usize = 1 << 16;
const HASH: ScramHash = ScramHash::Sha256;
const HASHING_ENDED: &str = "the thread that hashes a password has ended";

/// Asks the OIDC provider who a browser is.
pub(super) type TokenVerification<'a> = BoxFuture<'a, Result<TokenLogin, TokenError>>;

/// The logins of one listener.
pub(super) struct Logins {
    clients: Arc<Clients>,
    lifetime: Duration,
    /// Random key of the hashes in `logins`.
    key: [u8; 16],
    table: Mutex<BTreeMap<Vec<u8>, Arc<KnownLogin>>>,
    sign_ons: Arc<LoginLimiter>,
    /// The forms of callers without a login.
    forms: Forms,
    failures: Lines,
}

/// A login that has succeeded.
pub(super) struct KnownLogin {
    pub(super) user: String,
    pub(super) login: Login,
    clients: Arc<Clients>,
    /// The addresses from which a program has proven its password.
    addresses: Mutex<BTreeSet<IpAddr>>,
    /// Its key in the table.
    id: Vec<u8>,
    began: Instant,
    lifetime: Duration,
    forms: Forms,
    is_over: watch::Sender<bool>,
}

impl KnownLogin {
    pub(super) async fn ended(&self) {
        let mut is_over = self.is_over.subscribe();
        tokio::select! {
            // `self` has the sender, so this cannot fail.
            _ = is_over.wait_for(|is_over| *is_over) => {}
            () = tokio::time::sleep_until(self.began + self.lifetime) => {}
            _ = self.clients.revoked(&self.login) => {}
        }
    }

    fn addresses(&self) -> MutexGuard<'_, BTreeSet<IpAddr>> {
        self.addresses.lock()
    }

    fn add_address(&self, from: IpAddr) {
        let mut addresses = self.addresses();
        if addresses.len() >= ADDRESSES_MAX {
            addresses.clear();
        }
        addresses.insert(from);
    }

    /// The roles in its token.
    pub(super) fn roles(&self) -> Roles {
        if let Login::Token(token) | Login::RenewedToken(token) = &self.login {
            token.roles.clone()
        } else {
            Roles::new()
        }
    }
}

impl Logins {
    pub(super) fn new(clients: Arc<Clients>) -> io::Result<Arc<Self>> {
        Self::lasting(clients, LOGIN_LIFETIME)
    }

    pub(super) fn lasting(clients: Arc<Clients>, lifetime: Duration) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            clients,
            lifetime,
            key: SystemRandom.number()?.to_le_bytes(),
            table: Mutex::default(),
            sign_ons: LoginLimiter::new(SIGN_ONS_MAX),
            forms: Forms::new(SystemRandom.number()?, SHARED_USED_FORMS_MAX),
            failures: Lines::default(),
        }))
    }

    pub(super) fn forms<'a>(&'a self, known: Option<&'a KnownLogin>) -> &'a Forms {
        known.map_or(&self.forms, |known| &known.forms)
    }

    /// Begins the login of a browser, and returns the secret for its cookie.
    pub(super) async fn log_in(
        self: &Arc<Self>,
        from: IpAddr,
        user: String,
        password: String,
    ) -> Result<String, Problem> {
        let login = self.clients.log_in(&user, &password, from).await?;
        self.keep_for_browser(self.remembered(user, login, self.lifetime)?)
    }

    /// The same for a browser that returns from the OIDC provider. The penalty limits the requests that it causes there.
    pub(super) async fn sign_on(
        self: &Arc<Self>,
        from: IpAddr,
        verified: TokenVerification<'_>,
    ) -> Result<String, Problem> {
        let place = self.sign_ons.enter(from).ok_or(SessionError::TooManyLogins)?;
        tokio::spawn(tokio::time::sleep(PENALTY).map(|()| drop(place)).boxed());
        let token = self.logged(from, self.clients.observer().access().admit_token(verified.await))?;
        let known = self.remembered(token.user.clone(), Login::RenewedToken(token), TOKEN_SESSION_MAX)?;
        tracing::info!(%from, user = known.user.as_str(), "a user has logged in to the console with single sign-on");
        self.keep_for_browser(known)
    }

    /// The login of a request with a bearer token.
    pub(super) async fn of_token(&self, from: IpAddr, token: &str) -> Result<Arc<KnownLogin>, Problem> {
        let token = self.logged(from, self.clients.observer().access().log_in_with_token(token).await)?;
        let lifetime = Duration::from_millis(token.valid_ms).min(self.lifetime);
        self.remembered(token.user.clone(), Login::Token(token), lifetime).map(Arc::new)
    }

    /// Logs why a token is refused.
    fn logged(&self, from: IpAddr, login: Result<TokenLogin, TokenError>) -> Result<TokenLogin, TokenError> {
        login.inspect_err(|reason| {
            self.clients.note_failed_login(from, None, &reason.to_string());
            if let Some(hidden) = self.failures.next() {
                tracing::warn!(%from, %reason, hidden, "a login at admin HTTP has failed");
            }
        })
    }

    /// The login with this secret, unless it has ended.
    pub(super) fn of_browser(&self, secret: &str) -> Option<Arc<KnownLogin>> {
        self.find(&self.id("cookie", secret))
    }

    /// The login of a request that has user and password.
    pub(super) async fn of_program(
        self: &Arc<Self>,
        from: IpAddr,
        user: String,
        password: String,
    ) -> Result<Arc<KnownLogin>, Problem> {
        // Before the lookup, which would otherwise answer guesses without any limit.
        let attempt = self.clients.begin_login(&user, from).await?;
        let id = self.id("basic", &format!("{user}:{password}"));
        if let Some(known) = self.find(&id).filter(|known| known.addresses().contains(&from)) {
            attempt.succeed();
            return Ok(known);
        }

        let login = Box::pin(attempt.check(&password)).await?;
        // A parallel request may have logged in meanwhile.
        let known = match self.find(&id) {
            Some(known) => known,
            None => self.keep(id, self.remembered(user, login, self.lifetime)?),
        };
        known.add_address(from);
        Ok(known)
    }

    pub(super) fn end(&self, known: &Arc<KnownLogin>) {
        let mut table = self.table();
        if table.get(&known.id).is_some_and(|listed| Arc::ptr_eq(listed, known)) {
            table.remove(&known.id);
        }
        known.is_over.send_replace(true);
    }

    /// Hashes a password when it is the caller's turn.
    pub(super) async fn hash<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Problem> {
        self.clients.hash(work).await.ok_or_else(|| Problem::bug(HASHING_ENDED))
    }

    /// A login that is not in the table.
    fn remembered(&self, user: String, login: Login, lifetime: Duration) -> Result<KnownLogin, Problem> {
        Ok(KnownLogin {
            user,
            login,
            clients: Arc::clone(&self.clients),
            addresses: Mutex::default(),
            id: Vec::new(),
            began: Instant::now(),
            lifetime,
            forms: Forms::new(SystemRandom.number().map_err(Problem::bug)?, USED_FORMS_MAX),
            is_over: watch::Sender::new(false),
        })
    }

    /// Returns the secret for the cookie.
    fn keep_for_browser(self: &Arc<Self>, known: KnownLogin) -> Result<String, Problem> {
        let secret = format!("{:032x}", SystemRandom.number().map_err(Problem::bug)?);
        self.keep(self.id("cookie", &secret), known);
        Ok(secret)
    }

    fn keep(self: &Arc<Self>, id: Vec<u8>, known: KnownLogin) -> Arc<KnownLogin> {
        let known = Arc::new(KnownLogin { id: id.clone(), ..known });
        let mut table = self.table();
        let own: Vec<_> = table.values().filter(|other| other.user == known.user).collect();
        let oldest = if own.len() >= LOGINS_PER_USER_MAX {
            own.into_iter().min_by_key(|other| other.began)
        } else {
            table.values().min_by_key(|other| other.began).filter(|_| table.len() >= LOGINS_MAX)
        };

        if let Some(oldest) = oldest.cloned() {
            table.remove(&oldest.id);
            oldest.is_over.send_replace(true);
        }

        table.insert(id, Arc::clone(&known));
        drop(table);
        tokio::spawn(Arc::clone(self).end_in_time(Arc::clone(&known)));
        known
    }

    /// Ends the event streams of a login, and frees its memory, without waiting for its next request.
    async fn end_in_time(self: Arc<Self>, known: Arc<KnownLogin>) {
        tokio::select! {
            () = known.ended() => {}
            () = self.clients.observer().stopped() => {}
        }
        self.end(&known);
    }

    fn find(&self, id: &[u8]) -> Option<Arc<KnownLogin>> {
        let known = self.table().get(id).cloned()?;
        // The login's own task may not have seen the newest catalogue yet.
        let has_changed =
            tokio::task::unconstrained(self.clients.revoked(&known.login)).now_or_never().is_some();
        if has_changed || known.began.elapsed() >= known.lifetime {
            self.end(&known);
            return None;
        }
        Some(known)
    }

    fn id(&self, kind: &str, secret: &str) -> Vec<u8> {
        HASH.hmac(&self.key, format!("{kind} {secret}").as_bytes())
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<Vec<u8>, Arc<KnownLogin>>> {
        self.table.lock()
    }
}
