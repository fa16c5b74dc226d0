//! Creates the channel for an import or a restore, with the settings of its source.
//!
//! The defaults of this cluster may differ, and could remove records that the source kept. So the copy gets the
//! source's effective retention settings as its own, unless the defaults here are equal. The channel may also
//! exist already, for example from an interrupted command. Then a restore compares the channel's settings with
//! the source's settings. It corrects them if the channel is empty, and otherwise reports the differences.

use std::collections::BTreeMap;

use tidelog_engine::replica::LogConfig;
use tidelog_messages::protocol::{
    ChannelOptions, ChannelStart, ChannelState, ErrorCode, NewChannel, RequestError, SettingInfo, typed,
};
use tidelog_state::channels::settings::{Setting, Settings};
use tidelog_state::cluster::Replication;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{Chain, Generation, Offset};

use super::changes::{PAUSE, TRIES_MAX, configure};
use crate::client::AdminClient;
use crate::error::{OperationError, Result};

/// Turns `retention.finished` off, so that a channel keeps its records until its share groups are copied.
pub(super) const HELD: (&str, &str) = (Setting::RetentionFinished.name(), "false");

const READ_ONLY: &str = Setting::ReadOnly.name();

/// The settings by which a channel removes records.
const REMOVING: [Setting; 8] = [
    Setting::CleanupPolicy,
    Setting::RetentionMs,
    Setting::RetentionBytes,
    Setting::RetentionRecords,
    Setting::RetentionFinished,
    Setting::DeleteUnusedMs,
    Setting::DeleteRetentionMs,
    Setting::MinCompactionLagMs,
];

/// A channel that will be created like its source.
pub(crate) struct Template {
    pub(crate) name: String,
    replicas: Option<u32>,
    segment_bytes: u64,
    settings: Vec<(String, String)>,
    /// The values of [`REMOVING`] that the source had from defaults. The copy gets them as its own.
    inherited: Vec<(String, String)>,
    /// The inherited values that the defaults of this cluster have, too. An earlier attempt may have given them
    /// to the copy.
    redundant: Vec<(String, String)>,
    has_delays: bool,
    /// Whether it has [`HELD`] until its share groups are back.
    holds_retention: bool,
    /// Whether it is read-only until its mirror is back.
    pub(crate) is_mirrored: bool,
}

impl Template {
    /// Describes the channel `name` as generation `generation` in `catalogue`, or with default settings if the
    /// catalogue does not know it.
    pub(crate) fn new(name: String, catalogue: Option<&Catalogue>, generation: Generation) -> Self {
        let known = catalogue.and_then(|catalogue| Some((catalogue, catalogue.channel_of(generation)?)));
        Self {
            name,
            replicas: known.and_then(|(catalogue, channel)| match catalogue.replication(channel) {
                Replication::Fixed(replicas) => Some(replicas),
                Replication::Auto => None,
            }),
            segment_bytes: known
                .map_or(LogConfig::SEGMENT_BYTES_DEFAULT, |(_, channel)| channel.segment_bytes),
            settings: known.map(|(_, channel)| as_text(&channel.settings)).unwrap_or_default(),
            inherited: known
                .map(|(catalogue, channel)| inherited(&channel.settings, &catalogue.settings(channel)))
                .unwrap_or_default(),
            redundant: Vec::new(),
            has_delays: known.is_some_and(|(_, channel)| channel.settings.delays()),
            holds_retention: catalogue.is_some_and(|catalogue| holds_retention(catalogue, generation)),
            is_mirrored: false,
        }
    }

    /// Leaves `read.only` out, because such a channel takes no import.
    pub(crate) fn writable(mut self) -> Self {
        self.settings.retain(|(name, _)| name != READ_ONLY);
        self
    }

    /// Leaves the inherited values to the defaults of this cluster where these are equal. A client that may not read the
    /// defaults keeps all values.
    pub(crate) async fn for_cluster(mut self, client: &AdminClient) -> Result<Self, RequestError> {
        let defaults = match client.call(typed::settings(&format!("{}*", self.name))).await {
            Err(error) if error.refusal().is_some_and(|reply| reply.code == ErrorCode::Unauthorized) => {
                return Ok(self);
            }
            defaults => defaults?,
        };

        let is_default = |(name, value): &(String, String)| {
            defaults.iter().any(|here| (&here.name, &here.value) == (name, value))
        };
        (self.redundant, self.inherited) =
            std::mem::take(&mut self.inherited).into_iter().partition(is_default);
        Ok(self)
    }

    fn is_redundant(&self, setting: &str, value: &str) -> bool {
        self.redundant.iter().any(|known| known.0 == setting && known.1 == value)
    }

    /// Resets the own values of the copy that its source had from defaults, where those of this cluster are equal.
    pub(crate) async fn inherit_again(&self, client: &AdminClient) -> Result<(), RequestError> {
        let mut own = client.call(typed::settings(&self.name)).await?;
        own.retain(|own| own.is_set && self.is_redundant(&own.name, &own.value));
        let reset: Vec<String> = own.into_iter().map(|own| own.name).collect();
        if reset.is_empty() { Ok(()) } else { configure(client, &self.name, &[], &reset).await }
    }

