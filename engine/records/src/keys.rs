//! The ids and the stored form of the keys for encryption at rest.
//!
//! Files and messages must refer to a key without revealing it. So they name a key by its id, and contain a
//! channel key only wrapped (encrypted) by a master key.
//!
//! Nothing here is a secret. The cipher is in the engine, and `docs/formats/encryption.md` has the formats.

use std::fmt;
use std::str::FromStr;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::{encode_newtype, encode_struct};

/// Bytes of a key.
pub const KEY_BYTES: usize = 32;
/// Bytes of a [`Salt`].
pub const SALT_BYTES: usize = 24;
/// Bytes of the tag that authenticates a ciphertext.
pub const TAG_BYTES: usize = 16;

/// Selects the key that encrypts one plaintext. A salt must never be used for two different ones.
pub type Salt = [u8; SALT_BYTES];

/// A text is not the id of a key. The error does not repeat it, because it may be the key itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected the id of a key, which is 16 hexadecimal digits")]
pub struct InvalidKeyId;

macro_rules! key_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Serialize, Deserialize)]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        #[serde(into = "String", try_from = "String")]
        pub struct $name(#[cfg_attr(feature = "schema", schemars(with = "String"))] pub u64);

        encode_newtype!($name);

        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(out, "{:016x}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, out)
            }
        }

        impl FromStr for $name {
            type Err = InvalidKeyId;

            fn from_str(text: &str) -> Result<Self, InvalidKeyId> {
                let is_id = text.len() == 16 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
                u64::from_str_radix(text, 16).ok().filter(|_| is_id).map(Self).ok_or(InvalidKeyId)
            }
        }

        impl TryFrom<String> for $name {
            type Error = InvalidKeyId;

            fn try_from(text: String) -> Result<Self, InvalidKeyId> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(id: $name) -> Self {
                id.to_string()
            }
        }
    };
}

key_id!(
    /// Names a key of a channel. It is random.
    KeyId
);
key_id!(
    /// Names a master key. It is computed from the key, and does not reveal it.
    MasterKeyId
);

/// The key of a channel, encrypted by a master key.
///
/// It names no cluster and no channel, so that a restore can give it to another one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct WrappedKey {
    /// The id that batches name.
    pub id: KeyId,
    /// Orders the keys of a channel: 0 for the first one, and more after each rotation.
    pub number: u32,
    /// The master key that opens it.
    pub master: MasterKeyId,
    /// Salt, encrypted key and tag.
    pub sealed: [u8; SALT_BYTES + KEY_BYTES + TAG_BYTES],
}

encode_struct!(WrappedKey { id, number, master, sealed });

// A log file must not keep a key of a channel that was erased, not even a wrapped one.
impl fmt::Debug for WrappedKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "key {} (number {}) under master key {}", self.id, self.number, self.master)
    }
}
