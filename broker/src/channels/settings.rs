//! Settings of channels as clients know them: by name, with text values.
//!
//! | setting | can change | effect |
//! |---|---|---|
//! | `cleanup.policy` | yes | with `delete`, retention removes old records. With `compact`, the nodes keep the last record of each key, and take only records with a key |
//! | `delete.retention.ms`, `min.cleanable.dirty.ratio`, `min.compaction.lag.ms`, `max.compaction.lag.ms` | yes | when compacted channels are compacted |
//! | `retention.bytes`, `retention.ms`, `retention.records` | yes | the leader removes old records |
//! | `segment.ms` | yes | age at which a segment is sealed |
//! | `local.retention.bytes`, `local.retention.ms` | yes | the nodes keep this, and the archive keeps the rest |
//! | `delete.unused.ms` | yes | the channel is deleted after this time without appends and fetches |
//! | `last.used.ms` | no | when the nodes last noticed a use, if `delete.unused.ms` is set |
//! | `max.message.bytes` | yes | largest batch, up to the limit of the node |
//! | `message.timestamp.type` | yes | the leader replaces the times of records |
//! | `segment.bytes` | no | size at which a segment is sealed |
//! | `compression.type`, `min.insync.replicas` | no | always `producer`, and a majority |
//!
//! The name `logs.*` stands for all channels whose names begin with `logs.`, now and later. Its settings
//! are the defaults of these channels.
//!
//! A setting or value that the nodes cannot honour is refused with its name. Otherwise its user
//! would only learn later that it has no effect.
//!
//! Not here: how the catalogue stores settings ([`tidelog_consensus::entry::settings`]).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use tidelog_consensus::apply::Catalogue;
use tidelog_consensus::apply::catalogue::AUTO_COPIES;
use tidelog_consensus::apply::catalogue::channel::{Channel, ChannelState};
use tidelog_consensus::entry::settings::{
    CREATE_TIME, DELETE, DELETE_RETENTION_MS, DIRTY_RATIO, LOG_APPEND_TIME, UNLIMITED,
};
use tidelog_consensus::entry::{ChannelChange, MetaCommand, Setting, Settings};
use tidelog_wire::access::Operation;
use tidelog_wire::ids::LogId;
use tidelog_wire::protocol::SettingInfo;

use crate::cluster::views::CURRENT_MAX;
use crate::{Broker, BrokerError};

const SEGMENT_BYTES: &str = "segment.bytes";
/// The limits of the configuration key `segment_bytes`.
const SEGMENT_BYTES_RANGE: RangeInclusive<u64> = 64 << 10..=4 << 30;
const MIN_INSYNC: &str = "min.insync.replicas";
/// At the end of a name: all channels that begin with the rest.
const ANY: char = '*';
/// A channel that keeps little gets segments of this part of it.
const SEGMENTS_KEPT: u64 = 8;

/// Checked settings of a new channel.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct NewSettings {
    pub(super) stored: Settings,
    pub(crate) segment_bytes: Option<u64>,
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

