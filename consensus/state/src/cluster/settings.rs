//! Cluster settings: keys of the configuration that must be equal on all nodes.
//!
//! If each node has only its own configuration file, an added node may silently lack a key, such as the URL
//! of the archive. So the catalogue (the cluster's metadata) stores such keys. It does not know what a key
//! means, only that the text before the first dot names a *section*. Each node *shares* the sections of its
//! file by sending them to the catalogue. For each key, a node takes the first of these values that exists:
//!
//! 1. The value that an administrator has set.
//! 2. The value in its own file, if that file has the section.
//! 3. The section that other nodes have shared from their files.
//!
//! A shared section changes or ends when the last member that shared it has changed its file. If all these
//! members are removed, the section stays as long as any member has no such section of its own. So neither a
//! removal nor the file of a new node changes the values that the other nodes use. Once every member has
//! other values in its own file, the shared section ends, so that no later node inherits outdated values.
//!
//! An administrator's values take effect only at the end of their *trial*, in which the running nodes check
//! them. If another trial begins or a shared value changes meanwhile, the trial ends, and its values are
//! refused.
//!
//! Not here: the trial itself, and the meaning of keys (`tidelog-broker`, `tidelog-server`).

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use tidelog_wire::fields::TEXT_BYTES_MAX;
use tidelog_wire::ids::Incarnation;
use tidelog_wire::{encode_enum, encode_struct};

use super::events::{listed, quoted};
use super::{NODES_MAX, NodeState};
use crate::command::items;
use crate::machine::catalogue::Catalogue;
use crate::outcome::{Outcome, Refusal};

/// Most keys that administrators may set, and most keys of one file.
pub const SETTINGS_MAX: usize = 256;
/// Most sections that nodes may share. Further ones are ignored.
const SECTIONS_MAX: usize = 16;

/// Keys of the configuration, with the texts that their flags would have.
pub type Values = BTreeMap<String, String>;

encode_enum! {
    /// A change of the cluster settings. `token` is a random number that names a trial.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the changes explain the fields")]
    pub enum SettingsChange {
        /// Begins a trial, and ends any other one. Refused unless the settings still have this revision.
        1 = BeginTrial { token: u64, revision: u64 },
        /// Ends the trial without a change. One that has ended is not an error.
        2 = CancelTrial { token: u64 },
        /// Ends the trial, and replaces all values of administrators. Refused if the trial has ended.
        3 = Set { token: u64, values: Values as map SETTINGS_MAX },
        /// All sections in the file of the member with this data directory.
        4 = ShareFile { giver: Incarnation, values: Values as map SETTINGS_MAX },
    }
}

/// The cluster settings in the catalogue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterSettings {
    revision: u64,
    trial: Option<u64>,
    set: Values,
    previous: Option<Values>,
    shared: BTreeMap<String, SharedSection>,
}

/// A section from the files of some nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
struct SharedSection {
    values: Values,
    /// The data directories of the nodes whose files have exactly these values.
    givers: BTreeSet<Incarnation>,
    /// Those of the nodes whose files have other values.
    others: BTreeSet<Incarnation>,
}

impl SharedSection {
    /// Notes the section in the file of a member. Returns whether this shared section stays.
    fn note_file(&mut self, member: Incarnation, values: &Values, members: &BTreeSet<Incarnation>) -> bool {
        let was_used = !members.is_subset(&self.others);
        let was_giver = self.givers.contains(&member);
        for nodes in [&mut self.givers, &mut self.others] {
            nodes.retain(|node| *node != member && members.contains(node));
        }

        if *values == self.values {
            self.givers.insert(member);
        } else if !values.is_empty() {
            self.others.insert(member);
        }

        let is_withdrawn = was_giver && self.givers.is_empty();
        was_used && !is_withdrawn && !members.is_subset(&self.others)
    }
}

encode_struct! {
    ClusterSettings { revision, trial, set: map SETTINGS_MAX, previous, shared: map SECTIONS_MAX }
    SharedSection { values: map SETTINGS_MAX, givers: set items(NODES_MAX), others: set items(NODES_MAX) }
}

/// The text before the first dot of `key`.
#[must_use]
pub fn section_of(key: &str) -> &str {
    key.split_once('.').map_or(key, |(section, _)| section)
}

/// Whether an entry can have these values.
#[must_use]
pub fn fit_into_entry(values: &Values) -> bool {
    values.len() <= SETTINGS_MAX
        && values.keys().chain(values.values()).all(|text| text.len() <= TEXT_BYTES_MAX)
}

impl ClusterSettings {
    /// Rises when a value changes, and when a trial begins.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// The token of the running trial.
    #[must_use]
    pub const fn trial(&self) -> Option<u64> {
        self.trial
    }

    /// The values that administrators have set.
    #[must_use]
    pub const fn set(&self) -> &Values {
        &self.set
    }

    /// These values before their last change. `None` if there was none.
    #[must_use]
    pub const fn previous(&self) -> Option<&Values> {
        self.previous.as_ref()
    }

    /// The values that replace those of a node's `file`, if administrators have `set` these.
    #[must_use]
    pub fn over_file(&self, file: &Values, set: &Values) -> Values {
        let has = |section: &str| file.keys().any(|key| section_of(key) == section);
        let inherited = self.shared.iter().filter(|(section, _)| !has(section));
        let inherited = inherited.flat_map(|(_, shared)| &shared.values);
        let mut values = Values::new();
        values.extend(inherited.chain(set).map(|(key, value)| (key.clone(), value.clone())));
        values
    }

