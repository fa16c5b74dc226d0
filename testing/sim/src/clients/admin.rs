//! The admin: creates all missing channels. Now and then it also deletes a channel, trims or purges
//! a log, or changes a user or a permission. In some runs it adds partitions.

pub(super) mod spare;

use std::collections::BTreeSet;

use tidelog_broker::{BrokerError, Setting};
use tidelog_messages::access::{Acl, Operation, PasswordKeys, Principal, Resource, ResourceKind, UserKeys};
use tidelog_messages::protocol::{AccessRequest, ChannelInfo, ChannelState, NewChannel};
use tidelog_tls::scram;
use tidelog_wire::ids::Offset;

use super::protocol::{Call, Request, Response};
use super::{Client, Context, channel_name};
use crate::chance::Chance;
use crate::coverage::CoverageEvent;
use crate::keys::Marker;
use crate::node::CLUSTER;
use crate::oracle::Violation;
use crate::settings::Settings;

/// The longest pause between two lookups of channels.
const MOST_PAUSE_MICROS: u64 = 3_000_000;

/// The numbers of replicas that the admin usually requests for a channel. Not 1, because one lost disk
/// would then destroy the channel.
const COPIES: [u32; 2] = [2, 3];

/// The broker accepts only keys with this number of iterations.
const ITERATIONS: u32 = 8192;

#[derive(Debug)]
pub(super) struct Admin {
    channels: u64,
    /// Number of the channel that it looks up next.
    at: u64,
    /// Active channels that it has found since its last change.
    active: u64,
    /// The channels that it has created at least once.
    created: BTreeSet<String>,
}

impl Client for Admin {
    fn wake(&mut self, context: &mut Context<'_>) -> u64 {
        if context.is_idle() {
            context.send(None, Request::Metadata { name: channel_name(self.at) });
        }
        if self.active >= self.channels && !context.calm && context.settings.admin_micros > 0 {
            return context.chance.duration(context.settings.admin_micros).min(MOST_PAUSE_MICROS);
        }
        context.chance.between(10_000, 60_000)
    }

    fn hears(&mut self, call: &Call, response: Response, context: &mut Context<'_>) -> Result<(), Violation> {
        match (&call.request, response) {
            (_, Response::Channel(None)) => {
                self.active = 0;
                let request = creation(channel_name(self.at), context);
                context.send(None, request);
            }
            (_, Response::Channel(Some(channel))) => {
                if channel.state == ChannelState::Active {
                    self.active = (self.active + 1).min(self.channels);
                    self.change(&channel, context);
                } else {
                    self.active = 0;
                }
                self.at = (self.at + 1) % self.channels;
            }
            (Request::Create { channel, .. }, Response::Done) => {
                context.coverage.note(CoverageEvent::Created);
                context.coverage.add(CoverageEvent::CopiesAsked, u64::from(channel.replicas.is_some()));
                context
                    .coverage
                    .add(CoverageEvent::Recreated, u64::from(!self.created.insert(channel.name.clone())));
            }
            (Request::Delete { .. }, Response::Done) => context.coverage.note(CoverageEvent::Deleted),
            (Request::AddPartitions { .. }, Response::Done) => {
                context.coverage.note(CoverageEvent::PartitionsAdded);
            }
            (Request::Trim { .. }, Response::Done) => context.coverage.note(CoverageEvent::Trimmed),
            (Request::Trim { .. }, Response::Failed(error @ BrokerError::OffsetOutOfRange { .. })) => {
                return Err(Violation::of("acknowledged records are in the log", format!("a trim: {error}")));
            }
            (Request::Access(change), Response::Done) => {
                let is_user = matches!(change, AccessRequest::SetUser { .. });
                context.coverage.note(if is_user {
                    CoverageEvent::UserSet
                } else {
                    CoverageEvent::AccessChanged
                });
            }
            (Request::Access(change), response) if response.leader().is_some() && !context.calm => {
                context.send(response.leader(), Request::Access(change.clone()));
            }
            (_, _) => {}
        }
        Ok(())
    }

