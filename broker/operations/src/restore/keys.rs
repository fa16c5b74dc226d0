//! Finds the encryption keys that a restore needs, and checks that the cluster can unwrap them, before the
//! restore changes anything.
//!
//! The key of a channel is stored only *wrapped*: encrypted with a master key of the nodes. Master keys are
//! rotated, and objects get lost. But a channel key may be in several key files and archived catalogues
//! (checkpoints of the cluster's metadata), and one copy that the cluster can unwrap is enough. So the newest
//! master key also opens an old backup, if its channels took part in the rotation. A lost catalogue or key file
//! costs no record while another copy of the key is left.
//!
//! The keys that protect passwords take part in each rotation. If the cluster can unwrap these keys but not the
//! keys of a channel, that channel was deleted before a rotation, perhaps to make its records unreadable for
//! good. A restore of everything lists such a channel as missing, and restores the other channels.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_archive::ListedKeys;
use tidelog_engine::encryption::KeyError;
use tidelog_messages::protocol::typed;
use tidelog_state::archived::ArchivedState;
use tidelog_state::keys::PASSWORDS;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{Generation, GroupId};
use tidelog_wire::keys::{KeyId, MasterKeyId, WrappedKey};

use super::plan::SavedChannel;
use super::report::RestoreReport;
use super::source::Source;
use crate::client::AdminClient;
use crate::concurrently::each;
use crate::copy::{SourceKeys, by_master};
use crate::error::Result;

/// Channels whose key files are read at the same time.
const CHANNELS_AT_ONCE: usize = 16;

/// The keys that a restore needs, each under all master keys that were found.
struct FoundKeys {
    /// The master keys of the nodes. `None` if they do not encrypt.
    given: Option<BTreeSet<MasterKeyId>>,
    listed: ListedKeys,
    wrapped: BTreeMap<Generation, Vec<WrappedKey>>,
}

impl FoundKeys {
    fn of(&self, owner: Generation) -> &[WrappedKey] {
        self.wrapped.get(&owner).map(Vec::as_slice).unwrap_or_default()
    }

    fn is_given(&self, master: MasterKeyId) -> bool {
        self.given.as_ref().is_some_and(|given| given.contains(&master))
    }

    /// The keys that the nodes cannot open.
    fn closed(&self, owner: Generation) -> BTreeSet<KeyId> {
        let keys = self.of(owner);
        let open: BTreeSet<_> =
            keys.iter().filter(|key| self.is_given(key.master)).map(|key| key.id).collect();
        keys.iter().map(|key| key.id).filter(|id| !open.contains(id)).collect()
    }

    fn lacks_keys(&self) -> bool {
        self.given.is_some() && self.wrapped.keys().any(|owner| !self.closed(*owner).is_empty())
    }

    fn add_copies(&mut self, catalogue: &Catalogue) {
        for (owner, keys) in catalogue.all_keys() {
            let closed = self.closed(owner);
            let mut copies = keys.to_vec();
            copies.retain(|key| closed.contains(&key.id) && self.is_given(key.master));
            self.wrapped.entry(owner).or_default().extend(copies);
        }
    }

    fn open(&self, owner: Generation) -> Result<Option<Arc<SourceKeys>>> {
        let closed = self.closed(owner);
        let mut files = self.listed.get(&owner).into_iter().flatten();
        match files.find(|(key, master)| closed.contains(key) && self.is_given(*master)) {
            Some((key, _)) => Err(KeyError::KeyDamaged { key: *key }.into()),
            None => SourceKeys::new(self.of(owner), self.given.as_ref()),
        }
    }
}

/// Asks the cluster to store the key files of its live channels again. If that fails, the restore names what it still lacks.
async fn store_key_files(client: &AdminClient) {
    let status = client.call(typed::key_status(false)).await;
    if let Ok(typed::KeyProgress::Done(status)) = status
        && let Some(master) = status.current
    {
        drop(client.call(typed::finish_key_change(master)).await);
    }
}

