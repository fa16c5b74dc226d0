//! After a new channel, an enabling or a rotation, the key files, the catalogue (the cluster's replicated
//! metadata) and the logs must all get the current keys. This task does that work. It sleeps in a cluster
//! that does not encrypt. A key is stored only *wrapped*, that is, encrypted with one of the operator's
//! master keys.
//!
//! | step | on | work |
//! |---|---|---|
//! | write | all nodes | syncs a file for each key of the catalogue |
//! | restore | all nodes | gives the catalogue the keys that only the files or the configuration know |
//! | renew | the leader of the meta group | adds fresh keys, wraps the existing keys again, and encrypts the keys that verify passwords |
//! | mark | leaders of logs | proposes that each log use the current key, and reports the log's key to the catalogue |
//! | remove | all nodes | removes the key files of deleted channels, and files that an old master key has wrapped |
//! | complete | all nodes | replaces the catalogue's checkpoints if they need an old master key or have plain password keys |
//!
//! Each step finds its work by comparing the actual state with the wanted state, and each proposal has a
//! limited size. So the task has no state that must survive a crash.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tidelog_consensus::core::Role;
use tidelog_engine::encryption::KeyError;
use tidelog_engine::seeded;
use tidelog_engine::storage::Storage;
use tidelog_state::channels::Channel;
use tidelog_state::command::{Command, MetaCommand, items};
use tidelog_state::keys::{ADOPTED_KEYS_MAX, KeyChange, PASSWORDS, seal_password};
use tidelog_state::logs::LogCommand;
use tidelog_state::machine::Catalogue;
use tidelog_state::versions::refuse_new;
use tidelog_wire::ids::{Generation, GroupId};
use tidelog_wire::keys::{MasterKeyId, WrappedKey};

use super::changes::check_given;
use super::keyring::GenerationFiles;
use super::{KeysError, files};
use crate::runtime::{Admission, NodeHandle, Pace, note_attempt};

/// Most keys, users or logs in one step.
const ITEMS_MAX: usize = 512;
/// Most generations in one piece of work on files. An idle node reads so many again after each [`IDLE`].
const GENERATIONS_MAX: usize = 64;
/// Time limit of a proposal or a confirmation.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// First and longest pause while work remains.
const PAUSE: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(500));
/// Pause without work.
const IDLE: Duration = Duration::from_secs(5);
/// The name of the task.
const TASK: &str = "keys";

/// Starts the task. It ends with the node.
pub(crate) fn start(node: &NodeHandle) {
    let upkeep = Upkeep { node: node.clone(), verified: (Duration::ZERO, 0), has_restored: false };
    node.spawn(TASK, Pace::OnDemand, Box::pin(upkeep.run()));
}

struct Upkeep {
    node: NodeHandle,
    /// When files were last read again, and where that continues.
    verified: (Duration, usize),
    /// Whether this process has repeated an enabling or a rotation.
    has_restored: bool,
}

/// Work on the files of one generation.
#[derive(Clone)]
enum FileWork {
    Read,
    Write(Vec<WrappedKey>),
    Remove(Vec<String>),
}

impl FileWork {
    fn run(
        &self,
        storage: &dyn Storage,
        data: &Path,
        generation: Generation,
    ) -> io::Result<files::FoundKeyFiles> {
        match self {
            Self::Read => {}
            Self::Write(keys) => files::write(storage, data, generation, keys)?,
            Self::Remove(names) => files::remove(storage, data, generation, names)?,
        }
        files::read(storage, data, generation)
    }
}

