//! A delayed record must come once, and not before its time. These tests check that, and the settings for delays.

use super::*;

#[tokio::test]
async fn delayed_records_come_once_although_the_cache_is_small() {
    let mut jobs =
        Jobs::with(Limits { delayed_cached: 8, ..LIMITS }, &[("delivery.delay.enable", "true")], &[]).await;
    let [soon, later] = [1_000, 3_600_000].map(|ms| jobs.node.handle().append_time().get() + ms);
    // Times with many ties, and each tenth one in an hour. Records that are due already would not fill the cache.
    let time =
        |offset: u64| if offset % 10 == 3 { later } else { i64::try_from(offset * 37 % 23).unwrap() + soon };
    jobs.append((0..200).map(|offset| ("key", Some(time(offset).to_string())))).await.unwrap();

    let mut got = Vec::new();
    while got.len() < 180 {
        let taken = jobs.take(&worker(1), 25).await;
        assert!(!taken.is_empty(), "{got:?}");
        for (offset, deliveries) in taken {
            jobs.acknowledge(&worker(1), offset, offset, Accept).await.unwrap();
            got.push((offset, deliveries));
        }
        jobs.fail_over();
    }

    got.sort_unstable();
    assert!(got.into_iter().eq((0..200).filter(|offset| offset % 10 != 3).map(|offset| (offset, 1))));
    assert!(jobs.is_empty().await);
    assert_eq!(jobs.until(|info| info.ready == 0).await.delayed, 20);
    assert!(is_lost(&jobs.acknowledge(&worker(1), 3, 3, Accept).await), "it will still be delivered");
    jobs.acknowledge(&worker(1), 4, 4, Accept).await.expect("a repetition");
}

/// Regression: a leader that had to copy its queue again left the scans of the old copy running. Each one read the whole
/// backlog for nothing, while the new scan and those of other queues waited for a turn.
#[tokio::test]
async fn a_scan_for_delayed_records_ends_with_the_draft_that_began_it() {
    let jobs = Jobs::with(LIMITS, &[("delivery.delay.enable", "true")], &[]).await;
    let searches = jobs.broker.queues().searches();
    let both_turns = searches.try_acquire_many(2).unwrap();
    let soon = jobs.node.handle().append_time().get() + 50_000;
    jobs.append([("key", Some(soon.to_string()))]).await.unwrap();
    jobs.until(|info| info.delayed == 1).await;

    for level in ["read_committed", "read_uncommitted"] {
        jobs.configure(&[("share.isolation.level", level)]).await.unwrap();
        // The first round makes a new pending state, whose scan waits for a turn by the end of the second one.
        for _ in 0..2 {
            assert!(is_lost(&jobs.acknowledge(&worker(1), 0, 0, Accept).await));
        }
    }

    drop(both_turns);
    assert_eq!(searches.available_permits(), 1, "only the newest scan takes a turn");
}

/// After a restore, an old dead letter named the offset of a new, delayed record. Its retry delivered that one an hour early.
#[tokio::test]
async fn a_retry_delivers_neither_a_delayed_nor_an_accepted_record() {
    let jobs = Jobs::with(LIMITS, &[("delivery.delay.enable", "true")], &[]).await;
    let later = jobs.node.handle().append_time().get() + 3_600_000;
    jobs.append([("key", Some(later.to_string())), ("key", None)]).await.unwrap();
    assert_eq!(jobs.take(&worker(1), 2).await, [(1, 1)]);
    jobs.acknowledge(&worker(1), 1, 1, Accept).await.unwrap();
    assert_eq!(jobs.settle(&[0, 1], DeadLetterAction::Retry).await, SettleResult::default());
    assert!(jobs.is_empty().await);
}

#[tokio::test]
async fn a_delivery_time_is_checked_and_its_setting_never_changes() {
    let jobs =
        Jobs::with(LIMITS, &[("delivery.delay.enable", "true"), ("retention.ms", "3600000")], &[]).await;
    let now = jobs.node.handle().append_time().get();
    for time in ["", "-1", "1.5", "soon", &"9".repeat(19), &(now + 7_200_000).to_string()] {
        let refused = jobs.append([("key", None), ("key", Some(time.to_owned()))]).await;
        assert!(matches!(refused, Err(BrokerError::InvalidDeliveryTime { .. })), "{time}: {refused:?}");
    }

    assert!(jobs.is_empty().await);
    create(&jobs.broker, "plain", &[]).await;
    let set = || SettingChange::Set("true".to_owned());
    for (name, change) in [("jobs", SettingChange::Reset), ("plain", set()), ("j*", set())] {
        let changes = [("delivery.delay.enable".to_owned(), change)].into();
        assert!(jobs.broker.channels().change_settings(name, &changes, false).await.is_err(), "{name}");
    }
    assert!(jobs.configure(&[("share.order", "key")]).await.is_err());
}

/// Regression: such a group could exist if its channel was newer than its subscription, but a restore could not create it.
#[tokio::test]
async fn only_a_subscription_with_starts_combines_an_order_with_delays() {
    let jobs = Jobs::start(&[("share.order", "key")]).await;
    let log = create(&jobs.broker, "later", &[("delivery.delay.enable", "true")]).await;
    let refused = jobs.broker.queues().subscribe(NAME, "later", Vec::new()).await;
    assert!(matches!(refused, Err(BrokerError::InvalidRequest { .. })), "{refused:?}");
    jobs.broker.queues().subscribe(NAME, "later", vec![(log, Offset(0))]).await.unwrap();
}
