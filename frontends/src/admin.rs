//! Admin HTTP: the state of a node for operators and their tools.
//!
//! It is plain HTTP without authentication. So the configuration allows only loopback addresses,
//! and no request changes anything. It starts before recovery, so that `/readyz` can report the
//! progress.
//!
//! `routes` declares each route once; the OpenAPI document is made from the same table. `listener`
//! limits connections and their time. `hosts` rejects requests of foreign web pages.

mod hosts;
mod listener;
mod openapi;
mod page;
mod routes;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::{FrontEnd, StartError, Stopping};
use tidelog_broker::Broker;

#[derive(Clone)]
struct AdminState {
    broker: Arc<Broker>,
    /// Allowed names in `Host`, in addition to IP addresses and `localhost`.
    hosts: Arc<BTreeSet<String>>,
}

/// The admin front-end, before or after its start.
#[derive(Debug)]
pub(crate) struct AdminFrontEnd {
    listener: Option<std::net::TcpListener>,
    hosts: Arc<BTreeSet<String>>,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl AdminFrontEnd {
    /// A front-end for `listener`. It accepts requests for `hosts`, which are in lower case.
    pub(crate) fn new(listener: std::net::TcpListener, hosts: BTreeSet<String>) -> Self {
        Self { listener: Some(listener), hosts: Arc::new(hosts), running: None }
    }
}

impl FrontEnd for AdminFrontEnd {
    fn start(&mut self, broker: Arc<Broker>) -> Result<SocketAddr, StartError> {
        let failed = |source| StartError { front_end: "admin", source };
        let listener = self.listener.take().ok_or_else(|| failed(std::io::ErrorKind::NotConnected.into()))?;
        listener.set_nonblocking(true).map_err(failed)?;
        let listener = tokio::net::TcpListener::from_std(listener).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let (stop, stopped) = oneshot::channel();
        let state = AdminState { broker, hosts: Arc::clone(&self.hosts) };
        let guard = axum::middleware::from_fn_with_state(state.clone(), hosts::guard);
        let router = routes::router(state).layer(guard);
        // The server stops when the sender sends a message or is dropped.
        let task = tokio::spawn(listener::serve(listener, router, async { drop(stopped.await) }));
        self.running = Some((stop, task));
        Ok(address)
    }

    fn stop(&mut self, within: Duration) -> Stopping<'_> {
        Box::pin(async move {
            let Some((stop, mut task)) = self.running.take() else { return };
            drop(stop);
            if tokio::time::timeout(within, &mut task).await.is_err() {
                task.abort();
            }
        })
    }
}
