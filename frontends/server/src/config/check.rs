//! Rules between keys: rejects settings that contradict each other, or that open a port without
//! authentication.

use std::net::{Ipv4Addr, SocketAddr};

use tidelog_node::runtime::DiskFullPolicy;
use tidelog_wire::address::{Address, Host};
use tidelog_wire::ids::NodeId;
use tidelog_wire::zones::{ZONES_MAX, instead_of};

use super::Configuration;
use super::error::ConfigError;
use crate::listeners::{ListenerMap, Security};

/// The addresses that a node listens on. Port 0 means any free port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoints {
    /// Native clients, UDP.
    pub(crate) native: SocketAddr,
    /// Other nodes, UDP.
    pub(crate) peers: SocketAddr,
    /// Kafka clients, TCP. Empty if the node does not serve them.
    pub(crate) kafka: ListenerMap<SocketAddr>,
    /// Admin HTTP, TCP.
    pub(crate) admin: SocketAddr,
    /// Probes and metrics alone, TCP.
    pub(crate) metrics: Option<SocketAddr>,
}

/// Ports that are reserved for each node.
const PORTS_PER_NODE: u64 = 10;

impl Configuration {
    /// The configured addresses, with port 0 where any free port may be used.
    pub(crate) fn endpoints(&self) -> Endpoints {
        let settings = &self.settings;
        let derived = |own: Option<SocketAddr>, place: u64| {
            own.unwrap_or_else(|| SocketAddr::new(settings.host, self.derived_port(place).unwrap_or(0)))
        };
        Endpoints {
            native: derived(settings.listen_native, 0),
            peers: derived(settings.listen_peers, 1),
            kafka: settings.kafka_listen.map(|_, own| match own.port() {
                0 => SocketAddr::new(own.ip(), self.derived_port(2).unwrap_or(0)),
                _ => *own,
            }),
            admin: derived(settings.listen_admin.or_else(|| self.admin_for_development()), 3),
            metrics: settings.listen_metrics,
        }
    }

    /// In development, admin HTTP is open wherever Kafka clients need no login. It gives nobody more than they have.
    fn admin_for_development(&self) -> Option<SocketAddr> {
        let mut listeners = self.settings.kafka_listen.iter().filter(|_| self.settings.development);
        let (_, open) = listeners.find(|(name, address)| {
            !address.ip().is_loopback() && self.kafka_security(name) == Security::Plaintext
        })?;
        Some(SocketAddr::new(open.ip(), self.derived_port(3)?))
    }

    /// The port at `place` in the block of this node, or `None` above 65535.
    fn derived_port(&self, place: u64) -> Option<u16> {
        let settings = &self.settings;
        if settings.base_port == 0 {
            return Some(0);
        }
        u16::try_from(settings.base_port + PORTS_PER_NODE * settings.node + place).ok()
    }

    /// Whether `peers` names other nodes.
    pub(crate) fn has_other_peers(&self) -> bool {
        self.settings.peers.keys().any(|node| *node != NodeId(self.settings.node))
    }

    pub(super) fn check(&self) -> Result<(), ConfigError> {
        self.check_ports()?;
        self.check_tls()?;
        self.check_exposure()?;
        self.check_peers()?;
        self.check_zone()?;
        self.check_traces()?;
        self.check_schemas()?;
        self.check_oidc()?;
        self.check_raft_dir()?;
        self.check_encryption()?;
        self.check_raft()
    }

    fn check_encryption(&self) -> Result<(), ConfigError> {
        let settings = &self.settings;
        let key = "encryption.key_file";
        match (&settings.encryption_key_file, &settings.encryption_key_command) {
            (Some(_), Some(_)) => {
                self.reject(key, "`encryption.key_command` is given", "only one of the two")
            }
            (None, None) if settings.encryption_required => {
                self.reject(key, "`encryption.required` is set", "a path, or `encryption.key_command`")
            }
            _ => Ok(()),
        }
    }

    /// Nodes only tell each other that a disk is full, not which one.
    fn check_raft_dir(&self) -> Result<(), ConfigError> {
        let settings = &self.settings;
        if settings.raft_dir.is_none() || settings.archive_when_disk_full == DiskFullPolicy::Refuse {
            return Ok(());
        }

        let because = "`raft.dir` is given, and removing records frees no space on that volume";
        self.reject("archive.when_disk_full", because, "refuse")
    }

    /// The value of a key as text.
    pub(super) fn text_of(&self, key: &str) -> String {
        let found = self.settings.all_texts().into_iter().find(|(name, _)| name == key);
        found.map(|(_, text)| text).unwrap_or_default()
    }

    /// Fails with a contradiction. `key` is the one to change.
    pub(super) fn reject(&self, key: &str, because: &str, allowed: &str) -> Result<(), ConfigError> {
        let value = self.text_of(key);
        let origin = self.origin(key);
        Err(ConfigError::Contradiction {
            key: key.into(),
            value,
            origin,
            because: because.into(),
            allowed: allowed.into(),
        })
    }

