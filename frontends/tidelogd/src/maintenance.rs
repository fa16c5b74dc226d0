//! `--maintenance`: the process waits, and runs no node.
//!
//! Offline tools need the data directory of a stopped node. In a container they also need a running process beside them,
//! and the image has no other program that waits. So this one opens no file of the node, and only answers the probes.

use std::net::SocketAddr;

use tidelog_http::MaintenanceNotice;
use tidelog_server::ServerError;
use tidelog_server::config::Settings;
use tokio::net::TcpListener;

use crate::signals::{Signal, Signals};

/// Returns after SIGTERM or SIGINT.
pub(crate) async fn wait(settings: &Settings) -> Result<(), ServerError> {
    let mut signals = Signals::listen()?;
    let reason = MaintenanceNotice { node: settings.node, data_dir: settings.data_dir.clone() };
    if let Some(address) = settings.listen_metrics {
        tokio::spawn(reason.clone().serve(listen(address).await?));
    }
    tracing::warn!("{reason}");
    while matches!(signals.next().await, Signal::Reload) {}
    Ok(())
}

async fn listen(address: SocketAddr) -> Result<TcpListener, ServerError> {
    let failed = |source| ServerError::Address { key: "listen.metrics", address, source };
    TcpListener::bind(address).await.map_err(failed)
}
