//! The master keys, which an operator gives to a node or a program.
//!
//! The keys of channels are stored beside the records, so they must be encrypted themselves. Master keys wrap
//! (encrypt) and open these keys. They encrypt no record.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tidelog_wire::keys::{KEY_BYTES, KeyId, MasterKeyId, WrappedKey};
use zeroize::Zeroizing;

use super::secret::{Purpose, Secret, first_bytes};
use super::{ChannelKey, ChannelKeys, Entropy, KeyError};

/// Master keys, in the order in which they were given. `Debug` shows only their ids.
#[derive(Clone, Default)]
pub struct MasterKeys(Vec<(MasterKeyId, Secret)>);

impl MasterKeys {
    /// Reads one key per line: 32 bytes in base64. Skips empty lines and those that begin with `#`.
    ///
    /// # Errors
    /// [`KeyError::MasterKeyText`], also if there is no key.
    pub fn parse(text: &[u8]) -> Result<Self, KeyError> {
        let mut keys = Self::default();
        for (text, line) in text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).zip(1..) {
            if text.is_empty() || text.starts_with(b"#") {
                continue;
            }

            let invalid = || KeyError::MasterKeyText { line };
            let bytes = Zeroizing::new(STANDARD.decode(text).map_err(|_| invalid())?);
            keys.add(bytes.as_slice().try_into().map_err(|_| invalid())?);
        }
        if keys.is_empty() { Err(KeyError::MasterKeyText { line: 1 }) } else { Ok(keys) }
    }

    /// Takes keys that are already bytes. They must be random: a password is not a key.
    #[must_use]
    pub fn from_bytes(keys: &[[u8; KEY_BYTES]]) -> Self {
        let mut all = Self::default();
        for key in keys {
            all.add(key);
        }
        all
    }

    fn add(&mut self, key: &[u8; KEY_BYTES]) {
        let secret = Secret::new(key);
        let id = MasterKeyId(u64::from_be_bytes(secret.hasher(Purpose::Id).hash(&[])));
        if !self.contains(id) {
            self.0.push((id, secret));
        }
    }

    /// A new master key for [`MasterKeys::parse`], without a line break.
    ///
    /// # Errors
    /// [`KeyError::NoRandomness`].
    pub fn generate_line(entropy: &dyn Entropy) -> Result<Zeroizing<String>, KeyError> {
        Ok(Zeroizing::new(STANDARD.encode(random_key(entropy)?.as_slice())))
    }

    /// The ids of all keys.
    #[must_use]
    pub fn ids(&self) -> Vec<MasterKeyId> {
        self.0.iter().map(|(id, _)| *id).collect()
    }

    /// The id of the first key.
    #[must_use]
    pub fn first(&self) -> Option<MasterKeyId> {
        self.0.first().map(|(id, _)| *id)
    }

    /// Whether one of the keys has this id.
    #[must_use]
    pub fn contains(&self, master: MasterKeyId) -> bool {
        self.0.iter().any(|(id, _)| *id == master)
    }

    /// Whether there is no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn secret(&self, master: MasterKeyId) -> Result<&Secret, KeyError> {
        let found = self.0.iter().find(|(id, _)| *id == master).map(|(_, secret)| secret);
        found.ok_or_else(|| KeyError::MasterKeyMissing { needed: vec![master], given: self.ids() })
    }

    /// Creates a random key for a channel.
    ///
    /// # Errors
    /// [`KeyError::MasterKeyMissing`], [`KeyError::NoRandomness`].
    pub fn new_key(
        &self,
        master: MasterKeyId,
        number: u32,
        entropy: &dyn Entropy,
    ) -> Result<WrappedKey, KeyError> {
        let mut id = [0; 8];
        entropy.fill(&mut id)?;
        let key = random_key(entropy)?;
        self.wrap(&ChannelKey::new(KeyId(u64::from_be_bytes(id)), number, &key), master)
    }

    /// Encrypts the key of a channel. Every node gets the same bytes.
    ///
    /// # Errors
    /// [`KeyError::MasterKeyMissing`].
    pub fn wrap(&self, key: &ChannelKey, master: MasterKeyId) -> Result<WrappedKey, KeyError> {
        let id = key.id();
        let number = key.number();
        let sealed = self.secret(master)?.seal(&context(id, number), key.bytes());
        Ok(WrappedKey { id, number, master, sealed: first_bytes(&sealed) })
    }

    /// Decrypts the key of a channel.
    ///
    /// # Errors
    /// [`KeyError::MasterKeyMissing`], [`KeyError::KeyDamaged`].
    pub fn open(&self, wrapped: &WrappedKey) -> Result<ChannelKey, KeyError> {
        let WrappedKey { id, number, master, sealed } = *wrapped;
        let bytes = self.secret(master)?.unseal(&context(id, number), &sealed);
        let key = bytes.as_ref().and_then(|bytes| bytes.first_chunk());
        Ok(ChannelKey::new(id, number, key.ok_or(KeyError::KeyDamaged { key: id })?))
    }

    /// The same key under the master key `to`.
    ///
    /// # Errors
    /// As [`MasterKeys::open`].
    pub fn rewrap(&self, wrapped: &WrappedKey, to: MasterKeyId) -> Result<WrappedKey, KeyError> {
        self.wrap(&self.open(wrapped)?, to)
    }

    /// Decrypts all keys of a channel. If a key is there under several master keys, one of them is enough.
    ///
    /// # Errors
    /// As [`MasterKeys::open`]. The error names all master keys that would help.
    pub fn open_all(&self, wrapped: &[WrappedKey]) -> Result<ChannelKeys, KeyError> {
        let opened: BTreeMap<_, _> =
            wrapped.iter().filter_map(|key| Some((key.id, self.open(key).ok()?))).collect();
        let mut closed = wrapped.iter().filter(|key| !opened.contains_key(&key.id));
        let needed: BTreeSet<_> =
            closed.clone().map(|key| key.master).filter(|id| !self.contains(*id)).collect();

        match closed.next() {
            None => Ok(opened.into_values().collect()),
            Some(key) if needed.is_empty() => Err(KeyError::KeyDamaged { key: key.id }),
            Some(_) => {
                Err(KeyError::MasterKeyMissing { needed: needed.into_iter().collect(), given: self.ids() })
            }
        }
    }
}

impl fmt::Debug for MasterKeys {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("MasterKeys").field(&self.ids()).finish()
    }
}

impl PartialEq for MasterKeys {
    fn eq(&self, other: &Self) -> bool {
        self.ids() == other.ids()
    }
}

impl Eq for MasterKeys {}

fn random_key(entropy: &dyn Entropy) -> Result<Zeroizing<[u8; KEY_BYTES]>, KeyError> {
    let mut key = Zeroizing::new([0; KEY_BYTES]);
    entropy.fill(key.as_mut_slice())?;
    Ok(key)
}

/// The tag covers the number too. Otherwise an edit of a key file could make an old key the newest one.
fn context(id: KeyId, number: u32) -> Vec<u8> {
    [id.0.to_be_bytes().as_slice(), &number.to_be_bytes()].concat()
}
