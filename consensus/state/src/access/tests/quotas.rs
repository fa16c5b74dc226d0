//! Quotas.

use tidelog_messages::quotas::{Entity, QUOTAS_MAX, QuotaChange, Rates};
use tidelog_wire::ids::{NodeId, TimestampMs};

use crate::access::command::AccessChange;
use crate::cluster::events::Cause;
use crate::command::MetaCommand;
use crate::machine::catalogue::Catalogue;
use crate::machine::catalogue::tests::{catalogue, golden_catalogue};
use crate::outcome::{Outcome, Refusal};

const WRITING: Rates = Rates { produce: Some(1000), consume: None };
const READING: Rates = Rates { produce: None, consume: Some(2000) };

fn alice() -> Entity {
    Entity::of_texts(Some("alice"), Some("*"))
}

fn command(change: QuotaChange) -> MetaCommand {
    MetaCommand::ChangeAccess(AccessChange::ChangeQuota(change))
}

/// Release 0.1 reads the checkpoints of a cluster that has no quota.
#[test]
fn only_a_catalogue_with_quotas_has_format_2() {
    let golden = include_bytes!("../../../testdata/format-2/catalogue-quotas.bin");
    let mut catalogue = golden_catalogue();
    catalogue.apply(command(QuotaChange::set(alice(), WRITING)));
    assert_eq!(catalogue.encode(), golden);
    assert_eq!(Catalogue::decode(golden).as_ref(), Ok(&catalogue));
    catalogue.apply(command(QuotaChange::replace(alice(), Rates::default())));
    assert_eq!(catalogue.encode(), golden_catalogue().encode());
}

#[test]
fn each_rate_changes_by_itself_and_a_repeated_change_makes_no_event() {
    let mut catalogue = catalogue();
    let set = QuotaChange::set;
    let replace = QuotaChange::replace;
    for change in
        [set(alice(), WRITING), set(alice(), READING), set(alice(), READING), replace(alice(), READING)]
    {
        let cause = Cause { node: NodeId(1), time: TimestampMs(5), actor: None, reason: None, address: None };
        assert_eq!(catalogue.apply(command(change).caused_by(cause)), Outcome::Noted);
    }

    let texts: Vec<String> = catalogue.events(Some(0), 10).0.into_iter().map(|event| event.text).collect();
    let expected = ["producer_byte_rate=1000", "consumer_byte_rate=2000", "producer_byte_rate removed"];
    assert_eq!(
        texts,
        expected.map(|text| format!("changed the quota of user `alice` and client id `*`: {text}"))
    );
    assert_eq!(catalogue.quotas().get(&alice()), Some(&READING));
}

#[test]
fn a_full_list_of_quotas_refuses_only_new_entities() {
    let mut catalogue = catalogue();
    let mut set = |number: u32, rates| {
        catalogue.apply(command(QuotaChange::set(Entity::of_texts(None, Some(&number.to_string())), rates)))
    };
    for number in 0..QUOTAS_MAX {
        assert_eq!(set(number, WRITING), Outcome::Noted);
    }

    assert!(matches!(set(QUOTAS_MAX, WRITING), Outcome::Refused(Refusal::TooMuchAccess { .. })));
    assert_eq!(set(0, READING), Outcome::Noted);
    let zero = Rates { produce: Some(0), consume: None };
    assert!(matches!(set(0, zero), Outcome::Refused(Refusal::InvalidAccess { .. })));
}

#[test]
fn a_dry_run_is_refused_until_every_node_supports_quotas() {
    let refused = catalogue().check_quota(&QuotaChange::set(alice(), WRITING));
    assert_eq!(refused, Err(Refusal::UpgradeIncomplete { supported: 1, needed: 2 }));
}

/// A checkpoint has only the hashes, so they must never change.
#[test]
fn the_tombstones_of_a_restored_catalogue_have_golden_bytes() {
    let golden = include_bytes!("../../../testdata/format-2/catalogue-tombstones.bin");
    let mut catalogue = golden_catalogue();
    let rule = tidelog_messages::access::Acl::allow(
        "user:leaver".parse().unwrap(),
        "channel:payroll".parse().unwrap(),
        [tidelog_messages::access::Operation::Read].into(),
    );
    let item = tidelog_messages::protocol::ArchivedAccess::Quota { entity: alice(), rates: WRITING };

    for change in [
        AccessChange::Restore(item.clone()),
        AccessChange::ChangeQuota(QuotaChange::replace(alice(), Rates::default())),
        AccessChange::Withdraw(rule),
        AccessChange::RemoveUser { name: "leaver".to_owned() },
        AccessChange::Reinstate { id: tidelog_wire::ids::CertificateId(7) },
    ] {
        assert_eq!(catalogue.apply(MetaCommand::ChangeAccess(change)), Outcome::Noted);
    }

    let decoded = Catalogue::decode(&catalogue.encode()).unwrap();
    assert!(decoded == catalogue && decoded.keeps_removed(&item));
    assert_eq!(catalogue.encode(), golden);
}

#[test]
fn the_directories_of_the_archive_follow_the_empty_lists_of_earlier_versions() {
    let mut catalogue = golden_catalogue();
    let before = catalogue.encode();
    catalogue.apply(MetaCommand::UseArchive { url: "file:///a".to_owned() });
    let expected = [&[5, 0][..], &before[2..], &[0; 9], &[1, 0, 0, 0, 9, 0], b"file:///a"].concat();
    assert_eq!(catalogue.encode(), expected);
    assert_eq!(Catalogue::decode(&expected).unwrap(), catalogue);
}
