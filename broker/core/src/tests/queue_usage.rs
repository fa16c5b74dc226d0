//! What the metrics and the verdict say about work queues.

use tidelog_messages::protocol::{
    AcknowledgeType, Acknowledgement, DeadLetterAction, Finding, FindingKind, Level, NextStep, Request,
    StuckCause, SubscriptionUsage, TakeRequest, UsageAnswer, UsageRequest,
};
use tidelog_state::command::Command;
use tidelog_state::queues::{QueueCommand, QueueOpening};
use tidelog_wire::ids::{LogId, TimestampMs};

use super::events::NEWEST;
use super::usage::{append_before, samples};
use super::*;

/// The only subscription, once its ages are known.
async fn subscription(broker: &Broker) -> SubscriptionUsage {
    eventually_async("the ages of the subscription", async || {
        let Ok(UsageAnswer::Queues(mut all)) = broker.monitoring().usage(UsageRequest::Queues).await else {
            panic!()
        };
        let found = all.subscriptions.remove(0);
        found
            .totals
            .as_ref()
            .and_then(|all| all.oldest_seconds.and(all.stalled_seconds))
            .map(|_| found.clone())
    })
    .await
}

/// Locks the next record of the group `mailer`, and returns its holder.
async fn take(broker: &Broker, LogId { generation, .. }: LogId) -> Worker {
    let request = TakeRequest {
        group: "mailer".to_owned(),
        generation,
        records_max: 1,
        bytes_max: 1_000,
        wait_ms: 10_000,
        acknowledgements: Vec::new(),
    };

    let (taken, _) = broker.queues().take_native(&request, &mut CountingBudget::default()).await.unwrap();
    assert_eq!(taken.logs.len(), 1);
    Worker::with_token(taken.holder)
}

/// Takes the next record, which has this offset, and gives it up.
async fn reject(broker: &Broker, log: LogId, offset: u64) {
    let reject =
        Acknowledgement { first: Offset(offset), last: Offset(offset), kind: AcknowledgeType::Reject };
    broker.queues().acknowledge("mailer", &take(broker, log).await, log, vec![reject], None).await.unwrap();
}

async fn find(broker: &Broker, kind: FindingKind) -> Option<Finding> {
    broker.monitoring().health().await.unwrap().findings.iter().find(|found| found.kind == kind).cloned()
}

pub(super) async fn finding(broker: &Broker, kind: FindingKind) -> Finding {
    eventually_async("the finding", async || find(broker, kind).await).await
}

pub(super) async fn no_finding(broker: &Broker, kind: FindingKind) {
    eventually_async("no such finding", async || find(broker, kind).await.is_none().then_some(())).await;
}

