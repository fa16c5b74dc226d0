//! Settings of topics and share groups: list, describe and change them.
//!
//! Every node answers these requests. The broker knows the settings and refuses the values whose
//! promise it does not keep. The settings of the nodes themselves are in their configuration files, so clients
//! can only read them.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::kafka::{
    AlterConfigsRequest, AlterConfigsResource, AlterConfigsResourceResponse, AlterConfigsResponse,
    CreatableTopicConfigs, DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
    DescribeConfigsResponse, DescribeConfigsResult, ErrorCode, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource, IncrementalAlterConfigsResponse, IncrementalAlterableConfig,
    ListConfigResourcesRequest, ListConfigResourcesResponse, ListedConfigResource,
};
use tidelog_messages::protocol::{ENCRYPTION_SETTING, PROTECTION_KEY, REVOKED_SETTING_PREFIX, SettingInfo};

use super::repetitions::once_each;
use super::{metadata, node_configs};
use crate::brokers::serving;
use crate::connection::Client;
use crate::errors::{self, Refusal};
use tidelog_broker::{
    Broker, BrokerError, DescribedSetting, Setting, SettingChange, SettingSource, ValueType,
};

/// Types of resources.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const GROUP: i8 = 32;
/// Kafka also has loggers, and metrics of clients.
const RESOURCE_TYPES: [i8; 5] = [TOPIC, BROKER, 8, 16, GROUP];
/// Sources of a value: set for the topic, set for many topics while the cluster runs, from the
/// configuration of the node, or a default.
const OF_TOPIC: i8 = 1;
const OF_CLUSTER: i8 = 3;
const OF_NODE: i8 = 4;
const DEFAULT: i8 = 5;
/// The source of a value that is set for a group.
const OF_GROUP: i8 = 8;

pub(super) async fn describe(client: &Client, request: DescribeConfigsRequest) -> DescribeConfigsResponse {
    let broker = client.broker();
    let is_documented = request.include_documentation;
    let is_current = broker.catch_up_catalogue().await;

    let mut results = Vec::with_capacity(request.resources.len());
    let mut seen = BTreeSet::new();
    for resource in request.resources {
        // Each resource is described once, or a small request could have an answer of any size.
        if !seen.insert((resource.resource_type, resource.resource_name.clone())) {
            continue;
        }

        let DescribeConfigsResource { resource_type, resource_name, mut configuration_keys } = resource;
        let is_protection =
            configuration_keys.take_if(|keys| resource_type == BROKER && *keys == [PROTECTION_KEY]).is_some();
        let found = match resource_type {
            BROKER if is_protection => of_protection(broker).await,
            TOPIC => match broker.channels().settings(&resource_name) {
                Ok(settings) => Ok(settings.into_iter().map(|one| of_topic(one, is_documented)).collect()),
                Err(error) => Err(errors::of_settings(&error.unless_outdated(is_current))),
            },
            BROKER => of_broker(client, &resource_name),
            GROUP => match broker.queues().settings(&resource_name) {
                Ok(settings) => Ok(settings.into_iter().map(of_group).collect()),
                Err(error) => Err(errors::of_settings(&error)),
            },
            other => Err((ErrorCode::INVALID_REQUEST, format!("no settings of resource type {other}"))),
        };

        let (error_code, error_message) = errors::fields(found.as_ref().map(drop).map_err(Clone::clone));
        let mut configs: Vec<DescribeConfigsResourceResult> = found.unwrap_or_default();
        if let Some(keys) = configuration_keys {
            configs.retain(|config| keys.contains(&config.name));
        }

        results.push(DescribeConfigsResult {
            configs,
            error_code,
            error_message,
            resource_type,
            resource_name,
        });
    }
    DescribeConfigsResponse { results, ..DescribeConfigsResponse::default() }
}

fn of_topic(described: DescribedSetting, is_documented: bool) -> DescribeConfigsResourceResult {
    let DescribedSetting { setting, value, source, has_effect } = described;
    let mark = if has_effect { "" } else { "Stored without effect. " };
    DescribeConfigsResourceResult {
        name: setting.name().to_owned(),
        value: Some(value),
        read_only: !setting.can_change(),
        config_source: source_number(source),
        config_type: type_number(setting.value_type()),
        documentation: is_documented.then(|| format!("{mark}{}", setting.description())),
        ..DescribeConfigsResourceResult::default()
    }
}

fn of_group(SettingInfo { name, value, is_set, .. }: SettingInfo) -> DescribeConfigsResourceResult {
    DescribeConfigsResourceResult {
        name,
        value: Some(value),
        config_source: if is_set { OF_GROUP } else { DEFAULT },
        config_type: type_number(ValueType::String),
        ..DescribeConfigsResourceResult::default()
    }
}

/// The settings of a topic that was just created.
pub(super) fn of_created(settings: Vec<DescribedSetting>) -> Vec<CreatableTopicConfigs> {
    let created = settings.into_iter().map(|setting| {
        let DescribeConfigsResourceResult { name, value, read_only, config_source, is_sensitive, .. } =
            of_topic(setting, false);
        CreatableTopicConfigs { name, value, read_only, config_source, is_sensitive }
    });
    created.collect()
}

