//! Every front-end must check passwords, and a failed login must not reveal which users exist. So all
//! front-ends use the same steps, for known and unknown users:
//!
//! 1. [`Users`] finds the keys of the user, which are derived from the password. For an unknown user, it
//!    returns keys that no password matches.
//! 2. [`PasswordHasher`] checks a plain-text password against the keys. With SCRAM (RFC 5802), the front-end
//!    checks the client's proof instead.
//! 3. The login lasts until the user is removed or gets another password ([`Access::login_ended`]).
//!
//! SCRAM shows the salt to the client. So the salt follows from a cluster id and the user name, whether the
//! user exists or not, and both cases take the same time. The exception is a user for whom one of Kafka's tools
//! has chosen the salt.
//!
//! Not here: the messages of a login, sessions, and pauses after a wrong password (`tidelog-server`).

use std::sync::Arc;

use tidelog_node::runtime::NodeHandle;
use tidelog_state::machine::Catalogue;
use tidelog_tls::scram::{ScramHash, ScramKeys};
use tidelog_wire::ids::ClusterId;
use tokio::sync::Semaphore;

use super::Access;
use crate::effects::{BoxedFuture, Effects};

/// Returns the keys of a user, if the user exists.
type KeyLookup<'a> = dyn Fn(&str, ScramHash) -> Option<ScramKeys> + Send + Sync + 'a;

/// The users, as a login sees them.
pub struct Users<'a> {
    /// Returns the keys of a user, if the user exists.
    pub keys: Box<KeyLookup<'a>>,
    /// The cluster to which the salts belong. A restore may change it while a connection is open.
    pub cluster: Box<dyn Fn() -> ClusterId + Send + Sync + 'a>,
}

/// The keys for a login.
#[derive(Debug)]
pub struct LoginKeys {
    /// The keys of the user. For an unknown user, keys that no password matches.
    pub keys: ScramKeys,
    /// Whether the user exists. If not, the login must fail.
    pub is_known: bool,
}

/// Limits how many passwords are hashed at the same time. Each takes a processor for milliseconds, so many logins must not
/// slow down the clients that are logged in.
#[derive(Debug)]
pub struct PasswordHasher {
    threads: Arc<Semaphore>,
    effects: Effects,
}

impl Users<'_> {
    /// Returns the keys of a user.
    #[must_use]
    pub fn find(&self, user: &str, hash: ScramHash) -> LoginKeys {
        // Also for a user who exists, so that the time tells nothing.
        let nobody = ScramKeys::of_nobody((self.cluster)(), user, hash);
        let keys = (self.keys)(user, hash);
        LoginKeys { is_known: keys.is_some(), keys: keys.unwrap_or(nobody) }
    }

    /// Returns the keys for a password in plain text. Kafka's tools may have set only those of one hash function.
    #[must_use]
    pub fn find_any(&self, user: &str) -> LoginKeys {
        let [first, second] = ScramHash::PREFERRED.map(|hash| self.find(user, hash));
        if second.is_known && !first.is_known { second } else { first }
    }
}

impl PasswordHasher {
    /// Hashes at most `threads` passwords at a time.
    #[must_use]
    pub fn new(threads: usize, effects: Effects) -> Self {
        Self { threads: Arc::new(Semaphore::new(threads)), effects }
    }

    /// Whether the user exists, and has this password. The caller limits the time. `None` as for [`PasswordHasher::run`].
    pub async fn matches(&self, login: &LoginKeys, password: String) -> Option<bool> {
        let keys = login.keys.clone();
        Some(self.run(move || keys.matches_password(&password)).await? && login.is_known)
    }

    /// Hashes a password when it is the caller's turn. `None` if the thread has ended without a result.
    pub async fn run<T: Send + 'static>(&self, hash: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let turn = Arc::clone(&self.threads).acquire_owned().await.ok()?;
        // The thread has the permit, because it goes on if the client has gone.
        let hashing = self.effects.blocking(async move {
            let _turn = turn;
            hash()
        });
        hashing.await.ok()
    }
}

impl<'a> Access<'a> {
    /// The users, for a login. `None` while the node has not found its cluster.
    #[must_use]
    pub fn users(self) -> Option<Users<'a>> {
        let own = self.context.identity()?.cluster;
        let cluster = Box::new(move || self.salt_cluster().unwrap_or(own));
        Some(Users { keys: Box::new(move |user: &str, hash| self.scram_keys(user, hash)), cluster })
    }

    /// The [`PasswordHasher`] of a front-end. Each has its own, so the logins of one protocol do not delay those of another.
    #[must_use]
    pub fn hashing(self, threads: usize) -> PasswordHasher {
        PasswordHasher::new(threads, self.context.effects().clone())
    }

    /// Returns what the cluster knows of a user's password, for one hash function. `None` if there is no
    /// such user, or while [`Context::is_cut_off`](crate::Context::is_cut_off). Needs no permission, because it is
    /// called before a client has any.
    #[must_use]
    pub fn scram_keys(self, user: &str, hash: ScramHash) -> Option<ScramKeys> {
        let catalogue = self.context.access_catalogue().ok()?;
        keys_of(self.context.attached().ok()?, &catalogue, user, hash)
    }

    /// The cluster to which the salts of all users belong, if there are any. Needs no permission, because a
    /// login shows it.
    #[must_use]
    pub fn salt_cluster(self) -> Option<ClusterId> {
        self.context.access_catalogue().ok()?.salt_cluster()
    }

    /// Completes once `keys` are no longer those of the user: the user was removed, or has another
    /// password. The connection must then end, because it may belong to somebody else than the user.
    pub fn login_ended(self, user: String, keys: ScramKeys) -> BoxedFuture<()> {
        let watched = self.context.attached().map(|handle| (handle.clone(), handle.watch_catalogue()));
        Box::pin(async move {
            let Ok((node, mut watched)) = watched else { return };
            let is_old = |catalogue: &Arc<Catalogue>| {
                keys_of(&node, catalogue, &user, keys.hash).as_ref() != Some(&keys)
            };
            if watched.wait_for(is_old).await.is_err() {
                // The node stops, and ends all connections itself.
                std::future::pending::<()>().await;
            }
        })
    }
}

fn keys_of(node: &NodeHandle, catalogue: &Catalogue, user: &str, hash: ScramHash) -> Option<ScramKeys> {
    // A name without a user opens the keys of another one, so that the time tells nothing.
    let (name, stored) =
        catalogue.user(user).map(|keys| (user, keys)).or_else(|| catalogue.user_keys().next())?;
    ScramKeys::of_user(&node.keyring().open_user(catalogue, name, stored).ok()?, hash)
        .filter(|_| name == user)
}
