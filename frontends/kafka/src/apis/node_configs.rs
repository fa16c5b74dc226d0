//! The settings of a node, under the names of Kafka's broker settings.
//!
//! A name is here only if this node has something with the same meaning, and the value is the one in effect.

use tidelog_broker::{BrokerError, DescribedSetting, NewSettings, SettingSource, ValueType};

use super::describe_topic_partitions::PAGE_PARTITIONS_MAX;
use crate::brokers::{number_of, serving};
use crate::connection::Client;

/// The name of a broker setting, and that of the topic setting whose default it is.
const DEFAULTS: [(&str, &str); 18] = [
    ("compression.type", "compression.type"),
    ("log.cleaner.delete.retention.ms", "delete.retention.ms"),
    ("log.cleaner.max.compaction.lag.ms", "max.compaction.lag.ms"),
    ("log.cleaner.min.cleanable.ratio", "min.cleanable.dirty.ratio"),
    ("log.cleaner.min.compaction.lag.ms", "min.compaction.lag.ms"),
    ("log.cleanup.policy", "cleanup.policy"),
    ("log.local.retention.bytes", "local.retention.bytes"),
    ("log.local.retention.ms", "local.retention.ms"),
    ("log.message.timestamp.after.max.ms", "message.timestamp.after.max.ms"),
    ("log.message.timestamp.before.max.ms", "message.timestamp.before.max.ms"),
    ("log.message.timestamp.type", "message.timestamp.type"),
    ("log.retention.bytes", "retention.bytes"),
    ("log.retention.ms", "retention.ms"),
    ("log.roll.ms", "segment.ms"),
    ("log.segment.bytes", "segment.bytes"),
    ("message.max.bytes", "max.message.bytes"),
    ("min.insync.replicas", "min.insync.replicas"),
    ("unclean.leader.election.enable", "unclean.leader.election.enable"),
];

/// The settings of a new topic that has none of its own, by their names for brokers. Leaves out the values that
/// somebody has stored without effect.
pub(super) fn defaults(client: &Client) -> Result<Vec<(&'static str, DescribedSetting)>, BrokerError> {
    let broker = client.broker();
    let replicas = broker.channels().copies(client.shared.settings.replicas(None));
    let all = broker.channels().settings_of_new("", &NewSettings::default(), replicas)?;
    let named = all.into_iter().filter_map(|described| {
        let (name, _) = DEFAULTS.iter().find(|(_, of_topic)| *of_topic == described.setting.name())?;
        let is_true = described.has_effect || described.source == SettingSource::Default;
        is_true.then_some((*name, described))
    });
    Ok(named.collect())
}

/// The name of a setting, its type and its value.
type FixedSetting = (&'static str, ValueType, Option<String>);

/// The other settings.
pub(super) fn fixed(client: &Client) -> Result<Vec<FixedSetting>, BrokerError> {
    use ValueType::{Boolean, Int, List};

    let broker = client.broker();
    let settings = &client.shared.settings;
    let limits = broker.limits();
    let groups = broker.limits().groups;
    let id = number_of(broker.node());
    let own = serving(client, &broker.cluster().metadata(Some(&[]))?.nodes)
        .into_iter()
        .find(|node| node.node_id == id);
    let hours = groups.offsets_kept.as_secs().div_ceil(3600);
    let one = |name, kind, value: &dyn ToString| (name, kind, Some(value.to_string()));

    Ok(vec![
        one("auto.create.topics.enable", Boolean, &settings.auto_create),
        one("auto.leader.rebalance.enable", Boolean, &true),
        one("broker.id", Int, &id),
        ("broker.rack", ValueType::String, own.and_then(|own| own.rack)),
        one("default.replication.factor", Int, &broker.channels().copies(settings.replicas(None))),
        one("delete.topic.enable", Boolean, &true),
        one("fetch.max.bytes", Int, &limits.fetch_bytes),
        one("group.consumer.assignors", List, &"uniform,range"),
        one("group.consumer.max.size", Int, &groups.members_max),
        one("group.consumer.session.timeout.ms", Int, &groups.session.as_millis()),
        one("group.coordinator.rebalance.protocols", List, &"classic,consumer"),
        one("group.initial.rebalance.delay.ms", Int, &groups.initial_delay.as_millis()),
        one("group.max.session.timeout.ms", Int, &groups.session_max.as_millis()),
        one("group.max.size", Int, &groups.members_max),
        one("group.min.session.timeout.ms", Int, &groups.session_min.as_millis()),
        one("log.cleaner.enable", Boolean, &true),
        one("max.connections", Int, &client.shared.clients.limits().connections),
        one("max.request.partition.size.limit", Int, &PAGE_PARTITIONS_MAX),
        one("node.id", Int, &id),
        one("num.partitions", Int, &settings.default_partitions),
        one("offsets.retention.minutes", Int, &hours.saturating_mul(60)),
        one("socket.request.max.bytes", Int, &client.shared.clients.limits().bytes),
        one("transaction.max.timeout.ms", Int, &limits.transaction_timeout.as_millis()),
    ])
}
