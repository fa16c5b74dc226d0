//! Encrypts the password keys of users, in a cluster that encrypts.
//!
//! The catalogue (the cluster's metadata) is on every disk, so a stolen disk would reveal the two secret keys
//! that SCRAM derives from each password. A node therefore *seals* (encrypts) these keys before it proposes
//! them, with a key that the cluster keeps for this purpose ([`PASSWORDS`](super::PASSWORDS)). Salt and
//! iterations stay readable, because each login shows them anyway. A sealed key is longer than any plain key,
//! so commands and checkpoints need no further field.
//!
//! Apply refuses plain keys once the cluster encrypts. So a key that is still plain has not changed since
//! then, and sealing it cannot bring an old password back.

use std::sync::Arc;

use tidelog_engine::encryption::{ChannelKey, ChannelKeys, KeyError};
use tidelog_messages::access::{PasswordKeys, UserKeys};

use super::command::KeyRefusal;
use crate::machine::catalogue::Catalogue;

/// The size of the keys of SHA-512.
const PLAIN_BYTES_MAX: usize = 64;

/// Whether the keys are encrypted.
#[must_use]
pub fn is_sealed(keys: &PasswordKeys) -> bool {
    keys.stored_key.len().max(keys.server_key.len()) > PLAIN_BYTES_MAX
}

/// Encrypts the keys of a password, unless they are sealed. They open only for the same `user`.
pub fn seal_password(key: &ChannelKey, user: &str, keys: &mut PasswordKeys) {
    if !is_sealed(keys) {
        keys.stored_key = key.seal(user.as_bytes(), &keys.stored_key);
        keys.server_key = key.seal(user.as_bytes(), &keys.server_key);
    }
}

/// Decrypts the keys of a password, if they are sealed.
///
/// # Errors
/// None of `known` has sealed them for this user. They are unchanged.
pub fn open_password(known: &ChannelKeys, user: &str, keys: &mut PasswordKeys) -> Result<(), KeyError> {
    if is_sealed(keys) {
        let open = |sealed: &[u8]| known.unseal(user.as_bytes(), sealed).map(|secret| secret.to_vec());
        let stored_key = open(&keys.stored_key)?;
        let server_key = open(&keys.server_key)?;
        keys.stored_key = stored_key;
        keys.server_key = server_key;
    }
    Ok(())
}

/// As [`UserKeys::is_valid`]. The node that has sealed a key has checked its size.
pub(crate) fn has_valid_sizes(keys: &UserKeys) -> bool {
    let mut keys = keys.clone();
    for (keys, bytes) in [(&mut keys.sha256, 32), (&mut keys.sha512, PLAIN_BYTES_MAX)] {
        if let Some(keys) = keys.as_mut().filter(|keys| is_sealed(keys)) {
            keys.stored_key.truncate(bytes);
            keys.server_key.truncate(bytes);
        }
    }
    keys.is_valid()
}

impl Catalogue {
    /// The users with a password key that is not encrypted.
    pub fn plain_users(&self) -> impl Iterator<Item = (&str, &UserKeys)> {
        self.user_keys().filter(|(_, keys)| !keys.iter().all(is_sealed))
    }

    /// Checks that new password keys are sealed exactly if the cluster encrypts.
    pub(crate) fn check_sealed(&self, keys: &UserKeys) -> Result<(), KeyRefusal> {
        match self.master_key() {
            Some(_) if !keys.iter().all(is_sealed) => Err(KeyRefusal::PlainPassword),
            None if keys.iter().any(is_sealed) => Err(KeyRefusal::NotEnabled),
            Some(_) | None => Ok(()),
        }
    }

    pub(super) fn seal_user(&mut self, name: &str, sealed: UserKeys) {
        let known = Arc::make_mut(&mut self.users).get_mut(name);
        let Some(known) = known.filter(|_| has_valid_sizes(&sealed)) else { return };
        for (known, sealed) in [(&mut known.sha256, sealed.sha256), (&mut known.sha512, sealed.sha512)] {
            if known.as_ref().is_some_and(|known| !is_sealed(known)) && sealed.as_ref().is_some_and(is_sealed)
            {
                *known = sealed;
            }
        }
    }
}
