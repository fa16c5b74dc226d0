//! Settings and partitions of a channel that takes records.

use tidelog_messages::protocol::{ProposedChange, Request, UsageRequest};
use tidelog_wire::batch::{Batch, BatchLimits, Codec};
use tidelog_wire::ids::{LogId, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome, Records};

use super::*;

async fn set(broker: &Broker, name: &str, value: &str) -> Result<(), BrokerError> {
    let changes = [(name.to_owned(), SettingChange::Set(value.to_owned()))].into();
    broker.channels().change_settings("orders", &changes, false).await
}

/// Value of a setting, whether the channel sets it, and whether nodes act on it.
async fn shown(broker: &Broker, name: &str) -> (String, bool, bool) {
    broker.catch_up_catalogue().await;
    let settings = broker.channels().settings("orders").unwrap();
    let found = settings.into_iter().find(|setting| setting.setting.name() == name).unwrap();
    (found.value, found.source == SettingSource::Own, found.has_effect)
}

fn keyed(keys: &[Option<&str>]) -> Bytes {
    let mut builder = BatchBuilder::new(Codec::Lz4, BuilderLimits::default());
    for key in keys {
        let key = key.map(str::as_bytes);
        assert_eq!(builder.push(TimestampMs(1), key, Some(b"value"), &[]).unwrap(), PushOutcome::Taken);
    }
    builder.build(None).unwrap().into_bytes()
}

/// Regression: a node that had waited for a change of the catalogue could still answer with the catalogue
/// from before. The thread that applies entries reported the change first and published the catalogue later.
#[tokio::test]
async fn settings_change_while_records_arrive() {
    let (_node, broker, log) = node_with_channel("orders").await;
    let large = batch_of(&["x".repeat(300).as_str()]);
    broker.records().produce(log, large.clone()).await.unwrap();
    assert_eq!(shown(&broker, "max.message.bytes").await, ("1048576".to_owned(), false, true));

    set(&broker, "max.message.bytes", "200").await.unwrap();
    let error = broker.records().produce(log, large.clone()).await.unwrap_err();
    assert!(matches!(error, BrokerError::BatchTooLarge { max: 200, .. }), "{error}");
    let reset = [("max.message.bytes".to_owned(), SettingChange::Reset)].into();
    broker.channels().change_settings("orders", &reset, false).await.unwrap();
    broker.records().produce(log, large).await.unwrap();

    set(&broker, "retention.ms", "1000").await.unwrap();
    assert_eq!(shown(&broker, "retention.ms").await, ("1000".to_owned(), true, true));
    // The next channel of this name has the defaults.
    broker.channels().delete_channel("orders", None).await.unwrap();
    channel(&broker, "orders").await;
    assert_eq!(shown(&broker, "retention.ms").await, ("-1".to_owned(), false, true));
}

/// The error lists the records, because some clients then resend the others.
#[tokio::test]
async fn a_compacted_channel_takes_only_records_with_a_key() {
    let (_node, broker, log) = node_with_channel("orders").await;
    let append = [("cleanup.policy".to_owned(), SettingChange::Append("compact".to_owned()))].into();
    broker.channels().change_settings("orders", &append, false).await.unwrap();
    assert_eq!(shown(&broker, "cleanup.policy").await, ("compact,delete".to_owned(), true, true));
    broker.records().produce(log, keyed(&[Some("a"), Some("b")])).await.unwrap();

    let refused = broker.records().produce(log, keyed(&[Some("a"), None, Some("b"), None])).await;
    assert_eq!(refused, Err(BrokerError::KeyMissing { records: vec![1, 3] }));
    let subtract = [("cleanup.policy".to_owned(), SettingChange::Subtract("compact".to_owned()))].into();
    broker.channels().change_settings("orders", &subtract, false).await.unwrap();
    broker.records().produce(log, keyed(&[None])).await.unwrap();
}

#[tokio::test]
async fn records_get_the_time_of_their_append_if_the_channel_asks_for_it() {
    let (_node, broker, log) = node_with_channel("orders").await;
    assert!(!broker.channels().stamps_append_time(log));
    set(&broker, "message.timestamp.type", "LogAppendTime").await.unwrap();
    assert!(broker.channels().stamps_append_time(log));

    let acknowledged = broker.records().produce(log, keyed(&[Some("a"), Some("b")])).await.unwrap();
    let found = fetched(&broker, fetch(log, 0)).await.unwrap();
    let batch = Batch::parse(found.batches[0].clone(), BatchLimits::CAP).unwrap();
    let times: Vec<_> = Records::of(&batch).unwrap().map(|record| record.unwrap().timestamp).collect();
    assert_eq!(times, [acknowledged.append_time; 2]);
    let first = broker.records().record_at_time(log, true, acknowledged.append_time).await.unwrap();
    assert_eq!(first, Some((Offset(0), acknowledged.append_time)));
}

