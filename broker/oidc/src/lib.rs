//! Lets users log in with the tokens of OpenID Connect (OIDC) providers, so that they need no password in the
//! cluster.
//!
//! [`Issuers::verify`] turns a signed token into a [`Login`]. [`Console`] gets such a token for a browser,
//! and checks it with the same code. HTTP, files and the wall clock come from an [`Environment`], and timers
//! from tokio.
//!
//! | file | contents |
//! |---|---|
//! | `issuers` | chooses the provider of a token, and keeps the user names and roles of different providers apart |
//! | `token` | the parts of a token, and the rules for its claims |
//! | `keys` | the provider's keys, and how long each is trusted |
//! | `signatures` | gives `jsonwebtoken` the algorithms of `ring` |
//! | `provider` | fetches and stores the keys; lets a login wait for a new key |
//! | `http` | requests to the provider, and its discovery document |
//! | `console` | the authorization code flow |
//!
//! Not here: which names and roles a cluster accepts (`tidelog-broker`), and sessions (`tidelog-server`).
#![expect(
    clippy::missing_errors_doc,
    reason = "each `Error` names its cause, and nobody is logged in after one"
)]

mod console;
mod error;
mod http;
mod issuers;
mod keys;
mod provider;
mod signatures;
#[cfg(test)]
mod tests;
mod token;

use std::collections::BTreeSet;
use std::pin::Pin;
use std::time::Duration;

pub use console::{Console, ConsoleSettings, FLOW_MAX, LoginRedirect};
pub use error::Error;
pub use http::{ANSWER_BYTES_MAX, Answer, Request, is_private_url};
pub use issuers::{Issuers, Namespace};
pub use provider::{Provider, Status};

/// Which tokens are accepted, and what they mean.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The exact value of `iss`. It is only a name, unless the node needs the discovery document below it.
    pub issuer: String,
    /// The address of the keys. `None`: the discovery document names it.
    pub jwks_url: Option<String>,
    /// A value that `aud` must have.
    pub audience: String,
    /// The claim with the name of the user.
    pub user_claim: String,
    /// The names that its users get.
    pub users: Namespace,
    /// A JSON pointer to the roles.
    pub roles_claim: Option<String>,
    /// The names that its roles get.
    pub roles: Namespace,
}

/// Who holds a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// The name, with its prefix.
    pub user: String,
    /// The values of the claim for roles, with their prefix.
    pub roles: BTreeSet<String>,
    /// The time until `exp`. Zero if only the allowance between clocks keeps the token valid.
    pub valid_for: Duration,
}

/// The result of an effect, or why it has failed.
pub type Effect<'a, T> = Pin<Box<dyn Future<Output = Result<T, String>> + Send + 'a>>;

/// The clock, network and files that this crate uses. The crate limits the time of each call. No error may
/// quote a request or a secret.
pub trait Environment: std::fmt::Debug + Send + Sync {
    /// The time since 1970.
    fn now(&self) -> Duration;

    /// Sends a request. It follows no redirect, and stops reading behind [`ANSWER_BYTES_MAX`].
    fn send(&self, request: Request) -> Effect<'_, Answer>;

    /// The key set that the operator provides. `None`: the provider has it.
    fn configured_keys(&self) -> Effect<'_, Option<String>>;

    /// The secret of the console's client. `None` for a public client.
    fn client_secret(&self) -> Effect<'_, Option<String>>;

    /// Replaces the text that the next [`Provider::new`] gets.
    fn store(&self, keys: String) -> Effect<'_, ()>;
}