    /// The cluster checks the zone too, but only after the node has opened its data directory.
    fn check_zone(&self) -> Result<(), ConfigError> {
        let zones = &self.settings.zones;
        if zones.len() > ZONES_MAX {
            let because = format!("it has {} names", zones.len());
            return self.reject("zones", &because, &format!("at most {ZONES_MAX}"));
        }
        if self.settings.zone.is_none() && !zones.is_empty() {
            let allowed = "the name from `zones` of the zone that this node is in";
            return self.reject("zone", "`zones` declares zones", allowed);
        }

        let Some(zone) = self.settings.zone.as_ref().filter(|zone| !zones.contains(*zone)) else {
            return Ok(());
        };
        let allowed = "a name from `zones`; for a new zone, add it there, and in a running cluster also run \
                       `tidelog cluster zone add`";
        self.reject("zone", &instead_of(zone, zones), allowed)
    }

    fn check_traces(&self) -> Result<(), ConfigError> {
        if cfg!(feature = "otlp") || self.settings.otlp_endpoint.is_none() {
            return Ok(());
        }

        let because = "this program was built without the feature `otlp`";
        let allowed = "an empty value, or a program from `cargo build --release --features otlp`";
        self.reject("otlp.endpoint", because, allowed)
    }

    fn check_schemas(&self) -> Result<(), ConfigError> {
        let settings = &self.settings;
        let user = "schemas.user";
        let password = "schemas.password_file";
        if settings.schemas_registry.is_some() && !cfg!(feature = "schemas") {
            let because = "this program was built without the feature `schemas`, as that of the demo";
            return self.reject(
                "schemas.registry",
                because,
                "an empty value, or a program from `cargo build`",
            );
        }

        let is_plain = settings.schemas_registry.as_ref().is_some_and(|url| !url.starts_with("https:"));
        if is_plain && settings.schemas_ca.is_some() {
            return self.reject(
                "schemas.registry",
                "`schemas.ca` is given",
                "a URL that begins with https://",
            );
        }

        let (missing, given) = match (&settings.schemas_user, &settings.schemas_password_file) {
            (Some(_), None) => (password, user),
            (None, Some(_)) => (user, password),
            (Some(_), Some(_)) | (None, None) => return Ok(()),
        };
        self.reject(missing, &format!("`{given}` is given"), "a value for both, or for none")
    }

    fn check_ports(&self) -> Result<(), ConfigError> {
        let node = self.settings.node;
        let port = self.settings.base_port;
        if self.derived_port(3).is_none() {
            let highest = 65_535 - 3 - PORTS_PER_NODE * node;
            let because = format!("node {node} would need port {}", port + PORTS_PER_NODE * node + 3);
            return self.reject("base_port", &because, &format!("0 to {highest} for this node"));
        }

        let Endpoints { native, peers, kafka, admin, metrics } = self.endpoints();
        let mut pairs = vec![("listen.native", native, peers, "peers")];
        pairs.extend(metrics.map(|metrics| ("listen.metrics", metrics, admin, "admin")));
        for kafka in kafka.values() {
            pairs.push(("listen.admin", admin, *kafka, "kafka"));
            pairs.extend(metrics.map(|metrics| ("listen.metrics", metrics, *kafka, "kafka")));
        }

        for (key, left, right, other) in pairs {
            if left == right && left.port() != 0 {
                let because = format!("{left} is also the {other} address");
                return self.reject(key, &because, "an address that no other key uses");
            }
        }
        Ok(())
    }

    fn check_tls(&self) -> Result<(), ConfigError> {
        let settings = &self.settings;
        let given =
            [("tls.ca", &settings.tls_ca), ("tls.cert", &settings.tls_cert), ("tls.key", &settings.tls_key)];
        let missing = given.iter().find(|(_, path)| path.is_none());
        if let (Some((key, _)), Some((present, _))) = (missing, given.iter().find(|(_, path)| path.is_some()))
        {
            let allowed = "a path for all three of tls.ca, tls.cert and tls.key, or for none";
            return self.reject(key, &format!("`{present}` is given"), allowed);
        }
        if self.has_other_peers() && settings.tls_ca.is_none() {
            let because = "`peers` names other nodes, and nodes talk over mutual TLS only";
            let allowed = "paths of certificates from the cluster's authority: `tidelog certs` creates them";
            return self.reject("tls.ca", because, allowed);
        }
        Ok(())
    }

    fn check_exposure(&self) -> Result<(), ConfigError> {
        let Endpoints { native, peers, admin, .. } = self.endpoints();
        let exposed = |key: &'static str, own: Option<SocketAddr>, address: SocketAddr, because| {
            let key = if own.is_some() { key } else { "host" };
            ConfigError::Exposed { key, address, origin: self.origin(key), because }
        };
        let settings = &self.settings;

