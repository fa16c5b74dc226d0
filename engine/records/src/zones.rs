//! Names of zones. A zone is a set of machines that can fail together: a rack, a building, or an availability
//! zone.
//!
//! The configuration, the catalogue (the replicated metadata of the cluster) and the command line all check
//! zone names. They use this module, so they accept the same names and explain a wrong name in the same
//! words.

use std::collections::BTreeSet;

use crate::suggest::nearest;

/// Most zones of a cluster.
pub const ZONES_MAX: usize = 64;
/// Longest name of a zone, as for the value of a label in Kubernetes.
pub const ZONE_NAME_BYTES_MAX: usize = 63;
/// The rule of [`is_zone_name`], for messages.
pub const ZONE_NAME_RULE: &str = "1 to 63 of A-Z a-z 0-9 . _ -";

/// Whether a zone may have this name. Upper and lower case differ, as in Kafka's `client.rack`.
#[must_use]
pub fn is_zone_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    (1..=ZONE_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// Lists the `declared` zones for a person who has written `zone`, with the most similar one.
#[must_use]
pub fn instead_of(zone: &str, declared: &BTreeSet<String>) -> String {
    if declared.is_empty() {
        return "no zone is declared".to_owned();
    }

    let all: Vec<&str> = declared.iter().map(String::as_str).collect();
    let similar = nearest(zone, declared.iter().cloned()).map(|name| format!(" (did you mean `{name}`?)"));
    format!("the declared zones are {}{}", all.join(", "), similar.unwrap_or_default())
}
