//! Settings and partitions of a channel that takes records.

use tidelog_wire::batch::{Batch, BatchLimits, Codec};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, Pushed, Records};

use super::*;

async fn set(broker: &Broker, name: &str, value: &str) -> Result<(), BrokerError> {
    let changes = [(name.to_owned(), SettingChange::Set(value.to_owned()))].into();
    broker.change_settings("orders", &changes, false).await
}

/// Value of a setting, whether the channel sets it, and whether nodes act on it.
async fn shown(broker: &Broker, name: &str) -> (String, bool, bool) {
    broker.catch_up_catalogue().await;
    let settings = broker.settings("orders").unwrap();
    let found = settings.into_iter().find(|setting| setting.name == name).unwrap();
    (found.value, found.is_set, found.is_enforced)
}

fn keyed(keys: &[Option<&str>]) -> Bytes {
    let mut builder = BatchBuilder::new(Codec::Lz4, BuilderLimits::default());
    for key in keys {
        let key = key.map(str::as_bytes);
        assert_eq!(builder.push(TimestampMs(1), key, Some(b"value"), &[]).unwrap(), Pushed::Taken);
    }
    builder.build(None).unwrap().into_bytes()
}

/// Regression: a node that had waited for a change of the catalogue could still answer with the catalogue
/// from before. The thread that applies entries reported the change first and published the catalogue later.
#[tokio::test]
async fn settings_change_while_records_arrive() {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    let log = channel(&broker, "orders").await;
    let large = batch_of(&["x".repeat(300).as_str()]);
    broker.produce(log, large.clone()).await.unwrap();
    assert_eq!(shown(&broker, "max.message.bytes").await, ("1048576".to_owned(), false, true));

    set(&broker, "max.message.bytes", "200").await.unwrap();
    let error = broker.produce(log, large.clone()).await.unwrap_err();
    assert!(matches!(error, BrokerError::BatchTooLarge { max: 200, .. }), "{error}");
    let reset = [("max.message.bytes".to_owned(), SettingChange::Reset)].into();
    broker.change_settings("orders", &reset, false).await.unwrap();
    broker.produce(log, large).await.unwrap();

    set(&broker, "retention.ms", "1000").await.unwrap();
    assert_eq!(shown(&broker, "retention.ms").await, ("1000".to_owned(), true, true));
    // The next channel of this name has the defaults.
    broker.delete_channel("orders", None).await.unwrap();
    channel(&broker, "orders").await;
    assert_eq!(shown(&broker, "retention.ms").await, ("-1".to_owned(), false, true));
}

/// The error lists the records, because some clients then resend the others.
#[tokio::test]
async fn a_compacted_channel_takes_only_records_with_a_key() {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    let log = channel(&broker, "orders").await;
    let append = [("cleanup.policy".to_owned(), SettingChange::Append("compact".to_owned()))].into();
    broker.change_settings("orders", &append, false).await.unwrap();
    assert_eq!(shown(&broker, "cleanup.policy").await, ("compact,delete".to_owned(), true, true));
    broker.produce(log, keyed(&[Some("a"), Some("b")])).await.unwrap();
    let refused = broker.produce(log, keyed(&[Some("a"), None, Some("b"), None])).await;
    assert_eq!(refused, Err(BrokerError::KeyMissing { records: vec![1, 3] }));
    let subtract = [("cleanup.policy".to_owned(), SettingChange::Subtract("compact".to_owned()))].into();
    broker.change_settings("orders", &subtract, false).await.unwrap();
    broker.produce(log, keyed(&[None])).await.unwrap();
}

#[tokio::test]
async fn records_get_the_time_of_their_append_if_the_channel_asks_for_it() {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    let log = channel(&broker, "orders").await;
    assert!(!broker.stamps_append_time(log));
    set(&broker, "message.timestamp.type", "LogAppendTime").await.unwrap();
    assert!(broker.stamps_append_time(log));
    let acknowledged = broker.produce(log, keyed(&[Some("a"), Some("b")])).await.unwrap();
    let found = fetched(&broker, fetch(log, 0)).await.unwrap();
    let batch = Batch::parse(found.batches[0].clone(), BatchLimits::CAP).unwrap();
    let times: Vec<_> = Records::of(&batch).unwrap().map(|record| record.unwrap().timestamp).collect();
    assert_eq!(times, [acknowledged.append_time; 2]);
    let first = broker.record_at_time(log, true, acknowledged.append_time).await.unwrap();
    assert_eq!(first, Some((Offset(0), acknowledged.append_time)));
}