impl Upkeep {
    async fn run(mut self) {
        let mut watched = self.node.watch_catalogue();
        let executor = self.node.executor();
        let is_demanded = self.node.keyring().store.is_demanded();
        // The sender exists as long as the node.
        drop(watched.wait_for(|catalogue| is_demanded || catalogue.master_key().is_some()).await);

        let mut pause = PAUSE.0;
        let mut told = Vec::new();
        loop {
            let seen = self.node.catalogue();
            let is_done = Box::pin(self.run_pass(&seen)).await;
            let needed = self.node.keyring().missing_master_keys();
            if std::mem::replace(&mut told, needed.clone()) != needed && !needed.is_empty() {
                tracing::error!(
                    "{}",
                    KeyError::MasterKeyMissing { needed, given: self.node.keyring().master_keys().ids() }
                );
            }

            let differs = |now: &Arc<Catalogue>| !now.shares_keys(&seen) || !now.shares_channels(&seen);
            let changed = async { drop(watched.wait_for(differs).await) };
            let has_changed = executor.timeout(if is_done { IDLE } else { pause }, changed).await.is_ok();
            pause = if has_changed || is_done { PAUSE.0 } else { pause.saturating_mul(2).min(PAUSE.1) };
        }
    }

    /// Returns whether nothing was left to do. The result of each step means the same.
    async fn run_pass(&mut self, catalogue: &Catalogue) -> bool {
        self.verify_files().await;
        let has_files = self.write_files(catalogue).await;
        // Before that, the catalogue may be older than the files.
        if !self.node.is_registered(catalogue) || !self.restore_master(catalogue).await {
            return false;
        }

        let has_keys = self.restore_keys(catalogue).await;
        if self.leads(GroupId::META) {
            self.renew(catalogue).await;
        }

        let has_marks = self.mark_logs(catalogue).await;
        let is_tidy = self.remove_files(catalogue).await;
        let is_complete = has_files && has_keys && is_tidy && self.complete(catalogue).await;
        is_complete && has_marks && !catalogue.key_owners().any(|owner| catalogue.has_key_work(owner))
    }

    fn leads(&self, group: GroupId) -> bool {
        self.node.status(group).is_some_and(|status| status.role == Role::Leader && status.serves)
    }

    async fn propose(&self, change: KeyChange) {
        if let Err(error) = self.node.keyring().commit(MetaCommand::ChangeKeys(change), Duration::ZERO).await
        {
            tracing::debug!(%error, "a change of the keys is left for the next pass");
        }
    }

    /// Does `work`, and notes what the disk has afterwards. Returns whether all has succeeded.
    async fn on_files(&self, what: &'static str, work: Vec<(Generation, FileWork)>) -> bool {
        let mut failure = None;
        for piece in work.chunks(GENERATIONS_MAX) {
            let own = piece.to_vec();
            let done = self.node.with_files(move |engine, _| -> Vec<_> {
                own.iter()
                    .map(|(owner, work)| work.run(engine.storage().as_ref(), engine.dir(), *owner))
                    .collect()
            });
            let Ok(done) = done.await else { return false };
            let mut state = self.node.keyring().state();

            for ((generation, work), found) in piece.iter().zip(done) {
                match found {
                    Ok(found) if found.names.is_empty() && matches!(work, FileWork::Remove(_)) => {
                        state.files.remove(generation);
                    }
                    Ok(found) => {
                        let files = state.files.entry(*generation).or_default();
                        files.found = found;
                        if let FileWork::Write(keys) = work {
                            files.synced.clone_from(keys);
                        }
                    }
                    Err(error) => failure = Some(format!("channel generation {generation}: {error}")),
                }
            }
        }

        note_attempt(TASK, what, failure.as_ref());
        failure.is_none()
    }

    /// Reads some files again, so that the next step finds those that are damaged or gone.
    async fn verify_files(&mut self) {
        let now = self.node.clock().now();
        let (last, next) = self.verified;
        if now.saturating_sub(last) < IDLE {
            return;
        }

        let work: Vec<_> = {
            let state = self.node.keyring().state();
            state
                .files
                .keys()
                .skip(next)
                .take(GENERATIONS_MAX)
                .map(|owner| (*owner, FileWork::Read))
                .collect()
        };
        self.verified = (now, if work.len() < GENERATIONS_MAX { 0 } else { next + GENERATIONS_MAX });
        self.on_files("reading key files", work).await;
    }

