//! Opens an encrypted [`Log`] with master keys.
//!
//! No record may be encrypted with a key that a crash could lose, and a wrong master key must not change any
//! file. So the opening has these steps:
//!
//! 1. Decrypt all stored keys of the log with the master keys, before recovery. So a wrong master key changes
//!    no file.
//! 2. Recover the log. Nobody else can change its keys from now on, so read them again. Raise the format
//!    number of the directory, so that releases without encryption refuse it.
//! 3. Add a key for the records if the log has none, or if the first of the given master keys is new.
//! 4. Make two copies of each key durable, encrypted by the first master key. This also replaces a damaged
//!    copy.
//! 5. Remove the key files that other master keys have encrypted.
//!
//! No append uses a key before step 4 has ended. After a crash, the same master keys open the log and repeat
//! the steps.

use std::io;
use std::path::Path;

use bytes::Bytes;
use tidelog_wire::batch::{self, Batch};
use tidelog_wire::ids::{LogId, Offset};

use super::error::Error;
use super::keys::{self, LogKeys};
use super::retention::Retention;
use super::{Log, ONLY_LOG, open_engine};
use crate::directory::error::OpenError;
use crate::embedded::{BatchLog, Engine, key_copies};
use crate::encryption::key_file::{self, KeyFiles};
use crate::encryption::{
    ChannelKey, ChannelKeys, KeyError, MasterKeyId, MasterKeys, SystemEntropy, WrappedKey,
};
use crate::locks::Arc;
use crate::log::OldSegments;
use crate::storage::io_errors::is_full;
use crate::storage::os::OsStorage;
use crate::storage::{Storage, create_dir_durably};

impl Log {
    /// As [`Log::open`], and encrypts all groups that are appended from now on. Earlier ones stay as they are.
    ///
    /// To change the master key, give the new one first and the old one after it. Once that call has
    /// succeeded, the log needs only the new one.
    ///
    /// ```
    /// # let directory = tempfile::tempdir()?;
    /// # let path = directory.path().join("orders");
    /// # let text_of_key_file = b"AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";
    /// use tidelog_engine::encryption::MasterKeys;
    /// use tidelog_engine::{Log, Retention};
    ///
    /// let master_keys = MasterKeys::parse(text_of_key_file)?;
    /// let log = Log::open_encrypted(&path, Retention::All, &master_keys)?;
    /// log.append(["paid"])?;
    /// log.close()?;
    /// assert!(Log::open(&path, Retention::All).is_err());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`Log::open`]. A missing or wrong master key gives [`Error::Key`], and changes no file.
    pub fn open_encrypted(
        dir: impl AsRef<Path>,
        retention: Retention,
        master_keys: &MasterKeys,
    ) -> Result<Self, Error> {
        StoredKeys::read(&OsStorage, dir.as_ref(), ONLY_LOG, master_keys)?;
        Self::open_encrypted_in(&open_engine(dir.as_ref(), retention)?, ONLY_LOG, retention, master_keys)
    }

    /// As [`Log::open_in`], with the encryption of [`Log::open_encrypted`]. Each log has its own keys.
    ///
    /// # Errors
    /// As [`Log::open_encrypted`].
    pub fn open_encrypted_in(
        engine: &Arc<Engine>,
        id: LogId,
        retention: Retention,
        master_keys: &MasterKeys,
    ) -> Result<Self, Error> {
        let read = || StoredKeys::read(engine.storage().as_ref(), engine.dir(), id, master_keys);
        read()?;
        let (log, _) = engine.open_log(id, retention.config())?;
        let stored = read()?;
        engine.allow_encryption()?;

        let newest = match stored.keys.newest() {
            Some(newest) if stored.files.keys.iter().all(|key| key.master == stored.master) => newest.clone(),
            older => {
                end_older_groups(&log, &stored.keys)?;
                let number = older.map_or(0, |key| key.number().saturating_add(1));
                master_keys.open(&master_keys.new_key(stored.master, number, &SystemEntropy)?)?
            }
        };

        let all: ChannelKeys = stored.keys.iter().cloned().chain([newest.clone()]).collect();
        let wrapped =
            all.iter().map(|key| master_keys.wrap(key, stored.master)).collect::<Result<Vec<_>, _>>()?;
        engine.core.reserve.with_reserve(|| stored.replace(engine, id, &wrapped), is_full).map_err(
            |source| OpenError::Io {
                path: key_copies::dir(engine.dir(), id),
                action: "store the keys",
                source,
            },
        )?;
        Ok(Self::new(log, id, retention, Box::new(EncryptionKeys { all, newest })))
    }
}

/// The keys that a log has on its disk.
struct StoredKeys {
    files: KeyFiles,
    keys: ChannelKeys,
    /// The master key that all of them should be under.
    master: MasterKeyId,
}

impl StoredKeys {
    fn read(storage: &dyn Storage, dir: &Path, log: LogId, master_keys: &MasterKeys) -> Result<Self, Error> {
        let files = keys::files(storage, dir, log)?;
        let keys = master_keys.open_all(&files.keys)?;
        if let Some(&(key, _)) = files.damaged.iter().find(|(key, _)| keys.get(*key).is_err()) {
            return Err(KeyError::KeyDamaged { key }.into());
        }
        Ok(Self { files, keys, master: master_keys.first().ok_or(KeyError::MasterKeyText { line: 1 })? })
    }

    /// Steps 4 and 5.
    fn replace(&self, engine: &Engine, log: LogId, keys: &[WrappedKey]) -> io::Result<()> {
        let storage = engine.storage().as_ref();
        let copies = key_copies::copies(engine.dir(), log);
        for copy in &copies {
            create_dir_durably(storage, engine.dir(), copy)?;
            keys.iter().try_for_each(|key| key_file::write(storage, copy, key))?;
        }

        for (key, _) in &self.files.damaged {
            tracing::warn!(%log, %key, "replaced a damaged key file from its other copy");
        }

        let found =
            self.files.keys.iter().map(|key| (key.id, key.master)).chain(self.files.damaged.iter().copied());
        for (key, master) in found.filter(|(_, master)| *master != self.master) {
            copies.iter().try_for_each(|copy| key_file::remove(storage, copy, key, master))?;
        }
        Ok(())
    }
}

/// Ends the active segment before a new key, so that retention removes the older groups as early as it may.
///
/// Fails if the files of the last group's key are lost. A new key would hide that until the next read.
fn end_older_groups(log: &BatchLog, keys: &ChannelKeys) -> Result<(), Error> {
    let reader = log.reader();
    let last = reader.read(Offset(reader.end().get().saturating_sub(1)), 1).ok();
    if let Some(key) = last.and_then(|read| batch::key_id(read.batches.first()?)) {
        keys.get(key)?;
    }
    match OldSegments::default().active(&reader) {
        Some((base, _)) if !log.is_fenced() => Ok(log.end_segment(base)?),
        Some(_) | None => Ok(()),
    }
}

#[derive(Debug)]
struct EncryptionKeys {
    all: ChannelKeys,
    newest: ChannelKey,
}

impl LogKeys for EncryptionKeys {
    fn stored(&self, group: Batch) -> Result<Batch, KeyError> {
        self.newest.encrypt_random(group.as_ref(), &SystemEntropy).map(Batch::copied)
    }

    fn plain(&self, stored: Bytes) -> Result<Bytes, KeyError> {
        self.all.decrypt_bytes(stored)
    }
}

#[cfg(test)]
#[cfg(not(feature = "interleave"))]
mod tests;
