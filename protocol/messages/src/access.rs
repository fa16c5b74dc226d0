//! Who may do what: principals, operations, resources, and the rules that connect them.
//!
//! An [`Acl`] allows or denies a principal operations on a resource. Any denial wins. If a name in a
//! rule ends with `*`, the rule holds for all names with that prefix.
//!
//! | type | text |
//! |---|---|
//! | [`Principal`] | `anonymous`, `client:NAME`, `user:NAME`, `role:NAME` |
//! | [`AddressRange`] | `192.0.2.7`, `10.0.0.0/8`, `2001:db8::/32` |
//! | [`Resource`] | `cluster`, `channel:NAME`, `group:NAME`, `transaction:NAME` |
//! | [`Operation`] | `read`, `describe-configs` and others |
//!
//! Users log in with a password. The cluster stores [`UserKeys`] instead of it.
//!
//! Not here: how the keys are computed (`tidelog_tls::scram`), and the decision about a request
//! (`Broker` of the server).

mod rules;

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use bincode::{Decode, Encode};
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::{encode_enum, encode_struct};

use crate::enum_table::enum_table;
pub use rules::{Acl, AddressRange, Attributes, Effect, ROLES_MAX, Roles, RuleKey};

/// Longest name of a principal, in bytes.
pub const PRINCIPAL_NAME_BYTES_MAX: usize = 128;
/// Longest name of a resource, in bytes.
pub const RESOURCE_NAME_BYTES_MAX: usize = 255;
/// Shortest and longest salt of a password, in bytes.
pub const SALT_BYTES: std::ops::RangeInclusive<usize> = 8..=64;
/// Fewest and most rounds of hashing for a password. Some Kafka clients refuse fewer. A node computes
/// them for each login with SASL PLAIN, so more would cost it too much.
pub const ITERATIONS: std::ops::RangeInclusive<u32> = 4096..=65_536;
/// Longest salt or key in a file or a raft entry, in bytes.
const KEY_BYTES_MAX: usize = 64;
/// The same for a key that may be encrypted.
const SEALED_KEY_BYTES_MAX: usize = 128;

encode_enum!(ResourceKind { 1 = Cluster, 2 = Channel, 3 = ConsumerGroup, 4 = Transaction });
encode_struct! {
    KeysChanges { sha256, sha512 }
    Resource { kind, name }
    PasswordKeys {
        iterations,
        salt: list KEY_BYTES_MAX,
        stored_key: list SEALED_KEY_BYTES_MAX,
        server_key: list SEALED_KEY_BYTES_MAX,
    }
    UserKeys { sha256, sha512 }
}

/// A text that does not name a principal, a resource or an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidAccess {
    /// Not a principal.
    #[error(
        "expected `anonymous`, `client:NAME`, `user:NAME` or `role:NAME`; a name has 1 to 128 visible ASCII characters \
         without `,`, and `*` only at its end; a role has 1 to 128 bytes without control characters"
    )]
    Principal,
    /// Not a resource.
    #[error(
        "expected `cluster`, `channel:NAME`, `group:NAME` or `transaction:NAME`; a name has 1 to 255 bytes; `*` at its end \
         stands for any rest"
    )]
    Resource,
    /// Not an operation.
    #[error(
        "expected `all`, or a list of read, write, create, delete, alter, describe, alter-configs, describe-configs"
    )]
    Operation,
    /// Not a range of addresses.
    #[error(
        "expected an IP address, or the first address of a network with its prefix, such as `10.0.0.0/8`; no host name"
    )]
    Range,
}

/// Who sends a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Principal {
    /// A client that did not authenticate itself.
    Anonymous,
    /// The holder of a client certificate.
    Client(String),
    /// A user who logged in with a password or a token.
    User(String),
    /// In a rule: each user whose token has this role.
    Role(String),
}

impl Principal {
    /// Whether a rule for `self` holds for `other`.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Anonymous, Self::Anonymous) => true,
            (Self::Client(rule), Self::Client(name))
            | (Self::User(rule), Self::User(name))
            | (Self::Role(rule), Self::Role(name)) => covers(rule, name),
            (Self::Anonymous | Self::Client(_) | Self::User(_) | Self::Role(_), _) => false,
        }
    }

    /// Whether a user may have this name: 1 to 128 visible ASCII characters except `*` and `,`.
    #[must_use]
    pub fn is_name(name: &str) -> bool {
        let is_allowed = |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'*' | b',');
        (1..=PRINCIPAL_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
    }

    /// Whether a role may have this name: 1 to 128 bytes without control characters. Providers use spaces and commas.
    #[must_use]
    pub fn is_role(name: &str) -> bool {
        (1..=PRINCIPAL_NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control)
    }

    /// Whether a rule can be about `self`.
    #[must_use]
    pub fn is_valid_in_rule(&self) -> bool {
        match self {
            Self::Anonymous => true,
            Self::Role(name) => Self::is_role(name),
            Self::Client(name) | Self::User(name) => {
                let beginning = name.strip_suffix('*').unwrap_or(name);
                name == "*" || Self::is_name(beginning) && name.len() <= PRINCIPAL_NAME_BYTES_MAX
            }
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous => out.write_str("anonymous"),
            Self::Client(name) => write!(out, "client:{name}"),
            Self::User(name) => write!(out, "user:{name}"),
            Self::Role(name) => write!(out, "role:{name}"),
        }
    }
}

