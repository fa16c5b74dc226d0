//! The keys of one channel, which encrypt and decrypt its batches.
//!
//! A channel gets new keys over time, and its old batches must stay readable. So each batch names its key by
//! id, and [`ChannelKeys`] has all keys of the channel.

use std::fmt;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tidelog_wire::batch::{self, AnyBatch, CHAIN_FROM, StoredBatch};
use tidelog_wire::keys::{KEY_BYTES, KeyId, Salt};
use zeroize::Zeroizing;

use super::secret::{Hasher, Purpose, Secret};
use super::{Cipher, Entropy, KeyError};
use crate::seeded;

/// One key of a channel. Cheap to clone. `Debug` shows only its id.
#[derive(Clone)]
pub struct ChannelKey(Arc<KeyMaterial>);

struct KeyMaterial {
    id: KeyId,
    number: u32,
    bytes: Zeroizing<[u8; KEY_BYTES]>,
    secret: Secret,
    /// Deriving it would cost twice as much as each checksum.
    checksums: Hasher,
}

impl ChannelKey {
    pub(super) fn new(id: KeyId, number: u32, bytes: &[u8; KEY_BYTES]) -> Self {
        let secret = Secret::new(bytes);
        let checksums = secret.hasher(Purpose::Checksum);
        Self(Arc::new(KeyMaterial { id, number, bytes: Zeroizing::new(*bytes), secret, checksums }))
    }

    pub(super) fn bytes(&self) -> &[u8] {
        self.0.bytes.as_slice()
    }

    /// The id that its batches name.
    #[must_use]
    pub fn id(&self) -> KeyId {
        self.0.id
    }

    /// Its place among the keys of the channel, from 0.
    #[must_use]
    pub fn number(&self) -> u32 {
        self.0.number
    }

    /// Encrypts a batch. Control batches and batches without records stay plain.
    ///
    /// **The salt must be new.** Two batches with the same key and salt reveal each other.
    #[must_use]
    pub fn encrypt(&self, batch: &AnyBatch, salt: Salt) -> StoredBatch {
        StoredBatch::encrypt_with(batch, self.id(), &salt, |associated, text| {
            self.0.secret.encrypt(Purpose::Batch, &salt, associated, text)
        })
    }

    /// Encrypts a batch with a random salt, for an append.
    ///
    /// # Errors
    /// [`KeyError::NoRandomness`].
    pub fn encrypt_random(&self, batch: &AnyBatch, entropy: &dyn Entropy) -> Result<StoredBatch, KeyError> {
        let mut salt = Salt::default();
        entropy.fill(&mut salt)?;
        Ok(self.encrypt(batch, salt))
    }

    /// Encrypts a batch so that equal batches give equal bytes. It is slower, because it hashes the batch first.
    #[must_use]
    pub fn encrypt_computed(&self, batch: &AnyBatch) -> StoredBatch {
        let covered = batch.bytes().get(CHAIN_FROM..).unwrap_or_default();
        self.encrypt(batch, self.0.secret.hasher(Purpose::BatchSalt).hash(&[covered]))
    }

    /// Encrypts a small secret for [`ChannelKeys::unseal`], which needs the same `context`. Equal inputs give equal
    /// bytes, 48 more than the secret has.
    #[must_use]
    pub fn seal(&self, context: &[u8], secret: &[u8]) -> Vec<u8> {
        [self.id().0.to_be_bytes().as_slice(), &self.0.secret.seal(context, secret)].concat()
    }

    fn opener(&self) -> impl FnOnce(&Salt, &[u8], &mut [u8]) -> bool {
        move |salt, associated, text| self.0.secret.decrypt(Purpose::Batch, salt, associated, text)
    }
}

impl fmt::Debug for ChannelKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("ChannelKey").field(&self.id()).finish()
    }
}

/// All keys of one channel, oldest first. Cheap to clone.
///
/// Never put the keys of two channels together: a writer of one could then have batches of the other decrypted.
#[derive(Clone, Debug, Default)]
pub struct ChannelKeys(Arc<[ChannelKey]>);

