//! Upgrades, with the apply version that only tests have.

use std::sync::Arc;

use tidelog_engine::storage::sim_disk::Crash;
use tidelog_wire::ids::{GroupId, NodeId, Offset};

use super::{TEST_APPLY_VERSION, TEST_CURSOR, refuse_new};
use crate::access;
use crate::command::{Command, MetaCommand};
use crate::logs::LogCommand;
use crate::machine::Machines;
use crate::machine::error::ApplyError;
use crate::machine::tests::world::{DATA_GROUP, World, log, open};
use crate::outcome::{Outcome, Refusal};

/// A command of the next release.
fn new_command() -> Command {
    Command::Log {
        log: log(1),
        command: LogCommand::SetCursor { name: TEST_CURSOR.to_owned(), offset: Offset(0) },
    }
}

/// While a node has an older release, commands that it does not support are refused before they
/// reach the log.
#[test]
fn a_group_of_old_rules_takes_no_new_command_until_all_nodes_support_it() {
    let mut world = World::of_version(1, 1);
    world.apply(open(1));
    let refused = Refusal::ApplyVersionTooLow { group: DATA_GROUP, current: 1, needed: TEST_APPLY_VERSION };
    assert_eq!(world.apply(new_command()), Outcome::Refused(refused));

    let raise = |world: &World| -> Vec<Command> {
        let proposals = world.machines.reconcile(&[DATA_GROUP].into());
        proposals.into_iter().map(|(_, command)| command).collect()
    };
    assert_eq!(raise(&world), [], "the node has not registered its version");

    world.register(1);
    assert_eq!(raise(&world), [], "the node supports only the old version");
    let too_new = |world: &World| refuse_new(&new_command(), || world.machines.catalogue());
    assert_eq!(
        too_new(&world),
        Some(Refusal::UpgradeIncomplete { supported: 1, needed: TEST_APPLY_VERSION })
    );

    world.register(TEST_APPLY_VERSION);
    assert_eq!(too_new(&world), None);
    assert_eq!(raise(&world), [], "the meta group is first, so that no older node can join afterwards");

    let proposed = world.machines.reconcile(&[GroupId::META].into());
    assert_eq!(proposed, [(GroupId::META, Command::RaiseApplyVersion { version: TEST_APPLY_VERSION })]);
    world.apply_meta(proposed[0].1.clone());

    let proposed = raise(&world);
    assert_eq!(proposed, [Command::RaiseApplyVersion { version: TEST_APPLY_VERSION }]);
    let raised = Outcome::ApplyVersionRaised { version: TEST_APPLY_VERSION };
    assert_eq!(world.apply(proposed[0].clone()), raised);
    assert_eq!(world.apply(Command::RaiseApplyVersion { version: 1 }), raised, "it never decreases");
    assert_eq!(raise(&world), []);
    assert_eq!(world.apply(new_command()), Outcome::CursorSet { offset: Offset(0) });

    world.checkpoint();
    world.crash_and_replay(Crash::ProcessOnly);
    assert_eq!(world.apply(new_command()), Outcome::CursorSet { offset: Offset(0) });
}

/// Past bug: a node with an older release got replicas of groups whose apply version it did not
/// support, and apply of them stopped permanently. Such a node is refused.
#[test]
fn a_node_that_is_too_old_for_the_cluster_is_not_entered() {
    let mut world = World::of_version(1, TEST_APPLY_VERSION);
    let refused =
        |known| Outcome::Refused(Refusal::NodeTooOld { node: NodeId(0), known, needed: TEST_APPLY_VERSION });
    assert_eq!(world.register(1), refused(1));
    assert_eq!(world.machines.catalogue().node(NodeId(0)), None);
    assert_eq!(world.register(TEST_APPLY_VERSION), Outcome::NodeRegistered);
    assert_eq!(world.register(1), refused(1), "a member cannot be downgraded either");
    assert_eq!(
        world.register(TEST_APPLY_VERSION + 1),
        Outcome::NodeRegistered,
        "a newer release is accepted"
    );
}

/// Entries and checkpoints with an unsupported apply version stop the group on a node with an older
/// release.
#[test]
fn a_node_that_holds_to_older_rules_goes_no_further_than_an_older_release() {
    let mut world = World::of_version(1, 1);
    world.machines = Machines::open(Arc::clone(&world.machines.engine), &[]).unwrap().knowing(1);
    world.machines.reopen(GroupId::META).unwrap();
    world.machines.reopen(DATA_GROUP).unwrap();
    world.apply(open(1));

    for command in [new_command(), Command::RaiseApplyVersion { version: TEST_APPLY_VERSION }] {
        let task = world.next_task(command);
        let stopped = world.machines.apply(task).stopped;
        let expected =
            Some(ApplyError::UnknownApplyVersion { group: DATA_GROUP, found: TEST_APPLY_VERSION, known: 1 });
        assert_eq!(format!("{stopped:?}"), format!("{expected:?}"));
        world.machines.reopen(DATA_GROUP).unwrap();
        world.apply(open(1));
    }
}

/// An unsupported apply version stops the group here.
#[test]
fn unknown_rules_stop_apply() {
    let mut world = World::of_version(1, TEST_APPLY_VERSION);
    world.apply(open(1));
    let task = world.next_task(Command::RaiseApplyVersion { version: TEST_APPLY_VERSION + 1 });
    let stopped = world.machines.apply(task).stopped;
    assert!(matches!(stopped, Some(ApplyError::UnknownApplyVersion { .. })), "{stopped:?}");
}

/// A node of release 0.1 cannot decode such a rule, so its replica of the meta group would halt.
#[test]
fn a_rule_for_transactional_ids_waits_until_all_nodes_support_it() {
    let mut world = World::of_version(1, 1);
    let refusal = |world: &World, resource: &str| {
        let principal = "user:alice".parse().unwrap();
        let resource = resource.parse().unwrap();
        let rule = tidelog_messages::access::Acl::allow(
            principal,
            resource,
            tidelog_messages::access::Operations::new(),
        );
        let allow = MetaCommand::ChangeAccess(access::AccessChange::Allow(rule));
        refuse_new(&Command::Meta(allow), || world.machines.catalogue())
    };

    world.register(1);
    assert_eq!(refusal(&world, "channel:orders"), None);
    assert_eq!(
        refusal(&world, "transaction:billing"),
        Some(Refusal::UpgradeIncomplete { supported: 1, needed: 2 })
    );
    world.register(2);
    assert_eq!(refusal(&world, "transaction:billing"), None);
}
