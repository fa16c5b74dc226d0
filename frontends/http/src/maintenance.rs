//! The probes of a process that runs no node.
//!
//! Kubernetes kills a container that fails `/healthz`, and with it the offline tool that works on its volume. So `/healthz`
//! succeeds. `/readyz` and all other paths fail, so that no update and no eviction stops another node meanwhile.

use std::path::PathBuf;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use tidelog_wire::codes::Coded;
use tokio::net::TcpListener;

use super::{PROBE_CONNECTIONS_MAX, listener};

/// Why a process runs no node.
#[derive(Clone, Debug, thiserror::Error, Coded)]
#[error(
    "E2900 node {node} is in maintenance, and leaves {} to offline tools; to start it, take it out of --maintenance, and \
     restart this process",
    data_dir.display()
)]
pub struct MaintenanceNotice {
    /// The id of the node.
    pub node: u64,
    /// Its data directory.
    pub data_dir: PathBuf,
}

impl MaintenanceNotice {
    /// Answers probes at `socket` until the future is dropped.
    pub async fn serve(self, socket: TcpListener) {
        let router = Router::new()
            .route("/healthz", get(async || StatusCode::OK))
            .fallback((StatusCode::SERVICE_UNAVAILABLE, self.to_string()));
        listener::serve(socket, None, router, PROBE_CONNECTIONS_MAX, std::future::pending()).await;
    }
}
