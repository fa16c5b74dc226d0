//! Producer ids across generations, recoveries and clusters.

use crate::command::MetaCommand;
use crate::machine::catalogue::Catalogue;
use crate::machine::catalogue::tests::{created, end, node};
use crate::outcome::Outcome;
use std::collections::{BTreeMap, BTreeSet};
use tidelog_wire::ids::{GroupId, Incarnation, NodeId, ProducerId};

fn cluster(origin: u128) -> Catalogue {
    let mut catalogue = Catalogue::genesis(&[GroupId(1)], &[NodeId(1)]);
    assert_eq!(catalogue.apply(node(1, origin)), Outcome::NodeRegistered);
    catalogue
}

fn mint(catalogue: &mut Catalogue) -> ProducerId {
    let Outcome::ProducerMinted(id) = catalogue.apply(MetaCommand::MintProducer) else { panic!() };
    id
}

/// Story: a restored cluster assigned ids from 1 again. It took the batches of a producer of the old
/// cluster for retries of a new one: it acknowledged them and stored nothing.
#[test]
fn clusters_with_different_origins_assign_different_ids() {
    let mut ids = BTreeSet::new();
    for origin in 1..100 {
        let mut catalogue = cluster(origin);
        assert!((0..10).all(|_| ids.insert(mint(&mut catalogue))), "origin {origin}");
    }
}

#[test]
fn a_channel_inherits_only_producers_that_may_have_used_its_name() {
    let mut catalogue = cluster(1);
    let foreign = mint(&mut cluster(2));
    let early = mint(&mut catalogue);
    let first = created(&mut catalogue, "orders", 1);
    assert!(catalogue.inherits(first, foreign) && !catalogue.inherits(first, early));

    end(&mut catalogue, first, 1);
    let second = created(&mut catalogue, "orders", 1);
    let late = mint(&mut catalogue);
    let mut catalogue = Catalogue::decode(&catalogue.encode()).unwrap();
    assert!(catalogue.inherits(second, early) && !catalogue.inherits(second, late));

    catalogue.recover_on(NodeId(1), Incarnation(1), None, &BTreeMap::new());
    let latest = mint(&mut catalogue);
    assert!(catalogue.inherits(second, late) && !catalogue.inherits(second, latest));
}
