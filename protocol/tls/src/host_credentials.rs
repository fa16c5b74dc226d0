//! TLS for clients that know nothing of a cluster's names, such as Kafka clients.
//!
//! The server presents a certificate for the host that the client connects to. The operator's own
//! authority issues it, or a [`HostAuthority`](crate::HostAuthority). A listener may demand
//! certificates from its clients, too, and then their common name is the name of the user.
//!
//! TLS 1.2 and 1.3 are accepted. Sessions cannot be resumed, so a client always proves that it has a
//! valid certificate now.

use std::io;
use std::sync::{Arc, OnceLock};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::{TLS12, TLS13};
use rustls::{
    CertificateError, ConfigBuilder, DigitallySignedStruct, DistinguishedName, RootCertStore, ServerConfig,
    SignatureScheme, WantsVerifier,
};
use tidelog_messages::access::Principal;
use tidelog_wire::address::Host;
use tidelog_wire::certificates::{CertificatePurpose, OwnCertificate, PeerCertificate};
use tidelog_wire::ids::{CertificateId, TimestampMs};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use webpki::EndEntityCert;

use crate::configs::provider;
use crate::credentials::authorities::{Authorities, certificates, id_of};
use crate::credentials::common_name;
use crate::{PemFile, Result, TlsError, expiry};

type RevocationCheck = dyn Fn(&CertificateDer<'_>) -> bool + Send + Sync;

/// The certificate and key of a server, and the authorities whose users it accepts. All clones share
/// them.
#[derive(Clone)]
pub struct HostCredentials(watch::Sender<Arc<CurrentCredentials>>);

struct CurrentCredentials {
    /// The server's certificate, then those of its authorities.
    chain: Vec<CertificateDer<'static>>,
    client_ca: Option<Authorities>,
    path: std::path::PathBuf,
    /// Asks clients for no certificate.
    open: Arc<ServerConfig>,
    /// Accepts only clients with a certificate. `None` without `client_ca`.
    users: Option<Arc<dyn ClientCertVerifier>>,
}

impl std::fmt::Debug for HostCredentials {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("HostCredentials").finish_non_exhaustive()
    }
}

/// A client that has logged in with a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertifiedUser {
    /// The common name in the certificate.
    pub name: String,
    /// The certificate.
    pub certificate: PeerCertificate,
}

/// Why a TLS handshake with a client failed.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The client presented no certificate, or one that the server does not accept.
    #[error("the certificate of the client is not accepted: {0}")]
    Certificate(String),
    /// The client does not use TLS, or refused the certificate of the server.
    #[error("the TLS handshake failed: {0}")]
    Protocol(String),
    /// The client disconnected.
    #[error("the client disconnected during the TLS handshake")]
    Gone,
}

impl HostCredentials {
    /// Parses and checks the contents of the files. `client_ca` has the certificates of the
    /// authorities that issue the certificates of users.
    ///
    /// # Errors
    /// [`TlsError`] with the path of the invalid file, or of the two files that do not match.
    pub fn parse(cert: &PemFile<'_>, key: &PemFile<'_>, client_ca: Option<&PemFile<'_>>) -> Result<Self> {
        let chain =
            certificates(cert).map_err(|found| TlsError::Chain { path: cert.path.to_path_buf(), found })?;
        let key_der = PrivateKeyDer::from_pem_slice(key.text.as_bytes())
            .map_err(|error| TlsError::Key { path: key.path.to_path_buf(), found: error.to_string() })?;
        let unusable = |error: &dyn ToString| TlsError::Mismatch {
            cert: cert.path.to_path_buf(),
            key: key.path.to_path_buf(),
            reason: error.to_string(),
        };
        let begun = builder().map_err(|error| unusable(&error))?.with_no_client_auth();
        let open =
            finished(begun.with_single_cert(chain.clone(), key_der).map_err(|error| unusable(&error))?);
        let (client_ca, users) = client_ca.map(users_of).transpose()?.unzip();
        let path = cert.path.to_path_buf();
        Ok(Self(watch::Sender::new(Arc::new(CurrentCredentials { chain, client_ca, path, open, users }))))
    }

    fn current(&self) -> Arc<CurrentCredentials> {
        Arc::clone(&self.0.borrow())
    }

    /// Uses the certificates of `newer` for all new connections, for this value and all its clones.
    /// Existing connections continue, unless their owner waits for [`HostCredentials::distrusted`]. Returns `false`
    /// if they are already in use.
    ///
    /// # Errors
    /// [`TlsError::ExpiredHost`] if the certificate has expired at `now`. The old one stays in use.
    pub fn renew(&self, newer: &Self, now: TimestampMs) -> Result<bool> {
        let newer = newer.current();
        let old = self.current();
        if (&newer.chain, &newer.client_ca) == (&old.chain, &old.client_ca) {
            return Ok(false);
        }
        if newer.expires().is_some_and(|end| end <= now) {
            return Err(TlsError::ExpiredHost { path: newer.path.clone() });
        }

        self.0.send_replace(newer);
        Ok(true)
    }

    /// When the current certificate expires. `None` if it never does.
    #[must_use]
    pub fn expires(&self) -> Option<TimestampMs> {
        self.current().expires()
    }

    /// Whether clients that verify host names accept the certificate for `host`.
    #[must_use]
    pub fn is_valid_for(&self, host: &Host) -> bool {
        let name = match host {
            Host::Ip(ip) => Ok(ServerName::from(*ip)),
            Host::Name(name) => ServerName::try_from(name.as_str()),
        };
        let current = self.current();
        let cert = current.chain.first().and_then(|cert| EndEntityCert::try_from(cert).ok());
        match (name, cert) {
            (Ok(name), Some(cert)) => cert.verify_is_valid_for_subject_name(&name).is_ok(),
            (_, _) => false,
        }
    }

