//! Channels: list, describe, create, configure, delete and trim.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidelog_broker::{Broker, BrokerError, SettingChange};
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::{
    ChannelInfo, ChannelOptions, ChannelStart, ChannelUsage, LogStarts, NewChannel, OffsetSpec, Request,
    SettingInfo, typed,
};
use tidelog_wire::ids::{Generation, LogId, Offset, Partition};

use super::call;
use crate::caller::HttpCaller;
use crate::problem::Problem;

/// The names of the channels that a caller may see.
pub(crate) type ChannelNames = BTreeMap<Generation, String>;

/// A channel in the list.
#[derive(Clone, Debug)]
pub(crate) struct ListedChannel {
    pub(crate) info: ChannelInfo,
    /// Its fields are `None` if they are unknown.
    pub(crate) usage: ChannelUsage,
}

/// One channel.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct ChannelDetail {
    #[serde(flatten)]
    pub(crate) info: ChannelInfo,
    pub(crate) usage: ChannelUsage,
    /// `None` without the permission `describe-configs`.
    pub(crate) settings: Option<Vec<SettingInfo>>,
    /// Without the partitions whose leader has not answered.
    pub(crate) starts: Vec<LogStarts>,
}

/// A channel to create.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub(crate) struct ChannelDraft {
    pub(crate) name: String,
    #[schemars(range(min = 1))]
    pub(crate) partitions: u32,
    /// `None`: the default of the cluster.
    pub(crate) replicas: Option<u32>,
    /// Names and values as in Kafka, such as `retention.ms`.
    #[serde(default)]
    pub(crate) settings: BTreeMap<String, String>,
}

/// A change of a channel.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub(crate) struct ChannelChange {
    /// The generation that you saw. The request fails if the channel was created again.
    pub(crate) generation: Generation,
    /// The new number of partitions. It cannot decrease. `None` keeps it.
    pub(crate) partitions: Option<u32>,
    /// New values of settings. `None` returns to the default.
    #[serde(default)]
    pub(crate) settings: BTreeMap<String, Option<String>>,
}

/// The channels that the caller may see, by name.
pub(crate) async fn channels(caller: &HttpCaller) -> Result<Vec<ListedChannel>, Problem> {
    let broker = caller.viewing()?;
    let mut metadata = broker.cluster().metadata(None)?;
    broker.cluster().add_expected_leaders(&mut metadata);
    let mut usage = usage(&broker).await;
    let listed = |info: ChannelInfo| ListedChannel { usage: take_usage(&mut usage, &info.name), info };
    Ok(metadata.channels.into_iter().map(listed).collect())
}

/// One channel with its partitions and settings.
pub(crate) async fn channel(caller: &HttpCaller, name: &str) -> Result<ChannelDetail, Problem> {
    let broker = caller.viewing()?;
    let info = find_channel(&broker, name, None).await?;
    let settings = async {
        if broker.check(Operation::DescribeConfigs, ResourceKind::Channel, name).is_err() {
            return Ok(None);
        }
        call(&broker, typed::settings(name)).await.map(Some)
    };

    let starts = broker.ask_here(typed::log_starts(name));
    let (settings, mut usage, starts) = tokio::join!(settings, usage(&broker), starts);
    let starts = starts.unwrap_or_default();
    Ok(ChannelDetail { info, usage: take_usage(&mut usage, name), settings: settings?, starts })
}

/// Creates a channel, and returns its generation once it takes records.
pub(crate) async fn create_channel(caller: &HttpCaller, draft: ChannelDraft) -> Result<Generation, Problem> {
    let ChannelDraft { name, partitions, replicas, settings } = draft;
    let new = NewChannel { name, partitions, replicas, segment_bytes: None };
    let options = ChannelOptions { start: ChannelStart::Continue, settings: settings.into_iter().collect() };
    let created = call(&*caller.acting()?, typed::create_channel(new, options)).await?;
    Ok(created?.generation)
}

