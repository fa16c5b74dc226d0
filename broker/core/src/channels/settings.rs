//! Clients know the settings of a channel by name, and send their values as text. This module checks, changes
//! and describes settings in that form.
//!
//! The table of [`Setting`] decides which names and values exist. This module adds what depends on the
//! cluster: the defaults of the node, and two checks. `min.insync.replicas` must not exceed a majority of the
//! channel's replicas, and `remote.storage.enable` needs an archive. A restore skips both checks.
//!
//! A name with a star sets defaults. For example, the settings of `logs.*` are the defaults of all present
//! and future channels whose names begin with `logs.`.
//!
//! Not here: how the catalogue stores settings ([`tidelog_state::channels::settings`]).

use std::collections::BTreeMap;

use tidelog_messages::access::Operation;
use tidelog_state::channels::settings::{Setting, Settings, Support, Value, ValueType};
use tidelog_state::channels::{AUTO_COPIES, Channel, ChannelChange};
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{Generation, LogId};

use super::Channels;
use crate::error::{BrokerError, invalid_request, not_ready};
use crate::place;

/// At the end of a name: all channels with the rest as their prefix.
pub(super) const ANY: char = '*';

/// Checked settings of a new channel.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct NewSettings {
    pub(super) stored: Settings,
}

impl NewSettings {
    /// The settings of a channel that is restored. They are kept even if this cluster has fewer replicas
    /// than their source, or no archive: a restore must not fail for a setting without effect.
    ///
    /// # Errors
    /// [`BrokerError::InvalidRequest`] with the name of the first setting that is refused.
    pub fn restored<'a>(wanted: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Self, BrokerError> {
        let parse = |(name, text)| named(name).and_then(|setting| Ok((setting, parsed(setting, text)?)));
        Ok(Self { stored: wanted.into_iter().map(parse).collect::<Result<_, _>>()? })
    }
}

/// The change of one setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingChange {
    /// Sets the value.
    Set(String),
    /// Returns to the default.
    Reset,
    /// Adds values to a list.
    Append(String),
    /// Removes values from a list.
    Subtract(String),
}

/// Where the value of a setting comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingSource {
    /// Somebody has set it for this channel, or for exactly this prefix.
    Own,
    /// Somebody has set it for a prefix of the name.
    Prefix,
    /// Nobody has set it.
    Default,
}

/// A setting with its value for one channel or prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedSetting {
    /// The setting.
    pub setting: Setting,
    /// Its value, as Kafka writes it.
    pub value: String,
    /// Where the value comes from.
    pub source: SettingSource,
    /// Whether the nodes act on the value. Otherwise they only store it.
    pub has_effect: bool,
}

/// A channel or a prefix, with the facts that its defaults depend on.
struct Subject<'a> {
    name: &'a str,
    own: &'a Settings,
    /// `None` for a prefix, whose channels may have any number.
    replicas: Option<u32>,
    /// The segment size if no setting decides it.
    segment_bytes: u64,
}

impl<'a> Subject<'a> {
    fn channel(catalogue: &Catalogue, channel: &'a Channel) -> Self {
        let Channel { name, settings: own, segment_bytes, .. } = channel;
        Self {
            name,
            own,
            replicas: Some(super::replicas::assured(catalogue, channel)),
            segment_bytes: *segment_bytes,
        }
    }
}

