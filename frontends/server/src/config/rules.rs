//! The syntax of configuration values: one [`Rule`] for each kind of value.
//!
//! A rule parses a text, describes the texts that it accepts, and prints a value as a text that it
//! would accept again. Flags, variables and files all provide texts, so a value means the same in
//! each of them.
//!
//! Not here: rules between keys (see `super::check`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;

use tidelog_messages::access::Principal;
use tidelog_wire::address::{self, Host};
use tidelog_wire::cluster_name::ClusterName;
use tidelog_wire::ids::NodeId;
use tidelog_wire::zones::{ZONE_NAME_RULE, is_zone_name};

use crate::listeners::ListenerMap;

/// Parses, describes and prints the values of a key.
pub(super) trait Rule {
    /// The parsed value.
    type Value;
    /// Parses `text`, or returns `None` if it is not allowed.
    fn parse(&self, text: &str) -> Option<Self::Value>;
    /// Prints `value` as a text that [`Rule::parse`] accepts.
    fn show(&self, value: &Self::Value) -> String;
    /// Describes the allowed texts. The description ends a sentence.
    fn allowed(&self) -> String;

    /// Whether the file may contain the value without quotes, as for numbers.
    fn is_bare(&self) -> bool {
        false
    }

    /// Whether the value is a path. A relative path in a file is relative to the directory of the
    /// file.
    fn is_path(&self) -> bool {
        false
    }
}

/// A whole number between two inclusive bounds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Number {
    pub(super) min: u64,
    pub(super) max: u64,
}

impl Rule for Number {
    type Value = u64;

    fn parse(&self, text: &str) -> Option<u64> {
        digits(text).filter(|number| (self.min..=self.max).contains(number))
    }

    fn show(&self, value: &u64) -> String {
        value.to_string()
    }

    fn allowed(&self) -> String {
        format!("a whole number from {} to {}", self.min, self.max)
    }

    fn is_bare(&self) -> bool {
        true
    }
}

/// A decimal number from 0 to 1. Its value is in millionths.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ratio;

impl Rule for Ratio {
    type Value = u64;

    fn parse(&self, text: &str) -> Option<u64> {
        let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
        let is_plain = !whole.is_empty() && (1..=6).contains(&fraction.len()) && !text.contains('_');
        digits(&format!("{whole}{fraction:0<6}")).filter(|millionths| is_plain && *millionths <= 1_000_000)
    }

    fn show(&self, value: &u64) -> String {
        let text = format!("{}.{:06}", value / 1_000_000, value % 1_000_000);
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    }

    fn allowed(&self) -> String {
        "a number from 0 to 1, with at most 6 decimal places".to_owned()
    }

    fn is_bare(&self) -> bool {
        true
    }
}

/// A number of bytes between two inclusive bounds, with or without a unit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bytes {
    pub(super) min: u64,
    pub(super) max: u64,
}

/// Units of [`Bytes`], the largest first.
const UNITS: [(&str, u64); 3] = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];

impl Rule for Bytes {
    type Value = u64;

    fn parse(&self, text: &str) -> Option<u64> {
        let (number, unit) = UNITS
            .iter()
            .find_map(|(name, size)| text.strip_suffix(name).map(|rest| (rest.trim_end(), *size)))
            .unwrap_or((text, 1));
        digits(number)?.checked_mul(unit).filter(|bytes| (self.min..=self.max).contains(bytes))
    }

    fn show(&self, value: &u64) -> String {
        let unit = UNITS.iter().find(|(_, size)| *value >= *size && value.is_multiple_of(*size));
        unit.map_or_else(|| value.to_string(), |(name, size)| format!("{}{name}", value / size))
    }

    fn allowed(&self) -> String {
        format!(
            "bytes from {} to {}, as a number or with KiB, MiB or GiB",
            self.show(&self.min),
            self.show(&self.max)
        )
    }
}

/// A time between two inclusive bounds, in milliseconds. It needs a unit: `ms`, `s`, `m` or `h`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Millis {
    pub(super) min: u64,
    pub(super) max: u64,
}

