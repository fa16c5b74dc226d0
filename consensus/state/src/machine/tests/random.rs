//! Random sequences of commands. A restart at any point, and a second machine with the same
//! entries, end with the same bytes.

use proptest::prelude::*;
use tidelog_testkit::sized;

use super::world::{World, append, close, log, open, plain};
use super::*;
use crate::groups::tests::commit;
use crate::groups::{ConsumerCommand, ConsumerState};

#[derive(Clone, Debug)]
enum Step {
    Apply(Command),
    Consumers(ConsumerCommand),
    NewTerm,
    Checkpoint,
    Crash(Crash),
}

fn any_step() -> impl Strategy<Value = Step> {
    let generation = 1_u64..4;
    let crash = prop_oneof![
        Just(Crash::ProcessOnly),
        Just(Crash::LoseUnsynced),
        any::<u64>().prop_map(|seed| Crash::PowerCut { seed }),
    ];
    prop_oneof![
        3 => generation.clone().prop_map(|generation| Step::Apply(open(generation))),
        1 => generation.clone().prop_map(|generation| Step::Apply(close(generation))),
        8 => (generation.clone(), 1..20_i32, 0..99_i64)
            .prop_map(|(generation, count, time)| Step::Apply(plain(generation, count, time))),
        8 => (generation.clone(), 1..3_i64, 0..2_i16, 0..6_i32, 1..3_i32).prop_map(
            |(generation, producer, epoch, sequence, count)| Step::Apply(append(
                generation, producer, epoch, sequence, count
            ))
        ),
        2 => (generation.clone(), 0..40_u64).prop_map(|(generation, start)| Step::Apply(
            Command::Log { log: log(generation), command: LogCommand::SetLogStart { start: Offset(start) } }
        )),
        1 => (generation.clone(), 0..99_i64).prop_map(|(generation, before)| Step::Apply(
            Command::Log { log: log(generation), command: LogCommand::ExpireProducers { before: TimestampMs(before) } }
        )),
        2 => (generation.clone(), "[abc]", 0..40_u64).prop_map(|(generation, name, offset)| Step::Apply(
            Command::Log { log: log(generation), command: LogCommand::SetCursor { name, offset: Offset(offset) } }
        )),
        3 => (generation.clone(), "[abc]", 0..4_u64, 0..40_u64).prop_map(
            |(generation, name, claim, offset)| Step::Consumers(commit(&name, claim, &[(generation, offset)]))
        ),
        1 => ("[abc]", 0..9_u64, 0..4_u32).prop_map(|(name, hour, hours_kept)| Step::Consumers(
            ConsumerCommand::Age { hour, hours_kept, active: vec![name], claims_expired: hour / 4 }
        )),
        1 => (generation, "[abc]").prop_map(|(generation, name)| Step::Apply(
            Command::Log { log: log(generation), command: LogCommand::DeleteCursor { name } }
        )),
        1 => Just(Step::NewTerm),
        2 => Just(Step::Checkpoint),
        2 => crash.prop_map(Step::Crash),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(sized(16, 96)))]

    #[test]
    fn checkpoints_and_crashes_anywhere_change_nothing(steps in prop::collection::vec(any_step(), 1..70)) {
        let mut straight = World::new(1);
        let mut troubled = World::new(2);
        for step in steps {
            match step {
                Step::Apply(command) => {
                    let outcome = straight.apply(command.clone());
                    prop_assert_eq!(outcome, troubled.apply(command));
                }
                Step::Consumers(command) => {
                    let outcome = straight.consumers(command.clone());
                    prop_assert_eq!(outcome, troubled.consumers(command));
                }
                Step::NewTerm => {
                    straight.term += 1;
                    troubled.term += 1;
                }
                Step::Checkpoint => {
                    if troubled.machines.checkpoint_job(DATA_GROUP, EntryId::default()).is_some() {
                        troubled.checkpoint();
                    }
                }
                Step::Crash(crash) => {
                    troubled.crash_and_replay(crash);
                    prop_assert_eq!(&straight.outcomes, &troubled.outcomes);
                }
            }
        }

        let checkpoint = |world: &World| world.state_bytes().0;
        if let (Some(one), Some(other)) = (checkpoint(&straight), checkpoint(&troubled)) {
            prop_assert_eq!(one, other);
        }

        let consumers = |world: &World| {
            world.machines.readers().consumer_groups(DATA_GROUP).unwrap().read(ConsumerState::clone)
        };
        prop_assert_eq!(consumers(&straight), consumers(&troubled));
        for generation in 1..4 {
            let read = |world: &World| world.machines.readers().reader(log(generation)).map(|reader| {
                let all = reader.read(reader.start(), 1 << 20).unwrap().batches;
                let cursors = world.machines.readers().cursors(log(generation));
                (reader.start(), reader.end(), all, cursors)
            });
            prop_assert_eq!(read(&straight), read(&troubled));
        }
    }
}
