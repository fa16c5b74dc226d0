//! The apply version of a command never changes. With another one, two releases would disagree on its outcome.

use tidelog_messages::access::Operations;

use super::*;
use crate::channels::settings::Settings;
use crate::test_transactions::{TIME, batch, run};

#[test]
fn each_sample_keeps_its_apply_version_also_with_a_cause() {
    let second = [
        transactions::golden(),
        queues::golden(),
        keys::golden(),
        mirrored_logs::golden(),
        mirrors::golden(),
    ]
    .concat();
    let third =
        [settings::golden(), events::golden_of_audit(), bundles::golden(), golden_of_conditions()].concat();
    for (version, samples) in [(1, golden_of_first_release()), (2, second), (3, third)] {
        for (name, _, command) in samples {
            assert_eq!(command.since(), version, "{name}");
            if let Command::Meta(command) = command {
                assert_eq!(command.caused_by(events::cause()).since(), version, "{name} with a cause");
            }
        }
    }
}

#[test]
fn a_command_has_the_apply_version_of_its_newest_setting() {
    for &setting in Setting::ALL {
        let version = match setting.number() {
            ..=36 => 1,
            37..=40 => 2,
            _ => 3,
        };
        let old = Settings::from([(Setting::RetentionMs, 1)]);
        let new = Settings::from([(setting, 1)]);
        let start = ChannelStart::Continue;
        let create = MetaCommand::CreateChannels { channels: Vec::new(), settings: new.clone(), start };

        assert_eq!(create.since(), version, "{setting:?}");
        for (set, reset) in [(new, vec![Setting::RetentionMs]), (old, vec![setting])] {
            let change = ChannelChange::Settings { set: set.clone(), reset: reset.clone() };
            let of_channel = MetaCommand::ChangeChannel { generation: Generation(41), change };
            let of_prefix = MetaCommand::ChangeDefaults { prefix: String::new(), set, reset };
            assert_eq!((of_channel.since(), of_prefix.since()), (version, version), "{setting:?}");
        }
    }
}

#[test]
fn a_rule_has_the_apply_version_of_its_resource() {
    for (resource, version) in [("cluster", 1), ("channel:a", 1), ("group:a", 1), ("transaction:a", 2)] {
        let principal = "user:alice".parse().unwrap();
        let rule = Acl::allow(principal, resource.parse().unwrap(), Operations::new());
        for change in [AccessChange::Allow(rule.clone()), AccessChange::Withdraw(rule)] {
            assert_eq!(MetaCommand::ChangeAccess(change).since(), version, "{resource}");
        }
    }
}

#[test]
fn a_copied_batch_of_a_transaction_needs_apply_version_2() {
    let batch = batch(run(7, 0), 0, b"paid").into_bytes();
    let copy =
        Command::Copy { log: log(), append_time: TIME, base: Offset(0), chain: Chain(0), after: None, batch };
    assert_eq!(copy.since(), 2);
}
