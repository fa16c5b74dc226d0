//! The check of a token of an OIDC provider, and its results.

use std::collections::BTreeSet;
use std::fmt;

use bincode::{Decode, Encode};
use tidelog_wire::codes::{Coded, ErrorText};

/// The text of a token. Its debug output omits it.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct Token(pub String);

impl fmt::Debug for Token {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Token(..)")
    }
}

/// Who holds a token.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TokenLogin {
    /// The name of the user, with `oidc.user_prefix`.
    pub user: String,
    /// The names of the roles.
    pub roles: BTreeSet<String>,
    /// Milliseconds until the token expires. 0 if only the allowance between clocks keeps it valid.
    pub valid_ms: u64,
}

/// Why a token gives no login. No text contains the token.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, thiserror::Error, Coded)]
pub enum TokenError {
    /// A retry with this token does not help.
    #[error(transparent)]
    Refused(ErrorText),
    /// The node lacks the provider's keys or its own users. The token may be good.
    #[error(transparent)]
    Undecided(ErrorText),
}