    /// The own value of a setting in the finished copy.
    pub(super) fn own_value(&self, setting: &str) -> Option<String> {
        self.settings(false).into_iter().find_map(|(name, value)| (name == setting).then_some(value))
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
    pub(crate) async fn compare(
        &self,
        client: &AdminClient,
        corrects: bool,
        is_copy: bool,
    ) -> Result<Vec<String>> {
        let name = &self.name;
        let mut differences = Vec::new();
        let own = client
            .call(typed::settings(name))
            .await?
            .into_iter()
            .filter(|setting| setting.is_set && setting.can_change);
        let mut own: BTreeMap<String, String> = own.map(|setting| (setting.name, setting.value)).collect();
        let is_held = own.get(HELD.0).is_some_and(|value| value == HELD.1);
        let wanted = if is_copy { self.settings(corrects || is_held) } else { self.settings.clone() };
        let set: Vec<_> =
            wanted.iter().filter(|(setting, value)| own.get(setting) != Some(value)).cloned().collect();

        own.retain(|setting, _| !self.is_mirrored || setting != READ_ONLY);
        own.retain(|setting, value| corrects || !self.is_redundant(setting, value));
        let reset: Vec<_> =
            own.into_keys().filter(|own| !wanted.iter().any(|(setting, _)| setting == own)).collect();
        let is_corrected = corrects
            && (set.is_empty() && reset.is_empty()
                || match configure(client, name, &set, &reset).await {
                    Ok(()) => true,
                    // This cluster may have fewer replicas than a setting asks for, or no archive.
                    Err(error)
                        if error.refusal().is_some_and(|reply| reply.code == ErrorCode::InvalidRequest) =>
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
pub(crate) struct TargetChannel {
    pub(crate) generation: Generation,
    /// Whether this command has created it.
    pub(crate) is_new: bool,
}

/// Settings by name, without those that only nodes set.
pub(crate) fn as_text(settings: &Settings) -> Vec<(String, String)> {
    let own = settings.iter().filter(|(setting, _)| setting.can_change());
    own.map(|(setting, value)| (setting.name().to_owned(), setting.text(value))).collect()
}

/// Whether a channel removes records by the setting with this name.
pub(crate) fn is_removing(name: &str) -> bool {
    REMOVING.iter().any(|setting| setting.name() == name)
}

/// The `effective` values of [`REMOVING`] that are not among the `own` ones, by name.
fn inherited(own: &Settings, effective: &Settings) -> Vec<(String, String)> {
    let value =
        |setting: Setting| Some((setting, effective.get(setting).cloned().or_else(|| setting.default())?));
    as_text(&REMOVING.into_iter().filter(|setting| own.get(*setting).is_none()).filter_map(value).collect())
}

/// Creates the channel, unless an interrupted command has done it. `begins` has the first offset of each
/// partition, and the chain there.
pub(crate) async fn create(
    client: &AdminClient,
    template: &Template,
    begins: Vec<(Offset, Chain)>,
) -> Result<TargetChannel> {
    let mut tries = 0;
    loop {
        let known = client.call(typed::metadata(Some(vec![template.name.clone()]))).await?;
        if let Some(channel) = known.channels.iter().find(|channel| channel.state == ChannelState::Active) {
            let found = channel.partitions.len();
            let expected = begins.len();
            if found != expected {
                return Err(OperationError::OtherPartitions {
                    channel: template.name.clone(),
                    found,
                    expected,
                });
            }

            let delays = |own: &SettingInfo| own.name == Setting::DeliveryDelay.name() && own.value == "true";
            if template.has_delays && !client.call(typed::settings(&template.name)).await?.iter().any(delays)
            {
                return Err(OperationError::WithoutDelays { channel: template.name.clone() });
            }
            return Ok(TargetChannel { generation: channel.generation, is_new: false });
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
        let may_exist = |error: &RequestError| {
            error.may_have_committed()
                || error.refusal().is_some_and(|reply| reply.code == ErrorCode::ChannelExists)
        };
        let mut settings = template.settings(true);
        settings.extend(template.is_mirrored.then(|| (READ_ONLY.to_owned(), true.to_string())));

        let options = ChannelOptions { start: ChannelStart::Restored(begins.clone()), settings };
        let answer = client.call(typed::create_channel(new, options)).await;
        match answer.and_then(|created| Ok(created?.generation)) {
            Ok(generation) => return Ok(TargetChannel { generation, is_new: true }),
            Err(error) if tries < TRIES_MAX && may_exist(&error) => {
                client.sleep(PAUSE).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Whether the copy of this channel is created with [`HELD`].
pub(super) fn holds_retention(catalogue: &Catalogue, generation: Generation) -> bool {
    let Some(channel) = catalogue.channel_of(generation) else { return false };
    let groups = catalogue.share_groups();
    let has_letters = groups.with_target(&channel.name).next().is_some();
    groups.of_channel(&channel.name).next().is_some()
        || has_letters && catalogue.settings(channel).removes_finished()
}
