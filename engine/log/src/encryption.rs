//! Encryption of records at rest: the keys, and the only calls of the cipher.
//!
//! Somebody who gets a disk or the archive must not be able to read the records. And an operator must be able
//! to change a master key without encrypting all records again. So there are three levels of keys:
//!
//! 1. An operator gives the `MasterKeys`. They encrypt nothing but keys.
//! 2. Each channel has random `ChannelKeys`. They are stored as [`WrappedKey`]s, for example in a
//!    [`key_file`].
//! 3. A `ChannelKey` and a salt give the AES-256-GCM key of one batch.
//!
//! No AES key encrypts two plaintexts, because a salt is either random or a keyed hash of its plaintext. No
//! counter is used, so a crash, a restore or a cloned disk cannot repeat a salt. `docs/formats/encryption.md`
//! has the details.
//!
//! The keys need the cargo feature `encryption`. The rest is always there, so that a program without the
//! feature recognizes an encrypted log.

#[cfg(feature = "encryption")]
mod channel_keys;
pub mod key_file;
#[cfg(feature = "encryption")]
mod master_keys;
#[cfg(feature = "encryption")]
mod secret;
#[cfg(feature = "encryption")]
mod source;
#[cfg(test)]
mod tests;

use std::fmt;

#[cfg(feature = "encryption")]
pub use channel_keys::{ChannelKey, ChannelKeys};
#[cfg(feature = "encryption")]
pub use master_keys::MasterKeys;
#[cfg(feature = "encryption")]
pub use secret::{Entropy, SystemEntropy};
#[cfg(feature = "encryption")]
pub use source::{KeySource, KeySourceError};
use tidelog_wire::batch::{AnyBatch, StoredBatch};
use tidelog_wire::codes::Coded;
pub use tidelog_wire::keys::{KeyId, MasterKeyId, Salt, WrappedKey};
#[cfg(feature = "encryption")]
pub use zeroize::Zeroizing;

/// Why something cannot be encrypted or decrypted. None of these is damage that recovery or a repair may remove.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum KeyError {
    /// No given master key opens a key.
    #[error(
        "E1901 encryption: a master key is missing. Needed: {}. Given: {}. Keep all files, add the master key \
         and try again. If a rotation has replaced that key, the newer key files may be lost",
        listed(.needed),
        listed(.given)
    )]
    MasterKeyMissing { needed: Vec<MasterKeyId>, given: Vec<MasterKeyId> },
    /// A batch names a key that its channel does not have.
    #[error(
        "E1902 encryption: the data needs key {key}, which is not among the keys of its log. The data is \
         intact: bring back the key file `{key}-*.key` from a copy"
    )]
    UnknownKey { key: KeyId },
    /// The checksum is right and the tag is wrong.
    #[error(
        "E1903 encryption: the data has a correct checksum, but key {key} does not authenticate it. A \
         person or a program changed it: keep the files, and compare them with another replica or a backup"
    )]
    Forged { key: KeyId },
    /// The text with the master keys is empty, or has a line that is no key.
    #[error(
        "E1904 encryption: line {line} of the master keys is not 32 bytes in base64: give one key per \
         line, as `openssl rand -base64 32` prints it"
    )]
    MasterKeyText { line: usize },
    /// No stored copy of a key is intact.
    #[error(
        "E1905 encryption: the stored key {key} is damaged: bring back the key file `{key}-*.key` from a copy"
    )]
    KeyDamaged { key: KeyId },
    /// The operating system gave no random bytes.
    #[error("E1906 encryption: the system gives no random bytes: allow the system call `getrandom`")]
    NoRandomness,
}

fn listed(ids: &[MasterKeyId]) -> String {
    let ids: Vec<_> = ids.iter().map(MasterKeyId::to_string).collect();
    if ids.is_empty() { "none".to_owned() } else { ids.join(", ") }
}

/// The keys of one channel, for the parts of the engine that look at records.
pub trait Cipher: fmt::Debug + Send + Sync {
    /// The batch as its producer sent it. A plain batch needs no key.
    ///
    /// # Errors
    /// [`KeyError::UnknownKey`], [`KeyError::Forged`].
    fn decrypt(&self, batch: StoredBatch) -> Result<AnyBatch, KeyError>;

    /// Stores `changed` as `old` is stored: plain, or with the same key and a computed salt. So all replicas get equal bytes.
    ///
    /// # Errors
    /// [`KeyError::UnknownKey`].
    fn encrypt_again(&self, old: &StoredBatch, changed: AnyBatch) -> Result<StoredBatch, KeyError>;
}

/// The [`Cipher`] of a channel without keys.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoKeys;

impl Cipher for NoKeys {
    fn decrypt(&self, batch: StoredBatch) -> Result<AnyBatch, KeyError> {
        batch.to_plain().map_err(|key| KeyError::UnknownKey { key })
    }

    fn encrypt_again(&self, old: &StoredBatch, changed: AnyBatch) -> Result<StoredBatch, KeyError> {
        old.key_id().map_or_else(|| Ok(changed.into()), |key| Err(KeyError::UnknownKey { key }))
    }
}
