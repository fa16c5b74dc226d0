//! Who a client is, and when that no longer holds.
//!
//! A password may leak, and its owner then sets a new one. Whoever has logged in with the old one must lose access at that
//! moment, also in the middle of a wait. So a session keeps the proof of its login, and watches it.

use tidelog_broker::{Broker, Principal};
use tidelog_messages::protocol::TokenLogin;
use tidelog_tls::scram::ScramKeys;
use tidelog_tls::{Credentials, HostCredentials};
use tidelog_wire::certificates::PeerCertificate;

/// What a client has proven.
#[derive(Clone, Debug)]
pub enum Login {
    /// Nothing. The client sees states and lists, but reads no record and changes nothing.
    Observer,
    /// Nothing, on a listener that allows it. The client has the permissions of the principal `anonymous`.
    Anonymous,
    /// The password of a user. It holds until the user is removed, or gets another password.
    Password {
        /// The name of the user.
        user: String,
        /// The keys that the password has matched.
        keys: ScramKeys,
    },
    /// A token of the OIDC provider. It holds until it expires, or until its user gets a password.
    Token(TokenLogin),
    /// The same for a protocol with its own rules for renewals. The front-end must end the session after the last token.
    RenewedToken(TokenLogin),
    /// A certificate. It holds until it is revoked, or its authority is no longer trusted.
    Certificate {
        /// Its holder. `None` for a node of the cluster, which may do everything.
        holder: Option<Principal>,
        /// The certificate.
        certificate: PeerCertificate,
        /// The credentials that have accepted it.
        authority: Authority,
    },
}

/// The credentials that decide which certificates a listener trusts.
#[derive(Clone, Debug)]
pub enum Authority {
    /// Those of the cluster.
    Cluster(Credentials),
    /// Those of a listener with its own certificate.
    Listener(HostCredentials),
}

/// Why a login no longer holds.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Revocation {
    /// The name may belong to somebody else now.
    #[error("its user was removed, or has a new password")]
    UserChanged,
    /// The time of its token is over.
    #[error("its token has expired")]
    TokenExpired,
    /// The text says why the certificate is no longer accepted.
    #[error("{0}")]
    Certificate(String),
}

impl Login {
    /// The principal whose permissions count. `None` for an observer, and for a node.
    #[must_use]
    pub fn principal(&self) -> Option<Principal> {
        match self {
            Self::Observer => None,
            Self::Anonymous => Some(Principal::Anonymous),
            Self::Password { user, .. } => Some(Principal::User(user.clone())),
            Self::Token(token) | Self::RenewedToken(token) => Some(Principal::User(token.user.clone())),
            Self::Certificate { holder, .. } => holder.clone(),
        }
    }

    /// What the client has shown, for the audit log. `None` if it has not logged in.
    pub(super) fn proof(&self) -> Option<String> {
        match self {
            Self::Observer | Self::Anonymous => None,
            Self::Password { .. } => Some("a password".to_owned()),
            Self::Token(_) | Self::RenewedToken(_) => Some("a token".to_owned()),
            Self::Certificate { certificate, .. } => Some(format!("certificate {}", certificate.id)),
        }
    }

    /// Completes once the cluster no longer accepts this proof. It ignores the expiry of a token.
    pub(super) async fn revoked(&self, broker: &Broker) -> Revocation {
        let access = broker.access();
        match self {
            Self::Observer | Self::Anonymous => std::future::pending().await,
            Self::Password { user, keys } => access.login_ended(user.clone(), keys.clone()).await,
            Self::Token(token) | Self::RenewedToken(token) => {
                access.token_login_ended(token.user.clone()).await;
            }
            Self::Certificate { certificate, authority, .. } => {
                // Boxed, so that the other logins do not pay for this state.
                let ended = Box::pin(async {
                    tokio::select! {
                        error = access.certificate_revoked(certificate) => error,
                        error = authority.distrusted(certificate) => error,
                    }
                });
                return Revocation::Certificate(ended.await.to_string());
            }
        }
        Revocation::UserChanged
    }
}

impl Authority {
    async fn distrusted(&self, certificate: &PeerCertificate) -> tidelog_tls::TlsError {
        match self {
            Self::Cluster(credentials) => credentials.distrusted(certificate).await,
            Self::Listener(credentials) => credentials.distrusted(certificate).await,
        }
    }
}
