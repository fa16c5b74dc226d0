//! Rules: their effect, their range of addresses, and the clients for which they hold.
//!
//! In a file, an allowance for all addresses has the bytes of release 0.1. Every other rule begins with a kind of principal
//! that release 0.1 refuses. So that release never takes a stored denial for an allowance.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use bincode::{Decode, Encode};
use ipnet::IpNet;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::{encode_enum, encode_struct};

use super::{InvalidAccess, Operation, OperationBits, Operations, Principal, Resource, covers};

/// Most roles of one client.
pub const ROLES_MAX: usize = 256;
/// In place of the kind of a principal: an effect and a range come first.
const QUALIFIED: u8 = 5;

/// The names of a client's roles, without `role:`.
pub type Roles = BTreeSet<String>;

encode_enum!(Effect { 1 = Allow, 2 = Deny });
encode_struct! {
    AddressRange { first, prefix_bits }
    Attributes { roles: set ROLES_MAX, address }
}

/// What rules can name of a client besides its principal.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Attributes {
    /// The roles in its token.
    pub roles: Roles,
    /// The peer of its socket. `None` for work without a connection, for which no rule with a range holds.
    pub address: Option<IpAddr>,
}

/// What a rule does with its operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Effect {
    /// Allows them, and those that they include.
    Allow,
    /// Refuses exactly these, whatever other rules allow.
    Deny,
}

impl Effect {
    /// Its name in texts.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::Deny => "deny",
        }
    }

    /// Whether a rule with this effect and the `listed` operations decides about `operation`.
    #[must_use]
    pub fn reaches(self, listed: &Operations, operation: Operation) -> bool {
        match self {
            Self::Allow => operation.is_in(listed),
            Self::Deny => listed.contains(&operation),
        }
    }
}

/// One IP address, or a network such as `10.0.0.0/8`. An IPv4-mapped address counts as IPv4.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct AddressRange {
    first: IpAddr,
    prefix_bits: u8,
}

impl AddressRange {
    /// Whether `address` is in the range.
    #[must_use]
    pub fn contains(self, address: IpAddr) -> bool {
        IpNet::new(self.first, self.prefix_bits).is_ok_and(|net| net.contains(&address.to_canonical()))
    }

    /// Whether each address of `other` is in the range.
    #[must_use]
    pub fn covers(self, other: Self) -> bool {
        self.prefix_bits <= other.prefix_bits && self.contains(other.first)
    }

    /// Whether it has the one form that parsing gives to this range.
    fn is_valid(self) -> bool {
        IpNet::new(self.first, self.prefix_bits).is_ok_and(|net| net.network() == self.first.to_canonical())
    }
}

impl FromStr for AddressRange {
    type Err = InvalidAccess;

    fn from_str(text: &str) -> Result<Self, InvalidAccess> {
        let (address, bits) =
            text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
        let address: IpAddr = address.parse().map_err(|_| InvalidAccess::Range)?;
        let first = address.to_canonical();
        let width = |address: IpAddr| IpNet::from(address).max_prefix_len();
        bits.map_or(Some(width(address)), |bits| bits.parse().ok())
            .and_then(|bits| bits.checked_sub(width(address) - width(first)))
            .map(|prefix_bits| Self { first, prefix_bits })
            .filter(|range| range.is_valid())
            .ok_or(InvalidAccess::Range)
    }
}

impl fmt::Display for AddressRange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, prefix_bits } = *self;
        let is_single = prefix_bits == IpNet::from(first).max_prefix_len();
        if is_single { write!(out, "{first}") } else { write!(out, "{first}/{prefix_bits}") }
    }
}

/// A rule: allows or denies a principal operations on a resource.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Acl {
    /// Who.
    pub principal: Principal,
    /// On what.
    pub resource: Resource,
    /// Does what.
    pub operations: Operations,
    /// Whether that is allowed or denied.
    pub effect: Effect,
    /// The addresses of the client for which the rule holds. `None` stands for all.
    pub from: Option<AddressRange>,
}

