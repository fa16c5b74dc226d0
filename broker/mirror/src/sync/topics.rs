//! Gives each topic that matches a mirror's patterns a channel, with the topic's partitions and settings.
//!
//! The task that copies records must know from the first record on whether the source compacts a topic, because
//! it judges missing offsets by that. So a channel is created only together with the settings of its topic.
//!
//! If a topic is missing at the source or has another id, its channel stays as it is, and the mirror reports a
//! problem. The topic may only be hidden from the mirror's user, and the channel may be the last copy.

use std::collections::BTreeMap;

use tidelog_broker::epoch_base_at;
use tidelog_messages::kafka::{ApiKey, ErrorCode, MetadataResponseTopic};
use tidelog_messages::protocol::NewChannel;
use tidelog_state::channels::settings::{Setting, Settings};
use tidelog_state::channels::{Channel, ChannelChange, ChannelState};
use tidelog_state::cluster::events::quoted;
use tidelog_state::mirrors::{Link, MirrorChange, MirroredChannel};
use tidelog_state::outcome::Outcome;

use super::problem::{Problem, Problems};
use super::{Round, settings};
use crate::source::Metadata;

/// Most topics in one request for settings, and in one raft entry. A round compares the settings of so many
/// existing channels, because each has about 40.
pub(crate) const TOPICS_AT_ONCE: usize = 250;

/// Where the comparison of settings continues.
#[derive(Debug, Default)]
pub(super) struct Memory {
    next: usize,
    /// The problems of each part of the channels, from its last turn.
    problems: BTreeMap<usize, Problems>,
}

/// The number of partitions of a topic.
pub(crate) fn partitions(topic: &MetadataResponseTopic) -> u32 {
    u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX)
}

/// The topic that `channel` copies, or else what the source has done with it.
pub(super) fn source_of<'a>(
    metadata: &'a Metadata,
    channel: &Channel,
    link: &Link,
) -> Result<&'a MetadataResponseTopic, Problem> {
    let found = match metadata.topics.get(&channel.name).filter(|topic| !topic.partitions.is_empty()) {
        None => "no longer lists",
        Some(topic) if link.topic.0 != 0 && topic.topic_id != link.topic => "has another id for",
        Some(topic) if partitions(topic) < channel.partitions() => "has fewer partitions of",
        Some(topic) => return Ok(topic),
    };
    Err(Problem::Gone { topic: channel.name.clone(), found })
}

pub(super) async fn sync(round: &Round<'_>, memory: &mut Memory, problems: &mut Problems) {
    let catalogue = round.mirrors.catalogue();
    let mut same = Vec::new();
    let mut grown = Vec::new();
    for (channel, link) in
        catalogue.mirrored(round.name).filter(|(channel, _)| round.has_topic(&channel.name))
    {
        match source_of(&round.metadata, channel, link) {
            _ if channel.state != ChannelState::Active => {}
            Ok(topic) => {
                same.push(channel);
                grown.extend(
                    (partitions(topic) > channel.partitions()).then_some((channel, partitions(topic))),
                );
            }
            Err(gone) if round.promoted.is_some() => problems.fail(gone),
            Err(gone) => problems.warn(gone),
        }
    }

    for names in new_topics(round, problems).chunks(TOPICS_AT_ONCE) {
        create(round, names, problems).await;
    }

    for (channel, count) in grown {
        problems.check(change(round, channel, ChannelChange::Partitions { count }).await);
        if round.promoted.is_some() {
            let what = format!("the records in the new partitions of {}", quoted(&channel.name));
            problems.fail(Problem::not_stored(what, "repeat the command once they are copied"));
        }
    }

    let parts = same.len().div_ceil(TOPICS_AT_ONCE);
    let turn = if memory.next < parts { memory.next } else { 0 };
    for (part, channels) in same.chunks(TOPICS_AT_ONCE).enumerate() {
        if part == turn || round.promoted.is_some() {
            memory.problems.insert(part, configure(round, channels).await);
        }
    }

    memory.next = turn + 1;
    memory.problems.retain(|part, _| *part < parts);
    memory.problems.values().for_each(|found| problems.include(found));
}

