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
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::{FrontEnd, StartError};
use tidelog_broker::Broker;

#[derive(Clone)]
struct AdminState {
    broker: Arc<Broker>,
    /// Allowed names in `Host`, in addition to IP addresses and `localhost`.
    hosts: Arc<BTreeSet<String>>,
}

/// The running admin front-end.
#[derive(Debug)]
pub(crate) struct AdminFrontEnd {
    /// The server stops when this is dropped.
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl AdminFrontEnd {
    /// Starts to serve `broker` on `listener`. Accepts requests for `hosts`, which are in lower case.
    pub(crate) fn start(
        broker: Arc<Broker>,
        listener: std::net::TcpListener,
        hosts: BTreeSet<String>,
    ) -> Result<Self, StartError> {
        let failed = |source| StartError { front_end: "admin", source };
        listener.set_nonblocking(true).map_err(failed)?;
        let listener = tokio::net::TcpListener::from_std(listener).map_err(failed)?;
        let (stop, stopped) = oneshot::channel();
        let state = AdminState { broker, hosts: Arc::new(hosts) };
        let guard = axum::middleware::from_fn_with_state(state.clone(), hosts::guard);
        let router = routes::router(state).layer(guard);
        let task = tokio::spawn(listener::serve(listener, router, async { drop(stopped.await) }));
        Ok(Self { stop, task })
    }
}

impl FrontEnd for AdminFrontEnd {
    async fn stop(self, within: Duration) {
        let Self { stop, mut task } = self;
        drop(stop);
        if tokio::time::timeout(within, &mut task).await.is_err() {
            task.abort();
        }
    }
}