impl Source {
    /// Gives each of the `channels` its keys. If the restore `is_all`, leaves out the erased ones, and returns the keys of the
    /// passwords. If the archive `is_own`, the cluster can replace lost key files.
    pub(super) async fn find_keys(
        &self,
        client: &AdminClient,
        channels: &mut Vec<SavedChannel>,
        is_all: bool,
        is_own: bool,
        restored: &mut RestoreReport,
    ) -> Result<Option<Arc<SourceKeys>>> {
        let given = client.call(typed::master_keys()).await?;
        // Then the catalogue is newer than all records.
        let is_exact = self.backup.is_some() && restored.missing.is_empty();
        let owners: Vec<Generation> =
            channels.iter().map(|channel| channel.generation).chain(is_all.then_some(PASSWORDS)).collect();
        let mut found = self.read_keys(&owners, given.as_ref(), is_exact).await?;
        if is_own && found.lacks_keys() {
            store_key_files(client).await;
            found = self.read_keys(&owners, given.as_ref(), is_exact).await?;
        }

        if found.lacks_keys() {
            self.search_catalogues(&mut found).await?;
        }

        let passwords = found.open(PASSWORDS)?;
        let has_passwords = !found.of(PASSWORDS).is_empty();
        for channel in std::mem::take(channels) {
            match found.open(channel.generation) {
                Ok(keys) => channels.push(SavedChannel { keys, ..channel }),
                Err(error) if !has_passwords => return Err(error),
                Err(error) => restored.missing.push(format!("channel `{}`: {error}", channel.template.name)),
            }
        }
        Ok(passwords)
    }

    async fn read_keys(
        &self,
        owners: &[Generation],
        given: Option<&BTreeSet<MasterKeyId>>,
        is_exact: bool,
    ) -> Result<FoundKeys> {
        let listed = self.archive.listed_keys(None).await?;
        let read = |generation| self.keys_of(generation, listed.contains_key(&generation), is_exact);
        let generations = owners.to_vec();
        let wrapped = each(generations, CHANNELS_AT_ONCE, read).await?;
        Ok(FoundKeys {
            given: given.cloned(),
            listed,
            wrapped: owners.iter().copied().zip(wrapped).collect(),
        })
    }

    /// Looks for the same keys under other master keys in all archived catalogues, the newest first.
    async fn search_catalogues(&self, found: &mut FoundKeys) -> Result<()> {
        let mut checkpoints = self.archive.checkpoints().await?;
        checkpoints.retain(|stored| stored.group == GroupId::META);
        while found.lacks_keys()
            && let Some(stored) = checkpoints.pop()
        {
            let bytes = match self.archive.checkpoint(&stored).await {
                Err(error) if error.is_loss() => continue,
                bytes => bytes?,
            };
            let mut state = ArchivedState::default();
            // A catalogue of a later release must not stop the restore of an older backup.
            if state.add(GroupId::META, &bytes).is_ok()
                && let Some(catalogue) = &state.catalogue
            {
                found.add_copies(catalogue);
            }
        }
        Ok(())
    }

    /// The keys of a channel under all their master keys. If the catalogue `is_exact`, only those that it has: later ones may
    /// need a later master key.
    async fn keys_of(
        &self,
        generation: Generation,
        has_files: bool,
        is_exact: bool,
    ) -> Result<Vec<WrappedKey>> {
        let saved =
            self.state.catalogue.as_ref().map(|catalogue| catalogue.keys_of(generation)).unwrap_or_default();
        let mut all: BTreeSet<_> = saved.iter().copied().collect();
        if has_files {
            all.extend(self.archive.keys(generation).await?);
        }

        let mut keys = by_master(&all);
        keys.retain(|key| !is_exact || saved.iter().any(|known| known.id == key.id));
        Ok(keys)
    }
}