impl Acl {
    /// A rule that allows operations from all addresses.
    #[must_use]
    pub const fn allow(principal: Principal, resource: Resource, operations: Operations) -> Self {
        Self { principal, resource, operations, effect: Effect::Allow, from: None }
    }

    /// A rule that denies operations from all addresses.
    #[must_use]
    pub const fn deny(principal: Principal, resource: Resource, operations: Operations) -> Self {
        Self { principal, resource, operations, effect: Effect::Deny, from: None }
    }

    /// Everything but its operations.
    #[must_use]
    pub fn key(&self) -> RuleKey {
        let principal = self.principal.clone();
        let resource = self.resource.clone();
        RuleKey { principal, resource, effect: self.effect, from: self.from }
    }

    /// Checks its names and its range.
    ///
    /// # Errors
    /// The part that no rule can have.
    pub fn check(&self) -> Result<(), InvalidAccess> {
        self.principal.is_valid_in_rule().then_some(()).ok_or(InvalidAccess::Principal)?;
        self.resource.is_valid_in_rule().then_some(()).ok_or(InvalidAccess::Resource)?;
        self.from.is_none_or(AddressRange::is_valid).then_some(()).ok_or(InvalidAccess::Range)
    }
}

/// The arguments of `tidelog acl add`, without quotes.
impl fmt::Display for Acl {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let listed = Operation::list_text(&self.operations);
        let operations = if listed.is_empty() { "none" } else { &listed };
        let deny = if self.effect == Effect::Deny { " --deny" } else { "" };
        write!(out, "{} {operations} {}{deny}", self.principal, self.resource)?;
        self.from.map_or(Ok(()), |range| write!(out, " --from {range}"))
    }
}

/// An [`Acl`] without its operations. Rules with equal keys are merged. Files are in the order of the fields.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "`Acl` explains the fields")]
pub struct RuleKey {
    pub principal: Principal,
    pub resource: Resource,
    pub effect: Effect,
    pub from: Option<AddressRange>,
}

impl RuleKey {
    /// The rule with these operations.
    #[must_use]
    pub fn with(&self, operations: Operations) -> Acl {
        let Self { principal, resource, effect, from } = self.clone();
        Acl { principal, resource, operations, effect, from }
    }

    /// Whether the rule holds for a client. A denial for `user:*` includes `anonymous`, as in Kafka. It also includes
    /// a role in whose name the nodes work, because only users have roles.
    #[must_use]
    pub fn holds_for(&self, principal: &Principal, attributes: &Attributes) -> bool {
        let denies_all =
            self.effect == Effect::Deny && matches!(&self.principal, Principal::User(name) if name == "*");
        let is_named = self.principal.covers(principal)
            || self.role_in(&attributes.roles).is_some()
            || denies_all && matches!(principal, Principal::Anonymous | Principal::Role(_));
        is_named
            && self.from.is_none_or(|range| attributes.address.is_some_and(|address| range.contains(address)))
    }

    /// The first of `roles` that the rule names.
    #[must_use]
    pub fn role_in<'a>(&self, roles: &'a Roles) -> Option<&'a String> {
        let Principal::Role(name) = &self.principal else { return None };
        if name.ends_with('*') { roles.iter().find(|role| covers(name, role)) } else { roles.get(name) }
    }

    /// Whether it is an allowance without a role or a range, as all rules of release 0.1 are.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        self.effect == Effect::Allow && self.from.is_none() && !matches!(self.principal, Principal::Role(_))
    }
}

/// For example `denial for user:bob at 10.0.0.0/8 on channel:orders`.
impl fmt::Display for RuleKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = if self.effect == Effect::Deny { "denial" } else { "rule" };
        let at = self.from.map(|range| format!(" at {range}")).unwrap_or_default();
        write!(out, "{noun} for {}{at} on {}", self.principal, self.resource)
    }
}

impl Field for RuleKey {
    fn write(&self, out: &mut FieldWriter) {
        if (self.effect, self.from) != (Effect::Allow, None) {
            out.put(&QUALIFIED).put(&self.effect).put(&self.from);
        }
        out.put(&self.principal).put(&self.resource);
    }