impl Broker {
    /// Checks the settings of a new channel with `replicas`.
    ///
    /// # Errors
    /// [`BrokerError::InvalidRequest`] with the name of the first setting that is refused.
    pub fn new_settings<'a>(
        &self,
        wanted: impl IntoIterator<Item = (&'a str, &'a str)>,
        replicas: Option<u32>,
    ) -> Result<NewSettings, BrokerError> {
        let mut new = NewSettings::default();
        let fixed = self.fixed(self.shared.limits.segment_bytes, self.copies(replicas));
        for (name, value) in wanted {
            if let Some(setting) = Setting::named(name) {
                new.stored.insert(setting, self.parsed(setting, value)?);
            } else if name == SEGMENT_BYTES {
                let bytes = value.parse().ok().filter(|bytes| SEGMENT_BYTES_RANGE.contains(bytes));
                let allowed = "a number of bytes from 64 KiB to 4 GiB";
                new.segment_bytes = Some(bytes.ok_or_else(|| refused(name, value, allowed))?);
            } else {
                check_fixed(&fixed, name, &SettingChange::Set(value.to_owned()))?;
            }
        }
        if let Some((kept, _)) = smallest_size_limit(&new.stored) {
            let default = self.shared.limits.segment_bytes;
            let fitting = (kept / SEGMENTS_KEPT).clamp(*SEGMENT_BYTES_RANGE.start(), default);
            let segment_bytes = *new.segment_bytes.get_or_insert(fitting);
            check_retention(&new.stored, segment_bytes)?;
        }
        Ok(new)
    }

    /// Completes once this node knows all changes of channels that were committed before the call.
    /// Gives up after a moment if the meta group has no leader, and returns `false`. The last known
    /// state is then the best answer.
    pub async fn catch_up_catalogue(&self) -> bool {
        match self.open() {
            Ok(handle) => handle.confirm_catalogue(CURRENT_MAX.min(self.shared.limits.request)).await,
            Err(_) => false,
        }
    }

    /// Returns all settings of a channel, by name, as this node knows them.
    pub fn settings(&self, name: &str) -> Result<Vec<SettingInfo>, BrokerError> {
        if let Some(beginning) = name.strip_suffix(ANY) {
            self.check_cluster(Operation::DescribeConfigs)?;
            let catalogue = self.open()?.catalogue();
            let own = catalogue.defaults_of(beginning).cloned().unwrap_or_default();
            return Ok(self.describe_changeable(&catalogue, beginning, &own));
        }
        self.check_channel(Operation::DescribeConfigs, name)?;
        let catalogue = self.open()?.catalogue();
        let channel = existing(&catalogue, name)?;
        let mut all = self.describe_changeable(&catalogue, name, &channel.settings);
        all.extend(self.fixed(channel.segment_bytes, catalogue.copies(channel)));
        all.sort_unstable_by(|left, right| left.name.cmp(&right.name));
        Ok(all)
    }

    /// Returns the settings that the new channel `name` gets.
    pub fn settings_of_new(
        &self,
        name: &str,
        new: &NewSettings,
        replicas: u32,
    ) -> Result<Vec<SettingInfo>, BrokerError> {
        let segment_bytes = new.segment_bytes.unwrap_or(self.shared.limits.segment_bytes);
        let mut all = self.describe_changeable(&self.open()?.catalogue(), name, &new.stored);
        all.extend(self.fixed(segment_bytes, replicas));
        all.sort_unstable_by(|left, right| left.name.cmp(&right.name));
        Ok(all)
    }

    /// The settings that can change, of a channel with this name and its `own` values.
    fn describe_changeable(&self, catalogue: &Catalogue, name: &str, own: &Settings) -> Vec<SettingInfo> {
        let has_archive = self.attached().is_ok_and(|handle| handle.archive_url().is_some());
        let describe = |setting: Setting| {
            let value = own.get(&setting).copied();
            let shown = value.unwrap_or_else(|| self.default_of(catalogue, name, setting));
            SettingInfo {
                name: setting.name().to_owned(),
                value: setting.text(shown),
                is_set: value.is_some(),
                can_change: setting.can_change(),
                is_enforced: has_archive || !needs_archive(setting, shown),
            }
        };
        let shown = Setting::ALL.into_iter();
        shown.filter(|setting| setting.can_change() || own.contains_key(setting)).map(describe).collect()
    }

    /// Changes settings of a channel, from any node. With `only_check`, nothing is changed.
    ///
    /// # Errors
    /// [`BrokerError::InvalidRequest`] with the name of the first setting that is refused. Except for
    /// [`ProposeError::MayHaveCommitted`](tidelog_consensus::core::ProposeError::MayHaveCommitted),
    /// nothing was changed.
    pub async fn change_settings(
        &self,
        name: &str,
        changes: &BTreeMap<String, SettingChange>,
        only_check: bool,
    ) -> Result<(), BrokerError> {
        if let Some(beginning) = name.strip_suffix(ANY) {
            return self.change_defaults(beginning, changes, only_check).await;
        }
        self.check_channel(Operation::AlterConfigs, name)?;
        // Another node may have created the channel a moment ago.
        self.catch_up_catalogue().await;
        let catalogue = self.open()?.catalogue();
        let channel = existing(&catalogue, name)?;
        let fixed = self.fixed(channel.segment_bytes, catalogue.copies(channel));
        let of_channel = name;
        let (mut set, mut reset) = (Settings::new(), Vec::new());
        for (name, change) in changes {
            match (Setting::named(name), change) {
                (Some(setting), SettingChange::Reset) => reset.push(setting),
                (Some(setting), change) => {
                    let current = channel.settings.get(&setting).copied();
                    let current = current.unwrap_or_else(|| self.default_of(&catalogue, of_channel, setting));
                    set.insert(setting, self.changed(setting, current, change)?);
                }
                (None, change) => check_fixed(&fixed, name, change)?,
            }
        }
        // Older nodes do not know all settings.
        reset.retain(|setting| channel.settings.contains_key(setting));
        check_retention(&set, channel.segment_bytes)?;
        if only_check || (set.is_empty() && reset.is_empty()) {
            return Ok(());
        }
        self.change_channel(channel.generation, ChannelChange::Settings { set, reset }).await
    }

    /// Changes the default settings of all channels whose names have this beginning.
    async fn change_defaults(
        &self,
        beginning: &str,
        changes: &BTreeMap<String, SettingChange>,
        only_check: bool,
    ) -> Result<(), BrokerError> {
        self.check_cluster(Operation::AlterConfigs)?;
        self.catch_up_catalogue().await;
        let catalogue = self.open()?.catalogue();
        let own = catalogue.defaults_of(beginning).cloned().unwrap_or_default();
        let (mut set, mut reset) = (Settings::new(), Vec::new());
        for (name, change) in changes {
            let setting = Setting::named(name).ok_or_else(|| BrokerError::InvalidRequest {
                reason: format!("the setting `{name}` has no default for several channels"),
            })?;
            if *change == SettingChange::Reset {
                reset.push(setting);
            } else {
                let current = own.get(&setting).copied();
                let current = current.unwrap_or_else(|| self.default_of(&catalogue, beginning, setting));
                set.insert(setting, self.changed(setting, current, change)?);
            }
        }
        check_retention(&set, self.shared.limits.segment_bytes)?;
        if only_check || (set.is_empty() && reset.is_empty()) {
            return Ok(());
        }
        let deadline = self.deadline();
        let beginning = beginning.to_owned();
        let command = MetaCommand::ChangeDefaults { beginning, set, reset };
        self.forward_change(command, deadline).await
    }

    fn changed(&self, setting: Setting, current: i64, change: &SettingChange) -> Result<i64, BrokerError> {
        let (value, changed) = match change {
            SettingChange::Set(value) => return self.parsed(setting, value),
            SettingChange::Append(value) => (value, setting.parse(value).map(|more| current | more)),
            SettingChange::Subtract(value) => (value, setting.parse(value).map(|less| current & !less)),
            SettingChange::Reset => return Ok(current),
        };
        // Only the cleanup policy is a list. Its values are bits.
        let changed = changed.filter(|_| setting == Setting::CleanupPolicy);
        let changed = changed.filter(|changed| setting.range().contains(changed));
        changed.ok_or_else(|| {
            refused(setting.name(), value, "a change that leaves at least one value of a list")
        })
    }

    fn parsed(&self, setting: Setting, text: &str) -> Result<i64, BrokerError> {
        let value = setting.parse(text).ok_or_else(|| refused(setting.name(), text, allowed(setting)))?;
        let limit = i64::try_from(self.shared.limits.batch_bytes).unwrap_or(i64::MAX);
        if setting == Setting::MaxMessageBytes && value > limit {
            let allowed = format!("at most {limit}; raise `limits.batch_bytes` on every node for more");
            return Err(refused(setting.name(), text, &allowed));
        }
        Ok(value)
    }

    /// The settings that cannot change after the creation of a channel.
    fn fixed(&self, segment_bytes: u64, replicas: u32) -> [SettingInfo; 3] {
        let fixed = |name: &str, value: &dyn ToString, is_set| SettingInfo {
            name: name.to_owned(),
            value: value.to_string(),
            is_set,
            can_change: false,
            is_enforced: true,
        };
        [
            fixed("compression.type", &"producer", false),
            fixed(MIN_INSYNC, &(replicas / 2 + 1), false),
            fixed(SEGMENT_BYTES, &segment_bytes, segment_bytes != self.shared.limits.segment_bytes),
        ]
    }

    /// The value of a setting for a channel that has none of its own.
    fn default_of(&self, catalogue: &Catalogue, name: &str, setting: Setting) -> i64 {
        if let Some(default) = catalogue.settings_with(name, &Settings::new()).get(&setting) {
            return *default;
        }
        match setting {
            Setting::CleanupPolicy => DELETE,
            Setting::MaxMessageBytes => i64::try_from(self.shared.limits.batch_bytes).unwrap_or(i64::MAX),
            Setting::TimestampType => CREATE_TIME,
            Setting::DeleteRetentionMs => DELETE_RETENTION_MS,
            Setting::DirtyRatio => DIRTY_RATIO,
            Setting::MinCompactionLagMs => 0,
            Setting::MaxCompactionLagMs => i64::MAX,
            Setting::RetentionBytes
            | Setting::RetentionMs
            | Setting::RetentionRecords
            | Setting::SegmentMs
            | Setting::LocalRetentionBytes
            | Setting::LocalRetentionMs
            | Setting::DeleteUnusedMs
            | Setting::LastUsedMs => UNLIMITED,
        }
    }

    /// Returns the number of replicas of a new channel that asks for `replicas`.
    pub fn copies(&self, replicas: Option<u32>) -> u32 {
        let nodes = self.open().map_or(0, |handle| handle.catalogue().nodes().count());
        let default =
            if u32::try_from(nodes).is_ok_and(|nodes| nodes < AUTO_COPIES) { 1 } else { AUTO_COPIES };
        replicas.map_or(default, |asked| asked | 1)
    }

    /// Whether the `cleanup.policy` of `log` lacks `delete`, so that the last record of each key must stay.
    pub fn keeps_every_key(&self, log: LogId) -> Result<bool, BrokerError> {
        self.check_log(Operation::Describe, log)?;
        let catalogue = self.attached()?.catalogue();
        Ok(catalogue.channel_of(log.generation).is_some_and(|channel| {
            catalogue
                .settings(channel)
                .get(&Setting::CleanupPolicy)
                .is_some_and(|policy| policy & DELETE == 0)
        }))
    }

    /// Whether the records of `log` get the time of their append.
    pub fn stamps_append_time(&self, log: LogId) -> bool {
        let Ok(handle) = self.attached() else { return false };
        let catalogue = handle.catalogue();
        let channel = catalogue.channel_of(log.generation);
        channel.is_some_and(|channel| {
            catalogue.settings(channel).get(&Setting::TimestampType) == Some(&LOG_APPEND_TIME)
        })
    }
}

