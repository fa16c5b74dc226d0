//! A wrong cluster setting would break the archive, the OIDC logins or the schema registry on all nodes at
//! once. So a change is committed only after all running nodes have tried it.
//!
//! 1. This node parses the values first. So a secret that somebody pastes into a URL is refused before it is
//!    stored or sent to another node.
//! 2. This node records in the meta group that a *trial* of the new values has begun. During the trial, no node
//!    removes local records because the archive has them: the change may replace that archive.
//! 3. This node asks each connected member, until all members have passed the trial or one member has failed.
//! 4. This node commits the values, or cancels the trial. If this node dies first, the leader of the meta
//!    group cancels the trial.
//!
//! A member that is down does not prevent a change, because an operator may need the change during an outage.
//! If that member cannot use the values later, the health check reports it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tidelog_archive::Objects;
use tidelog_archive::remote::shared_probe;
use tidelog_messages::protocol::{ClusterConfig, ErrorReply, PassedTrial, Retry, typed};
use tidelog_state::cluster::settings::{SettingsChange, Values, fit_into_entry, section_of};
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, NodeId};

use super::error::Refusal;
use super::trial::is_new_directory;
use super::{PAUSE, Section, Settings, members};
use crate::error::BrokerError;

/// Longest trial. The check of a large archive takes most of it.
const TRIAL_MAX: Duration = Duration::from_secs(300);
/// Longest time without any answer of a connected member, for example because it is starting.
const SILENCE_MAX: Duration = Duration::from_secs(5);

impl Settings<'_> {
    pub(super) async fn change(
        self,
        set: Vec<(String, String)>,
        unset: &[String],
    ) -> Result<ClusterConfig, BrokerError> {
        let local = self.shared.local()?;
        for key in set.iter().map(|(key, _)| key).chain(unset) {
            local.check_key(key).map_err(|reason| self.shared.unusable(reason))?;
        }

        let catalogue = self.current_catalogue().await?;
        let mut values = catalogue.cluster_settings().set().clone();
        values.retain(|key, _| !unset.contains(key));
        values.extend(set);
        check_unset(&catalogue, &values)?;
        self.replace(&catalogue, values).await
    }

    pub(super) async fn revert(self) -> Result<ClusterConfig, BrokerError> {
        let catalogue = self.current_catalogue().await?;
        let values = catalogue.cluster_settings().previous().ok_or(Refusal::NothingToRevert)?;
        self.replace(&catalogue, values.clone()).await
    }

    async fn current_catalogue(self) -> Result<Arc<Catalogue>, BrokerError> {
        let effects = self.context.effects();
        let handle = self.context.open()?;
        let deadline = effects.after(self.context.retry_time());
        while !self.context.catch_up_catalogue().await {
            if effects.has_passed(deadline) {
                return Err(
                    Refusal::Incomplete { reason: "no majority of the nodes answers".to_owned() }.into()
                );
            }
            effects.sleep(PAUSE).await;
        }
        Ok(handle.catalogue())
    }

    /// Replaces the values of administrators in `catalogue`.
    async fn replace(self, catalogue: &Catalogue, values: Values) -> Result<ClusterConfig, BrokerError> {
        if values != *catalogue.cluster_settings().set() {
            self.check_here(catalogue, &values)?;
            let token = self.begin_trial(catalogue).await?;
            let committed = self.try_and_commit(catalogue, token, values).await;
            if committed.is_err() {
                self.shared.propose(SettingsChange::CancelTrial { token }).await;
            }
            committed?;
        }
        // The change is committed, so no error may say that nothing was done.
        let unknown = || ClusterConfig { unanswered: members(catalogue), ..ClusterConfig::default() };
        Ok(self.show().await.unwrap_or_else(|_| unknown()))
    }

    fn check_here(self, catalogue: &Catalogue, values: &Values) -> Result<(), BrokerError> {
        if !fit_into_entry(values) {
            return Err(Refusal::TooLarge.into());
        }

        let local = self.shared.local()?;
        let settings = catalogue.cluster_settings();
        let over = settings.over_file(&local.file(), values);
        for section in Section::changed(settings.set(), values) {
            local.resolve(section, &over).map_err(|reason| self.shared.unusable(reason))?;
        }
        Ok(())
    }

    async fn begin_trial(self, catalogue: &Catalogue) -> Result<u64, BrokerError> {
        let token = self.shared.random()?;
        let begin = SettingsChange::BeginTrial { token, revision: catalogue.cluster_settings().revision() };
        self.context.change_catalogue(MetaCommand::ChangeSettings(begin)).await.map_err(as_incomplete)?;
        Ok(token)
    }

    async fn try_and_commit(
        self,
        catalogue: &Catalogue,
        token: u64,
        values: Values,
    ) -> Result<(), BrokerError> {
        let store = self.store_shared_probe(catalogue, token, &values).await?;
        let passed = self.try_on_all_nodes(catalogue, token, &values).await;
        if let Some(store) = store {
            // A probe that stays does no harm.
            drop(self.context.effects().timeout(SILENCE_MAX, store.delete(&shared_probe(token))).await);
        }

        let passed = passed?;
        if passed.iter().any(|trial| trial.leaves_archive) {
            check_all_groups(&self.context.open()?.catalogue(), &passed)?;
        }

        let set = MetaCommand::ChangeSettings(SettingsChange::Set { token, values });
        match self.context.change_catalogue(set).await {
            Ok(_) => Ok(()),
            Err(error) if error.reply().retry == Retry::MayHaveCommitted => Err(error),
            Err(error) => Err(as_incomplete(error)),
        }
    }

    /// If the archive moves to a directory, stores an object that each node must find there. Returns its store.
    async fn store_shared_probe(
        self,
        catalogue: &Catalogue,
        token: u64,
        values: &Values,
    ) -> Result<Option<Arc<dyn Objects>>, BrokerError> {
        let settings = catalogue.cluster_settings();
        if !is_new_directory(settings.set(), values) {
            return Ok(None);
        }

        let local = self.shared.local()?;
        let opened = local.open_store(&settings.over_file(&local.file(), values));
        let Some(store) = opened.map_err(|reason| self.shared.unusable(reason))? else { return Ok(None) };
        let name = shared_probe(token);
        let storing = async { store.put(&name, Bytes::new()).await.map_err(|error| error.to_string()) };
        self.shared.within_time(Section::Archive, storing).await?;
        Ok(Some(store))
    }

    /// Each round asks all members, also those that have passed. That tells them that the trial goes on.
    async fn try_on_all_nodes(
        self,
        catalogue: &Catalogue,
        token: u64,
        values: &Values,
    ) -> Result<Vec<PassedTrial>, BrokerError> {
        let effects = self.context.effects();
        let deadline = effects.after(TRIAL_MAX);
        let mut silence_ends = effects.after(SILENCE_MAX);
        loop {
            let mut nodes = members(catalogue);
            let connected = self.context.connected();
            nodes.retain(|node| connected.contains(node));

            let answers = join_all(nodes.iter().map(|node| self.ask_to_try(*node, token, values))).await;
            let mut passed = Vec::new();
            let mut awaited = None;
            let mut silent = None;
            for (node, answer) in nodes.into_iter().zip(answers) {
                match answer {
                    Ok(Some(trial)) => passed.push(trial),
                    Ok(None) => {
                        awaited = Some(format!("node {node} has not finished in {} s", TRIAL_MAX.as_secs()));
                    }
                    Err(reply) if reply.retry == Retry::Never => return Err(BrokerError::Forwarded(reply)),
                    Err(reply) => silent = Some(format!("node {node} does not answer ({})", reply.message)),
                }
            }

            if silent.is_none() {
                silence_ends = effects.after(SILENCE_MAX);
            }

            let Some(reason) = silent.or(awaited) else { return Ok(passed) };
            if effects.has_passed(deadline.min(silence_ends)) {
                return Err(Refusal::Incomplete { reason }.into());
            }
            effects.sleep(PAUSE).await;
        }
    }

    async fn ask_to_try(
        self,
        node: NodeId,
        token: u64,
        values: &Values,
    ) -> Result<Option<PassedTrial>, ErrorReply> {
        let request = typed::try_settings(token, values.clone().into_iter().collect());
        self.shared.forwarding.own().ask_at_once(node, request).await
    }
}

