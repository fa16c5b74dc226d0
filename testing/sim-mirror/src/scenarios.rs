//! Scenarios with two clusters, step by step: for cases that a random run reaches too rarely, and for the bugs that it has found.

mod conditions;
mod cutover;
mod found;
mod jobs;
mod kafka;
mod storage;
mod way_back;

use tidelog_messages::protocol::CopyState;

use crate::Place;
use crate::journal::CoverageEvent;
use crate::run::play;
use crate::source::Product;
use crate::world::World;

const ORDERS: Place = ("orders", 0);

#[test]
fn the_same_seed_gives_the_same_run() {
    let report = play(1, None);
    assert_eq!(report.violation, None);
    assert!(report.events.counts[&CoverageEvent::ReadFromCopy] > 0);
    assert_eq!(play(1, None), report);
}

/// Regression: the clock of a node was ahead for a moment after its start. Its idle copies kept that time as the one up to which
/// they were complete. So their lag was unknown, and each promotion was refused until that time had come.
#[test]
fn a_copy_is_promoted_soon_after_its_clock_was_ahead() {
    let report = play(705, None);
    assert_eq!(report.violation, None);
    for event in [CoverageEvent::WrongClock, CoverageEvent::Promoted] {
        assert!(report.events.counts[&event] > 0, "the seed no longer has {event:?}");
    }
}

#[test]
fn a_copy_halts_and_keeps_the_records_that_an_unclean_election_has_lost() {
    for product in [Product::Kafka, Product::OldKafka] {
        World::small(product).play(async |World { old, new, .. }| {
            old.create("orders", 1, &[]).await;
            old.append(ORDERS, 3).await;
            let log = old.read(ORDERS).await.log;
            old.behaviour().log(log).add_doomed_tail(2);
            new.follow("orders").await;
            new.catch_up(ORDERS).await;

            for records in [1, 1, 4] {
                old.append(ORDERS, records).await;
            }
            old.behaviour().log(log).elect();
            old.behaviour().restarts += 1;

            new.reach(ORDERS, CopyState::Halted).await;
            assert_eq!(new.read(ORDERS).await.end, 5);
        });
    }
}
