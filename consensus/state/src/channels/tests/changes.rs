//! Settings and added partitions of a channel that exists.

use tidelog_wire::ids::{Generation, LeaderEpoch, Offset, Partition};

use crate::channels::channel::{ChannelState, PARTITIONS_PER_CHANNEL_MAX};
use crate::channels::command::{ChannelChange, ChannelStart};
use crate::channels::ends::{ClosedLogs, Ends, LogEnd};
use crate::channels::settings::{COMPACT, DELETE, Setting, Settings};
use crate::command::MetaCommand;
use crate::logs::CLOSED_MAX;
use crate::machine::catalogue::Catalogue;
use crate::machine::catalogue::tests::{catalogue, created, creation, delete, end, opened};
use crate::outcome::{Outcome, Refusal};

fn change(catalogue: &mut Catalogue, generation: Generation, change: ChannelChange) -> Outcome {
    catalogue.apply(MetaCommand::ChangeChannel { generation, change })
}

fn grow(catalogue: &mut Catalogue, generation: Generation, count: u32) -> Outcome {
    change(catalogue, generation, ChannelChange::Partitions { count })
}

fn active(catalogue: &mut Catalogue, name: &str, partitions: u32) -> Generation {
    let generation = created(catalogue, name, partitions);
    opened(catalogue, generation);
    generation
}

/// The settings are part of a checkpoint, and so of a snapshot.
#[test]
fn settings_belong_to_one_generation_and_survive_a_checkpoint() {
    let mut catalogue = catalogue();
    catalogue.apply(MetaCommand::CreateChannels {
        start: ChannelStart::Continue,
        settings: [(Setting::CleanupPolicy, COMPACT)].into(),
        channels: vec![creation("orders", 1)],
    });

    let first = catalogue.channel("orders").unwrap().generation;
    let set = ChannelChange::Settings { set: [(Setting::RetentionMs, 5)].into(), reset: Vec::new() };
    let early = change(&mut catalogue, first, set.clone());
    assert_eq!(early, Outcome::Refused(Refusal::ChannelNotOpen { generation: first }));
    opened(&mut catalogue, first);
    for _ in 0..2 {
        assert_eq!(change(&mut catalogue, first, set.clone()), Outcome::Noted, "also repeated");
    }

    let restored = Catalogue::decode(&catalogue.encode()).unwrap();
    assert_eq!(restored, catalogue);
    let settings = |catalogue: &Catalogue| catalogue.channel("orders").unwrap().settings.clone();
    assert_eq!(settings(&restored), [(Setting::CleanupPolicy, COMPACT), (Setting::RetentionMs, 5)].into());

    let set = [(Setting::RetentionMs, 7)].into();
    let reset = vec![Setting::CleanupPolicy, Setting::RetentionMs];
    change(&mut catalogue, first, ChannelChange::Settings { set, reset });
    assert_eq!(settings(&catalogue), [(Setting::RetentionMs, 7)].into());
    end(&mut catalogue, first, 1);
    created(&mut catalogue, "orders", 1);
    assert_eq!(settings(&catalogue), Settings::new(), "the next generation has the defaults");
}

#[test]
fn a_value_that_a_setting_cannot_have_changes_nothing() {
    let mut catalogue = catalogue();
    let generation = active(&mut catalogue, "orders", 1);
    let before = catalogue.clone();
    let value = DELETE + COMPACT + 1;
    let set: Settings = [(Setting::CleanupPolicy, value)].into();
    let refused = Refusal::SettingOutOfRange { name: "cleanup.policy".to_owned(), value: value.to_string() };
    let changed =
        change(&mut catalogue, generation, ChannelChange::Settings { set: set.clone(), reset: vec![] });

    assert_eq!(changed, Outcome::Refused(refused.clone()));
    let channels = vec![creation("other", 1)];
    let created = catalogue.apply(MetaCommand::CreateChannels {
        start: ChannelStart::Continue,
        settings: set,
        channels,
    });
    assert_eq!(created, Outcome::ChannelsCreated(vec![Err(refused)]));
    assert_eq!(catalogue, before);
}

/// The defaults for `logs.*` count for `logs.app`, unless the channel or a longer prefix has a value.
#[test]
fn the_longest_beginning_of_a_name_decides() {
    let mut catalogue = catalogue();
    let default = |catalogue: &mut Catalogue, prefix: &str, set: &[(Setting, i64)], reset: &[Setting]| {
        let prefix = prefix.to_owned();
        let set = set.iter().copied().collect();
        catalogue.apply(MetaCommand::ChangeDefaults { prefix, set, reset: reset.to_vec() })
    };
    let age = Setting::RetentionMs;
    let bytes = Setting::RetentionBytes;

    for (prefix, set) in
        [("", vec![(age, 1), (bytes, 1)]), ("logs.", vec![(age, 2)]), ("logs.b", vec![(age, 3)])]
    {
        assert_eq!(default(&mut catalogue, prefix, &set, &[]), Outcome::Noted);
    }

    let generation = active(&mut catalogue, "logs.app", 1);
    let counting = |catalogue: &Catalogue| {
        let settings = catalogue.settings(catalogue.channel("logs.app").unwrap());
        [age, bytes].map(|setting| settings.limit(setting))
    };
    assert_eq!(counting(&catalogue), [Some(2), Some(1)]);

    let set = ChannelChange::Settings { set: [(bytes, 7)].into(), reset: Vec::new() };
    change(&mut catalogue, generation, set);
    default(&mut catalogue, "logs.", &[], &[age]);
    assert_eq!(counting(&catalogue), [Some(1), Some(7)]);
    assert_eq!(catalogue.defaults_of("logs."), None);

    let before = catalogue.clone();
    for refused in ["a/b", &"x".repeat(249)] {
        let outcome = default(&mut catalogue, refused, &[(age, 1)], &[]);
        assert!(matches!(outcome, Outcome::Refused(Refusal::InvalidName { .. })), "{outcome:?}");
    }
    assert_eq!(catalogue, before);
}

