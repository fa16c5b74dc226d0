//! Starts admin HTTP, and the listener for probes and metrics.

use std::net::TcpListener;
use std::sync::Arc;

use tidelog_broker::Broker;
use tidelog_tls::HostCredentials;
use tidelog_wire::address::Host;

use super::oidc::Oidc;
use crate::StartError;
use crate::admin::{AdminFrontEnd, AdminSettings, Purpose};
use crate::config::{Configuration, Endpoints};
use crate::listeners::Security;

/// The sockets for HTTP.
#[derive(Debug)]
pub(crate) struct HttpSockets {
    pub(crate) admin: TcpListener,
    pub(crate) metrics: Option<TcpListener>,
}

/// Starts the front-ends for HTTP.
pub(super) fn start(
    broker: &Arc<Broker>,
    configuration: &Configuration,
    endpoints: &Endpoints,
    sockets: HttpSockets,
    tls: Option<HostCredentials>,
    oidc: &Oidc,
) -> Result<Vec<AdminFrontEnd>, StartError> {
    if let Some(tls) = &tls {
        broker.access().attach_admin_certificate(tls.clone());
    }
    let mut hosts = configuration.settings.admin_hosts.clone();
    if let Host::Name(name) = configuration.advertised_admin(endpoints.admin).host() {
        hosts.insert(name.as_str().to_ascii_lowercase());
    }
    let console =
        configuration.settings.oidc_console_url.as_ref().and_then(|url| url.parse::<hyper::Uri>().ok());
    hosts.extend(console.as_ref().and_then(hyper::Uri::host).map(str::to_ascii_lowercase));
    let public = AdminSettings { hosts: hosts.clone(), ..AdminSettings::default() };
    let probes = |socket| AdminFrontEnd::start(Arc::clone(broker), socket, public, Purpose::Probes);
    let probes = sockets.metrics.map(probes).transpose()?;
    let mut kafka = endpoints.kafka.keys().map(|name| configuration.kafka_security(name));
    let settings = AdminSettings {
        hosts,
        tls,
        has_anonymous_clients: kafka.any(|security| security == Security::Plaintext),
        archive_url: configuration.settings.archive_url.clone(),
        sign_on: oidc.console.clone(),
    };
    let admin = AdminFrontEnd::start(Arc::clone(broker), sockets.admin, settings, Purpose::Everything)?;
    Ok([admin].into_iter().chain(probes).collect())
}
