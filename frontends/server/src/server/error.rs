//! Errors that keep a node from starting or running.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use tidelog_engine::directory::identity::IdentityError;
use tidelog_engine::encryption::KeySourceError;
use tidelog_tls::TlsError;
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::NodeId;

use crate::config::ConfigError;

/// Why the node does not run.
#[derive(Debug, thiserror::Error, Coded)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages explain the variants")]
pub enum ServerError {
    #[error(transparent)]
    Configuration(Box<ConfigError>),
    /// An address is in use, or does not belong to this machine.
    #[error("E2208 key `{key}`: cannot open {address}: {source}; free the address, or configure another one")]
    Address { key: &'static str, address: SocketAddr, source: io::Error },
    /// A file that the configuration names, or one in the data directory.
    #[error("E2209 {path}: cannot {action}: {source}; check the path and its permissions, then start again")]
    File { path: PathBuf, action: &'static str, source: io::Error },
    #[error(
        "E2210 {path}: the data directory is not formatted, and this node has --resume or no `peers`; if it has data, correct \
         `data_dir`; otherwise list all nodes in `peers` and start it without a flag"
    )]
    NotFormatted { path: PathBuf },
    #[error(
        "E2220 {path}: line {line} is not a user's name with the keys of a password: install the bundle of \
         `tidelog cluster init` again, or remove `access.first_users` from the configuration"
    )]
    FirstUsers { path: PathBuf, line: usize },
    #[error(
        "E2213 --join and --rejoin need another node of the cluster: list the cluster's nodes in `peers`, and configure a certificate of \
         the cluster's authority (tls.ca, tls.cert, tls.key)"
    )]
    NobodyToJoin,
    #[error(
        "E2211 {path}: the certificate belongs to {found}, but the configuration says node {expected}: correct `node` or \
         `tls.cert`"
    )]
    WrongCertificate { path: PathBuf, found: String, expected: NodeId },
    #[cfg(feature = "schemas")]
    #[error(
        "E2292 no authority can verify the schema registry: {reason}; set `schemas.ca` to the certificate of its authority"
    )]
    RegistryTls { reason: String },
    #[error(
        "E2730 no authority can verify the OIDC provider: {reason}; set `oidc.ca` to the certificate of its authority"
    )]
    ProviderTls { reason: String },
    #[error(
        "E2642 {path}: the master keys are inside of {folder}, so each copy of the records has them too: move the file to \
         another disk, and correct `encryption.key_file`"
    )]
    KeysBesideRecords { path: PathBuf, folder: PathBuf },
    #[error(transparent)]
    KeySource(#[from] KeySourceError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Downgrade(#[from] tidelog_node::downgrade::DowngradeRefused),
    #[error(transparent)]
    Format(#[from] tidelog_engine::directory::OpenError),
    #[error(transparent)]
    Node(#[from] tidelog_node::runtime::StartError),
    #[error(
        "E2207 the {front_end} front-end cannot serve: {source}; free its address, or configure another one"
    )]
    FrontEnd { front_end: &'static str, source: io::Error },
    #[error(
        "E2753 the {front_end} front-end has ended: {how}; the node has stopped, and no acknowledged record is lost: \
         correct the front-end, and start the node again"
    )]
    FrontEndEnded { front_end: &'static str, how: String },
    #[error(
        "E2754 the node has ended, because it no longer knows what is durable; no acknowledged record is lost: start it \
         again to recover. The cause: {reason}"
    )]
    Failed { reason: String },
    #[error(
        "E2755 the stop exceeds stop_seconds ({seconds} s) and is interrupted; no acknowledged record is lost: check the \
         disk and the other nodes, or raise `stop_seconds`"
    )]
    StopCutShort { seconds: u64 },
    #[error(
        "E2758 {path}: the node has stopped, but its data directory is still in use after {seconds} s; no acknowledged record \
         is lost: check the disk, and that no other node uses the directory"
    )]
    StillInUse { path: PathBuf, seconds: u64 },
    #[error(transparent)]
    Archive(#[from] tidelog_archive::ObjectError),
    #[error("E2212 cannot {action}: {source}; check the limits of the process, then start again")]
    System { action: &'static str, source: io::Error },
}

impl From<ConfigError> for ServerError {
    fn from(error: ConfigError) -> Self {
        Self::Configuration(Box::new(error))
    }
}

impl ServerError {
    /// Whether a later start may succeed without any change, for example once the network is up.
    #[must_use]
    pub const fn may_pass(&self) -> bool {
        use tidelog_node::runtime::StartError::Thread;
        matches!(
            self,
            Self::Address { .. }
                | Self::FrontEnd { .. }
                | Self::System { .. }
                | Self::Node(Thread { .. })
                | Self::KeySource(KeySourceError::Command { .. })
        )
    }
}
