//! Files that change one after the other, and trials that meet.

use std::sync::Arc;

use tidelog_wire::ids::{NodeId, TimestampMs};

use super::SettingsChange::{BeginTrial, CancelTrial, Set, ShareFile};
use super::*;
use crate::cluster::events::Cause;
use crate::command::MetaCommand;

fn archive(url: &str) -> Values {
    Values::from([("archive.url".to_owned(), url.to_owned())])
}

/// Node `n` has the data directory `n + 1`.
fn three_nodes() -> Catalogue {
    let mut catalogue = Catalogue::genesis(&[], &[NodeId(0), NodeId(1), NodeId(2)]);
    (0..3).for_each(|node| give_directory(&mut catalogue, node, u128::from(node) + 1));
    catalogue
}

fn give_directory(catalogue: &mut Catalogue, node: u64, directory: u128) {
    catalogue.nodes.get_mut(&NodeId(node)).unwrap().incarnation = Incarnation(directory);
}

fn change(catalogue: &mut Catalogue, change: SettingsChange) -> Outcome {
    let actor = Some("user:ada".to_owned());
    let cause = Cause { node: NodeId(0), time: TimestampMs(1), actor, reason: None, address: None };
    catalogue.apply(MetaCommand::ChangeSettings(change).caused_by(cause))
}

fn share(catalogue: &mut Catalogue, directory: u128, values: &Values) {
    let giver = Incarnation(directory);
    change(catalogue, ShareFile { giver, values: values.clone() });
    assert!(!catalogue.lacks_file(giver, values), "the node would propose its file forever");
}

fn begin(catalogue: &mut Catalogue, token: u64) {
    let revision = catalogue.cluster_settings().revision();
    assert_eq!(change(catalogue, BeginTrial { token, revision }), Outcome::Noted);
}

/// What a node gets whose file has no section.
fn inherited(catalogue: &Catalogue) -> Values {
    let settings = catalogue.cluster_settings();
    settings.over_file(&Values::new(), settings.set())
}

#[test]
fn a_shared_section_follows_the_last_file_that_had_it() {
    let mut catalogue = three_nodes();
    let old = archive("s3://old");
    let new = archive("s3://new");
    share(&mut catalogue, 1, &old);
    share(&mut catalogue, 2, &old);
    share(&mut catalogue, 3, &Values::new());
    share(&mut catalogue, 1, &new);
    assert_eq!(inherited(&catalogue), old);
    assert_eq!(
        catalogue.cluster_settings().over_file(&new, &Values::new()),
        Values::new(),
        "its own file wins"
    );

    share(&mut catalogue, 2, &new);
    assert_eq!(inherited(&catalogue), new);
    assert!(catalogue.lacks_file(Incarnation(1), &new));
    share(&mut catalogue, 1, &new);
    share(&mut catalogue, 2, &Values::new());
    assert_eq!(inherited(&catalogue), new);
    share(&mut catalogue, 1, &Values::new());
    assert_eq!(inherited(&catalogue), Values::new());
}

#[test]
fn a_shared_section_outlasts_the_nodes_that_gave_it() {
    let mut catalogue = three_nodes();
    let url = archive("s3://logs");
    share(&mut catalogue, 1, &url);
    give_directory(&mut catalogue, 0, 9);
    share(&mut catalogue, 9, &Values::new());
    share(&mut catalogue, 2, &archive("s3://typo"));
    share(&mut catalogue, 1, &Values::new());
    assert_eq!(inherited(&catalogue), url);
}

/// Regression: the section of a removed node stayed behind the files of all others. When these dropped theirs, the old one
/// took effect again.
#[test]
fn the_section_of_a_removed_node_ends_when_no_member_uses_it() {
    for is_removed_first in [false, true] {
        let mut catalogue = three_nodes();
        let old = archive("s3://old");
        let new = archive("s3://new");
        let remove = |catalogue: &mut Catalogue| {
            catalogue.nodes.get_mut(&NodeId(0)).unwrap().state = NodeState::Removed;
        };
        share(&mut catalogue, 1, &old);
        if is_removed_first {
            remove(&mut catalogue);
        }

        share(&mut catalogue, 2, &new);
        assert_eq!(inherited(&catalogue), old, "the third node uses it");
        share(&mut catalogue, 3, &new);
        remove(&mut catalogue);

        share(&mut catalogue, 2, &Values::new());
        assert_ne!(inherited(&catalogue), old);
        share(&mut catalogue, 3, &Values::new());
        assert_eq!(inherited(&catalogue), Values::new());
    }
}

#[test]
fn values_take_effect_only_at_the_end_of_their_own_trial() {
    let mut catalogue = three_nodes();
    let stale = Outcome::Refused(Refusal::StaleSettings);
    let set = |token| Set { token, values: archive("s3://set") };
    begin(&mut catalogue, 1);
    begin(&mut catalogue, 2);
    assert_eq!(change(&mut catalogue, set(1)), stale, "another trial has begun");

    change(&mut catalogue, CancelTrial { token: 2 });
    assert_eq!(change(&mut catalogue, BeginTrial { token: 2, revision: 1 }), stale, "a late repetition");
    assert_eq!(change(&mut catalogue, set(2)), stale, "it is cancelled");
    begin(&mut catalogue, 3);
    share(&mut catalogue, 1, &archive("s3://file"));
    assert_eq!(change(&mut catalogue, set(3)), stale, "the nodes have tried other values");

    begin(&mut catalogue, 4);
    for _ in 0..2 {
        assert_eq!(change(&mut catalogue, set(4)), Outcome::Noted);
    }

    let settings = catalogue.cluster_settings();
    assert_eq!((settings.trial(), settings.previous()), (None, Some(&Values::new())));
    assert_eq!(settings.over_file(&archive("s3://file"), settings.set()), archive("s3://set"));
    assert_eq!(catalogue.last_event(), 2, "only the file and the new value are events");
}

#[test]
fn a_checkpoint_has_the_settings_at_its_end() {
    let mut catalogue = three_nodes();
    share(&mut catalogue, 1, &archive("a"));
    begin(&mut catalogue, 4);
    change(&mut catalogue, Set { token: 4, values: archive("b") });
    begin(&mut catalogue, 5);
    let bytes = catalogue.encode();
    assert!(bytes.starts_with(&[11, 0]));
    assert!(bytes.ends_with(include_bytes!("../../../testdata/format-3/cluster-settings.bin")));
    assert_eq!(Catalogue::decode(&bytes).unwrap(), catalogue);
}

/// Regression: a forged checkpoint had the highest revision, which cannot rise. New values failed a debug
/// assertion.
#[test]
fn a_checkpoint_with_the_highest_revision_fails_no_assertion() {
    let mut forged = three_nodes();
    Arc::make_mut(&mut forged.cluster_settings).revision = u64::MAX;

    let mut catalogue = Catalogue::decode(&forged.encode()).unwrap();
    begin(&mut catalogue, 1);
    assert_eq!(change(&mut catalogue, Set { token: 1, values: archive("s3://new") }), Outcome::Noted);
}
