//! Finds the key for a batch or a password, from memory. No method touches a file.
//!
//! A crash must not lose the key of an acknowledged batch. So an append gets a key only if the key file is
//! durable on this node. Each log records its own key with a raft entry, and the channel's current key is in
//! the catalogue (the cluster's replicated metadata). The first row that fits decides:
//!
//! | condition | the append |
//! |---|---|
//! | the log must be encrypted, is empty, and has recorded no key yet | must wait, because all records before the recorded key count as plain |
//! | the log has a key that this node's catalogue lacks | must wait, because the catalogue is behind |
//! | the file of the channel's current key is durable | gets the current key |
//! | the log has an older key, whose file is durable | gets that older key |
//! | the log has no key, its channel is older than the enabling of encryption, and the enabling is unfinished | stays plain |
//! | otherwise | must wait |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidelog_engine::encryption::{ChannelKey, ChannelKeys, Entropy, KeyError, MasterKeys};
use tidelog_engine::seeded;
use tidelog_messages::access::{KeysChange, PasswordKeys, UserKeys};
use tidelog_messages::protocol::ArchivedAccess;
use tidelog_state::access::AccessChange;
use tidelog_state::keys::{PASSWORDS, is_sealed, open_password, seal_password};
use tidelog_state::machine::Catalogue;
use tidelog_state::outcome::Refusal;
use tidelog_wire::ids::{Generation, LogId};
use tidelog_wire::keys::{KeyId, MasterKeyId, WrappedKey};

use super::KeysError;
use super::files::{self, FoundKeyFiles};
use crate::runtime::{NodeConfig, NodeHandle};

/// Pause between two looks at a key that is on its way.
const POLL: Duration = Duration::from_millis(5);
/// Most unknown keys that a node remembers.
const UNKNOWN_MAX: usize = 64;

/// The memory of the keyring.
#[derive(Debug)]
pub(crate) struct KeyStore {
    entropy: Arc<dyn Entropy>,
    /// Whether the configuration or the files demand encryption, whatever the catalogue says.
    is_demanded: AtomicBool,
    state: Mutex<KeyStoreState>,
}

/// Never get the catalogue while this is locked: its watchers lock in the other order.
#[derive(Debug, Default)]
pub(super) struct KeyStoreState {
    pub(super) masters: MasterKeys,
    pub(super) files: BTreeMap<Generation, GenerationFiles>,
    pub(super) opened: BTreeMap<Generation, UnwrappedKeys>,
    /// The master keys that the kept checkpoints may need.
    pub(super) of_checkpoints: BTreeSet<MasterKeyId>,
    /// The last revision that this node has completed.
    pub(super) completed: u64,
    unknown: BTreeSet<(Generation, KeyId)>,
}

/// The key files of one generation.
#[derive(Debug, Default)]
pub(super) struct GenerationFiles {
    pub(super) found: FoundKeyFiles,
    /// The keys whose files this process has synced. A killed process may have left other files without a sync.
    pub(super) synced: Vec<WrappedKey>,
}

/// The keys of one generation, ready for use.
#[derive(Debug, Default)]
pub(super) struct UnwrappedKeys {
    /// The keys of the catalogue at that time.
    from: Vec<WrappedKey>,
    all: ChannelKeys,
    first: ChannelKeys,
}

/// The key for an append. Its file is durable on this node.
#[derive(Clone, Debug)]
pub struct AppendKey {
    /// Encrypts the batch.
    pub key: ChannelKey,
    /// Only the first key of the channel, for checksums that no rotation or restore changes.
    pub first: ChannelKeys,
}

