//! The simulator must see each step of a running node to check it. An observer gets these steps. Servers have
//! no observer.
//!
//! An observer sees everything that goes into the raft core and comes out of it, and everything that is
//! applied, in the order in which it happens. The node calls the observer before the core takes an input,
//! before it executes the core's effects, and after it has applied entries. The observer cannot change
//! anything.

use std::fmt;

use tidelog_consensus::core::{CommittedEntry, Effects, GroupStatus, Input, NodeCore, Token};
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::GroupId;

/// Sees the steps of a node. Its methods run on the node's threads and must not block.
pub trait Observer: fmt::Debug + Send + Sync + 'static {
    /// The core begins with these replicas. No message has arrived yet.
    fn begins(&self, replicas: &[GroupStatus]);

    /// The core is about to process `input`.
    fn receives(&self, input: &Input);

    /// The core has processed its inputs and demands `effects`. None of them is executed yet.
    fn demands(&self, core: &NodeCore, effects: &Effects);

    /// These entries were applied, with one outcome for each entry that has a command.
    fn applies(&self, group: GroupId, entries: &[CommittedEntry], outcomes: &[(Option<Token>, Outcome)]);
}
