//! Restores the default settings for prefixes of channel names.
//!
//! A default also applies to the channels that this cluster has already, and a restored retention could delete
//! their records. So a restored default must not change a setting of such a channel:
//!
//! 1. Before any channel is created, the restore sets the defaults that change no existing channel.
//! 2. After the records, it tries the other defaults again. By now, comparing the chains (running hashes of the
//!    logs) has shown which existing channels an earlier attempt has restored. These channels may change,
//!    because their sources had the same defaults. But even for them, no default may change a setting that
//!    removes records.
//! 3. While the defaults were missing, the restored channels got their retention as settings of their own.
//!    Now they inherit it again.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_messages::protocol::{SettingInfo, typed};
use tidelog_state::channels::settings::Settings;
use tidelog_state::machine::Catalogue;

use crate::client::AdminClient;
use crate::copy::{Template, as_text, configure, is_removing};
use crate::error::Result;

/// The defaults of a source, and how far they are restored.
pub(super) struct Defaults<'a> {
    client: &'a AdminClient,
    catalogue: &'a Catalogue,
    /// The prefixes whose defaults this cluster lacks, with the reason.
    missing: BTreeMap<&'a str, String>,
    /// The channels that existed when this command set the defaults for their names.
    older: BTreeSet<String>,
}

impl<'a> Defaults<'a> {
    /// Step 1.
    pub(super) async fn begin(client: &'a AdminClient, catalogue: &'a Catalogue) -> Result<Self> {
        let mut defaults = Self { client, catalogue, missing: BTreeMap::new(), older: BTreeSet::new() };
        defaults.set_all(&BTreeSet::new()).await?;
        Ok(defaults)
    }

    /// Steps 2 and 3, with the names of the restored channels. Returns what is still missing.
    pub(super) async fn finish(mut self, copies: &BTreeSet<String>) -> Result<Vec<String>> {
        if !self.missing.is_empty() {
            self.set_all(copies).await?;
        }

        for name in self.older.intersection(copies) {
            let Some(source) = self.catalogue.channel(name) else { continue };
            let template = Template::new(name.clone(), Some(self.catalogue), source.generation);
            template.for_cluster(self.client).await?.inherit_again(self.client).await?;
        }

        let missing = self.missing.iter();
        Ok(missing.map(|(prefix, why)| format!("the default settings of `{prefix}*`: {why}")).collect())
    }

    async fn set_all(&mut self, copies: &BTreeSet<String>) -> Result<()> {
        let existing = self.client.call(typed::metadata(None)).await?.channels;
        let mut all: Vec<(&'a str, &'a Settings)> = self.catalogue.defaults().collect();
        self.missing.clear();
        // A longer prefix comes first, because it hides the values of a shorter one.
        while let Some((prefix, settings)) = all.pop() {
            let names: Vec<String> = existing
                .iter()
                .filter(|channel| channel.name.starts_with(prefix))
                .map(|channel| channel.name.clone())
                .collect();
            let why = match self.set(prefix, settings, names, copies).await {
                Ok(None) => continue,
                Ok(Some(name)) => format!(
                    "they would change the existing channel `{name}`, and might remove its records; give it these \
                     settings with values of its own, and repeat the restore"
                ),
                Err(refusal) if refusal.is_refusal() => refusal.to_string(),
                Err(error) => return Err(error),
            };
            self.missing.insert(prefix, why);
        }
        Ok(())
    }

    /// Sets the defaults of `prefix`, unless one of the `existing` channels is in the way. Returns such a channel.
    async fn set(
        &mut self,
        prefix: &str,
        settings: &Settings,
        existing: Vec<String>,
        copies: &BTreeSet<String>,
    ) -> Result<Option<String>> {
        let pattern = format!("{prefix}*");
        let set = as_text(settings);
        let known = self.client.call(typed::settings(&pattern)).await?;
        let is_set = |(name, value): &(String, String)| {
            known.iter().any(|known| known.is_set && (&known.name, &known.value) == (name, value))
        };

        // An earlier attempt has set them, and has created the channels.
        if set.iter().all(is_set) {
            return Ok(None);
        }

        let mut obstacle = None;
        for channel in &existing {
            let found = self.client.call(typed::settings(channel)).await?;
            let is_copy = copies.contains(channel);
            let changes = |known: &SettingInfo| {
                !known.is_set
                    && set.iter().any(|(name, value)| *name == known.name && *value != known.value)
                    && (!is_copy || is_removing(&known.name))
                    && !self.is_hidden(prefix, &known.name, channel)
            };

            if found.iter().any(changes) {
                obstacle = Some(channel.clone());
                // Name an unrelated channel if there is one. A restored channel may be in the way only because
                // that channel blocks other defaults.
                if !is_copy {
                    break;
                }
            }
        }

        if obstacle.is_none() {
            configure(self.client, &pattern, &set, &[]).await?;
            self.older.extend(existing);
        }
        Ok(obstacle)
    }

    /// Whether `channel` gets `setting` from the restored defaults of a longer prefix than `prefix`.
    fn is_hidden(&self, prefix: &str, setting: &str, channel: &str) -> bool {
        self.catalogue.defaults().any(|(longer, settings)| {
            longer.len() > prefix.len()
                && channel.starts_with(longer)
                && !self.missing.contains_key(longer)
                && settings.iter().any(|(one, _)| one.name() == setting)
        })
    }
}
