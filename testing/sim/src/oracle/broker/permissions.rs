//! **Permissions**: a removed right ends within 10 s on every node, and a given one is not denied after that time.
//!
//! A node that cannot know must say neither yes nor no (docs/operations/cut-off.md). The right of the guest and its
//! denial are each a [`Register`]. The checker gets each change and each decision where a node serves it.

use tidelog_messages::access::Effect;
use tidelog_wire::ids::NodeId;

use super::register::Register;
use crate::oracle::{Result, holds};
use crate::schedule::Micros;

/// A decision must follow all changes that were acknowledged longer ago.
pub(crate) const BOUND_MICROS: u64 = 10_000_000;

/// Whether the guest may read.
#[derive(Debug, Default)]
pub(crate) struct Permissions {
    right: Register<bool>,
    denial: Register<bool>,
}

impl Permissions {
    /// Whether the rule with this effect exists.
    pub(crate) const fn rule(&mut self, effect: Effect) -> &mut Register<bool> {
        match effect {
            Effect::Allow => &mut self.right,
            Effect::Deny => &mut self.denial,
        }
    }

    /// Checks the decision about a request that `began` then.
    ///
    /// # Errors
    /// The opposite has held for longer than the bound.
    pub(crate) fn decided(&self, node: NodeId, is_allowed: bool, began: Micros) -> Result<()> {
        let since = Micros(began.0.saturating_sub(BOUND_MICROS));
        let may_be = |rule: &Register<bool>, exists: bool| {
            rule.possible(since).iter().any(|state| state.is_some_and(|state| *state) == exists)
        };
        let by_right = may_be(&self.right, is_allowed);
        let by_denial = may_be(&self.denial, !is_allowed);
        let is_possible = if is_allowed { by_right && by_denial } else { by_right || by_denial };
        holds("a change of a right holds within its bound", is_possible, || {
            format!("node {node} has {} a request at {began}", if is_allowed { "allowed" } else { "denied" })
        })
    }
}
