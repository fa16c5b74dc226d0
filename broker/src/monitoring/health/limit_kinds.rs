//! The kinds of limits in a report.
//!
//! Nodes of release 0.1 must decode each report, so a limit has no field for its kind. Its text tells the kind, and only
//! this file writes and reads that part. A node of that release shows every kind as a limit that is near.

use std::fmt::Display;

use tidelog_messages::protocol::{LimitUse, NextStep};
use tidelog_node::runtime::Stall;
use tidelog_state::cluster::events::quoted;

use crate::access::tokens::StaleKeys;

const SHARE: &str = " asks for";
const STALL: &str = "stalls of the task ";
const STALE_KEYS: &str = "failed refreshes of the keys of the OIDC provider";

/// Whom a limit concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LimitKind<'a> {
    /// All clients together. One tenant alone gets only three quarters of it.
    Common,
    /// One principal.
    Share,
    /// A task that makes no progress.
    Stall { task: &'a str, error: &'a str },
    /// The node cannot refresh the keys of the OIDC provider.
    StaleKeys { cause: &'a str, has_keys: bool },
}

impl<'a> LimitKind<'a> {
    pub(super) fn of(limit: &'a LimitUse) -> Self {
        match (limit.what.strip_prefix(STALL), &limit.next) {
            (Some(task), NextStep::Person { task: error }) => Self::Stall { task, error },
            (None, NextStep::Person { task: cause }) if limit.what == STALE_KEYS => {
                Self::StaleKeys { cause, has_keys: limit.used < limit.max }
            }
            _ if limit.what.contains(SHARE) => Self::Share,
            _ => Self::Common,
        }
    }
}

/// The text for the share that `owner` has of `what`.
pub(super) fn share(what: &str, owner: &dyn Display) -> String {
    format!("{what} that {}{SHARE}", quoted(&owner.to_string()))
}

/// The limit is nearly reached while the node still trusts a key.
pub(super) fn stale_keys(StaleKeys { cause, has_keys }: StaleKeys) -> LimitUse {
    let used = if has_keys { 99 } else { 100 };
    LimitUse { what: STALE_KEYS.to_owned(), used, max: 100, next: NextStep::Person { task: cause } }
}

pub(super) fn stall(stall: &Stall) -> LimitUse {
    let next = NextStep::Person { task: stall.to_string() };
    LimitUse { what: format!("{STALL}{}", stall.task), used: 1, max: 1, next }
}