/// Units of [`Millis`], the largest first.
const TIME_UNITS: [(&str, u64); 4] = [("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

impl Rule for Millis {
    type Value = u64;

    fn parse(&self, text: &str) -> Option<u64> {
        let with =
            |(name, size): &(&str, u64)| digits(text.strip_suffix(name)?.trim_end())?.checked_mul(*size);
        TIME_UNITS.iter().find_map(with).filter(|millis| (self.min..=self.max).contains(millis))
    }

    fn show(&self, value: &u64) -> String {
        let (name, size) =
            TIME_UNITS.into_iter().find(|(_, size)| value.is_multiple_of(*size)).unwrap_or(("ms", 1));
        format!("{}{name}", value / size)
    }

    fn allowed(&self) -> String {
        format!("a time from {} to {}, with ms, s, m or h", self.show(&self.min), self.show(&self.max))
    }
}

fn digits(text: &str) -> Option<u64> {
    let plain = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'_');
    let edged = text.starts_with('_') || text.ends_with('_');
    if plain && !edged { text.replace('_', "").parse().ok() } else { None }
}

/// A file or directory.
#[derive(Clone, Copy, Debug)]
pub(super) struct FilePath;

impl Rule for FilePath {
    type Value = PathBuf;

    fn parse(&self, text: &str) -> Option<PathBuf> {
        (!text.is_empty() && !text.contains('\0')).then(|| PathBuf::from(text))
    }

    fn show(&self, value: &PathBuf) -> String {
        value.display().to_string()
    }

    fn allowed(&self) -> String {
        "a path; in a file it is relative to the file's directory".to_owned()
    }

    fn is_path(&self) -> bool {
        true
    }
}

/// A value that its type parses and prints, with a description of the allowed texts.
#[derive(Clone, Copy, Debug)]
pub(super) struct ParsedRule<T> {
    parse: fn(&str) -> Option<T>,
    allowed: &'static str,
}

impl<T: FromStr> ParsedRule<T> {
    const fn new(allowed: &'static str) -> Self {
        Self { parse: |text| text.parse().ok(), allowed }
    }
}

/// Host names are not allowed, because the listening address must not depend on a resolver.
pub(super) const ADDRESS: ParsedRule<SocketAddr> =
    ParsedRule::new("an IP address and a port, such as 127.0.0.1:7400 or [::1]:7400");
pub(super) const IP: ParsedRule<IpAddr> = ParsedRule::new("an IP address, such as 127.0.0.1 or ::1");
/// The host that other machines use to reach this one. They resolve the name when they connect;
/// this node does not.
pub(super) const REACHED: ParsedRule<Host> =
    ParsedRule::new("a host name or an IP address, such as tidelog-0.tidelog, 10.0.0.1 or ::1");
/// A host as in [`REACHED`], and a port.
pub(super) const REACHED_ADDRESS: ParsedRule<address::Address> =
    ParsedRule::new("a host name or an IP address, and a port, such as kafka-0.example.com:9092");

/// The URL of an object store. It never contains credentials.
pub(super) const STORE_URL: ParsedRule<String> = ParsedRule {
    parse: |text| text.contains("://").then(|| text.to_owned()),
    allowed: "a URL such as s3://BUCKET/FOLDER or file:///DIRECTORY",
};

/// The URL of an HTTP server. It has no credentials, because logs show it.
pub(super) const HTTP_URL: ParsedRule<String> = ParsedRule {
    parse: |text| {
        let url: http::Uri = text.parse().ok()?;
        let is_http = matches!(url.scheme_str(), Some("http" | "https"));
        (is_http && !url.authority()?.as_str().contains('@')).then(|| text.to_owned())
    },
    allowed: "a URL that begins with http:// or https://, without a password",
};

pub(super) const SHELL_COMMAND: ParsedRule<String> = ParsedRule {
    parse: |text| (!text.contains(['\0', '\n'])).then(|| text.to_owned()),
    allowed: "one line for `/bin/sh -c`",
};

/// The user of a basic login of HTTP.
pub(super) const USER: ParsedRule<String> = ParsedRule {
    parse: |text| (!text.contains(':')).then(|| text.to_owned()),
    allowed: "a name without `:`",
};

/// The claim `iss` of tokens. It has no password, because logs and clients see it.
pub(super) const ISSUER: ParsedRule<String> = ParsedRule {
    parse: |text| {
        one_line(text).filter(|text| !text.rsplit_once('@').is_some_and(|(login, _)| login.contains(':')))
    },
    allowed: "a URL without a password, or another name",
};
/// The address of the keys of an issuer.
pub(super) const KEYS_URL: ParsedRule<String> = ParsedRule {
    parse: |text| private_url(text.split_once('?').map_or(text, |(path, _)| path)).and(one_line(text)),
    allowed: "a URL that begins with https://, or with http:// for a loopback address",
};
/// The address of the console. Its links begin at the root.
pub(super) const ORIGIN_URL: ParsedRule<String> = ParsedRule {
    parse: |text| private_url(text).filter(|url| url.trim_end_matches('/').matches('/').count() == 2),
    allowed: "a URL without a path that begins with https://, or with http:// for a loopback address",
};
pub(super) const TEXT: ParsedRule<String> = ParsedRule { parse: one_line, allowed: "a text" };
pub(super) const TEXTS: List<String> =
    List(ParsedRule { parse: one_line, allowed: "texts, separated by commas; in a file also a list" });
pub(super) const JSON_POINTER: ParsedRule<String> = ParsedRule {
    parse: |text| one_line(text).filter(|text| text.starts_with('/')),
    allowed: "a JSON pointer such as /realm_access/roles, with ~1 for a / in a name",
};
pub(super) const USER_PREFIX: ParsedRule<String> = ParsedRule {
    parse: |text| Principal::is_name(text).then(|| text.to_owned()),
    allowed: "visible ASCII characters without `*` and `,`",
};

fn one_line(text: &str) -> Option<String> {
    (!text.is_empty() && !text.contains(char::is_control)).then(|| text.to_owned())
}

pub(super) fn private_url(text: &str) -> Option<String> {
    let is_plain =
        (text.starts_with("https://") || text.starts_with("http://")) && !text.contains(['?', '#']);
    (is_plain && tidelog_oidc::is_private_url(text)).then(|| text.to_owned())
}

impl<T: ToString> Rule for ParsedRule<T> {
    type Value = T;

    fn parse(&self, text: &str) -> Option<T> {
        (self.parse)(text)
    }

    fn show(&self, value: &T) -> String {
        value.to_string()
    }

    fn allowed(&self) -> String {
        self.allowed.to_owned()
    }
}

/// Different values, separated by commas.
#[derive(Clone, Copy, Debug)]
pub(super) struct List<T>(ParsedRule<T>);

/// Most values in a list.
const LIST_MAX: usize = 100;
/// Longest name in DNS.
const HOST_BYTES_MAX: usize = 253;

/// Principals, as in the rules of the catalogue.
pub(super) const PRINCIPALS: List<Principal> = List(ParsedRule {
    parse: administrator,
    allowed: "`anonymous`, `client:NAME` and `user:NAME`, separated by commas; a `*` at the end of a name stands for any rest; in \
     a file also a list",
});
pub(super) const ADDRESS_RANGES: List<tidelog_messages::access::AddressRange> = List(ParsedRule {
    parse: |text| text.parse().ok(),
    allowed: "IP addresses and networks such as 10.0.0.0/8, separated by commas; in a file also a list",
});
pub(super) const HOST_NAMES: List<String> = List(ParsedRule {
    parse: host_name,
    allowed: "host names without ports, separated by commas, such as tidelog.example.com; in a file also a list",
});

/// No role, because no denial could stop the tokens that have it.
fn administrator(text: &str) -> Option<Principal> {
    text.parse().ok().filter(|principal| !matches!(principal, Principal::Role(_)))
}

pub(super) const ZONE: ParsedRule<String> = ParsedRule { parse: zone_name, allowed: ZONE_NAME_RULE };
pub(super) const ZONES: List<String> = List(ParsedRule {
    parse: zone_name,
    allowed: "names as for `zone`, separated by commas; in a file also a list",
});

pub(super) const CLUSTER_NAME: ParsedRule<ClusterName> =
    ParsedRule { parse: |text| text.parse().ok(), allowed: ClusterName::RULE };

fn zone_name(text: &str) -> Option<String> {
    is_zone_name(text).then(|| text.to_owned())
}

/// A host name in lower case.
fn host_name(text: &str) -> Option<String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
    let is_name = text.len() <= HOST_BYTES_MAX && text.bytes().all(is_allowed);
    is_name.then(|| text.to_ascii_lowercase())
}

