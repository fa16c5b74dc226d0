//! The front-end for HTTP: the JSON API, the console, probes and metrics. Add [`Http`] to a server.
//!
//! It starts before recovery, so that `/readyz` can report the progress. A request passes these parts:
//!
//! | file | task |
//! |---|---|
//! | `listener`, `stall` | TLS; limits of connections and of their time |
//! | `guard`, `hosts` | refuses requests of other sites; limits of bodies, time and event streams; security headers |
//! | `places` | the share that each principal has of open requests and event streams |
//! | `worker` | a thread of its own, so that pages delay neither probes nor clients |
//! | `caller`, `proxies`, `logins`, `forms` | who sends the request, and what this caller may do |
//! | `api`, `console` | translate JSON and forms into `operations` |
//! | `operations` | calls of the broker, for the whole cluster |
//! | `problem` | errors |
//!
//! `listen.metrics` is a second front-end of this kind, which has only the probes and the metrics. `maintenance` takes its
//! place in a process without a node.

mod api;
mod caller;
mod console;
mod forms;
mod guard;
mod hosts;
mod listener;
mod logins;
mod maintenance;
mod operations;
mod places;
mod problem;
mod proxies;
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
use futures_util::future::{join_all, select_all};
use tidelog_broker::Broker;
use tidelog_messages::access::AddressRange;
use tidelog_server::config::Security;
use tidelog_server::session::Clients;
use tidelog_server::{BoxedFuture, FrontEnd, Host, LiveValue, Ports, STOP_WITHIN, ServerError};
use tidelog_tls::HostCredentials;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use caller::AccessWithoutLogin;
use logins::Logins;
pub use maintenance::MaintenanceNotice;
use operations::BackupStore;
use places::Places;
use worker::Worker;

/// Most connections to `listen.metrics`.
const PROBE_CONNECTIONS_MAX: usize = 64;

/// Serves HTTP at `listen.admin`, and probes and metrics also at `listen.metrics`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Http {
    lost_log_lines: Option<fn() -> u64>,
}

impl Http {
    /// Lets `/metrics` report the log lines that the program has lost so far.
    #[must_use]
    pub const fn with_lost_log_lines(mut self, count: fn() -> u64) -> Self {
        self.lost_log_lines = Some(count);
        self
    }

    fn settings(self, host: &Host, listening: SocketAddr) -> AdminSettings {
        let configuration = &host.configuration;
        let keys = &configuration.settings;
        let mut hosts = keys.admin_hosts.clone();
        if let tidelog_wire::address::Host::Name(name) = configuration.advertised_admin(listening).host() {
            hosts.insert(name.as_str().to_ascii_lowercase());
        }

        let console = keys.oidc_console_url.as_ref().and_then(|url| url.parse::<hyper::Uri>().ok());
        hosts.extend(console.as_ref().and_then(hyper::Uri::host).map(str::to_ascii_lowercase));
        let mut kafka = host.addresses.kafka.keys().map(|name| configuration.kafka_security(name));
        AdminSettings {
            hosts,
            is_development: keys.development,
            tls: host.admin_credentials.clone(),
            has_anonymous_clients: kafka.any(|security| security == Security::Plaintext),
            archive_url: host.archive_url.clone(),
            sign_on: host.sign_on.clone(),
            trusted_proxies: keys.admin_trusted_proxies.clone(),
            lost_log_lines: self.lost_log_lines,
        }
    }
}

impl FrontEnd for Http {
    const NAME: &'static str = "HTTP";
    const SERVES_DURING_RECOVERY: bool = true;
    /// Those of `listen.admin` and `listen.metrics`.
    type Sockets = (TcpListener, Option<TcpListener>);

    fn bind(&self, ports: &mut Ports) -> Result<Self::Sockets, ServerError> {
        let metrics = ports.metrics()?;
        Ok((ports.admin()?, metrics))
    }

    fn serve(&self, (admin, metrics): Self::Sockets, host: Host) -> io::Result<BoxedFuture<()>> {
        let settings = self.settings(&host, admin.local_addr()?);
        let public = AdminSettings {
            hosts: settings.hosts.clone(),
            lost_log_lines: self.lost_log_lines,
            ..AdminSettings::default()
        };
        let mut running = vec![AdminFrontEnd::start(&host.clients, admin, settings, Purpose::Everything)?];
        if let Some(metrics) = metrics {
            running.push(AdminFrontEnd::start(&host.clients, metrics, public, Purpose::Probes)?);
        }

        Ok(Box::pin(async move {
            tokio::select! {
                () = host.finishing() => {}
                // The server takes an early end for a failure.
                _ = select_all(running.iter_mut().map(|listener| &mut listener.task)).map(drop) => return,
            }
            join_all(running.into_iter().map(|listener| listener.stop(STOP_WITHIN))).await;
        }))
    }
}

