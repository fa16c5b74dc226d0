//! Default settings for all channels whose names have a common prefix.
//!
//! Operators want to set a value once for many channels, also for channels that clients create later. So the
//! catalogue (the cluster's metadata) stores defaults by name prefix, and looks them up whenever a setting is
//! needed.
//!
//! For each setting, a channel's own value counts first. Otherwise the default with the longest matching
//! prefix counts. For example, the channel `logs.web` takes a value of the prefix `logs.` before a value of
//! the empty prefix, which matches every channel. No default counts for the audit log.

use std::borrow::Cow;
use std::ops::Bound;
use std::sync::Arc;

use tidelog_engine::seeded;
use tidelog_wire::limits::CHANNEL_NAME_BYTES_MAX;

use super::changes::check_settings;
use super::channel::{Channel, check_name};
use super::refusal::NameProblem;
use super::settings::{EffectiveSettings, Settings};
use crate::channels::settings::Setting;
use crate::machine::catalogue::{Catalogue, count};
use crate::outcome::{Outcome, Refusal};

/// Maximum number of prefixes with defaults.
pub const DEFAULTS_MAX: u32 = 256;

impl Catalogue {
    /// The settings that count for `channel`: its own, and the defaults for its name.
    #[must_use]
    pub fn settings<'a>(&self, channel: &'a Channel) -> EffectiveSettings<'a> {
        self.settings_with(&channel.name, &channel.settings)
    }

    /// The size at which the segments of `channel` are to be sealed.
    #[must_use]
    pub fn segment_bytes(&self, channel: &Channel) -> u64 {
        self.settings(channel).segment_bytes(channel.segment_bytes)
    }

    /// The settings that count for a channel with this name and its `own` values.
    #[must_use]
    pub fn settings_with<'a>(&self, name: &str, own: &'a Settings) -> EffectiveSettings<'a> {
        let mut all = Cow::Borrowed(own);
        if self.names_audit_log(name) {
            return EffectiveSettings(all);
        }

        // The prefixes of a name are in order among themselves, so the longest one comes first.
        let up_to_name = self.defaults.range::<str, _>((Bound::Unbounded, Bound::Included(name))).rev();
        for (_, defaults) in up_to_name.filter(|(prefix, _)| name.starts_with(prefix.as_str())) {
            all.to_mut().inherit(defaults);
            if seeded!(PreferDefaults) {
                all.to_mut().change(defaults.clone(), &[]);
            }
        }
        debug_assert!(
            own.iter().all(|(setting, value)| all.get(setting) == Some(value)),
            "no default overrides a value of the channel"
        );
        EffectiveSettings(all)
    }

    /// The defaults that belong to exactly this name prefix.
    #[must_use]
    pub fn defaults_of(&self, prefix: &str) -> Option<&Settings> {
        self.defaults.get(prefix)
    }

    /// All defaults, by name prefix.
    pub fn defaults(&self) -> impl Iterator<Item = (&str, &Settings)> {
        self.defaults.iter().map(|(prefix, settings)| (prefix.as_str(), settings))
    }

    /// A copy in which `prefix` has these `defaults`, to see what a change would do.
    #[must_use]
    pub fn with_defaults(&self, prefix: &str, defaults: Settings) -> Self {
        let mut copy = self.clone();
        Arc::make_mut(&mut copy.defaults).insert(prefix.to_owned(), defaults);
        copy
    }

    pub(crate) fn change_defaults(
        &mut self,
        prefix: String,
        set: Settings,
        reset: &[Setting],
    ) -> Result<Outcome, Refusal> {
        check_prefix(&prefix)?;
        check_settings(&set)?;
        if !self.defaults.contains_key(&prefix) && count(self.defaults.len()) >= DEFAULTS_MAX {
            return Err(Refusal::TooManyDefaults { max: DEFAULTS_MAX });
        }

        let limits = self.unused_limits(self.channels().filter(|channel| channel.name.starts_with(&prefix)));
        let defaults = Arc::make_mut(&mut self.defaults);
        let mut settings = defaults.remove(&prefix).unwrap_or_default();
        settings.change(set, reset);
        if !settings.is_empty() {
            defaults.insert(prefix, settings);
        }

        self.forget_uses(limits);
        Ok(Outcome::Noted)
    }
}

/// Checks that channels can have names with this prefix.
pub(crate) fn check_prefix(prefix: &str) -> Result<(), Refusal> {
    if prefix.len() >= CHANNEL_NAME_BYTES_MAX {
        return Err(Refusal::InvalidName { reason: NameProblem::TooLong });
    }
    // `.` alone is not a name, but names may begin with it.
    check_name(&format!("{prefix}x")).map_err(|reason| Refusal::InvalidName { reason })
}
