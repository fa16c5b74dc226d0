//! Compares the apply version that a command needs with the versions that the nodes support. An *apply
//! version* numbers the rules by which replicas apply entries.
//!
//! A replica stops at a committed entry that its release cannot apply. These checks refuse a command that
//! some node cannot apply, and a node that is too old for the cluster.

use std::sync::Arc;

use tidelog_wire::ids::GroupId;

use super::{GENESIS_VERSION, OWNERS_VERSION};
use crate::command::{Command, MetaCommand};
use crate::logs::LogCommand;
use crate::machine::catalogue::Catalogue;
use crate::outcome::Refusal;

/// Whether the command changes producers that have an owner. A leader proposes it only after it has applied the version.
const fn is_of_owners(command: &Command) -> bool {
    matches!(
        command,
        Command::AppendAs { .. } | Command::Log { command: LogCommand::EvictProducers { .. }, .. }
    )
}

/// The newest version that all nodes with a replica of the group support; 0 while one of them has
/// not registered.
pub(crate) fn known(catalogue: &Catalogue, group: GroupId) -> u16 {
    let nodes = catalogue.group(group).into_iter().flat_map(|placement| placement.replicas.values());
    let versions =
        nodes.map(|replica| catalogue.node(replica.node).map_or(0, |record| record.apply_version_max));
    versions.min().unwrap_or(0)
}

/// Whether no node of release 0.1 has registered that keeps `group` from getting [`OWNERS_VERSION`].
#[must_use]
pub fn expects_owners(catalogue: &Catalogue, group: GroupId) -> bool {
    let placements = [GroupId::META, group].into_iter().filter_map(|group| catalogue.group(group));
    let replicas = placements.flat_map(|placement| placement.replicas.values());
    replicas
        .filter_map(|replica| catalogue.node(replica.node))
        .all(|node| node.apply_version_max >= OWNERS_VERSION)
}

/// The refusal of `command`, if some node does not support it yet.
pub fn refuse_new(command: &Command, catalogue: impl FnOnce() -> Arc<Catalogue>) -> Option<Refusal> {
    // An old catalogue, or a node that has not registered yet, must not stop appends.
    let needed =
        Some(command.since()).filter(|needed| *needed > GENESIS_VERSION && !is_of_owners(command))?;
    let supported = catalogue().version_known();
    (supported < needed).then_some(Refusal::UpgradeIncomplete { supported, needed })
}

/// The apply version that a node must support to apply the command.
pub(crate) fn needed(command: &Command) -> u16 {
    if let Command::RaiseApplyVersion { version } = command { *version } else { command.since() }
}

/// The refusal of a node that does not support the version in effect. `version` is the one of the
/// meta group.
pub(crate) fn refuse_old(catalogue: &Catalogue, version: u16, command: &MetaCommand) -> Option<Refusal> {
    let (MetaCommand::RegisterNode(record) | MetaCommand::JoinNode(record)) = command else { return None };
    // A group that is created after all nodes support a newer version starts with that version,
    // even before the meta group has raised its own.
    let begun = catalogue.groups().map(|(_, placement)| placement.genesis_version).max();
    let needed = version.max(begun.unwrap_or(0));
    let node = record.node;
    let known = record.apply_version_max;
    (known < needed).then_some(Refusal::NodeTooOld { node, known, needed })
}
