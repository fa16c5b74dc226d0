//! Creates and parses the names in certificates.

use std::fmt;

use tidelog_wire::ids::{ClusterId, NodeId};

use crate::{Result, TlsError};

const SUFFIX: &str = "tidelog";
/// A DNS label has at most 63 characters, and `client-` takes 7 of them.
const CLIENT_NAME_MAX: usize = 56;

/// Holder of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    /// The authority itself.
    Authority,
    /// A node of the cluster.
    Node(NodeId),
    /// A client with this name.
    Client(String),
}

impl fmt::Display for Holder {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Authority => out.write_str("the authority"),
            Self::Node(node) => write!(out, "node {node}"),
            Self::Client(name) => write!(out, "client {name}"),
        }
    }
}

/// Name in a node's certificate. Use it as server name to connect to the node.
#[must_use]
pub fn node_name(node: NodeId, cluster: ClusterId) -> String {
    format!("node-{node}.{}", domain(cluster))
}

/// Name in a client's certificate.
///
/// # Errors
/// [`TlsError::ClientName`] unless `name` is 1..=56 of `a-z`, `0-9` and inner `-`.
pub fn client_name(name: &str, cluster: ClusterId) -> Result<String> {
    let plain = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
    if !plain || name.is_empty() || name.len() > CLIENT_NAME_MAX || name.ends_with('-') {
        return Err(TlsError::ClientName { name: name.to_owned() });
    }
    Ok(format!("client-{name}.{}", domain(cluster)))
}

/// Name in the authority's own certificate. It contains the cluster id.
pub(crate) fn authority_name(cluster: ClusterId) -> String {
    format!("ca.{}", domain(cluster))
}

/// The suffix of all names of a cluster.
pub(crate) fn domain(cluster: ClusterId) -> String {
    format!("{cluster}.{SUFFIX}")
}

/// Parses a name. Returns `None` if it is not a tidelog name.
pub(crate) fn parse(name: &str) -> Option<(Holder, ClusterId)> {
    let (label, rest) = name.split_once('.')?;
    let cluster = rest.strip_suffix(SUFFIX)?.strip_suffix('.')?.parse().ok()?;
    let holder = if label == "ca" {
        Holder::Authority
    } else if let Some(node) = label.strip_prefix("node-") {
        Holder::Node(NodeId(node.parse().ok()?))
    } else {
        Holder::Client(label.strip_prefix("client-")?.to_owned())
    };
    Some((holder, cluster))
}