/// The channel with this name, unless it is being deleted.
pub(crate) fn existing<'a>(catalogue: &'a Catalogue, name: &str) -> Result<&'a Channel, BrokerError> {
    let kept = |channel: &&Channel| matches!(channel.state, ChannelState::Creating | ChannelState::Active);
    let unknown = || BrokerError::UnknownChannel { name: name.to_owned() };
    catalogue.channel(name).filter(kept).ok_or_else(unknown)
}

/// Accepts a change of a fixed setting only if it asks for the present value. Clients that change
/// one setting often send all of them.
fn check_fixed(fixed: &[SettingInfo], name: &str, change: &SettingChange) -> Result<(), BrokerError> {
    let Some(present) = fixed.iter().find(|fixed| fixed.name == name) else {
        return Err(BrokerError::InvalidRequest { reason: format!("the setting `{name}` is not supported") });
    };
    let (wanted, is_same) = match change {
        SettingChange::Set(value) => (value.as_str(), *value == present.value),
        SettingChange::Reset => ("default", !present.is_set),
        SettingChange::Append(value) | SettingChange::Subtract(value) => (value.as_str(), false),
    };
    // Every acknowledged batch is on a majority, and so on every lower number of replicas.
    let number = |text: &str| text.parse::<u32>().ok().filter(|number| *number > 0);
    let is_met =
        name == MIN_INSYNC && number(wanted).is_some_and(|wanted| Some(wanted) <= number(&present.value));
    let allowed = format!("only `{}`", present.value);
    if is_same || is_met { Ok(()) } else { Err(refused(name, wanted, &allowed)) }
}