    async fn write_files(&self, catalogue: &Catalogue) -> bool {
        let work: Vec<_> = {
            let state = self.node.keyring().state();
            let due = catalogue
                .all_keys()
                .filter(|(owner, keys)| !state.files.get(owner).is_some_and(|files| has_all(files, keys)));
            due.map(|(owner, keys)| (owner, FileWork::Write(keys.to_vec()))).collect()
        };
        if seeded!(KeyUsedBeforeSync) && !work.is_empty() {
            self.node.executor().sleep(PAUSE.1).await;
        }
        self.on_files("writing key files", work).await
    }

    /// The files that `catalogue` makes needless. Those of a generation that it does not know may be the only copy.
    fn needless(&self, catalogue: &Catalogue) -> Vec<(Generation, FileWork)> {
        let is_deleted =
            |owner: Generation| catalogue.channel_of(owner).is_none() && catalogue.name_of(owner).is_some();
        let mut state = self.node.keyring().state();
        state.opened.retain(|owner, _| !is_deleted(*owner));

        let mut work = Vec::new();
        for (owner, files) in &state.files {
            let known = catalogue.keys_of(*owner);
            let is_replaced = |id, master| {
                let replaces = |key: &WrappedKey| {
                    key.id == id && key.master != master && state.masters.open(key).is_ok()
                };
                known.iter().any(replaces) && has_all(files, known)
            };

            let is_gone = is_deleted(*owner);
            if is_gone || files.found.names.len() > known.len() {
                let names =
                    files.found.names.iter().filter(|(_, (id, master))| is_gone || is_replaced(*id, *master));
                let names: Vec<_> = names.map(|(name, _)| name.clone()).collect();
                work.extend((is_gone || !names.is_empty()).then_some((*owner, FileWork::Remove(names))));
            }
        }
        work
    }

    async fn remove_files(&self, catalogue: &Catalogue) -> bool {
        if self.needless(catalogue).is_empty() {
            return true;
        }

        let Ok(confirmed) = self.node.keyring().confirmed(ANSWER_MAX).await else { return false };
        self.on_files("removing key files", self.needless(&confirmed)).await
            && self.needless(catalogue).is_empty()
    }

    /// Enables encryption if the configuration asks for it. Repeats an enabling or a rotation that a recovery has lost.
    async fn restore_master(&mut self, catalogue: &Catalogue) -> bool {
        let keyring = self.node.keyring();
        let revision = catalogue.key_revision();
        let masters = keyring.master_keys();
        let lost = files::newer_than(catalogue, keyring.state().in_files(PASSWORDS)).map(|key| key.master);
        let lost = lost.filter(|master| masters.contains(*master) && !catalogue.is_master_retired(*master));
        let master = if revision == 0 {
            lost.or_else(|| masters.first())
        } else {
            lost.filter(|_| !self.has_restored)
        };
        let Some(master) = master else { return revision > 0 };

        if revision == 0 && !self.may_enable(catalogue, master).await {
            return false;
        }

        let command =
            MetaCommand::ChangeKeys(KeyChange::Use { master, revision }).caused_by(self.node.cause(None));
        let result = keyring.commit(command, Duration::ZERO).await;
        self.has_restored = !matches!(result, Err(KeysError::Propose(_)));
        false
    }

