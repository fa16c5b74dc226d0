//! Makes the event for a change that somebody asked for. An *event* is a line in the history of the cluster,
//! here: who changed which channel, user, permission, quota or member.
//!
//! No crash may leave a change without its event. So the entry of the change also names who caused it, and
//! apply makes the event. The text comes from a comparison of the catalogue (the cluster's metadata) before
//! and after the command. So a refused or repeated command makes no event.
//!
//! The texts are a part of the replicated state. All releases must compute the same texts, so a change of the
//! wording needs a new apply version (`crate::versions`).

use std::collections::BTreeSet;

use tidelog_messages::access::{Acl, Effect, Operation};
use tidelog_messages::protocol::{EVENT_TEXT_BYTES_MAX, Event, EventKind};
use tidelog_messages::quotas::{Direction, Entity};
use tidelog_wire::ids::{Generation, NodeId};

use super::command::{Cause, listed, quoted};
use crate::access::AccessChange;
use crate::channels::settings::{Setting, Settings};
use crate::channels::{Channel, ChannelStart};
use crate::cluster::BalanceChange;
use crate::command::MetaCommand;
use crate::machine::catalogue::Catalogue;
use crate::outcome::Outcome;

impl Catalogue {
    /// Adds the event for what `command` has changed since the catalogue `before`.
    #[expect(clippy::wildcard_enum_match_arm, reason = "other commands cannot have a cause")]
    pub(crate) fn audit(&mut self, before: &Self, command: &MetaCommand, outcome: &Outcome, cause: Cause) {
        let change = Change { before, after: self };
        let (kind, text) = match command {
            MetaCommand::CreateChannels { settings, start, .. } => {
                (EventKind::Channel, change.created(outcome, settings, start))
            }
            MetaCommand::ChangeChannel { generation, .. } => {
                (EventKind::Channel, change.channel(*generation))
            }
            MetaCommand::DeleteChannels(generations) => (EventKind::Channel, change.deleted(generations)),
            MetaCommand::ChangeDefaults { prefix, .. } => (EventKind::Channel, change.defaults(prefix)),
            MetaCommand::ChangeAccess(access) => (EventKind::Access, change.access(access)),
            MetaCommand::ChangeKeys(keys) => (EventKind::Access, self.audit_keys(before, keys)),
            MetaCommand::DrainNode { node } => (EventKind::Member, change.node(*node, "began to drain")),
            MetaCommand::KeepNode { node } => {
                (EventKind::Member, change.node(*node, "cancelled the drain of"))
            }
            MetaCommand::ForgetNode { node } => (EventKind::Member, change.node(*node, "removed")),
            MetaCommand::ChangeBalance(balance) => (EventKind::Member, change.balance(*balance)),
            MetaCommand::NameCluster { .. } => (EventKind::Member, change.name()),
            MetaCommand::ChangeSettings(_) => {
                (EventKind::Member, self.cluster_settings.changes_since(&before.cluster_settings))
            }
            MetaCommand::AddZone { zone } => (EventKind::Member, change.zone(zone, "added")),
            MetaCommand::RemoveZone { zone } => (EventKind::Member, change.zone(zone, "removed")),
            MetaCommand::AcknowledgeLoss { number } => (EventKind::Loss, change.acknowledged(*number)),
            MetaCommand::ChangeMirror { name, change, .. } => {
                self.audit_mirror(before, name, change, cause.time)
            }
            _ => return,
        };

        let (Some(text), Cause { node, time, actor, reason, address }) = (text, cause) else { return };
        let text = text + &reason.map(|reason| format!(", because {reason}")).unwrap_or_default();
        let further =
            if self.audits() { Change { before, after: self }.unnamed(command, &text) } else { Vec::new() };
        self.record_change(Event { number: 0, time, node, kind, actor, text }, address.as_ref(), further);
    }
}

/// Describes differences between two catalogues. Each method returns `None` if there is none.
pub(super) struct Change<'a> {
    pub(super) before: &'a Catalogue,
    pub(super) after: &'a Catalogue,
}

