//! Mirrors in the catalogue, and the way of a mode to the logs.

use std::collections::BTreeMap;

use tidelog_engine::replica::{Checkpoint, EntryId};
use tidelog_messages::protocol::{MirrorSpec, MirrorState, PromotedLog, Promotion, PromotionKind};
use tidelog_wire::ids::{ChannelUuid, Generation, Incarnation, NodeId, Offset, TimestampMs};

use super::*;
use crate::channels::settings::{Setting, Settings};
use crate::channels::{ChannelChange, ChannelState};
use crate::checkpoint::{Positions, rebuilt_state};
use crate::cluster::events::Cause;
use crate::command::{Command, MetaCommand};
use crate::machine::Catalogue;
use crate::machine::catalogue::tests::{catalogue, create, created, creation, delete, node, opened};
use crate::machine::tests::world::{DATA_GROUP, World, batch_bytes, log, plain};
use crate::outcome::{Outcome, Refusal};

const ORDERS: Generation = Generation(1);

fn spec(pattern: &str) -> MirrorSpec {
    MirrorSpec { topics: vec![pattern.to_owned()], ..MirrorSpec::default() }
}

fn of_mirror(change: MirrorChange) -> MetaCommand {
    let cause = Cause { node: NodeId(0), time: TimestampMs(5), actor: None, reason: None, address: None };
    MetaCommand::ChangeMirror { name: "old".to_owned(), id: 1, change: Box::new(change) }.caused_by(cause)
}

fn follow(adopted: Vec<AdoptedChannel>) -> MetaCommand {
    of_mirror(MirrorChange::Create {
        spec: Box::new(spec("or*s")),
        cluster_id: "c".to_owned(),
        paused: false,
        adopted,
    })
}

fn add(name: &str) -> MetaCommand {
    let channels =
        vec![MirroredChannel { new: creation(name, 1), topic: ChannelUuid(7), settings: Settings::new() }];
    of_mirror(MirrorChange::AddChannels { channels, epoch_base: 100 })
}

fn fail_over(is_last: bool) -> MetaCommand {
    let logs = vec![PromotedLog { source_end: Some(Offset(7)), ..PromotedLog::default() }];
    let promotion = Promotion { kind: PromotionKind::Failover, time: TimestampMs(5), gap: 1000, logs };
    of_mirror(MirrorChange::Promote {
        channels: vec![PromotedChannel { generation: ORDERS, epoch_base: 200, promotion }],
        is_last,
    })
}

fn configure(setting: Setting, value: i64) -> MetaCommand {
    let change = ChannelChange::Settings { set: [(setting, value)].into(), reset: Vec::new() };
    MetaCommand::ChangeChannel { generation: ORDERS, change }
}

fn mirroring() -> Catalogue {
    let mut catalogue = catalogue();
    catalogue.apply(follow(Vec::new()));
    catalogue.apply(add("orders"));
    opened(&mut catalogue, ORDERS);
    catalogue
}

#[track_caller]
fn refuses(catalogue: &mut Catalogue, command: MetaCommand, code: &str) {
    let before = catalogue.clone();
    let outcome = catalogue.apply(command);
    assert!(matches!(&outcome, Outcome::Refused(why) if why.to_string().starts_with(code)), "{outcome:?}");
    assert_eq!(*catalogue, before);
}

#[test]
fn clients_and_other_mirrors_leave_the_names_of_a_mirror_alone() {
    let mut catalogue = mirroring();
    assert!(matches!(create(&mut catalogue, creation("organs", 1)), Err(Refusal::Mirror { .. })));
    created(&mut catalogue, "organ", 1);
    refuses(&mut catalogue, configure(Setting::RetentionMs, 1), "E1826");

    let change = ChannelChange::Partitions { count: 2 };
    refuses(&mut catalogue, MetaCommand::ChangeChannel { generation: ORDERS, change }, "E1826");
    assert_eq!(catalogue.apply(configure(Setting::LocalRetentionMs, 1)), Outcome::Noted);
    for (pattern, is_free) in [("*", false), ("ors", false), ("o*x*ts", false), ("or*t", true), ("os*", true)]
    {
        assert_eq!(catalogue.check_new_mirror("new", &spec(pattern)).is_ok(), is_free, "{pattern}");
    }

    assert!(delete(&mut catalogue, ORDERS).is_err());
    catalogue.apply(of_mirror(MirrorChange::NoteHalted(vec![ORDERS])));
    assert_eq!(delete(&mut catalogue, ORDERS), Ok(()));
}

