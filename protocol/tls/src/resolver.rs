//! The current certificate of a process, which can be replaced while the process runs.
//!
//! All configurations from the same [`crate::Credentials`] share one [`CertResolver`] and ask it
//! for the certificate at each handshake. After a renewal, new connections use the new certificate.
//! Existing connections continue, because certificates matter only at the handshake. Session
//! resumption is disabled, because it would keep old certificates in use.

use std::fmt;
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

/// A certificate with its key.
pub(crate) struct Pair {
    pub(crate) cert: CertificateDer<'static>,
    pub(crate) key: PrivateKeyDer<'static>,
    pub(crate) certified: Arc<CertifiedKey>,
}

/// Returns the current certificate at each TLS handshake.
pub(crate) struct CertResolver(RwLock<Arc<Pair>>);

impl CertResolver {
    pub(crate) fn new(pair: Pair) -> Arc<Self> {
        Arc::new(Self(RwLock::new(Arc::new(pair))))
    }

    pub(crate) fn current(&self) -> Arc<Pair> {
        Arc::clone(&self.0.read())
    }

    pub(crate) fn replace(&self, pair: Arc<Pair>) {
        *self.0.write() = pair;
    }
}

impl fmt::Debug for CertResolver {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("CertResolver")
    }
}

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, _client_hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current().certified))
    }
}

impl ResolvesClientCert for CertResolver {
    fn resolve(
        &self,
        _root_hint_subjects: &[&[u8]],
        _sigschemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current().certified))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
