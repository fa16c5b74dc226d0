//! In a classic consumer group, the members assign the partitions themselves. So all members must agree on
//! who is in the group, and on which member assigns. This module reaches that agreement. It is a state
//! machine without clock, sockets or tasks.
//!
//! The inputs are the requests of members and the time. A join or a sync may have to wait for other members.
//! So each has a [`Ticket`], and its answer appears in `out` later. Every ticket gets exactly one answer.
//!
//! A rebalance has two phases:
//! 1. *Join.* The coordinator waits until all members have joined, at most for the longest rebalance timeout
//!    of a member. Then it removes the missing members, and starts a new epoch (Kafka's generation). A
//!    *static* member, which has a `group.instance.id`, stays until its session ends. It gives the list of
//!    members to one member, the leader.
//! 2. *Sync.* The leader sends an assignment for each member, and the coordinator passes the assignments on.
//!
//! The coordinator is the node that manages the consumer group. It does not look at assignments. With an
//! eager assignor, members give up all partitions before they join. With a cooperative assignor, members keep
//! their partitions, and join a second time after they have given up some.
//!
//! The coordinator saves the group at the end of each phase, when a static member restarts, and when a member
//! is removed. If the coordinator fails in between, the next coordinator continues with the previous epoch.
//! No partition has moved since then, and the members that wanted a rebalance ask for it again.
//!
//! Not here: finding a consumer group by its name, and running its timers (`shard`).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tidelog_engine::seeded;
use tidelog_messages::kafka::{ErrorCode, JoinGroupResponse, JoinGroupResponseMember, SyncGroupResponse};
use tidelog_state::groups::{Membership, MembershipChange};
use tidelog_wire::fields::{FieldReader, FieldWriter, MalformedField};

use super::member::{MEMBER_BYTES, Member};
use super::messages::{Answers, JoinRequest, Reply, Sender, SyncRequest, Ticket, not_joined, not_synced};
use super::state::{GroupEvent, GroupState};
use super::stored::{CLASSIC_KIND, UnsavedChanges, read_members, text, text_of};
use super::subscriptions;
use crate::limits::GroupSettings;

#[derive(Debug, Default)]
pub(super) struct ClassicGroup {
    pub(super) limits: GroupSettings,
    pub(super) state: GroupState,
    /// Increased by each rebalance. Kafka calls it the generation.
    pub(super) epoch: i32,
    pub(super) protocol_type: String,
    /// The assignor of the current epoch.
    pub(super) protocol: String,
    leader: String,
    pub(super) members: BTreeMap<String, Member>,
    /// Ids of new members that have not joined with them yet, each with the time when it expires.
    promised: BTreeMap<String, Duration>,
    /// The current join phase does not end before this time, because more members may come.
    phase_begins: Duration,
    /// End of the current phase.
    phase_ends: Duration,
    pub(super) unsaved: UnsavedChanges,
    /// Whether members were removed since the last [`ClassicGroup::settle`].
    has_lost_members: bool,
    /// The bytes of the assignments that a rebalance has ended. They count until the next ones replace them, so that
    /// no other group takes their space meanwhile.
    pub(super) ended_bytes: usize,
}

/// How the coordinator knows a joining member.
enum Identity {
    New(String),
    Known(String),
    /// A static member has restarted, and gets a new id.
    Restarted {
        old: String,
        new: String,
    },
}

impl ClassicGroup {
    /// An empty group. Its first epoch is above `epoch`.
    pub(super) fn new(limits: GroupSettings, epoch: i32) -> Self {
        Self { limits, epoch, ..Self::default() }
    }

    /// The group that [`ClassicGroup::save`] has saved. `from` has its state, without the first byte.
    pub(super) fn load(
        limits: GroupSettings,
        now: Duration,
        from: &mut FieldReader<'_>,
        stored: &Membership,
    ) -> Result<Self, MalformedField> {
        let mut group = Self {
            state: from.get("state")?,
            protocol_type: text_of(from.get("protocol_type")?)?,
            protocol: text_of(from.get("protocol")?)?,
            leader: text_of(from.get("leader")?)?,
            members: read_members(&stored.members, |from| Member::decode(now, from))?,
            ..Self::new(limits, stored.epoch)
        };

        if (group.state == GroupState::Empty) != group.members.is_empty() {
            return Err(MalformedField { field: "state", problem: "does not fit the number of members" });
        }

        for member in group.members.values_mut().filter(|_| group.state != GroupState::Stable) {
            member.assignment = Bytes::new();
            member.owes_sync = group.state == GroupState::CompletingRebalance;
        }
        group.phase_ends = now.saturating_add(group.rebalance_timeout());
        Ok(group)
    }

