//! The channel of the audit log, and its outbox.

use std::collections::BTreeMap;

use tidelog_messages::protocol::{Event, EventKind};
use tidelog_wire::fields::Field as _;
use tidelog_wire::ids::{Incarnation, NodeId, TimestampMs};

use super::*;
use crate::channels::{CHANNELS_MAX, PARTITIONS_MAX};
use crate::cluster::events::Cause;
use crate::cluster::settings::SettingsChange;
use crate::command::{MetaCommand, items};
use crate::machine::catalogue::tests::{catalogue, created, creation, opened};

const CREATE: MetaCommand = MetaCommand::ChangeAudit(AuditCommand::Create { uuid: ChannelUuid(0xa0d1) });

fn by(actor: &str, command: MetaCommand) -> MetaCommand {
    command.caused_by(Cause {
        node: NodeId(1),
        time: TimestampMs(1000),
        actor: Some(actor.to_owned()),
        reason: None,
        address: Some("10.0.0.7".to_owned()),
    })
}

fn retain(prefix: &str, ms: i64) -> MetaCommand {
    let set = Settings::from([(Setting::RetentionMs, ms), (Setting::RetentionBytes, 1)]);
    MetaCommand::ChangeDefaults { prefix: prefix.to_owned(), set, reset: Vec::new() }
}

fn event(actor: &str) -> Event {
    let actor = Some(actor.to_owned());
    Event {
        number: 3,
        time: TimestampMs(1000),
        node: NodeId(2),
        kind: EventKind::Channel,
        actor,
        text: "a".to_owned(),
    }
}

fn texts(catalogue: &Catalogue) -> Vec<&str> {
    catalogue.waiting_changes().map(|change| change.event.text.as_str()).collect()
}

fn restarted(catalogue: &Catalogue) -> Catalogue {
    let decoded = Catalogue::decode(&catalogue.encode()).unwrap();
    assert_eq!(decoded, *catalogue);
    decoded
}

#[test]
fn changes_wait_from_before_the_creation_until_they_are_written() {
    let mut catalogue = catalogue();
    catalogue.apply(by("user:ann", MetaCommand::create(vec![creation("early", 1)])));
    for _ in 0..2 {
        assert_eq!(catalogue.apply(CREATE), Outcome::Noted);
    }
    catalogue.apply(by("user:ann", MetaCommand::create(vec![creation("late", 1)])));
    assert_eq!(catalogue.channel("late").unwrap().generation, Generation(2));

    let mut catalogue = restarted(&catalogue);
    assert_eq!(
        texts(&catalogue),
        ["created channel `early` with 1 partition", "created channel `late` with 1 partition"]
    );
    for _ in 0..2 {
        catalogue.apply(MetaCommand::ChangeAudit(AuditCommand::Written { last: 1 }));
    }

    let left: Vec<_> =
        catalogue.waiting_changes().map(|change| (change.sequence, change.address.as_deref())).collect();
    assert_eq!(left, [(2, Some("10.0.0.7"))]);
}

#[test]
fn a_change_of_many_channels_names_each_of_them() {
    let mut catalogue = catalogue();
    catalogue.apply(CREATE);
    let names: Vec<String> = (0..200).map(|number| format!("payroll-of-department-{number}")).collect();
    let new = |(number, name): (u128, &String)| NewChannel {
        name: name.clone(),
        uuid: ChannelUuid(number),
        ..creation("a", 1)
    };

    catalogue.apply(MetaCommand::create((1..).zip(&names).map(new).collect()));
    let generations = (1..=200).map(Generation).collect();
    catalogue.apply(by("user:ann", MetaCommand::DeleteChannels(generations)));
    let all = texts(&catalogue).join("\n");
    assert!(names.iter().all(|name| all.matches(&format!("`{name}`")).count() == 1), "{all}");
}

/// Regression: the record ended with "and 9 more", so long values could hide the keys of a new issuer.
#[test]
fn a_change_of_many_cluster_settings_names_each_of_them() {
    let mut catalogue = catalogue();
    catalogue.apply(CREATE);
    let setting = |number| (format!("oidc.issuers.n{number}.issuer"), format!("https://{}", "a".repeat(200)));
    let values: BTreeMap<String, String> = (0..12).map(setting).collect();
    catalogue.apply(MetaCommand::ChangeSettings(SettingsChange::BeginTrial { token: 7, revision: 0 }));
    let set = SettingsChange::Set { token: 7, values: values.clone() };
    catalogue.apply(by("user:ann", MetaCommand::ChangeSettings(set)));

    let all = texts(&catalogue).join("\n");
    assert!(values.iter().all(|(key, value)| all.matches(&format!("{key}=`{value}`")).count() == 1), "{all}");
}

