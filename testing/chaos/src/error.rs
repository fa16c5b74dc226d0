//! Errors that stop a run. Violations that the check of a chaos run finds are no errors, but part of its
//! report.

use std::io;
use std::path::PathBuf;

use tidelog_client::ClientError;
use tidelog_tls::TlsError;
use tidelog_tools::error::CliError;

use crate::disk::MountError;

pub(crate) type Result<T, E = ChaosError> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ChaosError {
    /// The files or the ports of a cluster.
    #[error(transparent)]
    Local(Box<CliError>),
    #[error("{}: cannot be started: {source}; `cargo xtask chaos` builds it first", path.display())]
    Start { path: PathBuf, source: io::Error },
    #[error("the process of node {node} cannot be signalled: {source}")]
    Signal { node: u64, source: io::Error },
    #[error("node {node} exited unexpectedly ({status}); last lines of its log:\n{last_lines}")]
    Ended { node: u64, status: String, last_lines: String },
    #[error("timeout after {seconds} s while waiting until {what}")]
    Late { what: String, seconds: u64 },
    #[error("{}", violations.join("\n"))]
    Broken { violations: Vec<String> },
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Client(Box<ClientError>),
    #[error(transparent)]
    Mount(#[from] MountError),
    #[error("the proxy between the nodes cannot listen: {0}")]
    Proxy(io::Error),
    #[error("`cc` cannot compile the library for wrong clocks: {0}; install a C compiler")]
    Compiler(io::Error),
    #[error("the standard input has no valid command: {0}")]
    Commands(io::Error),
}

impl From<CliError> for ChaosError {
    fn from(error: CliError) -> Self {
        Self::Local(Box::new(error))
    }
}

impl From<ClientError> for ChaosError {
    fn from(error: ClientError) -> Self {
        Self::Client(Box::new(error))
    }
}

impl ChaosError {
    /// One violation, after which the run cannot continue.
    pub(crate) fn broken(violation: String) -> Self {
        Self::Broken { violations: vec![violation] }
    }

    /// Whether the error is a violation by the cluster, and not a limitation of this machine.
    pub(crate) const fn is_finding(&self) -> bool {
        match self {
            Self::Ended { .. } | Self::Late { .. } | Self::Broken { .. } | Self::Client(_) => true,
            Self::Local(_)
            | Self::Start { .. }
            | Self::Signal { .. }
            | Self::Tls(_)
            | Self::Mount(_)
            | Self::Compiler(_)
            | Self::Commands(_)
            | Self::Proxy(_) => false,
        }
    }
}
