//! The ways to log in.

use tidelog_tls::scram::ScramHash;

use tidelog_server::config::Security;

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mechanism {
    /// The client sends its password.
    Plain,
    /// The client proves that it knows its password.
    Scram(ScramHash),
    /// The client sends a token of the OIDC provider.
    Bearer,
}

impl Mechanism {
    const ALL: [Self; 4] =
        [Self::Plain, Self::Scram(ScramHash::Sha256), Self::Scram(ScramHash::Sha512), Self::Bearer];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(ScramHash::Sha256) => "SCRAM-SHA-256",
            Self::Scram(ScramHash::Sha512) => "SCRAM-SHA-512",
            Self::Bearer => "OAUTHBEARER",
        }
    }

    /// The mechanisms of a listener. A client may send its password or token only if nobody else can read it:
    /// by TLS, or on a listener for this machine (`is_local`).
    pub(super) fn offered(security: Security, is_local: bool, has_provider: bool) -> Vec<Self> {
        let is_private = security.has_tls() || is_local;
        let is_offered = |mechanism: &Self| match mechanism {
            Self::Scram(_) => true,
            Self::Plain => is_private,
            Self::Bearer => is_private && has_provider,
        };
        Self::ALL.into_iter().filter(is_offered).collect()
    }
}
