//! The entry point of this crate. It starts the runtime of a node first, and then the maintenance, which
//! needs only the handle of the runtime.

use std::sync::Arc;

use crate::runtime::{self, DiscardedState, NodeConfig, NodeHandle, Start, StartError, Watchdog};
use crate::{keys, maintenance};

/// Starts nodes.
#[derive(Debug)]
pub struct Node;

impl Node {
    /// Recovers the data directory and starts the node.
    ///
    /// On return, the replicas that have lost nothing take part in their groups: see
    /// [`NodeHandle::readiness`].
    ///
    /// # Errors
    /// [`StartError`]: the node does not run.
    pub async fn start(mut config: NodeConfig) -> Result<NodeHandle, StartError> {
        config.fatal = config.fatal.renewed();
        let executor = Arc::clone(&config.executor);
        let watchdog = Watchdog::new(Arc::clone(&config.clock));
        config.executor = watchdog.executor(config.executor);
        config.storage = Watchdog::storage(config.storage);

        let started = executor.start_blocking(async move {
            // A directory that rejoins gets its keys from the cluster, and the join checks the master keys.
            if !matches!(
                config.start,
                Start::Rejoin { given_up: DiscardedState::Promises | DiscardedState::Everything }
            ) {
                keys::check(config.storage.as_ref(), &config.data_dir, &config.encryption.master_keys)?;
            }

            let node = runtime::start(&config, watchdog)?;
            keys::start(&node);
            maintenance::start(&node, &config);
            Ok(node)
        });

        started.await.unwrap_or_else(|_| {
            let reason = "it panicked, or the process is stopping".to_owned();
            Err(StartError::Interrupted { reason })
        })
    }
}
