//! Certificate checks of the TLS library, with clearer messages for three cases:
//! - If the peer belongs to another cluster, the message contains both cluster ids instead of
//!   "unknown issuer".
//! - If a certificate has expired or is not valid yet, the message contains its date and the
//!   current time of the checking process. QUIC sends the message to the other end, so both logs
//!   contain it.
//! - If a certificate has a name of this cluster but no trusted authority, the message lists the trusted ones.
//!
//! Each handshake uses the authorities that the credentials have at that moment.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};
use tidelog_wire::ids::ClusterId;
use tokio::sync::watch;

use crate::configs::provider;
use crate::credentials::authorities::Authorities;
use crate::credentials::names_of;
use crate::error::{ForeignCluster, OutOfDate, UnknownAuthority, Validity};
use crate::{Credentials, Holder, node_name};

/// Checks both ends with the current authorities.
#[derive(Debug)]
struct Verifier {
    trust: watch::Receiver<Arc<Trust>>,
    /// Whether the client may come without a certificate. As a client, it does not know the id of the node then.
    allows_login: bool,
}

impl Verifier {
    fn now(&self) -> Arc<Trust> {
        Arc::clone(&self.trust.borrow())
    }
}

/// The name of the node that holds this certificate. Nothing of it is verified.
fn claimed_node_name(cert: &CertificateDer<'_>, cluster: ClusterId) -> Option<ServerName<'static>> {
    let (Holder::Node(node), _) = names_of(cert)? else { return None };
    ServerName::try_from(node_name(node, cluster)).ok()
}

/// The authorities that a process trusts, and the library's checks for them.
#[derive(Debug)]
pub(crate) struct Trust {
    pub(crate) authorities: Authorities,
    servers: Arc<WebPkiServerVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
    cluster: ClusterId,
    /// The process that checks certificates.
    holder: Holder,
}

impl Trust {
    /// The error is the reason why the library cannot use an authority.
    pub(crate) fn new(authorities: Authorities, cluster: ClusterId, holder: Holder) -> Result<Self, String> {
        let mut roots = RootCertStore::empty();
        for authority in authorities.ders() {
            roots.add(authority.clone()).map_err(|error| error.to_string())?;
        }

        let roots = Arc::new(roots);
        let servers = WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), provider()).build();
        let clients = WebPkiClientVerifier::builder_with_provider(roots, provider()).build();
        let servers = servers.map_err(|error| error.to_string())?;
        let clients = clients.map_err(|error| error.to_string())?;
        Ok(Self { authorities, servers, clients, cluster, holder })
    }

    pub(crate) fn verify_client(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.clients.verify_client_cert(end_entity, intermediates, now);
        verified.map_err(|refusal| self.explain(refusal, end_entity))
    }

    /// Replaces the error by a clearer one if the certificate belongs to another cluster, has
    /// no trusted authority, has expired or is not valid yet.
    fn explain(&self, refusal: Error, cert: &CertificateDer<'_>) -> Error {
        let Some((holder, theirs)) = names_of(cert) else { return refusal };
        let ours = self.cluster;
        if theirs != ours {
            return Error::Other(OtherError(Arc::new(ForeignCluster { ours, theirs })));
        }

        let Error::InvalidCertificate(reason) = &refusal else { return refusal };
        // All authorities of a cluster have the same name, so the library finds one, and then a wrong signature.
        if matches!(reason, CertificateError::BadSignature | CertificateError::UnknownIssuer) {
            let trusted: Vec<_> = self.authorities.ids().iter().map(ToString::to_string).collect();
            let checker = self.holder.clone();
            let trusted = trusted.join(", ");
            return Error::Other(OtherError(Arc::new(UnknownAuthority { holder, checker, trusted })));
        }

        let (validity, now) = if let CertificateError::ExpiredContext { time, not_after } = reason {
            (Validity::Until(*not_after), *time)
        } else if let CertificateError::NotValidYetContext { time, not_before } = reason {
            (Validity::From(*not_before), *time)
        } else {
            return refusal;
        };
        Error::Other(OtherError(Arc::new(OutOfDate { holder, validity, checker: self.holder.clone(), now })))
    }
}

pub(crate) fn servers(credentials: &Credentials) -> Arc<dyn ServerCertVerifier> {
    Arc::new(Verifier { trust: credentials.trust.subscribe(), allows_login: false })
}

/// Accepts each node of the cluster, whatever name the connection asks for.
pub(crate) fn any_node(trust: Trust) -> Arc<dyn ServerCertVerifier> {
    let (_, trust) = watch::channel(Arc::new(trust));
    Arc::new(Verifier { trust, allows_login: true })
}

pub(crate) fn clients(credentials: &Credentials, allows_login: bool) -> Arc<dyn ClientCertVerifier> {
    Arc::new(Verifier { trust: credentials.trust.subscribe(), allows_login })
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let trust = self.now();
        let claimed = claimed_node_name(end_entity, trust.cluster).filter(|_| self.allows_login);
        let server_name = claimed.as_ref().unwrap_or(server_name);
        let verified =
            trust.servers.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        verified.map_err(|refusal| trust.explain(refusal, end_entity))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.now().servers.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.now().servers.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.now().servers.supported_verify_schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        !self.allows_login
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // If this list named our authority, a peer of another cluster would present no certificate,
        // and the error could not name that cluster.
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.now().verify_client(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.now().clients.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.now().clients.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.now().clients.supported_verify_schemes()
    }
}
