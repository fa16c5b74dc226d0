//! Requests that wait for their quota. The rates are so low that no debt is paid during a test.

use std::time::Duration;

use futures_util::FutureExt as _;
use tidelog_messages::protocol::AccessRequest;
use tidelog_messages::quotas::Rates;

use super::*;
use crate::test_node::{TIMEOUT, acl, change_access, set_quota};

const SLOW: Rates = Rates { produce: Some(10), consume: Some(10) };
const LARGE: usize = 1 << 20;

fn connect(own: &Arc<Broker>, user: &str) -> Meter {
    own.serve_as(Principal::User(user.to_owned())).access().meter()
}

async fn allow_writing(own: &Broker, user: &str) {
    change_access(own, AccessRequest::Allow(acl(&format!("user:{user}"), "write", "channel:*"))).await;
}

#[tokio::test]
async fn a_new_connection_waits_for_the_debt_of_its_user_until_the_quota_changes_or_the_node_stops() {
    let (_node, own) = TestNode::start_with_broker().await;
    assert!(!connect(&own, "ann").has_quotas());
    allow_writing(&own, "ann").await;
    allow_writing(&own, "bob").await;
    set_quota(&own, "*", SLOW).await;
    connect(&own, "ann").admit_produce(Some("shop"), LARGE).await.unwrap().settle_produce();

    let second = connect(&own, "ann");
    let mut waiting = Box::pin(second.admit_produce(Some("another"), LARGE));
    assert!((&mut waiting).now_or_never().is_none());
    assert!(connect(&own, "bob").admit_produce(None, 1).await.is_some(), "each user has the default rate");
    assert!(own.access().meter().admit_produce(None, 1).await.is_none(), "nodes have no quota");
    set_quota(&own, "ann", Rates { produce: Some(1 << 40), consume: None }).await;
    assert!(tokio::time::timeout(TIMEOUT, waiting).await.unwrap().is_some());

    let bob = connect(&own, "bob");
    bob.admit_produce(None, LARGE).await.unwrap().settle_produce();
    let mut waiting = Box::pin(bob.admit_produce(None, 1));
    assert!((&mut waiting).now_or_never().is_none());
    own.begin_stop();
    assert!(tokio::time::timeout(TIMEOUT, waiting).await.unwrap().is_none());
}

/// Otherwise all waiting consumers would read at the same moment, and then pause for long.
#[tokio::test]
async fn a_fetch_pays_as_much_as_its_predecessor_in_advance_and_gets_the_surplus_back() {
    let (_node, own) = TestNode::start_with_broker().await;
    set_quota(&own, "ann", Rates { produce: None, consume: Some(1 << 40) }).await;
    let ann = connect(&own, "ann");
    ann.settle_fetch(&mut ann.admit_fetch(None, None).await.unwrap(), None, LARGE);
    set_quota(&own, "ann", SLOW).await;

    let mut admitted = ann.admit_fetch(None, None).await.unwrap();
    assert_eq!(ann.fetch_bytes_max(&admitted), 1);
    assert!(connect(&own, "ann").admit_fetch(None, None).now_or_never().is_none());
    ann.settle_fetch(&mut admitted, None, 0);
    assert_eq!(ann.throttle_time(&admitted), Duration::ZERO);
}

/// Regression: the size in the header of a request was charged for good, also without any permission. So a few bytes
/// blocked all clients of a bucket.
#[tokio::test]
async fn a_request_costs_nothing_without_a_permission_or_if_it_does_not_arrive() {
    let (_node, own) = TestNode::start_with_broker().await;
    allow_writing(&own, "ann").await;
    set_quota(&own, "*", SLOW).await;
    assert!(connect(&own, "eve").admit_produce(None, LARGE).await.is_none());

    let may_begin = || connect(&own, "ann").admit_produce(None, 1).now_or_never().is_some();
    let announced = connect(&own, "ann").admit_produce(None, LARGE).await.unwrap();
    assert!(!may_begin());
    drop(announced);
    assert!(may_begin());
}

/// Regression: after an answer without records, a consumer went to the end of the queue, and never got its turn.
#[tokio::test]
async fn a_fetch_gets_the_place_of_a_predecessor_that_gave_up() {
    let (_node, own) = TestNode::start_with_broker().await;
    set_quota(&own, "ann", SLOW).await;
    let [gone, early, late] = ["ann"; 3].map(|user| connect(&own, user));
    gone.settle_fetch(&mut gone.admit_fetch(None, None).await.unwrap(), None, LARGE);
    assert!(gone.admit_fetch(None, None).now_or_never().is_none());
    assert!(early.admit_fetch(None, None).now_or_never().is_none());

    let mut behind = Box::pin(late.admit_fetch(None, None));
    assert!((&mut behind).now_or_never().is_none());

    set_quota(&own, "ann", Rates { produce: None, consume: Some(1 << 40) }).await;
    // Nothing polls `behind` meanwhile, so it would block every fetch after it.
    assert!(tokio::time::timeout(TIMEOUT, early.admit_fetch(None, None)).await.unwrap().is_some());
    assert!(early.admit_fetch(None, None).now_or_never().is_none(), "the place is good for one turn");
    assert!(tokio::time::timeout(TIMEOUT, behind).await.unwrap().is_some());
}

/// Regression: the throttle time left out the requests that waited. Java producers timed out, and wrote duplicates.
#[tokio::test]
async fn the_throttle_time_of_a_producer_lasts_until_its_next_turn() {
    let (_node, own) = TestNode::start_with_broker().await;
    allow_writing(&own, "ann").await;
    set_quota(&own, "ann", SLOW).await;

    let [first, second] = ["ann"; 2].map(|user| connect(&own, user));
    let admitted = first.admit_produce(None, LARGE).await.unwrap();
    let mut waiting = Box::pin(second.admit_produce(None, 120));
    assert!((&mut waiting).now_or_never().is_none());
    assert_eq!(first.throttle_time(&admitted), Duration::from_secs(5 + 12));
    drop(waiting);
    assert_eq!(first.throttle_time(&admitted), Duration::from_secs(5));
}

/// Regression: librdkafka had sent many small requests at once, and gave all of them up after 60 s. The node counted the
/// time of each from its turn on the connection, appended one at that moment, and then also its repetition.
#[tokio::test]
async fn no_request_begins_while_the_backlog_of_its_connection_times_out() {
    let (_node, own) = TestNode::start_with_broker().await;
    allow_writing(&own, "ann").await;
    set_quota(&own, "ann", SLOW).await;
    let ann = connect(&own, "ann");
    let timeout = Duration::from_secs(30);
    let begins = |backlog| {
        ann.admit_timed_produce(None, 1, timeout, Duration::from_secs(backlog)).now_or_never().is_some()
    };
    assert_eq!([0, 10, 30, 40, 60, 63].map(begins), [true, true, false, true, false, true]);
}