impl Channels<'_> {
    /// Checks the settings of a new channel with `replicas`.
    ///
    /// # Errors
    /// [`BrokerError::InvalidRequest`] with the name of the first setting that is refused.
    pub fn new_settings<'a>(
        self,
        wanted: impl IntoIterator<Item = (&'a str, &'a str)>,
        replicas: Option<u32>,
    ) -> Result<NewSettings, BrokerError> {
        let new = NewSettings::restored(wanted)?;
        self.check_promises(&new.stored, Some(self.copies(replicas)))?;
        Ok(new)
    }

    /// Returns all settings of a channel or a prefix, by name, as this node knows them.
    pub fn settings(self, name: &str) -> Result<Vec<DescribedSetting>, BrokerError> {
        self.check_settings(Operation::DescribeConfigs, name)?;
        let catalogue = self.context.open()?.catalogue();
        let mut described = self.describe(&catalogue, &self.subject(&catalogue, name)?);
        // The mirror of another cluster takes `true` as the proof that no record can follow.
        if catalogue
            .channel(name)
            .is_some_and(|channel| !catalogue.is_read_only_everywhere(channel.generation))
        {
            let fence = described.iter_mut().filter(|one| one.setting == Setting::ReadOnly);
            fence.for_each(|one| one.value = false.to_string());
        }
        Ok(described)
    }

    /// Returns the settings that the new channel `name` gets.
    pub fn settings_of_new(
        self,
        name: &str,
        new: &NewSettings,
        replicas: u32,
    ) -> Result<Vec<DescribedSetting>, BrokerError> {
        let segment_bytes = self.context.limits().segment_bytes;
        let subject = Subject { name, own: &new.stored, replicas: Some(replicas), segment_bytes };
        Ok(self.describe(&self.context.open()?.catalogue(), &subject))
    }

    /// Changes settings of a channel or a prefix, from any node. With `only_check`, nothing is changed. If it makes a channel
    /// read-only, all logs refuse appends on return.
    ///
    /// # Errors
    /// [`BrokerError::InvalidRequest`] with the name of the first setting that is refused. Except for
    /// [`ProposeError::MayHaveCommitted`](tidelog_consensus::core::ProposeError::MayHaveCommitted),
    /// nothing was changed.
    pub async fn change_settings(
        self,
        name: &str,
        changes: &BTreeMap<String, SettingChange>,
        only_check: bool,
    ) -> Result<(), BrokerError> {
        self.change_settings_of(name, None, changes, only_check).await
    }

    /// As [`Channels::change_settings`]. If a generation is given, only that one is changed.
    pub(super) async fn change_settings_of(
        self,
        name: &str,
        generation: Option<Generation>,
        changes: &BTreeMap<String, SettingChange>,
        only_check: bool,
    ) -> Result<(), BrokerError> {
        self.check_settings(Operation::AlterConfigs, name)?;
        // Another node may have created or changed the channel a moment ago.
        let is_current = self.context.catch_up_catalogue().await;
        let is_relative =
            |change: &SettingChange| matches!(change, SettingChange::Append(_) | SettingChange::Subtract(_));
        if !is_current && changes.values().any(is_relative) {
            return Err(not_ready!("the newest value of a list of `{name}`"));
        }

        let catalogue = self.context.open()?.catalogue();
        if generation.is_some() {
            existing(&catalogue, name)
                .and_then(|channel| super::check_generation(generation, channel.generation))
                .map_err(|error| error.unless_outdated(is_current))?;
        }

        let subject = self.subject(&catalogue, name).map_err(|error| error.unless_outdated(is_current))?;
        let (set, mut reset) = resolved(changes, &catalogue.settings_with(subject.name, subject.own))?;
        self.check_promises(&set, subject.replicas)?;

        let mut after = subject.own.clone();
        after.change(set.clone(), &reset);
        if catalogue.names_audit_log(name) && !suits_audit_log(&after) {
            return Err(self.context.protect_audit_log());
        }

        // A queue that changed its mind about a record would deliver it twice, or never.
        if after.delays() != subject.own.delays() {
            let allowed = "only the value with which a channel was created";
            return Err(refused(Setting::DeliveryDelay, &after.delays().to_string(), allowed));
        }
        if subject.replicas.is_none() && after.is_read_only() {
            return Err(refused(Setting::ReadOnly, "true", "`true` only for single channels"));
        }

        // The newer settings need apply version 2, and tools reset all that they know.
        reset.retain(|setting| *setting < Setting::DeliveryDelay || subject.own.get(*setting).is_some());
        if only_check {
            if let Some(channel) = catalogue.channel(name) {
                catalogue.check_client_change(channel.generation, &ChannelChange::Settings { set, reset })?;
            }
            return Ok(());
        }

        let command = match name.strip_suffix(ANY) {
            Some(prefix) => MetaCommand::ChangeDefaults { prefix: prefix.to_owned(), set, reset },
            None => {
                let generation = existing(&catalogue, name)?.generation;
                MetaCommand::ChangeChannel { generation, change: ChannelChange::Settings { set, reset } }
            }
        };

        let deadline = self.context.deadline();
        // Tools that keep topics equal send the same values again and again.
        if !is_current || after != *subject.own {
            self.context.change_catalogue(command).await?;
        }

        let fenced = |_: &&Channel| after.is_read_only() && changes.contains_key(Setting::ReadOnly.name());
        let Some(&Channel { generation, .. }) = catalogue.channel(name).filter(fenced) else { return Ok(()) };
        self.context.until(deadline, |now| now.is_read_only_everywhere(generation)).await
    }

    /// The settings of a prefix need a permission for the cluster.
    fn check_settings(self, operation: Operation, name: &str) -> Result<(), BrokerError> {
        if name.ends_with(ANY) {
            self.context.check_cluster(operation)
        } else {
            self.context.check_channel(operation, name)
        }
    }

    fn subject<'a>(self, catalogue: &'a Catalogue, name: &'a str) -> Result<Subject<'a>, BrokerError> {
        static NONE: Settings = Settings::new();
        let Some(name) = name.strip_suffix(ANY) else {
            return Ok(Subject::channel(catalogue, existing(catalogue, name)?));
        };
        let own = catalogue.defaults_of(name).unwrap_or(&NONE);
        Ok(Subject { name, own, replicas: None, segment_bytes: self.context.limits().segment_bytes })
    }

    fn describe(self, catalogue: &Catalogue, subject: &Subject<'_>) -> Vec<DescribedSetting> {
        let all = catalogue.settings_with(subject.name, subject.own);
        let has_archive = self.has_archive();
        let of_node = BTreeMap::from([
            (Setting::MaxMessageBytes, self.context.limits().batch_bytes.to_string()),
            (Setting::SegmentBytes, all.segment_bytes(subject.segment_bytes).to_string()),
            (Setting::MinInsyncReplicas, majority(self.copies(subject.replicas)).to_string()),
        ]);
        let describe = |setting: Setting| {
            let source = match (subject.own.get(setting), all.get(setting)) {
                (Some(_), _) => SettingSource::Own,
                (None, Some(_)) => SettingSource::Prefix,
                (None, None) => SettingSource::Default,
            };
            let value = text_of(&all, setting).or_else(|| of_node.get(&setting).cloned())?;
            let is_local = matches!(setting, Setting::LocalRetentionBytes | Setting::LocalRetentionMs);
            let lacks_archive = is_local && all.limit(setting).is_some() && !has_archive;
            let has_effect = setting.support() != Support::Stored && !lacks_archive;
            Some(DescribedSetting { setting, value, source, has_effect })
        };

        let mut described: Vec<_> = Setting::ALL.iter().copied().filter_map(describe).collect();
        described.sort_unstable_by_key(|described| described.setting.name());
        described
    }

    /// Refuses values that promise more than this cluster does for a channel with `replicas`. A prefix has
    /// no number, and may promise only what holds for every channel in every cluster.
    fn check_promises(self, set: &Settings, replicas: Option<u32>) -> Result<(), BrokerError> {
        let wanted = set.number(Setting::MinInsyncReplicas);
        let majority = majority(replicas.unwrap_or(1));
        if wanted > i64::from(majority) {
            let allowed = match replicas {
                Some(replicas) => format!("at most {majority}, the majority of {replicas} replicas"),
                None => "only 1 for a prefix, whose channels may have one replica".to_owned(),
            };
            return Err(refused(Setting::MinInsyncReplicas, &wanted.to_string(), &allowed));
        }
        if set.number(Setting::RemoteStorage) != 0 && !(replicas.is_some() && self.has_archive()) {
            let allowed = "`true` only for single channels, if the nodes have an `archive.url`";
            return Err(refused(Setting::RemoteStorage, "true", allowed));
        }
        Ok(())
    }

    fn has_archive(self) -> bool {
        self.context.attached().is_ok_and(|handle| handle.has_archive())
    }

    /// Returns the number of replicas of a new channel that asks for `replicas`.
    #[must_use]
    pub fn copies(self, replicas: Option<u32>) -> u32 {
        let nodes = self.context.open().map_or(0, |handle| handle.catalogue().nodes().count());
        let default =
            if u32::try_from(nodes).is_ok_and(|nodes| nodes < AUTO_COPIES) { 1 } else { AUTO_COPIES };
        replicas.map_or(default, |asked| asked | 1)
    }

    /// Whether the `cleanup.policy` of `log` lacks `delete`, so that the last record of each key must stay.
    pub fn keeps_every_key(self, log: LogId) -> Result<bool, BrokerError> {
        self.context.check_log(Operation::Describe, log)?;
        let catalogue = self.context.attached()?.catalogue();
        Ok(catalogue.channel_of(log.generation).is_some_and(|channel| !catalogue.settings(channel).deletes()))
    }

    /// Whether the records of `log` get the time of their append.
    #[must_use]
    pub fn stamps_append_time(self, log: LogId) -> bool {
        let Ok(handle) = self.context.attached() else { return false };
        let catalogue = handle.catalogue();
        let channel = catalogue.channel_of(log.generation);
        channel.is_some_and(|channel| catalogue.settings(channel).stamps_append_time())
    }
}

