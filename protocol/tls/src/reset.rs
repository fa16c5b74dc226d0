//! Stateless resets: a restarted node closes the connections of its previous process.
//!
//! After a node was killed, its peers keep sending on the old connections. The restarted process
//! does not know these connections and answers with a stateless reset. Peers accept the reset only
//! if it is signed with the key of the killed process. Therefore the key is derived from the node's
//! private key (HKDF).
//!
//! Connection ids are plain random numbers. The default ids of the QUIC library identify the
//! process that created them, and the library drops packets with ids of another process instead of
//! answering them.

use std::time::Duration;

use quinn::crypto::{CryptoError, HmacKey};
use quinn::{ConnectionId, ConnectionIdGenerator};
use rustls::Tls13CipherSuite;
use rustls::crypto::SecureRandom;
use rustls::crypto::ring::cipher_suite::TLS13_CHACHA20_POLY1305_SHA256;
use rustls::crypto::tls13::{Hkdf, OkmBlock};

const CONTEXT: &[u8] = b"tidelog quic stateless reset key 1";
const LEN: usize = 32;
const CONNECTION_ID_LEN: usize = 8;

/// HMAC-SHA256 with a derived key.
pub(crate) struct ResetKey {
    hash: &'static dyn Hkdf,
    key: OkmBlock,
}

impl ResetKey {
    pub(crate) fn derive(secret: &[u8]) -> Self {
        let suite: &'static Tls13CipherSuite = match TLS13_CHACHA20_POLY1305_SHA256.tls13() {
            Some(suite) => suite,
            None => unreachable!("a TLS 1.3 suite"),
        };
        let hash = suite.hkdf_provider;
        let mut key = [0; LEN];

        // 32 bytes are one block of SHA-256, which the expansion always provides.
        let expanded = hash.extract_from_secret(None, secret).expand_slice(&[CONTEXT], &mut key);
        assert!(expanded.is_ok(), "HKDF-SHA256 provides 32 bytes");
        Self { hash, key: OkmBlock::new(&key) }
    }
}

/// Creates connection ids that do not depend on the process.
pub(crate) struct RandomIds {
    random: &'static dyn SecureRandom,
}

impl RandomIds {
    pub(crate) fn new() -> Self {
        Self { random: crate::provider().secure_random }
    }
}

impl ConnectionIdGenerator for RandomIds {
    fn generate_cid(&mut self) -> ConnectionId {
        let mut id = [0; CONNECTION_ID_LEN];
        // The trait cannot return an error here. Without random numbers TLS does not work either.
        assert!(self.random.fill(&mut id).is_ok(), "the operating system provides no random numbers");
        ConnectionId::new(&id)
    }

    fn cid_len(&self) -> usize {
        CONNECTION_ID_LEN
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        signature_out.copy_from_slice(self.hash.hmac_sign(&self.key, data).as_ref());
    }

    fn signature_len(&self) -> usize {
        LEN
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        let expected = self.hash.hmac_sign(&self.key, data);
        let expected = expected.as_ref();
        // Compares every byte, so that the duration reveals nothing about the signature.
        let difference = expected.iter().zip(signature).fold(0, |all, (a, b)| all | (a ^ b));
        if expected.len() == signature.len() && difference == 0 { Ok(()) } else { Err(CryptoError) }
    }
}
