//! Admin HTTP: the JSON API, the console, probes and metrics.
//!
//! It starts before recovery, so that `/readyz` can report the progress. A request passes these parts:
//!
//! | file | task |
//! |---|---|
//! | `listener`, `stall` | TLS; limits of connections and of their time |
//! | `guard`, `hosts` | refuses requests of other sites; limits of bodies, time and event streams; security headers |
//! | `places` | the share that each principal has of event streams and waiting requests |
//! | `worker` | a thread of its own, so that pages delay neither probes nor clients |
//! | `caller`, `logins`, `forms` | who sends the request, and what this caller may do |
//! | `api`, `console` | translate JSON and forms into `operations` |
//! | `operations` | calls of the broker, for the whole cluster |
//! | `problem` | errors |
//!
//! `listen.metrics` is a second front-end of this kind, which has only the probes and the metrics.

mod api;
mod caller;
mod console;
mod forms;
mod guard;
mod hosts;
mod listener;
mod logins;
mod operations;
mod places;
mod problem;
mod stall;
#[cfg(test)]
mod tests;
mod worker;

use std::collections::BTreeSet;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use futures_util::FutureExt as _;
use tidelog_broker::{Broker, Budget};
use tidelog_tls::HostCredentials;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::StartError;
use caller::WithoutLogin;
use logins::Logins;
use operations::BackupStore;
use places::Places;
use worker::Worker;

/// How a node serves admin HTTP.
#[derive(Clone, Debug, Default)]
pub(crate) struct AdminSettings {
    /// Allowed names in `Host` in lower case, in addition to IP addresses and `localhost`.
    pub(crate) hosts: BTreeSet<String>,
    /// The certificate. Only a listener on a loopback address may lack it.
    pub(crate) tls: Option<HostCredentials>,
    /// Whether the node serves Kafka clients without a login.
    pub(crate) has_anonymous_clients: bool,
    /// The store with the backups.
    pub(crate) archive_url: Option<String>,
    /// The console's client at the OIDC provider.
    pub(crate) sign_on: Option<Arc<tidelog_oidc::Console>>,
}

/// What a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Everything,
    /// Only `/healthz`, `/readyz` and `/metrics`, without a login. The allowed names in `Host` count
    /// only on a loopback address: elsewhere, everyone who reaches the port may read the answers anyway.
    Probes,
}

/// A listener, and the address that decides who may use it.
struct Bound {
    listener: TcpListener,
    address: SocketAddr,
}

impl Bound {
    fn of(listener: TcpListener) -> io::Result<Self> {
        Ok(Self { address: listener.local_addr()?, listener })
    }
}

/// What all requests of a listener share.
#[derive(Clone)]
pub(crate) struct AdminState {
    /// The broker of the node, which may do everything. Handlers get theirs from the caller.
    broker: Arc<Broker>,
    purpose: Purpose,
    /// Allowed names in `Host`. `None` allows all.
    hosts: Option<Arc<BTreeSet<String>>>,
    tls: Option<HostCredentials>,
    without_login: WithoutLogin,
    logins: Arc<Logins>,
    sign_on: Option<Arc<tidelog_oidc::Console>>,
    /// Name of the session's cookie.
    cookie: Arc<str>,
    store: Option<Arc<BackupStore>>,
    places: Places,
    /// Memory for the bodies of open requests.
    bodies: Arc<Budget>,
    worker: tokio::runtime::Handle,
}

/// The running admin front-end.
#[derive(Debug)]
pub(crate) struct AdminFrontEnd {
    /// The server stops when this is dropped.
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
    worker: Worker,
}

impl AdminFrontEnd {
    /// Starts to serve on `listener`.
    pub(crate) fn start(
        broker: Arc<Broker>,
        listener: TcpListener,
        settings: AdminSettings,
        purpose: Purpose,
    ) -> Result<Self, StartError> {
        let (front_end, routes) = match purpose {
            Purpose::Everything => ("admin", api::router(purpose).merge(console::router())),
            Purpose::Probes => ("metrics", api::router(purpose)),
        };
        Bound::of(listener)
            .and_then(|bound| Self::serve(broker, bound, settings, purpose, routes))
            .map_err(|source| StartError { front_end, source })
    }

    fn serve(
        broker: Arc<Broker>,
        Bound { listener, address }: Bound,
        AdminSettings { hosts, tls, has_anonymous_clients, archive_url, sign_on }: AdminSettings,
        purpose: Purpose,
        routes: Router<AdminState>,
    ) -> io::Result<Self> {
        let is_local = address.ip().is_loopback();
        let without_login = match purpose {
            Purpose::Probes => WithoutLogin::View,
            Purpose::Everything if is_local && has_anonymous_clients => WithoutLogin::Anonymous,
            Purpose::Everything if is_local => WithoutLogin::View,
            Purpose::Everything if tls.is_some() => WithoutLogin::Nothing,
            Purpose::Everything => return Err(io::Error::other(format!("{address} needs a certificate"))),
        };
        listener.set_nonblocking(true)?;
        let (listener, worker) = (tokio::net::TcpListener::from_std(listener)?, Worker::start()?);
        // Browsers send a cookie to all ports of a host. With the prefix, they take it only from this host, over TLS.
        let prefix = if tls.is_some() { "__Host-" } else { "" };
        let state = AdminState {
            purpose,
            hosts: (is_local || purpose == Purpose::Everything).then(|| Arc::new(hosts)),
            tls: tls.clone(),
            without_login,
            logins: Logins::new(Arc::clone(&broker))?,
            sign_on,
            cookie: format!("{prefix}tidelog-{}-{}", broker.node(), address.port()).into(),
            store: archive_url.map(|url| Arc::new(BackupStore::new(url))),
            places: Places::new(&broker),
            bodies: guard::budget_of_bodies(&broker),
            worker: worker.handle(),
            broker,
        };
        let router = routes
            .fallback(api::unknown_path)
            .method_not_allowed_fallback(api::unknown_method)
            // The guard has a limit of its own.
            .layer(DefaultBodyLimit::disable())
            .layer(axum::middleware::from_fn_with_state(state.clone(), guard::guard))
            .with_state(state);
        let (stop, stopped) = oneshot::channel();
        let task =
            tokio::spawn(listener::serve(listener, tls, router, async { drop(stopped.await) }).boxed());
        Ok(Self { stop, task, worker })
    }

    /// Refuses new requests, answers those under way, and completes within `within`.
    pub(crate) async fn stop(self, within: Duration) {
        let Self { stop, mut task, worker } = self;
        drop(stop);
        if tokio::time::timeout(within, &mut task).await.is_err() {
            task.abort();
        }
        drop(worker);
    }
}
