//! The name of a cluster, which shows people which cluster they are working with.
//!
//! Programs compare the ids of clusters, never their names. So renaming a cluster changes nothing else.

use std::fmt;
use std::str::FromStr;

use crate::fields::{Field, FieldReader, FieldWriter, MalformedField};
use crate::ids::ClusterId;
use crate::zones::{ZONE_NAME_BYTES_MAX, ZONE_NAME_RULE, is_zone_name};

/// Digits of its id that stand for a cluster without a name.
const ID_DIGITS: usize = 8;

/// A valid name. It needs no escapes in a terminal, a page or a configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterName(String);

impl ClusterName {
    /// The allowed names, for messages. They are those of zones.
    pub const RULE: &str = ZONE_NAME_RULE;

    /// What people see: the name, or else the first digits of the id.
    #[must_use]
    pub fn or_id(name: Option<String>, id: ClusterId) -> String {
        name.unwrap_or_else(|| id.to_string().chars().take(ID_DIGITS).collect())
    }
}

impl FromStr for ClusterName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if is_zone_name(text) {
            return Ok(Self(text.to_owned()));
        }

        let found: String = text.chars().take(ZONE_NAME_BYTES_MAX + 1).collect();
        Err(format!("a cluster cannot have the name `{}`; allowed: {}", found.escape_debug(), Self::RULE))
    }
}

impl fmt::Display for ClusterName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl Field for ClusterName {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&self.0);
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let text: String = from.get(field)?;
        text.parse().map_err(|_| MalformedField { field, problem: "not a name that a cluster may have" })
    }
}