impl KeyStore {
    /// Reads the key files. Blocks its thread.
    pub(crate) fn load(config: &NodeConfig) -> Self {
        let storage = config.storage.as_ref();
        let dir = &config.data_dir;
        let encryption = &config.encryption;
        let mut state = KeyStoreState { masters: encryption.master_keys.clone(), ..KeyStoreState::default() };
        for (generation, found) in files::read_all(storage, dir) {
            state.files.insert(generation, GenerationFiles { found, synced: Vec::new() });
        }

        if !state.masters.is_empty() {
            state
                .of_checkpoints
                .extend(files::catalogues(storage, dir).values().flat_map(Catalogue::needed_master_keys));
        }

        let is_demanded = AtomicBool::new(encryption.required || !state.files.is_empty());
        Self { entropy: Arc::clone(&encryption.entropy), is_demanded, state: Mutex::new(state) }
    }

    pub(super) fn is_demanded(&self) -> bool {
        self.is_demanded.load(Ordering::Acquire)
    }

    /// Lets the catalogue alone decide, in a cluster that has run without encryption.
    pub(super) fn follow_catalogue(&self) {
        self.is_demanded.store(false, Ordering::Release);
    }
}

impl KeyStoreState {
    pub(super) fn in_files(&self, generation: Generation) -> &[WrappedKey] {
        self.files.get(&generation).map(|files| files.found.keys.as_slice()).unwrap_or_default()
    }

    fn is_durable(&self, generation: Generation, key: KeyId) -> bool {
        self.files.get(&generation).is_some_and(|files| files.synced.iter().any(|synced| synced.id == key))
            || seeded!(KeyUsedBeforeSync)
    }

    fn open(&mut self, catalogue: &Catalogue, generation: Generation) -> Option<&UnwrappedKeys> {
        let known = catalogue.keys_of(generation);
        if known.is_empty() && self.in_files(generation).is_empty() {
            return None;
        }
        if self.opened.get(&generation).is_none_or(|opened| opened.from != known) {
            let mut all: Vec<ChannelKey> = Vec::new();
            for wrapped in known.iter().chain(self.in_files(generation)) {
                if all.iter().all(|key| key.id() != wrapped.id) {
                    all.extend(self.masters.open(wrapped).ok());
                }
            }

            let is_first = |key: &&ChannelKey| known.first().is_some_and(|first| first.id == key.id());
            let first = all.iter().filter(is_first).cloned().collect();
            self.opened.insert(
                generation,
                UnwrappedKeys { from: known.to_vec(), all: all.into_iter().collect(), first },
            );
        }
        self.opened.get(&generation)
    }
}

/// The keyring of a node: see [`NodeHandle::keyring`].
#[derive(Clone, Copy, Debug)]
pub struct Keyring<'a> {
    pub(crate) node: &'a NodeHandle,
    pub(crate) store: &'a KeyStore,
}

