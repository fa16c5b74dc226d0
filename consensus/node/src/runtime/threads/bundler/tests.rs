use raft::eraftpb::Entry;
use tidelog_consensus::core::{ApplyTask, ProposeError};
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_state::machine::Machines;
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::{Generation, Offset, Partition, TimestampMs};

use super::*;
use crate::runtime::one_log::{GROUP, committed, machines_with_a_batch};
use crate::runtime::threads::waiters::Reply;

/// A bundler for a group with this apply version. The machines must live as long as it does.
fn bundler(version: u16) -> (Bundler, Machines) {
    let (_, mut machines) = machines_with_a_batch(&SimDisk::new(1));
    let entries = vec![committed(4, Command::RaiseApplyVersion { version })];
    assert!(machines.apply(ApplyTask { group: GROUP, entries }).stopped.is_none());
    (Bundler::new(machines.readers(), Arc::default(), &CoreLimits::default()), machines)
}

fn proposal(token: Token, command: Command) -> Input {
    let (context, data) = command::encode(command);
    Input::Propose { group: GROUP, token, entry: Proposal { context: context.into(), data } }
}

/// An append whose batch is `name`, filled up to so many `bytes`. The first letter of the name is its log.
fn append(name: &str, bytes: usize) -> Command {
    let log = LogId { generation: Generation(1), partition: Partition(name.as_bytes()[0].into()) };
    Command::Append { log, append_time: TimestampMs(1), batch: format!("{name:bytes$}").into() }
}

/// The names of the batches in each entry that the `commands` become.
fn entries(bundler: &Bundler, commands: Vec<Command>) -> Vec<String> {
    let mut inputs = commands.into_iter().map(|command| proposal(bundler.waiters.token(), command)).collect();
    bundler.bundle(&mut inputs);
    let name = |part: Command| {
        part.batch().map_or("-".to_owned(), |(_, batch)| String::from_utf8_lossy(batch).trim().to_owned())
    };
    let names = |input: Input| {
        let Input::Propose { entry: Proposal { context, data }, .. } = input else { panic!("{input:?}") };
        let command = command::decode(GROUP, &Entry { context, data, ..Entry::default() });
        command.unwrap().unwrap().into_parts().into_iter().map(name).collect::<Vec<_>>().join(" ")
    };
    inputs.into_iter().map(names).collect()
}

fn small(names: &str) -> Vec<Command> {
    names.split(' ').map(|name| if name == "-" { Command::Checkpoint } else { append(name, 0) }).collect()
}

#[test]
fn each_log_keeps_its_order_and_nothing_passes_another_command() {
    let (bundler, _machines) = bundler(BUNDLES_VERSION);
    assert_eq!(entries(&bundler, small("a1 b1 a2 c1 a3 b2")), ["a1 b1 c1", "a2 b2", "a3"]);
    assert_eq!(entries(&bundler, small("a1 a2 - b1 c1")), ["a1", "a2", "-", "b1 c1"]);

    let around_large =
        vec![append("a1", 0), append("a2", BATCH_BYTES_MAX + 1), append("b1", 0), append("a3", 0)];
    assert_eq!(entries(&bundler, around_large), ["a1", "a2", "b1 a3"]);
}

#[test]
fn a_small_batch_does_not_overtake_one_that_has_found_no_space() {
    let (mut bundler, _machines) = bundler(BUNDLES_VERSION);
    bundler.bytes_max = 1_000;
    let commands = vec![append("a1", 500), append("b1", 500), append("b2", 0), append("c1", 0)];
    assert_eq!(entries(&bundler, commands), ["a1 c1", "b1", "b2"]);
}

#[test]
fn a_group_gets_no_bundle_while_an_older_release_may_apply_it() {
    let (bundler, _machines) = bundler(BUNDLES_VERSION - 1);
    assert_eq!(entries(&bundler, small("a1 b1")), ["a1", "b1"]);
}

#[test]
fn each_caller_gets_its_own_outcome_or_the_failure_of_the_bundle() {
    let (bundler, _machines) = bundler(BUNDLES_VERSION);
    let outcome = |offset| Outcome::CursorSet { offset: Offset(offset) };
    let failed = Reply::Failed(ProposeError::Superseded { group: GROUP });
    for (answer, expected) in [
        (
            Reply::Outcome(Outcome::Bundled(vec![outcome(1), outcome(2)])),
            [1, 2].map(outcome).map(Reply::Outcome),
        ),
        (failed.clone(), [failed.clone(), failed]),
    ] {
        let callers = ["a1", "b1"].map(|name| (name, bundler.waiters.enter(1, None)));
        let mut inputs = callers.iter().map(|(name, (token, _))| proposal(*token, append(name, 0))).collect();
        bundler.bundle(&mut inputs);
        let [Input::Propose { token, .. }] = inputs[..] else { panic!("{inputs:?}") };

        bundler.waiters.complete(token, answer);
        let replies = callers.map(|(_, (_, mut replies))| replies.try_recv().unwrap());
        assert_eq!(replies, expected.map(|reply| vec![Some(reply)]));
        assert_eq!(bundler.waiters.len(), 0);
    }
}

/// Regression: a deposed leader kept the token of a bundle after all timeouts, so its group could not hibernate.
#[test]
fn the_core_forgets_a_bundle_once_its_last_caller_has_left() {
    let (bundler, _machines) = bundler(BUNDLES_VERSION);
    let [first, second] = [(); 2].map(|()| bundler.waiters.enter(1, None).0);
    let mut inputs = vec![proposal(first, append("a1", 0)), proposal(second, append("b1", 0))];
    bundler.bundle(&mut inputs);
    let [Input::Propose { token: of_bundle, .. }] = inputs[..] else { panic!("{inputs:?}") };

    let forgets_bundle = |caller| {
        let mut inputs = vec![Input::Forget { group: GROUP, tokens: bundler.waiters.leave(caller) }];
        bundler.bundle(&mut inputs);
        inputs.iter().any(|input| matches!(input, Input::Forget { tokens, .. } if *tokens == [of_bundle]))
    };
    assert!(!forgets_bundle(first));
    assert!(forgets_bundle(second));
}
