//! Quotas: how many bytes per second a client may write to a node, and read from it.
//!
//! A quota belongs to an [`Entity`]: a user, a client id, or both. Each part is a name or the default, which is `*` in
//! texts. For each direction, the first entity in the order of [`Entity::matching`] that has a rate decides.
//!
//! Not here: where quotas are stored (the catalogue), and how a node enforces them (the broker).

use std::collections::BTreeMap;
use std::fmt;

use bincode::{Decode, Encode};
use tidelog_wire::{encode_enum, encode_struct};

use crate::access::Principal;

/// Most entities with a quota. One answer of the native protocol has space for all of them.
pub const QUOTAS_MAX: u32 = 10_000;
/// Longest client id in a quota, in bytes.
pub const CLIENT_ID_BYTES_MAX: usize = 255;
/// Highest rate in bytes per second. Kafka's limit is the same.
pub const RATE_MAX: u64 = i64::MAX.unsigned_abs();
/// The user of all clients that do not log in, as in Kafka.
pub const ANONYMOUS: &str = "ANONYMOUS";
/// The text of [`Name::Default`].
const DEFAULT: &str = "*";

encode_enum!(Name { 1 = Default, 2 = Named(name) });
encode_enum!(RateChange { 1 = Keep, 2 = Remove, 3 = Set(rate) });
encode_struct! {
    Entity { user, client_id }
    Rates { produce, consume }
    QuotaChange { entity, produce, consume }
}

/// All quotas of a cluster. Each has at least one rate.
pub type Quotas = BTreeMap<Entity, Rates>;

/// Which way the limited bytes go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    /// To the node.
    Produce,
    /// To the client.
    Consume,
}

impl Direction {
    /// Both directions.
    pub const ALL: [Self; 2] = [Self::Produce, Self::Consume];

    /// The name of its rate, as in Kafka.
    #[must_use]
    pub const fn key(self) -> &'static str {
        match self {
            Self::Produce => "producer_byte_rate",
            Self::Consume => "consumer_byte_rate",
        }
    }
}

/// A user or a client id in a quota.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Name {
    /// Every one without a quota of its own. Each gets the whole rate.
    Default,
    /// This one.
    Named(String),
}

impl Name {
    /// Reads a name, or `*` for the default.
    #[must_use]
    pub fn of_text(text: &str) -> Self {
        if text == DEFAULT { Self::Default } else { Self::Named(text.to_owned()) }
    }

    /// The name, or `*` for the default.
    #[must_use]
    pub fn text(&self) -> &str {
        match self {
            Self::Default => DEFAULT,
            Self::Named(name) => name,
        }
    }
}

/// Whose quota it is. All clients that differ only in a missing part share the rate.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Entity {
    /// The name of a user or of a certificate, or [`ANONYMOUS`].
    pub user: Option<Name>,
    /// The name that a Kafka client gives itself.
    pub client_id: Option<Name>,
}

impl Entity {
    /// Reads the parts as [`Name::of_text`] does.
    #[must_use]
    pub fn of_texts(user: Option<&str>, client_id: Option<&str>) -> Self {
        Self { user: user.map(Name::of_text), client_id: client_id.map(Name::of_text) }
    }

    /// The texts of user and client id.
    #[must_use]
    pub fn texts(&self) -> [Option<&str>; 2] {
        [&self.user, &self.client_id].map(|name| name.as_ref().map(Name::text))
    }

    /// The entities whose quotas can hold for a client, in Kafka's order of precedence. A native client has no
    /// `client_id`, so only quotas of users hold for it.
    pub fn matching<'a>(user: &'a str, client_id: Option<&'a str>) -> impl Iterator<Item = Self> + 'a {
        let parts = |name: Option<&str>| {
            [
                name.map(|name| Some(Name::Named(name.to_owned()))),
                name.map(|_| Some(Name::Default)),
                Some(None),
            ]
        };
        let with_user = move |user: Option<Name>| {
            parts(client_id)
                .into_iter()
                .flatten()
                .map(move |client_id| Self { user: user.clone(), client_id })
        };
        parts(Some(user))
            .into_iter()
            .flatten()
            .flat_map(with_user)
            .filter(|entity| *entity != Self::default())
    }

