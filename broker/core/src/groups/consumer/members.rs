//! With the consumer protocol, a partition may move only after its old member has released it. So the
//! coordinator keeps three sets for each member: the partitions that it may read, the partitions that it must
//! release, and its *target*: the partitions that it will have once the rebalance is over. This module has
//! these sets and the subscription of one member.

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_engine::seeded;
use tidelog_messages::access::{Attributes, Principal};
use tidelog_state::groups::OpaqueBytes;
use tidelog_wire::fields::{FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::LogId;

use super::assignors::Assignor;
use crate::groups::member::MEMBER_BYTES;
use crate::groups::messages::Heartbeat;
use crate::groups::patterns::Pattern;
use crate::groups::stored::{ANY, millis, text, text_of};

/// The epoch of a static member that has left and will restart. Its partitions wait for it.
pub(super) const AWAY: i32 = Heartbeat::LEAVES_FOR_RESTART;
/// The kind of a stored reader with roles or an address. Only rules that release 0.1 lacks lead to one.
const WITH_ATTRIBUTES: u8 = 3;

#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::groups) struct ConsumerMember {
    pub(in crate::groups) instance_id: Option<String>,
    pub(in crate::groups) client_id: String,
    pub(in crate::groups) client_host: String,
    /// The topics that it subscribes to by name.
    pub(in crate::groups) names: BTreeSet<String>,
    pub(in crate::groups) names_bytes: usize,
    /// It also subscribes to the topics that this selects.
    pub(in crate::groups) pattern: Pattern,
    pub(super) assignor: Assignor,
    pub(super) rebalance_timeout: Duration,
    /// The member is removed at this time, unless it sends a heartbeat before.
    pub(super) session_end: Duration,
    /// The epoch of the group that it has entered, or [`AWAY`].
    pub(in crate::groups) epoch: i32,
    /// The epoch before. The answer with the new one may have been lost.
    pub(super) epoch_before: i32,
    /// The partitions that it may read.
    pub(in crate::groups) assigned: BTreeSet<LogId>,
    /// The partitions that it must stop reading, and has not confirmed yet.
    pub(super) releasing: BTreeSet<LogId>,
    /// The member is removed if it still holds `releasing` at this time.
    release_end: Duration,
    /// The partitions that it will have.
    pub(in crate::groups) target: BTreeSet<LogId>,
}

fn decode_reader(from: &mut FieldReader<'_>) -> Result<(Principal, Attributes), MalformedField> {
    let principal = match from.get::<u8>("reader")? {
        0 => from.get::<OpaqueBytes>("reader").map(|_| Principal::Anonymous)?,
        1 => Principal::Client(text_of(from.get("reader")?)?),
        2 => Principal::User(text_of(from.get("reader")?)?),
        WITH_ATTRIBUTES => return from.get("reader"),
        _ => return Err(MalformedField { field: "reader", problem: "no kind of principal" }),
    };
    Ok((principal, Attributes::default()))
}

impl ConsumerMember {
    /// A member that has no subscription and no partitions yet.
    pub(super) fn new(instance_id: Option<String>) -> Self {
        Self { instance_id, ..Self::default() }
    }

    pub(super) fn encode(&self, out: &mut FieldWriter) {
        out.put(&self.instance_id.as_deref().map(text))
            .put(&text(&self.client_id))
            .put(&text(&self.client_host));
        out.each(self.names.iter(), ANY, |out, name| {
            out.put(&text(name));
        });
        out.put(&text(&self.pattern.text)).put(&self.pattern.reader.is_some());

        if let Some(reader @ (principal, attributes)) = &self.pattern.reader {
            match (principal, *attributes == Attributes::default()) {
                (Principal::Anonymous, true) => out.put(&(0_u8, text(""))),
                (Principal::Client(name), true) => out.put(&(1_u8, text(name))),
                (Principal::User(name), true) => out.put(&(2_u8, text(name))),
                (Principal::Role(_), true) | (_, false) => out.put(&WITH_ATTRIBUTES).put(reader),
            };
        }

        out.put(&self.assignor);
        out.put(&millis(self.rebalance_timeout)).put(&self.epoch).put(&self.epoch_before);
        out.set(&self.assigned, ANY).set(&self.releasing, ANY).set(&self.target, ANY);
    }

    /// The member that [`ConsumerMember::encode`] has written. Its `session`, and its time to release partitions,
    /// begin `now`.
    pub(super) fn decode(
        now: Duration,
        session: Duration,
        from: &mut FieldReader<'_>,
    ) -> Result<Self, MalformedField> {
        let mut member = Self {
            instance_id: from.get::<Option<OpaqueBytes>>("instance_id")?.map(text_of).transpose()?,
            client_id: text_of(from.get("client_id")?)?,
            client_host: text_of(from.get("client_host")?)?,
            names: from.list("names", ANY)?.into_iter().map(text_of).collect::<Result<_, _>>()?,
            pattern: Pattern {
                text: text_of(from.get("pattern")?)?,
                reader: if from.get("reader")? { Some(decode_reader(from)?) } else { None },
            },
            assignor: from.get("assignor")?,
            rebalance_timeout: Duration::from_millis(from.get("rebalance_timeout")?),
            epoch: from.get("epoch")?,
            epoch_before: from.get("epoch_before")?,
            assigned: from.set("assigned", ANY)?,
            releasing: from.set("releasing", ANY)?,
            target: from.set("target", ANY)?,
            session_end: now.saturating_add(session),
            ..Self::default()
        };

        member.release_end = now.saturating_add(member.rebalance_timeout);
        member.count_names();
        Ok(member)
    }