impl ChannelKeys {
    /// Whether the channel has no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The keys, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &ChannelKey> {
        self.0.iter()
    }

    /// The key for new batches.
    #[must_use]
    pub fn newest(&self) -> Option<&ChannelKey> {
        self.0.last()
    }

    /// The key with this id.
    ///
    /// # Errors
    /// [`KeyError::UnknownKey`].
    pub fn get(&self, key: KeyId) -> Result<&ChannelKey, KeyError> {
        self.0.iter().rfind(|known| known.id() == key).ok_or(KeyError::UnknownKey { key })
    }

    /// The batch as its producer sent it, at its stored offset. A plain batch needs no key.
    ///
    /// # Errors
    /// [`KeyError::UnknownKey`], [`KeyError::Forged`].
    pub fn decrypt(&self, batch: StoredBatch) -> Result<AnyBatch, KeyError> {
        batch
            .to_plain()
            .or_else(|key| batch.decrypt_with(self.get(key)?.opener()).ok_or(KeyError::Forged { key }))
    }

    /// As [`ChannelKeys::decrypt`], for the bytes of one batch whose checksum a reader has verified.
    ///
    /// # Errors
    /// As [`ChannelKeys::decrypt`].
    pub fn decrypt_bytes(&self, bytes: Bytes) -> Result<Bytes, KeyError> {
        if batch::is_encrypted(&bytes) { self.decrypt_in_place(bytes.into()) } else { Ok(bytes) }
    }

    /// As [`ChannelKeys::decrypt_bytes`], but never copies.
    ///
    /// # Errors
    /// As [`ChannelKeys::decrypt`].
    pub fn decrypt_in_place(&self, bytes: BytesMut) -> Result<Bytes, KeyError> {
        if !batch::is_encrypted(&bytes) {
            return Ok(bytes.freeze());
        }

        let key = batch::key_id(&bytes).ok_or(CUT_SHORT)?;
        batch::decrypt_with(bytes, self.get(key)?.opener()).ok_or(KeyError::Forged { key })
    }

    /// Hides a hash of plain records, which would let anybody test guesses of them. It uses the oldest key, so a
    /// rotation does not change it. `None` without keys.
    #[must_use]
    pub fn checksum(&self, plain_hash: u64) -> Option<u32> {
        Some(u32::from_be_bytes(self.0.first()?.0.checksums.hash(&[&plain_hash.to_be_bytes()])))
    }

    /// The reverse of [`ChannelKey::seal`].
    ///
    /// # Errors
    /// [`KeyError::UnknownKey`], [`KeyError::Forged`].
    pub fn unseal(&self, context: &[u8], sealed: &[u8]) -> Result<Zeroizing<Vec<u8>>, KeyError> {
        let (id, sealed) = sealed.split_first_chunk().ok_or(CUT_SHORT)?;
        let key = KeyId(u64::from_be_bytes(*id));
        self.get(key)?.0.secret.unseal(context, sealed).ok_or(KeyError::Forged { key })
    }
}

/// The error for bytes that end before the id of their key.
const CUT_SHORT: KeyError = KeyError::Forged { key: KeyId(0) };

impl FromIterator<ChannelKey> for ChannelKeys {
    fn from_iter<I: IntoIterator<Item = ChannelKey>>(keys: I) -> Self {
        let mut keys: Vec<_> = keys.into_iter().collect();
        keys.sort_by_key(|key| (key.number(), key.id()));
        keys.dedup_by_key(|key| key.id());
        Self(keys.into())
    }
}

impl Cipher for ChannelKeys {
    fn decrypt(&self, batch: StoredBatch) -> Result<AnyBatch, KeyError> {
        Self::decrypt(self, batch)
    }

    fn encrypt_again(&self, old: &StoredBatch, changed: AnyBatch) -> Result<StoredBatch, KeyError> {
        let Some(key) = old.key_id().filter(|_| !seeded!(CompactionWritesPlain)) else {
            return Ok(changed.into());
        };
        if let Some(salt) = old.salt().filter(|_| seeded!(CompactionKeepsSalt)) {
            return Ok(self.get(key)?.encrypt(&changed, salt));
        }
        Ok(self.get(key)?.encrypt_computed(&changed))
    }
}