const fn source_number(source: SettingSource) -> i8 {
    match source {
        SettingSource::Own => OF_TOPIC,
        SettingSource::Prefix => OF_CLUSTER,
        SettingSource::Default => DEFAULT,
    }
}

const fn type_number(value_type: ValueType) -> i8 {
    match value_type {
        ValueType::Boolean => 1,
        ValueType::String => 2,
        ValueType::Int => 3,
        ValueType::Long => 5,
        ValueType::Double => 6,
        ValueType::List => 7,
    }
}

/// What the mirror of another tidelog compares. Only a request for this one key gets it, because Kafka has no such settings.
async fn of_protection(broker: &Broker) -> Result<Vec<DescribeConfigsResourceResult>, Refusal> {
    let (encrypts, revoked) =
        broker.access().protection().await.map_err(|error| errors::of_settings(&error))?;
    let setting = |name: String, value: bool| DescribeConfigsResourceResult {
        name,
        value: Some(value.to_string()),
        read_only: true,
        config_source: OF_CLUSTER,
        config_type: type_number(ValueType::Boolean),
        ..DescribeConfigsResourceResult::default()
    };
    let revoked = revoked.iter().map(|id| setting(format!("{REVOKED_SETTING_PREFIX}{id}"), true));
    Ok(std::iter::once(setting(ENCRYPTION_SETTING.to_owned(), encrypts)).chain(revoked).collect())
}

/// The settings of this node. An empty name stands for all nodes.
fn of_broker(client: &Client, name: &str) -> Result<Vec<DescribeConfigsResourceResult>, Refusal> {
    let broker = client.broker();
    if !name.is_empty() && name != broker.node().to_string() {
        let message = format!("node {} knows only its own settings, not those of `{name}`", broker.node());
        return Err((ErrorCode::INVALID_REQUEST, message));
    }

    let refused = |error: BrokerError| errors::of_settings(&error);
    broker.check(Operation::DescribeConfigs, ResourceKind::Cluster, "").map_err(refused)?;
    let setting = |name: &str, kind, value, config_source| DescribeConfigsResourceResult {
        name: name.to_owned(),
        value,
        read_only: true,
        config_source,
        config_type: type_number(kind),
        ..DescribeConfigsResourceResult::default()
    };

    let defaults = node_configs::defaults(client).map_err(refused)?.into_iter().map(|(name, described)| {
        let source = if described.source == SettingSource::Prefix { OF_CLUSTER } else { OF_NODE };
        setting(name, described.setting.value_type(), Some(described.value), source)
    });
    let mut fixed = node_configs::fixed(client).map_err(refused)?;
    fixed.retain(|(key, _, _)| !name.is_empty() || !["broker.id", "broker.rack", "node.id"].contains(key));

    let fixed = fixed.into_iter().map(|(name, kind, value)| setting(name, kind, value, OF_NODE));
    let mut all: Vec<_> = defaults.chain(fixed).collect();
    all.sort_unstable_by(|left, right| left.name.cmp(&right.name));
    Ok(all)
}

/// Lists the topics and share groups that the client may see, and the brokers. Loggers and metrics of clients have no settings.
pub(super) async fn list(
    client: &Client,
    version: i16,
    request: &ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    let failed =
        |error_code| ListConfigResourcesResponse { error_code, ..ListConfigResourcesResponse::default() };
    let broker = client.broker();
    let types = &request.resource_types;
    if let Err(error) = broker.check(Operation::DescribeConfigs, ResourceKind::Cluster, "") {
        return failed(errors::of_any(&error));
    }
    if !types.iter().all(|wanted| RESOURCE_TYPES.contains(wanted)) {
        return failed(ErrorCode::UNSUPPORTED_VERSION);
    }

    let is_current = broker.catch_up_catalogue().await;
    let Some(found) = broker.cluster().metadata(None).ok().filter(|_| is_current) else {
        return failed(ErrorCode::LEADER_NOT_AVAILABLE);
    };
    let brokers = serving(client, &found.nodes).into_iter().map(|node| (BROKER, node.node_id.to_string()));
    let topics = metadata::listed(&found.channels).map(|channel| (TOPIC, channel.name.clone()));
    let Ok(groups) = broker.queues().list().await else { return failed(ErrorCode::LEADER_NOT_AVAILABLE) };
    let topics = topics.chain(groups.into_iter().map(|group| (GROUP, group.name)));

    // Version 0 asks only for metrics of clients.
    let wanted =
        topics.chain(brokers).filter(|(kind, _)| version > 0 && (types.is_empty() || types.contains(kind)));
    let listed =
        wanted.map(|(resource_type, resource_name)| ListedConfigResource { resource_name, resource_type });
    ListConfigResourcesResponse {
        config_resources: listed.collect(),
        ..ListConfigResourcesResponse::default()
    }
}