    /// Takes the subscription of a heartbeat. Returns whether it has changed.
    pub(super) fn subscribe(&mut self, beat: &mut Heartbeat) -> bool {
        let has_other_names = set(&mut self.names, beat.names.take());
        if has_other_names {
            self.count_names();
        }
        has_other_names | set(&mut self.assignor, beat.assignor) | set(&mut self.pattern, beat.pattern.take())
    }

    /// Takes what a heartbeat says about its client. Returns whether that has changed.
    pub(super) fn describe(&mut self, beat: &mut Heartbeat) -> bool {
        set(&mut self.client_id, Some(std::mem::take(&mut beat.client_id)))
            | set(&mut self.client_host, Some(std::mem::take(&mut beat.client_host)))
            | set(&mut self.rebalance_timeout, beat.rebalance_timeout)
    }

    fn count_names(&mut self) {
        self.names_bytes = names_bytes(&self.names);
    }

    pub(super) const fn is_away(&self) -> bool {
        self.epoch == AWAY
    }

    /// Whether partitions of its target are not free yet.
    pub(super) fn waits(&self) -> bool {
        self.assigned.len() < self.target.len()
    }

    /// Moves the member towards its target. `owned` is what it says to have, if it says so. `held` is
    /// what all members hold. Returns whether the member must learn its assignment.
    pub(super) fn reconcile(
        &mut self,
        now: Duration,
        epoch: i32,
        owned: Option<&BTreeSet<LogId>>,
        held: &mut BTreeSet<LogId>,
    ) -> bool {
        let lost: BTreeSet<LogId> = self.assigned.difference(&self.target).copied().collect();
        // An answer may have been lost.
        let has_too_many = owned.is_some_and(|owned| !owned.is_subset(&self.assigned));
        let mut has_changed = has_too_many || !lost.is_empty();
        if !lost.is_empty() {
            self.release_end = now.saturating_add(self.rebalance_timeout);
            self.assigned.retain(|log| !lost.contains(log));
            if seeded!(AssignBeforeRelease) {
                held.retain(|log| !lost.contains(log));
            }
            self.releasing.extend(lost);
        }

        // All at once, and with the next epoch. So a late commit for a released partition has an old one.
        if owned.is_some_and(|owned| owned.is_disjoint(&self.releasing)) {
            for log in std::mem::take(&mut self.releasing) {
                held.remove(&log);
            }
        }
        if self.releasing.is_empty() {
            if self.epoch != epoch {
                self.epoch_before = std::mem::replace(&mut self.epoch, epoch);
            }
            for log in &self.target {
                if held.insert(*log) {
                    self.assigned.insert(*log);
                    has_changed = true;
                }
            }
        }

        debug_assert!(
            self.assigned.is_subset(&self.target),
            "a member may read only partitions of its target"
        );
        has_changed
    }

    /// Releases what a member that is away will not get back.
    pub(super) fn release_all_but_target(&mut self, held: &mut BTreeSet<LogId>) {
        held.retain(|log| !self.releasing.contains(log));
        self.releasing.clear();
        held.retain(|log| !self.assigned.contains(log) || self.target.contains(log));
        self.assigned.retain(|log| self.target.contains(log));
    }

    /// When the member is removed if it stays silent.
    pub(super) fn expires(&self) -> Duration {
        if self.releasing.is_empty() { self.session_end } else { self.session_end.min(self.release_end) }
    }

    /// About as many bytes as the client makes this node hold.
    pub(super) fn bytes(&self) -> usize {
        let texts =
            [&self.client_id, &self.client_host, &self.pattern.text].into_iter().chain(&self.instance_id);
        let texts = texts.map(String::len);
        let logs = [&self.assigned, &self.releasing, &self.target].map(|logs| logs.len().saturating_mul(16));
        texts.chain(logs).chain([self.names_bytes]).fold(MEMBER_BYTES, usize::saturating_add)
    }
}

/// The memory of a subscription.
pub(in crate::groups) fn names_bytes(names: &BTreeSet<String>) -> usize {
    names.iter().map(|name| name.len() + size_of::<String>()).sum()
}

/// Sets a field if the heartbeat has it. Returns whether that changes it.
fn set<T: PartialEq>(field: &mut T, new: Option<T>) -> bool {
    match new {
        Some(new) if new != *field => {
            *field = new;
            true
        }
        Some(_) | None => false,
    }
}