impl FromStr for Principal {
    type Err = InvalidAccess;

    fn from_str(text: &str) -> Result<Self, InvalidAccess> {
        let principal = match text.split_once(':') {
            None if text == "anonymous" => Self::Anonymous,
            Some(("client", name)) => Self::Client(name.to_owned()),
            Some(("user", name)) => Self::User(name.to_owned()),
            Some(("role", name)) => Self::Role(name.to_owned()),
            _ => return Err(InvalidAccess::Principal),
        };
        Some(principal).filter(Self::is_valid_in_rule).ok_or(InvalidAccess::Principal)
    }
}

/// The kind (1 byte) and the name, which is empty for `Anonymous`.
impl Field for Principal {
    fn write(&self, out: &mut FieldWriter) {
        match self {
            Self::Anonymous => out.put(&1_u8).text("", 0),
            Self::Client(name) => out.put(&2_u8).put(name),
            Self::User(name) => out.put(&3_u8).put(name),
            Self::Role(name) => out.put(&4_u8).put(name),
        };
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        match (from.get::<u8>(field)?, from.get::<String>("name")?) {
            (1, name) if name.is_empty() => Ok(Self::Anonymous),
            (2, name) => Ok(Self::Client(name)),
            (3, name) => Ok(Self::User(name)),
            (4, name) => Ok(Self::Role(name)),
            _ => Err(MalformedField { field, problem: "unknown" }),
        }
    }
}

/// The kind of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum ResourceKind {
    /// The cluster as a whole: its nodes and settings, and the list of its channels.
    Cluster,
    /// Channels, which Kafka clients call topics.
    Channel,
    /// Consumer groups.
    ConsumerGroup,
    /// Transactional ids.
    Transaction,
}

/// What a rule is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Resource {
    /// Its kind.
    pub kind: ResourceKind,
    /// Its name. Empty for the cluster.
    pub name: String,
}

impl Resource {
    /// The cluster.
    pub const CLUSTER: Self = Self { kind: ResourceKind::Cluster, name: String::new() };

    /// Whether a rule for `self` holds for the resource with this kind and name.
    #[must_use]
    pub fn covers(&self, kind: ResourceKind, name: &str) -> bool {
        self.kind == kind && covers(&self.name, name)
    }

    /// Whether a rule can be about `self`.
    #[must_use]
    pub fn is_valid_in_rule(&self) -> bool {
        match self.kind {
            ResourceKind::Cluster => self.name.is_empty(),
            ResourceKind::Channel | ResourceKind::ConsumerGroup | ResourceKind::Transaction => {
                (1..=RESOURCE_NAME_BYTES_MAX).contains(&self.name.len())
            }
        }
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            ResourceKind::Cluster => out.write_str("cluster"),
            ResourceKind::Channel => write!(out, "channel:{}", self.name),
            ResourceKind::ConsumerGroup => write!(out, "group:{}", self.name),
            ResourceKind::Transaction => write!(out, "transaction:{}", self.name),
        }
    }
}

impl FromStr for Resource {
    type Err = InvalidAccess;

    fn from_str(text: &str) -> Result<Self, InvalidAccess> {
        let (kind, name) = match text.split_once(':') {
            None if text == "cluster" => return Ok(Self::CLUSTER),
            Some(("channel", name)) => (ResourceKind::Channel, name),
            Some(("group", name)) => (ResourceKind::ConsumerGroup, name),
            Some(("transaction", name)) => (ResourceKind::Transaction, name),
            _ => return Err(InvalidAccess::Resource),
        };
        let resource = Self { kind, name: name.to_owned() };
        Some(resource).filter(Self::is_valid_in_rule).ok_or(InvalidAccess::Resource)
    }
}

/// Whether the name in a rule stands for `name`.
fn covers(rule: &str, name: &str) -> bool {
    match rule.strip_suffix('*') {
        Some(beginning) => name.starts_with(beginning),
        None => rule == name,
    }
}

