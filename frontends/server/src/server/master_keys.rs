//! Loads the master keys of encryption at rest.
//!
//! 1. A start loads them before it changes any file, and fails without them.
//! 2. A running node loads them again after SIGHUP. It reads a file also every 30 s, because Kubernetes replaces a
//!    Secret without a signal. It repeats a command only after a failure, because a key service counts each call.
//! 3. If that fails, or a needed key is gone, the node keeps its keys. The verdict then warns of a restart.
//!
//! Not here: which keys a node needs (`tidelog_node::keys`).

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::Broker;
use tidelog_engine::encryption::{KeySource, MasterKeys};
use tokio::sync::watch;

use super::blocking;
use super::error::ServerError;
use crate::config::Settings;

const LOOK_EVERY: Duration = Duration::from_secs(30);

/// The source of a node's master keys.
#[derive(Clone)]
pub(super) struct Loader {
    source: Option<KeySource>,
}

impl Loader {
    /// Fails if a copy of the records would contain the file with the keys.
    pub(super) fn new(settings: &Settings) -> Result<Self, ServerError> {
        if let Some(path) = settings.encryption_key_file.as_ref().and_then(|path| path.canonicalize().ok()) {
            let archive =
                settings.archive_url.as_ref().and_then(|url| url.strip_prefix("file://")).map(Path::new);
            let folders = [Some(settings.data_dir.as_path()), settings.raft_dir.as_deref(), archive];
            let mut folders = folders.into_iter().filter_map(|folder| folder?.canonicalize().ok());
            if let Some(folder) = folders.find(|folder| path.starts_with(folder)) {
                return Err(ServerError::KeysBesideRecords { path, folder });
            }
        }

        let timeout = Duration::from_secs(settings.encryption_key_command_seconds);
        let command =
            settings.encryption_key_command.clone().map(|command| KeySource::Command { command, timeout });
        let source = settings.encryption_key_file.clone().map(KeySource::File).or(command);
        Ok(Self { source })
    }

    /// The keys. There is none without a source. Blocks on a file or a command.
    pub(super) fn load(&self) -> Result<MasterKeys, ServerError> {
        let Some(source) = &self.source else { return Ok(MasterKeys::default()) };
        Ok(source.load()?)
    }

    /// Loads the keys again and again, until the node stops. Handles also a reload that was asked for before this call.
    pub(super) async fn run(self, broker: Arc<Broker>, mut reloads: watch::Receiver<()>) {
        let reloading = async {
            let is_file = matches!(self.source, Some(KeySource::File(_)));
            let mut is_loaded = true;
            while self.source.is_some() {
                let is_asked = tokio::select! {
                    Ok(()) = reloads.changed() => true,
                    () = tokio::time::sleep(LOOK_EVERY) => false,
                };
                if is_asked || is_file || !is_loaded {
                    let loader = self.clone();
                    let keys = blocking(move || loader.load()).await;
                    is_loaded = broker.reload_master_keys(keys.map_err(|error| error.to_string()));
                }
            }
        };
        tokio::select! {
            () = broker.stopped() => {}
            () = reloading => {}
        }
    }
}