        for (key, own, address) in [
            ("listen.native", settings.listen_native, native),
            ("listen.peers", settings.listen_peers, peers),
        ] {
            if !address.ip().is_loopback() && settings.tls_ca.is_none() {
                let because = "set tls.ca, tls.cert and tls.key, so that every client needs a certificate of the \
                               cluster's authority";
                return Err(exposed(key, own, address, because));
            }
            if matches!(self.advertised(address).host(), Host::Ip(ip) if ip.is_unspecified()) {
                let because = format!("other machines cannot connect to {address}");
                let allowed =
                    "the host name or IP address that other machines use for this node, here or in `peers`";
                return self.reject("advertise_host", &because, allowed);
            }
        }

        self.check_kafka()?;
        if !admin.ip().is_loopback() && settings.admin_tls_cert.is_none() && !settings.development {
            let because = "set admin.tls_cert and admin.tls_key, so that admin HTTP demands TLS and a login; or set \
                           listen.admin to a loopback address, and listen.metrics for probes and Prometheus";
            return Err(exposed("listen.admin", settings.listen_admin, admin, because));
        }
        self.check_admin(admin)
    }

    fn check_admin(&self, admin: SocketAddr) -> Result<(), ConfigError> {
        let cert = "admin.tls_cert";
        let key = "admin.tls_key";
        let (missing, given) = match (&self.settings.admin_tls_cert, &self.settings.admin_tls_key) {
            (Some(_), None) => (key, cert),
            (None, Some(_)) => (cert, key),
            _ if matches!(self.advertised_admin(admin).host(), Host::Ip(ip) if ip.is_unspecified()) => {
                let allowed = "the host name or IP address that other machines use for this node";
                return self.reject("advertise_host", &format!("nobody can connect to {admin}"), allowed);
            }
            _ => return Ok(()),
        };
        self.reject(missing, &format!("`{given}` is given"), "a path for both, or for none")
    }

    /// The address that browsers use to reach the admin socket `listening`.
    #[must_use]
    pub fn advertised_admin(&self, listening: SocketAddr) -> Address {
        self.advertised_to_clients(listening)
    }

    /// The address that Kafka clients and browsers use to reach the socket `listening`.
    pub(super) fn advertised_to_clients(&self, listening: SocketAddr) -> Address {
        if listening.ip().is_loopback() {
            // Only clients on this machine can connect, and other names may not lead here.
            listening.into()
        } else if self.settings.development && self.settings.advertise_host.is_none() {
            // The client runs on the machine of the container, and reaches it through a published port.
            SocketAddr::from((Ipv4Addr::LOCALHOST, listening.port())).into()
        } else {
            self.advertised(listening)
        }
    }

    /// The same for the catalogue, with `https://` if the socket demands TLS.
    pub(crate) fn registered_admin(&self, listening: SocketAddr) -> String {
        let scheme = if self.settings.admin_tls_cert.is_some() { "https://" } else { "" };
        format!("{scheme}{}", self.advertised_admin(listening))
    }

    fn check_peers(&self) -> Result<(), ConfigError> {
        let settings = &self.settings;
        let listening = self.endpoints().peers;
        if self.has_other_peers() && listening.port() == 0 {
            let key = if settings.listen_peers.is_some() { "listen.peers" } else { "base_port" };
            let because = "`peers` names other nodes, which need a fixed address of this node";
            return self.reject(key, because, "a fixed port");
        }

        let node = settings.node;
        let advertised = self.advertised(listening);
        match settings.peers.get(&NodeId(node)) {
            Some(own) if listening.port() != 0 && are_two(own, &advertised) => self.reject(
                "peers",
                &format!("it gives {own} as the address of this node {node}, which listens at {advertised}"),
                &format!("{node}={advertised}, or another `base_port`, `listen.peers` or `advertise_host`"),
            ),
            Some(_) | None => Ok(()),
        }
    }

    fn check_raft(&self) -> Result<(), ConfigError> {
        let heartbeat = self.settings.heartbeat_ticks;
        let min = self.settings.election_ticks_min;
        if min <= heartbeat {
            let because =
                format!("a leader sends a heartbeat only every {heartbeat} ticks (raft.heartbeat_ticks)");
            return self.reject("raft.election_ticks_min", &because, &format!("more than {heartbeat}"));
        }
        if self.settings.election_ticks_max <= min {
            let because = format!("the minimum is {min} (raft.election_ticks_min)");
            return self.reject("raft.election_ticks_max", &because, &format!("more than {min}"));
        }
        Ok(())
    }

    /// Whether the settings describe a single node for local use: no peers, no certificates, only
    /// loopback addresses.
    pub(crate) fn is_bare(&self) -> bool {
        let Endpoints { native, peers, .. } = self.endpoints();
        let loopback = native.ip().is_loopback() && peers.ip().is_loopback();
        loopback && self.settings.peers.is_empty() && self.settings.tls_ca.is_none()
    }
}

/// Whether two addresses certainly differ. A host name may resolve to anything, so then only the
/// ports are compared.
fn are_two(one: &Address, other: &Address) -> bool {
    match (one.host(), other.host()) {
        (Host::Ip(_), Host::Ip(_)) => one != other,
        (Host::Name(_), _) | (_, Host::Name(_)) => one.port() != other.port(),
    }
}
