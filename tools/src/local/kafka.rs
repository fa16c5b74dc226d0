//! How the nodes of a local cluster serve Kafka clients, and the file with the settings of the clients.
//!
//! All nodes have the same address apart from their ports, so they share one certificate.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::Path;

use tidelog_wire::address::Host;

use crate::commands::certs;
use crate::error::Result;
use crate::files::{self, Access};

/// The folder of the certificates, next to `cluster.toml`.
const FOLDER: &str = "kafka-tls";
/// The address of all nodes.
const HOST: Ipv4Addr = Ipv4Addr::LOCALHOST;

/// Lines for librdkafka. By default it hashes keys with CRC32, so a key would be in one partition for it, and in another for
/// Java, HTTP and the Rust client.
pub(crate) const PARTITIONER: &str =
    "# A key gets the same partition as with Java, HTTP and the Rust client.\npartitioner=murmur2_random\n";

/// Lines for librdkafka, with which it leaves a machine that has stopped answering. By default it waits for a minute.
///
/// The time is above the 2 s for which a node lets a request for stable offsets wait. The time to connect keeps its default: it
/// includes TLS and the login, so a short one would lock distant clients out. librdkafka is not idempotent by default, so each
/// timeout could store a batch twice.
pub(crate) const TIMEOUTS: &str = "# Leave a silent machine within seconds, and store no retry twice.\nsocket.timeout.ms=2500\nenable.idempotence=true\n";

/// The same for Java. Its time to connect covers only TCP, and doubles after each failure, up to the maximum.
pub(crate) const JAVA_TIMEOUTS: &str = "# Leave a silent machine within seconds.\n\
    request.timeout.ms=2500\nsocket.connection.setup.timeout.ms=1000\nsocket.connection.setup.timeout.max.ms=2000\n";

/// The section `kafka` of a node's configuration. With `has_tls`, clients need a password, because the
/// nodes offer no encryption without a login.
pub(super) fn section(host: Ipv4Addr, port: Option<u16>, has_tls: bool) -> String {
    let path = format!("../{FOLDER}/{HOST}");
    let login = format!("security = \"sasl_tls\"\ntls_cert = \"{path}.pem\"\ntls_key = \"{path}.key\"\n");
    // Port 0 stands for the reserved port, so the file stays right if the ports move.
    let port = port.unwrap_or(0);
    format!("\n[kafka]\nlisten = \"{host}:{port}\"\n{}", if has_tls { &login } else { "" })
}

/// Creates an authority for Kafka clients, and the certificate of the nodes. It also names the host
/// `localhost`, because people write that instead of the address.
pub(super) fn make_certificates(dir: &Path) -> Result<()> {
    let hosts = [HOST.into(), Ipv6Addr::LOCALHOST.into()].map(Host::Ip).into_iter();
    certs::issue_for_hosts(&dir.join(FOLDER), hosts.chain("localhost".parse()).collect())
}

/// Writes the file that Kafka clients read. The keys are those of librdkafka.
pub(super) fn write_properties(dir: &Path, servers: &[String], has_tls: bool) -> Result<()> {
    let servers = servers.join(",");
    let mut text = format!(
        "# Written by `tidelog up`: how Kafka clients reach this cluster.\nbootstrap.servers={servers}\n{PARTITIONER}{TIMEOUTS}"
    );
    if has_tls {
        let ca = dir.join(FOLDER).join("ca.pem");
        text = format!(
            "{text}# `tidelog user set NAME` creates a user. Copy this file to a private one, and add `sasl.username` and `sasl.password`.\n\
             security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512\nssl.ca.location={}\n",
            ca.display()
        );
    }
    files::replace(&dir.join("kafka.properties"), &text, Access::Public)
}
