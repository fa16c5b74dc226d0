//! Verifies the tokens of one provider, and keeps the provider's keys current.
//!
//! A provider may be down, and may begin to sign with a new key at any time. Neither should make a node
//! refuse a valid token:
//!
//! 1. A node begins with the keys that it has stored. So it can start while the provider is down.
//! 2. One task fetches the keys: regularly, after a failure, and when a token fits no known key or has an
//!    invalid signature. The task pauses after each fetch, so forged tokens cannot flood the provider.
//! 3. A login with an unknown key waits. It is refused only after a successful fetch that began after the login
//!    arrived. If the wait ends in any other way, the error says that the node could not check the token. The
//!    client then retries, whereas it would give up after a refusal.

use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::error::{Error, quoted};
use crate::http::{Discovery, Request, in_time};
use crate::keys::{Keys, REFRESH_EVERY, Signature};
use crate::token::{Claims, UnverifiedToken};
use crate::{Environment, Login, Settings};

const FETCH_PAUSE: Duration = Duration::from_secs(5);
/// Longest wait of a login for a key. Clients and listeners give a login 10 s.
const KEY_WAIT_MAX: Duration = Duration::from_secs(8);
/// Longest wait of [`Provider::has_keys`].
const FIRST_KEYS_WAIT_MAX: Duration = Duration::from_secs(1);

/// An OIDC provider, as one node knows it.
#[derive(Debug)]
pub struct Provider {
    pub(crate) settings: Settings,
    pub(crate) environment: Box<dyn Environment>,
    state: watch::Sender<State>,
    /// A token fits none of the keys.
    wanted: Notify,
}

#[derive(Debug)]
struct State {
    keys: Keys,
    /// The numbers of the last fetch that has begun, and of the last one that has succeeded.
    begun: u64,
    succeeded: u64,
    /// Why the last fetch has failed.
    failure: Option<String>,
}

/// How current the keys are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Whether the node still trusts a key.
    pub has_keys: bool,
    /// Why the last fetch has failed.
    pub failure: Option<String>,
}

#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Value>,
}

impl Provider {
    /// Has no effect. `stored` is the last text of [`Environment::store`].
    #[must_use]
    pub fn new(settings: Settings, environment: Box<dyn Environment>, stored: Option<&str>) -> Self {
        let state = State { keys: Keys::new(&settings, stored), begun: 0, succeeded: 0, failure: None };
        Self { settings, environment, state: watch::Sender::new(state), wanted: Notify::new() }
    }

    /// Which tokens it accepts.
    #[must_use]
    pub const fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Turns a token into a login. Waits for at most 8 s if its key is unknown.
    pub async fn verify(&self, token: &str) -> Result<Login, Error> {
        self.login(UnverifiedToken::parse(token)?).await
    }

    pub(crate) async fn login(&self, token: UnverifiedToken<'_>) -> Result<Login, Error> {
        self.claims(token, &self.settings.audience).await?.login(&self.settings, self.environment.now())
    }

    /// The claims of a valid token for `audience`.
    pub(crate) async fn claims(&self, token: UnverifiedToken<'_>, audience: &str) -> Result<Claims, Error> {
        token.claims.check(&self.settings.issuer, audience, self.environment.now())?;
        let mut changes = self.state.subscribe();
        let mut verdict = None;
        let arrived = changes.borrow().begun;
        let is_decided = |state: &State| {
            verdict = match state.keys.check(&token, self.environment.now()) {
                Signature::Valid => Some(Ok(())),
                Signature::Invalid => {
                    // The provider may have replaced the key, and kept its id.
                    self.wanted.notify_one();
                    Some(Err(Error::Signature))
                }
                Signature::Unknown if state.succeeded > arrived => Some(Err(token
                    .key_id
                    .as_ref()
                    .map_or(Error::Signature, |id| Error::UnknownKey { id: quoted(id) }))),
                Signature::Unknown => {
                    self.wanted.notify_one();
                    None
                }
            };
            verdict.is_some()
        };

        drop(timeout(KEY_WAIT_MAX, changes.wait_for(is_decided)).await);
        let cause = || self.status().failure.unwrap_or_else(|| "it has not answered yet".to_owned());
        verdict.unwrap_or_else(|| Err(Error::NoKeys { cause: cause() }))?;
        Ok(token.claims)
    }

    /// Whether the node trusts any key. If not, it first waits for a second.
    pub async fn has_keys(&self) -> bool {
        if self.status().has_keys {
            return true;
        }
        self.wanted.notify_one();
        let mut changes = self.state.subscribe();
        let found = changes.wait_for(|state| state.keys.has_trusted(self.environment.now()));
        timeout(FIRST_KEYS_WAIT_MAX, found).await.is_ok()
    }

    /// How current the keys are.
    #[must_use]
    pub fn status(&self) -> Status {
        let state = self.state.borrow();
        Status { has_keys: state.keys.has_trusted(self.environment.now()), failure: state.failure.clone() }
    }

    /// Keeps the keys current until the future is dropped. Tells `count` whether each fetch has succeeded.
    pub async fn keep_keys(&self, count: impl Fn(bool)) {
        loop {
            let has_succeeded = self.refresh().await;
            count(has_succeeded);
            sleep(FETCH_PAUSE).await;
            if has_succeeded {
                timeout(REFRESH_EVERY.saturating_sub(FETCH_PAUSE), self.wanted.notified())
                    .await
                    .unwrap_or_default();
            }
        }
    }

    async fn refresh(&self) -> bool {
        // Waiting logins would ask for another fetch if they woke now.
        self.state.send_if_modified(|state| {
            state.begun += 1;
            false
        });

        let fetched = self.fetch().await;
        let has_answered = fetched.is_ok();
        let mut keys = self.state.borrow().keys.clone();
        let failure = match fetched.map(|set| keys.replace(set.keys, self.environment.now())) {
            Ok(0) => Some("it has no key for RS256, PS256, ES256 or EdDSA".to_owned()),
            Ok(_) => None,
            Err(cause) => Some(cause),
        };
        let issuer = self.settings.issuer.as_str();

        match (&failure, self.status().failure) {
            (Some(cause), None) => {
                tracing::warn!(issuer, %cause, "cannot refresh the keys of the OIDC provider; retrying");
            }
            (None, Some(_)) => tracing::info!(issuer, "the keys of the OIDC provider are current again"),
            (Some(_), Some(_)) | (None, None) => {}
        }

        let has_succeeded = failure.is_none();
        let text = serde_json::to_string(&keys).unwrap_or_default();
        self.state.send_modify(|state| {
            let succeeded = if has_succeeded { state.begun } else { state.succeeded };
            *state = State { keys, begun: state.begun, succeeded, failure };
        });
        if has_answered && let Err(cause) = in_time(self.environment.store(text)).await {
            tracing::warn!(issuer, %cause, "cannot store the keys of the OIDC provider; after a restart, tokens may need the provider");
        }
        has_succeeded
    }

    async fn fetch(&self) -> Result<KeySet, String> {
        let environment = &*self.environment;
        if let Some(text) = in_time(environment.configured_keys()).await? {
            return serde_json::from_str(&text)
                .map_err(|_| "its `jwks_file` has no JSON object with `keys`".to_owned());
        }

        let url = match &self.settings.jwks_url {
            Some(url) => url.clone(),
            None => Discovery::fetch(environment, &self.settings.issuer).await?.jwks_uri,
        };
        Request::get(url).send(environment).await
    }
}
