//! The operations with which operators and restores change the keys: enable, rotate, retire and adopt. Any
//! node takes these calls, and each call may be repeated.
//!
//! A *master key* comes from the operator, and encrypts the keys of the channels. A rotation switches to
//! another master key, and a retirement ends the use of an old master key. With an adoption, a channel takes
//! over the keys of restored records.
//!
//! A node cannot start without the master keys that its files need. So every member must answer before an
//! enabling, a rotation or a retirement begins. Then no rotation leaves a member without the new master key.
//! And no retirement removes a master key that a stopped node still needs for its start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidelog_consensus::core::ProposeError;
use tidelog_engine::encryption::{KeyError, MasterKeys};
use tidelog_state::cluster::NodeState;
use tidelog_state::cluster::events::Cause;
use tidelog_state::command::{Command, MetaCommand, items};
use tidelog_state::keys::{ADOPTED_KEYS_MAX, KeyChange, KeyRefusal, PASSWORDS};
use tidelog_state::machine::Catalogue;
use tidelog_state::outcome::{Outcome, Refusal};
use tidelog_state::versions::refuse_new;
use tidelog_wire::encode_struct;
use tidelog_wire::ids::{Generation, GroupId, NodeId};
use tidelog_wire::keys::{MasterKeyId, WrappedKey};

use super::{Keyring, KeysError};
use crate::runtime::Confirmation;

/// How long a node waits for the reports of the others.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// What a node says about its master keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyReport {
    /// The master keys that the node has.
    pub given: BTreeSet<MasterKeyId>,
    /// The master keys that its catalogue, its key files and its checkpoints need.
    pub needed: BTreeSet<MasterKeyId>,
    /// The master keys that its catalogue needs. `None` if the node is cut off.
    pub in_use: Option<BTreeSet<MasterKeyId>>,
    /// The last [revision](Catalogue::key_revision) that is complete in its catalogue, its key files and its checkpoints.
    pub completed: u64,
}

encode_struct!(KeyReport { given, needed, in_use, completed });

/// Checks that each member has answered, and has `master`.
pub(super) fn check_given(
    reports: BTreeMap<NodeId, Option<KeyReport>>,
    master: MasterKeyId,
) -> Result<(), KeysError> {
    for (node, report) in reports {
        if !report.ok_or(KeysError::NoAnswer { node })?.given.contains(&master) {
            return Err(KeysError::NodeLacksKey { node, master });
        }
    }
    Ok(())
}

fn unfinished(catalogue: &Catalogue, nodes: Vec<NodeId>) -> KeysError {
    let channels = catalogue.keys_pending().into_iter().filter(|owner| *owner != PASSWORDS).count();
    KeysError::Unfinished { channels, nodes }
}

