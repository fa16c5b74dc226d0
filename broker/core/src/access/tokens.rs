//! A client may log in with the token of an OIDC provider, but the provider does not know which names are
//! valid in this cluster. So all front-ends check a token in two steps:
//!
//! 1. [`Tokens`] verifies the token, and returns the name and the roles in it.
//! 2. The broker checks that the name and the roles are valid here, and that the name belongs to nobody else.
//!    It refuses the name of a user who has a password, and a name that `access.admins` covers only without the
//!    provider's prefix for user names.
//!
//! The broker never shortens a name, because that could grant the rights of another user. It never drops a
//! role, because that could escape a denial.
//!
//! Not here: signatures and claims (`tidelog-oidc`), and sessions (`tidelog-server`).

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidelog_messages::access::{Operation, Principal, ROLES_MAX};
use tidelog_messages::protocol::{Answer, StaleKeys, TokenError, TokenLogin};
use tidelog_state::cluster::events::quoted;
use tidelog_wire::codes::{Coded, ErrorText};

use super::Access;
use crate::effects::BoxedFuture;
use crate::error::BrokerError;

/// The OIDC providers of a node.
pub trait Tokens: std::fmt::Debug + Send + Sync {
    /// Checks signature and claims. It may wait some seconds for a new key.
    fn verify<'a>(&'a self, token: &'a str) -> BoxFuture<'a, Result<TokenLogin, TokenError>>;

    /// Whether the node trusts any key of any issuer. Without one, it first waits a moment.
    fn has_keys(&self) -> BoxFuture<'_, bool>;

    /// What comes before the provider's name of a user, for each issuer.
    fn user_prefixes(&self) -> Vec<&str>;

    /// The prefix of the issuer that has vouched for `user`: the longest one that fits.
    fn prefix_of(&self, user: &str) -> &str {
        let fitting = self.user_prefixes().into_iter().filter(|prefix| user.starts_with(*prefix));
        fitting.max_by_key(|prefix| prefix.len()).unwrap_or_default()
    }

    /// `None` unless the last refresh of some keys has failed. Of several issuers, one without a key comes first.
    fn stale_keys(&self) -> Option<StaleKeys>;
}

#[derive(Debug, thiserror::Error, Coded)]
enum Refusal {
    #[error("E2720 this node accepts no tokens; set `oidc.issuer` on every node, or log in with a password")]
    NoProvider,
    #[error(
        "E2721 the token names the user {}, expected at most 128 visible ASCII characters without `*` and `,`; choose \
         another `oidc.user_claim`",
        quoted(.0)
    )]
    Name(String),
    #[error(
        "E2722 the token has {0}, expected at most 256 roles of 1 to 128 bytes without control characters; let the \
         provider send only the roles for this cluster"
    )]
    Roles(String),
    #[error(
        "E2723 the token names the user `{user}`, who {reason}; keep the names apart with `oidc.user_prefix`"
    )]
    Taken { user: String, reason: &'static str },
}

impl From<Refusal> for TokenError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(ErrorText::of(&refusal))
    }
}

impl Access<'_> {
    /// From now on, the node accepts the tokens of this provider, or none.
    pub fn attach_tokens(self, tokens: Option<Arc<dyn Tokens>>) {
        *self.shared.tokens.lock() = tokens;
    }

    /// The provider, if the node has one.
    #[must_use]
    pub fn tokens(self) -> Option<Arc<dyn Tokens>> {
        self.shared.tokens.lock().clone()
    }

    /// Turns a token into a login. It may wait some seconds for a new key of the provider.
    pub async fn log_in_with_token(self, token: &str) -> Result<TokenLogin, TokenError> {
        self.admit_token(self.tokens().ok_or(Refusal::NoProvider)?.verify(token).await)
    }

    /// The second half of [`Access::log_in_with_token`], for a token that the console has verified.
    pub fn admit_token(self, verified: Result<TokenLogin, TokenError>) -> Result<TokenLogin, TokenError> {
        let login = verified.and_then(|login| self.check_holder(login));
        let counts = self.context.counts();
        match &login {
            Ok(_) => counts.tokens_accepted.inc(),
            Err(TokenError::Refused(_)) => counts.tokens_refused.inc(),
            Err(TokenError::Undecided(_)) => counts.tokens_undecided.inc(),
        };
        login
    }

    pub(super) async fn check_token(self, token: &str) -> Result<Answer, BrokerError> {
        self.context.check_cluster(Operation::Describe)?;
        Ok(Answer::Token(self.log_in_with_token(token).await))
    }

    pub(super) fn token_prefixes(self) -> Result<Answer, BrokerError> {
        self.context.check_cluster(Operation::Describe)?;
        let tokens = self.tokens();
        let prefixes = tokens.iter().flat_map(|tokens| tokens.user_prefixes());
        Ok(Answer::TokenPrefixes(prefixes.map(str::to_owned).collect()))
    }

    fn check_holder(self, login: TokenLogin) -> Result<TokenLogin, TokenError> {
        if !Principal::is_name(&login.user) {
            return Err(Refusal::Name(login.user).into());
        }
        if login.roles.len() > ROLES_MAX {
            return Err(Refusal::Roles(format!("{} roles", login.roles.len())).into());
        }
        if let Some(role) = login.roles.iter().find(|role| !Principal::is_role(role)) {
            return Err(Refusal::Roles(format!("the role {}", quoted(role))).into());
        }

        // Only an entry with the prefix is meant for a token. `user:*` may be older than the provider.
        let tokens = self.tokens().ok_or(Refusal::NoProvider)?;
        let prefix = tokens.prefix_of(&login.user);
        let user = Principal::User(login.user.clone());
        let is_meant = |admin: &Principal| matches!(admin, Principal::User(name) if !prefix.is_empty() && name.starts_with(prefix));
        let entries = || self.context.admins().iter().filter(|admin| admin.covers(&user));

        if entries().next().is_some() && !entries().any(is_meant) {
            return Err(Refusal::Taken {
                user: login.user,
                reason: "is in `access.admins` without the prefix",
            }
            .into());
        }

        let catalogue =
            self.context.access_catalogue().map_err(|error| TokenError::Undecided(ErrorText::of(&error)))?;
        if catalogue.user(&login.user).is_some() {
            return Err(Refusal::Taken { user: login.user, reason: "has a password" }.into());
        }
        Ok(login)
    }

    /// Completes once `user` gets a password. A login with a token must then end, because the name is somebody else's.
    pub fn token_login_ended(self, user: String) -> BoxedFuture<()> {
        let watched = self.context.attached().map(|handle| handle.watch_catalogue());
        Box::pin(async move {
            let Ok(mut watched) = watched else { return };
            if watched.wait_for(|catalogue| catalogue.user(&user).is_some()).await.is_err() {
                // The node stops, and ends all connections itself.
                std::future::pending::<()>().await;
            }
        })
    }
}