    fn read(bytes: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let mut effect = Effect::Allow;
        let mut from = None;
        if bytes.left().first() == Some(&QUALIFIED) {
            bytes.only(field, QUALIFIED)?;
            effect = bytes.get("effect")?;
            from = bytes.get("from")?;
            if effect == Effect::Allow && from.is_none() {
                return Err(MalformedField { field, problem: "neither a denial nor a range" });
            }
        }
        Ok(Self { principal: bytes.get("principal")?, resource: bytes.get("resource")?, effect, from })
    }
}

impl Field for Acl {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&self.key()).put(&OperationBits(self.operations.clone()));
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let key: RuleKey = from.get(field)?;
        let OperationBits(operations) = from.get("operations")?;
        Ok(key.with(operations))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(principal: &str, effect: Effect, from: &str) -> Acl {
        let plain = Acl::allow(principal.parse().unwrap(), Resource::CLUSTER, [Operation::Read].into());
        Acl { effect, from: from.parse().ok(), ..plain }
    }

    #[test]
    fn a_range_has_one_form_and_is_never_a_name() {
        for (text, shown) in [
            ("10.0.0.0/8", "10.0.0.0/8"),
            ("10.0.0.1/32", "10.0.0.1"),
            ("0:0:0:0:0:0:0:1", "::1"),
            ("::ffff:10.0.0.0/104", "10.0.0.0/8"),
            ("::/0", "::/0"),
        ] {
            assert_eq!(text.parse::<AddressRange>().unwrap().to_string(), shown);
        }
        for text in ["", "*", "localhost", "10.0.0.1/8", "10.0.0.0/33", "010.0.0.1", "::ffff:0.0.0.0/95"] {
            assert_eq!(text.parse::<AddressRange>(), Err(InvalidAccess::Range), "{text}");
        }
    }

    #[test]
    fn a_rule_holds_for_its_principal_or_role_at_its_addresses() {
        let attributes =
            Attributes { roles: ["Domain Users".to_owned()].into(), address: "::ffff:10.1.2.3".parse().ok() };
        for (rule, client, expected) in [
            (rule("user:ann", Effect::Deny, "10.0.0.0/8"), "user:ann", true),
            (rule("user:ann", Effect::Deny, "10.0.0.0/16"), "user:ann", false),
            (rule("role:Domain Users", Effect::Allow, ""), "user:ann", true),
            (rule("role:Domain*", Effect::Deny, "10.1.2.3"), "user:ann", true),
            (rule("role:ann", Effect::Allow, ""), "user:ann", false),
            (rule("user:*", Effect::Allow, ""), "anonymous", false),
            (rule("user:*", Effect::Deny, ""), "anonymous", true),
            // Regression: dead letters in the name of a role still copied records that no user might read.
            (rule("user:*", Effect::Deny, ""), "role:staff", true),
        ] {
            assert_eq!(rule.key().holds_for(&client.parse().unwrap(), &attributes), expected, "{rule}");
        }
    }

    /// Release 0.1 reads the first bytes 1 to 3 in a file.
    #[test]
    fn only_a_plain_rule_has_bytes_that_release_0_1_reads() {
        let cases: [(Acl, &[u8]); 4] = [
            (rule("user:a", Effect::Allow, ""), &[3]),
            (rule("role:a", Effect::Allow, ""), &[4]),
            (rule("user:a", Effect::Deny, ""), &[5, 2, 0, 3]),
            (rule("user:a", Effect::Allow, "10.0.0.0/8"), &[5, 1, 1, 4, 10, 0, 0, 0, 8, 3]),
        ];
        for (rule, head) in cases {
            let stored = [head, b"\x01\0a\x01\0\0\x01\0"].concat();
            assert_eq!(rule.to_bytes(), stored);
            assert_eq!(Acl::from_bytes(&stored).unwrap(), rule);
        }
    }
}