/// A promise that is accepted and then not kept would surprise its user later.
#[tokio::test]
async fn a_value_whose_promise_the_nodes_do_not_keep_is_refused_by_name() {
    let (_node, broker) = TestNode::start_with_broker().await;
    channel(&broker, "orders").await;
    let refused = [
        ("min.insync.replicas", "2"),
        ("remote.storage.enable", "true"),
        ("remote.log.copy.disable", "true"),
        ("max.message.bytes", "16777217"),
        ("retention.records", "many"),
        ("retention.minutes", "1"),
        ("last.used.ms", "1"),
    ];

    for (name, value) in refused {
        let of_prefix = [(name.to_owned(), SettingChange::Set(value.to_owned()))].into();
        for error in [
            set(&broker, name, value).await.unwrap_err(),
            broker.channels().new_settings([(name, value)], None).unwrap_err(),
            broker.channels().change_settings("ord*", &of_prefix, false).await.unwrap_err(),
        ] {
            assert!(matches!(error, BrokerError::InvalidRequest { .. }), "{error}");
            assert!(error.to_string().contains(name), "{error}");
        }
    }

    broker.channels().new_settings([("min.insync.replicas", "2")], Some(3)).unwrap();
    // Some clients send all settings to change one.
    for described in broker.channels().settings("orders").unwrap() {
        set(&broker, described.setting.name(), &described.value).await.unwrap();
    }
}

#[tokio::test]
async fn a_setting_without_effect_is_stored_and_marked() {
    let (_node, broker) = TestNode::start_with_broker().await;
    channel(&broker, "orders").await;
    set(&broker, "compression.type", "lz4").await.unwrap();
    assert_eq!(shown(&broker, "compression.type").await, ("lz4".to_owned(), true, false));

    let name = "leader.replication.throttled.replicas";
    set(&broker, name, "0:1, 1:2").await.unwrap();
    for change in [SettingChange::Append("2:0,1:2".to_owned()), SettingChange::Subtract("0:1".to_owned())] {
        broker
            .channels()
            .change_settings("orders", &[(name.to_owned(), change)].into(), false)
            .await
            .unwrap();
    }
    assert_eq!(shown(&broker, name).await, ("2:0,1:2".to_owned(), true, false));
}

/// MirrorMaker sends the settings of every topic in each round.
#[tokio::test]
async fn a_change_that_changes_nothing_needs_no_raft_entry() {
    let (node, broker) = TestNode::start_with_broker().await;
    channel(&broker, "orders").await;
    set(&broker, "retention.ms", "1000").await.unwrap();
    let mut catalogue = node.handle().watch_catalogue();
    catalogue.mark_unchanged();
    set(&broker, "retention.ms", "1000").await.unwrap();
    assert!(!catalogue.has_changed().unwrap());
}

#[tokio::test]
async fn a_record_whose_time_is_too_far_from_the_clock_is_refused() {
    const HOUR: i64 = 3_600_000;
    let (node, broker, log) = node_with_channel("orders").await;
    let now = node.handle().append_time().get();
    // The record in question is neither the first nor the last one.
    let refused_by = async |time: i64| {
        let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
        for time in [now, time, now] {
            assert_eq!(builder.push(TimestampMs(time), None, None, &[]).unwrap(), PushOutcome::Taken);
        }

        let error = broker.records().produce(log, builder.build(None).unwrap().into_bytes()).await.err()?;
        let BrokerError::InvalidTimestamp { setting, .. } = error else { panic!("{error}") };
        Some(setting)
    };
    assert_eq!((refused_by(0).await, refused_by(now + 99 * HOUR).await), (None, None));

    let after = "message.timestamp.after.max.ms";
    let before = "message.timestamp.before.max.ms";
    set(&broker, after, &HOUR.to_string()).await.unwrap();
    set(&broker, before, &(3 * HOUR).to_string()).await.unwrap();
    assert_eq!(refused_by(now + 2 * HOUR).await, Some(after));
    assert_eq!(refused_by(now - 4 * HOUR).await, Some(before));
    for allowed in [now + HOUR / 2, now - 2 * HOUR, -1] {
        assert_eq!(refused_by(allowed).await, None, "{allowed}");
    }

    set(&broker, "message.timestamp.type", "LogAppendTime").await.unwrap();
    assert_eq!(refused_by(0).await, None);
}

/// Story: a topic could only lower the limit of the nodes, so one large record stopped MirrorMaker.
#[tokio::test]
async fn a_channel_raises_its_limit_for_batches_and_the_budget_covers_them() {
    let node = TestNode::start().await;
    let broker = node.broker(Limits { batch_bytes: 200, fetch_bytes: 200, ..LIMITS });
    let log = channel(&broker, "orders").await;
    let other = channel(&broker, "other").await;
    set(&broker, "max.message.bytes", "1000").await.unwrap();

    let large = batch_of(&["x".repeat(300).as_str()]);
    let checked = broker.records().check_batches(vec![large.clone()]).await.remove(0);
    broker.records().produce(log, checked.clone()).await.unwrap();
    assert!(matches!(
        broker.records().produce(other, checked).await,
        Err(BrokerError::BatchTooLarge { max: 200, .. })
    ));

    // The batch stays when the limit falls again.
    set(&broker, "max.message.bytes", "100").await.unwrap();
    for refusals in [0, 1] {
        let mut budget = CountingBudget { refusals, ..CountingBudget::default() };
        let found = broker.records().fetch(&fetch(log, 0), &mut budget).await.unwrap();
        assert_eq!((found.batches.len(), found.next_offset), (1, Offset(1)));
        assert_eq!((budget.most, budget.bytes), (large.len(), large.len()));
    }
}

