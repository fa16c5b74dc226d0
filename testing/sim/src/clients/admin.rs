//! The admin: creates all missing channels. Now and then it also deletes a channel, trims or purges
//! a log, or changes a user or a permission.

use std::collections::BTreeSet;

use tidelog_consensus::apply::catalogue::channel::ChannelState;
use tidelog_consensus::entry::settings::COMPACT;
use tidelog_consensus::entry::{AccessChange, ChannelStart, MetaCommand, NewChannel, Setting};
use tidelog_consensus::outcome::{Outcome, Refusal};
use tidelog_wire::access::{Acl, Operation, PasswordKeys, Principal, Resource, ResourceKind, UserKeys};
use tidelog_wire::ids::{ChannelUuid, Generation, GroupId, LogId, NodeId, Offset, Partition};

use super::{Context, channel_name};
use crate::chance::Chance;
use crate::clients::protocol::{Request, Response};
use crate::coverage::Seen;
use crate::oracle::Violation;
use crate::schedule::Micros;
use crate::settings::{Kept, Settings};

/// The longest pause between two lookups of channels.
const MOST_PAUSE_MICROS: u64 = 3_000_000;

/// The numbers of replicas that the admin usually requests for a channel. Not 1, because one lost disk
/// would then destroy the channel.
const COPIES: [u32; 2] = [2, 3];

/// Compacted channels are compacted again once 20 % of a log is new.
const DIRTY_RATIO: &str = "0.2";

#[derive(Debug)]
pub(super) struct Admin {
    chance: Chance,
    channels: u64,
    /// Number of the channel that it looks up next.
    at: u64,
    /// Active channels that it has found since its last change.
    active: u64,
    /// Numbers of the channels that it has created at least once.
    created: BTreeSet<u64>,
    /// The number of replicas that it requested for the last created channel.
    copies: Option<u32>,
    /// All faults have ended. The admin then requests no number of replicas, because the cluster
    /// may have too few nodes.
    calm: bool,
    asked: Option<Asked>,
    leader: Option<NodeId>,
    numbers: u64,
}

#[derive(Clone, Copy, Debug)]
struct Asked {
    number: u64,
    deadline: Micros,
    what: What,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum What {
    Look,
    Change,
    Trim,
    Access,
}

impl Admin {
    pub(super) fn new(settings: &Settings, chance: Chance) -> Self {
        Self {
            chance,
            channels: settings.channels,
            at: 0,
            active: 0,
            created: BTreeSet::new(),
            copies: None,
            calm: false,
            asked: None,
            leader: None,
            numbers: 0,
        }
    }

    /// Describes what it still waits for at the end of a run.
    pub(super) fn waiting(&self) -> Option<String> {
        let missing = self.active < self.channels;
        missing.then(|| format!("{} of {} channels are active", self.active, self.channels))
    }

    pub(super) fn wake(&mut self, context: &mut Context<'_>) -> u64 {
        self.calm = context.calm;
        if self.asked.is_some_and(|asked| asked.deadline <= context.now) {
            self.asked = None;
            self.leader = None;
        }
        if self.asked.is_none() {
            let name = channel_name(self.at);
            self.ask(What::Look, Request::Lookup { name }, context);
        }
        if self.active >= self.channels && !context.calm && context.settings.admin_micros > 0 {
            return self.chance.duration(context.settings.admin_micros).min(MOST_PAUSE_MICROS);
        }
        self.chance.between(10_000, 60_000)
    }

    fn ask(&mut self, what: What, request: Request, context: &mut Context<'_>) {
        self.numbers = self.numbers.saturating_add(1);
        let number = self.numbers;
        self.asked = Some(Asked { number, deadline: context.deadline(), what });
        let any_node = self.chance.pick(context.nodes).unwrap_or(NodeId(0));
        let node = match what {
            What::Look => any_node,
            What::Change | What::Trim | What::Access => self.leader.unwrap_or(any_node),
        };
        context.send(node, number, request);
    }

    pub(super) fn hears(
        &mut self,
        number: u64,
        response: Response,
        context: &mut Context<'_>,
    ) -> Result<(), Violation> {
        let Some(asked) = self.asked.take_if(|asked| asked.number == number) else { return Ok(()) };
        match response {
            Response::NoChannel => {
                self.active = 0;
                let command = self.creation(context);
                self.ask(What::Change, Request::Change(command), context);
            }
            Response::Channel { generation, state, groups } => {
                if state == ChannelState::Active {
                    self.active = self.active.saturating_add(1).min(self.channels);
                    self.go_on(generation, &groups, context);
                } else {
                    self.active = 0;
                }
                self.at = self.at.saturating_add(1).checked_rem(self.channels).unwrap_or(0);
            }
            Response::Failed(failure) => self.leader = failure.leader(),
            Response::Done(Outcome::Refused(Refusal::OffsetOutOfRange { log, asked, start, end })) => {
                return Err(Violation::of(
                    "acknowledged records are in the log",
                    format!("log {log}: trim to {asked} rejected, the log has {start}..{end}"),
                ));
            }
            Response::Done(outcome) => {
                let is_access = asked.what == What::Access && outcome == Outcome::Noted;
                context.coverage.add(Seen::AccessChanged, u64::from(is_access));
                self.cover(&outcome, context);
                if asked.what == What::Change {
                    self.active = 0;
                }
            }
            Response::Read { .. } | Response::NoLog => {
                if asked.what == What::Change {
                    self.active = 0;
                }
            }
        }
        Ok(())
    }