/// The channel with this name, unless it is being deleted.
pub(crate) fn existing<'a>(catalogue: &'a Catalogue, name: &str) -> Result<&'a Channel, BrokerError> {
    let unknown = || BrokerError::UnknownChannel { name: name.to_owned() };
    place::live(catalogue, name).ok_or_else(unknown)
}

/// The values to set and the settings to reset. A change of a list begins with its `current` value.
pub(super) fn resolved(
    changes: &BTreeMap<String, SettingChange>,
    current: &Settings,
) -> Result<(Settings, Vec<Setting>), BrokerError> {
    let mut set = Settings::new();
    let mut reset = Vec::new();
    for (name, change) in changes {
        let setting = named(name)?;
        match change {
            SettingChange::Reset => reset.push(setting),
            SettingChange::Set(text) => set.set(setting, parsed(setting, text)?),
            SettingChange::Append(text) | SettingChange::Subtract(text) => {
                if setting.value_type() != ValueType::List {
                    return Err(refused(setting, text, "only a whole new value, because it is no list"));
                }

                let before = text_of(current, setting);
                let named = setting.text(&parsed(setting, text)?);
                let before = before.unwrap_or_default();
                let mut list: Vec<_> =
                    items(&before).filter(|item| !items(&named).any(|one| one == *item)).collect();
                if matches!(change, SettingChange::Append(_)) {
                    list.extend(items(&named));
                }
                set.set(setting, parsed(setting, &list.join(","))?);
            }
        }
    }
    Ok((set, reset))
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// The value that was set, or the default. `None` if the table has no default.
fn text_of(settings: &Settings, setting: Setting) -> Option<String> {
    settings.get(setting).cloned().or_else(|| setting.default()).map(|value| setting.text(&value))
}

pub(super) const fn majority(replicas: u32) -> u32 {
    replicas / 2 + 1
}

fn named(name: &str) -> Result<Setting, BrokerError> {
    Setting::named(name).ok_or_else(|| invalid_request!("there is no setting `{name}` that users can change"))
}

fn parsed(setting: Setting, text: &str) -> Result<Value, BrokerError> {
    setting.parse(text).ok_or_else(|| refused(setting, text, &setting.allowed()))
}

/// Whether these settings remove no record of the audit log that is younger than a day. With a local limit, only the archive
/// would have some records. Nobody may trim those, so a lost archive could not be replaced.
fn suits_audit_log(settings: &Settings) -> bool {
    const DAY_MS: i64 = 86_400_000;
    settings.iter().all(|(setting, value)| match setting {
        Setting::RetentionMs => matches!(value, Value::Number(-1 | DAY_MS..)),
        _ => false,
    })
}

fn refused(setting: Setting, value: &str, allowed: &str) -> BrokerError {
    invalid_request!("the setting `{}` cannot be `{value}`; allowed is {allowed}", setting.name())
}