    pub(super) fn save(&mut self) -> MembershipChange {
        let mut out = FieldWriter::new();
        out.put(&CLASSIC_KIND).put(&self.state);
        out.put(&text(&self.protocol_type)).put(&text(&self.protocol)).put(&text(&self.leader));
        self.unsaved.take(self.epoch, out, &self.members, Member::encode)
    }

    /// A member joins. The answer comes when the join phase ends.
    pub(super) fn join(&mut self, now: Duration, ticket: Ticket, join: JoinRequest, out: &mut Answers) {
        let member_id = join.sender.member_id.clone();
        let identity = self.check_join(&join).and_then(|()| self.identify(now, &join));
        if identity.is_ok() {
            self.protocol_type.clone_from(&join.protocol_type);
        }

        match identity {
            Ok(Identity::New(id)) => {
                self.members.insert(id.clone(), Member::new(now, join));
                self.wait_for_join(now, ticket, &id, out);
            }
            Ok(Identity::Known(id)) => {
                let is_leader = id == self.leader;
                let member = self.members.get_mut(&id);
                let is_same = member.as_ref().is_some_and(|member| member.protocols == join.protocols);
                if let Some(member) = member {
                    member.update(now, join);
                }

                let has_joined = match self.state {
                    GroupState::Empty | GroupState::PreparingRebalance => false,
                    // The answer to the first join was lost.
                    GroupState::CompletingRebalance => is_same,
                    // The leader joins again when it wants a new assignment.
                    GroupState::Stable => is_same && !is_leader,
                };

                if has_joined {
                    self.answer_join(now, ticket, &id, out);
                } else {
                    self.wait_for_join(now, ticket, &id, out);
                }
            }
            Ok(Identity::Restarted { old, new }) => self.replace(now, ticket, &old, &new, join, out),
            Err(error) => {
                let new_id = error == ErrorCode::MEMBER_ID_REQUIRED;
                let member_id = if new_id { join.new_id } else { member_id };
                out.push((ticket, Reply::Joined(not_joined(error, member_id))));
            }
        }
        self.assert_consistent();
    }

    /// Checks that the members fit the state of the group. That holds after each request and each timer.
    fn assert_consistent(&self) {
        let state = self.state;
        debug_assert_eq!(
            state == GroupState::Empty,
            self.members.is_empty(),
            "a group is in the state `Empty` exactly while it has no members"
        );
        debug_assert!(
            state == GroupState::PreparingRebalance
                || self.members.values().all(|member| member.joining.is_none()),
            "every join is answered when the join phase ends"
        );
        debug_assert!(
            state == GroupState::CompletingRebalance
                || self.members.values().all(|member| member.syncing.is_none()),
            "a sync waits only for the assignment of the leader"
        );
        debug_assert!(
            state != GroupState::PreparingRebalance || self.members.values().all(|member| !member.owes_sync),
            "no member owes a sync during the join phase"
        );
        debug_assert!(
            state == GroupState::Stable || self.members.values().all(|member| member.assignment.is_empty()),
            "only the members of a stable group have assignments"
        );
    }