impl<'a> Keyring<'a> {
    pub(super) fn state(self) -> MutexGuard<'a, KeyStoreState> {
        self.store.state.lock()
    }

    /// The source of salts.
    #[must_use]
    pub fn entropy(self) -> &'a Arc<dyn Entropy> {
        &self.store.entropy
    }

    /// The master keys that this node has now.
    #[must_use]
    pub fn master_keys(self) -> MasterKeys {
        self.state().masters.clone()
    }

    /// Whether the cluster encrypts or is about to, as far as this node knows.
    #[must_use]
    pub fn is_encrypted(self) -> bool {
        self.store.is_demanded() || self.node.catalogue().master_key().is_some()
    }

    /// The key for a new batch of `log`. `None` if the batch stays plain.
    ///
    /// # Errors
    /// [`KeysError::NotReady`]: the batch must not be proposed now.
    pub fn append_key(self, log: LogId) -> Result<Option<AppendKey>, KeysError> {
        let generation = log.generation;
        let marked = self.node.readers().log_key(log).map(|mark| mark.key);
        let catalogue = self.node.catalogue();
        let may_be_plain =
            marked.is_none() && !self.store.is_demanded() && catalogue.allows_plain(generation);
        let current = catalogue.current_key(generation);
        if may_be_plain && current.is_none() || seeded!(PlainAfterEnable) {
            return Ok(None);
        }

        // All records before the log's first `UseKey` entry count as plain. So the first record of a new log
        // waits for that entry.
        let is_empty = || self.node.reader(log).is_some_and(|reader| reader.start() == reader.end());
        if !may_be_plain && marked.is_none() && is_empty() {
            return Err(KeysError::NotReady { generation });
        }

        let is_known = |id| catalogue.keys_of(generation).iter().rev().any(|key| key.id == id);
        let mut state = self.state();
        let durable = current.into_iter().chain(marked).find(|key| state.is_durable(generation, *key));
        let usable = durable.filter(|_| marked.is_none_or(is_known)).and_then(|id| {
            let UnwrappedKeys { all, first, .. } =
                state.open(&catalogue, generation).filter(|keys| !keys.first.is_empty())?;
            Some(AppendKey { key: all.get(id).ok()?.clone(), first: first.clone() })
        });
        if usable.is_some() || may_be_plain { Ok(usable) } else { Err(KeysError::NotReady { generation }) }
    }

    /// As [`Keyring::append_key`], but waits for a key that is on its way.
    ///
    /// # Errors
    /// [`KeysError::NotReady`] after `within`.
    pub async fn wait_for_append_key(
        self,
        log: LogId,
        within: Duration,
    ) -> Result<Option<AppendKey>, KeysError> {
        self.wait(log.generation, within, || self.append_key(log).ok()).await
    }

    /// Whether this node has synced a file with this key.
    #[must_use]
    pub fn is_durable(self, generation: Generation, key: KeyId) -> bool {
        self.state().is_durable(generation, key)
    }

    /// Returns once [`Keyring::is_durable`].
    ///
    /// # Errors
    /// [`KeysError::NotReady`] after `within`.
    pub async fn wait_durable(
        self,
        generation: Generation,
        key: KeyId,
        within: Duration,
    ) -> Result<(), KeysError> {
        self.wait(generation, within, || self.is_durable(generation, key).then_some(())).await
    }

    pub(super) async fn wait<T>(
        self,
        generation: Generation,
        within: Duration,
        found: impl Fn() -> Option<T>,
    ) -> Result<T, KeysError> {
        let deadline = self.node.clock().now().saturating_add(within);
        loop {
            if let Some(found) = found() {
                return Ok(found);
            }
            if self.node.clock().now() >= deadline {
                return Err(KeysError::NotReady { generation });
            }
            self.node.executor().sleep(POLL).await;
        }
    }

    /// The keys of a channel that this node can open, from its catalogue and its files.
    #[must_use]
    pub fn keys(self, generation: Generation) -> ChannelKeys {
        self.keys_in(&self.node.catalogue(), generation)
    }

    pub(super) fn keys_in(self, catalogue: &Catalogue, generation: Generation) -> ChannelKeys {
        self.state().open(catalogue, generation).map(|opened| opened.all.clone()).unwrap_or_default()
    }

    /// As [`Keyring::keys`], for a stored batch that names `key`. Confirms the catalogue if that is unknown.
    ///
    /// # Errors
    /// [`KeysError::NotReady`] without a confirmation `within` this time, or if the channel is deleted. Otherwise
    /// [`KeysError::Key`].
    pub async fn keys_with(
        self,
        generation: Generation,
        key: KeyId,
        within: Duration,
    ) -> Result<ChannelKeys, KeysError> {
        let is_known = self.keys(generation).get(key).is_ok();
        let is_current = is_known || Box::pin(self.node.confirm_catalogue(within)).await;
        let catalogue = self.node.catalogue();
        let keys = self.keys_in(&catalogue, generation);
        let Some(unknown) = keys.get(key).err() else { return Ok(keys) };
        if !is_current || catalogue.channel_of(generation).is_none() {
            return Err(KeysError::NotReady { generation });
        }

        let mut state = self.state();
        if state.unknown.len() < UNKNOWN_MAX {
            state.unknown.insert((generation, key));
        }

        let wrapped = catalogue.keys_of(generation).iter().find(|known| known.id == key);
        Err(wrapped.and_then(|wrapped| state.masters.open(wrapped).err()).unwrap_or(unknown).into())
    }

    /// The keys that stored batches have named, and that this node still cannot open.
    #[must_use]
    pub fn unknown_keys(self) -> Vec<(Generation, KeyId)> {
        let catalogue = self.node.catalogue();
        let mut state = self.state();
        let mut unknown = std::mem::take(&mut state.unknown);
        unknown.retain(|&(generation, key)| {
            catalogue.channel_of(generation).is_some()
                && state.open(&catalogue, generation).is_none_or(|opened| opened.all.get(key).is_err())
        });
        state.unknown.clone_from(&unknown);
        unknown.into_iter().collect()
    }

    /// The master keys that the catalogue needs, and this node lacks.
    #[must_use]
    pub fn missing_master_keys(self) -> Vec<MasterKeyId> {
        let given = self.master_keys();
        self.node.catalogue().needed_master_keys().into_iter().filter(|id| !given.contains(*id)).collect()
    }

    /// Whether this node can open no new key. It then must not serve clients.
    pub(crate) fn lacks_current_master(self) -> bool {
        self.node.catalogue().master_key().is_some_and(|master| !self.state().masters.contains(master))
    }

    /// The plain password keys for `keys`, which may be sealed for `user`.
    ///
    /// # Errors
    /// This node has no key that opens them.
    pub fn open_user(self, catalogue: &Catalogue, user: &str, keys: &UserKeys) -> Result<UserKeys, KeyError> {
        let mut keys = keys.clone();
        for sealed in keys.sha256.iter_mut().chain(&mut keys.sha512).filter(|keys| is_sealed(keys)) {
            open_password(&self.keys_in(catalogue, PASSWORDS), user, sealed)?;
        }
        Ok(keys)
    }

    /// Gives the password keys in `change` the form in which this cluster stores them.
    ///
    /// # Errors
    /// [`KeysError::NotReady`] after `within`, or [`KeysError::Refused`] for invalid keys.
    pub async fn seal_access(self, change: &mut AccessChange, within: Duration) -> Result<(), KeysError> {
        let Some((user, passwords)) = passwords_in(change) else { return Ok(()) };
        let current = || {
            let id = self.node.catalogue().current_key(PASSWORDS)?;
            self.keys(PASSWORDS).get(id).ok().cloned()
        };
        let key = if self.is_encrypted() { Some(self.wait(PASSWORDS, within, current).await?) } else { None };

        for (keys, bytes) in
            passwords.into_iter().zip([32, 64]).filter_map(|(keys, bytes)| Some((keys?, bytes)))
        {
            let is_open = open_password(&self.keys(PASSWORDS), user, keys).is_ok();
            if !is_open || keys.stored_key.len() != bytes || keys.server_key.len() != bytes {
                let problem = "the keys of the password have wrong sizes".to_owned();
                return Err(Refusal::InvalidAccess { problem }.into());
            }
            if let Some(key) = &key {
                seal_password(key, user, keys);
            }
        }
        Ok(())
    }
}

/// The user of a change, and its new keys for SHA-256 and SHA-512.
#[expect(clippy::wildcard_enum_match_arm, reason = "apply refuses plain password keys in any other change")]
fn passwords_in(change: &mut AccessChange) -> Option<(&str, [Option<&mut PasswordKeys>; 2])> {
    match change {
        AccessChange::SetUser { name, keys } | AccessChange::Restore(ArchivedAccess::User { name, keys }) => {
            Some((name.as_str(), [keys.sha256.as_mut(), keys.sha512.as_mut()]))
        }
        AccessChange::ChangeKeys { name, changes } => {
            let both = [&mut changes.sha256, &mut changes.sha512];
            Some((
                name.as_str(),
                both.map(|change| if let KeysChange::Set(keys) = change { Some(keys) } else { None }),
            ))
        }
        _ => None,
    }
}