    /// A new cluster enables encryption at once, and so does a cluster that has encrypted before. A cluster
    /// that runs without encryption stays plain until all members have `master`. Otherwise the members
    /// without it would stop serving in the middle of a rolling restart.
    async fn may_enable(&self, catalogue: &Catalogue, master: MasterKeyId) -> bool {
        let keyring = self.node.keyring();
        let has_files = !keyring.state().files.is_empty();
        if has_files || catalogue.channels_of_clients().next().is_none() {
            return true;
        }

        let reports = keyring.reports(ANSWER_MAX).await;
        if keyring.store.is_demanded() {
            let has_records = |log| self.node.reader(log).is_some_and(|reader| reader.start() < reader.end());
            let runs_plain = reports.values().flatten().any(|report| report.given.is_empty())
                || catalogue.channels().flat_map(Channel::logs).any(|(log, _)| has_records(log));
            if !runs_plain {
                return true;
            }

            // Only a catalogue that is newer than those records proves that they are plain.
            if !keyring.confirmed(ANSWER_MAX).await.is_ok_and(|confirmed| confirmed.key_revision() == 0) {
                return false;
            }
            tracing::warn!("new records stay plain until all members have master key {master}");
            keyring.store.follow_catalogue();
        }

        let command = Command::Meta(MetaCommand::ChangeKeys(KeyChange::Use { master, revision: 0 }));
        let checked = match refuse_new(&command, || self.node.catalogue()) {
            Some(refusal) => Err(refusal.into()),
            None => check_given(reports, master),
        };
        note_attempt(TASK, "enabling encryption", checked.as_ref().err());
        checked.is_ok()
    }

    /// Gives the catalogue the keys of its channels that only the files have.
    async fn restore_keys(&self, catalogue: &Catalogue) -> bool {
        let Some(master) = catalogue.master_key() else { return true };
        let mut lost = Vec::new();
        {
            let state = self.node.keyring().state();
            for (owner, known) in catalogue.all_keys().filter(|(owner, known)| {
                known.len() < state.in_files(*owner).len().min(items(ADOPTED_KEYS_MAX))
            }) {
                let unknown =
                    state.in_files(owner).iter().filter(|key| known.iter().all(|known| known.id != key.id));
                let wrapped =
                    unknown.filter_map(|key| Some((owner, state.masters.rewrap(key, master).ok()?)));
                lost.extend(wrapped.take(ITEMS_MAX - lost.len()));
            }
        }
        if lost.is_empty() {
            return true;
        }

        self.propose(KeyChange::Wrap(lost)).await;
        false
    }

    async fn renew(&self, catalogue: &Catalogue) {
        let changes = self.renewals(catalogue);
        note_attempt(TASK, "making keys", changes.as_ref().err());
        for change in changes.unwrap_or_default() {
            self.propose(change).await;
        }
    }

    /// A key that this node cannot open stays as it is, and holds up no other one.
    fn renewals(&self, catalogue: &Catalogue) -> Result<Vec<KeyChange>, KeyError> {
        let keyring = self.node.keyring();
        let revision = catalogue.key_revision();
        let (Some(master), masters) = (catalogue.master_key(), keyring.master_keys()) else {
            return Ok(Vec::new());
        };
        let mut fresh = Vec::new();
        let mut wrapped = Vec::new();
        let mut users = Vec::new();

        for owner in catalogue.key_owners().filter(|owner| catalogue.lacks_fresh_key(*owner)).take(ITEMS_MAX)
        {
            let last = catalogue
                .keys_of(owner)
                .iter()
                .chain(keyring.state().in_files(owner))
                .map(|key| key.number)
                .max();
            let number = last.map_or(0, |last| last.saturating_add(1));
            fresh.push((owner, masters.new_key(master, number, keyring.entropy().as_ref())?));
        }

        let all = catalogue.all_keys().flat_map(|(owner, keys)| keys.iter().map(move |key| (owner, key)));
        let old = all.filter(|(_, key)| key.master != master);
        let opened = old.filter_map(|(owner, key)| {
            Some((owner, keyring.keys_in(catalogue, owner).get(key.id).ok()?.clone()))
        });
        for (owner, key) in opened.take(ITEMS_MAX) {
            wrapped.push((owner, masters.wrap(&key, master)?));
        }

        let of_passwords = keyring.keys_in(catalogue, PASSWORDS);
        if let Some(key) = catalogue.current_key(PASSWORDS).and_then(|id| of_passwords.get(id).ok()) {
            for (name, keys) in catalogue.plain_users().take(ITEMS_MAX) {
                let mut keys = keys.clone();
                keys.sha256
                    .iter_mut()
                    .chain(&mut keys.sha512)
                    .for_each(|keys| seal_password(key, name, keys));
                users.push((name.to_owned(), keys));
            }
        }

        let changes = [
            (!fresh.is_empty()).then_some(KeyChange::Add { revision, keys: fresh }),
            (!wrapped.is_empty()).then_some(KeyChange::Wrap(wrapped)),
            (!users.is_empty()).then_some(KeyChange::Seal(users)),
        ];
        Ok(changes.into_iter().flatten().collect())
    }

