//! Events, losses and failed drills.

use tidelog_messages::protocol::EventKind;
use tidelog_wire::ids::{BootEpoch, Generation, Incarnation, LogId, NodeId, Offset, Partition, TimestampMs};
use tidelog_wire::lengths::wide;

use super::command::{Cause, Note, Sender, Topic};
use super::list::EVENT_BYTES_PER_KIND_MAX;
use super::losses::LOSSES_MAX;
use crate::access::tests::users::set_user;
use crate::channels::ChannelChange;
use crate::channels::settings::{Setting, Settings};
use crate::command::MetaCommand;
use crate::machine::catalogue::Catalogue;
use crate::machine::catalogue::tests::{catalogue, created, creation, delete, node, opened};
use crate::outcome::Outcome;

const TIME: TimestampMs = TimestampMs(1000);
const ORDERS: LogId = LogId { generation: Generation(1), partition: Partition(0) };

/// A catalogue that lists start 5 of node 1, and has the channel `orders`.
fn started() -> Catalogue {
    let mut catalogue = catalogue();
    catalogue.apply(node(5, 0x1122));
    let orders = created(&mut catalogue, "orders", 200);
    opened(&mut catalogue, orders);
    catalogue
}

fn notes(start: u64, first: u64, notes: &[(Topic, &str)]) -> MetaCommand {
    let sender = Sender { node: NodeId(1), incarnation: Incarnation(0x1122), boot_epoch: BootEpoch(start) };
    let notes = notes.iter().map(|(topic, text)| Note::new(TIME, topic.clone(), text)).collect();
    MetaCommand::Record { sender, first, notes }
}

const fn leader(text: &str) -> (Topic, &str) {
    (Topic::Event { kind: EventKind::Leader, actor: None }, text)
}

fn loss(catalogue: &Catalogue, key: &str, partition: u32) -> (Topic, &'static str) {
    let affected = catalogue.affected([LogId { partition: Partition(partition), ..ORDERS }]);
    (Topic::Loss { key: key.to_owned(), affected }, "lost")
}

fn by_ann(command: MetaCommand) -> MetaCommand {
    command.caused_by(Cause {
        node: NodeId(1),
        time: TIME,
        actor: Some("user:ann".to_owned()),
        reason: None,
        address: None,
    })
}

fn texts(catalogue: &Catalogue) -> Vec<String> {
    catalogue.events(Some(0), 1000).0.into_iter().map(|event| event.text).collect()
}

fn restarted(catalogue: &Catalogue) -> Catalogue {
    let decoded = Catalogue::decode(&catalogue.encode()).unwrap();
    assert_eq!(decoded, *catalogue);
    decoded
}

#[test]
fn no_note_counts_twice_however_late_it_is_repeated() {
    let mut catalogue = started();
    let first = notes(5, 0, &[leader("a"), leader("b")]);
    assert_eq!(catalogue.apply(first.clone()), Outcome::Recorded);

    let mut catalogue = restarted(&catalogue);
    catalogue.apply(notes(5, 0, &[leader("a"), leader("b"), leader("c")]));
    catalogue.apply(first.clone());
    catalogue.apply(notes(5, 2, &[leader("c")]));
    assert!(
        matches!(catalogue.apply(notes(6, 0, &[leader("d")])), Outcome::Refused(_)),
        "not registered yet"
    );

    catalogue.apply(node(6, 0x1122));
    catalogue.apply(notes(6, 0, &[leader("d")]));
    catalogue.apply(first);
    assert_eq!(texts(&catalogue), ["a", "b", "c", "d"]);
}

#[test]
fn a_storm_of_one_kind_pushes_out_only_its_own_events_and_copies_none() {
    let mut catalogue = started();
    catalogue.apply(by_ann(set_user("bob")));
    for number in 0..1500 {
        catalogue.apply(notes(5, number, &[leader("leads")]));
    }

    let numbers = |catalogue: &Catalogue, after| {
        let (events, dropped) = catalogue.events(after, 2);
        (events.iter().map(|event| event.number).collect::<Vec<_>>(), dropped)
    };
    assert_eq!(numbers(&catalogue, Some(0)), (vec![1, 502], 500));
    assert_eq!(numbers(&catalogue, None), (vec![1500, 1501], 0));
    assert_eq!(numbers(&catalogue, Some(u64::MAX)), (vec![], 0));

    let published = catalogue.clone();
    let long = "x".repeat(5000);
    for number in 1500..1700 {
        catalogue.apply(notes(5, number, &[leader(&long)]));
    }

    let address = |catalogue: &Catalogue| catalogue.events.after(0, 1)[0].text.as_ptr();
    assert_eq!(address(&catalogue), address(&published));
    assert_eq!(texts(&restarted(&catalogue)).len(), 1 + EVENT_BYTES_PER_KIND_MAX / 1024);
}

