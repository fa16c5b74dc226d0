//! Errors of certificates, keys and TLS connections.

use std::fmt;
use std::path::PathBuf;

use rcgen::date_time_ymd;
use rustls::pki_types::UnixTime;
use tidelog_wire::certificates::PeerCertificate;
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{CertificateId, ClusterId, NodeId};

use crate::Holder;

/// The result of a check of a certificate, a key or a peer.
pub type Result<T, E = TlsError> = std::result::Result<T, E>;

/// Why a certificate, a key or a peer was rejected. Nothing was sent or changed.
#[derive(Debug, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum TlsError {
    /// The file contains no certificate.
    #[error(
        "E1401 {path}: expected a PEM certificate, found {found}: use the certificate file that \
         `tidelog up` or `tidelog certs` wrote"
    )]
    Certificate { path: PathBuf, found: String },
    /// The file contains no usable private key.
    #[error(
        "E1402 {path}: expected a PEM private key (PKCS#8), found {found}: use the key file that \
         belongs to the certificate"
    )]
    Key { path: PathBuf, found: String },
    /// The certificate has no tidelog name.
    #[error(
        "E1403 {path}: expected the certificate of a tidelog {expected} with a name like \
         `{pattern}`, found another name: issue the certificate with `tidelog certs`"
    )]
    ForeignName { path: PathBuf, expected: &'static str, pattern: &'static str },
    /// Certificate and authority belong to different clusters.
    #[error(
        "E1404 {cert}: issued for cluster {found}, but {ca} is the authority of cluster \
         {expected}: use files of the same cluster"
    )]
    ClusterMismatch { cert: PathBuf, ca: PathBuf, expected: ClusterId, found: ClusterId },
    /// Certificate and key do not match, or the TLS library rejects them.
    #[error(
        "E1405 {cert}: cannot be used with the key {key}: {reason}: use the key that belongs to \
         the certificate"
    )]
    Mismatch { cert: PathBuf, key: PathBuf, reason: String },
    /// The client name is not valid in a certificate.
    #[error(
        "E1406 client name `{name}`: expected 1 to 56 characters of a-z, 0-9 and inner hyphens: \
         choose another name"
    )]
    ClientName { name: String },
    /// The peer has a valid certificate, but of another holder.
    #[error(
        "E1407 expected node {expected} of cluster {cluster}, but the certificate of the peer \
         belongs to {found}: check the addresses in the configuration of both nodes"
    )]
    WrongPeer { expected: NodeId, cluster: ClusterId, found: Holder },
    /// The peer presented no readable certificate of this cluster.
    #[error(
        "E1408 the peer presented no certificate of this cluster: give it a certificate that the \
         cluster's authority issued"
    )]
    NoCertificate,
    /// A certificate could not be created.
    #[error(
        "E1409 cannot create a certificate: {reason}: check that the operating system provides \
         random numbers, then try again"
    )]
    Generate { reason: String },
    /// The authority's certificate and key do not match.
    #[error(
        "E1410 {ca}: this authority's certificate does not belong to the key {key}: use the \
         certificate and key that were created together"
    )]
    NotTheAuthority { ca: PathBuf, key: PathBuf },
    /// A new certificate cannot replace the current one.
    #[error(
        "E1412 {path}: this certificate cannot replace the current one: {reason}; the current \
         certificate stays in use: issue another with `tidelog certs issue` and the cluster's \
         authority"
    )]
    Renewal { path: PathBuf, reason: String },
    /// An administrator has revoked the certificate of the peer.
    #[error(
        "E1413 the certificate {id} of {holder} is revoked: issue a new one with `tidelog certs`; `tidelog certs \
         revoked` shows when and why"
    )]
    Revoked { holder: String, id: CertificateId },
    /// The authority of the peer has left the trusted ones while the connection was open.
    #[error(
        "E1414 the authority {authority} is no longer trusted, and has issued the certificate of {holder}: connect \
         again with a certificate of the new authority"
    )]
    Distrusted { holder: String, authority: CertificateId },
    /// A file has the authorities of several clusters.
    #[error(
        "E1416 {path}: expected only authorities of cluster {expected}, found one of cluster {found}: use the ca.pem \
         that `tidelog certs authority` wrote"
    )]
    MixedAuthorities { path: PathBuf, expected: ClusterId, found: ClusterId },
    /// The file contains no certificates for a host or its clients.
    #[error(
        "E1460 {path}: expected certificates in PEM format, found {found}: write the certificate of the \
         server first, then those of the authorities between it and the one that clients trust"
    )]
    Chain { path: PathBuf, found: String },
    /// The files belong to an authority that cannot issue host certificates.
    #[error(
        "E1461 {path}: not an authority for Kafka clients: use a directory that only `tidelog certs \
         kafka` writes to, or issue the certificate with the tools of this authority"
    )]
    NotAHostAuthority { path: PathBuf },
    /// A certificate cannot contain the name of the user.
    #[error(
        "E1462 user name `{name}`: expected 1 to 64 visible ASCII characters except `*` and `,`: choose \
         another name, or let the user authenticate with a password"
    )]
    UserName { name: String },
    /// A new host certificate has expired already.
    #[error(
        "E1463 {path}: the new certificate has expired; the current one stays in use: issue another one, \
         or correct the clock of this machine"
    )]
    ExpiredHost { path: PathBuf },
}

