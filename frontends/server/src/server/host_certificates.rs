//! The certificates for Kafka clients and for HTTP: their files, and whether clients will accept them.

use std::path::{Path, PathBuf};

use tidelog_engine::storage::Storage;
use tidelog_tls::{HostCredentials, PemFile};
use tidelog_wire::address::Host;
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::TimestampMs;

use super::credentials::read_text;
use super::error::ServerError;
use super::ports::Addresses;
use crate::config::{Configuration, Settings};

/// The files of the certificate for Kafka clients, or for admin HTTP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HostFiles {
    pub(super) cert: PathBuf,
    pub(super) key: PathBuf,
    pub(super) client_ca: Option<PathBuf>,
}

impl HostFiles {
    /// The configured files, if any.
    pub(super) fn given(settings: &Settings) -> Option<Self> {
        let cert = settings.kafka_tls_cert.clone()?;
        let key = settings.kafka_tls_key.clone()?;
        Some(Self { cert, key, client_ca: settings.kafka_tls_client_ca.clone() })
    }

    /// The configured files for admin HTTP, if any.
    pub(super) fn of_admin(settings: &Settings) -> Option<Self> {
        Some(Self {
            cert: settings.admin_tls_cert.clone()?,
            key: settings.admin_tls_key.clone()?,
            client_ca: None,
        })
    }

    /// Reads and checks the files.
    pub(super) fn load(&self, storage: &dyn Storage) -> Result<HostCredentials, ServerError> {
        let cert = read_text(storage, &self.cert)?;
        let key = read_text(storage, &self.key)?;
        let client_ca =
            self.client_ca.as_ref().map(|path| Ok::<_, ServerError>((path, read_text(storage, path)?)));
        let client_ca = client_ca.transpose()?;
        let client_ca = client_ca.as_ref().map(|(path, text)| PemFile { path, text });
        let cert = PemFile { path: &self.cert, text: &cert };
        let key = PemFile { path: &self.key, text: &key };
        Ok(HostCredentials::parse(&cert, &key, client_ca.as_ref())?)
    }
}

/// Clients will refuse the certificate. The node serves all others, so this is a warning.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
pub(super) enum CertificateWarning {
    #[error(
        "E2280 {}: the certificate does not name {host}, which Kafka clients get as the address of this node, so they \
         refuse it: issue one for this host, or correct `kafka.advertise`",
        path.display()
    )]
    Host { path: PathBuf, host: Host },
    #[error("E2281 {}: the certificate has expired, so Kafka clients refuse it: issue a new one", path.display())]
    Expired { path: PathBuf },
    #[error(
        "E2264 {}: the certificate for admin HTTP {fault}, so browsers refuse it: issue a new one for this node's host",
        path.display()
    )]
    Admin { path: PathBuf, fault: String },
}

impl CertificateWarning {
    /// The same fault in the certificate for admin HTTP.
    pub(super) fn for_admin(self) -> Self {
        match self {
            Self::Host { path, host } => Self::Admin { path, fault: format!("does not name {host}") },
            Self::Expired { path } => Self::Admin { path, fault: "has expired".to_owned() },
            Self::Admin { .. } => self,
        }
    }
}

/// The hosts that clients of listeners with TLS get as addresses of this node. The certificate must name
/// them.
pub(super) fn hosts(configuration: &Configuration, endpoints: &Addresses) -> Vec<Host> {
    let advertised = configuration.advertised_kafka(&endpoints.kafka);
    let encrypted = advertised.iter().filter(|(name, _)| configuration.kafka_security(name).has_tls());
    encrypted.map(|(_, address)| address.host()).collect()
}

/// Checks whether clients that connect to `hosts` accept the certificate.
pub(super) fn unfit(
    path: &Path,
    credentials: &HostCredentials,
    hosts: &[Host],
    now: TimestampMs,
) -> Vec<CertificateWarning> {
    let has_expired = credentials.expires().is_some_and(|end| end <= now);
    let expired = has_expired.then(|| CertificateWarning::Expired { path: path.to_owned() });
    let unnamed = hosts.iter().filter(|host| !credentials.is_valid_for(host));
    let unnamed = unnamed.map(|host| CertificateWarning::Host { path: path.to_owned(), host: host.clone() });
    expired.into_iter().chain(unnamed).collect()
}
