//! Configuration errors. Every message names the key, its value, where the value comes from, and
//! the allowed values.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use tidelog_wire::codes::Coded;

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names explain the variants")]
pub enum Origin {
    Default,
    Program,
    File { path: PathBuf, line: usize },
    Variable(String),
    Flag(String),
    Cluster,
}

impl fmt::Display for Origin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => write!(out, "default"),
            Self::Cluster => write!(out, "cluster settings"),
            Self::Program => write!(out, "`Builder::set`"),
            Self::File { path, line } => write!(out, "{} line {line}", path.display()),
            Self::Variable(name) => write!(out, "environment variable {name}"),
            Self::Flag(name) => write!(out, "flag --{name}"),
        }
    }
}

/// Why the configuration was rejected. Nothing was started, opened or written.
#[derive(Debug, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the variants")]
pub enum ConfigError {
    #[error(
        "E2201 {origin}: unknown key `{key}`{}; `tidelogd --print-config-reference` lists all keys",
        suggestion.as_ref().map(|name| format!(", did you mean `{name}`?")).unwrap_or_default()
    )]
    UnknownKey { key: String, origin: Origin, suggestion: Option<String> },
    #[error("E2202 {}: cannot read the configuration: {source}; pass another file with --config", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("E2203 {} line {line}: not TOML: {reason}", path.display())]
    NotToml { path: PathBuf, line: usize, reason: String },
    #[error("E2204 {origin}: key `{key}` cannot be `{value}`; allowed: {allowed}")]
    BadValue { key: Box<str>, value: String, origin: Origin, allowed: String },
    #[error("E2205 {origin}: key `{key}` cannot be `{value}` here: {because}; allowed: {allowed}")]
    Contradiction {
        /// The key to change.
        key: Box<str>,
        value: String,
        origin: Origin,
        /// The other key, and why it conflicts.
        because: String,
        allowed: String,
    },
    /// An address that other machines could use without authentication.
    #[error("E2206 {origin}: key `{key}` would open {address}, which is not a loopback address: {because}")]
    Exposed {
        /// The key to change.
        key: &'static str,
        address: SocketAddr,
        origin: Origin,
        because: &'static str,
    },
    /// Wrong flags, or a request for help or the version. The text comes from clap.
    #[error("{0}")]
    #[code(none)]
    Usage(Box<clap::Error>),
}