    async fn mark_logs(&self, catalogue: &Catalogue) -> bool {
        let keyring = self.node.keyring();
        let readers = self.node.readers();
        let led: Vec<GroupId> = self.node.groups().into_iter().filter(|group| self.leads(*group)).collect();
        let mut behind = Vec::new();
        let mut reports = Vec::new();
        let mut is_doubtful = false;

        for channel in catalogue.channels().filter(|channel| channel.is_live()) {
            let Some(key) = catalogue.current_key(channel.generation) else { continue };
            for (log, group) in channel.logs().filter(|(_, group)| led.contains(group)) {
                let mark = readers.log_key(log);
                if let Some(mark) = mark.filter(|mark| mark.key == key) {
                    let is_known = catalogue.reported_key(log).is_some_and(|known| known.key == key);
                    reports.extend((!is_known && reports.len() < ITEMS_MAX).then_some((log, mark)));
                } else if behind.len() < ITEMS_MAX
                    && keyring.is_durable(log.generation, key)
                    && readers.mode(log).is_some()
                {
                    is_doubtful |= mark.is_some();
                    behind.push((group, log, key, mark.map(|mark| mark.key)));
                }
            }
        }

        let is_done = behind.is_empty() && reports.is_empty();
        if is_doubtful {
            // The key of the log may be the newer one.
            let Ok(confirmed) = keyring.confirmed(ANSWER_MAX).await else { return false };
            behind.retain(|(_, log, key, _)| confirmed.current_key(log.generation) == Some(*key));
        }

        let mut proposed = Vec::new();
        for (group, log, key, replaces) in behind {
            let command = Command::Log { log, command: LogCommand::UseKey { key, replaces } };
            proposed.push((
                log,
                key,
                self.node.submit_all(&mut Admission::default(), None, group, vec![command]),
            ));
        }

        let deadline = self.node.clock().now().saturating_add(ANSWER_MAX);
        for (log, key, proposal) in proposed {
            proposal.outcomes(deadline.saturating_sub(self.node.clock().now())).await;
            reports.extend(readers.log_key(log).filter(|mark| mark.key == key).map(|mark| (log, mark)));
        }

        if !reports.is_empty() {
            self.propose(KeyChange::Report(reports)).await;
        }
        is_done
    }

    /// Marks the last enabling or rotation as complete on this node, once each kept checkpoint of the
    /// catalogue has all its keys.
    async fn complete(&self, catalogue: &Catalogue) -> bool {
        let keyring = self.node.keyring();
        let revision = catalogue.key_revision();
        if keyring.state().completed >= revision {
            return true;
        }
        if !catalogue.keys_pending().is_empty() {
            return false;
        }

        let kept =
            self.node.with_files(|engine, _| files::catalogues(engine.storage().as_ref(), engine.dir()));
        let Ok(kept) = kept.await else { return false };
        keyring.state().of_checkpoints = kept.values().flat_map(Catalogue::needed_master_keys).collect();
        if !kept.is_empty()
            && kept.values().all(|kept| kept.key_revision() >= revision && kept.keys_pending().is_empty())
        {
            keyring.state().completed = revision;
            return true;
        }

        if kept.contains_key(&self.node.applied(GroupId::META)) {
            // Only a checkpoint of a later entry displaces the older one.
            self.propose(KeyChange::Report(Vec::new())).await;
        }
        self.node.request_checkpoint(GroupId::META);
        false
    }
}

/// Whether each of `keys` has an intact and durable file.
fn has_all(files: &GenerationFiles, keys: &[WrappedKey]) -> bool {
    files.synced == keys && keys.iter().all(|key| files.found.keys.contains(key))
}
