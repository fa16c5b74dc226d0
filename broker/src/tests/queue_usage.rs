//! What the metrics and the verdict say about work queues.

use tidelog_consensus::entry::Command;
use tidelog_consensus::entry::queues::QueueCommand;
use tidelog_wire::protocol::{
    AcknowledgeType, Acknowledgement, FindingKind, Level, NextStep, StuckCause, SubscriptionUsage,
    TakeRequest, UsageAnswer, UsageRequest,
};

use super::usage::{append_before, samples};
use super::*;
use crate::test_node::TIMEOUT;

/// Waits until `found` returns something.
async fn eventually<T>(found: impl AsyncFn() -> Option<T>) -> T {
    let waiting = async {
        loop {
            match found().await {
                Some(value) => break value,
                None => tokio::task::yield_now().await,
            }
        }
    };
    tokio::time::timeout(TIMEOUT, waiting).await.expect("the condition comes true")
}

/// The only subscription, once its ages are known.
async fn subscription(broker: &Broker) -> SubscriptionUsage {
    eventually(async || {
        let Ok(UsageAnswer::Queues(mut all)) = broker.usage(UsageRequest::Queues).await else { panic!() };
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
    };
    let (taken, _) = broker.queues().take_native(&request, &mut Counted::default()).await.unwrap();
    assert_eq!(taken.logs.len(), 1);
    Worker::with_token(taken.holder)
}

#[tokio::test]
async fn an_abandoned_queue_is_stuck_until_a_worker_comes_but_the_cluster_stays_healthy() {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    let log = channel(&broker, "jobs").await;
    append_before(&node, log, 2).await;
    broker.queues().subscribe("mailer", "jobs", vec![(log, Offset::ZERO)]).await.unwrap();
    assert_eq!(subscription(&broker).await.stuck, [], "a new group has time to start its workers");

    let (handle, starts) =
        (node.handle(), [0, 1].map(|at| (LogId { partition: Partition(at), ..log }, Offset::ZERO)));
    let queue = handle.catalogue().share_groups().of_channel("jobs").next().unwrap();
    let time = TimestampMs(handle.append_time().get() - 3_600_000);
    let opened_earlier = QueueCommand::Open { queue, starts: starts.into(), replaces: true, time };
    handle.submit(GROUP, Command::Queues(opened_earlier), PROMPT).await.unwrap();
    let SubscriptionUsage { totals, stuck, .. } = subscription(&broker).await;
    let hours =
        totals.map(|all| [all.oldest_seconds, all.stalled_seconds].map(|seconds| seconds.unwrap() / 3_600));
    assert_eq!(hours, Some([2, 1]));
    let stuck: Vec<_> = stuck.into_iter().map(|stuck| (stuck.cause, stuck.partitions)).collect();
    assert_eq!(stuck, [(StuckCause::NoWorker, vec![Partition(0)])]);
    assert_eq!(broker.health().await.unwrap().level, Level::Healthy);

    take(&broker, log).await;
    assert_eq!(subscription(&broker).await.stuck, []);
    let records =
        samples(&broker, "tidelog_queue_records{share_group=\"mailer\",channel=\"jobs\",state=").await;
    assert_eq!(records, ["\"ready\"} 1", "\"locked\"} 1", "\"waiting\"} 0", "\"delayed\"} 0", "\"dead\"} 0"]);
}

#[tokio::test]
async fn a_missing_dead_letter_channel_is_a_finding_until_its_command_is_run() {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    let log = channel(&broker, "jobs").await;
    broker.produce(log, batch_of(&["poison"])).await.unwrap();
    let target = [(crate::queues::DEAD_LETTERS.to_owned(), Some("failed".to_owned()))];
    broker.queues().configure("mailer", target.into(), false).await.unwrap();
    broker.queues().subscribe("mailer", "jobs", vec![(log, Offset::ZERO)]).await.unwrap();
    let reject = Acknowledgement { first: Offset::ZERO, last: Offset::ZERO, kind: AcknowledgeType::Reject };
    broker.queues().acknowledge(("mailer", &take(&broker, log).await), log, vec![reject]).await.unwrap();

    let found = eventually(async || broker.health().await.unwrap().findings.first().cloned()).await;
    assert_eq!((found.kind, found.level), (FindingKind::QueueStuck, Level::Healthy));
    // Regression: this setting of one tenant made the cluster degraded, which stopped an upgrade.
    assert_eq!(broker.health().await.unwrap().level, Level::Healthy);
    assert!(found.evidence[0].starts_with("share group `mailer`, partition 0 of jobs: "), "{found:?}");
    assert!(
        matches!(found.next, NextStep::Run { command, .. } if command == "tidelog channel create failed")
    );

    channel(&broker, "failed").await;
    eventually(async || broker.health().await.unwrap().findings.is_empty().then_some(())).await;
    eventually(async || subscription(&broker).await.totals.filter(|all| all.given_up == 1)).await;
}

#[tokio::test]
async fn the_oldest_subscriptions_keep_their_series_and_the_others_are_added_up() {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    broker.start_sampling(1);
    let log = channel(&broker, "jobs").await;
    broker.produce(log, batch_of(&["a", "b", "c"])).await.unwrap();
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
