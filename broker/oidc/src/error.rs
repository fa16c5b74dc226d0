//! The reasons why a login with a token has failed.
//!
//! Logs and clients get these texts, so no text contains a token or a secret.

use tidelog_wire::codes::Coded;

/// Most characters of a foreign text in an error.
const QUOTED_MAX: usize = 120;

/// Why a login has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the message of each variant describes it")]
pub enum Error {
    #[error("E2701 the token is no signed JWT: {found}; let the provider issue its access tokens as JWTs")]
    Malformed { found: &'static str },
    #[error(
        "E2702 the token is {found}, expected a signature with RS256, PS256, ES256 or EdDSA; choose one of them at the provider"
    )]
    Algorithm { found: String },
    #[error(
        "E2703 the signature of the token does not match the provider's key; get a new token, and send it unchanged"
    )]
    Signature,
    #[error("E2704 the provider has no key {id} for the signature of the token; get a new token")]
    UnknownKey { id: String },
    #[error(
        "E2705 the token has the issuer {found}, expected `{expected}`; use that provider, or correct `oidc.issuer`"
    )]
    Issuer { found: String, expected: String },
    #[error(
        "E2706 the token is for the audience {found}, expected `{expected}`; ask the provider for that audience"
    )]
    Audience { found: String, expected: String },
    #[error("E2707 the token expired {seconds} s ago; get a new one, or correct the clock of this node")]
    Expired { seconds: u64 },
    #[error(
        "E2708 the token is not valid for another {seconds} s; correct the clock of this node or of the provider"
    )]
    Early { seconds: u64 },
    #[error("E2709 the claim `{name}` of the token {problem}; correct the claims at the provider")]
    Claim { name: String, problem: &'static str },
    #[error(
        "E2710 this node cannot get the keys of the OIDC provider: {cause}; retry, or log in with a password"
    )]
    NoKeys { cause: String },
    #[error("E2711 the login at the provider is not accepted: {found}; log in again")]
    Flow { found: String },
    #[error(
        "E2712 this node cannot complete the login with the OIDC provider: {cause}; retry, or log in with a password"
    )]
    Exchange { cause: String },
    #[error(
        "E2830 the token names the {kind} {name}, but names that begin with `{prefix}` belong to another issuer; rename it \
         at the provider, or change the `{kind}_prefix` of one of the issuers"
    )]
    ForeignName { kind: &'static str, name: String, prefix: String },
}

impl Error {
    /// Whether the node could not decide. A client must then not learn that its login is wrong.
    #[must_use]
    pub const fn is_undecided(&self) -> bool {
        matches!(self, Self::NoKeys { .. } | Self::Exchange { .. })
    }

    pub(crate) fn claim(name: &str, problem: &'static str) -> Self {
        Self::Claim { name: name.to_owned(), problem }
    }
}

/// The beginning of a text that anybody may have chosen. It cannot break a line of the log.
pub(crate) fn quoted(text: &str) -> String {
    let shown = |letter: char| if letter == ' ' || letter.is_ascii_graphic() { letter } else { '?' };
    format!("`{}`", text.chars().take(QUOTED_MAX).map(shown).collect::<String>())
}
