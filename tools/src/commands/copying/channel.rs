//! The channel around the copied logs: its settings, cursors and consumer groups.

use std::collections::BTreeMap;

use serde::Serialize;
use tidelog_client::{
    ChannelOptions, ChannelStart, ChannelState, Client, ClientError, ErrorCode, NewChannel, SettingInfo,
};
use tidelog_consensus::apply::catalogue::CommittedLog;
use tidelog_consensus::apply::{Catalogue, ConsumerGroup, Marks, Positions};
use tidelog_consensus::entry::{CommittedOffset, Replication, Setting, Settings};
use tidelog_engine::replica::LogConfig;
use tidelog_wire::ids::{Chain, Generation, Offset};
use tidelog_wire::protocol::Commit;

use super::changes::{PAUSE, TRIES_MAX, configure};
use super::queues::{CopiedQueues, HELD, Scope, holds_retention, set_queues};
use super::target::{Copied, Copies};
use crate::error::{CliError, Result};

/// The settings by which a channel without queues removes records.
const REMOVING: [Setting; 7] = [
    Setting::CleanupPolicy,
    Setting::RetentionMs,
    Setting::RetentionBytes,
    Setting::RetentionRecords,
    Setting::DeleteUnusedMs,
    Setting::DeleteRetentionMs,
    Setting::MinCompactionLagMs,
];

/// A channel that will be created like its source.
pub(in crate::commands) struct Template {
    pub(in crate::commands) name: String,
    replicas: Option<u32>,
    segment_bytes: u64,
    settings: Vec<(String, String)>,
    /// The values of [`REMOVING`] that the source had from defaults. The copy gets them as its own.
    inherited: Vec<(String, String)>,
    has_delays: bool,
    /// Whether it has [`HELD`] until its share groups are back.
    holds_retention: bool,
}

impl Template {
    /// Describes the channel `name` as generation `generation` in `catalogue`, or with default settings if the
    /// catalogue does not know it.
    pub(in crate::commands) fn new(
        name: String,
        catalogue: Option<&Catalogue>,
        generation: Generation,
    ) -> Self {
        let known = catalogue.and_then(|catalogue| Some((catalogue, catalogue.channel_of(generation)?)));
        let group = known.and_then(|(catalogue, channel)| catalogue.group(*channel.groups.first()?));
        Self {
            name,
            replicas: group.and_then(|group| match group.replication {
                Replication::Fixed(replicas) => Some(replicas),
                Replication::Auto => None,
            }),
            segment_bytes: known
                .map_or(LogConfig::SEGMENT_BYTES_DEFAULT, |(_, channel)| channel.segment_bytes),
            settings: known.map(|(_, channel)| as_text(&channel.settings)).unwrap_or_default(),
            inherited: known
                .map(|(catalogue, channel)| inherited(&channel.settings, &catalogue.settings(channel)))
                .unwrap_or_default(),
            has_delays: known.is_some_and(|(_, channel)| channel.settings.delays()),
            holds_retention: catalogue.is_some_and(|catalogue| holds_retention(catalogue, generation)),
        }
    }

    /// Leaves the inherited values to the defaults of this cluster where these are equal. A client that may not read the
    /// defaults keeps all values.
    pub(in crate::commands) async fn for_cluster(mut self, client: &Client) -> Result<Self> {
        let defaults = match client.settings(&format!("{}*", self.name)).await {
            Err(error) if error.reply().is_some_and(|reply| reply.code == ErrorCode::Unauthorized) => {
                Vec::new()
            }
            defaults => defaults?,
        };
        self.inherited
            .retain(|(name, value)| !defaults.iter().any(|here| (&here.name, &here.value) == (name, value)));
        Ok(self)
    }

    /// The settings of the source, or with `is_unfinished` those of a copy that lacks its share groups.
    fn settings(&self, is_unfinished: bool) -> Vec<(String, String)> {
        let mut settings = [self.settings.as_slice(), &self.inherited].concat();
        if is_unfinished && self.holds_retention {
            settings.retain(|(setting, _)| setting != HELD.0);
            settings.push((HELD.0.to_owned(), HELD.1.to_owned()));
        }
        settings
    }