/// The matching topics whose names are free.
fn new_topics(round: &Round<'_>, problems: &mut Problems) -> Vec<String> {
    let catalogue = round.mirrors.catalogue();
    let mut new = Vec::new();
    for (name, topic) in &round.metadata.topics {
        if topic.is_internal || !round.has_topic(name) || !round.mirror.follows(name) {
            continue;
        }
        match catalogue.channel(name) {
            Some(channel) if !channel.is_live() => {}
            Some(channel)
                if catalogue.link(channel.generation).is_some_and(|link| link.mirror == round.name) => {}
            Some(_) => problems.fail(Problem::Taken { topic: name.clone() }),
            None if topic.error_code == ErrorCode::NONE => new.push(name.clone()),
            None => problems.fail(round.client.refused(ApiKey::Metadata, &quoted(name), topic.error_code)),
        }
    }
    new
}

async fn create(round: &Round<'_>, names: &[String], problems: &mut Problems) {
    let failed = |name: &str, cause: String| Problem::not_stored(format!("channel {}", quoted(name)), cause);
    let broker = &round.mirrors.broker;
    let mut channels = Vec::new();
    for (name, wanted) in problems.check(settings::read(round.client, names).await).unwrap_or_default() {
        let (Some(topic), Some(wanted)) = (round.metadata.topics.get(&name), problems.check(wanted)) else {
            continue;
        };
        let new = NewChannel {
            name: name.clone(),
            partitions: partitions(topic),
            replicas: None,
            segment_bytes: None,
        };

        let settings = wanted.missing_in(&Settings::new());
        match broker.channels().new_channel(new) {
            Ok(new) => channels.push(MirroredChannel { new, topic: topic.topic_id, settings }),
            Err(error) => problems.fail(failed(&name, error.to_string())),
        }
    }

    if channels.is_empty() {
        return;
    }

    let names: Vec<String> = channels.iter().map(|channel| channel.new.name.clone()).collect();
    let add = MirrorChange::AddChannels { channels, epoch_base: epoch_base_at(broker.time()) };
    match round.mirrors.change(round.name, round.mirror, add).await {
        Ok(Outcome::ChannelsCreated(results)) => {
            for (name, result) in names.iter().zip(results) {
                problems.check(result.map_err(|refusal| failed(name, refusal.to_string())));
            }
        }
        Ok(_) => {}
        Err(error) => problems.fail(Problem::not_stored("new channels", error)),
    }
}

async fn configure(round: &Round<'_>, channels: &[&Channel]) -> Problems {
    let mut problems = Problems::default();
    let names: Vec<String> = channels.iter().map(|channel| channel.name.clone()).collect();
    let mut found = problems.check(settings::read(round.client, &names).await).unwrap_or_default();
    let mut changes = Vec::new();
    for channel in channels {
        let Some(wanted) = found.remove(&channel.name).and_then(|wanted| problems.check(wanted)) else {
            continue;
        };
        wanted.problems(&channel.name).into_iter().for_each(|problem| problems.warn(problem));
        let mut set = wanted.missing_in(&channel.settings);
        // A channel keeps the value with which it was created.
        set.change(Settings::new(), &[Setting::DeliveryDelay]);
        changes.extend((!set.is_empty()).then_some((*channel, set)));
    }

    if changes.is_empty() {
        return problems;
    }

    // Settings are read by name. Those of a recreated topic must not compact the copy of the old one.
    let Some(after) = problems.check(round.client.metadata(None).await) else { return problems };
    let catalogue = round.mirrors.catalogue();
    for (channel, set) in changes {
        if catalogue.link(channel.generation).is_some_and(|link| source_of(&after, channel, link).is_ok()) {
            problems.check(change(round, channel, ChannelChange::Settings { set, reset: Vec::new() }).await);
        }
    }
    problems
}

async fn change(round: &Round<'_>, channel: &Channel, change: ChannelChange) -> Result<(), Problem> {
    let change = MirrorChange::ChangeChannel { generation: channel.generation, change };
    let changed = round.mirrors.change(round.name, round.mirror, change).await;
    changed
        .map(drop)
        .map_err(|error| Problem::not_stored(format!("a change of {}", quoted(&channel.name)), error))
}