/// The channel takes records all the time. Reports from before the change do not count for the new
/// logs: otherwise their group would never open them.
#[test]
fn added_partitions_wait_for_reports_that_include_them() {
    let mut catalogue = catalogue();
    let generation = active(&mut catalogue, "orders", 4);
    assert_eq!(grow(&mut catalogue, generation, 6), Outcome::Noted);
    assert_eq!(grow(&mut catalogue, generation, 7), Outcome::Noted, "before the first change is complete");

    let channel = catalogue.channel("orders").unwrap().clone();
    assert_eq!((channel.groups.len(), channel.state, channel.is_growing()), (7, ChannelState::Active, true));
    let most = catalogue.load.values().max().unwrap();
    assert_eq!((*most, catalogue.load.values().sum::<u32>()), (2, 7), "spread evenly");
    assert_eq!(Catalogue::decode(&catalogue.encode()).as_ref(), Ok(&catalogue));

    let report = |catalogue: &mut Catalogue, partitions| {
        for group in channel.pending_reports.clone() {
            let opened = vec![(generation, partitions)];
            assert_eq!(
                catalogue.apply(MetaCommand::ReportLogs { group, opened, closed: Vec::new() }),
                Outcome::Noted
            );
        }
        catalogue.channel("orders").unwrap().is_growing()
    };

    assert!(report(&mut catalogue, 4), "the report of the creation is repeated");
    assert!(report(&mut catalogue, 6));
    assert!(!report(&mut catalogue, 7));
    assert!(catalogue.groups_pending().is_empty());
    assert_eq!(grow(&mut catalogue, generation, 7), Outcome::Noted, "repeated");
    assert!(!catalogue.channel("orders").unwrap().is_growing());
}

#[test]
fn partitions_never_become_fewer_or_too_many() {
    let mut catalogue = catalogue();
    let generation = active(&mut catalogue, "orders", 3);
    let before = catalogue.clone();
    let max = PARTITIONS_PER_CHANNEL_MAX;
    let fewer = Refusal::FewerPartitions { asked: 2, present: 3 };
    assert_eq!(grow(&mut catalogue, generation, 2), Outcome::Refused(fewer));
    let many = Refusal::PartitionsOutOfRange { asked: max + 1, max };
    assert_eq!(grow(&mut catalogue, generation, max + 1), Outcome::Refused(many));
    assert_eq!(catalogue, before);
}

/// Partition 1 of the previous generation ended at offset 7 and had a cursor. The next generation
/// gets this partition later, and its log still begins there.
#[test]
fn an_added_partition_continues_where_the_previous_generation_ended() {
    let mut catalogue = catalogue();
    let first = active(&mut catalogue, "orders", 2);
    delete(&mut catalogue, first).unwrap();

    let logs: Vec<_> = catalogue.channel_of(first).unwrap().logs().collect();
    let end = |offset| LogEnd { offset: Offset(offset), cursors: ["billing".to_owned()].into() };
    for (log, group) in logs {
        let offset = if log.partition == Partition(1) { 7 } else { 100 };
        let ends = Ends::from([(log.partition, end(offset))]);
        let closed = vec![ClosedLogs { generation: first, last_epoch: LeaderEpoch(1), ends }];
        catalogue.apply(MetaCommand::ReportLogs { group, opened: Vec::new(), closed });
    }

    let next = active(&mut catalogue, "orders", 1);
    grow(&mut catalogue, next, 2);
    let channel = catalogue.channel("orders").unwrap();
    assert_eq!(channel.ends, [(Partition(0), LogEnd::at(Offset(100))), (Partition(1), end(7))].into());
}

/// A group that has closed many channels treats all old generations as closed, and would never open
/// the new log.
#[test]
fn an_old_channel_gets_partitions_only_on_groups_that_have_it() {
    let mut catalogue = catalogue();
    let old = active(&mut catalogue, "old", 1);
    let group = catalogue.channel("old").unwrap().groups[0];
    for number in 0..=CLOSED_MAX {
        let generation = created(&mut catalogue, &format!("n{number}"), 1);
        end(&mut catalogue, generation, 1);
    }

    assert_eq!(grow(&mut catalogue, old, 4), Outcome::Noted);
    assert_eq!(catalogue.channel("old").unwrap().groups, [group; 4]);
    let new = active(&mut catalogue, "new", 1);
    assert_eq!(grow(&mut catalogue, new, 4), Outcome::Noted);
    assert_ne!(catalogue.channel("new").unwrap().groups, [group; 4]);
}
