//! A stricter setting can destroy records, so an operator wants a warning before the change. This module
//! prepares that preview, and changes nothing. It checks the client's permission and the new values, as the
//! real change would. It also finds the channels that the change affects in one of these ways:
//!
//! - A limit of retention becomes stricter.
//! - Compaction begins, or may remove records or tombstones earlier.
//! - The cluster deletes the channel after a shorter time without use.
//! - The channel gets more partitions, which changes the partition of a key.
//!
//! The module compares the effective settings before and after the change. So a new default counts only for the
//! channels that inherit it. Resetting a setting counts if that uncovers a stricter default. The limits of
//! retention are compared by `StricterLimits::between`.
//!
//! Some settings remove data, but need no warning. The archive keeps the records that `local.retention.ms` and
//! `local.retention.bytes` remove from the disks. `max.compaction.lag.ms`, the dirty ratio and the settings
//! that end a segment only hasten a removal that was already allowed.
//!
//! Not here: counting the records (`crate::monitoring`).

use std::collections::BTreeMap;

use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{ChannelPreview, ProposedChange};
use tidelog_node::StricterLimits;
use tidelog_state::channels::settings::{Setting, Settings};
use tidelog_state::channels::{Channel, ChannelChange, PARTITIONS_PER_CHANNEL_MAX};
use tidelog_state::machine::Catalogue;
use tidelog_state::outcome::Refusal;

use super::Channels;
use super::settings::{ANY, SettingChange, existing, resolved};
use crate::error::BrokerError;

/// A channel whose records a change may affect.
#[derive(Debug)]
pub(crate) struct AffectedChannel<'a> {
    pub(crate) channel: &'a Channel,
    pub(crate) limits: StricterLimits,
    /// The records that the change would remove are not counted yet.
    pub(crate) preview: ChannelPreview,
}

impl Channels<'_> {
    /// Fails if the client may not make this change, or if its values are refused.
    pub(crate) async fn check_change(self, change: &ProposedChange) -> Result<(), BrokerError> {
        let name = &change.channel;
        let changes = setting_changes(&change.set, &change.reset);
        if change.partitions.is_some() {
            self.context.check_channel(Operation::Alter, name)?;
        }
        if change.partitions.is_none() || !changes.is_empty() {
            self.change_settings(name, &changes, true).await?;
        }

        let Some(asked) = change.partitions else { return Ok(()) };
        let is_current = self.context.catch_up_catalogue().await;
        let catalogue = self.context.open()?.catalogue();
        let channel = existing(&catalogue, name).map_err(|error| error.unless_outdated(is_current))?;
        if asked < channel.partitions() {
            return Err((&Refusal::FewerPartitions { asked, present: channel.partitions() }).into());
        }
        if asked > PARTITIONS_PER_CHANNEL_MAX {
            return Err((&Refusal::PartitionsOutOfRange { asked, max: PARTITIONS_PER_CHANNEL_MAX }).into());
        }
        Ok(catalogue.check_client_change(channel.generation, &ChannelChange::Partitions { count: asked })?)
    }
}

/// The settings of a request of the native protocol. A new value wins over a reset.
pub(crate) fn setting_changes(set: &[(String, String)], reset: &[String]) -> BTreeMap<String, SettingChange> {
    let reset = reset.iter().map(|name| (name.clone(), SettingChange::Reset));
    reset.chain(set.iter().map(|(name, value)| (name.clone(), SettingChange::Set(value.clone())))).collect()
}

/// The channels that get stricter limits, stricter compaction or more partitions.
pub(crate) fn affected<'a>(
    catalogue: &'a Catalogue,
    change: &ProposedChange,
) -> Result<Vec<AffectedChannel<'a>>, BrokerError> {
    let (set, reset) = resolved(&setting_changes(&change.set, &change.reset), &Settings::new())?;
    let Some(prefix) = change.channel.strip_suffix(ANY) else {
        let channel = existing(catalogue, &change.channel)?;
        let mut changed = channel.clone();
        changed.settings.change(set, &reset);
        return Ok(compare((catalogue, channel), (catalogue, &changed), change.partitions)
            .into_iter()
            .collect());
    };

    let mut defaults = catalogue.defaults_of(prefix).cloned().unwrap_or_default();
    defaults.change(set, &reset);
    let changed = catalogue.with_defaults(prefix, defaults);
    let matching =
        catalogue.channels().filter(|channel| channel.is_live() && channel.name.starts_with(prefix));
    Ok(matching.filter_map(|channel| compare((catalogue, channel), (&changed, channel), None)).collect())
}

fn compare<'a>(
    before: (&Catalogue, &'a Channel),
    after: (&Catalogue, &Channel),
    partitions: Option<u32>,
) -> Option<AffectedChannel<'a>> {
    let channel = before.1;
    let old = before.0.settings(channel);
    let new = after.0.settings(after.1);
    let shorter = |setting| new.limit(setting).filter(|ms| old.limit(setting).is_none_or(|old| *ms < old));
    let stays_compacted = old.compacts() && new.compacts();
    let is_mirrored = before.0.mirrored_by(channel.generation).is_some();
    let preview = ChannelPreview {
        name: channel.name.clone(),
        generation: channel.generation,
        partitions: channel.partitions(),
        more_partitions: partitions.filter(|count| *count > channel.partitions()),
        was_compacted: old.compacts(),
        is_compacted: new.compacts(),
        unused_ms: shorter(Setting::DeleteUnusedMs).filter(|_| !is_mirrored),
        compaction_lag_ms: shorter(Setting::MinCompactionLagMs).filter(|_| stays_compacted),
        tombstones_ms: shorter(Setting::DeleteRetentionMs).filter(|_| stays_compacted),
        ..ChannelPreview::default()
    };

    let limits = StricterLimits::between(before, after);
    let is_affected =
        limits != StricterLimits::default() || preview.unused_ms.is_some() || preview.affects_any_record();
    is_affected.then_some(AffectedChannel { channel, limits, preview })
}