#[test]
fn a_promotion_is_refused_if_a_channel_or_a_partition_was_added_after_its_checks() {
    let mut catalogue = mirroring();
    catalogue.apply(add("organs"));
    refuses(&mut catalogue, fail_over(true), "E1827");
    let change = ChannelChange::Partitions { count: 2 };
    catalogue.apply(of_mirror(MirrorChange::ChangeChannel { generation: ORDERS, change }));
    refuses(&mut catalogue, fail_over(false), "E1827");
}

#[test]
fn a_failover_leaves_its_gap_also_in_a_log_that_has_not_learnt_of_its_mirror() {
    let mut world = World::new(1);
    for command in [follow(Vec::new()), add("orders"), fail_over(true), fail_over(true)] {
        world.apply_meta(Command::Meta(command));
    }

    refuses(&mut Catalogue::clone(&world.machines.catalogue()), of_mirror(MirrorChange::Delete), "E1828");
    world.reconcile();
    let catalogue = world.machines.catalogue();
    let stored = catalogue.link(ORDERS).unwrap().promotion.as_ref().unwrap().logs[0];
    assert_eq!((stored.end, stored.first_new), (Some(Offset(0)), Some(Offset(1007))));
    assert_eq!((catalogue.losses().count(), catalogue.last_event()), (1, 3));
    assert!(matches!(world.apply(plain(1, 1, 9)), Outcome::Appended { base_offset: Offset(1007), .. }));

    // The log still has the cutover of the first mirror when a second one adopts it and fails over.
    for command in [of_mirror(MirrorChange::Delete), configure(Setting::ReadOnly, 1)] {
        world.apply_meta(Command::Meta(command));
    }

    world.reconcile();
    let revision = world.machines.catalogue().mode_revision(ORDERS);
    let adopted = AdoptedChannel { generation: ORDERS, revision, topic: ChannelUuid(7), epoch_base: 0 };
    world.apply_meta(Command::Meta(follow(vec![adopted])));

    let MetaCommand::ChangeMirror { name, change, .. } = fail_over(true).plain().clone() else { panic!() };
    world.apply_meta(Command::Meta(MetaCommand::ChangeMirror { name, id: 2, change }));
    world.reconcile();
    assert_eq!(world.reader(1).end(), Offset(2008));
}

#[test]
fn neither_a_report_nor_an_adoption_counts_after_the_channel_was_writable_again() {
    let mut world = World::new(1);
    for command in [MetaCommand::create(vec![creation("orders", 1)]), configure(Setting::ReadOnly, 1)] {
        world.apply_meta(Command::Meta(command));
        assert!(!world.machines.catalogue().is_read_only_everywhere(ORDERS));
        world.reconcile();
    }

    let mut catalogue = Catalogue::clone(&world.machines.catalogue());
    assert!(catalogue.is_read_only_everywhere(ORDERS));
    assert!(matches!(world.apply(plain(1, 1, 9)), Outcome::Refused(_)));

    let revision = catalogue.mode_revision(ORDERS);
    catalogue.apply(configure(Setting::ReadOnly, 0));
    catalogue.apply(configure(Setting::ReadOnly, 1));
    catalogue.apply(MetaCommand::ReportModes(vec![ModeReport { log: log(1), revision, cutover: None }]));
    assert!(!catalogue.is_read_only_everywhere(ORDERS));
    let adopted = AdoptedChannel { generation: ORDERS, revision, topic: ChannelUuid(7), epoch_base: 0 };
    refuses(&mut catalogue, follow(vec![adopted]), "E1827");
}

#[test]
fn a_recovery_pauses_mirrors_and_passes_the_revisions_that_it_has_lost() {
    let mut recovered = mirroring();
    let mut lost = mirroring();
    lost.apply(of_mirror(MirrorChange::Delete));
    assert_eq!(lost.mode_of(ORDERS), LogMode::ReadOnly);
    recovered.recover_on(NodeId(0), Incarnation(1), None, &BTreeMap::new());
    assert_eq!(recovered.mirror("old").unwrap().state, MirrorState::Paused);
    assert!(recovered.mode_revision(ORDERS) > lost.mode_revision(ORDERS));
}

/// Regression: after an unsafe recovery, a new mirror got the id of a mirror that the catalogue had lost.
/// Nodes that had kept running could take one for the other.
#[test]
fn a_recovery_reuses_no_id_of_a_mirror() {
    let mut recovered = catalogue();
    recovered.apply(node(5, 1));
    let mut lost = recovered.clone();
    lost.apply(follow(Vec::new()));

    recovered.remove_lost_nodes(&[NodeId(0), NodeId(2)].into());
    recovered.recover_on(NodeId(1), Incarnation(1), None, &BTreeMap::new());
    recovered.apply(follow(Vec::new()));
    assert!(recovered.mirror("old").unwrap().id > lost.mirror("old").unwrap().id);
}

