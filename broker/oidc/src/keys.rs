//! The public keys of an OpenID Connect provider, and how long a node trusts each key.
//!
//! Logins must survive an outage of the provider, but a key that the provider has withdrawn must soon stop
//! working. So the time of trust counts from the last fetched key set that had the key:
//!
//! | the newest key set | the key is trusted for |
//! |---|---|
//! | has the key | [`TRUSTED_FOR`], so that logins survive an outage |
//! | lacks the key | [`REFRESH_EVERY`], the time after which a regular refresh would have noticed the withdrawal anyway |
//!
//! The first token of a new key causes an early fetch. If the fetched set lacks the old key, the old key still
//! works until the next regular refresh would have been due. A node stores the keys as JSON, which has only
//! public keys.

use std::time::Duration;

use jsonwebtoken::jwk::{Jwk, KeyOperations, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Settings;
use crate::signatures::{ALGORITHMS, is_signed};
use crate::token::UnverifiedToken;

pub(crate) const REFRESH_EVERY: Duration = Duration::from_secs(300);
pub(crate) const TRUSTED_FOR: Duration = Duration::from_secs(24 * 3600);
const KEYS_MAX: usize = 256;
/// Most signatures that one token costs. A token without a key id fits many keys.
const TRIED_MAX: usize = 8;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Keys {
    issuer: String,
    /// The setting `jwks_url` at the time of the fetch.
    #[serde(default)]
    url: Option<String>,
    keys: Vec<Key>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Key {
    jwk: Jwk,
    /// When a key set last had it, in seconds since 1970.
    seen: u64,
    withdrawn: bool,
}

/// What the keys say about a token.
pub(crate) enum Signature {
    Valid,
    /// The key that it names has not signed it.
    Invalid,
    /// Newer keys may help.
    Unknown,
}

impl Key {
    /// A clock that was ahead must not make a key last longer.
    fn is_trusted(&self, now: Duration) -> bool {
        now.abs_diff(Duration::from_secs(self.seen))
            < if self.withdrawn { REFRESH_EVERY } else { TRUSTED_FOR }
    }
}

impl Keys {
    /// Ignores a `stored` text that is damaged, or from another issuer or address. An operator may have replaced that
    /// address because it is no longer trusted.
    pub(crate) fn new(settings: &Settings, stored: Option<&str>) -> Self {
        let issuer = settings.issuer.clone();
        let url = settings.jwks_url.clone();
        let stored = stored.and_then(|text| serde_json::from_str::<Self>(text).ok());
        let usable = stored.filter(|keys| keys.issuer == issuer && keys.url == url);
        usable.unwrap_or(Self { issuer, url, keys: Vec::new() })
    }

    /// Takes a new key set, and returns the number of its usable keys. Providers also list keys for other purposes.
    pub(crate) fn replace(&mut self, listed: Vec<Value>, now: Duration) -> usize {
        let usable = listed.into_iter().filter_map(|key| serde_json::from_value::<Jwk>(key).ok());
        let usable =
            usable.filter(|jwk| ALGORITHMS.iter().any(|algorithm| key_for(jwk, *algorithm).is_some()));
        let new = usable.take(KEYS_MAX).map(|mut jwk| {
            jwk.common.x509_chain = None;
            Key { jwk, seen: now.as_secs(), withdrawn: false }
        });
        let old = std::mem::replace(&mut self.keys, new.collect());
        let count = self.keys.len();

        for key in old.into_iter().map(|key| Key { withdrawn: true, ..key }) {
            if key.is_trusted(now) && self.keys.iter().all(|other| other.jwk != key.jwk) {
                self.keys.push(key);
            }
        }
        self.keys.truncate(KEYS_MAX);
        count
    }

    pub(crate) fn has_trusted(&self, now: Duration) -> bool {
        self.keys.iter().any(|key| key.is_trusted(now))
    }

    pub(crate) fn check(&self, token: &UnverifiedToken<'_>, now: Duration) -> Signature {
        let is_named = |key: &&Key| token.key_id.is_none() || key.jwk.common.key_id == token.key_id;
        let named = || self.keys.iter().filter(is_named).filter(|key| key.is_trusted(now));
        let mut fitting = named().filter_map(|key| key_for(&key.jwk, token.algorithm)).take(TRIED_MAX);
        if fitting.any(|key| is_signed(token.text, token.algorithm, &key)) {
            Signature::Valid
        } else if token.key_id.is_some() && named().next().is_some() {
            Signature::Invalid
        } else {
            Signature::Unknown
        }
    }
}

/// The key, if the provider lets it verify signatures of this algorithm.
fn key_for(jwk: &Jwk, algorithm: Algorithm) -> Option<DecodingKey> {
    let common = &jwk.common;
    let is_allowed = common.public_key_use.as_ref().is_none_or(|usage| *usage == PublicKeyUse::Signature)
        && common.key_operations.as_ref().is_none_or(|all| all.contains(&KeyOperations::Verify))
        && common.key_algorithm.is_none_or(|only| only == algorithm.into());
    DecodingKey::from_jwk(jwk).ok().filter(|key| is_allowed && key.family() == algorithm.family())
}
