//! The audit log must say who did what, but it must not slow down reads or block a repair. This module
//! collects the facts about a caller, and decides what the caller may do with the audit log. A *tenant* is a
//! client that may not alter the cluster, and an *operator* is a client that may. The *catalogue* is the
//! replicated metadata of the cluster. A change waits there until the audit log has its record.
//!
//! - A change of the catalogue carries the caller's principal and address. A tenant's changes are slowed down
//!   (`super::pace`), and refused while too many changes wait for the audit log. An operator's changes are
//!   never slowed down or refused in this way, because a repair must work when nothing else does.
//! - A change in another raft group than the meta group, such as a trim of a log, cannot share a raft entry
//!   with its audit record. So the node makes the change first, and confirms it only once the catalogue has the
//!   record. A retry that finds the change already made gets a record too, because the first attempt may have
//!   none. Moves of leaders or votes, and changes that a client needs before it can read, wait at most 2 s for
//!   their record and then succeed without it.
//! - Logins, refusals and accesses are only counted here (`super::activity`), so they never wait.
//! - A context remembers the channels that it has read and written. So only its first access to a channel is
//!   counted, and each later access costs one lookup.
//!
//! Not here: writing the records (`crate::monitoring`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_consensus::core::ProposeError;
use tidelog_messages::access::{Operation, Principal, ResourceKind};
use tidelog_messages::protocol::EventKind;
use tidelog_node::runtime::NodeHandle;
use tidelog_state::audit::{AUDIT_CHANNEL, WAITING_CHANGES_MAX};
use tidelog_state::channels::CHANNELS_MAX;
use tidelog_state::cluster::events::{Cause, one_line};
use tidelog_wire::ids::{Generation, GroupId, LogId, Offset};
use tidelog_wire::lengths::wide;

use super::Context;
use super::activity::{Activity, ActivityCount, ActivityKind, ActivityTable};
use super::pace::Pace;
use super::rules::Caller;
use crate::error::BrokerError;

/// While so many changes wait for the audit log, all tenants must wait. The rest of the outbox is for operators.
pub(crate) const WAITING_FOR_TENANTS_MAX: usize = WAITING_CHANGES_MAX / 2;
/// The same for the changes of one tenant.
const WAITING_OF_ONE_MAX: usize = WAITING_FOR_TENANTS_MAX / 4;
/// Longest wait for the record of a change that goes on without it.
const BRIEF_RECORDING_MAX: Duration = Duration::from_secs(2);
/// A node remembers the recorded trims of so many logs. It then forgets them, which costs one more record for each.
const TRIMS_MAX: usize = 1 << 16;
/// Longest text of a login or a refusal.
const LINE_BYTES_MAX: usize = 512;

/// What all contexts of a node share for the audit log.
#[derive(Debug, Default)]
pub(super) struct AuditState {
    /// Whether anything empties `activity`.
    is_on: AtomicBool,
    activity: Mutex<ActivityTable>,
    pace: Mutex<Pace>,
    /// The end of the longest trim of each log that this node has recorded.
    trims: Mutex<BTreeMap<LogId, Offset>>,
}

/// The channels that a context has read and written.
pub(super) type AccessedChannels = Mutex<BTreeSet<(Generation, ActivityKind)>>;

impl Context {
    /// From now on, the node counts logins, refusals and accesses.
    pub(crate) fn begin_auditing(&self) {
        self.shared.auditing.is_on.store(true, Ordering::Relaxed);
    }

    fn is_auditing(&self) -> bool {
        self.shared.auditing.is_on.load(Ordering::Relaxed)
    }

    /// Takes the records that are due at `now`.
    pub(crate) fn take_activity(&self, now: Duration) -> Vec<ActivityCount> {
        self.shared.auditing.activity.lock().take_due(now)
    }

    /// Notes for the audit log that this client has logged in to `front_end`. `proof` says with what.
    pub fn note_login(&self, front_end: &str, proof: &str) {
        self.note_activity(ActivityKind::Login, &format!("logged in to {front_end} with {proof}"));
    }

    /// Notes for the audit log that a client could not log in. Pass a `user` only if it exists, because people sometimes type a
    /// password in its place.
    pub fn note_failed_login(&self, front_end: &str, from: IpAddr, user: Option<&str>, reason: &str) {
        self.count(Activity {
            kind: ActivityKind::FailedLogin,
            principal: user.map(|user| Principal::User(user.to_owned())),
            address: Some(from.to_canonical()),
            subject: Some(one_line(&format!("could not log in to {front_end}: {reason}"), LINE_BYTES_MAX)),
        });
    }

