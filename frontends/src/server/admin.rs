//! Starts admin HTTP, and the listener for probes and metrics.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::Broker;
use tidelog_tls::HostCredentials;
use tidelog_wire::address::Host;

use crate::admin::{AdminFrontEnd, AdminSettings};
use crate::config::{Configuration, Endpoints};
use crate::listeners::Security;
use crate::{FrontEnd, StartError};

/// The sockets for HTTP.
#[derive(Debug)]
pub(crate) struct HttpSockets {
    pub(crate) admin: TcpListener,
    pub(crate) metrics: Option<TcpListener>,
}

/// The running front-ends for HTTP.
pub(super) struct Http {
    admin: AdminFrontEnd,
    probes: Option<AdminFrontEnd>,
}

impl Http {
    pub(super) fn start(
        broker: &Arc<Broker>,
        configuration: &Configuration,
        endpoints: &Endpoints,
        sockets: HttpSockets,
        tls: Option<HostCredentials>,
    ) -> Result<Self, StartError> {
        if let Some(tls) = &tls {
            broker.access().attach_admin_certificate(tls.clone());
        }
        let mut hosts = configuration.settings.admin_hosts.clone();
        if let Host::Name(name) = configuration.advertised_admin(endpoints.admin).host() {
            hosts.insert(name.as_str().to_ascii_lowercase());
        }
        let probes = |socket| AdminFrontEnd::start_probes(Arc::clone(broker), socket, hosts.clone());
        let probes = sockets.metrics.map(probes).transpose()?;
        let mut kafka = endpoints.kafka.iter().map(|(name, _)| configuration.kafka_security(name));
        let settings = AdminSettings {
            hosts,
            tls,
            has_anonymous_clients: kafka.any(|security| security == Security::Plaintext),
            archive_url: configuration.settings.archive_url.clone(),
        };
        Ok(Self { admin: AdminFrontEnd::start(Arc::clone(broker), sockets.admin, settings)?, probes })
    }
}

impl FrontEnd for Http {
    async fn stop(self, within: Duration) {
        let probes = async {
            if let Some(probes) = self.probes {
                probes.stop(within).await;
            }
        };
        tokio::join!(self.admin.stop(within), probes);
    }
}
