//! The listeners for Kafka clients: their addresses, and the rules that keep them safe.
//!
//! Only an encrypted listener that authenticates its clients may be open to other machines. An
//! operator can allow others with `kafka.allow_plaintext`, for example in a trusted network. `development`
//! allows them too, but only for a cluster of one.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use tidelog_wire::address::{Address, Host};
use tidelog_wire::fields::TEXT_BYTES_MAX;

use super::Configuration;
use super::error::ConfigError;
use crate::listeners::{ListenerMap, ListenerName, Security};

impl Configuration {
    /// How a listener for Kafka clients protects its connections.
    #[must_use]
    pub fn kafka_security(&self, listener: &ListenerName) -> Security {
        self.settings.kafka_security.get(listener).copied().unwrap_or_default()
    }

    /// The addresses that Kafka clients use to reach the sockets `listening`.
    pub(crate) fn advertised_kafka(&self, listening: &ListenerMap<SocketAddr>) -> ListenerMap<Address> {
        listening.map(|name, address| match self.settings.kafka_advertise.get(name) {
            Some(advertised) => advertised.clone(),
            None => self.advertised_to_clients(*address),
        })
    }

    pub(super) fn check_kafka(&self) -> Result<(), ConfigError> {
        let listening = self.endpoints().kafka;
        self.check_development()?;
        self.check_listener_names()?;
        self.check_kafka_files()?;

        let mut seen = BTreeSet::new();
        for (name, address) in listening.iter() {
            if !seen.insert(*address) {
                let allowed = "an address for each listener that no other one uses";
                return self.reject("kafka.listen", &format!("two listeners would use {address}"), allowed);
            }

            let is_open = !address.ip().is_loopback() && !self.kafka_security(name).has_tls();
            if is_open && !self.settings.kafka_allow_plaintext && !self.settings.development {
                return Err(ConfigError::Exposed {
                    key: "kafka.listen",
                    address: *address,
                    origin: self.origin("kafka.listen"),
                    because: "set `kafka.security` to `sasl_tls` or `tls` for this listener, with `kafka.tls_cert` and \
                              `kafka.tls_key`; or set `kafka.allow_plaintext = true` if everyone who reaches the port may \
                              read, write and delete everything; in a container on your own machine, set TIDELOG_DEVELOPMENT=true",
                });
            }
        }
        self.check_advertised(&self.advertised_kafka(&listening))
    }

    /// A forgotten `development` must not open a real cluster. Only a node with configured certificates can be in one.
    fn check_development(&self) -> Result<(), ConfigError> {
        if !self.settings.development || self.settings.tls_ca.is_none() {
            return Ok(());
        }

        let allowed = "false; for a cluster in a trusted network, set `kafka.allow_plaintext`";
        self.reject("development", "`tls.ca` lets other nodes join", allowed)
    }

    /// Every name that a key uses must be the name of a listener.
    fn check_listener_names(&self) -> Result<(), ConfigError> {
        let settings = &self.settings;
        let advertise = settings.kafka_advertise.keys().map(|name| ("kafka.advertise", name));
        let security = settings.kafka_security.keys().map(|name| ("kafka.security", name));
        let unknown = advertise.chain(security).find(|(_, name)| !settings.kafka_listen.contains_key(*name));
        let Some((key, _)) = unknown else { return Ok(()) };
        let because = format!("`kafka.listen` is `{}`", settings.kafka_listen);
        self.reject(key, &because, "a value for each listener with the name that it has in `kafka.listen`")
    }

    /// Listeners with TLS need a certificate and a key, and an authority if users have certificates.
    fn check_kafka_files(&self) -> Result<(), ConfigError> {
        let settings = &self.settings;
        let first = |is_such: fn(Security) -> bool| {
            let found = settings.kafka_security.iter().find(|(_, security)| is_such(**security));
            found.map(|_| format!("`kafka.security` is `{}`", self.text_of("kafka.security")))
        };
        let encrypted = first(Security::has_tls);
        let by_certificate = first(|security| security == Security::Tls);
        let given = [
            ("kafka.tls_cert", &settings.kafka_tls_cert, &encrypted),
            ("kafka.tls_key", &settings.kafka_tls_key, &encrypted),
            ("kafka.tls_client_ca", &settings.kafka_tls_client_ca, &by_certificate),
        ];

        for (key, path, needed) in given {
            if let (None, Some(because)) = (path, needed) {
                let allowed = "the path of a PEM file: `tidelog certs kafka` creates one";
                return self.reject(key, because, allowed);
            }
        }
        Ok(())
    }

    fn check_advertised(&self, advertised: &ListenerMap<Address>) -> Result<(), ConfigError> {
        let has_no_host = |address: &Address| matches!(address.host(), Host::Ip(ip) if ip.is_unspecified());
        if let Some((_, address)) = advertised.iter().find(|(_, address)| has_no_host(address)) {
            let allowed = "the address that Kafka clients use for this node, or `advertise_host`";
            return self.reject("kafka.advertise", &format!("clients cannot connect to {address}"), allowed);
        }

        // The node may still get a longer port than 0.
        let longest = advertised.map(|_, address| Address::new(address.host(), u16::MAX));
        let bytes = longest.to_string().len();
        if bytes > TEXT_BYTES_MAX {
            let because = format!(
                "names and addresses of all listeners have {bytes} bytes, and the cluster stores {TEXT_BYTES_MAX}"
            );
            return self.reject("kafka.advertise", &because, "shorter names, or fewer listeners");
        }
        Ok(())
    }
}