enum_table! {
    /// Something that a principal does with a resource. The meanings are those of Kafka.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
    pub enum Operation {
        /// Reads records, and joins a consumer group.
        Read => "read",
        /// Appends records.
        Write => "write",
        /// Creates channels.
        Create => "create",
        /// Deletes channels, records or consumer groups.
        Delete => "delete",
        /// Changes partitions, nodes, users or rules.
        Alter => "alter",
        /// Sees that the resource exists, and its state.
        Describe => "describe",
        /// Changes settings.
        AlterConfigs => "alter-configs",
        /// Sees settings.
        DescribeConfigs => "describe-configs",
    }

    /// Its name in texts.
    pub const fn name(self);

    /// All operations. The order never changes, because files and raft entries have a bit for each.
    pub const ALL: [Self; 8];
}

/// Operations that a rule allows or denies.
pub type Operations = BTreeSet<Operation>;

/// Operations as they are stored: one bit for each (2 bytes), in the order of [`Operation::ALL`].
#[derive(Debug)]
pub struct OperationBits(pub Operations);

impl Field for OperationBits {
    fn write(&self, out: &mut FieldWriter) {
        let bit = |bits, operation| bits << 1 | u16::from(self.0.contains(operation));
        out.put(&Operation::ALL.iter().rev().fold(0_u16, bit));
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let bits: u16 = from.get(field)?;
        if bits >> Operation::ALL.len() != 0 {
            return Err(MalformedField { field, problem: "unknown" });
        }

        let named = Operation::ALL.into_iter().enumerate().filter(|(place, _)| bits >> place & 1 == 1);
        Ok(Self(named.map(|(_, operation)| operation).collect()))
    }
}

impl Operation {
    /// Whether a rule that allows `granted` allows this operation.
    #[must_use]
    pub fn is_in(self, granted: &Operations) -> bool {
        let implied_by: &[Self] = match self {
            Self::Describe => &[Self::Read, Self::Write, Self::Delete, Self::Alter],
            Self::DescribeConfigs => &[Self::AlterConfigs],
            Self::Read | Self::Write | Self::Create | Self::Delete | Self::Alter | Self::AlterConfigs => &[],
        };
        granted.contains(&self) || implied_by.iter().any(|other| granted.contains(other))
    }

    /// Reads operations from a text such as `read,write`. `all` stands for all of them.
    ///
    /// # Errors
    /// [`InvalidAccess::Operation`].
    pub fn parse_list(text: &str) -> Result<Operations, InvalidAccess> {
        if text == "all" {
            return Ok(Self::ALL.into());
        }

        let named = |name: &str| Self::ALL.into_iter().find(|operation| operation.name() == name.trim());
        text.split(',').map(|name| named(name).ok_or(InvalidAccess::Operation)).collect()
    }

    /// Writes operations as [`Operation::parse_list`] reads them.
    #[must_use]
    pub fn list_text(operations: &Operations) -> String {
        if operations.len() == Self::ALL.len() {
            return "all".to_owned();
        }
        operations.iter().map(|operation| operation.name()).collect::<Vec<_>>().join(",")
    }
}

/// What the cluster stores of a password for one hash function: the keys of SCRAM (RFC 5802). Nobody
/// can log in with them, and the password cannot be read from them.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct PasswordKeys {
    /// Differs between users and between clusters. So equal passwords have different keys.
    pub salt: Vec<u8>,
    /// Rounds of hashing.
    pub iterations: u32,
    /// Proves that a client knows the password.
    pub stored_key: Vec<u8>,
    /// Proves to the client that the node knows the user.
    pub server_key: Vec<u8>,
}

impl fmt::Debug for PasswordKeys {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("PasswordKeys").field("iterations", &self.iterations).finish_non_exhaustive()
    }
}

/// The keys of a user, for the hash functions that Kafka clients use. Kafka's tools set each on its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct UserKeys {
    /// For SHA-256.
    pub sha256: Option<PasswordKeys>,
    /// For SHA-512.
    pub sha512: Option<PasswordKeys>,
}

impl UserKeys {
    /// The keys that exist.
    pub fn iter(&self) -> impl Iterator<Item = &PasswordKeys> {
        self.sha256.iter().chain(&self.sha512)
    }