    /// The current certificate, and the authorities of users that are trusted now.
    #[must_use]
    pub fn own(&self, purpose: CertificatePurpose) -> OwnCertificate {
        let current = self.current();
        OwnCertificate {
            purpose,
            id: current.chain.first().and_then(id_of).unwrap_or_default(),
            chain: current.chain.iter().map(|cert| cert.to_vec()).collect(),
            trusted: current.client_ca.as_ref().map(Authorities::ids).unwrap_or_default(),
        }
    }

    /// Completes once the authority of `user` is no longer trusted. Its connection must then end.
    pub async fn distrusted(&self, user: &PeerCertificate) -> TlsError {
        let is_trusted =
            |now: &CurrentCredentials| now.client_ca.as_ref().is_some_and(|all| all.contains(user.authority));
        // The sender is in `self`, so waiting cannot fail.
        drop(self.0.subscribe().wait_for(|now| !is_trusted(now)).await);
        TlsError::distrusted(user)
    }

    /// Accepts a connection, and asks the client for no certificate. The caller limits the time.
    ///
    /// # Errors
    /// [`HandshakeError`]: the connection is closed, and the client has got a TLS alert.
    pub async fn accept(&self, stream: TcpStream) -> Result<TlsStream<TcpStream>, HandshakeError> {
        TlsAcceptor::from(Arc::clone(&self.current().open)).accept(stream).await.map_err(failure)
    }

    /// Accepts a connection only if the client has the certificate of a user. The caller limits the time.
    ///
    /// # Errors
    /// As [`HostCredentials::accept`]. If the certificate `is_revoked`, the alert is `certificate_revoked`.
    pub async fn accept_user(
        &self,
        stream: TcpStream,
        is_revoked: impl Fn(CertificateId) -> bool + Send + Sync + 'static,
    ) -> Result<(TlsStream<TcpStream>, CertifiedUser), HandshakeError> {
        let current = self.current();
        let refused = |reason: &str| HandshakeError::Certificate(reason.to_owned());
        let (Some(inner), Some(authorities)) = (current.users.clone(), &current.client_ca) else {
            return Err(refused("the server knows no authority for users"));
        };

        // The error of the TLS library does not say which certificate is revoked.
        let revoked = Arc::new(OnceLock::new());
        let noted = Arc::clone(&revoked);
        let is_revoked: Arc<RevocationCheck> = Arc::new(move |cert: &CertificateDer<'_>| {
            let Some(id) = id_of(cert).filter(|id| is_revoked(*id)) else { return false };
            let holder = user_holder(&common_name(cert).unwrap_or_default());
            noted.get_or_init(|| TlsError::Revoked { holder, id }.to_string());
            true
        });

        let config = builder().map_err(|error| HandshakeError::Protocol(error.to_string()))?;
        let config = config.with_client_cert_verifier(Arc::new(RevocationVerifier { inner, is_revoked }));
        let config = finished(config.with_cert_resolver(Arc::clone(&current.open.cert_resolver)));
        let accepted = TlsAcceptor::from(config).accept(stream).await;
        let stream =
            accepted.map_err(|error| revoked.get().map_or_else(|| failure(error), |why| refused(why)))?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let name = chain.first().and_then(common_name).filter(|user| Principal::is_name(user));
        let name = name.ok_or_else(|| refused("its common name is not the name of a user"))?;
        let ids = chain.first().and_then(id_of).zip(authorities.issuer_of(chain));
        let (id, authority) = ids.ok_or_else(|| refused("it has just expired"))?;
        let purpose = CertificatePurpose::Kafka;
        let holder = user_holder(&name);
        Ok((stream, CertifiedUser { name, certificate: PeerCertificate { purpose, holder, id, authority } }))
    }
}

fn user_holder(name: &str) -> String {
    format!("user {}", name.escape_debug())
}

fn builder() -> Result<ConfigBuilder<ServerConfig, WantsVerifier>, rustls::Error> {
    ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13, &TLS12])
}

fn finished(mut config: ServerConfig) -> Arc<ServerConfig> {
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Arc::new(config)
}

impl CurrentCredentials {
    fn expires(&self) -> Option<TimestampMs> {
        self.chain.first().and_then(expiry::of)
    }
}

fn failure(error: io::Error) -> HandshakeError {
    match error.downcast::<rustls::Error>() {
        Ok(error @ (rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented)) => {
            HandshakeError::Certificate(error.to_string())
        }
        Ok(error) => HandshakeError::Protocol(error.to_string()),
        Err(_) => HandshakeError::Gone,
    }
}

/// The authorities in a file, and a verifier that accepts their users.
fn users_of(file: &PemFile<'_>) -> Result<(Authorities, Arc<dyn ClientCertVerifier>)> {
    let wrong = |found: String| TlsError::Chain { path: file.path.to_path_buf(), found };
    let mut roots = RootCertStore::empty();
    for authority in certificates(file).map_err(wrong)? {
        roots.add(authority).map_err(|error| wrong(error.to_string()))?;
    }

    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider()).build();
    Ok((Authorities::parse(file)?, verifier.map_err(|error| wrong(error.to_string()))?))
}

/// Refuses revoked certificates during the handshake. Only then does a client get the alert that names the cause.
struct RevocationVerifier {
    inner: Arc<dyn ClientCertVerifier>,
    is_revoked: Arc<RevocationCheck>,
}

impl std::fmt::Debug for RevocationVerifier {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Unrevoked").finish_non_exhaustive()
    }
}

impl ClientCertVerifier for RevocationVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = self.inner.verify_client_cert(end_entity, intermediates, now)?;
        if (self.is_revoked)(end_entity) { Err(CertificateError::Revoked.into()) } else { Ok(verified) }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