    fn cover(&mut self, outcome: &Outcome, context: &mut Context<'_>) {
        if matches!(outcome, Outcome::ChannelsCreated(each) if each.iter().all(Result::is_ok)) {
            context.coverage.note(Seen::Created);
            context.coverage.add(Seen::CopiesAsked, u64::from(self.copies.is_some()));
            if !self.created.insert(self.at) {
                context.coverage.note(Seen::Recreated);
            }
        } else if matches!(outcome, Outcome::ChannelsDeleted(each) if each.iter().all(Result::is_ok)) {
            context.coverage.note(Seen::Deleted);
        } else if matches!(outcome, Outcome::LogStartSet { .. }) {
            context.coverage.note(Seen::Trimmed);
        }
    }

    fn creation(&mut self, context: &mut Context<'_>) -> MetaCommand {
        let settings = context.settings;
        let requests_replicas = !self.calm && self.chance.one_in(4);
        self.copies = if requests_replicas { self.chance.pick(&COPIES) } else { None };
        if context.may_request_one_replica && self.chance.one_in(2) {
            self.copies = Some(1);
            context.asked_for_one_replica = true;
        }
        let uuid = u128::from(self.chance.draw()) << 64 | u128::from(self.chance.draw());
        let channels = vec![NewChannel {
            name: channel_name(self.at),
            uuid: ChannelUuid(uuid),
            partitions: u32::try_from(settings.partitions).unwrap_or(1),
            replicas: self.copies,
            segment_bytes: settings.segment_bytes,
        }];
        let Kept { records, age_ms, bytes } = settings.kept;
        let records = records.and_then(|records| i64::try_from(records).ok());
        let limits = [
            (Setting::RetentionRecords, records),
            (Setting::RetentionMs, age_ms),
            (Setting::RetentionBytes, bytes.and_then(|bytes| i64::try_from(bytes).ok())),
            (Setting::LocalRetentionBytes, settings.archived_beyond),
            (Setting::CleanupPolicy, settings.tombstones_ms.map(|_| COMPACT)),
            (Setting::DeleteRetentionMs, settings.tombstones_ms),
        ];
        let mut limits: tidelog_consensus::entry::Settings =
            limits.into_iter().filter_map(|(setting, limit)| Some((setting, limit?))).collect();
        if let Some(ratio) = settings.tombstones_ms.and(Setting::DirtyRatio.parse(DIRTY_RATIO)) {
            limits.set(Setting::DirtyRatio, ratio);
        }
        if limits.is_empty() || self.calm || self.chance.one_in(3) {
            return MetaCommand::create(channels);
        }
        MetaCommand::CreateChannels { start: ChannelStart::Continue, settings: limits, channels }
    }

    /// A random change of a user or a permission.
    fn access(&mut self) -> AccessChange {
        let name = format!("user-{}", self.chance.below(4));
        let salt = self.chance.draw().to_le_bytes().to_vec();
        let keys = |bytes| PasswordKeys {
            salt: salt.clone(),
            iterations: 4096,
            stored_key: vec![1; bytes],
            server_key: vec![2; bytes],
        };
        let resource = Resource { kind: ResourceKind::Channel, name: channel_name(self.at) };
        let operations = self.chance.pick(&Operation::ALL).into_iter().collect();
        let acl = Acl { principal: Principal::User(name.clone()), resource, operations };
        match self.chance.below(4) {
            0 => AccessChange::SetUser { name, keys: UserKeys { sha256: keys(32), sha512: keys(64) } },
            1 => AccessChange::RemoveUser { name },
            2 => AccessChange::Allow(acl),
            _ => AccessChange::Withdraw(acl),
        }
    }

    /// Sends a random change of an active channel, or none.
    fn go_on(&mut self, generation: Generation, groups: &[GroupId], context: &mut Context<'_>) {
        if context.calm || context.settings.admin_micros == 0 {
            return;
        }
        match self.chance.below(8) {
            0 | 1 => {
                let command = MetaCommand::DeleteChannels(vec![generation]);
                self.ask(What::Change, Request::Change(command), context);
            }
            2..=4 => {
                let place = self.chance.below(u64::try_from(groups.len()).unwrap_or(0));
                let Some(group) = usize::try_from(place).ok().and_then(|place| groups.get(place).copied())
                else {
                    return;
                };
                let log = LogId { generation, partition: Partition(u32::try_from(place).unwrap_or(0)) };
                let end = context.oracles.acknowledged_durability.end(log).get();
                let purge = self.chance.one_in(3);
                let start = Offset(if purge { end } else { self.chance.between(0, end) });
                context.coverage.add(Seen::Purged, u64::from(purge && end > 0));
                context.oracles.log_start.asked(log, start);
                self.ask(What::Trim, Request::Trim { log, group, start }, context);
            }
            5 => {
                let command = MetaCommand::ChangeAccess(self.access());
                self.ask(What::Access, Request::Change(command), context);
            }
            _ => {}
        }
    }
}