    /// Compares the channel with this name, which existed before, with its source. Returns the settings that
    /// differ. With `corrects`, it changes them if the cluster allows that. `is_copy` is false for the source itself.
    pub(in crate::commands) async fn compare(
        &self,
        client: &Client,
        corrects: bool,
        is_copy: bool,
    ) -> Result<Vec<String>> {
        let (name, mut differences) = (&self.name, Vec::new());
        let own =
            client.settings(name).await?.into_iter().filter(|setting| setting.is_set && setting.can_change);
        let own: BTreeMap<String, String> = own.map(|setting| (setting.name, setting.value)).collect();
        let is_held = own.get(HELD.0).is_some_and(|value| value == HELD.1);
        let wanted = if is_copy { self.settings(corrects || is_held) } else { self.settings.clone() };
        let set: Vec<_> =
            wanted.iter().filter(|(setting, value)| own.get(setting) != Some(value)).cloned().collect();
        let reset: Vec<_> =
            own.into_keys().filter(|own| !wanted.iter().any(|(setting, _)| setting == own)).collect();
        let is_corrected = corrects
            && (set.is_empty() && reset.is_empty()
                || match configure(client, name, &set, &reset).await {
                    Ok(()) => true,
                    // This cluster may have fewer replicas than a setting asks for, or no archive.
                    Err(error)
                        if error.reply().is_some_and(|reply| reply.code == ErrorCode::InvalidRequest) =>
                    {
                        false
                    }
                    Err(error) => return Err(error.into()),
                });
        if !is_corrected {
            differences.extend(set.iter().map(|(setting, value)| format!("{setting}={value}")));
            differences.extend(reset.iter().map(|setting| format!("the default of {setting}")));
        }
        let line =
            |setting| format!("channel `{name}` existed, and keeps its own setting instead of {setting}");
        Ok(differences.into_iter().map(line).collect())
    }
}

/// The channel that gets the copies.
pub(in crate::commands) struct Created {
    pub(in crate::commands) generation: Generation,
    /// Whether this command has created it.
    pub(in crate::commands) is_new: bool,
}

/// Settings by name, without those that only nodes set.
pub(in crate::commands) fn as_text(settings: &Settings) -> Vec<(String, String)> {
    let own = settings.iter().filter(|(setting, _)| setting.can_change());
    own.map(|(setting, value)| (setting.name().to_owned(), setting.text(value))).collect()
}

/// The `effective` values of [`REMOVING`] that are not among the `own` ones, by name.
fn inherited(own: &Settings, effective: &Settings) -> Vec<(String, String)> {
    let value =
        |setting: Setting| Some((setting, effective.get(setting).cloned().or_else(|| setting.default())?));
    as_text(&REMOVING.into_iter().filter(|setting| own.get(*setting).is_none()).filter_map(value).collect())
}