impl Section {
    /// The sections in which two sets of values differ.
    pub(super) fn changed(before: &Values, after: &Values) -> Vec<Self> {
        let keys = before.keys().chain(after.keys()).filter(|key| before.get(*key) != after.get(*key));
        let names: BTreeSet<&str> = keys.map(|key| section_of(key)).collect();
        Self::ALL.into_iter().filter(|section| names.contains(section.name())).collect()
    }
}

/// No file shows the values of a removed node. So they return only by their name, or by a revert.
fn check_unset(catalogue: &Catalogue, values: &Values) -> Result<(), Refusal> {
    for (key, present) in catalogue.cluster_settings().set() {
        let hidden = catalogue.setting_of_removed_nodes(key).filter(|hidden| *hidden != present);
        if let Some(value) = hidden.filter(|_| !values.contains_key(key)) {
            return Err(Refusal::OfRemovedNode { key: key.clone(), value: value.clone() });
        }
    }
    Ok(())
}

/// Without a leader, nobody knows whether only the present archive has records of a raft group.
fn check_all_groups(catalogue: &Catalogue, passed: &[PassedTrial]) -> Result<(), Refusal> {
    let is_checked = |group: &GroupId| passed.iter().any(|trial| trial.checked.contains(group));
    let groups = catalogue.channels().flat_map(|channel| channel.logs()).map(|(_, group)| group);
    let mut needed = groups.filter(|group| !catalogue.is_group_abandoned(*group));
    let Some(group) = needed.find(|group| !is_checked(group)) else { return Ok(()) };
    let reason = format!(
        "no leader of raft group {group} has checked which of its records only the present archive has"
    );
    Err(Refusal::Incomplete { reason })
}

/// Keeps a refusal. A client would repeat any other error for minutes.
fn as_incomplete(error: BrokerError) -> BrokerError {
    if error.reply().retry == Retry::Never {
        error
    } else {
        Refusal::Incomplete { reason: error.to_string() }.into()
    }
}