#[test]
fn a_change_is_one_event_unless_it_is_refused_or_repeated() {
    let mut catalogue = started();
    let generation = ORDERS.generation;
    let settings = |set: Settings, reset| MetaCommand::ChangeChannel {
        generation,
        change: ChannelChange::Settings { set, reset },
    };
    let commands = [
        MetaCommand::create(vec![creation("a", 1), creation("orders", 1), creation("b", 1)]),
        settings([(Setting::RetentionMs, 60_000)].into(), Vec::new()),
        settings(Settings::new(), vec![Setting::RetentionMs]),
        MetaCommand::ChangeChannel { generation, change: ChannelChange::Partitions { count: 1 } },
        MetaCommand::DeleteChannels(vec![generation, generation, Generation(99)]),
        set_user("bob"),
        MetaCommand::DrainNode { node: NodeId(2) },
    ];

    for command in commands.map(by_ann) {
        catalogue.apply(command.clone());
        catalogue.apply(command);
    }

    let expected = [
        "created 2 channels (`a`, `b`)",
        "configured channel `orders`: retention.ms=60000",
        "configured channel `orders`: retention.ms reset",
        "deleted channel `orders`",
        "added user `bob`",
        "began to drain node 2",
    ];
    assert_eq!(texts(&catalogue), expected);
}

#[test]
fn the_limit_merges_open_losses_and_no_key_comes_back() {
    let mut catalogue = started();
    let max = wide(LOSSES_MAX);
    for number in 0..max + 3 {
        catalogue.apply(notes(
            5,
            number,
            &[loss(&catalogue, &number.to_string(), number.try_into().unwrap())],
        ));
        if number == 9 {
            catalogue.apply(MetaCommand::AcknowledgeLoss { number: 10 });
        }
    }

    let oldest = catalogue.losses().next().unwrap();
    assert_eq!(
        (oldest.first, oldest.number, oldest.affected.to_string()),
        (1, 3, "orders (0, 1, 2)".to_owned())
    );
    assert_eq!(catalogue.losses().map(|loss| loss.affected.partition_count).sum::<u64>(), max + 2);

    let mut catalogue = restarted(&catalogue);
    catalogue.apply(notes(5, max + 3, &[loss(&catalogue, "0", 0), loss(&catalogue, "9", 9)]));
    assert_eq!((catalogue.last_event(), catalogue.losses().count()), (max + 3, LOSSES_MAX));
}

#[test]
fn a_failed_drill_stays_until_that_failure_is_verified_or_its_channel_is_deleted() {
    let mut catalogue = started();
    let failed =
        |start, end| (Topic::DrillFailed { log: ORDERS, records: Offset(start)..Offset(end) }, "failed");
    let verified = |failed| (Topic::Verified { log: ORDERS, failed }, "verified");
    let records =
        |catalogue: &Catalogue| catalogue.failed_drills().next().map(|(_, drill)| drill.records.clone());
    catalogue.apply(notes(5, 0, &[failed(5, 8), failed(0, 2), verified(TimestampMs(999))]));
    assert_eq!(records(&restarted(&catalogue)), Some(Offset(0)..Offset(8)));

    catalogue.apply(notes(5, 3, &[verified(TIME)]));
    assert_eq!(records(&catalogue), None);
    catalogue.apply(notes(5, 4, &[failed(5, 8)]));
    delete(&mut catalogue, ORDERS.generation).unwrap();
    assert_eq!(records(&catalogue), None);
}

#[test]
fn format_1_bytes_of_events_losses_and_drills_never_change() {
    let mut catalogue = started();
    let golden = include_bytes!("../../../testdata/format-1/catalogue-events.bin");
    // Five empty lists end a catalogue without events.
    let before = catalogue.encode().len() - 5 * 4;
    let failed = (Topic::DrillFailed { log: ORDERS, records: Offset(5)..Offset(8) }, "failed");
    catalogue.apply(notes(5, 0, &[leader("leads"), loss(&catalogue, "key", 0), failed]));
    catalogue.apply(by_ann(MetaCommand::AcknowledgeLoss { number: 1 }));

    let bytes = restarted(&catalogue).encode();
    assert_eq!(bytes[before..], golden[..]);
    for at in before..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 0x03;
        assert!(Catalogue::decode(&damaged).ok().is_none_or(|other| other.encode() == damaged), "byte {at}");
    }
}
