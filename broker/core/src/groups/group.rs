//! Kafka has two protocols for consumer groups, and a group may change from one to the other. This module
//! gives both types one interface. Each type is a state machine without clock, sockets or tasks.
//!
//! | type | clients choose it with | partitions are assigned by | file |
//! |---|---|---|---|
//! | classic | `group.protocol=classic` | one of the members | `classic` |
//! | consumer protocol | `group.protocol=consumer` | the coordinator | `consumer` |
//!
//! A group has the type of its members. So a group without members accepts a member of either type. Both
//! types use the same committed offsets.

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_messages::kafka::ErrorCode;
use tidelog_state::groups::{Membership, MembershipChange};
use tidelog_wire::fields::{FieldReader, MalformedField};
use tidelog_wire::ids::LogId;

use super::classic::ClassicGroup;
use super::consumer::ConsumerProtocolGroup;
use super::messages::{Answers, Sender};
use super::stored::{CLASSIC_KIND, CONSUMER_KIND, UnsavedChanges};
use crate::limits::GroupSettings;

/// Kafka's name of classic groups.
pub(super) const CLASSIC: &str = "classic";
/// Kafka's name of consumer protocol groups, and the protocol type of all consumers.
pub(super) const CONSUMER: &str = "consumer";

#[derive(Debug)]
pub(super) enum Group {
    Classic(ClassicGroup),
    Consumer(ConsumerProtocolGroup),
}

impl Group {
    /// A group without members. Its epochs are above `epoch`.
    pub(super) fn new(limits: GroupSettings, epoch: i32) -> Self {
        Self::Classic(ClassicGroup::new(limits, epoch))
    }

    /// Continues a group as its last coordinator has saved it. The sessions of its members begin `now`.
    pub(super) fn load(
        limits: GroupSettings,
        now: Duration,
        stored: &Membership,
    ) -> Result<Self, MalformedField> {
        let mut state = FieldReader::new(&stored.state.0);
        let group = match state.get("kind")? {
            CLASSIC_KIND => Self::Classic(ClassicGroup::load(limits, now, &mut state, stored)?),
            CONSUMER_KIND => Self::Consumer(ConsumerProtocolGroup::load(limits, now, &mut state, stored)?),
            _ => return Err(MalformedField { field: "kind", problem: "no type of group" }),
        };
        state.end().map(|()| group)
    }

    /// What has changed since the last [`Group::save`].
    pub(super) const fn unsaved(&mut self) -> &mut UnsavedChanges {
        match self {
            Self::Classic(group) => &mut group.unsaved,
            Self::Consumer(group) => &mut group.unsaved,
        }
    }

    /// Returns the write that saves all changes.
    pub(super) fn save(&mut self) -> MembershipChange {
        match self {
            Self::Classic(group) => group.save(),
            Self::Consumer(group) => group.save(),
        }
    }

    /// The group as a classic one, or `None` if it has members of the other type.
    pub(super) fn classic(&mut self) -> Option<&mut ClassicGroup> {
        if let Self::Consumer(group) = self
            && group.members.is_empty()
        {
            let unsaved = std::mem::take(&mut group.unsaved);
            *self = Self::Classic(ClassicGroup::new(group.limits, group.epoch));
            *self.unsaved() = unsaved;
        }
        match self {
            Self::Classic(group) => Some(group),
            Self::Consumer(_) => None,
        }
    }

    /// The group as a consumer protocol group, or `None` if it has members of the other type.
    pub(super) fn consumer(&mut self) -> Option<&mut ConsumerProtocolGroup> {
        if let Self::Classic(group) = self
            && group.is_idle()
        {
            let unsaved = std::mem::take(&mut group.unsaved);
            *self = Self::Consumer(ConsumerProtocolGroup::new(group.limits, group.epoch));
            *self.unsaved() = unsaved;
        }
        match self {
            Self::Consumer(group) => Some(group),
            Self::Classic(_) => None,
        }
    }

    fn has_member(&self, id: &str) -> bool {
        match self {
            Self::Classic(group) => group.members.contains_key(id),
            Self::Consumer(group) => group.members.contains_key(id),
        }
    }