impl Change<'_> {
    /// Texts that name the channels or settings for which `text` has no space.
    #[expect(clippy::wildcard_enum_match_arm, reason = "other commands have one channel at most")]
    fn unnamed(&self, command: &MetaCommand, text: &str) -> Vec<String> {
        let (verb, items) = match command {
            MetaCommand::CreateChannels { channels, .. } => {
                ("created", self.begun_or_ended(channels.iter().map(|new| new.name.as_str())))
            }
            MetaCommand::DeleteChannels(generations) => {
                let names = generations.iter().filter_map(|generation| self.before.name_of(*generation));
                ("deleted", self.begun_or_ended(names))
            }
            MetaCommand::ChangeMirror { name, .. } => ("concerns", self.joined_or_left(name)),
            MetaCommand::ChangeSettings(_) => {
                ("changed", self.after.cluster_settings.differences_to(&self.before.cluster_settings))
            }
            _ => return Vec::new(),
        };

        let mut texts: Vec<String> = Vec::new();
        for name in items.into_iter().filter(|item| !text.contains(item)) {
            match texts.last_mut().filter(|last| last.len() + ", ".len() + name.len() <= EVENT_TEXT_BYTES_MAX)
            {
                Some(last) => last.extend([", ", &name]),
                None => texts.push(format!("also {verb} {name}")),
            }
        }
        texts
    }

    /// The quoted `names` that only one of the catalogues has as a live channel.
    fn begun_or_ended<'a>(&self, names: impl Iterator<Item = &'a str>) -> Vec<String> {
        let is_live =
            |catalogue: &Catalogue, name: &str| catalogue.channel(name).is_some_and(Channel::is_live);
        let changed: BTreeSet<&str> =
            names.filter(|name| is_live(self.before, name) != is_live(self.after, name)).collect();
        changed.into_iter().map(quoted).collect()
    }

    /// The quoted names of the channels that follow `mirror` in only one of the catalogues.
    fn joined_or_left(&self, mirror: &str) -> Vec<String> {
        let following = |catalogue: &Catalogue| -> BTreeSet<String> {
            catalogue.mirrored(mirror).map(|(channel, _)| quoted(&channel.name)).collect()
        };
        following(self.before).symmetric_difference(&following(self.after)).cloned().collect()
    }

    fn created(&self, outcome: &Outcome, settings: &Settings, start: &ChannelStart) -> Option<String> {
        let Outcome::ChannelsCreated(results) = outcome else { return None };
        let created: Vec<&Channel> =
            results.iter().flatten().filter_map(|new| self.after.channel_of(*new)).collect();
        let verb =
            if matches!(start, ChannelStart::Restored { .. }) { "began to restore" } else { "created" };
        let size = match created.as_slice() {
            [one] if one.partitions() == 1 => " with 1 partition".to_owned(),
            [one] => format!(" with {} partitions", one.partitions()),
            _ => String::new(),
        };
        let settings =
            differences(&Settings::new(), settings).map(|set| format!(": {set}")).unwrap_or_default();
        Some(format!("{verb} {}{size}{settings}", channels(&created)?))
    }

    pub(super) fn deleted(&self, generations: &[Generation]) -> Option<String> {
        let once: BTreeSet<Generation> = generations.iter().copied().collect();
        let known = once.into_iter().filter_map(|generation| self.before.channel_of(generation));
        let deleted: Vec<&Channel> = known.filter(|channel| channel.is_live()).collect();
        Some(format!("deleted {}", channels(&deleted)?))
    }

    pub(super) fn channel(&self, generation: Generation) -> Option<String> {
        let before = self.before.channel_of(generation)?;
        let after = self.after.channel_of(generation)?;
        let name = quoted(&after.name);
        let from = before.partitions();
        let to = after.partitions();
        if from != to {
            return Some(format!("raised the partitions of channel {name} from {from} to {to}"));
        }
        if self.before.replication(before) != self.after.replication(after) {
            let from = self.before.copies(before);
            let to = self.after.copies(after);
            return Some(format!("changed the replicas of channel {name} from {from} to {to}"));
        }
        Some(format!("configured channel {name}: {}", differences(&before.settings, &after.settings)?))
    }

    fn defaults(&self, prefix: &str) -> Option<String> {
        let of = |catalogue: &Catalogue| catalogue.defaults_of(prefix).cloned().unwrap_or_default();
        let changed = differences(&of(self.before), &of(self.after))?;
        Some(format!("configured the defaults of the channels {}: {changed}", quoted(&format!("{prefix}*"))))
    }

    fn access(&self, change: &AccessChange) -> Option<String> {
        match change {
            AccessChange::SetUser { name, .. } | AccessChange::ChangeKeys { name, .. } => {
                match (self.before.user(name), self.after.user(name)) {
                    (old, new) if old == new => None,
                    (None, _) => Some(format!("added user {}", quoted(name))),
                    (Some(_), Some(_)) => Some(format!("changed the password of user {}", quoted(name))),
                    (Some(_), None) => {
                        Some(format!("removed user {}, but not the rules for this user", quoted(name)))
                    }
                }
            }
            AccessChange::RemoveUser { name } => {
                let rules = self.before.acls.len().saturating_sub(self.after.acls.len());
                let rules = Some(rules).filter(|rules| *rules > 0);
                (self.before.user(name).is_some() || rules.is_some()).then(|| {
                    let rules = rules.map(|rules| format!(", and the rules for this user ({rules})"));
                    format!("removed user {}{}", quoted(name), rules.unwrap_or_default())
                })
            }
            AccessChange::Revoke { id, revocation } => (!self.before.revoked.contains_key(id)).then(|| {
                let note = Some(&revocation.note).filter(|note| !note.is_empty());
                format!(
                    "revoked certificate {id}{}",
                    note.map(|note| format!(" ({note})")).unwrap_or_default()
                )
            }),
            AccessChange::Reinstate { id } => {
                self.before.revoked.contains_key(id).then(|| format!("reinstated certificate {id}"))
            }
            AccessChange::Allow(rule) if rule.effect == Effect::Deny => self.rule(rule, "denied", "to"),
            AccessChange::Withdraw(rule) if rule.effect == Effect::Deny => {
                self.rule(rule, "lifted the denial of", "for")
            }
            AccessChange::Allow(rule) => self.rule(rule, "granted", "to"),
            AccessChange::Withdraw(rule) => self.rule(rule, "withdrew", "from"),
            AccessChange::Copy { mirror, rule } => {
                let of = |catalogue: &Catalogue| catalogue.acls.get(&rule.key()).cloned();
                let now =
                    of(self.after).map_or_else(|| "nothing".to_owned(), |all| Operation::list_text(&all));
                let principal = clients_of(rule);
                let resource = quoted(&rule.resource.to_string());
                let noun = if rule.effect == Effect::Deny { "denial" } else { "rule" };
                (of(self.before) != of(self.after)).then(|| {
                    format!("mirror {} set the {noun} for {principal} on {resource} to {now}", quoted(mirror))
                })
            }
            AccessChange::ChangeQuota(change) => self.quota(&change.entity),
            AccessChange::Restore(item) => self.access(&self.before.change_to_restore(item.clone())?),
        }
    }

    fn quota(&self, entity: &Entity) -> Option<String> {
        let of = |catalogue: &Catalogue| catalogue.quotas.get(entity).copied().unwrap_or_default();
        let before = of(self.before);
        let after = of(self.after);
        let describe = |direction: Direction| match after.of(direction) {
            rate if rate == before.of(direction) => None,
            Some(rate) => Some(format!("{}={rate}", direction.key())),
            None => Some(format!("{} removed", direction.key())),
        };
        let changed: Vec<String> = Direction::ALL.into_iter().filter_map(describe).collect();
        let parts = ["user", "client id"].into_iter().zip(entity.texts());
        let parts: Vec<String> =
            parts.filter_map(|(part, name)| Some(format!("{part} {}", quoted(name?)))).collect();
        (!changed.is_empty())
            .then(|| format!("changed the quota of {}: {}", parts.join(" and "), changed.join(", ")))
    }

    fn rule(&self, rule: &Acl, verb: &str, direction: &str) -> Option<String> {
        let key = rule.key();
        let of = |catalogue: &Catalogue| catalogue.acls.get(&key).cloned().unwrap_or_default();
        let changed: Vec<_> =
            of(self.before).symmetric_difference(&of(self.after)).map(|one| one.name()).collect();
        let principal = clients_of(rule);
        let resource = quoted(&rule.resource.to_string());
        (!changed.is_empty())
            .then(|| format!("{verb} {} on {resource} {direction} {principal}", changed.join(", ")))
    }

    fn node(&self, node: NodeId, verb: &str) -> Option<String> {
        (self.before.node_state(node) != self.after.node_state(node)).then(|| format!("{verb} node {node}"))
    }

    fn balance(&self, change: BalanceChange) -> Option<String> {
        (self.before.balance() != self.after.balance()).then(|| match change {
            BalanceChange::Pause { paused: true } => "paused the balancing".to_owned(),
            BalanceChange::Pause { paused: false } => "resumed the balancing".to_owned(),
            BalanceChange::LimitCopies { bytes_per_second: Some(limit) } => {
                format!("limited the copies of replicas to {limit} bytes per second")
            }
            BalanceChange::LimitCopies { bytes_per_second: None } => {
                "removed the limit for copies of replicas".to_owned()
            }
            BalanceChange::RebuildAfter { ms: Some(ms) } => {
                format!("set the rebuild of dead nodes to begin after {ms} ms")
            }
            BalanceChange::RebuildAfter { ms: None } => "switched off the rebuild of dead nodes".to_owned(),
            BalanceChange::KeepLeadersOff { node, off: true } => {
                format!("began to keep leaders off node {node}")
            }
            BalanceChange::KeepLeadersOff { node, off: false } => format!("let node {node} lead again"),
        })
    }

    fn name(&self) -> Option<String> {
        match (self.before.cluster_name(), self.after.cluster_name()?) {
            (None, new) => Some(format!("named the cluster `{new}`")),
            (Some(old), new) => (old != new).then(|| format!("renamed the cluster from `{old}` to `{new}`")),
        }
    }

    fn zone(&self, zone: &str, verb: &str) -> Option<String> {
        (self.before.zones() != self.after.zones()).then(|| format!("{verb} zone {}", quoted(zone)))
    }

    fn acknowledged(&self, number: u64) -> Option<String> {
        let loss = self.before.losses().find(|loss| loss.number == number && !loss.acknowledged)?;
        Some(format!("acknowledged loss {number}: {}", loss.text))
    }
}

pub(super) fn channels(channels: &[&Channel]) -> Option<String> {
    let names = listed(channels.iter().map(|channel| quoted(&channel.name)));
    match channels.len() {
        0 => None,
        1 => Some(format!("channel {names}")),
        count => Some(format!("{count} channels ({names})")),
    }
}

/// `retention.ms=1000, segment.ms reset`
fn differences(before: &Settings, after: &Settings) -> Option<String> {
    let differs =
        |setting: &Setting| *setting != Setting::LastUsedMs && before.get(*setting) != after.get(*setting);
    let describe = |setting: Setting| match after.get(setting) {
        Some(value) => format!("{}={}", setting.name(), setting.text(value)),
        None => format!("{} reset", setting.name()),
    };
    let changed: Vec<String> = Setting::ALL.iter().copied().filter(differs).map(describe).collect();
    (!changed.is_empty()).then(|| listed(changed.into_iter()))
}

/// The principal of a rule, with its range.
fn clients_of(rule: &Acl) -> String {
    let at = rule.from.map(|range| format!(" at {range}")).unwrap_or_default();
    format!("{}{at}", quoted(&rule.principal.to_string()))
}
