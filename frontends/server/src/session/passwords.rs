//! Checks passwords in plain text, and keeps guesses slow.
//!
//! Many users may share one address, for example behind a proxy. A program with an old password must not lock the others
//! out. So there are two limits, and after a failure an attempt keeps its places for [`PENALTY`]:
//! 1. Each attempt takes one of few places of its user at its address. That limits the guesses for one user.
//! 2. An attempt that needs a hash also takes one of the places of its address. That limits the guesses for many users.
//!    A front-end that remembers a right password needs no hash, so its clients never wait for these places.
//!
//! One password at a time is hashed, on a thread that may block. A name without a user costs the same.

use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::{Broker, BrokerError, PasswordHasher};
use tokio::time::timeout;

use super::{Clients, Login, LoginLimiter, LoginPermit, SessionError};
use crate::Lines;

/// Longest password.
pub const PASSWORD_BYTES_MAX: usize = 1024;
/// Hashes that are under way or have just failed. One address gets an eighth of them.
const HASHES_MAX: usize = 128;
/// Attempts of one user at one address that are under way or have just failed.
const USER_ATTEMPTS_MAX: usize = 4;
/// The same for all users. It only bounds the memory.
const ATTEMPTS_MAX: usize = 1 << 16;
const PENALTY: Duration = Duration::from_secs(1);
/// A program may begin with more requests than it has places. The others wait for the first hash.
const PLACE_WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Passwords {
    of_users: Arc<LoginLimiter>,
    of_addresses: Arc<LoginLimiter>,
    /// A client chooses the length of a name, so the limiter stores only its hash.
    names: RandomState,
    hashing: PasswordHasher,
    failures: Lines,
}

impl Passwords {
    pub(super) fn new(broker: &Broker) -> Self {
        Self {
            of_users: LoginLimiter::with(ATTEMPTS_MAX, USER_ATTEMPTS_MAX),
            of_addresses: LoginLimiter::new(HASHES_MAX),
            names: RandomState::new(),
            hashing: broker.access().hashing(1),
            failures: Lines::default(),
        }
    }
}

/// An attempt to log in as one user. If it is dropped before it has succeeded, it counts as a guess.
#[derive(Debug)]
pub struct LoginAttempt {
    clients: Arc<Clients>,
    user: String,
    from: IpAddr,
    places: Vec<LoginPermit>,
}

impl Clients {
    /// Checks the password of a user at the address `from`.
    ///
    /// # Errors
    /// [`SessionError::WrongPassword`], [`SessionError::TooManyLogins`] or [`SessionError::UsersUnconfirmed`].
    pub async fn log_in(
        self: &Arc<Self>,
        user: &str,
        password: &str,
        from: IpAddr,
    ) -> Result<Login, SessionError> {
        self.begin_login(user, from).await?.check(password).await
    }

    /// The first step of [`Clients::log_in`]. A front-end that remembers right passwords calls it before it looks there.
    ///
    /// # Errors
    /// [`SessionError::TooManyLogins`].
    pub async fn begin_login(
        self: &Arc<Self>,
        user: &str,
        from: IpAddr,
    ) -> Result<LoginAttempt, SessionError> {
        let Passwords { of_users, names, .. } = &self.passwords;
        let place = timeout(PLACE_WAIT_MAX, of_users.wait_as(from, names.hash_one(user))).await;
        let place = place.map_err(|_| SessionError::TooManyLogins)?;
        Ok(LoginAttempt { clients: Arc::clone(self), user: user.to_owned(), from, places: vec![place] })
    }

    /// Hashes a new password when it is the caller's turn. `None` if the thread has ended without a result.
    pub async fn hash<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        self.passwords.hashing.run(work).await
    }
}

impl LoginAttempt {
    /// Ends the attempt without a penalty, because the front-end knows the password.
    pub fn succeed(mut self) {
        self.places.clear();
    }

    /// Hashes the password, and compares it with the keys of the user.
    ///
    /// # Errors
    /// As [`Clients::log_in`].
    pub async fn check(mut self, password: &str) -> Result<Login, SessionError> {
        let clients = Arc::clone(&self.clients);
        let Passwords { of_addresses, hashing, failures, .. } = &clients.passwords;
        let broker = clients.observer();
        let users = broker.access().users().filter(|_| !broker.is_cut_off());
        let found = users.ok_or(SessionError::UsersUnconfirmed)?.find_any(&self.user);
        let place = timeout(PLACE_WAIT_MAX, of_addresses.wait(self.from)).await;
        self.places.push(place.map_err(|_| SessionError::TooManyLogins)?);

        let fits = password.len() <= PASSWORD_BYTES_MAX;
        let is_right = if fits { hashing.matches(&found, password.to_owned()).await } else { Some(false) };
        let no_result =
            || BrokerError::Unexpected { outcome: "the thread that hashes a password has ended".to_owned() };
        if !is_right.ok_or_else(no_result)? {
            let user = found.is_known.then_some(self.user.as_str());
            clients.note_failed_login(self.from, user, "the user or the password is wrong");
            // Without the name, because people sometimes type a password in its place.
            if let Some(hidden) = failures.next() {
                let front_end = clients.name;
                tracing::warn!(from = %self.from, front_end, hidden, "a login has failed: the user or the password is wrong");
            }
            return Err(SessionError::WrongPassword);
        }

        let user = std::mem::take(&mut self.user);
        self.succeed();
        Ok(Login::Password { user, keys: found.keys })
    }
}

impl Drop for LoginAttempt {
    fn drop(&mut self) {
        let places = std::mem::take(&mut self.places);
        if let Ok(runtime) = tokio::runtime::Handle::try_current()
            && !places.is_empty()
        {
            runtime.spawn(async move {
                tokio::time::sleep(PENALTY).await;
                drop(places);
            });
        }
    }
}
