//! The keys that a login needs: those of the user, or keys that nobody can have if there is no such user.
//!
//! The salt of a user follows from one cluster id and the name, whether the user exists or not. So a login
//! does not reveal which users exist.

use tidelog_tls::scram::{ScramHash, ScramKeys};
use tidelog_wire::ids::ClusterId;
use tokio::sync::Semaphore;

use tidelog_broker::Broker;

/// Passwords that are hashed at the same time. Each takes a processor for milliseconds, so many logins
/// must not slow down the clients that are logged in.
const HASHING_MAX: usize = 2;

/// Limits how many passwords are hashed at the same time.
#[derive(Debug)]
pub(in crate::kafka) struct Hashing(Semaphore);

impl Default for Hashing {
    fn default() -> Self {
        Self(Semaphore::new(HASHING_MAX))
    }
}

/// Returns the keys of a user, if the user exists.
type FindKeys<'a> = dyn Fn(&str, ScramHash) -> Option<ScramKeys> + Send + Sync + 'a;

pub(super) struct Users<'a> {
    pub(super) keys: Box<FindKeys<'a>>,
    /// The cluster to which the salts belong. A restore may change it while a connection is open.
    pub(super) cluster: Box<dyn Fn() -> ClusterId + Send + Sync + 'a>,
    pub(super) hashing: &'a Hashing,
}

/// A user who has logged in, and the keys that the password matched.
#[derive(Debug)]
pub(in crate::kafka) struct User {
    pub(in crate::kafka) name: String,
    pub(in crate::kafka) keys: ScramKeys,
}

/// The keys for a login.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) keys: ScramKeys,
    /// Whether the user exists. Nobody can log in with other keys.
    pub(super) is_known: bool,
}

impl<'a> Users<'a> {
    /// `None` while the node has not found its cluster.
    pub(super) fn of(broker: &'a Broker, hashing: &'a Hashing) -> Option<Self> {
        let own = broker.identity()?.cluster;
        let cluster = Box::new(move || broker.salt_cluster().unwrap_or(own));
        Some(Self { keys: Box::new(move |user: &str, hash| broker.scram_keys(user, hash)), cluster, hashing })
    }

    /// Returns the keys of a user.
    pub(super) fn find(&self, user: &str, hash: ScramHash) -> Found {
        match (self.keys)(user, hash) {
            Some(keys) => Found { keys, is_known: true },
            None => Found { keys: ScramKeys::of_nobody((self.cluster)(), user, hash), is_known: false },
        }
    }

    /// Returns the keys for a password in plain text. Kafka's tools may have set only those of one hash function.
    pub(super) fn find_any(&self, user: &str) -> Found {
        let [first, second] = ScramHash::PREFERRED.map(|hash| self.find(user, hash));
        if second.is_known && !first.is_known { second } else { first }
    }

    /// Whether these are the keys of the password.
    pub(super) async fn matches(&self, keys: ScramKeys, password: String) -> bool {
        // The semaphore is never closed. The caller limits the time.
        let _permit = self.hashing.0.acquire().await;
        tokio::task::spawn_blocking(move || keys.matches_password(&password)).await.unwrap_or(false)
    }
}