/// Changes the number of partitions of a channel, and then its settings.
pub(crate) async fn configure_channel(
    caller: &HttpCaller,
    name: &str,
    change: ChannelChange,
) -> Result<(), Problem> {
    let ChannelChange { generation, partitions, settings } = change;
    let change = |(name, value): (String, Option<String>)| {
        (name, value.map_or(SettingChange::Reset, SettingChange::Set))
    };
    let changes = settings.into_iter().map(change).collect();
    Ok(caller.acting()?.channels().configure_channel(name, Some(generation), partitions, &changes).await?)
}

/// Deletes a channel with all its records.
pub(crate) async fn delete_channel(
    caller: &HttpCaller,
    name: &str,
    generation: Generation,
) -> Result<(), Problem> {
    let request = Request::DeleteChannel { name: name.to_owned(), generation: Some(generation) };
    super::change(&*caller.acting()?, request).await
}

/// Deletes the records of one partition before the offset `to`. Returns the new log start.
pub(crate) async fn trim(caller: &HttpCaller, name: &str, log: LogId, to: Offset) -> Result<Offset, Problem> {
    let broker = caller.acting()?;
    let log = log_of(&find_channel(&broker, name, Some(log.generation)).await?, log.partition)?;
    call(&broker, typed::trim(log, to)).await
}

/// The channel with this name, which must have the generation `seen` if that is given.
pub(crate) async fn find_channel(
    broker: &Broker,
    name: &str,
    seen: Option<Generation>,
) -> Result<ChannelInfo, Problem> {
    broker.check(Operation::Describe, ResourceKind::Channel, name)?;
    let find = || {
        let mut metadata = broker.cluster().metadata(Some(&[name.to_owned()]))?;
        broker.cluster().add_expected_leaders(&mut metadata);
        let info =
            metadata.channels.pop().ok_or_else(|| BrokerError::UnknownChannel { name: name.to_owned() })?;
        match seen.filter(|seen| *seen != info.generation) {
            Some(asked) => Err(BrokerError::GenerationMismatch { asked, current: info.generation }),
            None => Ok(info),
        }
    };

    if let Ok(info) = find() {
        return Ok(info);
    }

    // Another node may have created the channel a moment ago.
    let is_current = broker.catch_up_catalogue().await;
    Ok(find().map_err(|error| error.unless_outdated(is_current))?)
}

/// The log of a partition.
pub(super) fn log_of(channel: &ChannelInfo, partition: Partition) -> Result<LogId, Problem> {
    let log = LogId { generation: channel.generation, partition };
    let count = channel.partitions.len();
    if usize::try_from(partition.get()).is_ok_and(|number| number < count) {
        return Ok(log);
    }

    let reason = format!("the channel has {count} partitions, counted from 0");
    Err(BrokerError::UnknownLog { log, reason }.into())
}

/// The high watermark, from the leader.
pub(super) async fn log_end(broker: &Broker, log: LogId) -> Result<Offset, Problem> {
    call(broker, typed::offset_at(log, OffsetSpec::Latest)).await
}

pub(crate) fn channel_names(broker: &Broker) -> Result<ChannelNames, Problem> {
    let channels = broker.cluster().metadata(None)?.channels;
    Ok(channels.into_iter().map(|channel| (channel.generation, channel.name)).collect())
}

/// Sizes and rates by name. A list is useful without them, so an error only makes them unknown.
async fn usage(broker: &Broker) -> BTreeMap<String, ChannelUsage> {
    let Ok(all) = broker.ask_here(typed::channel_usage()).await else {
        return BTreeMap::new();
    };
    all.into_iter().map(|usage| (usage.name.clone(), usage)).collect()
}

fn take_usage(all: &mut BTreeMap<String, ChannelUsage>, name: &str) -> ChannelUsage {
    all.remove(name).unwrap_or_else(|| ChannelUsage { name: name.to_owned(), ..ChannelUsage::default() })
}