impl Keyring<'_> {
    /// The report of this node.
    #[must_use]
    pub fn report(self) -> KeyReport {
        let is_confirmed = self.node.confirmation() != Confirmation::Missing;
        let catalogue = self.node.catalogue();
        let in_use = catalogue.needed_master_keys();
        let state = self.state();
        let mut needed = &in_use | &state.of_checkpoints;

        // Only an unsafe recovery leaves files of a generation without a name, and no start needs these.
        let owners = state
            .files
            .keys()
            .filter(|owner| !catalogue.was_minted(**owner) || catalogue.name_of(**owner).is_some());
        needed.extend(owners.flat_map(|owner| state.in_files(*owner)).map(|key| key.master));

        let given = state.masters.ids().into_iter().collect();
        KeyReport { given, needed, in_use: is_confirmed.then_some(in_use), completed: state.completed }
    }

    /// The report of each member. `None` if it has not answered `within` this time.
    pub async fn reports(self, within: Duration) -> BTreeMap<NodeId, Option<KeyReport>> {
        let mut answers = Box::pin(self.node.key_reports(within.min(ANSWER_MAX), |_| false)).await;
        answers.insert(self.node.identity().node, self.report());
        let catalogue = self.node.catalogue();
        let members = catalogue.members().filter(|(_, member)| member.state != NodeState::Removed);
        members.map(|(node, _)| (node, answers.remove(&node))).collect()
    }

    /// Checks that this node has the master keys of the cluster that it is about to join. Without an answer, the
    /// join continues. A node that joins without the keys serves no client.
    pub(crate) async fn check_join(self) -> Result<(), KeyError> {
        let answers = self.node.key_reports(ANSWER_MAX, |report| report.in_use.is_some()).await;
        let given = self.master_keys().ids();
        let in_use = answers.into_values().find_map(|report| report.in_use).unwrap_or_default();
        let needed: Vec<_> = in_use.into_iter().filter(|master| !given.contains(master)).collect();
        if needed.is_empty() { Ok(()) } else { Err(KeyError::MasterKeyMissing { needed, given }) }
    }

    /// Replaces the master keys of this node.
    ///
    /// # Errors
    /// [`KeysError::NodeNeedsKey`]: the node keeps its keys.
    pub fn replace_master_keys(self, masters: MasterKeys) -> Result<(), KeysError> {
        let KeyReport { given, needed, .. } = self.report();
        if let Some(&master) = needed.intersection(&given).find(|master| !masters.contains(**master)) {
            return Err(KeysError::NodeNeedsKey { node: self.node.identity().node, master });
        }

        let mut state = self.state();
        state.masters = masters;
        state.opened.clear();
        Ok(())
    }

    /// Begins to encrypt, with `master` or else the first master key of this node. Returns the master key in use.
    /// [`Keyring::finished`] says when no plain record can be stored any more.
    ///
    /// # Errors
    /// [`KeysError`]. Except after [`ProposeError::MayHaveCommitted`], nothing was changed.
    pub async fn enable(
        self,
        master: Option<MasterKeyId>,
        cause: Cause,
        within: Duration,
    ) -> Result<MasterKeyId, KeysError> {
        match (self.confirmed(within).await?.master_key(), master) {
            (Some(current), Some(asked)) if asked != current => {
                Err(KeyRefusal::OtherMaster { asked, current }.into())
            }
            (Some(current), _) => Ok(current),
            (None, _) => {
                let master = master.or_else(|| self.master_keys().first()).ok_or(KeysError::NoMasterKey)?;
                self.use_master(master, 0, cause, within).await.map(|()| master)
            }
        }
    }

    /// Begins a rotation, unless one to this master key is under way. [`Keyring::finished`] says when it is complete.
    ///
    /// # Errors
    /// As [`Keyring::enable`].
    pub async fn rotate(self, to: MasterKeyId, cause: Cause, within: Duration) -> Result<(), KeysError> {
        let catalogue = self.confirmed(within).await?;
        let current = catalogue.master_key().ok_or(KeyRefusal::NotEnabled)?;
        // A member that is down or has just started does not show that a rotation is under way. A needless
        // rotation does no harm, but a skipped rotation does.
        let has_old = |report: &KeyReport| report.needed.iter().any(|master| *master != to);
        if current == to
            && (!catalogue.keys_pending().is_empty()
                || self.reports(within).await.values().flatten().any(has_old))
        {
            return Ok(());
        }
        self.use_master(to, catalogue.key_revision(), cause, within).await
    }

    async fn use_master(
        self,
        master: MasterKeyId,
        revision: u64,
        cause: Cause,
        within: Duration,
    ) -> Result<(), KeysError> {
        let command = MetaCommand::ChangeKeys(KeyChange::Use { master, revision }).caused_by(cause);
        if let Some(refusal) = refuse_new(&Command::Meta(command.clone()), || self.node.catalogue()) {
            return Err(refusal.into());
        }
        if self.node.catalogue().is_master_retired(master) {
            return Err(KeyRefusal::Retired { master }.into());
        }
        check_given(self.reports(within).await, master)?;
        self.commit(command, within).await
    }

    /// Checks once that the last enabling or rotation is complete in all logs, and on all members.
    ///
    /// # Errors
    /// [`KeysError::Unfinished`], or why this node cannot tell.
    pub async fn finished(self, within: Duration) -> Result<(), KeysError> {
        let catalogue = self.confirmed(within).await?;
        catalogue.master_key().ok_or(KeyRefusal::NotEnabled)?;
        let mut behind = self.reports(within).await;
        behind.retain(|_, report| {
            report.as_ref().is_none_or(|report| report.completed < catalogue.key_revision())
        });
        if behind.is_empty() {
            return Ok(());
        }
        Err(unfinished(&catalogue, behind.into_keys().collect()))
    }

    /// Checks that no live channel and no member needs a master key.
    ///
    /// # Errors
    /// What needs it or does not answer. [`KeysError::Unfinished`] while a member cannot tell yet, as after its start.
    pub async fn check_retire(self, master: MasterKeyId, within: Duration) -> Result<(), KeysError> {
        self.confirmed(within).await?.check_retire(master)?;
        let mut behind = Vec::new();
        for (node, report) in self.reports(within).await {
            let report = report.ok_or(KeysError::NoAnswer { node })?;
            if report.needed.contains(&master) {
                return Err(KeysError::NodeNeedsKey { node, master });
            }
            // A node that is behind may still write files with this key.
            if report.completed < self.node.catalogue().key_revision() {
                behind.push(node);
            }
        }
        if behind.is_empty() { Ok(()) } else { Err(unfinished(&self.node.catalogue(), behind)) }
    }

    /// Retires a master key that no live channel and no member needs. The caller checks the archive.
    ///
    /// # Errors
    /// As [`Keyring::check_retire`] and [`Keyring::enable`].
    pub async fn retire(self, master: MasterKeyId, cause: Cause, within: Duration) -> Result<(), KeysError> {
        self.check_retire(master, within).await?;
        self.commit(MetaCommand::ChangeKeys(KeyChange::Retire { master }).caused_by(cause), within).await
    }

    /// Lets a channel, or [`PASSWORDS`], read what `keys` have encrypted. On return, the catalogue of this node has them.
    ///
    /// # Errors
    /// [`KeysError::Key`] if no wrapping of some key opens: nothing was changed. After other errors, try again.
    pub async fn adopt(
        self,
        generation: Generation,
        keys: &[WrappedKey],
        within: Duration,
    ) -> Result<(), KeysError> {
        if keys.is_empty() {
            return Ok(());
        }

        let catalogue = self.confirmed(within).await?;
        let masters = self.master_keys();
        if !self.is_encrypted() {
            return Err(KeyRefusal::NotEnabled.into());
        }
        if generation != PASSWORDS && catalogue.channel_of(generation).is_none() {
            return Err(Refusal::UnknownGeneration { generation }.into());
        }

        let opened = masters.open_all(keys)?;
        let with_key = || Some(self.node.catalogue()).filter(|known| known.current_key(generation).is_some());
        let catalogue = self.wait(generation, within, with_key).await?;
        let master = catalogue.master_key().ok_or(KeyRefusal::NotEnabled)?;
        let lacks =
            |catalogue: &Catalogue, id| catalogue.keys_of(generation).iter().all(|known| known.id != id);
        let mut new = Vec::new();
        for key in opened.iter().filter(|key| lacks(&catalogue, key.id())) {
            new.push((generation, masters.wrap(key, master)?));
        }

        if new.is_empty() {
            return Ok(());
        }
        if new.len() + catalogue.keys_of(generation).len() > items(ADOPTED_KEYS_MAX) {
            return Err(KeyRefusal::Full { max: ADOPTED_KEYS_MAX }.into());
        }

        self.commit(MetaCommand::ChangeKeys(KeyChange::Wrap(new)), within).await?;
        // A rotation in between makes apply skip them.
        let catalogue = self.confirmed(within).await?;
        if keys.iter().any(|key| lacks(&catalogue, key.id)) {
            Err(KeysError::NotReady { generation })
        } else {
            Ok(())
        }
    }

    pub(super) async fn confirmed(self, within: Duration) -> Result<Arc<Catalogue>, KeysError> {
        let is_current = Box::pin(self.node.confirm_catalogue(within)).await;
        if is_current {
            Ok(self.node.catalogue())
        } else {
            Err(ProposeError::NotReady { group: GroupId::META }.into())
        }
    }

    pub(super) async fn commit(self, command: MetaCommand, within: Duration) -> Result<(), KeysError> {
        let outcome = Box::pin(self.node.change_catalogue(command, within)).await?;
        if let Outcome::Refused(refusal) = outcome { Err(refusal.into()) } else { Ok(()) }
    }
}
