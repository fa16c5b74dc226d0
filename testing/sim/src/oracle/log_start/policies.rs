//! The settings that count for each channel, as docs/operations/retention.md defines them: its own value first, then
//! the default with the longest prefix.
//!
//! Only the decoded values come from the product. A mistake in its rules must not be one of the checker, too.

use std::collections::BTreeMap;

use tidelog_state::channels::settings::{COMPACT, DELETE, Setting, Settings, Value};
use tidelog_wire::ids::Generation;

/// The owner of settings.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    Channel(Generation),
    /// All channels whose names begin so.
    Prefix(String),
}

/// The values that clients have set.
#[derive(Clone, Debug, Default)]
pub(super) struct Policies {
    names: BTreeMap<Generation, String>,
    values: BTreeMap<Subject, BTreeMap<Setting, i64>>,
}

/// The values that count for one channel.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Policy(BTreeMap<Setting, i64>);

impl Policies {
    /// A repeated creation changes nothing.
    pub(super) fn created(&mut self, generation: Generation, name: &str, own: &Settings) {
        if self.names.insert(generation, name.to_owned()).is_none() {
            self.change(Subject::Channel(generation), own, &[]);
        }
    }

    pub(super) fn change(&mut self, subject: Subject, set: &Settings, reset: &[Setting]) {
        let values = self.values.entry(subject).or_default();
        values.retain(|setting, _| !reset.contains(setting));
        let ignored = [Setting::LastUsedMs, Setting::ConditionalAppend];
        for (setting, value) in set.iter().filter(|(setting, _)| !ignored.contains(setting)) {
            if let Value::Number(number) = value {
                values.insert(setting, *number);
            }
        }
    }

    pub(super) fn of(&self, generation: Generation) -> Policy {
        let name = self.names.get(&generation).map_or("", String::as_str);
        let prefixes = (0..=name.len()).filter_map(|end| Some(Subject::Prefix(name.get(..end)?.to_owned())));
        let mut all = BTreeMap::new();
        for subject in prefixes.chain([Subject::Channel(generation)]) {
            all.extend(self.values.get(&subject).cloned().unwrap_or_default());
        }
        Policy(all)
    }

    /// Whether the channel has its value of `setting` from a prefix.
    pub(super) fn is_inherited(&self, generation: Generation, setting: Setting) -> bool {
        let own = self.values.get(&Subject::Channel(generation));
        self.of(generation).0.contains_key(&setting) && !own.is_some_and(|own| own.contains_key(&setting))
    }
}

impl Policy {
    /// `None` if nobody has set a limit.
    pub(super) fn limit(&self, setting: Setting) -> Option<i64> {
        self.0.get(&setting).copied().filter(|limit| *limit >= 0)
    }

    /// A limit of retention. It counts only with `delete` in `cleanup.policy`.
    pub(super) fn retention(&self, setting: Setting) -> Option<i64> {
        self.limit(setting).filter(|_| self.cleans_up_by(DELETE))
    }

    pub(super) fn compacts(&self) -> bool {
        self.cleans_up_by(COMPACT)
    }

    fn cleans_up_by(&self, way: i64) -> bool {
        self.limit(Setting::CleanupPolicy).unwrap_or(DELETE) & way != 0
    }
}