    fn check_join(&self, join: &JoinRequest) -> Result<(), ErrorCode> {
        let sessions = self.limits.session_min..=self.limits.session_max;
        if !sessions.contains(&join.session_timeout) {
            return Err(ErrorCode::INVALID_SESSION_TIMEOUT);
        }

        let sender = &join.sender;
        let is_itself = |id: &String, member: &Member| {
            *id == sender.member_id
                || sender.instance_id.is_some() && member.instance_id == sender.instance_id
        };
        let mut others = self.members.iter().filter(|(id, member)| !is_itself(id, member)).peekable();
        let same_type = others.peek().is_none() || join.protocol_type == self.protocol_type;
        let others: Vec<&Member> = others.map(|(_, member)| member).collect();
        let is_common = |name: &str| others.iter().all(|member| member.supports(name));
        let has_common = join.protocols.iter().any(|(name, _)| is_common(name));

        if join.protocol_type.is_empty() || !same_type || !has_common {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        Ok(())
    }

    fn with_instance(&self, instance_id: Option<&str>) -> Option<(&String, &Member)> {
        let instance_id = instance_id?;
        self.members.iter().find(|(_, member)| member.instance_id.as_deref() == Some(instance_id))
    }

    fn identify(&mut self, now: Duration, join: &JoinRequest) -> Result<Identity, ErrorCode> {
        let Sender { member_id, instance_id } = &join.sender;
        if let Some((id, _)) = self.with_instance(instance_id.as_deref()) {
            return if member_id.is_empty() {
                Ok(Identity::Restarted { old: id.clone(), new: join.new_id.clone() })
            } else if id == member_id {
                Ok(Identity::Known(id.clone()))
            } else {
                Err(ErrorCode::FENCED_INSTANCE_ID)
            };
        }

        if self.members.contains_key(member_id) {
            return Ok(Identity::Known(member_id.clone()));
        }
        if self.members.len().saturating_add(self.promised.len()) >= self.limits.members_max
            && !self.promised.contains_key(member_id)
        {
            return Err(ErrorCode::GROUP_MAX_SIZE_REACHED);
        }
        if !member_id.is_empty() {
            self.promised.remove(member_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
            return Ok(Identity::New(member_id.clone()));
        }

        if join.id_required && instance_id.is_none() {
            self.promised.insert(join.new_id.clone(), now.saturating_add(join.session_timeout));
            return Err(ErrorCode::MEMBER_ID_REQUIRED);
        }
        Ok(Identity::New(join.new_id.clone()))
    }

    /// Lets a static member continue under a new id. Without a new subscription, the assignment stays
    /// valid, so a restart costs the group no rebalance.
    fn replace(
        &mut self,
        now: Duration,
        ticket: Ticket,
        old: &str,
        new: &str,
        join: JoinRequest,
        out: &mut Answers,
    ) {
        let Some(mut member) = self.members.remove(old) else { return };
        dismiss(&mut member, ErrorCode::FENCED_INSTANCE_ID, out);
        let subscribed = |protocols: &[(String, Bytes)]| -> Option<Bytes> {
            protocols.iter().find(|(name, _)| *name == self.protocol).map(|(_, found)| found.clone())
        };
        let is_same = match (subscribed(&member.protocols), subscribed(&join.protocols)) {
            (Some(before), Some(after)) => subscriptions::is_same(&before, &after),
            (None, _) | (_, None) => false,
        };
        let may_skip = join.may_skip;

        member.update(now, join);
        self.members.insert(new.to_owned(), member);
        let was_leader = self.leader == old;
        // The saved group must not have the old id, which would fence the new one.
        self.unsaved.note(old);
        self.unsaved.note(new);
        if was_leader {
            new.clone_into(&mut self.leader);
        }
        if self.state != GroupState::Stable || !is_same || self.choose_protocol() != self.protocol {
            return self.wait_for_join(now, ticket, new, out);
        }

        self.answer_join(now, ticket, new, out);
        if let Some((_, Reply::Joined(joined))) = out.last_mut().filter(|_| was_leader) {
            joined.skip_assignment = may_skip;
            if !may_skip {
                // An older client assigns the partitions if it finds its own id here.
                joined.leader = old.to_owned();
                joined.members.clear();
            }
        }
    }

    /// The member takes part in the current join phase, or in a new one.
    fn wait_for_join(&mut self, now: Duration, ticket: Ticket, id: &str, out: &mut Answers) {
        let was_empty = self.state == GroupState::Empty;
        self.rebalance(now, out);
        if let Some(earlier) = self.members.get_mut(id).and_then(|member| member.joining.replace(ticket)) {
            // The client has given up this request.
            let refused = not_joined(ErrorCode::REBALANCE_IN_PROGRESS, id.to_owned());
            out.push((earlier, Reply::Joined(refused)));
        }
        if was_empty || self.phase_begins > now {
            self.phase_begins = now.saturating_add(self.limits.initial_delay);
        }
        self.try_end_join(now, out);
    }

    /// Starts a join phase, unless one is running.
    fn rebalance(&mut self, now: Duration, out: &mut Answers) {
        if self.state == GroupState::PreparingRebalance {
            return;
        }

        for member in self.members.values_mut() {
            member.owes_sync = false;
            self.ended_bytes += std::mem::take(&mut member.assignment).len();
            if let Some(ticket) = member.syncing.take() {
                member.hear(now);
                out.push((ticket, Reply::Synced(not_synced(ErrorCode::REBALANCE_IN_PROGRESS))));
            }
        }

        self.enter(GroupEvent::Rebalance);
        self.phase_begins = now;
        self.phase_ends = now.saturating_add(self.rebalance_timeout());
    }

    fn rebalance_timeout(&self) -> Duration {
        self.members.values().map(|member| member.rebalance_timeout).max().unwrap_or_default()
    }

    fn enter(&mut self, event: GroupEvent) {
        let next = self.state.after(event);
        assert!(next.is_some(), "{event:?} cannot happen to a consumer group in state {:?}", self.state);
        self.state = next.unwrap_or(self.state);
        if event != GroupEvent::Rebalance {
            self.unsaved = UnsavedChanges::Everything;
        }
    }

    fn have_all_joined(&self) -> bool {
        self.promised.is_empty() && self.members.values().all(|member| member.joining.is_some())
    }

    /// Ends the join phase if nobody is missing, or if its time is over.
    fn try_end_join(&mut self, now: Duration, out: &mut Answers) {
        let is_complete = self.have_all_joined() && now >= self.phase_begins;
        if self.state != GroupState::PreparingRebalance || !is_complete && now < self.phase_ends {
            return;
        }

        // A static member stays until its session ends, so that a restart costs no rebalance.
        let missing =
            self.members.extract_if(.., |_, member| member.joining.is_none() && member.instance_id.is_none());
        for (id, _) in missing {
            self.unsaved.note(&id);
        }
        if self.members.is_empty() {
            return self.enter(GroupEvent::Emptied);
        }

        let first = self.members.iter().find(|(_, member)| member.joining.is_some());
        let Some(first) = first.map(|(id, _)| id.clone()) else {
            self.phase_ends = now.saturating_add(self.rebalance_timeout());
            return;
        };
        if self.members.get(&self.leader).is_none_or(|leader| leader.joining.is_none()) {
            self.leader = first;
        }

        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        self.protocol = self.choose_protocol();
        self.enter(GroupEvent::Joined);
        self.phase_ends = now.saturating_add(self.rebalance_timeout());

        let joined: Vec<(String, Ticket)> = self
            .members
            .iter_mut()
            .filter_map(|(id, member)| Some((id.clone(), member.joining.take()?)))
            .collect();

        for (id, ticket) in joined {
            if let Some(member) = self.members.get_mut(&id) {
                member.owes_sync = true;
            }
            self.answer_join(now, ticket, &id, out);
        }
    }

    /// The assignor that most members prefer, of those that all members support.
    fn choose_protocol(&self) -> String {
        let all = |name: &str| self.members.values().all(|member| member.supports(name));
        let first = self.members.values().next().into_iter().flat_map(|member| &member.protocols);
        let common: Vec<&str> = first.map(|(name, _)| name.as_str()).filter(|name| all(name)).collect();
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for member in self.members.values() {
            let mut preferred = member.protocols.iter().map(|(name, _)| name.as_str());
            if let Some(name) = preferred.find(|name| common.contains(name)) {
                let count = votes.entry(name).or_default();
                *count = count.saturating_add(1);
            }
        }

        votes
            .into_iter()
            .max_by_key(|(_, count)| *count)
            .map_or_else(String::new, |(name, _)| name.to_owned())
    }

    fn answer_join(&mut self, now: Duration, ticket: Ticket, id: &str, out: &mut Answers) {
        if let Some(member) = self.members.get_mut(id) {
            member.hear(now);
        }

        let member = |(id, member): (&String, &Member)| JoinGroupResponseMember {
            member_id: id.clone(),
            group_instance_id: member.instance_id.clone(),
            metadata: member.subscription(&self.protocol).cloned().unwrap_or_default(),
        };
        let is_leader = self.leader == id;

        // Static members come first: kafka-python 3.0 gives no partition to a static member that
        // stands before a dynamic one and another static one.
        let mut members: Vec<_> = self.members.iter().filter(|_| is_leader).map(member).collect();
        members.sort_by_key(|member| member.group_instance_id.is_none());

        let joined = JoinGroupResponse {
            member_id: id.to_owned(),
            generation_id: self.epoch,
            protocol_type: Some(self.protocol_type.clone()),
            protocol_name: Some(self.protocol.clone()),
            leader: self.leader.clone(),
            members,
            ..JoinGroupResponse::default()
        };
        out.push((ticket, Reply::Joined(joined)));
    }

    /// A member asks for its assignment. The answer comes when the leader has sent it.
    pub(super) fn sync(&mut self, now: Duration, ticket: Ticket, sync: SyncRequest, out: &mut Answers) {
        if let Err(error) = self.check_sync(now, &sync) {
            return out.push((ticket, Reply::Synced(not_synced(error))));
        }

        let id = &sync.sender.member_id;
        if let Some(member) = self.members.get_mut(id) {
            member.owes_sync = false;
            if let Some(earlier) = member.syncing.replace(ticket) {
                out.push((earlier, Reply::Synced(not_synced(ErrorCode::REBALANCE_IN_PROGRESS))));
            }
        }
        if self.state == GroupState::CompletingRebalance && *id == self.leader {
            for (id, assignment) in sync.assignments {
                if let Some(member) = self.members.get_mut(&id) {
                    member.assignment = assignment;
                }
            }
            self.ended_bytes = 0;
            self.enter(GroupEvent::Assigned);
        }

        if self.state == GroupState::Stable {
            for member in self.members.values_mut() {
                let Some(ticket) = member.syncing.take() else { continue };
                member.hear(now);
                let synced = SyncGroupResponse {
                    protocol_type: Some(self.protocol_type.clone()),
                    protocol_name: Some(self.protocol.clone()),
                    assignment: member.assignment.clone(),
                    ..SyncGroupResponse::default()
                };
                out.push((ticket, Reply::Synced(synced)));
            }
        }
        self.assert_consistent();
    }

    fn check_sync(&mut self, now: Duration, sync: &SyncRequest) -> Result<(), ErrorCode> {
        let differs =
            |asked: &Option<String>, known: &str| asked.as_ref().is_some_and(|asked| asked != known);
        self.heartbeat(now, &sync.sender, sync.epoch)?;
        if differs(&sync.protocol_type, &self.protocol_type) || differs(&sync.protocol, &self.protocol) {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        Ok(())
    }

    /// Checks that the sender is a member of this epoch, and notes that it is alive.
    fn check(&mut self, now: Duration, sender: &Sender, epoch: i32) -> Result<(), ErrorCode> {
        if let Some(instance) = &sender.instance_id {
            let (owner, _) = self.with_instance(Some(instance)).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
            if *owner != sender.member_id {
                return Err(ErrorCode::FENCED_INSTANCE_ID);
            }
        }

        let member = self.members.get_mut(&sender.member_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        if epoch != self.epoch {
            return Err(ErrorCode::ILLEGAL_GENERATION);
        }
        member.hear(now);
        Ok(())
    }

    /// A member shows that it is alive.
    ///
    /// # Errors
    /// [`ErrorCode::REBALANCE_IN_PROGRESS`] asks the member to join again.
    pub(super) fn heartbeat(&mut self, now: Duration, sender: &Sender, epoch: i32) -> Result<(), ErrorCode> {
        self.check(now, sender, epoch)?;
        if self.state == GroupState::PreparingRebalance {
            Err(ErrorCode::REBALANCE_IN_PROGRESS)
        } else {
            Ok(())
        }
    }

    /// Checks whether the sender may commit offsets now.
    pub(super) fn check_commit(
        &mut self,
        now: Duration,
        sender: &Sender,
        epoch: i32,
    ) -> Result<(), ErrorCode> {
        if seeded!(AcceptRemovedMember) && epoch >= 0 && !self.members.contains_key(&sender.member_id) {
            return Ok(());
        }
        self.check(now, sender, epoch)?;
        // The member has seen that its partitions changed, but not yet which ones it has now.
        if self.state == GroupState::CompletingRebalance {
            Err(ErrorCode::REBALANCE_IN_PROGRESS)
        } else {
            Ok(())
        }
    }

    /// Removes members. Returns one result for each.
    pub(super) fn leave(
        &mut self,
        now: Duration,
        senders: &[Sender],
        out: &mut Answers,
    ) -> Vec<Result<(), ErrorCode>> {
        let results = senders.iter().map(|sender| self.leave_one(sender, out)).collect();
        self.settle(now, out);
        results
    }

    fn leave_one(&mut self, sender: &Sender, out: &mut Answers) -> Result<(), ErrorCode> {
        let mut id = sender.member_id.clone();
        if let Some(instance) = &sender.instance_id {
            let owner = self.with_instance(Some(instance));
            let owner = owner.map(|(id, _)| id.clone()).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
            // An administrator removes a static member by its instance id alone.
            if !id.is_empty() && id != owner {
                return Err(ErrorCode::FENCED_INSTANCE_ID);
            }
            id = owner;
        }

        if self.promised.remove(&id).is_some() {
            return Ok(());
        }
        self.remove(&id, out)
    }

    fn remove(&mut self, id: &str, out: &mut Answers) -> Result<(), ErrorCode> {
        let mut member = self.members.remove(id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        dismiss(&mut member, ErrorCode::UNKNOWN_MEMBER_ID, out);
        self.unsaved.note(id);
        self.has_lost_members = true;
        Ok(())
    }

    /// Continues after members may have been removed.
    fn settle(&mut self, now: Duration, out: &mut Answers) {
        if std::mem::take(&mut self.has_lost_members) {
            if self.members.is_empty() {
                self.enter(GroupEvent::Emptied);
            } else {
                self.rebalance(now, out);
            }
        }
        self.try_end_join(now, out);
        self.assert_consistent();
    }

    /// Removes silent members, and ends a phase whose time is over.
    pub(super) fn advance(&mut self, now: Duration, out: &mut Answers) {
        self.promised.retain(|_, expires| *expires > now);
        let sync_is_over = self.is_in_sync_phase() && now >= self.phase_ends;
        let expired = self.members.iter().filter(|(_, member)| {
            member.expires().is_some_and(|expires| expires <= now) || sync_is_over && member.owes_sync
        });
        let expired: Vec<String> = expired.map(|(id, _)| id.clone()).collect();
        for id in expired {
            let removed = self.remove(&id, out);
            debug_assert!(removed.is_ok(), "{id} was found above");
        }
        self.settle(now, out);
    }

    fn is_in_sync_phase(&self) -> bool {
        match self.state {
            GroupState::CompletingRebalance | GroupState::Stable => {
                self.members.values().any(|member| member.owes_sync)
            }
            GroupState::Empty | GroupState::PreparingRebalance => false,
        }
    }

    /// When [`ClassicGroup::advance`] has something to do, if no request comes before.
    pub(super) fn deadline(&self) -> Option<Duration> {
        let phase = match self.state {
            GroupState::PreparingRebalance if self.have_all_joined() => {
                Some(self.phase_begins.min(self.phase_ends))
            }
            GroupState::PreparingRebalance => Some(self.phase_ends),
            GroupState::CompletingRebalance | GroupState::Stable => {
                self.is_in_sync_phase().then_some(self.phase_ends)
            }
            GroupState::Empty => None,
        };
        let sessions = self.members.values().filter_map(Member::expires);
        sessions.chain(self.promised.values().copied()).chain(phase).min()
    }

    /// Whether the coordinator may forget the group. Its offsets stay.
    pub(super) fn is_idle(&self) -> bool {
        self.members.is_empty() && self.promised.is_empty()
    }

    /// About as many bytes as members make this node hold.
    pub(super) fn bytes(&self) -> usize {
        let promised = self.promised.keys().map(|id| id.len().saturating_add(MEMBER_BYTES));
        let members = self.members.iter().map(|(id, member)| id.len().saturating_add(member.bytes()));
        promised.chain(members).fold(self.protocol_type.len() + self.ended_bytes, usize::saturating_add)
    }

    /// The bytes that `join` adds, if it comes from a member.
    pub(super) fn growth(&self, join: &JoinRequest) -> Option<usize> {
        let Sender { member_id, instance_id } = &join.sender;
        let same_instance = self.with_instance(instance_id.as_deref()).map(|(_, member)| member);
        let member = same_instance.or_else(|| self.members.get(member_id))?;
        let texts = [&self.protocol_type, &member.client_id, &member.client_host];
        Some(join.replacing_bytes().saturating_sub(bytes_of(texts, &member.protocols)))
    }
}

impl JoinRequest {
    /// The bytes that each later join of the member replaces.
    pub(super) fn replacing_bytes(&self) -> usize {
        bytes_of([&self.protocol_type, &self.client_id, &self.client_host], &self.protocols)
    }
}

fn bytes_of(texts: [&String; 3], protocols: &[(String, Bytes)]) -> usize {
    let protocols = protocols.iter().map(|(name, subscription)| name.len() + subscription.len());
    protocols.chain(texts.map(String::len)).sum()
}

/// Answers what a removed member waits for.
fn dismiss(member: &mut Member, error: ErrorCode, out: &mut Answers) {
    if let Some(ticket) = member.joining.take() {
        out.push((ticket, Reply::Joined(not_joined(error, String::new()))));
    }
    if let Some(ticket) = member.syncing.take() {
        out.push((ticket, Reply::Synced(not_synced(error))));
    }
}
