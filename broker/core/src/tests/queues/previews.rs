//! What the preview of a change counts.

use tidelog_messages::protocol::{ChangePreview, Losses, ProposedChange};

use super::*;

const HOUR_MS: i64 = 3_600_000;

fn setting(channel: &str, name: &str, value: &str) -> ProposedChange {
    let set = vec![(name.to_owned(), value.to_owned())];
    ProposedChange { channel: channel.to_owned(), set, ..ProposedChange::default() }
}

/// Repeats the request while the leader is too slow for a complete answer.
async fn preview(broker: &Broker, change: ProposedChange) -> ChangePreview {
    eventually_async("a complete preview", async || {
        let answer =
            broker.monitoring().usage(UsageRequest::Preview(Box::new(change.clone()))).await.unwrap();
        let UsageAnswer::Preview(preview) = answer else { panic!("{answer:?}") };
        let is_read = preview.channels.iter().all(|one| one.losses.unexamined == 0);
        if is_read && preview.unknown_partitions == 0 { Ok(preview) } else { Err(format!("{preview:?}")) }
    })
    .await
}

async fn losses(broker: &Broker, change: ProposedChange) -> Vec<(String, Losses)> {
    preview(broker, change).await.channels.into_iter().map(|one| (one.name, one.losses)).collect()
}

#[tokio::test]
async fn a_stricter_limit_counts_its_records_and_only_the_unfinished_jobs_among_them() {
    let jobs = Jobs::start(&[]).await;
    jobs.append_plain(10).await;
    assert_eq!(jobs.take(&worker(1), 4).await.len(), 4);
    jobs.acknowledge(&worker(1), 0, 2, Accept).await.unwrap();

    let found = losses(&jobs.broker, setting("jobs", "retention.records", "2")).await;
    assert_eq!(found, [("jobs".to_owned(), Losses { stored: 10, records: 8, jobs: 5, ..Losses::default() })]);
    let found = losses(&jobs.broker, setting("jobs", "retention.finished", "true")).await;
    assert_eq!(found, [("jobs".to_owned(), Losses { stored: 10, records: 3, ..Losses::default() })]);
    for (name, value) in
        [("retention.records", "10"), ("retention.ms", "3600000"), ("retention.bytes", "1000000")]
    {
        assert_eq!(losses(&jobs.broker, setting("jobs", name, value)).await, [], "{name}");
    }
}

#[tokio::test]
async fn a_shorter_age_cuts_between_the_older_and_the_younger_records_of_a_segment() {
    let jobs = Jobs::start(&[]).await;
    let handle = jobs.node.handle();
    jobs.append_plain(3).await;

    let first = handle.append_time().get();
    let is_later =
        async || if handle.append_time().get() > first + 500 { Ok(()) } else { Err(String::new()) };
    eventually_async("a later time", is_later).await;
    jobs.append_plain(4).await;

    // The limit ends between the two appends, unless the request is slow.
    eventually_async("the cut", async || {
        let age_ms = handle.append_time().get() - first - 1;
        let found = losses(&jobs.broker, setting("jobs", "retention.ms", &age_ms.to_string())).await;
        let expected = Losses { stored: 7, records: 3, jobs: 3, ..Losses::default() };
        if found == [("jobs".to_owned(), expected)] { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await;
}

/// Regression: only an append compared its delay with the retention. A shorter default then removed a waiting record, and
/// nothing had named its channel.
#[tokio::test]
async fn a_shorter_default_names_the_delayed_records_that_expire_before_their_time() {
    let jobs = Jobs::with(LIMITS, &[("delivery.delay.enable", "true")], &[]).await;
    let now = jobs.node.handle().append_time().get();
    let after = |hours: i64| ("key", Some((now + hours * HOUR_MS).to_string()));
    jobs.append([after(1), after(5), after(9)]).await.unwrap();
    assert!(jobs.is_empty().await);

    jobs.until(|info| info.delayed == 3).await;
    jobs.append([after(7)]).await.unwrap();
    let age = |hours: i64| setting("*", "retention.ms", &(hours * HOUR_MS).to_string());

    let found = losses(&jobs.broker, age(2)).await;
    assert_eq!(found, [("jobs".to_owned(), Losses { stored: 4, delayed: 3, ..Losses::default() })]);
    assert_eq!(losses(&jobs.broker, age(10)).await, []);

    let found = losses(&jobs.broker, setting("j*", "retention.records", "2")).await;
    assert_eq!(
        found,
        [("jobs".to_owned(), Losses { stored: 4, records: 2, jobs: 2, delayed: 2, unexamined: 0 })]
    );
}

#[tokio::test]
async fn a_default_spares_a_channel_with_its_own_value_until_that_is_reset() {
    let jobs = Jobs::with(LIMITS, &[("retention.records", "100")], &[]).await;
    jobs.append_plain(3).await;
    assert_eq!(losses(&jobs.broker, setting("*", "retention.records", "1")).await, []);

    let default = [("retention.records".to_owned(), SettingChange::Set("1".to_owned()))];
    jobs.broker.channels().change_settings("*", &default.into(), false).await.unwrap();
    let reset = vec!["retention.records".to_owned()];
    let change = ProposedChange { channel: "jobs".to_owned(), reset, ..ProposedChange::default() };
    assert_eq!(losses(&jobs.broker, change).await[0].1.records, 2);
}

#[tokio::test]
async fn a_preview_needs_the_permission_of_the_change_and_names_only_visible_channels() {
    let jobs = Jobs::start(&[]).await;
    jobs.append_plain(3).await;
    let alice = jobs.broker.serve_as(Principal::User("alice".to_owned()));
    let change = setting("*", "retention.records", "1");
    let growth =
        ProposedChange { channel: "jobs".to_owned(), partitions: Some(2), ..ProposedChange::default() };

    for request in [
        UsageRequest::Preview(Box::new(change.clone())),
        UsageRequest::Preview(Box::new(growth)),
        UsageRequest::NodePreview(Box::new(change.clone())),
    ] {
        let denied = alice.monitoring().usage(request).await;
        assert!(matches!(denied, Err(BrokerError::Denied { .. })), "{denied:?}");
    }

    change_access(&jobs.broker, AccessRequest::Allow(acl("user:alice", "alter-configs", "cluster"))).await;
    assert_eq!(preview(&alice, change).await, ChangePreview { unlisted: 1, ..ChangePreview::default() });
}
