//! The archive, the OIDC provider and the schema registry of a node, as the cluster settings change them.
//!
//! Each change builds its service anew, with the same code as the start.
//!
//! Not here: when that happens (`tidelog-broker`), and the rules for the values (`crate::config`).

use std::fmt::Display;
use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use tidelog_archive::{Objects, remote};
use tidelog_broker::{Broker, LocalSettings, Section};
use tidelog_messages::protocol::UsedSetting;
use tidelog_node::runtime::ArchiveConfig;
use tidelog_state::cluster::settings::Values;
use tokio::task::AbortHandle;

use super::error::ServerError;
use super::master_keys::Loader;
use super::oidc::{self, Oidc};
use crate::LiveValue;
use crate::config::{Configuration, Issuer, Settings, cluster};

/// The services of one node.
#[derive(Debug)]
pub(super) struct Services {
    file: Arc<Configuration>,
    broker: Weak<Broker>,
    pub(super) archive_url: LiveValue<String>,
    pub(super) sign_on: LiveValue<Arc<tidelog_oidc::Console>>,
    issuers: LiveValue<Vec<Issuer>>,
    /// The task that refreshes the keys of the provider.
    refreshing: LiveValue<AbortHandle>,
}

impl Services {
    /// Gives `broker` the services of the file. [`Services::follow_cluster`] needs the second result.
    pub(super) fn attach(
        file: &Arc<Configuration>,
        broker: &Arc<Broker>,
    ) -> Result<(Arc<Self>, Oidc), ServerError> {
        #[cfg(feature = "schemas")]
        super::schemas::attach(broker, &file.settings)?;
        let oidc = oidc::attach(broker, &file.settings)?;
        let services = Self {
            file: Arc::clone(file),
            broker: Arc::downgrade(broker),
            archive_url: LiveValue::new(file.settings.archive_url.clone()),
            sign_on: LiveValue::new(oidc.console.clone()),
            issuers: LiveValue::new(Some(file.settings.issuers())),
            refreshing: LiveValue::default(),
        };
        Ok((Arc::new(services), oidc))
    }

    /// Call it once the node runs.
    pub(super) fn follow_cluster(self: Arc<Self>, broker: &Arc<Broker>, of_file: Oidc) {
        self.use_provider(broker, of_file);
        let local: Arc<dyn LocalSettings> = self;
        broker.follow_settings(&local);
    }

    fn use_provider(&self, broker: &Arc<Broker>, oidc: Oidc) {
        self.sign_on.replace(oidc.console.clone());
        if let Some(earlier) = self.refreshing.replace(oidc.keep_keys(Arc::clone(broker))) {
            earlier.abort();
        }
    }

    fn settings(&self, section: Section, over: &Values) -> Result<Settings, String> {
        Ok(self.file.overlaid(section, over).map_err(text)?.settings)
    }

    /// As [`Services::settings`]. Fails if the archive would contain the master keys.
    fn archive_settings(&self, over: &Values) -> Result<Settings, String> {
        let settings = self.settings(Section::Archive, over)?;
        Loader::new(&settings).map_err(text)?;
        Ok(settings)
    }
}

impl LocalSettings for Services {
    fn file(&self) -> Values {
        self.file.shared_values()
    }

    fn check_key(&self, key: &str) -> Result<(), String> {
        cluster::check_key(key).map_err(text)
    }

    fn resolve(&self, section: Section, over: &Values) -> Result<Vec<UsedSetting>, String> {
        let overlaid = self.file.overlaid(section, over).map_err(text)?;
        if let Some(url) = overlaid.settings.archive_url.as_ref().filter(|_| section == Section::Archive) {
            remote::check_url(url).map_err(text)?;
        }
        Ok(overlaid.cluster_settings(section, over))
    }

    fn try_service<'a>(&'a self, section: Section, over: &'a Values) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let settings = self.settings(section, over)?;
            #[cfg(feature = "schemas")]
            if section == Section::Schemas {
                return super::schemas::try_registry(&settings).await;
            }
            if section == Section::Oidc {
                oidc::try_issuers(&settings, &self.issuers.get().unwrap_or_default()).await
            } else {
                Ok(())
            }
        })
    }

    fn check_secret<'a>(&'a self, section: Section, over: &'a Values) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let used = || self.settings(section, over).ok();
            let secret = match section {
                Section::Archive => None,
                Section::Oidc => used()
                    .filter(|used| used.oidc_issuer.is_some())
                    .map(|used| ("oidc.console.secret_file", used.oidc_secret_file)),
                Section::Schemas => used()
                    .filter(|used| used.schemas_registry.is_some())
                    .map(|used| ("schemas.password_file", used.schemas_password_file)),
            };
            let Some((key, path)) = secret else { return Ok(()) };
            oidc::read(key, path).await.map(drop)
        })
    }

    fn open_store(&self, over: &Values) -> Result<Option<Arc<dyn Objects>>, String> {
        self.archive_settings(over)?.archive_url.map(|url| remote::open(&url)).transpose().map_err(text)
    }

    fn archive(&self, over: &Values) -> Result<Option<ArchiveConfig>, String> {
        super::start::archive(&self.archive_settings(over)?).map_err(text)
    }

    fn activate(&self, section: Section, over: &Values) -> Result<(), String> {
        let settings = self.settings(section, over)?;
        let Some(broker) = self.broker.upgrade() else { return Ok(()) };
        match section {
            Section::Archive => drop(self.archive_url.replace(settings.archive_url)),
            Section::Oidc => {
                self.use_provider(&broker, oidc::attach(&broker, &settings).map_err(text)?);
                self.issuers.replace(Some(settings.issuers()));
            }
            Section::Schemas => {
                #[cfg(feature = "schemas")]
                super::schemas::attach(&broker, &settings).map_err(text)?;
            }
        }
        Ok(())
    }

    fn switch_off(&self, section: Section) {
        let Some(broker) = self.broker.upgrade() else { return };
        match section {
            Section::Archive => drop(self.archive_url.replace(None)),
            Section::Oidc => {
                broker.access().attach_tokens(None);
                self.issuers.replace(None);
                self.use_provider(&broker, Oidc::default());
            }
            Section::Schemas => broker.records().decode_with(None),
        }
    }
}

pub(super) fn text(error: impl Display) -> String {
    error.to_string()
}
