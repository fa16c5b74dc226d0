//! The parts of Kafka's ACL bindings, and what they are in a rule of [`crate::access`].
//!
//! A part that no rule expresses is an error, because a similar rule could allow more.

use super::AclCreation;
use crate::access::{AddressRange, Effect, Operation, Operations, Principal, Resource, ResourceKind};

/// In a filter, matches every type of resource, type of pattern, operation or type of permission.
pub const ANY: i8 = 1;
/// The type of resource for topics.
pub const TOPIC: i8 = 2;
/// The type of resource for groups.
pub const GROUP: i8 = 3;
/// The type of resource for the cluster.
pub const CLUSTER: i8 = 4;
/// The type of resource for transactional ids.
pub const TRANSACTIONAL_ID: i8 = 5;
/// A filter with this type of pattern selects all patterns that cover its name.
pub const MATCH: i8 = 2;
/// The type of pattern for a whole name.
pub const LITERAL: i8 = 3;
/// The type of pattern for all names with a prefix.
pub const PREFIXED: i8 = 4;
/// The type of permission of a denial.
pub const DENY: i8 = 2;
/// The type of permission of an allowance.
pub const ALLOW: i8 = 3;
/// The operation that stands for all others.
pub const ALL: i8 = 2;
/// As a host or a literal name, stands for all of them.
pub const WILDCARD: &str = "*";
/// The name of the cluster as a resource.
pub const CLUSTER_NAME: &str = "kafka-cluster";
/// The user name of a client without a login.
pub const ANONYMOUS: &str = "ANONYMOUS";

/// The principal with this name in Kafka.
///
/// # Errors
/// Why no rule can have it.
pub fn principal(text: &str) -> Result<Principal, &'static str> {
    if let Some(name) =
        text.strip_prefix("Role:").filter(|name| Principal::is_role(name) && !name.ends_with('*'))
    {
        return Ok(Principal::Role(name.to_owned()));
    }
    match text.strip_prefix("User:") {
        Some(ANONYMOUS) => Ok(Principal::Anonymous),
        Some(name) if name == WILDCARD || Principal::is_name(name) => Ok(Principal::User(name.to_owned())),
        Some(_) | None => Err(
            "its principal is not `User:*`, `User:NAME` or `Role:NAME`: use a name of 1 to 128 visible ASCII \
                               characters without `,` and `*`, and for a certificate only its common name",
        ),
    }
}

/// The addresses for which the host of a binding stands. `None` for all of them.
///
/// # Errors
/// Why no rule can have it.
pub fn range(host: &str) -> Result<Option<AddressRange>, &'static str> {
    let range = (host != WILDCARD).then(|| host.parse()).transpose();
    range.map_err(|_| "its host is not `*`, an IP address, or a network such as `10.0.0.0/8`")
}

/// The host of a binding for these addresses.
#[must_use]
pub fn host(from: Option<AddressRange>) -> String {
    from.map_or_else(|| WILDCARD.to_owned(), |range| range.to_string())
}

/// Kafka's number for an effect.
#[must_use]
pub const fn permission_type(effect: Effect) -> i8 {
    match effect {
        Effect::Allow => ALLOW,
        Effect::Deny => DENY,
    }
}

/// The resource of a binding.
///
/// # Errors
/// Why no rule can have it.
pub fn resource(binding: &AclCreation) -> Result<Resource, &'static str> {
    let name = binding.resource_name.as_str();
    let pattern_type = binding.resource_pattern_type;
    let kind = match binding.resource_type {
        TOPIC => ResourceKind::Channel,
        GROUP => ResourceKind::ConsumerGroup,
        TRANSACTIONAL_ID => ResourceKind::Transaction,
        CLUSTER if (name, pattern_type) == (CLUSTER_NAME, LITERAL) => return Ok(Resource::CLUSTER),
        CLUSTER => return Err("the cluster has another name: use the literal name `kafka-cluster`"),
        _ => {
            return Err(
                "its resource is not a topic, a group, a transactional id or the cluster: leave it out",
            );
        }
    };

    let is_empty = name.is_empty();
    let name = match pattern_type {
        LITERAL if name.ends_with('*') && name != WILDCARD => {
            return Err(
                "its literal name ends with `*`, which would stand for any rest: for that, use PREFIXED",
            );
        }
        LITERAL => name.to_owned(),
        PREFIXED => format!("{name}*"),
        _ => return Err("its type of pattern is only for filters: use LITERAL or PREFIXED"),
    };
    let resource = Some(Resource { kind, name }).filter(|resource| !is_empty && resource.is_valid_in_rule());
    resource.ok_or("its name is empty or too long: use 1 to 255 bytes, and at most 254 for a prefix")
}

/// The operations for which Kafka's number stands, if rules have them.
#[must_use]
pub fn operations(wanted: i8) -> Option<Operations> {
    let named = Operation::ALL.into_iter().filter(|operation| [ALL, number(*operation)].contains(&wanted));
    Some(named.collect::<Operations>()).filter(|named| !named.is_empty())
}

/// Kafka's number for an operation.
#[must_use]
pub const fn number(operation: Operation) -> i8 {
    match operation {
        Operation::Read => 3,
        Operation::Write => 4,
        Operation::Create => 5,
        Operation::Delete => 6,
        Operation::Alter => 7,
        Operation::Describe => 8,
        Operation::DescribeConfigs => 10,
        Operation::AlterConfigs => 11,
    }
}
