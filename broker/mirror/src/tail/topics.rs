//! Finds the channels that have a tail, and gives the destination the topics and partitions for them.

use tidelog_messages::kafka::{
    ApiKey, CreatableTopic, CreatableTopicConfig, CreatePartitionsRequest, CreatePartitionsTopic,
    CreateTopicsRequest, ErrorCode,
};
use tidelog_state::channels::Channel;
use tidelog_state::channels::settings::Setting;

use crate::jobs::sides::{Remote, retried};
use crate::jobs::{Job, JobError, Result};
use crate::source::SourceError;

const TIMEOUT_MS: i32 = 10_000;

/// Returns the channels. It never changes the settings of an existing topic.
pub(crate) async fn prepare(job: Job<'_>, prefix: &str) -> Result<Vec<Channel>> {
    let (catalogue, name, destination) = (job.mirrors.catalogue(), &job.run.name, &job.run.destination);
    let channels = Vec::from_iter(
        catalogue
            .channels()
            .filter(|channel| super::kind(&catalogue, name, channel, prefix).is_some())
            .cloned(),
    );
    if channels.is_empty() && prefix.is_empty() {
        return Err(JobError::NoTail { name: name.clone() });
    }
    for channel in &channels {
        let topic = CreatableTopic {
            name: format!("{prefix}{}", channel.name),
            num_partitions: channel.partitions().cast_signed(),
            replication_factor: -1,
            assignments: Vec::new(),
            configs: settings(job, channel, prefix)?,
        };
        retried!(destination, provide(destination, &topic))?;
    }
    destination.all_topics().await?;
    Ok(channels)
}

/// A topic with a prefix saves records, so it removes none.
fn settings(job: Job<'_>, channel: &Channel, prefix: &str) -> Result<Vec<CreatableTopicConfig>> {
    let saving = [
        (Setting::CleanupPolicy, Some("delete")),
        (Setting::RetentionMs, Some("-1")),
        (Setting::RetentionBytes, Some("-1")),
        (Setting::MaxMessageBytes, None),
    ];
    let own = job.mirrors.broker.channels().settings(&channel.name)?.into_iter();
    let configs = own.filter_map(|own| {
        let (_, fixed) = saving.iter().find(|(setting, _)| *setting == own.setting)?;
        let value = fixed.filter(|_| !prefix.is_empty()).map_or(own.value, str::to_owned);
        Some(CreatableTopicConfig { name: own.setting.name().to_owned(), value: Some(value) })
    });
    Ok(configs.collect())
}

async fn provide(destination: &Remote, topic: &CreatableTopic) -> Result<(), SourceError> {
    let (metadata, client) = (destination.metadata().await?, &destination.client);
    if metadata.partition(&topic.name, topic.num_partitions - 1).is_some() {
        return Ok(());
    }
    let controller = metadata.brokers.get(&metadata.controller).map(String::as_str);
    // The last code says that an earlier attempt has done it. Each job checks that its partition exists.
    let (api, code, repeated) = if metadata.topics.contains_key(&topic.name) {
        let topics = vec![CreatePartitionsTopic {
            name: topic.name.clone(),
            count: topic.num_partitions,
            assignments: None,
        }];
        let response = client
            .ask(controller, CreatePartitionsRequest { topics, timeout_ms: TIMEOUT_MS, validate_only: false })
            .await?;
        (
            ApiKey::CreatePartitions,
            response.results.first().map(|one| one.error_code),
            ErrorCode::INVALID_PARTITIONS,
        )
    } else {
        let response = client
            .ask(
                controller,
                CreateTopicsRequest {
                    topics: vec![topic.clone()],
                    timeout_ms: TIMEOUT_MS,
                    validate_only: false,
                },
            )
            .await?;
        (
            ApiKey::CreateTopics,
            response.topics.first().map(|one| one.error_code),
            ErrorCode::TOPIC_ALREADY_EXISTS,
        )
    };
    let subject = format!("topic `{}`", topic.name);
    let code = code.ok_or_else(|| client.unanswered(api, &subject))?;
    if code == repeated { Ok(()) } else { client.check(api, &subject, code) }
}
