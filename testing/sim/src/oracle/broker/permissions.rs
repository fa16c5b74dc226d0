//! **Permissions**: a removed right ends within 10 s on every node, and a given one is not denied after that time.
//!
//! A node that cannot know must say neither yes nor no (docs/operations/cut-off.md). The right of the guest is a
//! [`Register`]. The checker gets each change and each decision where a node serves it.

use tidelog_wire::ids::NodeId;

use super::register::Register;
use crate::oracle::{Result, holds};
use crate::schedule::Micros;

/// A decision must follow all changes that were acknowledged longer ago.
pub(crate) const BOUND_MICROS: u64 = 10_000_000;

/// Whether the guest may read.
#[derive(Debug, Default)]
pub(crate) struct Permissions {
    pub(crate) right: Register<bool>,
}

impl Permissions {
    /// Checks the decision about a request that `began` then.
    ///
    /// # Errors
    /// The opposite has held for longer than the bound.
    pub(crate) fn decided(&self, node: NodeId, is_allowed: bool, began: Micros) -> Result<()> {
        let possible = self.right.possible(Micros(began.0.saturating_sub(BOUND_MICROS)));
        let is_possible = possible.iter().any(|right| right.is_some_and(|right| *right) == is_allowed);
        holds("a change of a right holds within its bound", is_possible, || {
            format!("node {node} has {} a request at {began}", if is_allowed { "allowed" } else { "denied" })
        })
    }
}