    fn shared_values(&self) -> Values {
        self.over_file(&Values::new(), &Values::new())
    }

    fn begin_trial(&mut self, token: u64, revision: u64) -> Result<(), Refusal> {
        if self.trial == Some(token) {
            return Ok(());
        }
        if revision != self.revision {
            return Err(Refusal::StaleSettings);
        }
        self.raise_revision();
        self.trial = Some(token);
        Ok(())
    }

    fn cancel_trial(&mut self, token: u64) {
        self.trial = self.trial.filter(|running| *running != token);
    }

    fn replace(&mut self, token: u64, values: Values) -> Result<(), Refusal> {
        if values == self.set {
            self.cancel_trial(token);
            return Ok(());
        }
        if self.trial != Some(token) {
            return Err(Refusal::StaleSettings);
        }

        self.previous = Some(std::mem::replace(&mut self.set, values));
        self.raise_revision();
        Ok(())
    }

    /// Also ends the trial.
    fn raise_revision(&mut self) {
        self.revision = self.revision.saturating_add(1);
        self.trial = None;
    }

    fn share_file(&mut self, giver: Incarnation, file: &Values, members: &BTreeSet<Incarnation>) {
        if !members.contains(&giver) {
            return;
        }

        let before = self.shared_values();
        let sections: BTreeSet<&str> = file.keys().chain(before.keys()).map(|key| section_of(key)).collect();
        for section in sections {
            let mut values = file.clone();
            values.retain(|key, _| section_of(key) == section);
            self.share_section(section, giver, values, members);
        }

        if self.shared_values() != before {
            self.raise_revision();
        }
    }

    fn share_section(
        &mut self,
        section: &str,
        giver: Incarnation,
        values: Values,
        members: &BTreeSet<Incarnation>,
    ) {
        if self.shared.get_mut(section).is_some_and(|shared| shared.note_file(giver, &values, members)) {
            return;
        }
        self.shared.remove(section);
        if !values.is_empty() && self.shared.len() < SECTIONS_MAX {
            let givers = BTreeSet::from([giver]);
            let others = BTreeSet::new();
            self.shared.insert(section.to_owned(), SharedSection { values, givers, others });
        }
    }

    /// The text of the event for what has changed since `before`.
    pub(crate) fn changes_since(&self, before: &Self) -> Option<String> {
        let changed = self.differences_to(before);
        let verb = if self.set == before.set {
            "took cluster settings from the file of this node"
        } else {
            "changed the cluster settings"
        };
        (!changed.is_empty()).then(|| format!("{verb}: {}", listed(changed.into_iter())))
    }

    /// Each key that administrators have changed since `before`, or else each one that a file has changed.
    pub(crate) fn differences_to(&self, before: &Self) -> Vec<String> {
        if self.set == before.set {
            differences(&before.shared_values(), &self.shared_values())
        } else {
            differences(&before.set, &self.set)
        }
    }
}

/// ``archive.url=`s3://logs` `` and `oidc.issuer unset`
fn differences(before: &Values, after: &Values) -> Vec<String> {
    let keys: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    let describe = |key: &String| match after.get(key) {
        Some(value) => format!("{key}={}", quoted(&without_query(value))),
        None => format!("{key} unset"),
    };
    keys.into_iter().filter(|key| before.get(*key) != after.get(*key)).map(describe).collect()
}

/// The query of a URL may have a secret, and nobody can delete a record of the audit log.
fn without_query(value: &str) -> String {
    match value.split_once('?') {
        Some((url, _)) if url.contains("://") => format!("{url}?..."),
        _ => value.to_owned(),
    }
}

impl Catalogue {
    /// The cluster settings.
    #[must_use]
    pub fn cluster_settings(&self) -> &ClusterSettings {
        &self.cluster_settings
    }

    /// Whether [`SettingsChange::ShareFile`] would change anything.
    #[must_use]
    pub fn lacks_file(&self, giver: Incarnation, file: &Values) -> bool {
        let mut settings = self.cluster_settings().clone();
        settings.share_file(giver, file, &self.member_incarnations());
        settings != *self.cluster_settings
    }

    /// The shared value of `key`, if only the files of removed nodes had it.
    #[must_use]
    pub fn setting_of_removed_nodes(&self, key: &str) -> Option<&String> {
        let shared = self.cluster_settings.shared.get(section_of(key))?;
        shared.values.get(key).filter(|_| shared.givers.is_disjoint(&self.member_incarnations()))
    }

    pub(crate) fn change_settings(&mut self, change: SettingsChange) -> Result<Outcome, Refusal> {
        let mut settings = self.cluster_settings().clone();
        match change {
            SettingsChange::BeginTrial { token, revision } => settings.begin_trial(token, revision)?,
            SettingsChange::CancelTrial { token } => settings.cancel_trial(token),
            SettingsChange::Set { token, values } => settings.replace(token, values)?,
            SettingsChange::ShareFile { giver, values } => {
                settings.share_file(giver, &values, &self.member_incarnations());
            }
        }

        debug_assert!(
            settings.set == self.cluster_settings.set
                || settings.revision == self.cluster_settings.revision.saturating_add(1)
                    && settings.trial.is_none(),
            "new values raise the revision, and end the trial"
        );
        self.cluster_settings = settings.into();
        Ok(Outcome::Noted)
    }

    fn member_incarnations(&self) -> BTreeSet<Incarnation> {
        let members = self.nodes.values().filter(|node| node.state != NodeState::Removed);
        members.map(|node| node.incarnation).collect()
    }
}