/// Regression: a group had given up all its records, and neither the verdict nor a metric of the group showed it.
#[tokio::test]
async fn dead_letters_are_a_notice_and_a_metric_until_they_are_retried_or_discarded() {
    let (_node, broker, log) = node_with_channel("jobs").await;
    broker.records().produce(log, batch_of(&["a", "b"])).await.unwrap();
    broker.queues().subscribe("mailer", "jobs", vec![(log, Offset::ZERO)]).await.unwrap();
    reject(&broker, log, 0).await;
    reject(&broker, log, 1).await;
    eventually_async("two dead letters", async || {
        subscription(&broker).await.totals.filter(|all| all.dead_letters == 2)
    })
    .await;

    let found = finding(&broker, FindingKind::DeadLetters).await;
    assert_eq!(
        (found.summary.as_str(), found.level),
        ("share group `mailer` has 2 dead letters", Level::Healthy)
    );
    assert!(matches!(found.next, NextStep::Person { task } if task.contains("`tidelog group retry mailer`")));
    assert_eq!(
        samples(&broker, "tidelog_queue_dead_letters{").await,
        [r#"share_group="mailer",channel="jobs"} 2"#]
    );

    for (offset, action) in [(0, DeadLetterAction::Retry), (1, DeadLetterAction::Discard)] {
        broker.queues().settle("mailer", log, vec![Offset(offset)], action).await.unwrap();
    }
    no_finding(&broker, FindingKind::DeadLetters).await;
}

/// Regression: a queue without workers stored no removal, so no event reported it.
#[tokio::test]
async fn removed_jobs_are_a_notice_also_before_a_worker_comes() {
    let (node, broker, log) = node_with_channel("jobs").await;
    for values in [&["a", "b"][..], &["c"]] {
        broker.records().produce(log, batch_of(values)).await.unwrap();
    }
    broker.queues().subscribe("mailer", "jobs", vec![(log, Offset::ZERO)]).await.unwrap();
    broker.call(Request::Trim { log, to: Offset(2) }, Bytes::new()).await.unwrap();

    let found = finding(&broker, FindingKind::JobsRemoved).await;
    assert_eq!(
        (found.summary.as_str(), found.level),
        ("share group `mailer` has lost 2 jobs", Level::Healthy)
    );

    let is_removal =
        |text: &str| text.ends_with("has lost 2 records that share group `mailer` had not finished");
    eventually_async("an event about the removal", async || {
        broker
            .monitoring()
            .events(NEWEST)
            .await
            .unwrap()
            .events
            .into_iter()
            .find(|event| is_removal(&event.text))
    })
    .await;

    let queues = node.handle().readers().queues(GROUP).unwrap();
    let stored = queues.read(|queues| queues.all().values().find_map(|queue| queue.progress.removed_at));
    assert!(stored.is_some(), "the 24 hours of the notice have begun");

    take(&broker, log).await;
    assert_eq!(subscription(&broker).await.totals.unwrap().removed_at, stored);
    assert_eq!(
        samples(&broker, "tidelog_queue_lost_records{").await,
        [r#"share_group="mailer",channel="jobs"} 2"#]
    );
}

#[tokio::test]
async fn an_abandoned_queue_is_stuck_until_a_worker_comes_but_the_cluster_stays_healthy() {
    let (node, broker, log) = node_with_channel("jobs").await;
    append_before(&node, log, 2).await;
    broker.queues().subscribe("mailer", "jobs", vec![(log, Offset::ZERO)]).await.unwrap();
    assert_eq!(subscription(&broker).await.stuck, [], "a new group has time to start its workers");

    let opening = QueueOpening { unseen: Offset::ZERO..Offset::ZERO, goal_sum: 0 };
    let handle = node.handle();
    let starts = [0, 1].map(|at| (LogId { partition: Partition(at), ..log }, opening.clone()));
    let queue = handle.catalogue().share_groups().of_channel("jobs").next().unwrap();
    let time = TimestampMs(handle.append_time().get() - 3_600_000);
    let opened_earlier =
        QueueCommand::Open { queue, starts: starts.into(), replaces: true, time, filter: None };
    handle.submit(GROUP, Command::Queues(opened_earlier), PROMPT).await.unwrap();

    let SubscriptionUsage { totals, stuck, .. } = subscription(&broker).await;
    let hours =
        totals.map(|all| [all.oldest_seconds, all.stalled_seconds].map(|seconds| seconds.unwrap() / 3_600));
    assert_eq!(hours, Some([2, 1]));
    let stuck: Vec<_> = stuck.into_iter().map(|stuck| (stuck.cause, stuck.partitions)).collect();
    assert_eq!(stuck, [(StuckCause::NoWorker, vec![Partition(0)])]);
    assert_eq!(broker.monitoring().health().await.unwrap().level, Level::Healthy);

    take(&broker, log).await;
    assert_eq!(subscription(&broker).await.stuck, []);
    let records =
        samples(&broker, "tidelog_queue_records{share_group=\"mailer\",channel=\"jobs\",state=").await;
    assert_eq!(records, ["\"ready\"} 1", "\"locked\"} 1", "\"waiting\"} 0", "\"delayed\"} 0", "\"dead\"} 0"]);
}

#[tokio::test]
async fn a_missing_dead_letter_channel_is_a_finding_until_its_command_is_run() {
    let (_node, broker, log) = node_with_channel("jobs").await;
    broker.records().produce(log, batch_of(&["poison"])).await.unwrap();
    let target = [(crate::queues::DEAD_LETTERS.to_owned(), Some("failed".to_owned()))];
    broker.queues().configure("mailer", target.into(), false).await.unwrap();
    broker.queues().subscribe("mailer", "jobs", vec![(log, Offset::ZERO)]).await.unwrap();
    reject(&broker, log, 0).await;

    let found = finding(&broker, FindingKind::QueueStuck).await;
    assert_eq!(found.level, Level::Healthy);
    // Regression: this setting of one tenant made the cluster degraded, which stopped an upgrade.
    assert_eq!(broker.monitoring().health().await.unwrap().level, Level::Healthy);
    assert!(found.evidence[0].starts_with("share group `mailer`, partition 0 of jobs: "), "{found:?}");
    assert!(
        matches!(found.next, NextStep::Run { command, .. } if command == "tidelog channel create failed")
    );

    channel(&broker, "failed").await;
    no_finding(&broker, FindingKind::QueueStuck).await;
    eventually_async("a record that was given up", async || {
        subscription(&broker).await.totals.filter(|all| all.given_up == 1)
    })
    .await;
}

#[tokio::test]
async fn the_oldest_subscriptions_keep_their_series_and_the_others_are_added_up() {
    let (_node, broker) = TestNode::start_with_broker().await;
    broker.monitoring().start_sampling(1);
    let log = channel(&broker, "jobs").await;
    broker.records().produce(log, batch_of(&["a", "b", "c"])).await.unwrap();
    for group in ["z", "a", "b"] {
        broker.queues().subscribe(group, "jobs", vec![(log, Offset::ZERO)]).await.unwrap();
    }

    let mut ready = samples(&broker, "tidelog_queue_records{share_group=").await;
    ready.retain(|sample| sample.contains("ready"));
    assert_eq!(
        ready,
        [r#""z",channel="jobs",state="ready"} 3"#, r#""(other)",channel="(other)",state="ready"} 6"#]
    );
}