/// How a node serves admin HTTP.
#[derive(Clone, Debug, Default)]
pub(crate) struct AdminSettings {
    /// Allowed names in `Host` in lower case, in addition to IP addresses and `localhost`.
    pub(crate) hosts: BTreeSet<String>,
    /// Whether a listener without a certificate counts as local on any address, because a container publishes its port.
    pub(crate) is_development: bool,
    /// The certificate. Only a local listener may lack it.
    pub(crate) tls: Option<HostCredentials>,
    /// Whether the node serves Kafka clients without a login.
    pub(crate) has_anonymous_clients: bool,
    /// The store with the backups.
    pub(crate) archive_url: LiveValue<String>,
    /// The console's client at the OIDC provider.
    pub(crate) sign_on: LiveValue<Arc<tidelog_oidc::Console>>,
    /// The proxies whose `X-Forwarded-For` counts.
    pub(crate) trusted_proxies: BTreeSet<AddressRange>,
    pub(crate) lost_log_lines: Option<fn() -> u64>,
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
struct BoundListener {
    listener: TcpListener,
    address: SocketAddr,
}

impl BoundListener {
    fn of(listener: TcpListener) -> io::Result<Self> {
        Ok(Self { address: listener.local_addr()?, listener })
    }
}

/// What all requests of a listener share.
#[derive(Clone)]
pub(crate) struct AdminState {
    clients: Arc<Clients>,
    /// It reads no record, and changes nothing. Handlers get their broker from the caller.
    observer: Arc<Broker>,
    trusted_proxies: Arc<BTreeSet<AddressRange>>,
    lost_log_lines: Option<fn() -> u64>,
    purpose: Purpose,
    /// Allowed names in `Host`. `None` allows all.
    hosts: Option<Arc<BTreeSet<String>>>,
    tls: Option<HostCredentials>,
    without_login: AccessWithoutLogin,
    logins: Arc<Logins>,
    sign_on: LiveValue<Arc<tidelog_oidc::Console>>,
    /// Name of the session's cookie.
    cookie: Arc<str>,
    store: Arc<BackupStore>,
    places: Places,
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
    fn start(
        clients: &Arc<Clients>,
        listener: TcpListener,
        settings: AdminSettings,
        purpose: Purpose,
    ) -> io::Result<Self> {
        let routes = match purpose {
            Purpose::Everything => api::router(purpose).merge(console::router()),
            Purpose::Probes => api::router(purpose),
        };
        Self::serve(Arc::clone(clients), BoundListener::of(listener)?, settings, purpose, routes)
    }

    fn serve(
        clients: Arc<Clients>,
        BoundListener { listener, address }: BoundListener,
        settings: AdminSettings,
        purpose: Purpose,
        routes: Router<AdminState>,
    ) -> io::Result<Self> {
        let AdminSettings {
            hosts,
            is_development,
            tls,
            has_anonymous_clients,
            archive_url,
            sign_on,
            trusted_proxies,
            lost_log_lines,
        } = settings;

        let broker = Arc::clone(clients.observer());
        let connections_max = match purpose {
            Purpose::Everything => clients.limits().connections,
            Purpose::Probes => PROBE_CONNECTIONS_MAX,
        };
        let is_local = address.ip().is_loopback() || (is_development && tls.is_none());
        let without_login = match purpose {
            Purpose::Probes => AccessWithoutLogin::View,
            Purpose::Everything if is_local && has_anonymous_clients => AccessWithoutLogin::Anonymous,
            Purpose::Everything if is_local => AccessWithoutLogin::View,
            Purpose::Everything if tls.is_some() => AccessWithoutLogin::Nothing,
            Purpose::Everything => return Err(io::Error::other(format!("{address} needs a certificate"))),
        };

        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let worker = Worker::start()?;
        // Browsers send a cookie to all ports of a host. With the prefix, they take it only from this host, over TLS.
        let prefix = if tls.is_some() { "__Host-" } else { "" };
        let state = AdminState {
            purpose,
            hosts: (is_local || purpose == Purpose::Everything).then(|| Arc::new(hosts)),
            tls: tls.clone(),
            without_login,
            logins: Logins::new(Arc::clone(&clients))?,
            sign_on,
            cookie: format!("{prefix}tidelog-{}-{}", broker.node(), address.port()).into(),
            store: Arc::new(BackupStore::new(archive_url)),
            places: Places::new(&broker, connections_max),
            worker: worker.handle(),
            trusted_proxies: Arc::new(trusted_proxies),
            lost_log_lines,
            observer: broker,
            clients,
        };

        let router = routes
            .fallback(api::unknown_path)
            .method_not_allowed_fallback(api::unknown_method)
            // The guard has a limit of its own.
            .layer(DefaultBodyLimit::disable())
            .layer(axum::middleware::from_fn_with_state(state.clone(), guard::guard))
            .with_state(state);

        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(
            listener::serve(listener, tls, router, connections_max, async { drop(stopped.await) }).boxed(),
        );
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