    pub(super) fn note_activity(&self, kind: ActivityKind, subject: &str) {
        // The holder of a node's certificate is a client without a principal.
        let principal = self.principal.clone().unwrap_or_else(|| Principal::Client("node".to_owned()));
        let subject = Some(one_line(subject, LINE_BYTES_MAX));
        self.count(Activity { kind, principal: Some(principal), address: self.ip(), subject });
    }

    fn count(&self, activity: Activity) {
        if self.is_auditing() {
            let time = self.time();
            self.shared.auditing.activity.lock().note(activity, time);
        }
    }

    /// Notes the first read and the first write of each channel, after the check of the permission.
    pub(super) fn note_access(&self, operation: Operation, generation: Generation) {
        let kind = match operation {
            Operation::Read => ActivityKind::Read,
            Operation::Write => ActivityKind::Write,
            _ => return,
        };
        if self.is_auditing() && !self.is_node() && !self.accessed.lock().contains(&(generation, kind)) {
            self.note_first_access(kind, generation);
        }
    }

    #[cold]
    fn note_first_access(&self, kind: ActivityKind, generation: Generation) {
        let Some(catalogue) = self.handle().map(NodeHandle::catalogue) else { return };
        let Some(channel) = catalogue.channel_of(generation) else { return };
        self.note_activity(kind, &channel.name);
        let mut accessed = self.accessed.lock();
        // Only deleted channels fill it. The others are then noted once more.
        if wide(accessed.len()) >= 2 * u64::from(CHANNELS_MAX) {
            accessed.clear();
        }
        accessed.insert((generation, kind));
    }

    /// Whether the node itself calls, and no client.
    const fn is_node(&self) -> bool {
        self.principal.is_none() && self.certificate.is_none() && !self.is_observer()
    }

    fn ip(&self) -> Option<IpAddr> {
        self.address.map(|address| address.ip().to_canonical())
    }

    /// Whether `name` stands for the audit log.
    pub(crate) fn names_audit_log(&self, name: &str) -> bool {
        name == AUDIT_CHANNEL && self.handle().is_none_or(|handle| handle.catalogue().names_audit_log(name))
    }

    /// Whether a caller whom the rules allow `operation` may use it on the audit log. A rule counts only if it has the whole name.
    pub(super) fn may_use_audit_log(&self, operation: Operation) -> bool {
        let only_reads =
            matches!(operation, Operation::Read | Operation::Describe | Operation::DescribeConfigs);
        match &self.caller {
            Caller::Limited { own, .. } => {
                only_reads && own.lock().allow_by_name(operation, ResourceKind::Channel, AUDIT_CHANNEL)
            }
            Caller::Unlimited | Caller::Observer => {
                only_reads || operation == Operation::AlterConfigs || self.is_node()
            }
        }
    }

    /// The cause of a change that the caller asks for now.
    pub(crate) fn cause(&self, handle: &NodeHandle) -> Cause {
        let address = self.ip().filter(|_| handle.catalogue().takes_addresses());
        Cause { address: address.map(|ip| ip.to_string()), ..handle.cause(self.actor()) }
    }

    fn audits(&self) -> bool {
        self.handle().is_some_and(|handle| handle.catalogue().audits())
    }

    /// The client, if the audit log limits its changes.
    fn tenant(&self) -> Option<&Principal> {
        self.limited_client()
            .filter(|_| self.audits() && !self.may(Operation::Alter, ResourceKind::Cluster, ""))
    }

    /// Call it before so many `changes`. A tenant waits for its turn, and fails if it may make no change now.
    pub(crate) async fn admit_changes(&self, changes: usize) -> Result<(), BrokerError> {
        self.check_change()?;
        self.pace_changes(changes).await;
        Ok(())
    }

    fn check_change(&self) -> Result<(), BrokerError> {
        let Some(tenant) = self.tenant() else { return Ok(()) };
        let handle = self.attached()?;
        let waiting = handle.waiting_changes();
        if waiting >= WAITING_OF_ONE_MAX
            && !has_space(handle.waiting_actors(), &self.cause(handle).actor.unwrap_or_default())
        {
            return Err(BrokerError::AuditLogBehind { waiting: wide(waiting) });
        }

        let delay = self.shared.auditing.pace.lock().delay(tenant, self.effects().now());
        let too_long = delay.saturating_sub(self.retry_time());
        if too_long.is_zero() {
            return Ok(());
        }

        let after_ms = u32::try_from(too_long.as_millis()).unwrap_or(u32::MAX).max(1);
        Err(BrokerError::TooManyChanges { principal: tenant.clone(), node: self.node(), after_ms })
    }

