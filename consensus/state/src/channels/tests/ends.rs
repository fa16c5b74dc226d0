//! The catalogue passes the ends of a deleted channel to the name's next generation.

use tidelog_wire::ids::{Generation, GroupId, LeaderEpoch, NodeId, Offset, Partition};

use crate::access::tests::users::{allow, set_user};
use crate::channels::command::ChannelStart;
use crate::channels::ends::{ClosedLogs, Ends, LogBeginning, LogEnd};
use crate::channels::generations::START_OFFSET_MAX;
use crate::channels::settings::{LOG_APPEND_TIME, Setting, Settings};
use crate::command::MetaCommand;
use crate::machine::catalogue::Catalogue;
use crate::machine::catalogue::tests::{catalogue, created, creation, delete, opened};
use crate::outcome::{Outcome, Refusal};

fn ends(offsets: &[u64]) -> Ends {
    (0..).map(Partition).zip(offsets.iter().map(|offset| LogEnd::at(Offset(*offset)))).collect()
}

/// Deletes a channel whose partitions ended at `offsets`.
fn end_at(catalogue: &mut Catalogue, generation: Generation, offsets: &[u64]) {
    delete(catalogue, generation).unwrap();
    let groups: Vec<_> = catalogue.channel_of(generation).unwrap().logs().collect();
    for (log, group) in groups {
        let mut ends = ends(offsets);
        ends.retain(|partition, _| *partition == log.partition);
        let closed = vec![ClosedLogs { generation, last_epoch: LeaderEpoch(1), ends }];
        assert_eq!(
            catalogue.apply(MetaCommand::ReportLogs { group, opened: Vec::new(), closed }),
            Outcome::Noted
        );
    }
    assert_eq!(catalogue.channel_of(generation), None);
}

fn begins(catalogue: &Catalogue, name: &str, partitions: u32) -> Vec<u64> {
    let channel = catalogue.channel(name).unwrap();
    (0..partitions).map(|partition| channel.first_offset(Partition(partition)).get()).collect()
}

/// A generation with fewer partitions does not lose the ends of the others.
#[test]
fn each_partition_continues_also_after_a_generation_that_did_not_have_it() {
    let mut catalogue = catalogue();
    let first = created(&mut catalogue, "orders", 3);
    end_at(&mut catalogue, first, &[100, 7, 9]);

    let second = created(&mut catalogue, "orders", 1);
    assert_eq!(begins(&catalogue, "orders", 1), [100]);
    opened(&mut catalogue, second);
    end_at(&mut catalogue, second, &[130]);
    created(&mut catalogue, "orders", 4);
    assert_eq!(begins(&catalogue, "orders", 4), [130, 7, 9, 0]);
    created(&mut catalogue, "other", 1);
    assert_eq!(begins(&catalogue, "other", 1), [0]);
}

#[test]
fn a_start_offset_is_bounded_and_a_refusal_keeps_the_ends() {
    let mut catalogue = catalogue();
    let first = created(&mut catalogue, "orders", 1);
    end_at(&mut catalogue, first, &[100]);

    let create_at = |start| MetaCommand::CreateChannels {
        start: ChannelStart::At(start),
        settings: Settings::new(),
        channels: vec![creation("orders", 2)],
    };
    let before = catalogue.clone();
    let asked = START_OFFSET_MAX.plus(1);
    let refused = Refusal::StartOffsetOutOfRange { asked, max: START_OFFSET_MAX };

    assert_eq!(catalogue.apply(create_at(asked)), Outcome::ChannelsCreated(vec![Err(refused)]));
    assert_eq!(catalogue, before);
    catalogue.apply(create_at(START_OFFSET_MAX));
    assert_eq!(begins(&catalogue, "orders", 2), [START_OFFSET_MAX.get(); 2]);
}

fn golden() -> Catalogue {
    let mut catalogue = Catalogue::genesis(&[GroupId(1)], &[NodeId(0)]);
    for (name, offset) in [("gone", 5), ("active", 100)] {
        let generation = created(&mut catalogue, name, 1);
        end_at(&mut catalogue, generation, &[offset]);
    }

    catalogue.apply(MetaCommand::CreateChannels {
        start: ChannelStart::Continue,
        settings: [(Setting::TimestampType, LOG_APPEND_TIME)].into(),
        channels: vec![creation("active", 2)],
    });
    catalogue.apply(set_user("alice"));
    catalogue.apply(allow("user:alice", "read,write", "channel:orders-*"));
    catalogue.apply(allow("client:*", "describe", "cluster"));

    let set = [(Setting::RetentionMs, 604_800_000)].into();
    let change = MetaCommand::ChangeDefaults { prefix: "logs.".to_owned(), set, reset: Vec::new() };
    assert_eq!(catalogue.apply(change), Outcome::Noted);

    let begin =
        |(offset, chain)| LogBeginning { offset: Offset(offset), chain: tidelog_wire::ids::Chain(chain) };
    let restored = MetaCommand::CreateChannels {
        channels: vec![creation("restored", 2)],
        settings: Settings::new(),
        start: ChannelStart::Restored { begins: [(70, 0xfeed), (0, 0)].map(begin).into(), epoch_base: 0 },
    };
    assert!(matches!(catalogue.apply(restored), Outcome::ChannelsCreated(created) if created[0].is_ok()));
    catalogue
}

#[test]
fn format_1_bytes_of_ends_settings_and_access_never_change() {
    let bytes = include_bytes!("../../../testdata/format-1/catalogue-ends.bin");
    assert_eq!(golden().encode(), bytes);
    assert_eq!(Catalogue::decode(bytes), Ok(golden()));
}
