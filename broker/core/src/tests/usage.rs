//! Sizes, rates and lags, and the page of metrics.

use tidelog_messages::protocol::{
    AccessRequest, ChannelUsage, ConsumerRequest, FindingKind, GroupLagDetail, GroupLags, UsageAnswer,
    UsageRequest,
};
use tidelog_state::command::Command;
use tidelog_tls::{Authority, Credentials, HostAuthority, HostCredentials, PemFile};
use tidelog_wire::ids::{LogId, TimestampMs};

use super::*;
use crate::test_node::{CLUSTER, acl, change_access};

async fn channels(broker: &Broker) -> Vec<ChannelUsage> {
    let Ok(UsageAnswer::Channels(channels)) = broker.monitoring().usage(UsageRequest::Channels).await else {
        panic!()
    };
    channels
}

async fn groups(broker: &Broker) -> GroupLags {
    let Ok(UsageAnswer::Groups(groups)) = broker.monitoring().usage(UsageRequest::Groups).await else {
        panic!()
    };
    groups
}

async fn detail(broker: &Broker, name: &str) -> Result<Option<Box<GroupLagDetail>>, BrokerError> {
    let UsageAnswer::Group(found) =
        broker.monitoring().usage(UsageRequest::Group { name: name.to_owned() }).await?
    else {
        panic!()
    };
    Ok(found)
}

async fn commit(broker: &Broker, name: &str, log: LogId, offset: u64) {
    let name = name.to_owned();
    let offsets = vec![(log, Offset(offset))];
    broker.consumer_groups().answer(ConsumerRequest::SetOffsets { name, offsets }).await.unwrap();
}

/// The lag of `billing` in records and in whole hours.
async fn lag(broker: &Broker) -> (u64, u64) {
    // On a busy machine the answer may come before the read of the age.
    eventually_async("the age of the lag", async || {
        let lag = detail(broker, "billing").await.unwrap().unwrap().lag;
        lag.records.zip(lag.seconds.map(|seconds| seconds / 3_600))
    })
    .await
}

/// Appends two records, as if that had happened some hours ago.
pub(super) async fn append_before(node: &TestNode, log: LogId, hours: i64) {
    let append_time = TimestampMs(node.handle().append_time().get() - hours * 3_600_000 - 1_000);
    let command = Command::Append { log, append_time, batch: batch_of(&["a", "b"]) };
    node.handle().submit(GROUP, command, PROMPT).await.unwrap();
}

/// The samples of the page that begin with `prefix`, without it.
pub(super) async fn samples(broker: &Broker, prefix: &str) -> Vec<String> {
    broker
        .monitoring()
        .metrics_page(0)
        .await
        .lines()
        .filter_map(|line| Some(line.strip_prefix(prefix)?.to_owned()))
        .collect()
}

#[tokio::test]
async fn a_channel_counts_its_traffic_and_starts_anew_when_it_is_created_again() {
    let (_node, broker) = TestNode::start_with_broker().await;
    let log = channel(&broker, "orders").await;
    let batch = batch_of(&["paid", "shipped"]);
    broker.records().produce(log, batch.clone()).await.unwrap();
    for _ in 0..2 {
        fetched(&broker, fetch(log, 0)).await.unwrap();
    }

    let of_orders = |name: &str, value: usize| format!("{name}_total{{channel=\"orders\"}} {value}");
    let counted = [of_orders("records", 2), of_orders("bytes", batch.len())];
    assert_eq!(samples(&broker, "tidelog_channel_in_").await, counted);

    let counted = [of_orders("records", 4), of_orders("bytes", 2 * batch.len())];
    assert_eq!(samples(&broker, "tidelog_channel_out_").await, counted);
    let usage = channels(&broker).await.remove(0);
    assert_eq!(usage.records, Some(2));
    assert!(usage.bytes > Some(batch.len().try_into().unwrap()) && usage.bytes < Some(1_000), "{usage:?}");
    assert!(usage.records_in_per_second > Some(0) && usage.bytes_out_per_second > Some(0), "{usage:?}");

    broker.channels().delete_channel("orders", None).await.unwrap();
    assert_eq!((channels(&broker).await, samples(&broker, "tidelog_channel_").await), Default::default());
    channel(&broker, "orders").await;
    assert_eq!(
        samples(&broker, "tidelog_channel_in_").await,
        [of_orders("records", 0), of_orders("bytes", 0)]
    );
    assert_eq!(channels(&broker).await[0].records, Some(0));
}