    pub(super) fn members(&self) -> usize {
        match self {
            Self::Classic(group) => group.members.len(),
            Self::Consumer(group) => group.members.len(),
        }
    }

    /// Kafka's name of the state.
    pub(super) fn state(&self) -> &'static str {
        match self {
            Self::Classic(group) => group.state.name(),
            Self::Consumer(group) => group.state(),
        }
    }

    pub(super) const fn kind(&self) -> &'static str {
        match self {
            Self::Classic(_) => CLASSIC,
            Self::Consumer(_) => CONSUMER,
        }
    }

    /// "consumer", "connect" or another word of the clients.
    pub(super) fn protocol_type(&self) -> &str {
        match self {
            Self::Classic(group) => &group.protocol_type,
            Self::Consumer(_) => CONSUMER,
        }
    }

    pub(super) fn assignor(&self) -> &str {
        match self {
            Self::Classic(group) => &group.protocol,
            Self::Consumer(group) => group.assignor().name(),
        }
    }

    /// Checks whether the sender may commit offsets of `logs` now.
    pub(super) fn check_commit(
        &mut self,
        now: Duration,
        sender: &Sender,
        epoch: i32,
        logs: &BTreeSet<LogId>,
    ) -> Result<(), ErrorCode> {
        // A consumer that chooses its partitions itself must not disturb members.
        if epoch < 0 && self.members() == 0 {
            return Ok(());
        }

        let checked = match self {
            Self::Classic(group) => group.check_commit(now, sender, epoch),
            Self::Consumer(group) => group.check(sender, epoch, logs),
        };
        debug_assert!(
            checked.is_err() || self.has_member(&sender.member_id),
            "only a member commits with an epoch"
        );
        checked
    }

    /// As [`Group::check_commit`], for offsets in a transaction. Producers treat the codes that only consumers know as
    /// fatal, so this returns none of them.
    pub(super) fn check_staging(
        &mut self,
        now: Duration,
        sender: &Sender,
        epoch: i32,
        logs: &BTreeSet<LogId>,
    ) -> Result<(), ErrorCode> {
        // Old producers name no member. Only their transactional id fences them.
        if epoch < 0 && *sender == Sender::default() {
            return Ok(());
        }
        match self.check_commit(now, sender, epoch, logs) {
            // The member has the current epoch, and the next owner of a partition waits for the transaction.
            Err(ErrorCode::REBALANCE_IN_PROGRESS) => Ok(()),
            Err(ErrorCode::STALE_MEMBER_EPOCH) => Err(ErrorCode::ILLEGAL_GENERATION),
            checked => checked,
        }
    }

    /// Checks that nobody depends on the offsets now.
    pub(super) fn check_empty(&self) -> Result<(), ErrorCode> {
        if self.members() == 0 { Ok(()) } else { Err(ErrorCode::NON_EMPTY_GROUP) }
    }

    /// Removes members. Returns one result for each.
    pub(super) fn leave(
        &mut self,
        now: Duration,
        senders: &[Sender],
        out: &mut Answers,
    ) -> Vec<Result<(), ErrorCode>> {
        match self {
            Self::Classic(group) => group.leave(now, senders, out),
            Self::Consumer(group) => senders.iter().map(|sender| group.remove(sender)).collect(),
        }
    }

    /// Does what is due at `now`.
    pub(super) fn advance(&mut self, now: Duration, out: &mut Answers) {
        match self {
            Self::Classic(group) => group.advance(now, out),
            Self::Consumer(group) => group.advance(now),
        }
    }

    /// When [`Group::advance`] has something to do, if no request comes before.
    pub(super) fn deadline(&self) -> Option<Duration> {
        match self {
            Self::Classic(group) => group.deadline(),
            Self::Consumer(group) => group.deadline(),
        }
    }

    /// Whether the coordinator may forget the group. Its offsets stay.
    pub(super) fn is_idle(&self) -> bool {
        match self {
            Self::Classic(group) => group.is_idle(),
            Self::Consumer(group) => group.members.is_empty(),
        }
    }

    /// About as many bytes as members make this node hold.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Classic(group) => group.bytes(),
            Self::Consumer(group) => group.bytes(),
        }
    }
}