/// A value that is accepted and then ignored would surprise its user later.
#[tokio::test]
async fn what_the_nodes_cannot_honour_is_refused_by_name() {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    channel(&broker, "orders").await;
    let refused = [
        ("compression.type", "gzip"),
        ("min.insync.replicas", "2"),
        ("segment.bytes", "1000000"),
        ("retention.records", "many"),
        ("retention.bytes", "1000"),
        ("flush.ms", "1"),
        ("max.message.bytes", "2000000"),
        ("retention.ms", "7d"),
        ("cleanup.policy", ""),
    ];
    for (name, value) in refused {
        let error = set(&broker, name, value).await.unwrap_err();
        assert!(matches!(error, BrokerError::InvalidRequest { .. }), "{error}");
        assert!(error.to_string().contains(name), "{error}");
    }
    // Some clients send all settings to change one.
    for setting in broker.settings("orders").unwrap() {
        set(&broker, &setting.name, &setting.value).await.unwrap();
    }
    let accepted = broker.new_settings([("segment.bytes", "1000000"), ("cleanup.policy", "compact")], None);
    let created =
        broker.create_channels(vec![new("other")], ChannelStart::Continue, &accepted.unwrap()).await.unwrap();
    assert!(created[0].is_ok(), "{created:?}");
    let settings = broker.settings("other").unwrap();
    let own: Vec<_> =
        settings.iter().filter(|setting| setting.is_set).map(|own| own.value.as_str()).collect();
    assert_eq!(own, ["compact", "1000000"]);
}

/// A channel keeps less than one usual segment only if its segments are smaller.
#[tokio::test]
async fn a_new_channel_gets_segments_that_fit_what_it_keeps() {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    let keeping = |bytes: &str, more: Option<(&str, &str)>| {
        let bytes = ("retention.bytes", bytes);
        broker.new_settings([bytes].into_iter().chain(more), None).map(|new| new.segment_bytes)
    };
    assert_eq!(keeping("1000000", None), Ok(Some(125_000)));
    assert_eq!(keeping("100000", None), Ok(Some(65_536)));
    assert_eq!(keeping("-1", None), Ok(None));
    for (kept, segment) in [("1000", None), ("1000000", Some(("segment.bytes", "2000000")))] {
        let error = keeping(kept, segment).unwrap_err().to_string();
        assert!(error.contains("retention.bytes") && error.contains("at least"), "{error}");
    }
}

/// The defaults count for channels that exist, and for later ones. They need a permission for the cluster.
#[tokio::test]
async fn the_settings_of_a_beginning_count_for_all_its_channels() {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    let log = channel(&broker, "orders").await;
    let max = |value: &str| [("max.message.bytes".to_owned(), SettingChange::Set(value.to_owned()))].into();
    broker.change_settings("ord*", &max("200"), false).await.unwrap();
    assert_eq!(shown(&broker, "max.message.bytes").await, ("200".to_owned(), false, true));
    let error = broker.produce(log, batch_of(&["x".repeat(300).as_str()])).await.unwrap_err();
    assert!(matches!(error, BrokerError::BatchTooLarge { max: 200, .. }), "{error}");
    let fixed = [("segment.bytes".to_owned(), SettingChange::Set("1000000".to_owned()))].into();
    let error = broker.change_settings("ord*", &fixed, false).await.unwrap_err();
    assert!(error.to_string().contains("segment.bytes"), "{error}");
    let client = broker.serve_as(Principal::User("alice".to_owned()));
    let denied = client.change_settings("ord*", &max("300"), false).await;
    assert!(matches!(denied, Err(BrokerError::Denied { .. })), "{denied:?}");
}

#[tokio::test]
async fn partitions_are_added_to_a_channel_with_records() {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    let log = channel(&broker, "orders").await;
    broker.produce(log, batch_of(&["a"])).await.unwrap();
    for _ in 0..2 {
        broker.set_partitions("orders", 5).await.unwrap();
    }
    for partition in 0..5 {
        let log = LogId { partition: Partition(partition), ..log };
        let expected = Offset(u64::from(partition == 0));
        assert_eq!(broker.produce(log, batch_of(&["b"])).await.unwrap().base_offset, expected);
    }
    let fewer = broker.set_partitions("orders", 4).await.unwrap_err();
    assert!(matches!(fewer, BrokerError::InvalidRequest { .. }), "{fewer}");
    let sizes = broker.log_sizes(|_, partition| partition < Partition(2)).await.unwrap();
    assert_eq!(sizes.iter().map(|size| size.log.partition.get()).collect::<Vec<_>>(), [0, 1]);
    assert!(sizes.iter().all(|size| size.channel == "orders" && size.bytes > 0), "{sizes:?}");
}
