//! The *cluster settings* have one section each for the archive, the OIDC provider and the schema registry.
//! They change while a node runs. So each node follows the settings in the replicated metadata:
//!
//! - It applies each section whose values have changed. If it cannot, it switches the section off, and
//!   retries. It never keeps the old values, because an operator may have withdrawn the old issuer of tokens or
//!   the old object store.
//! - It checks that it can still read the secrets of these services, so that the health check can report a
//!   missing secret. A service reads its secret for each use, so the service stays on while the secret is
//!   missing.
//! - It shares the settings in its configuration file with the cluster, so that an added node gets the same
//!   services.
//! - As the leader of the meta group, it cancels an abandoned *trial*: the check of new values on all nodes
//!   before they are committed. The node that has begun the trial may have died.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidelog_messages::protocol::{UsedSetting, ValueSource};
use tidelog_node::runtime::NodeHandle;
use tidelog_state::cluster::settings::{SettingsChange, Values, fit_into_entry};
use tidelog_state::command::MetaCommand;
use tidelog_wire::ids::GroupId;

use super::{AppliedSettings, LocalSettings, Section, SettingsState};

/// Pause before a node tries an unusable section again, and between two checks of its secrets.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Pause between two looks at the shared files and the trial.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A trial ends if its coordinator has not asked for so long.
const ABANDONED_AFTER: Duration = Duration::from_secs(15);

impl SettingsState {
    /// Applies the settings that the catalogue has now, and then follows it until the node stops. The node has started with
    /// the values of its file. Does nothing before the broker is attached, and at a second call.
    pub(crate) fn follow(self: &Arc<Self>, local: &Arc<dyn LocalSettings>) {
        let Some(handle) = self.own.handle().filter(|_| self.local.get().is_none()).cloned() else { return };
        let of_file = |section| (section, local.resolve(section, &Values::new()));
        self.applied.lock().sections.extend(Section::ALL.map(of_file));
        self.apply(&handle, local.as_ref());

        let shared = Arc::clone(self);
        let local = Arc::clone(self.local.get_or_init(|| Arc::clone(local)));
        self.own.effects().executor.spawn(Box::pin(async move {
            tokio::select! {
                biased;
                () = shared.own.stopped() => {}
                () = shared.keep_applying(&handle, local.as_ref()) => {}
                () = shared.keep_checking_secrets(&handle, local.as_ref()) => {}
                () = shared.keep_proposing(&handle, local.file()) => {}
            }
        }));
    }

    async fn keep_applying(&self, handle: &NodeHandle, local: &dyn LocalSettings) {
        let mut catalogue = handle.watch_catalogue();
        loop {
            let revision = self.applied.lock().revision;
            let changed = async {
                catalogue
                    .wait_for(|catalogue| catalogue.cluster_settings().revision() != revision)
                    .await
                    .is_ok()
            };
            match self.own.effects().timeout(RETRY_AFTER, changed).await {
                Ok(false) => return,
                Err(_) if self.applied.lock().sections.values().all(Result::is_ok) => {}
                Ok(true) | Err(_) => self.apply(handle, local),
            }
        }
    }

    fn apply(&self, handle: &NodeHandle, local: &dyn LocalSettings) {
        let catalogue = handle.catalogue();
        let settings = catalogue.cluster_settings();
        let over = settings.over_file(&local.file(), settings.set());
        let before = self.applied.lock().clone();
        let mut applied = AppliedSettings { revision: settings.revision(), ..AppliedSettings::default() };

        for section in Section::ALL {
            let values = local.resolve(section, &over).and_then(|values| {
                if !before.has(section, &values) {
                    activate(handle, local, section, &over)?;
                }
                Ok(with_sources(values, settings.set()))
            });
            if let Err(reason) = &values
                && before.sections.get(&section) != Some(&values)
            {
                switch_off(handle, local, section, reason);
            }
            applied.sections.insert(section, values);
        }

        handle.note_settings_applied(applied.revision);
        *self.applied.lock() = applied;
    }

    async fn keep_checking_secrets(&self, handle: &NodeHandle, local: &dyn LocalSettings) {
        let file = local.file();
        loop {
            self.own.effects().sleep(RETRY_AFTER).await;
            let over = {
                let catalogue = handle.catalogue();
                catalogue.cluster_settings().over_file(&file, catalogue.cluster_settings().set())
            };
            let mut lacking = BTreeMap::new();

            for section in Section::ALL {
                if let Err(reason) = local.check_secret(section, &over).await {
                    lacking.insert(section, reason);
                }
            }
            *self.lacking_secret.lock() = lacking;
        }
    }

    async fn keep_proposing(&self, handle: &NodeHandle, file: Values) {
        let effects = self.own.effects();
        let giver = handle.identity().incarnation;
        // The trial of the last look, and when this node saw it first.
        let mut seen: Option<(u64, Duration)> = None;
        loop {
            let catalogue = handle.catalogue();
            if fit_into_entry(&file) && catalogue.lacks_file(giver, &file) {
                self.propose(SettingsChange::ShareFile { giver, values: file.clone() }).await;
            }

            let trial = catalogue.cluster_settings().trial();
            self.forget_ended_trial(handle);
            seen =
                trial.map(|token| seen.filter(|(last, _)| *last == token).unwrap_or((token, effects.now())));
            if let Some((token, since)) = seen
                && handle.leader(GroupId::META) == Some(self.own.node())
                && effects.now().saturating_sub(self.asked_at(token).unwrap_or(since)) >= ABANDONED_AFTER
            {
                self.propose(SettingsChange::CancelTrial { token }).await;
            }

            drop(catalogue);
            effects.sleep(LOOK_EVERY).await;
        }
    }

    /// A later look makes up for a failure, also until all nodes are upgraded.
    pub(super) async fn propose(&self, change: SettingsChange) {
        let outcome = self.own.change_catalogue(MetaCommand::ChangeSettings(change)).await;
        tracing::debug!(?outcome, "proposed a change of the cluster settings");
    }
}

fn activate(
    handle: &NodeHandle,
    local: &dyn LocalSettings,
    section: Section,
    over: &Values,
) -> Result<(), String> {
    if section == Section::Archive {
        handle.use_archive(local.archive(over)?);
    }
    local.activate(section, over)?;
    tracing::info!("this node uses new cluster settings for `{}`", section.name());
    Ok(())
}

fn switch_off(handle: &NodeHandle, local: &dyn LocalSettings, section: Section, reason: &str) {
    local.switch_off(section);
    if section == Section::Archive {
        handle.use_archive(None);
    }
    tracing::error!(
        "this node cannot use the cluster settings for `{}`, and does without: {reason}",
        section.name()
    );
}

/// Tells the values that administrators have `set` from those of other files.
fn with_sources(mut values: Vec<UsedSetting>, set: &Values) -> Vec<UsedSetting> {
    for value in &mut values {
        if value.source == ValueSource::Cluster && !set.contains_key(&value.key) {
            value.source = ValueSource::OtherFiles;
        }
    }
    values
}
