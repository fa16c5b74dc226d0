//! New cluster settings may work on one node and fail on another, for example because of a firewall. So each
//! node tries them before they are committed. This module is the trial on one node.
//!
//! The node tries only the sections that would change for it. So an OIDC provider that is down prevents no
//! change of the archive.
//!
//! | section of the settings | what the node checks |
//! |---|---|
//! | every section | The values are valid together with the node's configuration file. No secret would go to an address that the file does not allow. |
//! | OIDC provider, schema registry | The service answers. |
//! | archive, if its URL changes | The node can store, read, list and delete an object. For the logs that the node leads, the new store has the records that only the old archive had. |
//! | archive in a new directory | The node also finds an object that the node which runs the change has stored there. Otherwise each node might have a separate directory at that path. |
//!
//! An object store may take longer than a request between nodes may last. So the trial runs as a task, and
//! each request returns its progress.

use std::sync::Arc;
use std::time::Duration;

use tidelog_archive::Objects;
use tidelog_archive::remote::{probe_objects, shared_probe};
use tidelog_messages::protocol::{PassedTrial, UsedSetting};
use tidelog_node::runtime::{NodeHandle, UnfitArchive};
use tidelog_state::cluster::settings::Values;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::error::Refusal;
use super::{ARCHIVE_URL, LocalSettings, Section, SettingsState};
use crate::error::{BrokerError, not_ready};

/// Longest wait for a service. A store first repeats its request for 30 s, and then names the cause.
const SERVICE_MAX: Duration = Duration::from_secs(45);

/// The trial that this node was last asked for.
#[derive(Debug)]
pub(super) struct Trial {
    token: u64,
    asked_at: Duration,
    progress: Progress,
}

#[derive(Debug)]
enum Progress {
    /// Dropping it ends the task.
    Running(oneshot::Receiver<Result<PassedTrial, Refusal>>),
    Ended(Result<PassedTrial, Refusal>),
}

impl Progress {
    fn result(&mut self) -> Result<Option<PassedTrial>, Refusal> {
        let result = match self {
            Self::Ended(result) => result.clone(),
            Self::Running(task) => match task.try_recv() {
                Ok(result) => result,
                Err(TryRecvError::Empty) => return Ok(None),
                Err(TryRecvError::Closed) => Err(stopped()),
            },
        };
        *self = Self::Ended(result.clone());
        result.map(Some)
    }
}

/// Whether `after` moves the archive to a directory.
pub(super) fn is_new_directory(before: &Values, after: &Values) -> bool {
    let url = after.get(ARCHIVE_URL);
    url.is_some_and(|url| url.starts_with("file:")) && url != before.get(ARCHIVE_URL)
}

async fn find_probe(store: &dyn Objects, url: &str, name: &str) -> Result<(), String> {
    match store.get(name, 0).await {
        Ok(_) => Ok(()),
        Err(error) => Err(format!(
            "it does not find a file that another node has stored in {url}; mount the same file system on all nodes ({error})"
        )),
    }
}

fn stopped() -> Refusal {
    Refusal::Incomplete { reason: "a node stops".to_owned() }
}

impl SettingsState {
    /// Begins or continues the trial with this token. `None` while it runs.
    pub(super) fn try_values(
        self: &Arc<Self>,
        token: u64,
        values: &Values,
    ) -> Result<Option<PassedTrial>, BrokerError> {
        let handle = self.own.open()?.clone();
        let effects = self.own.effects();
        let local = Arc::clone(self.local()?);
        let catalogue = handle.catalogue();
        let settings = catalogue.cluster_settings();

        // A node that does not know the trial yet may still remove records.
        if settings.trial() != Some(token) || self.applied.lock().revision != settings.revision() {
            return Err(not_ready!("this trial, which another change may have ended,"));
        }

        let mut last = self.trial.lock();
        last.take_if(|trial| trial.token != token);
        let trial = last.get_or_insert_with(|| {
            let shared = Arc::clone(self);
            let over = settings.over_file(&local.file(), values);
            let sections = Section::changed(settings.set(), values);
            let probe = is_new_directory(settings.set(), values).then(|| shared_probe(token));
            let task = async move {
                tokio::select! {
                    biased;
                    () = shared.own.stopped() => Err(stopped()),
                    tried = shared.try_sections(&handle, local.as_ref(), &sections, &over, probe.as_deref()) => tried,
                }
            };

            Trial {
                token,
                asked_at: Duration::ZERO,
                progress: Progress::Running(effects.executor.start(Box::pin(task))),
            }
        });
        trial.asked_at = effects.now();
        Ok(trial.progress.result()?)
    }