impl TlsError {
    /// The error for a peer whose certificate is revoked.
    #[must_use]
    pub fn revoked(peer: &PeerCertificate) -> Self {
        Self::Revoked { holder: peer.holder.clone(), id: peer.id }
    }

    pub(crate) fn distrusted(peer: &PeerCertificate) -> Self {
        Self::Distrusted { holder: peer.holder.clone(), authority: peer.authority }
    }
}

/// Rejection of a certificate that has a name of this cluster, but no trusted authority.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[error(
    "E1415 the certificate of {holder} is not from an authority that {checker} trusts ({trusted}): give both the \
     current ca.pem, and a certificate of its newest authority"
)]
pub(crate) struct UnknownAuthority {
    pub(crate) holder: Holder,
    pub(crate) checker: Holder,
    /// The ids of the checker's authorities.
    pub(crate) trusted: String,
}

/// Rejection of a peer of another cluster. This process logs it, and the peer receives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[error(
    "E1411 the certificate belongs to cluster {theirs}, but this is cluster {ours}: check the \
     addresses of the two clusters"
)]
pub(crate) struct ForeignCluster {
    pub(crate) ours: ClusterId,
    pub(crate) theirs: ClusterId,
}

/// Rejection of a certificate that is not valid at the current time of the checking process.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[error(
    "E1426 the certificate of {holder} {validity}, and the clock of {checker} says {}: if that \
     clock is wrong, set it; otherwise issue a new certificate for {holder} (`tidelog certs issue`)",
    date(*now)
)]
pub(crate) struct OutOfDate {
    /// Holder of the certificate.
    pub(crate) holder: Holder,
    pub(crate) validity: Validity,
    /// The process that rejects the certificate.
    pub(crate) checker: Holder,
    /// Current time on the checker's clock.
    pub(crate) now: UnixTime,
}

/// The violated limit of a certificate's validity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Validity {
    /// The certificate expired at this time.
    Until(UnixTime),
    /// The certificate becomes valid at this time.
    From(UnixTime),
}

impl fmt::Display for Validity {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Until(end) => write!(out, "expired at {}", date(*end)),
            Self::From(start) => write!(out, "becomes valid only at {}", date(*start)),
        }
    }
}

/// Formats a time as RFC 3339. Uses the last day of the year 9999 for later times.
fn date(time: UnixTime) -> String {
    let first = date_time_ymd(1970, 1, 1);
    let last = date_time_ymd(9999, 12, 31);
    let since_1970 = std::time::Duration::from_secs(time.as_secs());
    let time = if since_1970 < last - first { first + since_1970 } else { last };
    let year = time.year();
    let month = u8::from(time.month());
    let day = time.day();
    let (hour, minute, second) = time.to_hms();
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
}