impl<T: Ord + ToString> Rule for List<T> {
    type Value = BTreeSet<T>;

    fn parse(&self, text: &str) -> Option<Self::Value> {
        let values = text.split(',').map(str::trim).filter(|value| !value.is_empty());
        let values: Option<BTreeSet<T>> =
            values.take(LIST_MAX + 1).map(|value| self.0.parse(value)).collect();
        values.filter(|values| values.len() <= LIST_MAX)
    }

    fn show(&self, value: &Self::Value) -> String {
        value.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }

    fn allowed(&self) -> String {
        self.0.allowed()
    }
}

/// Yes or no, as in TOML.
pub(super) const YES_NO: Choice<bool> = Choice(&[("true", true), ("false", false)]);

/// One of several words.
#[derive(Clone, Copy, Debug)]
pub(super) struct Choice<T: 'static>(pub(super) &'static [(&'static str, T)]);

impl<T: Copy + PartialEq> Rule for Choice<T> {
    type Value = T;

    fn parse(&self, text: &str) -> Option<T> {
        self.0.iter().find(|(word, _)| *word == text).map(|(_, value)| *value)
    }

    fn show(&self, value: &T) -> String {
        self.0.iter().find(|(_, own)| own == value).map(|(word, _)| (*word).to_owned()).unwrap_or_default()
    }

    fn allowed(&self) -> String {
        let words: Vec<_> = self.0.iter().map(|(word, _)| *word).collect();
        format!("one of {}", words.join(", "))
    }
}

/// A value of another rule for each listener for Kafka clients.
#[derive(Clone, Copy, Debug)]
pub(super) struct PerListener<R>(pub(super) R);

impl<R: Rule> Rule for PerListener<R> {
    type Value = ListenerMap<R::Value>;

    fn parse(&self, text: &str) -> Option<Self::Value> {
        ListenerMap::parse_with(text, |value| self.0.parse(value))
    }

    fn show(&self, value: &Self::Value) -> String {
        value.show_with(|value| self.0.show(value))
    }

    fn allowed(&self) -> String {
        format!(
            "empty, or {}; for several listeners NAME=VALUE for each, separated by commas",
            self.0.allowed()
        )
    }
}

/// The nodes of the cluster, with their addresses for other nodes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Peers;

/// Most nodes in a list.
const PEERS_MAX: usize = 1000;

impl Rule for Peers {
    type Value = BTreeMap<NodeId, address::Address>;

    fn parse(&self, text: &str) -> Option<Self::Value> {
        let mut peers = BTreeMap::new();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let (node, address) = part.split_once('=')?;
            let node = Number { min: 0, max: NODE_MAX }.parse(node.trim())?;
            let former = peers.insert(NodeId(node), address.trim().parse().ok()?);
            if former.is_some() || peers.len() > PEERS_MAX {
                return None;
            }
        }
        Some(peers)
    }

    fn show(&self, value: &Self::Value) -> String {
        let parts: Vec<_> = value.iter().map(|(node, address)| format!("{node}={address}")).collect();
        parts.join(",")
    }

    fn allowed(&self) -> String {
        "NODE=HOST:PORT for each node once, HOST being a host name or an IP address, separated by commas, such as \
         0=10.0.0.1:7401,1=tidelog-1.tidelog:7401; in a file also a list of such texts, or of tables { node = 0, address = \
         \"10.0.0.1:7401\" }"
            .to_owned()
    }
}

/// The highest node id. The ports of a node are derived from its id.
pub(super) const NODE_MAX: u64 = 6_000;

/// An optional value of another rule.
#[derive(Clone, Copy, Debug)]
pub(super) struct OptionalRule<R>(pub(super) R);

impl<R: Rule> Rule for OptionalRule<R> {
    type Value = Option<R::Value>;

    fn parse(&self, text: &str) -> Option<Self::Value> {
        if text.is_empty() { Some(None) } else { self.0.parse(text).map(Some) }
    }

    fn show(&self, value: &Self::Value) -> String {
        value.as_ref().map(|value| self.0.show(value)).unwrap_or_default()
    }

    fn allowed(&self) -> String {
        format!("empty, or {}", self.0.allowed())
    }

    fn is_path(&self) -> bool {
        self.0.is_path()
    }
}
