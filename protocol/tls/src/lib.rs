//! TLS of a cluster: its certificate authority, the names in certificates, and configurations for
//! QUIC.
//!
//! Each cluster has one certificate authority. The authority's certificate contains the cluster id,
//! and can only issue certificates for names below `<cluster id>.tidelog`. The certificate of a
//! node is for `node-<id>.<cluster id>.tidelog`, that of a client for
//! `client-<name>.<cluster id>.tidelog`.
//!
//! Both ends of every connection present their certificate (mutual TLS 1.3). The connecting end
//! expects the name of one node. So it detects an address of the wrong node or cluster before it
//! sends any data. Certificates contain no addresses, so nodes can move. The one exception is a native client that
//! logs in with a password or a token ([`login_config`]).
//!
//! Certificates do not expire by default, so that a wrong clock cannot stop a cluster.
//! [`Authority::expiring`] issues certificates that do, and [`Credentials::renew`] replaces them
//! while the process runs. It also replaces the trusted [`Authorities`]: a cluster has two while
//! one replaces the other. The catalogue lists revoked certificates, and the owner of a connection compares it
//! with [`Credentials::peer`].
//!
//! Clients of other software, such as Kafka clients, know nothing of these names and verify the host
//! that they connect to. [`HostCredentials`] serves them over TCP, and [`HostAuthority`] issues
//! certificates for hosts and users. Nodes never accept these certificates from each other.
//!
//! [`first_success`] tries several addresses of a node at once, because the certificate proves
//! which node answered. [`mod@refusal`] explains on both ends why one end rejected the other.
//!
//! [`scram`] computes what a cluster stores instead of the passwords of its users.
//!
//! Not here: files (callers read and write the PEM texts) and the protocols on top of a connection.

mod authority;
mod configs;
mod credentials;
mod error;
mod expiry;
mod host_authority;
mod host_credentials;
mod names;
mod packets;
mod peer;
mod race;
mod refusal;
mod reset;
mod resolver;
pub mod scram;
mod socket;
#[cfg(test)]
mod tests;
mod verify;

pub use authority::{Authority, PemPair};
pub use configs::{
    Protocol, client_config, client_endpoint_config, endpoint_config, install_provider, login_config,
    provider, server_config,
};
pub use credentials::authorities::Authorities;
pub use credentials::{CertificateFacts, Credentials, PemFile};
pub use error::{Result, TlsError};
pub use host_authority::HostAuthority;
pub use host_credentials::{CertifiedUser, HandshakeError, HostCredentials};
pub use names::{Holder, client_name, node_name};
pub use packets::{CALL_BYTES_MAX, PACKETS_PER_CALL, transport_config};
pub use peer::{expect_node, peer_holder};
pub use race::first_success;
pub use refusal::{Refusal, refusal};
pub use socket::{BUFFER_BYTES, buffer_bytes, udp_socket};
