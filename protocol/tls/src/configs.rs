//! Configurations for `quinn`: mutual TLS 1.3 with the certificates of one cluster.
//!
//! The caller sets timeouts and windows, because each connection type has its own.

use std::path::Path;
use std::sync::Arc;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::ResolvesServerCert;
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use tidelog_wire::ids::ClusterId;

use crate::authority::cluster_of_authorities;
use crate::packets::receive_large;
use crate::reset::{RandomIds, ResetKey};
use crate::resolver::Pair;
use crate::verify::Trust;
use crate::{Authorities, Credentials, Holder, PemFile, Result, TlsError, verify};

/// Protocol on a connection. Both ends must choose the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// Between two nodes.
    Peer,
    /// Between a client and a node.
    Native,
}

impl Protocol {
    /// The ALPN name of the protocol.
    #[must_use]
    pub const fn alpn(self) -> &'static str {
        match self {
            Self::Peer => "tidelog-peer/1",
            Self::Native => "tidelog/1",
        }
    }
}

/// The cryptography of all TLS connections: that of ring, which has no post-quantum key exchange.
#[must_use]
#[expect(
    deprecated,
    reason = "for its lack of post-quantum algorithms; ring is our only cryptography library"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Makes [`provider`] the cryptography of this process, unless the process has chosen one already.
/// The HTTP client needs one, also for plain HTTP.
pub fn install_provider() {
    Arc::unwrap_or_clone(provider()).install_default().unwrap_or_default();
}

impl Credentials {
    pub(crate) fn unusable(&self, reason: &str) -> TlsError {
        let cert = self.cert_path.clone();
        let key = self.key_path.clone();
        TlsError::Mismatch { cert, key, reason: reason.to_owned() }
    }
}

/// A certificate with its private key.
pub(crate) fn pair(
    cert: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
    cert_path: &Path,
    key_path: &Path,
) -> Result<Pair> {
    let certified = CertifiedKey::from_der(vec![cert.clone()], key.clone_key(), &provider());
    let certified = certified.map_err(|error| TlsError::Mismatch {
        cert: cert_path.to_path_buf(),
        key: key_path.to_path_buf(),
        reason: error.to_string(),
    })?;
    Ok(Pair { cert, key, certified: Arc::new(certified) })
}

/// Configuration of the accepting end. A certificate must be of the same cluster. Only a client of
/// [`Protocol::Native`] may present none, and the caller must then demand a login.
///
/// # Errors
/// [`TlsError::Mismatch`] if the credentials cannot be used.
pub fn server_config(credentials: &Credentials, protocol: Protocol) -> Result<quinn::ServerConfig> {
    let provider = provider();
    let clients = verify::clients(credentials, protocol == Protocol::Native);
    let resolver: Arc<dyn ResolvesServerCert> = credentials.resolver.clone();
    let mut tls = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| credentials.unusable(&error.to_string()))?
        .with_client_cert_verifier(clients)
        .with_cert_resolver(resolver);

    tls.send_tls13_tickets = 0;
    tls.alpn_protocols = vec![protocol.alpn().as_bytes().to_vec()];
    let quic = QuicServerConfig::try_from(tls).map_err(|error| credentials.unusable(&error.to_string()))?;
    Ok(quinn::ServerConfig::with_crypto(Arc::new(quic)))
}

/// Configuration of the connecting end. Connect with [`crate::node_name`] as server name: TLS then
/// rejects every other node.
///
/// # Errors
/// [`TlsError::Mismatch`] if the credentials cannot be used.
pub fn client_config(credentials: &Credentials, protocol: Protocol) -> Result<quinn::ClientConfig> {
    let provider = provider();
    let servers = verify::servers(credentials);
    let resolver: Arc<dyn ResolvesClientCert> = credentials.resolver.clone();
    let mut tls = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| credentials.unusable(&error.to_string()))?
        .dangerous() // The verifier is the library's own, which only words refusals better.
        .with_custom_certificate_verifier(servers)
        .with_client_cert_resolver(resolver);

    tls.resumption = Resumption::disabled();
    tls.alpn_protocols = vec![protocol.alpn().as_bytes().to_vec()];
    let quic = QuicClientConfig::try_from(tls).map_err(|error| credentials.unusable(&error.to_string()))?;
    Ok(quinn::ClientConfig::new(Arc::new(quic)))
}

/// Configuration of a native client without a certificate, and the cluster of the authorities in `ca`.
///
/// The handshake accepts each node of that cluster. [`crate::peer_holder`] then says which one has answered, and
/// [`crate::expect_node`] rejects the others.
///
/// # Errors
/// [`TlsError`] with the path of the file.
pub fn login_config(ca: &PemFile<'_>) -> Result<(quinn::ClientConfig, ClusterId)> {
    let unusable = |found: String| TlsError::Certificate { path: ca.path.to_path_buf(), found };
    let cluster = cluster_of_authorities(ca)?;
    let checker = Holder::Client("without a certificate".to_owned());
    let trust = Trust::new(Authorities::parse(ca)?, cluster, checker).map_err(unusable)?;

    let mut tls = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| unusable(error.to_string()))?
        .dangerous() // The verifier is the library's own, with the name of the node that answers.
        .with_custom_certificate_verifier(verify::any_node(trust))
        .with_no_client_auth();

    tls.resumption = Resumption::disabled();
    tls.alpn_protocols = vec![Protocol::Native.alpn().as_bytes().to_vec()];
    let quic = QuicClientConfig::try_from(tls).map_err(|error| unusable(error.to_string()))?;
    Ok((quinn::ClientConfig::new(Arc::new(quic)), cluster))
}

/// Configuration of the QUIC endpoint of a client that accepts no connections.
#[must_use]
pub fn client_endpoint_config() -> quinn::EndpointConfig {
    let mut config = quinn::EndpointConfig::default();
    receive_large(&mut config);
    config
}

/// Configuration of the QUIC endpoint of a node, for both ends of its connections.
///
/// Derives the stateless reset key from the private key. After a node was killed and restarted, its
/// peers then drop their dead connections at once instead of after the idle timeout. An endpoint
/// keeps its key for its whole run. So after a certificate renewal, the first restart changes the
/// key, and that one time peers wait for the idle timeout.
#[must_use]
pub fn endpoint_config(credentials: &Credentials) -> quinn::EndpointConfig {
    let mut config = quinn::EndpointConfig::new(Arc::new(ResetKey::derive(
        credentials.resolver.current().key.secret_der(),
    )));
    config.cid_generator(|| Box::new(RandomIds::new()));
    receive_large(&mut config);
    config
}