    /// When the coordinator of this trial has last asked.
    pub(super) fn asked_at(&self, token: u64) -> Option<Duration> {
        self.trial.lock().as_ref().filter(|trial| trial.token == token).map(|trial| trial.asked_at)
    }

    pub(super) fn forget_ended_trial(&self, handle: &NodeHandle) {
        let mut last = self.trial.lock();
        last.take_if(|trial| handle.catalogue().cluster_settings().trial() != Some(trial.token));
    }

    async fn try_sections(
        &self,
        handle: &NodeHandle,
        local: &dyn LocalSettings,
        sections: &[Section],
        over: &Values,
        shared_probe: Option<&str>,
    ) -> Result<PassedTrial, Refusal> {
        let mut passed = PassedTrial::default();
        for section in sections.iter().copied() {
            let values = local.resolve(section, over).map_err(|reason| self.unusable(reason))?;
            if section == Section::Archive {
                passed = self.try_archive(handle, local, &values, over, shared_probe).await?;
            } else if !self.applied.lock().has(section, &values) {
                self.within_time(section, local.try_service(section, over)).await?;
            }
        }
        Ok(passed)
    }

    async fn try_archive(
        &self,
        handle: &NodeHandle,
        local: &dyn LocalSettings,
        values: &[UsedSetting],
        over: &Values,
        shared_probe: Option<&str>,
    ) -> Result<PassedTrial, Refusal> {
        let url = values.iter().find(|used| used.key == ARCHIVE_URL).map_or("", |used| used.value.as_str());
        let present = handle.archive_url().unwrap_or_default();
        let checked = handle.settle_led_groups().await;
        // Other keys must remain changeable while the store is down.
        if url == present {
            return Ok(PassedTrial { leaves_archive: false, checked });
        }

        let store = local.open_store(over).map_err(|reason| self.unusable(reason))?;
        if let Some(store) = &store {
            let random = self.random()?;
            let probe =
                async { probe_objects(store.as_ref(), url, random).await.map_err(|error| error.to_string()) };
            self.within_time(Section::Archive, probe).await?;
            if let Some(name) = shared_probe {
                self.within_time(Section::Archive, find_probe(store.as_ref(), url, name)).await?;
            }
        }

        match handle.check_next_archive(store, &checked).await {
            Ok(()) => Ok(PassedTrial { leaves_archive: !present.is_empty(), checked }),
            Err(UnfitArchive::Unknown(reason)) => Err(Refusal::Incomplete { reason }),
            Err(UnfitArchive::Lacks { log, offsets }) => {
                Err(Refusal::OnlyInOldArchive { of: handle.describe_log(log), offsets })
            }
        }
    }

    pub(super) async fn within_time(
        &self,
        section: Section,
        tried: impl Future<Output = Result<(), String>>,
    ) -> Result<(), Refusal> {
        let late = |_| {
            Err(format!(
                "the service of `{}` has not answered in {} s",
                section.name(),
                SERVICE_MAX.as_secs()
            ))
        };
        let tried = self.own.effects().timeout(SERVICE_MAX, tried).await.unwrap_or_else(late);
        tried.map_err(|reason| self.unusable(reason))
    }

    pub(super) fn unusable(&self, reason: String) -> Refusal {
        Refusal::Unusable { node: self.own.node(), reason }
    }

    pub(super) fn random(&self) -> Result<u64, Refusal> {
        let number = self.own.effects().random.number();
        let number =
            number.map_err(|error| Refusal::Incomplete { reason: format!("no random number: {error}") })?;
        Ok(u64::try_from(number >> 64).unwrap_or_default())
    }
}
