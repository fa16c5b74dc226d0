//! What master keys and channel keys have in common: 32 secret bytes, from which further keys are derived.
//!
//! One secret serves several purposes, such as encrypting batches and computing checksums. A ciphertext or a
//! hash of one purpose must be useless for another purpose. So each purpose derives its own key with its own
//! label, by HKDF ([RFC 5869](https://www.rfc-editor.org/rfc/rfc5869)).

use std::fmt;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::{hkdf, hmac};
use tidelog_wire::keys::{KEY_BYTES, SALT_BYTES, Salt, TAG_BYTES};
use tidelog_wire::lengths::wide;
use zeroize::Zeroizing;

use super::KeyError;

/// The source of keys and salts. Only a simulator needs another one than [`SystemEntropy`].
pub trait Entropy: fmt::Debug + Send + Sync {
    /// Fills `bytes` with values that nobody can predict.
    ///
    /// # Errors
    /// [`KeyError::NoRandomness`].
    fn fill(&self, bytes: &mut [u8]) -> Result<(), KeyError>;
}

/// Asks the operating system each time. A generator in the process would repeat itself in a cloned machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemEntropy;

impl Entropy for SystemEntropy {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), KeyError> {
        SystemRandom::new().fill(bytes).map_err(|_| KeyError::NoRandomness)
    }
}

/// What a derived key is for.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Batch,
    BatchSalt,
    Seal,
    SealSalt,
    Checksum,
    Id,
}

impl Purpose {
    /// A zero ends each label, so that none is the start of another.
    const fn label(self) -> &'static [u8] {
        match self {
            Self::Batch => b"batch\0",
            Self::BatchSalt => b"batch salt\0",
            Self::Seal => b"seal\0",
            Self::SealSalt => b"seal salt\0",
            Self::Checksum => b"checksum\0",
            Self::Id => b"id\0",
        }
    }
}

/// The key of HMAC for one purpose.
pub(super) struct Hasher(hmac::Key);

impl Hasher {
    /// The first bytes of the HMAC of `parts`.
    pub(super) fn hash<const N: usize>(&self, parts: &[&[u8]]) -> [u8; N] {
        let mut context = hmac::Context::with_key(&self.0);
        for part in parts {
            context.update(part);
        }
        first_bytes(context.sign().as_ref())
    }
}

/// A key after the first step of HKDF.
#[derive(Clone)]
pub(super) struct Secret(hkdf::Prk);

impl Secret {
    pub(super) fn new(key: &[u8; KEY_BYTES]) -> Self {
        Self(hkdf::Salt::new(hkdf::HKDF_SHA256, b"tidelog encryption 1").extract(key))
    }

    pub(super) fn hasher(&self, purpose: Purpose) -> Hasher {
        Hasher(within_limits(self.0.expand(&[purpose.label()], hmac::HMAC_SHA256)).into())
    }

    /// The key of one plaintext. So its nonce can be a constant.
    fn single_use(&self, purpose: Purpose, salt: &Salt) -> (LessSafeKey, Nonce) {
        let info = [purpose.label(), salt.as_slice()];
        let key = UnboundKey::from(within_limits(self.0.expand(&info, &AES_256_GCM)));
        (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; NONCE_LEN]))
    }

    /// Encrypts `text` in place, and returns the tag.
    pub(super) fn encrypt(
        &self,
        purpose: Purpose,
        salt: &Salt,
        associated: &[u8],
        text: &mut [u8],
    ) -> [u8; TAG_BYTES] {
        let (key, nonce) = self.single_use(purpose, salt);
        first_bytes(
            within_limits(key.seal_in_place_separate_tag(nonce, Aad::from(associated), text)).as_ref(),
        )
    }

    /// Decrypts `text`, which ends with the tag, in place. Returns whether the tag is right.
    pub(super) fn decrypt(&self, purpose: Purpose, salt: &Salt, associated: &[u8], text: &mut [u8]) -> bool {
        let (key, nonce) = self.single_use(purpose, salt);
        key.open_in_place(nonce, Aad::from(associated), text).is_ok()
    }

    /// Salt, ciphertext and tag of a small secret. Equal inputs give equal bytes.
    pub(super) fn seal(&self, context: &[u8], secret: &[u8]) -> Vec<u8> {
        let salt: Salt =
            self.hasher(Purpose::SealSalt).hash(&[&wide(context.len()).to_be_bytes(), context, secret]);
        let mut text = secret.to_vec();
        let tag = self.encrypt(Purpose::Seal, &salt, context, &mut text);
        [salt.as_slice(), &text, &tag].concat()
    }

    /// The reverse of [`Secret::seal`]. `None` for another key, another context or changed bytes.
    pub(super) fn unseal(&self, context: &[u8], sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let (salt, text) = sealed.split_first_chunk::<SALT_BYTES>()?;
        let len = text.len().checked_sub(TAG_BYTES)?;
        let mut text = Zeroizing::new(text.to_vec());
        let is_right = self.decrypt(Purpose::Seal, salt, context, &mut text);
        text.truncate(len);
        is_right.then_some(text)
    }
}

#[expect(clippy::expect_used, reason = "ring refuses only keys above 8,160 bytes and texts above 64 GiB")]
fn within_limits<T>(result: Result<T, ring::error::Unspecified>) -> T {
    result.expect("keys have 32 bytes, and batches are far below the limit of AES-GCM")
}

#[expect(clippy::expect_used, reason = "all callers pass results of a fixed length")]
pub(super) fn first_bytes<const N: usize>(bytes: &[u8]) -> [u8; N] {
    *bytes.first_chunk().expect("the length is fixed")
}
