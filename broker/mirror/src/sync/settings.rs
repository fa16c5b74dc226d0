//! Chooses the settings for the copy of a topic, so that the copy keeps the same records as the source.
//!
//! It is not enough to copy the settings that were set for the topic. Kafka reports a broker's
//! `log.retention.hours` as a built-in default, and our own defaults differ. So the channel stores the
//! effective values of the source, whatever their origin. The defaults that this cluster has for a prefix of
//! channel names then cannot change what the channel keeps.
//!
//! Settings about the replicas, the tiering or the state of one cluster are not copied. A setting or a value
//! that tidelog does not have is left out or adjusted, with a warning. There is no warning for an unknown
//! setting that has Kafka's built-in default.

use std::collections::BTreeMap;

use tidelog_messages::kafka::DescribeConfigsResourceResult;
use tidelog_state::channels::settings::{DELETE, Setting, Settings, Support, Value};
use tidelog_state::cluster::events::quoted;
use tidelog_wire::limits::BATCH_BYTES_CAP;

use super::problem::Problem;
use crate::source::{Client, SourceError};

/// Kafka's origin of a value that nobody has set.
pub(super) const BUILT_IN: i8 = 5;

/// These settings are about the replicas, the tiering or the state of one cluster.
const LOCAL: [Setting; 11] = [
    Setting::MinInsyncReplicas,
    Setting::UncleanLeaderElection,
    Setting::LeaderThrottledReplicas,
    Setting::FollowerThrottledReplicas,
    Setting::LocalRetentionBytes,
    Setting::LocalRetentionMs,
    Setting::RemoteStorage,
    Setting::RemoteCopyDisable,
    Setting::RemoteDeleteOnDisable,
    Setting::LastUsedMs,
    Setting::ReadOnly,
];

/// The settings of a topic, as a channel can have them.
#[derive(Clone, Debug, Default)]
pub(crate) struct WantedSettings {
    /// All copied values.
    pub(crate) values: Settings,
    /// Each `NAME=VALUE` that the channel does not get, and what happens instead.
    pub(crate) refused: Vec<(String, String)>,
    /// Whether the source may have records that are not on its disks.
    pub(crate) is_tiered: bool,
}

impl WantedSettings {
    /// The values that a channel with the settings `own` lacks.
    pub(super) fn missing_in(&self, own: &Settings) -> Settings {
        let is_missing = |(setting, value): &(Setting, &Value)| match own.get(*setting) {
            Some(stored) => stored != *value,
            None => setting.support() == Support::Honoured || setting.default().as_ref() != Some(*value),
        };
        self.values.iter().filter(is_missing).map(|(setting, value)| (setting, value.clone())).collect()
    }

    pub(crate) fn problems(&self, topic: &str) -> Vec<Problem> {
        let problem = |(setting, result)| Problem::Setting {
            subject: format!("topic {}", quoted(topic)),
            setting,
            result,
        };
        self.refused.iter().cloned().map(problem).collect()
    }
}

/// Whether a mirror copies the setting.
fn is_copied(setting: Setting) -> bool {
    !LOCAL.contains(&setting)
}

/// Translates the settings of one topic.
pub(crate) fn wanted(configs: &[DescribeConfigsResourceResult]) -> WantedSettings {
    let mut wanted = WantedSettings::default();
    for config in configs {
        let Some(text) = &config.value else { continue };
        let mut refuse = |result: String| wanted.refused.push((format!("{}={text}", config.name), result));
        match Setting::ALL.iter().copied().find(|setting| setting.name() == config.name) {
            None if config.config_source == BUILT_IN => {}
            None => refuse("is left out, because tidelog has no such setting".to_owned()),
            Some(Setting::RemoteStorage) => wanted.is_tiered = text == "true",
            Some(setting) if !is_copied(setting) => {}
            Some(setting) => match (setting.parse(text), text.parse::<i64>()) {
                (Some(value), _) => wanted.values.set(setting, value),
                // For Kafka, each negative size means "no limit".
                (None, Ok(..0)) if setting == Setting::RetentionBytes => {
                    wanted.values.set(setting, Value::Number(-1));
                }
                (None, Ok(0..)) if setting == Setting::MaxMessageBytes => {
                    refuse(format!("becomes {BATCH_BYTES_CAP}, and a larger batch halts its partition"));
                    wanted.values.set(setting, Value::Number(i64::try_from(BATCH_BYTES_CAP).unwrap_or(0)));
                }
                (None, _) => refuse(format!("is left out; allowed is {}", setting.allowed())),
            },
        }
    }
    wanted
}

/// Reads the settings of topics. The channels of a source without settings compact nothing.
pub(crate) async fn read(
    client: &Client,
    topics: &[String],
) -> Result<BTreeMap<String, Result<WantedSettings, SourceError>>, SourceError> {
    match client.settings(Client::TOPIC, topics).await {
        Ok(found) => {
            Ok(found.into_iter().map(|(name, configs)| (name, configs.map(|all| wanted(&all)))).collect())
        }
        Err(SourceError::Unsupported { .. }) => {
            let wanted = WantedSettings {
                values: [(Setting::CleanupPolicy, DELETE)].into(),
                ..WantedSettings::default()
            };
            Ok(topics.iter().map(|name| (name.clone(), Ok(wanted.clone()))).collect())
        }
        Err(error) => Err(error),
    }
}