/// Story: a size limit below the size of one segment was refused, and that size could not change. So a channel
/// with the defaults could never be limited to less than 128 MiB.
#[tokio::test]
async fn segments_follow_a_later_size_limit() {
    let (_node, broker) = TestNode::start_with_broker().await;
    channel(&broker, "orders").await;
    set(&broker, "retention.bytes", "1000000").await.unwrap();
    assert_eq!(shown(&broker, "segment.bytes").await, ("125000".to_owned(), false, true));
    set(&broker, "segment.bytes", "2000000").await.unwrap();
    assert_eq!(shown(&broker, "segment.bytes").await, ("2000000".to_owned(), true, true));
}

/// The defaults count for channels that exist, and for later ones. They need a permission for the cluster.
#[tokio::test]
async fn the_settings_of_a_beginning_count_for_all_its_channels() {
    let (_node, broker, log) = node_with_channel("orders").await;
    let max = |value: &str| [("max.message.bytes".to_owned(), SettingChange::Set(value.to_owned()))].into();
    broker.channels().change_settings("ord*", &max("200"), false).await.unwrap();
    assert_eq!(shown(&broker, "max.message.bytes").await, ("200".to_owned(), false, true));

    let error = broker.records().produce(log, batch_of(&["x".repeat(300).as_str()])).await.unwrap_err();
    assert!(matches!(error, BrokerError::BatchTooLarge { max: 200, .. }), "{error}");
    let described = broker.channels().settings("orders").unwrap();
    let inherited = described.iter().filter(|setting| setting.source == SettingSource::Prefix);
    assert_eq!(inherited.map(|one| one.setting).collect::<Vec<_>>(), [Setting::MaxMessageBytes]);

    let client = broker.serve_as(Principal::User("alice".to_owned()));
    let denied = client.channels().change_settings("ord*", &max("300"), false).await;
    assert!(matches!(denied, Err(BrokerError::Denied { .. })), "{denied:?}");
}

#[tokio::test]
async fn partitions_are_added_to_a_channel_with_records() {
    let (_node, broker, log) = node_with_channel("orders").await;
    broker.records().produce(log, batch_of(&["a"])).await.unwrap();
    for _ in 0..2 {
        broker.channels().set_partitions("orders", 5).await.unwrap();
    }

    for partition in 0..5 {
        let log = LogId { partition: Partition(partition), ..log };
        let expected = Offset(u64::from(partition == 0));
        assert_eq!(broker.records().produce(log, batch_of(&["b"])).await.unwrap().base_offset, expected);
    }

    let fewer = broker.channels().set_partitions("orders", 4).await.unwrap_err();
    assert!(matches!(fewer, BrokerError::InvalidRequest { .. }), "{fewer}");
    let sizes = broker.records().log_sizes(|_, partition| partition < Partition(2)).await.unwrap();
    assert_eq!(sizes.iter().map(|size| size.log.partition.get()).collect::<Vec<_>>(), [0, 1]);
    assert!(sizes.iter().all(|size| size.channel == "orders" && size.bytes > 0), "{sizes:?}");
}

/// Regression: a node without a majority answered these requests with "there is no such channel: create it". The other
/// nodes may have had that channel, with records.
#[tokio::test]
async fn a_node_without_a_majority_calls_no_channel_unknown() {
    let channel = || "orders".to_owned();
    let retention = || vec![("retention.ms".to_owned(), "60000".to_owned())];
    let configure = |partitions, set| Request::ConfigureChannel {
        channel: channel(),
        partitions,
        set,
        reset: Vec::new(),
    };
    let more_partitions = ProposedChange { channel: channel(), partitions: Some(2), ..Default::default() };
    let refusals = async |broker: &Broker| {
        let starts = UsageRequest::Starts { channel: channel() };
        let readers = UsageRequest::Readers { channel: channel() };
        [
            broker.answer(Request::Settings { channel: channel() }).await.unwrap_err(),
            broker.answer(configure(None, retention())).await.unwrap_err(),
            broker.answer(configure(Some(2), Vec::new())).await.unwrap_err(),
            broker.answer(Request::Usage(starts)).await.unwrap_err(),
            broker.answer(Request::Usage(readers)).await.unwrap_err(),
            broker.channels().check_change(&more_partitions).await.unwrap_err(),
        ]
    };

    let (_node, current) = TestNode::start_with_broker().await;
    let unknown = BrokerError::UnknownChannel { name: channel() };
    assert_eq!(refusals(&current).await.to_vec(), vec![unknown; 6]);

    let alone = TestNode::start_without_quorum().await;
    let outdated = alone.broker(Limits { request: Duration::from_millis(20), ..LIMITS });
    let not_ready = BrokerError::NotReady { what: "the list of channels".to_owned() };
    assert_eq!(refusals(&outdated).await.to_vec(), vec![not_ready; 6]);
}
