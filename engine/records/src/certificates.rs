//! Revoked certificates, and what a node reports about the certificates that it uses and sees.
//!
//! A revocation must name a certificate in a way that its holder cannot evade. The holder can change the
//! bytes of the ECDSA signature without making the certificate invalid, but cannot change the key. So a
//! [`CertificateId`] is a hash of the public key, not of the whole certificate.
//!
//! Each issued certificate has a new key. So a revocation does not affect the next certificate of the same
//! name.
//!
//! Not here: the contents of certificates (`tidelog_tls`), and who may revoke one (`Broker` of the server).

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use serde::Serialize;

use crate::encode_struct;
use crate::ids::{CertificateId, NodeId, TimestampMs};

/// Most revoked certificates of a cluster. One answer of the native protocol has space for all of them.
pub const REVOCATIONS_MAX: u32 = 10_000;
/// Longest note of a revocation, in bytes.
pub const NOTE_BYTES_MAX: usize = 200;
/// Most certificates of clients that one [`CertificateStatus`] lists.
pub const CLIENTS_LISTED_MAX: usize = 10_000;

/// The revoked certificates.
pub type Revocations = BTreeMap<CertificateId, Revocation>;

/// Who checks a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum CertificatePurpose {
    /// Other nodes and native clients.
    Node,
    /// Kafka clients.
    Kafka,
    /// Browsers and other clients of the admin API.
    Admin,
}

/// When and why a certificate was revoked. Only for people: it decides nothing.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Revocation {
    /// By the clock of the client that asked. So a restore keeps it.
    pub time: TimestampMs,
    /// The holder and the reason, as far as the client knew them.
    pub note: String,
}

encode_struct!(Revocation { time, note: text NOTE_BYTES_MAX });

impl Revocation {
    /// Whether the note is one line of at most [`NOTE_BYTES_MAX`] bytes.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.note.len() <= NOTE_BYTES_MAX && !self.note.chars().any(char::is_control)
    }
}

/// A verified certificate at the other end of a connection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
pub struct PeerCertificate {
    /// [`CertificatePurpose::Kafka`] for a Kafka client, otherwise [`CertificatePurpose::Node`].
    pub purpose: CertificatePurpose,
    /// Its holder, such as `node 1`, `client loader` or `user alice`.
    pub holder: String,
    /// Its id.
    pub id: CertificateId,
    /// The trusted authority that has issued it.
    pub authority: CertificateId,
}

/// A certificate that a node presents, and the authorities that it trusts on the same connections.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct OwnCertificate {
    /// Who checks it.
    pub purpose: CertificatePurpose,
    /// Its id.
    pub id: CertificateId,
    /// The certificate in DER, then those of intermediate authorities. A node need not know the issuer of a
    /// certificate for hosts, so the reader checks that.
    pub chain: Vec<Vec<u8>>,
    /// The authorities whose clients the node accepts. Empty if clients need no certificate.
    pub trusted: Vec<CertificateId>,
}

/// The certificates that one running node uses and sees now.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CertificateStatus {
    /// The node.
    pub node: NodeId,
    /// Its own certificates.
    pub own: Vec<OwnCertificate>,
    /// The certificates of the connected clients, each once. At most [`CLIENTS_LISTED_MAX`].
    pub clients: Vec<PeerCertificate>,
    /// Whether `clients` has all of them.
    pub is_complete: bool,
}

impl CertificateStatus {
    /// The node's own certificate for `purpose`, if it has one.
    #[must_use]
    pub fn own(&self, purpose: CertificatePurpose) -> Option<&OwnCertificate> {
        self.own.iter().find(|own| own.purpose == purpose)
    }
}