    fn waiting(&self) -> Option<String> {
        let missing = self.active < self.channels;
        missing.then(|| format!("{} of {} channels are active", self.active, self.channels))
    }
}

impl Admin {
    pub(super) const fn new(settings: &Settings) -> Self {
        Self { channels: settings.channels, at: 0, active: 0, created: BTreeSet::new() }
    }

    /// Sends a random change of an active channel, or none.
    fn change(&mut self, channel: &ChannelInfo, context: &mut Context<'_>) {
        let settings = context.settings;
        let partitions = context.settings.partitions;
        let grows = settings.queues.grows_from_micros.is_some_and(|from| context.now.0 >= from);
        if grows && u32::try_from(channel.partitions.len()).is_ok_and(|count| count < partitions) {
            return context.send(None, Request::AddPartitions { name: channel.name.clone(), partitions });
        }
        if context.calm || settings.admin_micros == 0 {
            return;
        }

        let name = channel.name.clone();
        match context.chance.below(8) {
            0 | 1 => {
                self.active = 0;
                context.send(None, Request::Delete { name, generation: channel.generation });
            }
            2..=4 => {
                let Some((log, leader)) = context.any_log(Some(channel)) else { return };
                let end = context.oracles.acknowledged_durability.end(log).get();
                let purge = context.chance.one_in(3);
                let start = Offset(if purge { end } else { context.chance.between(0, end) });
                context.coverage.add(CoverageEvent::Purged, u64::from(purge && end > 0));
                context.send(leader, Request::Trim { log, start });
            }
            5 => {
                let change = access(name, context.oracles.encryption.marker, context.chance);
                context.send(None, Request::Access(change));
            }
            _ => {}
        }
    }
}

/// After all faults the admin requests no number of replicas, because the cluster may have too few nodes.
fn creation(name: String, context: &mut Context<'_>) -> Request {
    let settings = context.settings;
    let requests_replicas = !context.calm && context.chance.one_in(4);
    let mut replicas = if requests_replicas { context.chance.pick(&COPIES) } else { None };
    if context.may_request_one_replica && context.chance.one_in(2) {
        replicas = Some(1);
        context.asked_for_one_replica = true;
    }

    let queues = &settings.queues;
    let segment_bytes = Some(settings.segment_bytes);
    let partitions = if queues.grows_from_micros.is_some() { 1 } else { settings.partitions };
    let has_limits = !context.calm && !context.chance.one_in(4);
    let mut own = settings.limits();
    own.retain(|(setting, _)| has_limits && !settings.kept.by_prefix.contains(setting));
    own.extend(queues.has_delays.then(|| (Setting::DeliveryDelay, "true".to_owned())));
    Request::Create { channel: NewChannel { name, partitions, replicas, segment_bytes }, settings: own }
}

/// A random change of a user, or of a permission for a channel.
fn access(channel: String, marker: Option<Marker>, chance: &mut Chance) -> AccessRequest {
    let name = format!("user-{}", chance.below(4));
    let salt = scram::salt(CLUSTER, &name);
    let key = u8::try_from(chance.below(256)).unwrap_or(0);
    let keys = |bytes: usize| PasswordKeys {
        salt: salt.clone(),
        iterations: ITERATIONS,
        stored_key: marker.map_or_else(|| vec![key; bytes], |marker| marker.repeat(bytes / marker.len())),
        server_key: vec![key; bytes],
    };

    let resource = Resource { kind: ResourceKind::Channel, name: channel };
    let operations = chance.pick(&Operation::ALL).into_iter().collect();
    let rule = if key.is_multiple_of(3) { Acl::deny } else { Acl::allow };
    let from = "2001:db8::/32".parse().ok().filter(|_| key.is_multiple_of(4));
    let acl = Acl { from, ..rule(Principal::User(name.clone()), resource, operations) };

    match chance.below(4) {
        0 => AccessRequest::SetUser {
            name,
            keys: Box::new(UserKeys { sha256: Some(keys(32)), sha512: Some(keys(64)) }),
        },
        1 => AccessRequest::RemoveUser { name },
        2 => AccessRequest::Allow(acl),
        _ => AccessRequest::Withdraw(acl),
    }
}