#[tokio::test]
async fn the_newest_channels_share_one_series() {
    let (_node, broker) = TestNode::start_with_broker().await;
    broker.monitoring().start_sampling(1);
    for name in ["oldest", "b", "a"] {
        broker.records().produce(channel(&broker, name).await, batch_of(&["x"])).await.unwrap();
    }

    let series = samples(&broker, "tidelog_channel_in_records_total").await;
    assert_eq!(series, [r#"{channel="oldest"} 1"#, r#"{channel="(other)"} 2"#]);
    assert_eq!(samples(&broker, "tidelog_channels_folded ").await, ["2"]);
}

#[tokio::test]
async fn the_age_of_a_lag_is_that_of_the_oldest_unread_record_that_is_left() {
    let (node, broker, log) = node_with_channel("orders").await;
    for hours in [9, 5, 2] {
        append_before(&node, log, hours).await;
    }

    commit(&broker, "billing", log, 99).await;
    let stuck = detail(&broker, "billing").await.unwrap().unwrap().lag;
    assert_eq!((stuck.records, stuck.seconds), (None, None), "a commit beyond the end is not lag 0");
    for (offset, expected) in [(6, (0, 0)), (3, (3, 5)), (0, (6, 9))] {
        commit(&broker, "billing", log, offset).await;
        assert_eq!(lag(&broker).await, expected, "{offset}");
    }

    broker.channels().trim(log, Offset(4)).await.unwrap();
    assert_eq!(lag(&broker).await, (2, 2), "records before the log start do not count");
    let series = samples(&broker, "tidelog_consumer_group_lag_records").await;
    assert_eq!(series, [r#"{consumer_group="billing"} 2"#]);

    broker.channels().delete_channel("orders", None).await.unwrap();
    assert_eq!(lag(&broker).await, (0, 0));
    append_before(&node, channel(&broker, "orders").await, 1).await;
    assert_eq!(lag(&broker).await, (2, 1), "the group continues with the new channel");
    assert_eq!(detail(&broker, "nobody").await, Ok(None));
}

#[tokio::test]
async fn samples_give_the_trend_of_a_lag_and_the_last_hour() {
    let (_node, broker, log) = node_with_channel("orders").await;
    commit(&broker, "billing", log, 0).await;
    for _ in 0..2 {
        broker.records().produce(log, batch_of(&["x"])).await.unwrap();
        broker.monitoring().extend_trends().await;
    }

    let all = groups(&broker).await;
    assert_eq!((all.complete, &all.groups[0].trend[..]), (true, &[Some(1), Some(2)][..]));
    broker.monitoring().take_sample();

    let Ok(UsageAnswer::History(hour)) = broker.monitoring().usage(UsageRequest::History).await else {
        panic!()
    };
    let [sample] = hour[..] else { panic!("{hour:?}") };
    assert!(sample.records_in_per_second > 0 && sample.records_out_per_second == 0, "{sample:?}");
    assert!(sample.append_us_p50.is_some() && sample.fsync_us_p99.is_some(), "{sample:?}");
}

#[tokio::test]
async fn a_client_sees_only_its_channels_and_consumer_groups() {
    let (_node, own) = TestNode::start_with_broker().await;
    let orders = channel(&own, "orders").await;
    let salaries = channel(&own, "salaries").await;
    for (name, log) in [("billing", orders), ("billing", salaries), ("payroll", salaries)] {
        commit(&own, name, log, 0).await;
    }

    for resource in ["channel:orders", "group:billing"] {
        change_access(&own, AccessRequest::Allow(acl("user:alice", "describe", resource))).await;
    }

    let alice = own.serve_as(Principal::User("alice".to_owned()));
    assert_eq!(channels(&alice).await.iter().map(|one| &one.name).collect::<Vec<_>>(), ["orders"]);
    assert_eq!(groups(&alice).await.groups.iter().map(|one| &one.name).collect::<Vec<_>>(), ["billing"]);
    let partitions = detail(&alice, "billing").await.unwrap().unwrap().partitions;
    assert_eq!(partitions.iter().map(|one| &one.channel).collect::<Vec<_>>(), ["orders", "orders"]);
    assert!(matches!(detail(&alice, "payroll").await, Err(BrokerError::Denied { .. })));
    assert!(matches!(alice.monitoring().usage(UsageRequest::History).await, Err(BrokerError::Denied { .. })));
}

#[tokio::test]
async fn without_a_leader_the_consumer_groups_are_unknown_and_before_the_start_the_verdict_is() {
    let node = TestNode::start_without_quorum().await;
    let broker = node.broker(LIMITS);
    assert_eq!(groups(&broker).await, GroupLags { groups: Vec::new(), complete: false });
    assert!(matches!(detail(&broker, "billing").await, Err(BrokerError::NotReady { .. })));
    let starting = Broker::new(NodeId(0), LIMITS, BTreeSet::new(), Arc::default(), Effects::system());
    assert_eq!(samples(&starting, "tidelog_health").await, <[&str; 0]>::default());
}

#[test]
fn each_kind_of_finding_has_an_alert_rule() {
    let rules = include_str!("../../../../packaging/monitoring/alerts.yml");
    for kind in FindingKind::ALL.iter().map(|kind| kind.name()) {
        // A rule that reads a metric of its own sets the label itself.
        let forms = [format!("(tidelog_health_findings{{kind=\"{kind}\"}}) > 0"), format!(" kind: {kind}\n")];
        assert!(forms.iter().any(|form| rules.contains(form)), "{kind}");
        assert!(rules.contains(&format!("health.md#{kind}\n")), "{kind}");
    }
}

/// Only certificates that expire have a metric.
fn attach_expiring_certificates(broker: &Broker) {
    fn file(text: &str) -> PemFile<'_> {
        PemFile { path: Path::new("n.pem"), text }
    }

    let end = TimestampMs(1_900_000_000_000);
    let authority = Authority::create(CLUSTER).unwrap().expiring(end);
    let pair = authority.issue_node(NodeId(0)).unwrap();
    let own = Credentials::parse(&file(authority.cert_pem()), &file(&pair.cert), &file(&pair.key)).unwrap();
    let pair = HostAuthority::create().unwrap().expiring(end).issue_server(&["a.example".parse().unwrap()]);
    let pair = pair.unwrap();
    broker
        .access()
        .attach_credentials(own, HostCredentials::parse(&file(&pair.cert), &file(&pair.key), None).ok());
}

#[tokio::test]
async fn the_operators_page_lists_all_metrics_with_the_texts_of_the_code() {
    let page = include_str!("../../../../docs/reference/metrics.md");
    let (_node, broker) = TestNode::start_with_broker().await;
    attach_expiring_certificates(&broker);
    broker.counts().observe_request("native", "Produce", PROMPT);
    broker.counts().observe_throttle(tidelog_messages::quotas::Direction::Produce, "enforced", PROMPT);

    let row =
        |line: &String| line.split_once(' ').map(|(name, help)| format!("| `{name}` | {help} |")).unwrap();
    let expected: BTreeSet<String> = samples(&broker, "# HELP ").await.iter().map(row).collect();
    let is_metric = |line: &&str| line.starts_with("| `tidelog_") || line.starts_with("| `process_");
    let listed: BTreeSet<String> = page.lines().filter(is_metric).map(str::to_owned).collect();
    let differing: Vec<&str> = expected.symmetric_difference(&listed).map(String::as_str).collect();
    assert!(differing.is_empty(), "only in the code or only in metrics.md:\n{}", differing.join("\n"));
}