/// Replaces all settings of topics. Settings that the client does not name get their defaults.
pub(super) async fn replace(broker: &Broker, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let mut responses = Vec::with_capacity(request.resources.len());
    for AlterConfigsResource { resource_type, resource_name, configs } in request.resources {
        let others = Setting::ALL.iter().filter(|setting| resource_type == TOPIC && setting.can_change());
        // A tool that knows only Kafka's settings must not end a fence.
        let others = others
            .filter(|setting| !matches!(setting, Setting::DeliveryDelay | Setting::ReadOnly))
            .map(|setting| setting.name().to_owned());
        let of_group =
            (resource_type == GROUP).then(|| broker.queues().settings(&resource_name).ok()).flatten();
        let others = others.chain(of_group.into_iter().flatten().map(|setting| setting.name));
        let others = others.map(|name| (name, SettingChange::Reset));
        let mut changes: BTreeMap<String, SettingChange> = others.collect();
        let configs = once_each("setting", configs, |config| config.name.clone());
        let named = configs.into_iter().try_for_each(|(config, once)| {
            changes.insert(config.name, config.value.map_or(SettingChange::Reset, SettingChange::Set));
            once
        });
        let changed = match named {
            Ok(()) => change(broker, resource_type, &resource_name, changes, request.validate_only).await,
            Err(refused) => Err(refused),
        };
        responses.push(response(resource_type, resource_name, changed));
    }
    AlterConfigsResponse { responses, ..AlterConfigsResponse::default() }
}

/// Changes single settings of topics.
pub(super) async fn alter(
    broker: &Broker,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let mut responses = Vec::with_capacity(request.resources.len());
    for IncrementalAlterConfigsResource { resource_type, resource_name, configs } in request.resources {
        let configs = once_each("setting", configs, |config| config.name.clone()).into_iter();
        let changes: Result<BTreeMap<_, _>, Refusal> =
            configs.map(|(config, once)| once.and_then(|()| operation(config))).collect();
        let changed = match changes {
            Ok(changes) => {
                change(broker, resource_type, &resource_name, changes, request.validate_only).await
            }
            Err(refused) => Err(refused),
        };
        responses.push(response(resource_type, resource_name, changed));
    }
    IncrementalAlterConfigsResponse { responses, ..IncrementalAlterConfigsResponse::default() }
}

fn operation(config: IncrementalAlterableConfig) -> Result<(String, SettingChange), Refusal> {
    let IncrementalAlterableConfig { name, config_operation, value } = config;
    let change = match (config_operation, value) {
        (1, _) => SettingChange::Reset,
        (0, Some(value)) => SettingChange::Set(value),
        (2, Some(value)) => SettingChange::Append(value),
        (3, Some(value)) => SettingChange::Subtract(value),
        (operation, _) => {
            let message = format!("setting `{name}`: operation {operation} is unknown, or has no value");
            return Err((ErrorCode::INVALID_REQUEST, message));
        }
    };
    Ok((name, change))
}

async fn change(
    broker: &Broker,
    resource_type: i8,
    name: &str,
    mut changes: BTreeMap<String, SettingChange>,
    only_check: bool,
) -> Result<(), Refusal> {
    if resource_type == GROUP {
        return change_group(broker, name, changes, only_check).await;
    }
    if resource_type != TOPIC {
        let named: Vec<&str> = changes.keys().map(String::as_str).collect();
        let message = format!(
            "only settings of topics and share groups can be changed, not {}: use the configuration files of the nodes",
            named.join(", ")
        );
        return Err((ErrorCode::INVALID_CONFIG, message));
    }

    // MirrorMaker resets every setting that its source does not set, also those of a newer Kafka.
    changes.retain(|name, change| *change != SettingChange::Reset || Setting::named(name).is_some());
    let changed = broker.channels().change_settings(name, &changes, only_check).await;
    changed.map_err(|error: BrokerError| errors::of_settings(&error))
}

async fn change_group(
    broker: &Broker,
    name: &str,
    changes: BTreeMap<String, SettingChange>,
    only_check: bool,
) -> Result<(), Refusal> {
    let value = |(name, change)| match change {
        SettingChange::Set(value) => Ok((name, Some(value))),
        SettingChange::Reset => Ok((name, None)),
        SettingChange::Append(_) | SettingChange::Subtract(_) => {
            Err((ErrorCode::INVALID_CONFIG, format!("setting `{name}` is no list")))
        }
    };

    let changes = changes.into_iter().map(value).collect::<Result<_, _>>()?;
    let queues = broker.queues();
    let changed = if only_check {
        queues.check_settings(name, &changes).await
    } else {
        queues.configure(name, changes, false).await
    };
    changed.map_err(|error| errors::of_settings(&error))
}

fn response(
    resource_type: i8,
    resource_name: String,
    changed: Result<(), Refusal>,
) -> AlterConfigsResourceResponse {
    let (error_code, error_message) = errors::fields(changed);
    AlterConfigsResourceResponse { error_code, error_message, resource_type, resource_name }
}