/// Creates the channel, unless an interrupted command has done it. `begins` has the first offset of each
/// partition, and the chain there.
pub(in crate::commands) async fn create(
    client: &Client,
    template: &Template,
    begins: Vec<(Offset, Chain)>,
) -> Result<Created> {
    let mut tries = 0;
    loop {
        let known = client.metadata(Some(vec![template.name.clone()])).await?;
        if let Some(channel) = known.channels.iter().find(|channel| channel.state == ChannelState::Active) {
            let (found, expected) = (channel.partitions.len(), begins.len());
            if found != expected {
                return Err(CliError::OtherPartitions { channel: template.name.clone(), found, expected });
            }
            let delays = |own: &SettingInfo| own.name == Setting::DeliveryDelay.name() && own.value == "true";
            if template.has_delays && !client.settings(&template.name).await?.iter().any(delays) {
                return Err(CliError::WithoutDelays { channel: template.name.clone() });
            }
            return Ok(Created { generation: channel.generation, is_new: false });
        }
        let nodes = u32::try_from(known.nodes.len()).unwrap_or(u32::MAX);
        let new = NewChannel {
            name: template.name.clone(),
            partitions: u32::try_from(begins.len()).unwrap_or(u32::MAX),
            // A smaller cluster cannot have as many replicas as the source.
            replicas: template.replicas.filter(|replicas| *replicas <= nodes),
            segment_bytes: Some(template.segment_bytes),
        };
        tries += 1;
        // After a lost answer or an interrupted command, the channel may exist, but not be active yet.
        let may_exist = |error: &ClientError| {
            error.may_have_committed()
                || error.reply().is_some_and(|reply| reply.code == ErrorCode::ChannelExists)
        };
        let options = ChannelOptions {
            start: ChannelStart::Restored(begins.clone()),
            settings: template.settings(true),
        };
        match client.create_channel_with(new, options).await {
            Ok((generation, _)) => return Ok(Created { generation, is_new: true }),
            Err(error) if tries < TRIES_MAX && may_exist(&error) => {
                tokio::time::sleep(PAUSE).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// The cursors and groups that were set.
#[derive(Debug, Default, Serialize)]
pub(in crate::commands) struct Positioned {
    pub(in crate::commands) cursors: usize,
    /// Consumer groups that have a commit now for each copied log for which the source had one.
    pub(in crate::commands) consumer_groups: usize,
    #[serde(flatten)]
    pub(in crate::commands) queues: CopiedQueues,
    /// Consumer groups and share groups that could not be set, with the reason.
    pub(in crate::commands) failed_groups: Vec<String>,
}

impl Positioned {
    /// One line for each group without its offsets, and for each note.
    pub(in crate::commands) fn failures(&self) -> String {
        let notes = self.queues.queue_notes.iter().map(|note| format!("\nnote: {note}"));
        self.failed_groups.iter().map(|failed| format!("\nnot copied: {failed}")).chain(notes).collect()
    }
}

/// Sets the cursors and the commits of consumer groups of all copied logs, at most to their ends. Leaves each one
/// alone that exists already, because clients may have moved it. So a repeated call sets those that are missing.
/// Then it copies the share groups. `catalogue` is that of the source.
pub(in crate::commands) async fn set_positions(
    client: &Client,
    catalogue: Option<&Catalogue>,
    positions: &[Positions],
    (logs, scope): (&Copies, Scope),
) -> Result<Positioned> {
    let mut set = Positioned::default();
    for positions in positions {
        for (log, Marks { cursors, .. }) in
            positions.marks.iter().filter(|(_, marks)| !marks.cursors.is_empty())
        {
            let Some(Copied { channel, log: here, offsets }) = logs.get(log) else { continue };
            let known = client.cursors(channel, *here).await?;
            for (name, offset) in
                cursors.iter().filter(|(name, _)| !known.iter().any(|known| known.name == **name))
            {
                client.set_cursor(channel, *here, name, (*offset).min(offsets.end)).await?;
                set.cursors += 1;
            }
        }
        for (name, group) in positions.consumers.groups() {
            let commits = commits_of(group, catalogue, logs);
            if commits.is_empty() {
                continue;
            }
            match client.add_commits(name, &commits).await {
                Ok(()) => set.consumer_groups += 1,
                Err(error) => set.failed_groups.push(format!("consumer group {name}: {error}")),
            }
        }
    }
    set.queues = set_queues(client, (catalogue, positions), (logs, scope), &mut set.failed_groups).await?;
    Ok(set)
}

/// The commits of a consumer group for the copies of its logs.
fn commits_of(group: &ConsumerGroup, catalogue: Option<&Catalogue>, logs: &Copies) -> Vec<Commit> {
    let mut commits = BTreeMap::new();
    // The offsets are ordered by generation, so the newest one of a partition wins.
    for (log, committed) in &group.offsets {
        let position = committed.offset.position();
        // The group has read an earlier channel of this name, so it continues with the first record of this one.
        let continued = catalogue.and_then(|catalogue| match catalogue.committed_log(*log) {
            CommittedLog::Continued(log) => Some((log, catalogue.first_offset(log)?)),
            CommittedLog::Current | CommittedLog::Deleted | CommittedLog::Forgotten => None,
        });
        for (log, offset) in continued.into_iter().chain([(*log, position.unwrap_or_default())]) {
            let Some(Copied { log: here, offsets, .. }) = logs.get(&log) else { continue };
            // A negative number is no position in a log, so it stays as it is.
            let CommittedOffset(offset) =
                position.map_or(committed.offset, |_| offset.min(offsets.end).into());
            let metadata = committed.metadata.clone();
            commits.insert(*here, Commit { log: *here, offset, metadata });
        }
    }
    commits.into_values().collect()
}