    /// Counts so many `changes` of a tenant, and waits for its turn.
    pub(crate) async fn pace_changes(&self, changes: usize) {
        let Some(tenant) = self.tenant() else { return };
        let delay = {
            let mut pace = self.shared.auditing.pace.lock();
            let now = self.effects().now();
            let delay = pace.delay(tenant, now);
            pace.count(tenant, u32::try_from(changes).unwrap_or(u32::MAX), now);
            delay.min(self.retry_time())
        };
        if !delay.is_zero() {
            self.effects().sleep(delay).await;
        }
    }

    /// Notes the event of a change that no entry of the meta group has made. With an audit log, it waits until the catalogue has the
    /// event. If it fails, the change is made, but must not be confirmed.
    ///
    /// # Errors
    /// [`ProposeError::MayHaveCommitted`]: the meta group has not taken the event in time.
    pub async fn record_event(&self, kind: EventKind, text: String) -> Result<(), BrokerError> {
        self.record_within(self.retry_time(), kind, &text).await
    }

    /// As [`Context::record_event`], for a request that found its change made. An earlier attempt may have ended before its
    /// record, so the confirmation needs one. Without an audit log, it is no event.
    pub(crate) async fn record_repetition(&self, kind: EventKind, text: String) -> Result<(), BrokerError> {
        if !self.audits() {
            return Ok(());
        }
        // A client repeats its request many times meanwhile.
        if self.is_cut_off() {
            return Err(unrecorded());
        }
        self.admit_changes(1).await?;
        self.record_event(kind, text).await
    }

    /// Notes the event of a change that a client needs before it can read. A tenant is slowed down afterwards, but never fails.
    pub(crate) async fn record_for_reading(&self, kind: EventKind, text: String) {
        drop(self.record_within(BRIEF_RECORDING_MAX, kind, &text).await);
        self.pace_changes(1).await;
    }

    /// Records a move of leaders or votes. It destroys nothing and may be a step of a repair, so it goes on without its record.
    /// Without an audit log, only its effects are events.
    pub(crate) async fn record_move(&self, kind: EventKind, text: String) {
        if self.audits() {
            drop(self.record_within(BRIEF_RECORDING_MAX, kind, &text).await);
        }
    }

    async fn record_within(&self, time: Duration, kind: EventKind, text: &str) -> Result<(), BrokerError> {
        let handle = self.attached()?;
        if !self.audits() {
            handle.note_request(kind, self.cause(handle), text);
            return Ok(());
        }

        let recorded = handle.record_change(kind, self.cause(handle), text);
        if self.is_cut_off() {
            return Err(unrecorded());
        }

        match Box::pin(self.effects().by(self.effects().after(time), recorded)).await {
            Some(true) => Ok(()),
            Some(false) | None => Err(unrecorded()),
        }
    }

    /// Whether the trim of `log` up to `to` can be confirmed without a new record. Kafka Streams repeats its trims while it is idle.
    pub(crate) fn has_recorded_trim(&self, log: LogId, to: Offset) -> bool {
        !self.audits() || to <= self.shared.auditing.trims.lock().get(&log).copied().unwrap_or_default()
    }

    /// The trim of `log` up to `to` has its record.
    pub(crate) fn note_recorded_trim(&self, log: LogId, to: Offset) {
        let mut trims = self.shared.auditing.trims.lock();
        if trims.len() >= TRIMS_MAX {
            trims.clear();
        }

        let known = trims.entry(log).or_default();
        *known = to.max(*known);
    }
}

/// Whether one more change of `tenant` may wait behind those of these `actors`. A reader may exceed its share, but that takes no
/// space from the others.
fn has_space(actors: Vec<String>, tenant: &str) -> bool {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for actor in actors {
        *counts.entry(actor).or_default() += 1;
    }

    let own = counts.get(tenant).copied().unwrap_or(0);
    let within_shares: usize = counts.into_values().map(|count| count.min(WAITING_OF_ONE_MAX)).sum();
    own < WAITING_OF_ONE_MAX && within_shares < WAITING_FOR_TENANTS_MAX
}

fn unrecorded() -> BrokerError {
    ProposeError::MayHaveCommitted { group: GroupId::META }.into()
}