#[test]
fn a_recovery_keeps_the_format_of_the_catalogue_while_a_node_may_not_know_mirrors() {
    let mut recovered = catalogue();
    recovered.recover_on(NodeId(0), Incarnation(1), None, &BTreeMap::new());
    assert_eq!(recovered.encode()[..2], catalogue().encode()[..2]);
}

#[test]
fn the_mirrors_of_a_catalogue_have_golden_bytes() {
    let mut catalogue = mirroring();
    catalogue.apply(fail_over(true));
    let bytes = catalogue.encode();
    let golden = include_bytes!("../../testdata/format-2/catalogue-mirrors.bin");
    assert!(bytes.starts_with(&[9, 0]) && bytes.ends_with(golden), "{bytes:?}");
    assert_eq!(Catalogue::decode(&bytes), Ok(catalogue));
}

/// Regression: it lost a halt. Before the report of a failover, it left the log writable without its gap, or made a second cutover.
#[test]
fn a_rebuilt_checkpoint_gets_mode_and_cutover_from_the_catalogue() {
    let rebuilt = |world: &World| {
        let job = world.machines.checkpoint_job(DATA_GROUP, EntryId::default()).unwrap();
        let mut checkpoint = Checkpoint { state: rebuilt_state(BTreeMap::new()), ..job.checkpoint().clone() };
        follow_modes(&mut checkpoint, &world.machines.catalogue()).unwrap();
        Positions::decode(&checkpoint.state).unwrap().marks.remove(&log(1)).unwrap().mirror
    };

    let mut world = World::new(1);
    for command in [follow(Vec::new()), add("orders")] {
        world.apply_meta(Command::Meta(command));
    }

    world.reconcile();
    let batches = batch_bytes(-1, -1, -1, 3);
    world.apply(Command::Mirror { log: log(1), append_time: TimestampMs(5), copy: Box::default(), batches });
    let marks = rebuilt(&world);
    assert_eq!((marks.mode, marks.unproven), (LogMode::Mirrored, Some(Offset(3))));

    world.apply_meta(Command::Meta(of_mirror(MirrorChange::NoteHalted(vec![ORDERS]))));
    assert_eq!(rebuilt(&world).halt.unwrap().code, 1803);

    world.apply_meta(Command::Meta(fail_over(true)));
    assert_eq!(rebuilt(&world).mode, LogMode::Mirrored);
    world.apply(world.machines.steps_of_modes(&[DATA_GROUP].into()).remove(0).1);
    world.apply(plain(1, 1, 9));
    for _before_and_after_the_report in 0..2 {
        let marks = rebuilt(&world);
        let Cutover { end, next, .. } = marks.cutover.unwrap();
        assert_eq!((marks.mode, end, next), (LogMode::Writable, Offset(3), Offset(1007)));
        world.reconcile();
    }
}

/// Regression: after the recovery of a data group alone, its log stayed mirrored for ever.
#[test]
fn a_log_gets_a_mode_again_that_it_has_reported_and_lost() {
    let mut world = World::new(1);
    for command in [follow(Vec::new()), add("orders")] {
        world.apply_meta(Command::Meta(command));
    }

    world.reconcile();
    world.apply_meta(Command::Meta(fail_over(true)));
    let revision = world.machines.catalogue().mode_revision(ORDERS);
    let reports = vec![ModeReport { log: log(1), revision, cutover: None }];
    world.apply_meta(Command::Meta(MetaCommand::ReportModes(reports)));
    world.reconcile();
    assert!(matches!(world.apply(plain(1, 1, 9)), Outcome::Appended { base_offset: Offset(1007), .. }));
}

/// Regression: in a forged checkpoint, a channel was being deleted and still had its link. The end of the
/// deletion failed a debug assertion.
#[test]
fn a_checkpoint_with_the_link_of_a_deleted_channel_is_rejected() {
    let mut detached = mirroring();
    assert_eq!(detached.apply(of_mirror(MirrorChange::Delete)), Outcome::Noted);

    for mut catalogue in [mirroring(), detached] {
        assert_eq!(Catalogue::decode(&catalogue.encode()).unwrap(), catalogue);
        let mut forged = catalogue.clone();
        let channel = forged.channels.get_mut(&ORDERS).unwrap();
        channel.state = ChannelState::Deleting;
        channel.pending_reports = channel.groups.iter().copied().collect();
        assert_eq!(Catalogue::decode(&forged.encode()).unwrap_err().field, "links");

        catalogue.delete_channel(ORDERS).unwrap();
        assert_eq!(Catalogue::decode(&catalogue.encode()).unwrap(), catalogue);
    }
}
