//! Reads the key files of a data directory, and checks before a start that the node has the master keys for
//! them. A key file has the key of a channel, encrypted with a master key that the operator gives to the
//! node.
//!
//! An unreadable key file does not prove that a master key is wrong. The node writes such a file again from
//! the catalogue (the cluster's replicated metadata).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use tidelog_engine::encryption::{KeyError, MasterKeys, key_file};
use tidelog_engine::replica::Engine;
use tidelog_engine::storage::{Storage, create_dir_durably, is_gone, parent};
use tidelog_state::keys::PASSWORDS;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{Generation, GroupId, RaftIndex};
use tidelog_wire::keys::{KeyId, MasterKeyId, WrappedKey};

/// The key files of one generation.
#[derive(Clone, Debug, Default)]
pub(super) struct FoundKeyFiles {
    /// The content of the intact files.
    pub(super) keys: Vec<WrappedKey>,
    /// The names of all files, including damaged and half-written files.
    pub(super) names: Vec<(String, (KeyId, MasterKeyId))>,
}

pub(super) fn read(storage: &dyn Storage, data: &Path, generation: Generation) -> io::Result<FoundKeyFiles> {
    let dir = key_file::directory(data, generation);
    let entries = match storage.list(&dir) {
        Err(error) if is_gone(&error) => Vec::new(),
        listed => listed?,
    };
    let named = |name: String| key_file::parse_name(name.trim_end_matches(".tmp")).map(|ids| (name, ids));
    let names: Vec<_> = entries.into_iter().filter_map(|entry| named(entry.name)).collect();
    let keys = if names.is_empty() { Vec::new() } else { key_file::read_all(storage, &dir)?.keys };
    Ok(FoundKeyFiles { keys, names })
}

/// The generations that have key files.
pub(super) fn read_all(storage: &dyn Storage, data: &Path) -> BTreeMap<Generation, FoundKeyFiles> {
    let entries = storage.list(parent(&key_file::directory(data, PASSWORDS))).unwrap_or_default();
    let generations = entries.into_iter().filter_map(|entry| entry.name.parse().ok().map(Generation));
    let found =
        generations.filter_map(|generation| Some((generation, read(storage, data, generation).ok()?)));
    found.filter(|(_, found)| !found.names.is_empty()).collect()
}

/// Makes the files of `keys` durable.
pub(super) fn write(
    storage: &dyn Storage,
    data: &Path,
    generation: Generation,
    keys: &[WrappedKey],
) -> io::Result<()> {
    let dir = key_file::directory(data, generation);
    create_dir_durably(storage, data, &dir)?;
    keys.iter().try_for_each(|key| key_file::write(storage, &dir, key))
}

/// Removes these files durably, and their directory if it is empty then.
pub(super) fn remove(
    storage: &dyn Storage,
    data: &Path,
    generation: Generation,
    names: &[String],
) -> io::Result<()> {
    let dir = key_file::directory(data, generation);
    let unless_gone =
        |done: io::Result<()>| done.or_else(|error| if is_gone(&error) { Ok(()) } else { Err(error) });
    names.iter().try_for_each(|name| unless_gone(storage.remove(&dir.join(name))))?;
    unless_gone(storage.sync_dir(&dir))?;
    // If logs are left, the engine removes it with the last one.
    drop(storage.remove_dir(&dir));
    Ok(())
}

/// Copies the key files of a generation from the data directory `from` to one in the same layout below it, durably.
pub(crate) fn copy_keys(
    storage: &dyn Storage,
    from: &Path,
    to: &Path,
    generation: Generation,
) -> io::Result<()> {
    let keys = read(storage, from, generation)?.keys;
    if keys.is_empty() { Ok(()) } else { write(storage, to, generation, &keys) }
}

/// The catalogues in the readable checkpoints, by their last entries.
pub(super) fn catalogues(storage: &dyn Storage, data: &Path) -> BTreeMap<RaftIndex, Catalogue> {
    let readable = Engine::peek_checkpoints(storage, data).filter_map(|(_, checkpoint)| checkpoint.ok());
    let of_meta = readable.take_while(|checkpoint| checkpoint.group == GroupId::META);
    of_meta.filter_map(|one| Some((one.applied.index, Catalogue::decode(&one.state).ok()?))).collect()
}

/// The master keys that are missing for `keys`. A key counts as readable if one of its copies is wrapped with
/// a `given` master key.
pub(super) fn missing<'a>(
    keys: impl Iterator<Item = &'a WrappedKey> + Clone,
    given: &MasterKeys,
) -> impl Iterator<Item = MasterKeyId> {
    let opened: Vec<KeyId> =
        keys.clone().filter(|key| given.contains(key.master)).map(|key| key.id).collect();
    keys.filter(move |key| !opened.contains(&key.id)).map(|key| key.master)
}

/// The newest of the key files of [`PASSWORDS`], if it comes from an enabling or a rotation that `catalogue` lacks.
pub(super) fn newer_than(catalogue: &Catalogue, files: &[WrappedKey]) -> Option<WrappedKey> {
    let known = catalogue.keys_of(PASSWORDS).iter().map(|key| key.number).max();
    files.iter().filter(|key| Some(key.number) > known).max_by_key(|key| key.number).copied()
}

/// Checks that `given` opens each key of the data directory. Only reads. An empty or missing directory passes.
///
/// # Errors
/// [`KeyError::MasterKeyMissing`].
pub fn check(storage: &dyn Storage, dir: &Path, given: &MasterKeys) -> Result<(), KeyError> {
    let found = read_all(storage, dir).into_iter();
    let mut keys: BTreeMap<_, _> = found.map(|(generation, found)| (generation, found.keys)).collect();
    if let Some((_, catalogue)) = catalogues(storage, dir).pop_last() {
        keys.retain(|generation, _| {
            !catalogue.was_minted(*generation) || catalogue.channel_of(*generation).is_some()
        });
        // An older catalogue may have channels that were deleted before their master key was destroyed.
        let is_old = keys.get(&PASSWORDS).is_some_and(|files| newer_than(&catalogue, files).is_some());
        for (generation, known) in catalogue.all_keys() {
            if !is_old || keys.contains_key(&generation) {
                keys.entry(generation).or_default().extend(known);
            }
        }
    }

    let needed: BTreeSet<_> = keys.values().flat_map(|keys| missing(keys.iter(), given)).collect();
    if needed.is_empty() {
        return Ok(());
    }
    Err(KeyError::MasterKeyMissing { needed: needed.into_iter().collect(), given: given.ids() })
}