/// Whether nodes act on the value only if they have an archive.
const fn needs_archive(setting: Setting, value: i64) -> bool {
    matches!(setting, Setting::LocalRetentionBytes | Setting::LocalRetentionMs) && value >= 0
}

const fn allowed(setting: Setting) -> &'static str {
    match setting {
        Setting::CleanupPolicy => "`delete`, `compact` or `compact,delete`",
        Setting::MaxMessageBytes => "a number of bytes from 1 to 16777216",
        Setting::TimestampType => "`CreateTime` or `LogAppendTime`",
        Setting::RetentionBytes => "a number of bytes, or -1 for no limit",
        Setting::DeleteUnusedMs => "a number of milliseconds from 300000 (5 minutes), or -1 for no limit",
        Setting::LocalRetentionBytes => "a number of bytes, or -1 or -2 for the limit of the whole log",
        Setting::LocalRetentionMs => "a number of milliseconds, or -1 or -2 for the limit of the whole log",
        Setting::DirtyRatio => "a number from 0 to 1, such as 0.5",
        Setting::DeleteRetentionMs | Setting::MinCompactionLagMs | Setting::MaxCompactionLagMs => {
            "a number of milliseconds"
        }
        Setting::RetentionMs | Setting::SegmentMs | Setting::LastUsedMs => {
            "a number of milliseconds, or -1 for no limit"
        }
        Setting::RetentionRecords => "a number of records, or -1 for no limit",
    }
}

/// The smaller one of the limits in bytes, for the log and for the nodes.
fn smallest_size_limit(settings: &Settings) -> Option<(u64, Setting)> {
    let limit = |setting| Some((u64::try_from(*settings.get(&setting)?).ok()?, setting));
    [Setting::RetentionBytes, Setting::LocalRetentionBytes].into_iter().filter_map(limit).min()
}

/// Refuses a limit that no log can meet, because it removes whole segments.
pub(super) fn check_retention(settings: &Settings, segment_bytes: u64) -> Result<(), BrokerError> {
    match smallest_size_limit(settings).filter(|(kept, _)| *kept < segment_bytes) {
        Some((kept, setting)) => {
            let allowed = format!("at least {segment_bytes}, the size of one segment, or -1 for no limit");
            Err(refused(setting.name(), &kept.to_string(), &allowed))
        }
        None => Ok(()),
    }
}

fn refused(name: &str, value: &str, allowed: &str) -> BrokerError {
    BrokerError::InvalidRequest {
        reason: format!("the setting `{name}` cannot be `{value}`; allowed is {allowed}"),
    }
}
