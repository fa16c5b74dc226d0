//! Apply versions: how releases with different rules of apply run in one cluster.
//!
//! The replicas of a group must apply an entry identically, or they diverge permanently. So a group
//! uses only rules that the nodes of all members support, and an entry raises its version. This
//! order makes upgrades safe:
//! 1. A node reports the versions that it supports when it registers.
//! 2. A command of a new release is proposed only when every node supports it. The node checks that for each
//!    command that it submits or forwards, so callers do not.
//! 3. Then the meta group raises its version first. From then on, no older node can join.
//! 4. The other groups follow. So every node that gets a replica supports the group's rules.
//!
//! A release that changes how an entry is applied raises [`APPLY_VERSION`], and lists its new commands in
//! `since`.
//!
//! Not here: proposing the entry ([`super::Machines::reconcile`]).

use std::sync::Arc;

use tidelog_wire::access::ResourceKind;
use tidelog_wire::batch::BatchHeader;
use tidelog_wire::ids::GroupId;

use super::catalogue::group_placement::{QUEUES_VERSION, QUOTAS_VERSION, TRANSACTIONS_VERSION};
use super::{Catalogue, GENESIS_VERSION};
use crate::entry::{
    AccessChange, ChannelChange, Command, ConsumerCommand, LogCommand, MetaCommand, Setting, Settings,
};
use crate::outcome::Refusal;

/// The newest apply version that this release supports. It includes the bytes that compaction writes
/// ([`tidelog_wire::records::retain`]).
pub const APPLY_VERSION: u16 = 2;

/// From this apply version on, a log knows the owners of its producers.
pub const OWNERS_VERSION: u16 = 2;

/// From this apply version on, the catalogue knows the directories of the archive.
const ARCHIVES_VERSION: u16 = 2;

/// The apply version with which tests play the next release. A node supports it only if its configuration asks
/// for it, and never in a release build. Its only new feature is the cursor [`TEST_CURSOR`].
pub const TEST_APPLY_VERSION: u16 =
    if cfg!(any(test, debug_assertions, feature = "defects")) { APPLY_VERSION + 1 } else { APPLY_VERSION };

/// The name of the cursor that needs [`TEST_APPLY_VERSION`].
pub const TEST_CURSOR: &str = "tidelog-test-of-an-upgrade";

/// The apply version that introduced the command. An older release cannot apply it.
pub(crate) fn since(command: &Command) -> u16 {
    let is_test = matches!(
        command,
        Command::Log { command: LogCommand::SetCursor { name, .. }, .. } if name == TEST_CURSOR
    );
    if is_test {
        TEST_APPLY_VERSION
    } else if is_of_transactions(command) || names_transactional_ids(command) {
        TRANSACTIONS_VERSION
    } else if is_of_owners(command) {
        OWNERS_VERSION
    } else if changes_quota_or_restores_access(command) {
        QUOTAS_VERSION
    } else if is_of_queues(command) {
        QUEUES_VERSION
    } else if matches!(command, Command::Meta(MetaCommand::UseArchive { .. })) {
        ARCHIVES_VERSION
    } else {
        GENESIS_VERSION
    }
}

/// Whether the command changes producers that have an owner. A leader proposes it only after it has applied the version.
const fn is_of_owners(command: &Command) -> bool {
    matches!(
        command,
        Command::AppendAs { .. } | Command::Log { command: LogCommand::EvictProducers { .. }, .. }
    )
}

/// Whether the command changes transactions.
pub(crate) fn is_of_transactions(command: &Command) -> bool {
    if let Command::Copy { batch, .. } = command {
        return BatchHeader::parse(batch).is_ok_and(|header| header.is_transactional());
    }
    matches!(
        command,
        Command::AppendInTransaction { .. }
            | Command::Transactions(_)
            | Command::Consumers { command: ConsumerCommand::Stage { .. }, .. }
    )
}

/// Whether the command has a permission for transactional ids, which an older release cannot decode.
fn names_transactional_ids(command: &Command) -> bool {
    let Command::Meta(command) = command else { return false };
    matches!(
        command.plain(),
        MetaCommand::ChangeAccess(AccessChange::Allow(acl) | AccessChange::Withdraw(acl))
            if acl.resource.kind == ResourceKind::Transaction
    )
}

/// Whether the command changes queues or share groups, or names one of the settings that came with them.
#[expect(clippy::wildcard_enum_match_arm, reason = "other commands have no settings")]
fn is_of_queues(command: &Command) -> bool {
    let Command::Meta(command) = command else { return matches!(command, Command::Queues(_)) };
    let has_new = |set: &Settings, reset: &[Setting]| {
        set.iter()
            .map(|(setting, _)| setting)
            .chain(reset.iter().copied())
            .any(|setting| setting >= Setting::DeliveryDelay)
    };
    match command.plain() {
        MetaCommand::ChangeShareGroup { .. } => true,
        MetaCommand::CreateChannels { settings, .. } => has_new(settings, &[]),
        MetaCommand::ChangeChannel { change: ChannelChange::Settings { set, reset }, .. }
        | MetaCommand::ChangeDefaults { set, reset, .. } => has_new(set, reset),
        _ => false,
    }
}

fn changes_quota_or_restores_access(command: &Command) -> bool {
    let Command::Meta(command) = command else { return false };
    matches!(
        command.plain(),
        MetaCommand::ChangeAccess(AccessChange::ChangeQuota(_) | AccessChange::Restore(_))
    )
}

/// The newest version that all nodes with a replica of the group support; 0 while one of them has
/// not registered.
pub(super) fn known(catalogue: &Catalogue, group: GroupId) -> u16 {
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
pub(crate) fn refuse_new(command: &Command, catalogue: impl FnOnce() -> Arc<Catalogue>) -> Option<Refusal> {
    // An old catalogue, or a node that has not registered yet, must not stop appends.
    let needed = Some(since(command)).filter(|needed| *needed > GENESIS_VERSION && !is_of_owners(command))?;
    let supported = catalogue().version_known();
    (supported < needed).then_some(Refusal::UpgradeIncomplete { supported, needed })
}

/// The apply version that a node must support to apply the command.
pub(super) fn needed(command: &Command) -> u16 {
    if let Command::RaiseApplyVersion { version } = command { *version } else { since(command) }
}

/// The refusal of a node that does not support the version in effect. `version` is the one of the
/// meta group.
pub(super) fn refuse_old(catalogue: &Catalogue, version: u16, command: &MetaCommand) -> Option<Refusal> {
    let (MetaCommand::RegisterNode(record) | MetaCommand::JoinNode(record)) = command else { return None };
    // A group that is created after all nodes support a newer version starts with that version,
    // even before the meta group has raised its own.
    let begun = catalogue.groups().map(|(_, placement)| placement.genesis_version).max();
    let needed = version.max(begun.unwrap_or(0));
    let (node, known) = (record.node, record.apply_version_max);
    (known < needed).then_some(Refusal::NodeTooOld { node, known, needed })
}