    /// Checks that a quota can be about `self`.
    ///
    /// # Errors
    /// The part that is not allowed.
    pub fn check(&self) -> Result<(), InvalidQuota> {
        let is_client_id = |name: &str| (1..=CLIENT_ID_BYTES_MAX).contains(&name.len()) && name != DEFAULT;
        match (&self.user, &self.client_id) {
            (None, None) => Err(InvalidQuota::NoEntity),
            (Some(Name::Named(user)), _) if !Principal::is_name(user) => Err(InvalidQuota::User),
            (_, Some(Name::Named(client_id))) if !is_client_id(client_id) => Err(InvalidQuota::ClientId),
            (_, _) => Ok(()),
        }
    }
}

/// `user alice and client id *`. A client id may have any characters.
impl fmt::Display for Entity {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.texts() {
            [Some(user), Some(client_id)] => write!(out, "user {user} and client id {client_id}"),
            [Some(user), None] => write!(out, "user {user}"),
            [None, Some(client_id)] => write!(out, "client id {client_id}"),
            [None, None] => out.write_str("nobody"),
        }
    }
}

/// The quota of one entity, in bytes per second on each node. Without a rate, the next entity decides.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Rates {
    /// For writing.
    pub produce: Option<u64>,
    /// For reading.
    pub consume: Option<u64>,
}

impl Rates {
    /// The rate of one direction.
    #[must_use]
    pub const fn of(self, direction: Direction) -> Option<u64> {
        match direction {
            Direction::Produce => self.produce,
            Direction::Consume => self.consume,
        }
    }

    /// Whether there is no rate.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.produce.is_none() && self.consume.is_none()
    }
}

/// What happens to one rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RateChange {
    /// Nothing.
    Keep,
    /// It is removed, if it exists.
    Remove,
    /// It becomes this number of bytes per second.
    Set(u64),
}

/// A change of the quota of one entity. A repeated change has no further effect.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct QuotaChange {
    /// Whose quota changes.
    pub entity: Entity,
    /// For writing.
    pub produce: RateChange,
    /// For reading.
    pub consume: RateChange,
}

impl QuotaChange {
    /// Sets the given `rates`, and keeps the other one.
    #[must_use]
    pub fn set(entity: Entity, rates: Rates) -> Self {
        let change = |rate: Option<u64>| rate.map_or(RateChange::Keep, RateChange::Set);
        Self { entity, produce: change(rates.produce), consume: change(rates.consume) }
    }

    /// Sets the given `rates`, and removes the other one.
    #[must_use]
    pub fn replace(entity: Entity, rates: Rates) -> Self {
        let change = |rate: Option<u64>| rate.map_or(RateChange::Remove, RateChange::Set);
        Self { entity, produce: change(rates.produce), consume: change(rates.consume) }
    }

    /// The rates after this change.
    #[must_use]
    pub fn applied_to(&self, before: Rates) -> Rates {
        let after = |before: Option<u64>, change| match change {
            RateChange::Keep => before,
            RateChange::Remove => None,
            RateChange::Set(rate) => Some(rate),
        };
        Rates { produce: after(before.produce, self.produce), consume: after(before.consume, self.consume) }
    }

    /// Checks the entity and the new rates.
    ///
    /// # Errors
    /// The part that is not allowed.
    pub fn check(&self) -> Result<(), InvalidQuota> {
        self.entity.check()?;
        for change in [self.produce, self.consume] {
            if let RateChange::Set(found) = change
                && !(1..=RATE_MAX).contains(&found)
            {
                return Err(InvalidQuota::Rate { found });
            }
        }
        Ok(())
    }
}

/// Why a quota cannot be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidQuota {
    /// Both parts are missing.
    #[error("a quota needs a user, a client id, or both")]
    NoEntity,
    /// No user can have this name.
    #[error(
        "the user of a quota is the default, or has 1 to 128 visible ASCII characters without `,` and `*`"
    )]
    User,
    /// The client id is empty, too long, or `*`.
    #[error("the client id of a quota is the default, or has 1 to 255 bytes and is not `*`")]
    ClientId,
    /// A rate is 0 or too high.
    #[error("a rate is {found} bytes per second, expected 1 to {RATE_MAX}")]
    Rate {
        /// The rate.
        found: u64,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(client_id: Option<&str>) -> Vec<String> {
        Entity::matching("ann", client_id).map(|entity| entity.to_string()).collect()
    }

    #[test]
    fn entities_have_the_precedence_of_kafka() {
        let expected = [
            "user ann and client id shop",
            "user ann and client id *",
            "user ann",
            "user * and client id shop",
            "user * and client id *",
            "user *",
            "client id shop",
            "client id *",
        ];
        assert_eq!(order(Some("shop")), expected);
        assert_eq!(order(None), ["user ann", "user *"]);
    }
}