    /// Whether there are any keys, all sizes are those that the hash functions produce, and within the limits.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let is_valid = |keys: &PasswordKeys, bytes| {
            SALT_BYTES.contains(&keys.salt.len())
                && ITERATIONS.contains(&keys.iterations)
                && [&keys.stored_key, &keys.server_key].iter().all(|key| key.len() == bytes)
        };
        self.iter().next().is_some()
            && self.sha256.iter().all(|keys| is_valid(keys, 32))
            && self.sha512.iter().all(|keys| is_valid(keys, 64))
    }

    /// These keys after `changes`.
    #[must_use]
    pub fn changed(self, changes: KeysChanges) -> Self {
        let after = |old, change| match change {
            KeysChange::Keep => old,
            KeysChange::Remove => None,
            KeysChange::Set(keys) => Some(keys),
        };
        Self { sha256: after(self.sha256, changes.sha256), sha512: after(self.sha512, changes.sha512) }
    }
}

/// What happens to the keys of a user for one hash function.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum KeysChange {
    /// Nothing.
    Keep,
    /// They are removed, if they exist.
    Remove,
    /// These keys replace them.
    Set(PasswordKeys),
}

encode_enum!(KeysChange { 1 = Keep, 2 = Remove, 3 = Set(keys) });

/// A change of [`UserKeys`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct KeysChanges {
    /// For SHA-256.
    pub sha256: KeysChange,
    /// For SHA-512.
    pub sha512: KeysChange,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_read_as_they_are_written() {
        for text in
            ["anonymous", "client:app-1", "client:*", "user:alice@example.com", "user:a:b", "user:ops-*"]
        {
            assert_eq!(text.parse::<Principal>().map(|principal| principal.to_string()), Ok(text.to_owned()));
        }

        for text in ["", "alice", "user:", "user:a*b", "user:a,b", "user:a b", "User:alice", "anonymous:x"] {
            assert_eq!(text.parse::<Principal>(), Err(InvalidAccess::Principal), "{text}");
        }

        for text in ["cluster", "channel:orders", "channel:orders-*", "channel:*", "group:my group"] {
            assert_eq!(text.parse::<Resource>().map(|resource| resource.to_string()), Ok(text.to_owned()));
        }

        for text in ["", "orders", "channel:", "topic:orders", "cluster:x"] {
            assert_eq!(text.parse::<Resource>(), Err(InvalidAccess::Resource), "{text}");
        }

        for text in ["all", "read", "read,write,describe-configs"] {
            let operations = Operation::parse_list(text).unwrap();
            assert_eq!(Operation::list_text(&operations), text);
        }
        for text in ["", "Read", "read,", "everything"] {
            assert_eq!(Operation::parse_list(text), Err(InvalidAccess::Operation), "{text}");
        }
    }

    #[test]
    fn a_name_in_a_rule_covers_itself_or_all_names_with_its_beginning() {
        let principal = |text: &str| text.parse::<Principal>().unwrap();
        for (rule, name, expected) in [
            ("user:alice", "user:alice", true),
            ("user:alice", "user:alice2", false),
            ("user:alice", "client:alice", false),
            ("user:*", "user:alice", true),
            ("user:*", "client:alice", false),
            ("client:ops-*", "client:ops-1", true),
            ("client:ops-*", "client:op", false),
            ("anonymous", "anonymous", true),
            ("user:*", "anonymous", false),
        ] {
            assert_eq!(principal(rule).covers(&principal(name)), expected, "{rule} {name}");
        }

        let orders: Resource = "channel:orders-*".parse().unwrap();
        assert!(orders.covers(ResourceKind::Channel, "orders-eu"));
        assert!(
            !orders.covers(ResourceKind::Channel, "orders")
                && !orders.covers(ResourceKind::ConsumerGroup, "orders-eu")
        );
        assert!(Resource::CLUSTER.covers(ResourceKind::Cluster, ""));
    }

    /// As in Kafka: who may read or change something may see that it exists.
    #[test]
    fn some_operations_include_others() {
        let allowed = |text: &str| -> Vec<&str> {
            let granted = Operation::parse_list(text).unwrap();
            Operation::ALL.into_iter().filter(|each| each.is_in(&granted)).map(Operation::name).collect()
        };
        assert_eq!(allowed("read"), ["read", "describe"]);
        assert_eq!(allowed("write"), ["write", "describe"]);
        assert_eq!(allowed("create"), ["create"]);
        assert_eq!(allowed("alter-configs"), ["alter-configs", "describe-configs"]);
        assert_eq!(allowed("all").len(), Operation::ALL.len());
    }

    #[test]
    fn keys_never_appear_in_texts() {
        let secret = vec![77; 32];
        let keys = PasswordKeys {
            salt: secret.clone(),
            iterations: 4096,
            stored_key: secret.clone(),
            server_key: secret,
        };

        let keys = UserKeys { sha256: Some(keys.clone()), sha512: Some(keys) };
        assert!(!format!("{keys:?}").contains("77"));
        assert!(!keys.is_valid(), "the keys of SHA-512 have 64 bytes");
    }
}
