//! Listeners for Kafka clients. A node may have several, for example one for clients inside a
//! container network and one for clients outside of it.
//!
//! A listener has an address, an advertised address and a [`Security`]. The configuration, the
//! catalogue and `addresses.json` all write such values in one format:
//!
//! | text | meaning |
//! |---|---|
//! | `10.0.0.1:9092` | the value of a listener without a name |
//! | `10.0.0.1:9092,outside=0.0.0.0:9094` | a value for each listener. One of them may have no name |
//!
//! Listeners with the same name on different nodes belong together: a client that uses `outside` on
//! one node gets the addresses of `outside` for all nodes. So a second listener needs a name, and the
//! first one keeps its own: clients of the first one notice nothing while node after node restarts.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::str::FromStr;

/// Most listeners of a node.
const LISTENERS_MAX: usize = 16;
/// Longest name of a listener.
const NAME_BYTES_MAX: usize = 32;

/// The name of a listener. One listener of a node may have an empty one.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListenerName(String);

/// A value for each listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenerMap<T>(pub BTreeMap<ListenerName, T>);

impl<T> Deref for ListenerMap<T> {
    type Target = BTreeMap<ListenerName, T>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<T> ListenerMap<T> {
    /// The same listeners with other values, or the first error.
    pub(crate) fn try_map<U, E>(&self, value: impl Fn(&T) -> Result<U, E>) -> Result<ListenerMap<U>, E> {
        self.iter()
            .map(|(name, own)| Ok((name.clone(), value(own)?)))
            .collect::<Result<_, E>>()
            .map(ListenerMap)
    }

    /// The same listeners with other values.
    pub(crate) fn map<U>(&self, mut value: impl FnMut(&ListenerName, &T) -> U) -> ListenerMap<U> {
        ListenerMap(self.iter().map(|(name, own)| (name.clone(), value(name, own))).collect())
    }

    /// Parses the format above. `value` parses one value. `None` if a value or a name is invalid, or if
    /// two listeners have the same name.
    pub(crate) fn parse_with(text: &str, value: impl Fn(&str) -> Option<T>) -> Option<Self> {
        let mut all = BTreeMap::new();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let (name, own) = match part.split_once('=') {
                Some((name, own)) => (parse_name(name.trim())?, own.trim()),
                None => (ListenerName::default(), part),
            };
            let former = all.insert(name, value(own)?);
            if former.is_some() || all.len() > LISTENERS_MAX {
                return None;
            }
        }
        Some(Self(all))
    }

    /// Writes the format above. `value` writes one value.
    pub(crate) fn show_with(&self, value: impl Fn(&T) -> String) -> String {
        let part = |(name, own): (&ListenerName, &T)| match name.0.as_str() {
            "" => value(own),
            name => format!("{name}={}", value(own)),
        };
        self.iter().map(part).collect::<Vec<_>>().join(",")
    }
}

fn parse_name(text: &str) -> Option<ListenerName> {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_name = (1..=NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_plain);
    is_name.then(|| ListenerName(text.to_owned()))
}

impl<T: FromStr> FromStr for ListenerMap<T> {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        Self::parse_with(text, |value| value.parse().ok()).ok_or(())
    }
}

impl<T: fmt::Display> fmt::Display for ListenerMap<T> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.show_with(T::to_string))
    }
}

impl<T: fmt::Display> serde::Serialize for ListenerMap<T> {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

/// How a listener protects connections and learns who a client is.
///
/// There is no variant with encryption alone. Without authentication, everyone who reaches the port
/// can read, write and delete everything, and encryption would only hide that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Security {
    /// Nothing is encrypted, and clients are anonymous.
    #[default]
    Plaintext,
    /// Nothing is encrypted. Clients have a password, and prove it by SCRAM.
    SaslPlaintext,
    /// TLS. Clients have a certificate.
    Tls,
    /// TLS. Clients have a password.
    SaslTls,
}

impl Security {
    /// Each value with its name in the configuration.
    pub(crate) const NAMES: &[(&str, Self)] = &[
        ("plaintext", Self::Plaintext),
        ("sasl_plaintext", Self::SaslPlaintext),
        ("tls", Self::Tls),
        ("sasl_tls", Self::SaslTls),
    ];

    /// Whether connections are encrypted. Encrypted listeners also authenticate their clients, so only
    /// they may be open to other machines.
    #[must_use]
    pub const fn has_tls(self) -> bool {
        matches!(self, Self::Tls | Self::SaslTls)
    }

    /// Whether clients authenticate themselves with a password.
    #[must_use]
    pub const fn has_passwords(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslTls)
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    fn parse(text: &str) -> Option<ListenerMap<SocketAddr>> {
        text.parse().ok()
    }

    /// Regression: a second listener for Kafka clients needed a new name for the first one. While the nodes
    /// restarted one after the other, clients saw only a part of them.
    #[test]
    fn one_listener_needs_no_name_and_all_names_differ() {
        for text in
            ["", "10.0.0.1:1", "a=10.0.0.1:1", "in-1=10.0.0.1:1,out=[::1]:2", "10.0.0.1:1,out=[::1]:2"]
        {
            assert_eq!(parse(text).unwrap().to_string(), text);
        }

        assert_eq!(parse(" b = 10.0.0.1:1 , a=10.0.0.1:2,"), parse("a=10.0.0.1:2,b=10.0.0.1:1"));
        for wrong in
            ["10.0.0.1:1,10.0.0.1:2", "a=10.0.0.1:1,a=10.0.0.1:2", "=10.0.0.1:1", "A=10.0.0.1:1", "a=", "a"]
        {
            assert_eq!(parse(wrong), None, "{wrong}");
        }

        let many: Vec<_> = (0..=LISTENERS_MAX).map(|number| format!("l{number}=10.0.0.1:1")).collect();
        assert_eq!(parse(&many.join(",")), None);
    }
}
