//! An administrator who sets the defaults of channels and a quota. In some runs it then keeps changing the settings
//! of channels and of prefixes.
//!
//! A reset of `delete.retention.ms` lets a replica that is behind keep its tombstones for a day. No run is that long, so
//! the client sets the time again after the faults.
//!
//! The checkers learn each change when it is committed.

use std::collections::BTreeMap;

use tidelog_broker::{Setting, SettingChange};
use tidelog_messages::protocol::AccessRequest;
use tidelog_messages::quotas::{Entity, QuotaChange, RateChange};

use super::protocol::{Call, METERED, Request, Response, channel_name};
use super::{Client, Context};
use crate::chance::Chance;
use crate::oracle::Violation;
use crate::settings::Settings;

/// The prefix that gets the defaults of the run.
const PREFIX: &str = "channel-*";
/// Later changes also go to a shorter prefix, a longer one, and one that no channel has.
const PREFIXES: [&str; 4] = [PREFIX, "c*", "channel-0*", "channel-00*"];
/// The prefix for the change after the faults. No late request resets it.
const LAST_PREFIX: &str = "ch*";

#[derive(Debug)]
pub(super) struct Configurator {
    /// The defaults, until they are set.
    defaults: BTreeMap<String, SettingChange>,
    /// The bytes per second of the quota, until it is set.
    quota: Option<u64>,
    /// The time for tombstones, from a reset until it is set again.
    tombstones_ms: Option<i64>,
}

impl Client for Configurator {
    fn wake(&mut self, context: &mut Context<'_>) -> u64 {
        let change_micros = context.settings.kept.change_micros;
        let first = self.first_request(context.chance);
        let pause = if first.is_some() { 40_000 } else { change_micros.unwrap_or(1_000_000) };
        let request = match (context.is_idle(), context.calm) {
            (true, false) => first.or_else(|| change_micros.and_then(|_| change(context))),
            (true, true) => self.last_request(),
            (false, _) => None,
        };

        if let Some(request) = request {
            if let Request::Configure { changes, .. } = &request
                && matches!(changes.get(Setting::DeleteRetentionMs.name()), Some(SettingChange::Reset))
            {
                self.tombstones_ms = context.settings.tombstones_ms;
            }
            context.send(None, request);
        }
        context.chance.between(pause / 2, pause * 3 / 2)
    }

    fn hears(&mut self, call: &Call, response: Response, _: &mut Context<'_>) -> Result<(), Violation> {
        match (&call.request, response) {
            (Request::Access(_), Response::Done) => self.quota = None,
            (Request::Configure { name, .. }, Response::Done) if name == LAST_PREFIX => {
                self.tombstones_ms = None;
            }
            (_, Response::Done) => self.defaults.clear(),
            (_, _) => {}
        }
        Ok(())
    }
}

impl Configurator {
    pub(super) fn new(settings: &Settings) -> Self {
        let defaults =
            settings.limits().into_iter().filter(|(setting, _)| settings.kept.by_prefix.contains(setting));
        let defaults =
            defaults.map(|(setting, value)| (setting.name().to_owned(), SettingChange::Set(value)));
        Self { defaults: defaults.collect(), quota: settings.quota_bytes_per_second, tombstones_ms: None }
    }

    fn last_request(&self) -> Option<Request> {
        let change = SettingChange::Set(self.tombstones_ms?.to_string());
        let changes = [(Setting::DeleteRetentionMs.name().to_owned(), change)].into();
        Some(Request::Configure { name: LAST_PREFIX.to_owned(), changes })
    }

    /// Either request may be refused until all nodes are upgraded, and must not hold up the other one.
    fn first_request(&self, chance: &mut Chance) -> Option<Request> {
        if !self.defaults.is_empty() && (self.quota.is_none() || chance.one_in(2)) {
            return Some(Request::Configure { name: PREFIX.to_owned(), changes: self.defaults.clone() });
        }

        let entity = Entity::of_texts(Some(METERED), None);
        let rate = self.quota?;
        let change = QuotaChange { entity, produce: RateChange::Set(rate), consume: RateChange::Keep };
        Some(Request::Access(AccessRequest::ChangeQuota { change: Box::new(change), dry_run: false }))
    }
}

/// Sets, raises, switches off or resets one of the run's settings.
fn change(context: &mut Context<'_>) -> Option<Request> {
    let limits = context.settings.limits();
    let chance = &mut *context.chance;
    let (setting, value) = chance.pick(&limits.iter().collect::<Vec<_>>())?;
    let change = match (chance.below(4), value.parse::<u64>()) {
        (0, _) => SettingChange::Reset,
        (1, _) => SettingChange::Set(off(*setting)?.to_owned()),
        (2, Ok(number)) => SettingChange::Set((number * 2).to_string()),
        (_, _) => SettingChange::Set(value.clone()),
    };

    let channel = channel_name(chance.below(context.settings.channels));
    let name = if chance.one_in(2) { channel } else { chance.pick(&PREFIXES)?.to_owned() };
    Some(Request::Configure { name, changes: [(setting.name().to_owned(), change)].into() })
}

/// The value with which a setting removes nothing, if it has one.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other settings of a run are limits")]
const fn off(setting: Setting) -> Option<&'static str> {
    match setting {
        Setting::CleanupPolicy => Some("delete"),
        Setting::RetentionFinished => Some("false"),
        Setting::DeleteRetentionMs | Setting::DirtyRatio | Setting::MinCompactionLagMs => None,
        _ => Some("-1"),
    }
}
