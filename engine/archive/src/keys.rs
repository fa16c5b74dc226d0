//! Stores the key files of encrypted channels in the archive.
//!
//! A restore cannot read encrypted segments without the keys of their channel. So the archive has these keys,
//! each wrapped (encrypted) by a master key. Nothing here needs a master key.
//!
//! The name of a key file has the id of the channel key and the id of the master key. So a rotation only adds
//! files. No key file is ever removed, because any backup may need it. A key file reveals nothing once its
//! master key is destroyed.
//!
//! Not here: the bytes of a file (`tidelog_engine::encryption::key_file`), and when a file is stored
//! (`tidelog-node`).

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use tidelog_engine::encryption::key_file;
use tidelog_wire::ids::Generation;
use tidelog_wire::keys::{KeyId, MasterKeyId, WrappedKey};

use crate::archive::{Archive, same_content};
use crate::error::ArchiveError;

/// Key files that are read or stored at the same time.
pub const KEY_FILES_AT_ONCE: usize = 32;

/// The ids in the names of key files, by channel.
pub type ListedKeys = BTreeMap<Generation, BTreeSet<(KeyId, MasterKeyId)>>;

impl Archive {
    /// The key files that the store lists with their length: those of one channel, or all.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn listed_keys(&self, of: Option<Generation>) -> Result<ListedKeys, ArchiveError> {
        let folder = of.map_or_else(|| self.names.all_keys(), |generation| self.names.keys(generation));
        let mut listed = ListedKeys::new();
        for object in self.objects.list(&folder).await? {
            if let Some((generation, ids)) = self.names.parse_key(&object.name)
                && object.len == key_file::FILE_BYTES
            {
                listed.entry(generation).or_default().insert(ids);
            }
        }
        Ok(listed)
    }

    /// The intact key files of a channel.
    ///
    /// # Errors
    /// [`ArchiveError::Object`]: the store has not said which files it has, or whether one is intact.
    pub async fn keys(&self, generation: Generation) -> Result<Vec<WrappedKey>, ArchiveError> {
        let listed: Vec<_> = self.listed_keys(Some(generation)).await?.into_values().flatten().collect();
        let mut keys = Vec::new();
        for some in listed.chunks(KEY_FILES_AT_ONCE) {
            let found = try_join_all(some.iter().map(|ids| self.key(generation, *ids))).await?;
            keys.extend(found.into_iter().flatten());
        }
        Ok(keys)
    }

    /// Reads the files of these keys back, and stores those that are missing or damaged.
    ///
    /// # Errors
    /// [`ArchiveError::Object`], [`ArchiveError::Damaged`]: some may be missing. No intact file was replaced.
    pub async fn store_keys(&self, keys: &[(Generation, WrappedKey)]) -> Result<(), ArchiveError> {
        for some in keys.chunks(KEY_FILES_AT_ONCE) {
            try_join_all(some.iter().map(|(generation, key)| self.store_key(*generation, *key))).await?;
        }
        Ok(())
    }

    async fn store_key(&self, generation: Generation, key: WrappedKey) -> Result<(), ArchiveError> {
        let ids = (key.id, key.master);
        let name = self.names.key(generation, ids);
        let content = key_file::encode(&key);
        match self.key(generation, ids).await? {
            Some(found) => same_content(&name, &content, &key_file::encode(&found)),
            None => self.store(&name, &content.into()).await,
        }
    }

    /// `None` if the file is missing or damaged.
    async fn key(
        &self,
        generation: Generation,
        ids: (KeyId, MasterKeyId),
    ) -> Result<Option<WrappedKey>, ArchiveError> {
        let read = self.objects.get(&self.names.key(generation, ids), key_file::FILE_BYTES).await;
        match read.map_err(ArchiveError::from) {
            Err(error) if error.is_loss() => Ok(None),
            bytes => Ok(key_file::decode(&bytes?).filter(|key| (key.id, key.master) == ids)),
        }
    }
}
