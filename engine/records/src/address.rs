//! Network addresses in configurations and on command lines: an IP address or a host name, with a
//! port.
//!
//! Only the syntax is checked here. Callers resolve a host name again for each connection attempt,
//! because a machine may get a new IP address and keep its name.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

/// Longest host name in bytes. The catalogue stores an address in at most 255 bytes, port included.
const NAME_BYTES_MAX: usize = 249;
/// Longest label of a host name, in bytes.
const LABEL_BYTES_MAX: usize = 63;

/// The text is neither an IP address nor a host name, or the port is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not an IP address or a host name, or the port is missing")]
pub struct InvalidAddress;

/// A host name, in lower case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostName(String);

impl HostName {
    /// The name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for HostName {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        // A trailing dot marks a fully qualified name: the resolver applies no search list.
        let labels = text.strip_suffix('.').unwrap_or(text);
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
        let is_label = |label: &str| {
            (1..=LABEL_BYTES_MAX).contains(&label.len())
                && label.bytes().all(is_plain)
                && !label.starts_with('-')
                && !label.ends_with('-')
        };

        // `10.0.0.300` and `127.1` are mistyped IP addresses, not host names.
        let is_number =
            labels.rsplit('.').next().is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit()));
        let is_name = text.len() <= NAME_BYTES_MAX && labels.split('.').all(is_label) && !is_number;
        is_name.then(|| Self(text.to_ascii_lowercase())).ok_or(InvalidAddress)
    }
}

/// A machine: its IP address, or a host name to resolve.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    /// An IP address.
    Ip(IpAddr),
    /// A host name.
    Name(HostName),
}

impl FromStr for Host {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        text.parse().map(Self::Ip).or_else(|_| text.parse().map(Self::Name))
    }
}

impl fmt::Display for Host {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) => ip.fmt(out),
            Self::Name(name) => out.write_str(&name.0),
        }
    }
}

/// Where a server listens: `10.0.0.1:7401`, `[::1]:7401` or `tidelog-0.tidelog:7401`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Address {
    /// An IP address and a port.
    Ip(SocketAddr),
    /// A host name and a port.
    Name(HostName, u16),
}

impl Address {
    /// The address of `port` on `host`.
    #[must_use]
    pub fn new(host: Host, port: u16) -> Self {
        match host {
            Host::Ip(ip) => Self::Ip(SocketAddr::new(ip, port)),
            Host::Name(name) => Self::Name(name, port),
        }
    }

    /// The address without its port.
    #[must_use]
    pub fn host(&self) -> Host {
        match self {
            Self::Ip(address) => Host::Ip(address.ip()),
            Self::Name(name, _) => Host::Name(name.clone()),
        }
    }

    /// The port.
    #[must_use]
    pub const fn port(&self) -> u16 {
        match self {
            Self::Ip(address) => address.port(),
            Self::Name(_, port) => *port,
        }
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self::Ip(address)
    }
}

impl FromStr for Address {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        if let Ok(address) = text.parse() {
            return Ok(Self::Ip(address));
        }

        let (name, port) = text.rsplit_once(':').ok_or(InvalidAddress)?;
        let is_number = port.bytes().all(|byte| byte.is_ascii_digit());
        let port = port.parse().ok().filter(|_| is_number).ok_or(InvalidAddress)?;
        Ok(Self::Name(name.parse()?, port))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(out),
            Self::Name(name, port) => write!(out, "{}:{port}", name.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_ip_addresses_print_as_they_were_parsed() {
        for text in [
            "10.0.0.1:7401",
            "[::1]:7401",
            "localhost:0",
            "tidelog-0.tidelog.default.svc.cluster.local.:7401",
            "a_b.example:65535",
            "3com.com:1",
        ] {
            let address: Address = text.parse().unwrap();
            assert_eq!(address.to_string(), text);
            assert_eq!(Address::new(address.host(), address.port()), address);
        }

        let same: Address = "LocalHost:7401".parse().unwrap();
        assert_eq!(same, "localhost:7401".parse().unwrap(), "host names are case-insensitive");
        assert_eq!("::1".parse(), Ok(Host::Ip(IpAddr::from([0, 0, 0, 0, 0, 0, 0, 1]))));
    }

    #[test]
    fn invalid_addresses_are_refused() {
        let long = format!("{}:1", "a.".repeat(130));
        for text in [
            "",
            ":1",
            "localhost",
            "localhost:",
            "localhost:65536",
            "localhost:+1",
            "10.0.0.300:1",
            "127.1:1",
            "a b:1",
            "-a:1",
            "a-:1",
            "a..b:1",
            ".:1",
            "::1:7401",
            "http://a:1",
            "a/b:1",
            "ä:1",
            &long,
        ] {
            assert_eq!(text.parse::<Address>(), Err(InvalidAddress), "{text}");
        }
    }
}