/// Regression: the record had the key of an API.
#[test]
fn a_record_leaves_out_the_query_of_a_url() {
    let mut catalogue = catalogue();
    catalogue.apply(CREATE);
    let values = [("oidc.jwks_url".to_owned(), "https://a.example/keys?api_key=sesame".to_owned())].into();
    catalogue.apply(MetaCommand::ChangeSettings(SettingsChange::BeginTrial { token: 7, revision: 0 }));
    catalogue.apply(by("user:ann", MetaCommand::ChangeSettings(SettingsChange::Set { token: 7, values })));

    let all = texts(&catalogue).join("\n");
    assert!(all.contains("oidc.jwks_url=`https://a.example/keys?...`"), "{all}");
}

/// Regression: the audit log took the place of the 10,000th channel, and a full cluster of an older release got none.
#[test]
fn the_audit_log_counts_towards_no_limit() {
    let new = |number: u32| NewChannel {
        name: format!("c{number}"),
        uuid: ChannelUuid(u128::from(number) << 32),
        ..creation("c", PARTITIONS_MAX / CHANNELS_MAX)
    };
    for before_audit_log in [0, CHANNELS_MAX] {
        let mut catalogue = catalogue();
        catalogue.apply(MetaCommand::create((1..=before_audit_log).map(new).collect()));
        assert_eq!(catalogue.apply(CREATE), Outcome::Noted);
        catalogue.apply(MetaCommand::create((before_audit_log + 1..=CHANNELS_MAX + 1).map(new).collect()));

        assert_eq!(restarted(&catalogue).channels_of_clients().count(), items(CHANNELS_MAX));
    }
}

#[test]
fn defaults_of_a_prefix_do_not_reach_the_audit_log() {
    let mut catalogue = catalogue();
    catalogue.apply(CREATE);
    catalogue.apply(retain("", 1));
    catalogue.apply(retain("__", 1));
    let settings = catalogue.settings(catalogue.audit_log().unwrap());
    assert_eq!(settings.limit(Setting::RetentionBytes), None);
    assert_eq!(settings.number(Setting::RetentionMs), RETENTION_MS);
}

#[test]
fn an_older_channel_with_the_name_stays_that_of_its_clients() {
    let mut catalogue = catalogue();
    let generation = created(&mut catalogue, AUDIT_CHANNEL, 1);
    opened(&mut catalogue, generation);
    assert_eq!(catalogue.apply(CREATE), Outcome::Refused(Refusal::ChannelExists { generation }));
    assert!(!catalogue.audits() && !catalogue.names_audit_log(AUDIT_CHANNEL));
}

#[test]
fn an_unsafe_recovery_reuses_no_generation_of_an_audit_log_and_gives_none_to_a_client() {
    let mut forgetful = catalogue();
    let mut newer = forgetful.clone();
    newer.apply(CREATE);
    let on_disk = newer.audit_log().unwrap().generation;
    forgetful.recover_on(NodeId(0), Incarnation(7), Some(on_disk), &BTreeMap::new());
    forgetful.apply(CREATE);
    assert!(forgetful.audit_log().unwrap().generation > on_disk);
    assert!(!is_audit_log(created(&mut forgetful, "orders", 1)));
}

#[test]
fn a_flood_pushes_only_its_own_changes_out_of_the_list_of_events() {
    let mut catalogue = catalogue();
    catalogue.apply(CREATE);
    catalogue.apply(by("user:ann", retain("pay", 1)));
    for ms in 1..=1_100 {
        catalogue.apply(by("user:shop", retain("orders", ms)));
    }

    let (events, _) = restarted(&catalogue).events(Some(0), 2);
    assert_eq!(events.iter().map(|event| event.number).collect::<Vec<_>>(), [1, 103]);
}

#[test]
fn a_full_outbox_drops_the_oldest_changes_of_the_busiest_actor() {
    let mut outbox = Outbox::new(Generation(GENERATIONS_ABOVE + 1));
    outbox.push(event("user:ann"), None);
    (0..WAITING_CHANGES_MAX).for_each(|_| outbox.push(event("user:shop"), None));
    outbox.push(event("user:bob"), None);
    assert_eq!(outbox.changes.size(), WAITING_CHANGES_MAX);
    assert_eq!(outbox.changes.keys().take(2).collect::<Vec<_>>(), [&1, &4]);
    assert_eq!(outbox.changes.last().unwrap().1.event, event("user:bob"));
}

#[test]
fn the_bytes_of_the_outbox_never_change() {
    let golden = include_bytes!("../../testdata/format-3/audit-outbox.bin");
    let mut outbox = Outbox::new(Generation(GENERATIONS_ABOVE + 1));
    outbox.push(event("user:ann"), Some("10.0.0.7".to_owned()));
    assert_eq!(&outbox.to_bytes()[..], golden);
    assert_eq!(Outbox::from_bytes(golden).unwrap(), outbox);
}
