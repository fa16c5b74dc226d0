//! `mirror copy-tail` sends the records that only this cluster has to another cluster. This module prepares a
//! run: it finds the channels with records to copy, and creates their topics and partitions at the destination.
//!
//! It never changes the settings of an existing topic. But it refuses a topic whose retention or compaction
//! would remove records which the channel keeps. A run with `--prefix` skips that check. Its new topics get
//! unlimited retention, and no compaction.

use std::collections::BTreeMap;

use tidelog_messages::kafka::{
    ApiKey, CreatableTopic, CreatableTopicConfig, CreatePartitionsRequest, CreatePartitionsTopic,
    CreateTopicsRequest, DescribeConfigsResourceResult, ErrorCode,
};
use tidelog_state::channels::Channel;
use tidelog_state::channels::settings::Setting;

use crate::jobs::sides::{RemoteCluster, retried};
use crate::jobs::{Job, JobError, Result};
use crate::source::{Client, SourceError};

const TIMEOUT_MS: i32 = 10_000;

/// Returns the channels. It never changes the settings of an existing topic, but refuses one that removes more.
pub(crate) async fn prepare(job: Job<'_>, prefix: &str) -> Result<Vec<Channel>> {
    let catalogue = job.mirrors.catalogue();
    let name = &job.run.name;
    let destination = &job.run.destination;
    let channels = Vec::from_iter(
        catalogue
            .channels_of_clients()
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
    if prefix.is_empty() {
        Box::pin(check_retention(job, &channels)).await?;
    }
    Ok(channels)
}

/// Fails if a topic would remove records that its channel keeps. A later check would come too late for them.
async fn check_retention(job: Job<'_>, channels: &[Channel]) -> Result<()> {
    let destination = &job.run.destination;
    let names = Vec::from_iter(channels.iter().map(|channel| channel.name.clone()));
    let topics = match retried!(destination, settings_at(destination, &names)) {
        Err(SourceError::Unsupported { .. }) => return Ok(()),
        topics => topics?,
    };

    for (name, settings) in topics {
        let there =
            Retention::of(|setting| settings.iter().find(|one| one.name == setting.name())?.value.clone());
        let own = job.mirrors.broker.channels().settings(&name)?;
        let here =
            Retention::of(|setting| Some(own.iter().find(|one| one.setting == setting)?.value.clone()));

        if let Some(setting) = there.stricter_than(here) {
            let why = format!(
                "its `{}` removes records that the channel keeps: give both the same value, and repeat the command",
                setting.name()
            );
            return Err(JobError::Destination { to: destination.client.name().to_owned(), topic: name, why });
        }
    }
    Ok(())
}

/// One attempt to read the settings of the topics `names`.
async fn settings_at(
    destination: &RemoteCluster,
    names: &[String],
) -> Result<BTreeMap<String, Vec<DescribeConfigsResourceResult>>, SourceError> {
    of_known_topics(destination.client.settings(Client::TOPIC, names).await?)
}

/// Leaves out the unknown topics: they were just created, with the settings of their channels. Any other refusal
/// fails the whole attempt, which is repeated if the refusal is transient.
fn of_known_topics<T>(
    mut topics: BTreeMap<String, Result<T, SourceError>>,
) -> Result<BTreeMap<String, T>, SourceError> {
    let is_unknown = |error: &SourceError| error.refusal() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    topics.retain(|_, settings| !settings.as_ref().is_err_and(is_unknown));
    topics.into_iter().map(|(name, settings)| Ok((name, settings?))).collect()
}

/// What a topic or a channel removes. `u64::MAX` is no limit.
#[derive(Clone, Copy)]
struct Retention {
    compacts: bool,
    ms: u64,
    bytes: u64,
}

impl Retention {
    fn of(value_of: impl Fn(Setting) -> Option<String>) -> Self {
        let policy = value_of(Setting::CleanupPolicy).unwrap_or_default();
        let limit = |setting| {
            let value = value_of(setting).filter(|_| policy.contains("delete"));
            value.and_then(|text| text.parse().ok()).unwrap_or(u64::MAX)
        };
        Self {
            compacts: policy.contains("compact"),
            ms: limit(Setting::RetentionMs),
            bytes: limit(Setting::RetentionBytes),
        }
    }

    /// The setting by which this one removes more than `other`.
    const fn stricter_than(self, other: Self) -> Option<Setting> {
        if self.compacts && !other.compacts {
            Some(Setting::CleanupPolicy)
        } else if self.ms < other.ms {
            Some(Setting::RetentionMs)
        } else if self.bytes < other.bytes {
            Some(Setting::RetentionBytes)
        } else {
            None
        }
    }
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

async fn provide(destination: &RemoteCluster, topic: &CreatableTopic) -> Result<(), SourceError> {
    let metadata = destination.metadata().await?;
    let client = &destination.client;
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

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(code: ErrorCode) -> SourceError {
        let name = "old".to_owned();
        let subject = "the settings of a topic".to_owned();
        SourceError::Refused { name, api: ApiKey::DescribeConfigs, subject, code }
    }

    /// Regression: during an election of its meta group, a destination could not say whether it has a topic. That ended
    /// the job, because only an error of the whole request was repeated. To skip the topic would skip its check.
    #[test]
    fn a_topic_that_the_destination_cannot_describe_yet_fails_the_attempt() {
        let with_refused = |code| {
            of_known_topics([("mails".to_owned(), Ok(())), ("orders".to_owned(), Err(refusal(code)))].into())
        };

        let without_unknown = BTreeMap::from([("mails".to_owned(), ())]);
        assert_eq!(with_refused(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION), Ok(without_unknown));

        let error = with_refused(ErrorCode::NOT_CONTROLLER).unwrap_err();
        assert!(error.is_transient(), "{error}");
    }
}
