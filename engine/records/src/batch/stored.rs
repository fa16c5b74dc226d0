//! A batch as a log stores it: plain or encrypted.
//!
//! Replication, verification and repair must work on encrypted batches without a key. So encryption leaves
//! the header of the batch readable:
//!
//! ```text
//! header (61, attribute bit 15 set) | key id (8) | salt (24) | encrypted: original CRC (4), body | tag (16)
//! ```
//!
//! Length and CRC in the header describe the stored bytes, so that checks and repairs need no key. This
//! module only arranges the bytes. Its caller has the cipher.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use super::rules::{self, ENCRYPTED};
use super::{AnyBatch, Batch, BatchError, BatchHeader, BatchLimits, HEADER_BYTES, LENGTH_FROM, PREFIX_BYTES};
use crate::ids::{Offset, TimestampMs};
use crate::keys::{KeyId, SALT_BYTES, Salt, TAG_BYTES};

const SALT_AT: usize = HEADER_BYTES + size_of::<KeyId>();
const CIPHERTEXT_AT: usize = SALT_AT + SALT_BYTES;
const BODY_AT: usize = CIPHERTEXT_AT + size_of::<u32>();

/// Bytes by which encryption makes a batch longer.
pub const ENCRYPTION_BYTES: usize = BODY_AT - HEADER_BYTES + TAG_BYTES;

/// Whether `batch` begins with the header of an encrypted batch.
#[must_use]
pub fn is_encrypted(batch: &[u8]) -> bool {
    let attributes = batch.get(PREFIX_BYTES..).and_then(<[u8]>::first_chunk);
    attributes.is_some_and(|attributes| u16::from_be_bytes(*attributes) & ENCRYPTED != 0)
}

/// Bytes of one stored batch after decryption. Limits and quotas count these.
#[must_use]
pub fn plain_len(batch: &[u8]) -> usize {
    if is_encrypted(batch) { batch.len().saturating_sub(ENCRYPTION_BYTES) } else { batch.len() }
}

/// The key that encrypted `batch`. `None` if it is plain.
#[must_use]
pub fn key_id(batch: &[u8]) -> Option<KeyId> {
    let id = batch.get(HEADER_BYTES..)?.first_chunk()?;
    is_encrypted(batch).then(|| KeyId(u64::from_be_bytes(*id)))
}

/// Turns one encrypted batch into the original, in place. Computes no checksum.
///
/// `open` gets the salt, the associated data, and the ciphertext with its tag. It decrypts in place, and says whether
/// the tag was right. The result is `None` if it was not.
pub fn decrypt_with(
    mut bytes: BytesMut,
    open: impl FnOnce(&Salt, &[u8], &mut [u8]) -> bool,
) -> Option<Bytes> {
    let stored = BatchHeader::parse(&bytes).ok()?;
    let plain_bytes = bytes.len().checked_sub(ENCRYPTION_BYTES).filter(|bytes| *bytes >= HEADER_BYTES)?;
    let (readable, text) = bytes.split_at_mut_checked(CIPHERTEXT_AT)?;
    if !open(readable.last_chunk()?, readable.get(PREFIX_BYTES..SALT_AT)?, text) {
        return None;
    }

    let header = BatchHeader {
        length: length_of(plain_bytes),
        crc: u32::from_be_bytes(*text.first_chunk()?),
        attributes: stored.attributes & !ENCRYPTED,
        ..stored
    };

    bytes.advance(BODY_AT - HEADER_BYTES);
    bytes.truncate(plain_bytes);
    *bytes.first_chunk_mut()? = header.encode();
    Some(bytes.freeze())
}

fn length_of(batch_bytes: usize) -> i32 {
    i32::try_from(batch_bytes.saturating_sub(LENGTH_FROM)).unwrap_or(i32::MAX)
}

/// A complete batch from a log, with a correct checksum. It may be encrypted, so it gives no records: the keys of its
/// channel turn it into an [`AnyBatch`].
///
/// Cheap to clone: the bytes are shared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredBatch(pub(super) AnyBatch);

impl StoredBatch {
    /// As [`AnyBatch::parse`], but also accepts an encrypted batch.
    ///
    /// # Errors
    /// [`BatchError`] of the first broken rule.
    pub fn parse(bytes: Bytes, limits: BatchLimits) -> Result<Self, BatchError> {
        let (header, body_bytes) = super::intact(&bytes, limits)?;
        let (plain, body_bytes) = rules::decrypted(&header, body_bytes)?;
        let (count, codec) = rules::in_log(&plain, body_bytes)?;
        Ok(Self(AnyBatch { bytes, header, count, codec }))
    }

