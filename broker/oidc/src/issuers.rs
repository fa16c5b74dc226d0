//! Keeps several issuers of tokens apart, so that one issuer cannot log somebody in as a user or role of
//! another issuer.
//!
//! 1. An *issuer* is an OpenID Connect provider that signs tokens. The token's claim `iss` chooses the issuer.
//!    Only that issuer's keys, audience and names of claims count for the token.
//! 2. The node puts a prefix of the issuer before each user name in a token, and another prefix before each
//!    role. A name belongs to the issuer with the longest prefix that fits it.
//! 3. A token with a name of another issuer is refused. If the node only dropped such a role, the user could
//!    escape a denial for the role.
//!
//! For example, with the prefixes `sso-` and `sso-ci-`, the first issuer cannot give out the name
//! `sso-ci-build`.
//!
//! Not here: the check that issuers and prefixes differ from each other (the configuration of
//! `tidelog-server`).

use std::sync::Arc;

use crate::error::{Error, quoted};
use crate::token::UnverifiedToken;
use crate::{Login, Provider};

/// The names of users, or of roles, that one issuer may give.
#[derive(Clone, Debug)]
pub struct Namespace {
    prefix: String,
    /// The longer prefixes of other issuers.
    foreign: Vec<String>,
}

impl Namespace {
    /// The names that begin with `prefix`, and with no longer one of `all`.
    #[must_use]
    pub fn among<'a>(prefix: &str, all: impl IntoIterator<Item = &'a str>) -> Self {
        let foreign = all.into_iter().filter(|other| other.len() > prefix.len());
        Self { prefix: prefix.to_owned(), foreign: foreign.map(str::to_owned).collect() }
    }

    /// How its names begin.
    #[must_use]
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// The name for the value of a claim. `kind` is `user` or `role`.
    pub(crate) fn name(&self, kind: &'static str, claimed: &str) -> Result<String, Error> {
        let name = format!("{}{claimed}", self.prefix);
        match self.foreign.iter().find(|prefix| name.starts_with(prefix.as_str())) {
            Some(prefix) => Err(Error::ForeignName { kind, name: quoted(&name), prefix: prefix.clone() }),
            None => Ok(name),
        }
    }
}

/// All providers whose tokens a node accepts.
#[derive(Clone, Debug, Default)]
pub struct Issuers(pub Vec<Arc<Provider>>);

impl Issuers {
    /// Turns a token into a login, by the rules of its issuer. Waits for at most 8 s if its key is unknown.
    pub async fn verify(&self, token: &str) -> Result<Login, Error> {
        let token = UnverifiedToken::parse(token)?;
        self.provider(token.claims.text("iss")?)?.login(token).await
    }

    fn provider(&self, issuer: &str) -> Result<&Arc<Provider>, Error> {
        self.0.iter().find(|provider| provider.settings.issuer == issuer).ok_or_else(|| {
            let known: Vec<_> = self.0.iter().map(|provider| provider.settings.issuer.as_str()).collect();
            Error::Issuer { found: quoted(issuer), expected: known.join("` or `") }
        })
    }
}
