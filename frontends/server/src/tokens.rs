//! Translates between the OIDC providers and the broker, which do not know each other.

use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tidelog_broker::Tokens;
use tidelog_messages::protocol::{StaleKeys, TokenError, TokenLogin};
use tidelog_oidc::{Error, Issuers, Login, Status};
use tidelog_wire::codes::ErrorText;

/// Where the provider sends a browser back to the console.
pub const RETURN_PATH: &str = "/console/oidc";
/// After this time, a Kafka client or a browser must show again that the provider vouches for it.
pub const TOKEN_SESSION_MAX: Duration = Duration::from_secs(3600);

#[derive(Debug)]
pub(crate) struct NodeTokens(pub(crate) Issuers);

impl Tokens for NodeTokens {
    fn verify<'a>(&'a self, token: &'a str) -> BoxFuture<'a, Result<TokenLogin, TokenError>> {
        Box::pin(
            async move { self.0.verify(token).await.map(token_login).map_err(|error| token_error(&error)) },
        )
    }

    fn has_keys(&self) -> BoxFuture<'_, bool> {
        let providers = &self.0.0;
        if providers.iter().any(|provider| provider.status().has_keys) {
            return Box::pin(async { true });
        }

        let waiting = join_all(providers.iter().map(|provider| provider.has_keys()));
        Box::pin(async { waiting.await.contains(&true) })
    }

    fn user_prefixes(&self) -> Vec<&str> {
        self.0.0.iter().map(|provider| provider.settings().users.prefix()).collect()
    }

    fn stale_keys(&self) -> Option<StaleKeys> {
        let stale = self.0.0.iter().filter_map(|provider| {
            let Status { has_keys, failure } = provider.status();
            Some(StaleKeys {
                cause: format!("issuer `{}`: {}", provider.settings().issuer, failure?),
                has_keys,
            })
        });
        stale.min_by_key(|stale| stale.has_keys)
    }
}

/// What the provider says about a token, in the terms of the broker.
#[must_use]
pub fn token_login(Login { user, roles, valid_for }: Login) -> TokenLogin {
    TokenLogin { user, roles, valid_ms: valid_for.as_millis().try_into().unwrap_or(u64::MAX) }
}

/// The same for an error.
#[must_use]
pub fn token_error(error: &Error) -> TokenError {
    if error.is_undecided() {
        TokenError::Undecided(ErrorText::of(error))
    } else {
        TokenError::Refused(ErrorText::of(error))
    }
}