    /// As [`AnyBatch::take_first`], but also accepts an encrypted batch.
    ///
    /// # Errors
    /// As for [`StoredBatch::parse`].
    pub fn take_first(bytes: &mut Bytes, limits: BatchLimits) -> Result<Option<Self>, BatchError> {
        let Some(first) = super::first(bytes, limits)? else { return Ok(None) };
        let batch = Self::parse(first, limits)?;
        bytes.advance(batch.bytes().len());
        Ok(Some(batch))
    }

    /// Encrypts a copy of `plain`. Control batches, batches without records and encrypted ones stay as they are.
    ///
    /// `seal` gets the associated data and the plaintext. It encrypts in place, and returns the tag.
    pub fn encrypt_with(
        plain: &AnyBatch,
        key: KeyId,
        salt: &Salt,
        seal: impl FnOnce(&[u8], &mut [u8]) -> [u8; TAG_BYTES],
    ) -> Self {
        if plain.is_control() || plain.count == 0 || plain.header.is_encrypted() {
            return Self(plain.clone());
        }

        let total = plain.bytes.len() + ENCRYPTION_BYTES;
        let attributes = plain.header.attributes | ENCRYPTED;
        let header = BatchHeader { length: length_of(total), attributes, ..plain.header };
        let mut bytes = BytesMut::with_capacity(total);
        bytes.put_slice(&header.encode());
        bytes.put_u64(key.0);
        bytes.put_slice(salt);
        bytes.put_u32(plain.header.crc);
        bytes.put_slice(plain.bytes.get(HEADER_BYTES..).unwrap_or_default());

        let (readable, text) = bytes.split_at_mut(CIPHERTEXT_AT);
        let tag = seal(readable.get(PREFIX_BYTES..SALT_AT).unwrap_or_default(), text);
        bytes.put_slice(&tag);
        let (header, bytes) = super::sealed(header, bytes);
        Self(AnyBatch { bytes, header, ..*plain })
    }

    /// The original of an encrypted batch: see [`decrypt_with`].
    pub fn decrypt_with(self, open: impl FnOnce(&Salt, &[u8], &mut [u8]) -> bool) -> Option<AnyBatch> {
        let AnyBatch { bytes, count, codec, .. } = self.0;
        let bytes = decrypt_with(bytes.into(), open)?;
        Some(AnyBatch { header: BatchHeader::parse(&bytes).ok()?, bytes, count, codec })
    }

    /// The batch itself, if it is not encrypted.
    #[must_use]
    pub fn plain(&self) -> Option<&AnyBatch> {
        (!self.0.header.is_encrypted()).then_some(&self.0)
    }

    /// The batch itself, if it is not encrypted.
    ///
    /// # Errors
    /// The key that it needs.
    pub fn to_plain(&self) -> Result<AnyBatch, KeyId> {
        self.key_id().map_or_else(|| Ok(self.0.clone()), Err)
    }

    /// The key that encrypted the batch. `None` if it is plain.
    #[must_use]
    pub fn key_id(&self) -> Option<KeyId> {
        key_id(self.bytes())
    }

    /// The salt of an encrypted batch.
    #[must_use]
    pub fn salt(&self) -> Option<Salt> {
        self.key_id().and(self.bytes().get(SALT_AT..)?.first_chunk().copied())
    }

    /// The stored bytes.
    #[must_use]
    pub const fn bytes(&self) -> &Bytes {
        &self.0.bytes
    }

    /// The stored bytes, without cloning.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        self.0.bytes
    }

    /// The stored header.
    #[must_use]
    pub const fn header(&self) -> &BatchHeader {
        &self.0.header
    }

    /// See [`AnyBatch::count`].
    #[must_use]
    pub const fn count(&self) -> u32 {
        self.0.count
    }

    /// See [`AnyBatch::is_transactional`].
    #[must_use]
    pub const fn is_transactional(&self) -> bool {
        self.0.is_transactional()
    }

    /// See [`AnyBatch::is_control`]. Such a batch is always plain.
    #[must_use]
    pub const fn is_control(&self) -> bool {
        self.0.is_control()
    }

    /// See [`AnyBatch::max_timestamp`].
    #[must_use]
    pub const fn max_timestamp(&self) -> TimestampMs {
        self.0.max_timestamp()
    }

    /// See [`AnyBatch::base_offset`].
    #[must_use]
    pub fn base_offset(&self) -> Option<Offset> {
        self.0.base_offset()
    }

    /// See [`AnyBatch::last_offset`].
    #[must_use]
    pub fn last_offset(&self) -> Option<Offset> {
        self.0.last_offset()
    }

    /// See [`AnyBatch::without_records`]. Needs no key.
    #[must_use]
    pub fn without_records(&self) -> AnyBatch {
        self.0.without_records()
    }
}

impl From<AnyBatch> for StoredBatch {
    fn from(batch: AnyBatch) -> Self {
        Self(batch)
    }
}

impl From<Batch> for StoredBatch {
    fn from(batch: Batch) -> Self {
        Self(batch.any)
    }
}
