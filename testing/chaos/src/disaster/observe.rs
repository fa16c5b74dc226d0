//! Reads the state and the records of a running cluster, as clients see them.

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_client::{ChannelInfo, ClientError, ConsumerOptions, Start};
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::OffsetSpec;
use tidelog_wire::ids::{LogId, Offset};

use super::kafka::retry;
use super::model::{Channel, Content, Fact, GROUPS, Log, Observation, PREFIXES, Reader, Records};
use super::plan::SETTINGS;
use super::site::Site;
use crate::error::Result;

impl Site {
    /// Reads everything. It tries `passwords` for each user, in this order.
    pub(super) async fn observe(&self, passwords: &[(String, String)]) -> Result<Observation> {
        let mut observed = Observation::default();
        for info in retry("lists its channels", async || self.client.metadata(None).await).await?.channels {
            let ChannelInfo { name, generation, partitions, .. } = info;
            let mut logs = BTreeMap::new();
            for id in partitions.iter().map(|partition| partition.log) {
                let (log, records) = self.read_log(&name, id).await?;
                logs.insert(id.partition, log);
                observed.records.insert(id, records);
            }

            let settings = self.settings(&name).await?;
            observed.state.channels.insert(name, Channel { generation, settings, logs });
        }

        let facts = &mut observed.state.facts;
        for prefix in PREFIXES {
            let defaults = self.settings(&format!("{prefix}*")).await?;
            facts.extend(defaults.into_iter().map(|(name, value)| (Fact::Default(prefix, name), value)));
        }

        for acl in retry("lists its permissions", async || self.client.admin().acls().await).await? {
            let fact = Fact::Rule(acl.key());
            facts.insert(fact, Operation::list_text(&acl.operations));
        }

        for user in retry("lists its users", async || self.client.admin().users().await).await? {
            let mut accepted = "no known password";
            for (_, password) in passwords.iter().filter(|(of, _)| *of == user) {
                if self.kafka.accepts(&user, password).await? {
                    accepted = password;
                    break;
                }
            }
            facts.insert(Fact::Password(user), accepted.to_owned());
        }
        Ok(observed)
    }

    /// The settings of the test that a channel has.
    async fn settings(&self, channel: &str) -> Result<BTreeMap<String, String>> {
        let all = retry("returns settings", async || self.client.admin().settings(channel).await).await?;
        let own = all
            .into_iter()
            .filter(|setting| setting.is_set && SETTINGS.iter().any(|(_, name, _)| *name == setting.name));
        Ok(own.map(|setting| (setting.name, setting.value)).collect())
    }

    /// Reads the records of a log, and the positions of its readers.
    pub(super) async fn read_log(&self, channel: &str, id: LogId) -> Result<(Log, Records)> {
        // Retention may overtake the reader. Then it begins again.
        let what = format!("serves all records of {channel}/{}", id.partition);
        let (mut log, records) = retry(&what, async || self.read_records(channel, id).await).await?;
        for group in GROUPS {
            let commit = self.kafka.commits(group).await?.remove(&(channel.to_owned(), id.partition));
            log.positions.extend(commit.map(|commit| (Reader::Group(group.to_owned()), commit)));
        }
        Ok((log, records))
    }

    /// Reads the records and the cursors of a log.
    async fn read_records(&self, channel: &str, id: LogId) -> Result<(Log, Records), String> {
        let text = |error: ClientError| error.to_string();
        let start = self.client.offset_at(channel, id, OffsetSpec::Earliest).await.map_err(text)?;
        let end = self.client.offset_at(channel, id, OffsetSpec::Latest).await.map_err(text)?;
        let options = ConsumerOptions { max_wait: Duration::from_secs(2), ..ConsumerOptions::default() };
        let consumer = self.client.consumer(channel, id.partition.get(), Start::Offset(start), options);
        let mut consumer = consumer.await.map_err(text)?;
        let mut records = Records::new();

        while consumer.position() < end {
            let before: Offset = consumer.position();
            for record in consumer.poll().await.map_err(text)?.records {
                let content =
                    Content { timestamp: record.timestamp.get(), key: record.key, value: record.value };
                records.insert(record.offset.get(), content);
            }
            if consumer.position() == before {
                return Err(format!("a consumer stays at offset {before}, and the log ends at {end}"));
            }
        }

        let cursors = self.client.cursors(channel, id).await.map_err(text)?;
        // A cursor before the log start reads as the log start. So the two must be of the same moment.
        if self.client.offset_at(channel, id, OffsetSpec::Earliest).await.map_err(text)? != start {
            return Err("the log start keeps moving".to_owned());
        }

        let positions =
            cursors.into_iter().map(|at| (Reader::Cursor(at.name), (at.offset.get(), String::new())));
        Ok((Log { start: start.get(), end: end.get(), positions: positions.collect() }, records))
    }
}
